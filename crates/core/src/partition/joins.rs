//! Runs the flow nodes with `join: all`, once no earlier step can send them another message.
//!
//! A dead step still can, after a redrive. So the join waits, and the failed execution keeps its arrivals. See
//! docs/adr/0034-whole-joins.md.

use std::collections::BTreeMap;

use tidemill_flow::{NodeIndex, Plan};
use tidemill_rows::{
    key::after_prefix,
    table::{StepRow, StepState, join_key, joins_prefix},
};
use tidemill_types::{ExecutionId, level::Feature};

use super::{Partition, routing::COMPARISONS_PER_FUEL};
use crate::write_buffer::{Damage, Rows};

/// Returns true if a step is dead, and would send messages after a redrive. With `wait: false`, it may have sent its input on.
pub(super) fn holds_joins(plan: &Plan, step: &StepRow) -> bool {
    step.state == StepState::Dead
        && !(plan.nodes[step.node as usize].is_detached && step.outputs > 0)
}

/// Updates the number of the steps at a place, such as a flow node, for which something is true, after a change of one
/// of them. No number is 0.
pub(super) fn count_at<K: Ord + Copy>(counts: &mut BTreeMap<K, u32>, node: K, was: bool, is: bool) {
    if was == is {
        return;
    }
    let count = counts.entry(node).or_insert(0);
    *count = *count + u32::from(is) - u32::from(was);
    if *count == 0 {
        counts.remove(&node);
    }
}

impl Partition {
    /// Runs every `join: all` flow node that has received messages and can receive no more.
    pub(super) fn fire_joins(&mut self, id: ExecutionId) {
        let execution = &self.executions[id];
        if execution.joins.is_empty() || execution.row.state.is_ended() {
            return;
        }
        let waits_for_dead = self.level >= Feature::WholeJoins.level();
        let dead = execution.dead_at.keys().filter(|_| waits_for_dead);
        let busy = execution
            .joins
            .keys()
            .chain(execution.live_at.keys())
            .chain(dead);
        // One pass is enough: the joins after one that fires now wait for its step.
        let is_quiet = |join: &u32| {
            let upstream = &execution.node(*join).upstream;
            !busy
                .clone()
                .any(|node| upstream.binary_search(&NodeIndex(*node)).is_ok())
        };
        let quiet: Vec<u32> = execution.joins.keys().copied().filter(is_quiet).collect();
        let compared = execution.joins.len() * busy.count();
        self.spend(compared as u64 / COMPARISONS_PER_FUEL);
        for node in quiet {
            let mut arrivals = self.executions[id].joins.remove(&node).unwrap_or_default();
            self.forget_arrivals(id, node, 0..arrivals.len());
            // Group the messages by edge. The stable sort keeps the order of arrival within each edge.
            arrivals.sort_by_key(|input| input.edge);
            self.add_step(id, NodeIndex(node), arrivals, Default::default());
        }
    }

    /// Deletes the rows of messages that have arrived at a join.
    pub(super) fn forget_arrivals(
        &mut self,
        id: ExecutionId,
        node: u32,
        numbers: std::ops::Range<usize>,
    ) {
        for arrival in numbers {
            self.writes.delete(join_key(id, node, arrival as u32));
        }
    }

    /// Deletes the rows of all messages that wait at the joins of an execution.
    pub(super) fn drop_arrivals(&mut self, id: ExecutionId, rows: &dyn Rows) -> Result<(), Damage> {
        // Few executions have any, and each deletion of a range slows down later reads.
        let prefix = joins_prefix(id);
        if !self
            .writes
            .scan(rows, &prefix, &after_prefix(&prefix), 1)?
            .is_empty()
        {
            self.writes.delete_prefix(prefix);
        }
        Ok(())
    }
}
