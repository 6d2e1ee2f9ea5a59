//! A second tenant names everything that belongs to the first one, and must not notice that it exists.

use std::collections::BTreeMap;

use prost::Name;
use serde_json::{Value, json};
use tidemill_api::{KINDS, Method};
use tidemill_proto::json::from_json;
use tidemill_sdk::api::{
    AnswerStepRequest, ApplyFlowRequest, AuthorizeConnectionRequest, BackfillScheduleRequest,
    CancelExecutionRequest, ChangeCodeSettingsRequest, ChangeFlowOwnersRequest, CheckAccessRequest,
    CodeSettings, Completion, CompletionStatus, Connection, CreateAdminRequest,
    DeleteExecutionsRequest, DeleteFlowRequest, DeployFlowRequest, Environment, Flow,
    GetActivityRequest, GetCodeSettingsRequest, GetExecutionRequest, GetFlowRequest,
    GetFlowVersionRequest, GetNodeStateRequest, GetScheduleRequest, GetTaskFieldsRequest,
    InviteMachineRequest, ListAgentsRequest, ListCheckpointsRequest, ListExecutionsRequest,
    ListFlowVersionsRequest, ListFlowsRequest, ListOccurrencesRequest, ListSchedulesRequest,
    Message, PatchFlowRequest, PauseScheduleRequest, PollTasksRequest, PreviewScheduleRequest,
    PushCodeRequest, RedriveExecutionRequest, RemoveMachineRequest, Renewal, ResumeScheduleRequest,
    Role, SaveCheckpointRequest, SendSignalRequest, SetPasswordRequest, SetPlaceRequest,
    StartExecutionsRequest, StartTrialRequest, StopFlowRequest, Success, Tenant,
    TestConnectionRequest, UpgradeMachineRequest, WaitExecutionRequest, completion,
};
use tidemill_types::{ExecutionId, FlowId, SHORT_ID_BYTES, StepId, TaskId, limits::LEASE_MS_MAX};

use super::*;

/// Begins the names of everything in the tenant `default`.
pub(super) const MARKER: &str = "marker";
/// Begins names that nobody uses. It has the same length, so that the answers have the same length too.
pub(super) const UNKNOWN: &str = "random";
/// The flow of the tenant `default`. Its component has the name [`MARKER`].
pub(super) const MARKED: &str = "{name: marker-flow, description: marker, \
                      graph: {nodes: [{id: marker, componentId: marker, function: marker}]}}";

/// Methods whose requests name nothing that belongs to a tenant.
pub(super) const NAMELESS: &[&str] = &[
    "AddMember",
    "EvaluateExpression",
    "GetAuthority",
    "GetHeads",
    "GetMachine",
    // Only machines call it, and it answers as `GetTaskFields` does.
    "GetMachineCode",
    "GetProgram",
    "GetStatus",
    // Its invitation decides the tenant.
    "JoinAgent",
    "ListComponents",
    "LogOut",
    "MoveReplica",
    "PollLogin",
    "ReadBackup",
    "RecordEvent",
    "RemoveMember",
    "RenewMachineToken",
    "RotateSecrets",
    "RunAgent",
    "SetReplicas",
    "StartLogin",
    "TransferLeadership",
    "ValidateFlow",
    "WhoAmI",
    // `PollTasks` has the same fields, and its calls end.
    "Work",
];

/// Returns a call whose message has these fields.
pub(super) fn calling<M: Method + Name>(fields: Value) -> Call {
    Call {
        path: M::PATH,
        message: message::<M>(&fields),
        permission: M::PERMISSION,
    }
}

fn message<M: Name + Default>(fields: &Value) -> Vec<u8> {
    let message = from_json::<M>(fields);
    message.expect("fields of the message").encode_to_vec()
}

/// Returns a call of a method with a stream.
fn streaming<M: Name + Default>(path: &'static str, fields: Value) -> Call {
    Call {
        path,
        message: message::<M>(&fields),
        permission: "",
    }
}

