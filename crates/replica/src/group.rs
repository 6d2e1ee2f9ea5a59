//! The handle of a partition's Raft group on this node.

mod barrier;
mod keeper;
mod open;
mod proposal;
mod stopped;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use openraft::{
    LinearizerOption, ReadPolicy, async_runtime::WatchReceiver, errors::LinearizableReadError,
    errors::RaftError, impls::ProgressResponder,
};
use tidemill_rows::{EncodedBatch, Epoch};
use tidemill_store::StateStore;
use tidemill_types::{NodeId, PartitionId};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::{
    barrier::Barriers,
    proposal::{Queued, outcome},
};
pub use self::{
    proposal::{Committed, Proposal},
    stopped::StoppedGroup,
};
use crate::{
    GroupStats, ProposeError, ReadError,
    limits::ENTRY_BYTES_MAX,
    limits::READ_LEASE_MAX,
    log::Log,
    raft::{Command, Peer, Raft, WriteReceiver},
    replica_id::node_of,
    shared::Shared,
    space::SpaceWatch,
};

/// The leader of a partition, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if this node has received a message from one since its start.
    pub leader: Option<NodeId>,
    /// Whether this node is the leader.
    pub is_self: bool,
    /// The current Raft term. 0 if the partition has stopped on this node.
    pub term: u64,
}

/// A partition on this node: its Raft group and its state. Cheap to clone.
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

struct Inner {
    id: PartitionId,
    raft: Raft,
    log: Log,
    state: StateStore,
    shared: Arc<Shared>,
    leadership: watch::Receiver<Leadership>,
    /// Raft's id of this replica.
    replica: u64,
    closed: CancellationToken,
    proposals: mpsc::Sender<Queued>,
    space: Arc<SpaceWatch>,
    barriers: Barriers,
}

