//! Tests which data directories a node accepts, and what it reports about free space.

use std::fs;

use tidemill_rows::{Mutation, Table, key};
use tidemill_store::{
    FORMAT, LocalReplica, NodeStore, OpenError, StoreError, StoreIdentity, StoreOptions,
    UnfinishedDirectory,
};
use tidemill_types::{NodeId, PartitionId};

use super::{GROUP, append, files, identity, open, read_all, small, sync};

fn open_error(dir: &std::path::Path, identity: &StoreIdentity) -> OpenError {
    match NodeStore::open(dir, identity, small()) {
        Ok(_) => panic!("opened"),
        Err(error) => error,
    }
}

#[test]
fn new_directory_may_have_a_file_system_for_code() {
    let dir = tempfile::tempdir().expect("dir");
    let code = dir.path().join("python");
    fs::create_dir(&code).expect("created");
    let error = open_error(dir.path(), &identity());
    assert!(matches!(error, OpenError::NotOurs { .. }), "{error}");
    fs::remove_dir(&code).expect("removed");
    // The link stands for a mount, which would need privileges.
    std::os::unix::fs::symlink("/dev", &code).expect("linked");
    drop(UnfinishedDirectory::begin(dir.path()).expect("a restore can begin"));
    drop(open(dir.path()));
}

#[test]
fn erased_partition_begins_empty_and_others_stay() {
    let dir = tempfile::tempdir().expect("dir");
    let (store, other) = (open(dir.path()), PartitionId(2));
    append(&store.log(other), 0..3, 10);
    let (log, state) = (store.log(GROUP), store.state(GROUP).expect("state"));
    // Enough for table files.
    for first in (0..400).step_by(20) {
        append(&log, first..first + 20, 20_000);
    }
    sync(|done| log.save_vote("vote".into(), done)).expect("vote");
    sync(|done| log.purge_to(50, "purged".into(), done)).expect("purge");
    let row = key::start(GROUP, Table::Fence).freeze();
    let (key, value) = (row.clone(), "row".into());
    state.write(&[Mutation::Put { key, value }]).expect("write");
    state.flush().expect("flush");

    let view = state.view();
    let erase = || store.erase(GROUP).expect("erase");
    drop(state);
    assert!(!erase() && view.get(&row).expect("read").is_some());
    drop(view);
    assert!(!erase(), "the log is still in use");
    drop(log);
    assert!(erase() && !dir.path().join("state/1").exists());

    let replica = LocalReplica {
        generation: 3,
        is_deleted: false,
    };
    store.set_replica(GROUP, replica).expect("record");
    append(&store.log(GROUP), 0..2, 10);
    drop(store);
    let store = open(dir.path());
    let log = store.log(GROUP);
    assert_eq!(store.replica(GROUP).expect("read"), replica);
    assert_eq!(
        (log.read_vote().expect("vote"), log.last_index()),
        (None, Some(1))
    );
    assert_eq!(
        store.state(GROUP).expect("state").get(&row).expect("read"),
        None
    );
    assert_eq!(read_all(&store.log(other), 0).len(), 3);
}

#[test]
fn data_of_another_node_is_rejected() {
    let dir = tempfile::tempdir().expect("dir");
    append(&open(dir.path()).log(GROUP), 0..1, 1);
    for other in [
        StoreIdentity::new("other", NodeId(1)),
        StoreIdentity::new("test", NodeId(2)),
    ] {
        let error = open_error(dir.path(), &other);
        assert!(matches!(error, OpenError::OtherIdentity { .. }), "{error}");
        assert!(
            error
                .to_string()
                .contains("belongs to node 1 of cluster \"test\""),
            "{error}"
        );
    }
    open(dir.path());
}

#[test]
fn directory_keeps_its_id_until_it_is_recreated() {
    let dir = tempfile::tempdir().expect("dir");
    let id = open(dir.path()).id();
    assert_eq!(open(dir.path()).id(), id);
    // As if an operator had emptied the disk.
    fs::remove_dir_all(dir.path()).expect("remove");
    assert_ne!(open(dir.path()).id(), id);
}

