//! Tests of signals.

use tidemill_rows::table::CallKind;
use tidemill_types::limits::{
    SIGNAL_KEPT_MS_DEFAULT as HOUR_MS, SIGNALS_KEPT_MAX, START_REQUEST_KEPT_MS,
};

use super::*;

const PAID: &str = "{id: paid, componentId: wait, function: message, waitFor: {signal: paid, key: '{% order %}', within: 2d}}";

fn bench() -> (Bench, FlowId) {
    let mut bench = Bench::new();
    let flow = bench.arm(&format!("{{name: orders, graph: {{nodes: [{PAID}]}}}}"));
    (bench, flow)
}

impl Bench {
    fn signal(
        &mut self,
        flow: FlowId,
        [name, key]: [&str; 2],
        data: Value,
        request_id: &str,
    ) -> Result<bool, Rejection> {
        let reply = self.ask(PartitionCommand::Signal(SendSignal {
            scope: self.scope.clone(),
            flow,
            name: name.to_owned(),
            key: key.to_owned(),
            data: data.to_string().into(),
            keep_ms: HOUR_MS,
            request_id: request_id.to_owned(),
        }))?;
        Ok(matches!(
            reply,
            PartitionReply::Signalled {
                is_delivered: true,
                ..
            }
        ))
    }

    fn await_payment(&mut self, flow: FlowId, order: u32) -> ExecutionId {
        self.start(flow, json!({ "order": order }))
    }

    /// Lets everything expire, and checks that no row of a signal is left.
    fn assert_no_signals_left(&mut self) {
        for _ in 0..3 {
            self.advance(2 * START_REQUEST_KEPT_MS);
        }
        assert_eq!(self.count(Table::Signal), 0);
    }
}

#[test]
fn signal_ends_all_steps_with_its_key_and_no_others() {
    let (mut bench, flow) = bench();
    let [first, second, other] = [7, 7, 8].map(|order| bench.await_payment(flow, order));
    bench.fail_over();
    assert_eq!(bench.signal(flow, ["paid", "7"], json!(1), "a"), Ok(true));
    for id in [first, second] {
        assert_eq!(bench.outputs(id, 0), [json!(1)]);
    }
    // A signal that was delivered is not kept, and neither is a repeated one.
    assert_eq!(bench.signal(flow, ["paid", "7"], json!(1), "a"), Ok(true));
    let later = bench.await_payment(flow, 7);
    assert_eq!(
        [other, later].map(|id| bench.state(id)),
        [ExecutionState::Running; 2]
    );
    assert!(matches!(
        bench.signal(flow, ["paid", "8"], json!(1), "a"),
        Err(Rejection::RequestIdReused(_))
    ));
    bench.assert_no_signals_left();
}

#[test]
fn early_signals_are_kept_in_order_for_one_step_each_until_their_time_is_over() {
    let (mut bench, flow) = bench();
    for number in 1..=3 {
        assert_eq!(
            bench.signal(flow, ["paid", "7"], json!(number), &number.to_string()),
            Ok(false)
        );
    }
    bench.fail_over();
    for number in 1..=2 {
        let id = bench.await_payment(flow, 7);
        assert_eq!(bench.outputs(id, 0), [json!(number)]);
    }
    bench.advance(HOUR_MS);
    let late = bench.await_payment(flow, 7);
    assert_eq!(bench.state(late), ExecutionState::Running);
    let expired = bench
        .journal()
        .into_iter()
        .filter(|record| record.kind == "signal.expired");
    assert_eq!(expired.count(), 1);
    bench.assert_no_signals_left();
}

