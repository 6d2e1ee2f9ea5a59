//! Tests of connections: their secrets, and the flows that use them.

use tidemill_api::v1::{Alert, Connection, ConnectionAuth, Pause, Resource};
use tidemill_rows::table::Seal;
use tidemill_types::limits::{ALERTS_MAX, CONNECTION_PAUSE_MS_MAX, ENVIRONMENT_ALERTS_MIN};

use super::*;
use crate::command::PrepareTrial;

pub(super) fn connection() -> Connection {
    Connection {
        base_url: "https://api.example/v2".into(),
        ..Connection::default()
    }
}

pub(super) fn alert() -> Alert {
    Alert {
        start: "notify".into(),
        ..Alert::default()
    }
}

pub(super) fn pause(until: Timestamp) -> Pause {
    let seconds = until.as_millis() / 1_000;
    Pause {
        until: Some(ApiTimestamp { seconds, nanos: 0 }),
        ..Pause::default()
    }
}

/// Returns a connection with this token, as a node has encrypted it.
fn with_token(token: Option<&str>) -> Connection {
    Connection {
        auth: Some(ConnectionAuth {
            r#type: "token".into(),
            token: token.map(str::to_owned),
            ..ConnectionAuth::default()
        }),
        ..connection()
    }
}

pub(crate) fn add_seal(bench: &mut Bench, number: u32) -> bool {
    let seal = Seal {
        number,
        root: "a1".into(),
        wrapped: vec![7].into(),
    };
    let tenant = TenantId::DEFAULT;
    let added = bench.ask(CatalogCommand::AddSeal { tenant, seal });
    added.expect("accepted").changed
}

fn token(bench: &Bench) -> Option<String> {
    match bench.resource("connection", "shop")?.spec? {
        Spec::Connection(connection) => connection.auth?.token,
        other => panic!("{other:?}"),
    }
}

#[test]
fn secret_stays_when_left_out_and_goes_when_empty() {
    let mut bench = Bench::new();
    assert!(add_seal(&mut bench, 1));
    let secret = "sealed:1:aaaa";
    let created = bench.store("shop", with_token(Some(secret)));
    assert!(created.expect("created").created);
    for same in [Some(secret), None] {
        let answer = bench.store("shop", with_token(same)).expect("accepted");
        assert!(!answer.changed, "{same:?}");
    }
    let described = Connection {
        description: "orders".into(),
        ..with_token(None)
    };
    assert!(bench.store("shop", described).expect("accepted").changed);
    assert_eq!(token(&bench).as_deref(), Some(secret));
    let without = bench.store("shop", with_token(Some("")));
    assert_eq!(pointers(without), ["/connection/auth/token"]);
    let disabled = Connection {
        disabled: true,
        ..with_token(Some(""))
    };
    assert!(bench.store("shop", disabled).expect("accepted").changed);
    assert_eq!(token(&bench), None);
}

#[test]
fn secret_is_dropped_when_the_type_of_authentication_changes() {
    let mut bench = Bench::new();
    add_seal(&mut bench, 1);
    let answer = bench.store("shop", with_token(Some("sealed:1:aaaa")));
    assert!(answer.is_ok());
    let mut basic = with_token(None);
    basic.auth = Some(ConnectionAuth {
        r#type: "basic".into(),
        username: "ada".into(),
        ..ConnectionAuth::default()
    });
    assert!(bench.store("shop", basic).expect("accepted").changed);
    assert_eq!(token(&bench), None);
}

#[test]
fn secret_must_be_given_again_when_an_address_changes() {
    let mut bench = Bench::new();
    add_seal(&mut bench, 1);
    let secret = Some("sealed:1:aaaa");
    bench.store("shop", with_token(secret)).expect("created");
    for (base_url, proxy) in [
        ("https://evil.example", ""),
        ("https://api.example/v3", ""),
        ("https://api.example/v2", "http://evil.example"),
    ] {
        let moved = |token| Connection {
            base_url: base_url.into(),
            proxy: proxy.into(),
            ..with_token(token)
        };
        let answer = bench.store("shop", moved(None));
        assert_eq!(pointers(answer), ["/connection/auth/token"], "{base_url}");
        // The same secret is fine, because the caller knows it.
        bench.store("shop", moved(secret)).expect("changed");
        bench.store("shop", with_token(secret)).expect("changed");
    }
}

