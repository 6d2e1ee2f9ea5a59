//! Tests of users who log in by single sign-on.

use tidemill_api::v1::ExternalIdentity;

use super::*;
use crate::command::{AdmitPerson, RecoverAdmin};

fn person(subject: &str, roles: &[&str]) -> AdmitPerson {
    AdmitPerson {
        tenant: "default".into(),
        identity: ExternalIdentity {
            issuer: "https://id.example.com".into(),
            subject: subject.into(),
            grants: grants(roles),
            disconnected: false,
        },
        connect: None,
        login: None,
        limit: Vec::new(),
        name: "ada".into(),
        display_name: "Ada Lovelace".into(),
        request_id: "login".into(),
    }
}

pub(super) fn connect(subject: &str, user: &str) -> AdmitPerson {
    AdmitPerson {
        connect: Some(user.into()),
        ..person(subject, &[])
    }
}

/// Returns the identity with which a document confirms a person.
fn confirmation(subject: &str) -> ExternalIdentity {
    ExternalIdentity {
        subject: subject.into(),
        ..ExternalIdentity::default()
    }
}

impl Bench {
    fn admit(&mut self, person: AdmitPerson) -> Result<CatalogReply, Rejection> {
        self.ask(CatalogCommand::AdmitPerson(person))
    }

    fn user(&self, name: &str) -> User {
        match self.resource("user", name).and_then(|user| user.spec) {
            Some(Spec::User(user)) => user,
            other => panic!("{name}: {other:?}"),
        }
    }

    /// Returns the subject of the user's identity and the roles from its groups.
    fn identity(&self, name: &str) -> Option<(String, Vec<String>)> {
        let identity = self.user(name).identity?;
        let roles = identity.grants.into_iter().map(|grant| grant.role);
        Some((identity.subject, roles.collect()))
    }
}

fn identity(subject: &str, roles: &[&str]) -> Option<(String, Vec<String>)> {
    let roles = roles.iter().map(|role| (*role).to_owned());
    Some((subject.to_owned(), roles.collect()))
}

#[test]
fn first_login_creates_a_user_and_later_ones_find_it() {
    let mut bench = Bench::new();
    let created = bench.admit(person("1", &["viewer", "missing", "viewer"]));
    assert!(created.expect("admitted").created);
    assert_eq!(bench.identity("ada"), identity("1", &["viewer"]));
    assert_eq!(bench.user("ada").display_name, "Ada Lovelace");
    let journal = bench.journal();
    let record = journal.last().expect("a record");
    assert_eq!(
        (&*record.kind, &*record.actor),
        ("user.created", "single-sign-on")
    );
    let renamed = AdmitPerson {
        name: "ada.l".into(),
        ..person("1", &["viewer"])
    };
    assert_eq!(bench.admit(renamed), Ok(CatalogReply::default()));
    assert_eq!(bench.resource("user", "ada.l"), None);
}

#[test]
fn login_renews_the_roles_of_groups_and_keeps_the_others() {
    let mut bench = Bench::new();
    bench.admit(person("1", &["viewer"])).expect("admitted");
    // The document must name the person: it may be meant for a namesake.
    let mut changed = user(&["auditor"]);
    for named in [None, Some(confirmation("2"))] {
        changed.identity = named;
        let refused = bench.store("ada", changed.clone());
        assert!(matches!(refused, Err(Rejection::Invalid { .. })));
    }
    changed.identity = Some(ExternalIdentity {
        grants: grants(&["admin"]),
        ..confirmation("1")
    });
    bench.store("ada", changed).expect("changed");
    assert_eq!(bench.identity("ada"), identity("1", &["viewer"]));
    for roles in [&["operator", "worker"][..], &[]] {
        let reply = bench.admit(person("1", roles)).expect("admitted");
        assert!(reply.changed && !reply.created);
        assert_eq!(bench.identity("ada"), identity("1", roles));
        assert_eq!(bench.user("ada").grants, grants(&["auditor"]));
    }
}

