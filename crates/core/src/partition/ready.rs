//! Queues of pending built-in steps. Tenants share the leader's time according to the cost of their steps, and so do
//! the flows of each tenant.
//!
//! This is start-time fair queueing (Goyal, Vin and Cheng, 1996). Each flow has a virtual time, which advances by the
//! cost of its steps. The flow with the lowest virtual time runs next. A flow with expensive expressions therefore
//! delays itself, but not the flows with cheap ones. If several tenants have pending steps, the virtual time of a flow
//! advances faster: by the cost times the number of flows with which its tenant competes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidemill_types::{StepId, TenantId, sharing::Tier};

use super::backlog::{TenantBacklogs, TierBacklogs};
use crate::{HeldSteps, Owner};

/// Fuel that each step costs in addition to its expressions, for its rows and journal records.
const STEP_COST: u64 = 50;
/// A step is expensive if it uses more fuel than this, which is about 1 ms.
const EXPENSIVE_FUEL: u64 = 10_000;
/// Maximum number of idle flows whose virtual time is remembered.
/// With more, all of them start again from the current virtual time, even those that have used more than their share.
const REMEMBERED_MAX: usize = 10_000;

/// The pending steps of one flow.
#[derive(Debug, Default)]
struct FlowQueue {
    steps: VecDeque<StepId>,
    virtual_time: u64,
    /// Whether the flow's last step was expensive.
    is_expensive: bool,
    tier: Tier,
}

/// The pending built-in steps of all flows.
#[derive(Debug, Default)]
pub(super) struct Ready {
    queues: BTreeMap<Owner, FlowQueue>,
    /// Flows whose next step may run, ordered by virtual time.
    order: BTreeSet<(u64, Owner)>,
    /// Flows whose steps may not begin, because the disk is nearly full.
    held: Vec<Owner>,
    /// Virtual times of idle flows, if they are later than `now`.
    ahead: BTreeMap<Owner, u64>,
    tenants: TenantBacklogs,
    pub by_tier: TierBacklogs,
    /// Virtual time of the flow whose step ran last.
    now: u64,
    len: usize,
}

impl Ready {
    /// Adds a step to its flow's queue.
    pub fn push(&mut self, flow: Owner, environment: &str, step: StepId) {
        self.len += 1;
        if let Some(queue) = self.queues.get_mut(&flow) {
            queue.steps.push_back(step);
            self.tenants.add(flow.tenant, false);
            self.by_tier.add(queue.tier);
            return;
        }
        self.tenants.add(flow.tenant, true);
        let tier = Tier::of(flow.tenant, environment);
        self.by_tier.add(tier);
        let ahead = self.ahead.remove(&flow).unwrap_or_default();
        let virtual_time = ahead.max(self.now);
        self.order.insert((virtual_time, flow));
        let queue = FlowQueue {
            steps: VecDeque::from([step]),
            virtual_time,
            is_expensive: virtual_time - self.now > EXPENSIVE_FUEL,
            tier,
        };
        self.queues.insert(flow, queue);
    }

    /// Removes and returns the next step of the flow with the lowest virtual time. Passes over flows whose steps are held,
    /// until [`release_held`](Self::release_held).
    pub fn pop(&mut self, held: &HeldSteps) -> Option<(Owner, StepId)> {
        let (at, flow) = loop {
            let (at, flow) = self.order.pop_first()?;
            if !held.contains(flow) {
                break (at, flow);
            }
            self.held.push(flow);
        };
        self.now = at;
        let next = at + STEP_COST * self.weight(flow.tenant);
        let queue = self.queues.get_mut(&flow)?;
        let step = queue.steps.pop_front()?;
        self.len -= 1;
        (queue.virtual_time, queue.is_expensive) = (next, false);
        let is_last = queue.steps.is_empty();
        self.tenants.remove(flow.tenant, is_last);
        self.by_tier.remove(queue.tier);
        if is_last {
            self.queues.remove(&flow);
            self.remember(flow, next);
        } else {
            self.order.insert((next, flow));
        }
        Some((flow, step))
    }

    /// Lets the flows continue that were held.
    pub fn release_held(&mut self) {
        for flow in self.held.drain(..) {
            if let Some(queue) = self.queues.get_mut(&flow) {
                queue.virtual_time = queue.virtual_time.max(self.now);
                self.order.insert((queue.virtual_time, flow));
            }
        }
    }

    /// Returns true if there is a step that may run.
    pub fn has_next(&self) -> bool {
        !self.order.is_empty()
    }

    /// Returns true if the next step belongs to a flow whose last step was expensive.
    pub fn is_next_expensive(&self) -> bool {
        let next = self.order.first();
        let next = next.and_then(|(_, flow)| self.queues.get(flow));
        next.is_some_and(|queue| queue.is_expensive)
    }

    /// Returns by how much the virtual time of the tenant's flows advances for each unit of fuel.
    fn weight(&self, tenant: TenantId) -> u64 {
        match self.tenants.len() {
            0 | 1 => 1,
            _ => self.tenants.of(tenant).flows.max(1) as u64,
        }
    }

