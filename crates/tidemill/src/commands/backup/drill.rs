//! `tidemill backup drill`

use std::{
    io::{Write as _, stderr},
    path::PathBuf,
};

use clap::Args;
use data_encoding::HEXLOWER;
use serde_json::json;
use tidemill_backup::PartitionCopy;
use tidemill_server::backup::Drill as Restored;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Chosen, failed, fetch, private_folder, seconds, size};
use crate::{
    commands::worker::stop_signal, context::Context, failure::Failure, journal::chain::Chain,
};

const STOPPING: &str = "Stopping. A second signal exits at once, without deleting the copy.";

/// Restore a backup to a temporary folder, start it there, verify its journals, and delete it. Needs no server.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill backup drill /mnt/backups
  tidemill backup drill s3://company-backups/tidemill --dir /var/tmp

The copy has no connection to other nodes, and runs no schedules, steps or requests to other APIs.")]
pub struct Drill {
    #[command(flatten)]
    chosen: Chosen,
    /// Folder for the temporary copy, with as much space as the backup needs; default: the system's temporary folder.
    #[arg(long, value_name = "FOLDER")]
    dir: Option<PathBuf>,
}

impl Drill {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let (backups, backup) = self.chosen.find().await?;
        // A signal must not end the process before the copy is deleted: it has the data of all tenants.
        let (signal, stop) = (stop_signal()?, CancellationToken::new());
        let signalled = stop.clone();
        tokio::spawn(async move {
            signal.await;
            // Ignore write errors: Ctrl-C also ends the reader of a pipe.
            let _ = writeln!(stderr(), "{STOPPING}");
            signalled.cancel();
        });
        let begun = Instant::now();
        let folder = private_folder(self.dir, "tidemill-drill-")?;
        let config = Restored::config(&folder.path().join("data"));
        let restoration = tokio::select! {
            fetched = fetch(&backups, &backup, &config, |copy| copy) => fetched?,
            () = stop.cancelled() => return Err(interrupted()),
        };
        // The next two calls must complete. Otherwise, their threads would write to the folder while it is deleted.
        restoration.finish().await.map_err(failed)?;
        let restored = begun.elapsed();
        let copy = Restored::start(config).await.map_err(failed)?;
        let contents = contents(&copy, &backup.partitions, &stop);
        copy.stop().await;
        let Contents {
            flows,
            executions,
            records,
        } = contents?;
        let took = begun.elapsed();
        context.output.answer(
            json!({
                "backup": backup.name,
                "cluster": backup.cluster,
                "taken_at": backup.taken_at.to_string(),
                "bytes": backup.bytes(),
                "flows": flows,
                "executions": executions,
                "journal_records": records,
                "restore_seconds": restored.as_secs_f64(),
                "seconds": took.as_secs_f64(),
            }),
            format!(
                "{}: works. {flows} flows, {executions} executions, {records} journal records without a gap. Restored {} in {}, started and verified in {}.",
                backup.name,
                size(backup.bytes()),
                seconds(restored),
                seconds(took - restored)
            ),
        )
    }
}

fn interrupted() -> Failure {
    Failure::failed("CANCELLED", "the drill was interrupted")
}

struct Contents {
    flows: u64,
    executions: u64,
    /// Number of journal records.
    records: u64,
}

/// Verifies the journals, and counts what the copy has.
fn contents(
    copy: &Restored,
    partitions: &[PartitionCopy],
    stop: &CancellationToken,
) -> Result<Contents, Failure> {
    let mut records = 0;
    for partition in partitions {
        records += verified_journal(copy, partition, stop)?;
    }
    Ok(Contents {
        flows: copy.flows().map_err(failed)?,
        executions: copy.executions().map_err(failed)?,
        records,
    })
}

/// Verifies the journal of a partition. It must contain the record that was the last one when the backup began. Returns
/// the number of records.
fn verified_journal(
    copy: &Restored,
    partition: &PartitionCopy,
    stop: &CancellationToken,
) -> Result<u64, Failure> {
    let PartitionCopy {
        partition: number,
        seq,
        hash,
        ..
    } = partition;
    let start = copy.journal_start(*number).map_err(failed)?;
    let mut chain = Chain::after(*number, start);
    let mut broken = None;
    let mut has_head = *seq == 0;
    let read = copy.read_journal(*number, |record, hash_of_record| {
        if let Err(error) = chain.append(record, hash_of_record) {
            broken = Some(error);
            return false;
        }
        has_head |= chain.seq() == *seq && HEXLOWER.encode(chain.hash()) == *hash;
        !stop.is_cancelled()
    });
    if stop.is_cancelled() {
        return Err(interrupted());
    }
    read.map_err(failed)?;
    if let Some(broken) = broken {
        let message = format!("the journal is broken: {broken}");
        return Err(Failure::failed("BROKEN_JOURNAL", message));
    }
    if !has_head {
        let message = format!(
            "the journal of partition {number} lacks record {seq}, which existed before the backup"
        );
        return Err(Failure::failed("INCOMPLETE", message));
    }
    Ok(chain.records())
}
