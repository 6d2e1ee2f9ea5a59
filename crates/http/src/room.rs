//! The memory of this node for large answers, and its files for idle connections.
//!
//! Tenants share it, then their tiers, and then the APIs, so that slow ones cannot take all of it. A request that must not
//! be repeated gets its place before it is sent, if the last answer of the API was large: without a place, its answer would
//! be lost.
//!
//! Connections that stay open after their request need places too, because the node has a limited number of open files.

use std::{
    collections::HashSet,
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
};

use tidemill_shares::{Share, Shares};
use tidemill_types::{
    environment,
    limits::{HTTP_CLIENTS_MAX, HTTP_LARGE_ANSWERS_MAX},
};
use tokio::time::{Instant, timeout_at};

/// Maximum number of connections that may stay open after their request.
const KEPT_MAX: usize = 1_024;

/// A place for one large answer. Dropping it frees the memory for others.
pub(crate) struct Place {
    _share: Share<String>,
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Place")
    }
}

/// The places for large answers. All clients share them.
pub(crate) struct Room {
    places: Shares<String>,
    kept: Shares<String>,
    /// The APIs whose last answer was large.
    large: Mutex<HashSet<String>>,
}

impl Room {
    pub fn new() -> Self {
        Self {
            places: Shares::tiered(
                HTTP_LARGE_ANSWERS_MAX,
                |api| tenant_of(api),
                |api| is_test(api),
            ),
            kept: Shares::tiered(KEPT_MAX, |id| tenant_of(id), |id| is_test(id)),
            large: Mutex::default(),
        }
    }

    /// Waits for a place until the deadline.
    pub async fn take(&self, api: &str, deadline: Instant) -> Option<Place> {
        let share = self.places.take(api.to_owned());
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

    #[test]
    fn tenant_with_many_open_connections_leaves_places_for_others() {
        let room = Room::new();
        let kept = (0..KEPT_MAX).filter_map(|number| room.keep(&format!("1/{number}")));
        let kept: Vec<_> = kept.collect();
        assert!((KEPT_MAX / 2..KEPT_MAX).contains(&kept.len()));
        assert!(room.keep("1/other").is_none() && room.keep("2/shop").is_some());
    }

    #[test]
    fn many_slow_apis_of_staging_leave_memory_for_production() {
        let room = Room::new();
        let take =
            |client: &str, host: usize| room.places.try_take(format!("{client} {host}.test"));
        for client in ["1/@staging", "1/connection/shop@staging"] {
            let _held: Vec<_> = (0..HTTP_LARGE_ANSWERS_MAX)
                .map(|host| take(client, host))
                .collect();
            assert!(take("1/@dev", 0).is_none());
            assert!(take("1/connection/admin@erp@default", 0).is_some());
            assert!(take("1/", 0).is_some() && take("1/connection/shop", 0).is_some());
        }
    }
}
