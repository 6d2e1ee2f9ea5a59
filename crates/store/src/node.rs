//! The store of a node, in one data directory.
//!
//! ```text
//! IDENTITY                         the node and cluster that the directory belongs to
//! SYNCED                           how far the log was synced
//! BALLAST                          reserved space, for a start on a full disk
//! log/                             RocksDB: the log of all partitions
//! log/SYNCED_MANIFEST              how far the manifest of the log was synced
//! replicas/<partition>             the last replica that the node has had, if replicas have moved
//! state/<partition>/CURRENT_STATE  name of the directory with the partition's current state
//! state/<partition>/<number>/      RocksDB: the partition's state
//! state/<partition>/DAMAGED        only after damage was found in this state
//! ```

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use tidemill_types::{DirectoryId, PartitionId};

use crate::{
    LocalReplica, LogStore, OpenError, Space, StateStore, StoreError, StoreIdentity, StoreOptions,
    StoreStats, file,
    identity::{self, STATES},
    log::{self, LogDatabase, LogShared},
    memory::SharedMemory,
    pinned::IN_USE,
    space::SpaceMonitor,
    stats::Counters,
    stop::FailStop,
    unfinished,
};

/// While space is scarce, the states may keep this part of the reserve in memory. An early flush must leave the same part free.
const UNFLUSHED_DIVISOR: u64 = 8;
/// The log shrinks only while this part of the reserve is left, because that writes a little too.
const SHRINK_ROOM_DIVISOR: u64 = 32;

/// The store of a node. It locks its data directory until the store and all handles from it are dropped.
pub struct NodeStore {
    dir: PathBuf,
    id: DirectoryId,
    options: StoreOptions,
    stop: Arc<FailStop>,
    counters: Arc<Counters>,
    space: Arc<SpaceMonitor>,
    log: Arc<LogShared>,
    memory: SharedMemory,
    states: Mutex<BTreeMap<PartitionId, StateStore>>,
    /// The last known size of the unflushed rows of all states.
    unflushed_rows: AtomicU64,
}

impl NodeStore {
    /// Opens a data directory. Creates it if it is missing or empty. Checks the log. Waits for the disk.
    ///
    /// # Errors
    /// [`OpenError`] if the directory belongs to another node, is in use, or is damaged.
    pub fn open(
        dir: &Path,
        identity: &StoreIdentity,
        options: StoreOptions,
    ) -> Result<Self, OpenError> {
        let failed = |error| OpenError::Store {
            dir: dir.display().to_string(),
            error,
        };
        file::create_dir(dir).map_err(failed)?;
        // A mistyped `data_dir` such as /var/lib must not lock other programs out.
        if let Err(error @ OpenError::NotOurs { .. }) = identity.find(dir) {
            return Err(error);
        }
        file::repair_modes(dir);
        let found = identity.find(dir)?;
        if found.is_none() {
            identity.claim(dir).map_err(failed)?;
        }
        // They remain if the process ended right after the directory was complete.
        unfinished::clean(dir).map_err(failed)?;
        let id = found.as_ref().unwrap_or(identity).directory;
        Self::open_files(dir, id, options).map_err(|error| match error {
            // RocksDB has no error code for a locked directory.
            StoreError::Io { error, .. } if error == IN_USE || error.contains("/LOCK:") => {
                OpenError::Locked {
                    dir: dir.display().to_string(),
                }
            }
            error => failed(error),
        })
    }

    fn open_files(dir: &Path, id: DirectoryId, options: StoreOptions) -> Result<Self, StoreError> {
        let stop = Arc::new(FailStop::new(options.on_fail_stop.clone()));
        let counters = Arc::new(Counters::default());
        let space = Arc::new(SpaceMonitor::open(dir, options.reserve_bytes)?);
        let memory = SharedMemory::new(&options)?;
        let open_log = || {
            let (stop, counters) = (Arc::clone(&stop), Arc::clone(&counters));
            LogShared::open(dir, &options, &memory, stop, counters, Arc::clone(&space))
        };
        let log = match open_log() {
            // The replay can need more than a quarter of a small reserve.
            Err(StoreError::NoSpace { .. }) => {
                space.release()?;
                open_log()?
            }
            opened => opened?,
        };
        Ok(Self {
            dir: dir.to_owned(),
            id,
            memory,
            options,
            stop,
            counters,
            space,
            log: Arc::new(log),
            states: Mutex::new(BTreeMap::new()),
            unflushed_rows: AtomicU64::new(0),
        })
    }

