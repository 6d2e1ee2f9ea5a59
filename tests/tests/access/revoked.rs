//! A token that has ended gets nothing more, also in calls that were already waiting.

use tidemill_sdk::api::{
    Agent, InviteMachineRequest, PollTasksRequest, PollTasksResponse, RecordEventRequest,
    WaitExecutionRequest,
};
use tidemill_tests::{journal::Chain, workspace};

use super::*;

/// How long calls may last after their token has ended. They end at once, but the machine may be busy.
const END_MAX: Duration = Duration::from_secs(10);
/// How long the calls want to wait.
const WAIT_MS: u32 = 50_000;
const WORKED: &str = "{name: worked, graph: {nodes: [{id: a, componentId: w, function: f}]}}";

fn polls(component: &str, lease_ms: u32, wait_ms: u32) -> Call {
    let poll = PollTasksRequest {
        hello: Some(Hello {
            worker: "w".into(),
            serves: vec![ComponentFunction {
                component: component.into(),
                function: String::new(),
            }],
            lease_ms,
            ..Hello::default()
        }),
        max_tasks: 10,
        wait_ms,
        ..PollTasksRequest::default()
    };
    of::<PollTasksRequest>(&poll)
}

fn of<M: tidemill_api::Method>(message: &M) -> Call {
    Call {
        path: M::PATH,
        message: message.encode_to_vec(),
        permission: M::PERMISSION,
    }
}

fn with_role(role: &str) -> Spec {
    let grants = vec![Grant {
        role: role.into(),
        environments: Vec::new(),
    }];
    Spec::User(User {
        grants,
        ..User::default()
    })
}

fn of_bob() -> TokenSpec {
    TokenSpec {
        owner: Some(Owner::User("bob".into())),
        ..TokenSpec::default()
    }
}

/// Sends calls in the background. Returns when the node has them.
async fn begin(
    channel: &Channel,
    token: &str,
    calls: Vec<Call>,
) -> Result<Vec<tokio::task::JoinHandle<Result<Status>>>> {
    let begun = calls.into_iter().map(|one| {
        let (channel, token) = (channel.clone(), token.to_owned());
        tokio::spawn(async move { call(channel, &one, Some(&token)).await })
    });
    let begun = begun.collect();
    // The node answers these after it has read the others, which use the same connection.
    for _ in 0..20 {
        call(channel.clone(), &of(&WhoAmIRequest {}), Some(token)).await?;
    }
    Ok(begun)
}

/// Polls as a worker with this token until it has received `count` tasks.
async fn receive(channel: &Channel, token: &str, count: usize) -> Result<Vec<String>> {
    let mut tasks = Vec::new();
    while tasks.len() < count {
        let poll = polls("w", 3_600_000, 5_000);
        let (bytes, status) = exchange(channel.clone(), &poll, Some(token)).await?;
        ensure!(status.code() == Code::Ok, "{status:?}");
        // The first five bytes are the head of the message.
        let answer = PollTasksResponse::decode(bytes.get(5..).context("no answer")?)?;
        tasks.extend(answer.tasks.into_iter().map(|task| task.id));
    }
    Ok(tasks)
}

