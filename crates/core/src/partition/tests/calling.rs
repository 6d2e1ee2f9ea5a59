//! Tests of sub-flows, with the caller and the called flow in two partitions.

mod accounts;
mod copies;
mod damaged;
mod disk_use;
mod each;
mod failed_items;
mod new_items;
mod order;
mod results;
mod seeds;
mod trials;
mod unread_files;

use tidemill_rows::table::{CallKind, CallMessage};
use tidemill_types::limits::{CALL_DEPTH_MAX, CALLS_UNANSWERED_BYTES_MAX, CALLS_UNANSWERED_MAX};

use super::*;

const CHILD: &str = "name: child\ngraph: {nodes: [{id: work, componentId: w, function: f}]}";

/// Returns a flow with one node, which has these fields and options.
fn calling(fields: &str, options: &str) -> String {
    let node =
        format!("id: call, componentId: subflow, function: run, fields: {{{fields}}}, {options}");
    format!("name: parent\ngraph: {{nodes: [{{{node}}}]}}")
}

/// Two partitions, and the catalog's part in calls.
struct Pair {
    caller: Bench,
    called: Bench,
    parent: FlowId,
    names: BTreeMap<&'static str, FlowId>,
}

impl Pair {
    fn new(parent: &str, child: &str) -> Self {
        Self::with_config(parent, child, &PartitionConfig::default())
    }

    fn with_config(parent: &str, child: &str, config: &PartitionConfig) -> Self {
        let mut caller = Bench::with_config(config.clone());
        let mut called = Bench::with_config(config.clone());
        called.home = PartitionId(2);
        called.fail_over();
        called.worker(1, 10_000);
        let (parent, child) = (caller.arm(parent), called.arm(child));
        let names = [("parent", parent), ("child", child)].into();
        Self {
            caller,
            called,
            parent,
            names,
        }
    }

    fn start(&mut self, data: Value) -> ExecutionId {
        let id = self.caller.start(self.parent, data);
        self.exchange();
        id
    }

    /// Returns what both partitions have sent since the last call.
    fn sent(&mut self) -> Vec<CallMessage> {
        let mut sent = std::mem::take(&mut self.caller.mail);
        sent.append(&mut self.called.mail);
        sent
    }

    fn deliver(&mut self, message: CallMessage) {
        let bench = match message.to() {
            PartitionId::CATALOG => {
                let flow = self.names.get(&*message.name).copied();
                return self.deliver(message.found(flow));
            }
            HOME => &mut self.caller,
            _ => &mut self.called,
        };
        bench.send(PartitionCommand::Call(Box::new(message)));
    }

    /// Delivers messages until there are none. Returns those of the kind `held` instead of delivering them.
    fn exchange_except(&mut self, held: Option<CallKind>) -> Vec<CallMessage> {
        let mut kept = Vec::new();
        loop {
            for bench in [&mut self.caller, &mut self.called] {
                while bench
                    .partition
                    .next_due()
                    .is_some_and(|due| due <= bench.now)
                {
                    bench.advance(0);
                }
            }
            let sent = self.sent();
            if sent.is_empty() {
                return kept;
            }
            for message in sent {
                match Some(message.kind) == held {
                    true => kept.push(message),
                    false => self.deliver(message),
                }
            }
        }
    }

    fn exchange(&mut self) {
        self.exchange_except(None);
    }

    fn advance(&mut self, ms: u64) {
        self.caller.advance(ms);
        self.called.advance(ms);
    }

    /// Lets enough time pass for every message to be sent again, and delivers them.
    fn wait(&mut self) {
        for _ in 0..2 {
            self.advance(5_000);
            self.exchange();
        }
    }

    fn finish(&mut self, data: &[Value]) {
        let task = self.called.take().task;
        self.called.succeed(task, data);
        self.exchange();
    }

    fn fail(&mut self) {
        let task = self.called.take().task;
        self.called.fail(task, true);
        self.exchange();
    }

    fn cancel(&mut self, execution: ExecutionId) {
        self.caller.cancel_by_hand(execution);
    }

    fn redrive(&mut self, execution: ExecutionId) {
        self.caller.entropy += 1;
        let request_id = format!("redrive {}", self.caller.entropy);
        self.caller.redrive(execution, &request_id);
    }

