//! Nobody gains permissions through a credential that somebody weaker has made.
//!
//! A login by single sign-on has no limit, so a limited login must not connect one. The server checks this:
//! `login_that_has_ended_or_is_limited_connects_nobody` in `tests/tests/single_sign_on.rs`.

use tidemill_api::v1::SetPasswordRequest;
use tidemill_rows::{Hash, table::PendingLoginRow};
use tidemill_types::level::{Feature, Levels};

use super::*;
use crate::{
    command::{AnswerLogin, RecoverAdmin},
    resource::{limit_of_creator, password_limit, token_permissions},
};

/// The administrator of a tenant. She can do more than `vic`, but not everything.
fn eve() -> Scope {
    caller(&["flows.read", "executions.read", "access.write"])
}

/// `vic`, with the permissions of the role `viewer`.
fn vic() -> Scope {
    Scope {
        actor: "user:vic".into(),
        ..caller(&["flows.read", "executions.read", "access.write"])
    }
}

/// Returns a login or an invitation of `vic`.
fn credential(limit: Vec<String>, invitation: bool) -> Token {
    Token {
        permissions: limit,
        temporary: true,
        invitation,
        ..token("vic")
    }
}

impl Bench {
    /// Sets the password of `vic`. Returns the permissions that logins with it can have.
    fn choose(&mut self, scope: Scope, login: &str) -> Result<Vec<String>, Rejection> {
        let request = SetPasswordRequest {
            user: "vic".into(),
            hash: vec![1; 49].into(),
            request_id: self.request(),
            login: login.into(),
            ..SetPasswordRequest::default()
        };
        self.ask(CatalogCommand::SetPassword { scope, request })?;
        Ok(self.password_limit())
    }

    fn password_limit(&self) -> Vec<String> {
        match self.resource("user", "vic").and_then(|vic| vic.spec) {
            Some(Spec::User(vic)) => vic.password_permissions,
            other => panic!("{other:?}"),
        }
    }

    /// Lets `creator` invite `vic`, who then chooses a password.
    fn invite(&mut self, creator: Scope) -> Vec<String> {
        let invitation = credential(limit_of_creator(&creator), true);
        let invited = self.send(creator, request("invitation", invitation));
        invited.expect("invited");
        self.choose(vic(), "invitation").expect("chosen")
    }

    /// Logs in with the password of `vic`, as the server does it.
    fn log_in(&mut self) {
        let login = credential(self.password_limit(), false);
        let server = Scope {
            actor: vic().actor,
            ..Scope::open()
        };
        self.send(server, request("login", login))
            .expect("logged in");
    }

    /// Lets `vic` confirm the login of a command line with an open login.
    fn try_confirm(&mut self) -> Result<CatalogReply, Rejection> {
        let token_hash = Hash([9; 32]);
        let login = PendingLoginRow::default();
        let begun = self.ask(CatalogCommand::BeginLogin { token_hash, login });
        begun.expect("begun");
        let answer = AnswerLogin {
            scope: vic(),
            token_hash,
            confirmed: true,
            token_name: "command-line".into(),
            token: credential(Vec::new(), false),
            login: "login".into(),
        };
        self.ask(CatalogCommand::AnswerLogin(answer))
    }

    /// Like [`Self::try_confirm`]. Returns the permissions of the new token.
    fn confirm(&mut self) -> Vec<String> {
        self.try_confirm().expect("confirmed");
        match self.resource("token", "command-line").and_then(|t| t.spec) {
            Some(Spec::Token(token)) => token.permissions,
            other => panic!("{other:?}"),
        }
    }
}

fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.store("vic", user(&["viewer"])).expect("created");
    bench
}

#[test]
fn credential_never_allows_more_than_its_maker_could_give() {
    // Each way returns the limit of what `eve` can log in with, or `None` if the way is closed.
    type Way = fn(&mut Bench) -> Option<Vec<String>>;
    let ways: [(&str, Way); 7] = [
        ("a token", |bench| {
            let unlimited = bench.send(eve(), request("t", token("vic")));
            assert_eq!(pointers(unlimited), ["/token/permissions"]);
            let limited = credential(limit_of_creator(&eve()), false);
            let created = bench.send(eve(), request("t", limited.clone()));
            created.ok().map(|_| limited.permissions)
        }),
        ("a token of her own that she moves", |bench| {
            bench.store("eve", user(&["viewer"])).expect("created");
            bench.store("t", token("eve")).expect("created");
            let moved = bench.send(eve(), request("t", token("vic")));
            moved.ok().map(|_| Vec::new())
        }),
        ("a password", |bench| bench.choose(eve(), "").ok()),
        ("an invitation", |bench| Some(bench.invite(eve()))),
        ("a new password through a limited login", |bench| {
            bench.choose(eve(), "").expect("set");
            bench.log_in();
            bench.choose(vic(), "login").ok()
        }),
        ("a command line that a limited login confirms", |bench| {
            bench.choose(eve(), "").expect("set");
            bench.log_in();
            Some(bench.confirm())
        }),
        ("a login that has ended in the meantime", |bench| {
            bench.choose(eve(), "").expect("set");
            bench.log_in();
            bench.choose(Scope::open(), "").expect("set");
            bench.choose(vic(), "login").ok()
        }),
    ];
    for (way, log_in) in ways {
        let Some(permissions) = log_in(&mut bench()) else {
            continue;
        };
        // Later, `vic` becomes an administrator.
        let login = credential(permissions, false);
        let gained = token_permissions(&login, Permissions::ALL);
        assert!(eve().permissions.contains(gained), "{way}: {gained:?}");
    }
}

