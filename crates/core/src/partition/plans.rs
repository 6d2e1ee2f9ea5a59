//! The compiled plans in memory. A plan that is missing here is compiled again from its row.

use std::{collections::BTreeMap, sync::Arc};

use tidemill_flow::Plan;
use tidemill_types::{
    FlowId,
    limits::{PLANS_CACHED_BYTES_MAX, PLANS_CACHED_MAX},
};

/// A flow and one of its versions.
type Version = (FlowId, u32);

#[derive(Debug)]
struct Cached {
    plan: Arc<Plan>,
    /// Size of the document. The plan needs several times this memory.
    bytes: usize,
    number: u64,
}

/// Compiled plans. If there are too many, or if their documents are too large together, the oldest ones are removed.
#[derive(Debug, Default)]
pub(super) struct Plans {
    cached: BTreeMap<Version, Cached>,
    /// The same plans in the order in which they were compiled.
    order: BTreeMap<u64, Version>,
    last_number: u64,
    bytes: usize,
}

impl Plans {
    pub fn get(&self, flow: FlowId, version: u32) -> Option<Arc<Plan>> {
        let cached = self.cached.get(&(flow, version))?;
        Some(Arc::clone(&cached.plan))
    }

    /// Adds a plan. `bytes` is the size of its document.
    pub fn insert(&mut self, flow: FlowId, version: u32, plan: Plan, bytes: usize) -> Arc<Plan> {
        let bytes = bytes + plan.expression_bytes;
        self.remove(flow, version);
        while self.cached.len() >= PLANS_CACHED_MAX || self.bytes + bytes > PLANS_CACHED_BYTES_MAX {
            let Some((_, &(flow, version))) = self.order.first_key_value() else {
                break;
            };
            self.remove(flow, version);
        }
        let plan = Arc::new(plan);
        self.last_number += 1;
        self.bytes += bytes;
        self.order.insert(self.last_number, (flow, version));
        let cached = Cached {
            plan: Arc::clone(&plan),
            bytes,
            number: self.last_number,
        };
        self.cached.insert((flow, version), cached);
        plan
    }

    pub fn remove(&mut self, flow: FlowId, version: u32) {
        if let Some(gone) = self.cached.remove(&(flow, version)) {
            self.order.remove(&gone.number);
            self.bytes -= gone.bytes;
        }
    }

    /// Removes the plans of all versions of a flow.
    pub fn remove_all_of(&mut self, flow: FlowId) {
        let versions = self.cached.range((flow, 0)..=(flow, u32::MAX));
        let versions: Vec<u32> = versions.map(|((_, version), _)| *version).collect();
        for version in versions {
            self.remove(flow, version);
        }
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.cached.len()
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::{PartitionId, limits::FLOW_DOCUMENT_BYTES_MAX};

    use super::*;
    use crate::partition::armed::compile;

    fn plan() -> Plan {
        let document = br#"{"name":"f","graph":{"nodes":[{"id":"a","componentId":"log","function":"write"}],"edges":[]}}"#;
        compile(document, "").expect("a valid flow")
    }

    #[test]
    fn oldest_plans_are_removed_when_their_documents_are_too_large() {
        const MOST: usize = PLANS_CACHED_BYTES_MAX / FLOW_DOCUMENT_BYTES_MAX;
        let flow = |number| FlowId::new(0, PartitionId(1), number);
        let mut plans = Plans::default();
        for number in 0..=MOST as u64 {
            plans.insert(flow(number), 1, plan(), FLOW_DOCUMENT_BYTES_MAX);
        }
        assert_eq!(plans.len(), MOST);
        assert!(plans.get(flow(0), 1).is_none());
        assert!(plans.get(flow(1), 1).is_some());
        // A plan that is compiled again is the newest one.
        plans.insert(flow(1), 1, plan(), FLOW_DOCUMENT_BYTES_MAX);
        plans.insert(flow(0), 1, plan(), FLOW_DOCUMENT_BYTES_MAX);
        assert!(plans.get(flow(2), 1).is_none());
        assert!(plans.get(flow(1), 1).is_some());
        for number in 0..=MOST as u64 {
            plans.remove_all_of(flow(number));
        }
        assert_eq!((plans.len(), plans.order.len(), plans.bytes), (0, 0, 0));
    }
}
