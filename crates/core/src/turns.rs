//! Queues whose owners take turns.
//!
//! Each owner has a queue of its own. So an owner with one item does not wait until another owner's thousand items are
//! done.

use std::collections::{BTreeMap, VecDeque};

use tidemill_types::{FlowId, Scope, TenantId};

/// An empty queue with more capacity than this is not kept for reuse.
const SPARE_CAPACITY_MAX: usize = 64;

/// A queue whose owners take turns. If A adds three items and then B adds one, the order is A, B, A, A.
#[derive(Debug)]
pub struct Turns<K, T> {
    /// Contains no empty queues.
    queues: BTreeMap<K, VecDeque<T>>,
    /// The owners with items, in the order of their turns.
    order: VecDeque<K>,
    len: usize,
    /// An empty queue, kept for the next owner. Most queues have a single item, so this saves an allocation for each.
    spare: VecDeque<T>,
}

impl<K, T> Default for Turns<K, T> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            order: VecDeque::new(),
            len: 0,
            spare: VecDeque::new(),
        }
    }
}

impl<K: Copy + Ord, T> Turns<K, T> {
    /// Adds an item to the end of its owner's queue.
    pub fn push(&mut self, owner: K, item: T) {
        let spare = &mut self.spare;
        let queue = self.queues.entry(owner).or_insert_with(|| {
            self.order.push_back(owner);
            std::mem::take(spare)
        });
        queue.push_back(item);
        self.len += 1;
    }

    /// Removes and returns the first item of the owner whose turn it is. That owner then goes to the end of the order.
    pub fn pop(&mut self) -> Option<(K, T)> {
        self.pop_at(0)
    }

    /// The same for the first owner whose next item matches, as if it were the only one.
    pub fn pop_if(&mut self, matches: impl Fn(&T) -> bool) -> Option<(K, T)> {
        let next = |owner| self.queues.get(owner).and_then(VecDeque::front);
        let at = self
            .order
            .iter()
            .position(|owner| next(owner).is_some_and(&matches))?;
        self.pop_at(at)
    }

    fn pop_at(&mut self, at: usize) -> Option<(K, T)> {
        let owner = self.order.remove(at)?;
        let queue = self.queues.get_mut(&owner)?;
        let item = queue.pop_front()?;
        self.len -= 1;
        if queue.is_empty() {
            let queue = self.queues.remove(&owner).unwrap_or_default();
            if queue.capacity() <= SPARE_CAPACITY_MAX {
                self.spare = queue;
            }
        } else {
            self.order.push_back(owner);
        }
        Some((owner, item))
    }

    /// Returns the number of items.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there are no items.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of items of one owner.
    #[must_use]
    pub fn len_of(&self, owner: &K) -> usize {
        self.queues.get(owner).map_or(0, VecDeque::len)
    }

    /// Returns the number of owners with items.
    #[must_use]
    pub fn owners(&self) -> usize {
        self.order.len()
    }

    /// Returns the owners with items, in the order of their turns.
    pub fn in_turn(&self) -> impl Iterator<Item = K> {
        self.order.iter().copied()
    }

    /// Returns the first item of each owner.
    pub fn fronts(&self) -> impl Iterator<Item = &T> {
        self.queues.values().filter_map(VecDeque::front)
    }

    /// Removes all items for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.len = 0;
        self.queues.retain(|_, queue| {
            queue.retain(&mut keep);
            self.len += queue.len();
            !queue.is_empty()
        });
        let queues = &self.queues;
        self.order.retain(|owner| queues.contains_key(owner));
    }

    /// Removes all items, in the order of turns.
    pub fn drain(&mut self) -> impl Iterator<Item = T> + '_ {
        std::iter::from_fn(|| self.pop().map(|(_, item)| item))
    }
}

/// The owner of work: a flow with its tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// The tenant of the flow.
    pub tenant: TenantId,
    /// The flow that the work belongs to.
    pub flow: FlowId,
}

impl Owner {
    /// Returns the owner of work that a client has requested.
    #[must_use]
    pub const fn of(scope: &Scope, flow: FlowId) -> Self {
        let tenant = scope.tenant;
        Self { tenant, flow }
    }
}

/// A queue whose tenants take turns, and within each tenant its flows. So a tenant with many flows gets as many turns
/// as a tenant with one.
#[derive(Debug)]
pub struct TenantTurns<T> {
    /// A few queues may be empty. The next item of their tenants then needs no allocation.
    queues: BTreeMap<TenantId, Turns<FlowId, T>>,
    /// The tenants with items, in the order of their turns.
    order: VecDeque<TenantId>,
    len: usize,
}

/// With more queues than this, those that become empty are removed.
const QUEUES_KEPT_MAX: usize = 16;

impl<T> Default for TenantTurns<T> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            order: VecDeque::new(),
            len: 0,
        }
    }
}

