//! The requests of a load and their outcomes.

use std::{fmt, future::Future};

use tidemill_sdk::{
    Client, ClientError,
    api::{ExecutionState, Message, StartExecutionRequest},
};
use tidemill_types::ExecutionId;

use crate::options::Mode;

/// Maximum duration of an execution. A longer one is an error.
const END_PATIENCE: std::time::Duration = std::time::Duration::from_secs(60);

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No execution was started, or the server gave a wrong answer. The request is not repeated.
    Rejected(String),
    /// It is unknown whether an execution was started. Repeat the request with the same request id.
    Unknown(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(why) => write!(f, "rejected: {why}"),
            Self::Unknown(why) => write!(f, "unknown outcome: {why}"),
        }
    }
}

/// The repeated request of a load. The same request id must always result in the same request.
pub trait Operation: Send + Sync + 'static {
    /// Sends one request and waits for the scenario's answer. `slot` is the number of the sending client. Requests of
    /// one slot share a connection.
    fn call(
        &self,
        slot: usize,
        request_id: &str,
    ) -> impl Future<Output = Result<ExecutionId, Failure>> + Send;

    /// Repeats a request with an unknown outcome and returns its execution, without waiting for its end.
    fn repeat(
        &self,
        slot: usize,
        request_id: &str,
    ) -> impl Future<Output = Result<ExecutionId, Failure>> + Send {
        self.call(slot, request_id)
    }
}

/// Starts executions through gRPC.
#[derive(Clone, Debug)]
pub struct Start {
    /// The clients, one for each slot.
    pub clients: Vec<Client>,
    /// Names of the flows, which take turns.
    pub flows: Vec<String>,
    /// First message of each execution.
    pub message: Message,
    /// Whether to wait for the end of the execution.
    pub mode: Mode,
}

impl Start {
    fn client(&self, slot: usize) -> &Client {
        &self.clients[slot % self.clients.len()]
    }

    fn request(&self, request_id: &str) -> StartExecutionRequest {
        // A repeated request must reach the same flow, so the number at the end of its id selects it.
        let number = request_id.rsplit('-').next();
        let number: usize = number.and_then(|text| text.parse().ok()).unwrap_or(0);
        StartExecutionRequest {
            flow: self.flows[number % self.flows.len()].clone(),
            message: Some(self.message.clone()),
            request_id: request_id.to_owned(),
            ..StartExecutionRequest::default()
        }
    }
}

impl Operation for Start {
    async fn repeat(&self, slot: usize, request_id: &str) -> Result<ExecutionId, Failure> {
        let request = self.request(request_id);
        let started = self.client(slot).start_execution(request).await;
        execution_id(&started.map_err(failure)?.execution_id)
    }

    async fn call(&self, slot: usize, request_id: &str) -> Result<ExecutionId, Failure> {
        if self.mode == Mode::Accept {
            return self.repeat(slot, request_id).await;
        }
        let (client, request) = (self.client(slot), self.request(request_id));
        let ran = client.run(request, END_PATIENCE).await.map_err(failure)?;
        let state = ran.execution.unwrap_or_default().state();
        match state {
            ExecutionState::Succeeded => execution_id(&ran.execution_id),
            // The execution started, but did not end in time. Count an error here; the final check looks at the
            // execution again.
            ExecutionState::Running | ExecutionState::Unspecified => Err(Failure::Unknown(
                format!("{} has not ended after {END_PATIENCE:?}", ran.execution_id),
            )),
            other => Err(Failure::Unknown(format!(
                "{} ended as {other:?}",
                ran.execution_id
            ))),
        }
    }
}

/// Parses an execution id from the server.
///
/// # Errors
/// Fails if the text is not an execution id.
pub fn execution_id(text: &str) -> Result<ExecutionId, Failure> {
    text.parse()
        .map_err(|error| Failure::Unknown(format!("the server's answer: {error}")))
}

/// Converts a failed call. The SDK has already retried it.
pub fn failure(error: ClientError) -> Failure {
    let text = error.to_string();
    if error.kind.is_refusal() {
        Failure::Rejected(text)
    } else {
        Failure::Unknown(text)
    }
}
