//! Counts the journal records that each flow has caused since disk space became scarce. They outlast their executions, so a flow
//! with a short retention would otherwise fill the disk without storing anything.

use std::collections::{BTreeMap, BTreeSet};

use tidemill_core::{Damage, Owner, Rows};
use tidemill_rows::{
    Key, Stored as _,
    journal::{JournalEntry, JournalRecord, journal_key},
    key::after,
    table::{ExecutionRow, execution_key},
};
use tidemill_types::{ExecutionId, FlowId, PartitionId, TenantId};

const RECORDS_AT_ONCE: usize = 1_000;
/// One look reads at most this many parts of a journal. The next one continues.
const PARTS_MAX: usize = 200;
/// Maximum number of running executions whose records are remembered. The oldest is forgotten first.
const RUNNING_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct JournalUse {
    /// The key of the last record that was read in each partition.
    last: BTreeMap<PartitionId, Key>,
    bytes: BTreeMap<(TenantId, FlowId), u64>,
    /// Records of steps do not name their flow. If the row of their execution is gone too, they count with its last record.
    running: BTreeMap<ExecutionId, u64>,
    /// The most free space since the counting began.
    free_max: u64,
}

impl JournalUse {
    /// Counts the new records of a partition. The first call only notes where its journal ends.
    pub fn read(&mut self, partition: PartitionId, rows: &dyn Rows) -> Result<(), Damage> {
        let [start, end] = [0, u64::MAX].map(|seq| journal_key(partition, seq));
        let Some(last) = self.last.get_mut(&partition) else {
            let newest = rows.scan(&start, &end, 1, true)?.pop();
            self.last
                .insert(partition, newest.map_or(start, |(key, _)| key));
            return Ok(());
        };
        let mut seen = BTreeSet::new();
        for _ in 0..PARTS_MAX {
            let part = rows.scan(&after(last), &end, RECORDS_AT_ONCE, false)?;
            if part.is_empty() {
                break;
            }
            for (key, row) in part {
                let bytes = (key.len() + row.len()) as u64;
                *last = key;
                let record = JournalRecord::from_bytes(JournalEntry::from_bytes(row)?.record)?;
                match (record.flow, record.execution) {
                    (Some(flow), execution) => {
                        let of_steps = execution.and_then(|id| self.running.remove(&id));
                        *self.bytes.entry((record.tenant, flow)).or_default() +=
                            bytes + of_steps.unwrap_or_default();
                    }
                    (None, Some(execution)) => {
                        seen.insert(execution);
                        *self.running.entry(execution).or_default() += bytes;
                        if self.running.len() > RUNNING_MAX {
                            self.running.pop_first();
                        }
                    }
                    (None, None) => {}
                }
            }
        }
        for execution in seen {
            if self.running.contains_key(&execution)
                && let Some(row) = rows.get(&execution_key(execution))?
            {
                let row = ExecutionRow::from_bytes(row)?;
                *self.bytes.entry((row.tenant, row.flow)).or_default() +=
                    self.running.remove(&execution).unwrap_or_default();
            }
        }
        Ok(())
    }

    /// Returns the bytes of each flow. Together they are at most what the disk has lost, because old records may be removed meanwhile.
    pub fn sizes(&mut self, free: u64) -> impl Iterator<Item = (Owner, u64)> {
        self.free_max = self.free_max.max(free);
        let (lost, sum) = (self.free_max - free, self.bytes.values().sum::<u64>());
        if sum > lost {
            self.bytes.retain(|_, bytes| {
                *bytes = (u128::from(*bytes) * u128::from(lost) / u128::from(sum)) as u64;
                *bytes > 0
            });
        }
        let all = self.bytes.iter();
        all.map(|(&(tenant, flow), bytes)| (Owner { tenant, flow }, *bytes))
    }
}

#[cfg(test)]
mod tests {
    use tidemill_core::memory::MemoryRows;
    use tidemill_rows::Mutation;

    use super::*;

    #[test]
    fn records_of_steps_count_while_their_execution_runs() {
        let partition = PartitionId(1);
        let (flow, execution) = (
            FlowId::new(0, partition, 1),
            ExecutionId::new(1, partition, 2),
        );
        let (mut journal, mut rows) = (JournalUse::default(), MemoryRows::default());
        journal.read(partition, &rows).expect("readable");
        let row = ExecutionRow {
            flow,
            ..ExecutionRow::default()
        };
        let record = JournalRecord {
            execution: Some(execution),
            ..JournalRecord::default()
        };
        let entry = JournalEntry {
            record: record.to_bytes(),
            ..JournalEntry::default()
        };
        let (key, value) = (journal_key(partition, 1), entry.to_bytes());
        let bytes = (key.len() + value.len()) as u64;
        rows.apply(&[
            Mutation::Put { key, value },
            Mutation::Put {
                key: execution_key(execution),
                value: row.to_bytes(),
            },
        ]);
        journal.read(partition, &rows).expect("readable");
        assert_eq!(journal.bytes.get(&(row.tenant, flow)), Some(&bytes));
        assert!(journal.running.is_empty());
    }

    #[test]
    fn records_count_only_while_the_disk_lacks_their_space() {
        let of = |number| (TenantId::DEFAULT, FlowId::new(0, PartitionId(1), number));
        let mut journal = JournalUse {
            bytes: [(of(1), 30), (of(2), 10)].into(),
            free_max: 100,
            ..JournalUse::default()
        };
        let mut sizes = |free| {
            journal
                .sizes(free)
                .map(|(_, bytes)| bytes)
                .collect::<Vec<_>>()
        };
        assert_eq!(sizes(50), [30, 10]);
        assert_eq!(sizes(80), [15, 5]);
        assert!(sizes(100).is_empty());
    }
}
