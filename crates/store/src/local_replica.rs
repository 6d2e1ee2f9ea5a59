//! Remembers the last replica of each partition that this node has had, also after its data is gone.

use std::path::Path;

use serde::{Deserialize, Serialize};
use tidemill_types::PartitionId;

use crate::{StoreError, file};

/// The folder with one file for each partition whose replica has moved.
pub(crate) const FOLDER: &str = "replicas";

/// The last replica of a partition on this node. The default is a replica that has never moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalReplica {
    /// Grows with each replica of the partition that comes to this node.
    pub generation: u32,
    /// Whether the replica has left. Parts of its data may still be there, and must not be used.
    pub is_deleted: bool,
}

impl LocalReplica {
    pub(crate) fn read(dir: &Path, group: PartitionId) -> Result<Self, StoreError> {
        let path = dir.join(FOLDER).join(group.to_string());
        let Some(bytes) = file::read(&path)? else {
            return Ok(Self::default());
        };
        serde_json::from_slice(&bytes).map_err(|error| {
            StoreError::corrupt(format!("{} names no replica: {error}", path.display()))
        })
    }

    pub(crate) fn write(self, dir: &Path, group: PartitionId) -> Result<(), StoreError> {
        let folder = dir.join(FOLDER);
        file::create_dir(&folder)?;
        let bytes = serde_json::to_vec(&self).expect("a number and a flag");
        file::replace(&folder.join(group.to_string()), &bytes)
    }
}
