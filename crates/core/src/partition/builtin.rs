//! Runs the steps of built-in components on the leader: `transform`, `wait`, `respond` and `log`.

use bytes::Bytes;
use serde_json::Value;
use tidemill_expression::{Limits, Selection};
use tidemill_flow::{Builtin, Join, MessageVariables, PlanNode, Wait, joined_message};
use tidemill_rows::{
    journal::{NewRecord, kind},
    table::{ErrorRow, Message, StepState, Timer, TimerKind, queue_key},
};
use tidemill_types::{
    StepId, Timestamp,
    limits::{FLOW_DURATION_MS_MAX, MESSAGE_HEAD_BYTES_MAX},
    sharing::Tier,
    text::truncated,
};

use super::{
    Partition, SYSTEM,
    budget::{fuel_of_bytes, fuel_of_rows},
    disk_use::messages_bytes,
    respond::respond,
    routing::{parse, provide},
    steps::error,
    transform::{evaluate, items},
};
use crate::{
    Culprit, Decider as _,
    command::{PartitionEffect, Targets},
    write_buffer::{Damage, Rows},
};

/// While steps are waiting, those that run with a command use at most one part in this number of the batch.
pub(super) const FEW_STEPS_PART: usize = 16;
/// Maximum size of the text that a `log` step writes. Longer texts are truncated.
const LOG_TEXT_BYTES_MAX: usize = 4 * 1024;

/// The message that a built-in step receives.
pub(super) struct Input {
    pub row: Message,
    /// The number of the stored message. `None` after `join: all`, which combines several messages into a new one.
    pub number: Option<u32>,
}

/// The result of a built-in step.
enum BuiltinResult {
    /// The step returns the message that it received.
    Input,
    /// The step returns a new message.
    Message(Message),
    /// The step returns a new message for each item of a list.
    Items(Vec<Message>),
    /// The step returns no message, so the path ends.
    NoMessage,
    /// The step waits until this time.
    WaitUntil(Timestamp),
    /// The step returns the message that it received. The webhook's caller gets this response.
    Reply(Message),
    /// The step calls other flows, or sends signals to them.
    Calls,
}

impl BuiltinResult {
    /// Returns approximately how much the new messages store.
    fn stored_len(&self) -> usize {
        match self {
            Self::Message(message) => message.stored_len(),
            Self::Items(items) => messages_bytes(items.iter()),
            Self::Input | Self::NoMessage | Self::WaitUntil(_) | Self::Reply(_) | Self::Calls => 0,
        }
    }
}

impl Partition {
    /// Runs built-in steps until the batch is full.
    pub(super) fn run_builtins(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        while self.run_next_builtin(rows)? {}
        Ok(())
    }

    /// Runs built-in steps until the batch is full, or the next one is expensive. That is left to `tick`. If it ran with a
    /// command, it would fill the batch, and the queue of commands would advance by one for each such step.
    pub(super) fn run_cheap_builtins(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        while !self.builtins.is_next_expensive() && self.run_next_builtin(rows)? {}
        Ok(())
    }

    /// Runs a few cheap built-in steps, so that the batch has room for many commands. Steps of a flow that had none come
    /// first.
    pub(super) fn run_few_builtins(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let before = self.batch_used();
        while self.has_used_at_most(FEW_STEPS_PART, before)
            && !self.builtins.is_next_expensive()
            && self.run_next_builtin(rows)?
        {}
        Ok(())
    }

    /// Runs the next built-in step. Returns false if there is none, or if the batch is full.
    fn run_next_builtin(&mut self, rows: &dyn Rows) -> Result<bool, Damage> {
        if !self.has_room() || self.holds_all_steps() {
            return Ok(false);
        }
        let Some((tier, flow, id)) = self.builtins.pop(&self.held) else {
            return Ok(false);
        };
        let may_wait = !self.fan_outs.begin(tier, id);
        let before = self.batch_used();
        self.work_on(Culprit::Execution(id.execution), |partition| {
            partition.run_builtin(id, may_wait, rows)
        })?;
        self.follow_error_edges(rows)?;
        let used = self.batch_used();
        // One message can become many steps.
        let bytes = used.bytes.saturating_sub(before.bytes);
        self.large_results.hold_flow_if_large(flow, bytes);
        let written = used.rows.saturating_sub(before.rows);
        self.builtins
            .charge(tier, flow, used.fuel - before.fuel, written);
        if self.large_results.is_changed {
            // Otherwise the flow's next step would run in this batch.
            self.hold_steps(self.held_by_node.clone());
        }
        if !may_wait {
            self.release_fan_outs();
        }
        Ok(true)
    }

