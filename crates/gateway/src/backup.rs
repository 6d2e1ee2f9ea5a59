//! `BackupService`: sends the files of a copy that this node makes of all partitions.
//!
//! The files go from the disk to the network in small parts, so a backup of any size needs little memory. If the caller
//! is slow, the node waits. It keeps the copy until the stream ends.

mod copy;

use std::{collections::HashMap, io, path::Path, time::Duration};

use tidemill_leader::{actor::AskError, checks::invalid};
use tidemill_proto::{
    stream::Inbound,
    v1::{
        BackupFile, BackupPartition, BackupStart, ReadBackupRequest, ReadBackupResponse,
        read_backup_response::Part,
    },
};
use tidemill_steps::Node;
use tidemill_store::{CheckpointFile, FORMAT};
use tidemill_types::ErrorClass;
use tokio::{fs::File, io::AsyncReadExt as _, sync::mpsc, time::interval};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use self::copy::{CopiedPartition, copy_all};
use super::{Caller, parts};

/// Size of the parts of a file.
const PART_BYTES: usize = 256 * 1024;
/// Number of parts that are read from the disk before the caller needs them.
const PARTS_AHEAD: usize = 2;
/// Interval between two looks at the free disk space.
const SPACE_INTERVAL: Duration = Duration::from_secs(5);

type Reading = ReceiverStream<Result<ReadBackupResponse, Status>>;
type Sender = mpsc::Sender<Result<ReadBackupResponse, Status>>;

/// `ReadBackup`.
pub(super) async fn read(
    caller: Caller,
    requests: Inbound<ReadBackupRequest>,
) -> Result<Reading, Status> {
    let (sender, receiver) = mpsc::channel(PARTS_AHEAD);
    tokio::spawn(async move {
        let gone = sender.clone();
        let ended = tokio::select! {
            ended = send(&caller, requests, &sender) => ended,
            () = gone.closed() => Err(caller_gone()),
            () = disk_low(&caller.gateway.node) => {
                let why = "the disk of this node is nearly full, so it cannot keep the copy any longer";
                Err(AskError::Unavailable(why.into()).into())
            }
            () = caller.gateway.node.shutdown.cancelled() => {
                Err(AskError::Unavailable("the node is shutting down".into()).into())
            }
        };
        let actor = &caller.scope.actor;
        match ended {
            Ok(bytes) => {
                caller.gateway.node.metrics.backups_sent.add(1);
                tracing::info!(%actor, bytes, "sent a backup");
            }
            Err(status) => {
                let error = status.message();
                tracing::warn!(%actor, error, "a backup has ended early");
                // The caller may be gone.
                let _ = sender.send(Err(status)).await;
            }
        }
    });
    Ok(ReceiverStream::new(receiver))
}

/// Copies all partitions, describes the copies and sends the requested files. Returns the number of bytes in them.
async fn send(
    caller: &Caller,
    mut requests: Inbound<ReadBackupRequest>,
    sender: &Sender,
) -> Result<u64, Status> {
    let node = &caller.gateway.node;
    let why = "this node is making another backup: end that command if it hangs, or name another node with --endpoint";
    let busy = || AskError::Unavailable(why.into());
    let _only = caller.gateway.backup.try_lock().map_err(|_| busy())?;
    // The caller gets the data of all tenants, so an auditor must see that.
    parts::record_backup(caller).await?;

    let mut copies = copy_all(node).await?;
    send_part(sender, Part::Backup(start(node))).await?;
    let mut known = HashMap::new();
    for copy in &mut copies {
        let files = complete(copy).await?;
        for file in &files {
            let (name, path) = (file.name.clone(), copy.state.path().join(&file.name));
            known.insert((copy.head.partition, name), (path, file.len));
        }
        let partition = BackupPartition {
            head: Some(copy.head.clone()),
            files: files.iter().map(message).collect(),
        };
        send_part(sender, Part::Partition(partition)).await?;
    }
    let wanted = requests.message().await?.ok_or_else(caller_gone)?;
    let mut bytes = 0;
    for file in wanted.files {
        let Some((path, len)) = known.get(&(file.partition, file.name)) else {
            return Err(invalid("files", "the copy does not have all of these files").into());
        };
        send_file(path, *len, sender).await?;
        bytes += len;
    }
    Ok(bytes)
}

fn start(node: &Node) -> BackupStart {
    BackupStart {
        cluster: node.config.cluster_name.clone(),
        node_id: node.config.node_id.0,
        directory: node.replica.directory_id().0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        format: FORMAT,
        partitions: node.partition_count().into(),
        level: node.replica.level(),
        now: Some(tidemill_proto::convert::timestamp((node.clock)())),
    }
}

fn message(file: &CheckpointFile) -> BackupFile {
    BackupFile {
        name: file.name.clone(),
        len: file.len,
        crc32c: file.crc32c,
    }
}

async fn complete(copy: &mut CopiedPartition) -> Result<Vec<CheckpointFile>, AskError> {
    let partition = copy.head.partition;
    let files = copy.state.complete().await.map_err(|error| {
        let why = format!("partition {partition} cannot be copied: {error}");
        if error.class() == ErrorClass::Corrupt {
            AskError::Corrupt(why)
        } else {
            AskError::Unavailable(why)
        }
    })?;
    Ok(files.files)
}

/// Returns when the disk is nearly full. While the copy exists, the files in it cannot be deleted. A caller may read
/// slowly, or not at all.
async fn disk_low(node: &Node) {
    let mut ticks = interval(SPACE_INTERVAL);
    loop {
        ticks.tick().await;
        if node.replica.space().is_some_and(|space| space.low) {
            return;
        }
    }
}

async fn send_file(path: &Path, len: u64, sender: &Sender) -> Result<(), Status> {
    let unreadable = |error: io::Error| {
        AskError::Unavailable(format!("cannot read {}: {error}", path.display()))
    };
    let mut file = File::open(path).await.map_err(unreadable)?;
    let mut left = len;
    while left > 0 {
        let size = left.min(PART_BYTES as u64);
        let mut part = Vec::with_capacity(PART_BYTES);
        let read = (&mut file).take(size).read_to_end(&mut part).await;
        if read.map_err(unreadable)? as u64 != size {
            return Err(unreadable(io::ErrorKind::UnexpectedEof.into()).into());
        }
        left -= size;
        send_part(sender, Part::Bytes(part.into())).await?;
    }
    Ok(())
}

async fn send_part(sender: &Sender, part: Part) -> Result<(), Status> {
    let response = ReadBackupResponse { part: Some(part) };
    let sent = sender.send(Ok(response)).await;
    sent.map_err(|_| caller_gone())
}

fn caller_gone() -> Status {
    Status::cancelled("the caller is gone")
}
