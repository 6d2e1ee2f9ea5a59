//! `tidemill backup create`

use std::{sync::OnceLock, time::Duration};

use bytes::Bytes;
use clap::Args;
use data_encoding::HEXLOWER;
use serde_json::json;
use tidemill_backup::{Backup, Backups, FileCopy, NewBackup, PartitionCopy, Pruned, Upload};
use tidemill_node::clock;
use tidemill_proto::convert::timestamp_from;
use tidemill_sdk::{
    BackupReader, Client, ClientError, ErrorKind,
    api::{
        BackupFileId, BackupPartition, BackupStart, ReadJournalRequest, read_backup_response::Part,
    },
};
use tokio::time::{Instant, sleep_until, timeout};

use super::{Location, NO_SPACE, other_history, seconds, size};
use crate::{
    context::Context,
    failure::{Exit, Failure},
};

const MIB: f64 = 1_048_576.0;
/// How long the command waits for the copy to begin if the user sets no limit. A node with a slow disk tries for a minute.
const BEGIN_WAIT_DEFAULT: Duration = Duration::from_secs(5 * 60);
/// The code of a node on which a partition has stopped.
const STOPPED: &str = "TM0204";

/// Store a backup of the whole cluster while it works. Everything acknowledged before the command is in it.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill backup create /mnt/backups
  tidemill backup create s3://company-backups/tidemill --keep 14

Only what earlier backups of the same node do not have is sent. So use the same node each time, best one
that leads nothing. Secrets of connections stay encrypted: to restore them, you need secrets.key too.")]
pub struct Create {
    #[command(flatten)]
    location: Location,
    /// Afterwards, delete all older backups of this cluster but the newest N, with the files that only they need.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    /// Read at most this many MiB from the node in a second.
    #[arg(long, value_name = "MIB", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
}

impl Create {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let backups = self.location.open()?;
        let begun = Instant::now();
        let earlier = backups.list().await?.into_iter();
        let earlier: Vec<_> = earlier.filter_map(|found| found.backup.ok()).collect();
        let (mut copy, mut backup) = NodeCopy::begin(context).await?;
        for _ in 0..=copy.partitions {
            let Part::Partition(partition) = copy.next().await? else {
                return Err(unexpected("lacks a partition"));
            };
            backup.partitions.push(copied_partition(partition));
        }
        let lacks = async |old: &PartitionCopy| {
            let lacks = lacks_last_record(&copy.client, old).await;
            if let (Err(error), Some(_)) = (&lacks, self.keep) {
                context.output.note(format!(
                    "Not checked whether the journal continues that of the last backup: {}",
                    error.message
                ));
            }
            lacks.unwrap_or(false)
        };
        backup.fork = backup.find_fork(&earlier, lacks).await;
        let copied = backup.partitions.clone();
        let mut new = backups.begin(backup).await?;
        let backup = match self.store(&mut copy, &mut new, &copied).await {
            Err(failure) if may_have_filled_disk(&self.location.location, &failure) => {
                // Otherwise, the files would keep the disk full for a day.
                if let Err(error) = backups.discard(new, copied).await {
                    context
                        .output
                        .note(format!("The files of this backup stay: {error}"));
                }
                return Err(
                    failure.hint("`tidemill backup prune LOCATION --keep N` deletes old backups")
                );
            }
            stored => stored.map_err(incomplete)?,
        };
        let took = begun.elapsed();

