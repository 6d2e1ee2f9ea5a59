//! Tests of deployments in other environments than `default`: their workers, connections, schedules and callers.

use std::sync::Arc;

use tidemill_rows::table::{FlowOwners, schedule_key};
use tidemill_types::Permissions;

use super::*;

impl Bench {
    pub(super) fn arm_in(
        &mut self,
        environment: &str,
        document: &str,
        without_workers: bool,
    ) -> Result<FlowId, Rejection> {
        self.entropy += 1;
        let flow = FlowId::new(self.now.as_millis(), HOME, self.entropy);
        let documents = tidemill_flow::parse(document).expect("a valid document");
        self.ask(PartitionCommand::Arm(ArmFlow {
            tenant: self.scope.tenant,
            flow,
            name: "test".into(),
            version: 1,
            document: tidemill_flow::canonical_json(&documents[0]).into(),
            content_hash: Hash([1; 32]),
            activation: 1,
            without_workers,
            owners: FlowOwners::default(),
            started_by: Arc::default(),
            co_starters: Vec::new(),
            environment: environment.into(),
        }))?;
        Ok(flow)
    }

    pub(super) fn worker_in(
        &mut self,
        environment: &str,
        session: u64,
        (component, function): (&str, &str),
        limit: u32,
    ) {
        self.send(PartitionCommand::Session(SessionUpdate {
            environment: environment.into(),
            serves: vec![(component.into(), function.into())],
            ..new_session(1, session, limit)
        }));
    }

    /// Returns the environments of the tasks that have been sent, each with the session that has received it.
    fn sent(&self) -> Vec<(&str, u64)> {
        let mut sent: Vec<_> = self
            .grants
            .iter()
            .map(|grant| (&*grant.environment, grant.session.session))
            .collect();
        sent.sort_unstable();
        sent
    }
}

#[test]
fn workers_get_only_the_steps_of_their_environment() {
    for function in ["", "f"] {
        let mut bench = Bench::new();
        bench.worker_in("", 1, ("w", function), 9);
        let not_served = bench.arm_in("staging", &chain(1), false);
        assert_eq!(
            not_served,
            Err(Rejection::NotServed(vec!["w/f@staging".into()]))
        );
        for environment in ["", "staging", "test"] {
            let flow = bench.arm_in(environment, &chain(1), true).expect("armed");
            bench.start(flow, json!(1));
        }
        assert_eq!(bench.sent(), [("", 1)]);
        // A new leader knows the environments from the rows of the queue.
        bench.fail_over();
        bench.worker_in("", 1, ("w", function), 9);
        bench.worker_in("staging", 2, ("w", function), 9);
        assert_eq!(bench.sent(), [("", 1), ("staging", 2)]);
        bench.worker_in("*", 3, ("w", function), 9);
        assert_eq!(bench.sent(), [("", 1), ("staging", 2), ("test", 3)]);
        assert!(bench.arm_in("other", &chain(1), false).is_ok());
    }
}

#[test]
fn place_for_python_code_goes_to_the_environment_that_waits() {
    let code = "{name: code, graph: {nodes: [{id: a, componentId: python, function: workflow, fields: {file: a.py, source: x}}]}}";
    let mut bench = Bench::new();
    bench.worker_in("*", 1, ("python", "workflow"), 8);
    let [production, staging] =
        ["", "staging"].map(|name| bench.arm_in(name, code, false).expect("armed"));
    for flow in [production, staging] {
        (0..6).for_each(|number| _ = bench.start(flow, json!(number)));
    }
    let of_staging = |bench: &Bench| {
        bench
            .grants
            .iter()
            .filter(|grant| grant.flow == staging)
            .count()
    };
    assert!(
        of_staging(&bench) < 6,
        "it has reached its share of the free places"
    );
    for _ in 0..6 {
        let task = bench.take().task;
        let error = ErrorRow {
            fatal: true,
            ..ErrorRow::default()
        };
        bench.complete(task, Outcome::Failure(error));
    }
    assert_eq!(of_staging(&bench), 6);
}

