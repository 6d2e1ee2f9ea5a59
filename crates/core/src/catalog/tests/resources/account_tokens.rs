//! Tests of tokens: who may give, change and delete them, and when nodes read the accounts again.

use super::{connections::connection, *};
use crate::resource::{limit_of_creator, token_permissions};

fn delete(bench: &mut Bench, scope: Scope, name: &str) -> Result<CatalogReply, Rejection> {
    let request = DeleteResourceRequest {
        kind: "token".into(),
        name: name.into(),
        request_id: bench.request(),
        expected_revision: 0,
    };
    bench.ask(CatalogCommand::DeleteResource { scope, request })
}

fn limited(owner: &str, permissions: &[&str]) -> Token {
    Token {
        permissions: role(permissions).permissions,
        ..token(owner)
    }
}

#[test]
fn token_is_changed_only_by_callers_with_all_permissions_of_its_account() {
    let mut bench = Bench::new();
    bench.store("ada", user(&["admin"])).expect("created");
    bench.store("bob", user(&["viewer"])).expect("created");
    // The token itself allows little, but its loss would still harm the administrator.
    let own = limited("ada", &["flows.read", "flows.write"]);
    bench.store("of-ada", own).expect("created");
    bench.store("of-bob", token("bob")).expect("created");
    let eve = caller(&[
        "flows.read",
        "flows.write",
        "executions.read",
        "access.write",
    ]);
    let reduced = bench.send(
        eve.clone(),
        request("of-ada", limited("ada", &["flows.read"])),
    );
    assert!(matches!(reduced, Err(Rejection::PermissionMissing { .. })));
    let moved = bench.send(eve.clone(), request("of-ada", token("bob")));
    assert!(matches!(moved, Err(Rejection::PermissionMissing { .. })));
    let deleted = delete(&mut bench, eve.clone(), "of-ada");
    assert!(matches!(deleted, Err(Rejection::PermissionMissing { .. })));
    assert!(delete(&mut bench, eve, "of-bob").expect("deleted").changed);
    // Everybody can delete the own token, for example to log out.
    let ada = Scope {
        actor: "user:ada".into(),
        ..caller(&["flows.read", "flows.write", "access.write"])
    };
    assert!(delete(&mut bench, ada, "of-ada").expect("deleted").changed);
}

#[test]
fn token_never_allows_more_than_its_creator_could_give() {
    let mut bench = Bench::new();
    bench.store("bob", user(&["viewer"])).expect("created");
    let eve = caller(&["flows.read", "executions.read", "access.write"]);
    // The account does not have this permission yet.
    let later = limited("bob", &["flows.read", "cluster.write"]);
    let refused = bench.send(eve.clone(), request("t", later));
    assert!(matches!(refused, Err(Rejection::PermissionNotHeld { .. })));
    // `CreateToken` uses this limit if the caller chooses none.
    let given = Token {
        permissions: limit_of_creator(&eve),
        ..token("bob")
    };
    assert!(bench.send(eve.clone(), request("t", given.clone())).is_ok());
    let now_admin = token_permissions(&given, Permissions::ALL);
    assert_eq!(now_admin, eve.permissions);
    let unlimited = bench.send(eve, request("t", token("bob")));
    assert_eq!(pointers(unlimited), ["/token/permissions"]);
    // An administrator can give everything, also what the account gets later.
    assert_eq!(limit_of_creator(&Scope::open()), Vec::<String>::new());
    assert!(bench.store("new", token("bob")).expect("accepted").created);
}

#[test]
fn planted_token_gains_nothing_from_the_document_of_an_administrator() {
    let mut bench = Bench::new();
    bench.store("ada", user(&["admin"])).expect("created");
    bench.store("bob", user(&["viewer"])).expect("created");
    let eve = caller(&["flows.read", "executions.read", "access.write"]);
    let given = ["flows.read", "executions.read"];
    let planted = request("ci", limited("bob", &given));
    bench.send(eve, planted).expect("created");
    bench.store("bob", user(&["admin"])).expect("promoted");
    for (document, pointer) in [
        (token("ada"), "/token"),
        (limited("ada", &given), "/token"),
        (token("bob"), "/token/permissions"),
        (limited("bob", &["cluster.write"]), "/token/permissions"),
    ] {
        assert_eq!(pointers(bench.store("ci", document)), [pointer]);
    }
    let reduced = bench.store("ci", limited("bob", &["flows.read"]));
    assert!(reduced.expect("accepted").changed);
}

#[test]
fn document_without_an_end_does_not_make_a_token_endless() {
    let mut bench = Bench::new();
    bench.store("bob", user(&["viewer"])).expect("created");
    let end = prost_types::Timestamp {
        seconds: 4_000_000_000,
        nanos: 0,
    };
    let login = Token {
        expires_at: Some(end),
        temporary: true,
        ..token("bob")
    };
    bench.store("t", login).expect("created");
    bench.store("t", token("bob")).expect("changed");
    let stored = bench.resource("token", "t").expect("a token");
    let Some(Spec::Token(token)) = stored.spec else {
        panic!("not a token: {stored:?}");
    };
    assert_eq!((token.expires_at, token.temporary), (Some(end), true));
}

