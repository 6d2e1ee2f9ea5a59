//! The part of built-in components that run in a worker inside each node, such as `http`. Their steps are leased like
//! those of other workers. In addition, they can pause their connection, return their result in pages, and send their
//! input on before they run.

use bytes::Bytes;
use tidemill_flow::{Builtin, NodeIndex, On, connector::unread_file};
use tidemill_rows::{
    journal::{NewRecord, kind},
    table::{ErrorRow, REQUEST_SUCCEEDED, StepState, queue_key},
};
use tidemill_types::{
    StepId,
    level::Feature,
    limits::{EXECUTION_STEPS_MAX, STEP_PLACE_BYTES_MAX},
};

use super::{
    Partition,
    complete::with_targets,
    failure::{LEASES_LOST, TIMEOUT, bounded},
    held_pages::add_unread_file,
    steps::{Source, error},
};
use crate::{
    command::{CompletionStatus, OutputMessage, SentRequest, ServedOutcome, Targets},
    write_buffer::{Damage, Rows},
};

/// After this number of attempts, a step that a machine returns waits: one second longer each time. A machine could otherwise
/// fill the log with one step. The step does not fail, because its connection may only be busy.
const ATTEMPTS_WITHOUT_DELAY: u32 = 100;
const RETURN_DELAY_SECONDS_MAX: u32 = 60;

impl Partition {
    pub(super) fn complete_served(
        &mut self,
        id: StepId,
        outcome: ServedOutcome,
        is_machine: bool,
        actor: &str,
    ) -> CompletionStatus {
        match outcome {
            ServedOutcome::Throttled {
                after_ms,
                pause_ms,
                reason,
            } => {
                self.pause_connection(id, pause_ms);
                self.rebound(id, after_ms, &reason, actor)
            }
            ServedOutcome::NotBegun { pause_ms } => {
                self.pause_connection(id, pause_ms);
                let (_, step) = self.executions.step(id);
                let excess = step.attempt.saturating_sub(ATTEMPTS_WITHOUT_DELAY);
                if is_machine && excess > 0 {
                    let after_ms = 1_000 * u64::from(excess.min(RETURN_DELAY_SECONDS_MAX));
                    let reason = "the agent keeps returning the step without beginning it";
                    self.run_later(id, after_ms, reason, actor);
                } else {
                    self.take_back(id, actor);
                }
                CompletionStatus::Accepted
            }
            // Nobody waits for the result of a detached step, so it needs no further pages.
            ServedOutcome::Page { .. } if self.is_detached(id) => {
                self.succeed_detached(id, actor);
                CompletionStatus::Accepted
            }
            ServedOutcome::Page {
                messages,
                place,
                node_state,
            } => self.complete_page(id, messages, (place, node_state), actor),
        }
    }

    /// Stores the request that an attempt has sent, among the messages of its execution. It replaces the request of the
    /// previous attempt.
    pub(super) fn note_request(
        &mut self,
        id: StepId,
        request: SentRequest,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let (_, step) = self.executions.step(id);
        let replaced = step.request.checked_sub(1);
        let SentRequest { shown, protection } = request;
        let number = self.put_unread_message(id.execution, replaced, &shown, rows)?;
        self.change_step(id, |step| {
            step.request = number + 1;
            if step.protection == 0 {
                step.protection = protection;
            }
            if protection != 0 {
                step.note_unsettled();
            }
        });
        Ok(())
    }

    /// Returns the error of a step without further attempts. The last one says nothing about an earlier one whose answer was lost.
    /// The error does not become fatal, so a redrive keeps the protection.
    pub(super) fn with_doubt(&self, id: StepId, mut error: ErrorRow) -> ErrorRow {
        let (execution, step) = self.executions.step(id);
        let builtin = execution.node(step.node).builtin;
        // Nodes and agents report a timeout themselves. If the leader finds one, the attempt was lost, and nobody has reported
        // what protects it.
        let is_lost = builtin.is_some()
            && step.may_have_run
            && [TIMEOUT, LEASES_LOST].contains(&error.code.as_str());
        error.fatal &= !is_lost;
        let advice = match step.protection {
            _ if error.fatal => return error,
            0 if is_lost => "Ask the other side before a redrive",
            0 | REQUEST_SUCCEEDED => return error,
            _ => "A redrive does that",
        };
        error.message = format!(
            "an attempt may have taken effect, and none is left to find out. {advice}. The last one failed with {}: {}",
            error.code, error.message
        );
        error.code = match builtin {
            Some(Builtin::Http) => "HTTP_OUTCOME_UNKNOWN",
            _ => "OUTCOME_UNKNOWN",
        }
        .into();
        bounded(error)
    }

    /// Starts no steps of a step's connection for this time.
    fn pause_connection(&mut self, id: StepId, ms: u64) {
        if ms == 0 {
            return;
        }
        let until = self.writes.now().plus_millis(ms);
        self.work.pause_connection(&self.queue_row(id), until);
    }

