//! A proxy cuts the line between a worker and its node. No result is lost, no step runs twice, and a step that has never
//! arrived does not count as possibly run.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Result, ensure};
use serde_json::json;
use tidemill_sdk::{
    Client, Outcome, TaskContext, Worker, WorkerBuilder, WorkerReport,
    api::{ExecutionState, ListComponentsRequest, ListStepsRequest, Step, StepState},
};
use tidemill_tests::{Cluster, until, within};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

const FLOW: &str = "name: one\ngraph: {nodes: [{id: a, componentId: shop, function: buy}]}";
/// Much longer than the short lease, and much shorter than the long one.
const PATIENCE: Duration = Duration::from_secs(90);
const SHORT_LEASE: Duration = Duration::from_secs(20);
const LONG_LEASE: Duration = Duration::from_secs(15 * 60);

/// A TCP proxy. While it is cut, it passes nothing on and closes nothing, like a broken cable.
struct Line {
    endpoint: String,
    is_cut: watch::Sender<bool>,
    /// Dropping the set ends the proxy.
    _accepting: JoinSet<()>,
}

impl Line {
    async fn to(address: String) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        let (is_cut, state) = watch::channel(false);
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((worker, _)) = listener.accept().await {
                connections.spawn(carry(worker, address.clone(), state.clone()));
            }
        });
        Ok(Self {
            endpoint,
            is_cut,
            _accepting: accepting,
        })
    }
}

async fn carry(mut worker: TcpStream, to: String, mut is_cut: watch::Receiver<bool>) -> Result<()> {
    let mut node = TcpStream::connect(to).await?;
    tokio::select! {
        biased;
        _ = is_cut.wait_for(|is_cut| *is_cut) => {}
        _ = copy_bidirectional(&mut worker, &mut node) => return Ok(()),
    }
    // What was sent meanwhile is lost.
    is_cut.wait_for(|is_cut| !is_cut).await?;
    Ok(())
}

/// A node with the flow, and its workers.
struct Shop {
    cluster: Cluster,
    client: Client,
    line: Line,
    /// The number in the message of each run, and whether its task said that the step may have run.
    runs: Arc<Mutex<Vec<(u64, bool)>>>,
    /// A run ends when its number is below this one.
    finish_below: watch::Sender<u64>,
    workers: JoinSet<WorkerReport>,
}

impl Shop {
    async fn start() -> Result<Self> {
        let cluster = Cluster::start(1).await?;
        let client = cluster.client().await?;
        Ok(Self {
            line: Line::to(cluster.node(1).grpc.clone()).await?,
            cluster,
            client,
            runs: Arc::default(),
            finish_below: watch::Sender::new(0),
            workers: JoinSet::new(),
        })
    }

    /// Starts a worker, and waits until the leader knows it.
    async fn employ(&mut self, worker: WorkerBuilder, name: &str) -> Result<()> {
        let (runs, finish_below) = (Arc::clone(&self.runs), self.finish_below.subscribe());
        let buy = move |task: TaskContext| {
            let (runs, mut finish_below) = (Arc::clone(&runs), finish_below.clone());
            async move {
                let number: u64 = task.data()?;
                let run = (number, task.may_have_run());
                runs.lock().expect("no panic").push(run);
                let _ = finish_below.wait_for(|below| number < *below).await;
                Ok(Outcome::json(json!(number)))
            }
        };
        let worker = worker.name(name).discover(false);
        let worker = worker.function("shop", "buy", buy).build()?;
        self.workers.spawn(worker.run_until(std::future::pending()));
        until("the worker", async || {
            let listed = self.client.send(ListComponentsRequest::default()).await;
            let mut workers = listed.ok()?.workers.into_iter();
            workers.any(|worker| worker.name == name).then_some(())
        })
        .await
    }

    async fn order(&self, numbers: std::ops::Range<u64>) -> Result<Vec<String>> {
        let mut executions = Vec::new();
        for number in numbers {
            executions.push(self.client.start("one", &json!(number)).await?.execution_id);
        }
        Ok(executions)
    }

