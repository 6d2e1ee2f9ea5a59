//! Makes a node that starts a member of its cluster.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Context as _;
use tidemill_access::{self as access, Access, creation};
use tidemill_leader::actor::snapshot_of;
use tidemill_node::{
    config::{ClusterStart, Config, OpenPort},
    engine::Engine,
};
use tidemill_replica::{ChangeError, Member, NO_DATA, Replica};
use tidemill_store::StoreIdentity;
use tidemill_types::PartitionId;
use tokio::time::Instant;

use super::CLUSTER_RETRY;

/// Pause before a restored node asks again whether the old cluster still runs.
const OLD_CLUSTER_ASKED_EVERY: Duration = Duration::from_secs(1);
/// Minimum time between two log lines that say what the node waits for. The text may alternate between two errors.
const WAIT_LOGGED_AFTER: Duration = Duration::from_secs(5);

/// Returns this node as a member of the cluster, with the addresses of its ports.
pub(super) fn own_member(
    config: &Config,
    replica: &Replica,
    grpc: SocketAddr,
    http: SocketAddr,
) -> Member {
    Member {
        id: config.node_id,
        peer: replica.peer_address().to_string(),
        grpc: grpc.to_string(),
        http: http.to_string(),
        voter: true,
    }
}

/// Bootstraps the cluster or joins it. Returns when this node has its partitions.
pub(super) async fn become_member(
    config: &Config,
    engine: &Engine,
    replica: &Arc<Replica>,
    own: &Member,
    access: &Access,
) -> anyhow::Result<()> {
    let stored = replica.stored_partitions().await?;
    config.check_partitions(stored)?;
    let has_proof = config.tls.is_some() || config.secrets.is_some();
    if config.needs_token() && !has_proof && replica.members().len() > 1 {
        return Err(OpenPort::Peer(config.peer).into());
    }
    let mut last_logged: Option<(String, Instant)> = None;
    loop {
        let (replica_, own, start) = (Arc::clone(replica), own.clone(), config.cluster.clone());
        let creates = config.creates_cluster || creation::is_asked(&config.data_dir).await;
        let partitions = if stored > 0 {
            stored
        } else {
            config.partitions
        };
        // The replica spawns tasks here, and they must run on its own runtime.
        let change = engine.raft().spawn(async move {
            let members = match start {
                ClusterStart::Alone => vec![own],
                // The list must be the same on all nodes, because it becomes the first entry of each log. So it is used
                // as configured.
                ClusterStart::Bootstrap(members) => members,
                ClusterStart::Join(via) => return replica_.await_adding(&via).await,
            };
            if creates {
                replica_.bootstrap(&members, partitions).await
            } else {
                replica_.find_cluster(&members, partitions).await
            }
        });
        match change.await.context("the replica panicked")? {
            Ok(()) => {}
            Err(ChangeError::Unavailable(reason) | ChangeError::Unknown(reason)) => {
                let is_news = last_logged
                    .as_ref()
                    .is_none_or(|(text, at)| *text != reason && at.elapsed() >= WAIT_LOGGED_AFTER);
                if is_news {
                    tracing::info!("{reason}");
                    last_logged = Some((reason, Instant::now()));
                }
            }
            // The replica has logged the reason, and `/ready` shows it. An operator has to replace this node.
            Err(ChangeError::Excluded(_)) => creation::withdraw(&config.data_dir).await,
            Err(error @ (ChangeError::Invalid(_) | ChangeError::Conflict(_))) => {
                return Err(error).context("cannot become a member of the cluster");
            }
        }
        let waits_for = replica.waits_for();
        access.set_no_data(waits_for.is_some_and(|why| why.starts_with(NO_DATA)));
        let partitions = replica.partitions();
        if replica.has_its_partitions() {
            if last_logged.is_some() {
                tracing::info!("this node is a member of its cluster now");
            }
            // Only `--check-config` needs this, so a full disk does not matter.
            if let Err(error) = StoreIdentity::note_partitions(&config.data_dir, partitions) {
                tracing::warn!(%error, "the number of partitions cannot be recorded");
            }
            return Ok(());
        }
        tokio::time::sleep(CLUSTER_RETRY).await;
    }
}

/// If this node was just restored from a backup, waits until no node of the old cluster answers any more. Otherwise, both
/// clusters would do the same work.
pub(super) async fn await_old_cluster(replica: &Arc<Replica>, access: &Access) {
    let Some(catalog) = replica
        .group(PartitionId::CATALOG)
        .filter(|_| replica.is_held())
    else {
        return;
    };
    // So that operators can sign in to see what the node waits for.
    access::read_accounts(access, snapshot_of(&catalog)).await;
    loop {
        replica.ask_others().await;
        if !replica.is_held() {
            tracing::info!("no old cluster answers, so the restored node begins its work");
            return;
        }
        tokio::time::sleep(OLD_CLUSTER_ASKED_EVERY).await;
    }
}
