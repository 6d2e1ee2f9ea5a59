//! The input of a handler.

use std::{
    fmt,
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use serde::de::DeserializeOwned;
use serde_json::Value;
use tidemill_proto::v1::{Completion, Message, Task, TaskCredentials, TraceContext};
use tidemill_types::text::truncate;

use super::{
    Outcome, TaskError,
    durable::{Durable, current_key},
    lease::Lease,
    outcome::completion,
    secrets::Secrets,
};
use crate::{
    Client,
    limits::{LOG_BYTES_MAX, PROGRESS_BYTES_MAX},
    message::{MessageJson as _, parse},
};

/// Longer fields stay text until the handler asks for them. Parsed, they can need 80 times as much memory.
const SHORT_FIELDS_BYTES: usize = 4 * 1024;

/// The latest progress text of a task that was not sent yet. Only the latest one counts.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress(Arc<Mutex<Option<String>>>);

impl Progress {
    pub(super) fn take(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    fn put(&self, text: String) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(text);
    }
}

/// The text that a handler has logged. The worker sends it with the completion.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    text: Arc<Mutex<String>>,
    secrets: Secrets,
}

impl Log {
    pub(super) fn of(task: &Task) -> Self {
        Self {
            text: Arc::default(),
            secrets: Secrets::of(task),
        }
    }

    /// Returns the completion of the task, with this log and without secrets in its error.
    pub(super) fn complete(
        &self,
        task_id: String,
        result: Result<Outcome, TaskError>,
    ) -> Completion {
        let result = result.map_err(|error| self.secrets.hide_in_error(error));
        Completion {
            log: self.take(),
            ..completion(task_id, result)
        }
    }

    fn take(&self) -> String {
        std::mem::take(&mut *self.text.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn add(&self, text: &str) {
        let mut log = self.text.lock().unwrap_or_else(PoisonError::into_inner);
        if !log.is_empty() && !log.ends_with('\n') {
            log.push('\n');
        }
        log.push_str(text);
        truncate(&mut log, LOG_BYTES_MAX);
    }
}

/// One task: one attempt of one step. Cheap to clone.
#[derive(Clone)]
pub struct TaskContext {
    task: Arc<Task>,
    fields: Arc<OnceLock<Value>>,
    progress: Progress,
    log: Log,
    pub(super) lease: Lease,
    pub(super) durable: Arc<Durable>,
}

/// Only identifies the task. `#[tracing::instrument]` logs the argument of a handler, and anyone who reads the callback URL
/// may be able to answer the step.
impl fmt::Debug for TaskContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskContext")
            .field("id", &self.task.id)
            .field("component", &self.task.component)
            .field("function", &self.task.function)
            .field("node", &self.task.node)
            .finish_non_exhaustive()
    }
}

/// Runs a handler without a worker, and returns the completion with its log. Use it in tests, or for tasks that arrive in
/// another way. The handler never loses its lease, nobody sees its progress, and its durable steps fail.
pub async fn run_handler<F>(task: Task, handler: impl FnOnce(TaskContext) -> F) -> Completion
where
    F: Future<Output = Result<Outcome, TaskError>>,
{
    let (id, log) = (task.id.clone(), Log::of(&task));
    let result = match TaskContext::new(
        task,
        Progress::default(),
        log.clone(),
        Lease::default(),
        None,
    ) {
        Ok(context) => handler(context).await,
        Err(error) => Err(error),
    };
    log.complete(id, result)
}

impl TaskContext {
    /// Fails if the node's fields are not JSON.
    pub(super) fn new(
        task: Task,
        progress: Progress,
        log: Log,
        lease: Lease,
        client: Option<Client>,
    ) -> Result<Self, TaskError> {
        let fields = parse_fields(&task)?;
        Ok(Self {
            fields: Arc::new(if task.fields.len() <= SHORT_FIELDS_BYTES {
                OnceLock::from(fields)
            } else {
                OnceLock::new()
            }),
            task: Arc::new(task),
            progress,
            log,
            lease,
            durable: Arc::new(Durable::new(client)),
        })
    }

