//! Tests a cluster of three nodes: any node accepts any call, and nothing is lost when a leader stops.

use std::{collections::HashMap, net::SocketAddr, time::Duration};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use tidemill_node::config::ClusterStart;
use tidemill_proto::peer::v1::{
    self as peer, partition_work_service_client::PartitionWorkServiceClient,
};
use tidemill_proto::v1::{
    execution_service_client::ExecutionServiceClient, flow_service_client::FlowServiceClient,
    worker_service_client::WorkerServiceClient, *,
};
use tidemill_replica::Member;
use tidemill_server::{
    Config,
    boot::{Running, start},
};
use tidemill_test_servers::free_address;
use tidemill_types::{ExecutionId, NodeId, PartitionId, TaskId};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::mpsc,
    time::timeout,
};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::{Code, Response, Status, transport::Channel};

const WAIT: Duration = Duration::from_secs(60);
const PARTITIONS: u16 = 2;
const EXECUTIONS: usize = 60;

const FLOW: &str = "
name: two
graph:
  nodes:
    - {id: a, componentId: shop, function: get}
    - {id: b, componentId: shop, function: put}
  edges: [{source: a, target: b}]
";

async fn three(dirs: &[tempfile::TempDir]) -> Vec<Running> {
    let members: Vec<Member> = (1..)
        .take(dirs.len())
        .map(|id| Member {
            id: NodeId(id),
            peer: free_address().to_string(),
            voter: true,
            ..Member::default()
        })
        .collect();
    let free = SocketAddr::from(([127, 0, 0, 1], 0));
    let started = members.iter().zip(dirs).map(|(member, dir)| {
        start(Config {
            node_id: member.id,
            grpc: free,
            http: free,
            peer: member.peer.parse().expect("an address"),
            partitions: PARTITIONS,
            balances_leaders: false,
            cluster: ClusterStart::Bootstrap(members.clone()),
            ..Config::dev(dir.path().join("data"))
        })
    });
    // If one node fails, the others wait for it. Its error must not wait too.
    let nodes = timeout(WAIT, try_join_all(started)).await;
    let nodes = nodes.expect("in time").expect("starts");
    timeout(WAIT, join_all(nodes.iter().map(Running::ready)))
        .await
        .expect("ready in time");
    nodes
}

async fn channel(node: &Running) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{}", node.grpc)).expect("an address");
    endpoint.connect().await.expect("it listens")
}

/// Runs a worker that completes all tasks until its node stops. Returns the number of accepted completions per step.
async fn work(channel: Channel) -> HashMap<String, u32> {
    let (sender, receiver) = mpsc::channel(16);
    let hello = WorkRequest {
        hello: Some(Hello {
            worker: "test".into(),
            serves: vec![ComponentFunction {
                component: "shop".into(),
                function: String::new(),
            }],
            lease_ms: 2_000,
            ..Hello::default()
        }),
        credits: Some(8),
        ..WorkRequest::default()
    };
    sender.send(hello).await.expect("room");
    let mut client = WorkerServiceClient::new(channel);
    let answers = client.work(ReceiverStream::new(receiver)).await;
    let mut answers = answers.expect("accepted").into_inner();
    let mut accepted = HashMap::new();
    while let Some(Ok(answer)) = answers.next().await {
        let mut request = WorkRequest::default();
        for result in &answer.results {
            match result.status() {
                CompletionStatus::Accepted => {
                    let step = result.task_id.rsplit_once('/').expect("a task id").0;
                    *accepted.entry(step.to_owned()).or_default() += 1;
                }
                CompletionStatus::Retry => request.completions.push(success(&result.task_id)),
                CompletionStatus::Already | CompletionStatus::LeaseLost => {}
                CompletionStatus::Invalid | CompletionStatus::Unspecified => {
                    panic!("{result:?}")
                }
            }
        }
        let done = answer.tasks.iter().map(|task| success(&task.id));
        request.completions.extend(done);
        if !request.completions.is_empty() && sender.send(request).await.is_err() {
            break;
        }
    }
    accepted
}

fn success(task_id: &str) -> Completion {
    Completion {
        task_id: task_id.into(),
        outcome: Some(completion::Outcome::Success(Success {
            messages: vec![OutputMessage {
                message: Some(Message {
                    data: Bytes::from_static(b"1"),
                    ..Message::default()
                }),
                ..OutputMessage::default()
            }],
            ..Success::default()
        })),
        ..Completion::default()
    }
}

/// Repeats a request with the same request id until it succeeds, as every client must. On a busy machine, a leader can
/// be replaced at any time, and then nobody knows whether it has replicated the change.
async fn until_done<M: Clone, A, F>(request: M, send: impl Fn(M) -> F) -> A
where
    F: Future<Output = Result<Response<A>, Status>>,
{
    loop {
        match send(request.clone()).await {
            Ok(answer) => return answer.into_inner(),
            Err(status) => assert!(
                matches!(
                    status.code(),
                    Code::Unavailable | Code::Unknown | Code::ResourceExhausted
                ),
                "{status:?}"
            ),
        }
    }
}

