//! Reads the replicas of a stopped node, for a backup after the loss of the majority.
//!
//! Nobody can say any more which entries were committed. So all entries in the log count: some leader has decided them in this
//! order, and their callers got either a success or an unknown outcome.

use std::{io, path::Path, sync::Arc, time::Duration};

use futures::stream;
use openraft::storage::RaftStateMachine as _;
use tidemill_rows::{Fence, journal::JournalHead};
use tidemill_store::NodeStore;
use tidemill_types::{DirectoryId, PartitionId, Timestamp};
use tokio::time::timeout;

use crate::{
    codec,
    limits::APPLY_WRITE_BYTES_MAX,
    log::io_error,
    machine::{Machine, ROW_APPLIED, fence_key, replica_key},
    shared::Shared,
    standing,
};

/// Maximum time for one write. A running node would wait for free space without end.
const WRITE_TIME_MAX: Duration = Duration::from_secs(60);

/// What a state says about itself and its cluster.
#[derive(Clone, Copy, Debug)]
pub struct RescuedState {
    /// The end of its journal.
    pub journal: JournalHead,
    /// The time of its last change.
    pub changed_at: Timestamp,
    /// Level of the cluster. Only that of the catalog counts.
    pub level: u32,
    /// Origin of the cluster; 0 if it has none.
    pub origin: DirectoryId,
    /// Number of partitions without the catalog.
    pub partitions: u16,
}

/// Returns the term and the index of the last entry that a node has of a partition, or `None` if it has no replica. As in an
/// election, the replica with the highest pair has every committed entry that another one has.
///
/// # Errors
/// The replica cannot be read.
pub fn last_entry(store: &NodeStore, partition: PartitionId) -> io::Result<Option<(u64, u64)>> {
    let has_left = store.replica(partition).map_err(io_error)?.is_deleted;
    if has_left || !store.groups().contains(&partition) {
        return Ok(None);
    }
    let key = replica_key(partition, ROW_APPLIED);
    let applied = store.state(partition).and_then(|state| state.get(&key));
    let applied = applied.map_err(io_error)?;
    let applied = applied.map(|id| codec::decode_log_id(&id)).transpose()?;
    let logged = store.log(partition).last().map_err(io_error)?;
    let logged = logged.map(|entry| codec::decode_entry(entry.bytes));
    let last = applied.max(logged.transpose()?.map(|entry| entry.log_id));
    Ok(last.map(|id| (id.committed_leader_id().term, id.index())))
}

/// Applies the rest of a partition's log to its state. No node may use the store afterwards, so it must be a copy. Blocks.
///
/// # Errors
/// An entry is damaged or missing, or the copy cannot be written.
pub async fn apply_rest_of_log(
    store: &NodeStore,
    partition: PartitionId,
) -> io::Result<RescuedState> {
    let copy = store.state(partition).map_err(io_error)?;
    let log = store.log(partition);
    let shared = Arc::new(Shared::new(partition, u64::MAX));
    let dir = Arc::<Path>::from(store.dir());
    let mut machine = Machine::open(partition, copy.clone(), Arc::clone(&shared), dir)?;
    let (applied, _) = machine.applied_state().await?;
    let mut next = applied.map_or(0, |id| id.index() + 1);
    let end = log.last_index().map_or(0, |index| index + 1);
    while next < end {
        let stored = log.read(next, end, APPLY_WRITE_BYTES_MAX);
        let stored = stored.map_err(io_error)?.into_iter();
        let entries = stored.map(|entry| codec::decode_entry(entry.bytes));
        let entries = entries.collect::<Result<Vec<_>, _>>()?;
        // After a crash during the installation of a snapshot, the log may still be that of an earlier leader.
        if entries.first().map(|entry| entry.log_id) <= applied {
            break;
        }
        next += entries.len() as u64;
        let entries = stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
        let written = timeout(WRITE_TIME_MAX, machine.apply(entries)).await;
        written.map_err(|_| io::Error::other("the disk is full, or it hangs"))??;
    }
    let (_, members) = machine.applied_state().await?;
    let members = members.membership();
    let (Some((_, journal)), Some((_, peer))) = (shared.applied_position(), members.nodes().next())
    else {
        return Err(io::Error::other("it has not received its data yet"));
    };
    let fence = copy.get(&fence_key(partition)).map_err(io_error)?;
    let fence = fence.and_then(|row| Fence::decode(&row));
    Ok(RescuedState {
        journal,
        changed_at: fence.unwrap_or_default().time,
        level: standing::level(members).unwrap_or_default(),
        origin: standing::origin(members),
        partitions: peer.partitions,
    })
}
