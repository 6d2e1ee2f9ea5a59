//! Runs workflows: functions in files of Python or JavaScript.
//!
//! Each run has a process of its own. Starting one takes about a millisecond, because it is forked from a process that
//! has already loaded the file. Nothing that the code does can reach the host, other runs or the next run. See
//! docs/adr/0018-python.md. A run of JavaScript starts Node.js and loads its file: docs/adr/0026-javascript.md.

mod durable;
mod folder;
mod preload;
mod wire;
mod workflows;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Map, Value};
use tidemill_types::limits::{MESSAGE_BYTES_MAX, PYTHON_PRINTED_BYTES_MAX};

pub use self::durable::{Durable, Save, Sleep};
pub(crate) use self::folder::Work;
use self::wire::{Done, Run};
use self::workflows::Workflows;
use crate::log::Log;
use crate::process::{End, Outcome, Question};
use crate::watch::Excess;
use crate::{Environment, Sandbox};

/// The code of a failure that is not the fault of the code.
const LOST: &str = "PYTHON_LOST";
/// The code of a run that has exceeded another limit than those for its time and its memory.
const LIMIT: &str = "PYTHON_LIMIT";
/// Follows the name of a process that has exceeded the limit for its output.
const LOUD: &str = "printed more than 256 MiB";
const _: () = assert!(PYTHON_PRINTED_BYTES_MAX == 256 * 1024 * 1024);

/// Loads files and runs their functions. All clones use the same processes.
///
/// The processes end with the last clone, and also if this process is killed.
#[derive(Clone)]
pub struct Host(Arc<Workflows>);

#[derive(Clone, Debug)]
pub struct HostOptions {
    /// Contains temporary files, in a folder `hosts`.
    pub folder: PathBuf,
    pub sandbox: Sandbox,
    /// Free space on the disk that others need.
    pub keep_free: u64,
    /// Refuses files with functions that import a missing module, and workflows whose parameters are unclear. For authors: a
    /// node must not refuse a file that has worked.
    pub is_strict: bool,
}

/// A version of a file with a function `workflow`.
#[derive(Clone, Debug)]
pub struct Code {
    /// Differs between versions.
    pub id: String,
    /// Files of different groups never share the imported packages, which may have a state. If all code needs too much
    /// memory, the group with the most loses a process.
    pub group: String,
    /// Other code cannot take the last threads that the kernel allows. All files of a group must have the same value.
    pub is_production: bool,
    /// The name of the file in messages and tracebacks.
    pub file: String,
    pub source: Arc<str>,
}

/// How a workflow is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `workflow(_request, settings)`, which answers requests.
    Catch,
    /// `workflow(settings)`, which runs on a schedule.
    Pull,
}

/// A file that can be run.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub kind: Kind,
    /// The version of Python or Node.js, such as `3.11.7`.
    pub version: String,
    /// The limits that the sandbox enforces, such as `files, signals`, or `none: ` and the reason.
    pub sandbox: String,
}

/// The content of a message.
#[derive(Clone, Debug, Default)]
pub struct Payload {
    /// JSON.
    pub data: Bytes,
    pub headers: BTreeMap<String, String>,
    pub attachments: BTreeMap<String, Bytes>,
}

/// The arguments of a workflow, and the limits of a run.
pub struct Call {
    pub request: Payload,
    /// The names in the flow's `input`. Headers and files are not checked, so the code gets none under these names.
    pub declared: Vec<String>,
    pub settings: Map<String, Value>,
    /// Names of settings that runs cannot write.
    pub secrets: Vec<String>,
    pub time: Duration,
    pub memory_mib: u64,
    pub durable: Durable,
}

/// The answer that a workflow has returned.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The status for the sender of the request. Always 200 if the workflow takes no request.
    pub status: u16,
    /// If the workflow has returned bytes, they are the attachment `payload`, and the data is `null`.
    pub payload: Payload,
}

/// The result of a run, its printed text and its use of the machine.
pub struct Report {
    pub result: Result<Answer, Failure>,
    /// Set if the run has ended with `ctx.sleep`. Its result is empty then.
    pub sleep: Option<Sleep>,
    /// The printed text. A long text has a gap in the middle, with a line that says how much is missing.
    pub log: String,
    /// The settings that the run has written. `None` if it has removed one. Empty after a failure.
    pub changed: BTreeMap<String, Option<Value>>,
    /// The duration without the time to load the file.
    pub took: Duration,
    pub cpu: Duration,
    /// The largest amount of memory that it has used.
    pub memory_mib: u64,
}

