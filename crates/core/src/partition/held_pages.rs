//! Holds the steps for further pages back, until the next nodes have caught up.
//!
//! Otherwise, a long list would fill the queues faster than these nodes empty them. And where the last write wins, a short page
//! would overtake the one before it. A step that removes a file is held in the same way, until all its pages are read.
//! See docs/adr/0035-ordered-pages.md.

use std::collections::{BTreeMap, VecDeque};

use tidemill_flow::{Builtin, NodeIndex, PlanNode, connector::unread_file};
use tidemill_rows::{
    Stored as _,
    table::{QueueRow, RedriveRow, StepRow, queue_key},
};
use tidemill_types::{ExecutionId, StepId, file_id::only_movable, limits::PAGE_WAITS_AT_STEPS};

use super::{
    Partition, SYSTEM, execution::Execution, joins::count_at, routing::COMPARISONS_PER_FUEL,
    steps::error, work::tier,
};

/// This many `subflow` steps hold a page back like one other step: the called flows may work, but also wait for a person.
const CALLS_PER_STEP: u32 = 100;
/// Each call after a join carries this many files at most.
const ABANDONED_FILES_MAX: usize = 100;
/// A step remembers at most this many files of earlier reads. Only a loop has so many reads in a row.
const OUTER_FILES_MAX: usize = 8;

/// The code of a step for a further page that has died, because an earlier page is dead.
pub(super) const EARLIER_PAGE_FAILED: &str = "EARLIER_PAGE_FAILED";

/// The held steps of an execution by list and flow node, the oldest first. Neither the map nor a queue is empty.
pub(super) type HeldPages = BTreeMap<(u32, u32), VecDeque<(StepId, QueueRow)>>;

/// Returns whether steps wait for the pages of a node, or its pages for other steps.
pub(super) fn has_order(node: &PlanNode) -> bool {
    node.has_pages && (node.loses_its_file || !node.page_waits_for.is_empty())
}

/// Adds a file to those that the steps after this one must not have removed.
pub(super) fn add_unread_file(step: &mut StepRow, file: u64) {
    let outer = std::mem::replace(&mut step.unread_file, file);
    if outer != 0 {
        step.outer_files.push(outer);
    }
    if step.outer_files.len() > OUTER_FILES_MAX {
        // The first reads may be around the loop, and the last ones are in its present round.
        step.outer_files.remove(OUTER_FILES_MAX / 2);
    }
}

/// The numbers of the steps of an execution that come from lists with an order, by list and flow node. Each file of a folder is a list
/// of its own, and must not hold up the others.
#[derive(Debug, Default)]
pub(super) struct Lists {
    live: BTreeMap<(u32, u32), u32>,
    dead: BTreeMap<(u32, u32), u32>,
}

impl Lists {
    /// Counts a change of a step. `was` and `is` say whether it is live, and whether it is dead with work left.
    pub fn count(&mut self, step: &StepRow, was: [bool; 2], is: [bool; 2]) {
        if step.list != 0 {
            count_at(&mut self.live, (step.list, step.node), was[0], is[0]);
            count_at(&mut self.dead, (step.list, step.node), was[1], is[1]);
        }
    }
}

impl Execution {
    /// Returns the numbers of the live steps of a list by node, or those of the dead ones. A step after a join has the list 0, which
    /// stands for all steps.
    fn steps_of(&self, list: u32, are_dead: bool) -> impl Iterator<Item = (u32, u32)> {
        let (of_lists, of_all) = match are_dead {
            true => (&self.lists.dead, &self.dead_at),
            false => (&self.lists.live, &self.live_at),
        };
        let own = of_lists.range((list, 0)..=(list, u32::MAX));
        let all = of_all.iter().take_while(move |_| list == 0);
        own.map(|((_, node), count)| (*node, *count))
            .chain(all.map(|(node, count)| (*node, *count)))
    }

