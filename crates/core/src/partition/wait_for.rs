//! Lets the steps of a flow node with `waitFor` wait for their answer. `answer.rs` ends the wait.
//!
//! Such a step first runs like any other, and its attempt passes the step's address on. After that attempt, the step
//! stays `running`, and only a timer holds it. So its execution can leave memory.

use bytes::Bytes;
use tidemill_flow::HTTP_SUCCEEDED;
use tidemill_rows::{
    journal::{NewRecord, kind},
    table::{ErrorRow, StepRow, StepState, Timer, TimerKind},
};
use tidemill_types::{
    StepId,
    error::{ANSWER_USED, UNCONFIRMED, may_have_acted},
    flow::FlowDuration,
    limits::ERROR_MESSAGE_BYTES_MAX,
};

use super::{Partition, SYSTEM, cut, failure::bounded, steps::error};
use crate::{
    command::{ADDRESS_KEY_PREFIX, CompleteTask, CompletionStatus, Outcome, ServedOutcome},
    write_buffer::{Damage, Rows},
};

/// The error of an `http` step whose request may have arrived.
const OUTCOME_UNKNOWN: &str = "HTTP_OUTCOME_UNKNOWN";

/// Returns true if a step has no attempt that runs, and waits for its answer. Its flow node must have `waitFor`.
pub(super) fn awaits_answer(step: &StepRow) -> bool {
    step.state == StepState::Running && step.due_at.is_some()
}

/// Returns true if a step waits for the answer to a request that may not have arrived.
pub(super) fn waits_unconfirmed(step: &StepRow) -> bool {
    awaits_answer(step) && !step.has_asked
}

impl Partition {
    /// Returns true if the flow node of a step has `waitFor`.
    pub(super) fn has_wait_for(&self, id: StepId) -> bool {
        let (execution, step) = self.executions.step(id);
        execution.node(step.node).wait_for.is_some()
    }

    /// Returns the outcome of an attempt. If it is the last one of a step with `waitFor`, and an earlier request may have arrived, the
    /// outcome is unknown. So the step waits, and the answer to that request is not lost.
    pub(super) fn with_doubt_before_wait(&self, id: StepId, outcome: Outcome) -> Outcome {
        let Outcome::Failure(error) = outcome else {
            return outcome;
        };
        let is_final = error.fatal || self.is_last_attempt(id);
        if self.executions.step(id).1.asks_again
            && is_final
            && !HTTP_SUCCEEDED.contains(&error.code.as_str())
        {
            // A 409 or a 401 says nothing about the first request.
            let message = format!(
                "the first request may have arrived, and the second one failed with {}: {}",
                error.code, error.message
            );
            return Outcome::Failure(ErrorRow {
                code: OUTCOME_UNKNOWN.into(),
                message,
                ..error
            });
        }
        Outcome::Failure(match self.is_last_attempt(id) && self.has_wait_for(id) {
            true => self.with_doubt(id, error),
            false => error,
        })
    }

    /// Returns true if a step begins to wait after an attempt with this outcome.
    pub(super) fn waits_after(&self, id: StepId, outcome: &Outcome) -> bool {
        let (execution, step) = self.executions.step(id);
        let node = execution.node(step.node);
        node.wait_for.is_some()
            && match outcome {
                Outcome::Success { .. } | Outcome::Served(ServedOutcome::Page { .. }) => true,
                // The request must not be sent again, and an answer would prove that it has arrived.
                Outcome::Failure(ErrorRow { code, .. }) => {
                    node.builtin.is_some()
                        && (code == OUTCOME_UNKNOWN || HTTP_SUCCEEDED.contains(&code.as_str()))
                }
                Outcome::Rebound { .. } | Outcome::Sleep { .. } | Outcome::Served(_) => false,
            }
    }

    /// Ends an attempt for which [`waits_after`](Self::waits_after) is true. Its messages are dropped.
    pub(super) fn wait_after_attempt(
        &mut self,
        id: StepId,
        outcome: Outcome,
        actor: &str,
        rows: &dyn Rows,
    ) -> Result<CompletionStatus, Damage> {
        let mut failure = None;
        match outcome {
            Outcome::Success {
                node_state: Some(state),
                ..
            } => {
                if let Err(reason) = self.check_success(id, &[], Some(&state)) {
                    self.note_effect(id);
                    return Ok(self.refuse(id, reason, actor));
                }
                let node = self.executions.step(id).1.node;
                self.put_node_state(id.execution, node, state);
            }
            Outcome::Failure(error) => {
                let details = Bytes::new();
                failure = Some(bounded(ErrorRow { details, ..error }));
            }
            Outcome::Success { .. }
            | Outcome::Rebound { .. }
            | Outcome::Sleep { .. }
            | Outcome::Served(_) => {}
        }
        self.change_step(id, |step| {
            step.completed_attempt = step.attempt;
            step.has_asked = failure
                .as_ref()
                .is_none_or(|error| error.code != OUTCOME_UNKNOWN);
            step.error = failure;
        });
        self.begin_wait(id, actor, rows)?;
        Ok(CompletionStatus::Accepted)
    }

