//! The RocksDB database of the log: its options, recovery and reads.
//!
//! The options suit keys that are appended at one end and purged at the other. RocksDB never merges table files here:
//! the flushed files of a partition do not overlap, so they move down a level unchanged. After a purge, they are
//! deleted whole. Some purged entries may remain in a file or in memory, but reads start above the purged position.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use rocksdb::{
    BoundColumnFamily, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, DBWithThreadMode,
    IteratorMode, MultiThreaded, Options, ReadOptions, WriteBatch, WriteOptions, properties,
};
use tidemill_types::PartitionId;

use super::{
    format::{self, Position},
    manifest::ManifestMark,
    tail::Recovered,
};
use crate::{
    LogEntry, StoreError, StoreOptions, file, memory::SharedMemory, options, pinned::PinnedFolder,
};

pub const FOLDER: &str = "log";
const POSITIONS_FAMILY: &str = "default";
const FAMILY_MEMORY_BYTES: usize = 16 << 20;
/// A partition takes memory in blocks of this size. With RocksDB's 1 MiB, one entry in each of 28 partitions would use up
/// the memory of the log.
const MEMORY_BLOCK_BYTES: usize = 16 << 10;
/// When level 0 has this many files, RocksDB moves them to level 1.
const FLUSHED_FILES: i32 = 2;
/// RocksDB starts a WAL file each time that it flushes memory. So when the WAL reaches its size limit, there can be
/// this many more files than the limit has room for.
const WAL_FILES_BEYOND_BOUND: usize = 2;
const LEVELS: i32 = 2;
/// In practice, the last level has no size limit: only purging makes the log smaller.
const LEVEL_BYTES: u64 = 1 << 50;
const RECOVERY_READAHEAD_BYTES: usize = 2 << 20;

/// The paths of WAL files by their numbers.
pub type WalFiles = BTreeMap<u64, PathBuf>;

pub struct LogDatabase {
    db: DBWithThreadMode<MultiThreaded>,
    /// Partitions that have a column family. The Rust binding of RocksDB cannot list them.
    families: Mutex<BTreeSet<PartitionId>>,
    new_family: Options,
    synced: WriteOptions,
    unsynced: WriteOptions,
    /// Dropped after `db`, so that it records the last flush.
    manifest: Mutex<ManifestMark>,
    /// Dropped last.
    folder: PinnedFolder,
}

fn failed(what: &str) -> impl Fn(rocksdb::Error) -> StoreError {
    move |error| StoreError::rocksdb(format!("log: {what}"), &error)
}

fn database_options(store: &StoreOptions, exists: bool) -> Options {
    let mut options = options::database(store);
    // If the log existed earlier and is missing now, that is damage and not a new node.
    options.create_if_missing(!exists);
    // RocksDB allows recycled WAL files only in this mode, because their ends always look damaged. In this mode, it
    // also accepts a log that ends too early. The comparison with the sync mark detects that.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // The sync mark covers only the newest WAL file. Without this option, RocksDB skips an older one that is missing or empty.
    options.set_track_and_verify_wals_in_manifest(true);
    // A sync is faster if the file does not grow, because the file system then writes nothing to its journal. When the
    // size limit is reached, RocksDB releases all WAL files at once. All of them are kept for reuse, or else the next
    // files would have to grow.
    let files_within_bound = store.wal_bytes_max as usize / family_memory_bytes(store);
    options.set_recycle_log_file_num(files_within_bound + WAL_FILES_BEYOND_BOUND);
    // Only with this option is a failed write final. Otherwise, RocksDB flushes one partition after the other as soon as there is
    // space. If the process ends in between, the torn WAL is older than some table files, and RocksDB never opens them again.
    options.set_manual_wal_flush(true);
    options.set_max_total_wal_size(store.wal_bytes_max);
    options.set_db_write_buffer_size(store.log_memory_bytes);
    options.set_avoid_unnecessary_blocking_io(true);
    options
}

/// Returns how much memory the entries of one partition may use before they are flushed, in bytes.
fn family_memory_bytes(store: &StoreOptions) -> usize {
    FAMILY_MEMORY_BYTES.min(store.log_memory_bytes).max(1)
}

fn family_options(store: &StoreOptions, memory: &SharedMemory) -> Options {
    let mut options = Options::default();
    options.set_write_buffer_size(family_memory_bytes(store));
    options.set_arena_block_size(MEMORY_BLOCK_BYTES);
    options.set_max_write_buffer_number(4);
    options.set_num_levels(LEVELS);
    options.set_level_compaction_dynamic_level_bytes(false);
    options.set_max_bytes_for_level_base(LEVEL_BYTES);
    options.set_target_file_size_base(FAMILY_MEMORY_BYTES as u64);
    options.set_level_zero_file_num_compaction_trigger(FLUSHED_FILES);
    options.set_level_zero_slowdown_writes_trigger(1 << 10);
    options.set_level_zero_stop_writes_trigger(1 << 11);
    // Uncompressed, these files were three quarters of everything that flushes write.
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_block_based_table_factory(&memory.blocks());
    options
}

