//! Tests the limits of the backlog, and that the backlog of one flow does not block other flows.

use tidemill_rows::table::{QueueRow, queue_key};
use tidemill_types::{
    StepId,
    limits::{BACKLOG_DEFAULT, BATCH_ROWS_MAX, FLOW_BACKLOG_DEFAULT, MESSAGES_KEPT_BYTES_MAX},
    sharing::Tier,
};

use super::*;

fn bench(flow_backlog_max: usize, backlog_max: usize) -> Bench {
    Bench::with_config(PartitionConfig {
        flow_backlog_max,
        backlog_max,
        ..PartitionConfig::default()
    })
}

/// Starts executions until one is rejected. Returns the number of started executions and the rejection.
fn fill(bench: &mut Bench, flow: FlowId) -> (usize, Rejection) {
    let mut taken = 0;
    loop {
        let request_id = format!("{flow}-{taken}-{}", bench.entropy);
        let command = bench.start_command(flow, json!(1), &request_id);
        match bench.ask(command) {
            Ok(_) => taken += 1,
            Err(rejection) => return (taken, rejection),
        }
    }
}

fn full(scope: &'static str, waiting: usize, limit: &'static str, most: usize) -> Rejection {
    Rejection::BacklogFull {
        scope,
        waiting: waiting as u64,
        limit,
        most: most as u64,
    }
}

/// Writes the queue rows of pending steps, without their executions.
/// This is enough to fill the backlog of a new leader.
fn queued(rows: &mut MemoryRows, flow: FlowId, count: usize) {
    let row = QueueRow {
        component: "w".into(),
        function: "f".into(),
        flow,
        ..QueueRow::default()
    };
    let value = row.to_bytes();
    let salt = u64::from(flow.0[15]);
    let puts: Vec<Mutation> = (0..count)
        .map(|number| Mutation::Put {
            key: queue_key(StepId {
                execution: ExecutionId::new(1, HOME, salt << 32 | number as u64),
                step: 0,
            }),
            value: value.clone(),
        })
        .collect();
    rows.apply(&puts);
}

#[test]
fn full_backlog_of_one_flow_does_not_block_other_flows() {
    let mut bench = bench(3, 1_000);
    let (busy, quiet) = (bench.arm(&chain(1)), bench.arm(&chain(1)));
    let first = bench.start_command(busy, json!(1), "first");
    bench.ask(first).expect("the first start is accepted");
    let rejection = full("the flow", 3, "limits.flow_backlog", 3);
    assert_eq!(fill(&mut bench, busy), (2, rejection.clone()));
    assert_eq!(rejection.class(), tidemill_types::ErrorClass::Overloaded);
    let text = rejection.to_string();
    for word in ["limits.flow_backlog", "3", "workers"] {
        assert!(text.contains(word), "{text}");
    }
    let executions = bench.count(Table::Execution);
    bench.start(quiet, json!(1));
    assert_eq!(
        bench.count(Table::Execution),
        executions + 1,
        "the rejected starts wrote nothing"
    );

    // A repeated start gets the same answer as the first time, even if the backlog is full.
    let repeated = bench.start_command(busy, json!(1), "first");
    assert!(matches!(
        bench.ask(repeated),
        Ok(PartitionReply::Started { created: false, .. })
    ));
    // A new leader counts the same backlog.
    bench.fail_over();
    assert_eq!(fill(&mut bench, busy), (0, rejection));

    // A leased step is not pending. It is pending again when its lease has expired.
    bench.worker(1, 1);
    assert_eq!(fill(&mut bench, busy).0, 1);
    bench.advance(30_000);
    assert_eq!(
        fill(&mut bench, busy).0,
        0,
        "the lease expired, and the step was leased again"
    );
    bench.take();
    bench.echo_all();
    assert_eq!(
        fill(&mut bench, busy).0,
        4,
        "three steps are pending and one is running"
    );
}

