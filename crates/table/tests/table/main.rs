//! Tests `table` through its interface, with a store in memory.

mod bombs;
mod excel;
mod growth;
mod pages;
mod store;
mod text;
mod write;
