//! Tests of a partition's decider. They send commands, and check the replies, the steps and the journal.

mod activity;
mod agents;
mod alerts;
mod answering;
mod aside;
mod backfilling;
mod backlog;
mod calling;
mod checkpoints;
mod concurrency;
mod controlling;
mod copies;
mod defaults;
mod deleting;
mod disk_use;
mod ending;
mod environments;
mod error_edges;
mod failing;
mod fan_outs;
mod flowing;
mod input;
mod items;
mod joining;
mod jumping;
mod large;
mod late;
mod limits;
mod logs;
mod missing;
mod node_state;
mod pages;
mod places;
mod remembering;
mod removals;
mod removing;
mod repairing;
mod repeating;
mod responding;
mod scheduling;
mod served;
mod sessions;
mod setting_back;
mod shares;
mod signals;
mod starting;
mod telling;
mod tenants;
mod trying;
mod variables;
mod windows;
mod working;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Value, json};
use tidemill_rows::{
    Batch, Epoch, Hash, Mutation, Stored,
    journal::{JournalEntry, JournalRecord},
    key::{self, Table, after_prefix},
    table::{
        ErrorRow, ExecutionRow, ExecutionState, ExecutionTrigger, Message, StepRow, StepState,
        execution_key, message_key, step_of_key, steps_prefix,
    },
};
use tidemill_types::{
    ExecutionId, FlowId, PartitionId, Scope, TaskId, TenantId, Timestamp, limits::STEPS_KEPT_MAX,
};

use super::*;
use crate::{Rejection, command::*, memory::MemoryRows, write_buffer::Rows};

const HOME: PartitionId = PartitionId(1);

/// A partition under test, with its applied rows and a clock.
struct Bench {
    config: PartitionConfig,
    home: PartitionId,
    partition: Partition,
    rows: MemoryRows,
    now: Timestamp,
    seq: u64,
    /// The latest time of all batches.
    fence_time: Timestamp,
    /// The caller of all commands.
    scope: Scope,
    entropy: u64,
    activation: u64,
    grants: Vec<TaskGrant>,
    /// Messages about calls that no test has delivered yet.
    mail: Vec<tidemill_rows::table::CallMessage>,
    completed: Vec<(TaskId, CompletionStatus)>,
    superseded: Vec<SessionKey>,
    cancelled: Vec<(TaskId, Option<SessionKey>)>,
    /// Notifications about executions that have ended.
    notified: Vec<EndedExecution>,
    /// Executions without such a notification. The caller has to read their end from rows.
    not_notified: Vec<ExecutionId>,
    failures: Vec<(FlowId, FlowFailure)>,
    /// Steps whose stored rows contradict each other. `None` if the test expects none.
    contradictions: Option<Vec<StepId>>,
    /// How late each occurrence of a schedule was decided.
    late_ms: Vec<u64>,
    batch_rows_max: usize,
    batch_bytes_max: usize,
    fuel_max: u64,
}

impl Bench {
    fn new() -> Self {
        Self::with_config(PartitionConfig::default())
    }

    /// Keeps no steps in memory, so that each test fails if its code needs a step that it has not read.
    fn with_config(mut config: PartitionConfig) -> Self {
        config.steps_kept_max = 0;
        let rows = MemoryRows::default();
        let now = Timestamp::from_millis(1_800_000_000_000);
        let partition = Partition::recover(config.clone(), HOME, now, &rows).expect("no damage");
        Self {
            config,
            partition,
            rows,
            now,
            seq: 0,
            fence_time: Timestamp::default(),
            scope: Scope::open(),
            entropy: 0,
            activation: 0,
            home: HOME,
            grants: Vec::new(),
            mail: Vec::new(),
            completed: Vec::new(),
            superseded: Vec::new(),
            cancelled: Vec::new(),
            notified: Vec::new(),
            not_notified: Vec::new(),
            failures: Vec::new(),
            contradictions: None,
            late_ms: Vec::new(),
            batch_rows_max: 0,
            batch_bytes_max: 0,
            fuel_max: 0,
        }
    }

