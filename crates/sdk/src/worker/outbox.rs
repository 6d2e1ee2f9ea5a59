//! The completions that the server has not answered yet.
//!
//! A completion stays here until the server's result for it arrives. It is resent as often as necessary, on any stream.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use prost::Message as _;
use tidemill_proto::v1::{Completion, StepError, completion};
use tidemill_types::limits::{GRPC_REQUEST_ITEMS_MAX, WORK_MESSAGE_BYTES_MAX};
use tokio::time::Instant;

use crate::limits::{
    COMPLETION_BYTES_PER_MESSAGE, COMPLETIONS_PER_MESSAGE_MAX, RESEND_AFTER, RETRY_PAUSE,
};

/// Limits of one completion. They leave room for the rest of its request.
const ITEMS_MAX: usize = GRPC_REQUEST_ITEMS_MAX / 5 * 4;
const BYTES_MAX: usize = WORK_MESSAGE_BYTES_MAX - COMPLETION_BYTES_PER_MESSAGE;
/// Each byte of a completion adds this time to [`RETRY_PAUSE`].
const RETRY_PAUSE_US_PER_BYTE: u64 = 2;
/// The longest pause. Each try renews the lease, so it must be far below the default for leases.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Replaces a result for which the server would end the stream. It would be sent again for ever, and block all others.
fn fail_if_too_large(done: &mut Completion) {
    let mut items = 0;
    if let Some(completion::Outcome::Success(success)) = &done.outcome {
        for output in &success.messages {
            let parts = output.message.as_ref().map_or(0, |message| {
                message.headers.len() + message.attachments.len()
            });
            items += 1 + output.targets.len() + parts;
        }
    }
    if items > ITEMS_MAX || done.encoded_len() > BYTES_MAX {
        done.outcome = Some(completion::Outcome::Error(StepError {
            code: "RESULT_TOO_LARGE".into(),
            message: format!(
                "a result may have {BYTES_MAX} bytes, and {ITEMS_MAX} messages, headers, attachments and targets in all"
            ),
            fatal: true,
            ..StepError::default()
        }));
    }
}

#[derive(Debug)]
struct Pending {
    completion: Completion,
    /// When to queue the completion again; `None` while it is in the queue.
    due: Option<Instant>,
}

/// All unanswered completions.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    pending: HashMap<String, Pending>,
    /// Task ids to send now. May contain completions that were answered meanwhile.
    queue: VecDeque<String>,
}

