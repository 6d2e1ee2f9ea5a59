//! Checks the journals at the end of a run against the answers that clients got.
//!
//! Every acknowledged execution must be in the journal exactly once. It must end as expected exactly once, with exactly
//! one effective completion for each step. The flow must have no other executions, and all nodes must have the same
//! chains. The records are processed as a stream, so that a million executions fit into memory.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use prost::Message as _;
use tidemill_checker::next_hash;
use tidemill_sdk::{
    Client,
    api::{GetHeadsRequest, Head, JournalRecord, ReadJournalRequest},
};
use tidemill_types::{ExecutionId, FlowId};
use tokio::time::{Instant, sleep, timeout};

use crate::servers::Servers;

/// Maximum time without new records while executions are still running.
const PATIENCE: Duration = Duration::from_secs(60);
/// Maximum time for a node to catch up with the first one.
const LAG_PATIENCE: Duration = Duration::from_secs(60);
/// Interval between two reads of a journal's head.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// The heads of all partitions before the run.
pub type Marks = BTreeMap<u32, Head>;

/// The expected result of every execution of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// The execution succeeded with this number of steps, each completed once.
    Succeeded {
        /// Number of steps.
        steps: u32,
    },
    /// The execution has started and not ended.
    Running,
}

/// Counts of an execution's records in the journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RecordCounts {
    starts: u32,
    succeeded: u32,
    ended_otherwise: u32,
    completions: u32,
    /// One bit for each completed step.
    completed: Vec<u64>,
    completed_twice: bool,
}

/// The result of a successful check.
#[derive(Clone, Copy, Debug, Default)]
pub struct Account {
    /// Number of executions of the flow.
    pub executions: u64,
    /// Number of journal records read on all nodes.
    pub records: u64,
}

/// Returns the current heads of all partitions.
///
/// # Errors
/// Fails if no node responds.
pub async fn marks(servers: &Servers) -> Result<Marks> {
    heads(&servers.client().await?).await
}

async fn heads(client: &Client) -> Result<Marks> {
    let answer = client.send(GetHeadsRequest::default()).await?;
    Ok(answer
        .heads
        .into_iter()
        .map(|head| (head.partition, head))
        .collect())
}

/// Reads a chain and verifies every record.
struct ChainReader {
    partition: u32,
    seq: u64,
    hash: [u8; 32],
    records: u64,
}

impl ChainReader {
    fn from(partition: u32, mark: Option<&Head>) -> Self {
        let hash = mark.and_then(|head| head.hash[..].try_into().ok());
        Self {
            partition,
            seq: mark.map_or(0, |head| head.seq),
            hash: hash.unwrap_or_default(),
            records: 0,
        }
    }

    /// Reads the chain up to record `to` and passes each record to `see`.
    async fn read_to(
        &mut self,
        client: &Client,
        to: u64,
        mut see: impl FnMut(&JournalRecord) -> Result<()>,
    ) -> Result<()> {
        if self.seq >= to {
            return Ok(());
        }
        let mut reader = client.read_journal(ReadJournalRequest {
            partition: self.partition,
            from_seq: self.seq + 1,
            limit: to - self.seq,
            ..ReadJournalRequest::default()
        });
        while self.seq < to {
            let Some(entries) = timeout(PATIENCE, reader.next())
                .await
                .with_context(|| format!("partition {}: no new records", self.partition))??
            else {
                bail!(
                    "partition {}: the journal ends at record {}, expected {to}",
                    self.partition,
                    self.seq
                );
            };
            for entry in entries {
                let record = JournalRecord::decode(entry.record.clone())?;
                ensure!(
                    record.seq == self.seq + 1 && record.partition == self.partition,
                    "partition {}: found record {} of partition {}, expected record {}",
                    self.partition,
                    record.seq,
                    record.partition,
                    self.seq + 1
                );
                let hash = next_hash(&self.hash, &entry.record);
                ensure!(
                    hash[..] == entry.hash[..],
                    "partition {}: the hash of record {} does not match the chain",
                    self.partition,
                    record.seq
                );
                self.hash = hash;
                self.seq = record.seq;
                self.records += 1;
                see(&record)?;
            }
        }
        Ok(())
    }
}