    /// Creates a partition with one worker. The worker serves the component `w` and accepts `limit` tasks at once.
    fn with_worker(limit: u32) -> Self {
        let mut bench = Self::new();
        bench.worker(1, limit);
        bench
    }

    fn worker(&mut self, session: u64, limit: u32) {
        self.send(PartitionCommand::Session(SessionUpdate {
            tenant: self.scope.tenant,
            worker: format!("w{session}").into(),
            ..new_session(1, session, limit)
        }));
    }

    /// Sends a command and returns its reply.
    fn ask(&mut self, command: PartitionCommand) -> Result<PartitionReply, Rejection> {
        let reply = self
            .partition
            .handle(command, self.now, &self.rows)
            .map_err(|error| error.rejection().expect("no damage"));
        self.commit();
        // If the batch was full, the actor calls `tick` again immediately.
        while self.partition.dispatch_waits && !self.partition.holds_all_steps() {
            self.advance(0);
        }
        reply
    }

    /// Sends a command that must not be rejected.
    fn send(&mut self, command: PartitionCommand) {
        self.ask(command).expect("not rejected");
    }

    fn commit(&mut self) {
        self.fuel_max = self.fuel_max.max(self.partition.fuel_spent);
        if self.partition.has_batch() {
            self.seq += 1;
            let estimated = self.partition.batch_bytes();
            let taken = self.partition.take_batch(Epoch::default(), self.seq);
            let taken = taken.expect("no damage");
            let rows = taken.rows();
            let batch = Batch::decode(taken.into_bytes()).expect("a batch");
            self.fence_time = self.fence_time.max(batch.time);
            let batch = batch.mutations;
            assert_eq!(batch.len(), rows);
            self.batch_rows_max = self.batch_rows_max.max(batch.len());
            let bytes: usize = batch
                .iter()
                .map(|mutation| match mutation {
                    Mutation::Put { key, value } => key.len() + value.len(),
                    Mutation::Delete { key } => key.len(),
                    Mutation::DeleteRange { from, to } => from.len() + to.len(),
                })
                .sum();
            self.batch_bytes_max = self.batch_bytes_max.max(bytes);
            assert!(
                estimated >= bytes / 2 && estimated <= bytes * 2 + 512,
                "the batch has {bytes} bytes, the estimate was {estimated}"
            );
            assert!(
                batch
                    .iter()
                    .all(|m| m.key()[..2] == self.home.0.to_be_bytes()),
                "a key belongs to another partition"
            );
            self.rows.apply(&batch);
            self.partition.applied(self.seq);
        }
        for effect in self.partition.take_effects() {
            match effect {
                PartitionEffect::Grant(grant) => self.grants.push(*grant),
                PartitionEffect::Call(message) => self.mail.push(*message),
                PartitionEffect::Completed { task, status, .. } => {
                    self.completed.push((task, status))
                }
                PartitionEffect::SessionSuperseded { session } => self.superseded.push(session),
                PartitionEffect::LeaseCancelled { task, session } => {
                    self.cancelled.push((task, session))
                }
                PartitionEffect::Ended(ended) => self.notified.push(*ended),
                PartitionEffect::EndUntold { execution } => {
                    self.not_notified.push(execution);
                }
                PartitionEffect::Failed { owner, failure } => {
                    self.failures.push((owner.flow, failure));
                }
                PartitionEffect::OccurrenceDecided { late_ms } => self.late_ms.push(late_ms),
                PartitionEffect::RowsContradict { step } => {
                    let expected = self.contradictions.as_mut();
                    expected.expect("no row is missing").push(step);
                }
                _ => {}
            }
        }
    }

    fn advance(&mut self, ms: u64) {
        self.now = self.now.plus_millis(ms);
        self.partition
            .tick(self.now, &self.rows)
            .expect("no damage");
        self.commit();
    }

    /// Replaces the leader. The new one recovers from the rows.
    fn fail_over(&mut self) {
        self.partition = Partition::recover(self.config.clone(), self.home, self.now, &self.rows)
            .expect("no damage");
        self.seq = 0;
    }

