//! Divides the process's limit of open files between connections and the store.
//!
//! Each connection is an open file, and the store needs open files too. If connections used all of them, the store
//! would stop.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidemill_types::limits::{CONNECTIONS_MAX, HTTP_CONNECTIONS_MAX};

/// Number of open files reserved for the store, the connections to peers, the server log and so on.
const FILES_SPARE: u64 = 4_096;

/// Maximum number of connections to each public port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connections {
    pub grpc: usize,
    pub http: usize,
}

impl Connections {
    /// Divides `files` open files. The result is [`CONNECTIONS_MAX`] and [`HTTP_CONNECTIONS_MAX`] if there are enough
    /// files, or else less.
    fn within(files: u64) -> Self {
        let spare = FILES_SPARE.min(files / 5);
        let all = usize::try_from(files - spare).unwrap_or(usize::MAX);
        Self {
            grpc: CONNECTIONS_MAX.min(all / 4),
            http: HTTP_CONNECTIONS_MAX.min(all - all / 4),
        }
    }
}

/// Raises the process's limit of open files to `wanted`, as far as that is allowed. Shells usually start processes with a
/// limit of 1,024. Returns the new limit.
fn allow_files(wanted: u64) -> u64 {
    let now = getrlimit(Resource::Nofile);
    let most = now.maximum.map_or(wanted, |most| most.min(wanted));
    if now.current.is_some_and(|current| current < most) {
        let raised = Rlimit {
            current: Some(most),
            maximum: now.maximum,
        };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::warn!(%error, "cannot raise the limit of open files");
        }
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises the limit of open files for the public ports. Returns the number of connections that the new limit allows.
pub fn allow_connections() -> Connections {
    // `within` gives gRPC only a quarter of the files, so a quarter must be enough for all gRPC connections.
    let wanted = (HTTP_CONNECTIONS_MAX.max(CONNECTIONS_MAX * 3) + CONNECTIONS_MAX) as u64;
    let wanted = wanted + FILES_SPARE;
    let allowed = allow_files(wanted);
    let connections = Connections::within(allowed);
    if allowed < wanted {
        let Connections { grpc, http } = connections;
        tracing::warn!(
            allowed,
            wanted,
            grpc,
            http,
            "the limit of open files is low, so fewer connections are allowed: raise the hard limit (LimitNOFILE, ulimit -Hn)"
        );
    }
    connections
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_the_store() {
        for files in [0, 100, 1_024, 20_000, 65_536, 1 << 40] {
            let Connections { grpc, http } = Connections::within(files);
            let left = files - (grpc + http) as u64;
            assert!(left >= FILES_SPARE.min(files / 5), "{files}: {left}");
        }
        let all = Connections::within(1 << 20);
        assert_eq!(
            (all.grpc, all.http),
            (CONNECTIONS_MAX, HTTP_CONNECTIONS_MAX)
        );
        assert!(Connections::within(20_000).http >= 11_000);
    }

    #[test]
    fn connections_follow_the_raised_file_limit() {
        let connections = allow_connections();
        let now = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        assert_eq!(connections, Connections::within(now));
    }
}
