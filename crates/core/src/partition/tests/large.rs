//! Tests with large messages, and with many events at the same time.
//! The work must be split into batches that fit into the log.

use tidemill_rows::table::ScheduleChange;
use tidemill_types::limits::{
    BATCH_BYTES_MAX, BATCH_FUEL_MAX, COMPLETION_BYTES_MAX, ENTRY_BYTES_MAX, EXECUTION_INPUTS_MAX,
    JOIN_BYTES_MAX, MESSAGE_BYTES_DEFAULT, REDRIVE_STEPS_MAX, ROUTING_FUEL_MAX, STEP_FAN_OUT_MAX,
    TRANSFORM_FUEL_MAX,
};

use super::{scheduling::every_second, *};

const LOGS: &str = "name: logs\ngraph:\n  nodes: [{id: rest, componentId: wait, function: delay, fields: {duration: 10s}}, {id: a, componentId: log, function: write}, {id: b, componentId: log, function: write}, {id: c, componentId: log, function: write}, {id: d, componentId: log, function: write}]\n  edges: [{source: rest, target: a}, {source: a, target: b}, {source: b, target: c}, {source: c, target: d}]\n";

fn text(bytes: usize) -> Value {
    Value::String("x".repeat(bytes))
}

impl Bench {
    /// Calls `tick` until nothing is due. Returns the number of calls.
    fn run(&mut self) -> usize {
        let mut turns = 0;
        while self.partition.next_due().is_some_and(|due| due <= self.now) {
            self.advance(0);
            turns += 1;
            assert!(turns < 100_000, "there is always more to do");
        }
        turns
    }

    fn states(&self, ids: &[ExecutionId], wanted: ExecutionState) -> usize {
        ids.iter().filter(|id| self.state(**id) == wanted).count()
    }
}

#[test]
fn many_large_waits_end_in_several_batches() {
    let mut bench = Bench::new();
    let flow = bench.arm(LOGS);
    let ids: Vec<_> = (0..1_000)
        .map(|_| bench.start(flow, text(21_000)))
        .collect();
    bench.run();
    bench.now = bench.now.plus_millis(10_000);
    bench.batch_bytes_max = 0;
    bench.run();
    assert_eq!(bench.states(&ids, ExecutionState::Succeeded), ids.len());
    assert!(
        bench.batch_bytes_max <= BATCH_BYTES_MAX + 4_096,
        "{}",
        bench.batch_bytes_max
    );
}

#[test]
fn built_in_step_passes_its_message_on_without_a_copy() {
    let mut bench = Bench::new();
    let flow = bench.arm(LOGS);
    let data = text(MESSAGE_BYTES_DEFAULT - 2);
    let id = bench.start(flow, data.clone());
    bench.run();
    bench.batch_bytes_max = 0;
    bench.now = bench.now.plus_millis(10_000);
    bench.run();
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(bench.count(Table::Message), 1);
    assert!(bench.batch_bytes_max < 10_000, "{}", bench.batch_bytes_max);
    assert_eq!(bench.outputs(id, 4), [data]);
}

#[test]
fn notification_contains_message_that_built_in_steps_passed_on() {
    let mut bench = Bench::new();
    let flow = bench.arm("name: f\ngraph:\n  nodes: [{id: a, componentId: log, function: write}, {id: b, componentId: log, function: write}, {id: c, componentId: log, function: write}]\n  edges: [{source: a, target: b}, {source: a, target: c}]\n");
    let mut command = bench.start_command(flow, json!("same"), "r");
    if let PartitionCommand::Start(start) = &mut command {
        start.notify_end = NotifyEnd::RowAndOutput;
    }
    bench.send(command);
    // Both last steps return the first message of the execution.
    let outputs: Vec<Vec<Value>> = bench
        .notified
        .iter()
        .map(|t| t.output.iter().map(value).collect())
        .collect();
    assert!(
        outputs == [vec![json!("same"), json!("same")]] || bench.not_notified.len() == 1,
        "{outputs:?}"
    );
}

