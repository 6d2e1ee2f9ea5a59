//! The state machine: writes committed batches to the state if the fence accepts them. It makes no other decisions. If
//! it cannot read an entry, it stops the partition on this node, because a replica that skipped an entry would differ
//! from the others.

// Long because: `crates/simulation` also compiles this file, so its tests cannot be in a separate file.

use std::io;

use futures::{Stream, StreamExt, stream::Peekable};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};
use std::{path::Path, pin::Pin, sync::Arc};
use tidemill_rows::{
    AsChange, Change, CheckedBatch, Epoch, Fence, FenceRefusal, Key, Mutation, Table,
    journal::JournalHead, key,
};
use tidemill_store::{StateStore, StoreError};
use tidemill_types::PartitionId;
use tokio::time::sleep;

use crate::{
    codec, history,
    limits::{
        APPLY_WRITE_BYTES_MAX, APPLY_WRITE_ENTRIES_MAX, APPLY_WRITE_SMALL_BYTES_MAX, SPACE_PAUSE,
    },
    log::io_error,
    plan::Plan,
    platform::run_blocking,
    raft::{Applied, Command, Entry, LogId, SnapshotMeta, StoredMembership, Types},
    shared::Shared,
    snapshot::SnapshotSource,
};

/// Rows of `Table::Replica`. The number is the byte after the prefix of the key.
pub(crate) const ROW_APPLIED: u8 = 1;
pub(crate) const ROW_MEMBERSHIP: u8 = 2;
pub(crate) const ROW_PLAN: u8 = 3;

/// The replica's own data, which is stored in addition to the rows of batches.
#[derive(Clone, Debug, Default)]
struct Rows {
    applied: Option<LogId>,
    membership: StoredMembership,
    fence: Fence,
    /// Only the catalog can have one.
    plan: Option<Arc<Plan>>,
    /// The end of the journal. It comes from the journal's last row and has no row of its own.
    journal: JournalHead,
}

/// The state machine of one partition.
pub(crate) struct Machine {
    group: PartitionId,
    state: StateStore,
    shared: Arc<Shared>,
    /// The node's data directory.
    dir: Arc<Path>,
    /// A copy of the stored rows. Every write to the state updates both.
    rows: Rows,
    /// The last log entry that openraft knows to be applied. The state can be newer, because the files of an installed
    /// snapshot can contain more than was announced; see `snapshot`.
    known: Option<LogId>,
}

type Snap = openraft::alias::SmSnapshotOf<Types, Machine>;

pub(crate) fn replica_key(group: PartitionId, row: u8) -> Key {
    let mut key = key::start(group, Table::Replica);
    key.put_u8(row);
    key.freeze()
}

pub(crate) fn fence_key(group: PartitionId) -> Key {
    key::start(group, Table::Fence).freeze()
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl Rows {
    fn read(group: PartitionId, state: &StateStore) -> Result<Self, io::Error> {
        let get = |key: &[u8]| state.get(key).map_err(io_error);
        let applied = get(&replica_key(group, ROW_APPLIED))?
            .map(|value| codec::decode_log_id(&value))
            .transpose()?;
        let membership = get(&replica_key(group, ROW_MEMBERSHIP))?
            .map(|value| codec::decode_stored_membership(&value))
            .transpose()?
            .unwrap_or_default();
        let plan = get(&replica_key(group, ROW_PLAN))?
            .map(|value| codec::decode_plan(&value).map(Arc::new))
            .transpose()?;
        let fence = get(&fence_key(group))?
            .map(|value| {
                Fence::decode(&value)
                    .ok_or_else(|| invalid("the fence row is malformed".to_owned()))
            })
            .transpose()?
            .unwrap_or_default();
        let from = key::prefix(group, Table::Journal);
        let to = key::after_prefix(&from);
        let last = state.scan(&from, &to, 1, true).map_err(io_error)?.pop();
        let journal = match last {
            None => JournalHead::default(),
            Some((key, value)) => JournalHead::of_row(&key, value)
                .ok_or_else(|| invalid("the last row of the journal is malformed".to_owned()))?,
        };
        Ok(Self {
            applied,
            membership,
            fence,
            plan,
            journal,
        })
    }

    fn plan_version(&self) -> u64 {
        self.plan.as_ref().map_or(0, |plan| plan.version)
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        }
    }
}

/// Rows that are written together.
struct Rowset {
    batches: Vec<CheckedBatch>,
    /// The replica's own rows.
    own: Vec<Mutation>,
    /// Total size of the batches.
    bytes: usize,
}

