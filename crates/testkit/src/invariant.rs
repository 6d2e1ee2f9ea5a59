//! The invariants, with one file for each. They check the committed rows after every batch, each replica after every
//! entry, all answers to clients and workers, and whole tables from time to time.
//!
//! They share no logic with the core, so that a bug there cannot hide itself here.

pub mod acknowledged;
pub mod answers;
pub mod batches;
pub mod calls;
pub mod checkpoints;
pub mod children;
pub mod completions;
pub mod counters;
pub mod ends;
pub mod fold;
pub mod joins;
pub mod journal;
pub mod leases;
pub mod liveness;
pub mod lost;
pub mod occurrences;
pub mod owners;
pub mod places;
pub mod questions;
pub mod reads;
pub mod replicas;
pub mod request_ids;
pub mod resources;
pub mod retention;
pub mod tenants;
pub mod tokens;
pub mod turns;
mod view;

use std::{collections::BTreeSet, fmt};

use tidemill_core::{Rejection, command::CompletionStatus, memory::MemoryRows};
use tidemill_rows::{
    Batch, Mutation, Stored,
    journal::{JournalEntry, JournalRecord, kind},
    key::{PREFIX_LEN, Table},
    table::{
        ExecutionRow, StepRow, Timer, TimerKind, execution_key, step_of_key, steps_prefix,
        timer_of_key,
    },
};
use tidemill_types::{ExecutionId, PartitionId, TaskId, TenantId};

pub use acknowledged::Acknowledged;

/// An invariant that was violated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the invariant. It begins with its number in `docs/simulator.md`, if it has one.
    pub invariant: &'static str,
    /// The contradiction that was found.
    pub detail: String,
}

