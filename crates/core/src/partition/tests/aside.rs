//! Tests of executions and flows on which the decider fails. The tests damage their rows, because no other way is known.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tidemill_rows::{
    Key,
    table::{PlanVersionRow, QuarantineRow, plan_version_key, step_key},
};
use tidemill_types::limits::{PANICS_BEFORE_QUARANTINE, SET_ASIDE_MAX};

use super::*;
use crate::Culprit;

const WAITS: &str = "name: w
graph:
  nodes:
    - {id: wait, componentId: wait, function: delay, fields: {duration: 2s}}
    - {id: t, componentId: transform, function: jsonata, fields: {expression: '1'}}
  edges: [{source: wait, target: t}]
";

impl Bench {
    /// Does due work like the actor: after a failure, a new epoch begins, and the second failure sets the culprit aside.
    /// Returns the number of failures.
    fn advance_with_failures(&mut self, ms: u64) -> u32 {
        self.now = self.now.plus_millis(ms);
        for failures in 0..10 {
            let Self {
                partition,
                rows,
                now,
                ..
            } = self;
            let tick = catch_unwind(AssertUnwindSafe(|| partition.tick(*now, &*rows)));
            if matches!(tick, Ok(Ok(()))) {
                self.commit();
                return failures;
            }
            let culprit = self.partition.culprit(&self.rows).expect("a culprit");
            self.fail_over();
            if failures + 1 >= PANICS_BEFORE_QUARANTINE {
                self.send(PartitionCommand::Restarted(Restarted {
                    digest: culprit.digest(),
                    command: "tick".into(),
                    reason: "on purpose".into(),
                    quarantine: true,
                    build: String::new(),
                    culprit: Some(culprit),
                }));
            }
        }
        panic!("the decider fails again and again");
    }

    fn damage(&mut self, key: Key) {
        let value = Bytes::from_static(b"\xff\xff");
        self.rows.apply(&[Mutation::Put { key, value }]);
        self.fail_over();
    }

    /// Replaces the first version of a flow with a document that does not compile, as after a release with a new rule.
    pub(super) fn outdate(&mut self, flow: FlowId) {
        let row = PlanVersionRow {
            document: "{}".into(),
            ..PlanVersionRow::default()
        };
        let (key, value) = (plan_version_key(flow, 1), row.to_bytes());
        self.rows.apply(&[Mutation::Put { key, value }]);
        self.fail_over();
    }

    /// Lets the decider panic as soon as a step of this execution returns a new message.
    fn plant_panic(&mut self, id: ExecutionId) {
        let row = ExecutionRow {
            messages: u32::MAX,
            ..self.execution(id)
        };
        self.rows.apply(&[Mutation::Put {
            key: execution_key(id),
            value: row.to_bytes(),
        }]);
        self.fail_over();
    }

    fn set_aside(&self) -> Vec<Culprit> {
        let rows = self.rows.iter();
        let rows = rows.filter(|(key, _)| key[2] == Table::Quarantine as u8);
        rows.filter_map(|(_, row)| {
            Culprit::of(&QuarantineRow::from_bytes(row.clone()).expect("a row"))
        })
        .collect()
    }

    fn cancel_broken(&mut self, execution: ExecutionId) -> Result<PartitionReply, Rejection> {
        self.ask(PartitionCommand::Cancel(CancelExecution {
            scope: self.scope.clone(),
            execution,
            reason: "broken".into(),
            request_id: "c".into(),
        }))
    }
}

#[test]
fn panic_in_due_work_stops_only_the_execution_that_causes_it() {
    let mut bench = Bench::new();
    let flow = bench.arm(WAITS);
    let broken = bench.start(flow, json!(1));
    let other = bench.start(flow, json!(2));
    bench.plant_panic(broken);
    assert_eq!(bench.advance_with_failures(2_000), PANICS_BEFORE_QUARANTINE);
    assert_eq!(bench.state(other), ExecutionState::Succeeded);
    assert_eq!(bench.state(broken), ExecutionState::Running);
    assert_eq!(bench.set_aside(), [Culprit::Execution(broken)]);
    let journal = bench.journal();
    let record = journal
        .iter()
        .find(|r| r.kind == "partition.work_set_aside");
    let record = record.expect("a record");
    assert_eq!(record.execution, Some(broken));
    assert_eq!(record.detail, format!("execution {broken}"));

    // A new leader does not try it again, and later timers fire.
    bench.fail_over();
    let later = bench.start(flow, json!(3));
    assert_eq!(bench.advance_with_failures(2_000), 0);
    assert_eq!(bench.state(later), ExecutionState::Succeeded);
    let due = bench.partition.next_due();
    assert!(due.is_none_or(|due| due > bench.now), "{due:?}");

    // Another build tries it again. Here the reason is gone.
    let mut row = bench.execution(broken);
    row.messages = 1;
    bench.rows.apply(&[Mutation::Put {
        key: execution_key(broken),
        value: row.to_bytes(),
    }]);
    bench.config.build = "mended".into();
    bench.fail_over();
    assert_eq!(bench.advance_with_failures(0), 0);
    assert_eq!(bench.state(broken), ExecutionState::Succeeded);
}

