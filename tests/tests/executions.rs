//! Lists, counts and redrives the executions of all flows on three nodes. Plays drafts, replaces active versions, and
//! shows which components no worker serves.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use serde_json::json;
use tidemill_sdk::{
    Client, ErrorKind, Outcome, Pages, TaskContext, Worker,
    api::{
        Execution, ExecutionState, ExecutionTrigger, GetActivityRequest, GetActivityResponse,
        GetFlowRequest, ListComponentsRequest, ListExecutionsRequest, PageRequest,
        PublishFlowRequest, RedriveExecutionRequest, StartExecutionRequest, StartFlowRequest,
    },
};
use tidemill_tests::{Cluster, until};

const GOOD: &str = "name: good\ngraph:\n  nodes: [{id: a, componentId: log, function: write}]\n";
const BAD: &str = "name: bad\ngraph:\n  nodes: [{id: map, componentId: transform, function: jsonata, \
                   fields: {expression: \"$error('no')\"}}]\n";

/// Starts executions of a flow and waits until they have ended.
async fn run(client: &Client, flow: &str, count: usize) -> Result<()> {
    for _ in 0..count {
        let started = client.start(flow, &json!({})).await?;
        let at_most = Duration::from_secs(30);
        let ended = client.wait(&started.execution_id, at_most).await?;
        ensure!(ended.ended, "{flow} has not ended");
    }
    Ok(())
}

/// Lists executions in pages of this size.
async fn list(
    client: &Client,
    size: u32,
    request: ListExecutionsRequest,
) -> Result<Vec<Execution>> {
    let mut pages = Pages::new(0);
    while let Some(page) = pages.next_page() {
        let request = ListExecutionsRequest {
            page: Some(PageRequest { size, ..page }),
            ..request.clone()
        };
        let answer = client.send(request).await?;
        ensure!(answer.executions.len() <= size as usize);
        pages.add(answer.executions, answer.next_token);
    }
    Ok(pages.entries)
}

async fn activity(client: &Client) -> Result<GetActivityResponse> {
    let request = GetActivityRequest {
        by_flow: true,
        ..GetActivityRequest::default()
    };
    Ok(client.send(request).await?)
}