#[test]
fn other_format_and_damaged_identity_are_rejected() {
    let dir = tempfile::tempdir().expect("dir");
    drop(open(dir.path()));
    let path = dir.path().join("IDENTITY");
    for other in [FORMAT - 1, FORMAT + 1] {
        // Another release may have fields that this one does not know.
        let text = format!(r#"{{"format": {other}, "shape": "round"}}"#);
        fs::write(&path, text).expect("write");
        let error = open_error(dir.path(), &identity());
        assert!(
            matches!(error, OpenError::OtherFormat { found, .. } if found == other),
            "{error}"
        );
    }
    fs::write(&path, "{").expect("write");
    let error = open_error(dir.path(), &identity());
    assert!(error.to_string().contains("IDENTITY"), "{error}");
}

#[test]
fn directory_with_unknown_files_is_rejected() {
    let dir = tempfile::tempdir().expect("dir");
    fs::write(dir.path().join("thesis.txt"), "precious").expect("write");
    let open_to_all = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(dir.path(), open_to_all).expect("changed");
    let mode = || fs::metadata(dir.path()).expect("found").permissions();
    let before = mode();
    let error = open_error(dir.path(), &identity());
    assert_eq!(mode(), before);
    assert!(matches!(error, OpenError::NotOurs { .. }), "{error}");
    assert_eq!(
        fs::read_dir(dir.path()).expect("list").count(),
        1,
        "no file was created"
    );
}

#[test]
fn directory_in_use_is_rejected() {
    let dir = tempfile::tempdir().expect("dir");
    let store = open(dir.path());
    let error = open_error(dir.path(), &identity());
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    let files = std::fs::read_dir(dir.path().join("log")).expect("listed");
    let mut names = files.map(|file| file.expect("a file").file_name());
    assert!(!names.any(|name| name.to_string_lossy().starts_with("LOG.old")));
    // A handle also keeps the directory locked.
    let log = store.log(GROUP);
    drop(store);
    assert!(matches!(
        open_error(dir.path(), &identity()),
        OpenError::Locked { .. }
    ));
    drop(log);
    open(dir.path());
}

#[test]
fn space_is_low_below_the_reserve() {
    let dir = tempfile::tempdir().expect("dir");
    let free = open(dir.path()).space().expect("space").free;
    for (reserve, low, critical) in [(free * 2, true, false), (free * 8, true, true)] {
        let options = StoreOptions {
            reserve_bytes: reserve,
            ..small()
        };
        let store = NodeStore::open(dir.path(), &identity(), options).expect("open");
        let space = store.space().expect("space");
        assert_eq!(
            (space.low, space.critical),
            (low, critical),
            "{space:?} of {reserve}"
        );
    }
    let options = StoreOptions {
        reserve_bytes: 4 << 20,
        ..small()
    };
    let store = NodeStore::open(dir.path(), &identity(), options).expect("open");
    assert!(!store.space().expect("space").low);
    assert_eq!(
        fs::metadata(dir.path().join("BALLAST"))
            .expect("ballast")
            .len(),
        1 << 20
    );
}

#[test]
fn unflushed_data_counts_as_used_while_space_is_scarce() {
    let dir = tempfile::tempdir().expect("dir");
    let options = StoreOptions {
        // Every disk is scarce with this reserve.
        reserve_bytes: 1 << 60,
        log_memory_bytes: 64 << 20,
        state_memory_bytes: 64 << 20,
        ..small()
    };
    let store = NodeStore::open(dir.path(), &identity(), options).expect("open");
    let state = store.state(GROUP).expect("state");
    let unflushed_mib = || {
        let space = store.space().expect("space");
        (space.free - space.usable) >> 20
    };
    assert_eq!(unflushed_mib(), 0);
    append(&store.log(GROUP), 0..1, 1 << 20);
    assert_eq!(unflushed_mib(), 1);
    let row = Mutation::Put {
        key: key::start(GROUP, Table::Fence).freeze(),
        value: vec![1_u8; 2 << 20].into(),
    };
    state.write(&[row]).expect("written");
    assert_eq!(unflushed_mib(), 3);
    state.flush().expect("flushed");
    assert_eq!(unflushed_mib(), 1);
}

#[test]
fn mounted_scarce_disk_flushes_a_state_only_if_it_fits() {
    super::damage::on_small_disk(|dir| {
        let options = StoreOptions {
            reserve_bytes: 8 << 20,
            state_memory_bytes: 64 << 20,
            ..small()
        };
        let store = NodeStore::open(&dir.join("data"), &identity(), options).expect("open");
        let state = store.state(GROUP).expect("state");
        assert!(store.states_to_flush().is_empty());
        let row = Mutation::Put {
            key: key::start(GROUP, Table::Fence).freeze(),
            value: vec![1_u8; 4 << 20].into(),
        };
        state.write(&[row]).expect("written");
        assert_eq!(store.states_to_flush().len(), 1);
        let free = store.space().expect("space").free as usize;
        fs::write(dir.join("other"), vec![1; free - (4 << 20)]).expect("fill");
        assert!(store.space().expect("space").critical);
        assert!(store.states_to_flush().is_empty());
    });
}

#[test]
fn mounted_critical_disk_gets_the_space_of_the_wal_without_a_restart() {
    super::damage::on_small_disk(|dir| {
        let (data, other) = (dir.join("data"), dir.join("other"));
        let options = StoreOptions {
            reserve_bytes: 8 << 20,
            ..small()
        };
        let store = NodeStore::open(&data, &identity(), options.clone()).expect("open");
        let log = store.log(GROUP);
        // The second entry starts a new WAL file and a flush. Then RocksDB keeps the first file for reuse.
        append(&log, 0..1, 3 << 20);
        append(&log, 1..2, 100);
        while store.stats().log_memory_bytes > 1 << 20 {
            std::thread::yield_now();
        }
        let space = || store.space().expect("space");
        fs::write(&other, vec![1; space().usable as usize - (1 << 20)]).expect("fill");
        assert!(space().critical);
        store.shrink_log().expect("shrunk");
        assert!(!space().critical, "{:?}", space());
        assert!(data.join("BALLAST").exists());

        fs::write(dir.join("rest"), vec![1; 24 << 20]).expect_err("full");
        store.shrink_log().expect("nothing to do");
        sync(|done| log.save_vote("later".into(), done)).expect("the WAL has room for a vote");

        // RocksDB reuses the emptied files.
        fs::remove_file(dir.join("rest")).expect("free");
        fs::remove_file(&other).expect("free");
        for index in 2..30 {
            append(&log, index..index + 1, 100_000);
        }
        drop(log);
        drop(store);
        let store = NodeStore::open(&data, &identity(), options).expect("opens");
        assert_eq!(read_all(&store.log(GROUP), 0).len(), 30);
    });
}

#[test]
fn shrinking_log_frees_the_wal_files_that_a_vote_keeps_in_use() {
    let dir = tempfile::tempdir().expect("dir");
    let options = StoreOptions {
        log_memory_bytes: 64 << 20,
        wal_bytes_max: 64 << 20,
        ..small()
    };
    let store = NodeStore::open(dir.path(), &identity(), options).expect("open");
    let log = store.log(GROUP);
    sync(|done| log.save_vote("vote".into(), done)).expect("vote");
    for index in 0..18 {
        append(&log, index..index + 1, 1 << 20);
    }
    let wal_mib = || files(&dir.path().join("log"), "log").values().sum::<u64>() >> 20;
    assert_eq!(wal_mib(), 18);
    store.shrink_log().expect("shrunk");
    assert_eq!(wal_mib(), 0);
    append(&log, 18..19, 100);
    drop((log, store));
    let log = open(dir.path()).log(GROUP);
    assert_eq!(read_all(&log, 0).len(), 19);
    assert_eq!(log.read_vote().expect("vote"), Some("vote".into()));
}

#[test]
fn ballast_gets_its_size_after_a_crash_and_with_another_reserve() {
    let dir = tempfile::tempdir().expect("dir");
    drop(open(dir.path()));
    let ballast = dir.path().join("BALLAST");
    // Like a crash before the space was allocated.
    fs::write(&ballast, "").expect("emptied");
    for reserve_bytes in [4 << 20, 8 << 20, 1 << 20] {
        let options = StoreOptions {
            reserve_bytes,
            ..small()
        };
        let _store = NodeStore::open(dir.path(), &identity(), options).expect("open");
        let size = fs::metadata(&ballast).expect("ballast").len();
        assert_eq!(size, reserve_bytes / 4);
    }
}

#[test]
fn unfinished_directory_is_rejected_until_it_is_complete() {
    let root = tempfile::tempdir().expect("dir");
    let dir = root.path().join("data");
    let begin = || UnfinishedDirectory::begin(&dir);
    let unfinished = begin().expect("a missing directory");
    let store = unfinished.create_store(&identity(), small());
    let store = store.expect("a store");
    append(&store.log(GROUP), 0..3, 1);
    let id = store.id();
    drop(store);
    let error = open_error(&dir, &identity());
    assert!(matches!(error, OpenError::NotOurs { .. }), "{error}");
    let folder = unfinished.folder();
    drop(unfinished);
    // A process that is killed leaves its files.
    fs::create_dir_all(folder.join("data")).expect("created");
    let unfinished = begin().expect("the rest of an interrupted attempt");
    assert_eq!(fs::read_dir(unfinished.folder()).expect("list").count(), 0);
    drop(unfinished);
    assert_eq!(fs::read_dir(&dir).expect("list").count(), 0);

    let unfinished = begin().expect("an empty directory");
    let identity = identity();
    let store = unfinished.create_store(&identity, small());
    append(&store.expect("a store").log(GROUP), 0..3, 1);
    unfinished.finish().expect("complete");
    assert!(!dir.join("unfinished").exists());
    let store = open(&dir);
    assert_eq!(store.id(), identity.directory);
    assert_ne!(store.id(), id);
    assert_eq!(store.log(GROUP).last_index(), Some(2));
    drop(store);
    let error = begin().map(drop).expect_err("it has data");
    assert!(matches!(error, OpenError::NotEmpty { .. }), "{error}");
}

#[test]
fn second_attempt_to_fill_a_directory_leaves_a_running_one_alone() {
    let dir = tempfile::tempdir().expect("dir");
    let first = UnfinishedDirectory::begin(dir.path()).expect("an empty directory");
    let file = first.folder().join("fetched");
    fs::write(&file, "rows").expect("written");
    let second = UnfinishedDirectory::begin(dir.path());
    let error = second.map(drop).expect_err("the first one runs");
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    assert!(file.exists());
}

#[test]
fn store_stops_when_its_directory_is_deleted() {
    for deleted in ["IDENTITY", "log/CURRENT"] {
        let dir = tempfile::tempdir().expect("temporary directory");
        let store = open(dir.path());
        store.space().expect("the directory is complete");
        std::fs::remove_file(dir.path().join(deleted)).expect("deleted");
        assert!(matches!(store.space(), Err(StoreError::Stopped)));
        let why = store.stopped().expect("it has stopped");
        assert!(why.contains(deleted), "{why}");
    }
}

/// Returns the contents of all files below a folder.
fn contents(dir: &std::path::Path) -> std::collections::BTreeMap<std::path::PathBuf, Vec<u8>> {
    let mut all = std::collections::BTreeMap::new();
    for entry in std::fs::read_dir(dir).expect("a folder") {
        let path = entry.expect("an entry").path();
        match std::fs::read(&path) {
            Ok(bytes) => drop(all.insert(path, bytes)),
            Err(_) => all.extend(contents(&path)),
        }
    }
    all
}

#[test]
fn store_stops_and_leaves_a_directory_alone_that_takes_the_place_of_its_own() {
    let root = tempfile::tempdir().expect("temporary directory");
    let [real, dir, covered] = ["real", "data", "covered"].map(|name| root.path().join(name));
    let group = PartitionId(1);
    // Each start gives the files new numbers.
    for _ in 0..2 {
        open(&real).state(group).expect("a state");
    }
    let store = open(&dir);
    let state = store.state(group).expect("a state");
    // For the paths, this is the same as a mount.
    std::fs::rename(&dir, &covered).expect("moved");
    std::fs::rename(&real, &dir).expect("moved");
    let before = contents(&dir);
    store.shrink_log().expect_err("the store stops");
    let why = store.stopped().expect("it has stopped").to_owned();
    drop((state, store));
    assert!(contents(&dir) == before);
    assert!(why.contains("another directory"), "{why}");
    open(&dir).state(group).expect("the real state");
}

#[test]
fn unreadable_data_directory_fails_the_check() {
    let root = tempfile::tempdir().expect("dir");
    let dir = root.path().join("data");
    crate::identity().check(&dir).expect("a missing directory");
    // Even root cannot follow a link to itself.
    std::os::unix::fs::symlink("data", &dir).expect("link");
    let error = crate::identity().check(&dir).expect_err("unreadable");
    assert!(error.to_string().contains("look at"), "{error}");
}

#[test]
fn no_new_log_is_created_beside_unreadable_states() {
    let root = tempfile::tempdir().expect("dir");
    let (old, dir) = (root.path().join("old"), root.path().join("data"));
    drop(crate::open(&old));
    std::fs::create_dir(&dir).expect("created");
    std::fs::copy(old.join("IDENTITY"), dir.join("IDENTITY")).expect("copied");
    std::os::unix::fs::symlink("state", dir.join("state")).expect("link");
    let opened = tidemill_store::NodeStore::open(&dir, &crate::identity(), crate::small());
    let error = opened.err().expect("unreadable");
    assert!(error.to_string().contains("data/state"), "{error}");
    assert!(!dir.join("log/CURRENT").exists());
}
