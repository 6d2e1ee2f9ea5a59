//! openraft's network client: connects one partition to one other node.

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::{Stream, StreamExt, stream};
use openraft::{
    OptionalSend, RPCTypes,
    alias::{SnapshotOf, VoteOf},
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{RPCOption, RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tidemill_proto::peer::v1::StatusRequest;
use tidemill_types::PartitionId;
use tokio::sync::oneshot;
use tonic::{Code, Request, Status};

use super::{
    append,
    heartbeat::Due,
    link::{Link, within},
    serve::of_other_history,
    snapshot, wire,
};
use crate::{
    codec::CodecError,
    limits::{APPEND_TIMEOUT, SNAPSHOT_PART_TIMEOUT, SNAPSHOT_TIMEOUT, patience},
    raft::Types,
    replica_id::generation_of,
    shared::Shared,
    snapshot::SnapshotSource,
};

/// Pause after the receiver had no room, or a snapshot has failed again. Each attempt flushes the state and reads all its files.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(5);

/// The purpose for which openraft created a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    Append,
    Heartbeat,
}

/// Sends the Raft messages of one partition to one other node.
pub(crate) struct Client {
    pub(super) group: PartitionId,
    pub(super) node: u64,
    /// Id of the receiving replica.
    pub(super) target: u64,
    pub(super) link: Arc<Link>,
    pub(super) purpose: Use,
    pub(super) shared: Arc<Shared>,
    pub(super) dir: Arc<Path>,
}

type Answer = Result<AppendResult<Types>, RPCError<Types>>;

/// Converts errors to those of openraft.
#[derive(Clone)]
pub(super) struct Failure {
    pub node: u64,
    pub link: Arc<Link>,
    pub action: RPCTypes,
}

impl Failure {
    pub fn timeout(&self, timeout: Duration) -> RPCError<Types> {
        self.link.counters.failures.fetch_add(1, Relaxed);
        RPCError::Timeout(Timeout {
            action: self.action,
            id: self.node,
            target: self.link.target,
            timeout,
        })
    }

    /// Converts a failed call. Always returns `Unreachable`, so that openraft pauses before the next attempt: while a
    /// node restarts, its port rejects connections immediately.
    pub fn of(&self, status: &Status) -> RPCError<Types> {
        self.link.counters.failures.fetch_add(1, Relaxed);
        match status.code() {
            Code::Internal | Code::InvalidArgument => {
                tracing::warn!(peer = self.link.target, %status, "peer call failed");
            }
            _ => tracing::debug!(peer = self.link.target, %status, "peer call failed"),
        }
        RPCError::Unreachable(Unreachable::new(status))
    }
}

fn malformed(error: CodecError) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&error))
}

#[expect(clippy::result_large_err, reason = "openraft defines the errors")]
impl Client {
    /// openraft keeps a client as long as its node leads, also if the other node gets another address.
    fn follow_move(&mut self) {
        self.link = self.link.newest();
    }

    /// Returns the partition and the generation of the receiving replica.
    fn receiver(&self) -> (PartitionId, u32) {
        (self.group, generation_of(self.target))
    }

    fn failure(&self, action: RPCTypes) -> Failure {
        Failure {
            node: self.node,
            link: Arc::clone(&self.link),
            action,
        }
    }

    fn report_snapshot(&self, failed: u32, reason: &str) {
        let attempt = failed + 1;
        // A node that is down would fill the log.
        if !attempt.is_power_of_two() {
            return;
        }
        tracing::warn!(peer = self.link.target, partition = %self.group, attempt, reason, "a snapshot has not reached the other node; it is sent again, with more time");
    }

    async fn heartbeat(&self, request: AppendEntriesRequest<Types>) -> Answer {
        let failure = self.failure(RPCTypes::AppendEntries);
        let (sender, receiver) = oneshot::channel();
        let due = Due {
            group: self.group,
            generation: generation_of(self.target),
            request: wire::append_to_wire(request, self.shared.report()),
            answer: sender,
        };
        if self.link.heartbeats.send(due).await.is_err() {
            return Err(failure.of(&Status::unavailable("the replica is shutting down")));
        }
        match receiver.await {
            Ok(answer) => answer.map_err(|status| failure.of(&status)),
            Err(_) => Err(failure.of(&Status::unavailable("the replica is shutting down"))),
        }
    }

