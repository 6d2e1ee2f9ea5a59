//! Nodes that lost their disk, have data of a different backup, were removed, or were never started. The cluster must
//! reject each of them and name the remedy. It must lose nothing that was acknowledged.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use tidemill_sdk::{
    Client,
    api::{GetExecutionRequest, SetReplicasRequest, StartExecutionRequest},
};
use tidemill_test_servers::free_address;
use tidemill_tests::{Cluster, damage, http, until};

use crate::moves::{add_node, run, settles_on};

/// A flow whose step no worker runs, so its executions never end.
const FLOW: &str =
    "name: kept\ngraph: {nodes: [{id: a, componentId: nobody, function: f}], edges: []}";

async fn prepare(cluster: &Cluster) -> Result<()> {
    cluster.client().await?.apply_and_start(FLOW).await?;
    Ok(())
}

/// Headers of a webhook request with a JSON body.
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

async fn start(client: &Client, count: usize) -> Result<Vec<String>> {
    let mut started = Vec::new();
    for _ in 0..count {
        let request = StartExecutionRequest {
            flow: "kept".into(),
            ..StartExecutionRequest::default()
        };
        started.push(client.start_execution(request).await?.execution_id);
    }
    Ok(started)
}

async fn all_exist(client: &Client, started: &[String]) -> Result<()> {
    let mut lost = 0;
    for execution_id in started {
        let execution_id = execution_id.clone();
        let request = GetExecutionRequest {
            execution_id,
            ..GetExecutionRequest::default()
        };
        lost += usize::from(client.send(request).await.is_err());
    }
    ensure!(
        lost == 0,
        "{lost} of {} acknowledged starts are lost",
        started.len()
    );
    Ok(())
}

/// Returns the response of `/ready` if the node is not ready and the response contains this text.
async fn not_ready_because(cluster: &Cluster, id: u64, text: &str) -> Option<String> {
    let (code, body) = http::get(&cluster.node(id).http, "/ready").await.ok()?;
    (code == 503 && body.contains(text)).then_some(body)
}

/// Runs `tidemill cluster add` for a node.
async fn add(cluster: &Cluster, id: u64) -> Result<()> {
    let node = cluster.node(id);
    let id = id.to_string();
    let args = [
        "cluster", "add", &id, "--peer", &node.peer, "--grpc", &node.grpc,
    ];
    cluster.cli().run(&args).await?.success()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_has_no_vote_after_it_lost_its_disk() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    prepare(&cluster).await?;
    let client = cluster.client().await?;
    cluster.node_mut(3).kill()?;
    let started = start(&client, 50).await?;

    // Now only node 1 has these executions. With the vote of node 2, node 3 would become the leader without them.
    cluster.node_mut(1).kill()?;
    cluster.node_mut(2).kill()?;
    fs::remove_dir_all(&cluster.node(2).data_dir)?;
    cluster.node_mut(2).launch()?;
    cluster.node_mut(3).launch()?;
    let command = "tidemill cluster remove 2";
    let (asked, is_rejected) = ("tidemill_peer_failures{peer=\"2\"}", async || {
        not_ready_because(&cluster, 2, command).await.is_some()
    });
    let is_rejected = until(
        "node 2 is rejected, or elects a leader with node 3",
        async || {
            let partitions = cluster.status_of(3).await.ok()?.partitions;
            if !partitions.is_empty() && partitions.iter().all(|partition| partition.leader != 0) {
                return Some(false);
            }
            let metrics = http::metrics(&cluster.node(3).http).await.ok()?;
            let was_asked = metrics.get(asked).is_some_and(|failures| *failures >= 3.0);
            (was_asked && is_rejected().await).then_some(true)
        },
    )
    .await?;

    cluster.restart(1).await?;
    cluster.node_mut(3).await_ready().await?;
    let client = cluster.client().await?;
    all_exist(&client, &started).await?;
    ensure!(is_rejected, "node 2 voted");
    cluster.node(2).logs(command).await?;
    let status = cluster.status_of(2).await?;
    ensure!(status.excluded.contains(command), "{status:?}");

    // Replace the node as its error message says.
    let new = cluster.launch_joining()?;
    cluster
        .cli()
        .run(&["cluster", "remove", "2"])
        .await?
        .success()?;
    add(&cluster, new).await?;
    cluster.node_mut(new).await_ready().await?;
    all_exist(&client, &started).await
}

/// Copies the data directories of all nodes, which must be stopped.
fn back_up(cluster: &Cluster, name: &str) -> Result<()> {
    for node in &cluster.nodes {
        damage::copy_folder(&node.data_dir, &backup(&node.data_dir, name))?;
    }
    Ok(())
}

