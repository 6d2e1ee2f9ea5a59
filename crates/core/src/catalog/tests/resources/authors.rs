//! Tests of requests that do not name their draft or version, after a developer in `staging` has changed the flow.

use super::{
    deploying::{to, version},
    environments::of_staging,
    *,
};

impl Bench {
    /// Creates the developer `eve` in `staging`, and starts version 1 of `orders` in `default`.
    fn with_developer_in_staging() -> Self {
        let mut bench = Self::with_versions(1);
        let mut eve = user(&["developer"]);
        eve.grants[0].environments = vec!["staging".into()];
        bench.store("eve", eve).expect("created");
        bench.deploy(to("orders")).expect("started");
        bench
    }

    fn edit_description_as(&mut self, scope: &Scope, text: &str) {
        let document = format!("{DOCUMENT}description: {text}\n");
        self.apply_for(scope, &document, None, &[])
            .expect("applied");
    }

    /// Changes the description in a copy of the draft, as the console does.
    fn edit_copy_of_draft(&mut self, text: &str) {
        let (revision, request_id) = (self.row().revision, self.request());
        let document = format!("{DOCUMENT}description: {text}\n");
        self.apply_as(&document, revision, &request_id)
            .expect("applied");
    }

    fn publish_revision_as(&mut self, scope: Scope, expected_revision: u64) {
        let request_id = self.request();
        let publish = CatalogCommand::Publish {
            scope,
            flow: "orders".into(),
            expected_revision,
            request_id,
        };
        self.ask(publish).expect("published");
    }
}

#[test]
fn newest_version_of_a_developer_in_staging_starts_in_default_only_by_its_number() {
    let mut bench = Bench::with_developer_in_staging();
    bench.edit_description_as(&of_staging(), "planted");
    bench.publish_revision_as(of_staging(), 0);
    // A harmless draft must not hide the version.
    bench.edit_description_as(&Scope::open(), "v1");
    assert_eq!(pointers(bench.start(0)), ["version"]);
    let deployed = bench.deploy_as(Scope::open(), to("orders"));
    assert_eq!(pointers(deployed), ["version"]);
    assert_eq!(bench.deploy(to("orders@staging")), Ok(2));
    assert_eq!(bench.deploy(version("orders", 2)), Ok(2));
    assert!(!bench.start(0).expect("it ran last").changed);
}

#[test]
fn draft_of_a_developer_in_staging_is_published_only_by_its_revision() {
    let mut bench = Bench::with_developer_in_staging();
    // This token shows nothing of her environments.
    bench.edit_description_as(&caller(&["flows.write"]), "planted");
    assert_eq!(pointers(bench.publish()), ["flow"]);
    bench.edit_copy_of_draft("edited");
    assert_eq!(pointers(bench.publish()), ["flow"]);
    let revision = bench.row().revision;
    bench.publish_revision_as(Scope::open(), revision);
    assert_eq!(bench.deploy(version("orders", 2)), Ok(2));
    bench.publish().expect("it ran last");
    bench.edit_copy_of_draft("later");
    bench.publish().expect("her changes have run");
    assert_eq!(bench.deploy(to("orders")), Ok(3));
}

#[test]
fn own_document_replaces_the_changes_of_a_developer_in_staging() {
    let mut bench = Bench::with_developer_in_staging();
    bench.edit_description_as(&of_staging(), "planted");
    bench.edit_description_as(&Scope::open(), "own");
    bench.publish().expect("published");
    assert_eq!(bench.deploy(to("orders")), Ok(2));
}

#[test]
fn editor_without_a_grant_for_environments_is_no_limited_author() {
    let mut bench = Bench::with_versions(1);
    bench.store("eve", user(&["developer"])).expect("created");
    bench.edit_description_as(&caller(&["flows.write"]), "edited");
    bench.publish().expect("published");
    assert_eq!(bench.deploy(to("orders")), Ok(2));
}

#[test]
fn owner_with_a_grant_for_staging_cannot_open_what_runs_in_default() {
    let change = |scope: Scope, add: &str, remove: &[&str]| {
        let owner = |text: &str| {
            let (kind, name) = text.split_once(':').unwrap_or((text, ""));
            tidemill_api::v1::FlowOwner {
                r#type: kind.into(),
                name: name.into(),
                confirmation: String::new(),
            }
        };
        let request = tidemill_api::v1::ChangeFlowOwnersRequest {
            flow: "orders".into(),
            add: vec![owner(add)],
            remove: remove.iter().copied().map(owner).collect(),
            request_id: add.into(),
        };
        CatalogCommand::ChangeOwners { scope, request }
    };
    let mut bench = Bench::with_versions(1);
    for name in ["ada", "bob"] {
        bench.store(name, user(&[])).expect("created");
    }
    bench.deploy(to("orders")).expect("started");
    bench
        .ask(change(Scope::open(), "user:ada", &["tenant"]))
        .expect("private");
    let ada = Scope {
        actor: "user:ada".into(),
        ..of_staging()
    };
    for added in ["tenant", "user:bob"] {
        let answer = bench.ask(change(ada.clone(), added, &[]));
        assert!(
            matches!(answer, Err(Rejection::PermissionElsewhere { .. })),
            "{answer:?}"
        );
    }
}