    /// Returns the data directory. Create and receive checkpoints below it: they contain hard links, which need the
    /// same file system.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the random id that the data directory got when it was created.
    #[must_use]
    pub fn id(&self) -> DirectoryId {
        self.id
    }

    /// Returns the log of a partition. Never waits for the disk.
    #[must_use]
    pub fn log(&self, group: PartitionId) -> LogStore {
        self.log.group(group)
    }

    /// Returns the partitions that have data in the log.
    #[must_use]
    pub fn groups(&self) -> Vec<PartitionId> {
        self.log.groups()
    }

    /// Returns the state of a partition. Creates an empty one if there is none. The first call for each partition waits
    /// for the disk.
    ///
    /// # Errors
    /// [`StoreError`] if the state cannot be opened.
    pub fn state(&self, group: PartitionId) -> Result<StateStore, StoreError> {
        let mut states = self.states.lock().expect("no holder of this lock panics");
        if let Some(state) = states.get(&group) {
            return Ok(state.clone());
        }
        let state = StateStore::open(
            group,
            self.dir.join(STATES).join(group.to_string()),
            &self.options,
            &self.memory,
            Arc::clone(&self.stop),
            Arc::clone(&self.counters),
        )?;
        states.insert(group, state.clone());
        Ok(state)
    }

    /// Returns the last replica of a partition that this node has had. Waits for the disk.
    ///
    /// # Errors
    /// [`StoreError`] if its file cannot be read.
    pub fn replica(&self, group: PartitionId) -> Result<LocalReplica, StoreError> {
        LocalReplica::read(&self.dir, group)
    }

    /// Records the replica of a partition durably. Waits for the disk.
    ///
    /// # Errors
    /// [`StoreError`] if its file cannot be written.
    pub fn set_replica(&self, group: PartitionId, replica: LocalReplica) -> Result<(), StoreError> {
        replica.write(&self.dir, group)
    }

    /// Deletes the state and the log of a partition. Returns false while a handle or a view of them exists; call it again then.
    /// A crash may leave a part of them, so first record that the replica is deleted. Nobody may open the partition meanwhile.
    /// Waits for the disk.
    ///
    /// # Errors
    /// [`StoreError`] if something cannot be deleted.
    pub fn erase(&self, group: PartitionId) -> Result<bool, StoreError> {
        let mut states = self.states.lock().expect("no holder of this lock panics");
        if states.get(&group).is_some_and(StateStore::is_shared) {
            return Ok(false);
        }
        let state = states.remove(&group);
        // Closing the database takes time, and other partitions need the lock.
        drop(states);
        drop(state);
        file::remove_dir(&self.dir.join(STATES).join(group.to_string()))?;
        self.log.erase(group)
    }

    /// Stops all writing, as after a failed write. For callers that find another reason to stop the store.
    pub fn fail_stop(&self, why: &str) {
        self.stop.stop(why);
    }

    /// Returns why the store has stopped, or `None` while it works. [`StoreOptions::on_fail_stop`] reports the reason
    /// immediately.
    #[must_use]
    pub fn stopped(&self) -> Option<&str> {
        self.stop.why()
    }