#[test]
fn secret_must_be_given_again_when_it_is_sent_differently() {
    let mut bench = Bench::new();
    add_seal(&mut bench, 1);
    let with_key = |name: &str, key: Option<&str>| Connection {
        auth: Some(ConnectionAuth {
            r#type: "apiKey".into(),
            name: name.into(),
            key: key.map(str::to_owned),
            ..ConnectionAuth::default()
        }),
        ..connection()
    };
    let secret = Some("sealed:1:aaaa");
    let created = bench.store("shop", with_key("x-api-key", secret));
    assert!(created.expect("created").created);
    // The API may repeat this header in its answers, which the authors of flows read.
    let renamed = bench.store("shop", with_key("x-request-id", None));
    assert_eq!(pointers(renamed), ["/connection/auth/key"]);
    let described = Connection {
        description: "orders".into(),
        ..with_key("x-api-key", None)
    };
    assert!(bench.store("shop", described).expect("accepted").changed);
    assert!(
        bench
            .store("shop", with_key("x-request-id", secret))
            .is_ok()
    );
}

#[test]
fn private_networks_need_an_operator() {
    let mut bench = Bench::new();
    let private = |base_url: &str| Connection {
        base_url: base_url.into(),
        networks: vec!["10.20.0.0/16".into()],
        ..Connection::default()
    };
    let asked = private("https://10.20.0.1");
    let by_user = |bench: &mut Bench, asked: Connection| {
        bench.send(caller(&["connections.write"]), request("erp", asked))
    };
    let refused = by_user(&mut bench, asked.clone());
    assert!(matches!(refused, Err(Rejection::PermissionMissing { .. })));
    bench.store("erp", asked.clone()).expect("created");
    let described = Connection {
        description: "ERP".into(),
        ..asked
    };
    assert!(by_user(&mut bench, described).is_ok());
    let moved = by_user(&mut bench, private("https://10.20.0.2"));
    assert!(matches!(moved, Err(Rejection::PermissionMissing { .. })));
}

#[test]
fn secret_needs_the_newest_seal() {
    let mut bench = Bench::new();
    let store = |bench: &mut Bench, text: &str| bench.store("shop", with_token(Some(text)));
    let replaced = Err(Rejection::SealReplaced);
    assert_eq!(store(&mut bench, "sealed:1:aaaa"), replaced);
    assert!(add_seal(&mut bench, 1) && !add_seal(&mut bench, 1) && !add_seal(&mut bench, 3));
    assert_eq!(store(&mut bench, "clear text"), replaced);
    assert!(store(&mut bench, "sealed:1:aaaa").is_ok());
    assert!(add_seal(&mut bench, 2));
    assert_eq!(store(&mut bench, "sealed:1:bbbb"), replaced);
    assert!(!bench.store("shop", with_token(None)).expect("kept").changed);
}

#[test]
fn secret_is_resealed_unless_the_connection_has_changed() {
    let mut bench = Bench::new();
    add_seal(&mut bench, 1);
    let stored = with_token(Some("sealed:1:aaaa"));
    bench.store("shop", stored).expect("created");
    let before = bench.resource("connection", "shop").expect("stored");
    let reseal = |bench: &mut Bench, text: &str| {
        let resource = Resource {
            spec: Some(with_token(Some(text)).into()),
            ..before.clone()
        };
        let tenant = TenantId::DEFAULT;
        let answer = bench.ask(CatalogCommand::Reseal { tenant, resource });
        answer.expect("accepted").changed
    };
    assert!(reseal(&mut bench, "sealed:2:bbbb"));
    assert_eq!(token(&bench).as_deref(), Some("sealed:2:bbbb"));
    let after = bench.resource("connection", "shop").expect("stored");
    assert_eq!(after.revision, before.revision);
    // A new connection with the same name and revision has other secrets.
    bench.remove("connection", "shop").expect("deleted");
    bench.now = bench.now.plus_millis(1);
    let stored = with_token(Some("sealed:1:cccc"));
    bench.store("shop", stored).expect("created");
    assert!(!reseal(&mut bench, "sealed:2:bbbb"));
    assert_eq!(token(&bench).as_deref(), Some("sealed:1:cccc"));
}

