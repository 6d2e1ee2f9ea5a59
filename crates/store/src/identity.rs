//! Records which node a data directory belongs to. A node must not start with another node's data, because it would
//! then use that node's Raft votes as its own.

use std::path::Path;

use serde::{Deserialize, Serialize};
use tidemill_types::{DirectoryId, NodeId};

use crate::{OpenError, StoreError, file};

/// Format of the data directories that this release reads and writes.
pub const FORMAT: u32 = 3;

/// Name of the file with the identity.
pub(crate) const FILE: &str = "IDENTITY";
/// Name of the file with the number of partitions.
const PARTITIONS: &str = "PARTITIONS";
/// Name of the file with the id of the key for secrets. The id reveals nothing about the key.
const KEY_ID: &str = "SECRETS_KEY_ID";
/// Name of the folder with the state of each partition. Their folders have their numbers as names.
pub(crate) const STATES: &str = "state";

/// The owner of a data directory, stored as JSON in the file `IDENTITY`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreIdentity {
    /// Format of all files in the directory.
    pub format: u32,
    /// Name of the cluster.
    pub cluster: String,
    /// Id of the node in the cluster.
    pub node: NodeId,
    /// Random id, chosen when the directory was created.
    pub directory: DirectoryId,
}

/// Reads only the format. The other fields may differ if another release wrote the file.
#[derive(Deserialize)]
struct FormatOnly {
    format: u32,
}

impl StoreIdentity {
    /// Creates an identity for a new directory, with the current format and a random directory id.
    #[must_use]
    pub fn new(cluster: impl Into<String>, node: NodeId) -> Self {
        Self {
            format: FORMAT,
            cluster: cluster.into(),
            node,
            directory: DirectoryId(rand::random()),
        }
    }

    /// Reads the identity of a directory. Returns `None` if there is none. Opens no other file.
    ///
    /// # Errors
    /// [`OpenError`] if the file cannot be read, is damaged or has another format.
    pub fn read(dir: &Path) -> Result<Option<Self>, OpenError> {
        let failed = |error| OpenError::Store {
            dir: dir.display().to_string(),
            error,
        };
        let Some(bytes) = file::read(&dir.join(FILE)).map_err(failed)? else {
            return Ok(None);
        };
        let damaged = |error: serde_json::Error| {
            failed(StoreError::corrupt(format!(
                "{FILE} is not an identity: {error}"
            )))
        };
        let FormatOnly { format } = serde_json::from_slice(&bytes).map_err(damaged)?;
        if format != FORMAT {
            return Err(OpenError::OtherFormat {
                dir: dir.display().to_string(),
                found: format,
                known: FORMAT,
            });
        }
        serde_json::from_slice(&bytes).map(Some).map_err(damaged)
    }

    /// Returns the identity stored in the directory if it belongs to this node. Returns `None` if the directory is new;
    /// the caller must then call [`Self::claim`]. Returns an error if the directory belongs to another node or contains
    /// other files.
    pub(crate) fn find(&self, dir: &Path) -> Result<Option<Self>, OpenError> {
        if let Some(found) = Self::read(dir)? {
            if found.cluster == self.cluster && found.node == self.node {
                return Ok(Some(found));
            }
            return Err(OpenError::OtherIdentity {
                dir: dir.display().to_string(),
                found_cluster: found.cluster,
                found_node: found.node,
                cluster: self.cluster.clone(),
                node: self.node,
            });
        }
        // `IDENTITY.tmp` remains after a crash while the identity was first written.
        let not_listed = |error: std::io::Error| OpenError::Store {
            dir: dir.display().to_string(),
            error: StoreError::path("list", dir, &error),
        };
        for entry in dir.read_dir().map_err(not_listed)? {
            let name = entry.map_err(not_listed)?.file_name();
            if !file::is_of_mount(dir, &name) && name != "IDENTITY.tmp" {
                return Err(OpenError::NotOurs {
                    dir: dir.display().to_string(),
                });
            }
        }
        Ok(None)
    }

    /// Checks whether this node could use the directory, without changing it. A missing directory is fine.
    ///
    /// # Errors
    /// [`OpenError`] if the directory belongs to another node, has other files or cannot be read.
    pub fn check(&self, dir: &Path) -> Result<(), OpenError> {
        let failed = |error| OpenError::Store {
            dir: dir.display().to_string(),
            error,
        };
        if file::exists(dir).map_err(failed)? {
            self.find(dir)?;
        }
        Ok(())
    }

    /// Returns the number of partitions of the cluster, without the catalog. Returns 0 if the node does not have all of them
    /// yet. Works while a node uses the directory.
    #[must_use]
    pub fn partitions(dir: &Path) -> u16 {
        let text = std::fs::read_to_string(dir.join(PARTITIONS)).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    /// Records that the node has all partitions of its cluster.
    ///
    /// # Errors
    /// [`StoreError`] if the file cannot be written.
    pub fn note_partitions(dir: &Path, partitions: u16) -> Result<(), StoreError> {
        if Self::partitions(dir) == partitions {
            return Ok(());
        }
        file::replace(&dir.join(PARTITIONS), format!("{partitions}\n").as_bytes())
    }

    /// Returns the ids of the keys that the secrets of the cluster need, separated by spaces, if the node has recorded them.
    /// A file that has no ids counts as missing, because the node writes it again. Works while a node uses the directory.
    ///
    /// # Errors
    /// [`StoreError`] if the file cannot be read.
    pub fn key(dir: &Path) -> Result<Option<String>, StoreError> {
        let bytes = file::read(&dir.join(KEY_ID))?.unwrap_or_default();
        let ids = String::from_utf8_lossy(&bytes).trim().to_owned();
        let is_text = ids.chars().all(|c| c.is_ascii_alphanumeric() || c == ' ');
        Ok((is_text && !ids.is_empty()).then_some(ids))
    }

    /// Records the ids of the keys that the secrets of the cluster need, separated by spaces.
    ///
    /// # Errors
    /// [`StoreError`] if the file cannot be written.
    pub fn note_key(dir: &Path, id: &str) -> Result<(), StoreError> {
        if Self::key(dir).is_ok_and(|known| known.as_deref() == Some(id)) {
            return Ok(());
        }
        file::replace(&dir.join(KEY_ID), format!("{id}\n").as_bytes())
    }

    /// Writes the identity file. Call this before any other file is created in the directory.
    pub(crate) fn claim(&self, dir: &Path) -> Result<(), StoreError> {
        let mut text = serde_json::to_vec_pretty(self)
            .map_err(|error| StoreError::corrupt(format!("{FILE} cannot be written: {error}")))?;
        text.push(b'\n');
        file::replace(&dir.join(FILE), &text)
    }
}
