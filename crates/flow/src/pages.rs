//! Nodes that return their result in pages, and the nodes after them for which pages make a difference.

use serde_json::Value;
use tidemill_types::flow::{FlowNode, Join, On};

use crate::{Builtin, NodeIndex, PlanEdge, PlanNode, connector::functions, graph::Digraph};

/// Returns whether the node is a connector with `new`.
pub fn keeps_place(node: &FlowNode) -> bool {
    Builtin::from_component(&node.component_id).is_some_and(Builtin::is_connector)
        && node.fields.get("new").is_some_and(Value::is_object)
}

/// Returns whether a step of the node may be followed by another one for the next page.
pub(crate) fn has_pages(node: &FlowNode) -> bool {
    match Builtin::from_component(&node.component_id) {
        Some(Builtin::Http) => node.fields.contains_key("pages"),
        Some(component) => {
            let mut functions = functions(component).iter();
            keeps_place(node) || functions.any(|one| one.name == node.function && one.has_pages())
        }
        None => false,
    }
}

fn replaces_files(node: &FlowNode) -> bool {
    writes_to(Builtin::File, node) && node.fields.get("overwrite") == Some(&Value::Bool(true))
}

/// Returns whether each step of the node replaces the same file.
pub(crate) fn replaces_one_file(node: &FlowNode) -> bool {
    let path = node.fields.get("path").and_then(Value::as_str);
    replaces_files(node) && path.is_some_and(|path| !path.contains("{%"))
}

/// Returns the nodes that read a table. Even an attachment may be a stored file, which another flow has fetched.
pub(crate) fn reads_of_files(nodes: &[FlowNode]) -> impl Iterator<Item = usize> {
    let reads = |node: &FlowNode| {
        node.component_id == Builtin::Table.component() && node.function == "read"
    };
    (0..nodes.len()).filter(move |at| reads(&nodes[*at]))
}

pub(crate) fn removes_file(node: &FlowNode) -> bool {
    node.component_id == Builtin::File.component() && ["delete", "move"].contains(&&*node.function)
}

fn writes_to(component: Builtin, node: &FlowNode) -> bool {
    node.component_id == component.component() && node.function == "write"
}

/// Returns whether a late page could undo the work of the pages after it or get the wrong place in a list, or the
/// author has asked for one step at a time.
fn needs_order(node: &FlowNode) -> bool {
    // The called flow may do any of these things.
    let gets_whole_page =
        node.component_id == Builtin::Subflow.component() && !node.fields.contains_key("each");
    gets_whole_page
        || node.concurrency == Some(1)
        || node.join == Join::All
        || replaces_files(node)
        || (writes_to(Builtin::Sql, node) && node.fields.contains_key("key"))
        || (node.component_id == Builtin::Sql.component() && node.function == "execute")
}

/// Returns whether a built-in node makes a message of each item.
fn has_items(node: &FlowNode) -> bool {
    let of_pages = node
        .fields
        .get("pages")
        .and_then(|pages| pages.get("items"));
    Builtin::from_component(&node.component_id).is_some()
        && (of_pages.is_some() || node.fields.get("items") == Some(&Value::Bool(true)))
}

/// The nodes that come after a read of a file. Each list has a flag for each node.
pub(crate) struct AfterRead {
    /// The nodes that the pages can reach, and the read itself.
    pub pages: Vec<bool>,
    /// The nodes that an error edge of the read can reach.
    pub errors: Vec<bool>,
    /// Whether the pages lead to a removal, and an error edge of the read leads to no `move`, or to a `delete`. The file would
    /// then be deleted with its unread rows, or stay although the execution succeeds.
    pub ignores_error_edges: bool,
}

impl AfterRead {
    /// `edges` has the source, the target and the kind of each edge.
    pub fn of(read: usize, nodes: &[FlowNode], edges: &[(usize, usize, On)]) -> Self {
        let others = edges.iter().filter(|edge| edge.0 != read && edge.1 != read);
        let graph = Digraph::new(nodes.len(), others.map(|edge| (edge.0, edge.1)));
        let targets = |is_error: bool| {
            let own = edges
                .iter()
                .filter(move |edge| edge.0 == read && (edge.2 == On::Error) == is_error);
            own.map(|edge| edge.1)
        };
        let has = |reached: &[bool], function: &str| {
            let mut nodes = nodes.iter().zip(reached);
            nodes.any(|(node, is_reached)| {
                *is_reached && removes_file(node) && node.function == function
            })
        };
        let moves_away = |target| {
            let reached = graph.reachable([target]);
            has(&reached, "move") && !has(&reached, "delete")
        };
        let pages = graph.reachable(targets(false).chain([read]));
        Self {
            ignores_error_edges: (has(&pages, "move") || has(&pages, "delete"))
                && !targets(true).all(moves_away),
            errors: graph.reachable(targets(true)),
            pages,
        }
    }
}

