//! The folder of a host: the runner's program, and a folder for each runner.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::Builder;

use crate::remove::remove;
use crate::watch::Place;

/// The runner is one program, so that Python can start it without any module of ours on its path.
const RUNNER: &str = concat!(
    include_str!("../../runner/convert.py"),
    include_str!("../../runner/durable.py"),
    include_str!("../../runner/run.py"),
    include_str!("../../runner/parallel.py"),
    include_str!("../../runner/descriptors.py"),
    include_str!("../../runner/main.py"),
);
/// The same for Node.js.
const NODE_RUNNER: &str = concat!(
    include_str!("../../runner/convert.cjs"),
    include_str!("../../runner/load.cjs"),
    include_str!("../../runner/steps.cjs"),
    include_str!("../../runner/main.cjs"),
);
/// Begins the names of the folders of hosts.
const PREFIX: &str = "host-";
/// The host has locked this file for as long as it lives.
const LOCK: &str = "lock";
/// Contains what is about to be deleted.
const WASTE: &str = "waste";

/// A folder that no other process uses.
pub(crate) struct Folder {
    path: Deleted,
    waste: Arc<Path>,
    keep_free: u64,
    _lock: File,
}

/// A folder that is deleted when this is dropped.
struct Deleted(PathBuf);

impl Drop for Deleted {
    fn drop(&mut self) {
        delete(&self.0);
    }
}

/// The folder of a runner, which is deleted when this is dropped.
pub(crate) struct Work {
    path: Deleted,
    waste: Arc<Path>,
    keep_free: u64,
}

impl Work {
    pub(crate) fn path(&self) -> &Path {
        &self.path.0
    }

    pub(crate) fn place(&self) -> Place {
        Place::new(self.path.0.clone(), Arc::clone(&self.waste), self.keep_free)
    }
}

impl Folder {
    /// Creates a folder in `parent`. Then a thread deletes those of hosts that were killed, however long that takes.
    pub(crate) fn create(parent: &Path, keep_free: u64) -> io::Result<Self> {
        // The sandbox starts processes in other folders.
        let hosts = parent.join("hosts");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&hosts)?;
        let hosts = fs::canonicalize(hosts)?;
        // An older release may have let code change it.
        fs::set_permissions(&hosts, Permissions::from_mode(0o700))?;
        // While somebody has this lock, no new folder exists without its own lock.
        let gate = File::create(hosts.join(LOCK))?;
        gate.lock()?;
        let mut abandoned = Vec::new();
        for entry in fs::read_dir(&hosts)? {
            let entry = entry?;
            let is_host = entry.file_name().to_string_lossy().starts_with(PREFIX);
            if is_host && let Some(lock) = lock_of_ended_host(&entry.path()) {
                abandoned.push((entry.path(), lock));
            }
        }
        let path = Deleted(private(PREFIX).tempdir_in(&hosts)?.keep());
        let lock = File::create(path.0.join(LOCK))?;
        lock.lock()?;
        drop(gate);
        fs::write(path.0.join("runner.py"), RUNNER)?;
        fs::write(path.0.join("runner.cjs"), NODE_RUNNER)?;
        let waste = path.0.join(WASTE);
        fs::create_dir(&waste)?;
        std::thread::Builder::new().spawn(move || {
            for (path, _lock) in abandoned {
                delete(&path);
            }
        })?;
        Ok(Self {
            path,
            waste: waste.into(),
            keep_free,
            _lock: lock,
        })
    }

    pub(crate) fn runner(&self) -> PathBuf {
        self.path.0.join("runner.py")
    }

    pub(crate) fn node_runner(&self) -> PathBuf {
        self.path.0.join("runner.cjs")
    }

    /// Creates a folder for a runner, which may write there.
    pub(crate) fn work(&self) -> io::Result<Work> {
        let path = private("work-").tempdir_in(&self.path.0)?.keep();
        Ok(Work {
            path: Deleted(path),
            waste: Arc::clone(&self.waste),
            keep_free: self.keep_free,
        })
    }
}

fn delete(path: &Path) {
    if let Err(error) = remove(path) {
        tracing::warn!(path = %path.display(), %error, "cannot delete temporary files of Python code");
    }
}

/// Locks the folder of a host. Returns `None` if the host still lives.
fn lock_of_ended_host(folder: &Path) -> Option<File> {
    let lock = File::create(folder.join(LOCK)).ok()?;
    lock.try_lock().ok()?;
    Some(lock)
}

/// Only the user of this process can read these folders.
fn private(prefix: &str) -> Builder<'_, '_> {
    let mut builder = Builder::new();
    builder.prefix(prefix);
    builder.permissions(Permissions::from_mode(0o700));
    builder
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn hosts(parent: &TempDir) -> usize {
        let entries = fs::read_dir(parent.path().join("hosts")).expect("a folder");
        let names = entries.map(|entry| entry.expect("an entry").file_name());
        names
            .filter(|name| name.to_string_lossy().starts_with(PREFIX))
            .count()
    }

    #[test]
    fn folder_of_a_killed_host_is_deleted_and_others_stay() {
        let parent = TempDir::new().expect("a folder");
        let first = Folder::create(parent.path(), 0).expect("a folder");
        let second = Folder::create(parent.path(), 0).expect("a folder");
        assert_eq!(hosts(&parent), 2);
        // A killed process deletes nothing, and the kernel removes its locks.
        let Folder {
            path, _lock: lock, ..
        } = first;
        let left = path.0.clone();
        std::mem::forget(path);
        drop(lock);
        let third = Folder::create(parent.path(), 0).expect("a folder");
        while left.exists() {
            std::thread::yield_now();
        }
        assert!(second.runner().exists() && third.runner().exists());
        drop((second, third));
        assert_eq!(hosts(&parent), 0);
    }
}
