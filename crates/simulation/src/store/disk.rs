//! The disk of a node. The log is written in batches, in order, and synced some time later. A power cut keeps the
//! synced batches, and the first few of the others; like RocksDB's write-ahead log, it never keeps a part of a batch.
//! The state has no write-ahead log, so every crash can lose its latest writes. It keeps those that RocksDB has already
//! flushed.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use tidemill_core::{Rows as _, memory::MemoryRows};
use tidemill_testkit::simulation::random::{hash, mix};
use tidemill_types::{DirectoryId, PartitionId};

use crate::{
    LocalReplica, LogEntry, Mutation, StoreError, Table, options::Planted, run, tail::Recovered,
};

/// How a node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Crash {
    /// Only the process ends. The operating system still has everything that was written.
    Killed,
    /// The whole machine stops. Writes that were not synced can be lost.
    PowerCut,
}

/// A change of the log.
#[derive(Clone, Debug)]
pub(crate) enum Record {
    Entries(PartitionId, Vec<LogEntry>),
    Vote(PartitionId, Bytes),
    Committed(PartitionId, Bytes),
    Truncate(PartitionId, u64, u64),
    Purge(PartitionId, u64, Bytes),
    Erase(PartitionId),
}

/// The log of one partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogImage {
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub purged: Option<(u64, Bytes)>,
    pub entries: BTreeMap<u64, Bytes>,
}

type Images = BTreeMap<PartitionId, LogImage>;

fn apply(images: &mut Images, record: &Record) {
    match record {
        Record::Entries(group, entries) => {
            let image = images.entry(*group).or_default();
            for entry in entries {
                image.entries.insert(entry.index, entry.bytes.clone());
            }
        }
        Record::Vote(group, vote) => images.entry(*group).or_default().vote = Some(vote.clone()),
        Record::Committed(group, committed) => {
            images.entry(*group).or_default().committed = Some(committed.clone());
        }
        Record::Erase(group) => drop(images.remove(group)),
        Record::Truncate(group, first, last) => {
            let image = images.entry(*group).or_default();
            image
                .entries
                .retain(|index, _| !(*first..=*last).contains(index));
        }
        Record::Purge(group, index, marker) => {
            let image = images.entry(*group).or_default();
            image.entries = image.entries.split_off(&(index + 1));
            image.purged = Some((*index, marker.clone()));
        }
    }
}

/// A batch that is written but not synced.
struct Written {
    number: u64,
    records: Vec<Record>,
}

/// The rows of one partition.
#[derive(Default)]
struct StateImage {
    /// The rows that survive a crash.
    flushed: MemoryRows,
    /// Writes that are not flushed yet.
    pending: Vec<Vec<Mutation>>,
    live: MemoryRows,
    digest: u64,
}

struct Media {
    /// The logs that survive a power cut.
    synced: Images,
    /// The logs as the process reads them.
    visible: Images,
    written: VecDeque<Written>,
    batches: u64,
    states: BTreeMap<PartitionId, StateImage>,
    replicas: BTreeMap<PartitionId, LocalReplica>,
    /// How often each partition was erased. Only the checks read this.
    erasures: BTreeMap<PartitionId, u64>,
    /// Duration of a sync, in milliseconds.
    sync_ms: (u64, u64),
    is_full: bool,
    fails_next_sync: bool,
    fails_flushes: bool,
    fails_next_write: bool,
}

/// The disk of a node. It survives the processes of the node.
pub(crate) struct Disk {
    /// Id of the data directory on this disk.
    pub id: DirectoryId,
    media: Mutex<Media>,
}

/// Duration of a sync on a healthy disk, in milliseconds.
const SYNC_MS: (u64, u64) = (0, 4);
/// Duration of a sync on a slow disk, in milliseconds.
const SLOW_SYNC_MS: (u64, u64) = (30, 400);

/// Returns the digest of a row. The replica's own rows count as 0, because they depend on how it groups its writes.
fn digest(key: &[u8], value: &[u8]) -> u64 {
    if key.get(2) == Some(&(Table::Replica as u8)) {
        return 0;
    }
    mix(hash(key) ^ hash(value).rotate_left(17))
}

/// Returns the digest of all rows after a mutation. `before` is the digest before it.
pub(crate) fn digest_after(before: u64, rows: &MemoryRows, mutation: &Mutation) -> u64 {
    let old = |key: &[u8]| {
        let value = rows.get(key).expect("reads from memory never fail");
        value.map_or(0, |value| digest(key, &value))
    };
    match mutation {
        Mutation::Put { key, value } => before
            .wrapping_sub(old(key))
            .wrapping_add(digest(key, value)),
        Mutation::Delete { key } => before.wrapping_sub(old(key)),
        Mutation::DeleteRange { from, to } => {
            let gone = rows.scan(from, to, usize::MAX, false);
            gone.expect("reads from memory never fail")
                .iter()
                .fold(before, |sum, (key, value)| {
                    sum.wrapping_sub(digest(key, value))
                })
        }
    }
}

