//! Tests the end of executions with very many live steps, and the removal of deleted flows. Both run in slices.

use tidemill_rows::journal::kind;

use super::*;

/// Maximum number of rows in a batch. The end of a step needs three of them.
const ROWS: usize = 40;
/// A number of steps that can end in one batch.
const SLICE: usize = 10;

impl Bench {
    /// Creates a partition with small batches and short retention times.
    pub(super) fn sliced(limit: u32) -> Self {
        let mut bench = Self::with_config(PartitionConfig {
            batch: BatchLimits {
                rows: ROWS,
                ..BatchLimits::default()
            },
            deleted_flow_kept_ms: 60_000,
            retention_ms: 1_000,
            ..PartitionConfig::default()
        });
        if limit > 0 {
            bench.worker(1, limit);
        }
        bench
    }

    /// Starts an execution. Its first step returns `count` messages, which create as many steps of the next flow node.
    fn fanned_out(&mut self, flow: FlowId, count: usize) -> ExecutionId {
        let id = self.start(flow, json!(1));
        let first = self.take();
        let data: Vec<Value> = (0..count).map(|n| json!(n)).collect();
        self.succeed(first.task, &data);
        id
    }

    pub(super) fn cancel(&mut self, id: ExecutionId, request_id: &str) -> bool {
        let command = CancelExecution {
            scope: self.scope.clone(),
            execution: id,
            reason: "enough".into(),
            request_id: request_id.into(),
        };
        match self.ask(PartitionCommand::Cancel(command)) {
            Ok(PartitionReply::Cancelled { changed }) => changed,
            other => panic!("{other:?}"),
        }
    }

    fn live(&self, id: ExecutionId) -> usize {
        let steps = self.steps(id);
        steps.values().filter(|step| step.state.is_live()).count()
    }

