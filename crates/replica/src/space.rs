//! Watches the free disk space. It is read at intervals, because a system call for each proposal would be too slow.
//!
//! Between two checks, the logs may take only a part of the space that was left. Further entries wait for the next check, on
//! leaders and on followers. So no burst can pass a threshold unnoticed. Data that is not flushed yet counts as used.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tidemill_store::{NodeStore, Space, StoreError};
use tokio::sync::watch;

use crate::{platform::run_blocking, tasks::Tasks};

/// Interval between two checks of the disk space. Other background tasks of this crate use the same interval.
pub(crate) const INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which entries that wait for the next check of the disk space try again.
pub const SPACE_POLL: Duration = Duration::from_millis(20);

/// The logs may take this part of the space between two checks. An entry is written up to four times: to the WAL, to a file of
/// the log, to a file of the state, and by a compaction. The last three may come only after the next check, which doubles that.
const ALLOWANCE_DIVISOR: u64 = 8;
/// An accepted entry needs space in the WAL, in a file of the log and in a file of the state.
const ENTRY_COPIES: u64 = 3;
/// These copies must leave this part of the reserve. RocksDB allocates up to that much for a new WAL file.
const KEPT_DIVISOR: u64 = 8;
/// A check that finds rejected entries is remembered for this many checks, which take 5 s.
const REJECTION_CHECKS: u32 = 10;
/// The log shrinks after entries were rejected for this many intervals, which take 5 s. By then, the flushes and compactions of
/// a burst have usually ended, and a program that fills the disk quickly has filled it.
const SHRINK_AFTER_INTERVALS: u32 = 10;
/// The same while only new work is rejected: 30 s. The WAL files of a past burst alone can keep a disk below its reserve.
const LOW_SHRINK_AFTER_INTERVALS: u32 = 60;

/// The result of the last check of the disk space.
#[derive(Default)]
pub(crate) struct SpaceWatch {
    last: watch::Sender<Option<Space>>,
    scarce: AtomicBool,
    low: AtomicBool,
    tight: AtomicBool,
    critical: AtomicBool,
    near_reserve: AtomicBool,
    lacks_room: AtomicBool,
    used_percent: AtomicU32,
    /// The bytes of log entries since the last check.
    written: AtomicU64,
    /// The bytes that the logs may take until the next check. 0 means that entries do not wait.
    allowance: AtomicU64,
    /// The bytes that all copies of the entries since the last check must fit into.
    capacity: AtomicU64,
    /// Entries did not fit since the last check.
    has_rejected: AtomicBool,
    /// Grows by [`REJECTION_CHECKS`] with each check that finds rejected entries, and shrinks by one with each other check.
    rejections: AtomicU32,
}

