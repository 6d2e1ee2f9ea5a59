//! Changes the members of one partition, on its leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
};

use openraft::{
    ChangeMembers, ServerState,
    async_runtime::WatchReceiver,
    errors::{ClientWriteError, RaftError},
};
use tidemill_proto::peer::v1::{
    change_member_request::Change, change_member_response::Result as Changed,
};
use tidemill_types::DirectoryId;
use tonic::Status;

use crate::{
    codec::node_from_wire,
    group::Group,
    limits::{CAUGHT_UP_LAG_MAX, REMOVED_IDS_MAX},
    raft::{Membership, Peer, Raft, Types},
    standing,
};

/// Tells the caller to repeat its request, because the leader first had to complete an earlier change.
pub(crate) const FOUND_HALF_MADE: &str = "an incomplete change of the voters was completed first";
const NOT_CAUGHT_UP: &str = "the node has not caught up yet";

/// Changes the members of a partition if this node leads it. Before a voter is removed, `check_rest` gets the remaining
/// voters and can reject the change.
pub(crate) async fn change<C, F>(
    group: &Group,
    change: Change,
    check_rest: C,
) -> Result<Changed, Status>
where
    C: FnOnce(Vec<u64>) -> F,
    F: Future<Output = Result<(), Status>>,
{
    let raft = group.raft();
    let view = GroupView::of(raft, &change);
    if !view.leads {
        return Ok(Changed::NotLeader(view.leader.unwrap_or(0)));
    }
    let last = view.last;
    if let Change::TransferTo(id) = change {
        if !view.is_voter {
            return refused("the node is not a voter");
        }
        return raft
            .trigger()
            .transfer_leader(id)
            .await
            .map(|()| Changed::Done(last))
            .map_err(|error| Status::unavailable(error.to_string()));
    }
    // A change that is only in this leader's log may still be lost. If it were reported as done, an operator might
    // switch off a machine that is still a voter.
    if !view.is_committed {
        return refused("a change of the members is not committed yet");
    }
    if view.is_joint {
        // A change of voters has two steps. The previous leader was lost after the first one, so this leader completes
        // it.
        let rest = ChangeMembers::AddVoterIds(BTreeSet::new());
        return match raft.change_membership(rest, true).await {
            Ok(_) => refused(FOUND_HALF_MADE),
            Err(error) => failed(error),
        };
    }
    let written = match change {
        Change::Add(node) => {
            let (id, node) =
                node_from_wire(node).map_err(|e| Status::invalid_argument(e.to_string()))?;
            if let Some(why) = standing::refusal(&view.members, id, node.directory) {
                return Err(Status::failed_precondition(why));
            }
            // The caller may not know what all members store: the ids of removed nodes, and the cluster's level and origin.
            let node = Peer {
                removed: standing::removed(&view.members).to_vec(),
                level: standing::level(&view.members).unwrap_or_default(),
                origin: standing::origin(&view.members),
                ..node
            };
            match view.members.get_node(&id) {
                Some(known) if *known == node && view.has_caught_up() => {
                    return Ok(Changed::Done(last));
                }
                Some(known) if *known == node => return refused(NOT_CAUGHT_UP),
                Some(_) => {
                    let nodes = ChangeMembers::SetNodes(BTreeMap::from([(id, node)]));
                    raft.change_membership(nodes, true).await
                }
                None => match raft.add_learner(id, node, false).await {
                    Ok(_) => return refused(NOT_CAUGHT_UP),
                    Err(error) => Err(error),
                },
            }
        }
        Change::Promote(_) if view.is_voter => return Ok(Changed::Done(last)),
        Change::Promote(_) if !view.is_member => return refused("the node is not a member yet"),
        Change::Promote(_) if !view.has_caught_up() => return refused(NOT_CAUGHT_UP),
        Change::Promote(id) => {
            raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true)
                .await
        }
        Change::Remove(_) | Change::Withdraw(_) if !view.is_member => {
            return Ok(Changed::Done(last));
        }
        Change::Withdraw(_) if view.is_voter => return Ok(Changed::Done(last)),
        Change::Remove(id) if view.is_voter => {
            check_rest(view.others()).await?;
            // Both changes are made in one step, so that every later leader knows that the id was used.
            let changes = vec![
                ChangeMembers::SetNodes(view.remembering_removal()),
                ChangeMembers::RemoveVoters(BTreeSet::from([id])),
            ];
            raft.change_membership(ChangeMembers::Batch(changes), false)
                .await
        }
        Change::Remove(id) => {
            // Otherwise, a request to add the node that is still running would bring it back.
            let changes = vec![
                ChangeMembers::SetNodes(view.remembering_removal()),
                ChangeMembers::RemoveNodes(BTreeSet::from([id])),
            ];
            raft.change_membership(ChangeMembers::Batch(changes), false)
                .await
        }
        Change::Withdraw(id) => {
            raft.change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([id])), false)
                .await
        }
        Change::TransferTo(_) => return Ok(Changed::Done(last)),
    };
    match written {
        Ok(written) => Ok(Changed::Done(written.log_id.index)),
        Err(error) => failed(error),
    }
}

