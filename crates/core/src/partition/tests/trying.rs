//! Tests of trials, which run a draft.

use tidemill_rows::table::{
    FIRST_TRIAL_VERSION, FlowOwners, NodeStateRow, node_state_key, plan_version_key,
};

use super::*;

impl Bench {
    /// Makes the partition know a flow that was never armed.
    fn introduce(&mut self) -> FlowId {
        self.entropy += 1;
        let flow = FlowId::new(self.now.as_millis(), HOME, self.entropy);
        self.send(PartitionCommand::ChangeOwners {
            flow,
            tenant: self.scope.tenant,
            name: "draft".into(),
            owners: FlowOwners::default(),
            environment: Default::default(),
        });
        flow
    }

    pub(super) fn try_flow(
        &mut self,
        flow: FlowId,
        document: &str,
        node: &str,
        request_id: &str,
    ) -> Result<PartitionReply, Rejection> {
        self.try_new(flow, "", document, node, request_id)
    }

    /// Tries a flow that the catalog may not have yet.
    fn try_new(
        &mut self,
        flow: FlowId,
        new_flow: &str,
        document: &str,
        node: &str,
        request_id: &str,
    ) -> Result<PartitionReply, Rejection> {
        let documents = tidemill_flow::parse(document).expect("a valid document");
        let PartitionCommand::Start(start) = self.start_command(flow, json!(1), request_id) else {
            unreachable!("it starts")
        };
        self.ask(PartitionCommand::StartTrial(StartTrial {
            start,
            document: Bytes::from(tidemill_flow::canonical_json(&documents[0])),
            node: node.into(),
            new_flow: new_flow.into(),
            new_environment: Default::default(),
        }))
    }
}

fn started(reply: Result<PartitionReply, Rejection>) -> (ExecutionId, bool) {
    match reply {
        Ok(PartitionReply::Started { execution, created }) => (execution, created),
        other => panic!("not started: {other:?}"),
    }
}

#[test]
fn trial_runs_the_draft_of_a_flow_that_is_not_active() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.introduce();
    let (id, created) = started(bench.try_flow(flow, &chain(2), "", "r"));
    assert!(created);
    let row = bench.execution(id);
    assert_eq!(
        (row.trigger, row.version),
        (ExecutionTrigger::Trial, FIRST_TRIAL_VERSION + 1)
    );
    // The draft has changed, but it is the same request.
    assert_eq!(
        started(bench.try_flow(flow, &chain(1), "", "r")),
        (id, false)
    );
    assert_eq!(
        bench.try_flow(flow, &chain(1), "a", "r"),
        Err(Rejection::RequestIdReused("r".into()))
    );
    bench.fail_over();
    bench.worker(1, 10);
    bench.echo_all();
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(bench.steps(id).len(), 2);
    let start = bench.start_command(flow, json!(1), "s");
    assert_eq!(bench.ask(start), Err(Rejection::FlowNotActive(flow)));
}

#[test]
fn trial_does_not_change_the_active_version_or_the_node_state() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.arm(&chain(1));
    let complete = |bench: &mut Bench, state: &'static str| {
        let task = bench.take().task;
        let outcome = Outcome::Success {
            messages: Vec::new(),
            node_state: Some(Bytes::from_static(state.as_bytes())),
        };
        assert_eq!(bench.complete(task, outcome), CompletionStatus::Accepted);
    };
    bench.start(flow, json!(1));
    complete(&mut bench, "1");
    started(bench.try_flow(flow, &chain(2), "", "t"));
    assert_eq!(bench.grants[0].node_state, "1", "a trial reads the state");
    complete(&mut bench, "2");
    let row = bench.rows.get(&node_state_key(flow, "a")).expect("rows");
    let row = NodeStateRow::from_bytes(row.expect("a state")).expect("a row");
    assert_eq!(row.state, "1");
    let id = bench.start(flow, json!(1));
    assert_eq!(bench.execution(id).version, 1);
    // The flow starts again. Later trials must not use the numbers of earlier ones.
    bench.arm_again(flow, &chain(1));
    let (second, _) = started(bench.try_flow(flow, &chain(1), "", "u"));
    assert_eq!(bench.execution(second).version, FIRST_TRIAL_VERSION + 2);
}