    /// Returns all executions that the called partition has ever started, oldest first.
    fn children(&self) -> Vec<ExecutionId> {
        let journal = self.called.journal().into_iter();
        let starts = journal.filter(|record| record.kind == "execution.started");
        starts.filter_map(|record| record.execution).collect()
    }

    fn error(&self, id: ExecutionId) -> ErrorRow {
        assert_eq!(self.caller.state(id), ExecutionState::Failed);
        self.caller.steps(id)[&0].error.clone().expect("an error")
    }

    #[track_caller]
    fn assert_nothing_is_open(&self) {
        for bench in [&self.caller, &self.called] {
            assert_eq!(
                [Table::Call, Table::Return].map(|table| bench.count(table)),
                [0, 0]
            );
            assert_eq!(bench.partition.outbox.next_due(bench.now), None);
        }
    }
}

#[test]
fn step_returns_what_the_called_flow_returns() {
    for (returned, expected) in [
        (vec![json!({"b": 2})], json!({"b": 2})),
        (vec![json!(1), json!(2)], json!([1, 2])),
        (vec![], json!(null)),
    ] {
        let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
        let id = pair.start(json!({"a": 1}));
        assert_eq!(value(&pair.called.grants[0].inputs[0].0), json!({"a": 1}));
        assert!(pair.caller.partition.executions.is_empty(), "it only waits");
        pair.finish(&returned);
        assert_eq!(pair.caller.state(id), ExecutionState::Succeeded);
        assert_eq!(pair.caller.outputs(id, 0), [expected]);
        let child = pair.children()[0];
        assert_eq!(
            pair.caller.steps(id)[&0]
                .calls
                .as_ref()
                .and_then(|calls| calls.execution),
            Some(child)
        );
        let child = pair.called.execution(child);
        assert_eq!(child.trigger, ExecutionTrigger::Subflow);
        assert_eq!(child.parent.map(|parent| parent.call.execution), Some(id));
        pair.assert_nothing_is_open();
    }
}

#[test]
fn data_and_output_map_the_messages_and_respond_decides_the_result() {
    let fields =
        r#"flow: child, data: {id: "{% order %}"}, output: "{% $merge([$, $response.body]) %}""#;
    let child = r#"{name: child, graph: {nodes: [
        {id: a, componentId: respond, function: reply, fields: {expression: "{'body': {'twice': id * 2}}"}}]}}"#;
    let mut pair = Pair::new(&calling(fields, ""), child);
    let id = pair.start(json!({"order": 7}));
    assert_eq!(
        pair.caller.outputs(id, 0),
        [json!({"order": 7, "twice": 14})]
    );
}

#[test]
fn only_the_success_of_the_called_flow_is_a_success() {
    let mut pair = Pair::new(
        &calling("flow: child", ""),
        &format!("{CHILD}\ntimeout: 5s"),
    );
    let failed = pair.start(json!(1));
    pair.fail();
    let error = pair.error(failed);
    assert_eq!(error.code, "SUBFLOW_FAILED");
    assert!(
        error
            .message
            .ends_with("has failed at `work` with BROKEN: it broke"),
        "{error:?}"
    );
    let cancelled = pair.start(json!(2));
    pair.called.cancel_by_hand(pair.children()[1]);
    let late = pair.start(json!(3));
    pair.wait();
    assert_eq!(pair.error(cancelled).code, "SUBFLOW_CANCELLED");
    assert_eq!(pair.error(late).code, "SUBFLOW_TIMED_OUT");
    assert_eq!(pair.children().len(), 3, "none starts again by itself");
    pair.assert_nothing_is_open();
}

#[test]
fn redrive_continues_a_failed_execution_and_replaces_a_cancelled_one() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    let id = pair.start(json!(1));
    pair.fail();
    pair.redrive(id);
    pair.exchange();
    let key = pair.called.take().idempotency_key;
    let [first] = pair.children()[..] else {
        panic!("the same execution continues")
    };
    // The new executions have the same keys, although their flow has changed.
    let mut running = first;
    for version in [2, 3] {
        pair.called.grants.clear();
        pair.called.cancel_by_hand(running);
        pair.called.arm_version(pair.names["child"], version, CHILD);
        pair.exchange();
        pair.redrive(id);
        pair.exchange();
        let grant = &pair.called.grants[0];
        assert_eq!((grant.version, &grant.idempotency_key), (version, &key));
        running = grant.task.step.execution;
    }
    assert_eq!(pair.children().len(), 3);
    pair.finish(&[json!("done")]);
    assert_eq!(pair.caller.outputs(id, 0), [json!("done")]);
    pair.assert_nothing_is_open();
}

