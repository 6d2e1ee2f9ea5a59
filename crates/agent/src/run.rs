//! `run`: keeps a stream to a node, and runs the steps that arrive on it.
//!
//! Steps and their results outlive the streams. Each new stream begins with the list of all tasks that this process has.
//! The cluster sends all others again without doubt, so that list must be complete.
//!
//! While the agent has steps or asks for them, its task must not touch the disk. If that hung, the agent would stay connected and
//! run none of them.

mod tasks;

use std::{pin::pin, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use sha2::{Digest as _, Sha256};
use tidemill_proto::{
    convert::timestamp,
    v1::{
        AgentAnswer, MachineHello, MachineWelcome, RenewMachineTokenRequest, RunAgentRequest,
        RunAgentResponse, agent_service_client::AgentServiceClient,
    },
};
use tidemill_types::{
    limits::{MACHINE_TOKEN_AGE_MS_MIN, WORK_MESSAGE_BYTES_MAX},
    token::{TokenKind, TokenText},
};
use tokio::{
    sync::mpsc,
    task::{JoinHandle, JoinSet, spawn_blocking},
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming, transport::Channel};
use url::Url;

use self::tasks::Tasks;
use crate::{
    AgentError, Folder, RELEASE,
    folder::{CA, CodeSettings, PYTHON, Settings, TOKEN},
    host,
    line::{Line, Trust, WAIT_MAX, call, signed},
    now,
    site::Machine,
    upgrade::Upgrades,
};

/// Shortest and longest pause between two attempts to connect.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// An error of the same kind is logged again after this time. Its first characters tell its kind.
const LOG_EVERY: Duration = Duration::from_secs(10 * 60);
const KIND_CHARS: usize = 60;
/// Time between two looks at what is due.
const TICK: Duration = Duration::from_millis(200);
/// How long a new process is rejected before it believes that it runs on a copy. The node needs less time to notice that
/// the former process has died with its machine.
const COPY_AFTER: Duration = Duration::from_secs(60);
/// How long an agent that stops waits for its requests, and then for the answers to its results.
const FINISH_MAX: Duration = Duration::from_secs(60);
const FLUSH_MAX: Duration = Duration::from_secs(10);
/// Pause after a renewal of the token has failed.
const RENEW_AGAIN: Duration = Duration::from_secs(60);
/// Shortest and longest pause between two trials of code that cannot run.
const TRIAL_PAUSE_MIN: Duration = Duration::from_secs(1);
const TRIAL_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long an attempt to connect waits for the disk.
const READ_WAIT: Duration = Duration::from_secs(1);

/// Returns a future that waits for SIGTERM or Ctrl+C.
///
/// # Errors
/// The system does not report signals.
pub fn stop_signal() -> Result<impl Future<Output = ()> + Send, AgentError> {
    #[cfg(unix)]
    let mut terminate = {
        use tokio::signal::unix::{SignalKind, signal};
        signal(SignalKind::terminate())
            .map_err(|error| AgentError(format!("cannot receive SIGTERM: {error}")))?
    };
    Ok(async move {
        #[cfg(unix)]
        let terminated = terminate.recv();
        #[cfg(not(unix))]
        let terminated = std::future::pending::<()>();
        tokio::select! {
            _ = terminated => {}
            Ok(()) = tokio::signal::ctrl_c() => {}
        }
    })
}

/// Runs the agent inside another program, which cannot be upgraded. Runs until `stop` ends, and then until the steps have ended and
/// their results have arrived.
///
/// # Errors
/// The machine has not joined, was removed, or is a copy of another one. Or it has stopped with results that have not arrived.
pub async fn run(folder: &Folder, stop: impl Future<Output = ()>) -> Result<(), AgentError> {
    run_once(folder, stop, false).await.map(|_| ())
}

/// Why the agent has ended. It has no steps any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    Stopped,
    /// Another program must continue.
    ForUpgrade,
}

