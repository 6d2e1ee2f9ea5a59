//! Tests of the places for Python code and OIH components, which flows share.

use super::*;

const PLACES: u32 = 8;
/// Three quarters of the places.
const PLACES_OF_ONE: usize = 6;

impl Bench {
    fn with_python(places: u32) -> Self {
        let mut bench = Self::new();
        bench.python(places);
        bench
    }

    /// Sets the number of places of the worker for Python code.
    fn python(&mut self, places: u32) {
        self.send(PartitionCommand::Session(SessionUpdate {
            serves: vec![("python".into(), "workflow".into())],
            ..new_session(1, 1, places)
        }));
    }

    fn code(&mut self) -> FlowId {
        self.arm(
            "{name: code, graph: {nodes: [{id: a, componentId: python, function: workflow, \
             fields: {file: a.py, source: x}}]}}",
        )
    }

    fn start_many(&mut self, flow: FlowId, count: usize) {
        for number in 0..count {
            self.start(flow, json!(number));
        }
    }

    /// Returns the flows of the running tasks.
    fn running(&self) -> Vec<FlowId> {
        self.grants.iter().map(|grant| grant.flow).collect()
    }
}

#[test]
fn flow_with_many_slow_runs_leaves_places_for_others() {
    let mut bench = Bench::with_python(PLACES);
    let (slow, second, third) = (bench.code(), bench.code(), bench.code());
    bench.start_many(slow, 80);
    assert_eq!(bench.running(), [slow; PLACES_OF_ONE]);
    bench.start_many(second, 1);
    bench.start_many(third, 1);
    assert_eq!(bench.running()[PLACES_OF_ONE..], [second, third]);

    // The place of another flow stays free for the next one.
    let other = bench.grants.pop().expect("a task").task;
    bench.succeed(other, &[]);
    assert_eq!(bench.grants.len(), PLACES_OF_ONE + 1);
    bench.start_many(third, 1);
    assert_eq!(bench.running().last(), Some(&third));
    // While others run too, the share is smaller. Then its next run begins whenever one has ended.
    let own = [bench.take().task, bench.take().task, bench.take().task];
    for task in own {
        bench.succeed(task, &[]);
    }
    assert_eq!(bench.running().last(), Some(&slow));
}

/// Returns the session of a worker for the components `crm` and `shop`.
fn for_components(session: u64, places: u32, shares_credits: bool) -> PartitionCommand {
    PartitionCommand::Session(SessionUpdate {
        serves: vec![("crm".into(), "".into()), ("shop".into(), "".into())],
        shares_credits,
        ..new_session(1, session, places)
    })
}

fn step_of(component: &str) -> String {
    format!(
        "{{name: sync, graph: {{nodes: [{{id: a, componentId: {component}, function: run}}]}}}}"
    )
}

#[test]
fn flow_with_many_slow_steps_leaves_tasks_of_components_for_others() {
    let mut bench = Bench::new();
    bench.send(for_components(1, 1, true));
    let [slow, same, other] = ["crm", "crm", "shop"].map(|name| bench.arm(&step_of(name)));
    bench.start_many(slow, 70);
    bench.send(for_components(1, PLACES, true));
    assert_eq!(bench.running(), [slow; PLACES_OF_ONE]);
    bench.start_many(same, 1);
    bench.start_many(other, 1);
    assert_eq!(bench.running()[PLACES_OF_ONE..], [same, other]);
    while !bench.grants.is_empty() {
        let task = bench.take().task;
        bench.succeed(task, &[]);
    }
    assert_eq!(bench.partition.work.backlog().steps, 0);
}

#[test]
fn worker_without_shares_is_filled_beside_one_with_shares() {
    let mut bench = Bench::new();
    bench.send(for_components(1, PLACES, true));
    let slow = bench.arm(&step_of("crm"));
    bench.start_many(slow, 70);
    bench.send(for_components(2, 20, false));
    assert_eq!(bench.grants.len(), PLACES_OF_ONE + 20);
}

