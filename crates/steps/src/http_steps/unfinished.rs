//! Remembers the steps whose outcome no leader has confirmed, so that a node that stops can name them.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use tidemill_types::TaskId;

/// The outcome of an attempt that has not ended.
const RUNNING: &str = "running";
/// The outcome of an attempt that must not be repeated, and whose answer the stopping node could not wait for.
pub(super) const ABANDONED: &str = "abandoned";

/// The steps of the worker inside this node, with the outcomes of their attempts.
#[derive(Default)]
pub struct Unfinished(Mutex<BTreeMap<TaskId, &'static str>>);

impl Unfinished {
    /// Logs each step that is left when the node has stopped. Returns their number.
    pub fn report(&self) -> usize {
        let steps = self.lock().clone();
        for (task, outcome) in &steps {
            tracing::error!(
                execution_id = %task.step.execution,
                task_id = %task,
                outcome = *outcome,
                "the node stops without a stored result of this step; if the step must not be repeated, its outcome may be unknown"
            );
        }
        steps.len()
    }

    pub(super) fn begin(&self, task: TaskId) {
        self.lock().insert(task, RUNNING);
    }

    /// Notes how an attempt has ended, unless its lease is already lost.
    pub(super) fn set_outcome(&self, task: TaskId, outcome: &'static str) {
        if let Some(noted) = self.lock().get_mut(&task) {
            *noted = outcome;
        }
    }

    /// Forgets a step after the answer of its leader. An abandoned step stays, because its result is lost anyway.
    pub(super) fn end(&self, task: TaskId) {
        let mut steps = self.lock();
        if steps.get(&task) != Some(&ABANDONED) {
            steps.remove(&task);
        }
    }

    pub(super) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TaskId, &'static str>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_steps_without_a_stored_result_are_reported() {
        let unfinished = Unfinished::default();
        let task = |attempt| TaskId {
            attempt,
            ..TaskId::default()
        };
        for attempt in 1..=5 {
            unfinished.begin(task(attempt));
        }
        unfinished.set_outcome(task(2), "succeeded");
        for (attempt, outcome) in [(3, ABANDONED), (4, "succeeded")] {
            unfinished.set_outcome(task(attempt), outcome);
            unfinished.end(task(attempt));
        }
        // The lease is lost before the attempt ends.
        unfinished.end(task(5));
        unfinished.set_outcome(task(5), "failed");
        let left: Vec<_> = unfinished.lock().values().copied().collect();
        assert_eq!(left, [RUNNING, "succeeded", ABANDONED]);
        assert_eq!(unfinished.report(), 3);
    }
}
