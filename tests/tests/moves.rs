//! Replicas move while executions run and nodes fail. Nothing may be lost, and at the end the plan and the disks must agree.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use tidemill_sdk::api::{Message, PartitionStatus, StartExecutionRequest};
use tidemill_tests::{Cluster, Load, Tmpfs, until};

use crate::full_disk::letters;

/// Runs a command of `tidemill cluster`.
pub async fn run(cluster: &Cluster, command: &str) -> Result<()> {
    let args: Vec<_> = ["cluster"].into_iter().chain(command.split(' ')).collect();
    cluster.cli().run(&args).await?.success().map(drop)
}

async fn is_rejected(cluster: &Cluster, command: &str, why: &str) -> Result<()> {
    let error = run(cluster, command).await.err();
    let error = format!(
        "{:#}",
        error.with_context(|| format!("`{command}` must fail"))?
    );
    ensure!(error.contains(why), "{error}");
    Ok(())
}

pub async fn add_node(cluster: &mut Cluster) -> Result<u64> {
    let id = cluster.launch_joining()?;
    let node = cluster.node(id);
    let (peer, grpc, http) = (&node.peer, &node.grpc, &node.http);
    run(
        cluster,
        &format!("add {id} --peer {peer} --grpc {grpc} --http {http}"),
    )
    .await?;
    cluster.node_mut(id).await_ready().await?;
    Ok(id)
}

async fn seen_by(cluster: &Cluster, node: u64) -> Option<PartitionStatus> {
    cluster.status_of(node).await.ok()?.partitions.pop()
}

