//! Tests of alerts.

use tidemill_api::v1::Alert;
use tidemill_rows::table::{CallKind, ErrorRow};
use tidemill_types::limits::{ALERT_CAUSES_MAX, NOTICE_WAITS_MS_MAX, NOTICES_WAITING_MAX};

use super::*;
use crate::resource::alert_row;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

fn flow(name: &str, team: &str) -> String {
    format!(
        "{{name: {name}, labels: {{team: {team}}}, graph: {{nodes: [{{id: {name}, componentId: w, function: f}}]}}}}"
    )
}

/// A partition with the flow `orders`, and the flow `notify` for the notices.
struct Watched {
    bench: Bench,
    orders: FlowId,
    notify: Option<FlowId>,
}

impl Watched {
    fn new(alert: Alert) -> Self {
        let mut bench = Bench::with_worker(10_000);
        let [orders, notify] = ["orders", "notify"].map(|name| bench.arm(&flow(name, "sales")));
        let mut watched = Self {
            bench,
            orders,
            notify: Some(notify),
        };
        watched.set(1, Some(alert));
        watched
    }

    fn set(&mut self, revision: u64, alert: Option<Alert>) {
        let start = "notify".to_owned();
        let alerts = alert.map(|alert| {
            alert_row(
                TenantId::DEFAULT,
                ["ops", ""],
                "client",
                Some(self.bench.now),
                Alert { start, ..alert },
            )
        });
        let (alerts, console) = (alerts.into_iter().collect(), "https://c".to_owned());
        self.bench.send(PartitionCommand::SetAlerts {
            revision,
            alerts,
            console,
        });
        self.bench.advance(0);
    }

    /// Runs an execution, which fails with this code unless it is empty.
    fn run(&mut self, flow: FlowId, code: &str) -> ExecutionId {
        let id = self.bench.start(flow, json!(1));
        let task = self.bench.take().task;
        self.end(task, code);
        id
    }

    fn end(&mut self, task: TaskId, code: &str) {
        let error = ErrorRow {
            code: code.to_owned(),
            message: "secret".to_owned(),
            fatal: true,
            ..ErrorRow::default()
        };
        match code {
            "" => self.bench.succeed(task, &[]),
            _ => drop(self.bench.complete(task, Outcome::Failure(error))),
        }
    }

    fn fail_over(&mut self) {
        self.bench.mail.clear();
        self.bench.fail_over();
        self.bench.worker(1, 10_000);
    }

    /// Delivers each message twice. The catalog answers that any name belongs to `found`.
    fn deliver(&mut self, found: Option<FlowId>) {
        while !self.bench.mail.is_empty() {
            let message = self.bench.mail.remove(0);
            let message = if message.kind == CallKind::Find {
                message.found(found)
            } else {
                message
            };
            for _ in 0..2 {
                self.bench
                    .send(PartitionCommand::Call(Box::new(message.clone())));
            }
        }
    }

    /// Lets time pass, and delivers the messages. Returns the notices, whose executions fail.
    fn notices(&mut self, ms: u64) -> Vec<Value> {
        self.bench.advance(ms);
        self.deliver(self.notify);
        let grants = std::mem::take(&mut self.bench.grants);
        grants
            .iter()
            .for_each(|grant| self.end(grant.task, "NO_MAIL"));
        grants
            .iter()
            .map(|grant| value(&grant.inputs[0].0))
            .collect()
    }

    /// Returns the state, the code and the count of each notice.
    fn told(&mut self, ms: u64) -> Vec<String> {
        let brief = |notice: Value| {
            format!("{} {} {}", notice["state"], notice["code"], notice["count"]).replace('"', "")
        };
        let mut told: Vec<String> = self.notices(ms).into_iter().map(brief).collect();
        told.sort();
        told
    }
}

