//! Remembers what the other nodes have last reported. With a plan, a node cannot judge a partition by its own state: its disk has
//! other partitions, and a majority of the nodes may not be a majority of the replicas.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use tidemill_proto::peer::v1::StatusResponse;
use tidemill_types::{NodeId, PartitionId};

use crate::{Replica, directory::Directory, handover::can_store};

/// The last status of each other node that answers. The nodes ask each other every second.
#[derive(Default)]
pub(crate) struct Reports(Mutex<BTreeMap<NodeId, StatusResponse>>);

impl Reports {
    pub fn all(&self) -> MutexGuard<'_, BTreeMap<NodeId, StatusResponse>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Directory {
    /// Returns whether the disk of a node is known to be nearly full.
    pub fn is_disk_low(&self, node: NodeId) -> bool {
        if node == self.node() {
            return self.space().is_low();
        }
        self.reports
            .all()
            .get(&node)
            .is_some_and(|status| status.disk_low)
    }

    /// Returns whether a partition is known to have stopped on a node.
    pub fn has_stopped(&self, node: NodeId, id: PartitionId) -> bool {
        if node == self.node() {
            return self.fault(id).is_some() || *self.disk_hangs.borrow();
        }
        let has = |status: &StatusResponse| !can_store(status, id);
        self.reports.all().get(&node).is_some_and(has)
    }
}

impl Replica {
    /// Returns whether a partition has no leader anywhere, although the rest of the cluster works. Then another node would not
    /// serve the clients better than this one. Always false without a plan.
    #[must_use]
    pub fn is_down(&self, id: PartitionId) -> bool {
        let seats = &self.directory.seats;
        self.has_plan()
            && seats.leader(id).is_none()
            && seats.leader(PartitionId::CATALOG).is_some()
            && !self.others_know_leader(id)
    }

    /// Returns whether another node that answers knows a leader of the partition.
    #[must_use]
    pub fn others_know_leader(&self, id: PartitionId) -> bool {
        let knows = |status: &StatusResponse| status.led.contains(&id.0.into());
        self.directory.reports.all().values().any(knows)
    }

    /// Returns whether a third node that answers this one has got an answer to its last call to `node`.
    #[must_use]
    pub fn others_reach(&self, node: NodeId) -> bool {
        let reports = self.directory.reports.all();
        let mut others = reports.iter().filter(|(id, _)| **id != node);
        others.any(|(_, status)| !status.silent.contains(&node.0))
    }

    /// Returns whether the calls of this node to `node` have failed for 3 s, although those of a third node succeed.
    #[must_use]
    pub fn is_cut_off_from(&self, node: NodeId) -> bool {
        self.directory.peers().reach.is_unreachable(node) && self.others_reach(node)
    }

    /// Returns whether a partition is known to have stopped on a node, or the disk of that node hangs.
    #[must_use]
    pub fn has_stopped(&self, node: NodeId, id: PartitionId) -> bool {
        self.directory.has_stopped(node, id)
    }

    /// Returns whether another node has reported that its disk hangs.
    #[must_use]
    pub fn reports_hanging_disk(&self, node: NodeId) -> bool {
        let reports = self.directory.reports.all();
        reports.get(&node).is_some_and(|status| status.disk_hangs)
    }

    /// Returns the partitions whose replicas this node keeps failing to create or delete, with the last error.
    #[must_use]
    pub fn hosting_faults(&self) -> Vec<(PartitionId, String)> {
        self.directory.hosting_faults()
    }

    /// Returns whether this node lately had no room for the entries of a leader, again and again.
    #[must_use]
    pub fn rejects_entries(&self) -> bool {
        self.directory.space().keeps_rejecting()
    }

    /// Returns whether the disk of a node is known to be nearly full.
    #[must_use]
    pub fn is_disk_low(&self, node: NodeId) -> bool {
        self.directory.is_disk_low(node)
    }

    /// Returns the partitions in which the replicas with free disk space are no majority. They must take no new work, or else
    /// they could not even commit a move. Empty without a plan.
    #[must_use]
    pub fn short_of_space(&self) -> Vec<PartitionId> {
        self.planned_with(self.directory.space().is_low(), |status| status.disk_low)
    }

    /// Returns those of them that must begin no steps either.
    #[must_use]
    pub fn out_of_space(&self) -> Vec<PartitionId> {
        self.planned_with(self.directory.space().is_tight(), |status| {
            status.disk_tight
        })
    }

    /// Returns the free part of this node's disk in percent, or less if no majority of the partition's replicas has that much.
    #[must_use]
    pub fn free_percent(&self, id: PartitionId) -> u32 {
        let own = self.directory.space().used_percent();
        let others = self.of_majority(id, own, |status| status.disk_used_percent);
        100_u32.saturating_sub(own.max(others))
    }

    /// Returns the partitions of the plan that have no majority without a problem.
    fn planned_with(
        &self,
        has_it: bool,
        reports_it: fn(&StatusResponse) -> bool,
    ) -> Vec<PartitionId> {
        let plan = self.directory.plan();
        let ids = plan.iter().flat_map(|plan| plan.partitions.keys().copied());
        ids.filter(|id| self.of_majority(*id, has_it, reports_it))
            .collect()
    }

    /// Returns the lowest value that a majority of a partition's replicas does not exceed. Silent nodes count with the default.
    fn of_majority<T: Copy + Default + Ord>(
        &self,
        id: PartitionId,
        own: T,
        reported: fn(&StatusResponse) -> T,
    ) -> T {
        let value = |node: &NodeId| {
            if *node == self.directory.node() {
                return own;
            }
            self.directory
                .reports
                .all()
                .get(node)
                .map(reported)
                .unwrap_or_default()
        };
        let mut values: Vec<T> = self.nodes_of(id).iter().map(value).collect();
        values.sort_unstable();
        values.get(values.len() / 2).copied().unwrap_or_default()
    }
}
