//! Tests of schedules. Each occurrence has one ledger row, and one execution if it has fired.

use tidemill_rows::{
    journal::kind,
    table::{
        OccurrenceOutcome, OccurrenceRow, ScheduleChange, occurrence_of_key, occurrences_prefix,
    },
};
use tidemill_types::limits::{BATCH_ROWS_MAX, LEDGER_ROWS_TRIMMED_PER_TURN_MAX};

use super::*;

/// Returns a flow with one worker step and a schedule that runs every second.
/// `options` are further options of the schedule.
pub(super) fn every_second(options: &str) -> String {
    format!("{}trigger:\n  schedule: {{every: 1s{options}}}\n", chain(1))
}

impl Bench {
    pub(super) fn ledger_of(&self, flow: FlowId) -> Vec<(i64, OccurrenceRow)> {
        let from = occurrences_prefix(flow);
        let to = after_prefix(&from);
        let rows = self.rows.scan(&from, &to, usize::MAX, false).expect("rows");
        rows.into_iter()
            .map(|(key, value)| {
                let (at, _) = occurrence_of_key(&key).expect("an occurrence");
                (
                    at.as_millis(),
                    OccurrenceRow::from_bytes(value).expect("a row"),
                )
            })
            .collect()
    }

    pub(super) fn outcomes(&self, flow: FlowId) -> Vec<&'static str> {
        self.ledger_of(flow)
            .iter()
            .map(|(_, row)| row.outcome.as_str())
            .collect()
    }
}

#[test]
fn every_occurrence_fires_once_despite_failovers() {
    let mut bench = Bench::with_worker(100);
    let flow = bench.arm(&every_second(""));
    let armed_ms = bench.now.as_millis();
    for n in 0..20 {
        bench.advance(500);
        if n % 3 == 0 {
            bench.fail_over();
            bench.worker(1, 100);
            bench.advance(0);
        }
        bench.echo_all();
    }
    let ledger = bench.ledger_of(flow);
    let times: Vec<i64> = ledger.iter().map(|(at, _)| at - armed_ms).collect();
    assert_eq!(times, (1..=10).map(|n| n * 1_000).collect::<Vec<_>>());
    assert!(
        ledger
            .iter()
            .all(|(_, row)| row.outcome == OccurrenceOutcome::Fired)
    );
    let mut executions: Vec<ExecutionId> =
        ledger.iter().filter_map(|(_, row)| row.execution).collect();
    executions.sort_unstable();
    executions.dedup();
    assert_eq!((executions.len(), bench.count(Table::Execution)), (10, 10));
    assert!(
        executions
            .iter()
            .all(|id| bench.state(*id) == ExecutionState::Succeeded)
    );
}

#[test]
fn catch_up_policy_applies_to_occurrences_of_an_outage() {
    // The occurrences were due 3.9, 2.9, 1.9 and 0.9 s ago.
    // An occurrence counts as late after 1 s, so the last one fires normally.
    for (options, expected) in [
        ("", ["skipped", "skipped", "skipped", "fired"]),
        (", catchUp: all", ["late", "late", "late", "fired"]),
        (
            ", catchUp: none",
            ["skipped", "skipped", "skipped", "fired"],
        ),
        (
            ", catchUp: {policy: all, window: 2s}",
            ["skipped", "skipped", "late", "fired"],
        ),
    ] {
        let mut bench = Bench::new();
        let flow = bench.arm(&every_second(options));
        bench.fail_over();
        bench.advance(4_900);
        assert_eq!(bench.outcomes(flow), expected, "{options}");
        assert_eq!(bench.late_ms, [3_900, 2_900, 1_900, 900]);
        bench.advance(100);
        assert_eq!(bench.outcomes(flow).len(), 5, "the schedule continues");
    }
    // A single occurrence that is 1.9 s late also counts as late.
    for (policy, expected) in [("one", "late"), ("all", "late"), ("none", "skipped")] {
        let mut bench = Bench::new();
        let flow = bench.arm(&format!(
            "{}trigger:\n  schedule: {{every: 2s, catchUp: {policy}}}\n",
            chain(1)
        ));
        bench.advance(3_900);
        assert_eq!(bench.outcomes(flow), [expected], "{policy}");
    }
}

