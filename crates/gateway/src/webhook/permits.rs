//! Limits on what the webhook gateway of a node does at the same time.
//! A request over a limit is rejected at once: a queue would only hide the overload.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use axum::extract::Request;
use tidemill_node::metrics::{Gauge, Metrics};
use tidemill_shares::{Share, Shares};
use tidemill_types::{
    FlowId,
    limits::{
        WEBHOOK_BODIES_BYTES_MAX, WEBHOOK_LOOKUPS_MAX, WEBHOOKS_HELD_MAX, WEBHOOKS_PER_NODE_MAX,
    },
    sharing::Tier,
};

use super::answer::ErrorAnswer;
use crate::headers;

/// Unit of the memory for bodies. Each unit is one place.
const MEMORY_UNIT_BYTES: usize = 1024;
/// Approximate memory of a request that waits, and of each of its headers, besides their texts.
const REQUEST_BYTES: usize = 16 * 1024;
const HEADER_BYTES: usize = 100;

/// A flow with its tier.
pub(super) type Party = (Tier, FlowId);

/// A flow, and the site from which a request to it comes. A signature can be checked only after the whole body, so strangers
/// must not use up the memory of the real sender.
pub(super) type Sender = (Party, IpAddr);

/// Stands for the site in the name of a tenant's group.
pub(super) const ANY_SITE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The limits of one node for webhook requests. Tenants share them, then tiers, and then flows. Until the flow is known,
/// the networks of the callers do.
pub(super) struct Permits {
    /// Requests whose flow is being looked up.
    lookups: Shares<IpAddr>,
    /// Memory for requests and their bodies, in units of [`MEMORY_UNIT_BYTES`].
    bodies: Shares<Sender>,
    /// Requests that are starting an execution.
    starts: Shares<Party>,
    /// Requests that wait for the response of their flow.
    held: Shares<Party>,
    held_gauge: Arc<Gauge>,
}

/// A request that waits for its response. Dropping it returns its place.
pub(super) struct Held {
    _place: Share<Party>,
    gauge: Arc<Gauge>,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.gauge.add(-1.0);
    }
}

/// Memory that is reserved for a body. It becomes free when this is dropped.
pub(super) struct BodyMemory {
    sender: Sender,
    units: usize,
    share: Option<Share<Sender>>,
}

impl BodyMemory {
    /// Creates a reservation for a request of this sender. It has no memory yet.
    pub const fn new(sender: Sender) -> Self {
        Self {
            sender,
            units: 0,
            share: None,
        }
    }
}

/// Returns a number of places that tenants share, then their tiers, and then the flows.
fn places(count: usize) -> Shares<Party> {
    Shares::tiered(count, tenant_of, |(tier, _)| tier.is_test)
}

fn tenant_of((tier, _): &Party) -> Party {
    (Tier::production(tier.tenant), FlowId::default())
}

impl Permits {
    pub fn new(metrics: &Metrics) -> Self {
        Self {
            lookups: Shares::new(WEBHOOK_LOOKUPS_MAX),
            bodies: Shares::tiered(
                WEBHOOK_BODIES_BYTES_MAX / MEMORY_UNIT_BYTES,
                |(party, _)| (tenant_of(party), ANY_SITE),
                |((tier, _), _)| tier.is_test,
            ),
            starts: places(WEBHOOKS_PER_NODE_MAX),
            held: places(WEBHOOKS_HELD_MAX),
            held_gauge: Arc::clone(&metrics.webhooks_held),
        }
    }

    /// Returns a place to look up a flow for a caller, which may need a request to another node.
    pub fn lookup(&self, caller: IpAddr) -> Result<Share<IpAddr>, ErrorAnswer> {
        self.lookups.try_take(caller).ok_or_else(|| {
            ErrorAnswer::overloaded(
                "lookups",
                "the node is looking up too many flows: try again",
            )
        })
    }

    /// Returns a place to start an execution of a flow.
    pub fn start(&self, party: Party) -> Result<Share<Party>, ErrorAnswer> {
        self.starts.try_take(party).ok_or_else(|| {
            let error = "the node is starting too many executions for webhooks: try again";
            ErrorAnswer::overloaded("starts", error)
        })
    }