#[test]
fn deleted_flow_drops_its_kept_signals_in_several_batches() {
    let mut config = PartitionConfig::default();
    config.batch.rows = 40;
    let mut bench = Bench::with_config(config);
    let [flow, other] = ["orders", "other"]
        .map(|name| bench.arm(&format!("{{name: {name}, graph: {{nodes: [{PAID}]}}}}")));
    // The cancelled execution keeps the other rows of the flow.
    bench.await_payment(flow, 7);
    for number in 0..100 {
        let sent = bench.signal(flow, ["paid", "8"], json!(1), &number.to_string());
        assert_eq!(sent, Ok(false));
    }
    assert_eq!(bench.signal(other, ["paid", "8"], json!(2), "a"), Ok(false));
    let dropped = |bench: &Bench| {
        let records = bench.journal().into_iter();
        records
            .filter(|record| record.kind == "signal.expired")
            .count()
    };
    let tenant = bench.scope.tenant;
    bench.send(PartitionCommand::Forget { flow, tenant });
    assert!((1..100).contains(&dropped(&bench)));
    bench.fail_over();
    (0..60).for_each(|_| bench.advance(1));
    assert_eq!(dropped(&bench), 100);
    let id = bench.await_payment(other, 8);
    assert_eq!(bench.outputs(id, 0), [json!(2)]);
    // Only the request ids are left.
    assert_eq!(bench.count(Table::Signal), 101);
    // Their timers need many of these small batches too.
    bench.advance(2 * START_REQUEST_KEPT_MS);
    (0..60).for_each(|_| bench.advance(1));
    bench.assert_no_signals_left();
    assert_eq!(dropped(&bench), 100);
}

#[test]
fn owner_drops_kept_signals_and_keeps_the_flow() {
    let mut config = PartitionConfig::default();
    config.batch.rows = 40;
    let mut bench = Bench::with_config(config);
    let [flow, other] = ["orders", "other"]
        .map(|name| bench.arm(&format!("{{name: {name}, graph: {{nodes: [{PAID}]}}}}")));
    let waiting = bench.await_payment(flow, 7);
    for number in 0..100 {
        let sent = bench.signal(flow, ["paid", "8"], json!(1), &number.to_string());
        assert_eq!(sent, Ok(false));
    }
    assert_eq!(bench.signal(other, ["paid", "8"], json!(2), "a"), Ok(false));
    let drop_as = |bench: &mut Bench, tenant| {
        let reply = bench.ask(PartitionCommand::Delete(DeleteExecutions {
            scope: Scope {
                tenant,
                actor: "user:ada".into(),
                ..Scope::open()
            },
            executions: ChosenExecutions::KeptSignals(flow),
            request_id: "d".into(),
        }));
        match reply {
            Ok(PartitionReply::Deleted(dropped)) => Some(dropped),
            _ => None,
        }
    };
    assert_eq!(drop_as(&mut bench, TenantId(9)), None);
    let mut counts = Vec::new();
    loop {
        let dropped = drop_as(&mut bench, TenantId::DEFAULT).expect("allowed");
        counts.push(dropped.count);
        if !dropped.has_more_signals {
            break;
        }
    }
    assert!(counts.len() > 1, "{counts:?}");
    assert_eq!(counts.iter().sum::<u32>(), 100);
    let records = bench.journal().into_iter();
    let by_ada =
        records.filter(|record| record.kind == "signal.expired" && record.actor == "user:ada");
    assert_eq!(by_ada.count(), 100);
    assert_eq!(bench.signal(flow, ["paid", "7"], json!(3), "b"), Ok(true));
    assert_eq!(bench.outputs(waiting, 0), [json!(3)]);
    assert_eq!(bench.signal(flow, ["paid", "8"], json!(4), "c"), Ok(false));
    for (flow, data) in [(flow, 4), (other, 2)] {
        let id = bench.await_payment(flow, 8);
        assert_eq!(bench.outputs(id, 0), [json!(data)]);
    }
}

#[test]
fn signals_and_timeouts_for_many_steps_wait_for_space() {
    let (mut bench, flow) = bench();
    let paid: Vec<_> = (0..40).map(|_| bench.await_payment(flow, 7)).collect();
    let ids = [paid[39], bench.await_payment(flow, 8)];
    let large = json!("x".repeat(1_000_000));
    assert_eq!(bench.signal(flow, ["paid", "7"], large, "a"), Ok(true));
    let mut states = |held, hours: u64| {
        bench.partition.hold_steps(held);
        for _ in 0..60 {
            bench.advance(hours * HOUR_MS / 60);
        }
        ids.map(|id| bench.state(id))
    };
    use {
        crate::HeldSteps,
        ExecutionState::{Failed, Running, Succeeded},
    };
    assert_eq!(states(HeldSteps::all(), 1), [Running, Running]);
    assert_eq!(states(HeldSteps::None, 1), [Succeeded, Running]);
    assert_eq!(states(HeldSteps::all(), 48), [Succeeded, Running]);
    assert_eq!(states(HeldSteps::None, 1), [Succeeded, Failed]);
}

