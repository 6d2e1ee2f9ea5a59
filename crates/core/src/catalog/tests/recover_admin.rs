//! Tests of the command that creates or resets an administrator.

use tidemill_api::v1::{
    ApplyResourceRequest, ExternalIdentity, Grant, Resource, Tenant, Token, User, resource::Spec,
    token::Owner,
};

use super::*;
use crate::{
    command::{AdmitPerson, RecoverAdmin},
    resource::{Resources, has_lost_access, user::TAKEOVER},
};

fn recover(name: &str, hash: u8, only_new: bool) -> CatalogCommand {
    recover_in("default", name, hash, only_new)
}

fn recover_in(tenant: &str, name: &str, hash: u8, only_new: bool) -> CatalogCommand {
    CatalogCommand::RecoverAdmin(RecoverAdmin {
        tenant: tenant.into(),
        name: name.into(),
        token: Token {
            hash: vec![hash; 32].into(),
            last_four: "same".into(),
            ..Token::default()
        },
        only_new,
        by: Scope {
            actor: "system user 0 on node 2".into(),
            ..Scope::open()
        },
        request_id: format!("{tenant} {name} {hash} {only_new}"),
    })
}

fn apply(name: &str, spec: Spec) -> CatalogCommand {
    let resource = Resource {
        name: name.into(),
        spec: Some(spec),
        ..Resource::default()
    };
    CatalogCommand::ApplyResource {
        scope: Scope::open(),
        request: ApplyResourceRequest {
            resource: Some(resource),
            request_id: format!("apply {name}"),
            ..ApplyResourceRequest::default()
        },
    }
}

impl Bench {
    fn of<T: crate::resource::Resource>(&self, name: &str) -> Option<T> {
        let resources = Resources::new(TenantId::DEFAULT, &self.catalog.writes, &self.rows);
        resources.get(name).expect("no damage")
    }

    fn recoveries(&self) -> Vec<String> {
        let records = self.journal().into_iter();
        let recoveries = records.filter(|record| record.kind == "admin.recovered");
        recoveries
            .map(|record| format!("{}, by {}", record.detail, record.actor))
            .collect()
    }
}

#[test]
fn new_administrator_gets_the_role_and_a_token() {
    let mut bench = Bench::new();
    let reply = bench.ask(recover("ada", 1, false)).expect("created");
    assert!(reply.created && reply.changed);
    let ada: User = bench.of("ada").expect("a user");
    assert_eq!(
        ada.grants,
        [Grant {
            role: "admin".into(),
            environments: Vec::new(),
        }]
    );
    let token: Token = bench.of("admin-same").expect("a token");
    assert_eq!(token.owner, Some(Owner::User("ada".into())));
    assert_eq!(token.hash[..], [1; 32]);
    assert_eq!(bench.recoveries(), [""; 0]);
    assert_eq!(bench.ask(recover("ada", 1, false)), Ok(reply));
}

#[test]
fn lost_administrator_is_reset_and_everyone_else_left_alone() {
    let mut bench = Bench::new();
    let user = User {
        display_name: "Ada".into(),
        disabled: true,
        ..User::default()
    };
    bench.ask(recover("bob", 1, false)).expect("created");
    bench.ask(apply("ada", Spec::User(user))).expect("created");
    bench.ask(recover("ada", 2, false)).expect("reset");
    let first: Token = bench.of("admin-same+").expect("a token");
    assert_eq!(first.hash[..], [2; 32]);
    bench.ask(recover("ada", 3, false)).expect("reset");
    assert_eq!(bench.of::<Token>("admin-same+"), None);
    let second: Token = bench.of("admin-same++").expect("a token");
    assert_eq!(second.hash[..], [3; 32]);
    let ada: User = bench.of("ada").expect("a user");
    assert!(!ada.disabled);
    assert_eq!(ada.display_name, "Ada");
    assert!(
        bench.of::<Token>("admin-same").is_some(),
        "it belongs to bob"
    );
    let recovery = "ada in default, by system user 0 on node 2";
    assert_eq!(bench.recoveries(), [recovery, recovery]);
}

#[test]
fn existing_user_does_not_change_when_only_a_new_one_is_wanted() {
    let mut bench = Bench::new();
    assert!(
        bench
            .ask(recover("admin", 1, true))
            .expect("created")
            .created
    );
    let reply = bench.ask(recover("admin", 2, true)).expect("accepted");
    assert!(!reply.changed);
    let token: Token = bench.of("admin-same").expect("a token");
    assert_eq!(token.hash[..], [1; 32]);
    assert_eq!(bench.recoveries(), [""; 0]);
}

