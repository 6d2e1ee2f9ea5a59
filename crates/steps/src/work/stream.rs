//! `WorkerService`: the stream of a worker.

use std::{
    collections::HashSet,
    convert::Infallible,
    pin::{Pin, pin},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use prost::Message as _;
use tidemill_core::command::SessionUpdate;
use tidemill_flow::Builtin;
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, invalid},
    status::status,
};
use tidemill_proto::{
    stream::Inbound,
    v1::{Completion, Hello, Renewal, WorkRequest, WorkResponse},
};
use tidemill_types::{
    Scope, TaskId,
    id::TaskIdError,
    limits::{
        FLOW_REFERENCE_CHARS_MAX, LEASE_MS_MAX, LEASE_MS_MIN, WORK_ITEMS_PER_MESSAGE_MAX,
        WORKER_CREDITS_MAX, WORKER_FUNCTIONS_MAX, WORKER_HOLDS_MAX, WORKER_INSTANCE_CHARS_MAX,
        WORKER_NAME_CHARS_MAX, WORKER_TASKS_BYTES_MAX,
    },
};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tonic::Status;

use super::{
    credentials,
    delivery::{Delivery, Message, first_message, reserve},
    environment::check_environment,
    hub::Hub,
    linger, ping, reported, revoked,
    session::Session,
    withhold,
};
use crate::Node;

/// How long the node waits for the leaders' answers to the markers when it stops.
const LEAVE_WAIT: Duration = Duration::from_secs(1);

/// Time after which tasks try again to get memory for their credentials and settings.
const MEMORY_PAUSE: Duration = Duration::from_millis(250);

/// What the calls of `WorkerService` need, on the public gRPC port.
pub struct WorkerGateway {
    pub(super) node: Arc<Node>,
    pub(super) hub: Arc<Hub>,
}

impl WorkerGateway {
    /// Connects to the leaders of all partitions. Also frees the leases of ended tokens where this node leads.
    pub fn new(node: Arc<Node>) -> Self {
        let hub = Hub::new(&node);
        hub.spawn_links(&node);
        let leader = Arc::clone(&node);
        tokio::spawn(async move {
            let frees = futures::future::join3(
                revoked::free_leases(&leader),
                crate::agents::send_routes(&leader),
                crate::agents::count_absent(&leader),
            );
            leader.shutdown.run_until_cancelled(frees).await;
        });
        Self { node, hub }
    }

    /// Returns the node that the gateway belongs to.
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Returns the instance for a worker that this node starts. Such a worker gets no tasks while the node's disk hangs.
    pub(crate) fn own_instance(&self, name: &str) -> String {
        format!("{}-{name}", self.hub.own_prefix)
    }

    /// Returns true if a worker with this instance is connected to this node.
    pub(crate) fn is_connected(&self, instance: &str) -> bool {
        self.hub.is_connected(instance)
    }
}

/// The messages to a worker.
pub type Working = Pin<Box<dyn Stream<Item = Result<WorkResponse, Status>> + Send>>;

