//! Connections and their secrets, on clusters of real nodes. Secrets reach the API that they belong to, and appear
//! nowhere else.

use std::{os::unix::fs::PermissionsExt as _, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::try_join_all;
use serde_json::json;
use tidemill_proto::json::{from_json, to_json};
use tidemill_sdk::{
    ErrorKind,
    api::{ApplyResourceRequest, ExecutionState, Resource, StartExecutionRequest},
};
use tidemill_tests::{
    Api, Cli, Cluster, Reaction,
    http::{metrics, send},
    until,
};

const KEYS: [&str; 3] = [
    "0101010101010101010101010101010101010101010101010101010101010101",
    "0202020202020202020202020202020202020202020202020202020202020202",
    "0303030303030303030303030303030303030303030303030303030303030303",
];

/// The sample documents of the manual.
const SAMPLES: &str = "\
name: shop
baseUrl: https://api.shop.example/v2
auth: {type: token, token: {env: SHOP_TOKEN}}
idempotencyHeader: Idempotency-Key
rateLimit: {requests: 5, per: 1s}
test: {path: /me}
---
name: ledger
baseUrl: https://erp.example:8443/api
auth:
  type: oauth2
  grant: authorizationCode
  authorizationUrl: https://login.example/authorize
  tokenUrl: https://login.example/token
  clientId: tidemill
  clientSecret: {file: ledger.secret}
  scopes: [orders.read, offline_access]
tls: {ca: {file: company.pem}, certificate: {file: client.pem}, key: {file: client.key}}
networks: [10.20.0.0/16]
";

/// Returns the document of a connection to an API on this machine.
fn document(api: &Api, name: &str, token: &str) -> String {
    let document = json!({
        "name": name,
        "baseUrl": format!("{}/v2", api.url),
        "networks": ["127.0.0.0/8"],
        "auth": { "type": "token", "token": token },
        "test": { "path": "/me" },
    });
    document.to_string()
}

/// Tests a connection through the command line. Returns the path and the credentials that have arrived.
async fn tested(api: &Api, cli: &Cli, name: &str) -> Result<(String, String)> {
    cli.run(&["connection", "test", name]).await?.success()?;
    let request = api.received().pop().context("a request")?;
    let authorization = request.headers.get("authorization").cloned();
    Ok((request.path, authorization.unwrap_or_default()))
}

async fn apply(cli: &Cli, document: &str) -> Result<String> {
    let output = cli.run_with_input(&["apply", "-f", "-"], document).await?;
    Ok(output.success()?.stdout)
}

/// Stops a node and starts it again, so that it reads its configuration.
async fn restart(cluster: &mut Cluster, id: u64) -> Result<()> {
    cluster.node_mut(id).terminate().await?;
    cluster.restart(id).await
}

/// Returns the files in a folder that contain one of these texts.
fn files_with(texts: &[&str], folder: &Path) -> Result<String> {
    let mut search = Command::new("grep");
    search.args([
        "--recursive",
        "--text",
        "--files-with-matches",
        "--fixed-strings",
    ]);
    for text in texts {
        search.args(["-e", text]);
    }
    let found = search.arg(folder).output()?;
    // 1 means that no file matches.
    ensure!(matches!(found.status.code(), Some(0 | 1)), "{found:?}");
    Ok(String::from_utf8(found.stdout)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_from_every_interface_are_found_nowhere() -> Result<()> {
    let cluster = Cluster::builder(3).variable("TIDEMILL_SECRETS_KEY", KEYS[0]);
    let cluster = cluster.start().await?;
    let cli = cluster.cli();
    let mut answers = Vec::new();

    // The command line reads secrets from variables and files.
    let folder = tempfile::tempdir()?;
    let pem = |label: &str, text: &str| {
        format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
    };
    for (file, text) in [
        ("samples.yaml", SAMPLES.to_owned()),
        ("ledger.secret", "canary-file\n".to_owned()),
        ("company.pem", pem("CERTIFICATE", "AAAA")),
        ("client.pem", pem("CERTIFICATE", "AAAA")),
        ("client.key", pem("PRIVATE KEY", "canary-key")),
    ] {
        std::fs::write(folder.path().join(file), text)?;
    }
    let samples = folder.path().join("samples.yaml").display().to_string();
    for (command, expected) in [
        ("diff", "shop: would be created\nledger: would be created\n"),
        ("apply", "shop: created\nledger: created\n"),
        ("apply", "shop: unchanged\nledger: unchanged\n"),
        ("diff", "shop: unchanged\nledger: unchanged\n"),
    ] {
        let mut command = cli.command(&[command, "-f", &samples]);
        let output = command
            .env("SHOP_TOKEN", "canary-variable")
            .output()
            .await?;
        let printed = String::from_utf8(output.stdout)?;
        ensure!(printed == expected, "{printed}{:?}", output.stderr);
        answers.push(printed);
    }

    // gRPC, REST and OIH's REST. Each request goes to another node.
    let document = |name: &str, token: &str| {
        let auth = json!({ "type": "token", "token": token });
        json!({ "name": name, "connection": { "baseUrl": "https://a.example", "auth": auth } })
    };
    let request = ApplyResourceRequest {
        resource: from_json::<Resource>(&document("grpc", "canary-grpc")).ok(),
        request_id: "same".to_owned(),
        ..ApplyResourceRequest::default()
    };
    let client = cluster.client_of(1).await?;
    let first = client.send(request.clone()).await?;
    ensure!(
        first.created && client.send(request).await? == first,
        "a repeated request"
    );
    answers.push(to_json(&first).to_string());
    let headers = [("content-type", "application/json")];
    let put = async |line: &str, body: &serde_json::Value| {
        let node = &cluster.node(2).http;
        let answer = send(node, line, &headers, body.to_string().as_bytes()).await?;
        anyhow::Ok((answer.status, String::from_utf8(answer.body)?))
    };
    let body = json!({ "resource": document("rest", "canary-rest") });
    let (status, answer) = put("PUT /v1/connection/rest", &body).await?;
    ensure!(
        status == 200 && answer.contains("\"sealed\":[\"auth.token\"]"),
        "{answer}"
    );
    answers.push(answer);
    let value = json!({ "username": "ada", "passphrase": "canary-oih" });
    let body = json!({ "name": "CRM", "type": "SIMPLE", "value": value });
    let (status, answer) = put("POST /api/v1/secrets", &body).await?;
    ensure!(
        status == 200 && answer.contains("\"passphrase\":\"***\""),
        "{answer}"
    );
    answers.push(answer);

    // Errors do not repeat what was sent.
    let mut wrong = document("wrong", "canary-error");
    wrong["connection"]["baseUrl"] = "ftp://a.example".into();
    let body = json!({ "resource": wrong });
    let (status, answer) = put("PUT /v1/connection/wrong", &body).await?;
    ensure!(
        status == 400 && answer.contains("/connection/baseUrl"),
        "{answer}"
    );
    answers.push(answer);

    // The request of a step shows what the flow has sent, and nothing from the connection.
    let api = Api::start(|_, _| Reaction::ok(json!({}))).await?;
    let connection = json!({
        "name": "api",
        "baseUrl": format!("{}/hooks/7", api.url),
        "networks": ["127.0.0.0/8"],
        "auth": { "type": "apiKey", "in": "query", "name": "key", "key": "canary-query" },
        "headers": { "X-Shop": "only for those who may use the connection" },
    });
    apply(&cli, &connection.to_string()).await?;
    let fields = "{method: POST, path: /orders, query: {a: b}, body: 5}";
    let flow = format!(
        "name: call\ngraph: {{nodes: [{{id: call, componentId: http, function: request, connection: api, fields: {fields}}}]}}"
    );
    client.apply_and_start(&flow).await?;
    let request = StartExecutionRequest {
        flow: "call".to_owned(),
        ..StartExecutionRequest::default()
    };
    let ran = client.run(request, Duration::from_secs(60)).await?;
    let received = api.received();
    ensure!(
        received
            .iter()
            .all(|one| one.path == "/hooks/7/orders?a=b&key=canary-query"),
        "{received:?}"
    );
    for output in ["table", "json"] {
        let command = [
            "execution",
            "steps",
            &ran.execution_id,
            "--messages",
            "--output",
            output,
        ];
        let steps = cli.run(&command).await?.success()?.stdout;
        let url = format!("{}/…/orders?a=b&key=***", api.url);
        ensure!(
            steps.contains(&url) && !steps.contains("only for"),
            "{steps}"
        );
        answers.push(steps);
    }

    // Everything that can be read.
    for command in [
        &["connection", "list"][..],
        &["get", "connection", "--output", "json"],
        &["describe", "connection", "shop"],
        &["describe", "connection", "ledger"],
        &["journal", "tail", "--partition", "0", "--output", "json"],
        &["journal", "export"],
    ] {
        answers.push(cli.run(command).await?.success()?.stdout);
    }
    for path in [
        "/v1/connection",
        "/v1/connection/grpc",
        "/api/v1/secrets",
        "/metrics",
    ] {
        let answer = send(&cluster.node(3).http, &format!("GET {path}"), &[], b"").await?;
        ensure!(answer.status == 200, "{path}: {answer:?}");
        answers.push(String::from_utf8(answer.body)?);
    }
    if let Some(leak) = answers.iter().find(|answer| answer.contains("canary")) {
        bail!("an answer contains a secret: {leak}");
    }
    for node in &cluster.nodes {
        ensure!(
            !node.log_text().contains("canary"),
            "a secret is in the log"
        );
        // The search works, because it finds a value that is not secret.
        let found = files_with(&["https://a.example"], &node.data_dir)?;
        ensure!(!found.is_empty(), "the search finds nothing");
        let found = files_with(&["canary"], &node.data_dir)?;
        ensure!(found.is_empty(), "a secret is in {found}");
    }
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_post_or_patch_of_a_secret_takes_effect_once() -> Result<()> {
    let cluster = Cluster::builder(1).variable("TIDEMILL_SECRETS_KEY", KEYS[0]);
    let cluster = cluster.start().await?;
    let write = async |line: &str, request_id: &str, key: &str| {
        let headers = [
            ("content-type", "application/json"),
            ("idempotency-key", request_id),
        ];
        let body = json!({ "type": "API_KEY", "value": { "key": key } }).to_string();
        let node = &cluster.node(1).http;
        let answer = send(node, line, &headers, body.as_bytes()).await?;
        let answer: serde_json::Value = serde_json::from_slice(&answer.body)?;
        let id = answer["data"]["_id"].as_str().map(str::to_owned);
        id.with_context(|| answer.to_string())
    };
    let post =
        async |request_id: &str, key: &str| write("POST /api/v1/secrets", request_id, key).await;
    let first = post("a", "secret").await?;
    ensure!(post("a", "secret").await? == first);
    ensure!(post("a", "another secret").await.is_err());
    ensure!(post("b", "secret").await? != first);
    ensure!(post("", "secret").await? != post("", "secret").await?);
    let patch = format!("PATCH /api/v1/secrets/{first}");
    for _ in 0..2 {
        ensure!(write(&patch, "c", "new secret").await? == first);
    }
    ensure!(write(&patch, "c", "another secret").await.is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_is_not_deleted_as_an_auth_client() -> Result<()> {
    let cluster = Cluster::builder(1).variable("TIDEMILL_SECRETS_KEY", KEYS[0]);
    let cluster = cluster.start().await?;
    let node = &cluster.node(1).http;
    let body = json!({ "type": "API_KEY", "value": { "key": "secret" } }).to_string();
    let headers = [("content-type", "application/json")];
    let created = send(node, "POST /api/v1/secrets", &headers, body.as_bytes()).await?;
    let created: serde_json::Value = serde_json::from_slice(&created.body)?;
    let id = created["data"]["_id"].as_str().context("an id")?;
    for (collection, request_id, status) in [
        ("auth-clients", "a", 404),
        ("secrets", "b", 204),
        ("secrets", "b", 204),
        ("secrets", "c", 404),
    ] {
        let line = format!("DELETE /api/v1/{collection}/{id}");
        let answer = send(node, &line, &[("idempotency-key", request_id)], b"").await?;
        ensure!(answer.status == status, "{line}: {}", answer.status);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_reaches_its_api_until_it_is_revoked_and_survives_a_new_key() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("secrets.key");
    std::fs::write(&file, KEYS[0])?;
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644))?;
    let settings = format!("[secrets]\nkey_file = {:?}", file.display().to_string());
    let mut cluster = Cluster::builder(3).settings(&settings).start().await?;
    let cli = cluster.cli();
    let status = cli.run(&["cluster", "status"]).await?;
    let problem = format!("every user of the machine may read {}", file.display());
    ensure!(status.stdout.contains(&problem), "{status}");
    let api = Api::start(|_, _| Reaction::ok(json!({}))).await?;
    let document = document(&api, "shop", "s3cret");
    let expected = ("/v2/me".to_owned(), "Bearer s3cret".to_owned());
    ensure!(apply(&cli, &document).await? == "shop: created\n");
    ensure!(tested(&api, &cli, "shop").await? == expected);

    // The new key comes first. Then all secrets are encrypted again, and the old key is not needed any more.
    std::fs::write(&file, format!("{}\n{}\n", KEYS[1], KEYS[0]))?;
    for id in 1..=3 {
        // The leader of the catalog has only the old key, which all nodes have.
        if id == 3 {
            let transfer = ["cluster", "transfer", "--to", "3", "--partition", "0"];
            until("node 3 leads", async || {
                cli.run(&transfer).await.ok()?.success().ok()
            })
            .await?;
            let early = cli.run(&["secrets", "rotate"]).await?;
            ensure!(early.stderr.contains("another first key"), "{early}");
        }
        restart(&mut cluster, id).await?;
    }
    let rotated = cli.json(&["secrets", "rotate"]).await?;
    ensure!(
        rotated == json!({ "changed": 1, "unreadable": [] }),
        "{rotated}"
    );
    ensure!(cli.json(&["secrets", "rotate"]).await?["changed"] == 0);
    ensure!(apply(&cli, &document).await? == "shop: unchanged\n");
    std::fs::write(&file, KEYS[1])?;
    let config = cluster.node(3).config.display().to_string();
    let check = ["server", "--config", &config, "--check-config"];
    until("the check accepts the new key alone", async || {
        let output = cli.run(&check).await.ok()?;
        (output.code == 0 && !output.stderr.contains("Not checked")).then_some(())
    })
    .await?;
    for id in 1..=3 {
        restart(&mut cluster, id).await?;
    }
    ensure!(tested(&api, &cli, "shop").await? == expected);

    // Nobody can send the secret to another address.
    let mut moved: serde_json::Value = serde_json::from_str(&document)?;
    moved["baseUrl"] = "https://evil.example".into();
    moved["auth"] = json!({ "type": "token" });
    let input = moved.to_string();
    let output = cli.run_with_input(&["apply", "-f", "-"], &input).await?;
    ensure!(
        output.code == 1 && output.stderr.contains("auth/token"),
        "{output}"
    );

    let revoked = cli.run(&["connection", "revoke", "shop"]).await?;
    revoked.success()?;
    let output = cli.run(&["connection", "test", "shop"]).await?;
    ensure!(
        output.code == 1 && output.stderr.contains("disabled"),
        "{output}"
    );

    // A node with a wrong key reports it when it starts, and the check does so before.
    apply(&cli, &self::document(&api, "store", "s3cret")).await?;
    std::fs::write(&file, KEYS[2])?;
    let output = cli.run(&check).await?;
    ensure!(
        output.code != 0 && output.stderr.contains("need the key with the id"),
        "{output}"
    );
    restart(&mut cluster, 3).await?;
    let node = cluster.node(3);
    until("the error about the wrong key", async || {
        let log = node.log_text();
        log.contains("wrong key for secrets").then_some(())
    })
    .await?;
    let status = cli.run(&["cluster", "status"]).await?;
    let problem = "node 3: the node cannot read secrets";
    ensure!(status.stdout.contains(problem), "{status}");
    for (id, expected) in [(2, 0.0), (3, 1.0)] {
        let metrics = metrics(&cluster.node(id).http).await?;
        let fault = metrics["tidemill_secrets_fault_state"];
        ensure!(fault == expected, "node {id}: {fault}");
    }
    other_nodes_run_the_steps(&cluster, &api).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_an_old_key_that_secrets_still_need() -> Result<()> {
    const VARIABLE: &str = "TIDEMILL_SECRETS_KEY";
    let cluster = Cluster::builder(1).variable(VARIABLE, KEYS[0]);
    let mut cluster = cluster.start().await?;
    let cli = cluster.cli();
    let shop = "{name: shop, baseUrl: 'https://shop.example', auth: {type: token, token: s3cret}}";
    apply(&cli, shop).await?;

    // After this rotation, the node has the newest key, but not the one of the secret.
    cluster.node_mut(1).set_variable(VARIABLE, Some(KEYS[1]));
    restart(&mut cluster, 1).await?;
    let rotated = cli.run(&["secrets", "rotate"]).await?;
    ensure!(rotated.stderr.contains("SECRETS_UNREADABLE"), "{rotated}");
    restart(&mut cluster, 1).await?;
    let line = "node 1: the node cannot read secrets: some still need the key with the id";
    until("the status names the key", async || {
        let status = cli.run(&["cluster", "status"]).await.ok()?;
        status.stdout.contains(line).then_some(())
    })
    .await
}

/// Runs steps with a secret until node 3, which has a wrong key, has received one. Each step has only one attempt.
async fn other_nodes_run_the_steps(cluster: &Cluster, api: &Api) -> Result<()> {
    let client = cluster.client().await?;
    let flow = "{name: order, graph: {nodes: [{id: call, componentId: http, function: request,
        connection: store, retry: {maxAttempts: 1}, fields: {method: POST, path: /orders}}]}}";
    client.apply_and_start(flow).await?;
    let request = StartExecutionRequest {
        flow: "order".into(),
        ..StartExecutionRequest::default()
    };
    let (before, mut started) = (api.received().len(), 0);
    let node = cluster.node(3);
    while !node.log_text().contains("lacks the key for their secrets") {
        ensure!(started < 3_000, "node 3 receives no step");
        let runs = (0..12).map(|_| client.run(request.clone(), Duration::from_secs(60)));
        for ran in try_join_all(runs).await? {
            let execution = ran.execution.context("an execution")?;
            ensure!(
                execution.state() == ExecutionState::Succeeded,
                "{execution:?}"
            );
            started += 1;
        }
    }
    let received = api.received().split_off(before);
    ensure!(received.len() == started, "{} of {started}", received.len());
    for request in received {
        ensure!(request.headers["authorization"] == "Bearer s3cret");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_key_accepts_only_connections_without_secrets() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let request = |token: Option<&str>| {
        let auth = token.map(|token| json!({ "type": "token", "token": token }));
        let mut document =
            json!({ "name": "shop", "connection": { "baseUrl": "https://a.example" } });
        if let Some(auth) = auth {
            document["connection"]["auth"] = auth;
        }
        ApplyResourceRequest {
            resource: from_json::<Resource>(&document).ok(),
            ..ApplyResourceRequest::default()
        }
    };
    let error = client.send(request(Some("s3cret"))).await;
    let error = error.err().context("there is no key")?;
    ensure!(
        error.code == "TM0145" && error.kind == ErrorKind::Rejected,
        "{error}"
    );
    ensure!(error.to_string().contains("[secrets]"), "{error}");
    ensure!(client.send(request(None)).await?.created);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn test_accepts_a_large_answer_but_no_redirect_to_a_web_page() -> Result<()> {
    let api = Api::start(|_, request| {
        let token = request.headers.get("authorization");
        let is_valid = token.is_some_and(|token| token == "Bearer valid");
        let (status, name, value) = match request.path.as_str() {
            "/v2/me" if is_valid => return Reaction::ok(json!("x".repeat(100_000))),
            "/v2/me" => (302, "location", "/sso"),
            "/v2/search" => (303, "location", "/v2/me"),
            _ => (200, "content-type", "text/html"),
        };
        Reaction::Answer {
            status,
            headers: vec![(name, value.to_owned())],
            body: json!("Sign in"),
        }
    })
    .await?;
    let cluster = Cluster::builder(1).variable("TIDEMILL_SECRETS_KEY", KEYS[0]);
    let cluster = cluster.start().await?;
    let cli = cluster.cli();
    apply(&cli, &document(&api, "shop", "valid")).await?;
    tested(&api, &cli, "shop").await?;
    let with_post =
        document(&api, "search", "valid").replace(r#""/me""#, r#""/search","method":"POST""#);
    apply(&cli, &with_post).await?;
    tested(&api, &cli, "search").await?;
    apply(&cli, &document(&api, "store", "wrong")).await?;
    let output = cli.run(&["connection", "test", "store"]).await?;
    ensure!(
        output.code == 1 && output.stderr.contains("redirects to a web page"),
        "{output}"
    );
    Ok(())
}
