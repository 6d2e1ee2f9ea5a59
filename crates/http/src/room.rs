//! The memory of this node for large answers, and its files for idle connections.
//!
//! Tenants share it, then their tiers, and then both flows and APIs, so that slow ones cannot take all of it. A request that
//! must not be repeated gets its place before it is sent, if the last answer of the API was large: without a place, its
//! answer would be lost.
//!
//! Connections that stay open after their request need places too, because the node has a limited number of open files.

use std::{
    collections::HashSet,
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
};

use tidemill_shares::{Share, Shares};
use tidemill_types::{
    FlowId, environment,
    limits::{HTTP_CLIENTS_MAX, HTTP_LARGE_ANSWERS_MAX},
};
use tokio::time::{Instant, timeout_at};

use crate::flow;

/// Maximum number of connections that may stay open after their request.
const KEPT_MAX: usize = 1_024;

/// A flow and an API that it calls.
type Party = (FlowId, String);

/// A place for one large answer. Dropping it frees the memory for others.
pub(crate) struct Place {
    _share: Share<Party>,
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Place")
    }
}

/// The places for large answers. All clients share them.
pub(crate) struct Room {
    places: Shares<Party>,
    kept: Shares<String>,
    /// The APIs whose last answer was large.
    large: Mutex<HashSet<String>>,
}

impl Room {
    pub fn new() -> Self {
        Self {
            places: Shares::tiered(
                HTTP_LARGE_ANSWERS_MAX,
                |(_, api): &Party| (FlowId::default(), tenant_of(api)),
                |(_, api)| is_test(api),
            )
            .per_flow(|(flow, api)| (*flow, tenant_of(api)))
            .per_target(|(_, api)| (FlowId::default(), api.clone())),
            kept: Shares::tiered(KEPT_MAX, |id| tenant_of(id), |id| is_test(id)),
            large: Mutex::default(),
        }
    }

    /// Waits for a place until the deadline.
    pub async fn take(&self, api: &str, deadline: Instant) -> Option<Place> {
        let share = self.places.take((flow::current(), api.to_owned()));
        let share = timeout_at(deadline, share).await.ok()?;
        Some(Place { _share: share })
    }

    /// Returns a place for a connection of this client, if it may stay open.
    pub fn keep(&self, client: &str) -> Option<Share<String>> {
        self.kept.try_take(client.to_owned())
    }

    /// Returns true if the last answer of the API was large.
    pub fn expects_large(&self, api: &str) -> bool {
        self.lock().contains(api)
    }

    /// Remembers the size of an API's last answer.
    pub fn remember(&self, api: &str, is_large: bool) {
        let mut large = self.lock();
        if !is_large {
            large.remove(api);
        } else if !large.contains(api) {
            if large.len() >= HTTP_CLIENTS_MAX {
                large.clear();
            }
            large.insert(api.to_owned());
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashSet<String>> {
        self.large.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the part of an API's name that all APIs of the same tenant have in common. See [`Clients::client`].
///
/// [`Clients::client`]: crate::Clients::client
pub(crate) fn tenant_of(api: &str) -> String {
    api.split(['/', ' ']).next().unwrap_or_default().to_owned()
}

/// Returns whether a client, or one of its APIs, belongs to another environment than `default`.
pub(crate) fn is_test(api: &str) -> bool {
    let client = api.split(' ').next().unwrap_or_default();
    !environment::of_connection(client).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{flow::numbered, for_flow};

    #[test]
    fn tenant_with_many_open_connections_leaves_places_for_others() {
        let room = Room::new();
        let kept = (0..KEPT_MAX).filter_map(|number| room.keep(&format!("1/{number}")));
        let kept: Vec<_> = kept.collect();
        assert!((KEPT_MAX / 2..KEPT_MAX).contains(&kept.len()));
        assert!(room.keep("1/other").is_none() && room.keep("2/shop").is_some());
    }

    /// Takes a place for a flow without waiting.
    async fn take(room: &Room, flow: usize, api: &str) -> Option<Place> {
        for_flow(numbered(flow), room.take(api, Instant::now())).await
    }

    /// Asks for all places. `nth` returns the flow and the API of each request.
    async fn flood(room: &Room, nth: impl Fn(usize) -> (usize, String)) -> Vec<Place> {
        let mut held = Vec::new();
        for (flow, api) in (1..=HTTP_LARGE_ANSWERS_MAX).map(nth) {
            held.extend(take(room, flow, &api).await);
        }
        held
    }

    #[tokio::test(start_paused = true)]
    async fn many_slow_apis_of_staging_leave_memory_for_production() {
        let room = Room::new();
        for client in ["1/@staging", "1/connection/shop@staging"] {
            let _held = flood(&room, |n| (n, format!("{client} {n}.test"))).await;
            assert!(take(&room, 0, "1/@dev a.test").await.is_none());
            for client in ["1/connection/admin@erp@default", "1/", "1/connection/shop"] {
                assert!(take(&room, 0, &format!("{client} a.test")).await.is_some());
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn flow_with_many_slow_apis_leaves_memory_for_other_flows() {
        let room = Room::new();
        let held = flood(&room, |n| (1, format!("1/ {n}.test"))).await;
        assert!(take(&room, 0, "1/ a.test").await.is_some());
        assert_eq!(held.len(), 28);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_api_with_many_flows_leaves_memory_for_other_apis() {
        let room = Room::new();
        let held = flood(&room, |n| (n, "1/ slow.test".to_owned())).await;
        assert!(take(&room, 0, "1/ a.test").await.is_some());
        assert_eq!(held.len(), 24);
    }
}
