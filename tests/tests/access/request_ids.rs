//! A request id makes a request safe to repeat. Another request must not get its answer.

use prost::Name;
use serde_json::{Value, json};
use tidemill_api::Method;
use tidemill_sdk::api::{
    Agent, AnswerStepRequest, ApplyFlowRequest, BackfillScheduleRequest, CancelExecutionRequest,
    ChangeFlowOwnersRequest, DeleteFlowRequest, DeployFlowRequest, PatchFlowRequest,
    PauseScheduleRequest, RecordEventRequest, RedriveExecutionRequest, RemoveMachineRequest,
    SendSignalRequest, SetPasswordRequest, StartTrialRequest, StopFlowRequest,
    WaitExecutionRequest,
};

use super::{tenants::calling, *};

/// Methods with a field `request_id` that this test does not call.
const OTHERS: [&str; 9] = [
    // It needs machines, and stores its id with `RecordEvent`.
    "UpgradeMachine",
    // Each request has its own answer.
    "AuthorizeConnection",
    "InviteMachine",
    // They need Python code. Tests of `core` send them: see `catalog/tests/pushing.rs`.
    "ChangeCodeSettings",
    "PushCode",
    // It needs a database. Tests of `core` send it: see `partition/tests/places.rs`.
    "SetPlace",
    // It stores no answer. A repeated request deletes what is still there.
    "DeleteExecutions",
    // The id is a filter.
    "ListExecutions",
    // Its only content is the flow, and each flow has its own ids.
    "ResumeSchedule",
];

/// Two requests that differ in their content.
fn two<M: Method + Name>(first: Value, other: Value) -> [Call; 2] {
    [first, other].map(|mut fields| {
        fields["requestId"] = json!(id_for(M::PATH));
        calling::<M>(fields)
    })
}

fn id_for(path: &str) -> String {
    format!("id-{}", method(path))
}

