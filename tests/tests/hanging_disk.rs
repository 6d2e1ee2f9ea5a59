//! Lets the disk of a leader hang, with a preloaded library. The other nodes must take over, and the node must say what is wrong.

use std::time::{Duration, Instant};

use anyhow::Result;
use tidemill_tests::{
    Cluster, Load,
    campaign::tools::{Switches, Tools},
    within,
};

const PATIENCE: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_continues_while_the_disk_of_its_leader_hangs() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let tools = Tools::build(folder.path())?;
    let mut cluster = Cluster::builder(3).prepare()?;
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
    let leader = cluster.leader_of(load.home()).await?;
    let disk = &disks[usize::try_from(leader)? - 1];
    disk.sync_delay(Duration::from_secs(3_600))?;

    within(PATIENCE, "the node reports its disk", async || {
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

    disk.sync_delay(Duration::ZERO)?;
    cluster.node_mut(leader).await_ready().await?;
    load.finish(&cluster).await?;
    Ok(())
}
