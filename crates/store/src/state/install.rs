//! Installs a new state and switches to it.
//!
//! The file `CURRENT_STATE` names the directory of the current state. The switch is a single step: a rename replaces
//! this file. The next start removes all directories that the file does not name.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use tidemill_types::PartitionId;

use super::{
    CheckpointFiles, checkpoint::CHECKPOINT_LIST, damage::Damage, database::StateDatabase,
};
use crate::{StoreError, StoreOptions, file, memory::SharedMemory};

const POINTER: &str = "CURRENT_STATE";

/// Opens the current state below `dir`. Creates an empty one if there is none.
pub fn open_current(
    group: PartitionId,
    dir: &Path,
    options: &StoreOptions,
    memory: &SharedMemory,
    damage: &Arc<Damage>,
) -> Result<StateDatabase, StoreError> {
    file::create_dir(dir)?;
    let current = current_number(dir)?;
    let number = current.unwrap_or_default();
    if current.is_none() && has_tables(dir)? {
        return Err(StoreError::corrupt(format!(
            "{} is missing, although the partition has data there",
            dir.join(POINTER).display()
        )));
    }
    // If the pointer is wrong, one of the other directories is the only copy of the state.
    let named = path_of(dir, number).join("CURRENT");
    if current.is_some() && !file::exists(&named)? {
        return Err(StoreError::corrupt(format!(
            "{} is missing, or {} is wrong",
            named.display(),
            dir.join(POINTER).display()
        )));
    }
    remove_others(dir, current)?;
    let database = StateDatabase::open(
        group,
        path_of(dir, number),
        current.is_none(),
        options,
        memory,
        damage,
    )?;
    if current.is_none() {
        switch(dir, &database)?;
    }
    Ok(database)
}

/// Creates a state from the checkpoint in `from`. It is not current yet.
pub fn prepare(
    group: PartitionId,
    dir: &Path,
    from: &Path,
    options: &StoreOptions,
    memory: &SharedMemory,
    damage: &Arc<Damage>,
) -> Result<StateDatabase, StoreError> {
    let files = CheckpointFiles::read(from)?;
    files.verify(from)?;
    let current = current_number(dir)?;
    // The next number may be in use: a view may keep the directory of a replaced state.
    let mut number = current.unwrap_or_default() + 1;
    while file::exists(&path_of(dir, number))? {
        number += 1;
    }
    let path = path_of(dir, number);
    let filled = fill(&files, from, &path)
        .and_then(|()| StateDatabase::open(group, path.clone(), false, options, memory, damage));
    // In tests, a failure stands for a crash, which cleans up nothing. The next start also removes the directory.
    if filled.is_err() && !cfg!(test) {
        let _ = fs::remove_dir_all(&path);
    }
    filled
}

fn fill(files: &CheckpointFiles, from: &Path, to: &Path) -> Result<(), StoreError> {
    fault("create directory")?;
    file::create_dir(to)?;
    for listed in &files.files {
        if listed.name == CHECKPOINT_LIST {
            continue;
        }
        fault("copy file")?;
        let (source, target) = (from.join(&listed.name), to.join(&listed.name));
        // Table files never change, so the checkpoint and the new state can share them. RocksDB appends to the other
        // files, so they are copied.
        if !is_table(&source) || fs::hard_link(&source, &target).is_err() {
            fs::copy(&source, &target)
                .map_err(|error| StoreError::path("copy to", &target, &error))?;
        }
        file::sync_file(&target)?;
    }
    fault("sync directory")?;
    file::sync_dir(to)
}

/// Makes `database` the current state.
pub fn switch(dir: &Path, database: &StateDatabase) -> Result<(), StoreError> {
    fault("switch")?;
    let name = database
        .dir()
        .file_name()
        .and_then(|name| name.to_str())
        .ok_or_else(|| StoreError::corrupt("a state directory without a name"))?;
    file::replace(&dir.join(POINTER), format!("{name}\n").as_bytes())?;
    fault("switched")
}

