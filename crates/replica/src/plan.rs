//! The plan that says where replicas belong, its changes, and what it asks of a node. This module does no I/O.
//!
//! Each change can be repeated without a further effect. See docs/adr/0029-placement.md.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use tidemill_proto::peer::v1 as peer;
use tidemill_types::{NodeId, PartitionId};

use crate::replica_id::{generation_of, node_of, replica_id};

pub(crate) type Nodes = BTreeSet<NodeId>;

/// Where the replicas of all partitions belong. raft.proto explains the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub version: u64,
    pub replicas: u32,
    pub retiring: Nodes,
    pub partitions: BTreeMap<PartitionId, Placement>,
}

/// Where the replicas of one partition belong. A node has at most one of them, including those that leave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Placement {
    pub version: u32,
    pub settled: u32,
    /// The oldest first.
    pub replicas: Vec<u64>,
    pub leaving: Vec<u64>,
}

/// The next change that a node must make to its replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    /// Run the replica, unless it was deleted.
    Keep,
    Delete,
    /// Delete it, and begin an empty one of this generation.
    Create(u32),
    /// The node lacks a replica that has voted, so its disk is an old copy. It must not begin that replica again.
    Lost,
}

impl Placement {
    pub fn is_moving(&self) -> bool {
        self.settled != self.version
    }

    /// Returns whether a replica may still be incomplete.
    pub fn is_joining(&self, replica: u64) -> bool {
        generation_of(replica) > self.settled
    }

    /// Returns the nodes that should have a replica.
    pub fn nodes(&self) -> Nodes {
        self.replicas.iter().copied().map(node_of).collect()
    }

    /// Returns the nodes that are getting a replica.
    pub fn joining(&self) -> Nodes {
        let joining = self.replicas.iter().filter(|id| self.is_joining(**id));
        joining.copied().map(node_of).collect()
    }

    /// Returns the replicas that stay, and then those that leave.
    pub fn all(&self) -> impl Iterator<Item = u64> {
        self.replicas.iter().chain(&self.leaving).copied()
    }

    /// Returns the replica of a node, also if it leaves.
    pub fn replica_on(&self, node: NodeId) -> Option<u64> {
        self.all().find(|id| node_of(*id) == node)
    }

    /// Plans replicas on exactly these nodes. A replica that was about to leave still has its data, so it keeps its id.
    pub fn set_nodes(&mut self, nodes: &Nodes) {
        if self.nodes() == *nodes {
            return;
        }
        self.version += 1;
        let new = nodes
            .iter()
            .filter(|node| self.replica_on(**node).is_none());
        let new = new.map(|node| replica_id(*node, self.version));
        let all: BTreeSet<u64> = self.all().chain(new).collect();
        let stays = |id: &u64| nodes.contains(&node_of(*id));
        (self.replicas, self.leaving) = all.into_iter().partition(stays);
    }

    /// Records that the partition has reached `version`. Only now may the replicas that have left be deleted.
    pub fn settle(&mut self, version: u32) {
        if self.version == version {
            self.settled = version;
            self.leaving.clear();
        }
    }

    /// Returns what a node must do whose last replica has this generation. After a crash, a node can have an older plan than
    /// the one that it has followed, so the answer must be right for any earlier plan too.
    pub fn duty(&self, node: NodeId, generation: u32) -> Duty {
        match self.replica_on(node) {
            Some(id) if generation_of(id) <= generation => Duty::Keep,
            Some(id) if self.is_joining(id) => Duty::Create(generation_of(id)),
            Some(_) => Duty::Lost,
            None if self.settled >= generation.max(1) => Duty::Delete,
            None => Duty::Keep,
        }
    }
}

impl Plan {
    /// Describes a cluster without a plan, in which each node has each partition.
    pub fn first(nodes: &Nodes, partitions: u16) -> Self {
        let placement = Placement {
            version: 1,
            settled: 0,
            replicas: nodes.iter().map(|node| replica_id(*node, 0)).collect(),
            leaving: Vec::new(),
        };
        let partitions = (1..=partitions).map(|id| (PartitionId(id), placement.clone()));
        Self {
            version: 0,
            replicas: nodes.len() as u32,
            retiring: Nodes::new(),
            partitions: partitions.collect(),
        }
    }

