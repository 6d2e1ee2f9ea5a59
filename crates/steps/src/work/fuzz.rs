//! The checks of requests that need no state. They are public for the fuzzer (`tests/fuzz`), which can only call public
//! items.
//!
//! This is not an API and may change at any time. It calls the same functions as the gateways.

use tidemill_leader::checks::Checks;
use tidemill_proto::{peer::v1::Session, v1};
use tidemill_types::{ExecutionId, limits::MESSAGE_BYTES_DEFAULT};

use super::{
    stream::{Checked, check_hello},
    translate,
};

/// Runs the checks of `StartExecution` that come before the search for the flow. Returns true if the request is valid.
#[must_use]
pub fn start_execution(request: v1::StartExecutionRequest) -> bool {
    let flow = Checks::flow("flow", &request.flow);
    let _ = request.trace.map(Checks::trace);
    let message = request.message.unwrap_or_default();
    let message = Checks::message("message", message, MESSAGE_BYTES_DEFAULT);
    let request_id = Checks::request_id(request.request_id);
    flow.is_ok() && message.is_ok() && request_id.is_ok()
}

/// Runs the checks of `CancelExecution`. All calls that name an execution share some of them. Returns true if the
/// request is valid.
#[must_use]
pub fn cancel_execution(request: v1::CancelExecutionRequest) -> bool {
    let execution = request.execution_id.parse::<ExecutionId>();
    execution.is_ok() && Checks::reason(&request.reason).is_ok()
}

/// Checks a message of a worker and translates its completions. Returns true if the message is valid.
#[must_use]
pub fn work(request: v1::WorkRequest) -> bool {
    for completion in &request.completions {
        let _ = translate::check_outcome(completion.outcome.as_ref(), MESSAGE_BYTES_DEFAULT);
    }
    let hello = request.hello.as_ref();
    hello.is_none_or(|hello| check_hello(hello).is_ok()) && Checked::check(request).is_ok()
}

/// Translates a session that the gateway of another node has sent to a leader.
pub fn session(session: Session) {
    let _ = translate::session(1, session);
}
