//! Tests of what lists and charts need: counts of executions, causes of failures, attempts, and workers.

use std::sync::Arc;

use tidemill_rows::{
    Key,
    table::{ActivityRow, UnsuccessfulRow, activity_key, minute_of, unsuccessful_key},
};
use tidemill_types::limits::{ACTIVITY_COUNTS_CACHED_MAX, ATTEMPT_MESSAGE_BYTES_MAX};

use super::*;

const MINUTE_MS: u64 = 60_000;

impl Bench {
    fn row<T: Stored>(&self, key: &[u8]) -> Option<T> {
        let row = self.rows.get(key).expect("rows");
        row.map(|row| T::from_bytes(row).expect("a row"))
    }

    /// Returns the counts for the flow and the minute of an execution.
    fn counts_of(&self, id: ExecutionId) -> ActivityRow {
        let ExecutionRow { tenant, flow, .. } = self.execution(id);
        let key = activity_key(tenant, minute_of(id), flow);
        self.row(&key).expect("the execution is counted")
    }

    fn unsuccessful(&self, id: ExecutionId) -> Option<UnsuccessfulRow> {
        self.row(&unsuccessful_key(self.scope.tenant, id))
    }

    pub(super) fn redrive(&mut self, id: ExecutionId, request_id: &str) {
        self.send(PartitionCommand::Redrive(RedriveExecution {
            scope: self.scope.clone(),
            execution: id,
            steps: Vec::new(),
            request_id: request_id.into(),
            expected_ended_at: None,
        }));
    }

    fn components(&mut self) -> Components {
        let scope = self.scope.clone();
        match self.ask(PartitionCommand::ListComponents {
            scope,
            environment: Default::default(),
        }) {
            Ok(PartitionReply::Components(components)) => components,
            other => panic!("not listed: {other:?}"),
        }
    }
}

#[test]
fn executions_are_counted_by_the_minute_of_their_start_and_their_present_state() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(1));
    let first = bench.start(flow, json!(1));
    let second = bench.start(flow, json!(2));
    bench.advance(MINUTE_MS);
    let later = bench.start(flow, json!(3));
    assert_eq!(
        (
            bench.counts_of(first).running,
            bench.counts_of(later).running
        ),
        (2, 1)
    );
    bench.fail_over();
    // The worker connects only now, because its leases would have expired within the minute.
    bench.worker(1, 10);
    let task = bench.take().task;
    bench.succeed(task, &[]);
    let task = bench.take().task;
    bench.fail(task, true);
    let counts = bench.counts_of(second);
    assert_eq!((counts.running, counts.succeeded, counts.failed), (0, 1, 1));
    assert_eq!(bench.counts_of(later).running, 1);
    bench.redrive(second, "r");
    let counts = bench.counts_of(second);
    assert_eq!((counts.running, counts.succeeded, counts.failed), (1, 1, 0));
}

#[test]
fn failed_execution_shows_its_cause_until_it_is_redriven() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&chain(2));
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.succeed(task, &[json!(1), json!(2)]);
    assert_eq!(bench.unsuccessful(id), None);
    for _ in 0..2 {
        let task = bench.take().task;
        bench.fail(task, true);
    }
    let row = bench.execution(id);
    assert_eq!((&*row.failed_node, &*row.error_code), ("b", "BROKEN"));
    assert_eq!(bench.unsuccessful(id), Some(UnsuccessfulRow::from(&row)));
    bench.redrive(id, "r");
    assert_eq!(bench.unsuccessful(id), None);
    assert_eq!(bench.execution(id).failed_node, "");
    bench.echo_all();
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(bench.unsuccessful(id), None);
}

#[test]
fn execution_that_times_out_names_the_node_that_was_live() {
    let mut bench = Bench::new();
    let flow = bench.arm(&format!("{}timeout: 10s\nretention: 1h\n", chain(1)));
    let id = bench.start(flow, json!(1));
    bench.advance(10_000);
    let row = bench.unsuccessful(id).expect("it has timed out");
    assert_eq!(
        (row.state, &*row.failed_node),
        (ExecutionState::TimedOut, "a")
    );
    bench.advance(2 * 60 * MINUTE_MS);
    for table in [Table::Execution, Table::Activity, Table::Unsuccessful] {
        assert_eq!(bench.count(table), 0, "{table:?} after the retention");
    }
}

#[test]
fn trigger_of_an_execution_is_stored() {
    let mut bench = Bench::new();
    let scheduled = bench.arm(&format!(
        "{}trigger: {{schedule: {{every: 1m}}}}\n",
        chain(1)
    ));
    bench.advance(MINUTE_MS);
    let is_execution = |(key, _): &(&Key, &Bytes)| key[2] == Table::Execution as u8;
    let row = bench
        .rows
        .iter()
        .find(is_execution)
        .map(|(_, row)| row.clone());
    let row = row.expect("the schedule has started an execution");
    let row = ExecutionRow::from_bytes(row).expect("a row");
    assert_eq!(
        (row.flow, row.trigger),
        (scheduled, ExecutionTrigger::Schedule)
    );
    let flow = bench.arm(&chain(1));
    let id = bench.start(flow, json!(1));
    assert_eq!(bench.execution(id).trigger, ExecutionTrigger::Request);
}

