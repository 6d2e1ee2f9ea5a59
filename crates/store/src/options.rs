//! Settings of the store. The defaults suit a small node, such as those of the demo.

use std::{
    fmt,
    fs::{self, OpenOptions},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::Arc,
};

use rocksdb::{Env, LogLevel, Options};
use rustix::fs::OFlags;

use crate::StoreError;

/// Called once, with the reason, when the store stops writing. The process must then end.
pub type OnFailStop = Arc<dyn Fn(&str) + Send + Sync>;

const MIB: usize = 1 << 20;

/// Settings of the store.
#[derive(Clone)]
pub struct StoreOptions {
    /// Free disk space, in bytes, below which [`crate::Space::low`] is true. Callers should then reject new work.
    pub reserve_bytes: u64,
    /// Maximum size of the block cache, which all partitions share.
    pub block_cache_bytes: usize,
    /// Maximum memory for rows that are not yet flushed, for all state databases together. Each gets an equal share, but
    /// at least 4 MiB.
    pub state_memory_bytes: usize,
    /// Maximum memory for log data that is not yet flushed, for all partitions together.
    pub log_memory_bytes: usize,
    /// Maximum memory for recent log entries that are kept for replication, for all partitions together.
    pub log_tail_bytes: usize,
    /// Maximum total size of the log's WAL files. Beyond it, RocksDB flushes memory to disk, so that it can release WAL
    /// files.
    pub wal_bytes_max: u64,
    /// Maximum number of open files for each database; -1 for no limit.
    pub open_files_max: i32,
    /// Whether to read the whole log and verify its checksums when the store is opened.
    pub verify_log: bool,
    /// Called once when the store stops writing.
    pub on_fail_stop: Option<OnFailStop>,
}

impl StoreOptions {
    /// Returns the defaults for a reserve. A small one gets a smaller memory and WAL for the log: below a quarter of the reserve,
    /// the node accepts no entries, and the flush of that memory must still fit.
    #[must_use]
    pub fn with_reserve(reserve_bytes: u64) -> Self {
        let default = Self::default();
        let eighth = usize::try_from(reserve_bytes / 8).unwrap_or(usize::MAX);
        Self {
            reserve_bytes,
            log_memory_bytes: eighth.clamp(MIB, default.log_memory_bytes),
            wal_bytes_max: (reserve_bytes / 4).clamp(2 * MIB as u64, default.wal_bytes_max),
            ..default
        }
    }
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            reserve_bytes: 256 * MIB as u64,
            block_cache_bytes: 64 * MIB,
            state_memory_bytes: 128 * MIB,
            log_memory_bytes: 32 * MIB,
            log_tail_bytes: 16 * MIB,
            wal_bytes_max: 64 * MIB as u64,
            open_files_max: 512,
            verify_log: true,
            on_fail_stop: None,
        }
    }
}

impl fmt::Debug for StoreOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreOptions")
            .field("reserve_bytes", &self.reserve_bytes)
            .field("block_cache_bytes", &self.block_cache_bytes)
            .field("state_memory_bytes", &self.state_memory_bytes)
            .field("log_memory_bytes", &self.log_memory_bytes)
            .field("log_tail_bytes", &self.log_tail_bytes)
            .field("wal_bytes_max", &self.wal_bytes_max)
            .field("open_files_max", &self.open_files_max)
            .field("verify_log", &self.verify_log)
            .finish_non_exhaustive()
    }
}

/// Number of files that RocksDB keeps with its own log messages.
const INFO_LOG_FILES: usize = 2;
const INFO_LOG_BYTES: usize = 4 << 20;
/// RocksDB writes data to the disk in pieces of this size, so that a sync of the WAL never has much left to write.
const BYTES_PER_SYNC: u64 = 1 << 20;
/// Maximum size of one write to a table file. A sync of the WAL waits on the disk behind one or two of them. RocksDB's
/// default of 1 MiB takes 8 ms on a disk with 125 MB/s, so commits nearly stopped during each flush. With 128 KiB, flushes
/// fell behind a log of large messages.
const WRITE_BYTES_MAX: u64 = 256 << 10;
/// Space that RocksDB allocates for a manifest. RocksDB's default of 4 MiB is too much for a disk that is nearly full.
const MANIFEST_ALLOCATION_BYTES: usize = 64 << 10;
const FLUSH_THREADS: i32 = 1;
const COMPACTION_THREADS: i32 = 2;

/// Returns the options that all databases of a node share.
pub(crate) fn database(store: &StoreOptions) -> Options {
    let mut options = Options::default();
    options.set_paranoid_checks(true);
    options.set_max_open_files(store.open_files_max);
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    options.set_writable_file_max_buffer_size(WRITE_BYTES_MAX);
    options.set_use_direct_io_for_flush_and_compaction(true);
    options.set_max_background_jobs(FLUSH_THREADS + COMPACTION_THREADS);
    options.set_manifest_preallocation_size(MANIFEST_ALLOCATION_BYTES);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(INFO_LOG_FILES);
    options.set_max_log_file_size(INFO_LOG_BYTES);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

/// Creates the RocksDB environment of the process. Its threads serve all databases, and have a low CPU priority so that
/// they do not slow down the engine.
pub(crate) fn environment() -> Result<Env, StoreError> {
    let mut env = Env::new().map_err(|error| StoreError::rocksdb("environment", &error))?;
    env.set_low_priority_background_threads(COMPACTION_THREADS);
    env.set_high_priority_background_threads(FLUSH_THREADS);
    env.lower_thread_pool_cpu_priority();
    Ok(env)
}

/// Returns false if the file system rejects direct I/O, as tmpfs does on older kernels.
pub(crate) fn direct_io_works(dir: &Path) -> bool {
    let probe = dir.join("DIRECT-IO");
    let flags = OFlags::DIRECT.bits().cast_signed();
    let opened = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(flags)
        .open(&probe);
    let _ = fs::remove_file(&probe);
    opened.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flush_of_the_log_fits_into_the_last_quarter_of_the_reserve() {
        let sizes = |mib: u64| {
            let options = StoreOptions::with_reserve(mib << 20);
            (options.log_memory_bytes >> 20, options.wal_bytes_max >> 20)
        };
        assert_eq!([32, 256, 4_096].map(sizes), [(4, 8), (32, 64), (32, 64)]);
    }
}
