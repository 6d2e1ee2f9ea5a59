//! Converts the API's messages to JSON and text. The only place that defines the names and colours of states.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use prost_types::Timestamp;
use serde_json::{Map, Value, json};
use tidemill_expression::lost_integer;
use tidemill_sdk::api::{
    Attempt, Execution, ExecutionState, ExecutionTrigger, Flow, FlowOwner, FlowStatus, FlowVersion,
    Message, Step, StepError, StepState, StepWait,
};
use tidemill_types::account_name;
use tidemill_types::environment;

use crate::table::{Cell, Style};

/// Returns a time in microseconds since 1970.
pub fn micros(at: &Timestamp) -> i64 {
    at.seconds
        .saturating_mul(1_000_000)
        .saturating_add(i64::from(at.nanos) / 1_000)
}

/// Formats a time as RFC 3339; empty if there is none.
pub fn time(at: Option<&Timestamp>) -> String {
    at.map(|at| tidemill_types::Timestamp(micros(at)).to_string())
        .unwrap_or_default()
}

/// Formats a time without `T`, fractions and zone: `2026-11-21 03:14:07`.
pub fn short_time(at: Option<&Timestamp>) -> String {
    let mut text = time(at).replace('T', " ");
    text.truncate("2026-11-21 03:14:07".len());
    text
}

/// Formats the time between two moments, such as `0.012s`; empty if one of them is missing.
pub fn took(from: Option<&Timestamp>, to: Option<&Timestamp>) -> String {
    let (Some(from), Some(to)) = (from, to) else {
        return String::new();
    };
    let micros = micros(to).saturating_sub(micros(from)).max(0);
    let (seconds, millis) = (micros / 1_000_000, micros / 1_000 % 1_000);
    match seconds {
        0..60 => format!("{seconds}.{millis:03}s"),
        60..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3_600, seconds / 60 % 60),
    }
}

pub fn flow_status(status: FlowStatus) -> (&'static str, Style) {
    match status {
        FlowStatus::Unspecified => ("unknown", Style::Plain),
        FlowStatus::Inactive => ("inactive", Style::Grey),
        FlowStatus::Starting => ("starting", Style::Yellow),
        FlowStatus::Active => ("active", Style::Green),
        FlowStatus::Stopping => ("stopping", Style::Yellow),
    }
}

pub fn execution_state(state: ExecutionState) -> (&'static str, Style) {
    match state {
        ExecutionState::Unspecified => ("unknown", Style::Plain),
        ExecutionState::Running => ("running", Style::Yellow),
        ExecutionState::Succeeded => ("succeeded", Style::Green),
        ExecutionState::Failed => ("failed", Style::Red),
        ExecutionState::Cancelled => ("cancelled", Style::Grey),
        ExecutionState::TimedOut => ("timed_out", Style::Red),
    }
}

pub fn execution_trigger(trigger: ExecutionTrigger) -> &'static str {
    match trigger {
        ExecutionTrigger::Unspecified => "unknown",
        ExecutionTrigger::Request => "request",
        ExecutionTrigger::Manual => "manual",
        ExecutionTrigger::Webhook => "webhook",
        ExecutionTrigger::Schedule => "schedule",
        ExecutionTrigger::Backfill => "backfill",
        ExecutionTrigger::Subflow => "subflow",
        ExecutionTrigger::Trial => "trial",
    }
}

pub fn step_state(state: StepState) -> (&'static str, Style) {
    match state {
        StepState::Unspecified => ("unknown", Style::Plain),
        StepState::Pending => ("pending", Style::Plain),
        StepState::Running => ("running", Style::Yellow),
        StepState::RetryWait => ("retry_wait", Style::Yellow),
        StepState::Succeeded => ("succeeded", Style::Green),
        StepState::Failed => ("failed", Style::Red),
        StepState::Dead => ("dead", Style::Red),
        StepState::Skipped => ("skipped", Style::Grey),
        StepState::Cancelled => ("cancelled", Style::Grey),
    }
}

/// Converts a state's name and colour to a table cell.
pub fn cell((word, style): (&'static str, Style)) -> Cell {
    Cell::styled(word, style)
}

/// Parses bytes as JSON. Bytes that are not JSON become a string, and so does each integer that would lose digits.
pub fn bytes_as_json(bytes: &[u8]) -> Value {
    if bytes.is_empty() {
        return Value::Null;
    }
    let (mut quoted, mut rest) = (Vec::new(), bytes);
    while let Some(integer) = lost_integer(rest) {
        let start = integer.as_ptr().addr() - rest.as_ptr().addr();
        quoted.extend([&rest[..start], b"\"", integer.as_bytes(), b"\""].concat());
        rest = &rest[start + integer.len()..];
    }
    quoted.extend_from_slice(rest);
    serde_json::from_slice(&quoted)
        .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(bytes).into_owned()))
}

