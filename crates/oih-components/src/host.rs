//! Runs the steps of components, and keeps their processes between steps.

use std::{
    collections::{HashMap, VecDeque},
    fs::DirBuilder,
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use serde_json::{Map, Value};
use tidemill_python::{Sandbox, sandbox::system_folder_of};
use tidemill_sdk::{Outcome, TaskContext, TaskError, mask::Mask};
use tidemill_shares::{Share, Shares};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Component,
    answer::Answer,
    node::Node,
    packages::{Last, Packages},
    process::{Process, Purpose},
    request::{check_connection, request, secrets},
};

/// Pause before a step runs elsewhere that a stopping worker has not begun.
const GIVE_BACK: Duration = Duration::from_secs(1);

/// How a [`Host`] runs components.
#[derive(Clone, Debug)]
pub struct Options {
    /// For packages and temporary files. Several hosts may share it.
    pub folder: PathBuf,
    /// The program that runs JavaScript.
    pub node: PathBuf,
    pub sandbox: Sandbox,
    /// Maximum number of processes of all components together.
    pub processes: usize,
    /// Maximum memory of each process.
    pub memory_mib: u64,
    /// Maximum time of a step in its process.
    pub time_limit: Duration,
    /// A process ends after this time without a step, or up to a quarter later.
    pub idle: Duration,
    /// Free space on the disk that others need, in bytes.
    pub keep_free: u64,
}

/// A component and a flow. The flows of other environments than `default` have no component: they all count as one, however
/// many components they use.
type Party = (Option<String>, String);

/// Runs the steps of components.
pub struct Host {
    options: Options,
    node: Node,
    components: HashMap<String, (Component, Last)>,
    packages: Packages,
    /// Components share the places, and the flows of a component share its part. Tests leave places for production.
    places: Shares<Party>,
    pool: Mutex<Pool>,
    endings: TaskTracker,
    leaving: CancellationToken,
}

#[derive(Default)]
struct Pool {
    /// The process that has waited longest is first.
    idle: VecDeque<(Purpose, Process, Instant)>,
    /// Number of steps that have a place.
    busy: usize,
}

/// The right to use a process.
struct Place<'a> {
    host: &'a Host,
    _share: Share<Party>,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.host.pool().busy -= 1;
    }
}

