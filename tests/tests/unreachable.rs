//! A leader's own calls succeed, but nobody can connect to it. The other nodes must take over.

use std::time::Duration;

use anyhow::{Result, ensure};
use tidemill_sdk::api::StartExecutionRequest;
use tidemill_test_servers::free_address;
use tidemill_tests::{Cluster, until, within};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
};

const PATIENCE: Duration = Duration::from_secs(90);
const FLOW: &str = "{name: note, graph: {nodes: [{id: a, componentId: log, function: write}]}}";

/// Forwards connections while `is_open` is true, and closes them otherwise.
async fn firewall(port: TcpListener, to: String, is_open: watch::Receiver<bool>) {
    while let Ok((mut outer, _)) = port.accept().await {
        let (to, mut is_open) = (to.clone(), is_open.clone());
        let forward = async move {
            let mut inner = TcpStream::connect(to).await?;
            inner.set_nodelay(true)?;
            outer.set_nodelay(true)?;
            copy_bidirectional(&mut outer, &mut inner).await
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = is_open.wait_for(|is_open| !is_open) => {}
                _ = forward => {}
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_nobody_can_connect_to_gives_up_and_says_why() -> Result<()> {
    let mut cluster = Cluster::builder(3).partitions(1).prepare()?;
    let (open, is_open) = watch::channel(true);
    let (first, inner) = (cluster.node_mut(1), free_address().to_string());
    first.set_variable("TIDEMILL_PEER", Some(&inner));
    let port = TcpListener::bind(&first.peer).await?;
    tokio::spawn(firewall(port, inner, is_open));
    for node in &mut cluster.nodes {
        node.launch()?;
    }
    for node in &mut cluster.nodes {
        node.await_ready().await?;
    }
    let (cli, client) = (cluster.cli(), cluster.client_of(2).await?);
    client.apply_and_start(FLOW).await?;
    until("node 1 leads", async || {
        let transfer = cli.run(&["cluster", "transfer", "--to", "1"]).await;
        transfer.ok()?.success().ok()
    })
    .await?;

    open.send(false)?;
    within(PATIENCE, "other nodes lead everything", async || {
        let partitions = cluster.status_of(2).await.ok()?.partitions;
        partitions.iter().all(|seen| seen.leader > 1).then_some(())
    })
    .await?;
    let start = StartExecutionRequest {
        flow: "note".into(),
        ..StartExecutionRequest::default()
    };
    client.start_execution(start).await?;
    within(PATIENCE, "node 1 says why it is not ready", async || {
        let mut problems = cluster.status_of(1).await.ok()?.problems.into_iter();
        problems.find(|problem| problem.name == "port_unreachable" && problem.not_ready)
    })
    .await?;

    open.send(true)?;
    cluster.node_mut(1).await_ready().await?;
    let problems = cluster.status_of(1).await?.problems;
    ensure!(
        problems
            .iter()
            .all(|problem| problem.name != "port_unreachable")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_wrong_stored_address_gives_up_although_its_configured_one_works()
-> Result<()> {
    let cluster = Cluster::builder(3).partitions(1).start().await?;
    let (open, is_open) = watch::channel(true);
    let (first, outer) = (cluster.node(1), free_address().to_string());
    let port = TcpListener::bind(&outer).await?;
    tokio::spawn(firewall(port, first.peer.clone(), is_open));
    let cli = cluster.cli();
    let add = [
        "cluster",
        "add",
        "1",
        "--peer",
        &outer,
        "--grpc",
        &first.grpc,
    ];
    cli.run(&add).await?.success()?;
    until("node 1 leads", async || {
        let transfer = cli.run(&["cluster", "transfer", "--to", "1"]).await;
        transfer.ok()?.success().ok()
    })
    .await?;

    open.send(false)?;
    within(PATIENCE, "other nodes lead everything", async || {
        let partitions = cluster.status_of(2).await.ok()?.partitions;
        partitions.iter().all(|seen| seen.leader > 1).then_some(())
    })
    .await?;
    first.logs("no other node can connect to this node").await
}
