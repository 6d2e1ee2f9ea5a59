//! Tests of retries, error edges, dead steps, redrives and timeouts.

use super::*;

#[test]
fn failed_attempt_is_retried_after_its_delay() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(
        "name: r\ngraph:\n  nodes: [{id: a, componentId: w, function: f, retry: {maxAttempts: 2, initialDelay: 10s, jitter: 0}}]\n  edges: []\n",
    );
    let id = bench.start(flow, json!(1));
    let first = bench.take();
    bench.fail(first.task, false);
    assert_eq!(bench.step_states(id), [StepState::RetryWait]);
    assert_eq!(bench.failures, [(flow, FlowFailure::Attempt)]);
    let again = Outcome::Failure(ErrorRow::default());
    assert_eq!(bench.complete(first.task, again), CompletionStatus::Already);
    bench.advance(9_999);
    assert!(bench.grants.is_empty());
    bench.fail_over();
    bench.worker(1, 1);
    bench.advance(1);
    let second = bench.take();
    assert_eq!(
        (second.task.attempt, second.task.step),
        (2, first.task.step)
    );
    bench.fail(second.task, false);
    assert_eq!(bench.step_states(id), [StepState::Dead]);
    assert_eq!(bench.state(id), ExecutionState::Failed);
    let failures = [
        FlowFailure::Attempt,
        FlowFailure::Step,
        FlowFailure::Execution,
    ];
    assert_eq!(bench.failures[1..], failures.map(|failure| (flow, failure)));
}

#[test]
fn fatal_error_follows_the_error_edge_without_retry() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(
        "name: e\ngraph:\n  nodes: [{id: a, componentId: w, function: f}, {id: ok, componentId: w, function: f}, {id: bad, componentId: w, function: f}]\n  edges: [{source: a, target: ok}, {source: a, target: bad, on: error}]\n",
    );
    let id = bench.start(flow, json!(1));
    let a = bench.take();
    bench.fail(a.task, true);
    assert_eq!(bench.step_states(id)[0], StepState::Failed);
    let bad = bench.take();
    assert_eq!(&*bad.node, "bad");
    let data = value(&bad.inputs[0].0);
    assert_eq!(
        (&data["error"]["code"], &data["node"]),
        (&json!("BROKEN"), &json!("a"))
    );
    bench.succeed(bad.task, &[]);
    assert_eq!(
        bench.state(id),
        ExecutionState::Succeeded,
        "the error was handled"
    );
}

#[test]
fn repeated_cancel_of_a_failed_execution_leaves_its_redrive_alone() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.fail(task, true);
    assert!(!bench.cancel(id, "c"));
    bench.redrive(id, "r");
    assert!(!bench.cancel(id, "c"));
    assert_eq!(bench.state(id), ExecutionState::Running);
}

#[test]
fn redrive_is_rejected_if_the_execution_has_failed_again() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.fail(task, true);
    let expected_ended_at = bench.execution(id).ended_at;
    let redrive = |request_id: &str| {
        PartitionCommand::Redrive(RedriveExecution {
            scope: Scope::open(),
            execution: id,
            steps: Vec::new(),
            request_id: request_id.into(),
            expected_ended_at,
        })
    };
    let redriven = Ok(PartitionReply::Redriven { steps: 1 });
    assert_eq!(bench.ask(redrive("first")), redriven);
    bench.advance(1);
    let task = bench.take().task;
    bench.fail(task, true);
    let late = bench.ask(redrive("late"));
    assert!(
        matches!(&late, Err(Rejection::Invalid { field, .. }) if field == "expected_ended_at"),
        "{late:?}"
    );
    assert_eq!(bench.ask(redrive("first")), redriven, "a repeated request");
    assert_eq!(bench.state(id), ExecutionState::Failed);
}

#[test]
fn redrive_continues_from_the_dead_step() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(3));
    let id = bench.start(flow, json!(1));
    let a = bench.take();
    bench.succeed(a.task, &[json!("from a")]);
    let b = bench.take();
    bench.fail(b.task, true);
    assert_eq!(bench.state(id), ExecutionState::Failed);
    let redrive = |steps: Vec<u32>, request_id: &str| {
        PartitionCommand::Redrive(RedriveExecution {
            scope: Scope::open(),
            execution: id,
            steps,
            request_id: request_id.into(),
            expected_ended_at: None,
        })
    };
    assert_eq!(
        bench.ask(redrive(vec![0], "r0")),
        Err(Rejection::StepNotDead {
            execution: id,
            step: 0
        })
    );
    assert_eq!(
        bench.ask(redrive(vec![], "r1")),
        Ok(PartitionReply::Redriven { steps: 1 })
    );
    assert_eq!(
        bench.ask(redrive(vec![], "r1")),
        Ok(PartitionReply::Redriven { steps: 1 })
    );
    assert_eq!(
        bench.ask(redrive(vec![], "r2")),
        Err(Rejection::NotRedrivable {
            execution: id,
            state: ExecutionState::Running
        })
    );
    let b = bench.take();
    assert_eq!(
        (b.task.attempt, value(&b.inputs[0].0)),
        (2, json!("from a"))
    );
    bench.succeed(b.task, &[json!("from b")]);
    bench.echo_all();
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(bench.execution(id).dead, 0);
}

