//! I11: everything finishes after the faults stop. Executions end, and no row of a queue, lease, turn or call
//! remains. No flow stays in a transition, and every client gets its answer. The joins of failed executions keep their rows
//! for a redrive; I5 checks that no others do.

use tidemill_core::memory::MemoryRows;
use tidemill_rows::{
    key::Table,
    table::{DeploymentRow, ExecutionRow, FlowRow, FlowStatus, flow_key, owners_change_key},
};
use tidemill_types::{PartitionId, TenantId};

use super::{Checked, Violation, view};

/// Describes a flow that is starting or stopping, or whose home partition does not know the newest owners, if there is
/// one.
#[must_use]
pub fn flow_in_transition(rows: &MemoryRows) -> Option<String> {
    let mut deployments = deployments(rows);
    let moving = deployments.find(|row| {
        matches!(row.status, FlowStatus::Starting | FlowStatus::Stopping)
            || view::has(rows, &owners_change_key(row.flow))
    })?;
    let name = name_of(&moving, rows)?;
    Some(format!(
        "flow {name} is {}, or gets new owners",
        moving.status
    ))
}

/// Returns the tenants and names of all active flows. Their schedules start executions until the flows are stopped.
#[must_use]
pub fn active_flows(rows: &MemoryRows) -> Vec<(TenantId, String)> {
    deployments(rows)
        .filter(|row| row.status == FlowStatus::Active)
        .filter_map(|row| Some((row.tenant, name_of(&row, rows)?)))
        .collect()
}

fn deployments(rows: &MemoryRows) -> impl Iterator<Item = DeploymentRow> {
    let deployments = view::table(rows, PartitionId::CATALOG, Table::Deployment);
    let rows = deployments.into_iter();
    rows.filter_map(|(key, value)| view::decode(&key, value).ok())
}

/// Returns the name of the flow that is deployed.
fn name_of(deployment: &DeploymentRow, rows: &MemoryRows) -> Option<String> {
    let flow: Option<FlowRow> = view::row(rows, &flow_key(deployment.flow)).ok()?;
    Some(flow?.name)
}

/// Describes a running execution or a waiting step, if there is one.
#[must_use]
pub fn work_left(partition: PartitionId, rows: &MemoryRows) -> Option<String> {
    let executions = view::table(rows, partition, Table::Execution);
    let running = executions.into_iter().find_map(|(key, value)| {
        let row: ExecutionRow = view::decode(&key, value).ok()?;
        let id = tidemill_rows::table::execution_of_key(&key)?;
        (!row.state.is_ended()).then(|| format!("{id} runs with {} live steps", row.live))
    });
    running.or_else(|| {
        [
            Table::Queue,
            Table::Lease,
            Table::Turn,
            Table::Call,
            Table::Return,
        ]
        .into_iter()
        .find(|table| !view::table(rows, partition, *table).is_empty())
        .map(|table| format!("partition {partition} has {table:?} rows"))
    })
}

/// Converts a description of unfinished work into a violation, when there is no time left.
///
/// # Errors
/// If there is unfinished work.
pub fn unfinished(what: Option<String>) -> Checked {
    match what {
        None => Ok(()),
        Some(what) => Err(Violation::new("I11 everything runnable finishes", what)),
    }
}
