//! Statistics for metrics and for operators.

use std::{collections::BTreeMap, time::Duration};

use tidemill_types::{NodeId, PartitionId};

/// Statistics of a node's replica. Totals count from its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStats {
    /// One item for each partition.
    pub groups: Vec<GroupStats>,
    /// One item for each other node.
    pub peers: Vec<PeerStats>,
}

/// Statistics of one partition on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStats {
    /// Number of the partition; 0 is the catalog.
    pub id: PartitionId,
    /// The current Raft term.
    pub term: u64,
    /// The current leader, if this node knows it.
    pub leader: Option<NodeId>,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// Index of the last log entry.
    pub last_log: u64,
    /// Index of the last committed entry that this node knows of. `None` if it has not heard of any since its start.
    pub committed_index: Option<u64>,
    /// Index of the last entry applied.
    pub applied: u64,
    /// Index of the last entry in a durable snapshot.
    pub snapshot: u64,
    /// Index of the last entry that was purged from the log.
    pub purged: u64,
    /// Number of batches that this node proposed.
    pub proposed: u64,
    /// Number of batches that this node proposed and applied.
    pub committed: u64,
    /// Number of batches that the fence dropped, from all proposers.
    pub fenced: u64,
    /// Number of snapshots that this node sent to other nodes.
    pub snapshots_sent: u64,
    /// Number of snapshots that this node received and installed.
    pub snapshots_installed: u64,
    /// Why the partition has stopped on this node, if it has.
    pub fault: Option<String>,
    /// On the leader: how many entries of its log each other node has not confirmed yet.
    pub lags: Vec<(NodeId, u64)>,
    /// Set if this node is the leader and commits nothing although it has work.
    pub stall: Option<Stall>,
    /// Index of the last committed entry that each member has acknowledged, as this node has stored it. It protects the
    /// partition from members that return with an old copy of their data.
    pub acknowledged: BTreeMap<NodeId, u64>,
    /// Set if the partition has no leader, and a member with an old copy of its data could not vote.
    pub outdated: Option<String>,
    /// Whether the partition has had no leader for longer than an election takes.
    pub is_leaderless: bool,
    /// Whether this node has no replica, and knows only the leader.
    pub is_absent: bool,
}

/// Where the replicas of a partition are, and where they move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Whereabouts {
    /// The nodes that should have a replica, including `joining`.
    pub nodes: Vec<NodeId>,
    /// The nodes whose replica may still be incomplete.
    pub joining: Vec<NodeId>,
    /// The nodes that lose their replica when the move ends.
    pub leaving: Vec<NodeId>,
    /// Whether the partition has not reached its planned replicas yet.
    pub is_moving: bool,
    /// The reason why the move waits. Only the leader of the catalog knows it.
    pub waits_for: Option<String>,
}

/// A leader that has work but commits nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stall {
    /// How long this has lasted.
    pub lasts: Duration,
    /// Why the last attempt failed, or that no attempt has ended yet.
    pub reason: String,
}

/// Statistics of the connections to one other node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStats {
    /// The other node.
    pub id: NodeId,
    /// Number of append messages sent.
    pub appends_sent: u64,
    /// Number of heartbeat messages sent. One message can contain the heartbeats of several partitions.
    pub heartbeats_sent: u64,
    /// Number of failed calls.
    pub failures: u64,
    /// For how long the node has not answered. 0 while it does.
    pub silence: Duration,
    /// How many entries the node has not confirmed yet, in that partition led by this node where it lacks most.
    pub lag: u64,
}
