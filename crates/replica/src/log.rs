//! openraft's log storage, on top of the store's log of one partition.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use bytes::Bytes;
use futures::{Stream, TryStreamExt, stream};
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    alias::{LogIdOf, VoteOf},
    storage::{IOFlushed, RaftLogStorage},
};
use tidemill_store::{LogBacklog, LogEntry, LogStore, StoreError};
use tokio::sync::oneshot;

use crate::{
    codec, history,
    limits::{
        APPEND_BYTES_MAX, APPEND_ENTRIES_MAX, APPLY_READ_BYTES_MAX, BACKLOG_APPENDS_MAX,
        BACKLOG_BYTES_MAX, BACKLOG_COMMANDS_MAX,
    },
    platform::run_blocking,
    raft::{Entry, Types},
    shared::Shared,
};

/// The log of one partition. The vote, the entries and the committed position use the same WAL, which keeps their
/// order.
#[derive(Clone)]
pub(crate) struct Log {
    store: LogStore,
    shared: Arc<Shared>,
}

pub(crate) fn io_error(error: StoreError) -> io::Error {
    io::Error::other(error)
}

impl Log {
    pub fn new(store: LogStore, shared: Arc<Shared>) -> Self {
        Self { store, shared }
    }

    /// Sends a request to the store and waits until it is synced.
    async fn synced(request: impl FnOnce(tidemill_store::Done)) -> Result<(), io::Error> {
        let (sender, receiver) = oneshot::channel();
        request(Box::new(move |result| {
            // The receiver no longer exists if the partition was stopped in the meantime.
            let _ = sender.send(result);
        }));
        receiver
            .await
            .unwrap_or(Err(StoreError::Stopped))
            .map_err(io_error)
    }

    /// Waits until the disk is near enough for another proposal. Proposals wait here and not in [`Self::append`], because
    /// openraft's core must stay free to transfer the leadership.
    pub async fn room_for_proposal(&self) {
        let has_room = |backlog: LogBacklog| {
            backlog.commands < BACKLOG_COMMANDS_MAX && backlog.bytes < BACKLOG_BYTES_MAX
        };
        self.store.wait_for_room(has_room).await;
    }