/// Returns the requests that say how long their call may wait.
fn waiting_requests() -> Result<Vec<String>> {
    let mut found = Vec::new();
    for file in std::fs::read_dir(workspace::root().join("proto/tidemill/v1"))? {
        let text = std::fs::read_to_string(file?.path())?;
        let mut message = "";
        for line in text.lines() {
            if let Some(begun) = line.strip_prefix("message ") {
                message = begun.trim_end_matches(" {");
            }
            let is_wait = ["uint32 wait_ms =", "uint32 timeout_ms ="];
            if is_wait.iter().any(|field| line.contains(field)) {
                found.push(message.to_owned());
            }
        }
    }
    found.sort();
    Ok(found)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_wait_end_with_their_token() -> Result<()> {
    let tested = [
        "PollTasksRequest",
        "StartExecutionRequest",
        "WaitExecutionRequest",
    ];
    ensure!(waiting_requests()? == tested, "add the new method here");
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
    // No worker serves the flow's component, so its executions do not end.
    let start = StartExecutionRequest {
        flow: "watched".into(),
        ..StartExecutionRequest::default()
    };
    let execution_id = guarded.admin.send(start.clone()).await?.execution_id;
    let calls = || {
        let wait = |with_output| WaitExecutionRequest {
            execution_id: execution_id.clone(),
            timeout_ms: WAIT_MS,
            with_output,
            ..WaitExecutionRequest::default()
        };
        let start = StartExecutionRequest {
            wait_ms: WAIT_MS,
            with_output: true,
            ..start.clone()
        };
        let waits = [true, false].map(|with_output| of(&wait(with_output)));
        let others = [of(&start), polls("other", 0, WAIT_MS)];
        waits.into_iter().chain(others).collect::<Vec<_>>()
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
    let deleted = guarded.limited("deleted", Vec::new()).await?;
    let disabled = guarded.token("disabled", of_bob()).await?;
    let valid = guarded.limited("valid", Vec::new()).await?;
    let (mut ending, mut staying) = (Vec::new(), Vec::new());
    for channel in guarded.channels()? {
        ending.extend(begin(&channel, &deleted, calls()).await?);
        ending.extend(begin(&channel, &disabled, calls()).await?);
        staying.extend(begin(&channel, &valid, calls()).await?);
    }
    guarded.delete("token", "deleted").await?;
    guarded.apply("bob", admin(true)).await?;
    let mut codes = [Code::Unauthenticated; 4];
    // The start may have taken effect.
    codes[2] = Code::Unknown;
    let ended = tokio::time::timeout(END_MAX, join_all(ending)).await?;
    for (ended, code) in ended.into_iter().zip(codes.into_iter().cycle()) {
        let status = ended??;
        ensure!(status.code() == code, "{status:?}");
    }
    let are_waiting = staying.iter().all(|call| !call.is_finished());
    ensure!(are_waiting, "a call with a valid token has ended");
    staying.iter().for_each(tokio::task::JoinHandle::abort);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thief_of_a_worker_token_gets_and_keeps_no_task_after_its_end() -> Result<()> {
    let guarded = Guarded::start().await?;
    let service = ServiceAccount {
        grants: vec![Grant {
            role: "worker".into(),
            environments: Vec::new(),
        }],
        ..ServiceAccount::default()
    };
    guarded.apply("w", Spec::ServiceAccount(service)).await?;
    let of_w = || TokenSpec {
        owner: Some(Owner::ServiceAccount("w".into())),
        ..TokenSpec::default()
    };
    let stolen = guarded.token("stolen", of_w()).await?;
    let honest = guarded.token("honest", of_w()).await?;
    let channels = guarded.channels()?;
    // A flow starts only if a worker has served its component.
    call(channels[0].clone(), &polls("w", 0, 1), Some(&honest)).await?;
    guarded.admin.apply_and_start(WORKED).await?;
    let start = async |count| {
        for _ in 0..count {
            let start = StartExecutionRequest {
                flow: "worked".into(),
                ..StartExecutionRequest::default()
            };
            guarded.admin.send(start).await?;
        }
        anyhow::Ok(())
    };
    start(2).await?;
    let kept = receive(&channels[0], &honest, 2).await?;
    start(1).await?;
    let taken = receive(&channels[1], &stolen, 1).await?;
    let mut waiting = Vec::new();
    for channel in &channels {
        let polls = (0..5).map(|_| polls("w", 3_600_000, WAIT_MS)).collect();
        waiting.extend(begin(channel, &stolen, polls).await?);
    }
    guarded.delete("token", "stolen").await?;
    start(5).await?;
    for ended in tokio::time::timeout(END_MAX, join_all(waiting)).await? {
        let status = ended??;
        ensure!(status.code() == Code::Unauthenticated, "{status:?}");
    }
    // The honest worker gets the new steps at once, and that of the thief when a worker would have had time to return.
    let what = "new steps reach the honest worker";
    let new = tokio::time::timeout(END_MAX * 2, receive(&channels[2], &honest, 5));
    let mut received = new.await.context(what)??;
    let again = tokio::time::timeout(Duration::from_secs(90), receive(&channels[2], &honest, 1));
    received.extend(again.await.context("the thief keeps its step")??);
    // A task id is the id of the step and the number of the attempt.
    let step = |task: &String| task.rsplit_once('/').map(|(step, _)| step.to_owned());
    let steps: Vec<_> = received.iter().map(step).collect();
    ensure!(steps.contains(&step(&taken[0])), "{taken:?} {received:?}");
    let has_kept = kept.iter().all(|task| !steps.contains(&step(task)));
    ensure!(has_kept, "the honest worker has lost {kept:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_method_keeps_the_permissions_from_the_arrival_of_its_headers() -> Result<()> {
    let guarded = Guarded::start().await?;
    guarded.apply("bob", with_role("admin")).await?;
    let token = guarded.token("bob", of_bob()).await?;
    let channel = guarded.channels()?.remove(0);
    let (go, is_demoted) = tokio::sync::oneshot::channel::<()>();
    let is_demoted = is_demoted.shared();
    let all = calls();
    let held = all
        .iter()
        .map(|one| exchange_after(is_demoted.clone(), channel.clone(), one, Some(&token)));
    let demote = async {
        begin(&channel, &token, Vec::new()).await?;
        guarded.apply("bob", with_role("viewer")).await?;
        until("the node knows it", async || {
            let status = call(channel.clone(), &polls("w", 0, 1), Some(&token))
                .await
                .ok()?;
            (status.code() == Code::PermissionDenied).then_some(())
        })
        .await?;
        drop(go);
        Ok(())
    };
    let (answers, ()) = tokio::try_join!(try_join_all(held), demote)?;
    for (one, (_, status)) in all.iter().zip(answers) {
        let is_rejected =
            status.code() == Code::PermissionDenied || status.message().contains("have changed");
        ensure!(is_rejected, "{}: {status:?}", one.path);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_has_no_change_by_an_account_after_its_deletion() -> Result<()> {
    let guarded = Guarded::start().await?;
    guarded.apply("office", Agent::default().into()).await?;
    guarded.apply("bob", with_role("admin")).await?;
    let token = guarded.token("bob", of_bob()).await?;
    let changes = [
        of(&InviteMachineRequest {
            agent: "office".into(),
            request_id: String::new(),
        }),
        of(&RecordEventRequest {
            name: "tried".into(),
            service: "shop".into(),
            payload: "{}".into(),
            request_id: String::new(),
        }),
    ];
    let channels = guarded.channels()?;
    for change in &changes {
        let status = call(channels[0].clone(), change, Some(&token)).await?;
        ensure!(status.code() == Code::Ok, "{status:?}");
    }
    let repeat = async |channel: &Channel, change| {
        while call(channel.clone(), change, Some(&token)).await?.code() == Code::Ok {}
        anyhow::Ok(())
    };
    let pairs = channels.iter().cycle().zip(changes.iter().cycle());
    let repeating = pairs
        .take(24)
        .map(|(channel, change)| repeat(channel, change));
    tokio::try_join!(guarded.delete("user", "bob"), try_join_all(repeating))?;
    let records = Chain::read(&guarded.admin, 0).await?.records;
    let deleted = records.iter().position(|it| it.kind == "user.deleted");
    let later = &records[deleted.context("no deletion")?..];
    ensure!(later.iter().all(|it| it.actor != "user:bob"), "{later:?}");
    Ok(())
}
