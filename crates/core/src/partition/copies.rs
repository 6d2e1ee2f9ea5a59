//! Prevents a message that a person has started anew from running a second time.
//!
//! The console starts a copy of an execution by hand, with the request id `anew-ORIGINAL-VERSION`. A copy of a copy names
//! the same original. This request id is the only link between them, and one scan finds all copies of an original. If the
//! person confirms that the work may happen twice, the request id has a further part after the version.
//!
//! Callers choose their request ids freely, so such an id is checked when its start arrives. Later readers, the console among
//! them, rely on it.

use std::collections::BTreeSet;

use tidemill_rows::{
    Hash, Key, Stored as _,
    key::after_prefix,
    table::{
        ExecutionRow, ExecutionState, ExecutionTrigger, Message, RequestRow, StepRow,
        execution_key, message_key, node_state_key, start_request_key, step_key,
    },
};
use tidemill_types::{ExecutionId, FlowId, PartitionId, StepId, limits::COPIES_EXAMINED_MAX};

use super::{
    Partition,
    answer::CONTROL,
    budget::{fuel_of_bytes, fuel_of_rows},
    disk_use::owner_of,
};
use crate::{
    DecideError, Owner, Rejection,
    command::StartExecution,
    write_buffer::{Damage, Rows},
};

const PREFIX: &str = "anew-";
const CONFIRM: &str = "use `tidemill execution start FLOW --like EXECUTION --request-id anew-EXECUTION-VERSION-sure`, as in docs/repair.md";

/// What the copy of a called execution takes over from it.
#[derive(Default, PartialEq)]
pub(super) struct Inherited {
    /// See [`ExecutionRow::lacks_caller`].
    pub lacks_caller: bool,
    /// See [`ExecutionRow::files_to_keep`].
    pub files: Vec<u64>,
}

/// Returns the copy that makes the leader reject the redrive of an execution. Unlike the leader, it reads only applied rows.
///
/// # Errors
/// [`Damage`] if a row of a copy cannot be read.
pub fn replacement_of(
    id: ExecutionId,
    row: &ExecutionRow,
    rows: &dyn Rows,
) -> Result<Option<ExecutionId>, Damage> {
    let (owner, original) = (owner_of(row), original_of(id, row));
    let (from, to) = requests_of_copies(id.partition(), owner, original);
    for (_, value) in rows.scan(&from, &to, COPIES_EXAMINED_MAX, false)? {
        let request = RequestRow::from_bytes(value)?;
        let copy = request.execution;
        let found = rows.get(&execution_key(copy))?;
        let found = found.map(ExecutionRow::from_bytes).transpose()?;
        let facts = found.as_ref().map(Facts::of);
        let state = facts.map(|facts| facts.state);
        if is_copy(owner.flow, &request, facts) && replaces((copy, state), id, original) {
            return Ok(Some(copy));
        }
    }
    Ok(None)
}

impl Partition {
    /// Rejects the redrive of an execution if a later copy has replaced it.
    pub(super) fn check_not_replaced(
        &mut self,
        id: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let row = &self.executions[id].row;
        let owner = owner_of(row);
        let original = original_of(id, row);
        self.check_copies(owner, original, rows, |copy, state| {
            replaces((copy, state), id, original)
        })
    }

    /// Rejects the start of a copy if another copy runs or has succeeded, unless the person has confirmed it.
    pub(super) fn check_new_copy(
        &mut self,
        command: &StartExecution,
        rows: &dyn Rows,
    ) -> Result<Inherited, DecideError> {
        let Some((original, rest)) = parts_of(&command.request_id) else {
            return Ok(Inherited::default());
        };
        if command.trigger != ExecutionTrigger::Manual {
            return Ok(Inherited::default());
        }
        let (owner, is_confirmed) = (Owner::of(&command.scope, command.flow), confirms(rest));
        // The earlier ones were checked when the last copy began.
        let copies = self.copies_of(owner, original, rows).unwrap_or_default();
        let counts = |(copy, _, facts): &&(ExecutionId, Hash, Option<Facts>)| {
            replaces((*copy, facts.map(|facts| facts.state)), original, original)
        };
        let last = copies.iter().filter(counts).map(|copy| copy.0).max();
        let last = last.unwrap_or(original);
        // A copy is a way out of a damaged execution.
        let facts = match last.partition() == self.writes.partition() {
            true => self.facts_of(last, rows).unwrap_or_default(),
            false => None,
        };
        let facts = facts.filter(|facts| facts.flow == command.flow);
        if facts.is_some_and(|facts| facts.state != ExecutionState::Succeeded) {
            self.check_items_come_again(last, is_confirmed, rows)?;
        }
        let is_for_caller = facts.is_some_and(|facts| facts.is_for_caller);
        if !is_confirmed {
            self.check_copies(owner, original, rows, |_, state| {
                matches!(
                    state,
                    None | Some(ExecutionState::Running | ExecutionState::Succeeded)
                )
            })?;
            if is_for_caller {
                self.check_has_no_state(command.flow, last, rows)?;
            }
        }
        let files = |row: &ExecutionRow| row.files_to_keep().to_vec();
        let files = facts.and_then(|_| self.read_row(last, rows, files).ok()?);
        Ok(Inherited {
            lacks_caller: is_for_caller,
            files: files.unwrap_or_default(),
        })
    }

