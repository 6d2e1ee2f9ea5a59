//! One node: its configuration, files and process.

use std::{
    fs::{File, OpenOptions},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::{
    campaign::tools::{Switches, Tools},
    http::Http,
    wait::within,
};

/// Maximum time until a node is ready, even while a build runs on the same machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time until a node has ended after SIGTERM. It is longer than the node's own drain deadline.
const END_TIMEOUT: Duration = Duration::from_secs(45);
/// Number of lines that [`Node::log_tail`] returns.
const LOG_LINES_SHOWN: usize = 60;

/// A node on this machine, running or stopped.
#[derive(Debug)]
pub struct Node {
    /// Id of the node in its cluster.
    pub id: u64,
    /// Address of the public gRPC port, such as `127.0.0.1:7450`.
    pub grpc: String,
    /// Address of the HTTP port.
    pub http: String,
    /// Address of the port for other nodes.
    pub peer: String,
    /// Folder with all data of the node.
    pub data_dir: PathBuf,
    /// Path of the configuration file.
    pub config: PathBuf,
    /// File with the server log. A restart appends to it.
    pub log: PathBuf,
    /// Connects to the HTTP port.
    pub(crate) client: Http,
    pub(crate) binary: PathBuf,
    pub(crate) launcher: Launcher,
    pub(crate) process: Option<Child>,
    /// Whether the node may create a cluster. False as soon as it has been ready, as for the nodes of an operator.
    pub(crate) creates_cluster: bool,
}

/// Describes how to start a node's process.
#[derive(Clone, Debug, Default)]
pub struct Launcher {
    /// Program and arguments before the binary. The program must replace itself with the binary, like `nsenter` does.
    pub before: Vec<String>,
    /// Additional environment variables.
    pub variables: Vec<(String, String)>,
}

impl Node {
    /// Returns the endpoint for clients.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("{}://{}", self.client.scheme(), self.grpc)
    }

    /// Returns the process id, or `None` if the node was never started or has been stopped.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Makes the node wait for `tidemill cluster create`, like a node that an operator starts.
    pub fn wait_for_command(&mut self) {
        self.creates_cluster = false;
    }

    /// Lets `switches` control the node's clock and disk from its next start on.
    pub fn preload(&mut self, tools: &Tools, switches: &Switches) {
        self.launcher.variables.extend(tools.variables(switches));
    }

    /// Sets an environment variable for the next starts, or removes it.
    pub fn set_variable(&mut self, name: &str, value: Option<&str>) {
        let variables = &mut self.launcher.variables;
        variables.retain(|(known, _)| known != name);
        variables.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }

    /// Starts the process, but does not wait until the node is ready.
    ///
    /// # Errors
    /// If the process is already running, or cannot be started.
    pub fn launch(&mut self) -> Result<()> {
        ensure!(
            self.process.is_none(),
            "node {} is already running",
            self.id
        );
        let log = open_log(&self.log)?;
        let mut command = match self.launcher.before.split_first() {
            None => Command::new(&self.binary),
            Some((program, words)) => {
                let mut command = Command::new(program);
                command.args(words).arg(&self.binary);
                command
            }
        };
        command.arg("server").arg("--config").arg(&self.config);
        // Variables from the test's own environment must not override the node's configuration.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("TIDEMILL_") {
                command.env_remove(name);
            }
        }
        if self.creates_cluster {
            // An older release ignores this variable, and creates a cluster without it.
            command.env("TIDEMILL_CREATE_CLUSTER", "true");
        }
        // No load balancer has to notice that a node stops. Tests can set another time.
        command.env("TIDEMILL_DRAIN_NOTICE", "0s");
        let child = command
            .envs(self.launcher.variables.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {}", self.binary.display()))?;
        self.process = Some(child);
        Ok(())
    }

    /// Waits until `/ready` responds with status 200.
    ///
    /// # Errors
    /// If the process ends, or if the node is not ready within the time limit.
    pub async fn await_ready(&mut self) -> Result<()> {
        let id = self.id;
        let deadline = tokio::time::Instant::now() + READY_TIMEOUT;
        loop {
            if let Ok((200, _)) = self.client.get(&self.http, "/ready", &[]).await {
                self.creates_cluster = false;
                return Ok(());
            }
            if let Some(status) = self.ended()? {
                bail!(
                    "node {id} ended with {status} instead of becoming ready:\n{}",
                    self.log_tail()
                );
            }
            if tokio::time::Instant::now() >= deadline {
                bail!(
                    "node {id} is not ready after {READY_TIMEOUT:?}:\n{}",
                    self.log_tail()
                );
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns true if the process is running and has a handler for this signal. Without one, most signals would end it.
    #[must_use]
    pub fn handles(&self, signal: Signal) -> bool {
        let status = self
            .pid()
            .and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/status")).ok());
        let caught = status.as_deref().and_then(|status| {
            let mask = status
                .lines()
                .find_map(|line| line.strip_prefix("SigCgt:"))?;
            u64::from_str_radix(mask.trim(), 16).ok()
        });
        caught.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
    }

    /// Sends a signal to the process.
    ///
    /// # Errors
    /// If the process is not running.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let child = self
            .process
            .as_ref()
            .with_context(|| format!("node {} is not running", self.id))?;
        let pid = Pid::from_raw(i32::try_from(child.id())?).context("a process id is not 0")?;
        kill_process(pid, signal).with_context(|| format!("cannot signal node {}", self.id))?;
        Ok(())
    }

    /// Kills the process with SIGKILL, without a drain, and waits until it has ended.
    ///
    /// # Errors
    /// If the process is not running.
    pub fn kill(&mut self) -> Result<()> {
        let mut child = self
            .process
            .take()
            .with_context(|| format!("node {} is not running", self.id))?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Stops the process with SIGTERM, and waits until it has ended.
    ///
    /// # Errors
    /// If the process is not running, or does not end within the time limit.
    pub async fn terminate(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.await_end(END_TIMEOUT).await
    }

    /// Waits until the process ends by itself.
    ///
    /// # Errors
    /// If the process is still running after `at_most`.
    pub async fn await_end(&mut self, at_most: Duration) -> Result<ExitStatus> {
        let deadline = tokio::time::Instant::now() + at_most;
        loop {
            if let Some(status) = self.ended()? {
                self.process = None;
                return Ok(status);
            }
            if tokio::time::Instant::now() >= deadline {
                bail!(
                    "node {} has not ended after {at_most:?}:\n{}",
                    self.id,
                    self.log_tail()
                );
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns the exit status if the process has ended.
    ///
    /// # Errors
    /// If the system cannot report the status.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        match &mut self.process {
            Some(child) => Ok(child.try_wait()?),
            None => Ok(None),
        }
    }

    /// Waits until a metric has a value that `wanted` accepts, and returns the value.
    ///
    /// # Errors
    /// If this takes longer than `at_most`.
    pub async fn await_metric(
        &self,
        name: &str,
        at_most: Duration,
        wanted: impl Fn(f64) -> bool,
    ) -> Result<f64> {
        within(
            at_most,
            &format!("metric {name} of node {}", self.id),
            async || {
                let values = self.client.metrics(&self.http, &[]).await.ok()?;
                values.get(name).copied().filter(|value| wanted(*value))
            },
        )
        .await
    }

    /// Returns the complete server log.
    #[must_use]
    pub fn log_text(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the server log has a text. The server writes its log a moment after the events.
    ///
    /// # Errors
    /// If the text does not appear in time.
    pub async fn logs(&self, text: &str) -> Result<()> {
        let what = format!("the log of node {} has {text:?}", self.id);
        crate::until(&what, async || self.log_text().contains(text).then_some(())).await
    }

    /// Returns the last lines of the server log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let text = self.log_text();
        // The lines with the configuration would crowd out the others, and hide the test's error in a shortened report.
        let is_event = |line: &&str| !line.contains(" configuration option=");
        let lines: Vec<&str> = text.lines().filter(is_event).collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(child) = &mut self.process {
            // Ignore errors: the process may have ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn open_log(path: &Path) -> Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .with_context(|| format!("cannot open {}", path.display()))
}