#[test]
fn cancel_and_timeout_reach_the_called_flow_through_a_new_leader() {
    let mut pair = Pair::new(&calling("flow: child", "timeout: 3s"), CHILD);
    let (cancelled, late) = (pair.start(json!(1)), pair.start(json!(2)));
    pair.cancel(cancelled);
    pair.advance(3_000);
    assert_eq!(pair.error(late).code, "SUBFLOW_TIMED_OUT");
    pair.sent();
    pair.caller.fail_over();
    pair.exchange();
    let states = pair.children().into_iter().map(|id| pair.called.state(id));
    assert_eq!(states.collect::<Vec<_>>(), [ExecutionState::Cancelled; 2]);
    pair.assert_nothing_is_open();
}

#[test]
fn cancel_that_overtakes_the_start_prevents_it() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    let id = pair.caller.start(pair.parent, json!(1));
    let start = pair.exchange_except(Some(CallKind::Start)).remove(0);
    pair.cancel(id);
    pair.exchange();
    pair.deliver(start);
    pair.exchange();
    assert_eq!(pair.children(), []);
    pair.assert_nothing_is_open();
    pair.advance(pair.called.config.start_request_kept_ms);
    assert_eq!(
        [Table::Request, Table::DiskUse].map(|table| pair.called.count(table)),
        [0, 0]
    );
}

#[test]
fn result_outlasts_the_retention_and_a_late_start_begins_nothing() {
    let mut pair = Pair::new(
        &calling("flow: child", ""),
        &format!("{CHILD}\nretention: 1ms"),
    );
    let id = pair.caller.start(pair.parent, json!(1));
    let start = pair.exchange_except(Some(CallKind::Start)).remove(0);
    pair.deliver(start.clone());
    let task = pair.called.take().task;
    pair.called.succeed(task, &[json!("kept")]);
    pair.advance(10);
    pair.sent();
    assert_eq!(pair.called.count(Table::Execution), 0);
    pair.called.fail_over();
    pair.wait();
    assert_eq!(pair.caller.outputs(id, 0), [json!("kept")]);
    pair.deliver(start);
    pair.exchange();
    assert_eq!(pair.children().len(), 1);
    pair.assert_nothing_is_open();
}

#[test]
fn step_that_does_not_wait_ends_with_the_start() {
    let mut pair = Pair::new(&calling("flow: child, wait: false", ""), CHILD);
    let id = pair.caller.start(pair.parent, json!(1));
    let started = pair.exchange_except(Some(CallKind::Started));
    assert_eq!(
        (started.len(), pair.caller.state(id)),
        (1, ExecutionState::Running)
    );
    pair.wait();
    assert_eq!(pair.caller.outputs(id, 0), [json!(1)]);
    let other = pair.caller.start(pair.parent, json!(2));
    pair.exchange_except(Some(CallKind::Started));
    pair.cancel(other);
    pair.exchange();
    let states = pair.children().into_iter().map(|id| pair.called.state(id));
    assert_eq!(states.collect::<Vec<_>>(), [ExecutionState::Running; 2]);
    pair.assert_nothing_is_open();
}

#[test]
fn flow_that_is_not_active_is_tried_again_and_then_fails_the_step() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    let child = pair.names.remove("child").expect("armed");
    let early = pair.start(json!(1));
    pair.names.insert("child", child);
    pair.wait();
    pair.finish(&[json!(1)]);
    assert_eq!(pair.caller.state(early), ExecutionState::Succeeded);
    // The catalog has the first flow, but nobody has started it. It does not have the second one.
    for flow in [Some(FlowId::new(0, PartitionId(2), 9)), None] {
        pair.names = flow.map(|flow| ("child", flow)).into_iter().collect();
        let id = pair.start(json!(2));
        assert_eq!(pair.caller.state(id), ExecutionState::Running);
        pair.wait();
        assert_eq!(pair.error(id).code, "SUBFLOW_NOT_ACTIVE");
        pair.assert_nothing_is_open();
    }
}

