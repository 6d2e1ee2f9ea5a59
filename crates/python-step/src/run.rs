//! Runs the code of a task.

use std::{
    path::Path,
    pin::pin,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use tidemill_flow::python::only_loads;
use tidemill_python::{
    Call, Code, Environment, EnvironmentOptions, Environments, Failure, Host, HostOptions,
    Language, Loaded, sandbox::system_folder_of,
};
use tidemill_sdk::{Outcome, TaskContext, TaskError, api::Task, mask::Mask};
use tidemill_types::limits::{
    PYTHON_MEMORY_MIB_DEFAULT, PYTHON_REBOUNDS_MAX, PYTHON_TIME_MS_DEFAULT,
};
use tokio::{
    task::JoinSet,
    time::{interval, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    code::{Fields, NoCode, Source, Sources},
    durable::durable,
    outcome::{Settings, finish, give_up, request},
    trial::try_languages,
};

/// How often the last printed line is shown as the progress of the step.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// Maximum pause before a step runs again that could not run for a reason outside of its code.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A check whose process was lost runs again until it has this number of rebounds, which takes 7 s.
const CHECK_REBOUNDS_MAX: u32 = 3;
/// A printed line that is longer is shown only in part.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// The state that all runs of a worker share.
pub struct Runner {
    host: Host,
    environments: Environments,
    sources: Sources,
    leaving: CancellationToken,
    /// Removes unused packages while the disk is nearly full, and checks the others for damage.
    _maintenance: JoinSet<()>,
}

impl Runner {
    /// Also returns what can run here, for people: `Python 3.11.7, Node.js 26.1.0; sandbox: files, signals`. Cancel
    /// `leaving` when the worker cannot wait for its runs any longer.
    ///
    /// # Errors
    /// Neither Python nor Node.js works in the sandbox of this machine, or the sandbox cannot hide the folder.
    pub async fn start(
        options: EnvironmentOptions,
        leaving: CancellationToken,
    ) -> Result<(Self, String), Failure> {
        // The token of the worker and the data of its node or agent are in this folder, or beside it.
        let open = |own: &Path| Some((own.to_owned(), system_folder_of(own)?));
        let beside = options.folder.parent().and_then(open);
        if let Some((own, open)) = beside.or_else(|| open(&options.folder)) {
            let message = format!(
                "all code could read {}, because it is in {}: choose a folder elsewhere, such as in /var/lib",
                own.display(),
                open.display()
            );
            return Err(Failure::new("FOLDER", message));
        }
        let host = Host::new(HostOptions {
            folder: options.folder.clone(),
            sandbox: options.sandbox.clone(),
            keep_free: options.keep_free,
            is_strict: false,
        });
        let environments = Environments::new(options);
        let about = try_languages(&host, &environments).await?;
        let (mut maintenance, installed) = (JoinSet::new(), environments.clone());
        maintenance.spawn(async move { installed.maintain().await });
        let runner = Self {
            host,
            environments,
            sources: Sources::default(),
            leaving,
            _maintenance: maintenance,
        };
        Ok((runner, about))
    }

    /// Runs the code of a task. Kills the run if nobody waits for its result any more. `whole_fields` asks the server for
    /// the code, and is awaited only if that is not known yet.
    ///
    /// # Errors
    /// The step has failed. docs/python.md lists the codes.
    pub async fn run(
        &self,
        task: &TaskContext,
        whole_fields: impl Future<Output = Result<Bytes, NoCode>>,
    ) -> Result<Outcome, TaskError> {
        tokio::select! {
            outcome = self.run_to_end(task, whole_fields) => outcome,
            // If the server still thinks that the task runs here, the step begins again at once.
            () = task.lease_lost() => Ok(Outcome::rebound(Duration::ZERO)),
            () = self.leaving.cancelled() => {
                task.log("the worker has stopped, so the step runs again");
                Ok(Outcome::rebound(Duration::ZERO))
            }
        }
    }

    async fn run_to_end(
        &self,
        task: &TaskContext,
        whole_fields: impl Future<Output = Result<Bytes, NoCode>>,
    ) -> Result<Outcome, TaskError> {
        let fields: Fields = task.fields_as()?;
        let source = match self.sources.get(&fields.code, whole_fields).await {
            Ok(source) => source,
            Err(error) => return without_code(task, &error),
        };
        let environment = self.environment(task, &fields, &source).await;
        // Parsed settings can need megabytes, so a step that waits for packages must not keep them.
        let settings = Settings::of(task.task())?;
        let headers = task.task().input.iter().map(|message| &message.headers);
        let is_check = only_loads(task.task().flow_version, headers);
        let environment = match environment {
            Ok(environment) => environment,
            // The author waits for a check, and must learn the reason at once.
            Err(failure) if !is_check && may_wait(&failure, task.rebounds()) => {
                return Ok(postpone(task, &settings.mask, &failure));
            }
            Err(failure) => return Err(give_up(task, &fields.file, &settings.mask, &failure)),
        };
        let memory_mib = fields.memory_mib.unwrap_or(PYTHON_MEMORY_MIB_DEFAULT);
        let code = Code {
            // Runs share what the top of the file has opened, so each flow and environment loads it anew. Versions with the
            // same source may have different names, which tracebacks show.
            id: format!("{} {} {}", task.task().flow_id, fields.code, fields.file),
            group: format!("{} {}", task.task().environment, task.task().account),
            is_production: task.task().environment.is_empty(),
            file: fields.file,
            source: source.source,
        };
        if is_check {
            let loaded = self.host.load(&environment, &code, memory_mib).await;
            return after_load(task, &settings.mask, &code, loaded);
        }
        let (durable, baseline) = durable(task, &settings).await?;
        let call = Call {
            request: request(task.task()),
            declared: fields.declared,
            settings: settings.values.clone(),
            secrets: settings.secrets.clone(),
            time: Duration::from_millis(fields.time_ms.unwrap_or(PYTHON_TIME_MS_DEFAULT)),
            memory_mib,
            durable,
        };
        let printed = Mutex::<Printed>::default();
        let lock = || printed.lock().unwrap_or_else(PoisonError::into_inner);
        let output = |text: &str| lock().add(text);
        let mut call = pin!(self.host.call(&environment, &code, call, &output));
        let mut ticks = interval(PROGRESS_EVERY);
        let report = loop {
            tokio::select! {
                report = &mut call => break report,
                _ = ticks.tick() => {
                    let line = lock().line.take();
                    if let Some(line) = line {
                        task.progress(settings.mask.text(&line));
                    }
                }
            }
        };
        if let Err(failure) = &report.result
            && may_wait(failure, task.rebounds())
        {
            return Ok(postpone(task, &settings.mask, failure));
        }
        if report.sleep.is_some() {
            baseline.save(task).await?;
        }
        if let Some(warning) = baseline.warning(&report) {
            task.log(settings.mask.text(&warning));
        }
        finish(task, settings, &code.file, &environment.version, report)
    }

    /// Returns the environment of the code. Installs its packages if the worker does not have them yet.
    async fn environment(
        &self,
        task: &TaskContext,
        fields: &Fields,
        source: &Source,
    ) -> Result<Environment, Failure> {
        let python = fields.python.as_deref().unwrap_or_default();
        let Task {
            account, flow_id, ..
        } = task.task();
        // Without access control, nobody has started the flow.
        let owner = if account.is_empty() { flow_id } else { account };
        let language = Language::of(&fields.file);
        let environment = self
            .environments
            .get(language, python, &source.requirements, owner);
        let mut environment = pin!(environment);
        if let Ok(environment) = timeout(PROGRESS_EVERY, &mut environment).await {
            return environment;
        }
        task.progress("installing the packages of the code");
        environment.await
    }
}

/// Ends a task that only asked to load its code.
fn after_load(
    task: &TaskContext,
    mask: &Mask,
    code: &Code,
    loaded: Result<Loaded, Failure>,
) -> Result<Outcome, TaskError> {
    match loaded {
        Ok(loaded) => {
            let runtime = Language::of(&code.file).runtime();
            task.log(format!("ready to run with {runtime} {}", loaded.version));
            Ok(Outcome::none())
        }
        Err(lost) if check_may_wait(&lost, task.rebounds()) => Ok(postpone(task, mask, &lost)),
        Err(failure) => Err(give_up(task, &code.file, mask, &failure)),
    }
}

/// Returns whether a step runs again after this failure without using an attempt. The code itself may be the cause of a
/// temporary failure, so its author gets that failure in the end, and not `REBOUND_LIMIT`.
fn may_wait(failure: &Failure, rebounds: u32) -> bool {
    let is_early = rebounds < PYTHON_REBOUNDS_MAX;
    failure.is_lost() || failure.is_of_machine || (failure.is_temporary && is_early)
}

/// Returns the same for a check. Its author is waiting, and a package or the top of the file may end the process each time.
fn check_may_wait(failure: &Failure, rebounds: u32) -> bool {
    failure.is_lost() && rebounds < CHECK_REBOUNDS_MAX
}

/// Lets a step run again later, because its code is probably not the reason for the failure.
fn postpone(task: &TaskContext, mask: &Mask, failure: &Failure) -> Outcome {
    let reason = mask.text(&failure.message);
    if !failure.is_lost() {
        tracing::warn!(reason, "code cannot run here, so its step waits");
    }
    task.log(reason);
    Outcome::rebound(pause(task))
}

/// Ends a task whose code the server has not sent.
fn without_code(task: &TaskContext, error: &NoCode) -> Result<Outcome, TaskError> {
    match error {
        NoCode::Rejected(error) => {
            let message = format!("the worker cannot get the code of the flow: {error}");
            Err(TaskError::retryable("CODE_MISSING", message))
        }
        NoCode::Unavailable => Ok(Outcome::rebound(pause(task))),
    }
}

/// Returns the time until a step runs again that could not run for a reason outside of its code. It doubles each time.
fn pause(task: &TaskContext) -> Duration {
    Duration::from_secs(1 << task.rebounds().min(10)).min(PAUSE_MAX)
}

/// The last line that a run has printed.
#[derive(Default)]
struct Printed {
    /// The last complete line with a text, unless it was taken.
    line: Option<String>,
    /// The beginning of the next line.
    rest: String,
}

impl Printed {
    fn add(&mut self, text: &str) {
        // Progress bars return to the beginning of their line instead of starting a new one.
        const ENDS: [char; 2] = ['\n', '\r'];
        let Some(end) = text.rfind(ENDS) else {
            if self.rest.len() < LINE_BYTES_MAX {
                self.rest.push_str(text);
            }
            return;
        };
        let mut lines = std::mem::take(&mut self.rest);
        lines.push_str(&text[..end]);
        text[end + 1..].clone_into(&mut self.rest);
        let line = lines.rsplit(ENDS).find(|line| !line.trim().is_empty());
        if let Some(line) = line {
            self.line = Some(line.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::limits::REBOUNDS_MAX;

    use super::*;

    #[test]
    fn temporary_failure_ends_its_step_before_the_rebound_limit() {
        let mut failure = Failure::new("JAVASCRIPT_LOAD", "too slow");
        assert!(!may_wait(&failure, 0));
        failure.is_temporary = true;
        let last = (0..REBOUNDS_MAX).find(|rebounds| !may_wait(&failure, *rebounds));
        assert_eq!(last, Some(PYTHON_REBOUNDS_MAX));
    }

    #[test]
    fn check_reports_a_process_that_is_lost_each_time() {
        let failure = Failure::new("PYTHON_LOST", "was stopped from outside");
        let last = (0..REBOUNDS_MAX).find(|rebounds| !check_may_wait(&failure, *rebounds));
        assert_eq!(last, Some(CHECK_REBOUNDS_MAX));
    }

    #[test]
    fn last_printed_line_is_found_however_it_arrives() {
        let mut printed = Printed::default();
        for (text, line) in [
            ("loa", None),
            ("ding\n\n", Some("loading")),
            ("\n", None),
            ("a\nb\nc", Some("b")),
            ("\r50 %", Some("c")),
            ("\r", Some("50 %")),
            ("  \n", None),
        ] {
            printed.add(text);
            assert_eq!(printed.line.take().as_deref(), line, "{text:?}");
        }
    }

    #[test]
    fn memory_for_an_endless_line_is_limited() {
        let mut printed = Printed::default();
        for _ in 0..100 {
            printed.add(&"x".repeat(LINE_BYTES_MAX / 2));
        }
        assert!(printed.rest.len() <= 2 * LINE_BYTES_MAX);
    }
}