    /// Rejects the copy of a called execution if its flow has a node state. That may be a cursor, and the copy has no caller.
    fn check_has_no_state(
        &self,
        flow: FlowId,
        id: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let prefix = node_state_key(flow, "");
        if self
            .writes
            .scan(rows, &prefix, &after_prefix(&prefix), 1)?
            .is_empty()
        {
            return Ok(());
        }
        let reason = format!(
            "a copy of {id} returns nothing to its caller, and its flow keeps a place, settings or a state. If that is a cursor, \
             nobody would get the items: redrive the caller, or start that anew. Otherwise, {CONFIRM}"
        );
        Err(Rejection::invalid("request_id", reason).into())
    }

    /// Returns whether an execution must store no node state. [`Self::check_has_no_state`] cannot foresee the first one.
    pub(super) fn is_unconfirmed_copy_without_caller(&self, id: ExecutionId) -> bool {
        let row = &self.executions[id].row;
        row.lacks_caller && parts_of(&row.request_id).is_some_and(|(_, rest)| !confirms(rest))
    }

    /// Rejects the copy of an execution with items from `new` or from a cursor. It would succeed without them, and forbid their
    /// redrive. Only a person knows whether a node state is a cursor.
    fn check_items_come_again(
        &mut self,
        id: ExecutionId,
        is_confirmed: bool,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        if !self.is_readable(id, rows)? || !self.hydrate(id, rows)? {
            return Ok(());
        }
        let execution = &self.executions[id];
        let cursor = execution.row.cursor_node.filter(|_| !is_confirmed);
        let reason = match (execution.source_of_new_items(), cursor) {
            (Some(node), _) => format!(
                "{id} cannot be started anew, because its items from the node {:?} do not come again: redrive it if it has \
                 failed, or set the place back with `tidemill flow place` and start the flow",
                node.id
            ),
            (None, Some(node)) => format!(
                "the node {:?} of {id} has changed its settings or its state. If that is a cursor, a copy would not get the same \
                 items: redrive the execution. Otherwise, {CONFIRM}",
                execution.node(node).id
            ),
            (None, None) => return Ok(()),
        };
        Err(Rejection::invalid("request_id", reason).into())
    }

    /// Rejects a start with the request id of a copy, unless it does the work of the execution that it replaces, or its
    /// caller could cancel that execution anyway. Otherwise, the permission to start would be enough to suppress any work.
    pub(super) fn check_claim_of_copy(
        &mut self,
        command: &StartExecution,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let Some((original, _)) = parts_of(&command.request_id) else {
            return Ok(());
        };
        if command.scope.has(CONTROL) || self.is_true_copy(command, original, rows)? {
            return Ok(());
        }
        // The answer is the same if the original does not exist, because the caller may not see it.
        Err(Rejection::PermissionMissing {
            actor: command.scope.actor.to_string(),
            what: "use a request id `anew-EXECUTION-…`, except to start that execution anew with its own message",
            permission: CONTROL,
        }
        .into())
    }