#[test]
fn steps_use_the_connections_of_their_environment() {
    let document = "{name: h, multiRoot: true, graph: {nodes: [\
        {id: a, componentId: http, function: request, connection: crm, fields: {path: /a}}, \
        {id: b, componentId: w, function: f, connection: erp}]}}";
    let mut bench = Bench::new();
    bench.worker_in("staging", 1, ("w", ""), 9);
    bench.send(PartitionCommand::Session(SessionUpdate {
        tenant: TenantId::ALL,
        serves: vec![("http".into(), "".into())],
        ..new_session(1, 2, 9)
    }));
    let flow = bench.arm_in("staging", document, false).expect("armed");
    bench.start(flow, json!(1));
    bench
        .try_flow(flow, document, "", "trial")
        .expect("started");
    let mut names: Vec<&str> = bench
        .grants
        .iter()
        .map(|grant| &*grant.connection)
        .collect();
    names.sort_unstable();
    assert_eq!(
        names,
        ["crm@staging", "crm@staging", "erp@staging", "erp@staging"]
    );
}

#[test]
fn trial_after_a_refused_first_start_has_the_environment_and_the_owners() {
    let mut bench = Bench::with_worker(9);
    let flow = FlowId::new(1, HOME, 1);
    bench.send(PartitionCommand::Disarm(DisarmFlow {
        flow,
        tenant: TenantId::DEFAULT,
        activation: 1,
        cancel_running: false,
        name: "secret@staging".into(),
        owners: FlowOwners {
            accounts: vec!["user:ada".into()],
            is_private: true,
            revision: 1,
        },
        environment: "staging".into(),
    }));
    bench.scope.actor = "user:ada".into();
    let Ok(PartitionReply::Started { execution, .. }) =
        bench.try_flow(flow, &chain(1), "", "trial")
    else {
        panic!("the owner can try the flow");
    };
    assert_eq!(bench.sent(), [], "the worker of default gets nothing");
    let cancel = PartitionCommand::Cancel(CancelExecution {
        scope: Scope {
            actor: "user:bob".into(),
            ..Scope::open()
        },
        execution,
        reason: String::new(),
        request_id: "cancel".into(),
    });
    assert_eq!(
        bench.ask(cancel),
        Err(Rejection::ExecutionNotFound(execution))
    );
}

#[test]
fn schedule_fires_only_in_the_environments_that_it_names() {
    let document = format!(
        "{}trigger: {{schedule: {{every: 1m, environments: [default, test]}}}}",
        chain(1)
    );
    let mut bench = Bench::new();
    bench.worker_in("*", 1, ("w", ""), 9);
    let [_, staging, _] =
        ["", "staging", "test"].map(|name| bench.arm_in(name, &document, false).expect("armed"));
    assert_eq!(bench.rows.get(&schedule_key(staging)), Ok(None));
    bench.advance(60_000);
    assert_eq!(bench.sent(), [("", 1), ("test", 1)]);
}

#[test]
fn caller_needs_the_permission_in_the_environment_of_the_flow() {
    let mut bench = Bench::new();
    let [production, staging] =
        ["", "staging"].map(|name| bench.arm_in(name, &chain(1), true).expect("armed"));
    let start = Permissions::named("executions.start").expect("a permission");
    bench.scope = Scope {
        permissions: Permissions::default(),
        environments: Some(Arc::new([("staging".to_owned(), start)].into())),
        needed: start,
        ..Scope::open()
    };
    bench.start(staging, json!(1));
    let command = bench.start_command(production, json!(1), "other");
    let error = bench.ask(command).expect_err("not there").to_string();
    assert_eq!(
        error,
        "client does not have the permission executions.start in the environment default"
    );
}

#[test]
fn forecast_knows_the_tier_and_the_executions_that_take_long_to_read() {
    use crate::partition::Subject;

    let mut bench = Bench::new();
    bench.partition.config.steps_kept_max = STEPS_KEPT_MAX;
    let production = bench.arm(&chain(2));
    let staging = bench.arm_in("staging", &chain(2), true).expect("it starts");
    let (small, large) = (
        bench.start(production, json!(1)),
        bench.start(staging, json!(1)),
    );
    bench.worker_in("staging", 1, ("w", ""), 1);
    let task = bench.take().task;
    bench.succeed(task, &vec![json!(1); 2_001]);
    let forecasts = |bench: &Bench| {
        let flows = [production, staging].map(Subject::Flow);
        let subjects = flows
            .into_iter()
            .chain([small, large].map(Subject::Execution));
        let found = subjects.filter_map(|subject| bench.partition.forecast(subject, &bench.rows));
        found
            .map(|one| (one.is_test, one.is_slow))
            .collect::<Vec<_>>()
    };
    let mut expected = [(false, false), (true, false), (false, false), (true, false)];
    assert_eq!(forecasts(&bench), expected);
    bench.fail_over();
    expected[3].1 = true;
    assert_eq!(forecasts(&bench), expected);
}
