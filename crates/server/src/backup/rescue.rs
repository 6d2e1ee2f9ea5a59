//! Copies the partitions from the data directories of stopped nodes, if their cluster has lost its majority for good.
//! ADR 0036 gives the reasons.

use std::{
    cmp::Reverse,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use tidemill_replica::{RescuedState, apply_rest_of_log, last_entry};
use tidemill_store::{CheckpointFiles, NodeStore, StoreIdentity, StoreOptions};
use tidemill_types::PartitionId;

/// The folder for the copies in each data directory. A node empties its parent when it starts.
const FOLDER: &str = "snapshots/rescue";

/// The data directories of stopped nodes. No node can start on them until this value is dropped.
pub struct Rescue {
    nodes: Vec<StoppedNode>,
}

struct StoppedNode {
    identity: StoreIdentity,
    store: NodeStore,
}

/// The copy of a partition. Its files exist until the [`Rescue`] is dropped.
pub struct RescuedPartition {
    /// Number of the partition.
    pub id: PartitionId,
    /// The node that had its newest replica.
    pub node: StoreIdentity,
    /// What it contains.
    pub state: RescuedState,
    /// The folder with the files.
    pub folder: PathBuf,
    /// The list of the files.
    pub files: CheckpointFiles,
    /// Why other replicas were unusable. They may have had more.
    pub problems: Vec<String>,
}

impl Rescue {
    /// Opens the data directories. Blocks.
    ///
    /// # Errors
    /// A directory is in use, is damaged, belongs to another cluster than the first one, or is no data directory.
    pub fn open(dirs: &[PathBuf]) -> anyhow::Result<Self> {
        let mut rescue = Self { nodes: Vec::new() };
        for dir in dirs {
            let identity = StoreIdentity::read(dir)?;
            let identity = identity.with_context(|| {
                format!("{} is no data directory: it has no IDENTITY", dir.display())
            })?;
            if let Some(first) = rescue.nodes.first() {
                let (own, other) = (&identity.cluster, &first.identity.cluster);
                ensure!(
                    own == other,
                    "{} belongs to the cluster {own:?}, but the first directory to {other:?}",
                    dir.display()
                );
            }
            let store = NodeStore::open(dir, &identity, options())?;
            remove_copies(dir);
            rescue.nodes.push(StoppedNode { identity, store });
        }
        Ok(rescue)
    }

    /// Copies the newest replica of each partition, the catalog first. Blocks.
    ///
    /// # Errors
    /// No directory has a usable replica of a partition, or they belong to several clusters with one name.
    pub async fn copy_all(&self) -> anyhow::Result<Vec<RescuedPartition>> {
        let mut catalogs = Vec::new();
        for node in &self.nodes {
            // The log of a namesake could be the longest of every partition, so each catalog must be read.
            catalogs.push(node.copy(PartitionId::CATALOG).await);
        }
        let mut origins = catalogs.iter().flatten().map(|copy| copy.state.origin);
        let origin = origins.find(|origin| origin.0 != 0);
        ensure!(
            origins.all(|other| other.0 == 0 || Some(other) == origin),
            "the directories belong to different clusters with the same name, for example from before and after a restore"
        );
        let catalog = self.copy_newest(PartitionId::CATALOG).await?;
        let partitions = catalog.state.partitions;
        let mut copies = vec![catalog];
        for partition in (1..=partitions).map(PartitionId) {
            copies.push(self.copy_newest(partition).await?);
        }
        Ok(copies)
    }

    async fn copy_newest(&self, partition: PartitionId) -> anyhow::Result<RescuedPartition> {
        let problem = |node: &StoppedNode, error: anyhow::Error| {
            let id = node.identity.node;
            format!("partition {partition} of node {id} cannot be read: {error:#}")
        };
        let (mut replicas, mut problems) = (Vec::new(), Vec::new());
        for node in &self.nodes {
            match last_entry(&node.store, partition) {
                Ok(last) => replicas.extend(last.map(|last| (last, node))),
                Err(error) => problems.push(problem(node, error.into())),
            }
        }
        replicas.sort_by_key(|(last, _)| Reverse(*last));
        for (_, node) in replicas {
            match node.copy(partition).await {
                Ok(copy) => return Ok(RescuedPartition { problems, ..copy }),
                Err(error) => problems.push(problem(node, error)),
            }
        }
        if problems.is_empty() {
            bail!("none of the directories has partition {partition}");
        }
        bail!("{}", problems.join("; "))
    }
}

impl StoppedNode {
    /// The node's own state stays as it is. It must not get uncommitted entries, in case the other nodes return after all.
    async fn copy(&self, id: PartitionId) -> anyhow::Result<RescuedPartition> {
        let place = self.store.dir().join(FOLDER).join(id.to_string());
        let [applied, work, folder] = ["applied", "work", "copy"].map(|name| place.join(name));
        remove(&place);
        self.store.state(id)?.checkpoint(&applied)?;
        let work = NodeStore::open(&work, &self.identity, options())?;
        let copy = work.state(id)?;
        copy.install(&applied)?;
        let state = apply_rest_of_log(&self.store, &copy).await?;
        Ok(RescuedPartition {
            id,
            node: self.identity.clone(),
            state,
            files: copy.checkpoint(&folder)?,
            folder,
            problems: Vec::new(),
        })
    }
}

impl Drop for StoppedNode {
    fn drop(&mut self) {
        remove_copies(self.store.dir());
    }
}

fn options() -> StoreOptions {
    StoreOptions {
        // The space that the node has kept free is for a day like this.
        reserve_bytes: 0,
        ..StoreOptions::default()
    }
}

fn remove_copies(data_dir: &Path) {
    remove(&data_dir.join(FOLDER));
}

/// What stays makes the next copy fail with a clear error, and goes when the node starts.
fn remove(folder: &Path) {
    let _ = fs::remove_dir_all(folder);
}
