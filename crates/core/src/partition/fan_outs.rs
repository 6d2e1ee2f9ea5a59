//! Limits the backlog that running executions create.
//!
//! A `transform` with `items` has no effect elsewhere, so it waits while the backlog is full. It stays pending, and the steps of a
//! flow keep their order. Those that wait do not count for this rule, so they never wait for each other.
//!
//! Of all other steps, the leader learns only afterwards how many messages they have. They fail far above the limit.

use std::collections::BTreeMap;

use tidemill_flow::{EdgeIndex, Join};
use tidemill_rows::table::ErrorRow;
use tidemill_types::{FlowId, StepId, limits::BACKLOG_DEFAULT, sharing::Tier};

use super::{Partition, budget::fuel_of_rows, steps::error};
use crate::{Owner, Turns};

/// A step or a flow with up to this many steps is not the cause of a full backlog.
const FEW_STEPS: usize = 100;
/// From this multiple of its tier's backlog on, a step may create only a few others. From twice as much on, none.
const FAILS_FROM: usize = 4;

/// The steps that wait until the backlog has room for their items.
#[derive(Debug, Default)]
pub(super) struct FanOuts {
    waiting: BTreeMap<Tier, Turns<FlowId, (FlowId, StepId)>>,
    /// The step of each tier that is in its queue again. The next one follows when its items are counted.
    released: BTreeMap<Tier, StepId>,
}

impl FanOuts {
    pub fn len(&self) -> usize {
        self.waiting.values().map(Turns::len).sum()
    }

    pub fn tiers(&self) -> impl Iterator<Item = &Tier> {
        self.waiting.keys()
    }

    pub fn of_tier(&self, tier: Tier) -> usize {
        self.waiting.get(&tier).map_or(0, Turns::len)
    }

    pub fn of_flow(&self, flow: FlowId) -> usize {
        self.waiting.values().map(|flows| flows.len_of(&flow)).sum()
    }

    /// Notes that it is a step's turn. Returns true if it has waited here before.
    pub fn begin(&mut self, tier: Tier, step: StepId) -> bool {
        self.released.get(&tier) == Some(&step) && self.released.remove(&tier).is_some()
    }
}

/// Returns the part of a partition's backlog that the starts of one tier can fill.
const fn part_of(tier: Tier, backlog: usize) -> usize {
    if tier.is_test {
        backlog.div_ceil(4)
    } else {
        backlog
    }
}

impl Partition {
    /// Lets a pending step wait if it returns items, and the backlog has no room for them. Returns false if it may run.
    pub(super) fn postpone_fan_out(&mut self, id: StepId) -> bool {
        let (execution, step) = self.executions.step(id);
        let row = &execution.row;
        let (flow, tier) = (row.flow, Tier::of(row.tenant, &row.environment));
        let waits = execution.node(step.node).returns_items
            && (self.fan_outs.of_flow(flow) > 0
                || self.is_tier_full(tier)
                || self.is_flow_full(flow));
        if waits {
            self.fan_outs
                .waiting
                .entry(tier)
                .or_default()
                .push(flow, (flow, id));
            self.spend(fuel_of_rows(1));
        }
        waits
    }

    /// Lets the next step of each tier run for which the backlog has room again.
    pub(super) fn release_fan_outs(&mut self) {
        if self.fan_outs.waiting.is_empty() {
            return;
        }
        let mut waiting = std::mem::take(&mut self.fan_outs.waiting);
        waiting.retain(|tier, flows| {
            let may_run = |&(flow, _): &(FlowId, StepId)| {
                let tenant = tier.tenant;
                !self.is_flow_full(flow) && !self.held.contains(Owner { tenant, flow })
            };
            if !self.fan_outs.released.contains_key(tier)
                && !self.is_tier_full(*tier)
                && let Some((flow, (_, step))) = flows.pop_if(may_run)
            {
                self.fan_outs.released.insert(*tier, step);
                self.builtins.push_front(*tier, flow, step);
            }
            !flows.is_empty()
        });
        self.fan_outs.waiting = waiting;
    }

    fn is_tier_full(&self, tier: Tier) -> bool {
        self.queued_of_tier(tier) >= part_of(tier, self.config.backlog_max)
    }

    fn is_flow_full(&self, flow: FlowId) -> bool {
        self.queued_of_flow(flow) >= self.config.flow_backlog_max
    }

    /// Returns the error of a step whose messages would add to a backlog that is far above its limit.
    pub(super) fn check_fan_out(
        &self,
        id: StepId,
        routes: &[Vec<EdgeIndex>],
    ) -> Result<(), ErrorRow> {
        if self.backlog().steps < BACKLOG_DEFAULT {
            return Ok(());
        }
        let (execution, step) = self.executions.step(id);
        let (row, node) = (&execution.row, execution.node(step.node));
        let tier = Tier::of(row.tenant, &row.environment);
        // A low limit is meant to reject starts early, and not to fail steps.
        let most = FAILS_FROM * part_of(tier, self.config.backlog_max.max(BACKLOG_DEFAULT));
        let targets = routes
            .iter()
            .flatten()
            .map(|edge| execution.plan.edges[edge.index()].target);
        let created = targets
            .filter(|target| execution.node(target.0).join != Join::All)
            .count();
        // A step that was pending leaves its place to one other. Any number of steps can wait for the same moment.
        let grows = created > usize::from(node.wait.is_none() && node.wait_for.is_none());
        let pending = self.pending_of(tier);
        let of_flow = || self.queued_of_flow(row.flow) + self.fan_outs.of_flow(row.flow);
        if (pending >= most && created > FEW_STEPS)
            || (pending >= 2 * most && grows && of_flow() > FEW_STEPS)
        {
            let reason = format!(
                "the step's messages would add {created} to {pending} pending steps, far more than limits.backlog allows: \
                 run more workers, cancel executions or raise the limit, and then redrive"
            );
            return Err(error("BACKLOG_LIMIT", reason, true));
        }
        Ok(())
    }
}
