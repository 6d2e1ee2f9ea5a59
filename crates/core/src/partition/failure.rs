//! Handles failed attempts: retries with backoff, and dead steps.

use sha2::{Digest, Sha256};
use tidemill_flow::RetryPolicy;
use tidemill_rows::{
    journal::{NewRecord, kind},
    table::{AttemptRow, ErrorRow, StepRow, StepState, Timer, TimerKind},
};
use tidemill_types::{
    ExecutionId, StepId, Timestamp,
    error::may_have_acted,
    limits::{
        ATTEMPT_MESSAGE_BYTES_MAX, ATTEMPTS_KEPT_MAX, ERROR_CODE_BYTES_MAX,
        ERROR_DETAILS_BYTES_MAX, ERROR_MESSAGE_BYTES_MAX,
    },
};

use super::{Partition, SYSTEM, cut, error_edges::FailedStep};
use crate::{
    Owner,
    command::{FlowFailure, PartitionEffect},
};

/// The code of an attempt that the leader has ended, because it has exceeded the timeout of its node.
pub(super) const TIMEOUT: &str = "TIMEOUT";
/// The code of an attempt whose worker has asked for a later one, for example to sleep.
pub(super) const REBOUND: &str = "REBOUND";
/// The code of a step that the leader has ended, because too many of its attempts were lost.
pub(super) const LEASES_LOST: &str = "LEASES_LOST";

impl Partition {
    /// Handles a failed attempt. The caller has already removed the step's lease.
    ///
    /// A step that fails for good and has error edges stays live until the caller has returned, and
    /// [`follow_error_edges`](Self::follow_error_edges) runs.
    pub(super) fn fail(&mut self, id: StepId, error: ErrorRow, actor: &str) {
        if self.cancel_if_ending(id) {
            return;
        }
        self.count_failure(id.execution, FlowFailure::Attempt);
        let mut error = bounded(self.with_doubt_of_items(id, error));
        let now = self.writes.now();
        self.executions[id.execution].limit_details(id.step, &mut error);
        let (execution, step) = self.executions.step(id);
        let retry = execution.node(step.node).retry;
        let failures = step.failures + 1;
        // If the server ends an attempt, the worker has not completed it.
        // A late completion must then get the answer "lease lost" and not "already completed".
        let completed_attempt = if actor == SYSTEM {
            step.completed_attempt
        } else {
            step.attempt
        };
        if !error.fatal && !self.is_last_attempt(id) {
            let delay_ms = backoff_ms(&retry, failures, id);
            let due = now.plus_millis(delay_ms);
            self.change_step(id, |step| {
                note_attempt(step, now, &error.code, &error.message);
                step.state = StepState::RetryWait;
                step.failures = failures;
                step.completed_attempt = completed_attempt;
                step.due_at = Some(due);
                step.error = Some(error.clone());
            });
            self.add_timer(Timer {
                due,
                step: id,
                kind: TimerKind::Retry,
            });
            self.record_step(
                id,
                NewRecord {
                    detail: &error.code,
                    number: delay_ms,
                    ..NewRecord::of(kind::STEP_RETRY_SCHEDULED, actor)
                },
            );
            return self.note_pause(id.execution, delay_ms);
        }
        self.change_step(id, |step| {
            note_attempt(step, now, &error.code, &error.message);
            step.failures = failures;
            step.completed_attempt = completed_attempt;
        });
        let error = self.with_doubt(id, error);
        if self.has_error_edge(id) {
            let actor = actor.to_owned();
            self.failed.push_back(FailedStep { id, error, actor });
        } else {
            self.mark_dead_by(id, error, actor);
            self.settle(id.execution);
        }
    }

    /// Returns true if a step gets no retry after its present attempt.
    pub(super) fn is_last_attempt(&self, id: StepId) -> bool {
        let (execution, step) = self.executions.step(id);
        step.failures + 1 >= execution.node(step.node).retry.max_attempts
    }

    /// Marks a step as dead because of an error that the server has found.
    pub(super) fn mark_dead(&mut self, id: StepId, error: ErrorRow) {
        self.mark_dead_by(id, error, SYSTEM);
    }

    pub(super) fn mark_dead_by(&mut self, id: StepId, error: ErrorRow, actor: &str) {
        let error = self.with_used_answer(id, error);
        self.count_failure(id.execution, FlowFailure::Step);
        let now = self.writes.now();
        let code = error.code.clone();
        let row = &mut self.executions[id.execution].row;
        if !row.has_told_of_doubt && may_have_acted(&code) {
            // The command in the earlier notice would repeat this step without a warning.
            row.has_told_of_dead = false;
        }
        self.change_step(id, |step| {
            step.state = StepState::Dead;
            step.ended_at = Some(now);
            step.due_at = None;
            step.error = Some(error);
        });
        self.record_step(
            id,
            NewRecord {
                detail: &code,
                ..NewRecord::of(kind::STEP_DEAD, actor)
            },
        );
    }

