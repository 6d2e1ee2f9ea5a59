//! Tests of default limits. They apply if neither the configuration nor the caller sets a value.

use tidemill_rows::table::ScheduleChange;
use tidemill_types::limits::{
    BATCH_ROWS_MAX, LEASE_MS_DEFAULT, LEDGER_KEPT_MS_DEFAULT, SCHEDULE_REQUESTS_KEPT_MAX,
};

use super::*;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

#[test]
fn worker_without_a_lease_setting_gets_the_default() {
    let mut bench = Bench::new();
    bench.send(PartitionCommand::Session(SessionUpdate {
        lease_ms: 0,
        ..new_session(1, 1, 1)
    }));
    let flow = bench.arm(&chain(1));
    bench.start(flow, json!(1));
    let task = bench.take();
    assert_eq!(task.lease_ms, LEASE_MS_DEFAULT);
    bench.advance(u64::from(LEASE_MS_DEFAULT) - 1);
    assert!(bench.grants.is_empty(), "the worker still has its task");
    bench.advance(1);
    assert_eq!(bench.take().task.attempt, 2);
}

#[test]
fn schedule_remembers_a_limited_number_of_requests() {
    let mut bench = Bench::new();
    let flow = bench.arm(&super::scheduling::every_second(""));
    let mut change = |request: usize| {
        let change = match request % 2 {
            0 => ScheduleChange::Pause,
            _ => ScheduleChange::Resume,
        };
        let command = ChangeSchedule {
            scope: Scope::open(),
            flow,
            change,
            reason: String::new(),
            request_id: format!("r{request}"),
        };
        match bench.ask(PartitionCommand::ChangeSchedule(command)) {
            Ok(PartitionReply::Done { changed }) => changed,
            other => panic!("{other:?}"),
        }
    };
    // The requests alternately pause and resume the schedule. The last one pauses it.
    for request in 0..=SCHEDULE_REQUESTS_KEPT_MAX {
        assert!(change(request));
    }
    assert!(
        change(1),
        "this request is remembered: it gets its first answer and does not resume the schedule"
    );
    assert!(
        !change(0),
        "this request is forgotten: it counts as new, but the schedule is already paused"
    );
}

#[test]
fn rows_of_a_deleted_flow_are_removed_in_several_batches() {
    let mut bench = Bench::with_config(PartitionConfig {
        retention_ms: 1_000,
        ..PartitionConfig::default()
    });
    bench.worker(1, 1);
    let flow = bench.arm(&super::scheduling::every_second(", overlap: skip"));
    let count = BATCH_ROWS_MAX + 100;
    for _ in 0..count {
        bench.advance(1_000);
        if let Some(grant) = bench.grants.pop() {
            bench.succeed(grant.task, &[]);
        }
    }
    let activation = bench.activation;
    bench.send(PartitionCommand::Disarm(DisarmFlow {
        tenant: TenantId::DEFAULT,
        flow,
        activation,
        cancel_running: true,
        name: String::new(),
        owners: Default::default(),
        environment: Default::default(),
    }));
    // The retention of the last executions ends, so they are removed.
    bench.advance(2_000);
    assert_eq!(bench.count(Table::Execution), 0);
    let before = bench.count(Table::Occurrence);
    assert!(before > BATCH_ROWS_MAX);
    bench.send(PartitionCommand::Forget {
        flow,
        tenant: TenantId::DEFAULT,
    });
    bench.batch_rows_max = 0;
    bench.advance(5);
    let left = bench.count(Table::Occurrence);
    assert!(left > 0 && left < before, "{left} of {before} are left");
    bench.advance(5);
    assert_eq!(bench.count(Table::Occurrence), 0);
    assert!(
        bench.batch_rows_max <= BATCH_ROWS_MAX + 20,
        "{}",
        bench.batch_rows_max
    );
}

#[test]
fn ledger_rows_are_kept_for_400_days() {
    let mut bench = Bench::with_worker(100);
    let flow = bench.arm(&format!(
        "{}trigger:\n  schedule: {{every: 100d}}\n",
        chain(1)
    ));
    for _ in 0..8 {
        bench.advance(100 * DAY_MS);
        bench.echo_all();
    }
    // An occurrence is due every 100 days. The ledger has those of the last 400 days.
    let days: Vec<u64> = bench
        .ledger_of(flow)
        .iter()
        .map(|(at, _)| *at as u64 / DAY_MS)
        .collect();
    let kept_days = LEDGER_KEPT_MS_DEFAULT / DAY_MS;
    let span = days[days.len() - 1] - days[0];
    assert!(
        span <= kept_days && span >= kept_days - 100,
        "{span} days: {days:?}"
    );
}