#[test]
fn execution_that_is_set_aside_can_be_cancelled() {
    let mut bench = Bench::new();
    let flow = bench.arm(WAITS);
    let broken = bench.start(flow, json!(1));
    bench.plant_panic(broken);
    assert_eq!(bench.advance_with_failures(2_000), PANICS_BEFORE_QUARANTINE);
    let cancelled = PartitionReply::Cancelled { changed: true };
    assert_eq!(bench.cancel_broken(broken), Ok(cancelled));
    assert_eq!(bench.state(broken), ExecutionState::Cancelled);
    assert_eq!(bench.set_aside(), []);
}

#[test]
fn damaged_rows_stop_only_their_execution() {
    for is_waiting in [true, false] {
        let mut bench = Bench::new();
        let document = if is_waiting {
            WAITS
        } else {
            "name: m\ngraph:\n  nodes: [{id: a, componentId: w, function: f}]\n  edges: []\n"
        };
        let flow = bench.arm(document);
        bench.worker(1, 1);
        let broken = bench.start(flow, json!(1));
        let other = bench.start(flow, json!(2));
        let task = (!is_waiting).then(|| bench.take().task);
        bench.damage(step_key(StepId {
            execution: broken,
            step: 0,
        }));
        bench.worker(2, 10);
        bench.echo_all();
        assert_eq!(bench.advance_with_failures(2_000), 0);
        if let Some(task) = task {
            let outcome = Outcome::Rebound { after_ms: 1 };
            assert_eq!(bench.complete(task, outcome), CompletionStatus::LeaseLost);
        }
        // The lease of the damaged step expires.
        for _ in 0..5 {
            assert_eq!(bench.advance_with_failures(30_000), 0);
        }
        assert_eq!(bench.state(other), ExecutionState::Succeeded);
        assert_eq!(bench.set_aside(), [Culprit::Execution(broken)]);

        // Nothing can end it, so it is removed.
        bench.contradictions = Some(Vec::new());
        let cancelled = PartitionReply::Cancelled { changed: true };
        assert_eq!(bench.cancel_broken(broken), Ok(cancelled));
        assert_eq!(bench.rows.get(&execution_key(broken)), Ok(None));
        assert_eq!(bench.set_aside(), []);
        let not_found = Rejection::ExecutionNotFound(broken);
        assert_eq!(bench.cancel_broken(broken), Err(not_found));
    }
}

#[test]
fn damaged_flow_stops_only_its_own_schedule() {
    let document = "name: s
trigger: {schedule: {every: 1m}}
graph:
  nodes: [{id: t, componentId: transform, function: jsonata, fields: {expression: '1'}}]
  edges: []
";
    let mut bench = Bench::new();
    let broken = bench.arm(document);
    let other = bench.arm(document);
    bench.damage(plan_version_key(broken, 1));
    assert_eq!(
        bench.advance_with_failures(60_000),
        PANICS_BEFORE_QUARANTINE
    );
    assert_eq!(bench.set_aside(), [Culprit::Flow(broken)]);
    let executions = |bench: &Bench, flow: FlowId| {
        let rows = bench.rows.iter();
        let rows = rows.filter(|(key, _)| key[2] == Table::Execution as u8);
        let rows = rows.map(|(_, row)| ExecutionRow::from_bytes(row.clone()).expect("a row"));
        rows.filter(|row| row.flow == flow).count()
    };
    assert_eq!(bench.advance_with_failures(60_000), 0);
    assert_eq!(executions(&bench, other), 2);
    assert_eq!(executions(&bench, broken), 0);

    // Requests about the flow do not harm the partition either.
    let start = bench.start_command(broken, json!(1), "r");
    let rejection = bench.ask(start).expect_err("damaged");
    assert_eq!(rejection.code(), "TM0149", "{rejection}");

    // The flow can stop, and start with an intact version.
    bench.activation += 1;
    bench.send(PartitionCommand::Disarm(DisarmFlow {
        flow: broken,
        tenant: bench.scope.tenant,
        activation: bench.activation,
        cancel_running: false,
        name: String::new(),
        owners: Default::default(),
        environment: Default::default(),
    }));
    bench.arm_again(broken, document);
    assert_eq!(bench.advance_with_failures(60_000), 0);
    assert_eq!(executions(&bench, broken), 1);
    assert_eq!(bench.set_aside(), []);
}

