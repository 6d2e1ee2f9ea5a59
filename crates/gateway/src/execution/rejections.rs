//! Cache of the latest rejections, by flow. If a leader has rejected a start because of overload,
//! the gateway rejects further starts of the same flow without asking the leader.
//!
//! Asking the leader takes several microseconds, a lookup in this cache a tenth of a microsecond.
//! That matters when clients send several times more starts than the leader can accept. An entry expires after 10 ms.
//! An overloaded leader has queued work for much longer, so the cache never leaves it idle.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemill_core::Rejection;
use tidemill_proto::v1::StartError;
use tidemill_types::{Scope, TenantId};
use tokio::time::Instant;

/// Lifetime of a cached rejection.
pub(super) const REJECTION_KEPT: Duration = Duration::from_millis(10);
/// Maximum number of flows in the cache. Starts of other flows are sent to the leader.
const REJECTIONS_KEPT_MAX: usize = 1_024;

/// The cache of one gateway.
#[derive(Default)]
pub struct RejectionCache(Mutex<HashMap<String, Arc<CachedRejection>>>);

/// The error with which the leader rejected a start.
#[derive(Debug)]
pub(super) struct CachedRejection {
    tenant: TenantId,
    /// Only this caller gets the rejection. Others may not see the flow.
    actor: Arc<str>,
    received_at: Instant,
    pub(super) error: StartError,
}

impl RejectionCache {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<CachedRejection>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a rejection, unless the cache is full of unexpired ones. Replaces that of another caller, which costs little
    /// because entries expire so soon.
    pub(super) fn note(&self, scope: &Scope, flow: String, error: StartError, now: Instant) {
        let mut flows = self.lock();
        if flows.len() >= REJECTIONS_KEPT_MAX && !flows.contains_key(&flow) {
            flows.retain(|_, rejection| rejection.is_valid(now));
            if flows.len() >= REJECTIONS_KEPT_MAX {
                return;
            }
        }
        flows.insert(
            flow,
            Arc::new(CachedRejection {
                tenant: scope.tenant,
                actor: Arc::clone(&scope.actor),
                received_at: now,
                error,
            }),
        );
    }

    /// Returns the cached rejection of a flow, unless it has expired.
    pub(super) fn of(
        &self,
        scope: &Scope,
        flow: &str,
        now: Instant,
    ) -> Option<Arc<CachedRejection>> {
        let flows = self.lock();
        // The key is the flow as written in the request, so its id and its name have separate entries.
        let rejection = flows.get(flow)?;
        let is_own = rejection.tenant == scope.tenant && rejection.actor == scope.actor;
        (is_own && rejection.is_valid(now)).then(|| Arc::clone(rejection))
    }
}

impl CachedRejection {
    fn is_valid(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.received_at) < REJECTION_KEPT
    }
}

/// Returns false for the rejection of a single key of the flow's `concurrency`. Starts with other keys must not get it.
pub(super) fn concerns_whole_flow(error: &StartError) -> bool {
    // The details contain the code as text. To search it costs less than to decode them.
    let code = Rejection::KeyFull { most: 0 }.code().as_bytes();
    !error.details.windows(code.len()).any(|part| part == code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_of_one_key_is_not_for_the_whole_flow() {
        let is_cached = |rejection| {
            let status = tonic::Status::from(tidemill_leader::actor::AskError::Rejected(rejection));
            concerns_whole_flow(&StartError {
                details: status.details().to_vec().into(),
                ..StartError::default()
            })
        };
        assert!(!is_cached(Rejection::KeyFull { most: 1 }));
        assert!(is_cached(Rejection::BacklogFull {
            scope: "the flow",
            waiting: 1,
            limit: "limits.flow_backlog",
            most: 1,
        }));
    }

    #[test]
    fn cached_rejection_applies_to_its_flow_until_it_expires() {
        let (rejections, now) = (RejectionCache::default(), Instant::now());
        let scope = &Scope::open();
        assert!(rejections.of(scope, "flood", now).is_none());
        let error = StartError {
            message: "overloaded".to_owned(),
            ..StartError::default()
        };
        rejections.note(scope, "flood".into(), error.clone(), now);
        let rejection = rejections.of(scope, "flood", now).expect("not expired");
        assert_eq!(rejection.error, error);
        assert!(rejections.of(scope, "other", now).is_none());
        let tenant = TenantId(1);
        let actor = "user:bob".into();
        for other in [
            Scope {
                tenant,
                ..scope.clone()
            },
            Scope {
                actor,
                ..scope.clone()
            },
        ] {
            assert!(rejections.of(&other, "flood", now).is_none());
        }
        assert!(
            rejections
                .of(scope, "flood", now + REJECTION_KEPT)
                .is_none()
        );
    }

    #[test]
    fn rejection_cache_is_bounded() {
        let (rejections, now) = (RejectionCache::default(), Instant::now());
        let scope = &Scope::open();
        for flow in 0..2 * REJECTIONS_KEPT_MAX {
            rejections.note(scope, flow.to_string(), StartError::default(), now);
        }
        assert_eq!(rejections.lock().len(), REJECTIONS_KEPT_MAX);
        let later = now + REJECTION_KEPT;
        rejections.note(scope, "late".into(), StartError::default(), later);
        assert_eq!(rejections.lock().len(), 1, "expired entries are removed");
        assert!(rejections.of(scope, "late", later).is_some());
    }
}
