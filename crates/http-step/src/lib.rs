//! Runs one attempt of an `http` step: builds its request, sends it, and turns the answer into messages.
//!
//! Nodes and agents run the same code, so a step behaves the same in both places. They differ only in their [`Site`].
//! This crate knows nothing of leases, and must build without RocksDB and without Unix.

mod answer;
mod completion;
mod errors;
mod plans;
mod rates;
mod sent;
mod site;
mod step;
pub mod wire;

pub use self::{
    completion::completion,
    errors::{error_row, fatal},
    sent::Sent,
    site::{Reach, ServedStep, Settings, Site, Token, Transport, target},
    step::{Attempts, Ended, expired_on},
};
