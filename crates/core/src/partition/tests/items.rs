//! Tests of `transform` with `items: true`.

use tidemill_types::{
    level::Feature,
    limits::{COMPLETION_BYTES_MAX, STEP_FAN_OUT_MAX},
};

use super::*;

const FLOW: &str = "name: i
graph:
  nodes:
    - {id: split, componentId: transform, function: jsonata, fields: {expression: orders, items: true}}
    - {id: push, componentId: w, function: f}
  edges: [{source: split, target: push}]
";

pub(super) fn start_with(bench: &mut Bench, flow: FlowId, message: Message) -> ExecutionId {
    let PartitionCommand::Start(start) = bench.start_command(flow, json!(1), "own") else {
        unreachable!()
    };
    match bench.ask(PartitionCommand::Start(StartExecution { message, ..start })) {
        Ok(PartitionReply::Started { execution, .. }) => execution,
        other => panic!("not started: {other:?}"),
    }
}

#[test]
fn each_item_becomes_a_message() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(FLOW);
    for (orders, expected) in [
        (json!([1, {"a": 2}, [3]]), json!([1, {"a": 2}, [3]])),
        (json!({"a": 1}), json!([{"a": 1}])),
        (json!([]), json!([])),
        (json!(null), json!([])),
    ] {
        let id = bench.start(flow, json!({ "orders": orders }));
        let received = bench.grants.iter().map(|grant| value(&grant.inputs[0].0));
        assert_eq!(received.collect::<Value>(), expected);
        bench.echo_all();
        assert_eq!(bench.state(id), ExecutionState::Succeeded);
    }
    let misspelt = bench.start(flow, json!({"order": [1]}));
    assert_eq!(
        bench.execution(misspelt).error_code,
        "EXPRESSION_GAVE_NOTHING"
    );
}

#[test]
fn items_keep_headers_and_metadata_but_no_attachments() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(FLOW);
    let head = Message {
        headers: [("x-topic".to_owned(), "paid".to_owned())].into(),
        metadata: r#"{"method":"POST"}"#.into(),
        ..message(json!(7))
    };
    let first = Message {
        data: r#"{"orders": [7]}"#.into(),
        attachments: [("a.pdf".to_owned(), Bytes::from("1"))].into(),
        ..head.clone()
    };
    start_with(&mut bench, flow, first);
    assert_eq!(bench.take().inputs[0].0, head);
}

#[test]
fn items_are_limited_in_number_and_total_size() {
    let mut bench = Bench::new();
    let flow = bench.arm(FLOW);
    let most = bench.start(flow, json!({"orders": vec![0; STEP_FAN_OUT_MAX]}));
    assert_eq!(bench.execution(most).live as usize, STEP_FAN_OUT_MAX);
    // Without an edge, only the number of items is over a limit.
    let alone = bench.arm(&FLOW.replace(
        "target: push}",
        "target: push, on: error, config: {condition: 'false'}}",
    ));
    let more = bench.start(alone, json!({"orders": vec![0; STEP_FAN_OUT_MAX + 1]}));
    assert_eq!(bench.execution(more).error_code, "FAN_OUT_LIMIT");
    const HEADER_BYTES: usize = 100_000;
    let first = Message {
        headers: [("x".to_owned(), "x".repeat(HEADER_BYTES))].into(),
        ..message(json!({"orders": vec![0; COMPLETION_BYTES_MAX / HEADER_BYTES + 1]}))
    };
    let large = start_with(&mut bench, flow, first);
    bench.advance(0);
    assert_eq!(bench.execution(large).error_code, "MESSAGE_TOO_LARGE");
}

#[test]
fn items_need_the_level_of_calls() {
    let level = |text: &str| {
        let document = tidemill_flow::parse(text).expect("valid").remove(0);
        tidemill_flow::newest_part(&document).map(|part| part.feature)
    };
    assert_eq!(level(FLOW), Some(Feature::Calls));
    assert_eq!(level(&FLOW.replace("items: true", "items: false")), None);
}

#[test]
fn empty_filter_of_one_item_does_not_hide_a_misspelt_name() {
    let orders = json!({"orders": [{"lines": [{"q": 9, "sku": 1}]}, {"lines": [{"q": 1}]}]});
    for (path, code) in [
        ("orders.lines[q > 5].skuu", "EXPRESSION_GAVE_NOTHING"),
        (
            "orders[$exists(lines[q > 5])].idd",
            "EXPRESSION_GAVE_NOTHING",
        ),
        ("orders.lines[q > 50].sku", ""),
        ("orders.{'l': lines[q > 50]}.l", ""),
    ] {
        let mut bench = Bench::new();
        let fields = json!({ "expression": path });
        let node =
            json!({"id": "a", "componentId": "transform", "function": "jsonata", "fields": fields});
        let flow = bench.arm(&json!({"graph": {"nodes": [node]}}).to_string());
        let id = bench.start(flow, orders.clone());
        assert!(bench.state(id).is_ended());
        assert_eq!(bench.execution(id).error_code, code, "{path}");
    }
}
