//! `ClusterService`: shows and changes the members and leaders of the cluster. Any node can answer, because the replica
//! contacts the partitions' leaders itself.

use std::{collections::HashMap, sync::Arc, time::Duration};

use tidemill_access::Access;
use tidemill_leader::{checks::invalid, peer::send, status::DOMAIN};
use tidemill_node::{build_id::commit, metrics::Metrics};
use tidemill_proto::{
    convert::timestamp,
    peer::v1::FinishStepsRequest,
    v1::{
        AddMemberRequest, AddMemberResponse, GetStatusRequest, GetStatusResponse,
        Member as WireMember, MoveReplicaRequest, MoveReplicaResponse, PartitionStatus,
        RemoveMemberRequest, RemoveMemberResponse, SetReplicasRequest, SetReplicasResponse,
        TransferLeadershipRequest, TransferLeadershipResponse,
    },
};
use tidemill_replica::{ChangeError, GroupStats, Member, Replica};
use tidemill_types::{NodeId, PartitionId, Timestamp};
use tonic::{Code, Status};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::{
    Caller, Gateway, Handle, SMALL_REQUEST_BYTES_MAX,
    health::{Health, STALLED_AFTER},
};

/// Maximum time that a node has to finish its steps before it is removed. Then the client repeats the request.
const FINISH_WAIT: Duration = Duration::from_secs(10);
/// For how long the node begins no steps after such a request. So it continues soon after a removal has failed.
const PAUSE: Duration = FINISH_WAIT.saturating_mul(2);
/// Interval in which a removal extends the pause.
const PAUSE_RENEWAL: Duration = Duration::from_secs(5);
/// Maximum time that another node has to answer a health check.
const REACH_TIMEOUT: Duration = Duration::from_millis(500);

/// What the calls of `ClusterService` need. It exists before the node is a member of its cluster.
pub struct Cluster {
    pub name: String,
    /// When the node was started.
    pub started: Timestamp,
    pub health: Arc<Health>,
    pub access: Arc<Access>,
}

impl Gateway for Arc<Cluster> {
    fn access(&self) -> &Arc<Access> {
        &self.access
    }
}

impl Handle for GetStatusRequest {
    type Gateway = Arc<Cluster>;
    const BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller<Arc<Cluster>>) -> Result<GetStatusResponse, Status> {
        let Cluster {
            name,
            started,
            health,
            ..
        } = &*caller.gateway;
        let Health {
            replica,
            metrics,
            certificate,
            faults,
            ..
        } = &**health;
        let excluded = replica.exclusion();
        let mut members = replica.members();
        // The other nodes decide who is a member. This node's own log may never receive the entry that removed it.
        members.retain(|member| excluded.is_none() || member.id != replica.node());
        let reachable = members
            .iter()
            .map(|member| is_reachable(replica, member.id));
        let reachable = futures::future::join_all(reachable);
        let (reachable, problems) = tokio::join!(reachable, health.problems());
        // Read the version first, so that the partitions show at least this plan.
        let (plan_version, replicas) = replica.plan_summary();
        let rejections = replica.others().rejections;
        let (stats, space) = (replica.stats(), replica.space());
        Ok(GetStatusResponse {
            cluster: name.clone(),
            node_id: replica.node().0,
            version: env!("CARGO_PKG_VERSION").into(),
            members: members
                .into_iter()
                .zip(reachable)
                .map(|(member, reachable)| WireMember {
                    id: member.id.0,
                    fault: rejections.get(&member.id).cloned().unwrap_or_default(),
                    peer: member.peer,
                    grpc: member.grpc,
                    http: member.http,
                    voter: member.voter,
                    reachable,
                })
                .collect(),
            partitions: stats
                .groups
                .into_iter()
                .map(|group| partition_status(group, replica, metrics))
                .collect(),
            disk_low: space.is_some_and(|space| space.low),
            excluded: excluded.unwrap_or_default(),
            commit: commit().to_owned(),
            disk_free_bytes: space.map_or(0, |space| space.free),
            disk_bytes: space.map_or(0, |space| space.size),
            clock_ahead_ms: (metrics.clock_difference.get() * 1e3).round() as i64,
            clock_wrong: replica.is_clock_wrong(),
            clock_jump_ms: (metrics.clock_ahead.get() * 1e3).round() as i64,
            certificate_ends_at: certificate.as_ref().map(|own| timestamp(own.borrow().ends)),
            started_at: Some(timestamp(*started)),
            secrets_fault: faults.secrets.borrow().clone(),
            level: replica.level(),
            level_max: replica.levels().max,
            problems,
            origin: replica.origin().0,
            replicas,
            plan_version,
        })
    }
}

