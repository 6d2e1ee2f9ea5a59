//! Checks the limits of requests, documents and configuration. A value at the limit must be accepted. A larger value
//! must be rejected with the name of the field. `docs/limits.md` lists all limits and the tests that reach them.

use anyhow::{Result, ensure};
use bytes::Bytes;
use prost::Message as _;
use serde_json::{Value, json};
use tidemill_flow as flow;
use tidemill_sdk::{
    Client, ErrorKind, Method,
    api::{self, flow_service_client::FlowServiceClient},
};
use tidemill_server::{Config, Overrides};
use tidemill_tests::{Cluster, http};
use tidemill_types::{ExecutionId, PartitionId, StepId, TaskId, limits::*};

/// Sends a request with a value at the limit, and one with a value over it. Only the second one may be rejected because
/// of the field. Other errors do not matter here.
async fn check_limit<M: Method, T>(
    client: &Client,
    field: &str,
    request: impl Fn(T) -> M,
    [most, over]: [T; 2],
) -> Result<()> {
    for (value, is_over) in [(most, false), (over, true)] {
        let result = client.send(request(value)).await.map(|_| ());
        let names_field = result.as_ref().is_err_and(|error| {
            matches!(error.kind, ErrorKind::Invalid { .. }) && error.message.starts_with(field)
        });
        ensure!(
            names_field == is_over,
            "{field}, over: {is_over}: {result:?}"
        );
    }
    Ok(())
}

fn execution() -> ExecutionId {
    ExecutionId::new(1_800_000_000_000, PartitionId(1), 1)
}

