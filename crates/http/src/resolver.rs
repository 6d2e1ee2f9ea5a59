//! Looks up the addresses of names, and leaves out those that the connection may not reach.
//!
//! The client connects to the addresses returned here, and does not look them up again. So a name that changes its
//! address after the check (DNS rebinding) gains nothing.

#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::Duration,
};

use hyper_util::client::legacy::connect::dns::Name;
use thiserror::Error;
use tidemill_shares::{Share, Shares};
use tidemill_types::{
    FlowId,
    limits::{HTTP_ADDRESSES_MAX, HTTP_LOOKUP_MS_MAX, HTTP_LOOKUPS_MAX},
};
use tokio::{sync::watch, time::timeout};
use tower_service::Service;

use crate::{
    address::Guard,
    flow, progress,
    room::{is_test, tenant_of},
    transport::{BoxError, Pending},
};

/// A name has no address, or none in time.
#[derive(Debug, Error)]
#[error("the name {host:?} cannot be looked up: {reason}")]
pub(crate) struct NameError {
    host: String,
    reason: String,
}

/// The result of a lookup, or the reason why there is none.
type Found = Result<Arc<[SocketAddr]>, String>;
type Asking = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// Asks the system for the addresses of names, once for each name at a time. All clients share it.
///
/// The system's resolver blocks a thread until it has an answer, even if nobody waits for it any more. So there are only
/// some places. Tenants share them, then their tiers, their flows, and the domains of each flow. So silent name servers
/// cannot take all threads.
#[derive(Clone)]
pub(crate) struct Lookups {
    shared: Arc<Shared>,
    tenant: Arc<str>,
    is_test: bool,
}

/// A tenant, whether it is its test tier, and a name.
type Key = (Arc<str>, bool, String);
/// A tenant, whether it is its test tier, a flow, and a domain. Flows have no common limit for a domain, because strangers can
/// own silent names below one such as `co.uk`.
type Party = (Arc<str>, bool, FlowId, String);

struct Shared {
    ask: fn(String) -> Asking,
    places: Shares<Party>,
    /// The lookups that have a place. The value is `None` until there is a result.
    running: Mutex<HashMap<Key, watch::Sender<Option<Found>>>>,
}

impl Lookups {
    pub fn new() -> Self {
        Self::with(|host| {
            Box::pin(async move {
                let found = tokio::net::lookup_host((host, 0)).await?;
                Ok(found.take(HTTP_ADDRESSES_MAX).collect())
            })
        })
    }

    fn with(ask: fn(String) -> Asking) -> Self {
        let shared = Arc::new(Shared {
            ask,
            places: Shares::tiered(
                HTTP_LOOKUPS_MAX,
                |(tenant, ..): &Party| {
                    (Arc::clone(tenant), false, FlowId::default(), String::new())
                },
                |(_, is_test, ..)| *is_test,
            )
            .per_flow(|(tenant, is_test, flow, _)| {
                (Arc::clone(tenant), *is_test, *flow, String::new())
            }),
            running: Mutex::default(),
        });
        Self {
            shared,
            tenant: Arc::default(),
            is_test: false,
        }
    }

    /// Returns the lookups for the client with this id, which begins with its tenant.
    pub fn of_client(&self, id: &str) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            tenant: tenant_of(id).into(),
            is_test: is_test(id),
        }
    }

    fn key(&self, name: &str) -> Key {
        (Arc::clone(&self.tenant), self.is_test, name.to_owned())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Key, watch::Sender<Option<Found>>>> {
        let running = self.shared.running.lock();
        running.unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the addresses of a name. The caller must limit how long it waits for a place; after that, the lookup has a
    /// time limit of its own.
    pub async fn addresses(&self, host: String) -> Result<Arc<[SocketAddr]>, NameError> {
        let mut result = self.join(&host).await;
        let found = match result.wait_for(Option::is_some).await {
            Ok(found) => found.clone(),
            Err(_) => None,
        };
        let reason = match found {
            Some(Ok(addresses)) if !addresses.is_empty() => return Ok(addresses),
            Some(Ok(_)) => "it has no address".to_owned(),
            Some(Err(reason)) => reason,
            None => "the lookup has panicked".to_owned(),
        };
        Err(NameError { host, reason })
    }

    /// Returns the result of the lookup that is running for a name. Starts one if there is none.
    ///
    /// Requests join only a lookup that has a place. Otherwise one flow could make another wait for its share.
    async fn join(&self, host: &str) -> watch::Receiver<Option<Found>> {
        let key = self.key(host);
        if let Some(known) = self.lock().get(&key) {
            return known.subscribe();
        }
        let tenant = Arc::clone(&self.tenant);
        let party = (tenant, self.is_test, flow::current(), domain(host));
        let place = self.shared.places.take(party).await;
        let mut running = self.lock();
        // Another request may have started the lookup in the meantime.
        if let Some(known) = running.get(&key) {
            return known.subscribe();
        }
        let (result, receiver) = watch::channel(None);
        running.insert(key, result.clone());
        tokio::spawn(self.clone().run(host.to_owned(), result, place));
        receiver
    }

    async fn run(self, host: String, result: watch::Sender<Option<Found>>, place: Share<Party>) {
        let mut asking = (self.shared.ask)(host.clone());
        let limit = Duration::from_millis(HTTP_LOOKUP_MS_MAX);
        let found = match timeout(limit, &mut asking).await {
            Ok(found) => found,
            Err(_) => {
                let reason = format!("no answer after {HTTP_LOOKUP_MS_MAX} ms");
                result.send_replace(Some(Err(reason)));
                // The thread is still busy. Until it ends, other requests get the same result.
                asking.await
            }
        };
        let found = found.map(Arc::from).map_err(|error| error.to_string());
        self.lock().remove(&self.key(&host));
        result.send_replace(Some(found));
        drop(place);
    }
}

/// Returns the part of a name that probably has name servers of its own, such as `example.com`.
fn domain(host: &str) -> String {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let start = host
        .rmatch_indices('.')
        .nth(1)
        .map_or(0, |(dot, _)| dot + 1);
    host[start..].to_owned()
}

/// The resolver of one client.
#[derive(Clone)]
pub(crate) struct Resolver {
    pub guard: Guard,
    pub lookups: Lookups,
}

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = BoxError;
    type Future = Pending<Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let host = name.as_str().to_owned();
        let (guard, lookups) = (self.guard.clone(), self.lookups.clone());
        let port = progress::port();
        Box::pin(async move {
            let port = port.ok_or("the connection belongs to no request")?;
            let addresses = lookups.addresses(host.clone()).await?;
            let reachable = guard
                .reachable(addresses.to_vec(), port)
                .map_err(|error| error.of_name(&host))?;
            Ok(reachable.into_iter())
        })
    }
}
