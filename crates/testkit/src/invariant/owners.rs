//! I18: the home partition of a flow knows its owners, and the index of private flows is correct.

use std::collections::BTreeSet;

use tidemill_core::memory::MemoryRows;
use tidemill_rows::{
    key::Table,
    table::{ArmedFlowRow, FlowRow, armed_flow_key, flow_of_key, private_flow_of_key},
};
use tidemill_types::PartitionId;

use super::{Checked, Violation, view};

const NAME: &str = "I18 home partitions know the owners of their flows";

/// Checks the index of private flows.
///
/// # Errors
/// If an entry is missing or wrong.
pub fn index(rows: &MemoryRows) -> Checked {
    let mut expected = BTreeSet::new();
    for (key, value) in view::table(rows, PartitionId::CATALOG, Table::Flow) {
        let row: FlowRow = view::decode(&key, value)?;
        let Some(id) = flow_of_key(&key).filter(|_| row.owners.is_private) else {
            continue;
        };
        let accounts = row.owners.accounts.into_iter();
        expected.extend(accounts.map(|account| (row.tenant, account, id)));
    }
    let stored = view::table(rows, PartitionId::CATALOG, Table::PrivateFlow);
    let found: BTreeSet<_> = stored
        .iter()
        .filter_map(|(key, _)| private_flow_of_key(key))
        .collect();
    if found.len() != stored.len() || found != expected {
        let different: Vec<_> = found.symmetric_difference(&expected).collect();
        let what =
            format!("these private flows are missing in the index, or too many: {different:?}");
        return Err(Violation::new(NAME, what));
    }
    Ok(())
}

/// Compares the owners in the catalog with those in the home partitions, after everything has finished. `homes` are the
/// rows of the partitions from 1.
///
/// # Errors
/// If a home partition has other owners.
pub fn agree(catalog: &MemoryRows, homes: &[&MemoryRows]) -> Checked {
    for (key, value) in view::table(catalog, PartitionId::CATALOG, Table::Flow) {
        let FlowRow { owners, .. } = view::decode(&key, value)?;
        let Some(id) = flow_of_key(&key) else {
            continue;
        };
        let home = homes[usize::from(id.partition().0) - 1];
        let armed: Option<ArmedFlowRow> = view::row(home, &armed_flow_key(id))?;
        // A flow that was never armed has no executions, so its owners do not matter there.
        let Some(armed) = armed.filter(|armed| armed.version > 0) else {
            continue;
        };
        let known = armed.owners;
        // The partition stores accounts only if the flow is private.
        let sees_less = owners.is_private && owners.accounts != known.accounts;
        if known.is_private != owners.is_private || sees_less {
            let what = format!("flow {id} has {owners:?}, but its home partition knows {known:?}");
            return Err(Violation::new(NAME, what));
        }
    }
    Ok(())
}
