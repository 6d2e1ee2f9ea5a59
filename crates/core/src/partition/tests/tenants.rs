//! Tests that tenants do not notice each other in a partition.

use std::collections::BTreeSet;

use proptest::{collection::vec, prelude::*};
use tidemill_rows::{
    journal::kind,
    table::{FlowOwners, ScheduleChange},
};

use super::{scheduling::every_second, *};

fn scope(tenant: u32) -> Scope {
    Scope {
        tenant: TenantId(tenant),
        actor: format!("user:{tenant}").into(),
        ..Scope::open()
    }
}

#[test]
fn tenants_use_the_same_request_ids() {
    let mut bench = Bench::with_worker(10);
    let started = [1, 2].map(|tenant| {
        bench.scope = scope(tenant);
        let flow = bench.arm(&chain(1));
        let first = bench.start_command(flow, json!(1), "same");
        let Ok(PartitionReply::Started {
            execution,
            created: true,
        }) = bench.ask(first)
        else {
            panic!("the start of tenant {tenant} was not accepted")
        };
        let again = bench.start_command(flow, json!(1), "same");
        let created = false;
        let repeated = PartitionReply::Started { execution, created };
        assert_eq!(bench.ask(again), Ok(repeated), "tenant {tenant}");
        execution
    });
    assert_ne!(started[0], started[1]);
    for (tenant, id) in (1..).zip(started) {
        bench.scope = scope(tenant);
        assert!(bench.cancel(id, "stop"), "tenant {tenant}");
        assert!(bench.cancel(id, "stop"), "the first answer is repeated");
        assert_eq!(bench.execution(id).tenant, TenantId(tenant));
        let mut journal = bench.journal();
        journal.retain(|record| record.execution == Some(id));
        assert!(journal.iter().all(|r| r.tenant == TenantId(tenant)));
        journal.retain(|record| !record.request_id.is_empty());
        assert_eq!(journal.len(), 2, "the start and the cancellation");
        let actor = format!("user:{tenant}");
        assert!(journal.iter().all(|record| record.actor == actor));
    }
}

/// Checks that requests about this flow and this execution get the same answers as those about unknown ones, and change
/// nothing.
fn assert_unknown(bench: &mut Bench, flow: FlowId, id: ExecutionId) {
    let records = bench.journal().len();
    let unknown = (FlowId::new(1, HOME, 99), ExecutionId::new(1, HOME, 99));
    for (flow, execution) in [(flow, id), unknown] {
        let not_active = Err(Rejection::FlowNotActive(flow));
        let start = bench.start_command(flow, json!(1), "same");
        assert_eq!(bench.ask(start), not_active);
        for change in [ScheduleChange::Pause, ScheduleChange::Resume] {
            assert_eq!(bench.change(flow, change, "same"), not_active);
        }
        for dry_run in [false, true] {
            let backfill = Backfill {
                dry_run,
                ..bench.backfill_command(flow, (-10, 0), "same")
            };
            assert_eq!(bench.ask(PartitionCommand::Backfill(backfill)), not_active);
        }
        let not_found = Err(Rejection::ExecutionNotFound(execution));
        let cancel = CancelExecution {
            scope: bench.scope.clone(),
            execution,
            reason: String::new(),
            request_id: "same".into(),
        };
        assert_eq!(bench.ask(PartitionCommand::Cancel(cancel)), not_found);
        let redrive = RedriveExecution {
            scope: bench.scope.clone(),
            execution,
            steps: Vec::new(),
            request_id: "same".into(),
            expected_ended_at: None,
        };
        assert_eq!(bench.ask(PartitionCommand::Redrive(redrive)), not_found);
    }
    assert_eq!(bench.journal().len(), records, "nothing has changed");
}

#[test]
fn flow_and_execution_of_another_tenant_are_rejected_like_unknown_ones() {
    let mut bench = Bench::new();
    bench.scope = scope(1);
    let flow = bench.arm(&every_second(""));
    let id = bench.start(flow, json!(1));
    // The other tenant uses the same request id, which must not be rejected as used.
    let paused = bench.change(flow, ScheduleChange::Pause, "same");
    assert_eq!(paused, Ok(PartitionReply::Done { changed: true }));
    bench.scope = scope(2);
    assert_unknown(&mut bench, flow, id);
}

