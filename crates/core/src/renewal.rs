//! Renews the tokens of a connection: the order of the steps on the leader of the catalog, without I/O.
//!
//! Many providers accept a refresh token only once and then issue another one. If it arrives twice, they may revoke
//! everything that the connection has. So the catalog records each attempt before its request is sent, one request for
//! each attempt. A request is repeated only if nobody can have its answer any more: after a timeout, or after the time
//! that its sender had to store the result. The server and the simulator both follow these steps.

use std::time::Duration;

use tidemill_rows::table::ConnectionTokenRow;
use tidemill_types::{
    Timestamp,
    limits::{CLOCK_JUMP_MS_MAX, CONNECTION_TOKEN_ATTEMPT_MS_MAX},
};

use crate::command::{IssuedTokens, TokenChange, TokenFailure};

/// Tokens are renewed when this share of their life is over, in percent. The rest covers what clocks differ.
const RENEWED_AT_PERCENT: u64 = 80;
/// Tokens that are younger are not renewed because the API refuses them: new ones would not help.
const REFUSED_AGE_MS_MIN: u64 = 60_000;
/// Longest pause that a provider can ask for.
pub(crate) const ASKED_PAUSE_MS_MAX: u64 = 60 * 60_000;

/// Whether a call may use the present tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usable {
    /// They are valid.
    Yes,
    /// They are valid, but it is time to renew them.
    NotForLong,
    /// New ones are necessary.
    No,
}

/// Judges the tokens of a connection. `refused` is the number of the tokens that the API has refused, or 0.
#[must_use]
pub fn usable(row: &ConnectionTokenRow, refused: u64, now: Timestamp) -> Usable {
    let age_ms = now.millis_since(row.issued_at);
    let is_refused = refused == row.generation || row.needs_authorization;
    match row.life_ms {
        _ if is_refused || row.tokens.is_empty() => Usable::No,
        0 => Usable::Yes,
        life if age_ms >= life => Usable::No,
        life if age_ms >= life * RENEWED_AT_PERCENT / 100 => Usable::NotForLong,
        // Their age is unknown. A smaller error needs no renewal, because the rest of their life covers it.
        life if ahead_ms(row.issued_at, now) > life * (100 - RENEWED_AT_PERCENT) / 100 => {
            Usable::NotForLong
        }
        _ => Usable::Yes,
    }
}

/// Returns true if it is time to ask for new tokens. `refused` is the number of the tokens that the API has refused, or 0.
#[must_use]
pub fn must_renew(row: &ConnectionTokenRow, refused: u64, now: Timestamp) -> bool {
    let is_settled =
        now.millis_since(row.issued_at) >= REFUSED_AGE_MS_MIN || ahead_ms(row.issued_at, now) > 0;
    let is_refused = refused == row.generation && is_settled;
    // No pause is longer than the maximum, so a later end comes from a clock that was ahead.
    let is_paused = now < row.retry_at && ahead_ms(row.retry_at, now) <= ASKED_PAUSE_MS_MAX;
    !row.needs_authorization && !is_paused && (is_refused || usable(row, 0, now) != Usable::Yes)
}

/// Returns how far a stored time lies in the future, less the usual difference between the clocks of two nodes.
fn ahead_ms(stored: Timestamp, now: Timestamp) -> u64 {
    stored.millis_since(now).saturating_sub(CLOCK_JUMP_MS_MAX)
}

/// The renewal of one connection's tokens.
#[derive(Debug)]
pub struct Renewal {
    /// The API has refused the tokens with this number. 0 if it has refused none.
    refused: u64,
    /// True if two requests do no harm, because they contain no refresh token.
    is_repeatable: bool,
    /// The last attempt of this renewal. It has no result.
    own: u64,
    /// The attempt of a former leader, and when this leader has found it.
    found: Option<(u64, Duration)>,
    /// True if the next request without an answer is the last one for now.
    is_last: bool,
}

/// The next action of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RenewalStep {
    /// Ask the decider for this change, on this node only. If it takes effect, send the request to the provider at
    /// once. Otherwise, read the row again: the renewal is over unless another attempt is in it.
    Begin(TokenChange),
    /// Wait for the result of another node, at most for this time. Then read the row again.
    Wait(Duration),
}

/// The outcome of a request to a provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProviderAnswer {
    /// The provider has issued tokens.
    Issued(IssuedTokens),
    /// There is no answer, and the provider may have received the request.
    Nothing {
        /// Description for people.
        problem: String,
    },
    /// The request had no effect.
    Failed {
        /// The reason, for people.
        problem: String,
        /// The consequence for the next attempts.
        failure: TokenFailure,
    },
}

