//! Starts, redrives and cancels executions for the calls of other flows, and returns their results.
//!
//! The request id of the start names the call, and the row of this request has the newest round that the partition has
//! heard of. So a repeated message changes nothing, and neither does one of an earlier round.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tidemill_rows::{
    Key, Stored as _,
    table::{
        ArmedFlowRow, CallKind, CallMessage, ErrorRow, ExecutionRow, ExecutionState,
        ExecutionTrigger, KEPT_REQUEST_BYTES, ParentRow, RequestRow, Timer, TimerKind, return_key,
    },
};
use tidemill_types::{
    ExecutionId, FlowId, Scope,
    error::{is_outcome_unknown, may_have_acted},
    level::Feature,
};

use super::{ROUND_PREFIX, caller::TIMED_OUT, each::of_data, outbox::Item, route_of_result};
use crate::{
    DecideError, Owner, Rejection,
    command::{NotifyEnd, PartitionReply, RedriveExecution, SendSignal, StartExecution},
    partition::{Partition, SYSTEM, steps::error, work::key_version},
    write_buffer::{Damage, Rows},
};

pub(super) const OUTPUT_TOO_LARGE: &str = "SUBFLOW_OUTPUT_TOO_LARGE";
pub(super) const LOST: &str = "SUBFLOW_LOST";

impl Partition {
    /// Handles `Start`.
    pub(super) fn start_called(
        &mut self,
        flow: FlowId,
        start: &CallMessage,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let ParentRow {
            call, round, waits, ..
        } = start.parent;
        let (key, request) = self.start_request(flow, start.tenant, &call.request_id(), rows)?;
        let Some(request) = request else {
            return self.start_anew(flow, start, None, rows);
        };
        if request.number > round {
            // The caller ignores this, unless a restore has set it back.
            self.refuse_call(start, lost());
            return Ok(());
        }
        if !self.is_readable(request.execution, rows)? {
            self.send(start.answer(CallKind::Busy));
            return Ok(());
        }
        let (id, is_new_round) = (request.execution, request.number < round);
        let exists = self.hydrate(id, rows)?;
        let row = exists.then(|| &self.executions[id].row);
        let state = row.map(|row| row.ending.as_ref().map_or(row.state, |ending| ending.state));
        let has_ended = row.is_some_and(|row| row.state.is_ended());
        if !waits && !is_mark(&request) {
            self.answer_started(start, id);
            return Ok(());
        }
        // The result of this round may still be on its way.
        if !exists && !is_new_round && self.writes.get(rows, &return_key(id))?.is_some() {
            return Ok(());
        }
        match state {
            None if request.has_succeeded => {
                let reason = format!(
                    "{id} has succeeded, but its result is not kept any more; it does not run again: skip this step"
                );
                self.send(CallMessage {
                    execution: Some(id),
                    error: start.parent.wants_output.then(|| error(LOST, reason, true)),
                    ..start.answer(CallKind::Ended)
                });
                return Ok(());
            }
            // The person who redrove the caller did not know of this unknown outcome, so report it first.
            Some(_) if is_new_round && self.has_untold_doubt(id) => self.adopt(id, start),
            Some(ExecutionState::Cancelled | ExecutionState::TimedOut) if is_new_round => {
                let mut start = start.clone();
                if self.level >= Feature::SameRequests.level() {
                    start.parent.key_version = Some(key_version(&self.executions[id].row));
                }
                return self.start_anew(flow, &start, Some((key, request)), rows);
            }
            None if is_new_round && is_mark(&request) => {
                return self.start_anew(flow, start, Some((key, request)), rows);
            }
            None => {
                // A person may expect a failed execution to continue, and must decide whether it begins again. The caller
                // then cancels this round, which leaves a mark for the next one.
                self.refuse_call(start, lost());
                return Ok(());
            }
            Some(ExecutionState::Failed) if is_new_round => {
                if self.refuse_if_early(flow, start, rows)? {
                    return Ok(());
                }
                let redrive = RedriveExecution {
                    scope: scope_of(start),
                    execution: id,
                    steps: Vec::new(),
                    request_id: format!("{ROUND_PREFIX}{round}"),
                    expected_ended_at: None,
                };
                let redriven = self.begin_if_allowed(flow, start, rows, |partition| {
                    partition.redrive(redrive, rows)
                });
                if self.accepted(start, redriven)?.is_none() {
                    return Ok(());
                }
                self.adopt(id, start);
            }
            Some(_) if has_ended => self.return_result(id, start.parent.clone()),
            Some(_) => self.adopt(id, start),
        }
        self.note_round(key, request, round);
        Ok(())
    }

