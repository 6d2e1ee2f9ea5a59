//! Tests that reach the limits of a partition.
//! Anything above a limit is rejected, truncated or left for the next batch.

use tidemill_rows::journal::kind;
use tidemill_types::limits::{
    BATCH_ROWS_MAX, ERROR_CODE_BYTES_MAX, ERROR_DETAILS_BYTES_MAX, ERROR_MESSAGE_BYTES_MAX,
    EXECUTION_DETAILS_BYTES_MAX, EXECUTION_STEPS_MAX, EXECUTIONS_HYDRATED_MAX,
    NODES_WITHOUT_STATE_MAX, PLANS_CACHED_BYTES_MAX, PLANS_CACHED_MAX, REBOUND_DELAY_MS_MAX,
    STEP_FAN_OUT_MAX, TIMERS_LOADED_MAX,
};

use super::*;

const HOUR_MS: u64 = 60 * 60 * 1_000;

const WAITS: &str = "name: w\ngraph: {nodes: [{id: rest, componentId: wait, function: delay, fields: {duration: 50s}}]}\n";

fn numbers(count: usize) -> Vec<Value> {
    (0..count).map(|n| json!(n)).collect()
}

#[test]
fn step_fails_when_its_execution_would_exceed_the_step_limit() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(3));
    let id = bench.start(flow, json!(1));
    // The first step creates ten steps, and each of these creates ten thousand. The last ten thousand are too many.
    let tens = EXECUTION_STEPS_MAX as usize / STEP_FAN_OUT_MAX;
    let a = bench.take();
    bench.succeed(a.task, &numbers(tens));
    for _ in 1..tens {
        let b = bench.take();
        bench.succeed(b.task, &numbers(STEP_FAN_OUT_MAX));
    }
    let before = bench.execution(id);
    assert_eq!(
        before.steps as usize,
        1 + tens + (tens - 1) * STEP_FAN_OUT_MAX
    );
    let last = bench.take();
    bench.succeed(last.task, &numbers(STEP_FAN_OUT_MAX));
    assert_eq!(bench.execution(id).steps, before.steps, "no step was added");
    let step = &bench.steps(id)[&last.task.step.step];
    assert_eq!(step.state, StepState::Dead);
    let error = step.error.as_ref().expect("an error");
    assert_eq!(error.code, "EXECUTION_STEPS_LIMIT");
    assert!(error.message.contains("100000"), "{}", error.message);
}

#[test]
fn long_error_texts_are_truncated() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    for (over, details_left) in [(0, ERROR_DETAILS_BYTES_MAX), (1, 0)] {
        let id = bench.start(flow, json!(1));
        let grant = bench.take();
        let error = ErrorRow {
            code: "C".repeat(ERROR_CODE_BYTES_MAX + over),
            message: "m".repeat(ERROR_MESSAGE_BYTES_MAX + over),
            details: format!("\"{}\"", "d".repeat(ERROR_DETAILS_BYTES_MAX - 2 + over)).into(),
            fatal: true,
        };
        let status = bench.complete(grant.task, Outcome::Failure(error));
        assert_eq!(status, CompletionStatus::Accepted);
        let stored = bench.steps(id)[&0].error.clone().expect("an error");
        assert_eq!(stored.code.len(), ERROR_CODE_BYTES_MAX);
        assert_eq!(stored.message.len(), ERROR_MESSAGE_BYTES_MAX);
        // Truncated details would not be valid JSON, so details that are too large are dropped completely.
        assert_eq!(stored.details.len(), details_left);
    }
}

#[test]
fn error_details_of_an_execution_are_limited_together() {
    const FITTING: usize = EXECUTION_DETAILS_BYTES_MAX / ERROR_DETAILS_BYTES_MAX;
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(2));
    let id = bench.start(flow, json!(1));
    let first = bench.take();
    bench.succeed(first.task, &numbers(FITTING + 2));
    let details = format!("\"{}\"", "d".repeat(ERROR_DETAILS_BYTES_MAX - 2));
    let fail = |bench: &mut Bench| {
        let error = ErrorRow {
            details: details.clone().into(),
            fatal: true,
            ..ErrorRow::default()
        };
        let task = bench.take().task;
        let status = bench.complete(task, Outcome::Failure(error));
        assert_eq!(status, CompletionStatus::Accepted);
        let failed = bench.steps(id).remove(&task.step.step).expect("a step");
        failed.error.expect("an error").details.len()
    };
    for _ in 0..FITTING {
        assert_eq!(fail(&mut bench), ERROR_DETAILS_BYTES_MAX);
    }
    assert_eq!(fail(&mut bench), 0);
    // A new leader counts the stored details.
    bench.fail_over();
    bench.worker(1, 1);
    assert_eq!(fail(&mut bench), 0);
}

