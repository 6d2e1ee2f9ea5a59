//! Sends the completion of a step until its leader has answered. A large result may have to wait for disk space.

use std::{sync::Arc, time::Duration};

use prost::Message as _;
use tidemill_http_step::Unstored;
use tidemill_proto::{
    peer::v1::SessionCompletion,
    v1::{CompletionResult, CompletionStatus, completion::Outcome},
};
use tidemill_types::TaskId;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use super::{HttpSteps, leaves, unfinished::DROPPED};
use crate::work::{Inside, NO_SPACE};

/// Pause before a completion is sent again, because the partition's leader has changed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a result waits for disk space. Its leader ends the attempt 10 minutes after the step's timeout, and then nobody
/// would know that the request has succeeded.
const SPACE_WAIT: Duration = Duration::from_secs(5 * 60);
/// The first and the longest pause of such a result. It may have megabytes, so the pause doubles.
const SPACE_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(15)];

/// Returns when the leader has given its last answer. The worker renews the lease meanwhile.
pub(super) async fn deliver(
    inside: &Inside,
    steps: &HttpSteps,
    (id, unstored): (TaskId, Unstored),
    mut completion: SessionCompletion,
    mut answers: mpsc::Receiver<CompletionResult>,
) {
    let (mut memory, mut wait) = (None, None);
    loop {
        inside.complete(id, completion.clone()).await;
        let answer = answers.recv().await;
        let Some(answer) = answer.filter(|one| one.status() == CompletionStatus::Retry) else {
            return;
        };
        if answer.message != NO_SPACE || !is_success(&completion) {
            sleep(RETRY_PAUSE).await;
            continue;
        }
        memory = memory.or_else(|| unstored.reserve(&steps.attempts, completion.encoded_len()));
        let wait = wait.get_or_insert_with(SpaceWait::begin);
        let is_leaving = steps.node.finishing.is_cancelled() || steps.node.pause.lasts();
        if memory.is_some() && !is_leaving && wait.pause(leaves(&steps.node)).await {
            continue;
        }
        let unfinished = Arc::clone(&steps.unfinished);
        let is_harmless = unstored.check(&steps.attempts, move || unfinished.is_harmless(id));
        let is_harmless = is_harmless.await;
        tracing::warn!(
            execution_id = %id.step.execution,
            task_id = %id,
            runs_again = is_harmless,
            "the result of a step is dropped, because the disk of its leader is nearly full"
        );
        if !is_harmless && steps.node.finishing.is_cancelled() {
            steps.unfinished.set_outcome(id, DROPPED);
        }
        unstored.give_up(&mut completion, is_harmless);
        memory = None;
    }
}

/// The wait of one result for disk space.
struct SpaceWait {
    refused_at: Instant,
    next_pause: Duration,
}

impl SpaceWait {
    fn begin() -> Self {
        Self {
            refused_at: Instant::now(),
            next_pause: SPACE_PAUSES[0],
        }
    }

    /// Waits for the next try. Returns false at once if the result has waited long enough.
    async fn pause(&mut self, leaving: impl Future<Output = ()>) -> bool {
        if self.refused_at.elapsed() >= SPACE_WAIT {
            return false;
        }
        // A node that begins to leave makes its last try at once.
        let _ = timeout(self.next_pause, leaving).await;
        self.next_pause = SPACE_PAUSES[1].min(self.next_pause * 2);
        true
    }
}

fn is_success(sent: &SessionCompletion) -> bool {
    let completion = sent.completion.as_ref();
    completion.is_some_and(|one| matches!(one.outcome, Some(Outcome::Success(_))))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn result_is_sent_less_and_less_often_for_five_minutes() {
        let (begun, mut wait) = (Instant::now(), SpaceWait::begin());
        let mut tries = Vec::new();
        while wait.pause(pending()).await {
            tries.push(begun.elapsed().as_secs());
        }
        assert_eq!(tries[..6], [1, 3, 7, 15, 30, 45]);
        assert_eq!(tries.last(), Some(&300));
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_begins_to_leave_tries_again_at_once() {
        let (begun, mut wait) = (Instant::now(), SpaceWait::begin());
        assert!(wait.pause(ready(())).await);
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }
}