impl Renewal {
    /// Starts a renewal. `refused` is the number of the tokens that the API has refused, or 0.
    #[must_use]
    pub fn new(refused: u64, is_repeatable: bool) -> Self {
        Self {
            refused,
            is_repeatable,
            own: 0,
            found: None,
            is_last: false,
        }
    }

    /// Returns the next step. `row` are the present tokens, `attempt` is a new random number, and `steady` the time on
    /// a clock that nobody can change.
    pub fn next(
        &mut self,
        row: Option<&ConnectionTokenRow>,
        attempt: u64,
        steady: Duration,
    ) -> RenewalStep {
        let other = row.and_then(|row| row.renewal.as_ref());
        if let Some(other) = other.filter(|other| other.attempt != self.own) {
            let since = match self.found {
                Some((known, since)) if known == other.attempt => since,
                _ => steady,
            };
            self.found = Some((other.attempt, since));
            let timeout = Duration::from_millis(other.timeout_ms);
            let left = timeout.saturating_sub(steady.saturating_sub(since));
            if !left.is_zero() && !self.is_repeatable {
                return RenewalStep::Wait(left);
            }
            // This request is already the second one with the same refresh token.
            self.is_last = true;
        }
        self.own = attempt;
        RenewalStep::Begin(TokenChange::Begin {
            refused: self.refused,
            attempt,
            instead_of: other.map_or(0, |other| other.attempt),
            timeout_ms: CONNECTION_TOKEN_ATTEMPT_MS_MAX,
        })
    }

    /// Returns the change that stores the answer to the request of the last attempt. `generation` is the number of the
    /// tokens that were to be renewed. Returns `None` if the request must be repeated at once: continue with
    /// [`next`](Self::next).
    pub fn answered(&mut self, generation: u64, answer: ProviderAnswer) -> Option<TokenChange> {
        let attempt = self.own;
        let (problem, failure) = match answer {
            ProviderAnswer::Issued(tokens) => {
                return Some(TokenChange::Renewed {
                    generation,
                    attempt,
                    tokens,
                });
            }
            ProviderAnswer::Nothing { .. } if !self.is_last => {
                self.is_last = true;
                return None;
            }
            ProviderAnswer::Nothing { problem } => {
                (problem, TokenFailure::Later { after_ms: None })
            }
            ProviderAnswer::Failed { problem, failure } => (problem, failure),
        };
        Some(TokenChange::Failed {
            generation,
            attempt,
            problem,
            failure,
        })
    }
}