/// Returns calls with this text in every field that can name something.
pub(super) fn naming(x: &str) -> Vec<Call> {
    let document = |name: &str| {
        let node = json!({ "id": "a", "componentId": "c", "function": "f" });
        json!({ "name": name, "graph": { "nodes": [node] } }).to_string()
    };
    let (from, to) = ("2020-01-01T00:00:00Z", "2020-01-02T00:00:00Z");
    let hello = json!({ "worker": "w", "serves": [{ "component": "c" }] });
    let serves_it = json!({ "worker": "w", "serves": [{ "component": x }] });
    let grants = json!([{ "role": x }]);
    let account = json!({ "type": "user", "name": x });
    let mut calls = vec![
        calling::<ApplyFlowRequest>(json!({ "flowId": x, "document": document("own") })),
        calling::<ApplyFlowRequest>(json!({ "document": document(x), "expectedRevision": 7 })),
        calling::<PatchFlowRequest>(json!({ "flow": x, "changes": "{}" })),
        calling::<GetCodeSettingsRequest>(json!({ "flow": x })),
        calling::<ChangeCodeSettingsRequest>(json!({ "flow": x, "remove": [x] })),
        calling::<PushCodeRequest>(
            json!({ "flow": x, "file": "a.py", "source": "x", "node": x, "checkOnly": true }),
        ),
        calling::<ApplyFlowRequest>(json!({ "document": document("own"), "owners": [account] })),
        calling::<ChangeFlowOwnersRequest>(json!({ "flow": x, "add": [{ "type": "tenant" }] })),
        calling::<GetFlowRequest>(json!({ "flow": x })),
        calling::<ListFlowsRequest>(json!({ "nameContains": x })),
        calling::<ListFlowsRequest>(json!({ "page": { "token": x } })),
        calling::<PublishFlowRequest>(json!({ "flow": x })),
        calling::<ListFlowVersionsRequest>(json!({ "flow": x })),
        calling::<GetFlowVersionRequest>(json!({ "flow": x, "version": 1 })),
        calling::<GetNodeStateRequest>(json!({ "flow": x, "node": x })),
        calling::<SetPlaceRequest>(json!({ "flow": x, "node": x })),
        calling::<SendSignalRequest>(json!({ "flow": x, "name": x })),
        calling::<GetTaskFieldsRequest>(json!({ "taskId": x })),
        calling::<ListCheckpointsRequest>(json!({ "taskId": x })),
        calling::<SaveCheckpointRequest>(json!({ "taskId": x })),
        calling::<StartFlowRequest>(json!({ "flow": x })),
        calling::<DeployFlowRequest>(json!({ "flow": x })),
        calling::<StopFlowRequest>(json!({ "flow": x })),
        calling::<DeleteFlowRequest>(json!({ "flow": x })),
        calling::<StartExecutionRequest>(json!({ "flow": x })),
        streaming::<StartExecutionsRequest>(
            "/tidemill.v1.ExecutionService/StartExecutions",
            json!({ "starts": [{ "number": 1, "request": { "flow": x } }] }),
        ),
        calling::<GetExecutionRequest>(json!({ "executionId": x })),
        calling::<StartTrialRequest>(json!({ "flow": x })),
        calling::<ListExecutionsRequest>(json!({ "flow": x })),
        calling::<ListExecutionsRequest>(json!({ "requestId": x })),
        calling::<ListExecutionsRequest>(json!({ "errorCode": x })),
        calling::<GetActivityRequest>(json!({ "flow": x, "from": from, "to": to })),
        calling::<ListStepsRequest>(json!({ "executionId": x, "withMessages": true })),
        streaming::<WatchExecutionRequest>(
            "/tidemill.v1.ExecutionService/WatchExecution",
            json!({ "executionId": x }),
        ),
        calling::<WaitExecutionRequest>(json!({ "executionId": x, "timeoutMs": 1 })),
        calling::<CancelExecutionRequest>(json!({ "executionId": x })),
        calling::<RedriveExecutionRequest>(json!({ "executionId": x })),
        calling::<AnswerStepRequest>(json!({ "executionId": x, "step": 0 })),
        calling::<DeleteExecutionsRequest>(json!({ "executionId": x })),
        calling::<DeleteExecutionsRequest>(json!({ "flow": x })),
        calling::<PreviewScheduleRequest>(json!({ "flow": x })),
        calling::<GetScheduleRequest>(json!({ "flow": x })),
        calling::<PauseScheduleRequest>(json!({ "flow": x })),
        calling::<ResumeScheduleRequest>(json!({ "flow": x })),
        calling::<BackfillScheduleRequest>(json!({ "flow": x, "from": from, "to": to })),
        calling::<ListOccurrencesRequest>(json!({ "flow": x })),
        calling::<ListSchedulesRequest>(json!({ "nameContains": x })),
        calling::<ListSchedulesRequest>(json!({ "flowIds": [x] })),
        calling::<PollTasksRequest>(json!({ "hello": serves_it, "maxTasks": 1, "waitMs": 100 })),
        calling::<PollTasksRequest>(
            json!({ "hello": hello, "completions": [{ "taskId": x, "rebound": {} }] }),
        ),
        calling::<PollTasksRequest>(
            json!({ "hello": hello, "renewals": [{ "taskId": x }], "maxTasks": 1, "waitMs": 1_000 }),
        ),
        calling::<CheckAccessRequest>(
            json!({ "principal": format!("user:{x}"), "permission": "flows.read" }),
        ),
        calling::<CreateTokenRequest>(json!({ "name": "own", "token": { "user": x } })),
        calling::<CreateTokenRequest>(json!({ "name": "own", "token": { "serviceAccount": x } })),
        calling::<SetPasswordRequest>(json!({ "user": x, "password": "correct horse" })),
        calling::<CreateAdminRequest>(json!({ "tenant": x, "name": "eve" })),
        calling::<TestConnectionRequest>(json!({ "name": x })),
        calling::<ListAgentsRequest>(json!({ "name": x })),
        calling::<InviteMachineRequest>(json!({ "agent": x })),
        calling::<RemoveMachineRequest>(json!({ "agent": x, "machine": x })),
        calling::<UpgradeMachineRequest>(json!({ "agent": x, "machine": x })),
        calling::<AuthorizeConnectionRequest>(json!({ "name": x })),
        calling::<ApplyResourceRequest>(
            json!({ "resource": { "name": "eve", "user": { "grants": grants } } }),
        ),
        calling::<ApplyResourceRequest>(
            json!({ "resource": { "name": x, "user": {} }, "expectedRevision": 7 }),
        ),
    ];
    for partition in 0..=2 {
        for field in ["flowId", "executionId"] {
            calls.push(streaming::<ReadJournalRequest>(
                "/tidemill.v1.JournalService/ReadJournal",
                json!({ "partition": partition, (field): x }),
            ));
        }
    }
    for kind in KINDS.iter().map(|kind| kind.name) {
        let one = json!({ "kind": kind, "name": x });
        calls.extend([
            calling::<GetResourceRequest>(one.clone()),
            calling::<DeleteResourceRequest>(one),
            calling::<ListResourcesRequest>(json!({ "kind": kind, "page": { "token": x } })),
            // Tenants may use the same request ids.
            calling::<DeleteResourceRequest>(
                json!({ "kind": kind, "name": "nothing", "requestId": x }),
            ),
        ]);
    }
    calls
}