impl WorkerGateway {
    /// Opens the stream of a worker. `token` is the mark of its token, or 0.
    pub async fn work(
        &self,
        scope: &Scope,
        token: u64,
        mut inbound: Inbound<WorkRequest>,
    ) -> Result<Working, Status> {
        let Self { node, hub } = self;
        let first = first_message(node, &mut inbound).await?;
        // It stays in the message, because it counts for its size.
        let hello = first
            .hello
            .clone()
            .ok_or_else(|| status(invalid("hello", "must be in the first message")))?;
        check_hello(&hello).map_err(status)?;
        node.access.check_components(scope, &hello.serves)?;
        check_environment(node, scope, &hello.environment)?;
        let first = Checked::check(first).map_err(status)?;
        let connected = Connected::open(hub, (scope, token), hello, WORKER_TASKS_BYTES_MAX);
        let connected = connected.map_err(status)?;
        let (sender, delivery) = Delivery::new();
        let (node, scope, unread) = (Arc::clone(node), scope.clone(), delivery.unread());
        tidemill_leader::processor::spawn(async move {
            let serves = &connected.session.hello.serves;
            let send_ping = || async {
                let ping = WorkResponse {
                    ping: true,
                    ..WorkResponse::default()
                };
                // If the stream has ended, another branch notices it.
                let _ = sender.send(Ok((ping, Vec::new()))).await;
            };
            let (hub, session) = (&connected.hub, &connected.session);
            let ended = tokio::select! {
                never = ping::keep_asking(hub, session, send_ping) => match never {},
                never = withhold::while_unfit(&node, hub, session) => match never {},
                never = connected.return_overdue() => match never {},
                ended = connected.read(&node, first, inbound) => ended,
                ended = connected.write(&node, &sender) => ended,
                () = sender.closed() => Ok(()),
                () = connected.session.superseded.cancelled() => {
                    Err(Status::aborted("hello.session: a newer session of this instance is open"))
                }
                revoked = node.access.components_revoked(&scope, serves) => Err(revoked),
                error = hub.hold_answers(session) => Err(status(error)),
                error = hub.cut_off.next() => Err(status(error)),
                () = linger(&node) => Err(Status::unavailable("the node is shutting down")),
            };
            hub.give_back_unsent(session);
            drop(connected);
            unread.end(sender, ended).await;
        });
        Ok(Box::pin(delivery))
    }
}

/// The session of a connected worker. Dropping it closes the session.
pub(super) struct Connected {
    hub: Arc<Hub>,
    pub session: Arc<Session>,
    /// False if the worker has certainly begun none of the tasks that are still leased to it.
    pub has_delivered: AtomicBool,
}

impl Drop for Connected {
    fn drop(&mut self) {
        if !*self.has_delivered.get_mut() {
            self.hub.give_back(&self.session);
        }
        self.hub.close(&self.session);
    }
}

impl Connected {
    /// Opens a session for the worker with this scope and this mark of its token.
    pub fn open(
        hub: &Arc<Hub>,
        worker: (&Scope, u64),
        hello: Hello,
        bytes_max: u64,
    ) -> CheckResult<Self> {
        Ok(Self {
            session: hub.open(worker, hello, bytes_max)?,
            hub: Arc::clone(hub),
            has_delivered: AtomicBool::new(true),
        })
    }

    /// Returns the tasks that have waited long for a credit. Nobody renews their leases, so they would count as lost.
    /// The limit is half of the lease, because a worker first renews a task a third of the lease after it has got it.
    async fn return_overdue(&self) -> Infallible {
        let lease_ms = SessionUpdate::granted_lease_ms(self.session.hello.lease_ms);
        loop {
            tokio::time::sleep(Duration::from_millis(lease_ms.into()) / 10).await;
            self.hub
                .return_tasks(&self.session, self.session.take_overdue(5))
                .await;
        }
    }

    async fn read(
        &self,
        node: &Arc<Node>,
        first: Checked,
        mut inbound: Inbound<WorkRequest>,
    ) -> Result<(), Status> {
        self.take(node, first).await.map_err(status)?;
        loop {
            self.session.has_room().await;
            let Some(request) = inbound.message().await? else {
                // The worker sends nothing more, but may still wait for its last results.
                return std::future::pending().await;
            };
            if request.hello.is_some() {
                return Err(status(invalid(
                    "hello",
                    "must be in the first message only",
                )));
            }
            let request = Checked::check(request).map_err(status)?;
            self.take(node, request).await.map_err(status)?;
        }
    }

    async fn take(&self, node: &Node, request: Checked) -> CheckResult<()> {
        let _places = self
            .hub
            .hold_items(&self.session, request.reports.items())?;
        if request.pong {
            self.session.pong.notify_one();
        }
        // Completions go before credits. Otherwise the credits of completed tasks would count twice.
        request.reports.forward(&self.hub, &self.session).await;
        if let Some(credits) = request.credits
            && !node.shutdown.is_cancelled()
        {
            let changes = self.session.set_credits(credits);
            self.hub.send_limits(&self.session, changes);
        }
        Ok(())
    }