/// Checks the lists and counts of five successful and three failed executions.
async fn check(client: &Client) -> Result<()> {
    let all = list(client, 3, ListExecutionsRequest::default()).await?;
    ensure!(all.len() == 8, "{all:?}");
    let started: Vec<_> = all.iter().map(|run| &run.id).collect();
    ensure!(started.is_sorted_by(|a, b| a > b), "newest first: {all:?}");
    let failed = ListExecutionsRequest {
        error_code: "EXPRESSION_FAILED".to_owned(),
        ..ListExecutionsRequest::default()
    };
    let failed = list(client, 2, failed).await?;
    ensure!(failed.len() == 3, "{failed:?}");
    for run in &failed {
        ensure!(run.state() == ExecutionState::Failed && run.flow_name == "bad");
        ensure!(run.failed_node == "map" && run.trigger() == ExecutionTrigger::Request);
    }
    let found = activity(client).await?;
    let succeeded: u64 = found.intervals.iter().map(|at| at.succeeded).sum();
    let failed: u64 = found.intervals.iter().map(|at| at.failed).sum();
    ensure!((succeeded, failed) == (5, 3), "{found:?}");
    ensure!(found.flows.len() == 2, "{found:?}");
    let [cause] = found.causes.as_slice() else {
        anyhow::bail!("{found:?}");
    };
    ensure!(cause.executions == 3 && cause.error_code == "EXPRESSION_FAILED");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn executions_are_listed_and_counted_after_the_loss_of_a_leader() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    let home = client.apply_and_start(GOOD).await?.partition;
    client.apply_and_start(BAD).await?;
    run(&client, "good", 3).await?;
    run(&client, "bad", 3).await?;
    run(&client, "good", 2).await?;
    check(&client).await?;
    let leader = cluster.leader_of(home).await?;
    cluster.node_mut(leader).kill()?;
    cluster.leader_of(home).await?;
    check(&client).await?;

    let cli = cluster.cli();
    let redrive = [
        "execution",
        "redrive",
        "--failed",
        "--since",
        "1h",
        "--flow",
        "bad",
        "--request-id",
        "all",
    ];
    let failed = cli.json(&["execution", "list", "--failed"]).await?;
    let outdated = RedriveExecutionRequest {
        execution_id: failed[0]["id"].as_str().unwrap_or_default().to_owned(),
        expected_ended_at: Some(tidemill_proto::convert::timestamp(
            tidemill_types::Timestamp(1),
        )),
        ..RedriveExecutionRequest::default()
    };
    let refused = client
        .send(outdated)
        .await
        .err()
        .map(|error| error.to_string());
    ensure!(refused.is_some_and(|text| text.contains("redriven since")));
    let redriven = cli.json(&redrive).await?;
    ensure!(redriven["executions"] == 3, "{redriven}");
    until("the executions have failed again", async || {
        check(&client).await.ok()
    })
    .await?;
    // The same request id redrives none of them twice.
    let before = cli.json(&["execution", "list", "--failed"]).await?;
    cli.json(&redrive).await?;
    let after = cli.json(&["execution", "list", "--failed"]).await?;
    ensure!(before == after, "{before} {after}");
    cluster.restart(leader).await?;
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_of_many_executions_leaves_trials_out() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    client.apply_and_start(BAD).await?;
    run(&client, "bad", 1).await?;
    let cli = cluster.cli();
    cli.run(&["flow", "try", "bad", "--wait"]).await?;
    let all = ["execution", "redrive", "--failed", "--since", "1h"];
    let total = cli.json(&all).await?;
    ensure!(total["executions"] == 1 && total["trials"] == 1, "{total}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_repeats_finished_work_beside_another_error_only_by_its_number() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let flow = "name: slow
multiRoot: true
graph:
  nodes:
    - {id: a, componentId: log, function: write}
    - {id: b, componentId: log, function: write}
    - {id: map, componentId: transform, function: jsonata, fields: {expression: \"$error('no')\"}}
    - {id: days, componentId: wait, function: delay, fields: {duration: 7d}}
  edges: [{source: a, target: b, config: {condition: \"$error('no')\"}}]
";
    client.apply_and_start(flow).await?;
    let (cli, id) = (
        cluster.cli(),
        client.start("slow", &json!({})).await?.execution_id,
    );
    until("two steps are dead", async || {
        let found = cli.json(&["execution", "get", &id]).await.ok()?;
        (found["steps_dead"] == 2).then_some(())
    })
    .await?;
    let listed = cli.run(&["execution", "list", "slow"]).await?;
    ensure!(listed.stdout.contains("has 2 dead steps"), "{listed}");
    let said = cli
        .run(&["execution", "redrive", &id, "--output", "json"])
        .await?;
    ensure!(said.error()?["code"] == "MAY_HAVE_ACTED", "{said}");
    let done = cli
        .json(&["execution", "redrive", &id, "--step", "0"])
        .await?;
    ensure!(done["redriven"] == 1, "{done}");

    let ending = flow.replace("slow", "fast").replace("7d", "1ms");
    client.apply_and_start(&ending).await?;
    let id = client.start("fast", &json!({})).await?.execution_id;
    client.wait(&id, Duration::from_secs(30)).await?;
    let said = cli
        .run(&["execution", "redrive", &id, "--output", "json"])
        .await?;
    ensure!(said.error()?["code"] == "MAY_HAVE_ACTED", "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_of_many_executions_leaves_out_steps_whose_edge_has_failed() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let flow = "name: edge
graph:
  nodes: [{id: a, componentId: log, function: write}, {id: b, componentId: log, function: write}]
  edges: [{source: a, target: b, config: {condition: \"$error('no')\"}}]
";
    client.apply_and_start(flow).await?;
    run(&client, "edge", 1).await?;
    let (cli, code) = (cluster.cli(), "CONDITION_FAILED");
    let all = ["execution", "redrive", "--failed", "--since", "1h"];
    let total = cli.json(&all).await?;
    ensure!(
        total["redriven"] == 0 && total["work_done"][code] == 1,
        "{total}"
    );
    let total = cli.json(&[&all[..], &["--error", code]].concat()).await?;
    ensure!(total["redriven"] == 1, "{total}");
    // The redrive of a caller would repeat the step too.
    let caller = "{name: caller, graph: {nodes: [{id: a, componentId: subflow, function: run, fields: {flow: edge}}]}}";
    client.apply_and_start(caller).await?;
    run(&client, "caller", 1).await?;
    let total = cli
        .json(&[&all[..], &["--flow", "caller"]].concat())
        .await?;
    ensure!(total["redriven"] == 0, "{total}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_with_the_request_id_of_a_copy_replaces_the_old_execution() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    client.apply_and_start(BAD).await?;
    let request = StartExecutionRequest {
        flow: "bad".to_owned(),
        wait_ms: 30_000,
        ..StartExecutionRequest::default()
    };
    let started = client.send(request).await?;
    ensure!(started.ended, "{started:?}");
    let old = started.execution_id.as_str();
    let request_id = format!("anew-{old}-1");
    let start = ["execution", "start", "bad", "--request-id", &request_id];
    let cli = cluster.cli();

    let many = cli.run(&[&start[..], &["--count", "2"]].concat()).await?;
    ensure!(many.stderr.contains("remove --count"), "{}", many.stderr);

    let like = [&start[..], &["--like", old, "--repeat-steps"]].concat();
    let copy = cli.json(&like).await?;
    let shown = cli.json(&["execution", "get", old]).await?;
    ensure!(
        copy["id"].is_string() && shown["replaced_by"] == copy["id"],
        "{shown}"
    );
    let redrive = cli.run(&["execution", "redrive", old]).await?;
    ensure!(redrive.stderr.contains("TM0126"), "{}", redrive.stderr);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_of_many_executions_leaves_out_calls_that_no_caller_wants() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    client.apply_and_start(BAD).await?;
    for (name, called) in [("middle", "bad"), ("top", "middle")] {
        let node = format!(
            "{{id: call, componentId: subflow, function: run, fields: {{flow: {called}}}}}"
        );
        let document = format!("name: {name}\ngraph:\n  nodes: [{node}]\n");
        client.apply_and_start(&document).await?;
    }
    let fail = async |request_id: String| -> Result<String> {
        let request = StartExecutionRequest {
            flow: "top".to_owned(),
            request_id,
            by_hand: true,
            wait_ms: 30_000,
            ..StartExecutionRequest::default()
        };
        let started = client.send(request).await?;
        ensure!(started.ended, "{started:?}");
        Ok(started.execution_id)
    };
    let cli = cluster.cli();
    let skipped = fail("skipped".to_owned()).await?;
    cli.json(&["execution", "redrive", &skipped, "--step", "0", "--skip"])
        .await?;
    let replaced = fail("replaced".to_owned()).await?;
    // Only this copy still wants its call.
    let copy = fail(format!("anew-{replaced}-1")).await?;
    let shown = cli.json(&["execution", "get", &replaced]).await?;
    ensure!(shown["replaced_by"] == json!(copy), "{shown}");
    cli.run(&["flow", "try", "top", "--call-apis", "--wait"])
        .await?;

    let all = [
        "execution",
        "redrive",
        "--failed",
        "--since",
        "1h",
        "--flow",
        "bad",
    ];
    let total = cli.json(&all).await?;
    let left_out = json!({ "skipped": 1, "started_anew": 1, "trial": 1 });
    ensure!(
        total["executions"] == 1 && total["caller"] == left_out,
        "{total}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn executions_that_take_turns_are_redriven_oldest_first() -> Result<()> {
    const COUNT: usize = 20;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let document = format!("{BAD}concurrency: 1\n");
    client.apply_and_start(&document).await?;
    run(&client, "bad", COUNT).await?;
    let cli = cluster.cli();
    let all = ["execution", "redrive", "--failed", "--since", "1h"];
    let total = cli.json(&all).await?;
    ensure!(total["executions"] == COUNT, "{total}");
    let failed = until("the executions have failed again", async || {
        let request = ListExecutionsRequest {
            states: vec![ExecutionState::Failed as i32],
            ..ListExecutionsRequest::default()
        };
        let failed = list(&client, 50, request).await.ok()?;
        (failed.len() == COUNT).then_some(failed)
    })
    .await?;
    let ends = failed
        .iter()
        .rev()
        .map(|run| run.ended_at.map(|at| (at.seconds, at.nanos)));
    ensure!(ends.is_sorted(), "{failed:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draft_is_played_without_publishing_it() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client().await?;
    let text = format!("# A comment\n{GOOD}");
    client.apply(&text).await?;
    let cli = cluster.cli();
    let args = ["flow", "try", "good", "--data", "{\"a\": 1}", "--wait"];
    let played = cli.json(&args).await?;
    ensure!(played["state"] == "succeeded" && played["trigger"] == "trial");
    ensure!(played["output"][0]["data"] == json!({ "a": 1 }), "{played}");
    let get = GetFlowRequest {
        flow: "good".to_owned(),
    };
    let flow = client.send(get).await?.flow.unwrap_or_default();
    ensure!(flow.latest_version == 0 && flow.active_version == 0);
    ensure!(flow.source == text, "{flow:?}");
    ensure!(activity(&client).await?.intervals.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_version_replaces_the_active_one_without_a_gap() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    client.apply_and_start(GOOD).await?;
    let is_over = Arc::new(AtomicBool::new(false));
    let starts = tokio::spawn({
        let (client, is_over) = (client.clone(), Arc::clone(&is_over));
        async move {
            let mut count = 0;
            while !is_over.load(Relaxed) {
                client.start("good", &json!({})).await?;
                count += 1;
            }
            Ok::<usize, anyhow::Error>(count)
        }
    });
    for version in 2..=5 {
        let flow = client
            .apply_and_start(&format!("{GOOD}description: version {version}\n"))
            .await?;
        ensure!(flow.active_version == version, "{flow:?}");
    }
    is_over.store(true, Relaxed);
    let count = starts.await??;
    let all = list(&client, 1_000, ListExecutionsRequest::default()).await?;
    ensure!(all.len() == count, "{} of {count}", all.len());

    // No worker serves the next version, so the current one stays.
    client.apply(&GOOD.replace("log", "nobody")).await?;
    let publish = PublishFlowRequest {
        flow: "good".to_owned(),
        ..PublishFlowRequest::default()
    };
    client.send(publish).await?;
    let start = StartFlowRequest {
        flow: "good".to_owned(),
        version: 6,
        ..StartFlowRequest::default()
    };
    let error = client.send(start).await.expect_err("no worker");
    ensure!(
        error.kind == ErrorKind::Rejected && error.code == "TM0107",
        "{error:?}"
    );
    run(&client, "good", 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn components_without_workers_are_listed_while_steps_wait() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    client
        .apply_and_start(&GOOD.replace("log", "nobody"))
        .await?;
    client.start("good", &json!({})).await?;
    let found = client.send(ListComponentsRequest::default()).await?;
    let waiting = found.functions.iter().filter(|served| served.pending > 0);
    let waiting: Vec<_> = waiting.collect();
    ensure!(
        waiting.len() == 1 && waiting[0].component == "nobody" && waiting[0].workers == 0,
        "{found:?}"
    );
    ensure!(found.functions.iter().any(|served| served.built_in));
    ensure!(found.workers.is_empty() && found.missing_partitions.is_empty());
    Ok(())
}

const IN_TURN: &str = "name: turns
concurrency: {key: '{% customer %}'}
graph:
  nodes:
    - {id: hold, componentId: wait, function: delay, fields: {until: until}}
    - {id: double, componentId: transform, function: jsonata, fields: {expression: n * 2}}
  edges: [{source: hold, target: double}]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn executions_wait_for_their_turn_and_are_repaired_from_the_command_line() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let (client, cli) = (cluster.client().await?, cluster.cli());
    client.apply_and_start(IN_TURN).await?;
    let tomorrow = tidemill_types::Timestamp::from_millis(
        std::time::UNIX_EPOCH.elapsed()?.as_millis() as i64 + 86_400_000,
    );
    let holds = json!({"customer": 7, "until": tomorrow.to_string()});
    let first = client.start("turns", &holds).await?.execution_id;
    let without_n = json!({"customer": 7, "until": 0});
    let second = client.start("turns", &without_n).await?.execution_id;
    let shown = cli.json(&["execution", "get", &second]).await?;
    ensure!(shown["waits_behind"] == json!([first]), "{shown}");
    // An execution that waits has no step yet from which its message could be read.
    let like = cli
        .json(&["execution", "start", "turns", "--like", &second])
        .await?;
    let Some(third) = like["id"].as_str() else {
        anyhow::bail!("{like}");
    };
    cli.json(&["execution", "cancel", &first]).await?;

    let at_most = Duration::from_secs(60);
    for (id, how, output) in [
        (&*second, &["--data", r#"{"n": 4}"#][..], "8"),
        (third, &["--skip", "--data", "5"], "5"),
    ] {
        let failed = client
            .wait(id, at_most)
            .await?
            .execution
            .unwrap_or_default();
        ensure!(failed.failed_node == "double", "{failed:?}");
        let redrive = [&["execution", "redrive", id, "--step", "1"], how].concat();
        cli.json(&redrive).await?;
        let ended = client.wait(id, at_most).await?;
        let data: Vec<_> = ended.output.iter().map(|message| &message.data).collect();
        ensure!(data == [output], "{ended:?}");
    }
    cluster.verified_journal().await?;
    Ok(())
}

const PAYS: &str = "name: pays
graph:
  nodes:
    - {id: note, componentId: log, function: write}
    - {id: reserve, componentId: bank, function: reserve}
    - {id: pay, componentId: bank, function: pay}
  edges: [{source: note, target: reserve}, {source: reserve, target: pay}]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_like_another_execution_repeats_its_work_only_on_request() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let (client, cli) = (cluster.client().await?, cluster.cli());
    client.apply_and_start(PAYS).await?;
    let like = ["execution", "start", "pays", "--like"];
    let is_refused = async |id: &str, why: &str| {
        let output = cli.run(&[&like[..], &[id]].concat()).await?;
        ensure!(
            output.code == 1 && output.stderr.contains(why),
            "{}",
            output.stderr
        );
        Ok(())
    };
    let first = client.start("pays", &json!({})).await?.execution_id;
    is_refused(&first, "is still running").await?;
    // No worker has had a step of it.
    cli.json(&["execution", "cancel", &first]).await?;
    let second = cli.json(&[&like[..], &[&*first]].concat()).await?;
    let second = second["id"].as_str().unwrap_or_default();

    let is_paying = Arc::new(AtomicBool::new(false));
    let pays = Arc::clone(&is_paying);
    let worker = Worker::builder(cluster.endpoints())
        .function("bank", "reserve", async |task: TaskContext| {
            Ok(Outcome::message(task.message()))
        })
        .function("bank", "pay", move |_: TaskContext| {
            pays.store(true, Relaxed);
            std::future::pending()
        });
    let worker = tokio::spawn(worker.run_until(std::future::pending()));
    until("the worker pays", async || {
        is_paying.load(Relaxed).then_some(())
    })
    .await?;
    cli.json(&["execution", "cancel", second]).await?;
    is_refused(
        second,
        "again: reserve (step 1, succeeded), pay (step 2, cancelled)",
    )
    .await?;
    cli.json(&[&like[..], &[second, "--repeat-steps"]].concat())
        .await?;
    let all = client.send(ListExecutionsRequest::default()).await?;
    ensure!(all.executions.len() == 3, "{all:?}");
    worker.abort();
    Ok(())
}
