//! Sends each call to the leader of its partition, on this node or another. If there is no leader, the call waits.

use std::time::Duration;

use tidemill_core::Decider;
use tidemill_node::request::ANSWERED_BY;
use tidemill_replica::PeerChannel;
use tidemill_types::NodeId;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};

use crate::{
    Node,
    actor::{AskError, PartitionHandle},
    status::{code_of, is_not_leader, status},
};

/// How long a call waits for a leader before it fails with `UNAVAILABLE`. An election takes less time.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// Delay before the same node is asked again. A change of leader ends it early.
const PAUSE: Duration = Duration::from_millis(50);

/// The sender of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client. The gateway forwards the call to the leader.
    Client,
    /// Another node's gateway. This node answers the call itself or rejects it, but never forwards it again.
    Peer,
}

/// Whether a call can change state. If the answer to a write is lost, its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    Read,
    Write,
    /// A read whose answer is a stream. The client decides how fast it is read.
    Watch,
}

/// Remembers whether the answer to an earlier attempt was lost.
#[derive(Default)]
struct LostReply {
    /// Set if the lost answer belonged to a write. The write may have taken effect.
    may_have_happened: bool,
}

impl LostReply {
    /// Returns the error for the caller. After a lost answer to a write, the error is always [`AskError::Unknown`]:
    /// the write may have taken effect, and the node that rejected the next attempt does not know that.
    fn outcome(&self, refused: Status) -> Status {
        if !self.may_have_happened {
            return refused;
        }
        tracing::debug!(%refused, "rejected after an attempt whose answer was lost");
        status(AskError::Unknown)
    }
}

/// The time that a call has left for finding a leader.
struct Search {
    deadline: Instant,
    /// The leader to which the last attempt was sent, if no answer came back.
    silent: Option<NodeId>,
}

impl Search {
    fn new() -> Self {
        Self {
            deadline: Instant::now() + LEADER_WAIT,
            silent: None,
        }
    }

    /// Notes a failed attempt that began at `asked`. `silent` is its leader, if no answer came back.
    ///
    /// After a long attempt, the call had a leader until now, so the time begins again. But connecting in vain takes long
    /// too, and a leader whose heartbeats still arrive is never replaced. So a silent leader extends the time only once.
    fn note(&mut self, asked: Instant, silent: Option<NodeId>) {
        let is_repeated = silent.is_some() && silent == self.silent;
        self.silent = silent;
        if asked.elapsed() > PAUSE && !is_repeated {
            self.deadline = Instant::now() + LEADER_WAIT;
        }
    }
}

