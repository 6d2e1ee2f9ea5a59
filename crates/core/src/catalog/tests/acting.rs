//! Tests of the account for which an alert or an active version acts.

use tidemill_api::v1::{
    Alert, ApplyResourceRequest, ChangeFlowOwnersRequest, DeployFlowRequest, Environment,
    FlowOwner, Grant, PushCodeRequest, Resource, User, resource::Spec,
};

use super::*;
use crate::catalog::acting::UNKNOWN_ACCOUNT;

fn user(name: &str) -> Scope {
    Scope {
        actor: format!("user:{name}").into(),
        ..Scope::open()
    }
}

/// Returns a wish for [`Bench::deploy_orders_as`]. `environment` is empty or begins with `@`.
fn start(environment: &str, version: u32) -> DeployFlowRequest {
    DeployFlowRequest {
        flow: environment.into(),
        version,
        ..DeployFlowRequest::default()
    }
}

impl Bench {
    /// Creates the environment `staging` and two versions of `orders`. Only the second one calls `payroll`.
    fn with_call_in_version_2() -> Self {
        let mut bench = Self::with_users();
        let staging = bench.store("staging", Environment::default());
        staging.expect("created");
        bench.apply(DOCUMENT);
        bench.publish().expect("published");
        bench.plant_call();
        bench
    }

    fn add_private_flow(&mut self, name: &str, owner: &str) {
        let (scope, document) = (user(owner), DOCUMENT.replace("orders", name));
        self.apply_for(&scope, &document, None, &[&scope.actor])
            .expect("created");
    }

    /// Applies the same alert each time. Returns whether it has changed.
    fn apply_alert_as(&mut self, name: &str) -> bool {
        let alert = Alert {
            start: "notify".into(),
            ..Alert::default()
        };
        let request = ApplyResourceRequest {
            resource: Some(Resource {
                name: "all".into(),
                spec: Some(Spec::Alert(alert)),
                ..Resource::default()
            }),
            request_id: self.request(),
            ..ApplyResourceRequest::default()
        };
        let scope = user(name);
        self.ask(CatalogCommand::ApplyResource { scope, request })
            .expect("applied")
            .changed
    }

    /// Makes `orders` active. Returns whether it has changed.
    fn activate_as(&mut self, name: &str) -> bool {
        let start = CatalogCommand::Start {
            scope: user(name),
            flow: "orders".into(),
            version: 0,
            without_workers: false,
            request_id: self.request(),
        };
        let reply = self.ask(start).expect("started");
        if reply.changed {
            self.armed(reply.flow, self.deployment().activation);
        }
        reply.changed
    }

    /// Sends a command that may start a version, and lets the home partition accept it.
    fn ask_and_arm(&mut self, command: CatalogCommand) -> Result<(), Rejection> {
        let reply = self.ask(command)?;
        let row = self.catalog.deployment(reply.flow, &self.rows);
        self.armed(reply.flow, row.expect("a deployment").activation);
        Ok(())
    }

    fn push_orders_as(&mut self, name: &str, result: u32) -> Result<(), Rejection> {
        let request = PushCodeRequest {
            flow: "orders".into(),
            request_id: self.request(),
            file: "orders.py".into(),
            source: format!("def workflow(_request): return {result}"),
            new_flow_id: FlowId::new(1, PartitionId(1), 7).to_string(),
            ..PushCodeRequest::default()
        };
        let scope = user(name);
        self.ask_and_arm(CatalogCommand::PushCode { scope, request })
    }

    fn deploy_orders_as(&mut self, name: &str, wish: &DeployFlowRequest) -> Result<(), Rejection> {
        let request = DeployFlowRequest {
            flow: format!("orders{}", wish.flow),
            request_id: self.request(),
            ..wish.clone()
        };
        let scope = user(name);
        self.ask_and_arm(CatalogCommand::Deploy { scope, request })
    }

    /// Publishes `orders` with a node that calls `payroll`, behind its first node.
    fn plant_call(&mut self) {
        let draft = self.catalog.draft(self.found().0, &self.rows);
        let mut draft: serde_json::Value =
            serde_json::from_slice(&draft.expect("a draft")).expect("JSON");
        let nodes = draft["graph"]["nodes"].as_array_mut().expect("nodes");
        let edge = serde_json::json!({"source": nodes[0]["id"], "target": "call"});
        nodes.push(serde_json::json!({
            "id": "call", "componentId": "subflow", "function": "run", "fields": {"flow": "payroll"},
        }));
        match draft["graph"]["edges"].as_array_mut() {
            Some(edges) => edges.push(edge),
            None => draft["graph"]["edges"] = serde_json::json!([edge]),
        }
        self.apply(&draft.to_string());
        self.publish().expect("published");
    }
}