#[test]
fn overlap_policy_applies_while_the_previous_execution_runs() {
    for (policy, after_three, states) in [
        (
            "allow",
            vec!["fired", "fired", "fired"],
            vec!["running", "running", "running"],
        ),
        ("skip", vec!["fired", "skipped", "skipped"], vec!["running"]),
        (
            "queueOne",
            vec!["fired", "queued", "skipped"],
            vec!["running"],
        ),
        (
            "cancelPrevious",
            vec!["fired", "fired", "fired"],
            vec!["cancelled", "cancelled", "running"],
        ),
    ] {
        let mut bench = Bench::new();
        let flow = bench.arm(&every_second(&format!(", overlap: {policy}")));
        for _ in 0..3 {
            bench.advance(1_000);
        }
        assert_eq!(bench.outcomes(flow), after_three, "{policy}");
        let executions: Vec<ExecutionId> = bench
            .ledger_of(flow)
            .iter()
            .filter_map(|(_, row)| row.execution)
            .collect();
        let found: Vec<&str> = executions
            .iter()
            .map(|id| bench.state(*id).as_str())
            .collect();
        assert_eq!(found, states, "{policy}");
        if policy == "queueOne" {
            bench.fail_over();
            bench.worker(1, 1);
            let first = bench.take();
            bench.succeed(first.task, &[]);
            assert_eq!(
                bench.outcomes(flow),
                ["fired", "late", "skipped"],
                "the queued occurrence starts"
            );
            assert_eq!(bench.grants.len(), 1);
        }
    }
}

#[test]
fn count_until_the_end_survives_stops_and_changes_except_of_start_at() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(""));
    bench.advance(1_000);
    let (mut version, mut total) = (1, 1);
    for (stops, options, seconds, fired) in [
        (false, "end: {after: 3}", 1, 1),
        (true, "end: {after: 3}", 1, 1),
        (false, "end: {after: 3}, catchUp: {policy: all}", 3, 1),
        (true, "end: {after: 3}", 3, 0),
        (false, "end: {after: 4}", 3, 1),
        (true, "end: {after: 2}, startAt: 2020-01-01T00:00:00Z", 3, 2),
    ] {
        if stops {
            bench.disarm_newest(flow);
            bench.fail_over();
        }
        version += 1;
        bench.arm_version(flow, version, &every_second(&format!(", {options}")));
        for _ in 0..seconds {
            bench.advance(1_000);
        }
        total += fired;
        assert_eq!(bench.outcomes(flow), vec!["fired"; total], "{options}");
    }
}

#[test]
fn schedule_stops_at_its_end_or_with_its_flow() {
    let mut bench = Bench::new();
    let ending = bench.arm(&every_second(", end: {after: 2}"));
    let stopped = bench.arm(&every_second(""));
    for _ in 0..3 {
        bench.advance(1_000);
    }
    let activation = bench.activation;
    let stop = DisarmFlow {
        tenant: TenantId::DEFAULT,
        flow: stopped,
        activation,
        cancel_running: false,
        name: String::new(),
        owners: Default::default(),
        environment: Default::default(),
    };
    bench.send(PartitionCommand::Disarm(stop));
    for _ in 0..3 {
        bench.advance(1_000);
    }
    assert_eq!(bench.outcomes(ending), ["fired", "fired"]);
    assert_eq!(bench.outcomes(stopped), ["fired", "fired", "fired"]);
    assert_eq!(
        bench.count(Table::Schedule),
        1,
        "the schedule that has ended stays armed"
    );
    assert_eq!(
        bench
            .rows
            .iter()
            .filter(|(key, _)| key[2] == Table::Timer as u8 && key.last() == Some(&5))
            .count(),
        0,
        "no timer is left"
    );
}

