//! Sends the error of a step that gets no further attempt along its error edges, together with the step's input.
//!
//! The input may have to be read from rows, and most code that fails a step cannot read. So `fail` only notes the step,
//! and the batch accepts no further item until the step has ended. That happens in the same batch.
//!
//! No row says that a step has failed and still owes its message, so the copy cannot wait here for disk space. Each cause of a
//! failure must wait instead, before it changes anything. If a cause cannot wait, its step may become dead.

use bytes::Bytes;
use serde_json::{Value, json};
use tidemill_flow::On;
use tidemill_rows::{
    journal::{NewRecord, kind},
    table::{ErrorRow, Message, StepState},
};
use tidemill_types::{StepId, limits::ERROR_MESSAGE_BYTES_MAX};

use super::{Partition, budget::fuel_of_bytes, cut};
use crate::{
    Culprit,
    command::Targets,
    write_buffer::{Damage, Rows},
};

/// A step with error edges that has failed for good.
#[derive(Debug)]
pub(super) struct FailedStep {
    pub id: StepId,
    pub error: ErrorRow,
    /// The actor for the journal.
    pub actor: String,
}

/// The values of `dataOmitted`, which says why the message on an error edge has no `data`.
const TOO_LARGE: &str = "too_large";
const NOT_JSON: &str = "not_json";
const MISSING: &str = "missing";

impl Partition {
    /// Returns whether a step has an error edge that it may follow.
    pub(super) fn has_error_edge(&self, id: StepId) -> bool {
        let (execution, step) = self.executions.step(id);
        let node = execution.node(step.node);
        let keeps_file = node.ignores_error_edges && !step.place.is_empty();
        let mut edges = node.outgoing.iter();
        !keeps_file && edges.any(|edge| execution.plan.edges[edge.index()].on == On::Error)
    }

    /// Ends the steps that `fail` has noted. This ignores the limits of the batch, because the notes are not stored.
    pub(super) fn follow_error_edges(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        while let Some(failed) = self.failed.pop_front() {
            let id = failed.id;
            self.work_on_always(Culprit::Execution(id.execution), |partition| {
                // The command that has failed the step may have cancelled its execution afterwards.
                let is_live = partition
                    .read_step(id, rows)?
                    .is_some_and(StepState::is_live);
                if is_live && !partition.cancel_if_ending(id) {
                    let message = partition.error_message(id, &failed.error, rows)?;
                    partition.send_error(failed, message);
                    partition.settle(id.execution);
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Sends the message along the matching error edges. If there are none, the step is dead.
    fn send_error(&mut self, failed: FailedStep, message: Message) {
        let FailedStep { id, error, actor } = failed;
        let now = self.writes.now();
        let lacks_space = self.error_message_lacks_space(id.execution, message.data.len());
        let messages = [(message, Targets::All)];
        match self.find_routes(id, On::Error, &messages) {
            Err(second) => self.mark_dead_by(id, with_second(error, &second.message), &actor),
            Ok(routes) if routes.iter().all(Vec::is_empty) => self.mark_dead_by(id, error, &actor),
            Ok(_) if lacks_space => {
                self.mark_dead_by(id, with_second(error, "the disk is nearly full"), &actor);
            }
            Ok(routes) => {
                let [(message, _)] = messages;
                let first = self.add_message(id.execution, &message);
                self.count_error_message(id.execution, message.data.len());
                let code = error.code.clone();
                self.change_step(id, |step| {
                    step.state = StepState::Failed;
                    step.ended_at = Some(now);
                    step.due_at = None;
                    step.error = Some(error);
                    step.first_output = first;
                    step.outputs = 1;
                });
                self.record_step(
                    id,
                    NewRecord {
                        detail: &code,
                        ..NewRecord::of(kind::STEP_FAILED, &actor)
                    },
                );
                self.note_unread_list(id);
                self.deliver(id, first, &routes);
            }
        }
    }

    /// Creates the message that follows an error edge. The error must arrive even if the input cannot.
    fn error_message(
        &mut self,
        id: StepId,
        error: &ErrorRow,
        rows: &dyn Rows,
    ) -> Result<Message, Damage> {
        let (execution, step) = self.executions.step(id);
        let details: Value = serde_json::from_slice(&error.details).unwrap_or(Value::Null);
        let mut data = json!({
            "error": { "code": error.code, "message": error.message, "details": details },
            "node": &*execution.node(step.node).id,
            "step": id.step,
        })
        .to_string()
        .into_bytes();
        // The input is appended as text, so that its numbers keep all their digits.
        data.pop();
        const NAME: &[u8] = br#","data":"#;
        let used = data.len() + NAME.len() + 1;
        let room = self.config.message_bytes_max.saturating_sub(used);
        match self.input_data(id, room, rows)?.and_then(check_json) {
            Ok(input) => {
                data.extend_from_slice(NAME);
                data.extend_from_slice(&input);
            }
            Err(why) => data.extend_from_slice(format!(r#","dataOmitted":"{why}""#).as_bytes()),
        }
        data.push(b'}');
        Ok(Message {
            data: data.into(),
            ..Message::default()
        })
    }

    /// Returns the size of a copy of a step's data. That is 0 if it cannot be copied.
    pub(super) fn input_bytes(&mut self, id: StepId, rows: &dyn Rows) -> Result<usize, Damage> {
        let data = self.input_data(id, self.config.message_bytes_max, rows)?;
        Ok(data.map_or(0, |data| data.len()))
    }

    /// Returns the data that a step has received, if it has at most `room` bytes. Otherwise returns the reason.
    fn input_data(
        &mut self,
        id: StepId,
        room: usize,
        rows: &dyn Rows,
    ) -> Result<Result<Bytes, &'static str>, Damage> {
        let data = match self.read_input(id, rows) {
            Ok(Ok(input)) if input.row.data.is_empty() => Bytes::from_static(b"null"),
            Ok(Ok(input)) => input.row.data,
            // The messages of a join are too large together.
            Ok(Err(_)) => return Ok(Err(TOO_LARGE)),
            Err(Damage::Missing(_) | Damage::Row(_)) => return Ok(Err(MISSING)),
            Err(damage) => return Err(damage),
        };
        self.spend(fuel_of_bytes(data.len()));
        if data.len() > room {
            return Ok(Err(TOO_LARGE));
        }
        Ok(Ok(data))
    }
}

/// Adds to the error of a step why its error edge has failed too.
fn with_second(error: ErrorRow, second: &str) -> ErrorRow {
    let both = format!("{}; its error edge failed too: {second}", error.message);
    ErrorRow {
        message: cut(both, ERROR_MESSAGE_BYTES_MAX),
        ..error
    }
}

/// Returns the data if it can be a member of a JSON object. Otherwise returns the reason.
fn check_json(data: Bytes) -> Result<Bytes, &'static str> {
    // The parser limits the depth, and the data will be one level deeper than before.
    let nested = [b"[", &data[..], b"]"].concat();
    match serde_json::from_slice::<[Value; 1]>(&nested) {
        Ok(_) => Ok(data),
        Err(_) => Err(NOT_JSON),
    }
}
