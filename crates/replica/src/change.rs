//! Changes the members of one partition, on its leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    time::Duration,
};

use openraft::{
    ChangeMembers, Precondition, ServerState,
    async_runtime::WatchReceiver,
    errors::{ClientWriteError, RaftError},
};
use tidemill_proto::peer::v1::{
    change_member_request::Change, change_member_response::Result as Changed,
};
use tidemill_types::DirectoryId;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::{
    codec::node_from_wire,
    group::Group,
    limits::{CAUGHT_UP_LAG_MAX, REMOVED_IDS_MAX},
    raft::{LogId, Membership, Peer, Raft, Types},
    replica_id::node_of,
    standing,
};

/// Tells the caller to repeat its request, because the leader first had to complete an earlier change.
pub(crate) const FOUND_HALF_MADE: &str = "an incomplete change of the voters was completed first";
const NOT_CAUGHT_UP: &str = "the node has not caught up yet";
/// A change of voters is abandoned if its second step has not begun this long after the first one was committed.
const ABANDONED_AFTER: Duration = Duration::from_secs(2);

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
    let node = match &change {
        Change::Add(node) => node.id,
        Change::Promote(id)
        | Change::Remove(id)
        | Change::Withdraw(id)
        | Change::TransferTo(id) => *id,
        Change::Place(_) | Change::Plan(_) | Change::Barrier(_) => {
            return Err(Status::invalid_argument("this is no change of one node"));
        }
    };
    let view = GroupView::of(raft);
    let known = view.members.nodes().find(|(id, _)| node_of(**id).0 == node);
    let (id, known) = known.map_or((node, None), |(id, known)| (*id, Some(known)));
    let is_voter = view.members.voter_ids().any(|voter| voter == id);
    let done = Ok(Changed::Done(view.last));
    if view.leads && matches!(change, Change::TransferTo(_)) {
        if !is_voter {
            return refused("the node is not a voter");
        }
        let transferred = raft.trigger().transfer_leader(id).await;
        transferred.map_err(|error| Status::unavailable(error.to_string()))?;
        return done;
    }
    if let Some(answer) = view.obstacle().await {
        return answer;
    }
    let has_caught_up = is_voter || view.is_near(id);
    let placement = standing::placement(&view.members);
    let only = BTreeSet::from([id]);
    match change {
        // Once a partition follows the plan, only the plan chooses its members. Their addresses can still change.
        Change::Remove(_) if placement > 0 && known.is_some() => Err(Status::failed_precondition(
            "the replicas of the node must move first: repeat the command",
        )),
        Change::Add(_) if placement > 0 && known.is_none() => done,
        Change::Promote(_) | Change::Withdraw(_) if placement > 0 => done,
        Change::Add(node) => {
            let (_, node) =
                node_from_wire(node).map_err(|e| Status::invalid_argument(e.to_string()))?;
            if let Some(why) = standing::refusal(&view.members, id, node.directory) {
                return Err(Status::failed_precondition(why));
            }
            // The caller may not know what all members store: the ids of removed nodes, and the cluster's level and origin.
            let node = Peer {
                removed: standing::removed(&view.members).to_vec(),
                level: standing::level(&view.members).unwrap_or_default(),
                origin: standing::origin(&view.members),
                placement,
                ..node
            };
            if known == Some(&node) {
                return if has_caught_up {
                    done
                } else {
                    refused(NOT_CAUGHT_UP)
                };
            }
            let nodes = ChangeMembers::SetNodes(BTreeMap::from([(id, node)]));
            match view.write(nodes, true).await? {
                Changed::Done(_) if known.is_none() => refused(NOT_CAUGHT_UP),
                answer => Ok(answer),
            }
        }
        Change::Promote(_) | Change::Withdraw(_) if is_voter => done,
        Change::Promote(_) if known.is_none() => refused("the node is not a member yet"),
        Change::Promote(_) if !has_caught_up => refused(NOT_CAUGHT_UP),
        Change::Promote(_) => view.write(ChangeMembers::AddVoterIds(only), true).await,
        Change::Remove(_) | Change::Withdraw(_) if known.is_none() => done,
        Change::Remove(_) => {
            let removal = if is_voter {
                let others = view.members.voter_ids().filter(|voter| *voter != id);
                check_rest(others.collect()).await?;
                ChangeMembers::RemoveVoters(only)
            } else {
                ChangeMembers::RemoveNodes(only)
            };
            // Both changes are made in one step, so that every later leader knows that the id was used. Otherwise, a request
            // to add the node that is still running would bring it back.
            let remember = ChangeMembers::SetNodes(view.remembering_removal(id));
            view.write(ChangeMembers::Batch(vec![remember, removal]), false)
                .await
        }
        Change::Withdraw(_) => view.write(ChangeMembers::RemoveNodes(only), false).await,
        // These were answered above.
        Change::TransferTo(_) | Change::Place(_) | Change::Plan(_) | Change::Barrier(_) => done,
    }
}

