//! What the actor must know about commands and effects, beyond the trait [`Decider`]: how to identify a command that
//! panicked, which commands are new work, and what to count.

use rustc_hash::{FxBuildHasher, FxHashMap};
use sha2::{Digest, Sha256};
use tidemill_api::ITEM_BYTES;
use tidemill_core::{
    Catalog, Decider, Partition, Rows,
    command::{
        CatalogCommand, CatalogEffect, CatalogReply, CompletionStatus, Outcome, OutputMessage,
        PartitionCommand, PartitionEffect, PartitionReply, Restarted, SessionKey, StartTrial,
        Targets,
    },
    partition::{Backlog, Forecast, Subject},
};
use tidemill_node::metrics::Metrics;
use tidemill_rows::Hash;
use tidemill_types::{ExecutionId, PartitionId, Timestamp};

use super::{
    need::{self, Need},
    tiers, weight,
};

/// Returns the memory of the messages that a step returns. Thousands of empty ones need much of it too.
fn messages_len(messages: &[OutputMessage]) -> usize {
    let of_output = |OutputMessage { message, targets }: &OutputMessage| {
        let named = match targets {
            Targets::Named(names) => names.len(),
            Targets::All | Targets::None => 0,
        };
        message.memory_len() + (1 + named) * ITEM_BYTES
    };
    messages.iter().map(of_output).sum()
}

/// Returns the memory of an outcome as a worker has sent it. Only the decider cuts or rejects parts that are too large.
fn outcome_len(outcome: &Outcome) -> usize {
    let (messages, rest) = outcome.content();
    messages_len(messages) + rest
}

/// A decider that an actor can run.
pub trait Supervised:
    Decider<
        Config: Send + Sync + 'static,
        Command: Clone + std::fmt::Debug + Send + 'static,
        Reply: Send + 'static,
        Effect: Send + 'static,
    > + Send
    + 'static
{
    /// Returns the name of a command, for logs and for the journal.
    fn name(command: &Self::Command) -> &'static str;

    /// Returns the command without the parts that change when it is sent again. So a retry can be recognised.
    fn identity(command: &Self::Command) -> Self::Command;

    /// Returns the approximate size of the command's payload in bytes.
    fn weight(command: &Self::Command) -> usize;

    /// Returns the flow or the execution that a command is about.
    fn subject(command: &Self::Command) -> Subject {
        Self::new_work(command).map_or(Subject::Other, |owner| Subject::Flow(owner.flow))
    }

    /// Returns what the decider knows about a subject. It must be much cheaper than a command.
    fn forecast(&self, _: Subject, _: &dyn Rows) -> Option<Forecast> {
        None
    }

    /// Returns whether a command with new work belongs to its tenant's tests. `is_test_flow` looks up the flow of its owner.
    fn is_test(_: &Self::Command, _is_test_flow: impl FnOnce() -> bool) -> bool {
        false
    }

    /// Returns the disk space that a command needs.
    fn need(command: &Self::Command) -> Need {
        Need::room(Self::new_work(command))
    }

    /// Returns whether a reply says that its command had nothing to do.
    fn is_unchanged(_: &Self::Reply) -> bool {
        false
    }

    /// Returns the command that records a panic in the journal, or `None` if this decider does not record panics.
    fn restarted(panic: Restarted) -> Option<Self::Command>;

    /// Returns the command that sets the partition's time back, or `None` if the decider cannot do that.
    fn set_time_back(_to: Timestamp) -> Option<Self::Command> {
        None
    }

    /// Returns the pending steps, for metrics. The actor calls this in every turn, so it must be cheap.
    fn backlog(&self) -> Backlog {
        Backlog::default()
    }

    /// Updates the metrics after a commit.
    fn observe(
        partition: PartitionId,
        replies: &mut dyn Iterator<Item = &Self::Reply>,
        effects: &[Self::Effect],
        sequences: &mut Sequences,
        metrics: &Metrics,
    );
}

