//! Tests of the data that follows an error edge.

use super::*;

const FLOW: &str = "name: e
graph:
  nodes:
    - {id: a, componentId: w, function: f}
    - {id: b, componentId: w, function: f, retry: {maxAttempts: 1}, timeout: 5s}
    - {id: bad, componentId: w, function: f}
  edges: [{source: a, target: b}, {source: b, target: bad, on: error}]
";

/// Starts the flow, and lets `a` return messages with this data.
fn send_to_b(bench: &mut Bench, flow: FlowId, data: &[&str]) {
    bench.start(flow, json!(0));
    let messages = data.iter().map(|data| {
        let mut output = output(json!(0));
        output.message.data = Bytes::from((*data).to_owned());
        output
    });
    let outcome = Outcome::Success {
        messages: messages.collect(),
        node_state: None,
    };
    let a = bench.take();
    assert_eq!(bench.complete(a.task, outcome), CompletionStatus::Accepted);
}

/// Returns the message on the error edge after `b` has failed on messages with this data.
fn after_failure(bench: &mut Bench, flow: FlowId, data: &[&str]) -> Message {
    send_to_b(bench, flow, data);
    let b = bench.take();
    bench.fail(b.task, true);
    let bad = bench.take();
    bench.succeed(bad.task, &[]);
    bad.inputs[0].0.clone()
}

