//! The changes that a leader has decided and not yet applied: rows and journal records.
//!
//! A leader decides on the state that will exist when all its earlier batches are applied. To read that state, the
//! write buffer looks at the next batch first, then at the batches in flight, and then at the applied rows. It makes no
//! decisions itself.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    ops::{Bound, Range},
};

use bytes::Bytes;
use thiserror::Error;
use tidemill_rows::{
    BatchWriter, Change, EncodedBatch, Epoch, Key, RowError, Salt, Stored,
    journal::{
        JournalEntry, JournalHead, JournalRecord, NewRecord, SaltSeed, Salts, hashed_request_id,
        journal_key, kind,
    },
    key::{self, Table, after, after_prefix},
    table::{TimeSetBackRow, time_set_back_key},
};
use tidemill_types::{PartitionId, Timestamp};

/// The `actor` of journal records about changes that no client requested.
const SYSTEM: &str = "system";

/// Maximum capacity that the buffer of journal records keeps for the next batch.
const RECORDS_KEPT_BYTES: usize = 256 * 1024;

/// The applied rows of a partition.
pub trait Rows {
    /// Returns the row with this key.
    ///
    /// # Errors
    /// [`RowsError`] if the row cannot be read. `None` always means that the row does not exist.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowsError>;

    /// Returns at most `limit` rows from `from` (inclusive) to `to` (exclusive), in key order or in reverse.
    ///
    /// # Errors
    /// [`RowsError`] if a row cannot be read.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Key, Bytes)>, RowsError>;
}

/// Calls `visit` with all rows whose keys have this prefix, until it returns false. Has only some of them in memory.
///
/// # Errors
/// The error of `visit`, or if a row cannot be read.
pub fn visit<E: From<RowsError>>(
    rows: &dyn Rows,
    prefix: &[u8],
    mut visit: impl FnMut(&Key, Bytes) -> Result<bool, E>,
) -> Result<(), E> {
    const PAGE: usize = 1_000;
    let (mut from, to) = (prefix.to_vec(), after_prefix(prefix));
    loop {
        let page = rows.scan(&from, &to, PAGE, false)?;
        let Some((last, _)) = page.last() else {
            return Ok(());
        };
        from = after(last);
        for (key, value) in page {
            if !visit(&key, value)? {
                return Ok(());
            }
        }
    }
}

/// Why rows cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("rows cannot be read: {0}")]
pub struct RowsError(pub String);

/// Stored state that is unreadable or inconsistent. The partition must stop and report it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Damage {
    /// Rows cannot be read.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// The bytes of a row are invalid.
    #[error(transparent)]
    Row(#[from] RowError),
    /// A row is missing although another row refers to it.
    #[error("{0} is missing")]
    Missing(String),
    /// A published document no longer compiles.
    #[error("the plan of {flow} version {version} does not compile: {reason}")]
    Plan {
        /// The flow of the document.
        flow: tidemill_types::FlowId,
        /// The version of the document.
        version: u32,
        /// The first problem that the compiler reported.
        reason: String,
    },
}

#[derive(Clone, Debug)]
struct BufferedChange {
    value: Option<Bytes>,
    /// True if no applied row and no earlier batch has this key. Deleting it again then writes nothing.
    fresh: bool,
}

