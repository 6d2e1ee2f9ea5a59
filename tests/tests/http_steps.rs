//! Runs `http` steps against a small API that answers, asks for pauses, and loses answers.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use tidemill_proto::{json::from_json, v1::connection_service_client::ConnectionServiceClient};
use tidemill_sdk::{
    Client, MessageJson as _, Outcome, TaskContext, Worker,
    api::{
        ApplyResourceRequest, ExecutionState, ListStepsRequest, Message, RedriveExecutionRequest,
        StartExecutionRequest, StartExecutionResponse, StartTrialRequest, Step, StepState,
        TestConnectionRequest,
    },
};
use tidemill_tests::{Api, Cluster, Reaction, http::get, until};

/// Much longer than any test needs.
const PATIENCE: Duration = Duration::from_secs(60);

/// Creates the connection `shop` to an API. `spec` has further fields.
async fn connect(client: &Client, url: &str, spec: Value) -> Result<()> {
    let mut connection = json!({ "baseUrl": url, "networks": ["127.0.0.0/8"] });
    for (name, value) in spec.as_object().into_iter().flatten() {
        connection[name] = value.clone();
    }
    let resource = from_json(&json!({ "name": "shop", "connection": connection }));
    let request = ApplyResourceRequest {
        resource: Some(resource.ok().context("a connection")?),
        ..ApplyResourceRequest::default()
    };
    client.send(request).await?;
    Ok(())
}

/// Returns a flow with one node that uses the connection `shop`. `fields` is YAML.
fn one_request(name: &str, fields: &str) -> String {
    format!(
        "name: {name}
graph:
  nodes:
    - id: call
      componentId: http
      function: request
      connection: shop
      retry: {{initialDelay: 10ms}}
      fields: {{{fields}}}
  edges: []
"
    )
}

async fn run(client: &Client, flow: &str, data: Value) -> Result<StartExecutionResponse> {
    let request = StartExecutionRequest {
        flow: flow.to_owned(),
        message: Some(Message::from_json(&data)),
        ..StartExecutionRequest::default()
    };
    let ran = client.run(request, PATIENCE).await?;
    ensure!(ran.ended, "{flow} has not ended: {ran:?}");
    Ok(ran)
}

fn state(ran: &StartExecutionResponse) -> ExecutionState {
    ran.execution.clone().unwrap_or_default().state()
}

async fn steps(client: &Client, execution_id: &str) -> Result<Vec<Step>> {
    let request = ListStepsRequest {
        execution_id: execution_id.to_owned(),
        with_messages: true,
        ..ListStepsRequest::default()
    };
    Ok(client.send(request).await?.steps)
}

