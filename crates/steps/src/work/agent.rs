//! `RunAgent`: the stream of a machine of an agent. It has a session like any worker, but gets only the steps of
//! its agent's connections.
//!
//! Python code has a second session with credits of its own, because a machine runs far fewer of these steps at once.
//!
//! A machine is a stranger. This code must not send it anything of other connections, and must bound all that it sends.

mod completion;
mod requests;
mod task;

use std::{
    collections::HashSet,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, future::select_all, stream::FuturesUnordered};
use prost::Message as _;
use tidemill_access::agents::{KnownMachine, change};
use tidemill_flow::{Builtin, python};
use tidemill_leader::{actor::AskError, checks::invalid, status::status};
use tidemill_proto::{
    convert::timestamp_from,
    peer::v1::{MachineConnects, MachineIsSeen, change_agent_request::Change},
    stream::Inbound,
    v1::{
        AgentTask, ComponentFunction, Hello, Machine, MachineHello, MachineWelcome, Renewal,
        RunAgentRequest, RunAgentResponse,
    },
};
use tidemill_types::{
    TaskId,
    level::Feature,
    limits::{
        HTTP_ERROR_BODY_BYTES_MAX, MACHINE_LEASE_MS, MACHINE_REQUESTS_MAX, MACHINE_STEPS_MAX,
        MACHINE_TEXT_CHARS_MAX, WORK_ITEMS_PER_MESSAGE_MAX, WORKER_TASKS_BYTES_MAX,
    },
    text::truncate,
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::{requests::OpenRequests, task::Prepared};
use super::{
    credentials::require_protection,
    delivery::{Delivery, Message, Unread, first_message, reserve},
    hub::Hub,
    linger, reported,
    session::{News, Session},
    stream::{Connected, WorkerGateway, check_holds},
    window::OnWay,
};
use crate::{
    Node,
    agents::{Asked, presence},
};

/// How long a new stream waits for partitions without a leader.
const LEADERS_WAIT: Duration = Duration::from_secs(2);
/// Time between two notes in the catalog that the machine is connected. If this node dies, the last note is the only trace.
const SEEN_EVERY: Duration = Duration::from_secs(5 * 60);
/// Time between two looks whether the upgrade of the cluster is complete.
const LEVEL_EVERY: Duration = Duration::from_secs(5);
/// Minimum time between two notes of errors.
const ERRORS_EVERY: Duration = Duration::from_secs(10);
/// Maximum size of the answer to a request: its body, and as much again for its headers and their framing.
const ANSWER_BYTES_MAX: usize = 4 * HTTP_ERROR_BODY_BYTES_MAX;

/// The messages to a machine.
pub type AgentStream = Pin<Box<dyn Stream<Item = Result<RunAgentResponse, Status>> + Send>>;

/// The open stream of a machine.
struct Line {
    /// False for older releases, which would take the step of a connector for one of `http`.
    runs_connectors: bool,
    node: Arc<Node>,
    hub: Arc<Hub>,
    machine: KnownMachine,
    /// The session for `http` steps, and then that for code if all leaders know such sessions.
    connected: Vec<Connected>,
    sender: mpsc::Sender<Message<RunAgentResponse>>,
    unread: Unread<RunAgentResponse>,
    asked: Mutex<OpenRequests>,
    /// The connections whose tokens are being renewed, because the machine has reported a refusal.
    renewing: Arc<Mutex<HashSet<String>>>,
    /// The last error of a step.
    error: watch::Sender<String>,
    /// Cancelled when a task has needed a key for secrets that this node lacks.
    keyless: CancellationToken,
}

impl WorkerGateway {
    /// Opens the stream of a machine that has signed in with the token of this hash.
    pub async fn run_agent(
        &self,
        machine: KnownMachine,
        token: Bytes,
        mut inbound: Inbound<RunAgentRequest>,
    ) -> Result<AgentStream, Status> {
        let Self { node, hub } = self;
        let protected = require_protection(&node.config, "", "steps of agents");
        protected.map_err(|error| Status::failed_precondition(error.message))?;
        let hello = first_message(node, &mut inbound).await?.hello;
        let mut hello =
            hello.ok_or_else(|| status(invalid("hello", "must be in the first message")))?;
        check_hello(&mut hello).map_err(status)?;
        let (holds, stream) = (std::mem::take(&mut hello.holds), hello.stream);
        let (runs_code, runs_connectors) = (hello.runs_code, hello.runs_connectors);
        let stored = admit(node, &machine, &token, hello).await?;
        let process = u64::from(stored.process_number) << 32;
        let open = |component: &str, instance: &str| {
            let hello = Hello {
                worker: format!("{}/{}", machine.agent, machine.name),
                serves: vec![ComponentFunction {
                    component: component.to_owned(),
                    function: String::new(),
                }],
                lease_ms: MACHINE_LEASE_MS,
                instance: format!("{:x}{instance}", machine.id),
                session: process | u64::from(stream),
                // The process knows which of the tasks since then have reached it.
                first_session: process | 1,
                holds: holds.clone(),
                ..Hello::default()
            };
            Connected::open(
                hub,
                (&machine.scope, machine.id),
                hello,
                WORKER_TASKS_BYTES_MAX,
            )
            .map_err(status)
        };
        let mut connected = vec![open(Builtin::Http.component(), "")?];
        if node.replica.has(Feature::CodeAtAgents) {
            // Also without code: the session then frees the leases of a former process that ran code.
            connected.push(open(
                if runs_code { python::COMPONENT } else { "" },
                "-code",
            )?);
        }
        let newest = stored.token.unwrap_or_default();
        let issued_at = newest
            .issued_at
            .as_ref()
            .map(timestamp_from)
            .unwrap_or_default();
        let welcome = MachineWelcome {
            agent: machine.agent.clone(),
            machine: machine.name.clone(),
            token_number: newest.number,
            token_age_ms: (node.clock)().millis_since(issued_at),
            token_is_replaced: newest.hash != token,
        };
        let (sender, delivery) = Delivery::new();
        let line = Line {
            node: Arc::clone(node),
            hub: Arc::clone(hub),
            machine,
            runs_connectors,
            connected,
            sender,
            unread: delivery.unread(),
            asked: Mutex::default(),
            renewing: Arc::default(),
            error: watch::Sender::default(),
            keyless: CancellationToken::new(),
        };
        tidemill_leader::processor::spawn(line.run(welcome, inbound));
        Ok(Box::pin(delivery))
    }
}

fn check_hello(hello: &mut MachineHello) -> Result<(), AskError> {
    if hello.process == 0 || hello.stream == 0 {
        return Err(invalid("hello", "needs `process` and `stream`"));
    }
    check_holds(&hello.holds)?;
    for text in [&mut hello.host, &mut hello.release, &mut hello.last_error] {
        truncate(text, MACHINE_TEXT_CHARS_MAX);
    }
    Ok(())
}

fn task_id(field: &str, text: &str) -> Result<TaskId, AskError> {
    text.parse::<TaskId>()
        .map_err(|error| invalid(field, error.to_string()))
}

/// Lets the catalog number the process of a machine. Rejects it while another process has a stream.
async fn admit(
    node: &Arc<Node>,
    machine: &KnownMachine,
    token: &Bytes,
    mut hello: MachineHello,
) -> Result<Machine, Status> {
    let KnownMachine {
        scope,
        agent,
        name,
        id,
    } = machine;
    // All leaders know the same sessions. If none answers, a copy replaces the original, which repeats no request.
    let agents = std::slice::from_ref(agent);
    let mut partitions: Vec<_> = node.partitions.iter().collect();
    partitions.sort_by_cached_key(|partition| partition.leadership().borrow().leader.is_none());
    let mut asked: FuturesUnordered<_> = partitions
        .into_iter()
        .take(3)
        .map(|partition| presence(node, partition, scope.tenant, agents))
        .collect();
    let (mut is_connected, deadline) = (false, Instant::now() + LEADERS_WAIT);
    while let Ok(Some(answer)) = timeout_at(deadline, asked.next()).await {
        if let Ok(known) = answer {
            is_connected = known.iter().any(|agent| agent.connected.contains(id));
            break;
        }
    }
    drop(asked);
    // A cluster that is restored from a backup has leases of tasks that this process has finished since then. It must not
    // conclude that they never arrived. It has another origin, so every process is new to it.
    hello.process ^= node.replica.origin().0;
    let (process, host) = (hello.process, hello.host.clone());
    let connect = MachineConnects {
        token: token.clone(),
        hello: Some(hello),
        is_connected,
    };
    let changed = change(node, scope, agent, "", Change::Connect(connect)).await?;
    let mut machines = changed.agent.unwrap_or_default().machines.into_iter();
    match machines.find(|stored| stored.id == *id) {
        Some(stored) if stored.process == process => Ok(stored),
        Some(stored) if is_connected => Err(Status::already_exists(format!(
            "the machine {name:?} is connected already, from the host {:?}. If this host, {host:?}, is a copy of it, \
             join it with an invitation of its own",
            stored.host
        ))),
        _ => Err(status(AskError::Unavailable(
            "the machine has connected a moment ago".into(),
        ))),
    }
}

impl Line {
    async fn run(self, welcome: MachineWelcome, inbound: Inbound<RunAgentRequest>) {
        let (tenant, account) = (self.machine.scope.tenant, &*self.machine.scope.actor);
        tracing::info!(
            tenant = tenant.0,
            machine = account,
            "a machine of an agent has connected"
        );
        let (requests, asked) = mpsc::channel(MACHINE_REQUESTS_MAX);
        self.node.machines.add(tenant, self.machine.id, requests);
        let serve = async {
            self.await_leaders().await;
            self.send(
                RunAgentResponse {
                    welcome: Some(welcome),
                    ..RunAgentResponse::default()
                },
                None,
            )
            .await?;
            tokio::select! {
                ended = self.read(inbound) => ended,
                ended = self.write() => ended,
                ended = self.pass_on(asked) => ended,
                () = self.report() => Ok(()),
                () = self.report_stop() => Ok(()),
                () = self.show_life() => Ok(()),
            }
        };
        // The stream may end at any moment: with its next one, the machine says which tasks have arrived.
        let ended = tokio::select! {
            ended = serve => ended,
            () = self.sender.closed() => Ok(()),
            _ = select_all(self.sessions().map(|session| Box::pin(session.superseded.cancelled()))) => {
                Err(Status::aborted("the machine has opened a newer stream"))
            }
            (error, ..) = select_all(self.sessions().map(|session| Box::pin(self.hub.hold_answers(session)))) => {
                Err(status(error))
            }
            () = self.lacks_session() => Err(Status::unavailable("the cluster has been upgraded")),
            () = self.lacks_key() => Err(Status::unavailable("this node lacks the key for secrets")),
            error = self.hub.cut_off.next() => Err(status(error)),
            () = linger(&self.node) => Err(Status::unavailable("the node is shutting down")),
        };
        tracing::info!(
            tenant = tenant.0,
            machine = account,
            "a stream of a machine of an agent has ended"
        );
        let Self {
            node,
            machine,
            connected,
            sender,
            unread,
            asked,
            ..
        } = self;
        drop((connected, asked));
        let tell = unread.end(sender, ended);
        let note = node
            .shutdown
            .run_until_cancelled(note_seen(&node, &machine, String::new()));
        tokio::join!(tell, note);
    }

    fn sessions(&self) -> impl DoubleEndedIterator<Item = &Session> {
        self.connected.iter().map(|connected| &*connected.session)
    }

    /// Returns the session that has a task. If none has, any will do.
    fn session_of(&self, task: &str) -> &Session {
        let found = self.sessions().rfind(|session| session.has_task(task));
        found.unwrap_or(&self.connected[0].session)
    }

    /// Returns true if a task has lost its lease, for example because its execution was cancelled.
    fn has_lost(&self, task: &AgentTask) -> bool {
        let id = task.task.as_ref().map_or("", |task| &task.id);
        !self.sessions().any(|session| session.has_task(id))
    }

    /// Waits until the machine could have a session for code, if it has none.
    async fn lacks_session(&self) {
        if self.connected.len() > 1 {
            return std::future::pending().await;
        }
        while !self.node.replica.has(Feature::CodeAtAgents) {
            sleep(LEVEL_EVERY).await;
        }
    }

    /// Waits until the leaders have handled the sessions. They have then freed the tasks that never arrived, so the machine
    /// may stop without leaving any in doubt.
    async fn await_leaders(&self) {
        let answered = async {
            let mut markers = HashSet::new();
            for partition in 0..self.hub.partitions() {
                for session in self.sessions() {
                    markers.insert(self.hub.send_marker(session, partition).await);
                }
            }
            // The sessions have no credits yet, so no task can arrive.
            while !markers.is_empty() {
                for result in self.news().await.results {
                    markers.remove(&result.task_id);
                }
            }
        };
        let _ = timeout(LEADERS_WAIT, answered).await;
    }

    async fn news(&self) -> News {
        loop {
            // Code comes first: it has few tasks, so it cannot keep the others waiting.
            if let Some(news) = self.sessions().rev().find_map(Session::take) {
                return news;
            }
            select_all(
                self.sessions()
                    .map(|session| Box::pin(session.news.notified())),
            )
            .await;
        }
    }

    fn asked(&self) -> MutexGuard<'_, OpenRequests> {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn send(&self, message: RunAgentResponse, on_way: Option<OnWay>) -> Result<(), Status> {
        let permit = reserve(&self.hub, &self.sender).await?;
        permit.send(Ok((message, Vec::from_iter(on_way))));
        Ok(())
    }

    async fn read(&self, mut inbound: Inbound<RunAgentRequest>) -> Result<(), Status> {
        loop {
            for session in self.sessions() {
                session.has_room().await;
            }
            let Some(request) = inbound.message().await? else {
                return Ok(());
            };
            let request_bytes = request.encoded_len();
            let RunAgentRequest {
                hello,
                credits,
                code_credits,
                completions,
                renewals,
                answers,
            } = request;
            let longest = completions.len().max(renewals.len()).max(answers.len());
            if hello.is_some() || longest > WORK_ITEMS_PER_MESSAGE_MAX {
                let reason = format!(
                    "may have at most {WORK_ITEMS_PER_MESSAGE_MAX} completions, renewals and answers, and only the first has `hello`"
                );
                return Err(status(invalid("request", reason)));
            }
            let parts = completions
                .iter()
                .filter_map(|sent| sent.completion.as_ref());
            let items =
                parts.map(reported::items).sum::<usize>() + completions.len() + renewals.len();
            let places = self.hub.hold_items(&self.connected[0].session, items);
            let _places = places.map_err(status)?;
            for answer in answers
                .into_iter()
                .filter(|answer| answer.encoded_len() <= ANSWER_BYTES_MAX)
            {
                self.asked().answer(answer);
            }
            // Completions go before credits. Otherwise the credits of completed tasks would count twice.
            for completion in completions {
                self.complete(completion, request_bytes)
                    .await
                    .map_err(status)?;
            }
            for task in renewals {
                let id = task_id("renewals", &task).map_err(status)?;
                let session = self.session_of(&task);
                let renewal = Renewal {
                    task_id: task,
                    progress: String::new(),
                };
                self.hub.renew(session, session.tenant, id, renewal).await;
            }
            let is_open = !self.node.shutdown.is_cancelled() && !self.keyless.is_cancelled();
            for (session, credits) in self.sessions().zip([credits, code_credits]) {
                if let Some(credits) = credits.filter(|_| is_open) {
                    self.hub
                        .send_limits(session, session.set_credits(credits.min(MACHINE_STEPS_MAX)));
                }
            }
        }
    }

    async fn write(&self) -> Result<(), Status> {
        // A task may wait for the token of its connection, and the machine itself may have to fetch that.
        let mut preparing = FuturesUnordered::new();
        loop {
            tokio::select! {
                News { tasks, results, lost_leases } = self.news() => {
                    preparing.extend(tasks.into_iter().map(|task| self.prepare(task)));
                    if !results.is_empty() || !lost_leases.is_empty() {
                        self.send(RunAgentResponse { results, lost_leases, ..RunAgentResponse::default() }, None).await?;
                    }
                }
                Some(prepared) = preparing.next() => match prepared {
                    // The machine has ignored the loss of this lease, because it did not know the task yet.
                    Prepared::Task(task, _) if self.has_lost(&task) => {}
                    Prepared::Task(task, on_way) => {
                        self.send(RunAgentResponse { tasks: vec![*task], ..RunAgentResponse::default() }, Some(on_way)).await?;
                    }
                    Prepared::Failed => {}
                    Prepared::ForOthers(task) => self.hub.return_tasks(self.session_of(&task), vec![task]).await,
                },
            }
        }
    }

    /// Sends the requests that belong to no step.
    async fn pass_on(&self, mut requests: mpsc::Receiver<Asked>) -> Result<(), Status> {
        let mut id = 0;
        while let Some((mut request, answer)) = requests.recv().await {
            id += 1;
            request.id = id;
            if !self.asked().add(&request, answer) {
                continue;
            }
            self.send(
                RunAgentResponse {
                    requests: vec![request],
                    ..RunAgentResponse::default()
                },
                None,
            )
            .await?;
        }
        Err(Status::aborted("the machine has opened a newer stream"))
    }

    /// Sends empty messages until it is dropped. After 5 s without one, the machine would send a ping, which may wait too long behind
    /// a large result on a slow line.
    async fn show_life(&self) {
        const EVERY: Duration = Duration::from_secs(3);
        loop {
            sleep(EVERY).await;
            // If there is no room, other messages are on their way.
            let _ = self.sender.try_send(Ok(Default::default()));
        }
    }

    /// Keeps the state of the machine in the catalog up to date. Runs until it is dropped.
    async fn report(&self) {
        let mut errors = self.error.subscribe();
        loop {
            let error = match timeout(SEEN_EVERY, errors.changed()).await {
                Ok(_) => errors.borrow_and_update().clone(),
                Err(_) => String::new(),
            };
            note_seen(&self.node, &self.machine, error).await;
            sleep(ERRORS_EVERY).await;
        }
    }

    /// Notes that the machine is connected when this node begins to stop. The end of the stream is too late for that: the
    /// catalog may have no leader by then. Runs until it is dropped.
    async fn report_stop(&self) {
        self.node.finishing.cancelled().await;
        note_seen(&self.node, &self.machine, String::new()).await;
        std::future::pending::<()>().await;
    }
}

async fn note_seen(node: &Node, machine: &KnownMachine, error: String) {
    let seen = Change::Seen(MachineIsSeen {
        id: machine.id,
        error,
    });
    if let Err(error) = change(node, &machine.scope, &machine.agent, "", seen).await {
        tracing::debug!(%error, "the catalog has not noted the state of a machine");
    }
}
