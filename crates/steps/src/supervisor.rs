//! Starts the workers that run other people's code, and starts them again when they end.
//!
//! The workers are `tidemill worker python` and `tidemill worker node`. Each is a process of its own, so that the code
//! cannot stop the node. It gets its steps through the gRPC port, like the workers of users. It ends with the node,
//! however the node ends.
//!
//! Code outlives a killed node by a moment. So the workers get the sockets of the public ports, which then stay in use until
//! all code has ended (`keeper.rs` in the crate `python`).

use std::{
    convert::Infallible,
    ffi::OsStr,
    io::{self, IoSlice},
    mem::MaybeUninit,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::PathBuf,
    process::{ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use rustix::{
    net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg},
    process::{Pid, Signal, kill_process, kill_process_group},
};
use tidemill_leader::Faults;
use tidemill_node::config::{ComponentOptions, Config, PythonOptions};
use tidemill_replica::node_name;
use tidemill_types::{
    Permissions, Scope, environment,
    token::{TokenKind, TokenText},
};
use tokio::{
    fs::{self, DirBuilder, OpenOptions},
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStderr, Command},
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::work::WorkerGateway;

/// This program. The link is right even after an upgrade has replaced the file.
const PROGRAM: &str = "/proc/self/exe";
const TOKEN: &str = "token";
/// First pause before the worker starts again. The pause doubles while the worker keeps ending soon.
const RESTART_MIN: Duration = Duration::from_secs(1);
const RESTART_MAX: Duration = Duration::from_secs(60);
/// A worker counts as a problem when the pause has grown to this, after its fourth early end in a row.
const REPORTED_PAUSE: Duration = Duration::from_secs(8);
/// A running worker counts as a problem after this time without a connection to its node.
const REPORTED_ABSENCE: Duration = Duration::from_secs(30);
/// The same before its first attempt to connect. It may download Python first.
const REPORTED_START: Duration = Duration::from_secs(600);
/// Time between two checks of that connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The part of the time for steps in which a stopping worker gives back those that it could not finish.
const GIVE_BACK: Duration = Duration::from_secs(3);
/// How long to wait for the last lines of a worker that has ended.
const LOG_WAIT: Duration = Duration::from_millis(200);
/// A longer line of the worker's log is divided.
const LINE_BYTES_MAX: u64 = 8 * 1024;
/// The environment variables that the worker gets, besides those of uv, npm and proxies. Others may contain secrets.
const VARIABLES: [&str; 10] = [
    "PATH",
    "HOME",
    "TMPDIR",
    "LANG",
    "LC_ALL",
    "TZ",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "XDG_CACHE_HOME",
    "NODE_EXTRA_CA_CERTS",
];

/// The workers that a running node has started as processes.
pub struct Supervisor {
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl Supervisor {
    /// Starts the workers that the configuration asks for. `grpc` is the address of the gRPC port. `ports` are at most
    /// 4 sockets, which stay open until the workers and their code have ended.
    pub fn start(
        workers: &Arc<WorkerGateway>,
        faults: &Arc<Faults>,
        grpc: SocketAddr,
        ports: Vec<OwnedFd>,
    ) -> Self {
        let node = workers.node();
        let ports: Arc<[OwnedFd]> = ports.into();
        let stop = node.shutdown.child_token();
        let python = node.config.python.clone().map(Kind::Python);
        let components = node.config.components.clone().map(Kind::Components);
        let tasks = python.into_iter().chain(components).map(|kind| {
            let start = Start::new(workers, grpc, Arc::clone(&ports), kind);
            let (faults, stop) = (Arc::clone(faults), stop.clone());
            tokio::spawn(async move { start.repeat(start.kind.fault(&faults), &stop).await })
        });
        let tasks = tasks.collect();
        Self { stop, tasks }
    }

    /// Stops the workers after their running steps, and waits for their end. Call this while the gRPC port is open: they
    /// send their results, and give back the steps that they cannot finish in time, so that other nodes run them at once.
    pub async fn stop(self) {
        self.stop.cancel();
        for task in self.tasks {
            // Ignore a panic: the worker has ended with the task.
            let _ = task.await;
        }
    }
}

enum Kind {
    Python(PythonOptions),
    Components(ComponentOptions),
}

impl Kind {
    /// Returns the name of the worker's account, and of its folder in the data directory. That folder contains packages,
    /// temporary files and the token.
    const fn name(&self) -> &'static str {
        match self {
            Self::Python(_) => "python",
            Self::Components(_) => "components",
        }
    }

    /// Returns the text that tells operators why the worker runs no steps.
    fn fault<'a>(&self, faults: &'a Faults) -> &'a watch::Sender<String> {
        match self {
            Self::Python(_) => &faults.python,
            Self::Components(_) => &faults.components,
        }
    }

    /// Returns how the log calls the worker.
    const fn title(&self) -> &'static str {
        match self {
            Self::Python(_) => "worker for Python code",
            Self::Components(_) => "worker for components",
        }
    }
}

