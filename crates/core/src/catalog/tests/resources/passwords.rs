//! Tests of passwords, logins and temporary tokens.

use tidemill_api::{Kind as _, v1::SetPasswordRequest};
use tidemill_rows::{
    Key,
    table::{resource_of_key, resources_prefix},
};
use tidemill_types::limits::{ACCOUNT_TOKENS_MAX, TEMPORARY_TOKENS_MAX};

use super::*;
use crate::command::RecoverAdmin;

fn login(owner: &str, end: i64) -> Token {
    Token {
        temporary: true,
        expires_at: Some(ApiTimestamp {
            seconds: end,
            nanos: 0,
        }),
        ..token(owner)
    }
}

impl Bench {
    pub(super) fn set_password(
        &mut self,
        scope: Scope,
        user: &str,
        hash: u8,
    ) -> Result<CatalogReply, Rejection> {
        let request = SetPasswordRequest {
            user: user.into(),
            hash: vec![hash; 49].into(),
            request_id: self.request(),
            ..SetPasswordRequest::default()
        };
        self.ask(CatalogCommand::SetPassword { scope, request })
    }

    /// Returns the first byte of the hash of a user's password, if the user has a password.
    fn password(&self, name: &str) -> Option<u8> {
        match self.resource("user", name)?.spec? {
            Spec::User(user) => user.password_hash.first().copied(),
            other => panic!("{other:?}"),
        }
    }

    fn tokens(&self) -> Vec<String> {
        let prefix = resources_prefix(TenantId::DEFAULT, Token::INFO.number);
        let rows = self.catalog.writes.scan_prefix(&self.rows, &prefix);
        let rows = rows.expect("no damage").into_iter();
        let id = |(key, _): (Key, _)| resource_of_key(&key).expect("a resource").1;
        rows.map(id).map(|id| id.name).collect()
    }

    fn seconds(&self) -> i64 {
        self.now.as_millis() / 1_000
    }
}

#[test]
fn new_password_ends_the_logins_of_its_user_only() {
    let mut bench = Bench::new();
    let later = bench.seconds() + 60;
    for name in ["ada", "bob"] {
        bench.store(name, user(&[])).expect("created");
        let login = login(name, later);
        bench
            .store(&format!("{name}-login"), login)
            .expect("created");
        bench.store(name, token(name)).expect("created");
    }
    let reply = bench.set_password(Scope::open(), "ada", 1);
    assert!(reply.expect("changed").changed);
    assert_eq!(bench.password("ada"), Some(1));
    assert_eq!(bench.tokens(), ["ada", "bob", "bob-login"]);
    assert_eq!(
        bench.set_password(Scope::open(), "eve", 1),
        Err(Rejection::ResourceNotFound {
            kind: "user",
            name: "eve".into()
        })
    );
}

#[test]
fn password_is_changed_by_its_own_command_only() {
    let mut bench = Bench::new();
    bench.store("ada", user(&[])).expect("created");
    bench.set_password(Scope::open(), "ada", 1).expect("set");
    for hash in [0, 2] {
        let changed = User {
            display_name: format!("Ada {hash}"),
            password_hash: vec![hash; 49].into(),
            ..User::default()
        };
        assert!(bench.store("ada", changed).expect("changed").changed);
        assert_eq!(bench.password("ada"), Some(1));
    }
}

#[test]
fn caller_needs_all_permissions_of_the_user_to_set_a_password() {
    let mut bench = Bench::new();
    bench.store("ada", user(&["admin"])).expect("created");
    bench.store("bob", user(&["viewer"])).expect("created");
    let eve = caller(&["flows.read", "executions.read", "access.write"]);
    let refused = bench.set_password(eve.clone(), "ada", 1);
    assert!(matches!(refused, Err(Rejection::PermissionNotHeld { .. })));
    assert_eq!(bench.password("ada"), None);
    assert!(bench.set_password(eve, "bob", 1).is_ok());
}

