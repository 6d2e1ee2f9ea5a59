//! Access control, tested from outside: every method and every route, at every node.

mod agents;
mod approvals;
mod claims;
mod data;
mod environments;
mod limited_logins;
mod logins;
mod owners;
mod plain_logins;
mod request_ids;
mod revoked;
mod roles;
mod tenants;

use std::{pin::Pin, time::Duration};

use anyhow::{Context as _, Result, ensure};
use axum::body::HttpBody as _;
use futures::future::{FutureExt as _, join_all, try_join_all};
use prost::Message as _;
use tidemill_api::{METHODS, Method as _};
use tidemill_node::clock;
use tidemill_proto::{
    convert,
    v1::{
        execution_service_client::ExecutionServiceClient,
        journal_service_client::JournalServiceClient, worker_service_client::WorkerServiceClient,
    },
};
use tidemill_sdk::{
    Client, ErrorKind, Token,
    api::{
        ApplyResourceRequest, ComponentFunction, CreateTokenRequest, DeleteResourceRequest,
        GetResourceRequest, Grant, Hello, ListResourcesRequest, ListStepsRequest,
        PublishFlowRequest, ReadJournalRequest, Resource, ServiceAccount, StartExecutionRequest,
        StartFlowRequest, Token as TokenSpec, User, WatchExecutionRequest, WhoAmIRequest,
        WorkRequest, resource::Spec, token::Owner,
    },
};
use tidemill_tests::{Cluster, Node, http, until, within};
use tidemill_types::{
    Permissions,
    token::{TokenKind, TokenText},
};
use tokio_stream::StreamExt as _;
use tonic::{
    Code, Request, Status,
    body::Body,
    codegen::{Service as _, http as types},
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint},
};
use tonic_types::StatusExt as _;

use self::roles::ROUTES;

const FLOW: &str = "{name: watched, graph: {nodes: [{id: a, componentId: none, function: f}]}}";

/// A call of a method with a message that the server can read.
struct Call {
    path: &'static str,
    message: Vec<u8>,
    permission: &'static str,
}

fn calls() -> Vec<Call> {
    // Strangers may call the others, which begin a login.
    // No account may call those of machines: see `agents.rs`.
    let guarded = METHODS
        .iter()
        .filter(|method| !["none", "machine"].contains(&method.permission));
    let of_method = guarded.map(|method| Call {
        path: method.path,
        message: Vec::new(),
        permission: method.permission,
    });
    let (kind, name) = ("user".to_owned(), "x".to_owned());
    let get = GetResourceRequest {
        kind: kind.clone(),
        name: name.clone(),
    };
    let list = ListResourcesRequest {
        kind: kind.clone(),
        page: None,
    };
    let delete = DeleteResourceRequest {
        kind,
        name: name.clone(),
        ..DeleteResourceRequest::default()
    };
    let apply = ApplyResourceRequest {
        resource: Some(resource(&name, Spec::User(User::default()))),
        ..ApplyResourceRequest::default()
    };
    // The permission for a resource depends on its kind, so the methods themselves need none.
    let of_users = [
        ("GetResource", get.encode_to_vec(), "access.read"),
        ("ListResources", list.encode_to_vec(), "access.read"),
        ("DeleteResource", delete.encode_to_vec(), "access.write"),
        ("ApplyResource", apply.encode_to_vec(), "access.write"),
    ];
    let of_users = of_users.map(|(name, message, permission)| {
        let path = METHODS.iter().map(|method| method.path);
        Call {
            path: path.clone().find(|path| path.ends_with(name)).expect(name),
            message,
            permission,
        }
    });
    of_method.chain(of_users).collect()
}

fn resource(name: &str, spec: Spec) -> Resource {
    Resource {
        name: name.to_owned(),
        spec: Some(spec),
        ..Resource::default()
    }
}

/// Calls a method and returns the status.
async fn call(channel: Channel, call: &Call, token: Option<&str>) -> Result<Status> {
    Ok(exchange(channel, call, token).await?.1)
}

/// Calls a method and returns the bytes of all messages and the status. Ends the stream of requests after the first
/// message.
async fn exchange(channel: Channel, call: &Call, token: Option<&str>) -> Result<(Vec<u8>, Status)> {
    exchange_after(async {}, channel, call, token).await
}

