//! Files that are lost, cut or old, in ways that RocksDB alone would accept.

use std::{
    fs,
    path::{Path, PathBuf},
};

use tidemill_store::{NodeStore, StoreError, StoreOptions};
use tidemill_types::PartitionId;

use super::{GROUP, MIB, append, damage::open_error, files, identity, open, read_all, small};

fn manifest(dir: &Path) -> PathBuf {
    let name = fs::read_to_string(dir.join("log/CURRENT")).expect("read");
    dir.join("log").join(name.trim_end())
}

#[track_caller]
fn assert_damaged(dir: &Path, says: &str) {
    let error = open_error(dir);
    assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
    assert!(error.to_string().contains(says), "{error}");
}

#[test]
fn log_does_not_open_when_its_manifest_lacks_synced_bytes() {
    let dir = tempfile::tempdir().expect("dir");
    append(&open(dir.path()).log(GROUP), 0..20, 100);
    let path = manifest(dir.path());
    let whole = fs::read(&path).expect("read");
    // The last record creates the partition. Without it, RocksDB ignores the entries in the WAL.
    let mut bytes = whole[..whole.len() - 10].to_vec();
    fs::write(&path, &bytes).expect("write");
    assert_damaged(dir.path(), "were synced");
    bytes.resize(whole.len(), 0);
    fs::write(&path, &bytes).expect("write");
    assert_damaged(dir.path(), "has changed");
    fs::remove_file(&path).expect("remove");
    assert_damaged(dir.path(), "MANIFEST");
    // The failed attempts have deleted nothing. A torn record after the mark is no damage.
    fs::write(&path, [&whole[..], &[1, 2, 3]].concat()).expect("write");
    assert_eq!(read_all(&open(dir.path()).log(GROUP), 0).len(), 20);
}

#[test]
fn log_opens_when_the_mark_of_its_manifest_is_old_or_unreadable() {
    let dir = tempfile::tempdir().expect("dir");
    let mark = dir.path().join("log/SYNCED_MANIFEST");
    let store = open(dir.path());
    let old = fs::read(&mark).expect("read");
    append(&store.log(GROUP), 0..20, 100);
    drop(store);
    // The second time, the mark belongs to an earlier manifest, as after a run of an older release.
    for bytes in [old.clone(), old, Vec::new()] {
        fs::write(&mark, bytes).expect("write");
        assert_eq!(read_all(&open(dir.path()).log(GROUP), 0).len(), 20);
    }
    fs::remove_file(&mark).expect("remove");
    assert_eq!(read_all(&open(dir.path()).log(GROUP), 0).len(), 20);
}

#[test]
fn log_does_not_open_when_an_older_wal_is_missing() {
    let dir = tempfile::tempdir().expect("dir");
    let options = StoreOptions {
        log_memory_bytes: 64 * MIB,
        wal_bytes_max: 64 * MIB as u64,
        ..small()
    };
    let store = NodeStore::open(dir.path(), &identity(), options).expect("open");
    append(&store.log(GROUP), 0..20, 100);
    let wals = files(&dir.path().join("log"), "log");
    let first = wals.into_keys().next().expect("a WAL");
    // RocksDB flushes only the busy partition, and begins another WAL file.
    for index in 0..20 {
        append(&store.log(PartitionId(2)), index..index + 1, MIB);
    }
    drop(store);
    fs::remove_file(first).expect("remove");
    assert_damaged(dir.path(), "WAL");
}

#[test]
fn lost_log_is_not_created_again_beside_a_state() {
    let dir = tempfile::tempdir().expect("dir");
    let store = open(dir.path());
    append(&store.log(GROUP), 0..20, 100);
    store.state(GROUP).expect("state");
    drop(store);
    fs::remove_file(dir.path().join("SYNCED")).expect("remove");
    assert_eq!(read_all(&open(dir.path()).log(GROUP), 0).len(), 20);
    fs::remove_dir_all(dir.path().join("log")).expect("remove");
    assert_damaged(dir.path(), "log/CURRENT is missing");
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "polls a condition, and has no runtime"
)]
fn running_node_saves_the_entries_of_deleted_wal_files() {
    // With many entries, there are also files that RocksDB keeps for reuse.
    for entries in [0, 20, 200] {
        let dir = tempfile::tempdir().expect("dir");
        let store = open(dir.path());
        let log = store.log(GROUP);
        for index in 0..entries {
            append(&log, index..index + 1, 50_000);
        }
        // The third turn of an idle writer follows a look at its files.
        let turns = store.writer_turns();
        while store.writer_turns() < turns + 3 {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        for file in fs::read_dir(dir.path().join("log")).expect("list") {
            let path = file.expect("a file").path();
            if path.extension().is_some_and(|ending| ending == "log") {
                // RocksDB may have deleted it.
                drop(fs::remove_file(path));
            }
        }
        drop((log, store));
        let store = open(dir.path());
        assert_eq!(read_all(&store.log(GROUP), 0).len() as u64, entries);
    }
}
