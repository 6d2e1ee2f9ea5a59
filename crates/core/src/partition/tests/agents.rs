//! Tests of the steps that agents run.

use std::sync::Arc;

use tidemill_types::limits::{MACHINE_LEASE_MS, MACHINE_STEPS_MAX, MACHINE_TASK_LOST_MAX};

use super::*;

mod model;

const MINUTE_MS: u64 = 60_000;
const FLOW: &str = "{name: h, graph: {nodes: [{id: a, componentId: http, function: request, connection: erp, timeout: 30s, concurrency: 5,
    fields: {method: POST, path: /a}}]}}";

/// Returns the number of a machine's stream in one of its processes.
const fn stream(process: u64, stream: u64) -> u64 {
    (process << 32) | stream
}

impl Bench {
    /// Lets the connections `erp` and `shop` use an agent with these machines. An empty name means the nodes.
    fn route(&mut self, agent: &str, machines: &[u64], fail_after_ms: Option<u64>) {
        let mut routes = AgentRoutes::default();
        if !agent.is_empty() {
            routes.add(
                TenantId::DEFAULT,
                agent,
                RoutedAgent {
                    fail_after_ms,
                    machines: machines.to_vec(),
                    connections: vec!["erp".into(), "shop".into()],
                },
            );
        }
        self.activation += 1;
        self.send(PartitionCommand::RouteAgents {
            revision: self.activation,
            routes: Arc::new(routes),
        });
    }

    /// Opens a session of a machine of `warehouse`, at the gateway with the machine's id.
    fn machine(&mut self, id: u64, number: u64, holds: &[TaskId]) {
        self.send(PartitionCommand::Session(SessionUpdate {
            holds: holds.to_vec(),
            ..session_of("warehouse", id, number)
        }));
    }

    fn cut_machine(&mut self, machine: u64) {
        self.send(PartitionCommand::GatewayGone { gateway: machine });
    }

    fn wait_minutes(&mut self, minutes: u64) {
        (0..minutes).for_each(|_| self.advance(MINUTE_MS));
    }

    fn report(&mut self, machine: u64, task: TaskId) -> PartitionReply {
        let success = Outcome::Success {
            messages: Vec::new(),
            node_state: None,
        };
        self.report_as(machine, task, success)
    }

    fn report_as(&mut self, machine: u64, task: TaskId, outcome: Outcome) -> PartitionReply {
        self.report_with(machine, task, outcome, None)
    }

    fn report_with(
        &mut self,
        machine: u64,
        task: TaskId,
        outcome: Outcome,
        request: Option<crate::command::SentRequest>,
    ) -> PartitionReply {
        let command = CompleteTask {
            tenant: TenantId::DEFAULT,
            account: format!("agent:warehouse/m{machine}").into(),
            task,
            outcome,
            request,
            session: SessionKey {
                gateway: machine,
                session: 1,
            },
            log: String::new(),
            state_revision: None,
        };
        self.ask(PartitionCommand::Complete(command))
            .expect("an answer")
    }

    fn first_code(&self, id: ExecutionId) -> Option<String> {
        self.steps(id)[&0].error.clone().map(|error| error.code)
    }
}

fn session_of(agent: &str, id: u64, number: u64) -> SessionUpdate {
    SessionUpdate {
        account: format!("agent:{agent}/m{id}").into(),
        serves: vec![("http".into(), "".into()), ("w".into(), "".into())],
        lease_ms: MACHINE_LEASE_MS,
        instance: id,
        number,
        first_number: stream(number >> 32, 1),
        token: id,
        ..new_session(id, number, 10)
    }
}

/// Returns a partition whose machine 1 of two is connected, and the flow.
fn connected(fail_after_ms: Option<u64>) -> (Bench, FlowId) {
    let mut bench = Bench::new();
    bench.route("warehouse", &[1, 2], fail_after_ms);
    bench.machine(1, stream(1, 1), &[]);
    let flow = bench.arm(FLOW);
    (bench, flow)
}

const ACCEPTED: PartitionReply = PartitionReply::Completed(CompletionStatus::Accepted);
const LOST: PartitionReply = PartitionReply::Completed(CompletionStatus::LeaseLost);

