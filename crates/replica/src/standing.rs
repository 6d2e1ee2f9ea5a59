//! Checks whether a node still belongs to the cluster. The members know each other by node id and data directory.

use std::path::Path;

use tidemill_types::{DirectoryId, NodeId, level::Feature};

use crate::raft::Membership;

/// Returns why the members reject a node, or `None` if they accept it. They accept a node that they do not know,
/// because it may have been added by a change that they have not received yet.
pub(crate) fn refusal(members: &Membership, node: u64, directory: DirectoryId) -> Option<String> {
    let Some(known) = members.get_node(&node) else {
        return removed(members).contains(&node).then(|| {
            format!(
                "node {node} was removed from the cluster, and its id is never used again; to use the machine again, \
                 start it with a new node_id and an empty data_dir, and run `tidemill cluster add`"
            )
        });
    };
    (known.directory != directory).then(|| lost(node, None))
}

/// Returns the text for a node whose data directory is not the one that it joined with. `dir` is the present one, if this is
/// that node.
pub(crate) fn lost(node: u64, dir: Option<&Path>) -> String {
    let dir = dir.map(|dir| format!(" ({} is another one)", dir.display()));
    format!(
        "node {node} has lost the data directory that it joined the cluster with{}, so it has forgotten its votes and what \
         it acknowledged; if `data_dir` is wrong or its disk is not mounted, correct that and restart the node; if no majority \
         of the nodes has its data any more, restore a backup; otherwise {}",
        dir.unwrap_or_default(),
        replacement(node)
    )
}

/// How the text begins with which a node waits that finds only nodes without data.
pub const NO_DATA: &str = "no node has any data";

/// Returns the text for a node that finds only nodes without data. `first` is the node that can create a cluster, and
/// `dir` the data directory of this node.
pub(crate) fn empty(first: NodeId, dir: Option<&Path>) -> String {
    let dir = dir.map(|dir| format!(" ({})", dir.display()));
    format!(
        "{NO_DATA}; if the cluster exists already, do not create another one: stop the node, mount the disk with the data \
         directory{} and start the node; for a new cluster, run `tidemill cluster create` on node {first}",
        dir.unwrap_or_default()
    )
}

/// What to do if two clusters have the same name.
pub const KEEP_ONE_CLUSTER: &str = "both would do the same work, so stop all nodes of the one that you do not need \
                                    (docs/operations.md, \"If another cluster answers\")";

/// Returns the text for a node of another cluster with the same name.
pub(crate) fn of_another_cluster(node: &str, cluster: &str) -> String {
    format!("node {node} belongs to another cluster that is also called {cluster:?}")
}

/// Returns the commands that replace a node, in the order of docs/operations.md: a majority never needs the new machine.
pub(crate) fn replacement(node: u64) -> String {
    format!(
        "run `tidemill cluster remove {node}`, start the machine with a new node_id and an empty data_dir, and then run \
         `tidemill cluster add`"
    )
}

/// Returns the ids of the removed voters. Every member stores the whole list.
pub(crate) fn removed(members: &Membership) -> &[u64] {
    let mut nodes = members.nodes();
    nodes.next().map_or(&[], |(_, peer)| &peer.removed)
}

/// Returns the level of the cluster. `None` if there are no members yet.
pub(crate) fn level(members: &Membership) -> Option<u32> {
    members.nodes().map(|(_, peer)| peer.level).max()
}

/// Returns the version of the placement that a partition follows. 0 if it follows no plan.
pub(crate) fn placement(members: &Membership) -> u32 {
    let versions = members.nodes().map(|(_, peer)| peer.placement);
    versions.max().unwrap_or_default()
}

/// Returns the origin of the cluster. 0 if it has none.
pub(crate) fn origin(members: &Membership) -> DirectoryId {
    let origins = members.nodes().map(|(_, peer)| peer.origin);
    origins.max().unwrap_or_default()
}

/// Returns the origin of the cluster once it has this level. If it has none yet, it gets `new`. Below the level, an older
/// release could lead and drop the origin, and the next leader would choose another one.
pub(crate) fn origin_at(level: u32, members: &Membership, new: DirectoryId) -> DirectoryId {
    match origin(members) {
        _ if level < Feature::Origin.level() => DirectoryId::default(),
        DirectoryId(0) => new,
        known => known,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::raft::Peer;

    #[test]
    fn nodes_with_lost_directories_or_removed_ids_are_rejected() {
        let peer = |directory| Peer {
            directory: DirectoryId(directory),
            removed: vec![3],
            ..Peer::default()
        };
        let members = Membership::new(
            vec![BTreeSet::from([1, 2])],
            BTreeMap::from([(1, peer(10)), (2, peer(20))]),
        )
        .expect("valid");
        let refusal = |node, directory| refusal(&members, node, DirectoryId(directory));
        assert_eq!(refusal(2, 20), None);
        let lost = refusal(2, 21).expect("rejected");
        assert!(lost.contains("tidemill cluster remove 2"), "{lost}");
        let gone = refusal(3, 30).expect("rejected");
        assert!(gone.contains("node 3 was removed"), "{gone}");
        assert_eq!(refusal(4, 40), None, "the node may be new");
        assert_eq!(
            super::refusal(&Membership::default(), 1, DirectoryId(1)),
            None
        );
    }
}
