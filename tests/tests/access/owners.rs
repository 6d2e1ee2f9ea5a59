//! Users who do not own a private flow must not notice that it exists.

mod alerts;

use tidemill_sdk::api::{
    Alert, ApplyFlowRequest, ChangeFlowOwnersRequest, DeleteFlowRequest, Environment, FlowOwner,
    GetExecutionRequest, GetFlowRequest, ListFlowsRequest, Message, PushCodeRequest,
    StopFlowRequest, WaitExecutionRequest,
};
use tidemill_types::{ExecutionId, FlowId};

use super::{
    tenants::{MARKED, MARKER, UNKNOWN, answer, masked, names, naming, rest_answer, run, unknown},
    *,
};

/// The services that show flows and executions.
const SERVICES: [&str; 3] = ["FlowService", "ExecutionService", "ScheduleService"];

/// Returns whether the path of a REST route names a flow or an execution.
fn names_a_flow(line: &str) -> bool {
    [" /flows/x", " /executions/x"]
        .iter()
        .any(|path| line.contains(path))
}

fn user(role: &str) -> Spec {
    let role = role.to_owned();
    Spec::User(User {
        grants: vec![Grant {
            role,
            environments: Vec::new(),
        }],
        ..User::default()
    })
}

fn owner(kind: &str, name: &str) -> FlowOwner {
    FlowOwner {
        r#type: kind.to_owned(),
        name: name.to_owned(),
        confirmation: String::new(),
    }
}

impl Guarded {
    /// Creates a user with this role. Returns the text of a token.
    pub(super) async fn user(&self, name: &str, role: &str) -> Result<String> {
        self.apply(name, user(role)).await?;
        let token = TokenSpec {
            owner: Some(Owner::User(name.into())),
            ..TokenSpec::default()
        };
        self.token(name, token).await
    }