impl Rowset {
    fn with_changes<T>(&self, call: impl FnOnce(&[Change<'_>]) -> T) -> T {
        let rows: usize = self.batches.iter().map(|batch| batch.changes().len()).sum();
        let mut changes = Vec::with_capacity(rows + self.own.len());
        for batch in &self.batches {
            changes.extend(batch.changes());
        }
        changes.extend(self.own.iter().map(Mutation::as_change));
        call(&changes)
    }
}

/// The effects of several entries, which are written together.
struct Pending {
    rows: Rows,
    batches: Vec<CheckedBatch>,
    responders: Vec<(ApplyResponder<Types>, Applied)>,
    entries: usize,
    bytes: usize,
    fenced: u64,
}

impl Pending {
    fn new(rows: Rows) -> Self {
        Self {
            rows,
            batches: Vec::new(),
            responders: Vec::new(),
            entries: 0,
            bytes: 0,
            fenced: 0,
        }
    }

    fn is_full(&self) -> bool {
        self.entries >= APPLY_WRITE_ENTRIES_MAX || self.bytes >= APPLY_WRITE_BYTES_MAX
    }

    fn add(
        &mut self,
        entry: Entry,
        responder: Option<ApplyResponder<Types>>,
    ) -> Result<(), io::Error> {
        let id = entry.log_id;
        self.entries += 1;
        let applied = if self.rows.applied.is_some_and(|a| id.index() <= a.index()) {
            // A snapshot has already added this entry: its files can be newer than announced; see `snapshot`.
            Applied::Done
        } else {
            self.rows.applied = Some(id);
            self.effect(id, entry)?
        };
        if let Some(responder) = responder {
            self.responders.push((responder, applied));
        }
        Ok(())
    }

    fn effect(&mut self, id: LogId, entry: Entry) -> Result<Applied, io::Error> {
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => {
                self.rows.membership = StoredMembership::new(Some(id), membership);
            }
            EntryPayload::Normal(Command::EpochStart) => {
                self.rows.fence = self.rows.fence.begin(Epoch {
                    term: id.committed_leader_id().term,
                    index: id.index(),
                });
            }
            EntryPayload::Normal(Command::Plan(bytes)) => {
                let plan = codec::decode_plan(&bytes)?;
                // Like the fence: a plan that was decided on another state has no effect.
                if plan.version == self.rows.plan_version() + 1 {
                    self.rows.plan = Some(Arc::new(plan));
                }
            }
            EntryPayload::Normal(Command::Batch(bytes)) => {
                self.bytes += bytes.len();
                let wrong = |why: String| invalid(format!("log entry {}: {why}", id.index()));
                let batch = CheckedBatch::read(bytes).map_err(|error| wrong(error.to_string()))?;
                let admitted = self.rows.fence.admit(batch.epoch, batch.seq, batch.time);
                let is_of_other_history = match admitted {
                    Ok(_) => batch.journal != self.rows.journal,
                    // This replica never applied the log entry that started this later epoch.
                    Err(FenceRefusal::OtherEpoch { got, current }) => got > current,
                    Err(FenceRefusal::OutOfSequence { .. }) => false,
                };
                if is_of_other_history {
                    return Err(wrong(history::journals_differ(
                        self.rows.journal,
                        batch.journal,
                    )));
                }
                match admitted {
                    Ok(fence) => {
                        self.rows.fence = fence;
                        self.rows.journal = batch.journal_after().ok_or_else(|| {
                            wrong("its last record of the journal is malformed".to_owned())
                        })?;
                        self.batches.push(batch);
                    }
                    Err(refusal) => {
                        self.fenced += 1;
                        tracing::warn!(log_index = id.index(), %refusal, "batch dropped by the fence");
                        return Ok(Applied::Refused(refusal));
                    }
                }
            }
        }
        Ok(Applied::Done)
    }
}

impl Machine {
    /// Opens the state machine on an existing or new state.
    ///
    /// # Errors
    /// If the replica's own rows cannot be read.
    pub fn open(
        group: PartitionId,
        state: StateStore,
        shared: Arc<Shared>,
        dir: Arc<Path>,
    ) -> Result<Self, io::Error> {
        let rows = Rows::read(group, &state)?;
        // Everything that the state contains at the start was flushed, because it has no WAL.
        if rows.applied.is_some() {
            shared.set_durable(rows.meta());
        }
        shared.set_plan(rows.plan.clone());
        shared.set_applied(rows.applied, rows.journal);
        Ok(Self {
            group,
            state,
            shared,
            dir,
            known: rows.applied,
            rows,
        })
    }

