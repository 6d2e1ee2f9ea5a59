//! Damaged files cause an error, never an empty result.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, sync_channel},
};

use bytes::Bytes;
use tidemill_rows::{Key, Mutation};
use tidemill_store::{NodeStore, OpenError, StateStore, StoreError};
use tidemill_types::{ErrorClass, PartitionId};

use super::{GROUP, append, files, identity, open, read_all, small, sync};

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).expect("read");
    bytes[at] ^= 0x10;
    fs::write(path, bytes).expect("write");
}

pub fn open_error(dir: &Path) -> StoreError {
    match NodeStore::open(dir, &identity(), small()) {
        Ok(_) => panic!("opened"),
        Err(OpenError::Store { error, .. }) => error,
        Err(other) => panic!("{other}"),
    }
}

/// Returns the newest WAL file and the length of its written part. A recycled or preallocated file is longer.
fn wal(dir: &Path) -> (PathBuf, usize) {
    let path = files(&dir.join("log"), "log").pop_last().expect("a WAL").0;
    let bytes = fs::read(&path).expect("read");
    let used = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .expect("not empty")
        + 1;
    (path, used)
}

/// Copies a data directory, so that each copy can be damaged in another way.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("create");
    for entry in fs::read_dir(from).expect("list") {
        let path = entry.expect("entry").path();
        let target = to.join(path.file_name().expect("name"));
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).expect("copy");
        }
    }
}

#[test]
fn flipped_bits_in_the_wal_are_detected() {
    let dir = tempfile::tempdir().expect("dir");
    {
        let log = open(dir.path()).log(GROUP);
        for index in 0..40 {
            append(&log, index..index + 1, 100);
        }
    }
    let (path, used) = wal(dir.path());
    let name = path.strip_prefix(dir.path()).expect("inside").to_owned();
    let damaged = tempfile::tempdir().expect("dir");
    for at in (0..used).step_by(used / 25) {
        let dir = damaged.path().join(at.to_string());
        copy(path.parent().expect("log").parent().expect("data"), &dir);
        flip(&dir.join(&name), at);
        let error = open_error(&dir);
        assert_eq!(
            error.class(),
            ErrorClass::Corrupt,
            "byte {at} of {used}: {error}"
        );
        // A second attempt fails too.
        assert_eq!(open_error(&dir).class(), ErrorClass::Corrupt);
    }
}

#[test]
fn torn_unacknowledged_end_of_the_log_is_cut_off() {
    let dir = tempfile::tempdir().expect("dir");
    {
        let log = open(dir.path()).log(GROUP);
        append(&log, 0..20, 100);
        // This write has no sync of its own, so a crash can tear it.
        log.save_committed(Bytes::from(vec![7; 300]));
        wait_for_committed(dir.path());
    }
    let (path, used) = wal(dir.path());
    let bytes = fs::read(&path).expect("read");
    for cut in [1, 150, 299] {
        let torn = tempfile::tempdir().expect("dir");
        copy(dir.path(), torn.path());
        let path = torn
            .path()
            .join("log")
            .join(path.file_name().expect("name"));
        fs::write(&path, &bytes[..used - cut]).expect("write");
        let store = open(torn.path());
        let log = store.log(GROUP);
        assert_eq!(read_all(&log, 0).len(), 20);
        assert_eq!(log.read_committed(), Ok(None), "whole or not at all");
        append(&log, 20..21, 10);
        drop((log, store));
        assert_eq!(read_all(&open(torn.path()).log(GROUP), 0).len(), 21);
    }
}

/// Waits until the writer has written the committed position. Causes no sync.
fn wait_for_committed(dir: &Path) {
    let deadline = std::time::Instant::now() + super::DEADLINE;
    loop {
        let (path, _) = wal(dir);
        let bytes = fs::read(path).expect("read");
        if bytes
            .windows(300)
            .any(|window| window.iter().all(|byte| *byte == 7))
        {
            return;
        }
        assert!(std::time::Instant::now() < deadline, "not written");
        std::thread::yield_now();
    }
}

