//! Copies the partitions from the data directories of stopped nodes, if their cluster has lost its majority for good.
//! ADR 0036 gives the reasons.

use std::{
    cmp::Reverse,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use tidemill_replica::{RescuedState, apply_rest_of_log, last_entry};
use tidemill_store::{CheckpointFiles, NodeStore, StoreIdentity, StoreOptions, copy_stopped};
use tidemill_types::{DirectoryId, PartitionId, Timestamp};

/// The newest data of all partitions.
pub struct Rescued {
    /// The copies, the catalog first.
    pub partitions: Vec<RescuedPartition>,
    /// Why directories or replicas were unusable. They may have had more.
    pub problems: Vec<String>,
}

/// The copy of a partition.
pub struct RescuedPartition {
    /// Number of the partition.
    pub id: PartitionId,
    /// The node that had its newest replica.
    pub node: StoreIdentity,
    /// The last change in any partition of that node. An idle partition was up to date until about then.
    pub node_ended_at: Timestamp,
    /// What it contains.
    pub state: RescuedState,
    /// The folder with the files.
    pub folder: PathBuf,
    /// The list of the files.
    pub files: CheckpointFiles,
}

/// A copy of a node's data directory.
struct StoppedNode {
    identity: StoreIdentity,
    store: NodeStore,
    /// 0 if it is unknown.
    origin: DirectoryId,
    ended_at: Timestamp,
}

/// Copies the newest replica of each partition from the data directories `dirs` to the empty folder `work`. Only reads `dirs`.
/// Blocks.
///
/// # Errors
/// A directory is in use or is no data directory, they belong to several clusters, or none has a usable replica of a partition.
pub async fn rescue(dirs: &[PathBuf], work: &Path) -> anyhow::Result<Rescued> {
    let (mut nodes, mut problems) = (Vec::new(), Vec::new());
    for (number, dir) in dirs.iter().enumerate() {
        let shown = dir.display();
        let identity = StoreIdentity::read(dir)?;
        let identity = identity
            .with_context(|| format!("{shown} is no data directory: it has no IDENTITY"))?;
        let copy = work.join(number.to_string());
        copy_stopped(dir, &copy)?;
        let options = StoreOptions {
            reserve_bytes: 0,
            ..StoreOptions::default()
        };
        match NodeStore::open(&copy, &identity, options) {
            Ok(store) => nodes.push(StoppedNode::read(identity, store).await),
            Err(error) => problems.push(format!("the copy of {shown} cannot be opened: {error}")),
        }
    }
    check_one_cluster(&nodes)?;
    let catalog = newest(&nodes, PartitionId::CATALOG, &mut problems).await?;
    let others = (1..=catalog.state.partitions).map(PartitionId);
    let mut partitions = vec![catalog];
    for id in others {
        partitions.push(newest(&nodes, id, &mut problems).await?);
    }
    Ok(Rescued {
        partitions,
        problems,
    })
}

/// Checks the names and the origins, because the log of a namesake could be the longest of every partition.
fn check_one_cluster(nodes: &[StoppedNode]) -> anyhow::Result<()> {
    let mut origin = None;
    for node in nodes {
        let (own, first) = (&node.identity.cluster, &nodes[0].identity.cluster);
        ensure!(
            own == first,
            "the directories belong to the clusters {first:?} and {own:?}"
        );
        if node.origin.0 != 0 {
            ensure!(
                *origin.get_or_insert(node.origin) == node.origin,
                "the directories belong to different clusters with the same name, for example from before and after a restore"
            );
        }
    }
    Ok(())
}

/// Copies the newest replica of a partition that can be read.
async fn newest(
    nodes: &[StoppedNode],
    id: PartitionId,
    problems: &mut Vec<String>,
) -> anyhow::Result<RescuedPartition> {
    let problem = |node: &StoppedNode, error: anyhow::Error| {
        let node = node.identity.node;
        format!("partition {id} of node {node} cannot be read: {error:#}")
    };
    let mut replicas = Vec::new();
    for node in nodes {
        match last_entry(&node.store, id) {
            Ok(last) => replicas.extend(last.map(|last| (last, node))),
            Err(error) => problems.push(problem(node, error.into())),
        }
    }
    replicas.sort_by_key(|(last, _)| Reverse(*last));
    for (_, node) in replicas {
        match node.copy(id).await {
            Ok(copy) => return Ok(copy),
            Err(error) => problems.push(problem(node, error)),
        }
    }
    let reasons: String = problems.iter().flat_map(|one| ["; ", one]).collect();
    bail!("none of the directories has a usable replica of partition {id}{reasons}")
}

impl StoppedNode {
    async fn read(identity: StoreIdentity, store: NodeStore) -> Self {
        let (mut origin, mut ended_at) = Default::default();
        for id in store.groups() {
            // A damaged replica is reported when it is needed.
            if matches!(last_entry(&store, id), Ok(Some(_)))
                && let Ok(state) = apply_rest_of_log(&store, id).await
            {
                ended_at = state.changed_at.max(ended_at);
                if id.is_catalog() {
                    origin = state.origin;
                }
            }
        }
        Self {
            identity,
            store,
            origin,
            ended_at,
        }
    }

    async fn copy(&self, id: PartitionId) -> anyhow::Result<RescuedPartition> {
        let state = apply_rest_of_log(&self.store, id).await?;
        let folder = self.store.dir().join(format!("copy-{id}"));
        Ok(RescuedPartition {
            id,
            node: self.identity.clone(),
            node_ended_at: self.ended_at,
            state,
            files: self.store.state(id)?.checkpoint(&folder)?,
            folder,
        })
    }
}
