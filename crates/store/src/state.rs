//! The state of one partition: rows that can be rebuilt from the log, in a RocksDB database without a WAL.
//!
//! A batch of rows is written completely or not at all. RocksDB flushes batches in order, so a crash leaves all batches
//! up to some point and none after it. Each batch also writes the `applied` row, which names that point in the log.

mod checkpoint;
mod damage;
mod database;
mod families;
mod full;
mod install;
mod view;

use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::{
        Arc, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use tidemill_rows::{AsChange, Change, Key};
use tidemill_types::PartitionId;

pub use self::{
    checkpoint::{
        CHECKPOINT_LIST, CheckpointFile, CheckpointFiles, LinkedCheckpoint, first_in_checkpoint,
        verify as verify_checkpoint,
    },
    database::Verified,
    view::StateView,
};
use self::{
    damage::Damage,
    database::{Stall, StateDatabase},
    full::Recovery,
};
use crate::{
    StoreError, StoreOptions,
    memory::SharedMemory,
    stats::{Counters, add},
    stop::FailStop,
};

/// Why the store stops if the disk has space again but RocksDB still rejects writes. `tests/src/campaign/faults.rs`
/// searches for this text.
const STUCK: &str = "the disk has free bytes, but the state does not get over having been full: start the node again; \
                     if that fails, check with `df -i` that the disk has free inodes";

/// The state of one partition. Clones refer to the same state.
#[derive(Clone)]
pub struct StateStore {
    shared: Arc<StateShared>,
}

pub struct StateShared {
    group: PartitionId,
    /// Contains one directory for each installed state, and the file that names the current one.
    dir: PathBuf,
    options: StoreOptions,
    memory: SharedMemory,
    stop: Arc<FailStop>,
    counters: Arc<Counters>,
    /// The current database. An install replaces it. Writers hold the lock in shared mode, so that no write goes to a
    /// replaced state. The thread of Raft takes this lock, so an install must not wait for the disk while it holds it.
    current: RwLock<Arc<StateDatabase>>,
    /// Allows only one install or checkpoint at a time.
    exclusive: std::sync::Mutex<()>,
    recovery: Recovery,
    damage: Arc<Damage>,
    /// Number of errors in RocksDB's background threads that were already examined.
    background_errors: AtomicU64,
}

impl StateStore {
    pub(crate) fn open(
        group: PartitionId,
        dir: PathBuf,
        options: &StoreOptions,
        memory: &SharedMemory,
        stop: Arc<FailStop>,
        counters: Arc<Counters>,
    ) -> Result<Self, StoreError> {
        let damage = Arc::new(Damage::new(&dir));
        let current = install::open_current(group, &dir, options, memory, &damage)?;
        current.check_files()?;
        damage.check_again(|| current.verify().map(drop))?;
        Ok(Self {
            shared: Arc::new(StateShared {
                group,
                damage,
                background_errors: AtomicU64::new(0),
                recovery: Recovery::new(dir.clone()),
                dir,
                options: options.clone(),
                memory: memory.clone(),
                stop,
                counters,
                current: RwLock::new(Arc::new(current)),
                exclusive: std::sync::Mutex::new(()),
            }),
        })
    }

    /// Returns the partition that this state belongs to.
    #[must_use]
    pub fn group(&self) -> PartitionId {
        self.shared.group
    }

    /// Returns whether another handle, a view or a checkpoint still uses files of this state.
    pub(crate) fn is_shared(&self) -> bool {
        // Each open database refers to `damage`, also one that an install has replaced.
        Arc::strong_count(&self.shared) > 1
            || Arc::strong_count(&self.current()) > 2
            || Arc::strong_count(&self.shared.damage) > 2
    }

    fn current(&self) -> Arc<StateDatabase> {
        // The lock protects a single pointer, which is valid even if a holder of the lock panicked.
        let current = self.shared.current.read();
        Arc::clone(&current.unwrap_or_else(PoisonError::into_inner))
    }

    /// Writes all changes, in this order, or none of them. They go to memory, so this waits for the disk only if
    /// flushes are too slow, or if they remove journal records. They are durable only after [`Self::flush`].
    ///
    /// # Errors
    /// [`StoreError::NoSpace`]: nothing was written. Write the same changes again when there is space.
    /// [`StoreError::Corrupt`]: the partition must stop on this node. Any other error stops the store, because a
    /// replica that skipped a batch would differ from the others.
    pub fn write<C: AsChange>(&self, changes: &[C]) -> Result<(), StoreError> {
        self.write_as(changes, Stall::Wait).map(drop)
    }

    /// Like [`Self::write`], but returns false and writes nothing if it would have to wait for the disk.
    ///
    /// # Errors
    /// The same as [`Self::write`].
    pub fn write_unless_stalled<C: AsChange>(&self, changes: &[C]) -> Result<bool, StoreError> {
        self.write_as(changes, Stall::Return)
    }

    fn write_as<C: AsChange>(&self, changes: &[C], stall: Stall) -> Result<bool, StoreError> {
        self.shared.stop.check()?;
        let written = {
            let current = self.shared.current.read();
            let current = current.unwrap_or_else(PoisonError::into_inner);
            current
                .write(changes, stall)
                .map_err(|error| self.stop_unless_full(error))?
        };
        let Some(bytes) = written else {
            return Ok(false);
        };
        self.shared.recovery.succeeded();
        add(&self.shared.counters.state_writes, 1);
        add(&self.shared.counters.state_written_bytes, bytes);
        Ok(true)
    }

    /// Sets the callback that reports damage of this state. It is called once, on the thread that finds the damage
    /// during a read or write. If damage was found earlier, it is called immediately.
    pub fn on_damage(&self, call: impl Fn(&str) + Send + Sync + 'static) {
        self.shared.damage.report_to(Arc::new(call));
    }

    /// Reports errors of RocksDB's background threads, such as damage that a compaction found. After such an error,
    /// RocksDB rejects all writes, but returns the cause only to the next write. Never waits for the disk.
    pub fn look_for_background_errors(&self) {
        // A clone could become the last handle of a replaced database, and would then close it and delete its files.
        let errors = {
            let current = self.shared.current.read();
            let current = current.unwrap_or_else(PoisonError::into_inner);
            current.background_errors()
        };
        let seen = &self.shared.background_errors;
        // An empty write returns the error too.
        if errors != seen.load(Relaxed) && self.write_unless_stalled::<Change<'_>>(&[]).is_ok() {
            seen.store(errors, Relaxed);
        }
    }

    /// Returns a row. May wait for the disk.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the row is damaged.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.current().get(key)
    }

    /// Returns a row as it would be after a crash at this moment, without changes that are not yet flushed. Read the
    /// `applied` row with this method before purging the log: all entries after that position must stay in the log. May
    /// wait for the disk.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the row is damaged.
    pub fn durable(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.current().durable(key)
    }

    /// Returns up to `limit` rows from `from` up to but excluding `to`. With `reverse`, starts at the end of the range.
    /// May wait for the disk.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a row is damaged.
    pub fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Key, Bytes)>, StoreError> {
        self.view().scan(from, to, limit, reverse)
    }

    /// Calls `each` for all rows from `from` up to but excluding `to`, until it returns `Break`. Later writes do not
    /// affect the result. Does not keep the rows in memory. May wait for the disk.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a row is damaged.
    pub fn visit(
        &self,
        from: &[u8],
        to: &[u8],
        each: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.view().visit(from, to, each)
    }

    /// Returns a view of the current state. Later writes and installs do not change it. Deleted rows stay on disk while
    /// the view exists.
    #[must_use]
    pub fn view(&self) -> StateView {
        StateView::of(self.current())
    }

    /// Makes all earlier writes durable. Waits for the disk.
    ///
    /// # Errors
    /// [`StoreError::NoSpace`]: nothing is lost, try again later. [`StoreError::Corrupt`]: the partition must stop on
    /// this node. Any other error stops the store.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.shared.stop.check()?;
        self.current()
            .flush()
            .map_err(|error| self.stop_unless_full(error))?;
        self.shared.recovery.succeeded();
        add(&self.shared.counters.flushes, 1);
        Ok(())
    }

    /// Estimates the size of a range of keys in one table. Leaves out rows that are not flushed yet, and includes deleted
    /// ones until their space is freed.
    #[must_use]
    pub fn size_of(&self, from: &[u8], to: &[u8]) -> u64 {
        self.current().size_of(from, to)
    }

    /// Frees the space of deleted messages, plans and node states now. Without this call, that may take hours. Waits for the disk.
    ///
    /// # Errors
    /// The same as [`Self::flush`].
    pub fn free_deleted(&self) -> Result<(), StoreError> {
        self.shared.stop.check()?;
        let freed = self.current().free_deleted();
        freed.map_err(|error| self.stop_unless_full(error))
    }

    /// Copies the current state to the new directory `to`, which must be on the same file system. Flushes the state,
    /// links the table files, verifies the checksums of all rows, and writes a list of all files with their checksums.
    /// Waits for the disk, and reads the whole copy twice.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]: the state is damaged, and the copy must not be used. [`StoreError::NoSpace`] or an
    /// error that concerns `to`: try again. A failed flush stops the store.
    pub fn checkpoint(&self, to: &Path) -> Result<CheckpointFiles, StoreError> {
        let _exclusive = self.exclusive();
        self.link(to)?.complete()
    }

    /// Begins a checkpoint in the new directory `to`, which must be on the same file system: flushes the state and
    /// links the table files. This is much quicker than [`Self::checkpoint`], because [`LinkedCheckpoint::complete`]
    /// does the rest. Waits for the disk.
    ///
    /// # Errors
    /// The same as [`Self::checkpoint`].
    pub fn link_checkpoint(&self, to: &Path) -> Result<LinkedCheckpoint, StoreError> {
        let _exclusive = self.exclusive();
        self.link(to)
    }

    fn link(&self, to: &Path) -> Result<LinkedCheckpoint, StoreError> {
        self.flush()?;
        LinkedCheckpoint::create(self.current(), to, &self.shared.counters)
    }

    fn exclusive(&self) -> MutexGuard<'_, ()> {
        let exclusive = self.shared.exclusive.lock();
        exclusive.unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the state with the checkpoint in `from`, which must be on the same file system and contain all files
    /// and their list. Verifies the files, links them into a new directory, and switches to it with one rename. After a
    /// crash, the state is either the old or the new one.
    ///
    /// When this returns, handles see the new state. Existing views keep the old one. Waits for the disk. Does not
    /// change `from`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the files do not match their list. The state is then unchanged.
    pub fn install(&self, from: &Path) -> Result<(), StoreError> {
        self.shared.stop.check()?;
        let _exclusive = self.exclusive();
        let shared = &*self.shared;
        let installed = install::prepare(
            shared.group,
            &shared.dir,
            from,
            &shared.options,
            &shared.memory,
            &shared.damage,
        )?;
        // After a failed switch, it is unknown which state a restart would find.
        install::switch(&shared.dir, &installed).map_err(|error| shared.stop.failed(error))?;
        let replaced = {
            let current = shared.current.write();
            let mut current = current.unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *current, Arc::new(installed))
        };
        replaced.delete_when_closed();
        drop(replaced);
        add(&shared.counters.installs, 1);
        Ok(())
    }

    /// Reads all rows and verifies all checksums. Returns the amount of data read. Waits for the disk.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if anything is damaged.
    pub fn verify(&self) -> Result<Verified, StoreError> {
        self.current().verify()
    }

    /// Returns the size of the table files and the size of the data that is not yet flushed, in bytes.
    pub(crate) fn sizes(&self) -> (u64, u64) {
        self.current().sizes()
    }

    /// Returns the size of the rows in memory that a flush still has to write, in bytes.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.current().unflushed_bytes()
    }

    fn stop_unless_full(&self, error: StoreError) -> StoreError {
        match error {
            StoreError::NoSpace { .. } if self.shared.recovery.failed() => {
                self.shared.stop.stop(STUCK);
                StoreError::Stopped
            }
            // Damage concerns only this partition. It stops, and the other partitions on this node continue.
            StoreError::NoSpace { .. } | StoreError::Corrupt { .. } => error,
            error => self.shared.stop.failed(error),
        }
    }
}
