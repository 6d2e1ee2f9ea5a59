//! Runs `subflow` steps. Such a step is `running` without a lease: its calls are rows.

use serde_json::{Value, json};
use tidemill_expression::lost_integer;
use tidemill_flow::{Response, Subflow};
use tidemill_rows::{
    Hash, Stored as _,
    journal::{NewRecord, kind},
    key::after_prefix,
    table::{
        CallId, CallKind, CallMessage, CallRow, CallsRow, ErrorRow, Message, ParentRow, StepState,
        Timer, TimerKind, call_key, calls_prefix,
    },
};
use tidemill_types::{
    ExecutionId, FlowId, StepId, Timestamp, environment::qualified, level::Feature,
    limits::CALL_DEPTH_MAX,
};

use super::{called::LOST, outbox::Item, route_of_call};
use crate::{
    command::Targets,
    partition::{
        Partition, SYSTEM, builtin::Input, failure::backoff_ms, routing::parse, steps::error,
        work::key_of_step,
    },
    write_buffer::{Damage, Rows},
};

/// Code of the error if a field has no usable value for a message.
pub(super) const FIELD_INVALID: &str = "SUBFLOW_FIELD_INVALID";
pub(super) const NOT_ACTIVE: &str = "SUBFLOW_NOT_ACTIVE";
pub(super) const TIMED_OUT: &str = "SUBFLOW_TIMED_OUT";

/// The end of a call: the output, if the step needs it, or the error.
pub(super) type CallEnd = Result<Option<Message>, ErrorRow>;

impl Partition {
    /// Begins a round of a `subflow` step: its first run, a retry or a redrive. It first asks for the id of the flow.
    pub(in crate::partition) fn begin_calls(
        &mut self,
        id: StepId,
        input: &Input,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let (execution, step) = self.executions.step(id);
        let timeout_ms = execution.node(step.node).timeout_ms;
        let first_input = step.inputs.first().map_or(0, |input| input.message);
        let round = step.calls.as_ref().map_or(0, |calls| calls.round) + 1;
        let earlier = step.calls.clone();
        if depth_of(execution.row.parent.as_deref()) > CALL_DEPTH_MAX {
            let reason = format!(
                "flows may call each other {CALL_DEPTH_MAX} levels deep: does a flow call itself without an end?"
            );
            self.fail_builtin(id, error("SUBFLOW_TOO_DEEP", reason, true));
            return Ok(());
        }
        let calls = match earlier.filter(|calls| calls.input == first_input) {
            Some(calls) => Ok(*calls),
            None => self.store_items(id, input, rows)?,
        };
        let is_each = self.subflow(id).each.is_some();
        let calls = match calls {
            Ok(calls) => CallsRow {
                flow: None,
                earlier_flow: calls.flow.or(calls.earlier_flow),
                round,
                input: first_input,
                failed: 0,
                not_active: 0,
                to_retry: if is_each {
                    calls.to_retry + calls.failed
                } else {
                    0
                },
                retry_from: 0,
                ..calls
            },
            Err(reason) => {
                self.fail_builtin(id, reason);
                return Ok(());
            }
        };
        let is_done = is_each && calls.succeeded == calls.total;
        let now = self.writes.now();
        let due = timeout_ms.map(|ms| now.plus_millis(ms));
        self.change_step(id, |step| {
            step.calls = Some(Box::new(calls));
            step.due_at = due;
        });
        if let Some(due) = due {
            let (step, kind) = (id, TimerKind::Wait);
            self.add_timer(Timer { due, step, kind });
        }
        self.record_step(id, NewRecord::of(kind::STEP_STARTED, SYSTEM));
        if is_done {
            return self.continue_each(id, rows);
        }
        self.open_call(id, CallId::FIND);
        Ok(())
    }

