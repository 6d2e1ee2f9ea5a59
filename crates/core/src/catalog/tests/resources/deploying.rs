//! Tests of `Deploy`: promoting versions, and taking them back.

use tidemill_api::v1::DeployFlowRequest;
use tidemill_types::{level::Feature, limits::VERSIONS_REMEMBERED_MAX};

use super::*;

pub(super) fn to(flow: &str) -> DeployFlowRequest {
    DeployFlowRequest {
        flow: flow.into(),
        ..DeployFlowRequest::default()
    }
}

pub(super) fn version(flow: &str, version: u32) -> DeployFlowRequest {
    DeployFlowRequest {
        version,
        ..to(flow)
    }
}

pub(super) fn back(flow: &str) -> DeployFlowRequest {
    DeployFlowRequest {
        back: true,
        reason: "doubles invoices".into(),
        ..to(flow)
    }
}

fn from_staging() -> DeployFlowRequest {
    DeployFlowRequest {
        from: "staging".into(),
        ..to("orders")
    }
}

impl Bench {
    /// Creates a catalog with the environment `staging`, and this number of versions of `orders`.
    pub(super) fn with_versions(count: usize) -> Self {
        let mut bench = Self::new();
        bench
            .store("staging", Environment::default())
            .expect("created");
        for number in 1..=count {
            bench.apply(&format!("{DOCUMENT}description: v{number}\n"));
            bench.publish().expect("published");
        }
        bench
    }

    pub(super) fn deploy_as(
        &mut self,
        scope: Scope,
        mut request: DeployFlowRequest,
    ) -> Result<CatalogReply, Rejection> {
        if request.request_id.is_empty() {
            request.request_id = self.request();
        }
        self.ask(CatalogCommand::Deploy { scope, request })
    }

    /// Deploys a version, and lets the home partition accept it. Returns its number.
    pub(super) fn deploy(&mut self, request: DeployFlowRequest) -> Result<u32, Rejection> {
        let reply = self.deploy_as(Scope::open(), request)?;
        self.settle(reply.flow);
        Ok(reply.version)
    }

    /// Sends the answer of the home partition to a start or a stop.
    pub(super) fn settle(&mut self, flow: FlowId) {
        let row = self
            .catalog
            .deployment(flow, &self.rows)
            .expect("a deployment");
        let activation = row.activation;
        let answer = match row.status {
            FlowStatus::Starting => CatalogCommand::Armed { flow, activation },
            FlowStatus::Stopping => CatalogCommand::Disarmed { flow, activation },
            FlowStatus::Active | FlowStatus::Inactive => return,
        };
        self.ask(answer).expect("accepted");
    }

    pub(super) fn stop_as(&mut self, scope: Scope, flow: &str) -> Result<CatalogReply, Rejection> {
        let request_id = self.request();
        let flow = flow.into();
        let reply = self.ask(CatalogCommand::Stop {
            scope,
            flow,
            cancel_running: false,
            request_id,
        })?;
        self.settle(reply.flow);
        Ok(reply)
    }

    /// Returns the deployment with this name.
    pub(super) fn deployed(&self, name: &str) -> Option<(FlowId, DeploymentRow)> {
        let found = self.catalog.find(&Scope::open(), name, &self.rows).ok()?;
        let id = found.deployment_id()?;
        Some((
            id,
            self.catalog
                .deployment(id, &self.rows)
                .expect("a deployment"),
        ))
    }

    fn runs(&self, name: &str) -> u32 {
        self.deployed(name).map_or(0, |(_, row)| row.version)
    }
}

fn code(answer: Result<u32, Rejection>) -> &'static str {
    answer.expect_err("rejected").code()
}

#[test]
fn promotion_starts_exactly_the_version_of_the_other_environment() {
    let mut bench = Bench::with_versions(3);
    assert_eq!(
        bench.deploy(from_staging()),
        Err(Rejection::NotDeployed("orders@staging".into()))
    );
    let starting = bench
        .deploy_as(Scope::open(), version("orders@staging", 2))
        .expect("accepted");
    assert_eq!(
        code(bench.deploy(from_staging())),
        "TM0115",
        "nobody knows yet whether it starts"
    );
    bench.settle(starting.flow);
    assert_eq!(bench.runs("orders"), 0);
    let request = DeployFlowRequest {
        request_id: "pipeline-7".into(),
        ..from_staging()
    };
    assert_eq!(bench.deploy(request.clone()), Ok(2));
    assert_eq!(bench.deploy(to("orders@staging")), Ok(3));
    bench.fail_over();
    assert_eq!(bench.deploy(request), Ok(2), "the same request again");
    assert_eq!([bench.runs("orders"), bench.runs("orders@staging")], [2, 3]);
}