fn assert_lends_nothing(result: Result<(), Rejection>) {
    let error = result.expect_err("rejected").to_string();
    assert!(error.contains("\"payroll\" with your rights"), "{error}");
    assert!(error.contains("`tidemill flow get flw_"), "{error}");
}

#[test]
fn push_does_not_lend_private_flows_to_a_planted_call() {
    let mut bench = Bench::with_users();
    bench.push_orders_as("ada", 1).expect("created");
    bench.plant_call();
    assert!(bench.activate_as("bob"));
    // She could create the flow after her push.
    assert_lends_nothing(bench.push_orders_as("ada", 2));
    bench.add_private_flow("payroll", "ada");
    // The unchanged file would start the active version again.
    for result in [1, 2] {
        assert_lends_nothing(bench.push_orders_as("ada", result));
    }
    bench.push_orders_as("bob", 3).expect("he gains nothing");
    assert_eq!(*bench.deployment().started_by, *"user:bob");

    assert!(bench.activate_as("ada"));
    bench.push_orders_as("ada", 4).expect("she has started it");
    assert_lends_nothing(bench.push_orders_as("bob", 5));
}

#[test]
fn colleagues_push_in_turn_if_both_see_the_called_flow() {
    for owners in [&[][..], &["user:ada", "user:bob"][..]] {
        let mut bench = Bench::with_users();
        let payroll = DOCUMENT.replace("orders", "payroll");
        let created = bench.apply_for(&user("ada"), &payroll, None, owners);
        created.expect("created");
        bench.push_orders_as("ada", 1).expect("created");
        bench.plant_call();
        assert!(bench.activate_as("bob"));
        bench.push_orders_as("ada", 2).expect("pushed");
        bench.push_orders_as("bob", 3).expect("pushed");
    }
}

#[test]
fn promotion_and_rollback_do_not_lend_private_flows_to_a_planted_call() {
    let mut bench = Bench::with_call_in_version_2();
    bench.add_private_flow("payroll", "ada");
    let promote = DeployFlowRequest {
        from: "staging".into(),
        force: true,
        ..DeployFlowRequest::default()
    };
    let in_staging = start("@staging", 2);
    bench.deploy_orders_as("bob", &in_staging).expect("started");
    assert_lends_nothing(bench.deploy_orders_as("ada", &promote));
    bench.deploy_orders_as("ada", &in_staging).expect("started");
    bench.deploy_orders_as("ada", &promote).expect("promoted");

    let first = start("", 1);
    bench.deploy_orders_as("ada", &first).expect("started");
    let mut back = DeployFlowRequest {
        back: true,
        ..DeployFlowRequest::default()
    };
    assert_lends_nothing(bench.deploy_orders_as("ada", &back));
    back.force = true;
    bench.deploy_orders_as("ada", &back).expect("she insists");
    assert_eq!(bench.deployment().version, 2);
}

#[test]
fn suggested_command_has_the_id_of_a_flow_instead_of_its_name() {
    let mut bench = Bench::with_users();
    let mut find = |name: &str| {
        bench.apply(&DOCUMENT.replace("orders", name));
        let found = bench.catalog.find(&Scope::open(), name, &bench.rows);
        found.expect("a flow")
    };
    for name in ["orders", "a$(id) b", "--force"] {
        let found = find(name);
        assert_eq!(found.argument(), found.flow.to_string());
    }
}

#[test]
fn push_keeps_the_earlier_starter_of_a_call_whose_flow_is_still_public() {
    let mut bench = Bench::with_users();
    let payroll = DOCUMENT.replace("orders", "payroll");
    let created = bench.apply_for(&user("ada"), &payroll, None, &[]);
    created.expect("created");
    bench.push_orders_as("ada", 1).expect("created");
    bench.plant_call();
    assert!(bench.activate_as("bob"));
    // Her second push continues her own, and must not forget him.
    for result in [2, 3] {
        bench.push_orders_as("ada", result).expect("pushed");
        assert_eq!(bench.deployment().co_starters, ["user:bob"]);
    }
    let request = ChangeFlowOwnersRequest {
        flow: "payroll".into(),
        add: Vec::new(),
        remove: vec![FlowOwner {
            r#type: "tenant".into(),
            name: String::new(),
            confirmation: String::new(),
        }],
        request_id: bench.request(),
    };
    let scope = user("ada");
    let hidden = bench.ask(CatalogCommand::ChangeOwners { scope, request });
    hidden.expect("private");
    assert_lends_nothing(bench.push_orders_as("ada", 4));

    assert!(bench.activate_as("ada"), "she has checked the graph");
    bench.push_orders_as("ada", 4).expect("pushed");
    assert!(bench.deployment().co_starters.is_empty());
}

