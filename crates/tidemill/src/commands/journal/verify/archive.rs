//! Verifies the archive of a running cluster, and that the journals of the nodes continue it.

use std::{
    collections::{BTreeMap, BTreeSet},
    str::FromStr,
};

use tidemill_sdk::api::{JournalCut, ReadJournalRequest};

use super::{Node, files, place, present_cut, problem_of_cluster as problem};
use crate::{
    failure::{Failure, Problem},
    journal::{
        chain::Place,
        joined::{History, Piece},
        restore::Restore,
    },
};

/// The problem of a file whose records are in no verified history.
pub const FOREIGN: &str =
    "the file is not part of the cluster's history, and no restore from a backup explains it";
/// The hint for such a file.
pub const FOREIGN_HINT: &str = "a file outside the history is probably from an abandoned restore, a start from copies of \
    disks, or another cluster with the same archive. It could also be forged. Read it, then move it out of the archive and keep \
    it, or verify a copy without it (--archive). docs/journal.md, \"Files of an abandoned history\", explains it";

/// Records of a partition whose loss the user accepts.
#[derive(Clone, Copy, Debug)]
pub struct Lost {
    partition: u32,
    first: u64,
    last: u64,
}

impl Lost {
    fn covers(self, partition: u32, from: u64, to: u64) -> bool {
        self.partition == partition && self.first <= from && to <= self.last
    }
}

impl FromStr for Lost {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = "must be PARTITION:FIRST-LAST, such as 2:101-200";
        let (partition, records) = text.split_once(':').ok_or(wrong)?;
        let (first, last) = records.split_once('-').ok_or(wrong)?;
        Ok(Self {
            partition: partition.parse().map_err(|_| wrong)?,
            first: first.parse().map_err(|_| wrong)?,
            last: last.parse().map_err(|_| wrong)?,
        })
    }
}

