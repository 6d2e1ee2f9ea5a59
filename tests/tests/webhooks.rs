//! Webhook requests to real clusters. Requests with the same id must start only one execution, no matter which nodes
//! get them. After a response with status 200, the execution must survive the loss of its leader.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use tidemill_sdk::{
    Client, Token,
    api::{
        CreateTokenRequest, ExecutionState, ListExecutionsRequest, Token as TokenSpec, token::Owner,
    },
};
use tidemill_tests::{
    Chain, Cluster,
    http::{self, Answer, send},
    until,
};
use tokio::time::{Instant, sleep};

const WAIT: Duration = Duration::from_secs(30);
const CALLERS: usize = 50;
const JSON: (&str, &str) = ("Content-Type", "application/json");

/// Applies, publishes and starts a flow. Returns its home partition.
async fn activate(client: &Client, name: &str, trigger: &str) -> Result<u32> {
    let document = format!(
        "name: {name}\n{trigger}\ngraph: {{nodes: [{{id: a, componentId: log, function: write}}]}}"
    );
    Ok(client.apply_and_start(&document).await?.partition)
}

fn execution(answer: &Answer) -> Result<String> {
    ensure!(answer.status == 200, "{answer:?}");
    let id = answer.json()["data"]["executionId"]
        .as_str()
        .map(str::to_owned);
    id.context("no execution id")
}

