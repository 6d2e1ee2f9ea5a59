//! The connection of the worker inside this node to the partitions' leaders. It receives the steps of built-in components
//! from all tenants, with the same sessions, leases and completions as the workers of users, but without a stream.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::join_all;
use tidemill_http_step::ServedStep;
use tidemill_leader::checks::CheckResult;
use tidemill_proto::{
    peer::v1::SessionCompletion,
    v1::{CompletionResult, CompletionStatus, ComponentFunction, Hello, Renewal},
};
use tidemill_types::{
    PartitionId, Scope, TaskId, TenantId,
    limits::{LEASE_MS_DEFAULT, WORKER_TASKS_BYTES_MAX},
};
use tokio::{sync::oneshot, time::timeout};

use super::{
    cut_off::stays_leaderless,
    hub::Hub,
    session::{News, ReceivedTask},
    stream::{Connected, WorkerGateway},
};
use crate::Node;

/// Maximum time for which a node that is being removed waits for the steps on their way to it. It may be removed because
/// it reaches nobody. A node that stops waits at least as long.
const ARRIVAL_WAIT: Duration = Duration::from_secs(10);
/// The same for a partition without a leader. It is enough for a few elections.
const LEADERLESS_WAIT: Duration = Duration::from_secs(3);

/// The next event for the worker.
pub struct Received {
    pub steps: Vec<ServedStep>,
    /// The answers to completions.
    pub results: Vec<CompletionResult>,
    /// Ids of the tasks whose lease is lost.
    pub lost_leases: Vec<String>,
}

/// The session of the worker inside this node. Dropping it closes the session.
pub struct Inside {
    hub: Arc<Hub>,
    connected: Connected,
    /// The markers without an answer, by their task ids.
    markers: Mutex<HashMap<String, oneshot::Sender<CompletionStatus>>>,
}

impl Inside {
    /// Opens a session for a built-in component. `number` must be higher after each restart of the node. Then the leaders
    /// know at once which steps the former process had, and need not wait until their leases expire. `None` opens a
    /// session that does not have this relation.
    pub fn open(
        gateway: &WorkerGateway,
        component: &str,
        number: Option<u64>,
    ) -> CheckResult<Self> {
        let WorkerGateway { node, hub } = gateway;
        let worker = format!("node-{}", node.config.node_id);
        let hello = Hello {
            instance: number.map_or_else(String::new, |_| format!("{component}-{worker}")),
            session: number.unwrap_or_default(),
            worker,
            serves: vec![ComponentFunction {
                component: component.to_owned(),
                function: String::new(),
            }],
            lease_ms: LEASE_MS_DEFAULT,
            first_session: number.unwrap_or_default(),
            ..Hello::default()
        };
        let scope = Scope {
            tenant: TenantId::ALL,
            ..Scope::open()
        };
        Ok(Self {
            connected: Connected::open(hub, (&scope, 0), hello, WORKER_TASKS_BYTES_MAX)?,
            hub: Arc::clone(hub),
            markers: Mutex::default(),
        })
    }

    /// Sets how many steps the worker wants at once. It may receive some more, because each partition may lease at least
    /// one, and the leaders hear of a lower number later.
    pub fn accept(&self, steps: u32) {
        let session = &self.connected.session;
        self.hub.send_limits(session, session.set_credits(steps));
    }

    /// Waits for the next steps and answers.
    pub async fn receive(&self) -> Received {
        let session = &self.connected.session;
        loop {
            if let Some(News {
                tasks,
                results,
                lost_leases,
            }) = session.take()
            {
                let mut markers = self.markers();
                for result in &results {
                    if let Some(waiting) = markers.remove(&result.task_id) {
                        // Nobody may wait for it any more.
                        let _ = waiting.send(result.status());
                    }
                }
                return Received {
                    steps: tasks.into_iter().filter_map(step).collect(),
                    results,
                    lost_leases,
                };
            }
            session.news.notified().await;
        }
    }

    /// Waits until a leader reports that a newer session of this node exists. This session then gets no more steps.
    pub async fn superseded(&self) {
        self.connected.session.superseded.cancelled().await;
    }

    /// Sends the outcome of an attempt to the partition's leader. Waits only for room.
    pub async fn complete(&self, task: TaskId, completion: SessionCompletion) {
        let session = &self.connected.session;
        self.hub.complete_served(session, task, completion).await;
    }

    /// Renews the lease of a step. Waits only for room.
    pub async fn renew(&self, tenant: TenantId, task: TaskId) {
        let renewal = Renewal {
            task_id: task.to_string(),
            progress: String::new(),
        };
        let session = &self.connected.session;
        self.hub.renew(session, tenant, task, renewal).await;
    }

    /// Returns true if steps have arrived that are not completed yet, whether the worker has received them or not.
    pub fn has_steps(&self) -> bool {
        self.connected.session.has_tasks()
    }

    /// Waits until each step that is leased to this node has arrived, or until its leader knows that it has not. Call
    /// this after `accept(0)`, and poll it in the same task as [`receive`](Self::receive), which reads the answers.
    pub async fn all_arrived(&self, node: &Node) {
        let partitions = (1..=node.partition_count()).map(async |id| {
            tokio::select! {
                () = self.round_trip(PartitionId(id)) => {}
                () = stays_leaderless(node, PartitionId(id), LEADERLESS_WAIT) => {}
            }
        });
        // A slow leader may still commit a lease. After this process has ended, nobody can tell that its step was not begun.
        let wait = match node.finishing.is_cancelled() {
            true => ARRIVAL_WAIT.max(node.config.time_for_steps()),
            false => ARRIVAL_WAIT,
        };
        if timeout(wait, join_all(partitions)).await.is_err() {
            tracing::warn!(
                "a leader does not answer; steps may still be on their way to this node"
            );
        }
    }

    /// Waits until the leader of a partition has answered a marker. Poll it in the same task as [`receive`](Self::receive).
    pub async fn round_trip(&self, partition: PartitionId) {
        loop {
            let (sender, answer) = oneshot::channel();
            let session = &self.connected.session;
            let marker = self
                .hub
                .send_marker(session, usize::from(partition.0) - 1)
                .await;
            self.markers().insert(marker, sender);
            // Steps may have been lost with the former leader. Only this process can tell the next one that they have
            // not arrived, so the marker is sent again, behind that report.
            if answer.await != Ok(CompletionStatus::Retry) {
                return;
            }
        }
    }

    /// Lets the leaders free all leases of the session when it closes. Call this only if each step that the worker has
    /// begun has its answer: the other steps are taken as not begun.
    pub fn give_back_rest(&self) {
        self.connected.has_delivered.store(false, Relaxed);
    }

    fn markers(&self) -> MutexGuard<'_, HashMap<String, oneshot::Sender<CompletionStatus>>> {
        self.markers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn step(received: ReceivedTask) -> Option<ServedStep> {
    let ReceivedTask {
        task,
        connection,
        served,
        ..
    } = received;
    Some(ServedStep {
        id: task.id.parse().ok()?,
        task: *task,
        connection,
        served: served.unwrap_or_default(),
        lease_in_doubt: tokio_util::sync::CancellationToken::new(),
    })
}
