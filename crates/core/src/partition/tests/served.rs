//! Tests of `http` steps, which the workers inside the nodes run for all tenants.

use tidemill_rows::{journal::kind, table::REQUEST_SUCCEEDED};
use tidemill_types::limits::{
    PAGE_WAITS_AT_STEPS, REBOUNDS_MAX, STEP_FAN_OUT_MAX, STEP_PLACE_BYTES_MAX,
};

use super::*;

/// A flow with one `http` node. Its message continues to a worker step.
pub(super) fn flow(fields: &str) -> String {
    flow_of("shop", fields)
}

fn flow_of(connection: &str, fields: &str) -> String {
    format!(
        "name: h
graph:
  nodes:
    - {{id: a, componentId: http, function: request, credentials_id: {connection}, fields: {{path: /a{fields}}}}}
    - {{id: b, componentId: w, function: f}}
  edges: [{{source: a, target: b}}]
"
    )
}

impl Bench {
    /// Opens a session of the worker inside a node. `number` is higher after a restart of the node.
    pub(super) fn node_worker(&mut self, gateway: u64, number: u64, limit: u32, holds: &[TaskId]) {
        self.send(PartitionCommand::Session(SessionUpdate {
            tenant: TenantId::ALL,
            worker: "node-1".into(),
            serves: vec![("http".into(), "".into())],
            instance: 9,
            number,
            holds: holds.to_vec(),
            ..new_session(gateway, 1, limit)
        }));
    }

    pub(super) fn served(&mut self, task: TaskId, outcome: ServedOutcome) -> CompletionStatus {
        self.complete(task, Outcome::Served(outcome))
    }

    /// Fails a task whose worker has sent a request.
    pub(super) fn fail_after(
        &mut self,
        task: TaskId,
        request: Value,
        protection: u64,
        fatal: bool,
    ) {
        let error = ErrorRow {
            code: "HTTP_STATUS".into(),
            fatal,
            ..ErrorRow::default()
        };
        let shown = message(request);
        self.send(PartitionCommand::Complete(CompleteTask {
            tenant: TenantId::DEFAULT,
            account: "".into(),
            task,
            outcome: Outcome::Failure(error),
            request: Some(SentRequest { shown, protection }),
            session: SessionKey {
                gateway: 1,
                session: 1,
            },
            log: String::new(),
            state_revision: None,
        }));
    }
}

/// The API has asked for a pause.
fn throttled(after_ms: u64, pause_ms: u64) -> ServedOutcome {
    ServedOutcome::Throttled {
        after_ms,
        pause_ms,
        reason: "the server answered 429".into(),
    }
}

pub(super) fn page(data: &[i32], place: &str) -> ServedOutcome {
    ServedOutcome::Page {
        messages: data.iter().map(|n| output(json!(n))).collect(),
        place: Bytes::from(place.to_owned()),
        node_state: None,
    }
}

#[test]
fn http_step_is_leased_to_a_node_and_not_to_a_worker_of_its_tenant() {
    let mut bench = Bench::new();
    bench.scope.tenant = TenantId(3);
    let flow = bench.arm(&flow(""));
    let worker = |gateway: u64, serves: &str| {
        PartitionCommand::Session(SessionUpdate {
            tenant: TenantId(3),
            serves: vec![(serves.into(), "".into()), (serves.into(), "shop".into())],
            ..new_session(gateway, 1, 9)
        })
    };
    bench.send(worker(5, "http"));
    bench.start(flow, json!(1));
    assert!(bench.grants.is_empty(), "the name is reserved");
    bench.node_worker(1, 1, 9, &[]);
    let grant = bench.take();
    let served = grant.served.expect("a task for a node");
    assert_eq!((served.tenant, &*grant.connection), (TenantId(3), "shop"));
    assert_eq!(served.created_at, bench.now);
    bench.succeed(grant.task, &[json!(2)]);
    assert!(bench.grants.is_empty(), "the nodes do not run other steps");
    bench.send(worker(6, "w"));
    let grant = bench.take();
    assert_eq!((&*grant.node, grant.served), ("b", None));
}

