//! Tests of backfills of missed occurrences: a missing ledger row does not prove that an occurrence was missed.

use tidemill_rows::table::{BackfillState, OccurrenceKind, ScheduleChange};

use super::{scheduling::every_second, *};

impl Bench {
    fn missed_command(&self, flow: FlowId, seconds: (i64, i64)) -> Backfill {
        Backfill {
            only_missed: true,
            ..self.backfill_command(flow, seconds, "b1")
        }
    }

    /// Returns the second and the kind of each occurrence before `end` that has started an execution.
    fn started_before(&self, flow: FlowId, end: i64) -> Vec<(i64, OccurrenceKind)> {
        let ledger = self.ledger_of(flow).into_iter();
        ledger
            .filter(|(_, row)| row.execution.is_some())
            .map(|(at, row)| (second(at), row.kind))
            .filter(|(second, _)| *second < end)
            .collect()
    }

    fn advance_seconds(&mut self, seconds: usize) {
        for _ in 0..seconds * 10 {
            self.advance(100);
        }
    }
}

fn second(at_ms: i64) -> i64 {
    (at_ms - 1_800_000_000_000).div_euclid(1_000)
}

#[test]
fn occurrence_that_waits_for_its_jitter_runs_once() {
    for is_paused in [false, true] {
        let mut bench = Bench::new();
        let flow = bench.arm(&every_second(", jitter: 20s"));
        if is_paused {
            let paused = bench.change(flow, ScheduleChange::Pause, "p1");
            paused.expect("it pauses");
        }
        bench.advance_seconds(10);
        let command = bench.missed_command(flow, (1, 10));
        bench.backfilled(command.clone());
        bench.advance(0);
        bench.fail_over();
        let resumed = bench.change(flow, ScheduleChange::Resume, "r1");
        resumed.expect("it resumes");
        bench.advance_seconds(22);
        let started = bench.started_before(flow, 10);
        let seconds: Vec<i64> = started.iter().map(|(second, _)| *second).collect();
        assert_eq!(seconds, Vec::from_iter(1..10), "{started:?}");
        assert_eq!(bench.backfilled(command).0.state, BackfillState::Done);
    }
}

#[test]
fn occurrences_of_a_schedule_that_stays_paused_run_after_their_jitter() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(", jitter: 20s"));
    let paused = bench.change(flow, ScheduleChange::Pause, "p1");
    paused.expect("it pauses");
    bench.advance_seconds(3);
    bench.backfilled(bench.missed_command(flow, (1, 3)));
    bench.advance_seconds(22);
    let resumed = bench.change(flow, ScheduleChange::Resume, "r1");
    resumed.expect("it resumes");
    bench.advance_seconds(22);
    let backfill = OccurrenceKind::Backfill;
    let started = bench.started_before(flow, 3);
    assert_eq!(started, [(1, backfill), (2, backfill)]);
}

#[test]
fn occurrences_that_the_ledger_has_forgotten_do_not_count_as_missed() {
    let mut bench = Bench::with_config(PartitionConfig {
        ledger_kept_ms: 5_000,
        ..PartitionConfig::default()
    });
    let flow = bench.arm(&every_second(""));
    bench.advance_seconds(10);
    let command = bench.missed_command(flow, (1, 10));
    match bench.ask(PartitionCommand::Backfill(command)) {
        Err(Rejection::Invalid { reason, .. }) => assert!(reason.contains("ledger"), "{reason}"),
        other => panic!("{other:?}"),
    }
    bench.backfilled(bench.missed_command(flow, (6, 10)));
}

