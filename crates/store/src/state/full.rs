//! Detects when RocksDB does not recover from a full disk.
//!
//! RocksDB tries to recover every 5 s once there is space. It gives up for good after some errors, and its attempts fail
//! while the disk has no free inodes. A restart of the process ends the first case and reports the second, so the store
//! must notice them.

use std::{
    path::PathBuf,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use rustix::fs::statvfs;

/// With less free space than this, RocksDB does not even try to recover: `SstFileManagerImpl` requires 32 MiB.
const ROOM_BYTES: u64 = 64 << 20;
/// Maximum time that a recovery takes once there is space. RocksDB checks every 5 s, and then flushes.
const PATIENCE: Duration = Duration::from_secs(20);

/// Tracks whether writes succeed again after the disk was full.
pub struct Recovery {
    dir: PathBuf,
    is_failing: AtomicBool,
    /// When writes began to fail for lack of space although the disk had space again.
    since: Mutex<Option<Instant>>,
}

impl Recovery {
    /// Creates a tracker for a state on the file system of `dir`.
    pub fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            is_failing: AtomicBool::new(false),
            since: Mutex::new(None),
        }
    }

    /// Records a successful write or flush.
    pub fn succeeded(&self) {
        if self.is_failing.load(Relaxed) {
            self.is_failing.store(false, Relaxed);
            *self.since.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }

    /// Records a write or flush that failed for lack of space. Returns true if waiting will not help.
    pub fn failed(&self) -> bool {
        let free = statvfs(&self.dir).map_or(0, |at| at.f_bavail.saturating_mul(at.f_frsize));
        self.failed_with(free, Instant::now())
    }

    fn failed_with(&self, free: u64, now: Instant) -> bool {
        self.is_failing.store(true, Relaxed);
        let mut since = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        if free < ROOM_BYTES {
            *since = None;
            return false;
        }
        let since = *since.get_or_insert(now);
        now.saturating_duration_since(since) >= PATIENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_counts_as_stuck_only_after_continuous_free_space() {
        let recovery = Recovery::new(PathBuf::new());
        let begun = Instant::now();
        let after = |seconds| begun + Duration::from_secs(seconds);
        assert!(!recovery.failed_with(0, begun));
        assert!(!recovery.failed_with(0, after(3_600)), "the disk is full");
        assert!(!recovery.failed_with(ROOM_BYTES, after(3_601)));
        assert!(!recovery.failed_with(ROOM_BYTES - 1, after(3_611)));
        assert!(
            !recovery.failed_with(ROOM_BYTES, after(3_615)),
            "the disk was full again"
        );
        assert!(!recovery.failed_with(ROOM_BYTES, after(3_634)));
        assert!(recovery.failed_with(ROOM_BYTES, after(3_635)));
        recovery.succeeded();
        assert!(!recovery.failed_with(ROOM_BYTES, after(3_700)));
    }
}