#[test]
fn promotion_rollback_and_failed_start_keep_the_earlier_starters() {
    let mut bench = Bench::with_call_in_version_2();
    bench.apply(&DOCUMENT.replace("orders", "payroll"));
    let in_staging = start("@staging", 2);
    bench.deploy_orders_as("bob", &in_staging).expect("started");
    let promote = DeployFlowRequest {
        from: "staging".into(),
        ..DeployFlowRequest::default()
    };
    bench.deploy_orders_as("ada", &promote).expect("promoted");
    assert_eq!(bench.deployment().co_starters, ["user:bob"]);

    bench.start(1).expect("starting");
    let tidemill_rows::table::DeploymentRow {
        flow, activation, ..
    } = bench.deployment();
    let refused = CatalogCommand::ArmRefused {
        flow,
        activation,
        reason: "no worker".into(),
    };
    bench.ask(refused).expect("refused");
    bench.armed(flow, activation + 1);
    assert_eq!(bench.deployment().co_starters, ["user:bob"]);

    bench
        .deploy_orders_as("ada", &start("", 1))
        .expect("started");
    let back = DeployFlowRequest {
        back: true,
        ..DeployFlowRequest::default()
    };
    bench.deploy_orders_as("ada", &back).expect("taken back");
    assert_eq!(
        bench.deployment().co_starters,
        [UNKNOWN_ACCOUNT],
        "no history names him"
    );
}

#[test]
fn private_flow_keeps_its_name_while_a_running_version_or_an_alert_names_it() {
    let delete = |bench: &mut Bench, flow: &str| {
        let (scope, flow, request_id) = (user("ada"), flow.into(), bench.request());
        bench.ask(CatalogCommand::Delete {
            scope,
            flow,
            request_id,
        })
    };
    let assert_kept = |bench: &mut Bench, name: &str, by: &str| {
        let found = bench.catalog.find(&Scope::open(), name, &bench.rows);
        let id = found.expect("a flow").flow;
        let document = DOCUMENT.replace("orders", "other");
        let renamed = bench.apply_for(&user("ada"), &document, Some(id), &[]);
        for answer in [renamed, delete(bench, name)] {
            let error = answer.expect_err("in use").to_string();
            assert!(error.contains(by), "{error}");
        }
    };
    let mut bench = Bench::with_call_in_version_2();
    for name in ["payroll", "notify"] {
        bench.add_private_flow(name, "ada");
    }
    bench.apply_alert_as("ada");
    assert_kept(&mut bench, "notify", "alert \"all\"");

    bench
        .deploy_orders_as("ada", &start("", 2))
        .expect("started");
    assert_kept(&mut bench, "payroll", "flow \"orders\"");
    bench
        .deploy_orders_as("ada", &start("", 1))
        .expect("started");
    delete(&mut bench, "payroll").expect("only the draft calls it");
}

#[test]
fn callers_and_alerts_that_cannot_reach_a_private_flow_do_not_keep_its_name() {
    // Bob is no owner, and `payroll` has no deployment in `staging`.
    for (activator, environment) in [("bob", ""), ("ada", "@staging")] {
        let mut bench = Bench::with_call_in_version_2();
        let started = bench.deploy_orders_as(activator, &start(environment, 2));
        started.expect("started");
        bench.apply_alert_as("bob");
        for name in ["payroll", "notify"] {
            bench.add_private_flow(name, "ada");
            let delete = CatalogCommand::Delete {
                scope: user("ada"),
                flow: name.into(),
                request_id: bench.request(),
            };
            bench.ask(delete).expect("nothing reaches it");
        }
    }
}

#[test]
fn pipeline_does_not_first_start_a_flow_that_a_developer_in_staging_has_hidden() {
    let mut bench = Bench::with_users();
    bench
        .store("staging", Environment::default())
        .expect("created");
    let in_staging = User {
        grants: vec![Grant {
            role: "developer".into(),
            environments: vec!["staging".into()],
        }],
        ..User::default()
    };
    bench.store("ada", in_staging).expect("changed");
    let request = PushCodeRequest {
        flow: "orders".into(),
        request_id: bench.request(),
        file: "orders.py".into(),
        source: "def workflow(_request): return 0".into(),
        new_flow_id: FlowId::new(1, PartitionId(1), 7).to_string(),
        owners: Vec::from(["ada", "bob"].map(|name| FlowOwner {
            r#type: "user".into(),
            name: name.into(),
            confirmation: String::new(),
        })),
        no_start: true,
        ..PushCodeRequest::default()
    };
    let scope = user("ada");
    bench
        .ask(CatalogCommand::PushCode { scope, request })
        .expect("created");
    bench
        .deploy_orders_as("bob", &start("@staging", 1))
        .expect("she could start it there");
    for answer in [
        bench.deploy_orders_as("bob", &start("", 1)),
        bench.push_orders_as("bob", 1),
    ] {
        let error = answer.expect_err("hidden").to_string();
        assert!(error.contains("Only user:ada, user:bob"), "{error}");
    }
    assert!(bench.activate_as("bob"));
    bench.push_orders_as("bob", 1).expect("he has consented");
}

