//! Verification of the journal: its hash chains and its export file.
//!
//! This code follows only `docs/journal.md` and the public proto files. It shares no code with the server: a shared
//! mistake would go unnoticed.

pub mod chain;
pub mod file;
mod header;
pub mod joined;
pub mod name;
pub mod record;
pub mod restore;
