//! Handles `Complete`, with which a worker reports the result of an attempt. Each result takes effect only once.

use std::{cell::LazyCell, collections::BTreeSet};

use bytes::Bytes;
use tidemill_flow::On;
use tidemill_rows::{
    journal::{NewRecord, kind},
    table::{ErrorRow, Message, REQUEST_SUCCEEDED, StepState, Timer, TimerKind},
};
use tidemill_types::{
    StepId, TaskId,
    agent::agent_of_account,
    limits::{
        COMPLETION_BYTES_MAX, NODE_STATE_BYTES_MAX, REBOUND_DELAY_MS_MAX, REBOUNDS_MAX,
        STEP_FAN_OUT_MAX,
    },
};

use super::{
    Partition, SYSTEM, failure::note_attempt, invalid, steps::error, wait_for::hide_addresses,
    work::Claim,
};
use crate::{
    command::{
        CompleteTask, CompletionStatus, NotifyEnd, Outcome, OutputMessage, ServedOutcome, Targets,
    },
    write_buffer::{Damage, Rows},
};

impl Partition {
    pub(super) fn complete(
        &mut self,
        mut command: CompleteTask,
        rows: &dyn Rows,
    ) -> Result<CompletionStatus, Damage> {
        let TaskId { step: id, attempt } = command.task;
        // The worker may name a step that has never existed.
        if self.read_step(id, rows)?.is_none()
            || self.executions[id.execution].row.tenant != command.tenant
        {
            return Ok(CompletionStatus::LeaseLost);
        }
        self.restore_lease(&Claim::of_completion(&command), rows)?;
        let (execution, step) = self.executions.step(id);
        // A step that waits for a time or an answer is also in the state `Running`, but no worker holds it.
        let runs_on_leader = execution.node(step.node).runs_on_leader();
        let is_held = step.state == StepState::Running && !runs_on_leader && step.due_at.is_none();
        let is_marker = command.task.is_marker();
        if is_marker || attempt != step.attempt || !is_held {
            return Ok(if !is_marker && attempt == step.completed_attempt {
                CompletionStatus::Already
            } else {
                CompletionStatus::LeaseLost
            });
        }
        if execution.row.ending.is_some() {
            // The execution is ending. Its messages must not create new steps, and this step will be cancelled too.
            return Ok(CompletionStatus::LeaseLost);
        }
        if self.postpones(&command, rows)? {
            return Ok(CompletionStatus::NoSpace);
        }
        let (execution, step) = self.executions.step(id);
        let node = execution.node(step.node);
        let is_machine = agent_of_account(&command.account).is_some();
        if node.builtin.is_some() && is_machine {
            // Only code has a log, and only code and `new` have a state. A gateway cannot tell what a machine has run.
            command.log = String::new();
            if !node.keeps_place {
                command.state_revision = None;
                if let Outcome::Success { node_state, .. }
                | Outcome::Served(ServedOutcome::Page { node_state, .. }) = &mut command.outcome
                {
                    *node_state = None;
                }
            }
        }
        if execution.node(step.node).wait_for.is_some() {
            hide_addresses(&mut command);
        }
        let actor = ["worker:", &step.worker].concat();
        let account = &command.account;
        if !self.work.end_lease(id, account, &mut self.writes) {
            return Ok(CompletionStatus::LeaseLost);
        }
        if let Some(request) = command.request {
            self.note_request(id, request, rows)?;
        }
        self.keep_log(id, command.log, rows)?;
        Ok(match self.with_doubt_before_wait(id, command.outcome) {
            Outcome::Success { .. } if self.is_detached(id) => {
                self.succeed_detached(id, &actor);
                CompletionStatus::Accepted
            }
            _ if self.has_lost_place(id, rows)? => {
                self.succeed_with(id, Vec::new(), None, &actor);
                CompletionStatus::Accepted
            }
            Outcome::Success { .. } | Outcome::Served(ServedOutcome::Page { .. })
                if self.could_lose_items(id) =>
            {
                let reason = "the items stay new, because this sub-flow was redriven or started anew, and its caller may not \
                              get them: redrive the caller, or let its next execution read them";
                self.fail(id, error("CALLER_NEEDED", reason, true), &actor);
                CompletionStatus::Accepted
            }
            Outcome::Success {
                node_state: Some(_),
                ..
            } if self.is_unconfirmed_copy_without_caller(id.execution) => {
                let reason = "the step has run, but its changed settings or state were not stored. They may be a cursor, and this \
                              copy of a sub-flow has no caller for the items. The next execution of the caller gets them. If they are \
                              no cursor, see docs/repair.md";
                self.note_effect(id);
                self.refuse(id, reason.to_owned(), &actor)
            }
            Outcome::Success { .. } | Outcome::Served(ServedOutcome::Page { .. })
                if self.has_new_state(id, command.state_revision, rows)? =>
            {
                self.run_with_new_state(id, &actor)
            }
            outcome if self.waits_after(id, &outcome) => {
                self.wait_after_attempt(id, outcome, &actor, rows)?
            }
            Outcome::Success {
                messages,
                node_state,
            } => {
                self.note_effect(id);
                match self.check_success(id, &messages, node_state.as_ref()) {
                    Err(reason) => self.refuse(id, reason, &actor),
                    Ok(()) => {
                        self.succeed_with(id, with_targets(messages), node_state, &actor);
                        CompletionStatus::Accepted
                    }
                }
            }
            Outcome::Failure(error) => {
                self.fail(id, error, &actor);
                CompletionStatus::Accepted
            }
            Outcome::Rebound { after_ms } => self.rebound(id, after_ms, "", &actor),
            Outcome::Sleep { name, after_ms } => self.sleep(id, name, after_ms, &actor, rows)?,
            Outcome::Served(outcome) => self.complete_served(id, outcome, is_machine, &actor),
        })
    }

