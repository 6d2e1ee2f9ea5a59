//! Keeps for each tenant the time until which the table can be trusted without a word from the catalog's leader.
//!
//! While this node reads the accounts of a large tenant, the table is behind the catalog. It is still right for each
//! tenant that has not changed.

use std::{
    collections::{BTreeSet, HashMap},
    sync::atomic::Ordering::Relaxed,
};

use tidemill_types::TenantId;
use tokio::time::Instant;

use super::{Access, TokenHash};

/// The deadline of each tenant. `None` means never confirmed, and compares as earlier than any time.
#[derive(Default)]
pub(super) struct Deadlines {
    /// Applies to all tenants that are not in `earlier`.
    latest: Option<Instant>,
    /// The tenants that the latest confirmation has left out.
    earlier: HashMap<TenantId, Option<Instant>>,
    /// The minimum of all deadlines, so that a request need not search for it.
    earliest: Option<Instant>,
}

impl Deadlines {
    fn of(&self, tenant: TenantId) -> Option<Instant> {
        self.earlier.get(&tenant).copied().unwrap_or(self.latest)
    }

    /// Extends the deadlines of all tenants except these. No deadline moves back, so the order of calls does not matter.
    fn extended(&self, except: &BTreeSet<TenantId>, until: Instant) -> Self {
        let latest = self.latest.max(Some(until));
        let mut earlier = self.earlier.clone();
        for deadline in earlier.values_mut() {
            *deadline = Some(until).max(*deadline);
        }
        earlier.extend(except.iter().map(|tenant| (*tenant, self.of(*tenant))));
        earlier.retain(|_, deadline| *deadline < latest);
        Self {
            latest,
            earliest: earlier.values().copied().min().unwrap_or(latest),
            earlier,
        }
    }
}

impl Access {
    /// Records that the table can be trusted until this time for all tenants.
    pub(crate) fn confirm(&self, until: Instant) {
        self.confirm_except(&BTreeSet::new(), until);
    }

    /// Does the same for all tenants except these, which keep their deadlines. Without access control, there are no
    /// deadlines.
    pub(crate) fn confirm_except(&self, changed: &BTreeSet<TenantId>, until: Instant) {
        if self.needs_token() {
            self.deadlines.rcu(|before| before.extended(changed, until));
        }
    }

    /// Returns false while this node may have missed changes of the catalog, in any tenant.
    pub fn is_current(&self) -> bool {
        let deadlines = self.deadlines.load();
        self.is_current.load(Relaxed)
            && (deadlines.latest.is_none() || Some(Instant::now()) < deadlines.earliest)
    }

    /// Returns whether the table is confirmed for this tenant, although it may lack changes of others.
    pub(crate) fn is_confirmed(&self, tenant: TenantId) -> bool {
        self.is_current.load(Relaxed) && Some(Instant::now()) < self.deadlines.load().of(tenant)
    }

    /// Returns false while this node may have missed changes that concern this token of an account or a machine.
    pub(super) fn can_check(&self, token: &TokenHash) -> bool {
        if self.is_current() {
            return true;
        }
        let tenant = self.table.load().tenant_of(token);
        tenant.is_some_and(|tenant| self.is_confirmed(tenant))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn confirmations_give_the_same_deadlines_in_any_order() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let except = [vec![], vec![1, 2], vec![2, 3]];
        for order in [[0_u8, 1, 2], [2, 1, 0], [1, 2, 0], [2, 0, 1]] {
            let mut deadlines = Deadlines::default();
            for index in order {
                let tenants = except[usize::from(index)].iter().copied().map(TenantId);
                deadlines = deadlines.extended(&tenants.collect(), at(u64::from(index)));
            }
            let found = [1, 2, 3, 4].map(|tenant| deadlines.of(TenantId(tenant)));
            assert_eq!(found, [2, 0, 1, 2].map(at).map(Some), "{order:?}");
            assert_eq!(deadlines.earliest, Some(at(0)), "{order:?}");
            assert!(
                deadlines
                    .extended(&BTreeSet::new(), at(2))
                    .earlier
                    .is_empty()
            );
        }
    }
}
