//! Describes failed requests: the code and the message of the step's error, and details for the flow's error edge.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use tidemill_types::limits::{
    ERROR_DETAILS_BYTES_MAX, HTTP_SHOWN_BODY_BYTES, HTTP_SHOWN_HEADERS_BYTES, WEBHOOK_DEPTH_MAX,
};

use crate::{Answer, Failure, Request, Stage, Verdict};

/// The code of all requests that may have taken effect.
pub const OUTCOME_UNKNOWN: &str = "HTTP_OUTCOME_UNKNOWN";

/// Why a request has no usable answer. It contains no credentials, unless the server sent them back in an answer with a
/// successful status.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    /// The code of the error, such as `HTTP_STATUS`. Flows compare it.
    pub code: &'static str,
    /// A sentence for people.
    pub message: String,
    /// The answer of the server: `status`, `headers` and the beginning of `body`. An empty object if it did not answer.
    pub details: Value,
}

impl Problem {
    /// The settings of a connection cannot be used.
    pub(crate) fn connection(reason: &str) -> Self {
        Self {
            code: "HTTP_CONNECTION_INVALID",
            message: format!("the connection cannot be used: {reason}"),
            details: json!({}),
        }
    }

    /// The server answered with a status that is no success.
    pub(crate) fn answered(request: &Request, answer: &Answer, verdict: Verdict) -> Self {
        let status = answer.status;
        let (code, hint) = match verdict {
            Verdict::Expired => (
                "HTTP_UNAUTHORIZED",
                ": it does not accept the credentials, or they have expired",
            ),
            Verdict::Unknown => (
                OUTCOME_UNKNOWN,
                ". The request was sent and may have taken effect",
            ),
            _ if matches!(status, 300..=399) => {
                ("HTTP_STATUS", ", a redirect that is not followed")
            }
            _ => ("HTTP_STATUS", ""),
        };
        Self {
            code,
            message: format!("{}: the server answered {status}{hint}", request.name()),
            details: details(answer),
        }
    }

    /// There is no complete answer.
    pub(crate) fn failed(request: &Request, failure: &Failure, verdict: Verdict) -> Self {
        let reason = &failure.reason;
        let (code, text) = match failure.stage {
            Stage::Request => ("HTTP_REQUEST_INVALID", reason.clone()),
            Stage::Address => ("HTTP_ADDRESS_NOT_ALLOWED", reason.clone()),
            Stage::Busy => (
                "HTTP_NOT_CONNECTED",
                format!("this machine is too busy: {reason}. Nothing was sent"),
            ),
            Stage::Name => ("HTTP_NAME_NOT_FOUND", reason.clone()),
            Stage::Connect => (
                "HTTP_NOT_CONNECTED",
                format!("cannot connect: {reason}. Nothing was sent"),
            ),
            Stage::Certificate => (
                "HTTP_CERTIFICATE_REFUSED",
                format!(
                    "{reason}. For a private certificate authority set `tls.ca` of the connection, for a client \
                     certificate `tls.certificate` and `tls.key`"
                ),
            ),
            Stage::Sent => ("HTTP_NO_ANSWER", reason.clone()),
            Stage::Body {
                status: status @ 300..400,
            } => (
                "HTTP_NO_ANSWER",
                format!("the server answered {status}, but {reason}"),
            ),
            Stage::Body { status } => (
                "HTTP_NO_ANSWER",
                format!("the server answered {status}, but the answer broke off: {reason}"),
            ),
            Stage::TooLarge { status } => (
                "HTTP_ANSWER_TOO_LARGE",
                format!("the request has succeeded with status {status}, but {reason}"),
            ),
            Stage::Unreadable { status } => (
                "HTTP_ANSWER_INVALID",
                format!(
                    "the request has succeeded with status {status}, but its answer cannot be read: {reason}"
                ),
            ),
        };
        let name = request.name();
        let details = match failure.stage {
            Stage::Body { status } | Stage::TooLarge { status } | Stage::Unreadable { status } => {
                json!({ "status": status })
            }
            _ => json!({}),
        };
        if verdict == Verdict::Unknown {
            return Self {
                code: OUTCOME_UNKNOWN,
                message: format!("{name}: {text}. The request was sent and may have taken effect"),
                details,
            };
        }
        Self {
            code,
            message: format!("{name}: {text}"),
            details,
        }
    }
}

impl Request {
    /// Returns the problem of a successful answer that cannot become a message, for example because it is not the JSON
    /// that its type promises.
    #[must_use]
    pub fn unreadable(&self, answer: &Answer, reason: &str) -> Problem {
        let status = answer.status;
        let failure = Failure::new(Stage::Unreadable { status }, reason);
        Problem {
            details: details(answer),
            ..Problem::failed(self, &failure, Verdict::Fail)
        }
    }

    /// Returns the problem of a request whose sender died or lost its lease. Use it if [`judge`](Self::judge) answers
    /// [`Verdict::Unknown`] to [`Event::Abandoned`](crate::Event::Abandoned).
    #[must_use]
    pub fn abandoned(&self) -> Problem {
        Problem {
            code: OUTCOME_UNKNOWN,
            message: format!(
                "{}: the node or agent that sent the request has lost it. The request may have taken effect",
                self.name()
            ),
            details: json!({}),
        }
    }
}

/// Returns the status, the headers and the body. The body is a JSON value if it is complete and small enough, and
/// otherwise the beginning of its text.
fn details(answer: &Answer) -> Value {
    let mut details = Map::new();
    details.insert("status".into(), answer.status.into());
    details.insert("headers".into(), shown_headers(answer));
    if !answer.is_cut
        && let Ok(body) = serde_json::from_slice::<Value>(&answer.body)
        && is_within(&body, WEBHOOK_DEPTH_MAX)
    {
        details.insert("body".into(), body);
        let complete = Value::Object(details.clone());
        if complete.to_string().len() <= ERROR_DETAILS_BYTES_MAX {
            return complete;
        }
    }
    let end = answer.body.len().min(HTTP_SHOWN_BODY_BYTES);
    let text = String::from_utf8_lossy(&answer.body[..end]);
    details.insert("body".into(), text.into());
    Value::Object(details)
}

/// Returns the first headers, without credentials and within the limit.
fn shown_headers(answer: &Answer) -> Value {
    let mut room = HTTP_SHOWN_HEADERS_BYTES;
    let mut shown = BTreeMap::<&str, String>::new();
    for (name, value) in answer.shown_headers() {
        let value = String::from_utf8_lossy(value);
        let Some(rest) = room.checked_sub(name.len() + value.len()) else {
            continue;
        };
        room = rest;
        shown
            .entry(name)
            .and_modify(|known| {
                known.push_str(", ");
                known.push_str(&value);
            })
            .or_insert_with(|| value.to_string());
    }
    json!(shown)
}

/// Returns true if arrays and objects are nested at most `levels` deep.
fn is_within(value: &Value, levels: usize) -> bool {
    let deeper = |item: &Value| levels > 0 && is_within(item, levels - 1);
    match value {
        Value::Array(items) => levels > 0 && items.iter().all(deeper),
        Value::Object(members) => levels > 0 && members.values().all(deeper),
        _ => true,
    }
}