impl BufferedChange {
    fn len(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// A batch that was proposed and may not be applied yet.
#[derive(Debug)]
struct InFlight {
    seq: u64,
    changes: BTreeMap<Key, BufferedChange>,
}

/// The changes for the next batch at some moment.
#[derive(Debug)]
pub struct Savepoint {
    head: JournalHead,
    buffered: BTreeMap<Key, BufferedChange>,
    ranges: usize,
    journal: usize,
    bytes: usize,
}

/// The changes of a leader on top of the applied rows of its partition.
#[derive(Debug)]
pub struct WriteBuffer {
    partition: PartitionId,
    now: Timestamp,
    /// The latest time from which the partition was set back.
    set_back_from: Option<Timestamp>,
    salts: Salts,
    execution_secrets: Salts,
    node_time: Option<Timestamp>,
    head: JournalHead,
    /// The end of the journal before the next batch.
    head_before: JournalHead,
    buffered: BTreeMap<Key, BufferedChange>,
    ranges: Vec<(Key, Key)>,
    /// The key of each new record, and the position of its row in `records`.
    journal: Vec<(Key, Range<usize>)>,
    /// One buffer for all new records saves an allocation for each.
    records: Vec<u8>,
    /// Total size of `buffered`, `ranges` and `journal`.
    bytes: usize,
    /// Oldest first. There are only a few, so searching each of them is cheaper than merging them.
    in_flight: VecDeque<InFlight>,
}

impl WriteBuffer {
    /// Creates an empty write buffer on top of the applied rows. `time` is the latest time of all applied batches:
    /// decisions never use an earlier one, unless the partition's time was set back since then. The salts of the
    /// journal's records come from `salts`.
    ///
    /// # Errors
    /// [`Damage`] if the end of the journal cannot be read.
    pub fn recover(
        partition: PartitionId,
        time: Timestamp,
        salts: SaltSeed,
        rows: &dyn Rows,
    ) -> Result<Self, Damage> {
        let from = key::prefix(partition, Table::Journal);
        let to = after_prefix(&from);
        let set_back = rows.get(&time_set_back_key(partition))?;
        let set_back = set_back.map(TimeSetBackRow::from_bytes).transpose()?;
        let set_back_from = set_back.map(|row| row.from);
        let is_set_back = set_back_from.is_some_and(|from| from >= time);
        let mut now = time;
        let head = match rows.scan(&from, &to, 1, true)?.pop() {
            None => JournalHead::default(),
            Some((last, value)) => {
                let entry = JournalEntry::from_bytes(value)?;
                let record = JournalRecord::from_bytes(entry.record)?;
                if last != journal_key(partition, record.seq) {
                    return Err(Damage::Missing(format!("journal record {}", record.seq)));
                }
                if is_set_back {
                    now = record.at;
                }
                JournalHead {
                    seq: record.seq,
                    hash: entry.hash,
                }
            }
        };
        Ok(Self {
            partition,
            now,
            set_back_from,
            salts: Salts::new(salts, partition),
            execution_secrets: Salts::for_executions(salts, partition),
            node_time: None,
            head,
            head_before: head,
            buffered: BTreeMap::new(),
            ranges: Vec::new(),
            journal: Vec::new(),
            records: Vec::new(),
            bytes: 0,
            in_flight: VecDeque::new(),
        })
    }

    /// Returns the partition whose changes this buffer contains.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// Returns the time of the current decision.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the time of the node. Unlike [`now`](Self::now), it is correct again as soon as a wrong clock is corrected.
    #[must_use]
    pub fn node_time(&self) -> Timestamp {
        self.node_time.unwrap_or(self.now)
    }

    /// Sets the time of the node.
    pub fn set_node_time(&mut self, time: Timestamp) {
        self.node_time = Some(time);
    }

    /// Sets the time for the next decisions. Ignores a time that is earlier than the current one.
    pub fn advance(&mut self, now: Timestamp) {
        self.now = self.now.max(now);
    }

    /// Returns true if the partition's time had reached `time` before it was set back.
    #[must_use]
    pub fn had_reached(&self, time: Timestamp) -> bool {
        self.set_back_from.is_some_and(|from| time <= from)
    }

    /// Sets the time back, because it was wrong. The caller must build the decider again after this batch.
    pub fn set_back(&mut self, to: Timestamp) {
        // The fence keeps the latest time of all, which may be that of an earlier set-back.
        let from = self.now.max(self.set_back_from.unwrap_or(self.now));
        self.set_back_from = Some(from);
        let row = TimeSetBackRow {
            from,
            is_corrected: false,
        };
        let by_ms = self.now.millis_since(to);
        self.now = to;
        self.put(time_set_back_key(self.partition), row.to_bytes());
        self.record(&NewRecord {
            number: by_ms,
            ..NewRecord::of(kind::TIME_SET_BACK, "system")
        });
    }

    /// Returns the end of the journal, including records that are not applied yet.
    #[must_use]
    pub fn head(&self) -> JournalHead {
        self.head
    }

    /// Remembers the changes for the next batch. Copies all of them, so use it only for rare commands.
    #[must_use]
    pub fn savepoint(&self) -> Savepoint {
        Savepoint {
            head: self.head,
            buffered: self.buffered.clone(),
            ranges: self.ranges.len(),
            journal: self.journal.len(),
            bytes: self.bytes,
        }
    }

    /// Takes back all changes since the savepoint. No batch may have been taken in the meantime.
    pub fn return_to(&mut self, savepoint: Savepoint) {
        let Savepoint {
            head,
            buffered,
            ranges,
            journal,
            bytes,
        } = savepoint;
        self.ranges.truncate(ranges);
        self.journal.truncate(journal);
        self.records
            .truncate(self.journal.last().map_or(0, |(_, row)| row.end));
        (self.head, self.buffered, self.bytes) = (head, buffered, bytes);
    }

    /// Writes a row, or replaces it.
    pub fn put(&mut self, key: Key, value: Bytes) {
        self.set(key, value, false);
    }

    /// Writes a row whose key exists neither in the applied rows nor in earlier batches.
    pub fn put_fresh(&mut self, key: Key, value: Bytes) {
        self.set(key, value, true);
    }

    /// Deletes a row.
    pub fn delete(&mut self, key: Key) {
        match self.buffered.entry(key) {
            Entry::Vacant(vacant) => {
                self.bytes += vacant.key().len();
                vacant.insert(BufferedChange {
                    value: None,
                    fresh: false,
                });
            }
            Entry::Occupied(occupied) if occupied.get().fresh => {
                let (key, before) = occupied.remove_entry();
                self.bytes -= key.len() + before.len();
            }
            Entry::Occupied(mut occupied) => {
                let buffered = occupied.get_mut();
                self.bytes -= buffered.len();
                buffered.value = None;
            }
        }
    }

    /// Writes a row. `is_new` means that its key is neither in the applied rows nor in earlier batches.
    fn set(&mut self, key: Key, value: Bytes, is_new: bool) {
        match self.buffered.entry(key) {
            Entry::Vacant(vacant) => {
                self.bytes += vacant.key().len() + value.len();
                vacant.insert(BufferedChange {
                    value: Some(value),
                    fresh: is_new,
                });
            }
            Entry::Occupied(mut occupied) => {
                let buffered = occupied.get_mut();
                self.bytes -= buffered.len();
                self.bytes += value.len();
                buffered.value = Some(value);
            }
        }
    }

    fn unset(&mut self, key: &Key) {
        if let Some(before) = self.buffered.remove(key) {
            self.bytes -= key.len() + before.len();
        }
    }

    /// Deletes all rows whose keys begin with `prefix`. The caller must not read or write such keys again.
    pub fn delete_prefix(&mut self, prefix: Key) {
        let to = Key::from(after_prefix(&prefix));
        self.delete_range(prefix, to);
    }

    /// Deletes all rows from `from` (inclusive) to `to` (exclusive). The caller must not read or write such keys again.
    pub fn delete_range(&mut self, from: Key, to: Key) {
        // Remove matching rows from this batch: it applies them after the range, so they would not be deleted.
        let gone = self.buffered.range(from.clone()..to.clone());
        for key in gone.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.unset(&key);
        }
        self.bytes += from.len() + to.len();
        self.ranges.push((from, to));
    }

    /// Returns the secret for a new execution. It changes with each record, so the caller must record the start next.
    pub fn execution_secret(&mut self) -> Salt {
        self.execution_secrets.of(self.head.seq + 1)
    }

    /// Appends a record to the journal. It gets only the hash of a client's request id, because auditors must not be able
    /// to repeat the request and read its answer.
    pub fn record(&mut self, record: &NewRecord<'_>) {
        // The leader makes the request ids of a schedule's executions. They name the flow and the time, which is no secret.
        let is_scheduled = record.kind == kind::EXECUTION_STARTED && record.actor == SYSTEM;
        let hashed = (!is_scheduled).then(|| hashed_request_id(record.request_id));
        let record = NewRecord {
            request_id: hashed.as_deref().unwrap_or(record.request_id),
            salt: self.salts.of(self.head.seq + 1),
            ..*record
        };
        let start = self.records.len();
        self.head = self
            .head
            .append_to(&mut self.records, &record, self.now, self.partition);
        let key = journal_key(self.partition, self.head.seq);
        let row = start..self.records.len();
        self.bytes += key.len() + row.len();
        self.journal.push((key, row));
    }

    /// Returns the row with this key, including changes that are not applied yet.
    ///
    /// # Errors
    /// [`Damage`] if the row cannot be read.
    pub fn get(&self, rows: &dyn Rows, key: &[u8]) -> Result<Option<Bytes>, Damage> {
        if let Some(buffered) = self.buffered.get(key) {
            return Ok(buffered.value.clone());
        }
        for batch in self.in_flight.iter().rev() {
            if let Some(change) = batch.changes.get(key) {
                return Ok(change.value.clone());
            }
        }
        Ok(rows.get(key)?)
    }

    /// Returns the decoded row with this key, including changes that are not applied yet.
    ///
    /// # Errors
    /// [`Damage`] if the row cannot be read.
    pub fn read<T: Stored>(&self, rows: &dyn Rows, key: &[u8]) -> Result<Option<T>, Damage> {
        Ok(self.get(rows, key)?.map(T::from_bytes).transpose()?)
    }

    /// Returns at most `limit` rows from `from` (inclusive) to `to` (exclusive), in key order. Includes changes that
    /// are not applied yet.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn scan(
        &self,
        rows: &dyn Rows,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<(Key, Bytes)>, Damage> {
        if from >= to {
            return Ok(Vec::new());
        }
        let mut found = BTreeMap::new();
        let mut start = from.to_vec();
        loop {
            let applied = rows.scan(&start, to, limit, false)?;
            // If the read stopped at its limit, there may be more applied rows after the last one.
            let (end, complete) = match applied.last() {
                Some((last, _)) if applied.len() >= limit => (key::after(last), false),
                _ => (to.to_vec(), true),
            };
            found.extend(applied);
            let range = (
                Bound::Included(start.as_slice()),
                Bound::Excluded(end.as_slice()),
            );
            let in_flight = self.in_flight.iter().map(|batch| &batch.changes);
            for changes in in_flight.chain([&self.buffered]) {
                for (key, change) in changes.range::<[u8], _>(range) {
                    overlay(&mut found, key, change.value.as_ref());
                }
            }
            if complete || found.len() >= limit {
                return Ok(found.into_iter().take(limit).collect());
            }
            start = end;
        }
    }

    /// Returns all rows whose keys begin with `prefix`, including changes that are not applied yet.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn scan_prefix(&self, rows: &dyn Rows, prefix: &[u8]) -> Result<Vec<(Key, Bytes)>, Damage> {
        let to = after_prefix(prefix);
        self.scan(rows, prefix, &to, usize::MAX)
    }

