//! Skips many missed occurrences at once. They share one ledger row and one journal record.
//!
//! After a week's outage, a schedule that runs every second has missed 600,000 occurrences. The work and the disk space
//! for them must not depend on that number. A few missed occurrences still get a row each. The occurrences of a pause
//! always share one.

use tidemill_flow::schedule::{Occurrence, Schedule};
use tidemill_rows::table::{OccurrenceOutcome, ScheduleRow};
use tidemill_types::{FlowId, Timestamp, schedule::CatchUpPolicy};

use super::{EXCLUDED, LATE_MS, Named, PAUSED, TOO_OLD, due, firing::Decision};
use crate::{
    partition::{Partition, SYSTEM},
    write_buffer::{Damage, Rows},
};

/// Maximum number of occurrences that get a ledger row each after an outage, or when their flow stops. More of them share
/// one.
const SKIPPED_SINGLY_MAX: usize = 100;

/// Due occurrences that are certain to be skipped.
pub(super) struct Missed {
    first_at: Timestamp,
    last: Occurrence,
    /// The first occurrence after them.
    pub next: Option<Occurrence>,
    reason: &'static str,
}

impl Missed {
    /// Finds the next undecided occurrences that the schedule can only skip. Returns `None` if there are few of them.
    pub fn find(
        flow: FlowId,
        schedule: &Schedule,
        row: &ScheduleRow,
        now: Timestamp,
    ) -> Option<Self> {
        let first_at = row.next_at?;
        if row.paused_at.is_some() {
            return Self::in_pause(flow, schedule, row, now);
        }
        let is_long = |until_ms: i64| {
            schedule
                .occurrences_after(first_at.as_millis() - 1)
                .take_while(|occurrence| occurrence.at_ms <= until_ms)
                .nth(SKIPPED_SINGLY_MAX)
                .is_some()
        };
        // Usually one occurrence is due. Then the search below would cost more than its decision.
        if !is_long(now.as_millis()) {
            return None;
        }
        let (until_ms, reason) = skipped_until(schedule, now)?;
        if !is_long(until_ms) {
            return None;
        }
        let last = schedule.last_until(until_ms)?;
        Some(Self {
            first_at,
            last,
            next: schedule.occurrences_after(last.at_ms).next(),
            reason,
        })
    }

    /// Finds the undecided occurrences until now of a schedule that is disarmed. Returns `None` if there are few of them.
    pub fn at_stop(
        schedule: &Schedule,
        row: &ScheduleRow,
        now: Timestamp,
        reason: &'static str,
    ) -> Option<Self> {
        let first_at = row.next_at?;
        let (reason, singly_max) = match row.paused_at {
            Some(_) => (PAUSED, 1),
            None => (reason, SKIPPED_SINGLY_MAX),
        };
        schedule
            .occurrences_after(first_at.as_millis() - 1)
            .take_while(|occurrence| occurrence.at_ms <= now.as_millis())
            .nth(singly_max)?;
        Some(Self {
            first_at,
            last: schedule.last_until(now.as_millis())?,
            next: None,
            reason,
        })
    }

    /// Finds the occurrences that became due while the schedule was paused. Returns `None` if there are fewer than two.
    fn in_pause(
        flow: FlowId,
        schedule: &Schedule,
        row: &ScheduleRow,
        now: Timestamp,
    ) -> Option<Self> {
        let (first_at, mut due_at) = (row.next_at?, row.timer_due.filter(|due| *due <= now)?);
        // These are due whatever their jitter. Of the later ones, each has its own due time.
        let certain_ms = now.as_millis().saturating_sub(schedule.jitter_ms_max());
        let certain = schedule.last_until(certain_ms);
        let mut last = certain.filter(|last| last.at_ms >= first_at.as_millis());
        let after_ms = last.map_or(first_at.as_millis() - 1, |last| last.at_ms);
        for occurrence in schedule.occurrences_after(after_ms) {
            due_at = due(flow, schedule, &occurrence).max(due_at);
            if due_at > now {
                break;
            }
            last = Some(occurrence);
        }
        let last = last.filter(|last| last.at_ms > first_at.as_millis())?;
        Some(Self {
            first_at,
            last,
            next: schedule.occurrences_after(last.at_ms).next(),
            reason: PAUSED,
        })
    }
}

/// Returns an instant and a reason: the schedule skips all undecided occurrences up to the instant, for this reason.
fn skipped_until(schedule: &Schedule, now: Timestamp) -> Option<(i64, &'static str)> {
    // An occurrence may have been due later than its time, but not later than this.
    let due_ms = now.as_millis().checked_sub(schedule.jitter_ms_max())?;
    let before = |ms: u64| due_ms.saturating_sub(i64::try_from(ms).unwrap_or(i64::MAX));
    let too_old_ms = before(LATE_MS.max(schedule.catch_up_window_ms().saturating_add(1)));
    if schedule.catch_up() == CatchUpPolicy::All {
        return Some((too_old_ms, TOO_OLD));
    }
    // The latest occurrence may still fire.
    let latest = schedule.last_until(due_ms)?;
    let excluded_ms = before(LATE_MS).min(latest.at_ms - 1);
    Some(if too_old_ms >= excluded_ms {
        (too_old_ms, TOO_OLD)
    } else {
        (excluded_ms, EXCLUDED)
    })
}

impl Partition {
    /// Writes the ledger row and the journal record of missed occurrences. The key of the row names the last of them.
    pub(super) fn skip_missed(
        &mut self,
        flow: FlowId,
        missed: &Missed,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Missed {
            first_at,
            last,
            reason,
            ..
        } = missed;
        let named = Named::from(last);
        if self.has_fired_early(flow, (named.at, named.nominal), rows)? {
            // The ledger must keep the row of an execution.
            return Ok(());
        }
        let decision = Decision {
            outcome: OccurrenceOutcome::Skipped,
            reason: &format!("this and all others since {first_at}: {reason}"),
            first_at: Some(*first_at),
            execution: None,
            actor: SYSTEM,
            request_id: "",
        };
        self.write_occurrence(flow, named, decision, rows)
    }
}
