//! `ReadJournal`: streams the journal records of a partition, optionally only those of one execution or flow.
//!
//! The reader chooses a replica for each message. So a stream continues when a replica leaves this node or arrives.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use tidemill_leader::{
    actor::{AskError, snapshot_of},
    checks::{CheckResult, Checks, invalid},
    peer::{PeerCall, required, send, with_scope},
    rows::{damaged, prefix_range, scan},
    turns::{no_place, party},
};
use tidemill_proto::{
    peer::v1::{ReadRecordsRequest, ReadRecordsResponse},
    v1::{JournalEntry as Entry, ReadJournalRequest, ReadJournalResponse},
};
use tidemill_replica::Group;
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
use tokio::time::timeout;
use tonic::Status;

use super::{
    Reading,
    heads::{archive_seen_by, cut},
    replicas,
};
use crate::{Caller, GatewayState, unread};

/// Maximum number of messages that wait for the client. More would only use memory.
const QUEUE: usize = 4;
/// Maximum time for which the request of another node waits for a new record.
const FOLLOW_WAIT: Duration = Duration::from_secs(3);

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

/// The records for one message.
struct Part {
    entries: Vec<Entry>,
    /// The reader is at the end of the journal, or at its limit.
    is_end: bool,
    /// Waits until this node's replica has applied more (true) or is closed (false). `None` if another node has answered.
    changed: Option<BoxFuture<'static, bool>>,
}

pub fn read(caller: Caller, request: ReadJournalRequest) -> Result<Reading, Status> {
    let Caller { gateway, scope, .. } = caller;
    let reader = check(&request, &gateway.node, scope.tenant)?;
    let (sender, receiver) = unread::channel(&gateway.paused_answers, &scope, QUEUE);
    tidemill_leader::processor::spawn(async move {
        let node = &gateway.node;
        let ended = tokio::select! {
            ended = reader.run(&gateway, &scope, &request, &sender) => ended,
            () = sender.closed() => return,
            () = node.shutdown.cancelled() => Err(AskError::Unavailable("the node is shutting down".into()).into()),
        };
        if let Err(error) = ended {
            sender.fail(error).await;
        }
    });
    Ok(Box::pin(receiver))
}

impl PeerCall<GatewayState> for ReadRecordsRequest {
    async fn serve(
        self,
        gateway: &Arc<GatewayState>,
        client: Option<&Scope>,
    ) -> CheckResult<ReadRecordsResponse> {
        let (node, scope) = (&gateway.node, required(client)?);
        let mut reader = check(&self.rest.unwrap_or_default(), node, scope.tenant)?;
        let mut may_wait = reader.follow;
        loop {
            let group = replicas::own(node, reader.partition)?.ok_or_else(replicas::not_open)?;
            let Part {
                entries,
                is_end,
                changed,
            } = reader.here(gateway, &scope, group).await?;
            let Some(changed) = changed.filter(|_| may_wait && is_end && entries.is_empty()) else {
                return Ok(ReadRecordsResponse {
                    entries,
                    next_seq: reader.next_seq(),
                    is_end,
                });
            };
            may_wait = false;
            let waited = node
                .shutdown
                .run_until_cancelled(timeout(FOLLOW_WAIT, changed));
            if matches!(waited.await, None | Some(Ok(false))) {
                return Err(replicas::not_open());
            }
        }
    }
}

fn check(request: &ReadJournalRequest, node: &Node, tenant: TenantId) -> CheckResult<Reader> {
    Ok(Reader {
        partition: replicas::named(node, request.partition)?,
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
        request: &ReadJournalRequest,
        sender: &unread::Sender<ReadJournalResponse>,
    ) -> Result<(), Status> {
        let node = &gateway.node;
        let mut is_closed = false;
        loop {
            let Part {
                entries,
                is_end,
                changed,
            } = match replicas::own(node, self.partition)? {
                // The replica has stopped, and has not moved.
                Some(_) if is_closed => return Err(replicas::not_open().into()),
                Some(group) => self.here(gateway, scope, group).await?,
                None if request.own_replica => {
                    let reason = format!(
                        "this node has no complete replica of partition {}",
                        self.partition
                    );
                    return Err(invalid("own_replica", reason).into());
                }
                None => {
                    let place = gateway.journal_reads.try_take(party(scope));
                    let _place = place.ok_or_else(no_place)?;
                    self.elsewhere(node, scope, request).await?
                }
            };
            let answer = ReadJournalResponse {
                entries,
                next_seq: self.next_seq(),
            };
            if !answer.entries.is_empty() && !sender.send(answer).await? {
                return Ok(());
            }
            if self.remaining == 0 || (is_end && !self.follow) {
                return Ok(());
            }
            is_closed = false;
            match changed {
                Some(changed) if is_end => is_closed = !changed.await,
                // Let other tasks run: many records may not match the filters.
                _ => tokio::task::yield_now().await,
            }
        }
    }

    /// Reads from this node's replica. The result does not keep the replica open, so it may wait for a slow client.
    async fn here(
        &mut self,
        gateway: &GatewayState,
        scope: &Scope,
        group: Group,
    ) -> CheckResult<Part> {
        let (mut applied, closed) = (group.applied_changes(), group.closed());
        applied.borrow_and_update();
        let rows = snapshot_of(&group);
        let (entries, is_end) = match gateway.lists.run(scope, || self.part(&*rows)).await {
            // The node has removed these records while it was reading them.
            Err(AskError::Corrupt(_)) if self.is_removed(&group)? => (Vec::new(), false),
            part => part?,
        };
        let changed = async move {
            tokio::select! {
                changed = applied.changed() => changed.is_ok(),
                () = closed => false,
            }
        };
        Ok(Part {
            entries,
            is_end,
            changed: Some(Box::pin(changed)),
        })
    }

    /// Reads from the replica of another node, which hides the records of other tenants and waits for new records.
    async fn elsewhere(
        &mut self,
        node: &Node,
        scope: &Scope,
        request: &ReadJournalRequest,
    ) -> Result<Part, Status> {
        let rest = ReadJournalRequest {
            from_seq: self.next_seq(),
            limit: self.remaining,
            ..request.clone()
        };
        let request = ReadRecordsRequest { rest: Some(rest) };
        let ask = |channel| send(channel, with_scope(scope, request.clone()));
        let answer = replicas::ask_others(node, self.partition, ask).await?;
        (self.next, self.from_beginning) = (answer.next_seq, answer.next_seq <= 1);
        self.remaining = self.remaining.saturating_sub(answer.entries.len() as u64);
        Ok(Part {
            entries: answer.entries,
            is_end: answer.is_end,
            changed: None,
        })
    }

    /// Returns `from_seq` of a request that continues where this reader is.
    fn next_seq(&self) -> u64 {
        if self.from_beginning { 1 } else { self.next }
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

    fn is_removed(&self, group: &Group) -> CheckResult<bool> {
        let rows = snapshot_of(group);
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
