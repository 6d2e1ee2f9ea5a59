//! Limited places that several parties share, such as flows, tenants or addresses.
//!
//! A plain semaphore serves its callers in the order of arrival, so one party can take all places and let the others
//! wait. [`Shares`] keeps places free for parties that have none, by the rule in `tidemill_types::sharing`. A place that
//! becomes free goes to the waiting party that holds the fewest.
//!
//! A tenant can create many parties, such as flows and accounts, and could take all places with them. So
//! [`Shares::grouped`] shares the places between groups first, and then between the parties of a group.
//! [`Shares::tiered`] also keeps the tests of a tenant from taking the places of its production.
//! [`Shares::per_flow`] keeps one flow with many parties from taking the places of its tier.
//!
//! [`Addresses`] keeps a reserve, because a stranger can have many addresses.
//! [`Queue`] also limits how many requests wait, and [`Rates`] limits how often something happens.

mod addresses;
mod queue;
mod rates;
mod subsets;
mod threads;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemill_types::{
    FlowId,
    sharing::{HELD_BY_FLOW_PER_FREE, HELD_PER_FREE, Tier, room},
};
use tokio::sync::oneshot;

use self::subsets::Subsets;
pub use self::{
    addresses::Addresses,
    queue::Queue,
    rates::{Bucket, Rate, Rates},
};

/// A number of places that the parties `K` share. Clones share the same places.
pub struct Shares<K: Ord + Clone> {
    state: Arc<Mutex<State<K>>>,
}

/// Places that a party holds. Dropping it returns them.
pub struct Share<K: Ord + Clone> {
    shares: Shares<K>,
    party: K,
    places: usize,
}

struct State<K: Ord + Clone> {
    all: usize,
    free: usize,
    /// Only parties that hold places or wait for some.
    parties: BTreeMap<K, Party<K>>,
    /// Returns the name of a party's group.
    group_of: Option<fn(&K) -> K>,
    /// Returns whether a party belongs to the test tier of its group.
    is_test: fn(&K) -> bool,
    /// False if each party is a whole tier, which need not leave places for further parties.
    limits_parties: bool,
    /// The number of places that each group holds for production and for tests. Only groups that hold some.
    groups: BTreeMap<K, [usize; 2]>,
    /// These limits apply beside that of the party. As further levels, each would cost a single party a quarter of its places.
    subsets: Vec<Subsets<K>>,
    /// The parties that wait. There may be thousands of others.
    waiting: BTreeSet<K>,
    /// The next value of [`Party::turn`].
    next: u64,
    /// The number of shares that are granted, but have not reached their callers yet.
    on_way: usize,
}

struct Party<K: Ord + Clone> {
    held: usize,
    waiting: VecDeque<Request<K>>,
    /// Among the waiting parties that hold equally many places, the one with the lowest number is next.
    turn: u64,
}

struct Request<K: Ord + Clone> {
    places: usize,
    /// Receives the places. If the caller has gone, they are returned.
    caller: oneshot::Sender<Share<K>>,
}

impl Shares<Tier> {
    /// Creates a number of free places that tenants share, and then their tiers.
    #[must_use]
    pub fn of_tiers(places: usize) -> Self {
        let shares = Self::tiered(
            places,
            |tier| Tier::production(tier.tenant),
            |tier| tier.is_test,
        );
        shares.lock().limits_parties = false;
        shares
    }
}

impl Shares<(Tier, FlowId)> {
    /// Creates a number of free places that tenants share, then their tiers, and then the flows of each tier.
    #[must_use]
    pub fn of_flows(places: usize) -> Self {
        Self::tiered(
            places,
            |(tier, _)| (Tier::production(tier.tenant), FlowId::default()),
            |(tier, _)| tier.is_test,
        )
    }
}

impl<K: Ord + Clone> Shares<K> {
    /// Creates a number of free places.
    #[must_use]
    pub fn new(places: usize) -> Self {
        Self::with(places, None, |_| false)
    }

    /// Creates a number of free places for parties that belong to groups. `group_of` returns the same value for all parties
    /// of a group.
    #[must_use]
    pub fn grouped(places: usize, group_of: fn(&K) -> K) -> Self {
        Self::tiered(places, group_of, |_| false)
    }

    /// Like [`grouped`](Self::grouped), but all parties of a group's test [`Tier`] together leave places for its others.
    #[must_use]
    pub fn tiered(places: usize, group_of: fn(&K) -> K, is_test: fn(&K) -> bool) -> Self {
        Self::with(places, Some(group_of), is_test)
    }

    /// Limits all parties of a flow together. `flow_of` returns the same value for them. Call it before any place is taken.
    #[must_use]
    pub fn per_flow(self, flow_of: fn(&K) -> K) -> Self {
        let flows = Subsets::new(flow_of, HELD_BY_FLOW_PER_FREE);
        self.lock().subsets.push(flows);
        self
    }

