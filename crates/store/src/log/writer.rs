//! The thread that writes the log. It combines all commands that arrived during the last sync into one batch with one
//! sync. Then it acknowledges them in the order in which they arrived.

use std::{
    collections::BTreeMap,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::Ordering::Relaxed,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use rocksdb::WriteBatch;
use tidemill_types::PartitionId;

use super::{
    Done, LogDatabase, LogEntry,
    committed::{COMMITTED_AFTER, WaitingPositions},
    database::WalFiles,
    format::{self, Position},
    mark::SyncMark,
    tail::Group,
};
use crate::{
    StoreError,
    space::SpaceMonitor,
    stats::{Counters, add},
    stop::FailStop,
};

/// A batch is written when it reaches this size, even if more commands wait.
const BATCH_BYTES: usize = 4 << 20;
/// Room for the keys and positions of a usual batch. A batch that grows copies all its entries again.
const BATCH_SPARE_BYTES: usize = 4 << 10;
/// Interval between checks of the free disk space and of RocksDB's background errors.
const HEALTH_CHECK_EVERY: Duration = Duration::from_secs(1);

pub enum Command {
    Append {
        group: Arc<Group>,
        entries: Vec<LogEntry>,
        written_when: u64,
        done: Done,
    },
    Vote {
        group: PartitionId,
        vote: Bytes,
        done: Done,
    },
    Truncate {
        group: PartitionId,
        removed: Option<(u64, u64)>,
        done: Done,
    },
    Purge {
        group: PartitionId,
        purged: Option<(u64, Bytes)>,
        done: Done,
    },
    Erase {
        group: PartitionId,
        done: Done,
    },
    Barrier {
        done: Done,
    },
}

impl Command {
    pub fn finish(self, result: Result<(), StoreError>) {
        match self {
            Self::Append { done, .. }
            | Self::Vote { done, .. }
            | Self::Truncate { done, .. }
            | Self::Purge { done, .. }
            | Self::Erase { done, .. }
            | Self::Barrier { done } => done(result),
        }
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.iter().map(|entry| entry.bytes.len()).sum(),
            _ => 0,
        }
    }
}

pub struct Writer {
    pub database: Arc<LogDatabase>,
    pub stop: Arc<FailStop>,
    pub counters: Arc<Counters>,
    pub space: Arc<SpaceMonitor>,
    pub mark: SyncMark,
    pub committed: Arc<WaitingPositions>,
    pub wal_files: WalFiles,
}

/// Stops the store if the writer thread panics, because callers would get no answers any more.
struct StopOnPanic(Arc<FailStop>);

impl Drop for StopOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.stop("the log's writer thread panicked");
        }
    }
}

impl Writer {
    /// Writes until all handles are dropped.
    pub fn run(mut self, commands: &Receiver<Command>) {
        let _guard = StopOnPanic(Arc::clone(&self.stop));
        let mut checked_at = Instant::now();
        let mut batch = Vec::new();
        let mut is_quiet = false;
        loop {
            add(&self.counters.writer_turns, 1);
            let wait = if is_quiet {
                HEALTH_CHECK_EVERY
            } else {
                COMMITTED_AFTER
            };
            match commands.recv_timeout(wait) {
                Ok(first) => {
                    is_quiet = false;
                    let mut bytes = first.bytes();
                    batch.push(first);
                    while bytes < BATCH_BYTES {
                        let Ok(next) = commands.try_recv() else { break };
                        bytes += next.bytes();
                        batch.push(next);
                    }
                    self.handle(mem::take(&mut batch));
                }
                Err(RecvTimeoutError::Timeout) => {
                    is_quiet = true;
                    self.write_committed();
                }
                Err(RecvTimeoutError::Disconnected) => {
                    self.write_committed();
                    break;
                }
            }
            if checked_at.elapsed() >= HEALTH_CHECK_EVERY {
                self.check_health();
                checked_at = Instant::now();
            }
        }
        self.save_lost_wal();
        if self.stop.check().is_ok()
            && let Err(error) = self.mark.sync()
        {
            tracing::warn!(%error, "could not sync the mark of the log at shutdown");
        }
    }

    fn handle(&mut self, commands: Vec<Command>) {
        let result = match self.stop.check() {
            Ok(()) => self
                .write(&commands)
                .map_err(|error| self.stop.failed(error)),
            stopped => stopped,
        };
        for command in commands {
            let counters = &self.counters;
            counters.backlog_commands.fetch_sub(1, Relaxed);
            counters
                .backlog_bytes
                .fetch_sub(command.bytes() as u64, Relaxed);
            if let (
                Ok(()),
                Command::Append {
                    group,
                    written_when,
                    ..
                },
            ) = (&result, &command)
            {
                group.written(*written_when);
            }
            // A panic in one callback must not leave the other callers without an answer.
            let finish = AssertUnwindSafe(|| command.finish(result.clone()));
            if catch_unwind(finish).is_err() {
                self.stop.stop("a callback of the log panicked");
            }
        }
        self.stop.backlog_shrunk.notify_waiters();
    }