/// Verifies all files of the archive. Returns notes about records that no archive has.
///
/// [`super::walk`] has checked that the nodes have the last record of the archive. Here, the files must form one history
/// that ends with it. `restores` are those in the records of the nodes. `unverified` gets the files that the chain does
/// not prove although the journal explains them, with the reason.
pub async fn verify(
    archive: Option<&str>,
    lost: &[Lost],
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
        forks.extend(foreign(&archive, nodes, partition, &history, problems).await?);
        let before_first = (history.first > 1).then(|| (1, history.first - 1));
        let gaps: Vec<_> = before_first.into_iter().chain(history.gaps).collect();
        missing.insert(partition, gaps);
        restores.extend(history.restores);
        let why = "records after it are missing, so no chain connects it with the cluster";
        for file in history.detached {
            unverified.push((file, why.to_owned()));
        }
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
                    "it is not part of the cluster's history. It may be from one that the restore of backup {:?} has abandoned: \
                     see docs/journal.md, \"Files of an abandoned history\"",
                    restore.backup
                );
                unverified.push((fork.file, why));
            }
            None => problems.push(files::problem(&fork.file, FOREIGN.to_owned())),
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
            if lost.iter().any(|lost| lost.covers(partition, *from, *to)) {
                notes.push(format!("{lacks}, which --lost accepts"));
            } else if *from <= cut.before_loss_seq || *to > cut.lost_seq {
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

/// Returns the forks of a history whose records the cluster does not have. The other forks are newer, because the cluster
/// continues to archive during the verification. Or they repeat true records: a cluster that is restored from a backup
/// ends a file with the last record of the backup, if its next one has another day.
async fn foreign(
    archive: &str,
    nodes: &[Node],
    partition: u32,
    history: &History,
    problems: &mut Vec<Problem>,
) -> Result<Vec<Piece>, Failure> {
    let end = history.end;
    let inner = proven_inside(archive, partition, history, problems).await;
    let mut foreign = Vec::new();
    for file in &history.forks {
        if !inner.contains(&file.end) && !has_record(nodes, partition, file.end).await {
            foreign.push(file.clone());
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
            if let Some(newer) = joined.history(partition, Some(anchor(&now))) {
                let inner = proven_inside(archive, partition, &newer, problems).await;
                foreign
                    .retain(|file| !newer.proven.contains(&file.end) && !inner.contains(&file.end));
            }
        }
    }
    Ok(foreign)
}

/// Returns the ends of forks that are records inside the proven files of a history. The hash of such a record stands for
/// all records before it, so the whole fork is true. Reads each file at most once, however many forks end in it.
async fn proven_inside(
    archive: &str,
    partition: u32,
    history: &History,
    problems: &mut Vec<Problem>,
) -> BTreeSet<Place> {
    let mut proven = BTreeSet::new();
    for (file, ends) in &history.overlaps {
        match files::find_in(archive, partition, file, ends.clone()).await {
            Ok(found) => proven.extend(found),
            Err(error) => problems.push(files::problem(&file.file, error.to_string())),
        }
    }
    proven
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
    use std::path::Path;

    use prost::Message as _;
    use tidemill_sdk::api::{Head, JournalEntry, JournalRecord};

    use super::*;
    use crate::journal::{chain::next_hash, file};

    /// The bytes of a record, and its hash in the chain.
    type Record = (Vec<u8>, [u8; 32]);

    /// Returns a valid chain whose last record has this actor.
    fn chain_to(count: u64, last_actor: &str) -> Vec<Record> {
        let (mut records, mut hash) = (Vec::new(), [0; 32]);
        for seq in 1..=count {
            let actor = if seq == count { last_actor } else { "user:ada" };
            let record = JournalRecord {
                seq,
                partition: 1,
                actor: actor.to_owned(),
                ..JournalRecord::default()
            };
            let record = record.encode_to_vec();
            hash = next_hash(&hash, &record);
            records.push((record, hash));
        }
        records
    }

    fn sound(count: u64) -> Vec<Record> {
        chain_to(count, "user:ada")
    }

    fn forged(count: u64) -> Vec<Record> {
        chain_to(count, "user:eve")
    }

    /// Writes a file with the records after number `from`.
    fn write(folder: &Path, name: &str, records: &[Record], from: usize) {
        let cut = from.checked_sub(1).map(|before| JournalCut {
            removed_seq: from as u64,
            removed_hash: records[before].1.to_vec().into(),
            ..JournalCut::default()
        });
        let head = Head {
            partition: 1,
            seq: records.len() as u64,
            hash: records.last().expect("a record").1.to_vec().into(),
            cut,
        };
        let mut lines = vec![file::header("c", 1, "", &[head]).to_string()];
        for (record, hash) in &records[from..] {
            let decoded = JournalRecord::decode(record.as_slice()).expect("a record");
            let entry = JournalEntry {
                record: record.clone().into(),
                hash: hash.to_vec().into(),
                ..JournalEntry::default()
            };
            lines.push(file::line(&decoded, &entry).to_string());
        }
        let path = folder.join(format!("{name}.jsonl"));
        std::fs::write(path, lines.join("\n")).expect("written");
    }

    /// Returns the history that ends with the true record 9. The names of the files do not matter here.
    async fn history_in(folder: &Path) -> History {
        let places = [folder.display().to_string()];
        let (joined, _) = files::verified(&places, true).await.expect("readable");
        let end = (9, sound(9)[8].1);
        joined.history(1, Some(end)).expect("records")
    }

    /// Returns the names of the foreign files and the problems, if the nodes have removed all records.
    async fn foreign_in(folder: &Path, history: &History) -> (Vec<String>, Vec<Problem>) {
        let (archive, mut problems) = (folder.display().to_string(), Vec::new());
        let found = foreign(&archive, &[], 1, history, &mut problems).await;
        let mut names = Vec::new();
        for piece in found.expect("readable") {
            let name = Path::new(&piece.file).file_stem().expect("a name");
            names.push(name.to_string_lossy().into_owned());
        }
        names.sort_unstable();
        (names, problems)
    }

    #[tokio::test]
    async fn file_outside_the_chain_is_accepted_only_when_all_its_records_are_true() {
        let dir = tempfile::tempdir().expect("a folder");
        let folder = dir.path();
        write(folder, "first", &sound(3), 0);
        write(folder, "second", &sound(9), 3);
        write(folder, "prefix", &sound(6), 3);
        write(folder, "across", &sound(5), 1);
        write(folder, "forged", &forged(6), 3);
        write(folder, "longer", &sound(10), 3);
        let (names, problems) = foreign_in(folder, &history_in(folder).await).await;
        assert_eq!(names, ["forged", "longer"]);
        assert_eq!(problems, []);
    }

    #[tokio::test]
    async fn file_before_a_gap_proves_no_other_file() {
        let dir = tempfile::tempdir().expect("a folder");
        let folder = dir.path();
        write(folder, "detached", &sound(4), 0);
        write(folder, "prefix", &sound(2), 0);
        write(folder, "last", &sound(9), 6);
        let (names, _) = foreign_in(folder, &history_in(folder).await).await;
        assert_eq!(names, ["prefix"]);
    }

    #[tokio::test]
    async fn file_that_is_replaced_during_the_verification_proves_nothing() {
        let dir = tempfile::tempdir().expect("a folder");
        let folder = dir.path();
        write(folder, "whole", &sound(9), 0);
        write(folder, "forged", &forged(6), 0);
        let history = history_in(folder).await;
        write(folder, "whole", &forged(6), 0);
        let (names, problems) = foreign_in(folder, &history).await;
        assert_eq!(names, ["forged"]);
        assert!(problems[0].message.contains("has changed"), "{problems:?}");
    }

    #[test]
    fn accepted_loss_covers_only_its_own_records() {
        let lost: Lost = "2:101-200".parse().expect("a range");
        assert!(lost.covers(2, 101, 200));
        for (partition, from, to) in [(1, 101, 200), (2, 100, 200), (2, 101, 201)] {
            assert!(!lost.covers(partition, from, to));
        }
        for wrong in ["101-200", "2:101", "2:101-"] {
            assert!(wrong.parse::<Lost>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn archive_is_whole_only_after_its_last_gap() {
        assert_eq!(whole_from(&[], 9), Some(1));
        assert_eq!(whole_from(&[(1, 2), (4, 5)], 9), Some(6));
        assert_eq!(whole_from(&[(7, 9)], 9), None);
    }
}
