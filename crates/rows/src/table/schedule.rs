//! Tables 0x2e (schedules), 0x2f (the ledger: occurrences), 0x30 (pauses of schedules) and 0x31 (backfills).

use tidemill_types::{ExecutionId, FlowId, TenantId, Timestamp};

use crate::{
    key::{self, Key, KeyWriter, Table},
    wire::{Hash, stored, stored_enum},
};

stored! {
    /// An occurrence that waits for the previous execution to end (`overlap: queueOne`).
    pub struct QueuedOccurrence {
        /// When the occurrence was due.
        at: Timestamp = 1,
        /// The local time of the occurrence in the schedule's time zone, stored as if it were UTC.
        nominal: Timestamp = 2,
    }
}

stored! {
    /// State of an armed flow's schedule. Its timer is in the timer table.
    ///
    /// Older rows may have a field 11, so do not use this number.
    pub struct ScheduleRow {
        /// Number of the flow's start that armed the schedule.
        activation: u64 = 1,
        /// The next occurrence that has no ledger row yet; `None` if the schedule has no further occurrence.
        next_at: Option<Timestamp> = 2,
        /// When the timer is due: the time of the next occurrence plus jitter. During a pause, both may be in the past.
        timer_due: Option<Timestamp> = 3,
        /// Number of executions started since the schedule was armed. With `end.after`, earlier ones count too.
        fired: u64 = 4,
        /// The last execution that the schedule started.
        last_execution: Option<ExecutionId> = 5,
        /// The occurrence that waits for an execution to end. At most one can wait.
        queued: Option<QueuedOccurrence> = 6,
        /// When the schedule was paused; `None` if it is not.
        paused_at: Option<Timestamp> = 7,
        /// Whether a backfill of this flow is running.
        backfilling: bool = 8,
        /// When to search for ledger rows whose retention is over.
        trim_at: Timestamp = 9,
        /// The ledger has no rows of occurrences before this time, because they were deleted.
        trimmed_to: Timestamp = 10,
    }
}

impl ScheduleRow {
    /// Returns the next occurrence that can start an execution. `None` if the schedule is paused or has ended.
    #[must_use]
    pub fn upcoming(&self) -> Option<Timestamp> {
        self.next_at.filter(|_| self.paused_at.is_none())
    }
}

stored_enum! {
    /// The change that a request wants: pause or resume.
    pub enum ScheduleChange {
        Pause = 1 "pause",
        Resume = 2 "resume",
    }
}

stored! {
    /// A request that paused or resumed a schedule. It is stored so that repeating the request changes nothing.
    pub struct ScheduleRequest {
        /// Id of the request.
        request_id: String = 1,
        /// The requested change.
        change: ScheduleChange = 2,
        /// Whether the request changed anything.
        changed: bool = 3,
        /// The reason in the request.
        reason: String = 4,
    }
}

stored! {
    /// The state of a flow's schedule that remains when the flow is stopped, unlike the [`ScheduleRow`].
    pub struct ScheduleControlRow {
        /// When the schedule was paused; `None` if it is not.
        paused_at: Option<Timestamp> = 1,
        /// Reason of the pause, as shown to users.
        reason: String = 2,
        /// The last requests, oldest first.
        requests: Vec<ScheduleRequest> = 3,
        /// The last execution of a disarmed schedule, for `overlap` of the next one. Older releases ignore or drop it.
        last_execution: Option<ExecutionId> = 4,
        /// Ledger rows before this time may have been deleted. If an older leader drops it, the next deletion sets it again.
        forgotten_to: Option<Timestamp> = 5,
        /// Number of executions that a disarmed schedule with `end.after` has started. Older releases ignore or drop it.
        fired: u64 = 6,
        /// The `startAt` of that schedule. With another one, the count begins again.
        fired_since: Option<Timestamp> = 7,
    }
}

stored_enum! {
    /// State of a backfill.
    pub enum BackfillState {
        Running = 1 "running",
        Done = 2 "done",
        Stopped = 3 "stopped",
    }
}

