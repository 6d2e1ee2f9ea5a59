//! Tests of joins after dead steps.

use tidemill_rows::{Mutation, table::execution_key};
use tidemill_types::level::Feature;

use super::{copies::start_anew, flowing::JOIN, repairing::repair, *};

/// Runs the two branches before a join. Step 1 succeeds, and step 2 dies.
fn with_dead_branch(bench: &mut Bench) -> ExecutionId {
    let flow = bench.arm(JOIN);
    let id = bench.start(flow, json!(1));
    let a = bench.take();
    bench.succeed(a.task, &[json!(1)]);
    let mut tasks = [bench.take().task, bench.take().task];
    tasks.sort_by_key(|task| task.step.step);
    bench.succeed(tasks[0], &[json!("b")]);
    bench.fail(tasks[1], true);
    id
}

#[test]
fn join_runs_once_when_its_dead_step_is_repaired() {
    for (how, expected) in [
        (Repair::Data("7".into()), json!(["b", 7])),
        (Repair::skip(Some("8".into())), json!(["b", 8])),
        (Repair::skip(None), json!(["b"])),
    ] {
        let mut bench = Bench::with_worker(10);
        let id = with_dead_branch(&mut bench);
        assert!(bench.grants.is_empty(), "the join must wait");
        assert_eq!(bench.state(id), ExecutionState::Failed);
        bench.fail_over();
        bench.worker(1, 10);
        bench.ask(repair(id, 2, how)).expect("repaired");
        let mut next = bench.take();
        if &*next.node == "c" {
            bench.succeed(next.task, &[value(&next.inputs[0].0)]);
            next = bench.take();
        }
        let inputs: Value = next.inputs.iter().map(|(input, _)| value(input)).collect();
        assert_eq!((&*next.node, inputs), ("j", expected));
        bench.succeed(next.task, &[]);
        assert_eq!(bench.state(id), ExecutionState::Succeeded);
        assert_eq!(bench.count(Table::Join), 0);
    }
}

#[test]
fn skip_runs_no_join_of_an_execution_that_was_started_anew() {
    let mut bench = Bench::with_worker(10);
    let id = with_dead_branch(&mut bench);
    let flow = bench.execution(id).flow;
    start_anew(&mut bench, flow, id, "1").expect("a copy");
    bench.echo_all();
    bench
        .ask(repair(id, 2, Repair::skip(None)))
        .expect("skipped");
    assert!(bench.grants.is_empty(), "the copy has run the join");
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(bench.count(Table::Join), 0);
}

#[test]
fn skip_keeps_the_arrivals_while_it_is_unknown_whether_a_copy_has_run_the_join() {
    let mut bench = Bench::with_worker(10);
    let id = with_dead_branch(&mut bench);
    let flow = bench.execution(id).flow;
    let copy = start_anew(&mut bench, flow, id, "1").expect("a copy");
    bench.cancel_by_hand(copy);
    bench.fail_over();
    let (key, value) = (execution_key(copy), Bytes::from_static(b"\xff"));
    bench.rows.apply(&[Mutation::Put { key, value }]);
    bench
        .ask(repair(id, 2, Repair::skip(None)))
        .expect_err("the copy is damaged");
    assert_eq!(bench.state(id), ExecutionState::Failed);
    assert_eq!(bench.count(Table::Join), 1);
}

#[test]
fn arrivals_of_a_failed_execution_end_with_its_retention() {
    let mut bench = Bench::with_worker(10);
    with_dead_branch(&mut bench);
    assert_eq!(bench.count(Table::Join), 1);
    bench.advance(2 * bench.config.retention_ms);
    assert_eq!(bench.count(Table::Join), 0);
}

#[test]
fn join_does_not_wait_for_dead_steps_while_a_node_has_an_older_release() {
    let mut bench = Bench::with_worker(10);
    bench.partition.set_level(Feature::WholeJoins.level() - 1);
    let id = with_dead_branch(&mut bench);
    let join = bench.take();
    assert_eq!(join.inputs.len(), 1);
    bench.succeed(join.task, &[]);
    assert_eq!(bench.state(id), ExecutionState::Failed);
}