    /// Returns whether a start may replace `original` and its copies. The person may have chosen any of them. Their messages
    /// can differ in the defaults of the flow's input, and the original may have been removed.
    fn is_true_copy(
        &mut self,
        command: &StartExecution,
        original: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<bool, DecideError> {
        if command.trigger != ExecutionTrigger::Manual
            || original.partition() != self.writes.partition()
        {
            return Ok(false);
        }
        let mut sources = Vec::new();
        if self
            .facts_of(original, rows)?
            .is_some_and(|facts| facts.flow == command.flow)
        {
            sources.push((original, true));
        }
        // Many copies of a large message must not make the leader read it many times.
        let mut seen = BTreeSet::new();
        let owner = Owner::of(&command.scope, command.flow);
        for (copy, Hash(fingerprint), facts) in self.copies_of(owner, original, rows)? {
            if let Some(facts) = facts {
                sources.push((copy, seen.insert((facts.version, fingerprint))));
            }
        }
        // Without a source, a caller could claim the id of a future occurrence, or hide the copies of another flow among its own.
        if sources.is_empty() {
            return Ok(false);
        }
        let environment = self.environment_of(command.flow, rows)?;
        if command.scope.has_in(CONTROL, &environment) {
            return Ok(true);
        }
        for (id, is_unseen) in sources {
            // The console sends the input of the first step, which a repair may have replaced.
            let repaired = self.repaired_input(id, rows)?;
            for number in repaired.into_iter().chain(is_unseen.then_some(0)) {
                let message = self.writes.read::<Message>(rows, &message_key(id, number));
                let Some(message) = message.map_err(damaged)? else {
                    continue;
                };
                self.spend(fuel_of_rows(1) + fuel_of_bytes(message.payload_len()));
                if message == command.message {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the number of the message that a repair has given to the first step of an execution.
    fn repaired_input(
        &self,
        execution: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<Option<u32>, Rejection> {
        if let Some(step) = self
            .executions
            .get(&execution)
            .and_then(|own| own.steps.get(&0))
        {
            return Ok(step.replaced_input);
        }
        let key = step_key(StepId { execution, step: 0 });
        let step = self.writes.read::<StepRow>(rows, &key).map_err(damaged)?;
        Ok(step.and_then(|step| step.replaced_input))
    }

    /// Rejects a command if one of the copies of `original` counts. A copy that was removed has no state.
    fn check_copies(
        &mut self,
        owner: Owner,
        original: ExecutionId,
        rows: &dyn Rows,
        counts: impl Fn(ExecutionId, Option<ExecutionState>) -> bool,
    ) -> Result<(), DecideError> {
        for (copy, _, facts) in self.copies_of(owner, original, rows)? {
            if counts(copy, facts.map(|facts| facts.state)) {
                return Err(Rejection::StartedAnew(copy).into());
            }
        }
        Ok(())
    }

    /// Returns the copies of `original`, with the fingerprints of their requests. A copy that was removed has no facts.
    fn copies_of(
        &mut self,
        owner: Owner,
        original: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<Vec<(ExecutionId, Hash, Option<Facts>)>, DecideError> {
        let (from, to) = requests_of_copies(self.writes.partition(), owner, original);
        let requests = self.writes.scan(rows, &from, &to, COPIES_EXAMINED_MAX)?;
        self.spend(fuel_of_rows(requests.len()));
        let mut copies = Vec::new();
        for (_, value) in requests {
            // The damage of a copy must not stop the partition.
            let request = RequestRow::from_bytes(value).map_err(damaged)?;
            let found = self.facts_of(request.execution, rows)?;
            if is_copy(owner.flow, &request, found) {
                copies.push((request.execution, request.fingerprint, found));
            }
        }
        Ok(copies)
    }

    /// Returns `None` if the execution does not exist.
    fn facts_of(&self, id: ExecutionId, rows: &dyn Rows) -> Result<Option<Facts>, Rejection> {
        self.read_row(id, rows, Facts::of)
    }

    fn read_row<T>(
        &self,
        id: ExecutionId,
        rows: &dyn Rows,
        read: impl FnOnce(&ExecutionRow) -> T,
    ) -> Result<Option<T>, Rejection> {
        // The row in memory may have changes that are not written yet.
        if let Some(execution) = self.executions.get(&id) {
            return Ok(Some(read(&execution.row)));
        }
        let row = self.writes.read::<ExecutionRow>(rows, &execution_key(id));
        Ok(row.map_err(damaged)?.as_ref().map(read))
    }
}

/// The fields of an execution's row that the checks of copies need.
#[derive(Clone, Copy)]
struct Facts {
    flow: FlowId,
    version: u32,
    trigger: ExecutionTrigger,
    state: ExecutionState,
    is_for_caller: bool,
}

impl Facts {
    fn of(row: &ExecutionRow) -> Self {
        Self {
            flow: row.flow,
            version: row.version,
            trigger: row.trigger,
            state: row.state,
            is_for_caller: row.lacks_caller
                || row
                    .parent
                    .as_ref()
                    .is_some_and(|parent| parent.wants_output),
        }
    }
}

/// Returns the range of the start requests whose ids name `original`. The end is exclusive.
fn requests_of_copies(
    partition: PartitionId,
    owner: Owner,
    original: ExecutionId,
) -> (Key, Vec<u8>) {
    let from = start_request_key(partition, owner.tenant, &format!("{PREFIX}{original}-"));
    let to = after_prefix(&from);
    (from, to)
}

/// Returns whether a request with the id of a copy has started one in this flow. An execution that was removed has no facts.
fn is_copy(flow: FlowId, request: &RequestRow, facts: Option<Facts>) -> bool {
    match facts {
        Some(facts) => facts.flow == flow && facts.trigger == ExecutionTrigger::Manual,
        None => request.flow == Some(flow),
    }
}

/// Returns whether a copy of `original` replaces `id`, which is that original or another copy. A cancelled copy replaces nothing.
fn replaces(
    (copy, state): (ExecutionId, Option<ExecutionState>),
    id: ExecutionId,
    original: ExecutionId,
) -> bool {
    // The time of the partition may have been set back, so a copy can have a lower id than its original.
    (id == original || copy > id) && state != Some(ExecutionState::Cancelled)
}

/// Returns the original of a copy, and otherwise the execution itself.
fn original_of(id: ExecutionId, row: &ExecutionRow) -> ExecutionId {
    parts_of(&row.request_id).map_or(id, |(original, _)| original)
}

/// Returns the original that the request id of a copy names, and the text after it.
fn parts_of(request_id: &str) -> Option<(ExecutionId, &str)> {
    let (original, rest) = request_id.strip_prefix(PREFIX)?.split_once('-')?;
    Some((original.parse().ok()?, rest))
}

/// Returns whether the text after the original in a request id has a part after the version.
fn confirms(rest: &str) -> bool {
    rest.contains('-')
}

fn damaged(damage: impl ToString) -> Rejection {
    Rejection::Damaged(damage.to_string())
}