#[test]
fn step_may_have_run_when_its_lease_was_lost() {
    let mut bench = Bench::new();
    let flow = bench.arm(&flow(""));
    bench.node_worker(1, 1, 1, &[]);
    let id = bench.start(flow, json!(1));
    let first = bench.take();
    assert!(!first.may_have_run);
    bench.advance(30_000);
    assert!(bench.take().may_have_run, "the lease has expired");
    bench.fail_over();
    // The node has restarted without the task.
    bench.node_worker(2, 2, 1, &[]);
    let third = bench.take();
    assert!(third.may_have_run);
    bench.fail(third.task, true);
    assert_eq!(bench.state(id), ExecutionState::Failed);
    bench.redrive(id, "again");
    assert!(!bench.take().may_have_run, "a person has decided to run it");
}

#[test]
fn step_may_have_run_only_if_its_node_has_restarted() {
    for (number, may_have_run) in [(1, false), (2, true)] {
        let mut bench = Bench::new();
        let flow = bench.arm(&flow(""));
        bench.node_worker(1, 1, 1, &[]);
        bench.start(flow, json!(1));
        bench.take();
        bench.fail_over();
        // With the same number, the same process reports that the task has never arrived.
        bench.node_worker(2, number, 1, &[]);
        assert_eq!(bench.take().may_have_run, may_have_run);
    }
}

#[test]
fn node_has_more_time_than_the_timeout_to_report_it() {
    let mut bench = Bench::new();
    let text = flow("").replace("fields", "timeout: 5s, fields");
    let flow = bench.arm(&text);
    bench.node_worker(1, 1, 1, &[]);
    bench.start(flow, json!(1));
    let grant = bench.take();
    let served = grant.served.expect("a task for a node");
    assert_eq!(served.timeout_ms, Some(5_000));
    // The API has answered in time, but the answers of a thousand other steps are read before this one.
    for _ in 0..20 {
        bench.advance(5_000);
        let renewal = RenewLease {
            tenant: TenantId::DEFAULT,
            account: "".into(),
            token: 0,
            task: grant.task,
            progress: String::new(),
        };
        let renewed = bench.ask(PartitionCommand::Renew(renewal));
        assert_eq!(renewed, Ok(PartitionReply::Renewed { held: true }));
    }
    bench.succeed(grant.task, &[]);
}

#[test]
fn throttled_connection_pauses_and_others_do_not() {
    let mut bench = Bench::new();
    let (shop, other) = (bench.arm(&flow("")), bench.arm(&flow_of("other", "")));
    bench.node_worker(1, 1, 20, &[]);
    let id = bench.start(shop, json!(1));
    let first = bench.take();
    bench.served(first.task, throttled(60_000, 60_000));
    let attempt = bench.steps(id)[&0].attempts[0].clone();
    assert_eq!(attempt.message, "the server answered 429");
    let waiting = bench.start(shop, json!(2));
    assert!(bench.grants.is_empty());
    assert_eq!(bench.step_states(waiting), [StepState::Pending]);
    bench.start(other, json!(3));
    let grant = bench.take();
    assert_eq!(&*grant.connection, "other");
    bench.succeed(grant.task, &[]);
    bench.advance(0);
    assert_eq!(
        bench.partition.next_due().map(|due| due > bench.now),
        Some(true),
        "the leader does not wait actively"
    );
    bench.advance(59_999);
    assert!(bench.grants.is_empty());
    bench.advance(1);
    assert_eq!(bench.grants.len(), 1, "one step tests the connection");
    let first = bench.take();
    assert_eq!(first.task.attempt, 1);
    bench.succeed(first.task, &[]);
    let second = bench.take();
    assert_eq!((second.task.attempt, second.rebounds), (2, 1));
}

#[test]
fn connections_take_turns_when_the_node_is_busy() {
    let mut bench = Bench::new();
    let flows = ["a", "b", "c"].map(|connection| bench.arm(&flow_of(connection, "")));
    bench.node_worker(1, 1, 1, &[]);
    for flow in [0, 0, 2, 1] {
        bench.start(flows[flow], json!(1));
    }
    for connection in ["a", "b", "c", "a"] {
        let grant = bench.take();
        assert_eq!(&*grant.connection, connection);
        assert!(bench.grants.is_empty(), "the node accepts only one step");
        bench.succeed(grant.task, &[]);
    }
}

#[test]
fn flows_without_a_connection_leave_room_for_each_other() {
    let mut bench = Bench::new();
    let without = |name: &str| {
        let text = flow("").replace("name: h", &format!("name: {name}"));
        text.replace("credentials_id: shop, ", "")
            .replace("path: /a", "url: 'https://api.example/'")
    };
    let flows = ["slow", "other"].map(|name| bench.arm(&without(name)));
    bench.node_worker(1, 1, 8, &[]);
    for number in 0..20 {
        bench.start(flows[0], json!(number));
    }
    assert_eq!(bench.grants.len(), 5, "places stay free for other flows");
    bench.grants.clear();
    bench.start(flows[1], json!("other"));
    assert_eq!(value(&bench.take().inputs[0].0), json!("other"));
}