#[test]
fn completion_that_is_too_large_fails_the_step() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(2));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    let part = COMPLETION_BYTES_MAX / MESSAGE_BYTES_DEFAULT;
    let messages = vec![output(text(MESSAGE_BYTES_DEFAULT - 2)); part + 1];
    let outcome = Outcome::Success {
        messages,
        node_state: None,
    };
    match bench.complete(task, outcome) {
        CompletionStatus::Invalid(reason) => {
            assert!(
                reason.contains(&COMPLETION_BYTES_MAX.to_string()),
                "{reason}"
            );
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(bench.state(id), ExecutionState::Failed);
}

#[test]
fn largest_completion_fits_into_a_log_entry() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(2));
    bench.start(flow, json!(1));
    let task = bench.take().task;
    let each = COMPLETION_BYTES_MAX / STEP_FAN_OUT_MAX - 2;
    let messages = vec![output(text(each)); STEP_FAN_OUT_MAX];
    let node_state = Some(Bytes::from(
        vec![b'1'; tidemill_types::limits::NODE_STATE_BYTES_MAX],
    ));
    bench.batch_bytes_max = 0;
    let outcome = Outcome::Success {
        messages,
        node_state,
    };
    assert_eq!(bench.complete(task, outcome), CompletionStatus::Accepted);
    let largest = bench.batch_bytes_max + BATCH_BYTES_MAX;
    assert!(largest < ENTRY_BYTES_MAX, "{largest}");
}

/// Returns a flow in which each message of `a` goes through a step of `b`. The flow node `c` joins all results.
fn join(component: &str) -> String {
    format!(
        "name: j\ngraph:\n  nodes: [{{id: a, componentId: w, function: f}}, {{id: b, componentId: w, function: f}}, {{id: c, componentId: {component}, join: all}}]\n  edges: [{{source: a, target: b}}, {{source: b, target: c}}]\n"
    )
}

/// Sends `count` messages to a join, each with a size of `bytes`.
/// Returns the error code of the join's step if it fails.
fn joined(component: &str, count: usize, bytes: usize) -> Option<String> {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&join(component));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.succeed(task, &vec![json!(1); count]);
    for _ in 0..count {
        let task = bench.take().task;
        bench.succeed(task, &[text(bytes - 2)]);
    }
    bench.run();
    let steps = bench.steps(id);
    let (_, last) = steps.last_key_value().expect("steps");
    assert_eq!(
        last.inputs.len(),
        count,
        "the last step belongs to the join"
    );
    last.error.as_ref().map(|error| error.code.clone())
}

#[test]
fn join_fails_when_its_messages_are_too_large_together() {
    let too_large = Some("JOIN_TOO_LARGE".to_owned());
    // A built-in component receives one message with a list of all data.
    assert_eq!(joined("log, function: write", 2_000, 2_000), None);
    assert_eq!(joined("log, function: write", 2_000, 2_200), too_large);
    // A worker receives all messages separately.
    let each = MESSAGE_BYTES_DEFAULT;
    assert_eq!(joined("w, function: f", JOIN_BYTES_MAX / each, each), None);
    assert_eq!(
        joined("w, function: f", JOIN_BYTES_MAX / each + 1, each),
        too_large
    );
}

/// Returns a flow node that sends `count` messages.
fn items(id: &str, count: usize) -> String {
    format!(
        "{{id: {id}, componentId: transform, function: jsonata, fields: {{items: true, expression: '[1..{count}]'}}}}"
    )
}

#[test]
fn many_small_headers_count_for_the_size_of_items() {
    let mut bench = Bench::new();
    let flow = bench.arm(&format!(
        "graph: {{nodes: [{}]}}",
        items("a", STEP_FAN_OUT_MAX)
    ));
    let names = (0..500).map(|n| (n.to_string(), String::new()));
    let first = Message {
        headers: names.collect(),
        ..message(json!({}))
    };
    let id = super::items::start_with(&mut bench, flow, first);
    assert_eq!(bench.execution(id).error_code, "MESSAGE_TOO_LARGE");
}

