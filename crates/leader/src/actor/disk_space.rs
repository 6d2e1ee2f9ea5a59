//! How full the node's disk is, and who must wait because of that.

use std::sync::{
    Arc, PoisonError, RwLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use tidemill_core::{HeldSteps, OverShare, Owner};
use tidemill_types::PartitionId;

/// How full the node's disk is. The actors of all partitions share it.
#[derive(Debug, Default)]
pub struct DiskSpace {
    /// The actors reject new work. Existing work continues.
    pub is_low: AtomicBool,
    /// No steps begin either, so that there is space to cancel and delete.
    pub is_tight: AtomicBool,
    /// No steps begin, because the cluster is a copy whose running executions are being cancelled.
    pub is_copy: AtomicBool,
    /// True while somebody must wait. Usually nobody does, and then this saves the lock.
    has_limited: AtomicBool,
    limited: RwLock<Limited>,
}

/// The tenants and flows that must leave the remaining space to others.
#[derive(Debug, Default)]
struct Limited {
    owners: Arc<OverShare>,
    holds_steps: bool,
    /// The partitions whose replicas on other nodes have too little space.
    partitions: Vec<PartitionId>,
    /// Those of them in which no steps begin.
    held: Vec<PartitionId>,
}

impl DiskSpace {
    /// Sets whose new work the actors reject. With `holds_steps`, no steps of these tenants and flows begin either.
    pub fn limit(&self, owners: OverShare, holds_steps: bool) {
        let mut limited = self.limited.write().unwrap_or_else(PoisonError::into_inner);
        if *limited.owners != owners {
            limited.owners = Arc::new(owners);
        }
        limited.holds_steps = holds_steps;
        self.publish(&limited);
    }

    /// Sets the partitions that reject new work, because the disks of too many of their replicas are nearly full.
    /// In those that are also in `held`, no steps begin.
    pub fn limit_partitions(&self, partitions: Vec<PartitionId>, held: Vec<PartitionId>) {
        let mut limited = self.limited.write().unwrap_or_else(PoisonError::into_inner);
        limited.partitions = partitions;
        limited.held = held;
        self.publish(&limited);
    }

    fn publish(&self, limited: &Limited) {
        let is_free = limited.owners.is_empty() && limited.partitions.is_empty();
        self.has_limited.store(!is_free, Relaxed);
    }

    /// Returns why new work of this owner is rejected, and what to do. Returns `None` if the partition accepts it.
    pub(super) fn rejects(&self, partition: PartitionId, owner: Owner) -> Option<String> {
        if self.is_low.load(Relaxed) {
            return Some("the disk is nearly full".into());
        }
        // Everybody may still change flows: they take little space, and a change may be the remedy.
        if !self.has_limited.load(Relaxed) || partition.is_catalog() {
            return None;
        }
        let limited = self.limited.read().unwrap_or_else(PoisonError::into_inner);
        if limited.partitions.contains(&partition) {
            return Some(format!(
                "the disks of partition {partition} are nearly full"
            ));
        }
        let culprit = limited.owners.culprit(owner)?;
        Some(format!(
            "the disk is nearly full, and {culprit} stores more than its share: delete finished \
             executions with `tidemill execution delete --flow FLOW`"
        ))
    }

    /// Returns the steps that may not begin.
    pub(super) fn held_steps(&self, partition: PartitionId) -> HeldSteps {
        if self.is_tight.load(Relaxed) || self.is_copy.load(Relaxed) {
            return HeldSteps::All;
        }
        if !self.has_limited.load(Relaxed) {
            return HeldSteps::None;
        }
        let limited = self.limited.read().unwrap_or_else(PoisonError::into_inner);
        if limited.held.contains(&partition) {
            HeldSteps::All
        } else if limited.holds_steps {
            HeldSteps::Of(Arc::clone(&limited.owners))
        } else {
            HeldSteps::None
        }
    }
}
