//! Ties a database to the folder that it has opened.
//!
//! RocksDB creates, replaces and deletes files by their paths. If somebody mounts a disk over the folder, or moves a copy into its
//! place, it would destroy the database there, even while it only closes. So it gets the path of a descriptor, which always
//! leads to the opened folder; see proc_pid_fd(5).

use std::{
    fs::{self, File, Metadata, TryLockError},
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use crate::StoreError;

/// The error for a folder that somebody else has locked.
pub const IN_USE: &str = "it is in use";
const DESCRIPTORS: &str = "/proc/self/fd/";

/// An open and locked folder. Drop it after everything that uses its [`path`](Self::path).
pub struct PinnedFolder {
    handle: File,
    name: PathBuf,
    path: PathBuf,
}

impl PinnedFolder {
    /// Opens and locks a folder. RocksDB's own lock comes too late: by then, it has renamed the info log of the process that
    /// uses the folder. Within one process, it only compares paths.
    pub fn open(name: &Path) -> Result<Self, StoreError> {
        let handle = File::open(name).map_err(|error| StoreError::path("open", name, &error))?;
        // Some file systems cannot lock folders. RocksDB's lock keeps other processes out there too.
        if matches!(handle.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(StoreError::Io {
                what: format!("open {}", name.display()),
                error: IN_USE.to_owned(),
            });
        }
        let pinned = PathBuf::from(format!("{DESCRIPTORS}{}", handle.as_raw_fd()));
        // A container may lack /proc.
        let path = if pinned.is_dir() { pinned } else { name.into() };
        let name = name.to_owned();
        Ok(Self { handle, name, path })
    }

    /// Returns a path that leads to this folder, whatever happens to its name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the name now leads to another folder.
    pub fn is_replaced(&self) -> bool {
        let id = |found: Metadata| (found.dev(), found.ino());
        let (own, named) = (self.handle.metadata(), fs::metadata(&self.name));
        matches!((own.map(id), named.map(id)), (Ok(own), Ok(named)) if own != named)
    }
}

impl Drop for PinnedFolder {
    fn drop(&mut self) {
        // Closing is not enough while a new child process still shares the file.
        let _ = self.handle.unlock();
    }
}

/// Replaces the paths of open descriptors in a message by the names that an operator knows.
pub fn with_names(message: &str) -> String {
    let mut parts = message.split(DESCRIPTORS);
    let mut named = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|letter: char| letter.is_ascii_digit());
        let pinned = Path::new(DESCRIPTORS).join(&part[..part.len() - rest.len()]);
        let name = fs::read_link(&pinned).unwrap_or(pinned);
        named.push_str(&name.to_string_lossy());
        named.push_str(rest);
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_names_the_folder_instead_of_its_descriptor() {
        let dir = tempfile::tempdir().expect("a folder");
        let folder = PinnedFolder::open(dir.path()).expect("opened");
        assert!(folder.path().starts_with(DESCRIPTORS));
        let message = |path: &Path| format!("cannot link {0}/1.sst to {0}", path.display());
        let name = dir.path().canonicalize().expect("a name");
        assert_eq!(with_names(&message(folder.path())), message(&name));
    }
}