        let (bytes, uploaded) = (backup.bytes(), backup.uploaded_bytes);
        context.output.answer(
            json!({
                "backup": backup.name,
                "cluster": backup.cluster,
                "bytes": bytes,
                "new_bytes": uploaded,
                "seconds": took.as_secs_f64(),
            }),
            format!(
                "{}: {}, of which {} are new, in {}",
                backup.name,
                size(bytes),
                size(uploaded),
                seconds(took)
            ),
        )?;
        if let Some(keep) = self.keep {
            prune(context, &backups, &backup, keep).await?;
        }
        Ok(())
    }

    /// Requests the files that no earlier backup has, stores them, and completes the backup.
    async fn store(
        &self,
        copy: &mut NodeCopy,
        backup: &mut NewBackup<'_>,
        partitions: &[PartitionCopy],
    ) -> Result<Backup, Failure> {
        let files = partitions.iter().flat_map(|copy| {
            let files = copy.files.iter();
            files.map(move |file| (copy.partition, file))
        });
        let files: Vec<(u32, &FileCopy)> = files
            .filter(|(partition, file)| backup.needs(*partition, file))
            .collect();
        let ids = files.iter().map(|(partition, file)| BackupFileId {
            partition: *partition,
            name: file.name.clone(),
        });
        copy.reader.request(ids.collect()).await;
        let mut pace = Pace::new(self.rate);
        for (partition, file) in files {
            let mut upload = backup.upload(partition, file).await?;
            copy.fill(&mut upload, &mut pace).await?;
            upload.finish().await?;
        }
        Ok(backup.finish(partitions.to_vec()).await?)
    }
}

/// Returns whether the files of a failed backup may be the reason for a full disk. A folder may be on the disk of the node.
fn may_have_filled_disk(location: &str, failure: &Failure) -> bool {
    let is_folder = !location.starts_with("s3://");
    // Nodes have one code for all temporary problems, so only the text shows that their disk is the reason.
    failure.code() == NO_SPACE || (is_folder && failure.message().contains("is nearly full"))
}

/// Returns whether the journal has another record where an earlier copy ends.
async fn lacks_last_record(client: &Client, old: &PartitionCopy) -> Result<bool, ClientError> {
    // In a request, these numbers mean the oldest record that is left.
    if old.seq <= 1 {
        return Ok(false);
    }
    let mut reader = client.read_journal(ReadJournalRequest {
        partition: old.partition,
        from_seq: old.seq,
        limit: 1,
        ..ReadJournalRequest::default()
    });
    let entries = reader.next().await?.unwrap_or_default();
    Ok(entries
        .iter()
        .any(|entry| HEXLOWER.encode(&entry.hash) != old.hash))
}

/// Deletes the old backups of the cluster that has made `new`, and says why others with its name stay.
async fn prune(
    context: &Context,
    backups: &Backups,
    new: &Backup,
    keep: u16,
) -> Result<(), Failure> {
    let output = context.output;
    let is_own = |other: &Backup| other.has_cluster_of(new) && other.fork == new.fork;
    let pruned = backups.keep(is_own, keep.into(), new.taken_at).await;
    if pruned.is_err() {
        output.note("The new backup is stored, but old ones cannot be deleted:");
    }
    let Pruned { deleted, mut kept } = pruned?;
    // A backup that began later may have ended first.
    kept.retain(|other| other.taken_at <= new.taken_at);
    for name in deleted {
        output.note(format!("{name}: deleted"));
    }
    let why = other_history(new, &kept).or_else(|| {
        let other = kept
            .iter()
            .find(|other| other.cluster == new.cluster && !is_own(other))?;
        Some(format!(
            "{} may be of another cluster with this name, or from before a restore or a start from old copies of disks",
            other.name
        ))
    });
    if let Some(why) = why {
        output.note(format!("More than {keep} backups may stay, because {why}."));
    }
    Ok(())
}

/// The copy that the node sends.
struct NodeCopy {
    client: Client,
    reader: BackupReader,
    /// Number of partitions without the catalog.
    partitions: u32,
    /// Received bytes of the next files.
    rest: Bytes,
}

