//! Retention: removes the rows of a finished execution. Its journal records stay.

use tidemill_rows::{
    Stored,
    journal::{NewRecord, kind},
    key::after_prefix,
    table::{
        ExecutionRow, Timer, TimerKind, execution_by_flow_key, execution_key,
        execution_requests_prefix, message_key, messages_prefix, plan_version_key, step_key,
        steps_prefix, unsuccessful_key,
    },
};
use tidemill_types::{ExecutionId, StepId, Timestamp};

use super::{Partition, SYSTEM, activity::Counted, disk_use::owner_of};
use crate::write_buffer::{Damage, Rows};

/// Maximum number of rows that are deleted one by one. For more rows, one range deletion is cheaper for RocksDB than
/// many tombstones. For fewer rows it costs more, because range tombstones slow down every later read.
const SINGLE_DELETES_MAX: u32 = 256;

impl Partition {
    /// Removes an execution whose retention has ended.
    pub(super) fn retire(&mut self, id: ExecutionId, rows: &dyn Rows) -> Result<(), Damage> {
        // Write changes first, because the numbers of steps and messages are read from the execution's row.
        // The steps and messages themselves are deleted without reading them.
        self.flush();
        let Some(row) = self.writes.read::<ExecutionRow>(rows, &execution_key(id))? else {
            self.report_stray(StepId {
                execution: id,
                step: 0,
            });
            return Ok(());
        };
        if !row.state.is_ended() {
            return Ok(());
        }
        if let Some(due) = self.kept_longer(&row, rows)? {
            self.retire_later(id, row, due);
            return Ok(());
        }
        self.writes.record(&NewRecord {
            tenant: row.tenant,
            flow: Some(row.flow),
            execution: Some(id),
            version: row.version,
            ..NewRecord::of(kind::EXECUTION_RETIRED, SYSTEM)
        });
        self.remove_execution(id, &row, rows)
    }

    /// Removes the rows of an execution without reading its steps and messages.
    pub(super) fn remove_execution(
        &mut self,
        id: ExecutionId,
        row: &ExecutionRow,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        self.keep_result(id, row, rows)?;
        let (flow, steps, messages) = (row.flow, row.steps, row.messages);
        let requests = execution_requests_prefix(row.tenant, id);
        let to = after_prefix(&requests);
        let most = SINGLE_DELETES_MAX as usize;
        let found = self.writes.scan(rows, &requests, &to, most)?;
        if found.len() < most {
            for (key, _) in found {
                self.writes.delete(key);
            }
        } else {
            self.writes.delete_prefix(requests);
        }
        if steps + messages <= SINGLE_DELETES_MAX {
            for step in 0..steps {
                self.writes.delete(step_key(StepId {
                    execution: id,
                    step,
                }));
            }
            for message in 0..messages {
                self.writes.delete(message_key(id, message));
            }
        } else {
            self.writes.delete_prefix(steps_prefix(id));
            self.writes.delete_prefix(messages_prefix(id));
        }
        if row.dead > 0 {
            self.drop_arrivals(id, rows)?;
        }
        if let Some(turn) = row.turn.as_ref().filter(|_| !row.state.is_ended()) {
            self.leave_line(flow, turn, id);
        }
        self.note_activity(Counted::new(id, row), Some(row.state), None);
        self.flow_sizes.change(owner_of(row), row.bytes, 0);
        // The index tells which flow the request belongs to.
        self.release_start_request(id, row, rows)?;
        self.writes.delete(execution_by_flow_key(flow, id));
        if row.is_trial() {
            // No other execution runs this draft.
            self.writes.delete(plan_version_key(flow, row.version));
            self.plans.remove(flow, row.version);
        }
        if row.state.is_unsuccessful() {
            self.writes.delete(unsuccessful_key(row.tenant, id));
        }
        self.writes.delete(execution_key(id));
        self.executions.remove(&id);
        self.touched.remove(&id);
        self.forget_if_unused(flow, rows)
    }

    /// Returns the new end of the retention if clock jumps have extended it.
    /// Returns `None` if the execution can be removed now.
    fn kept_longer(
        &mut self,
        row: &ExecutionRow,
        rows: &dyn Rows,
    ) -> Result<Option<Timestamp>, Damage> {
        let Some(ended_at) = row.ended_at else {
            return Ok(None);
        };
        let skipped_ms = self.jumps.skipped_ms(ended_at);
        if skipped_ms == 0 {
            return Ok(None);
        }
        let retention_ms = self
            .retention_ms(row, rows)?
            .unwrap_or(self.config.retention_ms);
        let due = ended_at.plus_millis(retention_ms.saturating_add(skipped_ms));
        Ok((due > self.writes.now()).then_some(due))
    }

    /// Returns for how long an execution is kept. `None` if its version no longer compiles: to fail here would cost two
    /// epochs for each of its executions.
    pub(super) fn retention_ms(
        &mut self,
        row: &ExecutionRow,
        rows: &dyn Rows,
    ) -> Result<Option<u64>, Damage> {
        match self.plan(row.flow, row.version, rows) {
            Err(Damage::Plan { .. }) => Ok(None),
            plan => Ok(Some(plan?.retention_ms.unwrap_or(self.config.retention_ms))),
        }
    }

    pub(super) fn retire_later(&mut self, id: ExecutionId, mut row: ExecutionRow, due: Timestamp) {
        row.retire_at = Some(due);
        self.writes.put(execution_key(id), row.to_bytes());
        // Nothing else has changed, so the execution need not be read into memory.
        if let Some(execution) = self.executions.get_mut(&id) {
            execution.row.retire_at = Some(due);
        }
        self.add_timer(Timer::of_execution(TimerKind::Retire, id, due));
    }
}