fn method(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// Returns the names of all methods whose request has a field `request_id`.
fn methods_with_id() -> Result<Vec<String>> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../proto/tidemill/v1");
    let mut requests = Vec::new();
    for file in std::fs::read_dir(folder)? {
        let text = std::fs::read_to_string(file?.path())?;
        for message in text.split("\nmessage ").skip(1) {
            let (name, fields) = message.split_once('{').context("a message")?;
            let fields = fields.split("\n}").next().unwrap_or_default();
            if fields.contains("string request_id = ")
                && let Some(method) = name.trim().strip_suffix("Request")
            {
                requests.push(method.to_owned());
            }
        }
    }
    Ok(requests)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_id_is_rejected_for_another_request_of_every_method() -> Result<()> {
    let guarded = Guarded::start().await?;
    let token = guarded.limited("all", Vec::new()).await?;
    let channels = guarded.channels()?;
    let mut called = Vec::new();
    let mut check = async |[first, other]: [Call; 2]| {
        let name = method(first.path);
        let status = call(channels[0].clone(), &first, Some(&token)).await?;
        ensure!(status.code() == Code::Ok, "{name}: {status:?}");
        // Another node must know the id too.
        for (one, is_same) in [(&other, false), (&first, true)] {
            let status = call(channels[1].clone(), one, Some(&token)).await?;
            let info = status.get_details_error_info();
            let is_rejected = info.is_some_and(|info| info.reason == "TM0103");
            ensure!(is_rejected != is_same, "{name} {is_same}: {status:?}");
            let names_it = status.message().contains(&id_for(first.path));
            ensure!(is_same || names_it, "{name}: {status:?}");
        }
        called.push(name.to_owned());
        anyhow::Ok(())
    };

    let document = |text: &str| {
        json!({ "document": format!(
            "{{name: f, description: {text}, trigger: {{schedule: {{every: 1m}}}}, \
             graph: {{nodes: [{{id: a, componentId: wait, function: delay, fields: {{duration: 1h}}}}]}}}}"
        ) })
    };
    let f = || json!({ "flow": "f" });
    let with = |name: &str, value: Value| {
        let mut fields = f();
        fields[name] = value;
        fields
    };
    check(two::<ApplyFlowRequest>(document("one"), document("two"))).await?;
    check(two::<PatchFlowRequest>(
        with("changes", json!(r#"{"description": "three"}"#)),
        with("changes", json!(r#"{"description": "four"}"#)),
    ))
    .await?;
    guarded.apply("bob", Spec::User(User::default())).await?;
    check(two::<ChangeFlowOwnersRequest>(
        with("add", json!([{ "type": "user", "name": "bob" }])),
        with("remove", json!([{ "type": "user", "name": "bob" }])),
    ))
    .await?;
    check(two::<PublishFlowRequest>(f(), json!({ "flow": "g" }))).await?;
    check(two::<StartFlowRequest>(f(), with("version", json!(1)))).await?;
    check(two::<DeployFlowRequest>(f(), with("group", json!("shop")))).await?;
    let range = |to: &str| json!({ "flow": "f", "from": "2026-01-01T00:00:00Z", "to": to });
    check(two::<BackfillScheduleRequest>(
        range("2026-01-01T00:01:00Z"),
        range("2026-01-01T00:02:00Z"),
    ))
    .await?;
    check(two::<PauseScheduleRequest>(
        with("reason", json!("holidays")),
        with("reason", json!("a fire")),
    ))
    .await?;
    let message = |data: &str| json!({ "data": data });
    let start = |data: &str| with("message", message(data));
    // A client cannot switch the comparison off.
    let mut without = start("MQ==");
    without["requestIdOnly"] = json!(true);
    let without = calling::<StartExecutionRequest>(without);
    let status = call(channels[0].clone(), &without, Some(&token)).await?;
    ensure!(status.code() == Code::InvalidArgument, "{status:?}");
    check(two::<StartExecutionRequest>(start("MQ=="), start("Mg=="))).await?;
    check(two::<StartTrialRequest>(
        with("message", message("MQ==")),
        with("message", message("Mg==")),
    ))
    .await?;
    let running = guarded
        .admin
        .send(StartExecutionRequest {
            flow: "f".into(),
            ..StartExecutionRequest::default()
        })
        .await?;
    let running = running.execution_id;
    check(two::<CancelExecutionRequest>(
        json!({ "executionId": running, "reason": "too slow" }),
        json!({ "executionId": running, "reason": "wrong" }),
    ))
    .await?;

    let failing = "{name: fails, graph: {nodes: [{id: a, componentId: transform, function: jsonata, \
                   fields: {expression: \"$error('no')\"}}]}}";
    guarded.admin.apply(failing).await?;
    let flow = "fails".to_owned();
    let publish = PublishFlowRequest {
        flow: flow.clone(),
        ..PublishFlowRequest::default()
    };
    guarded.admin.send(publish).await?;
    let start = StartFlowRequest {
        flow: flow.clone(),
        ..StartFlowRequest::default()
    };
    guarded.admin.send(start).await?;
    let start = StartExecutionRequest {
        flow,
        ..StartExecutionRequest::default()
    };
    let failed = guarded.admin.send(start).await?.execution_id;
    let wait = WaitExecutionRequest {
        execution_id: failed.clone(),
        timeout_ms: 30_000,
        ..WaitExecutionRequest::default()
    };
    guarded.admin.send(wait).await?;
    check(two::<RedriveExecutionRequest>(
        json!({ "executionId": failed }),
        json!({ "executionId": failed, "steps": [0] }),
    ))
    .await?;

    let asking = "{name: asks, graph: {nodes: [{id: a, componentId: wait, function: message, waitFor: {}}]}}";
    guarded.admin.apply_and_start(asking).await?;
    let start = StartExecutionRequest {
        flow: "asks".into(),
        ..StartExecutionRequest::default()
    };
    let asking = guarded.admin.send(start).await?.execution_id;
    // The answers are 1 and 2, in base64.
    check(two::<AnswerStepRequest>(
        json!({ "executionId": asking, "data": "MQ==" }),
        json!({ "executionId": asking, "data": "Mg==" }),
    ))
    .await?;

    let signalled = "{name: paid, graph: {nodes: [{id: a, componentId: wait, function: message, waitFor: {signal: paid, key: a}}]}}";
    guarded.admin.apply_and_start(signalled).await?;
    let signal = |key: &str| json!({ "flow": "paid", "name": "paid", "key": key });
    check(two::<SendSignalRequest>(signal("1"), signal("2"))).await?;

    check(two::<StopFlowRequest>(
        f(),
        with("cancelRunning", json!(true)),
    ))
    .await?;
    check(two::<DeleteFlowRequest>(f(), json!({ "flow": "fails" }))).await?;

    let user =
        |text: &str| json!({ "resource": { "name": "eve", "user": { "displayName": text } } });
    check(two::<ApplyResourceRequest>(user("Eve"), user("Eva"))).await?;
    let password = |text: &str| json!({ "user": "eve", "password": text });
    check(two::<SetPasswordRequest>(
        password("correct horse battery"),
        password("another long secret"),
    ))
    .await?;
    let of = |name: &str| json!({ "name": name, "token": { "user": "eve" } });
    check(two::<CreateTokenRequest>(of("one"), of("two"))).await?;
    let named = |name: &str| json!({ "kind": "user", "name": name });
    check(two::<DeleteResourceRequest>(named("eve"), named("bob"))).await?;
    guarded.apply("site", Spec::Agent(Agent::default())).await?;
    let machine = |name: &str| json!({ "agent": "site", "machine": name });
    check(two::<RemoveMachineRequest>(machine("one"), machine("two"))).await?;
    let event = |payload: &str| json!({ "name": "a.b", "service": "crm", "payload": payload });
    check(two::<RecordEventRequest>(event("{}"), event(r#"{"a":1}"#))).await?;

    called.extend(OTHERS.map(str::to_owned));
    called.sort();
    let mut expected = methods_with_id()?;
    expected.sort();
    ensure!(called == expected, "{called:?}\ninstead of: {expected:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_start_by_rest_publishes_nothing_when_the_first_found_the_flow_running()
-> Result<()> {
    let guarded = Guarded::start().await?;
    let flow = guarded.admin.apply_and_start(FLOW).await?.id;
    let token = format!("Bearer {}", guarded.limited("rest", Vec::new()).await?);
    let headers = [("authorization", token.as_str()), ("idempotency-key", "k")];
    let line = format!("POST /flows/{flow}/start?requireWorkers=false");
    let address = &guarded.cluster.node(1).http;
    let first = http::send(address, &line, &headers, b"").await?;
    ensure!(first.status == 200, "{}", first.json());

    let stop = StopFlowRequest {
        flow,
        ..StopFlowRequest::default()
    };
    guarded.admin.send(stop).await?;
    guarded.admin.apply(&FLOW.replace("id: a", "id: b")).await?;
    let repeated = http::send(address, &line, &headers, b"").await?.json();
    ensure!(repeated["data"]["status"] == "inactive", "{repeated}");
    ensure!(repeated["meta"]["latestVersion"] == 1, "{repeated}");
    Ok(())
}
