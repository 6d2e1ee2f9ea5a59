//! A node must also stop cleanly if it gets SIGTERM while it still waits for the other nodes of its cluster.
//! SIGHUP must not stop it.

use anyhow::{Result, ensure};
use rustix::process::Signal;
use tidemill_tests::{Cluster, http, until};

/// Number of attempts. The signal arrives at a different moment each time.
const TRIES: usize = 8;

#[tokio::test(flavor = "multi_thread")]
async fn node_stops_on_sigterm_while_it_waits_for_its_peers() -> Result<()> {
    let mut cluster = Cluster::builder(3).prepare()?;
    let node = cluster.node_mut(1);
    for _ in 0..TRIES {
        node.launch()?;
        let address = node.http.clone();
        until("the node responds", || async {
            http::get(&address, "/live").await.ok()
        })
        .await?;
        let status = node.terminate().await?;
        ensure!(
            status.success(),
            "it ended with {status}:\n{}",
            node.log_tail()
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_certificates_survives_sighup() -> Result<()> {
    let mut cluster = Cluster::builder(3).prepare()?;
    let node = cluster.node_mut(1);
    node.launch()?;
    let address = node.http.clone();
    until("the node responds", || async {
        http::get(&address, "/live").await.ok()
    })
    .await?;
    node.signal(Signal::HUP)?;
    let status = node.terminate().await?;
    ensure!(status.success(), "it ended with {status}");
    Ok(())
}
