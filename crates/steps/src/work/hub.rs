//! The workers that are connected to this node, and the links to the partitions' leaders.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use tidemill_leader::{
    actor::AskError,
    turns::{Party, no_place, party, places},
};
use tidemill_node::metrics::Metrics;
use tidemill_proto::{
    peer::v1::{ServedOutcome, SessionCompletion},
    v1::{
        Completion, CompletionResult, CompletionStatus, Hello, Rebound, Renewal,
        completion::Outcome,
    },
};
use tidemill_shares::{Share, Shares};
use tidemill_types::{
    PartitionId, Scope, TaskId, TenantId,
    limits::{GATEWAY_TASKS_BYTES_MAX, WORKER_SESSIONS_MAX},
};
use tokio::sync::watch;

use super::{
    added::AddedMemory, credits::Changes, cut_off::CutOff, linger, link::Link, session::Session,
};
use crate::Node;

/// A session with more functions counts as several, because this node and each leader keep their names in memory.
const FUNCTIONS_OF_SESSION: usize = 16;
/// The same for the tasks that a worker brings from an earlier session, for its waiting reports and for its unread answers.
pub(super) const ITEMS_OF_SESSION: usize = 256;

/// The places of an open session, and the instance of its worker.
type Taken = (Share<Party>, String);

/// The part of this node that serves workers.
pub struct Hub {
    links: Vec<Arc<Link>>,
    last_session: AtomicU64,
    sessions: watch::Sender<u64>,
    places: Shares<Party>,
    /// The open sessions, by their ids.
    taken: Mutex<BTreeMap<u64, Taken>>,
    /// The instances of the workers that this node starts begin with this text. It is random, so no other worker has it.
    pub(super) own_prefix: String,
    pub(super) metrics: Arc<Metrics>,
    pub(super) cut_off: CutOff,
    pub(super) added: AddedMemory,
}

impl Hub {
    pub fn new(node: &Node) -> Arc<Self> {
        Arc::new(Self {
            links: (1..=node.partition_count())
                .map(|id| {
                    let message_bytes_max = node.config.message_bytes_max;
                    let window = GATEWAY_TASKS_BYTES_MAX / u64::from(node.partition_count());
                    Arc::new(Link::new(PartitionId(id), message_bytes_max, window))
                })
                .collect(),
            last_session: AtomicU64::new(0),
            sessions: watch::Sender::new(0),
            places: places(WORKER_SESSIONS_MAX),
            taken: Mutex::default(),
            own_prefix: format!("{:032x}", rand::random::<u128>()),
            metrics: Arc::clone(&node.metrics),
            cut_off: CutOff::default(),
            added: AddedMemory::default(),
        })
    }

    /// Keeps a stream to the leader of each partition, until the node stops.
    pub fn spawn_links(self: &Arc<Self>, node: &Arc<Node>) {
        let (hub, watched) = (Arc::clone(self), Arc::clone(node));
        tokio::spawn(async move {
            let watch = hub.cut_off.watch(&watched);
            watched.shutdown.run_until_cancelled(watch).await;
        });
        for link in &self.links {
            let run = Arc::clone(link).run(Arc::clone(self), Arc::clone(node));
            let (hub, node) = (Arc::clone(self), Arc::clone(node));
            tokio::spawn(async move {
                tokio::select! {
                    () = run => {}
                    () = hub.all_left(&node) => {}
                }
            });
        }
    }

    /// Waits until the node is stopping and all workers have disconnected, or have had enough time for it.
    async fn all_left(&self, node: &Node) {
        node.shutdown.cancelled().await;
        let mut sessions = self.sessions.subscribe();
        tokio::select! {
            _ = sessions.wait_for(|sessions| *sessions == 0) => {}
            () = linger(node) => {}
        }
    }

    pub fn partitions(&self) -> usize {
        self.links.len()
    }

    /// Returns true if the partition with this index is down, while others work.
    pub fn is_left_out(&self, partition: usize) -> bool {
        self.links.get(partition).is_some_and(|link| link.is_down())
            && !self.links.iter().all(|link| link.is_down())
    }

    /// Returns true if workers that do not read their tasks take room from other workers.
    pub fn is_pressed(&self) -> bool {
        self.added.is_pressed() || self.links.iter().any(|link| link.is_pressed())
    }

