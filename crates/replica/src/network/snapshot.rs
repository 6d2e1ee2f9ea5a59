//! Transfers snapshots between nodes: the files of a checkpoint, sent in parts, each file with a checksum.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use openraft::{
    Snapshot,
    alias::{SnapshotOf, VoteOf},
    raft::SnapshotResponse,
};
use tidemill_proto::peer::v1::{self as peer, snapshot_part::Part};
use tidemill_store::CheckpointFile;
use tidemill_types::PartitionId;
use tokio::{fs::File, io::AsyncReadExt, sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use super::link::Link;
use crate::{
    codec::{
        log_id_from_wire, log_id_to_wire, stored_membership_from_wire, stored_membership_to_wire,
        vote_from_wire, vote_to_wire,
    },
    history,
    limits::{
        NAME_CHARS_MAX, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_FILES_MAX, SNAPSHOT_PART_TIMEOUT,
        part_timeout,
    },
    platform::run_blocking,
    raft::{SnapshotMeta, Types},
    shared::Shared,
    snapshot::{SnapshotDir, SnapshotSource},
};

/// Number of parts that are read from disk before the connection needs them.
const PARTS_AHEAD: usize = 2;

fn io_status(error: &io::Error) -> Status {
    Status::unavailable(format!("the receiver cannot store the files: {error}"))
}

fn refused(why: &str) -> Status {
    Status::invalid_argument(format!("snapshot: {why}"))
}

/// Creates the files of a snapshot and sends them. Returns when the other node has installed them.
pub(super) async fn send(
    link: &Arc<Link>,
    shared: &Shared,
    (group, generation): (PartitionId, u32),
    vote: VoteOf<Types>,
    snapshot: SnapshotOf<Types, SnapshotSource>,
    dir: &Arc<Path>,
    part_timeout: Duration,
) -> Result<SnapshotResponse<Types>, Status> {
    let SnapshotSource::Live { state, .. } = snapshot.snapshot else {
        return Err(Status::internal("a received snapshot is not passed on"));
    };
    let dir = Arc::clone(dir);
    let (made, files) = shared
        .copying
        .run(move || SnapshotSource::checkpoint(&state, &dir))
        .await
        .and_then(|made| made)
        .map_err(|error| {
            Status::unavailable(format!("the leader cannot copy its files: {error}"))
        })?;
    tracing::info!(peer = link.target, partition = %group, bytes = files.bytes(), "sending snapshot");
    let header = peer::SnapshotHeader {
        group: group.0.into(),
        generation,
        vote: Some(vote_to_wire(&vote)),
        last: snapshot.meta.last_log_id.map(log_id_to_wire),
        membership: Some(stored_membership_to_wire(&snapshot.meta.last_membership)),
        files: files
            .files
            .iter()
            .map(|file| peer::SnapshotFile {
                name: file.name.clone(),
                len: file.len,
                checksum: file.crc32c,
            })
            .collect(),
        part_timeout_ms: u32::try_from(part_timeout.as_millis()).unwrap_or(u32::MAX),
    };
    let (parts, queue) = mpsc::channel(PARTS_AHEAD);
    let mut client = link.client();
    let call = client.install_snapshot(Request::new(ReceiverStream::new(queue)));
    let (fed, answer) = tokio::join!(
        feed(parts, header, made.path(), &files.files, part_timeout),
        call
    );
    // If the other node rejects the snapshot, sending fails too. Check the answer first, because it gives the reason.
    let answer = answer?.into_inner();
    fed.map_err(|error| Status::unavailable(format!("the files were not sent: {error}")))?;
    let vote = vote_from_wire(answer.vote).map_err(|e| Status::internal(e.to_string()))?;
    Ok(SnapshotResponse::new(vote))
}

async fn feed(
    parts: mpsc::Sender<peer::SnapshotPart>,
    header: peer::SnapshotHeader,
    dir: &Path,
    files: &[CheckpointFile],
    part_timeout: Duration,
) -> Result<(), io::Error> {
    let send = async |part| {
        let part = peer::SnapshotPart { part: Some(part) };
        match timeout(part_timeout, parts.send(part)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::from(io::ErrorKind::BrokenPipe)),
            Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut)),
        }
    };
    send(Part::Header(header)).await?;
    for file in files {
        let mut reader = File::open(dir.join(&file.name)).await?;
        loop {
            let mut buffer = BytesMut::with_capacity(SNAPSHOT_CHUNK_BYTES);
            while buffer.len() < SNAPSHOT_CHUNK_BYTES {
                let room = SNAPSHOT_CHUNK_BYTES - buffer.len();
                let mut limited = bytes::BufMut::limit(&mut buffer, room);
                if reader.read_buf(&mut limited).await? == 0 {
                    break;
                }
            }
            if buffer.is_empty() {
                break;
            }
            send(Part::Bytes(buffer.freeze())).await?;
        }
    }
    Ok(())
}

/// A snapshot that another node sends.
pub(super) struct Incoming {
    pub group: PartitionId,
    pub generation: u32,
    pub vote: VoteOf<Types>,
    meta: SnapshotMeta,
    files: Vec<peer::SnapshotFile>,
    parts: Streaming<peer::SnapshotPart>,
    part_timeout: Duration,
}

