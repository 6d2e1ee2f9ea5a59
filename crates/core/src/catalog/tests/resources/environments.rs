//! Tests of environments: their names, their connections, their deployments, and grants for some of them.

use std::sync::Arc;

use tidemill_api::v1::{ChangeFlowOwnersRequest, FlowOwner};
use tidemill_rows::table::{FLOW_KIND, owners_change_key, reference_of_key};
use tidemill_types::limits::{ENVIRONMENT_NAME_CHARS_MAX, ENVIRONMENTS_MAX};

use super::{
    connections::connection,
    deploying::{back, to, version},
    *,
};
use crate::command::PrepareTrial;

fn using(connection: &str) -> String {
    DOCUMENT.replace(
        "function: f",
        &format!("function: f, connection: '{connection}'"),
    )
}

/// Returns a caller who may do everything with flows and connections, but only in `staging`.
pub(super) fn of_staging() -> Scope {
    let (everywhere, there) = Permissions::ALL.split_by_environment();
    Scope {
        permissions: everywhere,
        environments: Some(Arc::new([("staging".to_owned(), there)].into())),
        ..caller(&[])
    }
}

fn is_elsewhere(answer: Result<CatalogReply, Rejection>) -> bool {
    matches!(answer, Err(Rejection::PermissionElsewhere { .. }))
}

impl Bench {
    fn delete_as(&mut self, scope: Scope, flow: &str) -> Result<CatalogReply, Rejection> {
        let (flow, request_id) = (flow.into(), self.request());
        self.ask(CatalogCommand::Delete {
            scope,
            flow,
            request_id,
        })
    }

    pub(super) fn try_as(&mut self, scope: Scope, flow: &str) -> Result<CatalogReply, Rejection> {
        self.ask(CatalogCommand::PrepareTrial(PrepareTrial {
            scope,
            flow: flow.into(),
            revision: self.row().revision,
            node: String::new(),
            calls_apis: true,
        }))
    }

    fn keys(&self, table: Table) -> Vec<tidemill_rows::Key> {
        let prefix = key::prefix(PartitionId::CATALOG, table);
        let rows = self
            .rows
            .scan(&prefix, &after_prefix(&prefix), usize::MAX, false);
        rows.expect("rows")
            .into_iter()
            .map(|(key, _)| key)
            .collect()
    }
}

#[test]
fn environments_are_limited_in_number_and_name() {
    let mut bench = Bench::new();
    let longest = "e".repeat(ENVIRONMENT_NAME_CHARS_MAX);
    for name in ["Staging", "a.b", "a@b", "1", &format!("{longest}e")] {
        assert_eq!(
            pointers(bench.store(name, Environment::default())),
            ["/name"],
            "{name}"
        );
    }
    bench
        .store(&longest, Environment::default())
        .expect("created");
    for number in 1..ENVIRONMENTS_MAX {
        bench
            .store(&format!("e{number}"), Environment::default())
            .expect("created");
    }
    let more = bench.store("more", Environment::default());
    assert!(
        matches!(more, Err(Rejection::LimitReached { .. })),
        "{more:?}"
    );
}

#[test]
fn no_name_changes_its_meaning() {
    let mut bench = Bench::with_versions(1);
    bench.apply(&DOCUMENT.replace("orders", "mail@acme"));
    bench
        .store("ada@other", connection())
        .expect("a plain name");
    for taken in ["acme", "other"] {
        assert_eq!(
            pointers(bench.store(taken, Environment::default())),
            ["/name"]
        );
    }
    let refused = bench.store("acme", Environment::default());
    assert!(refused.is_err_and(|error| error.to_string().contains("\"mail@acme\"")));
    for name in ["new@staging", "new@default"] {
        let request_id = bench.request();
        let applied = bench.apply_as(&DOCUMENT.replace("orders", name), 0, &request_id);
        assert_eq!(pointers(applied), ["/name"], "{name}");
    }
    assert_eq!(
        pointers(bench.store("crm@default", connection())),
        ["/name"]
    );
    let typo = bench
        .deploy(to("orders@stagign"))
        .expect_err("no such environment");
    assert!(
        typo.to_string().contains("or no environment \"stagign\""),
        "{typo}"
    );
}

