//! Detects a disk that hangs. It reports no error, and a node needs no disk for its heartbeats, so nothing else notices it.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use crate::{Replica, directory::Directory, space::INTERVAL};

/// The disk hangs if one write has not ended during this many checks, which take 10 s. Checks are counted instead of
/// seconds, so that a pause of the whole process does not look like it.
const HANGS_AFTER_CHECKS: u32 = 20;

impl Replica {
    /// Returns whether a write to the log has not ended for 10 s. While this is true, the node transfers its leaderships.
    #[must_use]
    pub fn disk_hangs(&self) -> bool {
        self.directory.disk_hangs.load(Relaxed)
    }
}

/// Runs until it is dropped, or the store is closed.
pub(crate) async fn watch(directory: Arc<Directory>) {
    let mut tick = directory.tasks().interval(INTERVAL);
    let (mut before, mut checks) = (0, 0);
    while let Some(turns) = directory.store().map(|store| store.writer_turns()) {
        checks = match turns == before {
            true => HANGS_AFTER_CHECKS.min(checks + 1),
            false => 0,
        };
        before = turns;
        let hangs = checks == HANGS_AFTER_CHECKS;
        match (directory.disk_hangs.swap(hangs, Relaxed), hangs) {
            (false, true) => tracing::error!("the disk hangs: a write has not ended for 10 s"),
            (true, false) => tracing::info!("the disk works again"),
            _ => {}
        }
        tick.tick().await;
    }
}
