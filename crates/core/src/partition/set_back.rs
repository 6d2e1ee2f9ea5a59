//! Corrects the timers after the partition's time was set back.
//!
//! While clocks were far ahead, the partition set timers for times that are now far in the future. But no timer can be
//! further away than the duration that it measures. So each one that is gets a new time. This runs in slices, and a new
//! leader may begin again: a correct timer stays as it is.

use tidemill_flow::Wait;
use tidemill_rows::{
    Stored,
    key::{self, Table, after_prefix},
    table::{
        ExecutionRow, OccurrenceOutcome, OccurrenceRow, ScheduleRow, SignalKind, StepState,
        TimeSetBackRow, Timer, TimerKind, backfill_occurrence_key, execution_key, occurrence_key,
        occurrences_prefix, schedule_key, signal_of_key, time_set_back_key, timer_key_in,
        timer_of_key,
    },
};
use tidemill_types::{FlowId, Timestamp, limits::SIGNAL_KEPT_MS_MAX};

use super::{
    Partition,
    failure::REBOUND,
    timers::{culprit_of, first_of},
};
use crate::{
    Culprit,
    command::PartitionReply,
    write_buffer::{Damage, Rows},
};

const ROWS_READ_AT_ONCE: usize = 64;
/// The pauses between two slices of a long operation are shorter than this.
const PAUSE_MS_MAX: u64 = 60_000;
/// Maximum number of a schedule's later ledger rows that are corrected. The skipped ones come first: they share a row.
const LATER_ROWS_MAX: usize = 1_000;

impl Partition {
    /// Handles a forward jump of the clock. Workers keep their tasks.
    /// Occurrences that are now due count as late, as after an outage.
    pub(super) fn clock_jumped(&mut self, by_ms: u64) -> PartitionReply {
        self.jumps.note(&mut self.writes, by_ms);
        self.work.pause_leases(by_ms);
        PartitionReply::Nothing
    }

    pub(super) fn set_time_back(&mut self, to: Timestamp) -> PartitionReply {
        self.jumps.set_back(&mut self.writes, to);
        PartitionReply::Nothing
    }

    /// Finds out whether timers must be corrected.
    pub(super) fn recover_correction(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let partition = self.writes.partition();
        let row: Option<TimeSetBackRow> = self.writes.read(rows, &time_set_back_key(partition))?;
        if row.is_some_and(|row| !row.is_corrected) {
            self.correct_from = Some(key::prefix(partition, Table::Schedule).to_vec());
        }
        Ok(())
    }

    /// Corrects the schedules and then the timers, until the batch is full. A schedule that has ended has no timer.
    pub(super) fn correct_timers(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let partition = self.writes.partition();
        while self.has_room()
            && let Some(from) = self.correct_from.take()
        {
            let is_at_schedules = from.starts_with(&key::prefix(partition, Table::Schedule));
            let table = match is_at_schedules {
                true => Table::Schedule,
                false => Table::Timer,
            };
            let end = after_prefix(&key::prefix(partition, table));
            let part = self.writes.scan(rows, &from, &end, ROWS_READ_AT_ONCE)?;
            if part.is_empty() && is_at_schedules {
                let first = first_of(self.writes.now());
                self.correct_from = Some(timer_key_in(partition, &first).to_vec());
            } else if part.is_empty() {
                return self.end_correction(rows);
            }
            for (key, _) in part {
                if self.correct_from.is_some() && !self.has_room() {
                    break;
                }
                if is_at_schedules {
                    let flow = key.last_chunk().copied().map(FlowId);
                    let flow = flow.ok_or_else(|| Damage::Missing("a schedule's flow".into()))?;
                    self.work_on(Culprit::Flow(flow), |partition| {
                        partition.correct_schedule(flow, rows)
                    })?;
                } else {
                    let timer = timer_of_key(&key)
                        .ok_or_else(|| Damage::Missing("a timer's parts".into()))?;
                    self.work_on(culprit_of(timer), |partition| {
                        partition.correct_timer(timer, rows)
                    })?;
                }
                self.correct_from = Some(key::after(&key));
            }
        }
        Ok(())
    }

    fn end_correction(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let key = time_set_back_key(self.writes.partition());
        if let Some(mut row) = self.writes.read::<TimeSetBackRow>(rows, &key)? {
            row.is_corrected = true;
            self.writes.put(key, row.to_bytes());
        }
        Ok(())
    }

