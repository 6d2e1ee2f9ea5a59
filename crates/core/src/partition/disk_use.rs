//! Counts how much the executions of each flow store.
//!
//! The counts are rows, so a new leader continues with them. A batch writes the row of a flow once, however many of its
//! executions have changed. All counts stay in memory: there is one for each flow with executions.

use std::collections::BTreeMap;

use tidemill_rows::{
    Stored as _,
    table::{DiskUseRow, ExecutionRow, disk_use_key},
};
use tidemill_types::{ExecutionId, PartitionId};

use super::Partition;
use crate::{
    Owner, Rejection,
    disk_shares::visit_sizes,
    write_buffer::{Damage, Rows, WriteBuffer},
};

#[derive(Debug, Default)]
struct Size {
    bytes: u64,
    /// True if the write buffer does not have the row yet.
    is_changed: bool,
}

/// Returns the flow of an execution, with its tenant.
pub(super) const fn owner_of(row: &ExecutionRow) -> Owner {
    Owner {
        tenant: row.tenant,
        flow: row.flow,
    }
}

impl Partition {
    /// Rejects further data for an execution in memory while its steps wait for disk space.
    pub(super) fn check_disk(&self, execution: ExecutionId) -> Result<(), Rejection> {
        let owner = owner_of(&self.executions[execution].row);
        if self.held.contains(owner) {
            return Err(Rejection::DiskFull(owner.flow));
        }
        Ok(())
    }
}

/// The sizes of all flows that have executions.
#[derive(Debug, Default)]
pub(super) struct FlowSizes {
    sizes: BTreeMap<Owner, Size>,
    /// The flows whose rows the write buffer does not have yet.
    changed: Vec<Owner>,
}

impl FlowSizes {
    pub fn recover(partition: PartitionId, rows: &dyn Rows) -> Result<Self, Damage> {
        let mut recovered = Self::default();
        visit_sizes(partition, rows, |owner, bytes| {
            let is_changed = false;
            recovered.sizes.insert(owner, Size { bytes, is_changed });
        })?;
        Ok(recovered)
    }

    /// Notes that an execution of the flow had `before` bytes and now has `after`.
    pub fn change(&mut self, owner: Owner, before: u64, after: u64) {
        if before == after {
            return;
        }
        let size = self.sizes.entry(owner).or_default();
        // Never stop a partition because of a wrong count: it only decides who must wait when the disk is nearly full.
        size.bytes = (size.bytes + after).saturating_sub(before);
        if !size.is_changed {
            size.is_changed = true;
            self.changed.push(owner);
        }
    }

    /// Writes the changed sizes to the write buffer.
    pub fn flush(&mut self, writes: &mut WriteBuffer) {
        for owner in self.changed.drain(..) {
            let key = disk_use_key(owner.tenant, owner.flow);
            match self.sizes.get_mut(&owner) {
                Some(size) if size.bytes > 0 => {
                    size.is_changed = false;
                    writes.put(key, DiskUseRow { bytes: size.bytes }.to_bytes());
                }
                _ => {
                    self.sizes.remove(&owner);
                    writes.delete(key);
                }
            }
        }
    }
}
