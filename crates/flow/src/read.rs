//! Reads a [`FlowDocument`] from a JSON value.
//!
//! This file knows the keys of a document, their types, and the keys that an OIH server adds. After a problem it
//! continues with a default value, so that all problems are reported at once. [`validate()`](super::validate()) checks
//! the values themselves.
//!
//! console/src/lib/document/stored.ts repeats the defaults and short forms. Add a new one there too.

pub(super) mod fields;
mod schedule;
mod suggest;
mod webhook;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use tidemill_types::flow::{
    Edge, EdgeConfig, FlowDocument, FlowNode, Graph, Join, LoopLimit, On, Retry, Trigger,
};
use tidemill_types::limits::{FLOW_EDGES_MAX, FLOW_LABELS_MAX, FLOW_NODES_MAX};

pub(super) use self::fields::quoted;
use self::fields::{Object, Reader};
pub(super) use self::suggest::nearest;
use super::problem::{Problem, child, code};

const DOCUMENT_KEYS: &[&str] = &[
    "name",
    "description",
    "type",
    "labels",
    "label",
    "trigger",
    "cron",
    "input",
    "graph",
    "multiRoot",
    "flowSettings",
    "timeout",
    "concurrency",
    "retention",
];
/// Keys that an OIH server adds to a document, as Tidemill's REST API does. They are accepted and ignored, so that clients
/// can send back what they received.
pub const SERVER_KEYS: &[&str] = &[
    "id",
    "_id",
    "__v",
    "tenant",
    "owners",
    "status",
    "createdAt",
    "updatedAt",
    "fromTemplate",
];
const TRIGGER_KEYS: &[&str] = &["schedule", "webhook", "tool"];
const GRAPH_KEYS: &[&str] = &["nodes", "edges"];
const NODE_KEYS: &[&str] = &[
    "id",
    "componentId",
    "function",
    "name",
    "description",
    "connection",
    "credentials_id",
    "fields",
    "nodeSettings",
    "retry",
    "timeout",
    "join",
    "concurrency",
    "loop",
    "waitFor",
];
const RETRY_KEYS: &[&str] = &[
    "maxAttempts",
    "initialDelay",
    "multiplier",
    "maxDelay",
    "jitter",
];
const LOOP_KEYS: &[&str] = &["maxIterations"];
const EDGE_KEYS: &[&str] = &["id", "source", "target", "on", "config"];
const CONFIG_KEYS: &[&str] = &["condition", "mapper"];
/// MongoDB also adds its id to nested objects.
const NESTED_SERVER_KEYS: &[&str] = &["_id"];

/// The readable parts of a document, and the problems of the others.
pub(super) struct Reading {
    /// The document, with default values for unreadable parts.
    pub document: FlowDocument,
    /// The problems. All of them are errors.
    pub problems: Vec<Problem>,
    /// Whether all nodes and edges were found. Only then can the graph be validated.
    pub is_whole: bool,
}

/// Reads a document. The pointers in its problems begin with `pointer`.
pub(super) fn read(value: &Value, pointer: &str) -> Reading {
    let mut reader = Reader::default();
    let mut document = FlowDocument::default();
    let mut is_whole = true;
    if let Some(object) = reader.object(value, pointer.to_owned()) {
        document = read_document(&mut reader, &object, &mut is_whole);
    } else {
        is_whole = false;
    }
    Reading {
        document,
        problems: reader.problems,
        is_whole,
    }
}

fn read_document(reader: &mut Reader, object: &Object<'_>, is_whole: &mut bool) -> FlowDocument {
    reader.reject_unknown_keys(object, DOCUMENT_KEYS, SERVER_KEYS);
    check_status(reader, object);
    reader.is_export = SERVER_KEYS.iter().any(|key| object.map.contains_key(*key));
    reader.reject_null(object, &["input"]);
    FlowDocument {
        name: reader.string(object, "name"),
        description: reader.string(object, "description"),
        flow_type: reader.string(object, "type"),
        labels: read_labels(reader, object),
        label: reader.string(object, "label"),
        trigger: read_trigger(reader, object),
        // OIH ignores an empty `cron`.
        cron: reader
            .string(object, "cron")
            .filter(|cron| !cron.trim().is_empty()),
        input: reader.written_object(object, "input"),
        graph: read_graph(reader, object, is_whole),
        multi_root: reader.boolean(object, "multiRoot").unwrap_or_default(),
        flow_settings: reader.free_object(object, "flowSettings"),
        timeout: reader.duration(object, "timeout"),
        retention: reader.duration(object, "retention"),
        concurrency: crate::concurrency::read(reader, object),
    }
}