#[test]
fn private_flow_and_its_executions_are_unknown_to_others() {
    let account = |name: &str| Scope {
        actor: name.into(),
        ..Scope::open()
    };
    let mut bench = Bench::new();
    bench.scope = account("user:ada");
    let flow = bench.arm(&every_second(""));
    let id = bench.start(flow, json!(1));
    let owners = |revision, is_private| PartitionCommand::ChangeOwners {
        flow,
        tenant: TenantId::DEFAULT,
        name: "test".into(),
        owners: FlowOwners {
            accounts: vec!["user:ada".into()],
            is_private,
            revision,
        },
        environment: Default::default(),
    };
    let done = |changed| Ok(PartitionReply::Done { changed });
    assert_eq!(bench.ask(owners(2, true)), done(true));
    assert_eq!(bench.ask(owners(1, false)), done(false), "outdated");
    let start = bench.start_command(flow, json!(2), "same start");
    assert!(bench.ask(start).is_ok());
    for (change, request_id) in [
        (ScheduleChange::Pause, "same"),
        (ScheduleChange::Resume, "again"),
    ] {
        assert_eq!(bench.change(flow, change, request_id), done(true));
    }

    bench.scope = account("user:bob");
    assert_unknown(&mut bench, flow, id);
    let again = bench.start_command(flow, json!(2), "same start");
    assert_eq!(
        bench.ask(again),
        Err(Rejection::RequestIdReused("same start".into())),
        "like for any other flow"
    );
    bench.scope = account("webhook");
    bench.start(flow, json!(3));
    bench.scope = account("user:bob");
    assert_eq!(bench.ask(owners(3, false)), done(true));
    bench.start(flow, json!(4));
}

#[test]
fn worker_runs_only_steps_of_its_tenant() {
    let mut bench = Bench::new();
    let sent = [1, 2].map(|tenant| {
        bench.scope = scope(tenant);
        let flow = bench.arm(&chain(1));
        let id = bench.start(flow, json!(tenant));
        assert!(bench.grants.is_empty(), "the other worker gets no task");
        bench.worker(u64::from(tenant), 2);
        let task = bench.take().task;
        assert_eq!(task.step.execution, id);
        task
    });
    // The second tenant names the task of the first one, and one that never existed.
    let unknown = TaskId {
        attempt: 9,
        ..TaskId::default()
    };
    for task in [sent[0], unknown] {
        let renew = RenewLease {
            tenant: TenantId(2),
            account: "".into(),
            token: 0,
            task,
            progress: String::new(),
        };
        assert_eq!(
            bench.ask(PartitionCommand::Renew(renew)),
            Ok(PartitionReply::Renewed { held: false })
        );
        let outcome = Outcome::Rebound { after_ms: 0 };
        assert_eq!(bench.complete(task, outcome), CompletionStatus::LeaseLost);
    }
    for (tenant, task) in (1..).zip(sent) {
        bench.scope = scope(tenant);
        bench.succeed(task, &[]);
    }
}

#[test]
fn flow_starts_only_if_workers_of_its_tenant_serve_it() {
    let mut bench = Bench::with_worker(1);
    let documents = tidemill_flow::parse(&chain(1)).expect("valid");
    let document = Bytes::from(tidemill_flow::canonical_json(&documents[0]));
    let arm = |tenant| {
        PartitionCommand::Arm(ArmFlow {
            tenant: TenantId(tenant),
            flow: FlowId::new(1, HOME, u64::from(tenant)),
            name: "test".into(),
            version: 1,
            document: document.clone(),
            content_hash: Hash([1; 32]),
            activation: 1,
            without_workers: false,
            owners: Default::default(),
            started_by: Default::default(),
            co_starters: Vec::new(),
            environment: Default::default(),
        })
    };
    assert!(bench.ask(arm(0)).is_ok());
    assert_eq!(
        bench.ask(arm(1)),
        Err(Rejection::NotServed(vec!["w/f".into()]))
    );
}

#[test]
fn changes_of_the_engine_are_recorded_for_the_tenant_of_the_flow() {
    let mut bench = Bench::sliced(0);
    bench.scope = scope(7);
    bench.worker(1, 1);
    let flow = bench.arm(&every_second(""));
    for _ in 0..3 {
        bench.advance(1_000);
        bench.echo_all();
    }
    let backfill = bench.backfill_command(flow, (0, 2), "past");
    assert!(bench.backfilled(backfill).1);
    for _ in 0..20 {
        bench.advance(100);
        bench.echo_all();
    }
    bench.disarm_newest(flow);
    assert!(bench.forget(flow));
    // The request to arm this flow was lost, so the partition hears of it only when it stops.
    let never_armed = FlowId::new(1, HOME, 99);
    bench.disarm_newest(never_armed);
    assert!(bench.forget(never_armed));
    for _ in 0..100 {
        bench.advance(1_000);
    }
    assert_eq!(bench.count(Table::ArmedFlow), 0);
    let journal = bench.journal();
    for record in &journal {
        assert_eq!(record.tenant, TenantId(7), "{record:?}");
    }
    let kinds: BTreeSet<&str> = journal.iter().map(|record| &*record.kind).collect();
    for kind in [
        kind::FLOW_EXECUTED,
        kind::BACKFILL_DONE,
        kind::STEP_SUCCEEDED,
        kind::EXECUTION_RETIRED,
        kind::FLOW_DISARMED,
        kind::FLOW_FORGOTTEN,
    ] {
        assert!(kinds.contains(kind), "{kind} is missing");
    }
}

