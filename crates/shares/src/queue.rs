//! Places for which a limited number of requests wait.

use std::collections::BTreeMap;

use super::{Share, Shares, State};

/// [`Shares`] with a limited queue.
///
/// A request that waits takes nothing from others: if too many wait, the party with the most waiting requests loses its
/// newest one. If parties have groups, it is a party of the group with the most waiting requests.
pub struct Queue<K: Ord + Clone> {
    shares: Shares<K>,
    waiting_max: usize,
}

impl<K: Ord + Clone> Queue<K> {
    /// Creates a number of free places, for which at most `waiting_max` requests wait.
    #[must_use]
    pub fn new(places: usize, waiting_max: usize) -> Self {
        Self {
            shares: Shares::new(places),
            waiting_max,
        }
    }

    /// Does the same for parties that belong to groups. See [`Shares::grouped`].
    #[must_use]
    pub fn grouped(places: usize, waiting_max: usize, group_of: fn(&K) -> K) -> Self {
        Self {
            shares: Shares::grouped(places, group_of),
            waiting_max,
        }
    }

    /// Waits for one place. Returns `None` if too many requests wait. The caller should limit how long it waits.
    pub async fn take(&self, party: K) -> Option<Share<K>> {
        let mut waiting = self.shares.request(party, 1);
        self.shares.lock().shorten(self.waiting_max);
        (&mut waiting.answer).await.ok()
    }
}

impl<K: Ord + Clone> State<K> {
    /// Drops waiting requests until at most `most` are left. Their callers then get no places.
    fn shorten(&mut self, most: usize) {
        let lengths = self
            .waiting
            .iter()
            .map(|key| self.parties[key].waiting.len());
        let too_many = lengths.sum::<usize>().saturating_sub(most);
        let group_of = self.group_of;
        let group = |key: &K| group_of.map(|group_of| group_of(key));
        for _ in 0..too_many {
            let mut of_groups: BTreeMap<Option<K>, usize> = BTreeMap::new();
            for key in &self.waiting {
                *of_groups.entry(group(key)).or_default() += self.parties[key].waiting.len();
            }
            let busiest = self.waiting.iter().max_by_key(|key| {
                let party = &self.parties[*key];
                (of_groups[&group(key)], party.waiting.len(), party.turn)
            });
            let Some(key) = busiest.cloned() else { return };
            if let Some(party) = self.parties.get_mut(&key) {
                party.waiting.pop_back();
                if party.waiting.is_empty() {
                    self.waiting.remove(&key);
                }
            }
            self.forget_if_idle(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, future::BoxFuture};

    use super::*;

    /// Sends a number of requests, which all wait.
    fn ask(queue: &Queue<u32>, party: u32, count: usize) -> Vec<BoxFuture<'_, Option<Share<u32>>>> {
        let ask = |_| {
            let mut asked = queue.take(party).boxed();
            assert!((&mut asked).now_or_never().is_none());
            asked
        };
        (0..count).map(ask).collect()
    }

    #[tokio::test]
    async fn newcomer_takes_the_place_of_the_party_that_waits_most() {
        let queue = Queue::new(1, 10);
        let held = queue.take(0).await.expect("a free place");
        let mut flood = ask(&queue, 1, 7);
        let mut other = ask(&queue, 2, 3);
        let mut newcomer = ask(&queue, 3, 1).remove(0);
        let last = flood.pop().expect("it waits");
        assert!(last.await.is_none(), "the newest request of the flood");
        drop(held);
        // The parties take turns, although the flood came first.
        drop(flood.remove(0).await.expect("a place"));
        drop(other.remove(0).await.expect("a place"));
        drop((&mut newcomer).await.expect("a place"));
    }

    #[tokio::test]
    async fn party_that_fills_the_queue_loses_its_own_requests() {
        let queue = Queue::new(1, 2);
        let _held = queue.take(0).await.expect("a free place");
        let _waiting = ask(&queue, 1, 2);
        assert!(queue.take(1).await.is_none());
        let _newcomer = ask(&queue, 2, 1);
        assert_eq!(queue.shares.lock().parties[&1].waiting.len(), 1);
    }
}
