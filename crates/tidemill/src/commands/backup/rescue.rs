//! `tidemill backup rescue`

use std::path::{Path, PathBuf};

use bytes::BytesMut;
use clap::Args;
use data_encoding::HEXLOWER;
use serde_json::json;
use tidemill_backup::{Backup, FileCopy, PartitionCopy, Upload};
use tidemill_server::backup::{Rescued, RescuedPartition, rescue};
use tidemill_types::{Timestamp, text::shell_word};
use tokio::{fs::File, io::AsyncReadExt as _};

use super::{Location, private_folder, size};
use crate::{commands::worker::stop_signal, context::Context, failure::Failure};

/// Size of the parts in which a file is read.
const PART_BYTES: usize = 1024 * 1024;

/// Make a backup from the data folders of stopped nodes, if a majority is lost for good. Needs no server.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill backup rescue /mnt/backups --from /var/lib/tidemill

Stop the node first. The backup has everything that had reached it, so usually much more than last night's.
Then continue with `tidemill backup restore`. The data folders are only read.")]
pub struct Rescue {
    #[command(flatten)]
    location: Location,
    /// The data_dir of a stopped node, or a copy of it. Repeat it for each node that is left: the newest replica of each
    /// partition is taken.
    #[arg(long, value_name = "DIR", required = true)]
    from: Vec<PathBuf>,
    /// Folder for temporary copies, with as much space as the data folders; default: the system's temporary folder.
    #[arg(long, value_name = "FOLDER")]
    dir: Option<PathBuf>,
}

impl Rescue {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        // A signal must not end the process before the copies are deleted: they have the data of all tenants.
        let signal = stop_signal()?;
        let work = private_folder(self.dir.clone(), "tidemill-rescue-")?;
        tokio::select! {
            stored = self.store(context, work.path()) => stored,
            _ = signal => Err(Failure::failed("CANCELLED", "the rescue was interrupted")),
        }
    }

    async fn store(&self, context: &Context, work: &Path) -> Result<(), Failure> {
        let backups = self.location.open()?;
        let earlier = backups.list().await?.into_iter();
        let earlier: Vec<_> = earlier.filter_map(|found| found.backup.ok()).collect();
        context.output.note("Reading all partitions…");
        let hint = "stop all remaining nodes, and name their folders with --from; or restore an earlier backup";
        let rescued = rescue(&self.from, work).await;
        let Rescued {
            partitions: copies,
            problems,
        } = rescued.map_err(|error| failed(error).hint(hint))?;
        let mut backup = described(&copies);
        // The time is the name, and an earlier rescue may have had better directories.
        while earlier
            .iter()
            .any(|other| other.taken_at == backup.taken_at)
        {
            backup.taken_at.0 += 1;
        }
        backup.fork = backup.find_fork(&earlier, async |_| false).await;
        let partitions = backup.partitions.clone();
        let mut new = backups.begin(backup).await?;
        for (copy, listed) in copies.iter().zip(&partitions) {
            for file in &listed.files {
                if new.needs(listed.partition, file) {
                    let upload = new.upload(listed.partition, file).await?;
                    send(&copy.folder.join(&file.name), upload).await?;
                }
            }
        }
        let backup = new.finish(partitions).await?;

        let warning =
            |problem| format!("Warning: {problem}. The data of the other nodes may be older.");
        let mut notes: Vec<String> = problems.iter().map(warning).collect();
        notes.extend(behind(&backup, &earlier));
        notes.push(format!(
            "Work that had not reached these nodes is missing. If they were cut off or behind, that is more than the last \
             moment. Continue with:\n  tidemill backup restore {} {} --config FILE",
            shell_word(&self.location.location),
            shell_word(&backup.name)
        ));
        let mut text = format!("{}: {}", backup.name, size(backup.bytes()));
        let mut sources = Vec::new();
        for copy in &copies {
            let (id, node) = (copy.id, copy.node.node);
            let time = Some(copy.state.changed_at).filter(|time| *time != Timestamp::default());
            let time = time.map(|time| time.to_string());
            let shown = time.as_deref().unwrap_or("never");
            text += &format!("\npartition {id}: from node {node}, last change: {shown}");
            sources.push(json!({
                "partition": id.0,
                "node_id": node.0,
                "changed_at": time,
            }));
        }
        let answer = json!({
            "backup": backup.name,
            "cluster": backup.cluster,
            "bytes": backup.bytes(),
            "partitions": sources,
            "notes": notes,
        });
        context.output.answer(answer, text)?;
        for note in notes {
            context.output.note(note);
        }
        Ok(())
    }
}

/// Returns the manifest. The first copy is that of the catalog.
fn described(copies: &[RescuedPartition]) -> Backup {
    let RescuedPartition { node, state, .. } = &copies[0];
    let times = copies.iter().map(|copy| copy.node_ended_at);
    let partition = |copy: &RescuedPartition| PartitionCopy {
        partition: copy.id.0.into(),
        seq: copy.state.journal.seq,
        hash: HEXLOWER.encode(&copy.state.journal.hash.0),
        files: (copy.files.files.iter())
            .map(|file| FileCopy {
                name: file.name.clone(),
                len: file.len,
                crc32c: file.crc32c,
            })
            .collect(),
    };
    Backup {
        cluster: node.cluster.clone(),
        origin: (state.origin.0 != 0).then(|| format!("{:016x}", state.origin.0)),
        // The age of the oldest part decides whether APIs still know its idempotency keys, and whether another backup is newer.
        taken_at: times.min().unwrap_or_default(),
        node: node.node.0,
        directory: format!("{:016x}", node.directory.0),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        format: node.format,
        level: state.level,
        partitions: copies.iter().map(partition).collect(),
        ..Backup::default()
    }
}

/// Returns a warning if a backup of the cluster has records that the nodes lack.
fn behind(rescued: &Backup, earlier: &[Backup]) -> Option<String> {
    let mut own = earlier.iter().filter(|other| other.has_cluster_of(rescued));
    let last = own.find(|other| !rescued.may_follow(other))?;
    Some(format!(
        "Warning: the backup {} has work that these nodes lack. It may be the better one to restore.",
        last.name
    ))
}

async fn send(path: &Path, mut upload: Upload) -> Result<(), Failure> {
    let unreadable = |error| failed(format!("cannot read {}: {error}", path.display()));
    let mut file = File::open(path).await.map_err(unreadable)?;
    loop {
        let mut part = BytesMut::with_capacity(PART_BYTES);
        if file.read_buf(&mut part).await.map_err(unreadable)? == 0 {
            return Ok(upload.finish().await?);
        }
        upload.write(part.freeze()).await?;
    }
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::failed("RESCUE", format!("{error:#}"))
}
