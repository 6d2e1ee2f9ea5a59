//! Finds out why this node has known no leader of a partition for longer than an election takes.

use tidemill_replica::Replica;
use tidemill_types::{NodeId, PartitionId};

use super::Kind;

impl Kind {
    /// Returns whether this problem only says that the node knows no leader. A node that is cut off has a better explanation.
    pub(super) const fn is_about_election(self) -> bool {
        matches!(
            self,
            Self::Electing | Self::ElectionsFail | Self::TooFewReplicas | Self::LeaderUnheard
        )
    }
}

/// Returns the cause, unless the elections themselves fail. `missing` names the members that are silent or reject this node.
pub(super) fn cause(
    replica: &Replica,
    id: PartitionId,
    missing: &[NodeId],
) -> Option<(Kind, String)> {
    if replica.others_know_leader(id) {
        let text = format!("this node does not hear the leader of partition {id}, but others do");
        return Some((Kind::LeaderUnheard, text));
    }
    let has_stopped = |node| replica.has_stopped(node, id);
    let why = lacking(&replica.nodes_of(id), missing, has_stopped)?;
    let text = format!("partition {id} has no leader: too few of its replicas work ({why})");
    Some((Kind::TooFewReplicas, text))
}

/// Names the voters that cannot vote, if the others are no majority.
pub(super) fn lacking(
    voters: &[NodeId],
    missing: &[NodeId],
    has_stopped: impl Fn(NodeId) -> bool,
) -> Option<String> {
    let mut reasons = Vec::new();
    for &node in voters {
        if missing.contains(&node) {
            reasons.push(format!("node {node} is missing"));
        } else if has_stopped(node) {
            reasons.push(format!("the replica on node {node} has stopped"));
        }
    }
    (!reasons.is_empty() && 2 * reasons.len() >= voters.len()).then(|| reasons.join(", "))
}
