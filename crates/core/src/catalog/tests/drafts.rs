//! Tests of drafts: what a change writes, and how the catalog answers repeated changes.

use tidemill_rows::table::{flow_deletion_key, flow_source_key, tenant_flow_bytes_key};

use super::*;
use crate::command::{PatchFlow, PrepareTrial};

/// Returns a request to try this revision of the flow's draft.
fn trial(revision: u64) -> CatalogCommand {
    CatalogCommand::PrepareTrial(PrepareTrial {
        scope: Scope::open(),
        flow: "orders".into(),
        revision,
        node: String::new(),
        calls_apis: false,
    })
}

fn patch(flow: &str, changes: &'static str, request_id: &str) -> CatalogCommand {
    CatalogCommand::Patch(PatchFlow {
        scope: Scope::open(),
        flow: flow.into(),
        changes: changes.into(),
        owners: Vec::new(),
        request_id: request_id.into(),
    })
}

pub(super) fn short(id: FlowId) -> String {
    id.0[..12]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

impl Bench {
    fn draft(&self) -> String {
        let (id, _) = self.found();
        let draft = self.catalog.draft(id, &self.rows).expect("a draft");
        String::from_utf8(draft.to_vec()).expect("JSON")
    }

    fn find(&self, flow: &str) -> Result<(FlowId, FlowRow), Rejection> {
        self.catalog
            .find(&Scope::open(), flow, &self.rows)
            .map(|found| (found.flow, found.row))
            .map_err(|error| error.rejection().expect("no damage"))
    }
}

#[test]
fn status_change_does_not_rewrite_the_draft() {
    const LARGE: usize = 500_000;
    let mut bench = Bench::new();
    let description = "x".repeat(8_000);
    let nodes: Vec<String> = (0..LARGE / 8_000)
        .map(|n| format!("{{id: n{n}, componentId: w, function: f, description: {description}}}"))
        .collect();
    let text = format!(
        "name: orders\ngraph:\n  nodes: [{}]\n  edges: []\nmultiRoot: true\n",
        nodes.join(", ")
    );
    let flow = bench.apply(&text).flow;
    assert!(bench.batch_bytes > LARGE / 2, "{}", bench.batch_bytes);
    bench.publish().expect("published");
    let activation = 1;
    let mut small = |what: &str, command| {
        bench.ask(command).expect(what);
        assert!(bench.batch_bytes < 2_000, "{what}: {}", bench.batch_bytes);
    };
    let (name, request_id) = (String::from("orders"), String::from("on"));
    small(
        "start",
        CatalogCommand::Start {
            scope: Scope::open(),
            flow: name.clone(),
            version: 0,
            without_workers: false,
            request_id,
        },
    );
    small("armed", CatalogCommand::Armed { flow, activation });
    small(
        "stop",
        CatalogCommand::Stop {
            scope: Scope::open(),
            flow: name,
            cancel_running: false,
            request_id: "off".into(),
        },
    );
    small("disarmed", CatalogCommand::Disarmed { flow, activation });
}

#[test]
fn patch_changes_only_the_given_keys() {
    let mut bench = Bench::new();
    bench.apply(&format!("{DOCUMENT}description: old\ntimeout: 5m\n"));
    let changes = r#"{"description": "new", "timeout": null}"#;
    let patched = bench.ask(patch("orders", changes, "p1")).expect("patched");
    assert!(patched.changed && !patched.created);
    let draft = bench.draft();
    assert!(draft.contains(r#""description":"new""#), "{draft}");
    assert!(
        draft.contains("graph") && !draft.contains("timeout"),
        "{draft}"
    );
    assert_eq!(bench.row().revision, 2);
    let same = bench.ask(patch("orders", changes, "p2")).expect("accepted");
    assert!(!same.changed);
    let rejected = bench.ask(patch("orders", r#"{"graph": null}"#, "p3"));
    assert!(matches!(rejected, Err(Rejection::InvalidDocument(_))));
    let rejected = bench.ask(patch("orders", "[]", "p4"));
    assert!(matches!(rejected, Err(Rejection::Invalid { .. })));
    assert_eq!(bench.draft(), draft);
}

#[test]
fn repeated_patch_gets_its_first_answer_after_other_changes() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    let change = || patch("orders", r#"{"description": "new"}"#, "same");
    let first = bench.ask(change());
    assert!(first.as_ref().is_ok_and(|reply| reply.changed));
    assert_eq!(bench.ask(change()), first);
    bench.publish().expect("published");
    bench.start(0).expect("starting");
    assert_eq!(
        bench.ask(change()),
        first,
        "although the flow is no longer inactive"
    );
    let late = bench.ask(patch("orders", "{}", "late"));
    assert!(matches!(late, Err(Rejection::WrongStatus { .. })));
    let other = bench.ask(patch("orders", "{}", "same"));
    assert_eq!(other, Err(Rejection::RequestIdReused("same".into())));
}

#[test]
fn repeated_delete_gets_its_first_answer_with_any_form_of_the_id() {
    let forms: [fn(FlowId) -> String; 3] = [short, |id| id.to_string(), |_| "orders".into()];
    for by in forms {
        let mut bench = Bench::new();
        let flow = by(bench.apply(DOCUMENT).flow);
        let delete = |request_id: &str| CatalogCommand::Delete {
            scope: Scope::open(),
            flow: flow.clone(),
            request_id: request_id.into(),
        };
        let first = bench.ask(delete("same"));
        assert!(first.as_ref().is_ok_and(|reply| reply.changed), "{flow}");
        assert_eq!(bench.ask(delete("same")), first);
        let late = bench.ask(delete("late"));
        assert_eq!(late, Err(Rejection::FlowNotFound(flow.clone())));
        let left: Vec<_> = bench.rows.iter().map(|(key, _)| key[2]).collect();
        assert!(!left.contains(&(Table::FlowDraft as u8)), "{left:?}");
    }
}

#[test]
fn short_id_is_rejected_when_two_flows_match() {
    let mut bench = Bench::new();
    let flow = bench.apply(DOCUMENT).flow;
    assert_eq!(bench.find(&short(flow)).expect("found").0, flow);
    let mut twin = flow;
    twin.0[15] ^= 1;
    bench.catalog.put_flow(twin, &FlowRow::default());
    assert!(matches!(
        bench.find(&short(flow)),
        Err(Rejection::Invalid { .. })
    ));
}

#[test]
fn text_of_the_author_stays_until_a_program_changes_the_draft() {
    let mut bench = Bench::new();
    let apply = |bench: &mut Bench, document: &str, source: &str| {
        let request_id = bench.request();
        let reply = bench.ask(CatalogCommand::Apply(ApplyFlow {
            scope: Scope::open(),
            document: Box::new(flow::parse(document).expect("valid").remove(0)),
            document_bytes: 0,
            source: source.to_owned(),
            flow: None,
            expected_revision: 0,
            create_only: false,
            request_id,
            entropy: 1,
            partitions: 1,
            owners: Vec::new(),
        }));
        reply.expect("applied").changed
    };
    let source = |bench: &Bench, version: u32| {
        let source = bench.rows.get(&flow_source_key(bench.found().0, version));
        let source = source.expect("rows").unwrap_or_default();
        String::from_utf8(source.to_vec()).expect("a text")
    };
    let text = format!("# Mine\n{DOCUMENT}");
    assert!(apply(&mut bench, DOCUMENT, &text));
    assert!(!apply(&mut bench, DOCUMENT, &text));
    assert!(
        !apply(&mut bench, DOCUMENT, ""),
        "JSON with the same content"
    );
    assert_eq!(source(&bench, 0), text);
    bench.publish().expect("published");
    let changed = text.replace("Mine", "Ours");
    assert!(apply(&mut bench, DOCUMENT, &changed), "another comment");
    assert_eq!((source(&bench, 0), source(&bench, 1)), (changed, text));
    let other = DOCUMENT.replace("function: f", "function: g");
    assert!(apply(&mut bench, &other, ""));
    assert_eq!(source(&bench, 0), "");
}

#[test]
fn home_partition_learns_of_a_flow_before_its_first_trial() {
    let mut bench = Bench::new();
    let flow = bench.apply(DOCUMENT).flow;
    bench.effects.clear();
    assert!(bench.ask(trial(1)).expect("prepared").changed);
    assert_eq!(bench.effects, [CatalogEffect::HandOver(flow)]);
    assert!(!bench.ask(trial(1)).expect("no-op").changed);
    let (expected, current) = (2, 1);
    let mismatch = Err(Rejection::RevisionMismatch { expected, current });
    assert_eq!(bench.ask(trial(2)), mismatch);
    let revision = bench.row().owners.revision;
    bench
        .ask(CatalogCommand::OwnersKnown { flow, revision })
        .expect("known");
    let request_id = bench.request();
    bench
        .ask(CatalogCommand::Delete {
            scope: Scope::open(),
            flow: "orders".into(),
            request_id,
        })
        .expect("deleted");
    let deletion = bench.rows.get(&flow_deletion_key(flow)).expect("rows");
    assert!(deletion.is_some(), "the home partition has rows to delete");
}

#[test]
fn home_partition_learns_the_new_name_of_a_flow() {
    let mut bench = Bench::new();
    let flow = bench.apply(DOCUMENT).flow;
    bench.ask(trial(1)).expect("prepared");
    let revision = bench.row().owners.revision;
    bench.effects.clear();
    let rename = patch("orders", r#"{"name": "invoices"}"#, "rename");
    bench.ask(rename).expect("renamed");
    assert!(bench.effects.contains(&CatalogEffect::HandOver(flow)));
    // An answer about the old name does not complete the change.
    for (revision, changed) in [(revision, false), (revision + 1, true)] {
        let known = bench.ask(CatalogCommand::OwnersKnown { flow, revision });
        assert_eq!(known.expect("accepted").changed, changed, "{revision}");
    }
}

#[test]
fn trial_of_one_node_needs_the_permission_to_change_the_flow() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    let permissions = tidemill_types::Permissions::named("flows.write").expect("a permission");
    let mut scope = Scope::open();
    scope.permissions = scope.permissions.without(permissions);
    let mut try_node = |node: &str| {
        bench.ask(CatalogCommand::PrepareTrial(PrepareTrial {
            scope: scope.clone(),
            flow: "orders".into(),
            revision: 1,
            node: node.to_owned(),
            calls_apis: false,
        }))
    };
    assert!(try_node("").is_ok());
    assert!(matches!(
        try_node("a"),
        Err(Rejection::PermissionMissing { .. })
    ));
}

#[test]
fn flows_of_a_tenant_are_limited_together() {
    let mut bench = Bench::new();
    bench.catalog.config.flow_bytes_max = 400_000;
    let mut apply = |name: &str, text: &str| {
        let document = DOCUMENT.replace("orders", &format!("{name}\ndescription: x{text}"));
        let request_id = bench.request();
        bench.apply_as(&document, 0, &request_id)?;
        let request_id = bench.request();
        bench.ask(CatalogCommand::Publish {
            scope: Scope::open(),
            flow: name.into(),
            expected_revision: 0,
            request_id,
        })
    };
    let is_full = |reply| matches!(reply, Err(Rejection::LimitReached { limit: 400_000, .. }));
    apply("small", "1").expect("room");
    let versions = (0..1_000).position(|n| is_full(apply("orders", &format!("{n:0>400}"))));
    assert!(versions.is_some_and(|n| n > 300), "{versions:?}");
    apply("small", "2").expect("a small flow can still be mended");
    apply("small", "3").expect("also a second time");
    assert!(is_full(apply("new", "")));

    for flow in ["orders", "small"] {
        let request_id = bench.request();
        let delete = CatalogCommand::Delete {
            scope: Scope::open(),
            flow: flow.into(),
            request_id,
        };
        bench.ask(delete).expect("deleted");
    }
    let key = tenant_flow_bytes_key(TenantId::DEFAULT);
    assert_eq!(bench.catalog.number(&key, &bench.rows).ok(), Some(0));
}

#[test]
fn flow_cannot_get_a_name_that_urls_resolve() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    for (name, changes) in [("'.'", r#"{"name":"."}"#), ("'..'", r#"{"name":".."}"#)] {
        let created = bench.apply_as(&DOCUMENT.replace("orders", name), 0, "create");
        let renamed = bench.ask(patch("orders", changes, "rename"));
        for answer in [created, renamed] {
            let error = answer.expect_err("rejected").to_string();
            assert!(error.contains("no URL"), "{error}");
        }
    }
    assert!(bench.apply(&DOCUMENT.replace("orders", "'...'")).created);
}