    /// Notes that a step has done its work, before its result is checked and its messages find their edges. Whatever
    /// fails after this, a redrive knows that it would repeat the work. The end of a successful step removes the note.
    pub(super) fn note_effect(&mut self, id: StepId) {
        self.change_step(id, |step| {
            step.protection = REQUEST_SUCCEEDED;
            step.note_unsettled();
        });
    }

    /// Fails a step whose completion has invalid content.
    pub(super) fn refuse(&mut self, id: StepId, reason: String, actor: &str) -> CompletionStatus {
        let error = error("INVALID_COMPLETION", reason.clone(), true);
        self.fail(id, error, actor);
        invalid(reason)
    }

    /// Checks the content of a successful result. Returns the reason if something is not allowed.
    pub(super) fn check_success(
        &self,
        id: StepId,
        messages: &[OutputMessage],
        node_state: Option<&Bytes>,
    ) -> Result<(), String> {
        if messages.len() > STEP_FAN_OUT_MAX {
            return Err(format!(
                "messages: the step returned {}, at most {STEP_FAN_OUT_MAX} are allowed",
                messages.len()
            ));
        }
        let limit = self.config.message_bytes_max;
        let (execution, step) = self.executions.step(id);
        let node = execution.node(step.node);
        // Most messages name no targets.
        let node_targets = LazyCell::new(|| {
            let edges = node.outgoing.iter();
            edges
                .map(|edge| &execution.plan.edges[edge.index()])
                .filter(|edge| edge.on == On::Success)
                .map(|edge| &*execution.plan.nodes[edge.target.index()].id)
                .collect::<BTreeSet<&str>>()
        });
        let mut bytes = 0;
        for (at, output) in messages.iter().enumerate() {
            if let Some(excess) = output.message.excess(limit) {
                return Err(format!("messages[{at}]: has {excess}"));
            }
            bytes += output.message.stored_len();
            let Targets::Named(names) = &output.targets else {
                continue;
            };
            if names.len() > node_targets.len() {
                return Err(format!(
                    "messages[{at}].targets: names {} nodes, node {:?} has {} targets",
                    names.len(),
                    node.id,
                    node_targets.len()
                ));
            }
            for name in names {
                if !node_targets.contains(name.as_str()) {
                    return Err(format!(
                        "messages[{at}].targets: {name:?} is not a target of node {:?}",
                        node.id
                    ));
                }
            }
        }
        if bytes > COMPLETION_BYTES_MAX {
            return Err(format!(
                "messages: have {bytes} bytes in total, at most {COMPLETION_BYTES_MAX} are allowed; return them in several steps"
            ));
        }
        if let Some(state) = node_state
            && state.len() > NODE_STATE_BYTES_MAX
        {
            return Err(format!(
                "node_state: has {} bytes, at most {NODE_STATE_BYTES_MAX} are allowed",
                state.len()
            ));
        }
        Ok(())
    }

    /// Ends a step successfully with new messages.
    /// The same batch contains the messages, the end of the step, the state of the flow node and the next steps.
    pub(super) fn succeed_with(
        &mut self,
        id: StepId,
        messages: Vec<(Message, Targets)>,
        node_state: Option<Bytes>,
        actor: &str,
    ) {
        if self.return_messages(id, messages, node_state, actor) {
            self.settle(id.execution);
        }
    }

    /// Like [`succeed_with`](Self::succeed_with), but the caller must call [`settle`](Self::settle). Returns false if the
    /// step has failed instead.
    pub(super) fn return_messages(
        &mut self,
        id: StepId,
        messages: Vec<(Message, Targets)>,
        node_state: Option<Bytes>,
        actor: &str,
    ) -> bool {
        let routes = match self.find_routes(id, On::Success, &messages) {
            Ok(routes) => routes,
            Err(error) => {
                self.fail(id, error, actor);
                return false;
            }
        };
        let (execution, step) = self.executions.step(id);
        let (node, first) = (step.node, execution.row.messages);
        if let Some(state) = node_state {
            self.put_node_state(id.execution, node, state);
        }
        let outputs = messages.len() as u32;
        for (message, _) in messages {
            self.add_message(id.execution, &message);
        }
        self.succeed(id, actor, first, outputs);
        self.deliver(id, first, &routes);
        self.drop_unread(id, first, &routes);
        true
    }