#[test]
fn missing_connection_never_falls_back_to_that_of_another_environment() {
    let mut bench = Bench::with_versions(0);
    bench.apply(&using("crm"));
    bench.store("crm@staging", connection()).expect("created");
    bench.publish().expect("one environment has the connection");
    let missing = |answer, name: &str| match answer {
        Err(Rejection::InvalidDocument(problems)) => assert!(
            problems[0]
                .message
                .contains(&format!("no connection {name:?}"))
        ),
        other => panic!("{other:?}"),
    };
    missing(bench.start(0), "crm");
    missing(bench.try_as(Scope::open(), "orders"), "crm");
    bench.deploy(to("orders@staging")).expect("started");
    let in_use = bench
        .remove("connection", "crm@staging")
        .expect_err("it runs");
    assert!(
        in_use.to_string().contains("flow \"orders@staging\""),
        "{in_use}"
    );
    bench
        .stop_as(Scope::open(), "orders@staging")
        .expect("stopped");
    bench.remove("connection", "crm@staging").expect("deleted");
    bench.store("crm", connection()).expect("created");
    missing(
        bench.deploy_as(Scope::open(), to("orders@staging")),
        "crm@staging",
    );
    missing(bench.try_as(Scope::open(), "orders@staging"), "crm@staging");
    // Nor can a flow name the connection of another environment.
    bench.store("crm@staging", connection()).expect("created");
    bench.apply(&using("crm@staging"));
    assert_eq!(pointers(bench.publish()), ["/graph/nodes/0/connection"]);
}

#[test]
fn flow_leaves_one_environment_or_all() {
    let mut bench = Bench::with_versions(1);
    bench.deploy(to("orders@staging")).expect("started");
    bench
        .store("orders@staging", CodeSettings::default())
        .expect("created");
    let (first, _) = bench.deployed("orders@staging").expect("a deployment");
    let active = bench
        .delete_as(Scope::open(), "orders")
        .expect_err("it runs");
    assert!(
        active.to_string().starts_with("orders@staging is active"),
        "{active}"
    );
    bench
        .stop_as(Scope::open(), &first.to_string())
        .expect("its id names the environment");
    assert_eq!(
        bench
            .remove("environment", "staging")
            .expect_err("in use")
            .code(),
        "TM0142"
    );
    bench.effects.clear();
    bench
        .delete_as(Scope::open(), "orders@staging")
        .expect("removed");
    assert_eq!(bench.effects, [CatalogEffect::HandOver(first)]);
    assert_eq!(
        (
            bench.row().latest_version,
            bench.resource("code", "orders@staging")
        ),
        (1, None)
    );
    bench.deploy(to("orders@staging")).expect("started again");
    let (second, _) = bench.deployed("orders@staging").expect("a deployment");
    assert_ne!(
        first, second,
        "the home partition refuses the id of a deleted deployment"
    );
    bench
        .stop_as(Scope::open(), "orders@staging")
        .expect("stopped");
    let only_default = bench.delete_as(Scope::open(), "orders@default");
    assert!(
        matches!(only_default, Err(Rejection::Invalid { .. })),
        "{only_default:?}"
    );
    bench.delete_as(Scope::open(), "orders").expect("deleted");
    assert_eq!(
        (bench.keys(Table::Deployment), bench.keys(Table::Reference)),
        (vec![], vec![])
    );
    assert_eq!(bench.keys(Table::FlowDeletion).len(), 2);
    bench.remove("environment", "staging").expect("deleted");
}