    /// Gives each partition `replicas` replicas on `nodes`, so that no node has two more than another. Moves few of them.
    pub fn spread(&mut self, replicas: u32, nodes: &Nodes) {
        self.replicas = replicas;
        let mut layout = self.layout(nodes, |node| nodes.contains(node));
        layout.resize(replicas as usize);
        layout.balance();
        self.follow(&layout);
    }

    /// Takes all replicas from the nodes that retire. Partitions with too few get new ones on the emptiest of the `fit` nodes.
    pub fn refill(&mut self, fit: &Nodes) {
        let mut layout = self.layout(fit, |node| !self.retiring.contains(node));
        layout.resize(self.replicas as usize);
        self.follow(&layout);
    }

    fn layout(&self, fit: &Nodes, stays: impl Fn(&NodeId) -> bool) -> Layout {
        let staying = |placed: &Placement| placed.nodes().into_iter().filter(&stays).collect();
        let partitions: Vec<Nodes> = self.partitions.values().map(staying).collect();
        let load = |node| partitions.iter().filter(|on| on.contains(node)).count();
        let fit = fit.difference(&self.retiring);
        let loads = fit.map(|node| (*node, load(node))).collect();
        Layout { partitions, loads }
    }

    fn follow(&mut self, layout: &Layout) {
        for (placement, nodes) in self.partitions.values_mut().zip(&layout.partitions) {
            // If no node can take a partition, it stays where it is.
            if !nodes.is_empty() {
                placement.set_nodes(nodes);
            }
        }
    }

    pub fn to_wire(&self) -> peer::Plan {
        let placement = |placed: &Placement| peer::Placement {
            version: placed.version,
            settled: placed.settled,
            replicas: placed.replicas.clone(),
            leaving: placed.leaving.clone(),
        };
        peer::Plan {
            version: self.version,
            replicas: self.replicas,
            retiring: self.retiring.iter().map(|node| node.0).collect(),
            partitions: self.partitions.values().map(placement).collect(),
        }
    }

    pub fn from_wire(plan: peer::Plan) -> Self {
        let placements = plan.partitions.into_iter().map(|placed| Placement {
            version: placed.version,
            settled: placed.settled,
            replicas: placed.replicas,
            leaving: placed.leaving,
        });
        Self {
            version: plan.version,
            replicas: plan.replicas,
            retiring: plan.retiring.into_iter().map(NodeId).collect(),
            partitions: (1..=u16::MAX).map(PartitionId).zip(placements).collect(),
        }
    }
}

/// The nodes of each partition, while a change of the plan is computed.
struct Layout {
    partitions: Vec<Nodes>,
    /// Number of replicas on each node that may get more.
    loads: BTreeMap<NodeId, usize>,
}

impl Layout {
    /// Removes replicas from the fullest nodes and adds some to the emptiest, until each partition has `replicas`.
    fn resize(&mut self, replicas: usize) {
        for nodes in &mut self.partitions {
            while nodes.len() > replicas
                && let Some(&fullest) = nodes.iter().max_by_key(|node| self.loads.get(node))
            {
                nodes.remove(&fullest);
                self.loads.entry(fullest).and_modify(|load| *load -= 1);
            }
            while nodes.len() < replicas {
                let free = self.loads.iter_mut().filter(|(id, _)| !nodes.contains(id));
                let Some((emptiest, load)) = free.min_by_key(|(_, load)| **load) else {
                    break;
                };
                nodes.insert(*emptiest);
                *load += 1;
            }
        }
    }

