//! The leaders of partitions.
//!
//! An [`actor`] passes commands to the pure decider in `core`, and proposes the resulting batches through the replica.
//! [`route`] finds the leader of a partition on this node or another. [`scoped`] limits rows to what a caller sees.
//!
//! This crate must not make decisions that belong to `core`, and must not use openraft or RocksDB directly.

pub mod actor;
pub mod balance;
pub mod checks;
pub mod node;
pub mod peer;
pub mod route;
pub mod rows;
pub mod scoped;
pub mod status;
pub mod turns;

pub use node::{Faults, Node};
pub use turns::processor;
