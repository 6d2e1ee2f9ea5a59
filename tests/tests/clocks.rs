//! Sets the wall clocks of real nodes wrong, with a preloaded library. The nodes must keep working and delete nothing.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tidemill_tests::{
    Cli, Cluster, ClusterBuilder,
    campaign::tools::{Switches, Tools},
    http, tidemill_binary, within,
};
use tidemill_types::FlowId;
use tokio::time::{Instant, timeout};

const HOUR_MS: i64 = 60 * 60 * 1_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// Maximum duration of an execution that waits for one second, on a busy machine. It takes longer if the node's time
/// stands still.
const PATIENCE: Duration = Duration::from_secs(60);

const NAP: &str = "name: nap\ngraph:\n  nodes: [{id: a, componentId: wait, function: delay, fields: {duration: 1s}}]\n  edges: []\n";

/// Starts a cluster. Returns a switch for the clock of each node.
async fn launch(nodes: ClusterBuilder) -> Result<(Cluster, Vec<Switches>, TempDir)> {
    let folder = tempfile::tempdir()?;
    let tools = Tools::build(folder.path())?;
    let mut cluster = nodes.prepare()?;
    let mut clocks = Vec::new();
    for node in &mut cluster.nodes {
        let switches = Switches::create(folder.path().join(node.id.to_string()))?;
        node.preload(&tools, &switches);
        node.launch()?;
        clocks.push(switches);
    }
    for node in &mut cluster.nodes {
        node.await_ready().await?;
    }
    Ok((cluster, clocks, folder))
}

/// Starts a cluster with the flow `nap`. Returns a switch for the clock of each node.
async fn start(nodes: usize) -> Result<(Cluster, Vec<Switches>, TempDir)> {
    let (cluster, clocks, folder) = launch(Cluster::builder(nodes)).await?;
    let cli = cluster.cli();
    let apply = ["flow", "apply", "-", "--publish", "--start"];
    cli.run_with_input(&apply, NAP).await?.success()?;
    Ok((cluster, clocks, folder))
}

