//! Runs the schedules of flows. Each due occurrence gets a ledger row.
//! It either starts one execution, or its row has the reason why it started none.
//!
//! To *decide* an occurrence means to choose between the two. One batch contains the ledger
//! row, the execution and the next due time, so no occurrence fires twice, even after a change
//! of leader. Occurrences are always decided in order, even if the schedule has a jitter.
//!
//! This file finds the due occurrences and decides which of them fire. The submodules start the executions, pause and
//! resume schedules, run backfills, record manual starts and delete old ledger rows.

mod backfill;
mod control;
mod firing;
mod manual;
mod missed;
mod trim;

pub(super) use self::firing::missed_request;

use std::sync::Arc;

use tidemill_flow::{
    Plan,
    schedule::{Occurrence, Schedule},
};
use tidemill_rows::{
    Stored,
    table::{
        OccurrenceKind, OccurrenceOutcome, ScheduleControlRow, ScheduleRow, Timer, TimerKind,
        schedule_control_key, schedule_key,
    },
};
use tidemill_types::{FlowId, Timestamp, schedule::CatchUpPolicy};

use self::missed::Missed;
use super::Partition;
use crate::{
    Culprit,
    command::PartitionEffect,
    write_buffer::{Damage, Rows},
};

/// From this delay on, an occurrence counts as late: no leader was able to fire it in time.
/// A healthy leader is late by a few milliseconds only.
const LATE_MS: u64 = 1_000;
/// Maximum duration of a change of leader. An occurrence that becomes due meanwhile is not part of an outage: it fires
/// even with `catchUp: none`. Usually a change takes about two seconds, but much longer on a busy machine.
const TAKEOVER_MS_MAX: u64 = 30_000;
/// Maximum number of occurrences of one schedule that are decided in one turn. Other schedules have theirs between two
/// turns.
const DECIDED_PER_TURN_MAX: usize = 20;
/// Number of rows and journal records of an occurrence that starts an execution, without the execution's first steps.
const ROWS_PER_START: usize = 8;
/// Number of rows and journal records of each first step: its own row, its queue entry and its journal record.
const ROWS_PER_FIRST_STEP: usize = 3;

/// Identifies an occurrence. `at` is its time, and `nominal` is the local time that the schedule names for it.
#[derive(Clone, Copy)]
struct Named {
    at: Timestamp,
    nominal: Timestamp,
    kind: OccurrenceKind,
}

/// The schedule of the armed version of a flow.
#[derive(Clone, Copy)]
struct Armed<'a> {
    flow: FlowId,
    version: u32,
    schedule: &'a Schedule,
}

/// An occurrence with its due time. An occurrence is never due before the previous one.
#[derive(Clone, Copy)]
struct Due {
    occurrence: Occurrence,
    due: Timestamp,
}

impl From<&Occurrence> for Named {
    fn from(occurrence: &Occurrence) -> Self {
        Self {
            at: Timestamp::from_millis(occurrence.at_ms),
            nominal: Timestamp::from_millis(occurrence.nominal.and_utc().timestamp_millis()),
            kind: OccurrenceKind::Regular,
        }
    }
}

impl Partition {
    /// Arms the schedule of a flow. Its first occurrence is the next one after now.
    /// A paused schedule stays paused, because a deployment must not undo the decision of an operator.
    pub(super) fn arm_schedule(
        &mut self,
        flow: FlowId,
        activation: u64,
        schedule: &Schedule,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let control = self.swap_handover(flow, &ScheduleRow::default(), None, rows)?;
        let continues = counts_since(schedule) == control.fired_since;
        let now = self.writes.now();
        let next = schedule.occurrences_after(now.as_millis()).next();
        let mut row = ScheduleRow {
            activation,
            // For this activation, the pause begins now.
            paused_at: control.paused_at.map(|_| now),
            last_execution: control.last_execution,
            fired: if continues { control.fired } else { 0 },
            ..ScheduleRow::default()
        };
        self.set_next(flow, &mut row, schedule, next, now);
        self.writes.put(schedule_key(flow), row.to_bytes());
        Ok(())
    }

