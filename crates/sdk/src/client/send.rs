//! Sends a request until a node answers it. All calls share this retry rule.
//!
//! A change is retried only with its original request id, and only if the server did not take it, its outcome is
//! unknown, or no response came. The client always reports an unknown outcome as unknown.

use std::{
    any::Any,
    collections::HashMap,
    future::Future,
    sync::{MutexGuard, PoisonError},
    time::Duration,
};

use tidemill_api::Method;
use tidemill_proto::{
    LEADER_HEADER,
    v1::{
        AddMemberRequest, DeployFlowRequest, MoveReplicaRequest, PollTasksRequest, PushCodeRequest,
        RemoveMemberRequest, SetReplicasRequest, StartExecutionRequest, StartFlowRequest,
        StopFlowRequest, TestConnectionRequest, WaitExecutionRequest,
    },
};
use tidemill_types::environment;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Request, Response, Status};

use super::{Client, ClientBuilder, Shared};
use crate::{
    backoff::Backoff,
    error::{ClientError, ErrorKind, Reached, read_status, read_status_of_write},
    limits::{
        ANSWER_BYTES_MAX, ATTEMPT_TIMEOUT, CODE_PUSH_TIMEOUT, CONNECTION_TEST_TIMEOUT,
        FLOW_SWITCH_TIMEOUT, LEADERS_KEPT_MAX, LONG_POLL_SLACK, MEMBER_REMOVAL_ATTEMPT_TIMEOUT,
        MEMBER_REMOVAL_TIMEOUT,
    },
    nodes::{Channel, Node},
    request_id,
};

/// How long the server waits in one `WaitExecution` if the request has a timeout of 0.
const WAIT_DEFAULT_MS: u32 = 30_000;

impl Client {
    /// Sends a request and returns its answer. The type of the request selects the method:
    ///
    /// ```no_run
    /// # use tidemill_sdk::{Client, ClientError, api::PublishFlowRequest};
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// let request = PublishFlowRequest { flow: "orders".into(), ..Default::default() };
    /// let published = client.send(request).await?.version;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If a change has no request id, the client creates one. The client retries for you, for as long as
    /// [`ClientBuilder::timeout`] allows. To start executions, [`Client::start_execution`] is cheaper.
    ///
    /// # Errors
    /// [`ClientError`]; [`ErrorKind::Invalid`] lists every problem in the request.
    pub async fn send<M: Method>(&self, request: M) -> Result<M::Answer, ClientError> {
        self.call(request, |node, request| {
            unary(node.channel, Request::new(request))
        })
        .await
    }

    /// Same as [`Self::send`], but `attempt` decides how to send the request to a node.
    pub(super) async fn call<M, F, Fut>(
        &self,
        mut request: M,
        attempt: F,
    ) -> Result<M::Answer, ClientError>
    where
        M: Method,
        F: Fn(Node, M) -> Fut,
        Fut: Future<Output = Result<Response<M::Answer>, Status>>,
    {
        set_environment(&mut request, &self.shared.options.environment);
        let mut is_repeatable = !M::IS_WRITE;
        if let Some(id) = request.request_id_mut() {
            request_id::ensure(id);
            is_repeatable = true;
        }
        let answer = self.until_answered(&request, is_repeatable, attempt).await;
        answer.map_err(|error| ClientError {
            request_id: request.request_id_mut().cloned().unwrap_or_default(),
            ..error
        })
    }

