//! The workflows that are loaded, and the runners that have loaded them.
//!
//! Callers that need the same workflow wait for one process together. Processes that have run nothing for a while end.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use serde::Serialize;
use tidemill_types::limits::{PYTHON_IDLE_MS, PYTHON_LOAD_MS_MAX, PYTHON_WORKFLOWS_MAX};
use tokio::net::UnixStream;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;

use super::{
    Code, Failure, HostOptions, Kind, LOST, LOUD, Loaded, ended,
    folder::{Folder, Work},
    lost, preload,
    wire::{FileLoaded, LIMITS, Load},
};
use crate::environment::hold;
use crate::log::Log;
use crate::process::{Leash, Outcome, Process, Question, Runner};
use crate::sandbox::{self, SystemFiles};
use crate::watch::Allowance;
use crate::{Environment, Language};

const IDLE: Duration = Duration::from_millis(PYTHON_IDLE_MS);
const LOAD_TIME: Duration = Duration::from_millis(PYTHON_LOAD_MS_MAX);
/// How often a file is loaded if its runner ends each time.
const ATTEMPTS_MAX: u32 = 3;

/// A process that has loaded the file of a workflow. It ends when this is dropped.
struct Workflow {
    loaded: Loaded,
    key: Key,
    /// Runs are forked through this socket.
    control: UnixStream,
    /// Its process id.
    process: u32,
    leash: Leash,
    runner: Arc<Runner>,
}

impl Workflow {
    fn is_usable(&self) -> bool {
        !self.runner.has_ended() && !self.leash.is_worn()
    }
}

/// The process from which a run was forked. Runs of JavaScript have none.
pub(super) struct Parent(Option<Arc<Workflow>>);

pub(super) struct Workflows {
    options: HostOptions,
    folder: OnceCell<Folder>,
    entries: Mutex<HashMap<Key, Entry>>,
    runners: Mutex<HashMap<RunnerKey, Arc<Slot>>>,
    is_swept: OnceLock<()>,
}

/// The installation of an environment, the id of a version of code, and its memory in MiB, which is fixed before a file is loaded.
type Key = (String, String, u64);
/// The installation of an environment, a group of files, and the packages that they import first.
type RunnerKey = (String, String, String);
/// Only one caller loads a file. The others wait for its result.
type Attempt = OnceCell<Result<Arc<Workflow>, Failure>>;
/// The runner for further workflows. Locked while it starts.
type Slot = tokio::sync::Mutex<Option<(Arc<Runner>, SystemFiles)>>;

struct Entry {
    attempt: Arc<Attempt>,
    used: Instant,
    files: SystemFiles,
}

impl Workflows {
    pub(super) fn new(options: HostOptions) -> Self {
        Self {
            options,
            folder: OnceCell::new(),
            entries: Mutex::default(),
            runners: Mutex::default(),
            is_swept: OnceLock::new(),
        }
    }

    /// Loads a file, unless it is loaded already.
    pub(super) async fn check(
        self: &Arc<Self>,
        environment: &Environment,
        code: &Code,
        memory_mib: u64,
        log: &mut Log<'_>,
    ) -> Result<Loaded, Failure> {
        Ok(match environment.language {
            Language::Python => self
                .get(environment, code, memory_mib, log)
                .await?
                .loaded
                .clone(),
            Language::JavaScript => self.load_alone(environment, code, memory_mib, log).await?.0,
        })
    }

