//! Tests of starting and cancelling executions, of request ids, of arming and disarming flows, and of retention.

use super::*;

#[test]
fn execution_with_one_step_writes_five_journal_records() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!({"n": 1}));
    assert_eq!(bench.state(id), ExecutionState::Running);
    let grant = bench.take();
    assert_eq!(
        (grant.task.attempt, value(&grant.inputs[0].0)),
        (1, json!({"n": 1}))
    );
    bench.succeed(grant.task, &[json!({"n": 2})]);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(bench.outputs(id, 0), [json!({"n": 2})]);
    assert_eq!(
        bench.kinds_of(id),
        [
            "execution.started",
            "step.scheduled",
            "step.started",
            "step.succeeded",
            "execution.succeeded"
        ]
    );
    for table in [Table::Queue, Table::Lease, Table::Join] {
        assert_eq!(bench.count(table), 0, "{table:?}");
    }
}

#[test]
fn execution_with_three_worker_steps_takes_four_batches() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(3));
    let before = bench.seq;
    let id = bench.start(flow, json!(1));
    bench.echo_all();
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(bench.seq - before, 4);
}

#[test]
fn repeated_start_ignores_its_message_when_only_the_request_id_counts() {
    let mut bench = Bench::new();
    let (flow, other) = (bench.arm(&chain(1)), bench.arm(&chain(1)));
    let command = |bench: &mut Bench, flow, data| {
        let PartitionCommand::Start(command) = bench.start_command(flow, data, "same") else {
            panic!("no start")
        };
        PartitionCommand::Start(StartExecution {
            request_id_only: true,
            ..command
        })
    };
    let first = command(&mut bench, flow, json!(1));
    let Ok(PartitionReply::Started {
        execution,
        created: true,
    }) = bench.ask(first)
    else {
        panic!("not started")
    };
    let again = command(&mut bench, flow, json!(2));
    let reply = bench.ask(again);
    assert_eq!(
        reply,
        Ok(PartitionReply::Started {
            execution,
            created: false
        })
    );
    // The id is rejected for a start that also compares the message. Another flow has its own ids.
    let rejected = Err(Rejection::RequestIdReused("same".into()));
    let elsewhere = command(&mut bench, other, json!(1));
    let started = bench.ask(elsewhere);
    assert!(matches!(
        started,
        Ok(PartitionReply::Started { created: true, .. })
    ));
    let counted = bench.start_command(flow, json!(1), "same");
    assert_eq!(bench.ask(counted), rejected);
}

#[test]
fn repeated_request_id_starts_only_one_execution() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(1));
    let first = bench.start_command(flow, json!(1), "same");
    let again = bench.start_command(flow, json!(1), "same");
    let other = bench.start_command(flow, json!(2), "same");
    let Ok(PartitionReply::Started {
        execution,
        created: true,
    }) = bench.ask(first)
    else {
        panic!("not started")
    };
    assert_eq!(
        bench.ask(again.clone()),
        Ok(PartitionReply::Started {
            execution,
            created: false
        })
    );
    bench.fail_over();
    assert_eq!(
        bench.ask(again),
        Ok(PartitionReply::Started {
            execution,
            created: false
        })
    );
    assert_eq!(
        bench.ask(other),
        Err(Rejection::RequestIdReused("same".into()))
    );
    assert_eq!(bench.count(Table::Execution), 1);
}

