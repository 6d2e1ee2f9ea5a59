//! Archives and removes the oldest records of a journal. This is the same for the catalog and for the other partitions.
//!
//! The server copies records to the archive, and decides when to remove them. Here the leader notes both in the journal
//! and in a row. Replicas therefore remove the same records, and the chain continues over the cut.

use tidemill_rows::{
    Hash, Stored as _,
    journal::{JournalEntry, JournalHead, JournalRecord, NewRecord, journal_key, kind},
    table::{JournalCutRow, journal_cut_key},
};
use tidemill_types::limits::JOURNAL_FILE_RECORDS_MAX;

use crate::write_buffer::{Damage, Rows, WriteBuffer};

/// The `actor` of journal records about changes that no client requested.
const SYSTEM: &str = "system";

/// A change at the beginning of a journal. Each is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeJournal {
    /// The archive has all records up to this one.
    Archived {
        /// The last record in the archive.
        last: JournalHead,
        /// Name of the file with that record.
        file: String,
    },
    /// The archive is lost. The next one begins with the oldest record that the nodes have.
    ArchiveLost {
        /// Name of the last file in the lost archive.
        file: String,
    },
    /// Removes old records. One command removes at most [`JOURNAL_FILE_RECORDS_MAX`]. The last record always stays.
    Remove {
        /// Number of the last record to remove.
        to: u64,
        /// Also removes records that are not in the archive.
        unarchived: bool,
    },
}

/// Changes the beginning of the journal. A change that is out of date, or too early, has no effect.
pub(crate) fn change(
    writes: &mut WriteBuffer,
    change: ChangeJournal,
    rows: &dyn Rows,
) -> Result<(), Damage> {
    let key = journal_cut_key(writes.partition());
    let cut: JournalCutRow = writes.read(rows, &key)?.unwrap_or_default();
    let changed = match change {
        ChangeJournal::Archived { last, file } => archived(writes, cut, last, file, rows)?,
        ChangeJournal::ArchiveLost { file } => {
            (file == cut.file).then(|| archive_lost(writes, cut))
        }
        ChangeJournal::Remove { to, unarchived } => remove(writes, cut, to, unarchived, rows)?,
    };
    if let Some(cut) = changed {
        writes.put(key, cut.to_bytes());
    }
    Ok(())
}

fn archived(
    writes: &mut WriteBuffer,
    cut: JournalCutRow,
    last: JournalHead,
    file: String,
    rows: &dyn Rows,
) -> Result<Option<JournalCutRow>, Damage> {
    // Another leader may have archived these records in the meantime.
    let is_own = read(writes, last.seq, rows)?.is_some_and(|entry| entry.hash == last.hash);
    if last.seq <= cut.archived || !is_own {
        return Ok(None);
    }
    writes.record(&NewRecord {
        number: last.seq,
        payload_hash: Some(last.hash),
        detail: &file,
        ..NewRecord::of(kind::JOURNAL_ARCHIVED, SYSTEM)
    });
    Ok(Some(JournalCutRow {
        archived: last.seq,
        archived_hash: last.hash,
        file,
        ..cut
    }))
}

fn archive_lost(writes: &mut WriteBuffer, cut: JournalCutRow) -> JournalCutRow {
    writes.record(&NewRecord {
        number: cut.removed,
        payload_hash: Some(cut.removed_hash),
        detail: &cut.file,
        ..NewRecord::of(kind::JOURNAL_ARCHIVE_LOST, SYSTEM)
    });
    JournalCutRow {
        lost: cut.removed,
        before_loss: 0,
        archived: 0,
        archived_hash: Hash::default(),
        file: String::new(),
        ..cut
    }
}