#[test]
fn steps_of_an_agent_go_only_to_its_machines_and_these_get_nothing_else() {
    let mut bench = Bench::new();
    bench.route("warehouse", &[1], None);
    let flow = bench.arm(FLOW);
    bench.start(flow, json!({}));
    let serves = vec![
        ("http".into(), "".into()),
        ("http".into(), "erp".into()),
        ("http".into(), "\rwarehouse".into()),
    ];
    for session in [
        session_of("office", 3, 1),
        SessionUpdate {
            tenant: TenantId(7),
            ..session_of("warehouse", 4, 1)
        },
        SessionUpdate {
            account: "service:agent:warehouse/m1".into(),
            serves,
            ..new_session(5, 1, 10)
        },
        SessionUpdate {
            tenant: TenantId::ALL,
            serves: vec![("http".into(), "".into())],
            ..new_session(6, 1, 10)
        },
    ] {
        bench.send(PartitionCommand::Session(session));
    }
    assert!(bench.grants.is_empty());
    bench.cut_machine(6);
    for other in [FLOW.replace("erp", "crm"), chain(1)] {
        let other = bench.arm(&other);
        bench.start(other, json!({}));
    }
    bench.machine(1, stream(1, 1), &[]);
    let grant = bench.take();
    assert_eq!((&*grant.connection, grant.session.gateway), ("erp", 1));
    assert!(bench.grants.is_empty());
    assert_eq!(bench.report(2, grant.task), LOST);
}

#[test]
fn waiting_steps_follow_their_connection_but_not_older_routes() {
    let mut bench = Bench::new();
    bench.route("office", &[3], None);
    bench.machine(1, stream(1, 1), &[]);
    let flow = bench.arm(FLOW);
    bench.start(flow, json!({}));
    assert!(bench.grants.is_empty());
    bench.route("warehouse", &[1], None);
    assert_eq!(bench.take().session.gateway, 1);
    bench.send(PartitionCommand::RouteAgents {
        revision: 1,
        routes: Arc::default(),
    });
    bench.start(flow, json!({}));
    assert_eq!(bench.take().session.gateway, 1);
}

#[test]
fn cut_of_a_day_with_a_new_leader_loses_no_result_and_leaves_no_doubt() {
    let (mut bench, flow) = connected(None);
    let (arrived, lost) = (bench.start(flow, json!(1)), bench.start(flow, json!(2)));
    let task = bench.take().task;
    bench.take();
    bench.cut_machine(1);
    bench.wait_minutes(12 * 60);
    bench.fail_over();
    bench.advance(0);
    bench.route("warehouse", &[1, 2], None);
    bench.wait_minutes(12 * 60 - 1);
    // The other machine is behind the same line, and returns first. The lease is due in between.
    bench.advance(MINUTE_MS - 1);
    bench.machine(2, stream(1, 1), &[]);
    bench.advance(2);
    assert!(bench.grants.is_empty());
    bench.machine(1, stream(1, 2), &[task]);
    assert_eq!(bench.report(1, task), ACCEPTED);
    assert_eq!(bench.state(arrived), ExecutionState::Succeeded);
    let again = bench.take();
    assert_eq!(
        (again.task.step.execution, again.may_have_run),
        (lost, false)
    );
}

#[test]
fn other_machine_gets_a_step_only_after_its_lease_and_knows_that_it_may_have_run() {
    let (mut bench, flow) = connected(None);
    bench.start(flow, json!({}));
    let first = bench.take().task;
    bench.machine(2, stream(1, 1), &[]);
    bench.cut_machine(1);
    bench.wait_minutes(14);
    assert!(bench.grants.is_empty());
    bench.wait_minutes(1);
    let again = bench.take();
    assert_eq!((again.session.gateway, again.may_have_run), (2, true));
    assert_eq!(bench.report(1, first), LOST);
}

#[test]
fn steps_of_a_former_process_or_a_removed_machine_may_have_run() {
    let (mut bench, flow) = connected(None);
    bench.start(flow, json!({}));
    bench.take();
    bench.machine(1, stream(2, 1), &[]);
    let second = bench.take();
    assert!(second.may_have_run);
    bench.route("warehouse", &[2], None);
    assert!(bench.grants.is_empty(), "the removed machine gets nothing");
    assert_eq!(bench.report(1, second.task), LOST);
    bench.machine(2, stream(1, 1), &[]);
    assert_eq!(bench.take().session.gateway, 2);
}

#[test]
fn each_step_waits_for_the_time_of_its_agent_and_says_whether_it_may_have_run() {
    let (mut bench, flow) = connected(Some(60 * MINUTE_MS));
    let delivered = bench.start(flow, json!({}));
    bench.cut_machine(1);
    let (cancelled, first) = (bench.start(flow, json!({})), bench.start(flow, json!({})));
    bench.send(PartitionCommand::Cancel(CancelExecution {
        scope: Scope::open(),
        execution: cancelled,
        reason: String::new(),
        request_id: "c".into(),
    }));
    bench.wait_minutes(30);
    let second = bench.start(flow, json!({}));
    bench.wait_minutes(29);
    assert_eq!(bench.first_code(first), None);
    bench.wait_minutes(1);
    assert_eq!(
        (bench.first_code(first).as_deref(), bench.first_code(second)),
        (Some("AGENT_ABSENT"), None)
    );
    assert_eq!(bench.state(first), ExecutionState::Failed);
    bench.wait_minutes(30);
    assert_eq!(bench.first_code(second).as_deref(), Some("AGENT_ABSENT"));
    bench.wait_minutes(45);
    assert_eq!(
        bench.first_code(delivered).as_deref(),
        Some("HTTP_OUTCOME_UNKNOWN")
    );
    assert_eq!(bench.count(Table::Queue), 0);
}

