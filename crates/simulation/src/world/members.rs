//! Changes of the cluster's members. An operator adds nodes under new ids, first as learners and then as voters. It
//! also removes nodes, whose machines stop some time later. It makes one change at a time, partition by partition, and
//! repeats each request until it succeeds. Production does the same in `crates/replica/src/replica.rs`, and the code
//! that changes one partition is the production code.
//!
//! With a plan, these changes concern only the catalog, and a node leaves after its replicas have moved away.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use openraft::async_runtime::WatchReceiver as _;
use tidemill_proto::peer::v1::{
    change_member_request::Change, change_member_response::Result as Changed,
};
use tidemill_types::{NodeId, PartitionId};
use tonic::Status;

use super::{Event, Outbox, Report, World, lock, node::Node};
use crate::{
    change::{self, FOUND_HALF_MADE},
    codec,
    run::{self, between},
    store::Crash,
};

/// The members, and the change that the operator is making.
pub(super) struct Members {
    /// The members after the current change.
    nodes: BTreeSet<u64>,
    /// The remaining requests of the current change.
    steps: VecDeque<(PartitionId, Change)>,
    /// A member that has lost its disk and must be removed.
    lost: Option<u64>,
    /// Number of the operator's last request.
    asked: u64,
}

/// Delay before the first change, and pause between two changes, in milliseconds.
const FIRST_MS: (u64, u64) = (1_000, 4_000);
const PAUSE_MS: (u64, u64) = (300, 2_500);
/// How long the operator waits for an answer, and its pause before a repeated request, in milliseconds.
const TIMEOUT_MS: (u64, u64) = (800, 3_000);
const RETRY_MS: (u64, u64) = (20, 250);
/// How long a removed node can continue to run, in milliseconds.
const RETIRED_MS: (u64, u64) = (0, 1_500);

impl Members {
    pub fn new(nodes: u64) -> Self {
        Self {
            nodes: (1..=nodes).collect(),
            steps: VecDeque::new(),
            lost: None,
            asked: 0,
        }
    }

    pub fn has(&self, node: u64) -> bool {
        self.nodes.contains(&node)
    }

    /// Returns why a node has an outdated list of members, or `None` if its list is correct.
    fn unknown_to(&self, node: &Node, group: PartitionId) -> Option<String> {
        let (voters, learners) = node.members(group)?;
        let is_known = learners.is_empty() && voters == [self.nodes.clone()];
        (!is_known).then(|| {
            format!(
                "partition {group}: node {} has the voters {voters:?} and the learners {learners:?}, expected the voters {:?}",
                node.id, self.nodes
            )
        })
    }
}

impl Node {
    /// Changes the members of a partition, if this node leads it.
    pub fn change(
        &mut self,
        group: PartitionId,
        change: Change,
        alive: BTreeSet<u64>,
        outbox: &Outbox,
        asked: u64,
    ) {
        let (Some((process, _)), Some(own)) = (self.serving(), self.group(group)) else {
            return;
        };
        let (outbox, node, number) = (Arc::clone(outbox), self.id, self.process);
        let _in_runtime = process.runtime.enter();
        tokio::spawn(async move {
            let check = |others: Vec<u64>| async move {
                let answer = others.iter().filter(|id| alive.contains(id)).count();
                if answer * 2 > others.len() {
                    return Ok(());
                }
                Err(Status::failed_precondition("no majority"))
            };
            let answer = change::change(&own, change, check).await;
            let answer = answer.map_err(|status| status.to_string());
            lock(&outbox).push((node, number, group, Report::Changed { asked, answer }));
        });
    }

    /// Returns the voters and the learners of a partition, as this node knows them. During a change there are two sets
    /// of voters.
    pub fn members(&self, group: PartitionId) -> Option<(Vec<BTreeSet<u64>>, BTreeSet<u64>)> {
        let metrics = self.group(group)?.raft().metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        Some((
            membership.get_joint_config().clone(),
            membership.non_write_voter_ids().collect(),
        ))
    }
}

impl World {
    /// Returns the nodes whose machines still exist.
    pub(super) fn machines(&self) -> Vec<u64> {
        let machines = self.nodes.iter().filter(|node| !node.is_gone);
        machines.map(|node| node.id).collect()
    }

    pub(super) fn any_machine(&self) -> u64 {
        let machines = self.machines();
        machines[between(0, machines.len() as u64 - 1) as usize]
    }

    /// Returns the members of the cluster.
    pub(super) fn member_nodes(&self) -> Vec<&Node> {
        let is_member = |node: &&Node| self.members.has(node.id);
        self.nodes.iter().filter(is_member).collect()
    }

    /// Returns the partitions that each node has.
    fn common_groups(&self) -> impl DoubleEndedIterator<Item = PartitionId> + use<> {
        let last = if self.options.moves {
            0
        } else {
            self.options.groups
        };
        (0..=last).map(PartitionId)
    }

    fn awaits_plan(&self) -> bool {
        self.options.moves && self.plan().is_none()
    }

    pub(super) fn members_later(&mut self) {
        let (least, most) = match self.members.asked {
            0 => FIRST_MS,
            _ => PAUSE_MS,
        };
        self.after(between(least, most), Event::Members);
    }