    /// Stores what the called flow gets. Returns the error with which the step fails if there is no such data.
    fn store_items(
        &mut self,
        id: StepId,
        input: &Input,
        rows: &dyn Rows,
    ) -> Result<Result<CallsRow, ErrorRow>, Damage> {
        let subflow = self.subflow(id).clone();
        if let Some(each) = &subflow.each {
            return self.store_list(id, each, &input.row, rows);
        }
        let first_piece = match input.number {
            Some(number) if subflow.data.is_none() && subflow.signal.is_none() => number,
            _ => match self.message_for(&subflow, &input.row) {
                Ok(message) => self.put_unread_message(id.execution, None, &message, rows)?,
                Err(reason) => return Ok(Err(reason)),
            },
        };
        Ok(Ok(CallsRow {
            total: 1,
            first_piece,
            ..CallsRow::default()
        }))
    }

    /// Returns the first message of the called flow, or the signal for it.
    fn message_for(&mut self, subflow: &Subflow, input: &Message) -> Result<Message, ErrorRow> {
        let message = match &subflow.data {
            Some(data) => self.mapped(("/fields/data", data), input, None)?,
            None => input.clone(),
        };
        let Some((signal, keep_ms)) = &subflow.signal else {
            return Ok(message);
        };
        let mut fuel = super::fuel_of_bytes(input.data.len());
        let key = signal.key(input, self.writes.now(), &mut fuel);
        self.spend(fuel);
        let key = key.map_err(|reason| error(FIELD_INVALID, reason, true))?;
        Ok(Message {
            data: message.data,
            metadata: json!({ "name": signal.name, "key": key, "keepMs": keep_ms })
                .to_string()
                .into(),
            ..Message::default()
        })
    }

    /// Returns a message with the data that a field computes from it. `response` has the JSON for `$response.body`, and
    /// `$response.status`.
    pub(super) fn mapped(
        &mut self,
        (pointer, field): (&str, &tidemill_flow::Mapping),
        message: &Message,
        response: Option<(&[u8], Value)>,
    ) -> Result<Message, ErrorRow> {
        let mut fuel = super::fuel_of_bytes(message.data.len());
        let response = response.map(|(body, status)| {
            Ok::<_, ErrorRow>(Response {
                value: Value::from_iter([("body", parse(body, &mut fuel)?), ("status", status)]),
                is_rounded: lost_integer(body).is_some(),
            })
        });
        let response = response.transpose()?;
        let value = field.value(pointer, (message, response), self.writes.now(), &mut fuel);
        self.spend(fuel);
        let nothing = || format!("{pointer}: the expression returned nothing");
        let value = value.and_then(|value| value.ok_or_else(nothing));
        let value = value.map_err(|reason| error(FIELD_INVALID, reason, true))?;
        let message = Message {
            data: value.to_string().into(),
            ..message.clone()
        };
        match message.excess(self.config.message_bytes_max) {
            None => Ok(message),
            Some(excess) => {
                let reason = format!("{pointer}: the message would have {excess}");
                Err(error("MESSAGE_TOO_LARGE", reason, true))
            }
        }
    }

    /// Returns the fields of a `subflow` step.
    pub(super) fn subflow(&self, id: StepId) -> &Subflow {
        let (execution, step) = self.executions.step(id);
        let subflow = execution.node(step.node).subflow.as_deref();
        subflow.unwrap_or_else(|| panic!("step {id} calls no flow"))
    }

    /// Returns the progress of a step that has begun its calls.
    pub(super) fn calls(&self, id: StepId) -> &CallsRow {
        let calls = self.executions.step(id).1.calls.as_deref();
        calls.unwrap_or_else(|| panic!("step {id} has no calls"))
    }

    pub(super) fn change_calls(&mut self, id: StepId, change: impl FnOnce(&mut CallsRow)) {
        self.change_step(id, |step| change(step.calls.get_or_insert_default()));
    }

    /// Writes the row of a call, and lets it be sent.
    pub(super) fn open_call(&mut self, id: StepId, item: u32) {
        let (execution, step) = self.executions.step(id);
        let calls = self.calls(id);
        let call = CallId {
            execution: id.execution,
            step: id.step,
            created_at: step.created_at,
            input: calls.input,
            item,
        };
        let row = CallRow {
            tenant: execution.row.tenant,
            caller: execution.row.flow,
            flow: calls.flow,
            round: calls.round,
            waits: self.subflow(id).waits,
            is_given_up: false,
            depth: depth_of(execution.row.parent.as_deref()),
        };
        self.put_call(call, &row);
    }

