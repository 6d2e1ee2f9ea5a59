//! Upgrades a cluster node by node under load, and back. All nodes run the same binary. With an environment variable,
//! it behaves like an older release, which does not know the newest level. `make torture OLD=FILE` uses two real
//! releases.

use std::time::Duration;

use anyhow::{Result, ensure};
use tidemill_tests::{Cluster, Load, until};
use tidemill_types::level::Levels;

const LEVEL_MAX: &str = "TIDEMILL_TEST_LEVEL_MAX";
const NEW: u32 = Levels::KNOWN.max;
const OLD: u32 = NEW - 1;
/// Maximum time until a node that is too old has ended, even while a build runs on the same machine.
const END_TIMEOUT: Duration = Duration::from_secs(30);

/// Stops a node and starts it with a release that knows levels up to `level_max`.
async fn install(cluster: &mut Cluster, id: u64, level_max: u32) -> Result<()> {
    let node = cluster.node_mut(id);
    if node.pid().is_some() {
        node.terminate().await?;
    }
    node.set_variable(LEVEL_MAX, Some(&level_max.to_string()));
    node.launch()
}

async fn level(cluster: &Cluster, id: u64) -> Result<u32> {
    Ok(cluster.status_of(id).await?.level)
}

/// Waits until a node has ended by itself, because its release is too old. Its log must say what to do.
async fn is_refused(cluster: &mut Cluster, id: u64) -> Result<()> {
    let node = cluster.node_mut(id);
    let status = node.await_end(END_TIMEOUT).await?;
    let log = node.log_tail();
    ensure!(status.code() == Some(1), "{status}:\n{log}");
    ensure!(log.contains("the release on this node is too old"), "{log}");
    ensure!(
        log.contains("install the release that the other nodes run"),
        "{log}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_can_go_back_until_all_have_the_new_release() -> Result<()> {
    let builder = Cluster::builder(3).variable(LEVEL_MAX, &OLD.to_string());
    let mut cluster = builder.start().await?;
    let load = Load::start(&cluster, 2).await?;
    ensure!(level(&cluster, 1).await? == OLD);

    for id in [1, 2] {
        install(&mut cluster, id, NEW).await?;
        cluster.node_mut(id).await_ready().await?;
        load.goes_on().await?;
    }
    let cli = cluster.cli();
    cli.run(&["cluster", "transfer", "--to", "1"])
        .await?
        .success()?;
    until("node 1 waits only for node 3", async || {
        let log = cluster.node(1).log_text();
        log.contains("older release on node 3").then_some(())
    })
    .await?;
    ensure!(level(&cluster, 1).await? == OLD);
    until("the status names only node 3 as older", async || {
        let mut problems = cluster.status_of(1).await.ok()?.problems;
        problems.retain(|problem| problem.name == "older_release");
        (problems.len() == 1 && problems[0].text.starts_with("node 3 ")).then_some(())
    })
    .await?;

    install(&mut cluster, 1, OLD).await?;
    cluster.node_mut(1).await_ready().await?;
    load.goes_on().await?;

    for id in [1, 3] {
        install(&mut cluster, id, NEW).await?;
        cluster.node_mut(id).await_ready().await?;
    }
    for id in 1..=3 {
        until("the new level", async || {
            (level(&cluster, id).await.ok()? == NEW).then_some(())
        })
        .await?;
    }
    load.goes_on().await?;

    // From now on, neither a member nor a new node can have the older release.
    install(&mut cluster, 2, OLD).await?;
    is_refused(&mut cluster, 2).await?;
    let new = cluster.launch_joining()?;
    is_refused(&mut cluster, new).await?;
    load.goes_on().await?;

    install(&mut cluster, 2, NEW).await?;
    cluster.node_mut(2).await_ready().await?;
    load.finish(&cluster).await?;
    Ok(())
}