#[test]
fn missing_acknowledged_entries_are_damage() {
    let dir = tempfile::tempdir().expect("dir");
    {
        let log = open(dir.path()).log(GROUP);
        append(&log, 0..20, 100);
        append(&log, 20..21, 100);
    }
    let (path, used) = wal(dir.path());
    let bytes = fs::read(&path).expect("read");
    fs::write(&path, &bytes[..used - 10]).expect("write");
    let error = open_error(dir.path());
    assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
    assert!(
        error.to_string().contains("WAL was synced up to"),
        "{error}"
    );
}

/// Writes until RocksDB has reused an old WAL file. Returns the log.
fn recycled(dir: &Path) -> tidemill_store::LogStore {
    let log = open(dir).log(GROUP);
    let mut inodes = std::collections::BTreeMap::new();
    for round in 0..1000 {
        append(&log, round * 10..(round + 1) * 10, 8000);
        for path in files(&dir.join("log"), "log").into_keys() {
            let inode = path.metadata().expect("metadata").ino();
            let first = inodes.entry(inode).or_insert_with(|| path.clone());
            if *first != path {
                return log;
            }
        }
    }
    panic!("no WAL file was reused");
}

fn find(bytes: &[u8], what: &[u8]) -> usize {
    let found = bytes.windows(what.len()).position(|some| some == what);
    found.expect("it was written")
}

#[test]
fn damage_in_a_recycled_wal_is_not_taken_for_its_end() {
    let dir = tempfile::tempdir().expect("dir");
    let last = {
        let log = recycled(dir.path());
        let next = log.last_index().map_or(0, |last| last + 1);
        sync(|done| log.append(vec![super::entry(next, 99, 1000)], done)).expect("append");
        log.save_committed(Bytes::from(vec![7; 300]));
        wait_for_committed(dir.path());
        next
    };
    let (path, _) = wal(dir.path());
    let name = path.strip_prefix(dir.path()).expect("inside").to_owned();
    let bytes = fs::read(&path).expect("read");

    let torn = tempfile::tempdir().expect("dir");
    copy(dir.path(), torn.path());
    flip(&torn.path().join(&name), find(&bytes, &[7; 300]) + 100);
    let store = open(torn.path());
    let log = store.log(GROUP);
    assert_eq!(log.read_committed(), Ok(None), "it was never synced");
    assert_eq!(log.last(), Ok(Some(super::entry(last, 99, 1000))));
    append(&log, last + 1..last + 2, 10);
    drop((log, store));
    assert_eq!(open(torn.path()).log(GROUP).last_index(), Some(last + 1));

    let damaged = tempfile::tempdir().expect("dir");
    copy(dir.path(), damaged.path());
    let at = find(&bytes, &super::entry(last, 99, 1000).bytes);
    flip(&damaged.path().join(&name), at + 500);
    assert_eq!(open_error(damaged.path()).class(), ErrorClass::Corrupt);
}

#[test]
fn missing_files_are_detected() {
    for what in ["the WAL", "CURRENT", "everything"] {
        let dir = tempfile::tempdir().expect("dir");
        append(&open(dir.path()).log(GROUP), 0..20, 100);
        match what {
            "the WAL" => fs::remove_file(wal(dir.path()).0).expect("remove"),
            "CURRENT" => fs::remove_file(dir.path().join("log/CURRENT")).expect("remove"),
            _ => fs::remove_dir_all(dir.path().join("log")).expect("remove"),
        }
        let error = open_error(dir.path());
        assert!(
            matches!(error, StoreError::Corrupt { .. }),
            "{what}: {error}"
        );
    }
}

#[test]
fn flipped_bits_in_table_files_of_the_log_are_detected() {
    let dir = tempfile::tempdir().expect("dir");
    {
        let log = open(dir.path()).log(GROUP);
        for round in 0..30 {
            append(&log, round * 50..(round + 1) * 50, 4000);
        }
    }
    let tables = files(&dir.path().join("log"), "sst");
    assert!(!tables.is_empty(), "something was flushed");
    for table in tables.keys() {
        let damaged = tempfile::tempdir().expect("dir");
        copy(dir.path(), damaged.path());
        let path = damaged
            .path()
            .join("log")
            .join(table.file_name().expect("name"));
        let len = fs::metadata(&path).expect("metadata").len() as usize;
        flip(&path, len / 2);
        let error = open_error(damaged.path());
        assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
    }
}

