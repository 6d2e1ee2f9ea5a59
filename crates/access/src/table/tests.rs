//! Tests of the table of access control.

use tidemill_proto::convert;

use super::*;

const OTHER: TenantId = TenantId(7);
const NOW: Timestamp = Timestamp(1_000_000);

fn resource(name: &str, spec: Spec) -> v1::Resource {
    v1::Resource {
        name: name.into(),
        spec: Some(spec),
        ..v1::Resource::default()
    }
}

pub(super) fn user(name: &str, roles: &[&str], disabled: bool) -> v1::Resource {
    let grant = |role: &&str| v1::Grant {
        role: (*role).into(),
        environments: Vec::new(),
    };
    let spec = v1::User {
        grants: roles.iter().map(grant).collect(),
        disabled,
        ..v1::User::default()
    };
    resource(name, Spec::User(spec))
}

pub(super) fn role(name: &str, permissions: &[&str]) -> v1::Resource {
    let spec = v1::Role {
        permissions: permissions.iter().map(|name| (*name).into()).collect(),
        ..v1::Role::default()
    };
    resource(name, Spec::Role(spec))
}

fn token(owner: &str, text: &str, permissions: &[&str], end: Option<Timestamp>) -> v1::Resource {
    let spec = v1::Token {
        owner: Some(Owner::User(owner.into())),
        permissions: permissions.iter().map(|name| (*name).into()).collect(),
        expires_at: end.map(convert::timestamp),
        hash: TokenHash::of(text).to_bytes(),
        ..v1::Token::default()
    };
    resource(text, Spec::Token(spec))
}

pub(super) fn table(resources: Vec<v1::Resource>) -> Table {
    let resources = resources.into_iter();
    Table::new(1, resources.map(|one| (TenantId::DEFAULT, one)).collect())
}

fn scope(table: &Table, text: &str) -> Result<Scope, Refusal> {
    let token = table.token(&TokenHash::of(text), NOW)?;
    Ok(token.scope.clone())
}

fn names(scope: Result<Scope, Refusal>) -> Vec<&'static str> {
    scope.expect("a valid token").permissions.names().collect()
}

#[test]
fn token_has_the_permissions_of_all_roles_of_its_account() {
    let table = table(vec![
        token("ada", "t", &[], None),
        user("ada", &["viewer", "own", "gone"], false),
        role("own", &["logs.read", "permission.of.a.later.release"]),
    ]);
    let scope = scope(&table, "t");
    let known = ["flows.read", "executions.read", "logs.read"];
    assert_eq!(names(scope.clone()), known);
    assert_eq!(&*scope.expect("a valid token").actor, "user:ada");
}

#[test]
fn permissions_of_a_token_are_limited_to_its_own_list() {
    let table = table(vec![
        user("ada", &["viewer"], false),
        token("ada", "some", &["flows.read", "flows.write"], None),
        token("ada", "none", &["permission.of.a.later.release"], None),
    ]);
    assert_eq!(names(scope(&table, "some")), ["flows.read"]);
    assert_eq!(names(scope(&table, "none")), [""; 0]);
}

#[test]
fn token_is_rejected_when_it_is_unknown_expired_or_disabled() {
    let later = Timestamp(NOW.0 + 1);
    let table = table(vec![
        user("ada", &["admin"], false),
        user("bob", &["admin"], true),
        token("ada", "valid", &[], Some(later)),
        token("ada", "expired", &[], Some(NOW)),
        token("bob", "disabled", &[], None),
        token("eve", "without account", &[], None),
    ]);
    assert!(scope(&table, "valid").is_ok());
    for (text, refusal) in [
        ("expired", Refusal::Expired),
        ("disabled", Refusal::Disabled),
        ("without account", Refusal::Unknown),
        ("nothing", Refusal::Unknown),
    ] {
        assert_eq!(scope(&table, text), Err(refusal), "{text}");
    }
}

#[test]
fn invitation_is_no_token() {
    let invitation = v1::Token {
        owner: Some(Owner::User("ada".into())),
        invitation: true,
        hash: TokenHash::of("i").to_bytes(),
        ..v1::Token::default()
    };
    let table = table(vec![
        user("ada", &["admin"], false),
        resource("i", Spec::Token(invitation)),
        token("ada", "t", &[], None),
    ]);
    assert_eq!(scope(&table, "i"), Err(Refusal::Invitation));
    let invited = |text| table.invitation(&TokenHash::of(text), NOW).is_ok();
    assert!(invited("i") && !invited("t"));
}

#[test]
fn last_use_is_reported_for_a_limited_number_of_tokens() {
    let names: Vec<String> = (0..=TOKENS_REPORTED_MAX).map(|n| n.to_string()).collect();
    let mut resources = vec![user("ada", &[], false)];
    resources.extend(names.iter().map(|name| token("ada", name, &[], None)));
    let table = table(resources);
    assert_eq!(table.unreported(), []);
    for name in &names {
        let now = Timestamp::from_millis(1_000_000);
        let token = table.token(&TokenHash::of(name), now);
        token.expect("a valid token").note_use(now);
    }
    assert_eq!(table.unreported().len(), TOKENS_REPORTED_MAX);
}

