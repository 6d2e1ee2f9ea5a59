//! Replaces the program of this machine by that of the cluster.
//!
//! The installed program is never changed, because its folder may not be writable, and because it must be able to return.
//! Instead, the agent downloads the new one into its own folder, lets its steps end, and leaves. The installed program then
//! starts the new one, see `launch.rs`. Each program reads the state of the upgrade from a file, so it can answer for it.

mod launch;

use std::{
    io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use data_encoding::HEXLOWER;
use digest_io::IoWrapper;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tidemill_proto::v1::{
    GetProgramRequest, GetProgramResponse, UpgradeMachineResponse, UpgradeState,
};
use tidemill_types::{
    agent::platform,
    limits::{MACHINE_PROGRAM_BYTES_MAX, MACHINE_UPGRADE_DRAIN_MS},
};
use tokio::{
    fs,
    io::AsyncWriteExt as _,
    process::Command,
    sync::Notify,
    time::{sleep, timeout},
};
use tonic::Code;

pub(crate) use self::launch::{is_child, launch};
use crate::{AgentError, Folder, RELEASE, site::Machine};

pub(crate) const RECORD: &str = "upgrade.toml";
/// The folder with the downloaded programs.
const PROGRAMS: &str = "programs";
/// The variable that tells a downloaded program its own name.
const NAME: &str = "TIDEMILL_AGENT_PROGRAM";
/// Maximum time for one part of a download, with all cuts of the line.
const PART_MAX: Duration = Duration::from_secs(5 * 60);
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Maximum time in which a new program must print its version.
const VERSION_MAX: Duration = Duration::from_secs(30);

/// The content of `upgrade.toml`. Programs of several releases share it, so keys can only be added. The name of a program is
/// its SHA-256.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
struct Record {
    /// Identifies the installed program. When the owner replaces it, the downloaded ones no longer count.
    installed: String,
    /// The program that runs. Empty means the installed one.
    program: String,
    /// The program that must prove that it can connect.
    next: String,
    /// Whether it must also prove that it can run code, because the former one could.
    needs_code: bool,
    /// Id of the last upgrade, and why it has failed.
    request: String,
    failure: String,
}

impl Record {
    /// A damaged file counts as none, so the installed program runs.
    fn read(folder: &Folder) -> Result<Self, AgentError> {
        Ok(toml::from_str(&folder.read(RECORD)?.unwrap_or_default()).unwrap_or_default())
    }

    fn is_trying_this_program(&self) -> bool {
        std::env::var(NAME).is_ok_and(|own| !own.is_empty() && own == self.next)
    }

    fn change(folder: &Folder, change: impl FnOnce(&mut Self)) -> Result<(), AgentError> {
        let mut record = Self::read(folder)?;
        change(&mut record);
        let text = toml::to_string(&record).expect("it has only texts");
        folder.write(RECORD, &text)
    }
}

fn file_of(folder: &Folder, program: &str) -> PathBuf {
    let name = format!("{program}{}", std::env::consts::EXE_SUFFIX);
    folder.path().join(PROGRAMS).join(name)
}

/// The upgrades of a running agent.
pub(crate) struct Upgrades {
    folder: Folder,
    is_allowed: bool,
    /// The running upgrade with its current stage.
    running: Mutex<Option<Running>>,
    /// Id of the last upgrade, and why it has failed. This copy of the record lets the agent answer while its disk hangs.
    last: Mutex<(String, String)>,
    asked: Notify,
}

#[derive(Default)]
struct Running {
    request: String,
    detail: String,
    /// The new program, once it is complete.
    program: String,
}

impl Upgrades {
    pub fn new(folder: &Folder, is_allowed: bool) -> Self {
        let record = Record::read(folder).unwrap_or_default();
        Self {
            folder: folder.clone(),
            is_allowed,
            running: Mutex::default(),
            last: Mutex::new((record.request, record.failure)),
            asked: Notify::new(),
        }
    }

    fn running(&self) -> MutexGuard<'_, Option<Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn last(&self) -> MutexGuard<'_, (String, String)> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the state of the upgrade with this id. Begins it if it is new.
    pub fn answer(&self, request: String) -> UpgradeMachineResponse {
        let (state, detail) = self
            .state(request)
            .unwrap_or_else(|error| (UpgradeState::Failed, error.to_string()));
        UpgradeMachineResponse {
            state: state.into(),
            detail,
        }
    }

    fn state(&self, request: String) -> Result<(UpgradeState, String), AgentError> {
        if !self.is_allowed {
            return Err(AgentError("its owner has not allowed upgrades: set `upgrades = true` in agent.toml, or replace the program there".to_owned()));
        }
        let mut running = self.running();
        if running.is_none() {
            let (last, failure) = self.last().clone();
            if last == request {
                return match failure.as_str() {
                    "" => Ok((
                        UpgradeState::Done,
                        "runs the program of the cluster".to_owned(),
                    )),
                    _ => Err(AgentError(failure)),
                };
            }
            self.asked.notify_one();
        }
        let running = running.get_or_insert_with(|| Running {
            detail: "asks for the program".to_owned(),
            ..Running::default()
        });
        // Somebody has repeated the command, and waits for the same upgrade.
        running.request = request;
        Ok((UpgradeState::Running, running.detail.clone()))
    }

    /// Returns true while a new program waits for the end of the agent's steps.
    pub fn is_ready(&self) -> bool {
        self.running()
            .as_ref()
            .is_some_and(|running| !running.program.is_empty())
    }

    fn report(&self, detail: String) {
        if let Some(running) = &mut *self.running() {
            running.detail = detail;
        }
    }

    /// Returns true if this program is new, and must give way to the former one unless it can run code.
    pub fn needs_code(&self) -> Result<bool, AgentError> {
        let record = Record::read(&self.folder)?;
        Ok(record.needs_code && record.is_trying_this_program())
    }

    /// Notes that the agent is connected. If this program is new, it has proved to work.
    pub fn confirm(&self) -> Result<(), AgentError> {
        let record = Record::read(&self.folder)?;
        if !record.is_trying_this_program() {
            return Ok(());
        }
        let own = record.next;
        Record::change(&self.folder, |record| {
            record.program = std::mem::take(&mut record.next)
        })?;
        let others = std::fs::read_dir(self.folder.path().join(PROGRAMS))
            .into_iter()
            .flatten()
            .flatten();
        for other in others.filter(|other| other.path() != file_of(&self.folder, &own)) {
            // The next upgrade tries again.
            let _ = std::fs::remove_file(other.path());
        }
        Ok(())
    }

    /// Notes that the new program must start. Call this when the agent has no steps any more.
    pub fn hand_over(&self, runs_code: bool) -> Result<(), AgentError> {
        let Running {
            request, program, ..
        } = self.running().take().unwrap_or_default();
        Record::change(&self.folder, |record| {
            (record.request, record.next, record.failure) = (request, program, String::new());
            record.needs_code = runs_code;
        })
    }

    /// Runs one upgrade after the other. The caller drops this after [`hand_over`](Self::hand_over).
    pub async fn run(&self, machine: &Machine) -> std::convert::Infallible {
        loop {
            self.asked.notified().await;
            let failure = self
                .prepare(machine)
                .await
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default();
            if !failure.is_empty() {
                tracing::warn!(failure, "the upgrade has failed");
            }
            let request = self.running().take().unwrap_or_default().request;
            *self.last() = (request.clone(), failure.clone());
            let folder = self.folder.clone();
            let store = move || {
                Record::change(&folder, |record| {
                    (record.request, record.failure) = (request, failure);
                })
            };
            if let Ok(Err(error)) = tokio::task::spawn_blocking(store).await {
                tracing::warn!(%error, "the end of the upgrade cannot be stored");
            }
        }
    }

    /// Downloads the program, and lets the steps end. Returns `Ok` only if the machine runs that program already.
    async fn prepare(&self, machine: &Machine) -> Result<(), AgentError> {
        let first = part(machine, 0).await?;
        let program = HEXLOWER.encode(&first.hash);
        if own_hash().await.is_some_and(|own| own == program) {
            return Ok(());
        }
        let file = file_of(&self.folder, &program);
        let downloaded = async {
            self.download(machine, first, &file).await?;
            try_out(&file).await
        };
        if let Err(error) = downloaded.await {
            // There may be no file yet.
            let _ = fs::remove_file(&file).await;
            return Err(error);
        }
        if let Some(running) = &mut *self.running() {
            (running.program, running.detail) = (program, "waits for its running steps".to_owned());
        }
        tracing::info!("the agent changes to a new program when its steps have ended");
        let time = Duration::from_millis(MACHINE_UPGRADE_DRAIN_MS);
        sleep(time).await;
        Err(AgentError(format!(
            "its steps have not ended within {} minutes: try again when it has less to do",
            time.as_secs() / 60
        )))
    }

    async fn download(
        &self,
        machine: &Machine,
        first: GetProgramResponse,
        to: &Path,
    ) -> Result<(), AgentError> {
        let unwritable = |error: io::Error| self.folder.error(PROGRAMS, error);
        let GetProgramResponse {
            hash,
            bytes,
            part: mut next,
        } = first;
        if bytes > MACHINE_PROGRAM_BYTES_MAX || hash.len() != Sha256::output_size() {
            return Err(AgentError("the node has sent no program".to_owned()));
        }
        fs::create_dir_all(self.folder.path().join(PROGRAMS))
            .await
            .map_err(unwritable)?;
        let mut options = fs::OpenOptions::new();
        #[cfg(unix)]
        options.mode(0o700);
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .open(to)
            .await
            .map_err(unwritable)?;
        let (mut digest, mut written) = (Sha256::new(), 0);
        while !next.is_empty() && written < bytes {
            file.write_all(&next).await.map_err(unwritable)?;
            digest.update(&next);
            written += next.len() as u64;
            self.report(format!(
                "downloads the program: {} % of {} MB",
                written * 100 / bytes,
                bytes.div_ceil(1_000_000)
            ));
            next = part(machine, written).await?.part;
        }
        file.flush().await.map_err(unwritable)?;
        file.sync_all().await.map_err(unwritable)?;
        if digest.finalize()[..] != hash[..] {
            return Err(AgentError("the program has changed during the download: give all nodes the same one, and try again".to_owned()));
        }
        Ok(())
    }
}

/// Returns the part of the cluster's program that begins at this offset.
async fn part(machine: &Machine, offset: u64) -> Result<GetProgramResponse, AgentError> {
    let request = GetProgramRequest {
        platform: platform(),
        offset,
    };
    let ask = async {
        loop {
            match machine.call(request.clone()).await {
                Err(status) if status.code() != Code::InvalidArgument => sleep(ASK_AGAIN).await,
                answer => return answer.map_err(AgentError::from),
            }
        }
    };
    let late =
        |_| AgentError("the download has stopped, because the node does not answer".to_owned());
    timeout(PART_MAX, ask).await.map_err(late)?
}

/// Returns the name of the running program. `None` if its file cannot be read.
async fn own_hash() -> Option<String> {
    if let Ok(name) = std::env::var(NAME) {
        return Some(name);
    }
    hash_of(std::env::current_exe().ok()?).await
}

async fn hash_of(file: PathBuf) -> Option<String> {
    let hash = || {
        let mut digest = IoWrapper(Sha256::new());
        io::copy(&mut std::fs::File::open(file)?, &mut digest)?;
        io::Result::Ok(HEXLOWER.encode(&digest.0.finalize()))
    };
    tokio::task::spawn_blocking(hash).await.ok()?.ok()
}

/// Checks that the system can start a program and that it is no downgrade, before any step has to wait for it.
async fn try_out(file: &Path) -> Result<(), AgentError> {
    let mut command = Command::new(file);
    command
        .arg("--version")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let reason = match timeout(VERSION_MAX, command.output()).await {
        Ok(Ok(output)) if output.status.success() => {
            return check_release(&String::from_utf8_lossy(&output.stdout));
        }
        Ok(Ok(output)) => format!(
            "{}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        ),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it does not answer".to_owned(),
    };
    Err(AgentError(format!(
        "the program of the cluster does not start on this machine: {reason}"
    )))
}

/// Rejects a program whose `--version` prints an older release than this one. Otherwise, the administrator of a tenant could
/// undo a security fix that the owner of the machine has installed.
fn check_release(printed: &str) -> Result<(), AgentError> {
    let numbers = |release: &str| -> Option<Vec<u64>> {
        let parts = release.split(['.', '-', '+']).take(3);
        parts.map(|part| part.parse().ok()).collect()
    };
    let offered = printed.split_whitespace().next_back().unwrap_or_default();
    match (numbers(offered), numbers(RELEASE)) {
        (Some(new), Some(own)) if new < own => Err(AgentError(format!(
            "the program of the cluster has the release {offered}, which is older than {RELEASE}: upgrade the nodes and their programs for agents first, or replace the program on the machine"
        ))),
        _ => Ok(()),
    }
}