    /// Always takes the first node and the first partition that fit. So the same nodes tend to share partitions, and fewer
    /// pairs of failed nodes stop one.
    fn balance(&mut self) {
        while let Some((&from, &most)) = self.loads.iter().min_by_key(|(_, load)| Reverse(**load))
            && let Some((&to, &least)) = self.loads.iter().min_by_key(|(_, load)| **load)
            && most >= least + 2
        {
            let fits = |nodes: &&mut Nodes| nodes.contains(&from) && !nodes.contains(&to);
            let nodes = self.partitions.iter_mut().find(fits);
            let nodes = nodes.expect("the fuller node has a partition that the other one lacks");
            nodes.remove(&from);
            nodes.insert(to);
            self.loads.extend([(from, most - 1), (to, least + 1)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: impl IntoIterator<Item = u64>) -> Nodes {
        ids.into_iter().map(NodeId).collect()
    }

    fn settled(mut plan: Plan) -> Plan {
        for placement in plan.partitions.values_mut() {
            placement.settle(placement.version);
        }
        plan
    }

    fn on_three() -> Placement {
        settled(Plan::first(&nodes(1..=3), 1)).partitions[&PartitionId(1)].clone()
    }

    #[test]
    fn spreading_is_even_and_copies_only_to_new_nodes() {
        for (partitions, before) in (1..=20).flat_map(|n| (3..=6).map(move |old| (n, old))) {
            for after in before..=10 {
                let mut plan = Plan::first(&nodes(1..=before), partitions);
                plan.spread(3, &nodes(1..=before));
                let mut plan = settled(plan);
                plan.spread(3, &nodes(1..=after));
                let placed = || plan.partitions.values();
                assert!(placed().all(|placed| placed.nodes().len() == 3));
                assert!(placed().flat_map(Placement::joining).all(|n| n.0 > before));
                let load = |id| placed().filter(|p| p.nodes().contains(&NodeId(id))).count();
                let least = usize::from(partitions) * 3 / after as usize;
                assert!((1..=after).all(|id| [least, least + 1].contains(&load(id))));
                let mut again = plan.clone();
                again.spread(3, &nodes(1..=after));
                assert_eq!(again, plan);
            }
        }
    }

    #[test]
    fn nine_nodes_form_three_groups() {
        let mut plan = Plan::first(&nodes(1..=3), 9);
        plan.spread(3, &nodes(1..=9));
        let groups: BTreeSet<_> = plan.partitions.values().map(Placement::nodes).collect();
        assert_eq!(groups.len(), 3);
    }

    #[test]
    fn retiring_node_loses_its_replicas_and_a_new_one_fills_the_gaps() {
        let mut plan = settled(Plan::first(&nodes(1..=3), 2));
        let are_on = |plan: &Plan, on| plan.partitions.values().all(|p| p.nodes() == on);
        plan.retiring.insert(NodeId(3));
        plan.refill(&nodes(1..=3));
        assert!(are_on(&plan, nodes([1, 2])));
        plan.refill(&nodes(1..=4));
        assert!(are_on(&plan, nodes([1, 2, 4])));
    }

    #[test]
    fn cancelled_move_keeps_the_old_replica() {
        let mut placement = on_three();
        placement.set_nodes(&nodes([1, 2, 4]));
        placement.set_nodes(&nodes([1, 2, 3]));
        placement.settle(2);
        assert!(placement.is_moving(), "a late answer settles nothing");
        assert_eq!(placement.replicas, [1, 2, 3]);
        assert_eq!(placement.duty(NodeId(4), 2), Duty::Keep);
        placement.settle(3);
        assert_eq!(placement.duty(NodeId(4), 2), Duty::Delete);
    }

    #[test]
    fn replica_returns_with_a_new_id_that_no_older_plan_touches() {
        let mut placement = on_three();
        let mut history = vec![placement.clone()];
        for last in [4, 3] {
            placement.set_nodes(&nodes([1, 2, last]));
            history.push(placement.clone());
            placement.settle(placement.version);
            history.push(placement.clone());
        }
        let duties = |generation| history.iter().map(move |p| p.duty(NodeId(3), generation));
        use Duty::{Create, Delete, Keep, Lost};
        assert!(duties(0).eq([Keep, Keep, Delete, Create(3), Lost]));
        assert!(duties(3).eq([Keep; 5]));
    }
}
