//! Tests how the client finds the cluster, fails over, and retries mutations with their request ids.

use std::{collections::HashMap, time::Duration};

use futures::future::join_all;
use serde_json::json;
use tidemill_sdk::limits::{START_SHARED_BYTES_MAX, STARTS_UNDER_WAY_MAX};
use tidemill_sdk::{
    Client, ClientError, ErrorKind, Token,
    api::{
        AddMemberRequest, Execution, ExecutionState, GetExecutionRequest, Message,
        StartExecutionRequest, WatchExecutionRequest, WatchExecutionResponse,
    },
};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::mock::{Answer, Node, StreamsOfStarts, unreachable_endpoint};

async fn connect(endpoints: &[String]) -> Client {
    Client::builder(endpoints)
        .timeout(Duration::from_secs(5))
        .attempt_timeout(Duration::from_millis(300))
        .connect()
        .await
        .expect("connected")
}

async fn read(client: &Client) -> Result<(), ClientError> {
    let request = GetExecutionRequest::default();
    client.send(request).await.map(|_| ())
}

fn no_leader() -> Status {
    let details = ErrorDetails::with_error_info("TM0201", "tidemill", HashMap::new());
    Status::with_error_details(Code::Unavailable, "no leader", details)
}

#[tokio::test]
async fn unavailable_is_a_refusal_only_if_a_node_says_it() {
    let node = Node::start();
    let client = Client::builder([node.endpoint()]).retry(false);
    let client = client.connect().await.expect("connected");
    let older = Status::unavailable("the node is starting; nothing has happened");
    for (status, kind) in [
        (no_leader(), ErrorKind::Unavailable),
        (older, ErrorKind::Unavailable),
        (Status::unavailable("upstream reset"), ErrorKind::Unknown),
    ] {
        node.answer([status.clone(), status].map(Answer::Status));
        let started = client.start_execution(start_of(1)).await;
        assert_eq!(started.expect_err("it fails").kind, kind);
        let error = read(&client).await.expect_err("it fails");
        assert_eq!(error.kind, ErrorKind::Unavailable);
    }
}

#[tokio::test]
async fn mutation_is_retried_with_the_same_request_id() {
    let node = Node::start();
    node.answer([
        Answer::Status(no_leader()),
        Answer::Status(Status::unknown("the leader changed")),
        Answer::Hang,
    ]);
    let client = connect(&[node.endpoint()]).await;
    let started = client.start("flow", &json!({})).await.expect("started");
    let calls = node.calls();
    assert_eq!(calls.len(), 4);
    assert!(calls[0].starts_with("req_"), "{calls:?}");
    assert!(
        calls.iter().all(|id| *id == started.request_id),
        "{calls:?}"
    );
}

#[tokio::test]
async fn callers_request_id_is_kept_and_generated_ids_differ() {
    let node = Node::start();
    let client = connect(&[node.endpoint()]).await;
    let request = StartExecutionRequest {
        request_id: "mine".to_owned(),
        ..StartExecutionRequest::default()
    };
    client.start_execution(request).await.expect("started");
    client.start("flow", &json!({})).await.expect("started");
    client.start("flow", &json!({})).await.expect("started");
    let calls = node.calls();
    assert_eq!(calls[0], "mine");
    assert_ne!(calls[1], calls[2]);
}

#[tokio::test]
async fn lost_response_is_an_unknown_outcome_with_its_request_id() {
    let node = Node::start();
    node.answer([Answer::Hang]);
    let client = Client::builder([node.endpoint()])
        .timeout(Duration::from_millis(900))
        .attempt_timeout(Duration::from_millis(200))
        .connect()
        .await
        .expect("connected");
    node.answer((0..100).map(|_| Answer::Status(no_leader())));
    let error = client
        .start("flow", &json!({}))
        .await
        .expect_err("an unknown outcome");
    assert_eq!(error.kind, ErrorKind::Unknown);
    assert_eq!(error.request_id, node.calls()[0]);
}

#[tokio::test]
async fn failed_wait_after_a_start_is_no_refusal() {
    // The node rejects each `WaitExecution`, because it lacks that method.
    let node = Node::start();
    let client = connect(&[node.endpoint()]).await;
    let ran = client.run(start_of(1), Duration::from_secs(5)).await;
    let error = ran.expect_err("the wait fails");
    assert_eq!(error.kind, ErrorKind::Unknown);
    assert_eq!(error.request_id, node.calls()[0]);
    assert!(error.message.starts_with("exe_1 has started"), "{error}");
}