/// How to start the worker.
struct Start {
    workers: Arc<WorkerGateway>,
    kind: Kind,
    endpoint: String,
    ports: Arc<[OwnedFd]>,
    folder: PathBuf,
    /// `None` if the node needs no tokens.
    token: Option<TokenText>,
    /// The same for each worker. So the leases of one that was killed end when the next one connects.
    instance: String,
}

impl Start {
    fn new(
        workers: &Arc<WorkerGateway>,
        grpc: SocketAddr,
        ports: Arc<[OwnedFd]>,
        kind: Kind,
    ) -> Self {
        let node = workers.node();
        let config = &node.config;
        let address = address(grpc);
        let scheme = if config.tls.is_some() {
            "https"
        } else {
            "http"
        };
        let token = node.access.needs_token().then(|| {
            let token = TokenText::new(TokenKind::Service, rand::random());
            let permissions = Permissions::named("tasks.work");
            let scope = Scope {
                actor: kind.name().into(),
                permissions: permissions.expect("the permission exists"),
                ..Scope::open()
            };
            node.access.trust(&token, scope);
            token
        });
        let folder = config.data_dir.join(kind.name());
        Self {
            workers: Arc::clone(workers),
            instance: workers.own_instance(kind.name()),
            kind,
            endpoint: format!("{scheme}://{address}"),
            ports,
            folder: std::path::absolute(&folder).unwrap_or(folder),
            token,
        }
    }

    /// Runs the worker, again and again, until the node stops.
    async fn repeat(&self, fault: &watch::Sender<String>, stop: &CancellationToken) {
        let mut pause = RESTART_MIN;
        for start in 0_u32.. {
            let started_at = Instant::now();
            let running = &self.workers.node().pause.supervised;
            running.send_modify(|count| *count += 1);
            let error = watch::Sender::new(String::new());
            let is_connected = || self.workers.is_connected(&self.instance);
            let ended = tokio::select! {
                ended = self.run(start, &error, stop) => ended,
                never = watch_run(self.kind.title(), fault, &error, is_connected) => match never {},
            };
            running.send_modify(|count| *count -= 1);
            if stop.is_cancelled() {
                return;
            }
            // Does not wait, unless the worker has ended for this reason.
            if stop
                .run_until_cancelled(self.workers.node().pause.over())
                .await
                .is_none()
            {
                return;
            }
            if started_at.elapsed() > RESTART_MAX {
                pause = RESTART_MIN;
            }
            let reason = match ended {
                Ok(status) => status.to_string(),
                Err(error) => format!("{error:#}"),
            };
            if pause >= REPORTED_PAUSE {
                let title = self.kind.title();
                fault.send_replace(format!("its {title} keeps ending ({reason})"));
            }
            tracing::warn!(
                reason,
                ?pause,
                "the {} has ended; it starts again after a pause",
                self.kind.title()
            );
            if stop.run_until_cancelled(sleep(pause)).await.is_none() {
                return;
            }
            pause = (pause * 2).min(RESTART_MAX);
        }
    }

