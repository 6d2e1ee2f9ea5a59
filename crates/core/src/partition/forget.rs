//! Handles `Forget`: removes the rows of a deleted flow.
//!
//! These are the states of its flow nodes, its plans, the ledger of its schedule and, last, the row of the flow itself.
//! Executions need their plan as long as they are kept, so the removal begins when the last execution has been removed.
//! It runs in slices. The timer for the next slice is stored, so a new leader continues where the previous one stopped.
//! The row of the flow stays for some more time, to reject a delayed `Arm`.

use tidemill_rows::{
    Key,
    journal::{NewRecord, kind},
    key::{after, after_prefix},
    table::{
        ArmedFlowRow, Timer, TimerKind, armed_flow_key, backfills_prefix,
        executions_of_flow_prefix, node_states_prefix, occurrences_prefix, plan_versions_prefix,
        schedule_control_key,
    },
};
use tidemill_types::{FlowId, TenantId};

use super::{
    Partition, SYSTEM,
    armed::{ArmedFlow, STOPPED},
    budget::{fuel_of_bytes, fuel_of_rows},
    timers::SLICE_PAUSE_MS,
};
use crate::{
    command::PartitionReply,
    write_buffer::{Damage, Rows},
};

const ROWS_READ_AT_ONCE: usize = 16;

/// How far the removal of a deleted flow has come. Deleted rows cost time when they are read, so nothing reads them a
/// second time. This is only in memory: a new leader passes them once more.
#[derive(Debug, Default)]
pub(super) struct Removal {
    /// The index entry of the flow's first execution, when it was last read. There is none before it.
    first_execution: Option<Key>,
    /// Number of tables that have no rows of the flow any more.
    tables: usize,
    /// The next table has no rows of the flow before this key.
    from: Option<Vec<u8>>,
}

impl Partition {
    /// Marks a flow as deleted, and cancels its running executions: nobody who looks for the flow could find and stop them
    /// later. Its kept signals are dropped. Its other rows are removed as soon as it has no executions.
    pub(super) fn forget(
        &mut self,
        tenant: TenantId,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, Damage> {
        // A flow that was never armed here gets a row too, because a delayed `Arm` may still arrive.
        let known = self.armed_flow(flow, rows)?.map(|known| known.row);
        let mut row = known.unwrap_or_default();
        if row.deleted_at.is_some() {
            return Ok(PartitionReply::Done { changed: false });
        }
        // The catalog deletes only inactive flows, so the schedule is normally disarmed already.
        self.disarm_schedule(flow, STOPPED, rows)?;
        row.tenant = tenant;
        row.armed = false;
        row.activation = u64::MAX;
        row.deleted_at = Some(self.writes.now());
        row.cancels = true;
        row.cancel_at = row.deleted_at;
        row.cancelled_to = None;
        self.put_armed(flow, row);
        self.cancel_slice(flow, rows)?;
        self.forget_if_unused(flow, rows)?;
        Ok(PartitionReply::Done { changed: true })
    }

    /// Begins to remove the rows of a deleted flow if it has no executions left.
    pub(super) fn forget_if_unused(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<(), Damage> {
        let Some(ArmedFlow { row }) = self.armed_flow(flow, rows)? else {
            return Ok(());
        };
        let waits = row.deleted_at.is_some() && row.forget_at.is_none();
        if waits && !self.has_executions(flow, rows)? {
            self.forget_later(flow, row, SLICE_PAUSE_MS);
        }
        Ok(())
    }

    /// Returns true if a deleted flow still has executions. It gets no new ones.
    fn has_executions(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<bool, Damage> {
        let known = self.removals.entry(flow).or_default();
        let prefix = executions_of_flow_prefix(flow);
        let from = match &known.first_execution {
            Some(first) if self.writes.get(rows, first)?.is_some() => return Ok(true),
            Some(removed) => removed.clone(),
            None => prefix.clone(),
        };
        let to = after_prefix(&prefix);
        let found = self.writes.scan(rows, &from, &to, ROWS_READ_AT_ONCE)?;
        known.first_execution = found.into_iter().next().map(|(key, _)| key);
        Ok(known.first_execution.is_some())
    }

    fn forget_later(&mut self, flow: FlowId, mut row: ArmedFlowRow, ms: u64) {
        let due = self.writes.now().plus_millis(ms);
        row.forget_at = Some(due);
        self.put_armed(flow, row);
        self.add_timer(Timer::of_flow(TimerKind::Forget, flow, due));
    }

    /// Removes rows of a deleted flow until the batch is full. A timer continues with the rest.
    pub(super) fn forget_slice(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<(), Damage> {
        let Some(ArmedFlow { row }) = self.armed_flow(flow, rows)? else {
            return Ok(());
        };
        let Some(deleted_at) = row.deleted_at else {
            return Ok(());
        };
        let prefixes = [
            node_states_prefix(flow),
            plan_versions_prefix(flow),
            // Rows of backfills refer to occurrences, so they are deleted first.
            backfills_prefix(row.tenant, flow),
            occurrences_prefix(flow),
        ];
        let mut removal = self.removals.remove(&flow).unwrap_or_default();
        while let Some(prefix) = prefixes.get(removal.tables) {
            let to = after_prefix(prefix);
            let from = removal.from.take().unwrap_or_else(|| prefix.to_vec());
            // Read only a few rows at once: a scan also reads the values, and a plan may have 1 MiB.
            let part = self.writes.scan(rows, &from, &to, ROWS_READ_AT_ONCE)?;
            let bytes: usize = part.iter().map(|(_, value)| value.len()).sum();
            self.spend(fuel_of_rows(part.len()) + fuel_of_bytes(bytes));
            match part.last() {
                Some((last, _)) if part.len() == ROWS_READ_AT_ONCE => {
                    removal.from = Some(after(last));
                }
                _ => removal.tables += 1,
            }
            for (key, _) in part {
                self.writes.delete(key);
            }
            if !self.has_room() {
                self.removals.insert(flow, removal);
                self.forget_later(flow, row, SLICE_PAUSE_MS);
                return Ok(());
            }
        }
        self.plans.remove_all_of(flow);
        let kept_ms = self.config.deleted_flow_kept_ms;
        let passed_ms = self.writes.now().millis_since(deleted_at);
        let kept_for = passed_ms.saturating_sub(self.jumps.skipped_ms(deleted_at));
        if kept_for < kept_ms {
            self.removals.insert(flow, removal);
            self.forget_later(flow, row, kept_ms - kept_for);
            return Ok(());
        }
        self.writes.delete(schedule_control_key(flow));
        self.writes.delete(armed_flow_key(flow));
        self.flows.remove(&flow);
        self.writes.record(&NewRecord {
            kind: kind::FLOW_FORGOTTEN,
            actor: SYSTEM,
            tenant: row.tenant,
            flow: Some(flow),
            ..NewRecord::default()
        });
        Ok(())
    }
}