stored! {
    /// A request to run past occurrences of a schedule. The leader handles them in parts.
    pub struct BackfillRow {
        /// Start of the time range, inclusive.
        from: Timestamp = 1,
        /// End of the time range, exclusive.
        to: Timestamp = 2,
        /// Whether to skip occurrences that already started an execution.
        only_missed: bool = 3,
        /// Number of occurrences in the range.
        total: u64 = 4,
        /// Number of occurrences handled so far.
        decided: u64 = 5,
        /// Number of executions started so far.
        started: u64 = 6,
        /// The last handled occurrence.
        last_at: Option<Timestamp> = 7,
        /// Local time of the last handled occurrence. Two occurrences can have the same instant and differ in local
        /// time.
        last_nominal: Timestamp = 8,
        /// The last execution that the backfill started.
        last_execution: Option<ExecutionId> = 9,
        /// The current state.
        state: BackfillState = 10,
        /// When the backfill was requested.
        requested_at: Timestamp = 11,
        /// SHA-256 of the request's content, to recognise a repeated request.
        fingerprint: Hash = 12,
        /// The caller that requested the backfill, for the journal.
        actor: String = 13,
    }
}

stored_enum! {
    /// Outcome of an occurrence.
    pub enum OccurrenceOutcome {
        Fired = 1 "fired",
        Late = 2 "late",
        Skipped = 3 "skipped",
        Queued = 4 "queued",
    }
}

stored_enum! {
    /// Origin of an occurrence: the schedule, a manual start or a backfill.
    pub enum OccurrenceKind {
        Regular = 1 "regular",
        Manual = 2 "manual",
        Backfill = 3 "backfill",
    }
}

stored! {
    /// The ledger row of an occurrence. Every occurrence has exactly one. Many missed occurrences in a row share one. Its
    /// key names the last of them.
    pub struct OccurrenceRow {
        /// The outcome.
        outcome: OccurrenceOutcome = 1,
        /// Why the occurrence started no execution, or started it late.
        reason: String = 2,
        /// The execution that the occurrence started.
        execution: Option<ExecutionId> = 3,
        /// When the outcome was decided.
        decided_at: Timestamp = 4,
        /// The origin of the occurrence.
        kind: OccurrenceKind = 5,
        /// The first of the occurrences that share the row; `None` if it stands for one.
        first_at: Option<Timestamp> = 6,
    }
}

/// Returns the key of a flow's schedule.
#[must_use]
pub fn schedule_key(flow: FlowId) -> Key {
    let mut key = key::start(flow.partition(), Table::Schedule);
    key.put_slice(&flow.0);
    key.freeze()
}

/// Returns the key of an occurrence. It contains the instant and the local time, because a local time repeats when
/// clocks are set back.
#[must_use]
pub fn occurrence_key(flow: FlowId, at: Timestamp, nominal: Timestamp) -> Key {
    let mut key = key::start(flow.partition(), Table::Occurrence);
    key.put_slice(&flow.0);
    key.put_u64((at.0 as u64) ^ (1 << 63));
    key.put_u64((nominal.0 as u64) ^ (1 << 63));
    key.freeze()
}

/// Returns the key of a manual occurrence. The digest of its request id distinguishes two occurrences in the same
/// millisecond.
#[must_use]
pub fn manual_occurrence_key(
    flow: FlowId,
    at: Timestamp,
    nominal: Timestamp,
    request: [u8; 8],
) -> Key {
    let mut key = KeyWriter::after(occurrence_key(flow, at, nominal));
    key.put_u8(OccurrenceKind::Manual as u8);
    key.put_slice(&request);
    key.freeze()
}

/// Returns the key of a backfill's occurrence. All backfills share one key for each occurrence of the schedule, so that
/// none of them runs it a second time.
#[must_use]
pub fn backfill_occurrence_key(flow: FlowId, at: Timestamp, nominal: Timestamp) -> Key {
    let mut key = KeyWriter::after(occurrence_key(flow, at, nominal));
    key.put_u8(OccurrenceKind::Backfill as u8);
    key.freeze()
}

