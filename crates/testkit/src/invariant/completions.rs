//! I4: a step has at most one effective completion.
//!
//! In the journal, each attempt begins once and ends once, and a step succeeds once. Only an expired lease can be
//! restored; its attempt then ends again. A worker receives `Accepted` once
//! for an attempt, and only if the journal has the effect. It receives `Already` only if a worker's completion of this
//! attempt took effect.

use std::collections::{BTreeMap, BTreeSet};

use tidemill_core::command::CompletionStatus;
use tidemill_rows::journal::{JournalRecord, kind};
use tidemill_types::{StepId, TaskId};

use super::{Checked, Violation};

const NAME: &str = "I4 one effective completion";

/// The attempts in the journal, and the completions of workers.
#[derive(Debug, Default)]
pub struct Completions {
    begun: BTreeSet<TaskId>,
    /// How each attempt ended (kind of the record), and the actor that caused it.
    ended: BTreeMap<TaskId, (String, String)>,
    succeeded: BTreeSet<StepId>,
    /// Steps that wait for an answer, or have just got it.
    waiting: BTreeSet<StepId>,
    sent: BTreeSet<TaskId>,
    accepted: BTreeSet<TaskId>,
    /// Number of leases that were restored.
    pub restored: u64,
}

impl Completions {
    /// Checks a journal record about a step.
    ///
    /// # Errors
    /// If an attempt begins or ends twice, or if the step succeeds twice.
    pub fn on_record(&mut self, record: &JournalRecord) -> Checked {
        let (Some(execution), 1..) = (record.execution, record.step) else {
            return Ok(());
        };
        let step = StepId {
            execution,
            step: record.step - 1,
        };
        let task = TaskId {
            step,
            attempt: record.attempt,
        };
        let twice = |what: &str| {
            Err(Violation::new(
                NAME,
                format!("{task} {what} (journal record {})", record.seq),
            ))
        };
        match record.kind.as_str() {
            kind::STEP_STARTED if !self.begun.insert(task) => return twice("began twice"),
            kind::STEP_LEASE_RESTORED => {
                self.restored += 1;
                let ended = self.ended.remove(&task);
                if ended.is_none_or(|(how, _)| how != kind::STEP_LEASE_EXPIRED) {
                    return twice("was restored, but its lease had not expired");
                }
            }
            // The attempt of a step with `waitFor` may have ended earlier. I8 checks how such a step ends.
            kind::STEP_WAITING | kind::STEP_ANSWERED => {
                let how = (record.kind.clone(), record.actor.clone());
                self.ended.entry(task).or_insert(how);
                self.waiting.insert(step);
            }
            kind::STEP_SUCCEEDED | kind::STEP_FAILED | kind::STEP_DEAD
                if self.waiting.remove(&step) => {}
            kind::STEP_SUCCEEDED
            | kind::STEP_RETRY_SCHEDULED
            | kind::STEP_REBOUND
            | kind::STEP_LEASE_EXPIRED
            | kind::STEP_LEASE_FREED
            | kind::STEP_FAILED
            | kind::STEP_DEAD => {
                let how = (record.kind.clone(), record.actor.clone());
                // Attempt 0 means that the step failed before any worker had it, because its loop reached the limit.
                if task.attempt > 0
                    && let Some((before, _)) = self.ended.insert(task, how)
                {
                    return twice(&format!("ended twice: {before} and {}", record.kind));
                }
            }
            _ => {}
        }
        if record.kind == kind::STEP_SUCCEEDED && !self.succeeded.insert(step) {
            return twice("succeeded again");
        }
        Ok(())
    }

    /// Remembers that a worker has sent a completion of this task.
    pub fn on_sent(&mut self, task: TaskId) {
        self.sent.insert(task);
    }

    /// Checks an answer that a worker received for a completion.
    ///
    /// # Errors
    /// If the journal contradicts the answer.
    pub fn on_answered(&mut self, task: TaskId, status: &CompletionStatus) -> Checked {
        if *status == CompletionStatus::LeaseLost {
            return Ok(());
        }
        let ended = self.ended.get(&task);
        let by_worker = ended.is_some_and(|(kind, actor)| {
            actor.starts_with("worker:") && kind != kind::STEP_LEASE_EXPIRED
        });
        if !by_worker {
            return Err(Violation::new(
                NAME,
                format!(
                    "the answer for {task} was {status:?}, but the journal says that it ended with {ended:?}"
                ),
            ));
        }
        if !self.sent.contains(&task) {
            return Err(Violation::new(
                NAME,
                format!("{task} took effect, but no worker has completed it"),
            ));
        }
        if *status != CompletionStatus::Already && !self.accepted.insert(task) {
            return Err(Violation::new(NAME, format!("{task} was accepted twice")));
        }
        Ok(())
    }
}
