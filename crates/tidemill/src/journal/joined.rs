//! Joins the chains of several files to one history.
//!
//! Each file names the record before its first one, with the hash. So two files join if one ends where the other begins.
//! After a restore from a backup, a cluster writes other records under the same numbers. An archive can therefore have
//! several histories that begin alike. The last record decides which files belong together.

use std::collections::{BTreeMap, BTreeSet};

use super::{chain::Place, file::Verdict, restore::Restore};

/// The verified chain of a partition in one file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Piece {
    /// The last record.
    pub end: Place,
    /// The record before the first one.
    start: Place,
    pub file: String,
    /// The time of the latest record, in microseconds.
    pub at_us: i64,
    restores: Vec<Restore>,
    lost: u64,
}

impl Piece {
    /// Returns the smallest piece with this end.
    fn ending(end: Place) -> Self {
        Self {
            end,
            start: (0, [0; 32]),
            file: String::new(),
            at_us: i64::MIN,
            restores: Vec::new(),
            lost: 0,
        }
    }
}

/// The verified chains of several files.
#[derive(Debug, Default)]
pub struct Joined {
    /// The first file, and the name of its cluster.
    first: Option<(String, String)>,
    pieces: BTreeMap<u32, BTreeSet<Piece>>,
    /// Number of records of which the files have only the hash.
    pub hidden: u64,
    /// The names of clusters in the headers, each with its first file.
    pub clusters: BTreeMap<String, String>,
}

/// The files of a partition that end with a certain record.
#[derive(Debug, PartialEq, Eq)]
pub struct History {
    /// Number of the first record.
    pub first: u64,
    /// The last record.
    pub end: Place,
    /// First and last number of records that no file has.
    pub gaps: Vec<(u64, u64)>,
    /// Files that do not join, with the reason.
    pub breaks: Vec<String>,
    /// Files that do not belong to this history.
    pub others: Vec<String>,
    /// Files before a gap. No chain leads from them to the last record, so anybody could have written them.
    pub detached: Vec<String>,
    /// The files among `others` whose last record is not known to belong to this history.
    pub forks: Vec<Piece>,
    /// The files from which a chain leads to the last record, and inside of which forks end, each with these ends. The
    /// numbers alone prove nothing: only the content of the file shows whether it has the same hashes.
    pub overlaps: BTreeMap<Piece, BTreeSet<Place>>,
    /// The ends of files from which a chain leads to the last record.
    pub proven: BTreeSet<Place>,
    /// The restores in the files from which a chain leads to the last record.
    pub restores: Vec<Restore>,
    /// The number of the last record whose loss these files report, or 0.
    pub lost: u64,
}

impl Joined {
    /// Adds the chains of a verified file.
    ///
    /// # Errors
    /// The file names another cluster than the first one. It is added all the same, because a cluster that was restored
    /// from a backup may have a new name.
    pub fn add(&mut self, file: &str, verdict: &Verdict) -> Result<(), String> {
        self.hidden += verdict.hidden;
        let named = self.clusters.entry(verdict.cluster.clone());
        named.or_insert_with(|| file.to_owned());
        for (partition, chain) in &verdict.chains {
            if chain.records() > 0 {
                let piece = Piece {
                    end: chain.end(),
                    start: chain.start(),
                    file: file.to_owned(),
                    at_us: chain.times().map_or(i64::MIN, |(_, last)| last),
                    restores: chain.restores().to_vec(),
                    lost: chain.lost(),
                };
                self.pieces.entry(*partition).or_default().insert(piece);
            }
        }
        let (first, cluster) = self
            .first
            .get_or_insert_with(|| (file.to_owned(), verdict.cluster.clone()));
        if *cluster == verdict.cluster {
            return Ok(());
        }
        Err(format!(
            "the file belongs to the cluster {:?}, but {first} to {cluster:?}",
            verdict.cluster
        ))
    }

    /// Returns all partitions of which a file has records.
    pub fn partitions(&self) -> impl Iterator<Item = u32> {
        self.pieces.keys().copied()
    }

