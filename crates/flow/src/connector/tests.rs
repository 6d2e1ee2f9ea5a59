use tidemill_types::{flow::FlowDocument, level::Feature, limits::CONNECTOR_TIMEOUT_MS_DEFAULT};

use super::*;

const QUERY: &str = "componentId: sql, function: query, connection: db";

fn document(node: &str) -> FlowDocument {
    let text = format!("graph: {{nodes: [{{id: a, {node}}}]}}");
    crate::parse(&text).expect("readable").remove(0)
}

fn problems(node: &str) -> Vec<String> {
    let errors = crate::validate(&document(node))
        .into_iter()
        .filter(Problem::is_error);
    errors
        .map(|one| one.pointer.replace("/graph/nodes/0", ""))
        .collect()
}

fn plan(node: &str) -> ConnectorPlan {
    assert_eq!(problems(node), [""; 0]);
    let node = crate::compile(&document(node))
        .expect("valid")
        .nodes
        .remove(0);
    let component = node.builtin.expect("built in");
    ConnectorPlan::compile(component, &node.function, &node.fields_json).expect("valid")
}

fn message(data: Value) -> Message {
    Message {
        data: data.to_string().into(),
        ..Message::default()
    }
}

fn returned(fields: &str, body: Value) -> Result<Vec<Value>, String> {
    let plan = plan(&format!("{QUERY}, fields: {{sql: s, {fields}}}"));
    let input = message(json!({ "shop": "a" }));
    let messages = plan.messages((&input, Timestamp(0)), body, BTreeMap::new());
    let data = |message: Message| serde_json::from_slice(&message.data).expect("JSON");
    Ok(messages
        .map_err(|error| error.code)?
        .into_iter()
        .map(data)
        .collect())
}

#[test]
fn connector_needs_a_level_and_has_a_timeout() {
    for &component in Builtin::ALL.iter().filter(|one| one.is_connector()) {
        assert_eq!(functions(component)[0].name, component.function());
    }
    let plan = crate::compile(&document(&format!("{QUERY}, fields: {{sql: s}}"))).expect("valid");
    assert_eq!(
        plan.newest_part.map(|part| part.feature),
        Some(Feature::Data)
    );
    assert_eq!(plan.nodes[0].timeout_ms, Some(CONNECTOR_TIMEOUT_MS_DEFAULT));
}

#[test]
fn mistakes_in_fields_are_found_before_the_flow_runs() {
    for (fields, pointer) in [
        ("", "/fields/sql"),
        ("sql: 'select {% id %}'", "/fields/sql"),
        ("sql: s, idempotent: true", "/fields/idempotent"),
        ("sql: s, failWhen: true", "/fields/failWhen"),
        ("sql: s, parameters: {a: '{% ( %}'}", "/fields/parameters/a"),
        ("sql: s, new: {by: [id]}", "/fields/new/from"),
        ("sql: s, new: {by: id, from: now}", "/fields/new/by"),
        (
            "sql: s, new: {by: [id], from: now}, parameters: {a: '{% a %}'}",
            "/fields/parameters",
        ),
        (
            "sql: s, new: {by: [id], from: now, lag: soon}",
            "/fields/new/lag",
        ),
    ] {
        assert_eq!(
            problems(&format!("{QUERY}, fields: {{{fields}}}")),
            [pointer]
        );
    }
    assert_eq!(
        problems("componentId: sql, function: query, fields: {sql: s}"),
        ["/connection"]
    );
    assert_eq!(
        problems("componentId: table, function: read, connection: c"),
        ["/connection"]
    );
    assert!(problems("componentId: table, function: read").is_empty());
}

#[test]
fn no_message_chooses_the_target_of_a_copy() {
    let copy = |to: &str| {
        problems(&format!(
            "componentId: file, function: copy, connection: c, fields: {{path: a, to: {to}}}"
        ))
    };
    assert!(copy("{path: '{% name %}', connection: archive}").is_empty());
    assert_eq!(
        copy("{path: a, connection: '{% name %}'}"),
        ["/fields/to/connection"]
    );
    assert_eq!(copy("'{% target %}'"), ["/fields/to"]);
}