#[test]
fn flows_get_equal_shares_when_half_of_the_partition_backlog_is_used() {
    let mut bench = bench(1_000, 100);
    let flows: Vec<FlowId> = (0..5).map(|_| bench.arm(&chain(1))).collect();
    // A single flow may use half of the limit.
    let half = full("the flow", 50, "limits.backlog", 50);
    assert_eq!(fill(&mut bench, flows[0]), (50, half));
    // Each further flow may use an equal share of that half.
    assert_eq!(fill(&mut bench, flows[1]).0, 25);
    assert_eq!(fill(&mut bench, flows[2]).0, 16);
    let all = full("all flows of the partition", 100, "limits.backlog", 100);
    assert_eq!(fill(&mut bench, flows[3]), (9, all));
    assert_eq!(
        fill(&mut bench, flows[4]).0,
        0,
        "the limit applies to all flows together"
    );
}

#[test]
fn tenants_get_equal_shares_before_their_flows() {
    let mut bench = bench(1_000, 120);
    let tenant = |tenant| Scope {
        tenant: TenantId(tenant),
        ..Scope::open()
    };
    bench.scope = tenant(1);
    let many: Vec<FlowId> = (0..4).map(|_| bench.arm(&chain(1))).collect();
    bench.scope = tenant(2);
    let one = bench.arm(&chain(1));
    // A tenant with many flows cannot use more than a tenant with a single one.
    bench.scope = tenant(1);
    assert_eq!(fill(&mut bench, many[0]).0, 60);
    let half = full("the tenant", 60, "limits.backlog", 60);
    for flow in &many[1..] {
        assert_eq!(fill(&mut bench, *flow), (0, half.clone()));
    }
    bench.scope = tenant(2);
    assert_eq!(fill(&mut bench, one).0, 30);
    // A new leader counts the same steps.
    bench.fail_over();
    assert_eq!(fill(&mut bench, one).0, 0);
}

#[test]
fn starts_are_rejected_at_the_default_backlog_limits() {
    let mut bench = Bench::new();
    let flows: Vec<FlowId> = (0..6).map(|_| bench.arm(&chain(1))).collect();
    queued(&mut bench.rows, flows[0], FLOW_BACKLOG_DEFAULT - 1);
    bench.fail_over();
    assert_eq!(fill(&mut bench, flows[0]).0, 1);
    let rest = BACKLOG_DEFAULT - FLOW_BACKLOG_DEFAULT - 1;
    for flow in &flows[1..4] {
        queued(&mut bench.rows, *flow, rest / 3);
    }
    let places = rest + 1 - rest / 3 * 3;
    let reserve = 100;
    bench.fail_over();
    assert_eq!(
        fill(&mut bench, flows[4]),
        (
            reserve,
            full(
                "all flows of the partition",
                BACKLOG_DEFAULT - places + reserve,
                "limits.backlog",
                BACKLOG_DEFAULT
            )
        )
    );
}

#[test]
fn backlog_names_the_time_since_which_its_oldest_step_waits() {
    let mut bench = bench(1_000, 10_000);
    let backlog = |bench: &Bench| {
        let Backlog { steps, oldest } = bench.partition.backlog();
        (steps, oldest)
    };
    assert_eq!(backlog(&bench), (0, None));
    let flow = bench.arm(&chain(1));
    let begun = bench.now;
    bench.start(flow, json!(1));
    bench.advance(5_000);
    bench.start(flow, json!(2));
    bench.advance(5_000);
    assert_eq!(backlog(&bench), (2, Some(begun)));
    bench.worker(1, 1);
    assert_eq!(backlog(&bench), (1, Some(begun.plus_millis(5_000))));
    // The new leader does not know for how long the step had waited.
    bench.fail_over();
    assert_eq!(backlog(&bench), (1, Some(begun.plus_millis(10_000))));
}