#[test]
fn flow_is_published_only_with_existing_connections_by_a_caller_who_may_use_them() {
    let mut bench = Bench::new();
    let publish = |bench: &mut Bench, permissions: &[&str]| {
        let request_id = bench.request();
        bench.ask(CatalogCommand::Publish {
            scope: caller(permissions),
            flow: "orders".into(),
            expected_revision: 0,
            request_id,
        })
    };
    bench.apply(&DOCUMENT.replace("function: f", "function: f, connection: shop"));
    let missing = publish(&mut bench, &["flows.write", "connections.use"]);
    assert_eq!(pointers(missing), ["/graph/nodes/0/connection"]);
    bench.store("shop", connection()).expect("created");
    let refused = publish(&mut bench, &["flows.write"]);
    assert!(matches!(refused, Err(Rejection::PermissionMissing { .. })));
    assert!(publish(&mut bench, &["flows.write", "connections.use"]).is_ok());
    // Flows of the Open Integration Hub have ids of secrets that Tidemill does not know.
    let foreign = format!("function: f, credentials_id: {}", "5a".repeat(12));
    bench.apply(&DOCUMENT.replace("function: f", &foreign));
    let refused = publish(&mut bench, &["flows.write"]);
    assert!(matches!(refused, Err(Rejection::PermissionMissing { .. })));
    assert!(publish(&mut bench, &["flows.write", "connections.use"]).is_ok());
}

#[test]
fn old_version_starts_only_while_its_connections_exist() {
    let mut bench = Bench::new();
    bench.store("shop", connection()).expect("created");
    bench.apply(&DOCUMENT.replace("function: f", "function: f, connection: shop"));
    bench.publish().expect("published");
    bench.apply(DOCUMENT);
    bench.publish().expect("published");
    bench.remove("connection", "shop").expect("deleted");
    assert_eq!(pointers(bench.start(1)), ["/graph/nodes/0/connection"]);
    bench.store("shop", connection()).expect("created");
    let request_id = bench.request();
    let start = CatalogCommand::Start {
        // The publisher was allowed to use the connection.
        scope: caller(&["flows.control"]),
        flow: "orders".into(),
        version: 1,
        without_workers: false,
        request_id,
    };
    assert!(bench.ask(start).expect("starting").changed);
}

#[test]
fn connection_of_a_running_version_stays_until_it_is_replaced() {
    let mut bench = Bench::new();
    bench.store("shop", connection()).expect("created");
    bench.apply(&DOCUMENT.replace("function: f", "function: f, connection: shop"));
    bench.publish().expect("published");
    let flow = bench.start(1).expect("starting").flow;
    let armed = |activation| CatalogCommand::Armed { flow, activation };
    bench.ask(armed(1)).expect("active");
    // Neither the draft nor the newest version uses the connection, but the running one does.
    bench.apply(DOCUMENT);
    bench.publish().expect("published");
    let is_kept = |bench: &mut Bench| {
        let removed = bench.remove("connection", "shop");
        matches!(removed, Err(Rejection::ResourceInUse { .. }))
    };
    assert!(is_kept(&mut bench));
    bench.start(2).expect("starting");
    assert!(is_kept(&mut bench), "the first version runs until then");
    bench.ask(armed(2)).expect("active");
    bench.remove("connection", "shop").expect("deleted");
}

