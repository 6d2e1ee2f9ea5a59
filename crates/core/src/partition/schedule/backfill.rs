//! Runs past occurrences of a schedule on request.
//!
//! Each occurrence has at most one ledger row for backfills, in addition to its regular row. So an occurrence runs only
//! once, even if several backfills include it. A backfill runs in slices. Each slice is one batch and stores the
//! progress, so a new leader continues where the previous one stopped. Regular occurrences fire meanwhile as usual. A
//! backfill also runs while the schedule is paused, because someone has requested it.

use sha2::{Digest, Sha256};
use tidemill_flow::schedule::{Occurrence, Schedule};
use tidemill_rows::{
    Hash, Stored,
    journal::{NewRecord, kind},
    table::{
        BackfillRow, BackfillState, OccurrenceKind, OccurrenceOutcome, OccurrenceRow, ScheduleRow,
        Timer, TimerKind, backfill_key, backfill_occurrence_key, backfills_prefix, occurrence_key,
        request_of_backfill_key, schedule_key,
    },
};
use tidemill_types::{
    ExecutionId, FlowId, TenantId, Timestamp,
    limits::{BACKFILL_OCCURRENCES_MAX, BACKFILLS_KEPT_MAX, BACKFILLS_RUNNING_MAX, PAGE_SIZE_MAX},
    schedule::OverlapPolicy,
};

use super::{Armed, Named, firing::Firing};
use crate::{
    DecideError, Rejection,
    command::{Backfill, PartitionReply},
    partition::{Partition, SYSTEM},
    write_buffer::{Damage, Rows},
};

/// Maximum number of occurrences in one slice. Other work runs between two slices.
const DECIDED_PER_SLICE_MAX: usize = 100;
/// Pause between two slices.
const SLICE_PAUSE_MS: u64 = 50;
/// Minimum pause of a backfill that waits for the schedule to decide an occurrence.
const UNDECIDED_PAUSE_MS: u64 = 1_000;