    fn correct_timer(&mut self, timer: Timer, rows: &dyn Rows) -> Result<(), Damage> {
        let now = self.writes.now();
        let id = timer.step.execution;
        match timer.kind {
            // The schedules are corrected already.
            TimerKind::Occurrence => Ok(()),
            TimerKind::Retire => {
                let row: Option<ExecutionRow> = self.writes.read(rows, &execution_key(id))?;
                let Some(row) = row.filter(|row| row.retire_at == Some(timer.due)) else {
                    return Ok(());
                };
                let Some(retention_ms) = self.retention_ms(&row, rows)? else {
                    return Ok(());
                };
                let last = now.plus_millis(retention_ms);
                if timer.due > last {
                    // The row in memory may have changes that are not written yet.
                    self.flush();
                    self.remove_timer(timer);
                    self.retire_later(id, row, last);
                }
                Ok(())
            }
            TimerKind::ExecutionTimeout | TimerKind::Wait | TimerKind::Retry => {
                if let Some((_, ms)) = self.measured_by(timer, rows)? {
                    if timer.due > now.plus_millis(ms) {
                        self.move_timer(timer, now.plus_millis(ms), ms);
                    }
                } else if timer.kind == TimerKind::Retry
                    && self.read_step(timer.step, rows)?.is_some()
                {
                    let (_, step) = self.executions.step(timer.step);
                    // The step has failed at a later time.
                    if step.started_at.is_some_and(|started_at| started_at > now) {
                        self.fire(timer, rows)?;
                    }
                }
                Ok(())
            }
            TimerKind::ForgetRequest => {
                let Some((owner, request)) = self.request_of_timer(timer, rows)? else {
                    return Ok(());
                };
                let last = now.plus_millis(match signal_of_key(&request) {
                    Some((SignalKind::Kept, _)) => SIGNAL_KEPT_MS_MAX,
                    Some(_) => 0,
                    None => self.config.start_request_kept_ms,
                });
                if timer.due > last {
                    self.remove_timer(timer);
                    self.add_request_timer(Timer { due: last, ..timer }, owner, &request);
                }
                Ok(())
            }
            TimerKind::Forget => {
                if timer.due > now.plus_millis(self.config.deleted_flow_kept_ms) {
                    self.fire(timer, rows)?;
                }
                Ok(())
            }
            TimerKind::Ending
            | TimerKind::Redrive
            | TimerKind::CancelExecutions
            | TimerKind::Backfill => {
                if timer.due > now.plus_millis(PAUSE_MS_MAX) {
                    self.fire(timer, rows)?;
                }
                Ok(())
            }
        }
    }

    /// Gives a corrected timer its former time again, if the time has returned to the beginning of its wait or timeout. The
    /// set-back may have been the error then, because clocks that are behind look like clocks that were ahead. Returns false if the
    /// timer must fire.
    pub(super) fn undo_correction(
        &mut self,
        timer: Timer,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let created_at = Timestamp::from_millis(timer.step.execution.created_ms());
        if !matches!(
            timer.kind,
            TimerKind::ExecutionTimeout | TimerKind::Wait | TimerKind::Retry
        ) || !self.writes.had_reached(created_at)
        {
            return Ok(false);
        }
        let Some((begun_at, ms)) = self.measured_by(timer, rows)? else {
            return Ok(false);
        };
        let due = begun_at.plus_millis(ms);
        let is_early = (begun_at..due).contains(&self.writes.now());
        if is_early {
            self.move_timer(timer, due, ms);
        }
        Ok(is_early)
    }

    /// Returns the earliest time at which a wait, a rebound or a timeout can have begun, and its duration in milliseconds. Returns
    /// `None` if it has ended, if it waits for a time that somebody has chosen, and for the pause before a retry.
    fn measured_by(
        &mut self,
        timer: Timer,
        rows: &dyn Rows,
    ) -> Result<Option<(Timestamp, u64)>, Damage> {
        let id = timer.step.execution;
        if timer.kind == TimerKind::ExecutionTimeout {
            if !self.read_outline(id, rows)? {
                return Ok(None);
            }
            let timeout_ms = self.executions[id].plan.timeout_ms;
            return Ok(timeout_ms.map(|ms| (Timestamp::from_millis(id.created_ms()), ms)));
        }
        let state = self.read_step(timer.step, rows)?;
        if timer.kind == TimerKind::Retry && state == Some(StepState::RetryWait) {
            let (_, step) = self.executions.step(timer.step);
            let last = step.attempts.last();
            let rebound = last.filter(|last| last.number == step.attempt && last.code == REBOUND);
            return Ok(rebound.map(|last| match last.moved_rebound_ms {
                0 => (last.ended_at, timer.due.millis_since(last.ended_at)),
                ms => (last.ended_at, ms),
            }));
        }
        if timer.kind == TimerKind::Retry || state != Some(StepState::Running) {
            return Ok(None);
        }
        let (execution, step) = self.executions.step(timer.step);
        let node = execution.node(step.node);
        let within = node.wait_for.as_ref().map(|wait_for| wait_for.within_ms);
        let timeout = step.calls.as_ref().and(node.timeout_ms).or(within);
        Ok(match node.wait.or(timeout.map(Wait::DurationMs)) {
            Some(Wait::DurationMs(ms)) => Some((step.started_at.unwrap_or(step.created_at), ms)),
            _ => None,
        })
    }

