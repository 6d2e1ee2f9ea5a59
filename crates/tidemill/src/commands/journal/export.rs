//! `tidemill journal export`

use std::{
    fs::File,
    io::{BufWriter, Write},
    path::{Path, PathBuf},
};

use clap::Args;
use prost::Message as _;
use serde_json::json;
use tidemill_sdk::{
    Client,
    api::{GetHeadsRequest, GetStatusRequest, Head, JournalRecord, ReadJournalRequest},
};
use tidemill_types::Timestamp;

use super::removed;
use crate::{context::Context, failure::Failure, journal::file};

/// Export all records up to now to a file that can be verified without a server.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill journal export --out journal.jsonl
  tidemill journal export | gzip > journal.jsonl.gz")]
pub struct Export {
    /// File to write; default: stdout. Replaces an existing file only when the export is complete.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

impl Export {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let Some(out) = &self.out else {
            let mut stdout = BufWriter::new(std::io::stdout().lock());
            export(context, &client, &mut stdout).await?;
            return Ok(stdout.flush()?);
        };
        let unfinished = partial_path(out);
        let records = write(context, &client, &unfinished)
            .await
            .inspect_err(|_| {
                // Report the original error; a leftover partial file does no harm.
                let _ = std::fs::remove_file(&unfinished);
            })?;
        std::fs::rename(&unfinished, out).map_err(|error| in_file(out, &error))?;
        context.output.answer(
            json!({ "file": out, "records": records }),
            format!("{}: {records} records", out.display()),
        )
    }
}

fn partial_path(out: &Path) -> PathBuf {
    let mut name = out.as_os_str().to_owned();
    name.push(".partial");
    name.into()
}

fn in_file(path: &Path, error: &std::io::Error) -> Failure {
    Failure::failed("FILE", format!("{}: {error}", path.display()))
}

async fn write(context: &Context, client: &Client, path: &Path) -> Result<u64, Failure> {
    let file = File::create(path).map_err(|error| in_file(path, &error))?;
    let mut writer = BufWriter::new(file);
    let records = export(context, client, &mut writer).await?;
    let file = writer
        .into_inner()
        .map_err(|error| in_file(path, error.error()))?;
    // Sync the file: the user may delete the cluster because this export exists.
    file.sync_all().map_err(|error| in_file(path, &error))?;
    Ok(records)
}

async fn export(context: &Context, client: &Client, out: &mut impl Write) -> Result<u64, Failure> {
    let mut heads = super::heads(context, client, GetHeadsRequest::default()).await?;
    if heads.cluster.is_empty() {
        heads.cluster = client.send(GetStatusRequest {}).await?.cluster;
    }
    let header = file::header(&heads.cluster, heads.node_id, &now(), &heads.heads);
    writeln!(out, "{header}")?;
    let mut records = 0;
    for head in &heads.heads {
        records += partition(client, head, out).await?;
    }
    out.flush()?;
    // The client turns to another node if the first one cannot answer.
    context
        .output
        .note(format!("This is the journal of node {}.", heads.node_id));
    for note in heads.heads.iter().filter_map(removed) {
        context.output.note(note);
    }
    Ok(records)
}

/// Exports one partition from the first record that the node still has, up to the head that the file's header names.
async fn partition(client: &Client, head: &Head, out: &mut impl Write) -> Result<u64, Failure> {
    let removed = head.cut.as_ref().map_or(0, |cut| cut.removed_seq);
    let expected = head.seq - removed.min(head.seq);
    if expected == 0 {
        return Ok(0);
    }
    let mut reader = client.read_journal(ReadJournalRequest {
        partition: head.partition,
        from_seq: removed + 1,
        limit: expected,
        ..ReadJournalRequest::default()
    });
    let mut records = 0;
    while let Some(entries) = reader.next().await? {
        for entry in entries {
            records += 1;
            if entry.record.is_empty() {
                let line = file::hidden_line(head.partition, removed + records, &entry);
                writeln!(out, "{line}")?;
                continue;
            }
            let record = JournalRecord::decode(entry.record.clone()).map_err(|error| {
                let partition = head.partition;
                let message = format!("a record of partition {partition} cannot be read: {error}");
                Failure::failed("DATA_LOSS", message)
            })?;
            writeln!(out, "{}", file::line(&record, &entry))?;
        }
    }
    if records != expected {
        return Err(Failure::failed(
            "INCOMPLETE",
            format!(
                "partition {} returned {records} of {expected} records",
                head.partition
            ),
        )
        .hint("the node may still be catching up: try again, or use another --endpoint"));
    }
    Ok(records)
}

/// Returns the wall-clock time for the header. Verification ignores it.
#[allow(clippy::disallowed_methods)]
fn now() -> String {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let micros = since.map(|since| i64::try_from(since.as_micros()).unwrap_or(i64::MAX));
    Timestamp(micros.unwrap_or_default()).to_string()
}