#[test]
fn invitation_needs_all_permissions_of_its_user() {
    let mut bench = Bench::new();
    bench.store("ada", user(&["admin"])).expect("created");
    let invitation = |permissions: &[&str]| Token {
        invitation: true,
        permissions: role(permissions).permissions,
        ..token("ada")
    };
    let eve = caller(&["flows.read", "access.write"]);
    // The receiver of the invitation chooses an administrator's password, even if the token has few permissions.
    let limited = bench.send(eve.clone(), request("i", invitation(&["flows.read"])));
    assert_eq!(pointers(limited), ["/token/permissions"]);
    let whole = bench.send(eve, request("i", invitation(&[])));
    assert!(matches!(whole, Err(Rejection::PermissionNotHeld { .. })));
}

#[test]
fn account_or_role_with_more_permissions_than_the_caller_is_not_changed() {
    let mut bench = Bench::new();
    let specs: [(&str, Spec, Spec); 4] = [
        ("ada", user(&["admin"]).into(), user(&[]).into()),
        ("bob", user(&["admin"]).into(), user(&["viewer"]).into()),
        ("ci", service(&["worker"]).into(), service(&[]).into()),
        ("own", role(&["flows.write"]).into(), role(&[]).into()),
    ];
    for (name, before, _) in &specs {
        bench.store(name, before.clone()).expect("created");
    }
    let eve = caller(&["flows.read", "executions.read", "access.write"]);
    for (name, _, after) in specs {
        let delete = CatalogCommand::DeleteResource {
            scope: eve.clone(),
            request: DeleteResourceRequest {
                kind: after.kind().name.into(),
                name: name.into(),
                request_id: bench.request(),
                expected_revision: 0,
            },
        };
        let changed = bench.send(eve.clone(), request(name, after));
        for answer in [changed, bench.ask(delete)] {
            let is_rejected = matches!(answer, Err(Rejection::PermissionMissing { .. }));
            assert!(is_rejected, "{name}: {answer:?}");
        }
    }
}

#[test]
fn new_login_replaces_those_that_have_ended_or_are_too_many() {
    let mut bench = Bench::new();
    bench.store("ada", user(&[])).expect("created");
    let end = bench.seconds() + 60;
    bench.store("first", login("ada", end)).expect("created");
    bench.now = bench.now.plus_millis(60_000);
    bench.store("t", token("ada")).expect("created");
    assert_eq!(bench.tokens(), ["first", "t"]);
    for n in 0..=TEMPORARY_TOKENS_MAX {
        let end = end + 60 + i64::try_from(n).expect("small");
        let name = format!("login-{n:03}");
        bench.store(&name, login("ada", end)).expect("created");
    }
    let tokens = bench.tokens();
    assert_eq!(tokens.len(), TEMPORARY_TOKENS_MAX + 1);
    assert_eq!(tokens[0], "login-001");
    assert_eq!(tokens.last().map(String::as_str), Some("t"));
}

#[test]
fn tokens_from_others_and_limited_logins_do_not_end_the_logins_of_an_account() {
    let mut bench = Bench::new();
    bench.store("ada", user(&["viewer"])).expect("created");
    let end = bench.seconds() + 60;
    let ada = Scope {
        actor: "user:ada".into(),
        ..Scope::open()
    };
    let own = request("own", login("ada", end));
    bench.send(ada.clone(), own).expect("created");
    let limited = Token {
        permissions: role(&["flows.read"]).permissions,
        ..login("ada", end + 1)
    };
    for n in 0..=TEMPORARY_TOKENS_MAX {
        let issued = login("ada", end + 1);
        bench.store(&format!("issued-{n}"), issued).expect("issued");
        let limited = request(&format!("limited-{n}"), limited.clone());
        bench.send(ada.clone(), limited).expect("created");
    }
    let tokens = bench.tokens();
    assert!(tokens.contains(&"own".to_owned()));
    assert_eq!(tokens.len(), 1 + 2 * TEMPORARY_TOKENS_MAX);
}