#[test]
fn tenant_with_hundreds_of_fast_schedules_delays_nobody_else() {
    const TURNS_MAX: usize = 4;
    let steps = chain(10).replace(
        "componentId: w, function: f",
        "componentId: transform, function: jsonata, fields: {expression: '$'}",
    );
    let scheduled = |schedule| format!("{steps}trigger:\n  schedule: {{{schedule}}}\n");
    let mut bench = Bench::new();
    bench.scope.tenant = TenantId(1);
    let fast: Vec<FlowId> = (0..300)
        .map(|_| bench.arm(&scheduled("every: 100ms, catchUp: all")))
        .collect();
    bench.scope.tenant = TenantId(2);
    let single = bench.arm(&scheduled("every: 1m"));
    let called = bench.arm(&steps);
    // Now 180,000 occurrences of the first tenant are due, and after them one of the second.
    bench.now = bench.now.plus_millis(60_000);
    for _ in 0..TURNS_MAX {
        bench.advance(0);
    }
    let ledger = bench.ledger_of(single);
    let [(_, row)] = &ledger[..] else {
        panic!("one occurrence: {ledger:?}");
    };
    assert_eq!(row.outcome, OccurrenceOutcome::Fired);
    assert_eq!(
        bench.state(row.execution.expect("an execution")),
        ExecutionState::Succeeded
    );
    // A command does not wait for the steps of others, and its own steps have their turn soon.
    assert!(bench.partition.builtins.has_next());
    bench.batch_rows_max = 0;
    let id = bench.start(called, json!(1));
    assert!(
        bench.batch_rows_max < BATCH_ROWS_MAX / 8,
        "{}",
        bench.batch_rows_max
    );
    for _ in 0..TURNS_MAX {
        bench.advance(0);
    }
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    // All of the fast schedules stop at once.
    for flow in &fast {
        bench.send(PartitionCommand::Disarm(DisarmFlow {
            tenant: TenantId(1),
            flow: *flow,
            activation: bench.activation,
            cancel_running: false,
            name: String::new(),
            owners: Default::default(),
            environment: Default::default(),
        }));
    }
    let started = bench.count(Table::Execution);
    while bench.partition.next_due() <= Some(bench.now) {
        bench.advance(0);
    }
    bench.advance(1_000);
    assert_eq!(bench.count(Table::Execution), started);
}

#[test]
fn schedule_waits_while_too_many_of_its_steps_are_pending() {
    let mut bench = Bench::with_config(PartitionConfig {
        flow_backlog_max: 10,
        ..PartitionConfig::default()
    });
    let flow = bench.arm(&every_second(", catchUp: all"));
    for _ in 0..10 {
        bench.advance(1_000);
    }
    assert_eq!(bench.outcomes(flow), ["fired"; 10]);
    let written = bench.seq;
    for _ in 0..10 {
        bench.advance(1_000);
        assert!(bench.partition.next_due() > Some(bench.now));
    }
    assert_eq!(bench.seq, written, "nothing is written while it waits");
    bench.worker(1, 100);
    bench.echo_all();
    bench.advance(1_000);
    let ledger = bench.ledger_of(flow);
    assert_eq!(ledger.len(), 21, "no occurrence is lost");
    let (_, late) = &ledger[10];
    assert_eq!(late.outcome, OccurrenceOutcome::Late);
    assert!(late.reason.contains("limits.flow_backlog"), "{late:?}");
    assert_eq!(ledger[20].1.outcome, OccurrenceOutcome::Fired);
}

