//! Reduces a flow to one of its nodes, to try this node alone.

use tidemill_types::flow::{FlowDocument, Join, Trigger};

/// Returns a document with only this node. Returns `None` if there is no such node.
///
/// Removes everything that refers to other nodes or to the trigger, so that a valid document stays valid.
#[must_use]
pub fn only_node(mut document: FlowDocument, id: &str) -> Option<FlowDocument> {
    document.graph.edges.clear();
    document.graph.nodes.retain(|node| node.id == id);
    let node = document.graph.nodes.first_mut()?;
    node.join = Join::Each;
    node.loop_limit = None;
    document.trigger = Trigger::default();
    document.cron = None;
    document.input = None;
    Some(document)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{parse, validate};

    #[test]
    fn every_node_is_a_valid_flow_of_its_own() {
        let text = "name: x\ntrigger: {schedule: {every: 1m}}\ngraph:\n  nodes:\n    - {id: a, componentId: w, function: f}\n    - {id: b, componentId: w, function: f, loop: {maxIterations: 3}}\n    - {id: c, componentId: w, function: f}\n    - {id: d, componentId: w, function: f, join: all}\n  edges: [{source: a, target: b}, {source: b, target: c}, {source: c, target: b}, {source: b, target: d}]\n";
        let document = parse(text).expect("a valid flow").remove(0);
        for id in ["a", "b", "c", "d"] {
            let only = only_node(document.clone(), id).expect("the node exists");
            assert_eq!(only.graph.nodes.len(), 1);
            assert_eq!(only.graph.nodes[0].id, id);
            assert!(validate(&only).is_empty(), "{id}");
        }
        assert_eq!(only_node(document, "e"), None);
    }
}
