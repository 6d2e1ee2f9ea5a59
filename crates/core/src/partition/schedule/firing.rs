//! Starts the execution of an occurrence, or records why it did not start.

use bytes::Bytes;
use serde_json::json;
use sha2::{Digest, Sha256};
use tidemill_rows::{
    Hash, Key, Stored,
    journal::{NewRecord, kind},
    table::{
        ExecutionRow, ExecutionState, ExecutionTrigger, Message, OccurrenceKind, OccurrenceOutcome,
        OccurrenceRow, QueuedOccurrence, ScheduleRow, backfill_occurrence_key,
        manual_occurrence_key, occurrence_key, schedule_key,
    },
};
use tidemill_types::{ExecutionId, FlowId, Timestamp, level::Feature, schedule::OverlapPolicy};

use super::{Armed, Named, PAUSED};
use crate::{
    Culprit,
    command::NotifyEnd,
    partition::{
        Partition, SYSTEM,
        start::{Begin, EncodedMessage},
    },
    write_buffer::{Damage, Rows},
};

/// Ends the request id of an execution that makes up for a missed occurrence.
const MISSED: &str = "/missed";

/// Returns the request id of the regular occurrence that an execution makes up for. After a restore, that occurrence may have
/// run in the old cluster, so both need the same idempotency keys.
pub(in crate::partition) fn missed_request(execution: &ExecutionRow) -> Option<String> {
    if execution.trigger != ExecutionTrigger::Backfill {
        return None;
    }
    let (_, occurrence) = execution.request_id.strip_suffix(MISSED)?.split_once('/')?;
    Some(format!("{}/{occurrence}", ExecutionTrigger::Schedule))
}

/// An occurrence that starts an execution.
pub(super) struct Firing<'a> {
    pub named: Named,
    /// The time of the next occurrence. The execution's first message contains it.
    pub next: Option<Timestamp>,
    pub outcome: OccurrenceOutcome,
    pub reason: &'a str,
    /// The caller that requested the occurrence, or [`SYSTEM`].
    pub actor: &'a str,
    /// Whether a backfill makes up for the regular occurrence, instead of running it a second time.
    pub is_missed: bool,
}

/// The outcome of an occurrence, for its ledger row and its journal record.
pub(super) struct Decision<'a> {
    pub outcome: OccurrenceOutcome,
    pub reason: &'a str,
    /// The first of several occurrences that share the outcome.
    pub first_at: Option<Timestamp>,
    pub execution: Option<ExecutionId>,
    pub actor: &'a str,
    pub request_id: &'a str,
}

impl Partition {
    /// Starts the execution of an occurrence.
    /// If the previous execution is still running, the `overlap` policy of the schedule applies.
    pub(super) fn start_occurrence(
        &mut self,
        armed: Armed<'_>,
        row: &mut ScheduleRow,
        named: Named,
        (outcome, reason): (OccurrenceOutcome, &str),
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Armed {
            flow,
            version,
            schedule,
        } = armed;
        if let Some(before) = row.last_execution
            && schedule.overlap() != OverlapPolicy::Allow
            && self.execution_runs(before, rows)?
        {
            match schedule.overlap() {
                OverlapPolicy::Allow => {}
                OverlapPolicy::Skip => {
                    let reason = "the previous execution is still running (overlap: skip)";
                    return self.skip(flow, named, reason, rows);
                }
                OverlapPolicy::QueueOne if row.queued.is_some() => {
                    let reason = "another occurrence is already waiting (overlap: queueOne)";
                    return self.skip(flow, named, reason, rows);
                }
                OverlapPolicy::QueueOne => {
                    row.queued = Some(QueuedOccurrence {
                        at: named.at,
                        nominal: named.nominal,
                    });
                    let decision = Decision {
                        outcome: OccurrenceOutcome::Queued,
                        reason: "waits for the previous execution (overlap: queueOne)",
                        first_at: None,
                        execution: None,
                        actor: SYSTEM,
                        request_id: "",
                    };
                    return self.write_occurrence(flow, named, decision, rows);
                }
                OverlapPolicy::CancelPrevious => {
                    let reason = "the next occurrence is due (overlap: cancelPrevious)";
                    self.read_outline(before, rows)?;
                    self.end_early(
                        before,
                        ExecutionState::Cancelled,
                        reason,
                        (SYSTEM, ""),
                        rows,
                    )?;
                }
            }
        }
        let next = schedule
            .next_after(named.at.as_millis())
            .map(|next| Timestamp::from_millis(next.at_ms));
        let firing = Firing {
            named,
            next,
            outcome,
            reason,
            actor: SYSTEM,
            is_missed: false,
        };
        self.fire_now(flow, version, row, firing, rows)
    }

