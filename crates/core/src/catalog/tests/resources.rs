//! Tests of the rules for resources: those of all kinds, then those of each kind.

mod account_names;
mod account_tokens;
mod agents;
mod authors;
mod connections;
mod demoted;
mod deploying;
mod environments;
mod limited_logins;
mod logins;
mod passwords;
mod roles;
mod settings;
mod single_sign_on;
mod tenants;
mod tokens;

pub(super) use self::connections::add_seal;

use prost_types::Timestamp as ApiTimestamp;
use tidemill_api::{
    KINDS,
    v1::{
        self, ApplyResourceRequest, CodeSettings, DeleteResourceRequest, Environment, Grant, Role,
        ServiceAccount, Tenant, Token, User, resource::Spec, token::Owner,
    },
};
use tidemill_rows::table::{ResourceId, access_revision_key};
use tidemill_types::{
    Permissions,
    limits::{
        ACCOUNT_TOKENS_MAX, GRANTS_MAX, RESOURCE_LABELS_MAX, RESOURCE_NAME_CHARS_MAX,
        RESOURCE_TEXT_CHARS_MAX, RESOURCES_DELETED_MAX, TEMPORARY_TOKENS_MAX,
        TENANT_RESOURCE_BYTES_MAX,
    },
};

use super::*;
use crate::resource::Resources;

fn request(name: &str, spec: impl Into<Spec>) -> ApplyResourceRequest {
    ApplyResourceRequest {
        resource: Some(v1::Resource {
            name: name.into(),
            spec: Some(spec.into()),
            ..v1::Resource::default()
        }),
        ..ApplyResourceRequest::default()
    }
}

fn caller(permissions: &[&str]) -> Scope {
    let permissions = permissions
        .iter()
        .filter_map(|name| Permissions::named(name));
    Scope {
        actor: "user:eve".into(),
        permissions: permissions.fold(Permissions::default(), Permissions::and),
        ..Scope::open()
    }
}

fn role(permissions: &[&str]) -> Role {
    Role {
        permissions: permissions.iter().map(|name| (*name).into()).collect(),
        ..Role::default()
    }
}

fn grants(roles: &[&str]) -> Vec<Grant> {
    let grant = |role: &&str| Grant {
        role: (*role).into(),
        environments: Vec::new(),
    };
    roles.iter().map(grant).collect()
}

fn user(roles: &[&str]) -> User {
    User {
        grants: grants(roles),
        ..User::default()
    }
}

fn service(roles: &[&str]) -> ServiceAccount {
    ServiceAccount {
        grants: grants(roles),
        ..ServiceAccount::default()
    }
}

fn token(owner: &str) -> Token {
    Token {
        owner: Some(Owner::User(owner.into())),
        hash: vec![7; 32].into(),
        last_four: "abcd".into(),
        ..Token::default()
    }
}

impl Bench {
    fn send(
        &mut self,
        scope: Scope,
        mut request: ApplyResourceRequest,
    ) -> Result<CatalogReply, Rejection> {
        if request.request_id.is_empty() {
            request.request_id = self.request();
        }
        self.ask(CatalogCommand::ApplyResource { scope, request })
    }

    pub(super) fn store(
        &mut self,
        name: &str,
        spec: impl Into<Spec>,
    ) -> Result<CatalogReply, Rejection> {
        self.send(Scope::open(), request(name, spec))
    }

    fn remove(&mut self, kind: &str, name: &str) -> Result<CatalogReply, Rejection> {
        let request = DeleteResourceRequest {
            kind: kind.into(),
            name: name.into(),
            request_id: self.request(),
            expected_revision: 0,
        };
        let scope = Scope::open();
        self.ask(CatalogCommand::DeleteResource { scope, request })
    }

    pub(super) fn resource(&self, kind: &str, name: &str) -> Option<v1::Resource> {
        let kind = KINDS.iter().find(|known| known.name == kind);
        let id = ResourceId {
            kind: kind.expect("a kind").number,
            name: name.into(),
        };
        Resources::new(TenantId::DEFAULT, &self.catalog.writes, &self.rows)
            .stored(&id)
            .expect("no damage")
    }
}

