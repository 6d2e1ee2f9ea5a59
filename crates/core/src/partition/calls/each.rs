//! Calls a flow for each item of a list.
//!
//! The list is computed once and stored in pieces. Only the items in flight have calls, and each result or failure is written
//! once. All of these are messages of the execution, so they count for its size and are removed with it.

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde_json::{Value, json};
use tidemill_flow::Each;
use tidemill_rows::{
    Stored as _,
    table::{
        CallId, CallRow, CallsRow, ErrorRow, Message, call_of_key, calls_prefix, message_key,
        step_of_key,
    },
};
use tidemill_types::{
    ExecutionId, StepId,
    error::is_outcome_unknown,
    limits::{ATTEMPT_MESSAGE_BYTES_MAX, COMPLETION_BYTES_MAX, EACH_ITEMS_MAX},
};

use super::{
    called::OUTPUT_TOO_LARGE,
    caller::{CallEnd, FIELD_INVALID, NOT_ACTIVE},
    fuel_of_bytes, fuel_of_rows,
    result::stated_status,
};
use crate::{
    partition::{Partition, cut, steps::error},
    write_buffer::{Damage, Rows},
};

const ITEMS_OUTCOME_UNKNOWN: &str = "SUBFLOW_ITEMS_OUTCOME_UNKNOWN";
/// Maximum size of a piece of a list, unless it has only one item. Each call reads the piece of its item.
const PIECE_BYTES: usize = 16 * 1024;
/// While a flow has more unanswered calls than this part of its backlog, each of its steps keeps only one call open.
const CROWDED_PART: usize = 10;
/// Number of failures that the error of the step lists.
const FAILURES_LISTED: usize = 10;

/// The results of a step, in the order of its items.
struct Results {
    /// Their data as a JSON list.
    list: Vec<u8>,
    /// `None` for a failed item, and for a result that a leader of an older release has stored without its status.
    statuses: Vec<Option<u64>>,
}

impl Partition {
    /// Computes the list of a step and stores it.
    pub(super) fn store_list(
        &mut self,
        id: StepId,
        each: &Each,
        input: &Message,
        rows: &dyn Rows,
    ) -> Result<Result<CallsRow, ErrorRow>, Damage> {
        let mut fuel = fuel_of_bytes(input.data.len());
        let now = self.writes.now();
        let list = each.items.items("/fields/each", input, now, &mut fuel);
        let pieces = list.and_then(|list| pieces_of(list, each.batch));
        self.spend(fuel);
        let (pieces, total) = match pieces {
            Ok(pieces) => pieces,
            Err(reason) => return Ok(Err(error(FIELD_INVALID, reason, true))),
        };
        let first_piece = self.executions[id.execution].row.messages;
        // Each item reserves two numbers, and an execution can have very many such steps.
        if first_piece > u32::MAX / 2 {
            let reason = "the execution has called flows for too many items";
            return Ok(Err(error("EXECUTION_STEPS_LIMIT", reason, true)));
        }
        let mut piece_starts = Vec::with_capacity(pieces.len());
        for (start, piece) in pieces {
            piece_starts.push(start);
            self.put_unread_message(id.execution, None, &of_data(piece), rows)?;
        }
        let row = &mut self.executions[id.execution].row;
        let first_result = row.messages;
        row.messages += 2 * total;
        Ok(Ok(CallsRow {
            total,
            first_piece,
            piece_starts,
            first_result,
            ..CallsRow::default()
        }))
    }

    /// Returns the message for the call of an item.
    pub(super) fn read_item(
        &self,
        id: StepId,
        item: u32,
        rows: &dyn Rows,
    ) -> Result<Message, Damage> {
        let missing = || Damage::Missing(format!("item {item} of {id}"));
        let calls = self.calls(id);
        let after = calls.piece_starts.partition_point(|start| *start <= item);
        let at = after.checked_sub(1).ok_or_else(missing)?;
        let piece = self.message(id.execution, calls.first_piece + at as u32, rows)?;
        let lines = std::str::from_utf8(&piece.data).map_err(|_| missing())?;
        let line = lines.lines().nth((item - calls.piece_starts[at]) as usize);
        Ok(of_data(line.ok_or_else(missing)?.to_owned()))
    }

    /// Returns the positions in the list of the items that a call gets.
    fn positions_of(
        &mut self,
        call: CallId,
        rows: &dyn Rows,
    ) -> Result<RangeInclusive<u32>, Damage> {
        let id = call.step_id();
        let Some(batch) = self.subflow(id).each.as_ref().and_then(|each| each.batch) else {
            return Ok(call.item..=call.item);
        };
        let mut count = batch;
        // The last batch may be shorter, and no row has the length of the list.
        if call.item + 1 == self.calls(id).total {
            let data = self.read_item(id, call.item, rows)?.data;
            self.spend(fuel_of_bytes(data.len()));
            let last: Value = serde_json::from_slice(&data).unwrap_or_default();
            count = last["items"]
                .as_array()
                .map_or(batch, |items| items.len() as u32);
        }
        let first = call.item * batch;
        Ok(first..=first + count.saturating_sub(1))
    }