/// Runs an execution that waits for one second, and returns its id.
async fn nap(cli: &Cli) -> Result<String> {
    let run = cli.json(&["execution", "start", "nap", "--wait"]);
    let ended = timeout(PATIENCE, run).await;
    let ended = ended.context("time stands still on the node")??;
    ensure!(ended["state"] == "succeeded", "{ended}");
    Ok(ended["id"].as_str().context("an id")?.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_keeps_working_and_deletes_nothing_when_its_clock_jumps() -> Result<()> {
    let (cluster, clocks, _folder) = start(1).await?;
    let cli = cluster.cli();
    let mut naps = vec![nap(&cli).await?];
    for wrong_ms in [HOUR_MS, 8 * DAY_MS, -HOUR_MS] {
        clocks[0].skew_ms(wrong_ms)?;
        naps.push(nap(&cli).await?);
        clocks[0].skew_ms(0)?;
        naps.push(nap(&cli).await?);
    }
    // The clock stays ahead until the node follows it. Then it is set right.
    clocks[0].skew_ms(50_000)?;
    let node = cluster.node(1);
    within(PATIENCE, "the node follows the jump", async || {
        node.log_text()
            .contains("the wall clock stays ahead")
            .then_some(())
    })
    .await?;
    naps.push(nap(&cli).await?);
    clocks[0].skew_ms(0)?;
    naps.push(nap(&cli).await?);
    for id in &naps {
        let kept = cli.json(&["execution", "get", id]).await?;
        ensure!(kept["state"] == "succeeded", "{kept}");
    }
    cluster.verified_journal().await?;
    Ok(())
}

/// A flow that runs every minute, also for minutes that it has missed.
const MINUTELY: &str = "name: minutely\ntrigger: {schedule: {every: 1m, catchUp: {policy: all, window: 1d}}}\ngraph:\n  nodes: [{id: a, componentId: log, function: write, fields: {message: tick}}]\n  edges: []\n";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clocks_that_were_far_ahead_leave_nothing_behind() -> Result<()> {
    for wrong_ms in [100 * DAY_MS, 3 * HOUR_MS] {
        leaves_nothing_behind(wrong_ms).await?;
    }
    Ok(())
}

async fn leaves_nothing_behind(wrong_ms: i64) -> Result<()> {
    let (cluster, clocks, _folder) = start(1).await?;
    let cli = cluster.cli();
    let apply = ["flow", "apply", "-", "--publish", "--start"];
    cli.run_with_input(&apply, MINUTELY).await?.success()?;
    clocks[0].skew_ms(wrong_ms)?;
    let wrong_since = Instant::now();
    within(PATIENCE, "the status names the jump", async || {
        let status = cli.json(&["cluster", "status"]).await.ok()?;
        let problems = status["problems"].to_string();
        problems.contains("jumped ahead by ").then_some(())
    })
    .await?;
    // Nobody else could serve the requests, so the node is still ready.
    let (status, body) = http::get(&cluster.node(1).http, "/ready").await?;
    ensure!(
        status == 200 && body.contains("wall clock has jumped"),
        "{status} {body}"
    );
    while wrong_since.elapsed() < Duration::from_secs(25) {
        nap(&cli).await?;
    }
    clocks[0].skew_ms(0)?;
    let last = nap(&cli).await?;
    let last = cli.json(&["execution", "get", &last]).await?;
    let journal = cluster.verified_journal().await?;
    let records = || journal.iter().flat_map(|chain| &chain.records);
    ensure!(records().all(|record| record.kind != "partition.clock_jumped"));
    let minutes = records().filter(|record| record.kind == "flow.executed");
    ensure!(minutes.count() <= 5, "only the real minutes are due");
    let first_us = records().map(|record| record.at_us).min();
    let last_us = records().map(|record| record.at_us).max();
    let span_us = last_us
        .zip(first_us)
        .map_or(0, |(last, first)| last - first);
    ensure!(span_us < HOUR_MS * 1_000, "{last}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_transfers_leadership_when_its_clock_is_wrong() -> Result<()> {
    let (cluster, clocks, _folder) = start(3).await?;
    let cli = cluster.cli();
    let wrong = cluster.leader_of(1).await?;
    let clock = &clocks[usize::try_from(wrong)? - 1];
    clock.skew_ms(DAY_MS)?;
    for partition in cluster.groups() {
        within(PATIENCE, "another node leads", async || {
            let leader = cluster.leader_of(partition).await.ok()?;
            (leader != wrong).then_some(())
        })
        .await?;
    }
    let address = &cluster.node(wrong).http;
    let (status, body) = http::get(address, "/ready").await?;
    ensure!(
        status == 503 && body.contains("wall clock"),
        "{status} {body}"
    );
    nap(&cli).await?;
    clock.skew_ms(0)?;
    within(PATIENCE, "the node is ready again", async || {
        matches!(http::get(address, "/ready").await, Ok((200, _))).then_some(())
    })
    .await?;
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn few_nodes_that_start_first_with_wrong_clocks_end_no_wait() -> Result<()> {
    let (mut cluster, clocks, _folder) = start(5).await?;
    let cli = cluster.cli();
    cli.run(&["cluster", "replicas", "3"]).await?.success()?;
    let long = NAP.replace("1s", "1d");
    let flow = cluster.client().await?.apply_and_start(&long).await?;
    let home = usize::from(flow.id.parse::<FlowId>()?.partition().0);
    let started = cli.json(&["execution", "start", "nap"]).await?;
    let first = cluster.status_of(1).await?.partitions[home].nodes[..2].to_vec();
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    for id in &first {
        clocks[usize::try_from(*id)? - 1].skew_ms(3 * DAY_MS)?;
        cluster.node_mut(*id).launch()?;
    }
    within(PATIENCE, "the two nodes elect a leader", async || {
        let partitions = cluster.status_of(first[0]).await.ok()?.partitions;
        (partitions.get(home)?.leader != 0).then_some(())
    })
    .await?;
    for id in (1..=5).filter(|id| !first.contains(id)) {
        cluster.node_mut(id).launch()?;
    }
    cluster.client().await?.apply_and_start(NAP).await?;
    nap(&cli).await?;
    let id = started["id"].as_str().context("an id")?;
    let waiting = cli.json(&["execution", "get", id]).await?;
    ensure!(waiting["state"] == "running", "{waiting}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_starts_ahead_of_the_only_other_one_lets_it_lead() -> Result<()> {
    let (mut cluster, clocks, _folder) = start(3).await?;
    for id in [2, 3] {
        cluster.node_mut(id).kill()?;
    }
    clocks[1].skew_ms(3 * DAY_MS)?;
    cluster.node_mut(2).launch()?;
    let address = &cluster.node(2).http;
    within(PATIENCE, "the node says why it waits", async || {
        let (_, body) = http::get(address, "/ready").await.ok()?;
        body.contains("leads nothing").then_some(())
    })
    .await?;
    for partition in cluster.groups() {
        within(PATIENCE, "the other node leads", async || {
            (cluster.leader_of(partition).await.ok()? == 1).then_some(())
        })
        .await?;
    }
    nap(&cluster.cli()).await?;
    clocks[1].skew_ms(0)?;
    within(PATIENCE, "the node is ready again", async || {
        matches!(http::get(address, "/ready").await, Ok((200, _))).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_restarts_after_all_clocks_have_jumped_ends_no_wait() -> Result<()> {
    let (mut cluster, clocks, _folder) = start(3).await?;
    let long = NAP.replace("1s", "1d");
    cluster.client().await?.apply_and_start(&long).await?;
    let cli = cluster.cli();
    let started = cli.json(&["execution", "start", "nap"]).await?;
    for clock in &clocks {
        clock.skew_ms(3 * DAY_MS)?;
    }
    cluster.node_mut(1).kill()?;
    cluster.node_mut(1).launch()?;
    let address = &cluster.node(1).http;
    within(PATIENCE, "the node says why it waits", async || {
        let (_, body) = http::get(address, "/ready").await.ok()?;
        // The node cannot know whether the jump was an error or a correction.
        let advice = "if all clocks show the true time, wait";
        (body.contains("leads nothing") && body.contains(advice)).then_some(())
    })
    .await?;
    for clock in &clocks {
        clock.skew_ms(0)?;
    }
    within(PATIENCE, "the node is ready again", async || {
        matches!(http::get(address, "/ready").await, Ok((200, _))).then_some(())
    })
    .await?;
    let id = started["id"].as_str().context("an id")?;
    let waiting = cli.json(&["execution", "get", id]).await?;
    ensure!(waiting["state"] == "running", "{waiting}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_expire_by_the_clocks_of_most_nodes() -> Result<()> {
    let nodes = Cluster::builder(3).settings("[access]\nrequired = true");
    let (cluster, clocks, _folder) = launch(nodes).await?;
    let config = cluster.node(1).config.display().to_string();
    let create = ["admin", "create", "ada", "--config", &config];
    let token = cluster.cli().run(&create).await?.success()?.stdout;
    let cli = Cli::new(tidemill_binary()?, vec![cluster.node(2).endpoint()]);
    let ask = async || {
        let mut command = cli.command(&["whoami"]);
        command.env("TIDEMILL_TOKEN", token.trim());
        command.output().await.ok()
    };
    // The token has expired by a clock that is this far ahead.
    let far_ms = 1_000 * DAY_MS;
    clocks[1].skew_ms(far_ms)?;
    within(PATIENCE, "the node that is ahead accepts it", async || {
        ask().await?.status.success().then_some(())
    })
    .await?;
    for (clock, wrong_ms) in clocks.iter().zip([far_ms, 0, far_ms]) {
        clock.skew_ms(wrong_ms)?;
    }
    within(PATIENCE, "the node that is behind rejects it", async || {
        let stderr = ask().await?.stderr;
        let is_expired = String::from_utf8_lossy(&stderr).contains("the token has expired");
        is_expired.then_some(())
    })
    .await
}
