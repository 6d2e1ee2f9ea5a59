//! The handles of a node that its leaders need.

use std::sync::Arc;

use tidemill_core::{Catalog, Partition};
use tidemill_node::{clock::Clock, config::Config, metrics::Metrics};
use tidemill_replica::Replica;
use tidemill_types::PartitionId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::actor::PartitionHandle;

/// A node that is a member of its cluster. Each layer above adds its own handles in a `Node` that dereferences to this
/// one.
pub struct Node {
    /// The configuration that the node was started with.
    pub config: Config,
    /// The Raft groups of all partitions, and the connections to the other nodes.
    pub replica: Arc<Replica>,
    /// The actor of the catalog (partition 0).
    pub catalog: PartitionHandle<Catalog>,
    /// The actors of partitions 1 and up, in order.
    pub partitions: Vec<PartitionHandle<Partition>>,
    /// All metrics of this node.
    pub metrics: Arc<Metrics>,
    /// Returns the node's time.
    pub clock: Clock,
    /// Cancelled when the node begins to stop, or when it has been removed from its cluster. Streams then end.
    pub shutdown: CancellationToken,
}

/// The problems of this node, for `GetStatus`. The texts are empty if all is well.
#[derive(Debug, Default)]
pub struct Faults {
    /// Why the node cannot read the secrets of the cluster.
    pub secrets: watch::Sender<String>,
    /// Why old records of the journal cannot be archived or will be lost.
    pub journal: watch::Sender<String>,
    /// Why the node's worker for Python code keeps ending, or is not connected.
    pub python: watch::Sender<String>,
    /// The same for its worker for components.
    pub components: watch::Sender<String>,
}

impl Node {
    /// Returns true if the cluster has no other node.
    pub fn is_alone(&self) -> bool {
        self.replica.members().len() < 2
    }

    /// Returns the actor of a partition, or `None` for the catalog and for unknown partitions.
    #[must_use]
    pub fn partition(&self, id: PartitionId) -> Option<&PartitionHandle<Partition>> {
        self.partitions.get(usize::from(id.0).checked_sub(1)?)
    }

    /// Returns the number of partitions, without the catalog.
    pub fn partition_count(&self) -> u16 {
        u16::try_from(self.partitions.len()).expect("a partition's number has 16 bits")
    }
}
