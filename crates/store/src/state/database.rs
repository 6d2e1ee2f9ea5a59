//! The RocksDB database of one state, in its own directory.

use std::{
    fs, io,
    ops::AddAssign,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBPinnableSlice, ErrorKind,
    FlushOptions, IteratorMode, LogLevel, Options, ReadOptions, ReadTier, WriteBatch, WriteOptions,
    properties,
};
use tidemill_rows::{AsChange, Change};
use tidemill_types::PartitionId;

use super::{
    damage::Damage,
    families::{Families, Family},
};
use crate::{
    StoreError, StoreOptions, file,
    memory::{SharedMemory, StateShare},
    options,
    pinned::PinnedFolder,
    reads::watched,
};

const BLOOM_BITS_PER_KEY: f64 = 10.0;
const BLOCK_BYTES: usize = 8 << 10;
/// Size of a table file with ascending keys. In larger files, a small overlap would rewrite too many rows. Smaller
/// files would be too many.
const ASCENDING_FILE_BYTES: u64 = 8 << 20;
/// Number of levels. The same as RocksDB's default.
const LEVELS: usize = 7;
/// The memory of one family may be a quarter of the limit for all states. With this much memory, rows that are soon
/// deleted are often never flushed.
const MEMORY_SHARE: usize = 4;
/// A family takes memory in blocks of this size. With RocksDB's 1 MiB, a few rows would use up a state's share.
const MEMORY_BLOCK_BYTES: usize = 64 << 10;
/// Size of the filter for new request ids: 10 bits for each of 100,000 ids. It counts for the share of an empty state too.
const MEMORY_FILTER_BYTES: f64 = 125_000.0;
const VERIFY_READAHEAD_BYTES: usize = 2 << 20;
/// The RocksDB option for the delay after which a file at the lowest level is rewritten. This rewriting only removes
/// sequence numbers that no view needs any more. Where keys ascend, many files never change, so it would double the
/// work.
const BOTTOM_REWRITTEN_AFTER: &str = "bottommost_file_compaction_delay";
/// The maximum value of that option, in seconds: 136 years.
const NEVER: &str = "4294967295";
/// RocksDB searches the place of a row in memory from the last row of the same table, whose keys begin with the same 3
/// bytes. The rows of a batch are sorted, so the way is short.
const INSERT_HINTS: &str = "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.3";
/// Room for the header of a change, or of its batch. A batch that grows copies all its rows again.
const CHANGE_SPARE_BYTES: usize = 12;
/// Number of rows in one batch when rows move to the column family of their table.
const MOVED_TOGETHER: usize = 1_000;

/// The amount of data that [`crate::StateStore::verify`] has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Number of rows.
    pub rows: u64,
    /// Total size of keys and values, in bytes.
    pub bytes: u64,
}

impl AddAssign for Verified {
    fn add_assign(&mut self, more: Self) {
        self.rows += more.rows;
        self.bytes += more.bytes;
    }
}

/// Decides whether a write may wait for the disk. It must wait if flushes are too slow, or if it removes journal records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// Wait for the disk.
    Wait,
    /// Write nothing and return.
    Return,
}

pub struct StateDatabase {
    /// `None` only during the drop: the database must be closed before its files are deleted.
    db: Option<DB>,
    families: Families,
    share: StateShare,
    dir: PathBuf,
    folder: PinnedFolder,
    write: WriteOptions,
    write_unless_stalled: WriteOptions,
    damage: Arc<Damage>,
    delete: AtomicBool,
    /// The size of all batches since the database was opened.
    written_bytes: AtomicU64,
    /// The value of `written_bytes` before the last requested flush.
    flushed_bytes: AtomicU64,
    /// See [`Self::keep_journal_files`].
    journal_files: Mutex<()>,
}

fn database_options(store: &StoreOptions, memory: &SharedMemory) -> Options {
    let mut options = options::database(store);
    memory.apply(&mut options);
    // The rows of a batch are in several families. Without a WAL, only this option ensures that a crash leaves either
    // the whole batch or nothing.
    options.set_atomic_flush(true);
    options.set_avoid_unnecessary_blocking_io(true);
    // RocksDB warns of a stall on the thread that writes, and holds the database's mutex meanwhile. The warning goes to a file
    // on the disk that has caused the stall, so even a write with `Stall::Return` would wait for that disk.
    options.set_log_level(LogLevel::Error);
    options
}