    /// Runs the worker once. `error` gets the reasons that it logs for a missing connection.
    async fn run(
        &self,
        start: u32,
        error: &watch::Sender<String>,
        stop: &CancellationToken,
    ) -> anyhow::Result<ExitStatus> {
        let prepared = self.prepare().await;
        prepared.with_context(|| self.folder.display().to_string())?;
        // The worker ends when this socket is closed.
        let (open, input) = UnixStream::pair()?;
        send_ports(&open, &self.ports).context("cannot pass the ports of the node")?;
        let mut child = self.command(start).stdin(OwnedFd::from(input)).spawn()?;
        let title = self.kind.title();
        let log = child
            .stderr
            .take()
            .map(|log| tokio::spawn(copy_log(log, title, error.clone())));
        let status = tokio::select! {
            status = child.wait() => status?,
            () = self.asked_to_end(stop) => end(&mut child, title, self.workers.node().config.time_for_steps()).await?,
        };
        if let Some(mut log) = log
            && timeout(LOG_WAIT, &mut log).await.is_err()
        {
            // Another process has the pipe.
            log.abort();
        }
        Ok(status)
    }

    /// Waits until the node stops, or is about to be removed from its cluster.
    async fn asked_to_end(&self, stop: &CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            _ = self.workers.node().pause.begun() => {}
        }
    }

    /// Creates the folder and the file with the token.
    async fn prepare(&self) -> io::Result<()> {
        let mut folder = DirBuilder::new();
        folder.recursive(true).mode(0o700);
        folder.create(&self.folder).await?;
        let Some(token) = &self.token else {
            return Ok(());
        };
        let path = self.folder.join(TOKEN);
        match fs::remove_file(&path).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let mut file = options.open(&path).await?;
        file.write_all(token.expose().as_bytes()).await?;
        file.flush().await
    }

    /// Returns the command for the start with this number.
    fn command(&self, start: u32) -> Command {
        let config = &self.workers.node().config;
        let mut command = Command::new(PROGRAM);
        command.arg0("tidemill").arg("worker");
        match &self.kind {
            Kind::Python(options) => add_python(&mut command, config, options),
            Kind::Components(options) => add_components(&mut command, config, options),
        }
        command
            .args(["--stop-at-eof", "--only-endpoint"])
            .args(["--endpoint", &self.endpoint])
            .args(["--environment", environment::ALL])
            .arg("--folder")
            .arg(&self.folder)
            .args(["--instance", &self.instance])
            .args(["--start", &start.to_string()])
            .args(["--drain", &time_for_runs(config).as_secs().to_string()]);
        if let Some(tls) = &config.tls {
            command.arg("--ca").arg(&tls.ca);
            // The node loads no certificate without this name. It cannot rely on any address in it.
            let name = node_name(&config.cluster_name, config.node_id);
            command.arg("--server-name").arg(name);
        }
        if self.token.is_some() {
            command.arg("--token-file").arg(self.folder.join(TOKEN));
        }
        let variables = std::env::vars_os().filter(|(name, _)| is_for_worker(name));
        command
            .env_clear()
            .envs(variables)
            .env("TIDEMILL_LOG_LEVEL", &config.log_level)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            // Ctrl-C in a terminal reaches only the node, which then stops the worker in time.
            .process_group(0)
            .kill_on_drop(true);
        command
    }
}

/// Sends one byte with these descriptors. It does not block, because the socket is new.
fn send_ports(socket: &UnixStream, ports: &[OwnedFd]) -> io::Result<()> {
    let ports: Vec<_> = ports.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
    let mut rights = SendAncillaryBuffer::new(&mut space);
    let fits = rights.push(SendAncillaryMessage::ScmRights(&ports));
    assert!(fits, "each of the two ports has at most two sockets");
    sendmsg(
        socket,
        &[IoSlice::new(&[0])],
        &mut rights,
        SendFlags::empty(),
    )?;
    Ok(())
}

