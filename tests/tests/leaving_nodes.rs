//! Nodes leave and leaders change while flows send requests that must not be repeated. An API counts the requests. Each
//! one arrives once, and an outcome is unknown only if the node that had the step was killed.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::json;
use tidemill_proto::json::from_json;
use tidemill_sdk::{
    Client,
    api::{ApplyResourceRequest, ExecutionState, ListStepsRequest},
};
use tidemill_tests::{Api, Cluster, Reaction, within};
use tokio::{sync::watch, task::JoinSet};

/// Much longer than a lease.
const PATIENCE: Duration = Duration::from_secs(90);
/// Enough flows to have some in each partition.
const FLOWS: usize = 12;
/// Number of executions of each flow that run at once.
const PAYERS_PER_FLOW: usize = 2;

/// Executions that each send one `POST` with their own number.
struct Payments {
    api: Api,
    client: Client,
    is_over: Arc<AtomicBool>,
    /// Each task returns its executions by their numbers.
    payers: JoinSet<Result<Vec<(u64, String)>>>,
}

/// Starts the flows `pay-0`, `pay-1` and so on.
async fn start_flows(client: &Client, api: &Api, flows: usize) -> Result<()> {
    let connection = json!({ "baseUrl": api.url, "networks": ["127.0.0.0/8"] });
    let resource = from_json(&json!({ "name": "bank", "connection": connection }));
    let request = ApplyResourceRequest {
        resource: Some(resource.ok().context("a connection")?),
        ..ApplyResourceRequest::default()
    };
    client.send(request).await?;
    for flow in 0..flows {
        let node = "{id: a, componentId: http, function: request, connection: bank, timeout: 5m, \
                    fields: {method: POST, path: '/{% n %}'}}";
        let document = format!("name: pay-{flow}\ngraph: {{nodes: [{node}]}}");
        client.apply_and_start(&document).await?;
    }
    Ok(())
}

impl Payments {
    async fn start(cluster: &Cluster) -> Result<Self> {
        let answer = |_, _: &_| Reaction::Late(Duration::from_millis(100), json!({}));
        let api = Api::start(answer).await?;
        let client = cluster.client().await?;
        start_flows(&client, &api, FLOWS).await?;
        let (is_over, numbers) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let mut payers = JoinSet::new();
        for flow in (0..FLOWS).cycle().take(FLOWS * PAYERS_PER_FLOW) {
            let client = client.clone();
            let (is_over, numbers) = (Arc::clone(&is_over), Arc::clone(&numbers));
            payers.spawn(async move {
                let mut started = Vec::new();
                while !is_over.load(Relaxed) {
                    let number = numbers.fetch_add(1, Relaxed);
                    let (flow, data) = (format!("pay-{flow}"), json!({ "n": number }));
                    let execution = client.start(&flow, &data).await?.execution_id;
                    // An execution that waits for the end of a lease must not stop the load.
                    client.wait(&execution, Duration::from_secs(2)).await?;
                    started.push((number, execution));
                }
                Ok(started)
            });
        }
        let payments = Self {
            api,
            client,
            is_over,
            payers,
        };
        payments.go_on().await?;
        Ok(payments)
    }

    /// Waits until further requests have arrived.
    async fn go_on(&self) -> Result<()> {
        let wanted = self.api.received().len() + FLOWS * PAYERS_PER_FLOW;
        within(PATIENCE, "further requests", async || {
            (self.api.received().len() >= wanted).then_some(())
        })
        .await
    }

    /// Ends the load, and checks all executions. `killed` is the name of a worker whose steps may be unknown.
    async fn check(mut self, killed: Option<&str>) -> Result<()> {
        self.go_on().await?;
        self.is_over.store(true, Relaxed);
        let mut started = Vec::new();
        while let Some(payer) = self.payers.join_next().await {
            started.extend(payer??);
        }
        let mut succeeded = Vec::new();
        for (number, execution_id) in started {
            let ended = self.client.wait(&execution_id, PATIENCE).await?;
            if ended.execution.unwrap_or_default().state() == ExecutionState::Succeeded {
                succeeded.push(number);
                continue;
            }
            let request = ListStepsRequest {
                execution_id,
                ..ListStepsRequest::default()
            };
            let steps = self.client.send(request).await?.steps;
            let mut attempts = steps.iter().flat_map(|step| &step.attempts);
            let was_killed = attempts.any(|attempt| Some(attempt.worker.as_str()) == killed);
            let path = format!("/{number}");
            let was_sent = self.api.received().iter().any(|one| one.path == path);
            ensure!(was_killed, "request {number}, sent: {was_sent}: {steps:?}");
        }
        let mut arrivals = BTreeMap::<String, usize>::new();
        for request in self.api.received() {
            *arrivals.entry(request.path).or_default() += 1;
        }
        let repeated = arrivals.iter().find(|(_, count)| **count > 1);
        ensure!(repeated.is_none(), "{repeated:?}");
        for number in succeeded {
            ensure!(arrivals.contains_key(&format!("/{number}")), "{number}");
        }
        Ok(())
    }
}