impl NodeCopy {
    /// Lets a node copy everything. Returns the copy with its description.
    async fn begin(context: &Context) -> Result<(Self, Backup), Failure> {
        let time_max = context.timeout_given.unwrap_or(BEGIN_WAIT_DEFAULT);
        let asked_at = Instant::now();
        let time_left = || time_max.saturating_sub(asked_at.elapsed());
        let refusal = OnceLock::<String>::new();
        // The cluster may just be electing a leader.
        let begun =
            context.until_reached(async || Self::begin_at_any(context, time_left, &refusal).await);
        timeout(time_max, begun).await.map_err(|_| {
            let why = refusal
                .get()
                .map_or_else(String::new, |why| format!(": {why}"));
            let text = format!("no node has made a copy after {time_max:?}{why}");
            Failure::failed("DEADLINE_EXCEEDED", text)
                .hint("there is no new backup; `tidemill cluster status` shows problems")
        })?
    }

    /// Tries the endpoints in their order. Asks no other member, because each further node sends all its files again.
    /// `refusal` gets the first reason that a node has given.
    async fn begin_at_any(
        context: &Context,
        time_left: impl Fn() -> Duration,
        refusal: &OnceLock<String>,
    ) -> Result<(Self, Backup), Failure> {
        let (mut failures, mut late) = (Vec::new(), Vec::new());
        let mut stopped = 0;
        for (number, endpoint) in (1..).zip(&context.endpoints) {
            // A node that hangs must leave time for the next ones.
            let is_last = number == context.endpoints.len();
            let share = if is_last {
                Duration::MAX
            } else {
                time_left() / 2
            };
            match timeout(share, Self::begin_at(context, endpoint)).await {
                Ok(Err(failure)) if failure.is_temporary() => {
                    if failure.exit() != Exit::Unreachable {
                        refusal.get_or_init(|| failure.message().to_owned());
                    }
                    failures.push(failure);
                }
                Ok(Err(failure)) if failure.code() == STOPPED => {
                    stopped += 1;
                    if stopped == context.endpoints.len() {
                        return Err(failure);
                    }
                    // Another endpoint may be able later.
                    let message = refusal.get_or_init(|| failure.message().to_owned());
                    late.push(unavailable(endpoint, STOPPED, message.clone()));
                }
                Ok(outcome) => return outcome,
                Err(_) => {
                    let message = format!("{endpoint} has made no copy after {}", seconds(share));
                    context
                        .output
                        .note(format!("{message}; trying the next endpoint"));
                    // It may wait for a leader, so the failure of the next endpoint does not prove that no node runs.
                    late.push(unavailable(endpoint, "DEADLINE_EXCEEDED", message));
                }
            }
        }
        // The answer of a node helps more than the address of one that is down.
        let best = failures
            .into_iter()
            .chain(late)
            .min_by_key(|failure| failure.exit() == Exit::Unreachable);
        Err(best.unwrap_or_else(|| Failure::usage("--endpoint names no node")))
    }

    async fn begin_at(context: &Context, endpoint: &str) -> Result<(Self, Backup), Failure> {
        let asked_at = clock::now();
        let client = context.client_of(endpoint).await?;
        let mut copy = Self {
            reader: client.read_backup().await.map_err(without_outcome)?,
            client,
            partitions: 0,
            rest: Bytes::new(),
        };
        let Part::Backup(start) = copy.next().await? else {
            return Err(unexpected("begins in the middle"));
        };
        copy.partitions = start.partitions;
        let backup = Backup {
            // The time decides which backup is the newest, so the clock of this machine must not count.
            taken_at: start.now.as_ref().map_or(asked_at, timestamp_from),
            ..described(start)
        };
        Ok((copy, backup))
    }

    async fn next(&mut self) -> Result<Part, Failure> {
        let part = self.reader.next().await.map_err(without_outcome)?;
        part.ok_or_else(|| unexpected("ends too early"))
    }

    /// Passes the bytes of one file to `upload`.
    async fn fill(&mut self, upload: &mut Upload, pace: &mut Pace) -> Result<(), Failure> {
        while upload.missing() > 0 {
            if self.rest.is_empty() {
                let Part::Bytes(bytes) = self.next().await? else {
                    return Err(unexpected("describes a partition twice"));
                };
                pace.received(bytes.len()).await;
                self.rest = bytes;
            }
            let missing = usize::try_from(upload.missing()).unwrap_or(usize::MAX);
            let part = self.rest.split_to(missing.min(self.rest.len()));
            upload.write(part).await?;
        }
        Ok(())
    }
}