#[test]
fn disarmed_flow_rejects_starts() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(1));
    let running = bench.start(flow, json!(1));
    let stop = DisarmFlow {
        tenant: TenantId::DEFAULT,
        flow,
        activation: 1,
        cancel_running: false,
        name: String::new(),
        owners: Default::default(),
        environment: Default::default(),
    };
    assert_eq!(
        bench.ask(PartitionCommand::Disarm(stop.clone())),
        Ok(PartitionReply::Done { changed: true })
    );
    assert_eq!(
        bench.ask(PartitionCommand::Disarm(stop)),
        Ok(PartitionReply::Done { changed: false })
    );
    let command = bench.start_command(flow, json!(1), "late");
    assert_eq!(bench.ask(command), Err(Rejection::FlowNotActive(flow)));
    assert_eq!(
        bench.state(running),
        ExecutionState::Running,
        "the running execution continues"
    );
    let stop = DisarmFlow {
        tenant: TenantId::DEFAULT,
        flow,
        activation: 1,
        cancel_running: true,
        name: String::new(),
        owners: Default::default(),
        environment: Default::default(),
    };
    bench.send(PartitionCommand::Disarm(stop));
    assert_eq!(bench.state(running), ExecutionState::Cancelled);
}

#[test]
fn delayed_arm_is_rejected_after_disarm() {
    let mut bench = Bench::new();
    let flow = FlowId::new(1, HOME, 99);
    bench.send(PartitionCommand::Disarm(DisarmFlow {
        tenant: TenantId::DEFAULT,
        flow,
        activation: 3,
        cancel_running: false,
        name: String::new(),
        owners: Default::default(),
        environment: Default::default(),
    }));
    let document =
        tidemill_flow::canonical_json(&tidemill_flow::parse(&chain(1)).expect("valid")[0]);
    let arm = ArmFlow {
        tenant: TenantId::DEFAULT,
        flow,
        name: "late".into(),
        version: 1,
        document: document.into(),
        content_hash: Hash::default(),
        activation: 3,
        without_workers: true,
        owners: Default::default(),
        started_by: Default::default(),
        co_starters: Vec::new(),
        environment: Default::default(),
    };
    assert_eq!(
        bench.ask(PartitionCommand::Arm(arm)),
        Err(Rejection::StaleActivation {
            flow,
            got: 3,
            current: 3
        })
    );
}

#[test]
fn arm_is_rejected_when_no_worker_serves_the_flow() {
    let mut bench = Bench::new();
    let flow = FlowId::new(1, HOME, 99);
    let document =
        tidemill_flow::canonical_json(&tidemill_flow::parse(&chain(2)).expect("valid")[0]);
    let arm = |without_workers| {
        PartitionCommand::Arm(ArmFlow {
            tenant: TenantId::DEFAULT,
            flow,
            name: "f".into(),
            version: 1,
            document: document.clone().into(),
            content_hash: Hash::default(),
            activation: 1,
            without_workers,
            owners: Default::default(),
            started_by: Default::default(),
            co_starters: Vec::new(),
            environment: Default::default(),
        })
    };
    assert_eq!(
        bench.ask(arm(false)),
        Err(Rejection::NotServed(vec!["w/f".into()]))
    );
    bench.worker(1, 1);
    assert_eq!(
        bench.ask(arm(false)),
        Ok(PartitionReply::Done { changed: true })
    );
}

#[test]
fn start_with_too_large_message_is_rejected() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(1));
    let records = bench.journal().len();
    let big = "x".repeat(tidemill_types::limits::MESSAGE_BYTES_DEFAULT);
    let command = bench.start_command(flow, json!(big), "big");
    let Err(Rejection::Invalid { field, reason }) = bench.ask(command) else {
        panic!("accepted")
    };
    assert_eq!(field, "message");
    assert!(reason.contains("4194304"), "{reason}");
    assert_eq!(
        (bench.journal().len(), bench.count(Table::Request)),
        (records, 0)
    );
}

