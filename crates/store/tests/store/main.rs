//! Tests the store through its public API, on real files that are reopened, cut off by a kill, or damaged.

mod damage;
mod kill;
mod log;
mod losses;
mod model;
mod node;
mod shares;
mod state;
mod sync;
mod tables;

use std::{
    collections::BTreeMap,
    fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, sync_channel},
    time::Duration,
};

use bytes::Bytes;
use tidemill_store::{
    Done, LogEntry, LogStore, NodeStore, StoreError, StoreIdentity, StoreOptions,
};
use tidemill_types::{NodeId, PartitionId};

const GROUP: PartitionId = PartitionId(1);
const MIB: usize = 1 << 20;
/// Ends a test that hangs. No operation here takes nearly as long.
const DEADLINE: Duration = Duration::from_secs(120);

fn identity() -> StoreIdentity {
    StoreIdentity::new("test", NodeId(1))
}

/// Returns options with small limits, so that little data reaches all code.
fn small() -> StoreOptions {
    StoreOptions {
        reserve_bytes: 0,
        block_cache_bytes: MIB,
        state_memory_bytes: MIB,
        log_memory_bytes: MIB,
        log_tail_bytes: 4096,
        wal_bytes_max: 4 * MIB as u64,
        ..StoreOptions::default()
    }
}

fn open(dir: &Path) -> NodeStore {
    NodeStore::open(dir, &identity(), small()).expect("open")
}

/// Returns a `done` callback and the receiver of its result.
fn done() -> (Done, Receiver<Result<(), StoreError>>) {
    let (sender, receiver) = sync_channel(1);
    let done: Done = Box::new(move |result| {
        let _ = sender.send(result);
    });
    (done, receiver)
}

fn wait(receiver: &Receiver<Result<(), StoreError>>) -> Result<(), StoreError> {
    receiver.recv_timeout(DEADLINE).expect("done is called")
}

/// Runs one operation and waits for its result.
fn sync(run: impl FnOnce(Done)) -> Result<(), StoreError> {
    let (done, receiver) = done();
    run(done);
    wait(&receiver)
}

/// Returns an entry whose bytes depend on its index and on `salt`. Compression does not make it smaller, because tests
/// compare the sizes of files.
fn entry(index: u64, salt: u8, len: usize) -> LogEntry {
    let mut bytes = Vec::with_capacity(len + size_of::<u64>());
    while bytes.len() < len {
        let mut word = DefaultHasher::new();
        (index, salt, bytes.len()).hash(&mut word);
        bytes.extend_from_slice(&word.finish().to_be_bytes());
    }
    bytes.truncate(len);
    LogEntry {
        index,
        bytes: Bytes::from(bytes),
    }
}

fn append(log: &LogStore, indexes: std::ops::Range<u64>, len: usize) {
    let entries = indexes.map(|index| entry(index, 0, len)).collect();
    sync(|done| log.append(entries, done)).expect("append");
}

/// Returns the non-empty files in `dir` with this extension, with their lengths. RocksDB may rename or delete some of
/// them in the meantime.
fn files(dir: &Path, extension: &str) -> BTreeMap<PathBuf, u64> {
    fs::read_dir(dir)
        .expect("list")
        .map(|entry| entry.expect("entry").path())
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .filter_map(|path| {
            let bytes = path.metadata().ok()?.len();
            (bytes > 0).then_some((path, bytes))
        })
        .collect()
}

fn read_all(log: &LogStore, from: u64) -> Vec<LogEntry> {
    log.read(from, u64::MAX, usize::MAX).expect("read")
}