#[test]
fn joins_one_after_the_other_have_a_limit_together() {
    let mut bench = Bench::with_worker(1);
    let (a, c) = (items("a", 10), items("c", 10));
    let nodes = format!(
        "{a}, {{id: b, componentId: w, function: f, join: all}}, {c}, {{id: d, componentId: log, function: write, join: all}}"
    );
    let edges = "{source: a, target: b}, {source: b, target: c}, {source: c, target: d}";
    let flow = bench.arm(&format!("graph: {{nodes: [{nodes}], edges: [{edges}]}}"));
    let id = bench.start(flow, json!({}));
    let task = bench.take().task;
    let inputs = &mut bench.partition.executions[id].inputs;
    assert_eq!(*inputs, 11);
    *inputs = EXECUTION_INPUTS_MAX - 10;
    bench.succeed(task, &[json!(1)]);
    assert_eq!(bench.execution(id).error_code, "JOIN_TOO_LARGE");
}

#[test]
#[should_panic(expected = "too many for the log")]
fn item_that_the_log_would_reject_fails_while_its_culprit_is_known() {
    let mut bench = Bench::new();
    let flow = bench.arm(LOGS);
    let _ = bench
        .partition
        .work_on(crate::Culprit::Flow(flow), |partition| {
            partition.unwritten.add(ENTRY_BYTES_MAX + 1);
            Ok(())
        });
}

#[test]
fn pause_of_a_schedule_that_is_behind_fits_into_the_log() {
    let mut bench = Bench::new();
    let input = format!(
        "input: {{a: {{type: string, default: {}}}}}",
        "x".repeat(900_000)
    );
    let schedule = every_second(", overlap: allow, catchUp: all");
    let flow = bench.arm(&format!("{input}\n{schedule}"));
    bench.now = bench.now.plus_millis(50_000);
    bench
        .change(flow, ScheduleChange::Pause, "p1")
        .expect("it pauses");
    assert!(bench.batch_bytes_max < ENTRY_BYTES_MAX);
}

#[test]
fn million_messages_for_a_join_do_not_make_a_batch_that_is_too_large() {
    let (a, b) = (items("a", 100), items("b", STEP_FAN_OUT_MAX));
    let nodes = format!("{a}, {b}, {{id: c, componentId: log, function: write, join: all}}");
    let edges = "{source: a, target: b}, {source: b, target: c}";
    let mut bench = Bench::new();
    let flow = bench.arm(&format!("graph: {{nodes: [{nodes}], edges: [{edges}]}}"));
    let id = bench.start(flow, json!({}));
    bench.run();
    assert_eq!(bench.execution(id).error_code, "JOIN_TOO_LARGE");
    assert!(bench.batch_bytes_max < ENTRY_BYTES_MAX);
}

#[test]
fn many_expired_leases_are_handled_in_several_batches() {
    const COUNT: usize = 10_000;
    let mut bench = Bench::with_worker(COUNT as u32);
    let flow = bench.arm(&chain(1));
    for _ in 0..COUNT {
        bench.start(flow, json!(1));
    }
    assert_eq!(bench.count(Table::Lease), COUNT);
    bench.worker(1, 0);
    bench.batch_bytes_max = 0;
    bench.now = bench.now.plus_millis(30_000);
    assert!(bench.run() > 1);
    assert_eq!(
        (bench.count(Table::Lease), bench.count(Table::Queue)),
        (0, COUNT)
    );
    assert!(bench.batch_bytes_max <= BATCH_BYTES_MAX + 4_096);
}