/// Does the same, but sends only the headers until `go` is ready.
async fn exchange_after(
    go: impl Future + Send + 'static,
    mut channel: Channel,
    call: &Call,
    token: Option<&str>,
) -> Result<(Vec<u8>, Status)> {
    let length = u32::try_from(call.message.len())?.to_be_bytes();
    let body = [&[0][..], &length, &call.message].concat();
    let mut request = types::Request::post(call.path)
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let body = go.map(|_| anyhow::Ok(body)).into_stream();
    let request = request.body(Body::new(axum::body::Body::from_stream(body)))?;
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await?;
    let response = channel.call(request).await?;
    let mut bytes = Vec::new();
    if let Some(status) = Status::from_header_map(response.headers()) {
        return Ok((bytes, status));
    }
    let mut body = response.into_body();
    loop {
        let frame = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        let frame = frame.with_context(|| format!("{} has no status", call.path))??;
        match frame.into_data() {
            Ok(data) => bytes.extend_from_slice(&data),
            Err(frame) => {
                let trailers = frame.into_trailers().ok().context("an unknown frame")?;
                let status = Status::from_header_map(&trailers).context("no status")?;
                return Ok((bytes, status));
            }
        }
    }
}

/// Three nodes with access control, and the token of an administrator.
struct Guarded {
    cluster: Cluster,
    admin: Client,
}

impl Guarded {
    async fn start() -> Result<Self> {
        let settings = "[access]\nrequired = true";
        let cluster = Cluster::builder(3).settings(settings).start().await?;
        let admin = Self::create_admin(&cluster, 1, "ada").await?;
        let admin = Client::builder(cluster.endpoints()).token(Token::new(&admin)?);
        Ok(Self {
            admin: admin.connect().await?,
            cluster,
        })
    }

    /// Runs `tidemill admin create` on a node, and returns the token that it prints.
    async fn create_admin(cluster: &Cluster, node: u64, name: &str) -> Result<String> {
        let config = cluster.node(node).config.display().to_string();
        let args = ["admin", "create", name, "--config", &config];
        let created = cluster.cli().run(&args).await?.success()?;
        Ok(created.stdout.trim().to_owned())
    }

    async fn apply(&self, name: &str, spec: Spec) -> Result<()> {
        let request = ApplyResourceRequest {
            resource: Some(resource(name, spec)),
            ..ApplyResourceRequest::default()
        };
        self.admin.send(request).await?;
        Ok(())
    }

    async fn delete(&self, kind: &str, name: &str) -> Result<()> {
        let request = DeleteResourceRequest {
            kind: kind.to_owned(),
            name: name.to_owned(),
            ..DeleteResourceRequest::default()
        };
        ensure!(self.admin.send(request).await?.changed, "no {kind} {name}");
        Ok(())
    }

    /// Creates a token and returns its text.
    async fn token(&self, name: &str, token: TokenSpec) -> Result<String> {
        let request = CreateTokenRequest {
            name: name.to_owned(),
            token: Some(token),
            request_id: String::new(),
        };
        Ok(self.admin.send(request).await?.text)
    }

    /// Creates a token of the administrator that is limited to these permissions.
    async fn limited(&self, name: &str, permissions: Vec<&str>) -> Result<String> {
        let token = TokenSpec {
            owner: Some(Owner::User("ada".into())),
            permissions: permissions.into_iter().map(str::to_owned).collect(),
            ..TokenSpec::default()
        };
        self.token(name, token).await
    }

    fn channels(&self) -> Result<Vec<Channel>> {
        let nodes = self.cluster.nodes.iter();
        nodes
            .map(|node| Ok(Endpoint::from_shared(node.endpoint())?.connect_lazy()))
            .collect()
    }

