//! `UpgradeMachine` and `GetProgram`.
//!
//! Machines get only programs that an operator has installed on the node. So the administrator of a tenant decides when a
//! machine is upgraded, but not what it runs.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::SystemTime,
};

use bytes::Bytes;
use digest_io::IoWrapper;
use sha2::{Digest as _, Sha256};
use tidemill_access::agents::stored;
use tidemill_core::Rejection;
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, invalid},
};
use tidemill_proto::v1::{
    AgentRequest, GetProgramRequest, GetProgramResponse, UpgradeMachineRequest,
    UpgradeMachineResponse, UpgradeState,
};
use tidemill_steps::agents::ask_machine;
use tidemill_types::{
    agent::platform,
    level::Feature,
    limits::{MACHINE_NAME_CHARS_MAX, MACHINE_PROGRAM_BYTES_MAX, RESOURCE_NAME_CHARS_MAX},
};
use tonic::Status;

use super::{REQUEST_BYTES_MAX, require};
use crate::{Caller, GatewayState, Handle, parts};

/// Size of one part of a program. It is small, so that it delays the tasks on a slow line only a little.
const PART_BYTES: u64 = 256 * 1024;
/// Maximum length of a platform, and of a machine's text about its upgrade.
const PLATFORM_CHARS_MAX: usize = 40;
const DETAIL_CHARS_MAX: usize = 500;
/// Time for the answer of a machine. It does not wait for the upgrade.
const ANSWER_MS: u64 = 5_000;

impl Handle for UpgradeMachineRequest {
    type Gateway = Arc<GatewayState>;
    const BYTES_MAX: usize = REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller) -> Result<UpgradeMachineResponse, Status> {
        let (node, tenant) = (&caller.gateway.node, caller.scope.tenant);
        Checks::text("agent", &self.agent, RESOURCE_NAME_CHARS_MAX)?;
        Checks::text("machine", &self.machine, MACHINE_NAME_CHARS_MAX)?;
        let request_id = Checks::request_id(self.request_id)?;
        require(node, Feature::CodeAtAgents)?;
        let machines = stored(node, tenant, &self.agent)?.machines;
        let Some(machine) = machines.iter().find(|known| known.name == self.machine) else {
            let name = format!("{}/{}", self.agent, self.machine);
            return Err(AskError::Rejected(Rejection::ResourceNotFound {
                kind: "machine",
                name,
            })
            .into());
        };
        parts::record_upgrade(caller, &self.agent, &self.machine, &request_id).await?;
        let request = AgentRequest {
            upgrade: request_id,
            timeout_ms: ANSWER_MS,
            ..AgentRequest::default()
        };
        let answer = ask_machine(node, tenant, &self.agent, machine.id, request).await;
        let (state, detail) = match &answer.upgrade {
            Some(upgrade) => (upgrade.state(), upgrade.detail.as_str()),
            None if answer.failed_at == "request" => (
                UpgradeState::Failed,
                "its release cannot be upgraded from here: replace the program on the machine",
            ),
            None => (UpgradeState::Absent, "not connected"),
        };
        // A machine is a stranger, and people read this in a terminal.
        let detail = detail.chars().filter(|letter| !letter.is_control());
        Ok(UpgradeMachineResponse {
            state: state.into(),
            detail: detail.take(DETAIL_CHARS_MAX).collect(),
        })
    }
}

impl Handle for GetProgramRequest {
    type Gateway = Arc<GatewayState>;
    const BYTES_MAX: usize = REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller) -> Result<GetProgramResponse, Status> {
        let read = || {
            let path = program_for(&self.platform)?;
            let part = caller.gateway.programs.read(path, self.offset);
            part.map_err(|error| {
                invalid(
                    "platform",
                    format!("the node cannot send its program: {error}"),
                )
            })
        };
        Ok(caller.compute(read).await?)
    }
}

/// Returns the file for machines of a platform: one beside the node's program, or else that program itself.
fn program_for(wanted: &str) -> CheckResult<PathBuf> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if wanted.len() > PLATFORM_CHARS_MAX || !wanted.bytes().all(is_allowed) {
        return Err(invalid("platform", "must be like x86_64-linux"));
    }
    let suffix = if wanted.ends_with("-windows") {
        ".exe"
    } else {
        ""
    };
    let name = format!("tidemill-agent-{wanted}{suffix}");
    let beside = std::env::current_exe().map(|own| own.with_file_name(&name));
    match beside {
        Ok(file) if file.is_file() => Ok(file),
        // The link is right even after an upgrade has replaced the file.
        _ if wanted == platform() => Ok("/proc/self/exe".into()),
        _ => Err(invalid(
            "platform",
            format!(
                "the node has no program for {wanted}: put the file {name} beside `tidemill` on all nodes"
            ),
        )),
    }
}

/// The size of a file, and when it was changed.
type Version = (u64, SystemTime);

/// The hashes of the programs that machines have asked for.
#[derive(Default)]
pub(crate) struct Programs(Mutex<HashMap<PathBuf, (Version, Bytes)>>);

impl Programs {
    fn read(&self, path: PathBuf, offset: u64) -> io::Result<GetProgramResponse> {
        let mut file = File::open(&path)?;
        let about = file.metadata()?;
        let (bytes, version) = (about.len(), (about.len(), about.modified()?));
        if bytes > MACHINE_PROGRAM_BYTES_MAX {
            return Err(io::Error::other(format!(
                "it has more than {MACHINE_PROGRAM_BYTES_MAX} bytes"
            )));
        }
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = lock().get(&path).cloned();
        let hash = match known.filter(|(known, _)| *known == version) {
            Some((_, hash)) => hash,
            None => {
                let mut digest = IoWrapper(Sha256::new());
                io::copy(&mut file, &mut digest)?;
                let hash = Bytes::from(digest.0.finalize().to_vec());
                lock().insert(path, (version, hash.clone()));
                hash
            }
        };
        let mut part = Vec::new();
        file.seek(SeekFrom::Start(offset.min(bytes)))?;
        file.take(PART_BYTES).read_to_end(&mut part)?;
        Ok(GetProgramResponse {
            hash,
            bytes,
            part: part.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_cannot_name_another_file() {
        for wanted in ["/../../etc/passwd", "x/../tidemill", "", &"a".repeat(1_000)] {
            assert!(program_for(wanted).is_err(), "{wanted}");
        }
        let error = program_for("x86_64-windows")
            .expect_err("there is none")
            .to_string();
        assert!(
            error.contains("tidemill-agent-x86_64-windows.exe"),
            "{error}"
        );
        assert!(program_for(&platform()).is_ok());
    }
}