    /// Returns a process that has loaded the file, and loads it if necessary. `log` gets what the file prints meanwhile.
    async fn get(
        self: &Arc<Self>,
        environment: &Environment,
        code: &Code,
        memory_mib: u64,
        log: &mut Log<'_>,
    ) -> Result<Arc<Workflow>, Failure> {
        self.is_swept.get_or_init(|| {
            tokio::spawn(sweep(Arc::downgrade(self)));
        });
        let key = (environment.installation(), code.id.clone(), memory_mib);
        for attempt in 1.. {
            let files = sandbox::system_files();
            let loading = self.attempt(&key, &files);
            let load = self.load(environment, code, &key, files, log);
            let result = loading.get_or_init(|| load).await.clone();
            let is_lost = match &result {
                Ok(workflow) if workflow.is_usable() => return result,
                Ok(workflow) => {
                    if let Some(excess) = workflow.leash.excess() {
                        let (file, reason) = (&code.file, &excess.message);
                        let note =
                            format!("{file} is loaded again: what its top has started {reason}\n");
                        log.add(note.as_bytes());
                    }
                    true
                }
                // The reason may be temporary, such as a request that the file sends when it is loaded.
                Err(failure) => failure.code == LOST,
            };
            self.forget(&key, |entry| Arc::ptr_eq(&entry.attempt, &loading));
            // If a runner has ended, another one loads the file. This is not the fault of those who need it.
            if !is_lost || attempt == ATTEMPTS_MAX {
                return result;
            }
        }
        unreachable!("the last attempt returns")
    }

    /// Starts a process for a run of the workflow.
    pub(super) async fn fork(
        self: &Arc<Self>,
        environment: &Environment,
        code: &Code,
        memory_mib: u64,
        log: &mut Log<'_>,
    ) -> Result<(Parent, Process), Failure> {
        if environment.language == Language::JavaScript {
            let (_, process) = self.load_alone(environment, code, memory_mib, log).await?;
            return Ok((Parent(None), process));
        }
        let mut is_second = false;
        loop {
            let workflow = self.get(environment, code, memory_mib, log).await?;
            let (control, leash) = (&workflow.control, &workflow.leash);
            let allowance = Allowance::run(memory_mib).of_group(&code.group);
            match Process::fork(control, workflow.process, &leash.place, allowance).await {
                Ok(process) => return Ok((Parent(Some(workflow)), process)),
                // The process has ended while it was idle. The kernel may have needed its memory.
                Err(_) if !is_second => {
                    self.unload(&Parent(Some(workflow)));
                    is_second = true;
                }
                Err(error) => return Err(lost(format!("cannot start a run: {error}"))),
            }
        }
    }

    /// Forgets a process that has ended or does not respond, so that the next call loads the file again. The process is
    /// killed when the runs that it has already started have ended.
    pub(super) fn unload(&self, parent: &Parent) {
        let Parent(Some(workflow)) = parent else {
            return;
        };
        self.forget(
            &workflow.key,
            |entry| matches!(entry.attempt.get(), Some(Ok(other)) if Arc::ptr_eq(other, workflow)),
        );
    }