    /// Returns the free space on the data directory's file system. Costs five system calls. While space is scarce, it
    /// also asks each database how much it still has to flush.
    ///
    /// Call this at intervals. It stops the store if the data directory was deleted, unmounted or replaced. Otherwise the node
    /// would acknowledge entries in files that no longer have a name, until it needs a new one.
    ///
    /// # Errors
    /// [`StoreError::Io`] if a system call fails, and [`StoreError::Stopped`] if the directory is gone.
    pub fn space(&self) -> Result<Space, StoreError> {
        // RocksDB's log always has this file.
        let log = format!("{}/CURRENT", log::FOLDER);
        for name in [identity::FILE, &log] {
            if matches!(self.dir.join(name).try_exists(), Ok(false)) {
                let dir = self.dir.display();
                self.stop.stop(&format!(
                    "{dir}/{name} was deleted or unmounted while the node ran"
                ));
                return Err(StoreError::Stopped);
            }
        }
        if self.log.database.is_replaced() {
            let dir = self.dir.display();
            self.stop.stop(&format!(
                "another directory was mounted or moved to {dir} while the node ran; start the node again to use it"
            ));
            return Err(StoreError::Stopped);
        }
        let space = self.space.read(0)?;
        if !space.scarce {
            return Ok(space);
        }
        // Opening a state holds the lock and waits for the disk. Meanwhile, the last known size counts.
        if let Ok(states) = self.states.try_lock() {
            let bytes: u64 = states.values().map(StateStore::unflushed_bytes).sum();
            self.unflushed_rows.store(bytes, Relaxed);
        }
        let (_, in_log) = self.log.database.sizes();
        // The disk is read last. Otherwise, a flush that ends in between would count in neither place.
        self.space.read(in_log + self.unflushed_rows.load(Relaxed))
    }

    /// Returns the states that the caller should flush because space is scarce. Their rows count for [`Space::usable`] with
    /// their size in memory, and a node that accepts no entries would never find out that the files are smaller.
    ///
    /// Leaves out a state that may not fit: a flush that fills the disk can make a write to the log fail.
    #[must_use]
    pub fn states_to_flush(&self) -> Vec<StateStore> {
        let Some(space) = self.space.read(0).ok().filter(|space| space.scarce) else {
            return Vec::new();
        };
        let Ok(states) = self.states.try_lock() else {
            return Vec::new();
        };
        let sizes: Vec<u64> = states.values().map(StateStore::unflushed_bytes).collect();
        let total: u64 = sizes.iter().sum();
        let allowed = space.reserve / UNFLUSHED_DIVISOR;
        if total <= allowed {
            return Vec::new();
        }
        let average = total / sizes.len() as u64;
        let (_, in_log) = self.log.database.sizes();
        let mut room = space.free.saturating_sub(in_log + allowed);
        let mut due = Vec::new();
        for (state, bytes) in states.values().zip(sizes) {
            // Smaller states wait for a later call, because each flush creates several files.
            if (average..=room).contains(&bytes) {
                room -= bytes;
                due.push(state.clone());
            }
        }
        due
    }

    /// Frees the space of the log that a restart would free: its WAL files, and files with only purged entries. Call this when
    /// the node cannot accept entries otherwise. It delays all writes to the log, and later ones are slower for a while.
    /// Waits for the disk.
    ///
    /// Frees nothing on a disk that is full to the last byte. The program that has filled it would take this space too.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the free space is unknown. Any other error has stopped the store.
    pub fn shrink_log(&self) -> Result<(), StoreError> {
        let room = self.options.reserve_bytes / SHRINK_ROOM_DIVISOR;
        if self.space()?.free >= room {
            self.log.between_writes(LogDatabase::free_unused)?;
        }
        // The flush of the log must fit, even if all states are flushed at the same time.
        if self.space()?.usable >= room {
            self.log.between_writes(LogDatabase::free_wal)?;
        }
        Ok(())
    }

    /// Reads the whole log and verifies all checksums. Waits for the disk. To verify state, use [`StateStore::verify`].
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if anything is damaged.
    pub fn verify_log(&self) -> Result<(), StoreError> {
        self.log.database.verify()
    }

    /// Returns a number that grows at least once a second, unless a write to the log waits for the disk. Never waits itself.
    #[must_use]
    pub fn writer_turns(&self) -> u64 {
        self.counters.writer_turns.load(Relaxed)
    }

    /// Returns counters and sizes.
    #[must_use]
    pub fn stats(&self) -> StoreStats {
        let mut stats = self.counters.snapshot();
        stats.log_tail_bytes = self.log.tail_bytes() as u64;
        (stats.log_file_bytes, stats.log_memory_bytes) = self.log.database.sizes();
        let states = self.states.lock().expect("no holder of this lock panics");
        for state in states.values() {
            let (files, memory) = state.sizes();
            stats.state_file_bytes += files;
            stats.state_memory_bytes += memory;
        }
        stats.block_cache_bytes = self.memory.cache_bytes();
        stats
    }
}