#[test]
fn notice_warns_before_the_command_that_repeats_an_unknown_outcome() {
    for (code, warns) in [("HTTP_OUTCOME_UNKNOWN", true), ("DOWN", false)] {
        let mut watched = Watched::new(Alert::default());
        watched.run(watched.orders, code);
        let text = watched.notices(0)[0]["text"].to_string();
        assert_eq!(text.contains("may have taken effect"), warns, "{text}");
    }
}

#[test]
fn thousand_failures_with_one_cause_make_one_notice_and_one_when_it_is_over() {
    let mut watched = Watched::new(Alert::default());
    let first = watched.run(watched.orders, "DOWN");
    for number in 1..1_000 {
        watched.run(watched.orders, "DOWN");
        // Successes between the failures do not end the matter.
        if number % 100 == 50 {
            watched.run(watched.orders, "");
        }
    }
    let notices = watched.notices(0);
    let [notice] = &notices[..] else {
        panic!("{notices:?}")
    };
    assert_eq!(notice["subject"], "orders fails at orders with DOWN");
    assert_eq!(notice["link"], format!("https://c/executions/{first}"));
    assert!(!notice.to_string().contains("secret"));
    assert_eq!(watched.told(4 * HOUR_MS), ["stillFailing DOWN 1000"]);
    assert!(
        watched.told(40 * HOUR_MS).is_empty(),
        "nothing more has failed"
    );
    watched.run(watched.orders, "DOWN");
    assert_eq!(watched.told(0), ["stillFailing DOWN 1001"]);
    watched.run(watched.orders, "");
    assert!(watched.told(4 * MINUTE_MS).is_empty());
    assert_eq!(watched.told(MINUTE_MS), ["resolved DOWN 1001"]);
    assert_eq!(
        (
            watched.bench.count(Table::Alert),
            watched.bench.count(Table::Return)
        ),
        (2, 0)
    );
}

#[test]
fn repeated_notice_has_a_command_that_works_without_the_first_execution() {
    for (code, command) in [
        ("DOWN", "redrive --failed"),
        ("HTTP_OUTCOME_UNKNOWN", "list"),
    ] {
        let mut watched = Watched::new(Alert::default());
        let orders = watched.orders;
        let first = watched.bench.start(orders, json!(1));
        let task = watched.bench.take().task;
        // The command must include the first execution, which starts before it fails.
        watched.bench.advance(1_000);
        watched.end(task, code);
        let text = watched.notices(0)[0]["text"].to_string();
        assert!(!text.contains("--since"), "{text}");

        watched.run(orders, code);
        let notice = watched.notices(4 * HOUR_MS).remove(0);
        let started = Timestamp::from_millis(first.created_ms());
        let expected = format!("tidemill execution {command} --flow {orders} --since {started}");
        let text = notice["text"].to_string();
        assert!(text.contains(&expected), "{text}");
        assert!(text.contains("may be gone"), "{text}");
        assert_eq!(
            notice["redrive"],
            format!("tidemill execution redrive {first}")
        );
    }
}

#[test]
fn new_leader_knows_the_alerts_and_sends_each_notice_once() {
    let mut watched = Watched::new(Alert::default());
    watched.fail_over();
    watched.run(watched.orders, "A");
    watched.fail_over();
    watched.run(watched.orders, "A");
    watched.run(watched.orders, "B");
    // A node that lags behind does not take the alert away.
    watched.set(0, None);
    assert_eq!(watched.told(0), ["failing A 1", "failing B 1"]);
    watched.fail_over();
    assert!(watched.told(MINUTE_MS).is_empty());
    watched.set(2, None);
    assert_eq!(watched.bench.count(Table::Alert), 1);
}

#[test]
fn alert_counts_failures_in_a_row_of_flows_with_its_labels() {
    let flows = [("team".to_owned(), "sales".to_owned())].into();
    let mut watched = Watched::new(Alert {
        flows,
        failed: 3,
        ..Alert::default()
    });
    let other = watched.bench.arm(&flow("wages", "people"));
    for code in ["A", "A", "", "A", "A"] {
        watched.run(watched.orders, code);
        watched.run(other, "A");
    }
    let cancelled = watched.bench.start(watched.orders, json!(1));
    watched.bench.take();
    watched.bench.cancel_by_hand(cancelled);
    assert!(watched.told(0).is_empty());
    watched.run(watched.orders, "A");
    assert_eq!(watched.told(0), ["failing A 3"]);
}

