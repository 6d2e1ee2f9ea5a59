//! Finds out whether a node holds back work for lack of disk space.

use tidemill_store::Space;
use tidemill_types::NodeId;

use super::Kind;

/// Returns what is wrong with the free space. `silent` names the members that do not answer.
pub(super) fn check(space: Space, silent: &[NodeId]) -> Option<(Kind, String)> {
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
