//! Commands for the deciders, with their replies and effects.
//!
//! Everything that a decision needs from outside is a field of its command, such as random numbers.
//!
//! Commands that a client can cause have a [`Scope`]. A flow or execution that the caller does not see is answered like
//! one that never existed. Commands that the engine sends itself have none.

// Long because: it lists all commands, replies and effects of a partition in one place.

mod agents;
mod answer;
mod catalog;
mod complete;
mod components;
mod failure;
mod place;
mod repair;
mod restarted;
mod session;
mod signal;
mod tokens;

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use tidemill_flow::schedule::Occurrence;
use tidemill_rows::{
    Hash,
    table::{
        AlertRow, BackfillRow, CallMessage, ExecutionRow, ExecutionState, ExecutionTrigger,
        FlowOwners, Message, ScheduleChange,
    },
};
use tidemill_types::{
    ExecutionId, FlowId, Scope, StepId, TaskId, TenantId, Timestamp, sharing::Tier,
};

pub use self::{
    agents::{AgentChange, AgentPresence, AgentRoutes, ChangeAgent, RoutedAgent},
    answer::{ADDRESS_KEY_PREFIX, ANONYMOUS, AnswerStep, ChosenStep, Question},
    catalog::{
        AdmitPerson, AnswerLogin, ApplyFlow, CatalogCommand, CatalogEffect, CatalogReply,
        PatchFlow, PrepareTrial, RecoverAdmin, TokenUse,
    },
    complete::{
        CompleteTask, CompletionStatus, Outcome, OutputMessage, SaveCheckpoint, SentRequest,
        ServedOutcome, Targets,
    },
    components::{Components, ConnectedWorker, ServedFunction},
    failure::FlowFailure,
    place::SetPlace,
    repair::Repair,
    restarted::Restarted,
    session::{LimitedToken, RenewLease, SessionKey, SessionUpdate},
    signal::SendSignal,
    tokens::{ChangeTokens, IssuedTokens, TokenChange, TokenFailure},
};
use crate::{Culprit, Owner, journal::ChangeJournal};

/// Commands for a partition's decider.
#[derive(Clone, Debug)]
pub enum PartitionCommand {
    /// Starts an execution.
    Start(StartExecution),
    /// Runs the draft of a flow once.
    StartTrial(StartTrial),
    /// Cancels a running execution.
    Cancel(CancelExecution),
    /// Runs dead steps of a failed execution again.
    Redrive(RedriveExecution),
    /// Like `Redrive` with exactly one step, which gets other data or is skipped.
    Repair(RedriveExecution, Repair),
    /// Deletes finished executions before their retention ends.
    Delete(DeleteExecutions),
    /// Answers a step whose flow node has `waitFor`.
    Answer(AnswerStep),
    /// Answers the steps that wait for a signal.
    Signal(SendSignal),
    /// Sets the place of a flow node with `new`.
    SetPlace(SetPlace),
    /// Stores a checkpoint of a task.
    Checkpoint(SaveCheckpoint),
    /// Delivers the outcome of a task.
    Complete(CompleteTask),
    /// Delivers a message about the call of a sub-flow. Its answer is an effect.
    Call(Box<CallMessage>),
    /// Renews the lease of a task whose worker is still running it.
    Renew(RenewLease),
    /// Adds, changes or ends a worker session.
    Session(SessionUpdate),
    /// Sets how many bytes of tasks the leader may send on a gateway's stream.
    GatewayRoom {
        /// Number of the gateway's stream.
        gateway: u64,
        /// Maximum total size in bytes of all tasks since the stream began, counted like [`TaskGrant::bytes`].
        room: u64,
        /// The bytes that the workers of each tenant have read since the previous command. `None` if the gateway has an
        /// older release.
        read: Option<Vec<(TenantId, u64)>>,
    },
    /// Ends all sessions of a gateway's stream, because the stream has ended.
    GatewayGone {
        /// Number of the gateway's stream.
        gateway: u64,
    },
    /// Frees the leases that workers have received with these tokens, because the tokens have ended.
    EndTokens {
        /// See [`SessionUpdate::token`].
        ended: Vec<u64>,
        /// Tokens that are still valid, but only for some steps. Their other leases are freed too.
        limited: Vec<LimitedToken>,
    },
    /// Lists the workers of the caller's tenant, and the functions that they serve or that steps wait for. Changes
    /// nothing.
    ListComponents {
        /// The environment whose workers and steps count; empty for `default`.
        environment: Arc<str>,
        /// The caller.
        scope: Scope,
    },
    /// Replaces the agents that the leader knows, unless it knows newer ones. Each new leader needs it before any session.
    RouteAgents {
        /// Grows with each change in the catalog.
        revision: u64,
        /// The agents of all tenants.
        routes: Arc<AgentRoutes>,
    },
    /// Replaces the alerts that the partition has, unless it has newer ones.
    SetAlerts {
        /// Grows with each change in the catalog.
        revision: u64,
        /// The alerts of all tenants.
        alerts: Arc<[AlertRow]>,
        /// The address of the console, for the links in notices.
        console: String,
    },
    /// Returns the state of agents. Changes nothing.
    ListAgents {
        /// Their tenant.
        tenant: TenantId,
        /// Their names.
        names: Vec<String>,
    },
    /// Arms a flow, because the catalog is starting it.
    Arm(ArmFlow),
    /// Disarms a flow, because the catalog is stopping it.
    Disarm(DisarmFlow),
    /// Deletes the rows of a flow that the catalog has deleted.
    Forget {
        /// The deleted flow.
        flow: FlowId,
        /// The tenant that the flow belonged to.
        tenant: TenantId,
    },
    /// Replaces the owners of a flow, unless the partition knows newer ones. A flow that was never armed becomes known.
    ChangeOwners {
        /// The flow.
        flow: FlowId,
        /// The tenant that the flow belongs to.
        tenant: TenantId,
        /// Name of the flow.
        name: String,
        /// The owners, from the catalog.
        owners: FlowOwners,
        /// The environment of the deployment; empty for `default`.
        environment: Arc<str>,
    },
    /// Pauses or resumes the schedule of a flow.
    ChangeSchedule(ChangeSchedule),
    /// Runs past occurrences of a schedule.
    Backfill(Backfill),
    /// Archives or removes the oldest records of the journal.
    ChangeJournal(ChangeJournal),
    /// Reports that the partition's time has jumped forward.
    ClockJumped {
        /// Length of the jump in milliseconds.
        by_ms: u64,
    },
    /// Sets the partition's time back, because it is far ahead of the clocks. The decider must then be built again.
    SetTimeBack {
        /// The new time.
        to: Timestamp,
    },
    /// Reports that the decider panicked and was rebuilt from rows.
    Restarted(Restarted),
}