    /// Changes the end of a timer for which [`measured_by`](Self::measured_by) has found the duration `ms`.
    fn move_timer(&mut self, timer: Timer, due: Timestamp, ms: u64) {
        let id = timer.step.execution;
        if timer.kind == TimerKind::ExecutionTimeout {
            self.executions[id].row.deadline = Some(due);
            self.touch(id);
        } else {
            self.change_step(timer.step, |step| {
                step.due_at = Some(due);
                if let (TimerKind::Retry, Some(last)) = (timer.kind, step.attempts.last_mut()) {
                    last.moved_rebound_ms = ms;
                }
            });
        }
        self.remove_timer(timer);
        self.add_timer(Timer { due, ..timer });
    }

    /// Lets a schedule continue with its next occurrence after the corrected time. Occurrences that have fired too early do
    /// not fire again.
    fn correct_schedule(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<(), Damage> {
        let Some(mut row) = self.writes.read::<ScheduleRow>(rows, &schedule_key(flow))? else {
            return Ok(());
        };
        let Some((_, plan)) = self.armed_plan(flow, rows)? else {
            return Ok(());
        };
        let Some(schedule) = &plan.schedule else {
            return Ok(());
        };
        let now = self.writes.now();
        let next = schedule.occurrences_after(now.as_millis()).next();
        let next_at = next.map(|next| Timestamp::from_millis(next.at_ms));
        // `None` comes after all times.
        if row.next_at.unwrap_or(Timestamp::MAX) <= next_at.unwrap_or(Timestamp::MAX) {
            return Ok(());
        }
        let to = after_prefix(&occurrences_prefix(flow));
        let after = occurrence_key(flow, Timestamp(now.0 + 1), Timestamp(i64::MIN));
        for (key, value) in self.writes.scan(rows, &after, &to, LATER_ROWS_MAX)? {
            let later = OccurrenceRow::from_bytes(value)?;
            if later.outcome != OccurrenceOutcome::Skipped {
                continue;
            }
            self.writes.delete(key);
            // A part of these occurrences may be in the past.
            if let Some(last) = schedule.last_until(now.as_millis())
                && later.first_at.is_some_and(|first| first <= now)
            {
                let at = Timestamp::from_millis(last.at_ms);
                let nominal = Timestamp::from_millis(last.nominal.and_utc().timestamp_millis());
                self.writes
                    .put(occurrence_key(flow, at, nominal), later.to_bytes());
            }
        }
        if let Some(due) = row.timer_due {
            self.remove_timer(Timer::of_flow(TimerKind::Occurrence, flow, due));
        }
        row.paused_at = row.paused_at.map(|at| at.min(now));
        (row.trim_at, row.trimmed_to) = (now, Timestamp::default());
        self.set_next(flow, &mut row, schedule, next, now);
        self.writes.put(schedule_key(flow), row.to_bytes());
        Ok(())
    }

    /// Returns whether an occurrence has already fired before the partition's time was set back, or may have, because the ledger
    /// has forgotten it.
    pub(super) fn has_fired_early(
        &self,
        flow: FlowId,
        (at, nominal): (Timestamp, Timestamp),
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        if !self.writes.had_reached(at) {
            return Ok(false);
        }
        let forgotten_to = self.schedule_control(flow, rows)?.forgotten_to;
        if forgotten_to.is_some_and(|to| at < to) {
            return Ok(true);
        }
        for key in [
            occurrence_key(flow, at, nominal),
            backfill_occurrence_key(flow, at, nominal),
        ] {
            let known: Option<OccurrenceRow> = self.writes.read(rows, &key)?;
            // A flow that was stopped during the set-back still has the rows of skipped occurrences.
            if known.is_some_and(|row| row.outcome != OccurrenceOutcome::Skipped) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