#[test]
fn flipped_bits_in_table_files_of_a_state_are_detected() {
    let dir = tempfile::tempdir().expect("dir");
    {
        let state = open(dir.path()).state(GROUP).expect("state");
        for key in 0..2000_u32 {
            let key = Key::from(&key.to_be_bytes());
            state
                .write(&[Mutation::Put {
                    key,
                    value: vec![9; 500].into(),
                }])
                .expect("write");
        }
        state.flush().expect("flush");
        state.verify().expect("whole");
    }
    let table = files(&dir.path().join("state/1/00000000"), "sst")
        .pop_last()
        .expect("a table")
        .0;
    flip(&table, 3000);
    let store = open(dir.path());
    let state = store
        .state(GROUP)
        .expect("damage in rows is found when they are read");
    assert_eq!(
        state.verify().expect_err("damaged").class(),
        ErrorClass::Corrupt
    );
    let scanned = state.scan(b"", b"\xff", usize::MAX, false);
    assert_eq!(scanned.expect_err("damaged").class(), ErrorClass::Corrupt);
    let mut damaged = 0;
    for key in 0..2000_u32 {
        match state.get(&key.to_be_bytes()) {
            Ok(row) => assert!(row.is_some(), "row {key} was not found"),
            Err(error) => {
                assert_eq!(error.class(), ErrorClass::Corrupt);
                damaged += 1;
            }
        }
    }
    assert!(damaged > 0);
}

/// Returns a state whose rows are flushed and in the block cache, and its table file.
pub fn flushed(store: &NodeStore, dir: &Path) -> (StateStore, PathBuf) {
    let state = store.state(GROUP).expect("state");
    let rows = (0..500_u32).map(|key| Mutation::Put {
        key: Key::from(&key.to_be_bytes()),
        value: vec![9; 500].into(),
    });
    state.write(&rows.collect::<Vec<_>>()).expect("write");
    state.flush().expect("flush");
    let table = files(&dir.join("state/1/00000000"), "sst").pop_last();
    (state, table.expect("a table").0)
}

/// Returns a channel that receives the damage reports of a state.
pub fn reports(state: &StateStore) -> Receiver<String> {
    let (sender, reported) = sync_channel(1);
    state.on_damage(move |what| sender.send(what.to_owned()).expect("the test listens"));
    reported
}

#[test]
fn every_kind_of_read_reports_damage_once() {
    type Read = fn(&StateStore) -> Result<(), StoreError>;
    let reads: [Read; 5] = [
        |state| state.get(&7_u32.to_be_bytes()).map(drop),
        |state| state.view().get(&7_u32.to_be_bytes()).map(drop),
        |state| state.durable(&7_u32.to_be_bytes()).map(drop),
        |state| state.scan(b"", b"\xff", usize::MAX, false).map(drop),
        |state| state.verify().map(drop),
    ];
    for read in reads {
        let dir = tempfile::tempdir().expect("dir");
        let store = open(dir.path());
        let (state, table) = flushed(&store, dir.path());
        let reported = reports(&state);
        flip(&table, 3000);
        for _ in 0..2 {
            let error = read(&state).expect_err("damaged");
            assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
        }
        let name = table.file_name().expect("name").to_string_lossy();
        let what = reported.try_recv().expect("reported");
        assert!(what.contains(&*name), "{what}");
        assert!(reported.try_recv().is_err(), "once");
        // A callback that is set later also receives the report.
        assert_eq!(reports(&state).try_recv(), Ok(what));
    }
}

#[test]
fn found_damage_is_found_again_at_each_start_until_it_is_gone() {
    let dir = tempfile::tempdir().expect("dir");
    let table = {
        let store = open(dir.path());
        let (state, table) = flushed(&store, dir.path());
        flip(&table, 3000);
        state.verify().expect_err("damaged");
        table
    };
    for _ in 0..2 {
        let error = open(dir.path()).state(GROUP).err().expect("damaged");
        assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
    }
    flip(&table, 3000);
    open(dir.path()).state(GROUP).expect("whole again");
    assert!(!dir.path().join("state/1/DAMAGED").exists());
}