    /// Returns the history that ends with the record `end`, or the longest one. Returns `None` if no file has records of
    /// the partition.
    pub fn history(&self, partition: u32, end: Option<Place>) -> Option<History> {
        let pieces = self.pieces.get(&partition)?;
        let end = match end {
            Some(end) => end,
            None => pieces.last()?.end,
        };
        let mut history = History {
            first: 0,
            end,
            gaps: Vec::new(),
            breaks: Vec::new(),
            others: Vec::new(),
            detached: Vec::new(),
            forks: Vec::new(),
            overlaps: BTreeMap::new(),
            proven: BTreeSet::new(),
            restores: Vec::new(),
            lost: 0,
        };
        let mut used = BTreeSet::new();
        let mut proven = BTreeSet::from([end]);
        // The proven files, by the number of their last record.
        let mut linked: BTreeMap<u64, &Piece> = BTreeMap::new();
        let mut next = end;
        // The file after the present place, for messages.
        let mut after: Option<&Piece> = None;
        while next.0 > 0 {
            // The pieces are sorted by their ends. Prefer one that ends here to the last one before.
            let joins = pieces.range(Piece::ending(next)..).next();
            let joins = joins.filter(|piece| piece.end == next);
            let mut before = pieces.range(..Piece::ending((next.0 + 1, [0; 32])));
            let Some(piece) = joins.or_else(|| before.next_back()) else {
                break;
            };
            if piece.end.0 < next.0 {
                history.gaps.push((piece.end.0 + 1, next.0));
            } else if piece.end != next {
                let seq = next.0;
                history.breaks.push(match after {
                    Some(after) => format!(
                        "{} does not continue {}: they name different hashes for record {seq}",
                        after.file, piece.file
                    ),
                    None => format!("{} has another record {seq} than the cluster", piece.file),
                });
            }
            if proven.contains(&piece.end) {
                proven.insert(piece.start);
                linked.insert(piece.end.0, piece);
                history.restores.extend_from_slice(&piece.restores);
                history.lost = history.lost.max(piece.lost);
            }
            used.insert((piece.start, piece.end));
            after = Some(piece);
            next = piece.start;
        }
        history.first = next.0 + 1;
        let is_other = |piece: &&Piece| !used.contains(&(piece.start, piece.end));
        let others = pieces.iter().filter(is_other);
        history.others = others.map(|piece| piece.file.clone()).collect();
        for piece in pieces.iter().filter(|piece| !proven.contains(&piece.end)) {
            if is_other(&piece) {
                history.forks.push(piece.clone());
                if let Some((_, &longer)) = linked.range(piece.end.0 + 1..).next()
                    && longer.start.0 < piece.end.0
                {
                    let ends = history.overlaps.entry(longer.clone()).or_default();
                    ends.insert(piece.end);
                }
            } else {
                history.detached.push(piece.file.clone());
            }
        }
        history.proven = proven;
        history.gaps.reverse();
        Some(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::chain::{Chain, sample};

    /// Returns the verdict on a file with the records after `from` up to `to`. `mark` changes the hash of the last one.
    fn file(from: u64, to: u64) -> Verdict {
        let records = sample(1, to);
        let start = match from {
            0 => (0, [0; 32]),
            seq => (seq, records[seq as usize - 1].1),
        };
        let mut chain = Chain::after(1, start);
        for (record, hash) in &records[from as usize..] {
            chain.append(record, hash).expect("valid");
        }
        Verdict {
            cluster: "c".into(),
            chains: [(1, chain)].into(),
            ..Verdict::default()
        }
    }

    fn joined(files: &[(&str, Verdict)]) -> Joined {
        let mut joined = Joined::default();
        for (name, verdict) in files {
            joined.add(name, verdict).expect("the same cluster");
        }
        joined
    }

    /// Returns a file that begins like the others and ends with another record.
    fn other(from: u64, to: u64) -> Verdict {
        let mut verdict = file(from, to - 1);
        let chain = verdict.chains.get_mut(&1).expect("a chain");
        let hash: [u8; 32] = {
            use sha2::{Digest as _, Sha256};
            Sha256::new()
                .chain_update(chain.hash())
                .chain_update([7; 32])
                .finalize()
                .into()
        };
        chain.append_hash(&[7; 32], &hash).expect("valid");
        verdict
    }

    #[test]
    fn files_join_in_any_order() {
        let files = joined(&[("c", file(7, 9)), ("a", file(0, 3)), ("b", file(3, 7))]);
        let history = files.history(1, None).expect("records");
        assert_eq!((history.first, history.end.0), (1, 9));
        assert_eq!((history.gaps, history.breaks), (vec![], vec![]));
        assert!(history.others.is_empty());
        assert_eq!(files.history(2, None), None);
    }

    #[test]
    fn missing_and_wrong_files_are_named() {
        let files = joined(&[("a", file(0, 3)), ("c", file(7, 9))]);
        let history = files.history(1, None).expect("records");
        assert_eq!(history.gaps, [(4, 7)]);
        assert_eq!(history.detached, ["a"]);
        let files = joined(&[("a", other(0, 3)), ("b", file(3, 9))]);
        let history = files.history(1, None).expect("records");
        let expected = "b does not continue a: they name different hashes for record 3";
        assert_eq!(history.breaks, [expected]);
        let files = joined(&[("b", file(3, 9))]);
        assert_eq!(files.history(1, None).expect("records").first, 4);
        let mut files = joined(&[("a", file(0, 3))]);
        let stranger = Verdict {
            cluster: "d".into(),
            ..Verdict::default()
        };
        let error = files.add("b", &stranger).expect_err("another cluster");
        assert!(
            error.contains("\"d\"") && error.contains("a to \"c\""),
            "{error}"
        );
    }

    #[test]
    fn last_record_chooses_between_two_histories() {
        let files = joined(&[("a", file(0, 3)), ("b", file(3, 9)), ("old", other(3, 9))]);
        let end = file(0, 9).chains[&1].end();
        let history = files.history(1, Some(end)).expect("records");
        assert_eq!(
            (history.first, &history.others),
            (1, &vec!["old".to_owned()])
        );
        assert_eq!((history.gaps, history.breaks), (vec![], vec![]));
        assert!(history.forks.iter().map(|fork| &fork.file).eq(["old"]));
        let missing = files.history(1, Some((12, [0; 32]))).expect("records");
        assert_eq!(missing.gaps, [(10, 12)]);
    }
}
