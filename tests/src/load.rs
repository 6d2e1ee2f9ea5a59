//! Starts executions continuously while a test disturbs the nodes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use tidemill_checker::hashed_request_id;
use tidemill_sdk::{
    Client, ClientError, ErrorKind, Outcome, TaskContext, Worker, WorkerError, WorkerReport,
    api::{ExecutionState, Message, StartExecutionRequest},
};
use tokio::{sync::oneshot, task::JoinHandle};

use crate::{Cluster, journal, until, within};

/// A flow with three worker steps in sequence.
const FLOW: &str = "name: chain\ngraph:\n  nodes:\n    - {id: a, componentId: test, function: echo}\n    - {id: b, componentId: test, function: echo}\n    - {id: c, componentId: test, function: echo}\n  edges: [{source: a, target: b}, {source: b, target: c}]\n";
const STEPS: usize = 3;
const WORKER_CONCURRENCY: u32 = 64;
const WORKER_LEASE: Duration = Duration::from_secs(5);
/// Maximum time until an execution ends after the last disturbance.
const END_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of acknowledged starts that show that the cluster works.
const STARTS_OF_A_WORKING_CLUSTER: usize = 30;

/// Results of all starters.
#[derive(Debug, Default)]
struct Seen {
    /// Execution ids by request id.
    started: BTreeMap<String, String>,
    /// Times at which starts were acknowledged.
    acknowledged: Vec<Instant>,
    /// Errors of calls that still failed after the SDK's retries.
    given_up: Vec<ClientError>,
}

/// Clients that start executions, and a worker. They run until [`Self::finish`].
#[derive(Debug)]
pub struct Load {
    client: Client,
    home: u32,
    seen: Arc<Mutex<Seen>>,
    stop: Arc<AtomicBool>,
    starters: Vec<JoinHandle<Result<()>>>,
    worker: JoinHandle<Result<WorkerReport, WorkerError>>,
    stop_worker: oneshot::Sender<()>,
}

impl Load {
    /// Publishes a flow with three worker steps, runs a worker for it, and starts executions continuously. `starters`
    /// is the number of clients; each has one pending start at a time.
    ///
    /// # Errors
    /// If the cluster rejects the flow.
    pub async fn start(cluster: &Cluster, starters: usize) -> Result<Self> {
        let client = cluster.client().await?;
        let (stop_worker, stopped) = oneshot::channel::<()>();
        let worker = Worker::builder(cluster.endpoints())
            .name("tester")
            .function("test", "echo", async |task: TaskContext| {
                Ok(Outcome::message(task.message()))
            })
            .concurrency(WORKER_CONCURRENCY)
            .lease(WORKER_LEASE);
        let worker = tokio::spawn(worker.run_until(async { drop(stopped.await) }));
        let flow = client.apply_and_start(FLOW).await?;
        let (seen, stop) = (Arc::default(), Arc::default());
        let starters = (0..starters)
            .map(|starter| {
                let (seen, stop) = (Arc::clone(&seen), Arc::clone(&stop));
                tokio::spawn(run_starter(client.clone(), starter, seen, stop))
            })
            .collect();
        Ok(Self {
            client,
            home: flow.partition,
            seen,
            stop,
            starters,
            worker,
            stop_worker,
        })
    }

    /// Returns the home partition of the flow.
    #[must_use]
    pub fn home(&self) -> u32 {
        self.home
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        lock(&self.seen)
    }

