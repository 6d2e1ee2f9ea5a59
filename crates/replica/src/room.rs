//! Keeps the snapshot of a moving replica out of the disk's reserve. Other snapshots may use most of the reserve, because
//! their partition lacks a replica until they arrive.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemill_store::CRITICAL_DIVISOR;
use tidemill_types::{NodeId, PartitionId};
use tokio::time::Instant;
use tonic::Status;

use crate::{directory::Directory, group::Group};

/// How long a rejected snapshot is reported. The leader sends it again sooner, unless the move was cancelled.
const KEPT: Duration = Duration::from_secs(30);

/// For each rejected snapshot, how many bytes were missing, and when.
#[derive(Default)]
pub(crate) struct Shortages(Mutex<BTreeMap<PartitionId, (u64, Instant)>>);

impl Shortages {
    fn all(&self) -> MutexGuard<'_, BTreeMap<PartitionId, (u64, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the missing bytes by partition.
    pub fn missing_bytes(&self) -> HashMap<u32, u64> {
        let all = self.all();
        let recent = all.iter().filter(|(_, (_, at))| at.elapsed() < KEPT);
        recent
            .map(|(id, (bytes, _))| (id.0.into(), *bytes))
            .collect()
    }
}

/// Rejects a snapshot if its remaining `bytes` do not fit. A full disk would stop all partitions of the node.
pub(crate) async fn check(directory: &Directory, group: &Group, bytes: u64) -> Result<(), Status> {
    let space = directory.read_space().await;
    let (id, shortages) = (group.id(), &directory.shortages);
    let placement = directory.placement(id);
    let is_moving = placement.is_some_and(|placed| placed.is_joining(group.replica()));
    if let Some(space) = space
        && let missing @ 1.. = missing_bytes(bytes, space.usable, space.reserve, is_moving)
    {
        shortages.all().insert(id, (missing, Instant::now()));
        return Err(Status::resource_exhausted(sentence(
            directory.node(),
            missing,
        )));
    }
    shortages.all().remove(&id);
    Ok(())
}

/// Returns how many bytes the disk lacks for a snapshot.
fn missing_bytes(bytes: u64, free: u64, reserve: u64, is_moving: bool) -> u64 {
    let kept = if is_moving {
        reserve
    } else {
        reserve / CRITICAL_DIVISOR
    };
    bytes.saturating_add(kept).saturating_sub(free)
}

impl Directory {
    /// Returns what an operator must do if a node has lately rejected the snapshot of a partition.
    pub fn shortage(&self, node: NodeId, id: PartitionId) -> Option<String> {
        let id = u32::from(id.0);
        let missing = match node == self.node() {
            true => *self.shortages.missing_bytes().get(&id)?,
            false => *self.reports.all().get(&node)?.missing_bytes.get(&id)?,
        };
        Some(sentence(node, missing))
    }
}

fn sentence(node: NodeId, missing_bytes: u64) -> String {
    let mib = missing_bytes.div_ceil(1 << 20);
    format!(
        "node {node} needs {mib} MiB more disk space to store the replica beside `storage.reserve`: make space, or cancel its move if it has one"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_leaves_a_quarter_of_the_reserve_and_that_of_a_move_leaves_all() {
        let missing = |bytes, is_moving| missing_bytes(bytes, 1_000, 400, is_moving);
        assert_eq!([missing(900, false), missing(901, false)], [0, 1]);
        assert_eq!([missing(600, true), missing(601, true)], [0, 1]);
        assert!(missing(u64::MAX, false) > 0);
    }
}