/// The reason why a run has failed, or could not begin.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Such as `PYTHON_EXCEPTION`. docs/python.md lists them.
    pub code: &'static str,
    pub message: String,
    /// Empty if the code of the workflow has raised no exception.
    pub traceback: String,
    /// The line in the workflow's file.
    pub line: Option<u32>,
    /// The module that is missing, if that is the reason.
    pub module: Option<String>,
    /// Set if this machine lacks an interpreter that fits, uv, npm, or the space for packages. Another machine may be able to
    /// run the code.
    pub is_of_machine: bool,
    /// Set if the function has not begun, and the reason may pass: the machine is overloaded, or the registry does not answer.
    /// Code can cause the same symptoms, so callers must limit their repetitions.
    pub is_temporary: bool,
}

impl Failure {
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            traceback: String::new(),
            line: None,
            module: None,
            is_of_machine: false,
            is_temporary: false,
        }
    }

    /// Returns whether the same code will fail again in the same way.
    pub fn is_fatal(&self) -> bool {
        matches!(
            self.python_code(),
            "PYTHON_LOAD"
                | "PYTHON_RESULT"
                | "PYTHON_SETTINGS"
                | "CHECKPOINT_REJECTED"
                | "CHECKPOINT_NESTED"
        )
    }
}

impl Host {
    pub fn new(options: HostOptions) -> Self {
        Self(Arc::new(Workflows::new(options)))
    }

    /// Loads a file to check it, with the memory of a run. The next run of Python then begins at once.
    ///
    /// # Errors
    /// `PYTHON_LOAD` if it cannot be loaded or has no function `workflow`. `PYTHON_ENVIRONMENT` if Python does not start.
    pub async fn load(
        &self,
        environment: &Environment,
        code: &Code,
        memory_mib: u64,
    ) -> Result<Loaded, Failure> {
        let ignore = |_: &str| ();
        let mut log = Log::new(&ignore);
        let loaded = self.0.check(environment, code, memory_mib, &mut log).await;
        loaded.map_err(|failure| failure.in_language(environment.language))
    }

    /// Runs a workflow. Dropping the future kills the run with everything that it has started.
    ///
    /// `output` gets each new part of what the run prints, also what the log of the report leaves out. It must not block.
    pub async fn call(
        &self,
        environment: &Environment,
        code: &Code,
        call: Call,
        output: &(dyn Fn(&str) + Send + Sync),
    ) -> Report {
        let mut log = Log::new(output);
        let mut used = Used::default();
        let result = self.run(environment, code, call, &mut log, &mut used).await;
        let log = log.finish();
        Report {
            result: result.map_err(|failure| failure.of_run(environment.language, &log)),
            sleep: used.sleep,
            log,
            changed: used.changed,
            took: used.took,
            cpu: used.cpu,
            memory_mib: used.memory_mib,
        }
    }

