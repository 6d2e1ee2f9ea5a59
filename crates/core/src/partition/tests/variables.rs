//! Tests that expressions can read the headers, the metadata and the attachments of a message.

use super::*;

/// Starts an execution with a message that has a header, a query and an attachment.
fn start(bench: &mut Bench, document: &str, topic: &str) -> ExecutionId {
    let flow = bench.arm(document);
    let mut command = bench.start_command(flow, json!({"n": 1}), topic);
    if let PartitionCommand::Start(start) = &mut command {
        let message = &mut start.message;
        message.headers.insert("x-topic".into(), topic.into());
        message.metadata = r#"{"query": {"page": "2"}}"#.into();
        message.attachments.insert("a.txt".into(), "123".into());
    }
    match bench.ask(command) {
        Ok(PartitionReply::Started { execution, .. }) => execution,
        other => panic!("not started: {other:?}"),
    }
}

#[test]
fn condition_can_read_a_header() {
    let document = "name: c\ngraph:\n  nodes: [{id: a, componentId: log, function: write}, {id: b, componentId: log, function: write}]\n  edges: [{source: a, target: b, config: {condition: \"$headers.`x-topic` = 'paid' and n = 1\"}}]\n";
    for (topic, steps) in [("paid", 2), ("cancelled", 1)] {
        let mut bench = Bench::new();
        let id = start(&mut bench, document, topic);
        assert_eq!(bench.state(id), ExecutionState::Succeeded);
        assert_eq!(bench.steps(id).len(), steps, "{topic}");
    }
}

#[test]
fn built_in_steps_can_read_the_whole_message() {
    let mut bench = Bench::new();
    let document = "name: b\ngraph:\n  nodes:\n    - {id: w, componentId: wait, function: delay, fields: {until: \"$number($query.page) - 2\"}}\n    - {id: t, componentId: transform, function: jsonata, fields: {expression: \"$fields.prefix & $headers.`x-topic` & $query.page & $attachments.`a.txt`.size\", prefix: '>'}}\n    - {id: r, componentId: respond, function: reply, fields: {expression: \"{'body': $metadata}\"}}\n  edges: [{source: w, target: t}, {source: t, target: r}]\n";
    let id = start(&mut bench, document, "paid");
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(bench.outputs(id, 1), [json!(">paid23")]);
    let reply = bench.execution(id).reply.expect("a response");
    let row = bench.rows.get(&message_key(id, reply)).expect("rows");
    let reply = Message::from_bytes(row.expect("a message")).expect("a row");
    assert_eq!(value(&reply), json!({"query": {"page": "2"}}));
}

#[test]
fn step_fails_when_its_expression_needs_invalid_metadata() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(
        "name: m\ngraph:\n  nodes: [{id: a, componentId: w, function: f}, {id: b, componentId: w, function: f}]\n  edges: [{source: a, target: b, config: {condition: '$exists($metadata.a)'}}]\n",
    );
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    let mut broken = output(json!(1));
    broken.message.metadata = "{".into();
    let outcome = Outcome::Success {
        messages: vec![broken],
        node_state: None,
    };
    bench.complete(task, outcome);
    let error = bench.steps(id)[&0].error.clone().expect("an error");
    assert_eq!(error.code, "METADATA_NOT_JSON");
}

#[test]
fn wait_until_a_time_in_seconds_or_too_far_away_fails_with_the_reason() {
    let document = "name: w\ngraph: {nodes: [{id: w, componentId: wait, function: delay, fields: {until: t}}], edges: []}\n";
    for (until, part) in [
        (json!(1_766_600_000), "multiply it by 1000"),
        (json!("9999-12-31T23:59:59Z"), "3,660 days at most"),
        (json!(20_271_224), "January 1970"),
        (json!("tomorrow"), "RFC 3339"),
    ] {
        let mut bench = Bench::new();
        let flow = bench.arm(document);
        let id = bench.start(flow, json!({ "t": until }));
        let error = bench.steps(id)[&0].error.clone().expect("an error");
        assert_eq!(error.code, "WAIT_UNTIL_INVALID");
        assert!(error.message.contains(part), "{error:?}");
    }
}
