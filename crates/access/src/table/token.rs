//! A token in the table of access control, and the hash by which it is found.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering::Relaxed},
};

use axum::http::{HeaderMap, header::AUTHORIZATION};
use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use tidemill_core::command::TokenUse;
use tidemill_proto::{convert, v1};
use tidemill_types::{Scope, Timestamp, token::is_well_formed};

use super::Table;
use crate::Refusal;

/// Uses of a token within this time count as one.
const USE_PRECISION_MS: u64 = 60_000;

/// SHA-256 of a token's text. It has no debug output, so that it cannot get into a log.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TokenHash(pub(crate) [u8; 32]);

impl TokenHash {
    /// Returns the hash of a token's text.
    pub fn of(text: &str) -> Self {
        Self(Sha256::digest(text).into())
    }

    /// Returns the hash of the token in a request. Rejects mistyped tokens.
    pub fn of_request(headers: &HeaderMap) -> Result<Self, Refusal> {
        let header = headers.get(AUTHORIZATION).ok_or(Refusal::NoToken)?;
        let (scheme, text) = header
            .to_str()
            .ok()
            .and_then(|header| header.split_once(' '))
            .ok_or(Refusal::NoToken)?;
        if !scheme.eq_ignore_ascii_case("bearer") {
            return Err(Refusal::NoToken);
        }
        let text = text.trim();
        if is_well_formed(text) {
            Ok(Self::of(text))
        } else {
            Err(Refusal::Mistyped)
        }
    }

    /// Returns the hash in the form in which the catalog stores it.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }

    /// Returns the [mark](tidemill_types::token::mark) of the token.
    pub fn mark(self) -> u64 {
        tidemill_types::token::mark(&self.0)
    }

    /// Returns the hash for the keys of rows.
    pub fn to_row(self) -> tidemill_rows::Hash {
        tidemill_rows::Hash(self.0)
    }
}

/// A token of an existing account.
#[derive(Clone)]
pub struct KnownToken {
    /// The tenant, the account and the permissions of a request with this token.
    pub scope: Scope,
    /// Name of the token.
    pub name: Arc<str>,
    /// Whether the token comes from a login.
    pub is_temporary: bool,
    /// Whether the user can only choose a password with it.
    pub is_invitation: bool,
    /// Whether the account is disabled.
    pub is_disabled: bool,
    created_at: Timestamp,
    expires_at: Option<Timestamp>,
    /// How long the token works without being used. 0 means for ever.
    idle_ms: u64,
    /// The last use that the catalog knows, or 0.
    reported_at: Timestamp,
    /// The last use that this node knows, in microseconds. The tables share it.
    used_at: Arc<AtomicI64>,
}

impl KnownToken {
    pub(super) fn new(
        scope: Scope,
        is_disabled: bool,
        name: String,
        created_at: Option<prost_types::Timestamp>,
        token: &v1::Token,
    ) -> Self {
        let time = |at: Option<prost_types::Timestamp>| at.as_ref().map(convert::timestamp_from);
        let reported_at = time(token.last_used_at).unwrap_or_default();
        Self {
            scope,
            name: name.into(),
            is_temporary: token.temporary,
            is_invitation: token.invitation,
            is_disabled,
            created_at: time(created_at).unwrap_or_default(),
            expires_at: time(token.expires_at),
            idle_ms: token.idle_ms,
            reported_at,
            used_at: Arc::new(AtomicI64::new(reported_at.0)),
        }
    }

    /// Returns when the token stops to work if nobody uses it any more. `None` means never.
    pub fn end(&self) -> Option<Timestamp> {
        let used_at = self.used_at().max(self.created_at);
        let idle_until = (self.idle_ms > 0).then(|| used_at.plus_millis(self.idle_ms));
        idle_until.into_iter().chain(self.expires_at).min()
    }

    fn used_at(&self) -> Timestamp {
        Timestamp(self.used_at.load(Relaxed))
    }

    /// Remembers that the token is in use. Writes at most once a minute, so that threads do not compete for the value.
    pub fn note_use(&self, now: Timestamp) {
        if now.millis_since(self.used_at()) > USE_PRECISION_MS {
            self.used_at.fetch_max(now.0, Relaxed);
        }
    }

    /// Shares the last use on this node with the same token in an older table.
    pub(super) fn share_uses(&mut self, before: &Self) {
        before.used_at.fetch_max(self.reported_at.0, Relaxed);
        self.used_at = Arc::clone(&before.used_at);
    }

