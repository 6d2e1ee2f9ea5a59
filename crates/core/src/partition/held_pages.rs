//! Holds the steps for further pages back, until the next nodes have caught up.
//!
//! Otherwise, a long list would fill the queues faster than these nodes empty them. And where the last write wins, a short page
//! would overtake the one before it. See docs/adr/0035-ordered-pages.md.

use std::collections::{BTreeMap, VecDeque};

use tidemill_flow::{Builtin, NodeIndex, PlanNode};
use tidemill_rows::{
    Stored as _,
    table::{QueueRow, queue_key},
};
use tidemill_types::{ExecutionId, StepId, limits::PAGE_WAITS_AT_STEPS};

use super::{
    Partition, execution::Execution, routing::COMPARISONS_PER_FUEL, steps::error, work::tier,
};

/// This many `subflow` steps hold a page back like one other step: the called flows may work, but also wait for a person.
const CALLS_PER_STEP: u32 = 100;

/// The held steps of an execution by their flow node, the oldest first. No list is empty.
pub(super) type HeldPages = BTreeMap<u32, VecDeque<(StepId, QueueRow)>>;

/// Returns a node with steps in `counts` that the next page of `paged` must not overtake.
fn earlier_page_at(paged: &PlanNode, counts: &BTreeMap<u32, u32>) -> Option<u32> {
    let mut nodes = counts.keys().copied();
    nodes.find(|node| {
        paged
            .page_waits_for
            .binary_search(&NodeIndex(*node))
            .is_ok()
    })
}

/// Returns a node at which an earlier page is dead. With `new`, the next execution would read on anyway.
fn dead_page_at(execution: &Execution, node: u32) -> Option<u32> {
    let paged = execution.node(node);
    earlier_page_at(paged, &execution.dead_at).filter(|_| !paged.keeps_place)
}

impl Partition {
    /// Queues the new step for a further page. Its row tells the next leader to hold it too.
    pub(super) fn queue_page(&mut self, id: StepId) {
        let row = QueueRow {
            is_held: true,
            ..self.queue_row(id)
        };
        self.writes.put_fresh(queue_key(id), row.to_bytes());
        self.hold_page(id);
    }

    /// Queues a redriven step. One for a further page must wait for the earlier pages that are redriven with it.
    pub(super) fn enqueue_redriven(&mut self, id: StepId) {
        let (execution, step) = self.executions.step(id);
        let is_ordered = !execution.node(step.node).page_waits_for.is_empty();
        let row = QueueRow {
            is_held: is_ordered && !step.place.is_empty(),
            ..self.queue_row(id)
        };
        self.enqueue_as(id, row);
    }

    /// Handles a step for a further page that is in the leader's own queue. It dies if an earlier page is dead, so that the
    /// execution can fail, and a redrive continues in order. It follows no error edge, because that would end the list.
    pub(super) fn hold_or_stop_page(&mut self, id: StepId) {
        let (execution, step) = self.executions.step(id);
        let dead = dead_page_at(execution, step.node);
        let Some(node) = dead.filter(|_| !self.is_redriving(id.execution)) else {
            return self.hold_page(id);
        };
        let reason = format!(
            "this page was not read, because an earlier one has failed at the node {:?}: redrive both, or skip that step and redrive this one",
            execution.node(node).id
        );
        self.writes.delete(queue_key(id));
        self.mark_dead(id, error("EARLIER_PAGE_FAILED", reason, true));
        self.settle(id.execution);
    }

    /// Keeps a queued step from the workers until [`Self::release_pages`] finds that its time has come.
    fn hold_page(&mut self, id: StepId) {
        let row = self.queue_row(id);
        let held = self.held_pages.entry(id.execution).or_default();
        held.entry(row.node).or_default().push_back((id, row));
        self.settle(id.execution);
    }

    /// Lets held steps run, while their execution has little else to do, and no earlier page could be overtaken.
    pub(super) fn release_pages(&mut self, id: ExecutionId) {
        let Some(held) = self.held_pages.get_mut(&id) else {
            return;
        };
        let execution = &self.executions[id];
        let (mut working, mut calling) = (0, 0);
        for (node, count) in &execution.live_at {
            match execution.node(*node) {
                node if node.waits() => {}
                node if node.builtin == Some(Builtin::Subflow) => calling += count,
                _ => working += count,
            }
        }
        let working = (working + calling / CALLS_PER_STEP) as usize;
        let count: usize = held.values().map(VecDeque::len).sum();
        let room = (count + PAGE_WAITS_AT_STEPS as usize).saturating_sub(working);
        let is_next =
            |node: u32| earlier_page_at(execution.node(node), &execution.live_at).is_none();
        let compared = held.len() * (execution.live_at.len() + execution.dead_at.len());
        let mut lists: Vec<_> = held.iter_mut().filter(|list| is_next(*list.0)).collect();
        let mut released = Vec::new();
        while released.len() < room
            && let Some((_, oldest)) = (lists.iter_mut())
                .filter(|(_, steps)| !steps.is_empty())
                .min_by_key(|(_, steps)| steps[0].0.step)
        {
            released.extend(oldest.pop_front());
        }
        held.retain(|_, steps| !steps.is_empty());
        if held.is_empty() {
            self.held_pages.remove(&id);
        }
        self.spend(compared as u64 / COMPARISONS_PER_FUEL);
        for (step, row) in released {
            if dead_page_at(&self.executions[id], row.node).is_some() {
                self.builtins.push(tier(&row), row.flow, step);
            } else {
                // Lists of steps show the mark, and the next leader need not hold the step.
                self.writes.put(queue_key(step), row.to_bytes());
                self.work.enqueue(step, row, self.writes.now());
            }
        }
    }
}
