//! Tests of sub-flows that read with `new`.

use super::*;
use crate::partition::tests::copies::start_anew;

impl Pair {
    /// Lets the step with `new` find one row. Returns whether it has passed the row on.
    fn read_row(&mut self) -> bool {
        let rows = self.called.take();
        assert!(rows.node_state.is_empty(), "the place has not moved yet");
        self.called.query(&rows, 1);
        self.exchange();
        !self.called.grants.is_empty()
    }
}

#[test]
fn sub_flow_that_a_person_has_redriven_takes_no_items_from_its_caller() {
    for is_nested in [false, true] {
        let called = if is_nested { "middle" } else { "child" };
        let mut pair = Pair::new(&calling(&format!("flow: {called}"), ""), places::FLOW);
        let middle = pair.called.arm(&calling("flow: child", ""));
        pair.names.insert("middle", middle);
        pair.called.node_worker(2, 1, 9, &[]);
        let caller = pair.start(json!(1));
        pair.fail();
        let children = pair.children();
        pair.called.redrive(children[0], "by hand");
        pair.exchange();
        assert!(!pair.read_row());
        let source = children[usize::from(is_nested)];
        assert_eq!(pair.called.execution(source).error_code, "CALLER_NEEDED");

        pair.redrive(caller);
        pair.exchange();
        assert!(pair.read_row());
        // The item has been read, so its step must run whether the caller waits or not.
        pair.fail();
        pair.called.redrive(source, "the item");
        pair.finish(&[]);
        assert_eq!(pair.called.state(source), ExecutionState::Succeeded);
    }
}

#[test]
fn sub_flow_that_nobody_waits_for_reads_after_a_redrive() {
    let mut pair = Pair::new(&calling("flow: child, wait: false", ""), places::FLOW);
    pair.called.node_worker(2, 1, 9, &[]);
    pair.start(json!(1));
    pair.fail();
    pair.called.redrive(pair.children()[0], "by hand");
    assert!(pair.read_row());
}

#[test]
fn caller_is_not_started_anew_if_its_sub_flow_has_failed_with_items() {
    for has_items in [true, false] {
        let mut pair = Pair::new(&calling("flow: child", ""), places::FLOW);
        pair.called.node_worker(2, 1, 9, &[]);
        let caller = pair.start(json!(1));
        if has_items {
            assert!(pair.read_row());
        }
        pair.fail();
        pair.caller.fail_over();
        let copy = start_anew(&mut pair.caller, pair.parent, caller, "1");
        assert_eq!(copy.is_err(), has_items, "{copy:?}");
    }
}

#[test]
fn copy_of_a_sub_flow_takes_no_items_from_its_caller() {
    for called in ["child", "middle"] {
        let mut pair = Pair::new(&calling(&format!("flow: {called}"), ""), places::FLOW);
        let middle = pair.called.arm(&calling("flow: child", ""));
        pair.names.insert("middle", middle);
        pair.called.node_worker(2, 1, 9, &[]);
        pair.start(json!(1));
        pair.fail();
        let (flow, original) = (pair.names[called], pair.children()[0]);
        start_anew(&mut pair.called, flow, original, "1").expect("a copy");
        pair.exchange();
        assert!(!pair.read_row());
        let source = *pair.children().last().expect("an execution");
        assert_eq!(pair.called.execution(source).error_code, "CALLER_NEEDED");
    }
}

#[test]
fn caller_is_not_started_anew_if_the_items_of_its_sub_flow_were_too_large() {
    let config = PartitionConfig {
        message_bytes_max: 1_000,
        ..PartitionConfig::default()
    };
    let mut pair = Pair::with_config(&calling("flow: child", ""), places::FLOW, &config);
    pair.called.node_worker(2, 1, 9, &[]);
    let caller = pair.start(json!(1));
    assert!(pair.read_row());
    pair.finish(&[json!("x".repeat(600)), json!("y".repeat(600))]);
    assert_eq!(pair.error(caller).code, "SUBFLOW_OUTPUT_TOO_LARGE");
    start_anew(&mut pair.caller, pair.parent, caller, "1").expect_err("the items are gone");
}
