//! `tidemill mcp`, as an assistant uses it: docs/assistants.md.

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use tidemill_sdk::api::{ApplyFlowRequest, GetFlowRequest};
use tidemill_tests::{Cli, Cluster, http, workspace::root};

const OTHERS: &str = "
---
{name: payroll, graph: {nodes: [{id: a, componentId: log, function: write}]}}
---
name: early
description: Replies
trigger: {tool: true}
graph:
  nodes:
    - {id: a, componentId: respond, function: reply, fields: {status: 409, body: 7}}
    - {id: b, componentId: wait, function: delay, fields: {duration: 1h}}
  edges: [{source: a, target: b}]
---
{name: slow, description: Waits, trigger: {tool: true}, graph: {nodes: [{id: a, componentId: wait, function: delay, fields: {duration: 1h}}]}}
";

/// Sends requests, and returns their answers in the same order.
async fn ask(cli: &Cli, wait: &str, requests: &[(&str, Value)]) -> Result<Vec<Value>> {
    let mut lines = r#"{"jsonrpc": "2.0", "method": "notifications/initialized"}"#.to_owned();
    for (id, (method, params)) in requests.iter().enumerate() {
        let request = json!({"jsonrpc": "2.0", "id": id, "method": method, "params": params});
        lines = format!("{lines}\n{request}");
    }
    let output = cli.run_with_input(&["mcp", "--wait", wait], &lines).await?;
    let mut answers = output.success()?.documents()?;
    answers.sort_by_key(|answer| answer["id"].as_u64());
    assert_eq!(answers.len(), requests.len());
    Ok(answers)
}

fn call(name: &str, arguments: Value) -> (&'static str, Value) {
    ("tools/call", json!({"name": name, "arguments": arguments}))
}

