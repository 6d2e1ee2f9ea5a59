//! The agent: a program behind a firewall that runs `http` steps and Python code. See docs/agents.md.
//!
//! It opens one connection to the cluster, and listens on no port. Messages, results and the secrets of connections stay
//! in its memory. Both `tidemill` and the small program `tidemill-agent` contain it, so it must need neither RocksDB nor
//! Unix.

mod check;
#[cfg_attr(not(target_os = "linux"), path = "no_code.rs")]
mod code;
pub mod commands;
mod folder;
mod freezes;
mod join;
mod line;
mod rotated;
mod run;
mod site;
mod upgrade;

use thiserror::Error;

pub use self::{
    folder::Folder,
    join::{Invitation, join},
    run::{run, stop_signal},
};

/// The release that the agent reports.
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Why the agent cannot do something, and what to do next. The text contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct AgentError(String);

impl From<tonic::Status> for AgentError {
    fn from(status: tonic::Status) -> Self {
        Self(match status.code() {
            tonic::Code::Unimplemented => "the server knows no agents: upgrade it, and check that the address is that of its gRPC port".to_owned(),
            _ => status.message().to_owned(),
        })
    }
}

/// Returns the time of this machine.
fn now() -> tidemill_types::Timestamp {
    let since = std::time::SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default();
    tidemill_types::Timestamp(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// Returns the name of this host, or an empty text if the system does not tell it.
fn host() -> String {
    let of_linux = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let of_others = || {
        ["COMPUTERNAME", "HOSTNAME"]
            .into_iter()
            .find_map(|name| std::env::var(name).ok())
    };
    of_linux
        .or_else(of_others)
        .unwrap_or_default()
        .trim()
        .to_owned()
}
