//! Replaces `crates/store/src/state.rs`.

use std::sync::Arc;

use bytes::Bytes;
use tidemill_core::{Rows as _, memory::MemoryRows};
use tidemill_types::PartitionId;

use super::{FailStop, disk::Disk};
use crate::{AsChange, Key, Mutation, StoreError, Table, key, options::Planted, run};

/// The state of one partition. Clones share the same state.
#[derive(Clone)]
pub(crate) struct StateStore {
    group: PartitionId,
    disk: Arc<Disk>,
    stop: Arc<FailStop>,
    /// Counts the clones.
    handles: Arc<()>,
}

impl StateStore {
    pub fn new(group: PartitionId, disk: &Arc<Disk>, stop: &Arc<FailStop>) -> Self {
        Self {
            group,
            disk: Arc::clone(disk),
            stop: Arc::clone(stop),
            handles: Arc::default(),
        }
    }

    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.handles) > 1
    }

    /// Calls `read` with the current rows.
    pub fn rows<T>(&self, read: impl FnOnce(&MemoryRows) -> T) -> T {
        self.disk.read_rows(self.group, |rows, _| read(rows))
    }

    pub fn write<C: AsChange>(&self, changes: &[C]) -> Result<(), StoreError> {
        self.stop.check()?;
        let mutations = changes
            .iter()
            .map(|change| change.as_change().to_mutation());
        let mutations: Vec<_> = mutations.collect();
        if run::planted(Planted::MembersNotUpdated) {
            let members = members_key(self.group);
            let is_known = self.get(&members)?.is_some();
            let kept = |mutation: &Mutation| !is_known || *mutation.key() != members;
            let kept: Vec<_> = mutations.into_iter().filter(kept).collect();
            return self.stop_unless_full(self.disk.write_rows(self.group, &kept));
        }
        self.stop_unless_full(self.disk.write_rows(self.group, &mutations))
    }

    /// The simulated disk never delays writes.
    pub fn write_unless_stalled<C: AsChange>(&self, changes: &[C]) -> Result<bool, StoreError> {
        self.write(changes).map(|()| true)
    }

    /// The simulated state is never damaged.
    #[allow(clippy::unused_self)] // same signature as in production
    pub fn on_damage(&self, _: impl Fn(&str) + Send + Sync + 'static) {}

    #[allow(clippy::unnecessary_wraps)] // the production store can fail here
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.rows(|rows| rows.get(key).expect("reads from memory never fail")))
    }

    #[allow(clippy::unnecessary_wraps)] // the production store can fail here
    pub fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Key, Bytes)>, StoreError> {
        Ok(self.rows(|rows| {
            rows.scan(from, to, limit, reverse)
                .expect("reads from memory never fail")
        }))
    }

    pub fn flush(&self) -> Result<(), StoreError> {
        self.stop.check()?;
        run::count("flushes");
        let flushed = self.disk.flush_rows(self.group);
        if run::planted(Planted::FlushErrorIgnored) {
            return Ok(());
        }
        self.stop_unless_full(flushed)
    }

    /// As in production: a full disk can recover, but any other error stops all further writes.
    fn stop_unless_full(&self, result: Result<(), StoreError>) -> Result<(), StoreError> {
        result.inspect_err(|error| {
            if !matches!(error, StoreError::NoSpace { .. }) {
                self.stop.stop();
            }
        })
    }

    pub fn checkpoint(&self) -> Result<MemoryRows, StoreError> {
        self.flush()?;
        let mut copy = self.rows(MemoryRows::clone);
        if run::planted(Planted::SnapshotWithoutFence) {
            let key = key::start(self.group, Table::Fence).freeze();
            copy.apply(&[Mutation::Delete { key }]);
        }
        Ok(copy)
    }

    pub fn install(&self, rows: MemoryRows) -> Result<(), StoreError> {
        self.stop.check()?;
        run::count("snapshots installed");
        self.disk.replace_rows(self.group, rows);
        Ok(())
    }
}

/// Returns the key of the replica's row for the members; see `crates/replica/src/machine.rs`.
fn members_key(group: PartitionId) -> Key {
    let mut key = key::start(group, Table::Replica);
    key.put_u8(2);
    key.freeze()
}