    /// Returns the number of acknowledged starts.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        self.seen().acknowledged.len()
    }

    /// Returns the execution ids of all acknowledged starts, by request id.
    #[must_use]
    pub fn started(&self) -> BTreeMap<String, String> {
        self.seen().started.clone()
    }

    /// Returns the id of an execution whose start was acknowledged.
    #[must_use]
    pub fn any(&self) -> Option<String> {
        self.seen().started.values().next().cloned()
    }

    /// Returns the errors of calls that still failed after the SDK's retries.
    #[must_use]
    pub fn given_up(&self) -> Vec<ClientError> {
        self.seen().given_up.clone()
    }

    /// Waits until enough new starts are acknowledged to show that the cluster works.
    ///
    /// # Errors
    /// If this takes longer than the time limit.
    pub async fn goes_on(&self) -> Result<()> {
        let enough = self.acknowledged() + STARTS_OF_A_WORKING_CLUSTER;
        until("starts are acknowledged", async || {
            (self.acknowledged() >= enough).then_some(())
        })
        .await
    }

    /// Waits until a start is acknowledged after `since`.
    ///
    /// # Errors
    /// If this takes longer than the time limit.
    pub async fn acknowledged_since(&self, since: Instant) -> Result<()> {
        until("a start is acknowledged", async || {
            let seen = self.seen();
            seen.acknowledged
                .last()
                .filter(|at| **at > since)
                .map(|_| ())
        })
        .await
    }

    /// Returns the longest time without an acknowledged start after `since`.
    #[must_use]
    pub fn longest_gap(&self, since: Instant) -> Duration {
        let seen = self.seen();
        let mut times = vec![since];
        times.extend(seen.acknowledged.iter().copied().filter(|at| *at >= since));
        times.sort_unstable();
        times
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap_or_default()
    }

    /// Starts no more executions. The worker continues.
    ///
    /// # Errors
    /// If a starter has failed.
    pub async fn stop_starts(&mut self) -> Result<()> {
        self.stop.store(true, Relaxed);
        for starter in self.starters.drain(..) {
            starter.await??;
        }
        Ok(())
    }

    /// Stops the load and checks its results. Each acknowledged start must have exactly one execution, which must have
    /// succeeded. Each step must have exactly one completion that took effect. The journal must be complete, and
    /// identical on all running nodes. Returns the number of acknowledged starts.
    ///
    /// # Errors
    /// If one of these checks fails.
    pub async fn finish(mut self, cluster: &Cluster) -> Result<usize> {
        self.stop_starts().await?;
        let started = std::mem::take(&mut lock(&self.seen).started);
        for execution in started.values() {
            // Retry errors, because the client may reach a node that is stopping.
            let state = within(
                END_TIMEOUT,
                &format!("the end of {execution}"),
                async || {
                    let ended = self.client.wait(execution, END_TIMEOUT).await.ok()?;
                    Some(ended.execution?.state())
                },
            )
            .await?;
            ensure!(
                state == ExecutionState::Succeeded,
                "{execution} is {state:?}"
            );
        }
        let chains = cluster.verified_journal().await?;
        let stories = journal::executions(&chains)?;
        let mut by_request: BTreeMap<&str, usize> = BTreeMap::new();
        for story in stories.values() {
            *by_request.entry(story.request_id.as_str()).or_default() += 1;
            ensure!(
                story.starts == 1 && story.ends == ["execution.succeeded"],
                "{story:?}"
            );
            ensure!(
                story.completions.len() == STEPS
                    && story.completions.values().all(|count| *count == 1),
                "a step does not have exactly one effective completion: {story:?}"
            );
        }
        for request in started.keys() {
            // Older releases have recorded the request id itself.
            let recorded = [request.clone(), hashed_request_id(request)];
            let executions = recorded.iter().filter_map(|id| by_request.get(id.as_str()));
            ensure!(
                executions.sum::<usize>() == 1,
                "{request} does not have exactly one execution"
            );
        }
        let _ = self.stop_worker.send(());
        self.worker.await??;
        Ok(started.len())
    }
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn run_starter(
    client: Client,
    starter: usize,
    seen: Arc<Mutex<Seen>>,
    stop: Arc<AtomicBool>,
) -> Result<()> {
    for number in 0_u64.. {
        if stop.load(Relaxed) {
            break;
        }
        let request_id = format!("s{starter}-{number}");
        let request = StartExecutionRequest {
            flow: "chain".into(),
            message: Some(Message {
                data: "{}".into(),
                ..Message::default()
            }),
            request_id: request_id.clone(),
            ..StartExecutionRequest::default()
        };
        // If the SDK's own retries fail, retry with the same request id.
        let execution = loop {
            match client.start_execution(request.clone()).await {
                Ok(started) => break started.execution_id,
                Err(error) if may_be_repeated(&error) => lock(&seen).given_up.push(error),
                Err(error) => return Err(error.into()),
            }
        };
        let mut seen = lock(&seen);
        seen.acknowledged.push(Instant::now());
        if let Some(first) = seen.started.insert(request_id.clone(), execution.clone()) {
            ensure!(first == execution, "{request_id} started two executions");
        }
    }
    Ok(())
}

/// Returns true if the same call may succeed later.
#[must_use]
pub fn may_be_repeated(error: &ClientError) -> bool {
    matches!(
        error.kind,
        ErrorKind::Unavailable
            | ErrorKind::Unknown
            | ErrorKind::Unreachable
            | ErrorKind::Overloaded { .. }
    )
}
