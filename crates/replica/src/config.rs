//! Settings of a replica, and their validation.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use thiserror::Error;
use tidemill_types::{NodeId, level::Levels};

use crate::{PeerTls, limits::NAME_CHARS_MAX};

/// Settings of a node's replica. All nodes of a cluster should use the same times.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// Id of this node, at least 1. Never use the same id for a machine with other data.
    pub node: NodeId,
    /// Name of the cluster. The node rejects nodes of other clusters.
    pub cluster: String,
    /// Address on which this node listens for other nodes. With port 0, the system chooses a free port; see
    /// `Replica::peer_address`.
    pub peer_listen: SocketAddr,
    /// The port on which this node serves gRPC; 0 if unknown. With it, the members check the addresses that an operator names.
    pub grpc_port: u16,
    /// The same for HTTP.
    pub http_port: u16,
    /// The TLS settings for connections between nodes. `None` means that these connections are not encrypted, and that
    /// anyone who can reach the peer port can pretend to be a node.
    pub tls: Option<PeerTls>,
    /// The levels of a cluster in which this node can work. Only tests change them, to run a node as if it had an older
    /// release.
    pub levels: Levels,
    /// Interval between the heartbeats of a leader.
    pub heartbeat: Duration,
    /// Minimum time without a leader after which a node becomes a candidate. The actual time is random.
    pub election_min: Duration,
    /// Maximum time without a leader after which a node becomes a candidate.
    pub election_max: Duration,
    /// Maximum number of proposals that wait for openraft, for each partition. More are rejected.
    pub proposals_waiting_max: usize,
    /// When the state is made durable, so that the log can be purged.
    pub snapshot: SnapshotPolicy,
    /// A random number for this process. With it, followers notice a second leader of the same term, and members notice a
    /// clone of this node. 0 turns this off.
    pub process: u64,
    /// Peer addresses in the configuration of this node. At those that belong to no member, the node looks for other
    /// clusters with the same name.
    pub neighbours: Vec<String>,
    /// The settings that must be the same on all nodes, with their values. The nodes compare them.
    pub settings: Vec<(String, String)>,
    /// Peer addresses by node id that replace those in the list of members. Only for a cluster whose machines have all got
    /// new addresses, because without a leader, nobody can change the list.
    pub moved: BTreeMap<u64, String>,
    /// Forget at the start how much of the log each member has acknowledged. Only for a cluster that is restored from
    /// copies of different moments.
    pub accept_old_copies: Option<OldCopies>,
}

/// The members of which there are copies of their data directories, from different moments. They compare their logs before
/// the first election, so that the newest copy wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OldCopies {
    /// All members.
    OfAll,
    /// Only these. The data of the others is lost.
    Of(Vec<NodeId>),
}

/// When a partition makes its state durable, and how many log entries it then keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// Number of log entries after which the state is made durable.
    pub entries: u64,
    /// Size of the batches, in bytes, after which the state is made durable. Log entries that the previous durable
    /// state already contained are then purged.
    pub bytes: u64,
    /// Number of entries that stay in the log although the durable state contains them. With these, a node that was
    /// away for a short time can catch up without a snapshot.
    pub keep_entries: u64,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        Self {
            entries: 50_000,
            bytes: 128 * 1024 * 1024,
            keep_entries: 10_000,
        }
    }
}

impl ReplicaConfig {
    /// Creates settings with the default times: heartbeats every 125 ms, elections after 400 to 800 ms.
    #[must_use]
    pub fn new(node: NodeId, cluster: impl Into<String>, peer_listen: SocketAddr) -> Self {
        Self {
            node,
            cluster: cluster.into(),
            peer_listen,
            grpc_port: 0,
            http_port: 0,
            tls: None,
            levels: Levels::KNOWN,
            heartbeat: Duration::from_millis(125),
            election_min: Duration::from_millis(400),
            election_max: Duration::from_millis(800),
            proposals_waiting_max: 1_024,
            snapshot: SnapshotPolicy::default(),
            process: 0,
            neighbours: Vec::new(),
            settings: Vec::new(),
            moved: BTreeMap::new(),
            accept_old_copies: None,
        }
    }

    /// Checks all settings.
    ///
    /// # Errors
    /// [`ConfigError`] with the name of the invalid setting and its allowed values.
    pub fn check(&self) -> Result<(), ConfigError> {
        let wrong = |field, allowed| Err(ConfigError { field, allowed });
        if self.node.0 == 0 {
            return wrong("node", "1 or more");
        }
        if self.node.0 > crate::replica_id::NODE_ID_MAX {
            return wrong("node", "less than 2^63");
        }
        if self.cluster.is_empty()
            || self.cluster.len() > NAME_CHARS_MAX
            || !self.cluster.bytes().all(|b| b.is_ascii_graphic())
        {
            return wrong(
                "cluster",
                "1 to 255 printable ASCII characters without spaces",
            );
        }
        if self.heartbeat < Duration::from_millis(10) || self.heartbeat > Duration::from_secs(10) {
            return wrong("heartbeat", "10 ms to 10 s");
        }
        if self.election_min < self.heartbeat * 3 {
            return wrong("election_min", "at least 3 times the heartbeat");
        }
        if self.election_max <= self.election_min || self.election_max > Duration::from_secs(60) {
            return wrong("election_max", "more than election_min, at most 60 s");
        }
        if self.proposals_waiting_max == 0 || self.proposals_waiting_max > 1_000_000 {
            return wrong("proposals_waiting_max", "1 to 1,000,000");
        }
        if self.snapshot.entries == 0 {
            return wrong("snapshot.entries", "1 or more");
        }
        if self.snapshot.bytes == 0 {
            return wrong("snapshot.bytes", "1 or more");
        }
        Ok(())
    }
}

/// A setting is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("replica setting {field} is out of range: allowed is {allowed}")]
pub struct ConfigError {
    /// Name of the setting.
    pub field: &'static str,
    /// The allowed values.
    pub allowed: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> ReplicaConfig {
        ReplicaConfig::new(NodeId(1), "c", SocketAddr::from(([127, 0, 0, 1], 0)))
    }

    #[test]
    fn default_settings_are_valid() {
        assert_eq!(config().check(), Ok(()));
    }

    #[test]
    fn invalid_settings_are_rejected_by_name() {
        type Change = fn(&mut ReplicaConfig);
        let cases: [(&str, Change); 8] = [
            ("node", |c| c.node = NodeId(0)),
            ("cluster", |c| c.cluster = String::new()),
            ("cluster", |c| c.cluster = "a b".into()),
            ("heartbeat", |c| c.heartbeat = Duration::ZERO),
            ("election_min", |c| c.election_min = c.heartbeat),
            ("election_max", |c| c.election_max = c.election_min),
            ("proposals_waiting_max", |c| c.proposals_waiting_max = 0),
            ("snapshot.entries", |c| c.snapshot.entries = 0),
        ];
        for (field, change) in cases {
            let mut config = config();
            change(&mut config);
            assert_eq!(config.check().expect_err(field).field, field);
        }
    }
}
