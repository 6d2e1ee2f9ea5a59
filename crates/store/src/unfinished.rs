//! A new data directory that gets its content from somewhere else, such as a backup.
//!
//! Everything is written into a folder of the new directory, and moves to its place at the end. `IDENTITY` moves last.
//! Without it, no node accepts a directory that has other files. So a node never starts with half of a backup.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use crate::{NodeStore, OpenError, StoreError, StoreIdentity, StoreOptions, file, identity};

/// Name of the folder for everything that is not complete yet.
const FOLDER: &str = "unfinished";
/// The folder below it that becomes the content of the data directory.
const DATA: &str = "data";

/// A data directory that no node can use before [`Self::finish`]. If it is dropped earlier, it removes what it has
/// written.
pub struct UnfinishedDirectory {
    dir: PathBuf,
    /// Keeps the directory locked. A second attempt would delete the files of this one, or mix its own with them.
    lock: File,
}

impl UnfinishedDirectory {
    /// Begins to fill the data directory `dir`, which must be missing or empty. Removes the rest of an earlier attempt
    /// that was interrupted.
    ///
    /// # Errors
    /// [`OpenError::NotEmpty`] if the directory has other files, [`OpenError::Locked`] if another attempt still runs.
    pub fn begin(dir: &Path) -> Result<Self, OpenError> {
        let failed = |error| OpenError::Store {
            dir: dir.display().to_string(),
            error,
        };
        file::create_dir(dir).map_err(failed)?;
        let lock =
            File::open(dir).map_err(|error| failed(StoreError::path("open", dir, &error)))?;
        // Other errors do not count, because some file systems cannot lock folders.
        if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(OpenError::Locked {
                dir: dir.display().to_string(),
            });
        }
        let listed = |error: io::Error| failed(StoreError::path("list", dir, &error));
        for entry in fs::read_dir(dir).map_err(listed)? {
            let name = entry.map_err(listed)?.file_name();
            if !file::is_of_mount(dir, &name) && name != FOLDER {
                return Err(OpenError::NotEmpty {
                    dir: dir.display().to_string(),
                });
            }
        }
        let unfinished = Self {
            dir: dir.to_owned(),
            lock,
        };
        clean(dir).map_err(failed)?;
        file::create_dir(&unfinished.folder()).map_err(failed)?;
        Ok(unfinished)
    }

    /// Returns a folder for temporary files. It is on the file system of the data directory, so checkpoints in it can
    /// be installed without a copy.
    #[must_use]
    pub fn folder(&self) -> PathBuf {
        self.dir.join(FOLDER)
    }

    /// Creates the store that becomes the content of the data directory. Drop it, and all handles from it, before
    /// [`Self::finish`].
    ///
    /// # Errors
    /// [`OpenError`] if it cannot be written.
    pub fn create_store(
        &self,
        identity: &StoreIdentity,
        options: StoreOptions,
    ) -> Result<NodeStore, OpenError> {
        NodeStore::open(&self.folder().join(DATA), identity, options)
    }

    /// Moves the store to its place. After that, the node can start. Waits for the disk.
    ///
    /// # Errors
    /// [`OpenError`] if a file cannot be moved.
    pub fn finish(self) -> Result<(), OpenError> {
        self.move_data().map_err(|error| OpenError::Store {
            dir: self.dir.display().to_string(),
            error,
        })
        // Dropping `self` removes the temporary files.
    }

    fn move_data(&self) -> Result<(), StoreError> {
        let data = self.folder().join(DATA);
        let listed = |error: io::Error| StoreError::path("list", &data, &error);
        let place = |name: &Path| {
            let (from, to) = (data.join(name), self.dir.join(name));
            fs::rename(from, &to).map_err(|error| StoreError::path("move to", &to, &error))
        };
        for entry in fs::read_dir(&data).map_err(listed)? {
            let name = entry.map_err(listed)?.file_name();
            if name != identity::FILE {
                place(Path::new(&name))?;
            }
        }
        file::sync_dir(&self.dir)?;
        place(Path::new(identity::FILE))?;
        file::sync_dir(&self.dir)
    }
}

impl Drop for UnfinishedDirectory {
    fn drop(&mut self) {
        if let Err(error) = clean(&self.dir) {
            tracing::warn!(%error, "could not remove temporary files");
        }
        // Closing is not enough while a new child process still shares the file.
        let _ = self.lock.unlock();
    }
}

/// Removes the temporary files of a data directory.
pub fn clean(dir: &Path) -> Result<(), StoreError> {
    let folder = dir.join(FOLDER);
    match fs::remove_dir_all(&folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StoreError::path("remove", &folder, &error))
        }
        _ => Ok(()),
    }
}
