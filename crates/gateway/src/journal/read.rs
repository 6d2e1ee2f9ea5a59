//! `ReadJournal`: streams the journal records of a partition, optionally only those of one execution or flow.

use bytes::Bytes;
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, invalid},
    rows::{damaged, prefix_range, scan},
    status::status,
};
use tidemill_proto::v1::{JournalEntry as Entry, ReadJournalRequest, ReadJournalResponse};
use tidemill_rows::{
    Stored,
    journal::{JournalEntry, JournalRecord, journal_key, payload_hash},
    key::{self, Table},
};
use tidemill_steps::Node;
use tidemill_types::{
    ExecutionId, FlowId, PartitionId, Scope, TenantId,
    limits::{JOURNAL_BYTES_PER_MESSAGE, JOURNAL_ENTRIES_PER_MESSAGE_MAX},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{
    Reading,
    heads::{archive_seen_by, cut},
    rows,
};
use crate::{Caller, GatewayState};

/// Maximum number of messages that wait for the client. More would only use memory.
const QUEUE: usize = 4;

/// The position and the filters of one call.
struct Reader {
    partition: PartitionId,
    /// The caller's tenant. Of the records of other tenants, the caller receives only the hashes.
    tenant: TenantId,
    /// Number of the next record to read.
    next: u64,
    /// Whether to begin with the first record that this node still has.
    from_beginning: bool,
    execution: Option<ExecutionId>,
    flow: Option<FlowId>,
    /// Number of records that may still be sent.
    remaining: u64,
    follow: bool,
    /// The place of the archive, if the caller may know it.
    archive: Option<String>,
}

pub fn read(caller: Caller, request: ReadJournalRequest) -> Result<Reading, Status> {
    let Caller { gateway, scope, .. } = caller;
    let reader = check(&request, &gateway.node, scope.tenant)?;
    let (sender, receiver) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        let node = &gateway.node;
        let gone = sender.clone();
        let ended = tokio::select! {
            ended = reader.run(&gateway, &scope, &sender) => ended,
            () = gone.closed() => return,
            () = node.shutdown.cancelled() => Err(AskError::Unavailable("the node is shutting down".into())),
        };
        if let Err(error) = ended {
            let _ = sender.send(Err(status(error))).await;
        }
    });
    Ok(Box::pin(ReceiverStream::new(receiver)))
}

fn check(request: &ReadJournalRequest, node: &Node, tenant: TenantId) -> CheckResult<Reader> {
    let partition = u16::try_from(request.partition)
        .ok()
        .filter(|id| *id <= node.partition_count())
        .map(PartitionId)
        .ok_or_else(|| {
            let last = node.partition_count();
            invalid("partition", format!("must be 0 (the catalog) to {last}"))
        })?;
    Ok(Reader {
        partition,
        tenant,
        next: request.from_seq.max(1),
        from_beginning: request.from_seq <= 1,
        execution: Checks::optional_id("execution_id", &request.execution_id)?,
        flow: Checks::optional_id("flow_id", &request.flow_id)?,
        remaining: match request.limit {
            0 => u64::MAX,
            limit => limit,
        },
        follow: request.follow,
        archive: archive_seen_by(node, tenant),
    })
}

impl Reader {
    async fn run(
        mut self,
        gateway: &GatewayState,
        scope: &Scope,
        sender: &mpsc::Sender<Result<ReadJournalResponse, Status>>,
    ) -> CheckResult<()> {
        let node = &gateway.node;
        let unavailable = || AskError::Unavailable("the partition is not open on this node".into());
        let actor_fault = match node.partition(self.partition) {
            Some(partition) => partition.fault(),
            None => node.catalog.fault(),
        };
        if let Some(fault) = actor_fault {
            return Err(AskError::Corrupt(fault));
        }
        let group = node.replica.group(self.partition).ok_or_else(unavailable)?;
        let mut applied = group.applied_changes();
        loop {
            applied.borrow_and_update();
            loop {
                let rows = rows(node, self.partition).ok_or_else(unavailable)?;
                let part = gateway.lists.run(scope, || self.part(&*rows)).await;
                drop(rows);
                let (entries, is_end) = match part {
                    // The node has removed these records while it was reading them.
                    Err(AskError::Corrupt(_)) if self.is_removed(node)? => continue,
                    part => part?,
                };
                let answer = ReadJournalResponse { entries };
                if !answer.entries.is_empty() && sender.send(Ok(answer)).await.is_err() {
                    return Ok(());
                }
                if self.remaining == 0 {
                    return Ok(());
                }
                if is_end {
                    break;
                }
                // Let other tasks run: many records may not match the filters.
                tokio::task::yield_now().await;
            }
            if !self.follow {
                return Ok(());
            }
            if applied.changed().await.is_err() {
                return Err(unavailable());
            }
        }
    }