fn check_status(reader: &mut Reader, object: &Object<'_>) {
    match object.get("status") {
        None => {}
        Some(Value::String(status)) if status == "inactive" => {}
        Some(_) => reader.error(
            object.at("status"),
            code::SERVER_MANAGED,
            "a document cannot set the status: only `inactive` is allowed here; start and stop set it",
        ),
    }
}

fn read_labels(reader: &mut Reader, object: &Object<'_>) -> BTreeMap<String, String> {
    let Some(labels) = reader.child_object(object, "labels") else {
        return BTreeMap::new();
    };
    if labels.map.len() > FLOW_LABELS_MAX {
        let message = format!(
            "{} labels; at most {FLOW_LABELS_MAX} are allowed",
            labels.map.len()
        );
        reader.error(labels.pointer, code::LIMIT, message);
        return BTreeMap::new();
    }
    let mut read = BTreeMap::new();
    for key in labels.map.keys() {
        // For other keys, null means the default value. A label has no default, so null is an error.
        let value = labels.map.get(key).unwrap_or(&Value::Null);
        if let Some(text) = reader.text(value, labels.at(key)) {
            read.insert(key.clone(), text);
        }
    }
    read
}

fn read_trigger(reader: &mut Reader, object: &Object<'_>) -> Trigger {
    let Some(trigger) = reader.child_object(object, "trigger") else {
        return Trigger::default();
    };
    reader.reject_unknown_keys(&trigger, TRIGGER_KEYS, &[]);
    reader.reject_null(&trigger, &["schedule", "webhook"]);
    let flag = trigger.get("webhook").and_then(Value::as_bool);
    let tool = reader.boolean(&trigger, "tool");
    if tool == Some(false) && trigger.map.len() == 1 {
        let message = "without the tool, the flow would get a webhook that needs no token: write `webhook: false`, or \
                       `webhook: true` if you want that";
        reader.error(trigger.at("tool"), code::CONFLICT, message);
    }
    Trigger {
        tool: tool.unwrap_or_default(),
        has_no_webhook: flag == Some(false),
        schedule: reader
            .child_object(&trigger, "schedule")
            .map(|schedule| schedule::read_schedule(reader, &schedule)),
        webhook: match flag {
            Some(is_open) => is_open.then(Default::default),
            None => reader
                .child_object(&trigger, "webhook")
                .map(|webhook| webhook::read_webhook(reader, &webhook)),
        },
    }
}

fn read_graph(reader: &mut Reader, object: &Object<'_>, is_whole: &mut bool) -> Graph {
    let Some(value) = reader.required(object, "graph") else {
        *is_whole = false;
        return Graph::default();
    };
    let Some(graph) = reader.object(value, object.at("graph")) else {
        *is_whole = false;
        return Graph::default();
    };
    reader.reject_unknown_keys(&graph, GRAPH_KEYS, NESTED_SERVER_KEYS);
    let nodes = reader
        .required(&graph, "nodes")
        .map(|value| (value, graph.at("nodes")));
    let edges = graph.get("edges").map(|value| (value, graph.at("edges")));
    Graph {
        nodes: read_list(reader, nodes, FLOW_NODES_MAX, is_whole, read_node),
        edges: read_list(reader, edges, FLOW_EDGES_MAX, is_whole, read_edge),
    }
}

