//! Verifies the archive of a running cluster, and that the journals of the nodes continue it.

use std::collections::BTreeMap;

use tidemill_sdk::api::{JournalCut, ReadJournalRequest};

use super::{Node, files, place, present_cut, problem_of_cluster as problem};
use crate::{
    failure::{Failure, Problem},
    journal::{
        chain::Place,
        joined::{Joined, Piece},
        restore::Restore,
    },
};

/// Verifies all files of the archive. Returns notes about records that no archive has.
///
/// [`super::walk`] has checked that the nodes have the last record of the archive. Here, the files must form one history
/// that ends with it. `restores` are those in the records of the nodes. `unverified` gets the files that the chain does
/// not prove although the journal explains them, with the reason.
pub async fn verify(
    archive: Option<&str>,
    nodes: &[Node],
    mut restores: Vec<Restore>,
    problems: &mut Vec<Problem>,
    unverified: &mut Vec<(String, String)>,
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
    let named = cuts.values().find(|cut| cut.archived_seq > 0);
    let named = named.map(|cut| cut.archive.clone());
    let Some(archive) = archive.map(str::to_owned).or(named) else {
        return Ok(notes);
    };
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
    let (mut forks, mut missing) = (Vec::new(), BTreeMap::new());
    // Also a partition that has archived nothing yet can have files.
    for partition in joined.partitions() {
        let end = cuts
            .get(&partition)
            .copied()
            .map(anchor)
            .unwrap_or_default();
        let Some(history) = joined.history(partition, Some(end)) else {
            continue;
        };
        problems.extend(files::broken(partition, &history));
        let before_first = (history.first > 1).then(|| (1, history.first - 1));
        let gaps: Vec<_> = before_first.into_iter().chain(history.gaps).collect();
        missing.insert(partition, gaps);
        restores.extend(history.restores);
        let why = "records after it are missing, so no chain connects it with the cluster";
        for file in history.detached {
            unverified.push((file, why.to_owned()));
        }
        let foreign = foreign(&archive, nodes, partition, end, history.forks).await?;
        forks.extend(foreign);
    }
    // No hash covers the name of the cluster in a header. Only a restore changes it.
    let own = nodes.iter().find(|node| !node.cluster.is_empty());
    for (cluster, file) in &joined.clusters {
        if own.is_some_and(|node| node.cluster != *cluster) {
            let why =
                format!("it is the first file whose header names another cluster, {cluster:?}");
            if restores.is_empty() {
                problems.push(files::problem(file, why));
            } else {
                notes.push(format!(
                    "{file}: {why}. A restore may have changed the name"
                ));
            }
        }
    }
    for fork in forks {
        match restores
            .iter()
            .find(|restore| restore.has_undone(fork.at_us))
        {
            Some(restore) => {
                let why = format!(
                    "it is not part of the cluster's history. It may be from the one that the restore of backup {:?} has abandoned",
                    restore.backup
                );
                unverified.push((fork.file, why));
            }
            None => {
                let why = "the file is not part of the cluster's history, and no restore from a backup explains it";
                problems.push(files::problem(&fork.file, why.to_owned()));
            }
        }
    }
    cuts.retain(|_, cut| cut.archived_seq > 0);
    for (partition, cut) in cuts {
        let Some(gaps) = missing.remove(&partition) else {
            problems.push(problem(format!(
                "partition {partition}: the archive at {archive} has no intact file of this partition, but the cluster has \
                 stored {} records there",
                cut.archived_seq
            )));
            continue;
        };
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

/// Returns the record that the files of a partition must lead to: the last archived one, or else the last removed one.
fn anchor(cut: &JournalCut) -> Place {
    match cut.archived_seq {
        0 => place(cut.removed_seq, &cut.removed_hash),
        seq => place(seq, &cut.archived_hash),
    }
}

/// Returns the files whose records the cluster does not have. The others only lie after `end`, because the cluster
/// continues to archive during the verification.
async fn foreign(
    archive: &str,
    nodes: &[Node],
    partition: u32,
    end: Place,
    files: Vec<Piece>,
) -> Result<Vec<Piece>, Failure> {
    let mut foreign = Vec::new();
    for file in files {
        if !has_record(nodes, partition, file.end).await {
            foreign.push(file);
        }
    }
    for node in nodes {
        if foreign.is_empty() {
            break;
        }
        let Some(now) = present_cut(&node.client, partition).await else {
            continue;
        };
        // The node may have removed these records meanwhile. Then newer files connect them with its present cut.
        let is_removed = |file: &Piece| file.end.0 > end.0 && file.end.0 <= now.removed_seq;
        if foreign.iter().any(is_removed) {
            let (joined, _) = files::verified(&[archive.to_owned()], true).await?;
            foreign.retain(|file| !is_proven(&joined, partition, anchor(&now), file));
        }
    }
    Ok(foreign)
}

/// Returns whether a chain leads from the last record of a file to the record `end`.
fn is_proven(joined: &Joined, partition: u32, end: Place, file: &Piece) -> bool {
    let history = joined.history(partition, Some(end));
    history.is_some_and(|history| history.proven.contains(&file.end))
}

/// Returns whether a node has this record. Its hash stands for all records before it.
async fn has_record(nodes: &[Node], partition: u32, (seq, hash): Place) -> bool {
    for node in nodes {
        let mut reader = node.client.read_journal(ReadJournalRequest {
            partition,
            from_seq: seq,
            limit: 1,
            ..ReadJournalRequest::default()
        });
        if let Ok(Some(entries)) = reader.next().await
            && entries
                .first()
                .is_some_and(|entry| entry.hash[..] == hash[..])
        {
            return true;
        }
    }
    false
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
