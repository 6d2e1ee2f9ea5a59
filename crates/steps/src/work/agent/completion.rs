//! Passes the completion of a machine to its leader. A machine may report only what an `http` step or Python code can return.

use std::sync::{Arc, PoisonError};

use tidemill_leader::checks::{CheckResult, Checks};
use tidemill_proto::{
    peer::v1::{SentRequest, ServedOutcome, SessionCompletion},
    v1::{AgentCompletion, Completion, OutputMessage, completion::Outcome},
};
use tidemill_types::{
    limits::{
        ERROR_CODE_BYTES_MAX, ERROR_MESSAGE_BYTES_MAX, HTTP_ERROR_BODY_BYTES_MAX,
        STEP_LOG_BYTES_MAX, STEP_PLACE_BYTES_MAX,
    },
    text::truncate,
};

use super::{Line, task_id};
use crate::{authentication::authentication, work::reported};

/// Maximum size of the request that an execution shows. Its parts are much smaller, even if JSON escapes all characters.
const SHOWN_BYTES_MAX: usize = 2 * HTTP_ERROR_BODY_BYTES_MAX;

impl Line {
    /// `request_bytes` is the size of the message that contains the completion.
    pub(super) async fn complete(
        &self,
        sent: AgentCompletion,
        request_bytes: usize,
    ) -> CheckResult<()> {
        let completion = sent.completion.as_ref();
        let task = completion.map_or("", |completion| &completion.task_id);
        let (id, session) = (task_id("completions", task)?, self.session_of(task));
        if self.is_own(&sent.connection) {
            if let Some(Outcome::Error(error)) =
                completion.and_then(|completion| completion.outcome.as_ref())
            {
                // Only the code, because the message may contain data that not all who see agents may read.
                let code: String = error.code.chars().take(ERROR_CODE_BYTES_MAX).collect();
                self.error
                    .send_replace(format!("{code} with the connection {}", sent.connection));
            }
            self.renew_token(&sent.connection, sent.refused_token);
        }
        let mut completion = SessionCompletion {
            tenant: self.machine.scope.tenant.0,
            ..bounded(sent, self.pause_ms_max())
        };
        reported::unshare(&mut completion, request_bytes);
        self.hub.complete_served(session, id, completion).await;
        Ok(())
    }

    /// Gets another token for a connection whose API has refused this one. Its step runs again in a second.
    fn renew_token(&self, connection: &str, refused: u64) {
        let (renewing, name) = (Arc::clone(&self.renewing), connection.to_owned());
        if refused == 0
            || !renewing
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(name.clone())
        {
            return;
        }
        let (node, tenant) = (Arc::clone(&self.node), self.machine.scope.tenant);
        tokio::spawn(async move {
            if let Ok(found) = node.credentials(tenant, &name) {
                // The next attempt of the step reports an error.
                let _ = authentication(&node, tenant, &name, &found, refused).await;
            }
            renewing
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .remove(&name);
        });
    }
}

/// Converts a completion, without the parts that only other workers may send. The link and the leader check its messages.
fn bounded(sent: AgentCompletion, pause_ms_max: u64) -> SessionCompletion {
    let AgentCompletion {
        completion,
        not_begun,
        pause_ms,
        mut reason,
        mut place,
        request,
        protection,
        is_code,
        ..
    } = sent;
    let Completion {
        task_id,
        mut outcome,
        mut log,
    } = completion.unwrap_or_default();
    truncate(&mut log, STEP_LOG_BYTES_MAX);
    if let Some(Outcome::Rebound(rebound)) = &mut outcome {
        // Machines have no checkpoints, so each of their pauses counts as a rebound.
        rebound.checkpoint.clear();
    }
    let served = match &mut outcome {
        Some(Outcome::Success(success)) => {
            let messages = std::mem::take(&mut success.messages).into_iter();
            let messages = messages.map(|output| OutputMessage {
                message: output.message,
                ..OutputMessage::default()
            });
            // The state stays. The leader knows whether the flow node has one.
            success.messages = messages.collect();
            if place.is_empty() {
                ServedOutcome::Unspecified
            } else {
                ServedOutcome::Page
            }
        }
        Some(Outcome::Rebound(rebound)) if not_begun => {
            rebound.after_ms = rebound.after_ms.min(pause_ms_max);
            ServedOutcome::NotBegun
        }
        Some(Outcome::Rebound(_)) if !is_code => ServedOutcome::Throttled,
        _ => ServedOutcome::Unspecified,
    };
    truncate(&mut reason, ERROR_MESSAGE_BYTES_MAX);
    // The leader rejects a place that is one byte too long.
    place.truncate(STEP_PLACE_BYTES_MAX + 1);
    let request = request.map(|shown| SentRequest {
        shown: Checks::message("request", shown, SHOWN_BYTES_MAX).ok(),
        protection,
    });
    SessionCompletion {
        completion: Some(Completion {
            task_id,
            outcome,
            log: if is_code { log } else { String::new() },
        }),
        served: served.into(),
        place,
        request,
        pause_ms: pause_ms.min(pause_ms_max),
        reason,
        ..SessionCompletion::default()
    }
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::{Message, Success};

    use super::*;

    #[test]
    fn machine_cannot_send_targets_logs_or_large_requests() {
        let output = OutputMessage {
            targets: vec!["payroll".into()],
            ..OutputMessage::default()
        };
        let success = Success {
            messages: vec![output],
            node_state: Some("{}".into()),
            ..Success::default()
        };
        let large = Message {
            data: format!("\"{}\"", "a".repeat(SHOWN_BYTES_MAX)).into(),
            ..Message::default()
        };
        let sent = AgentCompletion {
            completion: Some(Completion {
                task_id: "t".into(),
                outcome: Some(Outcome::Success(success)),
                log: "x".into(),
            }),
            request: Some(large),
            protection: 7,
            pause_ms: u64::MAX,
            ..AgentCompletion::default()
        };
        let passed = bounded(sent, 1_000);
        let plain = Success {
            messages: vec![OutputMessage::default()],
            node_state: Some("{}".into()),
            ..Success::default()
        };
        let completion = passed.completion.expect("a completion");
        assert_eq!(
            (completion.outcome, completion.log.as_str()),
            (Some(Outcome::Success(plain)), "")
        );
        assert_eq!(
            passed.request,
            Some(SentRequest {
                shown: None,
                protection: 7
            })
        );
        assert_eq!(passed.pause_ms, 1_000);
    }
}