/// Returns a text for each thing that a request can name, each followed by the other forms of ids that the server may
/// use in its answer.
pub(super) fn names(word: &str, flow: FlowId, execution: ExecutionId) -> Vec<Vec<String>> {
    let step = StepId { execution, step: 0 };
    let mut texts = vec![word.to_owned(), TaskId { step, attempt: 1 }.to_string()];
    let kinds = KINDS.iter().map(|kind| kind.name);
    texts.extend(
        kinds
            .chain(["flow", "request"])
            .map(|kind| format!("{word}-{kind}")),
    );
    let mut forms = vec![flow.to_string(), execution.to_string()];
    for id in [flow.0, execution.0] {
        let short = &id[..SHORT_ID_BYTES];
        forms.push(data_encoding::HEXLOWER.encode(short));
        let mut first = [0; 16];
        first[..SHORT_ID_BYTES].copy_from_slice(short);
        forms.extend([FlowId(first).to_string(), ExecutionId(first).to_string()]);
    }
    texts.extend(forms.clone());
    let with_forms = |text| std::iter::once(text).chain(forms.clone()).collect();
    texts.into_iter().map(with_forms).collect()
}

/// Returns an id with the same time and partition, which nothing has.
pub(super) fn unknown(mut id: [u8; 16]) -> [u8; 16] {
    id[SHORT_ID_BYTES - 1] ^= 1;
    id
}