/// Returns the JSON pointers of all problems that a rejection contains.
fn pointers(answer: Result<CatalogReply, Rejection>) -> Vec<String> {
    match answer {
        Err(Rejection::InvalidDocument(problems)) => problems
            .into_iter()
            .map(|problem| problem.pointer)
            .collect(),
        Err(Rejection::Invalid { field, .. }) => vec![field],
        other => panic!("expected a rejection of fields, not {other:?}"),
    }
}

#[test]
fn resource_of_every_kind_is_created_changed_and_deleted_with_one_record_each() {
    let mut bench = Bench::new();
    bench.store("owner", user(&[])).expect("created");
    bench.apply(&DOCUMENT.replace("orders", "x"));
    let specs: [Spec; 11] = [
        v1::Agent::default().into(),
        Environment::default().into(),
        role(&["flows.read"]).into(),
        user(&["viewer"]).into(),
        service(&["worker"]).into(),
        token("owner").into(),
        Tenant::default().into(),
        connections::connection().into(),
        CodeSettings::default().into(),
        connections::alert().into(),
        connections::pause(bench.now.plus_millis(3_600_000)).into(),
    ];
    assert_eq!(specs.len(), KINDS.len());
    for spec in specs {
        let kind = spec.kind().name;
        if kind == "pause" {
            bench
                .store("x", connections::connection())
                .expect("created");
        }
        let before = bench.journal().len();
        let created = bench.store("x", spec.clone()).expect("created");
        assert!(created.created && created.changed, "{kind}");
        let same = bench.store("x", spec.clone()).expect("accepted");
        assert!(!same.created && !same.changed, "{kind}");
        bench.now = bench.now.plus_millis(1_000);
        let mut labelled = request("x", spec);
        let resource = labelled.resource.as_mut().expect("a resource");
        resource.labels.insert("team".into(), "a".into());
        // Clients send back what they have read, but only the server sets these fields.
        (resource.revision, resource.updated_by) = (70, "me".into());
        let changed = bench.send(
            caller(&[
                "flows.read",
                "executions.read",
                "executions.start",
                "tasks.work",
            ]),
            labelled,
        );
        let changed = changed.expect("changed");
        assert!(!changed.created && changed.changed, "{kind}");
        let stored = bench.resource(kind, "x").expect("a resource");
        assert_eq!((stored.revision, &*stored.updated_by), (2, "user:eve"));
        assert!(stored.created_at.map(|at| at.seconds) < stored.updated_at.map(|at| at.seconds));
        assert!(bench.remove(kind, "x").expect("deleted").changed, "{kind}");
        assert!(
            !bench.remove(kind, "x").expect("accepted").changed,
            "{kind}"
        );
        assert_eq!(bench.resource(kind, "x"), None);
        let records: Vec<_> = bench.journal()[before..]
            .iter()
            .map(|record| {
                assert_eq!(record.detail, "x");
                assert_eq!(
                    record.payload_hash.is_some(),
                    !record.kind.ends_with("deleted")
                );
                (record.kind.clone(), record.number, record.actor.clone())
            })
            .collect();
        let record = |event: &str, number: u64, actor: &str| {
            (format!("{kind}.{event}"), number, actor.to_owned())
        };
        let expected = [
            record("created", 1, "client"),
            record("changed", 2, "user:eve"),
            record("deleted", 2, "client"),
        ];
        assert_eq!(records, expected);
    }
}

#[test]
fn repeated_request_gets_the_first_answer_after_a_change_of_leader() {
    let mut bench = Bench::new();
    bench.store("ada", user(&[])).expect("created");
    let with_id = |spec: Spec| ApplyResourceRequest {
        request_id: "same".into(),
        ..request("x", spec)
    };
    let first = bench.send(Scope::open(), with_id(token("ada").into()));
    assert!(first.as_ref().expect("created").created);
    bench.fail_over();
    bench.remove("token", "x").expect("deleted");
    // The server draws another secret for each attempt, and the request is still the same.
    let again = Token {
        hash: vec![8; 32].into(),
        last_four: "wxyz".into(),
        ..token("ada")
    };
    assert_eq!(bench.send(Scope::open(), with_id(again.into())), first);
    assert_eq!(bench.resource("token", "x"), None);
    let other = bench.send(Scope::open(), with_id(Environment::default().into()));
    assert_eq!(other, Err(Rejection::RequestIdReused("same".into())));
}

