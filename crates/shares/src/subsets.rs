//! Further limits for parties that have something in common, such as their flow.

use std::collections::{BTreeMap, btree_map::Entry};

use tidemill_types::sharing::room;

/// Divides the parties into subsets, and counts the places of each.
pub(crate) struct Subsets<K> {
    subset_of: fn(&K) -> K,
    held_per_free: usize,
    /// Contains no zeros.
    held: BTreeMap<K, usize>,
}

impl<K: Ord> Subsets<K> {
    pub const fn new(subset_of: fn(&K) -> K, held_per_free: usize) -> Self {
        Self {
            subset_of,
            held_per_free,
            held: BTreeMap::new(),
        }
    }

    /// Returns how many places the subset of a party holds.
    pub fn held(&self, party: &K) -> usize {
        self.held
            .get(&(self.subset_of)(party))
            .map_or(0, |held| *held)
    }

    /// Returns how many of the `free` places the subset of a party may get.
    pub fn room(&self, party: &K, free: usize) -> usize {
        room(self.held(party), free, self.held_per_free)
    }

    pub fn hold(&mut self, party: &K, places: usize) {
        *self.held.entry((self.subset_of)(party)).or_default() += places;
    }

    pub fn release(&mut self, party: &K, places: usize) {
        if let Entry::Occupied(mut held) = self.held.entry((self.subset_of)(party)) {
            *held.get_mut() -= places;
            if *held.get() == 0 {
                held.remove();
            }
        }
    }
}