/// Compares the journals with the clients' answers, and the journals of all nodes with each other.
///
/// # Errors
/// Fails with the first difference.
pub async fn settle(
    servers: &Servers,
    marks: &Marks,
    flows: &[FlowId],
    acknowledged: &[ExecutionId],
    expected: Expected,
) -> Result<Account> {
    let mut clients = Vec::new();
    for node in servers.nodes() {
        if servers.runs(&node) {
            clients.push((node.id, servers.client_of(&node).await?));
        }
    }
    let (_, client) = clients.first().context("no node runs")?;
    let mut account = Account::default();
    let mut counts = empty_counts(acknowledged)?;
    let mut chains = BTreeMap::new();
    for partition in servers.partitions() {
        let mut chain = ChainReader::from(partition, marks.get(&partition));
        let mut quiet_since = Instant::now();
        loop {
            // Read up to the furthest head of all nodes: the first node must catch up with it.
            let (mut here, mut furthest) = (0, 0);
            for (at, (_, client)) in clients.iter().enumerate() {
                let seq = heads(client)
                    .await?
                    .get(&partition)
                    .map_or(0, |head| head.seq);
                furthest = furthest.max(seq);
                if at == 0 {
                    here = seq;
                }
            }
            if here > chain.seq {
                quiet_since = Instant::now();
            }
            chain
                .read_to(client, here, |record| {
                    count_record(&mut counts, flows, record)
                })
                .await?;
            let complete = all_complete(&counts, partition, expected);
            if complete && here >= furthest {
                break;
            }
            ensure!(
                quiet_since.elapsed() < PATIENCE,
                "partition {partition}: record {here} of {furthest}; {}",
                first_incomplete(&counts, expected)
            );
            sleep(LOOK_INTERVAL).await;
        }
        account.records += chain.records;
        chains.insert(partition, chain);
    }
    for (id, count) in &counts {
        check(ExecutionId(*id), count, expected)?;
    }
    account.executions = counts.len() as u64;
    for (id, client) in &clients[1..] {
        account.records += same_chains(client, &chains, marks)
            .await
            .with_context(|| format!("node {id}"))?;
    }
    Ok(account)
}

/// Verifies the chains of one node and compares them with the first node's.
async fn same_chains(
    client: &Client,
    chains: &BTreeMap<u32, ChainReader>,
    marks: &Marks,
) -> Result<u64> {
    let mut records = 0;
    for (partition, first) in chains {
        let deadline = Instant::now() + LAG_PATIENCE;
        while heads(client)
            .await?
            .get(partition)
            .map_or(0, |head| head.seq)
            < first.seq
        {
            ensure!(
                Instant::now() < deadline,
                "partition {partition} did not catch up with record {}",
                first.seq
            );
            sleep(LOOK_INTERVAL).await;
        }
        let mut chain = ChainReader::from(*partition, marks.get(partition));
        chain.read_to(client, first.seq, |_| Ok(())).await?;
        ensure!(
            chain.hash == first.hash,
            "partition {partition}: the chain differs from the other nodes' chains"
        );
        records += chain.records;
    }
    Ok(records)
}

/// Creates empty counts for every acknowledged execution.
fn empty_counts(acknowledged: &[ExecutionId]) -> Result<HashMap<[u8; 16], RecordCounts>> {
    let mut counts = HashMap::with_capacity(acknowledged.len());
    for id in acknowledged {
        let earlier = counts.insert(id.0, RecordCounts::default());
        ensure!(
            earlier.is_none(),
            "{id} was the answer to two different request ids"
        );
    }
    Ok(counts)
}

fn count_record(
    counts: &mut HashMap<[u8; 16], RecordCounts>,
    flows: &[FlowId],
    record: &JournalRecord,
) -> Result<()> {
    let Ok(id) = <[u8; 16]>::try_from(&record.execution_id[..]) else {
        return Ok(());
    };
    let Some(count) = counts.get_mut(&id) else {
        // Only the record of an execution's start names the flow. Other flows may run at the same time.
        ensure!(
            record.kind != "execution.started"
                || flows.iter().all(|flow| record.flow_id[..] != flow.0[..]),
            "{} is in the journal (record {}, request id {:?}), but no client started it",
            ExecutionId(id),
            record.seq,
            record.request_id
        );
        return Ok(());
    };
    match record.kind.as_str() {
        "execution.started" => count.starts += 1,
        "execution.succeeded" => count.succeeded += 1,
        "execution.failed" | "execution.cancelled" | "execution.timed_out" => {
            count.ended_otherwise += 1;
        }
        "step.succeeded" | "step.failed" | "step.dead" | "step.cancelled" => {
            count.complete(record.step);
        }
        _ => {}
    }
    Ok(())
}

impl RecordCounts {
    fn complete(&mut self, step: u32) {
        let (word, bit) = (step as usize / 64, 1_u64 << (step % 64));
        if self.completed.len() <= word {
            self.completed.resize(word + 1, 0);
        }
        self.completed_twice |= self.completed[word] & bit != 0;
        self.completed[word] |= bit;
        self.completions += 1;
    }

