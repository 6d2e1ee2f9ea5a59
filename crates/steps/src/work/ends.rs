//! Callers that start an execution and wait for its end. The partition's leader sends them the result directly.
//!
//! A caller registers before it starts the execution. The key is the entropy, a random number that becomes part of the
//! execution's id. So the execution cannot end before its caller is registered. If the leader changes or does not have
//! the whole result in memory, the caller is removed and reads the result from rows.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemill_core::command::EndedExecution;
use tidemill_types::{ExecutionId, limits::WATCHERS_MAX};
use tokio::sync::oneshot;

type Waiting = HashMap<u64, oneshot::Sender<Box<EndedExecution>>>;

/// The registered callers of one partition.
#[derive(Default)]
pub struct ExpectedEnds {
    waiting: Mutex<Waiting>,
}

impl ExpectedEnds {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a caller. Returns `None` if too many callers are waiting.
    pub(super) fn expect(self: &Arc<Self>, entropy: u64) -> Option<ExpectedEnd> {
        let mut waiting = self.lock();
        if waiting.len() >= WATCHERS_MAX {
            return None;
        }
        match waiting.entry(entropy) {
            // Another caller has the same 64 random bits. The second one reads the result from rows.
            Entry::Occupied(_) => None,
            Entry::Vacant(vacant) => {
                let (sender, receiver) = oneshot::channel();
                vacant.insert(sender);
                Some(ExpectedEnd {
                    entropy,
                    receiver,
                    ends: Arc::clone(self),
                })
            }
        }
    }

    /// Sends the results of ended executions to their callers.
    pub(super) fn notify(&self, ended: impl IntoIterator<Item = Box<EndedExecution>>) {
        for ended in ended {
            let sender = self.lock().remove(&ended.execution.entropy());
            if let Some(sender) = sender {
                // The caller may have stopped waiting.
                let _ = sender.send(ended);
            }
        }
    }

    /// Removes the caller of this execution, so that it reads the result from rows.
    pub(super) fn forget(&self, execution: ExecutionId) {
        self.lock().remove(&execution.entropy());
    }

    /// Removes all callers, so that they read their results from rows.
    pub(super) fn forget_all(&self) {
        self.lock().clear();
    }
}

/// The registration of a caller. Dropping it removes the caller.
pub struct ExpectedEnd {
    entropy: u64,
    receiver: oneshot::Receiver<Box<EndedExecution>>,
    ends: Arc<ExpectedEnds>,
}

impl ExpectedEnd {
    /// Waits for the end of this execution. Returns `None` if the caller must read the result from rows.
    pub async fn of(&mut self, execution: ExecutionId) -> Option<Box<EndedExecution>> {
        let ended = (&mut self.receiver).await.ok()?;
        (ended.execution == execution).then_some(ended)
    }
}

impl Drop for ExpectedEnd {
    fn drop(&mut self) {
        // If the caller has been notified or removed, another caller may already use the same key.
        if !self.receiver.is_terminated() {
            self.ends.lock().remove(&self.entropy);
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemill_rows::table::ExecutionRow;
    use tidemill_types::PartitionId;

    use super::*;

    fn ended(at_ms: i64, entropy: u64) -> Box<EndedExecution> {
        Box::new(EndedExecution {
            execution: ExecutionId::new(at_ms, PartitionId(1), entropy),
            row: ExecutionRow::default(),
            output: Vec::new(),
        })
    }

    #[tokio::test]
    async fn caller_gets_the_end_of_its_own_execution() {
        let ends = Arc::new(ExpectedEnds::default());
        let mut one = ends.expect(1).expect("room");
        let mut two = ends.expect(2).expect("room");
        assert!(ends.expect(1).is_none(), "another caller has this number");
        ends.notify(vec![ended(5, 2), ended(5, 3), ended(5, 1)]);
        for (caller, entropy) in [(&mut one, 1), (&mut two, 2)] {
            let execution = ended(5, entropy).execution;
            let ended = caller.of(execution).await.expect("a result");
            assert_eq!(ended.execution, execution);
        }
        drop((one, two));
        assert!(ends.lock().is_empty());
    }

    #[tokio::test]
    async fn caller_learns_that_it_must_read_the_rows() {
        let ends = Arc::new(ExpectedEnds::default());
        let mut forgotten = ends.expect(1).expect("room");
        ends.forget(ended(5, 1).execution);
        assert!(forgotten.of(ended(5, 1).execution).await.is_none());
        let mut other = ends.expect(2).expect("room");
        ends.notify(vec![ended(4, 2)]);
        assert!(
            other.of(ended(5, 2).execution).await.is_none(),
            "the end of another execution"
        );
        let mut last = ends.expect(3).expect("room");
        ends.forget_all();
        assert!(last.of(ended(5, 3).execution).await.is_none());
    }

    #[test]
    fn dropped_caller_removes_only_its_own_entry() {
        let ends = Arc::new(ExpectedEnds::default());
        let gone = ends.expect(1).expect("room");
        drop(gone);
        assert!(ends.lock().is_empty());
        let mut forgotten = ends.expect(1).expect("room");
        ends.forget_all();
        assert!(forgotten.receiver.try_recv().is_err());
        let _next = ends.expect(1).expect("room");
        drop(forgotten);
        assert_eq!(ends.lock().len(), 1);
    }

    #[test]
    fn waiting_callers_are_limited() {
        let ends = Arc::new(ExpectedEnds::default());
        let held: Vec<_> = (0..).map_while(|entropy| ends.expect(entropy)).collect();
        assert_eq!(held.len(), WATCHERS_MAX);
    }
}
