//! Limits the sockets of each connection, and keeps SFTP sessions open between calls.
//!
//! Buckets need nothing kept here: their sockets stay open in the HTTP client of the connection. Their signers are
//! cheap, and a kept one would miss a renewed token.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use tidemill_connector::{Endpoint, Fault, Verdict};
use tidemill_types::limits::{FILE_CONNECTIONS_MAX, FILE_IDLE_MS_MAX, FILE_SOCKET_WAIT_MS_MAX};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout_at},
};

use crate::{bucket::Bucket, folder::Folder, sftp::Sftp, store::Store};

/// Maximum number of idle sessions of all connections. No step holds memory for them, and each has two file descriptors.
const IDLE_SESSIONS_MAX: usize = 64;

#[derive(Default)]
pub struct Pool(Arc<Shared>);

#[derive(Default)]
struct Shared {
    table: Mutex<Table>,
    freed: Notify,
}

#[derive(Default)]
struct Table {
    /// Contains only connections with a permit or an idle session.
    by_id: HashMap<String, Sockets>,
    is_swept: bool,
}

#[derive(Default)]
struct Sockets {
    in_use: usize,
    /// The oldest one is first.
    idle: Vec<Idle>,
}

struct Idle {
    session: Sftp,
    revision: u64,
    until: Instant,
}

/// The right to one socket of a connection. Work that can outlive its call keeps a copy.
pub struct Permit {
    shared: Arc<Shared>,
    id: String,
}

/// A store that one call uses. Dropping it closes its session, because requests may be unanswered.
pub struct Lease {
    pub store: Store,
    revision: u64,
    permit: Arc<Permit>,
}

impl Pool {
    /// Returns a store for reading.
    pub async fn lease(&self, endpoint: &Endpoint) -> Result<Lease, Fault> {
        self.lease_to_change(endpoint, true).await
    }

    /// Returns a store that repeats a change only if the step `is_idempotent`.
    pub async fn lease_to_change(
        &self,
        endpoint: &Endpoint,
        is_idempotent: bool,
    ) -> Result<Lease, Fault> {
        let deadline = Instant::now() + Duration::from_millis(FILE_SOCKET_WAIT_MS_MAX);
        let (permit, idle) = loop {
            let freed = self.0.freed.notified();
            if let Some(taken) = self.take(endpoint) {
                break taken;
            }
            timeout_at(deadline, freed)
                .await
                .map_err(|_| Fault::busy())?;
        };
        let store = match (endpoint.url.scheme(), idle) {
            ("sftp", Some(session)) => Store::Sftp(session),
            ("sftp", None) => Store::Sftp(Sftp::connect(endpoint).await?),
            ("file", _) => Store::Folder(Folder::new(endpoint, Arc::clone(&permit))?),
            ("s3" | "azure" | "gs", _) => {
                Store::Bucket(Bucket::new(endpoint, Arc::clone(&permit), is_idempotent)?)
            }
            _ => {
                let reason = "`baseUrl` must begin with `file:///`, `sftp://`, `s3://`, `azure://` or `gs://`";
                return Err(Fault::connection(reason));
            }
        };
        Ok(Lease {
            store,
            revision: endpoint.revision,
            permit,
        })
    }

    fn take(&self, endpoint: &Endpoint) -> Option<(Arc<Permit>, Option<Sftp>)> {
        let by_id = &mut self.0.table().by_id;
        if by_id.len() >= FILE_CONNECTIONS_MAX && !by_id.contains_key(&endpoint.id) {
            let (unused, _) = by_id.iter().find(|(_, sockets)| sockets.in_use == 0)?;
            by_id.remove(&unused.clone());
        }
        let sockets = by_id.entry(endpoint.id.clone()).or_default();
        let free = (endpoint.sockets_max.max(1) as usize).saturating_sub(sockets.in_use);
        sockets
            .idle
            .retain(|idle| idle.revision == endpoint.revision && idle.session.is_open());
        sockets.idle.truncate(free);
        if free == 0 {
            return None;
        }
        sockets.in_use += 1;
        let permit = Permit {
            shared: Arc::clone(&self.0),
            id: endpoint.id.clone(),
        };
        Some((
            Arc::new(permit),
            sockets.idle.pop().map(|idle| idle.session),
        ))
    }
}

