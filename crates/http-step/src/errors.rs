//! The errors of `http` steps.

use bytes::Bytes;

use tidemill_http::Problem;
use tidemill_rows::table::ErrorRow;

pub(super) use tidemill_http::OUTCOME_UNKNOWN;

/// Returns an error that another attempt does not change.
pub fn fatal(code: &str, message: impl Into<String>) -> ErrorRow {
    ErrorRow {
        code: code.to_owned(),
        message: message.into(),
        details: Bytes::new(),
        fatal: true,
    }
}

/// Returns the error of a step whose request has a problem.
pub fn error_row(problem: Problem, fatal: bool) -> ErrorRow {
    ErrorRow {
        code: problem.code.to_owned(),
        message: problem.message,
        details: Bytes::from(problem.details.to_string()),
        fatal,
    }
}

/// Returns the error of a step whose earlier request may have taken effect, and which cannot send another one.
pub(super) fn unknown_because(reason: &str) -> ErrorRow {
    let message = format!(
        "the request of an earlier attempt may have taken effect. It was not repeated, because {reason}"
    );
    fatal(OUTCOME_UNKNOWN, message)
}