    fn put_call(&mut self, call: CallId, row: &CallRow) {
        self.writes.put(call_key(call), row.to_bytes());
        self.outbox.add(Item::Call(call), route_of_call(row));
    }

    fn delete_call(&mut self, call: CallId) {
        self.writes.delete(call_key(call));
        self.outbox.remove(Item::Call(call));
    }

    /// Returns whether a step still waits for a call. If so, its execution is in memory.
    pub(super) fn waits_for(
        &mut self,
        call: CallId,
        row: &CallRow,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let id = call.step_id();
        if row.is_given_up || self.read_step(id, rows)? != Some(StepState::Running) {
            return Ok(false);
        }
        let calls = self.executions.step(id).1.calls.as_ref();
        Ok(calls.is_some_and(|calls| calls.round == row.round) && !self.is_ending(id.execution))
    }

    /// Lets the calls of a step be cancelled, because it ends. Their rows need no change: nobody waits for them any more.
    pub(in crate::partition) fn cancel_calls(&mut self, id: StepId) {
        if self.executions.step(id).1.calls.is_some() {
            let prefix = calls_prefix(id);
            let range = (prefix.to_vec(), after_prefix(&prefix));
            self.outbox.unread.push_back(range);
        }
    }

    /// Lets all calls of an execution be cancelled, because it is removed without an end.
    pub(in crate::partition) fn cancel_all_calls(&mut self, execution: ExecutionId) {
        let [first, last] = [0, u32::MAX].map(|step| calls_prefix(StepId { execution, step }));
        self.outbox
            .unread
            .push_back((first.to_vec(), after_prefix(&last)));
    }

    /// Returns what the row of a call says at present. `None` if it has nothing to say.
    pub(super) fn message_of_call(
        &mut self,
        call: CallId,
        rows: &dyn Rows,
    ) -> Result<Option<CallMessage>, Damage> {
        let Some(row) = self.writes.read::<CallRow>(rows, &call_key(call))? else {
            return Ok(None);
        };
        let mut message = CallMessage {
            kind: CallKind::Cancel,
            parent: ParentRow {
                call,
                round: row.round,
                waits: row.waits,
                ..ParentRow::default()
            },
            tenant: row.tenant,
            flow: row.flow,
            ..CallMessage::default()
        };
        if !self.waits_for(call, &row, rows)? {
            if row.flow.is_none() {
                self.delete_call(call);
            }
            return Ok(row.flow.map(|_| message));
        }
        let id = call.step_id();
        let (execution, subflow) = (&self.executions[id.execution].row, self.subflow(id));
        message.account = execution.account.clone();
        message.co_starters.clone_from(&execution.co_starters);
        if row.flow.is_none() {
            message.kind = CallKind::Find;
            message.name = subflow.flow.clone();
            message.environment = execution.environment.clone();
            let flow = execution.flow;
            message.started_at = match execution.is_trial() {
                // The id has whole milliseconds.
                true => Some(Timestamp::from_millis(id.execution.created_ms() + 1)),
                // Somebody else may have started the flow again since the execution began.
                false if execution.armed_at.is_some() => execution.armed_at,
                false => self.known_flow(flow, rows)?.map(|flow| flow.row.armed_at),
            };
            return Ok(Some(message));
        }
        message.kind = match subflow.signal {
            Some(_) => CallKind::Signal,
            None => CallKind::Start,
        };
        message.after_item = self.outbox.item_before(call);
        message.parent.depth = row.depth;
        message.parent.is_of_notice = execution
            .parent
            .as_ref()
            .is_some_and(|parent| parent.is_of_notice);
        if self.level >= Feature::Data.level() {
            let (_, step) = self.executions.step(id);
            let mut source = key_of_step(execution, id.step, step);
            source.extend(call.item.to_be_bytes());
            message.parent.key_seed = Some(Hash::of(&source));
        }
        let (caller, step) = self.executions.step(id);
        message.parent.unread_files = caller.unread_files(step);
        message.parent.wants_output = subflow.wants_output();
        message.parent.may_lose_output = execution.is_output_at_risk();
        // A flow that returns nothing handles its items itself, so they must not come again.
        message.parent.returns_to_trial =
            subflow.wants_output() && self.executions[id.execution].passes_on_to_trial();
        message.traceparent.clone_from(&execution.traceparent);
        message.tracestate.clone_from(&execution.tracestate);
        message.message = Some(match subflow.each {
            Some(_) => self.read_item(id, call.item, rows)?,
            None => self.message(id.execution, self.calls(id).first_piece, rows)?,
        });
        Ok(Some(message))
    }

