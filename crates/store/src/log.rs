//! The Raft logs of all partitions of a node: entries, votes, committed positions and purged positions.
//!
//! One thread writes everything into one WAL. It acknowledges requests after they are synced, in the order in which
//! they arrived. The log does not interpret the entries.

mod committed;
mod database;
mod format;
mod manifest;
mod mark;
mod tail;
mod writer;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
        mpsc::{SyncSender, sync_channel},
    },
    thread::{self, JoinHandle},
};

use bytes::Bytes;
use tidemill_types::PartitionId;

use self::{
    committed::WaitingPositions,
    mark::SyncMark,
    tail::{Group, Reading},
    writer::{Command, Writer},
};
pub(crate) use self::{
    database::{FOLDER, LogDatabase},
    mark::FILE as MARK,
};
use crate::{
    StoreError, StoreOptions, file,
    identity::STATES,
    memory::SharedMemory,
    space::SpaceMonitor,
    stats::{Counters, add},
    stop::FailStop,
};

/// Called on the writer thread when the request is synced or has failed. All partitions wait while it runs, so it must
/// be quick. It must not send requests to the log, because only this thread empties the log's queue.
pub type Done = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// Maximum number of commands in the writer's queue. Further callers block, so async callers must first call
/// [`LogStore::wait_for_room`].
pub const LOG_QUEUE_COMMANDS_MAX: usize = 4096;

/// The requests of all partitions that are not synced yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogBacklog {
    /// Number of requests.
    pub commands: u64,
    /// Total size of their entries, in bytes.
    pub bytes: u64,
}

/// A log entry. The caller defines its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in the partition's log.
    pub index: u64,
    /// The encoded content.
    pub bytes: Bytes,
}

/// The log of one partition. Clones refer to the same log.
///
/// Methods with a `done` parameter do not wait for the disk. They wait only if the writer's queue is full because the
/// disk has stalled. Reads see a write immediately, before it is synced.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<LogShared>,
    group: Arc<Group>,
}

/// The part that the logs of all partitions share. When the last handle is dropped, the writer thread ends and the
/// database is closed.
pub struct LogShared {
    pub database: Arc<LogDatabase>,
    stop: Arc<FailStop>,
    counters: Arc<Counters>,
    groups: Mutex<BTreeMap<PartitionId, Arc<Group>>>,
    tail_bytes_max: usize,
    tail_bytes: Arc<AtomicUsize>,
    committed: Arc<WaitingPositions>,
    queue: Option<SyncSender<Command>>,
    writer: Option<JoinHandle<()>>,
}

impl LogShared {
    /// Opens the log below `dir` and checks it. With `verify_log`, reads the whole log.
    pub fn open(
        dir: &Path,
        options: &StoreOptions,
        memory: &SharedMemory,
        stop: Arc<FailStop>,
        counters: Arc<Counters>,
        space: Arc<SpaceMonitor>,
    ) -> Result<Self, StoreError> {
        let mark = SyncMark::open(dir)?;
        // The log is created before any state. With a new log, the node would forget its votes and its newest entries.
        let exists = mark.exists() || file::exists(&dir.join(STATES))?;
        let database = Arc::new(LogDatabase::open(dir, options, memory, exists)?);
        mark.check(database.sequence())?;
        let tail_bytes = Arc::new(AtomicUsize::new(0));
        let mut groups = BTreeMap::new();
        for (id, found) in database.recover(options.verify_log)? {
            groups.insert(
                id,
                Arc::new(Group::recovered(id, found, Arc::clone(&tail_bytes))),
            );
        }
        let (queue, commands) = sync_channel(LOG_QUEUE_COMMANDS_MAX);
        let committed = Arc::new(WaitingPositions::default());
        let writer = Writer {
            database: Arc::clone(&database),
            stop: Arc::clone(&stop),
            counters: Arc::clone(&counters),
            space,
            mark,
            committed: Arc::clone(&committed),
            wal_files: database.wal_files().unwrap_or_default(),
        };
        let writer = thread::Builder::new()
            .name("log-writer".to_owned())
            .spawn(move || writer.run(&commands))
            .map_err(|error| StoreError::io("start the log's writer thread", &error))?;
        Ok(Self {
            database,
            stop,
            counters,
            groups: Mutex::new(groups),
            tail_bytes_max: options.log_tail_bytes,
            tail_bytes,
            committed,
            queue: Some(queue),
            writer: Some(writer),
        })
    }

    pub fn group(self: &Arc<Self>, id: PartitionId) -> LogStore {
        let mut groups = self.groups.lock().expect("no holder of this lock panics");
        let group = groups
            .entry(id)
            .or_insert_with(|| Arc::new(Group::new(id, Arc::clone(&self.tail_bytes))));
        LogStore {
            shared: Arc::clone(self),
            group: Arc::clone(group),
        }
    }

    /// Returns the partitions that have data in the log.
    pub fn groups(&self) -> Vec<PartitionId> {
        let groups = self.groups.lock().expect("no holder of this lock panics");
        groups.keys().copied().collect()
    }