#[test]
fn new_version_continues_the_same_schedule() {
    let mut bench = Bench::new();
    let first = every_second(", overlap: queueOne");
    let flow = bench.arm(&first);
    bench.advance(1_000);
    bench.advance(1_000);
    assert_eq!(bench.outcomes(flow), ["fired", "queued"]);
    let second = first.replace(&chain(1), &chain(2));
    bench.arm_again(flow, &second);
    assert_eq!(bench.outcomes(flow), ["fired", "queued"], "it still waits");
    bench.arm_again(flow, &second.replace("every: 1s", "every: 2s"));
    let (_, waited) = &bench.ledger_of(flow)[1];
    assert_eq!(waited.outcome, OccurrenceOutcome::Skipped);
    assert!(waited.reason.starts_with("another version"), "{waited:?}");
    bench.advance(2_000);
    assert_eq!(bench.outcomes(flow), ["fired", "skipped", "queued"]);
    bench.worker(1, 100);
    bench.echo_all();
    assert_eq!(bench.outcomes(flow), ["fired", "skipped", "late"]);
}

#[test]
fn overlap_applies_to_an_execution_from_before_a_stop() {
    for (overlap, outcome, cancelled) in [
        ("skip", "skipped", 0),
        ("queueOne", "queued", 0),
        ("cancelPrevious", "fired", 1),
    ] {
        let mut bench = Bench::new();
        let document = every_second(&format!(", overlap: {overlap}"));
        let flow = bench.arm(&document);
        bench.advance(1_000);
        for _ in 0..2 {
            bench.disarm_newest(flow);
            bench.arm_again(flow, &document);
        }
        bench.advance(1_000);
        assert_eq!(bench.outcomes(flow), ["fired", outcome]);
        assert_eq!(bench.journal_kinds("execution.cancelled"), cancelled);
    }
}

#[test]
fn every_occurrence_of_a_long_outage_is_in_one_row() {
    const SECOND: i64 = 1_000;
    const DAY: i64 = 24 * 3_600 * SECOND;
    for (options, missed_ms) in [
        ("", 1_000 * SECOND),
        ("", 365 * DAY),
        (", catchUp: none", 365 * DAY),
        (", jitter: 10s", 7 * DAY),
        (", catchUp: {policy: all, window: 5s}", 365 * DAY),
        ("paused", 365 * DAY),
    ] {
        let mut bench = Bench::new();
        let is_paused = options == "paused";
        let flow = bench.arm(&every_second(if is_paused { "" } else { options }));
        if is_paused {
            let paused = bench.change(flow, ScheduleChange::Pause, "p");
            assert_eq!(paused, Ok(PartitionReply::Done { changed: true }));
        }
        let (first, records) = (bench.now.as_millis() + SECOND, bench.journal().len());
        bench.advance(missed_ms.unsigned_abs());
        for _ in 0..3 {
            bench.advance(0);
        }
        if is_paused {
            let resumed = bench.change(flow, ScheduleChange::Resume, "r");
            assert_eq!(resumed, Ok(PartitionReply::Done { changed: true }));
        }
        let ledger = bench.ledger_of(flow);
        assert!(ledger.len() < 150, "{options}: {} rows", ledger.len());
        let written = bench.journal().len() - records;
        assert!(written < 300, "{options}: {written} journal records");
        let (_, shared) = &ledger[0];
        assert!(shared.reason.starts_with("this and all others since "));
        // Each second is in exactly one row.
        let mut next = first;
        for (at, row) in &ledger {
            let first_at = row.first_at.map_or(*at, Timestamp::as_millis);
            assert_eq!(first_at, next, "{options}");
            next = at + SECOND;
        }
        let has_fired = ledger.iter().any(|(_, row)| row.execution.is_some());
        assert_eq!(has_fired, !is_paused, "{options}");
        // A backfill finds the occurrences that share a row.
        let mut backfill = bench.backfill_command(flow, (1, 4), "b");
        backfill.only_missed = true;
        assert_eq!(bench.backfilled(backfill).0.total, 3);
        bench.advance(0);
        assert_eq!(bench.ledger_of(flow).len(), ledger.len() + 3, "{options}");
    }
}