    /// Takes a pending step from the stored queue and marks it as running.
    fn begin_builtin(&mut self, id: StepId) {
        self.writes.delete(queue_key(id));
        let now = self.writes.now();
        self.change_step(id, |step| {
            step.state = StepState::Running;
            step.attempt += 1;
            step.started_at = Some(now);
            step.worker.clear();
        });
    }

    /// Near the reserve, puts a pending step back into its queue if its result is large. Computing it again later does no harm.
    fn postpone_large_result(&mut self, id: StepId, result: &BuiltinResult) -> bool {
        let row = &self.executions[id.execution].row;
        let large = &mut self.large_results;
        let is_large = large.are_held && large.hold_flow_if_large(row.flow, result.stored_len());
        if is_large {
            let tier = Tier::of(row.tenant, &row.environment);
            self.builtins.push_front(tier, row.flow, id);
        }
        is_large
    }

    fn run_builtin(&mut self, id: StepId, may_wait: bool, rows: &dyn Rows) -> Result<(), Damage> {
        if !self.is_readable(id.execution, rows)? {
            return Ok(());
        }
        let state = self.read_step(id, rows)?;
        if state.is_none() && self.writes.get(rows, &queue_key(id))?.is_some() {
            self.writes.delete(queue_key(id));
            self.report_stray(id);
        }
        // A step that was cancelled is still in the queue in memory. Its execution may have been removed since then.
        if state != Some(StepState::Pending) || self.is_ending(id.execution) {
            return Ok(());
        }
        if self.is_detached(id) {
            return self.send_input_on(id, rows);
        }
        let (execution, step) = self.executions.step(id);
        if !execution.node(step.node).runs_on_leader() && !step.has_asked {
            self.hold_or_stop_page(id);
            return Ok(());
        }
        if may_wait && self.postpone_fan_out(id) {
            return Ok(());
        }
        if self.has_wait_for(id) {
            self.begin_builtin(id);
            return self.wait_without_asking(id, rows);
        }
        let computed = self.builtin_input(id, rows)?.and_then(|input| {
            let result = self.compute_builtin(id, &input.row)?;
            Ok((input, result))
        });
        if matches!(&computed, Ok((_, result)) if self.postpone_large_result(id, result)) {
            return Ok(());
        }
        self.begin_builtin(id);
        let (input, result) = match computed {
            Ok(computed) => computed,
            Err(reason) => {
                self.fail_builtin(id, reason);
                return Ok(());
            }
        };
        match result {
            BuiltinResult::Input => self.pass_on(id, input),
            BuiltinResult::Message(message) => self.succeed_with_new(id, message),
            BuiltinResult::Items(messages) => self.succeed_with_all(id, messages),
            BuiltinResult::NoMessage => self.succeed_with(id, Vec::new(), None, SYSTEM),
            BuiltinResult::Reply(reply) => {
                self.keep_reply(id.execution, reply);
                self.pass_on(id, input);
            }
            BuiltinResult::WaitUntil(due) => {
                self.change_step(id, |step| step.due_at = Some(due));
                self.add_timer(Timer {
                    due,
                    step: id,
                    kind: TimerKind::Wait,
                });
                self.record_step(
                    id,
                    NewRecord {
                        number: due.as_millis().unsigned_abs(),
                        ..NewRecord::of(kind::STEP_STARTED, SYSTEM)
                    },
                );
            }
            BuiltinResult::Calls => self.begin_calls(id, &input, rows)?,
        }
        Ok(())
    }

    /// Computes the result of a pending step. Changes no row, so the step can still be postponed.
    fn compute_builtin(
        &mut self,
        id: StepId,
        message: &Message,
    ) -> Result<BuiltinResult, ErrorRow> {
        let (execution, step) = self.executions.step(id);
        let node = execution.node(step.node);
        let (now, mut fuel) = (self.writes.now(), 0);
        let result = match node.builtin {
            Some(Builtin::Transform) => transform(node, message, now, &mut fuel),
            Some(Builtin::Wait) => wait(node, message, now, &mut fuel),
            Some(Builtin::Respond) => self.reply_of(node, message, now, &mut fuel),
            Some(Builtin::Subflow | Builtin::Signal) => Ok(BuiltinResult::Calls),
            Some(Builtin::Log) => {
                let (node, text) = (node.id.clone(), log_text(node));
                self.effects.push(PartitionEffect::Log {
                    step: id,
                    node,
                    tier: Tier::of(execution.row.tenant, &execution.row.environment),
                    text,
                });
                Ok(BuiltinResult::Input)
            }
            _ => Err(error(
                "NOT_BUILTIN",
                "the leader does not run this component",
                true,
            )),
        };
        self.spend(fuel);
        result
    }

