//! Logs which nodes lead which partitions, for people who read the server log after an incident.

use std::{collections::BTreeMap, sync::Arc};

use tidemill_types::{NodeId, PartitionId};
use tokio::time::Instant;

use crate::{directory::Directory, shared::ELECTION_MAX, space::INTERVAL, words::numbered};

/// Logs each change of a leader once. Runs until it is dropped.
pub(crate) async fn log_changes(directory: Arc<Directory>) {
    let mut leaders = Leaders::default();
    let mut tick = directory.tasks().interval(INTERVAL);
    loop {
        tick.tick().await;
        // Until the cluster exists, the log says which nodes this one waits for. A node that was removed from the cluster
        // has other problems.
        let is_excluded = directory.excluded().borrow().is_some();
        if is_excluded || directory.members().is_empty() {
            continue;
        }
        let now = directory.ids().map(|id| (id, directory.seats.leader(id)));
        let changes = leaders.update(now);
        for (node, partitions) in changes.new {
            let partitions = numbered("partition", &partitions);
            tracing::info!(node_id = %node, "node {node} leads {partitions} now");
        }
        if !changes.missing.is_empty() {
            let partitions = numbered("partition", &changes.missing);
            tracing::warn!(
                "this node has known no leader of {partitions} for {} s: there is none, or it does not reach this node",
                ELECTION_MAX.as_secs()
            );
        }
    }
}

/// The leaders that the log has named.
#[derive(Default)]
struct Leaders(BTreeMap<PartitionId, Known>);

#[derive(Clone, Copy, Default)]
struct Known {
    leader: Option<NodeId>,
    /// Since when the partition has had no leader.
    missing_since: Option<Instant>,
    /// Whether the log says that the partition has no leader.
    is_missing: bool,
}

/// The news that the server log does not contain yet.
#[derive(Debug, Default, PartialEq, Eq)]
struct Changes {
    /// New leaders with their partitions.
    new: BTreeMap<NodeId, Vec<PartitionId>>,
    /// Partitions that have had no leader for [`ELECTION_MAX`].
    missing: Vec<PartitionId>,
}

impl Leaders {
    fn update(
        &mut self,
        partitions: impl Iterator<Item = (PartitionId, Option<NodeId>)>,
    ) -> Changes {
        let mut changes = Changes::default();
        for (partition, leader) in partitions {
            let known = self.0.entry(partition).or_default();
            if let Some(leader) = leader {
                let is_news = known.leader != Some(leader);
                *known = Known {
                    leader: Some(leader),
                    ..Known::default()
                };
                if is_news {
                    changes.new.entry(leader).or_default().push(partition);
                }
                continue;
            }
            let since = *known.missing_since.get_or_insert_with(Instant::now);
            if !known.is_missing && since.elapsed() >= ELECTION_MAX {
                // The next leader is news, even if it is the former one.
                (known.leader, known.is_missing) = (None, true);
                changes.missing.push(partition);
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn update(leaders: &mut Leaders, now: [u64; 2]) -> Changes {
        let leader = |id: u64| Some(NodeId(id)).filter(|id| id.0 != 0);
        let partitions = (0..).map(PartitionId).zip(now.map(leader));
        leaders.update(partitions)
    }

    #[tokio::test(start_paused = true)]
    async fn each_new_leader_is_reported_once() {
        let mut leaders = Leaders::default();
        let both = [PartitionId(0), PartitionId(1)];
        let changes = update(&mut leaders, [1, 1]);
        assert_eq!(changes.new, BTreeMap::from([(NodeId(1), both.to_vec())]));
        assert_eq!(update(&mut leaders, [1, 1]), Changes::default());
        // An election that the former leader wins is no news.
        assert_eq!(update(&mut leaders, [1, 0]), Changes::default());
        assert_eq!(update(&mut leaders, [1, 1]), Changes::default());
        let changes = update(&mut leaders, [1, 2]);
        let second = vec![PartitionId(1)];
        assert_eq!(changes.new, BTreeMap::from([(NodeId(2), second)]));
    }

    #[tokio::test(start_paused = true)]
    async fn missing_leader_is_reported_once_and_its_return_too() {
        let mut leaders = Leaders::default();
        for second in 0..10 {
            let changes = update(&mut leaders, [1, 0]);
            let is_due = second == ELECTION_MAX.as_secs();
            assert_eq!(!changes.missing.is_empty(), is_due, "after {second} s");
            advance(SECOND).await;
        }
        let changes = update(&mut leaders, [1, 1]);
        let second = vec![PartitionId(1)];
        assert_eq!(changes.new, BTreeMap::from([(NodeId(1), second)]));
    }
}
