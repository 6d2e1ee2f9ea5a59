//! Limits how often something may happen, for each flow, connection or address.
//!
//! The limits are token buckets. A bucket stores the time at which it will be full again: the number of tokens
//! follows from that. The crate `governor` cannot check a limit without counting the event.

use std::{collections::HashMap, hash::Hash, time::Duration};

use tokio::time::Instant;

/// How often something may happen: `burst` times at once, and then once in each `every`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// Maximum number of events at once, after a pause.
    pub burst: u32,
    /// The time between two events after that.
    pub every: Duration,
}

/// Counts the events of one party.
#[derive(Clone, Copy, Debug)]
pub struct Bucket {
    full_at: Instant,
    /// The time of the last event, and [`Rate::every`] at that time.
    last: (Instant, Duration),
}

impl Bucket {
    /// Creates a bucket for a party that may use its whole burst.
    #[must_use]
    pub const fn full(now: Instant) -> Self {
        Self {
            full_at: now,
            last: (now, Duration::ZERO),
        }
    }

    /// Returns whether the party may use its whole burst. A full bucket need not be remembered.
    #[must_use]
    pub fn is_full(self, now: Instant) -> bool {
        self.full_at <= now
    }

    /// Returns the time until the next event is allowed. 0 means that it is allowed now.
    #[must_use]
    pub fn wait(self, rate: Rate, now: Instant) -> Duration {
        self.wait_many(rate, 1, now)
    }

    fn wait_many(self, rate: Rate, events: u32, now: Instant) -> Duration {
        let until_full = self.full_with(rate).saturating_duration_since(now);
        (until_full + rate.every * events).saturating_sub(rate.every * rate.burst)
    }

    /// Returns the bucket after an event at this time.
    #[must_use]
    pub fn count(self, rate: Rate, at: Instant) -> Self {
        self.count_many(rate, 1, at)
    }

    fn count_many(self, rate: Rate, events: u32, at: Instant) -> Self {
        Self {
            full_at: self.full_with(rate).max(at) + rate.every * events,
            last: (at, rate.every),
        }
    }

    /// Returns the bucket without one of its events.
    #[must_use]
    pub fn forget(self, rate: Rate) -> Self {
        Self {
            full_at: self.full_at.checked_sub(rate.every).unwrap_or(self.full_at),
            ..self
        }
    }

    /// Returns when the bucket is full. If the rate has changed, the last event has at worst emptied the bucket of the new rate.
    /// Another `burst` alone is no change: callers with different bursts may share a bucket.
    fn full_with(self, rate: Rate) -> Instant {
        let (at, every) = self.last;
        if every == rate.every {
            return self.full_at;
        }
        self.full_at.min(at + rate.every * rate.burst)
    }
}

/// Counts the events of many parties.
pub struct Rates<K> {
    parties_max: usize,
    buckets: HashMap<K, Bucket>,
}

impl<K: Clone + Eq + Hash> Rates<K> {
    /// Creates buckets for at most `parties_max` parties.
    #[must_use]
    pub fn new(parties_max: usize) -> Self {
        Self {
            parties_max,
            buckets: HashMap::new(),
        }
    }

    /// Returns the time until the next event of a party is allowed. 0 means that it is allowed now.
    #[must_use]
    pub fn wait(&self, party: &K, rate: Rate, now: Instant) -> Duration {
        let bucket = self.buckets.get(party);
        bucket.map_or(Duration::ZERO, |bucket| bucket.wait(rate, now))
    }

    /// Returns the time until several events at once are allowed. It is never 0 for more events than the burst.
    #[must_use]
    pub fn wait_many(&self, party: &K, rate: Rate, events: u32, now: Instant) -> Duration {
        let bucket = self.buckets.get(party).copied();
        bucket
            .unwrap_or(Bucket::full(now))
            .wait_many(rate, events, now)
    }

    /// Counts an event. If there are too many parties, the one that has done least is forgotten.
    pub fn count(&mut self, party: K, rate: Rate, now: Instant) {
        self.count_many(party, rate, 1, now);
    }

