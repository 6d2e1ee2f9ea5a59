//! Computes when a schedule is due.
//!
//! This module knows which local times a cron expression or an interval names, at which instants they occur, and what
//! happens when clocks change. It reads no clock and keeps no state. The caller keeps the ledger, applies `catchUp` and
//! `overlap`, and counts the firings for `end.after`.
//!
//! # When clocks change
//!
//! When clocks go forward, some local times do not exist. They form a *gap*. When clocks go back, some local times
//! occur twice. They form a *fold*.
//!
//! A cron expression is an *interval* if its seconds, minutes or hours field contains `*` or `/`, as in `*/15 * * * *`,
//! `0 * * * *` and `*/10 2 * * *`. (An omitted seconds field does not count.) All other expressions name *times of
//! day*, such as `30 2 * * *` and `0,30 1-3 * * 1-5`. Debian's Vixie cron makes the same distinction between "wildcard
//! jobs" and "fixed-time jobs".
//!
//! - **Intervals in cron expressions** keep their rate: they fire at each instant whose local time matches. In a fold
//!   they fire at both instants, whatever `dst.overlap` says. For times in a gap they never fire, whatever `dst.gap`
//!   says; these occurrences are `SkippedByGap`. If an interval fires in every hour of every day, the gap does not
//!   interrupt it, so the times in the gap are not even occurrences.
//! - **Times of day** follow `dst`:
//!   - With `gap: shift`, the schedule fires once for all its times in a gap, at the first instant after it. The first
//!     occurrence is `ShiftedByGap`. The others are `MergedByGap` and do not fire. If the schedule is due at the end of
//!     the gap anyway, that occurrence fires, and all those in the gap are merged.
//!   - With `gap: skip`, times in a gap do not fire. They are `SkippedByGap`.
//!   - In a fold, `overlap` selects the `first`, the `last` or `both` instants.
//! - **`every`** in whole days keeps its local time, like a time of day. All other intervals count in UTC, so clock changes
//!   do not affect them.

mod calendar;
mod compile;
mod cursor;
mod every;
mod expression;
mod occurrence;
mod zone;

use chrono::DateTime;
use tidemill_types::{
    limits::SCHEDULE_PREVIEW_MAX,
    schedule::{CatchUpPolicy, OverlapPolicy, ScheduleSpec},
};

pub use compile::{ScheduleError, instant_ms};
use cursor::{Cron, Cursor};
use every::Every;
pub use occurrence::{Occurrence, OccurrenceNote, local_text};

/// A valid schedule, which can compute its occurrences.
///
/// All times are milliseconds since the Unix epoch in UTC. Occurrences are in the years 1970 to 2100, because later
/// rules of the time zones are not known.
#[derive(Debug, Clone)]
pub struct Schedule {
    rule: Rule,
    /// No occurrence is before this instant.
    start_ms: i64,
    /// No occurrence is after this instant.
    end_ms: i64,
    end_after: Option<u64>,
    jitter_ms_max: u64,
    catch_up_window_ms: u64,
    catch_up: CatchUpPolicy,
    overlap: OverlapPolicy,
}

#[derive(Debug, Clone)]
enum Rule {
    Cron(Box<Cron>),
    Every(Every),
}

/// Returns warnings about a cron expression that has a different meaning in other implementations of cron.
pub fn warnings(spec: &ScheduleSpec) -> Vec<ScheduleError> {
    let text = spec.cron.as_deref().unwrap_or_default();
    let expression = expression::Expression::parse(text).ok();
    let messages = expression.map(|expression| expression.warnings(text));
    let warning = |message| ScheduleError {
        pointer: "/cron".to_owned(),
        message,
    };
    messages.into_iter().flatten().map(warning).collect()
}

impl Schedule {
    /// Returns the first occurrence strictly after an instant that fires, or `None` if the schedule has ended.
    pub fn next_after(&self, after_ms: i64) -> Option<Occurrence> {
        self.occurrences_after(after_ms)
            .find(|occurrence| occurrence.fires)
    }

    /// Returns the first `count` occurrences strictly after an instant, at most [`SCHEDULE_PREVIEW_MAX`]. Includes
    /// occurrences that do not fire because of a gap.
    pub fn preview(&self, from_ms: i64, count: usize) -> Vec<Occurrence> {
        self.occurrences_after(from_ms)
            .take(count.min(SCHEDULE_PREVIEW_MAX))
            .collect()
    }

