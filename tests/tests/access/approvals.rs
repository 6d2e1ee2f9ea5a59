//! A person approves in a browser and a system calls back, at addresses that outlive the node which has signed them.

use anyhow::Context as _;
use serde_json::{Value, json};
use tidemill_sdk::api::{
    Connection, ExecutionState, GetStatusRequest, Role, SetPasswordRequest, Step,
};
use tidemill_tests::{Api, Reaction, http::Answer};
use tidemill_types::ExecutionId;

use super::{
    Client, Duration, Grant, Guarded, ListStepsRequest, Result, Spec, User, ensure, http, tenants,
    until, within,
};

const FLOW: &str = r#"
name: refund
input: {amount: number, currency: {type: string, default: EUR}}
graph:
  nodes:
    - id: approve
      name: Refund <now>
      componentId: http
      function: request
      connection: chat
      fields: {method: POST, idempotent: true, body: {url: "{% $callbackUrl %}"}}
      waitFor:
        form: {approved: boolean, reason: {type: string, optional: true}}
        from: [{role: accounting}]
        output: "{% $merge([$, $response.body, {'by': $response.by}]) %}"
    - id: paid
      componentId: wait
      function: message
      waitFor: {output: "{% $merge([$, $response.body]) %}"}
  edges: [{source: approve, target: paid}]
"#;
const PASSWORD: &str = "correct horse battery";
const PATIENCE: Duration = Duration::from_secs(60);

/// Sends a request until a leader has decided it.
async fn send(node: &str, line: &str, headers: &[(&str, &str)], body: &str) -> Result<Answer> {
    within(PATIENCE, line, || async {
        let answer = http::send(node, line, headers, body.as_bytes()).await;
        answer
            .ok()
            .filter(|answer| ![429, 503].contains(&answer.status))
    })
    .await
}

fn expect(answer: &Answer, status: u16, text: &str) -> Result<()> {
    let body = String::from_utf8_lossy(&answer.body);
    let fits = answer.status == status && body.contains(text);
    ensure!(fits, "no {status} with {text:?}: {} {body}", answer.status);
    Ok(())
}

/// Creates a user with a role, and returns the token of a login.
async fn logged_in(guarded: &Guarded, name: &str, role: &str) -> Result<String> {
    let grant = Grant {
        role: role.into(),
        ..Grant::default()
    };
    let user = User {
        grants: vec![grant],
        ..User::default()
    };
    guarded.apply(name, Spec::User(user)).await?;
    let password = SetPasswordRequest {
        user: name.into(),
        password: PASSWORD.into(),
        ..SetPasswordRequest::default()
    };
    guarded.admin.send(password).await?;
    let login = json!({ "username": name, "password": PASSWORD }).to_string();
    let headers = [("content-type", "application/json")];
    let login = send(
        &guarded.cluster.node(1).http,
        "POST /login",
        &headers,
        &login,
    )
    .await?;
    Ok(login.json()["token"]
        .as_str()
        .context("a token")?
        .to_owned())
}

pub(super) async fn waiting_step(client: &Client, execution: &str, number: u32) -> Result<Step> {
    until("the step waits", || async {
        let request = ListStepsRequest {
            execution_id: execution.to_owned(),
            number: Some(number),
            with_messages: true,
            ..ListStepsRequest::default()
        };
        let step = client.send(request).await.ok()?.steps.pop()?;
        step.wait.as_ref()?.until.and(Some(step))
    })
    .await
}