impl Violation {
    /// Creates a violation.
    #[must_use]
    pub fn new(invariant: &'static str, detail: impl Into<String>) -> Self {
        Self {
            invariant,
            detail: detail.into(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.detail)
    }
}

/// The result of a check.
pub type Checked = Result<(), Violation>;

/// All invariants, with what they remember of earlier batches and answers.
#[derive(Debug, Default)]
pub struct Checks {
    /// I6: the journal has no gap.
    pub journal: journal::Journal,
    /// I8: the state of an execution follows from its journal. Other invariants use this history too.
    pub history: fold::History,
    /// I1: acknowledged commands stay.
    pub acknowledged: acknowledged::Acknowledgements,
    /// I2: one execution for each request id.
    pub request_ids: request_ids::RequestIds,
    /// I4: one effective completion for each step.
    pub completions: completions::Completions,
    /// I7: replicas are identical.
    pub replicas: replicas::Replicas,
    /// I3: one ledger row for each occurrence.
    pub occurrences: occurrences::Occurrences,
    /// I9: no read goes back in time.
    pub reads: reads::Reads,
    /// The first answer of a `respond` counts.
    pub answers: answers::Answers,
    /// I12: no lease ends that a worker still has.
    pub leases: leases::Leases,
    /// I19: no step runs twice unnoticed.
    pub lost: lost::Lost,
    /// I13: nothing is deleted before its retention ends.
    pub retention: retention::Retention,
    /// I16: tenants do not notice each other.
    pub tenants: tenants::Tenants,
    /// I20: refresh tokens are sent once.
    pub tokens: tokens::Tokens,
    /// I21: a call has one child and one effect.
    pub children: children::Children,
    /// I23: executions with the same key take turns.
    pub turns: turns::Turns,
    /// I24: a step is answered or times out.
    pub questions: questions::Questions,
    pub checkpoints: checkpoints::Checkpoints,
    /// I26: a join runs once, with all messages.
    pub joins: joins::Joins,
    last: Vec<JournalRecord>,
}

impl Checks {
    /// Checks a batch after it was applied to the committed rows. `now_ms` is the true time, not that of a node.
    ///
    /// # Errors
    /// The first violation.
    pub fn on_batch(
        &mut self,
        now_ms: u64,
        partition: PartitionId,
        batch: &Batch,
        rows: &MemoryRows,
    ) -> Checked {
        self.last.clear();
        let mut touched = BTreeSet::new();
        for mutation in &batch.mutations {
            let key = mutation.key();
            if key[..2] != partition.0.to_be_bytes() {
                return Err(Violation::new(
                    "batches stay in their partition",
                    format!("a batch of partition {partition} has key {key:?}"),
                ));
            }
            if key[2] == Table::Journal as u8
                && let Mutation::DeleteRange { from, to } = mutation
            {
                self.journal.on_removal(partition, from, to)?;
            } else if key[2] == Table::Journal as u8 {
                let record = self.journal.on_mutation(partition, mutation)?;
                self.last.push(record);
            } else if !partition.is_catalog() {
                touched.extend(execution_of(mutation));
            } else if key[2] == Table::ConnectionToken as u8 {
                self.tokens.on_mutation(mutation)?;
            }
        }
        for record in &self.last {
            self.tenants.on_record(record)?;
            if partition.is_catalog() {
                self.acknowledged.on_catalog_record(record);
                continue;
            }
            self.request_ids.on_record(record, &self.history)?;
            self.children.on_record(record, &self.history, rows)?;
            self.questions.on_record(record)?;
            self.checkpoints.on_record(record);
            self.completions.on_record(record)?;
            self.leases.on_record(record)?;
            self.lost.on_record(record);
            self.retention.on_record(now_ms, record, rows)?;
            // This record names an execution but is about its flow, so it is not part of the execution's history.
            if record.kind != kind::FLOW_EXECUTED {
                self.history.on_record(record)?;
            }
            self.acknowledged.on_schedule_record(record);
        }
        if !partition.is_catalog() {
            batches::is_affordable(partition, &self.last)?;
            self.occurrences.on_batch(batch, &self.last, rows)?;
            self.turns.on_batch(partition, batch, rows)?;
            // After the records, because one batch can start a child, end it, and delete the row of its call.
            for mutation in &batch.mutations {
                if mutation.key()[2] == Table::Call as u8 {
                    self.children.on_mutation(mutation, &self.history)?;
                }
            }
        }
        for execution in touched {
            self.history.compare(execution, rows)?;
            places::of_execution(execution, rows)?;
            counters::of_execution(execution, rows)?;
            self.answers.of_execution(execution, rows)?;
            self.checkpoints.of_execution(execution, rows)?;
            self.joins.of_execution(execution, rows)?;
            self.reads.on_change(execution, rows)?;
            self.check_calls_and_turn(execution, rows)?;
        }
        Ok(())
    }

    fn check_calls_and_turn(&mut self, id: ExecutionId, rows: &MemoryRows) -> Checked {
        if let Some(row) = view::row::<ExecutionRow>(rows, &execution_key(id))? {
            self.turns.of_execution(id, &row, rows)?;
            self.children.of_execution(id, &row);
            let steps = match self.children.has_called(id) {
                true => view::with_prefix(rows, &steps_prefix(id)),
                false => Vec::new(),
            };
            for (key, value) in steps {
                let step: StepRow = view::decode(&key, value)?;
                if let (Some(id), Some(calls)) = (step_of_key(&key), &step.calls) {
                    self.children.of_step(id, calls)?;
                    calls::of_step(id, (&step, calls), &row, rows)?;
                }
            }
        }
        calls::of_child(id, &self.children, &self.history, rows)
    }

    /// Checks whole tables against each other, to find errors that no single batch shows.
    ///
    /// # Errors
    /// The first violation.
    pub fn at_rest(&mut self, partition: PartitionId, rows: &MemoryRows) -> Checked {
        self.journal.whole(partition, rows)?;
        if partition.is_catalog() {
            counters::catalog(rows)?;
            resources::references(rows)?;
            owners::index(rows)?;
            tokens::have_connections(rows)?;
            self.reads.on_flows(rows)
        } else {
            places::whole(partition, rows)?;
            turns::whole(partition, rows)?;
            counters::partition(partition, rows, &self.children)?;
            self.occurrences.whole(partition, rows)?;
            self.acknowledged.whole(partition, rows, &self.history)
        }
    }