    /// Returns the last use, if the catalog does not know it yet. Also returns the last one that the catalog knows.
    pub(super) fn report(&self) -> Option<(Timestamp, TokenUse)> {
        let at = self.used_at();
        let report = || TokenUse {
            tenant: self.scope.tenant,
            name: self.name.to_string(),
            at,
        };
        let is_new = at.millis_since(self.reported_at) > USE_PRECISION_MS;
        is_new.then(|| (self.reported_at, report()))
    }
}

impl Table {
    /// Returns the names of the tokens that expire within this time, without those of logins.
    pub fn expiring(&self, now: Timestamp, within_ms: u64) -> Vec<Arc<str>> {
        let end = now.plus_millis(within_ms);
        let expires_soon = |token: &&KnownToken| {
            let is_soon = token.expires_at.is_some_and(|at| now < at && at <= end);
            is_soon && !(token.is_temporary || token.is_invitation || token.is_disabled)
        };
        let tokens = self.tokens.values().filter(expires_soon);
        tokens.map(|token| Arc::clone(&token.name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(token: v1::Token) -> KnownToken {
        let created_at = Some(convert::timestamp(Timestamp::from_millis(1_000_000)));
        KnownToken::new(Scope::open(), false, "t".into(), created_at, &token)
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_millis(seconds * 1_000)
    }

    #[test]
    fn token_ends_when_nobody_uses_it_and_at_its_end_at_the_latest() {
        let login = token(v1::Token {
            idle_ms: 600_000,
            expires_at: Some(convert::timestamp(at(3_000))),
            ..v1::Token::default()
        });
        assert_eq!(login.end(), Some(at(1_600)));
        login.note_use(at(1_500));
        assert_eq!(login.end(), Some(at(2_100)));
        // Another use within a minute does not count.
        login.note_use(at(1_550));
        assert_eq!(login.end(), Some(at(2_100)));
        login.note_use(at(2_900));
        assert_eq!(login.end(), Some(at(3_000)));
        let endless = token(v1::Token::default());
        endless.note_use(at(2_000));
        assert_eq!(endless.end(), None);
    }

    #[test]
    fn last_use_is_reported_once() {
        let before = token(v1::Token::default());
        assert_eq!(before.report(), None);
        before.note_use(at(1_010));
        let report = before.report().map(|(_, report)| report.at);
        assert_eq!(report, Some(at(1_010)));
        // The catalog now knows this use, or a later one on another node.
        let mut after = token(v1::Token {
            last_used_at: Some(convert::timestamp(at(1_020))),
            ..v1::Token::default()
        });
        after.share_uses(&before);
        assert_eq!(after.report(), None);
        before.note_use(at(2_000));
        let report = after.report().map(|(_, report)| report.at);
        assert_eq!(report, Some(at(2_000)));
    }

    #[test]
    fn tokens_of_programs_are_named_before_they_expire() {
        let mut table = Table::default();
        let ends = [
            (Some(900), false),
            (Some(1_100), true),
            (Some(3_000), false),
        ];
        for (number, (end, temporary)) in (0..).zip(ends) {
            let token = token(v1::Token {
                expires_at: end.map(|end| convert::timestamp(at(end))),
                temporary,
                ..v1::Token::default()
            });
            table.tokens.insert(TokenHash([number; 32]), token);
        }
        assert!(table.expiring(at(1_000), 1_000_000).is_empty());
        assert_eq!(table.expiring(at(1_000), 2_000_000).len(), 1);
    }

    #[test]
    fn mistyped_token_is_rejected_without_a_look_up() {
        let hash = |header: Option<&str>| {
            let mut headers = HeaderMap::new();
            if let Some(header) = header {
                headers.insert(AUTHORIZATION, header.parse().expect("ASCII"));
            }
            TokenHash::of_request(&headers).map(|_| ())
        };
        let text = "tdms_003aUlTJC7tjlCTQj2uNU3MFagCXG9LRKRcwGkBIDlf2OJmoe";
        assert_eq!(hash(Some(&format!("Bearer {text}"))), Ok(()));
        assert_eq!(hash(Some(&format!("bearer  {text}"))), Ok(()));
        assert_eq!(
            hash(Some(&format!("Bearer {text}x"))),
            Err(Refusal::Mistyped)
        );
        assert_eq!(hash(Some("Bearer ")), Err(Refusal::Mistyped));
        assert_eq!(hash(Some(&format!("Basic {text}"))), Err(Refusal::NoToken));
        assert_eq!(hash(Some(text)), Err(Refusal::NoToken));
        assert_eq!(hash(None), Err(Refusal::NoToken));
    }
}
