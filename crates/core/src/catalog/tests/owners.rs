//! Tests of the owners of flows.

mod namesakes;

use bytes::Bytes;
use tidemill_api::v1::{
    ApplyResourceRequest, ChangeFlowOwnersRequest, DeleteResourceRequest, FlowOwner, Resource,
    User, resource::Spec,
};
use tidemill_rows::table::{owners_change_key, private_flow_key};
use tidemill_types::{
    Permissions, account,
    limits::{FLOW_OWNERS_MAX, PRIVATE_FLOWS_MAX},
};

use super::{drafts::short, tenants::commands, *};

/// Returns the scope of a user who may change flows, but not accounts.
fn developer(name: &str) -> Scope {
    Scope {
        actor: format!("user:{name}").into(),
        permissions: Permissions::named("flows.write").expect("a permission"),
        ..Scope::open()
    }
}

/// Returns an owner from its text: `user:ada` or `tenant`.
fn owner(text: &str) -> FlowOwner {
    let (text, confirmation) = text.split_once(",id=").unwrap_or((text, ""));
    let (kind, name) = account(text).unwrap_or((text, ""));
    FlowOwner {
        r#type: kind.into(),
        name: name.into(),
        confirmation: confirmation.into(),
    }
}

fn owners(texts: &[&str]) -> Vec<FlowOwner> {
    texts.iter().map(|text| owner(text)).collect()
}

impl Bench {
    /// Creates the users `ada` and `bob`.
    pub(super) fn with_users() -> Self {
        let mut bench = Self::new();
        bench.add_user("ada");
        bench.add_user("bob");
        bench
    }

    pub(super) fn add_user(&mut self, name: &str) {
        let request = ApplyResourceRequest {
            resource: Some(Resource {
                name: name.into(),
                spec: Some(Spec::User(User::default())),
                ..Resource::default()
            }),
            request_id: self.request(),
            ..ApplyResourceRequest::default()
        };
        let scope = Scope::open();
        let created = self.ask(CatalogCommand::ApplyResource { scope, request });
        assert!(created.expect("a user").created, "{name}");
    }

    pub(super) fn delete_user(&mut self, name: &str) {
        let request = DeleteResourceRequest {
            kind: "user".into(),
            name: name.into(),
            request_id: self.request(),
            expected_revision: 0,
        };
        let scope = Scope::open();
        let deleted = self.ask(CatalogCommand::DeleteResource { scope, request });
        assert!(deleted.expect("no user").changed, "{name}");
    }

    /// Applies [`DOCUMENT`].
    fn apply_owned(
        &mut self,
        scope: &Scope,
        flow: Option<FlowId>,
        given: &[&str],
    ) -> Result<CatalogReply, Rejection> {
        self.apply_for(scope, DOCUMENT, flow, given)
    }

    /// Applies a document, and sets the owners of a new flow, such as `user:ada`.
    pub(super) fn apply_for(
        &mut self,
        scope: &Scope,
        document: &str,
        flow: Option<FlowId>,
        given: &[&str],
    ) -> Result<CatalogReply, Rejection> {
        let request_id = self.request();
        self.ask(CatalogCommand::Apply(ApplyFlow {
            scope: scope.clone(),
            document: Box::new(flow::parse(document).expect("valid").remove(0)),
            document_bytes: 0,
            source: String::new(),
            flow,
            expected_revision: 0,
            create_only: false,
            request_id,
            entropy: self.requests,
            partitions: 2,
            owners: owners(given),
        }))
    }

    fn change_owners(
        &mut self,
        scope: &Scope,
        add: &[&str],
        remove: &[&str],
    ) -> Result<CatalogReply, Rejection> {
        let request = ChangeFlowOwnersRequest {
            flow: "orders".into(),
            add: owners(add),
            remove: owners(remove),
            request_id: self.request(),
        };
        let scope = scope.clone();
        self.ask(CatalogCommand::ChangeOwners { scope, request })
    }

    /// Returns the last record about owners: its actor and the owners.
    fn recorded_owners(&self) -> (String, String) {
        let mut journal = self.journal();
        journal.retain(|record| record.kind == "flow.owners_changed");
        let last = journal.pop().expect("a record");
        (last.actor, last.detail)
    }
}

#[test]
fn flow_belongs_to_its_creator_and_the_tenant_by_default() {
    for (creator, accounts) in [
        (developer("ada"), vec!["user:ada".to_owned()]),
        (developer("nobody"), vec![]),
        (Scope::open(), vec![]),
    ] {
        let mut bench = Bench::with_users();
        bench.apply_owned(&creator, None, &[]).expect("created");
        let owners = bench.row().owners;
        assert_eq!((owners.accounts, owners.is_private), (accounts, false));
        assert!(!bench.kinds().contains(&"flow.owners_changed".to_owned()));
    }
}

