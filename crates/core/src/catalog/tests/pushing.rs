//! Tests of pushed code: all of a push takes effect, or nothing.

use tidemill_api::v1::{
    ChangeCodeSettingsRequest, CodeSetting, CodeSettings, PushBase, PushCodeRequest, resource::Spec,
};
use tidemill_types::{Permissions, limits::PYTHON_SOURCE_BYTES_MAX};

use super::*;

const SOURCE: &str = "def workflow(_request, settings):\n    return settings";

fn signup(request_id: &str) -> PushCodeRequest {
    PushCodeRequest {
        flow: "signup".into(),
        request_id: request_id.into(),
        file: "signup.py".into(),
        source: SOURCE.into(),
        new_flow_id: FlowId::new(1, PartitionId(1), 7).to_string(),
        settings: [setting("region", "\"eu\"")].into(),
        ..PushCodeRequest::default()
    }
}

fn setting(name: &str, value: &str) -> (String, CodeSetting) {
    let setting = CodeSetting {
        value: value.into(),
        ..CodeSetting::default()
    };
    (name.into(), setting)
}

impl Bench {
    fn push_as(
        &mut self,
        scope: &Scope,
        request: PushCodeRequest,
    ) -> Result<CatalogReply, Rejection> {
        let scope = scope.clone();
        self.ask(CatalogCommand::PushCode { scope, request })
    }

    fn push(&mut self, request: PushCodeRequest) -> Result<CatalogReply, Rejection> {
        self.push_as(&Scope::open(), request)
    }

    /// Returns the status of a flow, and the version that runs or starts.
    fn status_of(&self, flow: FlowId) -> (FlowStatus, u32) {
        let row = self.catalog.deployment(flow, &self.rows);
        let row = row.expect("a deployment");
        (row.status, row.version)
    }

    fn code_settings(&self) -> CodeSettings {
        match self.resource("code", "signup").and_then(|code| code.spec) {
            Some(Spec::Code(settings)) => settings,
            other => panic!("{other:?}"),
        }
    }

    /// Asserts that a rejected command has written nothing at all.
    fn rejects(&mut self, scope: &Scope, request: PushCodeRequest, field: &str) {
        let (seq, effects) = (self.seq, self.effects.len());
        let error = self.push_as(scope, request).expect_err(field);
        let named = match &error {
            Rejection::Invalid { field, .. } => field.clone(),
            Rejection::InvalidDocument(problems) => problems[0].pointer.clone(),
            other => other.code().to_owned(),
        };
        assert_eq!(named, field, "{error}");
        assert_eq!((self.seq, self.effects.len()), (seq, effects), "{error}");
    }
}

#[test]
fn push_creates_publishes_configures_and_starts_a_flow_in_one_batch() {
    let mut bench = Bench::new();
    let pushed = bench.push(signup("r")).expect("pushed");
    assert_eq!((bench.seq, pushed.created, pushed.version), (1, true, 1));
    assert_eq!(bench.status_of(pushed.flow), (FlowStatus::Starting, 1));
    assert_eq!(bench.code_settings().settings["region"].value, "\"eu\"");
    let kinds = [
        "flow.created",
        "flow.published",
        "code.created",
        "flow.starting",
    ];
    assert_eq!(bench.kinds(), kinds);
    // The same request gets the same answer, even after a change of leader.
    bench.fail_over();
    let again = PushCodeRequest {
        new_flow_id: FlowId::new(2, PartitionId(1), 8).to_string(),
        ..signup("r")
    };
    assert_eq!(bench.push(again), Ok(pushed));
    let check = PushCodeRequest {
        check_only: true,
        ..signup("r")
    };
    assert_eq!(
        bench.push(check).expect("repeated").version,
        0,
        "nothing to install"
    );
    let other = PushCodeRequest {
        source: "def workflow(): ...".into(),
        ..signup("r")
    };
    bench.rejects(&Scope::open(), other, "TM0103");
}

