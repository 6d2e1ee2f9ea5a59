//! Shows where the replicas of a partition are, and where they move.

use serde_json::{Value, json};
use tidemill_sdk::api::PartitionStatus;

/// Returns the nodes of a partition, such as `1, 2, 3→4`. A node that only gets or loses a replica is `+4` or `-3`.
pub fn nodes(partition: &PartitionStatus) -> String {
    let PartitionStatus {
        joining, leaving, ..
    } = partition;
    let mut staying = partition.nodes.clone();
    staying.retain(|node| !joining.contains(node));
    staying.sort_unstable();
    let mut parts: Vec<String> = staying.iter().map(u64::to_string).collect();
    let pairs = leaving.iter().zip(joining);
    parts.extend(pairs.map(|(from, to)| format!("{from}→{to}")));
    parts.extend(
        joining
            .iter()
            .skip(leaving.len())
            .map(|to| format!("+{to}")),
    );
    parts.extend(
        leaving
            .iter()
            .skip(joining.len())
            .map(|from| format!("-{from}")),
    );
    parts.join(", ")
}

/// Describes the move of a partition. The text is empty if nothing moves.
pub fn move_text(partition: &PartitionStatus) -> String {
    if !partition.moving {
        return String::new();
    }
    let text = match (&partition.leaving[..], &partition.joining[..]) {
        ([], []) => "confirming its nodes".to_owned(),
        ([], to) => format!("copying to {}", named(to)),
        (from, []) => format!("leaving {}", named(from)),
        (from, to) => format!("moving from {} to {}", named(from), named(to)),
    };
    match partition.move_waits_for.as_str() {
        "" => text,
        reason => format!("{text}: {reason}"),
    }
}

/// Returns whether a node is getting or losing its replica of a partition.
pub fn moves_on(partition: &PartitionStatus, node: u64) -> bool {
    partition.joining.contains(&node) || partition.leaving.contains(&node)
}

/// Returns the nodes and the move of a partition as JSON.
pub fn json(partition: &PartitionStatus) -> Value {
    json!({
        "nodes": partition.nodes,
        "joining": partition.joining,
        "leaving": partition.leaving,
        "moving": partition.moving,
        "move_waits_for": partition.move_waits_for,
    })
}

fn named(nodes: &[u64]) -> String {
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", numbers(nodes))
}

/// Returns a list such as `1, 2, 5 to 9`.
pub fn numbers(ids: &[u64]) -> String {
    let mut parts = Vec::new();
    for run in ids.chunk_by(|id, next| id.checked_add(1) == Some(*next)) {
        match run {
            [first, _, _, .., last] => parts.push(format!("{first} to {last}")),
            _ => parts.extend(run.iter().map(u64::to_string)),
        }
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_joining_and_leaving_node_is_shown() {
        let shown = |joining: &[u64], leaving: &[u64]| {
            let partition = PartitionStatus {
                nodes: [joining, &[2, 1]].concat(),
                joining: joining.to_vec(),
                leaving: leaving.to_vec(),
                moving: true,
                ..PartitionStatus::default()
            };
            format!("{}; {}", nodes(&partition), move_text(&partition))
        };
        assert_eq!(shown(&[4], &[]), "1, 2, +4; copying to node 4");
        assert_eq!(shown(&[], &[3]), "1, 2, -3; leaving node 3");
        assert_eq!(
            shown(&[4], &[3, 5]),
            "1, 2, 3→4, -5; moving from nodes 3, 5 to node 4"
        );
    }
}
