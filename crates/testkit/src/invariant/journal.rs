//! I6: the journal has no gap and no duplicate, its hashes form one chain, and its time never goes back.
//!
//! I7 checks that all replicas have the same journal.

use std::collections::BTreeMap;

use tidemill_core::memory::MemoryRows;
use tidemill_rows::{
    Key, Mutation,
    journal::{JournalHead, JournalRecord, chain, journal_key, kind},
    key::Table,
    table::{JournalCutRow, journal_cut_key},
};
use tidemill_types::{PartitionId, Timestamp};

use super::{Checked, Violation, record_of, view};

const NAME: &str = "I6 journal";

/// The first and the last record of each partition's journal.
#[derive(Debug, Default)]
pub struct Journal {
    heads: BTreeMap<PartitionId, (JournalHead, Timestamp)>,
    /// Number of the last removed record.
    removed: BTreeMap<PartitionId, u64>,
}

impl Journal {
    /// Checks a change of a journal row, and returns the record.
    ///
    /// # Errors
    /// If the change is not the next record of the journal.
    pub fn on_mutation(
        &mut self,
        partition: PartitionId,
        mutation: &Mutation,
    ) -> Result<JournalRecord, Violation> {
        let violation =
            |what: String| Violation::new(NAME, format!("partition {partition}: {what}"));
        let Mutation::Put { key, value } = mutation else {
            return Err(violation("a record was deleted".into()));
        };
        let Some((entry, record)) = record_of(value) else {
            return Err(violation("a record cannot be decoded".into()));
        };
        let (head, time) = self.heads.entry(partition).or_default();
        let next = head.seq + 1;
        if record.seq != next || *key != journal_key(partition, next) {
            return Err(violation(format!(
                "record {} ({}) was written, but {next} is the next one",
                record.seq, record.kind
            )));
        }
        if entry.hash != chain(head.hash, &entry.record) {
            return Err(violation(format!("the chain breaks at record {next}")));
        }
        if record.at < *time && record.kind != kind::TIME_SET_BACK {
            return Err(violation(format!(
                "record {next} has time {:?}, but the previous one has {time:?}",
                record.at
            )));
        }
        if record.partition != u32::from(partition.0) {
            return Err(violation(format!(
                "record {next} names partition {}",
                record.partition
            )));
        }
        *time = record.at;
        *head = JournalHead {
            seq: next,
            hash: entry.hash,
        };
        Ok(record)
    }

    /// Checks the removal of old records. Only the oldest ones may go, and the last record always stays.
    ///
    /// # Errors
    /// If other records are removed.
    pub fn on_removal(&mut self, partition: PartitionId, from: &Key, to: &Key) -> Checked {
        let head = self.heads.get(&partition).map_or(0, |(head, _)| head.seq);
        let removed = self.removed.entry(partition).or_default();
        let last = (*removed + 1..head).find(|last| *to == journal_key(partition, last + 1));
        match last {
            Some(last) if *from == journal_key(partition, 1) => {
                *removed = last;
                Ok(())
            }
            _ => Err(Violation::new(
                NAME,
                format!(
                    "partition {partition}: records from {from:?} to {to:?} were removed, but {} is the oldest and {head} the last",
                    *removed + 1
                ),
            )),
        }
    }

    /// Reads and checks a whole journal, as an external verifier would.
    ///
    /// # Errors
    /// If a record is missing, or differs from the one that was written.
    pub fn whole(&self, partition: PartitionId, rows: &MemoryRows) -> Checked {
        let cut: Option<JournalCutRow> = view::row(rows, &journal_cut_key(partition))?;
        let JournalHead {
            mut seq,
            hash: mut before,
        } = cut.unwrap_or_default().before();
        for (key, value) in view::table(rows, partition, Table::Journal) {
            seq += 1;
            let entry = record_of(&value).map(|(entry, _)| entry);
            let good = entry.filter(|entry| {
                key == journal_key(partition, seq) && entry.hash == chain(before, &entry.record)
            });
            let Some(entry) = good else {
                return Err(Violation::new(
                    NAME,
                    format!("partition {partition}: record {seq} does not verify"),
                ));
            };
            before = entry.hash;
        }
        let head = self.heads.get(&partition).map(|(head, _)| *head);
        let head = head.unwrap_or_default();
        if (head.seq, head.hash) != (seq, before) {
            return Err(Violation::new(
                NAME,
                format!(
                    "partition {partition}: the journal ends at {seq}, but {} records were written",
                    head.seq
                ),
            ));
        }
        Ok(())
    }
}
