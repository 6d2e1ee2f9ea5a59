//! Tests of `concurrency` of a flow.

mod seeded;

use ExecutionState::{Cancelled, Failed, Running, Succeeded, TimedOut};
use tidemill_rows::table::step_key;
use tidemill_types::{StepId, limits::KEY_WAITING_MAX};

use super::*;

const BY_KEY: &str = "concurrency: {key: '{% k %}'}";

/// Returns a flow with one step for a worker.
fn flow_with(options: &str) -> String {
    format!("{options}\n{}", chain(1))
}

fn redrive(execution: ExecutionId, request_id: &str) -> PartitionCommand {
    PartitionCommand::Redrive(RedriveExecution {
        scope: Scope::open(),
        execution,
        steps: Vec::new(),
        request_id: request_id.into(),
        expected_ended_at: None,
    })
}

fn cancel(execution: ExecutionId) -> PartitionCommand {
    PartitionCommand::Cancel(CancelExecution {
        scope: Scope::open(),
        execution,
        reason: String::new(),
        request_id: "cancel".into(),
    })
}

fn start<const N: usize>(bench: &mut Bench, flow: FlowId, keys: [&str; N]) -> [ExecutionId; N] {
    keys.map(|key| bench.start(flow, json!({ "k": key })))
}

/// Returns the executions of the tasks that the test has not taken yet.
fn working(bench: &Bench) -> Vec<ExecutionId> {
    let tasks = bench.grants.iter();
    tasks.map(|grant| grant.task.step.execution).collect()
}

fn finish_oldest(bench: &mut Bench) {
    let grant = bench.take();
    bench.succeed(grant.task, &[]);
}

/// Does all work that is due now.
fn rest(bench: &mut Bench) {
    for _ in 0..10_000 {
        if bench.partition.next_due().is_none_or(|due| due > bench.now) {
            return;
        }
        bench.advance(0);
    }
    panic!("the partition never rests");
}

fn with_small_batches() -> Bench {
    let mut config = PartitionConfig::default();
    config.batch.rows = 40;
    Bench::with_config(config)
}

#[test]
fn executions_with_the_same_key_run_in_order_and_other_keys_do_not_wait() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&flow_with(BY_KEY));
    let [a1, a2, b, a3] = start(&mut bench, flow, ["secret-a", "secret-a", "b", "secret-a"]);
    assert_eq!(working(&bench), [a1, b]);
    assert!(bench.execution(a2).waits_for_turn());
    assert!(
        !bench.partition.executions.contains_key(&a2),
        "it needs no memory"
    );
    finish_oldest(&mut bench);
    assert_eq!(working(&bench), [b, a2]);
    bench.echo_all();
    assert_eq!(bench.state(a3), Succeeded);
    assert_eq!(
        bench.kinds_of(a3)[..4],
        [
            "execution.started",
            "execution.queued",
            "execution.dequeued",
            "step.scheduled"
        ]
    );
    assert!(!format!("{:?}", bench.journal()).contains("secret"));
    assert_eq!(
        (bench.count(Table::Turn), bench.partition.lines.len()),
        (0, 0)
    );
}

#[test]
fn message_without_a_key_is_rejected() {
    let mut bench = Bench::new();
    let flow = bench.arm(&flow_with(BY_KEY));
    let command = bench.start_command(flow, json!({}), "r");
    let rejection = bench.ask(command).expect_err("no key");
    assert!(
        rejection.to_string().contains("/concurrency/key"),
        "{rejection}"
    );
    assert_eq!(bench.count(Table::Execution), 0);
}

#[test]
fn queue_one_keeps_only_the_newest_waiting_execution() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&flow_with("concurrency: {overlap: queueOne}"));
    let [first, second, third] = start(&mut bench, flow, ["a"; 3]);
    assert_eq!(
        [first, second, third].map(|id| bench.state(id)),
        [Running, Cancelled, Running]
    );
    assert!(bench.execution(second).reason.contains(&third.to_string()));
    finish_oldest(&mut bench);
    assert_eq!(working(&bench), [third]);
}

#[test]
fn cancel_previous_cancels_only_the_oldest_and_waits_for_its_end() {
    let mut bench = with_small_batches();
    bench.worker(1, 1);
    let flow = bench.arm(&format!(
        "concurrency: {{max: 2, overlap: cancelPrevious}}\n{}",
        chain(2)
    ));
    let [large, second] = start(&mut bench, flow, ["a"; 2]);
    let grant = bench.take();
    bench.succeed(grant.task, &vec![json!(1); 100]);
    let [third] = start(&mut bench, flow, ["a"]);
    assert!(bench.execution(large).ending.is_some());
    assert!(bench.execution(third).waits_for_turn());
    bench.fail_over();
    for _ in 0..50 {
        bench.advance(1);
    }
    assert_eq!(
        [large, second, third].map(|id| bench.state(id)),
        [Cancelled, Running, Running]
    );
    assert_eq!(bench.step_states(third), [StepState::Pending]);
}

