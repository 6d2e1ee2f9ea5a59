//! `concurrency` of a flow: executions with the same key form a line, and only the first ones run.
//!
//! Each execution that has not ended has one row in its line, and [`end`](Partition::end) deletes it. Nothing else is
//! stored: what to do next follows from these rows, for a new leader too. So no place can leak. The end of an execution only
//! marks its line as due, and [`pass_turns`](Partition::pass_turns) begins the next one while the batch has room.
//!
//! An execution that waits is `running` without live steps. It keeps the rules of its version, like any execution. One that
//! is set aside keeps its place, because its key must keep its order. Trials take no turns: a draft must not stop real work.

mod lines;

use tidemill_flow::Plan;
use tidemill_rows::{
    Hash, Stored as _,
    journal::{NewRecord, kind},
    key::{self, Table, after_prefix},
    table::{
        ExecutionRow, ExecutionState, Message, Timer, TimerKind, TurnRow, execution_key, turn_key,
        turn_of_key,
    },
};
use tidemill_types::{ExecutionId, FlowId, StepId, flow::Overlap, limits::KEY_WAITING_MAX};

pub(super) use self::lines::Lines;
use self::lines::Move;
use super::{Partition, SYSTEM, armed::cancel_reason, budget::fuel_of_bytes, disk_use::owner_of};
use crate::{
    Culprit, Owner, Rejection,
    write_buffer::{Damage, Rows},
};

impl Partition {
    /// Rebuilds the lines from their rows.
    pub(super) fn recover_lines(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        const PART: usize = 10_000;
        let prefix = key::prefix(self.writes.partition(), Table::Turn);
        let (mut from, to) = (prefix.to_vec(), after_prefix(&prefix));
        loop {
            let part = self.writes.scan(rows, &from, &to, PART)?;
            let Some((last, _)) = part.last() else {
                return Ok(());
            };
            from = key::after(last);
            for (key, value) in part {
                let (flow, key, number, execution) =
                    turn_of_key(&key).ok_or_else(|| Damage::Missing("a turn's parts".into()))?;
                let turn = match TurnRow::from_bytes(value) {
                    Ok(turn) => turn,
                    Err(damage) => {
                        self.leave_damaged(StepId { execution, step: 0 }, damage.into(), rows)?;
                        // The execution's row has the same content.
                        let row = self.stored_turn(execution, rows)?;
                        row.ok_or_else(|| Damage::Missing(format!("the turn of {execution}")))?
                    }
                };
                let turn = TurnRow {
                    key,
                    number,
                    ..turn
                };
                self.lines.push(flow, execution, &turn);
            }
        }
    }

    fn stored_turn(&self, id: ExecutionId, rows: &dyn Rows) -> Result<Option<TurnRow>, Damage> {
        let row = self.writes.read::<ExecutionRow>(rows, &execution_key(id))?;
        Ok(row.and_then(|row| row.turn))
    }

    /// Returns the key of a first message, or `None` if the flow has no `concurrency`.
    pub(super) fn key_of(
        &mut self,
        plan: &Plan,
        message: &Message,
    ) -> Result<Option<Hash>, Rejection> {
        let Some(concurrency) = &plan.concurrency else {
            return Ok(None);
        };
        let mut fuel = fuel_of_bytes(message.data.len());
        let key = concurrency.key(message, self.writes.now(), &mut fuel);
        self.spend(fuel);
        key.map(Some)
            .map_err(|reason| Rejection::invalid("message", format!("has no key: {reason}")))
    }

    /// Rejects the command if too many executions wait for this key.
    pub(super) fn check_key(&self, flow: FlowId, key: Option<Hash>) -> Result<(), Rejection> {
        let waiting = key.map_or(0, |key| self.lines.state((flow, key)).1);
        if waiting < KEY_WAITING_MAX {
            return Ok(());
        }
        let most = KEY_WAITING_MAX as u64;
        Err(Rejection::KeyFull { most })
    }

    /// Adds an execution that has started or is redriven to its line, if it has a key. Starts its timeout and returns true
    /// if it may run now. An execution that is not `is_new` has old data, so it cancels no other one.
    pub(super) fn take_turn(&mut self, id: ExecutionId, key: Option<Hash>, is_new: bool) -> bool {
        let execution = &mut self.executions[id];
        if let (Some(key), Some(concurrency)) = (key, &execution.plan.concurrency) {
            let Owner { tenant, flow } = owner_of(&execution.row);
            let (running, waiting, number) = self.lines.state((flow, key));
            let waits = waiting > 0 || running >= concurrency.max as usize;
            let turn = TurnRow {
                key,
                number,
                waits,
                max: concurrency.max,
                cancels_waiting: is_new && !concurrency.overlap.is_queue(),
                cancels_running: is_new && concurrency.overlap == Overlap::CancelPrevious,
                tenant,
            };
            self.lines.push(flow, id, &turn);
            self.writes.put(turn_key(flow, &turn, id), turn.to_bytes());
            execution.row.turn = Some(turn);
            if waits {
                let queued = NewRecord {
                    number: (running + waiting) as u64,
                    ..NewRecord::of(kind::EXECUTION_QUEUED, SYSTEM)
                };
                self.record_execution(id, queued);
                return false;
            }
        }
        self.start_timeout(id);
        true
    }

