//! Handles `Repair`: a redrive of one step that gets other data, or is skipped.
//!
//! Everything is checked before the execution changes, so a person can try again with better data.

use bytes::Bytes;
use tidemill_expression::string_length;
use tidemill_flow::{
    Builtin, EdgeIndex, HTTP_SUCCEEDED, HttpPlan, Join, On, PlanNode, connector::ConnectorPlan,
};
use tidemill_rows::{
    Stored as _,
    journal::{NewRecord, kind, payload_hash},
    table::{Message, REQUEST_SUCCEEDED, RedriveRow, StepRow, StepState},
};
use tidemill_types::{ExecutionId, StepId, level::Feature};

use super::Partition;
use crate::{
    DecideError, Rejection,
    command::{Repair, Targets},
    write_buffer::{Damage, Rows},
};

/// A repair that is possible.
pub(super) struct CheckedRepair {
    id: StepId,
    skips: bool,
    /// The new input of the step, or its result if it is skipped.
    message: Option<Message>,
    /// The edges that the result follows.
    edges: Vec<EdgeIndex>,
}

/// Returns what two redrives with the same request id must have in common, besides their steps.
pub(super) fn verb(repair: Option<&Repair>) -> Vec<u8> {
    let with = |name: &[u8], data: &Bytes| [name, &payload_hash(data).0].concat();
    match repair {
        None => b"redrive".to_vec(),
        Some(Repair::Data(data)) => with(b"data", data),
        Some(Repair::Skip {
            result: Some(data), ..
        }) => with(b"result", data),
        Some(Repair::Skip { result: None, .. }) => b"skip".to_vec(),
    }
}

impl Partition {
    /// Checks a repair of dead steps. Changes nothing.
    pub(super) fn check_repair(
        &mut self,
        execution: ExecutionId,
        steps: &[u32],
        repair: Repair,
        rows: &dyn Rows,
    ) -> Result<CheckedRepair, DecideError> {
        if self.level < Feature::Calls.level() {
            let reason =
                "is not possible yet, because a node has an older release: upgrade all nodes";
            return Err(Rejection::invalid("repair", reason).into());
        }
        let &[step] = steps else {
            return Err(Rejection::invalid("steps", "must name exactly one step").into());
        };
        let id = StepId { execution, step };
        let invalid = |reason: &str| DecideError::from(Rejection::invalid("repair.data", reason));
        let (execution, step) = self.executions.step(id);
        let node = execution.node(step.node);
        let skips = matches!(repair, Repair::Skip { .. });
        let needs_role = node
            .wait_for
            .as_ref()
            .is_some_and(|wait_for| !wait_for.roles.is_empty());
        // With `new`, the next execution reads the rest.
        let continues_list = !step.place.is_empty() && !node.keeps_place;
        let has_each = node
            .subflow
            .as_ref()
            .is_some_and(|subflow| subflow.each.is_some());
        let calls = step.calls.as_ref().filter(|_| has_each);
        let not_begun = calls.map_or(0, |calls| calls.total - calls.next);
        let message = match (repair, step.inputs.as_slice()) {
            (Repair::Skip { later_pages, .. }, _) if continues_list && !later_pages => {
                let reason = "would also drop all pages after this one: redrive the step, or confirm this with `later_pages` (--later-pages)";
                return Err(Rejection::invalid("repair.skip", reason).into());
            }
            (Repair::Skip { later_pages, .. }, _) if not_begun > 0 && !later_pages => {
                let reason = format!(
                    "would also drop the calls of `each` that have not begun ({not_begun}), so their items would never run: redrive the step, or confirm this with `later_pages` (--later-pages)"
                );
                return Err(Rejection::invalid("repair.skip", reason).into());
            }
            (Repair::Skip { result: None, .. }, _) => None,
            (
                Repair::Skip {
                    result: Some(_), ..
                },
                _,
            ) if step.outputs > 0 => {
                return Err(invalid(
                    "cannot continue, because the step has `wait: false` and has already sent its message on: skip it without data",
                ));
            }
            (
                Repair::Skip {
                    result: Some(_), ..
                },
                _,
            ) if needs_role => {
                return Err(invalid(
                    "cannot replace an answer that needs a role: redrive the step, and let somebody with the role answer",
                ));
            }
            (
                Repair::Skip {
                    result: Some(data), ..
                },
                _,
            ) => Some(Message {
                data,
                ..Message::default()
            }),
            (Repair::Data(_), _) if node.builtin == Some(Builtin::Subflow) => {
                return Err(invalid(
                    "would not reach the sub-flow, which a redrive only continues: repair the step of the sub-flow, or skip this one",
                ));
            }
            (Repair::Data(_), _) if step.calls.is_some() => {
                return Err(invalid(
                    "would not change the signal, which may have arrived already: skip this step, and use `tidemill signal send`",
                ));
            }
            (Repair::Data(_), _) if has_changed_something(node, step) => {
                return Err(invalid(
                    "would apply the change a second time, because other data has another idempotency key: skip this step, or redrive it as it is",
                ));
            }
            (Repair::Data(data), [input]) if node.join == Join::Each => {
                let read = |number: u32| match self.message(id.execution, number, rows) {
                    Err(Damage::Missing(_) | Damage::Row(_)) => Ok(Message::default()),
                    found => found,
                };
                let before = read(step.message_of(input))?;
                let original = step.replaced_input.map(|_| read(input.message));
                let original = original.transpose()?;
                // The idempotency key follows from the bytes, so the same JSON must keep those that the step has had.
                let data = std::iter::once(&before)
                    .chain(&original)
                    .find(|known| is_same_json(&known.data, &data))
                    .map(|known| known.data.clone())
                    .unwrap_or(data);
                Some(Message { data, ..before })
            }
            (Repair::Data(_), _) => {
                return Err(invalid(
                    "cannot replace the messages of a step with `join: all`: skip the step, with its result as data",
                ));
            }
        };
        let limit = self.config.message_bytes_max;
        if let Some(excess) = message.as_ref().and_then(|message| message.excess(limit)) {
            return Err(invalid(&format!("makes a message with {excess}")));
        }
        if message.is_some() {
            // The command names no flow, so the actor has checked only its tenant. New data copies the old attachments.
            self.check_disk(id.execution)?;
        }
        let mut edges = Vec::new();
        if let Some(result) = message.as_ref().filter(|_| skips) {
            let routes = self.find_routes(id, On::Success, &[(result.clone(), Targets::All)]);
            let routes =
                routes.map_err(|why| invalid(&format!("cannot continue: {}", why.message)))?;
            edges = routes.concat();
        }
        Ok(CheckedRepair {
            id,
            skips,
            message,
            edges,
        })
    }

