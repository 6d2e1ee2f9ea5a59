//! Watches the free disk space. It is read at intervals, because a system call for each proposal would be too slow.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use tidemill_store::NodeStore;

use crate::tasks::Tasks;

/// Interval between two checks of the disk space. Other background tasks of this crate use the same interval.
pub(crate) const INTERVAL: Duration = Duration::from_millis(500);

/// The result of the last check of the disk space.
#[derive(Default)]
pub(crate) struct SpaceWatch {
    scarce: AtomicBool,
    low: AtomicBool,
    tight: AtomicBool,
    critical: AtomicBool,
    used_percent: AtomicU32,
}

impl SpaceWatch {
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
                    if space.critical && !was_critical {
                        tracing::warn!(
                            free,
                            "the disk is full: this node accepts no log entries until there is space"
                        );
                    } else if was_critical && !space.critical {
                        tracing::info!(free, "this node accepts log entries again");
                    }
                }
                Err(error) => tracing::warn!(%error, "disk space is unknown"),
            }
        }
    }
}
