//! Reads `expect`. The result describes the values that [`facts`](crate::facts) collects.

use serde_json::{Map, Value};
use tidemill_flow::{Builtin, Object, PlanNode, Reader, child, code};

use super::named_nodes;
use crate::{
    flows::{Flows, NodeKey},
    pattern::{ANY_ORDER, Pattern, operator},
};

pub(crate) const EXPECT_KEYS: &[&str] = &["state", "error", "output", "outputs", "reply", "took"];
const NODE_KEYS: &[&str] = &[
    "runs", "attempts", "atOnce", "error", "received", "returned", "sent",
];
const MESSAGE_KEYS: &[&str] = &["data", "headers", "metadata"];
const REQUEST_KEYS: &[&str] = &["method", "url", "path", "query", "headers", "body"];
const REPLY_KEYS: &[&str] = &["status", "headers", "body"];
const STATES: [&str; 4] = ["succeeded", "failed", "timed_out", "rejected"];

/// Returns the descriptions of the execution and of its nodes.
pub(super) fn read(
    reader: &mut Reader,
    test: &Object<'_>,
    flows: &Flows,
    tested: usize,
) -> (Pattern, Vec<(NodeKey, Pattern)>) {
    let empty = Map::new();
    let expect = reader.child_object(test, "expect").unwrap_or(Object {
        map: &empty,
        pointer: test.at("expect"),
    });
    let mut nodes = Vec::new();
    for (name, key) in named_nodes(reader, &expect, EXPECT_KEYS, flows, tested) {
        if let Some(object) = reader.object(&expect.map[name], expect.at(name)) {
            nodes.push((key, of_node(reader, &object, flows.node(key))));
        }
    }
    (of_execution(reader, &expect), nodes)
}

fn of_execution(reader: &mut Reader, expect: &Object<'_>) -> Pattern {
    reader.reject_null(expect, &["state", "error", "took"]);
    let error = reader.string(expect, "error");
    // A test that says nothing about the state must not pass if the execution fails.
    let usual = error.as_ref().map_or("succeeded", |_| "failed");
    let state = reader.choice(expect, "state", &STATES.map(|state| (state, state)));
    let took = reader.duration(expect, "took");
    let exact = |key: &str| expect.map.get(key).map(|value| Pattern::of(value, false));
    if let Some(outputs) = expect.map.get("outputs").filter(|all| !is_operator(all)) {
        reader.array(outputs, &expect.at("outputs"));
    }
    let reply = expect.map.get("reply");
    members([
        ("state", Some(is(state.unwrap_or(usual)))),
        ("error", error.map(is)),
        ("output", exact("output").map(Box::new).map(Pattern::Only)),
        ("outputs", exact("outputs")),
        (
            "reply",
            reply.map(|reply| parts(reader, reply, expect.at("reply"), REPLY_KEYS)),
        ),
        ("took", took.map(|took| is(took.to_string()))),
    ])
}

fn of_node(reader: &mut Reader, object: &Object<'_>, node: &PlanNode) -> Pattern {
    reader.reject_unknown_keys(object, NODE_KEYS, &[]);
    let sent_keys: &[&str] = match node.builtin {
        Some(Builtin::Subflow) => &["data"],
        Some(Builtin::Signal) => &["key", "data"],
        _ => REQUEST_KEYS,
    };
    if object.get("sent").is_some()
        && !matches!(
            node.builtin,
            Some(Builtin::Http | Builtin::Subflow | Builtin::Signal)
        )
    {
        let message = "only `http`, `subflow` and `signal` nodes have it: `received` has the message of this node";
        reader.error(object.at("sent"), code::INVALID_VALUE, message);
    }
    reader.reject_null(object, &["runs", "attempts", "atOnce", "error"]);
    members([
        ("runs", reader.integer(object, "runs").map(is)),
        ("attempts", reader.integer(object, "attempts").map(is)),
        ("atOnce", reader.integer(object, "atOnce").map(is)),
        ("error", reader.string(object, "error").map(is)),
        ("received", list(reader, object, "received", MESSAGE_KEYS)),
        ("returned", list(reader, object, "returned", MESSAGE_KEYS)),
        ("sent", list(reader, object, "sent", sent_keys)),
    ])
}

/// Reads the description of several messages or requests: one for all of them, or a list with one for each.
fn list(reader: &mut Reader, node: &Object<'_>, key: &str, keys: &[&str]) -> Option<Pattern> {
    let (value, pointer) = (node.map.get(key)?, node.at(key));
    let mut each = |items: &[Value], pointer: &str| {
        let items = items.iter().enumerate();
        items
            .map(|(index, item)| parts(reader, item, child(pointer, index), keys))
            .collect()
    };
    Some(match (operator(value), value) {
        (Some((ANY_ORDER, Value::Array(items))), _) => {
            Pattern::AnyOrder(each(items, &child(&pointer, ANY_ORDER)))
        }
        (_, Value::Array(items)) => Pattern::List(each(items, &pointer)),
        _ => Pattern::Every(Box::new(parts(reader, value, pointer, keys))),
    })
}

/// Reads the description of a message, a request or a reply. Only the parts that it names count.
fn parts(reader: &mut Reader, value: &Value, pointer: String, keys: &[&str]) -> Pattern {
    let Some(object) = reader.object(value, pointer) else {
        return Pattern::open(Vec::new());
    };
    reader.reject_unknown_keys(&object, keys, &[]);
    let part = |(key, value): (&String, &Value)| {
        let pattern = match key.as_str() {
            "headers" => Pattern::of(&as_texts(value), true),
            "query" => Pattern::of(&as_texts(value), false),
            "metadata" => Pattern::of(value, true),
            _ => Pattern::of(value, false),
        };
        (key.clone(), pattern)
    };
    Pattern::open(object.map.iter().map(part).collect())
}

/// Replaces numbers and booleans with texts, because headers and queries have nothing else.
fn as_texts(value: &Value) -> Value {
    match value {
        Value::Number(_) | Value::Bool(_) => value.to_string().into(),
        Value::Array(items) => items.iter().map(as_texts).collect(),
        Value::Object(members) => members
            .iter()
            .map(|(key, member)| (key.clone(), as_texts(member)))
            .collect(),
        Value::Null | Value::String(_) => value.clone(),
    }
}

fn is_operator(value: &Value) -> bool {
    operator(value).is_some_and(|(key, _)| key.starts_with('$'))
}

fn is(value: impl Into<Value>) -> Pattern {
    Pattern::Is(value.into())
}

/// Creates the pattern of an object from the members that the test names.
fn members<const N: usize>(all: [(&str, Option<Pattern>); N]) -> Pattern {
    let named = all
        .into_iter()
        .filter_map(|(key, pattern)| Some((key.to_owned(), pattern?)));
    Pattern::open(named.collect())
}
