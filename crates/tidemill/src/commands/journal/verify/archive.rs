//! Verifies the archive of a running cluster, and that the journals of the nodes continue it.

use std::collections::BTreeMap;

use tidemill_sdk::api::JournalCut;

use super::{Node, files, place, problem_of_cluster as problem};
use crate::failure::{Failure, Problem};

/// Verifies all files of the archive. Returns notes about records that no archive has.
///
/// [`super::walk`] has checked that the nodes have the last record of the archive. Here, the files must form one history
/// that ends with it.
pub async fn verify(
    archive: Option<&str>,
    nodes: &[Node],
    problems: &mut Vec<Problem>,
) -> Result<Vec<String>, Failure> {
    let mut notes = Vec::new();
    // Nodes may lag behind each other. The one that has archived the most knows the archive best.
    let mut cuts: BTreeMap<u32, &JournalCut> = BTreeMap::new();
    for head in nodes.iter().flat_map(|node| node.heads.values()) {
        let Some(cut) = &head.cut else { continue };
        let known = cuts.entry(head.partition).or_insert(cut);
        if (cut.archived_seq, cut.removed_seq) > (known.archived_seq, known.removed_seq) {
            *known = cut;
        }
    }
    for (partition, cut) in &cuts {
        if cut.lost_seq > 0 {
            notes.push(format!(
                "partition {partition}: records up to {} were removed without an archive, or their archive is lost. Its \
                 records `journal.removed` and `journal.archive_lost` name them",
                cut.lost_seq
            ));
        }
    }
    cuts.retain(|_, cut| cut.archived_seq > 0);
    let Some(named) = cuts.values().next().map(|cut| cut.archive.clone()) else {
        return Ok(notes);
    };
    let archive = archive.map_or(named, str::to_owned);
    if archive.is_empty() {
        notes.push(
            "old records are in an archive, which was not verified: name its place with --archive, or ask the operators of \
             the cluster"
                .to_owned(),
        );
        return Ok(notes);
    }
    let (joined, broken) = match files::verified(std::slice::from_ref(&archive), true).await {
        Ok(verified) => verified,
        Err(failure) => {
            let why = failure.message();
            problems.push(problem(format!(
                "the archive at {archive} cannot be read here: {why}"
            )));
            return Ok(notes);
        }
    };
    problems.extend(broken);
    for (partition, cut) in cuts {
        let end = place(cut.archived_seq, &cut.archived_hash);
        let Some(history) = joined.history(partition, Some(end)) else {
            problems.push(problem(format!(
                "partition {partition}: the archive at {archive} has no intact file of this partition, but the cluster has \
                 stored {} records there",
                cut.archived_seq
            )));
            continue;
        };
        problems.extend(files::broken(partition, &history));
        let before_first = (history.first > 1).then(|| (1, history.first - 1));
        let gaps: Vec<_> = before_first.into_iter().chain(history.gaps).collect();
        for (from, to) in &gaps {
            let lacks = format!(
                "partition {partition}: the archive at {archive} lacks the records {from} to {to}"
            );
            if *from <= cut.before_loss_seq || *to > cut.lost_seq {
                problems.push(problem(lacks));
            } else {
                notes.push(format!("{lacks}, whose loss the journal has recorded"));
            }
        }
        if let Some(first) = whole_from(&gaps, cut.archived_seq) {
            notes.push(format!(
                "partition {partition}: the archive has the records {first} to {}, and the nodes continue it",
                cut.archived_seq
            ));
        }
    }
    Ok(notes)
}

/// Returns the first record from which the archive has all up to `last`. `None` if it lacks the last one.
fn whole_from(gaps: &[(u64, u64)], last: u64) -> Option<u64> {
    let missing = gaps.iter().map(|(_, to)| *to).max().unwrap_or(0);
    (missing < last).then_some(missing + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_is_whole_only_after_its_last_gap() {
        assert_eq!(whole_from(&[], 9), Some(1));
        assert_eq!(whole_from(&[(1, 2), (4, 5)], 9), Some(6));
        assert_eq!(whole_from(&[(7, 9)], 9), None);
    }
}
