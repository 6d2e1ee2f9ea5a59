//! Sends tasks from the partitions' leaders to the workers, and their results back.
//!
//! A worker has one stream to one node, its gateway. A gateway has one stream to the leader of each partition, for all
//! of its workers. For partitions that its own node leads, it uses channels and the same code. On the leader,
//! [`PartitionSink`] passes the actor's effects to these streams. Nothing of this is stored: after a change of leader,
//! the gateway connects to the new leader and sends its sessions again.
//!
//! The worker inside each node (`crate::http_steps`) has a session too, but no stream.
//!
//! An actor must never wait for a slow worker. This code must not invent the outcome of a completion.

mod added;
mod agent;
mod attach;
mod batch;
mod changes;
mod control;
mod credentials;
mod credits;
mod cut_off;
mod delivery;
mod ends;
mod environment;
#[doc(hidden)]
pub mod fuzz;
mod hub;
mod inside;
mod link;
mod ping;
mod poll;
mod progress;
mod reported;
mod revoked;
mod session;
mod sink;
mod stream;
mod translate;
mod window;
mod withhold;

pub use self::sink::PartitionSink;
pub(crate) use self::translate::NO_SPACE;
pub use self::{
    agent::AgentStream,
    changes::Changes,
    ends::ExpectedEnd,
    inside::{Inside, Received},
    stream::{WorkerGateway, Working},
};
use std::time::Duration;

use crate::Node;

/// How long worker streams stay open when the node stops. In this time, workers receive the answers to their
/// completions and connect to other nodes.
const LINGER: Duration = Duration::from_secs(4);

/// Waits until the node is stopping and its worker streams must end.
pub async fn linger(node: &Node) {
    node.shutdown.cancelled().await;
    tokio::time::sleep(LINGER).await;
}
