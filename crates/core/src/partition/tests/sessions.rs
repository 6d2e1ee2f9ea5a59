//! Tests of worker instances. If a worker does not hold a task that was leased to it, the lease is freed immediately.

use tidemill_rows::journal::kind;

use super::*;

/// The report of a gateway about a worker session.
struct SessionReport {
    instance: u64,
    number: u64,
    gateway: u64,
    holds: Vec<TaskId>,
}

fn report(number: u64, gateway: u64, holds: &[TaskId]) -> SessionReport {
    SessionReport {
        instance: 7,
        number,
        gateway,
        holds: holds.to_vec(),
    }
}

impl Bench {
    fn receive(&mut self, report: SessionReport, limit: u32) {
        self.send(PartitionCommand::Session(SessionUpdate {
            instance: report.instance,
            number: report.number,
            holds: report.holds,
            ..new_session(report.gateway, 1, limit)
        }));
    }

    fn starts(&mut self, count: usize) -> Vec<ExecutionId> {
        let flow = self.arm(&chain(1));
        (0..count).map(|n| self.start(flow, json!(n))).collect()
    }

    fn kinds(&self, wanted: &str) -> usize {
        self.journal().iter().filter(|r| r.kind == wanted).count()
    }
}

#[test]
fn lost_tasks_are_leased_again_when_their_worker_reconnects() {
    let mut bench = Bench::new();
    bench.receive(report(1, 1, &[]), 3);
    let ids = bench.starts(3);
    let held = bench.take().task;
    let lost: Vec<TaskId> = [bench.take().task, bench.take().task].into();
    // The worker's gateway dies, and the worker reconnects through another one.
    bench.receive(report(2, 2, &[held]), 2);
    let again: Vec<TaskGrant> = [bench.take(), bench.take()].into();
    assert!(
        bench.grants.is_empty(),
        "the task that the worker holds is not leased again"
    );
    for (grant, lost) in again.iter().zip(&lost) {
        assert_eq!(grant.task.step, lost.step);
        assert_eq!(grant.task.attempt, lost.attempt + 1);
        assert_eq!(grant.session.gateway, 2);
    }
    for task in lost {
        let outcome = Outcome::Success {
            messages: Vec::new(),
            node_state: None,
        };
        assert_eq!(
            bench.complete(task, outcome),
            CompletionStatus::LeaseLost,
            "the fencing token rejects the old attempt"
        );
    }
    bench.succeed(held, &[]);
    for grant in again {
        bench.succeed(grant.task, &[]);
    }
    for id in ids {
        assert_eq!(bench.state(id), ExecutionState::Succeeded);
    }
    assert_eq!(bench.kinds(kind::STEP_LEASE_FREED), 2);
    assert_eq!(bench.kinds(kind::STEP_LEASE_EXPIRED), 0);
}

#[test]
fn new_leader_frees_leases_of_tasks_that_were_never_delivered() {
    let mut bench = Bench::new();
    bench.receive(report(1, 1, &[]), 2);
    bench.starts(2);
    let (held, lost) = (bench.take().task, bench.take().task);
    bench.fail_over();
    // The gateway reports the same session. The second task has never reached it.
    bench.receive(report(1, 2, &[held]), 1);
    assert_eq!(bench.take().task.step, lost.step);
    bench.succeed(held, &[]);
}

#[test]
fn tasks_that_never_arrived_are_freed_before_the_marker_of_a_leaving_worker_is_answered() {
    let mut bench = Bench::new();
    bench.receive(report(1, 1, &[]), 2);
    bench.starts(2);
    let (begun, lost) = (bench.take().task, bench.take().task);
    bench.fail_over();
    // The worker leaves. It accepts nothing, and its marker follows its report.
    bench.receive(report(1, 2, &[begun]), 0);
    let marker = Outcome::Failure(ErrorRow::default());
    let answer = bench.complete(TaskId::default(), marker);
    assert_eq!(answer, CompletionStatus::LeaseLost);
    // Whatever happens after the answer, the rows know which task may have run.
    bench.fail_over();
    bench.worker(2, 2);
    let again = bench.take();
    assert_eq!((again.task.step, again.may_have_run), (lost.step, false));
    bench.advance(30_000);
    let again = bench.grants.iter().find(|one| one.task.step == begun.step);
    assert!(again.expect("its lease has expired").may_have_run);
}

#[test]
fn time_without_a_leader_ends_no_lease() {
    let mut bench = Bench::new();
    bench.receive(report(1, 1, &[]), 1);
    bench.starts(1);
    let held = bench.take();
    bench.fail_over();
    // The new leader begins a minute after the last batch. Only then can the worker report its result.
    bench.advance(60_000);
    bench.advance(u64::from(held.lease_ms) - 1);
    assert_eq!(bench.kinds(kind::STEP_LEASE_EXPIRED), 0);
    bench.advance(1);
    assert_eq!(bench.kinds(kind::STEP_LEASE_EXPIRED), 1);
}