    async fn write(&mut self, pending: Pending) -> Result<(), io::Error> {
        let rows = pending.rows;
        let has_new_plan = rows.plan_version() != self.rows.plan_version();
        if rows.applied != self.rows.applied {
            let mut own = Vec::new();
            let mut put = |key, value| own.push(Mutation::Put { key, value });
            if let Some(applied) = rows.applied {
                let value = codec::encode_log_id(applied);
                put(replica_key(self.group, ROW_APPLIED), value);
            }
            if rows.membership.log_id() != self.rows.membership.log_id() {
                let value = codec::encode_stored_membership(&rows.membership);
                put(replica_key(self.group, ROW_MEMBERSHIP), value);
            }
            if has_new_plan && let Some(plan) = &rows.plan {
                put(replica_key(self.group, ROW_PLAN), codec::encode_plan(plan));
            }
            if rows.fence != self.rows.fence {
                put(fence_key(self.group), rows.fence.encode());
            }
            let bytes = pending.bytes;
            let batches = pending.batches;
            self.write_rows(Rowset {
                batches,
                own,
                bytes,
            })
            .await?;
        }
        if has_new_plan {
            self.shared.set_plan(rows.plan.clone());
        }
        self.rows = rows;
        self.shared.count_applied(
            pending.bytes as u64,
            pending.fenced,
            pending
                .responders
                .iter()
                .filter(|(_, applied)| *applied == Applied::Done)
                .count() as u64,
        );
        self.shared
            .set_applied(self.rows.applied, self.rows.journal);
        for (responder, applied) in pending.responders {
            responder.send(applied);
        }
        Ok(())
    }

    /// Writes committed rows. While the disk is full, this waits: new work is rejected, and reads still work.
    ///
    /// Small writes go to memory on this thread, which is Raft's own. That is faster than a switch of threads for each
    /// commit. Large writes, and writes that wait for the disk, would delay heartbeats, so they use another thread.
    async fn write_rows(&self, rows: Rowset) -> Result<(), io::Error> {
        if rows.bytes <= APPLY_WRITE_SMALL_BYTES_MAX {
            match rows.with_changes(|changes| self.state.write_unless_stalled(changes)) {
                Ok(true) => return Ok(()),
                Ok(false) | Err(StoreError::NoSpace { .. }) => {}
                Err(error) => return Err(io_error(error)),
            }
        }
        let rows = Arc::new(rows);
        let mut waits = Waits::default();
        loop {
            let (state, rows) = (self.state.clone(), Arc::clone(&rows));
            let write = move || rows.with_changes(|changes| state.write(changes));
            match run_blocking(write).await? {
                Err(error @ StoreError::NoSpace { .. }) => waits.pause(self.group, &error).await,
                result => return result.map_err(io_error),
            }
        }
    }

    async fn apply_all<S>(&mut self, mut entries: Pin<&mut Peekable<S>>) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while entries.as_mut().peek().await.is_some() {
            let mut pending = Pending::new(self.rows.clone());
            let mut known = self.known;
            while !pending.is_full() {
                let Some(next) = entries.next().await else {
                    break;
                };
                let (entry, responder) = next?;
                known = Some(entry.log_id);
                pending.add(entry, responder)?;
            }
            self.write(pending).await?;
            self.known = known;
        }
        Ok(())
    }

    fn live(&self) -> SnapshotSource {
        SnapshotSource::Live {
            state: self.state.clone(),
            dir: Arc::clone(&self.dir),
        }
    }

    /// Records why the partition stops. The returned error then makes openraft stop.
    fn stop<T>(&self, doing: &str, result: Result<T, io::Error>) -> Result<T, io::Error> {
        result.inspect_err(|error| self.shared.set_fault(format!("{doing}: {error}")))
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = SnapshotSource;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.rows.applied, self.rows.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let entries = std::pin::pin!(entries.peekable());
        let result = self.apply_all(entries).await;
        self.stop("apply", result)
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if !force && self.shared.catching_up.is_any() {
            // The log would be purged beyond what that member needs.
            return None;
        }
        if self.rows.applied > self.known {
            // openraft would purge log entries that it does not have yet. It asks again after the next entries.
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            group: self.group,
            meta: self.rows.meta(),
            state: self.state.clone(),
            shared: Arc::clone(&self.shared),
            dir: Arc::clone(&self.dir),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotSource,
    ) -> Result<(), io::Error> {
        let result = async {
            let (group, state) = (self.group, self.state.clone());
            let install = move || {
                snapshot.install(&state)?;
                Rows::read(group, &state)
            };
            let rows = run_blocking(install).await??;
            if rows.applied < meta.last_log_id {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!(
                        "the snapshot's files hold {:?}, it was announced as {:?}",
                        rows.applied, meta.last_log_id
                    ),
                ));
            }
            Ok(rows)
        }
        .await;
        self.rows = self.stop("install snapshot", result)?;
        self.known = meta.last_log_id;
        self.shared.set_durable(meta.clone());
        self.shared.count_installed();
        self.shared.set_plan(self.rows.plan.clone());
        self.shared
            .set_applied(self.rows.applied, self.rows.journal);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snap>, io::Error> {
        Ok(self.shared.durable().map(|meta| Snapshot {
            meta,
            snapshot: self.live(),
        }))
    }
}

