//! Lets the disk of a leader hang, with a preloaded library. The other nodes must take over, and the node must say what is wrong.

use std::time::{Duration, Instant};

use anyhow::Result;
use tidemill_tests::{
    Cluster, Load,
    campaign::tools::{Switches, Tools},
    within,
};
use tokio::task::JoinSet;

const PATIENCE: Duration = Duration::from_secs(90);
/// After this number of starts, the files have rows that are in no cache.
const STARTS_THAT_FILL_FILES: usize = 500;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_continues_while_the_disk_of_its_leader_hangs() -> Result<()> {
    continues(Hang::Syncs).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_continues_while_reads_of_its_leader_hang() -> Result<()> {
    continues(Hang::Reads).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Hang {
    Syncs,
    Reads,
}

async fn continues(hang: Hang) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let tools = Tools::build(folder.path())?;
    let mut builder = Cluster::builder(3);
    if hang == Hang::Reads {
        // Each snapshot flushes the rows to files.
        builder = builder.settings("[raft]\nsnapshot_entries = 100\n");
    }
    let mut cluster = builder.prepare()?;
    let mut disks = Vec::new();
    for node in &mut cluster.nodes {
        let switches = Switches::create(folder.path().join(node.id.to_string()))?;
        node.preload(&tools, &switches);
        node.launch()?;
        disks.push(switches);
    }
    for node in &mut cluster.nodes {
        node.await_ready().await?;
    }
    let load = Load::start(&cluster, 2).await?;
    load.goes_on().await?;
    while hang == Hang::Reads && load.acknowledged() < STARTS_THAT_FILL_FILES {
        load.goes_on().await?;
    }
    let leader = cluster.leader_of(load.home()).await?;
    let disk = &disks[usize::try_from(leader)? - 1];
    let mut readers = JoinSet::new();
    match hang {
        Hang::Syncs => disk.sync_delay(Duration::from_secs(3_600))?,
        Hang::Reads => {
            let (client, started) = (cluster.client().await?, load.started());
            disk.hang_reads(true)?;
            // The load alone may find all its rows in memory.
            readers.spawn(async move {
                for execution in started.into_values() {
                    let _ = client.wait(&execution, PATIENCE).await;
                }
            });
        }
    }

    within(PATIENCE, "the node reports its disk", async || {
        // Requests read on the threads of the gateway, so hanging reads can keep the node from answering.
        if hang == Hang::Reads {
            let log = cluster.node(leader).log_text();
            return log.contains("a read has not ended").then_some(());
        }
        let problems = cluster.status_of(leader).await.ok()?.problems;
        let mut problems = problems.iter();
        problems
            .any(|problem| problem.name == "disk_hangs" && problem.not_ready)
            .then_some(())
    })
    .await?;
    within(PATIENCE, "other nodes lead everything", async || {
        let partitions = cluster.status_of(leader % 3 + 1).await.ok()?.partitions;
        let mut leaders = partitions.iter().map(|partition| partition.leader);
        leaders.all(|id| id != 0 && id != leader).then_some(())
    })
    .await?;
    load.acknowledged_since(Instant::now()).await?;

    readers.abort_all();
    disk.hang_reads(false)?;
    disk.sync_delay(Duration::ZERO)?;
    cluster.node_mut(leader).await_ready().await?;
    load.finish(&cluster).await?;
    Ok(())
}