/// Returns the digest that identifies a command.
pub fn digest<D: Supervised>(command: &D::Command) -> Hash {
    use std::fmt::Write as _;
    let mut digest = DigestWriter(Sha256::new());
    write!(digest, "{:?}", D::identity(command)).expect("hashing never fails");
    Hash(digest.0.finalize().into())
}

/// Hashes a text while it is being written. The text of a command may be too large to keep.
struct DigestWriter(Sha256);

impl std::fmt::Write for DigestWriter {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        self.0.update(text.as_bytes());
        Ok(())
    }
}

/// Returns the digest of a text.
pub fn digest_of(text: &str) -> Hash {
    Hash(Sha256::digest(text.as_bytes()).into())
}

/// Counts for each running execution the batches that have changed it.
///
/// The number of executions is limited. If there are more, the metric covers only some of them.
#[derive(Debug)]
pub struct Sequences {
    since: Timestamp,
    commits: FxHashMap<ExecutionId, u32>,
}

/// Maximum number of executions in [`Sequences`]. Each needs 48 bytes, so a partition needs at most 5 MB.
const SEQUENCES_MAX: usize = 100_000;

impl Sequences {
    /// Starts to count. Executions that were created before `since` are ignored, because their first batches were not
    /// counted.
    #[must_use]
    pub fn new(since: Timestamp) -> Self {
        Self {
            since,
            commits: FxHashMap::default(),
        }
    }

    /// Counts a batch that changed an execution. Returns the total number of batches if the execution has ended.
    fn changed(&mut self, execution: ExecutionId, ended: bool) -> Option<u32> {
        if Timestamp::from_millis(execution.created_ms()) < self.since {
            return None;
        }
        if ended {
            // No entry means that the execution began and ended in this batch. But if the map is full, the entry may be
            // missing for lack of room.
            return match self.commits.remove(&execution) {
                Some(commits) => Some(commits + 1),
                None => (self.commits.len() < SEQUENCES_MAX).then_some(1),
            };
        }
        if let Some(commits) = self.commits.get_mut(&execution) {
            *commits += 1;
        } else if self.commits.len() < SEQUENCES_MAX {
            self.commits.insert(execution, 1);
        }
        None
    }
}

impl Supervised for Partition {
    fn need(command: &PartitionCommand) -> Need {
        need::of_partition(command, Self::name(command))
    }

    fn is_unchanged(reply: &PartitionReply) -> bool {
        match reply {
            PartitionReply::Cancelled { changed } => !*changed,
            PartitionReply::Question(question) => !question.changed,
            _ => false,
        }
    }

