//! Warns about flows that remove a file after a read or a call, where the engine cannot keep all rows or cannot do what is drawn.

use std::collections::BTreeMap;

use tidemill_types::flow::{FlowDocument, FlowNode, Join, On};

use super::topology::node_pointer;
use crate::Builtin;
use crate::graph::Digraph;
use crate::pages::{AfterRead, reads_of_files, removes_file};
use crate::problem::{Problem, code};
use crate::read::quoted;

const IGNORED_EDGE: &str = "only its first page follows the error edges, because the earlier pages would remove the file: \
                            lead each error edge to a `move` and to no `delete`, or leave it out";
const HANDLED_PAGE: &str = "it removes the file also if a page has followed an error edge before, so rows may be lost: \
                            leave that edge out, and let an alert tell you";

const PAST_JOIN: &str = "some pages reach it past a join, and may remove the file while others wait there: give it `join: all` too";
const DETACHED_PAGE: &str = "it may remove the file although a request with its rows fails: remove `wait: false` from the nodes before it";

/// `edges` has the source, the target and the position in the document of each edge.
pub(super) fn check(doc: &FlowDocument, edges: &[(usize, usize, usize)]) -> Vec<Problem> {
    let (nodes, written) = (&doc.graph.nodes, &doc.graph.edges);
    let all = 0..nodes.len();
    let removals: Vec<usize> = all.filter(|at| removes_file(&nodes[*at])).collect();
    if removals.is_empty() {
        return Vec::new();
    }
    let kinds: Vec<_> = edges
        .iter()
        .map(|edge| (edge.0, edge.1, written[edge.2].on))
        .collect();
    let along = |keep: &dyn Fn(&(usize, usize, usize)) -> bool| {
        let kept = edges.iter().filter(|edge| keep(edge));
        Digraph::new(nodes.len(), kept.map(|edge| (edge.0, edge.1)))
    };
    let is_success = |edge: &(usize, usize, usize)| written[edge.2].on != On::Error;
    let (whole, successes) = (along(&|_| true), along(&is_success));
    let mut warnings = BTreeMap::new();
    // A condition may well select the files of the calls that have succeeded.
    let is_certain = |edge: &(usize, usize, usize)| written[edge.2].config.condition.is_none();
    let certain = along(&|edge| is_success(edge) && is_certain(edge));
    for (call, on) in (0..nodes.len()).flat_map(|at| [(at, On::Success), (at, On::Error)]) {
        let Some((when, advice)) = risk_after_call(&nodes[call], on) else {
            continue;
        };
        let own = edges
            .iter()
            .filter(|edge| edge.0 == call && written[edge.2].on == on && is_certain(edge));
        let reached = certain.reachable(own.map(|edge| edge.1));
        let deletes = |at: &&usize| reached[**at] && nodes[**at].function == "delete";
        for at in removals.iter().filter(deletes) {
            warnings.entry(*at).or_insert_with(|| {
                let name = quoted(&nodes[call].id);
                format!(
                    "it deletes the file also if the flow that {name} calls {when}, so unread rows may be lost: {advice}, \
                     or delete the file in that flow"
                )
            });
        }
    }
    for read in reads_of_files(nodes) {
        let (before, after) = (whole.upstream(read), AfterRead::of(read, nodes, &kinds));
        if after.ignores_error_edges {
            warnings.insert(read, IGNORED_EDGE.to_owned());
        }
        let handled = edges.iter().filter(|edge| {
            !is_success(edge)
                && after.pages[edge.0]
                && edge.0 != read
                && !removals.contains(&edge.0)
        });
        let incomplete = successes.reachable(handled.map(|edge| edge.0));
        let is_detached = |at: &usize| {
            let node = &nodes[*at];
            node.component_id == Builtin::Http.component()
                && node.fields.get("wait").is_some_and(|waits| *waits == false)
        };
        let unsent =
            successes.reachable((0..nodes.len()).filter(|at| after.pages[*at] && is_detached(at)));
        // Messages that have arrived at a join are no steps, so a removal cannot wait for them.
        let is_join = |at: &usize| nodes[*at].join == Join::All;
        let joins = (0..nodes.len()).filter(|at| after.pages[*at] && is_join(at) && *at != read);
        let joined = whole.reachable(joins);
        let unjoined = along(&|edge| !is_join(&edge.1) && (edge.0 != read || is_success(edge)))
            .reachable([read]);
        // A message that certainly passes the read by, and does not wait for it at a join.
        let beside = along(&|edge| {
            let waits = edge.1 == read || (after.pages[edge.1] && nodes[edge.1].join == Join::All);
            is_success(edge) && written[edge.2].config.condition.is_none() && !waits
        });
        let is_looped = |at: &usize| after.pages[*at] || after.errors[*at];
        let beside = beside.reachable(before.iter().copied().filter(|at| !is_looped(at)));
        // An attachment comes from the connection of an earlier read.
        let readers = match nodes[read].connection_name() {
            Some(_) => std::slice::from_ref(&read),
            None => &before,
        };
        let has_file = |at: usize| {
            let mut readers = readers.iter().map(|reader| &nodes[*reader]);
            readers.any(|reader| {
                reader.function == "read" && reader.connection_name() == nodes[at].connection_name()
            })
        };
        for &at in &removals {
            let is_beside = beside[at] && before.binary_search(&at).is_err();
            if incomplete[at] {
                warnings.insert(at, HANDLED_PAGE.to_owned());
            } else if joined[at] && unjoined[at] {
                warnings.insert(at, PAST_JOIN.to_owned());
            } else if unsent[at] {
                warnings.insert(at, DETACHED_PAGE.to_owned());
            } else if is_beside && has_file(at) {
                let name = quoted(&nodes[read].id);
                let message = format!(
                    "it runs beside {name}, and may remove the file before its rows are read: put it after {name}, \
                     with `join: all` if it has other edges"
                );
                warnings.insert(at, message);
            }
        }
    }
    let warn = |(at, message)| Problem::warning(node_pointer(at, ""), code::CONFLICT, message);
    warnings.into_iter().map(warn).collect()
}

/// Returns when a message leaves a `subflow` node by such an edge although the called flow has not done its work, and what helps.
fn risk_after_call(node: &FlowNode, on: On) -> Option<(&'static str, &'static str)> {
    if node.component_id != Builtin::Subflow.component() {
        return None;
    }
    let field = |name| node.fields.get(name);
    let allows_failures = field("maxFailures").is_some_and(|most| *most != 0 && *most != "0%");
    let sees_failures = || field("output").is_some_and(|own| own.to_string().contains("error"));
    if on == On::Error {
        Some(("has failed", "use `move`"))
    } else if field("wait").is_some_and(|waits| *waits == false) {
        Some(("still runs", "remove `wait: false`"))
    } else {
        (allows_failures && !sees_failures()).then_some(("has failed", "remove `maxFailures`"))
    }
}
