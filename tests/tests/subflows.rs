//! Flows that call other flows, on real nodes: docs/subflows.md.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tidemill_tests::{Cli, Cluster, http, until, workspace::root};
use tidemill_types::FlowId;

async fn apply(cli: &Cli, text: &str, more: &[&str]) -> Result<()> {
    let args = [&["apply", "-f", "-", "--start"], more].concat();
    cli.run_with_input(&args, text).await?.success()?;
    Ok(())
}

async fn home_of(cli: &Cli, flow: &str) -> Result<u32> {
    let flow = cli.json(&["flow", "get", flow]).await?;
    let id: FlowId = flow["id"].as_str().context("an id")?.parse()?;
    Ok(id.partition().0.into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn example_of_the_guide_calls_the_flow_of_its_own_environment() -> Result<()> {
    let guide = std::fs::read_to_string(root().join("docs/subflows.md"))?;
    let example = guide.split("```").nth(1).context("an example")?;
    let example = example.trim_start_matches("yaml");
    let cluster = Cluster::start(1).await?;
    let cli = cluster.cli();
    apply(&cli, example, &[]).await?;
    apply(&cli, "{name: staging, environment: {}}", &[]).await?;
    let changed = example.replace("Hello", "Hi");
    apply(&cli, &changed, &["--environment", "staging"]).await?;
    let data = r#"{"customers": [{"name": "Ada"}, {"name": "Bob"}]}"#;
    for (flow, expected) in [
        ("sync-customers", json!(["Hello Ada", "Hello Bob"])),
        ("sync-customers@staging", json!(["Hi Ada", "Hi Bob"])),
    ] {
        let start = ["execution", "start", flow, "--data", data, "--wait"];
        assert_eq!(cli.json(&start).await?["output"][0]["data"], expected);
    }
    let (status, _) = http::get(&cluster.node(1).http, "/hook/sync-customer").await?;
    assert_eq!(status, 404);
    Ok(())
}

const ITEMS: usize = 120;

/// Starts a loop over `ITEMS` numbers. Returns its execution, and the partitions of the calling and the called flow.
async fn start_loop(cli: &Cli) -> Result<(String, [u32; 2])> {
    let parent = |child: &str| {
        format!(
            "{{name: parent, graph: {{nodes: [{{id: all, componentId: subflow, function: run, concurrency: 10,
              fields: {{flow: {child}, each: '{{% $ %}}', output: '{{% $response.body %}}'}}}}]}}}}"
        )
    };
    apply(cli, &parent("none"), &[]).await?;
    let mut homes = [home_of(cli, "parent").await?; 2];
    let mut child = "child".to_owned();
    while homes[0] == homes[1] {
        child.push('x');
        let node = "{id: rest, componentId: wait, function: delay, fields: {duration: 300ms}}";
        apply(
            cli,
            &format!("{{name: {child}, graph: {{nodes: [{node}]}}}}"),
            &[],
        )
        .await?;
        homes[1] = home_of(cli, &child).await?;
    }
    apply(cli, &parent(&child), &[]).await?;
    let items = json!((0..ITEMS).collect::<Vec<_>>());
    let started = cli
        .json(&["execution", "start", "parent", "--data", &items.to_string()])
        .await?;
    Ok((
        started["execution_id"]
            .as_str()
            .context("an id")?
            .to_owned(),
        homes,
    ))
}

