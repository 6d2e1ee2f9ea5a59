//! Lets the disk of a leader hang, with a preloaded library. The other nodes must take over, and the node must say what is wrong.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use serde_json::json;
use tidemill_sdk::api::{ApplyResourceRequest, Connection, Resource, StartExecutionRequest};
use tidemill_tests::{
    Api, Cluster, Load, Node, Reaction,
    campaign::tools::{Switches, Tools},
    http::{Http, metrics},
    within,
};
use tokio::task::JoinSet;

const PATIENCE: Duration = Duration::from_secs(90);
/// After this number of starts, the files have rows that are in no cache.
const STARTS_THAT_FILL_FILES: usize = 500;
/// Number of runs at the same time. They are enough to give each worker some.
const RUNS: usize = 12;
/// Answers with the folder of its run, which is in the data directory of its node.
const SOURCE: &str = r#"
import os

def workflow(_request, settings):
    return {"status_code": 200, "headers": {"X-Folder": os.getcwd()}, "body": b"ok"}
"#;
const CALLING: &str = "
name: call
graph:
  nodes: [{id: call, componentId: http, function: request, connection: shop, fields: {path: /}}]
  edges: []
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_continues_while_the_disk_of_its_leader_hangs() -> Result<()> {
    continues(Hang::Syncs).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_continues_while_reads_of_its_leader_hang() -> Result<()> {
    continues(Hang::Reads).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_runs_no_code_while_its_disk_hangs() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let tools = Tools::build(folder.path())?;
    let disk = Switches::create(folder.path().join("1"))?;
    let mut cluster = start("[python]\nenabled = true", &tools, &disk).await?;
    let client = cluster.client().await?;
    client.apply_and_start(&document()).await?;
    // The node notices the hang only if it has something to write. `Load::finish` would reject the other flow's executions.
    let mut load = Load::start(&cluster, 2).await?;
    let (hanging, healthy) = (cluster.node(1), cluster.node(2));
    within(PATIENCE, "the node runs code", async || {
        runs_on(hanging, healthy).await.ok()?.then_some(())
    })
    .await?;

    disk.sync_delay(Duration::from_secs(3_600))?;
    within(PATIENCE, "the node withholds tasks", async || {
        let text = "gets no tasks until the disk works again";
        hanging.log_text().contains(text).then_some(())
    })
    .await?;
    let has_run = within(PATIENCE, "the other nodes run code", async || {
        runs_on(hanging, healthy).await.ok()
    });
    ensure!(!has_run.await?, "the node has run code");

    disk.sync_delay(Duration::ZERO)?;
    within(PATIENCE, "the node runs code again", async || {
        runs_on(hanging, healthy).await.ok()?.then_some(())
    })
    .await?;
    cluster.node_mut(1).await_ready().await?;
    // The journals of the nodes are equal only when nothing is written.
    load.stop_starts().await?;
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_sends_no_requests_while_its_disk_hangs() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let tools = Tools::build(folder.path())?;
    let disk = Switches::create(folder.path().join("1"))?;
    let cluster = start("", &tools, &disk).await?;
    let api = Api::start(|_, _| Reaction::Late(Duration::from_millis(200), json!({}))).await?;
    let connection = Connection {
        base_url: api.url.clone(),
        networks: vec!["127.0.0.0/8".into()],
        ..Connection::default()
    };
    let apply = ApplyResourceRequest {
        resource: Some(Resource {
            name: "shop".into(),
            spec: Some(connection.into()),
            ..Resource::default()
        }),
        ..ApplyResourceRequest::default()
    };
    let client = cluster.client_of(2).await?;
    client.send(apply).await?;
    client.apply_and_start(CALLING).await?;
    // The node notices the hang only if it has something to write.
    let mut load = Load::start(&cluster, 2).await?;
    let hanging = cluster.node(1);
    let attempts = async || {
        let metrics = metrics(&hanging.http).await?;
        anyhow::Ok(metrics.get("tidemill_http_step_total").copied())
    };
    let gets_steps = async || {
        let before = attempts().await?;
        let request = StartExecutionRequest {
            flow: "call".into(),
            ..StartExecutionRequest::default()
        };
        let runs = try_join_all((0..RUNS).map(|_| client.run(request.clone(), PATIENCE))).await?;
        ensure!(runs.iter().all(|run| run.ended), "{runs:?}");
        anyhow::Ok(attempts().await?.unwrap_or_default() > before.unwrap_or_default())
    };
    within(PATIENCE, "the node gets steps", async || {
        gets_steps().await.ok()?.then_some(())
    })
    .await?;

    disk.sync_delay(Duration::from_secs(3_600))?;
    within(PATIENCE, "the node asks for no steps", async || {
        let text = "because the disk of this one hangs";
        hanging.log_text().contains(text).then_some(())
    })
    .await?;
    load.acknowledged_since(Instant::now()).await?;
    let has_got = within(PATIENCE, "the other nodes get steps", async || {
        gets_steps().await.ok()
    });
    ensure!(!has_got.await?, "the node has got a step");

    disk.sync_delay(Duration::ZERO)?;
    within(PATIENCE, "the node gets steps again", async || {
        gets_steps().await.ok()?.then_some(())
    })
    .await?;
    load.stop_starts().await
}

/// Starts three nodes. `disk` controls the disk of node 1.
async fn start(settings: &str, tools: &Tools, disk: &Switches) -> Result<Cluster> {
    let mut cluster = Cluster::builder(3).settings(settings).prepare()?;
    cluster.node_mut(1).preload(tools, disk);
    for node in &mut cluster.nodes {
        node.launch()?;
    }
    for node in &mut cluster.nodes {
        node.await_ready().await?;
    }
    Ok(cluster)
}

fn document() -> String {
    let fields = json!({ "file": "folder.py", "source": SOURCE });
    let answer = r#"{"status": $metadata.status, "headers": $headers}"#;
    let document = json!({
        "name": "folder",
        "trigger": { "webhook": { "reply": "wait", "timeout": "65s" } },
        "graph": {
            "nodes": [
                { "id": "python", "componentId": "python", "function": "workflow", "fields": fields },
                { "id": "respond", "componentId": "respond", "function": "reply",
                  "fields": { "expression": answer } },
            ],
            "edges": [{ "source": "python", "target": "respond" }],
        },
    });
    document.to_string()
}

/// Calls the code [`RUNS`] times through `gateway`. Returns whether `node` has run it at least once.
async fn runs_on(node: &Node, gateway: &Node) -> Result<bool> {
    let (http, headers) = (Http::default(), [("content-type", "application/json")]);
    let calls = (0..RUNS).map(|_| http.send(&gateway.http, "POST /hook/folder", &headers, b"{}"));
    // Our HTTP client returns headers in lower case.
    let data_dir = node.data_dir.canonicalize()?.display().to_string();
    let (data_dir, mut has_run) = (data_dir.to_ascii_lowercase(), false);
    for answer in try_join_all(calls).await? {
        let folder = answer.header("x-folder").context("no header")?;
        has_run |= folder.starts_with(&data_dir);
    }
    Ok(has_run)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Hang {
    Syncs,
    Reads,
}

async fn continues(hang: Hang) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let tools = Tools::build(folder.path())?;
    let mut builder = Cluster::builder(3);
    if hang == Hang::Reads {
        // Each snapshot flushes the rows to files.
        builder = builder.settings("[raft]\nsnapshot_entries = 100\n");
    }
    let mut cluster = builder.prepare()?;
    let mut disks = Vec::new();
    for node in &mut cluster.nodes {
        let switches = Switches::create(folder.path().join(node.id.to_string()))?;
        node.preload(&tools, &switches);
        node.launch()?;
        disks.push(switches);
    }
    for node in &mut cluster.nodes {
        node.await_ready().await?;
    }
    let load = Load::start(&cluster, 2).await?;
    load.goes_on().await?;
    while hang == Hang::Reads && load.acknowledged() < STARTS_THAT_FILL_FILES {
        load.goes_on().await?;
    }
    let leader = cluster.leader_of(load.home()).await?;
    let disk = &disks[usize::try_from(leader)? - 1];
    let mut readers = JoinSet::new();
    match hang {
        Hang::Syncs => disk.sync_delay(Duration::from_secs(3_600))?,
        Hang::Reads => {
            let (client, started) = (cluster.client().await?, load.started());
            disk.hang_reads(true)?;
            // The load alone may find all its rows in memory.
            readers.spawn(async move {
                for execution in started.into_values() {
                    let _ = client.wait(&execution, PATIENCE).await;
                }
            });
        }
    }

    within(PATIENCE, "the node reports its disk", async || {
        // Requests read on the threads of the gateway, so hanging reads can keep the node from answering.
        if hang == Hang::Reads {
            let log = cluster.node(leader).log_text();
            return log.contains("a read has not ended").then_some(());
        }
        let problems = cluster.status_of(leader).await.ok()?.problems;
        let mut problems = problems.iter();
        problems
            .any(|problem| problem.name == "disk_hangs" && problem.not_ready)
            .then_some(())
    })
    .await?;
    within(PATIENCE, "other nodes lead everything", async || {
        let partitions = cluster.status_of(leader % 3 + 1).await.ok()?.partitions;
        let mut leaders = partitions.iter().map(|partition| partition.leader);
        leaders.all(|id| id != 0 && id != leader).then_some(())
    })
    .await?;
    load.acknowledged_since(Instant::now()).await?;

    readers.abort_all();
    disk.hang_reads(false)?;
    disk.sync_delay(Duration::ZERO)?;
    cluster.node_mut(leader).await_ready().await?;
    load.finish(&cluster).await?;
    Ok(())
}
