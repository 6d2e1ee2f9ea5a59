//! Gives partitions to other nodes while this one leads too many. The replica chooses them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemill_types::{NodeId, PartitionId};
use tokio::time::{Instant, sleep, timeout};

use crate::Node;

/// A transfer happens only if no leader has changed for this time.
const INTERVAL: Duration = Duration::from_secs(2);
/// A node that has restarted offers to lead after this time. Its caches are empty at first, and it may crash again.
const WARM_UP: Duration = Duration::from_secs(10);
/// A node gives the same partition away only once in this time, because the successor may be unable to keep it.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
/// A leader that needs longer to answer everything in flight keeps its partition.
const STEP_ASIDE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until it is dropped. `is_new` tells whether the node has started without data.
pub async fn run(node: Arc<Node>, is_new: bool) {
    if !is_new {
        sleep(WARM_UP).await;
    }
    node.replica.offer_to_lead(true);
    let mut given = BTreeMap::<PartitionId, Instant>::new();
    loop {
        let before = node.replica.leaders();
        sleep(INTERVAL).await;
        if node.replica.leaders() != before {
            continue;
        }
        if let Some((partition, to)) = node.replica.next_transfer().await
            && given
                .get(&partition)
                .is_none_or(|at| at.elapsed() >= REPEAT_AFTER)
        {
            given.insert(partition, Instant::now());
            transfer(&node, partition, to).await;
        }
    }
}

async fn transfer(node: &Node, partition: PartitionId, to: NodeId) {
    let Some(actor) = node.partition(partition) else {
        return;
    };
    if timeout(STEP_ASIDE_TIMEOUT, actor.step_aside()).await != Ok(true) {
        return;
    }
    match node.replica.give_away(partition, to).await {
        true => {
            tracing::info!(%partition, node_id = %to, "leadership transferred, so that all nodes lead")
        }
        false => {
            tracing::warn!(%partition, node_id = %to, "leadership was not transferred in time")
        }
    }
}
