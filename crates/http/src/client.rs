//! Keeps one client for each connection.
//!
//! Clients are not shared between connections. A shared one could send a request over an open connection that another
//! connection's certificate or network permission had opened.

#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, RwLock},
};

use rustls::ClientConfig;
use tidemill_types::limits::HTTP_CLIENTS_MAX;
use tokio::sync::OnceCell;
use url::Url;

use crate::{
    Problem,
    address::{Forbidden, Guard, Network},
    resolver::{Lookups, Resolver},
    room::Room,
    tls::{Tls, Trust},
    transport::{Keep, Transport},
};

/// How requests of a connection reach their servers.
#[derive(Clone, Default)]
pub struct Target {
    /// Private networks that the requests may reach.
    pub networks: Vec<Network>,
    /// The requests may reach only `networks`, and no other public addresses.
    pub only_networks: bool,
    /// Certificates.
    pub tls: Tls,
    /// The HTTP proxy for all requests. It looks up names itself, so it must also decide which of them are allowed. Its
    /// own address is checked like any other.
    pub proxy: Option<Url>,
}

/// The clients of all connections. A node needs one.
pub struct Clients {
    shared: Arc<Shared>,
    kept: Mutex<Kept>,
}

/// The settings that all clients have in common.
struct Shared {
    user_agent: String,
    trust: Trust,
    forbidden: Arc<RwLock<Forbidden>>,
    lookups: Lookups,
    room: Arc<Room>,
}

impl Clients {
    /// Creates an empty collection. Requests identify themselves as `user_agent`, such as `tidemill/1.0`.
    #[must_use]
    pub fn new(user_agent: &str) -> Self {
        Self {
            shared: Arc::new(Shared {
                user_agent: user_agent.to_owned(),
                trust: Trust::new(),
                forbidden: Arc::default(),
                lookups: Lookups::new(),
                room: Arc::new(Room::new()),
            }),
            kept: Mutex::default(),
        }
    }

    /// Replaces the addresses that no connection may reach. Existing clients follow.
    pub fn forbid(&self, forbidden: Forbidden) {
        let current = self.shared.forbidden.write();
        *current.unwrap_or_else(PoisonError::into_inner) = forbidden;
    }

    /// Returns the client of a connection, and creates it if there is none for this revision.
    ///
    /// `id` names the connection among those of all tenants: the tenant, a slash, and any text without spaces. Outside of
    /// `default`, it ends with `@` and the environment. Requests without a connection share a client with an empty text.
    ///
    /// # Errors
    /// A [`Problem`] with the code `HTTP_CONNECTION_INVALID` if the target cannot be used.
    pub async fn client<F>(
        &self,
        id: &str,
        revision: u64,
        target: F,
    ) -> Result<Arc<Client>, Problem>
    where
        F: FnOnce() -> Target + Send,
    {
        let place = {
            let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
            kept.place(id, revision)
        };
        let client = place
            .get_or_try_init(|| self.shared.create(id, target()))
            .await?;
        Ok(Arc::clone(client))
    }
}

impl Shared {
    async fn create(self: &Arc<Self>, id: &str, target: Target) -> Result<Arc<Client>, Problem> {
        let (shared, id) = (Arc::clone(self), id.to_owned());
        // Creating a client may read the machine's certificate authorities from files.
        let created = tokio::task::spawn_blocking(move || Client::new(&shared, id, target)).await;
        match created {
            Ok(Ok(client)) => Ok(Arc::new(client)),
            Ok(Err(reason)) => Err(Problem::connection(&reason)),
            Err(error) => Err(Problem::connection(&error.to_string())),
        }
    }
}

/// The clients that were used last.
#[derive(Default)]
struct Kept {
    uses: u64,
    by_id: HashMap<String, Place>,
}

struct Place {
    revision: u64,
    last_use: u64,
    client: Arc<OnceCell<Arc<Client>>>,
}

