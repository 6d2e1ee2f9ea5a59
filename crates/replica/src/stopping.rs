//! Lets nodes that stop at the same time wait for each other. A node that left first would take the majority away from
//! those that still have results to store.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures::future::join_all;
use tidemill_types::NodeId;
use tokio::time::sleep;

use crate::{Replica, handover::ask};

/// Time between two questions to the other nodes.
const PAUSE: Duration = Duration::from_millis(100);

/// How far a node is with stopping. Other nodes get these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopping {
    /// Its workers finish their steps.
    Steps = 1,
    /// Its leaders answer what they have accepted.
    Answers = 2,
    /// It needs no majority any more.
    Done = 3,
}

impl Replica {
    /// Tells the nodes that ask how far this one is with stopping.
    pub fn set_stopping(&self, stage: Stopping) {
        self.directory.wishes.stopping.store(stage as u32, Relaxed);
    }

    /// Begins a stage, and waits until no other node is in an earlier one. The caller must limit the time.
    pub async fn stop_together(&self, stage: Stopping) {
        self.set_stopping(stage);
        let mut behind = self.stopping_before(stage).await;
        if !behind.is_empty() {
            tracing::info!(nodes = ?behind, "other nodes stop too, and still need this one");
        }
        while !behind.is_empty() {
            sleep(PAUSE).await;
            behind = self.stopping_before(stage).await;
        }
    }

    /// Returns the other nodes that stop and have not reached this stage.
    async fn stopping_before(&self, stage: Stopping) -> Vec<u64> {
        let others = self.directory.other_members();
        let is_behind = |id: NodeId| async move {
            let is_behind = match ask(&self.directory, id).await {
                Ok(status) => (1..stage as u32).contains(&status.stopping),
                Err(_) => false,
            };
            is_behind.then_some(id.0)
        };
        let behind = join_all(others.map(is_behind)).await;
        behind.into_iter().flatten().collect()
    }
}