#[test]
fn causes_of_a_flow_are_limited() {
    let mut watched = Watched::new(Alert::default());
    for number in 0..100 {
        watched.run(watched.orders, &format!("E{number}"));
    }
    assert_eq!(watched.told(0).len(), ALERT_CAUSES_MAX + 1);
}

#[test]
fn flow_without_a_success_is_reported_until_it_has_one() {
    let mut watched = Watched::new(Alert {
        silent: "24h".into(),
        ..Alert::default()
    });
    for _ in 0..3 {
        assert!(watched.told(23 * HOUR_MS).is_empty());
        watched.run(watched.orders, "");
        watched.fail_over();
    }
    assert_eq!(watched.told(24 * HOUR_MS + MINUTE_MS), ["failing SILENT 0"]);
    assert_eq!(watched.told(4 * HOUR_MS), ["stillFailing SILENT 0"]);
    watched.run(watched.orders, "");
    assert_eq!(watched.told(0), ["resolved SILENT 0"]);
    let (flow, tenant) = (watched.orders, TenantId::DEFAULT);
    watched
        .bench
        .send(PartitionCommand::Forget { flow, tenant });
    assert!(watched.told(48 * HOUR_MS).is_empty());
    assert_eq!(watched.bench.count(Table::Alert), 2);
}

#[test]
fn change_of_an_alert_compiles_no_flows_of_other_tenants() {
    let mut bench = Bench::with_worker(10_000);
    let orders = bench.arm(&flow("orders", "sales"));
    let alert = |tenant| alert_row(tenant, ["ops", ""], "client", None, Alert::default());
    let own = vec![alert(TenantId::DEFAULT)];
    let both = vec![alert(TenantId::DEFAULT), alert(TenantId(7))];
    for (revision, alerts, is_compiled) in [(1, own, true), (2, both, false)] {
        bench.partition.plans.remove_all_of(orders);
        bench.send(PartitionCommand::SetAlerts {
            revision,
            alerts: alerts.into(),
            console: String::new(),
        });
        bench.advance(MINUTE_MS);
        assert_eq!(bench.partition.plans.get(orders, 1).is_some(), is_compiled);
    }
}

#[test]
fn notice_tells_of_a_step_that_waits_although_its_request_may_not_have_arrived() {
    for (code, told) in [
        (
            "HTTP_OUTCOME_UNKNOWN",
            &["failing REQUEST_UNCONFIRMED 1"][..],
        ),
        ("", &[]),
    ] {
        let mut watched = Watched::new(Alert::default());
        watched.bench.serve_http();
        let asks = watched.bench.arm("{name: asks, graph: {nodes: [{id: a, componentId: http, function: request, connection: c, fields: {method: POST}, waitFor: {}}]}}");
        watched.run(asks, code);
        assert_eq!(watched.told(0), told);
    }
}

#[test]
fn notice_waits_a_day_for_its_flow() {
    let mut watched = Watched::new(Alert::default());
    let notify = watched.notify.take();
    watched.run(watched.orders, "A");
    assert!(watched.told(0).is_empty());
    assert!(watched.told(NOTICE_WAITS_MS_MAX + 1).is_empty());
    watched.run(watched.orders, "B");
    assert!(watched.told(0).is_empty());
    watched.notify = notify;
    assert_eq!(watched.told(MINUTE_MS), ["failing B 1"]);
    assert!(
        watched
            .bench
            .journal()
            .iter()
            .any(|record| record.kind == "alert.dropped")
    );
}

