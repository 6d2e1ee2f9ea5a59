//! Tests of a partition whose time is set back, because all clocks were far ahead for a while.

use std::collections::BTreeSet;

use super::{scheduling::every_second, *};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

impl Bench {
    /// Sets the partition's time back. The next leader finds the former time in the fence.
    fn set_back(&mut self, by_ms: u64) {
        let to = Timestamp(self.now.0 - by_ms as i64 * 1_000);
        self.send(PartitionCommand::SetTimeBack { to });
        self.now = to;
        for _ in 0..2 {
            let config = self.config.clone();
            self.partition =
                Partition::recover(config, HOME, self.fence_time, &self.rows).expect("no damage");
            assert_eq!(self.partition.now(), to, "a later leader knows it too");
        }
        self.seq = 0;
        self.worker(1, 100);
        for _ in 0..10 {
            self.advance(0);
        }
    }

    /// Lets this time pass several times, and completes all steps.
    fn pass(&mut self, ms: u64, times: usize) {
        for _ in 0..times {
            self.advance(ms);
            self.advance(0);
            self.echo_all();
        }
    }

    /// All clocks are ahead for a moment, and the time is set back.
    fn be_ahead(&mut self, by_ms: u64) {
        self.now = self.now.plus_millis(by_ms);
        self.send(PartitionCommand::ClockJumped { by_ms });
        self.pass(0, 2);
        self.set_back(by_ms);
    }

    /// Returns the occurrences for which the journal records the start of an execution.
    fn started_by(&self, flow: FlowId) -> Vec<String> {
        let journal = self.journal().into_iter();
        let starts = journal.filter(|record| record.kind == "execution.started");
        let requests = starts.map(|record| record.request_id);
        requests
            .filter(|request| request.contains(&flow.to_string()))
            .collect()
    }
}

/// Returns a flow that runs each day, and catches up with its latest occurrence.
fn every_day(options: &str) -> String {
    every_second(&format!(", catchUp: {{policy: one, window: 2d}}{options}"))
        .replace("every: 1s", "every: 1d")
}

#[test]
fn nothing_waits_for_the_former_time_after_it_was_set_back() {
    let mut bench = Bench::with_worker(100);
    let retried = chain(1).replace("function: f", "function: f, retry: {maxAttempts: 3}");
    let limited = bench.arm(&format!("{retried}timeout: 1h\nretention: 2h\n"));
    let waits = bench.arm(
        "name: w\ngraph:\n  nodes: [{id: a, componentId: wait, function: delay, fields: {duration: 1h}}]\n  edges: []\n",
    );
    let early = bench.start(waits, json!(0));
    let ended = bench.start(limited, json!(1));
    bench.echo_all();
    // All clocks are 100 days ahead for a minute.
    bench.now = bench.now.plus_millis(100 * DAY_MS);
    bench.send(PartitionCommand::ClockJumped {
        by_ms: 100 * DAY_MS,
    });
    bench.advance(0);
    let failed = bench.start(limited, json!(2));
    let task = bench.take().task;
    bench.fail(task, false);
    let running = bench.start(limited, json!(3));
    let late = bench.start(waits, json!(4));
    bench.advance(MINUTE_MS);
    bench.grants.clear();
    bench.set_back(100 * DAY_MS);

    assert_eq!(
        bench.state(early),
        ExecutionState::Succeeded,
        "it was due then"
    );
    // The failed attempt is repeated at once.
    bench.advance(MINUTE_MS);
    assert!(
        bench
            .grants
            .iter()
            .any(|grant| grant.task.step.execution == failed)
    );
    bench.advance(60 * MINUTE_MS);
    assert_eq!(bench.state(late), ExecutionState::Succeeded);
    assert_eq!(bench.state(running), ExecutionState::TimedOut);
    bench.advance(3 * 60 * MINUTE_MS);
    let kept = |id| bench.rows.get(&execution_key(id)).expect("rows").is_some();
    assert!(!kept(ended) && !kept(running), "their retention is over");
    let journal = bench.journal();
    let set_back = journal
        .iter()
        .position(|record| record.kind == "partition.time_set_back");
    let set_back = set_back.expect("a record");
    assert_eq!(journal[set_back].number, 100 * DAY_MS);
    for (at, pair) in journal.windows(2).enumerate() {
        assert!(pair[0].at <= pair[1].at || at + 1 == set_back);
    }
}