#[test]
fn older_session_gets_no_tasks_and_frees_no_leases() {
    let mut bench = Bench::new();
    bench.receive(report(2, 2, &[]), 1);
    bench.starts(2);
    let task = bench.take().task;
    // Another gateway still reports a session that the worker has already left.
    bench.receive(report(1, 1, &[]), 5);
    assert!(bench.grants.is_empty());
    assert_eq!(bench.superseded, [key(1)]);
    bench.succeed(task, &[]);
    assert_eq!(bench.take().session.gateway, 2);
}

#[test]
fn newer_session_replaces_an_older_one_that_was_reported_first() {
    let mut bench = Bench::new();
    bench.receive(report(2, 2, &[]), 1);
    bench.starts(2);
    let newer = bench.take().task;
    bench.fail_over();
    // The new leader receives the report about the older session first.
    bench.receive(report(1, 1, &[]), 5);
    let lost = bench.take().task;
    assert!(
        bench.grants.is_empty(),
        "the older session does not free a lease of the newer one"
    );
    bench.receive(report(2, 3, &[newer]), 1);
    assert_eq!(bench.superseded, [key(1)]);
    let again = bench.take();
    assert_eq!((again.task.step, again.session.gateway), (lost.step, 3));
    bench.succeed(newer, &[]);
    bench.succeed(again.task, &[]);
}

#[test]
fn late_report_of_an_older_stream_does_not_replace_the_session() {
    let mut bench = Bench::new();
    bench.receive(report(1, 2, &[]), 1);
    bench.starts(1);
    let task = bench.take().task;
    bench.receive(report(1, 1, &[]), 1);
    assert!(bench.grants.is_empty());
    assert_eq!(bench.superseded, [key(1)]);
    // The older session gets no task even when the newer one has ended.
    bench.send(PartitionCommand::GatewayGone { gateway: 2 });
    bench.receive(report(1, 1, &[]), 1);
    assert!(bench.grants.is_empty());
    bench.succeed(task, &[]);
}

#[test]
fn changed_credits_free_no_leases() {
    let mut bench = Bench::new();
    bench.receive(report(1, 1, &[]), 1);
    bench.starts(2);
    bench.take();
    bench.receive(report(1, 1, &[]), 2);
    bench.take();
    assert_eq!(bench.kinds(kind::STEP_LEASE_FREED), 0);
    assert_eq!(bench.superseded, []);
}

#[test]
fn changed_limits_from_a_former_epoch_free_no_leases() {
    let mut bench = Bench::new();
    bench.receive(report(1, 1, &[]), 1);
    bench.starts(1);
    let task = bench.take().task;
    bench.fail_over();
    // The same node leads again, and this update was still in its mailbox.
    bench.send(PartitionCommand::Session(SessionUpdate {
        serves: Vec::new(),
        instance: 7,
        number: 1,
        ..new_session(1, 1, 2)
    }));
    // The worker still runs the task, as its gateway reports on the next stream.
    bench.receive(report(1, 2, &[task]), 1);
    assert!(bench.grants.is_empty(), "the step does not run twice");
    assert_eq!(bench.kinds(kind::STEP_LEASE_FREED), 0);
    bench.succeed(task, &[]);
}

#[test]
fn new_worker_instance_does_not_free_leases_of_others() {
    let mut bench = Bench::with_worker(1);
    bench.starts(1);
    let task = bench.take().task;
    bench.receive(report(9, 2, &[]), 1);
    bench.receive(
        SessionReport {
            instance: 0,
            ..report(9, 3, &[])
        },
        1,
    );
    assert!(bench.grants.is_empty());
    bench.succeed(task, &[]);
}

#[test]
fn many_lost_leases_are_freed_in_slices() {
    const COUNT: usize = tidemill_types::limits::BATCH_ROWS_MAX;
    let mut bench = Bench::new();
    bench.receive(report(1, 1, &[]), COUNT as u32);
    bench.starts(COUNT);
    bench.grants.clear();
    bench.receive(report(2, 2, &[]), 0);
    assert!(bench.count(Table::Lease) > 0);
    assert_eq!(
        bench.partition.next_due().map(|due| due <= bench.now),
        Some(true)
    );
    while bench.count(Table::Lease) > 0 {
        let before = bench.count(Table::Lease);
        bench.advance(0);
        assert!(
            bench.count(Table::Lease) < before,
            "each turn makes progress"
        );
    }
    assert_eq!(bench.count(Table::Queue), COUNT);
}

#[test]
fn step_fails_when_its_worker_reconnects_without_it_ten_times() {
    let mut bench = Bench::new();
    bench.receive(report(1, 1, &[]), 1);
    let id = bench.starts(1)[0];
    for number in 2..=u64::from(tidemill_types::limits::LEASES_LOST_MAX) + 1 {
        bench.take();
        bench.receive(report(number, number, &[]), 1);
    }
    assert!(bench.grants.is_empty());
    assert_eq!(bench.state(id), ExecutionState::Failed);
}

fn key(gateway: u64) -> SessionKey {
    SessionKey {
        gateway,
        session: 1,
    }
}

/// Opens a session with this token.
fn with_token(bench: &mut Bench, session: u64, token: u64, holds: &[TaskId]) {
    bench.send(PartitionCommand::Session(SessionUpdate {
        token,
        instance: token,
        number: session,
        holds: holds.to_vec(),
        lease_ms: 3_600_000,
        ..new_session(1, session, 1)
    }));
}

