//! The compiled plans in memory. A plan that is missing here is compiled again from its row.

use std::{collections::BTreeMap, sync::Arc};

use tidemill_flow::{Plan, parsed_json_bytes};
use tidemill_types::{
    FlowId,
    limits::{PLANS_CACHED_BYTES_MAX, PLANS_CACHED_MAX},
    text::truncated,
};

use super::Partition;

/// How much is kept of the reason why a version does not compile.
const REASON_BYTES_MAX: usize = 1_000;

/// A flow and one of its versions.
type Version = (FlowId, u32);

#[derive(Debug)]
struct Cached {
    plan: Arc<Plan>,
    /// Approximate memory of the plan.
    bytes: usize,
    number: u64,
}

/// Compiled plans. If there are too many, or if they are too large together, the oldest ones are removed.
#[derive(Debug, Default)]
pub(super) struct Plans {
    cached: BTreeMap<Version, Cached>,
    /// The same plans in the order in which they were compiled.
    order: BTreeMap<u64, Version>,
    last_number: u64,
    bytes: usize,
    /// Memory of the removed plans that executions still used, since these were last released.
    held_bytes: usize,
    /// Why versions no longer compile. Otherwise each of their executions would try it again.
    failures: BTreeMap<Version, String>,
}

impl Plans {
    pub fn get(&self, flow: FlowId, version: u32) -> Option<Arc<Plan>> {
        let cached = self.cached.get(&(flow, version))?;
        Some(Arc::clone(&cached.plan))
    }

    pub fn failure(&self, flow: FlowId, version: u32) -> Option<&String> {
        self.failures.get(&(flow, version))
    }

    pub fn note_failure(&mut self, flow: FlowId, version: u32, reason: &str) {
        if self.failures.len() >= PLANS_CACHED_MAX {
            self.failures.pop_first();
        }
        let reason = truncated(reason, REASON_BYTES_MAX);
        self.failures.insert((flow, version), reason.to_owned());
    }

    /// Adds the plan of this document.
    pub fn insert(&mut self, flow: FlowId, version: u32, plan: Plan, document: &[u8]) -> Arc<Plan> {
        // A plan has the fields of its nodes as text and as values.
        let upstream = plan.nodes.iter().map(|node| size_of_val(&*node.upstream));
        let bytes = document.len()
            + parsed_json_bytes(document)
            + plan.expression_bytes
            + upstream.sum::<usize>();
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
        self.failures.remove(&(flow, version));
        if let Some(gone) = self.cached.remove(&(flow, version)) {
            self.order.remove(&gone.number);
            self.bytes -= gone.bytes;
            if Arc::strong_count(&gone.plan) > 1 {
                self.held_bytes += gone.bytes;
            }
        }
    }

    /// Returns true if executions may keep too many removed plans in memory. The caller must then release these executions.
    pub fn take_overflow(&mut self) -> bool {
        let is_over = self.held_bytes > PLANS_CACHED_BYTES_MAX;
        if is_over {
            self.held_bytes = 0;
        }
        is_over
    }

    /// Removes the plans of all versions of a flow.
    pub fn remove_all_of(&mut self, flow: FlowId) {
        self.failures.retain(|(failed, _), _| *failed != flow);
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

impl Partition {
    /// Removes the executions from memory whose plans are no longer cached. Each trial has a plan of its own, so they could keep
    /// thousands of them.
    pub(super) fn release_holders_of_plans(&mut self) {
        let holders = self.executions.iter().filter(|(_, execution)| {
            let cached = self.plans.get(execution.row.flow, execution.row.version);
            !cached.is_some_and(|cached| Arc::ptr_eq(&cached, &execution.plan))
        });
        for id in holders.map(|(id, _)| *id).collect::<Vec<_>>() {
            let gone = self.executions.remove(&id);
            self.skip_notification(id, gone);
        }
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
    fn small_objects_count_with_their_tables() {
        const OBJECTS: usize = 1_000;
        let document = r#"{"":"#.repeat(OBJECTS);
        let mut plans = Plans::default();
        let flow = FlowId::new(0, PartitionId(1), 1);
        plans.insert(flow, 1, plan(), document.as_bytes());
        assert!(plans.bytes > 400 * OBJECTS);
    }

    #[test]
    fn oldest_plans_are_removed_when_their_documents_are_too_large() {
        const MOST: usize = PLANS_CACHED_BYTES_MAX / (2 * FLOW_DOCUMENT_BYTES_MAX);
        let document = vec![b' '; FLOW_DOCUMENT_BYTES_MAX - 100];
        let flow = |number| FlowId::new(0, PartitionId(1), number);
        let mut plans = Plans::default();
        for number in 0..=MOST as u64 {
            plans.insert(flow(number), 1, plan(), &document);
        }
        assert_eq!(plans.len(), MOST);
        assert!(plans.get(flow(0), 1).is_none());
        assert!(plans.get(flow(1), 1).is_some());
        // A plan that is compiled again is the newest one.
        plans.insert(flow(1), 1, plan(), &document);
        plans.insert(flow(0), 1, plan(), &document);
        assert!(plans.get(flow(2), 1).is_none());
        assert!(plans.get(flow(1), 1).is_some());
        for number in 0..=MOST as u64 {
            plans.remove_all_of(flow(number));
        }
        assert_eq!((plans.len(), plans.order.len(), plans.bytes), (0, 0, 0));
    }
}