    async fn run(
        &self,
        environment: &Environment,
        code: &Code,
        call: Call,
        log: &mut Log<'_>,
        used: &mut Used,
    ) -> Result<Answer, Failure> {
        let memory = call.memory_mib;
        let Payload {
            data,
            headers,
            attachments,
        } = &call.request;
        let checkpoints = &call.durable.checkpoints;
        let head = Run {
            settings: &call.settings,
            secrets: &call.secrets,
            declared: &call.declared,
            headers,
            data: data.len(),
            attachments: attachments
                .iter()
                .map(|(name, content)| (name.as_str(), content.len()))
                .collect(),
            memory_mib: memory,
            idempotency_key: &call.durable.idempotency_key,
            can_store: call.durable.save.is_some(),
            checkpoints: checkpoints
                .iter()
                .map(|(name, value)| (name.as_str(), value.len()))
                .collect(),
        };
        let values = checkpoints.iter().map(|(_, value)| value);
        let contents = attachments
            .values()
            .chain(values)
            .map(|content| &content[..]);
        let parts: Vec<&[u8]> = std::iter::once(&data[..]).chain(contents).collect();
        let mut is_second = false;
        // The workflow's process must live until the run has ended.
        let (workflow, process, outcome) = loop {
            let (workflow, mut process) = self.0.fork(environment, code, memory, log).await?;
            let begun = Instant::now();
            let outcome = process
                .ask::<Done>(
                    Question {
                        head: &head,
                        parts: &parts,
                        body_bytes_max: MESSAGE_BYTES_MAX,
                        time: call.time,
                        save: call.durable.save.as_deref(),
                    },
                    log,
                )
                .await;
            used.took = begun.elapsed();
            if !matches!(outcome, Outcome::Ended(None)) {
                break (workflow, process, outcome);
            }
            // The workflow's process has ended, or cannot start others. Another one must load the file.
            self.0.unload(&workflow);
            if is_second || process.leash.process().is_some() {
                break (workflow, process, outcome);
            }
            is_second = true;
        };
        match outcome {
            Outcome::Answered(mut done, body) => {
                used.sleep = done.sleep.take().filter(|_| done.error.is_none());
                used.cpu = Duration::from_millis(done.cpu_ms);
                used.memory_mib = done.memory_mib;
                answer(done, body, &mut used.changed)
            }
            Outcome::Late(end) => {
                if end.is_none() {
                    // The workflow's process has not reported the end of the killed run, so it may not start others
                    // either.
                    self.0.unload(&workflow);
                }
                used.add(end);
                let message = format!("the run took longer than {:?}", call.time);
                Err(Failure::new("PYTHON_TIMEOUT", message))
            }
            Outcome::NotBegun => {
                self.0.unload(&workflow);
                let message =
                    "the run has not begun, because the process that starts it does not answer";
                Err(lost(message.into()))
            }
            Outcome::Refused(failure) => Err(failure),
            Outcome::Loud => Err(Failure::new(LIMIT, format!("the run {LOUD}"))),
            Outcome::Ended(end) => {
                used.add(end);
                let (code, message) = ended(end, process.leash.excess());
                Err(Failure::new(code, format!("the run {message}")))
            }
        }
    }
}

/// The parts of a report beside the result.
#[derive(Default)]
struct Used {
    sleep: Option<Sleep>,
    changed: BTreeMap<String, Option<Value>>,
    took: Duration,
    cpu: Duration,
    memory_mib: u64,
}

impl Used {
    fn add(&mut self, end: Option<End>) {
        if let Some(end) = end {
            self.cpu = end.cpu;
            self.memory_mib = end.memory_mib;
        }
    }
}

/// Reads the answer of a run. The run may have sent anything.
fn answer(
    done: Done,
    mut body: Bytes,
    changed: &mut BTreeMap<String, Option<Value>>,
) -> Result<Answer, Failure> {
    if let Some(error) = done.error {
        return Err(error.into());
    }
    let mut part = |size: usize| {
        if size > body.len() {
            return Err(Failure::new(
                "PYTHON_RESULT",
                "the run has sent an invalid answer",
            ));
        }
        Ok(body.split_to(size))
    };
    let data = part(done.data)?;
    let mut attachments = BTreeMap::new();
    for (name, size) in done.attachments {
        attachments.insert(name, part(size)?);
    }
    changed.extend(done.removed.into_iter().map(|name| (name, None)));
    let written = done.changed.into_iter();
    changed.extend(written.map(|(name, value)| (name, Some(value))));
    Ok(Answer {
        status: done.status,
        payload: Payload {
            data,
            headers: done.headers,
            attachments,
        },
    })
}

/// Returns the code of a failure, and how a process has ended that has not answered. `excess` is the limit that it has
/// exceeded.
fn ended(end: Option<End>, excess: Option<&Excess>) -> (&'static str, String) {
    const SIGNAL: &str = "PYTHON_SIGNAL";
    if let Some(Excess { is_memory, message }) = excess {
        let code = if *is_memory { "PYTHON_MEMORY" } else { LIMIT };
        return (code, message.clone());
    }
    let Some(End { status, .. }) = end else {
        let message = "could not be started, or the process that had started it has ended";
        return (LOST, message.into());
    };
    match status {
        // Nobody but an operator or a service manager does this.
        -15 => (LOST, "was stopped from outside (SIGTERM)".into()),
        -9 => (
            SIGNAL,
            "was killed (SIGKILL), probably because the machine had no memory left".into(),
        ),
        -11 => (SIGNAL, "has crashed (signal 11, SIGSEGV)".into()),
        -6 => (SIGNAL, "has crashed (signal 6, SIGABRT)".into()),
        ..0 => (
            SIGNAL,
            format!("was ended by signal {}", status.unsigned_abs()),
        ),
        _ => (
            SIGNAL,
            format!("has ended with exit status {status}, without an answer"),
        ),
    }
}

/// A failure that is not the fault of the code.
pub(crate) fn lost(message: String) -> Failure {
    Failure::new(LOST, message)
}