    async fn write(
        &self,
        node: &Arc<Node>,
        sender: &mpsc::Sender<Message<WorkResponse>>,
    ) -> Result<(), Status> {
        let mut leaving = pin!(self.leave(node));
        let mut leave_timeout = pin!(leave_timeout(node));
        // Markers without an answer. They are sent when the node begins to stop.
        let mut markers: Option<HashSet<String>> = None;
        let (mut is_leaving, mut is_notified) = (false, false);
        let mut lacks_memory = false;
        loop {
            // Wait for room first, so that everything that arrives in the meantime shares one message.
            let permit = reserve(&self.hub, sender).await?;
            let next = credentials::next_message(node, &self.hub, &self.session).await;
            if let Some(next) = next {
                let (mut answer, on_way) = (next.message, next.on_way);
                lacks_memory |= next.lacks_memory;
                if next.lacks_memory && answer == WorkResponse::default() {
                    continue;
                }
                if let Some(markers) = &mut markers {
                    answer
                        .results
                        .retain(|result| !markers.remove(&result.task_id));
                }
                let delivered = &self.hub.metrics.worker_tasks_delivered;
                delivered.add(answer.tasks.len() as u64);
                permit.send(Ok((answer, on_way)));
                continue;
            }
            let has_all = markers.as_ref().is_some_and(HashSet::is_empty);
            if (has_all || is_leaving) && !is_notified {
                is_notified = true;
                let draining = WorkResponse {
                    draining: true,
                    ..WorkResponse::default()
                };
                permit.send(Ok((draining, Vec::new())));
                continue;
            }
            drop(permit);
            tokio::select! {
                () = self.session.news.notified() => {}
                // The block is lazy, so other streams create no timer.
                () = async { tokio::time::sleep(MEMORY_PAUSE).await }, if lacks_memory => {
                    lacks_memory = false;
                    self.session.resume();
                }
                sent = &mut leaving, if markers.is_none() => markers = Some(sent),
                () = &mut leave_timeout, if !is_leaving => is_leaving = true,
            }
        }
    }

    /// When the node begins to stop, asks for no more tasks and sends a marker to each leader. After the answers no
    /// further task can arrive, so the worker may be asked to leave. If a task arrived later, nobody would run it until
    /// its lease expires.
    async fn leave(&self, node: &Node) -> HashSet<String> {
        node.shutdown.cancelled().await;
        self.hub
            .send_limits(&self.session, self.session.end_credits());
        let mut markers = HashSet::new();
        for partition in 0..self.hub.partitions() {
            markers.insert(self.hub.send_marker(&self.session, partition).await);
        }
        markers
    }
}

/// Waits until the worker must be asked to leave even without the leaders' answers. This leaves it enough time for its
/// last completions.
async fn leave_timeout(node: &Node) {
    node.shutdown.cancelled().await;
    tokio::time::sleep(LEAVE_WAIT).await;
}

pub(super) fn check_hello(hello: &Hello) -> CheckResult<()> {
    Checks::text("hello.worker", &hello.worker, WORKER_NAME_CHARS_MAX)?;
    if hello.serves.is_empty() || hello.serves.len() > WORKER_FUNCTIONS_MAX {
        let reason = format!(
            "has {} functions, 1 to {WORKER_FUNCTIONS_MAX} are allowed",
            hello.serves.len()
        );
        return Err(invalid("hello.serves", reason));
    }
    for (at, served) in hello.serves.iter().enumerate() {
        let field = format!("hello.serves[{at}].component");
        if served.component.is_empty() {
            return Err(invalid(field, "must be a component's name"));
        }
        if Builtin::from_component(&served.component).is_some() {
            return Err(invalid(field, "is built in: the nodes run it themselves"));
        }
        Checks::text(&field, &served.component, FLOW_REFERENCE_CHARS_MAX)?;
        let field = format!("hello.serves[{at}].function");
        Checks::text(&field, &served.function, FLOW_REFERENCE_CHARS_MAX)?;
    }
    if hello.lease_ms != 0 && !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(&hello.lease_ms) {
        let reason = format!("must be {LEASE_MS_MIN} to {LEASE_MS_MAX}, or 0 for the default");
        return Err(invalid("hello.lease_ms", reason));
    }
    Checks::text("hello.instance", &hello.instance, WORKER_INSTANCE_CHARS_MAX)?;
    if (hello.session == 0) != hello.instance.is_empty() {
        let reason = "must be set together with hello.instance, from 1";
        return Err(invalid("hello.session", reason));
    }
    if hello.first_session > hello.session {
        let reason = "must be at most hello.session";
        return Err(invalid("hello.first_session", reason));
    }
    check_holds(&hello.holds)
}