#[test]
fn timeout_counts_from_the_turn() {
    let mut bench = Bench::new();
    let flow = bench.arm(&flow_with("concurrency: 1\ntimeout: 10s"));
    let both = start(&mut bench, flow, ["a"; 2]);
    bench.advance(10_000);
    bench.advance(9_999);
    assert_eq!(both.map(|id| bench.state(id)), [TimedOut, Running]);
    bench.advance(1);
    assert_eq!(bench.state(both[1]), TimedOut);
}

#[test]
fn redrive_waits_for_a_new_turn_and_cancels_nobody() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&flow_with(
        "concurrency: {overlap: cancelPrevious}\ntimeout: 10s",
    ));
    let [failed] = start(&mut bench, flow, ["a"]);
    let grant = bench.take();
    bench.fail(grant.task, true);
    assert_eq!(bench.state(failed), Failed);
    let [newer] = start(&mut bench, flow, ["a"]);
    assert_eq!(
        bench.ask(redrive(failed, "r")),
        Ok(PartitionReply::Redriven { steps: 1 })
    );
    assert_eq!(working(&bench), [newer]);
    assert_eq!(bench.execution(failed).deadline, None);
    finish_oldest(&mut bench);
    assert_eq!(working(&bench), [failed]);
    assert!(bench.execution(failed).deadline.is_some());
    finish_oldest(&mut bench);
    assert_eq!(
        (bench.state(failed), bench.steps(failed).len()),
        (Succeeded, 1)
    );
}

#[test]
fn stopping_or_deleting_the_flow_begins_no_waiting_execution() {
    for deletes in [false, true] {
        let mut bench = with_small_batches();
        let flow = bench.arm(&flow_with("concurrency: 1"));
        let all = start(&mut bench, flow, ["a"; 60]);
        let tenant = bench.scope.tenant;
        let _ = bench.ask(match deletes {
            true => PartitionCommand::Forget { flow, tenant },
            false => PartitionCommand::Disarm(DisarmFlow {
                tenant,
                flow,
                name: "test".into(),
                activation: bench.activation + 1,
                cancel_running: true,
                owners: Default::default(),
                environment: Default::default(),
            }),
        });
        assert_eq!(bench.state(all[59]), Running, "it takes several batches");
        rest(&mut bench);
        for _ in 0..20 {
            bench.advance(1);
        }
        assert_eq!(all.map(|id| bench.state(id)), [Cancelled; 60]);
        assert_eq!((bench.count(Table::Step), bench.count(Table::Turn)), (1, 0));
    }
}

#[test]
fn long_line_of_executions_that_end_at_once_takes_bounded_batches() {
    let mut bench = with_small_batches();
    let flow = bench.arm(
        "concurrency: 1\ngraph: {nodes: [{id: a, componentId: wait, function: delay, fields: {until: k}}]}",
    );
    let soon = bench.now.plus_millis(1_000).to_string();
    let all = start(&mut bench, flow, [soon.as_str(); 300]);
    bench.batch_rows_max = 0;
    bench.advance(1_000);
    assert_eq!(
        (bench.state(all[1]), bench.state(all[299])),
        (Succeeded, Running)
    );
    bench.fail_over();
    rest(&mut bench);
    assert_eq!(bench.state(all[299]), Succeeded);
    assert!(bench.batch_rows_max < 80, "{}", bench.batch_rows_max);
}

#[test]
fn executions_keep_the_rules_of_their_version() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&flow_with("concurrency: 1"));
    let [first, second] = start(&mut bench, flow, ["a"; 2]);
    bench.arm_again(flow, &flow_with("concurrency: 2"));
    let [third] = start(&mut bench, flow, ["a"]);
    bench.arm_again(flow, &flow_with(""));
    let [free] = start(&mut bench, flow, ["a"]);
    assert_eq!(working(&bench), [first, free]);
    finish_oldest(&mut bench);
    assert_eq!(working(&bench), [free, second, third]);
}

