//! A grant for `staging` allows nothing in `default`, with any method and at any node.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tidemill_api::Method;
use tidemill_proto::json::from_json;
use tidemill_sdk::api::*;

use super::{
    Call, Client, Code, Duration, Guarded, METHODS, Owner, Permissions, Result, Spec, Token,
    TokenSpec, call, end, ensure, http, resource,
};

const FLOW: &str = "{name: orders, trigger: {schedule: {every: 1d}}, \
                    graph: {nodes: [{id: a, componentId: none, function: f, connection: crm}]}}";
const HOOK: &str = "{name: hook, trigger: {webhook: {authentication: token}}, \
                    graph: {nodes: [{id: a, componentId: none, function: f}]}}";
const WATCH: &str = "/tidemill.v1.ExecutionService/WatchExecution";
const STARTS: &str = "/tidemill.v1.ExecutionService/StartExecutions";
const WORK: &str = "/tidemill.v1.WorkerService/Work";

fn of<M: Method + prost::Name>(fields: Value) -> Call {
    let request: M = from_json(&fields).unwrap_or_else(|error| panic!("{}: {error:?}", M::PATH));
    Call {
        path: M::PATH,
        message: request.encode_to_vec(),
        permission: M::PERMISSION,
    }
}

/// Returns a request for each method that concerns one environment. `end` is empty, or `@staging`.
fn calls_in(end: &str, execution: &str) -> Vec<Call> {
    let (flow, crm) = (format!("orders{end}"), format!("crm{end}"));
    let hello =
        json!({ "serves": [{ "component": "other" }], "environment": end.trim_start_matches('@') });
    let (from, to) = ("2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z");
    let connection = json!({ "name": crm, "connection": { "baseUrl": "https://crm.invalid" } });
    let watch = WatchExecutionRequest {
        execution_id: execution.into(),
        ..Default::default()
    };
    vec![
        of::<StartExecutionRequest>(json!({ "flow": flow })),
        of::<StartTrialRequest>(json!({ "flow": flow })),
        of::<GetExecutionRequest>(json!({ "executionId": execution })),
        of::<ListExecutionsRequest>(json!({ "flow": flow })),
        of::<GetActivityRequest>(json!({ "flow": flow })),
        of::<ListStepsRequest>(json!({ "executionId": execution, "withMessages": true })),
        of::<WaitExecutionRequest>(json!({ "executionId": execution, "timeoutMs": 1 })),
        of::<RedriveExecutionRequest>(json!({ "executionId": execution })),
        of::<AnswerStepRequest>(json!({ "executionId": execution })),
        of::<CancelExecutionRequest>(json!({ "executionId": execution })),
        Call {
            path: WATCH,
            message: prost::Message::encode_to_vec(&watch),
            permission: "executions.read",
        },
        of::<DeleteExecutionsRequest>(json!({ "flow": flow, "startedBefore": from })),
        of::<DeleteExecutionsRequest>(json!({ "keptSignalsOf": flow })),
        of::<GetNodeStateRequest>(json!({ "flow": flow, "node": "a" })),
        of::<SetPlaceRequest>(json!({ "flow": flow, "node": "a" })),
        of::<SendSignalRequest>(json!({ "flow": flow, "name": "a" })),
        of::<PauseScheduleRequest>(json!({ "flow": flow })),
        of::<ResumeScheduleRequest>(json!({ "flow": flow })),
        of::<BackfillScheduleRequest>(
            json!({ "flow": flow, "from": from, "to": to, "dryRun": true }),
        ),
        of::<StopFlowRequest>(json!({ "flow": flow })),
        of::<StartFlowRequest>(json!({ "flow": flow, "withoutWorkers": true })),
        of::<DeployFlowRequest>(json!({ "flow": flow })),
        of::<TestConnectionRequest>(json!({ "name": crm })),
        of::<AuthorizeConnectionRequest>(json!({ "name": crm })),
        of::<ApplyResourceRequest>(json!({ "resource": connection })),
        of::<DeleteResourceRequest>(json!({ "kind": "connection", "name": crm })),
        of::<PollTasksRequest>(json!({ "hello": hello })),
        of::<GetTaskFieldsRequest>(json!({ "taskId": format!("{execution}/0/1") })),
        of::<ListCheckpointsRequest>(json!({ "taskId": format!("{execution}/0/1") })),
        of::<SaveCheckpointRequest>(
            json!({ "taskId": format!("{execution}/0/1"), "checkpoint": { "name": "a", "value": "MQ==" } }),
        ),
    ]
}

