//! Tenants share the last space of a disk that is nearly full.

use std::time::Duration;

use anyhow::{Result, ensure};
use tidemill_sdk::{
    Client, Token,
    api::{Message, StartExecutionRequest},
};
use tidemill_tests::{Cluster, Tmpfs};

use crate::full_disk::letters;

const FLOW: &str = "{name: a, graph: {nodes: [{id: a, componentId: log, function: write}]}}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounted_disk_keeps_its_last_space_from_a_tenant_with_small_starts() -> Result<()> {
    let disk = Tmpfs::mount(768 << 20)?;
    let cluster = Cluster::builder(1)
        .settings("[access]\nrequired = true\n[storage]\nreserve = \"128MiB\"\n")
        .data_root(1, disk.path())
        .start()
        .await?;
    let config = cluster.node(1).config.display().to_string();
    let create = ["admin", "create", "ada", "--config", &config];
    let ada = cluster.cli().run(&create).await?.success()?.stdout;
    let mut create = cluster
        .cli()
        .command(&["tenant", "create", "acme", "--admin", "bob"]);
    let created = create.env("TIDEMILL_TOKEN", ada.trim()).output().await?;
    ensure!(created.status.success(), "{created:?}");
    let with_flow = async |token: &str| {
        let client = Client::builder(cluster.endpoints()).token(Token::new(token.trim())?);
        let client = client.retry(false).connect().await?;
        client.apply_and_start(FLOW).await?;
        anyhow::Ok(client)
    };
    let modest = with_flow(&ada).await?;
    let greedy = with_flow(&String::from_utf8(created.stdout)?).await?;

    // This leaves 30 MiB above the reserve. The tenant would need 32 MiB to be over its equal share.
    let free = rustix::fs::statvfs(disk.path())?;
    let filler = free.f_bavail * free.f_frsize - (158 << 20);
    std::fs::write(disk.path().join("other"), vec![1; usize::try_from(filler)?])?;
    let start = |bytes: usize, seed: u64| StartExecutionRequest {
        flow: "a".into(),
        message: Some(Message {
            data: format!("\"{}\"", letters(bytes, seed)).into(),
            ..Message::default()
        }),
        ..StartExecutionRequest::default()
    };
    // A node looks at its disk twice a second. Meanwhile, the tenant must not fill the rest of it.
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    let mut seed = 0;
    let rejected = loop {
        pace.tick().await;
        seed += 1;
        if let Err(rejected) = greedy.start_execution(start(32 << 10, seed)).await {
            break rejected;
        }
    };
    ensure!(
        rejected.message.contains("this tenant stores more"),
        "{rejected:?}"
    );
    let other = modest.start_execution(start(1, 0)).await?.execution_id;
    modest.wait(&other, Duration::from_secs(30)).await?;
    Ok(())
}