fn optional(text: String) -> Value {
    if text.is_empty() {
        Value::Null
    } else {
        Value::String(text)
    }
}

/// Returns the owners of a flow as texts, such as `user:ada` or `tenant`.
pub fn owners(owners: &[FlowOwner]) -> Vec<String> {
    let text = |owner: &FlowOwner| {
        let account = account_name(&owner.r#type, &owner.name);
        account.unwrap_or_else(|| owner.r#type.clone())
    };
    owners.iter().map(text).collect()
}

pub fn flow(flow: &Flow) -> Value {
    let labels: std::collections::BTreeMap<_, _> = flow.labels.iter().collect();
    let mut value = json!({
        "id": flow.id,
        "name": flow.name,
        "description": flow.description,
        "labels": labels,
        "owners": owners(&flow.owners),
        "status": flow_status(flow.status()).0,
        "status_reason": flow.status_reason,
        "draft_revision": flow.draft_revision,
        "latest_version": flow.latest_version,
        "active_version": flow.active_version,
        "previous_version": flow.previous_version,
        "partition": flow.partition,
        "environment": environment::shown(&flow.environment),
        "created_at": optional(time(flow.created_at.as_ref())),
        "updated_at": optional(time(flow.updated_at.as_ref())),
    });
    if !flow.document.is_empty() {
        value["document"] = bytes_as_json(flow.document.as_bytes());
    }
    value
}

pub fn version(version: &FlowVersion) -> Value {
    let mut value = json!({
        "flow_id": version.flow_id,
        "version": version.version,
        "content_hash": version.content_hash,
        "published_at": optional(time(version.published_at.as_ref())),
    });
    if !version.document.is_empty() {
        value["document"] = bytes_as_json(version.document.as_bytes());
    }
    value
}

pub fn message(message: &Message) -> Value {
    let mut value = Map::new();
    value.insert("data".to_owned(), bytes_as_json(&message.data));
    if !message.headers.is_empty() {
        let headers: std::collections::BTreeMap<_, _> = message.headers.iter().collect();
        value.insert("headers".to_owned(), json!(headers));
    }
    if !message.attachments.is_empty() {
        let attachments: std::collections::BTreeMap<_, _> = message
            .attachments
            .iter()
            .map(|(name, bytes)| (name, BASE64.encode(bytes)))
            .collect();
        value.insert("attachments".to_owned(), json!(attachments));
    }
    if !message.metadata.is_empty() {
        value.insert("metadata".to_owned(), bytes_as_json(&message.metadata));
    }
    Value::Object(value)
}

pub fn messages(messages: &[Message]) -> Value {
    Value::Array(messages.iter().map(message).collect())
}

pub fn execution(execution: &Execution) -> Value {
    let mut value = json!({
        "id": execution.id,
        "flow_id": execution.flow_id,
        "flow_name": execution.flow_name,
        "flow_version": execution.flow_version,
        "environment": environment::shown(&execution.environment),
        "trigger": execution_trigger(execution.trigger()),
        "state": execution_state(execution.state()).0,
        "reason": execution.reason,
        "failed_node": execution.failed_node,
        "error_code": execution.error_code,
        "started_at": optional(time(execution.started_at.as_ref())),
        "ended_at": optional(time(execution.ended_at.as_ref())),
        "request_id": execution.request_id,
        "steps": execution.steps,
        "steps_live": execution.steps_live,
        "steps_dead": execution.steps_dead,
        "revision": execution.revision,
    });
    if !execution.label.is_empty() {
        value["label"] = json!(execution.label);
    }
    if !execution.parent_execution_id.is_empty() {
        value["parent"] =
            json!({ "execution_id": execution.parent_execution_id, "step": execution.parent_step });
    }
    if !execution.replaced_by.is_empty() {
        value["replaced_by"] = json!(execution.replaced_by);
    }
    if execution.waits_for_turn {
        value["waits_for_turn"] = json!(true);
        value["waits_behind"] = json!(execution.waits_behind);
    }
    if execution.steps_unconfirmed > 0 {
        value["steps_unconfirmed"] = json!(execution.steps_unconfirmed);
    }
    if execution.steps_waiting > 0 {
        value["steps_waiting"] = json!(execution.steps_waiting);
    }
    if let Some(trace) = execution
        .trace
        .as_ref()
        .filter(|trace| !trace.traceparent.is_empty())
    {
        value["traceparent"] = json!(trace.traceparent);
    }
    value
}

fn step_error(error: &StepError) -> Value {
    json!({
        "code": error.code,
        "message": error.message,
        "details": bytes_as_json(&error.details),
        "fatal": error.fatal,
    })
}

fn attempt(attempt: &Attempt) -> Value {
    let mut value = json!({
        "number": attempt.number,
        "worker": attempt.worker,
        "started_at": optional(time(attempt.started_at.as_ref())),
        "ended_at": optional(time(attempt.ended_at.as_ref())),
        "error": attempt.error.as_ref().map(step_error),
    });
    if !attempt.log.is_empty() {
        value["log"] = attempt.log.as_str().into();
    }
    value
}

/// Converts a step to JSON, optionally with its messages.
pub fn step(step: &Step, with_messages: bool) -> Value {
    let mut value = json!({
        "number": step.number,
        "node": step.node,
        "state": step_state(step.state()).0,
        "attempt": step.attempt,
        "worker": step.worker,
        "created_at": optional(time(step.created_at.as_ref())),
        "started_at": optional(time(step.started_at.as_ref())),
        "ended_at": optional(time(step.ended_at.as_ref())),
        "due_at": optional(time(step.due_at.as_ref())),
        "error": step.error.as_ref().map(step_error),
        "from_steps": step.from_steps,
        "outputs": step.outputs,
        "progress": step.progress,
        "attempts": step.attempts.iter().map(attempt).collect::<Vec<_>>(),
    });
    if step.checkpoints > 0 {
        value["checkpoints"] = step.checkpoints.into();
    }
    if step.is_protected {
        value["is_protected"] = true.into();
    }
    if step.may_have_run {
        value["may_have_run"] = true.into();
    }
    if step.waits_for_backlog {
        value["waits_for_backlog"] = true.into();
    }
    if step.waits_for_earlier_pages {
        value["waits_for_earlier_pages"] = true.into();
    }
    if !step.paused_connection.is_empty() {
        value["paused_connection"] = step.paused_connection.as_str().into();
    }
    if let Some(agent) = &step.absent_agent {
        value["absent_agent"] = json!({ "name": agent.name, "since": optional(time(agent.since.as_ref())), "lacks_code": agent.lacks_code });
    }
    if let Some(calls) = &step.calls {
        value["calls"] =
            json!({ "total": calls.total, "succeeded": calls.succeeded, "failed": calls.failed });
        if !calls.execution_id.is_empty() {
            value["calls"]["execution_id"] = json!(calls.execution_id);
        }
    }
    if let Some(own) = &step.wait {
        value["wait"] = wait(own);
    }
    if with_messages {
        value["input"] = messages(&step.input);
        value["output"] = messages(&step.output);
        if let Some(request) = &step.request {
            value["request"] = message(request);
        }
    }
    value
}

/// Converts the wait of a step to JSON.
pub fn wait(wait: &StepWait) -> Value {
    let mut value = json!({
        "form": optional(wait.form.clone()),
        "roles": wait.roles,
        "until": optional(time(wait.until.as_ref())),
        "url": optional(wait.url.clone()),
        "answered_by": optional(wait.answered_by.clone()),
        "answered_at": optional(time(wait.answered_at.as_ref())),
    });
    if !wait.signal.is_empty() {
        value["signal"] = wait.signal.as_str().into();
    }
    if !wait.answer.is_empty() {
        value["answer"] = bytes_as_json(&wait.answer);
    }
    value
}

/// Says who has answered a step, or else what it waits for, from whom and until when. Empty if neither applies.
pub fn wait_remark(wait: &StepWait) -> String {
    if wait.answered_at.is_some() {
        let at = short_time(wait.answered_at.as_ref());
        return format!("answered by {} at {at}", wait.answered_by);
    }
    if wait.until.is_none() {
        return String::new();
    }
    let what = match wait.form.as_str() {
        "" => "any JSON",
        form => form,
    };
    let who = match wait.roles.as_slice() {
        [] => "whoever has its address".to_owned(),
        roles => format!("the role {}", roles.join(" or ")),
    };
    let until = short_time(wait.until.as_ref());
    if !wait.signal.is_empty() {
        return format!("waits until {until} for the signal {}", wait.signal);
    }
    format!("waits until {until} for {what} from {who}")
}

/// Describes an agent or a machine that is not connected. If its node has died, it may have stayed for minutes after
/// `seen_at`, so the text does not say since when it is absent.
pub fn absence(seen_at: Option<&Timestamp>) -> String {
    match seen_at {
        Some(_) => format!("absent, last seen {}", short_time(seen_at)),
        None => "never connected".to_owned(),
    }
}

/// Returns for which backlog, page, pause, absent agent or answer the step waits, or else its calls, its error or its progress.
pub fn step_remark(step: &Step) -> String {
    let remark = state_remark(step);
    match (step.may_have_run, remark.is_empty()) {
        (false, _) => remark,
        (true, true) => "an earlier attempt may have taken effect".to_owned(),
        (true, false) => format!("an earlier attempt may have taken effect; {remark}"),
    }
}

fn state_remark(step: &Step) -> String {
    if step.waits_for_backlog {
        return "waits for other pending steps: see `tidemill worker list`".to_owned();
    }
    if step.waits_for_earlier_pages {
        return "waits until the other pages of its list are read or handled".to_owned();
    }
    if !step.paused_connection.is_empty() {
        return format!(
            "waits, because the connection {} is paused",
            step.paused_connection
        );
    }
    if let Some(agent) = &step.absent_agent {
        return format!(
            "waits for the agent {}, {}",
            agent.name,
            match agent.lacks_code {
                true => "whose machines run no code: see `code` in agent.toml".to_owned(),
                // The machine that has got an earlier attempt may have been removed.
                false if step.may_have_run && agent.since.is_none() =>
                    "which has no connected machine".to_owned(),
                false => absence(agent.since.as_ref()),
            }
        );
    }
    // A step keeps the error of its last attempt during a redrive and after it.
    let is_well = matches!(step.state(), StepState::Running | StepState::Succeeded);
    let wait = step.wait.as_ref().map(wait_remark).unwrap_or_default();
    if is_well && !wait.is_empty() {
        return match &step.error {
            // Its request may not have arrived.
            Some(error) if step.state() == StepState::Running => {
                format!("{wait}, after {}", error.code)
            }
            _ => wait,
        };
    }
    match (&step.calls, &step.error) {
        (Some(calls), _) if is_well && !calls.execution_id.is_empty() => {
            format!("calls {}", calls.execution_id)
        }
        (Some(calls), _) if is_well => format!(
            "{} of {} calls have succeeded, {} have failed",
            calls.succeeded, calls.total, calls.failed
        ),
        (_, Some(error)) => format!("{}: {}", error.code, error.message),
        (_, None) => step.progress.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64, nanos: i32) -> Option<Timestamp> {
        Some(Timestamp { seconds, nanos })
    }

    #[test]
    fn integer_that_would_be_rounded_is_shown_as_a_string() {
        let long = "89490200001234567891";
        let data = format!(r#"["{long}", {long}, {{"a": -{long}}}, 18446744073709551615]"#);
        let shown = json!([long, long, {"a": format!("-{long}")}, u64::MAX]);
        assert_eq!(bytes_as_json(data.as_bytes()), shown);
        let text = format!("no JSON: {long}");
        assert_eq!(bytes_as_json(text.as_bytes()), text);
    }

    #[test]
    fn absence_does_not_claim_when_it_began() {
        let text = absence(at(60, 0).as_ref());
        assert!(text.starts_with("absent, last seen "), "{text}");
    }

    #[test]
    fn times_and_durations_are_formatted() {
        let begun = at(1_795_229_999, 123_456_000);
        assert_eq!(time(begun.as_ref()), "2026-11-21T02:59:59.123456Z");
        assert_eq!(short_time(begun.as_ref()), "2026-11-21 02:59:59");
        assert_eq!(time(None), "");
        assert_eq!(
            took(at(1, 0).as_ref(), at(1, 12_000_000).as_ref()),
            "0.012s"
        );
        assert_eq!(took(at(1, 0).as_ref(), at(62, 0).as_ref()), "1m01s");
        assert_eq!(took(at(0, 0).as_ref(), at(7_260, 0).as_ref()), "2h01m");
        assert_eq!(took(at(1, 0).as_ref(), None), "");
    }

    #[test]
    fn message_omits_empty_parts() {
        let mut text = Message {
            data: "{\"a\":1}".into(),
            ..Message::default()
        };
        assert_eq!(message(&text), json!({"data": {"a": 1}}));
        text.attachments.insert("f".to_owned(), vec![0, 255].into());
        assert_eq!(message(&text)["attachments"]["f"], "AP8=");
        text.data = "not json".into();
        assert_eq!(message(&text)["data"], "not json");
    }
}