    /// Checks an answer that a client received for a successful request.
    ///
    /// # Errors
    /// If the change is not in the journal, or belongs to another tenant.
    pub fn on_acknowledged(
        &mut self,
        tenant: TenantId,
        request_id: &str,
        what: &Acknowledged,
    ) -> Checked {
        self.tenants.on_acknowledged(tenant, what)?;
        if let Acknowledged::Answered { step, changed } = *what {
            let request = (tenant, request_id);
            self.questions.on_accepted(request, step, changed)?;
        }
        self.request_ids
            .on_acknowledged(tenant, request_id, what, &self.history)?;
        self.acknowledged
            .on_acknowledged(tenant, request_id, what, &self.history)
    }

    /// Checks an answer that a client received for a rejected request. `op` describes the request.
    ///
    /// # Errors
    /// If the client cannot have caused this rejection, or must not see it.
    pub fn on_rejected(
        &mut self,
        tenant: TenantId,
        request_id: &str,
        op: &str,
        rejection: &Rejection,
    ) -> Checked {
        self.tenants.on_rejected(tenant, rejection)?;
        self.questions.on_rejected(tenant, request_id, rejection)?;
        self.acknowledged.on_rejected(request_id, op, rejection)
    }

    /// Checks an answer that a worker received for a completion.
    ///
    /// # Errors
    /// If the journal contradicts the answer.
    pub fn on_completed(&mut self, task: TaskId, status: &CompletionStatus) -> Checked {
        self.completions.on_answered(task, status)
    }

    /// Returns the journal records of the last batch.
    #[must_use]
    pub fn last(&self) -> &[JournalRecord] {
        &self.last
    }

    /// Returns the number of journal records of this kind in the last batch.
    #[must_use]
    pub fn last_of(&self, kind: &str) -> usize {
        self.last.iter().filter(|r| r.kind == kind).count()
    }

    /// Returns the journal records of the last batch as text.
    #[must_use]
    pub fn last_records(&self) -> Vec<String> {
        let line = |record: &JournalRecord| {
            let about = record
                .execution
                .map(|id| id.to_string())
                .or_else(|| record.flow.map(|id| id.to_string()));
            format!(
                "journal {}/{} {} {} step {} attempt {} {} {}",
                record.partition,
                record.seq,
                record.kind,
                about.unwrap_or_default(),
                i64::from(record.step) - 1,
                record.attempt,
                record.node,
                record.detail,
            )
        };
        self.last.iter().map(line).collect()
    }
}

/// Returns the execution that a changed row belongs to, if its key contains one.
fn execution_of(mutation: &Mutation) -> Option<ExecutionId> {
    const BY_EXECUTION: [u8; 8] = [
        Table::Execution as u8,
        Table::Step as u8,
        Table::Message as u8,
        Table::Queue as u8,
        Table::Lease as u8,
        Table::Join as u8,
        Table::Call as u8,
        Table::Return as u8,
    ];
    let key = mutation.key();
    let at = match key[2] {
        tag if BY_EXECUTION.contains(&tag) => PREFIX_LEN,
        tag if tag == Table::Timer as u8 => {
            let Timer { kind, step, .. } = timer_of_key(key)?;
            // The request id of a call that was cancelled before its start names an execution that never existed.
            let is_of_execution = !kind.is_of_flow() && kind != TimerKind::ForgetRequest;
            return is_of_execution.then_some(step.execution);
        }
        tag if tag == Table::ExecutionByFlow as u8 => PREFIX_LEN + 16,
        _ => return None,
    };
    let id = key.get(at..at + 16)?.try_into().ok()?;
    Some(ExecutionId(id))
}

/// Decodes a journal row, and the record in it.
fn record_of(value: &bytes::Bytes) -> Option<(JournalEntry, JournalRecord)> {
    let entry = JournalEntry::from_bytes(value.clone()).ok()?;
    let record = JournalRecord::from_bytes(entry.record.clone()).ok()?;
    Some((entry, record))
}