    fn decode(entry: LogEntry) -> Result<Entry, io::Error> {
        let decoded = codec::decode_entry(entry.bytes)?;
        if decoded.log_id.index() != entry.index {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "log entry {} names index {}",
                    entry.index,
                    decoded.log_id.index()
                ),
            ));
        }
        Ok(decoded)
    }

    /// Reads entries. Nearly all reads are for entries that were just appended and are still in memory. Other entries,
    /// for a follower that was away or after a restart, come from the disk. Raft's own thread must not wait for that.
    async fn read(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StoreError> {
        if let Some(entries) = self.store.read_recent(from, to, bytes_max)? {
            return Ok(entries);
        }
        let store = self.store.clone();
        let read = run_blocking(move || store.read(from, to, bytes_max)).await;
        read.unwrap_or_else(|panic| {
            Err(StoreError::Io {
                what: "read the log".to_owned(),
                error: panic.to_string(),
            })
        })
    }

    /// Reads entries that are to be applied. After the log has failed, openraft still asks for entries that the log
    /// never accepted. This must return an error: after an empty result, openraft would continue as if the entries had
    /// been applied.
    async fn read_to_apply(&self, from: u64, to: u64) -> Result<Vec<Entry>, io::Error> {
        let entries = self.read(from, to, APPLY_READ_BYTES_MAX).await;
        let entries = Self::entries(entries)?;
        if entries.is_empty() {
            self.store.check().map_err(io_error)?;
        }
        Ok(entries)
    }

    /// Returns the entries after this index, as many as fit into one message. Reads from the disk take turns, because
    /// other nodes repeat their comparisons when they get no answer.
    pub async fn after(&self, index: u64) -> Result<Vec<Entry>, io::Error> {
        let [from, to] = [1, APPEND_ENTRIES_MAX + 1].map(|more| index.saturating_add(more));
        if let Some(recent) = self
            .store
            .read_recent(from, to, APPEND_BYTES_MAX)
            .transpose()
        {
            return Self::entries(recent);
        }
        let store = self.store.clone();
        let read = move || store.read(from, to, APPEND_BYTES_MAX);
        Self::entries(self.shared.comparing.run(read).await?)
    }

    /// Stores what the members have acknowledged and who leads, if that has changed. Does not wait for the disk.
    pub fn save_acknowledged(&self) {
        // Before the first commit, nobody can have acknowledged a committed entry.
        let is_saved = self.shared.acknowledged.is_saved() && self.shared.is_led_saved();
        if !is_saved && self.shared.committed_id().is_some() {
            self.save_position(|_| {});
        }
    }

    fn save_position(&self, change: impl FnOnce(&mut Option<LogIdOf<Types>>)) {
        let mut committed = self.shared.committed_id();
        change(&mut committed);
        let bytes = committed.map_or_else(Bytes::new, |id| {
            let acknowledged = self.shared.acknowledged.save();
            codec::encode_committed(id, acknowledged, self.shared.save_led())
        });
        self.store.save_committed(bytes);
    }

    fn entries(read: Result<Vec<LogEntry>, StoreError>) -> Result<Vec<Entry>, io::Error> {
        let entries = read.map_err(io_error)?;
        entries.into_iter().map(Self::decode).collect()
    }

    /// Converts a range to its first index and the index after its last one. Skips purged entries.
    fn bounds(&self, range: &impl RangeBounds<u64>) -> Result<(u64, u64), io::Error> {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(to) => *to,
            Bound::Unbounded => u64::MAX,
        };
        let purged_to = self.purged()?.map_or(0, |purged| purged.index() + 1);
        let first = self.store.first_index().unwrap_or(0);
        Ok((from.max(first).max(purged_to), to))
    }

    fn purged(&self) -> Result<Option<LogIdOf<Types>>, io::Error> {
        let marker = self.store.read_purged().map_err(io_error)?;
        Ok(marker.map(|m| codec::decode_log_id(&m)).transpose()?)
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (from, to) = self.bounds(&range)?;
        Self::entries(self.read(from, to, usize::MAX).await)
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // Read in parts, because after a restart, this returns all entries since the last flush.
        let log = self.clone();
        let bounds = self.bounds(&range);
        stream::once(async move { bounds })
            .map_ok(move |(from, to)| {
                let log = log.clone();
                stream::try_unfold(from, move |from| {
                    let log = log.clone();
                    async move {
                        let entries = if from < to {
                            log.read_to_apply(from, to).await?
                        } else {
                            Vec::new()
                        };
                        let next = from + entries.len() as u64;
                        Ok::<_, io::Error>(
                            (!entries.is_empty())
                                .then(|| (stream::iter(entries.into_iter().map(Ok)), next)),
                        )
                    }
                })
                .try_flatten()
            })
            .try_flatten()
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>, io::Error> {
        let vote = self.store.read_vote().map_err(io_error)?;
        let vote = vote.map(|v| codec::decode_vote(&v)).transpose()?;
        if let Some(vote) = &vote {
            self.shared.set_vote(vote);
        }
        Ok(vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        match self.read(start, end, APPEND_BYTES_MAX).await {
            // A replication session needs entries that were purged, or it has ended and asks one last time. Return no
            // error, because openraft would take it for a failed log and stop the partition. After an empty result,
            // openraft sends heartbeats forever, so the sender must end the session.
            Err(error @ StoreError::Purged { .. }) => {
                self.shared.note_purged_read(start);
                tracing::warn!(%error, "replication requested purged entries");
                Ok(Vec::new())
            }
            read => Self::entries(read),
        }
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let purged = self.purged()?;
        let last = self.store.last().map_err(io_error)?;
        let last = last.map(Self::decode).transpose()?.map(|e| e.log_id);
        self.shared.set_started_with(last.or(purged));
        if let Some(last) = last.or(purged) {
            self.shared.set_appended(last.index());
        }
        Ok(LogState {
            last_purged_log_id: purged,
            last_log_id: last.or(purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        self.shared.set_vote(vote);
        let bytes = codec::encode_vote(vote);
        Self::synced(|done| self.store.save_vote(bytes, done)).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        self.save_position(|position| *position = committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<Types>>, io::Error> {
        let committed = self.store.read_committed().map_err(io_error)?;
        let Some(committed) = committed.filter(|bytes| !bytes.is_empty()) else {
            return Ok(None);
        };
        let (id, acknowledged, led) = codec::decode_committed(&committed)?;
        self.shared.acknowledged.recover(acknowledged);
        self.shared.recover_led(led);
        *self.shared.committed_id() = Some(id);
        Ok(Some(id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries
            .into_iter()
            .map(|entry| LogEntry {
                index: entry.log_id.index(),
                bytes: codec::encode_entry(&entry),
            })
            .collect();
        // A full queue would block the thread that all partitions share, and with it the check for a hanging disk.
        self.store
            .wait_for_room(|backlog| backlog.commands < BACKLOG_APPENDS_MAX)
            .await;
        if let Some(last) = entries.last() {
            self.shared.set_appended(last.index);
        }
        self.store.append(
            entries,
            Box::new(move |result| callback.io_completed(result.map_err(io_error))),
        );
        Ok(())
    }

    async fn truncate_after(
        &mut self,
        last_log_id: Option<LogIdOf<Types>>,
    ) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |id| id.index() + 1);
        let applied = self.shared.applied_index();
        if from <= applied && applied > 0 {
            // Every applied entry is committed, so a leader with the same history has it too.
            let why = history::replaces_applied(from, applied);
            self.shared.set_fault(why.clone());
            return Err(io::Error::other(why));
        }
        Self::synced(|done| self.store.truncate_from(from, done)).await
    }

    async fn purge(&mut self, log_id: LogIdOf<Types>) -> Result<(), io::Error> {
        let marker = codec::encode_log_id(log_id);
        Self::synced(|done| self.store.purge_to(log_id.index(), marker, done)).await
    }
}

#[cfg(test)]
mod tests {
    use openraft::{entry::RaftEntry, storage::RaftLogStorageExt};
    use tidemill_store::{NodeStore, StoreIdentity, StoreOptions};
    use tidemill_types::{NodeId, PartitionId};

    use super::*;
    use crate::raft::{Payload, log_id};

    #[tokio::test]
    async fn request_for_purged_entries_does_not_stop_the_partition() {
        let dir = tempfile::tempdir().expect("temporary folder");
        let identity = StoreIdentity::new("test", NodeId(1));
        let store =
            NodeStore::open(dir.path(), &identity, StoreOptions::default()).expect("new store");
        let shared = Arc::new(Shared::new(PartitionId(1), u64::MAX));
        let mut log = Log::new(store.log(PartitionId(1)), Arc::clone(&shared));
        let entries = (1..=9).map(|index| Entry::new(log_id(1, index), Payload::Blank));
        log.blocking_append(entries.collect::<Vec<_>>())
            .await
            .expect("appended");
        log.purge(log_id(1, 5)).await.expect("purged");
        let gone = log.limited_get_log_entries(3, 10).await;
        assert!(gone.expect("no error").is_empty());
        assert!(shared.is_overtaken(3) && !shared.is_overtaken(4));
        let kept = log.limited_get_log_entries(6, 10).await.expect("read");
        assert_eq!(kept.len(), 4);
    }
}
