//! Runs the command line like a user does.

use std::{path::PathBuf, process::Stdio};

use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use tokio::{io::AsyncWriteExt as _, process::Command};

/// The `tidemill` command with the endpoints of a cluster.
#[derive(Clone, Debug)]
pub struct Cli {
    binary: PathBuf,
    endpoints: Vec<String>,
    token: Option<String>,
}

/// The result of a command.
#[derive(Clone, Debug)]
pub struct CliOutput {
    /// The complete command line, for error messages.
    pub line: String,
    /// The exit code, or -1 if a signal ended the process.
    pub code: i32,
    /// Standard output, which contains the command's result.
    pub stdout: String,
    /// Standard error, which contains errors and progress messages.
    pub stderr: String,
}

impl Cli {
    /// Creates a command line client for these endpoints.
    #[must_use]
    pub fn new(binary: PathBuf, endpoints: Vec<String>) -> Self {
        Self {
            binary,
            endpoints,
            token: None,
        }
    }

    /// Returns a client that sends this token.
    #[must_use]
    pub fn with_token(self, token: &str) -> Self {
        Self {
            token: Some(token.to_owned()),
            ..self
        }
    }

    /// Returns a command that the caller can change and start.
    #[must_use]
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(args)
            .env("TIDEMILL_ENDPOINT", self.endpoints.join(","))
            .envs(self.token.iter().map(|token| ("TIDEMILL_TOKEN", token)))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    /// Runs a command and waits until it has ended.
    ///
    /// # Errors
    /// If the command cannot be started, or if its output is not UTF-8.
    pub async fn run(&self, args: &[&str]) -> Result<CliOutput> {
        self.run_with_input(args, "").await
    }

    /// Runs a command with this text as its standard input, and waits until it has ended.
    ///
    /// # Errors
    /// If the command cannot be started, or if its output is not UTF-8.
    pub async fn run_with_input(&self, args: &[&str], input: &str) -> Result<CliOutput> {
        let mut command = self.command(args);
        command.stdin(Stdio::piped());
        let mut child = command.spawn().context("cannot start the command line")?;
        if let Some(mut stdin) = child.stdin.take() {
            // Ignore errors: a command that does not read its input may end before everything is written.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        let output = child.wait_with_output().await?;
        Ok(CliOutput {
            line: format!("tidemill {}", args.join(" ")),
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8(output.stdout).context("stdout is UTF-8")?,
            stderr: String::from_utf8(output.stderr).context("stderr is UTF-8")?,
        })
    }

    /// Runs a command with `--output json` and returns the JSON document that it prints.
    ///
    /// # Errors
    /// If the command fails, or does not print exactly one JSON document.
    pub async fn json(&self, args: &[&str]) -> Result<Value> {
        let mut all = args.to_vec();
        all.extend(["--output", "json"]);
        self.run(&all).await?.success()?.document()
    }
}

impl CliOutput {
    /// Returns the result unchanged if the exit code is 0.
    ///
    /// # Errors
    /// If the exit code is not 0.
    pub fn success(self) -> Result<Self> {
        if self.code != 0 {
            bail!("{self}");
        }
        Ok(self)
    }

    /// Parses standard output as one JSON document.
    ///
    /// # Errors
    /// If it is not exactly one JSON document.
    pub fn document(&self) -> Result<Value> {
        serde_json::from_str(&self.stdout).with_context(|| format!("not a JSON document: {self}"))
    }

    /// Parses each line of standard output as a JSON document.
    ///
    /// # Errors
    /// If a line is not a JSON document.
    pub fn documents(&self) -> Result<Vec<Value>> {
        self.stdout
            .lines()
            .map(|line| {
                serde_json::from_str(line).with_context(|| format!("a line is not JSON: {self}"))
            })
            .collect()
    }

    /// Returns the error object that a failed command prints with `--output json`.
    ///
    /// # Errors
    /// If the last line of standard error is not JSON.
    pub fn error(&self) -> Result<Value> {
        let line = self.stderr.lines().last().unwrap_or_default();
        let value: Value =
            serde_json::from_str(line).with_context(|| format!("the error is not JSON: {self}"))?;
        Ok(value["error"].clone())
    }
}

impl std::fmt::Display for CliOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "`{}` ended with {}\nstdout: {}\nstderr: {}",
            self.line, self.code, self.stdout, self.stderr
        )
    }
}
