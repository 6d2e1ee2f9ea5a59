//! `tidemill journal tail`

use clap::Args;
use prost::Message as _;
use serde_json::{Value, json};
use tidemill_sdk::{
    Client, ClientError,
    api::{GetHeadsRequest, Head, JournalEntry, JournalRecord, ReadJournalRequest},
};
use tidemill_types::ExecutionId;
use tokio::{sync::mpsc, task::JoinSet};

use super::removed;
use crate::{
    context::Context,
    failure::Failure,
    journal::record::{fields, line},
    views::micros,
};

/// Batches to read ahead of printing: enough to keep the streams of all partitions busy.
const AHEAD_MAX: usize = 16;

/// Records to show for each partition by default.
const LAST_DEFAULT: u64 = 20;

/// Show the last records of all partitions, ordered by time. With --follow, wait for new ones.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill journal tail --follow
  tidemill journal tail --execution exe_01k…      all records of one execution
  tidemill journal tail --partition 1 --from 1000 --output json")]
pub struct Tail {
    /// Only this partition; 0 is the catalog.
    #[arg(long, value_name = "NUMBER")]
    partition: Option<u32>,
    /// Number of latest records to show for each partition; 0 shows all. Default: all with --execution or --flow,
    /// otherwise 20.
    #[arg(long, value_name = "COUNT")]
    last: Option<u64>,
    /// Start at this sequence number.
    #[arg(long, value_name = "SEQ", conflicts_with = "last")]
    from: Option<u64>,
    /// Keep printing new records.
    #[arg(long, short)]
    follow: bool,
    /// Only records of this execution.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "ID")]
    execution: String,
    /// Only records of this flow.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "ID")]
    flow: String,
}

impl Tail {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let request = GetHeadsRequest {
            partition: self.partition,
            ..GetHeadsRequest::default()
        };
        let heads = super::heads(context, &client, request).await?.heads;
        let wanted: Vec<Head> = heads
            .into_iter()
            .filter(|head| self.partition.is_none_or(|only| only == head.partition))
            .collect();
        if wanted.is_empty() {
            return Err(match self.partition {
                Some(partition) => {
                    Failure::failed("NO_PARTITION", format!("there is no partition {partition}"))
                        .hint("`tidemill cluster status` shows the partitions")
                }
                None => Failure::failed("NO_PARTITION", "the cluster has no partitions yet"),
            });
        }
        let mut existing = Vec::new();
        for head in &wanted {
            // The time of a partition may have been set back, but its records must keep their order.
            let mut latest = i64::MIN;
            for record in self.existing(&client, head).await? {
                latest = latest.max(record.at_us);
                existing.push((latest, record));
            }
        }
        // Without a number, the caller may expect records from the beginning.
        if self.from.is_none() && self.last.unwrap_or_else(|| self.last_default()) == 0 {
            let lacking = wanted.iter().filter(|head| self.may_lack_records(head));
            for note in lacking.filter_map(removed) {
                context.output.note(note);
            }
        }
        existing.sort_by_key(|(at_us, record)| (*at_us, record.partition, record.seq));
        for (_, record) in &existing {
            print(context, record)?;
        }
        if self.follow {
            self.follow(context, &client, &wanted).await
        } else {
            Ok(())
        }
    }

    /// Returns whether the removed records of a partition may belong to the wanted ones.
    fn may_lack_records(&self, head: &Head) -> bool {
        let Ok(execution) = self.execution.parse::<ExecutionId>() else {
            return true;
        };
        let removed_at = head.cut.as_ref().and_then(|cut| cut.removed_at.as_ref());
        u32::from(execution.partition().0) == head.partition
            && removed_at.is_some_and(|at| execution.created_ms() <= micros(at) / 1_000)
    }

    fn last_default(&self) -> u64 {
        let is_filtered = !self.execution.is_empty() || !self.flow.is_empty();
        if is_filtered { 0 } else { LAST_DEFAULT }
    }

    fn request(&self, partition: u32, from_seq: u64) -> ReadJournalRequest {
        ReadJournalRequest {
            partition,
            from_seq,
            follow: false,
            execution_id: self.execution.clone(),
            flow_id: self.flow.clone(),
            limit: 0,
            own_replica: false,
        }
    }

    /// Reads the existing records of one partition, up to its head.
    async fn existing(&self, client: &Client, head: &Head) -> Result<Vec<JournalRecord>, Failure> {
        let last = self.last.unwrap_or_else(|| self.last_default());
        let removed = head.cut.as_ref().map_or(0, |cut| cut.removed_seq);
        let from = match (self.from, last) {
            // The reader needs the real number to continue after the records of other tenants.
            (Some(0 | 1), _) | (None, 0) => removed + 1,
            (Some(from), _) => from,
            (None, last) => head.seq.saturating_sub(last).max(removed) + 1,
        };
        let mut records = Vec::new();
        if from > head.seq {
            return Ok(records);
        }
        let mut reader = client.read_journal(self.request(head.partition, from));
        while let Some(entries) = reader.next().await? {
            for entry in entries {
                let record = decode(&entry)?;
                records.extend(record.filter(|record| record.seq <= head.seq));
            }
        }
        Ok(records)
    }

    async fn follow(
        &self,
        context: &Context,
        client: &Client,
        heads: &[Head],
    ) -> Result<(), Failure> {
        let (sender, mut receiver) = mpsc::channel(AHEAD_MAX);
        let mut readers = JoinSet::new();
        for head in heads {
            let request = ReadJournalRequest {
                follow: true,
                ..self.request(head.partition, head.seq + 1)
            };
            let (client, sender) = (client.clone(), sender.clone());
            readers.spawn(async move {
                let mut reader = client.read_journal(request);
                loop {
                    let next = reader.next().await;
                    let over = !matches!(next, Ok(Some(_)));
                    if sender.send(next).await.is_err() || over {
                        return;
                    }
                }
            });
        }
        drop(sender);
        while let Some(next) = receiver.recv().await {
            let next: Result<_, ClientError> = next;
            for entry in next?.unwrap_or_default() {
                if let Some(record) = decode(&entry)? {
                    print(context, &record)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the record of an entry, or `None` if it belongs to another tenant.
fn decode(entry: &JournalEntry) -> Result<Option<JournalRecord>, Failure> {
    if entry.record.is_empty() {
        return Ok(None);
    }
    JournalRecord::decode(entry.record.clone())
        .map(Some)
        .map_err(|error| Failure::failed("DATA_LOSS", format!("a record cannot be read: {error}")))
}

fn print(context: &Context, record: &JournalRecord) -> Result<(), Failure> {
    if !context.output.is_json() {
        return context.output.line(line(record, context.output.color));
    }
    let mut value = json!({ "partition": record.partition, "seq": record.seq });
    if let (Value::Object(value), Value::Object(fields)) = (&mut value, fields(record)) {
        value.extend(fields);
    }
    context.output.stream(&value)
}
