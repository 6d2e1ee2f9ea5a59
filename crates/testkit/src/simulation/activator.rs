//! The activator. It asks the home partition of a flow to arm, disarm or forget the flow, or to change its owners, and
//! repeats this until it gets an answer. Then it reports the answer to the catalog.

use tidemill_core::{
    Rejection, Rows as _,
    command::{ArmFlow, CatalogCommand, DisarmFlow, PartitionCommand},
    memory::MemoryRows,
};
use tidemill_rows::{
    Stored,
    table::{
        DeploymentRow, FlowDeletionRow, FlowRow, FlowStatus, FlowVersionRow, deployment_key,
        flow_deletion_key, flow_key, flow_version_key, owners_change_key,
    },
};
use tidemill_types::FlowId;

use super::env::{Answer, Command, Envelope, HandOver, Origin};

/// Returns the command for the home partition. `None` if there is nothing that it must know.
#[must_use]
pub fn command(flow: FlowId, rows: &MemoryRows) -> Option<Envelope> {
    let (change, command) = next(flow, rows)?;
    Some(Envelope {
        command: Command::Partition(command),
        origin: Origin::Activator { flow, change },
    })
}

fn next(flow: FlowId, rows: &MemoryRows) -> Option<(HandOver, PartitionCommand)> {
    let Some(deployment) = read::<DeploymentRow>(rows, &deployment_key(flow)) else {
        // The flow is deleted. The command is repeated until the catalog knows that the home partition has received it.
        let FlowDeletionRow { tenant } = read(rows, &flow_deletion_key(flow))?;
        return Some((HandOver::Forget, PartitionCommand::Forget { flow, tenant }));
    };
    let row: FlowRow = read(rows, &flow_key(deployment.flow))?;
    let activation = deployment.activation;
    Some(match deployment.status {
        FlowStatus::Starting => {
            let key = flow_version_key(deployment.flow, deployment.version);
            let version: FlowVersionRow = read(rows, &key)?;
            let arm = ArmFlow {
                flow,
                tenant: row.tenant,
                name: row.name,
                version: deployment.version,
                document: version.document,
                content_hash: version.content_hash,
                activation,
                without_workers: deployment.without_workers,
                owners: row.owners,
                started_by: deployment.started_by.clone(),
                co_starters: deployment.co_starters.clone(),
                environment: deployment.environment.clone(),
            };
            (HandOver::Arm(activation), PartitionCommand::Arm(arm))
        }
        FlowStatus::Stopping => {
            let disarm = DisarmFlow {
                flow,
                tenant: row.tenant,
                activation,
                cancel_running: deployment.cancel_running,
                name: row.name,
                owners: row.owners,
                environment: deployment.environment.clone(),
            };
            (
                HandOver::Disarm(activation),
                PartitionCommand::Disarm(disarm),
            )
        }
        FlowStatus::Inactive | FlowStatus::Active => {
            let key = owners_change_key(flow);
            rows.get(&key).expect("rows in memory can be read")?;
            let command = PartitionCommand::ChangeOwners {
                flow,
                tenant: row.tenant,
                name: row.name,
                owners: row.owners.clone(),
                environment: deployment.environment.clone(),
            };
            (HandOver::Owners(row.owners.revision), command)
        }
    })
}

fn read<T: Stored>(rows: &MemoryRows, key: &[u8]) -> Option<T> {
    let value = rows.get(key).expect("rows in memory can be read")?;
    Some(T::from_bytes(value).expect("the row can be decoded"))
}

/// Returns the command that reports the home partition's answer to the catalog.
#[must_use]
pub fn answered(flow: FlowId, change: HandOver, answer: &Answer) -> Option<Envelope> {
    let command = match (answer, change) {
        (Answer::Done(_), HandOver::Arm(activation)) => CatalogCommand::Armed { flow, activation },
        (Answer::Done(_), HandOver::Disarm(activation)) => {
            CatalogCommand::Disarmed { flow, activation }
        }
        (Answer::Done(_), HandOver::Owners(revision)) => {
            CatalogCommand::OwnersKnown { flow, revision }
        }
        (Answer::Done(_), HandOver::Forget) => CatalogCommand::Forgotten { flow },
        // The flow has a newer activation, so this answer is outdated.
        (Answer::Rejected(Rejection::StaleActivation { .. }), _) => return None,
        (Answer::Rejected(rejection), HandOver::Arm(activation)) => CatalogCommand::ArmRefused {
            flow,
            activation,
            reason: rejection.to_string(),
        },
        _ => return None,
    };
    Some(Envelope {
        command: Command::Catalog(command),
        origin: Origin::Nobody,
    })
}
