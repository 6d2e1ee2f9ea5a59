//! Makes a backup from the data directories that are left after the loss of a majority, like an operator does.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use serde_json::json;
use tidemill_tests::{Cluster, Load, damage, until};

/// Returns the names and the lengths of the files of a node's log.
fn files_of(data_dir: &str) -> Result<BTreeMap<OsString, u64>> {
    let files = fs::read_dir(format!("{data_dir}/log"))?.flatten();
    let files = files.map(|file| Ok((file.file_name(), file.metadata()?.len())));
    files.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_nodes_give_a_backup_with_everything_that_was_acknowledged() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().join("backups").display().to_string();
    let mut old = Cluster::start(3).await?;
    let cli = old.cli();
    let [one, two] = [1, 2].map(|id| old.node(id).data_dir.display().to_string());
    let rescue = ["backup", "rescue", &place, "--from", &one, "--from", &two];
    let refused = cli.run(&rescue).await?;
    ensure!(refused.success().is_err(), "the nodes still run");

    // Node 1 falls behind, and node 2 then has all that is acknowledged, mostly in its log.
    let load = Load::start(&old, 4).await?;
    load.goes_on().await?;
    old.node_mut(1).kill()?;
    load.acknowledged_since(Instant::now()).await?;
    load.goes_on().await?;
    for id in [2, 3] {
        old.node_mut(id).kill()?;
    }
    let acknowledged = load.started();
    let before = files_of(&two)?;
    let rescued = cli.json(&rescue).await?;
    ensure!(files_of(&two)? == before, "the last copy has changed");
    ensure!(rescued["partitions"][1]["node_id"] == 2, "{rescued}");
    let again = cli.json(&rescue).await?;
    ensure!(
        again["backup"] != rescued["backup"],
        "a backup was replaced"
    );
    cli.run(&["backup", "drill", &place]).await?.success()?;

    let mut new = Cluster::builder(1).partitions(2).prepare()?;
    let config = new.node(1).config.display().to_string();
    let restore = ["backup", "restore", &place, "--config", &config];
    let restore = [&restore[..], &["--old-cluster-ended"]].concat();
    new.cli().run(&restore).await?.success()?;
    new.restart(1).await?;
    new.node(1).logs("compared with the catalog").await?;
    // The load repeats the request ids of the first one, and checks that each execution ends once.
    let repeating = Load::start(&new, 4).await?;
    let again = until("all old starts are repeated", async || {
        let started = repeating.started();
        let mut requests = acknowledged.keys();
        requests
            .all(|id| started.contains_key(id))
            .then_some(started)
    })
    .await?;
    for (request, execution) in &acknowledged {
        ensure!(again[request] == *execution, "{request} was lost");
    }
    repeating.finish(&new).await?;
    drop(new);

    // The old nodes can still go on, if the others return after all.
    for id in [1, 2, 3] {
        old.node_mut(id).launch()?;
    }
    for id in [1, 2, 3] {
        old.node_mut(id).await_ready().await?;
    }
    load.finish(&old).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flows_follow_a_catalog_that_is_older_than_their_partitions() -> Result<()> {
    let flow = |name: &str, answer: u32| {
        let node = format!(
            "{{id: a, componentId: transform, function: jsonata, fields: {{expression: '{answer}'}}}}"
        );
        format!("{{name: {name}, graph: {{nodes: [{node}]}}}}")
    };
    let folder = tempfile::tempdir()?;
    let [place, early] = ["backups", "early"].map(|name| folder.path().join(name));
    let mut old = Cluster::start(1).await?;
    let (cli, data) = (old.cli(), old.node(1).data_dir.clone());
    for name in ["replaced", "stopped", "deleted"] {
        old.client().await?.apply_and_start(&flow(name, 1)).await?;
    }
    old.node_mut(1).kill()?;
    damage::copy_folder(&data, &early)?;
    old.restart(1).await?;
    let client = old.client().await?;
    client.apply_and_start(&flow("replaced", 2)).await?;
    for name in ["stopped", "deleted"] {
        cli.json(&["flow", "stop", name]).await?;
    }
    cli.json(&["flow", "delete", "deleted"]).await?;
    old.node_mut(1).kill()?;
    // Only the early copy has the catalog.
    fs::create_dir_all(data.join("replicas"))?;
    let left = r#"{"generation":0,"is_deleted":true}"#;
    fs::write(data.join("replicas/0"), left)?;
    let [place, early, data] = [place, early, data].map(|path| path.display().to_string());
    let rescue = [
        "backup", "rescue", &place, "--from", &early, "--from", &data,
    ];
    let rescued = cli.json(&rescue).await?;
    let listed = cli.json(&["backup", "list", &place]).await?;
    let times = rescued["partitions"].as_array().into_iter().flatten();
    let newest = times.filter_map(|copy| copy["changed_at"].as_str()).max();
    ensure!(listed[0]["taken_at"].as_str() < newest, "{listed}");

    let mut new = Cluster::builder(1).prepare()?;
    let (cli, config) = (new.cli(), new.node(1).config.display().to_string());
    let restore = ["backup", "restore", &place, "--config", &config];
    cli.json(&[&restore[..], &["--old-cluster-ended"]].concat())
        .await?;
    new.restart(1).await?;
    let client = new.client().await?;
    for name in ["replaced", "stopped"] {
        until("the version of the catalog runs", async || {
            let started = client.start(name, &json!({})).await.ok()?;
            let ended = client
                .wait(&started.execution_id, Duration::from_secs(30))
                .await
                .ok()?;
            (ended.execution?.flow_version == 1).then_some(())
        })
        .await?;
    }
    let taken = client.apply_and_start(&flow("replaced", 3)).await;
    ensure!(format!("{taken:?}").contains("same number"), "{taken:?}");
    until("version 3 starts", async || {
        client.apply_and_start(&flow("replaced", 4)).await.ok()
    })
    .await?;
    // The partition may not have heard of the deletion before the crash.
    cli.json(&["flow", "stop", "deleted"]).await?;
    cli.json(&["flow", "delete", "deleted"]).await?;
    client.apply_and_start(&flow("deleted", 1)).await?;
    Ok(())
}