#[test]
fn private_flow_is_rejected_like_one_that_never_existed() {
    let mut bench = Bench::with_users();
    let ada = developer("ada");
    let of_bob = bench.apply_owned(&ada, None, &["user:bob"]);
    assert!(matches!(of_bob, Err(Rejection::Invalid { .. })));
    let created = bench.apply_owned(&ada, None, &["user:ada"]);
    let flow = created.expect("created").flow;
    assert_eq!(bench.recorded_owners().1, "user:ada");
    let records = bench.kinds().len();
    let bob = developer("bob");
    for text in ["orders".to_owned(), flow.to_string(), short(flow)] {
        for command in commands(&bob, &text) {
            let answer = bench.ask(command.clone());
            let unknown = Rejection::FlowNotFound(text.clone());
            assert_eq!(answer, Err(unknown), "{command:?}");
        }
    }
    assert_eq!(
        bench.apply_owned(&bob, Some(flow), &[]),
        Err(Rejection::FlowNotFound(flow.to_string()))
    );
    assert_eq!(
        bench.change_owners(&bob, &["user:bob"], &[]),
        Err(Rejection::FlowNotFound("orders".into()))
    );
    // Names are unique in the tenant, so this one cannot be used. The answer does not identify the flow.
    assert_eq!(
        bench.apply_owned(&bob, None, &[]),
        Err(Rejection::NameTaken {
            name: "orders".into(),
            owner: None
        })
    );
    assert_eq!(bench.kinds().len(), records, "nothing has changed");
    let same = bench
        .apply_owned(&ada, None, &["user:ada"])
        .expect("the owner's");
    assert_eq!((same.flow, same.created), (flow, false));
}

#[test]
fn creator_shares_a_flow_and_takes_it_back() {
    let mut bench = Bench::with_users();
    let (ada, bob) = (developer("ada"), developer("bob"));
    bench
        .apply_owned(&ada, None, &["user:ada"])
        .expect("created");
    let shared = bench.change_owners(&ada, &["tenant"], &[]);
    assert!(shared.expect("accepted").changed);
    let again = bench.change_owners(&ada, &["tenant"], &[]);
    assert!(!again.expect("accepted").changed);
    let joined = bench.change_owners(&bob, &["user:bob"], &[]);
    assert!(joined.expect("accepted").changed);
    let unnamed = bench.change_owners(&ada, &[], &["tenant"]);
    let error = unnamed.expect_err("he has added himself").to_string();
    assert!(error.contains("themselves: user:bob."), "{error}");
    let left = bench.change_owners(&ada, &["user:bob"], &["tenant", "user:ada"]);
    assert!(left.expect("accepted").changed);
    let recorded = ("user:ada".to_owned(), "user:bob".to_owned());
    assert_eq!(bench.recorded_owners(), recorded);
    let not_found = Rejection::FlowNotFound("orders".into());
    assert_eq!(bench.change_owners(&ada, &["tenant"], &[]), Err(not_found));
    for (add, remove) in [(vec![], vec!["user:bob"]), (vec!["user:eve"], vec![])] {
        let rejected = bench.change_owners(&bob, &add, &remove);
        assert!(
            matches!(rejected, Err(Rejection::Invalid { .. })),
            "{rejected:?}"
        );
    }
}

