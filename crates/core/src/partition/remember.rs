//! Remembers the ids of requests whose executions were removed.
//!
//! A sender may repeat a request after a lost answer, and a stranger may repeat one that he has recorded. So a short
//! retention, or somebody who deletes executions, must not free their request ids at once. The request keeps its row, which
//! contains only hashes of the message. Its key contains the id in clear, because a hash would need a second look-up for
//! each start, and most ids can be guessed from their hash.

use tidemill_rows::{
    Key, Stored as _,
    table::{
        ExecutionRow, ExecutionState, ExecutionTrigger, KEPT_REQUEST_BYTES, RequestRow, Timer,
        TimerKind, owner_of_timer_value, request_of_timer_value, return_key,
        start_request_of_account_key, timer_key,
    },
};
use tidemill_types::{ExecutionId, Timestamp, level::Feature};

use super::{Partition, disk_use::owner_of};
use crate::{
    Owner,
    write_buffer::{Damage, Rows},
};

impl Partition {
    /// Deletes the request id of an execution that is being removed, or keeps it for the rest of its time.
    pub(super) fn release_start_request(
        &mut self,
        id: ExecutionId,
        row: &ExecutionRow,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let (flow, tenant, request_id) = (row.flow, row.tenant, &row.request_id);
        let (first_key, _) = self.start_request(flow, tenant, request_id, rows)?;
        let own_key = start_request_of_account_key(flow, tenant, request_id, &row.starter);
        for key in [first_key, own_key] {
            let request: Option<RequestRow> = self.writes.read(rows, &key)?;
            let Some(request) = request.filter(|request| request.execution == id) else {
                continue;
            };
            // Its caller repeats the start until it has the result, however long the execution has taken.
            let is_call = row.trigger == ExecutionTrigger::Subflow;
            let removed_at = is_call.then_some(self.writes.now());
            let due = self.remembered_until(remembered_since(id, removed_at));
            if due <= self.writes.now() || !self.must_remember(row, rows)? {
                self.writes.delete(key);
                return Ok(());
            }
            let timer = Timer::of_execution(TimerKind::ForgetRequest, id, due);
            self.add_request_timer(timer, owner_of(row), &key);
            let request = RequestRow {
                flow: Some(flow),
                has_succeeded: row.parent.is_some() && row.state == ExecutionState::Succeeded,
                removed_at,
                ..request
            };
            self.writes.put(key, request.to_bytes());
            self.flow_sizes.change(owner_of(row), 0, KEPT_REQUEST_BYTES);
            return Ok(());
        }
        Ok(())
    }

    /// Returns until when a request is remembered whose time began at `since`. Clock jumps extend this time.
    fn remembered_until(&self, since: Timestamp) -> Timestamp {
        let kept_ms = self.config.start_request_kept_ms;
        let due = since.plus_millis(kept_ms.saturating_add(self.jumps.skipped_ms(since)));
        // The partition's time may have been set back since then.
        due.min(self.writes.now().plus_millis(kept_ms))
    }

    /// Returns false if nobody can repeat the request that has started this execution.
    fn must_remember(&mut self, row: &ExecutionRow, rows: &dyn Rows) -> Result<bool, Damage> {
        // Schedules know by themselves what they have started.
        let is_request = !matches!(
            row.trigger,
            ExecutionTrigger::Schedule | ExecutionTrigger::Backfill
        );
        if !is_request || self.level < Feature::KeptRequests.level() {
            return Ok(false);
        }
        let flow = self.known_flow(row.flow, rows)?;
        Ok(flow.is_some_and(|flow| flow.row.deleted_at.is_none()))
    }

    /// Returns the request that a timer removes, and its owner.
    pub(super) fn request_of_timer(
        &self,
        timer: Timer,
        rows: &dyn Rows,
    ) -> Result<Option<(Owner, Key)>, Damage> {
        let value = self.writes.get(rows, &timer_key(&timer))?;
        Ok(value.and_then(|value| {
            let (tenant, flow) = owner_of_timer_value(&value)?;
            Some((Owner { tenant, flow }, request_of_timer_value(&value)?))
        }))
    }

    /// Removes a request whose time is over. After a clock jump, it stays for longer.
    pub(super) fn forget_start_request(
        &mut self,
        timer: Timer,
        owner: Owner,
        request: Key,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let id = timer.step.execution;
        // A call that was redriven has a new execution with the same request id.
        let row: Option<RequestRow> = self.writes.read(rows, &request)?;
        let row = row.filter(|row| row.execution == id);
        let since = remembered_since(id, row.as_ref().and_then(|row| row.removed_at));
        let due = self.remembered_until(since);
        if self.jumps.skipped_ms(since) > 0 && due > self.writes.now() {
            self.add_request_timer(Timer { due, ..timer }, owner, &request);
            return Ok(());
        }
        if self.writes.get(rows, &return_key(id))?.is_some() {
            let due = self
                .writes
                .now()
                .plus_millis(self.config.start_request_kept_ms);
            self.add_request_timer(Timer { due, ..timer }, owner, &request);
            return Ok(());
        }
        if row.is_some() {
            self.writes.delete(request);
        }
        self.flow_sizes.change(owner, KEPT_REQUEST_BYTES, 0);
        Ok(())
    }
}

/// Returns when the time of a remembered request begins.
fn remembered_since(id: ExecutionId, removed_at: Option<Timestamp>) -> Timestamp {
    removed_at.unwrap_or_else(|| Timestamp::from_millis(id.created_ms()))
}
