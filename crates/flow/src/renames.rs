//! Finds the nodes that a new version has only renamed, so that they keep their node states.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};
use tidemill_types::flow::{FlowDocument, FlowNode};

use crate::{Builtin, keeps_place, python::runs_code};

/// Returns the former id of each renamed node that can have a node state, by its new id.
///
/// A node counts as renamed if it is the only one that now does what exactly one other id did: it has the same function, connection and
/// fields. So ids can also be swapped or passed on. With other fields, it may read another table, for which the place would be wrong.
///
/// Code may also change, because its settings belong to the flow. So may a node with `new`, if it still reads the same items. Then one id
/// must be gone, and one must be new. `has_state` says whether that one has a state from an earlier version, which it keeps.
#[must_use]
pub fn renamed_nodes<'a>(
    old: &'a FlowDocument,
    new: &'a FlowDocument,
    has_state: impl Fn(&str) -> bool,
) -> BTreeMap<&'a str, &'a str> {
    let (mut gone, mut added) = (changed_in(old, new), changed_in(new, old));
    let mut renamed = pairs(&gone, &added, |node| {
        Some(json!(definition(node)).to_string())
    });
    let [before, after] = [old, new].map(by_id);
    // An id that stays with its function was edited, unless it both gives and gets a state. Otherwise, the copy of a node would take its state away.
    let stays = |id: &str| {
        let kinds = [&before, &after].map(|nodes| {
            nodes
                .get(id)
                .map(|node| (&node.component_id, &node.function, keeps_place(node)))
        });
        kinds[0] == kinds[1]
    };
    let mut given: BTreeMap<&str, &str> = renamed.iter().map(|(to, from)| (*from, *to)).collect();
    let mut doubtful: Vec<&str> = renamed.keys().copied().collect();
    while let Some(to) = doubtful.pop() {
        let Some(&from) = renamed.get(to) else {
            continue;
        };
        let loses = stays(from) && !renamed.contains_key(from);
        if loses || (stays(to) && !given.contains_key(to)) {
            renamed.remove(to);
            given.remove(from);
            doubtful.push(from);
            doubtful.extend(given.get(to));
        }
    }
    gone.retain(|node| !given.contains_key(&*node.id) && !after.contains_key(&*node.id));
    added.retain(|node| {
        !renamed.contains_key(&*node.id) && !before.contains_key(&*node.id) && !has_state(&node.id)
    });
    renamed.extend(pairs(&gone, &added, |node| runs_code(node).then_some(())));
    renamed.extend(pairs(&gone, &added, |node| {
        keeps_place(node).then(|| items_of(node))
    }));
    renamed
}

/// Returns everything that decides which items a node with `new` reads, and in which order. The columns of a query do not.
fn items_of(node: &FlowNode) -> String {
    let field = |name| node.fields.get(name).unwrap_or(&Value::Null);
    let sql = field("sql").as_str().unwrap_or_default();
    let words: Vec<&str> = sql.split_whitespace().collect();
    let from = words
        .iter()
        .position(|word| word.eq_ignore_ascii_case("from"));
    let source = (&node.component_id, &node.function, node.connection_name());
    let items = (
        &words[from.unwrap_or(0)..],
        field("parameters"),
        field("path"),
    );
    json!((source, items, &field("new")["by"], &field("new")["from"])).to_string()
}

/// Returns everything that decides what a node does.
fn definition(node: &FlowNode) -> impl PartialEq + Serialize {
    (
        &node.component_id,
        &node.function,
        node.connection_name(),
        &node.fields,
        &node.node_settings,
    )
}

fn by_id(document: &FlowDocument) -> BTreeMap<&str, &FlowNode> {
    let nodes = document.graph.nodes.iter();
    nodes.map(|node| (&*node.id, node)).collect()
}

/// Returns the nodes that can have a node state, unless the other document has the same node with the same id.
fn changed_in<'a>(document: &'a FlowDocument, other: &'a FlowDocument) -> Vec<&'a FlowNode> {
    let others = by_id(other);
    let has_changed = |node: &&'a FlowNode| {
        let can_have_state =
            keeps_place(node) || Builtin::from_component(&node.component_id).is_none();
        let other = others.get(&*node.id);
        can_have_state && other.is_none_or(|other| definition(other) != definition(node))
    };
    document.graph.nodes.iter().filter(has_changed).collect()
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
                let sql = parts[2].replace('-', " ");
                node.fields.insert("sql".into(), sql.into());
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
            (
                "a:new:1 b:new:2",
                "b:new:1 a:new:2",
                &[("a", "b"), ("b", "a")],
            ),
            (
                "a:new:1 b:new:2",
                "b:new:1 c:new:2",
                &[("b", "a"), ("c", "b")],
            ),
            ("a:new:1", "b:new:1 a:new:2", &[]),
            ("b:new:1 a:new:2", "a:new:1", &[]),
            ("a:new:1 b:log:1", "a:log:1 b:new:1", &[("b", "a")]),
            ("a:code:2 b:code:1", "a:code:3 b:code:2", &[]),
            ("a:w:1 b:w:2", "a:w:0 b:w:1 c:w:2", &[]),
            ("c:w:1 b:w:2", "c:w:0 b:w:1 a:w:2", &[]),
            ("a:code:1", "used:code:1", &[("used", "a")]),
            ("a:code:1", "used:code:2", &[]),
            ("a:code:1", "a:code:2", &[]),
            ("a:new:1", "b:new:2", &[]),
            ("a:new:x-FROM-t", "b:new:x,y-FROM--t", &[("b", "a")]),
            ("a:new:x-FROM-t", "b:new:x-FROM-u", &[]),
            ("a:new:x-FROM-t", "b:new:x-FROM-t-WHERE-y", &[]),
            ("a:new:x-FROM-t", "used:new:y-FROM-t", &[]),
            ("a:new:x-FROM-t", "b:new:y-FROM-t c:new:z-FROM-t", &[]),
            ("a:w:1", "b:w:2", &[]),
            ("a:query:1", "b:query:1", &[]),
            ("a:new:1", "a:new:1 b:new:1", &[]),
            ("a:new:1", "b:new:1 c:new:1", &[]),
            ("a:code:1 b:code:2", "c:code:3", &[]),
        ] {
            let (before, after) = (document(old), document(new));
            let found = Vec::from_iter(renamed_nodes(&before, &after, |id| id == "used"));
            assert_eq!(found, expected, "{old} to {new}");
        }
    }
}
