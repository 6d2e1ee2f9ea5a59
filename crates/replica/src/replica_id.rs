//! The ids by which Raft knows the replicas of a partition.
//!
//! An id must never begin with an empty log twice: the replica would have forgotten its votes, and could form a second majority
//! with a former leader. So a replica that returns to a node gets a new id, which consists of the node and a generation.
//! Generation 0 is the id of the node itself, as in clusters without a plan.

use tidemill_types::NodeId;

/// Marks an id that has a generation in bits 32 to 62.
const PLACED: u64 = 1 << 63;
/// Highest id of a node.
pub(crate) const NODE_ID_MAX: u64 = PLACED - 1;
/// Highest id of a node that replicas can move to.
pub(crate) const PLACED_NODE_ID_MAX: u64 = u32::MAX as u64;

/// Returns the id of a replica.
pub(crate) fn replica_id(node: NodeId, generation: u32) -> u64 {
    if generation == 0 {
        return node.0;
    }
    assert!(node.0 <= PLACED_NODE_ID_MAX && generation < 1 << 31);
    PLACED | u64::from(generation) << 32 | node.0
}

/// Returns the node that has a replica.
pub(crate) fn node_of(replica: u64) -> NodeId {
    NodeId(match replica & PLACED {
        0 => replica,
        _ => replica & PLACED_NODE_ID_MAX,
    })
}

/// Returns the version of the placement that has created a replica.
pub(crate) fn generation_of(replica: u64) -> u32 {
    match replica & PLACED {
        0 => 0,
        _ => ((replica & !PLACED) >> 32) as u32,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_names_its_node_and_generation() {
        let largest = (PLACED_NODE_ID_MAX, (1 << 31) - 1);
        for (node, generation) in [(1, 0), (NODE_ID_MAX, 0), (1, 1), largest] {
            let id = replica_id(NodeId(node), generation);
            assert_eq!((node_of(id).0, generation_of(id)), (node, generation));
        }
    }
}