#[test]
fn step_that_has_ended_takes_no_signal() {
    let (mut bench, flow) = bench();
    let timed_out = bench.await_payment(flow, 7);
    bench.advance(48 * HOUR_MS);
    assert_eq!(bench.state(timed_out), ExecutionState::Failed);
    let (cancelled, answered) = (bench.await_payment(flow, 7), bench.await_payment(flow, 7));
    bench.cancel_by_hand(cancelled);
    let step = tidemill_types::StepId {
        execution: answered,
        step: 0,
    };
    bench.send(PartitionCommand::Answer(AnswerStep::open(
        step,
        "1".into(),
        "a".into(),
    )));
    assert_eq!(bench.count(Table::Signal), 0);
    assert_eq!(bench.signal(flow, ["paid", "7"], json!(1), "a"), Ok(false));
}

#[test]
fn signal_for_many_steps_takes_several_batches_and_skips_later_steps() {
    let mut config = PartitionConfig::default();
    config.batch.rows = 40;
    let mut bench = Bench::with_config(config);
    let flow = bench.arm(&format!("{{name: orders, graph: {{nodes: [{PAID}]}}}}"));
    let waiting: Vec<ExecutionId> = (0..60).map(|_| bench.await_payment(flow, 7)).collect();
    bench
        .signal(flow, ["paid", "7"], json!(1), "a")
        .expect("accepted");
    let ended = |bench: &Bench| {
        waiting
            .iter()
            .filter(|id| bench.state(**id).is_ended())
            .count()
    };
    assert!((1..60).contains(&ended(&bench)));
    let later = bench.await_payment(flow, 7);
    // The second signal must not take the steps of the first one.
    bench
        .signal(flow, ["paid", "7"], json!(2), "b")
        .expect("accepted");
    let last = bench.await_payment(flow, 7);
    bench.fail_over();
    (0..60).for_each(|_| bench.advance(1));
    assert!(waiting.iter().all(|id| bench.outputs(*id, 0) == [json!(1)]));
    assert_eq!(
        (bench.outputs(later, 0), bench.state(last)),
        (vec![json!(2)], ExecutionState::Running)
    );
    bench.assert_no_signals_left();
}

#[test]
fn signals_with_unknown_names_of_other_tenants_or_beyond_the_limit_are_rejected() {
    let (mut bench, flow) = bench();
    let error = bench
        .signal(flow, ["payed", "7"], json!(1), "a")
        .expect_err("a typo");
    assert!(
        error.to_string().ends_with("its signals are: paid"),
        "{error}"
    );
    let error = bench
        .signal(flow, ["paid", ""], json!(1), "a")
        .expect_err("no key");
    assert!(error.to_string().ends_with("have a key"), "{error}");
    for number in 0..SIGNALS_KEPT_MAX {
        bench
            .signal(flow, ["paid", "7"], json!(1), &number.to_string())
            .expect("accepted");
    }
    let full = bench.signal(flow, ["paid", "8"], json!(1), "a");
    assert!(
        matches!(full, Err(Rejection::LimitReached { .. })),
        "{full:?}"
    );
    bench.await_payment(flow, 8);
    assert_eq!(bench.signal(flow, ["paid", "8"], json!(1), "a"), Ok(true));
    bench.scope.tenant = TenantId(3);
    assert_eq!(
        bench.signal(flow, ["paid", "8"], json!(1), "b"),
        Err(Rejection::FlowNotActive(flow))
    );
}

#[test]
fn signal_is_kept_if_its_step_is_set_aside() {
    let (mut bench, flow) = bench();
    let aside = bench.await_payment(flow, 7);
    bench.partition.leave_alone(Culprit::Execution(aside));
    assert_eq!(bench.signal(flow, ["paid", "7"], json!(1), "a"), Ok(false));
    bench.fail_over();
    assert_eq!(bench.signal(flow, ["paid", "7"], json!(2), "b"), Ok(true));
    assert_eq!(bench.outputs(aside, 0), [json!(2)]);
}

