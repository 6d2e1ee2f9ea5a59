//! Tests of the order in which a flow with `concurrency` accepts the items of a list.

use super::*;

const EACH: &str = "flow: child, each: '{% $ %}'";

fn one_at_a_time() -> String {
    format!("{CHILD}\nconcurrency: 1")
}

/// Starts a list, and returns the starts of its items without delivering them.
fn starts_of(pair: &mut Pair, list: Value) -> Vec<CallMessage> {
    pair.caller.start(pair.parent, list);
    pair.exchange_except(Some(CallKind::Start))
}

/// Runs all tasks, and returns the list of their data.
fn run_all(pair: &mut Pair) -> Value {
    let mut order = Vec::new();
    while !pair.called.grants.is_empty() {
        order.push(value(&pair.called.grants[0].inputs[0].0));
        pair.finish(&[json!("done")]);
    }
    Value::Array(order)
}

#[test]
fn lost_start_holds_back_the_later_items_of_its_list_only() {
    let mut pair = Pair::new(&calling(EACH, ""), &one_at_a_time());
    let mut starts = starts_of(&mut pair, json!([0, 1, 2, 3]));
    assert_eq!(starts.len(), 4, "no start waits for an answer");
    starts.remove(1);
    for start in starts {
        pair.deliver(start);
    }
    pair.start(json!([10, 11]));
    assert_eq!(run_all(&mut pair), json!([0, 10, 11]));
    pair.wait();
    assert_eq!(run_all(&mut pair), json!([1, 2, 3]));
    pair.assert_nothing_is_open();
}

#[test]
fn starts_that_came_too_early_are_repeated_without_a_pause() {
    let mut pair = Pair::new(&calling(EACH, ""), &one_at_a_time());
    for start in starts_of(&mut pair, json!([0, 1, 2, 3])).into_iter().rev() {
        pair.deliver(start);
    }
    pair.exchange();
    assert_eq!(run_all(&mut pair), json!([0, 1, 2, 3]));
    pair.assert_nothing_is_open();
}

#[test]
fn items_keep_their_order_when_the_called_flow_is_stopped_for_a_moment() {
    let mut pair = Pair::new(&calling(EACH, "concurrency: 2"), &one_at_a_time());
    pair.start(json!([0, 1, 2, 3]));
    let child = pair.names["child"];
    pair.called.disarm_newest(child);
    pair.finish(&[json!("done")]);
    pair.called.arm_version(child, 2, &one_at_a_time());
    assert_eq!(run_all(&mut pair), json!([1]));
    pair.wait();
    assert_eq!(run_all(&mut pair), json!([2, 3]));
    pair.assert_nothing_is_open();
}

#[test]
fn rejected_item_does_not_hold_back_the_later_ones() {
    let child = format!("{CHILD}\nconcurrency: {{key: '{{% c %}}'}}");
    let mut pair = Pair::new(&calling(&format!("{EACH}, maxFailures: 1"), ""), &child);
    let (first, last) = (json!({"c": 1, "n": 0}), json!({"c": 1, "n": 2}));
    let id = pair.start(json!([first, {"n": 1}, last]));
    assert_eq!(run_all(&mut pair), json!([first, last]));
    assert_eq!(pair.caller.state(id), ExecutionState::Succeeded);
    pair.assert_nothing_is_open();
}

#[test]
fn flow_without_concurrency_accepts_items_in_any_order() {
    let mut pair = Pair::new(&calling(EACH, ""), CHILD);
    let second = starts_of(&mut pair, json!([0, 1])).remove(1);
    pair.deliver(second);
    assert_eq!(pair.children().len(), 1);
}

#[test]
fn children_take_turns_and_a_cancelled_parent_gives_the_place_back() {
    let parent =
        "graph: {nodes: [{id: a, componentId: subflow, function: run, fields: {flow: child}}]}";
    let mut pair = Pair::new(parent, &format!("concurrency: 1\n{}", chain(1)));
    let [first, second, third] = [1, 2, 3].map(|n| pair.start(json!(n)));
    assert_eq!(
        (pair.called.grants.len(), pair.called.count(Table::Turn)),
        (1, 3)
    );
    pair.caller.send(PartitionCommand::Cancel(CancelExecution {
        scope: Scope::open(),
        execution: second,
        reason: String::new(),
        request_id: "cancel".into(),
    }));
    pair.exchange();
    assert_eq!(pair.called.count(Table::Turn), 2);
    pair.called.echo_all();
    pair.exchange();
    let outputs = [first, third].map(|id| pair.caller.outputs(id, 0));
    assert_eq!(outputs, [[json!(1)], [json!(3)]]);
}
