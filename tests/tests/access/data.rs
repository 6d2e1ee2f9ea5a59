//! Callers without `executions.data` must not read what executions process, in any field of any answer. They must not read
//! request ids either: with its id, anybody could repeat a webhook request and get the answer.

use serde_json::json;
use tidemill_sdk::{
    Outcome, TaskContext, TaskError, Worker,
    api::{
        AnswerStepRequest, BackfillScheduleRequest, Connection, GetExecutionRequest,
        GetHeadsRequest, ListCheckpointsRequest, ListExecutionsRequest, Message,
        RedriveExecutionRequest, SendSignalRequest, StepRepair, WaitExecutionRequest,
    },
};
use tidemill_tests::{Api, Chain, Reaction};
use tidemill_types::{ExecutionId, StepId, TaskId, Timestamp};

use super::{
    approvals::waiting_step,
    tenants::{NAMELESS, answer, calling, naming},
    *,
};

/// Stands for data of customers, and for request ids.
const CANARY: &str = "canary-4711";
/// The first node succeeds, and the second one fails twice.
const FAILING: &str = "{name: failing, graph: {
    nodes: [{id: good, componentId: w, function: good},
            {id: bad, componentId: w, function: bad, retry: {maxAttempts: 2, initialDelay: 1ms}}],
    edges: [{source: good, target: bad}]}}";
/// The node runs until its worker stops.
const RUNNING: &str =
    "{name: running, graph: {nodes: [{id: slow, componentId: w, function: slow}]}}";

const SCHEDULED: &str = "{name: scheduled, trigger: {schedule: {every: 1h}}, graph: {
    nodes: [{id: a, componentId: log, function: write}]}}";
/// Puts data into a label, a concurrency key, a request, an approval and a signal.
const WAITING: &str = "{name: waiting, label: '{% customer %}', concurrency: {key: '{% customer %}'}, graph: {
    nodes: [{id: ask, componentId: http, function: request, connection: chat, waitFor: {form: {customer: string}},
             fields: {method: POST, idempotent: true, path: '/to/{% customer %}', headers: {x-customer: '{% customer %}'},
                      body: {customer: '{% customer %}', url: '{% $callbackUrl %}'}}},
            {id: paid, componentId: wait, function: message, waitFor: {signal: paid, key: '{% customer %}'}}],
    edges: [{source: ask, target: paid}]}}";

fn speak(task: &TaskContext) {
    task.log(CANARY);
    task.progress(CANARY);
}

/// Returns a worker that repeats the data of its tasks wherever it can.
fn worker(endpoints: Vec<String>, token: Token) -> tidemill_sdk::WorkerBuilder {
    Worker::builder(endpoints)
        .token(token)
        .name("tester")
        .function("w", "good", async |task: TaskContext| {
            speak(&task);
            Ok(Outcome::message(task.message()).set_state(&json!({ "last": CANARY })))
        })
        .function("w", "bad", async |task: TaskContext| {
            speak(&task);
            let error = TaskError::retryable("BROKEN", format!("no customer {CANARY}"));
            Err::<Outcome, _>(error.with_details(json!({ "customer": CANARY })))
        })
        .function("w", "slow", async |task: TaskContext| {
            task.step(CANARY, |_| async { Ok(CANARY.to_owned()) })
                .await?;
            speak(&task);
            task.lease_lost().await;
            Ok(Outcome::none())
        })
}

async fn start(client: &Client, flow: &str) -> Result<String> {
    let message = Message {
        data: json!({ "customer": CANARY }).to_string().into(),
        headers: [("x-customer".to_owned(), CANARY.to_owned())].into(),
        ..Message::default()
    };
    let start = StartExecutionRequest {
        flow: flow.into(),
        message: Some(message),
        request_id: format!("{CANARY}-{flow}"),
        ..StartExecutionRequest::default()
    };
    Ok(client.send(start).await?.execution_id)
}

/// Returns three executions of [`WAITING`]: one has ended, one waits for its signal, and one for its turn.
async fn start_waiting(admin: &Client) -> Result<Vec<String>> {
    let customer = json!({ "customer": CANARY });
    let mut executions = Vec::new();
    for _ in 0..3 {
        executions.push(admin.start("waiting", &customer).await?.execution_id);
    }
    // The flow keeps the signal until the first execution takes it.
    let signal = SendSignalRequest {
        flow: "waiting".into(),
        name: "paid".into(),
        key: CANARY.into(),
        data: customer.to_string().into(),
        request_id: format!("{CANARY}-signal"),
        ..SendSignalRequest::default()
    };
    admin.send(signal).await?;
    for execution in &executions[..2] {
        let sent = waiting_step(admin, execution, 0).await?.request;
        ensure!(format!("{sent:?}").contains(CANARY), "{sent:?}");
        let approval = AnswerStepRequest {
            execution_id: execution.clone(),
            step: Some(0),
            data: customer.to_string().into(),
            request_id: format!("{CANARY}-{execution}"),
            ..AnswerStepRequest::default()
        };
        admin.send(approval).await?;
    }
    waiting_step(admin, &executions[1], 1).await?;
    Ok(executions)
}

