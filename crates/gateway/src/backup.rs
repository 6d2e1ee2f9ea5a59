//! `BackupService`: sends the files of a copy of all partitions. Other nodes copy those that this node lacks.
//!
//! The files go from the disk to the network in small parts, so a backup of any size needs little memory. If the caller
//! is slow, the node waits. It keeps the copy until the stream ends, or the caller stalls.

mod copy;
mod leased;
mod own;
mod remote;

use std::{collections::HashMap, time::Duration};

use tidemill_leader::actor::AskError;
use tidemill_proto::{
    stream::Inbound,
    v1::{
        BackupPartition, BackupStart, ReadBackupRequest, ReadBackupResponse,
        read_backup_response::Part,
    },
};
use tidemill_steps::Node;
use tidemill_store::FORMAT;
use tidemill_types::limits::BACKUP_STALLED_MS_MAX;
use tokio::{
    sync::mpsc,
    time::{interval, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

pub(crate) use self::leased::LeasedCopies;
use self::{
    copy::{CopiedPartition, copy_all, require_leaders, require_own_replicas},
    own::unknown_file,
};
use super::{Caller, parts};

/// Number of parts that are read from the disk before the caller needs them.
const PARTS_AHEAD: usize = 2;
/// Interval between two checks of the free disk space. The caller may store the backup on this disk, at 100 MiB a second by
/// default, and must not use up the reserve between two checks.
const SPACE_INTERVAL: Duration = Duration::from_millis(100);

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
    require_leaders(node)?;
    require_own_replicas(node)?;
    // The caller gets the data of all tenants, so an auditor must see that.
    parts::record_backup(caller).await?;

    let mut copies = copy_all(&caller.gateway).await?;
    send_part(sender, Part::Backup(start(node))).await?;
    let mut known = HashMap::new();
    // The queue has room for all partitions. An incomplete copy keeps its replica open, so it must not wait for the caller.
    let (described, mut queue) = mpsc::channel(copies.len());
    let complete = async {
        for (at, copy) in copies.iter_mut().enumerate() {
            let files = copy.complete().await?;
            for file in &files {
                known.insert((copy.head.partition, file.name.clone()), (at, file.len));
            }
            let head = Some(copy.head.clone());
            let _ = described.send(BackupPartition { head, files }).await;
        }
        drop(described);
        Ok::<_, Status>(())
    };
    let describe = async {
        while let Some(partition) = queue.recv().await {
            send_part(sender, Part::Partition(partition)).await?;
        }
        Ok::<_, Status>(())
    };
    tokio::try_join!(complete, describe)?;
    let wanted = unless_stalled(requests.message()).await??;
    let wanted = wanted.ok_or_else(caller_gone)?;
    let mut bytes = 0;
    for file in wanted.files {
        let found = known.get(&(file.partition, file.name.clone()));
        let &(at, len) = found.ok_or_else(unknown_file)?;
        send_file(&copies[at], &file.name, len, sender).await?;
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
        origin: node.replica.origin().0,
        now: Some(tidemill_proto::convert::timestamp((node.clock)())),
    }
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

async fn send_file(
    copy: &CopiedPartition,
    name: &str,
    len: u64,
    sender: &Sender,
) -> Result<(), Status> {
    let mut offset = 0;
    while offset < len {
        let part = copy.read(name, offset).await?;
        if part.is_empty() {
            return Err(AskError::Unavailable(format!("the file {name} ends too early")).into());
        }
        offset += part.len() as u64;
        send_part(sender, Part::Bytes(part)).await?;
    }
    Ok(())
}

async fn send_part(sender: &Sender, part: Part) -> Result<(), Status> {
    let response = ReadBackupResponse { part: Some(part) };
    let sent = unless_stalled(sender.send(Ok(response))).await?;
    sent.map_err(|_| caller_gone())
}

/// Limits a wait for the caller. One that hangs would keep old files on the disk, and block all later backups of this node.
async fn unless_stalled<T>(wait: impl Future<Output = T>) -> Result<T, Status> {
    let time = Duration::from_millis(BACKUP_STALLED_MS_MAX);
    timeout(time, wait).await.map_err(|_| {
        let why = format!(
            "the caller has read nothing for {} minutes, so the copy is deleted: check the location of the backups, and begin again",
            time.as_secs() / 60
        );
        AskError::Unavailable(why).into()
    })
}

fn caller_gone() -> Status {
    Status::cancelled("the caller is gone")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn backup_ends_when_its_caller_reads_nothing() {
        let (sender, _unread) = mpsc::channel(1);
        let send = || send_part(&sender, Part::Bytes(Bytes::new()));
        send().await.expect("the channel has room");
        let sent = timeout(Duration::from_millis(2 * BACKUP_STALLED_MS_MAX), send()).await;
        let status = sent.expect("the node gives up").expect_err("nobody reads");
        assert!(status.message().contains("60 minutes"), "{status}");
    }
}