    /// Returns the records for the next message, and whether the reader is at the end of the journal or at its limit.
    fn part(&mut self, rows: &dyn tidemill_core::Rows) -> CheckResult<(Vec<Entry>, bool)> {
        let removed = cut(rows, self.partition)?.removed;
        if self.next <= removed {
            if !self.from_beginning {
                return Err(self.removed(removed));
            }
            self.next = removed + 1;
        }
        let from = journal_key(self.partition, self.next);
        let (_, to) = prefix_range(&key::prefix(self.partition, Table::Journal));
        let found = scan(rows, &from, &to, JOURNAL_ENTRIES_PER_MESSAGE_MAX, false)?;
        let is_end = found.len() < JOURNAL_ENTRIES_PER_MESSAGE_MAX;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (_, value) in found {
            let len = value.len();
            let entry = JournalEntry::from_bytes(value).map_err(damaged)?;
            let record = JournalRecord::from_bytes(entry.record.clone()).map_err(damaged)?;
            if record.seq != self.next {
                return Err(damaged(format!(
                    "record {} of partition {} is missing",
                    self.next, self.partition
                )));
            }
            self.next = record.seq + 1;
            self.from_beginning = false;
            let is_own = record.tenant == self.tenant;
            let is_match = (self.execution.is_none()
                || is_own && record.execution == self.execution)
                && (self.flow.is_none() || is_own && record.flow == self.flow);
            if !is_match {
                continue;
            }
            bytes += len;
            let (record, record_hash) = if is_own {
                (entry.record, Bytes::new())
            } else {
                let hash = payload_hash(&entry.record);
                (Bytes::new(), Bytes::copy_from_slice(&hash.0))
            };
            entries.push(Entry {
                record,
                hash: Bytes::copy_from_slice(&entry.hash.0),
                record_hash,
            });
            self.remaining -= 1;
            if self.remaining == 0 {
                return Ok((entries, true));
            }
            if bytes >= JOURNAL_BYTES_PER_MESSAGE {
                return Ok((entries, false));
            }
        }
        Ok((entries, is_end))
    }

    fn is_removed(&self, node: &Node) -> CheckResult<bool> {
        let Some(rows) = rows(node, self.partition) else {
            return Ok(false);
        };
        Ok(self.next <= cut(&*rows, self.partition)?.removed)
    }

    /// Returns the error for a record that the nodes have removed.
    fn removed(&self, removed: u64) -> AskError {
        let archive = match &self.archive {
            Some(place) => format!("look for them in the archive at {place}"),
            None => "ask the operators of the cluster for the archive".to_owned(),
        };
        let reason = format!(
            "the nodes have removed the records 1 to {removed} of partition {}: {archive}, or begin with record {}",
            self.partition,
            removed + 1
        );
        invalid("from_seq", reason)
    }
}

#[cfg(test)]
mod tests {
    use tidemill_core::memory::MemoryRows;
    use tidemill_rows::{
        Mutation,
        journal::{JournalHead, NewRecord},
        table::{JournalCutRow, journal_cut_key},
    };
    use tidemill_types::Timestamp;

    use super::*;

    const PARTITION: PartitionId = PartitionId(3);

    fn rows(count: u64) -> MemoryRows {
        let mut rows = MemoryRows::default();
        let mut head = JournalHead::default();
        for number in 1..=count {
            let record = NewRecord {
                execution: Some(execution(number % 2)),
                ..NewRecord::default()
            };
            let (key, value, next) = head.append(&record, Timestamp(0), PARTITION);
            rows.apply(&[Mutation::Put { key, value }]);
            head = next;
        }
        rows
    }

    fn execution(number: u64) -> ExecutionId {
        ExecutionId::new(0, PARTITION, number)
    }

