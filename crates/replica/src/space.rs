//! Watches the free disk space. It is read at intervals, because a system call for each proposal would be too slow.
//!
//! Between two checks, the logs may take only a part of the space that was left. Further entries wait for the next check, on
//! leaders and on followers. So no burst can pass a threshold unnoticed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tidemill_store::NodeStore;

use crate::tasks::Tasks;

/// Interval between two checks of the disk space. Other background tasks of this crate use the same interval.
pub(crate) const INTERVAL: Duration = Duration::from_millis(500);

/// The logs may take this part of the space between two checks. An entry is written up to four times: to the WAL, to a file of
/// the log, to a file of the state, and by a compaction. The last three may come only after the next check, which doubles that.
const ALLOWANCE_DIVISOR: u64 = 8;

/// The result of the last check of the disk space.
#[derive(Default)]
pub(crate) struct SpaceWatch {
    scarce: AtomicBool,
    low: AtomicBool,
    tight: AtomicBool,
    critical: AtomicBool,
    near_reserve: AtomicBool,
    used_percent: AtomicU32,
    /// The bytes of log entries since the last check.
    written: AtomicU64,
    /// The bytes that the logs may take until the next check. 0 means that entries do not wait.
    allowance: AtomicU64,
}

impl SpaceWatch {
    /// Counts the bytes of log entries that this node is about to write.
    pub fn count(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Relaxed);
    }

    /// Returns whether further log entries must wait for the next check.
    pub fn is_spent(&self) -> bool {
        let allowance = self.allowance.load(Relaxed);
        allowance > 0 && self.written.load(Relaxed) >= allowance
    }

    /// Returns whether at most a quarter more than the reserve is free. That quarter is for small messages.
    pub fn is_near_reserve(&self) -> bool {
        self.near_reserve.load(Relaxed)
    }

    /// Sets how much the logs may take until the next check.
    pub fn allow(&self, free: u64, reserve: u64) {
        let quarter = reserve / 4;
        let is_near = free < reserve.saturating_add(quarter);
        self.near_reserve.store(is_near, Relaxed);
        // Below the last quarter, entries are rejected instead.
        let room = free.saturating_sub(if is_near { quarter } else { reserve });
        self.allowance
            .store(room.div_ceil(ALLOWANCE_DIVISOR), Relaxed);
        self.written.store(0, Relaxed);
    }

    /// Returns whether the logs must be as short as possible.
    pub fn is_scarce(&self) -> bool {
        self.scarce.load(Relaxed)
    }

    /// Returns whether the disk is nearly full. This node should then lead no partition, because a leader would reject
    /// new work.
    pub fn is_low(&self) -> bool {
        self.low.load(Relaxed)
    }

    /// Returns whether the disk is so full that no steps may begin.
    pub fn is_tight(&self) -> bool {
        self.tight.load(Relaxed)
    }

    /// Returns the part of the disk that is not free, rounded up.
    pub fn used_percent(&self) -> u32 {
        self.used_percent.load(Relaxed)
    }

    /// Returns whether the disk is so full that this node must also reject log entries.
    pub fn is_critical(&self) -> bool {
        self.critical.load(Relaxed)
    }

    /// Checks the disk space at intervals. Runs until it is dropped.
    pub async fn run(self: Arc<Self>, store: Arc<NodeStore>, tasks: Tasks) {
        let mut tick = tasks.interval(INTERVAL);
        loop {
            tick.tick().await;
            match store.space() {
                Ok(space) => {
                    self.scarce.store(space.scarce, Relaxed);
                    self.low.store(space.low, Relaxed);
                    self.tight.store(space.tight, Relaxed);
                    let free_percent = space.free.saturating_mul(100) / space.size.max(1);
                    let used = u32::try_from(100_u64.saturating_sub(free_percent));
                    self.used_percent.store(used.unwrap_or_default(), Relaxed);
                    let was_critical = self.critical.swap(space.critical, Relaxed);
                    let free = space.free;
                    self.allow(free, space.reserve);
                    if space.critical && !was_critical {
                        tracing::warn!(
                            free,
                            "the disk is full: this node accepts no log entries until there is space"
                        );
                    } else if was_critical && !space.critical {
                        tracing::info!(free, "this node accepts log entries again");
                    }
                }
                Err(error) => {
                    self.written.store(0, Relaxed);
                    tracing::warn!(%error, "disk space is unknown");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_take_only_a_part_of_the_room_between_two_checks() {
        let watch = SpaceWatch::default();
        let taken = |free| {
            watch.allow(free, 320);
            let mut bytes = 0;
            while bytes < 1_000 && !watch.is_spent() {
                watch.count(1);
                bytes += 1;
            }
            (bytes, watch.is_near_reserve())
        };
        assert_eq!(taken(1 << 30), (1_000, false));
        assert_eq!(taken(400), (10, false), "the reserve stays free");
        assert_eq!(taken(160), (10, true), "a quarter of it stays free");
        assert_eq!(taken(81), (1, true));
        assert_eq!(taken(79), (1_000, true), "a rejection need not wait");
    }
}
