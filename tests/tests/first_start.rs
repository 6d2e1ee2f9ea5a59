//! How clusters begin, and how they come back: without their disks, at new addresses, and beside another cluster with the
//! same name.

use std::fs;

use anyhow::{Result, ensure};
use tidemill_sdk::api::ClusterProblem;
use tidemill_test_servers::free_address;
use tidemill_tests::{Cluster, http, until};

const FLOW: &str =
    "name: kept\ngraph: {nodes: [{id: a, componentId: nobody, function: f}], edges: []}";
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

/// Waits until `/ready` of a node gives this reason.
async fn not_ready_because(cluster: &Cluster, id: u64, text: &str) -> Result<()> {
    let what = format!("node {id} says {text:?}");
    until(&what, async || {
        let (code, body) = http::get(&cluster.node(id).http, "/ready").await.ok()?;
        (code == 503 && body.contains(text)).then_some(())
    })
    .await
}

async fn stop_all(cluster: &mut Cluster) -> Result<()> {
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    Ok(())
}

async fn start_all(cluster: &mut Cluster) -> Result<()> {
    for node in &mut cluster.nodes {
        node.launch()?;
    }
    for node in &mut cluster.nodes {
        node.await_ready().await?;
    }
    Ok(())
}

/// Changes the configuration of a node.
fn edit(cluster: &Cluster, id: u64, change: impl Fn(&str) -> String) -> Result<()> {
    let file = &cluster.node(id).config;
    Ok(fs::write(file, change(&fs::read_to_string(file)?))?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_their_disks_create_no_cluster() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.client().await?.apply_and_start(FLOW).await?;
    stop_all(&mut cluster).await?;
    for node in &cluster.nodes {
        fs::rename(&node.data_dir, node.data_dir.with_file_name("disk"))?;
    }
    // Long ago, somebody has run `cluster create` by mistake while the disk was missing.
    fs::create_dir(&cluster.node(1).data_dir)?;
    fs::write(cluster.node(1).data_dir.join("CREATE_CLUSTER"), "")?;
    for node in &mut cluster.nodes {
        node.launch()?;
    }
    for id in 1..=3 {
        not_ready_because(&cluster, id, "no node has any data").await?;
        // 404 would tell senders that the flow does not exist.
        let hook = http::send(&cluster.node(id).http, "POST /hook/kept", &JSON, b"{}").await?;
        ensure!(hook.status == 503, "{hook:?}");
    }
    stop_all(&mut cluster).await?;
    for node in &cluster.nodes {
        fs::remove_dir_all(&node.data_dir)?;
        fs::rename(node.data_dir.with_file_name("disk"), &node.data_dir)?;
    }
    start_all(&mut cluster).await?;
    let hook = http::send(&cluster.node(1).http, "POST /hook/kept", &JSON, b"{}").await?;
    ensure!(hook.status == 200, "{hook:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_creates_the_cluster_on_its_first_node() -> Result<()> {
    let mut cluster = Cluster::builder(3).prepare()?;
    for node in &mut cluster.nodes {
        node.wait_for_command();
        node.launch()?;
    }
    not_ready_because(&cluster, 3, "`tidemill cluster create` on node 1").await?;
    let config = |id| cluster.node(id).config.display().to_string();
    let cli = cluster.cli();
    let (first, second) = (config(1), config(2));
    let wrong = cli.run(&["cluster", "create", "--config", &second]).await?;
    ensure!(
        wrong.code != 0 && wrong.stderr.contains("on node 1"),
        "{wrong}"
    );
    // A second call does no harm.
    for _ in 0..2 {
        let created = cli.json(&["cluster", "create", "--config", &first]).await?;
        ensure!(created["exists"] == true, "{created}");
    }
    let again = cli.run(&["cluster", "create", "--config", &first]).await?;
    ensure!(again.stdout.contains("already belongs"), "{again}");
    for node in &mut cluster.nodes {
        node.await_ready().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_finds_itself_at_new_addresses() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.client().await?.apply_and_start(FLOW).await?;
    stop_all(&mut cluster).await?;
    let mut moves = Vec::new();
    for node in &mut cluster.nodes {
        for address in [&mut node.peer, &mut node.grpc, &mut node.http] {
            let new = free_address().to_string();
            moves.push((std::mem::replace(address, new.clone()), new));
        }
    }
    for id in 1..=3 {
        edit(&cluster, id, |text| {
            let text = text.replace("[cluster]\n", "[cluster]\nmoved = true\n");
            let moved = |text: String, (old, new): &(String, String)| text.replace(old, new);
            moves.iter().fold(text, moved)
        })?;
    }
    start_all(&mut cluster).await?;
    for node in &cluster.nodes {
        let id = node.id.to_string();
        let add = [
            "cluster", "add", &id, "--peer", &node.peer, "--grpc", &node.grpc, "--http", &node.http,
        ];
        cluster.cli().run(&add).await?.success()?;
    }
    stop_all(&mut cluster).await?;
    for id in 1..=3 {
        edit(&cluster, id, |text| text.replace("moved = true\n", ""))?;
    }
    start_all(&mut cluster).await?;
    let hook = http::send(&cluster.node(1).http, "POST /hook/kept", &JSON, b"{}").await?;
    ensure!(hook.status == 200, "{hook:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_cluster_with_the_same_name_is_found() -> Result<()> {
    let mut cluster = Cluster::builder(2).prepare()?;
    let lists = |id: u64| format!("  {{ id = {id}, ");
    // Each node begins alone, as after a restore on both machines.
    for (id, other) in [(1, 2), (2, 1)] {
        edit(&cluster, id, |text| {
            let lines = text.lines().filter(|line| !line.starts_with(&lists(other)));
            lines.map(|line| format!("{line}\n")).collect()
        })?;
    }
    start_all(&mut cluster).await?;
    let (first, second) = (cluster.node(1), cluster.node(2));
    let other = format!(
        "bootstrap = [\n{}peer = \"{}\", grpc = \"{}\" }},",
        lists(2),
        second.peer,
        second.grpc
    );
    let address = first.http.clone();
    edit(&cluster, 1, |text| text.replace("bootstrap = [", &other))?;
    cluster.node_mut(1).kill()?;
    cluster.restart(1).await?;
    until("node 1 finds the other cluster", async || {
        let problems = cluster.status_of(1).await.ok()?.problems;
        let is_found = |problem: &ClusterProblem| {
            problem.text.contains("node 2 at") && problem.text.contains("another cluster")
        };
        problems.iter().any(is_found).then_some(())
    })
    .await?;
    let (code, body) = http::get(&address, "/ready").await?;
    ensure!(code == 200, "it continues: {body}");
    Ok(())
}