    /// Handles `Signal`.
    pub(super) fn signal_called(
        &mut self,
        flow: FlowId,
        call: &CallMessage,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let message = call.message.clone().unwrap_or_default();
        let about: Value = serde_json::from_slice(&message.metadata).unwrap_or_default();
        let text = |key: &str| about[key].as_str().unwrap_or_default().to_owned();
        let signal = SendSignal {
            scope: scope_of(call),
            flow,
            name: text("name"),
            key: text("key"),
            data: if message.data.is_empty() {
                "null".into()
            } else {
                message.data
            },
            keep_ms: about["keepMs"].as_u64().unwrap_or_default(),
            request_id: call.parent.call.request_id(),
        };
        let is_held = self.held.contains(Owner::of(&signal.scope, flow));
        let sent = (!is_held).then(|| self.send_signal(signal, rows));
        if self.accepted(call, sent)?.is_some() {
            self.send(call.answer(CallKind::Started));
        }
        Ok(())
    }

    /// Starts an execution for a call. It replaces the one of an `earlier` round, which cannot continue.
    fn start_anew(
        &mut self,
        flow: FlowId,
        start: &CallMessage,
        earlier: Option<(Key, RequestRow)>,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        if self.refuse_if_early(flow, start, rows)? {
            return Ok(());
        }
        let request_id = start.parent.call.request_id();
        let command = StartExecution {
            scope: scope_of(start),
            flow,
            message: start.message.clone().unwrap_or_default(),
            request_id: request_id.clone(),
            traceparent: start.traceparent.clone(),
            tracestate: start.tracestate.clone(),
            entropy: entropy_of(&start.parent),
            request_id_only: true,
            webhook_guard: String::new(),
            trigger: ExecutionTrigger::Subflow,
            notify_end: NotifyEnd::No,
        };
        let is_new = earlier.is_none();
        let started = self.begin_if_allowed(flow, start, rows, |partition| {
            let Some((key, request)) = earlier else {
                return partition.start_as(command, is_new, rows);
            };
            partition.writes.delete(key.clone());
            let started = partition.start_as(command, is_new, rows);
            if started.is_err() {
                partition.writes.put(key, request.to_bytes());
            }
            started
        });
        let Some(PartitionReply::Started { execution, .. }) = self.accepted(start, started)? else {
            return Ok(());
        };
        if start.parent.round > 1
            && let (key, Some(request)) =
                self.start_request(flow, start.tenant, &request_id, rows)?
        {
            self.note_round(key, request, start.parent.round);
        }
        self.hydrate(execution, rows)?;
        self.adopt(execution, start);
        Ok(())
    }

    /// Begins new work for a call whose account sees the flow. Returns `None` if the flow must not grow at present.
    fn begin_if_allowed(
        &mut self,
        flow: FlowId,
        start: &CallMessage,
        rows: &dyn Rows,
        begin: impl FnOnce(&mut Self) -> Result<PartitionReply, DecideError>,
    ) -> Option<Result<PartitionReply, DecideError>> {
        let tenant = start.tenant;
        // The deepest calls are always accepted. Otherwise, flows that call themselves or each other would wait for ever.
        let has_too_many_calls = self.check_calls(Owner { tenant, flow }).is_err()
            && self.outbox.has_deeper(flow, start.parent.depth);
        (!has_too_many_calls && !self.held.contains(Owner { tenant, flow })).then(|| {
            // The flow may have become private since the step found it. Older releases send no account, which sees all flows.
            self.flow_seen_by_call(start, flow, rows)?
                .ok_or(Rejection::FlowNotActive(flow))?;
            begin(self)
        })
    }