#[test]
fn new_owners_reach_all_deployments() {
    let mut bench = Bench::with_versions(1);
    bench.store("ada", user(&[])).expect("created");
    for name in ["orders", "orders@staging"] {
        bench.deploy(to(name)).expect("started");
    }
    let owner = |kind: &str, name: &str| FlowOwner {
        r#type: kind.into(),
        name: name.into(),
        confirmation: String::new(),
    };
    let request = ChangeFlowOwnersRequest {
        flow: "orders".into(),
        add: vec![owner("user", "ada")],
        remove: vec![owner("tenant", "")],
        request_id: "private".into(),
    };
    bench
        .ask(CatalogCommand::ChangeOwners {
            scope: Scope::open(),
            request,
        })
        .expect("changed");
    let (flow, _) = bench.deployed("orders@staging").expect("a deployment");
    assert!(
        bench
            .keys(Table::OwnersChange)
            .contains(&owners_change_key(flow))
    );
    for name in ["orders@staging", &flow.to_string()] {
        let hidden = bench.stop_as(of_staging(), name);
        assert_eq!(hidden, Err(Rejection::FlowNotFound(name.into())));
    }
    let revision = bench.row().owners.revision;
    bench
        .ask(CatalogCommand::OwnersKnown { flow, revision })
        .expect("accepted");
    assert_eq!(
        bench.keys(Table::OwnersChange),
        [owners_change_key(bench.found().0)]
    );
}

#[test]
fn grant_for_staging_changes_nothing_that_runs_in_default() {
    let mut bench = Bench::with_versions(2);
    for name in ["crm", "crm@staging"] {
        bench.store(name, connection()).expect("created");
    }
    for number in [1, 2] {
        bench.deploy(version("orders", number)).expect("started");
    }
    let refused = |bench: &mut Bench| {
        let delete = DeleteResourceRequest {
            kind: "connection".into(),
            name: "crm".into(),
            request_id: bench.request(),
            expected_revision: 0,
        };
        let scope = of_staging();
        [
            bench.deploy_as(of_staging(), version("orders", 1)),
            bench.deploy_as(of_staging(), back("orders@default")),
            bench.stop_as(of_staging(), "orders"),
            bench.try_as(of_staging(), "orders"),
            bench.delete_as(of_staging(), "orders"),
            // Even "unchanged" would tell something about the connection.
            bench.send(of_staging(), request("crm", connection())),
            bench.ask(CatalogCommand::DeleteResource {
                scope,
                request: delete,
            }),
        ]
        .map(is_elsewhere)
    };
    assert_eq!(refused(&mut bench), [true; 7]);
    bench.stop_as(Scope::open(), "orders").expect("stopped");
    assert_eq!(
        refused(&mut bench),
        [true; 7],
        "also while the flow is inactive"
    );
    let started = bench
        .deploy_as(of_staging(), to("orders@staging"))
        .expect("allowed");
    bench.settle(started.flow);
    bench
        .try_as(of_staging(), "orders@staging")
        .expect("allowed");
    bench
        .send(of_staging(), request("new@staging", connection()))
        .expect("allowed");
    bench
        .stop_as(of_staging(), "orders@staging")
        .expect("allowed");
    bench
        .delete_as(of_staging(), "orders@staging")
        .expect("allowed");
}

