//! The pure core: decides what each command changes.
//!
//! A [`Decider`] receives a command, the time and the applied rows. It returns a reply, changed rows, journal records
//! and effects for the actor. [`Catalog`] decides for partition 0, which stores the flows. [`Partition`] decides for
//! the partitions that run them.
//!
//! The core uses no clock, randomness, I/O, async code or hash map order. Everything that a decision needs from outside
//! is a field of its command. So tests take microseconds, and the simulator can run through years.

pub mod catalog;
pub mod clock;
pub mod command;
mod command_queue;
pub mod decider;
mod disk_shares;
pub mod journal;
mod jumps;
pub mod memory;
pub mod owners;
pub mod partition;
pub mod proposer;
pub mod quarantine;
pub mod rejection;
pub mod renewal;
pub mod rescued;
pub mod resource;
mod turns;
pub mod write_buffer;

pub use catalog::Catalog;
pub use clock::{ClockNotice, GroupClock, NodeClock};
pub use command_queue::{CommandQueue, Lane};
pub use decider::{DecideError, Decider};
pub use disk_shares::{DiskUse, HeldSteps, NEAR_RESERVE_BYTES_MAX, OverShare};
pub use owners::Owned;
pub use partition::Partition;
pub use quarantine::Culprit;
pub use rejection::Rejection;
pub use turns::{Owner, TenantTurns, Turns};
pub use write_buffer::{Damage, Rows, RowsError, WriteBuffer};