/// Starts an execution of an armed flow.
#[derive(Clone, Debug)]
pub struct StartExecution {
    /// The caller.
    pub scope: Scope,
    /// The flow to run.
    pub flow: FlowId,
    /// The first message of the execution.
    pub message: Message,
    /// Makes the start safe to repeat.
    pub request_id: String,
    /// `traceparent` header of the W3C trace context. May be empty.
    pub traceparent: String,
    /// `tracestate` header of the W3C trace context. May be empty.
    pub tracestate: String,
    /// Random number that makes the id of the execution unique.
    pub entropy: u64,
    /// Which repeated starts count as the same request. If true, those with the same request id. If false, they must
    /// also have the same message.
    pub request_id_only: bool,
    /// The [guard](tidemill_types::flow::WebhookTrigger::guard) that a webhook request has passed. The active version must
    /// have the same one. Empty for other starts, and from older releases.
    pub webhook_guard: String,
    /// The cause of the start. If a person starts a flow that has a schedule, the start gets its own row in the ledger.
    pub trigger: ExecutionTrigger,
    /// The content of the leader's report when the execution ends.
    pub notify_end: NotifyEnd,
}

/// Runs the draft of a flow once, whether the flow is armed or not.
#[derive(Clone, Debug)]
pub struct StartTrial {
    /// Name of the flow if the catalog does not have it yet. Empty for flows that exist.
    pub new_flow: String,
    /// The environment of that flow; empty for `default`.
    pub new_environment: Arc<str>,
    /// The start of the execution.
    pub start: StartExecution,
    /// The draft, or a part of it, as canonical JSON.
    pub document: Bytes,
    /// Id of the only flow node that runs. Empty if the whole draft does.
    pub node: String,
}

/// What the leader reports to a waiting caller when an execution ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NotifyEnd {
    /// No caller is waiting.
    #[default]
    No,
    /// The row of the execution, with its state.
    Row,
    /// The row of the execution and its output messages.
    RowAndOutput,
}

/// An execution that has ended.
#[derive(Clone, Debug)]
pub struct EndedExecution {
    /// Id of the execution.
    pub execution: ExecutionId,
    /// The execution's row, as it is stored.
    pub row: ExecutionRow,
    /// The output: messages that no further step received. Empty unless requested.
    pub output: Vec<Message>,
}