#[test]
fn account_and_roles_of_another_tenant_do_not_count() {
    let table = Table::new(
        1,
        vec![
            (TenantId::DEFAULT, user("ada", &["own"], false)),
            (TenantId::DEFAULT, token("ada", "a", &[], None)),
            (TenantId::DEFAULT, token("bob", "b", &[], None)),
            (OTHER, role("own", &["logs.read"])),
            (OTHER, user("bob", &["own"], false)),
            (OTHER, token("bob", "other", &[], None)),
        ],
    );
    assert_eq!(names(scope(&table, "a")), [""; 0]);
    assert_eq!(scope(&table, "b"), Err(Refusal::Unknown));
    let other = scope(&table, "other");
    assert_eq!(other.clone().map(|scope| scope.tenant), Ok(OTHER));
    assert_eq!(names(other), ["logs.read"]);
    assert_eq!(table.explain(OTHER, "user:ada", "logs.read"), None);
}

#[test]
fn only_accounts_of_the_tenant_default_have_permissions_for_the_cluster() {
    let accounts = |tenant, token_text| {
        let all: Vec<_> = Permissions::ALL.names().collect();
        [
            user("ada", &["admin"], false),
            user("bob", &["own"], false),
            role("own", &all),
            token("ada", &format!("ada {token_text}"), &[], None),
            token("bob", &format!("bob {token_text}"), &[], None),
        ]
        .map(|resource| (tenant, resource))
    };
    let acme = v1::Tenant {
        number: OTHER.0,
        ..v1::Tenant::default()
    };
    let acme = (TenantId::DEFAULT, resource("acme", Spec::Tenant(acme)));
    let all = [&accounts(TenantId::DEFAULT, "a")[..], &accounts(OTHER, "b")].concat();
    let table = Table::new(1, [all, vec![acme]].concat());
    let (mut of_default, mut of_other) = (Vec::new(), Vec::new());
    for name in ["ada", "bob"] {
        of_default.push(names(scope(&table, &format!("{name} a"))));
        of_other.push(names(scope(&table, &format!("{name} b"))));
    }
    let all: Vec<_> = Permissions::ALL.names().collect();
    assert_eq!(of_default, [all.clone(), all.clone()]);
    let is_for_cluster = |name: &str| name.starts_with("cluster.") || name.starts_with("tenants.");
    let own: Vec<_> = all
        .into_iter()
        .filter(|name| !is_for_cluster(name))
        .collect();
    assert_eq!(of_other, [own.clone(), own]);
    let shown = [TenantId::DEFAULT, OTHER, TenantId(8)].map(|id| table.tenant_name(id));
    assert_eq!(shown, ["default", "acme", "8"]);
    for (name, expected) in [
        ("ada", (TenantId::DEFAULT, "ada")),
        ("acme/a/b", (OTHER, "a/b")),
        ("default/acme/dev", (TenantId::DEFAULT, "acme/dev")),
        ("default/default/dev", (TenantId::DEFAULT, "default/dev")),
        ("other/ada", (TenantId::DEFAULT, "other/ada")),
    ] {
        assert_eq!(table.tenant_and_user(name), expected);
        assert_eq!(table.login_name(expected.0, expected.1), name);
    }
}

#[test]
fn administrator_is_an_enabled_user_with_the_role_admin() {
    let service = v1::ServiceAccount {
        grants: vec![v1::Grant {
            role: ADMIN.into(),
            environments: Vec::new(),
        }],
        ..v1::ServiceAccount::default()
    };
    let others = vec![
        user("ada", &["developer"], false),
        user("bob", &[ADMIN], true),
        resource("eve", Spec::ServiceAccount(service)),
    ];
    assert!(!table(others.clone()).has_admin());
    let admin = user("eve", &["viewer", ADMIN], false);
    assert!(table([others, vec![admin.clone()]].concat()).has_admin());
    assert!(!Table::new(1, vec![(OTHER, admin)]).has_admin());
}

#[test]
fn takeover_disables_all_other_accounts_of_its_tenant() {
    let resources = vec![
        (OTHER, user("eve", &["admin"], false)),
        (OTHER, token("eve", "hostile", &[], None)),
        (OTHER, user(TAKEOVER, &["admin"], false)),
        (OTHER, token(TAKEOVER, "rescue", &[], None)),
        (TenantId::DEFAULT, user(TAKEOVER, &["admin"], false)),
        (TenantId::DEFAULT, user("ada", &["admin"], false)),
        (TenantId::DEFAULT, token("ada", "operator", &[], None)),
    ];
    let table = Table::new(1, resources);
    assert_eq!(scope(&table, "hostile"), Err(Refusal::Disabled));
    assert!(scope(&table, "rescue").is_ok());
    assert!(scope(&table, "operator").is_ok());
}
