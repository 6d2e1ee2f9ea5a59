//! The interface between an actor and the log of its partition. Tests implement it in memory.

use std::{
    future::{pending, ready},
    sync::Arc,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use tidemill_core::{Rows, RowsError};
use tidemill_replica::{Committed, Group, Leadership, ProposeError, ReadError, Slot};
use tidemill_rows::{EncodedBatch, Epoch, Key};
use tidemill_store::{StateStore, StateView, StoreError};
use tidemill_types::{PartitionId, level::Levels};
use tokio::sync::watch;

/// Rows that can be read from any thread.
pub type SharedRows = Arc<dyn Rows + Send + Sync>;

/// The log and the rows of one partition, as its actor sees them.
///
/// The futures are boxed, so that the type of the actor does not depend on the log. One allocation for a batch of many
/// commands is negligible beside the batch's fsync.
pub trait PartitionLog: Send + Sync + 'static {
    /// Returns the id of the partition.
    fn id(&self) -> PartitionId;
    /// Returns the present leadership. The value is updated as soon as the leadership changes.
    fn leadership(&self) -> watch::Receiver<Leadership>;
    /// Commits the start of a new epoch, and waits until it is applied on this node.
    fn start_epoch(&self) -> BoxFuture<'static, Result<Epoch, ProposeError>>;
    /// Adds a batch to the log. The order of the calls is the order in the log.
    fn propose(&self, batch: EncodedBatch) -> BoxFuture<'static, Result<Committed, ProposeError>>;
    /// Returns when everything that was acknowledged before the call is applied on this node.
    fn read_barrier(&self) -> BoxFuture<'static, Result<(), ReadError>>;
    /// Returns the index of the last applied log entry. While it stays the same, so do the rows.
    fn applied(&self) -> u64;
    /// Returns a view of the rows that always shows the newest ones.
    fn rows(&self) -> SharedRows;
    /// Returns the rows as they are now. Later batches do not change them.
    fn snapshot(&self) -> SharedRows;
    /// Returns why the partition has stopped on this node, if it has.
    fn fault(&self) -> Option<String>;
    /// Stops the partition on this node because its rows are damaged, and transfers its leadership.
    fn retire(&self, reason: &str);
    /// Completes when the present replica has left this node. A later one has none of its damage.
    fn left(&self) -> BoxFuture<'static, ()> {
        Box::pin(pending())
    }
    /// Reports that the actor failed before it could propose anything. The log uses this to detect a partition that
    /// makes no progress.
    fn note_failure(&self, _reason: &str) {}
    /// Returns whether another node contradicts this node's clock with a much later time, and is not outvoted.
    fn clock_may_be_behind(&self) -> bool {
        false
    }
    /// Returns whether the next batch must wait until the node has checked its free disk space again.
    fn awaits_space_check(&self) -> bool {
        false
    }
    /// Returns whether the node's disk is so near its reserve that the rest is for small messages.
    fn is_near_reserve(&self) -> bool {
        false
    }
    /// Returns the level of the cluster, see `tidemill_types::level`.
    fn level(&self) -> u32 {
        Levels::KNOWN.max
    }
}

/// Returns the rows of a replica as they are now.
pub fn snapshot_of(group: &Group) -> SharedRows {
    Arc::new(ViewRows(group.state().view()))
}

/// Without a replica, this node does not lead, and has no rows.
impl PartitionLog for Slot {
    fn id(&self) -> PartitionId {
        self.id()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership()
    }

    fn start_epoch(&self) -> BoxFuture<'static, Result<Epoch, ProposeError>> {
        let group = self.group().filter(|_| !self.awaits_clocks());
        let group = group.ok_or(ProposeError::NotLeader { leader: None });
        Box::pin(async move { group?.start_epoch().await })
    }

    fn propose(&self, batch: EncodedBatch) -> BoxFuture<'static, Result<Committed, ProposeError>> {
        match self.group() {
            // The call itself adds the batch to the log, not the first poll of the future. This keeps the batches in order.
            Some(group) => Box::pin(group.propose(batch)),
            None => Box::pin(ready(Err(ProposeError::NotLeader { leader: None }))),
        }
    }

    fn read_barrier(&self) -> BoxFuture<'static, Result<(), ReadError>> {
        match self.group() {
            Some(group) => Box::pin(group.read_barrier()),
            None => Box::pin(ready(Err(ReadError::NotLeader { leader: None }))),
        }
    }

    fn applied(&self) -> u64 {
        self.group().map_or(0, |group| group.applied())
    }

    fn rows(&self) -> SharedRows {
        match self.group() {
            Some(group) => Arc::new(StoreRows(group.state())),
            None => no_rows(self),
        }
    }

    fn snapshot(&self) -> SharedRows {
        self.group()
            .map_or_else(|| no_rows(self), |group| snapshot_of(&group))
    }

    fn fault(&self) -> Option<String> {
        self.fault()
    }

    fn clock_may_be_behind(&self) -> bool {
        self.clock_may_be_behind()
    }

    fn awaits_space_check(&self) -> bool {
        self.awaits_space_check()
    }

    fn is_near_reserve(&self) -> bool {
        self.is_near_reserve()
    }

    fn retire(&self, reason: &str) {
        if let Some(group) = self.group() {
            group.retire(reason);
        }
    }

    fn left(&self) -> BoxFuture<'static, ()> {
        match self.group() {
            Some(group) => Box::pin(group.closed()),
            None => Box::pin(ready(())),
        }
    }

    fn note_failure(&self, reason: &str) {
        if let Some(group) = self.group() {
            group.note_failure(reason);
        }
    }

    fn level(&self) -> u32 {
        self.level()
    }
}

fn no_rows(slot: &Slot) -> SharedRows {
    let absent = || format!("this node has no replica of partition {}", slot.id());
    Arc::new(NoRows(slot.fault().unwrap_or_else(absent)))
}

/// Rows that cannot be read. Each access fails, so that they never look empty.
struct NoRows(String);

impl Rows for NoRows {
    fn get(&self, _: &[u8]) -> Result<Option<Bytes>, RowsError> {
        Err(RowsError(self.0.clone()))
    }

    fn scan(&self, _: &[u8], _: &[u8], _: usize, _: bool) -> Result<Vec<(Key, Bytes)>, RowsError> {
        Err(RowsError(self.0.clone()))
    }
}

/// The applied rows, always the newest ones. The decider reads them through its write buffer.
pub struct StoreRows(pub StateStore);

/// The applied rows at one moment, for code that reads several rows that must match.
struct ViewRows(StateView);

fn unreadable(error: &StoreError) -> RowsError {
    RowsError(error.to_string())
}

impl Rows for StoreRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        self.0.get(key).map_err(|error| unreadable(&error))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Key, Bytes)>, RowsError> {
        self.0
            .scan(from, to, limit, reverse)
            .map_err(|error| unreadable(&error))
    }
}

impl Rows for ViewRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        self.0.get(key).map_err(|error| unreadable(&error))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Key, Bytes)>, RowsError> {
        self.0
            .scan(from, to, limit, reverse)
            .map_err(|error| unreadable(&error))
    }
}
