//! Sends the heartbeats of all partitions to one node. Heartbeats that are due at the same time share a message.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use openraft::raft::AppendResult;
use tidemill_proto::peer::v1 as peer;
use tidemill_types::PartitionId;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
};
use tonic::Status;

use super::{
    link::{LinkCounters, PeerClient},
    wire,
};
use crate::{limits::HEARTBEATS_WAITING_MAX, raft::Types};

/// Maximum number of messages in flight. With several, a stuck one does not delay the next.
const IN_FLIGHT_MAX: usize = 4;

/// A heartbeat that is due, and the channel for its answer.
pub(crate) struct Due {
    pub group: PartitionId,
    pub generation: u32,
    pub request: peer::AppendRequest,
    pub answer: oneshot::Sender<Result<AppendResult<Types>, Status>>,
}

/// Sends the heartbeats of all partitions to one node.
pub(super) struct Hub {
    client: PeerClient,
    due: mpsc::Receiver<Due>,
    /// Interval between heartbeats. An answer that takes longer is useless, so this is also the timeout.
    heartbeat: Duration,
    counters: Arc<LinkCounters>,
}

impl Hub {
    pub fn new(
        client: PeerClient,
        due: mpsc::Receiver<Due>,
        heartbeat: Duration,
        counters: Arc<LinkCounters>,
    ) -> Self {
        Self {
            client,
            due,
            heartbeat,
            counters,
        }
    }

    /// Runs until all senders of heartbeats are dropped.
    pub async fn run(mut self) {
        let mut calls = JoinSet::new();
        let mut batch = Vec::new();
        while self.due.recv_many(&mut batch, HEARTBEATS_WAITING_MAX).await > 0 {
            // All partitions have the same timer, so their heartbeats are here when the thread has nothing else to do.
            tokio::task::yield_now().await;
            while batch.len() < HEARTBEATS_WAITING_MAX
                && let Ok(due) = self.due.try_recv()
            {
                batch.push(due);
            }
            while calls.len() >= IN_FLIGHT_MAX {
                calls.join_next().await;
            }
            self.counters.heartbeats.fetch_add(1, Relaxed);
            calls.spawn(send(
                self.client.clone(),
                std::mem::take(&mut batch),
                self.heartbeat,
                Arc::clone(&self.counters),
            ));
            while calls.try_join_next().is_some() {}
        }
    }
}

async fn send(
    mut client: PeerClient,
    batch: Vec<Due>,
    timeout: Duration,
    counters: Arc<LinkCounters>,
) {
    let (waiting, groups): (Vec<_>, Vec<_>) = batch
        .into_iter()
        .map(|due| {
            (
                due.answer,
                peer::GroupHeartbeat {
                    group: due.group.0.into(),
                    generation: due.generation,
                    append: Some(due.request),
                },
            )
        })
        .unzip();
    let mut request = tonic::Request::new(peer::HeartbeatRequest { groups });
    request.set_timeout(timeout);
    let answers = match client.heartbeat(request).await {
        Ok(response) => response.into_inner().groups,
        Err(status) => {
            counters.failures.fetch_add(1, Relaxed);
            for sender in waiting {
                // If the receiver no longer exists, its request has timed out.
                let _ = sender.send(Err(status.clone()));
            }
            return;
        }
    };
    for (sender, answer) in waiting.into_iter().zip(answers) {
        let answer = match answer.append {
            Some(append) => wire::appended_from_wire(append)
                .map_err(|error| Status::internal(error.to_string())),
            None => Err(Status::unavailable("the partition does not answer")),
        };
        let _ = sender.send(answer);
    }
}