    fn is_complete(&self, expected: Expected) -> bool {
        match expected {
            Expected::Succeeded { .. } => self.succeeded + self.ended_otherwise > 0,
            Expected::Running => self.starts > 0,
        }
    }
}

fn all_complete(
    counts: &HashMap<[u8; 16], RecordCounts>,
    partition: u32,
    expected: Expected,
) -> bool {
    counts.iter().all(|(id, count)| {
        count.is_complete(expected) || u32::from(ExecutionId(*id).partition().0) != partition
    })
}

fn first_incomplete(counts: &HashMap<[u8; 16], RecordCounts>, expected: Expected) -> String {
    let open: Vec<_> = counts
        .iter()
        .filter(|(_, count)| !count.is_complete(expected))
        .collect();
    let Some((id, count)) = open.first() else {
        return "all executions are as expected".to_owned();
    };
    format!(
        "{} acknowledged executions are not as expected ({expected:?}), and no record has arrived for {PATIENCE:?}; one of them is {}: {count:?}",
        open.len(),
        ExecutionId(**id)
    )
}

fn check(id: ExecutionId, count: &RecordCounts, expected: Expected) -> Result<()> {
    ensure!(
        count.starts == 1,
        "{id} was acknowledged, but started {} times in the journal",
        count.starts
    );
    ensure!(
        !count.completed_twice,
        "{id}: a step was completed twice: {count:?}"
    );
    match expected {
        Expected::Succeeded { steps } => ensure!(
            count.succeeded == 1 && count.ended_otherwise == 0 && count.completions == steps,
            "{id} did not succeed exactly once with {steps} steps: {count:?}"
        ),
        Expected::Running => ensure!(
            count.succeeded + count.ended_otherwise == 0,
            "{id} has ended, but should still be running: {count:?}"
        ),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: [u8; 16] = [7; 16];
    const FLOW: FlowId = FlowId([3; 16]);
    const ONE_STEP: Expected = Expected::Succeeded { steps: 1 };

    fn record(kind: &str, step: u32) -> JournalRecord {
        JournalRecord {
            kind: kind.to_owned(),
            flow_id: FLOW.0.to_vec().into(),
            execution_id: ID.to_vec().into(),
            step,
            ..JournalRecord::default()
        }
    }

    fn verdict(kinds: &[(&str, u32)], expected: Expected) -> Result<()> {
        let mut counts = empty_counts(&[ExecutionId(ID)])?;
        for (kind, step) in kinds {
            count_record(&mut counts, &[FLOW], &record(kind, *step))?;
        }
        check(ExecutionId(ID), &counts[&ID], expected)
    }

    #[test]
    fn complete_executions_pass() {
        let whole = [
            ("execution.started", 0),
            ("step.scheduled", 1),
            ("step.succeeded", 1),
            ("execution.succeeded", 0),
        ];
        verdict(&whole, ONE_STEP).expect("valid records");
        verdict(&whole[..2], Expected::Running).expect("valid records");
    }

    #[test]
    fn lost_duplicate_and_unrequested_executions_are_reported() {
        let fails = |kinds: &[(&str, u32)], expected| {
            verdict(kinds, expected)
                .expect_err("must not pass")
                .to_string()
        };
        assert!(fails(&[], ONE_STEP).contains("started 0 times"));
        let twice = [("execution.started", 0), ("execution.started", 0)];
        assert!(fails(&twice, ONE_STEP).contains("started 2 times"));
        let step_twice = [
            ("execution.started", 0),
            ("step.succeeded", 70),
            ("step.succeeded", 70),
        ];
        assert!(fails(&step_twice, ONE_STEP).contains("completed twice"));
        let failed = [("execution.started", 0), ("execution.failed", 0)];
        assert!(fails(&failed, ONE_STEP).contains("did not succeed"));
        assert!(fails(&failed, Expected::Running).contains("has ended"));
        let ended_twice = [
            ("execution.started", 0),
            ("step.succeeded", 1),
            ("execution.succeeded", 0),
            ("execution.succeeded", 0),
        ];
        assert!(fails(&ended_twice, ONE_STEP).contains("did not succeed exactly once"));
        let mut none = empty_counts(&[]).expect("no executions");
        let unknown = count_record(&mut none, &[FLOW], &record("execution.started", 0))
            .expect_err("no client started it");
        assert!(unknown.to_string().contains("no client started"));
        let same =
            empty_counts(&[ExecutionId(ID), ExecutionId(ID)]).expect_err("one execution twice");
        assert!(same.to_string().contains("two different request ids"));
    }
}