/// Pauses or resumes the schedule of a flow.
#[derive(Clone, Debug)]
pub struct ChangeSchedule {
    /// The caller.
    pub scope: Scope,
    /// The flow with the schedule.
    pub flow: FlowId,
    /// Whether to pause or to resume.
    pub change: ScheduleChange,
    /// The reason, for people. May be empty.
    pub reason: String,
    /// Makes the request safe to repeat.
    pub request_id: String,
}

/// Runs the occurrences of a flow's schedule in a past time range.
#[derive(Clone, Debug)]
pub struct Backfill {
    /// The caller.
    pub scope: Scope,
    /// The flow with the schedule.
    pub flow: FlowId,
    /// Start of the range (inclusive).
    pub from: Timestamp,
    /// End of the range (exclusive). Must not be in the future.
    pub to: Timestamp,
    /// Omits occurrences that have already started an execution.
    pub only_missed: bool,
    /// Changes nothing. The reply lists the occurrences that would run.
    pub dry_run: bool,
    /// Makes the request safe to repeat.
    pub request_id: String,
}

/// Cancels a running execution.
#[derive(Clone, Debug)]
pub struct CancelExecution {
    /// The caller.
    pub scope: Scope,
    /// The execution to cancel.
    pub execution: ExecutionId,
    /// The reason, for people. May be empty.
    pub reason: String,
    /// Makes the request safe to repeat.
    pub request_id: String,
}

/// Runs dead steps of a failed execution again.
#[derive(Clone, Debug)]
pub struct RedriveExecution {
    /// The caller.
    pub scope: Scope,
    /// The failed execution.
    pub execution: ExecutionId,
    /// Numbers of the steps to run again. Empty means all dead steps.
    pub steps: Vec<u32>,
    /// Makes the request safe to repeat.
    pub request_id: String,
    /// The end of the execution as the caller has seen it. If it has failed again since, the command is rejected.
    pub expected_ended_at: Option<Timestamp>,
}

/// Deletes finished executions before their retention ends.
#[derive(Clone, Debug)]
pub struct DeleteExecutions {
    /// The caller.
    pub scope: Scope,
    /// The executions to delete. Those that still run stay.
    pub executions: ChosenExecutions,
    /// Only for the journal: to delete again changes nothing.
    pub request_id: String,
}

/// The executions that a request deletes.
#[derive(Clone, Debug)]
pub enum ChosenExecutions {
    /// A single one.
    One(ExecutionId),
    /// No executions, but the signals that this flow keeps for them.
    KeptSignals(FlowId),
    /// Those of a flow.
    OfFlow {
        /// The flow.
        flow: FlowId,
        /// Where an earlier request has stopped.
        from: Option<ExecutionId>,
        /// Only executions that started before this time.
        started_before: Option<Timestamp>,
    },
}

/// Arms a flow in its home partition.
#[derive(Clone, Debug)]
pub struct ArmFlow {
    /// The flow to arm.
    pub flow: FlowId,
    /// The tenant that the flow belongs to.
    pub tenant: TenantId,
    /// Name of the flow.
    pub name: String,
    /// Number of the version to run.
    pub version: u32,
    /// The document of that version, as canonical JSON.
    pub document: Bytes,
    /// SHA-256 hash of the document.
    pub content_hash: Hash,
    /// Number of this activation, from the catalog.
    pub activation: u64,
    /// Arms the flow even if no worker serves its components.
    pub without_workers: bool,
    /// The owners of the flow, from the catalog.
    pub owners: FlowOwners,
    /// The account that has started the flow. Empty if no account has.
    pub started_by: Arc<str>,
    /// The accounts that must also own the private flows that this version calls.
    pub co_starters: Vec<String>,
    /// The environment of the deployment; empty for `default`.
    pub environment: Arc<str>,
}

/// Disarms a flow in its home partition.
#[derive(Clone, Debug)]
pub struct DisarmFlow {
    /// The flow to disarm.
    pub flow: FlowId,
    /// Name of the flow. The partition needs it, the owners and the environment if it has refused to arm the flow.
    pub name: String,
    /// The owners of the flow, from the catalog.
    pub owners: FlowOwners,
    /// The environment of the deployment; empty for `default`.
    pub environment: Arc<str>,
    /// The tenant that the flow belongs to.
    pub tenant: TenantId,
    /// Number of the activation that ends, from the catalog.
    pub activation: u64,
    /// Whether to cancel the running executions.
    pub cancel_running: bool,
}

/// What a request has deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    /// Number of deleted executions, or of dropped signals.
    pub count: u32,
    /// Number of executions that stay because they still run.
    pub running: u32,
    /// The next execution that the request has chosen, if the batch is full.
    pub next: Option<ExecutionId>,
    /// The batch is full, and the flow may keep more signals.
    pub has_more_signals: bool,
}

