//! Queues of pending built-in steps. Tenants share the leader's time according to the cost of their steps, and so do
//! the two tiers of each tenant, and the flows of each tier.
//!
//! This is hierarchical start-time fair queueing (Goyal, Vin and Cheng, 1996). Each tier and each flow has a virtual time, which
//! advances by the cost of its steps. The earliest flow of the earliest tier runs next. So a tier waits for only one expensive
//! step of another, however many flows that one has.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidemill_types::{FlowId, StepId, sharing::Tier};

use super::{backlog::TierBacklogs, budget::fuel_of_rows};
use crate::{HeldSteps, Owner};

/// A step is expensive if it uses more fuel than this, which is about 1 ms.
const EXPENSIVE_FUEL: u64 = 10_000;
/// Maximum number of idle members whose virtual time is remembered.
/// With more, all of them start again from the current virtual time, even those that have used more than their share.
const REMEMBERED_MAX: usize = 10_000;

/// The order in which tiers run, or the flows of one tier.
#[derive(Debug, Default)]
struct Order<K> {
    /// The members that have a step to run, by virtual time.
    active: BTreeSet<(u64, K)>,
    times: BTreeMap<K, u64>,
    /// Virtual time at which the last step began.
    now: u64,
}

impl<K: Copy + Ord> Order<K> {
    /// Makes a member active. Returns by how much it has used more than its share.
    fn join(&mut self, member: K) -> u64 {
        if self.times.len() > self.active.len() + REMEMBERED_MAX {
            self.times = self.active.iter().map(|&(at, key)| (key, at)).collect();
        }
        let at = self.times.entry(member).or_default();
        *at = self.now.max(*at);
        self.active.insert((*at, member));
        *at - self.now
    }

    fn first(&self) -> Option<K> {
        self.active.first().map(|(_, member)| *member)
    }

    /// Gives the first member its turn. With `is_last`, it is no longer active.
    fn begin(&mut self, is_last: bool) {
        self.now = self.active.first().map_or(self.now, |(at, _)| *at);
        if is_last {
            self.active.pop_first();
        }
    }

    fn charge(&mut self, member: K, cost: u64) {
        let at = self.times.entry(member).or_insert(self.now);
        if self.active.remove(&(*at, member)) {
            self.active.insert((*at + cost, member));
        }
        *at += cost;
    }
}

/// The pending steps of one flow.
#[derive(Debug)]
struct FlowQueue {
    steps: VecDeque<StepId>,
    /// Whether the flow's last step was expensive.
    is_expensive: bool,
    tier: Tier,
}

/// The pending built-in steps of all flows.
#[derive(Debug, Default)]
pub(super) struct Ready {
    queues: BTreeMap<FlowId, FlowQueue>,
    tiers: Order<Tier>,
    flows: BTreeMap<Tier, Order<FlowId>>,
    /// Flows whose steps may not begin, because the disk is nearly full.
    held: Vec<(Tier, FlowId)>,
    pub by_tier: TierBacklogs,
    len: usize,
}

impl Ready {
    /// Adds a step to the end of its flow's queue.
    pub fn push(&mut self, tier: Tier, flow: FlowId, step: StepId) {
        self.make_room(tier, flow).push_back(step);
    }

    /// Makes a step the next one of its flow.
    pub fn push_front(&mut self, tier: Tier, flow: FlowId, step: StepId) {
        self.make_room(tier, flow).push_front(step);
    }

    /// Counts a new step, and returns the queue for it.
    fn make_room(&mut self, tier: Tier, flow: FlowId) -> &mut VecDeque<StepId> {
        let queue = self.queues.entry(flow).or_insert_with(|| {
            self.tiers.join(tier);
            FlowQueue {
                steps: VecDeque::new(),
                is_expensive: self.flows.entry(tier).or_default().join(flow) > EXPENSIVE_FUEL,
                tier,
            }
        });
        self.len += 1;
        self.by_tier.add(queue.tier, queue.steps.is_empty());
        &mut queue.steps
    }

    fn next(&self) -> Option<(Tier, FlowId)> {
        let tier = self.tiers.first()?;
        Some((tier, self.flows.get(&tier)?.first()?))
    }

    /// Removes and returns the next step. The turn passes with [`charge`](Self::charge). Passes over flows whose steps are held,
    /// until [`release_held`](Self::release_held).
    pub fn pop(&mut self, held: &HeldSteps) -> Option<(Tier, FlowId, StepId)> {
        loop {
            let (tier @ Tier { tenant, .. }, flow) = self.next()?;
            let (flows, queue) = (self.flows.get_mut(&tier)?, self.queues.get_mut(&flow)?);
            let (is_held, is_last) = (
                held.contains(Owner { tenant, flow }),
                queue.steps.len() == 1,
            );
            flows.begin(is_held || is_last);
            self.tiers.begin(flows.active.is_empty());
            if is_held {
                self.held.push((tier, flow));
                continue;
            }
            let step = queue.steps.pop_front()?;
            if is_last {
                self.queues.remove(&flow);
            }
            self.len -= 1;
            self.by_tier.remove(tier, is_last);
            return Some((tier, flow, step));
        }
    }