fn family_options(family: Family, store: &StoreOptions, memory: &SharedMemory) -> Options {
    let mut options = match family {
        // RocksDB needs no hint for keys that follow each other directly.
        Family::Journal => Options::default(),
        _ => Options::default()
            .get_options_from_string(INSERT_HINTS)
            .expect("RocksDB knows this option"),
    };
    let memory_bytes = store.state_memory_bytes / MEMORY_SHARE;
    options.set_write_buffer_size(memory_bytes);
    options.set_arena_block_size(MEMORY_BLOCK_BYTES.min(memory_bytes / Family::ALL.len()));
    options.set_max_write_buffer_number(4);
    options.set_level_compaction_dynamic_level_bytes(true);
    match family {
        // These files are never merged, only moved to a lower level. They must be compressed when they are flushed,
        // because there is no later opportunity.
        Family::Journal => options.set_compression_type(DBCompressionType::Lz4),
        // These files are merged once, because executions that run at the same time overlap. Then they only move to
        // lower levels. They are compressed when they are merged.
        Family::Executions
        | Family::Steps
        | Family::Messages
        | Family::Requests
        | Family::Timers
        | Family::ByFlow => {
            let mut by_level = [DBCompressionType::Lz4; LEVELS];
            by_level[0] = DBCompressionType::None;
            options.set_compression_per_level(&by_level);
        }
        // New rows are soon merged or deleted, so compression is worthwhile only at the lowest level.
        Family::Others => {
            options.set_compression_type(DBCompressionType::None);
            options.set_bottommost_compression_type(DBCompressionType::Lz4);
        }
    }
    if family.ascends() {
        // New rows overlap the last existing file, which is then rewritten. So files should be small.
        options.set_target_file_size_base(ASCENDING_FILE_BYTES);
    }
    if family == Family::Requests {
        // Each start looks for its request id, and nearly all are new. This filter makes that cheap.
        options.set_memtable_whole_key_filtering(true);
        // RocksDB allows at most a quarter, and lowers a higher ratio.
        options.set_memtable_prefix_bloom_ratio(MEMORY_FILTER_BYTES / memory_bytes as f64);
    }
    let mut blocks = memory.blocks();
    if family.ascends() {
        // The files are small, and so are their filters.
        blocks.set_partition_filters(false);
    }
    blocks.set_block_size(BLOCK_BYTES);
    blocks.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
    blocks.set_whole_key_filtering(true);
    blocks.set_optimize_filters_for_memory(true);
    options.set_block_based_table_factory(&blocks);
    options
}

impl StateDatabase {
    /// Opens the database in `dir`. With `create`, creates it if it is missing. Returns damage without reporting it to
    /// the partition, because this database may not be in use yet: an install opens the new state while the old one is
    /// still current.
    pub fn open(
        group: PartitionId,
        dir: PathBuf,
        create: bool,
        store: &StoreOptions,
        memory: &SharedMemory,
        damage: &Arc<Damage>,
    ) -> Result<Self, StoreError> {
        file::create_dir(&dir)?;
        let folder = PinnedFolder::open(&dir)?;
        let mut options = database_options(store, memory);
        let share = memory.state_share();
        share.apply(&mut options);
        options.create_if_missing(create);
        options.create_missing_column_families(true);
        if !options::direct_io_works(&dir) {
            options.set_use_direct_io_for_flush_and_compaction(false);
        }
        let shown = dir.display().to_string();
        let not_opened =
            |error: rocksdb::Error| StoreError::rocksdb(format!("state: open {shown}"), &error);
        let descriptors = Family::ALL.map(|family| {
            ColumnFamilyDescriptor::new(family.name(), family_options(family, store, memory))
        });
        let db =
            DB::open_cf_descriptors(&options, folder.path(), descriptors).map_err(not_opened)?;
        let [mut write, mut write_unless_stalled] = [(); 2].map(|()| WriteOptions::default());
        write.disable_wal(true);
        write_unless_stalled.disable_wal(true);
        write_unless_stalled.set_no_slowdown(true);
        let database = Self {
            db: Some(db),
            families: Families::new(group),
            share,
            dir,
            folder,
            write,
            write_unless_stalled,
            damage: Arc::clone(damage),
            delete: AtomicBool::new(false),
            written_bytes: AtomicU64::new(0),
            flushed_bytes: AtomicU64::new(0),
            journal_files: Mutex::default(),
        };
        for family in Family::ALL.into_iter().filter(|family| family.ascends()) {
            let options = [(BOTTOM_REWRITTEN_AFTER, NEVER)];
            let set = database
                .db()
                .set_options_cf(database.family(family), &options);
            set.map_err(not_opened)?;
            database.move_into(family)?;
        }
        Ok(database)
    }

