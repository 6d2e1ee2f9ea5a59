//! Repeats the changes of flows that a partition lacks after a start from copies of disks.
//!
//! Each partition continues with its own newest copy. Every node has the catalog, so its copy can be newer than that of a
//! partition. The catalog then has starts, stops and deletions as complete that the partition has never seen. If the catalog is the older
//! one, as after a rescue from a node that was behind, it undoes the later starts and stops in the partition.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::join_all;
use tidemill_core::{Partition, Rows, command::CatalogCommand};
use tidemill_leader::{
    actor::{AskError, PartitionHandle},
    rows::{stored, visit},
};
use tidemill_rows::{
    key::{self, Table},
    table::{ArmedFlowRow, DeploymentRow, FlowStatus, armed_flow_key, deployment_key, flow_of_key},
};
use tidemill_types::{FlowId, PartitionId};
use tokio::{task::yield_now, time::sleep};

use super::{HomeAnswer, PAUSE_MAX, arm, change_owners, disarm, flow_of, forget};
use crate::{Node, copies::catch_up};

/// Repairs each partition once, as soon as this node leads it.
pub(super) async fn run(node: Arc<Node>) {
    join_all(node.partitions.iter().map(|home| repair(&node, home))).await;
}

async fn repair(node: &Arc<Node>, home: &PartitionHandle<Partition>) {
    let partition = home.partition().0;
    let mut leadership = home.leadership();
    let mut left = None;
    while leadership.wait_for(|now| now.is_self).await.is_ok() {
        match attempt(node, home, left.as_ref()).await {
            Ok(flows) if flows.is_empty() => {
                tracing::info!(partition, "the flows are compared with the catalog");
                return;
            }
            Ok(flows) => left = Some(flows),
            Err(error) => {
                tracing::warn!(partition, %error, "cannot compare the flows with the catalog yet");
            }
        }
        sleep(PAUSE_MAX).await;
    }
}

/// Compares these flows, or all of the partition. Returns those that need another attempt.
async fn attempt(
    node: &Arc<Node>,
    home: &PartitionHandle<Partition>,
    only: Option<&BTreeSet<FlowId>>,
) -> Result<BTreeSet<FlowId>, AskError> {
    // The catalog is read last. Otherwise, a flow that somebody has just created would count as deleted.
    let rows = home.system().read().await?;
    catch_up(node).await?;
    let catalog = node.catalog.system().stale();
    let flows = match only {
        Some(flows) => flows.clone(),
        None => flows_in(home.partition(), &rows, &catalog)?,
    };
    let mut left = BTreeSet::new();
    for flow in flows {
        let armed: Option<ArmedFlowRow> = stored(&rows, &armed_flow_key(flow))?;
        if !repair_flow(node, flow, armed.as_ref(), &catalog).await? {
            left.insert(flow);
        }
        yield_now().await;
    }
    Ok(left)
}

/// Returns the flows of a partition that it or the catalog knows.
fn flows_in(
    partition: PartitionId,
    rows: &dyn Rows,
    catalog: &dyn Rows,
) -> Result<BTreeSet<FlowId>, AskError> {
    let mut flows = BTreeSet::new();
    let armed = key::prefix(partition, Table::ArmedFlow);
    let deployed = key::prefix(PartitionId::CATALOG, Table::Deployment);
    for (rows, prefix) in [(rows, armed), (catalog, deployed)] {
        visit::<AskError>(rows, &prefix, |key, _| {
            flows.extend(flow_of_key(key).filter(|flow| flow.partition() == partition));
            Ok(true)
        })?;
    }
    Ok(flows)
}

