//! The client: its options, and the nodes that it uses.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tidemill_proto::v1::GetStatusRequest;
use tokio::time::{Instant, timeout};
use tonic::Request;

use crate::{
    CaFile,
    error::{ClientError, ErrorKind, Reached, read_status},
    limits::{
        ATTEMPT_TIMEOUT, CALL_TIMEOUT, CONNECT_TIMEOUT, MEMBERS_REFRESH_INTERVAL, TIMEOUT_MAX,
    },
    nodes::{InvalidEndpoint, Node, Nodes, Trust},
    token::Token,
};

mod backup;
mod execution;
mod flow;
mod journal;
mod send;
mod starts;
mod stream;

pub use backup::BackupReader;
pub use execution::ExecutionWatch;
pub use journal::JournalReader;
pub(crate) use starts::Starts;

/// A client of a cluster. It uses any node that responds. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    options: ClientBuilder,
    nodes: Nodes,
    /// The leader of each flow, by the name or id that the caller uses, as learned from earlier responses. Calls that
    /// go straight to the leader save a hop through another node.
    leaders: Mutex<HashMap<String, String>>,
    refreshing: AtomicBool,
    refreshed_at: Mutex<Option<Instant>>,
}

/// Options for a new [`Client`].
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    call_timeout: Duration,
    attempt_timeout: Duration,
    connect_timeout: Duration,
    retry: bool,
    discover: bool,
    token: Option<Token>,
    trust: Trust,
    environment: String,
}

impl ClientBuilder {
    /// Sets the total time for a call, retries included. Default: [`CALL_TIMEOUT`].
    ///
    /// Slow methods, such as `PushCode` and waits, may take longer while a node works on them. If their attempts fail,
    /// the client gives up this long after the first failure.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = timeout.min(TIMEOUT_MAX);
        self
    }

    /// Sets the time for one attempt before the client tries another node. Default: [`ATTEMPT_TIMEOUT`].
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout.min(TIMEOUT_MAX);
        self
    }

    /// Sets the time for connecting to one node. Default: [`CONNECT_TIMEOUT`].
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets whether the client retries calls. Default: yes. Turn it off to count rejections, as in a load generator.
    #[must_use]
    pub fn retry(mut self, retry: bool) -> Self {
        self.retry = retry;
        self
    }

    /// Sets whether the client asks the cluster for its other nodes. Default: yes. Turn it off if the client cannot use
    /// their addresses, such as behind a tunnel.
    #[must_use]
    pub fn discover(mut self, discover: bool) -> Self {
        self.discover = discover;
        self
    }

    /// Sets the token that shows the server who calls. The client sends it with every call and stream. Default: none.
    #[must_use]
    pub fn token(mut self, token: impl Into<Option<Token>>) -> Self {
        self.token = token.into();
        self
    }

    /// Sets the certificates (PEM) of the authority that signs those of the nodes, such as `ca.pem` from `tidemill cert
    /// create`. Addresses without `http://` then use TLS. Default: the certificates that the system trusts.
    #[must_use]
    pub fn ca(mut self, pem: impl Into<Option<Vec<u8>>>) -> Self {
        self.trust = pem.into().map_or(Trust::System, Trust::Pem);
        self
    }

    /// Does the same as [`Self::ca`] with a file, which the client reads again for each new connection.
    #[must_use]
    pub fn ca_file(mut self, file: impl Into<Option<CaFile>>) -> Self {
        self.trust = file.into().map_or(Trust::System, Trust::File);
        self
    }

    /// Sets the environment of flows whose names do not end with one, of lists and of polls for tasks. With `staging`, the
    /// flow `orders` means `orders@staging`. Ids and the names of resources stay as they are. Default: none.
    #[must_use]
    pub fn environment(mut self, name: impl Into<String>) -> Self {
        self.environment = name.into();
        self
    }

    /// Creates the client without connecting yet. Call it within a Tokio runtime.
    ///
    /// # Errors
    /// [`InvalidEndpoint`] if an endpoint has no valid address.
    pub fn lazy(self) -> Result<Client, InvalidEndpoint> {
        Ok(Client {
            shared: Arc::new(Shared {
                nodes: Nodes::new(
                    &self.endpoints,
                    self.connect_timeout,
                    self.token.clone(),
                    self.trust.clone(),
                )?,
                options: self,
                leaders: Mutex::default(),
                refreshing: AtomicBool::new(false),
                refreshed_at: Mutex::new(None),
            }),
        })
    }

    /// Creates the client and tries the endpoints in turn until one responds.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for an invalid endpoint, [`ErrorKind::Unreachable`] if no node responds.
    pub async fn connect(self) -> Result<Client, ClientError> {
        let client = self
            .lazy()
            .map_err(|error| ClientError::invalid("endpoint", error.to_string()))?;
        let mut errors = Vec::new();
        for _ in 0..client.shared.nodes.len() {
            let node = client.shared.nodes.current();
            match client.refresh_members(&node).await {
                Ok(()) => return Ok(client),
                // The node responded, so the cluster is found. Later calls report the error if it persists.
                Err((Reached::Answered, _)) => return Ok(client),
                Err((_, error)) => {
                    client.shared.nodes.leave(&node.address);
                    errors.push(ClientError {
                        kind: ErrorKind::Unreachable,
                        ..error
                    });
                }
            }
        }
        let error = ClientError::most_telling(errors);
        Err(error.expect("there is at least one node, and none answered"))
    }
}