async fn transfer(cluster: &Cluster, to: u64) -> Result<()> {
    let transfer = ["cluster", "transfer", "--to", &to.to_string()];
    // On a busy machine, another node may win the election.
    within(PATIENCE, "the transfer", async || {
        let output = cluster.cli().run(&transfer).await.ok()?;
        output.success().is_ok().then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_returns_the_steps_that_it_has_not_begun() -> Result<()> {
    // Each partition may lease one step to a node, so some always wait there for the only place.
    let builder = Cluster::builder(3).partitions(4);
    let cluster = builder.settings("[limits]\nhttp_calls = 1").start().await?;
    let payments = Payments::start(&cluster).await?;
    let remove = ["cluster", "remove", "3"];
    cluster.cli().run(&remove).await?.success()?;
    payments.check(None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_outcome_is_unknown_after_transfers_restarts_and_a_removal() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let payments = Payments::start(&cluster).await?;
    for (leader, next, stopped) in [(1, 2, 3), (2, 3, 2)] {
        transfer(&cluster, leader).await?;
        payments.go_on().await?;
        // The leaders change while the node leaves, so the steps on their way to it may be lost.
        let cli = cluster.cli();
        let to_next = ["cluster", "transfer", "--to", &next.to_string()];
        let (_, ended) = tokio::join!(cli.run(&to_next), cluster.node_mut(stopped).terminate());
        ensure!(ended?.success());
        cluster.restart(stopped).await?;
        payments.go_on().await?;
    }
    transfer(&cluster, 3).await?;
    let remove = ["cluster", "remove", "3"];
    cluster.cli().run(&remove).await?.success()?;
    payments.check(None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leader_makes_no_step_of_another_node_unknown() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let payments = Payments::start(&cluster).await?;
    for _ in 0..2 {
        transfer(&cluster, 1).await?;
        payments.go_on().await?;
        cluster.node_mut(1).kill()?;
        payments.go_on().await?;
        cluster.restart(1).await?;
    }
    payments.check(Some("node-1")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_stop_together_store_the_answer_that_one_of_them_waits_for() -> Result<()> {
    let (release, released) = watch::channel(false);
    let api = Api::start(move |_, _: &_| Reaction::When(released.clone(), json!({}))).await?;
    let builder = Cluster::builder(3).variable("TIDEMILL_DRAIN_NOTICE", "5s");
    let mut cluster = builder
        .settings("[drain]\ndeadline = \"2m\"")
        .start()
        .await?;
    let client = cluster.client().await?;
    start_flows(&client, &api, 1).await?;
    let execution = client.start("pay-0", &json!({"n": 1})).await?.execution_id;
    within(PATIENCE, "the request", async || api.received().pop()).await?;
    for id in 1..=3 {
        cluster.node(id).signal(Signal::TERM)?;
    }
    within(PATIENCE, "two nodes wait for the third", async || {
        let waits = |id: &u64| cluster.node(*id).log_text().contains("still need this one");
        ((1..=3).filter(waits).count() >= 2).then_some(())
    })
    .await?;
    release.send_replace(true);
    for id in 1..=3 {
        ensure!(cluster.node_mut(id).await_end(PATIENCE).await?.success());
    }
    for id in 1..=3 {
        cluster.node_mut(id).launch()?;
    }
    for id in 1..=3 {
        cluster.node_mut(id).await_ready().await?;
    }
    let ended = cluster.client().await?.wait(&execution, PATIENCE).await?;
    let state = ended.execution.unwrap_or_default().state();
    ensure!(state == ExecutionState::Succeeded, "{state:?}");
    ensure!(api.received().len() == 1);
    Ok(())
}