#[test]
fn grant_for_staging_cannot_aim_a_connection_at_the_agent_of_production() {
    let mut bench = Bench::with_versions(1);
    for name in ["warehouse", "lab@staging"] {
        bench
            .store(name, tidemill_api::v1::Agent::default())
            .expect("created");
    }
    let at = |agent: &str, url: &str| tidemill_api::v1::Connection {
        agent: agent.into(),
        base_url: url.into(),
        ..Default::default()
    };
    let (test, real) = ("https://test.erp.local", "https://erp.local");
    let by_developer =
        |bench: &mut Bench, asked| bench.send(of_staging(), request("erp@staging", asked));
    assert!(by_developer(&mut bench, at("lab@staging", test)).is_ok());
    assert!(is_elsewhere(by_developer(
        &mut bench,
        at("warehouse", test)
    )));
    bench
        .store("erp@staging", at("warehouse", test))
        .expect("changed");
    let described = tidemill_api::v1::Connection {
        description: "ERP".into(),
        ..at("warehouse", test)
    };
    assert!(by_developer(&mut bench, described).is_ok());
    assert!(is_elsewhere(by_developer(
        &mut bench,
        at("warehouse", real)
    )));
    bench
        .store("office@test", tidemill_api::v1::Agent::default())
        .expect("created");
    assert!(bench.store("test", Environment::default()).is_err());
    assert!(
        bench
            .store("hall@default", tidemill_api::v1::Agent::default())
            .is_err()
    );
    bench.store("qa", Environment::default()).expect("created");
    bench
        .store("lab@qa", tidemill_api::v1::Agent::default())
        .expect("created");
    let request = DeleteResourceRequest {
        kind: "environment".into(),
        name: "qa".into(),
        request_id: bench.request(),
        expected_revision: 0,
    };
    let refused = bench.ask(CatalogCommand::DeleteResource {
        scope: Scope::open(),
        request,
    });
    assert!(refused.is_err_and(|error| error.to_string().contains("lab@qa")));
}

#[test]
fn creator_with_a_grant_for_staging_cannot_hide_what_runs_in_default() {
    let mut bench = Bench::with_versions(0);
    bench.store("ada", user(&[])).expect("created");
    let ada = Scope {
        actor: "user:ada".into(),
        ..of_staging()
    };
    let document = tidemill_flow::parse(DOCUMENT).expect("valid").remove(0);
    let apply = crate::command::ApplyFlow {
        scope: ada.clone(),
        document: Box::new(document),
        document_bytes: 0,
        source: String::new(),
        flow: None,
        expected_revision: 0,
        create_only: false,
        request_id: "apply".into(),
        entropy: 1,
        partitions: 1,
        owners: Vec::new(),
    };
    bench.ask(CatalogCommand::Apply(apply)).expect("created");
    bench.publish().expect("published");
    bench.deploy(to("orders")).expect("started");
    let request = ChangeFlowOwnersRequest {
        flow: "orders".into(),
        add: Vec::new(),
        remove: vec![FlowOwner {
            r#type: "tenant".into(),
            name: String::new(),
            confirmation: String::new(),
        }],
        request_id: "private".into(),
    };
    assert!(is_elsewhere(bench.ask(CatalogCommand::ChangeOwners {
        scope: ada,
        request
    })));
}

#[test]
fn grant_for_staging_cannot_be_widened_by_its_owner() {
    let mut bench = Bench::with_versions(0);
    let limited = |role: &str, environment: &str| User {
        grants: vec![Grant {
            role: role.into(),
            environments: vec![environment.into()],
        }],
        ..User::default()
    };
    let missing = bench.store("eve", limited("developer", "test"));
    assert_eq!(pointers(missing), ["/user/grants/0/environments/0"]);
    bench
        .store("eve", limited("developer", "staging"))
        .expect("created");
    assert_eq!(
        bench
            .remove("environment", "staging")
            .expect_err("in use")
            .code(),
        "TM0142"
    );
    let eve = || Scope {
        permissions: caller(&["flows.read", "flows.write", "access.write"]).permissions,
        ..of_staging()
    };
    for (name, wider) in [
        ("eve", user(&["developer"])),
        ("eve", limited("developer", "default")),
        ("bob", user(&["developer"])),
    ] {
        assert_eq!(
            bench
                .send(eve(), request(name, wider))
                .expect_err("too much")
                .code(),
            "TM0118"
        );
    }
    // Her own name and her own logins need no more than she has.
    let named = User {
        display_name: "Eve".into(),
        ..limited("developer", "staging")
    };
    bench.send(eve(), request("eve", named)).expect("allowed");
    let own = Token {
        permissions: vec!["flows.control".into()],
        ..token("eve")
    };
    bench
        .send(eve(), request("own", own.clone()))
        .expect("allowed");
    bench.store("bob", user(&["developer"])).expect("created");
    let of_bob = Token {
        owner: Some(Owner::User("bob".into())),
        ..own
    };
    assert_eq!(
        bench
            .send(eve(), request("other", of_bob))
            .expect_err("too much")
            .code(),
        "TM0118"
    );
    // An administrator of one environment administers nothing.
    bench.store("ada", user(&["admin"])).expect("created");
    let last = bench.store("ada", limited("admin", "staging"));
    assert_eq!(last, Err(Rejection::LastAdministrator("ada".into())));
}