#[test]
fn notice_finds_its_flow_after_that_was_created_again() {
    let mut watched = Watched::new(Alert::default());
    let (flow, tenant) = (watched.notify.expect("a flow"), TenantId::DEFAULT);
    watched
        .bench
        .send(PartitionCommand::Forget { flow, tenant });
    watched.run(watched.orders, "A");
    assert!(watched.told(0).is_empty());
    watched.notify = Some(watched.bench.arm(&self::flow("notify", "sales")));
    assert_eq!(watched.told(MINUTE_MS), ["failing A 1"]);
}

#[test]
fn waiting_notices_are_limited() {
    let mut watched = Watched::new(Alert {
        calm: "0s".into(),
        ..Alert::default()
    });
    for _ in 0..NOTICES_WAITING_MAX {
        for code in ["A", ""] {
            watched.run(watched.orders, code);
        }
        watched.bench.advance(0);
    }
    assert_eq!(watched.bench.count(Table::Return), NOTICES_WAITING_MAX);
    let names = ["ops@staging", "staging"];
    let of_staging = alert_row(TenantId::DEFAULT, names, "client", None, Alert::default());
    let partition = &mut watched.bench.partition;
    partition.send_notice(&of_staging, "{}".into());
    watched.bench.commit();
    assert_eq!(watched.bench.count(Table::Return), NOTICES_WAITING_MAX + 1);
    // Those for a flow that turns out to be missing leave room for others.
    watched.notify = None;
    for _ in 0..10 {
        assert!(watched.told(MINUTE_MS).is_empty());
    }
    let left = watched.bench.count(Table::Return);
    assert_eq!(left, NOTICES_WAITING_MAX / 2 + 1);
}

#[test]
fn cancellation_is_reported_only_if_it_drops_items_of_new() {
    let mut watched = Watched::new(Alert::default());
    let flow = watched.bench.arm(places::FLOW);
    let early = watched.bench.start(flow, json!(1));
    watched.bench.cancel(early, "early");
    assert!(watched.notices(0).is_empty());

    watched.bench.node_worker(2, 1, 9, &[]);
    let late = watched.bench.start(flow, json!(1));
    let rows = watched.bench.take();
    watched.bench.query(&rows, 1);
    watched.bench.take();
    watched.bench.cancel(late, "late");
    let notice = watched.notices(0).remove(0);
    assert_eq!(
        notice["subject"],
        "changed fails at rows with ITEMS_DROPPED"
    );
    assert!(notice["redrive"].is_null());
}

#[test]
fn cancellation_is_reported_if_a_called_flow_has_returned_items_of_new() {
    const CALLER: &str = "name: caller
graph:
  nodes:
    - {id: call, componentId: subflow, function: run, fields: {flow: changed}}
    - {id: store, componentId: w, function: f}
  edges: [{source: call, target: store}]
";
    for (returns_items, has_arrived) in [(true, true), (true, false), (false, true)] {
        let mut watched = Watched::new(Alert::default());
        let [source, flow] = [places::FLOW, CALLER].map(|text| watched.bench.arm(text));
        watched.bench.node_worker(2, 1, 9, &[]);
        let id = watched.bench.start(flow, json!(1));
        watched.bench.advance(0);
        watched.deliver(Some(source));
        let rows = watched.bench.take();
        watched.bench.query(&rows, 1);
        let push = watched.bench.take().task;
        let output = returns_items.then(|| json!(1));
        watched.bench.succeed(push, output.as_slice());
        if has_arrived {
            watched.deliver(None);
            watched.bench.take();
            watched.fail_over();
        }
        assert!(watched.bench.cancel(id, "cancel"));
        watched.bench.grants.clear();
        let expected = returns_items.then_some("failing ITEMS_DROPPED 1");
        assert_eq!(watched.told(0), expected.as_slice());
        assert!(watched.told(24 * HOUR_MS).is_empty(), "it counts once");
    }
}

#[test]
fn notice_names_an_unknown_outcome_behind_another_error() {
    let mut watched = Watched::new(Alert::default());
    let flow = watched.bench.arm(&chain(2));
    watched.bench.start(flow, json!(1));
    let first = watched.bench.take().task;
    watched.bench.succeed(first, &[json!(1), json!(2)]);
    for code in ["DOWN", "OUTCOME_UNKNOWN"] {
        let task = watched.bench.grants.remove(0).task;
        watched.end(task, code);
    }
    assert_eq!(watched.told(0), ["failing OUTCOME_UNKNOWN 1"]);
}