fn text(answer: &Value) -> &str {
    answer["result"]["content"][0]["text"]
        .as_str()
        .unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn assistant_reaches_only_the_flows_that_are_tools() -> Result<()> {
    let guide = std::fs::read_to_string(root().join("docs/assistants.md"))?;
    let example = guide.split("```").nth(1).context("an example")?;
    let flows = format!("{}{OTHERS}", example.trim_start_matches("yaml"));
    let cluster = Cluster::start(1).await?;
    let cli = cluster.cli();
    cli.run_with_input(&["apply", "-f", "-", "--start"], &flows)
        .await?
        .success()?;
    let other = cli.json(&["execution", "start", "payroll"]).await?;
    let stateless =
        |revision| json!({"_meta": {"io.modelcontextprotocol/protocolVersion": revision}});
    let requests = [
        ("initialize", json!({"protocolVersion": "2025-06-18"})),
        ("tools/list", stateless("2026-07-28")),
        ("tools/list", stateless("2099-01-01")),
        call("gross-price", json!({"net": 100})),
        call("gross-price", json!({"net": "100"})),
        call("payroll", json!({})),
        call(
            "tidemill_result",
            json!({"execution": other["execution_id"]}),
        ),
    ];
    let answers = ask(&cli, "2m", &requests).await?;
    assert_eq!(answers[0]["result"]["protocolVersion"], "2025-06-18");
    let tools = answers[1]["result"]["tools"].as_array().context("tools")?;
    let mut names: Vec<_> = tools
        .iter()
        .filter_map(|tool| tool["name"].as_str())
        .collect();
    names.sort_unstable();
    assert_eq!(names, ["early", "gross-price", "slow", "tidemill_result"]);
    assert!(
        tools
            .iter()
            .any(|tool| tool["inputSchema"]["required"] == json!(["net"]))
    );
    assert_eq!(
        answers[2]["error"]["data"]["supported"],
        json!(["2026-07-28"])
    );
    assert_eq!(text(&answers[3]), r#"{"gross":119}"#);
    assert!(
        text(&answers[4]).starts_with("the argument net: ")
            && answers[4]["result"]["isError"] == true
    );
    for refused in &answers[5..] {
        assert_eq!(refused["error"]["code"], -32602, "{refused}");
    }
    let reason = answers[6]["error"]["message"].to_string();
    assert!(reason.contains("does not belong to a tool"), "{reason}");

    let long = r#"{"id": 1, "method": "tools/call", "params": {"name": "gross-price", "arguments": {"net": NET}}}"#;
    for net in ["10000000000000000000001", "9007199254740993.0"] {
        let output = cli
            .run_with_input(&["mcp"], &long.replace("NET", net))
            .await?;
        let answers = output.success()?.documents()?;
        assert!(
            text(&answers[0]).contains("would lose digits, so nothing"),
            "{answers:?}"
        );
    }

    let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
    let mut lines = vec![r#"{"id": 7, "method": "tools/call", "params": {"na"#.to_owned()];
    for bad in ["1e400", r#""\ud800""#, deep.as_str()] {
        let params =
            format!(r#"{{"name": "gross-price", "arguments": {{"id": 1, "net": {bad}}}}}"#);
        lines.push(format!(
            r#"{{"method": "tools/call", "params": {params}, "id": 7}}"#
        ));
    }
    let output = cli.run_with_input(&["mcp"], &lines.join("\n")).await?;
    let answers = output.success()?.documents()?;
    assert_eq!(answers.len(), lines.len());
    for answer in &answers {
        assert_eq!(answer["id"], 7, "{answer}");
        assert_eq!(answer["error"]["code"], -32700, "{answer}");
    }

    let early = ask(&cli, "2m", &[call("early", json!({}))]).await?;
    assert_eq!(text(&early[0]), "7");
    assert_eq!(early[0]["result"]["isError"], true);

    let running = ask(&cli, "10ms", &[call("slow", json!({}))]).await?;
    let (id, _) = text(&running[0])
        .split_once(" is still running")
        .context("an id")?;
    cli.run(&["execution", "cancel", id]).await?.success()?;
    let ended = ask(
        &cli,
        "2m",
        &[call("tidemill_result", json!({"execution": id}))],
    )
    .await?;
    assert!(text(&ended[0]).contains("cancelled"), "{ended:?}");
    let (status, _) = http::get(&cluster.node(1).http, "/hook/slow").await?;
    assert_eq!(status, 404);

    cli.run(&["flow", "stop", "slow"]).await?.success()?;
    let result = call("tidemill_result", json!({"execution": id}));
    let stopped = ask(&cli, "2m", &[result]).await?;
    assert_eq!(text(&stopped[0]), text(&ended[0]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renamed_flow_is_offered_under_the_name_that_calls_it() -> Result<()> {
    let document = |name: &str, is_tool: bool| {
        let node = json!({"id": "a", "componentId": "respond", "function": "reply", "fields": {"body": 7}});
        let flow = json!({"name": name, "description": "Replies", "trigger": {"tool": is_tool, "webhook": false}, "graph": {"nodes": [node]}});
        flow.to_string()
    };
    let cluster = Cluster::start(1).await?;
    let (cli, client) = (cluster.cli(), cluster.client().await?);
    cli.run_with_input(&["apply", "-f", "-", "--start"], &document("old", true))
        .await?
        .success()?;
    let flow = "old".to_owned();
    let found = client.send(GetFlowRequest { flow }).await?;
    let id = found.flow.context("a flow")?.id;
    // Only the draft changes, so the active version stays a tool.
    for (name, expected) in [
        ("no tool name", &["tidemill_result"][..]),
        ("new", &["new", "tidemill_result"][..]),
    ] {
        let rename = ApplyFlowRequest {
            document: document(name, false),
            flow_id: id.clone(),
            ..ApplyFlowRequest::default()
        };
        client.send(rename).await?;
        let answers = ask(&cli, "2m", &[("tools/list", json!({}))]).await?;
        let tools = answers[0]["result"]["tools"].as_array().context("tools")?;
        let names: Vec<_> = tools
            .iter()
            .filter_map(|tool| tool["name"].as_str())
            .collect();
        assert_eq!(names, expected);
    }
    let called = ask(&cli, "2m", &[call("new", json!({}))]).await?;
    assert_eq!(text(&called[0]), "7");
    Ok(())
}