/// Returns the step of a loop as soon as this number of calls has succeeded.
async fn step_after(cli: &Cli, id: &str, succeeded: usize) -> Result<Value> {
    until("calls succeed", async || {
        let steps = cli
            .run(&["execution", "steps", id, "--messages", "--output", "json"])
            .await
            .ok()?;
        let step = steps.document().ok()?[0].take();
        (step["calls"]["succeeded"].as_u64()? >= succeeded as u64).then_some(step)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_item_runs_once_when_the_leaders_of_both_flows_are_killed() -> Result<()> {
    let mut cluster = Cluster::builder(3).partitions(4).start().await?;
    let cli = cluster.cli();
    let (id, homes) = start_loop(&cli).await?;
    for (home, succeeded) in homes.into_iter().zip([10, 50]) {
        step_after(&cli, &id, succeeded).await?;
        let leader = cluster.leader_of(home).await?;
        cluster.node_mut(leader).kill()?;
        cluster.restart(leader).await?;
    }
    assert_eq!(
        step_after(&cli, &id, ITEMS).await?["output"][0]["data"],
        json!(Vec::from_iter(0..ITEMS))
    );
    let journals = cluster.verified_journal().await?;
    let records = journals[homes[1] as usize].records.iter();
    assert_eq!(
        records
            .filter(|record| record.kind == "execution.started")
            .count(),
        ITEMS
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signals_of_the_guide_arrive_from_a_flow_by_rest_and_by_command() -> Result<()> {
    let guide = std::fs::read_to_string(root().join("docs/approvals.md"))?;
    let example = guide.split("```").nth(3).context("an example")?;
    let cluster = Cluster::start(1).await?;
    let cli = cluster.cli();
    apply(&cli, example.trim_start_matches("yaml"), &[]).await?;
    let payment = r#"{"reference": 1}"#;
    cli.json(&["execution", "start", "bank", "--data", payment, "--wait"])
        .await?;
    let json = [("content-type", "application/json")];
    let sent = http::send(
        &cluster.node(1).http,
        "POST /v1/signals/orders/paid?key=2",
        &json,
        b"2",
    )
    .await?;
    assert_eq!(sent.json()["delivered"], false);
    cli.json(&[
        "signal", "send", "orders", "paid", "--key", "3", "--data", "3",
    ])
    .await?;
    for (order, expected) in [(1, json!({ "reference": 1 })), (2, json!(2)), (3, json!(3))] {
        let data = json!({ "order": order }).to_string();
        let ended = cli
            .json(&["execution", "start", "orders", "--data", &data, "--wait"])
            .await?;
        assert_eq!(ended["output"][0]["data"], expected);
    }
    cli.json(&["signal", "send", "orders", "paid", "--key", "4"])
        .await?;
    for expected in [1, 0] {
        let dropped = cli.json(&["signal", "drop", "orders"]).await?;
        assert_eq!(dropped["dropped"], expected);
    }
    cluster.verified_journal().await?;
    Ok(())
}

/// Replaces one partition of the backup `newer` with that of `older`.
fn mix(place: &Path, [older, newer]: [&str; 2], partition: u32) -> Result<()> {
    let path = |name: &str| place.join(format!("backups/{name}.json"));
    let partitions = |name: &str| -> Result<Value> {
        Ok(serde_json::from_str(
            fs::read_to_string(path(name))?
                .lines()
                .next()
                .unwrap_or_default(),
        )?)
    };
    let mut mixed = partitions(newer)?;
    let mut all = mixed["partitions"].as_array().into_iter().flatten();
    let at = all
        .position(|copy| copy["partition"] == partition)
        .context("the partition")?;
    mixed["partitions"][at] = partitions(older)?["partitions"][at].take();
    assert_eq!(mixed["partitions"][at]["partition"], partition);
    let text = mixed.to_string();
    let sum = HEXLOWER.encode(&Sha256::digest(&text));
    fs::write(path(newer), format!("{text}\nsha256 {sum}\n"))?;
    let [from, to] = [older, newer].map(|name| place.join(format!("files/{name}/{partition}")));
    fs::remove_dir_all(&to)?;
    Ok(fs::rename(from, to)?)
}

/// The partitions of a real backup differ by moments. Here they differ by many calls.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loop_gets_all_results_after_a_restore_with_an_older_caller_or_an_older_called_flow()
-> Result<()> {
    for older in 0..2 {
        let folder = tempfile::tempdir()?;
        let place = folder.path().display().to_string();
        let old = Cluster::builder(1).partitions(2).start().await?;
        let cli = old.cli();
        let (id, homes) = start_loop(&cli).await?;
        let mut names = Vec::new();
        for succeeded in [10, 70] {
            step_after(&cli, &id, succeeded).await?;
            let backup = cli.json(&["backup", "create", &place]).await?;
            names.push(backup["backup"].as_str().context("a name")?.to_owned());
        }
        drop(old);
        mix(folder.path(), [&names[0], &names[1]], homes[older])?;

        let mut new = Cluster::builder(1)
            .partitions(2)
            .name("restored")
            .prepare()?;
        let config = new.node(1).config.display().to_string();
        new.cli()
            .run(&["backup", "restore", &place, "--config", &config])
            .await?
            .success()?;
        new.restart(1).await?;
        let step = step_after(&new.cli(), &id, ITEMS).await?;
        assert_eq!(step["output"][0]["data"], json!(Vec::from_iter(0..ITEMS)));
        new.verified_journal().await?;
    }
    Ok(())
}
