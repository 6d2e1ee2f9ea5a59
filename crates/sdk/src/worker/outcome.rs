//! The result of a handler.

use std::{fmt, time::Duration};

use serde_json::Value;
use sha2::{Digest, Sha256};
use tidemill_proto::v1::{
    Completion, Message, OutputMessage, Rebound, StepError, Success, completion,
};
use tidemill_types::text::truncate;

use super::TaskContext;
use crate::{limits::ERROR_TEXT_BYTES_MAX, message::MessageJson as _};

/// The result of a task that did not fail.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome(Inner);

#[derive(Clone, Debug, PartialEq)]
enum Inner {
    Success(Success),
    Rebound(Rebound),
}

impl Outcome {
    /// The task is done and sends no message: this path of the flow ends here.
    #[must_use]
    pub fn none() -> Self {
        Self(Inner::Success(Success::default()))
    }

    /// The task is done and sends one message with this data to every target whose condition is true.
    #[must_use]
    pub fn json(data: Value) -> Self {
        Self::none().and_json(data)
    }

    /// The task is done and sends one message.
    #[must_use]
    pub fn message(message: Message) -> Self {
        Self::none().and_message(message)
    }

    /// The task is not done: run the step again from its beginning after this time (at most 30 days).
    #[must_use]
    pub fn rebound(after: Duration) -> Self {
        Self::sleep("", after)
    }

    /// Like [`Self::rebound`], but the server also stores a checkpoint with this name. It is for hosts of other languages:
    /// handlers call [`TaskContext::sleep`].
    #[must_use]
    pub fn sleep(name: impl Into<String>, duration: Duration) -> Self {
        Self(Inner::Rebound(Rebound {
            after_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
            checkpoint: name.into(),
        }))
    }

    /// Adds a message with this data.
    #[must_use]
    pub fn and_json(self, data: Value) -> Self {
        self.and_message(Message::from_json(&data))
    }

    /// Adds a message.
    #[must_use]
    pub fn and_message(self, message: Message) -> Self {
        self.push(message, Some(Vec::new()))
    }

    /// Adds a message for only these targets of the task. A message without targets is not sent, but kept as the step's
    /// output.
    #[must_use]
    pub fn and_message_to<T: Into<String>>(
        self,
        targets: impl IntoIterator<Item = T>,
        message: Message,
    ) -> Self {
        let targets: Vec<String> = targets.into_iter().map(Into::into).collect();
        self.push(message, Some(targets).filter(|targets| !targets.is_empty()))
    }

    /// Sets the node's state (at most 256 KiB). The state is committed together with the completion.
    #[must_use]
    pub fn set_state(mut self, state: &Value) -> Self {
        if let Inner::Success(success) = &mut self.0 {
            success.node_state = Some(state.to_string().into());
        }
        self
    }

    /// Sets the node's state like [`Self::set_state`], but only if it is still the state that the task has received.
    /// Otherwise the outcome has no effect, and the step runs again with the new state. Use this for states that several
    /// steps change at the same time. The server counts each further run as a rebound, and allows 20 in a row.
    #[must_use]
    pub fn set_state_if_unchanged(self, state: &Value, task: &TaskContext) -> Self {
        let mut outcome = self.set_state(state);
        if let Inner::Success(success) = &mut outcome.0 {
            let revision = Sha256::digest(&task.task().node_state);
            success.node_state_revision = revision.to_vec().into();
        }
        outcome
    }

    fn push(mut self, message: Message, targets: Option<Vec<String>>) -> Self {
        // A rebound sends no messages: the step sends them when it runs again.
        if let Inner::Success(success) = &mut self.0 {
            success.messages.push(OutputMessage {
                message: Some(message),
                no_target: targets.is_none(),
                targets: targets.unwrap_or_default(),
            });
        }
        self
    }
}

/// For hosts of other languages, which pass JSON on without parsing it. A [`Value`] would round large numbers.
impl From<Success> for Outcome {
    fn from(success: Success) -> Self {
        Self(Inner::Success(success))
    }
}

