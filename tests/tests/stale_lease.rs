//! A worker completes a task after its lease has expired and another worker has received the step. The late completion
//! must get the result `LEASE_LOST` and change nothing. A task that no worker has received must not wait for its lease.

use std::{cell::Cell, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use tidemill_sdk::api::{
    Completion, CompletionResult, CompletionStatus, ComponentFunction, Hello, Message,
    OutputMessage, PollTasksRequest, StartExecutionRequest, Success, Task, WaitExecutionRequest,
    completion, worker_service_client::WorkerServiceClient,
};
use tidemill_tests::{Cluster, journal, until};
use tonic::transport::Channel;

/// The minimum duration of a lease.
const LEASE_MS: u32 = 1_000;
const FLOW: &str =
    "name: one\ngraph: {nodes: [{id: a, componentId: shop, function: buy}], edges: []}";

type Client = WorkerServiceClient<Channel>;

fn hello(worker: &str) -> Hello {
    Hello {
        worker: worker.into(),
        serves: vec![ComponentFunction {
            component: "shop".into(),
            function: String::new(),
        }],
        lease_ms: LEASE_MS,
        ..Hello::default()
    }
}

async fn take(client: &mut Client, worker: &str) -> Result<Task> {
    until(&format!("a task for {worker}"), async || {
        let request = PollTasksRequest {
            hello: Some(hello(worker)),
            max_tasks: 1,
            wait_ms: LEASE_MS,
            ..PollTasksRequest::default()
        };
        let answer = client.clone().poll_tasks(request).await.ok()?.into_inner();
        answer.tasks.into_iter().next()
    })
    .await
}

async fn complete(
    client: &mut Client,
    worker: &str,
    task: &Task,
    data: &'static str,
) -> Result<CompletionResult> {
    let success = Success {
        messages: vec![OutputMessage {
            message: Some(Message {
                data: data.into(),
                ..Message::default()
            }),
            ..OutputMessage::default()
        }],
        ..Success::default()
    };
    let request = PollTasksRequest {
        hello: Some(hello(worker)),
        completions: vec![Completion {
            task_id: task.id.clone(),
            outcome: Some(completion::Outcome::Success(success)),
            ..Completion::default()
        }],
        ..PollTasksRequest::default()
    };
    let answer = client.poll_tasks(request).await?.into_inner();
    ensure!(answer.results.len() == 1, "{answer:?}");
    answer.results.into_iter().next().context("one result")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn completion_changes_nothing_when_the_lease_has_expired() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let mut workers = WorkerServiceClient::connect(cluster.node(1).endpoint()).await?;
    client.apply_and_start(FLOW).await?;
    let request = StartExecutionRequest {
        flow: "one".into(),
        ..StartExecutionRequest::default()
    };
    let execution = client.start_execution(request).await?.execution_id;

    let first = take(&mut workers, "slow").await?;
    // The first worker does not renew its lease. The second worker must get the same step as another attempt.
    let second = take(&mut workers, "fast").await?;
    ensure!(
        first.id != second.id && first.id.rsplit_once('/') != second.id.rsplit_once('/'),
        "{} and {}",
        first.id,
        second.id
    );
    let step = |task: &Task| task.id.rsplit_once('/').map(|(step, _)| step.to_owned());
    ensure!(
        step(&first) == step(&second),
        "both tasks must be of the same step"
    );

    let late = complete(&mut workers, "slow", &first, "\"late\"").await?;
    ensure!(late.status() == CompletionStatus::LeaseLost, "{late:?}");
    let good = complete(&mut workers, "fast", &second, "\"good\"").await?;
    ensure!(good.status() == CompletionStatus::Accepted, "{good:?}");
    let again = complete(&mut workers, "fast", &second, "\"again\"").await?;
    ensure!(again.status() == CompletionStatus::Already, "{again:?}");
    let late = complete(&mut workers, "slow", &first, "\"late\"").await?;
    ensure!(late.status() == CompletionStatus::LeaseLost, "{late:?}");

    let request = WaitExecutionRequest {
        execution_id: execution,
        timeout_ms: 20_000,
        with_output: true,
        ..WaitExecutionRequest::default()
    };
    let ended = client.send(request).await?;
    ensure!(
        ended.ended && format!("{:?}", ended.output).contains("good"),
        "{ended:?}"
    );
    let chains = cluster.verified_journal().await?;
    let stories = journal::executions(&chains)?;
    ensure!(stories.len() == 1, "{stories:?}");
    for story in stories.values() {
        ensure!(
            story.completions.values().eq([&1]) && story.ends == ["execution.succeeded"],
            "the journal must have exactly one completion: {story:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_do_not_wait_for_their_leases_when_the_leader_pauses_and_stays_leader() -> Result<()>
{
    const TASKS: usize = 20;
    const DELAYED: &str = "name: one
graph:
  nodes:
    - {id: wait, componentId: wait, function: delay, fields: {duration: 2s}}
    - {id: a, componentId: shop, function: buy}
  edges: [{source: wait, target: a}]";
    let settings = "[raft]\nelection_min = \"10s\"\nelection_max = \"12s\"";
    let cluster = Cluster::builder(3)
        .partitions(1)
        .settings(settings)
        .start()
        .await?;
    let client = cluster.client().await?;
    client.apply_and_start(DELAYED).await?;
    for _ in 0..TASKS {
        let request = StartExecutionRequest {
            flow: "one".into(),
            ..StartExecutionRequest::default()
        };
        client.start_execution(request).await?;
    }
    let leader = cluster.leader_of(1).await?;
    let workers = WorkerServiceClient::connect(cluster.node(leader % 3 + 1).endpoint()).await?;
    let poll = async |max_tasks| {
        let request = PollTasksRequest {
            hello: Some(Hello {
                lease_ms: 600_000,
                ..hello("tester")
            }),
            max_tasks,
            wait_ms: 2_000,
            ..PollTasksRequest::default()
        };
        let answer = workers.clone().poll_tasks(request).await;
        answer.map_or(0, |answer| answer.into_inner().tasks.len())
    };
    // The steps become due during the pause. The leader then leases them to polls that have ended, before it notices
    // that the gateway has closed the connection.
    let pause = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.node(leader).signal(Signal::STOP)
    };
    let polls = futures::future::join_all((0..TASKS).map(|_| poll(1)));
    let (early, paused) = tokio::join!(polls, pause);
    paused?;
    cluster.node(leader).signal(Signal::CONT)?;
    let received = Cell::new(early.into_iter().sum::<usize>());
    until("all tasks", async || {
        let more = poll(100).await;
        received.set(received.get() + more);
        (received.get() == TASKS).then_some(())
    })
    .await
}