    /// Registers a worker that has connected, with its scope and the mark of its token, or 0. Its credits follow later.
    /// `bytes_max` is the approximate maximum of the total size of its tasks. The worker inside this node has the tenant
    /// [`TenantId::ALL`].
    pub fn open(
        &self,
        (scope, token): (&Scope, u64),
        hello: Hello,
        bytes_max: u64,
    ) -> Result<Arc<Session>, AskError> {
        let functions = hello.serves.len().div_ceil(FUNCTIONS_OF_SESSION);
        let places = functions.max(1) + hello.holds.len() / ITEMS_OF_SESSION;
        let place = self.places.try_take_many(party(scope), places);
        let place = place.ok_or_else(no_place)?;
        let id = self.last_session.fetch_add(1, Relaxed) + 1;
        self.taken().insert(id, (place, hello.instance.clone()));
        self.sessions.send_modify(|sessions| *sessions += 1);
        let is_inside = scope.tenant == TenantId::ALL;
        let in_hand = Arc::clone(if is_inside {
            &self.metrics.http_steps_in_hand
        } else {
            &self.metrics.worker_tasks_in_hand
        });
        let partitions = self.links.len();
        let mut session = Session::new(id, scope, hello, partitions, bytes_max, in_hand);
        session.token = token;
        let session = Arc::new(session);
        if !is_inside {
            self.metrics.worker_sessions.add(1.0);
            self.metrics.worker_sessions_opened.add(1);
        }
        for link in &self.links {
            link.open(&session);
        }
        Ok(session)
    }

    /// Takes further places for a session that keeps this number of small items in memory.
    pub fn hold_items(
        &self,
        session: &Session,
        items: usize,
    ) -> Result<Option<Share<Party>>, AskError> {
        if items < ITEMS_OF_SESSION {
            return Ok(None);
        }
        let party = (session.tenant, Arc::clone(&session.account));
        let share = self.places.try_take_many(party, items / ITEMS_OF_SESSION);
        share.map(Some).ok_or_else(no_place)
    }

    /// Holds places for the answers that a worker has not read. Returns when there are none left, and its stream must end.
    pub async fn hold_answers(&self, session: &Session) -> AskError {
        let mut held = None;
        loop {
            session.crowded.notified().await;
            drop(held.take());
            match self.hold_items(session, session.answers()) {
                Ok(share) => held = share,
                Err(error) => return error,
            }
        }
    }

    /// Returns all tasks of a worker that has received none of them. Call this before [`close`](Self::close).
    pub fn give_back(&self, session: &Session) {
        for link in &self.links {
            link.give_back(session, Vec::new());
        }
    }

    /// Returns the tasks that were not sent to a worker whose stream or call has ended, also those on their way to this node. Call
    /// this before [`close`](Self::close).
    pub fn give_back_unsent(&self, session: &Session) {
        for (partition, link) in self.links.iter().enumerate() {
            link.give_back(session, session.sent_tasks(partition));
        }
    }

    /// Returns tasks that the worker has never received, while its session stays open. If the leader changes meanwhile, the
    /// next one frees their leases, because the session no longer holds them. Waits only for room.
    pub async fn return_tasks(&self, session: &Session, tasks: Vec<String>) {
        for task_id in tasks {
            self.send_limits(session, session.free(&task_id));
            let Ok(task) = task_id.parse::<TaskId>() else {
                continue;
            };
            let Some(link) = self.link_of(task) else {
                continue;
            };
            let completion = Completion {
                task_id,
                outcome: Some(Outcome::Rebound(Rebound::default())),
                ..Completion::default()
            };
            let sent = SessionCompletion {
                session: session.id,
                completion: Some(completion),
                tenant: session.tenant.0,
                account: session.account.to_string(),
                served: ServedOutcome::NotBegun.into(),
                ..SessionCompletion::default()
            };
            link.complete(task, sent, true).await;
        }
    }

    /// Removes a worker that has disconnected. Its leases stay valid, because it may reconnect to this node or to
    /// another.
    pub fn close(&self, session: &Session) {
        drop(self.taken().remove(&session.id));
        for link in &self.links {
            link.close(session.id);
        }
        self.sessions.send_modify(|sessions| *sessions -= 1);
        if session.tenant != TenantId::ALL {
            self.metrics.worker_sessions.add(-1.0);
            self.metrics.worker_sessions_closed.add(1);
        }
    }

    /// Returns true if a worker with this instance has an open session.
    pub fn is_connected(&self, instance: &str) -> bool {
        self.taken().values().any(|(_, open)| open == instance)
    }

    fn taken(&self) -> MutexGuard<'_, BTreeMap<u64, Taken>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the changed limits to the partitions' leaders.
    pub fn send_limits(&self, session: &Session, changes: Changes) {
        for partition in changes {
            self.links[partition].send_limits(session.id);
        }
    }

    fn link_of(&self, task: TaskId) -> Option<&Arc<Link>> {
        let partition = task.step.execution.partition();
        self.links.get(usize::from(partition.0).checked_sub(1)?)
    }

    /// Frees the credit of a completed task at once, and sends the completion to the partition's leader.
    pub async fn complete(&self, session: &Session, task: TaskId, completion: Completion) {
        let completion = SessionCompletion {
            completion: Some(completion),
            tenant: session.tenant.0,
            ..SessionCompletion::default()
        };
        self.complete_served(session, task, completion).await;
    }