    /// Handles a message of the catalog or of the called partition.
    pub(super) fn hear_answer(
        &mut self,
        message: &CallMessage,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let call = message.parent.call;
        if message.has_new_items {
            self.note_new_items(message.tenant, call.step_id(), rows)?;
        }
        let stored = self.writes.read::<CallRow>(rows, &call_key(call))?;
        let is_open =
            |row: &&CallRow| row.round == message.parent.round && row.tenant == message.tenant;
        if let Some(row) = stored.as_ref().filter(is_open).cloned() {
            if self.waits_for(call, &row, rows)? {
                self.continue_call(row, message, rows)?;
            } else if matches!(message.kind, CallKind::Cancelled | CallKind::Ended) {
                self.delete_call(call);
            }
        } else if message.kind == CallKind::Ended {
            // A former leader does not know the calls of its successor, and its confirmation would delete their results.
            // This write changes nothing, but the confirmation then waits for a batch that has passed the fence.
            match stored {
                Some(row) => self.writes.put(call_key(call), row.to_bytes()),
                None => self.writes.delete(call_key(call)),
            }
        }
        if message.kind == CallKind::Ended {
            self.send(message.answer(CallKind::Confirmed));
        }
        Ok(())
    }

    /// Handles an answer about a call that its step waits for.
    fn continue_call(
        &mut self,
        row: CallRow,
        message: &CallMessage,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let call = message.parent.call;
        let (id, item, now) = (call.step_id(), Item::Call(call), self.writes.now());
        let is_each = self.subflow(id).each.is_some();
        if !is_each && message.execution.is_some() && self.calls(id).execution != message.execution
        {
            self.change_calls(id, |calls| calls.execution = message.execution);
        }
        let reason = match message.kind {
            CallKind::Found => {
                self.delete_call(call);
                return self.call_found(id, message.flow, rows);
            }
            CallKind::Started if row.waits => {
                self.outbox.remove(item);
                return Ok(());
            }
            CallKind::Started | CallKind::Ended => {
                self.delete_call(call);
                let end = message
                    .error
                    .clone()
                    .map_or(Ok(message.message.clone()), Err);
                return self.end_call(call, message.execution, end, rows);
            }
            CallKind::Busy if message.after_item.is_some() => {
                self.outbox.wait_behind(call, now);
                return Ok(());
            }
            CallKind::Busy => {
                self.outbox.pause(item, now);
                return Ok(());
            }
            CallKind::NotActive => {
                let Some(refusals) = self.outbox.count_refusal(item) else {
                    return Ok(());
                };
                let (execution, step) = self.executions.step(id);
                let retry = execution.node(step.node).retry;
                if refusals < retry.max_attempts {
                    let until = now.plus_millis(backoff_ms(&retry, refusals, id));
                    self.outbox.pause_until(item, until);
                    return Ok(());
                }
                self.not_active(id)
            }
            CallKind::Refused => message.error.clone().unwrap_or_default(),
            // After a restore, the answer to a `Cancel` of the former cluster. The `Start` gets its own answer.
            CallKind::Cancelled
            | CallKind::Find
            | CallKind::Start
            | CallKind::Signal
            | CallKind::Cancel
            | CallKind::Confirmed
            | CallKind::Postponed => return Ok(()),
        };
        let row = CallRow {
            is_given_up: true,
            ..row
        };
        self.put_call(call, &row);
        self.end_call(call, None, Err(reason), rows)
    }

