//! Limits the backlog that running executions create.
//!
//! A `transform` with `items` has no effect elsewhere, so it waits while the backlog is full. It stays pending, and the steps of a
//! node keep their order. Of the other waiting steps, only those of more deeply nested lists count against it. So the deepest ones
//! never wait for each other.
//!
//! Of all other steps, the leader learns only afterwards how many messages they have. They fail far above the limit.

use std::collections::BTreeMap;

use tidemill_flow::{EdgeIndex, Join};
use tidemill_rows::table::ErrorRow;
use tidemill_types::{FlowId, StepId, Timestamp, limits::BACKLOG_DEFAULT, sharing::Tier};

use super::{Partition, budget::fuel_of_rows, steps::error};
use crate::{Owner, Turns};

/// A step or a flow with up to this many steps is not the cause of a full backlog.
const FEW_STEPS: usize = 100;
/// From this multiple of its tier's backlog on, even the items of flows with few steps wait.
const ALL_WAIT_FROM: usize = 2;
/// From this multiple on, a step may create only a few others. From twice as much on, none.
const FAILS_FROM: usize = 4;
/// Number of waiting flows of a tier that the leader looks at in a millisecond.
const FLOWS_PER_MS: u64 = 32;

/// The steps that wait until the backlog has room for their items.
#[derive(Debug, Default)]
pub(super) struct FanOuts(BTreeMap<Tier, Waiting>);

/// Those of one tier.
#[derive(Debug, Default)]
struct Waiting {
    /// By the `items_depth` of their nodes.
    steps: BTreeMap<usize, Turns<FlowId, (FlowId, StepId)>>,
    /// The step that is in its queue again. The next one follows when its items are counted.
    released: Option<StepId>,
    /// The earliest time for the next search.
    search_at: Timestamp,
    /// True if the backlog may have changed since the last search.
    must_search: bool,
}

impl FanOuts {
    pub fn len(&self) -> usize {
        self.tiers().map(|tier| self.of_tier(*tier, 0)).sum()
    }

    pub fn tiers(&self) -> impl Iterator<Item = &Tier> {
        self.0.keys()
    }

    /// Returns the number of a tier's steps from a depth on.
    pub fn of_tier(&self, tier: Tier, depth: usize) -> usize {
        let all = self
            .0
            .get(&tier)
            .into_iter()
            .flat_map(|it| it.steps.range(depth..));
        all.map(|(_, flows)| flows.len()).sum()
    }

    /// The same for a flow.
    pub fn of_flow(&self, flow: FlowId, depth: usize) -> usize {
        let all = self.0.values().flat_map(|it| it.steps.range(depth..));
        all.map(|(_, flows)| flows.len_of(&flow)).sum()
    }

    pub fn next_due(&self) -> Option<Timestamp> {
        self.0
            .values()
            .filter_map(|it| it.must_search.then_some(it.search_at))
            .min()
    }

    /// Notes that it is a step's turn. Returns true if it has waited here before.
    pub fn begin(&mut self, tier: Tier, step: StepId) -> bool {
        let waiting = self.0.get_mut(&tier);
        waiting.is_some_and(|it| it.released.take_if(|id| *id == step).is_some())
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
        let node = execution.node(step.node);
        let depth = node.items_depth;
        let waits = node.returns_items
            && (self.fan_outs.of_flow(flow, depth) > 0
                || !self.has_room_for_items(tier, flow, depth));
        if waits {
            let waiting = self.fan_outs.0.entry(tier).or_default();
            waiting
                .steps
                .entry(depth)
                .or_default()
                .push(flow, (flow, id));
            self.spend(fuel_of_rows(1));
        }
        waits
    }

    /// Lets the next step of each tier run for which the backlog has room again.
    pub(super) fn release_fan_outs(&mut self) {
        let now = self.writes.now();
        let mut tiers = Vec::new();
        self.fan_outs.0.retain(|tier, it| {
            it.must_search = it.released.is_none() && now < it.search_at;
            if it.released.is_none() && !it.must_search {
                tiers.push(*tier);
            }
            it.released.is_some() || !it.steps.is_empty()
        });
        for tier in tiers {
            self.release_fan_out(tier);
        }
    }

    fn release_fan_out(&mut self, tier @ Tier { tenant, .. }: Tier) -> Option<()> {
        let mut passed = 0;
        let mut deepest_first = self.fan_outs.0.get(&tier)?.steps.iter().rev();
        let found = deepest_first.find_map(|(depth, flows)| {
            let flow = flows.in_turn().find(|&flow| {
                passed += 1;
                self.has_room_for_items(tier, flow, *depth)
                    && !self.held.contains(Owner { tenant, flow })
            });
            flow.map(|flow| (*depth, flow))
        });
        let waiting = self.fan_outs.0.get_mut(&tier)?;
        waiting.search_at = self.writes.now().plus_millis(passed / FLOWS_PER_MS);
        let (depth, flow) = found?;
        let flows = waiting.steps.get_mut(&depth)?;
        let (_, (_, step)) = flows.pop_if(|(of, _)| *of == flow)?;
        if flows.is_empty() {
            waiting.steps.remove(&depth);
        }
        waiting.released = Some(step);
        self.builtins.push_front(tier, flow, step);
        Some(())
    }

    fn has_room_for_items(&self, tier: Tier, flow: FlowId, depth: usize) -> bool {
        let of_flow = self.queued_of_flow(flow) + self.fan_outs.of_flow(flow, depth + 1);
        let of_tier = self.queued_of_tier(tier) + self.fan_outs.of_tier(tier, depth + 1);
        let tier_max = match of_flow > FEW_STEPS {
            true => part_of(tier, self.config.backlog_max),
            false => self.emergency_at(tier, ALL_WAIT_FROM),
        };
        of_flow < self.config.flow_backlog_max && of_tier < tier_max
    }

    /// Returns a multiple of a tier's backlog. A limit below the default is only meant to slow the causes down early.
    fn emergency_at(&self, tier: Tier, multiple: usize) -> usize {
        multiple * part_of(tier, self.config.backlog_max.max(BACKLOG_DEFAULT))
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
        let most = self.emergency_at(tier, FAILS_FROM);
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
        if (pending >= most && created > FEW_STEPS)
            || (pending >= 2 * most && grows && self.pending_of_flow(row.flow) > FEW_STEPS)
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
