//! The message of a notice. It has no text of an error, because that may contain data which the readers may not see.

use serde_json::{Value, json};
use tidemill_rows::table::{AlertRow, CauseRow};
use tidemill_types::{
    FlowId, Timestamp, error::may_have_acted, limits::MAIL_HEADER_BYTES_MAX, text::truncated,
};

use super::{
    ITEMS_DROPPED, TIMED_OUT, UNCONFIRMED,
    watch::{Notice, OTHER, SILENT, State},
};

/// Returns the data for the flow of an alert. `flow_id` and the name `flow` are those of the watched one, and `console` may be empty.
pub(super) fn message(
    notice: &Notice,
    alert: &AlertRow,
    flow_id: FlowId,
    flow: &str,
    console: &str,
) -> Value {
    let CauseRow {
        node,
        code,
        count,
        first,
        since,
        ..
    } = &notice.cause;
    let is_silent = first.is_none() && code == SILENT;
    let cause = match (node.as_str(), code.as_str()) {
        ("", OTHER) => "with further errors".to_owned(),
        ("", code) => format!("with {code}"),
        (node, code) => format!("at {node} with {code}"),
    };
    let subject = match notice.state {
        State::Resolved => format!("{flow} works again"),
        _ if is_silent => format!("{flow} has had no success since {since}"),
        State::Failing => format!("{flow} fails {cause}"),
        State::StillFailing => format!("{flow} still fails {cause}"),
    };
    // A worker chooses the code. Whatever it is, a mail must be able to have this subject.
    let subject = subject.replace(char::is_control, " ");
    let execution = first.map(|id| id.to_string());
    let link = execution
        .as_ref()
        .filter(|_| !console.is_empty())
        .map(|id| format!("{console}/executions/{id}"));
    let redrive = execution
        .as_ref()
        .filter(|_| ![ITEMS_DROPPED, TIMED_OUT, UNCONFIRMED].contains(&code.as_str()))
        .map(|id| format!("tidemill execution redrive {id}"));
    let mut lines = vec![format!("{subject}.")];
    if let Some(id) = execution.as_ref().filter(|_| code == UNCONFIRMED) {
        lines.extend([
            format!("Steps since {since} that wait for an answer, although their request may not have arrived: {count}"),
            format!("The first one: {}", link.as_ref().unwrap_or(id)),
            format!("This list marks all of them: tidemill execution list {flow_id} --waiting --limit 0"),
            format!("Ask the other system. To send the request again: tidemill execution redrive {id} --step NUMBER"),
        ]);
    } else if let Some(id) = &execution {
        lines.push(format!("Failed executions since {since}: {count}"));
        lines.push(format!("The first one: {}", link.as_ref().unwrap_or(id)));
        if may_have_acted(code) {
            lines.push(
                "The step may have taken effect. Ask the other system before you run it again."
                    .to_owned(),
            );
        }
        lines.push(match &redrive {
            Some(redrive) => format!("To run it again: {redrive}"),
            None if code == TIMED_OUT => format!("To see how far it got: tidemill execution steps {id}"),
            None => "It was cancelled or has timed out. Look which items the other system lacks. To get them again, set the place back with `tidemill flow place`.".to_owned(),
        });
    }
    if let Some(id) = first.filter(|_| notice.state == State::StillFailing && code != UNCONFIRMED) {
        lines.push(
            "Executions are removed when their retention ends, so the first one may be gone."
                .to_owned(),
        );
        // `--since` counts from the start of an execution, so the time of the first failure would leave that one out.
        let started = Timestamp::from_millis(id.created_ms());
        // With `TIDEMILL_ENVIRONMENT`, a name could mean the flow of another environment.
        let options = format!("--flow {flow_id} --since {started}");
        // `redrive --failed` leaves out steps that may have taken effect.
        lines.push(if redrive.is_some() && !may_have_acted(code) {
            format!("To run all failed executions of the flow since then again: tidemill execution redrive --failed {options}")
        } else {
            format!("To list the executions that are left: tidemill execution list {options} --state failed --state timed-out --state cancelled")
        });
    }
    // The subject leaves room for a prefix.
    json!({
        "alert": &*alert.name,
        "state": notice.state.name(),
        "flow": flow,
        "node": node,
        "code": code,
        "count": count,
        "since": since.to_string(),
        "execution": execution,
        "link": link,
        "redrive": redrive,
        "subject": truncated(&subject, MAIL_HEADER_BYTES_MAX / 2),
        "text": lines.join("\n"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_is_one_short_line() {
        let cause = CauseRow {
            code: "A\r\nB\u{85}".into(),
            ..CauseRow::default()
        };
        let notice = Notice {
            state: State::Failing,
            cause,
        };
        let subject = |flow| {
            message(&notice, &AlertRow::default(), FlowId::default(), flow, "")["subject"].clone()
        };
        assert_eq!(subject("orders"), "orders fails with A  B ");
        let long = "🌊".repeat(250);
        assert_eq!(subject(&long), "🌊".repeat(112));
    }
}
