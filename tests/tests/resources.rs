//! Uses resources of every kind through gRPC, REST and the command line, on a cluster whose nodes forward requests.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tidemill_proto::json::{from_json, to_json};
use tidemill_sdk::{
    Client, ErrorKind,
    api::{
        ApplyResourceRequest, CreateTokenRequest, DeleteFlowRequest, DeleteResourceRequest,
        GetFlowRequest, GetResourceRequest, Resource, resource::Spec,
    },
};
use tidemill_tests::{Cli, Cluster, http::send, until};

/// Each kind with a spec, and with another one.
const KINDS: &[(&str, &str, &str)] = &[
    ("agent", r#"{"description": "a"}"#, r#"{"failAfter": "1h"}"#),
    (
        "alert",
        r#"{"start": "a"}"#,
        r#"{"start": "a", "silent": "1h"}"#,
    ),
    (
        "environment",
        r#"{"description": "a"}"#,
        r#"{"description": "b"}"#,
    ),
    (
        "role",
        r#"{"permissions": ["flows.read"]}"#,
        r#"{"permissions": ["flows.read", "flows.write"]}"#,
    ),
    (
        "user",
        r#"{"displayName": "Ada"}"#,
        r#"{"grants": [{"role": "viewer"}]}"#,
    ),
    (
        "service_account",
        r#"{"grants": [{"role": "worker"}]}"#,
        r#"{"disabled": true}"#,
    ),
    (
        "tenant",
        r#"{"description": "a"}"#,
        r#"{"description": "b"}"#,
    ),
    (
        "connection",
        r#"{"baseUrl": "https://a.example"}"#,
        r#"{"baseUrl": "https://a.example", "headers": {"accept": "a/b"}}"#,
    ),
    (
        "token",
        r#"{"user": "owner"}"#,
        r#"{"user": "owner", "description": "b"}"#,
    ),
    (
        "code",
        r#"{"settings": {"region": {"value": "1"}}}"#,
        r#"{"settings": {"region": {"value": "2"}}}"#,
    ),
];

/// Returns the JSON of a resource, which is also its YAML.
fn document(kind: &str, name: &str, spec: &str) -> Result<Value> {
    let spec: Value = serde_json::from_str(spec)?;
    Ok(json!({ "name": name, (kind): spec }))
}

/// Creates a token if this is the kind. All other kinds are created by applying them, but settings of code need a flow.
async fn prepare(client: &Client, kind: &str, name: &str, document: &Value) -> Result<bool> {
    if kind == "code" {
        let nodes = json!([{ "id": "a", "componentId": "w", "function": "f" }]);
        let flow = json!({ "name": name, "graph": { "nodes": nodes } });
        client.apply(&flow.to_string()).await?;
    }
    if kind != "token" {
        return Ok(true);
    }
    let resource = from_json::<Resource>(document).ok().context("a resource")?;
    let Some(Spec::Token(token)) = resource.spec else {
        anyhow::bail!("{document} is no token");
    };
    let request = CreateTokenRequest {
        name: name.to_owned(),
        token: Some(token),
        request_id: format!("create {name}"),
    };
    let created = client.send(request.clone()).await?;
    ensure!(created.text.starts_with("tdm"), "the text of the token");
    let again = client.send(request).await?;
    ensure!(again.text.is_empty() && again.resource == created.resource);
    Ok(false)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_is_applied_changed_and_deleted_through_every_interface() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    // Two of the three nodes forward the requests to the leader of the catalog.
    let client = cluster.client_of(1).await?;
    let rest = cluster.node(2).http.clone();
    let cli = cluster.cli();
    let owner = from_json(&json!({ "name": "owner", "user": {} }));
    let owner = ApplyResourceRequest {
        resource: owner.ok(),
        ..ApplyResourceRequest::default()
    };
    client.send(owner).await?;
    for (kind, spec, changed) in KINDS {
        by_grpc(&client, kind, spec, changed)
            .await
            .with_context(|| format!("{kind} by gRPC"))?;
        by_rest(&client, &rest, kind, spec, changed)
            .await
            .with_context(|| format!("{kind} by REST"))?;
        by_command_line(&client, &cli, kind, spec, changed)
            .await
            .with_context(|| format!("{kind} by command line"))?;
    }
    cluster.verified_journal().await?;
    Ok(())
}

/// Returns this name, with spaces and capitals if the kind allows them.
fn name_for(kind: &str, name: &str) -> String {
    match kind {
        "environment" => name.to_lowercase().replace(' ', "-"),
        _ => name.to_owned(),
    }
}

async fn by_grpc(client: &Client, kind: &str, spec: &str, changed: &str) -> Result<()> {
    let name = &*name_for(kind, "by gRPC");
    let asked = document(kind, name, spec)?;
    let is_new = prepare(client, kind, name, &asked).await?;
    let apply = |document: &Value, request_id: &str| ApplyResourceRequest {
        resource: from_json(document).ok(),
        request_id: format!("{kind} {request_id}"),
        ..ApplyResourceRequest::default()
    };
    for _ in 0..2 {
        let answer = client.send(apply(&asked, "create")).await?;
        ensure!(
            answer.created == is_new && answer.changed == is_new,
            "{answer:?}"
        );
    }
    let other = document(kind, name, changed)?;
    let answer = client.send(apply(&other, "change")).await?;
    ensure!(!answer.created && answer.changed, "{answer:?}");
    let get = GetResourceRequest {
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    let found = client.send(get.clone()).await?.resource;
    ensure!(found == answer.resource, "{found:?}");
    ensure!(found.is_some_and(|found| found.revision == 2));
    let delete = DeleteResourceRequest {
        kind: kind.to_owned(),
        name: name.to_owned(),
        request_id: format!("{kind} delete"),
        expected_revision: 2,
    };
    for _ in 0..2 {
        ensure!(client.send(delete.clone()).await?.changed);
    }
    let gone = client.send(get).await.err().context("it is deleted")?;
    ensure!(
        gone.kind == ErrorKind::NotFound && gone.code == "TM0141",
        "{gone}"
    );
    Ok(())
}

async fn by_rest(
    client: &Client,
    address: &str,
    kind: &str,
    spec: &str,
    changed: &str,
) -> Result<()> {
    let name = "by-rest";
    let asked = document(kind, name, spec)?;
    let is_new = prepare(client, kind, name, &asked).await?;
    let path = format!("/v1/{kind}/{name}");
    let put = async |document: &Value, id: &str| {
        let id = format!("rest {kind} {id}");
        let headers = [
            ("Content-Type", "application/json"),
            ("Idempotency-Key", &*id),
        ];
        let body = json!({ "resource": document }).to_string();
        send(address, &format!("PUT {path}"), &headers, body.as_bytes()).await
    };
    for _ in 0..2 {
        let answer = put(&asked, "create").await?;
        ensure!(answer.status == 200, "{answer:?}");
        ensure!(answer.json()["created"].as_bool().unwrap_or_default() == is_new);
    }
    let get = async || send(address, &format!("GET {path}"), &[], b"").await;
    let found = get().await?.json();
    ensure!(found["resource"]["revision"] == 1, "{found}");
    let answer = put(&document(kind, name, changed)?, "change").await?;
    ensure!(answer.json()["changed"] == true, "{answer:?}");
    // The answer of `GET` can be sent back.
    let found = get().await?.json();
    let answer = put(&found["resource"], "same").await?;
    ensure!(
        answer.status == 200 && answer.json()["changed"].is_null(),
        "{answer:?}"
    );
    let list = send(address, &format!("GET /v1/{kind}?size=1000"), &[], b"").await?;
    ensure!(
        list.json()["resources"].to_string().contains(name),
        "{list:?}"
    );
    let typo = put(&json!({ "name": name, (kind): { "tpyo": 1 } }), "typo").await?;
    ensure!(
        typo.status == 400 && typo.json().to_string().contains("tpyo"),
        "{typo:?}"
    );
    let id = format!("rest {kind} delete");
    let headers = [("Idempotency-Key", &*id)];
    for _ in 0..2 {
        let deleted = send(address, &format!("DELETE {path}"), &headers, b"").await?;
        ensure!(deleted.json() == json!({ "changed": true }), "{deleted:?}");
    }
    ensure!(get().await?.status == 404);
    Ok(())
}

async fn by_command_line(
    client: &Client,
    cli: &Cli,
    kind: &str,
    spec: &str,
    changed: &str,
) -> Result<()> {
    let name = &*name_for(kind, "by command line");
    let asked = document(kind, name, spec)?;
    let is_new = prepare(client, kind, name, &asked).await?;
    let run = async |command: &str, document: &Value| {
        let input = document.to_string();
        let output = cli.run_with_input(&[command, "-f", "-"], &input).await?;
        anyhow::Ok(output.success()?.stdout)
    };
    let first = if is_new { "created" } else { "unchanged" };
    ensure!(run("apply", &asked).await? == format!("{name}: {first}\n"));
    ensure!(run("apply", &asked).await? == format!("{name}: unchanged\n"));
    let other = document(kind, name, changed)?;
    let difference = run("diff", &other).await?;
    ensure!(
        difference.starts_with(&format!("{name}: would be changed\n  ")),
        "{difference}"
    );
    ensure!(run("apply", &other).await? == format!("{name}: changed\n"));
    ensure!(run("diff", &other).await? == format!("{name}: unchanged\n"));
    let described = cli.run(&["describe", kind, name]).await?.success()?.stdout;
    let output = cli
        .run_with_input(&["apply", "-f", "-"], &described)
        .await?;
    ensure!(output.stdout == format!("{name}: unchanged\n"), "{output}");
    let shown = cli.json(&["get", kind, name]).await?;
    let get = GetResourceRequest {
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    let found = client.send(get).await?.resource.context("a resource")?;
    ensure!(shown == to_json(&found), "{shown}");
    let table = cli.run(&["get", kind]).await?.success()?.stdout;
    ensure!(table.contains(name), "{table}");
    for _ in 0..2 {
        let id = format!("command line {kind}");
        let delete = ["delete", kind, name, "--request-id", &id];
        let deleted = cli.run(&delete).await?.success()?.stdout;
        ensure!(deleted == format!("{name}: deleted\n"), "{deleted}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_output_ends_a_list_but_no_changes() -> Result<()> {
    let cluster = Cluster::builder(1).start().await?;
    let (cli, folder) = (cluster.cli(), tempfile::tempdir()?);
    let file = folder.path().join("two.json").display().to_string();
    let documents = ["first", "second"].map(|name| json!({ "name": name, "environment": {} }));
    std::fs::write(&file, json!(documents).to_string())?;
    let unread = async |args: &[&str]| {
        let (_, closed) = std::io::pipe()?;
        anyhow::Ok(cli.command(args).stdout(closed).status().await?.code())
    };
    ensure!(unread(&["apply", "-f", &file]).await? == Some(0));
    cli.run(&["get", "environment", "second"])
        .await?
        .success()?;
    ensure!(unread(&["get", "environment"]).await? == Some(141));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_and_repeated_query_parameters_are_rejected() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let json = [("content-type", "application/json")];
    for (route, known, allowed) in [
        ("POST /v1/signals/orders/paid", "key", "`key` and `keep`"),
        ("GET /v1/deployments", "size", "`size` and `token`"),
        ("GET /v1/role", "size", "`size` and `token`"),
        (
            "DELETE /v1/role/reader",
            "expectedRevision",
            "`expectedRevision`",
        ),
    ] {
        for (second, fault) in [("tpyo", "unknown"), (known, "repeated")] {
            let line = format!("{route}?{known}=1&{second}=2");
            let answer = send(&cluster.node(1).http, &line, &json, b"").await?;
            let message = format!(
                "the parameter `{second}` is {fault}: the query may have {allowed} at most once"
            );
            ensure!(
                answer.status == 400 && answer.json().to_string().contains(&message),
                "{line}: {answer:?}"
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_never_starts_another_flow_that_has_taken_the_name() -> Result<()> {
    let cluster = Cluster::builder(1).start().await?;
    let (cli, client) = (cluster.cli(), cluster.client().await?);
    let logging = |name: &str, message: &str| {
        let node =
            format!("id: a, componentId: log, function: write, fields: {{message: {message}}}");
        format!("name: {name}\ngraph: {{nodes: [{{{node}}}]}}\n")
    };
    // The command is busy with the other flows while the name changes hands.
    let mut documents = vec![logging("pay", "reviewed")];
    documents.extend((0..30).map(|number| logging(&format!("a{number}"), "reviewed")));
    let documents = documents.join("---\n");
    let pay = || client.send(GetFlowRequest { flow: "pay".into() });
    let intruder = async {
        until("the flow pay", || async { pay().await.ok() }).await?;
        let delete = DeleteFlowRequest {
            flow: "pay".into(),
            request_id: String::new(),
        };
        // The server rejects this if the command has started the flow already.
        let is_replaced = client.send(delete).await.is_ok();
        if is_replaced {
            client.apply(&logging("pay", "other")).await?;
        }
        anyhow::Ok(is_replaced)
    };
    let pipeline = cli.run_with_input(&["apply", "-f", "-", "--start"], &documents);
    let (run, is_replaced) = tokio::try_join!(pipeline, intruder)?;
    if is_replaced {
        let flow = pay().await?.flow.context("the answer has no flow")?;
        ensure!(run.code != 0 && flow.latest_version == 0, "{run}");
    } else {
        run.success()?;
    }
    Ok(())
}
