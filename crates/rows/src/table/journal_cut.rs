//! Table 0x37: where the journal of a partition begins. It has one row, and its key is only the prefix.
//!
//! The row exists once records were archived or removed. It holds the end of the chain before the first record that the
//! nodes still have, so the chain continues over the cut.

use tidemill_types::{PartitionId, Timestamp};

use crate::{
    journal::JournalHead,
    key::{self, Key, Table},
    wire::{Hash, stored},
};

stored! {
    /// What happened to the oldest records of a journal.
    pub struct JournalCutRow {
        /// Number of the last record that was removed; 0 if there is none.
        removed: u64 = 1,
        /// The end of the chain after that record.
        removed_hash: Hash = 2,
        /// Number of the last record that was removed although no archive has it; 0 if there is none.
        lost: u64 = 3,
        /// Number of the last record in the archive; 0 if there is none.
        archived: u64 = 4,
        /// The end of the chain after that record.
        archived_hash: Hash = 5,
        /// Name of the last file in the archive.
        file: String = 6,
        /// Time of the last record that was removed.
        removed_at: Timestamp = 7,
        /// No record up to this one is among the lost ones. An older release sets this back to 0, which claims less.
        before_loss: u64 = 8,
    }
}

impl JournalCutRow {
    /// Returns the last removed record. The journal continues after it.
    #[must_use]
    pub fn before(&self) -> JournalHead {
        JournalHead {
            seq: self.removed,
            hash: self.removed_hash,
        }
    }
}

/// Returns the key of the only row.
#[must_use]
pub fn journal_cut_key(partition: PartitionId) -> Key {
    key::start(partition, Table::JournalCut).freeze()
}
