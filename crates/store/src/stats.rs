//! Counters of the store, for metrics and tests.

use std::sync::atomic::{AtomicU64, Ordering};

/// Upper bounds of the durations in [`StoreStats::sync_buckets`], in microseconds.
pub const SYNC_BOUNDS_MICROS: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// Totals since the store was opened, and current sizes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Syncs of the log's WAL.
    pub syncs: u64,
    /// Total duration of writes with a sync, in microseconds.
    pub sync_micros: u64,
    /// Duration of the longest write with a sync, in microseconds.
    pub sync_micros_max: u64,
    /// Number of writes with a sync by their duration: one for each of [`SYNC_BOUNDS_MICROS`], and one for longer
    /// writes.
    pub sync_buckets: [u64; SYNC_BOUNDS_MICROS.len() + 1],
    /// Log entries appended.
    pub appended_entries: u64,
    /// Bytes of log entries appended.
    pub appended_bytes: u64,
    /// Raft votes saved.
    pub votes: u64,
    /// Reads of the log that needed the disk because some entries were no longer in memory.
    pub log_disk_reads: u64,
    /// Writes to state databases.
    pub state_writes: u64,
    /// Bytes written to state databases.
    pub state_written_bytes: u64,
    /// Requested flushes of state databases.
    pub flushes: u64,
    /// Checkpoints created.
    pub checkpoints: u64,
    /// Checkpoints installed.
    pub installs: u64,
    /// Size of the log entries that are kept in memory for replication, in bytes.
    pub log_tail_bytes: u64,
    /// Size of the log's table files, in bytes.
    pub log_file_bytes: u64,
    /// Size of log data that is not yet in table files, in bytes.
    pub log_memory_bytes: u64,
    /// Size of the table files of all state databases, in bytes.
    pub state_file_bytes: u64,
    /// Size of state data that is not yet flushed, in bytes.
    pub state_memory_bytes: u64,
    /// Size of the data in the block cache, in bytes.
    pub block_cache_bytes: u64,
}

#[derive(Default)]
pub struct Counters {
    pub writer_turns: AtomicU64,
    pub backlog_commands: AtomicU64,
    pub backlog_bytes: AtomicU64,
    pub syncs: AtomicU64,
    pub sync_micros: AtomicU64,
    pub sync_micros_max: AtomicU64,
    pub sync_buckets: [AtomicU64; SYNC_BOUNDS_MICROS.len() + 1],
    pub appended_entries: AtomicU64,
    pub appended_bytes: AtomicU64,
    pub votes: AtomicU64,
    pub log_disk_reads: AtomicU64,
    pub state_writes: AtomicU64,
    pub state_written_bytes: AtomicU64,
    pub flushes: AtomicU64,
    pub checkpoints: AtomicU64,
    pub installs: AtomicU64,
}

/// Adds to a counter. No other memory access depends on counters, so relaxed ordering is enough.
pub fn add(counter: &AtomicU64, n: u64) {
    counter.fetch_add(n, Ordering::Relaxed);
}

impl Counters {
    /// Counts a write with a sync that took this long.
    pub fn synced(&self, micros: u64) {
        let bucket = SYNC_BOUNDS_MICROS.partition_point(|bound| *bound < micros);
        add(&self.syncs, 1);
        add(&self.sync_micros, micros);
        add(&self.sync_buckets[bucket], 1);
        self.sync_micros_max.fetch_max(micros, Ordering::Relaxed);
    }

    pub fn snapshot(&self) -> StoreStats {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        StoreStats {
            syncs: get(&self.syncs),
            sync_micros: get(&self.sync_micros),
            sync_micros_max: get(&self.sync_micros_max),
            sync_buckets: self.sync_buckets.each_ref().map(get),
            appended_entries: get(&self.appended_entries),
            appended_bytes: get(&self.appended_bytes),
            votes: get(&self.votes),
            log_disk_reads: get(&self.log_disk_reads),
            state_writes: get(&self.state_writes),
            state_written_bytes: get(&self.state_written_bytes),
            flushes: get(&self.flushes),
            checkpoints: get(&self.checkpoints),
            installs: get(&self.installs),
            ..StoreStats::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_are_counted_by_their_duration() {
        let counters = Counters::default();
        for micros in [100, 101, 250, 20_000_000] {
            counters.synced(micros);
        }
        let stats = counters.snapshot();
        assert_eq!(stats.sync_buckets[..3], [1, 2, 0]);
        assert_eq!(stats.sync_buckets.last(), Some(&1));
        assert_eq!((stats.syncs, stats.sync_micros_max), (4, 20_000_000));
    }
}
