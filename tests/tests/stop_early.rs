//! A node must also stop cleanly if it gets SIGTERM while it still waits for the other nodes of its cluster.
//! SIGHUP must not stop it.

use std::process::Command;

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

#[tokio::test(flavor = "multi_thread")]
async fn node_whose_start_hangs_ends_at_the_deadline_of_its_stop() -> Result<()> {
    let mut cluster = Cluster::builder(3).prepare()?;
    let node = cluster.node_mut(1);
    // Nobody writes to this pipe, so reading it hangs like a file on a lost network disk.
    let key = node.config.with_file_name("hanging.key");
    ensure!(Command::new("mkfifo").arg(&key).status()?.success());
    node.set_variable("TIDEMILL_SECRETS_KEY_FILE", key.to_str());
    node.set_variable("TIDEMILL_DRAIN_DEADLINE", Some("1s"));
    node.launch()?;
    until("the node handles SIGTERM", || {
        std::future::ready(node.handles(Signal::TERM).then_some(()))
    })
    .await?;
    let status = node.terminate().await?;
    ensure!(!status.success(), "it ended with {status}");
    Ok(())
}