#[test]
fn overloaded_flow_lets_its_callers_wait_and_then_rejects_their_clients() {
    let config = PartitionConfig {
        flow_backlog_max: 2,
        ..PartitionConfig::default()
    };
    let child = CHILD.replace("componentId: w", "componentId: absent");
    let mut pair = Pair::with_config(&calling("flow: child", ""), &child, &config);
    let ids = [1, 2, 3, 4].map(|n| pair.start(json!(n)));
    (0..5).for_each(|_| pair.wait());
    assert_eq!(pair.children().len(), 2);
    assert_eq!(
        ids.map(|id| pair.caller.state(id)),
        [ExecutionState::Running; 4]
    );
    let start = pair.caller.start_command(pair.parent, json!(5), "5");
    assert!(matches!(
        pair.caller.ask(start),
        Err(Rejection::BacklogFull { .. })
    ));
    ids[..2].iter().for_each(|id| pair.cancel(*id));
    pair.wait();
    assert_eq!(pair.children().len(), 4);
}

#[test]
fn flow_that_calls_itself_stops_at_the_limit() {
    let mut pair = Pair::new(&calling("flow: parent", ""), CHILD);
    let id = pair.start(json!(1));
    assert_eq!(
        pair.caller.count(Table::Execution),
        1 + CALL_DEPTH_MAX as usize
    );
    assert!(pair.error(id).message.contains("SUBFLOW_TOO_DEEP"));
    pair.assert_nothing_is_open();
}

#[test]
fn flow_that_calls_itself_finishes_a_tree_that_exceeds_its_backlog() {
    let config = PartitionConfig {
        flow_backlog_max: 4,
        ..PartitionConfig::default()
    };
    // Each execution has three steps that call the flow, down to the level 0.
    let tree = r#"{name: parent, multiRoot: true, graph: {nodes: [
        &call {id: a, componentId: subflow, function: run, fields: {flow: parent, each: "{% $ > 0 ? [$ - 1] : [] %}"}},
        {<<: *call, id: b}, {<<: *call, id: c}]}}"#;
    let mut pair = Pair::with_config(tree, CHILD, &config);
    let id = pair.start(json!(4));
    (0..100).for_each(|_| pair.wait());
    assert_eq!(pair.caller.state(id), ExecutionState::Succeeded);
    assert_eq!(pair.caller.count(Table::Execution), 1 + 3 + 9 + 27 + 81);
}

#[test]
fn start_is_not_repeated_after_a_long_execution_whose_result_is_not_confirmed() {
    let mut pair = Pair::new(
        &calling("flow: child", ""),
        "{name: child, retention: 1ms, graph: {nodes: [{id: a, componentId: wait, function: delay, fields: {duration: 2d}}]}}",
    );
    let id = pair.start(json!(1));
    for _ in 0..6 {
        pair.advance(pair.called.config.start_request_kept_ms);
        pair.exchange_except(Some(CallKind::Ended));
        pair.caller.fail_over();
        pair.exchange_except(Some(CallKind::Ended));
    }
    pair.wait();
    assert_eq!(
        (pair.caller.state(id), pair.children().len()),
        (ExecutionState::Succeeded, 1)
    );
}

#[test]
fn caller_from_before_a_redrive_does_not_wait_for_ever_after_a_restore() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    let id = pair.start(json!(1));
    let backup = pair.caller.rows.clone();
    pair.fail();
    pair.redrive(id);
    pair.exchange();
    pair.finish(&[json!("done")]);
    pair.caller.rows = backup;
    pair.caller.fail_over();
    pair.exchange();
    assert_eq!(pair.error(id).code, "SUBFLOW_LOST");
    pair.redrive(id);
    pair.exchange();
    assert_eq!(
        (pair.caller.outputs(id, 0), pair.children().len()),
        (vec![json!("done")], 1)
    );
}