#[test]
fn version_of_a_promotion_is_only_a_condition() {
    let mut bench = Bench::with_versions(2);
    bench.deploy(to("orders@staging")).expect("started");
    let checked = |version| DeployFlowRequest {
        version,
        ..from_staging()
    };
    assert_eq!(code(bench.deploy(checked(1))), "TM0112");
    assert_eq!(bench.runs("orders"), 0);
    assert_eq!(bench.deploy(checked(2)), Ok(2));
}

#[test]
fn check_changes_nothing_and_gets_the_same_errors() {
    let mut bench = Bench::with_versions(1);
    let (records, effects) = (bench.kinds(), bench.effects.len());
    let check = |request| DeployFlowRequest {
        check_only: true,
        ..request
    };
    let reply = bench
        .deploy_as(Scope::open(), check(to("orders@staging")))
        .expect("possible");
    assert_eq!((reply.version, reply.changed), (1, true));
    assert_eq!(
        code(bench.deploy(check(version("orders@staging", 2)))),
        "TM0114"
    );
    assert_eq!((bench.kinds(), bench.effects.len()), (records, effects));
    assert_eq!(bench.deployed("orders@staging"), None);
}

#[test]
fn version_that_was_taken_back_starts_only_with_force() {
    let mut bench = Bench::with_versions(2);
    for request in [version("orders", 1), to("orders@staging"), from_staging()] {
        bench.deploy(request).expect("started");
    }
    assert_eq!(bench.deploy(back("orders")), Ok(1));
    let journal = bench.journal();
    let record = journal
        .iter()
        .find(|record| record.kind == "flow.taken_back")
        .expect("a record");
    assert_eq!(
        (record.version, record.detail.as_str()),
        (2, "doubles invoices")
    );
    bench.fail_over();
    let error = bench
        .deploy(from_staging())
        .expect_err("taken back")
        .to_string();
    assert!(
        error.starts_with("version 2 of orders was taken back by client (\"doubles invoices\")"),
        "{error}"
    );
    assert_eq!(
        bench.runs("orders@staging"),
        2,
        "other environments do not change"
    );
    // Neither a new start after a stop nor a newer version lets it in again.
    bench.stop_as(Scope::open(), "orders").expect("stopped");
    assert_eq!(bench.start(0).expect_err("taken back").code(), "TM0170");
    bench.apply(&format!("{DOCUMENT}description: mended\n"));
    bench.publish().expect("published");
    assert_eq!(bench.deploy(to("orders")), Ok(3));
    assert_eq!(code(bench.deploy(from_staging())), "TM0170");
    assert_eq!(bench.deployment().version_before(), 1);
    assert_eq!(
        bench.deploy(DeployFlowRequest {
            force: true,
            ..from_staging()
        }),
        Ok(2)
    );
    assert_eq!(bench.deployment().taken_back, []);
}

#[test]
fn going_back_skips_versions_that_never_ran_and_works_after_a_stop() {
    let mut bench = Bench::with_versions(4);
    assert_eq!(
        pointers(bench.deploy_as(Scope::open(), back("orders"))),
        ["back"]
    );
    bench.deploy(version("orders", 1)).expect("started");
    bench.deploy(version("orders", 2)).expect("started");
    let flow = bench
        .deploy_as(Scope::open(), version("orders", 3))
        .expect("accepted")
        .flow;
    let (activation, reason) = (bench.deployment().activation, "no worker".to_owned());
    bench
        .ask(CatalogCommand::ArmRefused {
            flow,
            activation,
            reason,
        })
        .expect("accepted");
    bench.settle(flow);
    bench.deploy(version("orders", 4)).expect("started");
    bench.stop_as(Scope::open(), "orders").expect("stopped");
    let expecting = |expected_version| DeployFlowRequest {
        expected_version,
        ..back("orders")
    };
    assert_eq!(bench.deploy(expecting(4)), Ok(2));
    assert_eq!(
        code(bench.deploy(expecting(4))),
        "TM0112",
        "a colleague was faster"
    );
    assert_eq!(bench.deploy(back("orders")), Ok(1));
    assert_eq!(
        pointers(bench.deploy_as(Scope::open(), back("orders"))),
        ["back"]
    );
}

