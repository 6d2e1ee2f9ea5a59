//! Tests of the rules for tenants.

use super::*;

#[test]
fn tenant_gets_a_number_that_is_never_used_again() {
    let mut bench = Bench::new();
    let number = |bench: &Bench, name| match bench.resource("tenant", name)?.spec? {
        Spec::Tenant(tenant) => Some(tenant.number),
        other => panic!("{other:?}"),
    };
    let asked = Tenant {
        number: 7,
        ..Tenant::default()
    };
    bench.store("a", asked).expect("created");
    bench.store("b", Tenant::default()).expect("created");
    assert_eq!(
        (number(&bench, "a"), number(&bench, "b")),
        (Some(1), Some(2))
    );
    bench.remove("tenant", "b").expect("deleted");
    bench.fail_over();
    bench.store("b", Tenant::default()).expect("created");
    assert_eq!(number(&bench, "b"), Some(3));
    let described = Tenant {
        description: "Acme".into(),
        ..Tenant::default()
    };
    bench.store("b", described).expect("changed");
    assert_eq!(number(&bench, "b"), Some(3));
    assert_eq!(
        pointers(bench.store("default", Tenant::default())),
        ["/name"]
    );
}

#[test]
fn only_the_tenant_default_has_tenants_and_rights_over_the_cluster() {
    let mut bench = Bench::new();
    let of_other = Scope {
        tenant: TenantId(1),
        permissions: Permissions::of_tenant(TenantId(1)),
        ..Scope::open()
    };
    let answer = bench.send(of_other.clone(), request("a", Tenant::default()));
    assert_eq!(pointers(answer), ["/tenant"]);
    let answer = bench.send(of_other.clone(), request("ops", role(&["cluster.read"])));
    assert!(matches!(answer, Err(Rejection::PermissionNotHeld { .. })));
    // The role means less there, so its administrators can also give it to others.
    let answer = bench.send(of_other, request("eve", user(&["admin"])));
    assert!(answer.expect("created").created);
}

#[test]
fn tenant_is_deleted_with_its_accounts_but_not_with_anything_else() {
    let mut bench = Bench::new();
    bench.store("acme", Tenant::default()).expect("created");
    let of_acme = Scope {
        tenant: TenantId(1),
        ..Scope::open()
    };
    for (name, spec) in [
        ("bob", Spec::from(user(&["admin"]))),
        ("ci", service(&["worker"]).into()),
        ("bob", token("bob").into()),
        ("deployer", role(&["flows.read"]).into()),
    ] {
        let created = bench.send(of_acme.clone(), request(name, spec));
        assert!(created.expect("created").created);
    }
    let document = Box::new(flow::parse(DOCUMENT).expect("valid").remove(0));
    let flow = CatalogCommand::Apply(ApplyFlow {
        scope: of_acme.clone(),
        document,
        document_bytes: 0,
        source: String::new(),
        flow: None,
        expected_revision: 0,
        create_only: false,
        request_id: "flow".into(),
        entropy: 1,
        partitions: 1,
        owners: Vec::new(),
    });
    bench.ask(flow).expect("created");
    let in_use = |by: &str| {
        Err(Rejection::ResourceInUse {
            kind: "tenant",
            name: "acme".into(),
            by: by.into(),
        })
    };
    assert_eq!(
        bench.remove("tenant", "acme"),
        in_use(r#"flow "orders", role "deployer""#)
    );
    let delete = CatalogCommand::Delete {
        scope: of_acme.clone(),
        flow: "orders".into(),
        request_id: "delete flow".into(),
    };
    bench.ask(delete).expect("deleted");
    assert_eq!(bench.remove("tenant", "acme"), in_use(r#"role "deployer""#));
    let request = DeleteResourceRequest {
        kind: "role".into(),
        name: "deployer".into(),
        request_id: "delete role".into(),
        expected_revision: 0,
    };
    let scope = of_acme;
    bench
        .ask(CatalogCommand::DeleteResource { scope, request })
        .expect("deleted");
    assert!(bench.remove("tenant", "acme").expect("deleted").changed);
    for table in [Table::Resource, Table::Reference] {
        let prefix = key::prefix(PartitionId::CATALOG, table);
        let left = bench.catalog.writes.scan_prefix(&bench.rows, &prefix);
        assert_eq!(left, Ok(Vec::new()));
    }
}

#[test]
fn deletions_of_one_tenant_do_not_hold_up_those_of_another() {
    let mut queue = crate::CommandQueue::default();
    for tenant in [1, 1, 1, 2].map(TenantId) {
        let command = CatalogCommand::DeleteResource {
            scope: Scope {
                tenant,
                ..Scope::open()
            },
            request: DeleteResourceRequest::default(),
        };
        queue.push(Catalog::lane(&command), tenant);
    }
    assert_eq!(queue.pop(), Some(TenantId(1)));
    queue.pass_turn();
    assert_eq!(queue.pop(), Some(TenantId(2)));
}

#[test]
fn name_of_a_new_tenant_has_no_slash() {
    let refused = Bench::new().store("acme/east", Tenant::default());
    assert_eq!(pointers(refused), ["/name"]);
}
