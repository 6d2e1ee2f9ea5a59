//! Chooses the transfers that spread the leaders of partitions over the nodes.
//!
//! All nodes compute the same next transfer, and only the leader of its partition carries it out. So two nodes do not give
//! their partitions to the same third one, and the node that acts knows how much of the log its successor has. The catalog
//! does not count, because it has little work.
//!
//! A leader near its disk's reserve holds large results back. So such a node takes no partitions, and gives its own away.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::join_all;
use tidemill_proto::peer::v1::StatusResponse;
use tidemill_types::{NodeId, PartitionId};
use tokio::time::Instant;

use crate::{
    Replica,
    directory::Directory,
    handover::{can_lead, status_of, transfer},
    limits::CAUGHT_UP_LAG_MAX,
    members::successors,
    replica_id::node_of,
};

/// For this time after an operator's transfer, the leaders stay where they are.
const CHOICE_LASTS: Duration = Duration::from_secs(15 * 60);

/// The part of this node's status that the layers above set.
#[derive(Default)]
pub(crate) struct Wishes {
    pub offers_to_lead: AtomicBool,
    pub stopping: AtomicU32,
    chosen_at: Mutex<Option<Instant>>,
}

impl Wishes {
    /// Records that an operator has chosen a leader.
    fn note_choice(&self) {
        *self
            .chosen_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub fn are_leaders_chosen(&self) -> bool {
        let chosen_at = *self
            .chosen_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        chosen_at.is_some_and(|at| at.elapsed() < CHOICE_LASTS)
    }
}

impl Replica {
    /// Sets whether other nodes may give this one partitions to lead.
    pub fn offer_to_lead(&self, offers: bool) {
        self.directory.wishes.offers_to_lead.store(offers, Relaxed);
    }

    /// Stops the balancing on all nodes for 15 minutes, because an operator chooses the leaders.
    pub fn keep_leaders(&self) {
        self.directory.wishes.note_choice();
    }

    /// Returns the leaders of all partitions except the catalog. `None` if this node does not know one of them.
    #[must_use]
    pub fn leaders(&self) -> Option<Vec<(PartitionId, NodeId)>> {
        let leader = |id| Some((id, self.directory.seats.leader(id)?));
        (1..=self.partitions())
            .map(PartitionId)
            .map(leader)
            .collect()
    }

    /// Returns a partition that this node should give away now, and the node that should lead it.
    pub async fn next_transfer(&self) -> Option<(PartitionId, NodeId)> {
        own_transfer(&self.directory, &self.leaders()?).await
    }