/// Sends the change that the partition lacks, if there is one. Returns false if the flow needs another attempt.
async fn repair_flow(
    node: &Arc<Node>,
    flow: FlowId,
    armed: Option<&ArmedFlowRow>,
    catalog: &(impl Rows + Sync),
) -> Result<bool, AskError> {
    let deployment: Option<DeploymentRow> = stored(catalog, &deployment_key(flow))?;
    let answer = match (deployment, armed) {
        (None, Some(armed)) if armed.deleted_at.is_none() => forget(node, flow, armed.tenant).await,
        (None, _) => return Ok(true),
        (Some(mut deployment), _) => {
            let row = flow_of(catalog, flow, &deployment)?;
            match compare(&deployment, armed, row.owners.revision) {
                Home::Agrees => {
                    if armed
                        .is_some_and(|armed| armed.owners.is_private && armed.owners != row.owners)
                    {
                        tracing::warn!(flow_id = %flow, "the catalog has lost a change of the flow's owners, and only its executions are still closed: repeat it with `tidemill flow owners`");
                    }
                    return Ok(true);
                }
                Home::Changes => return Ok(false),
                Home::IsNewer => {
                    let in_home = armed.map_or(0, |armed| armed.activation);
                    let command = CatalogCommand::HomeIsNewer {
                        flow,
                        activation: in_home,
                    };
                    match node.catalog.ask(command).await {
                        Ok(_) => {
                            tracing::warn!(flow_id = %flow, "the catalog has lost a change of the flow: check it with `tidemill flow get`");
                            return Ok(true);
                        }
                        Err(AskError::NotLeader { .. }) => HomeAnswer::Rejected(
                            "its copy is newer, and another node leads the catalog".to_owned(),
                        ),
                        Err(error) => return Err(error),
                    }
                }
                Home::LacksStart => {
                    // The workers were checked at the start, and may not have reconnected yet.
                    deployment.without_workers = true;
                    arm(node, flow, row, &deployment, catalog).await?
                }
                Home::LacksStop => disarm(node, flow, row, &deployment).await,
                Home::LacksOwners => change_owners(node, flow, row, &deployment).await,
            }
        }
    };
    match answer {
        HomeAnswer::Done => {
            tracing::info!(flow_id = %flow, "the partition lacked a change of the flow, and has it now");
        }
        HomeAnswer::Rejected(reason) | HomeAnswer::NotServed(reason) => {
            tracing::error!(flow_id = %flow, reason, "the flow differs in its partition: see \"Start from copies of disks\" in docs/operations.md");
            return Ok(true);
        }
        HomeAnswer::Retry(_) => {}
    }
    // The flow may lack a second change.
    Ok(false)
}

/// How the home partition of a flow compares with the catalog.
#[derive(Debug, PartialEq, Eq)]
enum Home {
    Agrees,
    /// The flow is starting or stopping, so the result is not known yet.
    Changes,
    /// The partition has a start or a stop that the catalog lacks. It rejects older ones.
    IsNewer,
    LacksStart,
    LacksStop,
    LacksOwners,
}

/// Compares the rows of a flow. `owners` is the revision of its owners in the catalog.
fn compare(deployment: &DeploymentRow, armed: Option<&ArmedFlowRow>, owners: u64) -> Home {
    let status = deployment.status;
    let is_active = status.is_running();
    let is_changing = matches!(status, FlowStatus::Starting | FlowStatus::Stopping);
    let Some(armed) = armed else {
        return if is_changing {
            Home::Changes
        } else if is_active {
            Home::LacksStart
        } else {
            Home::Agrees
        };
    };
    // A stop has the activation of its start, and comes after it.
    let in_home = (armed.activation, !armed.armed);
    let in_catalog = (deployment.activation, !is_active);
    // A newer partition rejects the change in progress for ever, so the repair must not wait for its end.
    if in_home > in_catalog {
        Home::IsNewer
    } else if is_changing {
        Home::Changes
    } else if in_home < in_catalog && is_active {
        Home::LacksStart
    } else if in_home < in_catalog && armed.armed {
        Home::LacksStop
    } else if armed.owners.revision < owners {
        Home::LacksOwners
    } else {
        Home::Agrees
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_gets_only_the_changes_that_it_lacks() {
        use FlowStatus::{Active, Inactive, Starting, Stopping};

        for (status, in_home, owners, expected) in [
            (Active, Some((2, true)), 0, Home::Agrees),
            (Active, Some((2, true)), 1, Home::LacksOwners),
            (Active, None, 0, Home::LacksStart),
            (Active, Some((1, true)), 0, Home::LacksStart),
            (Active, Some((1, false)), 0, Home::LacksStart),
            (Active, Some((2, false)), 0, Home::IsNewer),
            (Inactive, Some((2, false)), 0, Home::Agrees),
            (Inactive, Some((1, false)), 0, Home::Agrees),
            (Inactive, None, 1, Home::Agrees),
            (Inactive, Some((2, true)), 0, Home::LacksStop),
            (Inactive, Some((1, true)), 1, Home::LacksStop),
            (Inactive, Some((3, true)), 0, Home::IsNewer),
            (Starting, Some((1, true)), 0, Home::Changes),
            (Starting, None, 0, Home::Changes),
            (Starting, Some((2, true)), 0, Home::Changes),
            (Starting, Some((2, false)), 0, Home::IsNewer),
            (Starting, Some((3, true)), 0, Home::IsNewer),
            (Stopping, Some((2, true)), 0, Home::Changes),
            (Stopping, Some((2, false)), 0, Home::Changes),
            (Stopping, Some((3, false)), 0, Home::IsNewer),
        ] {
            let deployment = DeploymentRow {
                status,
                activation: 2,
                ..DeploymentRow::default()
            };
            let armed = in_home.map(|(activation, armed)| ArmedFlowRow {
                activation,
                armed,
                ..ArmedFlowRow::default()
            });
            let found = compare(&deployment, armed.as_ref(), owners);
            assert_eq!(found, expected, "{status:?}, {in_home:?}, {owners}");
        }
    }
}