#[tokio::test]
async fn client_accepts_the_longest_duration_as_a_timeout() {
    let node = Node::start();
    let client = Client::builder([node.endpoint()])
        .timeout(Duration::MAX)
        .attempt_timeout(Duration::MAX);
    let client = client.connect().await.expect("connected");
    let ran = client.run(start_of(1), Duration::MAX).await;
    let error = ran.expect_err("the node lacks `WaitExecution`");
    assert_eq!(error.code, "UNIMPLEMENTED");
}

#[tokio::test]
async fn permanent_rejections_are_not_retried() {
    let node = Node::start();
    let client = connect(&[node.endpoint()]).await;
    for (status, kind) in [
        (Status::not_found("x"), ErrorKind::NotFound),
        (Status::failed_precondition("x"), ErrorKind::Rejected),
        (Status::unauthenticated("x"), ErrorKind::NotSignedIn),
        (Status::permission_denied("x"), ErrorKind::NotAllowed),
        (
            Status::invalid_argument("x"),
            ErrorKind::Invalid { problems: vec![] },
        ),
        (Status::internal("x"), ErrorKind::Broken),
        (
            Status::resource_exhausted("x"),
            ErrorKind::Overloaded { retry_after: None },
        ),
    ] {
        let before = node.calls().len();
        node.answer([Answer::Status(status)]);
        let error = read(&client).await.expect_err("rejected");
        assert_eq!(error.kind, kind);
        assert_eq!(error.message, "x");
        assert_eq!(node.calls().len(), before + 1);
    }
}

#[tokio::test]
async fn refused_caller_does_not_learn_whether_an_earlier_attempt_succeeded() {
    let node = Node::start();
    let client = connect(&[node.endpoint()]).await;
    for refusal in [
        Status::unauthenticated("the token has expired"),
        Status::permission_denied("executions.start is missing"),
        Status::not_found("there is no such flow"),
        Status::unimplemented("the proxy has no route"),
        Status::resource_exhausted("the proxy has a limit"),
    ] {
        let message = refusal.message().to_owned();
        node.answer([Answer::Hang, Answer::Status(refusal)]);
        let start = client.start("flow", &json!({})).await;
        let error = start.expect_err("an unknown outcome");
        assert_eq!(error.kind, ErrorKind::Unknown);
        assert!(error.message.ends_with(&message), "{error}");
    }
}

#[tokio::test]
async fn token_file_is_read_again_once_when_the_token_is_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("token");
    std::fs::write(&file, "old").expect("written");
    let node = Node::start();
    "old".clone_into(&mut node.token.lock().unwrap());
    let token = Token::from_file(&file).expect("a token");
    let client = Client::builder([node.endpoint()]).token(token);
    let client = client.connect().await.expect("connected");
    read(&client).await.expect("signed in");
    client.start("flow", &json!({})).await.expect("signed in");

    "new".clone_into(&mut node.token.lock().unwrap());
    let error = read(&client).await.expect_err("the file has the old token");
    assert_eq!(error.kind, ErrorKind::NotSignedIn);
    std::fs::write(&file, "new").expect("written");
    read(&client).await.expect("signed in with the new token");
    let mut watch = client.watch_execution(WatchExecutionRequest::default());
    let error = watch.next().await.expect_err("no such execution");
    assert_eq!(
        error.kind,
        ErrorKind::NotFound,
        "streams have the token too"
    );
}

#[tokio::test]
async fn overloaded_call_is_retried_after_the_servers_delay() {
    let node = Node::start();
    let client = connect(&[node.endpoint()]).await;
    let details = ErrorDetails::with_retry_info(Some(Duration::from_millis(150)));
    let status = Status::with_error_details(Code::ResourceExhausted, "busy", details);
    node.answer([Answer::Status(status)]);
    let begun = std::time::Instant::now();
    read(&client).await.expect("accepted on the second attempt");
    assert!(begun.elapsed() >= Duration::from_millis(150));
    assert_eq!(node.calls().len(), 2);
}

#[tokio::test]
async fn client_behind_a_tunnel_does_not_use_the_loopback_addresses_of_members() {
    let (tunnel, other) = (Node::start(), Node::start());
    tunnel.state().members = vec![other.endpoint()];
    let client = Client::builder([tunnel.endpoint()]).timeout(Duration::from_secs(2));
    let client = client.connect().await.expect("connected");
    drop(tunnel);
    assert!(client.start("flow", &json!({})).await.is_err());
    assert!(other.calls().is_empty());
}

