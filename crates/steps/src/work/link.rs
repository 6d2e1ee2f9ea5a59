//! The stream between this gateway and the leader of one partition, for all workers of the gateway.
//!
//! Outgoing data waits here behind a lock, and the writer of the stream takes it in batches. So a slow leader only
//! delays workers that send completions. When the leader changes, completions without an answer get the answer `RETRY`,
//! because their outcome is not known. Then all sessions are sent to the new leader.

mod give_back;
mod in_flight;
mod outage;
mod round;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque, hash_map::Entry},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prost::Message as _;
use tidemill_leader::{
    actor::AskError,
    status::status,
    turns::{Party, places},
};
use tidemill_proto::{
    peer::v1::{
        AttachRequest, AttachResponse, Session as PeerSession, SessionCompletion, SessionTask,
        partition_work_service_client::PartitionWorkServiceClient,
    },
    v1::{Completion, CompletionResult, CompletionStatus, Renewal, StepError, completion},
};
use tidemill_shares::{Share, Shares};
use tidemill_types::{
    ExecutionId, PartitionId, StepId, TaskId, TenantId,
    limits::{
        COMPLETION_QUEUE_BYTES_MAX, PROGRESS_BYTES_MAX, STEP_LOG_BYTES_MAX, WORK_MESSAGE_BYTES_MAX,
    },
    text::truncate,
};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::sleep,
};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::Status;

use self::{give_back::gone, in_flight::InFlight, round::TenantQueue};
use super::{
    attach,
    batch::Batch,
    hub::Hub,
    reported,
    session::{ReceivedTask, Session},
    translate,
    window::Window,
};
use crate::Node;

/// Number of messages that wait to be sent. Everything that arrives in the meantime goes into the next message
/// together.
const QUEUE: usize = 2;
/// Number of bytes for which a completion or renewal needs one place in the queue.
const ROOM_UNIT_BYTES: usize = 1024;
/// A completion counts as at least this size if its session did not have the task. Credits do not limit such completions, so
/// fewer of them may wait.
const UNKNOWN_TASK_BYTES: usize = 8 * ROOM_UNIT_BYTES;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

struct Queued {
    task: TaskId,
    completion: SessionCompletion,
    invalid: Option<String>,
    room: Share<Party>,
}

struct Renewing {
    tenant: TenantId,
    account: Arc<str>,
    token: u64,
    renewal: Renewal,
    _room: Share<Party>,
}

struct State {
    sessions: HashMap<u64, Arc<Session>>,
    /// Sessions that must be sent to the leader, for the first time or again.
    unsent: BTreeSet<u64>,
    /// The sessions of the present round that are not sent yet.
    round: BTreeSet<u64>,
    /// Sessions that the present leader knows from this stream.
    known: HashSet<u64>,
    /// Sessions that were sent on an earlier stream. They may have leases, although they are not `known`.
    known_before: HashSet<u64>,
    gone: Vec<u64>,
    /// The last descriptions of ended sessions. They let the leader free the leases of tasks that were never sent.
    given_back: VecDeque<PeerSession>,
    tenants: BTreeMap<TenantId, TenantQueue>,
    /// The latest renewal of each task by each session.
    renewals: HashMap<(u64, String), Renewing>,
    in_flight: InFlight,
    /// The tasks whose completions had no room while the partition was down, by session.
    dropped: HashMap<u64, HashSet<String>>,
    last_marker: u64,
    /// Limits the bytes in flight on the present stream.
    window: Arc<Window>,
}

/// The link to the leader of one partition.
pub(super) struct Link {
    partition: PartitionId,
    message_bytes_max: usize,
    window_bytes: u64,
    state: Mutex<State>,
    news: Arc<Notify>,
    /// Wakes the timer that frees the room of completions without an answer.
    sent: Notify,
    /// The memory for completions and renewals. Tenants share it, and then their accounts.
    room: Shares<Party>,
    down: watch::Sender<bool>,
}

type Responses = Pin<Box<dyn Stream<Item = Result<AttachResponse, Status>> + Send>>;

