//! The failures of connectors.

use std::fmt::Display;

use serde_json::Value;
use tidemill_http::Unreachable;

/// Says whether an attempt has changed something, and whether another one can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing has changed, or a repetition does no harm. Another attempt may succeed.
    Retry,
    /// Another attempt would fail in the same way.
    Failed,
    /// The effect may have happened, and a repetition could do harm. A person must decide.
    Unknown,
    /// Nothing was begun, because all sockets of the connection are in use. This uses up no attempt.
    Busy,
    /// The server refused the token before anything happened. A new token may help.
    Expired,
}

/// Why an attempt has failed. It contains no secret.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    pub verdict: Verdict,
    /// The code of the step's error, such as `SQL_REJECTED`. Flows compare it.
    pub code: &'static str,
    /// A sentence for people, which says what to do.
    pub message: String,
    /// For the flow's error edge, such as `{"sqlState": "23505"}`. Null if there are none.
    pub details: Value,
}

impl Fault {
    #[must_use]
    pub fn new(verdict: Verdict, code: &'static str, message: impl Into<String>) -> Self {
        Self {
            verdict,
            code,
            message: message.into(),
            details: Value::Null,
        }
    }

    /// A field of the node has a value that is not allowed. `reason` names the allowed ones.
    #[must_use]
    pub fn field(name: &str, reason: impl Display) -> Self {
        let message = format!("`{name}`: {reason}");
        Self::new(Verdict::Failed, "FIELD_INVALID", message)
    }

    /// The settings of the connection cannot be used.
    #[must_use]
    pub fn connection(reason: impl Display) -> Self {
        let message = format!("the connection cannot be used: {reason}");
        Self::new(Verdict::Failed, "CONNECTION_INVALID", message)
    }

    /// The effect may have happened.
    #[must_use]
    pub fn unknown(message: impl Into<String>) -> Self {
        Self::new(Verdict::Unknown, "OUTCOME_UNKNOWN", message)
    }

    /// All sockets of the connection are in use.
    #[must_use]
    pub fn busy() -> Self {
        let message = "the connection has as many open sockets as `maxConnections` allows";
        Self::new(Verdict::Busy, "CONNECTION_BUSY", message)
    }

    /// Checks the version of a file, if the step has `ifUnchanged`.
    ///
    /// # Errors
    /// The file has another version.
    pub fn unless_version(wanted: Option<&str>, path: &str, version: &str) -> Result<(), Self> {
        if wanted.is_none_or(|wanted| wanted == version) {
            return Ok(());
        }
        let message = format!(
            "the file {path:?} is left alone, because its version {version:?} is not the one in `ifUnchanged`"
        );
        Err(Self::new(Verdict::Failed, "FILE_REPLACED", message))
    }

    #[must_use]
    pub fn with_details(self, details: Value) -> Self {
        Self { details, ..self }
    }
}

impl From<Unreachable> for Fault {
    fn from(error: Unreachable) -> Self {
        match error {
            Unreachable::NotAllowed(reason) => {
                Self::new(Verdict::Failed, "ADDRESS_NOT_ALLOWED", reason)
            }
            Unreachable::Failed(reason) => Self::new(Verdict::Retry, "NOT_CONNECTED", reason),
        }
    }
}