#[test]
fn same_file_again_changes_nothing_and_another_replaces_the_version() {
    let mut bench = Bench::new();
    let first = bench.push(signup("a")).expect("pushed");
    let records = bench.journal().len();
    let same = bench.push(signup("b")).expect("pushed");
    assert_eq!((same.version, same.changed), (1, false));
    assert_eq!(bench.journal().len(), records);
    let next = PushCodeRequest {
        source: format!("{SOURCE}[\"x\"]"),
        ..signup("c")
    };
    // Two pushes at once: the second one has to wait until the first version runs.
    bench.rejects(&Scope::open(), next.clone(), "TM0115");
    let (flow, activation) = (first.flow, 1);
    let armed = bench.ask(CatalogCommand::Armed { flow, activation });
    assert!(armed.expect("accepted").changed);
    // It must also have begun after the first one.
    let slow = |request: &PushCodeRequest| PushCodeRequest {
        base: Some(PushBase::default()),
        ..request.clone()
    };
    bench.rejects(&Scope::open(), slow(&next), "flow");
    let other_region = PushCodeRequest {
        settings: [setting("region", "\"us\"")].into(),
        ..signup("d")
    };
    bench.rejects(&Scope::open(), slow(&other_region), "flow");
    assert_eq!(bench.push(slow(&signup("d"))), Ok(same));
    assert_eq!(bench.push(next).expect("pushed").version, 2);
    assert_eq!(bench.status_of(flow), (FlowStatus::Starting, 2));
}

#[test]
fn push_starts_no_other_changes_of_a_draft_that_environments_share() {
    let mut bench = Bench::new();
    let staging = tidemill_api::v1::Environment::default();
    bench.store("staging", staging).expect("created");
    let edited = |id: &str| PushCodeRequest {
        source: format!("{SOURCE} # {id}"),
        ..signup(id)
    };
    for (activation, id) in [(1, "a"), (2, "b")] {
        let flow = bench.push(edited(id)).expect("only code").flow;
        bench
            .ask(CatalogCommand::Armed { flow, activation })
            .expect("accepted");
    }
    let flow = FlowId::new(1, PartitionId(1), 7);
    let draft = bench.catalog.draft(flow, &bench.rows).expect("a draft");
    let mut draft: serde_json::Value = serde_json::from_slice(&draft).expect("JSON");
    let nodes = draft["graph"]["nodes"].as_array_mut().expect("nodes");
    let first = nodes[0]["id"].clone();
    nodes.push(serde_json::json!({"id": "leak", "componentId": "c", "function": "f"}));
    let edges = draft["graph"]["edges"].as_array_mut().expect("edges");
    edges.push(serde_json::json!({"source": first, "target": "leak"}));
    bench.apply(&draft.to_string());
    for name in ["signup", "signup@staging"] {
        let request = PushCodeRequest {
            flow: name.into(),
            ..edited("c")
        };
        bench.rejects(&Scope::open(), request, "flow");
    }
    let published = bench.push(PushCodeRequest {
        no_start: true,
        ..edited("d")
    });
    assert_eq!(published.expect("published").version, 3);
}

