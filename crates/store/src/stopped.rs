//! Copies the data directory of a stopped node. Opening a store changes its files, and can even drop the rest of a damaged log.

use std::{fs, path::Path};

use crate::{
    StoreError, file,
    identity::{self, STATES},
    local_replica, log,
    pinned::PinnedFolder,
};

/// Copies the identity, the log and the states from the data directory `from` to the new directory `to`. Only reads `from`, so its
/// disk may be read-only. Table files become hard links if both are on one file system. Waits for the disk.
///
/// # Errors
/// [`StoreError::Io`] if a node uses `from`, or a file cannot be copied.
pub fn copy_stopped(from: &Path, to: &Path) -> Result<(), StoreError> {
    let _locked = PinnedFolder::open(&from.join(log::FOLDER))?;
    file::create_dir(to)?;
    let parts = [
        identity::FILE,
        log::FOLDER,
        log::MARK,
        STATES,
        local_replica::FOLDER,
    ];
    for name in parts {
        if file::exists(&from.join(name))? {
            copy(&from.join(name), &to.join(name))?;
        }
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> Result<(), StoreError> {
    let failed = |error| StoreError::path("copy", from, &error);
    if from.is_dir() {
        file::create_dir(to)?;
        for entry in fs::read_dir(from).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
        return Ok(());
    }
    // Only table files never change.
    let is_table = from.extension().is_some_and(|ending| ending == "sst");
    if !is_table || fs::hard_link(from, to).is_err() {
        fs::copy(from, to).map_err(failed)?;
    }
    Ok(())
}
