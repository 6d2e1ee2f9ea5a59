//! Restores a backup, and looks at the idempotency keys of the requests that are sent again.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tidemill_sdk::{
    MessageJson as _,
    api::{ExecutionState, Message, StartExecutionRequest},
};
use tidemill_tests::{Api, Cluster, Reaction, within};

/// Each lookup has another answer. The requests after it use different parts of it.
const FILE: &str = r#"
{name: shop, baseUrl: "URL", networks: [127.0.0.0/8], idempotencyHeader: key}
---
name: pay
graph:
  nodes:
    - {id: wrap, componentId: transform, function: jsonata, fields: {expression: $}}
    - {id: lookup, componentId: http, function: request, connection: shop, fields: {path: /lookup}}
    - {id: same, componentId: http, function: request, connection: shop,
       fields: {method: POST, path: /same, body: "{% amount %}"}}
    - {id: other, componentId: http, function: request, connection: shop,
       fields: {method: POST, path: /other, body: "{% number %}"}}
    - {id: timed, componentId: http, function: request, connection: shop,
       fields: {method: POST, path: /timed, body: "{% $now() %}"}}
  edges:
    - {source: wrap, target: lookup}
    - {source: wrap, target: timed}
    - {source: lookup, target: same}
    - {source: lookup, target: other}
"#;

async fn pay(cluster: &Cluster) -> Result<()> {
    let request = StartExecutionRequest {
        flow: "pay".into(),
        message: Some(Message::from_json(&json!({}))),
        request_id: "order-1".into(),
        ..StartExecutionRequest::default()
    };
    let client = cluster.client().await?;
    let ran = client.run(request, Duration::from_secs(60)).await?;
    let execution = ran.execution.unwrap_or_default();
    ensure!(
        execution.state() == ExecutionState::Succeeded,
        "{execution:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn same_request_has_the_same_key_although_a_lookup_had_another_answer() -> Result<()> {
    let number = AtomicU32::new(0);
    let api = Api::start(move |_, _| {
        Reaction::ok(json!({ "amount": 5, "number": number.fetch_add(1, Relaxed) }))
    })
    .await?;
    let folder = tempfile::tempdir()?;
    let [file, place] =
        ["pay.yaml", "backups"].map(|name| folder.path().join(name).display().to_string());
    std::fs::write(&file, FILE.replace("URL", &api.url))?;
    let old = Cluster::builder(1).partitions(1).start().await?;
    old.cli()
        .run(&["apply", "-f", &file, "--start"])
        .await?
        .success()?;
    old.cli().json(&["backup", "create", &place]).await?;
    pay(&old).await?;
    drop(old);

    let mut new = Cluster::builder(1)
        .partitions(1)
        .name("restored")
        .prepare()?;
    let config = new.node(1).config.display().to_string();
    let restore = ["backup", "restore", &place, "--config", &config];
    new.cli().run(&restore).await?.success()?;
    new.restart(1).await?;
    pay(&new).await?;

    let received = api.received();
    for (path, is_same) in [("/same", true), ("/other", false), ("/timed", true)] {
        let requests = received.iter().filter(|request| request.path == path);
        let keys: Vec<_> = requests.map(|request| &request.headers["key"]).collect();
        ensure!(keys.len() == 2, "{path}: {keys:?}");
        ensure!((keys[0] == keys[1]) == is_same, "{path}: {keys:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_with_other_keys_is_restored_only_after_a_decision() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let old = Cluster::builder(1).partitions(1).start().await?;
    old.cli().json(&["backup", "create", &place]).await?;
    drop(old);
    let manifest = std::fs::read_dir(folder.path().join("backups"))?.next();
    let manifest = manifest.context("a manifest")??.path();
    let text = std::fs::read_to_string(&manifest)?;
    let mut backup: Value = serde_json::from_str(text.lines().next().context("a line")?)?;
    backup["level"] = json!(19);
    let sum = data_encoding::HEXLOWER.encode(&Sha256::digest(backup.to_string()));
    std::fs::write(manifest, format!("{backup}\nsha256 {sum}\n"))?;
    check_that_a_decision_is_needed(&place).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_whose_keys_one_api_has_forgotten_is_restored_only_after_a_decision() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [file, place] =
        ["shop.yaml", "backups"].map(|name| folder.path().join(name).display().to_string());
    let shop = "{name: shop, baseUrl: 'https://shop.example', idempotencyHeader: key, idempotencyTime: 1ms}";
    std::fs::write(&file, shop)?;
    let old = Cluster::builder(1).partitions(1).start().await?;
    old.cli().run(&["apply", "-f", &file]).await?.success()?;
    old.cli().json(&["backup", "create", &place]).await?;
    drop(old);
    check_that_a_decision_is_needed(&place).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedules_that_a_restore_has_paused_are_a_problem_until_they_resume() -> Result<()> {
    const NIGHTLY: &str = "{name: nightly, cron: '0 3 * * *', graph: {nodes: [{id: a, componentId: c, function: f}], edges: []}}";
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let old = Cluster::builder(1).partitions(1).start().await?;
    old.client().await?.apply_and_start(NIGHTLY).await?;
    old.cli().json(&["backup", "create", &place]).await?;
    drop(old);
    let mut new = Cluster::builder(1)
        .partitions(1)
        .name("restored")
        .prepare()?;
    let config = new.node(1).config.display().to_string();
    let restore = [
        "backup",
        "restore",
        &place,
        "--config",
        &config,
        "--pause-schedules",
    ];
    new.cli().run(&restore).await?.success()?;
    new.restart(1).await?;
    let is_named = async || {
        let problems = new.status_of(1).await.ok()?.problems;
        Some(problems.iter().any(|problem| {
            problem
                .text
                .contains("(1 of the tenant default in the environment default)")
        }))
    };
    let patience = Duration::from_secs(60);
    within(patience, "the status names it", async || {
        is_named().await?.then_some(())
    })
    .await?;
    new.cli().json(&["schedule", "resume", "nightly"]).await?;
    within(patience, "the problem ends", async || {
        (!is_named().await?).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_warns_about_revoked_access_in_json_too() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let old = Cluster::builder(1).partitions(1).start().await?;
    old.cli().json(&["backup", "create", &place]).await?;
    drop(old);
    let new = Cluster::builder(1).partitions(1).prepare()?;
    let config = new.node(1).config.display().to_string();
    let restore = ["backup", "restore", &place, "--config", &config];
    let notes = new.cli().json(&restore).await?["notes"].to_string();
    for part in [
        "revoke them again",
        "agent remove",
        "code settings",
        "new items with an old idempotency key",
    ] {
        ensure!(notes.contains(part), "{notes}");
    }
    Ok(())
}

async fn check_that_a_decision_is_needed(place: &str) -> Result<()> {
    for decision in [
        &["--accept-duplicates"][..],
        &["--cancel-running", "--pause-schedules"],
    ] {
        let new = Cluster::builder(1).partitions(1).prepare()?;
        let config = new.node(1).config.display().to_string();
        let restore = ["backup", "restore", place, "--config", &config];
        let half = [&restore[..], &["--cancel-running"]].concat();
        let refused = new.cli().run(&half).await?;
        let error = &refused.stderr;
        ensure!(error.contains("add --accept-duplicates"), "{error}");
        // This needs an empty folder, so the refusal has left nothing behind.
        let decided = [&restore[..], decision].concat();
        new.cli().run(&decided).await?.success()?;
    }
    Ok(())
}
