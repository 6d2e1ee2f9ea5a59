//! Handles `Redrive`: runs the dead steps of an execution again. A failed one continues from there.

use std::sync::Arc;

use tidemill_flow::HTTP_SUCCEEDED as SUCCEEDED;
use tidemill_rows::{
    journal::{NewRecord, kind},
    table::{ExecutionState, REQUEST_SUCCEEDED, RedriveRow, StepState, Timer, TimerKind},
};
use tidemill_types::{ExecutionId, StepId, error::is_outcome_unknown, limits::REDRIVE_STEPS_MAX};

use super::{
    Partition, activity::Counted, armed::ArmedFlow, budget::fuel_of_rows, cancel::fingerprint,
    repair::verb, respond::empty_reply, timers::SLICE_PAUSE_MS, wait_for::waits_unconfirmed,
};
use crate::{
    Culprit, DecideError, Owner, Rejection,
    command::{PartitionReply, RedriveExecution, Repair},
    write_buffer::Rows,
};

impl Partition {
    pub(super) fn redrive(
        &mut self,
        command: RedriveExecution,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        self.redrive_with(command, None, rows)
    }

    pub(super) fn redrive_with(
        &mut self,
        command: RedriveExecution,
        repair: Option<Repair>,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let RedriveExecution {
            scope,
            execution: id,
            mut steps,
            request_id,
            expected_ended_at,
        } = command;
        steps.sort_unstable();
        steps.dedup();
        if steps.len() > REDRIVE_STEPS_MAX {
            let reason = format!(
                "names {} steps, at most {REDRIVE_STEPS_MAX} are allowed; name none to redrive all dead ones",
                steps.len()
            );
            return Err(Rejection::invalid("steps", reason).into());
        }
        // Check this before the earlier requests: the caller may not see the execution.
        if !self.read_outline_for(&scope, id, rows)? {
            return Err(Rejection::ExecutionNotFound(id).into());
        }
        let chosen = steps.clone();
        let fingerprint = fingerprint(&verb(repair.as_ref()), &steps);
        let tenant = scope.tenant;
        if let Some(steps) = self.repeated(tenant, id, &request_id, fingerprint, rows)? {
            return Ok(PartitionReply::Redriven { steps });
        }
        let row = &self.executions[id].row;
        let state = row.state;
        // A step that still waits must be named, because its request may have arrived.
        let may_ask_again = row.awaiting_answer > 0 && !steps.is_empty() && repair.is_none();
        // Other items may wait for days, which must not hold up the repair of this one.
        let is_running = state == ExecutionState::Running
            && (row.dead > 0 || may_ask_again)
            && row.ending.is_none()
            && row.redrive.is_none()
            && expected_ended_at.is_none();
        if state != ExecutionState::Failed && !is_running {
            return Err(Rejection::NotRedrivable {
                execution: id,
                state,
            }
            .into());
        }
        if expected_ended_at.is_some() && expected_ended_at != self.executions[id].row.ended_at {
            let reason =
                "the execution has been redriven since, and has failed again: look at it again";
            return Err(Rejection::invalid("expected_ended_at", reason).into());
        }
        // A skip without a result sends no message, and is the way to close a replaced execution.
        let closes = matches!(repair, Some(Repair::Skip { result: None, .. }));
        if !closes {
            self.check_not_replaced(id, rows)?;
        }
        self.hydrate(id, rows)?;
        let is_replaced = closes
            && !self.executions[id].joins.is_empty()
            && match self.check_not_replaced(id, rows) {
                Err(DecideError::Rejected(Rejection::StartedAnew(_))) => true,
                checked => checked.map(|()| false)?,
            };
        let execution = &self.executions[id];
        let is_dead = |number: &u32| {
            execution
                .steps
                .get(number)
                .is_some_and(|step| step.state == StepState::Dead)
        };
        let asks_again = |number: &u32| {
            may_ask_again
                && execution
                    .steps
                    .get(number)
                    .is_some_and(|step| waits_unconfirmed(step))
        };
        let unconfirmed: Vec<u32> = steps.iter().copied().filter(asks_again).collect();
        if steps.is_empty() {
            steps = execution
                .steps
                .keys()
                .copied()
                .filter(|number| is_dead(number))
                .collect();
        } else if let Some(step) = steps
            .iter()
            .copied()
            .find(|number| !is_dead(number) && !asks_again(number))
        {
            return Err(Rejection::StepNotDead {
                execution: id,
                step,
            }
            .into());
        }
        let flow = execution.row.flow;
        let key = execution.row.turn.as_ref().map(|turn| turn.key);
        // Nobody could find the new steps by their flow.
        let deleted = |known: &ArmedFlow| known.row.deleted_at.is_some();
        if self.armed_flow(flow, rows)?.as_ref().is_some_and(deleted) {
            return Err(Rejection::FlowNotFound(flow.to_string()).into());
        }
        let is_called = self.executions[id].row.parent.is_some();
        self.check_backlog_of(Owner { tenant, flow }, is_called)?;
        self.check_key(flow, key)?;
        let repair = repair.map(|repair| self.check_repair(id, &chosen, repair, rows));
        let repair = repair.transpose()?;
        if is_replaced {
            // The copy runs the joins.
            self.drop_arrivals(id, rows)?;
            self.executions[id].joins.clear();
            // No step has received these messages now, so they would count as the result.
            self.keep_reply(id, empty_reply());
        }
        self.stop_skipping(Culprit::Execution(id));
        if !is_running {
            self.reopen(id);
        }
        for step in unconfirmed {
            self.end_unconfirmed_wait(
                StepId {
                    execution: id,
                    step,
                },
                &scope.actor,
            );
        }
        self.executions[id].row.has_told_of_dead = false;
        self.touch(id);
        let count = steps.len() as u32;
        self.record_execution(
            id,
            NewRecord {
                request_id: &request_id,
                number: u64::from(count),
                ..NewRecord::of(kind::EXECUTION_REDRIVEN, &scope.actor)
            },
        );
        let mut redrive = RedriveRow {
            steps: chosen,
            end: self.executions[id].row.steps,
            next_at: self.writes.now(),
            actor: scope.actor.to_string(),
            ..RedriveRow::default()
        };
        if let Some(repair) = repair {
            self.store_repair(repair, &mut redrive, rows)?;
        }
        self.executions[id].row.redrive = Some(redrive);
        if is_running || self.take_turn(id, key, false) {
            self.redrive_slice(id);
        }
        self.remember(tenant, id, &request_id, fingerprint, count);
        Ok(PartitionReply::Redriven { steps: count })
    }