#[test]
fn notice_tells_the_catalog_when_its_alert_was_applied() {
    let mut watched = Watched::new(Alert::default());
    let applied_at = watched.bench.now;
    watched.bench.advance(1);
    watched.run(watched.orders, "DOWN");
    watched.bench.advance(0);
    assert_eq!(watched.bench.mail[0].started_at, Some(applied_at));
}

#[test]
fn notice_has_the_newest_name_of_its_flow() {
    let mut watched = Watched::new(Alert::default());
    // The message about the first change arrives late.
    for (name, revision) in [("invoices", 2), ("bills", 1)] {
        watched.bench.send(PartitionCommand::ChangeOwners {
            flow: watched.orders,
            tenant: TenantId::DEFAULT,
            name: name.into(),
            owners: tidemill_rows::table::FlowOwners {
                revision,
                ..Default::default()
            },
            environment: Default::default(),
        });
    }
    watched.run(watched.orders, "DOWN");
    assert_eq!(watched.notices(0)[0]["flow"], "invoices");
}

#[test]
fn dead_step_beside_a_long_wait_is_reported_and_can_be_redriven() {
    for (wait, told) in [("1m", &[][..]), ("7d", &["failing NO 1"])] {
        let mut watched = Watched::new(Alert::default());
        let flow = watched.bench.arm(&format!(
            "{{name: slow, multiRoot: true, graph: {{nodes: [{{id: a, componentId: w, function: f}},
              {{id: b, componentId: wait, function: delay, fields: {{duration: {wait}}}}}]}}}}"
        ));
        let id = watched.run(flow, "NO");
        assert_eq!(watched.told(0), told);
        let bench = &mut watched.bench;
        bench.redrive(id, "again");
        let task = bench.take().task;
        bench.succeed(task, &[]);
        assert_eq!(bench.state(id), ExecutionState::Running);
        bench.advance(7 * 24 * HOUR_MS);
        assert_eq!(bench.state(id), ExecutionState::Succeeded);
    }
}

#[test]
fn later_unknown_outcome_beside_a_long_wait_gets_a_notice_of_its_own() {
    let mut watched = Watched::new(Alert::default());
    let flow = watched.bench.arm(
        "{name: slow, multiRoot: true, graph: {nodes: [{id: a, componentId: w, function: f}, {id: b, componentId: w, function: f},
          {id: c, componentId: wait, function: delay, fields: {duration: 7d}}]}}",
    );
    watched.bench.start(flow, json!(1));
    let tasks = [watched.bench.take().task, watched.bench.take().task];
    for (task, code) in tasks.into_iter().zip(["NO", "OUTCOME_UNKNOWN"]) {
        watched.end(task, code);
        assert_eq!(watched.told(0), [format!("failing {code} 1")]);
    }
}

#[test]
fn notice_of_a_dead_step_does_not_wait_for_a_late_retry() {
    for (delay, order, notices) in [
        ("1h", [true, false], 1),
        ("1h", [false, true], 1),
        ("1m", [true, false], 0),
    ] {
        let mut watched = Watched::new(Alert::default());
        let node = format!(
            "componentId: w, function: f, retry: {{initialDelay: {delay}, maxDelay: {delay}}}"
        );
        let flow = format!(
            "{{name: two, multiRoot: true, graph: {{nodes: [{{id: a, {node}}}, {{id: b, {node}}}]}}}}"
        );
        let flow = watched.bench.arm(&flow);
        watched.bench.start(flow, json!(1));
        for is_fatal in order {
            let task = watched.bench.take().task;
            watched.bench.fail(task, is_fatal);
        }
        assert_eq!(watched.told(0).len(), notices, "{delay} {order:?}");
    }
}
