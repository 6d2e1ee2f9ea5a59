//! The rate limits of connections, and the pauses that their APIs have asked for.
//!
//! Both are in the memory of this node. A rate limit applies to the whole cluster, so each node sends its share of
//! the requests. Nodes do not count together: that would need a commit for each request.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemill_shares::{Bucket, Rate};
use tidemill_types::{TenantId, limits::HTTP_RATES_MAX};
use tokio::time::Instant;

/// Longest time for which a step waits on this node. After it, the step goes back to the partition's leader, which
/// then starts fewer steps of the connection.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum of [`Turns::accepted`].
const ACCEPTED_MAX: u32 = 10;

/// A connection: the tenant and the name.
type Connection = (TenantId, String);

/// When a connection may send requests.
#[derive(Clone, Copy, Debug)]
struct Turns {
    /// Contains the turns that are reserved.
    reserved: Bucket,
    paused_until: Instant,
    /// How many more requests the API has accepted than refused since the last pause.
    accepted: u32,
}

impl Turns {
    const fn new(now: Instant) -> Self {
        Self {
            reserved: Bucket::full(now),
            paused_until: now,
            accepted: 0,
        }
    }
}

/// The connections that have a rate limit or a pause.
#[derive(Default)]
pub(super) struct Rates {
    of: Mutex<HashMap<Connection, Turns>>,
}

impl Rates {
    fn lock(&self) -> MutexGuard<'_, HashMap<Connection, Turns>> {
        self.of.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves the next turn of a connection, and returns the time until then. `interval` is the time between two
    /// requests; 0 means that there is no limit.
    ///
    /// # Errors
    /// The time until the next turn, if that is too long to wait for. Nothing is reserved then.
    pub fn reserve(
        &self,
        tenant: TenantId,
        name: &str,
        interval: Duration,
        now: Instant,
    ) -> Result<Duration, Duration> {
        let mut all = self.lock();
        let connection = (tenant, name.to_owned());
        let turns = all.get(&connection).copied();
        let turns = turns.unwrap_or(Turns::new(now));
        let rate = Rate {
            burst: 1,
            every: interval,
        };
        let pause = turns.paused_until.saturating_duration_since(now);
        let wait = turns.reserved.wait(rate, now).max(pause);
        if wait > WAIT_MAX {
            return Err(wait);
        }
        if interval > Duration::ZERO {
            make_room(&mut all, now);
            let reserved = turns.reserved.count(rate, now + wait);
            all.insert(connection, Turns { reserved, ..turns });
        }
        Ok(wait)
    }

    /// Sends no requests with this connection until a pause is over.
    pub fn pause(&self, tenant: TenantId, name: &str, pause: Duration, now: Instant) {
        let mut all = self.lock();
        make_room(&mut all, now);
        let turns = all.entry((tenant, name.to_owned()));
        let turns = turns.or_insert(Turns::new(now));
        turns.paused_until = turns.paused_until.max(now + pause);
        turns.accepted = 0;
    }

    /// Counts a request that the API has accepted.
    pub fn accepted(&self, tenant: TenantId, name: &str) {
        if let Some(turns) = self.lock().get_mut(&(tenant, name.to_owned())) {
            turns.accepted = ACCEPTED_MAX.min(turns.accepted + 1);
        }
    }

    /// Counts a request that the API has refused without asking for a pause of a certain length. Returns true if the
    /// connection need not pause: the API accepts other requests, so perhaps only one path is busy.
    pub fn refused(&self, tenant: TenantId, name: &str) -> bool {
        let mut all = self.lock();
        let Some(turns) = all.get_mut(&(tenant, name.to_owned())) else {
            return false;
        };
        let left = turns.accepted.checked_sub(1);
        turns.accepted = left.unwrap_or_default();
        left.is_some()
    }