    /// Returns the task as the server sent it.
    #[must_use]
    pub fn task(&self) -> &Task {
        &self.task
    }

    /// Returns the id of the task and its lease: `exe_…/step/attempt`.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.task.id
    }

    /// Returns the name of the component.
    #[must_use]
    pub fn component(&self) -> &str {
        &self.task.component
    }

    /// Returns the name of the function.
    #[must_use]
    pub fn function(&self) -> &str {
        &self.task.function
    }

    /// Returns the id of the flow's node.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.task.node
    }

    /// Returns the environment of the flow, such as `default` or `staging`.
    #[must_use]
    pub fn environment(&self) -> &str {
        tidemill_types::environment::shown(&self.task.environment)
    }

    /// Returns the input messages: one, or with `join: all` every message that arrived.
    #[must_use]
    pub fn messages(&self) -> &[Message] {
        &self.task.input
    }

    /// Returns the first input message, or an empty one if there is none.
    #[must_use]
    pub fn message(&self) -> Message {
        self.task.input.first().cloned().unwrap_or_default()
    }

    /// Returns the source node of each input message, with `join: all`.
    #[must_use]
    pub fn input_nodes(&self) -> &[String] {
        &self.task.input_nodes
    }

    /// Returns the data of the first input message.
    ///
    /// # Errors
    /// A fatal `INVALID_DATA` if the data does not match the type: a retry would not help.
    pub fn data<T: DeserializeOwned>(&self) -> Result<T, TaskError> {
        self.message().json().map_err(|error| {
            TaskError::fatal("INVALID_DATA", format!("the message's data: {error}"))
        })
    }

    /// Returns the node's `fields`, which are an object.
    #[must_use]
    pub fn fields(&self) -> &Value {
        // `new` has checked them.
        self.fields
            .get_or_init(|| parse_fields(&self.task).unwrap_or_default())
    }

    /// Returns the node's `fields` as a type.
    ///
    /// # Errors
    /// A fatal `INVALID_FIELDS` that describes the problem.
    pub fn fields_as<T: DeserializeOwned>(&self) -> Result<T, TaskError> {
        let fields = match self.fields.get() {
            Some(parsed) => T::deserialize(parsed),
            None => serde_json::from_value(parse_fields(&self.task)?),
        };
        fields.map_err(|error| {
            TaskError::fatal("INVALID_FIELDS", format!("the node's fields: {error}"))
        })
    }

    /// Returns the node's `nodeSettings`.
    ///
    /// # Errors
    /// A fatal `INVALID_SETTINGS` if they do not match the type.
    pub fn node_settings<T: DeserializeOwned>(&self) -> Result<T, TaskError> {
        parse(&self.task.node_settings).map_err(|error| {
            TaskError::fatal("INVALID_SETTINGS", format!("the node's settings: {error}"))
        })
    }

    /// Returns the node's state, which survives executions. It is `null` at first. Set it with
    /// [`Outcome::set_state`](super::Outcome::set_state).
    ///
    /// # Errors
    /// A fatal `INVALID_STATE` if the state does not match the type.
    pub fn node_state<T: DeserializeOwned>(&self) -> Result<T, TaskError> {
        parse(&self.task.node_state).map_err(|error| {
            TaskError::fatal("INVALID_STATE", format!("the node's state: {error}"))
        })
    }

    /// Returns the number of the attempt, starting at 1.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.task.attempt
    }

    /// Returns how often the step has asked to run again later.
    #[must_use]
    pub fn rebounds(&self) -> u32 {
        self.task.rebounds
    }

    /// Returns a key that is the same for every attempt of the step. Pass it to external systems, so that they can
    /// detect repeated requests. Inside a [durable step](Self::step), it is the key of that step. A spawned task is not
    /// inside the step, so pass the key to it.
    #[must_use]
    pub fn idempotency_key(&self) -> String {
        current_key(&self.task.idempotency_key)
    }

    /// Returns whether an earlier attempt has ended without a result, because its worker died or was silent for too long,
    /// or with a result that the flow could not use. It may have done its work. If the external system cannot detect a repeated request, look there first.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        self.task.may_have_run
    }

    /// Returns the address at which the step takes its answer, if the node has `waitFor`. Pass it on and succeed: the step
    /// then waits. All attempts get the same address. It may be enough to answer, so do not log it.
    #[must_use]
    pub fn callback_url(&self) -> Option<&str> {
        Some(self.task.callback_url.as_str()).filter(|url| !url.is_empty())
    }

    /// Returns what a call with the node's connection needs, such as the base URL and the header `authorization`. Returns
    /// `None` if the node names no connection. Do not store the values: each attempt gets the current ones.
    #[must_use]
    pub fn credentials(&self) -> Option<&TaskCredentials> {
        self.task.credentials.as_ref()
    }

    /// Returns the nodes to which the step can send messages.
    #[must_use]
    pub fn targets(&self) -> &[String] {
        &self.task.targets
    }

    /// Returns the trace context of the execution's caller.
    #[must_use]
    pub fn trace(&self) -> TraceContext {
        self.task.trace.clone().unwrap_or_default()
    }

    /// Shows a progress text with the step. Only the latest text counts; it is sent within a fraction of a second.
    pub fn progress(&self, text: impl Into<String>) {
        let mut text = self.log.secrets.hide(text.into());
        truncate(&mut text, PROGRESS_BYTES_MAX);
        self.progress.put(text);
    }

    /// Adds a text to the log of this attempt, on a new line. People see the log with the step, whether the attempt succeeds
    /// or fails. It has at most 256 KiB; the rest is cut off. Only the secrets of the node's connection are hidden.
    pub fn log(&self, text: impl Into<String>) {
        self.log.add(&self.log.secrets.hide(text.into()));
    }

    /// Completes when the lease is lost. Another worker may then run the step and this handler's result has no effect,
    /// so the handler should stop. A worker without a connection assumes this when the time of the lease is over, unless it
    /// was told to [keep running](super::WorkerBuilder::keep_running).
    pub async fn lease_lost(&self) {
        self.lease.lost().await;
    }

    /// Returns whether the lease is lost. Once this has returned true, the handler's result has no effect.
    #[must_use]
    pub fn is_lease_lost(&self) -> bool {
        self.lease.notice_loss()
    }
}