    /// Ends a built-in step successfully. Its output is the stored message that it received.
    pub(super) fn succeed_with_input(&mut self, id: StepId, number: u32, message: Message) {
        let messages = [(message, Targets::All)];
        let routes = match self.find_routes(id, On::Success, &messages) {
            Ok(routes) => routes,
            Err(error) => return self.fail(id, error, SYSTEM),
        };
        // The end of a step removes its input from memory. The next step needs this message, so put it back.
        let kept = self.executions[id.execution].messages.remove(&number);
        self.succeed(id, SYSTEM, number, 1);
        let messages = &mut self.executions[id.execution].messages;
        messages.extend(kept.map(|kept| (number, kept)));
        self.deliver(id, number, &routes);
        self.drop_unread(id, number, &routes);
        self.settle(id.execution);
    }

    /// Returns the edges that each message of a step follows.
    /// Adds the fuel of their conditions to the cost of the batch.
    pub(super) fn find_routes(
        &mut self,
        id: StepId,
        on: On,
        messages: &[(Message, Targets)],
    ) -> Result<Vec<Vec<tidemill_flow::EdgeIndex>>, ErrorRow> {
        let (execution, step) = self.executions.step(id);
        let mut fuel = 0;
        let now = self.writes.now();
        let routes = Self::routes(execution, step.node, on, messages, now, &mut fuel);
        self.spend(fuel);
        let routes = routes?;
        self.check_fan_out(id, &routes)?;
        Ok(routes)
    }

    /// Removes messages from memory that no step receives.
    /// They stay in memory if the caller waits for the output of the execution.
    fn drop_unread(&mut self, id: StepId, first: u32, routes: &[Vec<tidemill_flow::EdgeIndex>]) {
        let execution = &mut self.executions[id.execution];
        if execution.notify_end == NotifyEnd::RowAndOutput {
            return;
        }
        for (number, _) in (first..).zip(routes).filter(|(_, edges)| edges.is_empty()) {
            execution.messages.remove(&number);
        }
    }

    /// Runs a step again after a pause that its worker wants. The attempt remembers the `reason`.
    pub(super) fn rebound(
        &mut self,
        id: StepId,
        after_ms: u64,
        reason: &str,
        actor: &str,
    ) -> CompletionStatus {
        let (_, step) = self.executions.step(id);
        if after_ms > REBOUND_DELAY_MS_MAX {
            let reason = format!(
                "rebound.after_ms: is {after_ms}, at most {REBOUND_DELAY_MS_MAX} is allowed"
            );
            self.fail(id, error("INVALID_COMPLETION", reason.clone(), true), actor);
            return invalid(reason);
        }
        if step.rebounds >= REBOUNDS_MAX {
            // The Open Integration Hub uses the same text and the same limit.
            self.fail(
                id,
                error("REBOUND_LIMIT", "Rebound limit exceeded", true),
                actor,
            );
            return CompletionStatus::Accepted;
        }
        self.change_step(id, |step| step.rebounds += 1);
        self.run_later(id, after_ms, reason, actor);
        CompletionStatus::Accepted
    }

    /// Like [`rebound`](Self::rebound), but without its limits.
    pub(super) fn run_later(&mut self, id: StepId, after_ms: u64, reason: &str, actor: &str) {
        let now = self.writes.now();
        let due = now.plus_millis(after_ms);
        self.change_step(id, |step| {
            note_attempt(step, now, super::failure::REBOUND, reason);
            step.state = StepState::RetryWait;
            step.completed_attempt = step.attempt;
            step.due_at = Some(due);
        });
        self.add_timer(Timer {
            due,
            step: id,
            kind: TimerKind::Retry,
        });
        self.note_pause(id.execution, after_ms);
        self.record_step(
            id,
            NewRecord {
                number: after_ms,
                ..NewRecord::of(kind::STEP_REBOUND, actor)
            },
        );
    }

    /// Fails a built-in step. No worker was involved.
    pub(super) fn fail_builtin(&mut self, id: StepId, reason: ErrorRow) {
        self.fail(id, reason, SYSTEM);
    }
}

/// Separates the messages of a completion from their targets.
pub(super) fn with_targets(messages: Vec<OutputMessage>) -> Vec<(Message, Targets)> {
    let messages = messages.into_iter();
    messages
        .map(|output| (output.message, output.targets))
        .collect()
}