/// Waits for free disk space, and logs that only once.
#[derive(Default)]
struct Waits {
    is_logged: bool,
}

impl Waits {
    async fn pause(&mut self, group: PartitionId, error: &StoreError) {
        if !self.is_logged {
            tracing::warn!(partition = %group, %error, "no space left: waiting for free space");
            self.is_logged = true;
        }
        sleep(SPACE_PAUSE).await;
    }
}

/// Makes the state durable, at least up to the last entry that was applied when the builder was created.
pub(crate) struct Builder {
    group: PartitionId,
    meta: SnapshotMeta,
    state: StateStore,
    shared: Arc<Shared>,
    dir: Arc<Path>,
}

impl Builder {
    fn live(&self) -> SnapshotSource {
        SnapshotSource::Live {
            state: self.state.clone(),
            dir: Arc::clone(&self.dir),
        }
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotSource;

    async fn build_snapshot(&mut self) -> Result<Snap, io::Error> {
        let mut waits = Waits::default();
        loop {
            let state = self.state.clone();
            let flushed = run_blocking(move || state.flush()).await;
            let result = match flushed {
                // Nothing is lost, because the log keeps the entries until the state is flushed.
                Ok(Err(error @ StoreError::NoSpace { .. })) => {
                    waits.pause(self.group, &error).await;
                    continue;
                }
                Ok(result) => result.map_err(io_error),
                Err(panic) => Err(panic),
            };
            if let Err(error) = result {
                self.shared.set_fault(format!("flush: {error}"));
                return Err(error);
            }
            break;
        }
        self.shared.set_durable(self.meta.clone());
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: self.live(),
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::stream;
    use openraft::entry::RaftEntry;
    use tidemill_rows::{Batch, journal::NewRecord};
    use tidemill_store::{NodeStore, StoreIdentity, StoreOptions};
    use tidemill_types::{NodeId, Timestamp};

    use super::*;
    use crate::raft::{Payload, log_id};

    const GROUP: PartitionId = PartitionId(1);

    struct Fixture {
        machine: Machine,
        shared: Arc<Shared>,
        state: StateStore,
        _store: NodeStore,
        _dir: tempfile::TempDir,
    }

    fn machine() -> Fixture {
        let dir = tempfile::tempdir().expect("temporary folder");
        let identity = StoreIdentity::new("test", NodeId(1));
        let store =
            NodeStore::open(dir.path(), &identity, StoreOptions::default()).expect("new store");
        let state = store.state(GROUP).expect("new state");
        let shared = Arc::new(Shared::new(GROUP, u64::MAX));
        let machine = Machine::open(
            GROUP,
            state.clone(),
            Arc::clone(&shared),
            Arc::from(dir.path()),
        )
        .expect("new machine");
        Fixture {
            machine,
            shared,
            state,
            _store: store,
            _dir: dir,
        }
    }

    async fn apply(machine: &mut Machine, entries: Vec<Entry>) -> Result<(), io::Error> {
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        machine.apply(stream::iter(entries)).await
    }

    fn entry(index: u64, command: Command) -> Entry {
        Entry::new(log_id(1, index), Payload::Normal(command))
    }

    fn put_row(seq: u64, value: &'static [u8]) -> Command {
        let batch = Batch {
            mutations: vec![Mutation::Put {
                key: Key::from(b"\x00\x01\x20row"),
                value: value.into(),
            }],
            ..record(seq, JournalHead::default())
        };
        Command::Batch(batch.encode())
    }

    /// Returns a batch that was decided on a journal with this end, and that adds one record.
    fn record(seq: u64, journal: JournalHead) -> Batch {
        let (key, value, _) = journal.append(&NewRecord::default(), Timestamp(1), GROUP);
        Batch {
            epoch: Epoch { term: 1, index: 0 },
            seq,
            time: Timestamp(1),
            journal,
            mutations: vec![Mutation::Put { key, value }],
        }
    }

    #[tokio::test]
    async fn damaged_entry_stops_the_partition_and_applies_nothing() {
        let mut fixture = machine();
        let entries = vec![
            entry(0, Command::EpochStart),
            entry(1, put_row(1, b"good")),
            entry(2, Command::Batch(Bytes::from_static(b"damaged"))),
        ];
        assert!(apply(&mut fixture.machine, entries).await.is_err());
        let fault = fixture.shared.fault().expect("the fault is recorded");
        assert!(fault.contains("log entry 2"), "{fault}");
        assert_eq!(fixture.state.get(b"\x00\x01\x20row"), Ok(None));
    }

    #[tokio::test]
    async fn batch_of_another_history_stops_the_partition() {
        let begin = || JournalHead::default();
        let next = |head: JournalHead, detail| {
            let record = NewRecord {
                detail,
                ..NewRecord::default()
            };
            head.append(&record, Timestamp(1), GROUP).2
        };
        // The first batch was decided on another journal of the same length, the second in an epoch that never started
        // here.
        let own = next(begin(), "");
        let others = record(2, next(begin(), "other"));
        let later = Batch {
            epoch: Epoch { term: 2, index: 9 },
            ..record(1, own)
        };
        for batch in [others, later] {
            let mut fixture = machine();
            let first = Command::Batch(record(1, begin()).encode());
            let entries = vec![entry(0, Command::EpochStart), entry(1, first)];
            apply(&mut fixture.machine, entries).await.expect("its own");
            // Open the state machine again from its rows, as after a restart.
            let shared = Arc::clone(&fixture.shared);
            let dir = Arc::clone(&fixture.machine.dir);
            let opened = Machine::open(GROUP, fixture.state.clone(), shared, dir);
            let mut machine = opened.expect("what was written");
            let entries = vec![entry(2, Command::Batch(batch.encode()))];
            assert!(apply(&mut machine, entries).await.is_err());
            let fault = fixture.shared.fault().expect("the fault is recorded");
            assert!(fault.contains("of another history"), "{fault}");
        }
    }

    #[tokio::test]
    async fn snapshot_waits_while_a_member_installs_the_last_one() {
        let mut fixture = machine();
        let machine = &mut fixture.machine;
        let installing = fixture.shared.catching_up.install(4);
        assert!(machine.try_create_snapshot_builder(false).await.is_none());
        assert!(machine.try_create_snapshot_builder(true).await.is_some());
        drop(installing);
        fixture.shared.catching_up.give_up();
        assert!(machine.try_create_snapshot_builder(false).await.is_some());
    }

    #[tokio::test]
    async fn snapshot_waits_for_entries_that_an_installed_one_contained_early() {
        let (mut leader, mut follower) = (machine(), machine());
        let entries = vec![
            entry(0, Command::EpochStart),
            entry(1, put_row(1, b"first")),
            entry(2, put_row(2, b"second")),
        ];
        apply(&mut leader.machine, entries.clone())
            .await
            .expect("applied");
        // The snapshot was announced before the last entry was applied.
        let announced = SnapshotMeta {
            last_log_id: Some(log_id(1, 1)),
            ..SnapshotMeta::default()
        };
        let machine = &mut follower.machine;
        let installed = machine.install_snapshot(&announced, leader.machine.live());
        installed.await.expect("installed");
        assert!(machine.try_create_snapshot_builder(false).await.is_none());
        apply(machine, entries[2..].to_vec())
            .await
            .expect("skipped");
        let builder = machine.try_create_snapshot_builder(false).await;
        let built = builder.expect("all known").build_snapshot().await;
        assert_eq!(built.expect("built").meta.last_log_id, Some(log_id(1, 2)));
    }

    #[tokio::test]
    async fn entries_that_a_snapshot_contained_are_not_applied_again() {
        let mut fixture = machine();
        let entries = vec![
            entry(0, Command::EpochStart),
            entry(1, put_row(1, b"first")),
            entry(2, put_row(2, b"second")),
        ];
        apply(&mut fixture.machine, entries.clone())
            .await
            .expect("applied");
        apply(&mut fixture.machine, entries).await.expect("skipped");
        let row = fixture.state.get(b"\x00\x01\x20row").expect("read");
        assert_eq!(row.as_deref(), Some(b"second".as_slice()));
        assert!(fixture.shared.fault().is_none());
        assert_eq!(*fixture.shared.applied().borrow(), 2);
    }
}
