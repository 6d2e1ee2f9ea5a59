//! Errors of calls, classified by what the caller should do next.

use std::{error::Error, fmt, time::Duration};

use tidemill_proto::code_name;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

/// The only refusal of a change that older nodes send without an error code.
const OLDER_NODE_STARTING: &str = "the node is starting; nothing has happened";

/// One problem in a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// JSON pointer into the document, or name of the request's field.
    pub field: String,
    /// Stable name of the kind of problem; may be empty.
    pub code: String,
    /// The problem, and what is allowed.
    pub message: String,
}

/// The class of an error: it decides what the caller should do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request is invalid. Fix it. Nothing happened.
    Invalid {
        /// All problems in the request.
        problems: Vec<Violation>,
    },
    /// The request is valid, but the current state forbids it. Nothing happened.
    Rejected,
    /// The server does not know who calls: the token is missing, wrong or expired. Nothing happened.
    NotSignedIn,
    /// The caller lacks a permission; the message names it. Nothing happened.
    NotAllowed,
    /// The requested object does not exist.
    NotFound,
    /// The cluster responded, but could not perform the request before the deadline. Nothing happened.
    Unavailable,
    /// The server rejected the request because of load, before any work. Nothing happened.
    Overloaded {
        /// When to retry, if the server gave a time.
        retry_after: Option<Duration>,
    },
    /// The request may or may not have been performed. Repeat it with the same request id.
    Unknown,
    /// Stored data is damaged, or the server failed unexpectedly. An operator must look at it.
    Broken,
    /// No node was reachable. Nothing happened.
    Unreachable,
}

impl ErrorKind {
    /// Returns the class's stable name.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Invalid { .. } => "invalid",
            Self::Rejected => "rejected",
            Self::NotSignedIn => "not_signed_in",
            Self::NotAllowed => "not_allowed",
            Self::NotFound => "not_found",
            Self::Unavailable => "unavailable",
            Self::Overloaded { .. } => "overloaded",
            Self::Unknown => "unknown",
            Self::Broken => "broken",
            Self::Unreachable => "unreachable",
        }
    }

    /// Returns whether the error proves that nothing happened: the server rejected the request, or never got it.
    #[must_use]
    pub const fn is_refusal(&self) -> bool {
        match self {
            Self::Invalid { .. }
            | Self::Rejected
            | Self::NotSignedIn
            | Self::NotAllowed
            | Self::NotFound
            | Self::Unavailable
            | Self::Overloaded { .. }
            | Self::Unreachable => true,
            Self::Unknown | Self::Broken => false,
        }
    }
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientError {
    /// The class of the error.
    pub kind: ErrorKind,
    /// Stable code, such as `TM0001`, or the name of the gRPC code if the server gave none.
    pub code: String,
    /// Description for people.
    pub message: String,
    /// The request id of all attempts; empty for reads.
    pub request_id: String,
    /// The node of the last attempt.
    pub endpoint: String,
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.message, self.code)?;
        if let ErrorKind::Invalid { problems } = &self.kind {
            for problem in problems {
                write!(f, "; {}: {}", problem.field, problem.message)?;
            }
        }
        Ok(())
    }
}

impl Error for ClientError {}

impl ClientError {
    /// Creates an error for a request that the client rejects without sending it.
    #[must_use]
    pub fn invalid(field: &str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            kind: ErrorKind::Invalid {
                problems: vec![Violation {
                    field: field.to_owned(),
                    code: String::new(),
                    message: message.clone(),
                }],
            },
            code: "INVALID_ARGUMENT".to_owned(),
            message,
            request_id: String::new(),
            endpoint: String::new(),
        }
    }

    /// Chooses among the errors of several nodes, so that a node that is down does not hide why the others fail. An answer
    /// comes first, then a problem with a certificate. Of equal errors, it returns the last one.
    #[must_use]
    pub fn most_telling(errors: impl IntoIterator<Item = Self>) -> Option<Self> {
        errors.into_iter().max_by_key(|error| {
            // The cause of a failed connection is only known as a text.
            let says = |text: &str| error.message.contains(text);
            let is_silent = says("Connection refused") || error.code == "DEADLINE_EXCEEDED";
            let is_answer = error.kind != ErrorKind::Unreachable;
            (is_answer, says("certificate"), !is_silent)
        })
    }
}

/// How far an attempt got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reached {
    /// The request cannot have left this machine.
    NotSent,
    /// The server may have received the request, but no response came.
    Perhaps,
    /// The server responded.
    Answered,
}

/// Converts a status into how far the attempt got and the caller's error.
pub(crate) fn read_status(status: &Status, endpoint: &str) -> (Reached, ClientError) {
    let reached = reached(status);
    let kind = match reached {
        Reached::NotSent => ErrorKind::Unreachable,
        Reached::Perhaps => ErrorKind::Unknown,
        Reached::Answered => kind_of_answer(status),
    };
    let code = status
        .get_details_error_info()
        .map(|info| info.reason)
        .filter(|reason| !reason.is_empty())
        .unwrap_or_else(|| code_name(status.code()).to_owned());
    let message = match reached {
        Reached::Answered if !status.message().is_empty() => status.message().to_owned(),
        Reached::Answered => status.code().description().to_owned(),
        Reached::NotSent => format!("cannot connect to {endpoint}: {}", root_cause(status)),
        Reached::Perhaps => format!("the connection to {endpoint} broke: {}", root_cause(status)),
    };
    let error = ClientError {
        kind,
        code,
        message,
        request_id: String::new(),
        endpoint: endpoint.to_owned(),
    };
    (reached, error)
}

