//! One partition loses its majority. Workers must go on with the steps of the other one.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tidemill_sdk::api::{
    Completion, CompletionStatus, ComponentFunction, Hello, PollTasksRequest,
    StartExecutionRequest, StepError, WorkRequest, completion::Outcome,
    worker_service_client::WorkerServiceClient,
};
use tidemill_tests::{Cluster, until};
use tidemill_types::{FlowId, limits::COMPLETION_QUEUE_BYTES_MAX};
use tokio::time::timeout;

const MESSAGE_BYTES: usize = 1024 * 1024;

/// Starts an execution in a partition, and returns its task.
async fn task_in(cluster: &Cluster, partition: u16) -> Result<String> {
    let client = cluster.client().await?;
    for number in 0.. {
        let flow = format!("flow-{partition}-{number}");
        let graph = "{nodes: [{id: a, componentId: test, function: echo}], edges: []}";
        let applied = client
            .apply_and_start(&format!("name: {flow}\ngraph: {graph}"))
            .await?;
        if applied.id.parse::<FlowId>()?.partition().0 == partition {
            let start = StartExecutionRequest {
                flow,
                ..StartExecutionRequest::default()
            };
            client.start_execution(start).await?;
            break;
        }
    }
    let mut service = WorkerServiceClient::connect(cluster.node(1).endpoint()).await?;
    let poll = PollTasksRequest {
        hello: Some(hello()),
        max_tasks: 2,
        wait_ms: 30_000,
        ..PollTasksRequest::default()
    };
    let task = service.poll_tasks(poll).await?.into_inner().tasks.pop();
    Ok(task.context("a task")?.id)
}

fn hello() -> Hello {
    Hello {
        worker: "tester".into(),
        serves: vec![ComponentFunction {
            component: "test".into(),
            function: String::new(),
        }],
        lease_ms: 600_000,
        ..Hello::default()
    }
}

fn completion(task: &str, bytes: usize) -> WorkRequest {
    let error = StepError {
        code: "BROKEN".into(),
        message: "m".repeat(bytes),
        fatal: true,
        ..StepError::default()
    };
    WorkRequest {
        completions: vec![Completion {
            task_id: task.into(),
            outcome: Some(Outcome::Error(error)),
            ..Completion::default()
        }],
        ..WorkRequest::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_completions_for_a_partition_that_is_down_block_no_others() -> Result<()> {
    let mut cluster = Cluster::builder(5).partitions(2).start().await?;
    let replicas = ["cluster", "replicas", "3"];
    cluster.cli().run(&replicas).await?.success()?;
    let (stuck, healthy) = (task_in(&cluster, 1).await?, task_in(&cluster, 2).await?);
    let partitions = cluster.status_of(1).await?.partitions;
    let (first, second) = (&partitions[1].nodes, &partitions[2].nodes);
    for id in first.iter().filter(|id| !second.contains(id)) {
        cluster.node_mut(*id).kill()?;
    }
    until("the partition is down", async || {
        let problems = cluster.status_of(second[0]).await.ok()?.problems;
        problems
            .into_iter()
            .find(|problem| problem.name == "partition_down")
    })
    .await?;

    let mut requests = vec![WorkRequest {
        hello: Some(hello()),
        ..WorkRequest::default()
    }];
    let repeated = COMPLETION_QUEUE_BYTES_MAX / MESSAGE_BYTES;
    requests.extend(vec![completion(&stuck, MESSAGE_BYTES); repeated]);
    requests.push(completion(&healthy, 1));
    let mut service = WorkerServiceClient::connect(cluster.node(second[0]).endpoint()).await?;
    let mut stream = service
        .work(tokio_stream::iter(requests))
        .await?
        .into_inner();
    let answer = timeout(Duration::from_secs(60), stream.message()).await??;
    let result = answer.and_then(|mut answer| answer.results.pop());
    let result = result.context("a result")?;
    ensure!(
        result.task_id == healthy && result.status() == CompletionStatus::Accepted,
        "{result:?}"
    );
    Ok(())
}