#[test]
fn caller_that_is_set_aside_gets_its_result_when_it_continues() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    let id = pair.start(json!(1));
    pair.caller.partition.leave_alone(Culprit::Execution(id));
    pair.finish(&[json!("done")]);
    pair.wait();
    assert_eq!(
        (pair.caller.state(id), pair.called.count(Table::Return)),
        (ExecutionState::Running, 1)
    );
    pair.caller.fail_over();
    pair.wait();
    assert_eq!(pair.caller.outputs(id, 0), [json!("done")]);
}

#[test]
fn callers_that_wait_for_their_turns_do_not_block_the_calls_before_them() {
    let config = PartitionConfig {
        backlog_max: 8,
        ..PartitionConfig::default()
    };
    let mut pair = Pair::with_config(
        &format!("{}\nconcurrency: 1", calling("flow: child", "")),
        CHILD,
        &config,
    );
    // In the partition of the caller, which has filled the backlog of its tenant.
    pair.caller.partition.has_tenants = true;
    let child = pair
        .caller
        .arm("{name: child, graph: {nodes: [{id: a, componentId: log, function: write}]}}");
    pair.names.insert("child", child);
    let ids = [1, 2, 3, 4].map(|n| pair.caller.start(pair.parent, json!(n)));
    pair.wait();
    assert_eq!(
        ids.map(|id| pair.caller.state(id)),
        [ExecutionState::Succeeded; 4]
    );
}

#[test]
fn redriven_call_does_not_replace_a_newer_execution() {
    let child = format!("{CHILD}\nconcurrency: {{overlap: cancelPrevious}}");
    let mut pair = Pair::new(&calling("flow: child", ""), &child);
    let (old, new) = (pair.start(json!(1)), pair.start(json!(2)));
    assert_eq!(pair.error(old).code, "SUBFLOW_CANCELLED");
    pair.redrive(old);
    pair.wait();
    assert_eq!(
        [old, new].map(|id| pair.caller.state(id)),
        [ExecutionState::Running; 2]
    );
}

#[test]
fn partition_without_answers_gets_only_a_window_of_messages() {
    let large = "x".repeat(CALLS_UNANSWERED_BYTES_MAX / 4);
    for (data, count, expected) in [("", 300, CALLS_UNANSWERED_MAX), (&*large, 6, 4)] {
        let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
        for _ in 0..count {
            pair.caller.start(pair.parent, json!(data));
        }
        assert_eq!(pair.exchange_except(Some(CallKind::Start)).len(), expected);
        pair.caller.fail_over();
        assert_eq!(pair.exchange_except(Some(CallKind::Start)).len(), expected);
        pair.wait();
        assert_eq!(pair.children().len(), count);
    }
}

#[test]
fn partitions_from_different_moments_of_a_backup_finish_the_call() {
    const MOMENTS: usize = 3;
    for (of_caller, of_called) in (0..MOMENTS * MOMENTS).map(|n| (n / MOMENTS, n % MOMENTS)) {
        let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
        let id = pair.caller.start(pair.parent, json!(1));
        let copy = |pair: &Pair| (pair.caller.rows.clone(), pair.called.rows.clone());
        let mut backups = vec![copy(&pair)];
        pair.exchange();
        backups.push(copy(&pair));
        pair.finish(&[json!("done")]);
        backups.push(copy(&pair));
        pair.caller.rows = backups[of_caller].0.clone();
        pair.called.rows = backups[of_called].1.clone();
        pair.caller.fail_over();
        pair.called.fail_over();
        pair.called.worker(2, 10);
        for _ in 0..10 {
            pair.wait();
            if !pair.called.grants.is_empty() {
                pair.finish(&[json!("done")]);
            }
        }
        assert_eq!(
            pair.caller.outputs(id, 0),
            [json!("done")],
            "{of_caller} {of_called}"
        );
        assert!(pair.children().len() <= 1);
        pair.assert_nothing_is_open();
    }
}

#[test]
fn flow_with_calls_does_not_start_beside_an_older_release() {
    let mut bench = Bench::new();
    bench.partition.set_level(Feature::Calls.level() - 1);
    let document = tidemill_flow::parse(&calling("flow: child", "")).expect("a document");
    let plan = tidemill_flow::compile(&document[0]).expect("a plan");
    let checked = bench
        .partition
        .check_served(TenantId::DEFAULT, &"".into(), &plan, true);
    assert!(checked.is_err_and(|rejection| rejection.to_string().contains("upgrade all nodes")));
}
