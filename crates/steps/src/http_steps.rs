//! The worker inside this node. It runs the steps of built-in components that reach beyond Tidemill: `http` and the
//! connectors.
//!
//! It gets its steps from the leaders of all partitions, for all tenants, with leases and completions like the workers of
//! users. So if a node dies, its steps run elsewhere as soon as their leases end. An earlier attempt may then have sent
//! its request; `tidemill_http_step` decides whether there may be another one.

mod addresses;
mod deliver;
mod probe;
mod site;
mod unfinished;

use std::{
    collections::{BTreeMap, HashMap},
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::AtomicU32},
    time::Duration,
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tidemill_access::secrets::KEYLESS_FOR;
use tidemill_flow::Builtin;
use tidemill_http_step::{Attempts, Ended, ServedStep, Unstored, completion};
use tidemill_node::clock;
use tidemill_proto::v1::{CompletionResult, CompletionStatus};
use tidemill_types::error::is_outcome_unknown;
use tidemill_types::{TaskId, TenantId, limits::LEASE_MS_DEFAULT};
use tokio::{
    sync::{Notify, Semaphore, mpsc},
    task::{AbortHandle, JoinHandle, JoinSet},
    time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use self::unfinished::{ABANDONED, UNKNOWN};
pub use self::{probe::test_connection, unfinished::Unfinished};
use crate::{
    Node,
    work::{Inside, Received, WorkerGateway, linger},
};

/// How often leases are renewed. Most requests end earlier.
const RENEW_EVERY: Duration = Duration::from_millis(LEASE_MS_DEFAULT as u64 / 3);
/// A lease is in doubt this long after its last confirmed renewal. The rest is for the way of the grant and for late checks.
const DOUBT_AFTER: Duration = Duration::from_millis(LEASE_MS_DEFAULT as u64 * 5 / 6);
const DOUBT_LOOK: Duration = Duration::from_secs(1);
/// How long a step waits for this node to catch up with the catalog, and how often it looks.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);
const CATCH_UP_LOOK: Duration = Duration::from_millis(20);
/// How often a node whose disk hangs checks whether it works again.
const DISK_LOOK: Duration = Duration::from_millis(200);
/// How long a leader holds back the steps of a connection whose pause only this node knows.
const PAUSED_FOR: Duration = Duration::from_secs(1);
/// Number of answers to the completion of one step that may wait. A completion is sent again only after its answer.
const ANSWERS: usize = 1;

/// The state that all `http` steps of this node share.
pub struct HttpSteps {
    node: Arc<Node>,
    attempts: Attempts,
    /// Notified when this node lacks the key for the secrets of a step.
    keyless: Notify,
    /// Notified when this node gives back a step, because it may have missed a change of its connection.
    behind: Notify,
    /// Number of nodes of the cluster. Each one has a share of the rate limits.
    nodes: AtomicU32,
    /// Number of nodes with a lower id than this one.
    rank: AtomicU32,
    /// One permit for each step that may run. Further steps wait here, and their leases are renewed.
    places: Semaphore,
    unfinished: Arc<Unfinished>,
}

/// A step that this node runs, until its completion has an answer.
struct Running {
    id: TaskId,
    tenant: TenantId,
    renewed_at: Instant,
    /// When the step has arrived, or when the last renewal was sent that has reached the leader.
    confirmed_at: Instant,
    lease_in_doubt: CancellationToken,
    answers: mpsc::Sender<CompletionResult>,
    task: AbortHandle,
}

/// Runs the worker until the node stops. The task ends when the running steps have ended, at the latest soon after
/// `shutdown`. The steps that it could not finish remain in `unfinished`.
pub fn start(gateway: &Arc<WorkerGateway>, unfinished: Arc<Unfinished>) -> JoinHandle<()> {
    let gateway = Arc::clone(gateway);
    tokio::spawn(async move {
        let steps = Arc::new(HttpSteps {
            node: Arc::clone(gateway.node()),
            attempts: Attempts::default(),
            keyless: Notify::new(),
            behind: Notify::new(),
            nodes: AtomicU32::new(1),
            rank: AtomicU32::new(0),
            places: Semaphore::new(gateway.node().config.http_calls as usize),
            unfinished,
        });
        addresses::update(&steps).await;
        let node = Arc::clone(&steps.node);
        tokio::select! {
            () = work(&gateway, &steps) => {}
            () = addresses::keep_current(&steps) => {}
            () = linger(&node) => {}
        }
        node.pause.http.send_replace(false);
    })
}

/// Opens sessions until the node stops.
async fn work(gateway: &WorkerGateway, steps: &Arc<HttpSteps>) {
    // A later process has a later time, unless the clock was changed.
    let mut number = u64::try_from(clock::now().0).ok();
    loop {
        match Inside::open(gateway, Builtin::Http.component(), number) {
            Ok(inside) => {
                let mut worker = Worker {
                    inside: Arc::new(inside),
                    steps: Arc::clone(steps),
                    running: HashMap::new(),
                    tasks: JoinSet::new(),
                    renewing: FuturesUnordered::new(),
                };
                if worker.run().await {
                    return;
                }
                tracing::warn!(
                    "a leader knows a newer session of this node, probably because its clock was set back"
                );
                steps.unfinished.clear();
                number = None;
            }
            Err(error) => {
                tracing::warn!(%error, "this node cannot run http steps yet");
                sleep(RENEW_EVERY).await;
            }
        }
    }
}

/// Whether a worker asks for steps.
enum Intake<'a> {
    Open,
    /// The node lacks the key for the secrets of steps. It tries again at this time.
    Keyless(Instant),
    /// The node gets no changes of the catalog.
    Behind,
    /// The node's disk hangs. Somebody may switch it off, and the outcomes of its requests would then be unknown.
    DiskHangs,
    /// The node leaves, but steps may still be on their way to it until this future ends.
    Closing(BoxFuture<'a, ()>),
    /// The node leaves, and no further step arrives.
    Closed,
}

impl Intake<'_> {
    /// Waits until the present state ends by itself.
    async fn ends(&mut self, node: &Node) {
        match self {
            Self::Keyless(until) => sleep_until(*until).await,
            Self::Behind => caught_up(node).await,
            Self::DiskHangs => {
                while node.replica.disk_hangs() {
                    sleep(DISK_LOOK).await;
                }
            }
            Self::Closing(all_arrived) => all_arrived.await,
            // The removal has failed.
            Self::Closed if !node.finishing.is_cancelled() => node.pause.over().await,
            Self::Open | Self::Closed => std::future::pending().await,
        }
    }
}

