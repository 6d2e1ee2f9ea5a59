//! Notices that the process has stood still, for example in a paused container or a suspended machine.
//!
//! A task brings the time of its node, because the clock of this machine may be wrong. If it has lain in a socket during a
//! freeze, that time is too early, and the API may have forgotten the idempotency key of its retry meanwhile.

use std::{
    convert::Infallible,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tidemill_types::Timestamp;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_secs(1);
/// A busy machine can pause for a shorter time.
const FROZEN: Duration = Duration::from_secs(5);
/// After a freeze, the tasks from before it are read within this time.
const COUNTS_FOR: Duration = Duration::from_secs(60);

/// The freezes of this process.
pub(crate) struct Freezes(Mutex<Seen>);

struct Seen {
    /// When the process was last awake, by both clocks. On Linux, the monotonic one stops while the machine is suspended.
    awake_at: (Instant, Timestamp),
    /// The total length of the recent freezes, and the end of the last one.
    frozen: (Duration, Instant),
}

impl Freezes {
    pub fn new() -> Self {
        let now = Instant::now();
        Self(Mutex::new(Seen {
            awake_at: (now, crate::now()),
            frozen: (Duration::ZERO, now),
        }))
    }

    /// Must run all the time, or each pause between two tasks counts as a freeze.
    pub async fn watch(&self) -> Infallible {
        loop {
            self.recent();
            sleep(TICK).await;
        }
    }

    /// Returns for how long a task that arrives now may have waited for this process.
    pub fn recent(&self) -> Duration {
        self.recent_at(Instant::now(), crate::now())
    }

    fn recent_at(&self, now: Instant, wall: Timestamp) -> Duration {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (before, wall_before) = std::mem::replace(&mut seen.awake_at, (now, wall));
        let gap = (now - before).max(Duration::from_millis(wall.millis_since(wall_before)));
        if before - seen.frozen.1 > COUNTS_FOR {
            seen.frozen.0 = Duration::ZERO;
        }
        // After a freeze, a socket can wake its task before any timer has fired. So each caller looks for the gap.
        if gap >= FROZEN {
            seen.frozen = (seen.frozen.0 + gap, now);
        }
        seen.frozen.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freeze_by_either_clock_counts_for_a_minute() {
        for (steady_s, wall_s) in [(70, 70), (1, 70), (70, 0)] {
            let freezes = Freezes::new();
            let (mut now, mut wall) = freezes.0.lock().expect("not poisoned").awake_at;
            let mut after = |steady_s: u64, wall_s: u64| {
                now += Duration::from_secs(steady_s);
                wall = wall.plus_millis(wall_s * 1_000);
                freezes.recent_at(now, wall).as_secs()
            };
            assert_eq!(after(1, 1), 0);
            assert_eq!(after(steady_s, wall_s), 70);
            assert!((0..60).all(|_| after(1, 1) == 70));
            after(1, 1);
            assert_eq!(after(1, 1), 0);
        }
    }
}