#[test]
fn account_with_too_many_tokens_gets_only_those_of_logins() {
    let mut bench = Bench::new();
    for name in ["ada", "bob"] {
        bench.store(name, user(&[])).expect("created");
    }
    bench.store("other", token("bob")).expect("created");
    for n in 0..ACCOUNT_TOKENS_MAX {
        let name = format!("t{n}");
        bench.store(&name, token("ada")).expect("created");
    }
    let end = bench.seconds() + 60;
    bench.store("login", login("ada", end)).expect("created");
    let answer = bench.store("new", token("ada"));
    let is_rejected = matches!(answer, Err(Rejection::LimitReached { .. }));
    assert!(is_rejected, "{answer:?}");
    assert_eq!(pointers(bench.store("other", token("ada"))), ["/token"]);
    // The token of a login stays one, whatever a document says.
    let answer = bench.store("login", token("ada"));
    assert!(!answer.expect("accepted").changed);
    let described = Token {
        description: "the first".into(),
        ..token("ada")
    };
    assert!(bench.store("t0", described).expect("accepted").changed);
}

#[test]
fn repeated_request_for_a_temporary_token_may_have_a_later_end() {
    let mut bench = Bench::new();
    bench.store("ada", user(&[])).expect("created");
    let now = bench.seconds();
    let until = |end| ApplyResourceRequest {
        request_id: "same".into(),
        ..request("t", login("ada", end))
    };
    let first = bench.send(Scope::open(), until(now + 60));
    assert!(first.as_ref().expect("created").created);
    assert_eq!(bench.send(Scope::open(), until(now + 61)), first);
}

#[test]
fn recovered_administrator_has_no_password() {
    let mut bench = Bench::new();
    bench.store("ada", user(&["admin"])).expect("created");
    bench.set_password(Scope::open(), "ada", 1).expect("set");
    let recover = CatalogCommand::RecoverAdmin(RecoverAdmin {
        tenant: "default".into(),
        name: "ada".into(),
        token: token(""),
        only_new: false,
        by: Scope::open(),
        request_id: "recover".into(),
    });
    bench.ask(recover).expect("recovered");
    assert_eq!(bench.password("ada"), None);
}

#[test]
fn failed_logins_have_one_record() {
    let mut bench = Bench::new();
    let failed = CatalogCommand::LoginsFailed {
        tenant: TenantId(7),
        user: "ada".into(),
        count: 5,
    };
    bench.ask(failed).expect("recorded");
    let journal = bench.journal();
    let record = journal.last().expect("a record");
    assert_eq!(
        (&*record.kind, &*record.detail, record.number, record.tenant),
        ("user.login_failed", "ada", 5, TenantId(7))
    );
}

#[test]
fn invitation_ends_only_the_earlier_ones_of_its_user() {
    let mut bench = Bench::new();
    for name in ["ada", "bob"] {
        bench.store(name, user(&[])).expect("created");
    }
    let tokens = [
        ("old", "ada", true),
        ("of-bob", "bob", true),
        ("earlier-login", "ada", false),
        ("new", "ada", true),
        ("later-login", "ada", false),
    ];
    for (name, owner, invitation) in tokens {
        let token = Token {
            invitation,
            ..login(owner, 4_000_000_000)
        };
        bench.store(name, token).expect("created");
    }
    let exists = tokens.map(|(name, ..)| bench.resource("token", name).is_some());
    assert_eq!(exists, [false, true, true, true, true]);
}

#[test]
fn temporary_tokens_that_change_their_origin_do_not_pile_up() {
    let mut bench = Bench::new();
    bench.store("ada", user(&[])).expect("created");
    let ada = Scope {
        actor: "user:ada".into(),
        ..Scope::open()
    };
    let end = bench.seconds() + 60;
    for n in 0..TEMPORARY_TOKENS_MAX + 5 {
        let name = format!("t{n}");
        bench.store(&name, login("ada", end)).expect("issued");
        let described = Token {
            description: "mine".into(),
            ..login("ada", end)
        };
        let changed = bench.send(ada.clone(), request(&name, described));
        assert!(changed.expect("accepted").changed);
    }
    assert_eq!(bench.tokens().len(), TEMPORARY_TOKENS_MAX + 1);
}
