//! Tests that tenants do not notice each other in the catalog.

use proptest::{collection::vec, prelude::*};
use tidemill_rows::table::flow_by_name_key;

use super::{drafts::short, *};
use crate::command::PatchFlow;

fn scope(tenant: u32) -> Scope {
    Scope {
        tenant: TenantId(tenant),
        actor: format!("user:{tenant}").into(),
        ..Scope::open()
    }
}

/// Returns the command that applies [`DOCUMENT`], to an existing flow if there is one.
fn apply(tenant: u32, flow: Option<FlowId>, request_id: &str) -> CatalogCommand {
    CatalogCommand::Apply(ApplyFlow {
        scope: scope(tenant),
        document: Box::new(flow::parse(DOCUMENT).expect("valid").remove(0)),
        document_bytes: 0,
        source: String::new(),
        flow,
        expected_revision: 0,
        create_only: false,
        request_id: request_id.into(),
        entropy: u64::from(tenant),
        partitions: 2,
        owners: Vec::new(),
    })
}

fn by_text(tenant: u32, flow: &str) -> [CatalogCommand; 5] {
    commands(&scope(tenant), flow)
}

/// Returns each command that names a flow by a text: patch, publish, start, stop and delete.
pub(super) fn commands(scope: &Scope, flow: &str) -> [CatalogCommand; 5] {
    let (scope, flow) = (scope.clone(), flow.to_owned());
    let request_id = |verb: &str| format!("{verb} {flow}");
    [
        CatalogCommand::Patch(PatchFlow {
            scope: scope.clone(),
            flow: flow.clone(),
            changes: "{}".into(),
            owners: Vec::new(),
            request_id: request_id("patch"),
        }),
        CatalogCommand::Publish {
            scope: scope.clone(),
            flow: flow.clone(),
            expected_revision: 0,
            request_id: request_id("publish"),
        },
        CatalogCommand::Start {
            scope: scope.clone(),
            flow: flow.clone(),
            version: 0,
            without_workers: false,
            request_id: request_id("start"),
        },
        CatalogCommand::Stop {
            scope: scope.clone(),
            flow: flow.clone(),
            cancel_running: true,
            request_id: request_id("stop"),
        },
        CatalogCommand::Delete {
            scope,
            request_id: request_id("delete"),
            flow,
        },
    ]
}

#[test]
fn tenants_use_the_same_names_and_request_ids() {
    let mut bench = Bench::new();
    let flows = [1, 2].map(|tenant| {
        let created = bench.ask(apply(tenant, None, "r1")).expect("applied");
        assert!(created.created, "tenant {tenant}");
        assert_eq!(bench.ask(apply(tenant, None, "r1")), Ok(created.clone()));
        created.flow
    });
    assert_ne!(flows[0], flows[1]);
    for (tenant, flow) in (1..).zip(flows) {
        for command in by_text(tenant, "orders").into_iter().take(4) {
            let reply = bench.ask(command.clone()).expect("accepted");
            assert_eq!(reply.flow, flow, "tenant {tenant}");
            assert_eq!(bench.ask(command), Ok(reply), "tenant {tenant}");
        }
    }
    for record in bench.journal() {
        let tenant = record.tenant.0;
        assert_eq!(record.actor, format!("user:{tenant}"), "{record:?}");
        assert_eq!(record.flow, Some(flows[tenant as usize - 1]), "{record:?}");
    }
}

#[test]
fn flow_of_another_tenant_is_rejected_like_one_that_never_existed() {
    let mut bench = Bench::new();
    let flow = bench.ask(apply(1, None, "r")).expect("applied").flow;
    let records = bench.kinds().len();
    for text in ["orders".to_owned(), flow.to_string(), short(flow)] {
        for command in by_text(2, &text) {
            let answer = bench.ask(command.clone());
            let unknown = Rejection::FlowNotFound(text.clone());
            assert_eq!(answer, Err(unknown), "{command:?}");
        }
    }
    assert_eq!(
        bench.ask(apply(2, Some(flow), "r")),
        Err(Rejection::FlowNotFound(flow.to_string()))
    );
    assert_eq!(bench.kinds().len(), records, "nothing has changed");
}