#[test]
fn new_overlap_replaces_no_execution_that_was_accepted_under_queue() {
    for overlap in ["queueOne", "cancelPrevious"] {
        let mut bench = with_small_batches();
        let flow = bench.arm(&flow_with("concurrency: 1"));
        let old = start(&mut bench, flow, ["a"; 4]);
        let changed = flow_with(&format!("concurrency: {{overlap: {overlap}}}"));
        bench.arm_version(flow, 2, &changed);
        let [first, second] = start(&mut bench, flow, ["a"; 2]);
        rest(&mut bench);
        assert_eq!(old.map(|id| bench.state(id)), [Running; 4], "{overlap}");
        assert_eq!(bench.state(first), Cancelled, "{overlap}");

        bench.fail_over();
        rest(&mut bench);
        // A spared execution leaves the line, and another one begins. Neither may hide `second` from its successor.
        bench.send(cancel(old[2]));
        bench.worker(1, 10);
        rest(&mut bench);
        finish_oldest(&mut bench);
        let [third] = start(&mut bench, flow, ["a"]);
        rest(&mut bench);
        assert_eq!(bench.state(second), Cancelled, "{overlap}");
        for next in [old[1], old[3], third] {
            assert_eq!(working(&bench), [next], "{overlap}");
            finish_oldest(&mut bench);
            rest(&mut bench);
            assert_eq!(bench.state(next), Succeeded, "{overlap}");
        }
        assert_eq!(bench.count(Table::Turn), 0);
    }
}

#[test]
fn cancel_previous_replaces_only_the_waiting_executions_of_a_version_with_queue_one() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&flow_with("concurrency: {overlap: queueOne}"));
    let [running, waiting] = start(&mut bench, flow, ["a"; 2]);
    bench.arm_version(
        flow,
        2,
        &flow_with("concurrency: {overlap: cancelPrevious}"),
    );
    let [new] = start(&mut bench, flow, ["a"]);
    rest(&mut bench);
    assert_eq!(
        [running, waiting].map(|id| bench.state(id)),
        [Running, Cancelled]
    );
    finish_oldest(&mut bench);
    assert_eq!(working(&bench), [new]);
}

#[test]
fn occurrences_take_turns_even_without_a_key_and_trials_take_none() {
    let mut bench = Bench::with_worker(10);
    let text = flow_with(&format!("{BY_KEY}\ntrigger: {{schedule: {{every: 1s}}}}"));
    let flow = bench.arm(&text);
    for _ in 0..3 {
        bench.advance(1_000);
    }
    assert_eq!((bench.grants.len(), bench.count(Table::Turn)), (1, 3));
    let PartitionCommand::Start(start) = bench.start_command(flow, json!({}), "trial") else {
        unreachable!()
    };
    let document = tidemill_flow::parse(&text).expect("valid").remove(0);
    bench.send(PartitionCommand::StartTrial(StartTrial {
        start,
        document: tidemill_flow::canonical_json(&document).into(),
        node: String::new(),
        new_flow: String::new(),
        new_environment: Default::default(),
    }));
    assert_eq!((bench.grants.len(), bench.count(Table::Turn)), (2, 3));
    bench.echo_all();
    assert_eq!(bench.count(Table::Turn), 0);
}

#[test]
fn damaged_execution_keeps_its_turn_until_it_is_cancelled() {
    let mut bench = Bench::new();
    let flow = bench.arm(&flow_with("concurrency: 1"));
    let [damaged, next] = start(&mut bench, flow, ["a"; 2]);
    let key = step_key(StepId {
        execution: damaged,
        step: 0,
    });
    let value = Bytes::from_static(&[0xff; 11]);
    bench.rows.apply(&[Mutation::Put { key, value }]);
    bench.fail_over();
    bench.worker(1, 10);
    rest(&mut bench);
    assert!(bench.partition.is_set_aside(Culprit::Execution(damaged)));
    assert_eq!(working(&bench), []);
    bench.send(cancel(damaged));
    assert_eq!((working(&bench), bench.count(Table::Turn)), (vec![next], 1));
}

#[test]
fn full_key_rejects_only_its_own_starts_and_redrives() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&flow_with(BY_KEY));
    let [failed] = start(&mut bench, flow, ["a"]);
    let grant = bench.take();
    bench.fail(grant.task, true);
    for _ in 0..=KEY_WAITING_MAX {
        start(&mut bench, flow, ["a"]);
    }
    bench.fail_over();
    let full = Err(Rejection::KeyFull {
        most: KEY_WAITING_MAX as u64,
    });
    let more = bench.start_command(flow, json!({"k": "a"}), "more");
    assert_eq!(bench.ask(more.clone()), full);
    assert_eq!(bench.ask(redrive(failed, "r")), full);
    start(&mut bench, flow, ["b"]);
    finish_oldest(&mut bench);
    bench.send(more);
}

#[test]
fn all_keys_of_a_flow_together_count_in_its_backlog() {
    let mut bench = Bench::with_config(PartitionConfig {
        flow_backlog_max: 4,
        ..PartitionConfig::default()
    });
    bench.worker(1, 10);
    let flow = bench.arm(&flow_with(BY_KEY));
    start(&mut bench, flow, ["a", "a", "b", "b"]);
    let more = bench.start_command(flow, json!({"k": "c"}), "more");
    assert!(matches!(
        bench.ask(more.clone()),
        Err(Rejection::BacklogFull { .. })
    ));
    finish_oldest(&mut bench);
    bench.send(more);
}