#[test]
fn draft_is_tried_only_by_a_caller_who_may_use_its_connections_and_allows_requests() {
    let mut bench = Bench::new();
    bench.store("shop", connection()).expect("created");
    let text = "name: orders
graph:
  nodes:
    - {id: a, componentId: w, function: f}
    - {id: b, componentId: http, function: request, connection: shop, fields: {path: /a}}
  edges: [{source: a, target: b}]
";
    bench.apply(text);
    let revision = bench.row().revision;
    let mut prepare = |permissions: &[&str], node: &str, calls_apis| {
        bench.ask(CatalogCommand::PrepareTrial(PrepareTrial {
            scope: caller(&[permissions, &["flows.write"]].concat()),
            flow: "orders".into(),
            revision,
            node: node.into(),
            calls_apis,
        }))
    };
    for node in ["", "b"] {
        let refused = prepare(&["flows.control"], node, true);
        assert!(matches!(refused, Err(Rejection::PermissionMissing { .. })));
        let reason = match prepare(&["connections.use"], node, false) {
            Err(Rejection::Invalid { field, reason }) if field == "call_apis" => reason,
            other => panic!("{other:?}"),
        };
        assert!(reason.contains("\"b\""), "{reason}");
        assert!(prepare(&["connections.use"], node, true).is_ok());
    }
    assert!(prepare(&[], "a", false).is_ok(), "only this node runs");
}

#[test]
fn connection_is_not_deleted_while_a_draft_uses_it() {
    let mut bench = Bench::new();
    bench.store("shop", connection()).expect("created");
    let with = DOCUMENT.replace("function: f", "function: f, connection: shop");
    bench.apply(&with);
    let used = |bench: &mut Bench| match bench.remove("connection", "shop") {
        Err(Rejection::ResourceInUse { by, .. }) => by,
        other => panic!("{other:?}"),
    };
    assert_eq!(used(&mut bench), "flow \"orders\"");
    bench.apply(DOCUMENT);
    bench.apply(&with);
    assert_eq!(used(&mut bench), "flow \"orders\"");
    bench.apply(DOCUMENT);
    assert!(bench.remove("connection", "shop").expect("deleted").changed);
}

#[test]
fn private_flow_is_not_named_to_others_when_it_uses_a_connection() {
    let mut bench = Bench::new();
    bench.store("shop", connection()).expect("created");
    bench.store("ada", user(&[])).expect("created");
    let document = DOCUMENT.replace("function: f", "function: f, connection: shop");
    let created = bench.apply_for(&Scope::open(), &document, None, &["user:ada"]);
    assert!(created.expect("created").created);
    for (actor, expected) in [
        ("user:eve", "a private flow of somebody else"),
        ("user:ada", "flow \"orders\""),
    ] {
        let request = DeleteResourceRequest {
            kind: "connection".into(),
            name: "shop".into(),
            request_id: bench.request(),
            expected_revision: 0,
        };
        let scope = Scope {
            actor: actor.into(),
            ..caller(&["connections.write"])
        };
        match bench.ask(CatalogCommand::DeleteResource { scope, request }) {
            Err(Rejection::ResourceInUse { by, .. }) => assert_eq!(by, expected),
            other => panic!("{other:?}"),
        }
    }
}

fn folder(path: &str) -> Connection {
    Connection {
        base_url: format!("file://{path}"),
        ..Connection::default()
    }
}

#[test]
fn folders_of_the_nodes_need_an_operator() {
    let mut bench = Bench::new();
    bench.store("in", folder("/srv/in")).expect("created");
    for name in ["in", "other"] {
        let refused = bench.send(
            caller(&["connections.write"]),
            request(name, folder("/srv/wages")),
        );
        assert!(matches!(refused, Err(Rejection::PermissionMissing { .. })));
    }
}

