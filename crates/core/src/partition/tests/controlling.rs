//! Tests of pausing, resuming and stopping schedules, of manual starts, and of backfills.

use tidemill_rows::table::{
    BackfillRow, BackfillState, OccurrenceKind, OccurrenceOutcome, ScheduleChange,
};
use tidemill_types::limits::BATCH_ROWS_MAX;

use super::{scheduling::every_second, *};

impl Bench {
    pub(super) fn change(
        &mut self,
        flow: FlowId,
        change: ScheduleChange,
        request_id: &str,
    ) -> Result<PartitionReply, Rejection> {
        self.ask(PartitionCommand::ChangeSchedule(ChangeSchedule {
            scope: self.scope.clone(),
            flow,
            change,
            reason: "a test".into(),
            request_id: request_id.into(),
        }))
    }

    pub(super) fn backfill_command(
        &self,
        flow: FlowId,
        seconds: (i64, i64),
        request_id: &str,
    ) -> Backfill {
        let at = |seconds: i64| Timestamp::from_millis(1_800_000_000_000 + seconds * 1_000);
        Backfill {
            scope: self.scope.clone(),
            flow,
            from: at(seconds.0),
            to: at(seconds.1),
            only_missed: false,
            dry_run: false,
            request_id: request_id.into(),
        }
    }

    pub(super) fn backfilled(&mut self, command: Backfill) -> (BackfillRow, bool) {
        match self.ask(PartitionCommand::Backfill(command)) {
            Ok(PartitionReply::Backfill {
                backfill, created, ..
            }) => (backfill, created),
            other => panic!("no backfill: {other:?}"),
        }
    }

    fn stop(&mut self, flow: FlowId) {
        let stop = DisarmFlow {
            tenant: self.scope.tenant,
            flow,
            activation: self.activation,
            cancel_running: false,
            name: String::new(),
            owners: Default::default(),
            environment: Default::default(),
        };
        self.send(PartitionCommand::Disarm(stop));
    }

    /// Returns the kind, the time in seconds since the start of the test, and the outcome of each ledger row.
    fn rows_of(&self, flow: FlowId) -> Vec<(OccurrenceKind, i64, &'static str)> {
        self.ledger_of(flow)
            .iter()
            .map(|(at, row)| {
                let second = (at - 1_800_000_000_000).div_euclid(1_000);
                (row.kind, second, row.outcome.as_str())
            })
            .collect()
    }

    fn all_kinds(&self) -> Vec<String> {
        self.journal().into_iter().map(|r| r.kind).collect()
    }
}

fn done(changed: bool) -> Result<PartitionReply, Rejection> {
    Ok(PartitionReply::Done { changed })
}

#[test]
fn paused_schedule_writes_nothing_until_it_resumes() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(", catchUp: all"));
    bench.advance(1_000);
    // This occurrence is due before the pause, but not decided yet. It still fires.
    bench.now = bench.now.plus_millis(1_000);
    assert_eq!(bench.change(flow, ScheduleChange::Pause, "p1"), done(true));
    assert_eq!(bench.change(flow, ScheduleChange::Pause, "p2"), done(false));
    bench.fail_over();
    for _ in 0..3 {
        bench.advance(1_000);
    }
    assert_eq!(bench.seq, 0, "nothing was written");
    let next_due = bench.partition.next_due();
    assert!(next_due.is_none_or(|due| due > bench.now), "{next_due:?}");
    assert_eq!(bench.change(flow, ScheduleChange::Resume, "r1"), done(true));
    // An old request that is repeated gets its first answer and changes nothing.
    assert_eq!(bench.change(flow, ScheduleChange::Pause, "p1"), done(true));
    assert_eq!(
        bench.change(flow, ScheduleChange::Resume, "p1"),
        Err(Rejection::RequestIdReused("p1".into()))
    );
    bench.advance(1_000);
    assert_eq!(bench.outcomes(flow), ["fired", "fired", "skipped", "fired"]);
    let (last, row) = &bench.ledger_of(flow)[2];
    let first_at = row.first_at.expect("three occurrences share the row");
    assert_eq!(last - first_at.as_millis(), 2_000);
    assert!(row.reason.ends_with(": the schedule was paused"), "{row:?}");
    let changes: Vec<String> = bench
        .all_kinds()
        .into_iter()
        .filter(|kind| kind.starts_with("schedule."))
        .collect();
    assert_eq!(changes, ["schedule.paused", "schedule.resumed"]);
}