#[test]
fn nobody_takes_a_flow_away_from_its_other_owners() {
    let mut bench = Bench::with_users();
    bench.add_user("eve");
    let (ada, bob, eve) = (developer("ada"), developer("bob"), developer("eve"));
    let flow = bench.apply_owned(&ada, None, &[]).expect("created").flow;
    let joined = bench.change_owners(&eve, &["user:eve"], &[]);
    assert!(joined.expect("everybody may add themselves").changed);
    bench
        .change_owners(&ada, &["user:bob"], &[])
        .expect("accepted");
    let owners = bench.row().owners;
    for (scope, add, remove) in [
        (&eve, &[][..], &["tenant"][..]),
        (&eve, &[], &["user:ada"]),
        (&eve, &["user:eve"], &["tenant", "user:ada", "user:bob"]),
        (&bob, &[], &["user:eve"]),
    ] {
        let rejected = bench.change_owners(scope, add, remove);
        let error = rejected.expect_err("somebody else's flow");
        assert_eq!(error.code(), "TM0118", "{error}");
    }
    // These requests never change owners, and must not seem to.
    let applied = bench.apply_owned(&eve, Some(flow), &["user:eve"]);
    let error = applied.expect_err("other owners").to_string();
    assert!(error.contains("exists with other owners"), "{error}");
    assert_eq!(bench.row().owners, owners);

    // A creator who has left is an owner like all others.
    let left = bench.change_owners(&ada, &[], &["user:ada"]);
    assert!(left.expect("accepted").changed);
    for add in [&["user:ada"][..], &[]] {
        let rejected = bench.change_owners(&ada, add, &["tenant"]);
        assert!(rejected.is_err(), "{rejected:?}");
        bench
            .change_owners(&ada, &["user:ada"], &[])
            .expect("accepted");
    }
    let admin = Scope {
        permissions: Permissions::named("access.write").expect("a permission"),
        ..developer("bob")
    };
    let private = bench.change_owners(&admin, &[], &["tenant", "user:ada", "user:eve"]);
    assert!(private.expect("accepted").changed);
    assert_eq!(bench.row().owners.accounts, ["user:bob"]);
    let inherited = bench.apply_owned(&developer("bob"), None, &["user:bob"]);
    let error = inherited.expect_err("it is not new").to_string();
    assert!(error.contains("has left its owners"), "{error}");
}

#[test]
fn administrator_of_accounts_takes_over_a_private_flow() {
    let mut bench = Bench::with_users();
    let ada = developer("ada");
    bench
        .apply_owned(&ada, None, &["user:ada"])
        .expect("created");
    let bob = Scope {
        permissions: Permissions::named("access.write").expect("a permission"),
        ..developer("bob")
    };
    let publish = || commands(&bob, "orders")[1].clone();
    let not_found = Rejection::FlowNotFound("orders".into());
    assert_eq!(bench.ask(publish()), Err(not_found), "not an owner yet");
    let taken = bench.change_owners(&bob, &["user:bob"], &[]);
    assert!(taken.expect("accepted").changed);
    let recorded = ("user:bob".to_owned(), "user:ada, user:bob".to_owned());
    assert_eq!(bench.recorded_owners(), recorded);
    assert!(bench.ask(publish()).expect("published").created);
}

#[test]
fn flow_stays_private_when_its_last_owner_is_deleted() {
    let mut bench = Bench::with_users();
    let both = ["user:ada", "user:bob"];
    bench
        .apply_owned(&developer("ada"), None, &both)
        .expect("created");
    bench.delete_user("ada");
    let owners = bench.row().owners;
    assert_eq!(owners.accounts, ["user:bob"]);
    assert!(owners.is_private);
    bench.delete_user("bob");
    let owners = bench.row().owners;
    assert!(owners.accounts.is_empty() && owners.is_private);
    assert_eq!(bench.recorded_owners().1, "nobody");
    // Somebody else with the same name must not become an owner.
    bench.add_user("ada");
    bench.add_user("bob");
    for name in ["ada", "bob", "eve"] {
        let shared = bench.change_owners(&developer(name), &["tenant"], &[]);
        assert_eq!(shared, Err(Rejection::FlowNotFound("orders".into())));
    }
    bench.add_user("eve");
    let admin = Scope {
        permissions: Permissions::named("access.write").expect("a permission"),
        ..developer("eve")
    };
    let taken = bench.change_owners(&admin, &["user:eve"], &[]);
    assert!(taken.expect("accepted").changed);
    let owners = bench.row().owners;
    assert_eq!(owners.accounts, ["user:eve"]);
    assert!(owners.is_private);
}

#[test]
fn new_account_with_the_name_of_a_deleted_owner_owns_nothing() {
    let mut bench = Bench::with_users();
    let (ada, bob) = (developer("ada"), developer("bob"));
    bench.apply_owned(&ada, None, &[]).expect("created");
    bench.delete_user("ada");
    bench.advance(1);
    bench.add_user("ada");
    let private = bench.change_owners(&ada, &["user:ada"], &["tenant"]);
    assert!(private.is_err(), "the creator was somebody else");
    let bob = Scope {
        permissions: Permissions::named("access.write").expect("a permission"),
        ..bob
    };
    let private = bench.change_owners(&bob, &["user:bob"], &["tenant"]);
    assert!(private.expect("accepted").changed);
    assert_eq!(bench.row().owners.accounts, ["user:bob"]);
    let not_found = Rejection::FlowNotFound("orders".into());
    assert_eq!(bench.change_owners(&ada, &["tenant"], &[]), Err(not_found));
}

