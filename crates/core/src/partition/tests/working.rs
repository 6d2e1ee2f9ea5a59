//! Tests of leases, fencing tokens, fairness between flows, concurrency limits and the journal.

use super::*;

#[test]
fn late_completion_is_rejected_when_another_worker_has_the_step() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    let first = bench.take();
    bench.worker(2, 1);
    bench.advance(30_000);
    let second = bench.take();
    assert_eq!((second.task.attempt, second.session.session), (2, 2));
    let outcome = || Outcome::Success {
        messages: vec![output(json!("late"))],
        node_state: None,
    };
    assert_eq!(
        bench.complete(first.task, outcome()),
        CompletionStatus::LeaseLost
    );
    bench.succeed(second.task, &[json!("in time")]);
    assert_eq!(
        bench.complete(first.task, outcome()),
        CompletionStatus::LeaseLost
    );
    assert_eq!(
        bench.complete(second.task, outcome()),
        CompletionStatus::Already
    );
    assert_eq!(bench.outputs(id, 0), [json!("in time")]);
    let renew = RenewLease {
        tenant: TenantId::DEFAULT,
        account: "".into(),
        token: 0,
        task: first.task,
        progress: String::new(),
    };
    assert_eq!(
        bench.ask(PartitionCommand::Renew(renew)),
        Ok(PartitionReply::Renewed { held: false })
    );
}

#[test]
fn task_belongs_to_the_account_that_received_it() {
    let mut bench = Bench::new();
    let session = SessionKey {
        gateway: 1,
        session: 1,
    };
    bench.send(PartitionCommand::Session(SessionUpdate {
        account: "service:orders".into(),
        worker: "ada".into(),
        ..new_session(1, 1, 1)
    }));
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    let complete = |account: &str| {
        PartitionCommand::Complete(CompleteTask {
            tenant: TenantId::DEFAULT,
            account: account.into(),
            task,
            outcome: Outcome::Success {
                messages: Vec::new(),
                node_state: None,
            },
            request: None,
            session,
            log: String::new(),
            state_revision: None,
        })
    };
    let renew = |account: &str| {
        PartitionCommand::Renew(RenewLease {
            tenant: TenantId::DEFAULT,
            account: account.into(),
            token: 0,
            task,
            progress: String::new(),
        })
    };
    bench.fail_over();
    for other in ["service:crm", ""] {
        let renewed = bench.ask(renew(other));
        assert_eq!(renewed, Ok(PartitionReply::Renewed { held: false }));
        let lost = PartitionReply::Completed(CompletionStatus::LeaseLost);
        assert_eq!(bench.ask(complete(other)), Ok(lost));
    }
    let renewed = bench.ask(renew("service:orders"));
    assert_eq!(renewed, Ok(PartitionReply::Renewed { held: true }));
    let accepted = PartitionReply::Completed(CompletionStatus::Accepted);
    assert_eq!(bench.ask(complete("service:orders")), Ok(accepted));
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    // The worker has chosen the name of an account. The journal has its own too.
    let journal = bench.journal();
    let started = journal.iter().find(|record| record.kind == "step.started");
    let started = started.map(|record| (&*record.actor, &*record.detail));
    assert_eq!(started, Some(("worker:ada", "service:orders")));
}

#[test]
fn lease_gets_its_full_duration_again_after_failover() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.advance(29_000);
    bench.fail_over();
    bench.worker(2, 1);
    bench.advance(29_000);
    assert!(bench.grants.is_empty(), "no other worker gets the task");
    bench.succeed(task, &[]);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn step_fails_when_its_lease_has_expired_ten_times() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    for attempt in 1..=tidemill_types::limits::LEASES_LOST_MAX {
        assert_eq!(bench.take().task.attempt, attempt);
        bench.advance(30_000);
    }
    assert!(bench.grants.is_empty());
    assert_eq!(
        bench.steps(id)[&0].error.as_ref().map(|e| e.code.as_str()),
        Some("LEASES_LOST")
    );
    assert_eq!(bench.state(id), ExecutionState::Failed);
}

#[test]
fn worker_gets_at_most_its_credits_and_flows_take_turns() {
    let mut bench = Bench::new();
    let (busy, quiet) = (bench.arm(&chain(1)), bench.arm(&chain(1)));
    for _ in 0..5 {
        bench.start(busy, json!("busy"));
    }
    bench.start(quiet, json!("quiet"));
    bench.worker(1, 2);
    assert_eq!(bench.grants.len(), 2);
    let flows: Vec<FlowId> = bench.grants.iter().map(|g| g.flow).collect();
    assert_eq!(
        flows,
        [busy, quiet],
        "the quiet flow does not wait for the busy one"
    );
    let first = bench.take();
    bench.succeed(first.task, &[]);
    assert_eq!(
        bench.grants.len(),
        2,
        "after a completion, the worker gets the next task immediately"
    );
    assert_eq!(bench.count(Table::Queue), 3);
    assert_eq!(bench.count(Table::Lease), 2);
}