    /// Like [`complete`](Self::complete), for the worker inside this node: it names the tenant of the task.
    pub async fn complete_served(
        &self,
        session: &Session,
        task: TaskId,
        mut completion: SessionCompletion,
    ) {
        completion.session = session.id;
        completion.account = session.account.to_string();
        let id = completion.completion.as_ref();
        let id = id.map_or("", |completion| completion.task_id.as_str());
        let Some(link) = self.link_of(task) else {
            session.result(CompletionResult {
                task_id: id.to_owned(),
                status: CompletionStatus::LeaseLost.into(),
                message: String::new(),
            });
            return;
        };
        let (changes, was_held) = session.complete(id);
        self.send_limits(session, changes);
        link.complete(task, completion, was_held).await;
    }

    /// Sends a marker to a partition's leader, behind all sessions and the reports of its tenant. When its answer arrives, all
    /// tasks that the leader has sent before have arrived too. Returns the task id of the marker.
    pub async fn send_marker(&self, session: &Session, partition: usize) -> String {
        self.links[partition].send_marker(session).await
    }

    /// Forwards the renewal of a lease to the partition's leader. `tenant` is that of the task.
    pub async fn renew(&self, session: &Session, tenant: TenantId, task: TaskId, renewal: Renewal) {
        if let Some(link) = self.link_of(task) {
            link.renew(tenant, session, renewal).await;
        } else {
            // The partition does not exist, so there is no lease. The worker must stop the task.
            let changes = session.lose(renewal.task_id);
            self.send_limits(session, changes);
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::ComponentFunction;

    use super::*;

    fn hub(sessions_max: usize) -> Hub {
        Hub {
            links: Vec::new(),
            last_session: AtomicU64::new(0),
            sessions: watch::Sender::new(0),
            places: places(sessions_max),
            taken: Mutex::default(),
            own_prefix: "own".to_owned(),
            metrics: Arc::new(Metrics::new()),
            cut_off: CutOff::default(),
            added: AddedMemory::default(),
        }
    }

    #[tokio::test]
    async fn unread_answers_count_as_sessions() {
        let hub = hub(16);
        let session = hub.open((&Scope::open(), 0), Hello::default(), 0);
        let session = session.expect("a place");
        let answer = |places: usize| {
            for _ in 0..places * ITEMS_OF_SESSION {
                session.result(CompletionResult::default());
            }
        };
        let mut holding = std::pin::pin!(hub.hold_answers(&session));
        answer(4);
        assert!(futures::poll!(&mut holding).is_pending());
        while session.take().is_some() {}
        assert!(futures::poll!(&mut holding).is_pending());
        let of_others = hub.hold_items(&session, 8 * ITEMS_OF_SESSION);
        assert!(of_others.is_ok(), "answers that were read hold no places");
        drop(of_others);
        answer(16);
        assert!(futures::poll!(&mut holding).is_ready());
    }

    #[test]
    fn instance_is_connected_while_its_session_is_open() {
        let hub = hub(16);
        let hello = Hello {
            instance: "own".to_owned(),
            ..Hello::default()
        };
        let session = hub.open((&Scope::open(), 0), hello, 0).expect("a place");
        assert!(hub.is_connected("own") && !hub.is_connected("other"));
        hub.close(&session);
        assert!(!hub.is_connected("own"));
    }

    #[test]
    fn connected_workers_are_limited() {
        let hub = hub(WORKER_SESSIONS_MAX);
        let open = || hub.open((&Scope::open(), 0), Hello::default(), 0);
        let sessions: Vec<_> = std::iter::from_fn(|| open().ok()).collect();
        assert_eq!(sessions.len(), WORKER_SESSIONS_MAX / 16 * 9);
        assert!(matches!(open(), Err(AskError::Overloaded { .. })));
        assert_eq!(hub.metrics.worker_sessions.get(), sessions.len() as f64);
        hub.close(&sessions[0]);
        assert!(open().is_ok(), "there is room after a worker has left");
        assert!(open().is_err());
        let other = Scope {
            actor: "service:other".into(),
            ..Scope::open()
        };
        let of_other = hub.open((&other, 0), Hello::default(), 0);
        assert!(of_other.is_ok(), "accounts share the places");

        sessions
            .iter()
            .skip(1)
            .for_each(|session| hub.close(session));
        let large = Hello {
            serves: vec![ComponentFunction::default(); 1_000],
            ..Hello::default()
        };
        let open = || hub.open((&other, 0), large.clone(), 0).ok();
        let sessions: Vec<_> = std::iter::from_fn(open).collect();
        let opened = sessions.len();
        assert!((100..200).contains(&opened), "{opened}");

        sessions.iter().for_each(|session| hub.close(session));
        let holding = Hello {
            holds: vec![String::new(); 10_000],
            ..Hello::default()
        };
        let open = || hub.open((&other, 0), holding.clone(), 0).ok();
        let opened = std::iter::from_fn(open).count();
        assert!((200..300).contains(&opened), "{opened}");
    }
}