#[test]
fn deployment_remembers_a_limited_number_of_versions() {
    let count = VERSIONS_REMEMBERED_MAX + 3;
    let mut bench = Bench::with_versions(count);
    for number in 1..=count {
        bench
            .deploy(version("orders", number as u32))
            .expect("started");
    }
    let steps_back = std::iter::from_fn(|| bench.deploy(back("orders")).ok());
    assert_eq!(steps_back.count(), VERSIONS_REMEMBERED_MAX);
    bench.deploy(version("orders", 1)).expect("started");
    bench.deploy(back("orders")).expect("taken back");
    let taken_back = bench.deployment().taken_back;
    assert_eq!(taken_back.len(), VERSIONS_REMEMBERED_MAX);
    assert_eq!(taken_back.last().map(|last| last.version), Some(1));
}

#[test]
fn group_is_stored_even_if_the_version_runs_already() {
    let mut bench = Bench::with_versions(1);
    bench.deploy(to("orders")).expect("started");
    bench
        .deploy(DeployFlowRequest {
            group: "shop".into(),
            ..to("orders")
        })
        .expect("accepted");
    bench.deploy(to("orders")).expect("accepted");
    assert_eq!(bench.deployment().group, "shop");
}

#[test]
fn wrong_requests_name_their_field() {
    let mut bench = Bench::with_versions(1);
    for (request, field) in [
        (
            DeployFlowRequest {
                version: 1,
                ..back("orders")
            },
            "version",
        ),
        (
            DeployFlowRequest {
                from: "default".into(),
                ..to("orders")
            },
            "from",
        ),
        (
            DeployFlowRequest {
                from: "a b".into(),
                ..to("orders")
            },
            "from",
        ),
        (
            DeployFlowRequest {
                group: "G".into(),
                ..to("orders")
            },
            "group",
        ),
        (
            DeployFlowRequest {
                reason: "why".into(),
                ..to("orders")
            },
            "reason",
        ),
        (
            DeployFlowRequest {
                reason: "a\nb".into(),
                ..back("orders")
            },
            "reason",
        ),
        (
            DeployFlowRequest {
                reason: "x".repeat(RESOURCE_TEXT_CHARS_MAX + 1),
                ..back("orders")
            },
            "reason",
        ),
    ] {
        assert_eq!(pointers(bench.deploy_as(Scope::open(), request)), [field]);
    }
}

#[test]
fn other_environments_wait_until_all_nodes_know_them() {
    let mut bench = Bench::with_versions(1);
    bench.catalog.set_level(Feature::Environments.level() - 1);
    let start = CatalogCommand::Start {
        scope: Scope::open(),
        flow: "orders@staging".into(),
        version: 0,
        without_workers: false,
        request_id: "r".into(),
    };
    assert_eq!(pointers(bench.ask(start)), ["flow"]);
    assert_eq!(
        pointers(bench.deploy_as(Scope::open(), back("orders"))),
        ["flow"]
    );
    assert!(bench.start(0).is_ok(), "nothing changes for default");
}

#[test]
fn developer_of_staging_leaves_room_for_the_flows_of_production() {
    let mut bench = Bench::new();
    bench.catalog.config.flow_bytes_max = 400_000;
    let mut publish = |scope: Scope, number: usize| {
        let document = DOCUMENT.replace("orders", &format!("orders\ndescription: x{number:0>400}"));
        let request_id = bench.request();
        bench.apply_as(&document, 0, &request_id)?;
        let request_id = bench.request();
        bench.ask(CatalogCommand::Publish {
            scope,
            flow: "orders".into(),
            expected_revision: 0,
            request_id,
        })
    };
    let error = (0..1_000).find_map(|number| publish(environments::of_staging(), number).err());
    assert!(
        matches!(error, Some(Rejection::LimitReached { limit: 200_000, .. })),
        "{error:?}"
    );
    publish(Scope::open(), 1_000).expect("room");
}

#[test]
fn rename_that_would_rewrite_too_many_references_is_rejected() {
    let mut bench = Bench::new();
    let node = |n| format!("{{id: n{n}, componentId: c, function: f, credentials_id: '{n:024x}'}}");
    let nodes = (0..1_000).map(node).collect::<Vec<_>>().join(", ");
    let document = |name| format!("{{name: {name}, multiRoot: true, graph: {{nodes: [{nodes}]}}}}");
    let flow = bench.apply(&document("orders")).flow;
    bench.publish().expect("published");
    for environment in ["a", "b", "c", "d"] {
        bench
            .store(environment, Environment::default())
            .expect("created");
        bench
            .deploy(version(&format!("orders@{environment}"), 1))
            .expect("deployed");
    }
    let row = bench.row();
    let all: Vec<_> = row.deployment_ids(flow).collect();
    assert!(
        bench
            .catalog
            .require_few_uses(&all[..4], &bench.rows)
            .is_ok()
    );
    assert!(bench.catalog.require_few_uses(&all, &bench.rows).is_err());
}
