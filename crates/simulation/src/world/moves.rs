//! An operator who moves replicas, and the faults that aim at moves. The operator only changes the plan, on any node and
//! without waiting for earlier moves. The production code does the rest.

use std::sync::Arc;

use tidemill_proto::peer::v1::change_member_request::Change;
use tidemill_types::{NodeId, PartitionId};

use super::{Event, World};
use crate::{
    limits::REPLICAS_MIN,
    members::change_here,
    plan::{Nodes, Placement, Plan},
    planning,
    replica_id::node_of,
    run::{self, Notice, between},
    store::Crash,
};

/// Pause between two attempts to create the plan, and between two moves, in milliseconds.
pub(super) const FIRST_MS: (u64, u64) = (100, 600);
const PAUSE_MS: (u64, u64) = (200, 1_600);
/// Time from the request for a move until a fault that aims at it, in milliseconds.
const AIM_MS: (u64, u64) = (100, 1_500);
/// Delay of a late copy of a request, in milliseconds.
const LATE_MS: (u64, u64) = (0, 6_000);
/// Duration of the isolation of a leader, in milliseconds. The others can complete a move meanwhile.
const ISOLATED_MS: (u64, u64) = (2_000, 5_000);

/// Returns up to `count` random nodes.
fn some_of(nodes: &Nodes, count: usize) -> Nodes {
    let mut rest = Vec::from_iter(nodes.iter().copied());
    let next = |_| rest.swap_remove(between(0, rest.len() as u64 - 1) as usize);
    (0..count.min(nodes.len())).map(next).collect()
}

/// Chooses the nodes that lose a replica, and those that get one.
fn choose(placement: &Placement, members: &Nodes) -> Option<(Nodes, Nodes)> {
    let (nodes, joining) = (placement.nodes(), placement.joining());
    let leaving: Nodes = placement.leaving.iter().copied().map(node_of).collect();
    let free = members - &nodes;
    let (from, to, count) = match (placement.is_moving(), between(0, 9)) {
        (true, 0..=1) => (joining, leaving, 3),
        (true, 2) => (joining, free, 1),
        (true, 3) | (false, 0..=6) => (nodes, free, 1),
        (true, _) => return None,
        (false, 7) => (nodes, free, 2),
        (false, _) => (nodes, free, 3),
    };
    let count = from.len().min(to.len()).min(count);
    (count > 0).then(|| (some_of(&from, count), some_of(&to, count)))
}

impl World {
    /// Returns the newest plan that any node has applied.
    pub(super) fn plan(&self) -> Option<&Plan> {
        self.truths[&PartitionId::CATALOG].plans.last()
    }

    /// Sends the operator's next request.
    pub(super) fn move_next(&mut self) {
        let spread = |plan: &mut Plan, fit: &Nodes| plan.spread(REPLICAS_MIN, fit);
        let Some(plan) = self.plan() else {
            self.edit(spread);
            return self.after(between(FIRST_MS.0, FIRST_MS.1), Event::Move);
        };
        if self.faults.are_over {
            return;
        }
        let group = PartitionId(between(1, self.options.groups.into()) as u16);
        let placement = &plan.partitions[&group];
        let members = self.member_nodes().into_iter().map(|node| NodeId(node.id));
        if run::chance(50) {
            self.edit(spread);
        } else if let Some((from, to)) = choose(placement, &members.collect()) {
            let nodes = &(&placement.nodes() - &from) | &to;
            self.edit(move |plan, fit| {
                if nodes.is_subset(fit) {
                    let placement = plan.partitions.entry(group);
                    placement.and_modify(|placement| placement.set_nodes(&nodes));
                }
            });
            let ms = between(AIM_MS.0, AIM_MS.1);
            match (between(0, 9), to.first()) {
                (0..=1, Some(target)) => self.after(ms, Event::LoseTarget(target.0)),
                (2..=4, _) => self.after(ms, Event::IsolateLeader(group)),
                _ => {}
            }
        }
        self.after(between(PAUSE_MS.0, PAUSE_MS.1), Event::Move);
    }

    /// Asks any node to change the plan. `change` also gets the nodes that can take replicas.
    fn edit(&self, change: impl Fn(&mut Plan, &Nodes) + Send + Sync + 'static) {
        let Some((process, server)) = self.nodes[self.any_machine() as usize - 1].serving() else {
            return;
        };
        let directory = Arc::clone(&server.directory);
        process.runtime.spawn(async move {
            let edited = planning::edit(&directory, |plan| {
                let fit = &directory.voters() - &plan.retiring;
                change(plan, &fit);
                Ok(())
            });
            if let Err(error) = edited.await {
                run::trace_text(|| format!("the plan was not changed: {error}"));
            }
        });
    }

    /// Moves all replicas away from a node. Returns true if it has none, so that it can leave the catalog.
    pub(super) fn vacate(&self, node: NodeId) -> bool {
        let Some(plan) = self.plan() else {
            return true;
        };
        if plan.retiring.contains(&node) {
            let mut placements = plan.partitions.values();
            return placements.all(|placed| placed.replica_on(node).is_none());
        }
        self.edit(move |plan, fit| {
            plan.retiring.insert(node);
            plan.refill(fit);
        });
        false
    }

    /// Checks what a node has just done, and sometimes aims a fault at it.
    pub(super) fn handle_notice(&mut self, node: u64, notice: Notice) {
        match notice {
            Notice::Asked(_, Change::Barrier(_)) => {}
            Notice::Asked(group, change) => {
                if !self.faults.are_over && run::chance(500) {
                    self.after(between(LATE_MS.0, LATE_MS.1), Event::Late(group, change));
                }
            }
            Notice::Proposed(group, members) => {
                self.check_new_voters(group, &members);
                if members.get_joint_config().len() > 1 && run::chance(120) {
                    self.after(between(1, 25), Event::Interrupt(node));
                }
            }
            Notice::Recorded(group, local) => {
                self.check_deletion(NodeId(node), group, local);
                if run::chance(100) {
                    self.after(between(1, 80), Event::Interrupt(node));
                }
            }
        }
    }

    /// Delivers a copy of an old request, usually to the present leader.
    pub(super) fn deliver_late(&self, group: PartitionId, change: Change) {
        if let Some((process, server)) = self.nodes[self.target(group) as usize - 1].serving() {
            let directory = Arc::clone(&server.directory);
            process
                .runtime
                .spawn(async move { change_here(&directory, group, change).await });
        }
    }

    /// Cuts the power of a node in the middle of a step. The node may start again with an older plan.
    pub(super) fn interrupt(&mut self, node: u64) {
        if self.faults.are_over {
            return;
        }
        run::count("steps of moves interrupted");
        self.crash(node, Crash::PowerCut, between(20, 900));
        if run::chance(500) {
            self.nodes[node as usize - 1]
                .disk
                .forget_committed(PartitionId::CATALOG);
        }
    }

    pub(super) fn lose_target(&mut self, node: u64) {
        if !self.faults.are_over && self.lose_disk(node) {
            run::count("targets of moves lost");
        }
    }

    /// Pauses a leader, which then sends messages to the replicas that it knew before.
    pub(super) fn isolate_leader(&mut self, group: PartitionId) {
        if let Some(leader) = self.links.announced(group) {
            self.pause_and_deafen(leader, ISOLATED_MS);
        }
    }
}