/// Sends random commands, and compares the references and the deployments with what the other rows say.
#[test]
fn references_follow_all_changes_of_deployments() {
    let mut most = 0;
    for seed in 1..=30_u64 {
        let mut state = seed;
        let mut below = |limit: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % limit
        };
        let mut bench = Bench::new();
        for _ in 0..200 {
            let environment = ["default", "a", "b"][below(3) as usize];
            let (flow, name) = (format!("orders@{environment}"), format!("c{}", below(2)));
            let own = tidemill_types::environment::qualified(&name, environment);
            let _ = match below(20) {
                0..=1 => bench.store(environment, Environment::default()),
                2 => bench.remove("environment", environment),
                3..=5 => bench.store(&own, connection()),
                6 => bench.remove("connection", &own),
                7..=8 => Ok(bench.apply(&using(&name))),
                9..=10 => bench.publish(),
                11..=13 => bench.deploy_as(Scope::open(), to(&flow)),
                14 => bench.deploy_as(Scope::open(), back(&flow)),
                15 => bench.stop_as(Scope::open(), &flow),
                16 => bench.delete_as(Scope::open(), &flow),
                17 => {
                    bench.advance(40_000);
                    bench.fail_over();
                    continue;
                }
                _ => {
                    if let Some((id, _)) = bench.deployed(&flow) {
                        bench.settle(id);
                    }
                    continue;
                }
            };
            most = most.max(check_rows(&bench, seed));
        }
    }
    assert_eq!(most, 3, "some seed runs the flow in all environments");
}

/// Returns the number of environments in which the flow runs.
fn check_rows(bench: &Bench, seed: u64) -> usize {
    let (mut expected, mut ids, mut running) = (BTreeSet::new(), BTreeSet::new(), 0);
    let named_in = |document: &[u8]| {
        let document: serde_json::Value = serde_json::from_slice(document).expect("JSON");
        document["graph"]["nodes"][0]["connection"]
            .as_str()
            .expect("a connection")
            .to_owned()
    };
    for end in ["", "@a", "@b"] {
        let user = format!("orders{end}");
        let Some((id, row)) = bench.deployed(&user) else {
            continue;
        };
        ids.insert(deployment_key(id));
        running += usize::from(row.status == FlowStatus::Active);
        let own = match end.strip_prefix('@') {
            Some(environment) => environment.to_owned(),
            None => named_in(&bench.catalog.draft(id, &bench.rows).expect("a draft")),
        };
        expected.insert((own, user.clone()));
        for number in [row.version, row.previous]
            .into_iter()
            .filter(|number| *number > 0)
        {
            let key = tidemill_rows::table::flow_version_key(row.flow, number);
            let version: Option<tidemill_rows::table::FlowVersionRow> =
                bench.catalog.writes.read(&bench.rows, &key).expect("rows");
            let name = format!("{}{end}", named_in(&version.expect("a version").document));
            assert!(
                bench.resource("connection", &name).is_some(),
                "seed {seed}: {user} runs without {name}"
            );
            expected.insert((name, user.clone()));
        }
    }
    let references = bench
        .keys(Table::Reference)
        .into_iter()
        .map(|key| reference_of_key(&key).expect("a reference"));
    let of_flows = references.filter(|reference| reference.user.kind == FLOW_KIND);
    let found: BTreeSet<_> = of_flows
        .map(|reference| (reference.used.name, reference.user.name))
        .collect();
    assert_eq!(found, expected, "seed {seed}");
    assert_eq!(
        BTreeSet::from_iter(bench.keys(Table::Deployment)),
        ids,
        "seed {seed}"
    );
    running
}