    /// Starts the operator's next change.
    pub(super) fn members_next(&mut self) {
        if self.faults.are_over || !self.members.steps.is_empty() {
            return;
        }
        if self.awaits_plan() {
            return self.members_later();
        }
        let (now, usual) = (self.members.nodes.len() as u64, self.options.nodes);
        if self.members.lost.is_some() {
            self.remove_lost();
        } else if now < usual || (now == usual && run::chance(700)) {
            self.add_node();
        } else {
            let at = between(0, now - 1) as usize;
            let id = *self
                .members
                .nodes
                .iter()
                .nth(at)
                .expect("the index is below the number of members");
            self.remove_node(id);
        }
    }

    fn add_node(&mut self) {
        let id = self.nodes.len() as u64 + 1;
        run::note("add", &[id]);
        let node = Node::new(id);
        let peer = codec::node_to_wire(id, &node.peer());
        let groups = || self.common_groups();
        let adds = groups().map(|group| (group, Change::Add(peer.clone())));
        let promotes = groups().rev().map(|group| (group, Change::Promote(id)));
        self.members.steps = adds.chain(promotes).collect();
        self.members.nodes.insert(id);
        self.nodes.push(node);
        self.start(id);
        self.change_members();
    }

    fn remove_node(&mut self, id: u64) {
        run::note("remove", &[id]);
        let groups = self.common_groups().rev();
        self.members.steps = groups.map(|group| (group, Change::Remove(id))).collect();
        self.members.nodes.remove(&id);
        self.change_members();
    }

    /// A member loses its disk, and starts again under its old id. Does nothing and returns false if Raft could not
    /// survive the loss: if the remaining members are too few, or a change of members is in progress.
    pub(super) fn lose_disk(&mut self, id: u64) -> bool {
        let members = &self.members;
        // With a plan, three nodes must remain for the replicas.
        let rest_min = if self.options.moves { 3 } else { 2 };
        let is_bearable = members.nodes.len() > rest_min && members.steps.is_empty();
        if !is_bearable || members.lost.is_some() || !members.has(id) || self.awaits_plan() {
            return false;
        }
        self.members.lost = Some(id);
        self.nodes[id as usize - 1].lose_disk();
        self.links.set_down(id, true);
        self.after(between(RETRY_MS.0, RETRY_MS.1), Event::Restart(id));
        true
    }

    /// Removes the member that has lost its disk, if there is one.
    pub(super) fn remove_lost(&mut self) {
        if let Some(id) = self.members.lost.take() {
            self.remove_node(id);
        }
    }

    /// Sends the next request of the current change, or repeats it.
    pub(super) fn change_members(&mut self) {
        let Some((group, change)) = self.members.steps.front().cloned() else {
            return;
        };
        self.members.asked += 1;
        let asked = self.members.asked;
        if let Change::Remove(id) = change
            && !self.vacate(NodeId(id))
        {
            return self.after(RETRY_MS.1, Event::ChangeAgain(asked));
        }
        let serves = |node: &&Node| node.is_serving() && self.members.has(node.id);
        let alive = self.nodes.iter().filter(serves);
        let alive: BTreeSet<u64> = alive.map(|node| node.id).collect();
        let node = self.target(group);
        self.nodes[node as usize - 1].change(group, change, alive, &self.outbox, asked);
        let ms = between(TIMEOUT_MS.0, TIMEOUT_MS.1);
        self.after(ms, Event::ChangeAgain(asked));
    }

    /// Repeats a request that failed or was not answered.
    pub(super) fn change_again(&mut self, asked: u64) {
        if self.members.asked == asked {
            self.change_members();
        }
    }

    pub(super) fn changed(&mut self, asked: u64, answer: Result<Changed, String>) {
        run::trace_text(|| format!("change of members {asked}: {answer:?}"));
        let Some((group, change)) = self.members.steps.front().cloned() else {
            return;
        };
        if self.members.asked != asked {
            return;
        }
        match answer {
            Ok(Changed::Done(_)) => {
                self.members.steps.pop_front();
                self.members.asked += 1;
                if !self.members.steps.is_empty() {
                    return self.change_members();
                }
                match change {
                    Change::Remove(id) => {
                        run::count("members removed");
                        let ms = between(RETIRED_MS.0, RETIRED_MS.1);
                        self.after(ms, Event::Retire(id));
                    }
                    _ => run::count("members added"),
                }
                self.members_later();
                return;
            }
            Ok(Changed::NotLeader(leader)) => {
                match leader {
                    0 => self.clients.leaders.remove(&group),
                    leader => self.clients.leaders.insert(group, leader),
                };
            }
            Ok(Changed::Refused(why)) if why == FOUND_HALF_MADE => {
                run::count("changes of members found half made");
            }
            Ok(Changed::Refused(_)) => run::count("changes of members rejected"),
            Err(_) => run::count("changes of members delayed"),
        }
        let ms = between(RETRY_MS.0, RETRY_MS.1);
        self.after(ms, Event::ChangeAgain(asked));
    }

    /// Stops the machine of a removed node for good.
    pub(super) fn retire(&mut self, node: u64) {
        run::note("retire", &[node]);
        let at = &mut self.nodes[node as usize - 1];
        at.is_gone = true;
        at.end(Crash::Killed);
        self.links.set_down(node, true);
    }

    /// Returns what is not finished yet, if anything.
    pub(super) fn members_unfinished(&self) -> Option<String> {
        if let Some((group, change)) = self.members.steps.front() {
            return Some(format!(
                "partition {group}: this change of members is not finished: {change:?}"
            ));
        }
        let nodes = self.member_nodes();
        self.common_groups().find_map(|group| {
            let mut nodes = nodes.iter();
            nodes.find_map(|node| self.members.unknown_to(node, group))
        })
    }
}
