//! Reads and verifies a journal with only the public API and the checker. It does not use the engine's own verification,
//! so a bug there cannot hide a broken chain.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use prost::Message as _;
use tidemill_checker::next_hash;
use tidemill_sdk::{
    Client,
    api::{GetHeadsRequest, Head, JournalRecord, ReadJournalRequest},
};

/// The complete, verified journal of one partition.
#[derive(Clone, Debug)]
pub struct Chain {
    /// Partition id; 0 is the catalog.
    pub partition: u32,
    /// All records, in the order of their sequence numbers.
    pub records: Vec<JournalRecord>,
    /// The head that the node reported.
    pub head: Head,
}

impl Chain {
    /// Reads a partition's journal up to the head that the node reports, and verifies it.
    ///
    /// # Errors
    /// If a record is missing, changed or out of order.
    pub async fn read(client: &Client, partition: u32) -> Result<Self> {
        let heads = client.send(GetHeadsRequest::default()).await?.heads;
        let head = heads
            .into_iter()
            .find(|head| head.partition == partition)
            .with_context(|| format!("no head of partition {partition}"))?;
        Self::read_to(client, head).await
    }

    /// Reads a journal up to this head, and verifies that it ends with the head's hash.
    ///
    /// # Errors
    /// If a record is missing, changed or out of order.
    pub async fn read_to(client: &Client, head: Head) -> Result<Self> {
        let partition = head.partition;
        let mut records = Vec::new();
        let mut hash = [0; 32];
        if head.seq > 0 {
            let mut reader = client.read_journal(ReadJournalRequest {
                partition,
                limit: head.seq,
                ..ReadJournalRequest::default()
            });
            while let Some(entries) = reader.next().await? {
                for entry in entries {
                    let record = JournalRecord::decode(entry.record.clone())?;
                    let expected = records.len() as u64 + 1;
                    ensure!(
                        record.seq == expected,
                        "partition {partition}: record {} follows instead of {expected}",
                        record.seq
                    );
                    ensure!(
                        record.partition == partition,
                        "partition {partition}: found a record of partition {}",
                        record.partition
                    );
                    hash = next_hash(&hash, &entry.record);
                    ensure!(
                        hash[..] == entry.hash[..],
                        "partition {partition}: the chain is broken at record {expected}"
                    );
                    records.push(record);
                }
            }
        }
        ensure!(
            records.len() as u64 == head.seq,
            "partition {partition}: {} records, but the head has number {}",
            records.len(),
            head.seq
        );
        ensure!(
            hash[..] == head.hash[..],
            "partition {partition}: the head has a different hash"
        );
        Ok(Self {
            partition,
            records,
            head,
        })
    }
}

/// Summary of the journal records of one execution.
#[derive(Clone, Debug, Default)]
pub struct ExecutionStory {
    /// Number of `execution.started` records.
    pub starts: u32,
    /// Kinds of the records that ended the execution, in order.
    pub ends: Vec<String>,
    /// Number of completions that took effect, by step number plus 1.
    pub completions: BTreeMap<u32, u32>,
    /// Request id of the start.
    pub request_id: String,
    /// Number of leases that expired.
    pub expired: u32,
    /// Number of leases that were released because the worker did not hold them.
    pub freed: u32,
}

/// Kinds of the records that end an execution.
const ENDS: &[&str] = &[
    "execution.succeeded",
    "execution.failed",
    "execution.cancelled",
    "execution.timed_out",
];
/// Kinds of the records that end a step. Each step must have exactly one of them.
const COMPLETIONS: &[&str] = &[
    "step.succeeded",
    "step.failed",
    "step.dead",
    "step.cancelled",
];

/// Returns a summary of each execution in these chains, by the 16 bytes of its id.
///
/// # Errors
/// If a step is scheduled twice, or ends without having been scheduled.
pub fn executions(chains: &[Chain]) -> Result<BTreeMap<Vec<u8>, ExecutionStory>> {
    let mut stories: BTreeMap<Vec<u8>, ExecutionStory> = BTreeMap::new();
    let mut scheduled = BTreeSet::new();
    for record in chains.iter().flat_map(|chain| &chain.records) {
        if record.execution_id.is_empty() {
            continue;
        }
        let story = stories.entry(record.execution_id.to_vec()).or_default();
        let step = (record.execution_id.to_vec(), record.step);
        match record.kind.as_str() {
            "execution.started" => {
                story.starts += 1;
                record.request_id.clone_into(&mut story.request_id);
            }
            "step.lease_expired" => story.expired += 1,
            "step.lease_freed" => story.freed += 1,
            end if ENDS.contains(&end) => story.ends.push(end.to_owned()),
            "step.scheduled" => {
                let is_new = scheduled.insert(step);
                ensure!(
                    is_new,
                    "record {}: step {} is scheduled twice",
                    record.seq,
                    record.step
                );
            }
            completion if COMPLETIONS.contains(&completion) => {
                ensure!(
                    scheduled.contains(&step),
                    "record {}: {completion} of a step that was never scheduled",
                    record.seq
                );
                *story.completions.entry(record.step).or_default() += 1;
            }
            _ => {}
        }
    }
    Ok(stories)
}