/// One session with the partitions' leaders.
struct Worker {
    inside: Arc<Inside>,
    steps: Arc<HttpSteps>,
    running: HashMap<String, Running>,
    /// Dropping the worker ends them.
    tasks: JoinSet<()>,
    /// Each one ends when renewals have reached their leader, and returns their time and their steps.
    renewing: FuturesUnordered<BoxFuture<'static, (Instant, Vec<TaskId>)>>,
}

impl Worker {
    /// Runs steps until the node stops. Returns false if another session must be opened.
    async fn run(&mut self) -> bool {
        let node = Arc::clone(&self.steps.node);
        let inside = Arc::clone(&self.inside);
        let mut renewals = interval(RENEW_EVERY);
        let mut looks = interval(DOUBT_LOOK);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut intake = self.open();
        let mut is_stopping = false;
        loop {
            let is_closed = matches!(intake, Intake::Closed);
            let may_close = !matches!(intake, Intake::Closing(_) | Intake::Closed);
            if is_closed && self.running.is_empty() && !inside.has_steps() {
                if is_stopping {
                    inside.give_back_rest();
                    return true;
                }
                node.pause.http.send_replace(false);
            }
            tokio::select! {
                received = inside.receive() => self.handle(received),
                Some(_) = self.tasks.join_next() => {}
                _ = renewals.tick() => self.renew(),
                Some((sent_at, ids)) = self.renewing.next() => self.confirm(sent_at, &ids),
                _ = looks.tick(), if !self.running.is_empty() => self.doubt_old_leases(),
                () = inside.superseded() => return false,
                () = self.steps.keyless.notified(), if may_close => {
                    tracing::warn!("other nodes run the http steps now, because this one lacks the key for their secrets");
                    inside.accept(0);
                    intake = Intake::Keyless(Instant::now() + KEYLESS_FOR);
                }
                () = self.steps.behind.notified(), if matches!(intake, Intake::Open) => {
                    tracing::warn!("other nodes run the http steps now, because this one gets no changes of connections");
                    inside.accept(0);
                    intake = Intake::Behind;
                }
                () = node.replica.until_disk_hangs(), if matches!(intake, Intake::Open) => {
                    tracing::warn!("other nodes run the http steps now, because the disk of this one hangs");
                    inside.accept(0);
                    intake = Intake::DiskHangs;
                }
                () = leaves(&node), if may_close => {
                    if !node.finishing.is_cancelled() {
                        tracing::info!("the node takes no http steps for a while, because somebody removes it from the cluster");
                    }
                    inside.accept(0);
                    intake = Intake::Closing(Box::pin(inside.all_arrived(&node)));
                }
                () = node.finishing.cancelled(), if !is_stopping => {
                    is_stopping = true;
                    if !self.running.is_empty() {
                        let steps = self.running.len();
                        tracing::info!(steps, "the node stops when its running http steps have ended");
                    }
                }
                () = intake.ends(&node) => intake = match intake {
                    Intake::Closing(_) => Intake::Closed,
                    Intake::Open | Intake::Keyless(_) | Intake::Behind | Intake::DiskHangs | Intake::Closed => self.open(),
                },
            }
        }
    }

