//! Notifies calls that watch executions of the steps that have changed.
//!
//! Each call has a list of changes of its own, because each reads at its own speed. A call that falls too far behind
//! must read all steps again.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemill_types::{
    ExecutionId,
    limits::{CHANGED_STEPS_MAX, WATCHERS_MAX},
};
use tokio::sync::Notify;

/// The changes of an execution that a call has not read yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Any step may have changed, so the call must read all of them.
    pub all: bool,
    /// The execution has ended. There are no later changes.
    pub has_ended: bool,
    /// A worker has reported progress. This changes no row.
    pub has_progress: bool,
    /// Numbers of the changed steps.
    pub steps: BTreeSet<u32>,
}

impl Changes {
    /// Adds newer changes.
    pub fn add(&mut self, later: &Self) {
        self.all |= later.all;
        self.has_ended |= later.has_ended;
        self.has_progress |= later.has_progress;
        if !self.all {
            self.steps.extend(&later.steps);
            self.all = self.steps.len() > CHANGED_STEPS_MAX;
        }
        if self.all {
            self.steps.clear();
        }
    }
}

/// The changes that wait for a call. Thousands of calls may stall, so each step takes only one bit.
#[derive(Default)]
struct Unread {
    /// Has no steps.
    flags: Changes,
    steps: Vec<u64>,
}

impl Unread {
    fn add(&mut self, later: &Changes) {
        self.flags.all |= later.all;
        self.flags.has_ended |= later.has_ended;
        self.flags.has_progress |= later.has_progress;
        for step in &later.steps {
            let word = (step / u64::BITS) as usize;
            if word >= self.steps.len() {
                self.steps.resize(word + 1, 0);
            }
            self.steps[word] |= 1 << (step % u64::BITS);
        }
    }

    fn into_changes(self) -> Changes {
        let words = (0_u32..).zip(self.steps).filter(|(_, bits)| *bits != 0);
        let steps = words.flat_map(|(word, bits)| {
            let set = (0..u64::BITS).filter(move |bit| bits & (1_u64 << *bit) != 0);
            set.map(move |bit| word * u64::BITS + bit)
        });
        let mut changes = self.flags;
        changes.add(&Changes {
            steps: steps.take(CHANGED_STEPS_MAX + 1).collect(),
            ..Changes::default()
        });
        changes
    }
}

#[derive(Default)]
struct Call {
    /// `None` if the call has read all changes. There may be changes without steps, if only the execution itself has
    /// changed.
    changes: Mutex<Option<Unread>>,
    news: Notify,
}

impl Call {
    fn lock(&self) -> MutexGuard<'_, Option<Unread>> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn notify(&self, changes: &Changes) {
        self.lock().get_or_insert_default().add(changes);
        self.news.notify_one();
    }
}

type Calls = HashMap<ExecutionId, Vec<Arc<Call>>>;

/// The calls that watch executions of one partition.
#[derive(Default)]
pub struct ExecutionWatchers {
    calls: Arc<Mutex<Calls>>,
    counter: Arc<()>,
}

fn lock(calls: &Mutex<Calls>) -> MutexGuard<'_, Calls> {
    calls.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ExecutionWatchers {
    /// Collects the changes of an execution from now on. Returns `None` if too many calls are watching.
    pub fn watch(&self, execution: ExecutionId) -> Option<ExecutionWatch> {
        let mut calls = lock(&self.calls);
        // `counter` itself is one of the references.
        if Arc::strong_count(&self.counter) > WATCHERS_MAX {
            return None;
        }
        let call = Arc::new(Call::default());
        calls.entry(execution).or_default().push(Arc::clone(&call));
        Some(ExecutionWatch {
            execution,
            call,
            calls: Arc::clone(&self.calls),
            _counted: Arc::clone(&self.counter),
        })
    }

    /// Notifies the calls that watch this execution.
    pub fn notify(&self, execution: ExecutionId, changes: &Changes) {
        for call in lock(&self.calls).get(&execution).into_iter().flatten() {
            call.notify(changes);
        }
    }

    /// Makes all calls read all steps again.
    pub fn notify_all(&self) {
        let changes = Changes {
            all: true,
            ..Changes::default()
        };
        for call in lock(&self.calls).values().flatten() {
            call.notify(&changes);
        }
    }
}

/// A call that watches an execution. Dropping it ends the watch.
pub struct ExecutionWatch {
    execution: ExecutionId,
    call: Arc<Call>,
    calls: Arc<Mutex<Calls>>,
    _counted: Arc<()>,
}

impl ExecutionWatch {
    /// Returns the changes since the last time.
    pub fn take(&self) -> Changes {
        let unread = self.call.lock().take();
        unread.map(Unread::into_changes).unwrap_or_default()
    }

    /// Waits until there are changes to read.
    pub async fn changed(&self) {
        while self.call.lock().is_none() {
            self.call.news.notified().await;
        }
    }
}

impl Drop for ExecutionWatch {
    fn drop(&mut self) {
        let mut calls = lock(&self.calls);
        if let Some(of_execution) = calls.get_mut(&self.execution) {
            of_execution.retain(|call| !Arc::ptr_eq(call, &self.call));
            if of_execution.is_empty() {
                calls.remove(&self.execution);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::PartitionId;

    use super::*;

    fn execution(number: u64) -> ExecutionId {
        ExecutionId::new(0, PartitionId(1), number)
    }

    fn changed(steps: impl IntoIterator<Item = u32>) -> Changes {
        Changes {
            steps: steps.into_iter().collect(),
            ..Changes::default()
        }
    }

    #[tokio::test]
    async fn call_gets_each_change_of_its_execution_once() {
        let watchers = ExecutionWatchers::default();
        let [one, same, other] = [1, 1, 2].map(|n| watchers.watch(execution(n)).expect("room"));
        watchers.notify(execution(1), &changed([3]));
        one.changed().await;
        assert_eq!(one.take(), changed([3]));
        watchers.notify(execution(1), &changed([3, 5]));
        assert_eq!(one.take(), changed([3, 5]));
        assert_eq!(one.take(), Changes::default());
        assert_eq!(same.take(), changed([3, 5]));
        assert_eq!(other.take(), Changes::default());
        watchers.notify_all();
        assert!(other.take().all);
    }

    #[test]
    fn call_reads_everything_again_when_it_falls_too_far_behind() {
        let watchers = ExecutionWatchers::default();
        let watch = watchers.watch(execution(1)).expect("room");
        let most = u32::try_from(CHANGED_STEPS_MAX).expect("fits");
        watchers.notify(execution(1), &changed(0..most));
        watchers.notify(execution(1), &changed([most]));
        let behind = watch.take();
        assert!(behind.all && behind.steps.is_empty());
    }

    #[test]
    fn unread_step_takes_one_bit() {
        let changes = changed((0..6_400).chain([6_463, 6_464]));
        let mut unread = Unread::default();
        unread.add(&changes);
        assert_eq!(unread.steps.len(), 102);
        assert_eq!(unread.into_changes(), changes);
    }

    #[test]
    fn ended_calls_make_room_for_others() {
        let watchers = ExecutionWatchers::default();
        let watch = || watchers.watch(execution(1));
        let held: Vec<_> = (0..WATCHERS_MAX).map_while(|_| watch()).collect();
        assert_eq!(held.len(), WATCHERS_MAX);
        assert!(watch().is_none());
        drop(held);
        assert!(lock(&watchers.calls).is_empty());
        assert!(watch().is_some());
    }
}