#[test]
fn stopped_flow_cancels_many_executions_in_several_batches() {
    const COUNT: usize = 5_000;
    let mut bench = Bench::new();
    let (flow, other) = (bench.arm(&chain(1)), bench.arm(&chain(1)));
    let ids: Vec<_> = (0..COUNT).map(|_| bench.start(flow, json!(1))).collect();
    let kept = bench.start(other, json!(1));
    let stop = || {
        PartitionCommand::Disarm(DisarmFlow {
            tenant: TenantId::DEFAULT,
            flow,
            activation: 1,
            cancel_running: true,
            name: String::new(),
            owners: Default::default(),
            environment: Default::default(),
        })
    };
    bench.batch_bytes_max = 0;
    assert!(matches!(bench.ask(stop()), Err(Rejection::FlowBusy { .. })));
    // The flow rejects new starts immediately. A new leader cancels the remaining executions.
    let start = bench.start_command(flow, json!(1), "late");
    assert_eq!(bench.ask(start), Err(Rejection::FlowNotActive(flow)));
    bench.fail_over();
    for _ in 0..1_000 {
        bench.advance(1);
    }
    assert_eq!(
        bench.ask(stop()),
        Ok(PartitionReply::Done { changed: false })
    );
    assert_eq!(bench.states(&ids, ExecutionState::Cancelled), COUNT);
    assert_eq!(bench.state(kept), ExecutionState::Running);
    assert!(bench.batch_bytes_max <= BATCH_BYTES_MAX + 4_096);
    bench.arm_again(flow, &chain(1));
}

#[test]
fn stopped_flow_cancels_its_executions_for_each_new_activation() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    let stop = |activation, cancel_running| {
        PartitionCommand::Disarm(DisarmFlow {
            tenant: TenantId::DEFAULT,
            flow,
            activation,
            cancel_running,
            name: String::new(),
            owners: Default::default(),
            environment: Default::default(),
        })
    };
    bench.send(stop(1, false));
    assert_eq!(bench.state(id), ExecutionState::Running);
    for activation in [2, 3] {
        bench.send(stop(activation, true));
        assert_eq!(bench.state(id), ExecutionState::Cancelled);
    }
}

#[test]
fn join_waits_until_all_dead_steps_are_redriven() {
    let mut bench = Bench::with_config(PartitionConfig {
        batch: BatchLimits {
            rows: 60,
            ..BatchLimits::default()
        },
        ..PartitionConfig::default()
    });
    bench.worker(1, 1);
    let flow = bench.arm("name: j\ngraph:\n  nodes: [{id: a, componentId: w, function: f}, {id: b, componentId: w, function: f}, {id: c, componentId: w, function: f, join: all}]\n  edges: [{source: a, target: b}, {source: b, target: c}]\n");
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.succeed(task, &vec![json!(1); 100]);
    bench.run();
    while let Some(grant) = bench.grants.pop() {
        bench.fail(grant.task, true);
        bench.run();
    }
    assert_eq!(bench.state(id), ExecutionState::Failed);
    let redrive = |steps| {
        PartitionCommand::Redrive(RedriveExecution {
            scope: Scope::open(),
            execution: id,
            steps,
            request_id: "again".into(),
            expected_ended_at: None,
        })
    };
    let too_many = (0..=REDRIVE_STEPS_MAX as u32).collect();
    assert!(matches!(
        bench.ask(redrive(too_many)),
        Err(Rejection::Invalid { .. })
    ));
    assert_eq!(
        bench.ask(redrive(vec![])),
        Ok(PartitionReply::Redriven { steps: 100 })
    );
    let dead = |bench: &Bench| bench.execution(id).dead;
    assert!(dead(&bench) > 0, "the redrive takes more than one batch");
    // The first redriven steps end before the last ones are redriven. The join must wait for all of them.
    while bench.state(id) == ExecutionState::Running {
        while let Some(grant) = bench.grants.pop() {
            if grant.node.as_ref() == "c" {
                assert_eq!(grant.inputs.len(), 100);
            }
            bench.succeed(grant.task, &[json!(2)]);
        }
        bench.advance(1);
    }
    assert_eq!(
        (dead(&bench), bench.state(id)),
        (0, ExecutionState::Succeeded)
    );
}

