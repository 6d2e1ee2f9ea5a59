//! Pauses between attempts. They double up to a maximum and have full jitter, so that clients that lost the same node
//! do not all retry at the same moment.

use std::time::Duration;

use rand::RngExt as _;

use crate::limits::{BACKOFF_MAX, BACKOFF_MIN};

/// The pauses of one series of attempts.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    attempts: u32,
}

impl Backoff {
    /// Returns the next pause.
    pub(crate) fn next(&mut self) -> Duration {
        self.next_up_to(BACKOFF_MAX)
    }

    /// Returns the next pause, with another maximum.
    pub(crate) fn next_up_to(&mut self, pause_max: Duration) -> Duration {
        let ceiling = BACKOFF_MIN
            .saturating_mul(1_u32.checked_shl(self.attempts).unwrap_or(u32::MAX))
            .min(pause_max);
        self.attempts = (self.attempts + 1).min(16);
        // The lower bound is not zero: several pauses of nearly 0 in a row would be a busy loop.
        rand::rng().random_range(ceiling / 4..=ceiling)
    }

    /// Starts again with the shortest pause, after a success.
    pub(crate) fn reset(&mut self) {
        self.attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_up_to_the_maximum() {
        let mut backoff = Backoff::default();
        assert!(backoff.next() <= BACKOFF_MIN);
        for _ in 0..100 {
            assert!(backoff.next() <= BACKOFF_MAX);
        }
        assert!(backoff.next() >= BACKOFF_MAX / 4);
        assert!(backoff.next_up_to(20 * BACKOFF_MAX) >= 5 * BACKOFF_MAX);
        backoff.reset();
        assert!(backoff.next() <= BACKOFF_MIN);
    }
}