    fn attempt(&self, key: &Key, files: &SystemFiles) -> Arc<Attempt> {
        let mut entries = lock(&self.entries);
        if let Some(entry) = entries.get_mut(key)
            && entry.files == *files
        {
            entry.used = Instant::now();
            return Arc::clone(&entry.attempt);
        }
        if entries.len() >= PYTHON_WORKFLOWS_MAX {
            let oldest = entries.iter().min_by_key(|(_, entry)| entry.used);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                entries.remove(&oldest);
            }
        }
        let attempt = Arc::new(Attempt::new());
        let entry = Entry {
            attempt: Arc::clone(&attempt),
            used: Instant::now(),
            files: files.clone(),
        };
        entries.insert(key.clone(), entry);
        attempt
    }

    fn forget(&self, key: &Key, is_meant: impl Fn(&Entry) -> bool) {
        let mut entries = lock(&self.entries);
        if entries.get(key).is_some_and(is_meant) {
            entries.remove(key);
        }
    }

    async fn load(
        &self,
        environment: &Environment,
        code: &Code,
        key: &Key,
        files: SystemFiles,
        log: &mut Log<'_>,
    ) -> Result<Arc<Workflow>, Failure> {
        let memory_mib = key.2;
        let runner = self.runner(environment, code, files, memory_mib).await?;
        let allowance = Allowance::run(memory_mib).of_group(&code.group);
        let allowance = allowance.to_start_runs();
        let process = Process::fork(&runner.control, runner.process, &runner.place, allowance);
        let mut process = process.await.map_err(|error| {
            runner.give_up();
            lost(format!("cannot load a file: {error}"))
        })?;
        let give_up = || runner.give_up();
        let loaded = self
            .ask_to_load(&mut process, code, memory_mib, give_up, log)
            .await?;
        if !process.leash.is_child() {
            runner.give_up();
            return Err(lost(
                "the process that has loaded the file is gone".to_owned(),
            ));
        }
        let id = process.leash.process().unwrap_or_default();
        process.leash.rest().await;
        Ok(Arc::new(Workflow {
            loaded: loaded.into(),
            key: key.clone(),
            control: process.socket,
            process: id,
            leash: process.leash,
            runner,
        }))
    }

    /// Lets a new process load a file. Calls `give_up` if the parent of the process does not respond.
    async fn ask_to_load(
        &self,
        process: &mut Process,
        code: &Code,
        memory_mib: u64,
        give_up: impl FnOnce(),
        log: &mut Log<'_>,
    ) -> Result<FileLoaded, Failure> {
        let file = &code.file;
        let head = Load {
            file,
            memory_mib,
            is_strict: self.options.is_strict,
            limits: LIMITS,
        };
        let source = [code.source.as_bytes()];
        let question = Question {
            head: &head,
            parts: &source,
            body_bytes_max: 0,
            time: LOAD_TIME,
            save: None,
        };
        ask(process, question, file, give_up, log).await
    }

    /// Starts Node.js for a single run, and lets it load the file.
    async fn load_alone(
        &self,
        environment: &Environment,
        code: &Code,
        memory_mib: u64,
        log: &mut Log<'_>,
    ) -> Result<(Loaded, Process), Failure> {
        let (folder, work) = self.work().await.map_err(lost)?;
        let (program, modules) = (
            folder.node_runner(),
            environment.folder.join("node_modules"),
        );
        // Otherwise, Node.js collects garbage as if it had the whole machine.
        let heap = format!("--max-old-space-size={memory_mib}");
        let arguments = [heap.as_ref(), program.as_os_str(), modules.as_os_str()];
        let command =
            self.options
                .sandbox
                .code(environment, work.path(), &arguments, code.is_production);
        let packages = hold(&environment.folder);
        let allowance = Allowance::run(memory_mib).of_group(&code.group);
        let process = Process::start_alone(command, work, packages, allowance).await;
        let mut process =
            process.map_err(|error| lost(format!("cannot start Node.js: {error}")))?;
        wait_for_node(&mut process, &code.file, log).await?;
        let loaded = self.ask_to_load(&mut process, code, memory_mib, || (), log);
        Ok((loaded.await?.into(), process))
    }

    /// Returns a runner that has imported the first packages of a file. All files that begin with them share this memory.
    async fn runner(
        &self,
        environment: &Environment,
        code: &Code,
        files: SystemFiles,
        memory_mib: u64,
    ) -> Result<Arc<Runner>, Failure> {
        let (folder, source) = (environment.folder.clone(), Arc::clone(&code.source));
        let packages = spawn_blocking(move || preload::packages(&folder, &source)).await;
        let packages = packages.unwrap_or_default();
        let key = (
            environment.installation(),
            code.group.clone(),
            packages.clone(),
        );
        let slot = Arc::clone(lock(&self.runners).entry(key).or_default());
        let mut slot = slot.lock().await;
        if let Some((runner, of_files)) = &*slot
            && *of_files == files
            && !runner.has_ended()
        {
            return Ok(Arc::clone(runner));
        }
        let allowance = Allowance::runner(memory_mib).of_group(&code.group);
        let mut runner = self.start(environment, code, &packages, allowance).await;
        if !packages.is_empty() && !runner.as_ref().is_ok_and(|runner| runner.is_clean) {
            // Each workflow imports them itself, and reports their errors.
            tracing::info!(packages, "packages are not shared between Python workflows");
            drop(runner);
            runner = self.start(environment, code, "", allowance).await;
        }
        let runner = Arc::new(runner?);
        *slot = Some((Arc::clone(&runner), files));
        Ok(runner)
    }

    /// Returns the folder of this host, and a new one in it for a process.
    async fn work(&self) -> Result<(&Folder, Work), String> {
        let cannot = |error: io::Error| {
            let folder = self.options.folder.display();
            format!("cannot create a folder in {folder}: {error}")
        };
        let create = || async {
            let (parent, keep_free) = (self.options.folder.clone(), self.options.keep_free);
            let create = move || Folder::create(&parent, keep_free);
            let folder = spawn_blocking(create).await;
            folder.unwrap_or_else(|error| Err(io::Error::other(error)))
        };
        let folder = self.folder.get_or_try_init(create).await.map_err(cannot)?;
        Ok((folder, folder.work().map_err(cannot)?))
    }

    async fn start(
        &self,
        environment: &Environment,
        code: &Code,
        modules: &str,
        allowance: Allowance,
    ) -> Result<Runner, Failure> {
        let (folder, work) = self.work().await.map_err(lost)?;
        let program = folder.runner();
        let arguments = [
            // Neither variables nor the current folder decide what is imported.
            OsStr::new("-I"),
            // A run that is killed has printed everything until then.
            OsStr::new("-u"),
            OsStr::new("-X"),
            OsStr::new("utf8"),
            program.as_os_str(),
            OsStr::new(modules),
        ];
        let sandbox = &self.options.sandbox;
        let command = sandbox.code(environment, work.path(), &arguments, code.is_production);
        let packages = hold(&environment.folder);
        let mut runner = Runner::start(command, work, packages, allowance, LOAD_TIME).await;
        if let Err(failure) = &mut runner
            && !failure.is_lost()
        {
            let folder = environment.folder.clone();
            let files = spawn_blocking(move || preload::start_files(&folder)).await;
            if let Some(files) = files.ok().filter(|files| !files.is_empty()) {
                failure.message +=
                    &format!(". At its start, it runs these files of packages: {files}");
            }
        }
        runner
    }

    /// Ends processes that nobody needs any more.
    fn end_idle(&self) {
        lock(&self.entries).retain(|_, entry| match entry.attempt.get() {
            Some(Ok(workflow)) => {
                workflow.is_usable() && entry.used.elapsed() < IDLE
                    || Arc::strong_count(workflow) > 1
            }
            _ => true,
        });
        lock(&self.runners).retain(|_, slot| match slot.try_lock() {
            Ok(slot) => slot
                .as_ref()
                .is_some_and(|(runner, _)| Arc::strong_count(runner) > 1),
            Err(_) => true,
        });
    }
}