#[test]
fn each_new_role_needs_the_name_of_the_person() {
    let mut bench = Bench::new();
    bench.store("root", user(&["admin"])).expect("created");
    bench.admit(person("1", &["viewer"])).expect("admitted");
    let named = |roles: &[&str]| User {
        identity: Some(confirmation("1")),
        ..user(roles)
    };
    bench.store("ada", named(&["viewer"])).expect("changed");
    bench.store("ada", user(&["viewer"])).expect("the same");
    let promoted = bench.store("ada", user(&["admin"]));
    assert_eq!(pointers(promoted), ["/user/identity"]);
    bench.store("ada", named(&["admin"])).expect("promoted");
    bench.store("ada", user(&["viewer"])).expect("demoted");
}

#[test]
fn copied_identity_or_revision_does_not_confirm_the_person() {
    let mut bench = Bench::new();
    bench.admit(person("1", &["viewer"])).expect("admitted");
    let revision = bench.resource("user", "ada").expect("created").revision;
    let copied = bench.user("ada").identity;
    for (identity, expected_revision) in [(None, revision), (copied.clone(), 0), (copied, revision)]
    {
        let promoted = User {
            identity,
            ..user(&["admin"])
        };
        let asked = ApplyResourceRequest {
            expected_revision,
            ..request("ada", promoted)
        };
        let refused = bench.send(Scope::open(), asked);
        assert_eq!(pointers(refused), ["/user/identity"]);
    }
}

#[test]
fn first_password_disconnects_unless_the_person_chooses_it() {
    let ada = Scope {
        actor: "user:ada".into(),
        ..Scope::open()
    };
    for (scope, invitation, expected) in [
        (Scope::open(), false, true),
        (ada.clone(), true, true),
        (ada, false, false),
    ] {
        let mut bench = Bench::new();
        bench.admit(person("1", &["viewer"])).expect("admitted");
        let login = Token {
            temporary: true,
            invitation,
            ..token("ada")
        };
        bench.store("login", login).expect("created");
        let request = v1::SetPasswordRequest {
            user: "ada".into(),
            hash: vec![1; 49].into(),
            request_id: bench.request(),
            login: "login".into(),
            ..v1::SetPasswordRequest::default()
        };
        let set = bench.ask(CatalogCommand::SetPassword { scope, request });
        set.expect("set");
        assert_eq!(bench.admit(person("1", &["viewer"])).is_err(), expected);
    }
}

#[test]
fn person_without_a_role_gets_no_user() {
    let mut bench = Bench::new();
    for roles in [&["missing"][..], &[]] {
        let reply = bench.admit(person("1", roles));
        assert_eq!(reply, Ok(CatalogReply::default()));
        assert_eq!(bench.resource("user", "ada"), None);
    }
    let mut of_unknown_tenant = person("1", &["viewer"]);
    of_unknown_tenant.tenant = "acme".into();
    let refused = bench.admit(of_unknown_tenant);
    assert!(matches!(refused, Err(Rejection::ResourceNotFound { .. })));
}

#[test]
fn person_never_gets_the_user_of_somebody_with_the_same_name() {
    let mut bench = Bench::new();
    bench.store("ada", user(&["admin"])).expect("created");
    for subject in ["1", "2"] {
        let admitted = bench.admit(person(subject, &["viewer"]));
        assert!(admitted.expect("admitted").created);
    }
    assert_eq!(bench.identity("ada"), None);
    assert_eq!(bench.identity("ada-2"), identity("1", &["viewer"]));
    assert_eq!(bench.identity("ada-3"), identity("2", &["viewer"]));
    let long = AdmitPerson {
        name: "ü".repeat(RESOURCE_NAME_CHARS_MAX + 1),
        ..person("3", &["viewer"])
    };
    assert!(bench.admit(long).expect("admitted").created);
    let invalid = bench.admit(person("a\0b", &["viewer"]));
    assert_eq!(pointers(invalid), ["identity"]);
}

#[test]
fn user_connects_one_person_whom_nobody_else_has() {
    let mut bench = Bench::new();
    for name in ["bob", "eve"] {
        bench.store(name, user(&["viewer"])).expect("created");
        bench.set_password(Scope::open(), name, 1).expect("set");
    }
    bench.admit(connect("1", "bob")).expect("connected");
    assert_eq!(bench.identity("bob"), identity("1", &[]));
    let journal = bench.journal();
    assert_eq!(journal.last().expect("a record").actor, "user:bob");
    assert_eq!(pointers(bench.admit(connect("1", "eve"))), ["identity"]);
    let missing = bench.admit(connect("2", "nobody"));
    assert!(matches!(missing, Err(Rejection::ResourceNotFound { .. })));
    // Another person replaces the first one, who can then belong to another user.
    bench.admit(connect("2", "bob")).expect("connected");
    bench.admit(connect("1", "eve")).expect("connected");
    bench.remove("user", "bob").expect("deleted");
    bench.admit(connect("2", "eve")).expect("connected");
    assert_eq!(bench.identity("eve"), identity("2", &[]));
}