/// Completes abandoned changes of voters in the partitions that this node leads. Runs until it is dropped.
///
/// A change of more than one voter has two steps, and so has each change by an older release. openraft takes the second step in
/// the future of the request, so a timeout or a new leader prevents it. The partition then needs a majority of both the old and
/// the new voters. If the request is only slow, one of the two writes is rejected.
pub(crate) async fn complete_abandoned(groups: impl Fn() -> Vec<Group>) {
    let mut seen = BTreeMap::new();
    loop {
        sleep(ABANDONED_AFTER).await;
        let before = std::mem::take(&mut seen);
        for group in groups() {
            let view = GroupView::of(group.raft());
            if !(view.leads && view.is_committed && view.is_joint()) {
                continue;
            }
            seen.insert(group.id(), view.entry);
            // After a timeout, the entry stays in the log and needs no further step.
            if before.get(&group.id()) == Some(&view.entry)
                && let Ok(Ok(Changed::Done(_))) = timeout(ABANDONED_AFTER, view.complete()).await
            {
                tracing::info!(partition = %group.id(), "an interrupted change of the voters was completed");
            }
        }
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
    let view = GroupView::of(catalog);
    let members = &view.members;
    let leads = view.leads && members.get_node(catalog.node_id()).is_some();
    let is_done = standing::level(members) >= Some(level);
    if !leads || !view.is_committed || view.is_joint() || is_done {
        return Ok(false);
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
    let nodes = ChangeMembers::SetNodes(nodes.collect());
    match view.write(nodes, true).await {
        Ok(Changed::Done(_)) => Ok(true),
        Ok(Changed::Refused(why)) => Err(why),
        Ok(_) => Ok(false),
        Err(status) => Err(status.message().to_owned()),
    }
}

pub(crate) fn refused(why: &str) -> Result<Changed, Status> {
    Ok(Changed::Refused(why.to_owned()))
}

pub(crate) fn failed(error: RaftError<Types, ClientWriteError<Types>>) -> Result<Changed, Status> {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            Ok(not_leader(forward.leader_id))
        }
        RaftError::APIError(error) => Ok(Changed::Refused(error.to_string())),
        RaftError::Fatal(error) => Err(Status::unavailable(error.to_string())),
    }
}

fn not_leader(leader: Option<u64>) -> Changed {
    Changed::NotLeader(leader.map_or(0, |id| node_of(id).0))
}

/// The partition's members at one moment, as this node knows them.
pub(crate) struct GroupView<'a> {
    raft: &'a Raft,
    leads: bool,
    leader: Option<u64>,
    /// Index of the last log entry.
    pub last: u64,
    pub members: Membership,
    /// The log entry that has these members.
    entry: Option<LogId>,
    is_committed: bool,
}

impl<'a> GroupView<'a> {
    pub fn of(raft: &'a Raft) -> Self {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let stored = &metrics.membership_config;
        Self {
            raft,
            leads: metrics.state == ServerState::Leader,
            leader: metrics.current_leader,
            last: metrics.last_log_index.unwrap_or(0),
            members: stored.membership().clone(),
            entry: *stored.log_id(),
            is_committed: metrics.committed_membership_config.log_id() == stored.log_id(),
        }
    }

    /// Returns the answer for the caller if this node cannot begin a change now.
    pub async fn obstacle(&self) -> Option<Result<Changed, Status>> {
        if !self.leads {
            return Some(Ok(not_leader(self.leader)));
        }
        // A change that is only in this leader's log may still be lost. If it were reported as done, an operator might
        // switch off a machine that is still a voter.
        if !self.is_committed {
            return Some(refused("a change of the members is not committed yet"));
        }
        // A removed replica can lead for a moment, and even win an election. openraft allows it no further change.
        if self.members.get_node(self.raft.node_id()).is_none() {
            return Some(refused("the leadership is being transferred"));
        }
        if !self.is_joint() {
            return None;
        }
        Some(match self.complete().await {
            Ok(Changed::Done(_)) => refused(FOUND_HALF_MADE),
            answer => answer,
        })
    }

    /// Returns whether a change of voters has taken only the first of its two steps.
    fn is_joint(&self) -> bool {
        self.members.get_joint_config().len() > 1
    }

    /// Takes the second step. Former voters stay as learners until the request is repeated.
    async fn complete(&self) -> Result<Changed, Status> {
        self.write(ChangeMembers::AddVoterIds(BTreeSet::new()), true)
            .await
    }

    /// Changes the members, unless another request has done so since this view. With `retain`, former voters become learners.
    pub async fn write(
        &self,
        change: ChangeMembers<u64, Peer>,
        retain: bool,
    ) -> Result<Changed, Status> {
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: self.entry,
        };
        let written = self.raft.change_membership_if(change, retain, [unchanged]);
        written
            .await
            .map_or_else(failed, |written| Ok(Changed::Done(written.log_id.index)))
    }

    /// Returns whether a member lacks only a few entries.
    fn is_near(&self, id: u64) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref().and_then(|all| *all.get(&id)?);
        matched.is_some_and(|matched| matched.index + CAUGHT_UP_LAG_MAX >= self.last)
    }

    /// Returns the remaining members, with the node in their list of removed ids.
    fn remembering_removal(&self, node: u64) -> BTreeMap<u64, Peer> {
        let mut removed = standing::removed(&self.members).to_vec();
        removed.push(node);
        let forgotten = removed.len().saturating_sub(REMOVED_IDS_MAX);
        removed.drain(..forgotten);
        let others = self.members.nodes().filter(|(id, _)| **id != node);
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