/// Does the same as [`run`]. If `can_upgrade` is true, it also ends when a new program is ready.
pub(crate) async fn run_once(
    folder: &Folder,
    stop: impl Future<Output = ()>,
    can_upgrade: bool,
) -> Result<Ended, AgentError> {
    let (settings, token) = folder.joined()?;
    let upgrades = Upgrades::new(folder, can_upgrade && settings.upgrades);
    let (mut machine, mut last_error) = (Machine::new(settings.allow.clone()), String::new());
    machine.folders = settings.folders.as_slice().into();
    let (machine, mut trials) = (Arc::new(machine), JoinSet::new());
    if let Some(code) = settings.code {
        match crate::code::Code::start(folder, code, &machine).await {
            Ok(code) => {
                machine.code.get_or_init(|| code);
            }
            Err(error) if upgrades.needs_code()? => return Err(error),
            Err(error) => {
                tracing::error!(%error, "the agent runs only `http` steps until code can run");
                last_error = error.to_string();
                trials.spawn(start_code_later(folder.clone(), code, Arc::clone(&machine)));
            }
        }
    }
    let mut agent = Agent {
        folder,
        upgrades: &upgrades,
        line: Line::new(&settings, Trust::of(folder)?),
        settings,
        token,
        tasks: Tasks::new(Arc::clone(&machine)),
        finishing: machine.finishing.clone(),
        process: rand::random::<u64>().max(1),
        stream: 0,
        last_error,
        has_connected: false,
        reading: None,
        storing: None,
    };
    let give_up = async {
        stop.await;
        tracing::info!("the agent stops when its steps have ended");
        machine.finishing.cancel();
        sleep(FINISH_MAX).await;
        machine.shutdown.cancel();
        sleep(FLUSH_MAX).await;
    };
    tokio::select! {
        ended = agent.connect_again_and_again() => return ended,
        never = upgrades.run(&machine) => match never {},
        never = machine.freezes.watch() => match never {},
        () = give_up => {}
    }
    let lost = agent.tasks.holds().len();
    Err(AgentError(format!(
        "the agent has stopped, but the results of {lost} steps have not reached the cluster"
    )))
}

/// Repeats the trial of code until it succeeds, as a node does by starting its worker again.
///
/// The trial touches the disk, so it needs a task of its own. A blocking thread would not do, because the kernel kills the
/// processes of the sandbox when the thread that has started them ends.
async fn start_code_later(folder: Folder, settings: CodeSettings, machine: Arc<Machine>) {
    let mut pause = TRIAL_PAUSE_MIN;
    while machine.code.get().is_none() {
        sleep(pause).await;
        pause = (2 * pause).min(TRIAL_PAUSE_MAX);
        match crate::code::Code::start(&folder, settings, &machine).await {
            Ok(code) => {
                machine.code.get_or_init(|| code);
            }
            Err(error) => tracing::debug!(%error, "code still cannot run"),
        }
    }
}

struct Agent<'a> {
    folder: &'a Folder,
    upgrades: &'a Upgrades,
    settings: Settings,
    line: Line,
    token: TokenText,
    tasks: Tasks,
    finishing: CancellationToken,
    /// See [`MachineHello`] for these three.
    process: u64,
    stream: u32,
    last_error: String,
    has_connected: bool,
    /// The unfinished read of [`Self::read_again`]. A disk that hangs must not get a thread for each attempt.
    reading: Option<Reading>,
    storing: Option<Storing>,
}

type Reading = JoinHandle<(Option<Vec<Url>>, Option<Trust>)>;

/// The write of a new token. It outlasts its stream, because a further renewal would make the token invalid while it is written.
type Storing = JoinHandle<Result<TokenText, AgentError>>;

/// An open stream.
struct Stream {
    channel: Channel,
    outgoing: mpsc::Sender<RunAgentRequest>,
    incoming: Streaming<RunAgentResponse>,
    welcome: MachineWelcome,
    /// The value in the hello. Only a new stream can change it.
    runs_code: bool,
}

/// Why the agent has left a stream.
enum Left {
    /// It needs a new one.
    ForAnother,
    /// It stops or is upgraded, and has nothing more to report.
    ForGood,
}