    fn name(command: &PartitionCommand) -> &'static str {
        match command {
            PartitionCommand::Start(_) => "start",
            PartitionCommand::StartTrial(_) => "start_trial",
            PartitionCommand::Cancel(_) => "cancel",
            PartitionCommand::Redrive(_) => "redrive",
            PartitionCommand::Repair(..) => "repair",
            PartitionCommand::Delete(_) => "delete_executions",
            PartitionCommand::Answer(_) => "answer",
            PartitionCommand::Signal(_) => "signal",
            PartitionCommand::SetPlace(_) => "set_place",
            PartitionCommand::Checkpoint(_) => "checkpoint",
            PartitionCommand::Complete(_) => "complete",
            PartitionCommand::Call(_) => "call",
            PartitionCommand::Renew(_) => "renew",
            PartitionCommand::Session(_) => "session",
            PartitionCommand::GatewayRoom { .. } => "gateway_room",
            PartitionCommand::GatewayGone { .. } => "gateway_gone",
            PartitionCommand::EndTokens { .. } => "end_tokens",
            PartitionCommand::RouteAgents { .. } => "route_agents",
            PartitionCommand::SetAlerts { .. } => "set_alerts",
            PartitionCommand::ListAgents { .. } => "list_agents",
            PartitionCommand::ListComponents { .. } => "list_components",
            PartitionCommand::Arm(_) => "arm",
            PartitionCommand::Disarm(_) => "disarm",
            PartitionCommand::Forget { .. } => "forget_flow",
            PartitionCommand::ChangeOwners { .. } => "change_owners",
            PartitionCommand::ChangeSchedule(_) => "change_schedule",
            PartitionCommand::Backfill(_) => "backfill",
            PartitionCommand::ChangeJournal(_) => "change_journal",
            PartitionCommand::ClockJumped { .. } => "clock_jumped",
            PartitionCommand::SetTimeBack { .. } => "set_time_back",
            PartitionCommand::Restarted(_) => "restarted",
        }
    }

    fn identity(command: &PartitionCommand) -> PartitionCommand {
        let mut command = command.clone();
        match &mut command {
            PartitionCommand::Start(start)
            | PartitionCommand::StartTrial(StartTrial { start, .. }) => {
                start.entropy = 0;
                start.traceparent.clear();
                start.tracestate.clear();
            }
            PartitionCommand::Complete(complete) => {
                complete.session = SessionKey {
                    gateway: 0,
                    session: 0,
                };
            }
            _ => {}
        }
        command
    }

    fn weight(command: &PartitionCommand) -> usize {
        match command {
            PartitionCommand::Start(start) => start.message.memory_len(),
            PartitionCommand::StartTrial(trial) => {
                trial.start.message.memory_len() + trial.document.len()
            }
            PartitionCommand::Complete(complete) => {
                let request = complete.request.as_ref();
                let shown = request.map_or(0, |request| request.shown.payload_len());
                outcome_len(&complete.outcome) + complete.log.len() + shown
            }
            PartitionCommand::Redrive(redrive) => size_of_val(redrive.steps.as_slice()),
            PartitionCommand::Repair(_, repair) => weight::of_repair(repair),
            PartitionCommand::Call(message) => message.bytes(),
            PartitionCommand::Answer(answer) => answer.data.as_ref().map_or(0, bytes::Bytes::len),
            PartitionCommand::Signal(signal) => signal.data.len(),
            PartitionCommand::Checkpoint(save) => {
                save.checkpoint.name.len() + save.checkpoint.value.len()
            }
            PartitionCommand::SetPlace(set) => set.place.len(),
            PartitionCommand::Arm(arm) => arm.document.len(),
            _ => 0,
        }
    }

    fn is_test(command: &PartitionCommand, is_test_flow: impl FnOnce() -> bool) -> bool {
        tiers::is_test(command, is_test_flow)
    }

    fn subject(command: &PartitionCommand) -> Subject {
        Subject::of(command)
    }

    fn forecast(&self, subject: Subject, rows: &dyn Rows) -> Option<Forecast> {
        Self::forecast(self, subject, rows)
    }

    fn set_time_back(to: Timestamp) -> Option<PartitionCommand> {
        Some(PartitionCommand::SetTimeBack { to })
    }

    fn restarted(panic: Restarted) -> Option<PartitionCommand> {
        Some(PartitionCommand::Restarted(panic))
    }

    fn backlog(&self) -> Backlog {
        Self::backlog(self)
    }

    fn observe(
        partition: PartitionId,
        replies: &mut dyn Iterator<Item = &PartitionReply>,
        effects: &[PartitionEffect],
        sequences: &mut Sequences,
        metrics: &Metrics,
    ) {
        let started = replies
            .filter(|reply| matches!(reply, PartitionReply::Started { created: true, .. }))
            .count();
        metrics
            .executions_started
            .with(&[&partition.to_string()])
            .add(started as u64);
        // An execution may change several times in one batch. Only its last state counts.
        let mut changed = FxHashMap::with_capacity_and_hasher(effects.len(), FxBuildHasher);
        let (mut granted, mut accepted) = (0, 0);
        for effect in effects {
            match effect {
                PartitionEffect::Grant(_) => granted += 1,
                PartitionEffect::Completed { task, .. } if task.is_marker() => {}
                PartitionEffect::Completed { status, .. } => {
                    let status = match status {
                        CompletionStatus::Accepted => {
                            accepted += 1;
                            continue;
                        }
                        CompletionStatus::Already => "already",
                        CompletionStatus::LeaseLost => "lease_lost",
                        CompletionStatus::NoSpace => continue,
                        CompletionStatus::Invalid(_) => "invalid",
                    };
                    metrics.tasks_completed.with(&[status]).add(1);
                }
                PartitionEffect::Changed {
                    execution, state, ..
                } => {
                    changed.insert(*execution, *state);
                }
                PartitionEffect::LeaseExpired { .. } => metrics.leases_expired.add(1),
                PartitionEffect::LeaseFreed { .. } => metrics.leases_freed.add(1),
                PartitionEffect::SessionSuperseded { .. } => metrics.sessions_superseded.add(1),
                PartitionEffect::Failed { owner, failure } => {
                    metrics.failures.count(*owner, *failure);
                }
                PartitionEffect::OccurrenceDecided { late_ms } => {
                    metrics.schedules_late.observe(*late_ms as f64 / 1e3);
                }
                PartitionEffect::Ended(_)
                | PartitionEffect::Call(_)
                | PartitionEffect::LeaseCancelled { .. }
                | PartitionEffect::EndUntold { .. }
                | PartitionEffect::RowsContradict { .. }
                | PartitionEffect::SetAside { .. }
                | PartitionEffect::Log { .. } => {}
            }
        }
        metrics.tasks_leased.add(granted);
        if accepted > 0 {
            metrics.tasks_completed.with(&["accepted"]).add(accepted);
        }
        for (execution, state) in changed {
            if state.is_ended() {
                metrics.executions_ended.with(&[state.as_str()]).add(1);
            }
            if let Some(commits) = sequences.changed(execution, state.is_ended()) {
                metrics.commits_in_sequence.observe(f64::from(commits));
            }
        }
    }
}