#[test]
fn administrator_lifts_the_limit_of_a_password() {
    let ways: [fn(&mut Bench) -> Vec<String>; 2] = [
        |bench| bench.choose(Scope::open(), "").expect("set"),
        |bench| bench.invite(Scope::open()),
    ];
    for lift in ways {
        let mut bench = bench();
        assert!(!bench.choose(eve(), "").expect("set").is_empty());
        // A change of the user keeps the limit.
        bench.store("vic", user(&["operator"])).expect("changed");
        assert!(!bench.password_limit().is_empty());
        bench.store("vic", user(&["viewer"])).expect("changed");
        assert!(lift(&mut bench).is_empty());
        // Users who have no limit set none when they choose another password.
        bench.log_in();
        assert_eq!(bench.choose(vic(), "login"), Ok(Vec::new()));
        bench.log_in();
        assert!(bench.confirm().is_empty());
    }
}

#[test]
fn recovered_administrator_has_no_limit() {
    let mut bench = bench();
    bench.choose(eve(), "").expect("set");
    let recover = CatalogCommand::RecoverAdmin(RecoverAdmin {
        tenant: "default".into(),
        name: "vic".into(),
        token: token(""),
        only_new: false,
        by: Scope::open(),
        request_id: "recover".into(),
    });
    bench.ask(recover).expect("recovered");
    assert!(bench.password_limit().is_empty());
}

#[test]
fn password_of_an_old_release_gives_nothing_outside_of_the_tenant() {
    let hash = vec![1; 49];
    let mut old = User {
        password_hash: hash.into(),
        ..User::default()
    };
    let of = |user: &User, tenant| {
        let limit = Token {
            permissions: password_limit(user, tenant),
            ..Token::default()
        };
        token_permissions(&limit, Permissions::ALL)
    };
    let gained = of(&old, TenantId::DEFAULT);
    let named = |name| Permissions::named(name).expect("a permission");
    for (name, expected) in [
        ("access.write", true),
        ("tasks.work", true),
        ("cluster.write", false),
        ("tenants.write", false),
    ] {
        assert_eq!(gained.contains(named(name)), expected, "{name}");
    }
    // In other tenants, nobody has permissions outside of the tenant.
    assert_eq!(of(&old, TenantId(7)), Permissions::ALL);
    // Users without a password have no limit, and neither do those who get a new one from an administrator.
    old.password_hash.clear();
    assert_eq!(of(&old, TenantId::DEFAULT), Permissions::ALL);
    let mut bench = bench();
    assert_eq!(bench.choose(Scope::open(), ""), Ok(Vec::new()));
    let Some(Spec::User(new)) = bench.resource("user", "vic").and_then(|vic| vic.spec) else {
        panic!("no user");
    };
    assert!(new.password_limit_known);
    // A change of the user keeps what is known about the password.
    bench.store("vic", user(&["operator"])).expect("changed");
    let vic = bench.resource("user", "vic").and_then(|vic| vic.spec);
    assert!(matches!(vic, Some(Spec::User(vic)) if vic.password_limit_known));
}

#[test]
fn limited_password_waits_until_no_node_would_lose_its_limit() {
    let mut bench = bench();
    bench
        .catalog
        .set_level(Feature::LimitedPasswords.level() - 1);
    let refused = bench.choose(eve(), "").map(|_| CatalogReply::default());
    assert_eq!(pointers(refused), ["password"]);
    assert_eq!(bench.choose(Scope::open(), ""), Ok(Vec::new()));
    bench.catalog.set_level(Levels::KNOWN.max);
    assert!(bench.choose(eve(), "").is_ok());
}

#[test]
fn token_that_somebody_else_has_issued_logs_no_command_line_in() {
    let mut bench = bench();
    let issued = credential(Vec::new(), false);
    bench.store("login", issued).expect("issued");
    let refused = bench.try_confirm();
    assert!(
        matches!(refused, Err(Rejection::Invalid { .. })),
        "{refused:?}"
    );
    assert!(bench.resource("token", "command-line").is_none());
}
