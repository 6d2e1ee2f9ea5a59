//! Sends more starts than a node can accept. The node must reject the excess as overloaded, with a retry delay. A
//! rejected start must have no effect, and an acknowledged start must not be lost. The node's memory must stay bounded.
//! `make overload` also measures times, which this test does not check.
//!
//! The test makes the node's fsync slow with the preloaded library of the fault campaign, so that any machine can send
//! enough load. This needs a C compiler.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tidemill_checker::{Recorder, history::Event};
use tidemill_tests::{
    Cluster,
    campaign::{
        settle,
        tools::{Switches, Tools},
    },
    http,
    overload::{Callers, MEMORY_MIB_MAX, memory_mib},
    until,
};

/// Additional duration of each fsync. It makes commits so slow that starts have to wait in the queue.
const SYNC_DELAY: Duration = Duration::from_millis(300);
/// Number of clients that start executions with separate calls. The node admits 2,048 starts at a time and immediately
/// rejects the others.
const CALLERS: usize = 3_000;
/// Number of clients that start executions in streams. These starts reach the partition's queue, which has room for at
/// most 1,536 commands of one flow.
const STREAMING: usize = 4_000;
/// Detects a start that never gets a response. A slow response is no failure here: on a busy machine, thousands of callers
/// wait for the processor.
const CALL_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const HOOKS: usize = 500;
const FLOW: &str =
    "name: plain\ngraph: {nodes: [{id: a, componentId: log, function: write}], edges: []}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overloaded_node_loses_no_acknowledged_start() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let tools = Tools::build(folder.path())?;
    let switches = Switches::create(folder.path().join("switches"))?;
    let cluster = Cluster::builder(1)
        .variable("LD_PRELOAD", &tools.faults.display().to_string())
        .variable("TM_FAULTS", &switches.path().display().to_string())
        .start()
        .await?;
    let client = cluster.client_of(1).await?;
    let flow = client.apply_and_start(FLOW).await?.id;
    let node = cluster.node(1);

    let history = folder.path().join("history.jsonl");
    let recorder = Arc::new(Recorder::create(&history, &json!({}))?);
    let endpoint = node.endpoint();
    let new_callers = |prefix: &str| {
        let callers = Callers::new(&endpoint, &flow, prefix)?.call_timeout(CALL_TIMEOUT);
        anyhow::Ok(callers.recording(Arc::clone(&recorder)))
    };
    let callers = new_callers("c")?;
    let streaming = new_callers("s")?.streaming();
    switches.sync_delay(SYNC_DELAY)?;
    let address = node.http.clone();
    let path = format!("POST /hook/{flow}");
    let hooks = tokio::spawn(async move {
        // The starts fill the queue, so the node must reject some webhook requests too.
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..HOOKS {
            let (address, path) = (address.clone(), path.clone());
            calls.spawn(async move {
                let headers = [("Content-Type", "application/json")];
                http::send(&address, &path, &headers, b"{}").await
            });
            tokio::time::sleep(Duration::from_millis(4)).await;
        }
        calls.join_all().await
    });
    let length = Duration::from_secs(3);
    let (calls, streams) = tokio::join!(
        callers.closed_loop(CALLERS, length),
        streaming.closed_loop(STREAMING, length)
    );
    let hooks = hooks.await?;
    let (_, memory) = memory_mib(node.pid().context("the node is not running")?)?;
    switches.sync_delay(Duration::ZERO)?;

    let acknowledged = calls.ok_us.len() + streams.ok_us.len();
    for (what, run) in [("calls", calls), ("streams", streams)] {
        println!(
            "{what}: {} sent, {} acknowledged, {} rejected",
            run.sent,
            run.ok_us.len(),
            run.shed_us.len(),
        );
        ensure!(!run.ok_us.is_empty(), "{what}: nothing was acknowledged");
        ensure!(
            !run.shed_us.is_empty(),
            "{what}: nothing was rejected as overloaded: {:?}",
            run.other
        );
        ensure!(
            run.without_hint == 0,
            "{what}: {} were rejected without a retry delay",
            run.without_hint
        );
        ensure!(
            run.other.is_empty(),
            "{what}: other errors: {:?}",
            run.other
        );
    }
    let metrics = http::metrics(&node.http).await?;
    let name = "tidemill_actor_commands_shed_total{reason=\"queue\"}";
    let rejected = metrics.get(name).copied().unwrap_or_default();
    ensure!(rejected > 0.0, "the queue rejected nothing: {metrics:?}");
    println!("memory: {memory} MiB at most");
    ensure!(memory < MEMORY_MIB_MAX, "{memory} MiB");
    let mut rejected = 0;
    let mut accepted = Vec::new();
    for answer in hooks {
        let answer = answer?;
        match answer.status {
            200 => {
                let id = answer.json()["data"]["executionId"]
                    .as_str()
                    .map(str::to_owned);
                accepted.push(id.context("an id")?);
            }
            429 => {
                let seconds = answer
                    .header("retry-after")
                    .and_then(|text| text.parse().ok());
                ensure!(
                    seconds.is_some_and(|seconds: u64| seconds > 0),
                    "{answer:?}"
                );
                rejected += 1;
            }
            _ => ensure!(false, "{answer:?}"),
        }
    }
    println!("webhooks: {} accepted, {rejected} rejected", accepted.len());
    ensure!(rejected > 0, "no webhook request was rejected");

    until("the node accepts starts again", async || {
        let one = callers.closed_loop(1, Duration::ZERO).await;
        (one.ok_us.len() == 1).then_some(())
    })
    .await?;
    let flows = [flow];
    settle::all_ended(&client, &flows).await?;
    settle::read_finals(&client, &flows, &recorder).await?;
    recorder.write(Event::Healed);
    recorder.flush()?;
    let journal = settle::export(&client, folder.path()).await?;
    let verdict = tidemill_checker::check([history, journal])?;
    // The history does not contain the webhook requests, so the checker reports each of their executions as a violation
    // of the rule `Invented`.
    let invented = verdict
        .violations
        .iter()
        .filter(|v| v.rule == tidemill_checker::Rule::Invented);
    ensure!(invented.count() == accepted.len().min(20), "{verdict}");
    let broken: u64 = verdict.by_rule.values().sum();
    ensure!(broken == accepted.len() as u64, "{verdict}");
    ensure!(
        verdict.counts.starts_ok as usize > acknowledged,
        "{verdict}"
    );
    Ok(())
}
