//! Tests of the documents of users, roles and tenants.

use tidemill_proto::v1::{ExternalIdentity, Role, Tenant, Token};

use super::*;

fn resource(name: &str, spec: impl Into<Spec>) -> Resource {
    Resource {
        name: name.into(),
        revision: 1,
        spec: Some(spec.into()),
        ..Resource::default()
    }
}

#[test]
fn client_can_send_back_what_it_has_received() {
    let user = User {
        display_name: "Ada Lovelace".into(),
        grants: vec![Grant {
            role: "viewer".into(),
            environments: Vec::new(),
        }],
        disabled: true,
        ..User::default()
    };
    let role = Role {
        description: "Writes".into(),
        permissions: vec!["flows.read".into(), "flows.write".into()],
    };
    for resource in [resource("ada", user), resource("writer", role)] {
        let shown = show(&resource, "default");
        let mut changed = resource.clone();
        assert!(update(&mut changed, &shown, "default").is_ok());
        assert!(check_keys(&resource, &shown).is_ok());
        assert_eq!(changed.spec, resource.spec);
    }
}

#[test]
fn user_from_single_sign_on_gets_no_first_role() {
    let of_group = Grant {
        role: "developer".into(),
        environments: vec!["staging".into()],
    };
    let user = User {
        identity: Some(ExternalIdentity {
            grants: vec![of_group],
            ..ExternalIdentity::default()
        }),
        ..User::default()
    };
    let stored = resource("ada", user);
    let mut changed = stored.clone();
    assert!(update(&mut changed, &show(&stored, "default"), "default").is_ok());
    assert_eq!(changed.spec, stored.spec);
    let more = json!({ "roles": ["developer", "admin"] });
    assert!(update(&mut changed, &more, "default").is_err());
}

#[test]
fn role_of_a_group_is_shown_once_and_cannot_be_removed() {
    let admin = |environments| Grant {
        role: "admin".into(),
        environments,
    };
    for grants in [vec![], vec![admin(vec!["staging".into()])]] {
        let user = User {
            grants,
            identity: Some(ExternalIdentity {
                grants: vec![admin(Vec::new())],
                ..ExternalIdentity::default()
            }),
            ..User::default()
        };
        let mut bob = resource("bob", user.clone());
        let shown = show(&bob, "default");
        assert_eq!(shown["roles"], json!(["admin"]));
        assert!(update(&mut bob, &shown, "default").is_ok());
        assert_eq!(bob.spec, resource("bob", user).spec);
        let removed = update(&mut bob, &json!({ "roles": [] }), "default");
        assert_eq!(removed.expect_err("rejected").status(), 400);
        let locked = json!({ "roles": [], "status": "DISABLED" });
        assert!(update(&mut bob, &locked, "default").is_ok());
    }
}

#[test]
fn document_changes_a_user() {
    let mut ada = resource("ada", User::default());
    let body = json!({
        "username": "Ada",
        "firstname": "Ada",
        "lastname": "Lovelace",
        "status": "DISABLED",
        "roles": ["viewer", { "_id": "operator", "name": "operator" }],
        "permissions": [],
        "unknown": 1,
    });
    assert!(update(&mut ada, &body, "default").is_ok());
    let shown = show(&ada, "default");
    assert_eq!(shown["roles"], json!(["viewer", "operator"]));
    assert_eq!(shown["lastname"], "Lovelace");
    assert_eq!(shown["status"], "DISABLED");
    let Some(Spec::User(user)) = &ada.spec else {
        panic!("it was a user");
    };
    assert_eq!(user.display_name, "Ada Lovelace");
}

#[test]
fn impossible_changes_are_rejected() {
    let user = || resource("ada", User::default());
    for (mut resource, body, status) in [
        (user(), json!({ "username": "bob" }), 400),
        (user(), json!({ "tenant": "acme" }), 400),
        (user(), json!({ "roles": "viewer" }), 400),
        (user(), json!({ "status": false }), 400),
        (user(), json!({ "data": { "status": "DISABLED" } }), 400),
        (user(), json!(r#"{"status": "DISABLED"}"#), 400),
        (user(), json!({ "disabled": true }), 400),
        (
            resource("t", Tenant::default()),
            json!({ "status": "DISABLED" }),
            400,
        ),
        (user(), json!({ "status": "PENDING" }), 400),
        (user(), json!({ "permissions": ["flows.read"] }), 400),
        (resource("t", Token::default()), json!({}), 501),
    ] {
        let error = update(&mut resource, &body, "default").expect_err("rejected");
        assert_eq!(error.status(), status, "{body}");
    }
}

#[test]
fn change_with_a_misspelt_key_is_rejected_unless_it_locks_out() {
    let ada = resource("ada", User::default());
    let role = resource("writer", Role::default());
    for (resource, body, is_accepted) in [
        (&ada, json!({ "staus": "DISABLED" }), false),
        (&ada, json!({ "role": [] }), false),
        (&role, json!({ "permisions": [] }), false),
        (&role, json!({ "status": "DISABLED" }), false),
        (&ada, json!({ "phone": "1", "password": "x" }), true),
        (&ada, json!({ "status": "DISABLED", "why": "left" }), true),
    ] {
        assert_eq!(check_keys(resource, &body).is_ok(), is_accepted, "{body}");
    }
}

#[test]
fn role_with_environments_is_rejected_instead_of_given_everywhere() {
    let mut ada = resource("ada", User::default());
    let body = json!({ "roles": [{ "_id": "developer", "environments": ["staging"] }] });
    assert!(update(&mut ada, &body, "default").is_err());
}

#[test]
fn copy_of_a_user_keeps_the_environments_of_its_roles() {
    let grant = |role: &str, environments| Grant {
        role: role.into(),
        environments,
    };
    let user = User {
        grants: vec![
            grant("developer", vec!["staging".into()]),
            grant("viewer", Vec::new()),
        ],
        ..User::default()
    };
    let mut ada = resource("ada", user);
    let shown = show(&ada, "default");
    assert_eq!(
        shown["roleEnvironments"],
        json!({ "developer": ["staging"] })
    );
    let mut copy = resource("ada", User::default());
    assert!(check_keys(&copy, &shown).is_ok());
    assert!(update(&mut copy, &shown, "default").is_ok());
    assert_eq!(copy.spec, ada.spec);

    // A limit that would have no effect is rejected.
    for limits in [
        json!({ "developer": ["test"] }),
        json!({ "viewer": ["staging"] }),
        json!({ "develper": ["staging"] }),
        json!(["staging"]),
    ] {
        let body = json!({ "roles": shown["roles"], "roleEnvironments": limits });
        assert!(update(&mut copy, &body, "default").is_err(), "{body}");
    }
    // A client that removes a role sends its limit back.
    let body = json!({ "roles": [], "roleEnvironments": shown["roleEnvironments"] });
    assert!(update(&mut ada, &body, "default").is_ok());
}

#[test]
fn too_many_roles_are_rejected_before_they_become_grants() {
    let mut ada = resource("ada", User::default());
    let body = |count: usize| json!({ "roles": vec!["viewer"; count] });
    assert!(update(&mut ada, &body(GRANTS_MAX), "default").is_ok());
    assert!(update(&mut ada, &body(GRANTS_MAX + 1), "default").is_err());
}