#[test]
fn paused_schedule_stays_paused_when_its_flow_is_restarted() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(""));
    assert_eq!(bench.change(flow, ScheduleChange::Pause, "p1"), done(true));
    bench.stop(flow);
    assert!(matches!(
        bench.change(flow, ScheduleChange::Resume, "r1"),
        Err(Rejection::FlowNotActive(_))
    ));
    bench.arm_again(flow, &every_second(""));
    bench.advance(1_000);
    assert_eq!(bench.outcomes(flow), [""; 0]);
    assert_eq!(bench.change(flow, ScheduleChange::Resume, "r2"), done(true));
    bench.advance(1_000);
    assert_eq!(bench.outcomes(flow), ["skipped", "fired"]);
    assert_eq!(bench.ledger_of(flow)[0].1.reason, "the schedule was paused");
}

#[test]
fn ledger_is_complete_when_a_paused_schedule_is_stopped_or_replaced() {
    for is_stopped in [true, false] {
        let mut bench = Bench::new();
        let flow = bench.arm(&every_second(""));
        assert_eq!(bench.change(flow, ScheduleChange::Pause, "p1"), done(true));
        bench.advance(5_000);
        if is_stopped {
            bench.stop(flow);
        } else {
            bench.arm_again(flow, &every_second("").replace("every: 1s", "every: 2s"));
        }
        let ledger = bench.ledger_of(flow);
        let [(last, row)] = &ledger[..] else {
            panic!("one row for the whole pause: {ledger:?}");
        };
        let first_at = row.first_at.expect("five occurrences");
        assert_eq!(last - first_at.as_millis(), 4_000);
        bench.advance(5_000);
        assert_eq!(bench.outcomes(flow), ["skipped"]);
    }
}

#[test]
fn occurrence_delayed_beyond_the_pause_still_fires() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(", jitter: 1d, overlap: allow"));
    assert_eq!(bench.change(flow, ScheduleChange::Pause, "p1"), done(true));
    let paused_at = bench.now;
    bench.advance(3 * 24 * 3_600_000);
    assert_eq!(bench.change(flow, ScheduleChange::Resume, "r1"), done(true));
    let ledger = bench.ledger_of(flow);
    let (last, row) = ledger.last().expect("a row");
    let first_at = row.first_at.expect("two days of occurrences");
    assert_eq!(first_at, paused_at.plus_millis(1_000));
    assert!(
        *last < bench.now.as_millis(),
        "the latest one is not due yet"
    );
    // The next occurrence is not skipped, because it becomes due after the pause.
    while bench.ledger_of(flow).len() == 1 {
        bench.now = bench.partition.next_due().expect("a timer");
        bench.advance(0);
    }
    let (next, row) = &bench.ledger_of(flow)[1];
    assert_eq!(
        (*next, row.outcome),
        (last + 1_000, OccurrenceOutcome::Fired)
    );
}

#[test]
fn queued_occurrence_is_skipped_when_schedule_is_paused() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&every_second(", overlap: queueOne"));
    bench.advance(1_000);
    bench.advance(1_000);
    assert_eq!(bench.outcomes(flow), ["fired", "queued"]);
    assert_eq!(bench.change(flow, ScheduleChange::Pause, "p1"), done(true));
    bench.echo_all();
    assert_eq!(bench.outcomes(flow), ["fired", "skipped"]);
}

#[test]
fn pause_is_rejected_when_flow_has_no_schedule() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(1));
    assert!(matches!(
        bench.change(flow, ScheduleChange::Pause, "p1"),
        Err(Rejection::Invalid { .. })
    ));
    let unknown = FlowId::new(0, HOME, 77);
    assert_eq!(
        bench.change(unknown, ScheduleChange::Pause, "p1"),
        Err(Rejection::FlowNotActive(unknown))
    );
}

