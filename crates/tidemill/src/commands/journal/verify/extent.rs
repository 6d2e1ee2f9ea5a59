//! Finds the losses that leave no gap between files: the oldest files of a partition, and whole partitions.

use crate::journal::joined::History;

/// The hint for an archive that lacks a beginning or a partition.
pub const HINT: &str = "--partial accepts an archive without its oldest files. Without arguments, `tidemill journal verify` asks \
    the cluster what it has archived";

/// The part of the journal that the files must have.
#[derive(Debug, Default)]
pub struct Extent {
    /// Each chain must begin with record 1, or after a recorded loss.
    pub needs_beginnings: bool,
    /// The partitions that the user expects. The files cannot tell a lost partition from one that has archived nothing yet.
    pub partitions: Vec<u32>,
}

impl Extent {
    /// Returns the problems, and notes about records that may be missing.
    pub fn check(&self, histories: &[(u32, History)]) -> (Vec<String>, Vec<String>) {
        let (mut problems, mut notes) = (Vec::new(), Vec::new());
        for (partition, history) in histories.iter().filter(|(_, history)| history.first > 1) {
            let last = history.first - 1;
            let lacks = format!("partition {partition}: the records 1 to {last} are missing");
            if last <= history.lost {
                notes.push(format!(
                    "{lacks}, and the journal has recorded a loss there"
                ));
            } else if self.needs_beginnings {
                problems.push(format!("{lacks}: no file has them, or records their loss"));
            } else {
                notes.push(format!("{lacks}, so only a part is verified"));
            }
        }
        for &partition in &self.partitions {
            if histories.iter().all(|(found, _)| *found != partition) {
                problems.push(format!("partition {partition} has no intact file"));
            }
        }
        // People mistake the list for the number of partitions.
        let is_listed = |(partition, _): &(u32, History)| self.partitions.contains(partition);
        if self.needs_beginnings && !histories.iter().all(is_listed) {
            let unknown = "the files cannot show whether a whole partition is missing: list all that you expect, as in --partitions 0,1,2";
            notes.push(unknown.to_owned());
        }
        (problems, notes)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use tidemill_sdk::api::JournalRecord;

    use super::*;
    use crate::journal::{
        chain::{Chain, next_hash},
        file::Verdict,
        joined::Joined,
    };

    const WHOLE: Extent = Extent {
        needs_beginnings: true,
        partitions: Vec::new(),
    };

    /// Returns the history of a file that has only this record.
    fn history(record: &JournalRecord) -> (u32, History) {
        let mut chain = Chain::after(record.partition, (record.seq - 1, [0; 32]));
        let bytes = record.encode_to_vec();
        let hash = next_hash(chain.hash(), &bytes);
        chain.append(&bytes, &hash).expect("valid");
        let verdict = Verdict {
            chains: [(record.partition, chain)].into(),
            ..Verdict::default()
        };
        let mut joined = Joined::default();
        joined.add("a", &verdict).expect("one cluster");
        let history = joined.history(record.partition, None);
        (record.partition, history.expect("a record"))
    }

    #[test]
    fn archive_may_lack_its_beginning_only_after_a_recorded_loss() {
        let lost = "no archive has the records 1 to 360";
        for (kind, detail, number, is_accepted) in [
            ("journal.archive_lost", "a file", 360, true),
            ("journal.removed", lost, 360, true),
            ("journal.archive_lost", "a file", 359, false),
            ("journal.removed", "", 360, false),
            ("journal.archived", "a file", 360, false),
        ] {
            let histories = [history(&JournalRecord {
                seq: 361,
                kind: kind.to_owned(),
                detail: detail.to_owned(),
                number,
                ..JournalRecord::default()
            })];
            let (problems, notes) = WHOLE.check(&histories);
            assert_eq!(problems.is_empty(), is_accepted, "{kind} {number}");
            let named = if is_accepted { notes } else { problems };
            assert!(named[0].contains("records 1 to 360"), "{named:?}");
            let (problems, notes) = Extent::default().check(&histories);
            assert!(problems.is_empty() && notes[0].contains("records 1 to 360"));
        }
    }

    #[test]
    fn archive_needs_the_partitions_that_the_user_names() {
        let histories = [1, 2, 5].map(|partition| {
            history(&JournalRecord {
                partition,
                seq: 1,
                ..JournalRecord::default()
            })
        });
        let (problems, notes) = WHOLE.check(&histories);
        assert!(problems.is_empty() && notes[0].contains("--partitions"));
        let named = Extent {
            partitions: vec![1, 5, 6],
            ..Extent::default()
        };
        assert_eq!(
            named.check(&histories).0,
            ["partition 6 has no intact file"]
        );
        let counted = Extent {
            partitions: vec![5],
            ..WHOLE
        };
        assert!(counted.check(&histories).1[0].contains("list all"));
    }
}
