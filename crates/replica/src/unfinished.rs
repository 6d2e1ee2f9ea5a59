//! Finds changes of the members that have not ended. The partitions change one after the other, so an interrupted command
//! leaves a cluster that looks whole, but survives fewer failures.

use openraft::async_runtime::WatchReceiver;
use tidemill_types::PartitionId;

use crate::{Group, Member, Replica};

impl Replica {
    /// Returns a sentence for each member that does not vote in all partitions, with what to do.
    #[must_use]
    pub fn unfinished_changes(&self) -> Vec<String> {
        let voters = |group: &Group| {
            let metrics = group.raft().metrics();
            let stored = metrics.borrow_watched().membership_config.clone();
            (group.id(), stored.membership().voter_ids().collect())
        };
        let voters: Vec<_> = self.groups().iter().map(voters).collect();
        let members = self.members();
        members
            .iter()
            .filter_map(|member| sentence(member, &voters))
            .collect()
    }
}

fn sentence(member: &Member, voters: &[(PartitionId, Vec<u64>)]) -> Option<String> {
    let id = member.id;
    if !member.voter {
        return Some(format!(
            "node {id} does not vote yet: if `tidemill cluster add` has ended, run it again"
        ));
    }
    // A partition without voters has not reached this node yet.
    let lacks = |voters: &[u64]| !voters.is_empty() && !voters.contains(&id.0);
    let (partition, _) = voters.iter().find(|(_, voters)| lacks(voters))?;
    Some(format!(
        "node {id} does not vote in partition {partition}: if `tidemill cluster remove {id}` or `add` has ended, run it again"
    ))
}

#[cfg(test)]
mod tests {
    use tidemill_types::NodeId;

    use super::*;

    #[test]
    fn learner_and_half_removed_node_get_the_advice_to_repeat_the_command() {
        let voters = [vec![1, 2], vec![], vec![1]];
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
            of(2).contains("in partition 2: if `tidemill cluster remove 2`"),
            "{}",
            of(2)
        );
        assert_eq!(
            of(3),
            "node 3 does not vote yet: if `tidemill cluster add` has ended, run it again"
        );
    }
}