#[test]
fn missing_table_file_is_damage() {
    let dir = tempfile::tempdir().expect("dir");
    let (_, table) = flushed(&open(dir.path()), dir.path());
    fs::remove_file(table).expect("remove");
    let store = open(dir.path());
    let error = match store.state(GROUP) {
        Ok(state) => state.verify().expect_err("a file is missing"),
        Err(error) => error,
    };
    assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
}

#[test]
fn damaged_state_creates_no_checkpoint() {
    let dir = tempfile::tempdir().expect("dir");
    let store = open(dir.path());
    let (state, table) = flushed(&store, dir.path());
    let reported = reports(&state);
    // All rows are in the cache, so reads do not detect the damage.
    state.scan(b"", b"\xff", usize::MAX, false).expect("scan");
    flip(&table, 3000);
    state.scan(b"", b"\xff", usize::MAX, false).expect("scan");
    let error = state.checkpoint(&dir.path().join("checkpoint"));
    let error = error.expect_err("it would carry the damage to another node");
    assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
    assert!(reported.try_recv().is_ok(), "reported");
}

#[test]
fn damage_found_by_a_compaction_stops_only_its_own_partition() {
    let dir = tempfile::tempdir().expect("dir");
    let store = open(dir.path());
    let (state, table) = flushed(&store, dir.path());
    let reported = reports(&state);
    flip(&table, 3000);
    // Write files that overlap, until RocksDB merges them.
    let deadline = std::time::Instant::now() + super::DEADLINE;
    let mut written = Ok(());
    let what = loop {
        for key in [0, u32::MAX] {
            let key = Key::from(&key.to_be_bytes());
            let value = Bytes::from_static(b"new");
            written = written.and_then(|()| state.write(&[Mutation::Put { key, value }]));
        }
        written = written.and_then(|()| state.flush());
        state.look_for_background_errors();
        if let Ok(what) = reported.try_recv() {
            break what;
        }
        assert!(std::time::Instant::now() < deadline, "no compaction");
    };
    assert!(what.contains("checksum"), "{what}");
    assert_eq!(store.stopped(), None);
    let other = store.state(PartitionId(2)).expect("another state");
    other.write(&[super::state::put("a", "1")]).expect("write");
    append(&store.log(GROUP), 0..10, 100);
}

#[test]
fn damaged_sync_mark_is_detected() {
    let dir = tempfile::tempdir().expect("dir");
    append(&open(dir.path()).log(GROUP), 0..20, 100);
    flip(&dir.path().join("SYNCED"), 3);
    assert_eq!(open_error(dir.path()).class(), ErrorClass::Corrupt);
}

#[test]
fn mounted_full_disk_stops_the_node_and_loses_nothing() {
    on_small_disk(fill_and_recover);
}

/// RocksDB would flush one partition after the other. If the process ended in between, the log could never be opened again.
#[test]
fn mounted_log_that_has_stopped_does_not_recover_by_itself() {
    on_small_disk(|dir| {
        let store = NodeStore::open(&dir.join("data"), &identity(), small()).expect("open");
        let log = store.log(GROUP);
        append(&log, 0..10, 1000);
        fs::write(dir.join("other"), vec![1; 24 << 20]).expect_err("full");
        let wals = || {
            let files = fs::read_dir(dir.join("data/log"))
                .expect("listed")
                .flatten();
            files
                .map(|file| file.path())
                .filter(|path| path.extension().is_some_and(|end| end == "log"))
                .max()
        };
        let before = wals();
        sync(|done| log.append(vec![super::entry(10, 0, 8 << 20)], done)).expect_err("no space");
        fs::remove_file(dir.join("other")).expect("free");
        // Nothing may happen, so there is nothing to await. RocksDB looks for space every 5 s.
        #[allow(clippy::disallowed_methods)] // there is no runtime here
        std::thread::sleep(std::time::Duration::from_secs(6));
        assert_eq!(wals(), before);
    });
}

