//! Answers the calls of other nodes.

use std::{pin::Pin, sync::Arc};

use futures::{Stream, StreamExt, future::join_all};
use openraft::{
    alias::VoteOf,
    async_runtime::WatchReceiver,
    errors::{Fatal, RaftError},
    raft::{AppendEntriesRequest, AppendError},
};
use tidemill_proto::peer::v1::{self as peer, peer_service_server::PeerService};
use tidemill_types::{NodeId, PartitionId};
use tonic::{Request, Response, Status, Streaming};

use super::{
    link::{PROCESS, caller, within},
    returning,
    snapshot::Incoming,
    wire,
};
use crate::{
    clones::{self, Sender},
    codec::vote_to_wire,
    directory::Directory,
    elsewhere,
    group::Group,
    limits::{APPEND_TIMEOUT, APPENDS_IN_FLIGHT_MAX, PARTITIONS_MAX},
    members,
    raft::Types,
    replica_id::{generation_of, node_of},
    room,
    space::{SPACE_POLL, SpaceWatch},
};

/// Name of the metadata field that contains the number of an append stream's partition.
pub(super) const GROUP: &str = "tidemill-group";
/// The same for the generation of the receiving replica. Older releases do not send it.
pub(super) const GENERATION: &str = "tidemill-generation";

/// The service for Raft on the peer port.
pub(crate) struct PeerServer {
    directory: Arc<Directory>,
}

fn wrong(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

fn fatal(error: &Fatal<Types>) -> Status {
    Status::unavailable(format!("the partition has stopped on this node: {error}"))
}

pub(super) fn of_other_history() -> Status {
    Status::unavailable("the replica on this node is of another history")
}

fn raft_error(error: &RaftError<Types>) -> Status {
    match error {
        RaftError::Fatal(error) => fatal(error),
        // This enum has no variants. The compiler does not recognise that through the reference.
        RaftError::APIError(_) => Status::internal("no such error"),
    }
}

impl PeerServer {
    pub fn new(directory: Arc<Directory>) -> Self {
        Self { directory }
    }

    /// Returns a partition, and opens it if necessary: a leader may call a new member that has not opened the partition
    /// yet.
    async fn group(&self, id: u32) -> Result<Group, Status> {
        match u16::try_from(id) {
            Ok(id) if id <= self.directory.partitions().unwrap_or(PARTITIONS_MAX) => self
                .directory
                .open(PartitionId(id))
                .await
                .map_err(|error| Status::unavailable(error.to_string())),
            _ => Err(wrong(format!("there is no partition {id}"))),
        }
    }

    /// Returns the replica that a message of Raft is meant for. A later replica on this node must not answer for an earlier one.
    async fn replica(&self, id: u32, generation: u32) -> Result<Group, Status> {
        let group = self.group(id).await?;
        if generation_of(group.replica()) != generation {
            return Err(Status::unavailable(
                "this node has another replica of the partition",
            ));
        }
        Ok(group)
    }

    fn check_space(&self) -> Result<(), Status> {
        if self.directory.space().is_critical() {
            return Err(Status::resource_exhausted("the disk is nearly full"));
        }
        Ok(())
    }

    async fn heartbeat(
        &self,
        heartbeat: peer::GroupHeartbeat,
    ) -> Result<peer::AppendResponse, Status> {
        let group = self.replica(heartbeat.group, heartbeat.generation).await?;
        let append = heartbeat.append.unwrap_or_default();
        let report = wire::report_from_wire(&append);
        let request = wire::append_from_wire(append).map_err(wrong)?;
        if !request.entries.is_empty() {
            return Err(wrong("a heartbeat carries no entries"));
        }
        let vote = request.vote;
        if !returning::agrees(&self.directory, &group, &vote, &report).await {
            return Err(of_other_history());
        }
        let result = group
            .raft()
            .append_entries(request)
            .await
            .map_err(|error| raft_error(&error))?;
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            group.shared().hear(&vote);
        }
        Ok(wire::appended_to_wire(result))
    }
}