    /// Begins the calls of a round, after the catalog has answered which flow has the name.
    fn call_found(
        &mut self,
        id: StepId,
        flow: Option<FlowId>,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        if flow.is_none() {
            let reason = ErrorRow {
                fatal: false,
                ..self.not_active(id)
            };
            self.fail_calls(id, reason);
            return Ok(());
        }
        let (calls, is_each) = (self.calls(id), self.subflow(id).each.is_some());
        let repeats_call = match is_each {
            true => calls.to_retry > 0,
            false => calls.execution.is_some() || calls.succeeded > 0,
        };
        // Each flow has its own request ids, so another flow would take a repeated call for a new one.
        let is_lost = repeats_call && calls.earlier_flow.is_some() && calls.earlier_flow != flow;
        self.change_calls(id, |calls| {
            calls.earlier_flow = None;
            calls.flow = flow.filter(|_| !is_lost);
        });
        if is_lost {
            let reason = format!(
                "the flow {:?} was replaced after this step called it, and the new flow does not know what the old one has \
                 done; a redrive calls it from the beginning, with other idempotency keys",
                self.subflow(id).flow
            );
            self.fail_calls(id, error(LOST, reason, true));
        } else if is_each {
            self.continue_each(id, rows)?;
        } else {
            self.open_call(id, 0);
        }
        Ok(())
    }

    fn not_active(&self, id: StepId) -> ErrorRow {
        let environment = &self.executions[id.execution].row.environment;
        let name = qualified(&self.subflow(id).flow, environment);
        let reason = format!(
            "there is no active flow {name:?}, or it is private to others: start it, then redrive this execution"
        );
        error(NOT_ACTIVE, reason, true)
    }

    fn end_call(
        &mut self,
        call: CallId,
        called: Option<ExecutionId>,
        end: CallEnd,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let id = call.step_id();
        let end = end.map(|result| result.map(|result| self.with_json_body(result)));
        if self.subflow(id).each.is_some() {
            self.note_end_of_item(call, called, end, rows)?;
            return self.continue_each(id, rows);
        }
        let is_success = end.is_ok();
        self.change_calls(id, |calls| {
            calls.succeeded = is_success.into();
            calls.failed = (!is_success).into();
        });
        let output = self.subflow(id).output.clone();
        let message = match (end, output) {
            (Err(reason), _) => Err(reason),
            (Ok(Some(result)), None) => Ok(result),
            (Ok(None), _) => self.builtin_input(id, rows)?.map(|input| input.row),
            (Ok(Some(result)), Some(output)) => self.builtin_input(id, rows)?.and_then(|input| {
                let response = (&result.data[..], Value::from(self.status_of(&result)));
                self.mapped(("/fields/output", &output), &input.row, Some(response))
            }),
        };
        self.finish_calls(id, message);
        Ok(())
    }

    /// Ends a step whose calls have all ended.
    pub(super) fn finish_calls(&mut self, id: StepId, message: Result<Message, ErrorRow>) {
        match message {
            Ok(message) => {
                self.remove_timeout(id);
                self.succeed_with(id, vec![(message, Targets::All)], None, SYSTEM);
            }
            Err(reason) => self.fail_calls(id, reason),
        }
    }

    fn fail_calls(&mut self, id: StepId, reason: ErrorRow) {
        self.remove_timeout(id);
        self.fail_builtin(id, reason);
    }

    fn remove_timeout(&mut self, id: StepId) {
        if let Some(due) = self.executions.step(id).1.due_at {
            let (step, kind) = (id, TimerKind::Wait);
            self.remove_timer(Timer { due, step, kind });
        }
    }

    /// Fails a step because the `timeout` of its node has ended, and cancels its calls.
    pub(in crate::partition) fn time_out_calls(
        &mut self,
        id: StepId,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let reason = "the node's timeout has ended, so its calls are cancelled";
        let reason = error(TIMED_OUT, reason, true);
        if self.subflow(id).each.is_some() {
            self.fail_open_items(id, &reason, rows)?;
        }
        self.cancel_calls(id);
        self.fail_builtin(id, reason);
        Ok(())
    }
}

/// Returns the depth of the executions that an execution with this parent calls.
fn depth_of(parent: Option<&ParentRow>) -> u32 {
    parent.map_or(0, |parent| parent.depth) + 1
}
