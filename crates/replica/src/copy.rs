//! Copies of partitions for backups, and new clusters that begin with such copies.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, mpsc::sync_channel},
};

use tidemill_rows::Mutation;
use tidemill_store::{CheckpointFiles, Done, LinkedCheckpoint, NodeStore, StoreError};
use tidemill_types::PartitionId;

use crate::{
    Group, Member,
    codec::{self, CodecError},
    machine::{ROW_APPLIED, ROW_MEMBERSHIP, ROW_PLAN, replica_key},
    platform::run_blocking,
    raft::{Membership, Peer, StoredMembership, Vote},
    snapshot::SnapshotDir,
    standing,
};

/// A partition's state as it was at one moment, in files of their own. They are deleted when this value is dropped and
/// nothing reads them any more.
pub struct StateCopy {
    dir: Arc<SnapshotDir>,
    /// `None` when the copy is complete.
    checkpoint: Option<LinkedCheckpoint>,
}

impl StateCopy {
    /// Copies the state of a partition on this node to a new folder in `data_dir`, the node's data directory. Takes
    /// little time, because [`Self::complete`] does the rest.
    ///
    /// # Errors
    /// [`StoreError`] if the state cannot be written to files.
    pub async fn of(group: &Group, data_dir: &Path) -> Result<Self, StoreError> {
        let (state, dir) = (group.state(), SnapshotDir::temporary(data_dir));
        // The folder is deleted even if nobody waits for the result any more.
        let link = move || {
            let checkpoint = Some(state.link_checkpoint(dir.path())?);
            let dir = Arc::new(dir);
            Ok::<_, StoreError>(Self { dir, checkpoint })
        };
        let linked = group.shared().copying.run(link).await;
        linked.unwrap_or_else(panicked)
    }

    /// Verifies the copy, and returns the list of its files. Call it once. Reads everything twice.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the state is damaged. The partition then stops on this node.
    pub async fn complete(&mut self) -> Result<CheckpointFiles, StoreError> {
        let Some(checkpoint) = self.checkpoint.take() else {
            return CheckpointFiles::read(self.path());
        };
        // The caller may give up and drop the copy meanwhile. If the files were deleted then, that would look like
        // damage of the state, and the partition would stop.
        let dir = Arc::clone(&self.dir);
        let complete = move || {
            let files = checkpoint.complete();
            drop(dir);
            files
        };
        run_blocking(complete).await.unwrap_or_else(panicked)
    }

    /// Returns the folder with the files.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}

fn panicked<T>(error: std::io::Error) -> Result<T, StoreError> {
    Err(StoreError::Io {
        what: "copy the state".to_owned(),
        error: error.to_string(),
    })
}

/// The cluster that begins with a backup.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// Its only member. The other nodes are added later, and get the data from this one.
    pub member: Member,
    /// Number of partitions without the catalog.
    pub partitions: u16,
    /// Whether it rejects the nodes that the old cluster has removed. It must if their certificates are valid in it.
    pub keeps_removed: bool,
}

/// The nodes of the cluster that was backed up.
#[derive(Clone, Debug, Default)]
pub struct FormerNodes {
    /// The peer addresses of its members.
    pub peers: Vec<String>,
    /// The ids of the nodes that it had removed.
    pub removed: Vec<u64>,
}

/// Makes a copied partition a part of a new cluster. `store` belongs to its member. Waits for the disk.
///
/// The new cluster has an origin of its own, so its members reject the old ones, and the other way round.
///
/// # Errors
/// [`StoreError::Corrupt`] if the files in `from` are damaged.
pub fn restore_partition(
    store: &NodeStore,
    partition: PartitionId,
    from: &Path,
    new: &NewCluster,
) -> Result<FormerNodes, StoreError> {
    let state = store.state(partition)?;
    state.install(from)?;
    let damaged = |why: &str| StoreError::Corrupt {
        what: format!("the copy of partition {partition}: {why}"),
    };
    let malformed = |error: CodecError| damaged(&error.to_string());
    let row = |row| {
        let found = state.get(&replica_key(partition, row))?;
        found.ok_or_else(|| damaged("it does not name its place in the log"))
    };
    let applied = codec::decode_log_id(&row(ROW_APPLIED)?).map_err(malformed)?;
    let before = codec::decode_stored_membership(&row(ROW_MEMBERSHIP)?).map_err(malformed)?;

    // The manifest of a backup does not show that its last partitions are missing.
    let mut counts = before.membership().nodes().map(|(_, peer)| peer.partitions);
    if let Some(count) = counts.find(|count| *count > new.partitions) {
        let listed = new.partitions;
        return Err(damaged(&format!(
            "its cluster had {count} partitions, but the backup has only {listed}"
        )));
    }
    let id = new.member.id.0;
    let peers = before.membership().nodes();
    let former = FormerNodes {
        peers: peers.map(|(_, peer)| peer.peer.clone()).collect(),
        removed: standing::removed(before.membership()).to_vec(),
    };
    // The rows may have formats of the old cluster's level. Only the list of the catalog is sure to have it, and only that
    // list counts.
    let level = standing::level(before.membership()).unwrap_or_default();
    let peer = Peer {
        level,
        origin: standing::origin_at(level, &Membership::default(), store.id()),
        removed: if new.keeps_removed {
            former.removed.clone()
        } else {
            Vec::new()
        },
        ..new.member.to_peer(store.id(), new.partitions)
    };
    let members = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, peer)]));
    let members = members.expect("a voter with its addresses");
    let members = StoredMembership::new(Some(applied), members);
    state.write(&[Mutation::Put {
        key: replica_key(partition, ROW_MEMBERSHIP),
        value: codec::encode_stored_membership(&members),
    }])?;
    // The plan names the old nodes.
    let key = replica_key(partition, ROW_PLAN);
    state.write(&[Mutation::Delete { key }])?;
    state.flush()?;

    // The log continues after the last entry in the state, in a later term. So the epochs continue too, and the fence
    // accepts them.
    let log = store.log(partition);
    let vote = Vote::new(applied.committed_leader_id().term + 1, id);
    synced(|done| log.save_vote(codec::encode_vote(&vote), done))?;
    synced(|done| log.purge_to(applied.index(), codec::encode_log_id(applied), done))?;
    Ok(former)
}

/// Sends a request to the log and waits until it is on the disk.
fn synced(request: impl FnOnce(Done)) -> Result<(), StoreError> {
    let (sender, receiver) = sync_channel(1);
    request(Box::new(move |result| {
        // The receiver waits below.
        let _ = sender.send(result);
    }));
    receiver.recv().unwrap_or(Err(StoreError::Stopped))
}