#[test]
fn nobody_creates_a_token_for_an_account_with_more_permissions() {
    let mut bench = Bench::new();
    bench.store("ada", user(&["admin"])).expect("created");
    let eve = caller(&["flows.read", "executions.read", "access.write"]);
    for temporary in [false, true] {
        let given = Token {
            temporary,
            ..limited("ada", &["flows.read"])
        };
        let refused = bench.send(eve.clone(), request("t", given));
        assert!(matches!(refused, Err(Rejection::PermissionMissing { .. })));
    }
    assert_eq!(bench.resource("token", "t"), None);
}

#[test]
fn token_does_not_move_to_another_account() {
    let mut bench = Bench::new();
    let roles = user(&["viewer", "worker"]);
    for name in ["eve", "vic"] {
        bench.store(name, roles.clone()).expect("created");
    }
    let permissions = ["flows.read", "executions.read", "tasks.work"];
    let eve = caller(&[&permissions[..], &["access.write"]].concat());
    // An administrator has created both, and `eve` knows them. Later, `vic` may become an administrator too.
    let later = limited("eve", &["flows.read", "cluster.write"]);
    for (name, own) in [("all", token("eve")), ("later", later)] {
        bench.store(name, own.clone()).expect("created");
        let moved = Token {
            owner: Some(Owner::User("vic".into())),
            ..own
        };
        assert!(bench.send(eve.clone(), request(name, moved)).is_err());
    }
}

#[test]
fn name_of_a_user_cannot_be_the_id_of_another_account() {
    let mut bench = Bench::new();
    for name in ["service:billing", "user:ada"] {
        let answer = bench.store(name, user(&["viewer"]));
        let Err(Rejection::InvalidDocument(problems)) = answer else {
            panic!("{name}: {answer:?}");
        };
        assert_eq!(problems[0].pointer, "/name");
    }
}

#[test]
fn worker_with_limited_components_cannot_lift_its_limit() {
    let mut bench = Bench::new();
    let worker = |components: &[&str]| ServiceAccount {
        components: components.iter().map(ToString::to_string).collect(),
        ..ServiceAccount::default()
    };
    bench.store("own", worker(&["only"])).expect("created");
    bench.store("other", worker(&[])).expect("created");
    let own = Scope {
        actor: "service:own".into(),
        ..Scope::open()
    };
    let of = |name: &str| Token {
        owner: Some(Owner::ServiceAccount(name.into())),
        ..token("")
    };
    for request in [
        request("own", worker(&[])),
        request("new", worker(&[])),
        request("eve", user(&[])),
        request("t", of("other")),
    ] {
        let answer = bench.send(own.clone(), request);
        assert!(
            matches!(answer, Err(Rejection::Invalid { .. })),
            "{answer:?}"
        );
    }
    let renewed = bench.send(own, request("t", of("own")));
    assert!(renewed.expect("its own token").created);
}

#[test]
fn changes_of_accounts_and_roles_are_counted_for_access_control() {
    let mut bench = Bench::new();
    let revision = |bench: &Bench| {
        let row = bench.rows.get(&access_revision_key()).expect("rows");
        row.map(|bytes| bytes.to_vec())
    };
    bench.apply(DOCUMENT);
    assert_eq!(revision(&bench), None);
    bench.store("ada", user(&[])).expect("created");
    bench.store("ada", user(&[])).expect("accepted");
    assert_eq!(revision(&bench), Some(1_u64.to_be_bytes().to_vec()));
    bench.fail_over();
    bench.remove("user", "ada").expect("deleted");
    assert_eq!(revision(&bench), Some(2_u64.to_be_bytes().to_vec()));
}

#[test]
fn resources_of_a_tenant_are_limited_together() {
    let mut bench = Bench::new();
    let large = || ServiceAccount {
        components: vec!["\u{1f30a}".repeat(128); 1_000],
        ..ServiceAccount::default()
    };
    let fill = |bench: &mut Bench, prefix: &str, account: ServiceAccount| {
        let mut answers = (0..2_000).map(|n| bench.store(&format!("{prefix}{n}"), account.clone()));
        let is_full = |answer| matches!(answer, Err(Rejection::LimitReached { .. }));
        answers.position(is_full).expect("there is a limit") as u64
    };
    bench.store("ada", user(&[])).expect("created");
    let count = fill(&mut bench, "large", large());
    assert_eq!(count, TENANT_RESOURCE_BYTES_MAX / 580_000);
    bench
        .store("staging", Environment::default())
        .expect("created");
    let staged = bench.store("shop@staging", connection());
    assert!(
        matches!(staged, Err(Rejection::LimitReached { .. })),
        "{staged:?}"
    );
    assert!(fill(&mut bench, "small", service(&[])) > 0);

    // A full tenant can still log in and disable accounts, and others notice nothing.
    let login = Token {
        temporary: true,
        ..token("ada")
    };
    assert!(bench.store("lasting", token("ada")).is_err());
    bench.store("login", login).expect("created");
    let disabled = ServiceAccount {
        disabled: true,
        ..large()
    };
    bench.store("large0", disabled).expect("changed");
    let other = Scope {
        tenant: TenantId(1),
        ..Scope::open()
    };
    bench
        .send(other, request("large", large()))
        .expect("created");
    for name in ["large0", "large1"] {
        bench.remove("service_account", name).expect("deleted");
    }
    assert_eq!(fill(&mut bench, "again", large()), 1);

    // An older leader deletes an account without counting its size.
    let id = crate::resource::id::<ServiceAccount>("large2");
    bench.rows.apply(&[
        tidemill_rows::Mutation::Delete {
            key: tidemill_rows::table::resource_key(TenantId::DEFAULT, &id),
        },
        tidemill_rows::Mutation::Put {
            key: access_revision_key(),
            value: 1_000_000_u64.to_be_bytes().to_vec().into(),
        },
    ]);
    bench.fail_over();
    assert_eq!(fill(&mut bench, "later", large()), 1);
}