#[test]
fn schedule_continues_after_its_time_was_set_back_and_fires_nothing_twice() {
    let mut bench = Bench::with_worker(100);
    let late = ", catchUp: {policy: one, window: 1d}";
    let daily = bench.arm(&every_second(late).replace("every: 1s", "every: 1d"));
    let minutely = bench.arm(&every_second("").replace("every: 1s", "every: 1m"));
    bench.pass(DAY_MS, 1);
    let count = |bench: &Bench, flow| {
        let ledger = bench.ledger_of(flow);
        let executions = ledger.iter().filter_map(|(_, row)| row.execution);
        executions.count()
    };
    let before = [daily, minutely].map(|flow| count(&bench, flow));
    bench.pass(10 * DAY_MS, 1);
    bench.pass(MINUTE_MS, 5);
    bench.set_back(10 * DAY_MS);
    let after = [daily, minutely].map(|flow| count(&bench, flow));
    assert!(after[0] > before[0] && after[1] >= before[1] + 5);
    // The schedules run as if nothing had happened.
    bench.pass(MINUTE_MS, 3);
    assert_eq!(count(&bench, minutely), after[1] + 3);
    bench.pass(DAY_MS, 3);
    assert_eq!(count(&bench, daily), after[0] + 3);
    // In ten days, the occurrences come that have fired already.
    bench.pass(DAY_MS, 12);
    let mut fired: Vec<i64> = bench
        .ledger_of(daily)
        .iter()
        .filter(|(_, row)| row.execution.is_some())
        .map(|(at, _)| *at)
        .collect();
    fired.dedup();
    assert_eq!(fired.len(), count(&bench, daily));
    assert_eq!(fired.len(), 16, "one on each day");
}

#[test]
fn several_set_backs_of_any_size_leave_nothing_behind() {
    for days in [[6, 2, 4], [2, 6, 4], [6, 6, 1], [2, 4, 6]] {
        let mut bench = Bench::with_worker(100);
        let daily = bench.arm(&every_day(""));
        bench.pass(DAY_MS, 1);
        for ahead in days {
            bench.be_ahead(ahead * DAY_MS);
            bench.pass(MINUTE_MS, 1);
            assert_eq!(bench.partition.now(), bench.now, "{days:?}");
        }
        bench.pass(DAY_MS, 8);
        let started = bench.started_by(daily);
        let different: BTreeSet<_> = started.iter().collect();
        assert_eq!((started.len(), different.len()), (9, 9), "{days:?}");
    }
}

#[test]
fn occurrence_that_fired_early_does_not_fire_again_in_a_new_activation() {
    let mut bench = Bench::with_worker(100);
    let daily = bench.arm(&every_day(""));
    bench.be_ahead(6 * DAY_MS);
    assert_eq!(bench.started_by(daily).len(), 1);
    bench.disarm_newest(daily);
    bench.arm_again(daily, &every_day(""));
    bench.pass(DAY_MS, 8);
    assert_eq!(bench.started_by(daily).len(), 8);
}

#[test]
fn schedule_that_the_wrong_time_has_ended_continues_until_its_end() {
    for is_started_meanwhile in [false, true] {
        let mut bench = Bench::with_worker(100);
        let end = bench.now.plus_millis(3 * DAY_MS);
        let document = every_day(&format!(", end: {{at: '{end}'}}"));
        let before = (!is_started_meanwhile).then(|| bench.arm(&document));
        bench.pass(10 * DAY_MS, 1);
        let flow = before.unwrap_or_else(|| bench.arm(&document));
        bench.set_back(10 * DAY_MS);
        assert_eq!(bench.outcomes(flow), [""; 0], "nothing was due yet");
        bench.pass(DAY_MS, 6);
        assert_eq!(bench.started_by(flow).len(), 3);
    }
}