#[test]
fn pause_decides_no_more_occurrences_than_fit_into_one_batch() {
    for (overdue, fits) in [(100, true), (300, true), (400, false), (100_000, false)] {
        let mut bench = Bench::new();
        let flow = bench.arm(&every_second(", catchUp: all, overlap: allow"));
        bench.now = bench.now.plus_millis(overdue * 1_000);
        assert_eq!(bench.change(flow, ScheduleChange::Pause, "p1"), done(true));
        let rows = bench.batch_rows_max;
        assert!(rows <= BATCH_ROWS_MAX, "{overdue} overdue: {rows} rows");
        let started = if fits { overdue as usize } else { 0 };
        assert_eq!(bench.count(Table::Execution), started, "{overdue} overdue");
        // The others are a part of the pause.
        bench.advance(1_000);
        assert_eq!(bench.change(flow, ScheduleChange::Resume, "r1"), done(true));
        assert_eq!(bench.count(Table::Execution), started, "{overdue} overdue");
        let ledger = bench.ledger_of(flow);
        let (last, row) = ledger.last().expect("a row");
        assert_eq!(*last, bench.now.as_millis());
        assert!(row.reason.ends_with("the schedule was paused"), "{row:?}");
        assert_eq!(ledger.len(), started + 1);
    }
}

#[test]
fn manual_start_gets_its_own_ledger_row() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(", end: {after: 2}, overlap: skip"));
    bench.now = bench.now.plus_millis(1_000);
    let by_hand = |bench: &mut Bench, request_id: &str| {
        let PartitionCommand::Start(start) = bench.start_command(flow, json!({"n": 1}), request_id)
        else {
            unreachable!("it starts")
        };
        bench.send(PartitionCommand::Start(StartExecution {
            trigger: ExecutionTrigger::Manual,
            ..start
        }));
    };
    // Start the flow manually at the time of a regular occurrence: twice, and one of the requests is repeated.
    for request_id in ["m1", "m2", "m1"] {
        by_hand(&mut bench, request_id);
    }
    bench.advance(0);
    bench.advance(1_000);
    let (regular, manual) = (OccurrenceKind::Regular, OccurrenceKind::Manual);
    assert_eq!(
        bench.rows_of(flow),
        [
            (regular, 1, "fired"),
            (manual, 1, "fired"),
            (manual, 1, "fired"),
            (regular, 2, "skipped"),
        ],
        "the regular occurrence fires too, and only its execution counts for the overlap policy"
    );
    let executions: Vec<_> = bench
        .ledger_of(flow)
        .into_iter()
        .filter_map(|(_, row)| row.execution)
        .collect();
    assert_eq!(executions.len(), 3);
    // A flow without a schedule has no ledger.
    let plain = bench.arm(&chain(1));
    let PartitionCommand::Start(start) = bench.start_command(plain, json!({}), "m3") else {
        unreachable!("it starts")
    };
    bench.send(PartitionCommand::Start(StartExecution {
        trigger: ExecutionTrigger::Manual,
        ..start
    }));
    assert!(bench.ledger_of(plain).is_empty());
}

#[test]
fn backfill_runs_each_occurrence_once() {
    let mut bench = Bench::new();
    bench.now = bench.now.plus_millis(500_000);
    let flow = bench.arm(&every_second(""));
    let command = bench.backfill_command(flow, (100, 350), "b1");
    let (row, created) = bench.backfilled(command.clone());
    assert_eq!((row.total, created), (250, true));
    for n in 0..10 {
        bench.advance(50);
        if n == 1 {
            bench.fail_over();
        }
    }
    // Repeat the request. Then request another backfill with an overlapping range.
    let (row, created) = bench.backfilled(command.clone());
    assert_eq!(
        (row.decided, row.started, row.state, created),
        (250, 250, BackfillState::Done, false)
    );
    let other = bench.backfill_command(flow, (340, 360), "b2");
    let (row, created) = bench.backfilled(other.clone());
    assert_eq!((row.total, created), (20, true));
    bench.advance(0);
    assert_eq!(bench.backfilled(other).0.started, 10);
    let rows: Vec<_> = bench
        .rows_of(flow)
        .into_iter()
        .filter(|(kind, ..)| *kind == OccurrenceKind::Backfill)
        .collect();
    let expected: Vec<_> = (100..360)
        .map(|second| (OccurrenceKind::Backfill, second, "fired"))
        .collect();
    assert_eq!(rows, expected);
    let reused = bench.backfill_command(flow, (1, 2), "b1");
    assert_eq!(
        bench.ask(PartitionCommand::Backfill(reused)),
        Err(Rejection::RequestIdReused("b1".into()))
    );
    let kinds = bench.all_kinds();
    let count = |kind: &str| kinds.iter().filter(|k| *k == kind).count();
    assert_eq!((count("backfill.started"), count("backfill.done")), (2, 2));
}