    /// Makes a step pending again that its worker has not begun.
    fn take_back(&mut self, id: StepId, actor: &str) {
        let mut worker = String::new();
        self.change_step(id, |step| {
            step.state = StepState::Pending;
            step.completed_attempt = step.attempt;
            // So the step does not remember this attempt. A busy connection would otherwise push out those with errors.
            step.started_at = None;
            worker.clone_from(&step.worker);
        });
        self.record_step(
            id,
            NewRecord {
                detail: &worker,
                ..NewRecord::of(kind::STEP_LEASE_FREED, actor)
            },
        );
        self.enqueue(id);
    }

    /// Ends a step that has returned one page of its result. Creates the step for the next page in the same batch, with
    /// the same input. So each page has attempts of its own, and nothing is fetched again when a later page fails.
    fn complete_page(
        &mut self,
        id: StepId,
        messages: Vec<OutputMessage>,
        (place, node_state): (Bytes, Option<Bytes>),
        actor: &str,
    ) -> CompletionStatus {
        self.note_effect(id);
        if let Err(reason) = self.check_success(id, &messages, node_state.as_ref()) {
            return self.refuse(id, reason, actor);
        }
        if place.len() > STEP_PLACE_BYTES_MAX {
            let bytes = place.len();
            let reason = format!(
                "the place of the next page has {bytes} bytes, at most {STEP_PLACE_BYTES_MAX} are allowed"
            );
            return self.refuse(id, reason, actor);
        }
        let (execution, step) = self.executions.step(id);
        if execution.leaves_states() && execution.node(step.node).keeps_place {
            // A trial does not move the place, so each page would have the same items.
            self.succeed_with(id, with_targets(messages), None, actor);
            return CompletionStatus::Accepted;
        }
        let (node, inputs) = (NodeIndex(step.node), self.inputs_of_next_page(id));
        let (replaced_input, source) = (step.replaced_input, Source::of(step));
        let is_table = execution.node(step.node).builtin == Some(Builtin::Table);
        let first_page_at =
            (self.level >= Feature::SameRequests.level()).then(|| step.time_of_fields());
        if execution.row.steps >= EXECUTION_STEPS_MAX {
            let reason = format!("the execution would have more than {EXECUTION_STEPS_MAX} steps");
            self.fail(id, error("EXECUTION_STEPS_LIMIT", reason, true), actor);
            return CompletionStatus::Accepted;
        }
        if let Err(error) = super::routing::check_inputs(execution, inputs.len()) {
            self.fail(id, error, actor);
            return CompletionStatus::Accepted;
        }
        // Only the messages of this page inherit its file. The next page may be the last one.
        let file = if is_table { unread_file(&place) } else { 0 };
        if file != 0 {
            self.change_step(id, |step| add_unread_file(step, file));
        }
        if self.return_messages(id, with_targets(messages), node_state, actor) {
            let next = self.create_step(id.execution, node, inputs, source);
            self.unwritten.bytes += place.len();
            self.executions[id.execution].resize(0, place.len());
            self.change_step(next, |step| {
                (step.place, step.replaced_input) = (place, replaced_input);
                step.first_page_at = first_page_at;
            });
            self.queue_page(next);
        } else if file != 0 {
            // A redrive reads this page again, and then creates the next one from this step.
            self.change_step(id, |step| {
                (step.unread_file, step.outer_files) = (source.unread_file, source.outer_files)
            });
        }
        CompletionStatus::Accepted
    }

    /// Returns true if the step belongs to an `http` node with `wait: false`.
    pub(super) fn is_detached(&self, id: StepId) -> bool {
        let (execution, step) = self.executions.step(id);
        execution.node(step.node).is_detached
    }

    /// Sends the input of a detached step to the next flow nodes. Then the step waits for a worker.
    pub(super) fn send_input_on(&mut self, id: StepId, rows: &dyn Rows) -> Result<(), Damage> {
        self.writes.delete(queue_key(id));
        let found = self.builtin_input(id, rows)?.and_then(|input| {
            let messages = [(input.row, Targets::All)];
            let routes = self.find_routes(id, On::Success, &messages)?;
            let [(message, _)] = messages;
            Ok((message, input.number, routes))
        });
        match found {
            Err(reason) => {
                let now = self.writes.now();
                self.change_step(id, |step| {
                    step.state = StepState::Running;
                    step.attempt += 1;
                    step.started_at = Some(now);
                });
                self.fail_builtin(id, reason);
            }
            Ok((message, number, routes)) => {
                let number = number.unwrap_or_else(|| self.add_message(id.execution, &message));
                self.change_step(id, |step| {
                    step.first_output = number;
                    step.outputs = 1;
                });
                self.deliver(id, number, &routes);
                self.enqueue(id);
            }
        }
        Ok(())
    }

    /// Ends a detached step successfully. Its input has already continued, and nobody waits for the answer.
    pub(super) fn succeed_detached(&mut self, id: StepId, actor: &str) {
        let (_, step) = self.executions.step(id);
        let (first, outputs) = (step.first_output, step.outputs);
        self.succeed(id, actor, first, outputs);
        self.settle(id.execution);
    }
}