#[test]
fn leases_stay_valid_when_their_gateway_disconnects() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.send(PartitionCommand::GatewayGone { gateway: 1 });
    bench.succeed(task, &[]);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn flow_node_never_exceeds_its_concurrency() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(
        "name: c\ngraph:\n  nodes: [{id: a, componentId: w, function: f}, {id: b, componentId: w, function: f, concurrency: 2}]\n  edges: [{source: a, target: b}]\n",
    );
    let id = bench.start(flow, json!(1));
    let a = bench.take();
    bench.succeed(a.task, &[json!(1), json!(2), json!(3), json!(4), json!(5)]);
    assert_eq!(bench.grants.len(), 2);
    bench.fail_over();
    bench.worker(1, 10);
    assert_eq!(
        bench.grants.len(),
        2,
        "a new leader counts the running steps"
    );
    let mut done = 0;
    while !bench.grants.is_empty() {
        let grant = bench.take();
        bench.succeed(grant.task, &[]);
        done += 1;
        assert!(bench.grants.len() <= 2);
    }
    assert_eq!((done, bench.state(id)), (5, ExecutionState::Succeeded));
}

#[test]
fn new_leader_recovers_the_queue() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(2));
    let ids: Vec<ExecutionId> = (0..3).map(|n| bench.start(flow, json!(n))).collect();
    bench.fail_over();
    bench.worker(1, 10);
    bench.echo_all();
    assert!(
        ids.iter()
            .all(|id| bench.state(*id) == ExecutionState::Succeeded)
    );
}

#[test]
fn panic_is_recorded_in_the_journal() {
    let mut bench = Bench::new();
    for quarantine in [false, true] {
        bench.send(PartitionCommand::Restarted(Restarted {
            digest: Hash([9; 32]),
            command: "start".into(),
            reason: "index out of bounds".into(),
            quarantine,
            build: "one".into(),
            culprit: None,
        }));
    }
    let kinds: Vec<String> = bench.journal().into_iter().map(|r| r.kind).collect();
    assert_eq!(
        kinds,
        ["partition.restarted", "partition.command_quarantined"]
    );
}

#[test]
fn journal_has_no_gaps_and_a_valid_hash_chain() {
    let mut bench = Bench::with_worker(3);
    let flow = bench.arm(&chain(3));
    for n in 0..3 {
        bench.start(flow, json!(n));
    }
    bench.echo_all();
    let mut before = Hash::default();
    for (at, (_, value)) in bench
        .rows
        .iter()
        .filter(|(key, _)| key[2] == Table::Journal as u8)
        .enumerate()
    {
        let entry = JournalEntry::from_bytes(value.clone()).expect("an entry");
        assert_eq!(
            entry.hash,
            tidemill_rows::journal::chain(before, &entry.record)
        );
        let record = JournalRecord::from_bytes(entry.record).expect("a record");
        assert_eq!(record.seq, at as u64 + 1);
        before = entry.hash;
    }
}

#[test]
fn worker_cannot_complete_a_built_in_wait_step() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(
        "name: wait\ngraph:\n  nodes: [{id: a, componentId: wait, function: delay, fields: {duration: 1h}}]\n  edges: []\n",
    );
    let id = bench.start(flow, json!(1));
    let task = TaskId {
        step: StepId {
            execution: id,
            step: 0,
        },
        attempt: 1,
    };
    let forged = Outcome::Success {
        messages: vec![],
        node_state: None,
    };
    assert_eq!(bench.complete(task, forged), CompletionStatus::LeaseLost);
    assert_eq!(bench.step_states(id), [StepState::Running]);
    bench.advance(60 * 60 * 1_000);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}

#[test]
fn lease_does_not_expire_while_the_leader_is_busy() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    bench.start(flow, json!(1));
    bench.take();
    // During this time, a renewal may have waited in the leader's queue.
    bench.partition.was_busy(20_000);
    bench.advance(30_000);
    assert!(bench.grants.is_empty(), "the worker still has its task");
    bench.advance(20_000);
    assert_eq!(bench.take().task.attempt, 2);
}

#[test]
fn no_steps_begin_while_the_disk_is_full_but_executions_can_be_cancelled() {
    let mut bench = Bench::with_worker(1);
    let transform = "{name: t, graph: {nodes: [{id: a, componentId: transform, function: jsonata, \
                     fields: {expression: '1'}}]}}";
    let flows = [bench.arm(&chain(1)), bench.arm(transform)];
    bench.partition.hold_steps(HeldSteps::all());
    let started = flows.map(|flow| [bench.start(flow, json!(1)), bench.start(flow, json!(2))]);
    bench.advance(10_000);
    assert!(bench.grants.is_empty());
    for [kept, cancelled] in started {
        assert_eq!(bench.step_states(kept), [StepState::Pending]);
        assert!(bench.cancel(cancelled, &cancelled.to_string()));
        assert_eq!(bench.state(cancelled), ExecutionState::Cancelled);
    }
    bench.partition.hold_steps(HeldSteps::None);
    bench.advance(HOLD_MS);
    let task = bench.take().task;
    bench.succeed(task, &[]);
    for [kept, _] in started {
        assert_eq!(bench.state(kept), ExecutionState::Succeeded);
    }
}
