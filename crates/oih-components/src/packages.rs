//! Installs the packages of components with npm, in the sandbox and outside the components' folders.
//!
//! The hash of a component's dependencies names its lock and its installation. The lock is ours, because those of many
//! components do not match their `package.json`. An installation is built in `work` and then renamed, so each one in
//! `packages` is complete, also if several workers share the folder.

mod locked;

use std::{
    env,
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use data_encoding::HEXLOWER;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use tidemill_python::{
    Checks, NPM_OPTIONS, Sandbox, finish_npm_installation, hide_addresses,
    sandbox::{Stop, WITHOUT_PROGRAMS, remove_folder},
};
use tidemill_sdk::TaskError;
use tokio::{
    sync::{Mutex, Semaphore},
    task::spawn_blocking,
    time::Instant,
};

use crate::{
    component::{Component, read_json},
    node::Node,
    process::{create_work, describe},
};

/// Maximum time of an installation.
const INSTALL_MAX: Duration = Duration::from_secs(600);
/// Maximum number of installations at once.
const INSTALLS_MAX: usize = 2;
/// Steps share a result for this time, also a failure. Then `package.json` is read again.
const RESULT_LASTS: Duration = Duration::from_secs(5);
/// An error contains at most this number of npm's last lines.
const LINES_SHOWN: usize = 12;
/// The parts of `package.json` that decide what is installed.
const NEEDS: [&str; 3] = ["dependencies", "optionalDependencies", "overrides"];
const LOCK: &str = "package-lock.json";
const MODULES: &str = "node_modules";
/// The folder that npm fills. Its cache is beside it.
const BUILT: &str = "built";
/// These follow [`NPM_OPTIONS`], which hoist packages: components use those of ferryman without naming them.
const FLAGS: [&str; 2] = ["--omit=dev", "--legacy-peer-deps"];

/// The packages for a component. `None` if it needs none, or has its own.
pub(crate) type Installed = Result<Option<Installation>, TaskError>;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Installation {
    pub(crate) modules: PathBuf,
    /// Changes with a repair, because earlier processes still have the damage in memory.
    installed_at: SystemTime,
}

/// The last result for one component.
pub(crate) type Last = Arc<Mutex<Option<(Instant, Installed)>>>;

#[derive(Clone)]
pub(crate) struct Packages {
    folder: PathBuf,
    node: Node,
    sandbox: Sandbox,
    turns: Arc<Semaphore>,
    pub(crate) checks: Checks,
}

impl Packages {
    pub(crate) fn new(folder: PathBuf, node: Node, sandbox: Sandbox) -> Self {
        let turns = Arc::new(Semaphore::new(INSTALLS_MAX));
        Self {
            folder,
            node,
            sandbox,
            turns,
            checks: Checks::default(),
        }
    }

    /// Returns the packages of a component, and installs them if necessary. The installation continues if the step is
    /// cancelled, because the next step needs it too.
    pub(crate) async fn provide(&self, component: &Component, last: &Last) -> Installed {
        let mut last = Arc::clone(last).lock_owned().await;
        if let Some((_, result)) = last.as_ref().filter(|(at, _)| at.elapsed() < RESULT_LASTS) {
            return result.clone();
        }
        let (packages, component) = (self.clone(), component.clone());
        let installing = tokio::spawn(async move {
            let result = packages.install(component).await;
            *last = Some((Instant::now(), result.clone()));
            result
        });
        installing.await.map_err(failed)?
    }

    async fn install(&self, component: Component) -> Installed {
        let Some(manifest) = spawn_blocking(move || manifest(&component.folder))
            .await
            .map_err(failed)??
        else {
            return Ok(None);
        };
        let hash = HEXLOWER.encode(&Sha256::digest(&manifest)[..16]);
        let installed = self.folder.join("packages").join(&hash);
        let lock = self.folder.join("locks").join(format!("{hash}.json"));
        let installed_at = if let Some(installed_at) = self.keep_if_intact(&installed).await? {
            installed_at
        } else {
            let _turn = self.turns.acquire().await;
            let folder = self.folder.clone();
            let work = blocking(move || create_work(&folder)).await?;
            let built = self.build(&work, manifest, lock, installed.clone()).await;
            // A folder that stays only costs space.
            let _ = blocking(move || remove_folder(&work)).await;
            built?;
            let (checks, new) = (self.checks.clone(), installed.clone());
            blocking(move || checks.record(&new)).await?
        };
        Ok(Some(Installation {
            modules: installed.join(MODULES),
            installed_at,
        }))
    }

    /// Returns the time of an installation if it exists and is intact. Deletes a damaged one.
    async fn keep_if_intact(&self, installed: &Path) -> Result<Option<SystemTime>, TaskError> {
        if !tokio::fs::try_exists(installed).await.map_err(failed)? {
            return Ok(None);
        }
        let installed_at = self.checks.verify(installed).await.map_err(failed)?;
        if installed_at.is_none() {
            let damaged = installed.to_owned();
            blocking(move || Checks::delete(&damaged)).await?;
        }
        Ok(installed_at)
    }

    async fn build(
        &self,
        work: &Path,
        manifest: String,
        lock: PathBuf,
        installed: PathBuf,
    ) -> Result<(), TaskError> {
        let built = work.join(BUILT);
        let (node, folder, kept) = (self.node.clone(), built.clone(), lock.clone());
        let (npm, has_lock) = blocking(move || {
            let npm = node
                .npm()
                .ok_or_else(|| io::Error::other("npm is neither beside Node nor on the PATH"))?;
            fs::create_dir(&folder)?;
            fs::write(folder.join("package.json"), manifest)?;
            let has_lock = kept.try_exists()?;
            if has_lock {
                fs::copy(kept, folder.join(LOCK))?;
            }
            Ok((npm, has_lock))
        })
        .await?;
        tracing::info!(folder = %installed.display(), "installing the packages of a component");
        let deadline = Instant::now() + INSTALL_MAX;
        // npm always installs from a lock, so that the lock alone decides which optional packages fit this machine.
        if !has_lock {
            self.run(&npm, work, &["install", "--package-lock-only"], deadline)
                .await?;
        }
        let file = built.join(LOCK);
        blocking(move || locked::drop_engines(&file)).await?;
        self.run(
            &npm,
            work,
            &[if has_lock { "ci" } else { "install" }],
            deadline,
        )
        .await?;
        let file = built.join(LOCK);
        let text = blocking(move || locked::read(&file)).await?;
        if !has_lock && let Some(name) = locked::unresolved(&text) {
            return Err(failed(format!(
                "npm has not found the optional package {name}. Check that the registry works and has this package"
            )));
        }
        let finished = finish_npm_installation(&self.node.path, &built, &text).await;
        finished.map_err(|failure| failed(failure.message))?;
        blocking(move || complete(&built, &lock, &installed)).await
    }

    /// Runs a command of npm to its end.
    async fn run(
        &self,
        npm: &Path,
        work: &Path,
        words: &[&str],
        deadline: Instant,
    ) -> Result<(), TaskError> {
        let mut arguments = vec![
            "-e".into(),
            WITHOUT_PROGRAMS.into(),
            "--".into(),
            OsString::from(npm),
        ];
        arguments.extend(words.iter().map(OsString::from));
        arguments.extend(NPM_OPTIONS.map(OsString::from));
        arguments.extend(FLAGS.map(OsString::from));
        let mut launch = self.node.launch(work, arguments);
        launch
            .reads
            .extend(npm.ancestors().nth(2).map(Path::to_owned));
        // With Node in `/usr/bin`, this file may name the registry. It may also contain a token, so components cannot read it.
        launch.reads.push("/usr/etc/npmrc".into());
        launch.current = work.join(BUILT);
        let registry = ["npm_config_registry", "NPM_CONFIG_REGISTRY"].into_iter();
        launch
            .variables
            .extend(registry.filter_map(|name| Some((name, env::var_os(name)?))));
        let mut running = self.sandbox.launch(launch).map_err(failed)?;
        let left = deadline.saturating_duration_since(Instant::now());
        let (ended, log) = running.ask(None, 0, left).await;
        running.end().await;
        if let Some(stop) = ended.err().filter(|stop| *stop != Stop::Ended(Some(0))) {
            let lines: Vec<&str> = log
                .lines()
                .take_while(|line| !line.contains("Log files were not written"))
                .collect();
            let last = hide_addresses(&lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n"));
            return Err(failed(format!(
                "npm {}:\n{last}",
                describe(&stop, INSTALL_MAX)
            )));
        }
        Ok(())
    }
}

/// Returns a `package.json` with only the dependencies of a component. `None` if nothing must be installed.
fn manifest(component: &Path) -> Result<Option<String>, TaskError> {
    let file = component.join("package.json");
    if component.join(MODULES).is_dir() || !file.exists() {
        return Ok(None);
    }
    let whole =
        read_json(&file).map_err(|problem| TaskError::fatal("COMPONENT_NOT_INSTALLED", problem))?;
    let is_filled = |name: &&str| whole[name].as_object().is_some_and(|part| !part.is_empty());
    let needs = NEEDS.into_iter().filter(is_filled);
    let needs: Map<String, Value> = needs
        .map(|name| (name.to_owned(), whole[name].clone()))
        .collect();
    Ok((!needs.is_empty()).then(|| Value::from(needs).to_string()))
}

/// Keeps the lock, and gives an installation its final name.
fn complete(built: &Path, lock: &Path, installed: &Path) -> io::Result<()> {
    // A link would let the sandbox of the component open a folder of somebody else's choice.
    for path in [built.to_owned(), built.join(MODULES), built.join(LOCK)] {
        if path.is_symlink() {
            return Err(io::Error::other(
                "the installation has replaced a file by a link",
            ));
        }
    }
    for parent in [lock, installed].into_iter().filter_map(Path::parent) {
        fs::create_dir_all(parent)?;
    }
    // After a power failure, a folder with the final name must not have empty files.
    rustix::fs::syncfs(fs::File::open(built)?)?;
    match fs::hard_link(built.join(LOCK), lock) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    // Another worker may have been faster.
    fs::rename(built, installed).or_else(|error| {
        if installed.is_dir() {
            Ok(())
        } else {
            Err(error)
        }
    })
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, TaskError> {
    spawn_blocking(work).await.map_err(failed)?.map_err(failed)
}

fn failed(reason: impl std::fmt::Display) -> TaskError {
    TaskError::retryable(
        "COMPONENT_NOT_INSTALLED",
        format!("cannot install the component's packages: {reason}"),
    )
}