impl From<FileLoaded> for Loaded {
    fn from(loaded: FileLoaded) -> Self {
        Self {
            kind: if loaded.takes_request {
                Kind::Catch
            } else {
                Kind::Pull
            },
            version: loaded.version,
            sandbox: loaded.sandbox,
        }
    }
}

/// Asks a process that is loading `file`. Calls `give_up` if the parent of the process does not respond.
async fn ask(
    process: &mut Process,
    question: Question<'_, impl Serialize>,
    file: &str,
    give_up: impl FnOnce(),
    log: &mut Log<'_>,
) -> Result<FileLoaded, Failure> {
    let loaded: FileLoaded = match process.ask(question, log).await {
        Outcome::Refused(failure) => return Err(failure),
        Outcome::Answered(loaded, _) => loaded,
        Outcome::Late(end) => {
            if end.is_none() {
                // The runner has not reported the end of the killed process, so it may not start others either.
                give_up();
            }
            return Err(late(file, end.map(|end| end.cpu)));
        }
        Outcome::NotBegun => {
            give_up();
            return Err(late(file, None));
        }
        Outcome::Loud => {
            let message = format!("{file}: the process {LOUD}, while it loaded this file");
            return Err(Failure::new("PYTHON_LOAD", message));
        }
        Outcome::Ended(end) => {
            let (code, message) = ended(end, process.leash.excess());
            let code = if code == LOST { code } else { "PYTHON_LOAD" };
            let mut message = format!("{file}: the process {message}, while it loaded this file");
            // Nobody sees the log of a check.
            if let Some(words) = log.last_words() {
                message += &format!(". It has printed: {words}");
            }
            return Err(Failure::new(code, message));
        }
    };
    if let Some(error) = loaded.error {
        return Err(error.into());
    }
    Ok(loaded)
}