/// A tenant that sends random requests, with what it knows.
struct Busy {
    tenant: u32,
    flow: FlowId,
    executions: Vec<ExecutionId>,
    tasks: Vec<TaskId>,
}

impl Busy {
    /// Arms a flow, and connects a worker whose session has the number of the tenant.
    fn new(bench: &mut Bench, tenant: u32) -> Self {
        bench.scope = scope(tenant);
        bench.entropy = u64::from(tenant) << 32;
        bench.worker(u64::from(tenant), 2);
        Self {
            tenant,
            flow: bench.arm(&chain(2)),
            executions: Vec::new(),
            tasks: Vec::new(),
        }
    }

    /// Returns a random request. It may name what belongs to `other`.
    fn command(&self, bench: &mut Bench, other: &Self, number: u64) -> PartitionCommand {
        let request_id = format!("r{}", number % 40);
        let named = if number & 8 == 0 { self } else { other };
        let newest = named.executions.iter().rev();
        let execution = newest.copied().nth((number >> 8) as usize % 3);
        let task = named.tasks.last().copied();
        let scope = bench.scope.clone();
        match ((number >> 16) % 6, execution, task) {
            (0, Some(execution), _) => PartitionCommand::Cancel(CancelExecution {
                scope,
                execution,
                reason: String::new(),
                request_id,
            }),
            (1, Some(execution), _) => PartitionCommand::Redrive(RedriveExecution {
                scope,
                execution,
                steps: Vec::new(),
                request_id,
                expected_ended_at: None,
            }),
            (at @ 2..=4, _, Some(task)) => PartitionCommand::Complete(CompleteTask {
                tenant: scope.tenant,
                account: "".into(),
                task,
                outcome: if at == 2 {
                    Outcome::Failure(ErrorRow::default())
                } else {
                    Outcome::Success {
                        messages: vec![output(json!(number % 3))],
                        node_state: None,
                    }
                },
                request: None,
                session: SessionKey {
                    gateway: 1,
                    session: self.tenant.into(),
                },
                log: String::new(),
                state_revision: None,
            }),
            _ => bench.start_command(self.flow, json!(number % 3), &request_id),
        }
    }
}

/// Returns the answers and the tasks that tenant 1 gets when this number of tenants send random requests.
fn heard(rounds: &[[u64; 2]], tenants: u32) -> Vec<String> {
    let mut bench = Bench::new();
    let tenants = 1..=tenants;
    let mut all: Vec<Busy> = tenants
        .map(|tenant| Busy::new(&mut bench, tenant))
        .collect();
    let mut heard = Vec::new();
    for (round, numbers) in (10..).zip(rounds) {
        // The first tenant comes last, so that the other one can get in its way.
        for at in (0..all.len()).rev() {
            bench.scope = scope(all[at].tenant);
            // The ids of a tenant must not depend on the requests of the other one.
            bench.entropy = (u64::from(all[at].tenant) << 32) + round;
            let command = all[at].command(&mut bench, &all[0], numbers[at]);
            let answer = bench.ask(command);
            if let Ok(PartitionReply::Started { execution, .. }) = &answer {
                all[at].executions.push(*execution);
            }
            if at == 0 {
                heard.push(format!("{answer:?}"));
            }
        }
        bench.advance(700);
        for grant in std::mem::take(&mut bench.grants) {
            let receiver = grant.session.session as usize - 1;
            all[receiver].tasks.push(grant.task);
            if receiver == 0 {
                heard.push(format!("{} {:?}", grant.task, grant.inputs));
            }
        }
    }
    heard
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    #[test]
    fn tenant_gets_the_same_answers_whether_another_one_is_busy_or_not(
        rounds in vec(any::<[u64; 2]>(), 1..60)
    ) {
        prop_assert_eq!(heard(&rounds, 1), heard(&rounds, 2));
    }
}
