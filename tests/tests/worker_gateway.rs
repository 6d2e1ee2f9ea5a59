//! Kills nodes under load repeatedly with SIGKILL: either the node to which the worker is connected, or the leader
//! while the worker's node survives. Tasks that were on their way to the worker must be sent again as soon as the
//! worker has another node, or the partition another leader. No step may wait until a lease expires, and the worker
//! must not lose a lease that it holds.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use tidemill_sdk::{
    Client, Outcome, TaskContext, TaskError, Worker,
    api::{
        ComponentFunction, ExecutionState, Hello, Message, PollTasksRequest, StartExecutionRequest,
        TransferLeadershipRequest, WorkRequest, worker_service_client::WorkerServiceClient,
    },
};
use tidemill_tests::{Cluster, http, load::may_be_repeated, until};
use tidemill_types::limits::{MESSAGE_BYTES_DEFAULT, POLL_TASKS_BYTES_MAX, WORKER_TASKS_BYTES_MAX};

const FLOW: &str = "name: chain\ngraph:\n  nodes:\n    - {id: a, componentId: test, function: echo}\n    - {id: b, componentId: test, function: echo}\n    - {id: c, componentId: test, function: echo}\n  edges: [{source: a, target: b}, {source: b, target: c}]\n";
const STARTERS: usize = 24;
const KILLS: usize = 3;
/// Duration of a lease. It is longer than the test's time limits, so the test fails if a step waits for its lease to
/// expire.
const LEASE: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_lease_expires_when_the_workers_node_is_killed() -> Result<()> {
    check_that_no_lease_expires(Victim::Gateway).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_lease_expires_when_the_partition_leader_is_killed() -> Result<()> {
    check_that_no_lease_expires(Victim::Leader).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_leaders_sends_its_workers_away() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let mut service = WorkerServiceClient::connect(cluster.node(1).endpoint()).await?;
    let hello = Some(Hello {
        worker: "tester".into(),
        serves: vec![ComponentFunction {
            component: "test".into(),
            function: String::new(),
        }],
        ..Hello::default()
    });
    let first = WorkRequest {
        hello: hello.clone(),
        credits: Some(1),
        ..WorkRequest::default()
    };
    let mut stream = service.work(tokio_stream::once(first)).await?.into_inner();
    for other in [2, 3] {
        cluster.node_mut(other).kill()?;
    }
    let poll = service.poll_tasks(PollTasksRequest {
        hello,
        max_tasks: 1,
        wait_ms: 30_000,
        ..PollTasksRequest::default()
    });
    let both = async { tokio::join!(stream.message(), poll) };
    let (streamed, polled) = tokio::time::timeout(Duration::from_secs(60), both).await?;
    for error in [streamed.err(), polled.err()] {
        let error = error.context("the worker may stay")?;
        ensure!(error.code() == tonic::Code::Unavailable, "{error}");
        ensure!(error.message().contains("use another node"), "{error}");
    }
    Ok(())
}

/// The node that the test kills.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Victim {
    /// The node to which the worker is connected.
    Gateway,
    /// The leader of the flow's partition, while the worker is connected to another node.
    Leader,
}

async fn check_that_no_lease_expires(victim: Victim) -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    let (stop_worker, stopped) = tokio::sync::oneshot::channel::<()>();
    let worker = Worker::builder(cluster.endpoints())
        .name("tester")
        .function("test", "echo", async |task: TaskContext| {
            // Long enough that some tasks are always running.
            tokio::time::sleep(Duration::from_millis(5)).await;
            Ok(Outcome::message(task.message()))
        })
        .concurrency(64)
        .lease(LEASE);
    let worker = tokio::spawn(worker.run_until(async { drop(stopped.await) }));
    let partition = client.apply_and_start(FLOW).await?.partition;
    let (started, stop) = (
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let starters: Vec<_> = (0..STARTERS)
        .map(|starter| {
            let (started, stop) = (started.clone(), stop.clone());
            tokio::spawn(run_starter(client.clone(), starter, started, stop))
        })
        .collect();
    for _ in 0..KILLS {
        let before = started.load(Relaxed);
        until("executions start", async || {
            (started.load(Relaxed) > before + 300).then_some(())
        })
        .await?;
        let gateway = node_of_the_worker(&cluster).await?;
        let dies = match victim {
            Victim::Gateway => gateway,
            Victim::Leader => leader_apart_from(&cluster, partition, gateway).await?,
        };
        cluster.node_mut(dies).kill()?;
        let killed = started.load(Relaxed);
        until("executions start again", async || {
            (started.load(Relaxed) > killed + 50).then_some(())
        })
        .await?;
        cluster.restart(dies).await?;
    }
    stop.store(true, Relaxed);
    let mut executions = Vec::new();
    for starter in starters {
        executions.extend(starter.await??);
    }
    // The lease is much longer than this time limit, so a step that waits for its lease fails here.
    for execution in &executions {
        let ended = client.wait(execution, Duration::from_secs(30)).await?;
        let state = ended.execution.unwrap_or_default().state();
        ensure!(
            state == ExecutionState::Succeeded,
            "{execution} is {state:?}"
        );
    }
    let chains = cluster.verified_journal().await?;
    let stories = tidemill_tests::journal::executions(&chains)?;
    let expired: u32 = stories.values().map(|story| story.expired).sum();
    let freed: u32 = stories.values().map(|story| story.freed).sum();
    let _ = stop_worker.send(());
    let report = worker.await??;
    println!(
        "{}",
        serde_json::json!({
            "executions": executions.len(),
            "leases_expired": expired,
            "leases_freed": freed,
            "connections": report.connections,
            "completions_too_late": report.lost,
        })
    );
    ensure!(expired == 0, "{expired} steps waited until a lease expired");
    ensure!(report.lost == 0, "{} leases were lost", report.lost);
    if victim == Victim::Gateway {
        ensure!(
            freed > 0,
            "no task was on its way when the nodes were killed"
        );
        ensure!(report.connections > KILLS as u64, "{report:?}");
    }
    Ok(())
}