    /// Disarms the schedule of a flow at once, however many of its occurrences are due. Those that are not decided yet are
    /// skipped for the given reason.
    pub(super) fn disarm_schedule(
        &mut self,
        flow: FlowId,
        reason: &'static str,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let is_set_aside = self.is_set_aside(Culprit::Flow(flow));
        self.stop_skipping(Culprit::Flow(flow));
        self.schedules_waited.remove(&flow);
        let Some(row) = self.writes.read::<ScheduleRow>(rows, &schedule_key(flow))? else {
            return Ok(());
        };
        if let Some(due) = row.timer_due {
            self.remove_timer(Timer::of_flow(TimerKind::Occurrence, flow, due));
        }
        // If the schedule is set aside, its occurrences are not known. A flow must be able to stop all the same.
        if !is_set_aside {
            self.skip_undecided(flow, &row, reason, rows)?;
            let plan = self.armed_plan(flow, rows)?;
            let since = plan.and_then(|(_, plan)| counts_since(plan.schedule.as_ref()?));
            self.swap_handover(flow, &row, since, rows)?;
        }
        if let Some(queued) = row.queued {
            let named = Named {
                at: queued.at,
                nominal: queued.nominal,
                kind: OccurrenceKind::Regular,
            };
            self.skip(flow, named, reason, rows)?;
        }
        if row.backfilling {
            self.stop_backfills(flow, rows)?;
        }
        self.writes.delete(schedule_key(flow));
        Ok(())
    }