/// Applies, publishes and starts a flow. Sends each call to another node, so at least two of them are not the catalog's
/// leader.
async fn activate(channels: &[Channel], name: &str, document: &str) -> Flow {
    let flows = |at: usize| FlowServiceClient::new(channels[at].clone());
    let apply = ApplyFlowRequest {
        document: document.into(),
        request_id: "apply".into(),
        ..ApplyFlowRequest::default()
    };
    until_done(apply, |request| async {
        flows(0).apply_flow(request).await
    })
    .await;
    let publish = PublishFlowRequest {
        flow: name.into(),
        request_id: "publish".into(),
        ..PublishFlowRequest::default()
    };
    until_done(publish, |request| async {
        flows(1).publish_flow(request).await
    })
    .await;
    let start = StartFlowRequest {
        flow: name.into(),
        request_id: "start".into(),
        ..StartFlowRequest::default()
    };
    let started = until_done(start, |request| async {
        flows(2).start_flow(request).await
    })
    .await;
    let flow = started.flow.expect("a flow");
    assert_eq!(flow.status(), FlowStatus::Active);
    flow
}

/// Starts an execution of the flow `two`.
async fn run(channel: Channel, request_id: String) -> String {
    let request = StartExecutionRequest {
        flow: "two".into(),
        request_id,
        ..StartExecutionRequest::default()
    };
    let started = until_done(request, |request| {
        let mut client = ExecutionServiceClient::new(channel.clone());
        async move { client.start_execution(request).await }
    });
    started.await.execution_id
}