#[test]
fn backfill_with_only_missed_skips_occurrences_that_have_fired() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(""));
    bench.advance(1_000);
    assert_eq!(bench.change(flow, ScheduleChange::Pause, "p1"), done(true));
    bench.advance(1_000);
    bench.advance(1_000);
    let mut command = bench.backfill_command(flow, (-1, 3), "b1");
    command.only_missed = true;
    let (row, _) = bench.backfilled(command);
    assert_eq!(row.total, 4);
    bench.advance(0);
    let backfilled: Vec<i64> = bench
        .rows_of(flow)
        .into_iter()
        .filter(|(kind, ..)| *kind == OccurrenceKind::Backfill)
        .map(|(_, second, _)| second)
        .collect();
    assert_eq!(
        backfilled,
        [-1, 0, 2],
        "second 1 has fired; the earlier seconds were before the flow was armed"
    );
}

#[test]
fn missed_occurrences_count_for_the_end_of_the_schedule() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(", end: {after: 3}"));
    bench.advance(1_000);
    let missed = |bench: &Bench, request_id| Backfill {
        only_missed: true,
        ..bench.backfill_command(flow, (-5, 0), request_id)
    };
    bench.backfilled(missed(&bench, "b1"));
    for ms in [0, 1_000, 1_000] {
        bench.advance(ms);
    }
    let seconds = bench.rows_of(flow).into_iter().map(|row| row.1);
    assert_eq!(seconds.collect::<Vec<_>>(), [-5, -4, 1]);
    let again = bench.ask(PartitionCommand::Backfill(missed(&bench, "b2")));
    assert!(again.is_err_and(|why| why.to_string().contains("`end.after`")));
}

#[test]
fn backfill_knows_what_has_fired_in_another_time_zone() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(""));
    bench.advance(1_000);
    bench.arm_version(flow, 2, &every_second(", timezone: Europe/Berlin"));
    bench.advance(1_000);
    let mut command = bench.backfill_command(flow, (0, 2), "b1");
    command.only_missed = true;
    bench.backfilled(command);
    bench.advance(0);
    let rows = bench.rows_of(flow).into_iter();
    let backfilled = rows.filter(|(kind, ..)| *kind == OccurrenceKind::Backfill);
    assert_eq!(backfilled.map(|row| row.1).collect::<Vec<_>>(), [0]);
}

#[test]
fn backfill_runs_one_execution_at_a_time_when_overlap_is_not_allowed() {
    for policy in ["skip", "queueOne", "cancelPrevious"] {
        let mut bench = Bench::with_worker(10);
        bench.now = bench.now.plus_millis(100_000);
        let flow = bench.arm(&every_second(&format!(
            ", overlap: {policy}, end: {{after: 1}}"
        )));
        let command = bench.backfill_command(flow, (10, 14), "b1");
        bench.backfilled(command.clone());
        for n in 1..=4 {
            bench.advance(0);
            assert_eq!(bench.grants.len(), 1, "{policy}: number {n}");
            if n == 2 {
                bench.fail_over();
                bench.worker(1, 10);
                bench.advance(0);
            }
            bench.echo_all();
        }
        bench.advance(0);
        let (row, _) = bench.backfilled(command);
        assert_eq!(
            (row.started, row.state),
            (4, BackfillState::Done),
            "{policy}"
        );
    }
}