#[test]
fn new_account_with_the_name_of_a_deleted_creator_cannot_become_the_creator() {
    let mut bench = Bench::with_users();
    let ada = developer("ada");
    bench.apply_owned(&ada, None, &[]).expect("created");
    bench.delete_user("ada");
    bench.advance(1);
    bench.add_user("ada");
    let joined = bench.change_owners(&ada, &["user:ada"], &[]);
    assert!(joined.expect("everybody may add themselves").changed);
    assert!(bench.change_owners(&ada, &[], &["tenant"]).is_err());
}

#[test]
fn home_partition_is_notified_until_it_knows_the_owners() {
    let mut bench = Bench::with_users();
    let ada = developer("ada");
    let flow = bench.apply_owned(&ada, None, &[]).expect("created").flow;
    let private = bench.change_owners(&ada, &["user:ada"], &["tenant"]);
    private.expect("accepted");
    assert_eq!(bench.effects, [], "the flow has never been started");
    for command in commands(&ada, "orders").into_iter().skip(1).take(2) {
        bench.ask(command).expect("accepted");
    }
    let activation = 1;
    for command in [
        CatalogCommand::Armed { flow, activation },
        commands(&ada, "orders")[3].clone(),
        CatalogCommand::Disarmed { flow, activation },
    ] {
        bench.ask(command).expect("accepted");
    }
    bench.effects.clear();
    let shared = bench.change_owners(&ada, &["tenant"], &[]);
    shared.expect("accepted");
    assert_eq!(bench.effects, [CatalogEffect::HandOver(flow)]);
    bench.fail_over();
    assert_eq!(bench.effects, [CatalogEffect::HandOver(flow)]);
    let delete = || commands(&ada, "orders")[4].clone();
    let busy = bench.ask(delete());
    assert!(matches!(busy, Err(Rejection::FlowBusy { .. })), "{busy:?}");
    let newest = bench.row().owners.revision;
    for (revision, changed) in [(newest - 1, false), (newest, true), (newest, false)] {
        let known = bench.ask(CatalogCommand::OwnersKnown { flow, revision });
        assert_eq!(known.expect("accepted").changed, changed, "{revision}");
    }
    let key = owners_change_key(flow);
    assert_eq!(bench.rows.get(&key), Ok(None));
    assert!(bench.ask(delete()).expect("deleted").changed);
}

#[test]
fn owners_and_private_flows_are_limited() {
    let mut bench = Bench::with_users();
    let names: Vec<String> = (0..=FLOW_OWNERS_MAX).map(|n| format!("u{n}")).collect();
    for name in &names {
        bench.add_user(name);
    }
    let all: Vec<String> = names.iter().map(|name| format!("user:{name}")).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    bench.apply(DOCUMENT);
    let limit = |rejected: Result<CatalogReply, Rejection>| match rejected {
        Err(Rejection::LimitReached { limit, .. }) => limit as usize,
        other => panic!("{other:?}"),
    };
    let open = Scope::open();
    let rejected = bench.change_owners(&open, &all, &[]);
    assert_eq!(limit(rejected), FLOW_OWNERS_MAX);
    let most = bench.change_owners(&open, &all[1..], &[]);
    assert!(most.expect("accepted").changed);
    for number in 0..PRIVATE_FLOWS_MAX as u64 {
        let flow = FlowId::new(1, PartitionId(1), number);
        let key = private_flow_key(TenantId::DEFAULT, "user:ada", flow);
        bench.catalog.writes.put(key, Bytes::new());
    }
    let change = |bench: &mut Bench, account| {
        bench.change_owners(&open, &[account], &[&["tenant"][..], &all[1..]].concat())
    };
    assert_eq!(limit(change(&mut bench, "user:ada")), PRIVATE_FLOWS_MAX);
    assert!(change(&mut bench, "user:bob").expect("accepted").changed);
}

#[test]
fn each_account_has_its_own_request_ids() {
    let mut bench = Bench::with_users();
    let mut apply = |scope: &Scope, name: &str, level| {
        bench.catalog.set_level(level);
        let document = DOCUMENT.replace("orders", name);
        bench.requests += 1;
        bench.ask(CatalogCommand::Apply(ApplyFlow {
            scope: scope.clone(),
            document: Box::new(flow::parse(&document).expect("valid").remove(0)),
            document_bytes: 0,
            source: String::new(),
            flow: None,
            expected_revision: 0,
            create_only: true,
            request_id: "deploy-7".into(),
            entropy: bench.requests,
            partitions: 2,
            owners: Vec::new(),
        }))
    };
    let reused = Err(Rejection::RequestIdReused("deploy-7".into()));
    let created = apply(&developer("eve"), "spare", u32::MAX).expect("created");
    let own = apply(&developer("ada"), "orders", u32::MAX).expect("created");
    assert!(created.created && own.created);
    assert_eq!(apply(&developer("ada"), "orders", u32::MAX), Ok(own));
    assert_eq!(apply(&developer("ada"), "other", u32::MAX), reused);

    // A retry over an upgrade finds the answer of the older release.
    let old = apply(&developer("bob"), "parts", 0).expect("created");
    assert_eq!(apply(&developer("bob"), "parts", u32::MAX), Ok(old));
}

