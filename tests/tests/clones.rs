//! A second process runs with the id and the data of a node.

use anyhow::Result;
use tidemill_tests::{Cluster, damage::copy_folder, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_a_rejected_clone() -> Result<()> {
    let mut cluster = Cluster::builder(3).partitions(1).start().await?;
    let mut other_machines = Cluster::builder(3).partitions(1).prepare()?;
    let clone = other_machines.node_mut(2);
    cluster.node_mut(2).terminate().await?;
    copy_folder(&cluster.node(2).data_dir, &clone.data_dir)?;
    cluster.restart(2).await?;
    clone.wait_for_command();
    clone.launch()?;
    let cli = cluster.cli();
    until("the status names the clone", async || {
        let said = cli.run(&["cluster", "status"]).await.ok()?.stdout;
        said.contains("a clone of node 2 runs at 127.")
            .then_some(())
    })
    .await
}