fn path_of(url: &str) -> Result<&str> {
    Ok(&url[url.find("/answer/").context("an address")?..])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn addresses_take_their_answers_after_the_leader_is_killed() -> Result<()> {
    let mut guarded = Guarded::start().await?;
    let chat = Api::start(|_, _| Reaction::ok(json!({}))).await?;
    let connection = Connection {
        base_url: chat.url.clone(),
        networks: vec!["127.0.0.0/8".into()],
        ..Connection::default()
    };
    guarded.apply("chat", connection.into()).await?;
    guarded.apply("accounting", Role::default().into()).await?;
    let eve = logged_in(&guarded, "eve", "accounting").await?;
    let bob = logged_in(&guarded, "bob", "operator").await?;
    guarded.admin.apply_and_start(FLOW).await?;

    let node = guarded.cluster.node(1).http.clone();
    let hook = [("content-type", "application/json"), ("x-request-id", "r")];
    let wrong = send(&node, "POST /hook/refund", &hook, r#"{"amount": "5"}"#).await?;
    expect(&wrong, 400, "message.data.amount: must be a number")?;
    let started = send(&node, "POST /hook/refund", &hook, r#"{"amount": 5}"#)
        .await?
        .json();
    let id = started["data"]["executionId"].as_str().context("an id")?;
    let step = waiting_step(&guarded.admin, id, 0).await?;
    let sent = chat.received().first().context("a request")?.json();
    let path = path_of(sent["url"].as_str().context("a text")?)?;
    let (_, key) = path.rsplit_once('/').context("a key")?;
    let shown = format!("{:?}", step.request.context("the request")?);
    ensure!(
        shown.contains("/answer/") && !shown.contains(key),
        "{shown}"
    );

    let partition = id.parse::<ExecutionId>()?.partition().0;
    let killed = until("a leader", || async {
        let status = guarded.admin.send(GetStatusRequest::default()).await.ok()?;
        let mut partitions = status.partitions.iter();
        let found = partitions.find(|found| found.id == u32::from(partition))?;
        (found.leader != 0).then_some(found.leader)
    })
    .await?;
    guarded.cluster.node_mut(killed).kill()?;
    let node = guarded.cluster.node(killed % 3 + 1).http.clone();

    let (get, post) = (format!("GET {path}"), format!("POST {path}?from=page"));
    let [of_eve, of_bob] = [&eve, &bob].map(|token| format!("Bearer {token}"));
    let browser = |login, site| {
        [
            ("authorization", login),
            ("sec-fetch-site", site),
            ("accept-language", "de"),
        ]
    };
    let own = browser(of_eve.as_str(), "same-origin");
    let other_step = get.replace("/0/", "/1/");
    expect(
        &send(&node, &other_step, &[], "").await?,
        404,
        "Copy the whole link",
    )?;
    expect(
        &send(&node, &get, &[], "").await?,
        403,
        "/login?next=/answer/",
    )?;
    let page = send(&node, &format!("{get}?from=page&approved=true"), &own, "").await?;
    expect(&page, 200, "Antwort senden")?;
    expect(&page, 200, "<h1>Refund &lt;now&gt;</h1>")?;
    ensure!(
        page.head.contains("frame-ancestors 'none'"),
        "{}",
        page.head
    );
    let forged = browser(of_eve.as_str(), "same-site");
    for headers in [forged, browser(of_bob.as_str(), "same-origin")] {
        expect(
            &send(&node, &post, &headers, "approved=false").await?,
            403,
            "",
        )?;
    }
    let cli = guarded.cluster.cli();
    let run = async |token: &str, args: &[&str]| {
        let output = cli
            .command(args)
            .env("TIDEMILL_TOKEN", token)
            .output()
            .await?;
        anyhow::Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
    };
    let answer = [
        "execution",
        "answer",
        id,
        "--step",
        "0",
        "--data",
        r#"{"approved": true}"#,
    ];
    let said = run(&bob, &answer).await?;
    ensure!(said.contains("needs the role accounting"), "{said}");
    let said = run(&bob, &["execution", "get", id]).await?;
    let waits = "for {approved: boolean, reason?: string} from the role accounting";
    ensure!(said.contains(waits), "{said}");
    let said = run(&bob, &["execution", "list", "--waiting"]).await?;
    ensure!(said.contains(id), "{said}");

    expect(
        &send(&node, &post, &own, "reason=x").await?,
        400,
        "Bitte prüfen",
    )?;
    expect(
        &send(&node, &post, &own, "approved=true&reason=").await?,
        200,
        "<dd>eve</dd>",
    )?;
    expect(
        &send(&node, &post, &own, "approved=false").await?,
        409,
        "<dd>eve</dd>",
    )?;
    let said = run(&eve, &answer).await?;
    ensure!(said.contains("answered by user:eve"), "{said}");

    let url = waiting_step(&guarded.admin, id, 1)
        .await?
        .wait
        .unwrap_or_default()
        .url;
    let call_back = format!("POST {}", path_of(&url)?);
    guarded.cluster.restart(killed).await?;
    let node = &guarded.cluster.node(killed).http;
    let foreign = [("authorization", "Bearer of-the-bank")];
    for (body, status) in [(r#"{"paid": 1}"#, 200), (r#"{"paid":1}"#, 200), ("2", 409)] {
        expect(
            &send(node, &call_back, &foreign, body).await?,
            status,
            "anonymous",
        )?;
    }
    let request = tidemill_sdk::api::WaitExecutionRequest {
        execution_id: id.to_owned(),
        with_output: true,
        ..Default::default()
    };
    let ended = guarded.admin.send(request).await?;
    ensure!(ended.execution.unwrap_or_default().state() == ExecutionState::Succeeded);
    let output: Value = serde_json::from_slice(&ended.output.first().context("output")?.data)?;
    let expected =
        json!({"amount": 5, "currency": "EUR", "approved": true, "by": "user:eve", "paid": 1});
    ensure!(output == expected, "{output}");
    let said = run(&bob, &["execution", "list", "--waiting"]).await?;
    ensure!(said.contains("No executions"), "{said}");
    let said = run(&bob, &["execution", "delete", id]).await?;
    let gone = send(node, &call_back, &[], "1").await?;
    expect(&gone, 410, "was removed, or its step has a new address").context(said)?;
    for node in &guarded.cluster.nodes {
        ensure!(!node.log_text().contains("tmq_"), "a log has an address");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suggested_answer_fails_after_a_redrive_has_replaced_the_data() -> Result<()> {
    let guarded = Guarded::start().await?;
    let carl = guarded.user("carl", "tenant-admin").await?;
    // The step dies of any answer while its amount is a text.
    let flow = r#"
name: pay
graph:
  nodes:
    - {id: approve, componentId: wait, function: message, waitFor: {output: "{% amount * 2 %}"}}
  edges: []
"#;
    guarded.admin.apply_and_start(flow).await?;
    let started = guarded.admin.start("pay", &json!({"amount": "x"})).await?;
    let id = started.execution_id;
    let run = async |line: String| {
        let args: Vec<_> = line.split(' ').collect();
        tenants::run(&guarded, &carl, &args).await
    };
    let suggested = async |line: String| {
        waiting_step(&guarded.admin, &id, 0).await?;
        let shown = run(line).await?.map_err(anyhow::Error::msg)?;
        let (_, command) = shown.rsplit_once("tidemill ").context("a command")?;
        anyhow::Ok(command.replace("JSON", "true"))
    };
    let old = suggested(format!("execution get {id}")).await?;
    run(old.clone()).await?.map_err(anyhow::Error::msg)?;
    let redrive = format!(r#"execution redrive {id} --step 0 --data {{"amount":5}}"#);
    run(redrive).await?.map_err(anyhow::Error::msg)?;

    let new = suggested(format!("execution steps {id} --messages")).await?;
    let late = run(old).await?.err().context("the old key has answered")?;
    ensure!(late.contains("replaced the data"), "{late}");
    let said = run(new).await?.map_err(anyhow::Error::msg)?;
    ensure!(said.contains("answered by user:carl"), "{said}");
    Ok(())
}
