//! Answers the requests of other nodes, like `crates/replica/src/network/serve.rs`. It follows the same rules: a leader
//! that sends entries or heartbeats counts as alive, a node does not vote shortly after a restart, and a node with a
//! full disk accepts no entries.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use futures::StreamExt as _;
use openraft::{Snapshot, async_runtime::WatchReceiver, raft::AppendError};
use prost::Message as _;
use tidemill_proto::peer::v1 as peer;
use tidemill_types::PartitionId;
use tokio::sync::mpsc;

use super::{
    links::{Body, Identity, Links, Request},
    wire,
};
use crate::{
    codec::{log_id_from_wire, stored_membership_from_wire, vote_from_wire, vote_to_wire},
    directory::Directory,
    group::Group,
    members::change_here,
    options::Planted,
    raft::SnapshotMeta,
    run,
    snapshot::SnapshotSource,
    standing,
};

/// The server of one process.
pub(crate) struct Server {
    pub node: Identity,
    pub links: Arc<Links>,
    pub directory: Arc<Directory>,
    pub streams: Mutex<BTreeMap<u64, mpsc::UnboundedSender<Bytes>>>,
}

impl Server {
    fn streams(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, mpsc::UnboundedSender<Bytes>>> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles a message that has arrived.
    pub fn take(self: &Arc<Self>, from: u64, body: Body) {
        match body {
            Body::Call {
                call,
                from: caller,
                to,
                group,
                request,
            } => {
                let own = self.node.id;
                if !self.admits(caller, to) {
                    return self.links.refuse(own, from, call);
                }
                let server = Arc::clone(self);
                tokio::spawn(async move {
                    match server.answer(group, to, request).await {
                        Some(bytes) => server.links.reply(own, from, call, bytes),
                        None => server.links.refuse(own, from, call),
                    }
                });
            }
            Body::Reply { call, reply } => self.links.answered(call, reply),
            Body::Open {
                stream,
                from: caller,
                to,
                group,
            } => {
                if self.admits(caller, to) {
                    self.open(stream, group, to);
                } else {
                    self.links.send(self.node.id, Body::Ended { stream });
                }
            }
            Body::Append { stream, bytes } => {
                if let Some(requests) = self.streams().get(&stream) {
                    // The stream may have ended.
                    let _ = requests.send(bytes);
                }
            }
            Body::End { stream } => drop(self.streams().remove(&stream)),
            Body::Appended { stream, bytes } => self.links.appended(stream, bytes),
            Body::Ended { stream } => self.links.ended(stream),
        }
    }

    /// Checks a caller as the peer port does. The caller must mean this data directory, and must be a member with its
    /// own data directory.
    fn admits(&self, caller: Identity, to: Identity) -> bool {
        if run::planted(Planted::DirectoriesIgnored) {
            return true;
        }
        if to.directory != self.node.directory {
            run::count("calls for a lost data directory");
            return false;
        }
        let metrics = self.directory.catalog().raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.committed_membership_config.membership();
        let refusal = standing::refusal(members, caller.id, caller.directory);
        if refusal.is_some() {
            run::count("calls of nodes that are no members");
        }
        refusal.is_none()
    }

    /// Returns the replica that a message is meant for. A later replica on this node must not answer for an earlier one.
    fn replica(&self, id: PartitionId, to: Identity) -> Option<Group> {
        let open = self.directory.get(id);
        if open
            .as_ref()
            .is_some_and(|group| group.replica() == to.replica())
        {
            return open;
        }
        let disk = self.directory.store.disk();
        let local = disk.replica(id);
        if to.generation < local.generation {
            run::count("messages for an earlier replica");
        } else if to.generation == local.generation && local.is_deleted {
            run::count("messages for a deleted replica");
            if run::planted(Planted::RemovedReplicaReopened) && !disk.has_data(id) {
                let directory = Arc::clone(&self.directory);
                tokio::spawn(async move { directory.open(id, to.generation).await });
            }
        }
        None
    }

    fn open(self: &Arc<Self>, stream: u64, group: PartitionId, to: Identity) {
        let group = match self.replica(group, to) {
            Some(group) if !self.directory.space.is_critical() => group,
            _ => return self.links.send(self.node.id, Body::Ended { stream }),
        };
        // The leader limits the number of requests in flight, so this queue stays short.
        #[allow(clippy::disallowed_methods)]
        let (sender, requests) = mpsc::unbounded_channel();
        self.streams().insert(stream, sender);
        let server = Arc::clone(self);
        tokio::spawn(async move {
            let shared = Arc::clone(group.shared());
            let space = Arc::clone(&server.directory.space);
            let node = group.replica();
            let requests = futures::stream::unfold(requests, |mut requests| async {
                requests.recv().await.map(|bytes: Bytes| (bytes, requests))
            })
            .map(move |bytes| {
                if space.is_critical() {
                    return None;
                }
                let request = peer::AppendRequest::decode(bytes).ok()?;
                let report = wire::report_from_wire(&request);
                let request = wire::append_from_wire(request).ok()?;
                if !shared.agrees_with(node, &request.vote, &report) {
                    return None;
                }
                shared.hear(&request.vote);
                Some(request)
            })
            .take_while(|request| std::future::ready(request.is_some()))
            .filter_map(std::future::ready)
            .take_until(group.closed());
            let mut answers = std::pin::pin!(group.raft().stream_append(requests));
            while let Some(Ok(answer)) = answers.next().await {
                let bytes = wire::appended_to_wire(answer).encode_to_vec().into();
                server
                    .links
                    .send(server.node.id, Body::Appended { stream, bytes });
            }
            server.streams().remove(&stream);
            server.links.send(server.node.id, Body::Ended { stream });
        });
    }

    async fn answer(&self, id: PartitionId, to: Identity, request: Request) -> Option<Bytes> {
        match request {
            Request::Status => Some(Bytes::new()),
            Request::Change(bytes) => {
                let change = peer::ChangeMemberRequest::decode(bytes).ok()?.change?;
                let result = Some(change_here(&self.directory, id, change).await.ok()?);
                Some(peer::ChangeMemberResponse { result }.encode_to_vec().into())
            }
            Request::Heartbeat(bytes) => heartbeat(&self.replica(id, to)?, bytes).await,
            Request::Vote(bytes) => self.vote(&self.replica(id, to)?, bytes).await,
            Request::Transfer(bytes) => {
                let group = self.replica(id, to)?;
                let request = peer::TransferLeaderRequest::decode(bytes).ok()?;
                let transfer = wire::transfer_from_wire(request).ok()?;
                let response = group.raft().handle_transfer_leader(transfer).await.ok()?;
                Some(wire::transferred_to_wire(response).encode_to_vec().into())
            }
            Request::Snapshot(header, rows) => {
                let group = self.replica(id, to)?;
                if self.directory.space.is_critical() {
                    return None;
                }
                let header = peer::SnapshotHeader::decode(header).ok()?;
                let vote = vote_from_wire(header.vote).ok()?;
                let own = group.raft().metrics().borrow_watched().vote;
                let vote = if own.leader_id.term > vote.leader_id.term {
                    own
                } else {
                    let snapshot = Snapshot {
                        meta: SnapshotMeta {
                            last_log_id: header.last.map(log_id_from_wire),
                            last_membership: stored_membership_from_wire(header.membership?)
                                .ok()?,
                        },
                        snapshot: SnapshotSource::Received(rows),
                    };
                    let installed = group.raft().install_full_snapshot(vote, snapshot).await;
                    installed.ok()?.vote
                };
                let response = peer::SnapshotResponse {
                    vote: Some(vote_to_wire(&vote)),
                };
                Some(response.encode_to_vec().into())
            }
        }
    }

    async fn vote(&self, group: &Group, bytes: Bytes) -> Option<Bytes> {
        let request = peer::VoteRequest::decode(bytes).ok()?;
        let vote = wire::vote_request_from_wire(&request, group.vote()).ok()?;
        if vote.leadership_transfer_from.is_none() && !group.shared().is_settled() {
            run::count("votes rejected after a restart");
            return None;
        }
        let (term, candidate) = (vote.vote.leader_id.term, vote.vote.leader_id.voted_for);
        let last = vote.last_log_id.map_or(0, |id| id.index());
        let acknowledged = request.acknowledged;
        let shared = group.shared();
        if !shared.allows_vote(group.replica(), acknowledged, candidate, last) {
            return None;
        }
        let response = if request.pre_vote {
            group.raft().pre_vote(vote).await
        } else {
            group.raft().vote(vote).await
        };
        let response = response.ok()?;
        if response.vote_granted && !request.pre_vote {
            run::on_vote(group.id(), group.replica(), term, candidate);
        }
        Some(
            wire::vote_response_to_wire(&response)
                .encode_to_vec()
                .into(),
        )
    }
}

async fn heartbeat(group: &Group, bytes: Bytes) -> Option<Bytes> {
    let request = peer::AppendRequest::decode(bytes).ok()?;
    let report = wire::report_from_wire(&request);
    let request = wire::append_from_wire(request).ok()?;
    let vote = request.vote;
    if !group.shared().agrees_with(group.replica(), &vote, &report) {
        return None;
    }
    let result = group.raft().append_entries(request).await.ok()?;
    if !matches!(result, Err(AppendError::HigherVote(_))) {
        group.shared().hear(&vote);
    }
    Some(wire::appended_to_wire(result).encode_to_vec().into())
}