    /// Makes a failed execution a running one.
    fn reopen(&mut self, id: ExecutionId) {
        let execution = &mut self.executions[id];
        let retire_at = execution.row.retire_at.take();
        execution.row.state = ExecutionState::Running;
        execution.row.ended_at = None;
        execution.row.reason.clear();
        execution.row.failed_node.clear();
        execution.row.error_code.clear();
        execution.row.deadline = None;
        if let Some(parent) = &mut execution.row.parent {
            parent.was_redriven = true;
        }
        execution.index_changed = true;
        let counted = Counted::new(id, &execution.row);
        self.note_activity(
            counted,
            Some(ExecutionState::Failed),
            Some(ExecutionState::Running),
        );
        if let Some(due) = retire_at {
            self.remove_timer(Timer::of_execution(TimerKind::Retire, id, due));
        }
    }

    /// Redrives dead steps until the batch is full. A timer continues with the rest.
    pub(super) fn redrive_slice(&mut self, id: ExecutionId) {
        let now = self.writes.now();
        let execution = &mut self.executions[id];
        let Some(mut redrive) = execution.row.redrive.take() else {
            return;
        };
        let dead: Vec<u32> = execution
            .steps
            .range(redrive.next..redrive.end)
            .filter(|(number, step)| {
                step.state == StepState::Dead
                    && (redrive.steps.is_empty() || redrive.steps.binary_search(number).is_ok())
            })
            .map(|(number, _)| *number)
            .collect();
        let plan = Arc::clone(&execution.plan);
        let is_served = |node: u32| plan.nodes[node as usize].builtin.is_some();
        self.spend(fuel_of_rows(dead.len()) / 10);
        for (done, number) in dead.into_iter().enumerate() {
            if done > 0 && !self.has_room() {
                let due = now.plus_millis(SLICE_PAUSE_MS);
                redrive.next = number;
                redrive.next_at = due;
                self.executions[id].row.redrive = Some(redrive);
                self.touch(id);
                self.add_timer(Timer::of_execution(TimerKind::Redrive, id, due));
                return;
            }
            let step = StepId {
                execution: id,
                step: number,
            };
            if redrive.skips {
                self.skip_step(step, &redrive);
                continue;
            }
            self.change_step(step, |step| {
                step.state = StepState::Pending;
                step.failures = 0;
                step.lost = 0;
                step.expired_lease = None;
                let error = step.error.as_ref().filter(|error| error.fatal);
                let is_told = error.is_some_and(|error| is_outcome_unknown(&error.code));
                let has_succeeded = step.protection == REQUEST_SUCCEEDED
                    || error.is_some_and(|error| SUCCEEDED.contains(&error.code.as_str()));
                if has_succeeded {
                    step.protection = REQUEST_SUCCEEDED;
                    step.note_unsettled();
                } else if is_told {
                    // The person has read that a request may have taken effect. Other errors, such as a 401 to a retry, say
                    // nothing about earlier attempts.
                    step.protection = 0;
                    step.unsettled_since = None;
                }
                // The worker inside a node knows more from the protection.
                let is_in_doubt = has_succeeded || (step.may_have_run && !is_told);
                step.may_have_run = is_in_doubt && !is_served(step.node);
                step.rebounds = 0;
                step.ended_at = None;
            });
            self.record_step(step, NewRecord::of(kind::STEP_REDRIVEN, &redrive.actor));
            self.enqueue_in_order(step);
        }
        self.touch(id);
        // The steps that were redriven first may already have ended.
        self.settle(id);
    }

    /// Returns true if a redrive still has dead steps to run.
    pub(super) fn is_redriving(&self, id: ExecutionId) -> bool {
        self.executions[id].row.redrive.is_some()
    }

    /// Stops a redrive, because the execution is ending.
    pub(super) fn stop_redrive(&mut self, id: ExecutionId) {
        if let Some(redrive) = self.executions[id].row.redrive.take() {
            self.touch(id);
            self.remove_timer(Timer::of_execution(TimerKind::Redrive, id, redrive.next_at));
        }
    }
}