fn remove(
    writes: &mut WriteBuffer,
    cut: JournalCutRow,
    to: u64,
    unarchived: bool,
    rows: &dyn Rows,
) -> Result<Option<JournalCutRow>, Damage> {
    let mut to = to.min(cut.removed + JOURNAL_FILE_RECORDS_MAX);
    if !unarchived {
        to = to.min(cut.archived);
    }
    if to <= cut.removed || to >= writes.head().seq {
        return Ok(None);
    }
    // A record that is not applied yet cannot be removed.
    let Some(last) = read(writes, to, rows)? else {
        return Ok(None);
    };
    let removed_at = JournalRecord::from_bytes(last.record)?.at;
    let partition = writes.partition();
    // The range covers earlier removals too. The store deletes whole files, and one of them may hold only the mark of such a removal.
    writes.delete_range(journal_key(partition, 1), journal_key(partition, to + 1));
    let lost_from = cut.removed.max(cut.archived) + 1;
    let (lost, detail) = if to >= lost_from {
        let detail = format!("no archive has the records {lost_from} to {to}");
        (to, detail)
    } else {
        (cut.lost, String::new())
    };
    writes.record(&NewRecord {
        number: to,
        payload_hash: Some(last.hash),
        detail: &detail,
        ..NewRecord::of(kind::JOURNAL_REMOVED, SYSTEM)
    });
    Ok(Some(JournalCutRow {
        removed: to,
        removed_hash: last.hash,
        removed_at,
        lost,
        before_loss: if cut.lost == 0 && lost > 0 {
            lost_from - 1
        } else {
            cut.before_loss
        },
        ..cut
    }))
}

/// Returns a record. Returns `None` if it is removed or not applied yet.
fn read(writes: &WriteBuffer, seq: u64, rows: &dyn Rows) -> Result<Option<JournalEntry>, Damage> {
    writes.read(rows, &journal_key(writes.partition(), seq))
}

#[cfg(test)]
mod tests {
    use tidemill_rows::{
        Batch, Epoch,
        journal::{SaltSeed, chain},
        key::{self, Table, after_prefix},
    };
    use tidemill_types::{PartitionId, Timestamp};

    use super::*;
    use crate::memory::MemoryRows;

    const PARTITION: PartitionId = PartitionId(1);

    struct Bench {
        rows: MemoryRows,
    }

    impl Bench {
        /// Creates a journal with this number of records.
        fn new(count: usize) -> Self {
            let mut bench = Self {
                rows: MemoryRows::default(),
            };
            bench.write(|writes, _| {
                for _ in 0..count {
                    writes.record(&NewRecord::of("a", ""));
                }
            });
            bench
        }

        /// Writes a batch, as a new leader.
        fn write(&mut self, decide: impl FnOnce(&mut WriteBuffer, &dyn Rows)) {
            let writes =
                WriteBuffer::recover(PARTITION, Timestamp(0), SaltSeed::default(), &self.rows);
            let mut writes = writes.expect("no damage");
            decide(&mut writes, &self.rows);
            let batch = writes.take(Epoch::default(), 1).into_bytes();
            let batch = Batch::decode(batch).expect("a batch");
            self.rows.apply(&batch.mutations);
        }

        fn change(&mut self, change: ChangeJournal) -> JournalCutRow {
            self.write(|writes, rows| super::change(writes, change, rows).expect("no damage"));
            let row = self.rows.get(&journal_cut_key(PARTITION)).expect("rows");
            row.map_or_else(JournalCutRow::default, |row| {
                JournalCutRow::from_bytes(row).expect("a row")
            })
        }

        fn archived(&mut self, seq: u64) -> JournalCutRow {
            let row = self.rows.get(&journal_key(PARTITION, seq)).expect("rows");
            let hash = row.map(|row| JournalEntry::from_bytes(row).expect("an entry").hash);
            let hash = hash.unwrap_or_default();
            self.change(ChangeJournal::Archived {
                last: JournalHead { seq, hash },
                file: format!("up to {seq}"),
            })
        }

        fn remove(&mut self, to: u64, unarchived: bool) -> JournalCutRow {
            self.change(ChangeJournal::Remove { to, unarchived })
        }