async fn wait(channel: Channel, execution_id: String) -> ExecutionState {
    let mut client = ExecutionServiceClient::new(channel);
    loop {
        let request = WaitExecutionRequest {
            execution_id: execution_id.clone(),
            timeout_ms: 20_000,
            with_output: true,
            or_reply: false,
        };
        match client.wait_execution(request).await {
            Ok(answer) => {
                let answer = answer.into_inner();
                if answer.ended {
                    assert_eq!(answer.output.len(), 1);
                    return answer.execution.expect("an execution").state();
                }
            }
            Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn any_node_accepts_any_call_and_executions_continue_when_a_leader_stops() {
    let dirs: Vec<_> = (0..3)
        .map(|_| tempfile::tempdir().expect("a folder"))
        .collect();
    let mut nodes = three(&dirs).await;
    let channels = join_all(nodes.iter().map(channel)).await;
    let workers: Vec<_> = channels
        .iter()
        .map(|channel| tokio::spawn(work(channel.clone())))
        .collect();

    let home = activate(&channels, "two", FLOW).await.partition;
    for channel in &channels {
        let get = GetFlowRequest { flow: "two".into() };
        let got = until_done(get, |request| async {
            let mut flows = FlowServiceClient::new(channel.clone());
            flows.get_flow(request).await
        });
        let flow = got.await.flow.expect("a flow");
        assert_eq!(flow.status(), FlowStatus::Active);
    }

    // Start one execution through each node, and watch it through the next node.
    for at in 0..3 {
        let id = run(channels[at].clone(), format!("first-{at}")).await;
        let mut client = ExecutionServiceClient::new(channels[(at + 1) % 3].clone());
        let request = WatchExecutionRequest {
            execution_id: id,
            ..WatchExecutionRequest::default()
        };
        let watch = client.watch_execution(request).await.expect("watched");
        let mut watch = watch.into_inner();
        let mut last = None;
        while let Some(news) = timeout(WAIT, watch.next()).await.expect("in time") {
            last = news.expect("no error").execution;
        }
        let last = last.expect("news");
        assert_eq!(last.state(), ExecutionState::Succeeded);
        assert_eq!(last.steps, 2);
    }

    // Stop the leader of the home partition while executions run.
    let home = usize::try_from(home).expect("fits") - 1;
    let leader = nodes
        .iter()
        .position(|node| node.node.partitions[home].leadership().borrow().is_self)
        .expect("a leader");
    let others: Vec<Channel> = (0..3)
        .filter(|at| *at != leader)
        .map(|at| channels[at].clone())
        .collect();
    let running = others
        .iter()
        .cycle()
        .zip(0..EXECUTIONS)
        .map(|(channel, at)| {
            let (channel, request_id) = (channel.clone(), format!("second-{at}"));
            tokio::spawn(async move {
                let id = run(channel.clone(), request_id).await;
                (id.clone(), wait(channel, id).await)
            })
        });
    let running: Vec<_> = running.collect();
    let leaving = nodes.remove(leader);
    timeout(WAIT, leaving.drain())
        .await
        .expect("drained in time");
    let ended = timeout(WAIT, join_all(running)).await.expect("in time");
    let mut ids: Vec<String> = Vec::new();
    for one in ended {
        let (id, state) = one.expect("no panic");
        assert_eq!(state, ExecutionState::Succeeded, "{id}");
        ids.push(id);
    }
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), EXECUTIONS, "one execution for each request id");

    for node in nodes {
        node.drain().await;
    }
    let mut accepted: HashMap<String, u32> = HashMap::new();
    for worker in join_all(workers).await {
        for (step, times) in worker.expect("no panic") {
            *accepted.entry(step).or_default() += times;
        }
    }
    for (step, times) in accepted {
        assert_eq!(times, 1, "{step} took effect more than once");
    }
}

const HOOK: &str = "{name: hook, graph: {nodes: [{id: a, componentId: log, function: write}]}}";

/// Sends a `POST` request to the flow `hook`. Returns the status line and the rest of the response.
async fn post(node: &Running, request_id: &str) -> (String, String) {
    let mut stream = TcpStream::connect(node.http).await.expect("it listens");
    let request = format!(
        "POST /hook/hook HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/json\r\n\
         X-Request-Id: {request_id}\r\nContent-Length: 2\r\n\r\n{{}}"
    );
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("answered");
    let (status, rest) = answer.split_once("\r\n").expect("a status line");
    (status.to_owned(), rest.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn any_node_accepts_webhooks_as_soon_as_the_flow_is_active() {
    let dirs: Vec<_> = (0..3)
        .map(|_| tempfile::tempdir().expect("a folder"))
        .collect();
    let nodes = three(&dirs).await;
    let channels = join_all(nodes.iter().map(channel)).await;
    activate(&channels, "hook", HOOK).await;
    // Send requests to all three nodes immediately. Some nodes may not know yet that the flow is active.
    let first = nodes
        .iter()
        .zip(0..)
        .map(|(node, at)| async move { post(node, &format!("first-{at}")).await });
    for (status, rest) in timeout(WAIT, join_all(first)).await.expect("in time") {
        assert!(status.contains("200"), "{status} {rest}");
    }
    let same = nodes
        .iter()
        .cycle()
        .take(50)
        .map(|node| async move { post(node, "same").await });
    let answers = timeout(WAIT, join_all(same)).await.expect("in time");
    let bodies: Vec<&str> = answers
        .iter()
        .map(|(_, rest)| rest.split_once("\r\n\r\n").expect("a body").1)
        .collect();
    assert!(bodies[0].contains("exe_"), "{}", bodies[0]);
    assert!(bodies.iter().all(|body| *body == bodies[0]), "{bodies:?}");
    for node in nodes {
        node.drain().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_report_on_an_abandoned_stream_leaves_the_session_on_the_new_one() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().expect("a folder"));
    let nodes = three(&dirs).await;
    let partition = PartitionId(1);
    let leadership = |one: &Running| *one.node.replica.leadership(partition).borrow();
    let gateway = nodes.iter().find(|one| !leadership(one).is_self);
    let gateway = gateway.expect("a follower");
    let leader = leadership(gateway).leader.expect("a ready node knows it");
    let channel = gateway.node.replica.peer_channel(leader).expect("a member");
    let open = async || {
        let (requests, sent) = mpsc::channel(1);
        let mut client = PartitionWorkServiceClient::new(channel.clone());
        let answers = client.attach(ReceiverStream::new(sent)).await;
        (requests, answers.expect("a stream").into_inner())
    };
    let (abandoned, mut old_answers) = open().await;
    let (current, mut new_answers) = open().await;

    let report = peer::AttachRequest {
        partition: partition.0.into(),
        sessions: vec![peer::Session {
            id: 7,
            instance: 1,
            number: 1,
            serves: vec![ComponentFunction {
                component: "shop".into(),
                function: String::new(),
            }],
            ..peer::Session::default()
        }],
        ..peer::AttachRequest::default()
    };
    // The answer to a completion shows that the leader has read the report before it.
    let mut task = TaskId::default();
    task.step.execution = ExecutionId::new(0, partition, 1);
    let mut first = report.clone();
    first.completions.push(peer::SessionCompletion {
        completion: Some(Completion {
            task_id: task.to_string(),
            ..Completion::default()
        }),
        ..peer::SessionCompletion::default()
    });
    current.send(first).await.expect("open");
    let answer = timeout(WAIT, new_answers.message()).await.expect("in time");
    assert_eq!(answer.expect("open").expect("an answer").results.len(), 1);

    abandoned.send(report).await.expect("open");
    tokio::select! {
        old = timeout(WAIT, old_answers.message()) => {
            assert_eq!(old.expect("in time").expect("open").expect("an answer").superseded, [7]);
        }
        new = new_answers.message() => panic!("the current stream got {new:?}"),
    }
    join_all(nodes.into_iter().map(Running::drain)).await;
}
