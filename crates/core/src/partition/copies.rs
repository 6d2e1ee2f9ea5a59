//! Prevents a message that a person has started anew from running a second time.
//!
//! The console starts a copy of an execution by hand, with the request id `anew-ORIGINAL-VERSION`. A copy of a copy names
//! the same original. This request id is the only link between them, and one scan finds all copies of an original. If the
//! person confirms that the work may happen twice, the request id has a further part after the version.

use tidemill_rows::{
    Stored as _,
    key::after_prefix,
    table::{
        ExecutionRow, ExecutionState, ExecutionTrigger, RequestRow, execution_key,
        start_request_key,
    },
};
use tidemill_types::{ExecutionId, limits::COPIES_EXAMINED_MAX};

use super::{Partition, budget::fuel_of_rows, disk_use::owner_of};
use crate::{DecideError, Owner, Rejection, command::StartExecution, write_buffer::Rows};

const PREFIX: &str = "anew-";

impl Partition {
    /// Rejects the redrive of an execution if a later copy has replaced it. A cancelled copy replaces nothing.
    pub(super) fn check_not_replaced(
        &mut self,
        id: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let row = &self.executions[id].row;
        let owner = owner_of(row);
        let original = parts_of(&row.request_id).map_or(id, |(original, _)| original);
        self.check_copies(owner, original, rows, |copy, state| {
            // The time of the partition may have been set back, so a copy can have a lower id than its original.
            (id == original || copy > id) && state != Some(ExecutionState::Cancelled)
        })
    }

    /// Rejects the start of a copy if another copy runs or has succeeded, unless the person has confirmed it.
    pub(super) fn check_new_copy(
        &mut self,
        command: &StartExecution,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let Some((original, rest)) = parts_of(&command.request_id) else {
            return Ok(());
        };
        if command.trigger != ExecutionTrigger::Manual || rest.contains('-') {
            return Ok(());
        }
        let owner = Owner::of(&command.scope, command.flow);
        self.check_copies(owner, original, rows, |_, state| {
            matches!(
                state,
                None | Some(ExecutionState::Running | ExecutionState::Succeeded)
            )
        })
    }

    /// Rejects a command if one of the copies of `original` counts. A copy that was removed has no state.
    fn check_copies(
        &mut self,
        owner: Owner,
        original: ExecutionId,
        rows: &dyn Rows,
        counts: impl Fn(ExecutionId, Option<ExecutionState>) -> bool,
    ) -> Result<(), DecideError> {
        let prefix = format!("{PREFIX}{original}-");
        let from = start_request_key(self.writes.partition(), owner.tenant, &prefix);
        let to = after_prefix(&from);
        let requests = self.writes.scan(rows, &from, &to, COPIES_EXAMINED_MAX)?;
        self.spend(fuel_of_rows(requests.len()));
        for (_, value) in requests {
            // The damage of a copy must not stop the partition.
            let request = RequestRow::from_bytes(value).map_err(damaged)?;
            let copy = request.execution;
            let facts = |row: &ExecutionRow| (row.flow, row.trigger, row.state);
            // The row in memory may have changes that are not written yet.
            let found = match self.executions.get(&copy) {
                Some(execution) => Some(facts(&execution.row)),
                None => {
                    let row = self.writes.read::<ExecutionRow>(rows, &execution_key(copy));
                    row.map_err(damaged)?.as_ref().map(facts)
                }
            };
            let is_copy = match found {
                Some((flow, trigger, _)) => {
                    flow == owner.flow && trigger == ExecutionTrigger::Manual
                }
                None => request.flow == Some(owner.flow),
            };
            if is_copy && counts(copy, found.map(|(_, _, state)| state)) {
                return Err(Rejection::StartedAnew(copy).into());
            }
        }
        Ok(())
    }
}

/// Returns the original that the request id of a copy names, and the text after it.
fn parts_of(request_id: &str) -> Option<(ExecutionId, &str)> {
    let (original, rest) = request_id.strip_prefix(PREFIX)?.split_once('-')?;
    Some((original.parse().ok()?, rest))
}

fn damaged(damage: impl ToString) -> Rejection {
    Rejection::Damaged(damage.to_string())
}
