//! Remembers the cluster whose backup this node was restored from. If its nodes still run, both clusters would do the same
//! work. So the node looks for them, and begins its own work only when none of them has answered for a while.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use tidemill_types::Timestamp;

use crate::limits::OLD_CLUSTER_SILENCE;

/// Name of the file in the data directory with the peer addresses of the former members, one on each line.
const FILE: &str = "FORMER_MEMBERS";
/// Its name until the node begins its work.
const NEW_FILE: &str = "FORMER_MEMBERS.new";
/// The same, if an operator has said that the old cluster has ended.
const ENDED_FILE: &str = "FORMER_MEMBERS.ended";

/// A restore creates a file with this name in the data directory if the running executions must be cancelled. It stays until they are.
pub const CANCEL_RUNNING_FILE: &str = "CANCEL_RUNNING";

/// The former members, if the node was restored from a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Former {
    /// Their peer addresses.
    pub addresses: Vec<String>,
    /// Whether the node has not begun its work since the restore.
    pub is_new: bool,
    /// Whether an operator has said that they have ended.
    pub have_ended: bool,
    /// When the restore wrote the file. A later rename keeps that time.
    pub restored_at: Option<Timestamp>,
}

/// Writes the addresses of the former members to a new data directory. The node then waits until none of them has answered
/// for 5 minutes: the network may be broken, or they may be restarting. If they `have_ended` for certain, it begins when none
/// of them answers.
///
/// # Errors
/// The file cannot be written.
pub fn remember_former_members(
    dir: &Path,
    addresses: &[String],
    have_ended: bool,
) -> io::Result<()> {
    let name = if have_ended { ENDED_FILE } else { NEW_FILE };
    let mut file = File::create(dir.join(name))?;
    for address in addresses {
        writeln!(file, "{address}")?;
    }
    file.sync_all()
}

impl Former {
    /// Reads the former members from a data directory. An unreadable file is not worth a node that does not start.
    pub fn read(dir: &Path) -> Self {
        let read = |name| match fs::read_to_string(dir.join(name)) {
            Ok(text) => Some(text.lines().map(str::to_owned).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, name, "the list of former members cannot be read");
                None
            }
        };
        for (name, have_ended) in [(NEW_FILE, false), (ENDED_FILE, true)] {
            if let Some(addresses) = read(name) {
                return Self {
                    addresses,
                    is_new: true,
                    have_ended,
                    restored_at: written_at(&dir.join(name)),
                };
            }
        }
        Self {
            addresses: read(FILE).unwrap_or_default(),
            restored_at: written_at(&dir.join(FILE)),
            ..Self::default()
        }
    }

    /// Returns how long none of them may answer before the node begins its work.
    pub fn silence(&self) -> Duration {
        if self.have_ended {
            Duration::ZERO
        } else {
            OLD_CLUSTER_SILENCE
        }
    }

    /// Records that the node begins its work. From now on, it does so at each start, whoever answers.
    pub fn begin(&self, dir: &Path) {
        let name = if self.have_ended {
            ENDED_FILE
        } else {
            NEW_FILE
        };
        if let Err(error) = fs::rename(dir.join(name), dir.join(FILE)) {
            tracing::warn!(%error, "the node will look for its former members again when it starts");
        }
    }
}

fn written_at(file: &Path) -> Option<Timestamp> {
    let modified = fs::metadata(file).ok()?.modified().ok()?;
    let seconds = modified.duration_since(UNIX_EPOCH).ok()?.as_secs();
    let micros = i64::try_from(seconds).ok()?.checked_mul(1_000_000)?;
    Some(Timestamp(micros))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_members_are_remembered_after_the_node_has_begun() {
        let addresses = ["10.0.0.1:7470", "10.0.0.2:7470"].map(str::to_owned);
        for (have_ended, silence) in [(false, OLD_CLUSTER_SILENCE), (true, Duration::ZERO)] {
            let dir = tempfile::tempdir().expect("temporary folder");
            assert_eq!(Former::read(dir.path()), Former::default());
            remember_former_members(dir.path(), &addresses, have_ended).expect("written");
            let former = Former::read(dir.path());
            assert!(former.is_new);
            assert!(former.restored_at.is_some());
            assert_eq!(former.silence(), silence);
            former.begin(dir.path());
            let begun = Former {
                addresses: addresses.to_vec(),
                restored_at: former.restored_at,
                ..Former::default()
            };
            assert_eq!(Former::read(dir.path()), begun);
        }
    }
}
