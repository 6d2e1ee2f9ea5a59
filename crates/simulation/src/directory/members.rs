//! Replaces `crates/replica/src/members.rs`: sends plans and the steps of moves to leaders, and answers them there.

use std::time::Duration;

use bytes::Bytes;
use openraft::ChangeMembers;
use prost::Message as _;
use tidemill_proto::peer::v1::{
    self as peer, change_member_request::Change, change_member_response::Result as Changed,
};
use tidemill_types::{NodeId, PartitionId};
use tokio::time::timeout;
use tonic::Status;

use super::Directory;
use crate::{
    Planted,
    change::{FOUND_HALF_MADE, GroupView},
    group::Group,
    limits::MEMBER_CALL_TIMEOUT,
    moving::{self, Surroundings},
    network::{Identity, Request},
    replica_id::node_of,
    run::{self, Notice},
    standing,
};

/// Maximum time for the answer to the question whether a node works.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// Sends changes to the leaders of partitions.
pub(crate) struct Changer<'a>(&'a Directory);

impl<'a> Changer<'a> {
    pub fn new(directory: &'a Directory) -> Self {
        Self(directory)
    }

    /// Sends a change to one node, once.
    pub async fn ask(
        &self,
        node: NodeId,
        group: PartitionId,
        change: Change,
    ) -> Result<Changed, Status> {
        run::notify(Notice::Asked(group, change.clone()));
        if node == self.0.node() {
            return change_here(self.0, group, change).await;
        }
        let request = peer::ChangeMemberRequest {
            group: group.0.into(),
            change: Some(change),
        };
        let request = Request::Change(request.encode_to_vec().into());
        let answer = call(self.0, node, group, request, MEMBER_CALL_TIMEOUT).await;
        let answer =
            answer.and_then(|bytes| peer::ChangeMemberResponse::decode(bytes).ok()?.result);
        answer.ok_or_else(|| Status::unavailable("no answer"))
    }
}

async fn call(
    from: &Directory,
    node: NodeId,
    group: PartitionId,
    request: Request,
    wait: Duration,
) -> Option<Bytes> {
    let to = Identity::of(node.0, &from.peer(node)?);
    let answer = from.links.call(from.identity, to, group, request);
    timeout(wait, answer).await.ok()?.ok()?.ok()
}

/// Makes a change if this node leads the partition.
pub(crate) async fn change_here(
    directory: &Directory,
    id: PartitionId,
    change: Change,
) -> Result<Changed, Status> {
    let Some(group) = directory.get(id) else {
        return Ok(Changed::NotLeader(0));
    };
    match change {
        Change::Place(target) => place(directory, &group, target).await,
        Change::Plan(plan) => moving::write_plan(&group, &plan).await,
        Change::Barrier(_) => Ok(match group.read_barrier().await {
            Ok(()) => Changed::Done(group.applied()),
            Err(_) => Changed::NotLeader(0),
        }),
        _ => unreachable!("the operator makes other changes directly on the leader"),
    }
}

async fn place(
    directory: &Directory,
    group: &Group,
    mut target: peer::Target,
) -> Result<Changed, Status> {
    let view = GroupView::of(group.raft());
    let (version, followed) = (target.version, standing::placement(&view.members));
    if version < followed {
        run::count("outdated targets");
        if run::planted(Planted::OutdatedTargetObeyed) {
            target.version = followed;
        }
    }
    if run::planted(Planted::ReplicaIdReused) {
        for voter in &mut target.voters {
            voter.id = node_of(voter.id).0;
        }
    }
    let mut ids = target.voters.iter().map(|voter| voter.id);
    if run::planted(Planted::ReplacedTooEarly)
        && version == followed
        && ids.any(|id| {
            view.members
                .non_write_voter_ids()
                .any(|learner| learner == id)
        })
    {
        let ids = target.voters.iter().map(|voter| voter.id).collect();
        return view
            .write(ChangeMembers::ReplaceAllVoters(ids), false)
            .await;
    }
    let answer = moving::place(group, target, &Here(directory)).await;
    let (id, node) = (group.id(), directory.node());
    run::trace_text(|| format!("partition {id}, node {node}, target {version}: {answer:?}"));
    if matches!(&answer, Ok(Changed::Refused(why)) if why == FOUND_HALF_MADE) {
        run::count("moves found half made");
    }
    answer
}

/// This node, as one of its partitions sees it.
struct Here<'a>(&'a Directory);

impl Surroundings for Here<'_> {
    async fn works(&self, node: NodeId) -> bool {
        let status = call(
            self.0,
            node,
            PartitionId::CATALOG,
            Request::Status,
            STATUS_TIMEOUT,
        );
        node == self.0.node() || status.await.is_some()
    }

    async fn step_aside(&self) {
        run::count("leaders that stepped aside for a move");
    }
}