impl Client {
    /// Starts to configure a client for these endpoints (`https://HOST:PORT`, or `http://HOST:PORT` without TLS).
    pub fn builder<E: AsRef<str>>(endpoints: impl IntoIterator<Item = E>) -> ClientBuilder {
        ClientBuilder {
            endpoints: endpoints
                .into_iter()
                .map(|endpoint| endpoint.as_ref().to_owned())
                .collect(),
            call_timeout: CALL_TIMEOUT,
            attempt_timeout: ATTEMPT_TIMEOUT,
            connect_timeout: CONNECT_TIMEOUT,
            retry: true,
            discover: true,
            token: None,
            trust: Trust::System,
            environment: String::new(),
        }
    }

    /// Connects to a cluster through any of these endpoints, with the defaults of [`ClientBuilder`].
    ///
    /// # Errors
    /// See [`ClientBuilder::connect`].
    pub async fn connect<E: AsRef<str>>(
        endpoints: impl IntoIterator<Item = E>,
    ) -> Result<Self, ClientError> {
        Self::builder(endpoints).connect().await
    }

    /// Returns the address of the node that the client currently uses.
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.shared.nodes.current().address.to_string()
    }

    pub(crate) fn node(&self) -> Node {
        self.shared.nodes.current()
    }

    /// Switches to another node after a failure.
    pub(crate) fn leave(&self, address: &str) {
        self.shared.nodes.leave(address);
    }

    /// Reads the token's file again, if there is one. Returns whether it has a token.
    pub(crate) fn read_token_again(&self) -> bool {
        let token = self.shared.options.token.as_ref();
        token.is_some_and(Token::read_again)
    }

    pub(crate) fn nodes_known(&self) -> usize {
        self.shared.nodes.len()
    }

    /// Refreshes the list of members in the background, at most one refresh at a time.
    pub(crate) fn refresh_members_soon(&self) {
        let shared = &self.shared;
        let recently = shared
            .refreshed_at
            .lock()
            .ok()
            .and_then(|at| *at)
            .is_some_and(|at| at.elapsed() < MEMBERS_REFRESH_INTERVAL);
        if !shared.options.discover || recently || shared.refreshing.swap(true, Ordering::AcqRel) {
            return;
        }
        let client = self.clone();
        tokio::spawn(async move {
            let node = client.node();
            if let Err((_, error)) = client.refresh_members(&node).await {
                tracing::debug!(%error, "cannot refresh the cluster members");
            }
            client.shared.refreshing.store(false, Ordering::Release);
        });
    }

    #[expect(clippy::result_large_err, reason = "it is called rarely")]
    async fn refresh_members(&self, node: &Node) -> Result<(), (Reached, ClientError)> {
        let options = &self.shared.options;
        let patience = options.attempt_timeout.min(options.call_timeout);
        let call = send::unary(node.channel.clone(), Request::new(GetStatusRequest {}));
        let status = match timeout(patience, call).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(read_status(&status, &node.address)),
            Err(_) => {
                let error = send::timed_out("GetStatus", &node.address);
                return Err((Reached::Perhaps, error));
            }
        };
        if options.discover {
            let members: Vec<String> = status.members.into_iter().map(|m| m.grpc).collect();
            let members = self.shared.nodes.reachable(members, &node.address);
            self.shared.nodes.set_members(&members);
        }
        if let Ok(mut at) = self.shared.refreshed_at.lock() {
            *at = Some(Instant::now());
        }
        Ok(())
    }
}
