//! Judges what follows from an attempt: the answer counts, the request is repeated, it has failed, or nobody knows.

#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::{
    Answer, Client, Credentials, Failure, Problem, Request, Rules, Stage, redirect, retry_after,
};

/// Pause before a request is sent for which this machine had no room.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// An event that ends a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// There is an answer with this status.
    Answered {
        /// The HTTP status.
        status: u16,
        /// The answer says when to send the request again.
        has_retry_after: bool,
    },
    /// There is no complete answer.
    Failed(Stage),
    /// The sender died or lost its lease, so nobody knows how far it came.
    Abandoned,
}

/// The consequence of an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The answer is the result.
    Success,
    /// The server did not accept the credentials, and did nothing. New ones may help.
    Expired,
    /// Send the request again later. It had no effect, or it may be repeated.
    Retry,
    /// Sending the request again does not help.
    Fail,
    /// The request may have taken effect, and must not be repeated.
    Unknown,
}

/// Decides what follows from an event. All rules about repeated requests are here.
///
/// `is_repeatable` is [`Request::is_repeatable`]. `has_key` is true if the request has an idempotency key.
#[must_use]
pub fn judge(event: Event, is_repeatable: bool, has_key: bool, rules: &Rules) -> Verdict {
    let retry_or_unknown = if is_repeatable {
        Verdict::Retry
    } else {
        Verdict::Unknown
    };
    let (status, has_retry_after) = match event {
        Event::Abandoned => return retry_or_unknown,
        Event::Failed(stage) => {
            return match stage {
                Stage::Request | Stage::Address | Stage::Certificate => Verdict::Fail,
                Stage::Busy | Stage::Name | Stage::Connect => Verdict::Retry,
                Stage::Sent | Stage::Body { .. } => retry_or_unknown,
                // The request has succeeded, and its next answer would be the same.
                Stage::TooLarge { .. } | Stage::Unreadable { .. } => Verdict::Fail,
            };
        }
        Event::Answered {
            status,
            has_retry_after,
        } => (status, has_retry_after),
    };
    if rules.fail_on.contains(&status) {
        return Verdict::Fail;
    }
    if rules.retry_on.contains(&status) {
        return Verdict::Retry;
    }
    if status >= 400 && rules.expired_on.contains(&status) {
        return Verdict::Expired;
    }
    match status {
        200..=299 => Verdict::Success,
        401 | 407 => Verdict::Expired,
        // The first attempt with this key may still run.
        409 if has_key => Verdict::Retry,
        425 | 429 => Verdict::Retry,
        403 | 503 if has_retry_after => Verdict::Retry,
        501 | 505 => Verdict::Fail,
        // Gateways send 408 and 5xx also if they have forwarded the request and got no answer in time. That includes
        // 503 without `Retry-After`, for example from Envoy.
        408 | 500..=599 => retry_or_unknown,
        // An interim answer without a final one.
        100..=199 => retry_or_unknown,
        _ => Verdict::Fail,
    }
}

/// The result of one attempt.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The request has succeeded. The status is 2xx.
    Answered(Answer),
    /// The server did not accept the credentials. If they can be renewed, renew them once and send the request again at
    /// once. Otherwise the step fails with this problem.
    Expired(Problem),
    /// The request may be sent again.
    Retry {
        /// Why it is necessary.
        problem: Problem,
        /// How long the server wants to have no further request (`Retry-After`), or how long this machine is probably too
        /// busy. Not limited.
        after: Option<Duration>,
        /// The request may have taken effect. So it must be sent with the same idempotency key, to the same server.
        needs_key: bool,
        /// The answer is that of another origin, after a redirect. It says nothing about other requests to the API.
        is_foreign: bool,
    },
    /// Sending the request again does not help.
    Failed(Problem),
    /// The request may have taken effect. Somebody must find out before it is sent again.
    Unknown(Problem),
}

impl Client {
    /// Sends a request once and judges the result. If the server redirects a `POST` to its answer, this gets the answer.
    pub async fn send(&self, request: &Request, credentials: &Credentials) -> Outcome {
        let answer = self.perform(request, credentials, true).await;
        Outcome::of(
            request,
            answer.and_then(|answer| redirect::unless_stray_page(request, credentials, answer)),
        )
    }
}

impl Outcome {
    /// Judges the result of [`Client::exchange`].
    #[must_use]
    pub fn of(request: &Request, result: Result<Answer, Failure>) -> Self {
        let after = match &result {
            Ok(answer) if answer.status == 403 => retry_after::of_forbidden(&answer.headers),
            Ok(answer) => retry_after::of(&answer.headers),
            Err(failure) => (failure.stage == Stage::Busy).then_some(BUSY_PAUSE),
        };
        let event = match &result {
            Ok(answer) => Event::Answered {
                status: answer.status,
                has_retry_after: after.is_some(),
            },
            Err(failure) => Event::Failed(failure.stage),
        };
        let verdict = request.judge(event);
        let needs_key = request.needs_key(event);
        let is_foreign = result
            .as_ref()
            .is_ok_and(|answer| answer.url.origin() != request.url.origin());
        let problem = match result {
            Ok(answer) if verdict == Verdict::Success => return Self::Answered(answer),
            Ok(answer) => Problem::answered(request, &answer, verdict),
            Err(failure) => Problem::failed(request, &failure, verdict),
        };
        match verdict {
            Verdict::Expired => Self::Expired(problem),
            Verdict::Retry => Self::Retry {
                problem,
                after,
                needs_key,
                is_foreign,
            },
            Verdict::Unknown => Self::Unknown(problem),
            Verdict::Success | Verdict::Fail => Self::Failed(problem),
        }
    }
}

impl Request {
    /// Decides what follows from an event, with the rules of this request.
    #[must_use]
    pub fn judge(&self, event: Event) -> Verdict {
        let has_key = self.idempotency.is_some();
        judge(event, self.is_repeatable(), has_key, &self.rules)
    }

    /// Returns true if only the idempotency key makes it harmless to send the request again after this event.
    #[must_use]
    pub fn needs_key(&self, event: Event) -> bool {
        let without_key = |rules: &Rules| judge(event, self.is_harmless(), false, rules);
        // With a key, `retryOn: [504]` does not say that the request had no effect.
        let is_in_doubt =
            || self.idempotency.is_some() && without_key(&Rules::default()) == Verdict::Unknown;
        self.judge(event) == Verdict::Retry
            && (without_key(&self.rules) != Verdict::Retry || is_in_doubt())
    }
}