    /// Counts the end of an item's call, and stores its result or its error.
    pub(super) fn note_end_of_item(
        &mut self,
        call: CallId,
        called: Option<ExecutionId>,
        end: CallEnd,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let (id, is_success) = (call.step_id(), end.is_ok());
        let is_unknown = end
            .as_ref()
            .is_err_and(|reason| is_outcome_unknown(&reason.code));
        let is_not_active = end.as_ref().is_err_and(|reason| reason.code == NOT_ACTIVE);
        let calls = self.calls(id);
        if calls.open == 0 {
            // A former leader reads the calls that its successor has opened.
            return Err(Damage::Missing(format!("an open call of {id}")));
        }
        let (results, failures) = (calls.first_result, first_failure(calls));
        let (number, message) = match end {
            Ok(None) => (results, None),
            Ok(Some(result)) => {
                let status = self.status_of(&result);
                let message = Message {
                    metadata: json!({ "status": status }).to_string().into(),
                    ..of_data(result.data)
                };
                (results, Some(message))
            }
            Err(reason) => {
                let positions = self.positions_of(call, rows)?;
                let failure = failure_of(call.item, positions, called, reason).to_string();
                (failures, Some(of_data(failure)))
            }
        };
        let bytes = message.as_ref().map_or(0, |message| message.data.len());
        if let Some(message) = message {
            let number = Some(number + call.item);
            self.put_unread_message(id.execution, number, &message, rows)?;
        }
        self.change_calls(id, |calls| {
            calls.open -= 1;
            if is_success {
                calls.succeeded += 1;
                calls.result_bytes += bytes as u64;
            } else {
                calls.failed += 1;
                calls.unknown += u32::from(is_unknown);
                calls.not_active += u32::from(is_not_active);
            }
        });
        Ok(())
    }

    /// Counts the items in flight as failed, so that a redrive calls them again.
    pub(super) fn fail_open_items(
        &mut self,
        id: StepId,
        reason: &ErrorRow,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        for (key, value) in self.writes.scan_prefix(rows, &calls_prefix(id))? {
            let call = call_of_key(&key).ok_or_else(|| Damage::Missing("a call's parts".into()))?;
            let row = CallRow::from_bytes(value)?;
            if row.flow.is_some() && self.waits_for(call, &row, rows)? {
                self.note_end_of_item(call, None, Err(reason.clone()), rows)?;
            }
        }
        Ok(())
    }

    /// Calls as many further items as are allowed. Ends the step if no call is left.
    pub(super) fn continue_each(&mut self, id: StepId, rows: &dyn Rows) -> Result<(), Damage> {
        let (calls, Some(each)) = (self.calls(id), &self.subflow(id).each) else {
            return Ok(());
        };
        let allowed = each.failures_allowed(calls.total);
        let is_too_large = calls.result_bytes > self.config.message_bytes_max as u64;
        // An item that was not started has no execution that somebody could redrive, so only this step can run it later.
        let has_failed = calls.failed > allowed || calls.not_active > 0;
        if !has_failed && !is_too_large {
            // Thousands of steps with a thousand calls each would fill the memory.
            let waiting = self.outbox.len_of(self.executions[id.execution].row.flow);
            let is_crowded = waiting > self.config.flow_backlog_max / CROWDED_PART;
            let most = if is_crowded { 1 } else { each.concurrency };
            self.call_items(id, most.saturating_sub(calls.open), rows)?;
        }
        if self.calls(id).open > 0 {
            return Ok(());
        }
        let message = if is_too_large {
            Err(self.results_too_large())
        } else if has_failed {
            Err(self.items_failed(id, allowed, rows)?)
        } else {
            self.output_of_each(id, rows)?
        };
        self.finish_calls(id, message);
        Ok(())
    }