/// Why a task failed.
///
/// The `?` operator converts any error into a retryable one with the code `HANDLER_ERROR`. This is why `TaskError` does
/// not implement [`std::error::Error`].
#[derive(Clone, Debug, PartialEq)]
pub struct TaskError {
    /// Stable name, such as `NO_SUCH_ACCOUNT`.
    pub code: String,
    /// Description for people.
    pub message: String,
    /// Details for programs.
    pub details: Option<Box<Value>>,
    /// Whether the failure is final: the step is not retried, even if the node's retry policy allows it.
    pub fatal: bool,
}

impl TaskError {
    /// Creates an error that a retry may solve.
    #[must_use]
    pub fn retryable(code: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
            details: None,
            fatal: false,
        }
    }

    /// Creates an error that a retry cannot solve.
    #[must_use]
    pub fn fatal(code: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            fatal: true,
            ..Self::retryable(code, message)
        }
    }

    /// Adds details for programs.
    #[must_use]
    pub fn with_details(mut self, details: Value) -> Self {
        self.details = Some(Box::new(details));
        self
    }
}

impl fmt::Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)
    }
}

impl<E: std::error::Error> From<E> for TaskError {
    fn from(error: E) -> Self {
        Self::retryable("HANDLER_ERROR", error.to_string())
    }
}

/// Converts a handler's result into a completion.
pub(super) fn completion(task_id: String, result: Result<Outcome, TaskError>) -> Completion {
    let outcome = match result {
        Ok(Outcome(Inner::Success(success))) => completion::Outcome::Success(success),
        Ok(Outcome(Inner::Rebound(rebound))) => completion::Outcome::Rebound(rebound),
        Err(mut error) => {
            truncate(&mut error.code, ERROR_TEXT_BYTES_MAX);
            truncate(&mut error.message, ERROR_TEXT_BYTES_MAX);
            completion::Outcome::Error(StepError {
                code: error.code,
                message: error.message,
                details: error
                    .details
                    .map(|details| details.to_string().into())
                    .unwrap_or_default(),
                fatal: error.fatal,
            })
        }
    };
    Completion {
        task_id,
        outcome: Some(outcome),
        ..Completion::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tidemill_proto::v1::Task;

    use super::*;
    use crate::worker::task::{Log, Progress};

    #[test]
    fn messages_carry_their_targets() {
        let outcome = Outcome::json(json!(1))
            .and_message_to(["a"], Message::from_json(&json!(2)))
            .and_message_to(Vec::<String>::new(), Message::from_json(&json!(3)))
            .set_state(&json!({"n": 3}));
        let completion = completion("t".to_owned(), Ok(outcome));
        let Some(completion::Outcome::Success(success)) = completion.outcome else {
            panic!("a success");
        };
        let sent: Vec<_> = success
            .messages
            .iter()
            .map(|m| (m.targets.len(), m.no_target))
            .collect();
        assert_eq!(sent, [(0, false), (1, false), (0, true)]);
        assert_eq!(success.node_state.unwrap(), r#"{"n":3}"#.as_bytes());
    }

    #[test]
    fn state_can_depend_on_the_one_that_the_task_has_received() {
        let task = Task {
            node_state: "7".into(),
            ..Task::default()
        };
        let task = TaskContext::new(
            task,
            Progress::default(),
            Log::default(),
            Default::default(),
            None,
        );
        let task = task.expect("a task without fields");
        let outcome = Outcome::none().set_state_if_unchanged(&json!(8), &task);
        let Outcome(Inner::Success(success)) = outcome else {
            panic!("{outcome:?}");
        };
        assert_eq!(success.node_state.unwrap(), "8");
        assert_eq!(success.node_state_revision, Sha256::digest("7")[..]);
    }

    #[test]
    fn any_error_becomes_a_retryable_one() {
        fn fails() -> Result<Outcome, TaskError> {
            let number: u32 = "x".parse()?;
            Ok(Outcome::json(json!(number)))
        }
        let error = fails().unwrap_err();
        assert_eq!((error.code.as_str(), error.fatal), ("HANDLER_ERROR", false));
        let huge = TaskError::fatal("C", "x".repeat(1_000_000));
        let Some(completion::Outcome::Error(sent)) = completion("t".to_owned(), Err(huge)).outcome
        else {
            panic!("an error");
        };
        assert_eq!(sent.message.len(), ERROR_TEXT_BYTES_MAX);
    }
}