    pub(super) fn forget(&mut self, flow: FlowId) -> bool {
        let tenant = self.scope.tenant;
        match self.ask(PartitionCommand::Forget { flow, tenant }) {
            Ok(PartitionReply::Done { changed }) => changed,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn disarm_newest(&mut self, flow: FlowId) {
        let activation = self.activation;
        self.send(PartitionCommand::Disarm(DisarmFlow {
            tenant: self.scope.tenant,
            flow,
            activation,
            cancel_running: false,
            name: String::new(),
            owners: Default::default(),
            environment: Default::default(),
        }));
    }

    pub(super) fn journal_kinds(&self, wanted: &str) -> usize {
        self.journal().iter().filter(|r| r.kind == wanted).count()
    }
}

#[test]
fn cancelled_execution_starts_no_steps_while_it_ends_in_slices() {
    let mut bench = Bench::sliced(4);
    let flow = bench.arm(&chain(2));
    let id = bench.fanned_out(flow, 35);
    let held: Vec<TaskId> = bench.grants.drain(..).map(|grant| grant.task).collect();
    assert_eq!(held.len(), 4);
    assert!(bench.cancel(id, "r"));
    let left = bench.live(id);
    assert!((1..35).contains(&left), "{left}");
    assert_eq!(bench.state(id), ExecutionState::Running);
    assert!(
        bench.cancel(id, "r"),
        "the repeated request gets the first answer"
    );
    assert!(
        !bench.cancel(id, "another"),
        "the execution is already being cancelled"
    );
    // The worker has lost its leases, so its completions are rejected. It gets no other step of this execution.
    for task in held {
        let outcome = Outcome::Success {
            messages: vec![output(json!("late"))],
            node_state: None,
        };
        assert_eq!(bench.complete(task, outcome), CompletionStatus::LeaseLost);
    }
    bench.worker(2, 100);
    assert!(bench.grants.is_empty(), "no step begins");
    bench.advance(5);
    assert!(bench.live(id) < left, "each slice makes progress");
    // A new leader continues with the next slice.
    // Its recovered queues contain steps of this execution, but it must not lease them.
    bench.fail_over();
    bench.worker(1, 100);
    assert!(
        bench.grants.is_empty(),
        "no step begins on the new leader either"
    );
    bench.advance(5);
    bench.advance(5);
    assert_eq!(
        (bench.live(id), bench.state(id)),
        (0, ExecutionState::Cancelled)
    );
    for table in [Table::Queue, Table::Lease] {
        assert_eq!(bench.count(table), 0, "{table:?}");
    }
    assert_eq!(bench.journal_kinds(kind::EXECUTION_ENDING), 1);
    assert_eq!(bench.journal_kinds(kind::STEP_CANCELLED), 35);
    assert_eq!(bench.journal_kinds(kind::EXECUTION_CANCELLED), 1);
    // Other executions run as before.
    bench.start(flow, json!(2));
    let other = bench.take();
    bench.succeed(other.task, &[]);
}

#[test]
fn cancelled_execution_with_few_steps_ends_in_one_batch() {
    let mut bench = Bench::sliced(4);
    let flow = bench.arm(&chain(2));
    let id = bench.fanned_out(flow, SLICE);
    assert!(bench.cancel(id, "r"));
    assert_eq!(bench.state(id), ExecutionState::Cancelled);
    assert_eq!(bench.journal_kinds(kind::EXECUTION_ENDING), 0);
}

#[test]
fn expired_steps_are_not_leased_again_while_their_execution_ends() {
    let mut bench = Bench::sliced(40);
    let flow = bench.arm(&chain(2));
    let id = bench.fanned_out(flow, 35);
    bench.grants.clear();
    assert!(bench.cancel(id, "r"));
    // Now the next slice is due, and all leases expire at the same time.
    bench.advance(30_000);
    for _ in 0..4 {
        bench.advance(5);
    }
    assert_eq!(bench.state(id), ExecutionState::Cancelled);
    assert!(bench.grants.is_empty());
    assert_eq!(bench.count(Table::Lease) + bench.count(Table::Queue), 0);
}

#[test]
fn cancelled_join_deletes_its_arrivals_in_slices() {
    let mut bench = Bench::sliced(2);
    let flow = bench.arm(
        "name: j\ngraph:\n  nodes: [{id: a, componentId: w, function: f}, {id: b, componentId: w, function: f}, {id: c, componentId: w, function: f, join: all}]\n  edges: [{source: a, target: b}, {source: a, target: c}, {source: b, target: c}]\n",
    );
    let id = bench.fanned_out(flow, 25);
    assert_eq!(bench.count(Table::Join), 25);
    assert!(bench.cancel(id, "r"));
    assert!((1..25).contains(&bench.count(Table::Join)));
    assert_eq!(bench.live(id), 25);
    bench.fail_over();
    for _ in 0..4 {
        bench.advance(5);
    }
    assert_eq!(bench.state(id), ExecutionState::Cancelled);
    assert_eq!(bench.count(Table::Join), 0);
}

#[test]
fn deleted_flow_leaves_no_rows_after_its_executions_are_removed() {
    let mut bench = Bench::sliced(1);
    let flow = bench.arm(&chain(1));
    let other = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    let with_state = |state: &'static str| Outcome::Success {
        messages: Vec::new(),
        node_state: Some(Bytes::from_static(state.as_bytes())),
    };
    bench.disarm_newest(flow);
    assert!(bench.forget(flow));
    assert!(!bench.forget(flow), "the flow is already deleted");
    bench.advance(500);
    assert_eq!(bench.state(id), ExecutionState::Cancelled);
    assert_eq!(
        bench.complete(task, with_state("1")),
        CompletionStatus::LeaseLost
    );
    bench.fail_over();
    assert_eq!(bench.count(Table::PlanVersion), 2);
    bench.advance(2_000);
    bench.advance(5);
    assert_eq!(
        bench.count(Table::Execution),
        0,
        "the execution was removed"
    );
    assert_eq!(bench.count(Table::NodeState), 0);
    assert_eq!(
        bench.count(Table::PlanVersion),
        1,
        "only the other flow is left"
    );
    // A delayed `Arm` is rejected for as long as it may still arrive.
    let document = Bytes::from_static(b"{}");
    let late = ArmFlow {
        tenant: TenantId::DEFAULT,
        flow,
        name: "test".into(),
        version: 1,
        document,
        content_hash: Hash([1; 32]),
        activation: 1_000,
        without_workers: true,
        owners: Default::default(),
        started_by: Default::default(),
        co_starters: Vec::new(),
        environment: Default::default(),
    };
    assert!(matches!(
        bench.ask(PartitionCommand::Arm(late)),
        Err(Rejection::StaleActivation { .. })
    ));
    bench.fail_over();
    bench.advance(60_000);
    assert_eq!(
        bench.count(Table::ArmedFlow),
        1,
        "only the other flow is left"
    );
    assert_eq!(bench.journal_kinds(kind::FLOW_FORGOTTEN), 1);
    bench.worker(1, 1);
    bench.start(other, json!(1));
    let task = bench.take().task;
    bench.succeed(task, &[]);
}

#[test]
fn ledger_of_a_deleted_flow_is_removed() {
    let mut bench = Bench::sliced(0);
    let flow = bench.arm(&super::scheduling::every_second(", overlap: skip"));
    for _ in 0..7 {
        bench.advance(1_000);
    }
    assert_eq!(bench.count(Table::Occurrence), 7);
    let ledger = bench.ledger_of(flow);
    let run = ledger[0].1.execution.expect("the first fired");
    bench.disarm_newest(flow);
    assert!(bench.cancel(run, "stop"));
    bench.forget(flow);
    for _ in 0..100 {
        bench.advance(1_000);
    }
    for table in [Table::Occurrence, Table::ArmedFlow, Table::Execution] {
        assert_eq!(bench.count(table), 0, "{table:?}");
    }
}

#[test]
fn many_rows_of_a_deleted_flow_are_removed_in_slices() {
    let mut bench = Bench::sliced(1);
    let nodes: Vec<String> = (0..25)
        .map(|n| format!("{{id: n{n}, componentId: w, function: f}}"))
        .collect();
    let edges: Vec<String> = (1..25)
        .map(|n| format!("{{source: n{}, target: n{n}}}", n - 1))
        .collect();
    let flow = bench.arm(&format!(
        "name: s\ngraph:\n  nodes: [{}]\n  edges: [{}]\n",
        nodes.join(", "),
        edges.join(", ")
    ));
    bench.start(flow, json!(1));
    for _ in 0..25 {
        let task = bench.take().task;
        let outcome = Outcome::Success {
            messages: vec![output(json!(1))],
            node_state: Some(Bytes::from_static(b"1")),
        };
        assert_eq!(bench.complete(task, outcome), CompletionStatus::Accepted);
    }
    assert_eq!(bench.count(Table::NodeState), 25);
    bench.disarm_newest(flow);
    bench.advance(2_000);
    assert!(bench.forget(flow));
    bench.advance(5);
    bench.fail_over();
    bench.advance(5);
    bench.advance(5);
    bench.advance(5);
    assert_eq!(bench.count(Table::NodeState), 0);
    assert_eq!(bench.count(Table::PlanVersion), 0);
}

#[test]
fn cancelling_100_000_steps_never_exceeds_the_batch_limit() {
    // Together with the steps that create them, these are almost as many steps as one execution may have.
    const FIRST: usize = 10;
    const SECOND: usize = 9_998;
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(3));
    let id = bench.fanned_out(flow, FIRST);
    let data = vec![json!(1); SECOND];
    for _ in 0..FIRST {
        let task = bench.take().task;
        bench.succeed(task, &data);
    }
    assert_eq!(bench.live(id), FIRST * SECOND);
    bench.batch_rows_max = 0;
    assert!(bench.cancel(id, "r"));
    while bench.state(id) == ExecutionState::Running {
        bench.advance(5);
    }
    assert_eq!(bench.state(id), ExecutionState::Cancelled);
    // Each step writes three rows: its own row, its journal record, and the deletion of its queue entry.
    let most = tidemill_types::limits::BATCH_ROWS_MAX + 20;
    assert!(bench.batch_rows_max <= most, "{}", bench.batch_rows_max);
    assert_eq!(bench.count(Table::Queue) + bench.count(Table::Lease), 0);
}