/// Starts executions of the flow `held`, with messages of the maximum size.
async fn start_large(client: &Client, count: u64) -> Result<()> {
    let text = "x".repeat(MESSAGE_BYTES_DEFAULT - 2);
    for _ in 0..count {
        let request = StartExecutionRequest {
            flow: "held".into(),
            message: Some(Message {
                data: format!("\"{text}\"").into(),
                ..Message::default()
            }),
            ..StartExecutionRequest::default()
        };
        client.start_execution(request).await?;
    }
    Ok(())
}

/// Starts a worker whose handler never ends. Returns the number of tasks that it has received.
fn holder(cluster: &Cluster) -> (Arc<AtomicU64>, tokio::task::JoinHandle<()>) {
    let held = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&held);
    let worker = Worker::builder(cluster.endpoints())
        .function("test", "hold", move |_: TaskContext| {
            counted.fetch_add(1, Relaxed);
            std::future::pending::<Result<Outcome, TaskError>>()
        })
        .concurrency(1_000);
    let run = tokio::spawn(async move { drop(worker.run_until(std::future::pending()).await) });
    (held, run)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_gets_no_more_tasks_when_it_has_the_maximum_size() -> Result<()> {
    const PARTITIONS: u64 = 16;
    const TASKS: u64 = WORKER_TASKS_BYTES_MAX / PARTITIONS / MESSAGE_BYTES_DEFAULT as u64;
    let partitions = u32::try_from(PARTITIONS)?;
    let cluster = Cluster::builder(1).partitions(partitions).start().await?;
    let client = cluster.client().await?;
    let (first, first_runs) = holder(&cluster);
    let flow =
        "name: held\ngraph:\n  nodes: [{id: a, componentId: test, function: hold}]\n  edges: []\n";
    client.apply_and_start(flow).await?;
    start_large(&client, 2 * TASKS).await?;
    // The first worker would accept 1,000 tasks, but already has the maximum total size. The second one must get the
    // rest.
    let (second, second_runs) = holder(&cluster);
    until("each worker has its share", async || {
        let held = (first.load(Relaxed), second.load(Relaxed));
        (held == (TASKS, TASKS)).then_some(())
    })
    .await?;

    // One task alone exceeds a partition's share of the maximum size of a call, so a call returns no second one.
    const { assert!(POLL_TASKS_BYTES_MAX / PARTITIONS < MESSAGE_BYTES_DEFAULT as u64) };
    start_large(&client, 2).await?;
    let workers = WorkerServiceClient::connect(cluster.node(1).endpoint()).await?;
    let poll = PollTasksRequest {
        hello: Some(Hello {
            worker: "polls".into(),
            serves: vec![ComponentFunction {
                component: "test".into(),
                function: "hold".into(),
            }],
            ..Hello::default()
        }),
        // Each partition may send several tasks.
        max_tasks: 4 * partitions,
        wait_ms: 20_000,
        ..PollTasksRequest::default()
    };
    let mut workers = workers.max_decoding_message_size(usize::MAX);
    let tasks = workers.poll_tasks(poll).await?.into_inner().tasks;
    ensure!(tasks.len() == 1, "one call returned {} tasks", tasks.len());
    first_runs.abort();
    second_runs.abort();
    Ok(())
}

/// Returns the partition's leader. If this is the node `gateway`, transfers the leadership to another node first.
async fn leader_apart_from(cluster: &Cluster, partition: u32, gateway: u64) -> Result<u64> {
    let leader = cluster.leader_of(partition).await?;
    if leader != gateway {
        return Ok(leader);
    }
    let to = cluster.running().into_iter().find(|id| *id != gateway);
    let to = to.context("three nodes run")?;
    let request = TransferLeadershipRequest {
        partition: Some(partition),
        to,
    };
    cluster.client().await?.send(request).await?;
    until("the new leader", async || {
        let leader = cluster.leader_of(partition).await.ok()?;
        (leader != gateway).then_some(leader)
    })
    .await
}

