//! Environments: an interpreter with the packages that a workflow needs.
//!
//! uv resolves and installs packages. Workflows with the same requirements share an environment. Each is a virtual
//! environment in a folder of its own, which never changes once it is complete. For JavaScript, npm does the work of
//! uv, and the folder contains `node_modules`.

mod checks;
mod digest;
mod folder;
mod interpreter;
mod npm;
mod npm_lock;
mod npm_optional;
mod program;
mod programs;
mod requirements;
mod room;
mod specifiers;
#[cfg(test)]
mod tests;
mod uv;
mod walk;

use std::{
    collections::HashMap,
    fs::File,
    io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use tidemill_types::limits::{
    PYTHON_BUILD_MS_MAX, PYTHON_BUILD_WRITTEN_BYTES_MAX, PYTHON_WORKFLOWS_MAX,
};
use tokio::{task::spawn_blocking, time::sleep};

pub use self::{
    checks::Checks,
    npm::{NPM_OPTIONS, finish_npm_installation},
    program::hide_addresses,
};
use self::{folder::Folder, interpreter::Interpreter, uv::Uv};
use crate::{
    Failure, Language, Sandbox, Script,
    remove::remove,
    sandbox::Confined,
    watch::{WROTE, free, lacks_files},
};

pub(crate) use self::{folder::hold, npm_lock::dependency, specifiers::Specifiers};

/// An environment is looked up again after this time. This notes that it is in use, and notices a new interpreter.
const KNOWN_FOR: Duration = Duration::from_secs(60 * 60);
/// After a failure, the next attempt begins after this time at the earliest. Many tasks may wait for an environment.
const FAILED_FOR: Duration = Duration::from_secs(10);
/// If an account may install less than this, unused environments are deleted first.
const ROOM_BYTES: u64 = 512 * 1024 * 1024;
/// Follows the reason why packages are too large.
const NO_ROOM: &str = ". The disk has no more room for packages of this account: 1 GiB and a quarter of the rest stay \
                       free for others";
/// Stands for Node.js among the version specifiers of Python.
const NODE: &str = "node";
/// How often to look whether the disk still has enough free space, and whether a check for damage is due.
const LOOK_EVERY: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct EnvironmentOptions {
    /// Contains all environments, in a folder `environments`.
    pub folder: PathBuf,
    /// The program uv: a path, or a name on `PATH`.
    pub uv: PathBuf,
    /// Whether uv may download interpreters.
    pub downloads: bool,
    /// Whether to install packages from their source, which runs their authors' code with the rights of uv.
    pub source_packages: bool,
    /// Confines uv, and everything that it starts.
    pub sandbox: Sandbox,
    /// Free space on the disk that others need.
    pub keep_free: u64,
}

/// An interpreter with packages.
#[derive(Clone, Debug)]
pub struct Environment {
    pub id: String,
    pub folder: PathBuf,
    pub language: Language,
    /// The program to run.
    pub program: PathBuf,
    /// The version of Python or Node.js, such as `3.11.7`.
    pub version: String,
    /// Files and folders that the environment needs.
    pub reads: Vec<PathBuf>,
    /// Changes when the packages are installed again.
    pub installed_at: SystemTime,
}

impl Environment {
    /// Returns a key for processes that have loaded these packages. After a repair, they still have the damage in memory.
    pub(crate) fn installation(&self) -> String {
        format!("{} {:?}", self.id, self.installed_at)
    }
}

/// Creates environments, and finds existing ones.
#[derive(Clone)]
pub struct Environments(Arc<Built>);

struct Built {
    uv: Uv,
    folder: Folder,
    /// By hash of account, Python version and requirements.
    known: Mutex<HashMap<[u8; 32], Arc<Slot>>>,
    checks: Checks,
    /// By version specifiers of Python, or [`NODE`].
    interpreters: Mutex<HashMap<String, (Instant, Interpreter)>>,
}

/// The environment for some requirements. Locked while somebody creates it, and the others wait.
type Slot = tokio::sync::Mutex<Option<(Instant, Result<Environment, Failure>)>>;

impl EnvironmentOptions {
    /// Reads the same variables as a server, such as `TIDEMILL_PYTHON_UV`. Keeps no space on the disk free.
    #[must_use]
    pub fn from_variables(folder: PathBuf, sandbox: Sandbox) -> Self {
        let is_on = |name| std::env::var(name).is_ok_and(|value| value == "true");
        let uv = std::env::var_os("TIDEMILL_PYTHON_UV").filter(|uv| !uv.is_empty());
        Self {
            folder,
            uv: uv.unwrap_or_else(|| "uv".into()).into(),
            downloads: is_on("TIDEMILL_PYTHON_DOWNLOADS"),
            source_packages: is_on("TIDEMILL_PYTHON_SOURCE_PACKAGES"),
            sandbox,
            keep_free: 0,
        }
    }
}

impl Environments {
    /// Opens the folder. Deletes environments that nobody has used for 30 days.
    pub fn new(options: EnvironmentOptions) -> Self {
        let folder = options.folder.join("environments");
        // Virtual environments contain their own path, and the sandbox starts in another folder.
        let folder = std::path::absolute(&folder).unwrap_or(folder);
        let folder = Folder::open(folder);
        Self(Arc::new(Built {
            uv: Uv::new(options, &folder),
            folder,
            known: Mutex::default(),
            checks: Checks::default(),
            interpreters: Mutex::default(),
        }))
    }

    /// Chooses the version of each package that a file needs, and writes them beside the file: `FILE.lock`. Existing
    /// choices stay. Returns the packages with their hashes, or an empty text without dependencies.
    ///
    /// # Errors
    /// `PYTHON_ENVIRONMENT`
    pub async fn lock(&self, path: &Path, script: &Script) -> Result<String, Failure> {
        if script.dependencies.is_empty() {
            return Ok(String::new());
        }
        let path = std::path::absolute(path).map_err(|error| failure(error.to_string()))?;
        let language = Language::of(&script.file);
        if language == Language::JavaScript {
            let locked = async {
                let node = self.0.interpreter(language, "").await?;
                npm::lock(&self.0.uv.options, &node, &path, &script.dependencies).await
            };
            return locked
                .await
                .map_err(|failure| failure.in_language(language));
        }
        let interpreter = self.0.interpreter(language, &script.python).await?;
        let locked = self.0.uv.lock(&path, &interpreter).await?;
        requirements::check(&locked).map_err(failure)
    }

    /// Returns the environment for a language, a version of Python and locked requirements. Creates it if it does not exist
    /// yet, or if a check has found it damaged. Then it counts for `owner`, an account that shares the disk
    /// with others.
    ///
    /// # Errors
    /// `PYTHON_ENVIRONMENT`
    pub async fn get(
        &self,
        language: Language,
        python: &str,
        requirements: &str,
        owner: &str,
    ) -> Result<Environment, Failure> {
        let slot = self.0.slot(language, python, requirements, owner);
        let mut slot = slot.lock().await;
        if let Some((since, result)) = &*slot {
            let lifetime = if result.is_ok() {
                KNOWN_FOR
            } else {
                FAILED_FOR
            };
            let is_there = match result {
                Ok(found) => self.0.is_still_usable(found).await,
                Err(_) => true,
            };
            if since.elapsed() < lifetime && is_there {
                return result.clone();
            }
        }
        self.0.folder.sweep();
        let result = self.0.get(language, python, requirements, owner).await;
        let result = result.map_err(|mut failure| {
            failure.is_of_machine |= self.0.free() == 0;
            failure.in_language(language)
        });
        *slot = Some((Instant::now(), result.clone()));
        result
    }

    /// Deletes abandoned installations, and unused environments whenever others need the disk. Checks the used ones for
    /// damage. Never returns.
    pub async fn maintain(&self) {
        loop {
            sleep(LOOK_EVERY).await;
            self.0.delete_abandoned(None).await;
            if self.0.free() == 0
                && let Err(error) = self.0.room("", 1).await
            {
                tracing::warn!(%error, "cannot delete unused packages of Python code");
            }
            self.0.checks.repeat_oldest().await;
        }
    }
}

/// Returns the path of the file with the locked packages of this one.
fn lock_of(file: &Path) -> PathBuf {
    let mut lock = file.as_os_str().to_owned();
    lock.push(".lock");
    PathBuf::from(lock)
}

/// Returns the interpreter of a virtual environment.
fn python_in(environment: &Path) -> PathBuf {
    environment.join("bin").join("python")
}

impl Built {
    /// Each account has its own slots. Otherwise, one without room could pass its failure to others with the same packages.
    fn slot(&self, language: Language, python: &str, requirements: &str, owner: &str) -> Arc<Slot> {
        let mut hash = Sha256::new();
        hash.update(owner.len().to_le_bytes());
        hash.update(owner);
        hash.update(language.id());
        hash.update(python.len().to_le_bytes());
        hash.update(python);
        hash.update(requirements);
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= 2 * PYTHON_WORKFLOWS_MAX {
            known.clear();
        }
        known.entry(hash.finalize().into()).or_default().clone()
    }

    /// Returns whether an environment that was found earlier is still there, and no check has found it damaged or replaced.
    /// The hourly check notices a repair by another process, so it is as late as the detection of the damage.
    async fn is_still_usable(&self, found: &Environment) -> bool {
        // Another account may have needed the space, or an operator may have removed the interpreter.
        let (folder, program) = (found.folder.clone(), found.program.clone());
        let exists = spawn_blocking(move || folder::exists(&folder) && program.exists());
        exists.await.unwrap_or(false)
            && self.checks.last(&found.folder, found.installed_at) == Some(true)
    }

    /// Returns how many bytes can still be written to the disk. Without room for files, there is none for bytes.
    fn free(&self) -> u64 {
        if lacks_files(self.folder.path()) {
            return 0;
        }
        free(self.folder.path(), self.uv.options.keep_free)
    }

    /// Deletes the files of cancelled and killed installations. `locked` is an id that the caller has locked, with its lock.
    async fn delete_abandoned(&self, locked: Option<(String, File)>) {
        let all = self.folder.path().to_owned();
        // The thread keeps the lock, because it continues if the caller is cancelled.
        let deleted = spawn_blocking(move || {
            folder::delete_abandoned(&all, locked.as_ref().map(|(id, _)| id.as_str()));
        });
        // It logs its own errors.
        let _ = deleted.await;
    }

    /// Returns how many bytes an account may install. If that is less than `wanted`, deletes unused environments first.
    async fn room(self: &Arc<Self>, owner: &str, wanted: u64) -> io::Result<u64> {
        let (built, owner) = (Arc::clone(self), owner.to_owned());
        let make = move || room::make(built.folder.path(), &owner, wanted, || built.free());
        let room = spawn_blocking(make).await.map_err(io::Error::other)??;
        Ok(room.min(PYTHON_BUILD_WRITTEN_BYTES_MAX))
    }

    async fn get(
        self: &Arc<Self>,
        language: Language,
        python: &str,
        requirements: &str,
        owner: &str,
    ) -> Result<Environment, Failure> {
        let requirements = match language {
            Language::Python => requirements::check(requirements),
            Language::JavaScript => npm_lock::check(requirements),
        };
        let requirements = requirements.map_err(failure)?;
        let interpreter = self.interpreter(language, python).await?;
        let version = interpreter::show(interpreter.version);
        let mut hash = Sha256::new();
        // Two programs can have the same version, and one of them may be deleted.
        hash.update(format!("{version}\n{}\n", interpreter.path.display()));
        hash.update(&requirements);
        let (id, folder) = self.folder.of(&HEXLOWER.encode(&hash.finalize()));
        let provided = self.provide(language, &interpreter, &id, &folder, &requirements, owner);
        let installed_at = provided.await?;
        let mut reads = interpreter.reads;
        reads.push(folder.clone());
        Ok(Environment {
            id,
            language,
            program: match language {
                Language::Python => python_in(&folder),
                Language::JavaScript => interpreter.path,
            },
            folder,
            version,
            reads,
            installed_at,
        })
    }

    /// Installs the packages unless they are there and intact. Returns the time that identifies the installation.
    async fn provide(
        self: &Arc<Self>,
        language: Language,
        interpreter: &Interpreter,
        id: &str,
        folder: &Path,
        requirements: &str,
        owner: &str,
    ) -> Result<SystemTime, Failure> {
        let cannot = |what: &str, error: io::Error| {
            failure(format!(
                "cannot {what} the environment {}: {error}",
                folder.display()
            ))
        };
        // Others share the lock, and may keep it for the many minutes of an installation.
        if let Some(_held) = folder::hold(folder)
            && folder::is_ready(folder).unwrap_or(false)
            && let Ok(Some(installed_at)) = self.checks.verify_quietly(folder).await
        {
            return Ok(installed_at);
        }
        let lock = self.folder.lock(id).await;
        let lock = lock.map_err(|error| Failure {
            // The installation of another account may have the same lock.
            is_temporary: true,
            ..cannot("lock", error)
        })?;
        let held = lock.try_clone().map_err(|error| cannot("lock", error))?;
        self.delete_abandoned(Some((id.to_owned(), held))).await;
        let usable = self.usable(folder).await;
        let usable = usable.map_err(|error| Failure {
            is_of_machine: true,
            ..cannot("read", error)
        })?;
        if let Some(installed_at) = usable {
            return Ok(installed_at);
        }
        let room = |wanted| async move {
            let room = self.room(owner, wanted).await;
            room.map_err(|error| cannot("find room for", error))
        };
        let mut bytes = match requirements {
            "" => 0,
            _ => room(ROOM_BYTES).await?,
        };
        loop {
            // No package has been touched yet, so only the disk of this machine can be at fault.
            folder::set_unfinished(folder, owner).map_err(|error| Failure {
                is_of_machine: true,
                ..cannot("create", error)
            })?;
            let created = self.create(language, interpreter, folder, requirements, bytes, &lock);
            let Err(mut failure) = created.await else {
                break;
            };
            // Its files would take room, and each later installation would have to measure them.
            let deleted = delete(folder).await;
            let deleted = deleted.and_then(|()| folder::forget_unfinished(folder));
            if !failure.message.contains(WROTE) {
                return Err(failure);
            }
            deleted.map_err(|error| cannot("delete", error))?;
            let more = room(bytes.saturating_mul(4).max(ROOM_BYTES)).await?;
            if more <= bytes {
                failure.message.push_str(NO_ROOM);
                return Err(failure);
            }
            bytes = more;
        }
        let (complete, owner) = (folder.to_owned(), owner.to_owned());
        let checks = self.checks.clone();
        let marked = spawn_blocking(move || {
            // If the caller is cancelled now, the environment must not look abandoned.
            let _lock = lock;
            let installed_at = checks.record(&complete)?;
            folder::set_ready(&complete, &owner).map(|()| installed_at)
        });
        let marked = marked.await;
        let marked = marked.unwrap_or_else(|error| Err(io::Error::other(error)));
        marked.map_err(|error| cannot("complete", error))
    }

    /// Returns the time of an environment's installation if it is complete and intact. The caller has locked it.
    async fn usable(&self, folder: &Path) -> io::Result<Option<SystemTime>> {
        if !folder::is_ready(folder)? {
            return Ok(None);
        }
        self.checks.verify(folder).await
    }

    /// Creates a virtual environment and installs the packages. The programs inherit the lock: if this process is
    /// killed, nobody else begins before they have ended.
    async fn create(
        &self,
        language: Language,
        interpreter: &Interpreter,
        folder: &Path,
        requirements: &str,
        bytes_max: u64,
        lock: &File,
    ) -> Result<(), Failure> {
        let failed = |error: io::Error| failure(format!("{}: {error}", folder.display()));
        let held = || lock.try_clone().map(Stdio::from).map_err(failed);
        // No package has been touched yet, so only the disk of this machine can be at fault.
        let of_machine = |error| Failure {
            is_of_machine: true,
            ..failed(error)
        };
        // Somebody may have been killed while creating it, or it is damaged.
        delete(folder).await.map_err(of_machine)?;
        if language == Language::JavaScript {
            let options = &self.uv.options;
            return npm::install(
                options,
                interpreter,
                folder,
                requirements,
                bytes_max,
                held()?,
            )
            .await;
        }
        // There are no packages yet, so only the machine's own Python runs here.
        let mut venv = Command::new(&interpreter.path);
        venv.args(["-I", "-S", "-m", "venv", "--without-pip"]);
        venv.arg(folder).stdin(held()?);
        let venv = Confined::without_sandbox(venv);
        let created = program::output(venv, PYTHON_BUILD_MS_MAX).await;
        created.map_err(|stopped| {
            stopped.failure(format!("cannot create a virtual environment: {stopped}"))
        })?;
        if requirements.is_empty() {
            return Ok(());
        }
        let file = folder.join("requirements.txt");
        tokio::fs::write(&file, requirements)
            .await
            .map_err(failed)?;
        let uv = &self.uv;
        let installed = uv.install(&file, folder, interpreter, bytes_max, held()?);
        installed.await?;
        programs::make_executable(folder).await.map_err(failed)?;
        let installed = folder.to_owned();
        let installed = spawn_blocking(move || room::size(&installed)).await;
        let left = bytes_max.saturating_sub(installed.unwrap_or(u64::MAX));
        if let Err(error) = uv.compile(folder, interpreter, left, held()?).await {
            tracing::warn!(
                folder = %folder.display(),
                reason = error.message,
                "cannot compile the packages of Python code, so it starts more slowly"
            );
        }
        Ok(())
    }

    /// Finds Node.js, or a Python for version specifiers.
    async fn interpreter(&self, language: Language, python: &str) -> Result<Interpreter, Failure> {
        let specifiers = Specifiers::parse(python).map_err(failure)?;
        let key = match language {
            Language::Python => python,
            Language::JavaScript => NODE,
        };
        let interpreters = || {
            let interpreters = self.interpreters.lock();
            interpreters.unwrap_or_else(PoisonError::into_inner)
        };
        if let Some((since, interpreter)) = interpreters().get(key)
            && since.elapsed() < KNOWN_FOR
            && interpreter.path.exists()
        {
            return Ok(interpreter.clone());
        }
        let found = match language {
            Language::Python => match Interpreter::find(&specifiers).await {
                Ok(found) => Ok(found),
                Err(others) => self.managed(python, &others).await,
            },
            Language::JavaScript => npm::find_node().await,
        };
        let found = found.map_err(|failure| Failure {
            is_of_machine: true,
            ..failure
        })?;
        let mut interpreters = interpreters();
        if interpreters.len() >= PYTHON_WORKFLOWS_MAX {
            interpreters.clear();
        }
        interpreters.insert(key.to_owned(), (Instant::now(), found.clone()));
        Ok(found)
    }

    /// Finds an interpreter that uv has installed, or lets uv install one.
    async fn managed(&self, python: &str, others: &[String]) -> Result<Interpreter, Failure> {
        // The runner needs 3.9. uv also accepts paths here, but these are specifiers.
        let wanted = match python.trim() {
            "" => ">=3.9".to_owned(),
            python => format!(">=3.9,{python}"),
        };
        self.uv.download(&wanted).await?;
        if let Some(path) = self.uv.find(&wanted).await
            && let Some(found) = Interpreter::ask(path.as_ref()).await
        {
            return Ok(found);
        }
        let others = match others {
            [] => "there is none".to_owned(),
            others => format!("there is only {}", others.join(", ")),
        };
        Err(failure(format!(
            "no Python on this machine fits `{wanted}`: {others}. Install one, or set TIDEMILL_PYTHON_DOWNLOADS=true \
             to let uv download it"
        )))
    }
}

async fn delete(folder: &Path) -> io::Result<()> {
    let folder = folder.to_owned();
    let deleted = spawn_blocking(move || remove(&folder)).await;
    deleted.map_err(io::Error::other).flatten()
}

fn failure(message: String) -> Failure {
    Failure::new("PYTHON_ENVIRONMENT", message)
}
