//! Tests of how much the executions of each flow store, and of flows that must wait because they store too much.

use std::sync::Arc;

use tidemill_rows::table::{EXECUTION_BYTES, STEP_BYTES, messages_prefix};
use tidemill_types::{level::Feature, limits::ATTEMPTS_KEPT_MAX};

use super::*;
use crate::{DiskUse, HeldSteps, OverShare, disk_shares::visit_sizes};

const TRANSFORM: &str = "{name: t, graph: {nodes: [{id: a, componentId: transform, function: jsonata, \
                         fields: {expression: '1'}}]}}";

impl Bench {
    /// Returns the stored size of each flow.
    fn sizes(&self) -> BTreeMap<FlowId, u64> {
        let mut sizes = BTreeMap::new();
        visit_sizes(HOME, &self.rows, |owner, bytes| {
            assert_eq!(owner.tenant, self.scope.tenant);
            sizes.insert(owner.flow, bytes);
        })
        .expect("no damage");
        sizes
    }

    /// Adds up the rows of an execution.
    fn bytes_of(&self, id: ExecutionId) -> u64 {
        let from = messages_prefix(id);
        let to = after_prefix(&from);
        let messages = self.rows.scan(&from, &to, usize::MAX, false).expect("rows");
        let messages = messages.iter().map(|(_, value)| value.len() as u64);
        let steps = self.steps(id).into_values().map(|step| {
            let details = step.error.map_or(0, |error| error.details.len() as u64);
            STEP_BYTES + details
        });
        EXECUTION_BYTES + messages.sum::<u64>() + steps.sum::<u64>()
    }

    /// Returns who is over the share at present.
    fn over_share(&self) -> Arc<OverShare> {
        let mut stored = DiskUse::default();
        stored.add_partition(HOME, &self.rows).expect("no damage");
        Arc::new(stored.over_share(0, false))
    }
}

fn failure(details: &str) -> Outcome {
    Outcome::Failure(ErrorRow {
        code: "BROKEN".into(),
        details: format!("\"{details}\"").into(),
        ..ErrorRow::default()
    })
}

#[test]
fn size_of_a_flow_is_that_of_its_stored_executions() {
    let mut bench = Bench::with_worker(9);
    let retried = bench.arm(
        "{name: x, graph: {nodes: [{id: a, componentId: w, function: f, retry: {maxAttempts: 99}}]}}",
    );
    let other = bench.arm(&chain(2));
    let first = bench.start(retried, json!("a message"));
    for attempt in 0..ATTEMPTS_KEPT_MAX + 3 {
        let task = bench.take().task;
        let text = "x".repeat(100 * (attempt % 3));
        bench.complete_with(task, failure(&text), &text, None);
        assert_eq!(bench.sizes()[&retried], bench.bytes_of(first), "{attempt}");
        bench.advance(60_000);
    }
    let task = bench.take().task;
    bench.succeed(task, &[json!("a result")]);
    let (second, third) = (bench.start(other, json!(2)), bench.start(other, json!(3)));
    let task = bench.take().task;
    bench.succeed(task, &[json!("x".repeat(1_000)), json!(4)]);
    bench.fail_over();
    bench.cancel(third, "c");
    let sizes = [
        (retried, bench.bytes_of(first)),
        (other, bench.bytes_of(second) + bench.bytes_of(third)),
    ];
    assert_eq!(bench.sizes(), BTreeMap::from(sizes));
    bench.cancel(second, "c");
    bench.advance(bench.config.retention_ms);
    assert_eq!(bench.sizes(), BTreeMap::new(), "nothing is stored any more");
    assert_eq!(bench.count(Table::DiskUse), 0);
}

#[test]
fn executions_from_before_the_upgrade_count_with_what_they_store_after_it() {
    let mut bench = Bench::with_worker(1);
    bench.partition.set_level(Feature::DiskUse.level() - 1);
    let flow = bench.arm(&chain(2));
    let old = bench.start(flow, json!("x".repeat(1_000)));
    assert_eq!((bench.sizes().len(), bench.execution(old).bytes), (0, 0));
    bench.partition.set_level(Feature::DiskUse.level());
    let task = bench.take().task;
    bench.succeed(task, &[json!("y".repeat(500))]);
    let counted = bench.sizes()[&flow];
    assert_eq!(counted, bench.execution(old).bytes);
    assert!((500..1_000).contains(&counted), "{counted}");
    bench.cancel(old, "c");
    bench.advance(bench.config.retention_ms);
    assert_eq!(bench.sizes(), BTreeMap::new());
}

#[test]
fn steps_of_a_flow_over_its_share_wait_until_there_is_space() {
    let mut bench = Bench::with_worker(9);
    for document in [chain(1), TRANSFORM.to_owned()] {
        let (large, small) = (bench.arm(&document), bench.arm(&document));
        bench.start(small, json!(1));
        bench.start(large, json!("x".repeat(10_000)));
        bench.grants.clear();
        let over = bench.over_share();
        bench.partition.hold_steps(HeldSteps::Of(over));
        let held = [bench.start(large, json!(2)), bench.start(large, json!(3))];
        bench.advance(10_000);
        assert!(bench.grants.is_empty());
        for id in held {
            assert_eq!(bench.step_states(id), [StepState::Pending]);
        }
        let next = bench.start(small, json!(4));
        assert_ne!(bench.step_states(next), [StepState::Pending]);
        assert!(bench.partition.next_due() > Some(bench.now), "it rests");
        bench.grants.clear();
        bench.partition.hold_steps(HeldSteps::None);
        bench.advance(HOLD_MS);
        for id in held {
            assert_ne!(bench.step_states(id), [StepState::Pending]);
        }
        bench.grants.clear();
    }
}