/// Ends these tokens. Returns the tokens that still have leases.
fn end_tokens(bench: &mut Bench, ended: &[u64]) -> Vec<u64> {
    let (ended, limited) = (ended.to_vec(), Vec::new());
    let reply = bench.ask(PartitionCommand::EndTokens { ended, limited });
    let Ok(PartitionReply::LeaseTokens(others)) = reply else {
        panic!("{reply:?}");
    };
    others
}

#[test]
fn leases_end_when_their_account_loses_the_environment_or_the_component() {
    for (environment, component, freed) in [("", "w", 0), ("staging", "w", 1), ("", "other", 1)] {
        let mut bench = Bench::new();
        with_token(&mut bench, 1, 5, &[]);
        bench.starts(1);
        bench.take();
        let (permissions, there) = tidemill_types::Permissions::ALL.split_by_environment();
        let token = crate::command::LimitedToken {
            token: 5,
            scope: Scope {
                permissions,
                environments: Some(std::sync::Arc::new(
                    [(environment.to_owned(), there)].into(),
                )),
                ..Scope::open()
            },
            components: vec![component.to_owned()],
        };
        let (ended, limited) = (Vec::new(), vec![token]);
        bench
            .ask(PartitionCommand::EndTokens { ended, limited })
            .expect("done");
        assert_eq!(
            bench.kinds(kind::STEP_LEASE_FREED),
            freed,
            "{environment}, {component}"
        );
    }
}

#[test]
fn leases_end_with_their_token() {
    let mut bench = Bench::new();
    with_token(&mut bench, 1, 5, &[]);
    with_token(&mut bench, 2, 6, &[]);
    bench.starts(2);
    let (first, second) = (bench.take(), bench.take());
    let (stolen, honest) = if first.session.session == 1 {
        (first, second)
    } else {
        (second, first)
    };
    assert_eq!(end_tokens(&mut bench, &[]), [5, 6]);
    // A new leader still knows with which token a task was received.
    bench.fail_over();
    assert_eq!(end_tokens(&mut bench, &[5]), [6]);
    with_token(&mut bench, 3, 7, &[]);
    let again = bench.take();
    assert_eq!(again.task.step, stolen.task.step);
    assert!(again.may_have_run, "the thief may have begun it");
    assert_eq!(bench.kinds(kind::STEP_LEASE_FREED), 1);
    bench.succeed(honest.task, &[]);
    bench.succeed(again.task, &[]);
    assert!(end_tokens(&mut bench, &[]).is_empty());
}

#[test]
fn worker_with_a_new_token_keeps_its_leases_when_the_old_one_ends() {
    let mut bench = Bench::new();
    with_token(&mut bench, 1, 5, &[]);
    bench.starts(1);
    let held = bench.take().task;
    // One worker renews the lease with its new token, another one reconnects.
    let renewed = bench.ask(PartitionCommand::Renew(RenewLease {
        tenant: TenantId::DEFAULT,
        account: "".into(),
        token: 6,
        task: held,
        progress: String::new(),
    }));
    assert_eq!(renewed, Ok(PartitionReply::Renewed { held: true }));
    assert_eq!(end_tokens(&mut bench, &[5]), [6]);
    bench.send(PartitionCommand::Session(SessionUpdate {
        token: 7,
        instance: 5,
        number: 2,
        holds: vec![held],
        ..new_session(1, 2, 0)
    }));
    assert_eq!(end_tokens(&mut bench, &[6]), [7]);
    assert_eq!(bench.kinds(kind::STEP_LEASE_FREED), 0);
    bench.succeed(held, &[]);
}

#[test]
fn task_that_nobody_has_seen_goes_to_another_worker_at_once() {
    let mut bench = Bench::new();
    bench.receive(report(1, 1, &[]), 1);
    bench.starts(1);
    let lost = bench.take().task;
    // The gateway of an ended call describes the session again, without tasks.
    let gone = || {
        PartitionCommand::Session(SessionUpdate {
            gone: true,
            ..new_session(1, 1, 0)
        })
    };
    bench.send(gone());
    bench.receive(report(1, 1, &[]), 0);
    bench.send(gone());
    bench.receive(report(1, 2, &[]), 1);
    let again = bench.take();
    assert_eq!(again.task.step, lost.step);
    assert!(!again.may_have_run, "its worker has never had it");
}

#[test]
fn task_in_an_old_copy_may_have_run_although_its_worker_lacks_it() {
    for may_be_old in [false, true] {
        let mut bench = Bench::new();
        let flow = bench.arm(super::served::flow("").as_str());
        bench.node_worker(1, 1, 1, &[]);
        bench.start(flow, json!(1));
        bench.take();
        bench.config.may_be_old = may_be_old;
        bench.fail_over();
        bench.advance(1);
        // The worker returns only after the operator has removed the option.
        bench.config.may_be_old = false;
        bench.fail_over();
        bench.node_worker(1, 1, 1, &[]);
        assert_eq!(bench.take().may_have_run, may_be_old);
    }
}