/// Starts a cluster in which two flows run in `default` and in `staging`.
async fn with_flows() -> Result<Guarded> {
    let guarded = Guarded::start().await?;
    guarded
        .apply("staging", Environment::default().into())
        .await?;
    let connection = Connection {
        base_url: "https://crm.invalid".into(),
        ..Connection::default()
    };
    for name in ["crm", "crm@staging"] {
        guarded.apply(name, connection.clone().into()).await?;
    }
    for (name, document) in [("orders", FLOW), ("hook", HOOK)] {
        guarded.admin.apply(document).await?;
        guarded
            .admin
            .send(PublishFlowRequest {
                flow: name.into(),
                ..Default::default()
            })
            .await?;
        for flow in [name.to_owned(), format!("{name}@staging")] {
            guarded
                .admin
                .send(StartFlowRequest {
                    flow,
                    without_workers: true,
                    ..Default::default()
                })
                .await?;
        }
    }
    Ok(guarded)
}

/// Creates or changes the user `eve`. Each role counts in one environment, or with an empty text in all.
async fn grant(guarded: &Guarded, roles: &[(&str, &str)]) -> Result<()> {
    let grant = |(role, environment): &(&str, &str)| Grant {
        role: (*role).into(),
        environments: environment.split_whitespace().map(str::to_owned).collect(),
    };
    guarded
        .apply(
            "eve",
            Spec::User(User {
                grants: roles.iter().map(grant).collect(),
                ..User::default()
            }),
        )
        .await
}

async fn token_of_eve(guarded: &Guarded) -> Result<(String, Client)> {
    let token = guarded
        .token(
            "eve",
            TokenSpec {
                owner: Some(Owner::User("eve".into())),
                ..TokenSpec::default()
            },
        )
        .await?;
    let client = Client::builder(guarded.cluster.endpoints()).token(Token::new(&token)?);
    Ok((token, client.connect().await?))
}