#[test]
fn flow_of_an_older_release_with_a_worker_of_the_same_name_still_compiles() {
    let node = "componentId: mail, function: notify";
    assert_eq!(problems(node), ["/function"]);
    assert!(crate::compile(&document(node)).is_ok());
    let error = ConnectorPlan::compile(Builtin::Mail, "notify", b"{}").expect_err("unknown");
    assert_eq!(error.code, FIELD_INVALID);
}

#[test]
fn rows_are_always_a_list_and_a_misspelt_name_is_an_error() {
    let rows = |expression: &str| {
        let fields = format!("fields: {{table: t, rows: '{{% {expression} %}}'}}");
        let plan = plan(&format!(
            "componentId: sql, function: write, connection: db, {fields}"
        ));
        let fields = plan.fields(
            &message(json!({ "all": [{ "n": 1 }, { "n": 2 }] })),
            Timestamp(0),
        );
        fields
            .map(|fields| fields["rows"].clone())
            .map_err(|error| error.code)
    };
    assert_eq!(rows("all[n = 2]"), Ok(json!([{ "n": 2 }])));
    assert_eq!(rows("all[n = 3]"), Ok(json!([])));
    assert_eq!(rows("al"), Err(FIELD_INVALID.to_owned()));
}

#[test]
fn result_becomes_one_message_or_one_for_each_item() {
    let rows = json!([{ "id": 1 }, { "id": 2 }]);
    assert_eq!(returned("", rows.clone()), Ok(vec![rows.clone()]));
    let output = "items: true, output: '{% shop & $response.body.id %}'";
    assert_eq!(
        returned(output, rows.clone()),
        Ok(vec![json!("a1"), json!("a2")])
    );
    assert_eq!(returned("", json!([])), Ok(vec![json!([])]));
    assert_eq!(
        returned("new: {by: [id], from: now}", json!([])),
        Ok(Vec::new())
    );
    let condition = "failWhen: '{% $count($response.body) > 1 %}'";
    assert_eq!(
        returned(condition, rows.clone()),
        Err("FAIL_WHEN".to_owned())
    );
    assert_eq!(
        returned("output: '{% missing %}'", rows),
        Err(RESULT_INVALID.to_owned())
    );
}

#[test]
fn write_may_be_repeated_only_with_a_key() {
    let write = |more: &str| {
        plan(&format!(
            "componentId: sql, function: write, connection: db, fields: {{table: t, rows: [], {more}}}"
        ))
    };
    assert!(!write("").is_harmless());
    assert!(write("key: [id]").is_harmless() && write("idempotent: true").is_harmless());
}

#[test]
fn file_may_be_changed_again_unless_its_node_forbids_it() {
    for (more, is_harmless, feature) in [
        ("", true, Feature::Data),
        ("idempotent: false", false, Feature::FilesOnce),
        ("ifUnchanged: a", true, Feature::FileVersions),
    ] {
        let node = format!(
            "componentId: file, function: delete, connection: a, fields: {{path: a, {more}}}"
        );
        assert_eq!(plan(&node).is_harmless(), is_harmless);
        assert_eq!(
            crate::newest_part(&document(&node)).map(|part| part.feature),
            Some(feature)
        );
    }
}

#[test]
fn version_of_a_file_that_is_read_needs_a_newer_level() {
    for (node, more) in [
        ("file, function: read", ""),
        ("file, function: copy", "to: {path: b}, idempotent: false"),
        ("table, function: read", ""),
    ] {
        let node = format!(
            "componentId: {node}, connection: a, fields: {{path: a, ifUnchanged: b, {more}}}"
        );
        plan(&node);
        let part = crate::newest_part(&document(&node));
        assert_eq!(part.map(|part| part.feature), Some(Feature::ReadVersions));
    }
}

