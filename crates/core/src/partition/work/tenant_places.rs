//! The shares of tenants and of their tests at the workers that serve everybody.

use std::collections::BTreeMap;

use tidemill_types::{
    TenantId,
    sharing::{HELD_PER_FREE, Tier, may_have},
};

use super::{large::LargeTasks, shares::give_back};

/// How many times the number of free places a tenant may hold, with all its accounts or connections.
const HELD_BY_TENANT_PER_FREE: usize = 15;

/// Counts the places and bytes of each tenant, and those of its test tier among them.
#[derive(Debug, Default)]
pub(super) struct TenantPlaces {
    all: Held,
    tests: Held,
}

/// Contains no zeros.
#[derive(Debug, Default)]
struct Held {
    places: BTreeMap<TenantId, usize>,
    bytes: LargeTasks<TenantId>,
}

impl TenantPlaces {
    /// Returns whether a tier may get one of the `free` places. Production may take the last one if there are few: a cluster
    /// with a single tenant could never use that place otherwise.
    pub fn admit(&self, tier: Tier, free: usize) -> bool {
        let places = |held: &Held| held.places.get(&tier.tenant).copied().unwrap_or_default();
        places(&self.all) <= free.saturating_mul(HELD_BY_TENANT_PER_FREE)
            && (!tier.is_test || may_have(places(&self.tests), 1, free, HELD_PER_FREE))
    }

    /// Returns whether the large tasks of a tier and of its tenant leave enough bytes free.
    pub fn admit_bytes(&self, tier: Tier, free: impl Fn() -> u64) -> bool {
        let admit = |held: &Held, per_free| held.bytes.admit(&tier.tenant, per_free, &free);
        // The size of the next task is not known, so tests stop at half.
        admit(&self.all, HELD_BY_TENANT_PER_FREE) && (!tier.is_test || admit(&self.tests, 1))
    }

    pub fn take(&mut self, tier: Tier, bytes: u64) {
        for held in self.counting(tier) {
            *held.places.entry(tier.tenant).or_default() += 1;
            held.bytes.take(&tier.tenant, bytes);
        }
    }

    pub fn give_back(&mut self, tier: Tier, bytes: u64) {
        for held in self.counting(tier) {
            give_back(held.places.entry(tier.tenant));
            held.bytes.give_back(&tier.tenant, bytes);
        }
    }

    fn counting(&mut self, tier: Tier) -> impl Iterator<Item = &mut Held> {
        std::iter::once(&mut self.all).chain(tier.is_test.then_some(&mut self.tests))
    }

    #[cfg(test)]
    pub fn tenants(&self) -> usize {
        self.all.places.len()
    }
}