fn backup(data: &Path, name: &str) -> PathBuf {
    data.with_file_name(name)
}

fn restore(cluster: &Cluster, id: u64, name: &str) -> Result<()> {
    let data = &cluster.node(id).data_dir;
    fs::remove_dir_all(data)?;
    damage::copy_folder(&backup(data, name), data)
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
    Ok(())
}

/// Returns the version that a new execution of a flow runs, or `None` if the flow's partition does not start one.
async fn running_version(client: &Client, flow: &str) -> Option<u32> {
    let request = StartExecutionRequest {
        flow: flow.into(),
        ..StartExecutionRequest::default()
    };
    let request = GetExecutionRequest {
        execution_id: client.start_execution(request).await.ok()?.execution_id,
        ..GetExecutionRequest::default()
    };
    Some(client.send(request).await.ok()?.execution?.flow_version)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_copy_of_a_partition_gets_the_changes_of_a_newer_catalog() -> Result<()> {
    let mut cluster = Cluster::builder(3).partitions(1).start().await?;
    run(&cluster, "replicas 3").await?;
    add_node(&mut cluster).await?;
    settles_on(&cluster, &[1, 2, 3]).await?;
    let named = |name| FLOW.replace("kept", name);
    let client = cluster.client().await?;
    let stopped = client.apply_and_start(&named("stopped")).await?.id;
    let deleted = client.apply_and_start(&named("deleted")).await?.id;
    let changed = client.apply_and_start(&named("changed")).await?.id;
    stop_all(&mut cluster).await?;
    back_up(&cluster, "monday")?;
    start_all(&mut cluster).await?;
    settles_on(&cluster, &[1, 2, 3]).await?;

    let client = cluster.client().await?;
    let started = client.apply_and_start(&named("started")).await?.id;
    let second = named("changed").replace("id: a", "id: b");
    client.apply_and_start(&second).await?;
    for command in [
        &["flow", "stop", "stopped"][..],
        &["flow", "stop", "deleted"],
        &["flow", "delete", "deleted"],
    ] {
        cluster.cli().run(command).await?.success()?;
    }
    // Only node 4 keeps these changes, and it has only the catalog.
    until("node 4 has the whole catalog", async || {
        let mut applied = Vec::new();
        for id in 1..=4 {
            applied.push(
                cluster
                    .status_of(id)
                    .await
                    .ok()?
                    .partitions
                    .first()?
                    .applied_index,
            );
        }
        applied.iter().all(|one| *one <= applied[3]).then_some(())
    })
    .await?;
    stop_all(&mut cluster).await?;
    for id in 1..=3 {
        restore(&cluster, id, "monday")?;
    }
    for node in &mut cluster.nodes {
        node.set_variable("TIDEMILL_RAFT_ACCEPT_OLD_COPIES", Some("true"));
    }
    start_all(&mut cluster).await?;
    until("a node has compared the flows", async || {
        let mut logs = cluster.nodes.iter().map(|node| node.log_text());
        logs.any(|log| log.contains("the flows are compared with the catalog"))
            .then_some(())
    })
    .await?;
    let client = cluster.client().await?;
    for (flow, version) in [
        (started, Some(1)),
        (changed, Some(2)),
        (stopped, None),
        (deleted, None),
    ] {
        let found = running_version(&client, &flow).await;
        ensure!(found == version, "{flow} runs {found:?}, not {version:?}");
    }
    Ok(())
}

/// Takes partition 1 from nodes 1 and 2 with these commands. Then starts both from earlier copies, in which they are its majority.
async fn earlier_replicas_take_part_in_no_election(commands: [&str; 2]) -> Result<()> {
    let mut cluster = Cluster::builder(3).partitions(1).start().await?;
    run(&cluster, "replicas 3").await?;
    for _ in 0..2 {
        add_node(&mut cluster).await?;
    }
    settles_on(&cluster, &[1, 2, 3]).await?;
    stop_all(&mut cluster).await?;
    back_up(&cluster, "monday")?;
    start_all(&mut cluster).await?;
    settles_on(&cluster, &[1, 2, 3]).await?;
    for command in commands {
        run(&cluster, command).await?;
    }
    for id in 1..=2 {
        cluster.node_mut(id).kill()?;
        restore(&cluster, id, "monday")?;
    }
    settles_on(&cluster, &[3, 4, 5]).await?;
    for id in 1..=2 {
        cluster.node_mut(id).launch()?;
    }
    for id in 1..=2 {
        let text = "cannot take part in elections partition=1";
        cluster.node(id).logs(text).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_from_before_a_move_elect_no_second_leader() -> Result<()> {
    let moves = ["move 1 --from 1 --to 4", "move 1 --from 2 --to 5"];
    earlier_replicas_take_part_in_no_election(moves).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_from_before_a_removal_elect_no_second_leader() -> Result<()> {
    // Node 1 gets the commands, so it goes last.
    earlier_replicas_take_part_in_no_election(["remove 2", "remove 1"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_different_backups_are_rejected() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    prepare(&cluster).await?;
    let monday = start(&cluster.client().await?, 10).await?;
    stop_all(&mut cluster).await?;
    back_up(&cluster, "monday")?;
    start_all(&mut cluster).await?;
    for id in 1..=3 {
        cluster.node_mut(id).await_ready().await?;
    }
    let tuesday = start(&cluster.client().await?, 40).await?;
    stop_all(&mut cluster).await?;
    back_up(&cluster, "tuesday")?;

    // Restore only node 3. It has forgotten what it acknowledged on Tuesday, so it must not vote.
    restore(&cluster, 3, "monday")?;
    start_all(&mut cluster).await?;
    until("node 3 names the command that replaces it", async || {
        not_ready_because(&cluster, 3, "tidemill cluster remove 3").await
    })
    .await?;
    for id in 1..=2 {
        cluster.node_mut(id).await_ready().await?;
    }
    all_exist(&cluster.client().await?, &tuesday).await?;
    stop_all(&mut cluster).await?;

    // Restore nodes 1 and 2 while node 3 runs. They must wait, so that its newer data can win.
    restore(&cluster, 3, "tuesday")?;
    cluster.node_mut(3).launch()?;
    until("node 3 answers", async || cluster.status_of(3).await.ok()).await?;
    for id in 1..=2 {
        restore(&cluster, id, "monday")?;
        cluster.node_mut(id).launch()?;
    }
    for id in 1..=2 {
        until("the node knows of its old copy", async || {
            not_ready_because(&cluster, id, "is an old copy").await
        })
        .await?;
    }
    stop_all(&mut cluster).await?;
    for id in 1..=3 {
        cluster
            .node_mut(id)
            .set_variable("TIDEMILL_RAFT_ACCEPT_OLD_COPIES", Some("true"));
    }
    start_all(&mut cluster).await?;
    for id in 1..=3 {
        cluster.node_mut(id).await_ready().await?;
        cluster
            .node_mut(id)
            .set_variable("TIDEMILL_RAFT_ACCEPT_OLD_COPIES", None);
    }
    all_exist(&cluster.client().await?, &tuesday).await?;
    stop_all(&mut cluster).await?;

    // Restore them while node 3 is down. They are the majority, so node 3 with its newer data must stop.
    restore(&cluster, 3, "tuesday")?;
    for id in 1..=2 {
        restore(&cluster, id, "monday")?;
        cluster.node_mut(id).launch()?;
    }
    for id in 1..=2 {
        cluster.node_mut(id).await_ready().await?;
    }
    let client = cluster.client().await?;
    let mut started = start(&client, 10).await?;
    cluster.node_mut(3).launch()?;
    // Check only this part of the message. In a debug build, openraft may notice the difference first and report it in
    // its own words. If its assertion fails while the node still starts, the whole node ends. Node 3 must notice the
    // difference without any new entry.
    until("node 3 notices that its data differs", async || {
        let log = cluster.node(3).log_text();
        if log.contains("/openraft-") && log.trim_end().ends_with("panicked (SERVER)") {
            return Some(log);
        }
        not_ready_because(&cluster, 3, "has stopped on this node").await
    })
    .await?;
    started.extend(start(&client, 5).await?);
    all_exist(&client, &monday).await?;
    all_exist(&client, &started).await?;

    // Directories of the same backup must work together.
    stop_all(&mut cluster).await?;
    for id in 1..=3 {
        restore(&cluster, id, "monday")?;
    }
    start_all(&mut cluster).await?;
    for id in 1..=3 {
        cluster.node_mut(id).await_ready().await?;
    }
    all_exist(&cluster.client().await?, &monday).await?;
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_is_not_added_when_nothing_responds_at_its_address() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    prepare(&cluster).await?;
    let nobody = free_address().to_string();
    let args = [
        "cluster",
        "add",
        "4",
        "--peer",
        &nobody,
        "--grpc",
        &nobody,
        "--timeout",
        "2s",
    ];
    let run = cluster.cli().run(&args).await?;
    ensure!(
        run.code == 1 && run.stderr.contains("no node answers at"),
        "{run}"
    );
    let members = cluster.status_of(1).await?.members;
    ensure!(members.len() == 3, "{members:?}");

    // If node 4 had been added, the cluster would have no majority now.
    cluster.node_mut(3).kill()?;
    let client = cluster.client().await?;
    let started = start(&client, 5).await?;
    all_exist(&client, &started).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_reports_its_removal_and_its_id_is_never_reused() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    prepare(&cluster).await?;
    cluster
        .cli()
        .run(&["cluster", "remove", "3"])
        .await?
        .success()?;
    let removed = "node 3 was removed";
    until("node 3 reports that it was removed", async || {
        not_ready_because(&cluster, 3, removed).await
    })
    .await?;
    cluster.node(3).logs(removed).await?;
    let status = cluster.status_of(3).await?;
    ensure!(status.excluded.contains(removed), "{status:?}");
    ensure!(
        status.members.iter().all(|member| member.id != 3),
        "{status:?}"
    );

    // The removed node must reject requests, so that its clients use another node.
    let client = Client::builder([cluster.node(3).endpoint()])
        .discover(false)
        .retry(false)
        .connect()
        .await?;
    start(&client, 1).await.expect_err("it has no partitions");
    let hook = http::send(&cluster.node(3).http, "POST /hook/kept", &JSON, b"{}").await?;
    ensure!(hook.status == 503, "{hook:?}");

    // This also holds for changes of the cluster.
    let endpoints = [3, 1].map(|id| cluster.node(id).endpoint()).join(",");
    let transfer = ["--endpoint", &endpoints, "cluster", "transfer", "--to", "1"];
    cluster.cli().run(&transfer).await?.success()?;
    let error = client.send(SetReplicasRequest { replicas: 3 }).await;
    let error = error.expect_err("the members reject it");
    ensure!(
        error.code == "TM0251" && error.message.contains(removed),
        "{error}"
    );

    // Neither the removed node nor an empty one can be added with this id.
    for is_empty in [false, true] {
        if is_empty {
            cluster.node_mut(3).kill()?;
            fs::remove_dir_all(&cluster.node(3).data_dir)?;
            cluster.node_mut(3).launch()?;
            until(
                "the empty node reports that its id was removed",
                async || not_ready_because(&cluster, 3, removed).await,
            )
            .await?;
        }
        let rejected = add(&cluster, 3).await.expect_err("its id was used");
        ensure!(format!("{rejected:#}").contains(removed), "{rejected:#}");
    }
    let members = cluster.status_of(1).await?.members;
    ensure!(members.len() == 2, "{members:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_of_another_history_does_not_replace_the_only_copy_of_work() -> Result<()> {
    let short_log = "[raft]\nsnapshot_entries = 10\nsnapshot_keep = 5";
    let mut cluster = Cluster::builder(3)
        .partitions(1)
        .settings(short_log)
        .start()
        .await?;
    prepare(&cluster).await?;
    stop_all(&mut cluster).await?;
    back_up(&cluster, "monday")?;
    start_all(&mut cluster).await?;
    for node in &mut cluster.nodes {
        node.await_ready().await?;
    }
    start(&cluster.client().await?, 40).await?;
    cluster.verified_journal().await?;
    cluster.node_mut(3).terminate().await?;
    for id in 1..=2 {
        cluster.node_mut(id).kill()?;
    }
    // With later terms and a short log, only the journals show the difference.
    for round in 0..6 {
        for id in 1..=2 {
            if round == 0 {
                restore(&cluster, id, "monday")?;
            } else {
                cluster.node_mut(id).kill()?;
            }
            cluster.node_mut(id).launch()?;
        }
        for id in 1..=2 {
            cluster.node_mut(id).await_ready().await?;
        }
        let client = cluster.client().await?;
        start(&client, 40).await?;
        for flow in 0..5 {
            client
                .apply_and_start(&FLOW.replace("kept", &format!("f{round}{flow}")))
                .await?;
        }
    }
    cluster.node_mut(3).launch()?;
    until("node 3 rejects the leader", async || {
        cluster
            .node(3)
            .log_text()
            .contains("the leader lacks record")
            .then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_a_node_while_it_accepts_old_copies() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    for setting in [Some("1"), None] {
        let node = cluster.node_mut(1);
        node.terminate().await?;
        node.set_variable("TIDEMILL_RAFT_ACCEPT_OLD_COPIES", setting);
        cluster.restart(1).await?;
        let problems = cluster.status_of(1).await?.problems;
        let is_named = problems
            .iter()
            .any(|problem| problem.name == "accepts_old_copies" && problem.node == 1);
        ensure!(is_named == setting.is_some(), "{problems:?}");
    }
    Ok(())
}
