//! Restores backups: new clusters that begin with the copies of a backup. No node has to run.
//!
//! `gateway/backup.rs` makes the copies and sends them to the command line, which stores them (`crates/backup`). ADR 0017
//! gives the reasons.

mod ahead;
mod drill;
mod quiet;
mod rescue;
mod restore;

pub use self::{
    drill::Drill,
    rescue::{Rescued, RescuedPartition, rescue},
    restore::{Needs, Restoration},
};