#[test]
fn repeated_cancel_ends_an_execution_only_once() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(2));
    let id = bench.start(flow, json!(1));
    let held = bench.take();
    let cancel = CancelExecution {
        scope: Scope::open(),
        execution: id,
        reason: "enough".into(),
        request_id: "c".into(),
    };
    let cancel = PartitionCommand::Cancel(cancel);
    assert_eq!(
        bench.ask(cancel.clone()),
        Ok(PartitionReply::Cancelled { changed: true })
    );
    assert_eq!(
        bench.ask(cancel),
        Ok(PartitionReply::Cancelled { changed: true }),
        "the repeated request gets the first answer"
    );
    assert_eq!(bench.state(id), ExecutionState::Cancelled);
    assert_eq!(bench.step_states(id), [StepState::Cancelled]);
    assert_eq!(bench.count(Table::Lease), 0);
    let late = Outcome::Success {
        messages: vec![],
        node_state: None,
    };
    assert_eq!(bench.complete(held.task, late), CompletionStatus::LeaseLost);
    let later = CancelExecution {
        scope: Scope::open(),
        execution: id,
        reason: String::new(),
        request_id: "d".into(),
    };
    assert_eq!(
        bench.ask(PartitionCommand::Cancel(later)),
        Ok(PartitionReply::Cancelled { changed: false })
    );
    let unknown = ExecutionId::new(1, HOME, 12345);
    let cancel = CancelExecution {
        scope: Scope::open(),
        execution: unknown,
        reason: String::new(),
        request_id: "e".into(),
    };
    assert_eq!(
        bench.ask(PartitionCommand::Cancel(cancel)),
        Err(Rejection::ExecutionNotFound(unknown))
    );
}

#[test]
fn retention_removes_all_rows_except_the_journal() {
    let mut bench = Bench::with_worker(1);
    // After a shorter one, the request id stays for some time: see `remembering.rs`.
    let flow = bench.arm(&format!("{}retention: 24h\n", chain(2)));
    let id = bench.start(flow, json!(1));
    bench.echo_all();
    let cancel = CancelExecution {
        scope: Scope::open(),
        execution: id,
        reason: String::new(),
        request_id: "c".into(),
    };
    bench.send(PartitionCommand::Cancel(cancel));
    bench.advance((24 * 60 - 1) * 60 * 1_000);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    bench.fail_over();
    bench.advance(2 * 60 * 1_000);
    for table in [
        Table::Execution,
        Table::Step,
        Table::Message,
        Table::Request,
        Table::Timer,
        Table::ExecutionByFlow,
        Table::Activity,
    ] {
        assert_eq!(bench.count(table), 0, "{table:?}");
    }
    assert_eq!(
        bench.kinds_of(id).last().map(String::as_str),
        Some("execution.retired")
    );
}

#[test]
fn execution_ends_after_its_timeout() {
    let mut bench = Bench::new();
    let flow = bench.arm(&format!("{}timeout: 10s\n", chain(1)));
    let id = bench.start(flow, json!(1));
    bench.advance(9_000);
    assert_eq!(bench.state(id), ExecutionState::Running);
    bench.fail_over();
    bench.advance(1_000);
    assert_eq!(bench.state(id), ExecutionState::TimedOut);
    assert_eq!(bench.step_states(id), [StepState::Cancelled]);
}

#[test]
fn webhook_request_starts_only_a_version_with_the_guard_that_it_has_passed() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(1));
    let signed = "{webhook: {signature: {scheme: github, secret: a}}}";
    let cases = [
        ("{webhook: {reply: wait}}", "open", true),
        ("{webhook: {authentication: token}}", "open", false),
        ("{webhook: {authentication: token}}", "token", true),
        ("{webhook: false}", "open", false),
        (signed, "open", false),
        (signed, r#"open github "b" """#, false),
        (signed, r#"open github "a" """#, true),
    ];
    for (version, (trigger, guard, starts)) in (2..).zip(cases) {
        let graph = "{nodes: [{id: a, componentId: w, function: f}]}";
        bench.arm_version(
            flow,
            version,
            &format!("{{trigger: {trigger}, graph: {graph}}}"),
        );
        let PartitionCommand::Start(start) =
            bench.start_command(flow, json!(1), &format!("r{version}"))
        else {
            panic!("a start");
        };
        let webhook_guard = guard.to_owned();
        let started = bench.ask(PartitionCommand::Start(StartExecution {
            webhook_guard,
            ..start
        }));
        let expected = (!starts).then_some(Rejection::WebhookChanged);
        assert_eq!(started.err(), expected, "{trigger} with {guard}");
    }
}