    async fn until_answered<M, F, Fut>(
        &self,
        request: &M,
        is_repeatable: bool,
        attempt: F,
    ) -> Result<M::Answer, ClientError>
    where
        M: Method,
        F: Fn(Node, M) -> Fut,
        Fut: Future<Output = Result<Response<M::Answer>, Status>>,
    {
        let shared = &*self.shared;
        let flow = flow_of(request);
        let (attempt_timeout, call_timeout) = timeouts(&shared.options, request);
        let deadline = Instant::now() + call_timeout;
        // A slow method has its extra time only for a node that works on it. Failures are repeated no longer than usual.
        let mut failing_since = None;
        let mut retries = Retries::new(self);
        // If an attempt may have succeeded, a later rejection does not prove that nothing happened.
        let mut perhaps_done = false;
        // Number of failed connections since the last pause.
        let mut unreachable_in_a_row = 0;
        // The last error that came from a node, and the number of failed connections before it.
        let mut answered: Option<(ClientError, usize)> = None;
        // The errors of the nodes whose last connection has failed, by their addresses.
        let mut unreachable: HashMap<String, ClientError> = HashMap::new();
        loop {
            let node = shared.leader(flow);
            let node = node.unwrap_or_else(|| shared.nodes.current());
            let answer = attempt(node.clone(), request.clone());
            let begun = Instant::now();
            let until = deadline.min(begun + attempt_timeout);
            let (reached, error) = match timeout_at(until, answer).await {
                Ok(Ok(response)) => {
                    if unreachable_in_a_row > 0 || perhaps_done {
                        self.refresh_members_soon();
                    }
                    shared.note_leader(flow, &response);
                    return Ok(response.into_inner());
                }
                Ok(Err(status)) if M::IS_WRITE => read_status_of_write(&status, &node.address),
                Ok(Err(status)) => read_status(&status, &node.address),
                Err(_) => (Reached::Perhaps, timed_out(M::RPC, &node.address)),
            };
            perhaps_done |= reached == Reached::Perhaps || error.kind == ErrorKind::Unknown;
            let Some(pause) = retries.pause_after(&error) else {
                let is_unsettled = perhaps_done && !settles(reached, &error);
                return Err(outcome(error, M::IS_WRITE, is_unsettled));
            };
            if perhaps_done && !is_repeatable {
                return Err(outcome(error, M::IS_WRITE, true));
            }
            shared.nodes.leave(&node.address);
            shared.forget_leader(flow);
            // A failed connection costs little: try the next node at once, and pause only after all nodes have failed.
            let pause = if reached == Reached::NotSent {
                unreachable_in_a_row += 1;
                if unreachable_in_a_row % shared.nodes.len() == 0 {
                    pause
                } else {
                    Duration::ZERO
                }
            } else {
                pause
            };
            unreachable.remove(&error.endpoint);
            if was_worked_on(request, reached, begun.elapsed()) {
                failing_since = None;
            }
            let since = *failing_since.get_or_insert_with(Instant::now);
            if Instant::now() + pause >= deadline.min(since + shared.options.call_timeout) {
                let error = match answered {
                    // A node has just said why it cannot do this. That helps more than the address of one that is down.
                    Some((said, before))
                        if reached != Reached::Answered
                            && unreachable_in_a_row - before < shared.nodes.len() =>
                    {
                        said
                    }
                    _ if reached == Reached::NotSent => {
                        let errors = unreachable.into_values().chain([error]);
                        ClientError::most_telling(errors).expect("the last attempt has an error")
                    }
                    _ => error,
                };
                return Err(outcome(error, M::IS_WRITE, perhaps_done));
            }
            tracing::debug!(rpc = M::RPC, endpoint = %node.address, error = %error, "retrying call");
            match reached {
                Reached::Answered => answered = Some((error, unreachable_in_a_row)),
                Reached::Perhaps => answered = None,
                Reached::NotSent => {
                    unreachable.insert(error.endpoint.clone(), error);
                }
            }
            sleep(pause).await;
        }
    }
}

/// Sends a request to one node, once.
pub(super) async fn unary<M: Method>(
    channel: Channel,
    request: Request<M>,
) -> Result<Response<M::Answer>, Status> {
    tidemill_proto::unary::send(channel, request, ANSWER_BYTES_MAX).await
}

/// Puts the client's environment into a request that names none.
fn set_environment(request: &mut impl Method, name: &str) {
    if name.is_empty() {
        return;
    }
    for flow in request.flows_mut() {
        *flow = environment::flow_by_default(flow, name);
    }
    if let Some(given) = request.environment_mut().filter(|given| given.is_empty()) {
        name.clone_into(given);
    }
}

/// Returns the flow whose leader should get the request. Empty if any node can answer.
fn flow_of(request: &dyn Any) -> &str {
    request
        .downcast_ref::<StartExecutionRequest>()
        .map_or("", |start| &start.flow)
}