    /// Lets the flows continue that were held.
    pub fn release_held(&mut self) {
        for (tier, flow) in self.held.drain(..) {
            self.tiers.join(tier);
            self.flows.entry(tier).or_default().join(flow);
        }
    }

    /// Returns true if there is a step that may run.
    pub fn has_next(&self) -> bool {
        !self.tiers.active.is_empty()
    }

    /// Returns true if the next step belongs to a flow whose last step was expensive.
    pub fn is_next_expensive(&self) -> bool {
        let next = self.next().and_then(|(_, flow)| self.queues.get(&flow));
        next.is_some_and(|queue| queue.is_expensive)
    }

    /// Adds the cost of a step to the virtual times: the fuel that it has used, and the rows that it has written.
    pub fn charge(&mut self, tier: Tier, flow: FlowId, fuel: u64, rows: usize) {
        if let Some(queue) = self.queues.get_mut(&flow) {
            queue.is_expensive = fuel > EXPENSIVE_FUEL;
        }
        let cost = fuel + fuel_of_rows(rows.max(1));
        self.flows.entry(tier).or_default().charge(flow, cost);
        // A tenant gets no more time with two tiers than with one.
        let is_test = !tier.is_test;
        let has_both = self.by_tier.of(Tier { is_test, ..tier }).steps > 0;
        self.tiers
            .charge(tier, if has_both { 2 * cost } else { cost });
    }

    /// Returns the number of pending steps of all flows.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of pending steps of one flow.
    pub fn len_of(&self, flow: FlowId) -> usize {
        self.queues.get(&flow).map_or(0, |queue| queue.steps.len())
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::{ExecutionId, PartitionId, TenantId};

    use super::*;

    /// Adds steps to a flow. They have its number.
    fn add(ready: &mut Ready, (tenant, environment): (u32, &str), step: u32, count: usize) {
        let tier = Tier::of(TenantId(tenant), environment);
        let (flow, execution) = (
            FlowId::new(0, PartitionId(1), step.into()),
            ExecutionId([0; 16]),
        );
        (0..count).for_each(|_| ready.push(tier, flow, StepId { execution, step }));
    }

    /// Runs steps that each write a number of rows. Returns their flows.
    fn run(ready: &mut Ready, count: usize, rows: usize) -> Vec<u32> {
        let one = |_| {
            let (tier, flow, id) = ready.pop(&HeldSteps::None).expect("a step");
            ready.charge(tier, flow, 0, rows);
            id.step
        };
        (0..count).map(one).collect()
    }

    #[test]
    fn flows_with_equal_costs_take_turns() {
        let mut ready = Ready::default();
        add(&mut ready, (0, ""), 1, 100);
        add(&mut ready, (0, ""), 2, 1);
        let of_tier = ready.by_tier.of(Tier::default());
        assert_eq!((ready.len(), of_tier.steps, of_tier.flows), (101, 101, 2));
        assert_eq!(run(&mut ready, 4, 1), [1, 2, 1, 1]);
    }

    #[test]
    fn light_flow_runs_first_until_it_has_cost_as_much_as_heavy_flow() {
        let mut ready = Ready::default();
        add(&mut ready, (0, ""), 1, 1);
        run(&mut ready, 1, 4);
        // The next step arrives while the flow is idle. Its virtual time is still remembered.
        add(&mut ready, (0, ""), 1, 1);
        add(&mut ready, (0, ""), 2, 9);
        assert_eq!(run(&mut ready, 6, 1), [2, 2, 2, 2, 1, 2]);
    }

    #[test]
    fn tenant_with_many_flows_runs_as_many_steps_as_tenant_with_one() {
        let mut ready = Ready::default();
        (1..6).for_each(|flow| add(&mut ready, (1, ""), flow, 100));
        (6..11).for_each(|flow| add(&mut ready, (1, "staging"), flow, 100));
        add(&mut ready, (2, ""), 0, 100);
        let of_one = run(&mut ready, 100, 3)
            .into_iter()
            .filter(|flow| *flow == 0);
        assert_eq!(of_one.count(), 50);
    }

    #[test]
    fn production_waits_for_one_expensive_step_of_many_flows_in_staging() {
        let mut ready = Ready::default();
        (1..=30).for_each(|flow| add(&mut ready, (0, "staging"), flow, 9));
        run(&mut ready, 1, 30_000);
        add(&mut ready, (0, ""), 99, 10);
        assert_eq!(run(&mut ready, 10, 5), [99; 10]);
    }

    #[test]
    fn idle_flow_gains_no_priority() {
        for other in [(0, ""), (1, "")] {
            let mut ready = Ready::default();
            add(&mut ready, (0, ""), 1, 100);
            run(&mut ready, 50, 1);
            add(&mut ready, other, 2, 100);
            assert_eq!(run(&mut ready, 6, 1), [2, 1, 2, 1, 2, 1]);
        }
    }
}