#[test]
fn many_small_tests_wait_before_production() {
    let mut bench = Bench::new();
    let mut arm = |environment| crate::Owner {
        tenant: bench.scope.tenant,
        flow: bench.arm_in(environment, TRANSFORM, true).expect("armed"),
    };
    let (production, empty, tests) = (arm(""), arm("dev"), ["staging"; 20].map(arm));
    let waits = |of_each_test| {
        let mut stored = DiskUse::from_iter(tests.map(|test| (test, of_each_test)));
        stored.add(production, 150);
        stored
            .add_lasting(HOME, &bench.rows, |_, _| 0)
            .expect("no damage");
        let over = stored.over_share(100, false);
        [production, tests[0], empty].map(|owner| over.culprit(owner).is_some())
    };
    assert_eq!(waits(10), [false, true, true]);
    assert_eq!(
        waits(1),
        [true, false, false],
        "these tests are not the cause"
    );
}

#[test]
fn large_answer_to_a_node_waits_near_the_reserve_but_an_error_does_not() {
    let mut bench = Bench::new();
    let flow = bench.arm(&super::served::flow(", method: POST"));
    bench.node_worker(1, 1, 99, &[]);
    let [kept, dropped, small] = [1, 2, 3].map(|number| {
        bench.start(flow, json!(number));
        bench.take().task
    });
    let is_stored = |bench: &mut Bench, task, outcome| {
        let reply = bench.ask(PartitionCommand::Complete(CompleteTask {
            tenant: TenantId::DEFAULT,
            account: "".into(),
            task,
            outcome,
            request: Some(SentRequest {
                shown: message(json!("x".repeat(4_000))),
                protection: 0,
            }),
            session: SessionKey {
                gateway: 1,
                session: 1,
            },
            log: String::new(),
            state_revision: None,
        }));
        match reply {
            Ok(PartitionReply::Completed(CompletionStatus::Accepted)) => true,
            Ok(PartitionReply::Completed(CompletionStatus::NoSpace)) => false,
            other => panic!("not completed: {other:?}"),
        }
    };
    let answer = |bytes| Outcome::Success {
        messages: vec![output(json!("x".repeat(bytes)))],
        node_state: None,
    };
    bench.partition.hold_large_results(true);
    assert!(!is_stored(&mut bench, kept, answer(100_000)));
    assert!(!is_stored(&mut bench, dropped, answer(100_000)));
    assert!(is_stored(&mut bench, dropped, failure(&"x".repeat(65_000))));
    assert!(is_stored(&mut bench, small, answer(5_000)));
    bench.fail_over();
    bench.partition.hold_large_results(false);
    assert!(is_stored(&mut bench, kept, answer(100_000)));
}

#[test]
fn large_result_of_a_built_in_step_waits_with_its_flow_near_the_reserve() {
    let mut bench = Bench::new();
    let flow = bench.arm(&TRANSFORM.replace("'1'", "'[$, $, $]'"));
    bench.partition.hold_large_results(true);
    let ids = [100, 30_000, 100].map(|bytes| {
        let id = bench.start(flow, json!("x".repeat(bytes)));
        bench.advance(1);
        bench.partition.hold_steps(HeldSteps::None);
        id
    });
    assert_eq!(bench.state(ids[0]), ExecutionState::Succeeded);
    assert_eq!(bench.step_states(ids[1]), [StepState::Pending]);
    assert_eq!(bench.step_states(ids[2]), [StepState::Pending]);
    assert!(bench.bytes_of(ids[1]) < 40_000, "only its input is stored");
    bench.partition.hold_large_results(false);
    bench.partition.hold_steps(HeldSteps::None);
    bench.advance(HOLD_MS);
    assert_eq!(
        ids.map(|id| bench.state(id)),
        [ExecutionState::Succeeded; 3]
    );
    assert!(bench.steps(ids[1]).values().all(|step| step.attempt == 1));
}

#[test]
fn small_result_that_creates_many_steps_waits_near_the_reserve() {
    let mut bench = Bench::with_worker(1);
    let nodes =
        ["a", "b", "c", "d", "e"].map(|id| format!("{{id: {id}, componentId: w, function: f}}"));
    let edges = ["b", "c", "d", "e"].map(|id| format!("{{source: a, target: {id}}}"));
    let (nodes, edges) = (nodes.join(", "), edges.join(", "));
    let flow = bench.arm(&format!(
        "{{name: x, graph: {{nodes: [{nodes}], edges: [{edges}]}}}}"
    ));
    bench.start(flow, json!(0));
    let task = bench.take().task;
    let outcome = || Outcome::Success {
        messages: (0..100).map(|item| output(json!(item))).collect(),
        node_state: None,
    };
    bench.partition.hold_large_results(true);
    assert_eq!(bench.complete(task, outcome()), CompletionStatus::NoSpace);
    bench.partition.hold_large_results(false);
    assert_eq!(bench.complete(task, outcome()), CompletionStatus::Accepted);
}