    /// Ends a step successfully with the message that it received. A stored message is used again and not copied.
    fn pass_on(&mut self, id: StepId, input: Input) {
        match input.number {
            Some(number) => self.succeed_with_input(id, number, input.row),
            None => self.succeed_with_new(id, input.row),
        }
    }

    /// Ends a step successfully with a new message. Fails the step if the message is too large.
    pub(super) fn succeed_with_new(&mut self, id: StepId, message: Message) {
        self.succeed_with_all(id, [message]);
    }

    /// Ends a step successfully with new messages. Fails the step if one of them is too large.
    fn succeed_with_all(&mut self, id: StepId, messages: impl IntoIterator<Item = Message>) {
        let limit = self.config.message_bytes_max;
        let messages = messages.into_iter().map(|message| (message, Targets::All));
        let messages: Vec<_> = messages.collect();
        match messages
            .iter()
            .find_map(|(message, _)| message.excess(limit))
        {
            None => self.succeed_with(id, messages, None, SYSTEM),
            Some(excess) => {
                let reason = format!("the step returned a message with {excess}");
                self.fail_builtin(id, error("MESSAGE_TOO_LARGE", reason, true));
            }
        }
    }

    fn reply_of(
        &self,
        node: &PlanNode,
        message: &Message,
        now: Timestamp,
        fuel: &mut u64,
    ) -> Result<BuiltinResult, ErrorRow> {
        let reply = respond(node, message, now, fuel)?;
        let limit = self.config.message_bytes_max;
        if let Some(excess) = reply.excess(limit) {
            let reason = format!("the response has {excess}; answer with a part of it");
            return Err(error("RESPOND_TOO_LARGE", reason, true));
        }
        Ok(BuiltinResult::Reply(reply))
    }

    /// Ends a `wait` step when its time has come.
    pub(super) fn finish_wait(&mut self, id: StepId, rows: &dyn Rows) -> Result<(), Damage> {
        if self.executions.step(id).1.calls.is_some() {
            return self.time_out_calls(id, rows);
        }
        if self.has_wait_for(id) {
            self.time_out_wait(id);
            return Ok(());
        }
        match self.builtin_input(id, rows)? {
            Ok(input) => self.pass_on(id, input),
            Err(reason) => self.fail_builtin(id, reason),
        }
        Ok(())
    }

    /// Returns the message for a built-in step, or the error with which the step fails.
    pub(super) fn builtin_input(
        &mut self,
        id: StepId,
        rows: &dyn Rows,
    ) -> Result<Result<Input, ErrorRow>, Damage> {
        let input = self.read_input(id, rows);
        self.contain(id, input)
    }

    /// Lets only the step fail if one of its messages is missing or damaged. No way there is known.
    pub(super) fn contain<T>(
        &mut self,
        id: StepId,
        input: Result<Result<T, ErrorRow>, Damage>,
    ) -> Result<Result<T, ErrorRow>, Damage> {
        let what = match input {
            Err(Damage::Missing(what)) => format!("{what} is missing"),
            Err(Damage::Row(damage)) => damage.to_string(),
            input => return input,
        };
        self.effects
            .push(PartitionEffect::RowsContradict { step: id });
        let reason = format!("the stored data is damaged ({what}): start the execution again");
        Ok(Err(error("MESSAGE_MISSING", reason, true)))
    }

    /// After `join: all`, returns a new message whose data is a list with the data of all messages.
    pub(super) fn read_input(
        &mut self,
        id: StepId,
        rows: &dyn Rows,
    ) -> Result<Result<Input, ErrorRow>, Damage> {
        let (execution, step) = self.executions.step(id);
        if execution.node(step.node).join != Join::All
            && let [input] = step.inputs.as_slice()
        {
            let number = step.message_of(input);
            let row = self.message(id.execution, number, rows)?;
            self.spend(fuel_of_rows(row.attachments.len()));
            let number = Some(number);
            return Ok(Ok(Input { row, number }));
        }
        let limit = self.config.message_bytes_max;
        let count = step.inputs.len();
        let mut messages = Vec::with_capacity(count);
        let (mut bytes, mut files) = (0, 0);
        for input in &step.inputs {
            let message = self.message(id.execution, input.message, rows)?;
            bytes += message.payload_len() + 1;
            files += message.attachments.len();
            if bytes > limit + MESSAGE_HEAD_BYTES_MAX {
                self.spend(fuel_of_rows(count + files) + fuel_of_bytes(bytes));
                return Ok(Err(join_too_large(count, limit)));
            }
            messages.push(message);
        }
        let all = joined_message(messages);
        self.spend(fuel_of_rows(count + files) + fuel_of_bytes(bytes));
        if !all.is_within(limit) {
            return Ok(Err(join_too_large(count, limit)));
        }
        let number = None;
        Ok(Ok(Input { row: all, number }))
    }
}

