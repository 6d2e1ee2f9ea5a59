//! The rule by which parties share limited places, such as flows and accounts.
//!
//! - A party without a place gets any free one.
//! - A party with places gets another one only if it then holds at most N times as many as are still free.
//!
//! So some places stay free for newcomers, and parties that all want more end up with the same number. This is the "dynamic
//! threshold" by which network switches share their buffers (Choudhury and Hahne, 1998).

use crate::TenantId;

/// The production of a tenant, which is its environment `default`, or all its other environments together.
///
/// A developer in `staging` can create any number of flows, connections and domains, but no further tier. So the test tier
/// counts as one party within its tenant. Production may use the whole share of the tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tier {
    /// The tenant that has the environments.
    pub tenant: TenantId,
    /// False for `default`.
    pub is_test: bool,
}

impl Tier {
    /// Returns the tier of an environment, which has its stored name.
    #[must_use]
    pub const fn of(tenant: TenantId, environment: &str) -> Self {
        let is_test = !environment.is_empty();
        Self { tenant, is_test }
    }

    /// Returns the tier of a tenant's environment `default`.
    #[must_use]
    pub const fn production(tenant: TenantId) -> Self {
        Self::of(tenant, "")
    }
}

/// How many times the number of free places a party may hold. So a single party gets at most three quarters of all
/// places, the next one three quarters of the rest, and so on.
pub const HELD_PER_FREE: usize = 3;

/// How many times the number of free places a flow may hold: seven eighths of its tier's places. That is more than one party
/// gets, so one slow API does not stop the flow's other requests.
pub const HELD_BY_FLOW_PER_FREE: usize = 7;

/// Returns whether a party that holds `held` places may get `more` of the `free` ones.
#[must_use]
pub const fn may_have(held: usize, more: usize, free: usize, held_per_free: usize) -> bool {
    more <= room(held, free, held_per_free)
}

/// Returns how many of the `free` places a party that holds `held` may get. For the members of a group, these are the
/// free places.
#[must_use]
pub const fn room(held: usize, free: usize, held_per_free: usize) -> usize {
    if held == 0 {
        return free;
    }
    free.saturating_mul(held_per_free).saturating_sub(held) / (held_per_free + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parties_that_want_everything_leave_places_for_newcomers() {
        let mut free = 64;
        let mut take_all = || {
            let mut held = 0;
            while may_have(held, 1, free, HELD_PER_FREE) {
                held += 1;
                free -= 1;
            }
            held
        };
        assert_eq!(
            [take_all(), take_all(), take_all(), take_all()],
            [48, 12, 3, 1]
        );
    }
}