#[test]
fn cancelled_steps_leave_the_backlog() {
    let mut bench = bench(1_000, 10_000);
    let gated = bench.arm(
        "name: c\ngraph:\n  nodes: [{id: a, componentId: w, function: f}, {id: b, componentId: w, function: f, concurrency: 2}]\n  edges: [{source: a, target: b}]\n",
    );
    let plain = bench.arm(&chain(1));
    let split = bench.start(gated, json!(1));
    bench.worker(1, 1);
    let a = bench.take();
    bench.worker(1, 0);
    bench.succeed(a.task, &(0..10).map(|n| json!(n)).collect::<Vec<_>>());
    let ids: Vec<ExecutionId> = (0..3).map(|_| bench.start(plain, json!(1))).collect();
    let waiting = |bench: &Bench, flow| {
        let work = &bench.partition.work;
        (work.len_of(flow), work.backlog().steps)
    };
    assert_eq!(
        waiting(&bench, gated),
        (10, 13),
        "steps that a gate holds back count too"
    );
    assert_eq!(waiting(&bench, plain), (3, 13));
    for (id, left) in [(ids[1], 12), (split, 2), (ids[0], 1), (ids[2], 0)] {
        bench.send(PartitionCommand::Cancel(CancelExecution {
            scope: Scope::open(),
            execution: id,
            reason: String::new(),
            request_id: format!("c-{id}"),
        }));
        assert_eq!(waiting(&bench, plain).1, left);
    }
    assert_eq!(bench.partition.work.by_tier.tenants(), 0);
    assert_eq!(bench.count(Table::Queue), 0);
}

#[test]
fn redrive_is_rejected_when_the_backlog_is_full() {
    let mut bench = bench(2, 1_000);
    bench.worker(1, 1);
    let flow = bench.arm(&chain(1));
    let failed = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.fail(task, true);
    bench.worker(1, 0);
    fill(&mut bench, flow);
    let redrive = RedriveExecution {
        scope: Scope::open(),
        execution: failed,
        steps: vec![],
        request_id: "again".into(),
        expected_ended_at: None,
    };
    let refused = bench.ask(PartitionCommand::Redrive(redrive.clone()));
    assert_eq!(refused, Err(full("the flow", 2, "limits.flow_backlog", 2)));
    assert_eq!(bench.state(failed), ExecutionState::Failed);
    bench.worker(1, 1);
    assert_eq!(
        bench.ask(PartitionCommand::Redrive(redrive)),
        Ok(PartitionReply::Redriven { steps: 1 })
    );
}

#[test]
fn many_built_in_steps_of_one_flow_do_not_delay_another_flow() {
    let mut bench = Bench::with_worker(1);
    let busy = bench.arm(
        "name: t\ngraph:\n  nodes: [{id: a, componentId: w, function: f}, {id: b, componentId: log, function: write}]\n  edges: [{source: a, target: b}]\n",
    );
    let quiet = bench.arm(
        "name: q\ngraph: {nodes: [{id: a, componentId: log, function: write}, {id: b, componentId: log, function: write}], edges: [{source: a, target: b}]}\n",
    );
    bench.start(busy, json!(1));
    let task = bench.take().task;
    let many: Vec<Value> = (0..2 * BATCH_ROWS_MAX).map(|n| json!(n)).collect();
    bench.succeed(task, &many);
    let left = bench.partition.builtins.len();
    assert!(left > BATCH_ROWS_MAX, "{left}");
    let id = bench.start(quiet, json!(1));
    assert_eq!(
        bench.state(id),
        ExecutionState::Succeeded,
        "it does not wait for the remaining steps of the other flow"
    );
    assert!(bench.partition.builtins.has_next());
}

#[test]
fn pending_step_does_not_keep_the_request_that_its_message_came_in() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(1));
    let request = bytes::Bytes::from(vec![b'1'; 10_000]);
    let mut command = bench.start_command(flow, json!(1), "r");
    let PartitionCommand::Start(start) = &mut command else {
        unreachable!()
    };
    start.message.data = request.slice(..1);
    bench.ask(command).expect("started");
    assert!(bench.partition.messages_kept.bytes() > 0);
    assert!(request.is_unique());
}

