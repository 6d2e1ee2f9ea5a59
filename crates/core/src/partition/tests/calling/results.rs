//! Tests of what a caller sees of the result of a called flow.

use super::*;

/// Answers with its data as status and as body.
const ANSWERING: &str = r#"{name: child, graph: {nodes: [
    {id: a, componentId: respond, function: reply, fields: {expression: "{'status': $}"}}]}}"#;
const EACH: &str = r#"flow: child, each: "{% $ %}""#;
const RESPONSE: &str = r#"output: "{% $response %}""#;

#[test]
fn output_sees_the_status_of_a_call() {
    let parent = calling(&format!("flow: child, {RESPONSE}"), "");
    let mut pair = Pair::new(&parent, ANSWERING);
    let id = pair.start(json!(500));
    assert_eq!(
        pair.caller.outputs(id, 0),
        [json!({"body": 500, "status": 500})]
    );

    let mut pair = Pair::new(&parent, CHILD);
    let id = pair.start(json!(1));
    pair.finish(&[json!(2)]);
    assert_eq!(
        pair.caller.outputs(id, 0),
        [json!({"body": 2, "status": 200})]
    );
}

#[test]
fn flow_that_does_not_reach_its_respond_node_returns_no_data() {
    let child = r#"{name: child, graph: {edges: [{source: a, target: b, config: {condition: 'pin = 7'}}], nodes: [
        {id: a, componentId: log, function: write}, {id: b, componentId: respond, function: reply}]}}"#;
    let mut pair = Pair::new(&calling(&format!("flow: child, {RESPONSE}"), ""), child);
    let id = pair.start(json!({"pin": 8}));
    let nothing = json!({"body": null, "status": 200});
    assert_eq!(pair.caller.outputs(id, 0), [nothing]);
}

#[test]
fn output_sees_the_status_of_each_item_and_null_for_a_failed_one() {
    let fields = format!("{EACH}, maxFailures: 1, {RESPONSE}");
    let mut pair = Pair::new(&calling(&fields, ""), ANSWERING);
    // 99 is no status, so this execution fails.
    let id = pair.start(json!([201, 99, 500]));
    let response = pair.caller.outputs(id, 0).remove(0);
    assert_eq!(response["status"], json!([201, null, 500]));
    assert_eq!(response["body"][2], 500);
}

#[test]
fn expression_of_the_guide_fails_the_step_on_a_status() {
    let output = r#"output: "{% $exists($response.status[$ >= 400]) ? $error('the called flow has reported an error') : $response.body %}""#;
    for (fields, good, bad) in [
        ("flow: child", json!(201), json!(500)),
        (EACH, json!([200, 201]), json!([200, 404])),
    ] {
        let mut pair = Pair::new(&calling(&format!("{fields}, {output}"), ""), ANSWERING);
        let (succeeded, failed) = (pair.start(good.clone()), pair.start(bad));
        assert_eq!(pair.caller.outputs(succeeded, 0), [good]);
        let error = pair.error(failed);
        assert_eq!(error.code, "SUBFLOW_FIELD_INVALID");
        assert!(error.message.contains("has reported an error"), "{error:?}");
    }
}

/// Returns the data of a step with these fields, whose called flow answers with an attachment, as pushed code does.
fn data_for_attachment(fields: &str, content_type: &str, body: &str) -> Value {
    let child = json!({"name": "child", "graph": {
        "nodes": [
            {"id": "work", "componentId": "w", "function": "f"},
            {"id": "answer", "componentId": "respond", "function": "reply",
             "fields": {"attachment": "payload", "headers": {"content-type": content_type}}},
        ],
        "edges": [{"source": "work", "target": "answer"}],
    }});
    let config = PartitionConfig {
        message_bytes_max: 10_000,
        ..PartitionConfig::default()
    };
    let mut pair = Pair::with_config(&calling(fields, ""), &child.to_string(), &config);
    let id = pair.start(json!([1]));
    let mut returned = output(json!(null));
    returned
        .message
        .attachments
        .insert("payload".to_owned(), Bytes::from(body.to_owned()));
    let outcome = Outcome::Success {
        messages: vec![returned],
        node_state: None,
    };
    let task = pair.called.take().task;
    assert_eq!(
        pair.called.complete(task, outcome),
        CompletionStatus::Accepted
    );
    pair.exchange();
    pair.caller.outputs(id, 0).remove(0)
}

#[test]
fn json_that_is_returned_as_a_text_reaches_the_caller_as_data() {
    let output = r#"output: "{% $response.body %}""#;
    // The second body fits into a message only once.
    for body in [json!({"id": 7}), json!({"id": "x".repeat(6_000)})] {
        for (fields, expected) in [
            ("flow: child".to_owned(), body.clone()),
            (format!("flow: child, {output}"), body.clone()),
            (format!("{EACH}, {output}"), json!([body])),
        ] {
            let data = data_for_attachment(&fields, "Application/JSON", &body.to_string());
            assert_eq!(data, expected, "{fields}");
        }
    }
}

#[test]
fn invalid_json_stays_a_text_and_a_file_has_no_data() {
    for (content_type, body, expected) in [
        ("application/json", "{oops", json!("{oops")),
        ("application/octet-stream", "[1]", json!(null)),
    ] {
        assert_eq!(
            data_for_attachment("flow: child", content_type, body),
            expected
        );
    }
}

#[test]
fn result_has_the_order_of_the_pages_even_if_the_first_one_was_slow() {
    let child = served::flow(r#", pages: {next: "{% $response.body.next %}"}"#);
    let mut pair = Pair::new(&calling("flow: child", ""), &child);
    pair.called.node_worker(2, 1, 9, &[]);
    let id = pair.start(json!(1));
    let mut later = Vec::new();
    for (item, place) in [(1, "two"), (2, "three")] {
        let reading = pair.called.take().task;
        pair.called.served(reading, served::page(&[item], place));
        let grants = &mut pair.called.grants;
        let next = grants.iter().position(|grant| grant.served.is_none());
        later.push(grants.remove(next.expect("a step for the page")));
    }
    for grant in later.iter().rev() {
        pair.called
            .succeed(grant.task, &[value(&grant.inputs[0].0)]);
    }
    pair.finish(&[]);
    assert_eq!(pair.caller.outputs(id, 0), [json!([1, 2])]);
}