    /// Deletes the entries and positions of a partition. Returns false while something could still write them.
    pub fn erase(&self, group: PartitionId) -> Result<bool, StoreError> {
        let mut groups = self.groups.lock().expect("no holder of this lock panics");
        match groups.get(&group).map(Arc::strong_count) {
            None => return self.stop.check().map(|()| true),
            Some(1) => groups.remove(&group),
            Some(_) => return Ok(false),
        };
        drop(groups);
        let (sender, erased) = sync_channel(1);
        let done = Box::new(move |result| drop(sender.send(result)));
        self.send(Command::Erase { group, done });
        erased.recv().unwrap_or(Err(StoreError::Stopped))?;
        Ok(true)
    }

    /// Runs `work` on the writer thread, so that nothing is written meanwhile, and waits for it. An error stops the store.
    pub fn between_writes(
        &self,
        work: fn(&LogDatabase) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let (database, stop) = (Arc::clone(&self.database), Arc::clone(&self.stop));
        let (sender, ended) = sync_channel(1);
        let done = Box::new(move |written: Result<(), StoreError>| {
            let result = written.and_then(|()| work(&database).map_err(|error| stop.failed(error)));
            drop(sender.send(result));
        });
        self.send(Command::Barrier { done });
        ended.recv().unwrap_or(Err(StoreError::Stopped))
    }

    pub fn tail_bytes(&self) -> usize {
        self.tail_bytes.load(Ordering::Relaxed)
    }

    fn send(&self, command: Command) {
        let queue = self.queue.as_ref().expect("taken only when dropped");
        add(&self.counters.backlog_commands, 1);
        add(&self.counters.backlog_bytes, command.bytes() as u64);
        if let Err(unsent) = queue.send(command) {
            // The writer thread ends early only after a panic.
            self.stop.stop("the log's writer thread ended");
            unsent.0.finish(Err(StoreError::Stopped));
        }
    }
}

impl Drop for LogShared {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(writer) = self.writer.take() {
            // A `done` callback may drop the last handle. It runs on the writer thread, which cannot wait for itself.
            // The thread ends anyway.
            if writer.thread().id() != thread::current().id() && writer.join().is_err() {
                tracing::error!("the log's writer thread panicked");
            }
        }
    }
}

impl LogStore {
    /// Returns the partition that this log belongs to.
    #[must_use]
    pub fn group(&self) -> PartitionId {
        self.group.id
    }

    /// Appends entries. Their indexes must continue the log without a gap.
    pub fn append(&self, entries: Vec<LogEntry>, done: Done) {
        if let Err(error) = self.shared.stop.check() {
            return done(Err(error));
        }
        let mut tail = self.group.tail();
        match tail.append(&entries, self.shared.tail_bytes_max) {
            Ok(written_when) => self.shared.send(Command::Append {
                group: Arc::clone(&self.group),
                entries,
                written_when,
                done,
            }),
            Err(error) => {
                drop(tail);
                done(Err(error));
            }
        }
    }

    /// Saves the Raft vote.
    pub fn save_vote(&self, vote: Bytes, done: Done) {
        if let Err(error) = self.shared.stop.check() {
            return done(Err(error));
        }
        let mut tail = self.group.tail();
        tail.vote = Some(vote.clone());
        self.shared.send(Command::Vote {
            group: self.group.id,
            vote,
            done,
        });
    }

    /// Saves the committed position. It is written together with the next write, or after a short time without one. It
    /// is never written before the entries that were appended earlier.
    pub fn save_committed(&self, committed: Bytes) {
        if self.shared.stop.check().is_err() {
            return;
        }
        let mut tail = self.group.tail();
        tail.committed = Some(committed.clone());
        let waiting = &self.shared.committed;
        waiting.put(&self.group, tail.appends(), committed);
    }

    /// Removes the entry at `index` and all later entries.
    pub fn truncate_from(&self, index: u64, done: Done) {
        if let Err(error) = self.shared.stop.check() {
            return done(Err(error));
        }
        let mut tail = self.group.tail();
        match tail.truncate_from(index) {
            Ok(removed) => self.shared.send(Command::Truncate {
                group: self.group.id,
                removed,
                done,
            }),
            Err(error) => {
                drop(tail);
                done(Err(error));
            }
        }
    }

    /// Removes all entries up to and including `index`, which may be beyond the last entry. [`Self::read_purged`] then
    /// returns `marker`. If the log was already purged up to `index`, nothing changes.
    pub fn purge_to(&self, index: u64, marker: Bytes, done: Done) {
        if let Err(error) = self.shared.stop.check() {
            return done(Err(error));
        }
        let mut tail = self.group.tail();
        let purged = tail.purge_to(index, &marker).then_some((index, marker));
        self.shared.send(Command::Purge {
            group: self.group.id,
            purged,
            done,
        });
    }

    /// Calls `done` when all earlier requests are written and synced.
    pub fn barrier(&self, done: Done) {
        if let Err(error) = self.shared.stop.check() {
            return done(Err(error));
        }
        let _in_order = self.group.tail();
        self.shared.send(Command::Barrier { done });
    }