#[test]
fn step_whose_request_was_sent_does_not_fail_as_if_nothing_had_happened() {
    let (mut bench, flow) = connected(Some(5 * MINUTE_MS));
    let id = bench.start(flow, json!({}));
    let task = bench.take().task;
    let error = ErrorRow {
        code: "HTTP_TIMEOUT".into(),
        ..ErrorRow::default()
    };
    // A `PUT` needs no protection.
    let request = crate::command::SentRequest {
        shown: Message::default(),
        protection: 0,
    };
    bench.report_with(1, task, Outcome::Failure(error), Some(request));
    bench.cut_machine(1);
    bench.wait_minutes(10);
    assert_eq!(
        bench.first_code(id).as_deref(),
        Some("HTTP_OUTCOME_UNKNOWN")
    );
}

#[test]
fn steps_that_wait_for_a_busy_agent_do_not_fail_when_it_reconnects() {
    let (mut bench, flow) = connected(Some(5 * MINUTE_MS));
    let ids: Vec<_> = (0..11).map(|n| bench.start(flow, json!(n))).collect();
    assert_eq!(bench.grants.len(), 10);
    bench.wait_minutes(10);
    bench.cut_machine(1);
    bench.wait_minutes(4);
    assert_eq!(bench.first_code(ids[10]), None);
    let names = vec!["warehouse".to_owned()];
    let listed = bench.ask(PartitionCommand::ListAgents {
        tenant: TenantId::DEFAULT,
        names,
    });
    let expected = AgentPresence {
        connected: Vec::new(),
        with_code: Vec::new(),
        running: [(1, 10), (2, 0)].into(),
        waiting: 1,
    };
    assert_eq!(listed, Ok(PartitionReply::Agents(vec![expected])));
}

#[test]
fn pause_that_a_machine_has_reported_ends_when_it_is_removed() {
    let (mut bench, flow) = connected(None);
    bench.start(flow, json!({}));
    let task = bench.take().task;
    let pause = crate::command::ServedOutcome::NotBegun {
        pause_ms: 60 * MINUTE_MS,
    };
    bench.report_as(1, task, Outcome::Served(pause));
    bench.machine(2, stream(1, 1), &[]);
    assert!(bench.grants.is_empty());
    bench.route("warehouse", &[2], None);
    assert_eq!(bench.take().session.gateway, 2);
}

#[test]
fn task_that_a_flapping_line_loses_is_sent_again_many_times() {
    let (mut bench, flow) = connected(None);
    let id = bench.start(flow, json!({}));
    for number in 2..=u64::from(MACHINE_TASK_LOST_MAX) + 1 {
        assert!(!bench.take().may_have_run);
        bench.machine(1, stream(1, number), &[]);
    }
    assert_eq!(bench.first_code(id).as_deref(), Some("LEASES_LOST"));
}

#[test]
fn task_that_a_flapping_line_has_lost_survives_the_end_of_its_process() {
    let (mut bench, flow) = connected(None);
    bench.start(flow, json!({}));
    for number in 2..u64::from(MACHINE_TASK_LOST_MAX) / 2 {
        bench.take();
        bench.machine(1, stream(1, number), &[]);
    }
    bench.take();
    bench.machine(1, stream(2, 1), &[]);
    assert!(bench.take().may_have_run);
}

#[test]
fn machine_cannot_give_a_state_to_an_http_node() {
    let (mut bench, flow) = connected(None);
    bench.start(flow, json!({}));
    let task = bench.take().task;
    let success = Outcome::Success {
        messages: Vec::new(),
        node_state: Some(Bytes::from_static(b"{}")),
    };
    assert_eq!(bench.report_as(1, task, success), ACCEPTED);
    assert_eq!(bench.count(Table::NodeState), 0);
}

const CODE: &str = "{name: c, graph: {nodes: [{id: a, componentId: python, function: workflow, connection: erp, fields: {file: a.py, source: pass}}]}}";

