//! All calls that a node forwards to a leader share its connections. No client may use these up.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use serde_json::json;
use tidemill_sdk::api::{
    ExecutionState, GetExecutionRequest, ListExecutionsRequest, NumberedStart,
    StartExecutionRequest, StartExecutionsRequest, WatchExecutionRequest,
    execution_service_client::ExecutionServiceClient,
};
use tidemill_tests::{Cluster, until};
use tokio::time::timeout;
use tonic::transport::Endpoint;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

async fn led_by_first_node() -> Result<Cluster> {
    let cluster = Cluster::builder(3).partitions(1).start().await?;
    let transfer = ["cluster", "transfer", "--to", "1"];
    cluster.cli().run(&transfer).await?.success()?;
    Ok(cluster)
}

/// Watches an execution with waiting steps through a follower, on 50 connections, and reads nothing. Other calls must work.
async fn check_unread_watches(steps: u32, watches: usize) -> Result<()> {
    const CONNECTIONS: usize = 50;
    let cluster = led_by_first_node().await?;
    let (client, wait) = (cluster.client_of(2).await?, "w".repeat(60));
    let nodes = json!([
        { "id": "a", "componentId": "transform", "function": "jsonata",
          "fields": { "expression": format!("[1..{steps}]"), "items": true } },
        { "id": wait, "componentId": "wait", "function": "message", "waitFor": { "signal": "s".repeat(250) } },
    ]);
    let graph = json!({ "nodes": nodes, "edges": [{ "source": "a", "target": wait }] });
    client
        .apply_and_start(&json!({ "name": "wide", "graph": graph }).to_string())
        .await?;
    let start = StartExecutionRequest {
        flow: "wide".into(),
        ..StartExecutionRequest::default()
    };
    let execution_id = client.start_execution(start).await?.execution_id;
    let get = GetExecutionRequest {
        execution_id: execution_id.clone(),
        ..GetExecutionRequest::default()
    };
    let watch = WatchExecutionRequest {
        execution_id,
        from_revision: 0,
    };
    let follower = Endpoint::new(cluster.node(2).endpoint())?;
    let mut other = ExecutionServiceClient::new(follower.connect().await?);
    let mut unread = Vec::new();
    for _ in 0..CONNECTIONS {
        let slow = follower
            .clone()
            .initial_stream_window_size(1)
            .connect()
            .await?;
        let open = async |_| {
            ExecutionServiceClient::new(slow.clone())
                .watch_execution(watch.clone())
                .await
        };
        let opened = try_join_all((0..watches / CONNECTIONS).map(open));
        unread.push(timeout(ANSWER_TIMEOUT, opened).await??);
        timeout(ANSWER_TIMEOUT, other.get_execution(get.clone())).await??;
    }
    let mut changes = other.watch_execution(watch).await?.into_inner();
    let mut seen = 0;
    while seen <= steps as usize {
        let change = timeout(ANSWER_TIMEOUT, changes.message()).await??;
        seen += change.context("the watch has ended")?.steps.len();
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_watches_of_a_large_execution_delay_no_other_call() -> Result<()> {
    check_unread_watches(600, 200).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_waiting_calls_delay_no_other_call() -> Result<()> {
    check_unread_watches(2, 4_500).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_results_of_a_stream_of_starts_delay_no_other_call() -> Result<()> {
    const STARTS: u64 = 16;
    let cluster = led_by_first_node().await?;
    let leader = cluster.client_of(1).await?;
    let node = "{id: a, componentId: transform, function: jsonata, fields: {expression: '$pad(\"\", 900000)'}}";
    let flow = leader
        .apply_and_start(&format!("{{name: large, graph: {{nodes: [{node}]}}}}"))
        .await?;
    let start = StartExecutionRequest {
        flow: flow.id.clone(),
        wait_ms: 60_000,
        with_output: true,
        ..StartExecutionRequest::default()
    };
    let numbered = |number| NumberedStart {
        number,
        request: Some(start.clone()),
    };
    let follower = Endpoint::new(cluster.node(2).endpoint())?;
    let slow = follower
        .clone()
        .initial_stream_window_size(1)
        .connect()
        .await?;
    let mut slow = ExecutionServiceClient::new(slow);
    let mut unread = Vec::new();
    for _ in 0..3 {
        let starts = (1..=STARTS).map(numbered).collect();
        unread.push(
            slow.start_executions(tokio_stream::once(StartExecutionsRequest { starts }))
                .await?,
        );
    }
    let list = ListExecutionsRequest {
        flow: flow.id,
        ..ListExecutionsRequest::default()
    };
    until("all executions succeed", async || {
        let all = leader.send(list.clone()).await.ok()?.executions;
        let succeeded = all
            .iter()
            .filter(|one| one.state() == ExecutionState::Succeeded);
        (succeeded.count() == unread.len() * STARTS as usize).then_some(())
    })
    .await?;
    let mut other = ExecutionServiceClient::new(follower.connect().await?);
    timeout(ANSWER_TIMEOUT, other.start_execution(start)).await??;
    Ok(())
}