impl SpaceWatch {
    /// Counts the bytes of log entries that this node is about to write.
    pub fn count(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts the bytes of entries from a leader, or returns false if they do not fit. The allowance alone lets one request
    /// of any size pass, and that can be more than a quarter of a small reserve.
    pub fn admit(&self, bytes: usize) -> bool {
        let needed = (self.written.load(Relaxed) + bytes as u64) * ENTRY_COPIES;
        // Without an allowance, the space is either unknown or critical.
        if self.allowance.load(Relaxed) > 0 && needed > self.capacity.load(Relaxed) {
            self.has_rejected.store(true, Relaxed);
            return false;
        }
        self.count(bytes);
        true
    }

    /// Returns whether entries did not fit since the last check. Their leader should not send them again before the next one.
    pub fn has_rejected(&self) -> bool {
        self.has_rejected.load(Relaxed)
    }

    /// Returns whether entries have lately been rejected again and again. A single rejection is only a burst.
    pub fn keeps_rejecting(&self) -> bool {
        self.rejections.load(Relaxed) > REJECTION_CHECKS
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

    /// Returns whether this node should leave partitions to others: from when it is near the reserve, until half more than the
    /// reserve is free. With a single threshold, each flush could move the leaders away and back.
    pub fn lacks_room(&self) -> bool {
        self.lacks_room.load(Relaxed)
    }

    /// Sets how much the logs may take until the next check.
    pub fn allow(&self, free: u64, reserve: u64, is_near: bool) {
        let quarter = reserve / 4;
        self.near_reserve.store(is_near, Relaxed);
        let still_lacks = self.lacks_room() && free < reserve.saturating_add(2 * quarter);
        self.lacks_room.store(is_near || still_lacks, Relaxed);
        // Below the last quarter, entries are rejected instead.
        let room = free.saturating_sub(if is_near { quarter } else { reserve });
        // The latest entries may not be applied yet, so no state counts them.
        let kept = reserve / KEPT_DIVISOR + self.begin_interval();
        self.capacity.store(free.saturating_sub(kept), Relaxed);
        self.allowance
            .store(room.div_ceil(ALLOWANCE_DIVISOR), Relaxed);
    }

    /// Forgets the entries since the last check, and returns their bytes.
    fn begin_interval(&self) -> u64 {
        let before = self.rejections.load(Relaxed);
        let rejections = match self.has_rejected.swap(false, Relaxed) {
            true => before.min(REJECTION_CHECKS) + REJECTION_CHECKS,
            false => before.saturating_sub(1),
        };
        self.rejections.store(rejections, Relaxed);
        self.written.swap(0, Relaxed)
    }

    /// Returns whether the logs must be as short as possible.
    pub fn is_scarce(&self) -> bool {
        self.scarce.load(Relaxed)
    }

    /// Returns whether the disk is nearly full. This node should then lead no partition, because a leader would reject
    /// new work. A disk that has no room for the entries of a leader counts too.
    pub fn is_low(&self) -> bool {
        self.low.load(Relaxed) || self.keeps_rejecting()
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

    /// Returns the result of the last check, or `None` if that has failed.
    pub fn last(&self) -> Option<Space> {
        *self.last.borrow()
    }

    /// Completes when the next check has ended, even if that has failed.
    pub async fn next_check(&self) {
        // Cannot fail: `self` keeps the sender.
        let _ = self.last.subscribe().changed().await;
    }

    /// Checks the disk space at intervals, and frees some while it is scarce. Runs until it is dropped.
    pub async fn run(self: Arc<Self>, store: Arc<NodeStore>, tasks: Tasks) {
        // A flush may take long, and the checks must continue meanwhile.
        tokio::join!(self.check(&store, &tasks), self.flush(&store, &tasks));
    }

    async fn flush(&self, store: &Arc<NodeStore>, tasks: &Tasks) {
        let mut tick = tasks.interval(INTERVAL);
        let mut shortage = Shortage::default();
        loop {
            tick.tick().await;
            shortage.count_interval(self);
            if !self.is_scarce() {
                continue;
            }
            // Without entries, nobody can delete anything. So the node must find the space for them itself.
            if shortage.take_shrink() {
                let store = Arc::clone(store);
                if let Ok(Err(error)) = run_blocking(move || store.shrink_log()).await {
                    tracing::debug!(%error, "cannot shrink the log while the disk is full");
                }
            }
            let store = Arc::clone(store);
            let due = tasks.probe(move || store.states_to_flush()).await;
            for state in due.unwrap_or_default() {
                // The store reports damage and failed writes itself.
                if let Ok(Err(error)) = run_blocking(move || state.flush()).await {
                    tracing::debug!(%error, "cannot flush a state while disk space is scarce");
                }
            }
        }
    }

    async fn check(&self, store: &Arc<NodeStore>, tasks: &Tasks) {
        let mut tick = tasks.interval(INTERVAL);
        let mut had_rejected = false;
        loop {
            tick.tick().await;
            let has_rejected = self.keeps_rejecting();
            if has_rejected && !had_rejected {
                tracing::warn!("large log entries do not fit on the disk: make space");
            }
            had_rejected = has_rejected;
            let space = read(Arc::clone(store), tasks).await;
            if let Err(error) = &space {
                tracing::warn!(%error, "disk space is unknown");
            }
            self.end_check(space.ok());
        }
    }

    /// Stores the result of a check, which is `None` if the check has failed.
    fn end_check(&self, space: Option<Space>) {
        if let Some(space) = space {
            self.scarce.store(space.scarce, Relaxed);
            self.low.store(space.low, Relaxed);
            self.tight.store(space.tight, Relaxed);
            let free_percent = space.free.saturating_mul(100) / space.size.max(1);
            let used = u32::try_from(100_u64.saturating_sub(free_percent));
            self.used_percent.store(used.unwrap_or_default(), Relaxed);
            let was_critical = self.critical.swap(space.critical, Relaxed);
            let free = space.free;
            self.allow(space.usable, space.reserve, space.near_reserve);
            if space.critical && !was_critical {
                tracing::warn!(
                    free,
                    "the disk is full: this node accepts no log entries until there is space"
                );
            } else if was_critical && !space.critical {
                tracing::info!(free, "this node accepts log entries again");
            }
        } else {
            self.begin_interval();
        }
        // This comes last, because the tasks that it wakes also read the values above.
        self.last.send_replace(space);
    }
}

/// Reads the disk space now. Waits for as long as the disk hangs, but does not block the caller's thread.
pub(crate) async fn read(store: Arc<NodeStore>, tasks: &Tasks) -> Result<Space, StoreError> {
    let space = tasks.probe(move || store.space()).await;
    space.unwrap_or(Err(StoreError::Stopped))
}

/// Counts for how many intervals in a row the disk has lacked space.
#[derive(Default)]
struct Shortage {
    rejected_for: u32,
    low_for: u32,
}

impl Shortage {
    fn count_interval(&mut self, watch: &SpaceWatch) {
        let rejects = watch.is_critical() || watch.keeps_rejecting();
        self.rejected_for = if rejects { self.rejected_for + 1 } else { 0 };
        self.low_for = if watch.is_low() { self.low_for + 1 } else { 0 };
    }

    /// Returns whether the log must shrink now. If so, both counts begin again.
    fn take_shrink(&mut self) -> bool {
        let is_due = self.rejected_for >= SHRINK_AFTER_INTERVALS
            || self.low_for >= LOW_SHRINK_AFTER_INTERVALS;
        if is_due {
            *self = Self::default();
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn waiter_wakes_at_the_next_check_and_not_for_an_earlier_one() {
        let watch = SpaceWatch::default();
        watch.end_check(None);
        let mut next = pin!(watch.next_check());
        assert!(poll!(&mut next).is_pending());
        watch.end_check(None);
        assert!(poll!(&mut next).is_ready(), "an equal result counts too");
    }

    /// Returns the milliseconds at which the log shrinks within 70 s. `check` gets the time of each interval, and sets the space.
    fn shrinks_at_ms(check: impl Fn(&SpaceWatch, u128)) -> Vec<u128> {
        let (watch, mut shortage) = (SpaceWatch::default(), Shortage::default());
        let times = (1..).map(|count: u32| (INTERVAL * count).as_millis());
        let mut shrinks = Vec::new();
        for ms in times.take_while(|ms| *ms <= 70_000) {
            check(&watch, ms);
            shortage.count_interval(&watch);
            if shortage.take_shrink() {
                shrinks.push(ms);
            }
        }
        shrinks
    }

    #[test]
    fn log_shrinks_every_30_s_while_new_work_is_rejected() {
        let always = shrinks_at_ms(|watch, _| watch.low.store(true, Relaxed));
        assert_eq!(always, [30_000, 60_000]);
        let with_pause = shrinks_at_ms(|watch, ms| watch.low.store(ms != 20_000, Relaxed));
        assert_eq!(with_pause, [50_000], "the time begins again");
    }

    #[test]
    fn log_shrinks_every_5_s_while_entries_are_rejected() {
        let critical = shrinks_at_ms(|watch, ms| {
            watch.low.store(true, Relaxed);
            watch.critical.store(ms != 3_000 && ms <= 14_000, Relaxed);
        });
        assert_eq!(critical, [8_000, 13_000, 43_000]);
        let too_large = shrinks_at_ms(|watch, ms| {
            watch.allow(400, 320, false);
            watch.admit(if ms <= 5_000 { 200 } else { 0 });
        });
        assert_eq!(too_large, [6_000], "rejections count from the second one");
    }

    #[test]
    fn logs_take_only_a_part_of_the_room_between_two_checks() {
        let watch = SpaceWatch::default();
        let taken = |free| {
            watch.allow(free, 320, free < 400);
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

    #[test]
    fn follower_rejects_entries_whose_copies_do_not_fit() {
        let watch = SpaceWatch::default();
        assert!(watch.admit(30), "the space is not known yet");
        watch.allow(130, 320, true);
        assert!(!watch.admit(21), "the earlier entries may not be applied");
        assert!(watch.has_rejected());
        watch.allow(130, 320, true);
        assert!(!watch.has_rejected());
        assert!(!watch.admit(31));
        assert!(watch.admit(30));
        assert!(!watch.admit(1), "all partitions count together");
    }

    #[test]
    fn node_needs_more_room_to_lead_again_than_to_stay() {
        let watch = SpaceWatch::default();
        let lacks = [400, 399, 400, 479, 480].map(|free| {
            watch.allow(free, 320, free < 400);
            watch.lacks_room()
        });
        assert_eq!(lacks, [false, true, true, true, false]);
    }

    #[test]
    fn disk_is_low_while_entries_are_rejected_again_and_again() {
        let watch = SpaceWatch::default();
        watch.allow(400, 320, false);
        let is_low_after = |bytes| {
            watch.admit(bytes);
            watch.allow(400, 320, false);
            watch.is_low()
        };
        assert!(!is_low_after(200), "once is a burst");
        assert!(!is_low_after(0));
        assert!(is_low_after(200));
        assert!(is_low_after(0), "the leader pauses between two attempts");
        assert!((0..REJECTION_CHECKS).any(|_| !is_low_after(0)));
    }
}
