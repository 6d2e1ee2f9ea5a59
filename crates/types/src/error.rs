//! The classes of all errors.

/// Returns whether a step that has failed with this code may have taken effect, such as `HTTP_OUTCOME_UNKNOWN`. That
/// includes calls of flows that a redrive starts from the beginning.
#[must_use]
pub fn is_outcome_unknown(code: &str) -> bool {
    code.ends_with("OUTCOME_UNKNOWN")
        || matches!(
            code,
            "SUBFLOW_CANCELLED" | "SUBFLOW_TIMED_OUT" | "SUBFLOW_LOST"
        )
}

/// The code of a dead step that has accepted its answer or signal, and has failed on it.
pub const ANSWER_USED: &str = "WAIT_ANSWER_USED";

/// The code of alerts and lists for a step that waits for the answer to a request that may not have arrived.
pub const UNCONFIRMED: &str = "REQUEST_UNCONFIRMED";

/// The codes of steps that have failed after their work. The console has the same list.
pub const FAILED_AFTER_WORK: [&str; 13] = [
    "CONDITION_FAILED",
    "ROUTING_LIMIT",
    "FAN_OUT_LIMIT",
    "EXECUTION_STEPS_LIMIT",
    "BACKLOG_LIMIT",
    "JOIN_TOO_LARGE",
    "INVALID_COMPLETION",
    "PYTHON_RESULT",
    "PYTHON_SETTINGS",
    "JAVASCRIPT_RESULT",
    "JAVASCRIPT_SETTINGS",
    "CHECKPOINT_REJECTED",
    ANSWER_USED,
];

/// Returns whether the redrive of a step with this code needs a person's decision: its outcome is unknown, or it has failed
/// after its work. Workers and code would do that work again, and an accepted answer would be dropped.
#[must_use]
pub fn may_have_acted(code: &str) -> bool {
    is_outcome_unknown(code) || FAILED_AFTER_WORK.contains(&code)
}

/// Returns whether a step with `waitFor` fails with this code when its time for an answer is over.
#[must_use]
pub fn is_wait_timeout(code: &str) -> bool {
    matches!(code, "WAIT_TIMEOUT" | "WAIT_OUTCOME_UNKNOWN")
}

/// The class of an error: it decides what the caller should do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorClass {
    /// The request is invalid. Fix it. Nothing was proposed to the partition's log.
    Invalid,
    /// The request is valid, but the current state does not allow it.
    Rejected,
    /// The requested object does not exist.
    NotFound,
    /// The caller did not prove who it is. Sign in, then repeat the request.
    NotSignedIn,
    /// The caller lacks a permission. A retry does not help.
    NotAllowed,
    /// The request was not proposed. Retry after a pause. Only checks before the proposal may use this class.
    Unavailable,
    /// The request was rejected because of load, before any work. Retry later.
    Overloaded,
    /// The request was proposed, but its outcome is unknown. Retry with the same request id.
    Unknown,
    /// Stored data is damaged. The partition has stopped on that node, and an operator must look at it.
    Corrupt,
}