/// Returns true if nobody needs this change any more, after the leader has decided it. `changed` tells whether it took
/// effect, and `row` are the tokens after that.
///
/// New tokens are offered as long as those before them are there: another attempt may be under way, but if the provider
/// refuses that one, these tokens are the only ones left.
#[must_use]
pub fn is_settled(change: &TokenChange, changed: bool, row: Option<&ConnectionTokenRow>) -> bool {
    match change {
        TokenChange::Renewed { generation, .. } => {
            changed || row.is_none_or(|row| row.generation != *generation)
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use tidemill_rows::table::RenewalRow;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const TIMEOUT: Duration = Duration::from_millis(CONNECTION_TOKEN_ATTEMPT_MS_MAX);

    fn row(attempt: u64) -> ConnectionTokenRow {
        ConnectionTokenRow {
            generation: 7,
            renewal: Some(RenewalRow {
                attempt,
                timeout_ms: CONNECTION_TOKEN_ATTEMPT_MS_MAX,
            }),
            ..ConnectionTokenRow::default()
        }
    }

    /// Returns the attempt that a step replaces, and the number of the new one.
    fn begun(step: RenewalStep) -> (u64, u64) {
        match step {
            RenewalStep::Begin(TokenChange::Begin {
                attempt,
                instead_of,
                ..
            }) => (instead_of, attempt),
            other => panic!("{other:?}"),
        }
    }

    fn nothing() -> ProviderAnswer {
        ProviderAnswer::Nothing {
            problem: "no answer".into(),
        }
    }

    fn failure(change: Option<TokenChange>) -> (u64, TokenFailure) {
        match change {
            Some(TokenChange::Failed {
                attempt, failure, ..
            }) => (attempt, failure),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn tokens_are_renewed_before_they_expire() {
        let row = ConnectionTokenRow {
            generation: 7,
            tokens: "sealed:1:aaaa".into(),
            issued_at: Timestamp::from_millis(1_000),
            life_ms: 100,
            ..ConnectionTokenRow::default()
        };
        let at = |ms| usable(&row, 0, Timestamp::from_millis(ms));
        assert_eq!([0, 1_079].map(at), [Usable::Yes; 2]);
        assert_eq!([1_080, 1_099].map(at), [Usable::NotForLong; 2]);
        assert_eq!(at(1_100), Usable::No);
        assert_eq!(usable(&row, 7, row.issued_at), Usable::No);
        assert_eq!(usable(&row, 6, row.issued_at), Usable::Yes);
        let endless = ConnectionTokenRow { life_ms: 0, ..row };
        assert_eq!(usable(&endless, 0, Timestamp::MAX), Usable::Yes);
    }

    #[test]
    fn tokens_from_a_clock_that_was_ahead_are_renewed() {
        let now = Timestamp::from_millis(1_000);
        let issued = |ahead_ms, life_ms| ConnectionTokenRow {
            generation: 7,
            tokens: "sealed:1:aaaa".into(),
            issued_at: now.plus_millis(ahead_ms),
            life_ms,
            ..ConnectionTokenRow::default()
        };
        let short = issued(3 * HOUR_MS, 90_000);
        assert_eq!(usable(&short, 0, now), Usable::NotForLong);
        assert!(must_renew(&short, 0, now));
        for life_ms in [0, 24 * HOUR_MS] {
            let long = issued(3 * HOUR_MS, life_ms);
            assert!(!must_renew(&long, 0, now));
            assert!(must_renew(&long, 7, now), "the API refuses them");
        }
        let of_other_node = issued(CLOCK_JUMP_MS_MAX, 1_000);
        assert!(!must_renew(&of_other_node, 7, now));
    }

    #[test]
    fn pause_from_a_clock_that_was_ahead_is_ignored() {
        let now = Timestamp::from_millis(1_000);
        let paused = |ms| ConnectionTokenRow {
            generation: 7,
            retry_at: now.plus_millis(ms),
            ..ConnectionTokenRow::default()
        };
        assert!(!must_renew(&paused(ASKED_PAUSE_MS_MAX), 0, now));
        assert!(must_renew(&paused(3 * HOUR_MS), 0, now));
    }

    #[test]
    fn request_without_an_answer_is_repeated_once() {
        let mut renewal = Renewal::new(0, false);
        assert_eq!(begun(renewal.next(None, 1, TIMEOUT)), (0, 1));
        assert_eq!(renewal.answered(7, nothing()), None);
        assert_eq!(begun(renewal.next(Some(&row(1)), 2, TIMEOUT)), (1, 2));
        let later = TokenFailure::Later { after_ms: None };
        assert_eq!(failure(renewal.answered(7, nothing())), (2, later));
    }

    #[test]
    fn new_leader_gives_the_former_one_time_to_store_its_result() {
        let mut renewal = Renewal::new(0, false);
        let found = Duration::from_secs(100);
        let next = renewal.next(Some(&row(1)), 2, found);
        assert_eq!(next, RenewalStep::Wait(TIMEOUT));
        let almost = found + TIMEOUT - Duration::from_millis(1);
        let next = renewal.next(Some(&row(1)), 3, almost);
        assert_eq!(next, RenewalStep::Wait(Duration::from_millis(1)));
        // The former leader has sent the request already, so there is only one more.
        assert_eq!(
            begun(renewal.next(Some(&row(1)), 4, found + TIMEOUT)),
            (1, 4)
        );
        let later = TokenFailure::Later { after_ms: None };
        assert_eq!(failure(renewal.answered(7, nothing())), (4, later));
    }

    #[test]
    fn request_without_a_refresh_token_replaces_another_one_at_once() {
        let mut renewal = Renewal::new(0, true);
        assert_eq!(begun(renewal.next(Some(&row(1)), 2, TIMEOUT)), (1, 2));
    }

    #[test]
    fn new_tokens_are_offered_until_others_have_replaced_the_old_ones() {
        let change = TokenChange::Renewed {
            generation: 7,
            attempt: 1,
            tokens: IssuedTokens::default(),
        };
        assert!(is_settled(&change, true, Some(&row(2))));
        assert!(!is_settled(&change, false, Some(&row(2))));
        let newer = ConnectionTokenRow {
            generation: 8,
            ..row(2)
        };
        assert!(is_settled(&change, false, Some(&newer)));
        assert!(is_settled(&change, false, None));
    }
}
