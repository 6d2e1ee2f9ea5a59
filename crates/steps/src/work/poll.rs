//! `PollTasks`: a worker session that lasts for one call.
//!
//! Before the call ends, it sets its limits back to 0 and sends a marker to the leaders. When a leader answers the
//! marker, all tasks that it has leased before have arrived. If the call ends before that answer, it asks the leader to
//! free the leases of all tasks that the worker does not get.
//!
//! If the call ends without an answer, because the client has gone or its token was revoked, the leaders free the leases at
//! once: nobody has seen these tasks.

use std::{collections::HashSet, sync::Arc, time::Duration};

use prost::Message as _;
use tidemill_leader::{
    checks::{CheckResult, invalid},
    turns::no_place,
};
use tidemill_proto::v1::{
    CompletionResult, CompletionStatus, PollTasksRequest, PollTasksResponse, WorkResponse,
};
use tidemill_types::{
    Scope,
    limits::{POLL_TASKS_BYTES_MAX, POLL_TASKS_MAX, POLL_WAIT_MS_MAX},
};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{
    credentials,
    environment::check_environment,
    hub::Hub,
    reported,
    session::partition_index,
    stream::{Connected, Reports, WorkerGateway, check_hello},
    window::OnWay,
};
use crate::Node;

/// Maximum time to wait for the answers to completions.
const RESULTS_WAIT: Duration = Duration::from_secs(8);
/// Maximum time to wait for the answer to a marker. If it takes longer, the partition has no leader, or a slow one.
const MARKER_WAIT: Duration = Duration::from_secs(2);

struct Poll<'a> {
    node: &'a Arc<Node>,
    hub: Arc<Hub>,
    connected: Connected,
    answer: PollTasksResponse,
    /// The tasks count as on their way until the call is answered.
    on_way: Vec<OnWay>,
    /// Number of turns whose leaders have not confirmed that they lease no more tasks.
    open_turns: usize,
    /// A stream to a leader has broken before it answered one of the latest markers.
    has_lost_marker: bool,
    /// Size of the credentials and settings in `answer`.
    added_bytes: u64,
    /// The account has had no memory for the credentials or settings of a task.
    lacks_memory: bool,
}

impl WorkerGateway {
    /// Answers `PollTasks`. `token` is the mark of the worker's token, or 0. Calls `forwarded` when the completions are on
    /// their way to the leaders.
    pub async fn poll(
        &self,
        scope: &Scope,
        token: u64,
        request: PollTasksRequest,
        forwarded: impl FnOnce(),
    ) -> Result<PollTasksResponse, Status> {
        let Self { node, hub } = self;
        let serves = request.hello.as_ref().map(|hello| hello.serves.clone());
        let serves = serves.unwrap_or_default();
        tokio::select! {
            biased;
            revoked = node.access.components_revoked(scope, &serves) => Err(revoked),
            answer = poll(hub, node, (scope, token), request, forwarded) => Ok(answer?),
        }
    }
}

async fn poll(
    hub: &Arc<Hub>,
    node: &Arc<Node>,
    worker: (&Scope, u64),
    mut request: PollTasksRequest,
    forwarded: impl FnOnce(),
) -> CheckResult<PollTasksResponse> {
    let bytes = request.encoded_len();
    reported::unshare_completions(&mut request.completions, bytes);
    let mut hello = request
        .hello
        .ok_or_else(|| invalid("hello", "must contain the functions that the worker serves"))?;
    check_hello(&hello)?;
    check_environment(node, worker.0, &hello.environment)?;
    // Calls of one client may overlap. Without an instance id, none of them ends the session of another.
    hello.instance.clear();
    hello.holds.clear();
    hello.confirms_deliveries = false;
    let reports = Reports::check(request.completions, request.renewals)?;
    for (field, value, max) in [
        ("max_tasks", request.max_tasks, POLL_TASKS_MAX),
        ("wait_ms", request.wait_ms, POLL_WAIT_MS_MAX),
    ] {
        if value > max {
            return Err(invalid(field, format!("must be at most {max}")));
        }
    }
    let mut poll = Poll {
        node,
        hub: Arc::clone(hub),
        connected: Connected::open(hub, worker, hello, POLL_TASKS_BYTES_MAX)?,
        answer: PollTasksResponse::default(),
        on_way: Vec::new(),
        open_turns: 0,
        has_lost_marker: false,
        added_bytes: 0,
        lacks_memory: false,
    };
    *poll.connected.has_delivered.get_mut() = false;
    // The answers to the reports stay in memory while the call waits for tasks.
    let _places = hub.hold_items(&poll.connected.session, reports.items())?;
    // Tasks of other partitions do not wait for an answer that cannot come.
    let (hopeless, unanswered): (HashSet<_>, _) = reports
        .completions
        .iter()
        .map(|(_, completion)| completion.task_id.clone())
        .partition(|task| {
            request.max_tasks > 0 && partition_index(task).is_some_and(|at| hub.is_left_out(at))
        });
    let mut renewed = reports.renewed_partitions(hub.partitions());
    renewed.retain(|partition| !hub.is_left_out(*partition));
    reports.forward(hub, &poll.connected.session).await;
    forwarded();
    let missing = poll.results(unanswered, RESULTS_WAIT).await;
    poll.answer
        .results
        .extend(
            missing
                .into_iter()
                .chain(hopeless)
                .map(|task_id| CompletionResult {
                    task_id,
                    status: CompletionStatus::Retry.into(),
                    message: "no answer in time".into(),
                }),
        );
    if request.max_tasks > 0 {
        let wait = Duration::from_millis(request.wait_ms.into());
        tokio::select! {
            () = poll.tasks(request.max_tasks, wait) => {}
            error = hub.cut_off.next() => {
                if poll.answer == PollTasksResponse::default() {
                    return Err(error);
                }
            }
            // The answers to completions must not get lost.
            () = node.shutdown.cancelled() => {}
        }
        if poll.lacks_memory && poll.answer == PollTasksResponse::default() {
            // After an empty answer, the client would ask again at once.
            return Err(no_place());
        }
        if poll.open_turns > 0 || poll.is_full() {
            hub.give_back_unsent(&poll.connected.session);
        }
    } else {
        // Leaders answer a renewal only if the lease is lost. A leader may answer the first marker before it has
        // handled the renewals that came with it. With the second one, that is rare, and the next renewal reports the loss.
        for _ in 0..2 {
            poll.wait_for_markers(&renewed).await;
        }
    }
    let delivered = &hub.metrics.worker_tasks_delivered;
    delivered.add(poll.answer.tasks.len() as u64);
    *poll.connected.has_delivered.get_mut() = true;
    Ok(poll.answer)
}