fn add_python(command: &mut Command, config: &Config, options: &PythonOptions) {
    command
        .args(["python", "--uv"])
        .arg(&options.uv)
        .args(["--node-id", &config.node_id.to_string()])
        .args(["--concurrency", &options.concurrency.to_string()])
        .args(["--keep-free", &config.reserve_bytes.to_string()]);
    if options.downloads {
        command.arg("--downloads");
    }
    if options.source_packages {
        command.arg("--source-packages");
    }
    if options.insecure_no_sandbox {
        command.arg("--insecure-no-sandbox");
    }
}

fn add_components(command: &mut Command, config: &Config, options: &ComponentOptions) {
    command
        .arg("node")
        .arg(&options.folder)
        .arg("--node")
        .arg(&options.node)
        .args(["--processes", &options.processes.to_string()])
        .args(["--keep-free", &config.reserve_bytes.to_string()])
        .args(["--memory", &(options.memory_bytes >> 20).to_string()])
        .args([
            "--time-limit",
            &format!("{}ms", options.time_limit.as_millis()),
        ]);
    if options.insecure_no_sandbox {
        command.arg("--insecure-no-sandbox");
    }
}

/// Returns the address at which the worker reaches the gRPC port.
fn address(mut grpc: SocketAddr) -> SocketAddr {
    match grpc.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => grpc.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => grpc.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    grpc
}

fn is_for_worker(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let is_proxy = name.to_ascii_lowercase().ends_with("_proxy");
    let is_for_npm = name.to_ascii_lowercase().starts_with("npm_config_");
    is_proxy || is_for_npm || name.starts_with("UV_") || VARIABLES.contains(&&*name)
}

/// Returns how long a stopping worker waits for its runs.
fn time_for_runs(config: &Config) -> Duration {
    config.time_for_steps().saturating_sub(GIVE_BACK)
}

/// Asks the worker to stop after its running steps, and waits for this time. Kills it if it takes too long.
async fn end(child: &mut Child, title: &str, time: Duration) -> io::Result<ExitStatus> {
    let id = child.id().and_then(|id| i32::try_from(id).ok());
    let id = id.and_then(Pid::from_raw);
    if let Some(id) = id {
        // An error means that it has just ended.
        let _ = kill_process(id, Signal::TERM);
    }
    if let Ok(ended) = timeout(time, child.wait()).await {
        return ended;
    }
    tracing::warn!("killing the {title}, because it takes too long to stop");
    if let Some(id) = id {
        // Programs that install packages are in the same group.
        let _ = kill_process_group(id, Signal::KILL);
    }
    child.wait().await
}

/// Copies what the worker writes into the log of this node, and its errors about the connection also into `error`.
async fn copy_log(log: ChildStderr, title: &str, error: watch::Sender<String>) {
    let mut log = BufReader::new(log);
    let mut line = Vec::new();
    loop {
        line.clear();
        let mut rest = (&mut log).take(LINE_BYTES_MAX);
        if matches!(rest.read_until(b'\n', &mut line).await, Ok(0) | Err(_)) {
            return;
        }
        let text = String::from_utf8_lossy(&line);
        write(text.trim(), title);
        if let Some(reason) = connection_error(text.trim()) {
            error.send_replace(reason.to_owned());
        }
    }
}

fn write(line: &str, title: &str) {
    let (level, text) = line.split_once(' ').unwrap_or_default();
    match level {
        "ERROR" => tracing::error!(text, "{title}"),
        "WARN" => tracing::warn!(text, "{title}"),
        "INFO" => tracing::info!(text, "{title}"),
        "DEBUG" | "TRACE" => tracing::debug!(text, "{title}"),
        // This is not from its log, but says why it cannot start.
        _ if !line.is_empty() => tracing::warn!(text = line, "{title}"),
        _ => {}
    }
}

