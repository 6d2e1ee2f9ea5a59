//! Moves the replicas of one partition to those of the plan, on its leader. Each call takes one step, so any later leader
//! continues.
//!
//! The members store the version of the placement that they follow, and the leader rejects older ones. So a late request cannot
//! bring back a replica that was deleted.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use openraft::{ChangeMembers, Instant as _, async_runtime::WatchReceiver as _};
use prost::Message as _;
use tidemill_proto::peer::v1::{self as peer, change_member_response::Result as Changed};
use tidemill_types::NodeId;
use tonic::Status;

use crate::{
    change::{GroupView, failed, refused},
    codec::node_from_wire,
    group::Group,
    limits::CAUGHT_UP_LAG_MAX,
    raft::{Command, Peer},
    replica_id::node_of,
    standing,
};

/// A replica that has not answered its leader for this time does not count.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

/// The node around a moving partition.
pub(crate) trait Surroundings {
    /// Returns whether a node answers, and its replica has not stopped.
    fn works(&self, node: NodeId) -> impl Future<Output = bool> + Send;
    /// Lets the leader answer everything in flight, before its leadership is transferred.
    fn step_aside(&self) -> impl Future<Output = ()> + Send;
}

/// Takes the next step towards the target. Returns `Refused` with what the move waits for, until the target is reached.
pub(crate) async fn place(
    group: &Group,
    target: peer::Target,
    surroundings: &impl Surroundings,
) -> Result<Changed, Status> {
    let version = target.version;
    let wanted = target.voters.into_iter().map(node_from_wire);
    let wanted: BTreeMap<u64, Peer> = wanted
        .collect::<Result<_, _>>()
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    if wanted.is_empty() || version == 0 || group.id().is_catalog() {
        return Err(Status::invalid_argument("this is no valid placement"));
    }
    let view = GroupView::of(group.raft());
    if let Some(answer) = view.obstacle().await {
        return answer;
    }
    let followed = standing::placement(&view.members);
    if version < followed {
        return refused("the partition follows a newer plan");
    }
    let voters: BTreeSet<u64> = view.members.voter_ids().collect();
    let ids: BTreeSet<u64> = wanted.keys().copied().collect();
    // New replicas begin as learners. Learners that are not wanted any more leave at once.
    let members = view.members.nodes().map(|(id, _)| id);
    if version > followed || !members.eq(voters.union(&ids)) {
        let old = view.members.nodes().filter(|(id, _)| voters.contains(id));
        let all = old.map(|(id, peer)| (*id, peer.clone())).chain(wanted);
        let placement = version;
        let all = all.map(|(id, peer)| (id, Peer { placement, ..peer }));
        return step(&view, ChangeMembers::ReplaceAllNodes(all.collect())).await;
    }
    if voters == ids {
        return Ok(Changed::Done(view.last));
    }
    let ready = match ready(group, &voters, &ids, surroundings).await {
        Ok(ready) => ready,
        Err(why) => return refused(&why),
    };
    if ids.contains(&group.replica()) {
        return step(&view, ChangeMembers::ReplaceAllVoters(ids)).await;
    }
    // A leader that removed itself would leave the partition without one until the next election.
    let Some(successor) = ready.into_iter().find(|id| voters.contains(id)) else {
        return step(&view, ChangeMembers::AddVoterIds(ids)).await;
    };
    surroundings.step_aside().await;
    let transferred = group.raft().trigger().transfer_leader(successor).await;
    transferred.map_err(|error| Status::unavailable(error.to_string()))?;
    refused("the leadership is being transferred")
}

async fn step(view: &GroupView<'_>, change: ChangeMembers<u64, Peer>) -> Result<Changed, Status> {
    match view.write(change, false).await? {
        Changed::Done(_) => refused("the members are changing"),
        other => Ok(other),
    }
}

/// Returns the wanted replicas that work and have the data. They must be a majority, and include all that do not vote yet.
/// Otherwise, returns what the move waits for.
async fn ready(
    group: &Group,
    voters: &BTreeSet<u64>,
    wanted: &BTreeSet<u64>,
    surroundings: &impl Surroundings,
) -> Result<Vec<u64>, String> {
    let (mut ready, mut missing) = (Vec::new(), Vec::new());
    for id in wanted.iter().copied() {
        let node = node_of(id);
        let why = match lack_of(group, id) {
            None if surroundings.works(node).await => {
                ready.push(id);
                continue;
            }
            None => format!("the replica on node {node} does not work"),
            Some(lack) => format!("the replica on node {node} {lack}"),
        };
        if !voters.contains(&id) {
            return Err(why);
        }
        missing.push(why);
    }
    if ready.len() <= missing.len() {
        let missing = missing.join(", ");
        return Err(format!("no majority would be left: {missing}"));
    }
    Ok(ready)
}

/// Returns why a replica could not help to commit entries now.
fn lack_of(group: &Group, id: u64) -> Option<String> {
    if id == group.replica() {
        return None;
    }
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    let answered = metrics.heartbeat.as_ref();
    let answered = answered.and_then(|all| all.get(&id)?.as_ref());
    let Some(answered) = answered else {
        return Some("has not answered yet".to_owned());
    };
    if answered.elapsed() > ANSWERED_WITHIN {
        return Some("does not answer".to_owned());
    }
    let Some(matched) = metrics.replication.as_ref().and_then(|all| *all.get(&id)?) else {
        return Some("is receiving its data".to_owned());
    };
    let last = metrics.last_log_index.unwrap_or(0);
    let lag = last.saturating_sub(matched.index());
    // In a short log, the lag alone would say nothing.
    let knows_members = Some(matched) >= *metrics.membership_config.log_id();
    (lag > CAUGHT_UP_LAG_MAX || !knows_members).then(|| format!("lacks {lag} entries"))
}

/// Writes a plan to the log of the catalog. It takes effect only if its version follows that of the present one.
pub(crate) async fn write_plan(catalog: &Group, plan: &peer::Plan) -> Result<Changed, Status> {
    if !catalog.id().is_catalog() {
        return Err(Status::invalid_argument("only the catalog has a plan"));
    }
    let command = Command::Plan(plan.encode_to_vec().into());
    match catalog.raft().client_write(command).await {
        Ok(written) => Ok(Changed::Done(written.log_id.index())),
        Err(error) => failed(error),
    }
}
