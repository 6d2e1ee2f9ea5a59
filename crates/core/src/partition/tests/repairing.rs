//! Tests of redrives that give a step other data, or skip it.

use tidemill_rows::journal::payload_hash;
use tidemill_types::level::Feature;

use super::*;

const ONE: Result<PartitionReply, Rejection> = Ok(PartitionReply::Redriven { steps: 1 });

pub(super) fn repair(execution: ExecutionId, step: u32, repair: Repair) -> PartitionCommand {
    let redrive = RedriveExecution {
        scope: Scope {
            actor: "user:ada".into(),
            ..Scope::open()
        },
        execution,
        steps: vec![step],
        request_id: "repair".into(),
        expected_ended_at: None,
    };
    PartitionCommand::Repair(redrive, repair)
}

fn data(text: &'static str) -> Repair {
    Repair::Data(text.into())
}

fn result(text: &'static str) -> Repair {
    Repair::skip(Some(text.into()))
}

fn with_header(data: Value) -> Message {
    Message {
        headers: [("x-topic".to_owned(), "paid".to_owned())].into(),
        ..message(data)
    }
}

/// Returns an execution whose step 1 is dead, and the task of that step.
fn failed(document: &str) -> (Bench, ExecutionId, TaskGrant) {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(document);
    let id = bench.start(flow, json!(0));
    let a = bench.take();
    let outcome = Outcome::Success {
        messages: vec![OutputMessage {
            message: with_header(json!("wrong")),
            targets: Targets::All,
        }],
        node_state: None,
    };
    bench.complete(a.task, outcome);
    let b = bench.take();
    bench.fail(b.task, true);
    (bench, id, b)
}

fn record(bench: &Bench, kind: &str) -> (String, u32, Option<Hash>) {
    let mut records = bench.journal().into_iter();
    let record = records.find(|record| record.kind == kind).expect(kind);
    (record.actor, record.step - 1, record.payload_hash)
}

fn keyed_hash(bench: &Bench, id: ExecutionId, message: &Message) -> Hash {
    let secret = bench.execution(id).journal_secret.expect("a secret");
    payload_hash(&[&secret.0[..], &payload_hash(&message.to_bytes()).0].concat())
}

fn is_invalid(reply: Result<PartitionReply, Rejection>, words: &str) -> bool {
    matches!(&reply, Err(why @ Rejection::Invalid { .. }) if why.to_string().contains(words))
}

#[test]
fn step_runs_again_with_other_data_and_another_idempotency_key() {
    let (mut bench, id, before) = failed(&chain(2));
    assert_eq!(bench.ask(repair(id, 1, data("7"))), ONE);
    assert_eq!(bench.ask(repair(id, 1, data("7"))), ONE);
    for other in [data("8"), result("7")] {
        let reply = bench.ask(repair(id, 1, other));
        assert!(matches!(reply, Err(Rejection::RequestIdReused(_))));
    }
    let again = bench.take();
    assert_eq!(again.inputs, [(with_header(json!(7)), "a".into())]);
    assert_ne!(again.idempotency_key, before.idempotency_key);
    bench.fail(again.task, false);
    bench.fail_over();
    bench.worker(1, 10);
    bench.advance(2_000);
    bench.echo_all();
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(
        [bench.outputs(id, 0), bench.outputs(id, 1)],
        [[json!("wrong")], [json!(7)]]
    );
    let hash = keyed_hash(&bench, id, &with_header(json!(7)));
    assert_eq!(
        record(&bench, "step.input_replaced"),
        ("user:ada".into(), 1, Some(hash))
    );
}

#[test]
fn equal_messages_have_different_hashes_and_the_journal_lacks_the_secrets() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(1));
    let ids = [bench.start(flow, json!(7)), bench.start(flow, json!(7))];
    let hashes = ids.map(|id| keyed_hash(&bench, id, &message(json!(7))));
    assert_ne!(hashes[0], hashes[1]);
    let secrets = ids.map(|id| bench.execution(id).journal_secret);
    let mut recorded = Vec::new();
    for record in bench.journal() {
        assert!(!secrets.contains(&Some(record.salt)));
        if record.kind == "execution.started" {
            recorded.extend(record.payload_hash);
        }
    }
    assert_eq!(recorded, hashes);
}

#[test]
fn record_has_no_hash_when_an_older_leader_has_dropped_the_secret() {
    let (mut bench, id, _) = failed(&chain(2));
    let row = ExecutionRow {
        journal_secret: None,
        ..bench.execution(id)
    };
    let (key, value) = (execution_key(id), row.to_bytes());
    bench.rows.apply(&[Mutation::Put { key, value }]);
    bench.fail_over();
    assert_eq!(bench.ask(repair(id, 1, data("7"))), ONE);
    assert_eq!(record(&bench, "step.input_replaced").2, None);
}

#[test]
fn same_json_in_another_layout_keeps_the_idempotency_key() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!({"a": "é\" b", "n": 1}));
    let first = bench.take();
    bench.fail(first.task, true);
    let mut requests = 0;
    let mut key_with = |text: &'static str| {
        let mut command = repair(id, 0, data(text));
        if let PartitionCommand::Repair(redrive, _) = &mut command {
            requests += 1;
            redrive.request_id = format!("repair-{requests}");
        }
        assert_eq!(bench.ask(command), ONE);
        let again = bench.take();
        bench.fail(again.task, true);
        again.idempotency_key
    };
    let spaced = "{\n  \"a\": \"\\u00e9\\\" b\",\n  \"n\": 1\n}\n";
    assert_eq!(key_with(spaced), first.idempotency_key);
    for other in [r#"{"a":"é\"b","n":1}"#, r#"{"n":1,"a":"é\" b"}"#] {
        assert_ne!(key_with(other), first.idempotency_key, "{other}");
    }
    let long = key_with("[100000000000000000001]");
    assert_eq!(key_with("[ 100000000000000000001 ]"), long);
    assert_ne!(key_with("[100000000000000000002]"), long);
    assert_eq!(key_with(spaced), first.idempotency_key);
}

