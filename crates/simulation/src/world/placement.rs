//! Checks that the plan, the members of the partitions and the disks agree.

use std::collections::BTreeSet;

use tidemill_types::{NodeId, PartitionId};

use super::{World, node::Node, truth::applied_of};
use crate::{
    LocalReplica, Violation,
    plan::{Placement, Plan},
    raft::Membership,
    replica_id::{generation_of, node_of, replica_id},
    run, standing,
};

/// Counts the kinds of moves that a new plan begins and ends.
pub(super) fn count_moves(before: &Plan, after: &Plan) {
    for (old, new) in before.partitions.values().zip(after.partitions.values()) {
        if new.settled > old.settled {
            run::count("moves completed");
            if old.joining() == old.nodes() {
                run::count("moves that replaced all replicas");
            }
        } else if new.replicas.iter().any(|id| old.leaving.contains(id)) {
            run::count("moves cancelled");
        } else if !old.joining().is_subset(&new.nodes()) {
            run::count("moves redirected");
        }
    }
}

impl World {
    fn placement(&self, group: PartitionId) -> Option<&Placement> {
        self.plan()?.partitions.get(&group)
    }

    /// Returns the members of the cluster that should have a replica of a partition.
    pub(super) fn holders(&self, group: PartitionId) -> Vec<&Node> {
        let mut nodes = self.member_nodes();
        if let Some(placement) = self.placement(group) {
            nodes.retain(|node| placement.replica_on(NodeId(node.id)).is_some());
        }
        nodes
    }

    /// Checks members that a leader has just proposed. The disk of each new voter must have the log up to the previous change
    /// of the members.
    pub(super) fn check_new_voters(&self, group: PartitionId, members: &Membership) {
        let [old, new] = members.get_joint_config().as_slice() else {
            return;
        };
        let needed = self.truths[&group].members.last().map(|(index, _)| *index);
        for id in new.difference(old) {
            let node = node_of(*id);
            let disk = &self.nodes[node.0 as usize - 1].disk;
            // The leader cannot know that a disk was lost a moment ago.
            if members
                .get_node(id)
                .is_some_and(|peer| peer.directory != disk.id)
            {
                continue;
            }
            let applied = disk.read_rows(group, |rows, _| applied_of(group, rows));
            let has = disk.last_synced(group).max(applied.map(|id| id.index()));
            let local = disk.replica(group);
            if has < needed || local.is_deleted || local.generation != generation_of(*id) {
                run::violate(Violation::new(
                    "a new voter has the data",
                    format!(
                        "partition {group}: {local:?} on node {node} has entries up to {has:?} of {needed:?}"
                    ),
                ));
            }
        }
    }

    /// Checks that a node deletes no replica that the newest plan has.
    pub(super) fn check_deletion(&self, node: NodeId, group: PartitionId, local: LocalReplica) {
        let planned = self
            .placement(group)
            .and_then(|placed| placed.replica_on(node));
        if local.is_deleted && planned == Some(replica_id(node, local.generation)) {
            run::violate(Violation::new(
                "planned replicas stay",
                format!("partition {group}: node {node} has recorded {local:?}"),
            ));
        }
    }

    /// Checks all committed lists of members. None follows an older placement than the list before it, or has a replica that
    /// its placement lacks.
    pub(super) fn check_members(&self) {
        let plans = &self.truths[&PartitionId::CATALOG].plans;
        for (group, truth) in &self.truths {
            let mut before = 0;
            for (index, members) in &truth.members {
                let version = standing::placement(members);
                let mut placements = plans.iter().filter_map(|plan| plan.partitions.get(group));
                let placement = placements.find(|placed| placed.version == version);
                let planned: BTreeSet<u64> =
                    placement.into_iter().flat_map(Placement::all).collect();
                let ids: BTreeSet<u64> = members.nodes().map(|(id, _)| *id).collect();
                if version < before || (version > 0 && !ids.is_subset(&planned)) {
                    run::violate(Violation::new(
                        "members follow the plan",
                        format!(
                            "partition {group}: after version {before}, entry {index} has {ids:x?} for {placement:x?}"
                        ),
                    ));
                }
                before = version;
            }
        }
    }

    /// Returns where the plan, the members and the disks still differ.
    pub(super) fn moves_unfinished(&self) -> Option<String> {
        let Some(plan) = self.plan() else {
            return self.options.moves.then(|| "there is no plan".to_owned());
        };
        for (group, placement) in &plan.partitions {
            if placement.is_moving() || self.holders(*group).len() != plan.replicas as usize {
                return Some(format!("partition {group} has not reached {placement:x?}"));
            }
            for node in self.member_nodes() {
                if let Some(why) = difference(node, *group, placement) {
                    return Some(format!(
                        "partition {group}: node {} {why}, but the plan is {placement:x?}",
                        node.id
                    ));
                }
            }
        }
        let mut nodes = self.member_nodes().into_iter();
        let behind = nodes.find(|node| {
            let own = node
                .serving()
                .and_then(|(_, server)| server.directory.plan());
            own.as_deref() != Some(plan)
        });
        behind.map(|node| format!("node {} has another plan", node.id))
    }
}

fn difference(node: &Node, group: PartitionId, placement: &Placement) -> Option<String> {
    let open = node.group(group).map(|own| own.replica());
    if open != placement.replica_on(NodeId(node.id)) {
        return Some(format!("runs the replica {open:x?}"));
    }
    let Some((voters, learners)) = node.members(group) else {
        return node
            .disk
            .has_data(group)
            .then(|| "still has data".to_owned());
    };
    let planned: BTreeSet<u64> = placement.all().collect();
    let agrees = learners.is_empty() && voters == [planned];
    (!agrees).then(|| format!("has the voters {voters:x?} and the learners {learners:x?}"))
}
