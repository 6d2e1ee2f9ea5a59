//! Records a test from an execution of a real node, and replays the execution against a changed flow.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tidemill_sdk::{
    MessageJson as _,
    api::{Message, StartExecutionRequest},
};
use tidemill_tests::{Api, Cluster, Reaction};

const CONNECTION: &str = "{name: shop, baseUrl: 'URL/v2', networks: [127.0.0.0/8]}";
const FLOW: &str = r#"
name: orders
graph:
  nodes:
    - id: fetch
      componentId: http
      function: request
      connection: shop
      fields:
        path: /orders
        query: {shop: "{% shop %}"}
        pages: {next: "{% $response.body.next %}", items: "{% $response.body.orders %}"}
    - id: push
      componentId: http
      function: request
      connection: shop
      fields: {method: POST, path: "/orders/{% id %}", body: {cents: "{% euros * 100 %}"}}
    - {id: alert, componentId: log, function: write}
    - {id: answer, componentId: respond, function: reply, join: all, fields: {body: done}}
  edges:
    - {source: fetch, target: push}
    - {source: push, target: answer}
    - {source: push, target: alert, on: error}
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recorded_test_passes_and_replay_shows_what_a_change_does() -> Result<()> {
    let api = Api::start(|_, request| match request.path.as_str() {
        "/v2/orders?shop=7" => Reaction::ok(json!({
            "orders": [{ "id": 1, "euros": 5 }, { "id": 2, "euros": 6 }], "next": "/v2/orders?page=2",
        })),
        "/v2/orders?page=2" => Reaction::ok(json!({ "orders": [{ "id": 3, "euros": 7 }] })),
        // Only one succeeds, because a join has its messages in the order in which their steps have ended.
        "/v2/orders/1" | "/v2/orders/2" => Reaction::status(422, json!({ "reason": "closed" })),
        path => Reaction::status(201, json!({ "booked": path })),
    })
    .await?;
    let cluster = Cluster::start(1).await?;
    let (client, cli) = (cluster.client().await?, cluster.cli());
    let folder = tempfile::tempdir()?;
    let file = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).map(|()| path.display().to_string())
    };
    let shop = file("shop.yaml", &CONNECTION.replace("URL", &api.url))?;
    cli.run(&["apply", "-f", &shop]).await?.success()?;
    client.apply_and_start(FLOW).await?;
    let request = StartExecutionRequest {
        flow: "orders".to_owned(),
        message: Some(Message::from_json(&json!({ "shop": 7 }))),
        ..StartExecutionRequest::default()
    };
    let ran = client.run(request, Duration::from_secs(120)).await?;
    ensure!(ran.ended, "{ran:?}");
    let requests = api.received().len();

    let flow = file("orders.yaml", FLOW)?;
    let record = ["flow", "test", &flow, "--record", &ran.execution_id];
    let recorded = cli.run(&record).await?.success()?;
    ensure!(!recorded.stderr.contains("not "), "{recorded:?}");
    let test = file("orders.test.yaml", &recorded.stdout)?;
    cli.run(&["flow", "test", &test]).await?.success()?;

    let replay = ["flow", "test", &flow, "--replay", "orders", "--since", "1d"];
    let same = cli.json(&replay).await?;
    ensure!(same[0]["tests"][0]["passed"] == true, "{same}");

    file(
        "orders.yaml",
        &FLOW.replace("euros * 100", "euros * (id = 3 ? 10 : 100)"),
    )?;
    let changed = cli
        .run(&[&replay[..], &["--output", "json"]].concat())
        .await?;
    let report = changed.document()?;
    let differences = report[0]["tests"][0]["differences"].as_array();
    let differences = differences.context("a list of differences")?;
    let expected = json!({ "place": "push.sent[2].body.cents", "expected": "700", "actual": "70" });
    ensure!(differences[..] == [expected], "{report}");
    ensure!(changed.success().is_err());
    ensure!(
        api.received().len() == requests,
        "a test has sent a request"
    );
    Ok(())
}