impl Host {
    /// Creates a host, and logs the problems of its components. It installs and starts nothing before a step
    /// needs it.
    ///
    /// # Errors
    /// An explanation if Node or the folder cannot be used.
    pub async fn new(
        components: Vec<Component>,
        mut options: Options,
    ) -> Result<Arc<Self>, String> {
        let node = Node::find(&options.node, options.keep_free).await?;
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&options.folder);
        let folder = created.and_then(|()| options.folder.canonicalize());
        options.folder =
            folder.map_err(|error| format!("{}: {error}", options.folder.display()))?;
        // The token of the worker and the data of its node are in this folder, or beside it.
        if let Some(open) =
            system_folder_of(&options.folder).filter(|_| !options.sandbox.is_optional)
        {
            let (folder, open) = (options.folder.display(), open.display());
            return Err(format!(
                "all components could read {folder}, because it is in {open}: choose a folder elsewhere, such as in /var/lib"
            ));
        }
        let around = components
            .iter()
            .find(|one| options.folder.starts_with(&one.folder));
        if let Some(Component { name, .. }) = around.filter(|_| !options.sandbox.is_optional) {
            let folder = options.folder.display();
            return Err(format!(
                "the component {name:?} could read {folder}: move that out of the component's folder"
            ));
        }
        for component in &components {
            for problem in component.problems() {
                tracing::warn!(
                    component = component.name,
                    problem,
                    "a component is damaged"
                );
            }
        }
        let components = components
            .into_iter()
            .map(|one| (one.name.clone(), (one, Last::default())));
        let host = Arc::new(Self {
            components: components.collect(),
            packages: Packages::new(
                options.folder.clone(),
                node.clone(),
                options.sandbox.clone(),
            ),
            places: Shares::tiered(
                options.processes,
                |(component, _): &Party| (component.clone(), String::new()),
                |(component, _): &Party| component.is_none(),
            ),
            pool: Mutex::default(),
            endings: TaskTracker::new(),
            leaving: CancellationToken::new(),
            options,
            node,
        });
        let (weak, idle) = (Arc::downgrade(&host), host.options.idle);
        let checks = host.packages.checks.clone();
        tokio::spawn(async move {
            while let Some(host) = weak.upgrade() {
                host.pool()
                    .idle
                    .retain(|(_, _, since)| since.elapsed() < idle);
                drop(host);
                tokio::join!(sleep(idle / 4), checks.repeat_oldest());
            }
        });
        Ok(host)
    }

    /// Returns the version of Node, such as `20.19.0`.
    #[must_use]
    pub fn node_version(&self) -> &str {
        &self.node.version
    }

    /// Runs one attempt of a step. If the task loses its lease, its process is killed.
    ///
    /// # Errors
    /// The failure of the step, without secrets.
    pub async fn run(self: Arc<Self>, task: TaskContext) -> Result<Outcome, TaskError> {
        tokio::select! {
            result = self.run_step(&task) => result,
            () = task.lease_lost() => Err(TaskError::retryable("LEASE_LOST", "the step was cancelled or took too long")),
        }
    }

    /// Gives back the steps that still wait for packages or for a place, now and later, so that other workers run them.
    pub fn leave(&self) {
        self.leaving.cancel();
    }

    /// Ends the idle processes, and waits until they are gone with their files.
    pub async fn close(&self) {
        self.pool().idle.clear();
        self.endings.close();
        self.endings.wait().await;
    }

    async fn run_step(self: &Arc<Self>, task: &TaskContext) -> Result<Outcome, TaskError> {
        let Some(ready) = self.leaving.run_until_cancelled(self.prepare(task)).await else {
            return Ok(Outcome::rebound(GIVE_BACK));
        };
        let (purpose, settings, place) = ready?;
        let mut process = self.process(&purpose).await?;
        let (answer, log) = process.ask(&request(task, settings), &self.options).await;
        let (task, secrets) = (task.clone(), purpose.secrets.clone());
        // An answer can have many megabytes.
        let (result, is_last) =
            spawn_blocking(move || conclude(&task, answer, log, &secrets)).await?;
        if !is_last {
            self.pool()
                .idle
                .push_back((purpose, process, Instant::now()));
        }
        drop(place);
        result
    }

    /// Waits for the packages, and then for a place. So an installation keeps no other component waiting. Also returns
    /// the node's settings.
    async fn prepare(
        &self,
        task: &TaskContext,
    ) -> Result<(Purpose, Map<String, Value>, Place<'_>), TaskError> {
        let Some((component, last)) = self.components.get(task.component()) else {
            let message = format!("this worker has no component {:?}", task.component());
            return Err(TaskError::fatal("NO_SUCH_FUNCTION", message));
        };
        check_connection(task)?;
        let packages = self.packages.provide(component, last).await?;
        let is_production = task.task().environment.is_empty();
        let group = is_production.then(|| component.name.clone());
        let share = self.places.take((group, task.task().flow_id.clone())).await;
        self.pool().busy += 1;
        let place = Place {
            host: self,
            _share: share,
        };
        // Parsed fields and settings can need 80 times the memory of their text, so a step that waits must not keep them.
        let settings: Option<Map<String, Value>> = task.node_settings()?;
        let settings = settings.unwrap_or_default();
        let purpose = Purpose {
            component: component.folder.clone(),
            packages,
            flow_id: task.task().flow_id.clone(),
            flow_version: task.task().flow_version,
            draft: (task.task().flow_version == 0)
                .then(|| (task.fields().clone(), settings.clone())),
            node: task.node().to_owned(),
            connection: task
                .credentials()
                .map(|all| all.connection.clone())
                .unwrap_or_default(),
            secrets: secrets(task, &settings),
            has_legacy_tls: settings.get("legacyTls") == Some(&Value::Bool(true)),
        };
        Ok((purpose, settings, place))
    }

    /// Returns an idle process, or starts one. The caller has a place.
    async fn process(self: &Arc<Self>, purpose: &Purpose) -> Result<Process, TaskError> {
        {
            let mut pool = self.pool();
            // The newest one, so that the others end when fewer are enough.
            while let Some(index) = pool.idle.iter().rposition(|(other, ..)| other == purpose) {
                let (_, mut process, _) = pool.idle.remove(index).expect("just found");
                if !process.has_ended() {
                    return Ok(process);
                }
            }
            let surplus = (pool.idle.len() + pool.busy).saturating_sub(self.options.processes);
            let surplus = surplus.min(pool.idle.len());
            pool.idle.drain(..surplus);
        }
        let (host, purpose) = (Arc::clone(self), purpose.clone());
        let started = spawn_blocking(move || {
            Process::start(&purpose, &host.node, &host.options, host.endings.clone())
        });
        let started = started.await?;
        started.map_err(|error| {
            TaskError::retryable(
                "COMPONENT_NOT_LOADED",
                format!("cannot start Node: {error}"),
            )
        })
    }

    fn pool(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Stores the log of a step without secrets. Returns the result, and whether the process must end.
fn conclude(
    task: &TaskContext,
    answer: Result<Vec<u8>, TaskError>,
    mut log: String,
    secrets: &[Vec<String>; 2],
) -> (Result<Outcome, TaskError>, bool) {
    let answer = answer.and_then(|bytes| Answer::parse(&bytes));
    let is_last = answer.as_ref().map_or(true, |answer| answer.is_last);
    let result = answer.and_then(|answer| answer.result(task, &mut log));
    if log.is_empty() && result.is_ok() {
        return (result, is_last);
    }
    // The author of the flow chooses its texts. If they were compared with the secrets of the connection, the author could
    // guess these letter by letter.
    let [of_connection, of_flow] = secrets
        .each_ref()
        .map(|texts| Mask::new(texts.iter().map(String::as_str)));
    let hide = |text: &str| of_flow.text(&of_connection.text(text));
    task.log(hide(&log));
    let result = result.map_err(|error| TaskError {
        code: hide(&error.code),
        message: hide(&error.message),
        ..error
    });
    (result, is_last)
}