/// Replies of a partition's decider.
#[derive(Clone, Debug, PartialEq)]
pub enum PartitionReply {
    /// Reply to `Start` and `StartTrial`.
    Started {
        /// The new execution, or the one that this request id started before.
        execution: ExecutionId,
        /// False if this request id had already started the execution.
        created: bool,
    },
    /// Reply to `Cancel`.
    Cancelled {
        /// False if the execution had already ended.
        changed: bool,
    },
    /// Reply to `Redrive` and `Repair`.
    Redriven {
        /// Number of steps that run again.
        steps: u32,
    },
    /// Reply to `Delete`.
    Deleted(Deleted),
    /// Reply to `Answer`.
    Question(Box<Question>),
    /// Reply to `Signal`.
    Signalled {
        /// Whether steps were waiting for it.
        is_delivered: bool,
        /// False if this request id had sent it already.
        changed: bool,
    },
    /// Reply to `Checkpoint`.
    Checkpointed {
        /// False if the worker has lost the lease. Nothing has changed then.
        is_held: bool,
    },
    /// Reply to `Complete`.
    Completed(CompletionStatus),
    /// Reply to `Renew`.
    Renewed {
        /// False if the worker has lost the lease.
        held: bool,
    },
    /// Reply to `EndTokens`: the tokens of all other leases.
    LeaseTokens(Vec<u64>),
    /// Reply to `ListAgents`, in the order of the names.
    Agents(Vec<AgentPresence>),
    /// Reply to `ListComponents`.
    Components(Components),
    /// Reply to `Arm`, `Disarm`, `Forget`, `ChangeOwners`, `ChangeSchedule` and `SetPlace`.
    Done {
        /// False if the flow or schedule was already in that state.
        changed: bool,
    },
    /// Reply to `Backfill`.
    Backfill {
        /// Progress of the backfill.
        backfill: BackfillRow,
        /// False for a dry run, and if this request id had already created the backfill.
        created: bool,
        /// For a dry run: the first occurrences that would run.
        occurrences: Vec<Occurrence>,
    },
    /// Reply to all other commands.
    Nothing,
}

/// A task for a worker, with everything that the worker needs to run it.
#[derive(Clone, Debug)]
pub struct TaskGrant {
    /// The environment of the flow; empty for `default`.
    pub environment: Arc<str>,
    /// Identifies the attempt.
    pub task: TaskId,
    /// Lets other systems recognise a repeated step. All attempts have the same key.
    pub idempotency_key: String,
    /// Session of the worker that receives the task.
    pub session: SessionKey,
    /// Tenant of that worker. The workers inside the nodes have [`TenantId::ALL`].
    pub worker_tenant: TenantId,
    /// Name of the component to run.
    pub component: Arc<str>,
    /// Name of the component's function.
    pub function: Arc<str>,
    /// The flow that the step belongs to.
    pub flow: FlowId,
    /// Version of the flow.
    pub version: u32,
    /// Id of the flow node.
    pub node: Arc<str>,
    /// The input messages, each with the id of the flow node that returned it. The first message of an execution has an
    /// empty id.
    pub inputs: Vec<(Message, Arc<str>)>,
    /// Whether the flow node has `join: all`, so that the step runs once on all messages.
    pub is_joined: bool,
    /// The node's `fields`, a JSON object.
    pub fields: Bytes,
    /// The node's `nodeSettings`, a JSON object.
    pub node_settings: Bytes,
    /// State of the flow node as JSON. Empty if it has none yet.
    pub node_state: Bytes,
    /// When the lease expires, unless the worker renews it.
    pub lease_deadline: Timestamp,
    /// Duration of the lease in milliseconds.
    pub lease_ms: u32,
    /// `traceparent` header of the W3C trace context. May be empty.
    pub traceparent: String,
    /// `tracestate` header of the W3C trace context. May be empty.
    pub tracestate: String,
    /// Ids of the flow nodes that may receive the step's messages.
    pub targets: Vec<Arc<str>>,
    /// Number of rebounds of this step so far.
    pub rebounds: u32,
    /// Number of checkpoints that earlier attempts have stored.
    pub checkpoints: u32,
    /// Whether an earlier attempt has ended without a result. Its worker may have run the step.
    pub may_have_run: bool,
    /// Name of the flow node's connection. Empty if it has none.
    pub connection: Arc<str>,
    /// For Python code: the account that has started the flow. May be empty.
    pub account: Arc<str>,
    /// If the flow node has `waitFor`: when the step was created. The node signs the step's address with it.
    pub address_since: Option<Timestamp>,
    /// Further parts of a task for the workers inside the nodes. `None` in tasks for the users' workers.
    pub served: Option<ServedTask>,
    /// Approximate size of the whole task in bytes.
    pub bytes: u64,
}

