//! Reads steps and messages from the rows of their execution.

use std::collections::BTreeSet;

use bytes::Bytes;
use tidemill_core::Rows;
use tidemill_leader::{
    checks::CheckResult,
    rows::{after, damaged, prefix_range, scan, stored},
};
use tidemill_proto::{convert, v1};
use tidemill_rows::{
    Stored,
    table::{
        ExecutionRow, Message, StepRow, StepState, message_key, step_key, step_of_key, steps_prefix,
    },
};
use tidemill_types::{ExecutionId, Scope, StepId, limits::PAGE_BYTES_MAX};

use super::nodes::{Names, NodeNames};
use crate::data_permission::DATA;

/// Maximum number of steps in one scan. The row of a step may have 90 KiB besides its inputs, which are limited for the
/// whole execution.
pub(super) const STEPS_PER_SCAN: usize = 128;

/// Returns the numbers and encoded rows of at most `limit` steps, beginning with step `from`.
pub(super) fn stored_steps(
    rows: &dyn Rows,
    id: ExecutionId,
    from: u32,
    limit: usize,
) -> CheckResult<Vec<(u32, Bytes)>> {
    let first = step_key(StepId {
        execution: id,
        step: from,
    });
    let (_, to) = prefix_range(&steps_prefix(id));
    scan(rows, &first, &to, limit, false)?
        .into_iter()
        .map(|(key, value)| {
            let step = step_of_key(&key)
                .ok_or_else(|| damaged(format!("a step's key of {id} is damaged")))?;
            Ok((step.step, value))
        })
        .collect()
}

/// Decodes the row of a step.
pub(super) fn step_row(bytes: Bytes) -> CheckResult<StepRow> {
    StepRow::from_bytes(bytes).map_err(damaged)
}

/// Returns the ids of the flow nodes in the version that the execution runs.
pub(super) fn names(
    nodes: &NodeNames,
    rows: &dyn Rows,
    execution: &ExecutionRow,
) -> CheckResult<Names> {
    nodes.of(rows, execution.flow, execution.version)
}

/// Converts a step to the API's format, without its messages.
pub(super) fn step(number: u32, row: StepRow, names: &Names) -> CheckResult<v1::Step> {
    let at = usize::try_from(row.node).expect("32 bits fit");
    let (node, wait_for) = names.get(at).ok_or_else(|| {
        damaged(format!(
            "step {number} refers to flow node {at}, which does not exist"
        ))
    })?;
    let wait = wait_for.as_deref().map(|of_node| {
        let until = row.due_at.filter(|_| row.state == StepState::Running);
        let answer = row.answer.as_ref().filter(|_| !row.state.is_live());
        super::answer::wait(of_node.clone(), until, answer)
    });
    Ok(v1::Step {
        wait,
        ..convert::step(number, node, row)
    })
}

/// Converts an execution to the API's format, as the caller may see it.
pub(super) fn execution(scope: &Scope, id: ExecutionId, row: ExecutionRow) -> v1::Execution {
    let with_data = scope.has_in(DATA, &row.environment);
    convert::execution(id, row, with_data)
}

/// Reads a message of an execution.
pub(super) fn message(rows: &dyn Rows, id: ExecutionId, number: u32) -> CheckResult<Message> {
    stored(rows, &message_key(id, number))?
        .ok_or_else(|| damaged(format!("message {number} of {id} is missing")))
}

/// The messages of an execution that no step received, as far as they fit into an answer.
#[derive(Default)]
pub(super) struct Output {
    pub messages: Vec<Message>,
    pub is_truncated: bool,
}

/// Returns the output of an execution. Stops at [`PAGE_BYTES_MAX`].
pub(super) fn output(rows: &dyn Rows, id: ExecutionId) -> CheckResult<Output> {
    let mut sent = BTreeSet::new();
    let mut received = BTreeSet::new();
    let (mut from, to) = prefix_range(&steps_prefix(id));
    loop {
        let part = scan(rows, &from, &to, STEPS_PER_SCAN, false)?;
        let is_last = part.len() < STEPS_PER_SCAN;
        for (key, value) in part {
            from = after(&key);
            let number = step_of_key(&key).map_or(0, |step| step.step);
            let row = step_row(value)?;
            sent.extend(row.given(number));
            received.extend(
                row.inputs
                    .iter()
                    .map(|input| (input.message, input.from_step)),
            );
        }
        if is_last {
            break;
        }
    }
    page(
        sent.difference(&received)
            .map(|(number, _)| message(rows, id, *number)),
    )
}

/// Reads messages until they exceed [`PAGE_BYTES_MAX`]. Always reads the first one.
pub(super) fn page(rows: impl Iterator<Item = CheckResult<Message>>) -> CheckResult<Output> {
    let mut output = Output::default();
    let mut bytes = 0;
    for row in rows {
        let row = row?;
        bytes += row.memory_len();
        if bytes > PAGE_BYTES_MAX && !output.messages.is_empty() {
            output.is_truncated = true;
            break;
        }
        output.messages.push(row);
    }
    Ok(output)
}