/// Returns the node that reports a connected worker.
async fn node_of_the_worker(cluster: &Cluster) -> Result<u64> {
    until("the worker's node", async || {
        for id in cluster.running() {
            let values = http::metrics(&cluster.node(id).http).await.ok()?;
            if values.get("tidemill_worker_sessions") == Some(&1.0) {
                return Some(id);
            }
        }
        None
    })
    .await
    .context("no node reports the worker")
}

async fn run_starter(
    client: Client,
    starter: usize,
    started: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) -> Result<Vec<String>> {
    let mut executions = Vec::new();
    for number in 0_u64.. {
        if stop.load(Relaxed) {
            break;
        }
        let request = StartExecutionRequest {
            flow: "chain".into(),
            message: Some(Message {
                data: "{}".into(),
                ..Message::default()
            }),
            request_id: format!("s{starter}-{number}"),
            ..StartExecutionRequest::default()
        };
        // Repeat the request with the same id, so that it starts only one execution even if nodes die.
        let execution = loop {
            match client.start_execution(request.clone()).await {
                Ok(answer) => break answer.execution_id,
                Err(error) if may_be_repeated(&error) => {}
                Err(error) => return Err(error.into()),
            }
        };
        started.fetch_add(1, Relaxed);
        executions.push(execution);
    }
    Ok(executions)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn task_that_waits_for_a_credit_is_returned_before_its_lease_expires() -> Result<()> {
    let cluster = Cluster::builder(1).partitions(2).start().await?;
    let client = cluster.client().await?;
    let (begun, mut tasks) = tokio::sync::mpsc::channel(16);
    let (finish, finished) = tokio::sync::watch::channel(false);
    let worker = Worker::builder(cluster.endpoints())
        .function("test", "echo", move |task: TaskContext| {
            let _ = begun.try_send(task.may_have_run());
            let mut finished = finished.clone();
            async move {
                let _ = finished.wait_for(|is_finished| *is_finished).await;
                Ok(Outcome::message(task.message()))
            }
        })
        .concurrency(1)
        .lease(Duration::from_secs(6));
    let worker = tokio::spawn(worker.run_until(std::future::pending()));
    // Each partition may lease one task, although the worker takes only one.
    let (mut partitions, mut executions) = (std::collections::BTreeSet::new(), Vec::new());
    for flow in (0..100).map(|number| format!("chain{number}")) {
        let started = client
            .apply_and_start(&FLOW.replace("chain", &flow))
            .await?;
        if partitions.insert(started.partition) {
            let start = StartExecutionRequest {
                flow,
                ..StartExecutionRequest::default()
            };
            executions.push(client.send(start).await?.execution_id);
        }
        if executions.len() == 2 {
            break;
        }
    }
    ensure!(tasks.recv().await == Some(false));
    until("the second task is leased again", async || {
        let execution_id = executions[1].clone();
        let request = tidemill_sdk::api::ListStepsRequest {
            execution_id,
            ..Default::default()
        };
        (client.send(request).await.ok()?.steps.first()?.attempt > 1).then_some(())
    })
    .await?;
    finish.send_replace(true);
    for _ in 1..6 {
        ensure!(
            tasks.recv().await == Some(false),
            "no worker has seen it before"
        );
    }
    worker.abort();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poll_counts_the_credentials_of_its_tasks_and_gives_back_the_rest() -> Result<()> {
    const TASKS: usize = 400;
    let cluster = Cluster::start(1).await?;
    let headers = (0..25).map(|n| format!("h{n}: {}", "x".repeat(4_000)));
    let headers = headers.collect::<Vec<_>>().join(", ");
    let connection =
        format!("{{name: fat, baseUrl: 'https://api.example', headers: {{{headers}}}}}");
    cluster
        .cli()
        .run_with_input(&["apply", "-f", "-"], &connection)
        .await?
        .success()?;
    let items = format!(
        "componentId: transform, function: jsonata, fields: {{items: true, expression: '[1..{TASKS}]'}}"
    );
    let nodes =
        format!("{{id: a, {items}}}, {{id: b, componentId: test, function: f, connection: fat}}");
    let client = cluster.client().await?;
    client
        .apply_and_start(&format!(
            "{{name: held, graph: {{nodes: [{nodes}], edges: [{{source: a, target: b}}]}}}}"
        ))
        .await?;
    let flow = "held".into();
    client
        .send(StartExecutionRequest {
            flow,
            ..StartExecutionRequest::default()
        })
        .await?;
    let workers = WorkerServiceClient::connect(cluster.node(1).endpoint()).await?;
    let mut workers = workers.max_decoding_message_size(usize::MAX);
    let poll = PollTasksRequest {
        hello: Some(Hello {
            worker: "polls".into(),
            serves: vec![ComponentFunction {
                component: "test".into(),
                function: "f".into(),
            }],
            lease_ms: u32::try_from(LEASE.as_millis())?,
            ..Hello::default()
        }),
        max_tasks: 1_000,
        wait_ms: 60_000,
        ..PollTasksRequest::default()
    };
    let mut received = 0;
    while received < TASKS {
        let count = workers
            .poll_tasks(poll.clone())
            .await?
            .into_inner()
            .tasks
            .len();
        ensure!((1..TASKS / 2).contains(&count), "{count} after {received}");
        received += count;
    }
    Ok(())
}