#[test]
fn occurrence_that_a_backfill_ran_early_does_not_fire_again() {
    let mut bench = Bench::with_worker(100);
    let daily = bench.arm(&every_day(""));
    let from = bench.now.plus_millis(1);
    bench.pass(6 * DAY_MS, 1);
    let mut command = bench.backfill_command(daily, (0, 0), "b1");
    (command.from, command.to, command.only_missed) = (from, bench.now, true);
    bench.backfilled(command);
    bench.pass(1_000, 3);
    assert_eq!(bench.started_by(daily).len(), 6);
    bench.set_back(6 * DAY_MS);
    bench.pass(DAY_MS, 8);
    assert_eq!(bench.started_by(daily).len(), 8);
}

#[test]
fn request_with_a_time_in_the_future_counts_as_too_old_for_its_key() {
    let mut bench = Bench::new();
    let flow = served::flow("").replace("fields", "retry: {maxAttempts: 2}, fields");
    let flow = bench.arm(&flow);
    bench.node_worker(1, 1, 1, &[]);
    bench.start(flow, json!(1));
    let first = bench.take().task;
    bench.fail_after(first, json!(1), 7, false);
    bench.set_back(DAY_MS);
    bench.node_worker(2, 2, 1, &[]);
    let served = bench.take().served.expect("a task for a node");
    let since = served.unsettled_since.expect("an unknown outcome");
    assert!(bench.now.millis_since(since) > 3_650 * DAY_MS);
}

#[test]
fn clock_that_was_behind_ends_no_wait_and_no_timeout_early() {
    const HOUR_MS: u64 = 60 * MINUTE_MS;
    for is_corrected in [true, false] {
        let mut bench = Bench::with_worker(100);
        let waits = bench.arm(
            "name: w\ngraph:\n  nodes: [{id: a, componentId: wait, function: delay, fields: {duration: 2h}}]\n  edges: []\n",
        );
        let limited = bench.arm(
            "name: t\ntimeout: 2h\ngraph:\n  nodes: [{id: a, componentId: wait, function: delay, fields: {duration: 1d}}]\n  edges: []\n",
        );
        let both = [waits, limited].map(|flow| bench.start(flow, json!(1)));
        bench.advance(0);
        bench.set_back(3 * HOUR_MS);
        if is_corrected {
            bench.advance(3 * HOUR_MS);
        }
        bench.advance(2 * HOUR_MS - MINUTE_MS);
        assert!(both.iter().all(|id| !bench.state(*id).is_ended()));
        bench.advance(2 * MINUTE_MS);
        assert_eq!(
            both.map(|id| bench.state(id)),
            [ExecutionState::Succeeded, ExecutionState::TimedOut]
        );
    }
}

#[test]
fn sleep_of_code_keeps_its_length_when_the_time_is_set_back() {
    // The clock was ahead, or it is behind until it is corrected.
    for corrected_by_ms in [0, 3 * DAY_MS] {
        let mut bench = Bench::with_worker(100);
        let flow = bench.arm(&chain(1));
        bench.start(flow, json!(1));
        let (name, after_ms) = ("trial".to_owned(), 2 * DAY_MS);
        let task = bench.take().task;
        bench.complete(task, Outcome::Sleep { name, after_ms });
        bench.set_back(3 * DAY_MS);
        bench.advance(corrected_by_ms);
        bench.advance(after_ms - MINUTE_MS);
        assert!(bench.grants.is_empty(), "{corrected_by_ms}");
        bench.advance(2 * MINUTE_MS);
        assert_eq!(bench.take().checkpoints, 1);
    }
}

#[test]
fn occurrence_that_the_ledger_has_forgotten_does_not_fire_again() {
    let mut bench = Bench::with_config(PartitionConfig {
        ledger_kept_ms: 60 * MINUTE_MS,
        ..PartitionConfig::default()
    });
    bench.worker(1, 100);
    let flow = bench.arm(&every_day("").replace("every: 1d", "every: 10m"));
    bench.pass(10 * MINUTE_MS, 24);
    bench.set_back(230 * MINUTE_MS);
    bench.pass(10 * MINUTE_MS, 25);
    let started = bench.started_by(flow);
    let different: BTreeSet<_> = started.iter().collect();
    assert_eq!(started.len(), different.len());
    assert!(started.len() > 24, "the schedule continues");
}