#[test]
fn account_is_deleted_with_all_the_tokens_that_it_can_have() {
    let mut bench = Bench::new();
    bench.store("ada", user(&[])).expect("created");
    for n in 0..ACCOUNT_TOKENS_MAX {
        bench
            .store(&format!("t{n}"), token("ada"))
            .expect("created");
    }
    let ada = Scope {
        actor: "user:ada".into(),
        ..Scope::open()
    };
    let login = Token {
        temporary: true,
        ..token("ada")
    };
    let limited = Token {
        permissions: role(&["flows.read"]).permissions,
        ..login.clone()
    };
    for (kind, creator, login) in [
        ("issued", Scope::open(), &login),
        ("login", ada.clone(), &login),
        ("limited", ada, &limited),
    ] {
        for n in 0..=TEMPORARY_TOKENS_MAX {
            let login = request(&format!("{kind}{n}"), login.clone());
            bench.send(creator.clone(), login).expect("created");
        }
    }
    let before = bench.journal().len();
    assert!(bench.remove("user", "ada").expect("deleted").changed);
    assert_eq!(bench.journal().len(), before + RESOURCES_DELETED_MAX);
    for table in [Table::Resource, Table::Reference] {
        let left = bench
            .catalog
            .writes
            .scan_prefix(&bench.rows, &key::prefix(PartitionId::CATALOG, table));
        assert_eq!(left, Ok(Vec::new()));
    }
}

#[test]
fn account_is_disabled_although_the_reserve_is_used_up() {
    use tidemill_rows::table::{TenantResourcesRow, tenant_resources_key};

    let mut bench = Bench::new();
    bench.store("eve", user(&[])).expect("created");
    let full = TenantResourcesRow {
        bytes: 2 * TENANT_RESOURCE_BYTES_MAX,
        revision: 1,
    };
    let key = tenant_resources_key(TenantId::DEFAULT);
    bench.catalog.writes.put(key, full.to_bytes());
    let eve = |name: &str, disabled| User {
        display_name: name.into(),
        disabled,
        ..user(&[])
    };
    assert!(bench.store("eve", eve("E", false)).is_err());
    bench.store("eve", eve("", true)).expect("disabled");
    assert!(bench.store("eve", eve("E", true)).is_err());
}

#[test]
fn invitation_is_not_prolonged() {
    let mut bench = Bench::new();
    bench.store("ada", user(&[])).expect("created");
    let until = |seconds| Token {
        invitation: true,
        expires_at: Some(ApiTimestamp { seconds, nanos: 0 }),
        ..token("ada")
    };
    bench.store("i", until(4_000_000_001)).expect("created");
    bench.store("i", until(4_000_000_000)).expect("shortened");
    assert_eq!(
        pointers(bench.store("i", until(4_000_000_001))),
        ["/token/expiresAt"]
    );
}

#[test]
fn small_changes_leave_the_reserve_for_logins() {
    use tidemill_rows::table::{TenantResourcesRow, tenant_resources_key};

    let mut bench = Bench::new();
    bench.store("eve", user(&[])).expect("created");
    let full = TenantResourcesRow {
        bytes: TENANT_RESOURCE_BYTES_MAX / 4 * 7,
        revision: 1,
    };
    let key = tenant_resources_key(TenantId::DEFAULT);
    bench.catalog.writes.put(key, full.to_bytes());
    let is_full = |answer| matches!(answer, Err(Rejection::LimitReached { .. }));
    for disabled in [false, true] {
        let named = User {
            display_name: "E".into(),
            disabled,
            ..user(&[])
        };
        assert!(is_full(bench.store("eve", named)));
    }
    let login = |description: &str| Token {
        temporary: true,
        description: description.into(),
        ..token("eve")
    };
    bench.store("login", login("")).expect("created");
    assert!(is_full(bench.store("login", login("longer"))));
    let large = login(&"\u{1f30a}".repeat(RESOURCE_TEXT_CHARS_MAX));
    assert!(is_full(bench.store("large", large)));
}
