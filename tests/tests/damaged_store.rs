//! Damages the files of nodes. A node with a damaged log must stop, with an error that names the file and the remedy.
//! If only the end of the log is torn, it was never acknowledged, and the node must truncate it. Damage to the state of
//! one partition must stop only this partition on this node, no matter when the damage is found.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use tidemill_sdk::{ErrorKind, api::StartExecutionRequest};
use tidemill_tests::{Cluster, Load, damage, http, journal::Chain, until};

const END_TIMEOUT: Duration = Duration::from_secs(30);
const STARTERS: usize = 2;

/// Starts node 1, which must end by itself. Its log must contain all these texts.
async fn fails_to_start(cluster: &mut Cluster, says: &[&str]) -> Result<()> {
    let node = cluster.node_mut(1);
    let before = node.log_text().len();
    node.launch()?;
    let status = node.await_end(END_TIMEOUT).await?;
    let log = node.log_text().split_off(before);
    ensure!(status.code() == Some(1), "{status}:\n{log}");
    for text in says {
        ensure!(log.contains(text), "{text:?} is missing in:\n{log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_rejects_a_damaged_log_but_truncates_a_torn_end() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    let load = Load::start(&cluster, STARTERS).await?;
    load.goes_on().await?;
    // Kill the node without a drain, so that its log ends with the last sync.
    cluster.node_mut(1).kill()?;
    let data = cluster.node(1).data_dir.clone();
    let log = data.join("log");
    let whole = data.with_file_name("whole");
    damage::copy_folder(&data, &whole)?;

    // Damage synced data in the middle of the log. The node must not treat it as the end of the log.
    damage::flip_middle(&damage::files(&log, "", ".log")?[0])?;
    let name = log.display().to_string();
    fails_to_start(
        &mut cluster,
        &[&name, "damaged", "docs/operations.md", "new id"],
    )
    .await?;
    restore(&whole, &data)?;

    // Truncate the log, so that acknowledged data is missing.
    let wal = &damage::files(&log, "", ".log")?[0];
    let length = fs::metadata(wal)?.len();
    fs::OpenOptions::new()
        .write(true)
        .open(wal)?
        .set_len(length / 2)?;
    fails_to_start(&mut cluster, &[&name, "damaged", "new id"]).await?;
    restore(&whole, &data)?;

    // Append the beginning of a record that was never synced, and therefore never acknowledged.
    let wal = &damage::files(&log, "", ".log")?[0];
    let mut bytes = fs::read(wal)?;
    let torn = bytes[bytes.len() / 2..][..100].to_vec();
    bytes.extend(torn);
    fs::write(wal, bytes)?;
    cluster.restart(1).await?;
    load.goes_on().await?;

    // Damage a table file of the log. The last restart has written one.
    let status = cluster.node_mut(1).terminate().await?;
    ensure!(status.success(), "{status}");
    fs::remove_dir_all(&whole)?;
    damage::copy_folder(&data, &whole)?;
    let table = damage::files(&log, "", ".sst")?.remove(0);
    // Damage all of it: the node reads only the entries that its state lacks.
    damage::flip_all_over(&table)?;
    // The error names the folder. RocksDB names the table too, unless the flipped bits lie in the table's own properties.
    fails_to_start(&mut cluster, &[&name, "damaged", "new id"]).await?;
    restore(&whole, &data)?;

    // Damage the state of the catalog. Without it, a node does not know its cluster.
    for manifest in damage::files(&data.join("state/0/00000000"), "MANIFEST", "")? {
        damage::flip_all_over(&manifest)?;
    }
    fails_to_start(
        &mut cluster,
        &["catalog", "MANIFEST", "damaged", "docs/operations.md"],
    )
    .await?;
    restore(&whole, &data)?;

    cluster.restart(1).await?;
    load.goes_on().await?;
    load.finish(&cluster).await?;
    Ok(())
}

fn restore(whole: &Path, data: &Path) -> Result<()> {
    fs::remove_dir_all(data)?;
    damage::copy_folder(whole, data)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_partition_stops_while_the_others_continue() -> Result<()> {
    let mut cluster = Cluster::builder(1).partitions(2).start().await?;
    let load = Load::start(&cluster, STARTERS).await?;
    let hurt = if load.home() == 1 { 2 } else { 1 };
    let flow = flow_of(&cluster, hurt).await?;
    load.goes_on().await?;
    let status = cluster.node_mut(1).terminate().await?;
    ensure!(status.success(), "{status}");
    let state = cluster
        .node(1)
        .data_dir
        .join(format!("state/{hurt}/00000000"));
    let whole = cluster.node(1).data_dir.with_file_name("whole");
    damage::copy_folder(&state, &whole)?;
    for (begin, end) in [("MANIFEST", ""), ("", ".sst")] {
        for path in damage::files(&state, begin, end)? {
            damage::flip_all_over(&path)?;
        }
        cluster.node_mut(1).launch()?;
        let fault = until("the damage is found", async || {
            let status = cluster.status_of(1).await.ok()?;
            let found = status.partitions.into_iter().find(|p| p.id == hurt)?;
            Some(found.fault).filter(|fault| !fault.is_empty())
        })
        .await?;
        ensure!(
            fault.contains("damaged") && fault.contains(&state.display().to_string()),
            "{fault}"
        );
        // The catalog and the other partition must continue.
        load.goes_on().await?;
        let request = StartExecutionRequest {
            flow: flow.clone(),
            ..StartExecutionRequest::default()
        };
        let rejected = cluster
            .client_of(1)
            .await?
            .start_execution(request)
            .await
            .err()
            .context("the damaged partition must reject starts")?;
        ensure!(
            rejected.kind == ErrorKind::Broken && rejected.code == "TM0204",
            "{rejected:?}"
        );
        let (code, body) = http::get(&cluster.node(1).http, "/ready").await?;
        ensure!(code == 503 && body.contains("has stopped"), "{code} {body}");
        let verify = cluster.cli().run(&["journal", "verify"]).await?;
        ensure!(
            verify.code == 1,
            "a journal that cannot be read must not verify: {verify}"
        );
        let status = cluster.node_mut(1).terminate().await?;
        ensure!(
            status.success(),
            "{status}:\n{}",
            cluster.node(1).log_tail()
        );
        restore(&whole, &state)?;
    }
    cluster.restart(1).await?;
    load.finish(&cluster).await?;
    Ok(())
}

/// Starts a flow whose home is this partition, and returns its name.
async fn flow_of(cluster: &Cluster, partition: u32) -> Result<String> {
    let client = cluster.client().await?;
    for number in 0..64 {
        let name = format!("lonely-{number}");
        let document = format!(
            "name: {name}\ngraph: {{nodes: [{{id: a, componentId: nobody, function: f}}], edges: []}}"
        );
        let flow = client.apply(&document).await?.flow.context("a flow")?;
        if flow.partition == partition {
            client.apply_and_start(&document).await?;
            return Ok(name);
        }
    }
    anyhow::bail!("no flow has its home in partition {partition}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_keeps_working_when_a_damaged_node_is_replaced() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let load = Load::start(&cluster, STARTERS).await?;
    load.goes_on().await?;
    let hurt = load.home();
    let victim = cluster.leader_of(hurt).await?;
    let status = cluster.node_mut(victim).terminate().await?;
    ensure!(status.success(), "{status}");
    let state = cluster
        .node(victim)
        .data_dir
        .join(format!("state/{hurt}/00000000"));
    damage::flip_middle(&damage::files(&state, "MANIFEST", "")?[0])?;
    cluster.node_mut(victim).launch()?;
    until("the damaged node knows the new leader", async || {
        let status = cluster.status_of(victim).await.ok()?;
        let found = status.partitions.into_iter().find(|p| p.id == hurt)?;
        (!found.fault.is_empty() && found.leader != 0 && found.leader != victim).then_some(())
    })
    .await?;

    // The damaged node must forward requests to the leader, but must not become the leader itself.
    let client = cluster.client_of(victim).await?;
    let request = StartExecutionRequest {
        flow: "chain".into(),
        ..StartExecutionRequest::default()
    };
    let started = client.start_execution(request).await?.execution_id;
    client.wait(&started, END_TIMEOUT).await?;
    let json = [("content-type", "application/json")];
    let hook = http::send(&cluster.node(victim).http, "POST /hook/chain", &json, b"{}").await?;
    ensure!(hook.status == 200, "{hook:?}");
    let cli = cluster.cli();
    let (to, partition) = (victim.to_string(), hurt.to_string());
    let transfer = [
        "cluster",
        "transfer",
        "--to",
        &to,
        "--partition",
        &partition,
    ];
    let run = cli.run(&transfer).await?;
    ensure!(run.code == 1, "a damaged node must not lead: {run}");
    ensure!(run.stderr.contains("its replica has stopped"), "{run}");
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let endpoint = cluster.node(victim).endpoint();
    let backup = ["backup", "create", &place, "--endpoint", &endpoint];
    until("a backup there fails without a retry", async || {
        let run = cli.run(&backup).await.ok()?;
        run.stderr.contains("TM0204").then_some(())
    })
    .await?;
    load.goes_on().await?;

    // Without a healthy node, the partition would need the damaged one for every commit.
    let healthy = (victim % 3 + 1).to_string();
    let run = cli.run(&["cluster", "remove", &healthy]).await?;
    ensure!(run.code == 1 && run.stderr.contains("no majority"), "{run}");
    ensure!(run.stderr.contains("first add a node"), "{run}");

    // Replace the damaged node. This order works too, but needs the new node for a majority.
    let new = cluster.launch_joining()?;
    let node = cluster.node(new);
    let (id, grpc, peer, http) = (
        new.to_string(),
        node.grpc.clone(),
        node.peer.clone(),
        node.http.clone(),
    );
    let add = [
        "cluster", "add", &id, "--peer", &peer, "--grpc", &grpc, "--http", &http,
    ];
    cli.run(&add).await?.success()?;
    cli.run(&["cluster", "remove", &to]).await?.success()?;
    cluster.node_mut(victim).terminate().await?;
    cluster.node_mut(new).await_ready().await?;
    load.goes_on().await?;
    ensure!(load.given_up().is_empty(), "{:?}", load.given_up());
    load.finish(&cluster).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_with_a_stopped_replica_and_a_lost_node_is_unavailable() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let flow = flow_of(&cluster, 1).await?;
    cluster.node_mut(1).terminate().await?;
    let state = cluster.node(1).data_dir.join("state/1/00000000");
    for manifest in damage::files(&state, "MANIFEST", "")? {
        damage::flip_all_over(&manifest)?;
    }
    cluster.node_mut(1).launch()?;
    let known_leader = async |cluster: &Cluster| {
        let status = cluster.status_of(1).await.ok()?;
        let found = status.partitions.into_iter().find(|p| p.id == 1)?;
        (!found.fault.is_empty()).then_some(found.leader)
    };
    let leader = until("the damaged node knows the leader", async || {
        known_leader(&cluster).await.filter(|leader| *leader > 1)
    })
    .await?;
    cluster.node_mut(leader).kill()?;
    until("the damaged node knows no leader", async || {
        known_leader(&cluster).await.filter(|leader| *leader == 0)
    })
    .await?;

    let (request, json) = (
        format!("POST /hook/{flow}"),
        [("content-type", "application/json")],
    );
    let hook = http::send(&cluster.node(1).http, &request, &json, b"{}").await?;
    ensure!(hook.status == 503, "{hook:?}");
    ensure!(hook.header("retry-after").is_some(), "{hook:?}");

    let healthy = if leader == 2 { 3 } else { 2 };
    let cause = format!("the replica on node 1 has stopped, node {leader} is missing");
    until("the status names the cause", async || {
        let problems = cluster.status_of(healthy).await.ok()?.problems;
        problems
            .iter()
            .any(|problem| problem.text.contains(&cause))
            .then_some(())
    })
    .await?;

    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let backup = ["backup", "create", &place, "--timeout", "3s"];
    until("a backup names the partition", async || {
        let run = cluster.cli().run(&backup).await.ok()?;
        run.stderr
            .contains("partition 1 has no leader")
            .then_some(())
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_is_cut_off_takes_no_names_from_its_catalog() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let document = "name: closed\ntrigger: {webhook: false}\n\
        graph: {nodes: [{id: a, componentId: nobody, function: f}], edges: []}";
    cluster.client().await?.apply_and_start(document).await?;
    let address = cluster.node(1).http.clone();
    let answers = async |status: u16| {
        let json = [("content-type", "application/json")];
        let hook = http::send(&address, "POST /hook/closed", &json, b"{}").await;
        hook.ok().filter(|hook| hook.status == status)
    };
    until("the node rejects the webhook", || answers(404)).await?;
    for id in [2, 3] {
        cluster.node_mut(id).kill()?;
    }
    // Another flow may have the name by now, and senders do not repeat a request after 404.
    until("the node doubts the name", || answers(503)).await?;
    Ok(())
}

/// Damages the journal of a partition in the files of a running node. Only reads of the journal use these files.
fn damage_journal(cluster: &Cluster, node: u64, partition: u32) -> Result<()> {
    let state = format!("state/{partition}/00000000");
    let state = cluster.node(node).data_dir.join(state);
    for table in damage::tables_of(&state, "journal")? {
        damage::flip_all_over(&table)?;
    }
    Ok(())
}

/// Waits until a node has stopped a damaged partition and another node leads it. The node must report this in its
/// status, in `/ready`, and once in its log.
async fn has_stopped(cluster: &Cluster, node: u64, partition: u32) -> Result<()> {
    until("another node leads the damaged partition", async || {
        let status = cluster.status_of(node).await.ok()?;
        let found = status.partitions.into_iter().find(|p| p.id == partition)?;
        (found.fault.contains("damaged") && ![0, node].contains(&found.leader)).then_some(())
    })
    .await?;
    let (code, body) = http::get(&cluster.node(node).http, "/ready").await?;
    let why = format!(" {partition} has stopped on this node");
    ensure!(code == 503 && body.contains(&why), "{code} {body}");
    let log = cluster.node(node).log_text();
    let lines: Vec<_> = log
        .lines()
        .filter(|l| l.contains("partition stopped on this node"))
        .collect();
    ensure!(
        lines.len() == 1 && lines[0].contains("docs/operations.md"),
        "{lines:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_stops_and_changes_its_leader_when_a_read_finds_damage() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let load = Load::start(&cluster, STARTERS).await?;
    load.goes_on().await?;
    let hurt = load.home();
    let victim = cluster.leader_of(hurt).await?;
    // A drain writes all rows to files.
    cluster.node_mut(victim).terminate().await?;
    cluster.restart(victim).await?;
    let (to, partition) = (victim.to_string(), hurt.to_string());
    let transfer = [
        "cluster",
        "transfer",
        "--to",
        &to,
        "--partition",
        &partition,
    ];
    cluster.cli().run(&transfer).await?.success()?;
    load.goes_on().await?;
    damage_journal(&cluster, victim, hurt)?;
    let read = Chain::read(&cluster.client_of(victim).await?, hurt).await;
    ensure!(read.is_err(), "a damaged journal must not be readable");
    has_stopped(&cluster, victim, hurt).await?;
    load.goes_on().await?;
    ensure!(load.given_up().is_empty(), "{:?}", load.given_up());
    cluster.node_mut(victim).terminate().await?;
    let mark = cluster
        .node(victim)
        .data_dir
        .join(format!("state/{hurt}/DAMAGED"));
    ensure!(
        mark.exists(),
        "the next start would not look for the damage"
    );
    load.finish(&cluster).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_node_gets_its_snapshot_from_an_undamaged_node() -> Result<()> {
    let mut cluster = Cluster::builder(3)
        .settings("[raft]\nsnapshot_entries = 100\nsnapshot_keep = 400\n")
        .start()
        .await?;
    let load = Load::start(&cluster, STARTERS).await?;
    let hurt = load.home();
    let victim = cluster.leader_of(hurt).await?;
    until(
        "the node has a snapshot and has purged its log",
        async || {
            let status = cluster.status_of(victim).await.ok()?;
            let found = status.partitions.into_iter().find(|p| p.id == hurt)?;
            (found.snapshot_index > 500).then_some(())
        },
    )
    .await?;
    damage_journal(&cluster, victim, hurt)?;
    let new = cluster.launch_joining()?;
    let node = cluster.node(new);
    let (id, grpc, peer) = (new.to_string(), node.grpc.clone(), node.peer.clone());
    let cli = cluster.cli();
    let add = ["cluster", "add", &id, "--peer", &peer, "--grpc", &grpc];
    cli.run(&add).await?.success()?;
    cluster.node_mut(new).await_ready().await?;
    Chain::read(&cluster.client_of(new).await?, hurt)
        .await
        .context("the new node must get the journal from an undamaged node")?;
    has_stopped(&cluster, victim, hurt).await?;
    let damaged = victim.to_string();
    cli.run(&["cluster", "remove", &damaged]).await?.success()?;
    cluster.node_mut(victim).terminate().await?;
    load.finish(&cluster).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_whose_folder_is_old_or_deleted_stops_alone() -> Result<()> {
    let settings = "[raft]\nsnapshot_entries = 100\nsnapshot_keep = 10\n";
    let mut cluster = Cluster::builder(1).settings(settings).start().await?;
    let load = Load::start(&cluster, STARTERS).await?;
    let hurt = load.home();
    let partition = async |cluster: &Cluster| {
        let status = cluster.status_of(1).await.ok()?;
        status.partitions.into_iter().find(|p| p.id == hurt)
    };
    until("the node has purged its log", async || {
        (partition(&cluster).await?.snapshot_index > 100).then_some(())
    })
    .await?;
    cluster.node_mut(1).terminate().await?;
    let folder = cluster.node(1).data_dir.join(format!("state/{hurt}"));
    let old = cluster.node(1).data_dir.with_file_name("old");
    damage::copy_folder(&folder, &old)?;
    cluster.restart(1).await?;
    let copied = until("the node reports the partition", async || {
        Some(partition(&cluster).await?.applied_index)
    })
    .await?;
    until("the node has purged its log beyond the copy", async || {
        (partition(&cluster).await?.snapshot_index > copied + 200).then_some(())
    })
    .await?;
    load.finish(&cluster).await?;
    cluster.node_mut(1).terminate().await?;
    for is_old in [true, false] {
        fs::remove_dir_all(&folder)?;
        if is_old {
            damage::copy_folder(&old, &folder)?;
        }
        cluster.node_mut(1).launch()?;
        let fault = until("the node reports the loss", async || {
            Some(partition(&cluster).await?.fault).filter(|fault| !fault.is_empty())
        })
        .await?;
        ensure!(fault.contains(&*folder.to_string_lossy()), "{fault}");
        cluster.node_mut(1).kill()?;
    }
    Ok(())
}
