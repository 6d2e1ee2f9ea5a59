//! The time of a node. It follows the wall clock, except for short jumps. If most other nodes contradict the wall
//! clock, it follows them instead.

use std::time::Duration;

use tidemill_types::{
    Timestamp,
    limits::{
        CLOCK_FAR_JUMP_LASTING_MS, CLOCK_FAR_JUMP_MS, CLOCK_HEARD_MS_MAX, CLOCK_JUMP_LASTING_MS,
        CLOCK_JUMP_MS_MAX,
    },
};

/// Computes the time of a node. Each process has one of these clocks.
///
/// All times are stored as offsets: the microseconds by which a wall clock is ahead of this process's steady clock.
#[derive(Debug)]
pub struct NodeClock {
    /// The offset of the node's time.
    offset: i64,
    /// A jump of the wall clock that the node does not follow yet.
    jump: Option<Jump>,
    others: Option<Others>,
    /// Whether at least two other nodes have reported their time since the start.
    has_met_two: bool,
}

#[derive(Clone, Copy, Debug)]
struct Jump {
    since: Duration,
    /// When the wall clock was last read.
    seen: Duration,
    /// Of the wall clock's offsets since the jump, the one closest to the node's offset.
    nearest: i64,
}

/// The offsets that most nodes accept as correct.
#[derive(Clone, Copy, Debug)]
struct Others {
    least: i64,
    greatest: i64,
    compared_at: Duration,
}

/// A jump of the wall clock, for the server log. Negative milliseconds mean a jump back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockNotice {
    /// The wall clock has jumped. The node does not follow it yet.
    Jumped {
        /// Length of the jump.
        by_ms: i64,
    },
    /// The wall clock has kept its new time, so the node follows it now.
    Followed {
        /// The change of the node's time.
        by_ms: i64,
    },
    /// The wall clock was corrected before the node followed its jump.
    CameBack,
}

const JUMP_US: i64 = CLOCK_JUMP_MS_MAX as i64 * 1_000;
const FAR_JUMP_US: i64 = CLOCK_FAR_JUMP_MS as i64 * 1_000;

fn micros(steady: Duration) -> i64 {
    i64::try_from(steady.as_micros()).unwrap_or(i64::MAX)
}

fn offset(wall: Timestamp, steady: Duration) -> i64 {
    wall.0.saturating_sub(micros(steady))
}

impl NodeClock {
    /// Starts with the wall clock's time, because the node knows no other time yet.
    #[must_use]
    pub fn new(wall: Timestamp, steady: Duration) -> Self {
        Self {
            offset: offset(wall, steady),
            jump: None,
            others: None,
            has_met_two: false,
        }
    }

    /// Returns the node's time for these readings of its clocks, and a message for the server log if there is one. Must
    /// be called every few seconds: a jump only counts as lasting while each reading confirms it.
    pub fn read(&mut self, wall: Timestamp, steady: Duration) -> (Timestamp, Option<ClockNotice>) {
        let wall = offset(wall, steady);
        let target = wall.saturating_sub(self.error(wall, steady));
        let notice = self.follow(target, steady);
        (
            Timestamp(micros(steady).saturating_add(self.offset)),
            notice,
        )
    }

    fn follow(&mut self, target: i64, steady: Duration) -> Option<ClockNotice> {
        let by = target.saturating_sub(self.offset);
        if by.saturating_abs() <= JUMP_US {
            self.offset = target;
            return self.jump.take().map(|_| ClockNotice::CameBack);
        }
        let lasting = Duration::from_millis(CLOCK_JUMP_LASTING_MS);
        let is_same = |jump: &Jump| {
            (jump.nearest > self.offset) == (by > 0) && steady.saturating_sub(jump.seen) < lasting
        };
        let Some(jump) = self.jump.filter(is_same) else {
            self.jump = Some(Jump {
                since: steady,
                seen: steady,
                nearest: target,
            });
            return Some(ClockNotice::Jumped { by_ms: by / 1_000 });
        };
        let nearest = if by > 0 {
            jump.nearest.min(target)
        } else {
            jump.nearest.max(target)
        };
        // Following a clock that is far ahead does much harm: all schedules and retries of that time are due at once. The
        // way back is harmless.
        let lasting = if nearest.saturating_sub(self.offset) > FAR_JUMP_US {
            Duration::from_millis(CLOCK_FAR_JUMP_LASTING_MS)
        } else {
            lasting
        };
        if steady.saturating_sub(jump.since) < lasting {
            self.jump = Some(Jump {
                since: jump.since,
                seen: steady,
                nearest,
            });
            return None;
        }
        let by_ms = nearest.saturating_sub(self.offset) / 1_000;
        (self.offset, self.jump) = (nearest, None);
        Some(ClockNotice::Followed { by_ms })
    }