impl Supervised for Catalog {
    fn need(command: &CatalogCommand) -> Need {
        need::of_catalog(command, Self::name(command))
    }

    fn is_unchanged(reply: &CatalogReply) -> bool {
        !reply.changed
    }

    fn name(command: &CatalogCommand) -> &'static str {
        match command {
            CatalogCommand::Apply(_) => "apply",
            CatalogCommand::Patch(_) => "patch",
            CatalogCommand::Publish { .. } => "publish",
            CatalogCommand::Start { .. } => "start_flow",
            CatalogCommand::Deploy { .. } => "deploy_flow",
            CatalogCommand::Stop { .. } => "stop_flow",
            CatalogCommand::Delete { .. } => "delete_flow",
            CatalogCommand::ApplyResource { .. } => "apply_resource",
            CatalogCommand::DeleteResource { .. } => "delete_resource",
            CatalogCommand::SetPassword { .. } => "set_password",
            CatalogCommand::LoginsFailed { .. } => "logins_failed",
            CatalogCommand::RecordEvent { .. } => "record_event",
            CatalogCommand::BeginLogin { .. } => "begin_login",
            CatalogCommand::AnswerLogin(_) => "answer_login",
            CatalogCommand::TokensUsed(_) => "tokens_used",
            CatalogCommand::ChangeAgent(_) => "change_agent",
            CatalogCommand::RecoverAdmin(_) => "recover_admin",
            CatalogCommand::AdmitPerson(_) => "admit_person",
            CatalogCommand::AddSeal { .. } => "add_seal",
            CatalogCommand::Reseal { .. } => "reseal",
            CatalogCommand::ChangeTokens(_) => "change_tokens",
            CatalogCommand::Armed { .. } => "armed",
            CatalogCommand::ArmRefused { .. } => "arm_refused",
            CatalogCommand::Forgotten { .. } => "forgotten",
            CatalogCommand::ChangeOwners { .. } => "change_owners",
            CatalogCommand::PrepareTrial(_) => "prepare_trial",
            CatalogCommand::PushCode { .. } => "push_code",
            CatalogCommand::ChangeCodeSettings { .. } => "change_code_settings",
            CatalogCommand::OwnersKnown { .. } => "owners_known",
            CatalogCommand::Disarmed { .. } => "disarmed",
            CatalogCommand::HomeIsNewer { .. } => "home_is_newer",
            CatalogCommand::ChangeJournal(_) => "change_journal",
            CatalogCommand::ClockJumped { .. } => "clock_jumped",
            CatalogCommand::SetTimeBack { .. } => "set_time_back",
            CatalogCommand::Restarted(_) => "restarted",
        }
    }

    fn identity(command: &CatalogCommand) -> CatalogCommand {
        let mut command = command.clone();
        match &mut command {
            CatalogCommand::Apply(apply) => apply.entropy = 0,
            CatalogCommand::PushCode { request, .. } => request.new_flow_id.clear(),
            _ => {}
        }
        command
    }

    fn weight(command: &CatalogCommand) -> usize {
        match command {
            CatalogCommand::Apply(apply) => {
                weight::of_document(apply.document_bytes) + apply.source.len()
            }
            CatalogCommand::Patch(patch) => patch.changes.len(),
            CatalogCommand::PushCode { request, .. } => prost::Message::encoded_len(request),
            CatalogCommand::ChangeCodeSettings { request, .. } => weight::of_settings(request),
            CatalogCommand::ApplyResource { request, .. } => weight::of_resource(request),
            CatalogCommand::Deploy { request, .. } => prost::Message::encoded_len(request),
            CatalogCommand::DeleteResource { request, .. } => prost::Message::encoded_len(request),
            CatalogCommand::SetPassword { request, .. } => prost::Message::encoded_len(request),
            CatalogCommand::ChangeOwners { request, .. } => prost::Message::encoded_len(request),
            CatalogCommand::Reseal { resource, .. } => prost::Message::encoded_len(resource),
            _ => 0,
        }
    }

    fn set_time_back(to: Timestamp) -> Option<CatalogCommand> {
        Some(CatalogCommand::SetTimeBack { to })
    }

    fn restarted(panic: Restarted) -> Option<CatalogCommand> {
        Some(CatalogCommand::Restarted(panic))
    }

    fn observe(
        _: PartitionId,
        _: &mut dyn Iterator<Item = &Self::Reply>,
        _: &[CatalogEffect],
        _: &mut Sequences,
        _: &Metrics,
    ) {
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidemill_core::command::ServedOutcome;

    #[test]
    fn batches_of_an_execution_are_counted() {
        let mut sequences = Sequences::new(Timestamp::from_millis(1_000));
        let execution = |at_ms| ExecutionId::new(at_ms, PartitionId(1), 7);
        let (seen, old) = (execution(2_000), execution(999));
        assert_eq!(sequences.changed(seen, false), None);
        assert_eq!(sequences.changed(seen, false), None);
        assert_eq!(sequences.changed(seen, true), Some(3));
        assert_eq!(
            sequences.changed(old, true),
            None,
            "its first batches were not counted"
        );
        assert_eq!(sequences.changed(execution(3_000), true), Some(1));
        assert!(sequences.commits.is_empty());
    }

    #[test]
    fn long_name_in_a_deletion_counts_for_the_size_of_the_queue() {
        let command = CatalogCommand::DeleteResource {
            scope: tidemill_types::Scope::open(),
            request: tidemill_api::v1::DeleteResourceRequest {
                name: "x".repeat(100_000),
                ..Default::default()
            },
        };
        assert!(Catalog::weight(&command) >= 100_000);
    }

    #[test]
    fn errors_states_and_empty_messages_count_for_the_size_of_the_queue() {
        const BYTES: usize = 1024 * 1024;
        let large = bytes::Bytes::from(vec![b'1'; BYTES]);
        let error = tidemill_rows::table::ErrorRow {
            details: large.clone(),
            ..Default::default()
        };
        let empty = OutputMessage {
            message: Default::default(),
            targets: Targets::All,
        };
        for outcome in [
            Outcome::Failure(error),
            Outcome::Served(ServedOutcome::Page {
                messages: Vec::new(),
                place: bytes::Bytes::new(),
                node_state: Some(large),
            }),
            Outcome::Success {
                messages: vec![empty; 10_000],
                node_state: None,
            },
        ] {
            assert!(outcome_len(&outcome) >= BYTES);
        }
    }
}
