//! Tests of finished executions that somebody deletes before their retention ends.

use tidemill_rows::{
    journal::{hashed_request_id, kind},
    table::FlowOwners,
};
use tidemill_types::{Permissions, limits::START_REQUEST_KEPT_MS};

use super::*;

impl Bench {
    fn delete(&mut self, executions: ChosenExecutions) -> Deleted {
        let scope = self.scope.clone();
        match self.ask(PartitionCommand::Delete(DeleteExecutions {
            scope,
            executions,
            request_id: "d".into(),
        })) {
            Ok(PartitionReply::Deleted(deleted)) => deleted,
            other => panic!("not deleted: {other:?}"),
        }
    }

    pub(super) fn delete_one(&mut self, id: ExecutionId) -> (u32, u32) {
        let Deleted { count, running, .. } = self.delete(ChosenExecutions::One(id));
        (count, running)
    }
}

#[test]
fn deleted_execution_leaves_only_journal_records() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    assert_eq!(bench.delete_one(id), (0, 1), "it is still running");
    let task = bench.take().task;
    bench.succeed(task, &[json!(2)]);
    let owner = std::mem::replace(
        &mut bench.scope,
        Scope {
            tenant: TenantId(9),
            ..Scope::open()
        },
    );
    assert_eq!(bench.delete_one(id), (0, 0), "others do not see it");
    bench.scope = owner;
    assert_eq!(bench.delete_one(id), (1, 0));
    assert_eq!(bench.delete_one(id), (0, 0), "it is gone");
    for table in [
        Table::Execution,
        Table::Step,
        Table::Message,
        Table::ExecutionByFlow,
        Table::Activity,
    ] {
        assert_eq!(bench.count(table), 0, "{table:?}");
    }
    // A repeated request must not run again, so its id stays for some time.
    bench.advance(START_REQUEST_KEPT_MS);
    for table in [Table::Request, Table::Timer, Table::DiskUse] {
        assert_eq!(bench.count(table), 0, "{table:?}");
    }
    let last = bench.journal().pop().expect("a record");
    assert_eq!(last.kind, kind::EXECUTION_DELETED);
    assert_eq!(last.actor, *bench.scope.actor);
    assert_eq!(last.request_id, hashed_request_id("d"));
    bench.advance(bench.config.retention_ms);
    assert_eq!(
        bench.kinds_of(id).last().map(String::as_str),
        Some(kind::EXECUTION_DELETED)
    );
}

#[test]
fn administrator_deletes_what_a_deleted_private_flow_has_left() {
    let mut bench = Bench::with_worker(1);
    let (flow, tenant) = (bench.arm(&chain(1)), TenantId::DEFAULT);
    bench.start(flow, json!(1));
    let owners = FlowOwners {
        accounts: vec!["user:eve".into()],
        is_private: true,
        revision: 2,
    };
    let (name, environment) = ("test".into(), Default::default());
    bench.send(PartitionCommand::ChangeOwners {
        flow,
        tenant,
        name,
        owners,
        environment,
    });
    let delete = |bench: &mut Bench, tenant, permissions| {
        let scope = Scope {
            tenant,
            actor: "user:ada".into(),
            permissions,
            ..Scope::open()
        };
        let executions = ChosenExecutions::OfFlow {
            flow,
            from: None,
            started_before: None,
        };
        let command = DeleteExecutions {
            scope,
            executions,
            request_id: "d".into(),
        };
        match bench.ask(PartitionCommand::Delete(command)) {
            Ok(PartitionReply::Deleted(deleted)) => Some(deleted.count),
            _ => None,
        }
    };
    assert_eq!(
        delete(&mut bench, tenant, Permissions::ALL),
        None,
        "it can be taken over"
    );
    bench.send(PartitionCommand::Forget { flow, tenant });
    let of_operator = Permissions::named("executions.control").expect("a permission");
    assert_eq!(delete(&mut bench, tenant, of_operator), None);
    assert_eq!(delete(&mut bench, TenantId(9), Permissions::ALL), None);
    assert_eq!(delete(&mut bench, tenant, Permissions::ALL), Some(1));
}

#[test]
fn manager_of_tenants_deletes_the_executions_that_a_tenant_has_left() {
    let mut bench = Bench::new();
    let tenant = TenantId(7);
    bench.scope.tenant = tenant;
    let flow = bench.arm(&chain(1));
    bench.start(flow, json!(1));
    bench.send(PartitionCommand::Forget { flow, tenant });
    bench.scope = Scope::open();
    let deleted = bench.delete(ChosenExecutions::OfFlow {
        flow,
        from: None,
        started_before: None,
    });
    assert_eq!(deleted.count, 1);
}

#[test]
fn all_finished_executions_of_a_flow_are_deleted_in_bounded_batches() {
    let mut bench = Bench::with_worker(2_000);
    let (flow, other) = (bench.arm(&chain(1)), bench.arm(&chain(1)));
    let kept = bench.start(other, json!(1));
    bench.cancel(kept, "c");
    let started: Vec<_> = (0..1_000).map(|n| bench.start(flow, json!(n))).collect();
    for id in &started[1..] {
        bench.cancel(*id, "c");
    }
    bench.advance(10);
    let before = bench.now;
    let late = bench.start(flow, json!("late"));
    bench.cancel(late, "c");
    (bench.config.batch.rows, bench.batch_rows_max) = (500, 0);
    bench.fail_over();
    let (mut from, mut count, mut running, mut batches) = (None, 0, 0, 0);
    loop {
        let deleted = bench.delete(ChosenExecutions::OfFlow {
            flow,
            from,
            started_before: Some(before),
        });
        count += deleted.count;
        running += deleted.running;
        batches += 1;
        from = deleted.next;
        if from.is_none() {
            break;
        }
    }
    assert_eq!((count, running), (999, 1));
    assert!(batches > 10, "{batches}");
    assert!(bench.batch_rows_max < 600, "{}", bench.batch_rows_max);
    assert_eq!(bench.count(Table::Execution), 3);
    let states = [kept, late, started[0]].map(|id| bench.state(id));
    let (ended, runs) = (ExecutionState::Cancelled, ExecutionState::Running);
    assert_eq!(states, [ended, ended, runs]);
}