impl Node {
    /// Runs a call on the partition's leader: `local` if this node is the leader, or else `remote` with a connection
    /// to the leader. After a change of leader, the call runs again, so a write must contain its request id.
    pub async fn on_leader<D, T, L, LF, R, RF>(
        &self,
        origin: Origin,
        kind: CallKind,
        partition: &PartitionHandle<D>,
        local: L,
        remote: R,
    ) -> Result<T, Status>
    where
        D: Decider,
        L: Fn(PartitionHandle<D>) -> LF,
        LF: Future<Output = Result<T, AskError>>,
        R: Fn(PeerChannel) -> RF,
        RF: Future<Output = Result<T, Status>>,
    {
        let is_out_here =
            || partition.fault().is_some() || self.replica.group(partition.partition()).is_none();
        if origin == Origin::Peer {
            let answer = local(partition.clone()).await;
            return answer.map_err(|error| match error {
                // The partition has failed on this node, or has left it.
                // With this error, the node that forwarded the call waits for the next leader.
                AskError::Corrupt(_) if is_out_here() => {
                    status(AskError::NotLeader { leader: None })
                }
                error => status(error),
            });
        }
        let mut search = Search::new();
        let mut leadership = partition.leadership();
        let channel_to = |node| match kind {
            // The call would fail, and the outcome of a write would then be unknown. An unsent one is known not to be done.
            _ if self.replica.is_cut_off_from(node) => None,
            CallKind::Read | CallKind::Write => self.replica.peer_channel(node),
            CallKind::Watch => self.replica.watch_channel(node),
        };
        let mut lost = LostReply::default();
        loop {
            let now = *leadership.borrow_and_update();
            let asked = Instant::now();
            let mut silent = None;
            if now.is_self {
                match local(partition.clone()).await {
                    Ok(answer) => {
                        let _ = ANSWERED_BY.try_with(|by| by.set(None));
                        return Ok(answer);
                    }
                    Err(AskError::NotLeader { .. }) => {}
                    // The data is corrupt or gone on this node only. Wait until another node is the leader.
                    Err(AskError::Corrupt(_)) if is_out_here() => {}
                    Err(error) => return Err(lost.outcome(status(error))),
                }
            } else if let Some(channel) = now.leader.and_then(channel_to) {
                let answer = tokio::select! {
                    // Boxed, so that calls which stay on this node do not carry this large future.
                    answer = Box::pin(remote(channel)) => answer,
                    // The leader has changed. The former one may never answer.
                    _ = leadership.wait_for(|news| news.leader != now.leader) => {
                        Err(Status::unavailable("the leader has changed"))
                    }
                };
                let outcome = match &answer {
                    Ok(_) => "answered",
                    Err(error) if is_not_leader(error) => "not_leader",
                    Err(error) if code_of(error).is_some() => "refused",
                    Err(_) => "failed",
                };
                let label = partition.partition().to_string();
                let forwards = &self.metrics.forwards;
                forwards.with(&[&label, outcome]).add(1);
                match answer {
                    Ok(answer) => {
                        // This fails outside the scope of a request, where nobody needs the value.
                        let _ = ANSWERED_BY.try_with(|by| by.set(now.leader));
                        return Ok(answer);
                    }
                    Err(error) if is_not_leader(&error) => {}
                    Err(error) if code_of(&error).is_some() => return Err(lost.outcome(error)),
                    // The request is too large, and would be so again.
                    Err(error) if error.code() == Code::OutOfRange => {
                        return Err(lost.outcome(error));
                    }
                    Err(error) => {
                        tracing::debug!(partition = %partition.partition(), leader = ?now.leader, %error, "forwarded call failed");
                        lost.may_have_happened |= kind == CallKind::Write;
                        silent = now.leader;
                    }
                }
            }
            search.note(asked, silent);
            let cannot_recover = partition.fault().is_some() && self.replica.members().len() == 1;
            if cannot_recover || Instant::now() >= search.deadline {
                return Err(lost.outcome(status(match partition.fault() {
                    Some(fault) if cannot_recover => AskError::Corrupt(fault),
                    // The other replicas can still elect a leader, so the caller must retry.
                    Some(_) => AskError::Unavailable(format!(
                        "partition {} has stopped on this node, and no other node answers as its leader",
                        partition.partition()
                    )),
                    None => AskError::NotLeader { leader: now.leader },
                })));
            }
            if now.leader.is_none() {
                tokio::select! {
                    // This node no longer belongs to the cluster, so it will never learn of a leader.
                    why = self.replica.excluded() => {
                        return Err(lost.outcome(status(AskError::Unavailable(why))));
                    }
                    _ = timeout_at(search.deadline, leadership.changed()) => {}
                }
            } else {
                let _ = timeout(PAUSE, leadership.changed()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_leader_extends_the_search_only_once() {
        let mut search = Search::new();
        for (silent, extends) in [
            (Some(3), true),
            (Some(3), false),
            (Some(3), false),
            (Some(2), true),
            // These leaders have answered that they lead no longer.
            (None, true),
            (None, true),
        ] {
            let (asked, before) = (Instant::now(), search.deadline);
            tokio::time::advance(PAUSE * 10).await;
            search.note(asked, silent.map(NodeId));
            assert_eq!(search.deadline > before, extends, "{silent:?}");
        }
    }

    #[test]
    fn outcome_is_unknown_when_a_write_is_rejected_after_a_lost_answer() {
        let rejections = || {
            [
                AskError::Overloaded { retry_after_ms: 7 },
                AskError::Unavailable("x".into()),
                AskError::NotLeader { leader: None },
                AskError::Corrupt("x".into()),
            ]
            .map(status)
        };
        for refused in rejections() {
            let code = refused.code();
            assert_eq!(LostReply::default().outcome(refused).code(), code);
        }
        let lost = LostReply {
            may_have_happened: true,
        };
        for refused in rejections() {
            let reported = lost.outcome(refused);
            assert_eq!(reported.code(), Code::Unknown);
            assert_eq!(code_of(&reported).as_deref(), Some("TM0203"));
        }
    }
}