#[test]
fn step_remembers_its_last_attempts_without_success() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(
        "name: r\ngraph:\n  nodes: [{id: a, componentId: w, function: f, retry: {maxAttempts: 30, initialDelay: 1s, maxDelay: 1s, jitter: 0}}]\n  edges: []\n",
    );
    let id = bench.start(flow, json!(1));
    let task = bench.take().task;
    bench.complete(task, Outcome::Rebound { after_ms: 1_000 });
    bench.advance(1_000);
    let task = bench.take().task;
    let error = ErrorRow {
        code: "LONG".into(),
        message: "x".repeat(2 * ATTEMPT_MESSAGE_BYTES_MAX),
        ..ErrorRow::default()
    };
    bench.complete(task, Outcome::Failure(error));
    let codes = |bench: &Bench| -> Vec<(u32, String)> {
        let attempts = bench.steps(id)[&0].attempts.clone().into_iter();
        attempts
            .map(|attempt| (attempt.number, attempt.code))
            .collect()
    };
    assert_eq!(codes(&bench), [(1, "REBOUND".into()), (2, "LONG".into())]);
    let attempt = bench.steps(id)[&0].attempts[1].clone();
    assert_eq!(
        (&*attempt.worker, attempt.message.len()),
        ("w1", ATTEMPT_MESSAGE_BYTES_MAX)
    );
    for _ in 3..=25 {
        bench.advance(1_000);
        let task = bench.take().task;
        bench.fail(task, false);
    }
    let last = codes(&bench);
    assert_eq!((last.len(), last[0].0, last[19].0), (20, 6, 25));
}

#[test]
fn step_has_the_revision_that_has_changed_it() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&chain(2));
    let id = bench.start(flow, json!(1));
    let known = bench.execution(id).revision;
    assert!(bench.steps(id)[&0].revision <= known);
    let task = bench.take().task;
    bench.succeed(task, &[json!(1)]);
    let known = bench.execution(id).revision;
    let task = bench.take().task;
    bench.succeed(task, &[]);
    let steps = bench.steps(id);
    assert!(steps[&0].revision <= known && steps[&1].revision > known);
    assert!(steps[&1].revision <= bench.execution(id).revision);
}

#[test]
fn components_show_workers_with_their_tasks_and_functions_without_workers() {
    let mut bench = Bench::with_worker(1);
    let flow = bench.arm(&chain(1));
    bench.start(flow, json!(1));
    bench.start(flow, json!(2));
    let unserved = bench
        .arm("name: u\ngraph:\n  nodes: [{id: a, componentId: x, function: g}]\n  edges: []\n");
    bench.start(unserved, json!(1));
    let Components { functions, workers } = bench.components();
    let served = |workers, pending| ServedFunction { workers, pending };
    let name = |component: &str, function: &str| -> (Arc<str>, Arc<str>) {
        (component.into(), function.into())
    };
    assert_eq!(
        functions,
        [
            (name("w", ""), served(1, 0)),
            (name("w", "f"), served(0, 1)),
            (name("x", "g"), served(0, 1)),
        ]
    );
    assert_eq!((workers.len(), &*workers[0].name), (1, "w1"));
    assert_eq!(workers[0].serves, [name("w", "")]);
    bench.scope.tenant = TenantId(7);
    assert_eq!(bench.components(), Components::default());
}

#[test]
fn http_steps_of_all_connections_wait_for_the_same_function() {
    let mut bench = Bench::new();
    for connection in ["shop", "crm"] {
        let flow = bench.arm(&format!(
            "name: h\ngraph:\n  nodes: [{{id: a, componentId: http, function: request, credentials_id: {connection}, fields: {{path: /a}}}}]\n  edges: []\n"
        ));
        bench.start(flow, json!(1));
    }
    let name: (Arc<str>, Arc<str>) = ("http".into(), "request".into());
    let waiting = ServedFunction {
        workers: 0,
        pending: 2,
    };
    assert_eq!(bench.components().functions, [(name, waiting)]);
}

#[test]
fn component_of_a_private_flow_is_not_listed_for_others() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(1));
    bench.start(flow, json!(1));
    bench.send(PartitionCommand::ChangeOwners {
        flow,
        tenant: TenantId::DEFAULT,
        name: "test".into(),
        owners: tidemill_rows::table::FlowOwners {
            accounts: vec!["user:ada".into()],
            is_private: true,
            revision: 2,
        },
        environment: Default::default(),
    });
    for (actor, count) in [("user:ada", 1), ("user:bob", 0)] {
        bench.scope.actor = actor.into();
        assert_eq!(bench.components().functions.len(), count, "{actor}");
    }
}

#[test]
fn number_of_counts_in_memory_is_limited() {
    let mut bench = Bench::new();
    let flow = bench.arm(&chain(1));
    let first = bench.start(flow, json!(1));
    for _ in 0..=ACTIVITY_COUNTS_CACHED_MAX {
        bench.now = bench.now.plus_millis(MINUTE_MS);
        bench.start(flow, json!(1));
    }
    assert_eq!(
        bench.partition.activity.cached(),
        ACTIVITY_COUNTS_CACHED_MAX
    );
    assert!(bench.cancel(first, "r"), "its count is read from its row");
    let counts = bench.counts_of(first);
    assert_eq!((counts.running, counts.cancelled), (0, 1));
}