#[test]
fn mounted_disk_loses_its_ballast_if_the_log_cannot_be_replayed_otherwise() {
    on_small_disk(|dir| {
        let data = dir.join("data");
        let options = tidemill_store::StoreOptions {
            reserve_bytes: 8 << 20,
            log_memory_bytes: 64 << 20,
            wal_bytes_max: 64 << 20,
            ..small()
        };
        let store = NodeStore::open(&data, &identity(), options.clone()).expect("open");
        append(&store.log(GROUP), 0..30, 100_000);
        drop(store);
        // This is more than a quarter of the reserve, but less than the entries need.
        let free = rustix::fs::statvfs(dir).expect("space");
        let free = (free.f_bavail * free.f_frsize) as usize;
        fs::write(dir.join("other"), vec![1; free - (2_200 << 10)]).expect("fill");
        let store = NodeStore::open(&data, &identity(), options).expect("opens");
        assert_eq!(store.log(GROUP).last_index(), Some(29));
        assert!(!data.join("BALLAST").exists());
    });
}

pub(crate) fn on_small_disk(test: fn(&Path)) {
    let dir = tempfile::tempdir().expect("dir");
    // If mounting is impossible here, `make test` skips this test and says so.
    let mounted = std::process::Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=24m", "tmpfs"])
        .arg(dir.path())
        .status()
        .is_ok_and(|status| status.success());
    assert!(mounted, "cannot mount a tmpfs");
    let result = std::panic::catch_unwind(|| test(dir.path()));
    let unmounted = std::process::Command::new("umount")
        .arg(dir.path())
        .status();
    assert!(unmounted.is_ok_and(|status| status.success()), "unmounted");
    if let Err(panic) = result {
        std::panic::resume_unwind(panic);
    }
}

fn fill_and_recover(dir: &Path) {
    let data = dir.join("data");
    let calls = std::sync::Arc::new(std::sync::atomic::AtomicU32::new(0));
    let counted = std::sync::Arc::clone(&calls);
    let options = tidemill_store::StoreOptions {
        reserve_bytes: 8 << 20,
        on_fail_stop: Some(std::sync::Arc::new(move |_| {
            counted.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        })),
        ..small()
    };
    let store = NodeStore::open(&data, &identity(), options.clone()).expect("open");
    let log = store.log(GROUP);
    append(&log, 0..10, 1000);
    assert!(!store.space().expect("space").low);
    // Another process fills the disk except for 3 MiB. The node reports this before any write fails.
    let free = store.space().expect("space").free;
    fs::write(dir.join("other"), vec![1; free as usize - (3 << 20)]).expect("fill");
    let space = store.space().expect("space");
    assert!(space.low, "{space:?}");
    // Continue to write until the disk is full.
    let mut acknowledged = 9;
    let error = loop {
        let next = acknowledged + 1;
        match sync(|done| log.append(vec![super::entry(next, 0, 100_000)], done)) {
            Ok(()) => acknowledged = next,
            Err(error) => break error,
        }
        assert!(acknowledged < 1000, "the disk never filled");
    };
    assert!(matches!(error, StoreError::NoSpace { .. }), "{error}");
    assert!(store.stopped().is_some());
    assert_eq!(
        calls.load(std::sync::atomic::Ordering::SeqCst),
        1,
        "reported once"
    );
    assert_eq!(
        sync(|done| log.save_vote(Bytes::new(), done)),
        Err(StoreError::Stopped)
    );
    assert_eq!(
        log.read(0, 5, usize::MAX).expect("reads still work").len(),
        5
    );
    drop((log, store));
    // Restarted on the full disk, the node uses the space of the ballast and serves reads.
    let full = NodeStore::open(&data, &identity(), options.clone()).expect("opens");
    assert!(full.space().expect("space").low);
    assert!(!data.join("BALLAST").exists());
    assert_eq!(
        full.log(GROUP)
            .read(0, 5, usize::MAX)
            .expect("reads still work")
            .len(),
        5
    );
    drop(full);
    fs::remove_file(dir.join("other")).expect("free");
    let store = NodeStore::open(&data, &identity(), options).expect("recovers");
    let log = store.log(GROUP);
    assert!(log.last_index() >= Some(acknowledged));
    assert!(!store.space().expect("space").low);
    assert!(data.join("BALLAST").exists(), "created again");
    let next = log.last_index().map_or(0, |last| last + 1);
    append(&log, next..next + 1, 100);
    assert_eq!(log.read(0, 10, usize::MAX).expect("read").len(), 10);
}