    /// Compares the wall clock with those of other nodes. `others` contains the time of each node, with the reading of
    /// this process's steady clock at the same moment.
    ///
    /// The first comparison with two nodes corrects the node's time at once. Until then the node had to trust its own wall
    /// clock.
    ///
    /// With a single other node, either of the two wall clocks may be wrong. But a wall clock that jumps can still be
    /// recognised: the other node contradicts it, and so does the node's own time, which follows the steady clock. The same vote
    /// ends a tie between more nodes.
    pub fn compare(
        &mut self,
        wall: Timestamp,
        steady: Duration,
        others: impl IntoIterator<Item = (Timestamp, Duration)>,
    ) {
        let others = others.into_iter().map(|(wall, at)| offset(wall, at));
        let mut others: Vec<i64> = others.collect();
        let has_two = others.len() > 1;
        if others.len() % 2 == 1 {
            others.push(self.offset);
        }
        let Some((least, greatest)) = majority(others) else {
            return;
        };
        let is_first = has_two && !self.has_met_two;
        self.has_met_two |= has_two;
        self.others = Some(Others {
            least,
            greatest,
            compared_at: steady,
        });
        if is_first {
            let wall = offset(wall, steady);
            self.offset = wall.saturating_sub(self.error(wall, steady));
            self.jump = None;
        }
    }

    /// Returns how many milliseconds the wall clock is ahead of the times that most clocks accept as correct. Returns 0
    /// if the error is small, or if no other node has reported its time lately.
    #[must_use]
    pub fn error_ms(&self, wall: Timestamp, steady: Duration) -> i64 {
        self.error(offset(wall, steady), steady) / 1_000
    }

    /// Returns by how many milliseconds the clocks of two nodes differ, if there is no third one that tells which of them
    /// is wrong. Returns 0 if the difference is small.
    #[must_use]
    pub fn undecided_ms(&self) -> u64 {
        let apart = |others: &Others| others.greatest.saturating_sub(others.least);
        let apart = self
            .others
            .as_ref()
            .filter(|_| !self.has_met_two)
            .map(apart);
        let apart = apart.filter(|apart| *apart > JUMP_US).unwrap_or_default();
        apart.unsigned_abs() / 1_000
    }

    fn error(&self, wall: i64, steady: Duration) -> i64 {
        let age_max = Duration::from_millis(CLOCK_HEARD_MS_MAX);
        let is_fresh = |others: &Others| steady.saturating_sub(others.compared_at) <= age_max;
        let Some(others) = self.others.filter(is_fresh) else {
            return 0;
        };
        let error = wall.saturating_sub(wall.clamp(others.least, others.greatest));
        if error.saturating_abs() <= JUMP_US {
            0
        } else {
            error
        }
    }
}

