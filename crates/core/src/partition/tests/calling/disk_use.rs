//! Tests of calls whose steps wait for disk space.

use super::*;
use crate::HeldSteps;

/// Starts a caller with a large input, and holds it while a message of this kind is on its way. Then gives it space again.
fn hold_during(pair: &mut Pair, kind: CallKind) -> ExecutionId {
    let id = pair.caller.start(pair.parent, json!("x".repeat(100_000)));
    let on_way = pair.exchange_except(Some(kind)).pop().expect("a call");
    pair.caller.partition.hold_large_results(true);
    pair.caller.partition.hold_steps(HeldSteps::all());
    pair.deliver(on_way);
    pair.exchange();
    pair.wait();
    assert_eq!(pair.caller.step_states(id), [StepState::Running]);
    pair.caller.partition.hold_large_results(false);
    pair.caller.partition.hold_steps(HeldSteps::None);
    pair.wait();
    id
}

#[test]
fn refused_call_fails_its_step_only_when_there_is_space() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    pair.called.outdate(pair.names["child"]);
    let id = hold_during(&mut pair, CallKind::Start);
    assert_eq!(pair.error(id).code, "SUBFLOW_REJECTED");
}

#[test]
fn unknown_flow_fails_its_step_only_when_there_is_space() {
    let mut pair = Pair::new(&calling("flow: other", "retry: {maxAttempts: 1}"), CHILD);
    let id = hold_during(&mut pair, CallKind::Find);
    assert_eq!(pair.error(id).code, "SUBFLOW_NOT_ACTIVE");
}

#[test]
fn lost_confirmation_of_a_start_does_not_wait_for_space() {
    let mut pair = Pair::new(&calling("flow: child, wait: false", ""), CHILD);
    let id = pair.caller.start(pair.parent, json!("x".repeat(100_000)));
    assert_eq!(pair.exchange_except(Some(CallKind::Started)).len(), 1);
    pair.caller.partition.hold_large_results(true);
    pair.caller.partition.hold_steps(HeldSteps::all());
    pair.wait();
    assert_eq!(pair.caller.step_states(id), [StepState::Succeeded]);
    assert_eq!(pair.children().len(), 1);
}