pub(super) fn check_holds(holds: &[String]) -> CheckResult<()> {
    if holds.len() > WORKER_HOLDS_MAX {
        let reason = format!(
            "has {} tasks, at most {WORKER_HOLDS_MAX} are allowed: leave out hello.instance",
            holds.len()
        );
        return Err(invalid("hello.holds", reason));
    }
    for (at, task) in holds.iter().enumerate() {
        task.parse::<TaskId>()
            .map_err(|error| no_task_id(format!("hello.holds[{at}]"), &error))?;
    }
    Ok(())
}

/// A valid message from a worker.
pub(super) struct Checked {
    credits: Option<u32>,
    pong: bool,
    reports: Reports,
}

impl Checked {
    pub fn check(mut request: WorkRequest) -> CheckResult<Self> {
        let credits = request.credits;
        if credits.is_some_and(|credits| credits > WORKER_CREDITS_MAX) {
            let reason = format!("must be at most {WORKER_CREDITS_MAX}");
            return Err(invalid("credits", reason));
        }
        let bytes = request.encoded_len();
        reported::unshare_completions(&mut request.completions, bytes);
        let reports = Reports::check(request.completions, request.renewals)?;
        Ok(Self {
            credits,
            pong: request.pong,
            reports,
        })
    }
}

/// Completions and renewals from a worker, with their parsed task ids.
pub(super) struct Reports {
    pub completions: Vec<(TaskId, Completion)>,
    renewals: Vec<(TaskId, Renewal)>,
}

impl Reports {
    pub fn check(completions: Vec<Completion>, renewals: Vec<Renewal>) -> CheckResult<Self> {
        Ok(Self {
            completions: with_ids("completions", completions, |it| &it.task_id)?,
            renewals: with_ids("renewals", renewals, |it| &it.task_id)?,
        })
    }

    /// Returns the number of reports and of their parts. Each needs far more memory than on the wire.
    pub fn items(&self) -> usize {
        let completions = self.completions.iter();
        let items = completions.map(|(_, completion)| 1 + reported::items(completion));
        items.sum::<usize>() + self.renewals.len()
    }

    /// Returns the partitions whose leases are renewed, as indexes of the hub's links. `links` is the number of links.
    pub fn renewed_partitions(&self, links: usize) -> Vec<usize> {
        let renewals = self.renewals.iter();
        let partitions: HashSet<usize> = renewals
            .filter_map(|(task, _)| usize::from(task.step.execution.partition().0).checked_sub(1))
            .filter(|partition| *partition < links)
            .collect();
        partitions.into_iter().collect()
    }

    /// Passes everything to the links of the partitions. Waits only for room.
    pub async fn forward(self, hub: &Hub, session: &Session) {
        for (task, completion) in self.completions {
            hub.complete(session, task, completion).await;
        }
        for (task, renewal) in self.renewals {
            hub.renew(session, session.tenant, task, renewal).await;
        }
    }
}

fn with_ids<T>(
    field: &str,
    items: Vec<T>,
    id_of: impl Fn(&T) -> &str,
) -> CheckResult<Vec<(TaskId, T)>> {
    let count = items.len();
    if count > WORK_ITEMS_PER_MESSAGE_MAX {
        let reason = format!("has {count}, at most {WORK_ITEMS_PER_MESSAGE_MAX} are allowed");
        return Err(invalid(field, reason));
    }
    let with_id = |(at, item): (usize, T)| match id_of(&item).parse() {
        Ok(task) => Ok((task, item)),
        Err(error) => Err(no_task_id(format!("{field}[{at}].task_id"), &error)),
    };
    items.into_iter().enumerate().map(with_id).collect()
}