/// The part of a [`TaskGrant`] that only the workers inside the nodes need. They serve all tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServedTask {
    /// The tenant of the flow.
    pub tenant: TenantId,
    /// When the step, or that of its first page, was created. This is the current time in its expressions, so each attempt has the same result.
    pub created_at: Timestamp,
    /// Maximum duration of the attempt in milliseconds.
    pub timeout_ms: Option<u64>,
    /// Where the step continues after the previous page. Empty in the first step.
    pub place: Bytes,
    /// See [`StepRow::protection`](tidemill_rows::table::StepRow::protection).
    pub protection: u64,
    /// See [`StepRow::unsettled_since`](tidemill_rows::table::StepRow::unsettled_since). If that is in the future, because the
    /// time was set back, this is a time long ago.
    pub unsettled_since: Option<Timestamp>,
    /// For `http` and `sql` steps: like [`TaskGrant::idempotency_key`], but without the input of the step. Empty in `http` steps that began
    /// before [`Feature::StableKeys`](tidemill_types::level::Feature::StableKeys).
    pub key_seed: Bytes,
    /// See [`ParentRow::unread_files`](tidemill_rows::table::ParentRow::unread_files).
    pub unread_files: Vec<u64>,
}

/// What a partition's actor does when the batch is applied.
#[derive(Clone, Debug)]
pub enum PartitionEffect {
    /// Sends a task to a worker.
    Grant(Box<TaskGrant>),
    /// Sends a message about the call of a sub-flow to the leader of its partition. It may get lost.
    Call(Box<CallMessage>),
    /// Answers a completion that came over a stream.
    Completed {
        /// Session of the worker that gets the answer.
        session: SessionKey,
        /// The completed attempt.
        task: TaskId,
        /// Whether the completion took effect.
        status: CompletionStatus,
    },
    /// Notifies clients that watch an execution. Each batch has at most one such effect per execution.
    Changed {
        /// The changed execution.
        execution: ExecutionId,
        /// Current state of the execution.
        state: ExecutionState,
        /// Numbers of the steps that the batch changes.
        steps: BTreeSet<u32>,
    },
    /// Notifies a waiting caller that an execution has ended.
    Ended(Box<EndedExecution>),
    /// Notifies a waiting caller to read the end of an execution from rows, because not all of it is in memory.
    EndUntold {
        /// The execution that the caller waits for.
        execution: ExecutionId,
    },
    /// Writes the text of a `log` step to the server log.
    Log {
        /// The `log` step.
        step: StepId,
        /// Id of the flow node.
        node: Arc<str>,
        /// The tier whose share of the log the line uses.
        tier: Tier,
        /// The text to log.
        text: String,
    },
    /// Reports that stored rows of a step are missing or contradict each other. That is a bug of Tidemill. Only this step
    /// or its execution has ended because of it.
    RowsContradict {
        /// The step.
        step: StepId,
    },
    /// Reports an execution or a flow that the partition leaves alone, because it has failed on it.
    SetAside {
        /// The execution or flow.
        culprit: Culprit,
        /// The message of the panic, or the damage.
        reason: String,
    },
    /// Reports that a lease has expired.
    LeaseExpired {
        /// The attempt that lost its lease.
        task: TaskId,
        /// Session of its worker, if it still exists.
        session: Option<SessionKey>,
    },
    /// Tells a worker to stop, because the execution was cancelled or has timed out.
    LeaseCancelled {
        /// The attempt that lost its lease.
        task: TaskId,
        /// Session of its worker, if this leader knows it. Otherwise, the worker hears of it when it renews the lease.
        session: Option<SessionKey>,
    },
    /// Reports that a lease was freed because its worker does not hold the task.
    LeaseFreed {
        /// The attempt that lost its lease.
        task: TaskId,
    },
    /// Ends a session because its worker has opened a newer one.
    SessionSuperseded {
        /// The older session.
        session: SessionKey,
    },
    /// Counts a failure of a flow, for metrics. Trials are not counted.
    Failed {
        /// The flow, with its tenant.
        owner: Owner,
        /// The kind of failure, for the metrics.
        failure: FlowFailure,
    },
    /// Reports when an occurrence of a schedule was decided, for metrics.
    OccurrenceDecided {
        /// Time since the occurrence was due, in milliseconds.
        late_ms: u64,
    },
}