/// Waits until each running node knows that partition 1 is on these nodes, and has its files only if it is one of them.
pub async fn settles_on(cluster: &Cluster, nodes: &[u64]) -> Result<()> {
    for id in cluster.running() {
        let has_it = nodes.contains(&id);
        until(
            &format!("node {id} knows the replicas {nodes:?}"),
            async || {
                let seen = seen_by(cluster, id).await?;
                let has_files = cluster.node(id).data_dir.join("state/1").exists();
                let is_settled =
                    !seen.moving && seen.nodes == nodes && nodes.contains(&seen.leader);
                (is_settled && seen.fault.is_empty() && [has_files, !seen.absent] == [has_it; 2])
                    .then_some(())
            },
        )
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_leave_return_and_follow_the_members_under_load() -> Result<()> {
    let mut cluster = Cluster::builder(3).partitions(1).start().await?;
    let load = Load::start(&cluster, 2).await?;
    is_rejected(&cluster, "move 1 --from 1 --to 2", "cluster replicas 3").await?;
    is_rejected(&cluster, "replicas 4", "the number of nodes").await?;
    run(&cluster, "replicas 3").await?;
    add_node(&mut cluster).await?;
    settles_on(&cluster, &[1, 2, 3]).await?;
    for (command, why) in [
        ("move 1 --from 1 --to 2", "is on nodes 1, 2 and 3"),
        ("move 1 --from 1 --to 9", "node 9 is not a member"),
        ("move 2 --from 1 --to 4", "1 to 1 is allowed"),
        ("transfer --partition 1 --to 4", "has no replica"),
    ] {
        is_rejected(&cluster, command, why).await?;
    }

    // The only free node does not answer, so a removal would cost a replica.
    cluster.node_mut(4).terminate().await?;
    is_rejected(&cluster, "remove 3", "node 4 cannot take").await?;
    cluster.restart(4).await?;

    // The leader's own replica leaves, and a new one comes back and leads.
    run(&cluster, "transfer --to 1").await?;
    for _repeated in 0..2 {
        run(&cluster, "move 1 --from 1 --to 4").await?;
    }
    settles_on(&cluster, &[2, 3, 4]).await?;
    load.goes_on().await?;
    run(&cluster, "move 1 --from 2 --to 1").await?;
    settles_on(&cluster, &[1, 3, 4]).await?;
    run(&cluster, "transfer --to 1").await?;
    load.goes_on().await?;

    // A free node takes the replica of a removed one. If there is none, the next new node does.
    run(&cluster, "remove 4").await?;
    cluster.node_mut(4).terminate().await?;
    // systemd would start it again.
    cluster.node_mut(4).launch()?;
    let problems = until(
        "the removed node has started and says why it idles",
        async || {
            let status = cluster.status_of(4).await.ok()?;
            status
                .excluded
                .contains("was removed")
                .then_some(status.problems)
        },
    )
    .await?;
    ensure!(
        !problems
            .iter()
            .any(|problem| problem.text.contains("run it again")),
        "{problems:?}"
    );
    cluster.node_mut(4).terminate().await?;
    settles_on(&cluster, &[1, 2, 3]).await?;
    cluster.node_mut(3).kill()?;
    run(&cluster, "remove 3").await?;
    settles_on(&cluster, &[1, 2]).await?;
    let problems = cluster.status_of(1).await?.problems;
    ensure!(
        problems
            .iter()
            .any(|problem| problem.text.contains("fewer than 3 replicas")),
        "{problems:?}"
    );
    add_node(&mut cluster).await?;
    settles_on(&cluster, &[1, 2, 5]).await?;
    load.goes_on().await?;
    ensure!(load.given_up().is_empty(), "{:?}", load.given_up());
    load.finish(&cluster).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moves_survive_lost_nodes_and_repair_a_lost_replica() -> Result<()> {
    // With such a short log, new replicas need a snapshot.
    let cluster = Cluster::builder(5)
        .partitions(1)
        .settings("[raft]\nsnapshot_entries = 20\nsnapshot_keep = 5\n");
    let mut cluster = cluster.start().await?;
    let load = Load::start(&cluster, 1).await?;
    run(&cluster, "replicas 3").await?;
    settles_on(&cluster, &[1, 2, 3]).await?;
    load.goes_on().await?;

    // The leader sleeps while its replica moves, and wakes up believing that it leads.
    run(&cluster, "transfer --partition 1 --to 3").await?;
    cluster.node(3).signal(Signal::STOP)?;
    run(&cluster, "move 1 --from 3 --to 4").await?;
    cluster.node(3).signal(Signal::CONT)?;
    settles_on(&cluster, &[1, 2, 4]).await?;
    cluster.node(4).logs("receiving snapshot").await?;

    // Without a majority, the partition and its move wait. The nodes stay ready for other partitions.
    for id in [2, 4] {
        cluster.node_mut(id).kill()?;
    }
    for id in [1, 3] {
        until("a ready node reports the partition", async || {
            let problems = cluster.status_of(id).await.ok()?.problems;
            problems
                .iter()
                .find(|problem| problem.name == "partition_down")?;
            problems
                .iter()
                .all(|problem| !problem.not_ready)
                .then_some(())
        })
        .await?;
    }
    let tail = cluster.cli().run(&["journal", "tail"]).await?.success()?;
    ensure!(
        tail.stderr.contains("no leader of partition 1"),
        "{}",
        tail.stderr
    );
    run(&cluster, "move 1 --from 1 --to 5 --no-wait").await?;

    // The target is lost, so the operator cancels the move.
    cluster.node_mut(5).kill()?;
    for id in [2, 4] {
        cluster.restart(id).await?;
    }
    load.goes_on().await?;
    ensure!(
        seen_by(&cluster, 1)
            .await
            .is_some_and(|seen| seen.joining == [5] && !seen.absent)
    );
    run(&cluster, "move 1 --from 5 --to 1").await?;
    is_rejected(&cluster, "move 1 --from 1 --to 5", "does not answer").await?;
    cluster.restart(5).await?;
    settles_on(&cluster, &[1, 2, 4]).await?;

    // A node that has forgotten its replica must not begin it again. Moving it away repairs the node.
    cluster.node_mut(4).terminate().await?;
    fs::remove_dir_all(cluster.node(4).data_dir.join("replicas"))?;
    cluster.node_mut(4).launch()?;
    until("node 4 reports the loss", async || {
        seen_by(&cluster, 4)
            .await
            .filter(|seen| seen.fault.contains("lacks the replica"))
    })
    .await?;
    run(&cluster, "move 1 --from 4 --to 3").await?;
    settles_on(&cluster, &[1, 2, 3]).await?;

    // All nodes crash during a move.
    run(&cluster, "move 1 --from 1 --to 4 --no-wait").await?;
    for id in 1..=5 {
        cluster.node_mut(id).kill()?;
    }
    for id in 1..=5 {
        cluster.node_mut(id).launch()?;
    }
    settles_on(&cluster, &[2, 3, 4]).await?;
    load.goes_on().await?;
    load.finish(&cluster).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_disk_keeps_its_reserve_from_a_move() -> Result<()> {
    let disk = Tmpfs::mount(512 << 20)?;
    let mut cluster = Cluster::builder(3)
        .partitions(1)
        .settings(
            "[storage]\nreserve = \"64MiB\"\n[raft]\nsnapshot_entries = 50\nsnapshot_keep = 0\n",
        )
        .data_root(4, disk.path())
        .start()
        .await?;
    run(&cluster, "replicas 3").await?;
    add_node(&mut cluster).await?;
    // No worker runs, so the partition keeps 32 MiB of messages.
    let client = cluster.client().await?;
    let flow = "{name: work, graph: {nodes: [{id: a, componentId: test, function: echo}]}}";
    client.apply_and_start(flow).await?;
    for seed in 0..128 {
        let start = StartExecutionRequest {
            flow: "work".into(),
            message: Some(Message {
                data: format!("\"{}\"", letters(256 << 10, seed)).into(),
                ..Message::default()
            }),
            ..StartExecutionRequest::default()
        };
        client.start_execution(start).await?;
    }
    for id in 1..=3 {
        until("a new replica needs a snapshot", async || {
            let seen = seen_by(&cluster, id).await;
            seen.filter(|seen| seen.snapshot_index > 0)
        })
        .await?;
    }

    disk.leave_free((64 + 16) << 20)?;
    run(&cluster, "move 1 --from 3 --to 4 --no-wait").await?;
    let cli = cluster.cli();
    until("the move says how much space it needs", async || {
        let said = cli.run(&["cluster", "status"]).await.ok()?.stdout;
        said.contains("MiB more disk space").then_some(())
    })
    .await?;
    ensure!(!cluster.status_of(4).await?.disk_low);
    disk.free()?;
    settles_on(&cluster, &[1, 2, 4]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reports_that_it_cannot_create_its_replica() -> Result<()> {
    let mut cluster = Cluster::builder(3).partitions(1).start().await?;
    run(&cluster, "replicas 3").await?;
    add_node(&mut cluster).await?;
    settles_on(&cluster, &[1, 2, 3]).await?;
    // The node records its replica through a temporary file of this name.
    let obstacle = cluster.node(4).data_dir.join("replicas/1.tmp");
    fs::create_dir_all(&obstacle)?;
    run(&cluster, "move 1 --from 3 --to 4 --no-wait").await?;
    until("the node names the file", async || {
        let mut problems = cluster.status_of(4).await.ok()?.problems.into_iter();
        problems.find(|problem| problem.name == "replica_stuck" && problem.text.contains("1.tmp"))
    })
    .await?;
    fs::remove_dir(&obstacle)?;
    settles_on(&cluster, &[1, 2, 4]).await
}