/// Returns the error from a line in which the SDK logs that the worker cannot connect.
fn connection_error(line: &str) -> Option<&str> {
    let (_level, text) = line.split_once(' ')?;
    let (message, error) = text.split_once(" error=")?;
    message.starts_with("worker ").then_some(error)
}

/// Keeps the fault of a worker up to date during one run. `error` is the reason that the worker has logged for its
/// missing connection, or empty.
async fn watch_run(
    title: &str,
    fault: &watch::Sender<String>,
    error: &watch::Sender<String>,
    is_connected: impl Fn() -> bool,
) -> Infallible {
    let unconnected = format!("its {title} is not connected");
    let started_at = Instant::now();
    let mut connected_at = started_at;
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_starting = connected_at == started_at && error.borrow().is_empty();
        let absence_max = match is_starting {
            true => REPORTED_START,
            false => REPORTED_ABSENCE,
        };
        if is_connected() {
            connected_at = Instant::now();
            error.send_replace(String::new());
            // A worker that keeps ending may connect each time, so only a long run clears that fault.
            let was_unconnected = fault.borrow().starts_with(&unconnected);
            if was_unconnected || started_at.elapsed() > RESTART_MAX {
                fault.send_replace(String::new());
            }
        } else if connected_at.elapsed() >= absence_max {
            let text = match error.borrow().as_str() {
                "" => unconnected.clone(),
                reason => format!("{unconnected}: {reason}"),
            };
            fault.send_replace(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fault_of_a_worker_stays_until_it_runs_for_long() {
        let fault = watch::Sender::new("it keeps ending".to_owned());
        let error = watch::Sender::default();
        let run = || watch_run("worker", &fault, &error, || true);
        let _ = timeout(RESTART_MAX / 2, run()).await;
        assert!(!fault.borrow().is_empty());
        let _ = timeout(RESTART_MAX * 2, run()).await;
        assert!(fault.borrow().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn worker_without_a_connection_is_reported_until_it_connects() {
        let (fault, error) = (watch::Sender::default(), watch::Sender::default());
        let connected = Cell::new(false);
        let mut run = std::pin::pin!(watch_run("worker", &fault, &error, || connected.get()));
        let _ = timeout(REPORTED_ABSENCE * 2, &mut run).await;
        assert!(fault.borrow().is_empty(), "it may still download Python");
        let line = "WARN worker has no connection and tries again worker=\"a\" error=not valid yet";
        error.send_replace(connection_error(line).expect("an error").to_owned());
        let (short, long) = (CHECK_INTERVAL * 2, REPORTED_ABSENCE);
        for (is_connected, time, expected) in [
            (false, short, "its worker is not connected: not valid yet"),
            (true, short, ""),
            (false, short, ""),
            (false, long, "its worker is not connected"),
        ] {
            connected.set(is_connected);
            let _ = timeout(time, &mut run).await;
            assert_eq!(fault.borrow().as_str(), expected);
        }
    }

    #[test]
    fn worker_uses_an_address_on_which_its_node_listens() {
        for (grpc, expected) in [
            ("127.0.0.1:1", "127.0.0.1:1"),
            ("0.0.0.0:2", "127.0.0.1:2"),
            ("[::]:3", "[::1]:3"),
            ("10.0.0.1:7450", "10.0.0.1:7450"),
        ] {
            let grpc = grpc.parse().expect("an address");
            assert_eq!(address(grpc).to_string(), expected);
        }
    }

    #[test]
    fn worker_gets_no_variable_that_could_be_secret() {
        for (name, expected) in [
            ("PATH", true),
            ("UV_INDEX_URL", true),
            ("npm_config_registry", true),
            ("NODE_OPTIONS", false),
            ("https_proxy", true),
            ("NO_PROXY", true),
            ("TIDEMILL_SECRETS_KEY", false),
            ("AWS_SECRET_ACCESS_KEY", false),
            ("MY_PATH", false),
        ] {
            assert_eq!(is_for_worker(OsStr::new(name)), expected, "{name}");
        }
    }
}