    /// Waits until the step of each execution satisfies the predicate.
    async fn until_all(
        &self,
        what: &str,
        executions: &[String],
        is_so: impl Fn(&Step) -> bool,
    ) -> Result<()> {
        for execution_id in executions {
            within(PATIENCE, what, async || {
                let request = ListStepsRequest {
                    execution_id: execution_id.clone(),
                    ..ListStepsRequest::default()
                };
                let steps = self.client.send(request).await.ok()?.steps;
                steps.first().is_some_and(&is_so).then_some(())
            })
            .await?;
        }
        Ok(())
    }

    fn runs(&self) -> Vec<(u64, bool)> {
        let mut runs = self.runs.lock().expect("no panic").clone();
        runs.sort_unstable();
        runs
    }

    /// Checks that all executions succeed, that each step has run once, and that no task has expressed a doubt.
    async fn check(&self, executions: &[String]) -> Result<()> {
        self.finish_below.send_replace(u64::MAX);
        for execution in executions {
            let ended = self.client.wait(execution, PATIENCE).await?;
            let state = ended.execution.clone().unwrap_or_default().state();
            ensure!(state == ExecutionState::Succeeded, "{ended:?}");
        }
        let once = (0..executions.len() as u64).map(|number| (number, false));
        ensure!(self.runs().into_iter().eq(once), "{:?}", self.runs());
        Ok(())
    }

    /// Lets a worker behind the line run the first order, cuts the line, and waits until further orders are leased to it.
    async fn order_into_the_cut(&mut self, worker: WorkerBuilder) -> Result<Vec<String>> {
        self.employ(worker.lease(LONG_LEASE), "far").await?;
        self.client.apply_and_start(FLOW).await?;
        self.finish_below.send_replace(u64::MAX);
        let mut executions = self.order(0..1).await?;
        self.check(&executions).await?;
        self.line.is_cut.send_replace(true);
        executions.extend(self.order(1..4).await?);
        self.until_all("a lease", &executions[1..2], |step| step.attempt > 0)
            .await?;
        Ok(executions)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_results_count_after_a_cut_that_is_longer_than_the_lease() -> Result<()> {
    let mut shop = Shop::start().await?;
    let worker = Worker::builder([&shop.line.endpoint]).concurrency(32);
    shop.employ(worker.lease(SHORT_LEASE), "far").await?;
    shop.client.apply_and_start(FLOW).await?;
    let executions = shop.order(0..10).await?;
    until("all runs", async || (shop.runs().len() == 10).then_some(())).await?;
    shop.line.is_cut.send_replace(true);
    // Half of the steps end during the cut, and the others after it.
    shop.finish_below.send_replace(5);
    shop.until_all("the end of the lease", &executions, |step| {
        let mut attempts = step.attempts.iter();
        attempts.any(|one| {
            one.error
                .as_ref()
                .is_some_and(|error| error.code == "LEASE_EXPIRED")
        })
    })
    .await?;
    shop.line.is_cut.send_replace(false);
    shop.until_all("the worker", &executions, |step| {
        step.state() != StepState::Pending
    })
    .await?;
    shop.check(&executions).await?;
    let chains = shop.cluster.verified_journal().await?;
    let records = || chains.iter().flat_map(|chain| &chain.records);
    for kind in ["started", "lease_expired", "lease_restored", "succeeded"] {
        let kind = format!("step.{kind}");
        let count = records().filter(|record| record.kind == kind).count();
        ensure!(count == executions.len(), "{count} records {kind}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_that_were_lost_in_the_line_are_not_begun_when_the_worker_is_back() -> Result<()> {
    let mut shop = Shop::start().await?;
    let worker = Worker::builder([&shop.line.endpoint]);
    let executions = shop.order_into_the_cut(worker).await?;
    shop.line.is_cut.send_replace(false);
    shop.check(&executions).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unconfirmed_tasks_go_to_another_worker_long_before_their_lease_ends() -> Result<()> {
    let mut shop = Shop::start().await?;
    let worker = Worker::builder([&shop.line.endpoint]).confirm_deliveries(true);
    let executions = shop.order_into_the_cut(worker).await?;
    let near = Worker::builder(shop.cluster.endpoints());
    shop.employ(near, "near").await?;
    shop.check(&executions).await
}