fn digest_of(rows: &MemoryRows) -> u64 {
    rows.iter()
        .fold(0, |sum, (key, value)| sum.wrapping_add(digest(key, value)))
}

impl StateImage {
    fn write(&mut self, mutations: &[Mutation]) {
        for mutation in mutations {
            self.digest = digest_after(self.digest, &self.live, mutation);
            self.live.apply(std::slice::from_ref(mutation));
        }
        self.pending.push(mutations.to_vec());
    }

    fn flush(&mut self, writes: usize) {
        for mutations in self.pending.drain(..writes) {
            self.flushed.apply(&mutations);
        }
    }
}

fn no_space() -> StoreError {
    StoreError::NoSpace {
        what: "simulated write".to_owned(),
    }
}

fn io_error(what: &str) -> StoreError {
    StoreError::Io {
        what: what.to_owned(),
        error: "input/output error".to_owned(),
    }
}

impl Disk {
    pub fn new() -> Self {
        let media = Media {
            synced: Images::new(),
            visible: Images::new(),
            written: VecDeque::new(),
            batches: 0,
            states: BTreeMap::new(),
            replicas: BTreeMap::new(),
            erasures: BTreeMap::new(),
            sync_ms: SYNC_MS,
            is_full: false,
            fails_next_sync: false,
            fails_flushes: false,
            fails_next_write: false,
        };
        Self {
            id: DirectoryId(run::draw()),
            media: Mutex::new(media),
        }
    }

    fn media(&self) -> MutexGuard<'_, Media> {
        self.media.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_slow(&self, is_slow: bool) {
        self.media().sync_ms = if is_slow { SLOW_SYNC_MS } else { SYNC_MS };
    }

    pub fn set_full(&self, is_full: bool) {
        self.media().is_full = is_full;
    }

    pub fn is_full(&self) -> bool {
        self.media().is_full
    }

    pub fn fail_next_sync(&self) {
        self.media().fails_next_sync = true;
    }

    /// Makes all flushes of the state fail until the process ends. Each of them still writes a part.
    pub fn fail_flushes(&self) {
        self.media().fails_flushes = true;
    }

    /// Makes the next write to the state fail.
    pub fn fail_next_write(&self) {
        self.media().fails_next_write = true;
    }

    /// Returns the duration of the next sync, in milliseconds.
    pub fn sync_ms(&self) -> u64 {
        let (least, most) = self.media().sync_ms;
        run::between(least, most)
    }

    /// Writes a batch of the log without syncing it. Returns the number of the batch.
    pub fn write_log(&self, records: Vec<Record>) -> Result<u64, StoreError> {
        let mut media = self.media();
        if media.is_full {
            return Err(no_space());
        }
        for record in &records {
            apply(&mut media.visible, record);
        }
        media.batches += 1;
        let number = media.batches;
        media.written.push_back(Written { number, records });
        Ok(number)
    }

    /// Syncs all batches up to this one.
    pub fn sync_log(&self, number: u64) -> Result<(), StoreError> {
        let mut media = self.media();
        if std::mem::take(&mut media.fails_next_sync) {
            return Err(io_error("sync of the simulated log"));
        }
        let out_of_order = run::planted(Planted::LogOutOfOrder);
        let (now, later) = std::mem::take(&mut media.written)
            .into_iter()
            .partition::<VecDeque<_>, _>(|written| {
                written.number == number || (written.number < number && !out_of_order)
            });
        media.written = later;
        for written in now {
            for record in &written.records {
                apply(&mut media.synced, record);
            }
        }
        run::note("sync", &[number]);
        Ok(())
    }

    /// Removes everything that the disk loses in this crash.
    pub fn crash(&self, crash: Crash) {
        let mut media = self.media();
        let written = std::mem::take(&mut media.written);
        let kept = match crash {
            Crash::Killed => written.len(),
            Crash::PowerCut => run::between(0, written.len() as u64) as usize,
        };
        if kept < written.len() {
            run::count("writes of the log lost");
        }
        for written in written.into_iter().take(kept) {
            for record in &written.records {
                apply(&mut media.synced, record);
            }
        }
        media.visible = media.synced.clone();
        media.fails_next_sync = false;
        media.fails_flushes = false;
        media.fails_next_write = false;
        for state in media.states.values_mut() {
            let kept = run::between(0, state.pending.len() as u64) as usize;
            if kept < state.pending.len() {
                run::count("writes of the state lost");
            }
            state.flush(kept);
            state.pending.clear();
            state.live = state.flushed.clone();
            state.digest = digest_of(&state.live);
        }
    }