#[test]
fn step_that_fails_on_its_signal_warns_that_a_redrive_drops_it() {
    let mut bench = Bench::new();
    let node = PAID.replace("within", "output: '{% $response.body.id %}', within");
    let flow = bench.arm(&format!("{{name: orders, graph: {{nodes: [{node}]}}}}"));
    let id = bench.await_payment(flow, 7);
    let warns = |bench: &Bench| {
        let error = bench.steps(id)[&0].error.clone().expect("an error");
        error.message.contains("a redrive drops it")
    };
    assert_eq!(bench.signal(flow, ["paid", "7"], json!({}), "a"), Ok(true));
    assert!(warns(&bench));
    bench.send(PartitionCommand::Redrive(RedriveExecution {
        scope: Scope::open(),
        execution: id,
        steps: Vec::new(),
        request_id: "again".into(),
        expected_ended_at: None,
    }));
    bench.advance(48 * HOUR_MS);
    assert_eq!(bench.execution(id).error_code, "WAIT_TIMEOUT");
    assert!(!warns(&bench));
}

#[test]
fn step_without_a_usable_key_fails() {
    let (mut bench, flow) = bench();
    for order in [
        json!(null),
        json!("x".repeat(tidemill_types::limits::SIGNAL_TEXT_CHARS_MAX + 1)),
    ] {
        let id = bench.start(flow, json!({ "order": order }));
        assert_eq!(bench.execution(id).error_code, "EXPRESSION_FAILED");
    }
}

#[test]
fn flow_sends_its_signal_once_although_its_messages_come_twice() {
    let (mut bench, orders) = bench();
    let fields = "{flow: orders, name: paid, key: '{% for %}', data: '{% amount %}'}";
    let bank = bench.arm(&format!("{{name: bank, graph: {{nodes: [{{id: a, componentId: signal, function: send, fields: {fields}}}]}}}}"));
    let sender = bench.start(bank, json!({ "for": 7, "amount": 99 }));
    while let Some(message) = bench.mail.pop() {
        let message = if message.kind == CallKind::Find {
            message.found(Some(orders))
        } else {
            message
        };
        for _ in 0..2 {
            bench.send(PartitionCommand::Call(Box::new(message.clone())));
        }
    }
    assert_eq!(bench.state(sender), ExecutionState::Succeeded);
    let [first, second] = [7, 7].map(|order| bench.await_payment(orders, order));
    assert_eq!(
        (bench.outputs(first, 0), bench.state(second)),
        (vec![json!(99)], ExecutionState::Running)
    );
}

#[test]
fn signal_that_no_expression_can_read_is_rejected() {
    let (mut bench, flow) = bench();
    for data in [r#"{"text": "\ud83d"}"#, "1e999"] {
        let reply = bench.ask(PartitionCommand::Signal(SendSignal {
            scope: bench.scope.clone(),
            flow,
            name: "paid".to_owned(),
            key: "7".to_owned(),
            data: data.into(),
            keep_ms: HOUR_MS,
            request_id: "a".to_owned(),
        }));
        assert!(matches!(reply, Err(Rejection::Invalid { field, .. }) if field == "data"));
    }
}

#[test]
fn tiny_signals_wait_near_the_reserve_after_one_has_copied_a_large_input() {
    let mut bench = Bench::new();
    let nodes = "{id: paid, componentId: wait, function: message, waitFor: {signal: paid, key: '{% order %}', within: 2d, \
                 output: '{% missing %}'}}, {id: bad, componentId: w, function: f}";
    let edges = "{source: paid, target: bad, on: error}";
    let flow = bench.arm(&format!(
        "{{name: orders, graph: {{nodes: [{nodes}], edges: [{edges}]}}}}"
    ));
    let [_, second] =
        [7, 8].map(|order| bench.start(flow, json!({"order": order, "text": "x".repeat(100_000)})));
    bench.partition.hold_large_results(true);
    assert_eq!(bench.signal(flow, ["paid", "7"], json!(1), "a"), Ok(true));
    bench.partition.hold_steps(crate::HeldSteps::None);
    assert_eq!(bench.signal(flow, ["paid", "7"], json!(1), "a"), Ok(true));
    assert_eq!(
        bench.signal(flow, ["paid", "8"], json!(1), "b"),
        Err(Rejection::DiskFull(flow))
    );
    bench.partition.hold_large_results(false);
    bench.partition.hold_steps(crate::HeldSteps::None);
    assert_eq!(bench.signal(flow, ["paid", "8"], json!(1), "b"), Ok(true));
    assert_eq!(bench.step_states(second)[0], StepState::Failed);
}