#[test]
fn repeated_deletion_does_not_delete_a_new_resource() {
    let mut bench = Bench::new();
    let delete = CatalogCommand::DeleteResource {
        scope: Scope::open(),
        request: DeleteResourceRequest {
            kind: "environment".into(),
            name: "staging".into(),
            request_id: "r".into(),
            expected_revision: 0,
        },
    };
    assert!(!bench.ask(delete.clone()).expect("accepted").changed);
    bench
        .store("staging", Environment::default())
        .expect("created");
    assert!(!bench.ask(delete).expect("accepted").changed);
    assert!(bench.resource("environment", "staging").is_some());
}

#[test]
fn change_is_rejected_when_the_revision_differs_or_the_resource_must_be_new() {
    let mut bench = Bench::new();
    let expecting = |expected_revision, create_only| ApplyResourceRequest {
        expected_revision,
        create_only,
        ..request("staging", Environment::default())
    };
    let mismatch = |current| {
        let expected = 7;
        Err(Rejection::RevisionMismatch { expected, current })
    };
    assert_eq!(bench.send(Scope::open(), expecting(7, false)), mismatch(0));
    assert!(
        bench
            .send(Scope::open(), expecting(0, true))
            .expect("created")
            .created
    );
    assert_eq!(bench.send(Scope::open(), expecting(7, false)), mismatch(1));
    assert!(bench.send(Scope::open(), expecting(1, false)).is_ok());
    let exists = bench.send(Scope::open(), expecting(0, true));
    assert!(matches!(exists, Err(Rejection::ResourceExists { .. })));
    let delete = CatalogCommand::DeleteResource {
        scope: Scope::open(),
        request: DeleteResourceRequest {
            kind: "environment".into(),
            name: "staging".into(),
            request_id: "d".into(),
            expected_revision: 7,
        },
    };
    assert_eq!(bench.ask(delete), mismatch(1));
}

#[test]
fn names_labels_and_texts_are_limited() {
    let mut bench = Bench::new();
    let longest = "é".repeat(RESOURCE_NAME_CHARS_MAX);
    assert!(bench.store(&longest, role(&[])).is_ok());
    for name in ["", "a\nb", "a\0", &format!("{longest}é")] {
        let answer = bench.store(name, role(&[]));
        assert_eq!(pointers(answer), ["/name"], "{name:?}");
    }
    let labelled = |count: usize, key: &str, value: &str| {
        let mut request = request("x", Environment::default());
        let labels = (0..count).map(|n| (format!("{key}{n}"), value.to_owned()));
        request.resource.as_mut().expect("a resource").labels = labels.collect();
        request
    };
    assert!(
        bench
            .send(Scope::open(), labelled(RESOURCE_LABELS_MAX, "k", "v"))
            .is_ok()
    );
    for request in [
        labelled(RESOURCE_LABELS_MAX + 1, "k", "v"),
        labelled(1, &"k".repeat(100), "v"),
        labelled(1, "k", &"v".repeat(201)),
    ] {
        assert_eq!(pointers(bench.send(Scope::open(), request)), ["/labels"]);
    }
    let description = "d".repeat(RESOURCE_TEXT_CHARS_MAX + 1);
    let long = bench.store("x", Environment { description });
    assert_eq!(pointers(long), ["/environment/description"]);
    let nothing = bench.send(Scope::open(), ApplyResourceRequest::default());
    assert_eq!(pointers(nothing), ["/name", ""]);
}