    fn fire_now(
        &mut self,
        flow: FlowId,
        version: u32,
        row: &mut ScheduleRow,
        firing: Firing<'_>,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        if let Some(execution) = self.fire_occurrence(flow, version, firing, rows)? {
            row.fired += 1;
            row.last_execution = Some(execution);
        }
        Ok(())
    }

    /// Starts the execution of an occurrence and writes its ledger row.
    /// Returns `None` if the execution could not start. The ledger row then has the reason.
    pub(super) fn fire_occurrence(
        &mut self,
        flow: FlowId,
        version: u32,
        firing: Firing<'_>,
        rows: &dyn Rows,
    ) -> Result<Option<ExecutionId>, Damage> {
        let Firing {
            named,
            next,
            outcome,
            reason,
            actor,
            is_missed,
        } = firing;
        let data = json!({
            "scheduledTimestamp": named.at.to_string(),
            "nextScheduledTimestamp": next.map(|next| next.to_string()),
        });
        let metadata = json!({ "source": { "name": "scheduler", "type": "scheduler" } });
        let mut message = Message {
            data: Bytes::from(data.to_string()),
            metadata: Bytes::from(metadata.to_string()),
            ..Message::default()
        };
        let plan = self.plan(flow, version, rows)?;
        // Each field of a scheduled flow has a default or is optional. Nobody could correct a rejected occurrence.
        let _ = self.fill_input(&plan, &mut message);
        let encoded = EncodedMessage::new(&message);
        let mut digest = Sha256::new()
            .chain_update(flow.0)
            .chain_update(named.at.0.to_be_bytes())
            .chain_update(named.nominal.0.to_be_bytes());
        let trigger = match named.kind {
            OccurrenceKind::Backfill => {
                digest.update("backfill");
                ExecutionTrigger::Backfill
            }
            OccurrenceKind::Regular | OccurrenceKind::Manual => ExecutionTrigger::Schedule,
        };
        let digest: [u8; 32] = digest.finalize().into();
        // An occurrence cannot be rejected. Those without a key take turns with each other.
        let key = self
            .key_of(&plan, &message)
            .unwrap_or(Some(Hash::default()));
        let has_regular_keys = is_missed && self.level >= Feature::StableKeys.level();
        let end = if has_regular_keys { MISSED } else { "" };
        let begin = Begin {
            plan,
            tenant: self.tenant_of(flow, rows)?,
            environment: self.environment_of(flow, rows)?,
            actor: SYSTEM,
            flow,
            version,
            message,
            request_id: format!("{trigger}/{flow}/{}/{}{end}", named.at, named.nominal),
            request_key: None,
            fingerprint: Hash(digest),
            webhook: None,
            traceparent: String::new(),
            tracestate: String::new(),
            entropy: u64::from_be_bytes(digest[..8].try_into().expect("SHA-256 has 32 bytes")),
            trigger,
            occurrence_at: Some(named.at),
            key,
            is_new: true,
            notify_end: NotifyEnd::No,
        };
        // The execution id is calculated from the occurrence.
        // Another execution has the same id only if 64 bits of two SHA-256 hashes are equal.
        let execution = self.begin(begin, encoded, rows)?;
        let (outcome, reason) = match execution {
            Some(_) => (outcome, reason),
            None => (OccurrenceOutcome::Skipped, "its execution id is in use"),
        };
        let decision = Decision {
            outcome,
            reason,
            first_at: None,
            execution,
            actor,
            request_id: "",
        };
        self.write_occurrence(flow, named, decision, rows)?;
        Ok(execution)
    }

    /// Starts the occurrences that waited for a scheduled execution which has now ended. This ignores the limits of the
    /// batch: `ended_scheduled` is not stored, so a new leader could not start the remaining ones.
    pub(in crate::partition) fn start_queued(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        // A step that finds no matching error edge may end its execution.
        self.follow_error_edges(rows)?;
        while let Some((execution, flow)) = self.ended_scheduled.pop() {
            self.work_on(Culprit::Flow(flow), |partition| {
                partition.after_scheduled(execution, flow, rows)
            })?;
            self.run_few_builtins(rows)?;
        }
        Ok(())
    }

    /// Handles the end of a scheduled execution: starts the occurrence that waits for it, or continues the backfill.
    pub(super) fn after_scheduled(
        &mut self,
        ended: ExecutionId,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Some(mut row) = self.writes.read::<ScheduleRow>(rows, &schedule_key(flow))? else {
            return Ok(());
        };
        if row.backfilling {
            self.wake_backfill(flow);
        }
        if row.last_execution != Some(ended) {
            return Ok(());
        }
        let Some(queued) = row.queued.take() else {
            return Ok(());
        };
        let Some(armed) = self.armed_flow(flow, rows)?.filter(|armed| armed.row.armed) else {
            return Ok(());
        };
        let named = Named {
            at: queued.at,
            nominal: queued.nominal,
            kind: OccurrenceKind::Regular,
        };
        if row.paused_at.is_some() {
            self.skip(flow, named, PAUSED, rows)?;
        } else {
            let firing = Firing {
                named,
                next: row.next_at,
                outcome: OccurrenceOutcome::Late,
                reason: "waited for the previous execution (overlap: queueOne)",
                actor: SYSTEM,
                is_missed: false,
            };
            self.fire_now(flow, armed.row.version, &mut row, firing, rows)?;
        }
        self.writes.put(schedule_key(flow), row.to_bytes());
        Ok(())
    }

    pub(super) fn skip(
        &mut self,
        flow: FlowId,
        named: Named,
        reason: &str,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let decision = Decision {
            outcome: OccurrenceOutcome::Skipped,
            reason,
            first_at: None,
            execution: None,
            actor: SYSTEM,
            request_id: "",
        };
        self.write_occurrence(flow, named, decision, rows)
    }

    /// Writes the ledger row of an occurrence, and a journal record about it.
    pub(super) fn write_occurrence(
        &mut self,
        flow: FlowId,
        named: Named,
        decision: Decision<'_>,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Decision {
            outcome,
            reason,
            first_at,
            execution,
            actor,
            request_id,
        } = decision;
        let tenant = self.tenant_of(flow, rows)?;
        let row = OccurrenceRow {
            outcome,
            reason: reason.into(),
            execution,
            decided_at: self.writes.now(),
            kind: named.kind,
            first_at,
        };
        let kind = match outcome {
            OccurrenceOutcome::Fired | OccurrenceOutcome::Late => kind::FLOW_EXECUTED,
            OccurrenceOutcome::Skipped => kind::OCCURRENCE_SKIPPED,
            OccurrenceOutcome::Queued => kind::OCCURRENCE_QUEUED,
        };
        self.writes
            .put(key(flow, named, request_id), row.to_bytes());
        self.writes.record(&NewRecord {
            kind,
            actor,
            tenant,
            request_id,
            flow: Some(flow),
            execution,
            detail: reason,
            number: named.at.as_millis().unsigned_abs(),
            ..NewRecord::default()
        });
        Ok(())
    }
}

fn key(flow: FlowId, named: Named, request_id: &str) -> Key {
    let Named { at, nominal, kind } = named;
    match kind {
        OccurrenceKind::Regular => occurrence_key(flow, at, nominal),
        OccurrenceKind::Manual => {
            let digest = Sha256::digest(request_id.as_bytes());
            let digest = digest[..8].try_into().expect("SHA-256 has 32 bytes");
            manual_occurrence_key(flow, at, nominal, digest)
        }
        OccurrenceKind::Backfill => backfill_occurrence_key(flow, at, nominal),
    }
}