    /// Adds the fuel that a step has used to the virtual time of its flow.
    pub fn charge(&mut self, flow: Owner, fuel: u64) {
        if fuel == 0 {
            return;
        }
        let is_expensive = fuel > EXPENSIVE_FUEL;
        let fuel = fuel * self.weight(flow.tenant);
        if let Some(queue) = self.queues.get_mut(&flow) {
            queue.is_expensive = is_expensive;
            self.order.remove(&(queue.virtual_time, flow));
            queue.virtual_time += fuel;
            self.order.insert((queue.virtual_time, flow));
        } else {
            let at = self.ahead.get(&flow).copied().unwrap_or(self.now);
            self.remember(flow, at + fuel);
        }
    }

    fn remember(&mut self, flow: Owner, at: u64) {
        if self.ahead.len() >= REMEMBERED_MAX {
            let now = self.now;
            self.ahead.retain(|_, at| *at > now);
            if self.ahead.len() >= REMEMBERED_MAX {
                self.ahead.clear();
            }
        }
        self.ahead.insert(flow, at);
    }

    /// Returns the number of pending steps of all flows.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of pending steps of one flow.
    pub fn len_of(&self, flow: &Owner) -> usize {
        self.queues.get(flow).map_or(0, |queue| queue.steps.len())
    }

    /// Returns the number of pending steps of each tenant.
    pub const fn tenants(&self) -> &TenantBacklogs {
        &self.tenants
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::{ExecutionId, FlowId, PartitionId};

    use super::*;

    fn flow(number: u64) -> Owner {
        flow_of(0, number)
    }

    fn flow_of(tenant: u32, number: u64) -> Owner {
        Owner {
            tenant: TenantId(tenant),
            flow: FlowId::new(0, PartitionId(1), number),
        }
    }

    fn step(number: u32) -> StepId {
        StepId {
            execution: ExecutionId([0; 16]),
            step: number,
        }
    }

    #[test]
    fn flows_with_equal_costs_take_turns() {
        let mut ready = Ready::default();
        (0..100).for_each(|n| ready.push(flow(1), "", step(n)));
        ready.push(flow(2), "", step(200));
        let of_tenant = ready.tenants().of(TenantId::DEFAULT);
        assert_eq!((ready.len(), ready.len_of(&flow(1))), (101, 100));
        assert_eq!((of_tenant.steps, of_tenant.flows), (101, 2));
        let order: Vec<u32> = (0..4)
            .filter_map(|_| ready.pop(&HeldSteps::None))
            .map(|(_, s)| s.step)
            .collect();
        assert_eq!(order, [0, 200, 1, 2]);
    }

    #[test]
    fn light_flow_runs_first_until_it_has_cost_as_much_as_heavy_flow() {
        let mut ready = Ready::default();
        let (heavy, light) = (flow(1), flow(2));
        ready.push(heavy, "", step(0));
        assert_eq!(ready.pop(&HeldSteps::None), Some((heavy, step(0))));
        ready.charge(heavy, 10 * STEP_COST);
        // The next step arrives while the flow is idle. Its virtual time is still remembered.
        ready.push(heavy, "", step(1));
        for n in 0..9 {
            ready.push(light, "", step(100 + n));
            assert_eq!(ready.pop(&HeldSteps::None), Some((light, step(100 + n))));
        }
        (0..9).for_each(|n| ready.push(light, "", step(200 + n)));
        let next: Vec<Owner> = (0..4)
            .filter_map(|_| ready.pop(&HeldSteps::None))
            .map(|(f, _)| f)
            .collect();
        assert!(next.contains(&heavy), "{next:?}");
    }

    #[test]
    fn tenant_with_many_flows_runs_as_many_steps_as_tenant_with_one() {
        let mut ready = Ready::default();
        for n in 0..100 {
            (0..10).for_each(|number| ready.push(flow_of(1, number), "", step(n)));
            ready.push(flow_of(2, 0), "", step(n));
        }
        let mut of_one = 0;
        for _ in 0..100 {
            let (flow, _) = ready.pop(&HeldSteps::None).expect("a step");
            ready.charge(flow, 3 * STEP_COST);
            of_one += usize::from(flow.tenant == TenantId(2));
        }
        assert!((45..=55).contains(&of_one), "{of_one}");
    }

    #[test]
    fn idle_flow_gains_no_priority() {
        let mut ready = Ready::default();
        (0..100).for_each(|n| ready.push(flow(1), "", step(n)));
        (0..50).for_each(|_| assert!(ready.pop(&HeldSteps::None).is_some()));
        (0..100).for_each(|n| ready.push(flow(2), "", step(n)));
        let of_second = (0..20)
            .filter_map(|_| ready.pop(&HeldSteps::None))
            .filter(|(f, _)| *f == flow(2));
        assert_eq!(of_second.count(), 10);
    }
}