#[tokio::test]
async fn client_fails_over_to_a_node_that_it_discovered() {
    let (first, second) = (Node::start(), Node::start());
    let members = vec![first.endpoint(), second.server.address.to_string()];
    first.state().members.clone_from(&members);
    second.state().members.clone_from(&members);
    // The client starts with one dead and one live node, and discovers the second live one from the first.
    let client = connect(&[unreachable_endpoint(), first.endpoint()]).await;
    read(&client).await.expect("the first node responds");
    assert_eq!(first.calls().len(), 1);
    drop(first);
    client
        .start("flow", &json!({}))
        .await
        .expect("the second node responds");
    assert_eq!(second.calls().len(), 1);
}

#[tokio::test]
async fn call_is_retried_on_another_node_when_its_node_dies() {
    let (first, second) = (Node::start(), Node::start());
    first.answer([Answer::Hang]);
    let client = Client::builder([first.endpoint(), second.endpoint()])
        .discover(false)
        .connect()
        .await
        .expect("connected");
    let call = tokio::spawn(async move { client.start("flow", &json!({})).await });
    while first.calls().is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let before = first.calls();
    drop(first);
    call.await.unwrap().expect("the second node responds");
    assert_eq!(second.calls(), before, "the same request id");
}

#[tokio::test]
async fn mutation_without_request_id_is_not_retried_when_its_outcome_is_unknown() {
    let node = Node::start();
    let client = connect(&[node.endpoint()]).await;
    node.answer([
        Answer::Status(no_leader()),
        Answer::Status(Status::unknown("the leader changed")),
    ]);
    let error = client
        .send(AddMemberRequest::default())
        .await
        .expect_err("an unknown outcome");
    assert_eq!(error.kind, ErrorKind::Unknown);
    assert_eq!(
        node.calls().len(),
        2,
        "retried after UNAVAILABLE, but not after UNKNOWN"
    );
}

#[tokio::test]
async fn client_reports_an_unreachable_cluster() {
    let (a, b) = (unreachable_endpoint(), unreachable_endpoint());
    let error = Client::connect([&a, &b]).await.expect_err("no server");
    assert_eq!(error.kind, ErrorKind::Unreachable);
    assert!(error.message.contains("refused"), "{}", error.message);

    let node = Node::start();
    let client = Client::builder([node.endpoint()])
        .timeout(Duration::from_millis(500))
        .connect()
        .await
        .expect("connected");
    drop(node);
    let error = client
        .start("flow", &json!({}))
        .await
        .expect_err("the server is gone");
    assert!(
        matches!(error.kind, ErrorKind::Unreachable | ErrorKind::Unknown),
        "{error:?}"
    );
    let error = read(&client).await.expect_err("the server is gone");
    assert_eq!(error.kind, ErrorKind::Unreachable);
}

#[tokio::test]
async fn nodes_that_are_down_do_not_hide_the_error_of_a_node_that_answers() {
    let node = Node::start();
    node.answer((0..5_000).map(|_| Answer::Status(no_leader())));
    let endpoints = [
        node.endpoint(),
        unreachable_endpoint(),
        unreachable_endpoint(),
    ];
    // The last attempt before the deadline can go to any node, so one call would prove little.
    let calls = (0..16).map(|_| async {
        let client = Client::builder(&endpoints)
            .timeout(Duration::from_secs(1))
            .discover(false);
        let client = client.connect().await.expect("connected");
        read(&client).await.expect_err("no leader")
    });
    for error in join_all(calls).await {
        assert_eq!(error.kind, ErrorKind::Unavailable, "{error}");
        assert!(error.message.contains("no leader"), "{error}");
    }
}

#[tokio::test]
async fn watch_continues_after_a_lost_connection_until_the_execution_ends() {
    let node = Node::start();
    let client = connect(&[node.endpoint()]).await;
    let at = |revision, state: ExecutionState| WatchExecutionResponse {
        execution: Some(Execution {
            revision,
            state: state as i32,
            ..Execution::default()
        }),
        steps: vec![],
        known_revision: revision,
    };
    node.state().watches.extend([
        vec![
            Ok(at(1, ExecutionState::Running)),
            Err(Status::unavailable("no leader")),
        ],
        vec![
            Ok(at(2, ExecutionState::Running)),
            Ok(WatchExecutionResponse {
                known_revision: 2,
                ..at(3, ExecutionState::Succeeded)
            }),
            Ok(at(3, ExecutionState::Succeeded)),
        ],
    ]);
    let mut watch = client.watch_execution(WatchExecutionRequest::default());
    let mut revisions = Vec::new();
    while let Some(change) = watch.next().await.expect("the watch continues") {
        revisions.push(change.execution.expect("an execution").revision);
    }
    assert_eq!(revisions, [1, 2, 3, 3]);

    let mut unknown = client.watch_execution(WatchExecutionRequest::default());
    let error = unknown
        .next()
        .await
        .expect_err("the execution does not exist");
    assert_eq!(error.kind, ErrorKind::NotFound);
}