#[test]
fn private_flows_of_others_leave_an_account_its_own_places() {
    let mut bench = Bench::with_users();
    let (ada, bob) = (developer("ada"), developer("bob"));
    let create = |bench: &mut Bench, scope: &Scope, name: &str, given: &[&str]| {
        let created = bench.apply_for(scope, &DOCUMENT.replace("orders", name), None, given);
        match created {
            Ok(_) => true,
            Err(Rejection::LimitReached { .. }) => false,
            Err(error) => panic!("{error}"),
        }
    };
    // Fills the places except one.
    let fill = |bench: &mut Bench, value: &'static [u8]| {
        for number in 1..PRIVATE_FLOWS_MAX as u64 {
            let flow = FlowId::new(1, PartitionId(value.len() as u16), number);
            let key = private_flow_key(TenantId::DEFAULT, "user:ada", flow);
            bench.catalog.writes.put(key, Bytes::from_static(value));
        }
    };
    let both = ["user:ada", "user:bob"];
    fill(&mut bench, b"");
    assert!(create(&mut bench, &bob, "shared", &both));
    assert!(!create(&mut bench, &bob, "too-many", &both));
    assert!(create(&mut bench, &ada, "own", &["user:ada"]));
    fill(&mut bench, b"c");
    assert!(!create(&mut bench, &ada, "too-many", &["user:ada"]));
    assert!(create(&mut bench, &bob, "other", &["user:bob"]));
}

#[test]
fn patch_with_forbidden_owners_changes_nothing() {
    let mut bench = Bench::with_users();
    bench.add_user("eve");
    let (ada, eve) = (developer("ada"), developer("eve"));
    bench.apply_owned(&ada, None, &[]).expect("created");
    let before = bench.row();
    let patch = |scope: &Scope, given: &[&str], request_id: &str| {
        CatalogCommand::Patch(PatchFlow {
            scope: scope.clone(),
            flow: "orders".into(),
            changes: r#"{"description": "mine"}"#.into(),
            owners: owners(given),
            request_id: request_id.into(),
        })
    };
    let error = bench
        .ask(patch(&eve, &["user:eve"], "a"))
        .expect_err("theirs");
    assert_eq!(error.code(), "TM0118", "{error}");
    assert_eq!(bench.row(), before);

    let changed = bench.ask(patch(&ada, &["user:ada", "user:bob"], "b"));
    assert!(changed.as_ref().expect("accepted").changed);
    let after = bench.row();
    assert_eq!(after.owners.accounts, ["user:ada", "user:bob"]);
    assert!(after.owners.is_private && after.revision > before.revision);
    assert_eq!(
        bench.ask(patch(&ada, &["user:ada", "user:bob"], "b")),
        changed
    );
    let same = bench.ask(patch(&ada, &["user:bob", "user:ada"], "c"));
    assert!(!same.expect("accepted").changed);
}

#[test]
fn account_whose_deletion_would_not_fit_into_the_log_is_not_deleted() {
    let mut bench = Bench::with_users();
    let mut given = vec!["user:ada".to_owned()];
    for number in 1..FLOW_OWNERS_MAX {
        let name = format!("{}{number}", "𝔞".repeat(98));
        bench.add_user(&name);
        given.push(format!("user:{name}"));
    }
    let given: Vec<_> = given.iter().map(String::as_str).collect();
    for number in 0..400 {
        let document = DOCUMENT.replace("orders", &format!("f{number}"));
        bench
            .apply_for(&developer("ada"), &document, None, &given)
            .expect("created");
    }
    let request = DeleteResourceRequest {
        kind: "user".into(),
        name: "ada".into(),
        request_id: bench.request(),
        expected_revision: 0,
    };
    let scope = Scope::open();
    let refused = bench.ask(CatalogCommand::DeleteResource { scope, request });
    assert!(
        matches!(refused, Err(Rejection::Invalid { .. })),
        "{refused:?}"
    );
}
