//! Visits the files of an environment. Packages may contain anything, such as folders with paths that are too long.

use std::{
    fs::{self, Metadata},
    io,
    path::{Path, PathBuf},
};

use rustix::io::Errno;

/// Maximum number of files that are counted for the size of an environment, or hashed for its digest.
const FILES_MAX: usize = 1_000_000;

/// Calls `visit` with the relative path of each readable file, folder and link. Follows no link.
pub(super) fn walk(
    environment: &Path,
    mut visit: impl FnMut(&Path, &Metadata) -> io::Result<()>,
) -> io::Result<()> {
    let mut folders = vec![PathBuf::new()];
    let mut files = 0;
    while let Some(folder) = folders.pop() {
        let entries = unless_damaged(fs::read_dir(environment.join(&folder)))?;
        for entry in entries.into_iter().flatten().flatten() {
            files += 1;
            if files > FILES_MAX {
                return Ok(());
            }
            let Some(file) = unless_damaged(entry.metadata())? else {
                continue;
            };
            let name = folder.join(entry.file_name());
            visit(&name, &file)?;
            if file.is_dir() {
                folders.push(name);
            }
        }
    }
    Ok(())
}

/// Returns `None` for an unreadable file. A lack of descriptors or memory stays an error, because it says nothing about the file.
pub(super) fn unless_damaged<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM) => Err(error),
            _ => Ok(None),
        },
    }
}