    /// Returns the requests that wait for the disk, including those of other partitions. Never waits itself.
    #[must_use]
    pub fn backlog(&self) -> LogBacklog {
        let counters = &self.shared.counters;
        // A stopped store rejects requests at once, so nobody needs to wait for its writer.
        if self.check().is_err() {
            return LogBacklog::default();
        }
        LogBacklog {
            commands: counters.backlog_commands.load(Ordering::Relaxed),
            bytes: counters.backlog_bytes.load(Ordering::Relaxed),
        }
    }

    /// Waits until `has_room` accepts the [backlog](Self::backlog). Asks it again after each batch of the writer.
    pub async fn wait_for_room(&self, has_room: impl Fn(LogBacklog) -> bool) {
        loop {
            // This comes before the check, so that a batch that ends between the check and the wait is not missed.
            let shrunk = self.shared.stop.backlog_shrunk.notified();
            if has_room(self.backlog()) {
                return;
            }
            shrunk.await;
        }
    }

    /// Checks that the log still accepts writes.
    ///
    /// # Errors
    /// [`StoreError::Stopped`] after a write has failed.
    pub fn check(&self) -> Result<(), StoreError> {
        self.shared.stop.check()
    }

    /// Returns the last saved vote, from memory.
    ///
    /// # Errors
    /// Never fails at present, because the data is in memory.
    pub fn read_vote(&self) -> Result<Option<Bytes>, StoreError> {
        Ok(self.group.tail().vote.clone())
    }

    /// Returns the last saved committed position, from memory.
    ///
    /// # Errors
    /// Never fails at present, because the data is in memory.
    pub fn read_committed(&self) -> Result<Option<Bytes>, StoreError> {
        Ok(self.group.tail().committed.clone())
    }

    /// Returns the marker of the last purge, from memory.
    ///
    /// # Errors
    /// Never fails at present, because the data is in memory.
    pub fn read_purged(&self) -> Result<Option<Bytes>, StoreError> {
        Ok(self.group.tail().purged.clone().map(|(_, marker)| marker))
    }

    /// Returns the index of the last entry, from memory. `None` if the log is empty or completely purged.
    #[must_use]
    pub fn last_index(&self) -> Option<u64> {
        self.group.tail().last
    }

    /// Returns the index of the first entry, from memory. `None` if the log is empty or completely purged.
    #[must_use]
    pub fn first_index(&self) -> Option<u64> {
        self.group.tail().first
    }

    /// Returns the last entry. `None` if the log is empty or completely purged. May wait for the disk.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the entry is damaged or missing.
    pub fn last(&self) -> Result<Option<LogEntry>, StoreError> {
        loop {
            let Some(last) = self.last_index() else {
                return Ok(None);
            };
            match self.read(last, last.saturating_add(1), usize::MAX) {
                // The entry was truncated or purged in the meantime: try again.
                Ok(entries) if entries.is_empty() => {}
                Err(StoreError::Purged { .. }) => {}
                Ok(mut entries) => return Ok(entries.pop()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Like [`Self::read`], but reads only from memory. Returns `None` if it would have to wait for the disk.
    ///
    /// # Errors
    /// The same as [`Self::read`].
    pub fn read_recent(
        &self,
        from: u64,
        to_exclusive: u64,
        bytes_max: usize,
    ) -> Result<Option<Vec<LogEntry>>, StoreError> {
        let reading = self.group.tail().read(from, to_exclusive, bytes_max)?;
        Ok(match reading {
            Reading::Whole(entries) => Some(entries),
            Reading::DiskTo { .. } => None,
        })
    }

    /// Returns the entries from `from` up to but excluding `to_exclusive`. Stops before their total size exceeds
    /// `bytes_max`, but returns at least one entry if there is one. Waits for the disk only for entries that are no
    /// longer in memory.
    ///
    /// # Errors
    /// [`StoreError::Purged`] if `from` was purged. [`StoreError::Corrupt`] if an entry is damaged or missing.
    pub fn read(
        &self,
        from: u64,
        to_exclusive: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StoreError> {
        loop {
            let reading = self.group.tail().read(from, to_exclusive, bytes_max)?;
            let (disk_to, cached, generation) = match reading {
                Reading::Whole(entries) => return Ok(entries),
                Reading::DiskTo {
                    disk_to,
                    cached,
                    generation,
                } => (disk_to, cached, generation),
            };
            add(&self.shared.counters.log_disk_reads, 1);
            let read = self
                .shared
                .database
                .read(self.group.id, from, disk_to, bytes_max);
            if self.group.tail().generation != generation {
                // The log was truncated or purged during the read, so the result may mix old and new entries: read
                // again.
                continue;
            }
            let mut entries = read?;
            if entries
                .last()
                .is_some_and(|entry| entry.index + 1 == disk_to)
            {
                let mut bytes: usize = entries.iter().map(|entry| entry.bytes.len()).sum();
                for entry in cached {
                    bytes += entry.bytes.len();
                    if bytes > bytes_max {
                        break;
                    }
                    entries.push(entry);
                }
            }
            return Ok(entries);
        }
    }
}