/// Hides the name in a request's answer.
pub(super) fn masked(answer: &str, name: &[String]) -> String {
    let hide = |text: String, form: &String| text.replace(form.as_str(), "…");
    name.iter().fold(answer.to_owned(), hide)
}

pub(super) async fn answer(channel: &Channel, call: &Call, token: &str) -> Result<String> {
    let (bytes, status) = exchange(channel.clone(), call, Some(token)).await?;
    let (code, message, bytes) = (status.code(), status.message(), bytes.escape_ascii());
    let details = status.get_error_details();
    // The order of the metadata is random.
    let info = details.error_info().cloned();
    let info = info.map(|info| (info.reason, BTreeMap::from_iter(info.metadata)));
    let (request, retry) = (details.bad_request(), details.retry_info());
    Ok(format!(
        "{code:?} {message} {info:?} {request:?} {retry:?} {bytes}"
    ))
}

/// Returns the answer to a REST request with this name in the place of `x`. Hides the name.
pub(super) async fn rest_answer(
    node: &Node,
    line: &str,
    name: &[String],
    token: &str,
) -> Result<String> {
    let authorization = format!("Bearer {token}");
    let headers = [
        ("content-type", "application/json"),
        ("authorization", &*authorization),
    ];
    // A task's id contains slashes, which separate the parts of a path.
    let part = name[0].replace('/', "%2F");
    let line = line.replace("/x", &format!("/{part}"));
    let answer = http::send(&node.http, &line, &headers, b"{}").await?;
    let body = answer.body.escape_ascii();
    Ok(masked(&format!("{} {body}", answer.status), name))
}

/// Runs a command with this token and returns what it prints, or its error.
pub(super) async fn run(
    guarded: &Guarded,
    token: &str,
    args: &[&str],
) -> Result<Result<String, String>> {
    let cli = guarded.cluster.cli().with_token(token);
    let output = cli.command(args).output().await?;
    Ok(match output.status.success() {
        true => Ok(String::from_utf8(output.stdout)?.trim().to_owned()),
        false => Err(String::from_utf8(output.stderr)?),
    })
}