    /// Stores the message of a repair. The redrive uses it at once, or when the execution has its turn.
    pub(super) fn store_repair(
        &mut self,
        repair: CheckedRepair,
        redrive: &mut RedriveRow,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let id = repair.id;
        redrive.skips = repair.skips;
        let Some(message) = repair.message else {
            return Ok(());
        };
        let hash = Some(payload_hash(&message.to_bytes()));
        let number = Some(self.put_unread_message(id.execution, None, &message, rows)?);
        if repair.skips {
            (redrive.result, redrive.result_hash) = (number, hash);
            redrive.edges = repair.edges.iter().map(|edge| edge.0).collect();
        } else {
            let (asks, now) = (self.has_wait_for(id), self.writes.now());
            self.change_step(id, |step| {
                step.replaced_input = number;
                if asks {
                    // The address contains this time. An answer to the old question must not count for the new data.
                    step.created_at = now.max(step.created_at.plus_millis(1));
                    // Doubts about the old request must not keep the new one from being sent.
                    (step.protection, step.unsettled_since) = (0, None);
                    step.asks_again = false;
                }
                // A step with `waitFor` has asked about the old data, so it must ask again.
                step.has_asked = false;
            });
            let replaced = NewRecord {
                payload_hash: hash,
                ..NewRecord::of(kind::STEP_INPUT_REPLACED, &redrive.actor)
            };
            self.record_step(id, replaced);
        }
        Ok(())
    }

    /// Ends a dead step as skipped, and sends on the result that a person has given it.
    pub(super) fn skip_step(&mut self, id: StepId, redrive: &RedriveRow) {
        let now = self.writes.now();
        self.change_step(id, |step| {
            step.state = StepState::Skipped;
            step.ended_at = Some(now);
            if let Some(result) = redrive.result {
                (step.first_output, step.outputs) = (result, 1);
            }
        });
        let skipped = NewRecord {
            payload_hash: redrive.result_hash,
            ..NewRecord::of(kind::STEP_SKIPPED, &redrive.actor)
        };
        self.record_step(id, skipped);
        if let Some(result) = redrive.result {
            let edges = redrive.edges.iter().copied().map(EdgeIndex).collect();
            self.deliver(id, result, &[edges]);
        }
    }
}

/// Returns true if two JSON texts differ at most in white space and in the escapes of their strings.
///
/// A comparison of parsed values would drop real repairs. It ignores the order of members, which matters in XML and forms, and
/// it rounds long numbers.
fn is_same_json(mut one: &[u8], mut other: &[u8]) -> bool {
    loop {
        let tokens = (take_token(&mut one), take_token(&mut other));
        let text = |token: &[u8]| serde_json::from_slice::<String>(token).ok();
        match tokens {
            ([], []) => return true,
            (left, right) if left == right => {}
            (left, right) if text(left).is_some_and(|left| Some(left) == text(right)) => {}
            _ => return false,
        }
    }
}

/// Removes the next string from a JSON text, or else the next byte that is not white space. Returns no bytes at the end.
fn take_token<'a>(json: &mut &'a [u8]) -> &'a [u8] {
    let whole: &'a [u8] = json;
    let rest = whole.trim_ascii_start();
    let length = match rest.first() {
        Some(b'"') => string_length(rest),
        Some(_) => 1,
        None => 0,
    };
    let (token, rest) = rest.split_at(length);
    *json = rest;
    token
}

/// Returns true if a step may have made a change that must not be repeated, and nobody was asked about it.
fn has_changed_something(node: &PlanNode, step: &StepRow) -> bool {
    let code = step.error.as_ref().map_or("", |error| &error.code);
    let has_succeeded = HTTP_SUCCEEDED.contains(&code) || step.protection == REQUEST_SUCCEEDED;
    match node.builtin {
        // With `waitFor`, the request is a question, and other data is a new one.
        Some(Builtin::Http) if has_succeeded && node.wait_for.is_none() => {
            HttpPlan::compile(&node.fields_json).is_ok_and(|plan| !plan.is_harmless())
        }
        Some(component) if component.is_connector() => {
            // A person who has read that the outcome is unknown decides about it.
            let is_in_doubt =
                step.protection != 0 && step.error.as_ref().is_some_and(|error| !error.fatal);
            (has_succeeded || is_in_doubt)
                && ConnectorPlan::compile(component, &node.function, &node.fields_json)
                    .is_ok_and(|plan| !plan.is_harmless())
        }
        _ => false,
    }
}