    /// Returns what a starting process finds in the logs. A gap between entries is an error.
    pub fn recover(&self) -> Result<Vec<(PartitionId, Recovered)>, StoreError> {
        let media = self.media();
        let mut found = Vec::new();
        for (group, image) in &media.visible {
            let mut expected = image.purged.as_ref().map(|(index, _)| index + 1);
            for index in image.entries.keys() {
                if expected.is_some_and(|expected| expected != *index) {
                    return Err(StoreError::Corrupt {
                        what: format!(
                            "log of partition {group}: {expected:?} is missing before {index}"
                        ),
                    });
                }
                expected = Some(index + 1);
            }
            let (first, last) = (
                image.entries.keys().next(),
                image.entries.keys().next_back(),
            );
            found.push((
                *group,
                Recovered {
                    vote: image.vote.clone(),
                    committed: image.committed.clone(),
                    purged: image.purged.clone(),
                    entries: first.copied().zip(last.copied()),
                },
            ));
        }
        Ok(found)
    }

    /// Returns the written entries from `from` (inclusive) to `to` (exclusive), up to the first gap.
    pub fn entries(&self, group: PartitionId, from: u64, to: u64) -> Vec<LogEntry> {
        let media = self.media();
        let Some(image) = media.visible.get(&group) else {
            return Vec::new();
        };
        let run = (from..).zip(image.entries.range(from..to.max(from)));
        let entries = run.take_while(|(expected, (index, _))| expected == *index);
        entries
            .map(|(index, (_, bytes))| LogEntry {
                index,
                bytes: bytes.clone(),
            })
            .collect()
    }

    /// Calls `read` with the rows of a partition and their digest.
    pub fn read_rows<T>(&self, group: PartitionId, read: impl FnOnce(&MemoryRows, u64) -> T) -> T {
        let mut media = self.media();
        let state = media.states.entry(group).or_default();
        read(&state.live, state.digest)
    }

    pub fn write_rows(&self, group: PartitionId, mutations: &[Mutation]) -> Result<(), StoreError> {
        let mut media = self.media();
        if media.is_full {
            return Err(no_space());
        }
        if std::mem::take(&mut media.fails_next_write) {
            run::count("writes of the state failed");
            return Err(io_error("write to the simulated state"));
        }
        media.states.entry(group).or_default().write(mutations);
        Ok(())
    }

    pub fn flush_rows(&self, group: PartitionId) -> Result<(), StoreError> {
        let mut media = self.media();
        if media.is_full {
            return Err(no_space());
        }
        let fails = media.fails_flushes;
        let state = media.states.entry(group).or_default();
        if fails {
            run::count("flushes failed");
            // A failed flush can still have written a part.
            let kept = run::between(0, state.pending.len() as u64) as usize;
            state.flush(kept);
            return Err(io_error("flush of the simulated state"));
        }
        if !run::planted(Planted::FlushNotDurable) {
            state.flush(state.pending.len());
        }
        Ok(())
    }

    pub fn replica(&self, group: PartitionId) -> LocalReplica {
        self.media()
            .replicas
            .get(&group)
            .copied()
            .unwrap_or_default()
    }

    pub fn set_replica(&self, group: PartitionId, local: LocalReplica) -> Result<(), StoreError> {
        if self.is_full() {
            return Err(no_space());
        }
        let before = self.media().replicas.insert(group, local);
        if !local.is_deleted && before.is_some_and(|before| before.generation > 0) {
            run::count("replicas that moved to a node again");
        }
        Ok(())
    }

    pub fn erase_rows(&self, group: PartitionId) {
        let mut media = self.media();
        media.states.remove(&group);
        *media.erasures.entry(group).or_default() += 1;
    }

    pub fn erasures(&self, group: PartitionId) -> u64 {
        self.media().erasures.get(&group).copied().unwrap_or(0)
    }

    /// Returns whether the disk has rows of a partition, or anything of its log.
    pub fn has_data(&self, group: PartitionId) -> bool {
        let has_rows = self.read_rows(group, |rows, _| rows.iter().next().is_some());
        has_rows || self.media().visible.contains_key(&group)
    }

    /// Returns the index of the last entry that survives a power cut.
    pub fn last_synced(&self, group: PartitionId) -> Option<u64> {
        let media = self.media();
        media
            .synced
            .get(&group)?
            .entries
            .keys()
            .next_back()
            .copied()
    }

    /// Loses the committed position after a crash. A real disk loses only the latest ones, but nothing may depend on that.
    pub fn forget_committed(&self, group: PartitionId) {
        let media = &mut *self.media();
        for images in [&mut media.synced, &mut media.visible] {
            images
                .entry(group)
                .and_modify(|image| image.committed = None);
        }
    }

    pub fn replace_rows(&self, group: PartitionId, rows: MemoryRows) {
        let mut media = self.media();
        let state = media.states.entry(group).or_default();
        state.pending.clear();
        state.digest = digest_of(&rows);
        state.flushed.clone_from(&rows);
        state.live = rows;
    }
}