/// Returns the smallest and the largest offset that most clocks accept as correct. More than half of all clocks
/// contradict an offset outside this range, because their own offsets are all larger, or all smaller.
///
/// Returns `None` with fewer than two other clocks, because either of two may be the wrong one.
fn majority(mut others: Vec<i64>) -> Option<(i64, i64)> {
    others.sort_unstable();
    let more_than_half = others.len().div_ceil(2) + 1;
    let least = others.len().checked_sub(more_than_half)?;
    Some((others[least], others[more_than_half - 1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600;
    const DAY: i64 = 24 * HOUR;

    /// A node with scripted clocks, in seconds. Its steady clock counts the true seconds since the start.
    struct Node {
        clock: NodeClock,
        notices: Vec<ClockNotice>,
    }

    fn at(seconds: i64) -> Duration {
        Duration::from_secs(seconds.unsigned_abs())
    }

    fn wall(seconds: i64) -> Timestamp {
        Timestamp::from_millis(seconds * 1_000)
    }

    impl Node {
        fn new(error: i64) -> Self {
            Self {
                clock: NodeClock::new(wall(error), at(0)),
                notices: Vec::new(),
            }
        }

        /// Returns the error of the node's time when its wall clock is wrong by `error`.
        fn read(&mut self, seconds: i64, error: i64) -> i64 {
            let (time, notice) = self.clock.read(wall(seconds + error), at(seconds));
            self.notices.extend(notice);
            time.as_millis() / 1_000 - seconds
        }

        /// Compares the node with others whose wall clocks are wrong by the seconds in `others`.
        fn compare_with(&mut self, seconds: i64, error: i64, others: &[i64]) {
            let times = others
                .iter()
                .map(|error| (wall(seconds + error), at(seconds)));
            self.clock
                .compare(wall(seconds + error), at(seconds), times);
        }
    }

    fn jumped(seconds: i64) -> ClockNotice {
        ClockNotice::Jumped {
            by_ms: seconds * 1_000,
        }
    }

    fn followed(seconds: i64) -> ClockNotice {
        ClockNotice::Followed {
            by_ms: seconds * 1_000,
        }
    }

    #[test]
    fn brief_jumps_change_nothing() {
        for far in [HOUR, -HOUR, 8 * DAY, -600, 11] {
            let mut node = Node::new(0);
            assert_eq!(node.read(60, 0), 0);
            for second in 61..64 {
                assert_eq!(node.read(second, far), 0);
            }
            assert_eq!(node.read(64, 0), 0);
            assert_eq!(node.read(1_000, 0), 0);
            assert_eq!(node.notices, [jumped(far), ClockNotice::CameBack]);
        }
    }

    #[test]
    fn small_steps_are_followed_at_once() {
        let mut node = Node::new(0);
        for (second, error) in [(1, 10), (2, 0), (3, -10), (4, -4)] {
            assert_eq!(node.read(second, error), error);
        }
        assert_eq!(node.notices, []);
    }

    #[test]
    fn node_follows_the_part_of_a_jump_that_lasts() {
        for direction in [1, -1] {
            let mut node = Node::new(0);
            let (near, far) = (direction * 20, direction * 60);
            assert_eq!(node.read(0, far), 0);
            assert_eq!(node.read(5, near), 0);
            assert_eq!(node.read(9, far), 0);
            assert_eq!(node.read(10, far), near);
            assert_eq!(
                node.read(11, far),
                near,
                "the rest of the jump is not followed yet"
            );
            assert_eq!(node.read(20, far), near);
            assert_eq!(node.read(21, far), far);
            let (first, rest) = (near, far - near);
            let both = [far, rest].map(jumped);
            assert_eq!(
                node.notices,
                [both[0], followed(first), both[1], followed(rest)]
            );
        }
    }

    #[test]
    fn far_jump_ahead_is_followed_only_after_a_while() {
        let minutes = |ms: u64| i64::try_from(ms / 1_000).expect("small");
        let (far, lasting) = (
            minutes(CLOCK_FAR_JUMP_MS) * 100,
            minutes(CLOCK_FAR_JUMP_LASTING_MS),
        );
        let mut node = Node::new(0);
        for second in (0..lasting).step_by(5) {
            assert_eq!(node.read(second, far), 0, "after {second} s");
        }
        // The clock is corrected in time. Nothing has happened.
        assert_eq!(node.read(lasting, 0), 0);
        assert_eq!(node.notices, [jumped(far), ClockNotice::CameBack]);
        for second in (lasting..=2 * lasting).step_by(5) {
            let followed = if second < 2 * lasting { 0 } else { far };
            assert_eq!(node.read(second, far), followed);
        }
        // The way back is not delayed.
        assert_eq!(node.read(2 * lasting + 1, 0), far);
        assert_eq!(node.read(2 * lasting + 10, 0), far);
        assert_eq!(node.read(2 * lasting + 11, 0), 0);
    }

    #[test]
    fn jump_in_the_other_direction_starts_a_new_wait() {
        let mut node = Node::new(0);
        assert_eq!(node.read(0, HOUR), 0);
        assert_eq!(node.read(8, -HOUR), 0);
        assert_eq!(node.read(17, -HOUR), 0);
        assert_eq!(node.read(18, -HOUR), -HOUR);
    }

    #[test]
    fn two_brief_jumps_do_not_count_as_a_lasting_one() {
        let mut node = Node::new(0);
        assert_eq!(node.read(0, HOUR), 0);
        // The wall clock was correct in between, but the node did not read it.
        assert_eq!(node.read(60, HOUR), 0);
        assert_eq!(node.read(61, 0), 0);
        assert_eq!(
            node.notices,
            [jumped(HOUR), jumped(HOUR), ClockNotice::CameBack]
        );
    }

    #[test]
    fn paused_process_sees_no_jump() {
        let mut node = Node::new(0);
        assert_eq!(node.read(1, 0), 0);
        assert_eq!(node.read(1 + DAY, 0), 0);
        assert_eq!(node.notices, []);
    }

    #[test]
    fn clock_is_corrected_when_most_nodes_contradict_it() {
        let mut node = Node::new(0);
        node.compare_with(0, 0, &[1, -1]);
        for second in 1..60 {
            node.compare_with(second, HOUR, &[1, -1]);
            assert!(node.read(second, HOUR).abs() <= 1, "second {second}");
            let error_ms = node.clock.error_ms(wall(second + HOUR), at(second));
            assert_eq!(error_ms, (HOUR - 1) * 1_000);
        }
        assert_eq!(node.notices, []);
        // The other nodes report no more times. The last comparison soon becomes too old. But a far jump has no effect for
        // a while.
        assert!(node.read(69, HOUR).abs() <= 1);
        assert_eq!(node.clock.error_ms(wall(70 + HOUR), at(70)), 0);
        for second in (70..70 + 10 * 60).step_by(9) {
            assert!(node.read(second, HOUR).abs() <= 1, "second {second}");
        }
        assert_eq!(node.read(70 + 10 * 60, HOUR), HOUR);
    }

    #[test]
    fn clock_wrong_at_start_is_corrected_by_the_first_comparison() {
        let mut node = Node::new(8 * DAY);
        assert_eq!(node.read(0, 8 * DAY), 8 * DAY);
        node.compare_with(1, 8 * DAY, &[0, 0]);
        assert_eq!(node.read(1, 8 * DAY), 0);
        assert_eq!(node.read(2, 0), 0);
        assert_eq!(node.notices, []);
    }

    #[test]
    fn one_of_two_nodes_recognises_a_jump_of_its_own_clock() {
        let mut node = Node::new(0);
        for second in 1..60 {
            node.compare_with(second, HOUR, &[1]);
            assert!(node.read(second, HOUR).abs() <= 1, "second {second}");
            let error_ms = node.clock.error_ms(wall(second + HOUR), at(second));
            assert_eq!(error_ms, (HOUR - 1) * 1_000);
        }
        // The other node's clock jumps. This node's own clock is right.
        let mut node = Node::new(0);
        for second in 1..60 {
            node.compare_with(second, 0, &[HOUR]);
            assert_eq!(node.read(second, 0), 0);
            assert_eq!(node.clock.error_ms(wall(second), at(second)), 0);
        }
    }

    #[test]
    fn two_of_four_clocks_that_jump_are_not_followed() {
        let mut node = Node::new(0);
        node.compare_with(1, 0, &[0, 0, 0]);
        for second in 2..HOUR {
            node.compare_with(second, DAY, &[0, 0, DAY]);
            assert_eq!(node.read(second, DAY), 0);
        }
    }

    #[test]
    fn one_of_two_nodes_follows_a_correction_of_its_clock() {
        // The clock was wrong at the start. The other node confirms the correction.
        let mut node = Node::new(HOUR);
        node.compare_with(1, HOUR, &[0]);
        assert_eq!(node.read(1, HOUR), HOUR, "which clock is wrong?");
        assert_eq!(node.clock.undecided_ms(), HOUR.unsigned_abs() * 1_000);
        for second in 2..=12 {
            node.compare_with(second, 0, &[0]);
            assert_eq!(node.clock.error_ms(wall(second), at(second)), 0);
            node.read(second, 0);
        }
        node.compare_with(12, 0, &[0]);
        assert_eq!((node.read(12, 0), node.clock.undecided_ms()), (0, 0));
        // A third node appears. Now the majority corrects this node at once, whatever its own clock says.
        let mut node = Node::new(HOUR);
        node.compare_with(1, HOUR, &[0]);
        node.compare_with(2, HOUR, &[0, 0]);
        assert_eq!(node.read(2, HOUR), 0);
    }

    #[test]
    fn a_majority_is_more_than_half_of_all_nodes() {
        type Range = Option<(i64, i64)>;
        let cases: [(&[i64], Range); 7] = [
            (&[], None),
            (&[5], None),
            (&[7, 5], Some((5, 7))),
            (&[9, 5, 7], Some((5, 9))),
            (&[1, 9, 5, 7], Some((5, 7))),
            (&[1, 2, 3, 4, 5], Some((2, 4))),
            (&[1, 2, 3, 4, 5, 6], Some((3, 4))),
        ];
        for (others, expected) in cases {
            assert_eq!(majority(others.to_vec()), expected, "{others:?}");
        }
    }

    #[test]
    fn extreme_times_do_not_overflow() {
        let mut node = NodeClock::new(Timestamp(i64::MIN), at(1));
        for time in [Timestamp::MAX, Timestamp(i64::MIN), Timestamp(0)] {
            for second in [10, 20, 30] {
                node.read(time, at(second));
                node.compare(time, at(second), [(Timestamp::MAX, at(0)), (time, at(9))]);
            }
        }
    }
}