#[test]
fn deleted_flow_has_no_running_executions() {
    let mut bench = Bench::sliced(1);
    let flow = bench.arm(&chain(1));
    let failed = bench.start(flow, json!(0));
    let task = bench.take().task;
    bench.fail(task, true);
    let running: Vec<_> = (0..50)
        .map(|number| bench.start(flow, json!(number)))
        .collect();
    bench.disarm_newest(flow);
    assert!(bench.forget(flow));
    bench.fail_over();
    for _ in 0..100 {
        bench.advance(1);
    }
    for id in running {
        assert_eq!(bench.state(id), ExecutionState::Cancelled);
    }
    let redriven = bench.ask(PartitionCommand::Redrive(RedriveExecution {
        scope: bench.scope.clone(),
        execution: failed,
        steps: Vec::new(),
        request_id: "again".into(),
        expected_ended_at: None,
    }));
    assert!(
        matches!(redriven, Err(Rejection::FlowNotFound(_))),
        "{redriven:?}"
    );
}

#[test]
fn worker_hears_at_once_that_its_execution_has_ended() {
    let mut bench = Bench::with_worker(2);
    let flow = bench.arm(&format!("timeout: 1s\n{}", chain(1)));
    let [first, second] = [1, 2].map(|number| {
        bench.start(flow, json!(number));
        let grant = bench.take();
        (grant.task, Some(grant.session))
    });
    bench.send(PartitionCommand::Cancel(CancelExecution {
        scope: Scope::open(),
        execution: first.0.step.execution,
        reason: String::new(),
        request_id: "c".into(),
    }));
    assert_eq!(bench.cancelled, [first]);
    bench.advance(1_000);
    assert_eq!(bench.cancelled, [first, second]);
}
