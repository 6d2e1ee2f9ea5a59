//! Limits the calls with one answer that a node works on.
//!
//! Such a call may wait for a turn, for a leader or for an execution, and keeps its request meanwhile. Each connection may have
//! a thousand of them.

use axum::http::HeaderMap;
use tidemill_api::ITEM_BYTES;
use tidemill_leader::turns::{Party, party, places};
use tidemill_shares::{Share, Shares};
use tidemill_types::Scope;
use tonic::Status;

use super::{incoming::LARGE_BYTES, overloaded};
use crate::headers::bytes_of;

/// Maximum number of calls. It leaves room beside the 20,000 that may wait for executions, and the 20,000 polls of workers.
const CALLS_MAX: usize = 65_536;
/// Number of bytes of a request that count as one more call.
const UNIT_BYTES: usize = 8 * 1024;

/// The places of a node for calls with one answer. Tenants share them, and then their accounts.
#[derive(Clone)]
pub(super) struct Ongoing(Shares<Party>);

impl Default for Ongoing {
    fn default() -> Self {
        Self(places(CALLS_MAX))
    }
}

impl Ongoing {
    /// Takes the places for a call and its headers.
    pub fn admit(&self, scope: &Scope, headers: &HeaderMap) -> Result<Share<Party>, Status> {
        let bytes = bytes_of(headers) + headers.len() * ITEM_BYTES;
        self.take(scope, 1 + bytes / UNIT_BYTES)
    }

    /// Takes the places for the message of a call. A large message counts with its full size in `incoming.rs`.
    pub fn hold(&self, scope: &Scope, bytes: usize) -> Result<Option<Share<Party>>, Status> {
        match bytes.min(LARGE_BYTES) / UNIT_BYTES {
            0 => Ok(None),
            count => self.take(scope, count).map(Some),
        }
    }

    fn take(&self, scope: &Scope, count: usize) -> Result<Share<Party>, Status> {
        let share = self.0.try_take_many(party(scope), count);
        share.ok_or_else(overloaded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_with_many_calls_leaves_places_for_others() {
        for (header_bytes, message_bytes, each) in [
            (100, 100, 1),
            (UNIT_BYTES, 100, 2),
            (100, 3 * UNIT_BYTES, 4),
        ] {
            let ongoing = Ongoing::default();
            let mut headers = HeaderMap::new();
            headers.insert("a", "x".repeat(header_bytes).parse().expect("ASCII"));
            let call = |name: &str| {
                let scope = Scope {
                    actor: name.into(),
                    ..Scope::open()
                };
                let place = ongoing.admit(&scope, &headers).ok()?;
                Some((place, ongoing.hold(&scope, message_bytes).ok()?))
            };
            let held: Vec<_> = std::iter::from_fn(|| call("service:eve")).collect();
            let share = CALLS_MAX / 16 * 9 / each;
            assert!(held.len().abs_diff(share) <= 2, "{} calls", held.len());
            assert!(call("service:other").is_some());
            drop(held);
            assert!(call("service:eve").is_some());
        }
    }
}
