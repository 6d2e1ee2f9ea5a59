//! Removes nodes from partitions if they are no members of the catalog.
//!
//! A node enters the catalog first, and leaves it last. But a request to add it can run for minutes, and cross a request to
//! remove it. The node then stays in some partitions, where it counts for the majority, and can even become a leader whose
//! address no gateway knows.

use std::{sync::Arc, time::Duration};

use openraft::async_runtime::WatchReceiver as _;
use tidemill_proto::peer::v1::change_member_request::Change;
use tidemill_types::{NodeId, PartitionId};

use crate::{directory::Directory, members::Changer};

/// Time between two comparisons.
const COMPARE_EVERY: Duration = Duration::from_secs(2);

/// Compares the members while this node leads the catalog. Runs until it is dropped.
pub(crate) async fn remove(directory: Arc<Directory>) {
    loop {
        tokio::time::sleep(COMPARE_EVERY).await;
        // A plan names all members of its partitions.
        if directory.plan().is_some() {
            continue;
        }
        let catalog = directory.get(PartitionId::CATALOG);
        let Some(catalog) = catalog.filter(|catalog| catalog.leadership().borrow().is_self) else {
            continue;
        };
        for (partition, node, is_voter) in strays(&directory) {
            // Another leader of the catalog may have added the node meanwhile.
            if catalog.read_barrier().await.is_err() || directory.peer(NodeId(node)).is_some() {
                break;
            }
            // The id of a learner may be used again, unless somebody has removed it from the catalog.
            let change = if is_voter {
                Change::Remove(node)
            } else {
                Change::Withdraw(node)
            };
            match Changer::new(&directory).change(partition, &change).await {
                Ok(()) => {
                    tracing::info!(%partition, node_id = node, "a node that is no member has left a partition")
                }
                Err(error) => {
                    tracing::warn!(%partition, node_id = node, %error, "a node that is no member cannot be removed from a partition")
                }
            }
        }
    }
}

/// Returns the nodes in each partition that the catalog does not have, and whether they vote.
fn strays(directory: &Directory) -> Vec<(PartitionId, u64, bool)> {
    let mut found = Vec::new();
    for group in directory
        .all()
        .into_iter()
        .filter(|group| group.id() != PartitionId::CATALOG)
    {
        let stored = Arc::clone(
            &group
                .raft()
                .server_metrics()
                .borrow_watched()
                .membership_config,
        );
        let nodes = stored.nodes().map(|(id, _)| *id);
        for node in nodes.filter(|id| directory.peer(NodeId(*id)).is_none()) {
            found.push((group.id(), node, stored.voter_ids().any(|id| id == node)));
        }
    }
    found
}
