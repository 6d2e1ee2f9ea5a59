//! The failures of this component. Their verdicts hold until `COMMIT` is sent; `change` judges the time after it.

use std::fmt::Display;

use serde_json::{Value, json};
use tidemill_connector::{Fault, Verdict};
use tokio::time::{Instant, timeout_at};

/// The database has rejected a statement, and would do so again.
pub const REJECTED: &str = "SQL_REJECTED";
/// A deadlock, or another conflict with a concurrent transaction.
pub const CONFLICT: &str = "SQL_CONFLICT";
/// The database is starting, stopping, overloaded or read-only.
pub const UNAVAILABLE: &str = "SQL_UNAVAILABLE";
pub const TIMEOUT: &str = "SQL_TIMEOUT";
pub const LOGIN: &str = "LOGIN_REFUSED";
pub const LOST: &str = "CONNECTION_LOST";

/// Returns the fault for an error that the server has sent.
pub fn of_server(code: &'static str, message: &str, details: Value) -> Fault {
    let message = short(message, 1_000);
    let (verdict, message) = match code {
        REJECTED => (
            Verdict::Failed,
            format!("the database rejected the statement: {message}"),
        ),
        LOGIN => (
            Verdict::Failed,
            format!("the database refused the login; check `auth` and `baseUrl`: {message}"),
        ),
        _ => (Verdict::Retry, format!("the database gave up: {message}")),
    };
    Fault::new(verdict, code, message).with_details(details)
}

/// Returns the beginning of a text that the server has sent. A cut text ends with `…`, so that the login can remove a part
/// of its secret there.
pub fn short(text: &str, characters_max: usize) -> String {
    if text.chars().nth(characters_max).is_none() {
        return text.to_owned();
    }
    let kept = text.chars().take(characters_max.saturating_sub(1));
    kept.chain(['…']).collect()
}

/// Returns the SQLSTATE of an error of the server, or an empty text for other faults.
pub fn state(fault: &Fault) -> &str {
    fault.details["sqlState"].as_str().unwrap_or_default()
}

pub fn lost(reason: impl Display) -> Fault {
    Fault::new(
        Verdict::Retry,
        LOST,
        format!("the connection to the database was lost: {reason}"),
    )
}

pub fn failed(code: &'static str, message: impl Into<String>) -> Fault {
    Fault::new(Verdict::Failed, code, message)
}

pub fn protocol(reason: impl Display) -> Fault {
    failed(
        "SQL_PROTOCOL",
        format!("the server does not follow the protocol that `baseUrl` names: {reason}"),
    )
}

pub fn too_large(message: impl Into<String>) -> Fault {
    failed("SQL_TOO_LARGE", message)
}

pub fn in_column(code: &'static str, column: &str, reason: impl Display) -> Fault {
    let column = short(column, 200);
    failed(code, format!("column `{column}` {reason}")).with_details(json!({ "column": column }))
}

pub fn without_tls() -> Fault {
    let message = "the database does not offer TLS. Enable it there, or set `tls: {disabled: true}` in the connection";
    failed("TLS_FAILED", message)
}

/// Drops the work at the deadline.
pub async fn until<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let late = |_| {
        Fault::new(
            Verdict::Retry,
            TIMEOUT,
            "the database did not finish within the node's `timeout`",
        )
    };
    timeout_at(deadline, work).await.map_err(late)?
}
