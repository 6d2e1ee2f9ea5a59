//! Compares the journals of the replicas of a partition. They may begin and end at different records.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;

/// The hashes of a chain after some of its records, by their numbers. A hash stands for all records up to its own.
pub type Hashes = BTreeMap<u64, [u8; 32]>;

/// Returns the text for the first record at which the nodes have different hashes.
pub fn difference(partition: u32, replicas: &BTreeMap<u64, &Hashes>) -> Option<String> {
    let mut records: BTreeMap<u64, BTreeMap<[u8; 32], Vec<u64>>> = BTreeMap::new();
    for (node, hashes) in replicas {
        for (seq, hash) in *hashes {
            let known = records.entry(*seq).or_default();
            known.entry(*hash).or_default().push(*node);
        }
    }
    let (seq, hashes) = records.iter().find(|(_, hashes)| hashes.len() > 1)?;
    let groups: Vec<String> = hashes
        .iter()
        .map(|(hash, nodes)| format!("{} on {nodes:?}", &HEXLOWER.encode(hash)[..16]))
        .collect();
    Some(format!(
        "partition {partition} differs between nodes at record {seq}: {}",
        groups.join(", ")
    ))
}

/// Returns a note for each node that has no record in common with any of the others.
pub fn not_compared(partition: u32, replicas: &BTreeMap<u64, &Hashes>) -> Vec<String> {
    let is_shared = |seq: &u64| {
        replicas
            .values()
            .filter(|hashes| hashes.contains_key(seq))
            .count()
            > 1
    };
    let alone = replicas
        .iter()
        .filter(|(_, hashes)| replicas.len() > 1 && !hashes.keys().any(is_shared));
    let note = |(node, _)| {
        format!(
            "partition {partition}: node {node} is not compared, because no other node has any of its records"
        )
    };
    alone.map(note).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_lags_hides_no_difference_between_the_others() {
        let hashes = |all: [(u64, u8); 2]| Hashes::from(all.map(|(seq, hash)| (seq, [hash; 32])));
        let (late, good, bad) = (
            hashes([(0, 0), (10, 1)]),
            hashes([(20, 2), (90, 9)]),
            hashes([(20, 2), (90, 8)]),
        );
        let sound = BTreeMap::from([(1, &good), (2, &good), (3, &late)]);
        assert_eq!(difference(1, &sound), None);
        let notes = not_compared(1, &sound);
        assert!(notes.len() == 1 && notes[0].contains("node 3"), "{notes:?}");
        let differing = BTreeMap::from([(1, &good), (2, &bad), (3, &late)]);
        assert!(difference(1, &differing).is_some_and(|text| text.contains("record 90")));
    }
}