fn current_number(dir: &Path) -> Result<Option<u64>, StoreError> {
    let path = dir.join(POINTER);
    let Some(bytes) = file::read(&path)? else {
        return Ok(None);
    };
    let number = std::str::from_utf8(&bytes)
        .ok()
        .and_then(|text| text.trim_end().parse().ok());
    number
        .map(Some)
        .ok_or_else(|| StoreError::corrupt(format!("{} does not name a state", path.display())))
}

fn path_of(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:08}"))
}

fn is_table(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "sst")
}

/// Returns true if a state below `dir` has stored rows. A first start that was interrupted leaves none.
fn has_tables(dir: &Path) -> Result<bool, StoreError> {
    let failed = |error: io::Error| StoreError::path("read", dir, &error);
    for state in fs::read_dir(dir).map_err(failed)? {
        let state = state.map_err(failed)?.path();
        if !file::metadata(&state)?.is_some_and(|found| found.is_dir()) {
            continue;
        }
        let failed = |error: io::Error| StoreError::path("read", &state, &error);
        for entry in fs::read_dir(&state).map_err(failed)? {
            if is_table(&entry.map_err(failed)?.path()) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Removes the directories of interrupted installs and of replaced states.
fn remove_others(dir: &Path, current: Option<u64>) -> Result<(), StoreError> {
    let failed = |error: io::Error| StoreError::path("clean up", dir, &error);
    let keep = current.map(|number| path_of(dir, number));
    for entry in fs::read_dir(dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let is_state = path
            .file_name()
            .and_then(|name| name.to_str())
            .is_some_and(|name| name.bytes().all(|byte| byte.is_ascii_digit()));
        if is_state && Some(&path) != keep.as_ref() {
            fs::remove_dir_all(&path).map_err(failed)?;
        }
    }
    Ok(())
}

#[cfg(not(test))]
#[expect(clippy::unnecessary_wraps, reason = "tests make it fail")]
fn fault(_before: &str) -> Result<(), StoreError> {
    Ok(())
}

#[cfg(test)]
pub use faults::{fail_at, fault};

/// Lets a test interrupt an install at a given step. Like a crash, this leaves all files as they are.
#[cfg(test)]
mod faults {
    use std::cell::Cell;

    use crate::StoreError;

    thread_local!(static STEPS_LEFT: Cell<Option<u32>> = const { Cell::new(None) });

    pub fn fail_at(step: Option<u32>) {
        STEPS_LEFT.set(step);
    }

    pub fn fault(before: &str) -> Result<(), StoreError> {
        match STEPS_LEFT.get() {
            Some(0) => Err(StoreError::Io {
                what: format!("before {before}"),
                error: "fault of a test".to_owned(),
            }),
            Some(left) => {
                STEPS_LEFT.set(Some(left - 1));
                Ok(())
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock, Weak};

    use bytes::Bytes;
    use tidemill_rows::{Key, Mutation};
    use tidemill_types::PartitionId;

    use super::*;
    use crate::{OnFailStop, StateStore, state::StateShared, stats::Counters, stop::FailStop};

    fn open(dir: &Path) -> StateStore {
        try_open(dir).expect("open")
    }

    fn try_open(dir: &Path) -> Result<StateStore, StoreError> {
        open_with(dir, None)
    }

    fn open_with(dir: &Path, on_stop: Option<OnFailStop>) -> Result<StateStore, StoreError> {
        let options = StoreOptions::default();
        let memory = SharedMemory::new(&options).expect("memory");
        StateStore::open(
            PartitionId(1),
            dir.to_owned(),
            &options,
            &memory,
            Arc::new(FailStop::new(on_stop)),
            Arc::new(Counters::default()),
        )
    }

    fn write(state: &StateStore, value: &'static [u8]) {
        let (key, value) = (Key::from(b"key"), Bytes::from_static(value));
        state.write(&[Mutation::Put { key, value }]).expect("write");
        state.flush().expect("flush");
    }

    #[test]
    fn state_with_a_missing_or_wrong_pointer_is_damaged_and_stays() {
        let dir = tempfile::tempdir().expect("dir");
        let pointer = dir.path().join(POINTER);
        drop(open(dir.path()));
        // Like a crash during the first start.
        fs::remove_file(&pointer).expect("remove");
        write(&open(dir.path()), b"kept");

        let name = fs::read(&pointer).expect("read");
        fs::remove_file(&pointer).expect("remove");
        let error = try_open(dir.path()).err().expect("damaged");
        assert!(error.to_string().contains(POINTER), "{error}");
        fs::write(&pointer, "00000001\n").expect("write");
        let error = try_open(dir.path()).err().expect("damaged");
        assert!(error.to_string().contains(POINTER), "{error}");
        fs::write(&pointer, name).expect("write");
        let kept = open(dir.path()).get(b"key");
        assert_eq!(kept, Ok(Some(Bytes::from_static(b"kept"))));
    }

    #[test]
    fn unreadable_state_or_mark_of_damage_does_not_count_as_missing() {
        for name in ["00000000", "DAMAGED"] {
            let dir = tempfile::tempdir().expect("dir");
            if name == "DAMAGED" {
                drop(open(dir.path()));
            }
            // Even root cannot follow a link to itself.
            let path = dir.path().join(name);
            std::os::unix::fs::symlink(name, &path).expect("link");
            let error = try_open(dir.path()).err().expect("unreadable");
            assert!(error.to_string().contains(name), "{error}");
            assert!(path.is_symlink(), "{name} was deleted");
        }
    }

    #[test]
    fn state_is_not_locked_during_the_switch() {
        let dir = tempfile::tempdir().expect("dir");
        let shared = Arc::new(OnceLock::<Weak<StateShared>>::new());
        let was_free = Arc::new(OnceLock::<bool>::new());
        // Only a failed switch stops the store, so this runs at the place of the switch.
        let on_stop: OnFailStop = Arc::new({
            let (shared, was_free) = (Arc::clone(&shared), Arc::clone(&was_free));
            move |_: &str| {
                let shared = shared.get().and_then(Weak::upgrade).expect("open");
                let is_free = shared.current.try_read().is_ok();
                was_free.set(is_free).expect("the first stop");
            }
        });
        let state = open_with(&dir.path().join("state"), Some(on_stop)).expect("open");
        shared.get_or_init(|| Arc::downgrade(&state.shared));
        let checkpoint = dir.path().join("checkpoint");
        write(&state, b"new");
        state.checkpoint(&checkpoint).expect("checkpoint");
        for step in 0.. {
            fail_at(Some(step));
            let installed = state.install(&checkpoint);
            fail_at(None);
            if installed.is_ok() || was_free.get().is_some() {
                break;
            }
        }
        assert_eq!(was_free.get(), Some(&true));
    }

    #[test]
    fn crash_during_install_leaves_the_old_or_the_new_state() {
        let dir = tempfile::tempdir().expect("dir");
        let (data, checkpoint) = (dir.path().join("state"), dir.path().join("checkpoint"));
        let state = open(&data);
        write(&state, b"new");
        state.checkpoint(&checkpoint).expect("checkpoint");
        write(&state, b"old");
        drop(state);
        let (mut olds, mut news) = (0, 0);
        for step in 0.. {
            let state = open(&data);
            assert_eq!(state.get(b"key"), Ok(Some(Bytes::from_static(b"old"))));
            fail_at(Some(step));
            let installed = state.install(&checkpoint);
            fail_at(None);
            drop(state);
            let state = open(&data);
            let found = state.get(b"key").expect("read");
            let found = found.expect("the old or the new row");
            state.verify().expect("whole");
            let states = fs::read_dir(&data).expect("list").count() - 1;
            assert_eq!(states, 1, "the other state is removed");
            match (&installed, &*found) {
                (Err(_), b"old") => olds += 1,
                (_, b"new") => news += 1,
                other => panic!("step {step}: {other:?}"),
            }
            write(&state, b"old");
            if installed.is_ok() {
                break;
            }
        }
        // The steps are: create the directory, copy each file, sync, switch. Before the rename, the old state is
        // current; after it, the new one.
        assert!(olds >= 6, "{olds} steps with the old state");
        assert_eq!(news, 2, "the step after the switch, and the whole install");
    }
}