fn parse_fields(task: &Task) -> Result<Value, TaskError> {
    match parse::<Value>(&task.fields) {
        Ok(Value::Null) => Ok(Value::Object(serde_json::Map::new())),
        Ok(fields) => Ok(fields),
        Err(error) => Err(TaskError::fatal(
            "INVALID_TASK",
            format!("the node's fields are not JSON: {error}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_text_of_a_log_begins_on_a_new_line() {
        let log = Log::default();
        for text in ["one", "two\n", "three"] {
            log.add(text);
        }
        assert_eq!(log.take(), "one\ntwo\nthree");
        log.add(&"x".repeat(LOG_BYTES_MAX));
        log.add("more");
        assert_eq!(log.take().len(), LOG_BYTES_MAX);
        assert_eq!(log.take(), "");
    }

    #[test]
    fn debug_output_does_not_contain_the_callback_url() {
        let task = Task {
            id: "exe_1/2/3".into(),
            callback_url: "https://a/secret".into(),
            ..Task::default()
        };
        let (progress, log, lease) = Default::default();
        let context = TaskContext::new(task, progress, log, lease, None);
        let shown = format!("{:?}", context.expect("a task without fields"));
        assert!(shown.contains("exe_1/2/3"), "{shown}");
        assert!(!shown.contains("secret"), "{shown}");
    }

    #[test]
    fn long_fields_stay_text_until_the_handler_asks_for_them() {
        let fields = serde_json::json!({"rows": vec![0; SHORT_FIELDS_BYTES]});
        let task = Task {
            fields: fields.to_string().into(),
            ..Task::default()
        };
        let context = TaskContext::new(
            task,
            Progress::default(),
            Log::default(),
            Lease::default(),
            None,
        );
        let context = context.expect("valid fields");
        assert_eq!(context.fields_as::<Value>().expect("any JSON"), fields);
        assert!(context.fields.get().is_none());
        assert_eq!(context.fields(), &fields);
    }
}