#[test]
fn attempt_times_out_even_if_its_lease_is_renewed() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(
        "name: t\ngraph:\n  nodes: [{id: a, componentId: w, function: f, timeout: 45s, retry: {maxAttempts: 1}}]\n  edges: []\n",
    );
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.advance(20_000);
    let renew = RenewLease {
        tenant: TenantId::DEFAULT,
        account: "".into(),
        token: 0,
        task,
        progress: String::new(),
    };
    assert_eq!(
        bench.ask(PartitionCommand::Renew(renew)),
        Ok(PartitionReply::Renewed { held: true })
    );
    bench.advance(20_000);
    assert_eq!(bench.state(id), ExecutionState::Running);
    bench.advance(5_000);
    assert_eq!(
        bench.steps(id)[&0].error.as_ref().map(|e| e.code.as_str()),
        Some("TIMEOUT")
    );
    let late = Outcome::Success {
        messages: vec![],
        node_state: None,
    };
    assert_eq!(
        bench.complete(task, late),
        CompletionStatus::LeaseLost,
        "no result was accepted for this attempt"
    );
    assert_eq!(bench.state(id), ExecutionState::Failed);
}

#[test]
fn step_fails_when_it_exceeds_the_rebound_limit() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    for rebound in 0..20 {
        let grant = bench.take();
        assert_eq!(grant.rebounds, rebound);
        bench.complete(grant.task, Outcome::Rebound { after_ms: 1_000 });
        assert_eq!(bench.step_states(id), [StepState::RetryWait]);
        bench.advance(1_000);
    }
    let grant = bench.take();
    bench.complete(grant.task, Outcome::Rebound { after_ms: 1_000 });
    assert_eq!(bench.state(id), ExecutionState::Failed);
    let error = bench.steps(id)[&0].error.clone().expect("an error");
    assert_eq!(
        (error.code.as_str(), error.message.as_str()),
        ("REBOUND_LIMIT", "Rebound limit exceeded")
    );
}

#[test]
fn condition_without_boolean_result_fails_the_step() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(
        "name: c\ngraph:\n  nodes: [{id: a, componentId: w, function: f}, {id: b, componentId: w, function: f}]\n  edges: [{source: a, target: b, config: {condition: 'n'}}]\n",
    );
    let id = bench.start(flow, json!(1));
    let a = bench.take();
    bench.succeed(a.task, &[json!({"n": 3})]);
    let error = bench.steps(id)[&0].error.clone().expect("an error");
    assert_eq!(error.code, "CONDITION_FAILED");
    assert_eq!(
        bench.count(Table::Message),
        1,
        "no output of a failed step is stored"
    );
    assert!(!a.may_have_run);
    bench.redrive(id, "again");
    assert!(bench.take().may_have_run, "its worker has done the work");
}

#[test]
fn redrive_does_not_hide_from_a_worker_that_an_attempt_was_lost() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    bench.take();
    bench.advance(30_000);
    let second = bench.take();
    bench.fail(second.task, true);
    bench.redrive(id, "again");
    assert!(bench.take().may_have_run);
}

#[test]
fn last_attempt_that_is_lost_until_its_timeout_has_an_unknown_outcome() {
    let mut bench = Bench::new();
    let text = super::served::flow(", method: POST")
        .replace("fields", "timeout: 5s, retry: {maxAttempts: 1}, fields");
    let flow = bench.arm(&text);
    bench.node_worker(1, 1, 1, &[]);
    let id = bench.start(flow, json!(1));
    bench.take();
    bench.advance(3_600_000);
    let error = bench.steps(id)[&0].error.clone().expect("an error");
    assert_eq!(error.code, "HTTP_OUTCOME_UNKNOWN", "{}", error.message);
}

#[test]
fn request_whose_attempts_are_all_lost_has_an_unknown_outcome() {
    let mut bench = Bench::new();
    let flow = bench.arm(&super::served::flow(", method: POST"));
    bench.node_worker(1, 1, 1, &[]);
    let id = bench.start(flow, json!(1));
    for _ in 0..tidemill_types::limits::LEASES_LOST_MAX {
        bench.take();
        bench.advance(30_000);
    }
    let error = bench.steps(id)[&0].error.clone().expect("an error");
    assert_eq!(error.code, "HTTP_OUTCOME_UNKNOWN", "{}", error.message);
    assert!(error.message.contains("LEASES_LOST"), "{}", error.message);
    assert!(!error.fatal, "a redrive keeps the idempotency key");
}