    /// Asks for steps, unless the node leaves. Then the next turn of the loop closes the intake again.
    fn open<'a>(&self) -> Intake<'a> {
        let node = &self.steps.node;
        // This comes first. So a removal that begins now either waits for the worker, or the worker sees its pause.
        node.pause.http.send_replace(true);
        if !node.pause.lasts() && !node.finishing.is_cancelled() {
            self.inside.accept(node.config.http_calls);
        }
        Intake::Open
    }

    fn handle(&mut self, received: Received) {
        for result in received.results {
            let status = result.status();
            if let Some(running) = self.running.get(&result.task_id) {
                // Cannot fail: each completion has one answer.
                let _ = running.answers.try_send(result.clone());
            }
            if status != CompletionStatus::Retry
                && let Some(running) = self.running.remove(&result.task_id)
            {
                self.steps.unfinished.end(running.id);
            }
        }
        for task_id in received.lost_leases {
            if let Some(running) = self.running.remove(&task_id) {
                running.task.abort();
                self.steps.unfinished.end(running.id);
            }
        }
        for step in received.steps {
            self.begin(step);
        }
    }

    fn begin(&mut self, step: ServedStep) {
        let (id, tenant) = (step.id, step.tenant());
        let task_id = step.task.id.clone();
        self.steps.unfinished.begin(id, &step.task);
        let (answers, statuses) = mpsc::channel(ANSWERS);
        let (inside, steps) = (Arc::clone(&self.inside), Arc::clone(&self.steps));
        let lease_in_doubt = step.lease_in_doubt.clone();
        let task = self.tasks.spawn(run(inside, steps, step, statuses));
        let now = Instant::now();
        let running = Running {
            id,
            tenant,
            renewed_at: now,
            confirmed_at: now,
            lease_in_doubt,
            answers,
            task,
        };
        self.running.insert(task_id, running);
    }

    /// Renews the leases of steps that have been running for a while.
    fn renew(&mut self) {
        let now = Instant::now();
        let mut due = BTreeMap::<_, Vec<_>>::new();
        for running in self.running.values_mut() {
            // Half of the interval, so that each lease is renewed before two thirds of it are over.
            if now - running.renewed_at >= RENEW_EVERY / 2 {
                running.renewed_at = now;
                let partition = running.id.step.execution.partition();
                due.entry(partition)
                    .or_default()
                    .push((running.tenant, running.id));
            }
        }
        // Each partition on its own, because one without a leader may have no room for renewals.
        for (partition, steps) in due {
            let inside = Arc::clone(&self.inside);
            self.renewing.push(Box::pin(async move {
                for (tenant, id) in &steps {
                    inside.renew(*tenant, *id).await;
                }
                // To know a leader proves nothing: this node may hear it without reaching it.
                let is_confirmed = timeout(DOUBT_AFTER, inside.round_trip(partition))
                    .await
                    .is_ok();
                (
                    now,
                    steps
                        .into_iter()
                        .filter(|_| is_confirmed)
                        .map(|(_, id)| id)
                        .collect(),
                )
            }));
        }
    }