    /// Returns the time until the end of the connection's pause. 0 means that there is none.
    pub fn pause_left(&self, tenant: TenantId, name: &str, now: Instant) -> Duration {
        let all = self.lock();
        let turns = all.get(&(tenant, name.to_owned()));
        turns.map_or(Duration::ZERO, |turns| {
            turns.paused_until.saturating_duration_since(now)
        })
    }
}

/// Removes the connections that can send at once, if there are too many. If there still are, all of them start again.
fn make_room(all: &mut HashMap<Connection, Turns>, now: Instant) {
    if all.len() >= HTTP_RATES_MAX {
        all.retain(|_, turns| !turns.reserved.is_full(now) || turns.paused_until > now);
        if all.len() >= HTTP_RATES_MAX {
            all.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENANT: TenantId = TenantId::DEFAULT;
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn requests_of_a_connection_are_spread_over_time() {
        let (rates, now) = (Rates::default(), Instant::now());
        let reserve = |name, now| rates.reserve(TENANT, name, SECOND, now);
        assert_eq!(reserve("shop", now), Ok(Duration::ZERO));
        assert_eq!(reserve("shop", now), Ok(SECOND));
        assert_eq!(reserve("shop", now), Ok(2 * SECOND));
        assert_eq!(reserve("shop", now), Err(3 * SECOND));
        assert_eq!(reserve("other", now), Ok(Duration::ZERO));
        assert_eq!(reserve("shop", now + SECOND), Ok(2 * SECOND));
        let other_tenant = rates.reserve(TenantId(1), "shop", SECOND, now);
        assert_eq!(other_tenant, Ok(Duration::ZERO));
    }

    #[test]
    fn raised_or_removed_limit_applies_at_once() {
        for interval in [SECOND, Duration::ZERO] {
            let (rates, now) = (Rates::default(), Instant::now());
            let reserve = |interval| rates.reserve(TENANT, "shop", interval, now);
            assert_eq!(reserve(3_600 * SECOND), Ok(Duration::ZERO));
            assert_eq!(reserve(interval), Ok(interval));
        }
    }

    #[test]
    fn paused_connection_sends_nothing() {
        let (rates, now) = (Rates::default(), Instant::now());
        rates.pause(TENANT, "shop", 60 * SECOND, now);
        rates.pause(TENANT, "shop", SECOND, now);
        let reserve = |now| rates.reserve(TENANT, "shop", Duration::ZERO, now);
        assert_eq!(reserve(now), Err(60 * SECOND));
        assert_eq!(rates.pause_left(TENANT, "shop", now), 60 * SECOND);
        let later = now + 60 * SECOND;
        assert_eq!(reserve(later), Ok(Duration::ZERO));
        assert_eq!(reserve(later), Ok(Duration::ZERO));
        assert_eq!(rates.pause_left(TENANT, "shop", later), Duration::ZERO);
    }

    #[test]
    fn connection_need_not_pause_while_its_api_accepts_other_requests() {
        let (rates, now) = (Rates::default(), Instant::now());
        let refused = || rates.refused(TENANT, "shop");
        rates.accepted(TENANT, "shop");
        assert!(!refused(), "nothing is remembered before the first pause");
        rates.pause(TENANT, "shop", SECOND, now);
        assert!(!refused());
        rates.accepted(TENANT, "shop");
        assert_eq!([refused(), refused()], [true, false]);
        for _ in 0..=ACCEPTED_MAX {
            rates.accepted(TENANT, "shop");
        }
        assert_eq!((0..20).filter(|_| refused()).count(), 10);
        rates.accepted(TENANT, "shop");
        rates.pause(TENANT, "shop", SECOND, now);
        assert!(!refused(), "the count starts again with each pause");
    }

    #[test]
    fn number_of_remembered_connections_is_limited() {
        let (rates, now) = (Rates::default(), Instant::now());
        for number in 0..=HTTP_RATES_MAX {
            rates.pause(TENANT, &number.to_string(), SECOND, now);
        }
        assert!(rates.lock().len() <= HTTP_RATES_MAX);
    }
}