impl Partition {
    pub(in crate::partition) fn backfill(
        &mut self,
        command: Backfill,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let (tenant, flow) = (command.scope.tenant, command.flow);
        // Check this before the earlier requests: the caller may not see the flow.
        if self.flow_seen_by(&command.scope, flow, rows)?.is_none() {
            return Err(Rejection::FlowNotActive(flow).into());
        }
        let fingerprint = fingerprint(&command);
        let key = backfill_key(tenant, flow, &command.request_id);
        if !command.dry_run
            && let Some(backfill) = self.writes.read::<BackfillRow>(rows, &key)?
        {
            if backfill.fingerprint != fingerprint {
                return Err(Rejection::RequestIdReused(command.request_id).into());
            }
            return Ok(PartitionReply::Backfill {
                backfill,
                created: false,
                occurrences: Vec::new(),
            });
        }
        let version = self.require_schedule(flow, rows)?;
        let now = self.writes.now();
        if command.from >= command.to {
            return Err(Rejection::invalid("to", "must be after from").into());
        }
        if command.to > now {
            return Err(Rejection::invalid(
                "to",
                format!("must not be after now ({now}): future occurrences fire by themselves"),
            )
            .into());
        }
        let kept_from = self.ledger_kept_from(flow, rows)?;
        if command.only_missed && command.from < kept_from {
            return Err(Rejection::invalid(
                "from",
                format!(
                    "must not be before {kept_from} for a backfill of missed occurrences: \
                     the ledger no longer knows which of the earlier ones have run"
                ),
            )
            .into());
        }
        self.require_not_forgotten(&command, rows)?;
        let plan = self.plan(flow, version, rows)?;
        let Some(schedule) = &plan.schedule else {
            return Err(no_schedule().into());
        };
        let mut occurrences: Vec<Occurrence> = schedule
            .occurrences_after(command.from.as_millis() - 1)
            .take_while(|occurrence| occurrence.at_ms < command.to.as_millis())
            .filter(|occurrence| occurrence.fires)
            .take(BACKFILL_OCCURRENCES_MAX + 1)
            .collect();
        if occurrences.len() > BACKFILL_OCCURRENCES_MAX {
            return Err(Rejection::invalid(
                "to",
                format!(
                    "the range has more than {BACKFILL_OCCURRENCES_MAX} occurrences, \
                     the limit of one backfill; request a shorter range"
                ),
            )
            .into());
        }
        let mut backfill = BackfillRow {
            from: command.from,
            to: command.to,
            only_missed: command.only_missed,
            total: occurrences.len() as u64,
            requested_at: now,
            fingerprint,
            actor: command.scope.actor.to_string(),
            ..BackfillRow::default()
        };
        let Some(mut row) = self.writes.read::<ScheduleRow>(rows, &schedule_key(flow))? else {
            return Err(Damage::Missing(format!("the schedule of {flow}")).into());
        };
        if command.only_missed && has_no_execution_left(schedule, &row) {
            let reason =
                "finds nothing, because the schedule has started all executions of its `end.after`";
            return Err(Rejection::invalid("only_missed", reason).into());
        }
        if command.dry_run {
            occurrences.truncate(PAGE_SIZE_MAX as usize);
            backfill.decided = occurrences.len() as u64;
            let armed = Armed {
                flow,
                version,
                schedule,
            };
            let mut wanted = Vec::new();
            for occurrence in occurrences {
                let named = Named::from(&occurrence);
                if self.verdict(armed, &row, named, command.only_missed, rows)? == Verdict::Run {
                    wanted.push(occurrence);
                    row.fired += 1;
                }
            }
            return Ok(PartitionReply::Backfill {
                backfill,
                created: false,
                occurrences: wanted,
            });
        }
        self.make_room(tenant, flow, rows)?;
        self.writes.put(key, backfill.to_bytes());
        self.record_backfill(
            tenant,
            flow,
            kind::BACKFILL_STARTED,
            &command.scope.actor,
            &command.request_id,
            &backfill,
        );
        row.backfilling = true;
        row.trimmed_to = row.trimmed_to.min(command.from);
        self.writes.put(schedule_key(flow), row.to_bytes());
        self.wake_backfill(flow);
        Ok(PartitionReply::Backfill {
            backfill,
            created: true,
            occurrences: Vec::new(),
        })
    }