    /// Returns true if the next batch would change something.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !(self.buffered.is_empty() && self.journal.is_empty() && self.ranges.is_empty())
    }

    /// Returns the size of the next batch in bytes: keys, values and journal records.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the approximate number of rows and journal records in the next batch.
    #[must_use]
    pub fn pending_len(&self) -> usize {
        self.buffered.len() + self.journal.len()
    }

    /// Closes the next batch as number `seq` of the epoch. From now on it is in flight.
    ///
    /// Journal records come last because their keys ascend: RocksDB's memtable is faster in this order.
    pub fn take(&mut self, epoch: Epoch, seq: u64) -> EncodedBatch {
        let rows = self.ranges.len() + self.buffered.len() + self.journal.len();
        let bytes = std::mem::take(&mut self.bytes);
        let head = std::mem::replace(&mut self.head_before, self.head);
        let mut writer = BatchWriter::new(epoch, seq, self.now, head, rows, bytes);
        for (from, to) in self.ranges.drain(..) {
            writer.push(Change::DeleteRange {
                from: &from,
                to: &to,
            });
        }
        let changes = std::mem::take(&mut self.buffered);
        for (key, change) in &changes {
            writer.push(match &change.value {
                Some(value) => Change::Put { key, value },
                None => Change::Delete { key },
            });
        }
        for (key, row) in self.journal.drain(..) {
            writer.push(Change::Put {
                key: &key,
                value: &self.records[row],
            });
        }
        self.records.clear();
        self.records.shrink_to(RECORDS_KEPT_BYTES);
        self.in_flight.push_back(InFlight { seq, changes });
        writer.finish()
    }

    /// Drops the batches up to number `seq`, because the applied rows contain them now.
    pub fn applied(&mut self, seq: u64) {
        while self.in_flight.front().is_some_and(|batch| batch.seq <= seq) {
            self.in_flight.pop_front();
        }
    }
}

fn overlay(found: &mut BTreeMap<Key, Bytes>, key: &Key, value: Option<&Bytes>) {
    match value {
        Some(value) => found.insert(key.clone(), value.clone()),
        None => found.remove(key),
    };
}

#[cfg(test)]
mod tests;