#[test]
fn busy_connection_continues_when_a_step_of_another_one_ends() {
    let mut bench = Bench::new();
    let (shop, other) = (bench.arm(&flow("")), bench.arm(&flow_of("other", "")));
    bench.node_worker(1, 1, 4, &[]);
    bench.start(other, json!(1));
    let ends_first = bench.take();
    for number in 0..3 {
        bench.start(shop, json!(number));
    }
    assert_eq!(bench.grants.len(), 2, "one place stays free for others");
    bench.succeed(ends_first.task, &[]);
    assert_eq!(bench.grants.len(), 3);
}

#[test]
fn step_can_wait_longer_than_its_connection() {
    let mut bench = Bench::new();
    let shop = bench.arm(&flow(""));
    bench.node_worker(1, 1, 20, &[]);
    bench.start(shop, json!(1));
    let busy = bench.take();
    bench.served(busy.task, throttled(60_000, 1_000));
    bench.start(shop, json!(2));
    assert!(bench.grants.is_empty());
    bench.advance(1_000);
    let other = bench.take();
    assert_eq!(value(&other.inputs[0].0), json!(2));
    bench.succeed(other.task, &[]);
    bench.advance(58_999);
    assert!(bench.grants.is_empty());
    bench.advance(1);
    assert_eq!(value(&bench.take().inputs[0].0), json!(1));
}

#[test]
fn step_shows_its_last_request_until_its_execution_is_removed() {
    let mut bench = Bench::new();
    let text = flow("").replace("name: h", "name: h\nretention: 1h");
    let flow = bench.arm(&text);
    bench.node_worker(1, 1, 1, &[]);
    let id = bench.start(flow, json!("input"));
    for (attempt, fatal) in [(1, false), (2, true)] {
        let grant = bench.take();
        bench.fail_after(grant.task, json!(attempt), 0, fatal);
        bench.advance(60_000);
    }
    let step = bench.steps(id)[&0].clone();
    let key = message_key(id, step.request - 1);
    let row = bench.rows.get(&key).expect("rows").expect("a request");
    let request = Message::from_bytes(row).expect("a row");
    assert_eq!(value(&request), json!(2));
    assert_eq!(bench.count(Table::Message), 2, "the input and one request");
    assert_eq!(step.outputs, 0);
    bench.advance(60 * 60 * 1_000);
    assert_eq!(bench.count(Table::Message), 0);
}

#[test]
fn step_remembers_what_protected_its_first_request_until_a_person_knows_its_fate() {
    let mut bench = Bench::new();
    let flow = bench.arm(&flow("").replace("fields", "retry: {maxAttempts: 3}, fields"));
    bench.node_worker(1, 1, 1, &[]);
    let id = bench.start(flow, json!(1));
    // The first request may have taken effect, and the API has rejected the others.
    for (protection, expected) in [(7, 0), (0, 7), (0, 7)] {
        let grant = bench.take();
        let served = grant.served.expect("a task for a node");
        assert_eq!(served.protection, expected);
        bench.fail_after(grant.task, json!(1), protection, false);
        bench.advance(60_000);
    }
    // The attempts have only run out, so the key still protects the next one.
    bench.redrive(id, "one");
    let grant = bench.take();
    assert_eq!(grant.served.expect("a task for a node").protection, 7);
    // Nor does a final rejection, which may come before the API has looked at the key.
    bench.fail_after(grant.task, json!(1), 0, true);
    bench.redrive(id, "two");
    let grant = bench.take();
    let served = grant.served.expect("a task for a node");
    assert!(served.protection == 7 && served.unsettled_since.is_some());
    let unknown = ErrorRow {
        code: "HTTP_OUTCOME_UNKNOWN".into(),
        fatal: true,
        ..ErrorRow::default()
    };
    bench.complete(grant.task, Outcome::Failure(unknown));
    bench.redrive(id, "three");
    let grant = bench.take();
    assert_eq!(grant.served.expect("a task for a node").protection, 0);
}

