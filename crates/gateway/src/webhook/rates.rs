//! Limits the rate of webhook requests, for each flow and for each tenant.
//!
//! This node counts the requests in its memory.
//! Three nodes together therefore accept three times the rate, and a restarted node begins with full buckets.
//! A shared count would need a commit for each request. Requests that are rejected for another reason must not count.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemill_node::config::Rate;
use tidemill_shares as shares;
use tidemill_types::{
    FlowId, TenantId, flow::WebhookRateLimit, limits::WEBHOOK_RATES_MAX, sharing::Tier,
};
use tokio::time::Instant;

use super::{answer::ErrorAnswer, permits::Party};

/// Period of a rate limit that does not set `per`.
const PER_DEFAULT: Duration = Duration::from_secs(1);

/// The requests that a node has counted.
pub(super) struct Rates(Mutex<Counted>);

struct Counted {
    /// Tenants are few compared to their flows.
    tenants: shares::Rates<TenantId>,
    flows: shares::Rates<FlowId>,
}

impl Default for Rates {
    fn default() -> Self {
        Self(Mutex::new(Counted {
            tenants: shares::Rates::new(WEBHOOK_RATES_MAX),
            flows: shares::Rates::new(WEBHOOK_RATES_MAX),
        }))
    }
}

/// Converts the rate limit of a flow's trigger.
pub(super) fn rate_of(limit: &WebhookRateLimit) -> Rate {
    Rate {
        requests: limit.requests,
        per: limit
            .per
            .map_or(PER_DEFAULT, |per| Duration::from_millis(per.ms)),
        burst: limit.burst.unwrap_or(limit.requests),
    }
}

/// The rate limits that apply to a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RateLimits {
    pub flow: Option<Rate>,
    pub tenant: Option<Rate>,
}

impl RateLimits {
    fn of_flow(self) -> Option<shares::Rate> {
        self.flow.map(shared)
    }

    /// Both tiers use the same bucket, but tests cannot take its second half. So they get only the rate that production leaves.
    fn of_tenant(self, tier: Tier) -> Option<shares::Rate> {
        let mut rate = shared(self.tenant?);
        if tier.is_test {
            rate.burst = rate.burst.div_ceil(2);
        }
        Some(rate)
    }
}

fn shared(rate: Rate) -> shares::Rate {
    shares::Rate {
        burst: rate.burst.max(1),
        every: rate.per / rate.requests.max(1),
    }
}

impl Rates {
    fn lock(&self) -> MutexGuard<'_, Counted> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks the limits without counting the request. This avoids reading a body that would then be rejected.
    pub fn check(&self, party: Party, limits: RateLimits, now: Instant) -> Result<(), ErrorAnswer> {
        self.lock().check(party, limits, now)
    }

    /// Counts a request, or rejects it.
    pub fn take(&self, party: Party, limits: RateLimits, now: Instant) -> Result<(), ErrorAnswer> {
        let mut counted = self.lock();
        counted.check(party, limits, now)?;
        let (tier, flow) = party;
        if let Some(rate) = limits.of_flow() {
            if !counted.flows.has_room(&flow, now) {
                return Err(ErrorAnswer::overloaded(
                    "flows",
                    "too many flows with a rate limit receive requests on this node: try again",
                ));
            }
            counted.flows.count(flow, rate, now);
        }
        if let Some(rate) = limits.of_tenant(tier) {
            counted.tenants.count(tier.tenant, rate, now);
        }
        Ok(())
    }
}