    fn reader(next: u64, remaining: u64) -> Reader {
        Reader {
            partition: PARTITION,
            tenant: TenantId::DEFAULT,
            next,
            from_beginning: next == 1,
            execution: None,
            flow: None,
            remaining,
            follow: false,
            archive: Some("/mnt/journal".into()),
        }
    }

    fn sequences(reader: &mut Reader, rows: &MemoryRows) -> Vec<u64> {
        let mut found = Vec::new();
        loop {
            let (entries, is_end) = reader.part(rows).expect("no damage");
            assert!(entries.len() <= JOURNAL_ENTRIES_PER_MESSAGE_MAX);
            found.extend(entries.into_iter().map(|entry| {
                JournalRecord::from_bytes(entry.record)
                    .expect("a record")
                    .seq
            }));
            if is_end {
                return found;
            }
        }
    }

    #[test]
    fn journal_reader_returns_all_records_and_continues_with_new_ones() {
        let count = JOURNAL_ENTRIES_PER_MESSAGE_MAX as u64 * 2 + 3;
        let mut reader = reader(1, u64::MAX);
        let all = sequences(&mut reader, &rows(count));
        assert_eq!(all, (1..=count).collect::<Vec<_>>());
        assert_eq!(
            sequences(&mut reader, &rows(count + 2)),
            [count + 1, count + 2]
        );
    }

    #[test]
    fn journal_reader_filters_records_and_stops_at_the_limit() {
        let rows = rows(10);
        let mut filtered = reader(2, 3);
        filtered.execution = Some(execution(1));
        assert_eq!(sequences(&mut filtered, &rows), [3, 5, 7]);
        assert_eq!(filtered.remaining, 0);
    }

    #[test]
    fn records_of_other_tenants_are_only_hashes() {
        let rows = rows(2);
        let all = reader(1, u64::MAX).part(&rows).expect("no damage").0;
        let mut foreign = reader(1, u64::MAX);
        foreign.tenant = TenantId(7);
        let hidden = foreign.part(&rows).expect("no damage").0;
        assert_eq!(hidden.len(), 2);
        for (entry, hidden) in all.into_iter().zip(hidden) {
            assert!(hidden.record.is_empty() && entry.record_hash.is_empty());
            assert_eq!(hidden.record_hash, payload_hash(&entry.record).0[..]);
            assert_eq!(hidden.hash, entry.hash);
        }
        let mut filtered = reader(1, u64::MAX);
        filtered.tenant = TenantId(7);
        filtered.execution = Some(execution(1));
        assert_eq!(filtered.part(&rows).expect("no damage").0, []);
    }

    #[test]
    fn journal_message_ends_at_the_size_limit() {
        let mut rows = MemoryRows::default();
        let mut head = JournalHead::default();
        let detail = "d".repeat(JOURNAL_BYTES_PER_MESSAGE / 4);
        for _ in 0..6 {
            let record = NewRecord {
                detail: &detail,
                ..NewRecord::default()
            };
            let (key, value, next) = head.append(&record, Timestamp(0), PARTITION);
            rows.apply(&[Mutation::Put { key, value }]);
            head = next;
        }
        let mut reader = reader(1, u64::MAX);
        let mut part = || {
            let (entries, is_end) = reader.part(&rows).expect("no damage");
            (entries.len(), is_end)
        };
        assert_eq!([part(), part()], [(4, false), (2, true)]);
    }

    #[test]
    fn journal_begins_after_the_removed_records() {
        let mut rows = rows(10);
        let cut = JournalCutRow {
            removed: 4,
            ..JournalCutRow::default()
        };
        rows.apply(&[
            Mutation::DeleteRange {
                from: journal_key(PARTITION, 1),
                to: journal_key(PARTITION, 5),
            },
            Mutation::Put {
                key: journal_cut_key(PARTITION),
                value: cut.to_bytes(),
            },
        ]);
        for first in [1, 5] {
            assert_eq!(sequences(&mut reader(first, 2), &rows), [5, 6]);
        }
        let error = reader(4, 2).part(&rows).expect_err("removed").to_string();
        for part in ["records 1 to 4", "/mnt/journal", "record 5"] {
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn missing_journal_record_is_reported_as_corrupt_data() {
        let mut rows = rows(5);
        rows.apply(&[Mutation::Delete {
            key: journal_key(PARTITION, 3),
        }]);
        assert!(reader(1, u64::MAX).part(&rows).is_err());
    }
}
