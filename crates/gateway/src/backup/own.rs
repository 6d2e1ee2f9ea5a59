//! The copy of a replica on this node.

use std::{
    collections::HashMap,
    io::{self, SeekFrom},
};

use bytes::Bytes;
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, invalid},
};
use tidemill_proto::v1::{BackupFile, Head};
use tidemill_replica::StateCopy;
use tidemill_steps::Node;
use tidemill_types::{ErrorClass, PartitionId};
use tokio::{
    fs::File,
    io::{AsyncReadExt as _, AsyncSeekExt as _},
};

use crate::journal::head_of;

/// Maximum size of a part of a file.
const PART_BYTES: u64 = 1024 * 1024;

/// The files of one partition. They stay until this value is dropped, also if the replica leaves the node.
pub(super) struct OwnCopy {
    partition: PartitionId,
    state: StateCopy,
    /// The lengths of the files, by name. Empty until the copy is complete.
    lengths: HashMap<String, u64>,
}

impl OwnCopy {
    /// Waits until the replica has applied the log up to `index`, and copies it. Also returns the end of the journal before
    /// the copy was made. The caller must limit the time.
    pub async fn make(
        node: &Node,
        partition: PartitionId,
        index: u64,
    ) -> CheckResult<(Head, Self)> {
        let stopped = || {
            let what = if node.replica.has_plan() {
                "has stopped on this node, or has left it"
            } else {
                "has stopped on this node: use another --endpoint"
            };
            AskError::Unavailable(format!("partition {partition} {what}"))
        };
        let group = node.replica.settled_group(partition);
        let group = group.filter(|group| group.fault().is_none());
        let group = group.ok_or_else(stopped)?;
        let mut progress = group.applied_changes();
        let has_caught_up = tokio::select! {
            reached = progress.wait_for(|applied| *applied >= index) => reached.is_ok(),
            () = group.closed() => false,
        };
        if !has_caught_up {
            return Err(stopped());
        }
        let head = head_of(&group)?;
        let state = StateCopy::of(&group, &node.config.data_dir).await;
        let state = state.map_err(|error| {
            AskError::Unavailable(format!("partition {partition} cannot be copied: {error}"))
        })?;
        let copy = Self {
            partition,
            state,
            lengths: HashMap::new(),
        };
        Ok((head, copy))
    }

    /// Verifies the copy, and lists its files. Until then, the copy keeps the replica's state open.
    pub async fn complete(&mut self) -> CheckResult<Vec<BackupFile>> {
        let listed = self.state.complete().await.map_err(|error| {
            let why = format!("partition {} cannot be copied: {error}", self.partition);
            if error.class() == ErrorClass::Corrupt {
                AskError::Corrupt(why)
            } else {
                AskError::Unavailable(why)
            }
        })?;
        let lengths = listed
            .files
            .iter()
            .map(|file| (file.name.clone(), file.len));
        self.lengths = lengths.collect();
        let files = listed.files.into_iter().map(|file| BackupFile {
            name: file.name,
            len: file.len,
            crc32c: file.crc32c,
        });
        Ok(files.collect())
    }

    /// Reads the part of a listed file that begins at `offset`.
    pub async fn read(&self, name: &str, offset: u64) -> CheckResult<Bytes> {
        // Any other name could be a path to a file outside the copy.
        let len = self.lengths.get(name).ok_or_else(unknown_file)?;
        let path = self.state.path().join(name);
        let mut part = vec![0; len.saturating_sub(offset).min(PART_BYTES) as usize];
        let read = async {
            let mut file = File::open(&path).await?;
            file.seek(SeekFrom::Start(offset)).await?;
            file.read_exact(&mut part).await
        };
        read.await.map_err(|error: io::Error| {
            AskError::Unavailable(format!("cannot read {}: {error}", path.display()))
        })?;
        Ok(part.into())
    }
}

pub(super) fn unknown_file() -> AskError {
    invalid("files", "the copy does not have all of these files")
}