impl Agent<'_> {
    async fn connect_again_and_again(&mut self) -> Result<Ended, AgentError> {
        let (begun, finishing) = (Instant::now(), self.finishing.clone());
        let (mut turn, mut pause) = (0, PAUSE_MIN);
        // The last logged error of each endpoint.
        let mut logged = vec![(String::new(), begun); self.settings.endpoints.len()];
        loop {
            self.read_again().await;
            logged.resize(self.settings.endpoints.len(), (String::new(), begun));
            let endpoint = self.settings.endpoints[turn % self.settings.endpoints.len()].clone();
            let is_last = finishing.is_cancelled();
            let opened = tokio::select! {
                opened = self.open(&endpoint) => opened,
                () = finishing.cancelled(), if !is_last => continue,
            };
            let error = match opened {
                Ok(stream) => {
                    let MachineWelcome { agent, machine, .. } = &stream.welcome;
                    tracing::info!(agent, machine, %endpoint, "the agent is connected");
                    // An error ends the process. Only before its first stream does it hold no results.
                    if !self.has_connected {
                        self.upgrades.confirm()?;
                    }
                    (self.has_connected, self.last_error) = (true, String::new());
                    logged.fill((String::new(), begun));
                    let opened_at = Instant::now();
                    let machine = self.tasks.machine();
                    machine.line.send_replace(Some((stream.channel.clone(), self.token.clone())));
                    let left = self.serve(stream, is_last).await;
                    machine.line.send_replace(None);
                    let status = match left {
                        Ok(Left::ForGood) if is_last => return Ok(Ended::Stopped),
                        Ok(Left::ForGood) => {
                            // The next program reads the token from the disk.
                            if let Some(storing) = self.storing.take() {
                                let _ = storing.await;
                            }
                            return self.upgrades.hand_over(machine.code.get().is_some()).map(|()| Ended::ForUpgrade);
                        }
                        Ok(Left::ForAnother) => continue,
                        Err(status) if status.code() == Code::Unauthenticated => return self.removed(),
                        Err(status) => status,
                    };
                    if opened_at.elapsed() > PAUSE_MAX {
                        pause = PAUSE_MIN;
                    }
                    self.last_error = format!("the line to the cluster broke: {}", status.message());
                    self.last_error.clone()
                }
                Err(_) if is_last && self.tasks.is_empty() => return Ok(Ended::Stopped),
                Err(status) if status.code() == Code::AlreadyExists && !self.has_connected && begun.elapsed() > COPY_AFTER => return Err(status.into()),
                // The cluster may have been restored from an old backup, or the address may lead to another one. So the token stays.
                Err(status) if status.code() == Code::Unauthenticated => "the cluster does not know this machine: if it was removed, join it with a new invitation".to_owned(),
                Err(status) => AgentError::from(status).to_string(),
            };
            let (logged, at) = &mut logged[turn % self.settings.endpoints.len()];
            // The end of an error may contain the time.
            let kind: String = error.chars().take(KIND_CHARS).collect();
            if kind != *logged || at.elapsed() >= LOG_EVERY {
                tracing::warn!(%endpoint, error, steps = self.tasks.holds().len(), "the agent has no connection and tries again");
                (*logged, *at) = (kind, Instant::now());
            }
            turn += 1;
            tokio::select! {
                // Many machines lose their node at the same moment.
                () = sleep(pause.mul_f64(rand::random_range(0.5..1.0))) => pause = (2 * pause).min(PAUSE_MAX),
                () = finishing.cancelled(), if !is_last => {}
            }
        }
    }

    /// Handles the end of the token, which the node of an open stream has reported.
    fn removed(&self) -> Result<Ended, AgentError> {
        #[cfg(not(target_os = "linux"))]
        use std::fs::remove_dir_all as remove_folder;

        // Packages can have more levels of folders than the standard library can delete.
        #[cfg(target_os = "linux")]
        use tidemill_python::sandbox::remove_folder;

        self.folder.delete(TOKEN)?;
        // There may be no packages.
        let _ = remove_folder(&self.folder.path().join(PYTHON));
        Err(AgentError("this machine was removed from its agent, and has deleted its token. To use it again, join it with a new invitation".to_owned()))
    }

    /// Reads the endpoints and the authority, because they may change, and a restart would lose the results in memory. While a
    /// file is missing, invalid or slow, its last valid content counts.
    async fn read_again(&mut self) {
        let folder = self.folder.clone();
        let read = move || {
            let pem = folder.read(CA).ok().flatten();
            (
                folder.endpoints(),
                pem.and_then(|pem| Trust::only(&pem).ok()),
            )
        };
        let reading = self.reading.get_or_insert_with(|| spawn_blocking(read));
        let Ok(found) = timeout(READ_WAIT, reading).await else {
            return;
        };
        self.reading = None;
        let (endpoints, trust) = found.unwrap_or_default();
        if let Some(endpoints) = endpoints {
            self.settings.endpoints = endpoints;
        }
        if let Some(trust) = trust {
            self.line = Line::new(&self.settings, trust);
        }
    }

    async fn open(&mut self, endpoint: &Url) -> Result<Stream, Status> {
        let channel = self
            .line
            .open(endpoint)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        self.stream += 1;
        let runs_code = self.tasks.machine().code.get().is_some();
        let hello = MachineHello {
            process: self.process,
            stream: self.stream,
            holds: self.tasks.holds(),
            host: host(),
            release: RELEASE.to_owned(),
            last_error: self.last_error.clone(),
            now: Some(timestamp(now())),
            runs_code,
            runs_connectors: tidemill_http_step::HAS_CONNECTORS,
        };
        // At most one message waits. Everything that ends meanwhile goes into the next one.
        let (outgoing, requests) = mpsc::channel(1);
        let first = outgoing.try_send(RunAgentRequest {
            hello: Some(hello),
            ..RunAgentRequest::default()
        });
        first.expect("a new channel has room for one message");
        let mut service = AgentServiceClient::new(channel.clone())
            .max_decoding_message_size(WORK_MESSAGE_BYTES_MAX);
        let opening = async {
            let mut incoming = service
                .run_agent(signed(&self.token, ReceiverStream::new(requests)))
                .await?
                .into_inner();
            let welcome = incoming.message().await?.and_then(|first| first.welcome);
            let welcome =
                welcome.ok_or_else(|| Status::unavailable("the node has ended the stream"))?;
            Ok(Stream {
                channel,
                outgoing,
                incoming,
                welcome,
                runs_code,
            })
        };
        let opened = timeout(2 * WAIT_MAX, opening).await;
        opened.unwrap_or_else(|_| Err(Status::unavailable("the node has not answered")))
    }

    /// Returns true if the agent must take no steps, because it changes to a new program. Code may run for an hour, so `http`
    /// steps continue until it has ended.
    fn is_draining(upgrades: &Upgrades, tasks: &Tasks) -> bool {
        upgrades.is_ready() && !tasks.runs_code()
    }

    /// Uses a stream until it ends. `is_last` is true if the agent stops, and so asks for no tasks on it.
    async fn serve(&mut self, stream: Stream, is_last: bool) -> Result<Left, Status> {
        let Stream {
            channel,
            outgoing,
            mut incoming,
            welcome,
            runs_code,
        } = stream;
        let is_draining = Self::is_draining(self.upgrades, &self.tasks);
        let is_leaving = is_last || is_draining;
        self.tasks.begin_stream(!is_leaving);
        let mut answering = FuturesUnordered::new();
        let mut answers = Vec::new();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut renewal = pin!(renew_token(
            self.folder,
            &channel,
            self.token.clone(),
            &welcome,
            self.settings.renew_token_after,
            &mut self.storing
        ));
        let mut was_asked = false;
        let left = loop {
            let has_answered = answering.is_empty() && answers.is_empty();
            if is_leaving && self.tasks.is_empty() && has_answered {
                break Left::ForGood;
            }
            let has_changed = Self::is_draining(self.upgrades, &self.tasks) != is_draining
                || self.tasks.machine().code.get().is_some() != runs_code;
            if has_changed && has_answered {
                break Left::ForAnother;
            }
            self.tasks.wants_code = runs_code && !self.upgrades.is_ready();
            let has_news = self.tasks.has_news() || !answers.is_empty();
            tokio::select! {
                message = incoming.message() => {
                    let mut message = message?.ok_or_else(|| Status::unavailable("the node has ended the stream"))?;
                    for request in std::mem::take(&mut message.requests) {
                        was_asked = true;
                        if !request.upgrade.is_empty() {
                            let upgrade = Some(self.upgrades.answer(request.upgrade));
                            answers.push(AgentAnswer { id: request.id, upgrade, ..AgentAnswer::default() });
                            continue;
                        }
                        let machine = self.tasks.machine();
                        // It outlasts the stream, because its answer may contain the only valid token.
                        answering.push(tokio::spawn(async move { machine.answer(request).await }));
                    }
                    self.tasks.receive(message);
                }
                () = self.tasks.collect() => {}
                Some(answer) = answering.next() => answers.extend(answer),
                // If the stream has ended, `incoming` returns the reason.
                Ok(permit) = outgoing.reserve(), if has_news => {
                    permit.send(RunAgentRequest { answers: std::mem::take(&mut answers), ..self.tasks.next_request() });
                }
                _ = ticks.tick() => self.tasks.tick(),
                // Tasks may be on their way. The next stream tells the cluster that they have not arrived.
                () = self.finishing.cancelled(), if !is_last && has_answered => break Left::ForAnother,
                token = &mut renewal => {
                    self.token = token;
                    break Left::ForAnother;
                }
            }
        };
        if was_asked {
            // Nobody confirms an answer. But the node ends the stream only after it has read all of it.
            drop(outgoing);
            let ended = async { while let Ok(Some(_)) = incoming.message().await {} };
            let _ = timeout(FLUSH_MAX, ended).await;
        }
        Ok(left)
    }
}

