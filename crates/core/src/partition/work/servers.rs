//! Keeps the sessions that serve a function in the order of their turns.

use std::collections::{BTreeSet, VecDeque};

use crate::command::SessionKey;

/// A search looks at this number of turns without parking any session.
const SEARCHED_MAX: usize = 64;

/// The sessions that serve one function.
///
/// Thousands of them may end at once, and all tenants wait while the leader removes them. So a session that has ended keeps its
/// entry until more than half of the entries are like that.
#[derive(Debug, Default)]
pub(super) struct Servers {
    turns: VecDeque<SessionKey>,
    /// The entries of `turns` whose session has ended.
    gone: BTreeSet<SessionKey>,
    /// Sessions that have no entry in `turns` until they can accept a task. Each search would otherwise pass thousands of them.
    parked: BTreeSet<SessionKey>,
}

impl Servers {
    /// Adds a session that is not among them.
    pub fn add(&mut self, key: SessionKey) {
        if !self.gone.remove(&key) {
            self.turns.push_back(key);
        }
    }

    /// Removes a session that is among them.
    pub fn remove(&mut self, key: SessionKey) {
        if self.parked.remove(&key) {
            return;
        }
        self.gone.insert(key);
        if 2 * self.gone.len() > self.turns.len() {
            let gone = std::mem::take(&mut self.gone);
            self.turns.retain(|key| !gone.contains(key));
        }
    }

    pub fn len(&self) -> usize {
        self.turns.len() - self.gone.len() + self.parked.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = &SessionKey> {
        let turns = self.turns.iter().filter(|key| !self.gone.contains(*key));
        turns.chain(&self.parked)
    }

    /// Returns true if one of the sessions is in `free`. May park others, which then need [`unpark`](Self::unpark).
    pub fn has_free(&mut self, free: &BTreeSet<SessionKey>) -> bool {
        while self.turns.len() > SEARCHED_MAX
            && let Some(&key) = self.turns.front()
            && (self.gone.contains(&key) || !free.contains(&key))
        {
            self.turns.pop_front();
            if !self.gone.remove(&key) {
                self.parked.insert(key);
            }
        }
        let mut turns = self.turns.iter();
        turns.any(|key| free.contains(key) && !self.gone.contains(key))
    }

    /// Gives a session turns again, because it can accept a task.
    pub fn unpark(&mut self, key: SessionKey) {
        if self.parked.remove(&key) {
            self.turns.push_back(key);
        }
    }

    /// Offers the turn to each session until `take` returns a value. These sessions move to the end of the turns.
    pub fn offer<T>(&mut self, mut take: impl FnMut(SessionKey) -> Option<T>) -> Option<T> {
        for _ in 0..self.turns.len() {
            let key = self.turns.pop_front()?;
            self.turns.push_back(key);
            if !self.gone.contains(&key)
                && let Some(taken) = take(key)
            {
                return Some(taken);
            }
        }
        None
    }

    /// Moves a session to the end of the turns, if its turn would come soon.
    pub fn move_to_end(&mut self, key: SessionKey) {
        let mut next = self.turns.iter().take(SEARCHED_MAX);
        if let Some(at) = next.position(|other| *other == key) {
            self.turns.remove(at);
            self.turns.push_back(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(session: u64) -> SessionKey {
        SessionKey {
            gateway: 1,
            session,
        }
    }

    #[test]
    fn sessions_that_end_together_cause_few_searches() {
        let mut servers = Servers::default();
        (0..10_000).for_each(|session| servers.add(key(session)));
        let mut searched = 0;
        for session in 0..10_000 {
            let entries = servers.turns.len();
            servers.remove(key(session));
            if servers.turns.len() < entries {
                searched += entries;
            }
        }
        assert!(searched < 20_000, "{searched}");
        assert!(servers.turns.is_empty() && servers.gone.is_empty());
    }

    #[test]
    fn busy_sessions_are_not_searched_again_until_they_are_free() {
        let mut servers = Servers::default();
        (0..10_000).for_each(|session| servers.add(key(session)));
        servers.remove(key(1));
        assert!(!servers.has_free(&BTreeSet::new()));
        assert_eq!(servers.turns.len(), SEARCHED_MAX);
        servers.remove(key(2));
        assert_eq!((servers.len(), servers.iter().count()), (9_998, 9_998));
        let free = BTreeSet::from([key(3)]);
        servers.unpark(key(3));
        assert!(servers.has_free(&free));
        let next = servers.offer(|key| free.contains(&key).then_some(key.session));
        assert_eq!(next, Some(3));
    }

    #[test]
    fn session_that_has_ended_gets_no_turn_until_it_returns() {
        let mut servers = Servers::default();
        (1..=3).for_each(|session| servers.add(key(session)));
        servers.remove(key(2));
        assert_eq!((servers.len(), servers.iter().count()), (2, 2));
        let turns = [(); 3].map(|()| servers.offer(|key| Some(key.session)));
        assert_eq!(turns, [1, 3, 1].map(Some));
        servers.add(key(2));
        assert_eq!((servers.len(), servers.iter().count()), (3, 3));
    }
}