/// Returns the time for one attempt and the time for the whole call. The server answers some methods late on purpose.
fn timeouts(options: &ClientBuilder, request: &dyn Any) -> (Duration, Duration) {
    let (attempt, call) = (options.attempt_timeout, options.call_timeout);
    let waiting = |ms: u32| {
        let attempt = Duration::from_millis(ms.into()) + LONG_POLL_SLACK;
        (attempt, attempt + call)
    };
    if let Some(start) = request.downcast_ref::<StartExecutionRequest>() {
        match start.wait_ms {
            0 => (attempt, call),
            ms => waiting(ms),
        }
    } else if let Some(wait) = request.downcast_ref::<WaitExecutionRequest>() {
        match wait.timeout_ms {
            0 => waiting(WAIT_DEFAULT_MS),
            ms => waiting(ms),
        }
    } else if let Some(poll) = request.downcast_ref::<PollTasksRequest>() {
        waiting(poll.wait_ms)
    } else if request.is::<StartFlowRequest>()
        || request.is::<DeployFlowRequest>()
        || request.is::<StopFlowRequest>()
    {
        (FLOW_SWITCH_TIMEOUT, call.max(FLOW_SWITCH_TIMEOUT))
    } else if request.is::<PushCodeRequest>() {
        (CODE_PUSH_TIMEOUT, call.max(CODE_PUSH_TIMEOUT))
    } else if request.is::<TestConnectionRequest>() {
        (CONNECTION_TEST_TIMEOUT, call.max(CONNECTION_TEST_TIMEOUT))
    } else if request.is::<AddMemberRequest>()
        || request.is::<SetReplicasRequest>()
        || request.is::<MoveReplicaRequest>()
    {
        (call, call)
    } else if request.is::<RemoveMemberRequest>() {
        (
            call.max(MEMBER_REMOVAL_ATTEMPT_TIMEOUT),
            call.max(MEMBER_REMOVAL_TIMEOUT),
        )
    } else {
        (attempt, call)
    }
}

/// Returns whether a node has worked on the request during a failed attempt that took this long.
fn was_worked_on(request: &dyn Any, reached: Reached, took: Duration) -> bool {
    match reached {
        Reached::NotSent => false,
        // The server expects the client to repeat a removal until the node has left.
        Reached::Answered if request.is::<RemoveMemberRequest>() => true,
        // The probes end the connection to a stopped node in less than this time.
        Reached::Answered | Reached::Perhaps => took >= ATTEMPT_TIMEOUT,
    }
}

/// Decides whether and when one call or stream is retried.
pub(super) struct Retries<'a> {
    client: &'a Client,
    backoff: Backoff,
    has_read_token: bool,
}

impl<'a> Retries<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self {
            client,
            backoff: Backoff::default(),
            has_read_token: false,
        }
    }

    /// Returns the pause before the next attempt, or `None` if the request must not be repeated.
    pub(super) fn pause_after(&mut self, error: &ClientError) -> Option<Duration> {
        let pause = match &error.kind {
            // The token's file may have a new token. Try once with it.
            ErrorKind::NotSignedIn => {
                let is_first = !std::mem::replace(&mut self.has_read_token, true);
                return (is_first && self.client.read_token_again()).then_some(Duration::ZERO);
            }
            ErrorKind::Unavailable | ErrorKind::Unknown | ErrorKind::Unreachable => {
                Some(self.backoff.next())
            }
            // Without a retry time from the server, the request exceeds a fixed limit and not a temporary load.
            ErrorKind::Overloaded { retry_after } => {
                retry_after.map(|after| after.max(self.backoff.next()))
            }
            ErrorKind::Invalid { .. }
            | ErrorKind::Rejected
            | ErrorKind::NotAllowed
            | ErrorKind::NotFound
            | ErrorKind::Broken => None,
        };
        pause.filter(|_| self.client.shared.options.retry)
    }
}

/// Whether this response also tells the outcome of earlier attempts. The server looks the request id up first, but only
/// for callers who may send the request and still see its flow.
fn settles(reached: Reached, error: &ClientError) -> bool {
    let has_looked = matches!(error.kind, ErrorKind::Invalid { .. } | ErrorKind::Rejected);
    // A proxy without a route answers so.
    reached == Reached::Answered && has_looked && error.code != "UNIMPLEMENTED"
}

pub(super) fn timed_out(rpc: &str, endpoint: &str) -> ClientError {
    ClientError {
        kind: ErrorKind::Unknown,
        code: "DEADLINE_EXCEEDED".to_owned(),
        message: format!("{endpoint} did not answer {rpc} in time"),
        request_id: String::new(),
        endpoint: endpoint.to_owned(),
    }
}

/// Returns the caller's error: the last attempt's, unless an earlier attempt may have succeeded.
pub(super) fn outcome(mut error: ClientError, is_write: bool, perhaps_done: bool) -> ClientError {
    if !is_write && error.kind == ErrorKind::Unknown {
        // A read cannot change anything; what counts is that no node responded.
        error.kind = ErrorKind::Unreachable;
    } else if is_write && perhaps_done && error.kind != ErrorKind::Unknown {
        error.message = format!(
            "the outcome is unknown: one attempt got no response, and a later one failed: {}",
            error.message
        );
        error.kind = ErrorKind::Unknown;
    }
    error
}

