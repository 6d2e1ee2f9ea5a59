//! Changes the members of a cluster while executions run, with the command line, like an operator does. Nothing may be
//! lost, and the SDK's retries must be sufficient for every call.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tidemill_sdk::api::{ReadJournalRequest, journal_service_client::JournalServiceClient};
use tidemill_tests::{Cli, Cluster, Load, Node, until};
use tonic::Code;

const STARTERS: usize = 4;

/// Runs `tidemill cluster add` for a node.
async fn add(cluster: &Cluster, id: u64) -> Result<()> {
    let node = cluster.node(id);
    let (id, peer) = (id.to_string(), node.peer.clone());
    let (grpc, http) = (node.grpc.clone(), node.http.clone());
    let args = [
        "cluster", "add", &id, "--peer", &peer, "--grpc", &grpc, "--http", &http,
    ];
    cluster.cli().run(&args).await?.success()?;
    Ok(())
}

async fn members(cli: &Cli) -> Result<Value> {
    Ok(cli.json(&["cluster", "status"]).await?["members"].clone())
}

/// Returns the ids of all reachable voters.
async fn voters(cli: &Cli) -> Result<Vec<u64>> {
    let members = members(cli).await?;
    let members = members.as_array().context("a list")?;
    Ok(members
        .iter()
        .filter(|member| member["voter"] == true && member["reachable"] == true)
        .filter_map(|member| member["id"].as_u64())
        .collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_loses_nothing_when_nodes_are_added_removed_and_replaced() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let cli = cluster.cli();
    let load = Load::start(&cluster, STARTERS).await?;
    load.goes_on().await?;

    // A fourth node joins, becomes a voter, and then leads all partitions.
    let fourth = cluster.launch_joining()?;
    let node = cluster.node(fourth);
    until("the new node logs the command that adds it", async || {
        node.log_text()
            .contains("run `tidemill cluster add 4")
            .then_some(())
    })
    .await?;
    let known = members(&cli).await?;
    ensure!(
        known.as_array().is_some_and(|all| all.len() == 3),
        "the new node must not be a member yet: {known}"
    );
    add(&cluster, fourth).await?;
    ensure!(voters(&cli).await? == [1, 2, 3, 4]);
    cluster.node_mut(fourth).await_ready().await?;
    cli.run(&["cluster", "transfer", "--to", "4"])
        .await?
        .success()?;
    for partition in cluster.groups() {
        ensure!(
            cluster.leader_of(partition).await? == fourth,
            "partition {partition}"
        );
    }
    load.goes_on().await?;

    // Invalid changes must be rejected with a reason.
    for (args, text) in [
        (["cluster", "remove", "9"].as_slice(), "not a member"),
        (&["cluster", "transfer", "--to", "9"], "not a voter"),
        (
            &["cluster", "transfer", "--to", "1", "--partition", "9"],
            "partition",
        ),
    ] {
        let run = cli.run(args).await?;
        ensure!(run.code == 1 && run.stderr.contains(text), "{text}: {run}");
    }

    // Node 4 leads all partitions, so it must transfer its leadership before it is removed.
    cli.run(&["cluster", "remove", "4"]).await?.success()?;
    ensure!(voters(&cli).await? == [1, 2, 3]);
    load.goes_on().await?;
    cluster.node_mut(fourth).terminate().await?;

    // Node 2 is lost with its disk. Its replacement has a new id and an empty directory.
    cluster.node_mut(2).kill()?;
    fs::remove_dir_all(&cluster.node(2).data_dir)?;
    load.goes_on().await?;
    let fifth = cluster.launch_joining()?;
    add(&cluster, fifth).await?;
    cli.run(&["cluster", "remove", "2"]).await?.success()?;
    cluster.node_mut(fifth).await_ready().await?;
    ensure!(voters(&cli).await? == [1, 3, 5]);
    load.goes_on().await?;
    ensure!(load.given_up().is_empty(), "{:?}", load.given_up());
    load.finish(&cluster).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_node_transfers_leadership_during_a_rolling_restart() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let load = Load::start(&cluster, STARTERS).await?;
    let cli = cluster.cli();
    for id in 1..=3 {
        load.goes_on().await?;
        // Let this node lead all partitions, so that it must transfer its leadership before it stops.
        let to = id.to_string();
        cli.run(&["cluster", "transfer", "--to", &to])
            .await?
            .success()?;
        // Open a stream that never ends by itself.
        let mut journal = JournalServiceClient::connect(cluster.node(id).endpoint()).await?;
        let request = ReadJournalRequest {
            partition: load.home(),
            follow: true,
            ..ReadJournalRequest::default()
        };
        let mut stream = journal.read_journal(request).await?.into_inner();
        let reader = tokio::spawn(async move {
            loop {
                match stream.message().await {
                    Ok(Some(_)) => {}
                    Ok(None) => return None,
                    Err(status) => return Some(status),
                }
            }
        });

        let status = cluster.node_mut(id).terminate().await?;
        ensure!(
            status.code() == Some(0),
            "a drain must end with exit code 0: {status}"
        );
        // The other nodes must already know the new leaders when the process has ended. They must not wait for an
        // election.
        for other in cluster.running() {
            for partition in cluster.status_of(other).await?.partitions {
                ensure!(
                    partition.leader != 0 && partition.leader != id,
                    "node {other} reports leader {} of partition {} directly after the drain of node {id}",
                    partition.leader,
                    partition.id
                );
            }
        }
        let end = reader.await?.context("the stream must end with a reason")?;
        ensure!(
            end.code() == Code::Unavailable && end.message().contains("shutting down"),
            "{end:?}"
        );
        cluster.restart(id).await?;
    }
    load.goes_on().await?;
    ensure!(
        load.given_up().is_empty(),
        "the SDK's retries must be sufficient: {:?}",
        load.given_up()
    );
    load.finish(&cluster).await?;
    Ok(())
}

/// The first entry of each log contains the members, so all nodes must write the same ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_bootstrap_with_the_same_members() -> Result<()> {
    let mut cluster = Cluster::builder(3).prepare()?;
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.http.clone()).collect();
    for node in &mut cluster.nodes {
        // `http` is optional in the list of members. A node must not add its own address, which the others do not know.
        let mut text = fs::read_to_string(&node.config)?;
        for http in &addresses {
            let entry = format!(", http = \"{http}\"");
            ensure!(text.contains(&entry), "{text}");
            text = text.replace(&entry, "");
        }
        fs::write(&node.config, text)?;
        node.launch()?;
    }
    for node in &mut cluster.nodes {
        node.await_ready().await?;
    }
    let mut seen = Vec::new();
    for id in 1..=3 {
        let members = cluster.status_of(id).await?.members;
        let known: Vec<_> = members
            .into_iter()
            .map(|m| (m.id, m.grpc, m.http))
            .collect();
        seen.push(known);
    }
    ensure!(seen.windows(2).all(|pair| pair[0] == pair[1]), "{seen:?}");
    Ok(())
}

