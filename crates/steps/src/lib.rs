//! Runs flows: activates them, sends their steps to workers, and runs the steps that need no worker.
//!
//! Whether and when a step runs is a decision of `core`. This crate carries it out.

pub mod activator;
pub mod agents;
mod authentication;
pub mod calls;
mod copies;
mod http_client;
pub mod http_steps;
pub mod node;
pub mod oauth;
pub mod pause;
pub mod supervisor;
pub mod work;

pub use node::{Node, PartitionEffects, PeerService};
pub use tidemill_http_step::HAS_CONNECTORS;