impl LogDatabase {
    pub fn open(
        dir: &Path,
        store: &StoreOptions,
        memory: &SharedMemory,
        exists: bool,
    ) -> Result<Self, StoreError> {
        let path = dir.join(FOLDER);
        let current = path.join("CURRENT");
        if exists && matches!(current.try_exists(), Ok(false)) {
            return Err(StoreError::corrupt(format!(
                "{} is missing",
                current.display()
            )));
        }
        file::create_dir(&path)?;
        let folder = PinnedFolder::open(&path)?;
        let mut options = database_options(store, exists);
        memory.apply(&mut options);
        if !options::direct_io_works(&path) {
            options.set_use_direct_io_for_flush_and_compaction(false);
        }
        let not_opened = |error: rocksdb::Error| {
            StoreError::rocksdb(format!("log: open {}", path.display()), &error)
        };
        let mut names = if exists || file::exists(&current)? {
            ManifestMark::check(&path)?;
            DBWithThreadMode::<MultiThreaded>::list_cf(&options, &path).map_err(not_opened)?
        } else {
            Vec::new()
        };
        if !names.iter().any(|name| name == POSITIONS_FAMILY) {
            names.push(POSITIONS_FAMILY.to_owned());
        }
        let groups = names
            .iter()
            .filter(|name| *name != POSITIONS_FAMILY)
            .map(|name| format::parse_family(name))
            .collect::<Result<_, _>>()?;
        let families = names
            .into_iter()
            .map(|name| ColumnFamilyDescriptor::new(name, family_options(store, memory)));
        let db = DBWithThreadMode::open_cf_descriptors(&options, folder.path(), families)
            .map_err(not_opened)?;
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        Ok(Self {
            db,
            families: Mutex::new(groups),
            new_family: family_options(store, memory),
            synced,
            unsynced: WriteOptions::default(),
            manifest: Mutex::new(ManifestMark::new(folder.path().to_owned())),
            folder,
        })
    }

    /// Returns whether another folder has taken the place of this one.
    pub fn is_replaced(&self) -> bool {
        self.folder.is_replaced()
    }

    /// Records how much of the manifest is synced. Waits for the disk only after a change, such as a flush.
    pub fn mark_manifest(&self) {
        let mut mark = self.manifest.lock().expect("no holder of this lock panics");
        mark.advance();
    }

    /// Returns the sequence number of the last change, in the WAL or in table files.
    pub fn sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Finds the logs of all partitions. With `verify`, reads all entries that are not purged. Otherwise, reads only
    /// the first and the last one.
    pub fn recover(&self, verify: bool) -> Result<BTreeMap<PartitionId, Recovered>, StoreError> {
        let mut groups = BTreeMap::<_, Recovered>::new();
        for row in self.db.iterator(IteratorMode::Start) {
            let (key, value) = row.map_err(failed("read positions"))?;
            let (group, position) = format::parse_position(&key)?;
            let bytes = format::unseal(&key, &value)?;
            let found = groups.entry(group).or_default();
            match position {
                Position::Vote => found.vote = Some(bytes),
                Position::Committed => found.committed = Some(bytes),
                Position::Purged => found.purged = Some(format::parse_purged(bytes)?),
            }
        }
        for group in self.groups() {
            groups.entry(group).or_default();
        }
        for (group, found) in &mut groups {
            found.entries = self.recover_entries(*group, found.purged.as_ref(), verify)?;
        }
        Ok(groups)
    }

    fn recover_entries(
        &self,
        group: PartitionId,
        purged: Option<&(u64, Bytes)>,
        verify: bool,
    ) -> Result<Option<(u64, u64)>, StoreError> {
        let Some(family) = self.family(group) else {
            return Ok(None);
        };
        let from = purged.map_or(0, |(index, _)| index.saturating_add(1));
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(format::entry_key(group, from));
        options.set_readahead_size(RECOVERY_READAHEAD_BYTES);
        options.fill_cache(false);
        let mut rows = self.db.raw_iterator_cf_opt(&family, options);
        let mut found: Option<(u64, u64)> = None;
        let mut expected = purged.map(|_| from);
        rows.seek_to_first();
        while let Some((key, value)) = rows.item() {
            let index = format::entry_index(group, key)?;
            if let Some(expected) = expected
                && expected != index
            {
                return Err(missing(group, expected, index));
            }
            format::unseal(key, value)?;
            expected = Some(index.saturating_add(1));
            found = Some((found.map_or(index, |(first, _)| first), index));
            if verify {
                rows.next();
            } else {
                break;
            }
        }
        rows.status().map_err(failed("read entries"))?;
        if let (false, Some((first, _))) = (verify, found) {
            rows.seek_to_last();
            rows.status().map_err(failed("read the last entry"))?;
            if let Some((key, value)) = rows.item() {
                format::unseal(key, value)?;
                found = Some((first, format::entry_index(group, key)?));
            }
        }
        Ok(found)
    }