impl Kept {
    fn place(&mut self, id: &str, revision: u64) -> Arc<OnceCell<Arc<Client>>> {
        self.uses += 1;
        if let Some(place) = self.by_id.get_mut(id)
            && place.revision == revision
        {
            place.last_use = self.uses;
            return Arc::clone(&place.client);
        }
        if self.by_id.len() >= HTTP_CLIENTS_MAX && !self.by_id.contains_key(id) {
            let oldest = self.by_id.iter().min_by_key(|(_, place)| place.last_use);
            if let Some(id) = oldest.map(|(id, _)| id.clone()) {
                self.by_id.remove(&id);
            }
        }
        let client = Arc::new(OnceCell::new());
        let place = Place {
            revision,
            last_use: self.uses,
            client: Arc::clone(&client),
        };
        self.by_id.insert(id.to_owned(), place);
        client
    }
}

/// Sends the requests of one connection.
pub struct Client {
    /// The name of the connection among those of all tenants.
    pub(crate) id: String,
    pub(crate) transport: Transport,
    /// Sends requests without the client certificate, after a redirect to another origin. `None` if there is no certificate.
    pub(crate) anonymous: Option<Transport>,
    pub(crate) guard: Guard,
    pub(crate) lookups: Lookups,
    pub(crate) tls: Tls,
    pub(crate) tls_config: ClientConfig,
    pub(crate) proxy: Option<Url>,
    /// Limits the memory for answers of all clients.
    pub(crate) room: Arc<Room>,
    shared: Arc<Shared>,
    networks: Vec<Network>,
}

impl Client {
    /// Returns a client with the same settings, but without open sockets and TLS sessions.
    ///
    /// A server shows its certificate only in a full handshake. So a client that has connected before may not notice that
    /// the certificate has expired or was replaced.
    ///
    /// # Errors
    /// Those of [`Clients::client`].
    pub async fn fresh(&self) -> Result<Arc<Self>, Problem> {
        let target = Target {
            networks: self.networks.clone(),
            only_networks: self.guard.is_exclusive,
            tls: self.tls.clone(),
            proxy: self.proxy.clone(),
        };
        self.shared.create(&self.id, target).await
    }

    fn new(shared: &Arc<Shared>, id: String, target: Target) -> Result<Self, String> {
        let Target {
            networks,
            only_networks,
            tls,
            proxy,
        } = target;
        if let Some(proxy) = &proxy
            && !matches!(proxy.scheme(), "http" | "https")
        {
            return Err("`proxy` must begin with `http://` or `https://`".into());
        }
        let tls_config = shared.trust.config(&tls)?;
        let mut guard = Guard::new(networks.clone(), Arc::clone(&shared.forbidden));
        guard.is_exclusive = only_networks;
        let lookups = shared.lookups.of_client(&id);
        let resolver = Resolver {
            guard: guard.clone(),
            lookups: lookups.clone(),
        };
        let (room, party) = (Arc::clone(&shared.room), id.clone());
        let keep: Keep = Arc::new(move || room.keep(&party));
        let transport_with = |config: &ClientConfig| {
            // The connection has chosen its proxy, so the proxy always gets the certificate.
            let proxy = proxy.as_ref().map(|url| (url, &tls_config));
            Transport::new(
                resolver.clone(),
                config,
                proxy,
                &shared.user_agent,
                Arc::clone(&keep),
            )
        };
        let transport = transport_with(&tls_config)?;
        let anonymous = if tls.certificate.is_empty() {
            None
        } else {
            // A copy of `tls_config` would share its TLS sessions, which identify the client too.
            let trusted = Tls {
                ca: tls.ca.clone(),
                ..Tls::default()
            };
            Some(transport_with(&shared.trust.config(&trusted)?)?)
        };
        Ok(Self {
            id,
            transport,
            anonymous,
            guard,
            lookups,
            tls,
            tls_config,
            proxy,
            room: Arc::clone(&shared.room),
            shared: Arc::clone(shared),
            networks,
        })
    }
}
