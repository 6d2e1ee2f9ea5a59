//! Tests of `each`.

use tidemill_types::limits::{EACH_CONCURRENCY_DEFAULT, EACH_ITEMS_MAX};

use super::*;

const EACH: &str = r#"flow: child, each: "{% items %}""#;
const OUTPUT: &str = r#"output: "{% $response.body %}""#;

fn items(count: usize) -> Value {
    json!({ "items": (0..count).collect::<Vec<_>>() })
}

impl Pair {
    /// Returns the data of the tasks that have not been taken.
    fn running(&self) -> Vec<Value> {
        let grants = self.called.grants.iter();
        grants.map(|grant| value(&grant.inputs[0].0)).collect()
    }

    /// Runs all tasks, newest first. They fail if `fails` accepts their number, and else return its double. Returns the
    /// numbers.
    fn double_all(&mut self, fails: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut numbers = Vec::new();
        while let Some(grant) = self.called.grants.pop() {
            let number = value(&grant.inputs[0].0).as_u64().expect("a number");
            match fails(number) {
                true => self.called.fail(grant.task, true),
                false => self.called.succeed(grant.task, &[json!(2 * number)]),
            }
            numbers.push(number);
            self.exchange();
        }
        numbers.sort_unstable();
        numbers
    }
}

#[test]
fn items_run_a_few_at_a_time_and_their_results_keep_the_order() {
    let mut pair = Pair::new(&calling(&format!("{EACH}, {OUTPUT}"), ""), CHILD);
    let id = pair.start(items(50));
    let in_flight = EACH_CONCURRENCY_DEFAULT as usize;
    assert_eq!(
        (pair.running().len(), pair.caller.count(Table::Call)),
        (in_flight, in_flight)
    );
    pair.caller.fail_over();
    assert_eq!(pair.double_all(|_| false), (0..50).collect::<Vec<_>>());
    let doubles: Vec<_> = (0..50).map(|n| 2 * n).collect();
    assert_eq!(pair.caller.outputs(id, 0), [json!(doubles)]);
    pair.assert_nothing_is_open();
    pair.advance(pair.caller.config.retention_ms);
    assert_eq!(
        [Table::Message, Table::DiskUse].map(|table| pair.caller.count(table)),
        [0, 0]
    );
}

#[test]
fn items_of_a_list_in_many_pieces_arrive_whole() {
    let mut pair = Pair::new(&calling(EACH, "concurrency: 100"), CHILD);
    let list: Vec<Value> = (0..60)
        .map(|n| json!("a\r\n\u{2028}".repeat(n * 100)))
        .collect();
    let id = pair.start(json!({ "items": list }));
    assert_eq!(pair.running(), list);
    assert!(
        pair.caller.steps(id)[&0]
            .calls
            .as_ref()
            .is_some_and(|calls| calls.piece_starts.len() > 10)
    );
}

#[test]
fn batches_are_lists_also_with_one_item() {
    let mut pair = Pair::new(&calling(&format!("{EACH}, batch: 2"), ""), CHILD);
    let id = pair.start(items(3));
    assert_eq!(
        pair.running(),
        [json!({"items": [0, 1]}), json!({"items": [2]})]
    );
    pair.called.echo_all();
    pair.exchange();
    assert_eq!(pair.caller.outputs(id, 0), [items(3)]);
}