#[test]
fn culprit_has_the_owner_of_the_starts_of_its_flow() {
    let mut bench = Bench::new();
    let flow = bench.arm(WAITS);
    let execution = bench.start(flow, json!(1));
    let owner = Some(crate::Owner::of(&bench.scope, flow));
    for culprit in [Culprit::Execution(execution), Culprit::Flow(flow)] {
        let found = bench.partition.owner_of_culprit(culprit, &bench.rows);
        assert_eq!(found, owner, "{culprit}");
    }
}

#[test]
fn partition_stops_if_too_much_is_damaged() {
    let mut bench = Bench::new();
    let flow = bench.arm(WAITS);
    let broken = bench.start(flow, json!(1));
    bench.damage(step_key(StepId {
        execution: broken,
        step: 0,
    }));
    for number in 0..SET_ASIDE_MAX as u64 {
        let other = ExecutionId::new(0, HOME, number);
        bench.partition.leave_alone(Culprit::Execution(other));
    }
    let due = bench.now.plus_millis(2_000);
    let tick = bench.partition.tick(due, &bench.rows);
    assert!(matches!(tick, Err(Damage::Row(_))), "{tick:?}");
    assert_eq!(bench.partition.culprit(&bench.rows), None);
}

#[test]
fn flow_that_no_longer_compiles_stops_no_partition_with_its_many_executions() {
    let mut bench = Bench::new();
    let flows = [WAITS; 2].map(|document| bench.arm(document));
    let [broken, other] = flows.map(|flow| bench.start(flow, json!(1)));
    let damaged = bench.start(flows[1], json!(1));
    bench.damage(step_key(StepId {
        execution: damaged,
        step: 0,
    }));
    bench.outdate(flows[0]);
    for number in 1..SET_ASIDE_MAX as u64 {
        let earlier = ExecutionId::new(0, HOME, number);
        bench.partition.leave_alone(Culprit::Execution(earlier));
    }
    bench.advance(2_000);
    assert_eq!(bench.state(other), ExecutionState::Succeeded);
    assert_eq!(bench.state(broken), ExecutionState::Running);
    assert_eq!(bench.set_aside(), [Culprit::Execution(damaged)]);

    // Its timer has stayed, so it continues when its version compiles again.
    let document = bench.rows.get(&plan_version_key(flows[1], 1));
    bench.rows.apply(&[Mutation::Put {
        key: plan_version_key(flows[0], 1),
        value: document.expect("rows").expect("a version"),
    }]);
    bench.fail_over();
    bench.advance(0);
    assert_eq!(bench.state(broken), ExecutionState::Succeeded);
}

#[test]
fn executions_of_a_flow_that_no_longer_compiles_are_removed_after_a_clock_jump() {
    let mut bench = Bench::new();
    let flow = bench.arm(WAITS);
    let ended = bench.start(flow, json!(1));
    bench.advance(2_000);
    bench.outdate(flow);
    let by_ms = 2 * bench.config.retention_ms;
    bench.now = bench.now.plus_millis(by_ms);
    bench.send(PartitionCommand::ClockJumped { by_ms });
    bench.advance(0);
    assert_eq!(bench.state(ended), ExecutionState::Succeeded);
    bench.advance(by_ms);
    assert_eq!(bench.rows.get(&execution_key(ended)), Ok(None));
}

#[test]
fn deleted_execution_is_no_longer_set_aside() {
    let mut bench = Bench::new();
    let flow = bench.arm(WAITS);
    let id = bench.start(flow, json!(1));
    bench.advance(2_000);
    let culprit = Culprit::Execution(id);
    assert!(matches!(
        bench.partition.set_aside(culprit, "damaged", &bench.rows),
        Ok(true)
    ));
    bench.advance(0);
    assert_eq!(bench.set_aside(), [culprit]);
    assert_eq!(bench.delete_one(id), (1, 0));
    assert_eq!(bench.set_aside(), []);
}
