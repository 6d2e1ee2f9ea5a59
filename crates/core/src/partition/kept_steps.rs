//! Limits the steps in memory. The largest executions keep only an outline: their row, counters and joins.
//!
//! Nearly all work needs one step, which [`read_step`](Partition::read_step) reads again. Code that goes over all steps calls
//! [`hydrate`](Partition::hydrate) first. To remove whole executions instead would be far slower, because their counters are not
//! stored: each of 100,000 timers would read 100,000 rows.

use std::collections::BTreeMap;

use tidemill_rows::{
    Stored as _,
    key::after_prefix,
    table::{StepRow, StepState, step_key, step_of_key, steps_prefix},
};
use tidemill_types::{ExecutionId, StepId};

use super::{Partition, budget::fuel_of_rows, execution::Execution};
use crate::write_buffer::{Damage, Rows};

/// About this many arrivals at a join need the memory of one step.
const ARRIVALS_PER_STEP: usize = 16;

impl Execution {
    /// Removes the steps from memory, except the two that explain a failure to people and to a calling flow.
    fn reduce_to_outline(&mut self) {
        self.pass_ended_steps();
        let kept = [self.cause(), self.step_that_may_have_acted()];
        let kept = kept.into_iter().flatten();
        self.steps = kept
            .map(|(number, step)| (*number, Box::new(step.clone())))
            .collect();
        self.is_outline = true;
    }

    /// Advances `ended_before` as far as the steps in memory allow.
    fn pass_ended_steps(&mut self) {
        while self
            .steps
            .get(&self.ended_before)
            .is_some_and(|step| !step.state.is_live())
        {
            self.ended_before += 1;
        }
    }

    /// Adds steps from their rows to an outline. Those in memory may be newer, so they stay.
    fn add_stored(
        &mut self,
        steps: impl IntoIterator<Item = (u32, Box<StepRow>)>,
    ) -> Result<(), Damage> {
        for (number, step) in steps {
            // A former leader can see the rows of its successor, which do not match its counters.
            if step.revision > self.row.revision {
                return Err(Damage::Missing(format!("the last change of step {number}")));
            }
            self.steps.entry(number).or_insert(step);
        }
        Ok(())
    }

    /// Returns its memory, in steps.
    fn size(&self) -> usize {
        let arrivals: usize = self.joins.values().map(Vec::len).sum();
        self.steps.len() + arrivals / ARRIVALS_PER_STEP
    }
}

impl Partition {
    /// Reduces the largest executions to outlines, if there are too many steps in memory. All changes must be written.
    pub(super) fn release_steps(&mut self) {
        let most = self.config.steps_kept_max;
        if self.steps_added <= most {
            return;
        }
        self.steps_added = 0;
        // Each slice of a redrive needs all steps.
        let all = self
            .executions
            .iter()
            .filter(|(_, it)| it.row.redrive.is_none());
        let mut sizes: Vec<_> = all.map(|(id, it)| (it.size(), *id)).collect();
        let mut total: usize = sizes.iter().map(|(size, _)| size).sum();
        sizes.sort_unstable();
        let mut of_waiting = 0;
        while total > most
            && let Some((size, id)) = sizes.pop()
        {
            total -= size;
            let execution = &mut self.executions[id];
            execution.reduce_to_outline();
            // Outlines with joins are not small, and they may wait for years.
            if execution.only_waits() && !execution.joins.is_empty() {
                of_waiting += execution.size();
                if of_waiting > 4 * most {
                    let gone = self.executions.remove(&id);
                    self.skip_notification(id, gone);
                }
            }
        }
    }

    /// Reads an execution with all its steps into memory, if necessary. Returns false like
    /// [`read_outline`](Self::read_outline).
    pub(super) fn hydrate(&mut self, id: ExecutionId, rows: &dyn Rows) -> Result<bool, Damage> {
        let exists = self.read_outline(id, rows)?;
        if exists && self.executions[id].is_outline {
            let steps = self.stored_steps(id, 0, usize::MAX, rows)?;
            let execution = &mut self.executions[id];
            execution.add_stored(steps)?;
            execution.is_outline = false;
        }
        Ok(exists)
    }

    /// Reads a step and the outline of its execution into memory, if necessary. Returns the state of the step, or `None` if it
    /// does not exist.
    pub(super) fn read_step(
        &mut self,
        id: StepId,
        rows: &dyn Rows,
    ) -> Result<Option<StepState>, Damage> {
        if !self.read_outline(id.execution, rows)? {
            return Ok(None);
        }
        let execution = &mut self.executions[id.execution];
        let state = execution.steps.get(&id.step).map(|step| step.state);
        if state.is_some() || !execution.is_outline {
            return Ok(state);
        }
        let step = self.writes.read::<StepRow>(rows, &step_key(id))?;
        let state = step.as_ref().map(|step| step.state);
        execution.add_stored(step.map(|step| (id.step, Box::new(step))))?;
        self.count_read_steps(1);
        Ok(state)
    }

    /// Reads the steps for the next slice of an execution that is ending.
    pub(super) fn read_steps_to_end(
        &mut self,
        id: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let count = self.items_at_once_max(2);
        let execution = &mut self.executions[id];
        if !execution.is_outline || execution.row.steps as usize <= count {
            return self.hydrate(id, rows).map(drop);
        }
        execution.pass_ended_steps();
        let from = execution.ended_before;
        let steps = self.stored_steps(id, from, count, rows)?;
        self.executions[id].add_stored(steps)
    }

    /// Returns up to `count` steps of an execution as their rows have them, from a number on.
    pub(super) fn stored_steps(
        &mut self,
        execution: ExecutionId,
        step: u32,
        count: usize,
        rows: &dyn Rows,
    ) -> Result<BTreeMap<u32, Box<StepRow>>, Damage> {
        let from = step_key(StepId { execution, step });
        let to = after_prefix(&steps_prefix(execution));
        let mut steps = BTreeMap::new();
        for (key, value) in self.writes.scan(rows, &from, &to, count)? {
            let id = step_of_key(&key).ok_or_else(|| Damage::Missing("a step's number".into()))?;
            steps.insert(id.step, Box::new(StepRow::from_bytes(value)?));
        }
        self.count_read_steps(steps.len());
        Ok(steps)
    }

    fn count_read_steps(&mut self, count: usize) {
        self.steps_added += count;
        self.spend(fuel_of_rows(count));
    }
}