#[test]
fn empty_list_succeeds_and_a_misspelt_one_fails() {
    let fields = format!(r#"flow: child, each: "{{% items[$ > 1] %}}", {OUTPUT}"#);
    let mut pair = Pair::new(&calling(&fields, ""), CHILD);
    let (empty, misspelt, single) = (
        pair.start(items(2)),
        pair.start(json!({"item": []})),
        pair.start(items(3)),
    );
    assert_eq!(pair.caller.outputs(empty, 0), [json!([])]);
    assert_eq!(pair.error(misspelt).code, "SUBFLOW_FIELD_INVALID");
    assert_eq!(pair.double_all(|_| false), [2]);
    assert_eq!(pair.caller.outputs(single, 0), [json!([4])]);
}

#[test]
fn longest_list_is_accepted_and_a_longer_one_is_not() {
    let mut pair = Pair::new(&calling(EACH, ""), CHILD);
    let (longest, longer) = (
        pair.start(items(EACH_ITEMS_MAX)),
        pair.start(items(EACH_ITEMS_MAX + 1)),
    );
    assert_eq!(pair.caller.state(longest), ExecutionState::Running);
    assert!(
        pair.error(longer)
            .message
            .contains("at most 100000 are allowed")
    );
    pair.cancel(longest);
    pair.exchange();
    assert_eq!(pair.children().len(), EACH_CONCURRENCY_DEFAULT as usize);
    assert_eq!(pair.called.count(Table::Lease), 0);
    pair.assert_nothing_is_open();
}

#[test]
fn failure_stops_the_list_and_a_redrive_repeats_only_what_has_failed() {
    let mut pair = Pair::new(
        &calling(&format!("{EACH}, {OUTPUT}"), "concurrency: 3"),
        CHILD,
    );
    let id = pair.start(items(6));
    assert_eq!(pair.double_all(|n| n != 1), [0, 1, 2]);
    let error = pair.error(id);
    assert_eq!(error.code, "SUBFLOW_ITEMS_FAILED");
    let details: Value = serde_json::from_slice(&error.details).expect("JSON");
    assert_eq!(
        (&details["succeeded"], &details["failed"]),
        (&json!(1), &json!(2))
    );
    assert_eq!(details["failures"][1]["item"], 2);
    assert_eq!(
        details["failures"][1]["cause"],
        json!({"node": "work", "code": "BROKEN"})
    );
    pair.redrive(id);
    pair.exchange();
    assert_eq!(pair.double_all(|_| false), [0, 2, 3, 4, 5]);
    assert_eq!(pair.caller.outputs(id, 0), [json!([0, 2, 4, 6, 8, 10])]);
    assert_eq!(pair.children().len(), 6);
}

#[test]
fn callers_report_an_unknown_outcome_until_the_step_has_run_again() {
    for (fields, data, [unknown, known]) in [
        (
            "flow: child",
            json!({}),
            ["SUBFLOW_OUTCOME_UNKNOWN", "SUBFLOW_FAILED"],
        ),
        (
            EACH,
            items(1),
            ["SUBFLOW_ITEMS_OUTCOME_UNKNOWN", "SUBFLOW_ITEMS_FAILED"],
        ),
    ] {
        let mut pair = Pair::new(&calling(fields, ""), CHILD);
        let id = pair.start(data);
        let error = ErrorRow {
            code: "HTTP_OUTCOME_UNKNOWN".into(),
            fatal: true,
            ..ErrorRow::default()
        };
        let task = pair.called.take().task;
        pair.called.complete(task, Outcome::Failure(error.clone()));
        pair.exchange();
        assert_eq!(pair.error(id).code, unknown);
        pair.redrive(id);
        pair.exchange();
        pair.fail();
        assert_eq!(pair.error(id).code, known);

        // A redrive of all failed executions reaches the called one first.
        pair.called.redrive(task.step.execution, "all");
        let task = pair.called.take().task;
        pair.called.complete(task, Outcome::Failure(error));
        pair.exchange();
        for is_told in [false, true] {
            assert_eq!(pair.error(id).code, if is_told { unknown } else { known });
            pair.redrive(id);
            pair.exchange();
            assert_eq!(pair.called.grants.len(), usize::from(is_told));
        }
    }
}

#[test]
fn allowed_unknown_outcome_is_reported_if_the_step_fails_for_another_reason() {
    let fields = format!(r#"{EACH}, maxFailures: 1, output: "{{% $error('no') %}}""#);
    let mut pair = Pair::new(&calling(&fields, ""), CHILD);
    let id = pair.start(items(1));
    let error = ErrorRow {
        code: "HTTP_OUTCOME_UNKNOWN".into(),
        fatal: true,
        ..ErrorRow::default()
    };
    let task = pair.called.take().task;
    pair.called.complete(task, Outcome::Failure(error));
    pair.exchange();
    let error = pair.error(id);
    assert_eq!(error.code, "SUBFLOW_ITEMS_OUTCOME_UNKNOWN");
    assert!(error.message.contains("SUBFLOW_FIELD_INVALID"), "{error:?}");
}

#[test]
fn failed_execution_that_was_removed_begins_again_only_after_a_warning() {
    let child = format!("{CHILD}\nretention: 1ms");
    let mut pair = Pair::new(&calling("flow: child", ""), &child);
    let id = pair.start(json!(1));
    pair.fail();
    pair.wait();
    pair.redrive(id);
    pair.exchange();
    assert_eq!(pair.error(id).code, "SUBFLOW_LOST");
    assert_eq!(pair.children().len(), 1);
    pair.redrive(id);
    pair.exchange();
    pair.finish(&[json!("done")]);
    assert_eq!(pair.caller.outputs(id, 0), [json!("done")]);
    pair.assert_nothing_is_open();
}

#[test]
fn flow_that_replaces_the_called_one_repeats_a_call_only_after_a_warning() {
    for (fields, is_missing_first) in [
        ("flow: child", false),
        ("flow: child", true),
        (EACH, false),
        (EACH, true),
    ] {
        let mut pair = Pair::new(&calling(fields, "retry: {maxAttempts: 1}"), CHILD);
        let id = pair.start(items(1));
        pair.fail();
        let old = pair.names.remove("child");
        if is_missing_first {
            pair.redrive(id);
            pair.exchange();
            assert_eq!(pair.error(id).code, "SUBFLOW_NOT_ACTIVE");
        }
        let new = pair.called.arm(CHILD);
        assert_ne!(Some(new), old);
        pair.names.insert("child", new);
        pair.redrive(id);
        pair.caller.fail_over();
        pair.exchange();
        assert_eq!(pair.children().len(), 1);
        assert_eq!(pair.error(id).code, "SUBFLOW_LOST");
        pair.redrive(id);
        pair.exchange();
        pair.finish(&[json!("done")]);
        assert_eq!(pair.caller.state(id), ExecutionState::Succeeded);
        pair.assert_nothing_is_open();
    }
}

#[test]
fn item_that_a_redrive_would_start_from_the_beginning_has_an_unknown_outcome() {
    let mut pair = Pair::new(&calling(EACH, ""), &format!("{CHILD}\ntimeout: 5s"));
    let id = pair.start(items(1));
    pair.wait();
    assert_eq!(pair.error(id).code, "SUBFLOW_ITEMS_OUTCOME_UNKNOWN");
}

#[test]
fn allowed_failures_are_in_the_results() {
    for (allowed, is_enough) in [("1", true), ("25%", true), ("24%", false)] {
        let fields = format!("{EACH}, {OUTPUT}, maxFailures: {allowed}");
        let mut pair = Pair::new(&calling(&fields, ""), CHILD);
        let id = pair.start(items(4));
        pair.double_all(|n| n == 1);
        if !is_enough {
            assert_eq!(pair.error(id).code, "SUBFLOW_ITEMS_FAILED");
            continue;
        }
        let results = pair.caller.outputs(id, 0).remove(0);
        assert_eq!((&results[0], &results[3]), (&json!(0), &json!(6)));
        assert_eq!(
            results[1]["error"]["execution"],
            pair.children()[1].to_string()
        );
    }
}

#[test]
fn item_that_finds_its_flow_stopped_is_no_allowed_failure() {
    let fields = format!("{EACH}, maxFailures: 100%");
    let options = "concurrency: 1, retry: {maxAttempts: 1}";
    let mut pair = Pair::new(&calling(&fields, options), CHILD);
    let id = pair.start(items(3));
    let child = pair.names["child"];
    pair.called.disarm_newest(child);
    pair.finish(&[json!(0)]);
    let error = pair.error(id);
    assert_eq!(error.code, "SUBFLOW_ITEMS_FAILED");
    assert!(error.message.contains("not active"), "{error:?}");
    pair.called.arm_version(child, 2, CHILD);
    pair.redrive(id);
    pair.exchange();
    assert_eq!(pair.double_all(|n| n == 2), [1, 2]);
    assert_eq!(pair.caller.state(id), ExecutionState::Succeeded);
    pair.assert_nothing_is_open();
}

#[test]
fn items_that_a_timeout_has_cancelled_run_after_a_redrive() {
    let mut pair = Pair::new(
        &calling(&format!("{EACH}, {OUTPUT}"), "concurrency: 2, timeout: 3s"),
        CHILD,
    );
    let id = pair.start(items(4));
    pair.finish(&[json!(0)]);
    pair.wait();
    assert_eq!(pair.error(id).code, "SUBFLOW_TIMED_OUT");
    pair.assert_nothing_is_open();
    pair.called.grants.clear();
    pair.redrive(id);
    pair.exchange();
    assert_eq!(pair.double_all(|_| false), [1, 2, 3]);
    assert_eq!(pair.caller.outputs(id, 0), [json!([0, 2, 4, 6])]);
}

#[test]
fn cancel_of_a_later_round_prevents_its_start_after_the_first_mark_has_expired() {
    let mut pair = Pair::new(&calling(EACH, "timeout: 3s"), CHILD);
    let id = pair.caller.start(pair.parent, items(1));
    let time_out_before_start = |pair: &mut Pair| {
        let start = pair.exchange_except(Some(CallKind::Start)).remove(0);
        pair.advance(3_000);
        pair.exchange_except(Some(CallKind::Start));
        pair.assert_nothing_is_open();
        start
    };
    time_out_before_start(&mut pair);
    pair.advance(pair.called.config.start_request_kept_ms - 4_000);
    pair.redrive(id);
    let start = time_out_before_start(&mut pair);
    pair.advance(1_000);
    pair.deliver(start);
    assert_eq!(pair.children(), []);
}

#[test]
fn former_leader_does_not_panic_on_the_calls_of_its_successor() {
    // The step of a worker keeps the execution in the memory of the former leader.
    let options = "timeout: 3s}, {id: other, componentId: w, function: f";
    let parent = calling(EACH, options) + "\nmultiRoot: true";
    for steps_kept_max in [0, STEPS_KEPT_MAX] {
        let mut pair = Pair::new(&parent, CHILD);
        pair.caller.partition.config.steps_kept_max = steps_kept_max;
        pair.caller.worker(1, 10);
        pair.caller.start(pair.parent, items(1));
        let Bench {
            config, now, rows, ..
        } = &pair.caller;
        let successor = Partition::recover(config.clone(), HOME, *now, rows).expect("no damage");
        let mut former = std::mem::replace(&mut pair.caller.partition, successor);
        pair.caller.seq = 0;
        pair.exchange();
        let ticked = former.tick(pair.caller.now.plus_millis(3_000), &pair.caller.rows);
        assert!(ticked.is_err());
    }
}

#[test]
fn results_that_are_too_large_stop_the_list_early() {
    let config = PartitionConfig {
        message_bytes_max: 1_000,
        ..PartitionConfig::default()
    };
    let parent = calling(&format!("{EACH}, {OUTPUT}"), "concurrency: 1");
    let mut pair = Pair::with_config(&parent, CHILD, &config);
    let id = pair.start(items(100));
    (0..3).for_each(|_| pair.finish(&[json!("x".repeat(400))]));
    assert_eq!(pair.error(id).code, "SUBFLOW_OUTPUT_TOO_LARGE");
    assert_eq!(pair.children().len(), 3);
}

#[test]
fn steps_of_a_flow_with_many_waiting_calls_open_only_one() {
    let config = PartitionConfig {
        flow_backlog_max: 100,
        ..PartitionConfig::default()
    };
    let mut pair = Pair::with_config(&calling(EACH, ""), CHILD, &config);
    for _ in 0..5 {
        pair.caller.start(pair.parent, items(30));
        pair.exchange_except(Some(CallKind::Start));
    }
    assert_eq!(
        pair.caller.count(Table::Call),
        EACH_CONCURRENCY_DEFAULT as usize + 4
    );
    pair.wait();
    assert_eq!(pair.double_all(|_| false).len(), 5 * 30);
}

#[test]
fn cancelled_items_that_wait_for_their_turns_run_nothing() {
    let mut pair = Pair::new(&calling(EACH, ""), &format!("{CHILD}\nconcurrency: 1"));
    let id = pair.start(items(10));
    pair.start(json!({"items": ["of another caller"]}));
    pair.cancel(id);
    pair.wait();
    assert_eq!(pair.running(), [json!(0), json!("of another caller")]);
}

#[test]
fn item_that_has_succeeded_does_not_run_again_after_its_retention() {
    let with_output = format!("{EACH}, {OUTPUT}");
    for (fields, expected) in [
        (EACH, ExecutionState::Succeeded),
        (&with_output, ExecutionState::Failed),
    ] {
        let mut pair = Pair::new(&calling(fields, ""), &format!("{CHILD}\nretention: 1s"));
        let id = pair.start(items(1));
        pair.fail();
        pair.called
            .send(PartitionCommand::Redrive(RedriveExecution {
                scope: Scope::open(),
                execution: pair.children()[0],
                steps: Vec::new(),
                request_id: "by hand".into(),
                expected_ended_at: None,
            }));
        pair.finish(&[json!(0)]);
        pair.wait();
        pair.redrive(id);
        pair.wait();
        assert_eq!(
            (pair.caller.state(id), pair.children().len()),
            (expected, 1)
        );
        pair.assert_nothing_is_open();
    }
}

#[test]
fn item_that_has_succeeded_does_not_run_again_after_a_clock_jump() {
    let mut pair = Pair::new(&calling(EACH, ""), &format!("{CHILD}\nretention: 48h"));
    let kept_ms = pair.called.config.start_request_kept_ms;
    let id = pair.start(items(1));
    pair.fail();
    let child = pair.children()[0];
    pair.called.redrive(child, "by hand");
    pair.finish(&[json!(0)]);
    pair.called.advance(2 * kept_ms);
    pair.wait();
    assert_eq!(pair.called.count(Table::Execution), 0);
    let by_ms = 100 * kept_ms;
    pair.called.now = pair.called.now.plus_millis(by_ms);
    pair.called.send(PartitionCommand::ClockJumped { by_ms });
    pair.wait();
    pair.redrive(id);
    pair.wait();
    assert_eq!(
        (pair.caller.state(id), pair.children().len()),
        (ExecutionState::Succeeded, 1)
    );
    pair.called.advance(kept_ms);
    assert_eq!(pair.called.count(Table::Request), 0);
}

#[test]
fn items_have_the_same_idempotency_keys_when_they_run_again_after_a_restore() {
    let keys = |later_ms: u64| {
        let mut pair = Pair::new(&calling("flow: child, each: '{% $ %}'", ""), CHILD);
        pair.advance(later_ms);
        let start = pair
            .caller
            .start_command(pair.parent, json!([1, 1]), "order-7");
        pair.caller.send(start);
        pair.exchange();
        [(); 2].map(|()| pair.called.take().idempotency_key)
    };
    let [first, second] = keys(0);
    assert_ne!(first, second);
    assert_eq!([first, second], keys(60_000));
}

#[test]
fn no_further_item_starts_when_the_called_flow_becomes_private_to_others() {
    for (owner, started) in [("user:bob", 3), ("user:ada", 1)] {
        let parent = calling(EACH, "concurrency: 1, retry: {maxAttempts: 1}");
        let mut pair = Pair::new(&parent, CHILD);
        pair.caller.scope.actor = "user:bob".into();
        pair.caller.arm_again(pair.parent, &parent);
        let id = pair.start(items(3));
        pair.called.send(PartitionCommand::ChangeOwners {
            flow: pair.names["child"],
            tenant: TenantId::DEFAULT,
            name: "child".into(),
            owners: tidemill_rows::table::FlowOwners {
                accounts: vec![owner.into()],
                is_private: true,
                revision: 2,
            },
            environment: Default::default(),
        });
        assert_eq!(pair.double_all(|_| false).len(), started, "{owner}");
        if started == 1 {
            assert!(pair.error(id).message.contains("private to others"));
        }
        pair.assert_nothing_is_open();
    }
}

#[test]
fn first_redrive_only_reports_that_a_failed_call_was_cancelled_later() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    let id = pair.start(json!(1));
    pair.fail();
    let child = pair.children()[0];
    pair.called.redrive(child, "by hand");
    pair.called.take();
    pair.called.cancel_by_hand(child);
    pair.exchange();
    assert_eq!(pair.error(id).code, "SUBFLOW_FAILED");
    pair.redrive(id);
    pair.exchange();
    assert_eq!(pair.children(), [child]);
    assert_eq!(pair.error(id).code, "SUBFLOW_CANCELLED");
    pair.redrive(id);
    pair.exchange();
    assert_eq!(pair.children().len(), 2);
}

#[test]
fn repeated_start_does_not_forget_a_redrive_by_hand() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    pair.caller.start(pair.parent, json!(1));
    let start = pair.exchange_except(Some(CallKind::Start)).remove(0);
    pair.deliver(start.clone());
    pair.exchange();
    pair.fail();
    let child = pair.children()[0];
    pair.called.redrive(child, "by hand");
    pair.deliver(start);
    let parent = pair.called.execution(child).parent;
    assert!(parent.expect("a caller").was_redriven);
}
