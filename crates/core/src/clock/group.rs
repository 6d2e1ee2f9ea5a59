//! The time at which a partition's leader decides.
//!
//! This time never goes back, so the times in the journal ascend. It never stops either, because then nothing would
//! become due. While it is ahead of the node's time, it runs at nine tenths of the normal speed until the node's time
//! has caught up. If it is very far ahead, that would take too long: then the leader sets it back.

use std::time::Duration;

use tidemill_types::{
    Timestamp,
    limits::{CLOCK_JUMP_MS_MAX, OUTAGE_MS_MAX, TIME_AHEAD_LASTING_MS, TIME_AHEAD_MS_MAX},
};

/// Computes the time of a partition during one epoch.
#[derive(Debug)]
pub struct GroupClock {
    /// The partition's time when it last equalled the node's time, or when the epoch began.
    time: Timestamp,
    /// The steady clock at that moment.
    steady: Duration,
    /// The steady clock at the last call of [`follow`](Self::follow), or when the epoch began.
    followed_at: Duration,
    /// A longer step to the node's time counts as a jump.
    step_ms_max: u64,
    /// Since when the partition's time is too far ahead of the node's time.
    ahead_since: Option<Duration>,
}

impl GroupClock {
    /// Continues from the time of the partition's last batch.
    #[must_use]
    pub fn new(last: Timestamp, steady: Duration) -> Self {
        // The first step may be long: the partition may have had no leader, and an idle leader records its time rarely.
        let is_new = last == Timestamp::default();
        Self {
            time: last,
            steady,
            followed_at: steady,
            step_ms_max: if is_new { u64::MAX } else { OUTAGE_MS_MAX },
            ahead_since: None,
        }
    }

    /// Returns the partition's time.
    #[must_use]
    pub fn now(&self, steady: Duration) -> Timestamp {
        let passed = steady.saturating_sub(self.steady).as_micros() * 9 / 10;
        let passed = i64::try_from(passed).unwrap_or(i64::MAX);
        Timestamp(self.time.0.saturating_add(passed))
    }

    /// Returns whether the partition's time must be set back to the node's time. It must have been far ahead for a while,
    /// because the clocks may be wrong now.
    pub fn is_too_far_ahead(&mut self, node: Timestamp, steady: Duration) -> bool {
        if self.now(steady).millis_since(node) <= TIME_AHEAD_MS_MAX {
            self.ahead_since = None;
            return false;
        }
        let since = *self.ahead_since.get_or_insert(steady);
        steady.saturating_sub(since) >= Duration::from_millis(TIME_AHEAD_LASTING_MS)
    }

    /// Moves the partition's time forward to the node's time. If that is a jump, returns its length in milliseconds.
    pub fn follow(&mut self, node: Timestamp, steady: Duration) -> Option<u64> {
        let step_ms_max = std::mem::replace(&mut self.step_ms_max, CLOCK_JUMP_MS_MAX);
        let before = std::mem::replace(&mut self.followed_at, steady);
        if node < self.now(steady) {
            return None;
        }
        // The step counts from the last turn. If the time has run slowly, it now also makes up for that at once, and leases
        // that were renewed by the slow time must not expire.
        let passed = steady.saturating_sub(before).as_millis();
        let passed_ms = u64::try_from(passed).unwrap_or(u64::MAX);
        let by_ms = node
            .millis_since(self.now(before))
            .saturating_sub(passed_ms);
        (self.time, self.steady) = (node, steady);
        (by_ms > step_ms_max).then_some(by_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 60 * 60 * 1_000;
    const START_MS: i64 = 1_000 * HOUR_MS;

    fn at(ms: i64) -> Duration {
        Duration::from_millis(ms.unsigned_abs())
    }

    fn time(ms: i64) -> Timestamp {
        Timestamp::from_millis(START_MS + ms)
    }

    #[test]
    fn clock_follows_the_node_and_reports_jumps() {
        let mut clock = GroupClock::new(time(0), at(0));
        let mut follow = |node, steady| clock.follow(time(node), at(steady));
        assert_eq!(follow(2 * HOUR_MS, 0), None, "an outage");
        assert_eq!(
            follow(2 * HOUR_MS + 60_000, 60_000),
            None,
            "the leader was paused for a minute"
        );
        assert_eq!(
            follow(2 * HOUR_MS + 70_500, 60_600),
            None,
            "too small for a jump"
        );
        assert_eq!(follow(3 * HOUR_MS, 60_600), Some(3_529_500));
        assert_eq!(clock.now(at(60_600)), time(3 * HOUR_MS));
    }

    #[test]
    fn step_that_makes_up_for_slow_time_is_a_jump() {
        let mut clock = GroupClock::new(time(0), at(0));
        assert_eq!(clock.follow(time(0), at(0)), None);
        // The node's time is half an hour behind for 10 minutes, so the partition's time loses a minute.
        for ms in (1_000..=600_000).step_by(1_000) {
            assert_eq!(clock.follow(time(ms - HOUR_MS / 2), at(ms)), None);
        }
        assert_eq!(clock.now(at(600_000)), time(540_000));
        assert_eq!(clock.follow(time(601_000), at(601_000)), Some(60_000));
        assert_eq!(clock.follow(time(602_000), at(602_000)), None);
    }

    #[test]
    fn day_without_batches_counts_as_a_jump_unless_partition_is_new() {
        let day = OUTAGE_MS_MAX as i64;
        let first = |last, node| GroupClock::new(last, at(0)).follow(node, at(0));
        assert_eq!(first(time(0), time(day)), None);
        assert_eq!(first(time(0), time(day + 1)), Some(OUTAGE_MS_MAX + 1));
        assert_eq!(first(Timestamp::default(), time(0)), None);
    }

    #[test]
    fn clock_far_ahead_is_set_back_after_a_while() {
        let lasting = TIME_AHEAD_LASTING_MS as i64;
        let far = 2 * TIME_AHEAD_MS_MAX as i64;
        let mut clock = GroupClock::new(time(far), at(0));
        let mut is_too_far = |node, steady| clock.is_too_far_ahead(time(node), at(steady));
        assert!(!is_too_far(0, 0));
        assert!(!is_too_far(lasting - 1, lasting - 1));
        assert!(is_too_far(lasting, lasting));
        // The clocks are near the partition's time for a moment, so the wait begins again.
        assert!(!is_too_far(far, lasting + 1));
        assert!(!is_too_far(lasting, lasting + 2));
        assert!(!is_too_far(lasting, 2 * lasting + 1));
        assert!(is_too_far(lasting, 2 * lasting + 2));
    }

    #[test]
    fn clock_runs_slower_until_the_node_catches_up() {
        // The partition's time is 10 minutes ahead of the node's. Either the node's clock was set back, or the last
        // leader's clock was ahead.
        let mut clock = GroupClock::new(time(600_000), at(0));
        let mut before = clock.now(at(0));
        // A busy leader reads the clock every microsecond. Rounding must not stop the partition's time.
        for micros in 1..=100_000 {
            let steady = Duration::from_micros(micros);
            assert_eq!(
                clock.follow(Timestamp(time(0).0 + micros as i64), steady),
                None
            );
            assert!(clock.now(steady) >= before);
            before = clock.now(steady);
        }
        assert_eq!(before, time(600_090));
        for second in 1..=7_000 {
            assert_eq!(clock.follow(time(second * 1_000), at(second * 1_000)), None);
            let now = clock.now(at(second * 1_000));
            assert_eq!(now, time((600_000 + second * 900).max(second * 1_000)));
        }
    }
}