    /// Returns a node with live or with dead steps of a list that a step of `held` must not overtake.
    fn earlier_page_at(&self, list: u32, held: &PlanNode, are_dead: bool) -> Option<u32> {
        let mut nodes = self.steps_of(list, are_dead).map(|(node, _)| node);
        nodes.find(|node| held.page_waits_for.binary_search(&NodeIndex(*node)).is_ok())
    }

    /// Returns a node at which an earlier page is dead. With `new`, the next execution would read on anyway.
    fn dead_page_at(&self, list: u32, held: &PlanNode) -> Option<u32> {
        self.earlier_page_at(list, held, true)
            .filter(|_| !held.keeps_place)
    }

    /// Returns whether a step would remove a file whose read has followed an error edge.
    fn would_remove_unread(&self, step: &StepRow) -> bool {
        let (held, unread) = (self.node(step.node), &self.row.unread_lists);
        let is_unread = match step.list {
            0 => !unread.is_empty(),
            list => unread.binary_search(&list).is_ok() && self.may_come_from_abandoned_file(step),
        };
        is_unread && held.is_held_removal() && !held.takes_bad_files
    }

    /// One list has several files if a loop or other pages lead to their reads.
    fn may_come_from_abandoned_file(&self, step: &StepRow) -> bool {
        let files = &self.row.abandoned_files;
        let are_all_known = (1..ABANDONED_FILES_MAX).contains(&files.len()) && !files.contains(&0);
        let mut own = step.outer_files.iter().chain([&step.unread_file]);
        !are_all_known || own.any(|file| files.contains(file))
    }

    /// Returns the files that a flow must not remove if this step calls it.
    pub(super) fn unread_files(&self, step: &StepRow) -> Vec<u64> {
        let mut files = self.row.files_to_keep().to_vec();
        files.extend((step.unread_file != 0).then_some(step.unread_file));
        files.extend(&step.outer_files);
        // The step on the error edge itself has a list, so it can have the file moved away.
        if step.list == 0 {
            files.extend(&self.row.abandoned_files);
        }
        files
    }

    /// Returns how many of the `held` steps of a list and node may go on now, and whether they must end without running.
    fn due_pages(
        &self,
        (list, at): (u32, u32),
        held: &VecDeque<(StepId, QueueRow)>,
    ) -> (usize, bool) {
        let node = self.node(at);
        if self.earlier_page_at(list, node, false).is_some() {
            return (0, false);
        }
        let stops = self.dead_page_at(list, node).is_some();
        if stops || !node.is_held_removal() {
            return (held.len(), stops);
        }
        let steps = held.iter().map_while(|(id, _)| self.steps.get(&id.step));
        let skipped = steps
            .take(PAGE_WAITS_AT_STEPS as usize)
            .take_while(|step| self.would_remove_unread(step))
            .count();
        if skipped > 0 {
            return (skipped, true);
        }
        // Each page removes the same file. At the same time, they would take it away from each other.
        let is_quiet = self
            .steps_of(list, false)
            .any(|live| live == (at, held.len() as u32));
        (usize::from(is_quiet), false)
    }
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

    /// Queues a new or a redriven step. One for a further page must wait for the earlier pages that are redriven with it.
    pub(super) fn enqueue_in_order(&mut self, id: StepId) {
        let (execution, step) = self.executions.step(id);
        let node = execution.node(step.node);
        let is_ordered_page = !node.page_waits_for.is_empty() && !step.place.is_empty();
        let row = QueueRow {
            is_held: is_ordered_page || node.is_held_removal(),
            ..self.queue_row(id)
        };
        self.enqueue_as(id, row);
    }

