//! Finds changes of the members that have not ended. The partitions change one after the other, so a change that fails
//! leaves a cluster that looks whole, but survives fewer failures.

use openraft::async_runtime::WatchReceiver;
use tidemill_types::PartitionId;

use crate::{
    Group, Member, Replica,
    plan::{Nodes, Placement, Plan},
    raft::Membership,
    words::numbered,
};

impl Replica {
    /// Returns a sentence for each member that does not vote in all its partitions, for replicas that move or are missing,
    /// and for nodes that wait to be added. Returns none while the members reject this node.
    #[must_use]
    pub fn unfinished_changes(&self) -> Vec<String> {
        // A rejected node receives no entries, so it never learns that a change has ended, not even its own removal.
        if self.exclusion().is_some() {
            return Vec::new();
        }
        let members = self.members();
        let plan = self.directory.plan();
        let mut groups = self.groups();
        groups.retain(|group| plan.is_none() || group.id() == PartitionId::CATALOG);
        // A replica that was removed or has stopped may miss later changes.
        groups.retain(|group| !group.lacks_vote() && group.fault().is_none());
        let voters = Vec::from_iter(
            groups
                .iter()
                .map(|group| (group.id(), group.settled_voters())),
        );
        let of_plan = plan.iter().flat_map(|plan| self.unfinished_in(plan));
        let of_members = members
            .iter()
            .filter_map(|member| sentence(member, &voters));
        // The last search may be older than the members.
        let waiting = self
            .others()
            .waiting
            .into_iter()
            .filter(|id| self.member(*id).is_none());
        let waiting = waiting.map(|id| {
            format!(
                "node {id} runs, but is no member: add it with `tidemill cluster add`, or stop it"
            )
        });
        of_members.chain(of_plan).chain(waiting).collect()
    }

    fn unfinished_in(&self, plan: &Plan) -> Vec<String> {
        let members = Nodes::from_iter(self.directory.voters());
        let mut found: Vec<_> = (plan.retiring.intersection(&members))
            .map(|id| format!("node {id} is being removed: if `tidemill cluster remove {id}` has ended, run it again"))
            .collect();
        let named = |is_so: &dyn Fn(&Placement) -> bool| {
            let ids = plan.partitions.iter().filter(|(_, placed)| is_so(placed));
            let ids: Vec<_> = ids.map(|(id, _)| id).collect();
            (!ids.is_empty()).then(|| numbered("partition", &ids))
        };
        found.extend(
            named(&Placement::is_moving).map(|ids| format!("replicas of {ids} are moving")),
        );
        let wanted = plan.replicas;
        let lacks = |placed: &Placement| (&placed.nodes() & &members).len() < wanted as usize;
        found.extend(named(&lacks).map(|ids| {
            format!("there are fewer than {wanted} replicas of {ids}: add a node, or run `tidemill cluster replicas`")
        }));
        found
    }
}

impl Group {
    /// Returns whether this replica knows the voters, and is not among them or is leaving them.
    #[must_use]
    pub fn lacks_vote(&self) -> bool {
        lacks(&self.settled_voters(), self.replica())
    }

    fn settled_voters(&self) -> Vec<u64> {
        let metrics = self.raft().metrics();
        settled_voters(metrics.borrow_watched().membership_config.membership())
    }
}

fn lacks(voters: &[u64], id: u64) -> bool {
    // A partition without voters has not reached this node yet.
    !voters.is_empty() && !voters.contains(&id)
}

/// Returns the voters, without those that come or go. A change of voters can have two steps. Between them, both the old and the
/// new voters need a majority.
fn settled_voters(members: &Membership) -> Vec<u64> {
    let is_in_all = |id: &u64| {
        members
            .get_joint_config()
            .iter()
            .all(|voters| voters.contains(id))
    };
    members.voter_ids().filter(is_in_all).collect()
}

fn sentence(member: &Member, voters: &[(PartitionId, Vec<u64>)]) -> Option<String> {
    let id = member.id;
    if !member.voter {
        return Some(format!(
            "node {id} does not vote yet: if `tidemill cluster add` or `remove` has ended, run it again"
        ));
    }
    let lacking = voters.iter().filter(|(_, voters)| lacks(voters, id.0));
    let ids: Vec<_> = lacking.map(|(partition, _)| partition).collect();
    let partitions = (!ids.is_empty()).then(|| numbered("partition", &ids))?;
    Some(format!(
        "node {id} does not vote in {partitions}: if `tidemill cluster remove {id}` or `add` has ended, run it again"
    ))
}

#[cfg(test)]
mod tests {
    use tidemill_types::NodeId;

    use super::*;

    #[test]
    fn learner_and_half_removed_node_get_the_advice_to_repeat_the_command() {
        let voters = [vec![1, 2], vec![], vec![1], vec![1]];
        let voters: Vec<_> = (0..).map(PartitionId).zip(voters).collect();
        let of = |id| {
            let member = Member {
                id: NodeId(id),
                voter: id < 3,
                ..Member::default()
            };
            sentence(&member, &voters).unwrap_or_default()
        };
        assert_eq!(of(1), "");
        assert!(
            of(2).contains("in partitions 2 and 3: if `tidemill cluster remove 2`"),
            "{}",
            of(2)
        );
        assert_eq!(
            of(3),
            "node 3 does not vote yet: if `tidemill cluster add` or `remove` has ended, run it again"
        );
    }

    #[test]
    fn node_does_not_count_as_a_voter_in_the_middle_of_a_change() {
        let (old, new) = ([1, 2, 3].into(), [1, 2].into());
        let members = Membership::new_with_defaults(vec![old, new], []);
        assert_eq!(settled_voters(&members), [1, 2]);
    }
}