#[test]
fn error_edge_gets_the_input_unchanged_or_the_reason_why_not() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(FLOW);
    let exact = r#"{"id":123456789012345678901234567890}"#;
    let sent = after_failure(&mut bench, flow, &[exact]);
    assert!(
        sent.data
            .ends_with(format!(r#""data":{exact}}}"#).as_bytes())
    );
    let empty = value(&after_failure(&mut bench, flow, &[""]));
    assert_eq!(empty.get("data"), Some(&Value::Null));
    let deepest = "[".repeat(127) + &"]".repeat(127);
    assert!(serde_json::from_str::<Value>(&deepest).is_ok());
    for data in ["{", r#"1,"error":2"#, "1,2", &deepest] {
        let sent = value(&after_failure(&mut bench, flow, &[data]));
        assert_eq!(sent["error"]["code"], "BROKEN");
        assert_eq!(
            (sent.get("data"), &sent["dataOmitted"]),
            (None, &json!("not_json"))
        );
    }
}

#[test]
fn message_on_an_error_edge_stays_within_the_limit() {
    const LIMIT: usize = 1_000;
    let mut bench = Bench::with_config(PartitionConfig {
        message_bytes_max: LIMIT,
        ..PartitionConfig::default()
    });
    bench.worker(1, 1);
    let flow = bench.arm(FLOW);
    let text = |chars: usize| json!("x".repeat(chars)).to_string();
    let room = LIMIT - after_failure(&mut bench, flow, &[&text(0)]).data.len();
    assert_eq!(
        after_failure(&mut bench, flow, &[&text(room)]).data.len(),
        LIMIT
    );
    let sent = value(&after_failure(&mut bench, flow, &[&text(room + 1)]));
    assert_eq!(
        (sent.get("data"), &sent["dataOmitted"]),
        (None, &json!("too_large"))
    );
}

#[test]
fn error_edge_of_a_join_gets_the_list_and_conditions_see_it() {
    let mut bench = Bench::with_worker(1);
    let flow = FLOW.replace("timeout: 5s", "join: all").replace(
        "on: error",
        "on: error, config: {condition: '$sum(data) = 3'}",
    );
    let flow = bench.arm(&flow);
    let sent = value(&after_failure(&mut bench, flow, &["1", "2"]));
    assert_eq!(sent["data"], json!([1, 2]));
}

#[test]
fn new_leader_reads_the_inputs_of_many_failed_steps_in_bounded_batches() {
    const STEPS: usize = 20;
    const BYTES: usize = 10_000;
    let mut config = PartitionConfig::default();
    config.batch.bytes = 2 * BYTES;
    let mut bench = Bench::with_config(config);
    bench.worker(1, 100);
    let flow = bench.arm(FLOW);
    let data = json!("x".repeat(BYTES));
    send_to_b(&mut bench, flow, &[data.to_string().as_str(); STEPS]);
    assert_eq!(std::mem::take(&mut bench.grants).len(), STEPS);
    bench.fail_over();
    bench.advance(0);
    bench.batch_bytes_max = 0;
    for _ in 0..STEPS {
        bench.advance(5_000);
    }
    assert!(
        bench.batch_bytes_max < 4 * BYTES,
        "{}",
        bench.batch_bytes_max
    );
    bench.worker(2, 100);
    assert_eq!(bench.grants.len(), STEPS);
    for grant in &bench.grants {
        let sent = value(&grant.inputs[0].0);
        assert_eq!(
            (&sent["error"]["code"], &sent["data"]),
            (&json!("TIMEOUT"), &data)
        );
    }
}

/// Lets `b` run `steps` times, each with an input of this size. Returns its tasks.
fn tasks_with_input(bench: &mut Bench, steps: usize, bytes: usize) -> Vec<TaskId> {
    let flow = bench.arm(FLOW);
    let data = json!("x".repeat(bytes)).to_string();
    let mut tasks = Vec::new();
    for _ in 0..steps {
        send_to_b(bench, flow, &[data.as_str()]);
        tasks.push(bench.take().task);
    }
    tasks
}

fn tiny_error() -> Outcome {
    Outcome::Failure(ErrorRow::default())
}

#[test]
fn tiny_error_with_a_large_input_waits_near_the_reserve() {
    let mut bench = Bench::with_worker(9);
    let large = tasks_with_input(&mut bench, 1, 100_000)[0];
    let fine = tasks_with_input(&mut bench, 1, 100_000)[0];
    let small = tasks_with_input(&mut bench, 1, 5_000)[0];
    bench.partition.hold_large_results(true);
    assert_eq!(
        bench.complete(large, tiny_error()),
        CompletionStatus::NoSpace
    );
    assert!(bench.grants.is_empty());
    bench.succeed(fine, &[]);
    bench.fail(small, true);
    bench.grants.clear();
    bench.partition.hold_large_results(false);
    bench.fail(large, true);
    assert_eq!(
        bench.complete(large, tiny_error()),
        CompletionStatus::Already
    );
    assert_eq!(bench.grants.len(), 1);
}

#[test]
fn inputs_on_error_edges_count_for_the_ration_of_their_tenant() {
    let mut bench = Bench::with_worker(99);
    let tasks = tasks_with_input(&mut bench, 18, 1 << 20);
    bench.partition.hold_steps(crate::HeldSteps::all());
    for task in &tasks[..16] {
        bench.fail(*task, true);
    }
    let invalid = Outcome::Rebound { after_ms: u64::MAX };
    for (task, outcome) in [(tasks[16], tiny_error()), (tasks[17], invalid)] {
        assert_eq!(bench.complete(task, outcome), CompletionStatus::NoSpace);
    }
    bench.partition.hold_steps(crate::HeldSteps::None);
    bench.fail(tasks[16], true);
}

#[test]
fn timeouts_with_large_inputs_wait_near_the_reserve_after_the_first() {
    let mut bench = Bench::with_worker(9);
    let tasks = tasks_with_input(&mut bench, 3, 100_000);
    let failed = |bench: &Bench| {
        let states = tasks
            .iter()
            .map(|task| bench.step_states(task.step.execution)[1]);
        states.filter(|state| *state == StepState::Failed).count()
    };
    bench.partition.hold_large_results(true);
    bench.advance(5_000);
    bench.advance(60_000);
    assert_eq!(failed(&bench), 1);
    bench.partition.hold_large_results(false);
    bench.advance(60_000);
    assert_eq!(failed(&bench), 3);
}

#[test]
fn errors_of_own_requests_near_the_reserve_leave_dead_steps_after_the_ration() {
    let mut bench = Bench::with_worker(99);
    let tasks = tasks_with_input(&mut bench, 17, 1 << 20);
    bench.partition.hold_large_results(true);
    bench.partition.hold_steps(crate::HeldSteps::all());
    for task in &tasks {
        let reply = bench.ask(PartitionCommand::Complete(CompleteTask {
            tenant: TenantId::DEFAULT,
            account: "".into(),
            task: *task,
            outcome: tiny_error(),
            request: Some(crate::command::SentRequest {
                shown: message(json!("GET")),
                protection: 0,
            }),
            session: SessionKey {
                gateway: 1,
                session: 1,
            },
            log: String::new(),
            state_revision: None,
        }));
        assert!(reply.is_ok());
    }
    let [handled, dead] = [15, 16].map(|at| bench.steps(tasks[at].step.execution)[&1].clone());
    assert_eq!(handled.state, StepState::Failed);
    assert_eq!(dead.state, StepState::Dead);
    let message = dead.error.expect("an error").message;
    assert!(message.ends_with("the disk is nearly full"), "{message}");
}