async fn connect(cluster: &Cluster) -> Result<Client> {
    let client = Client::builder(cluster.endpoints()).retry(false);
    Ok(client.connect().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_requests_are_rejected_over_their_limits() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = connect(&cluster).await?;
    let id = execution().to_string();
    let cancel = |chars| api::CancelExecutionRequest {
        execution_id: id.clone(),
        reason: "é".repeat(chars),
        ..api::CancelExecutionRequest::default()
    };
    let limits = [REASON_CHARS_MAX, REASON_CHARS_MAX + 1];
    check_limit(&client, "reason", cancel, limits).await?;
    let wait = |timeout_ms| api::WaitExecutionRequest {
        execution_id: id.clone(),
        timeout_ms,
        ..api::WaitExecutionRequest::default()
    };
    let limits = [EXECUTION_WAIT_MS_MAX, EXECUTION_WAIT_MS_MAX + 1];
    check_limit(&client, "timeout_ms", wait, limits).await?;
    let start = |chars, message| api::StartExecutionRequest {
        flow: "nobody".into(),
        request_id: "r".repeat(chars),
        message: Some(message),
        ..api::StartExecutionRequest::default()
    };
    let empty = api::Message::default;
    let limits = [REQUEST_ID_CHARS_MAX, REQUEST_ID_CHARS_MAX + 1];
    check_limit(&client, "request_id", |chars| start(chars, empty()), limits).await?;
    // Headers count towards the size of a message's head. The message's data has a separate limit.
    let head = |bytes: usize| api::Message {
        headers: [("a".to_owned(), "x".repeat(bytes - 1))].into(),
        ..empty()
    };
    let limits = [MESSAGE_HEAD_BYTES_MAX, MESSAGE_HEAD_BYTES_MAX + 1];
    check_limit(&client, "message", |bytes| start(1, head(bytes)), limits).await?;
    let data = |bytes: usize| api::Message {
        data: Bytes::from(format!("\"{}\"", "x".repeat(bytes - 2))),
        ..empty()
    };
    let limits = [MESSAGE_BYTES_DEFAULT, MESSAGE_BYTES_DEFAULT + 1];
    check_limit(&client, "message", |bytes| start(1, data(bytes)), limits).await?;
    let preview = |count| api::PreviewScheduleRequest {
        schedule: json!({"cron": "@daily"}).to_string(),
        count,
        ..api::PreviewScheduleRequest::default()
    };
    let limits = [PAGE_SIZE_MAX, PAGE_SIZE_MAX + 1];
    check_limit(&client, "count", preview, limits).await?;
    let resource = |bytes| api::GetResourceRequest {
        kind: "user".into(),
        name: "n".repeat(bytes),
    };
    let limits = [FLOW_DOCUMENT_BYTES_MAX, 2 * FLOW_DOCUMENT_BYTES_MAX];
    check_limit(&client, "request", resource, limits).await?;
    let remove = |count| api::ChangeCodeSettingsRequest {
        flow: "nobody".into(),
        remove: vec!["a".to_owned(); count],
        ..api::ChangeCodeSettingsRequest::default()
    };
    let limits = [CODE_SETTINGS_MAX, CODE_SETTINGS_MAX + 1];
    check_limit(&client, "remove", remove, limits).await?;
    pages(&client).await?;
    sizes(&cluster, &client).await
}

async fn pages(client: &Client) -> Result<()> {
    let list = |size| api::ListFlowsRequest {
        page: Some(api::PageRequest {
            size,
            token: String::new(),
        }),
        ..api::ListFlowsRequest::default()
    };
    let limits = [PAGE_SIZE_MAX, PAGE_SIZE_MAX + 1];
    check_limit(client, "page.size", list, limits).await?;
    for number in 0..=PAGE_SIZE_DEFAULT {
        let document = format!(
            "name: flow{number}\ngraph: {{nodes: [{{id: a, componentId: c, function: f}}], edges: []}}"
        );
        client.apply(&document).await?;
    }
    let page = client.send(list(0)).await?;
    ensure!(
        page.flows.len() == PAGE_SIZE_DEFAULT as usize && !page.next_token.is_empty(),
        "{} flows on the first page",
        page.flows.len()
    );
    Ok(())
}

/// Checks limits that apply before a request is parsed.
async fn sizes(cluster: &Cluster, client: &Client) -> Result<()> {
    let is_too_large = async |bytes: usize| {
        // The number and the length of this field take five bytes.
        let document = "#".repeat(bytes - 5);
        let result = client.send(api::ValidateFlowRequest { document }).await;
        result.is_err_and(|error| error.code == "OUT_OF_RANGE")
    };
    ensure!(!is_too_large(GRPC_REQUEST_BYTES_MAX).await);
    ensure!(is_too_large(GRPC_REQUEST_BYTES_MAX + 1).await);

    // Names and lengths of headers count too, so this test cannot reach the limit exactly.
    let mut flows = FlowServiceClient::connect(cluster.node(1).endpoint()).await?;
    let mut headed = async |bytes: usize| {
        let mut request = tonic::Request::new(api::ListFlowsRequest::default());
        let value = "x".repeat(bytes).parse().expect("a header's value");
        request.metadata_mut().insert("x-large", value);
        flows.list_flows(request).await
    };
    let most = REQUEST_HEADERS_BYTES_MAX as usize;
    headed(most - 2_048).await?;
    let over = headed(most + 1).await;
    ensure!(over.is_err(), "{over:?}");

    let node = cluster.node(1);
    let hook = async |bytes: usize| {
        let large = "x".repeat(bytes);
        http::send(&node.http, "POST /hook/nobody", &[("x-large", &large)], b"").await
    };
    ensure!(
        hook(REQUEST_HEADERS_BYTES_MAX as usize - 2_048)
            .await?
            .status
            == 404
    );
    let over = hook(REQUEST_HEADERS_BYTES_MAX as usize).await?;
    let text = String::from_utf8_lossy(&over.body).into_owned();
    ensure!(over.status == 431 && text.contains("65536"), "{text}");
    let list = |count: usize| json!(vec!["5f0000000000000000000000"; count]).to_string();
    let json_type = [("content-type", "application/json")];
    let stop = async |body: String| {
        http::send(
            &node.http,
            "POST /flows/multiple/stop",
            &json_type,
            body.as_bytes(),
        )
        .await
    };
    let most = stop(list(REST_FLOWS_SWITCHED_MAX)).await?;
    ensure!(most.status != 400, "{}", most.head);
    let over = stop(list(REST_FLOWS_SWITCHED_MAX + 1)).await?;
    let text = String::from_utf8_lossy(&over.body).into_owned();
    ensure!(over.status == 400 && text.contains("1000"), "{text}");
    let fill = |bytes: usize| format!("[{}]", " ".repeat(bytes - 2));
    let most = stop(fill(REST_BODY_BYTES_MAX)).await?;
    ensure!(most.status == 200, "{}", most.head);
    let over = stop(fill(REST_BODY_BYTES_MAX + 1)).await?;
    ensure!(over.status == 413, "{}", over.head);
    let page = async |number: usize| {
        let size = PAGE_SIZE_MAX;
        let path = format!(
            "/executions?filter[flowId]=5f0000000000000000000000&page[size]={size}&page[number]={number}"
        );
        http::get(&node.http, &path).await
    };
    let pages = REST_EXECUTIONS_LISTED_MAX / PAGE_SIZE_MAX as usize;
    let (status, text) = page(pages).await?;
    ensure!(status == 200, "{status}: {text}");
    let (status, text) = page(pages + 1).await?;
    ensure!(
        status == 400 && text.contains("page[number]"),
        "{status}: {text}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_requests_are_rejected_over_their_limits() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = connect(&cluster).await?;
    let function = |name: String| api::ComponentFunction {
        component: "c".into(),
        function: name,
    };
    let hello = api::Hello {
        worker: "w".into(),
        serves: vec![function("f".into())],
        ..api::Hello::default()
    };
    // A request for no tasks gets its response immediately.
    let poll = |hello| api::PollTasksRequest {
        hello: Some(hello),
        ..api::PollTasksRequest::default()
    };
    let worker = |chars| {
        poll(api::Hello {
            worker: "é".repeat(chars),
            ..hello.clone()
        })
    };
    let limits = [WORKER_NAME_CHARS_MAX, WORKER_NAME_CHARS_MAX + 1];
    check_limit(&client, "hello.worker", worker, limits).await?;
    let serves = |count| {
        poll(api::Hello {
            serves: (0..count).map(|n| function(format!("f{n}"))).collect(),
            ..hello.clone()
        })
    };
    let limits = [WORKER_FUNCTIONS_MAX, WORKER_FUNCTIONS_MAX + 1];
    check_limit(&client, "hello.serves", serves, limits).await?;
    let lease = |lease_ms| {
        poll(api::Hello {
            lease_ms,
            ..hello.clone()
        })
    };
    let limits = [LEASE_MS_MAX, LEASE_MS_MAX + 1];
    check_limit(&client, "hello.lease_ms", lease, limits).await?;
    let limits = [LEASE_MS_MIN, LEASE_MS_MIN - 1];
    check_limit(&client, "hello.lease_ms", lease, limits).await?;
    let instance = |chars: usize, holds: usize| {
        let step = StepId {
            execution: execution(),
            step: 1,
        };
        let task = TaskId { step, attempt: 1 }.to_string();
        poll(api::Hello {
            instance: "i".repeat(chars),
            session: 1,
            holds: vec![task; holds],
            ..hello.clone()
        })
    };
    let limits = [WORKER_INSTANCE_CHARS_MAX, WORKER_INSTANCE_CHARS_MAX + 1];
    check_limit(
        &client,
        "hello.instance",
        |chars| instance(chars, 0),
        limits,
    )
    .await?;
    let limits = [WORKER_HOLDS_MAX, WORKER_HOLDS_MAX + 1];
    check_limit(&client, "hello.holds", |holds| instance(1, holds), limits).await?;
    let tasks = |max_tasks| api::PollTasksRequest {
        max_tasks,
        wait_ms: 1,
        ..poll(hello.clone())
    };
    let limits = [POLL_TASKS_MAX, POLL_TASKS_MAX + 1];
    check_limit(&client, "max_tasks", tasks, limits).await?;
    let wait = |wait_ms| api::PollTasksRequest {
        wait_ms,
        ..poll(hello.clone())
    };
    let limits = [POLL_WAIT_MS_MAX, POLL_WAIT_MS_MAX + 1];
    check_limit(&client, "wait_ms", wait, limits).await?;
    let unknown_task = TaskId {
        step: StepId {
            execution: ExecutionId::new(1, PartitionId(1), 1),
            step: 0,
        },
        attempt: 1,
    };
    let large = async |bytes: usize| {
        let mut request = poll(hello.clone());
        let with = |message: String| api::Completion {
            outcome: Some(api::completion::Outcome::Error(api::StepError {
                message,
                ..api::StepError::default()
            })),
            task_id: unknown_task.to_string(),
            ..api::Completion::default()
        };
        // The task does not exist. The error message fills the request to exactly `bytes`. The first attempt measures
        // the size of everything else.
        request.completions = vec![with("m".repeat(bytes - 1_024))];
        let room = bytes - request.encoded_len();
        request.completions = vec![with("m".repeat(bytes - 1_024 + room))];
        assert_eq!(request.encoded_len(), bytes);
        client.send(request).await
    };
    let most = large(WORK_MESSAGE_BYTES_MAX).await?;
    ensure!(most.results.len() == 1, "{most:?}");
    let over = large(WORK_MESSAGE_BYTES_MAX + 1).await;
    let rejection = over.expect_err("too many bytes");
    ensure!(rejection.code == "OUT_OF_RANGE", "{rejection:?}");
    Ok(())
}

/// Checks that a trigger accepts the value `most` at `pointer`, and rejects the value `over`.
fn check_trigger(pointer: &str, trigger: &Value, most: Value, over: Value) {
    let problems = |value: Value| {
        let mut document = json!({
            "name": "x",
            "trigger": trigger,
            "graph": {"nodes": [{"id": "a", "componentId": "c", "function": "f"}], "edges": []},
        });
        let place = pointer
            .trim_start_matches('/')
            .split('/')
            .fold(&mut document["trigger"], |at, key| &mut at[key]);
        *place = value;
        let pointer = format!("/trigger{pointer}");
        let found = match flow::parse_value(&document) {
            Ok(read) => flow::validate(&read),
            Err(found) => found,
        };
        found.into_iter().any(|problem| problem.pointer == pointer)
    };
    assert!(!problems(most.clone()), "{pointer}: {most} is rejected");
    assert!(problems(over.clone()), "{pointer}: {over} is accepted");
}

#[test]
fn triggers_are_rejected_over_their_limits() {
    let ms = |ms: u64| json!(format!("{ms}ms"));
    let every = json!({"schedule": {"every": "5m"}});
    let place = "/schedule/every";
    check_trigger(
        place,
        &every,
        ms(SCHEDULE_EVERY_MS_MIN),
        ms(SCHEDULE_EVERY_MS_MIN - 1),
    );
    check_trigger(
        place,
        &every,
        ms(SCHEDULE_EVERY_MS_MAX),
        ms(SCHEDULE_EVERY_MS_MAX + 1),
    );
    let (most, over) = (SCHEDULE_JITTER_MS_MAX, SCHEDULE_JITTER_MS_MAX + 1);
    check_trigger("/schedule/jitter", &every, ms(most), ms(over));
    let most = SCHEDULE_CATCH_UP_WINDOW_MS_MAX;
    check_trigger("/schedule/catchUp/window", &every, ms(most), ms(most + 1));

    let hook = json!({"webhook": {
        "reply": "wait",
        "rateLimit": {"requests": 1},
        "signature": {"scheme": "stripe", "secret": "s"},
    }});
    let place = "/webhook/timeout";
    check_trigger(
        place,
        &hook,
        ms(WEBHOOK_REPLY_MS_MAX),
        ms(WEBHOOK_REPLY_MS_MAX + 1),
    );
    check_trigger(
        place,
        &hook,
        ms(WEBHOOK_REPLY_MS_MIN),
        ms(WEBHOOK_REPLY_MS_MIN - 1),
    );
    for place in ["/webhook/rateLimit/requests", "/webhook/rateLimit/burst"] {
        check_trigger(
            place,
            &hook,
            json!(WEBHOOK_RATE_MAX),
            json!(WEBHOOK_RATE_MAX + 1),
        );
    }
    let (most, over) = (WEBHOOK_RATE_PER_MS_MAX, WEBHOOK_RATE_PER_MS_MAX + 1);
    check_trigger("/webhook/rateLimit/per", &hook, ms(most), ms(over));
    let (most, over) = (WEBHOOK_TOLERANCE_MS_MAX, WEBHOOK_TOLERANCE_MS_MAX + 1);
    check_trigger("/webhook/signature/tolerance", &hook, ms(most), ms(over));
    let name = |chars| json!("n".repeat(chars));
    for place in [
        "/webhook/signature/secret",
        "/webhook/signature/header",
        "/webhook/requestIdHeader",
        "/webhook/challenge",
    ] {
        check_trigger(
            place,
            &hook,
            name(WEBHOOK_NAME_CHARS_MAX),
            name(WEBHOOK_NAME_CHARS_MAX + 1),
        );
    }
    let origins = |count| json!(vec!["https://shop.example"; count]);
    let (most, over) = (WEBHOOK_ORIGINS_MAX, WEBHOOK_ORIGINS_MAX + 1);
    let place = "/webhook/allowedOrigins";
    check_trigger(place, &hook, origins(most), origins(over));
}

/// Puts wrong signatures before the right one. The server checks only a limited number of them, so it must accept the
/// request only if the right one is within this limit.
#[test]
fn webhook_signature_is_ignored_after_too_many_others() {
    use hmac::{Hmac, KeyInit as _, Mac as _};
    use tidemill_flow::webhook::{Headers, Method, Request, Secret, verify};
    use tidemill_types::{
        Timestamp,
        flow::{SignatureScheme, WebhookSignature},
    };

    const SECONDS: i64 = 1_800_000_000;
    let scheme = SignatureScheme::Stripe;
    let mut mac = Hmac::<sha2::Sha256>::new_from_slice(b"secret").expect("any length");
    mac.update(format!("{SECONDS}.{{}}").as_bytes());
    let right = data_encoding::HEXLOWER.encode(&mac.finalize().into_bytes());
    let is_accepted = |wrong: usize| {
        let wrong = format!("v1={},", "0".repeat(64)).repeat(wrong);
        let header = format!("t={SECONDS},{wrong}v1={right}");
        let request = Request {
            method: Method::Post,
            suffix: String::new(),
            query: String::new(),
            headers: Headers::from_iter([("stripe-signature", header)]),
            body: Bytes::from_static(b"{}"),
        };
        let signature = WebhookSignature {
            scheme,
            ..WebhookSignature::default()
        };
        let secret = Secret::new(scheme, "secret").expect("a secret");
        let now = Timestamp::from_millis(SECONDS * 1_000);
        verify(&signature, &secret, &request, now).is_ok()
    };
    assert!(is_accepted(WEBHOOK_SIGNATURES_MAX - 1));
    assert!(!is_accepted(WEBHOOK_SIGNATURES_MAX));
}

#[test]
fn configuration_is_rejected_over_its_limits() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("node.toml");
    let load = |text: &str| -> Result<String> {
        std::fs::write(&file, format!("node_id = 1\n{text}"))?;
        Ok(match Config::load(Some(&file), &Overrides::default()) {
            Ok(_) => String::new(),
            Err(error) => error.to_string(),
        })
    };
    let name = |chars: usize| format!("cluster_name = \"{}\"\n", "c".repeat(chars));
    let members = |count: usize| {
        let member = |n: usize| {
            let port = 7_000 + n;
            format!(
                "{{id = {}, peer = \"127.0.0.1:{port}\", grpc = \"127.0.0.2:{port}\"}}",
                n + 1
            )
        };
        let members: Vec<String> = (0..count).map(member).collect();
        format!(
            "{}[cluster]\nbootstrap = [{}]\n",
            name(1),
            members.join(", ")
        )
    };
    let partitions = |count: u16| format!("{}partitions = {count}\n", name(1));
    let message = |bytes: usize| format!("{}[limits]\nmessage = \"{bytes}B\"\n", name(1));
    let snapshot = |entries: u64| format!("{}[raft]\nsnapshot_entries = {entries}\n", name(1));
    for (key, most, over) in [
        (
            "raft.snapshot_entries",
            snapshot(SNAPSHOT_ENTRIES_MAX),
            snapshot(SNAPSHOT_ENTRIES_MAX + 1),
        ),
        (
            "cluster_name",
            name(CLUSTER_NAME_CHARS_MAX),
            name(CLUSTER_NAME_CHARS_MAX + 1),
        ),
        (
            "bootstrap: must have 1 to 64",
            members(BOOTSTRAP_MEMBERS_MAX),
            members(BOOTSTRAP_MEMBERS_MAX + 1),
        ),
        (
            "partitions",
            partitions(PARTITIONS_MAX),
            partitions(PARTITIONS_MAX + 1),
        ),
        (
            "limits.message",
            message(MESSAGE_BYTES_MAX),
            message(MESSAGE_BYTES_MAX + 1),
        ),
    ] {
        let problem = load(&most)?;
        ensure!(problem.is_empty(), "{key}: at the limit: {problem}");
        let problem = load(&over)?;
        ensure!(problem.contains(key), "{key}: over the limit: {problem:?}");
    }
    Ok(())
}
