//! Tests that executions with very many steps take a limited part of the leader's memory and time.

use tidemill_rows::table::QueueRow;
use tidemill_types::StepId;

use super::*;

const WORKER: &str = "componentId: w, function: f";
const WAIT: &str = "componentId: wait, function: delay, fields: {duration: 1s}";

fn items(expression: &str) -> String {
    format!(
        "componentId: transform, function: jsonata, fields: {{expression: '{expression}', items: true}}"
    )
}

/// Returns a flow whose nodes form a chain.
fn flow_of(nodes: &[&str]) -> String {
    let mut flow = chain(nodes.len() as u8);
    for (id, node) in ('a'..).zip(nodes) {
        flow = flow.replace(&format!("id: {id}, {WORKER}"), &format!("id: {id}, {node}"));
    }
    flow
}

/// Does all work that is due. Returns the number of batches.
fn run(bench: &mut Bench) -> usize {
    for batches in 0..1_000 {
        if bench.partition.next_due().is_none_or(|due| due > bench.now) {
            return batches;
        }
        bench.advance(0);
    }
    panic!("the leader is never idle");
}

fn bench(flow_backlog_max: usize, backlog_max: usize) -> Bench {
    Bench::with_config(PartitionConfig {
        flow_backlog_max,
        backlog_max,
        ..PartitionConfig::default()
    })
}