impl Shared {
    /// Returns the node that led the flow at the last response.
    fn leader(&self, flow: &str) -> Option<Node> {
        if flow.is_empty() {
            return None;
        }
        self.nodes.at(self.leaders().get(flow)?)
    }

    /// Remembers the leader that a response names.
    fn note_leader<R>(&self, flow: &str, response: &Response<R>) {
        let Some(leader) = response.metadata().get(LEADER_HEADER) else {
            return;
        };
        // Without discovery, the members' addresses may not be usable from here.
        if flow.is_empty() || !self.options.discover {
            return;
        }
        let address = leader.to_str().ok();
        let Some(address) = address.and_then(|text| self.nodes.normalise(text).ok()) else {
            return;
        };
        let mut leaders = self.leaders();
        if leaders.len() >= LEADERS_KEPT_MAX {
            leaders.clear();
        }
        leaders.insert(flow.to_owned(), address);
    }

    fn forget_leader(&self, flow: &str) {
        if !flow.is_empty() {
            self.leaders().remove(flow);
        }
    }

    fn leaders(&self) -> MutexGuard<'_, HashMap<String, String>> {
        // Every change leaves the map consistent, so a panic in another thread does no harm.
        self.leaders.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::{DeleteExecutionsRequest, Hello};
    use tonic::Code;
    use tonic_types::StatusExt as _;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Sends a request to a node that accepts it after `outage`. Until then, each attempt fails after `attempt`.
    async fn send_during_outage<M: Method>(
        request: M,
        failure: Status,
        attempt: Duration,
        outage: Duration,
    ) -> Result<(), ClientError> {
        let client = Client::builder(["http://127.0.0.1:1".to_owned()]);
        let client = client.discover(false).timeout(TIMEOUT).lazy().unwrap();
        let back_at = Instant::now() + outage;
        let answer = client.call(request, |_, _| {
            let failure = failure.clone();
            async move {
                if Instant::now() >= back_at {
                    return Ok(Response::new(M::Answer::default()));
                }
                sleep(attempt).await;
                Err(failure)
            }
        });
        answer.await.map(|_| ())
    }

    fn lost() -> Status {
        Status::unknown("transport error")
    }

    #[tokio::test(start_paused = true)]
    async fn slow_methods_repeat_failures_only_until_the_timeout() {
        let (at_once, outage) = (Duration::ZERO, TIMEOUT * 2);
        for failure in [lost(), Status::unavailable("no leader")] {
            let push = PushCodeRequest::default();
            let pushed = send_during_outage(push, failure.clone(), at_once, outage).await;
            assert_eq!(pushed.unwrap_err().kind, ErrorKind::Unknown);
            let start = StartFlowRequest::default();
            let started = send_during_outage(start, failure.clone(), at_once, outage).await;
            assert_eq!(started.unwrap_err().kind, ErrorKind::Unknown);
            let wait = WaitExecutionRequest::default();
            let waited = send_during_outage(wait, failure, at_once, outage).await;
            assert!(waited.is_err());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn push_outlasts_the_timeout_while_nodes_work_on_it() {
        let installing = Duration::from_secs(60);
        let push = PushCodeRequest::default();
        let pushed = send_during_outage(push, lost(), installing, installing * 3).await;
        pushed.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn removal_outlasts_the_timeout_only_while_a_node_answers() {
        let details = tonic_types::ErrorDetails::with_error_info(
            "TM0201",
            "tidemill",
            HashMap::<String, String>::new(),
        );
        let not_yet = Status::with_error_details(Code::Unavailable, "not yet", details);
        for (failure, is_removed) in [(not_yet, true), (lost(), false)] {
            let removal = RemoveMemberRequest::default();
            let removed = send_during_outage(removal, failure, Duration::ZERO, TIMEOUT * 2).await;
            assert_eq!(removed.is_ok(), is_removed);
        }
    }

    #[test]
    fn environment_applies_to_the_flow_whose_signals_are_dropped() {
        let mut request = DeleteExecutionsRequest {
            kept_signals_of: "orders".to_owned(),
            ..DeleteExecutionsRequest::default()
        };
        set_environment(&mut request, "staging");
        assert_eq!(request.kept_signals_of, "orders@staging");
        assert_eq!(request.flow, "");
    }

    #[test]
    fn environment_applies_to_a_poll_for_tasks() {
        let mut request = PollTasksRequest {
            hello: Some(Hello::default()),
            ..PollTasksRequest::default()
        };
        set_environment(&mut request, "staging");
        assert_eq!(request.hello.unwrap().environment, "staging");
    }
}