async fn start(client: &Client, flow: &str) -> Result<String> {
    let request = StartExecutionRequest {
        flow: flow.into(),
        ..Default::default()
    };
    Ok(client.start_execution(request).await?.execution_id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_method_needs_its_permission_in_the_environment() -> Result<()> {
    let guarded = with_flows().await?;
    grant(&guarded, &[("admin", "staging")]).await?;
    let (token, eve) = token_of_eve(&guarded).await?;
    let production = start(&guarded.admin, "orders").await?;

    let (_, in_environment) = Permissions::ALL.split_by_environment();
    let concerned = METHODS
        .iter()
        .filter(|method| in_environment.names().any(|name| name == method.permission));
    let tried: BTreeSet<_> = calls_in("", "")
        .iter()
        .map(|one| one.path)
        .chain([STARTS, WORK])
        .collect();
    for method in concerned {
        ensure!(
            tried.contains(method.path),
            "add {} to this test",
            method.path
        );
    }
    for channel in guarded.channels()? {
        for one in calls_in("", &production) {
            let status = call(channel.clone(), &one, Some(&token)).await?;
            // Lists have no entries instead.
            let is_list =
                [ListExecutionsRequest::PATH, GetActivityRequest::PATH].contains(&one.path);
            let expected = if is_list {
                Code::Ok
            } else {
                Code::PermissionDenied
            };
            ensure!(
                status.code() == expected,
                "{} in default: {status:?}",
                one.path
            );
        }
        for one in calls_in("@staging", &start(&eve, "orders@staging").await?) {
            let status = call(channel.clone(), &one, Some(&token)).await?;
            let is_refused = [Code::PermissionDenied, Code::NotFound].contains(&status.code());
            ensure!(!is_refused, "{} in staging: {status:?}", one.path);
        }
    }
    // `start` uses the stream of starts.
    ensure!(
        start(&eve, "orders")
            .await
            .is_err_and(|error| error.to_string().contains("in the environment default"))
    );
    for flow in ["", "orders"] {
        let listed = eve
            .send(ListExecutionsRequest {
                flow: flow.into(),
                ..Default::default()
            })
            .await?;
        ensure!(
            listed
                .executions
                .iter()
                .all(|one| one.environment == "staging"),
            "{listed:?}"
        );
    }
    let activity = eve
        .send(GetActivityRequest {
            flow: "orders".into(),
            ..Default::default()
        })
        .await?;
    ensure!(
        activity
            .intervals
            .iter()
            .all(|interval| interval.running == 0),
        "{activity:?}"
    );
    let connections = eve
        .send(ListResourcesRequest {
            kind: "connection".into(),
            page: None,
        })
        .await?;
    ensure!(
        connections
            .resources
            .iter()
            .map(|one| &one.name)
            .eq(["crm@staging"]),
        "{connections:?}"
    );
    // The role `admin` gives nothing else.
    let role = ApplyResourceRequest {
        resource: Some(resource("own", Role::default().into())),
        ..Default::default()
    };
    ensure!(
        eve.send(role)
            .await
            .is_err_and(|error| error.code == "TM0118")
    );
    let authorization = format!("Bearer {token}");
    for (flow, status) in [("hook", 403), ("hook@staging", 200)] {
        let headers = [("authorization", authorization.as_str())];
        let answer = http::send(
            &guarded.cluster.node(2).http,
            &format!("GET /hook/{flow}"),
            &headers,
            b"",
        )
        .await?;
        ensure!(answer.status == status, "{flow}: {}", answer.status);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_start_publishes_nothing() -> Result<()> {
    let guarded = with_flows().await?;
    grant(&guarded, &[("developer", "staging"), ("viewer", "")]).await?;
    guarded
        .admin
        .apply(&HOOK.replace("hook,", "draft,"))
        .await?;
    let get = GetFlowRequest {
        flow: "draft".into(),
    };
    let before = guarded.admin.send(get.clone()).await?.flow;
    let line = format!(
        "POST /flows/{}/start",
        before.clone().unwrap_or_default().id
    );
    let eve = format!("Bearer {}", token_of_eve(&guarded).await?.0);
    let address = &guarded.cluster.node(1).http;
    let refused = http::send(address, &line, &[("authorization", &eve)], b"").await?;
    ensure!(refused.status == 403, "{}", refused.status);
    ensure!(guarded.admin.send(get).await?.flow == before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_of_oih_rejects_the_changes_of_a_developer_in_staging() -> Result<()> {
    let guarded = with_flows().await?;
    grant(&guarded, &[("developer", "staging")]).await?;
    let (_, eve) = token_of_eve(&guarded).await?;
    let applied = eve.apply(&HOOK.replace("hook,", "planted,")).await?;
    let flow = applied.flow.unwrap_or_default().id;
    let line = format!("POST /flows/{flow}/start?requireWorkers=false");
    eve.send(PublishFlowRequest {
        flow,
        ..Default::default()
    })
    .await?;
    // The route takes another path for a caller who may not publish.
    let of_operator = vec!["flows.read", "flows.control"];
    let admin = guarded.limited("oih", Vec::new()).await?;
    let operator = guarded.limited("operator", of_operator).await?;
    let address = &guarded.cluster.node(1).http;
    for token in [admin, operator] {
        let bearer = format!("Bearer {token}");
        let answer = http::send(address, &line, &[("authorization", &bearer)], b"").await?;
        let text = answer.json().to_string();
        ensure!(answer.status == 400 && text.contains("user:eve"), "{text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flow_start_needs_the_number_of_a_version_from_staging() -> Result<()> {
    let guarded = with_flows().await?;
    grant(&guarded, &[("developer", "staging")]).await?;
    let (_, eve) = token_of_eve(&guarded).await?;
    eve.apply(&HOOK.replace("function: f", "function: planted"))
        .await?;
    eve.send(PublishFlowRequest {
        flow: "hook".into(),
        ..Default::default()
    })
    .await?;
    let admin = guarded.limited("admin", Vec::new()).await?;
    let cli = guarded.cluster.cli();
    for (words, starts) in [
        ("hook", false),
        ("hook@staging", true),
        ("hook --flow-version 2", true),
        ("hook", true),
    ] {
        let line = format!("flow start {words} --without-workers");
        let mut command = cli.command(&line.split(' ').collect::<Vec<_>>());
        let output = command.env("TIDEMILL_TOKEN", &admin).output().await?;
        let names_eve = String::from_utf8_lossy(&output.stderr).contains("user:eve");
        ensure!(
            output.status.success() == starts && names_eve != starts,
            "{line}: {output:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn viewer_of_production_sees_data_only_in_staging() -> Result<()> {
    let guarded = with_flows().await?;
    grant(&guarded, &[("developer", "staging"), ("viewer", "")]).await?;
    // A client of the Open Integration Hub sends the roles back, and knows nothing of their environments.
    let admin = format!("Bearer {}", guarded.limited("oih", Vec::new()).await?);
    let headers = [
        ("authorization", admin.as_str()),
        ("content-type", "application/json"),
    ];
    let (address, roles) = (
        &guarded.cluster.node(1).http,
        br#"{"roles": ["developer", "viewer"]}"#,
    );
    ensure!(
        http::send(address, "PATCH /api/v1/users/eve", &headers, roles)
            .await?
            .status
            == 200
    );
    let (_, eve) = token_of_eve(&guarded).await?;
    for (flow, sees_data) in [("orders", false), ("orders@staging", true)] {
        let execution_id = start(&guarded.admin, flow).await?;
        let get = GetExecutionRequest {
            execution_id: execution_id.clone(),
            ..Default::default()
        };
        let execution = eve.send(get).await?.execution.unwrap_or_default();
        ensure!(
            execution.request_id.is_empty() != sees_data,
            "{execution:?}"
        );
        let steps = ListStepsRequest {
            execution_id,
            ..Default::default()
        };
        eve.send(steps.clone()).await?;
        let with_messages = eve
            .send(ListStepsRequest {
                with_messages: true,
                ..steps
            })
            .await;
        ensure!(
            with_messages.is_ok() == sees_data,
            "{flow}: {with_messages:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_loses_its_stream_with_its_environment() -> Result<()> {
    use tidemill_proto::v1::worker_service_client::WorkerServiceClient;
    use tokio_stream::StreamExt as _;

    let guarded = with_flows().await?;
    grant(&guarded, &[("worker", "default staging")]).await?;
    let (token, _) = token_of_eve(&guarded).await?;
    let channel = guarded.channels()?.remove(1);
    let open = async |environment: &str| {
        let serves = vec![ComponentFunction {
            component: "none".into(),
            function: String::new(),
        }];
        let hello = Some(Hello {
            serves,
            environment: environment.into(),
            ..Hello::default()
        });
        let first = tokio_stream::once(WorkRequest {
            hello,
            ..WorkRequest::default()
        });
        let mut request = tonic::Request::new(first.chain(tokio_stream::pending()));
        request.metadata_mut().insert(
            "authorization",
            format!("Bearer {token}").parse().expect("ASCII"),
        );
        WorkerServiceClient::new(channel.clone())
            .work(request)
            .await
    };
    let stream = open("").await?.into_inner();
    grant(&guarded, &[("worker", "staging")]).await?;
    // It ends at once. The limit is longer because the machine may be busy.
    ensure!(tokio::time::timeout(Duration::from_secs(10), end(stream)).await? == Code::Unavailable);
    ensure!(
        open("")
            .await
            .is_err_and(|status| status.code() == Code::PermissionDenied)
    );
    ensure!(open("*").await.is_err() && open("staging").await.is_ok());
    Ok(())
}