/// To commit this removal, the cluster would need the dead node. It would therefore be blocked until that node returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_is_not_removed_when_the_majority_needs_it() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let load = Load::start(&cluster, STARTERS).await?;
    cluster.node_mut(3).kill()?;
    load.goes_on().await?;
    let cli = cluster.cli();
    let run = cli.run(&["cluster", "remove", "2"]).await?;
    ensure!(run.code == 1 && run.stderr.contains("no majority"), "{run}");
    let known = members(&cli).await?;
    ensure!(
        known.as_array().is_some_and(|all| all.len() == 3),
        "{known}"
    );
    load.goes_on().await?;
    let run = cli.run(&["cluster", "transfer", "--to", "3"]).await?;
    ensure!(
        run.code == 1 && run.stderr.contains("node 3 does not answer"),
        "{run}"
    );
    // The dead node itself can be removed.
    cli.run(&["cluster", "remove", "3"]).await?.success()?;
    ensure!(voters(&cli).await? == [1, 2]);
    load.goes_on().await?;
    load.finish(&cluster).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_grpc_address_of_a_node_is_rejected_or_reported() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let (peer, grpc) = (&cluster.node(3).peer, &cluster.node(2).grpc);
    let args = ["cluster", "add", "3", "--peer", peer, "--grpc", grpc];
    let run = cluster.cli().run(&args).await?;
    ensure!(
        run.code == 1 && run.stderr.contains("address of node 2"),
        "{run}"
    );
    // Only the node itself knows which port is which.
    let (grpc, http) = (&cluster.node(3).grpc, &cluster.node(3).http);
    let args = [
        "cluster", "add", "3", "--peer", peer, "--grpc", http, "--http", grpc,
    ];
    let run = cluster.cli().run(&args).await?;
    ensure!(run.code != 0 && run.stderr.contains("swapped"), "{run}");
    let run = cluster.cli().run(&args[..7]).await?;
    ensure!(run.code != 0 && run.stderr.contains("swapped"), "{run}");
    // The ports can also change after the node was added.
    let node = cluster.node_mut(3);
    node.terminate().await?;
    let listen = |node: &Node| format!("grpc = \"{}\"\nhttp = \"{}\"", node.grpc, node.http);
    let before = listen(node);
    std::mem::swap(&mut node.grpc, &mut node.http);
    let config = fs::read_to_string(&node.config)?.replace(&before, &listen(node));
    fs::write(&node.config, config)?;
    cluster.restart(3).await?;
    let reports = async |expected| {
        let problems = cluster.status_of(3).await.ok()?.problems;
        let is_swapped = problems.iter().any(|one| one.name == "addresses_swapped");
        (is_swapped == expected).then_some(())
    };
    until("the swapped addresses", async || reports(true).await).await?;
    add(&cluster, 3).await?;
    until("the right addresses", async || reports(false).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_advises_a_restore_when_the_majority_has_lost_its_data() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    for id in 1..=2 {
        cluster.node_mut(id).kill()?;
        fs::remove_dir_all(&cluster.node(id).data_dir)?;
        cluster.node_mut(id).launch()?;
    }
    until("node 3 has met both", async || {
        let members = cluster.status_of(3).await.ok()?.members;
        let lost = members.iter().filter(|member| !member.fault.is_empty());
        (lost.count() == 2).then_some(())
    })
    .await?;
    let problems = cluster.status_of(3).await?.problems;
    ensure!(problems[0].name == "majority_lost", "{problems:?}");
    for problem in problems {
        let has = |text| problem.text.contains(text);
        ensure!(!has("elect"), "{problem:?}");
        ensure!(
            !has("cluster remove") || has("restore a backup"),
            "{problem:?}"
        );
    }
    Ok(())
}