/// Waits until openraft's core has taken all earlier messages of this partition.
async fn core_is_free(group: &Group) -> Result<(), Status> {
    let (sender, reached) = tokio::sync::oneshot::channel::<()>();
    // `with_raft_state` would log an error for each caller that has given up.
    let sent = group.raft().external_request(move |_| {
        let _ = sender.send(());
    });
    sent.await.map_err(|error| fatal(&error))?;
    let reached = reached.await;
    reached.map_err(|_| Status::unavailable("the partition has stopped on this node"))
}

/// Keeps requests back until the next check of the disk, if the logs have taken their part of the space.
///
/// It reads all that the leader has in flight meanwhile, so that nothing waits in the connection, which all partitions share.
fn paced<S: Stream>(requests: S, space: Arc<SpaceWatch>) -> impl Stream<Item = S::Item> {
    // Only the oldest request looks at the space. Later ones would pass before it is counted, and be written together with it.
    let turn = Arc::new(tokio::sync::Mutex::new(()));
    let waiting = requests.map(move |request| {
        let (space, turn) = (Arc::clone(&space), Arc::clone(&turn));
        async move {
            let _turn = turn.lock().await;
            while space.is_spent() {
                tokio::time::sleep(SPACE_POLL).await;
            }
            request
        }
    });
    waiting.buffered(APPENDS_IN_FLIGHT_MAX)
}

type Answers = Pin<Box<dyn Stream<Item = Result<peer::AppendResponse, Status>> + Send>>;

#[tonic::async_trait]
impl PeerService for PeerServer {
    type AppendStream = Answers;