/// Waits until the token is old, gets another one, stores it, and returns it.
async fn renew_token(
    folder: &Folder,
    channel: &Channel,
    present: TokenText,
    welcome: &MachineWelcome,
    after: Duration,
    storing: &mut Option<Storing>,
) -> TokenText {
    if let Some(Ok(token)) = stored(storing).await {
        return token;
    }
    let after = if welcome.token_is_replaced {
        Duration::from_millis(MACHINE_TOKEN_AGE_MS_MIN)
    } else {
        after
    };
    sleep(after.saturating_sub(Duration::from_millis(welcome.token_age_ms))).await;
    // The same one for each attempt, so that the request can be repeated.
    let next = TokenText::new(TokenKind::Machine, rand::random());
    let request = RenewMachineTokenRequest {
        token_hash: Sha256::digest(next.expose()).to_vec().into(),
        token_number: welcome.token_number,
    };
    loop {
        let renewed = call(channel, signed(&present, request.clone())).await;
        let written = match renewed {
            Ok(_) => {
                let (folder, next) = (folder.clone(), next.clone());
                let write = move || folder.write(TOKEN, next.expose()).map(|()| next);
                *storing = Some(spawn_blocking(write));
                stored(storing).await.expect("the write has just begun")
            }
            Err(status) => Err(AgentError::from(status)),
        };
        match written {
            Ok(token) => return token,
            Err(error) => {
                tracing::warn!(%error, "the token cannot be renewed now; the present one stays valid")
            }
        }
        sleep(RENEW_AGAIN).await;
    }
}

/// Waits until a new token is on the disk. Returns `None` if none is being written.
async fn stored(storing: &mut Option<Storing>) -> Option<Result<TokenText, AgentError>> {
    let written = storing.as_mut()?.await;
    *storing = None;
    let written = written.unwrap_or_else(|error| Err(AgentError(error.to_string())));
    Some(written.inspect(|_| tracing::info!("the machine has a new token")))
}