impl Incoming {
    /// Reads and checks the header.
    pub async fn open(mut parts: Streaming<peer::SnapshotPart>) -> Result<Self, Status> {
        let Some(Part::Header(header)) = next(&mut parts, SNAPSHOT_PART_TIMEOUT).await? else {
            return Err(refused("the header is missing"));
        };
        let wrong = |error: crate::codec::CodecError| refused(&error.to_string());
        let group = u16::try_from(header.group)
            .map_err(|_| refused("the partition number is out of range"))?;
        let mut names = BTreeSet::new();
        for file in &header.files {
            let plain = !file.name.is_empty()
                && file.name.len() <= NAME_CHARS_MAX
                && file
                    .name
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
                && !file.name.starts_with('.');
            if !plain || !names.insert(&file.name) {
                return Err(refused("a file's name is not allowed"));
            }
        }
        if header.files.len() > SNAPSHOT_FILES_MAX {
            return Err(refused("too many files"));
        }
        Ok(Self {
            group: PartitionId(group),
            generation: header.generation,
            vote: vote_from_wire(header.vote).map_err(wrong)?,
            meta: SnapshotMeta {
                last_log_id: header.last.map(log_id_from_wire),
                last_membership: stored_membership_from_wire(header.membership.unwrap_or_default())
                    .map_err(wrong)?,
            },
            files: header.files,
            parts,
            part_timeout: part_timeout(Duration::from_millis(header.part_timeout_ms.into())),
        })
    }

    /// Returns the size of all files.
    pub fn bytes(&self) -> u64 {
        let lengths = self.files.iter().map(|file| file.len);
        lengths.fold(0, u64::saturating_add)
    }

    /// Receives the files into a directory below `dir`. Verifies the checksums of the files, and of the rows in them:
    /// nodes of an older release may send rows that are damaged on their disks.
    /// Calls `check_room` with the remaining bytes before each file, because other partitions fill the disk too.
    ///
    /// Stops the replica if the snapshot is of another history, because this one may be the only copy of acknowledged work.
    pub async fn receive<F: Future<Output = Result<(), Status>>>(
        mut self,
        dir: &Path,
        shared: &Shared,
        check_room: impl Fn(u64) -> F,
    ) -> Result<SnapshotOf<Types, SnapshotSource>, Status> {
        let made = SnapshotDir::temporary(dir);
        let folder = made.path().to_owned();
        on_disk(shared, move || fs::create_dir_all(folder)).await?;
        let mut left = Bytes::new();
        let mut remaining = self.bytes();
        for file in &self.files {
            check_room(remaining).await?;
            remaining = remaining.saturating_sub(file.len);
            let path = made.path().join(&file.name);
            let mut writer = on_disk(shared, move || fs::File::create_new(path)).await?;
            let mut checksum = 0;
            let mut missing = file.len;
            while missing > 0 {
                if left.is_empty() {
                    let Some(Part::Bytes(bytes)) = next(&mut self.parts, self.part_timeout).await?
                    else {
                        return Err(refused("the files are cut short"));
                    };
                    left = bytes;
                    continue;
                }
                let take = usize::try_from(missing)
                    .unwrap_or(usize::MAX)
                    .min(left.len());
                let bytes = left.split_to(take);
                checksum = crc32c::crc32c_append(checksum, &bytes);
                writer = on_disk(shared, move || writer.write_all(&bytes).map(|()| writer)).await?;
                missing -= take as u64;
            }
            if checksum != file.checksum {
                return Err(refused("a file's checksum does not match"));
            }
            // The installed state contains a link to this file, so the file must be durable first.
            on_disk(shared, move || writer.sync_all()).await?;
        }
        if !left.is_empty() || next(&mut self.parts, self.part_timeout).await?.is_some() {
            return Err(refused("there are more bytes than files"));
        }
        let (group, own) = (self.group, shared.journal_before(self.meta.last_log_id));
        let (made, verified) = run_blocking(move || {
            let verified = made
                .verify()
                .and_then(|()| own.map_or(Ok(true), |own| made.continues(group, own)));
            (made, verified)
        })
        .await
        .map_err(|error| io_status(&error))?;
        if let (Ok(false), Some(own)) = (&verified, own) {
            shared.sever(history::leader_lacks(own));
            return Err(super::serve::of_other_history());
        }
        if let Err(error) = verified {
            tracing::error!(partition = %self.group, %error, "rejected a damaged snapshot: the state of the leader that sent it is damaged");
            return Err(Status::data_loss(format!("snapshot: {error}")));
        }
        Ok(Snapshot {
            meta: self.meta,
            snapshot: SnapshotSource::Received(made),
        })
    }
}

/// Runs a call that stores a snapshot. The threads of `tokio::fs` would pile up on a hanging disk, one for each attempt of the leader.
async fn on_disk<T: Send + 'static>(
    shared: &Shared,
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = shared.receiving.run(call).await;
    done.flatten().map_err(|error| io_status(&error))
}

async fn next(
    parts: &mut Streaming<peer::SnapshotPart>,
    part_timeout: Duration,
) -> Result<Option<Part>, Status> {
    match timeout(part_timeout, parts.message()).await {
        Ok(Ok(Some(part))) => Ok(Some(part.part.ok_or_else(|| refused("an empty part"))?)),
        Ok(Ok(None)) => Ok(None),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "snapshot: no part came within {} s",
            part_timeout.as_secs()
        ))),
    }
}
