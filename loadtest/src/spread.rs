//! Spreads replicas and leaders over the nodes, and flows over the partitions, before a measurement begins.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result, bail};
use tidemill_sdk::{
    Client,
    api::{DeleteFlowRequest, GetStatusRequest, SetReplicasRequest, TransferLeadershipRequest},
};
use tidemill_tests::{Cluster, until, within};
use tidemill_types::FlowId;

/// Maximum time until the replicas of empty partitions have moved.
const MOVES_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of flows that are created for each partition that needs one.
const DRAWS_MAX: usize = 50;

/// Sets the number of replicas, and waits until each node has only its own.
///
/// # Errors
/// Fails if the servers reject the number, or if the moves do not end.
pub async fn replicas(cluster: &Cluster, replicas: u32) -> Result<()> {
    let client = cluster.client().await?;
    until("the cluster has its level", async || {
        let status = client.send(GetStatusRequest {}).await.ok()?;
        (status.level == status.level_max).then_some(())
    })
    .await?;
    let planned = client.send(SetReplicasRequest { replicas }).await?;
    for id in cluster.running() {
        let client = cluster.client_of(id).await?;
        within(MOVES_TIMEOUT, "the replicas have moved", async || {
            let status = client.send(GetStatusRequest {}).await.ok()?;
            let mut partitions = status.partitions.iter().filter(|seen| seen.id != 0);
            let has_moved =
                partitions.all(|seen| !seen.moving && seen.absent != seen.nodes.contains(&id));
            (has_moved && status.plan_version >= planned.plan_version).then_some(())
        })
        .await?;
    }
    Ok(())
}

/// Gives each partition to that one of its nodes which leads the fewest. The servers would need minutes for this, and might
/// change leaders during the measurement.
///
/// # Errors
/// Fails if a leadership cannot be transferred.
pub async fn leaders(cluster: &Cluster) -> Result<()> {
    let client = cluster.client().await?;
    let status = client.send(GetStatusRequest {}).await?;
    let mut led: BTreeMap<u64, u32> = cluster.running().into_iter().map(|id| (id, 0)).collect();
    for seen in status.partitions.iter().filter(|seen| seen.id != 0) {
        let able = led
            .iter_mut()
            .filter(|(id, _)| status.replicas == 0 || seen.nodes.contains(id));
        let (to, count) = able
            .min_by_key(|(_, count)| **count)
            .context("a partition has no nodes")?;
        *count += 1;
        let (partition, to) = (Some(seen.id), *to);
        client
            .send(TransferLeadershipRequest { partition, to })
            .await?;
    }
    Ok(())
}

/// Creates `count` flows with this graph, each in another partition. Returns their names and ids.
///
/// # Errors
/// Fails if the servers reject the graph, or have too few partitions.
pub async fn flows(client: &Client, graph: &str, count: usize) -> Result<Vec<(String, FlowId)>> {
    let mut flows: Vec<(String, FlowId)> = Vec::new();
    // The servers choose the partition of a new flow at random.
    for _ in 0..count * DRAWS_MAX {
        let flow = flow_name();
        let applied = client
            .apply(&format!("name: {flow}\ngraph: {graph}\n"))
            .await?;
        let id: FlowId = applied.flow.context("the new flow")?.id.parse()?;
        if flows
            .iter()
            .any(|(_, other)| other.partition() == id.partition())
        {
            let request = DeleteFlowRequest {
                flow,
                ..DeleteFlowRequest::default()
            };
            client.send(request).await?;
            continue;
        }
        flows.push((flow, id));
        if flows.len() == count {
            return Ok(flows);
        }
    }
    bail!("only {} of {count} partitions got a flow", flows.len())
}

/// Returns a unique name.
fn flow_name() -> String {
    let id = tidemill_sdk::new_request_id();
    let tail: String = id
        .chars()
        .rev()
        .filter(char::is_ascii_alphanumeric)
        .take(10)
        .collect();
    format!("load-{}", tail.to_ascii_lowercase())
}