    fn arm(&mut self, document: &str) -> FlowId {
        self.entropy += 1;
        let flow = FlowId::new(self.now.as_millis(), self.home, self.entropy);
        self.arm_again(flow, document);
        flow
    }

    fn arm_again(&mut self, flow: FlowId, document: &str) {
        self.arm_version(flow, 1, document);
    }

    fn arm_version(&mut self, flow: FlowId, version: u32, document: &str) {
        let documents = tidemill_flow::parse(document).expect("a valid document");
        let document = Bytes::from(tidemill_flow::canonical_json(&documents[0]));
        self.activation += 1;
        let reply = self.ask(PartitionCommand::Arm(ArmFlow {
            tenant: self.scope.tenant,
            flow,
            name: documents[0].name.clone().unwrap_or_default(),
            version,
            document,
            content_hash: Hash([1; 32]),
            activation: self.activation,
            without_workers: true,
            owners: Default::default(),
            started_by: self.scope.account(),
            co_starters: Vec::new(),
            environment: Default::default(),
        }));
        assert_eq!(reply, Ok(PartitionReply::Done { changed: true }));
    }

    fn start_command(&mut self, flow: FlowId, data: Value, request_id: &str) -> PartitionCommand {
        self.entropy += 1;
        PartitionCommand::Start(StartExecution {
            scope: self.scope.clone(),
            flow,
            message: message(data),
            request_id: request_id.into(),
            traceparent: String::new(),
            tracestate: String::new(),
            entropy: self.entropy,
            request_id_only: false,
            webhook_guard: String::new(),
            trigger: ExecutionTrigger::Request,
            notify_end: NotifyEnd::No,
        })
    }

    fn start(&mut self, flow: FlowId, data: Value) -> ExecutionId {
        let request_id = format!("r{}", self.entropy);
        let command = self.start_command(flow, data, &request_id);
        match self.ask(command) {
            Ok(PartitionReply::Started {
                execution,
                created: true,
            }) => execution,
            other => panic!("not started: {other:?}"),
        }
    }

    fn cancel_by_hand(&mut self, execution: ExecutionId) {
        self.send(PartitionCommand::Cancel(CancelExecution {
            scope: Scope::open(),
            execution,
            reason: String::new(),
            request_id: "cancel".into(),
        }));
    }

    /// Returns the oldest task that no test has taken yet.
    fn take(&mut self) -> TaskGrant {
        assert!(!self.grants.is_empty(), "no task was sent");
        self.grants.remove(0)
    }

    fn complete(&mut self, task: TaskId, outcome: Outcome) -> CompletionStatus {
        self.complete_with(task, outcome, "", None)
    }

    /// Completes a task that has printed this log and depends on this state.
    fn complete_with(
        &mut self,
        task: TaskId,
        outcome: Outcome,
        log: &str,
        state_revision: Option<Hash>,
    ) -> CompletionStatus {
        let session = SessionKey {
            gateway: 1,
            session: 1,
        };
        match self.ask(PartitionCommand::Complete(CompleteTask {
            tenant: self.scope.tenant,
            account: "".into(),
            task,
            outcome,
            request: None,
            session,
            log: log.to_owned(),
            state_revision,
        })) {
            Ok(PartitionReply::Completed(status)) => status,
            other => panic!("not completed: {other:?}"),
        }
    }

    fn succeed(&mut self, task: TaskId, data: &[Value]) {
        let messages = data.iter().cloned().map(output).collect();
        let outcome = Outcome::Success {
            messages,
            node_state: None,
        };
        assert_eq!(self.complete(task, outcome), CompletionStatus::Accepted);
    }

    fn fail(&mut self, task: TaskId, fatal: bool) {
        let error = ErrorRow {
            code: "BROKEN".into(),
            message: "it broke".into(),
            fatal,
            ..Default::default()
        };
        assert_eq!(
            self.complete(task, Outcome::Failure(error)),
            CompletionStatus::Accepted
        );
    }

    /// Completes all tasks, and all tasks that follow from them. Each one returns the messages that it received.
    fn echo_all(&mut self) {
        while !self.grants.is_empty() {
            let grant = self.take();
            let data: Vec<Value> = grant.inputs.iter().map(|(m, _)| value(m)).collect();
            self.succeed(grant.task, &data);
        }
    }