#[test]
fn unchanged_alert_gains_private_flows_and_never_loses_any() {
    let mut bench = Bench::with_users();
    assert!(bench.apply_alert_as("bob"));
    assert!(!bench.apply_alert_as("ada"), "nothing is private");
    bench.add_private_flow("payroll", "ada");
    assert!(bench.apply_alert_as("ada"));
    assert!(!bench.apply_alert_as("ada"));
    bench.add_private_flow("diary", "bob");
    assert!(!bench.apply_alert_as("bob"), "it would lose payroll");

    bench.advance(1);
    bench.delete_user("ada");
    bench.add_user("ada");
    bench.add_private_flow("bonus", "ada");
    assert!(bench.apply_alert_as("ada"), "this is another account");
}

#[test]
fn edit_of_a_planted_alert_does_not_give_it_private_flows() {
    // The console sends the revision, and a copy of an answer has `updated_by`.
    for (expected_revision, updated_by) in [(1, ""), (0, "user:bob")] {
        let edit = |bench: &mut Bench, name: &str, start: &str, failed: u32| {
            let alert = Alert {
                start: start.into(),
                failed,
                ..Alert::default()
            };
            let request = ApplyResourceRequest {
                resource: Some(Resource {
                    name: "all".into(),
                    updated_by: updated_by.into(),
                    spec: Some(Spec::Alert(alert)),
                    ..Resource::default()
                }),
                request_id: bench.request(),
                expected_revision,
                create_only: false,
            };
            let scope = user(name);
            bench.ask(CatalogCommand::ApplyResource { scope, request })
        };
        let planted = || {
            let mut bench = Bench::with_users();
            assert!(bench.apply_alert_as("bob"));
            bench
        };
        let harmless = edit(&mut planted(), "ada", "notify", 3);
        assert!(harmless.expect("nothing is private").changed);

        let mut bench = planted();
        bench.add_private_flow("payroll", "ada");
        for failed in [0, 3] {
            let error = edit(&mut bench, "ada", "notify", failed).expect_err("rejected");
            assert!(error.to_string().contains("somebody else"), "{error}");
        }
        bench.add_private_flow("diary", "bob");
        let same = edit(&mut bench, "ada", "notify", 0);
        assert!(!same.expect("it would lose diary").changed);
        edit(&mut bench, "ada", "notify", 3).expect_err("rejected");
        let chosen = edit(&mut bench, "ada", "tell-ada", 3);
        assert!(chosen.expect("she has chosen the flow").changed);
    }
}

#[test]
fn active_version_starts_again_for_the_owner_of_a_flow_that_it_calls() {
    let mut bench = Bench::with_users();
    bench.apply(
        "name: orders
graph:
  nodes:
    - {id: a, componentId: subflow, function: run, fields: {flow: payroll}}
    - {id: b, componentId: subflow, function: run, fields: {flow: bonus}}
  edges: [{source: a, target: b}]",
    );
    bench.publish().expect("published");
    bench.add_private_flow("notes", "ada");
    bench.add_private_flow("diary", "bob");
    assert!(bench.activate_as("bob"));
    assert!(!bench.activate_as("ada"), "it calls no flow of hers");
    bench.add_private_flow("payroll", "ada");
    assert!(bench.activate_as("ada"));
    assert!(!bench.activate_as("ada"));
    bench.add_private_flow("bonus", "bob");
    assert!(!bench.activate_as("bob"), "it would lose payroll");
    assert_eq!(*bench.deployment().started_by, *"user:ada");
}

#[test]
fn failed_start_does_not_give_the_active_version_to_a_namesake() {
    for (replaced, expected) in [("ada", ""), ("bob", "user:ada")] {
        let mut bench = Bench::with_users();
        bench.apply(DOCUMENT);
        bench.publish().expect("published");
        assert!(bench.activate_as("ada"));
        bench.advance(1);
        bench.delete_user(replaced);
        bench.add_user(replaced);
        bench.apply(&DOCUMENT.replace("function: f", "function: g"));
        bench.publish().expect("published");
        bench.start(2).expect("starting");
        let refused = CatalogCommand::ArmRefused {
            flow: bench.deployment().flow,
            activation: 2,
            reason: "no worker".into(),
        };
        bench.ask(refused).expect("refused");
        assert_eq!(&*bench.deployment().started_by, expected);
    }
}
