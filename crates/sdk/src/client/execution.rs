//! Starts, waits for and watches executions.

use std::time::Duration;

use serde_json::Value;
use tidemill_proto::v1::{
    ExecutionState, Message, StartExecutionRequest, StartExecutionResponse, TraceContext,
    WaitExecutionRequest, WaitExecutionResponse, WatchExecutionRequest, WatchExecutionResponse,
    execution_service_client::ExecutionServiceClient,
};
use tonic::{Extensions, Request, metadata::MetadataMap};

use super::{Client, send::unary, stream::Resuming};
use crate::{
    error::{ClientError, ErrorKind},
    limits::{ANSWER_BYTES_MAX, TIMEOUT_MAX},
    message::MessageJson as _,
    nodes::Channel,
};

/// Length of one poll of [`Client::wait`]: short enough to notice a lost node, long enough to be cheap.
const WAIT_POLL: Duration = Duration::from_secs(20);

/// Converts a wait time for requests. At least 1 ms, because 0 has another meaning there.
fn wait_ms(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX).max(1)
}

/// Creates the client of the streams. Single requests use [`Client::send`].
pub(super) fn service(channel: Channel) -> ExecutionServiceClient<Channel> {
    ExecutionServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}

impl Client {
    /// Starts an execution of an active flow.
    ///
    /// Clones of one client send small starts together in one message. One client for many callers is therefore cheaper
    /// than a client for each.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn start_execution(
        &self,
        request: StartExecutionRequest,
    ) -> Result<StartExecutionResponse, ClientError> {
        self.call(request, |node, request| async move {
            node.starts.start(node.channel, request).await
        })
        .await
    }

    /// Same as [`Client::start_execution`], but within a trace: the caller's, or that of a task (`task.trace()`). The
    /// spans of the engine and the workers become children of this trace.
    ///
    /// # Errors
    /// See [`Client::start_execution`]. [`ErrorKind::Invalid`], without a call, if the trace
    /// context is not valid as a header.
    pub async fn start_execution_in(
        &self,
        trace: &TraceContext,
        request: StartExecutionRequest,
    ) -> Result<StartExecutionResponse, ClientError> {
        let mut headers = MetadataMap::new();
        for (name, text) in [
            ("traceparent", &trace.traceparent),
            ("tracestate", &trace.tracestate),
        ] {
            if !text.is_empty() {
                let value = text.parse().map_err(|_| {
                    ClientError::invalid(name, format!("{name}: must be visible ASCII characters"))
                })?;
                headers.insert(name, value);
            }
        }
        self.call(request, |node, request| {
            let request = Request::from_parts(headers.clone(), Extensions::default(), request);
            unary(node.channel, request)
        })
        .await
    }

    /// Same as [`Client::start_execution`], with only the flow's id or name and the message's data.
    ///
    /// # Errors
    /// See [`Client::start_execution`].
    pub async fn start(
        &self,
        flow: &str,
        data: &Value,
    ) -> Result<StartExecutionResponse, ClientError> {
        self.start_execution(StartExecutionRequest {
            flow: flow.to_owned(),
            message: Some(Message::from_json(data)),
            ..StartExecutionRequest::default()
        })
        .await
    }

    /// Starts an execution and waits for its end and its output, at most `at_most`. A short execution needs only one
    /// call. `ended` in the response tells whether the execution has ended.
    ///
    /// # Errors
    /// [`ClientError`]. If the wait fails after the start, the kind is [`ErrorKind::Unknown`], and the error has the
    /// request id of the start.
    pub async fn run(
        &self,
        request: StartExecutionRequest,
        at_most: Duration,
    ) -> Result<StartExecutionResponse, ClientError> {
        let begun = tokio::time::Instant::now();
        let mut ran = self
            .start_execution(StartExecutionRequest {
                wait_ms: wait_ms(at_most.min(WAIT_POLL)),
                with_output: true,
                ..request
            })
            .await?;
        if !ran.ended {
            let left = at_most.saturating_sub(begun.elapsed());
            // Boxed, because short executions do not need this large future.
            let waited = Box::pin(self.wait(&ran.execution_id, left)).await;
            // The wait's own error would say that nothing has happened, and the caller would start a second execution.
            let waited = waited.map_err(|error| ClientError {
                kind: ErrorKind::Unknown,
                message: format!(
                    "{} has started, but waiting for its end failed: {}",
                    ran.execution_id, error.message
                ),
                request_id: ran.request_id.clone(),
                ..error
            })?;
            ran.ended = waited.ended;
            ran.execution = waited.execution;
            ran.output = waited.output;
            ran.output_truncated = waited.output_truncated;
        }
        Ok(ran)
    }

    /// Waits for the end of an execution and its output, at most `at_most`. `ended` in the response tells whether the
    /// execution has ended.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn wait(
        &self,
        execution_id: &str,
        at_most: Duration,
    ) -> Result<WaitExecutionResponse, ClientError> {
        self.wait_for(execution_id, at_most, false).await
    }

    /// Does the same as [`wait`](Self::wait), but also returns when a `respond` step has replied.
    ///
    /// # Errors
    /// See [`wait`](Self::wait).
    pub async fn wait_for_reply(
        &self,
        execution_id: &str,
        at_most: Duration,
    ) -> Result<WaitExecutionResponse, ClientError> {
        self.wait_for(execution_id, at_most, true).await
    }

    async fn wait_for(
        &self,
        execution_id: &str,
        at_most: Duration,
        or_reply: bool,
    ) -> Result<WaitExecutionResponse, ClientError> {
        let deadline = tokio::time::Instant::now() + at_most.min(TIMEOUT_MAX);
        loop {
            let left = deadline.saturating_duration_since(tokio::time::Instant::now());
            let poll = left.min(WAIT_POLL);
            let answer = self
                .send(WaitExecutionRequest {
                    execution_id: execution_id.to_owned(),
                    timeout_ms: wait_ms(poll),
                    with_output: true,
                    or_reply,
                })
                .await?;
            if answer.ended || (or_reply && answer.reply.is_some()) || left <= poll {
                return Ok(answer);
            }
        }
    }

    /// Follows an execution: first its current state, then every change until it ends. If a node is lost, the client
    /// continues on another one, which sends only what has changed since. A step may come twice.
    #[must_use]
    pub fn watch_execution(&self, request: WatchExecutionRequest) -> ExecutionWatch {
        ExecutionWatch {
            client: self.clone(),
            request,
            stream: Resuming::new(),
            ended: false,
        }
    }
}

/// The changes of an execution.
#[derive(Debug)]
pub struct ExecutionWatch {
    client: Client,
    request: WatchExecutionRequest,
    stream: Resuming<WatchExecutionResponse>,
    ended: bool,
}

impl ExecutionWatch {
    /// Returns the next change, or `None` after the execution has ended.
    ///
    /// # Errors
    /// [`ClientError`] if no node continues the watch within the client's timeout.
    pub async fn next(&mut self) -> Result<Option<WatchExecutionResponse>, ClientError> {
        if self.ended {
            return Ok(None);
        }
        let request = self.request.clone();
        let change = self
            .stream
            .next(&self.client, "WatchExecution", |channel| {
                let request = request.clone();
                async move { service(channel).watch_execution(request).await }
            })
            .await?;
        let Some(change) = change else {
            self.ended = true;
            return Ok(None);
        };
        self.request.from_revision = change.known_revision;
        if let Some(execution) = &change.execution {
            // The steps of the last state may need several messages.
            self.ended = execution.state != ExecutionState::Running as i32
                && execution.state != ExecutionState::Unspecified as i32
                && change.known_revision >= execution.revision;
        }
        Ok(Some(change))
    }
}