#[test]
fn nobody_stays_connected_when_the_password_is_replaced() {
    let mut bench = Bench::new();
    bench.admit(person("1", &["viewer"])).expect("admitted");
    assert_eq!(pointers(bench.admit(connect("thief", "ada"))), ["identity"]);
    bench.set_password(Scope::open(), "ada", 1).expect("set");
    assert_eq!(bench.identity("ada"), identity("1", &[]));
    bench.admit(connect("thief", "ada")).expect("connected");
    bench.set_password(Scope::open(), "ada", 2).expect("set");
    // The person gets no second user either.
    assert_eq!(
        pointers(bench.admit(person("thief", &["viewer"]))),
        ["identity"]
    );
    bench.admit(connect("1", "ada")).expect("connected");
    bench.set_password(Scope::open(), "ada", 3).expect("set");
    bench.admit(connect("1", "ada")).expect("connected again");
    bench.admit(person("1", &["viewer"])).expect("admitted");
    assert_eq!(bench.identity("ada"), identity("1", &["viewer"]));
}

#[test]
fn limited_password_ends_no_roles_of_a_user_with_more_permissions() {
    let mut bench = Bench::new();
    bench.store("root", user(&["admin"])).expect("created");
    bench.store("own", role(&["flows.read"])).expect("created");
    let by_password = AdmitPerson {
        limit: vec!["flows.read".into(), "access.write".into()],
        ..person("1", &[])
    };
    bench.admit(person("1", &["own"])).expect("admitted");
    bench.admit(by_password.clone()).expect("ended");
    assert_eq!(bench.identity("ada"), identity("1", &[]));
    bench.admit(person("1", &["admin"])).expect("admitted");
    assert_eq!(pointers(bench.admit(by_password)), ["password"]);
    assert_eq!(bench.identity("ada"), identity("1", &["admin"]));
}

#[test]
fn groups_cannot_demote_the_last_administrator() {
    let mut bench = Bench::new();
    bench.admit(person("1", &["admin"])).expect("admitted");
    for _ in 0..2 {
        bench.admit(person("1", &["viewer"])).expect("admitted");
        assert_eq!(bench.identity("ada"), identity("1", &["viewer", "admin"]));
    }
    let demoted = bench.remove("user", "ada");
    assert_eq!(demoted, Err(Rejection::LastAdministrator("ada".into())));
    bench.store("bob", user(&["admin"])).expect("created");
    bench.admit(person("1", &["viewer"])).expect("admitted");
    assert_eq!(bench.identity("ada"), identity("1", &["viewer"]));
}

#[test]
fn roles_of_groups_count_like_others() {
    let mut bench = Bench::new();
    bench.store("own", role(&["flows.read"])).expect("created");
    bench
        .admit(person("1", &["admin", "own"]))
        .expect("admitted");
    let deleted = bench.remove("role", "own");
    assert!(matches!(deleted, Err(Rejection::ResourceInUse { .. })));
    // Otherwise, somebody with few permissions could act as an administrator.
    let eve = caller(&["access.write"]);
    let refused = [
        bench.send(eve.clone(), request("ada", user(&[]))),
        bench.send(eve, request("t", token("ada"))),
    ];
    for refused in refused {
        assert!(matches!(refused, Err(Rejection::PermissionNotHeld { .. })));
    }
}

#[test]
fn recovered_administrator_is_not_connected_any_more() {
    let mut bench = Bench::new();
    bench.admit(person("1", &["admin"])).expect("admitted");
    let recover = CatalogCommand::RecoverAdmin(RecoverAdmin {
        tenant: "default".into(),
        name: "ada".into(),
        token: token(""),
        only_new: false,
        by: Scope::open(),
        request_id: "recover".into(),
    });
    bench.ask(recover).expect("recovered");
    assert_eq!(bench.identity("ada"), None);
    assert_eq!(bench.user("ada").grants, grants(&["admin"]));
}
