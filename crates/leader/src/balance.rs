//! Gives partitions to other nodes: while this one leads too many, and when an operator asks. The replica chooses them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemill_node::clock;
use tidemill_types::{NodeId, PartitionId, limits::CLOCK_JUMP_MS_MAX};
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

/// Lets the leaders of this node answer everything in flight before an operator moves them. A leader that takes too long is
/// moved all the same, because that may be the reason for the transfer.
pub fn prepare_transfers(node: &Arc<Node>) {
    // The replica must not keep the node alive that owns it.
    let weak = Arc::downgrade(node);
    node.replica.before_transfers(Box::new(move |partition| {
        let node = weak.upgrade();
        Box::pin(async move {
            if let Some(node) = node {
                step_aside(&node, partition).await;
            }
        })
    }));
}

/// Returns whether the leader of a partition has answered everything in flight in time.
async fn step_aside(node: &Node, partition: PartitionId) -> bool {
    let aside = async {
        match node.partition(partition) {
            Some(actor) => actor.step_aside().await,
            None => node.catalog.step_aside().await,
        }
    };
    timeout(STEP_ASIDE_TIMEOUT, aside).await == Ok(true)
}

/// Returns whether the time of a partition would jump at this node. Without a third node, neither knows that its clock is wrong.
async fn clock_differs(node: &Node, to: NodeId) -> bool {
    let others = node.replica.clocks_of_others().await;
    others.iter().filter(|other| other.node == to).any(|other| {
        let apart = Duration::from_micros(other.wall.0.abs_diff(clock::now().0));
        apart > Duration::from_millis(CLOCK_JUMP_MS_MAX) + other.at.elapsed()
    })
}

async fn transfer(node: &Node, partition: PartitionId, to: NodeId) {
    if clock_differs(node, to).await || !step_aside(node, partition).await {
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