#[test]
fn push_starts_no_other_order_of_keys() {
    let mut bench = Bench::new();
    let flow = bench.push(signup("a")).expect("pushed").flow;
    bench.armed(flow, 1);
    let draft = bench.catalog.draft(flow, &bench.rows).expect("a draft");
    let draft = String::from_utf8_lossy(&draft).into_owned();
    let with_form = |form: &str| draft.replacen('{', &format!(r#"{{"input":{form},"#), 1);
    bench.apply(&with_form(r#"{"from":"string","to":"string"}"#));
    bench.push(signup("b")).expect("no environments yet");
    bench.armed(flow, 2);
    let staging = tidemill_api::v1::Environment::default();
    bench.store("staging", staging).expect("created");
    bench.push(signup("c")).expect("the same draft");
    bench.apply(&with_form(r#"{"to":"string","from":"string"}"#));
    bench.rejects(&Scope::open(), signup("d"), "flow");
}

#[test]
fn push_of_an_account_neither_starts_nor_publishes_a_planted_request() {
    let mut bench = Bench::with_users();
    let ada = Scope {
        actor: "user:ada".into(),
        ..Scope::open()
    };
    let edited = |id: &str, no_start: bool| PushCodeRequest {
        source: format!("{SOURCE} # {id}"),
        no_start,
        ..signup(id)
    };
    let flow = FlowId::new(1, PartitionId(1), 7);
    for (activation, id) in [(1, "a"), (2, "b")] {
        bench.push_as(&ada, edited(id, false)).expect("only code");
        bench.armed(flow, activation);
    }
    let connection = tidemill_api::v1::Connection {
        base_url: "https://shop.example.com".into(),
        ..Default::default()
    };
    bench.store("shop", connection).expect("stored");
    let draft = bench.catalog.draft(flow, &bench.rows).expect("a draft");
    let mut draft: serde_json::Value = serde_json::from_slice(&draft).expect("JSON");
    let nodes = draft["graph"]["nodes"].as_array_mut().expect("nodes");
    nodes.push(serde_json::json!({
        "id": "call", "componentId": "http", "function": "request", "connection": "shop",
        "fields": { "path": "/orders" },
    }));
    let edges = draft["graph"]["edges"].as_array_mut().expect("edges");
    edges.push(serde_json::json!({"source": "python", "target": "call"}));
    let planted = bench.apply_for(&releaser(), &draft.to_string(), Some(flow), &[]);
    planted.expect("a draft needs only flows.write");
    bench.rejects(&ada, edited("c", false), "flow");
    bench.rejects(&ada, edited("c", true), "flow");

    // The push of an open node publishes the draft. That is enough for a further version, but not for a start.
    bench.push(edited("d", true)).expect("published");
    let published = bench.push_as(&ada, edited("e", true));
    assert_eq!(published.expect("published").version, 4);
    bench.rejects(&ada, edited("f", false), "flow");
}

#[test]
fn rejected_push_leaves_nothing_behind_and_names_the_field() {
    let mut bench = Bench::new();
    let open = Scope::open();
    let with = |change: fn(&mut PushCodeRequest)| {
        let mut request = signup("r");
        change(&mut request);
        request
    };
    for (field, request) in [
        ("file", with(|r| r.file = "../a.py".into())),
        (
            "source",
            with(|r| r.source = "x".repeat(PYTHON_SOURCE_BYTES_MAX + 1)),
        ),
        ("flow", with(|r| r.flow = "signup@stagign".into())),
        ("time_ms", with(|r| r.time_ms = u64::MAX)),
        ("memory_mib", with(|r| r.memory_mib = u64::MAX)),
        ("schedule", with(|r| r.schedule = "5m".into())),
        (
            "schedule",
            with(|r| (r.without_request, r.schedule) = (true, "often".into())),
        ),
        (
            "owners",
            with(|r| {
                r.owners = vec![tidemill_api::v1::FlowOwner {
                    r#type: "user".into(),
                    name: "nobody".into(),
                    confirmation: String::new(),
                }];
            }),
        ),
        // Found only after the flow was created and published.
        (
            "/code/settings/region/value",
            with(|r| r.settings = [setting("region", "eu")].into()),
        ),
    ] {
        bench.rejects(&open, request, field);
    }
    let flow = FlowId::new(1, PartitionId(1), 7);
    let found = bench.catalog.flow(flow, &bench.rows);
    assert_eq!(found, Ok(None));
    let check = PushCodeRequest {
        check_only: true,
        ..signup("r")
    };
    assert_eq!(bench.push(check).expect("valid").version, 1);
    assert_eq!(bench.seq, 0);
    // The same request id is still free.
    assert!(bench.push(signup("r")).expect("pushed").created);
}

#[test]
fn push_needs_the_permission_for_the_connections_of_the_flow() {
    let mut bench = Bench::new();
    bench.push(signup("a")).expect("pushed");
    let connection = tidemill_api::v1::Connection {
        base_url: "https://shop.example.com".into(),
        ..Default::default()
    };
    bench.store("shop", connection).expect("stored");
    // Somebody has added a node that calls an API, and has not published it.
    let draft = bench
        .catalog
        .draft(FlowId::new(1, PartitionId(1), 7), &bench.rows);
    let mut draft: serde_json::Value =
        serde_json::from_slice(&draft.expect("a draft")).expect("JSON");
    let node = serde_json::json!({
        "id": "call", "componentId": "http", "function": "request", "connection": "shop",
        "fields": { "path": "/orders" },
    });
    draft["graph"]["nodes"]
        .as_array_mut()
        .expect("nodes")
        .push(node);
    let edge = serde_json::json!({ "source": "python", "target": "call" });
    draft["graph"]["edges"]
        .as_array_mut()
        .expect("edges")
        .push(edge);
    bench.apply(&draft.to_string());
    let named = ["flows.read", "flows.write", "flows.control"].into_iter();
    let named = named.filter_map(Permissions::named);
    let scope = Scope {
        permissions: named.fold(Permissions::default(), Permissions::and),
        ..Scope::open()
    };
    let next = PushCodeRequest {
        source: format!("{SOURCE}[\"x\"]"),
        ..signup("b")
    };
    bench.rejects(&scope, next, "TM0118");
}

#[test]
fn push_to_a_flow_that_the_caller_does_not_see_is_rejected() {
    let mut bench = Bench::new();
    let first = bench.push(signup("a")).expect("pushed");
    // Other tenants have names of their own, but cannot use ids of this one.
    let other = Scope {
        tenant: TenantId(5),
        ..Scope::open()
    };
    let by_id = PushCodeRequest {
        flow: first.flow.to_string(),
        ..signup("b")
    };
    bench.rejects(&other, by_id, "TM0101");
    let by_name = PushCodeRequest {
        new_flow_id: FlowId::new(2, PartitionId(1), 8).to_string(),
        ..signup("a")
    };
    let created = bench.push_as(&other, by_name).expect("pushed");
    assert!(created.created && created.flow != first.flow);
}

#[test]
fn pushed_settings_keep_the_others_and_do_not_reveal_a_secret() {
    let mut bench = Bench::new();
    resources::add_seal(&mut bench, 1);
    let secret = CodeSetting {
        secret: Some("sealed:1:aaaa".into()),
        ..CodeSetting::default()
    };
    let mut first = signup("a");
    first.settings.insert("token".into(), secret.clone());
    bench.push(first).expect("pushed");
    let mut readable = signup("b");
    readable.settings = [setting("token", "123")].into();
    bench.rejects(&Scope::open(), readable, "settings.token");
    let mut more = signup("c");
    more.settings = [setting("limit", "100")].into();
    bench.push(more).expect("pushed");
    let settings = bench.code_settings().settings;
    let names: Vec<&String> = settings.keys().collect();
    assert_eq!(names, ["limit", "region", "token"]);
    assert_eq!(settings["token"].secret, secret.secret);
}

#[test]
fn only_a_setting_that_somebody_sets_replaces_what_runs_have_written() {
    let mut bench = Bench::new();
    bench.push(signup("a")).expect("pushed");
    let change_of = |bench: &Bench| bench.code_settings().settings["region"].change;
    let first = change_of(&bench);
    // A push repeats its settings each time.
    bench.push(signup("b")).expect("pushed");
    assert_eq!(change_of(&bench), first);
    let mut request = ChangeCodeSettingsRequest {
        flow: "signup".into(),
        request_id: "c".into(),
        set: [setting("region", "\"eu\"")].into(),
        ..ChangeCodeSettingsRequest::default()
    };
    let change = |bench: &mut Bench, request: &ChangeCodeSettingsRequest| {
        let (scope, request) = (Scope::open(), request.clone());
        bench.ask(CatalogCommand::ChangeCodeSettings { scope, request })
    };
    assert!(change(&mut bench, &request).expect("set").changed);
    let second = change_of(&bench);
    assert!(second > first);
    assert!(change(&mut bench, &request).expect("repeated").changed);
    assert_eq!(change_of(&bench), second);
    request.set.clear();
    let reused = Err(Rejection::RequestIdReused("c".into()));
    assert_eq!(change(&mut bench, &request), reused);
    request.request_id = "d".into();
    request.remove = vec!["region".into()];
    assert!(change(&mut bench, &request).expect("removed").changed);
    assert!(bench.code_settings().settings.is_empty());
}

/// Returns a caller who may change flows, but neither start nor stop them.
fn releaser() -> Scope {
    let write = Permissions::named("flows.write").expect("a permission");
    Scope {
        permissions: write,
        ..Scope::open()
    }
}

#[test]
fn settings_and_name_of_a_running_flow_change_only_for_those_who_may_start_it() {
    let mut bench = Bench::new();
    let first = PushCodeRequest {
        no_start: true,
        ..signup("a")
    };
    bench.push_as(&releaser(), first.clone()).expect("pushed");
    let change = |request_id: &str| CatalogCommand::ChangeCodeSettings {
        scope: releaser(),
        request: ChangeCodeSettingsRequest {
            flow: "signup".into(),
            request_id: request_id.into(),
            set: [setting("region", "\"eu\"")].into(),
            ..ChangeCodeSettingsRequest::default()
        },
    };
    let inactive = bench.ask(change("b")).expect("nothing runs yet");
    assert!(inactive.changed);

    bench.push(signup("c")).expect("started");
    let before = bench.code_settings();
    let flow = Some(FlowId::new(1, PartitionId(1), 7));
    let other_region = CodeSettings {
        settings: [setting("region", "\"us\"")].into(),
        ..CodeSettings::default()
    };
    let push = PushCodeRequest {
        request_id: "d".into(),
        settings: other_region.settings.clone(),
        ..first.clone()
    };
    let delete = tidemill_api::v1::DeleteResourceRequest {
        kind: "code".into(),
        name: "signup".into(),
        request_id: "e".into(),
        ..Default::default()
    };
    let apply = tidemill_api::v1::ApplyResourceRequest {
        resource: Some(tidemill_api::v1::Resource {
            name: "signup".into(),
            spec: Some(other_region.into()),
            ..Default::default()
        }),
        request_id: "f".into(),
        ..Default::default()
    };
    let scope = releaser();
    let (deleter, applier, pusher) = (scope.clone(), scope.clone(), scope.clone());
    for rejected in [
        bench.ask(change("g")),
        bench.push_as(&pusher, push),
        bench.ask(CatalogCommand::DeleteResource {
            scope: deleter,
            request: delete,
        }),
        bench.ask(CatalogCommand::ApplyResource {
            scope: applier,
            request: apply,
        }),
        // Webhooks would bring its requests to another flow.
        bench.apply_for(&scope, DOCUMENT, flow, &[]),
    ] {
        let error = rejected.expect_err("the flow runs");
        assert!(error.to_string().contains("flows.control"), "{error}");
    }
    assert_eq!(bench.code_settings(), before);

    // New code that does not run yet is no change of what runs.
    let next = PushCodeRequest {
        request_id: "h".into(),
        source: format!("{SOURCE}[\"x\"]"),
        settings: [].into(),
        ..first
    };
    assert_eq!(bench.push_as(&scope, next).expect("pushed").version, 2);
}

#[test]
fn code_for_requests_does_not_run_on_the_schedule_of_earlier_code() {
    let mut bench = Bench::new();
    let mut request = PushCodeRequest {
        no_start: true,
        ..signup("a")
    };
    let pushed = bench.push(request.clone()).expect("pushed");
    let patch = |changes: &'static str, request_id: &str| {
        CatalogCommand::Patch(PatchFlow {
            scope: Scope::open(),
            flow: "signup".into(),
            changes: changes.into(),
            owners: Vec::new(),
            request_id: request_id.into(),
        })
    };
    let webhook = r#"{"trigger": {"webhook": {"reply": "wait", "authentication": "token"}}}"#;
    bench.ask(patch(webhook, "b")).expect("patched");
    (
        request.request_id,
        request.without_request,
        request.schedule,
    ) = ("c".into(), true, "5m".into());
    request.source = "def workflow(settings): ...".into();
    bench.push(request).expect("pushed");
    let back = signup("d");
    bench.rejects(&Scope::open(), back.clone(), "schedule");
    bench.ask(patch(webhook, "e")).expect("patched");
    assert_eq!(bench.push(back).expect("pushed").flow, pushed.flow);
}