#[test]
fn redriven_step_knows_whether_its_request_has_succeeded_or_when_it_was_first_sent() {
    let mut bench = Bench::new();
    let flow = bench.arm(&flow("").replace("fields", "retry: {maxAttempts: 1}, fields"));
    bench.node_worker(1, 1, 1, &[]);
    let id = bench.start(flow, json!(1));
    let first = bench.take();
    let begun = bench.now;
    assert_eq!(
        first.served.expect("a task for a node").unsettled_since,
        None
    );
    bench.advance(5_000);
    bench.fail_after(first.task, json!(1), 7, false);
    bench.advance(60_000);
    bench.redrive(id, "one");
    let second = bench.take();
    let served = second.served.expect("a task for a node");
    assert_eq!(
        (served.protection, served.unsettled_since),
        (7, Some(begun))
    );
    let answered = ErrorRow {
        code: "HTTP_ANSWER_INVALID".into(),
        fatal: true,
        ..ErrorRow::default()
    };
    bench.complete(second.task, Outcome::Failure(answered));
    for request in ["two", "three"] {
        bench.redrive(id, request);
        let again = bench.take();
        let served = again.served.expect("a task for a node");
        assert_eq!(served.protection, REQUEST_SUCCEEDED);
        assert_eq!(served.unsettled_since, Some(begun));
        let answered = ErrorRow {
            code: "HTTP_ANSWER_TOO_LARGE".into(),
            fatal: true,
            ..ErrorRow::default()
        };
        bench.complete(again.task, Outcome::Failure(answered));
    }
}

/// Whatever fails after the request: the condition of an edge, the number and the size of the messages, the next page.
#[test]
fn redriven_step_knows_that_its_request_has_succeeded_whatever_failed_after_it() {
    let success = |messages| Outcome::Success {
        messages,
        node_state: None,
    };
    let large = "x".repeat(STEP_PLACE_BYTES_MAX + 1);
    for (outcome, code) in [
        (success(vec![output(json!({"n": 3}))]), "CONDITION_FAILED"),
        (Outcome::Served(page(&[1], "next")), "CONDITION_FAILED"),
        (
            success(vec![output(json!(1)); STEP_FAN_OUT_MAX + 1]),
            "INVALID_COMPLETION",
        ),
        (Outcome::Served(page(&[], &large)), "INVALID_COMPLETION"),
    ] {
        let mut bench = Bench::new();
        let text = flow("").replace("target: b", "target: b, config: {condition: '$ > \"a\"'}");
        let flow = bench.arm(&text);
        bench.node_worker(1, 1, 1, &[]);
        let id = bench.start(flow, json!(1));
        let first = bench.take();
        let begun = bench.now;
        bench.complete(first.task, outcome);
        let error = bench.steps(id)[&0].error.clone().expect("an error");
        assert_eq!(error.code, code);
        bench.advance(5_000);
        for request in ["one", "two"] {
            bench.redrive(id, request);
            let again = bench.take();
            let served = again.served.expect("a task for a node");
            assert_eq!(served.protection, REQUEST_SUCCEEDED, "{code}");
            assert_eq!(served.unsettled_since, Some(begun));
            assert!(!again.may_have_run);
            bench.fail(again.task, true);
        }
    }
}

#[test]
fn request_is_sent_after_a_redrive_if_the_condition_has_failed_before_it() {
    let mut bench = Bench::new();
    let text = flow(", wait: false").replace("target: b", "target: b, config: {condition: n}");
    let flow = bench.arm(&text);
    bench.node_worker(1, 1, 1, &[]);
    let id = bench.start(flow, json!({"n": 3}));
    let step = &bench.steps(id)[&0];
    let code = step.error.as_ref().map(|error| error.code.as_str());
    assert_eq!((code, step.protection), (Some("CONDITION_FAILED"), 0));
    bench.redrive(id, "one");
    assert_eq!(bench.steps(id)[&0].protection, 0);
}

#[test]
fn step_that_was_not_begun_uses_up_no_attempt() {
    let mut bench = Bench::new();
    let flow = bench.arm(&flow(""));
    bench.node_worker(1, 1, 1, &[]);
    let id = bench.start(flow, json!(1));
    for _ in 0..2 * REBOUNDS_MAX {
        let grant = bench.take();
        assert!(!grant.may_have_run);
        let outcome = ServedOutcome::NotBegun { pause_ms: 100 };
        assert_eq!(
            bench.served(grant.task, outcome.clone()),
            CompletionStatus::Accepted
        );
        assert_eq!(bench.served(grant.task, outcome), CompletionStatus::Already);
        bench.advance(100);
    }
    let step = &bench.steps(id)[&0];
    assert_eq!((step.failures, step.lost, step.rebounds), (0, 0, 0));
    assert!(step.attempts.is_empty(), "{:?}", step.attempts);
    let freed = bench.kinds_of(id);
    let freed = freed.iter().filter(|k| *k == kind::STEP_LEASE_FREED);
    assert_eq!(freed.count(), 2 * REBOUNDS_MAX as usize);
}