    /// Sets the timer for the flow's `timeout`. The caller has touched the execution.
    fn start_timeout(&mut self, id: ExecutionId) {
        let execution = &mut self.executions[id];
        if let Some(ms) = execution.plan.timeout_ms {
            let due = self.writes.now().plus_millis(ms);
            execution.row.deadline = Some(due);
            self.add_timer(Timer::of_execution(TimerKind::ExecutionTimeout, id, due));
        }
    }

    /// Removes an execution that ends from its line.
    pub(super) fn end_turn(&mut self, id: ExecutionId) {
        let row = &mut self.executions[id].row;
        if let Some(turn) = &mut row.turn {
            turn.waits = false;
            let (flow, turn) = (row.flow, turn.clone());
            self.leave_line(flow, &turn, id);
        }
    }

    pub(super) fn leave_line(&mut self, flow: FlowId, turn: &TurnRow, id: ExecutionId) {
        self.writes.delete(turn_key(flow, turn, id));
        self.lines.remove((flow, turn.key), turn.number);
    }

    /// Begins the executions whose turn has come, and cancels those that newer ones replace. Uses at most one of `parts`
    /// equal parts of the batch's room.
    pub(super) fn pass_turns(&mut self, parts: usize, rows: &dyn Rows) -> Result<(), Damage> {
        self.lines.end_pauses(self.writes.now());
        if !self.lines.has_due() || self.holds_all_steps() {
            return Ok(());
        }
        let before = self.batch_used();
        while self.has_room()
            && self.has_used_at_most(parts, before)
            && let Some(next) = self.lines.pop_move()
        {
            let culprit = Culprit::Execution(next.id);
            self.work_on(culprit, |partition| partition.make_move(next, rows))?;
            // An execution with only built-in steps ends here, so that the next one can begin in the same batch.
            self.run_few_builtins(rows)?;
        }
        Ok(())
    }

    fn make_move(&mut self, next: Move, rows: &dyn Rows) -> Result<(), Damage> {
        let (id, (flow, key)) = (next.id, next.line);
        if !self.is_readable(id, rows)? {
            return Ok(());
        }
        self.read_outline(id, rows)?;
        let row = self.executions.get(&id).map(|execution| &execution.row);
        let running = row.filter(|row| !row.state.is_ended());
        let Some(turn) = running.and_then(|row| row.turn.clone()) else {
            // No way here is known. The others must not wait for ever.
            let turn = TurnRow {
                key,
                number: next.number,
                ..TurnRow::default()
            };
            self.leave_line(flow, &turn, id);
            self.report_stray(StepId {
                execution: id,
                step: 0,
            });
            return Ok(());
        };
        if next.successor.is_some() && !is_replaceable(&self.executions[id].plan, &turn) {
            self.lines.spare(next);
            return Ok(());
        }
        self.lines.note(next);
        let known = self.known_flow(flow, rows)?;
        let cancelling = known.filter(|known| known.row.cancel_at.is_some());
        let reason = match (next.successor, cancelling) {
            (Some(successor), _) => format!("replaced by {successor}, which has the same key"),
            // `cancel_slice` has not come to this execution yet.
            (None, Some(known)) => cancel_reason(&known.row).to_owned(),
            (None, None) => {
                self.begin_turn(id, turn);
                return Ok(());
            }
        };
        self.end_early(id, ExecutionState::Cancelled, &reason, (SYSTEM, ""), rows)
    }

    /// Runs an execution that has waited: from its beginning, or from its dead steps.
    fn begin_turn(&mut self, id: ExecutionId, mut turn: TurnRow) {
        turn.waits = false;
        let row = &mut self.executions[id].row;
        self.writes
            .put(turn_key(row.flow, &turn, id), turn.to_bytes());
        row.turn = Some(turn);
        self.touch(id);
        self.record_execution(id, NewRecord::of(kind::EXECUTION_DEQUEUED, SYSTEM));
        self.start_timeout(id);
        if self.is_redriving(id) {
            self.redrive_slice(id);
        } else {
            self.add_roots(id);
        }
    }
}

/// Returns true if the version of an execution lets a newer one cancel it. The successor may have another version, whose
/// `overlap` must not drop a message that was accepted under `queue`.
fn is_replaceable(plan: &Plan, turn: &TurnRow) -> bool {
    match plan.concurrency.as_ref().map(|own| own.overlap) {
        None | Some(Overlap::Queue) => false,
        Some(Overlap::QueueOne) => turn.waits,
        Some(Overlap::CancelPrevious) => true,
    }
}
