//! Gives each partition three replicas, and moves them while other faults may strike.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use tidemill_sdk::{
    Client,
    api::{GetStatusRequest, MoveReplicaRequest, SetReplicasRequest},
};
use tidemill_types::level::Feature;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    fleet::Fleet,
    members::{MEMBER_PAUSE, patient},
    plan::Move,
};
use crate::until;

/// Number of replicas of each partition. Only campaigns with more nodes have moves.
pub const REPLICAS: u32 = 3;
/// Maximum time until all moves have ended after the last fault.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The moves of a campaign.
#[derive(Debug, Default)]
pub struct Moves {
    has_plan: bool,
    /// The task that requests the current move.
    requesting: JoinSet<()>,
    /// Number of moves that the cluster has accepted, including the opposite ones.
    accepted: Arc<AtomicU64>,
}

impl Moves {
    /// Sets the number of replicas, once, if the cluster has enough nodes and its level allows it.
    pub async fn set_replicas(&mut self, fleet: &Fleet, client: &Client) -> Result<()> {
        if self.has_plan
            || fleet.initial_ids().len() <= REPLICAS as usize
            || super::level(client).await? < Feature::Placement.level()
        {
            return Ok(());
        }
        until("the cluster accepts the number of replicas", async || {
            client
                .send(SetReplicasRequest { replicas: REPLICAS })
                .await
                .ok()
        })
        .await?;
        self.has_plan = true;
        Ok(())
    }

    /// Begins to request a move. Returns false if each node has each partition.
    pub fn start(&mut self, fleet: &Fleet, planned: Move) -> Result<bool> {
        if !self.has_plan {
            return Ok(false);
        }
        let client = patient(&fleet.credentials, &fleet.endpoints())?;
        let hosts = fleet.initial_ids().into_iter();
        let nodes: Vec<u64> = hosts.map(|host| fleet.members[&host].node.id).collect();
        let accepted = Arc::clone(&self.accepted);
        self.requesting.spawn(async move {
            let made = loop {
                match request(&client, &nodes, planned).await {
                    Some(made) => break made,
                    None => sleep(MEMBER_PAUSE).await,
                }
            };
            accepted.fetch_add(1, Relaxed);
            if let Some(ms) = planned.back_after_ms {
                sleep(Duration::from_millis(ms)).await;
                let back = MoveReplicaRequest {
                    from: made.to,
                    to: made.from,
                    ..made
                };
                accepted.fetch_add(client.send(back).await.is_ok().into(), Relaxed);
            }
        });
        Ok(true)
    }

    /// Stops requesting the current move. The cluster continues a move that it has accepted.
    pub async fn end(&mut self) {
        self.requesting.shutdown().await;
    }

    /// Waits until nothing moves, and each node has exactly its planned replicas, also on its disk.
    pub async fn settle(&self, fleet: &Fleet) -> Result<()> {
        if !self.has_plan {
            return Ok(());
        }
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            match check(fleet).await {
                Err(_) if Instant::now() < deadline => sleep(MEMBER_PAUSE).await,
                checked => return checked.context("the replicas are not as planned"),
            }
        }
    }

    /// Returns a line for the report, if the cluster has a plan.
    pub fn note(&self) -> Option<String> {
        let accepted = self.accepted.load(Relaxed);
        self.has_plan.then(|| {
            format!("each partition had {REPLICAS} replicas, and {accepted} moves were accepted")
        })
    }
}

/// Tries once to move a replica to one of these nodes. Returns the request if the cluster accepts it.
async fn request(client: &Client, nodes: &[u64], planned: Move) -> Option<MoveReplicaRequest> {
    let Move {
        partition, choice, ..
    } = planned;
    let status = client.send(GetStatusRequest {}).await.ok()?;
    let seen = status.partitions.iter().find(|seen| seen.id == partition)?;
    let mut free = nodes.to_vec();
    free.retain(|node| !seen.nodes.contains(node));
    let choose = |nodes: &[u64]| Some(nodes[choice.checked_rem(nodes.len())?]);
    let (from, to) = (choose(&seen.nodes)?, choose(&free)?);
    let request = MoveReplicaRequest {
        partition,
        from,
        to,
    };
    client.send(request).await.ok().map(|_| request)
}

async fn check(fleet: &Fleet) -> Result<()> {
    let mut versions = Vec::new();
    for node in fleet.members.values().map(|member| &member.node) {
        let id = node.id;
        let client = patient(&fleet.credentials, &[node.endpoint()])?;
        let status = client.send(GetStatusRequest {}).await?;
        versions.push(status.plan_version);
        for seen in status.partitions.iter().filter(|seen| seen.id != 0) {
            let is_member = |id: &&u64| status.members.iter().any(|member| member.id == **id);
            let replicas = seen.nodes.iter().filter(is_member).count();
            let is_planned = seen.nodes.contains(&id);
            ensure!(
                !seen.moving && replicas == REPLICAS as usize && seen.absent != is_planned,
                "node {id} reports {seen:?}"
            );
            let has_folder = node.data_dir.join(format!("state/{}", seen.id)).exists();
            ensure!(
                has_folder == is_planned,
                "the folders of node {id} do not match {seen:?}"
            );
        }
    }
    versions.dedup();
    ensure!(versions.len() == 1, "the nodes have the plans {versions:?}");
    Ok(())
}
