//! Remembers the steps whose outcome no leader has confirmed, so that a node that stops can name them.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use tidemill_flow::{Builtin, HttpPlan, connector::ConnectorPlan};
use tidemill_proto::v1::Task;
use tidemill_types::TaskId;

/// The outcome of an attempt that has not ended.
const RUNNING: &str = "running";
/// The outcome of an attempt that must not be repeated, and whose answer the stopping node could not wait for.
pub(super) const ABANDONED: &str = "abandoned";
/// The outcome of an attempt that must not be repeated, and whose result still waited for disk space when the node stopped.
pub(super) const DROPPED: &str = "dropped";
/// The outcome of an attempt whose request may have taken effect.
pub(super) const UNKNOWN: &str = "unknown";

#[derive(Clone)]
struct Step {
    outcome: &'static str,
    component: Option<Builtin>,
    function: String,
    fields: Bytes,
}

impl Step {
    /// Returns whether the next leader can simply run the step again. Compiles its fields, which may take long.
    fn is_harmless(&self) -> bool {
        if [ABANDONED, UNKNOWN].contains(&self.outcome) {
            return false;
        }
        match self.component.filter(|one| one.is_connector()) {
            Some(component) => ConnectorPlan::compile(component, &self.function, &self.fields)
                .is_ok_and(|plan| plan.is_harmless()),
            None => HttpPlan::compile(&self.fields).is_ok_and(|plan| plan.is_harmless()),
        }
    }
}

/// The steps of the worker inside this node, with the outcomes of their attempts.
#[derive(Default)]
pub struct Unfinished(Mutex<BTreeMap<TaskId, Step>>);

impl Unfinished {
    /// Logs each step that is left when the node has stopped, unless it can be repeated without harm. Returns their number.
    pub fn report(&self) -> usize {
        let mut steps = self.lock().clone();
        steps.retain(|_, step| !step.is_harmless());
        for (task, step) in &steps {
            tracing::error!(
                execution_id = %task.step.execution,
                task_id = %task,
                outcome = step.outcome,
                "the node stops without a stored result of this step; if the step must not be repeated, its outcome may be unknown"
            );
        }
        steps.len()
    }

    pub(super) fn begin(&self, id: TaskId, task: &Task) {
        let step = Step {
            outcome: RUNNING,
            component: Builtin::from_component(&task.component),
            function: task.function.clone(),
            fields: task.fields.clone(),
        };
        self.lock().insert(id, step);
    }

    /// Returns whether a step can run again without harm.
    pub(super) fn is_harmless(&self, task: TaskId) -> bool {
        let step = self.lock().get(&task).cloned();
        step.is_some_and(|step| step.is_harmless())
    }

    /// Notes how an attempt has ended, unless its lease is already lost.
    pub(super) fn set_outcome(&self, task: TaskId, outcome: &'static str) {
        if let Some(noted) = self.lock().get_mut(&task) {
            noted.outcome = outcome;
        }
    }

    /// Forgets a step after the answer of its leader, unless its result is lost anyway because the node stops.
    pub(super) fn end(&self, task: TaskId) {
        let mut steps = self.lock();
        let outcome = steps.get(&task).map(|step| step.outcome);
        if !matches!(outcome, Some(ABANDONED | DROPPED)) {
            steps.remove(&task);
        }
    }

    pub(super) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TaskId, Step>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: &str) -> Task {
        let fields = serde_json::json!({"method": method, "url": "https://example.com/"});
        Task {
            fields: fields.to_string().into(),
            ..Task::default()
        }
    }

    #[test]
    fn step_that_can_be_repeated_is_not_reported() {
        let (unfinished, id) = (Unfinished::default(), TaskId::default());
        unfinished.begin(id, &request("GET"));
        assert_eq!(unfinished.report(), 0);
        unfinished.set_outcome(id, "succeeded");
        assert_eq!(unfinished.report(), 0);
        unfinished.set_outcome(id, UNKNOWN);
        assert_eq!(unfinished.report(), 1);
    }

    #[test]
    fn only_steps_without_a_stored_result_are_reported() {
        let unfinished = Unfinished::default();
        let task = |attempt| TaskId {
            attempt,
            ..TaskId::default()
        };
        for attempt in 1..=6 {
            unfinished.begin(task(attempt), &request("POST"));
        }
        unfinished.set_outcome(task(2), "succeeded");
        for (attempt, outcome) in [(3, ABANDONED), (4, "succeeded"), (6, DROPPED)] {
            unfinished.set_outcome(task(attempt), outcome);
            unfinished.end(task(attempt));
        }
        // The lease is lost before the attempt ends.
        unfinished.end(task(5));
        unfinished.set_outcome(task(5), "failed");
        let left: Vec<_> = unfinished
            .lock()
            .values()
            .map(|step| step.outcome)
            .collect();
        assert_eq!(left, [RUNNING, "succeeded", ABANDONED, DROPPED]);
        assert_eq!(unfinished.report(), 4);
    }
}
