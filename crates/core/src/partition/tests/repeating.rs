//! Tests of what stays the same when something runs again: after the restore of a backup, or because a caller repeats it.

use std::collections::BTreeSet;

use tidemill_rows::{
    journal::kind,
    table::{RequestRow, ScheduleChange, start_request_key},
};

use super::{scheduling::every_second, *};

impl Bench {
    /// Replaces the rows with those of a backup, as a new leader finds them.
    fn restore(&mut self, backup: &MemoryRows) {
        self.rows = backup.clone();
        self.fail_over();
        self.worker(1, 100);
        self.grants.clear();
    }

    /// Completes the tasks of a flow in order. Returns their idempotency keys.
    fn keys(&mut self) -> Vec<String> {
        let mut keys = Vec::new();
        while !self.grants.is_empty() {
            let grant = self.take();
            let data: Vec<Value> = grant.inputs.iter().map(|(m, _)| value(m)).collect();
            keys.push(grant.idempotency_key);
            self.succeed(grant.task, &data);
        }
        keys
    }
}

#[test]
fn run_after_a_restore_sends_the_same_idempotency_keys() {
    let mut bench = Bench::with_worker(100);
    let flow = bench.arm(&every_second("").replace(&chain(1), &chain(3)));
    let backup = bench.rows.clone();
    bench.advance(1_000);
    let first = bench.keys();
    assert_eq!(first.len(), 3);
    assert!(first[0] != first[1] && first[1] != first[2] && first[0] != first[2]);
    let next = {
        bench.advance(1_000);
        bench.keys()
    };
    assert!(
        !next.contains(&first[0]),
        "another occurrence has other keys"
    );
    // The occurrence is late now, and its execution has another id.
    bench.restore(&backup);
    bench.advance(500);
    let again = bench.keys();
    assert!(again == next || again == first, "{again:?}");

    // The same applies to requests with ids, whatever their headers say.
    let backup = bench.rows.clone();
    let run = |bench: &mut Bench, data: Value, header: &str| {
        bench.restore(&backup);
        let PartitionCommand::Start(mut start) = bench.start_command(flow, data, "order-1") else {
            panic!("a start");
        };
        let header = ("date".to_owned(), header.to_owned());
        start.message.headers = [header].into();
        start.request_id_only = true;
        bench.send(PartitionCommand::Start(start));
        bench.keys()
    };
    let first = run(&mut bench, json!(1), "monday");
    assert_eq!(run(&mut bench, json!(1), "tuesday"), first);
    // An API must not take another request for a repeated one.
    assert_ne!(run(&mut bench, json!(2), "monday")[0], first[0]);
}

#[test]
fn keys_do_not_depend_on_which_branch_ends_first_and_are_never_shared() {
    let node = |id| format!("{{id: {id}, componentId: w, function: f}}");
    let nodes = ["a", "b", "c", "d"].map(node).join(", ");
    let edges = "{source: a, target: c}, {source: b, target: c}, {source: c, target: d}";
    let mut bench = Bench::with_worker(100);
    let flow = bench.arm(&format!(
        "name: f\nmultiRoot: true\ngraph: {{nodes: [{nodes}], edges: [{edges}]}}"
    ));
    let backup = bench.rows.clone();
    let mut run = |is_reversed: bool| {
        bench.restore(&backup);
        let start = bench.start_command(flow, json!(1), "order-1");
        bench.send(start);
        let mut roots = [bench.take(), bench.take()];
        if is_reversed {
            roots.reverse();
        }
        for root in roots {
            // Equal messages are different work.
            let data = json!(&*root.node);
            bench.succeed(root.task, &[data.clone(), data]);
        }
        bench.keys().into_iter().collect::<BTreeSet<_>>()
    };
    let first = run(false);
    assert_eq!(first.len(), 8);
    assert_eq!(run(true), first);
}

#[test]
fn backfill_of_missed_occurrences_has_the_keys_that_they_had_before_a_restore() {
    let mut bench = Bench::with_worker(100);
    let flow = bench.arm(&every_second(""));
    let running = bench.rows.clone();
    bench
        .change(flow, ScheduleChange::Pause, "p1")
        .expect("paused");
    let paused = bench.rows.clone();
    bench.restore(&running);
    bench.advance(1_000);
    let first = bench.keys();
    assert_eq!(first.len(), 1);
    bench.advance(500);
    let mut backfill = |only_missed| {
        bench.restore(&paused);
        let mut command = bench.backfill_command(flow, (1, 2), "b1");
        (command.to, command.only_missed) = (command.from.plus_millis(1), only_missed);
        bench.backfilled(command);
        bench.advance(0);
        bench.keys()
    };
    assert_eq!(backfill(true), first);
    let again = backfill(false);
    assert!(
        again.len() == 1 && again != first,
        "people ask for a second run"
    );
}