impl Poll<'_> {
    /// Returns true if the answer takes no further task. Leaders limit the rest of its size.
    fn is_full(&self) -> bool {
        self.lacks_memory || self.added_bytes >= POLL_TASKS_BYTES_MAX
    }

    async fn next_message(&mut self) -> Option<(WorkResponse, Vec<OnWay>)> {
        let session = &self.connected.session;
        if self.is_full() {
            // They are given back when the call ends.
            session.take_unsent();
        }
        let next = credentials::next_message(self.node, &self.hub, session).await?;
        self.added_bytes += next.added_bytes as u64;
        self.lacks_memory |= next.lacks_memory;
        Some((next.message, next.on_way))
    }

    /// Collects everything that has arrived, and waits for the given results. Returns the tasks whose results did not
    /// come in time.
    async fn results(&mut self, mut missing: HashSet<String>, wait: Duration) -> HashSet<String> {
        let deadline = Instant::now() + wait;
        loop {
            while let Some((news, on_way)) = self.next_message().await {
                self.on_way.extend(on_way);
                for result in news.results {
                    if !missing.remove(&result.task_id) {
                        continue;
                    }
                    // Answers to markers are not for the client.
                    if result.task_id.ends_with("/0") {
                        self.has_lost_marker |= result.status() == CompletionStatus::Retry;
                    } else {
                        self.answer.results.push(result);
                    }
                }
                self.answer.tasks.extend(news.tasks);
                self.answer.lost_leases.extend(news.lost_leases);
            }
            if missing.is_empty() {
                return missing;
            }
            let news = self.connected.session.news.notified();
            if timeout_at(deadline, news).await.is_err() {
                return missing;
            }
        }
    }

    /// Asks partitions for tasks until there is at least one. If `max_tasks` is smaller than the number of partitions,
    /// only some partitions are asked at a time. Otherwise there could be more tasks than `max_tasks`, and these could
    /// not be returned.
    async fn tasks(&mut self, max_tasks: u32, wait: Duration) {
        let credits = usize::try_from(max_tasks).unwrap_or(usize::MAX);
        let mut order: Vec<usize> = (0..self.hub.partitions()).collect();
        order.retain(|partition| !self.hub.is_left_out(*partition));
        let count = order.len();
        if count == 0 {
            return;
        }
        order.rotate_left(rand::random_range(0..count));
        let turns: Vec<&[usize]> = order.chunks(credits.min(count).max(1)).collect();
        let turns_left = u32::try_from(turns.len()).unwrap_or(u32::MAX);
        for partitions in turns {
            let deadline = Instant::now() + wait / turns_left;
            self.open_turns += 1;
            let session = &self.connected.session;
            self.hub
                .send_limits(session, session.fix_credits(partitions, max_tasks));
            // A leader sends its waiting tasks before it answers the marker. So they arrive even if the client wants to
            // wait only for a short time.
            self.wait_for_markers(partitions).await;
            while self.answer.tasks.is_empty() && !self.is_full() {
                let news = self.connected.session.news.notified();
                if timeout_at(deadline, news).await.is_err() {
                    break;
                }
                self.results(HashSet::new(), Duration::ZERO).await;
            }
            let session = &self.connected.session;
            self.hub.send_limits(session, session.end_credits());
            if self.wait_for_markers(partitions).await {
                self.open_turns -= 1;
            }
            if !self.answer.tasks.is_empty() || self.is_full() {
                return;
            }
        }
    }

    /// Returns whether all leaders have answered in time.
    async fn wait_for_markers(&mut self, partitions: &[usize]) -> bool {
        let mut markers = HashSet::new();
        for partition in partitions {
            let session = &self.connected.session;
            markers.insert(self.hub.send_marker(session, *partition).await);
        }
        self.has_lost_marker = false;
        self.results(markers, MARKER_WAIT).await.is_empty() && !self.has_lost_marker
    }
}
