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
/// Prefix of a line whose address belongs to somebody else now.
const FOREIGN: &str = "foreign ";

/// A restore creates a file with this name in the data directory if the running executions must be cancelled. It stays until they are.
pub const CANCEL_RUNNING_FILE: &str = "CANCEL_RUNNING";

/// The former members, if the node was restored from a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Former {
    /// Their peer addresses, without the foreign ones.
    pub addresses: Vec<String>,
    /// The addresses that belong to somebody else now, as an operator has said.
    pub foreign: Vec<String>,
    /// Whether the node has not begun its work since the restore.
    pub is_new: bool,
    /// Whether an operator has said that they have ended.
    pub have_ended: bool,
    /// When the restore wrote the file. A later rename keeps that time.
    pub restored_at: Option<Timestamp>,
}

/// Writes the addresses of the former members to a new data directory. The node then waits until none of them has answered
/// for 5 minutes: the network may be broken, or they may be restarting. If they `have_ended` for certain, it begins when none
/// of them answers. It does not wait for those addresses that are also in `foreign`.
///
/// # Errors
/// The file cannot be written.
pub fn remember_former_members(
    dir: &Path,
    addresses: &[String],
    foreign: &[String],
    have_ended: bool,
) -> io::Result<()> {
    let name = if have_ended { ENDED_FILE } else { NEW_FILE };
    let mut file = File::create(dir.join(name))?;
    for address in addresses {
        let prefix = if foreign.contains(address) {
            FOREIGN
        } else {
            ""
        };
        writeln!(file, "{prefix}{address}")?;
    }
    file.sync_all()
}

/// Reads a file that a restore has left in the data directory. Returns `None` if it does not exist.
///
/// # Errors
/// The file is unreadable. The node must not start then, because it could repeat the work of the old cluster.
pub fn read_restore_file(file: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(file) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::other(format!(
            "cannot read {}: {error}; repair the disk, or restore the backup again to another one, but do not delete this file",
            file.display()
        ))),
    }
}

impl Former {
    /// Reads the former members from a data directory. Fails if the node has not begun its work and they are unreadable.
    pub fn read(dir: &Path) -> io::Result<Self> {
        for (name, have_ended) in [(NEW_FILE, false), (ENDED_FILE, true)] {
            let file = dir.join(name);
            if let Some(text) = read_restore_file(&file)? {
                return Ok(Self {
                    is_new: true,
                    have_ended,
                    restored_at: written_at(&file),
                    ..Self::parse(&text)
                });
            }
        }
        // A node that has begun works even if the former members answer, so their list is no reason to stay down.
        let file = dir.join(FILE);
        let text = fs::read_to_string(&file).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, ?file, "the list of former members cannot be read");
            }
            String::new()
        });
        Ok(Self {
            restored_at: written_at(&file),
            ..Self::parse(&text)
        })
    }

    fn parse(text: &str) -> Self {
        let mut former = Self::default();
        for line in text.lines() {
            match line.strip_prefix(FOREIGN) {
                Some(address) => former.foreign.push(address.to_owned()),
                None => former.addresses.push(line.to_owned()),
            }
        }
        former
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
            assert_eq!(Former::read(dir.path()).expect("read"), Former::default());
            remember_former_members(dir.path(), &addresses, &[], have_ended).expect("written");
            let former = Former::read(dir.path()).expect("read");
            assert!(former.is_new);
            assert!(former.restored_at.is_some());
            assert_eq!(former.silence(), silence);
            former.begin(dir.path());
            let begun = Former {
                addresses: addresses.to_vec(),
                restored_at: former.restored_at,
                ..Former::default()
            };
            assert_eq!(Former::read(dir.path()).expect("read"), begun);
        }
    }

    #[test]
    fn foreign_address_stays_apart_after_the_node_has_begun() {
        let addresses = ["10.0.0.1:7470", "10.0.0.2:7470"].map(str::to_owned);
        let (own, foreign) = addresses.split_at(1);
        let dir = tempfile::tempdir().expect("temporary folder");
        remember_former_members(dir.path(), &addresses, foreign, true).expect("written");
        for is_new in [true, false] {
            let former = Former::read(dir.path()).expect("read");
            assert_eq!(former.is_new, is_new);
            assert_eq!(former.addresses, own);
            assert_eq!(former.foreign, foreign);
            former.begin(dir.path());
        }
    }

    #[test]
    fn unreadable_list_is_an_error_until_the_node_has_begun() {
        for (name, fails) in [(NEW_FILE, true), (ENDED_FILE, true), (FILE, false)] {
            let dir = tempfile::tempdir().expect("temporary folder");
            // Even root cannot follow a link to itself.
            std::os::unix::fs::symlink(name, dir.path().join(name)).expect("link");
            match Former::read(dir.path()) {
                Ok(former) => assert!(!fails && !former.is_new, "{name}"),
                Err(error) => assert!(fails && error.to_string().contains(name), "{error}"),
            }
        }
    }
}