/// Reads all items of a list. Items that are not objects become default values, so that the other items keep their
/// positions.
fn read_list<T: Default>(
    reader: &mut Reader,
    list: Option<(&Value, String)>,
    max: usize,
    is_whole: &mut bool,
    read: impl Fn(&mut Reader, &Object<'_>) -> T,
) -> Vec<T> {
    let Some((value, pointer)) = list else {
        return Vec::new();
    };
    let Some(items) = reader.array(value, &pointer) else {
        *is_whole = false;
        return Vec::new();
    };
    if items.len() > max {
        *is_whole = false;
        let message = format!("{} of them; at most {max} are allowed", items.len());
        reader.error(pointer, code::LIMIT, message);
        return Vec::new();
    }
    let mut list = Vec::with_capacity(items.len());
    for (position, item) in items.iter().enumerate() {
        let object = reader.object(item, child(&pointer, position));
        list.push(object.map_or_else(T::default, |object| read(reader, &object)));
    }
    list
}

fn read_node(reader: &mut Reader, object: &Object<'_>) -> FlowNode {
    reader.reject_unknown_keys(object, NODE_KEYS, NESTED_SERVER_KEYS);
    reader.reject_null(object, &["waitFor"]);
    FlowNode {
        id: reader.required_string(object, "id"),
        component_id: reader.required_string(object, "componentId"),
        function: reader.required_string(object, "function"),
        name: reader.string(object, "name"),
        description: reader.string(object, "description"),
        connection: reader.string(object, "connection"),
        credentials_id: reader.string(object, "credentials_id"),
        fields: reader.free_object(object, "fields"),
        node_settings: reader.free_object(object, "nodeSettings"),
        retry: reader
            .child_object(object, "retry")
            .map(|retry| read_retry(reader, &retry)),
        timeout: reader.duration(object, "timeout"),
        join: reader
            .choice(object, "join", &[("each", Join::Each), ("all", Join::All)])
            .unwrap_or_default(),
        concurrency: reader.integer(object, "concurrency"),
        wait_for: reader.written_object(object, "waitFor"),
        loop_limit: reader.child_object(object, "loop").and_then(|object| {
            reader.reject_unknown_keys(&object, LOOP_KEYS, &[]);
            reader.required(&object, "maxIterations")?;
            let max_iterations = reader.integer(&object, "maxIterations")?;
            Some(LoopLimit { max_iterations })
        }),
    }
}

fn read_retry(reader: &mut Reader, object: &Object<'_>) -> Retry {
    reader.reject_unknown_keys(object, RETRY_KEYS, &[]);
    Retry {
        max_attempts: reader.integer(object, "maxAttempts"),
        initial_delay: reader.duration(object, "initialDelay"),
        multiplier: reader.number(object, "multiplier"),
        max_delay: reader.duration(object, "maxDelay"),
        jitter: reader.number(object, "jitter"),
    }
}

fn read_edge(reader: &mut Reader, object: &Object<'_>) -> Edge {
    reader.reject_unknown_keys(object, EDGE_KEYS, NESTED_SERVER_KEYS);
    let config = reader.child_object(object, "config").map(|config| {
        reader.reject_unknown_keys(&config, CONFIG_KEYS, NESTED_SERVER_KEYS);
        if !reader.is_export {
            reader.reject_null(&config, &["condition"]);
        }
        EdgeConfig {
            condition: reader.string(&config, "condition"),
            mapper: config.get("mapper").cloned(),
        }
    });
    Edge {
        id: reader.string(object, "id"),
        source: reader.required_string(object, "source"),
        target: reader.required_string(object, "target"),
        on: reader
            .choice(
                object,
                "on",
                &[("success", On::Success), ("error", On::Error)],
            )
            .unwrap_or_default(),
        config: config.unwrap_or_default(),
    }
}

/// Adds the problems that validation has found in a partly readable document. Leaves out those that only follow from an
/// unreadable value:
/// - Problems at or below the pointer of a known problem.
/// - Problems of the whole schedule if a part of it is unreadable. For example, an unreadable `every` looks like a
///   missing one.
pub(super) fn add_unless_known(problems: &mut Vec<Problem>, more: Vec<Problem>) {
    let known: BTreeSet<String> = problems
        .iter()
        .map(|problem| problem.pointer.clone())
        .collect();
    problems.extend(more.into_iter().filter(|problem| {
        let pointer = problem.pointer.as_str();
        let mut ends = pointer
            .match_indices('/')
            .map(|(at, _)| at)
            .chain([pointer.len()]);
        let below_known = ends.any(|end| known.contains(&pointer[..end]));
        let parts = child(pointer, "");
        let above_known = known
            .range(parts.clone()..)
            .next()
            .is_some_and(|at| at.starts_with(&parts));
        !(below_known || problem.code == code::SCHEDULE && above_known)
    }));
}
