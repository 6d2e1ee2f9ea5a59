//! Passes a file through each pair of built-in parts, from the webhook request to its answer. Each part has tests of its
//! own, but mistakes hide where two of them meet.

use anyhow::{Context as _, Result, ensure};
use axum::{
    Router,
    body::Bytes,
    http::{HeaderMap, HeaderName, HeaderValue, header::CONTENT_TYPE},
    routing::post,
};
use serde_json::{Value, json};
use tidemill_proto::json::from_json;
use tidemill_sdk::api::ApplyResourceRequest;
use tidemill_tests::{Cluster, http::Http};
use tokio::net::TcpListener;

/// No text, so that nothing can read it by accident.
const FILE: &[u8] = b"\x00\xff\x89PNG";
const TYPE: &str = "image/png";
/// The answer that `tidemill code push` writes: it passes on the headers and the file.
const ANSWER: &str = "$merge([{\"status\": $metadata.status, \"headers\": $headers}, \
                      $exists($attachments.payload) ? {\"attachment\": \"payload\"} : {}])";
/// The answer of a flow whose parts return the headers of the webhook request, which no answer can have.
const OWN_ANSWER: &str =
    "{\"headers\": {\"content-type\": $headers.`content-type`}, \"attachment\": \"payload\"}";
const PYTHON: &str = r#"
def workflow(_request, settings):
    if "order" in _request:
        return {"order": _request["order"]}
    return {"status_code": 200, "headers": {"Content-Type": "image/png"}, "body": _request["body"]}
"#;
const JAVASCRIPT: &str = "
export default function (request, settings) {
  if ('order' in request) return { order: request.order }
  return { statusCode: 200, headers: { 'Content-Type': 'image/png' }, body: request.body }
}
";
/// The parts that run pushed code.
const CODE: [&str; 2] = ["python", "javascript"];
/// The flow that the part `subflow` calls.
const CALLED: &str = "{name: called, graph: {nodes: [{id: a, componentId: log, function: write}]}}";

/// Returns a part that returns the file that it receives.
fn node(part: &str, id: &str) -> Value {
    let (function, fields) = match part {
        "http" => (
            "request",
            json!({ "method": "POST", "path": "/echo", "attachment": "payload" }),
        ),
        "python" => ("workflow", json!({ "file": "echo.py", "source": PYTHON })),
        "javascript" => (
            "workflow",
            json!({ "file": "echo.mjs", "source": JAVASCRIPT }),
        ),
        "subflow" => ("run", json!({ "flow": "called" })),
        "transform" => ("jsonata", json!({ "expression": "$" })),
        "wait" => ("delay", json!({ "duration": "1ms" })),
        _ => ("write", json!({ "message": "a file" })),
    };
    let connection = if part == "http" { "echo" } else { "" };
    // One component runs both languages.
    let component = if part == "javascript" { "python" } else { part };
    let mut node =
        json!({ "id": id, "componentId": component, "function": function, "fields": fields });
    if !connection.is_empty() {
        node["connection"] = connection.into();
    }
    node
}

fn flow(name: &str, parts: [&str; 2]) -> String {
    let has_answer = parts
        .iter()
        .any(|part| *part == "http" || CODE.contains(part));
    let answer = if has_answer { ANSWER } else { OWN_ANSWER };
    json!({
        "name": name,
        "trigger": { "webhook": { "reply": "wait", "timeout": "60s" } },
        "graph": {
            "nodes": [
                node(parts[0], "first"),
                node(parts[1], "second"),
                { "id": "answer", "componentId": "respond", "function": "reply", "fields": { "expression": answer } },
            ],
            "edges": [
                { "source": "first", "target": "second" },
                { "source": "second", "target": "answer" },
            ],
        },
    })
    .to_string()
}

/// Returns each body with its type, and with headers that concern only this answer.
async fn echo(headers: HeaderMap, body: Bytes) -> (HeaderMap, Bytes) {
    let mut answer = HeaderMap::new();
    if let Some(kind) = headers.get(CONTENT_TYPE) {
        answer.insert(CONTENT_TYPE, kind.clone());
    }
    for (name, value) in [
        ("connection", "close"),
        ("server", "echo"),
        ("set-cookie", "session=1"),
        ("x-request-id", "7"),
    ] {
        answer.insert(
            HeaderName::from_static(name),
            HeaderValue::from_static(value),
        );
    }
    (answer, body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_passes_through_each_pair_of_parts() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let api = format!("http://{}", listener.local_addr()?);
    tokio::spawn(
        async move { axum::serve(listener, Router::new().route("/echo", post(echo))).await },
    );
    let settings = "[python]\nenabled = true";
    let cluster = Cluster::builder(1).settings(settings).start().await?;
    let client = cluster.client().await?;
    let connection = json!({ "baseUrl": api, "networks": ["127.0.0.0/8"] });
    let resource = from_json(&json!({ "name": "echo", "connection": connection }));
    let request = ApplyResourceRequest {
        resource: Some(resource.ok().context("a connection")?),
        ..ApplyResourceRequest::default()
    };
    client.send(request).await?;
    client.apply_and_start(CALLED).await?;
    let parts = [
        "http",
        "python",
        "javascript",
        "subflow",
        "transform",
        "wait",
        "log",
    ];
    let http = Http::default();
    let mut failed = Vec::new();
    for first in parts {
        for second in parts {
            let name = format!("{first}-{second}");
            client
                .apply_and_start(&flow(&name, [first, second]))
                .await?;
            let address = &cluster.node(1).http;
            let line = format!("POST /hook/{name}");
            let answer = http
                .send(address, &line, &[("content-type", TYPE)], FILE)
                .await?;
            let is_same = answer.status == 200
                && answer.body == FILE
                && answer.header("content-type") == Some(TYPE);
            if !is_same {
                let body = String::from_utf8_lossy(&answer.body).into_owned();
                failed.push(format!("{name}: {}: {body}", answer.head));
            }
            // Code receives the keys of the data from another node, as it does from a webhook.
            if CODE.contains(&second) {
                let without_file = flow(&name, [first, second])
                    .replace(r#""attachment":"payload""#, r#""body":"{% $ %}""#);
                client.apply_and_start(&without_file).await?;
                let headers = [("content-type", "application/json")];
                let order = br#"{"order": 7}"#.as_slice();
                let answer = http.send(address, &line, &headers, order).await?;
                if answer.status != 200 || answer.json() != json!({ "order": 7 }) {
                    let body = String::from_utf8_lossy(&answer.body).into_owned();
                    failed.push(format!("{name} with JSON: {}: {body}", answer.head));
                }
            }
        }
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}