/// Returns the code and the message of the error with which the only step of an execution has ended.
async fn error(client: &Client, execution_id: &str) -> Result<(String, String)> {
    let steps = steps(client, execution_id).await?;
    let error = steps.first().and_then(|step| step.error.clone());
    let error = error.with_context(|| format!("no error: {steps:?}"))?;
    Ok((error.code, error.message))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orders_are_fetched_by_pages_and_sent_one_by_one() -> Result<()> {
    let api = Api::start(|_, request| match request.path.as_str() {
        "/orders?size=2" => Reaction::ok(json!({
            "orders": [{ "sku": "a b", "n": 1 }, { "sku": "c", "n": 2 }], "next": "/orders?after=2",
        })),
        "/orders?after=2" => Reaction::ok(json!({ "orders": [{ "sku": "d", "n": 3 }] })),
        _ => Reaction::status(201, json!({ "ok": true })),
    })
    .await?;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    connect(&client, &api.url, json!({ "headers": { "x-shop": "7" } })).await?;
    let flow = "name: orders
graph:
  nodes:
    - id: fetch
      componentId: http
      function: request
      connection: shop
      fields:
        path: /orders
        query: {size: 2}
        pages: {next: '{% $response.body.next %}', items: '{% $response.body.orders %}'}
    - id: push
      componentId: http
      function: request
      connection: shop
      fields:
        method: POST
        path: /skus/{% sku %}/orders
        body: \"{% {'count': n * 10} %}\"
        output: \"{% {'sku': sku, 'status': $response.status} %}\"
  edges: [{source: fetch, target: push}]
";
    client.apply_and_start(flow).await?;
    let ran = run(&client, "orders", json!({})).await?;
    ensure!(state(&ran) == ExecutionState::Succeeded, "{ran:?}");
    let output = ran.output.iter().map(|message| message.json::<Value>());
    let mut output = output.collect::<Result<Vec<_>, _>>()?;
    output.sort_by_key(Value::to_string);
    ensure!(
        output
            == [
                json!({ "sku": "a b", "status": 201 }),
                json!({ "sku": "c", "status": 201 }),
                json!({ "sku": "d", "status": 201 }),
            ],
        "{output:?}"
    );
    let received = api.received();
    let mut posted: Vec<(String, Value)> = received
        .iter()
        .filter(|request| request.method == "POST")
        .map(|request| (request.path.clone(), request.json()))
        .collect();
    posted.sort_by_key(|(path, _)| path.clone());
    ensure!(
        posted
            == [
                ("/skus/a%20b/orders".to_owned(), json!({ "count": 10 })),
                ("/skus/c/orders".to_owned(), json!({ "count": 20 })),
                ("/skus/d/orders".to_owned(), json!({ "count": 30 })),
            ],
        "{posted:?}"
    );
    ensure!(received.len() == 5, "{received:?}");
    ensure!(received.iter().all(|one| one.headers["x-shop"] == "7"));

    // The execution shows what was asked, and what was answered if the output does not contain it.
    let steps = steps(&client, &ran.execution_id).await?;
    let push = steps.iter().find(|step| step.node == "push");
    let push = push.and_then(|step| step.request.clone());
    let push = push.with_context(|| format!("a request: {steps:?}"))?;
    let mut metadata: Value = serde_json::from_slice(&push.metadata)?;
    let took = metadata["durationMs"].take();
    ensure!(took.is_u64(), "{took}");
    let url = metadata["url"].take();
    let url = url.as_str().context("a URL")?;
    ensure!(url.starts_with(&format!("{}/skus/", api.url)), "{url}");
    let expected = json!({
        "method": "POST", "url": null, "attempt": 1, "status": 201, "durationMs": null, "answer": { "ok": true },
    });
    ensure!(metadata == expected, "{metadata}");
    ensure!(push.json::<Value>()?["count"].is_u64(), "{push:?}");
    ensure!(push.headers["x-shop"] == "***", "{push:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trial_sends_requests_only_when_the_caller_allows_it() -> Result<()> {
    let api = Api::start(|_, _| Reaction::ok(json!("tried"))).await?;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    connect(&client, &api.url, json!({})).await?;
    client.apply(&one_request("draft", "path: /a")).await?;
    let trial = |call_apis| StartTrialRequest {
        flow: "draft".to_owned(),
        call_apis,
        ..StartTrialRequest::default()
    };
    let error = client.send(trial(false)).await.expect_err("not allowed");
    ensure!(error.code == "TM0001", "{error:?}");
    let output = cluster.cli().run(&["flow", "try", "draft"]).await?;
    ensure!(output.stderr.contains("--call-apis"), "{output}");
    ensure!(api.received().is_empty(), "{:?}", api.received());
    let tried = client.send(trial(true)).await?;
    let ended = client.wait(&tried.execution_id, PATIENCE).await?;
    let execution = ended.execution.context("an execution")?;
    ensure!(
        execution.state() == ExecutionState::Succeeded,
        "{execution:?}"
    );
    ensure!(api.received().len() == 1, "{:?}", api.received());
    let steps = steps(&client, &tried.execution_id).await?;
    let workers = steps.iter().flat_map(|step| &step.attempts);
    let workers: Vec<&str> = workers.map(|attempt| attempt.worker.as_str()).collect();
    ensure!(workers == ["node-1"], "{steps:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_is_not_repeated_when_its_answer_is_lost() -> Result<()> {
    let api = Api::start(|_, _| Reaction::Drop).await?;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    connect(&client, &api.url, json!({})).await?;
    let flow = one_request("pay", "method: POST, path: /payments, body: 5");
    client.apply_and_start(&flow).await?;
    let ran = run(&client, "pay", json!({})).await?;
    ensure!(state(&ran) == ExecutionState::Failed, "{ran:?}");
    let (code, message) = error(&client, &ran.execution_id).await?;
    ensure!(code == "HTTP_OUTCOME_UNKNOWN", "{code}: {message}");
    ensure!(message.contains("may have taken effect"), "{message}");
    ensure!(api.received().len() == 1, "{:?}", api.received());

    // A redrive of everything that has failed leaves it out too, unless it names the error.
    let cli = cluster.cli();
    let all = ["execution", "redrive", "--failed", "--since", "1h"];
    let total = cli.json(&all).await?;
    ensure!(
        total["redriven"] == 0 && total["outcome_unknown"][&code] == 1,
        "{total}"
    );
    let total = cli.json(&[&all[..], &["--error", &code]].concat()).await?;
    ensure!(total["redriven"] == 1, "{total}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_with_an_idempotency_key_is_repeated_unchanged() -> Result<()> {
    let api = Api::start(|number, _| match number {
        0 => Reaction::Drop,
        1 => Reaction::status(500, json!("broken")),
        _ => Reaction::ok(json!("paid")),
    })
    .await?;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let spec = json!({ "idempotencyHeader": "Idempotency-Key" });
    connect(&client, &api.url, spec).await?;
    let fields = "method: POST, path: /payments, body: \"{% {'at': $now()} %}\"";
    client.apply_and_start(&one_request("pay", fields)).await?;
    let ran = run(&client, "pay", json!({})).await?;
    ensure!(state(&ran) == ExecutionState::Succeeded, "{ran:?}");
    let received = api.received();
    ensure!(received.len() == 3, "{received:?}");
    ensure!(received[0].headers.contains_key("idempotency-key"));
    ensure!(
        received.iter().all(|one| {
            one.body == received[0].body
                && one.headers["idempotency-key"] == received[0].headers["idempotency-key"]
        }),
        "{received:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tests_of_a_server_that_does_not_answer_are_limited() -> Result<()> {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let cluster = Cluster::start(1).await?;
    let url = format!("http://{}", silent.local_addr()?);
    connect(&cluster.client().await?, &url, json!({})).await?;
    // Without the SDK, which would try again.
    let endpoint = format!("http://{}", cluster.node(1).grpc);
    let client = ConnectionServiceClient::connect(endpoint).await?;
    let mut tests = tokio::task::JoinSet::new();
    for _ in 0..65 {
        let (mut client, name) = (client.clone(), "shop".to_owned());
        tests.spawn(async move { client.test_connection(TestConnectionRequest { name }).await });
    }
    let first = tests.join_next().await.context("a test")??;
    let code = first.as_ref().err().map(tonic::Status::code);
    ensure!(code == Some(tonic::Code::ResourceExhausted), "{first:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_does_not_repeat_a_request_that_has_succeeded() -> Result<()> {
    let api = Api::start(|_, _| Reaction::ok(json!("OK"))).await?;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    connect(&client, &api.url, json!({})).await?;
    // The answer has no such member.
    let flow = one_request(
        "order",
        "method: POST, path: /, output: '{% $response.body.id %}'",
    );
    client.apply_and_start(&flow).await?;
    let ran = run(&client, "order", json!({})).await?;
    for _ in 0..2 {
        let (code, message) = error(&client, &ran.execution_id).await?;
        ensure!(code == "HTTP_ANSWER_INVALID", "{code}: {message}");
        let redrive = RedriveExecutionRequest {
            execution_id: ran.execution_id.clone(),
            ..RedriveExecutionRequest::default()
        };
        client.send(redrive).await?;
        client.wait(&ran.execution_id, PATIENCE).await?;
    }
    ensure!(api.received().len() == 1, "{:?}", api.received());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_is_not_repeated_after_the_header_of_its_key_has_changed() -> Result<()> {
    let api = Api::start(|number, _| match number {
        0 => Reaction::status(500, json!("perhaps paid")),
        _ => Reaction::ok(json!("paid")),
    })
    .await?;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let header = |name: &str| json!({ "idempotencyHeader": name });
    connect(&client, &api.url, header("Idempotency-Key")).await?;
    let flow = one_request("pay", "method: POST, path: /payments, body: 5");
    client
        .apply_and_start(&flow.replace("10ms", "10ms, maxAttempts: 1"))
        .await?;
    let ran = run(&client, "pay", json!({})).await?;
    let (code, _) = error(&client, &ran.execution_id).await?;
    ensure!(code == "HTTP_OUTCOME_UNKNOWN", "{code}");
    connect(&client, &api.url, header("X-Request-Id")).await?;
    // The first redrive says that the request may have taken effect. After the second one, it is sent again.
    for (state, count) in [(ExecutionState::Failed, 1), (ExecutionState::Succeeded, 2)] {
        let request = RedriveExecutionRequest {
            execution_id: ran.execution_id.clone(),
            ..RedriveExecutionRequest::default()
        };
        client.send(request).await?;
        let ended = client.wait(&ran.execution_id, PATIENCE).await?;
        let ended = ended.execution.unwrap_or_default();
        ensure!(ended.state() == state, "{ended:?}");
        ensure!(api.received().len() == count, "{:?}", api.received());
        if state == ExecutionState::Failed {
            let (code, message) = error(&client, &ran.execution_id).await?;
            ensure!(code == "HTTP_OUTCOME_UNKNOWN", "{code}: {message}");
            // The execution still shows the request that was sent, not the one that was refused.
            let steps = steps(&client, &ran.execution_id).await?;
            let shown = steps.first().and_then(|step| step.request.as_ref());
            let shown = shown.context("a request")?;
            ensure!(shown.headers.contains_key("idempotency-key"), "{shown:?}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pause_that_an_api_asks_for_uses_up_no_attempt() -> Result<()> {
    let api = Api::start(|number, _| {
        if number > 1 {
            return Reaction::ok(json!({}));
        }
        Reaction::Answer {
            status: 429,
            headers: vec![("retry-after", "1".to_owned())],
            body: json!({}),
        }
    })
    .await?;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    connect(&client, &api.url, json!({})).await?;
    let flow = one_request("busy", "method: POST, path: /").replace("10ms", "1ms, maxAttempts: 1");
    client.apply_and_start(&flow).await?;
    let ran = run(&client, "busy", json!({})).await?;
    ensure!(state(&ran) == ExecutionState::Succeeded, "{ran:?}");
    ensure!(api.received().len() == 3, "{:?}", api.received());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_node_repeats_only_harmless_requests() -> Result<()> {
    let api = Api::start(|number, _| match number {
        // The node dies while both requests wait for their answers.
        0 | 1 => Reaction::Hang,
        _ => Reaction::ok(json!("again")),
    })
    .await?;
    let mut cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    connect(&client, &api.url, json!({})).await?;
    let mut executions = Vec::new();
    for method in ["GET", "POST"] {
        let flow = one_request(method, &format!("method: {method}, path: /"));
        client.apply_and_start(&flow).await?;
        executions.push(client.start(method, &json!({})).await?.execution_id);
    }
    until("both requests", async || {
        (api.received().len() == 2).then_some(())
    })
    .await?;
    cluster.node_mut(1).kill()?;
    cluster.restart(1).await?;
    let client = cluster.client().await?;
    let read = client.wait(&executions[0], PATIENCE).await?;
    let read = read.execution.unwrap_or_default();
    ensure!(read.state() == ExecutionState::Succeeded, "{read:?}");
    let paid = client.wait(&executions[1], PATIENCE).await?;
    let paid = paid.execution.unwrap_or_default();
    ensure!(paid.state() == ExecutionState::Failed, "{paid:?}");
    let (code, message) = error(&client, &executions[1]).await?;
    ensure!(code == "HTTP_OUTCOME_UNKNOWN", "{code}: {message}");
    let received = api.received();
    let posts = received.iter().filter(|request| request.method == "POST");
    ensure!(posts.count() == 1 && received.len() == 3, "{received:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_waits_for_the_answers_of_running_requests() -> Result<()> {
    const REQUESTS: usize = 5;
    let answers_after = Duration::from_secs(5);
    let api = Api::start(move |_, _| Reaction::Late(answers_after, json!({ "ok": true }))).await?;
    let mut cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    connect(&client, &api.url, json!({})).await?;
    let flow = one_request("pay", "method: POST, path: /");
    client.apply_and_start(&flow).await?;
    let mut executions = Vec::new();
    for _ in 0..REQUESTS {
        executions.push(client.start("pay", &json!({})).await?.execution_id);
    }
    until("the requests", async || {
        (api.received().len() == REQUESTS).then_some(())
    })
    .await?;
    cluster.node(1).signal(Signal::TERM)?;
    until("the node to stop", async || {
        let (status, _) = get(&cluster.node(1).http, "/ready").await.ok()?;
        (status == 503).then_some(())
    })
    .await?;
    // The node still accepts executions, but sends no requests for them.
    executions.push(client.start("pay", &json!({})).await?.execution_id);
    cluster.node_mut(1).await_end(PATIENCE).await?;
    ensure!(api.received().len() == REQUESTS, "{:?}", api.received());
    cluster.restart(1).await?;
    let client = cluster.client().await?;
    for execution in &executions {
        let ended = client.wait(execution, PATIENCE).await?;
        let state = ended.execution.clone().unwrap_or_default().state();
        ensure!(state == ExecutionState::Succeeded, "{ended:?}");
    }
    ensure!(api.received().len() == executions.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_of_a_node_waits_for_its_running_requests() -> Result<()> {
    const REQUESTS: usize = 12;
    let answers_after = Duration::from_secs(5);
    let api = Api::start(move |_, _| Reaction::Late(answers_after, json!({ "ok": true }))).await?;
    let cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    connect(&client, &api.url, json!({})).await?;
    let flow = one_request("pay", "method: POST, path: /");
    client.apply_and_start(&flow).await?;
    let mut executions = Vec::new();
    for _ in 0..REQUESTS {
        executions.push(client.start("pay", &json!({})).await?.execution_id);
    }
    until("the requests", async || {
        (api.received().len() == REQUESTS).then_some(())
    })
    .await?;
    // All nodes send requests, so some of them wait for their answers on this one.
    let remove = ["cluster", "remove", "3"];
    cluster.cli().run(&remove).await?.success()?;
    for execution in &executions {
        let ended = client.wait(execution, PATIENCE).await?;
        let state = ended.execution.clone().unwrap_or_default().state();
        ensure!(state == ExecutionState::Succeeded, "{ended:?}");
    }
    ensure!(api.received().len() == REQUESTS, "{:?}", api.received());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_node_waits_for_running_requests() -> Result<()> {
    let api = Api::start(|_, _| Reaction::Hang).await?;
    let builder = Cluster::builder(1).settings("[drain]\ndeadline = \"10s\"");
    let mut cluster = builder.start().await?;
    let client = cluster.client().await?;
    connect(&client, &api.url, json!({})).await?;
    let flow = one_request("pay", "method: POST, path: /");
    client.apply_and_start(&flow).await?;
    let execution = client.start("pay", &json!({})).await?.execution_id;
    until("the request", async || {
        (api.received().len() == 1).then_some(())
    })
    .await?;
    // The request gets no answer, so the node reports an unknown outcome before it ends.
    ensure!(cluster.node_mut(1).terminate().await?.code() == Some(1));
    cluster.node(1).logs("without a stored result").await?;
    cluster.restart(1).await?;
    let client = cluster.client().await?;
    let ended = client.wait(&execution, PATIENCE).await?;
    ensure!(ended.ended, "{ended:?}");
    let (code, message) = error(&client, &execution).await?;
    ensure!(code == "HTTP_OUTCOME_UNKNOWN", "{code}: {message}");
    ensure!(api.received().len() == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_addresses_and_own_ports_are_refused() -> Result<()> {
    let api = Api::start(|_, _| Reaction::ok(json!({}))).await?;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let flow = one_request("call", "path: /");
    connect(&client, &api.url, json!({ "networks": [] })).await?;
    client.apply_and_start(&flow).await?;
    let ran = run(&client, "call", json!({})).await?;
    let (code, message) = error(&client, &ran.execution_id).await?;
    ensure!(code == "HTTP_ADDRESS_NOT_ALLOWED", "{code}: {message}");
    ensure!(message.contains("`networks`"), "{message}");
    let own = format!("http://{}", cluster.node(1).http);
    connect(&client, &own, json!({})).await?;
    let ran = run(&client, "call", json!({})).await?;
    let (code, message) = error(&client, &ran.execution_id).await?;
    ensure!(code == "HTTP_ADDRESS_NOT_ALLOWED", "{code}: {message}");
    ensure!(message.contains("Tidemill itself"), "{message}");
    ensure!(api.received().is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_step_runs_before_a_request_that_nobody_waits_for() -> Result<()> {
    let api = Api::start(|_, _| Reaction::Hang).await?;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    connect(&client, &api.url, json!({})).await?;
    let flow = one_request("notify", "path: /, wait: false")
        .replace("  edges: []", "    - {id: next, componentId: log, function: write}\n  edges: [{source: call, target: next}]");
    client.apply_and_start(&flow).await?;
    let execution = client.start("notify", &json!({})).await?.execution_id;
    until(
        "the request runs, and the next step has ended",
        async || {
            let steps = steps(&client, &execution).await.ok()?;
            let states: Vec<StepState> = steps.iter().map(Step::state).collect();
            (states == [StepState::Running, StepState::Succeeded]).then_some(())
        },
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_gets_the_connection_of_its_node() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let spec = json!({ "headers": { "X-Shop": "7" } });
    connect(&client, "https://shop.example/v2", spec).await?;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let worker =
        Worker::builder(cluster.endpoints()).function("code", "show", async |task: TaskContext| {
            let found = task.credentials().cloned().unwrap_or_default();
            let shown = json!([found.connection, found.base_url, found.headers]);
            Ok(Outcome::json(shown))
        });
    let running = tokio::spawn(worker.run_until(async { drop(stopped.await) }));
    let flow =
        "name: own\ngraph: {nodes: [{id: a, componentId: code, function: show, connection: shop}]}";
    client.apply_and_start(flow).await?;
    let ran = run(&client, "own", json!({})).await?;
    let output = ran.output.first().context("an output")?.json::<Value>()?;
    let expected = json!(["shop", "https://shop.example/v2", { "x-shop": "7" }]);
    ensure!(output == expected, "{output}");
    drop(stop);
    running.await??;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_of_fail_when_hides_the_secret_that_the_api_repeats() -> Result<()> {
    let api = Api::start(|_, _| Reaction::ok(json!({ "wrong": "s3cret-token" }))).await?;
    let key = format!("[secrets]\nkey = \"{}\"", "ab".repeat(32));
    let cluster = Cluster::builder(1).settings(&key).start().await?;
    let client = cluster.client().await?;
    let auth = json!({ "auth": { "type": "token", "token": "s3cret-token" } });
    connect(&client, &api.url, auth).await?;
    let flow = one_request("look", "path: /a, failWhen: '{% true %}'");
    client.apply_and_start(&flow).await?;
    let ran = run(&client, "look", json!({})).await?;
    let error = steps(&client, &ran.execution_id).await?.remove(0).error;
    let error = format!("{error:?}");
    ensure!(
        error.contains("***") && !error.contains("s3cret"),
        "{error}"
    );
    Ok(())
}
