//! The interface between an attempt and the node or the agent that runs it.

use std::{path::PathBuf, sync::Arc, time::Duration};

use secrecy::SecretString;
use tidemill_flow::connector::second_connection;
use tidemill_http::{Client, Credentials as Authentication, Outcome, Request, Target, Tls, Url};
use tidemill_proto::{
    peer::v1::ServedTask,
    v1::{Connection, Task},
};
use tidemill_rows::table::ErrorRow;
use tidemill_types::{FlowId, TaskId, TenantId, Timestamp, environment::qualified, sharing::Tier};
use tokio_util::sync::CancellationToken;

use crate::fatal;

/// A step for the worker inside a node, or for an agent.
pub struct ServedStep {
    pub id: TaskId,
    pub task: Task,
    /// Name of the flow node's connection. Empty if it has none.
    pub connection: String,
    pub served: ServedTask,
    /// Cancelled if the lease may end soon, because no renewal is confirmed. The long leases of agents outlast a cut.
    pub lease_in_doubt: CancellationToken,
}

impl ServedStep {
    /// Returns the tenant of the flow.
    pub fn tenant(&self) -> TenantId {
        TenantId(self.served.tenant)
    }

    /// Returns the tier whose memory and threads the step uses.
    pub fn tier(&self) -> Tier {
        Tier::of(self.tenant(), &self.task.environment)
    }

    /// Returns the flow whose shares the step uses.
    pub fn flow(&self) -> FlowId {
        self.task.flow_id.parse().unwrap_or_default()
    }

    /// Returns the connection that the fields of a task name besides that of its node, with its environment.
    pub fn second_connection(task: &Task) -> Option<String> {
        let fields: serde_json::Value = serde_json::from_slice(&task.fields).ok()?;
        let name = second_connection(&task.component, fields.get("to"))?;
        Some(qualified(name, &task.environment))
    }
}

/// The token of a connection, for one request.
#[derive(Default)]
pub struct Token {
    pub authentication: Authentication,
    /// Its number, which is needed to renew it. 0 if it cannot be renewed.
    pub number: u64,
}

/// Sends requests. Tests of flows have one that answers by itself.
pub trait Transport: Send + Sync {
    /// Sends a request once and judges the result.
    fn send(
        &self,
        request: &Request,
        authentication: &Authentication,
    ) -> impl Future<Output = Outcome> + Send;
}

impl Transport for Client {
    fn send(
        &self,
        request: &Request,
        authentication: &Authentication,
    ) -> impl Future<Output = Outcome> + Send {
        Client::send(self, request, authentication)
    }
}

/// How a step reaches its API.
pub struct Reach<F, T = Client> {
    pub client: Arc<T>,
    /// `None` if the step has no connection.
    pub found: Option<Arc<F>>,
    pub token: Token,
}

/// The settings of the cluster for all steps.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Maximum size of a message.
    pub message_bytes_max: usize,
    /// The longest pause that an API may ask for.
    pub pause_max: Duration,
    /// Number of nodes or machines that share the rate limit of a connection.
    pub senders: u32,
    /// The position of this one among them, from 0. `None` if it is not known.
    pub rank: Option<u32>,
    /// The time of the cluster.
    pub now: Timestamp,
}

/// The node or the agent that runs an attempt.
pub trait Site: Sync {
    /// A connection, as the site knows it.
    type Found: Send + Sync;
    type Transport: Transport;

    /// Returns the settings of a connection, and when they were changed.
    fn connection(found: &Self::Found) -> (&Connection, Timestamp);

    fn settings(&self) -> Settings;

    /// Cancelled when no further request may begin.
    fn finishing(&self) -> &CancellationToken;

    /// Cancelled when nobody waits for answers any more.
    fn shutdown(&self) -> &CancellationToken;

    /// Finds the connection of a step. May wait for its token.
    fn reach(
        &self,
        step: &ServedStep,
    ) -> impl Future<Output = Result<Reach<Self::Found, Self::Transport>, ErrorRow>> + Send;

    /// Gets another token after the API has refused the one with this number. Returns `None` if there is none.
    fn renew(
        &self,
        step: &ServedStep,
        found: &Self::Found,
        refused: u64,
    ) -> impl Future<Output = Result<Option<Token>, ErrorRow>> + Send;

    /// Returns false if somebody has changed or revoked the connection since it was found.
    fn is_current(&self, _: &ServedStep, _: &Self::Found) -> bool {
        true
    }

    /// Returns true if a step that could not be prepared must run elsewhere instead of failing.
    fn gives_back(&self, _: &ServedStep) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Returns a random part of a pause, to make it longer. Otherwise, all steps that wait for the same time would return
    /// together.
    fn jitter(&self, pause: Duration) -> Duration {
        pause.mul_f64(rand::random_range(0.0..0.2))
    }

    /// Notes how long a request has taken.
    fn observe(&self, _took: Duration) {}
}

/// A site that also runs connectors. They open real sockets.
pub trait ConnectorSite: Site<Transport = Client> {
    /// Returns the folders that connections with `file:///` may use.
    fn folders(&self) -> Arc<[PathBuf]>;

    /// Returns the data directory of the node, and the bytes that files in these folders must leave free on its disk.
    fn keep_free(&self) -> Option<(PathBuf, u64)> {
        None
    }

    /// Finds the [second connection](ServedStep::second_connection) of a step.
    fn reach_second(
        &self,
        step: &ServedStep,
        name: &str,
    ) -> impl Future<Output = Result<Reach<Self::Found>, ErrorRow>> + Send;
}

/// Returns how the requests of a connection reach the API. `key` is the secret in `tls.key`.
///
/// # Errors
/// The proxy is no URL, although that was checked when the connection was applied.
pub fn target(connection: &Connection, key: Option<SecretString>) -> Result<Target, ErrorRow> {
    let tls = connection.tls.clone().unwrap_or_default();
    let networks = connection.networks.iter();
    Ok(Target {
        networks: networks.filter_map(|text| text.parse().ok()).collect(),
        only_networks: false,
        tls: Tls {
            ca: tls.ca,
            certificate: tls.certificate,
            key,
        },
        proxy: match connection.proxy.as_str() {
            "" => None,
            proxy => Some(url(proxy, "the connection's `proxy`")?),
        },
    })
}

/// Parses a URL of a connection. `what` names it.
pub(crate) fn url(text: &str, what: &str) -> Result<Url, ErrorRow> {
    Url::parse(text).map_err(|error| {
        let message = format!("{what} is not a URL: {error}");
        fatal("HTTP_CONNECTION_INVALID", message)
    })
}