impl Counted {
    fn check(
        &self,
        (tier, flow): Party,
        limits: RateLimits,
        now: Instant,
    ) -> Result<(), ErrorAnswer> {
        let of_flow = limits.of_flow();
        let of_flow = of_flow.map(|rate| self.flows.wait(&flow, rate, now));
        let of_tenant = limits.of_tenant(tier);
        let of_tenant = of_tenant.map(|rate| self.tenants.wait(&tier.tenant, rate, now));
        for (wait, limit, message) in [
            (
                of_flow,
                "flow_rate",
                "the flow's rate limit is reached: try again",
            ),
            (
                of_tenant,
                "tenant_rate",
                "the tenant's rate limit is reached: try again",
            ),
        ] {
            if let Some(wait) = wait.filter(|wait| !wait.is_zero()) {
                return Err(ErrorAnswer::overloaded(limit, message).retry_after(wait));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::PartitionId;

    use super::*;

    fn flow(number: u64) -> Party {
        flow_of(0, number)
    }

    fn flow_of(tenant: u32, number: u64) -> Party {
        (
            Tier::production(TenantId(tenant)),
            FlowId::new(0, PartitionId(1), number),
        )
    }

    fn rate(requests: u32, seconds: u64, burst: u32) -> Option<Rate> {
        Some(Rate {
            requests,
            per: Duration::from_secs(seconds),
            burst,
        })
    }

    fn retry_after(refused: Result<(), ErrorAnswer>) -> String {
        let response = refused.expect_err("rejected").into_response();
        assert_eq!(response.status(), 429);
        let header = &response.headers()["retry-after"];
        header.to_str().expect("text").to_owned()
    }

    #[test]
    fn rate_limit_allows_a_burst_and_then_a_steady_rate() {
        let rates = Rates::default();
        let limits = RateLimits {
            flow: rate(10, 10, 3),
            tenant: None,
        };
        let begun = Instant::now();
        for _ in 0..3 {
            rates
                .check(flow(1), limits, begun)
                .expect("below the limit");
            rates
                .take(flow(1), limits, begun)
                .expect("part of the burst");
        }
        assert_eq!(retry_after(rates.check(flow(1), limits, begun)), "1");
        assert_eq!(retry_after(rates.take(flow(1), limits, begun)), "1");
        rates
            .take(flow(2), limits, begun)
            .expect("another flow has its own limit");
        let mut taken = 0;
        for tenth in 0..100 {
            let now = begun + Duration::from_millis(100 * tenth);
            taken += usize::from(rates.take(flow(1), limits, now).is_ok());
        }
        assert_eq!(taken, 9, "one a second");
        // After an hour, the bucket contains the burst and not more.
        let later = begun + Duration::from_secs(3_600);
        let taken = (0..10).filter(|_| rates.take(flow(1), limits, later).is_ok());
        assert_eq!(taken.count(), 3);
    }

    #[test]
    fn tenant_rate_counts_accepted_requests_of_all_flows() {
        let rates = Rates::default();
        let limits = RateLimits {
            flow: rate(1, 60, 1),
            tenant: rate(2, 60, 2),
        };
        let now = Instant::now();
        rates.take(flow(1), limits, now).expect("below the limit");
        for _ in 0..10 {
            assert_eq!(retry_after(rates.take(flow(1), limits, now)), "60");
        }
        rates
            .take(flow(2), limits, now)
            .expect("rejected requests do not count");
        assert_eq!(retry_after(rates.take(flow(3), limits, now)), "30");
        rates
            .take(flow_of(1, 4), limits, now)
            .expect("another tenant has its own limit");
        let none = RateLimits {
            flow: None,
            tenant: None,
        };
        assert!((0..10_000).all(|_| rates.take(flow(4), none, now).is_ok()));
    }

    #[test]
    fn number_of_flow_rate_limits_is_bounded() {
        let rates = Rates::default();
        let limits = RateLimits {
            flow: rate(1, 60, 1),
            tenant: None,
        };
        let now = Instant::now();
        for number in 0..WEBHOOK_RATES_MAX {
            rates
                .take(flow(number as u64), limits, now)
                .expect("below the limit");
        }
        let other = flow(u64::MAX);
        assert!(rates.take(other, limits, now).is_err());
        let later = now + Duration::from_secs(61);
        rates
            .take(other, limits, later)
            .expect("full buckets are removed");
        assert_eq!(rates.lock().flows.parties(), 1);
    }

    #[test]
    fn tests_get_only_the_rate_that_production_leaves() {
        let (rates, begun) = (Rates::default(), Instant::now());
        let limits = RateLimits {
            flow: None,
            tenant: rate(10, 1, 10),
        };
        let staging = Tier::of(TenantId::DEFAULT, "staging");
        let mut of_tests = 0;
        for tenth in 0..100 {
            let now = begun + Duration::from_millis(100 * tenth);
            let flood = (1..50).filter(|n| rates.take((staging, flow(*n).1), limits, now).is_ok());
            of_tests += flood.count();
            if tenth % 5 != 4 {
                rates.take(flow(0), limits, now).expect("8 a second");
            }
        }
        assert_eq!(of_tests, 5 + 19, "half of the burst, then 2 a second");
    }
}
