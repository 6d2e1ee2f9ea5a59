//! Remembers the functions that have just lost their last worker.

use std::collections::BTreeMap;

use tidemill_types::{TenantId, Timestamp};

use super::Function;

/// How long a function counts as served after its last worker has left.
/// Without this time, a rolling restart of the workers could make the start of a flow fail.
const SERVED_FOR_MS: u64 = 60_000;
/// Maximum number of functions that are remembered for one tenant. Each call of a worker may name a thousand new ones.
const OF_TENANT_MAX: usize = 10_000;

/// When functions lost their last session.
#[derive(Debug, Default)]
pub(super) struct LastServed {
    left_at: BTreeMap<TenantId, BTreeMap<Function, Timestamp>>,
    swept_at: Timestamp,
}

impl LastServed {
    pub fn note(&mut self, function: Function, now: Timestamp) {
        // The time may have been set back.
        if now < self.swept_at || !is_recent(self.swept_at, now) {
            self.swept_at = now;
            self.left_at.retain(|_, functions| {
                functions.retain(|_, at| is_recent(*at, now));
                !functions.is_empty()
            });
        }
        let functions = self.left_at.entry(function.tenant).or_default();
        if functions.len() < OF_TENANT_MAX || functions.contains_key(&function) {
            functions.insert(function, now);
        }
    }

    /// Returns true if a worker has served the function a short time ago.
    pub fn contains(&self, function: &Function, now: Timestamp) -> bool {
        let functions = self.left_at.get(&function.tenant);
        let left_at = functions.and_then(|functions| functions.get(function));
        left_at.is_some_and(|at| is_recent(*at, now))
    }
}

fn is_recent(at: Timestamp, now: Timestamp) -> bool {
    now.millis_since(at) <= SERVED_FOR_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_with_ever_new_functions_fills_only_its_own_room() {
        let function = |tenant, n: usize| {
            let name = n.to_string();
            Function::new(TenantId(tenant), "c".into(), name.into(), "".into())
        };
        let (mut served, now) = (LastServed::default(), Timestamp::from_millis(1_000_000));
        for n in 0..=OF_TENANT_MAX {
            served.note(function(1, n), now);
        }
        served.note(function(2, 0), now);
        assert!(served.contains(&function(2, 0), now));
        assert!(!served.contains(&function(1, OF_TENANT_MAX), now));

        let later = now.plus_millis(SERVED_FOR_MS + 1);
        assert!(!served.contains(&function(2, 0), later));
        served.note(function(1, OF_TENANT_MAX), later);
        let sizes: Vec<_> = served.left_at.values().map(BTreeMap::len).collect();
        assert_eq!(sizes, [1]);
    }
}