impl Group {
    /// Returns the number of the partition.
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.inner.id
    }

    /// Returns a channel that contains the current leader and reports changes. A leader that cannot reach a majority
    /// does not count. After a restart of this node, a leader counts only once it has sent a message.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Starts a new epoch. Returns when the start is committed and applied here. From then on, the fence drops all
    /// batches of earlier epochs.
    ///
    /// # Errors
    /// [`ProposeError`]. After `Unknown`, the caller can start another epoch.
    pub async fn start_epoch(&self) -> Result<Epoch, ProposeError> {
        let attempt = self.inner.shared.work.attempt();
        // The start of an epoch does not count as progress. If all batches of a leader are rejected, its next epoch
        // starts without a problem too.
        let begun = self.begin_epoch().await;
        begun.inspect_err(|error| attempt.failed(error))
    }

    async fn begin_epoch(&self) -> Result<Epoch, ProposeError> {
        self.check()?;
        let term = self.inner.leadership.borrow().term;
        let (responder, outcome_receiver) = ProgressResponder::complete_only();
        let queued = Queued {
            command: Command::EpochStart,
            term,
            responder,
        };
        // This may wait for space in the queue: the start of an epoch need not keep its order with earlier proposals.
        if self.inner.proposals.send(queued).await.is_err() {
            return Err(self.stopped());
        }
        let written = outcome(outcome_receiver.await)?;
        Ok(Epoch {
            term: written.log_id.committed_leader_id().term,
            index: written.log_id.index(),
        })
    }

    /// Proposes a batch. Batches enter the log in the order of these calls. The caller decides how many are in flight,
    /// up to `ReplicaConfig::proposals_waiting_max`.
    pub fn propose(&self, batch: EncodedBatch) -> Proposal {
        let attempt = self.inner.shared.work.attempt();
        match self.enqueue(batch) {
            Ok(outcome_receiver) => Proposal::waiting(attempt, outcome_receiver),
            Err(error) => Proposal::failed(attempt, error),
        }
    }

    fn enqueue(&self, batch: EncodedBatch) -> Result<WriteReceiver, ProposeError> {
        self.check()?;
        let got = batch.bytes().len();
        if got > ENTRY_BYTES_MAX {
            let max = ENTRY_BYTES_MAX;
            return Err(ProposeError::TooLarge { got, max });
        }
        let (responder, outcome_receiver) = ProgressResponder::complete_only();
        let queued = Queued {
            term: batch.epoch().term,
            command: Command::Batch(batch.into_bytes()),
            responder,
        };
        match self.inner.proposals.try_send(queued) {
            Ok(()) => {
                self.inner.shared.proposed.fetch_add(1, Relaxed);
                self.inner.space.count(got);
                Ok(outcome_receiver)
            }
            Err(mpsc::error::TrySendError::Full(_)) => Err(ProposeError::Overloaded),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(self.stopped()),
        }
    }

    fn check(&self) -> Result<(), ProposeError> {
        if self.inner.shared.fault().is_some() {
            return Err(self.stopped());
        }
        if self.inner.space.is_critical() {
            return Err(ProposeError::NoSpace);
        }
        Ok(())
    }

    fn stopped(&self) -> ProposeError {
        ProposeError::Stopped {
            reason: self.reason(),
        }
    }

    fn reason(&self) -> String {
        reason(&self.inner.shared)
    }

    /// Waits until everything that was acknowledged before the call is applied here, so that a read of [`Self::state`]
    /// sees it. Works only on the leader. Sends no message while the leader's lease is valid. Callers that arrive at
    /// about the same time share a barrier.
    ///
    /// The future does not keep the replica open. Nobody may poll it for a long time, if the client of a stream reads nothing.
    ///
    /// # Errors
    /// [`ReadError`] if this node cannot confirm that it is the leader.
    pub fn read_barrier(
        &self,
    ) -> impl Future<Output = Result<(), ReadError>> + Send + 'static + use<> {
        let (raft, shared) = (self.inner.raft.clone(), Arc::clone(&self.inner.shared));
        let begin = move || async move { own_barrier(&raft, &shared).await };
        let barriers = self.inner.barriers.clone();
        async move { barriers.pass(begin).await }
    }

    /// Returns the partition's rows. Only read them: all writes must come from this crate.
    #[must_use]
    pub fn state(&self) -> StateStore {
        self.inner.state.clone()
    }

    /// Returns the index of the last entry applied here.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.inner.shared.applied_index()
    }

    /// Returns a channel that contains the index of the last entry applied here and reports changes. Works on every
    /// replica, not only on the leader.
    #[must_use]
    pub fn applied_changes(&self) -> watch::Receiver<u64> {
        self.inner.shared.applied()
    }

    /// Returns a member of this partition, as far as this node's log knows it.
    pub(crate) fn member(&self, node: NodeId) -> Option<Peer> {
        let server = self.inner.raft.server_metrics();
        let server = server.borrow_watched();
        let members = server.membership_config.membership();
        let found = members.nodes().find(|(id, _)| node_of(**id) == node);
        found.map(|(_, peer)| peer.clone())
    }

    pub(crate) fn log(&self) -> &Log {
        &self.inner.log
    }

    /// Returns why the partition has stopped on this node, if it has.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        self.inner.shared.fault().cloned()
    }

    /// On the leader: returns the nodes that answer but keep missing their snapshot, with the last error.
    #[must_use]
    pub fn snapshot_faults(&self) -> Vec<(NodeId, String)> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let shared = &self.inner.shared;
        let members = metrics.replication.iter().flatten();
        members
            .filter_map(|(id, _)| {
                let (term, why) = shared.missed_snapshots(*id, |missed| missed.fault.clone())?;
                (term == metrics.current_term).then_some((node_of(*id), why))
            })
            .collect()
    }

    /// Returns the statistics of the partition.
    #[must_use]
    pub fn stats(&self) -> GroupStats {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leadership = *self.inner.leadership.borrow();
        let shared = &self.inner.shared;
        let last_log = metrics.last_log_index.unwrap_or(0);
        let others = metrics.replication.iter().flatten();
        let lags = others
            .filter(|(id, _)| **id != metrics.id)
            .map(|(id, confirmed)| {
                let confirmed = confirmed.as_ref().map_or(0, |id| id.index());
                (node_of(*id), last_log.saturating_sub(confirmed))
            })
            .collect();
        GroupStats {
            id: self.inner.id,
            term: metrics.current_term,
            leader: leadership.leader,
            is_leader: leadership.is_self,
            last_log,
            committed_index: metrics.cluster_committed.map(|id| id.index()),
            applied: self.applied(),
            snapshot: metrics.snapshot.map_or(0, |id| id.index()),
            purged: metrics.purged.map_or(0, |id| id.index()),
            proposed: shared.proposed.load(Relaxed),
            committed: shared.committed.load(Relaxed),
            fenced: shared.fenced.load(Relaxed),
            snapshots_sent: shared.snapshots_sent.load(Relaxed),
            snapshots_installed: shared.snapshots_installed.load(Relaxed),
            fault: self.fault(),
            lags,
            stall: shared.work.stall().filter(|_| leadership.is_self),
            acknowledged: shared
                .acknowledged
                .saved()
                .into_iter()
                .map(|(node, index)| (node_of(node), index))
                .collect(),
            outdated: shared.outdated(),
            is_absent: false,
            is_leaderless: shared.is_leaderless.load(Relaxed),
        }
    }

    /// Stops the partition on this node. Callers use this when they find damaged rows. The node still writes entries to
    /// its log. But it proposes nothing, does not become a candidate, and transfers the leadership if it has it.
    pub fn retire(&self, reason: &str) {
        self.inner.shared.set_fault(reason.to_owned());
    }

    /// Records that the leader on this node failed before it could propose anything.
    pub fn note_failure(&self, reason: &str) {
        self.inner.shared.work.attempt().failed(&reason);
    }

    /// Completes when this replica leaves the node. Drop all handles of it and of its state then, so that its files can be deleted.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.inner.closed.clone().cancelled_owned()
    }

    /// Stops this replica for good, because it leaves the node.
    pub(crate) async fn close(&self) {
        self.inner.closed.cancel();
        self.shut_down().await;
    }

    pub(crate) async fn shut_down(&self) {
        if let Err(error) = self.raft().shutdown().await {
            tracing::warn!(partition = %self.id(), %error, "partition did not stop cleanly");
        }
    }

    /// Returns Raft's id of this replica.
    pub(crate) fn replica(&self) -> u64 {
        self.inner.replica
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    /// Returns whom this replica has voted for, or follows.
    pub(crate) fn vote(&self) -> crate::raft::Vote {
        self.raft().server_metrics().borrow_watched().vote
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.inner.shared
    }
}

fn reason(shared: &Shared) -> String {
    let fault = shared.fault().cloned();
    fault.unwrap_or_else(|| "the replica is shutting down".to_owned())
}

async fn own_barrier(raft: &Raft, shared: &Shared) -> Result<(), ReadError> {
    let lease =
        LinearizerOption::new(Some(READ_LEASE_MAX), false).with_wait_timeout(Duration::ZERO);
    let error = match raft.ensure_linearizable(lease).await {
        Ok(_) => return Ok(()),
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            match raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            }
        }
        Err(error) => error,
    };
    Err(match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
            ReadError::NotLeader {
                leader: forward.leader_id.map(node_of),
            }
        }
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => ReadError::NoQuorum,
        RaftError::Fatal(_) => ReadError::Stopped {
            reason: reason(shared),
        },
    })
}
