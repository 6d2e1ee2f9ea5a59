//! Tests of the `input` of a flow.

use super::*;

const FLOW: &str = "name: i
input: {id: string, full: {type: boolean, default: false}}
graph: {nodes: [{id: a, componentId: w, function: f}]}";

#[test]
fn start_that_does_not_fit_the_input_is_rejected_and_keeps_its_request_id_free() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(FLOW);
    let start = bench.start_command(flow, json!({"id": 7}), "r");
    let expected = Rejection::invalid("message.data.id", "must be a string, but is a number");
    assert_eq!(bench.ask(start), Err(expected));
    assert_eq!(bench.count(Table::Execution), 0);

    for is_first in [true, false] {
        let start = bench.start_command(flow, json!({"id": "7", "more": 1}), "r");
        let reply = bench.ask(start);
        assert!(
            matches!(reply, Ok(PartitionReply::Started { created, .. }) if created == is_first),
            "{reply:?}"
        );
    }
    let filled = json!({"id": "7", "more": 1, "full": false});
    let grant = bench.take();
    assert_eq!(value(&grant.inputs[0].0), filled);
    let stored = bench.rows.get(&message_key(grant.task.step.execution, 0));
    let stored = Message::from_bytes(stored.expect("rows").expect("a message"));
    assert_eq!(value(&stored.expect("a row")), filled);
}

#[test]
fn trial_is_checked_against_the_input_of_the_draft() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let expected = Rejection::invalid("message.data", "must be an object, but is a number");
    assert_eq!(bench.try_flow(flow, FLOW, "", "r1"), Err(expected));
    assert!(bench.try_flow(flow, &chain(2), "", "r2").is_ok());
}

#[test]
fn occurrence_gets_the_defaults_of_the_input() {
    let mut bench = Bench::with_worker(1);
    bench.arm(
        "name: i
cron: '* * * * *'
input: {full: {type: boolean, default: true}}
graph: {nodes: [{id: a, componentId: w, function: f}]}",
    );
    bench.advance(60_000);
    let data = value(&bench.take().inputs[0].0);
    assert_eq!(data["full"], true);
    assert!(data["scheduledTimestamp"].is_string());
}

#[test]
fn execution_keeps_the_label_of_its_first_message_and_runs_without_one() {
    let mut bench = Bench::new();
    let flow = bench.arm(&format!("label: '{{% id + 1 %}}'\n{}", chain(1)));
    let runs = [json!({"id": 6}), json!({"id": "x"})].map(|data| bench.start(flow, data));
    assert_eq!(runs.map(|id| bench.execution(id).label), ["7", ""]);
}

#[test]
fn large_defaults_wait_near_the_reserve() {
    let mut bench = Bench::new();
    let input = format!("{{x: {{type: string, default: {}}}}}", "x".repeat(100_000));
    let graph = "{nodes: [{id: a, componentId: w, function: f}]}";
    let [started, _] = ["name: a", "name: b, cron: '* * * * *'"]
        .map(|head| bench.arm(&format!("{{{head}, input: {input}, graph: {graph}}}")));
    bench.partition.hold_large_results(true);
    let start = bench.start_command(started, json!({}), "r");
    assert_eq!(bench.ask(start), Err(Rejection::DiskFull(started)));
    for _ in 0..3 {
        bench.advance(60_000);
        bench.partition.hold_steps(crate::HeldSteps::None);
    }
    assert_eq!(bench.count(Table::Execution), 1, "only one occurrence");
    bench.partition.hold_large_results(false);
    let start = bench.start_command(started, json!({}), "r");
    assert!(bench.ask(start).is_ok());
}