    /// Counts several events at once, like [`count`](Self::count).
    pub fn count_many(&mut self, party: K, rate: Rate, events: u32, now: Instant) {
        if !self.has_room(&party, now) {
            let least = self.buckets.iter().min_by_key(|(_, bucket)| bucket.full_at);
            let least = least.map(|(party, _)| party.clone());
            least.and_then(|party| self.buckets.remove(&party));
        }
        let bucket = self.buckets.entry(party).or_insert(Bucket::full(now));
        *bucket = bucket.count_many(rate, events, now);
    }

    /// Takes back an event that was counted, because it does not matter any more.
    pub fn forget(&mut self, party: &K, rate: Rate) {
        if let Some(bucket) = self.buckets.get_mut(party) {
            *bucket = bucket.forget(rate);
        }
    }

    /// Returns whether an event of this party can be counted without forgetting another party.
    pub fn has_room(&mut self, party: &K, now: Instant) -> bool {
        if self.buckets.len() >= self.parties_max && !self.buckets.contains_key(party) {
            self.buckets.retain(|_, bucket| !bucket.is_full(now));
            return self.buckets.len() < self.parties_max;
        }
        true
    }

    /// Returns the number of parties that are remembered.
    #[must_use]
    pub fn parties(&self) -> usize {
        self.buckets.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate {
        burst: 3,
        every: Duration::from_secs(10),
    };

    #[test]
    fn burst_is_followed_by_single_events() {
        let mut rates = Rates::new(10);
        let now = Instant::now();
        for _ in 0..3 {
            assert_eq!(rates.wait(&'a', RATE, now), Duration::ZERO);
            rates.count('a', RATE, now);
        }
        assert_eq!(rates.wait(&'a', RATE, now), RATE.every);
        assert_eq!(rates.wait(&'b', RATE, now), Duration::ZERO);
        let later = now + RATE.every;
        assert_eq!(rates.wait(&'a', RATE, later), Duration::ZERO);
        rates.count('a', RATE, later);
        assert_eq!(rates.wait(&'a', RATE, later), RATE.every);
        let much_later = later + RATE.every * 3;
        assert_eq!(rates.wait(&'a', RATE, much_later), Duration::ZERO);
    }

    #[test]
    fn changed_rate_applies_at_once_and_gives_no_new_burst() {
        let daily = Rate {
            burst: 1_000,
            every: Duration::from_secs(86),
        };
        let (mut rates, now) = (Rates::new(10), Instant::now());
        for _ in 0..500 {
            rates.count('a', daily, now);
        }
        for turn in 0..5 {
            let now = now + RATE.every * turn;
            assert_eq!(rates.wait(&'a', RATE, now), RATE.every);
            assert_eq!(rates.wait(&'a', RATE, now + RATE.every), Duration::ZERO);
            rates.count('a', RATE, now + RATE.every);
        }
    }

    #[test]
    fn several_events_wait_until_all_of_them_are_allowed() {
        let (mut rates, now) = (Rates::new(10), Instant::now());
        assert_eq!(rates.wait_many(&'a', RATE, 4, now), RATE.every);
        rates.count_many('a', RATE, 2, now);
        assert_eq!(rates.wait_many(&'a', RATE, 1, now), Duration::ZERO);
        assert_eq!(rates.wait_many(&'a', RATE, 3, now), RATE.every * 2);
    }

    #[test]
    fn forgotten_event_does_not_count() {
        let mut rates = Rates::new(10);
        let now = Instant::now();
        for _ in 0..100 {
            assert_eq!(rates.wait(&'a', RATE, now), Duration::ZERO);
            rates.count('a', RATE, now);
            rates.forget(&'a', RATE);
        }
        rates.forget(&'b', RATE);
        assert_eq!(rates.parties(), 1);
    }

    #[test]
    fn number_of_parties_is_limited() {
        let mut rates = Rates::new(2);
        let now = Instant::now();
        for party in ['a', 'a', 'b'] {
            rates.count(party, RATE, now);
        }
        assert!(rates.has_room(&'b', now) && !rates.has_room(&'c', now));
        rates.count('c', RATE, now);
        assert_eq!(rates.parties(), 2);
        assert!(rates.buckets.contains_key(&'a'), "it has done most");
        assert!(rates.has_room(&'d', now + RATE.every));
    }
}