/// Limits how much is read from the node. The connection has little room, so the node soon waits too.
struct Pace {
    begun: Instant,
    mib_per_second: f64,
    received: f64,
}

impl Pace {
    fn new(mib_per_second: u32) -> Self {
        Self {
            begun: Instant::now(),
            mib_per_second: mib_per_second.into(),
            received: 0.0,
        }
    }

    async fn received(&mut self, bytes: usize) {
        self.received += bytes as f64 / MIB;
        let due = Duration::from_secs_f64(self.received / self.mib_per_second);
        sleep_until(self.begun + due).await;
    }
}

fn described(start: BackupStart) -> Backup {
    Backup {
        cluster: start.cluster,
        origin: (start.origin != 0).then(|| format!("{:016x}", start.origin)),
        node: start.node_id,
        directory: format!("{:016x}", start.directory),
        version: start.version,
        format: start.format,
        level: start.level,
        ..Backup::default()
    }
}

fn copied_partition(partition: BackupPartition) -> PartitionCopy {
    let head = partition.head.unwrap_or_default();
    let files = partition.files.into_iter().map(|file| FileCopy {
        name: file.name,
        len: file.len,
        crc32c: file.crc32c,
    });
    PartitionCopy {
        partition: head.partition,
        seq: head.seq,
        hash: HEXLOWER.encode(&head.hash),
        files: files.collect(),
    }
}

/// Reading a copy changes nothing, so there is no unknown outcome. The node was reached, so it is not unreachable either.
fn without_outcome(error: ClientError) -> ClientError {
    match error.kind {
        ErrorKind::Unknown => ClientError {
            kind: ErrorKind::Unavailable,
            ..error
        },
        _ => error,
    }
}

/// Returns a failure after which the command tries again.
fn unavailable(endpoint: &str, code: &str, message: String) -> Failure {
    Failure::from(ClientError {
        kind: ErrorKind::Unavailable,
        code: code.to_owned(),
        message,
        request_id: String::new(),
        endpoint: endpoint.to_owned(),
    })
}

/// Says what to do after a backup has been interrupted.
fn incomplete(failure: Failure) -> Failure {
    if failure.is_temporary() {
        failure.hint(
            "there is no new backup: run the command again, which uses the files that are already stored",
        )
    } else {
        failure
    }
}

fn unexpected(what: &str) -> Failure {
    Failure::failed("INCOMPLETE", format!("the copy from the node {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_cannot_commit_is_not_called_unreachable() {
        let failure = Failure::from(without_outcome(ClientError {
            kind: ErrorKind::Unknown,
            code: "UNKNOWN".to_owned(),
            message: "the leader has changed".to_owned(),
            request_id: String::new(),
            endpoint: "http://a:1".to_owned(),
        }));
        assert_eq!(failure.exit(), Exit::Failed);
        assert!(failure.is_temporary());
    }

    #[test]
    fn folder_may_be_on_the_full_disk_of_the_node() {
        let error = "the disk of this node is nearly full, so it cannot keep the copy any longer";
        let [full, other] = [error, "connection reset"].map(|text| Failure::failed("TM0201", text));
        assert!(may_have_filled_disk("/var/backups", &full));
        assert!(!may_have_filled_disk("s3://backups", &full));
        assert!(!may_have_filled_disk("/var/backups", &other));
    }

    #[test]
    fn full_folder_is_recognised_whatever_the_text_of_its_error() {
        let error = tidemill_backup::BackupError::NoSpace("Disk quota exceeded".to_owned());
        assert!(may_have_filled_disk("/var/backups", &Failure::from(error)));
    }
}
