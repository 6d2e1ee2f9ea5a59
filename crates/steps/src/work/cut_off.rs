//! Sends workers and agents away from a node that does not reach the leader of a partition.
//!
//! Their connection to this node still works, so they would wait here for ever, while the other nodes have steps for them.
//! If no node has a leader, they go from one to the next, which loses nothing.

use std::time::Duration;

use futures::future::select_all;
use tidemill_leader::actor::AskError;
use tidemill_types::PartitionId;
use tokio::{sync::Notify, time::sleep};

use crate::Node;

/// Minimum time without a leader. Workers stay during an ordinary failover.
const LEADERLESS_MIN: Duration = Duration::from_secs(5);
/// The same as a number of election timeouts, for clusters with slow elections.
const ELECTIONS: u32 = 3;
/// Pause after the workers were sent away.
const PAUSE: Duration = Duration::from_secs(1);

/// One signal for all streams of a node, so that a stream need not watch each partition.
#[derive(Default)]
pub(super) struct CutOff(Notify);

impl CutOff {
    /// Gives the signal again and again while a partition has no leader. Runs until it is dropped.
    pub async fn watch(&self, node: &Node) {
        let wait = LEADERLESS_MIN.max(node.config.election_max * ELECTIONS);
        loop {
            let ids = (1..=node.partition_count()).map(PartitionId);
            let cut_off = |id| async move {
                stays_leaderless(node, id, wait).await;
                // No other node is better then, and the workers have steps of the other partitions to do.
                while node.replica.is_down(id) {
                    sleep(PAUSE).await;
                    stays_leaderless(node, id, wait).await;
                }
            };
            select_all(ids.map(|id| Box::pin(cut_off(id)))).await;
            self.0.notify_waiters();
            sleep(PAUSE).await;
        }
    }

    /// Waits for the next signal, and returns the error for the worker.
    pub async fn next(&self) -> AskError {
        self.0.notified().await;
        AskError::Unavailable("this node reaches no leader of a partition: use another node".into())
    }
}

/// Returns when a partition has had no leader for this time.
pub(super) async fn stays_leaderless(node: &Node, id: PartitionId, wait: Duration) {
    let Some(partition) = node.partition(id) else {
        return;
    };
    let mut leadership = partition.leadership();
    loop {
        let is_led = {
            let now = leadership.borrow_and_update();
            now.leader.is_some() || now.is_self
        };
        // Each failed election changes the term, so wait for the leader and not for the next change.
        let changed = leadership.wait_for(|now| (now.leader.is_some() || now.is_self) != is_led);
        tokio::select! {
            is_open = async { changed.await.is_ok() } => if !is_open { return },
            () = sleep(wait), if !is_led => return,
        }
    }
}