#[test]
fn version_of_rows_needs_a_key_and_a_newer_level() {
    let node = "componentId: sql, function: write, connection: a, fields: {table: t, rows: [], key: [id], version: at}";
    plan(node);
    let part = crate::newest_part(&document(node));
    assert_eq!(part.map(|part| part.feature), Some(Feature::RowVersions));
    for more in [
        r#""version": "at""#,
        r#""key": ["at"], "version": "at""#,
        r#""key": ["id"], "version": ["at"]"#,
    ] {
        let fields = format!(r#"{{"table": "t", "rows": [], {more}}}"#);
        let error =
            ConnectorPlan::compile(Builtin::Sql, "write", fields.as_bytes()).expect_err(more);
        assert!(error.message.starts_with("/fields/version"), "{error:?}");
    }
}

#[test]
fn data_inside_a_path_cannot_lead_to_other_files() {
    for (node, fields, name, is_allowed) in [
        (
            "file, function: read",
            "path: 'in/{% name %}.txt'",
            "a*",
            true,
        ),
        (
            "file, function: read",
            "path: 'in/{% name %}.txt'",
            "a/b",
            false,
        ),
        ("file, function: read", "path: '{% name %}'", "a/b", true),
        (
            "file, function: move",
            "path: a, to: {path: 'done/{% name %}'}",
            "a",
            true,
        ),
        (
            "file, function: move",
            "path: a, to: {path: 'done/{% name %}'}",
            "a/b",
            false,
        ),
        (
            "file, function: list",
            "path: '{% name %}-*.csv'",
            "a",
            true,
        ),
        (
            "file, function: list",
            "path: '{% name %}-*.csv'",
            "*",
            false,
        ),
        ("file, function: list", "path: 'in/{% name %}'", "", false),
        (
            "table, function: read",
            "path: '{% name %}.csv'",
            "a/b",
            false,
        ),
    ] {
        let node = format!("componentId: {node}, connection: c, fields: {{{fields}}}");
        let values = plan(&node).fields(&message(json!({ "name": name })), Timestamp(0));
        assert_eq!(
            values.is_ok(),
            is_allowed,
            "{node} with {name:?}: {values:?}"
        );
    }
}

#[test]
fn missing_value_never_lets_other_data_take_its_place() {
    let fields = |node: &str| {
        plan(node)
            .fields(&message(json!({ "none": null })), Timestamp(0))
            .ok()
    };
    let file = |more: &str| {
        format!("componentId: file, function: write, connection: c, fields: {{{more}}}")
    };
    assert_eq!(fields(&file("path: '{% none %}'")), None);
    assert_eq!(
        fields(&file("path: a, text: '{% none %}'")),
        Some(json!({ "path": "a", "text": null }))
    );
    let query =
        |value: &str| format!("{QUERY}, fields: {{sql: s, parameters: {{a: '{{% {value} %}}'}}}}");
    assert_eq!(fields(&query("typo")), None);
    assert_eq!(
        fields(&query("none")),
        Some(json!({ "sql": "s", "parameters": { "a": null } }))
    );
}

#[test]
fn flow_with_new_cannot_cancel_its_previous_execution() {
    let node = format!("{{id: a, {QUERY}, fields: {{sql: s, new: {{by: [id], from: start}}}}}}");
    for (head, pointer) in [
        (
            "concurrency: {overlap: cancelPrevious}",
            "/concurrency/overlap",
        ),
        (
            "trigger: {schedule: {every: 1m, overlap: cancelPrevious}}",
            "/trigger/schedule/overlap",
        ),
    ] {
        let text = format!("{{{head}, graph: {{nodes: [{node}]}}}}");
        let found = crate::validate(&crate::parse(&text).expect("readable")[0]);
        assert!(
            found
                .iter()
                .any(|one| one.is_error() && one.pointer == pointer),
            "{found:?}"
        );
    }
}
