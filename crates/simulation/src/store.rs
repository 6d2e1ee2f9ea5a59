//! Replaces `crates/store`: the same log and state, on simulated disks. After a power cut, a disk keeps everything that
//! was synced, and perhaps a part of the other writes.

mod disk;
mod log;
mod state;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use tidemill_types::PartitionId;

use crate::{
    StoreError,
    run::{self, Notice},
    world::lock,
};

use self::log::LogShared;
pub(crate) use self::{
    disk::{Crash, Disk, digest_after},
    log::LogStore,
    state::StateStore,
};

/// Called when the data is synced, or with an error if it never will be.
pub(crate) type Done = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// An entry of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogEntry {
    pub index: u64,
    pub bytes: Bytes,
}

/// The requests that wait for the log's writer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogBacklog {
    pub commands: u64,
    pub bytes: u64,
}

/// The last replica of a partition on a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalReplica {
    pub generation: u32,
    pub is_deleted: bool,
}

/// Probability that a process ends after it has erased a state, but not yet the log, in thousandths.
const HALF_ERASED_PER_MILLE: u64 = 50;

/// Free space on the disk.
#[derive(Clone, Copy)]
pub(crate) struct Space {
    pub free: u64,
    pub usable: u64,
    pub size: u64,
    pub reserve: u64,
    pub scarce: bool,
    pub near_reserve: bool,
    pub low: bool,
    pub tight: bool,
    pub critical: bool,
}

/// Set after a failed write. Nothing is written afterwards, and the process must end.
#[derive(Default)]
pub(crate) struct FailStop(AtomicBool);

impl FailStop {
    pub fn check(&self) -> Result<(), StoreError> {
        if self.has_stopped() {
            return Err(StoreError::Stopped);
        }
        Ok(())
    }

    pub fn stop(&self) {
        self.0.store(true, SeqCst);
    }

    pub fn has_stopped(&self) -> bool {
        self.0.load(SeqCst)
    }
}

/// The data of one process on its disk.
pub(crate) struct NodeStore {
    disk: Arc<Disk>,
    log: Arc<LogShared>,
    stop: Arc<FailStop>,
    states: Mutex<BTreeMap<PartitionId, StateStore>>,
    dir: PathBuf,
}

impl NodeStore {
    /// Opens the data on a disk. Starts the log's writer, so call it within a tokio runtime.
    pub fn of(disk: &Arc<Disk>) -> Result<Self, StoreError> {
        let stop = Arc::new(FailStop::default());
        Ok(Self {
            disk: Arc::clone(disk),
            log: LogShared::open(disk, &stop)?,
            stop,
            states: Mutex::default(),
            dir: PathBuf::from("/simulated"),
        })
    }

    /// Opens a store with a new disk, for the tests in the shared files.
    #[cfg(test)]
    pub fn open(dir: &Path, _: &StoreIdentity, _: StoreOptions) -> Result<Self, StoreError> {
        run::begin(0, None, false);
        let mut store = Self::of(&Arc::new(Disk::new()))?;
        store.dir = dir.to_owned();
        Ok(store)
    }

    pub fn log(&self, group: PartitionId) -> LogStore {
        self.log.group(group)
    }

    #[allow(clippy::unnecessary_wraps)] // the production store can fail here
    pub fn state(&self, group: PartitionId) -> Result<StateStore, StoreError> {
        let new = || StateStore::new(group, &self.disk, &self.stop);
        Ok(lock(&self.states).entry(group).or_insert_with(new).clone())
    }

    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    #[allow(clippy::unnecessary_wraps)] // the production store can fail here
    pub fn replica(&self, group: PartitionId) -> Result<LocalReplica, StoreError> {
        Ok(self.disk.replica(group))
    }

    pub fn set_replica(&self, group: PartitionId, local: LocalReplica) -> Result<(), StoreError> {
        self.disk.set_replica(group, local)?;
        run::notify(Notice::Recorded(group, local));
        Ok(())
    }

    /// Deletes the state and the log of a partition. As in production, returns false while a handle of them exists.
    pub fn erase(&self, group: PartitionId) -> Result<bool, StoreError> {
        if lock(&self.states)
            .get(&group)
            .is_some_and(StateStore::is_shared)
        {
            run::count("deletions that waited for a handle");
            return Ok(false);
        }
        self.disk.erase_rows(group);
        if self.disk.has_data(group) && run::chance(HALF_ERASED_PER_MILLE) {
            run::count("replicas half erased");
            self.stop.stop();
        }
        self.log.erase(group)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    #[allow(clippy::unnecessary_wraps)] // the production store can fail here
    pub fn space(&self) -> Result<Space, StoreError> {
        let full = self.disk.is_full();
        let free = if full { 0 } else { 1 << 30 };
        Ok(Space {
            scarce: false,
            near_reserve: false,
            free,
            usable: free,
            size: 1 << 30,
            reserve: 0,
            low: full,
            tight: full,
            critical: full,
        })
    }

    /// Returns no state, because simulated space is never scarce.
    pub fn states_to_flush(&self) -> Vec<StateStore> {
        Vec::new()
    }

    /// Frees nothing, because the simulated log has no files.
    #[allow(clippy::unnecessary_wraps, clippy::unused_self)] // the production store needs both
    pub fn shrink_log(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns whether the process must end.
    pub fn has_stopped(&self) -> bool {
        self.stop.has_stopped()
    }
}

/// Replaces the production type, for the tests in the shared files.
#[cfg(test)]
pub(crate) struct StoreIdentity;

#[cfg(test)]
impl StoreIdentity {
    pub fn new(_: &str, _: tidemill_types::NodeId) -> Self {
        Self
    }
}

/// Replaces the production type, for the tests in the shared files.
#[cfg(test)]
#[derive(Default)]
pub(crate) struct StoreOptions(());