    /// Calls at most `free` items. Those that have failed in earlier rounds come first.
    fn call_items(&mut self, id: StepId, free: u32, rows: &dyn Rows) -> Result<(), Damage> {
        let calls = self.calls(id);
        let again = free.min(calls.to_retry);
        let new = calls.next..calls.total.min(calls.next + (free - again));
        let (first, total) = (first_failure(calls), calls.total);
        let failures = self.messages_between(
            id,
            first + calls.retry_from..first + total,
            again as usize,
            rows,
        )?;
        if failures.len() != again as usize {
            return Err(Damage::Missing(format!("a failed item of {id}")));
        }
        let (mut retry_from, mut unknown) = (None, 0);
        for (number, failure) in failures {
            let reason: Value = serde_json::from_slice(&failure.data).unwrap_or_default();
            unknown += u32::from(reason["code"].as_str().is_some_and(is_outcome_unknown));
            self.writes.delete(message_key(id.execution, number));
            self.executions[id.execution].resize(failure.to_bytes().len(), 0);
            self.open_call(id, number - first);
            retry_from = Some(number - first + 1);
        }
        for item in new.clone() {
            self.open_call(id, item);
        }
        self.change_calls(id, |calls| {
            calls.open += again + new.len() as u32;
            calls.to_retry -= again;
            // A leader of an older release has not counted them.
            calls.unknown = calls.unknown.saturating_sub(unknown);
            calls.retry_from = retry_from.unwrap_or(calls.retry_from);
            calls.next = new.end;
        });
        Ok(())
    }

    /// Returns the first `most` stored messages with these numbers.
    fn messages_between(
        &mut self,
        id: StepId,
        numbers: std::ops::Range<u32>,
        most: usize,
        rows: &dyn Rows,
    ) -> Result<Vec<(u32, Message)>, Damage> {
        if most == 0 || numbers.is_empty() {
            return Ok(Vec::new());
        }
        let [from, to] = [numbers.start, numbers.end].map(|at| message_key(id.execution, at));
        let found = self.writes.scan(rows, &from, &to, most)?;
        self.spend(fuel_of_rows(found.len()));
        let read = |(key, value): (tidemill_rows::Key, Bytes)| {
            let number =
                step_of_key(&key).ok_or_else(|| Damage::Missing("a message's number".into()))?;
            Ok((number.step, Message::from_bytes(value)?))
        };
        found.into_iter().map(read).collect()
    }

    fn items_failed(
        &mut self,
        id: StepId,
        allowed: u32,
        rows: &dyn Rows,
    ) -> Result<ErrorRow, Damage> {
        let calls = self.calls(id);
        let (total, succeeded) = (calls.total, calls.succeeded);
        let code = match calls.unknown {
            0 => "SUBFLOW_ITEMS_FAILED",
            _ => ITEMS_OUTCOME_UNKNOWN,
        };
        let exception = match calls.not_active {
            0 => "",
            _ => ", but none while the called flow is not active: start it first",
        };
        let rest = match total - calls.next {
            0 => String::new(),
            not_begun => format!("{not_begun} have not begun, and only a redrive starts them. "),
        };
        let (failed, first) = (calls.failed + calls.to_retry, first_failure(calls));
        let failures = self.messages_between(id, first..first + total, FAILURES_LISTED, rows)?;
        let parse = |(_, failure): (u32, Message)| serde_json::from_slice(&failure.data).ok();
        let failures: Vec<Value> = failures.into_iter().filter_map(parse).collect();
        let first = failures.first().unwrap_or(&Value::Null);
        let subject = match (first["firstItem"].as_u64(), first["lastItem"].as_u64()) {
            (Some(from), Some(to)) if from < to => format!("Items {from} to {to}"),
            (Some(only), _) => format!("Item {only}"),
            // A leader of an older release has stored only the number of the call.
            (None, _) => format!("Call {}", first["item"]),
        };
        let reason = format!(
            "{failed} of {total} calls have failed, and `maxFailures` allows {allowed}{exception}; {succeeded} have \
             succeeded, and a redrive does not repeat them. {rest}{subject}: {}",
            first["message"].as_str().unwrap_or_default()
        );
        let details = json!({
            "total": total, "succeeded": succeeded, "failed": failed, "failures": failures,
        });
        Ok(ErrorRow {
            details: details.to_string().into(),
            ..error(code, reason, true)
        })
    }

    /// Returns the error of a step, with another code if calls of its items have just ended with an unknown outcome. A redrive
    /// repeats them, even if `maxFailures` has allowed them and the step fails for another reason.
    pub(in crate::partition) fn with_doubt_of_items(
        &self,
        id: StepId,
        reason: ErrorRow,
    ) -> ErrorRow {
        let calls = self.executions.step(id).1.calls.as_deref();
        let unknown = calls
            .filter(|calls| calls.failed > 0)
            .map_or(0, |calls| calls.unknown);
        if unknown == 0 || is_outcome_unknown(&reason.code) {
            return reason;
        }
        ErrorRow {
            message: format!(
                "{unknown} failed calls may have taken effect, and a redrive repeats them. The step has failed with {}: {}",
                reason.code, reason.message
            ),
            code: ITEMS_OUTCOME_UNKNOWN.into(),
            ..reason
        }
    }

    fn results_too_large(&self) -> ErrorRow {
        let limit = self.config.message_bytes_max;
        let reason = format!(
            "the results have more than {limit} bytes together: let the called flow return less, or remove `output`"
        );
        error(OUTPUT_TOO_LARGE, reason, true)
    }

