//! Keeps the tokens of other tenants working while this node reads the accounts of a large tenant.
//!
//! The table is then behind the catalog, but it is still right for each tenant that has not changed.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tidemill_types::TenantId;
use tokio::time::Instant;

use super::{Access, TokenHash};

/// Until when the table can be trusted for each tenant, in the unit of `Access::millis`. 0 means not at all.
#[derive(Default)]
pub(super) struct Unchanged {
    /// Applies to all tenants that are not in `changed`.
    until: u64,
    /// A tenant with changes that the table lacks keeps the time of its last confirmation.
    changed: HashMap<TenantId, u64>,
}

impl Unchanged {
    fn until(&self, tenant: TenantId) -> u64 {
        self.changed.get(&tenant).copied().unwrap_or(self.until)
    }
}

impl Access {
    /// Records that the table can be trusted until this time for all tenants except these. Only one task may call it.
    pub(crate) fn confirm_except(&self, changed: &BTreeSet<TenantId>, until: Instant) {
        let before = self.unchanged.load_full();
        let changed = changed.iter().map(|id| (*id, before.until(*id)));
        self.unchanged.store(Arc::new(Unchanged {
            until: self.millis(until),
            changed: changed.collect(),
        }));
    }

    /// Returns whether the table can be trusted for this tenant, although it may lack changes of others.
    pub(super) fn is_unchanged(&self, tenant: TenantId) -> bool {
        self.is_current.load(Relaxed)
            && self.millis(Instant::now()) < self.unchanged.load().until(tenant)
    }

    /// Returns false while this node may have missed changes that concern this token of an account or a machine.
    pub(super) fn can_check(&self, token: &TokenHash) -> bool {
        if self.is_current() {
            return true;
        }
        let tenant = self.table.load().tenant_of(token);
        tenant.is_some_and(|tenant| self.is_unchanged(tenant))
    }
}
