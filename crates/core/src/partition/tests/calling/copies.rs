//! Tests of called executions whose message a person has started anew.

use super::*;
use crate::partition::tests::{copies::start_anew, flowing::JOIN, repairing::repair};

#[test]
fn redrive_of_the_caller_does_not_continue_a_replaced_execution() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    let id = pair.start(json!(1));
    pair.fail();
    let (flow, child) = (pair.names["child"], pair.children()[0]);
    let copy = start_anew(&mut pair.called, flow, child, "2").expect("a copy");
    pair.finish(&[json!("done")]);
    for _ in 0..2 {
        pair.redrive(id);
        pair.exchange();
        let error = pair.error(id);
        assert_eq!(error.code, "SUBFLOW_REJECTED");
        assert!(error.message.contains(&copy.to_string()), "{error:?}");
        assert!(pair.called.grants.is_empty());
    }
    assert_eq!(pair.children(), [child, copy]);
}

#[test]
fn closed_execution_does_not_return_what_has_waited_at_its_join() {
    let mut pair = Pair::new(&calling("flow: child", ""), JOIN);
    let id = pair.start(json!(1));
    pair.finish(&[json!(1)]);
    let mut tasks = [pair.called.take().task, pair.called.take().task];
    tasks.sort_by_key(|task| task.step.step);
    pair.called.succeed(tasks[0], &[json!("a part")]);
    pair.called.fail(tasks[1], true);
    pair.exchange();
    let (flow, child) = (pair.names["child"], pair.children()[0]);
    start_anew(&mut pair.called, flow, child, "1").expect("a copy");
    pair.called.echo_all();
    pair.called.send(repair(child, 2, Repair::skip(None)));
    pair.redrive(id);
    pair.exchange();
    assert_eq!(pair.caller.outputs(id, 0), [json!(null)]);
}

#[test]
fn sub_flow_with_a_cursor_is_started_anew_only_after_a_confirmation() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    pair.start(json!(1));
    let (task, node_state) = (pair.called.take().task, Some("7".into()));
    let messages = Vec::new();
    pair.called.complete(
        task,
        Outcome::Success {
            messages,
            node_state,
        },
    );
    pair.start(json!(2));
    pair.fail();
    let (flow, child) = (pair.names["child"], pair.children()[1]);
    start_anew(&mut pair.called, flow, child, "1").expect_err("nobody would get the items");
    start_anew(&mut pair.called, flow, child, "1-sure").expect("a copy");
}

#[test]
fn copy_of_a_sub_flow_stores_its_first_cursor_only_after_a_confirmation() {
    for (version, code) in [("1", "INVALID_COMPLETION"), ("1-sure", "")] {
        let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
        pair.start(json!(1));
        pair.fail();
        let (flow, child) = (pair.names["child"], pair.children()[0]);
        start_anew(&mut pair.called, flow, child, version).expect("a copy");
        let (task, messages, node_state) = (pair.called.take().task, Vec::new(), Some("7".into()));
        pair.called.complete(
            task,
            Outcome::Success {
                messages,
                node_state,
            },
        );
        assert_eq!(pair.called.execution(task.step.execution).error_code, code);
        pair.start(json!(2));
        assert_eq!(pair.called.take().node_state.is_empty(), !code.is_empty());
    }
}
