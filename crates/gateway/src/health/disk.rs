//! Finds out whether a node holds back work for lack of disk space, or cannot use its files.

use tidemill_replica::{Group, Replica};
use tidemill_store::Space;
use tidemill_types::{NodeId, PartitionId};

use super::{Found, Kind};

/// Adds what is wrong with this node's disk. `silent` names the members that do not answer.
pub(super) fn add(found: &mut Found, replica: &Replica, silent: &[NodeId]) {
    for (id, why) in replica.hosting_faults() {
        let text = format!("it cannot create or delete its replica of partition {id} ({why})");
        found.here(Kind::ReplicaStuck, text);
    }
    let Some(space) = replica.space() else {
        return;
    };
    if let Some((kind, text)) = check(space, replica.rejects_entries(), silent) {
        found.here(kind, text);
    }
    if let Some(free) = space.scarce_inodes {
        let text =
            format!("the disk has only {free} free inodes, and the node ends when none is left");
        found.here(Kind::InodesScarce, text);
    }
}

/// Adds the snapshots that this leader cannot deliver. Their receivers only know that they are behind.
pub(super) fn add_snapshots(found: &mut Found, group: &Group) {
    let id = group.id();
    for (node, why) in group.snapshot_faults() {
        let text = format!(
            "it leads partition {id}, and its snapshots for node {node} keep failing ({why})"
        );
        found.here(Kind::SnapshotFails, text);
    }
}

/// Names the other replicas of a partition whose disks are nearly full. The text continues the reason for a stall.
pub(super) fn of_followers(replica: &Replica, id: PartitionId) -> String {
    let mut text = String::new();
    for node in replica.nodes_of(id) {
        if node != replica.node() && replica.is_disk_low(node) {
            text += &format!("; the disk of node {node} is nearly full");
        }
    }
    text
}

/// Returns what is wrong with the free space.
pub(super) fn check(
    space: Space,
    rejects_entries: bool,
    silent: &[NodeId],
) -> Option<(Kind, String)> {
    // Otherwise, the text could call a disk full that has more than the reserve.
    let unflushed = match space.free.saturating_sub(space.usable) {
        bytes if bytes >> 20 == 0 => String::new(),
        bytes => format!(", {} of them are needed for data in memory", size(bytes)),
    };
    let [free, size, reserve] = [space.free, space.size, space.reserve].map(size);
    let left = format!("{free} of {size} are free{unflushed}, and `storage.reserve` is {reserve}");
    let (kind, mut text) = if space.low {
        let text = format!(
            "the disk is nearly full ({left}), so the node rejects new work; once the disk is full, the node no longer counts for a majority"
        );
        (Kind::DiskLow, text)
    } else if rejects_entries {
        let text = format!(
            "the disk has no room for large log entries ({left}), so the node does not count for the majority of their partitions"
        );
        (Kind::DiskLow, text)
    } else if space.scarce {
        let text = format!(
            "disk space is scarce ({left}), so the node may reject starts and delay schedules of the flows and tenants that store the most"
        );
        (Kind::DiskScarce, text)
    } else {
        return None;
    };
    if let Some(node) = silent.first() {
        text += &format!("; the Raft logs grow until node {node} returns or is removed");
    }
    Some((kind, text))
}

/// Returns a size of a disk as text.
fn size(bytes: u64) -> String {
    match bytes >> 20 {
        mib @ ..1024 => format!("{mib} MiB"),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}