#[test]
fn message_continues_before_a_detached_step_has_run() {
    let mut bench = Bench::with_worker(9);
    let flow = bench.arm(&flow(", wait: false"));
    let id = bench.start(flow, json!("input"));
    let next = bench.take();
    assert_eq!(
        (&*next.node, value(&next.inputs[0].0)),
        ("b", json!("input"))
    );
    bench.succeed(next.task, &[]);
    assert_eq!(
        bench.step_states(id),
        [StepState::Pending, StepState::Succeeded]
    );
    bench.fail_over();
    bench.worker(1, 9);
    bench.node_worker(2, 1, 1, &[]);
    let request = bench.take();
    bench.fail(request.task, true);
    assert_eq!(bench.state(id), ExecutionState::Failed);
    bench.redrive(id, "again");
    let request = bench.take();
    assert_eq!(&*request.node, "a");
    bench.succeed(request.task, &[json!("nobody reads this")]);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert_eq!(
        bench.steps(id).len(),
        2,
        "the message has continued only once"
    );
    assert_eq!(bench.outputs(id, 0), [json!("input")]);
}

#[test]
fn detached_step_after_a_join_sends_all_messages_on() {
    let mut bench = Bench::new();
    let text = flow(", wait: false").replace("id: a,", "id: a, join: all,");
    let flow = bench.arm(&text);
    bench.worker(1, 1);
    bench.start(flow, json!("input"));
    assert_eq!(value(&bench.take().inputs[0].0), json!(["input"]));
}

#[test]
fn all_pages_have_the_time_of_the_first() {
    let mut bench = Bench::new();
    let flow = bench.arm(&flow(""));
    bench.node_worker(1, 1, 9, &[]);
    bench.start(flow, json!(1));
    let begun = bench.now;
    for place in ["2", "3", "4"] {
        let grant = bench.take();
        assert_eq!(grant.served.expect("a task for a node").created_at, begun);
        bench.advance(100);
        bench.served(grant.task, page(&[], place));
    }
}

#[test]
fn next_page_waits_until_the_next_nodes_have_caught_up() {
    let mut bench = Bench::new();
    let flow = bench.arm(&flow(""));
    bench.node_worker(1, 1, 9, &[]);
    bench.start(flow, json!(1));
    let first = bench.take().task;
    bench.served(first, page(&[0; PAGE_WAITS_AT_STEPS as usize + 1], "2"));
    bench.send(PartitionCommand::Session(new_session(2, 1, 1)));
    for _ in 0..2 {
        assert!(bench.grants.iter().all(|grant| grant.served.is_none()));
        let item = bench.take().task;
        bench.succeed(item, &[]);
    }
    assert!(bench.grants.iter().any(|grant| grant.served.is_some()));
}

#[test]
fn steps_of_a_paused_connection_wait_until_it_is_resumed_or_the_time_is_over() {
    let mut bench = Bench::new();
    let [shop, other] = ["shop", "other"].map(|name| bench.arm(&flow_of(name, "")));
    let pause = |bench: &mut Bench, ms: Option<u64>| {
        let mut routes = AgentRoutes::default();
        let until = ms.map(|ms| {
            (
                (TenantId::DEFAULT, "shop".into()),
                bench.now.plus_millis(ms),
            )
        });
        routes.pauses.extend(until);
        bench.activation += 1;
        let (revision, routes) = (bench.activation, routes.into());
        bench.send(PartitionCommand::RouteAgents { revision, routes });
    };
    bench.node_worker(1, 1, 9, &[]);
    for is_resumed in [true, false] {
        pause(&mut bench, Some(20_000));
        bench.start(shop, json!(1));
        bench.start(other, json!(1));
        let task = bench.take().task;
        bench.succeed(task, &[]);
        bench.advance(19_000);
        assert!(bench.grants.is_empty());
        match is_resumed {
            true => pause(&mut bench, None),
            false => bench.advance(1_000),
        }
        let grant = bench.take();
        assert_eq!((&*grant.connection, grant.task.attempt), ("shop", 1));
        bench.succeed(grant.task, &[]);
    }
}