/// Creates the error for messages that are too large together for a `join: all` flow node.
pub(super) fn join_too_large(count: usize, limit: usize) -> ErrorRow {
    let reason = format!(
        "the {count} messages for this step have more than {limit} bytes in total, which is the limit"
    );
    error("JOIN_TOO_LARGE", reason, true)
}

fn transform(
    node: &PlanNode,
    message: &Message,
    now: Timestamp,
    fuel: &mut u64,
) -> Result<BuiltinResult, ErrorRow> {
    let Some(expression) = &node.expression else {
        return Err(error("NO_EXPRESSION", "fields.expression is missing", true));
    };
    match evaluate(expression, message, &node.fields, now, fuel)? {
        Selection::Value(value) if node.returns_items => {
            items(value, message, fuel).map(BuiltinResult::Items)
        }
        Selection::Value(value) => {
            let data = Bytes::from(value.to_string());
            *fuel += fuel_of_bytes(data.len());
            Ok(BuiltinResult::Message(Message {
                data,
                ..message.clone()
            }))
        }
        // There is simply nothing to do, as when a shop has no new orders.
        Selection::NoItem => Ok(BuiltinResult::NoMessage),
        // Report an error, because the reason may be a typo in a path. Otherwise data would disappear silently.
        Selection::Nothing => Err(error(
            "EXPRESSION_GAVE_NOTHING",
            "the expression returned nothing for this message; return null if that is intended",
            true,
        )),
    }
}

fn wait(
    node: &PlanNode,
    message: &Message,
    now: Timestamp,
    fuel: &mut u64,
) -> Result<BuiltinResult, ErrorRow> {
    let due = match &node.wait {
        Some(Wait::DurationMs(ms)) => now.plus_millis(*ms),
        Some(Wait::UntilMs(ms)) => Timestamp::from_millis(*ms),
        Some(Wait::UntilExpression) => {
            let Some(expression) = &node.expression else {
                return Err(error("NO_EXPRESSION", "fields.until is missing", true));
            };
            let data = parse(&message.data, fuel)?;
            let mut variables = MessageVariables::default();
            provide(&mut variables, expression, message, fuel)?;
            let limits = Limits::default().at(now.as_millis());
            let value = expression
                .evaluate_counted(&data, &variables.bindings(), &limits, fuel)
                .map_err(|reason| error("EXPRESSION_FAILED", reason.to_string(), true))?;
            instant(value.as_ref()).map_err(|reason| error("WAIT_UNTIL_INVALID", reason, true))?
        }
        None => {
            return Err(error(
                "WAIT_INVALID",
                "fields.duration or fields.until is missing",
                true,
            ));
        }
    };
    if due > now.plus_millis(FLOW_DURATION_MS_MAX) {
        let reason = format!("fields.until is {due}: a step waits 3,660 days at most");
        return Err(error("WAIT_UNTIL_INVALID", reason, true));
    }
    Ok(if due <= now {
        BuiltinResult::Input
    } else {
        BuiltinResult::WaitUntil(due)
    })
}

/// Numbers in this range are times in seconds, from 1973 on. As milliseconds they would all be in the 1970s, and the step
/// would not wait at all.
const SECONDS: std::ops::Range<i64> = 100_000_000..100_000_000_000;

fn instant(value: Option<&Value>) -> Result<Timestamp, String> {
    let invalid =
        || "fields.until must return an RFC 3339 text or milliseconds since 1970".to_owned();
    match value {
        Some(Value::Number(number)) => {
            let as_float = || number.as_f64().filter(|ms| ms.abs() < 9e15);
            let ms = number.as_i64().or_else(|| as_float().map(|ms| ms as i64));
            let ms = ms.ok_or_else(invalid)?;
            if SECONDS.contains(&ms) {
                return Err(format!(
                    "fields.until is {number}, which looks like seconds since 1970: multiply it by 1000"
                ));
            }
            // Probably a duration, or a date such as 20271224.
            if (1..SECONDS.start).contains(&ms) {
                return Err(format!("{}, but {number} is in January 1970", invalid()));
            }
            Ok(Timestamp::from_millis(ms))
        }
        Some(Value::String(text)) => chrono::DateTime::parse_from_rfc3339(text)
            .map(|time| Timestamp::from_millis(time.timestamp_millis()))
            .map_err(|_| invalid()),
        _ => Err(invalid()),
    }
}

/// Returns the text that a `log` step writes.
/// It is fixed in the flow and never contains message data, because that could reveal secrets.
fn log_text(node: &PlanNode) -> String {
    let text = node
        .fields
        .get("message")
        .and_then(Value::as_str)
        .unwrap_or_default();
    truncated(text, LOG_TEXT_BYTES_MAX).to_owned()
}