    /// Transfers a leadership of this node, without asking anybody first. Returns whether another node leads in time.
    pub async fn give_away(&self, partition: PartitionId, to: NodeId) -> bool {
        let Some(group) = self.group(partition) else {
            return false;
        };
        match successors(&group).into_iter().find(|id| node_of(*id) == to) {
            Some(to) => transfer(&self.directory, &group, to).await,
            None => false,
        }
    }
}

async fn own_transfer(
    directory: &Directory,
    leaders: &[(PartitionId, NodeId)],
) -> Option<(PartitionId, NodeId)> {
    let own = directory.node();
    let (voters, plan) = (directory.voters(), directory.plan());
    // A move chooses the leader of its partition itself.
    let has_replica = |id, node| {
        let placement = plan.as_ref().and_then(|plan| plan.partitions.get(&id));
        placement.is_none_or(|placed| !placed.is_moving() && placed.replica_on(node).is_some())
    };
    // A balanced cluster sends no messages.
    let load = |node| leaders.iter().filter(|led| led.1 == node).count();
    let lacks_room = directory.space().lacks_room();
    let could_take = |id, to| has_replica(id, to) && (lacks_room || load(own) >= load(to) + 2);
    let mut led = leaders.iter().filter(|led| led.1 == own);
    led.find(|(id, _)| voters.iter().any(|to| could_take(*id, *to)))?;
    let statuses = join_all(voters.iter().map(|id| status_of(directory, *id)));
    let statuses: Vec<StatusResponse> = statuses.await.into_iter().flatten().collect();
    if statuses.iter().any(|status| status.leaders_chosen) {
        return None;
    }
    let fit = statuses.iter().filter(|status| {
        // This node could not follow a successor that does not reach it.
        status.offers_to_lead
            && !status.silent.contains(&own.0)
            && leaders.iter().all(|(id, _)| can_lead(status, *id))
    });
    let fit: Vec<NodeId> = fit.map(|status| NodeId(status.node)).collect();
    let lacks_key = |node: NodeId| {
        statuses
            .iter()
            .any(|status| status.node == node.0 && status.lacks_key)
    };
    let suits =
        |id: PartitionId, node| has_replica(id, node) && !(id.is_catalog() && lacks_key(node));
    // A successor that lacks entries would lose its election, and the partition would have no leader meanwhile.
    let is_near = |id: PartitionId, to: NodeId| {
        let lags = directory.get(id).map(|group| group.stats().lags);
        let mut lags = lags.into_iter().flatten();
        lags.any(|(node, lag)| node == to && lag <= CAUGHT_UP_LAG_MAX)
    };
    match lacks_room {
        true => choose_any(own, leaders, &fit, suits, is_near),
        // All nodes must compute the same transfer, and only the leader knows the lags.
        false => choose(own, leaders, &fit, suits).filter(|&(id, to)| is_near(id, to)),
    }
}

/// Returns a transfer to one of the `fit` nodes, which has a replica and leads at least two fewer. Of all nodes that could
/// make such a transfer, `own` must lead most.
fn choose(
    own: NodeId,
    leaders: &[(PartitionId, NodeId)],
    fit: &[NodeId],
    has_replica: impl Fn(PartitionId, NodeId) -> bool,
) -> Option<(PartitionId, NodeId)> {
    let mut counts = BTreeMap::<NodeId, usize>::new();
    for (_, node) in leaders {
        *counts.entry(*node).or_default() += 1;
    }
    let count = |node: NodeId| counts.get(&node).copied().unwrap_or(0);
    let possible = leaders.iter().filter_map(|&(partition, from)| {
        let able = fit.iter().filter(|node| has_replica(partition, **node));
        let to = *able.min_by_key(|node| (count(**node), **node))?;
        (count(from) >= count(to) + 2).then_some((partition, from, to))
    });
    let (partition, from, to) =
        possible.max_by_key(|&(id, from, to)| (count(from), Reverse((from, count(to))), id))?;
    (from == own).then_some((partition, to))
}

/// Returns a transfer of a partition of `own`, however few it leads, to the `fit` node with a replica that leads fewest.
/// Skips replicas that are not near the end of the log.
fn choose_any(
    own: NodeId,
    leaders: &[(PartitionId, NodeId)],
    fit: &[NodeId],
    has_replica: impl Fn(PartitionId, NodeId) -> bool,
    is_near: impl Fn(PartitionId, NodeId) -> bool,
) -> Option<(PartitionId, NodeId)> {
    let count = |node: NodeId| leaders.iter().filter(|led| led.1 == node).count();
    let mut led = leaders.iter().filter(|led| led.1 == own);
    led.find_map(|&(partition, _)| {
        let others = fit.iter().copied().filter(|node| *node != own);
        let able = others.filter(|node| has_replica(partition, *node) && is_near(partition, *node));
        let to = able.min_by_key(|node| (count(*node), *node))?;
        Some((partition, to))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets the nodes transfer until none wants to. Returns how many partitions each node leads, and the number of transfers.
    fn settle(leaders: &[u64], fit: &[u64]) -> ([usize; 4], usize) {
        let nodes = leaders.iter().copied().map(NodeId);
        let mut leaders: Vec<_> = (1..).map(PartitionId).zip(nodes).collect();
        let fit: Vec<NodeId> = fit.iter().copied().map(NodeId).collect();
        for transfers in 0..100 {
            let wanted = (1..=4).filter_map(|own| choose(NodeId(own), &leaders, &fit, |_, _| true));
            match wanted.collect::<Vec<_>>()[..] {
                [] => {
                    let count = |node| leaders.iter().filter(|led| led.1 == NodeId(node)).count();
                    return ([1, 2, 3, 4].map(count), transfers);
                }
                [(partition, to)] => leaders[usize::from(partition.0) - 1].1 = to,
                _ => panic!("two nodes transfer at once: {leaders:?}"),
            }
        }
        panic!("the transfers never end");
    }

    #[test]
    fn leaders_spread_with_the_fewest_transfers() {
        assert_eq!(settle(&[1; 3], &[1, 2, 3]), ([1, 1, 1, 0], 2));
        assert_eq!(settle(&[3; 8], &[1, 2, 3]), ([3, 2, 3, 0], 5));
        assert_eq!(settle(&[1, 2, 1, 2], &[1, 2, 3, 4]), ([1, 1, 1, 1], 2));
        assert_eq!(settle(&[2, 2, 1, 3], &[1, 2, 3]), ([1, 2, 1, 0], 0));
    }

    #[test]
    fn only_nodes_with_a_replica_get_a_partition() {
        let leaders = [(1, 1), (2, 1), (3, 1), (4, 2), (5, 2)];
        let leaders = leaders.map(|(id, node)| (PartitionId(id), NodeId(node)));
        let chosen = |own| choose(NodeId(own), &leaders, &[NodeId(3)], |id, _| id.0 == 4);
        assert_eq!(
            [1, 2].map(chosen),
            [None, Some((PartitionId(4), NodeId(3)))]
        );
    }

    #[test]
    fn only_fit_nodes_get_partitions() {
        assert_eq!(settle(&[1; 6], &[1, 3]), ([3, 0, 3, 0], 3));
        assert_eq!(settle(&[1; 6], &[]), ([6, 0, 0, 0], 0));
    }

    #[test]
    fn node_near_its_reserve_gives_its_last_partition_to_one_with_room() {
        let leaders = [(1, 1), (2, 2), (3, 2), (4, 3)];
        let leaders = leaders.map(|(id, node)| (PartitionId(id), NodeId(node)));
        let chosen =
            |fit: &[NodeId]| choose_any(NodeId(1), &leaders, fit, |_, _| true, |_, _| true);
        let to_third = Some((PartitionId(1), NodeId(3)));
        assert_eq!(chosen(&[1, 2, 3].map(NodeId)), to_third);
        assert_eq!(chosen(&[]), None);
    }

    #[test]
    fn lagging_successor_holds_up_no_other_transfer() {
        let leaders = [1, 2].map(|id| (PartitionId(id), NodeId(1)));
        let chosen = |near: (PartitionId, NodeId)| {
            let is_near = |id: PartitionId, to: NodeId| (id, to) == near;
            choose_any(
                NodeId(1),
                &leaders,
                &[2, 3].map(NodeId),
                |_, _| true,
                is_near,
            )
        };
        for near in [(PartitionId(1), NodeId(3)), (PartitionId(2), NodeId(2))] {
            assert_eq!(chosen(near), Some(near));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn choice_of_an_operator_ends_by_itself() {
        let wishes = Wishes::default();
        assert!(!wishes.are_leaders_chosen());
        wishes.note_choice();
        assert!(wishes.are_leaders_chosen());
        tokio::time::advance(CHOICE_LASTS).await;
        assert!(!wishes.are_leaders_chosen());
    }
}