/// Same as [`read_status`], for a request that changes something. A proxy also answers `UNAVAILABLE` if it loses the
/// node after passing the request on, so only a node's error code proves that nothing happened.
pub(crate) fn read_status_of_write(status: &Status, endpoint: &str) -> (Reached, ClientError) {
    let (reached, mut error) = read_status(status, endpoint);
    let is_from_node = error.code.starts_with("TM") || error.message == OLDER_NODE_STARTING;
    if error.kind == ErrorKind::Unavailable && !is_from_node {
        error.kind = ErrorKind::Unknown;
    }
    (reached, error)
}

/// Returns how far an attempt got. The client creates statuses with a source; a server's status has none.
fn reached(status: &Status) -> Reached {
    let mut source = status.source();
    if source.is_none() {
        // tonic also creates such a status, without a source, if the other side is not a gRPC server or its response
        // ends early. Only these texts tell it from a server's response.
        let lost = match status.code() {
            Code::Unknown => status.message().contains("transport error"),
            Code::Internal => status.message() == "Unexpected EOF decoding stream.",
            _ => false,
        };
        return if lost {
            Reached::Perhaps
        } else {
            Reached::Answered
        };
    }
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return Reached::NotSent;
        }
        source = error.source();
    }
    Reached::Perhaps
}

fn kind_of_answer(status: &Status) -> ErrorKind {
    match status.code() {
        Code::InvalidArgument | Code::OutOfRange => ErrorKind::Invalid {
            problems: violations(status),
        },
        Code::NotFound => ErrorKind::NotFound,
        Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted | Code::Unimplemented => {
            ErrorKind::Rejected
        }
        Code::Unauthenticated => ErrorKind::NotSignedIn,
        Code::PermissionDenied => ErrorKind::NotAllowed,
        Code::Unavailable => ErrorKind::Unavailable,
        Code::ResourceExhausted => ErrorKind::Overloaded {
            retry_after: status
                .get_details_retry_info()
                .and_then(|retry| retry.retry_delay),
        },
        Code::Unknown | Code::DeadlineExceeded | Code::Cancelled => ErrorKind::Unknown,
        Code::Internal | Code::DataLoss => ErrorKind::Broken,
        // An error with the code `OK` is contradictory, so the outcome is unknown.
        Code::Ok => ErrorKind::Unknown,
    }
}

fn violations(status: &Status) -> Vec<Violation> {
    let Some(bad_request) = status.get_details_bad_request() else {
        return Vec::new();
    };
    bad_request
        .field_violations
        .into_iter()
        .map(|violation| Violation {
            field: violation.field,
            code: String::new(),
            message: violation.description,
        })
        .collect()
}

/// Returns the innermost error, such as "Connection refused". The outer ones only say "transport error".
fn root_cause(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = status.source();
    while let Some(error) = source {
        text = error.to_string();
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;

    #[test]
    fn status_details_become_kind_code_and_problems() {
        let mut details = ErrorDetails::new();
        details
            .set_error_info("TM0101", "tidemill", std::collections::HashMap::new())
            .add_bad_request_violation("/graph/nodes/0/id", "is missing")
            .add_bad_request_violation("/cron", "can never fire");
        let status =
            Status::with_error_details(Code::InvalidArgument, "the flow is invalid", details);
        let (reached, error) = read_status(&status, "here");
        assert_eq!(reached, Reached::Answered);
        assert_eq!(error.code, "TM0101");
        let ErrorKind::Invalid { problems } = &error.kind else {
            panic!("{error:?}");
        };
        assert_eq!(problems.len(), 2);
        assert_eq!(problems[1].field, "/cron");
        assert!(error.to_string().contains("/cron: can never fire"));
    }

    #[tokio::test]
    async fn answer_that_ends_within_a_message_has_an_unknown_outcome() {
        let decoder = tonic_prost::ProstDecoder::<()>::default();
        let body = "\0\0\0\0\x02x".to_owned();
        let mut answer = tonic::Streaming::new_request(decoder, body, None, None);
        let status = answer.message().await.expect_err("a byte is missing");
        let (reached, error) = read_status(&status, "here");
        assert_eq!(
            (reached, error.kind),
            (Reached::Perhaps, ErrorKind::Unknown)
        );
    }

    #[test]
    fn node_that_is_down_does_not_hide_the_errors_of_others() {
        let error = |kind, message: &str| ClientError {
            kind,
            ..ClientError::invalid("endpoint", message)
        };
        let rising = [
            error(ErrorKind::Unreachable, "Connection refused (os error 111)"),
            error(ErrorKind::Unreachable, "frame with invalid size"),
            error(ErrorKind::Unreachable, "certificate expired"),
            error(ErrorKind::NotSignedIn, "the token has expired"),
        ];
        for pair in rising.windows(2) {
            for errors in [[&pair[0], &pair[1]], [&pair[1], &pair[0]]] {
                let chosen = ClientError::most_telling(errors.into_iter().cloned());
                assert_eq!(chosen.as_ref(), Some(&pair[1]));
            }
        }
    }

    #[test]
    fn retry_time_is_kept() {
        let details = ErrorDetails::with_retry_info(Some(Duration::from_millis(250)));
        let status = Status::with_error_details(Code::ResourceExhausted, "too much", details);
        let (_, error) = read_status(&status, "here");
        let expected = ErrorKind::Overloaded {
            retry_after: Some(Duration::from_millis(250)),
        };
        assert_eq!(error.kind, expected);
        assert_eq!(error.code, "RESOURCE_EXHAUSTED");
    }
}