    /// Returns the message of a step whose items have all ended.
    fn output_of_each(
        &mut self,
        id: StepId,
        rows: &dyn Rows,
    ) -> Result<Result<Message, ErrorRow>, Damage> {
        let calls = self.calls(id);
        let counts =
            json!({ "total": calls.total, "succeeded": calls.succeeded, "failed": calls.failed });
        let message = match self.builtin_input(id, rows)? {
            Ok(input) => Message {
                metadata: counts.to_string().into(),
                ..input.row
            },
            Err(reason) => return Ok(Err(reason)),
        };
        let Some(output) = self.subflow(id).output.clone() else {
            return Ok(Ok(message));
        };
        Ok(match self.list_of_results(id, rows)? {
            Some(Results { list, statuses }) => {
                let response = (&list[..], Value::from(statuses));
                self.mapped(("/fields/output", &output), &message, Some(response))
            }
            None => Err(self.results_too_large()),
        })
    }

    /// Returns the results of all items, or `None` if their list would be larger than a message.
    fn list_of_results(&mut self, id: StepId, rows: &dyn Rows) -> Result<Option<Results>, Damage> {
        const PART: u32 = 1_000;
        let calls = self.calls(id);
        let (total, results, failures) = (calls.total, calls.first_result, first_failure(calls));
        let (mut list, mut statuses) = (vec![b'['], Vec::new());
        for from in (0..total).step_by(PART as usize) {
            let to = total.min(from + PART);
            let mut part = Vec::new();
            for (first, open, close) in [(results, "", ""), (failures, r#"{"error":"#, "}")] {
                let found =
                    self.messages_between(id, first + from..first + to, PART as usize, rows)?;
                part.extend(
                    found
                        .into_iter()
                        .map(|(number, end)| (number - first, open, end, close)),
                );
            }
            part.sort_unstable_by_key(|(item, ..)| *item);
            for (item, open, end, close) in part {
                self.spend(fuel_of_bytes(end.metadata.len()));
                statuses.push(stated_status(&end));
                let data = end.data;
                let comma = if item == 0 { "" } else { "," };
                let data = if data.is_empty() { &b"null"[..] } else { &data };
                for bytes in [comma.as_bytes(), open.as_bytes(), data, close.as_bytes()] {
                    list.extend_from_slice(bytes);
                }
            }
            if list.len() > self.config.message_bytes_max {
                return Ok(None);
            }
        }
        list.push(b']');
        Ok(Some(Results { list, statuses }))
    }
}

const fn first_failure(calls: &CallsRow) -> u32 {
    calls.first_result + calls.total
}

pub(super) fn of_data(data: impl Into<Bytes>) -> Message {
    Message {
        data: data.into(),
        ..Message::default()
    }
}

/// Describes the failure of an item, for the list of results and for the error of the step.
fn failure_of(
    item: u32,
    positions: RangeInclusive<u32>,
    called: Option<ExecutionId>,
    reason: ErrorRow,
) -> Value {
    let details: Value = serde_json::from_slice(&reason.details).unwrap_or_default();
    json!({
        "item": item,
        "firstItem": positions.start(),
        "lastItem": positions.end(),
        "code": reason.code,
        "message": cut(reason.message, ATTEMPT_MESSAGE_BYTES_MAX),
        "execution": called.map(|id| id.to_string()),
        "cause": details["cause"],
    })
}

/// Returns the pieces of a list, each with the position of its first call, and the number of calls.
fn pieces_of(list: Vec<Value>, batch: Option<u32>) -> Result<(Vec<(u32, String)>, u32), String> {
    if list.len() > EACH_ITEMS_MAX {
        let count = list.len();
        return Err(format!(
            "/fields/each: the list has {count} items, at most {EACH_ITEMS_MAX} are allowed"
        ));
    }
    let (mut pieces, mut total, mut bytes) = (Vec::<(u32, String)>::new(), 0, 0);
    for items in list.chunks(batch.unwrap_or(1) as usize) {
        let line = match (batch, items) {
            (None, [item]) => item.to_string(),
            _ => json!({ "items": items }).to_string(),
        };
        bytes += line.len() + 1;
        if bytes > COMPLETION_BYTES_MAX {
            return Err(format!(
                "/fields/each: the list has more than {COMPLETION_BYTES_MAX} bytes, which is the limit"
            ));
        }
        match pieces
            .last_mut()
            .filter(|(_, piece)| piece.len() + line.len() < PIECE_BYTES)
        {
            Some((_, piece)) => piece.extend(["\n", &line]),
            None => pieces.push((total, line)),
        }
        total += 1;
    }
    Ok((pieces, total))
}