#[test]
fn messages_are_read_from_rows_when_memory_is_full() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(2));
    let large = "x".repeat(MESSAGES_KEPT_BYTES_MAX / 20);
    let count = 25;
    for number in 0..count {
        bench.start(flow, json!(format!("{number}{large}")));
    }
    let kept = bench.partition.messages_kept.bytes();
    assert!(kept <= MESSAGES_KEPT_BYTES_MAX, "{kept}");
    assert!(kept > MESSAGES_KEPT_BYTES_MAX / 2, "{kept}");
    bench.worker(1, count);
    let mut seen = Vec::new();
    while !bench.grants.is_empty() {
        let grant = bench.take();
        let data = value(&grant.inputs[0].0);
        let text = data.as_str().expect("a text");
        assert!(text.ends_with(&large));
        seen.push(text[..text.len() - large.len()].to_owned());
        bench.succeed(grant.task, &[data]);
    }
    assert_eq!(
        seen.len(),
        2 * count as usize,
        "each message reaches both flow nodes"
    );
    assert_eq!(
        bench.partition.messages_kept.bytes(),
        0,
        "no message of an ended execution is kept"
    );
}

#[test]
fn staging_without_workers_leaves_backlog_for_production() {
    for tenant in [TenantId::DEFAULT, TenantId(1)] {
        let mut bench = bench(1_000, 120);
        bench.scope.tenant = tenant;
        let mut started = 0;
        for _ in 0..20 {
            let flow = bench.arm_in("staging", &chain(1), true).expect("it starts");
            bench.fail_over();
            started += fill(&mut bench, flow).0;
        }
        let production = bench.arm(&chain(1));
        assert_eq!((started, fill(&mut bench, production).0), (30, 30));
    }
}

#[test]
fn step_with_many_messages_stops_only_the_starts_of_its_tier() {
    for (environment, victim, starts) in [("staging", 0, 30), ("", 1, 30)] {
        let mut bench = bench(1_000, 120);
        let flood = bench
            .arm_in(environment, &chain(2), true)
            .expect("it starts");
        bench.start(flood, json!(1));
        bench.worker_in(environment, 1, ("w", ""), 1);
        let task = bench.take().task;
        bench.succeed(task, &vec![json!(1); 500]);
        bench.fail_over();
        assert_eq!(fill(&mut bench, flood).0, 0);
        bench.scope.tenant = TenantId(victim);
        let other = bench.arm(&chain(1));
        assert_eq!(fill(&mut bench, other).0, starts, "{environment:?}");
    }
}

#[test]
fn built_in_steps_of_staging_stop_no_starts_of_production() {
    let mut bench = bench(1_000, 120);
    let staging = bench.arm_in("staging", &chain(1), true).expect("it starts");
    let [staging, production] =
        [staging, bench.arm(&chain(1))].map(|flow| crate::Owner::of(&bench.scope, flow));
    // The bench would run real ones at once.
    for step in 0..500 {
        let execution = ExecutionId::new(1, HOME, 1);
        bench.partition.builtins.push(
            Tier::of(staging.tenant, "staging"),
            staging.flow,
            StepId { execution, step },
        );
    }
    assert!(bench.partition.check_backlog(staging).is_err());
    assert_eq!(bench.partition.check_backlog(production), Ok(()));
}

#[test]
fn backlog_of_production_leaves_room_for_testing_a_fix() {
    let mut bench = bench(40, 120);
    let production = bench.arm(&chain(1));
    let staging = bench.arm_in("staging", &chain(1), true).expect("it starts");
    assert_eq!(fill(&mut bench, production).0, 40);
    assert_eq!(fill(&mut bench, staging).0, 30);
}

#[test]
fn many_flows_in_staging_count_as_one_for_the_shares_of_production() {
    let mut bench = bench(1_000, 120);
    for _ in 0..30 {
        let flow = bench.arm_in("staging", &chain(1), true).expect("it starts");
        bench.start(flow, json!(1));
    }
    let flows = [(); 2].map(|()| bench.arm(&chain(1)));
    assert_eq!(flows.map(|flow| fill(&mut bench, flow).0), [30, 20]);
}