    /// Counts a failure in the metrics of the flow. Trials do not count: their author is looking at them.
    pub(super) fn count_failure(&mut self, id: ExecutionId, failure: FlowFailure) {
        let row = &self.executions[id].row;
        if row.is_trial() {
            return;
        }
        let owner = Owner {
            tenant: row.tenant,
            flow: row.flow,
        };
        self.effects
            .push(PartitionEffect::Failed { owner, failure });
    }
}

/// Adds the attempt that has just ended without success to those that the step remembers. Steps that succeed at once
/// remember none, so they cost nothing.
pub(super) fn note_attempt(step: &mut StepRow, now: Timestamp, code: &str, message: &str) {
    let last = step.attempts.last();
    let is_known = last.is_some_and(|last| last.number == step.attempt);
    // Without a time, no attempt has begun yet.
    let Some(started_at) = step.started_at.filter(|_| !is_known) else {
        return;
    };
    if step.attempts.len() >= ATTEMPTS_KEPT_MAX {
        step.attempts.remove(0);
    }
    step.attempts.push(AttemptRow {
        number: step.attempt,
        started_at,
        ended_at: now,
        worker: step.worker.clone(),
        code: code.to_owned(),
        message: cut(message.to_owned(), ATTEMPT_MESSAGE_BYTES_MAX),
        log: std::mem::take(&mut step.log),
        moved_rebound_ms: 0,
    });
}

/// Truncates the texts of a worker's error to their limits. Drops details that are too large.
pub(super) fn bounded(error: ErrorRow) -> ErrorRow {
    let code = if error.code.is_empty() {
        "ERROR".into()
    } else {
        error.code
    };
    let fits = error.details.len() <= ERROR_DETAILS_BYTES_MAX;
    ErrorRow {
        code: cut(code, ERROR_CODE_BYTES_MAX),
        message: cut(error.message, ERROR_MESSAGE_BYTES_MAX),
        details: if fits {
            error.details
        } else {
            bytes::Bytes::new()
        },
        fatal: error.fatal,
    }
}

/// Returns the delay before attempt `failures + 1`. The delay grows exponentially up to a maximum. The jitter is
/// calculated from the step's id: the same step always gets the same delay, but the retries of many steps spread out.
pub(super) fn backoff_ms(retry: &RetryPolicy, failures: u32, id: StepId) -> u64 {
    let mut delay_ms = u128::from(retry.initial_delay_ms);
    for _ in 1..failures {
        delay_ms = delay_ms * u128::from(retry.multiplier_milli) / 1_000;
        if delay_ms >= u128::from(retry.max_delay_ms) {
            break;
        }
    }
    let delay_ms = delay_ms.min(u128::from(retry.max_delay_ms)) as u64;
    let span_ms = u128::from(delay_ms) * u128::from(retry.jitter_milli) / 1_000;
    let digest = Sha256::new()
        .chain_update(id.execution.0)
        .chain_update(id.step.to_be_bytes())
        .chain_update(failures.to_be_bytes())
        .finalize();
    let drawn = u64::from_be_bytes(digest[..8].try_into().expect("SHA-256 has 32 bytes"));
    let less_ms = (span_ms * u128::from(drawn) / (u128::from(u64::MAX) + 1)) as u64;
    delay_ms - less_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_a_maximum_and_jitter_only_shortens_it() {
        let id = StepId {
            execution: ExecutionId([7; 16]),
            step: 3,
        };
        let exact = RetryPolicy {
            jitter_milli: 0,
            ..RetryPolicy::DEFAULT
        };
        let delays: Vec<u64> = (1..=9).map(|n| backoff_ms(&exact, n, id)).collect();
        assert_eq!(
            delays,
            [
                1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000, 60_000
            ]
        );
        let jittered = RetryPolicy {
            jitter_milli: 500,
            ..RetryPolicy::DEFAULT
        };
        let delay = backoff_ms(&jittered, 3, id);
        assert!((2_000..=4_000).contains(&delay), "{delay}");
        assert_eq!(
            delay,
            backoff_ms(&jittered, 3, id),
            "the same step always gets the same jitter"
        );
        let other = StepId { step: 4, ..id };
        assert_ne!(delay, backoff_ms(&jittered, 3, other));
    }
}
