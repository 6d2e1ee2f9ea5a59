//! Proposed batches, and the task that passes them to openraft in order.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use openraft::{
    errors::{ClientWriteError, ForwardToLeader},
    raft::{ClientWriteResponse, responder::Responder},
};
use tokio::sync::{mpsc, oneshot, watch};

use super::Leadership;
use crate::{
    ProposeError,
    log::Log,
    progress::Attempt,
    raft::{Applied, Command, Raft, Types, WriteReceiver, WriteResponder, WriteResult},
    replica_id::{node_of, replica_id},
};

/// A batch that was committed and applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Index of its log entry.
    pub index: u64,
}

/// A proposed batch. Completes when the batch is applied on this node or has failed. Dropping this value does not
/// withdraw the batch.
#[must_use = "the outcome of a proposal decides what to answer"]
pub struct Proposal {
    /// `None` after the outcome is known.
    attempt: Option<Attempt>,
    inner: Inner,
}

enum Inner {
    Failed(Option<ProposeError>),
    Waiting(WriteReceiver),
}

impl Proposal {
    pub(super) fn failed(attempt: Attempt, error: ProposeError) -> Self {
        attempt.failed(&error);
        Self {
            attempt: None,
            inner: Inner::Failed(Some(error)),
        }
    }

    pub(super) fn waiting(attempt: Attempt, answer: WriteReceiver) -> Self {
        Self {
            attempt: Some(attempt),
            inner: Inner::Waiting(answer),
        }
    }
}

impl Future for Proposal {
    type Output = Result<Committed, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = match &mut self.inner {
            Inner::Failed(error) => {
                return Poll::Ready(Err(error.take().unwrap_or(ProposeError::Unknown)));
            }
            Inner::Waiting(answer) => ready!(Pin::new(answer).poll(context)),
        };
        let outcome = outcome(answer);
        if let Some(attempt) = self.attempt.take() {
            match &outcome {
                Ok(_) => attempt.committed(),
                Err(error) => attempt.failed(error),
            }
        }
        Poll::Ready(outcome.map(|written| Committed {
            index: written.log_id.index(),
        }))
    }
}

/// Converts openraft's answer into a result that tells the caller what to do next.
pub(super) fn outcome(
    answer: Result<WriteResult, oneshot::error::RecvError>,
) -> Result<ClientWriteResponse<Types>, ProposeError> {
    match answer {
        Ok(Ok(written)) => match written.data {
            Applied::Done => Ok(written),
            Applied::Refused(refusal) => Err(ProposeError::Fenced(refusal)),
        },
        // The batch was rejected before it was appended.
        Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Err(ProposeError::NotLeader {
            leader: forward.leader_id.map(node_of),
        }),
        // The entry was appended here and then replaced, or openraft has stopped. Other nodes may still have the entry.
        Ok(Err(
            ClientWriteError::LogEntryDiscarded(_)
            | ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_),
        ))
        | Err(_) => Err(ProposeError::Unknown),
    }
}

/// A command that waits to be passed to openraft.
pub(super) struct Queued {
    pub command: Command,
    /// The term in which the command was decided. In another term, openraft does not even append it.
    pub term: u64,
    pub responder: WriteResponder,
}

/// Passes proposals to openraft one after the other, because only this keeps their order. Ends when all handles of the
/// partition are dropped or openraft has stopped.
pub(super) async fn submit(
    raft: Raft,
    log: Log,
    mut leadership: watch::Receiver<Leadership>,
    mut queue: mpsc::Receiver<Queued>,
) {
    while let Some(queued) = queue.recv().await {
        let lost = async {
            let lost = leadership.wait_for(|now| !now.is_self).await;
            lost.ok().map(|now| *now)
        };
        tokio::select! {
            // While the log has room, only openraft decides whether this node leads.
            biased;
            () = log.room_for_proposal() => {}
            Some(now) = lost => {
                // openraft cannot reject the command itself, because its core may wait for the same disk.
                reject(queued.responder, now);
                continue;
            }
        }
        let write = raft
            .write(queued.command)
            .with_leader(queued.term)
            .responder(queued.responder);
        if write.await.is_err() {
            // openraft has stopped. The responders are dropped, which notifies the waiting proposals.
            return;
        }
    }
}

/// Answers a proposal that openraft has never seen, like openraft does on a node that does not lead.
fn reject(responder: WriteResponder, now: Leadership) {
    let forward = ForwardToLeader::<Types> {
        // `outcome` uses only the node of this id, so the generation does not matter.
        leader_id: now.leader.map(|node| replica_id(node, 0)),
        ..ForwardToLeader::empty()
    };
    responder.on_complete(Err(ClientWriteError::ForwardToLeader(forward)));
}
