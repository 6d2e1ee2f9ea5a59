//! Results for which the disk of their leader has no space.

use bytes::Bytes;
use serde_json::Value;
use tidemill_flow::{Builtin, connector::RESULT_INVALID};
use tidemill_proto::{
    convert,
    peer::v1::{ServedOutcome, SessionCompletion},
    v1::{Rebound, completion::Outcome},
};
use tidemill_types::{FlowId, sharing::Tier};

use super::Attempts;
use crate::{ServedStep, errors::fatal, plans::Purpose};

/// Time until a harmless step is pending again. Its leader begins it only when there is space.
const REBOUND_MS: u64 = 1_000;

/// The facts about a step that are needed if its result cannot be stored.
pub struct Unstored {
    tier: Tier,
    flow: FlowId,
    connection: String,
    is_http: bool,
}

impl Unstored {
    /// Takes the facts from a step.
    #[must_use]
    pub fn of(step: &ServedStep) -> Self {
        Self {
            tier: step.tier(),
            flow: step.flow(),
            connection: step.connection.clone(),
            is_http: step.task.component == Builtin::Http.component(),
        }
    }

    /// Counts a waiting result as memory of its flow, until the returned value is dropped. Returns `None` if that exceeds a share.
    #[must_use]
    pub fn reserve(&self, attempts: &Attempts, bytes: usize) -> Option<impl Send + use<>> {
        let memory = &attempts.memory;
        memory.reserve(self.tier, self.flow, &self.connection, bytes)
    }

    /// Runs a check that compiles the fields of the step. That may take long, so it needs a turn on the threads for answers.
    pub async fn check(
        &self,
        attempts: &Attempts,
        check: impl FnOnce() -> bool + Send + 'static,
    ) -> bool {
        let turn = (self.tier, Purpose::Answer);
        attempts.plans.on_thread(turn, check).await
    }

    /// Drops the result of a successful attempt. A harmless step runs again later. Any other one fails with a code of
    /// [`tidemill_flow::HTTP_SUCCEEDED`], so that neither a retry nor a redrive repeats its work.
    pub fn give_up(&self, sent: &mut SessionCompletion, is_harmless: bool) {
        let shown = sent.request.as_ref().and_then(|one| one.shown.as_ref());
        let facts = shown.and_then(|shown| serde_json::from_slice::<Value>(&shown.metadata).ok());
        let done = facts
            .and_then(|facts| facts["status"].as_u64())
            .map_or_else(
                || "the step has done its work".to_owned(),
                |status| format!("the request has succeeded with status {status}"),
            );
        let reason = format!("{done}, but its result was dropped, because the disk is nearly full");
        sent.place = Bytes::new();
        let outcome = if is_harmless {
            sent.served = ServedOutcome::Throttled.into();
            sent.reason = reason;
            Outcome::Rebound(Rebound {
                after_ms: REBOUND_MS,
                ..Rebound::default()
            })
        } else {
            sent.served = ServedOutcome::Unspecified.into();
            let code = match self.is_http {
                true => "HTTP_ANSWER_TOO_LARGE",
                false => RESULT_INVALID,
            };
            let message =
                format!("{reason}. Make space. To go on without the result, skip the step");
            Outcome::Error(convert::step_error(fatal(code, message)))
        };
        if let Some(completion) = &mut sent.completion {
            completion.outcome = Some(outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemill_flow::HTTP_SUCCEEDED;
    use tidemill_proto::{
        peer::v1::SentRequest,
        v1::{Completion, Message},
    };

    use super::*;

    fn given_up(is_http: bool, is_harmless: bool) -> Option<Outcome> {
        let shown = Some(Message {
            metadata: Bytes::from_static(br#"{"status": 201}"#),
            ..Message::default()
        });
        let mut sent = SessionCompletion {
            completion: Some(Completion::default()),
            request: Some(SentRequest {
                shown,
                protection: 0,
            }),
            ..SessionCompletion::default()
        };
        let unstored = Unstored {
            tier: Tier::default(),
            flow: FlowId::default(),
            connection: String::new(),
            is_http,
        };
        unstored.give_up(&mut sent, is_harmless);
        sent.completion?.outcome
    }

    #[test]
    fn only_a_harmless_step_runs_again_after_its_result_was_dropped() {
        for is_http in [true, false] {
            assert!(matches!(given_up(is_http, true), Some(Outcome::Rebound(_))));
            let Some(Outcome::Error(error)) = given_up(is_http, false) else {
                panic!("the step must fail");
            };
            assert!(error.fatal && HTTP_SUCCEEDED.contains(&error.code.as_str()));
            assert!(error.message.contains("status 201"), "{}", error.message);
        }
    }
}
