//! Tests of executions whose message a person has started anew.

use tidemill_types::{Permissions, limits::COPIES_EXAMINED_MAX};

use super::{repairing::repair, *};
use crate::partition::replacement_of;

/// Starts a copy as the console does. `rest` is the version, perhaps with a confirmation.
pub(super) fn start_anew(
    bench: &mut Bench,
    flow: FlowId,
    original: ExecutionId,
    rest: &str,
) -> Result<ExecutionId, Rejection> {
    start_changed(bench, flow, original, rest, |_| {})
}

/// Like [`start_anew`], but changes the command before it is sent.
fn start_changed(
    bench: &mut Bench,
    flow: FlowId,
    original: ExecutionId,
    rest: &str,
    change: impl FnOnce(&mut StartExecution),
) -> Result<ExecutionId, Rejection> {
    bench.advance(1);
    let request_id = format!("anew-{original}-{rest}");
    let PartitionCommand::Start(mut start) = bench.start_command(flow, json!(1), &request_id)
    else {
        panic!("not a start")
    };
    start.trigger = ExecutionTrigger::Manual;
    change(&mut start);
    match bench.ask(PartitionCommand::Start(start))? {
        PartitionReply::Started { execution, .. } => Ok(execution),
        other => panic!("not started: {other:?}"),
    }
}

/// Also checks that readers find the same copy as the leader.
fn try_redrive(bench: &mut Bench, execution: ExecutionId) -> Result<(), Rejection> {
    let read = replacement_of(execution, &bench.execution(execution), &bench.rows).expect("rows");
    let redrive = RedriveExecution {
        scope: Scope::open(),
        execution,
        steps: Vec::new(),
        request_id: "redrive".into(),
        expected_ended_at: None,
    };
    let reply = bench.ask(PartitionCommand::Redrive(redrive)).map(|_| ());
    match &reply {
        Ok(()) => assert_eq!(read, None),
        Err(Rejection::StartedAnew(copy)) => assert_eq!(read, Some(*copy)),
        Err(_) => {}
    }
    reply
}

fn fail_next(bench: &mut Bench) {
    let task = bench.take().task;
    bench.fail(task, true);
}

fn failed() -> (Bench, FlowId, ExecutionId) {
    let mut bench = Bench::with_worker(1_000);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    fail_next(&mut bench);
    (bench, flow, id)
}

#[test]
fn replaced_execution_can_only_be_dropped() {
    let (mut bench, flow, id) = failed();
    let copy = start_anew(&mut bench, flow, id, "2").expect("a copy");
    let replaced = Rejection::StartedAnew(copy);
    assert_eq!(try_redrive(&mut bench, id), Err(replaced.clone()));
    bench.echo_all();
    bench.fail_over();
    assert_eq!(try_redrive(&mut bench, id), Err(replaced.clone()));
    for change in [Repair::Data("7".into()), Repair::skip(Some("7".into()))] {
        assert_eq!(bench.ask(repair(id, 0, change)), Err(replaced.clone()));
    }
    bench.send(repair(id, 0, Repair::skip(None)));
    assert_eq!(bench.step_states(id), [StepState::Skipped]);
}

#[test]
fn only_the_newest_copy_is_redriven() {
    let (mut bench, flow, id) = failed();
    let first = start_anew(&mut bench, flow, id, "9").expect("a copy");
    fail_next(&mut bench);
    let second = start_anew(&mut bench, flow, id, "10").expect("a copy");
    fail_next(&mut bench);
    for older in [id, first] {
        let reply = try_redrive(&mut bench, older);
        assert!(matches!(reply, Err(Rejection::StartedAnew(_))), "{reply:?}");
    }
    assert_eq!(try_redrive(&mut bench, second), Ok(()));
}

#[test]
fn later_version_gets_a_completed_message_only_after_a_confirmation() {
    let (mut bench, flow, id) = failed();
    let copy = start_anew(&mut bench, flow, id, "2").expect("a copy");
    let replaced = Err(Rejection::StartedAnew(copy));
    assert_eq!(start_anew(&mut bench, flow, id, "3"), replaced);
    bench.echo_all();
    assert_eq!(start_anew(&mut bench, flow, id, "3"), replaced);
    assert_eq!(start_anew(&mut bench, flow, id, "2"), Ok(copy));
    let confirmed = start_anew(&mut bench, flow, id, "3-sure");
    assert_ne!(confirmed.expect("a copy"), copy);
}

#[test]
fn cancelled_copy_and_other_starts_replace_nothing() {
    let (mut bench, flow, id) = failed();
    let copy = start_anew(&mut bench, flow, id, "2").expect("a copy");
    bench.cancel_by_hand(copy);
    let other = bench.arm(&chain(1));
    start_anew(&mut bench, other, id, "3").expect("an execution");
    let by_program = bench.start_command(flow, json!(1), &format!("anew-{id}-4"));
    bench.send(by_program);
    assert_eq!(try_redrive(&mut bench, id), Ok(()));
}