/// Returns the ids of all executions of the flow `orders`.
async fn executions(client: &Client) -> Result<Vec<String>> {
    let request = ListExecutionsRequest {
        flow: "orders".into(),
        ..ListExecutionsRequest::default()
    };
    let listed = client.send(request).await?.executions;
    Ok(listed.into_iter().map(|execution| execution.id).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_requests_with_the_same_id_start_one_execution() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    activate(&client, "orders", "").await?;
    let nodes: Vec<&str> = cluster.nodes.iter().map(|node| &*node.http).collect();
    let calls = (0..CALLERS).map(|caller| {
        let node = nodes[caller % nodes.len()];
        async move {
            // A repeated request may have different headers.
            let attempt = caller.to_string();
            let headers = [JSON, ("X-Request-Id", "order-7"), ("X-Attempt", &attempt)];
            send(node, "POST /hook/orders", &headers, b"{\"n\": 1}").await
        }
    });
    let answers: Vec<Answer> = join_all(calls).await.into_iter().collect::<Result<_>>()?;
    let bodies: BTreeSet<&[u8]> = answers.iter().map(|answer| &*answer.body).collect();
    ensure!(bodies.len() == 1, "different responses: {answers:?}");
    let id = execution(&answers[0])?;
    ensure!(executions(&client).await? == [id]);
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn execution_survives_when_its_leader_is_killed_after_the_response() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    let partition = activate(&client, "orders", "").await?;
    for round in 0..3 {
        let leader = cluster.leader_of(partition).await?;
        // Send the request to the leader itself, so that no other node has seen the response.
        let request_id = format!("round-{round}");
        let headers = [JSON, ("X-Request-Id", &*request_id)];
        let file = vec![round; 100_000];
        let picture = [("Content-Type", "image/png"), headers[1]];
        let leading = cluster.node(leader).http.clone();
        let answer = send(&leading, "POST /hook/orders", &picture, &file).await?;
        cluster.node_mut(leader).kill()?;
        let id = execution(&answer)?;
        let ended = client.wait(&id, WAIT).await?;
        let state = ended.execution.context("an execution")?.state();
        ensure!(state == ExecutionState::Succeeded, "{state:?}");
        let output = ended.output.first().context("an output")?;
        ensure!(
            output.attachments["payload"] == file,
            "the file was changed"
        );
        // The other nodes must give the same response to the same request.
        for id in cluster.running() {
            let node = cluster.node(id).http.clone();
            let again = until("a response after the kill", async || {
                let again = send(&node, "POST /hook/orders", &picture, &file)
                    .await
                    .ok()?;
                (again.status != 503).then_some(again)
            })
            .await?;
            ensure!(
                again.body == answer.body,
                "{again:?} differs from {answer:?}"
            );
            // Another request with this id must not get this response.
            let other = send(&node, "POST /hook/orders", &headers, b"{}").await?;
            ensure!(other.status == 422, "{other:?}");
        }
        cluster.restart(leader).await?;
    }
    cluster.verified_journal().await?;
    Ok(())
}

/// How long a load balancer relies on an answer of `/ready`. It is much shorter than the notice of the nodes.
const READY_FOR: Duration = Duration::from_millis(500);

/// Sends requests to a node like a load balancer: only while the node is ready. Returns the number of accepted requests.
async fn balance(node: &str, stop: &AtomicBool) -> Result<usize> {
    let mut accepted = 0;
    while !stop.load(Relaxed) {
        let asked = Instant::now();
        if !matches!(http::get(node, "/ready").await, Ok((200, _))) {
            sleep(Duration::from_millis(20)).await;
            continue;
        }
        while asked.elapsed() < READY_FOR {
            let answer = send(node, "POST /hook/orders", &[JSON], b"{}").await?;
            ensure!(answer.status == 200, "after {accepted}: {answer:?}");
            accepted += 1;
        }
    }
    Ok(accepted)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planned_restarts_disturb_no_caller() -> Result<()> {
    let mut cluster = Cluster::builder(3).prepare()?;
    for node in &mut cluster.nodes {
        node.set_variable("TIDEMILL_DRAIN_NOTICE", Some("5s"));
        node.launch()?;
    }
    for node in &mut cluster.nodes {
        node.await_ready().await?;
    }
    activate(&cluster.client().await?, "orders", "").await?;
    let stop = Arc::new(AtomicBool::new(false));
    let callers: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| {
            let (node, stop) = (node.http.clone(), Arc::clone(&stop));
            tokio::spawn(async move { balance(&node, &stop).await })
        })
        .collect();
    for id in 1..=3 {
        let ended = cluster.node_mut(id).terminate().await?;
        ensure!(ended.success(), "node {id} ended with {ended}");
        cluster.restart(id).await?;
    }
    stop.store(true, Relaxed);
    for caller in callers {
        ensure!(caller.await?? > 0, "a node got no requests");
    }
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_gets_503_and_can_be_retried_when_there_is_no_leader() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    activate(&client, "orders", "").await?;
    for id in [2, 3] {
        cluster.node_mut(id).kill()?;
    }
    let node = cluster.node(1).http.clone();
    let headers = [JSON, ("X-Request-Id", "lonely")];
    let answer = send(&node, "POST /hook/orders", &headers, b"{}").await?;
    ensure!(answer.status == 503, "{answer:?}");
    ensure!(answer.header("retry-after").is_some(), "{answer:?}");
    for id in [2, 3] {
        cluster.restart(id).await?;
    }
    let again = until("a response when there is a majority again", async || {
        let again = send(&node, "POST /hook/orders", &headers, b"{}")
            .await
            .ok()?;
        (again.status != 503).then_some(again)
    })
    .await?;
    let id = execution(&again)?;
    ensure!(executions(&client).await? == [id]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_with_authentication_accepts_only_callers_with_the_permission() -> Result<()> {
    let settings = "[access]\nrequired = true";
    let cluster = Cluster::builder(3).settings(settings).start().await?;
    let config = cluster.node(1).config.display().to_string();
    let create = ["admin", "create", "ada", "--config", &config];
    let ada = cluster.cli().run(&create).await?.success()?.stdout;
    let ada = ada.trim();
    let client = Client::builder(cluster.endpoints()).token(Token::new(ada)?);
    let client = client.connect().await?;
    let trigger = "trigger: {webhook: {authentication: token, challenge: hub.challenge}}";
    let partition = activate(&client, "orders", trigger).await?;
    let limited = async |permission: &str| {
        let request = CreateTokenRequest {
            name: permission.to_owned(),
            token: Some(TokenSpec {
                owner: Some(Owner::User("ada".to_owned())),
                permissions: vec![permission.to_owned()],
                ..TokenSpec::default()
            }),
            request_id: String::new(),
        };
        anyhow::Ok(client.send(request).await?.text)
    };
    let starter = limited("webhooks.execute").await?;
    let viewer = limited("flows.read").await?;
    let tenant = ["tenant", "create", "acme", "--admin", "bob"];
    let mut create = cluster.cli().command(&tenant);
    let created = create.env("TIDEMILL_TOKEN", ada).output().await?;
    ensure!(created.status.success(), "{created:?}");
    let bob = String::from_utf8(created.stdout)?;
    for node in &cluster.nodes {
        // Services that check the webhook cannot add a token.
        let check = "GET /hook/orders?hub.challenge=7";
        let checked = send(&node.http, check, &[], b"").await?;
        let is_right = checked.status == 200 && checked.body == b"7";
        ensure!(is_right, "{checked:?}");
        for (token, status, reason) in [
            ("", 401, "needs a token"),
            ("tdms_x", 401, "mistyped"),
            (&*viewer, 403, "webhooks.execute"),
            // For other tenants, the flow does not exist.
            (bob.trim(), 404, "does not exist"),
            (&*starter, 200, "thank you"),
        ] {
            let authorization = format!("Bearer {token}");
            let mut headers = vec![JSON];
            if !token.is_empty() {
                headers.push(("authorization", &*authorization));
            }
            let answer = send(&node.http, "POST /hook/orders", &headers, b"{}").await?;
            let text = String::from_utf8_lossy(&answer.body);
            ensure!(
                answer.status == status && text.contains(reason),
                "{status}: {answer:?}"
            );
            let head = send(&node.http, "HEAD /hook/orders", &headers, b"").await?;
            ensure!(head.status == status, "{head:?}");
        }
    }
    until("the journal names the caller", async || {
        let journal = Chain::read(&client, partition).await.ok()?;
        let mut starts = journal.records.iter();
        starts
            .any(|record| record.kind == "execution.started" && record.actor == "user:ada")
            .then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_of_another_tenant_gets_the_same_answer_as_a_missing_one() -> Result<()> {
    let settings = "[access]\nrequired = true\n[webhook.secrets]\nshared = 'right'\n\
                    of-acme = { text = 'right', tenants = ['acme'] }\n\
                    of-default = { text = 'right', tenants = ['default'] }";
    let cluster = Cluster::builder(1).settings(settings).start().await?;
    let node = cluster.node(1);
    let config = node.config.display().to_string();
    let create = ["admin", "create", "ada", "--config", &config];
    let ada = cluster.cli().run(&create).await?.success()?.stdout;
    let tenant = ["tenant", "create", "acme", "--admin", "bob"];
    let mut create = cluster.cli().command(&tenant);
    let created = create.env("TIDEMILL_TOKEN", ada.trim()).output().await?;
    ensure!(created.status.success(), "{created:?}");
    let bob = String::from_utf8(created.stdout)?;
    for (token, own, other) in [
        (ada, "of-default", "of-acme"),
        (bob, "of-acme", "of-default"),
    ] {
        let client = Client::builder(cluster.endpoints()).token(Token::new(token.trim())?);
        let client = client.connect().await?;
        let mut refusals = BTreeSet::new();
        for (secret, statuses) in [
            (own, [200, 403]),
            ("shared", [200, 403]),
            (other, [503, 503]),
            ("missing", [503, 503]),
        ] {
            let document = format!(
                "name: {secret}\ntrigger: {{webhook: {{signature: {{scheme: gitlab, secret: {secret}}}}}}}\n\
                 graph: {{nodes: [{{id: a, componentId: log, function: write}}]}}"
            );
            let line = format!("POST /hook/{}", client.apply_and_start(&document).await?.id);
            for (guess, status) in ["right", "wrong"].into_iter().zip(statuses) {
                let headers = [JSON, ("x-gitlab-token", guess)];
                let answer = send(&node.http, &line, &headers, b"{}").await?;
                ensure!(answer.status == status, "{own}, {secret}: {answer:?}");
                if status == 503 {
                    refusals.insert(answer.body);
                }
            }
        }
        ensure!(refusals.len() == 1, "different answers: {refusals:?}");
    }
    Ok(())
}

/// Returns all files in a folder and its subfolders.
fn files(folder: &std::path::Path) -> Result<Vec<std::path::PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else if path.is_file() {
            found.push(path);
        }
    }
    Ok(found)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_secret_is_neither_stored_nor_logged() -> Result<()> {
    const SECRET: &str = "b7c1e0d5-this-is-the-secret";
    const FOUND: &str = "not-the-secret-but-stored";
    const RIGHT: &str = "gQnYcyCXA5uv9IskykDjXweI07puPI5zwTNKjhqfCgA=";
    let cluster = Cluster::builder(1)
        .settings(&format!("[webhook.secrets]\norders = \"{SECRET}\""))
        .start()
        .await?;
    let client = cluster.client().await?;
    let trigger = "trigger: {webhook: {signature: {scheme: oih, secret: orders}}}";
    activate(&client, "orders", trigger).await?;
    let node = &cluster.nodes[0];
    // `RIGHT` is the HMAC-SHA256 of this body, computed with `openssl dgst -hmac`.
    let body = format!("\"{FOUND}\"");
    let right = [JSON, ("x-hmac", RIGHT)];
    let answer = send(&node.http, "POST /hook/orders", &right, body.as_bytes()).await?;
    ensure!(answer.status == 200, "{answer:?}");
    let answer = send(&node.http, "POST /hook/orders", &[JSON], body.as_bytes()).await?;
    ensure!(answer.status == 403, "{answer:?}");
    let mut paths = files(&node.data_dir)?;
    paths.push(node.log.clone());
    let mut found_data = false;
    for path in paths {
        let bytes = std::fs::read(&path)?;
        let has = |text: &str| {
            bytes
                .windows(text.len())
                .any(|part| part == text.as_bytes())
        };
        ensure!(!has(SECRET), "the secret is in {}", path.display());
        found_data |= has(FOUND);
    }
    ensure!(found_data, "the search does not find stored data");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sender_gets_no_data_if_the_respond_step_is_not_reached() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let document = "name: orders\ntrigger: {webhook: {reply: wait}}\n\
        graph: {nodes: [{id: a, componentId: log, function: write}, \
        {id: r, componentId: respond, function: reply, fields: {body: [shipped]}}], \
        edges: [{source: a, target: r, config: {condition: 'pin = 7'}}]}";
    cluster.client().await?.apply_and_start(document).await?;
    for (body, expected) in [(r#"{"pin": 7}"#, r#"["shipped"]"#), (r#"{"pin": 8}"#, "")] {
        let address = &cluster.node(1).http;
        let answer = send(address, "POST /hook/orders", &[JSON], body.as_bytes()).await?;
        ensure!(answer.status == 200, "{answer:?}");
        ensure!(*answer.body == *expected.as_bytes(), "{answer:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_caller_gets_its_response_when_the_leader_is_killed() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    let document = "name: orders\ntrigger: {webhook: {reply: wait, timeout: 1m}}\n\
        graph: {nodes: [{id: w, componentId: wait, function: delay, fields: {duration: 4s}}, \
        {id: r, componentId: respond, function: reply, fields: {status: 201}}], \
        edges: [{source: w, target: r}]}";
    let flow = client.apply_and_start(document).await?;
    let leader = cluster.leader_of(flow.partition).await?;
    let other = cluster.nodes.iter().find(|node| node.id != leader);
    let other = other.context("three nodes")?.http.clone();
    let headers = [JSON, ("X-Request-Id", "held")];
    let caller = other.clone();
    let held =
        tokio::spawn(
            async move { send(&caller, "POST /hook/orders", &headers, b"{\"n\":7}").await },
        );
    until("the execution exists", async || {
        let started = executions(&client).await.ok()?;
        (started.len() == 1).then_some(())
    })
    .await?;
    ensure!(
        !held.is_finished(),
        "the response came before the flow's reply"
    );
    cluster.node_mut(leader).kill()?;
    let answer = held.await??;
    ensure!(
        (answer.status, &*answer.body) == (201, b"{\"n\":7}"),
        "{answer:?}"
    );
    let stranger = send(&other, "POST /hook/orders", &headers, b"{}").await?;
    let text = String::from_utf8_lossy(&stranger.body);
    ensure!(
        stranger.status == 422 && text.contains("same idempotency key"),
        "{stranger:?}"
    );
    let again = send(&other, "POST /hook/orders", &headers, b"{\"n\":7}").await?;
    ensure!(
        (again.status, &again.body) == (201, &answer.body),
        "{again:?}"
    );
    ensure!(executions(&client).await?.len() == 1);
    cluster.restart(leader).await?;
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_request_does_not_run_again_after_its_execution_was_deleted() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let trigger = "retention: 1s\ntrigger: {webhook: {reply: wait}}";
    activate(&client, "orders", trigger).await?;
    let ask = || {
        let headers = [JSON, ("idempotency-key", "order-7")];
        let node = &cluster.nodes[0].http;
        async move { send(node, "POST /hook/orders", &headers, b"{\"pay\": 100}").await }
    };
    let first = ask().await?;
    ensure!(first.status == 200, "{first:?}");
    let id = first.header("x-tidemill-execution-id").context("an id")?;
    until("the execution is deleted", async || {
        let stored = executions(&client).await.ok()?;
        stored.is_empty().then_some(())
    })
    .await?;
    let again = ask().await?;
    ensure!(again.status == 409, "{again:?}");
    ensure!(again.json()["executionId"] == id, "{again:?}");
    ensure!(executions(&client).await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_spread_at_first_and_after_a_restart_and_disturb_no_caller() -> Result<()> {
    let builder = Cluster::builder(3).partitions(3);
    let builder = builder.variable("TIDEMILL_CLUSTER_BALANCE_LEADERS", "true");
    let mut cluster = builder.start().await?;
    let client = cluster.client().await?;
    for name in ["a", "b", "c", "d", "e", "f"] {
        activate(&client, name, "").await?;
    }
    spread(&cluster).await?;
    cluster.node_mut(3).terminate().await?;
    cluster.restart(3).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let callers = ["a", "b", "c", "d", "e", "f"].map(|name| {
        let (node, stop) = (cluster.node(1).http.clone(), Arc::clone(&stop));
        tokio::spawn(async move {
            while !stop.load(Relaxed) {
                let answer = send(&node, &format!("POST /hook/{name}"), &[JSON], b"{}").await?;
                ensure!(answer.status == 200, "{answer:?}");
                sleep(Duration::from_millis(20)).await;
            }
            Ok(())
        })
    });
    spread(&cluster).await?;
    stop.store(true, Relaxed);
    for caller in callers {
        caller.await??;
    }
    cluster.verified_journal().await?;
    Ok(())
}

/// Waits until each of three nodes leads one partition. A node may have to wait a minute before it repeats a transfer.
async fn spread(cluster: &Cluster) -> Result<()> {
    let is_spread = async || {
        let status = cluster.status_of(1).await.ok()?;
        let partitions = status.partitions.iter().filter(|found| found.id != 0);
        let leaders: BTreeSet<u64> = partitions.map(|found| found.leader).collect();
        leaders.into_iter().eq(1..=3).then_some(())
    };
    tidemill_tests::within(WAIT * 4, "each node leads a partition", is_spread).await
}