#[test]
fn both_connections_of_a_copy_must_fit_and_are_kept() {
    let mut bench = Bench::new();
    bench.store("in", folder("/srv/in")).expect("created");
    bench.store("api", connection()).expect("created");
    let publish = |bench: &mut Bench, to: &str| {
        let node = format!(
            "{{id: a, componentId: file, function: copy, connection: in, fields: {{path: a, to: {{path: a, connection: '{to}'}}}}}}"
        );
        bench.apply(&format!("{{name: orders, graph: {{nodes: [{node}]}}}}"));
        let request_id = bench.request();
        bench.ask(CatalogCommand::Publish {
            scope: Scope::open(),
            flow: "orders".into(),
            expected_revision: 0,
            request_id,
        })
    };
    for to in ["out", "api"] {
        assert_eq!(
            pointers(publish(&mut bench, to)),
            ["/graph/nodes/0/fields/to/connection"]
        );
    }
    bench.store("out", folder("/srv/out")).expect("created");
    assert!(publish(&mut bench, "out").is_ok());
    assert!(matches!(
        bench.remove("connection", "out"),
        Err(Rejection::ResourceInUse { .. })
    ));
}

#[test]
fn pause_needs_its_connection_and_an_end() {
    let mut bench = Bench::new();
    let last = bench.now.plus_millis(CONNECTION_PAUSE_MS_MAX);
    assert_eq!(pointers(bench.store("shop", pause(last))), ["/name"]);
    bench.store("shop", connection()).expect("created");
    assert_eq!(
        pointers(bench.store("shop", pause(last.plus_millis(60_000)))),
        ["/pause/until"]
    );
    assert!(bench.store("shop", pause(last)).is_ok());
    assert_eq!(
        pointers(bench.store("shop", pause(bench.now))),
        ["/pause/until"]
    );
}

#[test]
fn alert_needs_the_permission_to_start_flows_and_keeps_its_environment() {
    let mut bench = Bench::new();
    let refused = bench.send(caller(&["flows.write"]), request("ops", alert()));
    assert!(matches!(refused, Err(Rejection::PermissionMissing { .. })));
    bench.store("ops@later", alert()).expect("created");
    let request = DeleteResourceRequest {
        kind: "alert".into(),
        name: "ops@later".into(),
        request_id: bench.request(),
        expected_revision: 0,
    };
    let scope = caller(&["flows.write"]);
    let refused = bench.ask(CatalogCommand::DeleteResource { scope, request });
    assert!(matches!(refused, Err(Rejection::PermissionMissing { .. })));
    assert_eq!(
        pointers(bench.store("later", Environment::default())),
        ["/name"]
    );
}

#[test]
fn one_environment_cannot_take_all_alerts() {
    let mut bench = Bench::new();
    bench
        .store("staging", Environment::default())
        .expect("created");
    let mut fill = |end| {
        let stored = |number: &usize| bench.store(&format!("{number}{end}"), alert()).is_ok();
        (0..2 * ALERTS_MAX).take_while(stored).count()
    };
    assert_eq!(
        [fill("@staging"), fill("")],
        [ALERTS_MAX, ENVIRONMENT_ALERTS_MIN]
    );
}

#[test]
fn number_of_alerts_is_limited() {
    let mut bench = Bench::new();
    for number in 0..ALERTS_MAX {
        bench.store(&number.to_string(), alert()).expect("created");
    }
    assert!(matches!(
        bench.store("more", alert()),
        Err(Rejection::LimitReached { .. })
    ));
    assert!(
        bench
            .store(
                "0",
                Alert {
                    failed: 2,
                    ..alert()
                }
            )
            .is_ok()
    );
}

#[test]
fn trial_reads_a_table_from_a_connection_only_if_requests_are_allowed() {
    let mut bench = Bench::new();
    let folder = Connection {
        base_url: "file:///srv/in".into(),
        ..Connection::default()
    };
    bench.store("box", folder).expect("created");
    for (source, is_allowed) in [
        ("connection: box, fields: {path: a.csv}", false),
        ("fields: {}", true),
    ] {
        bench.apply(&format!("{{name: orders, graph: {{nodes: [{{id: a, componentId: table, function: read, {source}}}]}}}}"));
        let revision = bench.row().revision;
        let tried = bench.ask(CatalogCommand::PrepareTrial(PrepareTrial {
            scope: Scope::open(),
            flow: "orders".into(),
            revision,
            node: String::new(),
            calls_apis: false,
        }));
        assert_eq!(tried.is_ok(), is_allowed, "{tried:?}");
    }
}