#[test]
fn changes_of_the_engine_are_recorded_for_the_tenant_of_the_flow() {
    let mut bench = Bench::new();
    let flow = bench.ask(apply(7, None, "r")).expect("applied").flow;
    for command in by_text(7, "orders").into_iter().skip(1).take(2) {
        bench.ask(command).expect("accepted");
    }
    bench.advance(30_000);
    let activation = 1;
    bench
        .ask(CatalogCommand::Disarmed { flow, activation })
        .expect("inactive");
    let journal = bench.journal();
    let [.., failed, stopping, stopped] = &journal[..] else {
        panic!("records are missing")
    };
    for (record, kind) in [
        (failed, "flow.failed"),
        (stopping, "flow.stopping"),
        (stopped, "flow.stopped"),
    ] {
        let found = (&*record.kind, &*record.actor, record.tenant);
        assert_eq!(found, (kind, "system", TenantId(7)));
    }
}

#[test]
fn flows_of_different_tenants_may_have_the_same_short_id() {
    let mut bench = Bench::new();
    let flow = bench.ask(apply(1, None, "r")).expect("applied").flow;
    let mut twin = flow;
    twin.0[15] ^= 1;
    let row = FlowRow {
        tenant: TenantId(2),
        ..FlowRow::default()
    };
    bench.catalog.put_flow(twin, &row);
    for (tenant, expected) in [(1, flow), (2, twin)] {
        let found = bench
            .catalog
            .find(&scope(tenant), &short(flow), &bench.rows);
        assert_eq!(found.expect("found").flow, expected, "tenant {tenant}");
    }
}

#[test]
fn id_of_a_flow_wins_over_the_name_of_another() {
    let mut bench = Bench::new();
    let flow = bench.ask(apply(1, None, "r")).expect("applied").flow;
    let short = short(flow);
    let other = FlowId([9; 16]);
    let row = FlowRow {
        tenant: TenantId(1),
        ..FlowRow::default()
    };
    bench.catalog.put_flow(other, &row);
    let key = flow_by_name_key(TenantId(1), &short);
    let id = bytes::Bytes::copy_from_slice(&other.0);
    bench.catalog.writes.put(key, id);
    let found = bench.catalog.find(&scope(1), &short, &bench.rows);
    assert_eq!(found.expect("found").flow, flow);
}

/// Returns the answers that tenant 1 gets when this number of tenants send random requests.
fn heard(rounds: &[[u8; 2]], tenants: u32) -> Vec<Result<CatalogReply, Rejection>> {
    let mut bench = Bench::new();
    let mut heard = Vec::new();
    for numbers in rounds {
        // The first tenant comes last, so that the other one can get in its way.
        for tenant in (1..=tenants).rev() {
            let number = numbers[tenant as usize - 1];
            let request_id = format!("r{}", number % 16);
            let (scope, flow) = (scope(tenant), "orders".to_owned());
            let command = match number / 16 {
                0..=4 => apply(tenant, None, &request_id),
                5..=8 => CatalogCommand::Publish {
                    scope,
                    flow,
                    expected_revision: 0,
                    request_id,
                },
                9..=12 => CatalogCommand::Start {
                    scope,
                    flow,
                    version: 0,
                    without_workers: false,
                    request_id,
                },
                _ => CatalogCommand::Delete {
                    scope,
                    flow,
                    request_id,
                },
            };
            let answer = bench.ask(command);
            if tenant == 1 {
                heard.push(answer);
            }
        }
        // A start fails after 30 seconds without an answer, so the flow can be deleted again.
        bench.advance(10_000);
    }
    heard
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    #[test]
    fn tenant_gets_the_same_answers_whether_another_one_is_busy_or_not(
        rounds in vec(any::<[u8; 2]>(), 1..60)
    ) {
        prop_assert_eq!(heard(&rounds, 1), heard(&rounds, 2));
    }
}
