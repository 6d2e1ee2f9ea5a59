//! After a start, a node's time is only that of its own wall clock. If that is far ahead, its leaders would end all waits and
//! timeouts at once. So they wait until most members confirm the time. The majority of a partition is not enough: it may be two of nine.

use std::time::Duration;

use tidemill_replica::OthersClock;
use tidemill_types::{
    Timestamp,
    limits::{CLOCK_FAR_JUMP_LASTING_MS, CLOCK_FAR_JUMP_MS},
};

#[derive(Default)]
pub(super) struct Confirmation {
    /// The time is confirmed, or the node has given up waiting.
    pub is_done: bool,
    /// Most members have answered, but too few confirm the time. Then the node never gives up: one with an earlier clock can lead.
    pub is_contradicted: bool,
}

impl Confirmation {
    /// Compares the node's time with the [`followed`] clocks of all voters. `None` is one that does not answer.
    pub fn note(&mut self, time: Timestamp, voters: &[Option<Timestamp>], since_start: Duration) {
        let heard = voters.iter().flatten();
        let confirming = heard
            .clone()
            .filter(|wall| time <= wall.plus_millis(CLOCK_FAR_JUMP_MS));
        let (heard, confirming, half) = (heard.count(), confirming.count(), voters.len() / 2);
        let has_majority = heard > half;
        // A node that is alone has no work to do. It would begin with the next node, before it has compared their clocks.
        let gives_up = confirming == heard
            && heard > 1
            && !self.is_contradicted
            && since_start >= Duration::from_millis(CLOCK_FAR_JUMP_LASTING_MS);
        self.is_done = confirming > half || gives_up;
        self.is_contradicted = !self.is_done && (self.is_contradicted || has_majority);
    }
}

/// Returns the wall clock of another node, without a far jump ahead that the node does not follow. If a node confirmed such a
/// jump, one restart would end the time in which the clocks can be corrected.
pub(super) fn followed(other: &OthersClock) -> Timestamp {
    let is_far_behind = |time: &Timestamp| time.plus_millis(CLOCK_FAR_JUMP_MS) < other.wall;
    other.time.filter(is_far_behind).unwrap_or(other.wall)
}

/// Returns whether `wall` is far behind the voters only because of a jump that they do not follow yet. Then it may be the right one.
pub(super) fn is_behind_only_a_jump(
    wall: Timestamp,
    walls: &[Option<Timestamp>],
    followed_times: &[Option<Timestamp>],
) -> bool {
    may_be_behind(wall, walls) && !may_be_behind(wall, followed_times)
}

/// Returns whether a voter has a much later clock, and too few confirm `time` to outvote it. `None` is one that does not answer.
pub(super) fn may_be_behind(time: Timestamp, voters: &[Option<Timestamp>]) -> bool {
    let heard = voters.iter().flatten();
    let last = time.plus_millis(CLOCK_FAR_JUMP_MS);
    let confirming = heard.clone().filter(|wall| **wall <= last).count();
    confirming < heard.count() && confirming <= voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_that_has_not_moved_is_wrong_only_after_most_follow_their_jump() {
        let wall = Timestamp(0);
        let [own, later] = [wall, wall.plus_millis(7_200_000)].map(Some);
        let walls = [own, later, later];
        assert!(is_behind_only_a_jump(wall, &walls, &[own, own, own]));
        assert!(is_behind_only_a_jump(wall, &walls, &[own, own, later]));
        assert!(!is_behind_only_a_jump(wall, &walls, &walls));
        assert!(!is_behind_only_a_jump(wall, &[own; 3], &[own; 3]));
    }

    #[test]
    fn node_may_be_behind_until_most_outvote_a_later_clock() {
        let time = Timestamp(0);
        let [own, later] = [time, time.plus_millis(7_200_000)].map(Some);
        assert!(may_be_behind(time, &[own, later, None]));
        assert!(!may_be_behind(time, &[own, later, own]));
        assert!(!may_be_behind(time, &[own, own, None, None, None]));
        assert!(!may_be_behind(time, &[own]));
    }

    #[test]
    fn node_waits_for_most_clocks_and_gives_up_only_if_all_that_answer_agree() {
        let (right, ahead) = (Timestamp(0), Timestamp(0).plus_millis(3_600_000));
        let waits_seconds = |time, heard: &[Timestamp]| {
            let voters: Vec<_> = (0..5).map(|at| heard.get(at).copied()).collect();
            let mut confirmation = Confirmation::default();
            (0..1_000).find(|second| {
                confirmation.note(time, &voters, Duration::from_secs(*second));
                confirmation.is_done
            })
        };
        assert_eq!(waits_seconds(right, &[ahead, ahead, right]), Some(0));
        assert_eq!(waits_seconds(ahead, &[ahead, ahead, right]), None);
        assert_eq!(waits_seconds(ahead, &[ahead, ahead]), Some(600));
        assert_eq!(waits_seconds(ahead, &[ahead]), None);
        assert_eq!(waits_seconds(ahead, &[ahead, right]), None);
    }
}