/// Returns calls that read these executions, and that end although the executions may run.
fn reading(executions: &[String]) -> Result<Vec<Call>> {
    let mut calls = Vec::new();
    for id in executions {
        let step = StepId {
            execution: id.parse()?,
            step: 0,
        };
        let task = TaskId { step, attempt: 1 }.to_string();
        calls.extend([
            calling::<GetExecutionRequest>(json!({ "executionId": id })),
            calling::<ListStepsRequest>(json!({ "executionId": id })),
            calling::<AnswerStepRequest>(json!({ "executionId": id, "step": 0, "onlyShow": true })),
            calling::<ListCheckpointsRequest>(json!({ "taskId": task })),
        ]);
    }
    Ok(calls)
}

/// Returns calls of the methods that [`naming`] leaves out, except `LogOut`: later calls need the token.
fn nameless() -> impl Iterator<Item = Call> {
    calls().into_iter().filter(|one| {
        let method = one.path.rsplit('/').next().unwrap_or_default();
        NAMELESS.contains(&method) && method != "LogOut"
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn viewer_reads_no_data_in_any_answer() -> Result<()> {
    let guarded = Guarded::start().await?;
    let token = Token::new(&guarded.limited("worker", Vec::new()).await?)?;
    let worker = worker(guarded.cluster.endpoints(), token);
    let (stop_worker, stopped) = tokio::sync::oneshot::channel::<()>();
    let worker = tokio::spawn(worker.run_until(async { drop(stopped.await) }));
    let chat = Api::start(|_, _| Reaction::ok(json!({ "customer": CANARY }))).await?;
    let connection = Connection {
        base_url: chat.url.clone(),
        networks: vec!["127.0.0.0/8".into()],
        ..Connection::default()
    };
    guarded.apply("chat", connection.into()).await?;
    let mut names = ["failing", "running", "scheduled", "waiting"]
        .map(str::to_owned)
        .to_vec();
    for document in [FAILING, RUNNING, SCHEDULED, WAITING] {
        let flow = guarded.admin.apply_and_start(document).await?;
        names.push(flow.id);
    }
    let failed = start(&guarded.admin, "failing").await?;
    let wait = WaitExecutionRequest {
        execution_id: failed.clone(),
        ..WaitExecutionRequest::default()
    };
    ensure!(guarded.admin.send(wait).await?.ended);
    let running = start(&guarded.admin, "running").await?;
    let now = clock::now();
    let earlier = Timestamp::from_millis(now.as_millis() - 7_200_000);
    let backfill = BackfillScheduleRequest {
        flow: "scheduled".into(),
        from: Some(convert::timestamp(earlier)),
        to: Some(convert::timestamp(now)),
        request_id: CANARY.into(),
        ..BackfillScheduleRequest::default()
    };
    guarded.admin.send(backfill).await?;
    let steps = |execution: &str| ListStepsRequest {
        execution_id: execution.to_owned(),
        ..ListStepsRequest::default()
    };
    until("the running step reports its progress", async || {
        let listed = guarded.admin.send(steps(&running)).await.ok()?;
        (listed.steps.first()?.progress == CANARY).then_some(())
    })
    .await?;
    // With the permission, the same answer has the texts.
    let listed = guarded.admin.send(steps(&failed)).await?;
    let shown = format!("{listed:?}");
    ensure!(shown.matches(CANARY).count() >= 3, "{shown}");
    let listed = guarded.admin.send(ListExecutionsRequest::default()).await?;
    let shown = format!("{listed:?}");
    ensure!(shown.contains(&format!("{CANARY}-failing")), "{shown}");

    let bob = guarded.user("bob", "viewer").await?;
    let auditor = guarded.user("eve", "auditor").await?;
    let channels = guarded.channels()?;
    let of = |path, message| Call {
        path,
        message,
        permission: "",
    };
    let mut executions = start_waiting(&guarded.admin).await?;
    names.extend([failed.clone(), executions[0].clone()]);
    executions.extend([failed, running.clone()]);
    let mut calls = reading(&executions)?;
    calls.extend(nameless());
    calls.extend(names.iter().flat_map(|name| naming(name)));
    let replied = WaitExecutionRequest {
        execution_id: running.clone(),
        timeout_ms: 1,
        or_reply: true,
        ..WaitExecutionRequest::default()
    };
    calls.push(of(WaitExecutionRequest::PATH, replied.encode_to_vec()));
    for (at, one) in calls.iter().enumerate() {
        for token in [&bob, &auditor] {
            let shown = answer(&channels[at % channels.len()], one, token).await?;
            ensure!(!shown.contains(CANARY), "{}: {shown}", one.path);
        }
    }
    let reader = Client::builder(guarded.cluster.endpoints()).token(Token::new(&auditor)?);
    let reader = reader.connect().await?;
    let mut hashes = 0;
    for head in reader.send(GetHeadsRequest::default()).await?.heads {
        for record in Chain::read(&reader, head.partition).await?.records {
            let shown = format!("{record:?}");
            ensure!(!shown.contains(CANARY), "the journal has {shown}");
            hashes += usize::from(record.request_id.starts_with("sha256:"));
        }
    }
    ensure!(hashes > 3, "the journal has {hashes} hashes of request ids");
    let authorization = format!("Bearer {bob}");
    let headers = [("authorization", &*authorization)];
    for name in &names {
        for (line, _) in ROUTES.iter().filter(|(line, _)| line.starts_with("GET")) {
            let line = line.replace("/x", &format!("/{name}"));
            let answer = http::send(&guarded.cluster.nodes[0].http, &line, &headers, b"").await?;
            let body = String::from_utf8_lossy(&answer.body);
            ensure!(!body.contains(CANARY), "{line}: {body}");
        }
    }
    // The stream of a running execution does not end, so only its first message counts.
    let client = Client::builder(guarded.cluster.endpoints()).token(Token::new(&bob)?);
    let client = client.connect().await?;
    let mut watched = client.watch_execution(WatchExecutionRequest {
        execution_id: running,
        ..WatchExecutionRequest::default()
    });
    let first = watched.next().await?.context("a message")?;
    ensure!(first.steps.len() == 1, "{first:?}");
    ensure!(!format!("{first:?}").contains(CANARY), "{first:?}");
    let _ = stop_worker.send(());
    worker.await??;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repairs_and_first_messages_need_the_permission_for_data() -> Result<()> {
    let guarded = Guarded::start().await?;
    let permissions = vec!["executions.read", "executions.control"];
    let token = guarded.limited("operator", permissions).await?;
    let get = GetExecutionRequest {
        with_message: true,
        ..GetExecutionRequest::default()
    };
    let redrive = RedriveExecutionRequest {
        repair: Some(StepRepair::default()),
        ..RedriveExecutionRequest::default()
    };
    let channel = guarded.channels()?.remove(0);
    for (path, message) in [
        (GetExecutionRequest::PATH, get.encode_to_vec()),
        (RedriveExecutionRequest::PATH, redrive.encode_to_vec()),
    ] {
        let permission = "executions.data";
        let one = Call {
            path,
            message,
            permission,
        };
        let status = call(channel.clone(), &one, Some(&token)).await?;
        let names_it = status.message().contains(permission);
        ensure!(
            status.code() == Code::PermissionDenied && names_it,
            "{status:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auditor_exports_and_verifies_the_journal() -> Result<()> {
    let guarded = Guarded::start().await?;
    let auditor = guarded.user("eve", "auditor").await?;
    let cli = guarded.cluster.cli();
    let run = async |args: &[&str]| {
        let output = cli
            .command(args)
            .env("TIDEMILL_TOKEN", &auditor)
            .output()
            .await?;
        let said = String::from_utf8(output.stderr)?;
        ensure!(output.status.success(), "{args:?}: {said}");
        Ok(said)
    };
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("journal.jsonl").display().to_string();
    run(&["journal", "export", "--out", &file]).await?;
    run(&["journal", "verify", &file]).await?;
    let said = run(&["journal", "verify"]).await?;
    ensure!(said.contains("only node "), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_reader_of_data_gets_the_secret_that_proves_a_message() -> Result<()> {
    let guarded = Guarded::start().await?;
    let document = "{name: pay, graph: {nodes: [{id: a, componentId: log, function: write}]}}";
    guarded.admin.apply_and_start(document).await?;
    // The length of this message needs two bytes.
    let data = json!({ "customer": CANARY.repeat(20) });
    let id = guarded.admin.start("pay", &data).await?.execution_id;
    let cli = guarded.cluster.cli();
    let secret_for = async |token: &str| {
        let output = cli
            .command(&["execution", "get", &id, "--output", "json"])
            .env("TIDEMILL_TOKEN", token)
            .output()
            .await?;
        ensure!(output.status.success(), "{output:?}");
        let shown: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        Ok(shown["journal_secret"].as_str().map(str::to_owned))
    };
    let viewer = guarded.user("bob", "viewer").await?;
    ensure!(secret_for(&viewer).await?.is_none());
    let permissions = vec!["executions.read", "executions.data"];
    let reader = guarded.limited("reader", permissions).await?;
    let secret = secret_for(&reader).await?.context("no secret")?;

    let page = include_str!("../../../docs/journal.md");
    let program = page.split("```python\n").nth(2).context("no program")?;
    let program = program.split_once("```").context("no end")?.0;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), data.to_string())?;
    let output = std::process::Command::new("python3")
        .args(["-c", program, &secret])
        .arg(file.path())
        .output()?;
    let partition = id.parse::<ExecutionId>()?.partition().0.into();
    let record = until("the journal has the start", async || {
        let chain = Chain::read(&guarded.admin, partition).await.ok()?;
        let mut records = chain.records.into_iter();
        records.find(|record| record.kind == "execution.started")
    })
    .await?;
    let hash = data_encoding::HEXLOWER.encode(&record.payload_hash);
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(printed.trim() == hash, "{hash}: {output:?}");
    Ok(())
}