fn partition_status(group: GroupStats, replica: &Replica, metrics: &Metrics) -> PartitionStatus {
    let placed = replica.whereabouts(group.id);
    let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| node.0).collect();
    let ahead = metrics.time_ahead.with(&[&group.id.to_string()]);
    PartitionStatus {
        id: group.id.0.into(),
        leader: group.leader.map_or(0, |leader| leader.0),
        term: group.term,
        last_log_index: group.last_log,
        applied_index: group.applied,
        snapshot_index: group.snapshot,
        fault: group.fault.unwrap_or_default(),
        committed_index: group.committed_index.unwrap_or_default(),
        stall: group
            .stall
            .filter(|stall| stall.lasts >= STALLED_AFTER)
            .map(|stall| stall.reason)
            .unwrap_or_default(),
        time_ahead_ms: (ahead.get() * 1e3).round() as i64,
        nodes: ids(placed.nodes),
        joining: ids(placed.joining),
        leaving: ids(placed.leaving),
        moving: placed.is_moving,
        move_waits_for: placed.waits_for.unwrap_or_default(),
        absent: group.is_absent,
    }
}

/// Returns whether a member answers.
async fn is_reachable(replica: &Replica, node: NodeId) -> bool {
    if node == replica.node() {
        return true;
    }
    let Some(channel) = replica.peer_channel(node) else {
        return false;
    };
    let mut client = HealthClient::new(channel);
    let check = client.check(HealthCheckRequest::default());
    // Even an error shows that the node is reachable, if the node itself sent it.
    match tokio::time::timeout(REACH_TIMEOUT, check).await {
        Ok(Err(status)) => !matches!(status.code(), Code::Unavailable | Code::Unknown),
        Ok(Ok(_)) => true,
        Err(_) => false,
    }
}

impl Handle for AddMemberRequest {
    type Gateway = Arc<Cluster>;
    const BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller<Arc<Cluster>>) -> Result<AddMemberResponse, Status> {
        let member = self
            .member
            .ok_or_else(|| invalid("member", "must be set"))?;
        let member = Member {
            id: NodeId(member.id),
            peer: member.peer,
            grpc: member.grpc,
            http: member.http,
            // By the API's definition, a new member becomes a voter in every partition.
            voter: true,
        };
        let replica = &caller.gateway.health.replica;
        replica.check_accepted().await.map_err(change_error)?;
        let added = replica.add_member(&member).await;
        added.map_err(change_error)?;
        tracing::info!(node_id = %member.id, peer = member.peer, "member added");
        Ok(AddMemberResponse {})
    }
}

impl Handle for RemoveMemberRequest {
    type Gateway = Arc<Cluster>;
    const BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller<Arc<Cluster>>) -> Result<RemoveMemberResponse, Status> {
        let (replica, node) = (&caller.gateway.health.replica, NodeId(self.id));
        replica.check_accepted().await.map_err(change_error)?;
        if !replica.members().iter().any(|member| member.id == node) {
            return Err(invalid("id", format!("node {node} is not a member")).into());
        }
        replica.check_removal(node).await.map_err(change_error)?;
        // Moves can take longer than the node pauses its steps, so they come first.
        replica.vacate(node).await.map_err(change_error)?;
        // After an interrupted removal, the node could never report its steps to the partitions that it has left.
        if replica.is_in_last_partition(node) {
            finish_steps(replica, node).await.map_err(change_error)?;
        }
        // The removal continues if the caller stops waiting, so the pause must too.
        let removal = replica.detached(remove_paused(Arc::clone(replica), node));
        removal.await.map_err(change_error)?;
        tracing::info!(node_id = %node, "member removed");
        Ok(RemoveMemberResponse {})
    }
}

/// Removes a node, and keeps its steps paused meanwhile.
async fn remove_paused(replica: Arc<Replica>, node: NodeId) -> Result<(), ChangeError> {
    let renew = async {
        loop {
            let _ = tokio::join!(
                finish_steps(&replica, node),
                tokio::time::sleep(PAUSE_RENEWAL)
            );
        }
    };
    tokio::select! {
        removed = replica.remove_member(node) => removed,
        never = renew => never,
    }
}