/// Returns the key of a [`ScheduleControlRow`].
#[must_use]
pub fn schedule_control_key(flow: FlowId) -> Key {
    let mut key = key::start(flow.partition(), Table::ScheduleControl);
    key.put_slice(&flow.0);
    key.freeze()
}

/// Returns the key of a backfill, which contains its request id.
#[must_use]
pub fn backfill_key(tenant: TenantId, flow: FlowId, request_id: &str) -> Key {
    let mut key = KeyWriter::after(backfills_prefix(tenant, flow));
    key.put_slice(request_id.as_bytes());
    key.freeze()
}

/// Returns the common prefix of the keys of a flow's backfills.
#[must_use]
pub fn backfills_prefix(tenant: TenantId, flow: FlowId) -> Key {
    let mut key = key::start_of_tenant(flow.partition(), Table::Backfill, tenant);
    key.put_slice(&flow.0);
    key.freeze()
}

/// Returns the request id from the key of a backfill.
#[must_use]
pub fn request_of_backfill_key(key: &[u8]) -> Option<String> {
    String::from_utf8(key.get(key::TENANT_PREFIX_LEN + 16..)?.to_vec()).ok()
}

/// Returns the common prefix of the keys of a flow's occurrences.
#[must_use]
pub fn occurrences_prefix(flow: FlowId) -> Key {
    let mut key = key::start(flow.partition(), Table::Occurrence);
    key.put_slice(&flow.0);
    key.freeze()
}

/// Returns the instant and the local time from the key of an occurrence.
#[must_use]
pub fn occurrence_of_key(key: &[u8]) -> Option<(Timestamp, Timestamp)> {
    // The bytes after these two distinguish manual occurrences and backfills.
    let rest = key.get(key::PREFIX_LEN + 16..key::PREFIX_LEN + 32)?;
    let time = |bytes: &[u8]| {
        let ordered = u64::from_be_bytes(bytes.try_into().ok()?);
        Some(Timestamp((ordered ^ (1 << 63)) as i64))
    };
    Some((time(&rest[..8])?, time(&rest[8..])?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidemill_types::PartitionId;

    use super::*;

    proptest! {
        #[test]
        fn occurrence_keys_contain_both_times_and_sort_by_instant(a in any::<(i64, i64)>(), b in any::<(i64, i64)>()) {
            let flow = FlowId::new(1, PartitionId(1), 7);
            let key = |(at, nominal)| occurrence_key(flow, Timestamp(at), Timestamp(nominal));
            prop_assert_eq!(occurrence_of_key(&key(a)), Some((Timestamp(a.0), Timestamp(a.1))));
            prop_assert_eq!(key(a).cmp(&key(b)), a.cmp(&b));
        }

        #[test]
        fn manual_and_backfill_occurrences_have_separate_keys(at in any::<i64>(), nominal in any::<i64>(), digest in any::<[u8; 8]>()) {
            let flow = FlowId::new(1, PartitionId(1), 7);
            let (at, nominal) = (Timestamp(at), Timestamp(nominal));
            let keys = [
                occurrence_key(flow, at, nominal),
                manual_occurrence_key(flow, at, nominal, digest),
                backfill_occurrence_key(flow, at, nominal),
            ];
            for key in &keys {
                prop_assert_eq!(occurrence_of_key(key), Some((at, nominal)));
                prop_assert!(key.starts_with(&occurrences_prefix(flow)));
            }
            prop_assert!(keys.is_sorted_by(|a, b| a < b));
        }

        #[test]
        fn backfill_key_contains_its_request_id(tenant: u32, request_id in ".{1,40}") {
            let (tenant, flow) = (TenantId(tenant), FlowId::new(1, PartitionId(1), 7));
            let key = backfill_key(tenant, flow, &request_id);
            prop_assert_eq!(request_of_backfill_key(&key), Some(request_id));
            prop_assert!(key.starts_with(&backfills_prefix(tenant, flow)));
        }
    }
}