#[test]
fn flow_gets_more_places_when_the_worker_has_more() {
    let mut bench = Bench::with_python(1);
    let flow = bench.code();
    bench.start_many(flow, 80);
    assert_eq!(bench.grants.len(), 1);
    bench.python(PLACES);
    assert_eq!(bench.grants.len(), PLACES_OF_ONE);
    while !bench.grants.is_empty() {
        let task = bench.take().task;
        bench.succeed(task, &[]);
    }
    assert_eq!(bench.partition.work.backlog().steps, 0);
}

#[test]
fn account_with_many_flows_leaves_places_for_others() {
    // The attack: one developer starts 8 flows 60 times each, and their code only sleeps.
    let mut bench = Bench::with_python(64);
    let developer = |name: &str| Scope {
        actor: format!("user:{name}").into(),
        ..Scope::open()
    };
    bench.scope = developer("eve");
    let flows: Vec<FlowId> = (0..8).map(|_| bench.code()).collect();
    for flow in &flows {
        bench.start_many(*flow, 60);
    }
    assert_eq!(bench.grants.len(), 56);

    // Another one starts a flow of eve's, which does not matter: eve has started this version.
    bench.scope = developer("ada");
    bench.start_many(flows[0], 1);
    assert_eq!(bench.grants.len(), 56);
    let ada = bench.code();
    bench.start_many(ada, 60);
    let of_ada = |bench: &Bench| bench.running().iter().filter(|flow| **flow == ada).count();
    assert_eq!(of_ada(&bench), 5);
    // While eve's runs end, ada's begin, until both have many places.
    for _ in 0..40 {
        let task = bench.grants.remove(0).task;
        bench.succeed(task, &[]);
    }
    assert!(of_ada(&bench) > 12, "{}", of_ada(&bench));
    bench.scope = developer("joe");
    let joe = bench.code();
    bench.start_many(joe, 1);
    assert_eq!(bench.running().last(), Some(&joe));
}

#[test]
fn tenant_with_many_accounts_leaves_places_for_others() {
    let mut bench = Bench::with_python(64);
    for number in 0..20 {
        bench.scope.actor = format!("user:{number}").into();
        let flow = bench.code();
        bench.start_many(flow, 60);
    }
    assert_eq!(bench.grants.len(), 61);
}

#[test]
fn trial_uses_the_share_of_the_account_that_tries() {
    let mut bench = Bench::with_python(PLACES);
    let flow = bench.code();
    bench.scope.actor = "user:eve".into();
    let document = "{name: code, graph: {nodes: [{id: a, componentId: python, function: workflow, \
                    fields: {file: a.py, source: x}}]}}";
    bench
        .try_flow(flow, document, "", "trial")
        .expect("it starts");
    let execution = bench.grants[0].task.step.execution;
    assert_eq!(*bench.execution(execution).account, *"user:eve");
    // The worker divides its disk between these accounts.
    assert_eq!(*bench.grants[0].account, *"user:eve");
}

/// Returns a session with many places, and bytes for 10 of the messages that [`large`] returns.
fn with_few_bytes(tenant: TenantId, component: &str) -> PartitionCommand {
    PartitionCommand::Session(SessionUpdate {
        tenant,
        serves: vec![(component.into(), "".into())],
        bytes_max: 1_000_000,
        ..new_session(1, 1, 1_000)
    })
}

fn large() -> Value {
    json!("x".repeat(99_000))
}

fn request(connection: &str) -> String {
    format!(
        "{{name: {connection}, graph: {{nodes: [{{id: a, componentId: http, function: request, \
         connection: {connection}, fields: {{path: /}}}}]}}}}"
    )
}

#[test]
fn slow_steps_with_large_messages_leave_bytes_for_others() {
    let mut code = Bench::new();
    code.send(with_few_bytes(TenantId::DEFAULT, "python"));
    let of_code = [code.code(), code.code()];
    let mut calls = Bench::new();
    calls.send(with_few_bytes(TenantId::ALL, "http"));
    let of_calls = ["slow", "other"].map(|connection| calls.arm(&request(connection)));
    for (mut bench, [slow, other], share) in [(code, of_code, 8), (calls, of_calls, 6)] {
        for _ in 0..20 {
            bench.start(slow, large());
        }
        assert_eq!(bench.running(), vec![slow; share]);
        bench.start(other, large());
        assert_eq!(bench.running()[share..], [other]);
        while !bench.grants.is_empty() {
            let task = bench.take().task;
            bench.succeed(task, &[]);
        }
        assert_eq!(bench.partition.work.backlog().steps, 0);
    }
}