    /// Sends a request to a REST route of each node, and returns the status codes.
    async fn rest(&self, line: &str, token: Option<&str>) -> Result<Vec<u16>> {
        let authorization = token.map(|token| format!("Bearer {token}"));
        let mut headers = vec![("content-type", "application/json")];
        headers.extend(
            authorization
                .iter()
                .map(|it| ("authorization", it.as_str())),
        );
        let nodes = self.cluster.nodes.iter();
        let answers = nodes.map(|node| http::send(&node.http, line, &headers, b"{}"));
        let answers = try_join_all(answers).await?.into_iter();
        Ok(answers.map(|answer| answer.status).collect())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_without_a_valid_token_are_rejected_everywhere() -> Result<()> {
    let guarded = Guarded::start().await?;
    let of = |user: &str| TokenSpec {
        owner: Some(Owner::User(user.into())),
        ..TokenSpec::default()
    };
    let admin = |disabled| {
        let grants = vec![Grant {
            role: "admin".into(),
            environments: Vec::new(),
        }];
        Spec::User(User {
            grants,
            disabled,
            ..User::default()
        })
    };
    guarded.apply("bob", admin(false)).await?;
    let disabled = guarded.token("disabled", of("bob")).await?;
    guarded.apply("bob", admin(true)).await?;
    let revoked = guarded.token("revoked", of("ada")).await?;
    guarded.delete("token", "revoked").await?;
    let soon = clock::now().plus_millis(2_000);
    let expiring = TokenSpec {
        expires_at: Some(convert::timestamp(soon)),
        ..of("ada")
    };
    let expired = guarded.token("expired", expiring).await?;
    let unknown = TokenText::new(TokenKind::Personal, [7; 32]);
    let mistyped = revoked.replace("tdmp_", "tdms_");

    let who_am_i = Call {
        path: "/tidemill.v1.AccessService/WhoAmI",
        message: Vec::new(),
        permission: "signed_in",
    };
    let channels = guarded.channels()?;
    until("the token expires", async || {
        let status = call(channels[0].clone(), &who_am_i, Some(&expired)).await;
        (status.ok()?.code() == Code::Unauthenticated).then_some(())
    })
    .await?;
    for (what, token) in [
        ("no token", None),
        ("a mistyped token", Some(mistyped.as_str())),
        ("an unknown token", Some(unknown.expose())),
        ("an expired token", Some(&expired)),
        ("a revoked token", Some(&revoked)),
        ("the token of a disabled user", Some(&disabled)),
    ] {
        let calls = calls();
        let answers = channels.iter().flat_map(|channel| {
            let calls = calls.iter();
            calls.map(move |one| async move { (one.path, call(channel.clone(), one, token).await) })
        });
        for (path, status) in join_all(answers).await {
            let status = status?;
            ensure!(
                status.code() == Code::Unauthenticated,
                "{path} with {what}: {status:?}"
            );
            let shown = format!("{status:?}");
            ensure!(token.is_none_or(|token| !shown.contains(token)), "{shown}");
        }
        for (line, _) in ROUTES {
            let statuses = guarded.rest(line, token).await?;
            ensure!(statuses == [401; 3], "{line} with {what}: {statuses:?}");
        }
    }
    for node in &guarded.cluster.nodes {
        let log = node.log_text();
        for secret in [&expired, &revoked, &disabled] {
            ensure!(!log.contains(secret.as_str()), "a token is in the log");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_method_needs_exactly_its_permission() -> Result<()> {
    let guarded = Guarded::start().await?;
    let channels = guarded.channels()?;
    let calls = calls();
    for permission in Permissions::ALL.names() {
        let others = Permissions::ALL.names().filter(|name| *name != permission);
        let without = format!("without {permission}");
        let without = guarded.limited(&without, others.collect()).await?;
        let only = guarded.limited(permission, vec![permission]).await?;
        let needs_it = calls.iter().filter(|call| call.permission == permission);
        for (one, channel) in needs_it.flat_map(|one| channels.iter().map(move |it| (one, it))) {
            let status = call(channel.clone(), one, Some(&without)).await?;
            let info = status.get_details_error_info();
            let missing = info.and_then(|info| info.metadata.get("permission").cloned());
            ensure!(
                status.code() == Code::PermissionDenied && missing.as_deref() == Some(permission),
                "{} without {permission}: {status:?}",
                one.path
            );
            let status = call(channel.clone(), one, Some(&only)).await?;
            let second = [
                ("/InviteMachine", "tasks.work"),
                ("/StartTrial", "flows.control"),
            ];
            let needs_more = second.iter().any(|(method, other)| {
                one.path.ends_with(method) && status.message().contains(other)
            });
            ensure!(
                needs_more
                    || ![Code::PermissionDenied, Code::Unauthenticated].contains(&status.code()),
                "{} with {permission}: {status:?}",
                one.path
            );
        }
        for (line, _) in ROUTES.iter().filter(|(_, needed)| *needed == permission) {
            let statuses = guarded.rest(line, Some(&without)).await?;
            ensure!(
                statuses == [403; 3],
                "{line} without {permission}: {statuses:?}"
            );
            let statuses = guarded.rest(line, Some(&only)).await?;
            let are_allowed = statuses.iter().all(|status| ![401, 403].contains(status));
            ensure!(are_allowed, "{line} with {permission}: {statuses:?}");
        }
    }
    // The messages of an execution need a permission of their own.
    let reader = vec!["executions.read", "executions.start"];
    let reader = guarded.limited("reader", reader).await?;
    let with_messages = ListStepsRequest {
        with_messages: true,
        ..ListStepsRequest::default()
    };
    let with_logs = ListStepsRequest {
        with_logs: true,
        ..ListStepsRequest::default()
    };
    let with_output = StartExecutionRequest {
        with_output: true,
        ..StartExecutionRequest::default()
    };
    let of = |path, message| Call {
        path,
        message,
        permission: "executions.data",
    };
    for one in [
        of(ListStepsRequest::PATH, with_messages.encode_to_vec()),
        of(ListStepsRequest::PATH, with_logs.encode_to_vec()),
        of(StartExecutionRequest::PATH, with_output.encode_to_vec()),
    ] {
        for channel in &channels {
            let status = call(channel.clone(), &one, Some(&reader)).await?;
            let names_it = status.message().contains(one.permission);
            ensure!(
                status.code() == Code::PermissionDenied && names_it,
                "{status:?}"
            );
        }
    }
    Ok(())
}

/// Waits for the end of a stream and returns its status.
async fn end<T>(mut stream: tonic::Streaming<T>) -> Code {
    loop {
        match stream.message().await {
            Ok(Some(_)) => {}
            Ok(None) => return Code::Ok,
            Err(status) => return status.code(),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_streams_end_when_their_token_is_revoked() -> Result<()> {
    let guarded = Guarded::start().await?;
    guarded.admin.apply(FLOW).await?;
    let publish = PublishFlowRequest {
        flow: "watched".into(),
        ..PublishFlowRequest::default()
    };
    guarded.admin.send(publish).await?;
    let start = StartFlowRequest {
        flow: "watched".into(),
        without_workers: true,
        ..StartFlowRequest::default()
    };
    guarded.admin.send(start).await?;
    let start = StartExecutionRequest {
        flow: "watched".into(),
        ..StartExecutionRequest::default()
    };
    // No worker serves the flow's component, so the execution does not end.
    let execution_id = guarded.admin.send(start).await?.execution_id;

    let token = guarded.limited("streams", Vec::new()).await?;
    let header: AsciiMetadataValue = format!("Bearer {token}").parse()?;
    let authorize = move |mut request: Request<()>| {
        let metadata = request.metadata_mut();
        metadata.insert("authorization", header.clone());
        Ok::<_, Status>(request)
    };
    let mut ends = Vec::new();
    for channel in guarded.channels()? {
        let hello = WorkRequest {
            hello: Some(Hello {
                worker: "w".into(),
                serves: vec![ComponentFunction {
                    component: "other".into(),
                    function: String::new(),
                }],
                ..Hello::default()
            }),
            ..WorkRequest::default()
        };
        let hello = tokio_stream::once(hello).chain(tokio_stream::pending());
        let mut workers = WorkerServiceClient::with_interceptor(channel.clone(), authorize.clone());
        let work = workers.work(hello).await?.into_inner();
        ends.push(tokio::spawn(end(work)));

        let mut executions =
            ExecutionServiceClient::with_interceptor(channel.clone(), authorize.clone());
        let starts = executions.start_executions(tokio_stream::pending()).await?;
        ends.push(tokio::spawn(end(starts.into_inner())));
        let watch = WatchExecutionRequest {
            execution_id: execution_id.clone(),
            ..WatchExecutionRequest::default()
        };
        let watch = executions.watch_execution(watch).await?.into_inner();
        ends.push(tokio::spawn(end(watch)));

        let mut journal = JournalServiceClient::with_interceptor(channel, authorize.clone());
        let read = ReadJournalRequest {
            follow: true,
            ..ReadJournalRequest::default()
        };
        let read = journal.read_journal(read).await?.into_inner();
        ends.push(tokio::spawn(end(read)));
    }
    guarded.delete("token", "streams").await?;
    let ended = join_all(ends);
    // The streams end at once. The limit is longer because the machine may be busy.
    let codes = tokio::time::timeout(Duration::from_secs(10), ended).await?;
    for code in codes {
        ensure!(
            code? == Code::Unauthenticated,
            "a stream ended for another reason"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_administrator_gets_a_new_token_on_any_node() -> Result<()> {
    let guarded = Guarded::start().await?;
    let service = ServiceAccount {
        grants: vec![Grant {
            role: "worker".into(),
            environments: Vec::new(),
        }],
        ..ServiceAccount::default()
    };
    guarded.apply("w", Spec::ServiceAccount(service)).await?;
    let token = TokenSpec {
        owner: Some(Owner::ServiceAccount("w".into())),
        ..TokenSpec::default()
    };
    let of_others = guarded.token("w", token).await?;
    let new = Guarded::create_admin(&guarded.cluster, 3, "ada").await?;
    let old = guarded.admin.send(WhoAmIRequest {}).await;
    ensure!(
        old.as_ref()
            .is_err_and(|error| error.kind == ErrorKind::NotSignedIn),
        "{old:?}"
    );
    for (token, principal) in [(&new, "user:ada"), (&of_others, "service:w")] {
        let client = Client::builder(guarded.cluster.endpoints()).token(Token::new(token)?);
        let caller = client.connect().await?.send(WhoAmIRequest {}).await?;
        ensure!(caller.principal == principal, "{caller:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_catalog_leader_rejects_tokens_for_now() -> Result<()> {
    let mut guarded = Guarded::start().await?;
    let token = guarded.limited("t", Vec::new()).await?;
    for id in [2, 3] {
        guarded.cluster.node_mut(id).kill()?;
    }
    let channel = guarded.channels()?.remove(0);
    // Any node could answer this request without the others.
    let heads = Call {
        path: "/tidemill.v1.JournalService/GetHeads",
        message: Vec::new(),
        permission: "logs.read",
    };
    let is_rejected = async || {
        let status = call(channel.clone(), &heads, Some(&token)).await.ok()?;
        (status.code() == Code::Unavailable).then_some(status)
    };
    let what = "the node rejects the token";
    let status = within(Duration::from_secs(30), what, is_rejected).await?;
    ensure!(status.get_details_retry_info().is_some(), "{status:?}");

    // Operators must see what is wrong, with a token that the node knows.
    let cli = guarded.cluster.cli();
    let mut show = cli.command(&["cluster", "status", "--output", "json"]);
    let shown = show.env("TIDEMILL_TOKEN", &token).output().await?;
    let shown: serde_json::Value = serde_json::from_slice(&shown.stdout)?;
    let members = shown["members"].as_array().context("no members")?;
    let reachable: Vec<_> = members.iter().map(|member| &member["reachable"]).collect();
    ensure!(reachable == [true, false, false], "{shown}");
    let mut verify = cli.command(&["journal", "verify", "--reachable-only", "--timeout=1s"]);
    let verified = verify.env("TIDEMILL_TOKEN", &token).output().await?;
    ensure!(!verified.status.success(), "{verified:?}");
    until("the log says what is wrong", async || {
        let log = guarded.cluster.node(1).log_text();
        let says = |text| log.contains(text);
        (says("node 2 is unreachable since") && says("has known no leader")).then_some(())
    })
    .await?;
    guarded.cluster.restart(2).await?;
    until("the node accepts the token again", async || {
        let status = call(channel.clone(), &heads, Some(&token)).await.ok()?;
        (status.code() == Code::Ok).then_some(())
    })
    .await
}