/// Returns the error of a watch whose streams break after some silence. After the last one, the execution is not found.
async fn error_of_broken_watch(streams: usize, silence: Duration) -> ErrorKind {
    let node = Node::start();
    let limit = Duration::from_secs(1);
    let client = Client::builder([node.endpoint()])
        .timeout(limit)
        .attempt_timeout(limit);
    let client = client.connect().await.expect("connected");
    let broken = vec![Err(Status::unavailable("the node stops"))];
    node.state().watches = vec![broken; streams].into();
    node.state().watch_silence = silence;
    let mut watch = client.watch_execution(WatchExecutionRequest::default());
    watch
        .next()
        .await
        .expect_err("no stream has a message")
        .kind
}

#[tokio::test]
async fn quiet_stream_survives_restarts_that_are_further_apart_than_its_timeout() {
    let error = error_of_broken_watch(2, Duration::from_secs(2)).await;
    assert_eq!(error, ErrorKind::NotFound);
}

#[tokio::test]
async fn stream_that_always_breaks_at_once_is_given_up() {
    let error = error_of_broken_watch(1_000, Duration::ZERO).await;
    assert_ne!(error, ErrorKind::NotFound);
}

fn start_of(bytes: usize) -> StartExecutionRequest {
    StartExecutionRequest {
        message: Some(Message {
            data: vec![b'1'; bytes].into(),
            ..Message::default()
        }),
        ..StartExecutionRequest::default()
    }
}

#[tokio::test]
async fn concurrent_starts_share_messages() {
    let node = Node::start();
    let client = connect(&[node.endpoint()]).await;
    let starts = (0..100).map(|_| client.start_execution(start_of(1)));
    for started in join_all(starts).await {
        started.expect("started");
    }
    assert_eq!(node.calls().len(), 100);
    let messages = node.state().starts.clone();
    assert_eq!(messages.iter().sum::<usize>(), 100, "{messages:?}");
    assert!(messages.len() < 100, "{messages:?}");
}

#[tokio::test]
async fn large_start_is_a_separate_call() {
    let node = Node::start();
    let client = connect(&[node.endpoint()]).await;
    let large = start_of(START_SHARED_BYTES_MAX);
    client.start_execution(large).await.expect("started");
    assert_eq!(node.state().starts, [0]);
}

#[tokio::test]
async fn start_is_a_separate_call_when_the_stream_is_full() {
    let node = Node::start();
    node.answer((0..STARTS_UNDER_WAY_MAX).map(|_| Answer::Hang));
    let client = connect(&[node.endpoint()]).await;
    let hanging: Vec<_> = (0..STARTS_UNDER_WAY_MAX)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.start_execution(start_of(1)).await })
        })
        .collect();
    while node.calls().len() < STARTS_UNDER_WAY_MAX {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    client.start_execution(start_of(1)).await.expect("started");
    assert_eq!(node.state().starts.last(), Some(&0));
    hanging.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test]
async fn older_node_gets_separate_calls() {
    let node = Node::start();
    node.state().streams_of_starts = StreamsOfStarts::Unknown;
    let client = connect(&[node.endpoint()]).await;
    client.start_execution(start_of(1)).await.expect("started");
    client.start_execution(start_of(1)).await.expect("started");
    assert_eq!(node.state().starts, [0, 0]);
}

#[tokio::test]
async fn start_on_an_ended_stream_is_retried_or_its_outcome_is_unknown() {
    let node = Node::start();
    let ended = Client::builder([node.endpoint()]).retry(false);
    let ended = ended.connect().await.expect("connected");
    node.state().streams_of_starts = StreamsOfStarts::Ended;
    let error = ended
        .start_execution(start_of(1))
        .await
        .expect_err("an unknown outcome");
    assert_eq!(error.kind, ErrorKind::Unknown, "{error}");
    assert!(error.message.contains("ended the stream"), "{error}");

    let client = connect(&[node.endpoint()]).await;
    let start = tokio::spawn(async move { client.start_execution(start_of(1)).await });
    while node.state().starts.len() < 2 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    node.state().streams_of_starts = StreamsOfStarts::Answered;
    start.await.unwrap().expect("started at last");
    assert_eq!(node.calls().len(), 1, "the ended stream performed no start");

    node.state().streams_of_starts = StreamsOfStarts::NotSignedIn;
    let client = Client::builder([node.endpoint()]).retry(false);
    let client = client.connect().await.expect("connected");
    let start = client.start_execution(start_of(1)).await;
    let error = start.expect_err("an unknown outcome");
    assert_eq!(error.kind, ErrorKind::Unknown, "{error}");
}
