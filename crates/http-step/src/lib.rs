//! Runs one attempt of an `http` step: builds its request, sends it, and turns the answer into messages. The steps of
//! connectors take the same way, but `tidemill_connector` does their work.
//!
//! Nodes and agents run the same code, so a step behaves the same in both places. They differ only in their [`Site`].
//! This crate knows nothing of leases, and must build without RocksDB and without Unix.

mod answer;
mod completion;
mod connectors;
mod errors;
mod frozen;
mod memory;
mod plans;
mod probe;
mod rates;
mod sent;
mod site;
mod step;
pub mod wire;

pub use self::{
    completion::completion,
    connectors::{HAS_CONNECTORS, test_connector},
    errors::{error_row, fatal},
    probe::send_test,
    sent::Sent,
    site::{ConnectorSite, Reach, ServedStep, Settings, Site, Token, Transport, target},
    step::{Attempts, Ended, NodeState, expired_on, login_url, unstored::Unstored},
};