#[test]
fn rebound_with_too_long_delay_is_rejected() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    for (after_ms, is_allowed) in [
        (REBOUND_DELAY_MS_MAX, true),
        (REBOUND_DELAY_MS_MAX + 1, false),
    ] {
        bench.start(flow, json!(1));
        let grant = bench.take();
        let status = bench.complete(grant.task, Outcome::Rebound { after_ms });
        match status {
            CompletionStatus::Accepted => assert!(is_allowed),
            CompletionStatus::Invalid(reason) => {
                assert!(!is_allowed);
                assert!(reason.contains("rebound.after_ms"), "{reason}");
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn built_in_steps_continue_in_the_next_turn_when_the_batch_is_full() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(
        "name: t\ngraph:\n  nodes: [{id: a, componentId: w, function: f}, {id: b, componentId: transform, function: jsonata, fields: {expression: '$'}}]\n  edges: [{source: a, target: b}]\n",
    );
    let id = bench.start(flow, json!(1));
    let grant = bench.take();
    let count = BATCH_ROWS_MAX;
    bench.succeed(grant.task, &numbers(count));
    // Do not count the worker's step, which has succeeded too.
    let done = |bench: &Bench| {
        let states = bench.step_states(id);
        let succeeded = states.iter().filter(|s| **s == StepState::Succeeded);
        succeeded.count() - 1
    };
    let mut before = done(&bench);
    assert!(before < count);
    bench.batch_rows_max = 0;
    while before < count {
        assert_eq!(
            bench.partition.next_due(),
            Some(bench.now),
            "the next turn is due immediately"
        );
        bench.advance(0);
        assert!(done(&bench) > before, "each turn makes progress");
        before = done(&bench);
    }
    // The last step of a batch may exceed the limit a little.
    assert!(
        bench.batch_rows_max <= BATCH_ROWS_MAX + 10,
        "{}",
        bench.batch_rows_max
    );
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

/// Returns the number of executions that have succeeded, according to the journal.
fn succeeded(bench: &Bench) -> usize {
    let records = bench.journal().into_iter();
    records
        .filter(|record| record.kind == kind::EXECUTION_SUCCEEDED)
        .count()
}

/// Maximum number of `wait` steps that can end in one turn. The end of a step and its execution needs at least 4 rows.
const ENDED_PER_TURN_MAX: usize = BATCH_ROWS_MAX / 4;
/// Minimum number of `wait` steps that end in a full turn. The end of a step and its execution needs at most 10 rows.
const ENDED_PER_TURN_MIN: usize = BATCH_ROWS_MAX / 10;

#[test]
fn waits_that_do_not_fit_into_memory_delay_no_other_tenant() {
    let mut bench = Bench::new();
    let mass = bench.arm(WAITS);
    for _ in 0..TIMERS_LOADED_MAX + 100 {
        bench.start(mass, json!(1));
    }
    bench.advance(1_000);
    bench.scope.tenant = TenantId(2);
    let other = bench.arm(WAITS);
    let earlier = bench.start(other, json!(1));
    let schedule = bench.arm(&format!("{WAITS}trigger: {{schedule: {{every: 1m}}}}"));
    bench.fail_over();
    bench.advance(120_000);
    assert_eq!(bench.state(earlier), ExecutionState::Succeeded);
    let is_fired = |record: &JournalRecord| {
        record.kind == kind::FLOW_EXECUTED && record.flow == Some(schedule)
    };
    assert!(bench.journal().iter().any(is_fired));
    // This wait begins while the mass is worked off.
    let later = bench.start(other, json!(2));
    // Built-in steps of the start may have to wait for a turn.
    bench.advance(0);
    bench.advance(50_000);
    assert_eq!(bench.state(later), ExecutionState::Succeeded);
    assert!(succeeded(&bench) < TIMERS_LOADED_MAX / 2);
}

#[test]
fn executions_and_timers_still_run_when_memory_is_full() {
    let mut bench = Bench::new();
    let flow = bench.arm(WAITS);
    let count = EXECUTIONS_HYDRATED_MAX + 1;
    for _ in 0..count {
        bench.start(flow, json!(1));
    }
    assert!(bench.partition.executions.len() <= EXECUTIONS_HYDRATED_MAX);
    // All timers are due at nearly the same time, but only some of them are in memory.
    assert!(bench.partition.timers_in_memory() <= 2 * TIMERS_LOADED_MAX);
    // A new leader reads only the first timers. There are more than twice as many.
    assert!(count > 2 * TIMERS_LOADED_MAX);
    bench.fail_over();
    bench.now = bench.now.plus_millis(HOUR_MS);
    let mut turns = 0;
    let mut ended = 0;
    while ended < count {
        bench.advance(0);
        turns += 1;
        let now_ended = succeeded(&bench);
        assert!(
            now_ended - ended <= ENDED_PER_TURN_MAX,
            "the work of one turn is limited"
        );
        assert!(bench.partition.timers_in_memory() <= TIMERS_LOADED_MAX);
        // A turn that reads timers may do nothing else. The next turn is then due immediately.
        let due = bench.partition.next_due();
        assert!(now_ended == count || due <= Some(bench.now), "{due:?}");
        assert!(
            turns <= 2 * count.div_ceil(ENDED_PER_TURN_MIN),
            "the turns make progress"
        );
        assert!(bench.partition.executions.len() <= EXECUTIONS_HYDRATED_MAX + ENDED_PER_TURN_MAX);
        ended = now_ended;
    }
    assert!(turns >= count.div_ceil(ENDED_PER_TURN_MAX));
}

#[test]
fn leader_does_not_search_queues_that_no_worker_serves() {
    let mut bench = Bench::with_worker(1);
    for number in 0..100 {
        let node = format!("{{id: a, componentId: c{number}, function: f}}");
        let flow = bench.arm(&format!("name: t\ngraph: {{nodes: [{node}], edges: []}}\n"));
        bench.start(flow, json!(1));
    }
    assert_eq!(bench.partition.work.open_queues(), 0);
    assert!(bench.grants.is_empty());
    // A new worker opens the queues that it serves: one by its name, and one with its whole component.
    for (session, function) in [(2, "f"), (3, "")] {
        bench.send(PartitionCommand::Session(SessionUpdate {
            worker: "late".into(),
            serves: vec![(format!("c{session}").into(), function.into())],
            ..new_session(1, session, 10)
        }));
        let grant = bench.take();
        assert_eq!(*grant.component, *format!("c{session}"));
    }
    assert!(bench.grants.is_empty());
}

#[test]
fn stateless_node_cache_is_bounded() {
    let mut bench = Bench::with_worker(1);
    let flows: Vec<_> = (0..=NODES_WITHOUT_STATE_MAX)
        .map(|_| bench.arm(&chain(1)))
        .collect();
    for (known, flow) in (1..).zip(&flows) {
        bench.start(*flow, json!(1));
        let expected = if known > NODES_WITHOUT_STATE_MAX {
            1
        } else {
            known
        };
        assert_eq!(bench.partition.stateless.len(), expected);
        bench.echo_all();
    }
    // A flow node that gets a state is removed from the cache. Its next task receives the state.
    for (node_state, found) in [(Some(Bytes::from_static(b"7")), ""), (None, "7")] {
        bench.start(flows[0], json!(1));
        let grant = bench.take();
        assert_eq!(grant.node_state, found);
        let messages = Vec::new();
        let outcome = Outcome::Success {
            messages,
            node_state,
        };
        assert_eq!(
            bench.complete(grant.task, outcome),
            CompletionStatus::Accepted
        );
    }
    assert_eq!(bench.partition.stateless.len(), 1);
}

/// Returns the number of flows and the number of plans in memory.
fn in_memory(bench: &Bench) -> (usize, usize) {
    (bench.partition.flows.len(), bench.partition.plans.len())
}

#[test]
fn running_executions_keep_few_of_the_plans_that_the_cache_has_removed() {
    const COMMAS: usize = 200_000;
    let fields = format!("{{text: '{}'}}", ",".repeat(COMMAS));
    let node = format!("{{id: a, componentId: w, function: f, fields: {fields}}}");
    let document = format!("name: w\ngraph: {{nodes: [{node}]}}\n");
    let cached = PLANS_CACHED_BYTES_MAX / (100 * COMMAS);
    let mut bench = Bench::with_worker(0);
    for _ in 0..4 * cached {
        let flow = bench.arm(&document);
        bench.start(flow, json!(1));
    }
    let in_memory = bench.partition.executions.len();
    assert!((1..=2 * cached + 1).contains(&in_memory), "{in_memory}");
}

#[test]
fn flows_still_run_when_the_plan_cache_is_full() {
    let mut bench = Bench::new();
    let full = (PLANS_CACHED_MAX, PLANS_CACHED_MAX);
    let flows: Vec<_> = (0..PLANS_CACHED_MAX).map(|_| bench.arm(WAITS)).collect();
    assert_eq!(in_memory(&bench), full);
    let last = bench.arm(WAITS);
    assert_eq!(
        in_memory(&bench),
        full,
        "another flow was removed from memory"
    );
    // The flow that was removed is read again when it starts, and another one is removed instead.
    let ids = [flows[0], flows[1], last].map(|flow| bench.start(flow, json!(1)));
    assert_eq!(in_memory(&bench), full);
    // Stopped and deleted flows count for the same limit.
    for (flow, activation) in flows.iter().zip(1..).skip(2).take(4) {
        bench.send(PartitionCommand::Disarm(DisarmFlow {
            tenant: TenantId::DEFAULT,
            flow: *flow,
            activation,
            cancel_running: false,
            name: String::new(),
            owners: Default::default(),
            environment: Default::default(),
        }));
        assert_eq!(in_memory(&bench), full);
        bench.send(PartitionCommand::Forget {
            flow: *flow,
            tenant: TenantId::DEFAULT,
        });
        assert_eq!(in_memory(&bench), full);
    }
    bench.advance(50_000);
    for id in ids {
        assert_eq!(bench.state(id), ExecutionState::Succeeded);
    }
}
