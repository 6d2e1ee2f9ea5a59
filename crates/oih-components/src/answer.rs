//! Turns the runner's answer into the result of a step. The component controls this answer, so nothing in it is trusted.

use std::{collections::BTreeMap, time::Duration};

use serde::Deserialize;
use tidemill_sdk::{Outcome, TaskContext, TaskError, api::Message};
use tidemill_types::limits::NODE_STATE_BYTES_MAX;

/// The first pause of a step that asks to run again. It doubles up to the maximum, as in the hub.
const REBOUND_FIRST: Duration = Duration::from_secs(15);
const REBOUND_MAX: Duration = Duration::from_secs(600);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Answer {
    #[serde(default)]
    messages: Vec<Emitted>,
    /// JSON.
    state: Option<String>,
    /// The reason why the step wants to run again.
    rebound: Option<String>,
    error: Option<Error>,
    /// Whether the process must not run another step.
    pub(crate) is_last: bool,
}

#[derive(Deserialize)]
struct Emitted {
    /// JSON, like `metadata`.
    data: String,
    metadata: String,
    headers: BTreeMap<String, String>,
    /// `None` means all next steps.
    targets: Option<Vec<String>>,
    /// Whether this is the step's own message, whose attachments the runner does not get.
    #[serde(default)]
    is_own: bool,
}

#[derive(Deserialize)]
struct Error {
    code: String,
    message: String,
    fatal: bool,
}

impl Answer {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, TaskError> {
        serde_json::from_slice(bytes).map_err(|error| {
            TaskError::retryable(
                "COMPONENT_CRASHED",
                format!("the component has damaged its answer: {error}"),
            )
        })
    }

    /// Returns the result, and adds notes to the log.
    pub(crate) fn result(self, task: &TaskContext, log: &mut String) -> Result<Outcome, TaskError> {
        if let Some(Error {
            code,
            message,
            fatal,
        }) = self.error
        {
            return Err(TaskError {
                fatal,
                ..TaskError::retryable(code, message)
            });
        }
        if let Some(reason) = self.rebound {
            let pause = REBOUND_FIRST
                .saturating_mul(2_u32.saturating_pow(task.rebounds()))
                .min(REBOUND_MAX);
            log.push_str(&format!(
                "Tidemill: the step runs again after {pause:?}: {reason}\n"
            ));
            return Ok(Outcome::rebound(pause));
        }
        if self.messages.is_empty() && log.contains("ERROR") {
            log.push_str("Tidemill: the function has printed ERROR and emitted nothing; it may have hidden a failure\n");
        }
        let mut outcome = Outcome::none();
        // Only one message gets them, whatever the component claims.
        let mut own = Some(task.message());
        for emitted in self.messages {
            let has_metadata = emitted.metadata != "{}";
            let mut message = Message {
                data: emitted.data.into(),
                metadata: if has_metadata {
                    emitted.metadata.into()
                } else {
                    Default::default()
                },
                headers: emitted.headers.into_iter().collect(),
                ..Message::default()
            };
            if let Some(own) = own.take_if(|_| emitted.is_own) {
                message.attachments = own.attachments;
            }
            outcome = match emitted.targets {
                Some(targets) => outcome.and_message_to(targets, message),
                None => outcome.and_message(message),
            };
        }
        let Some(state) = self.state else {
            return Ok(outcome);
        };
        // Parsed JSON can need fifty times the memory of its text.
        if state.len() > NODE_STATE_BYTES_MAX {
            let bytes = state.len();
            let text = format!(
                "the snapshot has {bytes} bytes, but at most {NODE_STATE_BYTES_MAX} are allowed"
            );
            return Err(TaskError::fatal("COMPONENT_LIMIT", text));
        }
        let state = serde_json::from_str(&state);
        let state = state
            .map_err(|error| TaskError::fatal("NOT_JSON", format!("the snapshot: {error}")))?;
        Ok(outcome.set_state(&state))
    }
}