    /// Moves rows of this family out of [`Family::Others`], which contained all rows before the family existed. On
    /// disk, each row is always in exactly one of the two. After a crash, some rows may not have moved yet. So this
    /// runs each time the state is opened.
    fn move_into(&self, family: Family) -> Result<(), StoreError> {
        let Some((from, to)) = self.families.range(family) else {
            return Ok(());
        };
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(&*from);
        options.set_iterate_upper_bound(&*to);
        let others = self.family(Family::Others);
        let mut rows = self.db().raw_iterator_cf_opt(others, options);
        rows.seek_to_first();
        let mut moved = 0_u64;
        while rows.valid() {
            let mut batch = WriteBatch::default();
            while batch.len() < 2 * MOVED_TOGETHER
                && let Some((key, value)) = rows.item()
            {
                batch.put_cf(self.family(family), key, value);
                batch.delete_cf(others, key);
                rows.next();
            }
            moved += batch.len() as u64 / 2;
            let written = self.db().write_opt(batch, &self.write);
            written.map_err(opening("move rows into their family"))?;
        }
        rows.status().map_err(opening("read rows to be moved"))?;
        if moved > 0 {
            tracing::info!(dir = %self.dir.display(), family = family.name(), moved, "rows moved into a column family of their own");
            self.flush()?;
            // Otherwise, the next search for rows to move would read all deleted rows again.
            self.db().compact_range_cf(others, Some(&*from), Some(&*to));
        }
        Ok(())
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn db(&self) -> &DB {
        self.db.as_ref().expect("closed only when dropped")
    }

    pub fn families(&self) -> Families {
        self.families
    }

    pub fn family(&self, family: Family) -> &ColumnFamily {
        let handle = self.db().cf_handle(family.name());
        handle.expect("all families are opened with the database")
    }

    /// Returns a function that converts an error of RocksDB and reports damage. After the database is open, all errors
    /// must pass through it.
    pub fn failed(&self, what: &str) -> impl Fn(rocksdb::Error) -> StoreError {
        move |error| self.noted(StoreError::rocksdb(format!("state: {what}"), &error))
    }

    /// Returns the error unchanged. If it reports damage, notifies the partition.
    pub fn noted(&self, error: StoreError) -> StoreError {
        // This state was replaced, and only a view or a checkpoint still uses its files. Their damage does not matter
        // to the partition.
        if self.delete.load(Ordering::Acquire) {
            return error;
        }
        self.damage.noted(error)
    }

    /// Returns the number of bytes written. Returns `None` if the write would have to wait and `stall` does not allow
    /// that.
    pub fn write<C: AsChange>(
        &self,
        changes: &[C],
        stall: Stall,
    ) -> Result<Option<u64>, StoreError> {
        // After a removal, `free_journal` reads files and syncs the manifest.
        let frees_journal = self.removes_journal_records(changes);
        if frees_journal && stall == Stall::Return {
            return Ok(None);
        }
        let handles = Family::ALL.map(|family| self.family(family));
        let of = |key: &[u8]| handles[self.families.of(key) as usize];
        let sizes = changes.iter().map(|change| change.as_change().bytes());
        let bytes = sizes.sum::<usize>() + (changes.len() + 1) * CHANGE_SPARE_BYTES;
        let mut batch = WriteBatch::with_capacity_bytes(bytes);
        for change in changes {
            match change.as_change() {
                Change::Put { key, value } => batch.put_cf(of(key), key, value),
                Change::Delete { key } => batch.delete_cf(of(key), key),
                // RocksDB rejects a range that ends before it starts. For such a range, `parts` returns nothing.
                Change::DeleteRange { from, to } => {
                    for (family, from, to) in self.families.parts(from, to) {
                        batch.delete_range_cf(handles[family as usize], &*from, &*to);
                    }
                }
            }
        }
        let bytes = batch.size_in_bytes() as u64;
        let options = match stall {
            Stall::Wait => &self.write,
            Stall::Return => &self.write_unless_stalled,
        };
        self.share.update();
        match self.db().write_opt(batch, options) {
            Ok(()) => {
                self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
                if frees_journal {
                    self.free_journal()?;
                }
                Ok(Some(bytes))
            }
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(None),
            Err(error) => Err(self.failed("write")(error)),
        }
    }

    /// Keeps the files of removed journal records while the guard lives. A checkpoint first flushes, and then lists the
    /// files. After a removal in between, it would lack the records, but not say that they were removed.
    pub fn keep_journal_files(&self) -> MutexGuard<'_, ()> {
        let kept = self.journal_files.lock();
        kept.unwrap_or_else(PoisonError::into_inner)
    }

