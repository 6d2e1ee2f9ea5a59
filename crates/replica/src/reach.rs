//! Remembers which other nodes do not answer. The server log names each of them once, and once more when it is back.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemill_types::{NodeId, Timestamp};
use tokio::time::Instant;
use tonic::{Code, Status};

/// A node is reported as unreachable after this time without an answer. A busy node may miss a call, and a restart takes
/// about as long.
const REPORTED_AFTER: Duration = Duration::from_secs(3);

/// The nodes that do not answer.
#[derive(Default)]
pub(crate) struct Reach(Mutex<BTreeMap<NodeId, Silence>>);

#[derive(Clone, Copy)]
struct Silence {
    since: Instant,
    /// The same moment on the wall clock, for people.
    wall: Timestamp,
    is_reported: bool,
}

/// A change that the log does not contain yet.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    /// The node has not answered since this time.
    Unreachable(Timestamp),
    /// The node answers again, after this time.
    Back(Duration),
}

impl Reach {
    fn silent(&self) -> MutexGuard<'_, BTreeMap<NodeId, Silence>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the outcome of a call to a node. `now` is the time of the wall clock.
    pub fn note<T>(&self, node: NodeId, outcome: &Result<T, Status>, now: Timestamp) {
        match self.update(node, answers(outcome), now) {
            None => {}
            Some(Change::Unreachable(since)) => {
                tracing::warn!(node_id = %node, "node {node} is unreachable since {since}");
            }
            Some(Change::Back(after)) => {
                let seconds = after.as_secs();
                tracing::info!(node_id = %node, "node {node} answers again after {seconds} s");
            }
        }
    }

    fn update(&self, node: NodeId, answers: bool, now: Timestamp) -> Option<Change> {
        let mut silent = self.silent();
        if answers {
            let silence = silent.remove(&node)?;
            let lasted = silence.since.elapsed();
            return silence.is_reported.then_some(Change::Back(lasted));
        }
        let silence = silent.entry(node).or_insert_with(|| Silence {
            since: Instant::now(),
            wall: now,
            is_reported: false,
        });
        if silence.is_reported || silence.since.elapsed() < REPORTED_AFTER {
            return None;
        }
        silence.is_reported = true;
        Some(Change::Unreachable(silence.wall))
    }

    /// Forgets all nodes except these, because the others are no longer members.
    pub fn keep(&self, members: &[NodeId]) {
        self.silent().retain(|node, _| members.contains(node));
    }

    /// Returns the nodes that have not answered the last call.
    pub fn silent_ids(&self) -> Vec<u64> {
        self.silent().keys().map(|node| node.0).collect()
    }

    /// Returns whether a node has been silent for so long that the log names it.
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        let silence = self.silent().get(&node).copied();
        silence.is_some_and(|silence| silence.is_reported)
    }

    /// Returns for how long a node has not answered.
    pub fn silence_of(&self, node: NodeId) -> Duration {
        let silence = self.silent().get(&node).copied();
        silence.map_or(Duration::ZERO, |silence| silence.since.elapsed())
    }
}

/// Returns whether the outcome shows that the node is reachable. It is, if the node itself has rejected the call.
fn answers<T>(outcome: &Result<T, Status>) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Unavailable, Unknown};
    let silent = [Cancelled, DeadlineExceeded, Unavailable, Unknown];
    outcome
        .as_ref()
        .err()
        .is_none_or(|status| !silent.contains(&status.code()))
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const NODE: NodeId = NodeId(3);

    #[tokio::test(start_paused = true)]
    async fn lost_node_is_reported_once_and_its_return_too() {
        let reach = Reach::default();
        let begun = Timestamp::from_millis(5_000);
        for second in 0..10 {
            let change = reach.update(NODE, false, begun.plus_millis(1_000 * second));
            let expected = (second == 3).then_some(Change::Unreachable(begun));
            assert_eq!(change, expected, "after {second} s");
            assert_eq!(reach.is_unreachable(NODE), second >= 3);
            advance(Duration::from_secs(1)).await;
        }
        let silence = Duration::from_secs(10);
        assert_eq!(reach.silence_of(NODE), silence);
        assert_eq!(reach.update(NODE, true, begun), Some(Change::Back(silence)));
        assert!(!reach.is_unreachable(NODE));
        assert_eq!(reach.update(NODE, true, begun), None);
        assert_eq!(reach.silence_of(NODE), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn short_silence_and_removed_nodes_are_not_reported() {
        let reach = Reach::default();
        let now = Timestamp::from_millis(0);
        assert_eq!(reach.update(NODE, false, now), None);
        advance(Duration::from_secs(2)).await;
        assert_eq!(reach.update(NODE, true, now), None);
        assert_eq!(reach.update(NODE, false, now), None);
        advance(Duration::from_secs(60)).await;
        reach.keep(&[NodeId(1)]);
        assert_eq!(reach.silence_of(NODE), Duration::ZERO);
    }

    #[test]
    fn node_that_rejects_a_call_is_reachable() {
        for (outcome, is_answer) in [
            (Ok(()), true),
            (Err(Status::failed_precondition("removed")), true),
            (Err(Status::permission_denied("another cluster")), true),
            (Err(Status::unavailable("refused")), false),
            (Err(Status::deadline_exceeded("late")), false),
        ] {
            assert_eq!(answers(&outcome), is_answer, "{outcome:?}");
        }
    }
}