/// Keeps a file until all its pages are handled. Sets [`PlanNode::page_waits_for`] of each node that removes a file.
fn order_removals(written: &[FlowNode], nodes: &mut [PlanNode], edges: &[PlanEdge]) {
    let all = 0..nodes.len();
    let removes = |at: &usize| removes_file(&written[*at]);
    if !written.iter().any(removes_file) {
        return;
    }
    let edges: Vec<_> = edges
        .iter()
        .map(|edge| (edge.source.index(), edge.target.index(), edge.on))
        .collect();
    let graph = Digraph::new(all.len(), edges.iter().map(|edge| (edge.0, edge.1)));
    let ranks = graph.ranks();
    let reads: Vec<_> = reads_of_files(written)
        .map(|read| (read, AfterRead::of(read, written, &edges)))
        .collect();
    for removal in all.clone().filter(removes) {
        nodes[removal].takes_bad_files = reads.iter().any(|(_, after)| after.errors[removal]);
        let own = reads.iter().filter(|(_, after)| after.pages[removal]);
        for (read, after) in own.clone() {
            nodes[*read].loses_its_file = true;
            nodes[*read].ignores_error_edges = after.ignores_error_edges;
        }
        // In a loop, the nodes after the removal also lead to it, but they are not on the way of the pages.
        let up_to_it = edges.iter().filter(|edge| edge.0 != removal);
        let on_the_way = Digraph::new(all.len(), up_to_it.map(|edge| (edge.0, edge.1)))
            .reachable(own.clone().map(|(read, _)| *read));
        let later = graph.reachable([removal]);
        let is_awaited = |at: &usize| {
            // Two removals in one loop would wait for each other, so only the second one waits.
            let waits_too = removes(at) && later[*at] && ranks[*at] >= ranks[removal];
            let may_wait = on_the_way[*at] && !waits_too;
            own.clone()
                .any(|(read, after)| read == at || (may_wait && after.pages[*at]))
        };
        let awaited = graph.upstream(removal).into_iter().filter(is_awaited);
        nodes[removal].page_waits_for = awaited.map(|at| NodeIndex(at as u32)).collect();
    }
}

/// Sets [`PlanNode::page_waits_for`] of each node with pages. `written` has the same nodes as `nodes`.
pub(crate) fn order_pages(written: &[FlowNode], nodes: &mut [PlanNode], edges: &[PlanEdge]) {
    order_removals(written, nodes, edges);
    if !nodes.iter().any(|node| node.has_pages) {
        return;
    }
    let ends = |edge: &PlanEdge| (edge.source.index(), edge.target.index());
    let ranks = Digraph::new(nodes.len(), edges.iter().map(ends)).ranks();
    // Items run side by side anyway, a wait would hold each page for days, and a removal waits for the pages.
    let keeps_order = |edge: &&PlanEdge| {
        let target = &nodes[edge.target.index()];
        !has_items(&written[edge.source.index()]) && !target.waits() && !target.is_held_removal()
    };
    let edges = edges.iter().filter(keeps_order).map(ends);
    let all = 0..nodes.len();
    let forward = Digraph::new(all.len(), edges.clone());
    let backward = Digraph::new(all.len(), edges.map(|(source, target)| (target, source)));
    let leads_to_order = backward.reachable(all.clone().filter(|at| needs_order(&written[*at])));
    let cycles = forward.cyclic_components();
    for at in all.clone() {
        if !nodes[at].has_pages {
            continue;
        }
        let reached = forward.reachable([at]);
        // Two nodes with pages in one loop would wait for each other, so only the first one waits.
        let is_later = |other: usize| {
            let is_in_loop = cycles[at].is_some() && cycles[other] == cycles[at];
            let waits_too = is_in_loop && nodes[other].has_pages && ranks[other] <= ranks[at];
            other != at && reached[other] && !waits_too
        };
        let ordered = all
            .clone()
            .filter(|at| is_later(*at) && leads_to_order[*at]);
        nodes[at].page_waits_for = ordered.map(|at| NodeIndex(at as u32)).collect();
    }
}
