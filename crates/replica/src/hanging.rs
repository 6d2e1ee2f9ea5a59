//! Detects a disk that hangs. It reports no error, and a node needs no disk for its heartbeats, so nothing else notices it.

use std::{collections::BTreeMap, sync::Arc};

use tidemill_store::{LOG_QUEUE_COMMANDS_MAX, reads_in_progress};

use crate::{
    Replica,
    directory::Directory,
    limits::{BACKLOG_APPENDS_MAX, PARTITIONS_MAX},
    space::INTERVAL,
};

/// The disk hangs if one write or read has not ended during this many checks, which take 10 s. Checks are counted instead of
/// seconds, so that a pause of the whole process does not look like it.
const HANGS_AFTER_CHECKS: u32 = 20;

// A full queue of the store would block the thread of Raft, on which the checks run.
const _: () =
    assert!(BACKLOG_APPENDS_MAX + (PARTITIONS_MAX as u64) < LOG_QUEUE_COMMANDS_MAX as u64);

impl Replica {
    /// Returns whether a write to the log or a read of a state has not ended for 10 s. While this is true, the node transfers
    /// its leaderships.
    #[must_use]
    pub fn disk_hangs(&self) -> bool {
        *self.directory.disk_hangs.borrow()
    }

    /// Completes when [`Self::disk_hangs`] is true.
    pub async fn until_disk_hangs(&self) {
        // The wait cannot fail, because this replica keeps the sender.
        let _ = self
            .directory
            .disk_hangs
            .subscribe()
            .wait_for(|hangs| *hangs)
            .await;
    }
}

/// Counts one more check for each read that is still in `running`, and forgets the others. Returns whether one of them hangs.
fn count_reads<R: Ord>(seen: &mut BTreeMap<R, u32>, running: Vec<R>) -> bool {
    let before = std::mem::take(seen);
    for read in running {
        let checks = before.get(&read).map_or(0, |checks| checks + 1);
        seen.insert(read, HANGS_AFTER_CHECKS.min(checks));
    }
    seen.values().any(|checks| *checks == HANGS_AFTER_CHECKS)
}

/// Runs until it is dropped, or the store is closed. It runs on the thread of Raft, so it does not wait for a stuck actor.
pub(crate) async fn watch(directory: Arc<Directory>) {
    let mut tick = directory.tasks().interval(INTERVAL);
    let (mut before, mut checks) = (0, 0);
    let mut reads = BTreeMap::new();
    while let Some(turns) = directory.store().map(|store| store.writer_turns()) {
        checks = match turns == before {
            true => HANGS_AFTER_CHECKS.min(checks + 1),
            false => 0,
        };
        before = turns;
        let read_hangs = count_reads(&mut reads, reads_in_progress());
        let hangs = read_hangs || checks == HANGS_AFTER_CHECKS;
        let has_changed = directory
            .disk_hangs
            .send_if_modified(|before| std::mem::replace(before, hangs) != hangs);
        match (has_changed, hangs) {
            (true, true) if read_hangs => {
                tracing::error!("the disk hangs: a read has not ended for 10 s");
            }
            (true, true) => tracing::error!("the disk hangs: a write has not ended for 10 s"),
            (true, false) => tracing::info!("the disk works again"),
            _ => {}
        }
        tick.tick().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_that_lasts_for_all_checks_hangs() {
        let mut seen = BTreeMap::new();
        // A busy thread is in another read at each check.
        for read in 1..=2 * HANGS_AFTER_CHECKS {
            assert!(!count_reads(&mut seen, vec![read]));
        }
        for check in 0..2 * HANGS_AFTER_CHECKS {
            let hangs = count_reads(&mut seen, vec![0, 1 + check]);
            assert_eq!(hangs, check >= HANGS_AFTER_CHECKS);
        }
        assert!(!count_reads(&mut seen, Vec::new()));
    }
}