impl Link {
    /// Creates a link. `window_bytes` is the approximate maximum of the total size of tasks on their way from the
    /// leader to workers.
    pub fn new(partition: PartitionId, message_bytes_max: usize, window_bytes: u64) -> Self {
        let news = Arc::<Notify>::default();
        let state = State {
            sessions: HashMap::new(),
            unsent: BTreeSet::new(),
            round: BTreeSet::new(),
            known: HashSet::new(),
            known_before: HashSet::new(),
            gone: Vec::new(),
            given_back: VecDeque::new(),
            tenants: BTreeMap::new(),
            renewals: HashMap::new(),
            in_flight: InFlight::default(),
            dropped: HashMap::new(),
            last_marker: 0,
            window: Window::new(window_bytes, Arc::clone(&news)),
        };
        Self {
            partition,
            message_bytes_max,
            window_bytes,
            state: Mutex::new(state),
            news,
            sent: Notify::new(),
            room: places(COMPLETION_QUEUE_BYTES_MAX / ROOM_UNIT_BYTES),
            down: watch::Sender::new(false),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the index of this link in the gateway.
    fn index(&self) -> usize {
        usize::from(self.partition.0) - 1
    }

    pub fn open(&self, session: &Arc<Session>) {
        let mut state = self.lock();
        state.sessions.insert(session.id, Arc::clone(session));
        state.unsent.insert(session.id);
        drop(state);
        self.news.notify_one();
    }

    pub fn close(&self, session: u64) {
        let mut state = self.lock();
        state.sessions.remove(&session);
        state.unsent.remove(&session);
        state.dropped.remove(&session);
        state.known_before.remove(&session);
        if state.known.remove(&session) {
            state.gone.push(session);
        }
        drop(state);
        self.news.notify_one();
    }

    /// Sends the changed limits of a session to the leader.
    pub fn send_limits(&self, session: u64) {
        let mut state = self.lock();
        if state.sessions.contains_key(&session) {
            state.unsent.insert(session);
        }
        drop(state);
        self.news.notify_one();
    }

    /// Returns true if workers that do not read their tasks take room from other workers.
    pub fn is_pressed(&self) -> bool {
        self.lock().window.is_pressed()
    }

    /// Queues a completion of `task`. `was_held` is true if the session had the task until now. Waits only for room.
    pub async fn complete(&self, task: TaskId, mut sent: SessionCompletion, was_held: bool) {
        let mut completion = sent.completion.take().unwrap_or_default();
        truncate(&mut completion.log, STEP_LOG_BYTES_MAX);
        let mut invalid = None;
        // The check is made here and not on the leader, because the leader's processor is busier.
        if let Err(reason) =
            translate::check_outcome(completion.outcome.as_ref(), self.message_bytes_max)
        {
            completion.outcome = Some(completion::Outcome::Error(StepError {
                code: translate::INVALID_COMPLETION.into(),
                message: reason.clone(),
                fatal: true,
                ..StepError::default()
            }));
            invalid = Some(reason);
            // The other fields would keep the dropped outcome in memory.
            sent = reported::copy(&sent);
        }
        let of_items = reported::items(&completion) * tidemill_api::ITEM_BYTES;
        let bytes = completion.encoded_len() + sent.encoded_len() + of_items;
        // With all of the room, one completion would stop all others until it is answered.
        let bytes = bytes.min(COMPLETION_QUEUE_BYTES_MAX / 2);
        let bytes = bytes.max(if was_held { 0 } else { UNKNOWN_TASK_BYTES });
        let tenant = TenantId(sent.tenant);
        let party = (tenant, sent.account.as_str().into());
        let Some(room) = self.room_for(party, bytes).await else {
            return self.drop_completion(sent.session, completion.task_id);
        };
        sent.completion = Some(completion);
        self.lock().queue_of(tenant).completions.push_back(Queued {
            task,
            completion: sent,
            invalid,
            room,
        });
        self.news.notify_one();
    }

    /// Queues a marker, which is a completion of a task that does not exist. Returns the id of that task.
    pub async fn send_marker(&self, session: &Session) -> String {
        let (task, marker) =
            self.new_marker(&mut self.lock().last_marker, session.tenant, session.id);
        self.complete(task, marker, true).await;
        task.to_string()
    }

    fn new_marker(
        &self,
        last: &mut u64,
        tenant: TenantId,
        session: u64,
    ) -> (TaskId, SessionCompletion) {
        *last += 1;
        // No real execution is from 1970.
        let task = TaskId::marker(StepId {
            execution: ExecutionId::new(0, self.partition, *last),
            step: 0,
        });
        let completion = Completion {
            task_id: task.to_string(),
            outcome: Some(completion::Outcome::Error(StepError::default())),
            ..Completion::default()
        };
        let marker = SessionCompletion {
            session,
            completion: Some(completion),
            tenant: tenant.0,
            ..SessionCompletion::default()
        };
        (task, marker)
    }

    /// Queues a renewal from a worker. `tenant` is that of the task. Waits only for room.
    pub async fn renew(&self, tenant: TenantId, session: &Session, mut renewal: Renewal) {
        truncate(&mut renewal.progress, PROGRESS_BYTES_MAX);
        let party = (tenant, Arc::clone(&session.account));
        let Some(room) = self.room_for(party, renewal.encoded_len()).await else {
            return;
        };
        let key = (session.id, renewal.task_id.clone());
        let renewing = Renewing {
            tenant,
            account: Arc::clone(&session.account),
            token: session.token,
            renewal,
            _room: room,
        };
        let mut state = self.lock();
        match state.renewals.entry(key.clone()) {
            Entry::Vacant(vacant) => {
                vacant.insert(renewing);
                state.queue_of(tenant).renewals.push_back(key);
            }
            Entry::Occupied(mut queued) => {
                let before = queued.insert(renewing);
                let progress = &mut queued.get_mut().renewal.progress;
                if progress.is_empty() {
                    *progress = before.renewal.progress;
                }
            }
        }
        drop(state);
        self.news.notify_one();
    }

    /// Keeps a stream to the partition's leader, and follows every change of leader. Runs until it is dropped.
    pub async fn run(self: Arc<Self>, hub: Arc<Hub>, node: Arc<Node>) {
        let partition = node.partition(self.partition);
        let mut leadership = partition.expect("every partition has a link").leadership();
        let mut pause = PAUSE_MIN;
        while let Some(now) = self.await_leader(&mut leadership).await {
            let opened = self.attach(&node, now).await;
            let ended = match opened {
                Err(status) => status,
                Ok((requests, responses)) => tokio::select! {
                    ended = self.write(requests) => ended,
                    ended = self.read(&hub, responses, &mut pause) => ended,
                    never = self.expire_in_flight() => match never {},
                    _ = leadership.wait_for(|news| {
                        news.leader != now.leader || news.is_self != now.is_self
                    }) => {
                        Status::unavailable("the leader has changed")
                    }
                },
            };
            self.detached(&hub);
            tracing::debug!(partition = %self.partition, leader = ?now.leader, reason = ended.message(), "detached from leader");
            tokio::select! {
                () = sleep(pause) => pause = (pause * 2).min(PAUSE_MAX),
                _ = leadership.changed() => {}
            }
        }
    }

    async fn attach(
        &self,
        node: &Arc<Node>,
        now: tidemill_replica::Leadership,
    ) -> Result<(mpsc::Sender<AttachRequest>, Responses), Status> {
        let (requests, to_send) = mpsc::channel(QUEUE);
        let window = Window::new(self.window_bytes, Arc::clone(&self.news));
        let mut first = AttachRequest {
            partition: self.partition.0.into(),
            ..AttachRequest::default()
        };
        window.report(&mut first);
        {
            // Send all sessions again. The tasks that a session holds are read when it is sent. This is complete,
            // because the previous stream has ended and no more tasks of a former leader can arrive.
            let mut state = self.lock();
            state.window = window;
            state.unsent = state.sessions.keys().copied().collect();
            state.round.clear();
        }
        requests
            .try_send(first)
            .expect("a new channel has room for one message");
        let responses: Responses = if now.is_self {
            let (sender, receiver) = mpsc::channel(QUEUE);
            let inbound = ReceiverStream::new(to_send).map(Ok);
            attach::serve(Arc::clone(node), inbound, sender);
            Box::pin(ReceiverStream::new(receiver))
        } else {
            let channel = now
                .leader
                .and_then(|leader| node.replica.peer_channel(leader));
            let channel =
                channel.ok_or_else(|| status(AskError::NotLeader { leader: now.leader }))?;
            let mut client = PartitionWorkServiceClient::new(channel)
                .max_decoding_message_size(WORK_MESSAGE_BYTES_MAX);
            let stream = client.attach(ReceiverStream::new(to_send)).await?;
            Box::pin(stream.into_inner())
        };
        Ok((requests, responses))
    }

    async fn write(&self, requests: mpsc::Sender<AttachRequest>) -> Status {
        loop {
            // Wait for room first, so that everything that arrives in the meantime shares one message.
            let Ok(permit) = requests.reserve().await else {
                // `read` returns the reason.
                return std::future::pending().await;
            };
            match self.next_request() {
                Some(request) => permit.send(request),
                None => {
                    drop(permit);
                    self.news.notified().await;
                }
            }
        }
    }

    fn next_request(&self) -> Option<AttachRequest> {
        let mut state = self.lock();
        let state = &mut *state;
        let mut request = AttachRequest::default();
        if state.window.has_news() {
            state.window.report(&mut request);
        }
        let mut batch = Batch::default();
        let ended = std::mem::take(&mut state.gone);
        request.sessions.extend(ended.into_iter().map(gone));
        // The session must be gone before the leader reads its new description.
        self.send_given_back(state, &mut batch, &mut request);
        if state.send_round(self.index(), &mut batch, &mut request) {
            state.begin_round();
            state.send_round(self.index(), &mut batch, &mut request);
        }
        self.mark_renewals(state, &mut request);
        if !request.completions.is_empty() {
            self.sent.notify_one();
        }
        let is_empty = request.room == 0
            && request.sessions.is_empty()
            && request.completions.is_empty()
            && request.renewals.is_empty();
        (!is_empty).then_some(request)
    }

    async fn read(&self, hub: &Hub, mut responses: Responses, pause: &mut Duration) -> Status {
        loop {
            match responses.next().await {
                None => return Status::unavailable("the leader ended the stream"),
                Some(Err(status)) => return status,
                Some(Ok(response)) => {
                    *pause = PAUSE_MIN;
                    self.take(hub, response);
                }
            }
        }
    }

    fn session(&self, id: u64) -> Option<Arc<Session>> {
        self.lock().sessions.get(&id).cloned()
    }

    fn take(&self, hub: &Hub, response: AttachResponse) {
        if !response.tasks.is_empty() {
            let window = Arc::clone(&self.lock().window);
            for SessionTask {
                session,
                task,
                bytes,
                connection,
                served,
                worker_tenant,
            } in response.tasks
            {
                let on_way = window.arrive(TenantId(worker_tenant), bytes);
                // If the session has ended, its last description frees the lease, or the lease will expire.
                if let (Some(session), Some(task)) = (self.session(session), task) {
                    let received = ReceivedTask {
                        task,
                        connection,
                        served,
                        bytes,
                        on_way,
                    };
                    let changes = session.task(self.index(), received);
                    hub.send_limits(&session, changes);
                }
            }
        }
        for result in response.results {
            let (session, Some(mut result)) = (result.session, result.result) else {
                continue;
            };
            if let Some(reason) = self.note_answer(session, &result.task_id)
                && result.status() == CompletionStatus::Accepted
            {
                result.set_status(CompletionStatus::Invalid);
                result.message = reason;
            }
            if let Some(session) = self.session(session) {
                session.result(result);
            }
        }
        for id in response.superseded {
            if let Some(session) = self.session(id) {
                session.superseded.cancel();
            }
        }
        for (session, task) in response.lost_sessions.into_iter().zip(response.lost_leases) {
            if let Some(session) = self.session(session) {
                let changes = session.lose(task);
                hub.send_limits(&session, changes);
            }
        }
    }

    /// Handles the loss of the leader, or of the connection to it.
    fn detached(&self, hub: &Hub) {
        let (unanswered, sessions) = {
            let mut state = self.lock();
            (state.end_stream(), state.sessions.clone())
        };
        for (session, task) in unanswered {
            if let Some(session) = sessions.get(&session) {
                session.result(CompletionResult {
                    task_id: task.to_string(),
                    status: CompletionStatus::Retry.into(),
                    message: "the partition's leader changed before it answered".into(),
                });
            }
        }
        for session in sessions.values() {
            let changes = session.detached(self.index());
            hub.send_limits(session, changes);
        }
    }
}

#[cfg(test)]
mod tests;