#[test]
fn forgotten_occurrences_do_not_count_as_missed_after_the_retention_was_raised() {
    for is_trimmed_by_pause in [false, true] {
        let mut bench = Bench::with_config(PartitionConfig {
            ledger_kept_ms: 5_000,
            ..PartitionConfig::default()
        });
        let flow = bench.arm(&every_second(""));
        bench.advance_seconds(3);
        // The ledger is trimmed once an hour.
        bench.now = bench.now.plus_millis(3_600_000);
        if is_trimmed_by_pause {
            let paused = bench.change(flow, ScheduleChange::Pause, "p1");
            paused.expect("it pauses");
        } else {
            bench.advance_seconds(30);
        }
        assert_eq!(bench.started_before(flow, 4), []);
        bench.config.ledger_kept_ms = u64::MAX;
        bench.fail_over();
        // Another schedule gets a new row.
        bench.arm_version(flow, 2, &every_second(", overlap: skip"));
        let command = bench.missed_command(flow, (3, 4));
        match bench.ask(PartitionCommand::Backfill(command)) {
            Err(Rejection::Invalid { reason, .. }) => {
                assert!(reason.contains("ledger"), "{reason}")
            }
            other => panic!("{other:?}"),
        }
        bench.backfilled(bench.missed_command(flow, (3_600, 3_602)));
    }
}

#[test]
fn ledger_keeps_the_rows_that_a_slow_backfill_has_not_reached() {
    let mut bench = Bench::with_config(PartitionConfig {
        ledger_kept_ms: 5_000,
        ..PartitionConfig::default()
    });
    let flow = bench.arm(&every_second(", overlap: skip"));
    bench.advance_seconds(2);
    // Second 0 was missed and waits for a worker. Second 1 has fired.
    let command = bench.missed_command(flow, (0, 2));
    bench.backfilled(command.clone());
    bench.advance(0);
    // The ledger is trimmed once an hour.
    for _ in 0..61 * 6 {
        bench.advance(10_000);
    }
    bench.worker(1, 100);
    bench.advance(0);
    bench.echo_all();
    bench.advance_seconds(1);
    let backfill = bench.backfilled(command).0;
    assert_eq!((backfill.state, backfill.started), (BackfillState::Done, 1));
}

#[test]
fn dry_run_shows_only_what_would_run() {
    let mut bench = Bench::new();
    let flow = bench.arm(&every_second(""));
    bench.advance_seconds(3);
    bench.backfilled(bench.backfill_command(flow, (-1, 0), "b0"));
    bench.advance(0);
    for (only_missed, expected) in [(true, vec![-2, 0]), (false, vec![-2, 0, 1, 2])] {
        let command = Backfill {
            only_missed,
            dry_run: true,
            ..bench.backfill_command(flow, (-2, 3), "b1")
        };
        let Ok(PartitionReply::Backfill {
            backfill,
            occurrences,
            ..
        }) = bench.ask(PartitionCommand::Backfill(command))
        else {
            panic!("no dry run");
        };
        let seconds: Vec<i64> = occurrences.iter().map(|one| second(one.at_ms)).collect();
        assert_eq!(seconds, expected);
        assert_eq!((backfill.total, backfill.decided), (5, 5));
    }
}

#[test]
fn range_that_is_older_than_the_ledger_does_not_run_twice() {
    let mut bench = Bench::with_config(PartitionConfig {
        ledger_kept_ms: 5_000,
        ..PartitionConfig::default()
    });
    let flow = bench.arm(&every_second(""));
    bench.backfilled(bench.backfill_command(flow, (-100, -98), "b1"));
    bench.advance(0);
    bench.advance_seconds(2);
    let again = bench.backfill_command(flow, (-100, -90), "b2");
    match bench.ask(PartitionCommand::Backfill(again)) {
        Err(Rejection::Invalid { reason, .. }) => assert!(reason.contains("has run"), "{reason}"),
        other => panic!("{other:?}"),
    }
    bench.backfilled(bench.backfill_command(flow, (-98, -90), "b3"));
}

#[test]
fn backfills_do_not_overlap_each_other() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&every_second(", overlap: skip"));
    for (range, request_id) in [((-9, -8), "b1"), ((-8, -7), "b2")] {
        bench.backfilled(bench.backfill_command(flow, range, request_id));
        bench.advance(0);
    }
    for _ in 0..2 {
        assert_eq!(bench.grants.len(), 1);
        bench.echo_all();
        bench.advance(0);
        bench.advance(0);
    }
}