    async fn ask_vote(
        &self,
        request: VoteRequest<Types>,
        pre_vote: bool,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let acknowledged = self.shared.acknowledged.by(self.target);
        let request = wire::vote_request_to_wire(self.group, request, pre_vote, acknowledged);
        let mut call = Request::new(request);
        call.get_mut().generation = generation_of(self.target);
        call.set_timeout(option.soft_ttl());
        let response = self
            .link
            .client()
            .vote(call)
            .await
            .map_err(|status| self.failure(RPCTypes::Vote).of(&status))?;
        wire::vote_response_from_wire(response.into_inner()).map_err(malformed)
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = SnapshotSource;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Answer {
        self.follow_move();
        // openraft appends with `stream_append`. It uses this method only for transports without streams.
        let failure = self.failure(RPCTypes::AppendEntries);
        let input = Box::pin(stream::once(async { request }));
        let mut answers = append::open(
            &self.link,
            self.receiver(),
            &self.shared,
            failure.clone(),
            input,
        )
        .await?;
        match answers.next().await {
            Some(answer) => answer,
            None => Err(failure.of(&Status::unavailable("the stream ended"))),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Answer>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        self.follow_move();
        if self.purpose == Use::Append {
            let failure = self.failure(RPCTypes::AppendEntries);
            return Box::pin(async move {
                let answers: BoxStream<'s, Answer> =
                    append::open(&self.link, self.receiver(), &self.shared, failure, input).await?;
                Ok(answers)
            });
        }
        Box::pin(async move {
            let client = &*self;
            // For each heartbeat, openraft opens a stream with a single request and reads it to the end.
            let answers: BoxStream<'s, Answer> =
                Box::pin(stream::unfold(input, move |mut input| async move {
                    let request = input.next().await?;
                    Some((client.heartbeat(request).await, input))
                }));
            Ok(answers)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(request, false, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(request, true, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, SnapshotSource>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        self.follow_move();
        let failure = self.failure(RPCTypes::InstallSnapshot);
        let (shared, target, term) = (Arc::clone(&self.shared), self.target, vote.leader_id.term);
        let failed = shared.missed_snapshots(target, |missed| missed.count);
        let factor = patience(failed);
        let (all, part) = (SNAPSHOT_TIMEOUT * factor, SNAPSHOT_PART_TIMEOUT * factor);
        let set_fault = |why: Option<&str>| {
            let fault = why.map(|why| (term, why.to_owned()));
            shared.missed_snapshots(target, |missed| missed.fault = fault);
        };
        let send = async {
            // openraft repeats its attempt for as long as a member is down. Each one would read all files, and keep the log.
            within(APPEND_TIMEOUT, self.link.client().status(StatusRequest {}))
                .await
                .inspect_err(|_| set_fault(None))?;
            let installing = self.shared.catching_up.install(self.target);
            let sent = snapshot::send(
                &self.link,
                &self.shared,
                self.receiver(),
                vote,
                snapshot,
                &self.dir,
                part,
            )
            .await;
            let lasting = sent
                .as_ref()
                .err()
                .filter(|status| is_fault(status, failed));
            set_fault(lasting.map(Status::message));
            if let Err(status) = &sent {
                installing.fail();
                if failed > 0 || status.code() == Code::ResourceExhausted {
                    tokio::time::sleep(SNAPSHOT_PAUSE).await;
                }
            }
            sent
        };
        let sent = tokio::select! {
            closed = cancel => {
                self.report_snapshot(failed, "this node does not lead the partition any more, or the members have changed");
                return Err(closed.into());
            }
            sent = tokio::time::timeout(all, send) => sent,
        };
        match sent {
            Ok(Ok(response)) => {
                shared.missed_snapshots(target, |missed| missed.count = 0);
                self.shared.snapshots_sent.fetch_add(1, Relaxed);
                Ok(response)
            }
            Ok(Err(status)) => {
                shared.missed_snapshots(target, |missed| missed.count += 1);
                self.report_snapshot(failed, status.message());
                Err(failure.of(&status).into())
            }
            Err(_) => {
                shared.missed_snapshots(target, |missed| missed.count += 1);
                let reason = format!("it took more than {} s", all.as_secs());
                set_fault(Some(reason.as_str()));
                self.report_snapshot(failed, &reason);
                Err(failure.timeout(all).into())
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.follow_move();
        let last = request.last_log_id().copied();
        let mut call = Request::new(wire::transfer_to_wire(self.group, &request));
        call.get_mut().generation = generation_of(self.target);
        call.set_timeout(option.soft_ttl());
        let response = self
            .link
            .client()
            .transfer_leader(call)
            .await
            .map_err(|status| self.failure(RPCTypes::TransferLeader).of(&status))?;
        wire::transferred_from_wire(response.into_inner(), *request.from_leader(), last)
            .map_err(malformed)
    }
}

/// Returns whether the leader reports a failed snapshot as a problem. `failed` is the number of failures before it.
fn is_fault(status: &Status, failed: u32) -> bool {
    // One failure may be a restart of the other node. A replica of another history reports that itself, with better advice.
    failed > 0 && status.message() != of_other_history().message()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_for_another_history_is_no_fault_of_the_leader() {
        let broken = Status::unavailable("the files were not sent");
        assert!(!is_fault(&broken, 0));
        assert!(is_fault(&broken, 1));
        assert!(!is_fault(&of_other_history(), 1));
    }
}