#[test]
fn code_goes_to_machines_that_run_code_and_to_other_workers_only_without_an_agent() {
    let (mut bench, _) = connected(Some(60 * MINUTE_MS));
    let python = || vec![("python".into(), "workflow".into())];
    bench.send(PartitionCommand::Session(SessionUpdate {
        serves: python(),
        ..new_session(9, 1, 10)
    }));
    let flow = bench.arm(CODE);
    let overdue = bench.start(flow, json!({}));
    bench.wait_minutes(61);
    assert!(bench.grants.is_empty());
    assert_eq!(bench.first_code(overdue).as_deref(), Some("AGENT_ABSENT"));

    bench.start(flow, json!({}));
    bench.send(PartitionCommand::Session(SessionUpdate {
        serves: python(),
        ..session_of("warehouse", 2, stream(1, 1))
    }));
    let grant = bench.take();
    assert_eq!(grant.session.gateway, 2);
    // The other machine cannot take the step over, so the lease stays.
    bench.cut_machine(2);
    bench.start(flow, json!({}));
    bench.wait_minutes(30);
    assert_eq!(bench.report(2, grant.task), ACCEPTED);
    assert!(bench.grants.is_empty());
    bench.route("", &[], None);
    assert_eq!(bench.take().session.gateway, 9);
}

#[test]
fn code_that_has_failed_once_has_an_unknown_outcome_when_its_agent_stays_away() {
    let (mut bench, _) = connected(Some(5 * MINUTE_MS));
    bench.send(PartitionCommand::Session(SessionUpdate {
        serves: vec![("python".into(), "workflow".into())],
        ..session_of("warehouse", 2, stream(1, 1))
    }));
    let retried = "retry: {maxAttempts: 2, initialDelay: 10s}, connection:";
    let flow = bench.arm(&CODE.replace("connection:", retried));
    let id = bench.start(flow, json!({}));
    let task = bench.take().task;
    let error = ErrorRow {
        code: "PYTHON_EXCEPTION".into(),
        ..ErrorRow::default()
    };
    assert_eq!(bench.report_as(2, task, Outcome::Failure(error)), ACCEPTED);
    bench.cut_machine(2);
    bench.wait_minutes(7);
    let code = bench.first_code(id);
    assert_eq!(code.as_deref(), Some("CODE_OUTCOME_UNKNOWN"));
    bench.redrive(id, "again");
    bench.wait_minutes(7);
    assert_eq!(bench.first_code(id), code);
}

#[test]
fn slow_connection_leaves_places_of_its_agent_to_others() {
    let mut bench = Bench::new();
    bench.route("warehouse", &[1], None);
    bench.send(PartitionCommand::Session(SessionUpdate {
        limit: MACHINE_STEPS_MAX,
        ..session_of("warehouse", 1, stream(1, 1))
    }));
    let slow = FLOW.replace(" concurrency: 5,", "");
    let other = bench.arm(&slow.replace("erp", "shop"));
    let slow = bench.arm(&slow);
    for _ in 0..MACHINE_STEPS_MAX {
        bench.start(slow, json!({}));
    }
    assert_eq!(bench.grants.len(), 81);
    let first = bench.grants[0].task;
    bench.start(other, json!({}));
    assert_eq!(bench.grants.len(), 82);
    let last = bench.grants[81].task;
    for task in [last, first] {
        bench.report(1, task);
    }
    assert_eq!(bench.grants.len(), 83, "the slow connection goes on");
}

#[test]
fn step_of_a_lost_machine_does_not_stop_a_connection_that_was_busy() {
    let (mut bench, flow) = connected(None);
    bench.start(flow, json!(1));
    bench.take();
    bench.cut_machine(1);
    bench.machine(2, stream(1, 1), &[]);
    bench.start(flow, json!(2));
    let task = bench.take().task;
    let busy = crate::command::ServedOutcome::NotBegun { pause_ms: 50 };
    bench.report_as(2, task, Outcome::Served(busy));
    bench.advance(50);
    assert!(bench.grants.is_empty());
    bench.advance(5_000);
    assert_eq!(bench.take().session.gateway, 2);
}

#[test]
fn step_that_a_machine_keeps_returning_waits_longer_each_time() {
    let (mut bench, flow) = connected(None);
    let id = bench.start(flow, json!(1));
    let give_back = |bench: &mut Bench| {
        let task = bench.take().task;
        let outcome = crate::command::ServedOutcome::NotBegun { pause_ms: 0 };
        assert_eq!(bench.report_as(1, task, Outcome::Served(outcome)), ACCEPTED);
    };
    for _ in 0..100 {
        give_back(&mut bench);
    }
    for seconds in 1..=3 {
        give_back(&mut bench);
        bench.advance(seconds * 1_000 - 100);
        assert!(bench.grants.is_empty());
        bench.advance(100);
    }
    assert!(!bench.take().may_have_run);
    let step = &bench.steps(id)[&0];
    assert_eq!((step.failures, step.lost, step.rebounds), (0, 0, 0));
}