#[test]
fn draft_is_removed_with_its_trial() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.introduce();
    let document = format!("{}retention: 1h\n", chain(1));
    let (id, _) = started(bench.try_flow(flow, &document, "", "r"));
    let key = plan_version_key(flow, bench.execution(id).version);
    bench.echo_all();
    assert!(bench.rows.get(&key).expect("rows").is_some());
    bench.advance(2 * 60 * 60 * 1_000);
    assert_eq!(bench.count(Table::Execution), 0);
    assert_eq!(bench.rows.get(&key), Ok(None));
}

#[test]
fn unknown_flow_cannot_be_tried() {
    let mut bench = Bench::new();
    let flow = FlowId::new(1, HOME, 99);
    let unknown = Err(Rejection::FlowNotFound(flow.to_string()));
    assert_eq!(bench.try_flow(flow, &chain(1), "", "r"), unknown);
    assert_eq!(bench.count(Table::PlanVersion), 0);
}

#[test]
fn flow_that_is_never_created_goes_with_its_last_trial() {
    let mut bench = Bench::with_worker(10);
    let flow = FlowId::new(1, HOME, 99);
    let document = format!("{}retention: 1h\n", chain(1));
    let (id, _) = started(bench.try_new(flow, "signup", &document, "", "r"));
    bench.echo_all();
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    // Other trials of the same push.
    started(bench.try_new(flow, "signup", &document, "", "s"));
    bench.echo_all();
    let start = bench.start_command(flow, json!(1), "t");
    assert_eq!(bench.ask(start), Err(Rejection::FlowNotActive(flow)));
    for _ in 0..4 {
        bench.advance(2 * 60 * 60 * 1_000);
    }
    assert_eq!(bench.count(Table::Execution), 0);
    assert_eq!(bench.count(Table::ArmedFlow), 0);
}

#[test]
fn failed_push_does_not_lock_out_other_owners() {
    let mut bench = Bench::with_worker(10);
    let flow = FlowId::new(1, HOME, 99);
    for actor in ["user:bob", "user:ada"] {
        bench.scope.actor = actor.into();
        started(bench.try_new(flow, "signup", &chain(1), "", actor));
    }
    bench.scope.tenant = TenantId(3);
    let foreign = bench.try_new(flow, "signup", &chain(1), "", "r");
    assert_eq!(foreign, Err(Rejection::FlowNotFound(flow.to_string())));
}

#[test]
fn pushed_flow_gets_the_owners_of_the_catalog_when_it_starts() {
    let mut bench = Bench::with_worker(10);
    let flow = FlowId::new(1, HOME, 99);
    bench.scope.actor = "user:ada".into();
    started(bench.try_new(flow, "signup", &chain(1), "", "check"));
    bench.arm_again(flow, &chain(1));
    bench.scope.actor = "user:bob".into();
    let start = bench.start_command(flow, json!(1), "of a colleague");
    started(bench.ask(start));
}

#[test]
fn flow_that_was_tried_before_it_was_created_stays() {
    for is_started in [true, false] {
        let mut bench = Bench::with_worker(10);
        let flow = FlowId::new(1, HOME, 99);
        let document = format!("{}retention: 1h\n", chain(1));
        started(bench.try_new(flow, "signup", &document, "", "r"));
        bench.echo_all();
        if is_started {
            bench.arm_again(flow, &document);
        } else {
            bench.send(PartitionCommand::ChangeOwners {
                flow,
                tenant: bench.scope.tenant,
                name: "signup".into(),
                owners: FlowOwners::default(),
                environment: Default::default(),
            });
        }
        for _ in 0..4 {
            bench.advance(2 * 60 * 60 * 1_000);
        }
        assert_eq!(bench.count(Table::ArmedFlow), 1, "{is_started}");
        started(bench.try_flow(flow, &document, "", "s"));
    }
}

#[test]
fn failures_of_trials_are_not_counted() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.introduce();
    let (id, _) = started(bench.try_flow(flow, &chain(1), "", "r"));
    let task = bench.take().task;
    bench.fail(task, true);
    assert_eq!(bench.state(id), ExecutionState::Failed);
    assert!(bench.failures.is_empty(), "{:?}", bench.failures);
}

#[test]
fn trial_succeeds_although_the_node_state_has_changed() {
    let mut bench = Bench::with_worker(10);
    let flow = bench.introduce();
    let (id, _) = started(bench.try_flow(flow, &chain(1), "", "r"));
    let task = bench.take().task;
    let outcome = Outcome::Success {
        messages: Vec::new(),
        node_state: Some(Bytes::from_static(b"1")),
    };
    let outdated = Some(Hash([7; 32]));
    let status = bench.complete_with(task, outcome, "", outdated);
    assert_eq!(status, CompletionStatus::Accepted);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
}
