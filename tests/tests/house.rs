//! The tests of the repository itself: its rules, its documents and its packages. They start no server.

mod architecture;
mod dependencies;
mod error_pages;
mod imports;
mod limits_table;
mod packages;
mod pasted_commands;
mod unused_dependencies;