#[test]
fn administrator_needs_a_valid_name_and_an_existing_tenant() {
    let mut bench = Bench::new();
    assert!(bench.ask(recover("", 1, false)).is_err());
    assert_eq!(
        bench.ask(recover_in("acme", "bob", 1, false)),
        Err(Rejection::ResourceNotFound {
            kind: "tenant",
            name: "acme".into()
        })
    );
}

#[test]
fn administrator_of_another_tenant_belongs_to_that_tenant() {
    let mut bench = Bench::new();
    let acme = Spec::Tenant(Tenant::default());
    bench.ask(apply("acme", acme)).expect("created");
    let before = bench.journal().len();
    for hash in [1, 2] {
        bench
            .ask(recover_in("acme", "bob", hash, false))
            .expect("created or reset");
    }
    assert_eq!(bench.of::<User>("bob"), None);
    let of_acme = Resources::new(TenantId(1), &bench.catalog.writes, &bench.rows);
    assert!(of_acme.get::<User>("bob").expect("no damage").is_some());
    assert_eq!(
        bench.recoveries(),
        ["bob in acme, by system user 0 on node 2"]
    );
    // The journal of the tenant does not name accounts of another one.
    for record in &bench.journal()[before..] {
        let is_about_admin = record.kind.starts_with("admin.");
        assert_eq!(record.tenant == TenantId::DEFAULT, is_about_admin);
        assert_eq!(record.actor != "system", is_about_admin, "{record:?}");
    }
}

#[test]
fn only_a_takeover_locks_out_the_other_accounts_of_a_tenant() {
    let has_lost = |bench: &Bench, name: &str, hash: u8| {
        let scope = Scope {
            tenant: TenantId(1),
            actor: format!("user:{name}").into(),
            permissions: tidemill_types::Permissions::default(),
            token: Some(tidemill_types::token::mark(&[hash; 32])),
            ..Scope::open()
        };
        let resources = Resources::new(scope.tenant, &bench.catalog.writes, &bench.rows);
        has_lost_access(&scope, resources).expect("no damage")
    };
    let mut bench = Bench::new();
    let acme = Spec::Tenant(Tenant::default());
    bench.ask(apply("acme", acme)).expect("created");
    bench
        .ask(recover_in("acme", "eve", 1, false))
        .expect("created");
    bench
        .ask(recover_in("acme", "bob", 2, false))
        .expect("created");
    assert!(!has_lost(&bench, "eve", 1));
    bench
        .ask(recover_in("acme", TAKEOVER, 3, false))
        .expect("created");
    assert!(has_lost(&bench, "eve", 1));
    assert!(!has_lost(&bench, TAKEOVER, 3));
}

#[test]
fn user_for_takeovers_cannot_be_applied() {
    let answer = Bench::new().ask(apply(TAKEOVER, Spec::User(User::default())));
    assert!(matches!(answer, Err(Rejection::Invalid { .. })));
}

#[test]
fn logins_are_rejected_while_their_tenant_is_taken_over() {
    let with_password = |user: &str, hash: u8| {
        let token = Token {
            owner: Some(Owner::User(user.into())),
            hash: vec![hash; 32].into(),
            temporary: true,
            ..Token::default()
        };
        let mut command = apply(&format!("login-{hash}"), Spec::Token(token));
        if let CatalogCommand::ApplyResource { scope, .. } = &mut command {
            scope.tenant = TenantId(1);
            scope.actor = format!("user:{user}").into();
        }
        command
    };
    let by_single_sign_on = |name: &str| {
        CatalogCommand::AdmitPerson(AdmitPerson {
            limit: Vec::new(),
            tenant: "acme".into(),
            identity: ExternalIdentity {
                issuer: "https://id.example.com".into(),
                subject: name.into(),
                grants: vec![Grant {
                    role: "viewer".into(),
                    environments: Vec::new(),
                }],
                disconnected: false,
            },
            connect: None,
            login: None,
            name: name.into(),
            display_name: String::new(),
            request_id: "login".into(),
        })
    };
    let mut bench = Bench::new();
    for command in [
        apply("acme", Spec::Tenant(Tenant::default())),
        recover_in("acme", "eve", 1, false),
        with_password("eve", 2),
        by_single_sign_on("ada"),
        recover_in("acme", TAKEOVER, 3, false),
        with_password(TAKEOVER, 4),
    ] {
        bench.ask(command).expect("accepted");
    }
    let records = bench.journal().len();
    for login in [
        with_password("eve", 5),
        by_single_sign_on("ada"),
        by_single_sign_on("bob"),
    ] {
        let rejection = bench.ask(login).expect_err("locked out");
        assert!(rejection.to_string().contains("taken over"), "{rejection}");
    }
    assert_eq!(bench.journal().len(), records);
}
