//! Ends executions that still have live steps, because they were cancelled or have timed out.
//!
//! With very many live steps this takes several batches, so that no batch gets too large and other
//! work does not wait for long. The first batch marks the execution as ending. From then on it gets
//! no new steps, and an event that would continue one of its steps cancels the step instead. The
//! timer for the next slice is stored, so a new leader continues where the previous one stopped.

use tidemill_rows::{
    journal::{NewRecord, kind},
    table::{EndingRow, ExecutionState, StepState, Timer, TimerKind},
};
use tidemill_types::{ExecutionId, StepId, TaskId};

use super::{Partition, execution::step_bytes, timers::SLICE_PAUSE_MS};
use crate::{
    Culprit, Decider as _,
    command::PartitionEffect,
    write_buffer::{Damage, Rows},
};

/// Number of rows that the end of a live step writes: its own row, its
/// journal record, and the deletion of its queue entry, lease or timer.
const ROWS_PER_STEP: usize = 3;

impl Partition {
    /// Ends an execution together with all its live steps. This takes one batch or several. Its outline must be in memory.
    pub(super) fn end_early(
        &mut self,
        id: ExecutionId,
        state: ExecutionState,
        reason: &str,
        (actor, request_id): (&str, &str),
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        if !self.is_ending(id) {
            self.read_steps_to_end(id, rows)?;
        }
        self.begin_ending(id, state, reason, actor, request_id);
        Ok(())
    }

    /// Like [`end_early`](Self::end_early), but the first batch ends only steps that are in memory.
    pub(super) fn begin_ending(
        &mut self,
        id: ExecutionId,
        state: ExecutionState,
        reason: &str,
        actor: &str,
        request_id: &str,
    ) {
        let now = self.writes.now();
        self.stop_skipping(Culprit::Execution(id));
        self.stop_redrive(id);
        let fits = !self.executions[id].is_outline && self.fits_whole(id);
        let execution = &mut self.executions[id];
        if execution.row.ending.is_some() {
            return;
        }
        let live = execution.row.live;
        if state == ExecutionState::TimedOut {
            let steps = execution.steps.values().filter(|step| step.state.is_live());
            let mut nodes = steps.map(|step| &step.node).chain(execution.live_at.keys());
            if let Some(node) = nodes.next() {
                execution.row.failed_node = execution.node(*node).id.to_string();
            }
        }
        execution.row.ending = Some(EndingRow {
            state,
            reason: reason.into(),
            actor: actor.into(),
            request_id: request_id.into(),
            next_at: now,
        });
        self.touch(id);
        if !fits {
            // Remove the timer for the execution's timeout. Otherwise it could end the execution a second time.
            if let Some(due) = self.executions[id].row.deadline.take() {
                self.remove_timer(Timer::of_execution(TimerKind::ExecutionTimeout, id, due));
            }
            self.record_execution(
                id,
                NewRecord {
                    detail: state.as_str(),
                    number: u64::from(live),
                    request_id,
                    ..NewRecord::of(kind::EXECUTION_ENDING, actor)
                },
            );
        }
        self.end_slice(id, fits);
    }

    /// Returns true if the batch has room to end all live steps of an execution.
    fn fits_whole(&self, id: ExecutionId) -> bool {
        let execution = &self.executions[id];
        let arrivals: usize = execution.joins.values().map(Vec::len).sum();
        let live = execution.row.live as usize;
        let rows = live * ROWS_PER_STEP + arrivals;
        // Compare the number of rows first. Only if it fits, add up the sizes of all steps.
        if self.batch_len() + rows > self.config.batch.rows.max(ROWS_PER_STEP) {
            return live + arrivals <= 1;
        }
        let steps = execution.steps.values().filter(|step| step.state.is_live());
        let bytes: usize = steps.map(|step| step_bytes(step)).sum();
        live + arrivals <= 1 || self.batch_bytes() + bytes <= self.config.batch.bytes
    }

    /// Ends live steps until the batch is full, or all of them if `fits` is true.
    /// After the last step, ends the execution.
    pub(super) fn end_slice(&mut self, id: ExecutionId, fits: bool) {
        let now = self.writes.now();
        let mut left = match fits {
            true => usize::MAX,
            false => {
                (self.config.batch.rows.saturating_sub(self.batch_len()) / ROWS_PER_STEP).max(1)
            }
        };
        let execution = &mut self.executions[id];
        let Some(ending) = execution.row.ending.clone() else {
            return;
        };
        let mut arrivals = Vec::new();
        while left > 0
            && let Some(mut join) = execution.joins.first_entry()
        {
            // Remove arrivals from the end of the list, because the number of an arrival is its position in the list.
            let count = join.get().len();
            let keep = count.saturating_sub(left);
            join.get_mut().truncate(keep);
            arrivals.push((*join.key(), keep..count));
            left -= count - keep;
            if keep == 0 {
                join.remove();
            }
        }
        let live: Vec<u32> = execution
            .steps
            .iter()
            .filter(|(_, step)| step.state.is_live())
            .map(|(number, _)| *number)
            .take(left)
            .collect();
        for (node, numbers) in arrivals {
            self.forget_arrivals(id, node, numbers);
        }
        for (done, number) in live.into_iter().enumerate() {
            if !fits && done > 0 && !self.has_room() {
                break;
            }
            let step = StepId {
                execution: id,
                step: number,
            };
            // Otherwise, the step would work on beside the next execution with the same key.
            if let Some((attempt, session)) = self.work.holder_of(step) {
                let task = TaskId { step, attempt };
                self.effects
                    .push(PartitionEffect::LeaseCancelled { task, session });
            }
            self.take_out(step);
            self.cancel_step(step, &ending.actor);
        }
        let execution = &mut self.executions[id];
        if execution.live_at.is_empty() && execution.joins.is_empty() {
            execution.row.ending = None;
            let EndingRow {
                state,
                reason,
                actor,
                request_id,
                ..
            } = ending;
            return self.end(id, state, &reason, &actor, &request_id);
        }
        let due = now.plus_millis(SLICE_PAUSE_MS);
        if let Some(ending) = &mut execution.row.ending {
            ending.next_at = due;
        }
        self.touch(id);
        self.add_timer(Timer::of_execution(TimerKind::Ending, id, due));
    }

    fn cancel_step(&mut self, step: StepId, actor: &str) {
        let now = self.writes.now();
        self.cancel_calls(step);
        self.stop_asking_for_signal(step);
        self.change_step(step, |step| {
            step.state = StepState::Cancelled;
            step.ended_at = Some(now);
            step.due_at = None;
        });
        self.record_step(step, NewRecord::of(kind::STEP_CANCELLED, actor));
    }

    /// Returns true if the execution is ending. It then gets no new steps.
    pub(super) fn is_ending(&self, id: ExecutionId) -> bool {
        self.executions[id].row.ending.is_some()
    }

    /// Cancels a live step if its execution is ending. Returns false if the step may continue.
    /// The caller has already removed the step from its queue, lease or timer.
    pub(super) fn cancel_if_ending(&mut self, step: StepId) -> bool {
        let Some(ending) = &self.executions[step.execution].row.ending else {
            return false;
        };
        let actor = ending.actor.clone();
        self.cancel_step(step, &actor);
        true
    }
}