    /// Limits all parties that call the same target, such as an API, to the share of one party. `target_of` returns the same
    /// value for them. Call it before any place is taken.
    #[must_use]
    pub fn per_target(self, target_of: fn(&K) -> K) -> Self {
        let targets = Subsets::new(target_of, HELD_PER_FREE);
        self.lock().subsets.push(targets);
        self
    }

    fn with(places: usize, group_of: Option<fn(&K) -> K>, is_test: fn(&K) -> bool) -> Self {
        let state = State {
            all: places,
            free: places,
            group_of,
            is_test,
            limits_parties: true,
            groups: BTreeMap::new(),
            subsets: Vec::new(),
            parties: BTreeMap::new(),
            waiting: BTreeSet::new(),
            next: 0,
            on_way: 0,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Waits for one place. The caller should limit how long it waits, and how many of its requests do.
    pub async fn take(&self, party: K) -> Share<K> {
        self.take_many(party, 1).await
    }

    /// Waits for several places at once, for example for the bytes of a message. A request for more places than there
    /// are gets all of them.
    pub async fn take_many(&self, party: K, places: usize) -> Share<K> {
        if let Some(share) = self.take_uncontended(&party, places) {
            return share;
        }
        let mut waiting = self.request(party, places);
        let share = (&mut waiting.answer).await;
        // The request stays in the state until it is answered, and the state lives as long as `self`.
        share.expect("the request was dropped without an answer")
    }

    /// Takes one place if the party may have one now.
    #[must_use]
    pub fn try_take(&self, party: K) -> Option<Share<K>> {
        self.try_take_many(party, 1)
    }

    /// Takes several places at once if the party may have them now. See [`take_many`](Self::take_many).
    #[must_use]
    pub fn try_take_many(&self, party: K, places: usize) -> Option<Share<K>> {
        if let Some(share) = self.take_uncontended(&party, places) {
            return Some(share);
        }
        let mut waiting = self.request(party, places);
        loop {
            if let Ok(share) = waiting.answer.try_recv() {
                return Some(share);
            }
            // Another thread may have granted this request a moment ago, and is about to send the share.
            if self.lock().on_way == 0 {
                return waiting.answer.try_recv().ok();
            }
            std::thread::yield_now();
        }
    }

    /// Takes places without the cost of a request, if nobody waits and the party may have them.
    fn take_uncontended(&self, party: &K, places: usize) -> Option<Share<K>> {
        let mut state = self.lock();
        if !state.waiting.is_empty() || !state.may_have(party, places) {
            return None;
        }
        state.hold(party, places);
        Some(Share {
            shares: self.clone(),
            party: party.clone(),
            places,
        })
    }

    fn request(&self, party: K, places: usize) -> Waiting<'_, K> {
        let (caller, answer) = oneshot::channel();
        let mut state = self.lock();
        let turn = state.next_turn();
        let request = Request {
            places: places.min(state.all),
            caller,
        };
        let entry = state.party(&party);
        if entry.waiting.is_empty() {
            entry.turn = turn;
        }
        entry.waiting.push_back(request);
        state.waiting.insert(party.clone());
        drop(state);
        self.serve();
        Waiting {
            shares: self,
            party,
            answer,
        }
    }

    /// Gives free places to waiting parties.
    fn serve(&self) {
        let mut state = self.lock();
        while let Some((party, request)) = state.next_request() {
            state.on_way += 1;
            drop(state);
            let share = Share {
                shares: self.clone(),
                party,
                places: request.places,
            };
            // If the caller has gone, this drops the share, which returns the places. That needs the lock.
            drop(request.caller.send(share));
            state = self.lock();
            state.on_way -= 1;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<K>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Ord + Clone> Share<K> {
    /// Adds the places of another share of the same party.
    pub fn merge(&mut self, mut other: Self) {
        debug_assert!(
            self.party == other.party,
            "another party holds these places"
        );
        self.places += std::mem::take(&mut other.places);
    }
}

impl<K: Ord + Clone> State<K> {
    const fn next_turn(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Removes the next request that gets its places, and counts them as held.
    fn next_request(&mut self) -> Option<(K, Request<K>)> {
        let mut best: Option<(_, &K)> = None;
        for key in &self.waiting {
            let party = &self.parties[key];
            let first = party.waiting.front()?;
            let (by_group, by_tier) = self.held_around(key);
            let by_subsets: usize = self.subsets.iter().map(|subsets| subsets.held(key)).sum();
            let rank = (
                by_group,
                by_tier,
                (self.is_test)(key),
                by_subsets,
                party.held,
                party.turn,
            );
            // A party without places is next even if it has to wait until enough are free.
            let is_next = (by_group, party.held) == (0, 0) || self.may_have(key, first.places);
            if is_next && best.is_none_or(|(first, _)| rank < first) {
                best = Some((rank, key));
            }
        }
        let key = best?.1.clone();
        let turn = self.next_turn();
        let party = self.parties.get_mut(&key)?;
        // A large request of a party without places waits until enough are free. Nobody else gets them meanwhile.
        if party.waiting.front()?.places > self.free {
            return None;
        }
        let request = party.waiting.pop_front()?;
        if party.waiting.is_empty() {
            self.waiting.remove(&key);
        }
        party.turn = turn;
        self.hold(&key, request.places);
        Some((key, request))
    }

    /// Returns true if these places are free, and within the shares of the party, its subsets, its tier and its group.
    fn may_have(&self, key: &K, places: usize) -> bool {
        let (by_group, by_tier) = self.held_around(key);
        let mut free = room(by_group, self.free, HELD_PER_FREE);
        if (self.is_test)(key) {
            free = room(by_tier, free, HELD_PER_FREE);
        }
        let is_exceeded = |subsets: &Subsets<K>| places > subsets.room(key, free);
        if self.subsets.iter().any(is_exceeded) {
            return false;
        }
        if self.limits_parties {
            let held = self.parties.get(key).map_or(0, |party| party.held);
            free = room(held, free, HELD_PER_FREE);
        }
        places <= free
    }

    /// Returns a party, and adds it if it is new.
    fn party(&mut self, key: &K) -> &mut Party<K> {
        self.parties.entry(key.clone()).or_insert(Party {
            held: 0,
            waiting: VecDeque::new(),
            turn: 0,
        })
    }

    /// Gives free places to a party.
    fn hold(&mut self, key: &K, places: usize) {
        self.party(key).held += places;
        self.free -= places;
        for subsets in &mut self.subsets {
            subsets.hold(key, places);
        }
        if let Some(group_of) = self.group_of {
            self.groups.entry(group_of(key)).or_default()[usize::from((self.is_test)(key))] +=
                places;
        }
    }

    /// Returns how many places the group of a party holds, and how many its tier holds.
    fn held_around(&self, key: &K) -> (usize, usize) {
        let held = |group_of: fn(&K) -> K| self.groups.get(&group_of(key)).copied();
        let held = self.group_of.and_then(held).unwrap_or_default();
        (held[0] + held[1], held[usize::from((self.is_test)(key))])
    }

    /// Takes places back from a party.
    fn release(&mut self, key: &K, places: usize) {
        self.free += places;
        for subsets in &mut self.subsets {
            subsets.release(key, places);
        }
        if let Some(party) = self.parties.get_mut(key) {
            party.held -= places;
        }
        if let Some(group_of) = self.group_of {
            let group = group_of(key);
            if let Some(held) = self.groups.get_mut(&group) {
                held[usize::from((self.is_test)(key))] -= places;
                if *held == [0, 0] {
                    self.groups.remove(&group);
                }
            }
        }
        self.forget_if_idle(key);
    }

    fn forget_if_idle(&mut self, key: &K) {
        let party = self.parties.get(key);
        if party.is_some_and(|party| party.held == 0 && party.waiting.is_empty()) {
            self.parties.remove(key);
        }
    }
}

/// A request that waits. Dropping it withdraws the request.
struct Waiting<'a, K: Ord + Clone> {
    shares: &'a Shares<K>,
    party: K,
    answer: oneshot::Receiver<Share<K>>,
}

impl<K: Ord + Clone> Drop for Waiting<'_, K> {
    fn drop(&mut self) {
        self.answer.close();
        // If the places arrived in the last moment, this returns them.
        drop(self.answer.try_recv());
        let mut state = self.shares.lock();
        if let Some(party) = state.parties.get_mut(&self.party) {
            let before = party.waiting.len();
            party.waiting.retain(|request| !request.caller.is_closed());
            let has_withdrawn = party.waiting.len() < before;
            if party.waiting.is_empty() {
                state.waiting.remove(&self.party);
            }
            state.forget_if_idle(&self.party);
            drop(state);
            // Others may have waited behind this request.
            if has_withdrawn {
                self.shares.serve();
            }
        }
    }
}

impl<K: Ord + Clone> Drop for Share<K> {
    fn drop(&mut self) {
        let mut state = self.shares.lock();
        state.release(&self.party, self.places);
        drop(state);
        self.shares.serve();
    }
}

impl<K: Ord + Clone> Clone for Shares<K> {
    fn clone(&self) -> Self {
        Self {
            state: Arc::clone(&self.state),
        }
    }
}

#[cfg(test)]
mod tests;