    /// Returns all occurrences strictly after an instant, including those that do not fire. They are ordered by
    /// `at_ms`, then by `nominal`. The ledger has a row for each of them.
    pub fn occurrences_after(&self, after_ms: i64) -> impl Iterator<Item = Occurrence> + '_ {
        let after_ms = after_ms.max(self.start_ms - 1);
        let (cron, every) = match &self.rule {
            Rule::Cron(cron) => (Some(Cursor::after(cron, after_ms)), None),
            Rule::Every(every) => (None, Some(every.after(after_ms))),
        };
        cron.into_iter()
            .flatten()
            .chain(every.into_iter().flatten())
            .take_while(|occurrence| occurrence.at_ms <= self.end_ms)
    }

    /// Returns the last occurrence up to an instant. The cost does not depend on how many there were.
    pub fn last_until(&self, until_ms: i64) -> Option<Occurrence> {
        let mut back_ms = 1_000;
        loop {
            let after_ms = until_ms.saturating_sub(back_ms);
            let found = self.occurrences_after(after_ms);
            let last = found
                .take_while(|occurrence| occurrence.at_ms <= until_ms)
                .last();
            if last.is_some() || after_ms < self.start_ms {
                return last;
            }
            back_ms *= 2;
        }
    }

    /// Returns the number of firings after which the schedule ends. The caller must count them.
    pub fn end_after(&self) -> Option<u64> {
        self.end_after
    }

    /// Returns whether `end.after` allows no further firing after this number of them.
    pub fn ends_after(&self, fired: u64) -> bool {
        self.end_after.is_some_and(|after| fired >= after)
    }

    /// Returns `startAt`, or the beginning of the calendar.
    pub fn start_ms(&self) -> i64 {
        self.start_ms
    }

    /// Returns which missed occurrences still fire after an outage.
    pub fn catch_up(&self) -> CatchUpPolicy {
        self.catch_up
    }

    /// Returns what happens if the previous execution is still running.
    pub fn overlap(&self) -> OverlapPolicy {
        self.overlap
    }

    /// Returns the local time at an instant, in the schedule's time zone. The result is in milliseconds, as if the
    /// local time were UTC.
    pub fn nominal_ms(&self, at_ms: i64) -> i64 {
        let zone = match &self.rule {
            Rule::Cron(cron) => cron.zone,
            Rule::Every(every) => every.zone,
        };
        DateTime::from_timestamp_millis(at_ms).map_or(at_ms, |at| {
            at.with_timezone(&zone)
                .naive_local()
                .and_utc()
                .timestamp_millis()
        })
    }

    /// Returns for how many milliseconds after `at_ms` a missed occurrence may still fire.
    pub fn catch_up_window_ms(&self) -> u64 {
        self.catch_up_window_ms
    }

    /// Returns the maximum of [`jitter_ms`](Self::jitter_ms).
    pub fn jitter_ms_max(&self) -> i64 {
        i64::try_from(self.jitter_ms_max).expect("SCHEDULE_JITTER_MS_MAX fits")
    }

    /// Returns how many milliseconds after its `at_ms` an occurrence fires. The delay is between 0 and the schedule's
    /// `jitter`, evenly distributed, and always the same for the same occurrence and seed. Each flow should have its
    /// own seed, so that flows with the same schedule do not fire together.
    pub fn jitter_ms(&self, flow_seed: u64, occurrence: &Occurrence) -> i64 {
        // In a fold, two instants have the same nominal time. Hashing the instant too gives them different delays.
        let nominal = occurrence.nominal.and_utc().timestamp_millis();
        let hash = [nominal, occurrence.at_ms]
            .into_iter()
            .fold(
                mix(flow_seed),
                |hash, part| mix(hash ^ part.cast_unsigned()),
            );
        // Scales the hash to the range without a division: the high half of the product is evenly distributed.
        let range = u128::from(self.jitter_ms_max) + 1;
        let jitter = (u128::from(hash) * range) >> u64::BITS;
        i64::try_from(jitter).expect("SCHEDULE_JITTER_MS_MAX fits")
    }
}

/// The last step of the random number generator SplitMix64. It must never change, because it decides when occurrences
/// fire.
fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