/// Writes the level of the cluster to the entries of all members. If the level needs an origin and the cluster has none, it
/// gets `origin`, the data directory of this node. Returns false if the members have the level already, if this node does
/// not lead the catalog, or if another change of the members is incomplete.
pub(crate) async fn raise_level(
    catalog: &Raft,
    level: u32,
    origin: DirectoryId,
) -> Result<bool, String> {
    let Some(nodes) = members_with_level(catalog, level, origin) else {
        return Ok(false);
    };
    let nodes = ChangeMembers::SetNodes(nodes);
    let written = catalog.change_membership(nodes, true).await;
    written.map(|_| true).map_err(|error| error.to_string())
}

fn members_with_level(
    catalog: &Raft,
    level: u32,
    origin: DirectoryId,
) -> Option<BTreeMap<u64, Peer>> {
    let metrics = catalog.metrics();
    let metrics = metrics.borrow_watched();
    let stored = &metrics.membership_config;
    let members = stored.membership();
    let is_committed = metrics.committed_membership_config.log_id() == stored.log_id();
    let is_joint = members.get_joint_config().len() > 1;
    let is_done = standing::level(members) >= Some(level);
    if metrics.state != ServerState::Leader || !is_committed || is_joint || is_done {
        return None;
    }
    let origin = standing::origin_at(level, members, origin);
    let nodes = members.nodes().map(|(id, peer)| {
        let known = peer.clone();
        let peer = Peer {
            level,
            origin,
            ..known
        };
        (*id, peer)
    });
    Some(nodes.collect())
}

fn refused(why: &str) -> Result<Changed, Status> {
    Ok(Changed::Refused(why.to_owned()))
}

fn failed(error: RaftError<Types, ClientWriteError<Types>>) -> Result<Changed, Status> {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            Ok(Changed::NotLeader(forward.leader_id.unwrap_or(0)))
        }
        RaftError::APIError(error) => Ok(Changed::Refused(error.to_string())),
        RaftError::Fatal(error) => Err(Status::unavailable(error.to_string())),
    }
}

/// What this node knows about the partition's members and about the node to be changed.
struct GroupView {
    leads: bool,
    leader: Option<u64>,
    /// Index of the last log entry.
    last: u64,
    /// Whether the current members are committed.
    is_committed: bool,
    /// Whether a change of the voters is incomplete, so that both the old and the new voters count.
    is_joint: bool,
    members: Membership,
    /// The node to be changed.
    node: u64,
    is_member: bool,
    is_voter: bool,
    /// Index of the last log entry that the node to be changed has. `None` until that node has answered.
    matched: Option<u64>,
}

impl GroupView {
    fn of(raft: &Raft, change: &Change) -> Self {
        let node = match change {
            Change::Add(node) => node.id,
            Change::Promote(id)
            | Change::Remove(id)
            | Change::Withdraw(id)
            | Change::TransferTo(id) => *id,
        };
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let stored = &metrics.membership_config;
        let members = stored.membership().clone();
        let is_voter = members.voter_ids().any(|id| id == node);
        let replication = metrics.replication.as_ref();
        let matched = replication.and_then(|replication| replication.get(&node).copied().flatten());
        Self {
            leads: metrics.state == ServerState::Leader,
            leader: metrics.current_leader,
            last: metrics.last_log_index.unwrap_or(0),
            is_committed: metrics.committed_membership_config.log_id() == stored.log_id(),
            is_joint: members.get_joint_config().len() > 1,
            is_member: members.get_node(&node).is_some(),
            is_voter,
            members,
            node,
            matched: matched.map(|matched| matched.index),
        }
    }

    fn has_caught_up(&self) -> bool {
        let is_near = |matched: u64| matched + CAUGHT_UP_LAG_MAX >= self.last;
        self.is_voter || self.matched.is_some_and(is_near)
    }

    /// Returns the remaining voters.
    fn others(&self) -> Vec<u64> {
        let voters = self.members.voter_ids();
        voters.filter(|id| *id != self.node).collect()
    }

    /// Returns the remaining members, with the node in their list of removed ids.
    fn remembering_removal(&self) -> BTreeMap<u64, Peer> {
        let mut removed = standing::removed(&self.members).to_vec();
        removed.push(self.node);
        let forgotten = removed.len().saturating_sub(REMOVED_IDS_MAX);
        removed.drain(..forgotten);
        let others = self.members.nodes().filter(|(id, _)| **id != self.node);
        others
            .map(|(id, peer)| {
                let removed = removed.clone();
                (
                    *id,
                    Peer {
                        removed,
                        ..peer.clone()
                    },
                )
            })
            .collect()
    }
}