#[test]
fn limited_number_of_copies_is_examined() {
    let (mut bench, flow, id) = failed();
    for number in 0..COPIES_EXAMINED_MAX {
        let copy = start_anew(&mut bench, flow, id, &format!("2-{number}"));
        bench.cancel_by_hand(copy.expect("a copy"));
    }
    start_anew(&mut bench, flow, id, "3").expect("a copy");
    assert_eq!(try_redrive(&mut bench, id), Ok(()));
}

/// Returns a caller that may start executions everywhere, and control them in one environment.
fn starter(controlled: &str) -> Scope {
    let named = |name: &str| Permissions::named(name).expect("a permission");
    let control = (controlled.to_owned(), named("executions.control"));
    Scope {
        permissions: named("executions.start"),
        environments: Some(std::sync::Arc::new([control].into())),
        needed: named("executions.start"),
        ..Scope::open()
    }
}

#[test]
fn starter_cannot_replace_an_execution_with_other_work() {
    let (mut bench, flow, id) = failed();
    let other = bench.arm(&chain(1));
    let future = ExecutionId::new(bench.now.as_millis() + 1_000, bench.home, 77);
    bench.scope = starter("staging");
    let replies = [
        start_changed(&mut bench, flow, id, "2", |start| {
            start.message = message(json!(2))
        }),
        start_changed(&mut bench, flow, id, "2-sure", |start| {
            start.message.headers.insert("dry".into(), "true".into());
        }),
        start_changed(&mut bench, flow, id, "2", |start| {
            start.trigger = ExecutionTrigger::Request
        }),
        start_anew(&mut bench, other, id, "2"),
        start_anew(&mut bench, flow, future, "2"),
    ];
    for reply in replies {
        assert!(
            matches!(reply, Err(Rejection::PermissionMissing { .. })),
            "{reply:?}"
        );
    }
    bench.scope = Scope::open();
    assert_eq!(try_redrive(&mut bench, id), Ok(()));
}

#[test]
fn starter_replaces_an_execution_with_the_message_of_it_or_of_a_copy() {
    let (mut bench, flow, id) = failed();
    let other_data = |start: &mut StartExecution| start.message = message(json!(2));
    bench.scope = starter("staging");
    let copy = start_anew(&mut bench, flow, id, "2").expect("the same message");
    assert_eq!(
        try_redrive(&mut bench, id),
        Err(Rejection::StartedAnew(copy))
    );
    bench.scope = starter("");
    start_changed(&mut bench, flow, id, "2-a", other_data).expect("the caller could cancel it");
    bench.scope = starter("staging");
    start_changed(&mut bench, flow, id, "2-b", other_data).expect("the message of a copy");
}

#[test]
fn starter_replaces_an_execution_with_its_repaired_message() {
    let (mut bench, flow, id) = failed();
    bench.send(repair(id, 0, Repair::Data("7".into())));
    fail_next(&mut bench);
    bench.scope = starter("staging");
    let repaired = |start: &mut StartExecution| start.message = message(json!(7));
    start_changed(&mut bench, flow, id, "2", repaired).expect("a copy");
}

#[test]
fn execution_with_items_of_new_is_not_started_anew() {
    for has_items in [true, false] {
        let mut bench = Bench::with_worker(9);
        let flow = bench.arm(places::FLOW);
        bench.node_worker(2, 1, 9, &[]);
        let id = bench.start(flow, json!(1));
        if has_items {
            let rows = bench.take();
            bench.query(&rows, 1);
        }
        let failing = bench.take().task;
        bench.fail(failing, true);
        bench.fail_over();
        let copy = start_anew(&mut bench, flow, id, "1");
        assert_eq!(copy.is_err(), has_items, "{copy:?}");
        if copy.is_ok() {
            // Now the copy gets the items, and fails.
            bench.worker(1, 9);
            bench.node_worker(2, 2, 9, &[]);
            let rows = bench.take();
            bench.query(&rows, 1);
            let failing = bench.take().task;
            bench.fail(failing, true);
            bench.arm_version(flow, 2, places::FLOW);
            start_anew(&mut bench, flow, id, "2").expect_err("the copy has items");
        }
    }
}

#[test]
fn execution_that_has_moved_a_cursor_is_started_anew_only_after_a_confirmation() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(&chain(2));
    let id = bench.start(flow, json!(1));
    let outcome = Outcome::Success {
        messages: vec![output(json!("item"))],
        node_state: Some("7".into()),
    };
    let reading = bench.take().task;
    bench.complete(reading, outcome);
    fail_next(&mut bench);
    bench.fail_over();
    start_anew(&mut bench, flow, id, "1").expect_err("the item would be lost");
    start_anew(&mut bench, flow, id, "1-sure").expect("a copy");
}

#[test]
fn running_execution_with_items_of_new_is_not_started_anew() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(places::FLOW);
    bench.node_worker(2, 1, 9, &[]);
    let id = bench.start(flow, json!(1));
    let rows = bench.take();
    bench.query(&rows, 1);
    start_anew(&mut bench, flow, id, "1").expect_err("its item could not be redriven");
}