    fn removes_journal_records<C: AsChange>(&self, changes: &[C]) -> bool {
        changes.iter().any(|change| match change.as_change() {
            Change::DeleteRange { from, .. } => self.families.of(from) == Family::Journal,
            Change::Put { .. } | Change::Delete { .. } => false,
        })
    }

    /// Deletes the files that have only removed journal records. RocksDB never merges these files, so it would keep them
    /// for long.
    fn free_journal(&self) -> Result<(), StoreError> {
        // A write must not wait for a checkpoint. The next removal deletes the files.
        let Ok(_deleting) = self.journal_files.try_lock() else {
            return Ok(());
        };
        let failed = self.failed("delete files of the journal");
        let journal = self.family(Family::Journal);
        let mut rows = self.db().raw_iterator_cf(journal);
        watched(|| rows.seek_to_first());
        rows.status().map_err(&failed)?;
        let Some(first) = rows.key() else {
            return Ok(());
        };
        // The files are gone at once, but the changes themselves are in memory. After a crash, the replica applies them
        // again, and begins with the last record on the disk. So at least one that stays must be there. If not, the next
        // removal deletes the files.
        if self.durable(first)?.is_none() {
            return Ok(());
        }
        // RocksDB also deletes a file that ends with the last key of the range. So this must be the key before `first`.
        let Some((prefix, seq)) = first.split_last_chunk::<8>() else {
            return Ok(());
        };
        let Some(before) = u64::from_be_bytes(*seq).checked_sub(1) else {
            return Ok(());
        };
        let last = [prefix, &before.to_be_bytes()].concat();
        let deleted = self.db().delete_file_in_range_cf(journal, prefix, &last);
        deleted.map_err(failed)
    }

    /// Returns the number of failures in RocksDB's background threads.
    pub fn background_errors(&self) -> u64 {
        let errors = self.db().property_int_value(properties::BACKGROUND_ERRORS);
        errors.ok().flatten().unwrap_or_default()
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let family = self.family(self.families.of(key));
        let row = watched(|| self.db().get_pinned_cf(family, key));
        Ok(copied(row.map_err(self.failed("read a row"))?))
    }