    /// Lets a step wait that needs no worker: one of `wait, message`, or one that has asked before its redrive.
    pub(super) fn wait_without_asking(
        &mut self,
        id: StepId,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        self.change_step(id, |step| {
            step.has_asked = true;
            step.error = None;
        });
        self.record_step(id, NewRecord::of(kind::STEP_STARTED, SYSTEM));
        self.begin_wait(id, SYSTEM, rows)
    }

    fn begin_wait(&mut self, id: StepId, actor: &str, rows: &dyn Rows) -> Result<(), Damage> {
        let due = self.writes.now().plus_millis(self.within_ms(id));
        self.change_step(id, |step| {
            step.due_at = Some(due);
            step.answer = None;
            step.asks_again = false;
        });
        self.add_timer(Timer {
            due,
            step: id,
            kind: TimerKind::Wait,
        });
        let (execution, step) = self.executions.step(id);
        let mut detail = "";
        if waits_unconfirmed(step) {
            // Otherwise, a question that nobody has got would look like an open one for days.
            self.alerts.note_unconfirmed(id, execution);
            detail = UNCONFIRMED;
        }
        self.record_step(
            id,
            NewRecord {
                detail,
                number: due.as_millis().unsigned_abs(),
                ..NewRecord::of(kind::STEP_WAITING, actor)
            },
        );
        self.ask_for_signal(id, rows)
    }

    /// Makes a step dead for which [`waits_unconfirmed`] is true, so that a redrive sends its request again. Its error stays, because it
    /// says what protects that request.
    pub(super) fn end_unconfirmed_wait(&mut self, id: StepId, actor: &str) {
        self.take_out(id);
        self.change_step(id, |step| {
            (step.state, step.due_at) = (StepState::Dead, None);
            step.asks_again = true;
        });
        self.record_step(
            id,
            NewRecord {
                detail: OUTCOME_UNKNOWN,
                ..NewRecord::of(kind::STEP_DEAD, actor)
            },
        );
    }

    /// Fails a step whose time for an answer is over. Its timer is already removed.
    pub(super) fn time_out_wait(&mut self, id: StepId) {
        self.stop_asking_for_signal(id);
        let within = FlowDuration::from_ms(self.within_ms(id));
        let (code, doubt) = match self.executions.step(id).1.has_asked {
            true => ("WAIT_TIMEOUT", ""),
            false => (
                "WAIT_OUTCOME_UNKNOWN",
                "; nobody knows whether the request has arrived",
            ),
        };
        self.change_step(id, |step| step.asks_again = !step.has_asked);
        let reason = format!("no answer came within {within}{doubt}");
        self.fail_builtin(id, error(code, reason, true));
    }

    /// Adds a warning to the error of a step that has failed on its answer. The sender got a confirmation and will not repeat
    /// it, but a redrive cannot use it again: the same expressions would fail on it forever.
    pub(super) fn with_used_answer(&self, id: StepId, mut error: ErrorRow) -> ErrorRow {
        const WARNING: &str = "; the step has used up its answer or signal, and a redrive drops it and waits for a new one: \
            first copy it from `tidemill execution steps --messages`";
        let step = self.executions.step(id).1;
        // After a redrive with other data, the row keeps the old answer until the step has asked again.
        if step.answer.is_some() && step.has_asked {
            if !may_have_acted(&error.code) {
                let code = std::mem::replace(&mut error.code, ANSWER_USED.into());
                error.message = format!("{code}: {}", error.message);
            }
            error.message = cut(error.message, ERROR_MESSAGE_BYTES_MAX - WARNING.len());
            error.message.push_str(WARNING);
        }
        error
    }

    fn within_ms(&self, id: StepId) -> u64 {
        let (execution, step) = self.executions.step(id);
        let wait_for = execution.node(step.node).wait_for.as_ref();
        wait_for.expect("the flow node has `waitFor`").within_ms
    }
}

/// Removes the keys of addresses from everything that an execution shows of an attempt. Otherwise, the permission to read
/// data would be enough to answer. APIs repeat the address in their errors, and code prints it.
pub(super) fn hide_addresses(command: &mut CompleteTask) {
    hide_address_keys(&mut command.log);
    if let Some(request) = &mut command.request {
        hide(&mut request.shown.data);
        hide(&mut request.shown.metadata);
        request
            .shown
            .headers
            .values_mut()
            .for_each(hide_address_keys);
    }
    match &mut command.outcome {
        Outcome::Failure(error) => {
            hide_address_keys(&mut error.message);
            hide(&mut error.details);
        }
        Outcome::Served(ServedOutcome::Throttled { reason, .. }) => hide_address_keys(reason),
        Outcome::Success { .. }
        | Outcome::Rebound { .. }
        | Outcome::Sleep { .. }
        | Outcome::Served(_) => {}
    }
}

fn hide(json: &mut Bytes) {
    let mut text = String::from_utf8_lossy(json).into_owned();
    if text.contains(ADDRESS_KEY_PREFIX) {
        hide_address_keys(&mut text);
        *json = text.into();
    }
}

/// Replaces the keys of callback addresses with `***`. The encodings of URLs, JSON and XML leave their characters as they are.
pub fn hide_address_keys(text: &mut String) {
    let mut parts = text.split(ADDRESS_KEY_PREFIX);
    let mut hidden = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        hidden.push_str("***");
        hidden.push_str(part.trim_start_matches(|letter: char| letter.is_ascii_alphanumeric()));
    }
    *text = hidden;
}
