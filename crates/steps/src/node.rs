//! The handles of a running node, for gateways, worker streams and the activator.

use std::{ops::Deref, sync::Arc};

use tidemill_http::Clients;
use tidemill_types::PartitionId;
use tokio_util::sync::CancellationToken;

use crate::{activator::CatalogSink, oauth::Tokens, pause::Pause, work::PartitionSink};

/// A node that runs steps. Gateways share it in an `Arc`.
pub struct Node {
    /// The node below this layer.
    pub below: Arc<tidemill_access::Node>,
    /// Sends requests to the APIs that flows call.
    pub http: Clients,
    /// Renews the tokens of connections.
    pub tokens: Tokens,
    /// The machines of agents that have a stream to this node.
    pub machines: crate::agents::Machines,
    /// The sinks for the effects of this node's leaders.
    pub effects: Arc<PartitionEffects>,
    /// Cancelled when the node's own workers, such as the one for `http` steps, must take no more steps and finish those
    /// that run. The node does everything else until [`shutdown`](tidemill_leader::Node::shutdown) is cancelled too.
    pub finishing: CancellationToken,
    /// Lets the same workers finish their steps before the node is removed from its cluster.
    pub pause: Pause,
}

impl Deref for Node {
    type Target = Arc<tidemill_access::Node>;

    fn deref(&self) -> &Self::Target {
        &self.below
    }
}

impl AsRef<tidemill_leader::Node> for Node {
    fn as_ref(&self) -> &tidemill_leader::Node {
        self
    }
}

/// Serves the streams of steps that other nodes attach.
#[derive(Clone)]
pub struct PeerService {
    pub node: Arc<Node>,
}

/// The effect sinks of all partitions.
pub struct PartitionEffects {
    /// The sink of the catalog.
    pub catalog: Arc<CatalogSink>,
    /// The sinks of partitions 1 and up, in order.
    pub partitions: Vec<Arc<PartitionSink>>,
    /// Carries the messages about calls that these sinks get.
    pub courier: Arc<crate::calls::Courier>,
}

impl PartitionEffects {
    /// Returns the sink of a partition, or `None` for the catalog and for unknown partitions.
    #[must_use]
    pub fn of(&self, partition: PartitionId) -> Option<&Arc<PartitionSink>> {
        self.partitions
            .get(usize::from(partition.0).checked_sub(1)?)
    }
}
