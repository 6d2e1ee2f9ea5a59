//! Turns: each running execution with a key has exactly one row in its line, and no other execution has one. Executions get
//! their turns in order, and never more of them than their `max`. I11 checks that all turns come.

use std::collections::BTreeMap;

use tidemill_core::memory::MemoryRows;
use tidemill_rows::{
    key::Table,
    table::{ExecutionRow, TurnRow, execution_of_key, turn_key, turn_of_key},
};
use tidemill_types::PartitionId;

use super::{Checked, Violation, view};

const NAME: &str = "executions with the same key take turns";

/// Checks all turns of a partition.
///
/// # Errors
/// If a row is missing or left over, or if an execution runs too early.
pub fn whole(partition: PartitionId, rows: &MemoryRows) -> Checked {
    let violation = |what: String| Err(Violation::new(NAME, what));
    let mut expected = BTreeMap::new();
    for (key, value) in view::table(rows, partition, Table::Execution) {
        let row: ExecutionRow = view::decode(&key, value)?;
        let id = execution_of_key(&key).unwrap_or_default();
        if let Some(turn) = row.turn.filter(|_| !row.state.is_ended()) {
            expected.insert(turn_key(row.flow, &turn, id), turn);
        }
    }
    // By flow and key: how many executions are ahead, and whether one of them waits.
    let mut lines = BTreeMap::new();
    for (key, value) in view::table(rows, partition, Table::Turn) {
        let turn: TurnRow = view::decode(&key, value)?;
        let (flow, hash, _, id) = turn_of_key(&key).unwrap_or_default();
        if expected.remove(&key).as_ref() != Some(&turn) {
            return violation(format!("{id} has ended, or does not have {turn:?}"));
        }
        let (ahead, waits) = lines.entry((flow, hash)).or_insert((0, false));
        if !turn.waits && (*waits || *ahead >= turn.max) {
            return violation(format!("{id} runs behind {ahead} others with {turn:?}"));
        }
        (*ahead, *waits) = (*ahead + 1, turn.waits);
    }
    match expected.first_key_value() {
        Some((key, _)) => violation(format!("the row {key:?} is missing")),
        None => Ok(()),
    }
}