fn no_task_id(field: String, error: &TaskIdError) -> AskError {
    invalid(field, error.to_string())
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::ComponentFunction;

    use super::*;

    fn hello() -> Hello {
        Hello {
            worker: "w".into(),
            serves: vec![ComponentFunction {
                component: "shop".into(),
                function: String::new(),
            }],
            ..Hello::default()
        }
    }

    #[test]
    fn invalid_hello_is_rejected_with_its_field() {
        assert!(check_hello(&hello()).is_ok());
        type MakeWrong = fn(&mut Hello);
        let wrong: [(MakeWrong, &str); 11] = [
            (|h| h.worker = "w".repeat(129), "hello.worker"),
            (|h| h.serves.clear(), "hello.serves"),
            (
                |h| h.serves = vec![ComponentFunction::default(); 1_001],
                "hello.serves",
            ),
            (
                |h| h.serves[0].component.clear(),
                "hello.serves[0].component",
            ),
            (
                |h| h.serves[0].function = "\n".into(),
                "hello.serves[0].function",
            ),
            (|h| h.lease_ms = 999, "hello.lease_ms"),
            (|h| h.instance = "i".repeat(65), "hello.instance"),
            (|h| h.instance = "i".into(), "hello.session"),
            (|h| h.session = 1, "hello.session"),
            (|h| h.first_session = 1, "hello.first_session"),
            (|h| h.holds = vec!["no".into()], "hello.holds[0]"),
        ];
        for (make_wrong, field) in wrong {
            let mut hello = hello();
            make_wrong(&mut hello);
            let error = check_hello(&hello).expect_err(field).to_string();
            assert!(error.starts_with(field), "{error}");
        }
    }

    fn rejection(request: WorkRequest) -> String {
        Checked::check(request)
            .err()
            .expect("a rejection")
            .to_string()
    }

    #[test]
    fn credits_of_a_worker_are_limited() {
        let request = |credits| WorkRequest {
            credits: Some(credits),
            ..WorkRequest::default()
        };
        assert!(Checked::check(request(WORKER_CREDITS_MAX)).is_ok());
        let error = rejection(request(WORKER_CREDITS_MAX + 1));
        assert!(error.starts_with("credits: "), "{error}");
    }

    #[test]
    fn invalid_task_id_is_rejected_with_its_index() {
        let ids = |wrong: &str| [TaskId::default().to_string(), wrong.to_owned()];
        let completion = |task_id| Completion {
            task_id,
            ..Completion::default()
        };
        let renewal = |task_id| Renewal {
            task_id,
            ..Renewal::default()
        };
        for wrong in ["", "x", &"9".repeat(1_000_000)] {
            let completions = WorkRequest {
                completions: ids(wrong).map(completion).into(),
                ..WorkRequest::default()
            };
            let renewals = WorkRequest {
                renewals: ids(wrong).map(renewal).into(),
                ..WorkRequest::default()
            };
            for (field, request) in [("completions", completions), ("renewals", renewals)] {
                let error = rejection(request);
                let start = format!("{field}[1].task_id: ");
                assert!(error.starts_with(&start) && error.len() < 500, "{error}");
            }
        }
    }

    #[test]
    fn completions_and_renewals_of_a_message_are_limited() {
        let most = WORK_ITEMS_PER_MESSAGE_MAX;
        let task_id = TaskId::default().to_string();
        let completion = Completion {
            task_id: task_id.clone(),
            ..Completion::default()
        };
        let renewal = Renewal {
            task_id,
            ..Renewal::default()
        };
        assert!(
            Reports::check(vec![completion.clone(); most], vec![renewal.clone(); most]).is_ok()
        );
        assert!(Reports::check(vec![completion; most + 1], Vec::new()).is_err());
        assert!(Reports::check(Vec::new(), vec![renewal; most + 1]).is_err());
    }
}