#[test]
fn occurrence_due_during_a_change_of_leader_always_fires() {
    for (away_ms, expected) in [(2_500, "late"), (20_000, "late"), (90_000, "skipped")] {
        let mut bench = Bench::new();
        let schedule = "trigger:\n  schedule: {every: 1h, catchUp: {policy: none, window: 10s}}\n";
        let flow = bench.arm(&format!("{}{schedule}", chain(1)));
        let hour_ms = 3_600_000;
        let until_due = hour_ms - bench.now.as_millis().unsigned_abs() % hour_ms;
        bench.advance(until_due - 100);
        // The leader dies just before the occurrence is due.
        bench.fail_over();
        bench.advance(100 + away_ms);
        assert_eq!(bench.outcomes(flow), [expected], "after {away_ms} ms");
    }
}

#[test]
fn skipped_occurrence_in_daylight_saving_gap_gets_a_row() {
    let mut bench = Bench::new();
    // Two days before the clocks in Berlin go forward, on 2027-03-28.
    bench.now = Timestamp::from_millis(1_806_019_200_000);
    let flow = bench.arm(&format!(
        "{}trigger:\n  schedule: {{cron: '30 2 * * *', timezone: Europe/Berlin, dst: {{gap: skip}}}}\n",
        chain(1)
    ));
    for _ in 0..4 * 24 {
        bench.advance(3_600_000);
    }
    let ledger = bench.ledger_of(flow);
    let skipped: Vec<&OccurrenceRow> = ledger
        .iter()
        .map(|(_, row)| row)
        .filter(|row| row.outcome == OccurrenceOutcome::Skipped)
        .collect();
    assert_eq!((ledger.len(), skipped.len()), (4, 1), "{ledger:?}");
    assert!(
        skipped[0].reason.contains("does not exist"),
        "{}",
        skipped[0].reason
    );
}

#[test]
fn expired_ledger_rows_are_deleted_in_slices() {
    const KEPT_MS: i64 = 2 * 60 * 60 * 1_000;
    let mut bench = Bench::with_config(PartitionConfig {
        ledger_kept_ms: KEPT_MS as u64,
        ..PartitionConfig::default()
    });
    let flow = bench.arm(&format!(
        "{}trigger:\n  schedule: {{every: 10s, overlap: skip}}\n",
        chain(1)
    ));
    let mut before = 0;
    for _ in 0..8 * 60 * 6 {
        bench.advance(10_000);
        let now = bench.ledger_of(flow).len();
        assert!(
            now + LEDGER_ROWS_TRIMMED_PER_TURN_MAX > before,
            "{before} to {now}"
        );
        before = now;
    }
    let ledger = bench.ledger_of(flow);
    let oldest_ms = bench.now.as_millis() - ledger[0].0;
    // The ledger is checked once an hour. It may then take several turns to delete all expired rows.
    assert!(oldest_ms >= KEPT_MS, "{oldest_ms}");
    assert!(oldest_ms <= KEPT_MS + 65 * 60 * 1_000, "{oldest_ms}");
    let trimmed: u64 = bench
        .journal()
        .iter()
        .filter(|record| record.kind == kind::LEDGER_TRIMMED)
        .map(|record| record.number)
        .sum();
    assert_eq!(trimmed as usize + ledger.len(), 8 * 60 * 6);
}

#[test]
fn newer_occurrence_does_not_overtake_the_queued_one() {
    let mut bench = Bench::new();
    let schedule = every_second(", overlap: queueOne");
    let flow = bench.arm(&format!("timeout: 1500ms\n{schedule}"));
    for _ in 0..3 {
        bench.advance(1_000);
    }
    assert_eq!(bench.outcomes(flow), ["fired", "late", "queued"]);
}