/// Waits until Node.js has started its threads. It aborts if the kernel refuses one, as when other code has too many. It has
/// not got the file yet, so a repetition is safe.
async fn wait_for_node(
    process: &mut Process,
    file: &str,
    log: &mut Log<'_>,
) -> Result<(), Failure> {
    let question = Question {
        head: &serde_json::Map::new(),
        parts: &[],
        body_bytes_max: 0,
        time: LOAD_TIME,
        save: None,
    };
    let answer = ask(process, question, file, || (), log).await;
    answer.map(drop).map_err(|failure| Failure {
        message: format!("Node.js has not started: {}", failure.message),
        // A limit that is too low for Node.js itself will be exceeded again.
        is_temporary: process.leash.excess().is_none(),
        ..failure
    })
}

/// Returns the failure of a file that was not loaded in time. `cpu` is `None` if nobody has reported it.
fn late(file: &str, cpu: Option<Duration>) -> Failure {
    let has_waited = cpu.is_none_or(|cpu| cpu < LOAD_TIME / 2);
    let mut message = format!("{file}: it takes longer than {LOAD_TIME:?} to load this file");
    if has_waited {
        message.push_str(": the top of the file waits for something, or the machine is overloaded");
    }
    Failure {
        is_temporary: has_waited,
        ..Failure::new("PYTHON_LOAD", message)
    }
}

/// Looks for idle processes from time to time, until the host is gone.
async fn sweep(workflows: Weak<Workflows>) {
    loop {
        tokio::time::sleep(IDLE / 10).await;
        let Some(workflows) = workflows.upgrade() else {
            return;
        };
        workflows.end_idle();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_load_is_temporary_unless_the_file_has_used_the_time() {
        let starved = Some(Duration::from_secs(1));
        for (cpu, expected) in [(None, true), (starved, true), (Some(LOAD_TIME), false)] {
            let failure = late("a.js", cpu).in_language(Language::JavaScript);
            assert_eq!(failure.is_temporary, expected, "{cpu:?}");
            assert_eq!(failure.code, "JAVASCRIPT_LOAD");
        }
    }

    #[test]
    fn workflow_with_the_oldest_last_run_is_unloaded() {
        let workflows = Workflows::new(HostOptions {
            folder: "unused".into(),
            sandbox: sandbox::Sandbox {
                launcher: None,
                is_optional: true,
            },
            keep_free: 0,
            is_strict: false,
        });
        let files = sandbox::system_files();
        let key = |number: usize| ("environment".to_owned(), number.to_string(), 512);
        let first = workflows.attempt(&key(0), &files);
        for number in 1..PYTHON_WORKFLOWS_MAX {
            workflows.attempt(&key(number), &files);
        }
        assert!(Arc::ptr_eq(&first, &workflows.attempt(&key(0), &files)));
        workflows.attempt(&key(PYTHON_WORKFLOWS_MAX), &files);
        let entries = lock(&workflows.entries);
        assert_eq!(entries.len(), PYTHON_WORKFLOWS_MAX);
        assert!(entries.contains_key(&key(0)) && !entries.contains_key(&key(1)));
    }
}
