//! Partitions share the memory of a node. If one gets too little, each of its writes creates files or reads the disk.

use bytes::Bytes;
use tidemill_rows::{Key, Mutation, Table, key};
use tidemill_store::{NodeStore, StateStore, StoreOptions};
use tidemill_types::PartitionId;

use super::{MIB, append, identity, read_all};

/// One table of each column family.
const TABLES: [Table; 8] = [
    Table::Lease,
    Table::Execution,
    Table::Step,
    Table::Message,
    Table::Request,
    Table::Timer,
    Table::ExecutionByFlow,
    Table::Journal,
];
const ROW_BYTES: usize = 1 << 10;
const BATCHES_PER_MIB: usize = MIB / (TABLES.len() * ROW_BYTES);

fn open(dir: &tempfile::TempDir, state_memory_bytes: usize) -> NodeStore {
    let options = StoreOptions {
        state_memory_bytes,
        ..StoreOptions::default()
    };
    NodeStore::open(dir.path(), &identity(), options).expect("open")
}

fn states<const N: usize>(store: &NodeStore) -> [StateStore; N] {
    std::array::from_fn(|id| store.state(PartitionId(id as u16)).expect("state"))
}

fn key_of(state: &StateStore, table: Table, batch: usize) -> Key {
    let mut key = key::start(state.group(), table);
    key.put_u64(batch as u64);
    key.freeze()
}

fn write(state: &StateStore, batches: usize) {
    for batch in 0..batches {
        let rows = TABLES.map(|table| Mutation::Put {
            key: key_of(state, table, batch),
            value: Bytes::from_static(&[1; ROW_BYTES]),
        });
        state.write(&rows).expect("write");
    }
}

fn has_flushed(state: &StateStore) -> bool {
    let first = key_of(state, Table::Lease, 0);
    state.durable(&first).expect("read").is_some()
}

#[test]
fn many_states_with_few_rows_create_no_files() {
    let dir = tempfile::tempdir().expect("dir");
    let store = open(&dir, 64 * MIB);
    for state in states::<24>(&store) {
        write(&state, 20);
        assert!(!has_flushed(&state), "partition {}", state.group());
    }
}

#[test]
fn idle_state_leaves_memory_for_the_others() {
    let dir = tempfile::tempdir().expect("dir");
    let store = open(&dir, 64 * MIB);
    let [idle, busy] = states(&store);
    write(&idle, 42 * BATCHES_PER_MIB);
    write(&busy, 20 * BATCHES_PER_MIB);
    assert!(!has_flushed(&busy));
}

#[test]
fn state_is_flushed_when_it_exceeds_its_share() {
    let dir = tempfile::tempdir().expect("dir");
    let store = open(&dir, 64 * MIB);
    let [busy, ..] = states::<16>(&store);
    // Flushes run in the background, but a write waits when four of them are pending.
    write(&busy, 24 * BATCHES_PER_MIB);
    assert!(has_flushed(&busy));
}

#[test]
fn many_logs_with_few_entries_create_no_files() {
    let dir = tempfile::tempdir().expect("dir");
    let store = open(&dir, MIB);
    for id in 0..64 {
        append(&store.log(PartitionId(id)), 1..5, ROW_BYTES);
    }
    assert_eq!(store.stats().log_file_bytes, 0);
}

#[test]
fn idle_logs_leave_memory_for_the_last_entries_of_the_others() {
    const ENTRY_BYTES: usize = MIB / 4 - ROW_BYTES;
    let dir = tempfile::tempdir().expect("dir");
    let store = open(&dir, MIB);
    let [busy, idle @ ..] = [0, 1, 2, 3, 4].map(|id| store.log(PartitionId(id)));
    for log in &idle {
        (0..16).for_each(|index| append(log, index..index + 1, ENTRY_BYTES));
    }
    (0..4).for_each(|index| append(&busy, index..index + 1, ENTRY_BYTES));
    assert_eq!(read_all(&busy, 0).len(), 4);
    assert_eq!(store.stats().log_disk_reads, 0);
}