impl<T> TenantTurns<T> {
    /// Adds an item to the end of its flow's queue.
    pub fn push(&mut self, owner: Owner, item: T) {
        let queue = self.queues.entry(owner.tenant).or_default();
        if queue.is_empty() {
            self.order.push_back(owner.tenant);
        }
        queue.push(owner.flow, item);
        self.len += 1;
    }

    /// Removes and returns the next item of the tenant whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        let tenant = self.order.pop_front()?;
        let queue = self.queues.get_mut(&tenant)?;
        let (_, item) = queue.pop()?;
        self.len -= 1;
        if !queue.is_empty() {
            self.order.push_back(tenant);
        } else if self.queues.len() > QUEUES_KEPT_MAX {
            self.queues.remove(&tenant);
        }
        Some(item)
    }

    /// Returns the number of items.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there are no items.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of tenants with items.
    #[must_use]
    pub fn tenants(&self) -> usize {
        self.order.len()
    }

    /// Returns the queue of one tenant. It may be empty.
    #[must_use]
    pub fn of(&self, tenant: TenantId) -> Option<&Turns<FlowId, T>> {
        self.queues.get(&tenant)
    }

    /// Returns the queues of the tenants. Some may be empty.
    pub fn queues(&self) -> impl Iterator<Item = (TenantId, &Turns<FlowId, T>)> {
        self.queues.iter().map(|(tenant, queue)| (*tenant, queue))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(turns: &mut Turns<u8, u32>) -> Vec<u32> {
        turns.drain().collect()
    }

    #[test]
    fn owners_take_turns_when_one_has_many_items() {
        let mut turns = Turns::default();
        (0..1_000).for_each(|n| turns.push(1, n));
        turns.push(2, 2_000);
        turns.push(3, 3_000);
        turns.push(3, 3_001);
        assert_eq!((turns.len(), turns.owners()), (1_003, 3));
        assert_eq!((turns.len_of(&1), turns.len_of(&9)), (1_000, 0));
        let first: Vec<u32> = (0..6).filter_map(|_| turns.pop()).map(|(_, n)| n).collect();
        assert_eq!(first, [0, 2_000, 3_000, 1, 3_001, 2]);
        assert_eq!((turns.len(), turns.owners()), (997, 1));
    }

    #[test]
    fn removed_items_leave_no_empty_queues() {
        let mut turns = Turns::default();
        for (owner, n) in [(1, 10), (2, 20), (1, 11), (3, 30)] {
            turns.push(owner, n);
        }
        turns.retain(|n| ![20, 30].contains(n));
        assert_eq!((turns.len(), turns.owners()), (2, 1));
        assert_eq!(turns.fronts().copied().collect::<Vec<_>>(), [10]);
        // The owner had no items left, so it rejoins at the end.
        turns.push(2, 21);
        assert_eq!(all(&mut turns), [10, 21, 11]);
        assert!(turns.is_empty());
    }

    #[test]
    fn reused_queue_has_no_old_items() {
        let mut turns = Turns::default();
        for n in 0..100 {
            turns.push(n as u8 % 3, n);
            assert_eq!(turns.pop(), Some((n as u8 % 3, n)));
        }
        assert!(turns.is_empty());
        assert_eq!(turns.owners(), 0);
    }

    #[test]
    fn tenant_with_many_flows_gets_as_many_turns_as_tenant_with_one() {
        let owner = |tenant, flow| Owner {
            tenant: TenantId(tenant),
            flow: FlowId([flow; 16]),
        };
        let mut turns = TenantTurns::default();
        for flow in 0..100 {
            turns.push(owner(1, flow), (1, flow));
            turns.push(owner(1, flow), (1, flow));
        }
        for n in 0..3 {
            turns.push(owner(2, 0), (2, n));
        }
        assert_eq!((turns.len(), turns.tenants()), (203, 2));
        let first: Vec<(u8, u8)> = (0..7).filter_map(|_| turns.pop()).collect();
        let expected = [(1, 0), (2, 0), (1, 1), (2, 1), (1, 2), (2, 2), (1, 3)];
        assert_eq!(first, expected);
        assert_eq!((turns.len(), turns.tenants()), (196, 1));
    }

    #[test]
    fn few_queues_are_kept_for_tenants_without_items() {
        let mut turns = TenantTurns::default();
        for tenant in 0..100 {
            let tenant = TenantId(tenant);
            let flow = FlowId::default();
            turns.push(Owner { tenant, flow }, tenant);
        }
        let popped = std::iter::from_fn(|| turns.pop());
        assert!(popped.eq((0..100).map(TenantId)));
        assert!(turns.is_empty());
        assert_eq!(turns.queues().count(), QUEUES_KEPT_MAX);
    }
}