/// Lets a node that still runs finish its `http` steps and its Python code. Once it is removed, nobody would hear how they
/// have ended.
async fn finish_steps(replica: &Replica, node: NodeId) -> Result<(), ChangeError> {
    let Some(channel) = replica.peer_channel(node) else {
        return Ok(());
    };
    let mut request = tonic::Request::new(FinishStepsRequest {
        wait_ms: u32::try_from(FINISH_WAIT.as_millis()).unwrap_or(u32::MAX),
        pause_ms: u32::try_from(PAUSE.as_millis()).unwrap_or(u32::MAX),
    });
    request.set_timeout(FINISH_WAIT * 2);
    match tokio::time::timeout(FINISH_WAIT * 2, send(channel, request)).await {
        Ok(Ok(answer)) if !answer.finished => Err(ChangeError::Unavailable(format!(
            "node {node} has not finished its running steps: repeat the command, or stop the node first"
        ))),
        // A node that cannot answer runs no steps whose outcome could be saved.
        _ => Ok(()),
    }
}

impl Handle for SetReplicasRequest {
    type Gateway = Arc<Cluster>;
    const BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller<Arc<Cluster>>) -> Result<SetReplicasResponse, Status> {
        let replica = &caller.gateway.health.replica;
        replica.check_accepted().await.map_err(change_error)?;
        let planned = replica.set_replicas(self.replicas);
        let plan_version = planned.await.map_err(change_error)?;
        tracing::info!(replicas = self.replicas, plan_version, "replicas planned");
        Ok(SetReplicasResponse { plan_version })
    }
}

impl Handle for MoveReplicaRequest {
    type Gateway = Arc<Cluster>;
    const BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller<Arc<Cluster>>) -> Result<MoveReplicaResponse, Status> {
        let Self {
            partition,
            from,
            to,
        } = self;
        // No partition has the highest number, so the replica names the allowed ones.
        let id = PartitionId(u16::try_from(partition).unwrap_or(u16::MAX));
        let replica = &caller.gateway.health.replica;
        replica.check_accepted().await.map_err(change_error)?;
        let planned = replica.move_replica(id, NodeId(from), NodeId(to));
        let plan_version = planned.await.map_err(change_error)?;
        tracing::info!(partition, from, to, plan_version, "move planned");
        Ok(MoveReplicaResponse { plan_version })
    }
}

impl Handle for TransferLeadershipRequest {
    type Gateway = Arc<Cluster>;
    const BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX;

    async fn handle(
        self,
        caller: &Caller<Arc<Cluster>>,
    ) -> Result<TransferLeadershipResponse, Status> {
        let (replica, to) = (&caller.gateway.health.replica, NodeId(self.to));
        replica.check_accepted().await.map_err(change_error)?;
        let last = replica.partitions();
        let partitions = match self.partition {
            None => 0..=last,
            Some(id) => {
                let id = u16::try_from(id).ok().filter(|id| *id <= last);
                let id =
                    id.ok_or_else(|| invalid("partition", format!("0 to {last} is allowed")))?;
                id..=id
            }
        };
        replica.keep_leaders();
        for partition in partitions.map(PartitionId) {
            let is_asked = self.partition.is_some() || partition.is_catalog();
            if !is_asked && !replica.nodes_of(partition).contains(&to) {
                continue;
            }
            let transferred = replica.transfer_leadership(partition, to).await;
            transferred.map_err(change_error)?;
            tracing::info!(%partition, node_id = %to, "leadership transferred");
        }
        Ok(TransferLeadershipResponse {})
    }
}

fn change_error(error: ChangeError) -> Status {
    let (status, code) = match &error {
        ChangeError::Invalid(_) => (Code::InvalidArgument, "TM0001"),
        ChangeError::Conflict(_) | ChangeError::Excluded(_) => (Code::FailedPrecondition, "TM0151"),
        ChangeError::Unavailable(_) => (Code::Unavailable, "TM0251"),
        ChangeError::Unknown(_) => (Code::Unknown, "TM0252"),
    };
    let details = ErrorDetails::with_error_info(code, DOMAIN, HashMap::new());
    Status::with_error_details(status, error.to_string(), details)
}