/// Creates something of each kind in the tenant `default`. Returns its flow, and a task that one of its workers has.
async fn populate(guarded: &Guarded) -> Result<(FlowId, TaskId)> {
    guarded.admin.apply(MARKED).await?;
    let publish = PublishFlowRequest {
        flow: "marker-flow".into(),
        ..PublishFlowRequest::default()
    };
    guarded.admin.send(publish).await?;
    let start = StartFlowRequest {
        flow: "marker-flow".into(),
        without_workers: true,
        ..StartFlowRequest::default()
    };
    let Flow { id, .. } = guarded.admin.send(start).await?.flow.context("a flow")?;
    let description = MARKER.to_owned();
    for spec in [
        Spec::Environment(Environment { description }),
        Spec::Role(Role::default()),
        Spec::User(User::default()),
        Spec::ServiceAccount(ServiceAccount::default()),
        Spec::Tenant(Tenant::default()),
        Spec::Connection(Connection::default()),
    ] {
        let name = format!("{MARKER}-{}", spec.kind().name);
        guarded.apply(&name, spec).await?;
    }
    // Settings of code have the name of a flow.
    let settings = Spec::Code(CodeSettings::default());
    guarded.apply("marker-flow", settings).await?;
    let hello = Hello {
        worker: "marker-worker".into(),
        serves: vec![ComponentFunction {
            component: MARKER.into(),
            function: String::new(),
        }],
        lease_ms: LEASE_MS_MAX,
        ..Hello::default()
    };
    let poll = PollTasksRequest {
        hello: Some(hello),
        max_tasks: 1,
        wait_ms: 20_000,
        ..PollTasksRequest::default()
    };
    let mut tasks = Vec::new();
    // The worker has the task of the first execution. That of the second one waits.
    for request_id in ["marker-request", "marker-waits"] {
        let start = StartExecutionRequest {
            flow: "marker-flow".into(),
            message: Some(Message {
                data: r#"{"marker": 1}"#.into(),
                ..Message::default()
            }),
            request_id: request_id.into(),
            ..StartExecutionRequest::default()
        };
        guarded.admin.send(start).await?;
        if tasks.is_empty() {
            tasks = guarded.admin.send(poll.clone()).await?.tasks;
        }
    }
    let task = tasks.pop().context("a task")?;
    Ok((id.parse()?, task.id.parse()?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_does_not_notice_what_another_tenant_has() -> Result<()> {
    let guarded = Guarded::start().await?;
    let (flow, task) = populate(&guarded).await?;
    let ada = guarded.limited("marker-token", Vec::new()).await?;
    let create = ["tenant", "create", "acme", "--admin", "bob"];
    let bob = run(&guarded, &ada, &create).await?;
    let bob = bob.map_err(anyhow::Error::msg)?;
    let client = Client::builder(guarded.cluster.endpoints()).token(Token::new(&bob)?);
    let caller = client.connect().await?.send(WhoAmIRequest {}).await?;
    ensure!(
        (&*caller.principal, &*caller.tenant) == ("user:bob", "acme"),
        "{caller:?}"
    );

    let execution = task.step.execution;
    let of_other = names(MARKER, flow, execution);
    let of_nobody = names(
        UNKNOWN,
        FlowId(unknown(flow.0)),
        ExecutionId(unknown(execution.0)),
    );
    let channels = guarded.channels()?;
    let nodes = &guarded.cluster.nodes;
    for (number, (known, random)) in of_other.iter().zip(&of_nobody).enumerate() {
        let calls = naming(&known[0]).into_iter().zip(naming(&random[0]));
        for (at, (one, same)) in calls.enumerate() {
            let channel = &channels[(number + at) % channels.len()];
            let shown = masked(&answer(channel, &one, &bob).await?, known);
            let expected = masked(&answer(channel, &same, &bob).await?, random);
            let what = format!("{} with {:?}", one.path, known[0]);
            ensure!(shown == expected, "{what}: {shown}\ninstead of: {expected}");
            ensure!(!shown.contains(MARKER), "{what}: {shown}");
        }
        for (line, _) in ROUTES.iter().filter(|(line, _)| line.contains("/x")) {
            let node = &nodes[number % nodes.len()];
            let shown = rest_answer(node, line, known, &bob).await?;
            let expected = rest_answer(node, line, random, &bob).await?;
            let what = format!("{line} with {:?}", known[0]);
            ensure!(shown == expected, "{what}: {shown}\ninstead of: {expected}");
        }
    }

    // Lists and journals contain nothing of the other tenant either.
    let journals = (0..=2).map(|partition| {
        let path = "/tidemill.v1.JournalService/ReadJournal";
        streaming::<ReadJournalRequest>(path, json!({ "partition": partition }))
    });
    let named = naming("x");
    for method in METHODS {
        let is_named = named.iter().any(|call| call.path == method.path);
        let is_nameless = NAMELESS.iter().any(|name| method.path.ends_with(name));
        ensure!(is_named || is_nameless, "add {} to `naming`", method.path);
    }
    let all = calls().into_iter().chain(named).chain(journals);
    for (at, one) in all.enumerate() {
        let shown = answer(&channels[at % channels.len()], &one, &bob).await?;
        for foreign in [MARKER, "user:ada"] {
            ensure!(!shown.contains(foreign), "{}: {shown}", one.path);
        }
    }

    // The other tenant has not noticed anything: its worker still has the task.
    let completion = Completion {
        task_id: task.to_string(),
        outcome: Some(completion::Outcome::Success(Success::default())),
        ..Completion::default()
    };
    let complete = PollTasksRequest {
        hello: Some(Hello {
            worker: "marker-worker".into(),
            serves: vec![ComponentFunction {
                component: MARKER.into(),
                function: String::new(),
            }],
            ..Hello::default()
        }),
        completions: vec![completion],
        renewals: vec![Renewal {
            task_id: task.to_string(),
            ..Renewal::default()
        }],
        ..PollTasksRequest::default()
    };
    // Another worker of the same tenant names the task too, but has not received it.
    let grants = vec![Grant {
        role: "worker".into(),
        environments: Vec::new(),
    }];
    let account = ServiceAccount {
        grants,
        ..ServiceAccount::default()
    };
    guarded.apply("w", Spec::ServiceAccount(account)).await?;
    let token = TokenSpec {
        owner: Some(Owner::ServiceAccount("w".into())),
        ..TokenSpec::default()
    };
    let token = Token::new(&guarded.token("w", token).await?)?;
    let worker = Client::builder(guarded.cluster.endpoints()).token(token);
    let worker = worker.connect().await?;
    let answer = worker.send(complete.clone()).await?;
    let results = &answer.results;
    ensure!(
        results.len() == 1 && results[0].status() == CompletionStatus::LeaseLost,
        "{results:?}"
    );
    tidemill_tests::until("the renewal is refused", async || {
        let answer = worker.send(complete.clone()).await.ok()?;
        (answer.lost_leases == [task.to_string()]).then_some(())
    })
    .await?;
    let results = guarded.admin.send(complete).await?.results;
    ensure!(
        results.len() == 1 && results[0].status() == CompletionStatus::Accepted,
        "{results:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_is_deleted_with_its_accounts_when_nothing_else_is_left() -> Result<()> {
    let guarded = Guarded::start().await?;
    let ada = guarded.limited("ada", Vec::new()).await?;
    let ada = |args: &'static [&'static str]| run(&guarded, &ada, args);
    let first = ada(&["tenant", "create", "acme", "--admin", "bob"]).await?;
    let first = first.map_err(anyhow::Error::msg)?;
    let again = ada(&["tenant", "create", "acme", "--admin", "eve"]).await?;
    ensure!(
        again.as_ref().is_err_and(|error| error.contains("TM0143")),
        "{again:?}"
    );
    let bob = ada(&["tenant", "admin", "acme", "bob"]).await?;
    let bob = bob.map_err(anyhow::Error::msg)?;
    let lost = run(&guarded, &first, &["whoami"]).await?;
    ensure!(lost.is_err(), "the new token has replaced the old one");

    let own = Client::builder(guarded.cluster.endpoints()).token(Token::new(&bob)?);
    let own = own.connect().await?;
    own.apply(FLOW).await?;
    let refused = ada(&["tenant", "delete", "acme"]).await?;
    ensure!(
        refused
            .as_ref()
            .is_err_and(|error| error.contains(r#"flow "watched""#)),
        "{refused:?}"
    );
    let delete = DeleteFlowRequest {
        flow: "watched".into(),
        ..DeleteFlowRequest::default()
    };
    own.send(delete).await?;
    let deleted = ada(&["tenant", "delete", "acme"]).await?;
    ensure!(
        deleted.as_deref() == Ok("tenant acme: deleted"),
        "{deleted:?}"
    );
    let gone = run(&guarded, &bob, &["whoami"]).await?;
    ensure!(gone.is_err(), "the account was deleted with the tenant");
    let listed = ada(&["tenant", "list"]).await?;
    ensure!(
        listed
            .as_ref()
            .is_ok_and(|list| list.contains("default") && !list.contains("acme")),
        "{listed:?}"
    );
    Ok(())
}

/// A larger error would break the connection between two nodes, with the calls of all tenants.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_error_about_a_long_name_fits_into_headers() -> Result<()> {
    let guarded = Guarded::start().await?;
    let (channels, token) = (
        guarded.channels()?,
        guarded.limited("ada", Vec::new()).await?,
    );
    for name in [
        "\u{7f}".repeat(5_000),
        "é".repeat(20_000),
        "a".repeat(40_000),
    ] {
        for call in naming(&name) {
            let answered = answer(&channels[0], &call, &token)
                .await
                .context(call.path)?;
            ensure!(
                !["Unavailable", "Unknown"]
                    .iter()
                    .any(|code| answered.starts_with(code)),
                "{}: {answered}",
                call.path
            );
        }
    }
    Ok(())
}