#[test]
fn resource_that_others_use_cannot_be_deleted() {
    let mut bench = Bench::new();
    let missing = bench.store("ada", user(&["viewer", "own"]));
    assert_eq!(pointers(missing), ["/user/grants/1/role"]);
    bench.store("own", role(&["flows.read"])).expect("created");
    bench.store("ada", user(&["own"])).expect("created");
    bench.store("bot", service(&["own"])).expect("created");
    let error = bench.remove("role", "own").expect_err("in use").to_string();
    assert!(
        error.contains(r#"role "own" is used by user "ada" and 1 more"#),
        "{error}"
    );
    bench.remove("user", "ada").expect("deleted");
    let error = bench.remove("role", "own").expect_err("in use").to_string();
    assert!(
        error.contains(r#"role "own" is used by service_account "bot""#),
        "{error}"
    );
    bench.store("bot", service(&[])).expect("changed");
    assert!(bench.remove("role", "own").expect("deleted").changed);
}

#[test]
fn tenants_use_the_same_names_and_not_the_resources_of_each_other() {
    let mut bench = Bench::new();
    let other = Scope {
        tenant: TenantId(7),
        ..Scope::open()
    };
    bench.store("own", role(&["flows.read"])).expect("created");
    let answer = bench.send(other.clone(), request("ada", user(&["own"])));
    assert_eq!(pointers(answer), ["/user/grants/0/role"]);
    let created = bench.send(other.clone(), request("own", role(&["logs.read"])));
    assert!(created.expect("created").created);
    assert!(bench.send(other, request("ada", user(&["own"]))).is_ok());
    assert!(bench.remove("role", "own").expect("deleted").changed);
    assert_eq!(
        bench.journal().last().map(|last| last.tenant),
        Some(TenantId::DEFAULT)
    );
}

#[test]
fn built_in_resources_cannot_be_changed_or_deleted() {
    let mut bench = Bench::new();
    assert_eq!(pointers(bench.store("viewer", role(&[]))), ["/name"]);
    assert_eq!(pointers(bench.store("admin", role(&[]))), ["/name"]);
    assert_eq!(
        pointers(bench.store("default", Environment::default())),
        ["/name"]
    );
    assert_eq!(pointers(bench.remove("role", "viewer")), ["/name"]);
    assert_eq!(pointers(bench.remove("environment", "default")), ["/name"]);
    assert_eq!(pointers(bench.remove("flow", "viewer")), ["kind"]);
    assert!(bench.store("viewer", user(&[])).is_ok(), "another kind");
}

#[test]
fn role_has_only_existing_permissions_that_the_caller_has() {
    let mut bench = Bench::new();
    let unknown = bench.store("own", role(&["flows.read", "flows.raed"]));
    assert_eq!(pointers(unknown), ["/role/permissions/1"]);
    let twice = bench.store("own", role(&["flows.read", "flows.read"]));
    assert_eq!(pointers(twice), ["/role/permissions/1"]);
    let eve = caller(&["flows.read", "access.write"]);
    let more = request("own", role(&["flows.read", "flows.write"]));
    let not_held = Err(Rejection::PermissionNotHeld {
        actor: "user:eve".into(),
        permission: "flows.write",
    });
    assert_eq!(bench.send(eve.clone(), more), not_held);
    assert!(
        bench
            .send(eve, request("own", role(&["flows.read"])))
            .is_ok()
    );
}

#[test]
fn nobody_grants_a_role_with_permissions_that_they_do_not_have() {
    let mut bench = Bench::new();
    bench
        .store("writer", role(&["flows.write"]))
        .expect("created");
    let eve = caller(&["flows.read", "executions.read", "access.write"]);
    assert!(
        bench
            .send(eve.clone(), request("bob", user(&["viewer"])))
            .is_ok()
    );
    for role in ["writer", "operator", "admin"] {
        for spec in [Spec::from(user(&[role])), service(&[role]).into()] {
            let answer = bench.send(eve.clone(), request("bob", spec));
            assert!(
                matches!(answer, Err(Rejection::PermissionNotHeld { .. })),
                "{role}"
            );
        }
    }
    let too_many: Vec<String> = (0..=GRANTS_MAX).map(|n| format!("r{n}")).collect();
    let too_many: Vec<&str> = too_many.iter().map(String::as_str).collect();
    assert_eq!(
        pointers(bench.store("bob", user(&too_many))),
        ["/user/grants"]
    );
    let invalid = bench.store("bob", user(&["viewer", "", "viewer"]));
    assert_eq!(
        pointers(invalid),
        ["/user/grants/1/role", "/user/grants/2/role"]
    );
}

#[test]
fn last_administrator_cannot_be_deleted_disabled_or_demoted() {
    let mut bench = Bench::new();
    let disabled = || User {
        disabled: true,
        ..user(&["admin"])
    };
    bench.store("ada", user(&["admin"])).expect("created");
    bench.store("bob", disabled()).expect("created");
    bench.store("ci", service(&["admin"])).expect("created");
    let last = Err(Rejection::LastAdministrator("ada".into()));
    assert_eq!(bench.remove("user", "ada"), last);
    assert_eq!(bench.store("ada", disabled()), last);
    assert_eq!(bench.store("ada", user(&["tenant-admin"])), last);
    assert!(bench.store("ada", user(&["viewer", "admin"])).is_ok());
    bench.store("bob", user(&["admin"])).expect("enabled");
    assert!(bench.remove("user", "ada").expect("deleted").changed);
    assert_eq!(
        bench.remove("user", "bob"),
        Err(Rejection::LastAdministrator("bob".into()))
    );
}

#[test]
fn token_has_an_owner_and_a_hash_that_never_changes() {
    let mut bench = Bench::new();
    assert_eq!(pointers(bench.store("t", token("ada"))), ["/token/user"]);
    bench.store("ada", user(&[])).expect("created");
    let without = |change: fn(&mut Token)| {
        let mut token = token("ada");
        change(&mut token);
        token
    };
    let no_owner = bench.store("t", without(|token| token.owner = None));
    assert_eq!(pointers(no_owner), ["/token"]);
    let short = bench.store("t", without(|token| token.hash.truncate(31)));
    assert_eq!(pointers(short), ["/token"]);
    bench.store("t", token("ada")).expect("created");
    let other_hash = without(|token| token.hash = vec![9; 32].into());
    assert!(!bench.store("t", other_hash).expect("accepted").changed);
    let described = without(|token| {
        (token.hash, token.last_four) = Default::default();
        token.description = "for CI".into();
    });
    assert!(bench.store("t", described).expect("accepted").changed);
    let stored = bench.resource("token", "t").and_then(|stored| stored.spec);
    let Some(Spec::Token(stored)) = stored else {
        panic!("{stored:?}")
    };
    assert_eq!(
        (stored.hash, &*stored.last_four),
        (token("ada").hash, "abcd")
    );
}

#[test]
fn token_cannot_expire_in_the_past() {
    let mut bench = Bench::new();
    bench.store("ada", user(&[])).expect("created");
    let until = |seconds| Token {
        expires_at: Some(ApiTimestamp { seconds, nanos: 0 }),
        ..token("ada")
    };
    let now = bench.now.as_millis() / 1_000;
    assert_eq!(pointers(bench.store("t", until(now))), ["/token/expiresAt"]);
    assert_eq!(
        pointers(bench.store("t", until(i64::MAX))),
        ["/token/expiresAt"]
    );
    bench.store("t", until(now + 60)).expect("created");
    assert_eq!(
        pointers(bench.store("t", until(now - 1))),
        ["/token/expiresAt"]
    );
    bench.advance(61_000);
    let described = Token {
        description: "expired".into(),
        ..until(now + 60)
    };
    assert!(bench.store("t", described).expect("accepted").changed);
}

#[test]
fn expiry_of_a_token_counts_by_real_time_while_the_catalog_is_ahead() {
    let mut bench = Bench::new();
    bench.store("ada", user(&[])).expect("created");
    // The clock of a former leader was wrong.
    let real = bench.now.as_millis() - 100 * 24 * 60 * 60 * 1_000;
    bench.catalog.set_node_time(Timestamp::from_millis(real));
    let until = |seconds| Token {
        expires_at: Some(ApiTimestamp { seconds, nanos: 0 }),
        ..token("ada")
    };
    let now = real / 1_000;
    bench.store("t", until(now + 60)).expect("created");
    assert_eq!(
        pointers(bench.store("past", until(now - 1))),
        ["/token/expiresAt"]
    );
}

#[test]
fn token_can_do_no_more_than_its_creator() {
    let mut bench = Bench::new();
    bench.store("ada", user(&["admin"])).expect("created");
    let eve = caller(&["flows.read", "access.write"]);
    let limited = |permissions: &[&str]| Token {
        permissions: role(permissions).permissions,
        ..token("ada")
    };
    for permissions in [&[][..], &["flows.read", "flows.write"]] {
        let answer = bench.send(eve.clone(), request("t", limited(permissions)));
        assert!(matches!(answer, Err(Rejection::PermissionNotHeld { .. })));
    }
    // Even a token with few permissions acts as the administrator.
    let answer = bench.send(eve, request("t", limited(&["flows.read"])));
    assert!(matches!(answer, Err(Rejection::PermissionMissing { .. })));
}
