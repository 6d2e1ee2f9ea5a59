//! Handles `Cancel`: ends an execution and cancels its live steps.

use sha2::{Digest, Sha256};
use tidemill_rows::{
    Hash, Stored,
    journal::{NewRecord, kind},
    table::{
        ExecutionRow, ExecutionState, RequestRow, execution_key, execution_request_key,
        joins_prefix,
    },
};
use tidemill_types::{ExecutionId, Scope, TenantId};

use super::Partition;
use crate::{
    Culprit, DecideError, Rejection,
    command::{CancelExecution, PartitionReply},
    write_buffer::Rows,
};

impl Partition {
    pub(super) fn cancel(
        &mut self,
        command: CancelExecution,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let CancelExecution {
            scope,
            execution: id,
            reason,
            request_id,
        } = command;
        // Check this before the earlier requests: the caller may not see the execution.
        if !self.read_outline_for(&scope, id, rows)? {
            return self.cancel_damaged(&scope, id, &reason, rows);
        }
        let verb = [b"cancel", reason.as_bytes()].concat();
        let fingerprint = fingerprint(&verb, &[]);
        let tenant = scope.tenant;
        if let Some(number) = self.repeated(tenant, id, &request_id, fingerprint, rows)? {
            return Ok(PartitionReply::Cancelled {
                changed: number > 0,
            });
        }
        self.stop_skipping(Culprit::Execution(id));
        let row = &self.executions[id].row;
        let is_ended = row.state.is_ended() || row.ending.is_some();
        if row.state == ExecutionState::Failed {
            // Otherwise, a late repeat would cancel it after a redrive.
            self.remember(tenant, id, &request_id, fingerprint, 0);
        } else if !is_ended {
            let state = ExecutionState::Cancelled;
            self.end_early(id, state, &reason, (&scope.actor, &request_id), rows)?;
            self.remember(tenant, id, &request_id, fingerprint, 1);
        }
        Ok(PartitionReply::Cancelled { changed: !is_ended })
    }

    /// Removes an execution whose rows are damaged, because it can neither continue nor end.
    fn cancel_damaged(
        &mut self,
        scope: &Scope,
        id: ExecutionId,
        reason: &str,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let not_found = || Rejection::ExecutionNotFound(id);
        let culprit = Culprit::Execution(id);
        if !self.is_set_aside(culprit) || self.executions.contains_key(&id) {
            return Err(not_found().into());
        }
        let row = self.writes.read::<ExecutionRow>(rows, &execution_key(id));
        let row = row.map_err(|damage| Rejection::Damaged(damage.to_string()))?;
        let row = row.filter(|row| row.tenant == scope.tenant);
        let row = row.ok_or_else(not_found)?;
        if self.flow_seen_by(scope, row.flow, rows)?.is_none() {
            return Err(not_found().into());
        }
        self.writes.record(&NewRecord {
            tenant: row.tenant,
            flow: Some(row.flow),
            execution: Some(id),
            version: row.version,
            detail: reason,
            ..NewRecord::of(kind::EXECUTION_CANCELLED, &scope.actor)
        });
        if row.occurrence_at.is_some() {
            self.ended_scheduled.push((id, row.flow));
        }
        self.writes.delete_prefix(joins_prefix(id));
        self.cancel_all_calls(id);
        self.remove_execution(id, &row, rows)?;
        self.stop_skipping(culprit);
        Ok(PartitionReply::Cancelled { changed: true })
    }

    /// Returns the result of an earlier request with this id, or `None` if the id was not used for this execution.
    /// Rejects the id if it was used for a different request.
    pub(super) fn repeated(
        &self,
        tenant: TenantId,
        id: ExecutionId,
        request_id: &str,
        fingerprint: Hash,
        rows: &dyn Rows,
    ) -> Result<Option<u32>, DecideError> {
        let key = execution_request_key(tenant, id, request_id);
        let row = self.writes.read::<RequestRow>(rows, &key)?;
        match row {
            Some(row) if row.fingerprint != fingerprint => {
                Err(Rejection::RequestIdReused(request_id.into()).into())
            }
            row => Ok(row.map(|row| row.number)),
        }
    }

    /// Stores the result of a request for as long as the execution is kept, in case the request is repeated.
    pub(super) fn remember(
        &mut self,
        tenant: TenantId,
        id: ExecutionId,
        request_id: &str,
        fingerprint: Hash,
        number: u32,
    ) {
        let row = RequestRow {
            fingerprint,
            execution: id,
            number,
            ..RequestRow::default()
        };
        let key = execution_request_key(tenant, id, request_id);
        self.writes.put(key, row.to_bytes());
    }
}

/// Returns a hash of a request's kind and steps. Two requests with the same id must have the same hash.
pub(super) fn fingerprint(verb: &[u8], steps: &[u32]) -> Hash {
    let mut digest = Sha256::new().chain_update(verb);
    for step in steps {
        digest.update(step.to_be_bytes());
    }
    Hash(digest.finalize().into())
}