    /// Returns the entries from `from` up to but excluding `to`. All of them must exist. Stops before their total size
    /// exceeds `bytes_max`, but returns at least one.
    pub fn read(
        &self,
        group: PartitionId,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StoreError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut next = from;
        if let Some(family) = self.family(group) {
            let mut options = ReadOptions::default();
            options.set_iterate_lower_bound(format::entry_key(group, from));
            options.set_iterate_upper_bound(format::entry_key(group, to));
            let mut rows = self.db.raw_iterator_cf_opt(&family, options);
            rows.seek_to_first();
            while let Some((key, value)) = rows.item() {
                let index = format::entry_index(group, key)?;
                if index != next {
                    return Err(missing(group, next, index));
                }
                let entry = format::unseal(key, value)?;
                bytes += entry.len();
                if bytes > bytes_max && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(LogEntry {
                    index,
                    bytes: entry,
                });
                next += 1;
                rows.next();
            }
            rows.status().map_err(failed("read entries"))?;
        }
        if next < to {
            return Err(missing(group, next, to));
        }
        Ok(entries)
    }

    fn family(&self, group: PartitionId) -> Option<Arc<BoundColumnFamily<'_>>> {
        self.db.cf_handle(&format::family(group))
    }

    /// Creates the column family of a partition if it has none. Waits for the disk only then.
    pub fn create_family(&self, group: PartitionId) -> Result<(), StoreError> {
        if self.family(group).is_none() {
            self.db
                .create_cf(format::family(group), &self.new_family)
                .map_err(failed("create a column family"))?;
            self.families
                .lock()
                .expect("no holder of this lock panics")
                .insert(group);
        }
        Ok(())
    }

    pub fn put_entry(&self, batch: &mut WriteBatch, group: PartitionId, entry: &LogEntry) {
        let family = self.family(group).expect("created before entries are put");
        let key = format::entry_key(group, entry.index);
        batch.put_cf(&family, key, format::seal(&key, &entry.bytes));
    }

    /// Removes the entries from `first` up to and including `last`.
    pub fn delete_entries(
        &self,
        batch: &mut WriteBatch,
        group: PartitionId,
        first: u64,
        last: u64,
    ) {
        if let Some(family) = self.family(group) {
            let to = format::entry_key(group, last.saturating_add(1));
            batch.delete_range_cf(&family, format::entry_key(group, first), to);
        }
    }

    pub fn put_position(
        batch: &mut WriteBatch,
        group: PartitionId,
        position: Position,
        bytes: &[u8],
    ) {
        let key = format::position_key(group, position);
        batch.put(key, format::seal(&key, bytes));
    }

    pub fn write(&self, batch: WriteBatch, sync: bool) -> Result<(), StoreError> {
        let options = if sync { &self.synced } else { &self.unsynced };
        self.db.write_opt(batch, options).map_err(failed("write"))?;
        if !sync {
            self.db.flush_wal(false).map_err(failed("write"))?;
        }
        Ok(())
    }

    /// Deletes the table files that contain no entry above `index`. Call this only when the purged position is durable.
    pub fn delete_purged_files(&self, group: PartitionId, index: u64) -> Result<(), StoreError> {
        let Some(family) = self.family(group) else {
            return Ok(());
        };
        let (from, to) = (format::entry_key(group, 0), format::entry_key(group, index));
        self.db
            .delete_file_in_range_cf(&family, from, to)
            .map_err(failed("delete purged files"))
    }

    /// Frees the space of purged entries, and of the WAL files that RocksDB keeps only for reuse. It has no call for the latter,
    /// so they are emptied here. Only the writer thread may call this: a write on another thread could reuse such a file meanwhile.
    pub fn free_unused(&self) -> Result<(), StoreError> {
        let first_needed = self.property(properties::MIN_LOG_NUMBER_TO_KEEP);
        for (_, path) in self.wal_files().unwrap_or_default().range(..first_needed) {
            // The file must stay, because RocksDB renames it for the reuse. RocksDB itself deletes those that it does not keep.
            if let Err(error) = File::options().write(true).truncate(true).open(path) {
                tracing::debug!(path = %path.display(), %error, "cannot empty an unused WAL file");
            }
        }
        // A purge leaves the files that were still in level 0.
        for group in self.groups() {
            let key = format::position_key(group, Position::Purged);
            if let Some(value) = self.db.get(key).map_err(failed("read positions"))? {
                let (index, _) = format::parse_purged(format::unseal(&key, &value)?)?;
                self.delete_purged_files(group, index)?;
            }
        }
        Ok(())
    }

    /// Flushes all partitions and frees the WAL files, unless only one is in use. A single unflushed vote keeps all later files.
    /// Only the writer thread may call this.
    pub fn free_wal(&self) -> Result<(), StoreError> {
        let first_needed = self.property(properties::MIN_LOG_NUMBER_TO_KEEP);
        let files = self.wal_files().unwrap_or_default();
        if files.range(first_needed..).count() <= 1 {
            return Ok(());
        }
        self.flush_all()
    }

    /// Returns whether somebody has deleted a WAL file with entries that are in no table file yet. Otherwise it updates `known`,
    /// the files at the last call. Only the writer thread may call this, because writes create and rename such files.
    pub fn has_lost_wal(&self, known: &mut WalFiles) -> bool {
        let Some(files) = self.wal_files() else {
            return false;
        };
        let first_needed = self.property(properties::MIN_LOG_NUMBER_TO_KEEP);
        let mut needed = known.range(first_needed..).map(|(number, _)| number);
        let has_lost = needed.any(|number| !files.contains_key(number))
            || files.range(first_needed..).next().is_none();
        if !has_lost {
            known.clear();
        }
        known.extend(files);
        // If the whole folder is deleted, nothing can be saved, and the node stops.
        has_lost && self.db.path().join("CURRENT").exists()
    }

    /// Writes the entries of deleted WAL files from memory to table files, and begins a new WAL file. Only the writer thread may
    /// call this.
    pub fn replace_lost_wal(&self, known: &mut WalFiles) -> Result<(), StoreError> {
        // RocksDB fails if the file that it wants to reuse is missing.
        for path in std::mem::take(known).values() {
            let created = File::options().append(true).create(true).open(path);
            created.map_err(|error| StoreError::path("create", path, &error))?;
        }
        // With nothing to flush, RocksDB would go on writing to the deleted file. No row has this key.
        let mut batch = WriteBatch::default();
        batch.delete([]);
        self.write(batch, false)?;
        self.flush_all()
    }

    fn flush_all(&self) -> Result<(), StoreError> {
        let groups = self.groups();
        for family in groups.into_iter().filter_map(|group| self.family(group)) {
            self.db.flush_cf(&family).map_err(failed("flush"))?;
        }
        self.db.flush().map_err(failed("flush"))?;
        self.free_unused()?;
        // The first write allocates the new WAL file. Votes need that space if the disk fills up.
        self.write(WriteBatch::default(), true)
    }

    /// Returns the WAL files, or `None` if the folder cannot be read.
    pub fn wal_files(&self) -> Option<WalFiles> {
        let files = fs::read_dir(self.db.path()).ok()?.flatten();
        let numbered = files.filter_map(|file| {
            let name = file.file_name();
            let number: u64 = name.to_str()?.strip_suffix(".log")?.parse().ok()?;
            Some((number, file.path()))
        });
        Some(numbered.collect())
    }

    /// Reads all entries and verifies their checksums.
    pub fn verify(&self) -> Result<(), StoreError> {
        self.recover(true).map(|_| ())
    }

    /// Returns the number of failed flushes and compactions. RocksDB reports them to no caller.
    pub fn background_errors(&self) -> u64 {
        self.property(properties::BACKGROUND_ERRORS)
    }

    /// Returns the size of the table files and the size of the data that is not yet in them, in bytes.
    pub fn sizes(&self) -> (u64, u64) {
        let mut sizes = (0, 0);
        for family in self
            .groups()
            .into_iter()
            .filter_map(|group| self.family(group))
        {
            let size = |property| {
                let value = self.db.property_int_value_cf(&family, property);
                value.ok().flatten().unwrap_or_default()
            };
            sizes.0 += size(properties::TOTAL_SST_FILES_SIZE);
            sizes.1 += size(properties::SIZE_ALL_MEM_TABLES);
        }
        sizes
    }

    fn groups(&self) -> BTreeSet<PartitionId> {
        let families = self.families.lock();
        families.expect("no holder of this lock panics").clone()
    }

    fn property(&self, name: &properties::PropName) -> u64 {
        let value = self.db.property_int_value(name);
        value.ok().flatten().unwrap_or_default()
    }
}

fn missing(group: PartitionId, expected: u64, found: u64) -> StoreError {
    StoreError::corrupt(format!(
        "log of partition {group}: entries from {expected} up to {found} are missing"
    ))
}
