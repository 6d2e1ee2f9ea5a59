//! Snapshots: the files of a checkpoint, created when another node needs them.
//!
//! A snapshot is announced with the last entry that was applied when the state was flushed. Its files are created later
//! and may contain further entries. This is safe, because all applied entries are committed: the receiver only has more
//! than openraft expects, and skips those entries. If the files of every snapshot were kept instead, deleted rows would
//! stay on disk.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use tidemill_rows::journal::{JournalHead, journal_key};
use tidemill_store::{
    CheckpointFiles, StateStore, StoreError, first_in_checkpoint, verify_checkpoint,
};
use tidemill_types::PartitionId;
use tokio::{runtime::Handle, sync::Mutex};

use crate::{history, log::io_error, platform::run_blocking};

/// The source of a snapshot's data.
pub(crate) enum SnapshotSource {
    /// The current state of this node.
    Live {
        /// The state to copy.
        state: StateStore,
        /// The node's data directory, in which the checkpoint is created.
        dir: Arc<Path>,
    },
    /// Files that were received from another node.
    Received(SnapshotDir),
}

impl SnapshotSource {
    /// Creates a checkpoint of the current `state` below `dir`. Blocks.
    pub fn checkpoint(
        state: &StateStore,
        dir: &Path,
    ) -> Result<(SnapshotDir, CheckpointFiles), io::Error> {
        let made = SnapshotDir::temporary(dir);
        let files = state.checkpoint(made.path()).map_err(io_error)?;
        Ok((made, files))
    }

    /// Replaces the state `into` with this snapshot. Blocks.
    pub fn install(self, into: &StateStore) -> Result<(), io::Error> {
        match self {
            Self::Received(dir) => into.install(dir.path()).map_err(io_error),
            Self::Live { state, dir } => {
                let (made, _) = Self::checkpoint(&state, &dir)?;
                into.install(made.path()).map_err(io_error)
            }
        }
    }
}

/// A directory with a snapshot's files. It is deleted soon after this value is dropped, or else at the next start.
pub(crate) struct SnapshotDir(PathBuf);

/// Folder in the data directory in which snapshots are created and received.
const DIR: &str = "snapshots";

impl SnapshotDir {
    /// Chooses a new name below `parent`. Does not create the directory.
    pub fn temporary(parent: &Path) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let name = format!("{}-{}", std::process::id(), NEXT.fetch_add(1, Relaxed));
        Self(parent.join(DIR).join(name))
    }

    /// Deletes files that remain after a crash.
    pub fn clear(parent: &Path) -> Result<(), io::Error> {
        let dir = parent.join(DIR);
        match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => fs::create_dir_all(&dir),
        }
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns whether the journal of the snapshot contains the record `own`, or has been trimmed beyond it. Blocks.
    pub fn continues(&self, group: PartitionId, own: JournalHead) -> Result<bool, StoreError> {
        let [from, to] = [own.seq, u64::MAX].map(|seq| journal_key(group, seq));
        let first = first_in_checkpoint(&self.0, &from, &to)?;
        Ok(history::continues(own, first))
    }

    /// Verifies the checksums of all rows. Blocks.
    pub fn verify(&self) -> Result<(), StoreError> {
        verify_checkpoint(&self.0).map(drop)
    }
}

impl Drop for SnapshotDir {
    fn drop(&mut self) {
        /// Deletions take turns, so that a hanging disk blocks only one thread.
        static TURN: Mutex<()> = Mutex::const_new(());
        let dir = std::mem::take(&mut self.0);
        let Ok(runtime) = Handle::try_current() else {
            delete(&dir);
            return;
        };
        // This may be the thread of Raft, which must not wait for the disk.
        runtime.spawn(async move {
            let _turn = TURN.lock().await;
            let _ = run_blocking(move || delete(&dir)).await;
        });
    }
}

fn delete(dir: &Path) {
    if let Err(error) = fs::remove_dir_all(dir)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(dir = %dir.display(), %error, "could not delete snapshot files");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn dropped_snapshot_is_deleted_by_another_thread() {
        let parent = tempfile::tempdir().expect("temporary folder");
        let dir = SnapshotDir::temporary(parent.path());
        let path = dir.path().to_owned();
        fs::create_dir_all(&path).expect("created");
        drop(dir);
        assert!(path.exists());
        while path.exists() {
            tokio::task::yield_now().await;
        }
    }
}