    fn execution(&self, id: ExecutionId) -> ExecutionRow {
        let row = self
            .rows
            .get(&execution_key(id))
            .expect("rows")
            .expect("an execution");
        ExecutionRow::from_bytes(row).expect("a row")
    }

    fn state(&self, id: ExecutionId) -> ExecutionState {
        self.execution(id).state
    }

    fn steps(&self, id: ExecutionId) -> BTreeMap<u32, StepRow> {
        let from = steps_prefix(id);
        let to = after_prefix(&from);
        let rows = self.rows.scan(&from, &to, usize::MAX, false).expect("rows");
        rows.into_iter()
            .map(|(k, v)| {
                (
                    step_of_key(&k).expect("a step").step,
                    StepRow::from_bytes(v).expect("a row"),
                )
            })
            .collect()
    }

    fn step_states(&self, id: ExecutionId) -> Vec<StepState> {
        self.steps(id).values().map(|step| step.state).collect()
    }

    /// Returns the data of the messages that a step has returned.
    fn outputs(&self, id: ExecutionId, step: u32) -> Vec<Value> {
        let step = &self.steps(id)[&step];
        (step.first_output..step.first_output + step.outputs)
            .map(|number| {
                let row = self
                    .rows
                    .get(&message_key(id, number))
                    .expect("rows")
                    .expect("a message");
                value(&Message::from_bytes(row).expect("a row"))
            })
            .collect()
    }

    fn journal(&self) -> Vec<JournalRecord> {
        let prefix = key::prefix(self.home, Table::Journal);
        let to = after_prefix(&prefix);
        let rows = self
            .rows
            .scan(&prefix, &to, usize::MAX, false)
            .expect("rows");
        let read = |(_, value)| {
            let entry = JournalEntry::from_bytes(value).expect("an entry");
            JournalRecord::from_bytes(entry.record).expect("a record")
        };
        rows.into_iter().map(read).collect()
    }

    fn kinds_of(&self, id: ExecutionId) -> Vec<String> {
        self.journal()
            .into_iter()
            .filter(|r| r.execution == Some(id))
            .map(|r| r.kind)
            .collect()
    }

    /// Returns the number of rows in a table.
    fn count(&self, table: Table) -> usize {
        self.rows
            .iter()
            .filter(|(key, _)| key[2] == table as u8)
            .count()
    }
}

fn message(data: Value) -> Message {
    Message {
        data: data.to_string().into(),
        ..Message::default()
    }
}

fn output(data: Value) -> OutputMessage {
    OutputMessage {
        message: message(data),
        targets: Targets::All,
    }
}

fn value(message: &Message) -> Value {
    serde_json::from_slice(&message.data).expect("JSON")
}

/// Returns the first report of a worker's session. It serves the component `w`.
fn new_session(gateway: u64, session: u64, limit: u32) -> SessionUpdate {
    SessionUpdate {
        key: SessionKey { gateway, session },
        tenant: TenantId::DEFAULT,
        account: "".into(),
        worker: "w".into(),
        serves: vec![("w".into(), "".into())],
        lease_ms: 30_000,
        limit,
        bytes_max: 0,
        gone: false,
        instance: 0,
        number: 0,
        shares_credits: false,
        first_number: 0,
        holds: Vec::new(),
        token: 0,
        environment: Default::default(),
    }
}

/// Returns a flow whose nodes `a`, `b`, … form a chain. All of them use the worker component `w`.
fn chain(length: u8) -> String {
    let node = |n: u8| char::from(b'a' + n);
    let nodes: Vec<String> = (0..length)
        .map(|n| format!("{{id: {}, componentId: w, function: f}}", node(n)))
        .collect();
    let edges: Vec<String> = (1..length)
        .map(|n| format!("{{source: {}, target: {}}}", node(n - 1), node(n)))
        .collect();
    format!(
        "name: chain\ngraph:\n  nodes: [{}]\n  edges: [{}]\n",
        nodes.join(", "),
        edges.join(", ")
    )
}