    pub fn durable(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Persisted);
        let family = self.family(self.families.of(key));
        let row = watched(|| self.db().get_pinned_cf_opt(family, key, &options));
        Ok(copied(row.map_err(self.failed("read a durable row"))?))
    }

    pub fn flush(&self) -> Result<(), StoreError> {
        // After an error, RocksDB still queues each flush. It drops one a second, on the thread that all databases share, and
        // recovers only once the queue is empty. An empty write returns the error without adding to that queue.
        self.write::<Change<'_>>(&[], Stall::Return)?;
        let all = Family::ALL.map(|family| self.family(family));
        let written = self.written_bytes.load(Ordering::Relaxed);
        self.db()
            .flush_cfs_opt(&all, &FlushOptions::default())
            .map_err(self.failed("flush"))?;
        self.flushed_bytes.fetch_max(written, Ordering::Relaxed);
        Ok(())
    }

    /// Estimates the size of a range of keys in the files. Both keys must belong to the same table.
    pub fn size_of(&self, from: &[u8], to: &[u8]) -> u64 {
        let family = self.family(self.families.of(from));
        let range = [rocksdb::Range::new(from, to)];
        self.db()
            .get_approximate_sizes_cf(family, &range)
            .iter()
            .sum()
    }

    /// Frees the space of deleted rows that may be large. RocksDB does this by itself only when enough other rows are written.
    pub fn free_deleted(&self) -> Result<(), StoreError> {
        self.flush()?;
        let files = self.db().live_files();
        for file in files.map_err(self.failed("list the files"))? {
            let mut families = [Family::Messages, Family::Others].into_iter();
            let family = families.find(|family| file.column_family_name == family.name());
            if let Some(family) = family.filter(|_| file.num_deletions > 0) {
                self.db()
                    .compact_range_cf(self.family(family), file.start_key, file.end_key);
            }
        }
        Ok(())
    }

    /// Checks that each table file in use exists and has its size. RocksDB opens most files only when it needs their rows.
    /// Returns damage without reporting it to the partition.
    pub fn check_files(&self) -> Result<(), StoreError> {
        let live_files = || self.db().live_files().map_err(opening("list the files"));
        for table in live_files()? {
            let path = self.dir.join(table.name.trim_start_matches('/'));
            let problem = match fs::metadata(&path) {
                Ok(found) if found.len() == table.size as u64 => continue,
                Ok(found) => format!("has {} bytes instead of {}", found.len(), table.size),
                Err(error) if error.kind() == io::ErrorKind::NotFound => "is missing".to_owned(),
                Err(error) => return Err(StoreError::path("look at", &path, &error)),
            };
            // A compaction may have deleted the file meanwhile. RocksDB removes it from the list first, and never uses
            // its name again.
            if live_files()?.iter().any(|live| live.name == table.name) {
                let what = format!("state: {} {problem}", path.display());
                return Err(StoreError::corrupt(what));
            }
        }
        Ok(())
    }

    pub fn verify(&self) -> Result<Verified, StoreError> {
        let mut verified = Verified::default();
        for family in Family::ALL {
            let read = read_all(self.db(), self.family(family), ReadOptions::default());
            verified += read.map_err(self.failed("verify"))?;
        }
        Ok(verified)
    }

    pub fn sizes(&self) -> (u64, u64) {
        let size = |property| {
            Family::ALL
                .into_iter()
                .map(|family| {
                    let family = self.family(family);
                    let value = self.db().property_int_value_cf(family, property);
                    value.ok().flatten().unwrap_or_default()
                })
                .sum()
        };
        (
            size(properties::TOTAL_SST_FILES_SIZE),
            size(properties::SIZE_ALL_MEM_TABLES),
        )
    }

    /// Returns the size of the rows in memory that a flush still has to write, in bytes.
    pub fn unflushed_bytes(&self) -> u64 {
        let size = |family| {
            let property = properties::CUR_SIZE_ALL_MEM_TABLES;
            let value = self
                .db()
                .property_int_value_cf(self.family(family), property);
            value.ok().flatten().unwrap_or_default()
        };
        let in_memory: u64 = Family::ALL.into_iter().map(size).sum();
        // RocksDB counts its filters and whole blocks, which is far too much for a few rows.
        let written = self.written_bytes.load(Ordering::Relaxed);
        in_memory.min(written.saturating_sub(self.flushed_bytes.load(Ordering::Relaxed)))
    }

    /// Deletes the files as soon as the last view of this state is dropped.
    pub fn delete_when_closed(&self) {
        self.delete.store(true, Ordering::Release);
    }
}

/// Reads all rows of a column family and verifies the checksums of their blocks.
pub fn read_all(
    db: &DB,
    family: &ColumnFamily,
    mut options: ReadOptions,
) -> Result<Verified, rocksdb::Error> {
    options.set_verify_checksums(true);
    options.fill_cache(false);
    options.set_readahead_size(VERIFY_READAHEAD_BYTES);
    let mut verified = Verified::default();
    for row in db.iterator_cf_opt(family, options, IteratorMode::Start) {
        let (key, value) = row?;
        verified.rows += 1;
        verified.bytes += (key.len() + value.len()) as u64;
    }
    Ok(verified)
}

fn copied(row: Option<DBPinnableSlice<'_>>) -> Option<Bytes> {
    row.map(|row| Bytes::copy_from_slice(&row))
}

fn opening(what: &str) -> impl Fn(rocksdb::Error) -> StoreError {
    move |error| StoreError::rocksdb(format!("state: {what}"), &error)
}

impl Drop for StateDatabase {
    fn drop(&mut self) {
        self.db = None;
        if self.delete.load(Ordering::Acquire)
            && !self.folder.is_replaced()
            && let Err(error) = fs::remove_dir_all(&self.dir)
        {
            // The next start removes the directory.
            tracing::warn!(dir = %self.dir.display(), %error, "could not remove a replaced state");
        }
    }
}

#[cfg(test)]
mod tests;