#[test]
fn items_wait_for_room_in_the_backlog_and_keep_their_order() {
    let mut bench = bench(20, 1_000);
    // More of these steps are pending than the backlog allows.
    let flow = bench.arm(&flow_of(&[
        &items("[0..49]"),
        &items("[$*10..$*10+9]"),
        WORKER,
    ]));
    let id = bench.start(flow, json!(1));
    let mut seen = Vec::new();
    for _ in 0..2 {
        run(&mut bench);
        assert_eq!(bench.partition.work.backlog().steps, 20);
        assert_eq!(bench.partition.backlog().steps, 20 + 48);
        bench.fail_over();
    }
    bench.worker(1, 1);
    while !bench.grants.is_empty() {
        let grant = bench.take();
        seen.push(value(&grant.inputs[0].0));
        bench.succeed(grant.task, &[]);
        run(&mut bench);
        assert!(bench.partition.work.backlog().steps < 30);
    }
    assert_eq!(seen, (0..500).map(Value::from).collect::<Vec<_>>());
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn items_of_all_flows_in_staging_wait_together_and_those_of_production_do_not() {
    let mut bench = bench(100_000, 2_000);
    let document = flow_of(&[WAIT, &items("[1..9]"), &items("[1..500]"), WORKER]);
    for environment in ["staging"; 40].into_iter().chain([""]) {
        let flow = bench
            .arm_in(environment, &document, true)
            .expect("it starts");
        bench.start(flow, json!(1));
    }
    let small = flow_of(&[WAIT, WAIT, &items("[1, 2]")]);
    let small = bench.arm_in("staging", &small, true).expect("it starts");
    let small = bench.start(small, json!(1));
    for _ in 0..3 {
        bench.advance(1_000);
        run(&mut bench);
    }
    assert_eq!(bench.partition.work.backlog().steps, (40 + 4) * 500);
    assert_eq!(bench.state(small), ExecutionState::Succeeded);
}

#[test]
fn many_waiting_flows_go_on_without_further_commands() {
    let mut bench = bench(2, 1_000);
    let document = flow_of(&[&items("[1, 2]"), &items("[1, 2]"), WORKER]);
    for _ in 0..80 {
        let flow = bench.arm(&document);
        bench.start(flow, json!(1));
    }
    run(&mut bench);
    assert_eq!(bench.partition.fan_outs.len(), 80);
    bench.worker(1, 1_000);
    let due = bench.partition.next_due().expect("a search");
    assert!(due < bench.now.plus_millis(10));
    bench.advance(10);
    run(&mut bench);
    assert_eq!(bench.grants.len(), 80 * 4);
}

#[test]
fn waiting_items_count_against_the_lists_that_they_come_from() {
    let mut bench = bench(100, 1_000);
    let list = items("[1..50]");
    let flow = bench.arm(&(flow_of(&[&list, &list, &list, WORKER]) + "timeout: 1m\n"));
    bench.start(flow, json!(1));
    run(&mut bench);
    let pending = bench.partition.backlog().steps;
    assert!(pending < 400, "{pending}");
    bench.advance(60_000);
    run(&mut bench);
    assert_eq!(bench.partition.backlog().steps, 0);
}

#[test]
fn steps_fail_that_add_to_a_backlog_far_above_its_limit() {
    let mut bench = bench(1_000, 1_000);
    let [flood, other] =
        [(); 2].map(|()| bench.arm_in("staging", &chain(2), true).expect("it starts"));
    let production = bench.arm(&chain(2));
    bench.worker_in("staging", 1, ("w", ""), 10);
    bench.worker(2, 10);
    let cases = [
        (300_000, flood, 101, false),
        (400_000, flood, 101, true),
        (400_000, flood, 100, false),
        (800_000, flood, 2, true),
        (800_000, flood, 1, false),
        (800_000, other, 2, false),
        (800_000, production, 101, false),
    ];
    let late = flow_of(&[WAIT, &items("[1, 2]")]);
    let late = bench.arm_in("staging", &late, true).expect("it starts");
    bench.start(late, json!(1));
    let ids = cases.map(|(_, flow, ..)| bench.start(flow, json!(1)));
    let row = QueueRow {
        flow: flood,
        component: "nobody".into(),
        environment: "staging".into(),
        ..QueueRow::default()
    };
    let (execution, mut before) = (ExecutionId::new(1, HOME, 1), 0);
    for ((pending, _, messages, fails), id) in cases.into_iter().zip(ids) {
        for step in std::mem::replace(&mut before, pending)..pending {
            bench
                .partition
                .work
                .enqueue(StepId { execution, step }, row.clone(), bench.now);
        }
        let task = bench.take().task;
        bench.succeed(task, &vec![json!(1); messages]);
        assert_eq!(
            bench.execution(id).error_code == "BACKLOG_LIMIT",
            fails,
            "{messages} at {pending}"
        );
    }
    bench.advance(1_000);
    assert_eq!(bench.partition.fan_outs.len(), 1, "all items wait");
}

#[test]
fn large_executions_neither_stay_in_memory_nor_are_read_for_each_timer() {
    let mut bench = Bench::new();
    bench.partition.config.steps_kept_max = 1_000;
    for _ in 0..3 {
        let flow = bench.arm(&flow_of(&[&items("[1..10000]"), WAIT, WORKER]));
        bench.start(flow, json!(1));
    }
    run(&mut bench);
    bench.fuel_max = 0;
    bench.advance(1_000);
    assert!(run(&mut bench) < 100);
    assert!(bench.fuel_max < budget::fuel_of_rows(10_000));
    assert_eq!(bench.partition.backlog().steps, 30_000);
    let in_memory = bench.partition.executions.values().map(|it| it.steps.len());
    assert!(in_memory.sum::<usize>() <= 2_000);
}

#[test]
fn large_execution_is_not_read_at_once_to_end_it() {
    for state in [ExecutionState::Cancelled, ExecutionState::TimedOut] {
        let mut bench = Bench::new();
        let nodes = [&items("[1..2]"), &items("[1..9000]"), WORKER];
        let flow = bench.arm(&(flow_of(&nodes) + "timeout: 1m\n"));
        let execution = bench.start(flow, json!(1));
        run(&mut bench);
        bench.fuel_max = 0;
        if state == ExecutionState::TimedOut {
            bench.advance(60_000);
        }
        // The second request is a repetition.
        for _ in 0..2 {
            bench.cancel(execution, "r");
        }
        (0..100).for_each(|_| bench.advance(1));
        let row = bench.execution(execution);
        assert_eq!((row.state, row.live), (state, 0));
        assert_eq!(row.failed_node == "c", state == ExecutionState::TimedOut);
        assert!(bench.fuel_max < budget::fuel_of_rows(9_000), "{state:?}");
    }
}

#[test]
fn flow_far_above_the_backlog_leaves_a_reserve_to_the_others_of_its_tier() {
    for environment in ["", "staging"] {
        let mut bench = bench(2_000, 8_000);
        let [flood, other] = [flow_of(&[&items("[1..9000]"), WAIT, WORKER]), chain(1)]
            .map(|flow| bench.arm_in(environment, &flow, true).expect("it starts"));
        bench.start(flood, json!(1));
        run(&mut bench);
        bench.advance(1_000);
        run(&mut bench);
        assert_eq!(bench.partition.backlog().steps, 9_000);
        let starts = [(flood, "a"), (other, "b"), (other, "c"), (other, "d")];
        let accepted = starts.map(|(flow, request_id)| {
            let start = bench.start_command(flow, json!(1), request_id);
            bench.ask(start).is_ok()
        });
        assert_eq!(accepted, [false, true, true, false], "{environment}");
    }
}