    /// Returns the armed version of a flow with a schedule. Rejects a flow that is not armed or has no schedule.
    pub(super) fn require_schedule(
        &mut self,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<u32, DecideError> {
        let known = self.armed_flow(flow, rows)?;
        let Some(armed) = known.filter(|flow| flow.row.armed) else {
            return Err(Rejection::FlowNotActive(flow).into());
        };
        let has_schedule = self.writes.get(rows, &schedule_key(flow))?.is_some();
        if has_schedule {
            Ok(armed.row.version)
        } else {
            Err(no_schedule().into())
        }
    }

    /// Deletes the oldest backfills that have ended. Rejects the request if too many backfills are running.
    fn make_room(
        &mut self,
        tenant: TenantId,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let mut all = self.backfills(tenant, flow, rows)?;
        let is_running = |(_, row): &&(String, BackfillRow)| row.state == BackfillState::Running;
        if all.iter().filter(is_running).count() >= BACKFILLS_RUNNING_MAX {
            return Err(Rejection::LimitReached {
                what: "the number of the flow's running backfills",
                limit: BACKFILLS_RUNNING_MAX as u64,
            }
            .into());
        }
        let excess = (all.len() + 1).saturating_sub(BACKFILLS_KEPT_MAX);
        all.retain(|(_, row)| row.state != BackfillState::Running);
        for (request_id, _) in all.into_iter().take(excess) {
            self.writes.delete(backfill_key(tenant, flow, &request_id));
        }
        Ok(())
    }

    /// Returns the backfills of a flow, oldest first.
    pub(super) fn backfills(
        &self,
        tenant: TenantId,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<Vec<(String, BackfillRow)>, Damage> {
        let mut all = Vec::new();
        let prefix = backfills_prefix(tenant, flow);
        for (key, value) in self.writes.scan_prefix(rows, &prefix)? {
            let request_id = request_of_backfill_key(&key).ok_or_else(|| {
                Damage::Missing(format!("the request id of a backfill of {flow}"))
            })?;
            all.push((request_id, BackfillRow::from_bytes(value)?));
        }
        all.sort_by_key(|(_, row)| row.requested_at);
        Ok(all)
    }

    /// Sets the timer for the next slice to now, so that it runs immediately after the current command.
    pub(super) fn wake_backfill(&mut self, flow: FlowId) {
        let now = self.writes.now();
        self.add_repeated_timer(Timer::of_flow(TimerKind::Backfill, flow, now));
    }

    /// Handles the timer of a flow's backfills: runs a slice of the oldest one that has not ended.
    pub(in crate::partition) fn continue_backfill(
        &mut self,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Some(mut row) = self.writes.read::<ScheduleRow>(rows, &schedule_key(flow))? else {
            return Ok(());
        };
        let Some((version, plan)) = self.armed_plan(flow, rows)? else {
            return Ok(());
        };
        let Some(schedule) = &plan.schedule else {
            return Ok(());
        };
        let tenant = self.tenant_of(flow, rows)?;
        let mut running = self.backfills(tenant, flow, rows)?;
        running.retain(|(_, row)| row.state == BackfillState::Running);
        let more = running.len() > 1;
        let Some((request_id, mut backfill)) = running.into_iter().next() else {
            row.backfilling = false;
            self.writes.put(schedule_key(flow), row.to_bytes());
            return Ok(());
        };
        let armed = Armed {
            flow,
            version,
            schedule,
        };
        match self.slice(armed, &mut row, &mut backfill, rows)? {
            Slice::Again(due) => {
                self.add_repeated_timer(Timer::of_flow(TimerKind::Backfill, flow, due));
            }
            // The backfill continues when the previous execution ends, see `after_scheduled`.
            Slice::Waits => {}
            Slice::Over => {
                backfill.state = BackfillState::Done;
                let kind = kind::BACKFILL_DONE;
                self.record_backfill(tenant, flow, kind, SYSTEM, &request_id, &backfill);
                if more {
                    self.wake_backfill(flow);
                } else {
                    row.backfilling = false;
                    self.writes.put(schedule_key(flow), row.to_bytes());
                }
            }
        }
        let key = backfill_key(tenant, flow, &request_id);
        self.writes.put(key, backfill.to_bytes());
        Ok(())
    }

    /// Rejects a range that an earlier backfill has run, if the ledger no longer has the rows that would prevent a second run.
    fn require_not_forgotten(
        &mut self,
        command: &Backfill,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let Some(forgotten_to) = self.schedule_control(command.flow, rows)?.forgotten_to else {
            return Ok(());
        };
        for (_, earlier) in self.backfills(command.scope.tenant, command.flow, rows)? {
            let Some(last) = earlier
                .last_at
                .filter(|_| earlier.started > 0 && !earlier.only_missed)
            else {
                continue;
            };
            let (from, to) = (earlier.from, last.plus_millis(1).min(forgotten_to));
            if from.max(command.from) < to.min(command.to) {
                let reason = format!(
                    "a backfill has run from {from} to {to}, which is older than the ledger; leave this range out"
                );
                return Err(Rejection::invalid("from", reason).into());
            }
        }
        Ok(())
    }

    fn slice(
        &mut self,
        armed: Armed<'_>,
        row: &mut ScheduleRow,
        backfill: &mut BackfillRow,
        rows: &dyn Rows,
    ) -> Result<Slice, Damage> {
        let Armed {
            flow,
            version,
            schedule,
        } = armed;
        let now = self.writes.now();
        let todo = remaining(schedule, backfill, DECIDED_PER_SLICE_MAX + 1);
        for (index, occurrence) in todo.iter().enumerate() {
            if index >= DECIDED_PER_SLICE_MAX || (index > 0 && !self.has_room()) {
                return Ok(Slice::Again(now.plus_millis(SLICE_PAUSE_MS)));
            }
            if self.must_wait(schedule, backfill, rows)? {
                return Ok(Slice::Waits);
            }
            let named = Named {
                kind: OccurrenceKind::Backfill,
                ..Named::from(occurrence)
            };
            let verdict = self.verdict(armed, row, named, backfill.only_missed, rows)?;
            if let Verdict::WaitUntil(due) = verdict {
                return Ok(Slice::Again(due.max(now.plus_millis(UNDECIDED_PAUSE_MS))));
            }
            if verdict == Verdict::Run {
                let next = schedule
                    .next_after(occurrence.at_ms)
                    .map(|next| Timestamp::from_millis(next.at_ms));
                let firing = Firing {
                    named,
                    next,
                    outcome: OccurrenceOutcome::Fired,
                    reason: "",
                    actor: &backfill.actor,
                    is_missed: backfill.only_missed,
                };
                if let Some(execution) = self.fire_occurrence(flow, version, firing, rows)? {
                    backfill.started += 1;
                    backfill.last_execution = Some(execution);
                    if backfill.only_missed && schedule.end_after().is_some() {
                        row.fired += 1;
                        self.writes.put(schedule_key(flow), row.to_bytes());
                    }
                    // Built-in steps may end the execution immediately. Then the next occurrence need not wait.
                    self.run_builtins(rows)?;
                }
            }
            backfill.decided += 1;
            backfill.last_at = Some(named.at);
            backfill.last_nominal = named.nominal;
        }
        // Otherwise, the next backfill would begin beside the last execution of this one.
        if self.must_wait(schedule, backfill, rows)? {
            return Ok(Slice::Waits);
        }
        Ok(Slice::Over)
    }

    /// Returns whether the last execution of a backfill still runs, and allows no other beside it.
    fn must_wait(
        &mut self,
        schedule: &Schedule,
        backfill: &BackfillRow,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        match backfill.last_execution {
            Some(last) if schedule.overlap() != OverlapPolicy::Allow => {
                self.execution_runs(last, rows)
            }
            _ => Ok(false),
        }
    }

    pub(super) fn execution_runs(
        &mut self,
        id: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        // An execution whose retention has ended does not exist any more.
        Ok(self.read_outline(id, rows)? && !self.executions[id].row.state.is_ended())
    }

    /// Decides what a backfill does with an occurrence, for real runs and for dry runs.
    fn verdict(
        &self,
        Armed { flow, schedule, .. }: Armed<'_>,
        row: &ScheduleRow,
        Named { at, nominal, .. }: Named,
        only_missed: bool,
        rows: &dyn Rows,
    ) -> Result<Verdict, Damage> {
        let own = backfill_occurrence_key(flow, at, nominal);
        // An earlier version may have had another time zone, and so another local time for this instant.
        let [from, to] =
            [at.0, at.0 + 1].map(|at| occurrence_key(flow, Timestamp(at), Timestamp(i64::MIN)));
        for (key, value) in self.writes.scan(rows, &from, &to, usize::MAX)? {
            let known = OccurrenceRow::from_bytes(value)?;
            let counts = match known.kind {
                OccurrenceKind::Backfill => true,
                OccurrenceKind::Regular => only_missed,
                OccurrenceKind::Manual => false,
            };
            if key == own || (counts && known.outcome != OccurrenceOutcome::Skipped) {
                return Ok(Verdict::HasRun);
            }
        }
        if !only_missed {
            return Ok(Verdict::Run);
        }
        if has_no_execution_left(schedule, row) {
            return Ok(Verdict::AfterEnd);
        }
        let due = may_fire_until(schedule, row, at, self.writes.now());
        Ok(due.map_or(Verdict::Run, Verdict::WaitUntil))
    }

    /// Stops the running backfills of a flow, because the flow is being stopped.
    pub(super) fn stop_backfills(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<(), Damage> {
        let tenant = self.tenant_of(flow, rows)?;
        for (request_id, mut backfill) in self.backfills(tenant, flow, rows)? {
            if backfill.state == BackfillState::Running {
                backfill.state = BackfillState::Stopped;
                let kind = kind::BACKFILL_STOPPED;
                self.record_backfill(tenant, flow, kind, SYSTEM, &request_id, &backfill);
                let key = backfill_key(tenant, flow, &request_id);
                self.writes.put(key, backfill.to_bytes());
            }
        }
        Ok(())
    }

    fn record_backfill(
        &mut self,
        tenant: TenantId,
        flow: FlowId,
        kind: &str,
        actor: &str,
        request_id: &str,
        backfill: &BackfillRow,
    ) {
        self.writes.record(&NewRecord {
            kind,
            actor,
            tenant,
            request_id,
            flow: Some(flow),
            detail: &format!("from {} to {}", backfill.from, backfill.to),
            number: match kind {
                kind::BACKFILL_STARTED => backfill.total,
                _ => backfill.started,
            },
            ..NewRecord::default()
        });
    }
}

/// The decision of a backfill about one occurrence.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Run,
    /// A backfill has run it. With `only_missed`, the schedule counts too.
    HasRun,
    /// It is not missed, because the schedule has started all executions of its `end.after`.
    AfterEnd,
    /// The schedule may still fire it until this time.
    WaitUntil(Timestamp),
}

/// The state of a backfill after a slice.
enum Slice {
    /// The backfill has more occurrences to run, from this time on.
    Again(Timestamp),
    /// The next occurrence waits for the end of an execution.
    Waits,
    /// All occurrences of the range are decided.
    Over,
}

/// Returns whether `end.after` allows no further execution. One that waits for its turn counts already.
fn has_no_execution_left(schedule: &Schedule, row: &ScheduleRow) -> bool {
    schedule.ends_after(row.fired + u64::from(row.queued.is_some()))
}

/// Returns the end of an occurrence's jitter, if the schedule may still fire it. Then it is not missed, although it has no
/// ledger row yet. The result is in the past if the schedule is behind.
fn may_fire_until(
    schedule: &Schedule,
    row: &ScheduleRow,
    at: Timestamp,
    now: Timestamp,
) -> Option<Timestamp> {
    let is_undecided = row.next_at.is_some_and(|next| next <= at);
    let due = at.plus_millis(schedule.jitter_ms_max().unsigned_abs());
    // A paused schedule writes its rows when it resumes. It skips all that have become due by then.
    let is_skipped = row.paused_at.is_some() && due <= now;
    (is_undecided && !is_skipped).then_some(due)
}

/// Returns the next occurrences of a backfill, at most `most`.
fn remaining(schedule: &Schedule, backfill: &BackfillRow, most: usize) -> Vec<Occurrence> {
    let from = backfill.last_at.unwrap_or(backfill.from);
    let done = backfill.last_at.map(|at| (at, backfill.last_nominal));
    schedule
        .occurrences_after(from.as_millis() - 1)
        .take_while(|occurrence| occurrence.at_ms < backfill.to.as_millis())
        .filter(|occurrence| {
            let named = Named::from(occurrence);
            occurrence.fires && done.is_none_or(|done| (named.at, named.nominal) > done)
        })
        .take(most)
        .collect()
}

fn no_schedule() -> Rejection {
    Rejection::invalid("flow", "has no schedule")
}

fn fingerprint(command: &Backfill) -> Hash {
    let digest = Sha256::new()
        .chain_update(command.from.0.to_be_bytes())
        .chain_update(command.to.0.to_be_bytes())
        .chain_update([u8::from(command.only_missed)]);
    Hash(digest.finalize().into())
}