#[test]
fn expensive_expressions_do_not_block_other_flows() {
    let mut bench = Bench::new();
    let heavy = bench.arm("name: h\ngraph:\n  nodes: [{id: a, componentId: transform, function: jsonata, fields: {expression: '$sum([1..60000])'}}, {id: b, componentId: transform, function: jsonata, fields: {expression: '$sum([1..60000])'}}]\n  edges: [{source: a, target: b}]\n");
    let light = bench.arm("name: l\ngraph:\n  nodes: [{id: a, componentId: transform, function: jsonata, fields: {expression: '$'}}, {id: b, componentId: log, function: write}]\n  edges: [{source: a, target: b}]\n");
    let heavy_ids: Vec<_> = (0..50).map(|_| bench.start(heavy, json!(1))).collect();
    let before = bench.states(&heavy_ids, ExecutionState::Running);
    assert!(before > 20, "{before}");
    let light_id = bench.start(light, json!(1));
    let mut turns = 0;
    while bench.state(light_id) == ExecutionState::Running {
        bench.advance(0);
        turns += 1;
    }
    assert!(turns <= 2, "{turns}");
    assert!(bench.states(&heavy_ids, ExecutionState::Running) > before - 10);
    assert!(
        bench.fuel_max <= BATCH_FUEL_MAX + TRANSFORM_FUEL_MAX,
        "{}",
        bench.fuel_max
    );
    bench.run();
    assert_eq!(bench.states(&heavy_ids, ExecutionState::Succeeded), 50);
}

#[test]
fn commands_share_a_batch_while_expensive_steps_wait() {
    const HEAVY: &str = "name: h\ngraph:\n  nodes: [{id: a, componentId: transform, function: jsonata, fields: {expression: '$sum([1..60000])'}}]\n  edges: []\n";
    // With several flows, the next one has often not used more than its share.
    for flows in [1, 5] {
        let mut bench = Bench::new();
        let flows: Vec<FlowId> = (0..flows).map(|_| bench.arm(HEAVY)).collect();
        // Only the first step of each flow may run at once, because its cost is not known yet.
        let mut ids: Vec<_> = (flows.iter().cycle().take(40))
            .map(|flow| bench.start(*flow, json!(1)))
            .collect();
        assert_eq!(bench.states(&ids, ExecutionState::Succeeded), flows.len());
        bench.advance(0);
        for number in 0..20 {
            let start = bench.start_command(flows[0], json!(1), &format!("more{number}"));
            match bench.partition.handle(start, bench.now, &bench.rows) {
                Ok(PartitionReply::Started { execution, .. }) => ids.push(execution),
                other => panic!("not started: {other:?}"),
            }
            assert!(
                bench.partition.has_room(),
                "command {number} fills its batch"
            );
        }
        bench.commit();
        bench.run();
        assert_eq!(bench.states(&ids, ExecutionState::Succeeded), ids.len());
    }
}

#[test]
fn conditions_of_one_step_share_a_fuel_limit() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm("name: r\ngraph:\n  nodes: [{id: a, componentId: w, function: f}, {id: b, componentId: w, function: f}]\n  edges: [{source: a, target: b, config: {condition: '$count([1..2000][$ > 5]) = 0'}}]\n");
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.succeed(task, &vec![json!(1); 5_000]);
    let error = bench.steps(id)[&0].error.clone().expect("an error");
    assert!(
        ["ROUTING_LIMIT", "CONDITION_FAILED"].contains(&error.code.as_str()),
        "{error:?}"
    );
    assert!(
        bench.fuel_max <= BATCH_FUEL_MAX + 2 * ROUTING_FUEL_MAX,
        "{}",
        bench.fuel_max
    );
}

#[test]
fn large_constants_cost_fuel_in_each_step() {
    let constant = json!({ "a": "x".repeat(160_000), "z": "{% $error('no') %}" });
    for node in [
        json!({ "id": "a", "componentId": "respond", "function": "reply", "fields": { "body": constant["a"] } }),
        json!({ "id": "a", "componentId": "subflow", "function": "run", "fields": { "flow": "other", "data": constant } }),
    ] {
        let mut bench = Bench::new();
        let flow = bench.arm(&json!({ "name": "f", "graph": { "nodes": [node] } }).to_string());
        // The first start may compile the flow, which costs fuel too.
        for _ in 0..2 {
            bench.fuel_max = 0;
            bench.start(flow, json!(1));
            // An expensive step waits for the next tick.
            bench.advance(0);
        }
        assert!(bench.fuel_max >= 10_000, "{}", bench.fuel_max);
    }
}