    /// Returns a place for a request that waits for the response of its flow.
    pub fn hold(&self, party: Party) -> Result<Held, ErrorAnswer> {
        let place = self.held.try_take(party).ok_or_else(|| {
            let error = "too many webhook requests wait for their answer: try again";
            ErrorAnswer::overloaded("held", error)
        })?;
        self.held_gauge.add(1.0);
        Ok(Held {
            _place: place,
            gauge: Arc::clone(&self.held_gauge),
        })
    }

    /// Reserves memory for a request without its body. Otherwise, any number of them could wait for a body or a turn.
    pub fn admit(&self, sender: Sender, request: &Request) -> Result<BodyMemory, ErrorAnswer> {
        let address = request.uri().path_and_query();
        let bytes = REQUEST_BYTES
            + address.map_or(0, |address| address.as_str().len())
            + headers::bytes_of(request.headers())
            + HEADER_BYTES * request.headers().len();
        let mut memory = BodyMemory::new(sender);
        self.reserve_memory(&mut memory, bytes)?;
        Ok(memory)
    }

    /// Increases the reserved memory to at least `bytes`.
    pub fn reserve_memory(&self, memory: &mut BodyMemory, bytes: usize) -> Result<(), ErrorAnswer> {
        let units = bytes.div_ceil(MEMORY_UNIT_BYTES);
        let more = units.saturating_sub(memory.units);
        if more == 0 {
            return Ok(());
        }
        let share = self.bodies.try_take_many(memory.sender, more);
        let share = share.ok_or_else(|| {
            ErrorAnswer::overloaded(
                "bodies",
                "the node has no memory for more requests: try again",
            )
        })?;
        match &mut memory.share {
            Some(held) => held.merge(share),
            none => *none = Some(share),
        }
        memory.units = units;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use tidemill_types::{PartitionId, TenantId, limits::MESSAGE_BYTES_MAX};

    use super::*;

    fn flow(tenant: u32, number: u64) -> Party {
        (
            Tier::production(TenantId(tenant)),
            FlowId::new(0, PartitionId(1), number),
        )
    }

    #[test]
    fn webhook_starts_are_limited_per_flow_tenant_and_node() {
        let permits = Permits::new(&Metrics::new());
        let take = |party| from_fn(|| permits.start(party).ok()).collect::<Vec<_>>();
        let mut held = take(flow(1, 1));
        assert_eq!(held.len(), WEBHOOKS_PER_NODE_MAX / 16 * 9);
        for number in 2..100 {
            held.extend(take(flow(1, number)));
        }
        assert_eq!(held.len(), WEBHOOKS_PER_NODE_MAX / 4 * 3);
        let http_error = permits.start(flow(1, 100)).err().expect("no place");
        assert_eq!(http_error.overload_reason(), Some("starts"));
        assert!(permits.start(flow(2, 1)).is_ok());
        drop(held);
        assert!(permits.start(flow(1, 100)).is_ok());
    }

    #[test]
    fn webhook_lookups_are_limited_per_network_and_node() {
        let permits = Permits::new(&Metrics::new());
        let [busy, other] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let held: Vec<_> = from_fn(|| permits.lookup(busy).ok()).collect();
        assert_eq!(held.len(), WEBHOOK_LOOKUPS_MAX / 4 * 3);
        let http_error = permits.lookup(busy).err().expect("no place");
        assert_eq!(http_error.overload_reason(), Some("lookups"));
        assert!(permits.lookup(other).is_ok());
        drop(held);
        assert!(permits.lookup(busy).is_ok());
    }

    #[test]
    fn waiting_webhook_requests_are_limited_and_counted() {
        let metrics = Metrics::new();
        let permits = Permits::new(&metrics);
        // Many flows of one tenant get no more than one of them.
        let flows = (0..300).map(|number| flow(1, number));
        let held = flows.flat_map(|party| from_fn(|| permits.hold(party).ok()).collect::<Vec<_>>());
        let held: Vec<_> = held.collect();
        assert_eq!(held.len(), WEBHOOKS_HELD_MAX / 4 * 3);
        assert_eq!(metrics.webhooks_held.get(), held.len() as f64);
        assert!(permits.hold(flow(1, 300)).is_err());
        assert!(permits.hold(flow(2, 1)).is_ok());
        drop(held);
        assert_eq!(metrics.webhooks_held.get(), 0.0);
    }

    #[test]
    fn stranger_with_slow_bodies_leaves_memory_for_other_senders_of_the_flow() {
        let permits = Permits::new(&Metrics::new());
        let reserve = |site, bytes| {
            let mut memory = BodyMemory::new((flow(1, 1), IpAddr::from([192, 0, site, 0])));
            let reserved = permits.reserve_memory(&mut memory, bytes);
            reserved.map(|()| memory).ok()
        };
        let large = from_fn(|| reserve(1, MESSAGE_BYTES_MAX));
        let _slow: Vec<_> = large.chain(from_fn(|| reserve(1, 1))).collect();
        assert!(reserve(2, MESSAGE_BYTES_MAX).is_some());
    }

    #[test]
    fn requests_count_before_their_bodies_arrive() {
        let permits = Permits::new(&Metrics::new());
        let admit = |site, header_bytes| {
            let request = Request::builder().header("a", "x".repeat(header_bytes));
            let request = request.body(axum::body::Body::empty()).expect("valid");
            let sender = (flow(1, 1), IpAddr::from([192, 0, site, 0]));
            permits.admit(sender, &request).ok()
        };
        for header_bytes in [0, 60_000] {
            let most = WEBHOOK_BODIES_BYTES_MAX / (REQUEST_BYTES + header_bytes);
            let waiting: Vec<_> = from_fn(|| admit(1, header_bytes)).take(most).collect();
            assert!((most / 2..most).contains(&waiting.len()));
            assert!(admit(2, header_bytes).is_some());
        }
    }

    #[test]
    fn webhook_bodies_share_the_memory_limit_of_the_node() {
        let permits = Permits::new(&Metrics::new());
        let reserve = |party, bytes| {
            let mut memory = BodyMemory::new((party, ANY_SITE));
            let reserved = permits.reserve_memory(&mut memory, bytes);
            reserved.map(|()| memory).ok()
        };
        // Somebody sends slowly to all flows of one tenant.
        let slow = (0..100).flat_map(|number| {
            from_fn(move || reserve(flow(1, number), MESSAGE_BYTES_MAX)).collect::<Vec<_>>()
        });
        let slow: Vec<_> = slow.collect();
        assert!(slow.len() * MESSAGE_BYTES_MAX > WEBHOOK_BODIES_BYTES_MAX / 2);
        let mut other = reserve(flow(2, 1), 1).expect("memory for others");
        let left = WEBHOOK_BODIES_BYTES_MAX - slow.len() * MESSAGE_BYTES_MAX;
        assert!(permits.reserve_memory(&mut other, left / 2).is_ok());
        let rest = reserve(flow(3, 1), left - left / 2).expect("all memory that is free");
        assert!(reserve(flow(4, 1), 1).is_none());
        drop((slow, other, rest));
        assert!(reserve(flow(4, 1), 1).is_some());
    }

    #[test]
    fn many_webhooks_of_staging_leave_places_for_production() {
        let permits = Permits::new(&Metrics::new());
        let take = |party| {
            let mut memory = BodyMemory::new((party, ANY_SITE));
            let body = permits.reserve_memory(&mut memory, MESSAGE_BYTES_MAX);
            (
                permits.start(party),
                permits.hold(party),
                body.map(|()| memory),
            )
        };
        let staging = Tier::of(TenantId(1), "staging");
        let flows = (1..=WEBHOOKS_HELD_MAX as u64).map(|number| (staging, flow(1, number).1));
        let _held: Vec<_> = flows.map(take).collect();
        assert!(matches!(take(flow(1, 0)), (Ok(_), Ok(_), Ok(_))));
    }
}