    fn confirm(&mut self, sent_at: Instant, ids: &[TaskId]) {
        for id in ids {
            if let Some(running) = self.running.get_mut(&id.to_string()) {
                running.confirmed_at = running.confirmed_at.max(sent_at);
            }
        }
    }

    /// Tells the steps whose leases may end soon. Another node or a person could then do their work again.
    fn doubt_old_leases(&self) {
        for running in self.running.values() {
            if running.confirmed_at.elapsed() >= DOUBT_AFTER {
                running.lease_in_doubt.cancel();
            }
        }
    }
}

/// Returns when the node must begin no more steps, because it stops or is being removed from its cluster.
async fn leaves(node: &Node) {
    tokio::select! {
        () = node.finishing.cancelled() => {}
        _ = node.pause.begun() => {}
    }
}

async fn caught_up(node: &Node) {
    while !node.access.is_current() {
        sleep(CATCH_UP_LOOK).await;
    }
}

/// Runs a step, and sends its completion until the partition's leader has answered.
async fn run(
    inside: Arc<Inside>,
    steps: Arc<HttpSteps>,
    mut step: ServedStep,
    answers: mpsc::Receiver<CompletionResult>,
) {
    let place = tokio::select! {
        biased;
        () = leaves(&steps.node) => None,
        () = steps.node.replica.until_disk_hangs() => None,
        () = step.lease_in_doubt.cancelled() => None,
        place = steps.places.acquire() => place.ok(),
    };
    let (ended, sent) = match place {
        Some(_place) => match steps.must_wait(&step).await {
            Some(pause) => (Ended::NotBegun(pause), None),
            None => {
                let ended = AssertUnwindSafe(steps.attempts.run_any(&*steps, &mut step));
                let ended = ended.catch_unwind().await;
                ended.unwrap_or_else(|_| (Ended::panicked(), None))
            }
        },
        None => (Ended::NotBegun(Duration::ZERO), None),
    };
    steps.observe(&step, &ended);
    let owner = (step.id, Unstored::of(&step));
    let completion = completion(step, ended, sent);
    deliver::deliver(&inside, &steps, owner, completion, answers).await;
}

impl HttpSteps {
    /// Returns a pause if the step must go back to its leader, because somebody has paused its connection, or may have revoked
    /// it. A node that is cut off from the leader of the catalog can still lead its partitions, and run steps.
    async fn must_wait(&self, step: &ServedStep) -> Option<Duration> {
        if step.connection.is_empty() {
            return None;
        }
        if timeout(CATCH_UP_WAIT, caught_up(&self.node)).await.is_err() {
            self.behind.notify_one();
            return Some(Duration::ZERO);
        }
        let routes = &self.node.access.table().agents.routes;
        let is_paused = routes.is_paused(step.tenant(), &step.connection, (self.node.clock)());
        is_paused.then_some(PAUSED_FOR)
    }

    /// Counts an attempt. Logs those that need a person.
    fn observe(&self, step: &ServedStep, ended: &Ended) {
        let outcome = match ended {
            Ended::Succeeded { .. } => "succeeded",
            Ended::Failed(error) if is_outcome_unknown(&error.code) => {
                tracing::warn!(
                    tenant = step.served.tenant,
                    flow_id = step.task.flow_id,
                    node = step.task.node,
                    task_id = step.task.id,
                    connection = step.connection,
                    "the request of an http step may have taken effect, but nobody knows; the step was not repeated"
                );
                UNKNOWN
            }
            Ended::Failed(_) => "failed",
            Ended::Throttled { .. } => "throttled",
            Ended::NotBegun(_) => "not_begun",
        };
        self.node.metrics.http_steps.with(&[outcome]).add(1);
        let is_abandoned = outcome == UNKNOWN && self.node.shutdown.is_cancelled();
        let noted = if is_abandoned { ABANDONED } else { outcome };
        self.unfinished.set_outcome(step.id, noted);
    }
}
