//! Detects a wrong wall clock on this node by comparing it with the clocks of the other nodes.

use std::{
    sync::{Arc, PoisonError},
    time::Duration,
};

use tidemill_replica::{OthersClock, Replica};
use tidemill_types::{NodeId, Timestamp};

use super::{
    ProcessClock,
    confirm::{followed, is_behind_only_a_jump, may_be_behind},
};
use crate::metrics::Metrics;

/// Time between two comparisons. Several of them fit into the time that a jump must last before the node follows it.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time between two comparisons after the start. It is short, because this node may soon become a leader and its clock
/// may have been wrong before the start.
const INTERVAL_AT_START: Duration = Duration::from_millis(100);
/// A clock is far from the others from this difference on: a day. Tokens and certificates live that long at least.
const FAR_US: i64 = 24 * 60 * 60 * 1_000_000;
/// Number of comparisons at the short interval.
const COMPARISONS_AT_START: u32 = 100;

/// Compares the clocks again and again, until this future is dropped.
pub async fn compare(replica: Arc<Replica>, clock: Arc<ProcessClock>, metrics: Arc<Metrics>) {
    let mut comparisons = 0;
    loop {
        let difference_us = compare_once(&replica, &clock).await;
        #[allow(clippy::cast_precision_loss)] // the metric may be rounded
        metrics.clock_difference.set(difference_us as f64 / 1e6);
        // Reading the time detects jumps of the clock. This must also happen while no other code reads it.
        let ahead_us = super::now().0.saturating_sub(clock.now().0);
        #[allow(clippy::cast_precision_loss)] // the metric may be rounded
        metrics.clock_ahead.set(ahead_us as f64 / 1e6);
        comparisons += 1;
        let is_start = comparisons < COMPARISONS_AT_START;
        tokio::time::sleep(if is_start {
            INTERVAL_AT_START
        } else {
            INTERVAL
        })
        .await;
    }
}

/// Compares this node's clock once with those of the nodes that respond in time. Returns by how many microseconds it is
/// ahead of the median of all clocks (negative: behind).
pub async fn compare_once(replica: &Replica, clock: &ProcessClock) -> i64 {
    let others = replica.clocks_of_others().await;
    let ahead_ms = clock.compare(&others);
    let differences = others.iter().map(|other| {
        let wall_now = other.wall.0.saturating_add(micros(other.at.elapsed()));
        (other.node, super::now().0.saturating_sub(wall_now))
    });
    let differences: Vec<(NodeId, i64)> = differences.collect();
    let difference_us = ahead_of_median(differences.iter().map(|(_, us)| *us).collect());
    replica.set_far_clocks(far(&differences, difference_us));
    let (wall, time) = (super::now(), clock.now());
    replica.set_time(time);
    let members = replica.members();
    let of_voters = |read: fn(&OthersClock) -> Timestamp| -> Vec<Option<Timestamp>> {
        let times = others.iter().map(|other| (other.node, read(other)));
        let times = times.chain([(replica.node(), wall)]);
        let voters = members.iter().filter(|member| member.voter);
        let voters = voters.map(|voter| times.clone().find(|(node, _)| *node == voter.id));
        voters.map(|voter| voter.map(|(_, at)| at)).collect()
    };
    let (walls, followed_times) = (of_voters(|other| other.wall), of_voters(followed));
    replica.set_clock_may_be_behind(may_be_behind(time, &walls));
    let is_excused = is_behind_only_a_jump(wall, &walls, &followed_times);
    let ahead_ms = if is_excused {
        ahead_ms.max(0)
    } else {
        ahead_ms
    };
    let mut confirmation = clock
        .confirmation
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    if !confirmation.is_done {
        confirmation.note(time, &followed_times, clock.elapsed());
        replica.set_awaits_clocks(!confirmation.is_done);
    }
    note_wrong(replica, ahead_ms, confirmation.is_contradicted);
    difference_us
}

/// Returns the other nodes whose clocks are far from the median, and by how much they are ahead. Such a node may reject all
/// certificates, and then cannot report this itself. `differences` says by how much this node is ahead of each of them,
/// and `own` by how much it is ahead of the median.
fn far(differences: &[(NodeId, i64)], own: i64) -> Vec<(NodeId, i64)> {
    // Nobody knows which of two clocks is wrong.
    if differences.len() < 2 {
        return Vec::new();
    }
    let others = differences.iter();
    let others = others.map(|(node, us)| (*node, own.saturating_sub(*us)));
    others
        .filter(|(_, us)| us.saturating_abs() >= FAR_US)
        .collect()
}

fn micros(time: Duration) -> i64 {
    i64::try_from(time.as_micros()).unwrap_or(i64::MAX)
}

/// Returns by how much this node's clock is ahead of the median of all clocks. `differences` has the same for each other
/// node alone. If there are two medians, takes the one that is further away: either half may be wrong.
fn ahead_of_median(mut differences: Vec<i64>) -> i64 {
    // The difference to this node's own clock.
    differences.push(0);
    differences.sort_unstable();
    let count = differences.len();
    let (low, high) = (differences[(count - 1) / 2], differences[count / 2]);
    if low.saturating_abs() > high.saturating_abs() {
        low
    } else {
        high
    }
}

/// Records whether this node's clock is wrong, and logs each change.
fn note_wrong(replica: &Replica, ahead_ms: i64, is_contradicted: bool) {
    let is_wrong = ahead_ms != 0 || is_contradicted;
    if is_wrong == replica.is_clock_wrong() {
        return;
    }
    replica.set_clock_wrong(is_wrong);
    if is_contradicted {
        tracing::warn!(
            "this node has started with a time that is ahead of others: it leads nothing until most nodes confirm its time"
        );
    } else if is_wrong {
        tracing::warn!(
            ahead_ms,
            "this node's wall clock is wrong: most nodes have another time; this node uses their time and transfers its leaderships"
        );
    } else {
        tracing::info!("this node's wall clock is correct again: most nodes confirm it");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_whose_clock_is_far_from_the_others_is_named() {
        let [a, b] = [NodeId(2), NodeId(3)];
        assert_eq!(
            far(&[(a, 5), (b, -500 * FAR_US)], 5),
            [(b, 500 * FAR_US + 5)]
        );
        assert_eq!(far(&[(a, 5), (b, FAR_US / 2)], 5), []);
        assert_eq!(far(&[(b, -500 * FAR_US)], 0), [], "one of two");
        // This node is the one with the wrong clock.
        assert_eq!(far(&[(a, FAR_US), (b, FAR_US)], FAR_US), []);
    }

    #[test]
    fn difference_is_that_to_the_median_clock() {
        let cases: [(&[i64], i64); 6] = [
            (&[], 0),
            (&[5], 5),
            (&[-5], -5),
            (&[5, 6], 5),
            // Only one other clock is wrong.
            (&[1, 900], 1),
            (&[0, -5, -5], -5),
        ];
        for (others, expected) in cases {
            assert_eq!(ahead_of_median(others.to_vec()), expected, "{others:?}");
        }
    }
}
