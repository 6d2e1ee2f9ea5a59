//! A server runs components of the Open Integration Hub from a folder: docs/oih-components.md.

use std::{fs, path::Path, process::Stdio, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tidemill_tests::{Cluster, within};

/// Much longer than the test needs.
const PATIENCE: Duration = Duration::from_secs(120);
/// Prints its secret, emits after it has returned, and counts its runs in the snapshot.
const POLL: &str = "exports.process = function (msg, cfg, snapshot) {
    console.log('token', cfg.accessToken);
    const run = (snapshot.run ?? 0) + 1;
    setTimeout(() => { this.emit('data', {data: {run, size: cfg.accessToken.length}}); this.emit('snapshot', {run}); });
};";
const STORE: &str =
    "exports.process = async (msg, cfg) => ({data: {...msg.data, list: cfg.list}});";
const RESOURCES: &str = "name: crm
connection: {auth: {type: token, token: hidden-token}}
---
name: sync
graph:
  nodes:
    - {id: poll, componentId: crm-adapter, function: run, connection: crm}
    - {id: store, componentId: mail-adapter, function: run, fields: {list: news}}
  edges: [{source: poll, target: store}]
";

/// Counts the processes that run components from this folder.
fn runners(folder: &Path) -> usize {
    let folder = folder.to_string_lossy();
    let entries = fs::read_dir("/proc").expect("Linux has it").flatten();
    let lines = entries.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    let lines = lines.map(|line| String::from_utf8_lossy(&line).into_owned());
    lines
        .filter(|line| line.contains("runner.cjs") && line.contains(&*folder))
        .count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn development_server_starts_components_for_a_flow_and_none_survives_it() -> Result<()> {
    let place = tempfile::tempdir()?;
    let folder = place.path().join("components");
    for (name, source) in [("crm-adapter", POLL), ("mail-adapter", STORE)] {
        let description = json!({ "actions": { "run": { "main": "./run.js" } } });
        fs::create_dir_all(folder.join(name))?;
        fs::write(
            folder.join(name).join("component.json"),
            description.to_string(),
        )?;
        fs::write(folder.join(name).join("run.js"), source)?;
    }
    // Only for its free ports.
    let cluster = Cluster::builder(1).prepare()?;
    let (node, cli) = (cluster.node(1), cluster.cli());

    let (crm, cache) = (folder.join("crm-adapter"), place.path().join("cache"));
    let (crm, cache) = (crm.to_string_lossy(), cache.to_string_lossy());
    let input = json!({ "fields": { "accessToken": "t" }, "state": { "run": 4 } }).to_string();
    let once = ["worker", "node", &crm, "--try", "run", "--folder", &cache];
    let tried = cli.run_with_input(&once, &input).await?.success()?;
    let messages = json!([{ "data": { "run": 5, "size": 1 }, "metadata": {} }]);
    let expected =
        json!({ "messages": messages, "state": { "run": 5 }, "error": null, "log": "token t\n" });
    assert_eq!(tried.document()?, expected);

    let mut dev = cli.command(&[
        "dev", "--grpc", &node.grpc, "--http", &node.http, "--peer", &node.peer,
    ]);
    dev.arg("--data-dir")
        .arg(&node.data_dir)
        .arg("--components")
        .arg(&folder);
    dev.env("TIDEMILL_PYTHON_ENABLED", "false")
        .kill_on_drop(true);
    let server = dev.stdout(Stdio::null()).stderr(Stdio::inherit()).spawn()?;
    within(PATIENCE, "the worker connects", async || {
        let workers = cli.json(&["worker", "list"]).await.ok()?;
        // Production has a session of its own, whose credits tests cannot use up.
        let workers = workers.to_string();
        (workers.contains("mail-adapter") && workers.contains("-production (Node")).then_some(())
    })
    .await?;
    assert_eq!(runners(&folder), 0);
    cli.run_with_input(&["apply", "-f", "-", "--start"], RESOURCES)
        .await?
        .success()?;
    for run in [1, 2] {
        let ended = cli
            .json(&["execution", "start", "sync", "--wait", "--timeout", "2m"])
            .await?;
        assert_eq!(
            ended["output"][0]["data"],
            json!({ "run": run, "size": 12, "list": "news" }),
            "{ended}"
        );
        let id = ended["id"].as_str().context("an id")?;
        let steps = cli
            .json(&["execution", "steps", id, "--messages"])
            .await?
            .to_string();
        ensure!(
            steps.contains("token ***") && !steps.contains("hidden"),
            "{steps}"
        );
    }

    assert_ne!(runners(&folder), 0);
    let id = server.id().context("it runs")?;
    kill_process(
        Pid::from_raw(id.try_into()?).context("an id")?,
        Signal::KILL,
    )?;
    within(PATIENCE, "the components end", async || {
        (runners(&folder) == 0).then_some(())
    })
    .await
}