#[test]
fn all_attempts_of_a_step_have_the_same_idempotency_key() {
    let mut bench = Bench::with_worker(100);
    let retried = chain(1).replace("function: f", "function: f, retry: {maxAttempts: 3}");
    let flow = bench.arm(&retried);
    // An older release may lead the partition again until the cluster has the level.
    bench.partition.set_level(0);
    let id = bench.start(flow, json!(1));
    bench.partition.set_level(u32::MAX);
    let first = bench.take();
    assert_eq!(first.idempotency_key, first.task.step.to_string());
    bench.fail(first.task, false);
    bench.advance(3_600_000);
    let second = bench.take();
    assert_eq!(second.task.step.execution, id);
    assert_eq!(second.idempotency_key, first.idempotency_key);
    bench.succeed(second.task, &[]);

    bench.start(flow, json!(1));
    let first = bench.take();
    bench.fail(first.task, true);
    let redrive = RedriveExecution {
        scope: Scope::open(),
        execution: first.task.step.execution,
        steps: Vec::new(),
        request_id: "again".into(),
        expected_ended_at: None,
    };
    bench.send(PartitionCommand::Redrive(redrive));
    assert_eq!(bench.take().idempotency_key, first.idempotency_key);
}

#[test]
fn webhook_request_is_only_repeated_with_the_same_content() {
    let mut bench = Bench::with_worker(100);
    let flow = bench.arm(&chain(1));
    let webhook = |bench: &mut Bench, change: &dyn Fn(&mut StartExecution)| {
        let PartitionCommand::Start(mut start) = bench.start_command(flow, json!(1), "hook/1")
        else {
            panic!("a start");
        };
        start.message.metadata = Bytes::from_static(br#"{"method":"POST"}"#);
        start.request_id_only = true;
        start.trigger = ExecutionTrigger::Webhook;
        change(&mut start);
        bench.ask(PartitionCommand::Start(start))
    };
    let first = webhook(&mut bench, &|_| {});
    let Ok(PartitionReply::Started { execution, .. }) = first else {
        panic!("{first:?}");
    };
    let created = false;
    let repeated = Ok(PartitionReply::Started { execution, created });
    let with_date = |start: &mut StartExecution| {
        start.message.headers = [("date".to_owned(), "tuesday".to_owned())].into();
    };
    assert_eq!(webhook(&mut bench, &with_date), repeated);

    let reused = Err(Rejection::RequestIdReused("hook/1".into()));
    let changes: [&dyn Fn(&mut StartExecution); 4] = [
        &|start| start.message.data = Bytes::from_static(b"2"),
        &|start| start.message.metadata = Bytes::from_static(br#"{"method":"GET"}"#),
        &|start| start.message.attachments = [("payload".to_owned(), Bytes::new())].into(),
        &|start| start.scope.actor = "user:eve".into(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        assert_eq!(webhook(&mut bench, change), reused, "change {number}");
    }

    // An older release has stored the request without its content.
    let key = start_request_key(HOME, bench.scope.tenant, "hook/1");
    let row = bench.rows.get(&key).expect("rows").expect("a request");
    let mut row = RequestRow::from_bytes(row).expect("a row");
    row.webhook = None;
    let value = row.to_bytes();
    bench.rows.apply(&[Mutation::Put { key, value }]);
    assert_eq!(webhook(&mut bench, changes[0]), repeated);
}

#[test]
fn journal_has_only_hashes_of_request_ids() {
    let mut bench = Bench::with_worker(100);
    let flow = bench.arm(&every_second(""));
    let start = bench.start_command(flow, json!(1), "order-17");
    bench.ask(start).expect("started");
    bench.advance(1_000);
    let journal = bench.journal();
    let started = journal
        .iter()
        .filter(|record| record.kind == kind::EXECUTION_STARTED);
    let ids: Vec<&str> = started.map(|record| &*record.request_id).collect();
    // The output of `printf order-17 | sha256sum`.
    let hash = "sha256:72a90ea3da8b5dd01bde2f27314e02e217f935182ea573a7ff9b5f5060ef996b";
    assert_eq!(ids[0], hash);
    // The id of a scheduled start tells for which time it is, and is no secret.
    assert!(ids[1].starts_with("schedule/"), "{ids:?}");
    let has_id = |record: &JournalRecord| format!("{record:?}").contains("order-17");
    assert!(!journal.iter().any(has_id));
}

#[test]
fn each_flow_has_its_own_request_ids() {
    let mut bench = Bench::with_config(PartitionConfig {
        retention_ms: 1_000,
        start_request_kept_ms: 1_000,
        ..PartitionConfig::default()
    });
    bench.worker(1, 100);
    let flows = [(); 3].map(|()| bench.arm(&chain(1)));
    let start = |bench: &mut Bench, flow| {
        let command = bench.start_command(flow, json!(1), "order-4711");
        match bench.ask(command) {
            Ok(PartitionReply::Started { execution, created }) => (execution, created),
            other => panic!("{other:?}"),
        }
    };
    let ids = flows.map(|flow| {
        let (id, created) = start(&mut bench, flow);
        assert!(created);
        assert_eq!(start(&mut bench, flow), (id, false));
        id
    });
    let other = bench.start_command(flows[1], json!(2), "order-4711");
    let reused = Err(Rejection::RequestIdReused("order-4711".into()));
    assert_eq!(bench.ask(other), reused);
    // The first execution is removed after its retention. The others are still found.
    let first = bench.take();
    assert_eq!(first.task.step.execution, ids[0]);
    bench.succeed(first.task, &[]);
    bench.advance(2_000);
    assert_eq!(bench.count(Table::Request), 2);
    for at in [1, 2] {
        assert_eq!(start(&mut bench, flows[at]), (ids[at], false));
    }
    assert!(start(&mut bench, flows[0]).1, "the id is free again");
    bench.echo_all();
    bench.advance(2_000);
    assert_eq!(bench.count(Table::Request), 0);
}

#[test]
fn nobody_uses_up_the_request_ids_of_another_account() {
    let mut bench = Bench::with_config(PartitionConfig {
        retention_ms: 1_000,
        start_request_kept_ms: 1_000,
        ..PartitionConfig::default()
    });
    bench.worker(1, 100);
    let flow = bench.arm(&chain(1));
    let start = |bench: &mut Bench, account: &str, data: u64, trigger| {
        let PartitionCommand::Start(mut start) =
            bench.start_command(flow, json!(data), "order-4711")
        else {
            panic!("a start");
        };
        start.scope.actor = account.into();
        start.trigger = trigger;
        match bench.ask(PartitionCommand::Start(start)) {
            Ok(PartitionReply::Started { execution, created }) => Ok((execution, created)),
            Ok(other) => panic!("{other:?}"),
            Err(rejection) => Err(rejection),
        }
    };
    let reused = Err(Rejection::RequestIdReused("order-4711".into()));
    for trigger in [ExecutionTrigger::Webhook, ExecutionTrigger::Request] {
        let (eve, _) = start(&mut bench, "user:eve", 0, trigger).expect("started");
        // An older release may lead the partition again, and would not find the second row.
        bench.partition.set_level(0);
        assert_eq!(start(&mut bench, "user:ada", 1, trigger), reused);
        bench.partition.set_level(u32::MAX);
        let (ada, created) = start(&mut bench, "user:ada", 1, trigger).expect("started");
        assert!(created && ada != eve);
        assert_eq!(start(&mut bench, "user:ada", 1, trigger), Ok((ada, false)));
        assert_eq!(start(&mut bench, "user:eve", 0, trigger), Ok((eve, false)));
        assert_eq!(start(&mut bench, "user:ada", 2, trigger), reused);
        assert_eq!(start(&mut bench, "user:eve", 1, trigger), reused);
        assert_eq!(bench.count(Table::Request), 2);
        bench.echo_all();
        bench.advance(2_000);
        assert_eq!(bench.count(Table::Request), 0);
    }

    // The same order of two customers must not be one order for the APIs.
    for account in ["user:eve", "user:ada"] {
        let started = start(&mut bench, account, 1, ExecutionTrigger::Webhook);
        assert!(started.expect("started").1);
    }
    let keys = bench.keys();
    assert_ne!(keys[0], keys[1]);
    bench.advance(2_000);

    // A program that repeats its requests after a change of its account starts nothing twice.
    let trigger = ExecutionTrigger::Request;
    let (first, _) = start(&mut bench, "service:old", 1, trigger).expect("started");
    let again = start(&mut bench, "service:new", 1, trigger);
    assert_eq!(again, Ok((first, false)));
}