    pub(super) fn schedule_control(
        &self,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<ScheduleControlRow, Damage> {
        let row = self.writes.read(rows, &schedule_control_key(flow))?;
        Ok(row.unwrap_or_default())
    }

    /// Sets what one schedule of a flow leaves to the next one: its last execution, and its count for `end.after`. Returns the
    /// row as it was before.
    fn swap_handover(
        &mut self,
        flow: FlowId,
        row: &ScheduleRow,
        fired_since: Option<Timestamp>,
        rows: &dyn Rows,
    ) -> Result<ScheduleControlRow, Damage> {
        let before = self.schedule_control(flow, rows)?;
        let after = ScheduleControlRow {
            last_execution: row.last_execution,
            fired: fired_since.map_or(0, |_| row.fired),
            fired_since,
            ..before.clone()
        };
        if after != before {
            self.writes
                .put(schedule_control_key(flow), after.to_bytes());
        }
        Ok(before)
    }

    /// Skips all occurrences until now that are not decided yet, because their schedule is disarmed. Some of them may still
    /// be delayed by their jitter.
    fn skip_undecided(
        &mut self,
        flow: FlowId,
        row: &ScheduleRow,
        reason: &'static str,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let now = self.writes.now();
        let Some(next_at) = row.next_at.filter(|next| *next <= now) else {
            return Ok(());
        };
        let Some((_, plan)) = self.armed_plan(flow, rows)? else {
            return Ok(());
        };
        let Some(schedule) = &plan.schedule else {
            return Ok(());
        };
        if let Some(missed) = Missed::at_stop(schedule, row, now, reason) {
            return self.skip_missed(flow, &missed, rows);
        }
        let undecided = schedule
            .occurrences_after(next_at.as_millis() - 1)
            .take_while(|occurrence| occurrence.at_ms <= now.as_millis());
        for occurrence in undecided {
            let named = Named::from(&occurrence);
            if self.has_fired_early(flow, (named.at, named.nominal), rows)? {
                continue;
            }
            let reason = if !occurrence.fires {
                occurrence.note_text()
            } else if due(flow, schedule, &occurrence) > now {
                format!("{reason} before its jitter was over")
            } else {
                reason.to_owned()
            };
            self.skip(flow, named, &reason, rows)?;
        }
        Ok(())
    }

    /// Sets the timer for the next occurrence, unless the schedule has ended. The timer fires at `not_before` or later.
    pub(super) fn set_next(
        &mut self,
        flow: FlowId,
        row: &mut ScheduleRow,
        schedule: &Schedule,
        next: Option<Occurrence>,
        not_before: Timestamp,
    ) {
        let is_over = schedule.ends_after(row.fired);
        let next = next.filter(|_| !is_over);
        row.next_at = next.map(|next| Timestamp::from_millis(next.at_ms));
        row.timer_due = next.map(|next| due(flow, schedule, &next).max(not_before));
        if let Some(due) = row.timer_due {
            self.add_timer(Timer::of_flow(TimerKind::Occurrence, flow, due));
        }
    }

    /// Returns the armed version of a flow and its plan, or `None` if the flow is not armed.
    pub(super) fn armed_plan(
        &mut self,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<Option<(u32, Arc<Plan>)>, Damage> {
        let Some(armed) = self.armed_flow(flow, rows)?.filter(|armed| armed.row.armed) else {
            return Ok(None);
        };
        let version = armed.row.version;
        Ok(Some((version, self.plan(flow, version, rows)?)))
    }

    /// Handles the timer of a schedule: decides the due occurrences in order, up to [`DECIDED_PER_TURN_MAX`].
    pub(super) fn fire_schedule(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<(), Damage> {
        let key = schedule_key(flow);
        let Some(mut row) = self.writes.read::<ScheduleRow>(rows, &key)? else {
            return Ok(());
        };
        // The previous execution may have ended in this same batch. A newer occurrence must not overtake the one that waits for it.
        if row.queued.is_some()
            && let Some(last) = row.last_execution
            && !self.execution_runs(last, rows)?
        {
            self.after_scheduled(last, flow, rows)?;
            row = self.writes.read::<ScheduleRow>(rows, &key)?.unwrap_or(row);
        }
        self.decide_due(flow, row, DECIDED_PER_TURN_MAX, true, rows)
    }

    /// Decides all due occurrences in one batch, before a pause or another schedule begins. If they do not fit into one
    /// batch, decides some or none: the caller must not wait for the others.
    pub(super) fn settle_schedule(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<(), Damage> {
        if self.is_set_aside(Culprit::Flow(flow)) {
            return Ok(());
        }
        let Some(row) = self.writes.read::<ScheduleRow>(rows, &schedule_key(flow))? else {
            return Ok(());
        };
        let now = self.writes.now();
        let Some(timer_due) = row.timer_due.filter(|due| *due <= now) else {
            return Ok(());
        };
        if let Some((_, plan)) = self.armed_plan(flow, rows)?
            && let Some(schedule) = &plan.schedule
        {
            let mut row = row.clone();
            if let Some(missed) = Missed::find(flow, schedule, &row, now) {
                row.next_at = missed.next.map(|next| Timestamp::from_millis(next.at_ms));
            }
            // Each of them may start an execution.
            let rows_each = ROWS_PER_START + plan.roots.len() * ROWS_PER_FIRST_STEP;
            let most = self.items_at_once_max(rows_each);
            if pending(flow, schedule, &row, now, most + 1).len() > most {
                return Ok(());
            }
        }
        self.remove_timer(Timer::of_flow(TimerKind::Occurrence, flow, timer_due));
        self.decide_due(flow, row, usize::MAX, false, rows)
    }

    /// Decides up to `most` due occurrences, or a few more if they have the same time.
    /// It stops earlier if the batch is full; without `in_parts`, only if it is far over its limits. The caller has removed the timer of the schedule.
    fn decide_due(
        &mut self,
        flow: FlowId,
        mut row: ScheduleRow,
        most: usize,
        in_parts: bool,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Some(mut next_at) = row.next_at else {
            return Ok(());
        };
        let Some((version, plan)) = self.armed_plan(flow, rows)? else {
            return Ok(());
        };
        let Some(schedule) = &plan.schedule else {
            return Ok(());
        };
        let now = self.writes.now();
        if let Some(missed) = Missed::find(flow, schedule, &row, now) {
            self.skip_missed(flow, &missed, rows)?;
            let Some(next) = missed.next else {
                self.set_next(flow, &mut row, schedule, None, now);
                self.writes.put(schedule_key(flow), row.to_bytes());
                return Ok(());
            };
            next_at = Timestamp::from_millis(next.at_ms);
            row.next_at = Some(next_at);
        }
        let pending = pending(flow, schedule, &row, now, most);
        let after = |last: Option<&Due>| match last {
            Some(last) => (last.occurrence.at_ms, last.due),
            None => (next_at.as_millis() - 1, row.timer_due.unwrap_or(now)),
        };
        let (after_ms, not_before) = after(pending.last());
        let mut following = schedule.occurrences_after(after_ms).next();
        let mut not_before = not_before;
        let is_all = following.is_none_or(|next| due(flow, schedule, &next).max(not_before) > now);
        let armed = Armed {
            flow,
            version,
            schedule,
        };
        let decided = self.decide(armed, &mut row, &pending, is_all, in_parts, rows)?;
        if decided < pending.len() {
            // The batch is full. The next turn continues with the first remaining occurrence.
            following = pending.get(decided).map(|next| next.occurrence);
            not_before = pending[decided].due;
        }
        self.trim_ledger(flow, &mut row, rows)?;
        self.set_next(flow, &mut row, schedule, following, not_before);
        self.writes.put(schedule_key(flow), row.to_bytes());
        Ok(())
    }

    /// Decides the `pending` occurrences, and returns how many it has decided.
    /// `is_all` means that no later occurrence is due yet. For `in_parts`, see [`decide_due`](Self::decide_due).
    fn decide(
        &mut self,
        armed: Armed<'_>,
        row: &mut ScheduleRow,
        pending: &[Due],
        is_all: bool,
        in_parts: bool,
        rows: &dyn Rows,
    ) -> Result<usize, Damage> {
        let now = self.writes.now();
        let Armed { flow, schedule, .. } = armed;
        let firing = pending.iter().filter(|due| due.occurrence.fires).count();
        let waited = match is_all {
            true => self.schedules_waited.remove(&flow),
            false => self.schedules_waited.get(&flow).cloned(),
        };
        let mut seen = 0;
        for (at, Due { occurrence, due }) in pending.iter().enumerate() {
            // The schedule's row stores only a time.
            // So occurrences with the same time must be decided in the same batch.
            let is_new = at > 0 && pending[at - 1].occurrence.at_ms != occurrence.at_ms;
            let is_full = if in_parts {
                !self.has_room()
            } else {
                self.is_overfull()
            };
            if is_new && is_full {
                return Ok(at);
            }
            let named = Named::from(occurrence);
            if self.has_fired_early(flow, (named.at, named.nominal), rows)? {
                continue;
            }
            if !occurrence.fires {
                self.skip(flow, named, &occurrence.note_text(), rows)?;
                continue;
            }
            seen += 1;
            if schedule.ends_after(row.fired) {
                // The schedule has ended. The remaining times are not occurrences and get no rows.
                return Ok(pending.len());
            }
            // Occurrences that were due before the pause were already decided when it began.
            if row.paused_at.is_some() {
                self.skip(flow, named, PAUSED, rows)?;
                continue;
            }
            let late_ms = now.millis_since(*due);
            self.effects
                .push(PartitionEffect::OccurrenceDecided { late_ms });
            let is_latest = is_all && seen == firing;
            let is_late = late_ms >= LATE_MS;
            let is_after_takeover = is_latest && self.was_due_at_takeover(*due);
            let is_wanted = match schedule.catch_up() {
                _ if !is_late || (is_after_takeover && late_ms <= TAKEOVER_MS_MAX) => true,
                _ if late_ms > schedule.catch_up_window_ms() => false,
                CatchUpPolicy::All => true,
                CatchUpPolicy::One => is_latest,
                CatchUpPolicy::None => is_after_takeover,
            };
            if is_wanted {
                let (outcome, reason) = if is_late {
                    let reason = waited.as_deref().unwrap_or_default();
                    (OccurrenceOutcome::Late, reason)
                } else {
                    (OccurrenceOutcome::Fired, "")
                };
                self.start_occurrence(armed, row, named, (outcome, reason), rows)?;
            } else if late_ms > schedule.catch_up_window_ms() {
                self.skip(flow, named, TOO_OLD, rows)?;
            } else {
                self.skip(flow, named, EXCLUDED, rows)?;
            }
        }
        Ok(pending.len())
    }

    /// Returns true if an occurrence became due while this leader took over from the previous one.
    fn was_due_at_takeover(&self, due: Timestamp) -> bool {
        let since = self.leads_since;
        since.is_some_and(|since| due <= since && since.millis_since(due) <= TAKEOVER_MS_MAX)
    }
}

/// The reasons in the ledger for occurrences that were skipped.
const PAUSED: &str = "the schedule was paused";
const TOO_OLD: &str = "became due during an outage or overload, longer ago than catchUp.window";
const EXCLUDED: &str = "became due during an outage or overload, and catchUp excludes it";

/// Returns up to `most` occurrences that are due and not decided yet, in order. There may be a few more, because
/// occurrences with the same time stay together: the schedule's row stores only a time.
fn pending(
    flow: FlowId,
    schedule: &Schedule,
    row: &ScheduleRow,
    now: Timestamp,
    most: usize,
) -> Vec<Due> {
    let (Some(next_at), Some(mut not_before)) = (row.next_at, row.timer_due) else {
        return Vec::new();
    };
    let mut pending: Vec<Due> = Vec::new();
    for occurrence in schedule.occurrences_after(next_at.as_millis() - 1) {
        let due = due(flow, schedule, &occurrence).max(not_before);
        let is_same = pending
            .last()
            .is_some_and(|last| last.occurrence.at_ms == occurrence.at_ms);
        if !is_same && (due > now || pending.len() >= most) {
            break;
        }
        // An occurrence with a long jitter also delays the later ones.
        not_before = due;
        pending.push(Due { occurrence, due });
    }
    pending
}

/// Returns the time since which the executions of a schedule count for its `end.after`, if it has one.
fn counts_since(schedule: &Schedule) -> Option<Timestamp> {
    let since = Timestamp::from_millis(schedule.start_ms());
    schedule.end_after().map(|_| since)
}

/// Returns the time of an occurrence plus its jitter.
fn due(flow: FlowId, schedule: &Schedule, occurrence: &Occurrence) -> Timestamp {
    let seed = u64::from_be_bytes(flow.0[8..].try_into().expect("an id has 16 bytes"));
    Timestamp::from_millis(
        occurrence
            .at_ms
            .saturating_add(schedule.jitter_ms(seed, occurrence)),
    )
}
