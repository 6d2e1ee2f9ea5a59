//! Finds out why this node has known no leader of a partition for longer than an election takes.

use tidemill_replica::Replica;
use tidemill_types::{NodeId, PartitionId};

use super::Kind;

impl Kind {
    /// Returns whether this problem only says that the node knows no leader. A node that is cut off has a better explanation.
    pub(super) const fn is_about_election(self) -> bool {
        matches!(
            self,
            Self::Electing
                | Self::ElectionsFail
                | Self::TooFewReplicas
                | Self::DisksBlockElection
                | Self::LeaderUnheard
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
    let hangs = |node| replica.reports_hanging_disk(node);
    lacking(id, &replica.nodes_of(id), missing, has_stopped, hangs)
}

/// Names the voters that cannot vote, if the others are no majority.
pub(super) fn lacking(
    id: PartitionId,
    voters: &[NodeId],
    missing: &[NodeId],
    has_stopped: impl Fn(NodeId) -> bool,
    disk_hangs: impl Fn(NodeId) -> bool,
) -> Option<(Kind, String)> {
    let (mut hanging, mut reasons) = (Vec::new(), Vec::new());
    for &node in voters {
        if missing.contains(&node) {
            reasons.push(format!("node {node} is missing"));
        } else if disk_hangs(node) {
            // Such a replica also counts as stopped, but it continues by itself, so the advice to replace it would be wrong.
            hanging.push(node.to_string());
        } else if has_stopped(node) {
            reasons.push(format!("the replica on node {node} has stopped"));
        }
    }
    let count = hanging.len() + reasons.len();
    if count == 0 || 2 * count < voters.len() {
        return None;
    }
    let disks = match hanging.as_slice() {
        [] => {
            let why = reasons.join(", ");
            let text =
                format!("partition {id} has no leader: too few of its replicas work ({why})");
            return Some((Kind::TooFewReplicas, text));
        }
        [node] => format!("the disk of node {node} hangs"),
        [nodes @ .., last] => format!(
            "the disks of the nodes {} and {last} hang",
            nodes.join(", ")
        ),
    };
    reasons.insert(0, disks);
    // The text names no partition, so that one line stands for all partitions with the same cause.
    let why = reasons.join(", ");
    let text = format!("{why}, so too few replicas work to elect a leader");
    Some((Kind::DisksBlockElection, text))
}