#[test]
fn built_in_step_gets_other_data() {
    let mut bench = Bench::new();
    let flow = bench.arm(
        "graph: {nodes: [{id: a, componentId: transform, function: jsonata, fields: {expression: n * 2}}]}",
    );
    let id = bench.start(flow, json!({"m": 1}));
    assert_eq!(bench.ask(repair(id, 0, data(r#"{"n": 4}"#))), ONE);
    assert_eq!(bench.outputs(id, 0), [json!(8)]);
}

#[test]
fn result_of_a_skipped_step_follows_its_edges() {
    let document = chain(3).replace("target: c", "target: c, config: {condition: 'n > 1'}");
    let (mut bench, id, _) = failed(&document);
    let before = bench.journal().len();
    assert!(is_invalid(
        bench.ask(repair(id, 1, result("{}"))),
        "condition"
    ));
    assert_eq!(bench.journal().len(), before);
    assert_eq!(bench.ask(repair(id, 1, result(r#"{"n":2}"#))), ONE);
    let c = bench.take();
    assert_eq!(c.inputs, [(message(json!({"n": 2})), "b".into())]);
    bench.succeed(c.task, &[]);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(bench.step_states(id)[1], StepState::Skipped);
    let hash = keyed_hash(&bench, id, &c.inputs[0].0);
    assert_eq!(
        record(&bench, "step.skipped"),
        ("user:ada".into(), 1, Some(hash))
    );
}

#[test]
fn path_ends_at_a_step_that_is_skipped_without_data() {
    let (mut bench, id, _) = failed(&chain(3));
    assert_eq!(bench.ask(repair(id, 1, Repair::skip(None))), ONE);
    assert_eq!(
        bench.step_states(id),
        [StepState::Succeeded, StepState::Skipped]
    );
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn skip_waits_for_the_turn_of_its_execution() {
    let (mut bench, id, b) = failed(&format!("concurrency: 1\n{}", chain(3)));
    bench.start(b.flow, json!(0));
    assert_eq!(bench.ask(repair(id, 1, result("7"))), ONE);
    assert_eq!(
        bench.step_states(id),
        [StepState::Succeeded, StepState::Dead]
    );
    bench.fail_over();
    bench.worker(1, 10);
    bench.echo_all();
    assert_eq!(bench.outputs(id, 2), [json!(7)]);
}

#[test]
fn impossible_repairs_are_rejected() {
    let (mut bench, id, _) = failed(&chain(2).replace("id: b,", "id: b, join: all,"));
    assert!(is_invalid(bench.ask(repair(id, 1, data("7"))), "join: all"));
    let large = vec![b'1'; bench.config.message_bytes_max + 1];
    let large = Repair::skip(Some(large.into()));
    assert!(is_invalid(
        bench.ask(repair(id, 1, large)),
        "makes a message with"
    ));
    let alive = bench.ask(repair(id, 0, result("7")));
    assert!(matches!(alive, Err(Rejection::StepNotDead { .. })));
    bench.partition.set_level(Feature::Calls.level() - 1);
    assert!(is_invalid(
        bench.ask(repair(id, 1, result("7"))),
        "older release"
    ));
    assert_eq!(bench.state(id), ExecutionState::Failed);
}

#[test]
fn page_is_skipped_only_if_the_person_gives_up_the_later_ones() {
    let mut bench = Bench::new();
    let flow = bench.arm(&served::flow(""));
    bench.node_worker(1, 1, 1, &[]);
    let id = bench.start(flow, json!(1));
    let first = bench.take().task;
    bench.complete(first, Outcome::Served(served::page(&[], "two")));
    let second = bench.take().task;
    bench.fail(second, true);
    let rejected = bench.ask(repair(id, 1, Repair::skip(None)));
    assert!(is_invalid(rejected, "--later-pages"));
    let confirmed = Repair::Skip {
        result: None,
        later_pages: true,
    };
    assert_eq!(bench.ask(repair(id, 1, confirmed)), ONE);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn request_that_has_changed_something_gets_no_other_data() {
    for (fields, has_succeeded, is_allowed) in [
        (", method: POST", true, false),
        (", method: PATCH", true, false),
        (", method: POST", false, true),
        (", method: POST, idempotent: true", true, true),
        (", method: PUT", true, true),
    ] {
        let mut bench = Bench::new();
        let failing = "target: b, config: {condition: '$ > \"a\"'}";
        let flow = bench.arm(&served::flow(fields).replace("target: b", failing));
        bench.node_worker(1, 1, 1, &[]);
        let id = bench.start(flow, json!(1));
        let task = bench.take().task;
        if has_succeeded {
            bench.succeed(task, &[json!({"n": 3})]);
        } else {
            bench.fail(task, true);
        }
        match bench.ask(repair(id, 0, data("2"))) {
            Ok(_) => assert!(is_allowed, "{fields}"),
            Err(why) => assert!(!is_allowed && why.to_string().contains("a second time")),
        }
    }
}

#[test]
fn repair_stores_no_message_while_its_flow_waits_for_space() {
    let (mut bench, id, _) = failed(&chain(2));
    bench.partition.hold_steps(crate::HeldSteps::all());
    let reply = bench.ask(repair(id, 1, data("7")));
    assert!(matches!(reply, Err(Rejection::DiskFull(_))), "{reply:?}");
    assert_eq!(bench.ask(repair(id, 1, Repair::skip(None))), ONE);
}
