//! A missing or cut table file of a state is damage, even if nobody reads its rows.

use std::fs;

use tidemill_store::{NodeStore, StoreOptions};
use tidemill_types::ErrorClass;

use super::{
    GROUP,
    damage::{flushed, reports},
    identity, open, small,
};

#[test]
fn checkpoint_reports_a_missing_table_file_but_not_a_bad_target() {
    let dir = tempfile::tempdir().expect("dir");
    let store = open(dir.path());
    let (state, table) = flushed(&store, dir.path());
    let reported = reports(&state);
    let error = state.checkpoint(dir.path()).expect_err("it exists");
    assert_ne!(error.class(), ErrorClass::Corrupt, "{error}");
    assert!(reported.try_recv().is_err(), "no damage");

    fs::remove_file(&table).expect("remove");
    let error = state.checkpoint(&dir.path().join("checkpoint"));
    let error = error.expect_err("a file is missing");
    assert_eq!(error.class(), ErrorClass::Corrupt, "{error}");
    let what = reported.try_recv().expect("reported");
    let name = table.file_name().expect("name").to_string_lossy();
    assert!(what.contains(&*name), "{what}");
    assert_eq!(store.stopped(), None);
}

#[test]
fn state_does_not_open_with_a_missing_or_cut_table_file() {
    let dir = tempfile::tempdir().expect("dir");
    let (_, table) = flushed(&open(dir.path()), dir.path());
    let bytes = fs::read(&table).expect("read");
    let open_state = || {
        // With such a low limit, RocksDB itself opens hardly any file at the start.
        let options = StoreOptions {
            open_files_max: 20,
            ..small()
        };
        let store = NodeStore::open(dir.path(), &identity(), options).expect("open");
        store.state(GROUP).map(drop)
    };
    fs::write(&table, &bytes[..bytes.len() / 2]).expect("cut");
    assert_eq!(open_state().expect_err("cut").class(), ErrorClass::Corrupt);
    fs::remove_file(&table).expect("remove");
    assert_eq!(open_state().expect_err("gone").class(), ErrorClass::Corrupt);
    fs::write(&table, &bytes).expect("write");
    assert_eq!(open_state(), Ok(()));
}
