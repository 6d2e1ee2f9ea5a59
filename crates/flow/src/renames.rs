//! Finds the nodes that a new version has only renamed, so that they keep their node states.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use tidemill_types::flow::{FlowDocument, FlowNode};

use crate::{Builtin, keeps_place, python::runs_code};

/// Returns the former id of each renamed node that can have a node state, by its new id.
///
/// A node counts as renamed if exactly one node is gone and exactly one is new that do the same: they have the same function,
/// connection and fields. With other fields, it may read another table, for which the place would be wrong. Code may also
/// change, because its settings belong to the flow.
#[must_use]
pub fn renamed_nodes<'a>(
    old: &'a FlowDocument,
    new: &'a FlowDocument,
) -> BTreeMap<&'a str, &'a str> {
    let (mut gone, mut added) = (only_in(old, new), only_in(new, old));
    let definition = |node: &FlowNode| {
        let connection = node.connection_name();
        let parts = json!([
            node.component_id,
            node.function,
            connection,
            node.fields,
            node.node_settings
        ]);
        Some(parts.to_string())
    };
    let mut renamed = pairs(&gone, &added, definition);
    let former: BTreeSet<&str> = renamed.values().copied().collect();
    gone.retain(|node| !former.contains(&*node.id));
    added.retain(|node| !renamed.contains_key(&*node.id));
    renamed.extend(pairs(&gone, &added, |node| runs_code(node).then_some(())));
    renamed
}

/// Returns the nodes that can have a node state, and whose ids the other document lacks.
fn only_in<'a>(document: &'a FlowDocument, other: &FlowDocument) -> Vec<&'a FlowNode> {
    let others: BTreeSet<&str> = other.graph.nodes.iter().map(|node| &*node.id).collect();
    let has_state = |node: &FlowNode| {
        keeps_place(node) || Builtin::from_component(&node.component_id).is_none()
    };
    let nodes = document.graph.nodes.iter();
    nodes
        .filter(|node| has_state(node) && !others.contains(&*node.id))
        .collect()
}

/// Returns the id in `gone` for each id in `added`, if these two nodes are the only ones with their key.
fn pairs<'a, K: Ord>(
    gone: &[&'a FlowNode],
    added: &[&'a FlowNode],
    key: impl Fn(&FlowNode) -> Option<K>,
) -> BTreeMap<&'a str, &'a str> {
    if gone.is_empty() || added.is_empty() {
        return BTreeMap::new();
    }
    let mut groups: BTreeMap<K, [Vec<&str>; 2]> = BTreeMap::new();
    for (side, nodes) in [gone, added].into_iter().enumerate() {
        for node in nodes {
            if let Some(key) = key(node) {
                groups.entry(key).or_default()[side].push(&node.id);
            }
        }
    }
    let pair = |[gone, added]: [Vec<&'a str>; 2]| match (&gone[..], &added[..]) {
        ([from], [to]) => Some((*to, *from)),
        _ => None,
    };
    groups.into_values().filter_map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::python::{COMPONENT, FUNCTION};

    /// Each node is written as its id, its kind, and the value of a field.
    fn document(nodes: &str) -> FlowDocument {
        let one = json!({"graph": {"nodes": [{"id": "a", "componentId": "w", "function": "f"}]}});
        let mut document = crate::parse_value(&one).expect("valid");
        let plain = document.graph.nodes.remove(0);
        for written in nodes.split(' ') {
            let parts: Vec<&str> = written.split(':').collect();
            let mut node = plain.clone();
            let (component, function) = match parts[1] {
                "code" => (COMPONENT, FUNCTION),
                "new" | "query" => ("sql", "query"),
                other => (other, "f"),
            };
            (node.id, node.component_id, node.function) =
                (parts[0].into(), component.into(), function.into());
            node.fields.insert("text".into(), parts[2].into());
            if parts[1] == "new" {
                node.fields.insert("new".into(), json!({}));
            }
            document.graph.nodes.push(node);
        }
        document
    }

    #[test]
    fn node_is_renamed_only_if_no_other_reading_is_possible() {
        for (old, new, expected) in [
            ("a:new:1", "b:new:1", &[("b", "a")][..]),
            ("a:w:1", "b:w:1", &[("b", "a")]),
            (
                "a:new:1 b:new:2",
                "d:new:2 c:new:1",
                &[("c", "a"), ("d", "b")],
            ),
            ("a:code:1", "b:code:2", &[("b", "a")]),
            (
                "a:code:1 b:code:2",
                "c:code:3 d:code:1",
                &[("c", "b"), ("d", "a")],
            ),
            ("a:new:1", "b:new:2", &[]),
            ("a:w:1", "b:w:2", &[]),
            ("a:query:1", "b:query:1", &[]),
            ("a:new:1", "a:new:1 b:new:1", &[]),
            ("a:new:1", "b:new:1 c:new:1", &[]),
            ("a:code:1 b:code:2", "c:code:3", &[]),
        ] {
            let (before, after) = (document(old), document(new));
            let found = Vec::from_iter(renamed_nodes(&before, &after));
            assert_eq!(found, expected, "{old} to {new}");
        }
    }
}
