//! Prints problems for people. Nodes and partitions with the same problem share a line, and each remedy appears once.
//!
//! No sentence is wrapped, so `grep` finds all of it.

use tidemill_sdk::api::ClusterProblem;

use crate::commands::cluster::plan::numbers;

/// A remedy gets a line of its own if the line of its problem would have more characters than this.
const LINE_WIDTH: usize = 120;

/// Returns the lines for these problems, each with whether it is urgent.
pub fn lines(problems: &[ClusterProblem]) -> Vec<(bool, String)> {
    let kinds = problems.iter();
    let kinds = kinds.map(|found| ((found.urgent, &found.name, &found.remedy), found));
    let mut all = Vec::new();
    for ((is_urgent, _, remedy), same) in grouped(kinds) {
        let lines = match same.as_slice() {
            [only] if line(only).chars().count() <= LINE_WIDTH => vec![line(only)],
            _ => {
                let mut lines = sentences(&same);
                if !remedy.is_empty() {
                    lines.push(format!("  to do: {remedy}"));
                }
                lines
            }
        };
        all.extend(lines.into_iter().map(|line| (is_urgent, line)));
    }
    all
}

/// Returns a problem with its remedy as one line.
pub fn line(problem: &ClusterProblem) -> String {
    let text = with_nodes(&[problem.node], &problem.text);
    match problem.remedy.as_str() {
        "" => text,
        remedy => format!("{text}: {remedy}"),
    }
}

/// Returns the texts of problems of one kind. Several texts about the same nodes stand below one heading.
fn sentences(problems: &[&ClusterProblem]) -> Vec<String> {
    // Node 0 means the whole cluster, so it must not get into a list of nodes.
    let texts = problems.iter();
    let texts = texts.map(|found| ((found.node == 0, found.text.as_str()), found.node));
    let texts = grouped(texts).into_iter();
    let mut lines = Vec::new();
    for (nodes, texts) in grouped(texts.map(|((_, text), nodes)| (nodes, text))) {
        let texts = merge_partitions(&texts);
        match (heading(&nodes), texts.as_slice()) {
            (Some(heading), [_, _, ..]) => {
                lines.push(heading);
                lines.extend(texts.iter().map(|text| format!("  {text}")));
            }
            _ => lines.extend(texts.iter().map(|text| with_nodes(&nodes, text))),
        }
    }
    lines
}

/// Returns `None` for the whole cluster. "Each of" fits the texts, which speak of one node.
fn heading(nodes: &[u64]) -> Option<String> {
    match nodes {
        [0] => None,
        [node] => Some(format!("node {node}:")),
        _ => Some(format!("each of the nodes {}:", numbers(nodes))),
    }
}

/// Puts the nodes before a text, unless the text begins with its node.
fn with_nodes(nodes: &[u64], text: &str) -> String {
    let is_named = matches!(nodes, [node] if text.starts_with(&format!("node {node} ")));
    match heading(nodes) {
        Some(heading) if !is_named => format!("{heading} {text}"),
        _ => text.to_owned(),
    }
}

/// Merges the texts that differ only in the first partition that they name.
fn merge_partitions(texts: &[&str]) -> Vec<String> {
    let parts = texts.iter().map(|&text| match split_at_partition(text) {
        Some((before, id, after)) => ((before, Some(after)), id),
        None => ((text, None), 0),
    });
    let mut merged = Vec::new();
    for ((before, after), mut ids) in grouped(parts) {
        ids.sort_unstable();
        merged.push(match (after, ids.as_slice()) {
            (None, _) => before.to_owned(),
            (Some(after), [id]) => format!("{before}partition {id}{after}"),
            (Some(after), _) => format!("{before}each of the partitions {}{after}", numbers(&ids)),
        });
    }
    merged
}

/// Returns the text before `partition 3`, the number, and the text after it.
fn split_at_partition(text: &str) -> Option<(&str, u64, &str)> {
    let (before, rest) = text.split_once("partition ")?;
    let after = rest.trim_start_matches(|c: char| c.is_ascii_digit());
    let id = rest.strip_suffix(after)?.parse().ok()?;
    Some((before, id, after))
}

/// Collects the values of each key. Unlike a map, it keeps the order, in which the urgent problems come first.
fn grouped<K: PartialEq, V>(pairs: impl Iterator<Item = (K, V)>) -> Vec<(K, Vec<V>)> {
    let mut groups: Vec<(K, Vec<V>)> = Vec::new();
    for (key, value) in pairs {
        match groups.iter().position(|(other, _)| *other == key) {
            Some(index) => groups[index].1.push(value),
            None => groups.push((key, vec![value])),
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(node: u64, text: &str, remedy: &str) -> ClusterProblem {
        ClusterProblem {
            node,
            text: text.to_owned(),
            remedy: remedy.to_owned(),
            ..ClusterProblem::default()
        }
    }

    fn shown(problems: &[ClusterProblem]) -> Vec<String> {
        lines(problems).into_iter().map(|(_, line)| line).collect()
    }

    #[test]
    fn nodes_and_partitions_with_the_same_problem_share_a_line() {
        let mut problems = Vec::new();
        for node in [1, 2] {
            for id in [0, 1, 2, 3, 12] {
                let text = format!("partition {id} has stopped: no space");
                problems.push(of(node, &text, "replace it"));
            }
        }
        assert_eq!(
            shown(&problems),
            [
                "each of the nodes 1, 2: each of the partitions 0 to 3, 12 has stopped: no space",
                "  to do: replace it",
            ]
        );
    }

    #[test]
    fn different_details_stay_but_node_and_remedy_appear_once() {
        let problems = [
            of(1, "partition 1 is behind by 5", "wait"),
            of(1, "partition 2 is behind by 7", "wait"),
            of(2, "partition 2 is behind by 9", "wait"),
            of(3, "node 3 was removed", ""),
        ];
        assert_eq!(
            shown(&problems),
            [
                "node 1:",
                "  partition 1 is behind by 5",
                "  partition 2 is behind by 7",
                "node 2: partition 2 is behind by 9",
                "  to do: wait",
                "node 3 was removed",
            ]
        );
    }

    #[test]
    fn remedy_gets_its_own_line_only_if_it_does_not_fit() {
        let long = "x".repeat(LINE_WIDTH);
        assert_eq!(
            shown(&[of(1, "it is slow", "wait"), of(0, &long, "look")]),
            ["node 1: it is slow: wait", long.as_str(), "  to do: look"]
        );
    }
}