#[test]
fn tenant_that_has_all_bytes_of_the_nodes_stops_no_other_tenant() {
    let mut bench = Bench::new();
    bench.send(with_few_bytes(TenantId::ALL, "http"));
    for number in 0..30 {
        let flow = bench.arm(&request(&format!("api-{number}")));
        bench.start(flow, json!("x".repeat(250_000)));
    }
    assert_eq!(bench.grants.len(), 4, "these have more than all bytes");
    bench.scope.tenant = TenantId(7);
    let other = bench.arm(&request("shop"));
    bench.start_many(other, 3);
    assert_eq!(bench.running()[4..], [other; 3]);
}

#[test]
fn many_slow_flows_of_staging_leave_places_and_bytes_for_production() {
    let with_connection = request("shop");
    let with_url = with_connection.replace(
        "connection: shop, fields: {path: /}",
        "fields: {url: 'https://a.example/'}",
    );
    let code = "{name: code, graph: {nodes: [{id: a, componentId: python, function: workflow, \
                fields: {file: a.py, source: x}}]}}";
    for document in [&with_connection, &with_url, code] {
        for data in [json!(1), large()] {
            let mut bench = Bench::new();
            let (tenant, component, environment) = match document == code {
                true => (TenantId::DEFAULT, "python", "*"),
                false => (TenantId::ALL, "http", ""),
            };
            bench.send(PartitionCommand::Session(SessionUpdate {
                tenant,
                serves: vec![(component.into(), "".into())],
                environment: environment.into(),
                bytes_max: 1_000_000,
                ..new_session(1, 1, 32)
            }));
            for number in 0..40 {
                let document = document.replace("shop", &format!("api-{number}"));
                let flow = bench.arm_in(["staging", "dev"][number % 2], &document, true);
                bench.start(flow.expect("it starts"), data.clone());
            }
            // There is no environment `erp`, so this is a plain name.
            let production = bench.arm(&document.replace("shop", "admin@erp"));
            bench.start(production, data);
            assert_eq!(bench.running().last(), Some(&production), "{document}");
            while !bench.grants.is_empty() {
                let task = bench.take().task;
                bench.succeed(task, &[]);
            }
            assert_eq!(bench.partition.work.backlog().steps, 0, "{document}");
        }
    }
}

#[test]
fn flow_with_many_slow_connections_leaves_places_and_bytes_for_other_flows() {
    let (mut nodes, mut edges) = (Vec::new(), Vec::new());
    nodes.push(json!({"id": "first", "componentId": "log", "function": "write"}));
    for id in (0..30).map(|number| format!("api-{number}")) {
        edges.push(json!({"source": "first", "target": id}));
        nodes.push(json!({
            "id": id, "componentId": "http", "function": "request", "connection": id, "fields": {"path": "/"},
        }));
    }
    let document = json!({"name": "slow", "graph": {"nodes": nodes, "edges": edges}});
    for (data, share) in [(json!(1), 57), (large(), 27)] {
        let mut bench = Bench::new();
        bench.send(PartitionCommand::Session(SessionUpdate {
            tenant: TenantId::ALL,
            serves: vec![("http".into(), "".into())],
            bytes_max: 3_000_000,
            ..new_session(1, 1, 64)
        }));
        let slow = bench.arm(&document.to_string());
        for _ in 0..5 {
            bench.start(slow, data.clone());
        }
        // Steps of the slow flow already wait in the queue of this connection.
        let other = bench.arm(&request("api-0"));
        bench.start(other, data);
        assert_eq!(bench.running().last(), Some(&other));
        assert_eq!(bench.grants.len(), share + 1);
        while !bench.grants.is_empty() {
            let task = bench.take().task;
            bench.succeed(task, &[]);
        }
        assert_eq!(bench.partition.work.backlog().steps, 0);
    }
}