    /// Creates an active flow that only the administrator sees, and starts an execution of it.
    async fn private_flow(&self) -> Result<(FlowId, ExecutionId)> {
        let apply = ApplyFlowRequest {
            document: MARKED.to_owned(),
            owners: vec![owner("user", "ada")],
            ..ApplyFlowRequest::default()
        };
        let created = self.admin.send(apply).await?.flow.context("a flow")?;
        let publish = PublishFlowRequest {
            flow: created.id.clone(),
            ..PublishFlowRequest::default()
        };
        self.admin.send(publish).await?;
        let start = StartFlowRequest {
            flow: created.id.clone(),
            without_workers: true,
            ..StartFlowRequest::default()
        };
        self.admin.send(start).await?;
        let start = StartExecutionRequest {
            flow: created.name,
            ..StartExecutionRequest::default()
        };
        let started = self.admin.send(start).await?;
        Ok((created.id.parse()?, started.execution_id.parse()?))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_flow_is_unknown_to_everybody_but_its_owners() -> Result<()> {
    let guarded = Guarded::start().await?;
    let (flow, execution) = guarded.private_flow().await?;
    let bob = guarded.user("bob", "developer").await?;
    let of_ada = names(MARKER, flow, execution);
    let of_nobody = names(
        UNKNOWN,
        FlowId(unknown(flow.0)),
        ExecutionId(unknown(execution.0)),
    );
    let channels = guarded.channels()?;
    for (number, (known, random)) in of_ada.iter().zip(&of_nobody).enumerate() {
        let calls = naming(&known[0]).into_iter().zip(naming(&random[0]));
        // A name that is taken cannot be used for another flow, so `ApplyFlow` gives another answer.
        let about_flows = calls.filter(|(one, _)| {
            let is_shown = SERVICES.iter().any(|service| one.path.contains(service));
            is_shown && !one.path.ends_with("/ApplyFlow")
        });
        for (at, (one, same)) in about_flows.enumerate() {
            let channel = &channels[(number + at) % channels.len()];
            let shown = masked(&answer(channel, &one, &bob).await?, known);
            let expected = masked(&answer(channel, &same, &bob).await?, random);
            let what = format!("{} with {:?}", one.path, known[0]);
            ensure!(shown == expected, "{what}: {shown}\ninstead of: {expected}");
            ensure!(!shown.contains(MARKER), "{what}: {shown}");
        }
        let node = &guarded.cluster.nodes[number % guarded.cluster.nodes.len()];
        for (line, _) in ROUTES.iter().filter(|(line, _)| names_a_flow(line)) {
            let shown = rest_answer(node, line, known, &bob).await?;
            let expected = rest_answer(node, line, random, &bob).await?;
            let what = format!("{line} with {:?}", known[0]);
            ensure!(shown == expected, "{what}: {shown}\ninstead of: {expected}");
        }
    }
    // Without a request, nobody learns that the webhook exists.
    for name in ["marker-flow", "random-flow"] {
        let line = format!("HEAD /hook/{name}");
        let head = http::send(&guarded.cluster.nodes[0].http, &line, &[], b"").await?;
        ensure!(head.status == 404, "{line}: {}", head.status);
    }
    for line in [
        "GET /flows".to_owned(),
        format!("GET /executions?filter%5BflowId%5D={flow}"),
    ] {
        let authorization = format!("Bearer {bob}");
        let headers = [("authorization", &*authorization)];
        for node in &guarded.cluster.nodes {
            let answer = http::send(&node.http, &line, &headers, b"").await?;
            let body = answer.body.escape_ascii().to_string();
            ensure!(!body.contains(MARKER), "{line}: {body}");
        }
    }
    // The webhook belongs to the flow, not to its owners.
    let node = &guarded.cluster.nodes[0];
    let headers = [("content-type", "application/json")];
    let hook = http::send(&node.http, "POST /hook/marker-flow", &headers, b"{}").await?;
    ensure!(hook.status == 200, "{}", hook.status);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn developer_cannot_take_a_shared_flow_away_from_others() -> Result<()> {
    let guarded = Guarded::start().await?;
    let apply = ApplyFlowRequest {
        document: MARKED.to_owned(),
        ..ApplyFlowRequest::default()
    };
    let created = guarded.admin.send(apply.clone()).await?;
    let flow = created.flow.context("a flow")?.id;
    let eve = guarded.user("eve", "developer").await?;

    // On the command line, over gRPC.
    let args = ["flow", "owners", "marker-flow", "--add", "user:eve"];
    let joined = run(&guarded, &eve, &args).await?;
    ensure!(joined.is_ok(), "{joined:?}");
    for other in ["tenant", "user:ada"] {
        let args = ["flow", "owners", "marker-flow", "--remove", other];
        let removed = run(&guarded, &eve, &args).await?;
        let is_rejected = removed.as_ref().is_err_and(|why| why.contains("TM0118"));
        ensure!(is_rejected, "{other}: {removed:?}");
    }
    // Over REST.
    let authorization = format!("Bearer {eve}");
    let headers = [
        ("authorization", &*authorization),
        ("content-type", "application/json"),
    ];
    let only_eve = br#"{"owners": [{"id": "eve", "type": "user"}], "description": "by eve"}"#;
    let line = format!("PATCH /flows/{flow}");
    let node = &guarded.cluster.nodes[0];
    let answer = http::send(&node.http, &line, &headers, only_eve).await?;
    ensure!(answer.status == 403, "{}", answer.status);
    // With a new draft, and with code. The owners in these requests change none.
    let client = Client::builder(guarded.cluster.endpoints()).token(Token::new(&eve)?);
    let client = client.connect().await?;
    let owners = vec![owner("user", "eve")];
    let apply = ApplyFlowRequest {
        owners: owners.clone(),
        ..apply
    };
    ensure!(client.send(apply).await.is_err());
    let push = PushCodeRequest {
        flow: flow.clone(),
        file: "mine.py".into(),
        source: "def workflow(settings): return 1".into(),
        without_request: true,
        no_start: true,
        owners,
        ..PushCodeRequest::default()
    };
    let error = client.send(push).await.err().context("an error")?;
    ensure!(error.to_string().contains("other owners"), "{error}");

    let request = GetFlowRequest { flow };
    let owners = guarded.admin.send(request).await?.flow.context("a flow")?;
    ensure!(!owners.document.contains("by eve"), "{owners:?}");
    let expected = [
        owner("user", "ada"),
        owner("user", "eve"),
        owner("tenant", ""),
    ];
    ensure!(owners.owners == expected, "{owners:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administrator_of_accounts_finds_a_private_flow_and_takes_it_over() -> Result<()> {
    let guarded = Guarded::start().await?;
    let (_, execution) = guarded.private_flow().await?;
    let carl = guarded.user("carl", "tenant-admin").await?;
    let carl_runs = |args: &'static [&'static str]| run(&guarded, &carl, args);
    let unseen = carl_runs(&["get", "flow", "marker-flow"]).await?;
    ensure!(
        unseen.as_ref().is_err_and(|error| error.contains("TM0101")),
        "{unseen:?}"
    );
    let hidden = carl_runs(&["flow", "list", "--hidden"]).await?;
    ensure!(
        hidden
            .as_ref()
            .is_ok_and(|list| list.contains("marker-flow") && list.contains("user:ada")),
        "{hidden:?}"
    );
    let taken = carl_runs(&["flow", "owners", "marker-flow", "--add", "user:carl"]).await?;
    ensure!(
        taken.as_deref() == Ok("marker-flow: user:ada, user:carl"),
        "{taken:?}"
    );
    // The answer means that every node shows the executions now.
    let read = GetExecutionRequest {
        execution_id: execution.to_string(),
        ..GetExecutionRequest::default()
    };
    for node in &guarded.cluster.nodes {
        let client = Client::builder([node.endpoint()]).token(Token::new(&carl)?);
        client.connect().await?.send(read.clone()).await?;
    }
    let described = carl_runs(&["describe", "flow", "marker-flow"]).await?;
    ensure!(
        described
            .as_ref()
            .is_ok_and(|text| text.contains("componentId: marker")),
        "{described:?}"
    );

    // Without Carl's account, the flow is Ada's alone again. Then everybody gets it.
    guarded.delete("user", "carl").await?;
    let dave = guarded.user("dave", "viewer").await?;
    let dave = Client::builder(guarded.cluster.endpoints()).token(Token::new(&dave)?);
    let dave = dave.connect().await?;
    let list = ListFlowsRequest::default();
    ensure!(dave.send(list.clone()).await?.flows.is_empty());
    let share = ChangeFlowOwnersRequest {
        flow: "marker-flow".into(),
        add: vec![owner("tenant", "")],
        ..ChangeFlowOwnersRequest::default()
    };
    let shared = guarded.admin.send(share).await?;
    let expected = [owner("user", "ada"), owner("tenant", "")];
    ensure!(shared.owners == expected, "{shared:?}");
    ensure!(dave.send(list).await?.flows.len() == 1);
    dave.send(read).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_of_the_last_owner_names_the_private_flow() -> Result<()> {
    let guarded = Guarded::start().await?;
    guarded.private_flow().await?;
    let carl = guarded.user("carl", "tenant-admin").await?;
    for name in ["bob", "eve"] {
        guarded.user(name, "developer").await?;
    }
    let change = ChangeFlowOwnersRequest {
        flow: "marker-flow".into(),
        add: vec![owner("user", "bob"), owner("user", "eve")],
        remove: vec![owner("user", "ada")],
        ..ChangeFlowOwnersRequest::default()
    };
    guarded.admin.send(change).await?;
    for (name, is_last) in [("bob", false), ("eve", true)] {
        let args = ["delete", "user", name, "--output", "json"];
        let said = run(&guarded, &carl, &args).await?;
        let said = said.map_err(anyhow::Error::msg)?;
        ensure!(said.contains("marker-flow") == is_last, "{said}");
    }
    let dora = guarded.user("dora", "tenant-admin").await?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "{name: marker-alert, alert: {start: notify}}")?;
    let applied = run(
        &guarded,
        &dora,
        &["apply", "-f", &file.path().to_string_lossy()],
    )
    .await?;
    applied.map_err(anyhow::Error::msg)?;
    let said = run(
        &guarded,
        &carl,
        &["delete", "user", "dora", "--output", "json"],
    )
    .await?;
    let said = said.map_err(anyhow::Error::msg)?;
    ensure!(said.contains("marker-alert"), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_change_does_not_show_the_owners_to_a_former_owner() -> Result<()> {
    let guarded = Guarded::start().await?;
    guarded.private_flow().await?;
    let bob = Token::new(&guarded.user("bob", "developer").await?)?;
    let bob = Client::builder(guarded.cluster.endpoints()).token(bob);
    let bob = bob.connect().await?;
    let change = |add, remove| ChangeFlowOwnersRequest {
        flow: "marker-flow".into(),
        add,
        remove,
        ..ChangeFlowOwnersRequest::default()
    };
    let share = change(vec![owner("tenant", "")], Vec::new());
    guarded.admin.send(share).await?;
    let join = ChangeFlowOwnersRequest {
        request_id: "join".into(),
        ..change(vec![owner("user", "bob")], Vec::new())
    };
    assert_eq!(bob.send(join.clone()).await?.owners.len(), 3);
    let hide = change(Vec::new(), vec![owner("tenant", ""), owner("user", "bob")]);
    guarded.admin.send(hide).await?;
    let repeated = bob.send(join).await?;
    ensure!(
        repeated.changed && repeated.owners.is_empty(),
        "{repeated:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_flow_can_only_be_called_by_flows_that_an_owner_has_started() -> Result<()> {
    let guarded = Guarded::start().await?;
    guarded.private_flow().await?;
    let bob = Token::new(&guarded.user("bob", "developer").await?)?;
    let bob = Client::builder(guarded.cluster.endpoints()).token(bob);
    let bob = bob.connect().await?;
    for (client, name, expected) in [
        (&guarded.admin, "of-ada", ""),
        (&bob, "of-bob", "SUBFLOW_NOT_ACTIVE"),
    ] {
        let node = "{id: a, componentId: subflow, function: run, retry: {maxAttempts: 1}, \
                    fields: {flow: marker-flow, wait: false}}";
        let document = format!("{{name: {name}, graph: {{nodes: [{node}]}}}}");
        client.apply_and_start(&document).await?;
        let start = StartExecutionRequest {
            flow: name.to_owned(),
            ..StartExecutionRequest::default()
        };
        let ran = guarded.admin.run(start, Duration::from_secs(120)).await?;
        ensure!(ran.ended, "{ran:?}");
        assert_eq!(ran.execution.unwrap_or_default().error_code, expected);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promoted_nodes_of_a_colleague_cannot_reach_a_flow_that_becomes_private() -> Result<()> {
    const PAYROLL: &str = "{name: payroll, graph: {nodes: [\
        {id: a, componentId: wait, function: message, waitFor: {signal: paid, within: 1h}}]}}";
    const ORDERS: &str =
        "{name: orders, graph: {nodes: [{id: a, componentId: log, function: write}]}}";
    // Each execution takes only one edge, so that a failed call cannot hide a delivered signal.
    const PLANTED: &str = "
name: orders
graph:
  nodes:
    - {id: a, componentId: log, function: write}
    - {id: call, componentId: subflow, function: run, retry: {maxAttempts: 1}, fields: {flow: payroll, wait: false}}
    - {id: tell, componentId: signal, function: send, retry: {maxAttempts: 1}, fields: {flow: payroll, name: paid}}
  edges:
    - {source: a, target: call, config: {condition: \"node = 'call'\"}}
    - {source: a, target: tell, config: {condition: \"node = 'tell'\"}}
";
    let guarded = Guarded::start().await?;
    let bob = Token::new(&guarded.user("bob", "developer").await?)?;
    let bob = Client::builder(guarded.cluster.endpoints()).token(bob);
    let token = guarded.user("eve", "admin").await?;
    let eve = Client::builder(guarded.cluster.endpoints()).token(Token::new(&token)?);
    let (eve, bob) = (eve.connect().await?, bob.connect().await?);
    let error_codes = async || -> Result<Vec<String>> {
        let mut codes = Vec::new();
        for node in ["call", "tell"] {
            let message = Message {
                data: serde_json::json!({ "node": node }).to_string().into(),
                ..Message::default()
            };
            let start = StartExecutionRequest {
                flow: "orders".into(),
                message: Some(message),
                ..StartExecutionRequest::default()
            };
            let ran = bob.run(start, Duration::from_secs(120)).await?;
            ensure!(ran.ended, "{ran:?}");
            codes.push(ran.execution.context("an execution")?.error_code);
        }
        Ok(codes)
    };
    let start = |flow: &str| StartFlowRequest {
        flow: flow.to_owned(),
        ..StartFlowRequest::default()
    };
    guarded
        .apply("staging", Environment::default().into())
        .await?;
    eve.apply_and_start(PAYROLL).await?;
    eve.apply_and_start(ORDERS).await?;

    bob.apply(PLANTED).await?;
    let publish = PublishFlowRequest {
        flow: "orders".into(),
        ..PublishFlowRequest::default()
    };
    bob.send(publish).await?;
    bob.send(start("orders@staging")).await?;
    // The command line checks first, and its second request must still be a promotion.
    let cli = guarded.cluster.cli();
    let mut promote = cli.command(&["deploy", "orders", "--from", "staging"]);
    let promoted = promote.env("TIDEMILL_TOKEN", &token).output().await?;
    let printed = String::from_utf8_lossy(&promoted.stdout);
    ensure!(printed.contains("started version 2"), "{promoted:?}");
    assert_eq!(error_codes().await?, ["", ""]);

    let hide = ChangeFlowOwnersRequest {
        flow: "payroll".into(),
        remove: vec![owner("tenant", "")],
        ..ChangeFlowOwnersRequest::default()
    };
    assert_eq!(eve.send(hide).await?.owners, [owner("user", "eve")]);
    assert_eq!(error_codes().await?, ["SUBFLOW_NOT_ACTIVE"; 2]);

    ensure!(eve.send(start("orders")).await?.changed);
    assert_eq!(error_codes().await?, ["", ""]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_account_has_nothing_to_do_with_a_deleted_one_of_its_name() -> Result<()> {
    let guarded = Guarded::start().await?;
    let bob = async || -> Result<Client> {
        let token = Token::new(&guarded.user("bob", "developer").await?)?;
        Ok(Client::builder(guarded.cluster.endpoints())
            .token(token)
            .connect()
            .await?)
    };
    let share = ChangeFlowOwnersRequest {
        flow: "marker-flow".into(),
        add: vec![owner("user", "bob")],
        ..ChangeFlowOwnersRequest::default()
    };
    let old = bob().await?;
    let (flow, execution) = guarded.private_flow().await?;
    guarded.admin.send(share.clone()).await?;
    let stop = StopFlowRequest {
        flow: flow.to_string(),
        ..StopFlowRequest::default()
    };
    guarded.admin.send(stop).await?;
    let delete = DeleteFlowRequest {
        flow: flow.to_string(),
        ..DeleteFlowRequest::default()
    };
    guarded.admin.send(delete).await?;
    let read = GetExecutionRequest {
        execution_id: execution.to_string(),
        ..GetExecutionRequest::default()
    };
    // The deletion cancels the execution when it reaches the partition.
    let wait = WaitExecutionRequest {
        execution_id: execution.to_string(),
        ..WaitExecutionRequest::default()
    };
    old.send(wait).await?;
    old.send(read.clone()).await?;
    // Only now, because an active caller would prevent the deletion.
    let node = "{id: a, componentId: subflow, function: run, retry: {maxAttempts: 1}, \
                fields: {flow: marker-flow, wait: false}}";
    old.apply_and_start(&format!("{{name: planted, graph: {{nodes: [{node}]}}}}"))
        .await?;

    guarded.delete("user", "bob").await?;
    let new = bob().await?;
    ensure!(
        new.send(read.clone()).await.is_err(),
        "the new Bob reads an execution of the old one"
    );
    guarded.admin.send(read).await?;

    guarded.private_flow().await?;
    guarded.admin.send(share).await?;
    let start = StartExecutionRequest {
        flow: "planted".into(),
        ..StartExecutionRequest::default()
    };
    let ran = guarded.admin.run(start, Duration::from_secs(120)).await?;
    assert_eq!(
        ran.execution.unwrap_or_default().error_code,
        "SUBFLOW_NOT_ACTIVE"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn others_cannot_use_up_the_rate_limit_of_a_private_webhook() -> Result<()> {
    let guarded = Guarded::start().await?;
    let document = "{name: limited, graph: {nodes: [{id: a, componentId: log, function: write}]}, \
                    trigger: {webhook: {authentication: token, rateLimit: {requests: 1, per: 1h}}}}";
    let apply = ApplyFlowRequest {
        document: document.to_owned(),
        owners: vec![owner("user", "ada")],
        ..ApplyFlowRequest::default()
    };
    guarded.admin.send(apply).await?;
    let flow = guarded.admin.apply_and_start(document).await?.id;
    let bob = format!("Bearer {}", guarded.user("bob", "starter").await?);
    let ada = format!("Bearer {}", guarded.limited("hook", Vec::new()).await?);
    let address = &guarded.cluster.node(1).http;
    for (token, method, status) in [
        (&bob, "POST", 404),
        (&bob, "HEAD", 404),
        (&ada, "POST", 200),
        (&ada, "POST", 429),
        (&bob, "POST", 404),
    ] {
        let line = format!("{method} /hook/{flow}");
        let headers = [("authorization", token.as_str())];
        let answer = http::send(address, &line, &headers, b"").await?;
        ensure!(answer.status == status, "{line}: {}", answer.status);
    }
    Ok(())
}