#[test]
fn backfill_rejects_future_ranges_and_too_many_occurrences() {
    let mut bench = Bench::new();
    bench.now = bench.now.plus_millis(20_000_000);
    let flow = bench.arm(&every_second(""));
    for (range, part) in [
        ((0, 10_001), "more than 10000"),
        ((5, 5), "after from"),
        ((19_999, 20_001), "after now"),
    ] {
        let command = bench.backfill_command(flow, range, "b1");
        match bench.ask(PartitionCommand::Backfill(command)) {
            Err(Rejection::Invalid { reason, .. }) => assert!(reason.contains(part), "{reason}"),
            other => panic!("{range:?}: {other:?}"),
        }
    }
    let mut command = bench.backfill_command(flow, (0, 10_000), "b1");
    command.dry_run = true;
    match bench.ask(PartitionCommand::Backfill(command)) {
        Ok(PartitionReply::Backfill {
            backfill,
            created: false,
            occurrences,
        }) => {
            assert_eq!(backfill.total, 10_000);
            assert_eq!(occurrences.len(), 1_000);
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(bench.count(Table::Backfill), 0);
    for n in 0..4 {
        let command = bench.backfill_command(flow, (0, 10_000), &format!("b{n}"));
        bench.backfilled(command);
    }
    let fifth = bench.backfill_command(flow, (0, 1), "b5");
    assert!(matches!(
        bench.ask(PartitionCommand::Backfill(fifth)),
        Err(Rejection::LimitReached { limit: 4, .. })
    ));
    bench.stop(flow);
    let states: Vec<_> = bench
        .all_kinds()
        .into_iter()
        .filter(|kind| kind == "backfill.stopped")
        .collect();
    assert_eq!(states.len(), 4, "stopping the flow stops its backfills");
    bench.advance(100);
}

#[test]
fn oldest_backfills_are_deleted() {
    let mut bench = Bench::new();
    bench.now = bench.now.plus_millis(1_000_000);
    let flow = bench.arm(&every_second(""));
    for n in 0..100 {
        let command = bench.backfill_command(flow, (n, n + 1), &format!("b{n}"));
        bench.backfilled(command);
        bench.advance(1);
    }
    assert_eq!(bench.count(Table::Backfill), 64);
}

#[test]
fn stopped_flow_starts_nothing_however_many_occurrences_are_due() {
    for (overdue, rows) in [
        (0, 0),
        (1, 1),
        (100, 100),
        (101, 1),
        (5_000, 1),
        (30_000_000, 1),
    ] {
        for options in ["", ", catchUp: all"] {
            let mut bench = Bench::new();
            let flow = bench.arm(&every_second(options));
            let armed_at = bench.now;
            bench.now = armed_at.plus_millis(overdue * 1_000);
            bench.batch_rows_max = 0;
            bench.stop(flow);
            assert!(bench.batch_rows_max < 300, "{}", bench.batch_rows_max);
            bench.advance(10_000);
            assert_eq!(bench.count(Table::Execution), 0);
            let ledger = bench.ledger_of(flow);
            assert_eq!(ledger.len(), rows, "{overdue} overdue");
            // Each occurrence until the stop is in exactly one row.
            let mut next = armed_at.as_millis() + 1_000;
            for (at, row) in &ledger {
                assert_eq!(row.first_at.map_or(*at, Timestamp::as_millis), next);
                assert!(row.reason.ends_with("the flow was stopped"), "{row:?}");
                next = at + 1_000;
            }
            assert_eq!(next, armed_at.as_millis() + 1_000 * (overdue as i64 + 1));
        }
    }
}

#[test]
fn due_occurrences_are_decided_when_their_schedule_ends() {
    let mut bench = Bench::new();
    // A new version does not cancel an occurrence that was due just before it.
    let plain = bench.arm(&every_second(""));
    bench.now = bench.now.plus_millis(1_000);
    bench.arm_again(plain, &every_second("").replace("every: 1s", "every: 1h"));
    assert_eq!(bench.outcomes(plain), ["fired"]);
    // These occurrences are still delayed by their jitter. They get ledger rows too.
    let late = bench.arm(&every_second(", jitter: 1h"));
    bench.now = bench.now.plus_millis(2_000);
    bench.stop(late);
    let ledger = bench.ledger_of(late);
    assert_eq!(ledger.len(), 2);
    assert!(
        ledger
            .iter()
            .all(|(_, row)| row.outcome == OccurrenceOutcome::Skipped
                && row.reason.contains("jitter"))
    );
}

#[test]
fn jitter_longer_than_the_interval_skips_no_occurrence() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(", jitter: 5s"));
    for _ in 0..3_000 {
        bench.advance(10);
    }
    let ledger = bench.ledger_of(flow);
    assert!(ledger.len() > 20, "{}", ledger.len());
    for (at, row) in ledger {
        assert_eq!(row.outcome, OccurrenceOutcome::Fired, "{row:?}");
        assert!(row.decided_at.as_millis() - at <= 5_010);
    }
}

#[test]
fn clock_jump_is_recorded_and_handled_like_an_outage() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(""));
    bench.now = bench.now.plus_millis(60_000);
    bench.send(PartitionCommand::ClockJumped { by_ms: 59_000 });
    bench.advance(0);
    let outcomes = bench.outcomes(flow);
    assert_eq!(outcomes.len(), 60);
    assert_eq!(outcomes.iter().filter(|o| **o == "skipped").count(), 59);
    assert!(
        bench
            .all_kinds()
            .contains(&"partition.clock_jumped".to_owned())
    );
}
