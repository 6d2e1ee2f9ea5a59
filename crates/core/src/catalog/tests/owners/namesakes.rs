//! Tests of owners from single sign-on, who may have chosen the name of somebody else.

use tidemill_api::v1::{ExternalIdentity, Grant};

use super::*;
use crate::command::{AdmitPerson, PatchFlow};

/// Creates the users `ada` and `bob`, and `anna`, who has the id 1 at the provider.
fn with_anna() -> Bench {
    let mut bench = Bench::with_users();
    let person = AdmitPerson {
        tenant: "default".into(),
        identity: ExternalIdentity {
            issuer: "https://id.example.com".into(),
            subject: "1".into(),
            grants: vec![Grant {
                role: "developer".into(),
                environments: Vec::new(),
            }],
            disconnected: false,
        },
        connect: None,
        login: None,
        limit: Vec::new(),
        name: "anna".into(),
        display_name: String::new(),
        request_id: "login".into(),
    };
    let admitted = bench.ask(CatalogCommand::AdmitPerson(person));
    assert!(admitted.expect("admitted").created);
    bench
}

#[track_caller]
fn assert_unconfirmed(answer: Result<CatalogReply, Rejection>) {
    let text = answer.expect_err("not confirmed").to_string();
    assert!(text.contains("tidemill whoami"), "{text}");
}

#[test]
fn new_private_flow_needs_the_id_but_a_repetition_does_not() {
    let (mut bench, ada) = (with_anna(), developer("ada"));
    let mut apply = |anna: &str| bench.apply_owned(&ada, None, &["user:ada", anna]);
    assert_unconfirmed(apply("user:anna"));
    assert_unconfirmed(apply("user:anna,id=2"));
    apply("user:anna,id=1").expect("created");
    apply("user:anna").expect("an owner already");
    assert_unconfirmed(apply("user:anna,id=2"));
}

#[test]
fn new_owner_of_a_private_flow_needs_the_id() {
    let (mut bench, ada) = (with_anna(), developer("ada"));
    let created = bench.apply_owned(&ada, None, &["user:ada"]);
    created.expect("created");
    assert_unconfirmed(bench.change_owners(&ada, &["user:anna"], &[]));
    let patch = PatchFlow {
        scope: ada.clone(),
        flow: "orders".into(),
        changes: b"{}".to_vec().into(),
        owners: owners(&["user:ada", "user:anna"]),
        request_id: bench.request(),
    };
    assert_unconfirmed(bench.ask(CatalogCommand::Patch(patch)));
    let added = bench.change_owners(&ada, &["user:anna,id=1", "user:bob"], &[]);
    assert!(added.expect("confirmed").changed);
}

#[test]
fn owner_who_has_joined_a_public_flow_needs_the_id_to_stay() {
    let (mut bench, ada) = (with_anna(), developer("ada"));
    bench.apply_owned(&ada, None, &[]).expect("created");
    let joined = bench.change_owners(&developer("anna"), &["user:anna"], &[]);
    joined.expect("joined");
    assert_unconfirmed(bench.change_owners(&ada, &["user:anna"], &["tenant"]));
    let hidden = bench.change_owners(&ada, &["user:anna,id=1"], &["tenant"]);
    hidden.expect("confirmed");
}

#[test]
fn private_flow_confirms_its_owners_to_each_other() {
    let mut bench = with_anna();
    let created = bench.apply_owned(&developer("anna"), None, &["user:anna", "user:ada"]);
    let anna = format!("user:anna,id={}", created.expect("created").flow);
    let copy = DOCUMENT.replacen("orders", "copy", 1);
    assert_unconfirmed(bench.apply_for(&developer("bob"), &copy, None, &["user:bob", &anna]));
    assert_unconfirmed(bench.apply_for(&developer("ada"), &copy, None, &["user:ada", "user:anna"]));
    let copied = bench.apply_for(&developer("ada"), &copy, None, &["user:ada", &anna]);
    assert!(copied.expect("confirmed").created);
}