impl Outbox {
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the tasks of the completions.
    pub(super) fn task_ids(&self) -> impl Iterator<Item = &String> {
        self.pending.keys()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns whether there is something to send now.
    pub(super) fn is_ready(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Stores a completion and queues it.
    pub(super) fn put(&mut self, mut completion: Completion) {
        fail_if_too_large(&mut completion);
        let task_id = completion.task_id.clone();
        let due = None;
        let old = self
            .pending
            .insert(task_id.clone(), Pending { completion, due });
        if old.is_none_or(|old| old.due.is_some()) {
            self.queue.push_back(task_id);
        }
    }

    /// Moves queued completions into one message, within its limits. Each becomes due again if no answer comes.
    pub(super) fn batch(&mut self, now: Instant) -> Vec<Completion> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(task_id) = self.queue.front() {
            // Skip completions that were answered while they were in the queue.
            let waiting = self
                .pending
                .get_mut(task_id)
                .filter(|kept| kept.due.is_none());
            if let Some(kept) = waiting {
                let len = kept.completion.encoded_len();
                let full = bytes + len > COMPLETION_BYTES_PER_MESSAGE && !batch.is_empty();
                if full || batch.len() == COMPLETIONS_PER_MESSAGE_MAX {
                    break;
                }
                bytes += len;
                kept.due = Some(now + RESEND_AFTER);
                batch.push(kept.completion.clone());
            }
            self.queue.pop_front();
        }
        batch
    }

    /// Queues the completions whose time for an answer or whose pause is over.
    pub(super) fn queue_due(&mut self, now: Instant) {
        for (task_id, kept) in &mut self.pending {
            if kept.due.is_some_and(|due| due <= now) {
                kept.due = None;
                self.queue.push_back(task_id.clone());
            }
        }
    }

    /// Queues all completions again for a new stream: those sent on the old one may not have arrived.
    pub(super) fn resend_all(&mut self) {
        for (task_id, kept) in &mut self.pending {
            if kept.due.take().is_some() {
                self.queue.push_back(task_id.clone());
            }
        }
    }

    /// Resends a completion because the server pushed its task again, which shows that the completion did not arrive.
    /// Returns false if there is no completion for the task.
    pub(super) fn resend(&mut self, task_id: &str) -> bool {
        self.postpone(task_id, Duration::ZERO)
    }

    /// Resends a completion after a pause, because the server answered `RETRY`.
    ///
    /// A large one waits longer. A nearly full disk rejects it again and again, and small ones must not queue behind it.
    pub(super) fn retry(&mut self, task_id: &str) {
        let pending = self.pending.get(task_id);
        let bytes = pending.map_or(0, |pending| pending.completion.encoded_len());
        let for_size = Duration::from_micros(RETRY_PAUSE_US_PER_BYTE * bytes as u64);
        self.postpone(task_id, (RETRY_PAUSE + for_size).min(RETRY_PAUSE_MAX));
    }

    fn postpone(&mut self, task_id: &str, pause: Duration) -> bool {
        let kept = self.pending.get_mut(task_id);
        if let Some(due) = kept.map(|kept| &mut kept.due) {
            // A queued completion will be sent anyway.
            if due.is_some() {
                *due = Some(Instant::now() + pause);
            }
            return true;
        }
        false
    }

    /// Removes a completion after the server's final answer. Returns false if it was not pending.
    pub(super) fn answered(&mut self, task_id: &str) -> bool {
        self.pending.remove(task_id).is_some()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::worker::{Outcome, outcome::completion};

    fn done(task_id: &str) -> Completion {
        completion(
            task_id.to_owned(),
            Ok(Outcome::json(json!("x".repeat(1000)))),
        )
    }

    #[test]
    fn result_that_no_server_accepts_fails_its_step() {
        let mut many = done("a");
        if let Some(completion::Outcome::Success(success)) = &mut many.outcome {
            success.messages[0].targets = vec![String::new(); ITEMS_MAX];
        }
        let mut outbox = Outbox::default();
        outbox.put(many);
        let sent = outbox.batch(Instant::now()).remove(0).outcome;
        assert!(matches!(sent, Some(completion::Outcome::Error(error)) if error.fatal));
    }

    #[test]
    fn completion_is_sent_once_until_it_is_due_again() {
        let mut outbox = Outbox::default();
        for i in 0..300 {
            outbox.put(done(&i.to_string()));
        }
        let now = Instant::now();
        assert_eq!(outbox.batch(now).len(), 256);
        assert_eq!(outbox.batch(now).len(), 44);
        assert!(outbox.batch(now).is_empty());
        assert!(outbox.answered("7"));
        assert!(!outbox.answered("7"));
        outbox.resend_all();
        let again = outbox.batch(Instant::now());
        assert_eq!(again.len(), 256);
        assert!(again.iter().all(|completion| completion.task_id != "7"));
        assert_eq!(outbox.len(), 299);
    }

    #[test]
    fn message_size_is_limited_but_one_large_completion_fits() {
        let mut outbox = Outbox::default();
        for i in 0..3 {
            let big = "x".repeat(COMPLETION_BYTES_PER_MESSAGE);
            outbox.put(completion(i.to_string(), Ok(Outcome::json(json!(big)))));
        }
        assert_eq!(outbox.batch(Instant::now()).len(), 1);
        assert_eq!(outbox.batch(Instant::now()).len(), 1);
    }

    #[test]
    fn retried_completion_is_due_after_a_pause() {
        let mut outbox = Outbox::default();
        outbox.put(done("a"));
        let now = Instant::now();
        assert_eq!(outbox.batch(now).len(), 1);
        outbox.retry("a");
        outbox.queue_due(now);
        assert!(outbox.batch(now).is_empty());
        outbox.queue_due(Instant::now() + 2 * RETRY_PAUSE);
        assert_eq!(outbox.batch(now).len(), 1);
    }

    #[test]
    fn large_completion_is_retried_later() {
        let mut outbox = Outbox::default();
        let large = Outcome::json(json!("x".repeat(3_000_000)));
        outbox.put(completion("a".to_owned(), Ok(large)));
        let now = Instant::now();
        assert_eq!(outbox.batch(now).len(), 1);
        outbox.retry("a");
        outbox.queue_due(now + RETRY_PAUSE_MAX / 2);
        assert!(outbox.batch(now).is_empty());
        outbox.queue_due(Instant::now() + RETRY_PAUSE_MAX);
        assert_eq!(outbox.batch(now).len(), 1);
    }
}