    /// Handles a step for a further page or a removal that is in the leader's own queue. It dies if an earlier page is dead, so that the
    /// execution can fail, and a redrive continues in order. It follows no error edge, because that would end the list.
    pub(super) fn hold_or_stop_page(&mut self, id: StepId) {
        let (execution, step) = self.executions.step(id);
        let held = execution.node(step.node);
        if execution.would_remove_unread(step) {
            let reason =
                "the file was not removed here, because its read has followed an error edge"
                    .to_owned();
            self.writes.delete(queue_key(id));
            // The flow has handled the error, so the execution must not fail.
            self.mark_dead(id, error(EARLIER_PAGE_FAILED, reason, true));
            let actor = SYSTEM.into();
            self.skip_step(
                id,
                &RedriveRow {
                    actor,
                    ..RedriveRow::default()
                },
            );
            return self.settle(id.execution);
        }
        let dead = execution.dead_page_at(step.list, held);
        let Some(node) = dead.filter(|_| !self.is_redriving(id.execution)) else {
            return self.hold_page(id);
        };
        let (what, loss) = match held.is_held_removal() {
            true => (
                "the file stays, because a page",
                ", which removes the file although rows are missing",
            ),
            false => ("this page was not read, because an earlier one", ""),
        };
        let reason = format!(
            "{what} has failed at the node {:?}: redrive both, or skip that step and redrive this one{loss}",
            execution.node(node).id
        );
        self.writes.delete(queue_key(id));
        self.mark_dead(id, error(EARLIER_PAGE_FAILED, reason, true));
        self.settle(id.execution);
    }

    /// Notes that a step follows an error edge, if other pages would remove the file that it could not read.
    pub(super) fn note_unread_list(&mut self, id: StepId) {
        self.note_abandoned_file(id);
        let (execution, step) = self.executions.step(id);
        if execution.node(step.node).loses_its_file {
            // Nothing comes from a list without a first page, but a join may get the pages of another sheet.
            let list = if step.place.is_empty() { 0 } else { step.list };
            let unread = &mut self.executions[id.execution].row.unread_lists;
            if let Err(at) = unread.binary_search(&list) {
                unread.insert(at, list);
            }
        }
    }

    /// Notes the file of such a step for the flows that are called on the error edge, or after a join. Both could remove it.
    fn note_abandoned_file(&mut self, id: StepId) {
        let (execution, step) = self.executions.step(id);
        if execution.node(step.node).builtin != Some(Builtin::Table) {
            return;
        }
        let (file, list) = (unread_file(&step.place), step.list);
        if step.place.is_empty() {
            return;
        }
        // 0 stands for a file that an older release has not named.
        if file != 0 {
            self.change_step(id, |step| add_unread_file(step, only_movable(file)));
        }
        let files = &mut self.executions[id.execution].row.abandoned_files;
        if list != 0 && files.len() < ABANDONED_FILES_MAX {
            files.push(file);
        }
    }

    /// Keeps a queued step from the workers until [`Self::release_pages`] finds that its time has come.
    fn hold_page(&mut self, id: StepId) {
        let (list, row) = (self.executions.step(id).1.list, self.queue_row(id));
        let held = self.held_pages.entry(id.execution).or_default();
        held.entry((list, row.node))
            .or_default()
            .push_back((id, row));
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
        let held_steps: usize = held.values().map(VecDeque::len).sum();
        let room = (held_steps + PAGE_WAITS_AT_STEPS as usize).saturating_sub(working);
        let compared = held.len() * execution.live_at.len();
        let mut released = Vec::new();
        held.retain(|key, steps| {
            if released.len() < room {
                let (due, stops) = execution.due_pages(*key, steps);
                let steps = steps.drain(..due.min(room - released.len()));
                released.extend(steps.map(|(step, row)| (step, row, stops)));
            }
            !steps.is_empty()
        });
        if held.is_empty() {
            self.held_pages.remove(&id);
        }
        self.spend(compared as u64 / COMPARISONS_PER_FUEL);
        for (step, row, stops) in released {
            if stops {
                self.builtins.push(tier(&row), row.flow, step);
            } else {
                // Lists of steps show the mark, and the next leader need not hold the step.
                self.writes.put(queue_key(step), row.to_bytes());
                self.work.enqueue(step, row, self.writes.now());
            }
        }
    }
}
