//! Decides when the flows of a partition are compared with alerts that have changed.
//!
//! A pass reads the rows of all flows, and compares those of the tenants that have asked for it. A tenant can change an alert
//! at any rate. So a change never restarts a pass, which would then not reach the last flows, and a pause follows each pass.

use std::collections::BTreeSet;

use tidemill_types::{TenantId, Timestamp};

/// A pass earns one millisecond of pause with this much fuel. The pause is then about four times as long as the work.
const FUEL_PER_PAUSE_MS: u64 = 2_500;

/// The running pass, and the tenants that wait for the next one.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The tenants of the running pass.
    tenants: BTreeSet<TenantId>,
    /// The key of the next flow. `None` between two passes.
    from: Option<Vec<u8>>,
    /// The cost of the running pass, or else of the last one.
    fuel: u64,
    ended_at: Timestamp,
    waiting: BTreeSet<TenantId>,
}

impl Comparison {
    /// Adds tenants to the next pass.
    pub fn ask_for(&mut self, tenants: impl IntoIterator<Item = TenantId>) {
        self.waiting.extend(tenants);
    }

    pub fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        if self.from.is_none() && self.waiting.is_empty() {
            return None;
        }
        // The time may have been set back since the last pass.
        if self.from.is_some() || now < self.ended_at {
            return Some(now);
        }
        let pause_ms = self.fuel / FUEL_PER_PAUSE_MS;
        Some(self.ended_at.plus_millis(pause_ms).max(now))
    }

    /// Returns the key of the next flow to read, if that is due. A new pass begins at `first`.
    pub fn next_key(&mut self, first: &[u8], now: Timestamp) -> Option<Vec<u8>> {
        if self.from.is_none() && self.next_due(now) == Some(now) {
            self.tenants = std::mem::take(&mut self.waiting);
            self.from = Some(first.to_vec());
            self.fuel = 0;
        }
        self.from.clone()
    }

    /// Continues the pass at this key. Without a key, ends it.
    pub fn move_to(&mut self, from: Option<Vec<u8>>, now: Timestamp) {
        (self.from, self.ended_at) = (from, now);
    }

    /// Returns whether the running pass compares the flows of this tenant.
    pub fn includes(&self, tenant: TenantId) -> bool {
        self.tenants.contains(&tenant)
    }

    /// Adds to the cost of the running pass, if there is one.
    pub fn spend(&mut self, fuel: u64) {
        if self.from.is_some() {
            self.fuel += fuel;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_during_a_pass_waits_for_its_end_and_for_a_pause() {
        let (now, one, other) = (Timestamp(1_000_000), TenantId(1), TenantId(2));
        let mut comparison = Comparison::default();
        comparison.ask_for([one]);
        assert_eq!(comparison.next_key(b"a", now), Some(b"a".to_vec()));
        comparison.spend(7 * FUEL_PER_PAUSE_MS);
        comparison.move_to(Some(b"m".to_vec()), now);
        comparison.ask_for([other]);
        assert_eq!(comparison.next_key(b"a", now), Some(b"m".to_vec()));
        assert!(comparison.includes(one) && !comparison.includes(other));
        comparison.move_to(None, now);

        let (earlier, later) = (Timestamp(0), now.plus_millis(7));
        assert_eq!(comparison.next_key(b"a", now), None);
        assert_eq!(comparison.next_due(now), Some(later));
        assert_eq!(comparison.next_due(earlier), Some(earlier));
        assert_eq!(comparison.next_key(b"a", later), Some(b"a".to_vec()));
        assert!(comparison.includes(other) && !comparison.includes(one));
        comparison.move_to(None, later);
        assert_eq!(comparison.next_due(later), None);
    }
}