    /// Returns the row of a flow, or `None` unless all accounts that have started the calling flow see it.
    pub(super) fn flow_seen_by_call(
        &mut self,
        start: &CallMessage,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<Option<&ArmedFlowRow>, DecideError> {
        let scope = Scope {
            actor: start.account.clone(),
            ..scope_of(start)
        };
        let row = self.flow_seen_by(&scope, flow, rows)?.map(|seen| &seen.row);
        Ok(row.filter(|row| row.owners.admit_all(&start.co_starters)))
    }

    /// Returns the reply if the work has begun. Otherwise tells the caller why it has not.
    fn accepted(
        &mut self,
        start: &CallMessage,
        reply: Option<Result<PartitionReply, DecideError>>,
    ) -> Result<Option<PartitionReply>, Damage> {
        let rejection = match reply {
            Some(Ok(reply)) => return Ok(Some(reply)),
            // Without an answer, the caller would wait for ever.
            Some(Err(DecideError::Damaged(damage @ Damage::Plan { .. }))) => {
                Some(Rejection::Damaged(damage.to_string()))
            }
            Some(Err(error)) => Some(error.rejection()?),
            None => None,
        };
        match rejection {
            None | Some(Rejection::BacklogFull { .. } | Rejection::KeyFull { .. }) => {
                self.send(start.answer(CallKind::Busy))
            }
            Some(Rejection::FlowNotActive(_) | Rejection::FlowNotFound(_)) => {
                self.send(start.answer(CallKind::NotActive));
            }
            Some(other) => {
                let what = if start.kind == CallKind::Signal {
                    "signal"
                } else {
                    "start"
                };
                let reason = format!("the called flow has rejected the {what}: {other}");
                self.refuse_call(start, error("SUBFLOW_REJECTED", reason, true));
            }
        }
        Ok(None)
    }

    fn refuse_call(&mut self, start: &CallMessage, reason: ErrorRow) {
        self.send(CallMessage {
            error: Some(reason),
            ..start.answer(CallKind::Refused)
        });
    }

    /// Lets an execution return its result to this round of the call, and tells the caller that it runs.
    fn adopt(&mut self, id: ExecutionId, start: &CallMessage) {
        let row = &mut self.executions[id].row;
        let has_ended = row.state.is_ended();
        // The keys of an execution never change, although the level of the cluster may.
        let first = row.parent.as_deref().unwrap_or(&start.parent);
        let parent = ParentRow {
            key_seed: first.key_seed,
            key_version: first.key_version,
            // A `Start` may arrive twice.
            was_redriven: first.was_redriven && first.round == start.parent.round,
            ..start.parent.clone()
        };
        if row.parent.as_deref() != Some(&parent) {
            row.parent = Some(Box::new(parent));
            self.touch(id);
        }
        if has_ended && start.parent.waits {
            self.return_result(id, start.parent.clone());
        }
        self.answer_started(start, id);
    }

    fn answer_started(&mut self, start: &CallMessage, id: ExecutionId) {
        self.send(CallMessage {
            execution: Some(id),
            ..start.answer(CallKind::Started)
        });
    }

    fn note_round(&mut self, key: Key, request: RequestRow, round: u32) {
        if request.number < round {
            let request = RequestRow {
                number: round,
                ..request
            };
            self.writes.put(key, request.to_bytes());
        }
    }

    /// Handles `Cancel`. If it has overtaken the start, marks the request id as used.
    pub(super) fn cancel_called(
        &mut self,
        flow: FlowId,
        cancel: &CallMessage,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let ParentRow {
            call, round, waits, ..
        } = cancel.parent;
        let tenant = cancel.tenant;
        match self.start_request(flow, tenant, &call.request_id(), rows)? {
            (_, Some(request)) if request.number > round => {}
            (key, Some(request)) if !needs_new_mark(&request, &cancel.parent) => {
                let id = request.execution;
                self.note_round(key, request, round);
                if waits
                    && self.read_outline(id, rows)?
                    && !self.executions[id].row.state.is_ended()
                {
                    let reason = format!(
                        "the calling execution {} no longer waits for it",
                        call.execution
                    );
                    if let Some(turn) = &self.executions[id].row.turn {
                        self.lines.pause(flow, turn, self.writes.now());
                    }
                    self.end_early(id, ExecutionState::Cancelled, &reason, (SYSTEM, ""), rows)?;
                }
            }
            (key, _) => {
                let now = self.writes.now();
                let entropy = !entropy_of(&cancel.parent);
                let mark = RequestRow {
                    execution: ExecutionId::new(now.as_millis(), flow.partition(), entropy),
                    number: round,
                    flow: Some(flow),
                    ..RequestRow::default()
                };
                let due = now.plus_millis(self.config.start_request_kept_ms);
                let timer = Timer::of_execution(TimerKind::ForgetRequest, mark.execution, due);
                let owner = Owner { tenant, flow };
                self.add_request_timer(timer, owner, &key);
                self.flow_sizes.change(owner, 0, KEPT_REQUEST_BYTES);
                self.writes.put(key, mark.to_bytes());
            }
        }
        self.send(cancel.answer(CallKind::Cancelled));
        Ok(())
    }

    /// Lets the caller know that an execution has ended, if it waits for that.
    pub(in crate::partition) fn tell_caller(&mut self, id: ExecutionId) {
        let parent = self.executions[id].row.parent.as_deref();
        if let Some(parent) = parent.filter(|parent| parent.waits) {
            self.return_result(id, parent.clone());
        }
    }

    /// Writes the row with the result of an execution. The output is added when it is sent, so that it is not stored twice.
    fn return_result(&mut self, id: ExecutionId, parent: ParentRow) {
        let execution = &self.executions[id];
        let mut result = result_of(id, &execution.row, parent, self.error_of_called(id));
        // Its items wait for a redrive, so a copy of the caller must not replace that. For an outline, this is a guess.
        result.has_new_items = execution.row.state == ExecutionState::Failed
            && execution.source_of_new_items().is_some();
        self.put_result(id, result);
    }

    pub(super) fn put_result(&mut self, id: ExecutionId, result: CallMessage) {
        self.writes.put(return_key(id), result.to_bytes());
        self.outbox.add(Item::Result(id), route_of_result(&result));
    }

    /// Returns whether the outcome of an execution has become unknown after its caller got its error.
    fn has_untold_doubt(&self, id: ExecutionId) -> bool {
        let row = &self.executions[id].row;
        let is_unknown = |error: ErrorRow| is_outcome_unknown(&error.code);
        row.parent
            .as_ref()
            .is_some_and(|parent| parent.was_redriven)
            && (row.ending.is_some() || self.error_of_called(id).is_some_and(is_unknown))
    }

    fn error_of_called(&self, id: ExecutionId) -> Option<ErrorRow> {
        let execution = &self.executions[id];
        let (row, name) = (&execution.row, &execution.plan.name);
        let (code, what) = match row.state {
            ExecutionState::Running | ExecutionState::Succeeded => return None,
            ExecutionState::Cancelled => ("SUBFLOW_CANCELLED", "was cancelled".to_owned()),
            ExecutionState::TimedOut => (TIMED_OUT, "has exceeded its timeout".to_owned()),
            ExecutionState::Failed => {
                let cause = execution.cause().and_then(|(_, step)| step.error.as_ref());
                let cause = cause.map_or("", |cause| &cause.message);
                let (node, code) = (&row.failed_node, &row.error_code);
                let what = format!("has failed at `{node}` with {code}: {cause}");
                // A redrive of the caller repeats all of these steps.
                match may_have_acted(code) || execution.step_that_may_have_acted().is_some() {
                    true => ("SUBFLOW_OUTCOME_UNKNOWN", what),
                    false => ("SUBFLOW_FAILED", what),
                }
            }
        };
        let details = json!({
            "execution": id.to_string(),
            "cause": { "node": row.failed_node, "code": row.error_code },
        });
        Some(ErrorRow {
            details: details.to_string().into(),
            ..error(code, format!("{name} ({id}) {what}"), true)
        })
    }

    /// Returns the result of an execution with its output, unless the caller has confirmed it.
    pub(super) fn message_of_result(
        &mut self,
        id: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<Option<CallMessage>, Damage> {
        let Some(mut result) = self.writes.read::<CallMessage>(rows, &return_key(id))? else {
            return Ok(None);
        };
        if result.parent.wants_output && result.error.is_none() && result.message.is_none() {
            let output = match self.hydrate(id, rows)? {
                true => self.output_of_called(id, rows)?,
                false => Err(lost()),
            };
            match output {
                Ok(output) => result.message = Some(output),
                Err(reason) => result.error = Some(reason),
            }
            // An output that is too large has items too.
            result.has_new_items = result.message != Some(of_data("null"))
                && (self.executions.get(&id))
                    .is_some_and(|own| own.source_of_new_items().is_some());
        } else if result.has_new_items && self.is_readable(id, rows)? && self.hydrate(id, rows)? {
            result.has_new_items = self.executions[id].source_of_new_items().is_some();
        }
        Ok(Some(result))
    }

    /// Copies the output of an execution into its unconfirmed result, because the execution is removed.
    pub(in crate::partition) fn keep_result(
        &mut self,
        id: ExecutionId,
        row: &ExecutionRow,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Some(parent) = row.parent.as_deref().filter(|parent| parent.waits) else {
            return Ok(());
        };
        if !row.state.is_ended() {
            // Its rows are damaged, so it is removed without an end.
            self.put_result(id, result_of(id, row, parent.clone(), Some(lost())));
        } else if let Some(result) = self.message_of_result(id, rows)? {
            self.writes.put(return_key(id), result.to_bytes());
        }
        Ok(())
    }

    /// Handles `Confirmed`.
    pub(super) fn forget_result(
        &mut self,
        confirmed: &CallMessage,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Some(id) = confirmed.execution else {
            return Ok(());
        };
        let result = self.writes.read::<CallMessage>(rows, &return_key(id))?;
        if result.is_some_and(|result| result.parent.round == confirmed.parent.round) {
            self.writes.delete(return_key(id));
            self.outbox.remove(Item::Result(id));
        }
        Ok(())
    }
}

fn result_of(
    id: ExecutionId,
    row: &ExecutionRow,
    parent: ParentRow,
    error: Option<ErrorRow>,
) -> CallMessage {
    CallMessage {
        kind: CallKind::Ended,
        parent,
        tenant: row.tenant,
        flow: Some(row.flow),
        execution: Some(id),
        error,
        ..CallMessage::default()
    }
}

/// Returns whether a request only marks its id as used, and has started nothing.
pub(super) fn is_mark(request: &RequestRow) -> bool {
    request.fingerprint == tidemill_rows::Hash::default()
}

/// Returns whether a start of this round would begin an execution, and the row that prevents this has the timer of an
/// earlier round. That timer may remove it while a copy of the start is still on its way.
fn needs_new_mark(request: &RequestRow, parent: &ParentRow) -> bool {
    let is_removed = request.flow.is_some();
    let would_start = is_mark(request) || (parent.waits && !request.has_succeeded);
    request.number < parent.round && is_removed && would_start
}

fn lost() -> ErrorRow {
    let reason = "the called execution is not kept any more, so nobody knows what it has done; a redrive starts it from the beginning";
    error(LOST, reason, true)
}

/// The catalog has checked that the caller sees the flow.
fn scope_of(message: &CallMessage) -> Scope {
    Scope {
        tenant: message.tenant,
        actor: SYSTEM.into(),
        ..Scope::open()
    }
}

/// Deciders draw no random numbers, so the id of a called execution follows from its call.
fn entropy_of(parent: &ParentRow) -> u64 {
    let digest = Sha256::new()
        .chain_update(parent.call.request_id())
        .chain_update(parent.round.to_be_bytes());
    let [a, b, c, d, e, f, g, h, ..]: [u8; 32] = digest.finalize().into();
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}
