//! A partition that could not be opened on this node.

use tidemill_types::PartitionId;

use crate::StartError;

/// A partition that could not be opened because its stored state is damaged. For this partition, the node does not
/// vote, store entries or read rows.
#[derive(Clone, Debug)]
pub struct StoppedGroup {
    id: PartitionId,
    reason: String,
}

impl StoppedGroup {
    pub(crate) fn new(id: PartitionId, reason: String) -> Self {
        Self { id, reason }
    }

    /// Returns the number of the partition.
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// Returns what is damaged.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }

    pub(crate) fn error(&self) -> StartError {
        StartError::Damaged {
            group: self.id,
            reason: self.reason.clone(),
        }
    }
}