    async fn append(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Result<Response<Answers>, Status> {
        let number = |name: &str| request.metadata().get(name)?.to_str().ok()?.parse().ok();
        let generation = number(GENERATION).unwrap_or(0);
        let group = number(GROUP).ok_or_else(|| {
            wrong(format!(
                "metadata {GROUP} must be the number of a partition"
            ))
        })?;
        self.check_space()?;
        if self.directory.space().has_rejected() {
            return Err(Status::resource_exhausted("the disk is nearly full"));
        }
        let group = self.replica(group, generation).await?;
        let (directory, sender) = (Arc::clone(&self.directory), Sender::of(&request)?);
        // The core takes no messages while it waits for the disk, for example to save a vote. The leader opens one stream after
        // another meanwhile, and the entries of each would stay in memory.
        within(APPEND_TIMEOUT / 2, core_is_free(&group)).await?;
        let replica = group.clone();
        // An invalid request ends the stream. The leader then opens another one.
        let requests = paced(request.into_inner(), Arc::clone(directory.space()))
            .then(move |request| {
                let (directory, group) = (Arc::clone(&directory), replica.clone());
                async move {
                    let request = request.ok()?;
                    if directory.space().is_critical() || directory.clones.check(sender).is_err() {
                        return None;
                    }
                    if !directory.space().admit(prost::Message::encoded_len(&request)) {
                        return None;
                    }
                    let report = wire::report_from_wire(&request);
                    let request: AppendEntriesRequest<Types> =
                        wire::append_from_wire(request).ok()?;
                    if !returning::agrees(&directory, &group, &request.vote, &report).await {
                        return None;
                    }
                    group.shared().hear(&request.vote);
                    Some(request)
                }
            })
            .take_while(|request| std::future::ready(request.is_some()))
            .filter_map(std::future::ready)
            // openraft's stream ends only when its input ends, and the input may be silent for a long time.
            .take_until(group.closed())
            .take_until(self.directory.tasks().stopped());
        let answers = group
            .raft()
            .stream_append(requests)
            .map(|answer| match answer {
                Ok(answer) => Ok(wire::appended_to_wire(answer)),
                Err(error) => Err(fatal(&error)),
            })
            .take_until(self.directory.tasks().stopped());
        Ok(Response::new(Box::pin(answers)))
    }

    async fn heartbeat(
        &self,
        request: Request<peer::HeartbeatRequest>,
    ) -> Result<Response<peer::HeartbeatResponse>, Status> {
        let groups = request.into_inner().groups;
        if groups.len() > usize::from(PARTITIONS_MAX) + 1 {
            return Err(wrong("more heartbeats than partitions"));
        }
        // A partition answers only when its entries are on the disk. The answers of the others must not come too late because of it.
        let wait = self.directory.config().heartbeat * 3 / 4;
        let answers = join_all(groups.into_iter().map(|heartbeat| async {
            peer::GroupHeartbeatResponse {
                append: within(wait, self.heartbeat(heartbeat))
                    .await
                    .inspect_err(|status| tracing::debug!(%status, "heartbeat not answered"))
                    .ok(),
            }
        }))
        .await;
        Ok(Response::new(peer::HeartbeatResponse { groups: answers }))
    }

    async fn vote(
        &self,
        request: Request<peer::VoteRequest>,
    ) -> Result<Response<peer::VoteResponse>, Status> {
        clones::examine(&self.directory, Sender::of(&request)?).await?;
        let request = request.into_inner();
        let group = self.replica(request.group, request.generation).await?;
        let vote = wire::vote_request_from_wire(&request, group.vote()).map_err(wrong)?;
        let candidate = vote.vote.leader_id.voted_for;
        // This can wait for the candidate, so the checks of this node's own state come after it.
        if returning::lacks_applied(
            &self.directory,
            &group,
            node_of(candidate),
            vote.last_log_id,
        )
        .await
        {
            return Err(Status::unavailable(
                "the candidate has not shown an entry that is applied on this node",
            ));
        }
        if group.shared().is_severed() {
            return Err(of_other_history());
        }
        let last = vote.last_log_id.map_or(0, |id| id.index());
        let node = group.replica();
        if !group
            .shared()
            .allows_vote(node, request.acknowledged, candidate, last)
        {
            return Err(Status::unavailable(
                "this node or the candidate has an old copy of its data",
            ));
        }
        if !group.shared().has_newest_copy(vote.last_log_id) {
            return Err(Status::unavailable(
                "another node may have a newer copy of the data than the candidate",
            ));
        }
        // For a transfer, the leader has ended its own lease, so this node may vote immediately.
        if vote.leadership_transfer_from.is_none() && !group.shared().is_settled() {
            return Err(Status::unavailable("this node has just restarted"));
        }
        let response = if request.pre_vote {
            group.raft().pre_vote(vote).await
        } else {
            group.raft().vote(vote).await
        };
        let response = response.map_err(|error| raft_error(&error))?;
        Ok(Response::new(wire::vote_response_to_wire(&response)))
    }

    async fn transfer_leader(
        &self,
        request: Request<peer::TransferLeaderRequest>,
    ) -> Result<Response<peer::TransferLeaderResponse>, Status> {
        let request = request.into_inner();
        let group = self.replica(request.group, request.generation).await?;
        let transfer = wire::transfer_from_wire(request).map_err(wrong)?;
        let response = group
            .raft()
            .handle_transfer_leader(transfer)
            .await
            .map_err(|error| fatal(&error))?;
        Ok(Response::new(wire::transferred_to_wire(response)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<peer::SnapshotPart>>,
    ) -> Result<Response<peer::SnapshotResponse>, Status> {
        self.check_space()?;
        let incoming = Incoming::open(request.into_inner()).await?;
        let group = self
            .replica(incoming.group.0.into(), incoming.generation)
            .await?;
        if group.shared().is_severed() {
            return Err(of_other_history());
        }
        let vote = incoming.vote;
        let own: VoteOf<Types> = group.raft().metrics().borrow_watched().vote;
        if own.leader_id.term > vote.leader_id.term {
            // The sender's term is outdated, so its files are not needed.
            return Ok(Response::new(peer::SnapshotResponse {
                vote: Some(vote_to_wire(&own)),
            }));
        }
        let check_room = |bytes| room::check(&self.directory, &group, bytes);
        // Checked before anything is logged, because the leader repeats its attempt until there is room.
        check_room(incoming.bytes()).await?;
        tracing::info!(partition = %group.id(), "receiving snapshot");
        let dir = self
            .directory
            .dir()
            .ok_or_else(|| Status::unavailable("the replica is shutting down"))?;
        let snapshot = incoming.receive(&dir, group.shared(), check_room).await.inspect_err(|status| {
            let reason = status.message();
            tracing::warn!(partition = %group.id(), reason, "the snapshot has not arrived; the leader sends it again");
        })?;
        let response = group
            .raft()
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(|error| fatal(&error))?;
        Ok(Response::new(peer::SnapshotResponse {
            vote: Some(vote_to_wire(&response.vote)),
        }))
    }

    async fn status(
        &self,
        request: Request<peer::StatusRequest>,
    ) -> Result<Response<peer::StatusResponse>, Status> {
        // Every process makes this call regularly, also if it leads already or never asks for a vote.
        clones::examine(&self.directory, Sender::of(&request)?).await?;
        // This waits until the catalog is open. Otherwise, this node would look like a new one.
        let status = self.directory.status().await;
        let status = status.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut response = Response::new(status);
        let process = self.directory.config().process;
        response.metadata_mut().insert(PROCESS, process.into());
        Ok(response)
    }

    async fn announce(
        &self,
        request: Request<peer::AnnounceRequest>,
    ) -> Result<Response<peer::AnnounceResponse>, Status> {
        let (node, _) = caller(request.metadata())?;
        let terms = request.into_inner().terms.into_iter();
        elsewhere::hear(&self.directory, NodeId(node), terms);
        Ok(Response::new(peer::AnnounceResponse {}))
    }

    async fn compare_journal(
        &self,
        request: Request<peer::CompareJournalRequest>,
    ) -> Result<Response<peer::CompareJournalResponse>, Status> {
        let request = request.into_inner();
        let group = self.group(request.group).await?;
        let differs = returning::differs(&group, request).await?;
        let own = Some(returning::own_journal(&group));
        Ok(Response::new(peer::CompareJournalResponse { differs, own }))
    }

    async fn change_member(
        &self,
        request: Request<peer::ChangeMemberRequest>,
    ) -> Result<Response<peer::ChangeMemberResponse>, Status> {
        let request = request.into_inner();
        let group = self.group(request.group).await?;
        let change = request
            .change
            .ok_or_else(|| wrong("no change is asked for"))?;
        let result = members::change_here(&self.directory, &group, change).await?;
        Ok(Response::new(peer::ChangeMemberResponse {
            result: Some(result),
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use futures::{FutureExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn follower_reads_requests_while_they_wait_for_a_check_of_the_disk() {
        let space = Arc::new(SpaceWatch::default());
        space.allow(400, 320, false);
        space.count(10);
        let read = Cell::new(0);
        let sent = stream::iter([1, 2, 3]).inspect(|number| read.set(*number));
        let mut requests = pin!(paced(sent, Arc::clone(&space)));
        assert_eq!(requests.next().now_or_never(), None);
        assert_eq!(read.get(), 3);
        space.allow(400, 320, false);
        assert_eq!(requests.collect::<Vec<_>>().await, [1, 2, 3]);
    }

    #[tokio::test]
    async fn later_request_does_not_pass_on_the_allowance_of_an_earlier_one() {
        let space = Arc::new(SpaceWatch::default());
        space.allow(400, 320, false);
        space.count(10);
        let (sender, sent) = tokio::sync::mpsc::channel(2);
        let sent = tokio_stream::wrappers::ReceiverStream::new(sent);
        let mut requests = pin!(paced(sent, Arc::clone(&space)));
        sender.try_send(1).expect("room");
        assert_eq!(requests.next().now_or_never(), None);
        space.allow(400, 320, false);
        sender.try_send(2).expect("room");
        assert_eq!(requests.next().await, Some(1));
        space.count(10);
        assert_eq!(requests.next().now_or_never(), None);
    }
}