impl Lease {
    /// Keeps the session for the next call, unless the result casts doubt on it.
    pub fn end<T>(self, result: Result<T, Fault>) -> Result<T, Fault> {
        let is_doubtful = matches!(&result, Err(fault) if fault.verdict == Verdict::Retry);
        if let (Store::Sftp(session), false) = (self.store, is_doubtful) {
            let until = Instant::now() + Duration::from_millis(FILE_IDLE_MS_MAX);
            let mut table = self.permit.shared.table();
            table.make_room();
            let sockets = table.by_id.entry(self.permit.id.clone()).or_default();
            sockets.idle.push(Idle {
                session,
                revision: self.revision,
                until,
            });
            if !std::mem::replace(&mut table.is_swept, true) {
                tokio::spawn(sweep(Arc::downgrade(&self.permit.shared), until));
            }
        }
        result
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let by_id = &mut self.shared.table().by_id;
        if let Some(sockets) = by_id.get_mut(&self.id) {
            sockets.in_use -= 1;
            if sockets.in_use == 0 && sockets.idle.is_empty() {
                by_id.remove(&self.id);
            }
        }
        self.shared.freed.notify_waiters();
    }
}

impl Table {
    /// Closes the oldest idle session if no other one fits.
    fn make_room(&mut self) {
        let count: usize = self.by_id.values().map(|sockets| sockets.idle.len()).sum();
        if count < IDLE_SESSIONS_MAX {
            return;
        }
        let with_idle = self.by_id.values_mut().filter(|one| !one.idle.is_empty());
        if let Some(oldest) = with_idle.min_by_key(|sockets| sockets.idle[0].until) {
            oldest.idle.remove(0);
        }
        self.by_id
            .retain(|_, sockets| sockets.in_use > 0 || !sockets.idle.is_empty());
    }
}

impl Shared {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Closes idle sessions when their time is up. Ends when none is left.
async fn sweep(shared: Weak<Shared>, first: Instant) {
    let mut next = Some(first);
    while let Some(due) = next {
        sleep_until(due).await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let mut table = shared.table();
        table.by_id.retain(|_, sockets| {
            sockets.idle.retain(|idle| idle.until > due);
            sockets.in_use > 0 || !sockets.idle.is_empty()
        });
        let idle = table.by_id.values().flat_map(|sockets| &sockets.idle);
        next = idle.map(|idle| idle.until).min();
        table.is_swept = next.is_some();
    }
}

#[cfg(all(test, unix))]
mod tests {
    use tidemill_http::{Clients, Target};

    use super::*;

    async fn endpoint() -> Endpoint {
        let client = Clients::new("test").client("t", 0, Target::default).await;
        Endpoint::new("t/a".into(), "file:///a".parse().unwrap(), client.unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn call_waits_for_a_socket_and_then_is_busy() {
        let (pool, endpoint) = (Pool::default(), endpoint().await);
        let first = pool.lease(&endpoint).await.unwrap();
        assert_eq!(pool.lease(&endpoint).await.err(), Some(Fault::busy()));
        let (second, ()) = tokio::join!(biased; pool.lease(&endpoint), async { drop(first) });
        assert!(second.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn table_of_connections_is_bounded() {
        let (pool, mut endpoint) = (Pool::default(), endpoint().await);
        let mut leases = Vec::new();
        for number in 0..FILE_CONNECTIONS_MAX {
            leases.push(pool.lease(&endpoint).await.unwrap());
            endpoint.id = number.to_string();
        }
        assert_eq!(pool.lease(&endpoint).await.err(), Some(Fault::busy()));
        leases.clear();
        assert!(pool.0.table().by_id.is_empty());
    }
}