        /// Returns the remaining records. Their chain must continue where the row says.
        fn journal(&self, cut: &JournalCutRow) -> Vec<JournalRecord> {
            let from = key::prefix(PARTITION, Table::Journal);
            let to = after_prefix(&from);
            let rows = self.rows.scan(&from, &to, usize::MAX, false).expect("rows");
            let JournalHead { mut seq, mut hash } = cut.before();
            let read = |(_, value)| {
                let entry = JournalEntry::from_bytes(value).expect("an entry");
                let record = JournalRecord::from_bytes(entry.record.clone()).expect("a record");
                hash = chain(hash, &entry.record);
                seq += 1;
                assert_eq!((record.seq, entry.hash), (seq, hash));
                record
            };
            rows.into_iter().map(read).collect()
        }
    }

    #[test]
    fn only_archived_records_are_removed_and_the_chain_continues() {
        let mut bench = Bench::new(10);
        assert_eq!(bench.remove(5, false), JournalCutRow::default());
        let cut = bench.archived(4);
        assert_eq!((cut.archived, cut.file.as_str()), (4, "up to 4"));
        let cut = bench.remove(8, false);
        assert_eq!((cut.removed, cut.lost), (4, 0));
        assert_eq!(cut.removed_hash, cut.archived_hash);
        let journal = bench.journal(&cut);
        let last = journal.last().expect("records");
        assert_eq!((last.kind.as_str(), last.number), ("journal.removed", 4));
        assert_eq!((last.seq, last.payload_hash), (12, Some(cut.removed_hash)));
    }

    #[test]
    fn records_without_an_archive_are_named_when_they_are_removed() {
        let mut bench = Bench::new(10);
        bench.archived(3);
        let cut = bench.remove(6, true);
        assert_eq!((cut.removed, cut.archived, cut.lost), (6, 3, 6));
        assert_eq!(cut.before_loss, 3);
        let journal = bench.journal(&cut);
        let detail = &journal.last().expect("records").detail;
        assert_eq!(detail, "no archive has the records 4 to 6");
    }

    #[test]
    fn lost_archive_is_recorded_once_and_the_next_one_begins_at_the_cut() {
        let mut bench = Bench::new(10);
        let file = bench.archived(8).file;
        bench.remove(4, false);
        let cut = bench.change(ChangeJournal::ArchiveLost { file: file.clone() });
        assert_eq!((cut.removed, cut.lost, cut.archived), (4, 4, 0));
        let journal = bench.journal(&cut);
        let last = journal.last().expect("records");
        assert_eq!(
            (last.kind.as_str(), last.number),
            ("journal.archive_lost", 4)
        );
        let cut = bench.archived(6);
        assert_eq!(bench.change(ChangeJournal::ArchiveLost { file }), cut);
    }

    #[test]
    fn one_command_removes_a_limited_number_of_records() {
        let mut bench = Bench::new(JOURNAL_FILE_RECORDS_MAX as usize + 20);
        let last = JOURNAL_FILE_RECORDS_MAX + 10;
        assert_eq!(bench.remove(last, true).removed, JOURNAL_FILE_RECORDS_MAX);
        assert_eq!(bench.remove(last, true).removed, last);
    }

    #[test]
    fn repeated_late_and_wrong_changes_have_no_effect() {
        let mut bench = Bench::new(10);
        bench.archived(4);
        let cut = bench.remove(4, false);
        let count = bench.journal(&cut).len();
        for (name, change) in [
            (
                "removed again",
                ChangeJournal::Remove {
                    to: 4,
                    unarchived: true,
                },
            ),
            (
                "the whole journal",
                ChangeJournal::Remove {
                    to: u64::MAX - 1,
                    unarchived: true,
                },
            ),
            (
                "archived before",
                ChangeJournal::Archived {
                    last: cut.before(),
                    file: String::new(),
                },
            ),
            (
                "a record of another history",
                ChangeJournal::Archived {
                    last: JournalHead {
                        seq: 7,
                        hash: Hash([7; 32]),
                    },
                    file: String::new(),
                },
            ),
        ] {
            assert_eq!(bench.change(change), cut, "{name}");
            assert_eq!(bench.journal(&cut).len(), count, "{name}");
        }
    }
}
