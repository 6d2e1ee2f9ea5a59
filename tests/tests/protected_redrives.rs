//! Redrives many steps whose outcomes are unknown, but whose requests have idempotency keys.

use anyhow::{Result, ensure};
use serde_json::json;
use tidemill_tests::{Api, Cluster, Reaction, until};

const FLOW: &str = "name: pay
graph:
  nodes:
    - {id: call, componentId: http, function: request, connection: shop, retry: {maxAttempts: 1}, fields: {method: POST}}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_redrive_sends_a_request_only_while_the_api_knows_its_key() -> Result<()> {
    let api = Api::start(|_, _| Reaction::status(503, json!("down"))).await?;
    let cluster = Cluster::start(1).await?;
    let (client, cli) = (cluster.client().await?, cluster.cli());
    let connect = async |time: &str| {
        let connection = json!({
            "baseUrl": api.url, "networks": ["127.0.0.0/8"], "idempotencyHeader": "key", "idempotencyTime": time,
        });
        let resource =
            tidemill_proto::json::from_json(&json!({ "name": "shop", "connection": connection }));
        let request = tidemill_sdk::api::ApplyResourceRequest {
            resource: resource.ok(),
            ..Default::default()
        };
        client.send(request).await
    };
    connect("24h").await?;
    client.apply_and_start(FLOW).await?;
    client.start("pay", &json!({})).await?;
    let has_failed = async || {
        let failed = cli.json(&["execution", "list", "--failed"]).await.ok()?;
        failed.get(0).map(drop)
    };
    for (time, redriven, requests) in [("24h", 1, 2), ("1ms", 1, 2), ("1ms", 0, 2)] {
        until("the execution has failed", &has_failed).await?;
        connect(time).await?;
        let total = cli
            .json(&["execution", "redrive", "--failed", "--since", "1h"])
            .await?;
        ensure!(total["redriven"] == redriven, "{time}: {total}");
        until("the execution has failed again", &has_failed).await?;
        ensure!(api.received().len() == requests, "{:?}", api.received());
    }
    Ok(())
}