    fn write(&mut self, commands: &[Command]) -> Result<(), StoreError> {
        for command in commands {
            if let Command::Append { group, .. } = command {
                self.database.create_family(group.id)?;
            }
        }
        let bytes: usize = commands.iter().map(Command::bytes).sum();
        let mut batch = WriteBatch::with_capacity_bytes(bytes + BATCH_SPARE_BYTES);
        let mut appends = BTreeMap::new();
        for command in commands {
            self.put(&mut batch, command);
            if let Command::Append {
                group,
                written_when,
                ..
            } = command
            {
                appends.insert(group.id, *written_when);
            }
        }
        self.put_committed(&mut batch, &appends);
        let start = Instant::now();
        self.database.write(batch, true)?;
        let micros = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.counters.synced(micros);
        self.mark.advance(self.database.sequence())?;
        for command in commands {
            match command {
                Command::Purge {
                    group,
                    purged: Some((index, _)),
                    ..
                } => self.database.delete_purged_files(*group, *index)?,
                Command::Erase { group, .. } => {
                    self.database.delete_purged_files(*group, u64::MAX)?
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Writes the waiting committed positions, without a sync: they may be lost.
    fn write_committed(&self) {
        let mut batch = WriteBatch::default();
        self.put_committed(&mut batch, &BTreeMap::new());
        if batch.is_empty() || self.stop.check().is_err() {
            return;
        }
        if let Err(error) = self.database.write(batch, false) {
            self.stop.failed(error);
        }
    }

    /// Adds the committed positions whose entries are already written or are part of this batch.
    fn put_committed(&self, batch: &mut WriteBatch, in_this_write: &BTreeMap<PartitionId, u64>) {
        for (group, position) in self.committed.take(in_this_write) {
            LogDatabase::put_position(batch, group, Position::Committed, &position);
        }
    }

    fn put(&self, batch: &mut WriteBatch, command: &Command) {
        match command {
            Command::Append { group, entries, .. } => {
                for entry in entries {
                    self.database.put_entry(batch, group.id, entry);
                }
                let bytes = command.bytes() as u64;
                add(&self.counters.appended_entries, entries.len() as u64);
                add(&self.counters.appended_bytes, bytes);
            }
            Command::Vote { group, vote, .. } => {
                LogDatabase::put_position(batch, *group, Position::Vote, vote);
                add(&self.counters.votes, 1);
            }
            Command::Truncate { group, removed, .. } => {
                if let Some((first, last)) = *removed {
                    self.database.delete_entries(batch, *group, first, last);
                }
            }
            Command::Purge { group, purged, .. } => {
                if let Some((index, marker)) = purged {
                    let bytes = format::purged(*index, marker);
                    LogDatabase::put_position(batch, *group, Position::Purged, &bytes);
                }
            }
            Command::Erase { group, .. } => {
                self.database.delete_entries(batch, *group, 0, u64::MAX);
                for position in Position::ALL {
                    batch.delete(format::position_key(*group, position));
                }
            }
            Command::Barrier { .. } => {}
        }
    }

    /// The names of WAL files end with `.log`, so people delete them to make space, and on all nodes at once. Stopping would lose
    /// their entries, which are still in memory.
    fn save_lost_wal(&mut self) {
        if self.stop.check().is_err() || !self.database.has_lost_wal(&mut self.wal_files) {
            return;
        }
        let (_, unflushed) = self.database.sizes();
        let space = self.space.read(0);
        if !space.is_ok_and(|space| space.free >= unflushed) {
            tracing::error!(
                "somebody has deleted *.log files of the Raft log: do not stop the node, but make space, so that it can save their entries"
            );
            return;
        }
        match self.database.replace_lost_wal(&mut self.wal_files) {
            Ok(()) => tracing::warn!(
                "somebody has deleted *.log files of the Raft log; the node has saved their entries from memory: never delete files in the data directory"
            ),
            Err(error) => drop(self.stop.failed(error)),
        }
    }

    fn check_health(&mut self) {
        if self.stop.check().is_err() {
            return;
        }
        // After a failed flush, RocksDB rejects the next write anyway. This check finds the failure even if there is no
        // next write.
        if self.database.background_errors() > 0 {
            self.stop.stop("log: a flush or compaction failed");
            return;
        }
        if let Err(error) = self.mark.sync() {
            self.stop.stop(&error.to_string());
        }
        self.save_lost_wal();
        self.database.mark_manifest();
        if let Err(error) = self.space.restore() {
            tracing::warn!(%error, "free disk space is unknown");
        }
    }
}
