//! The HTTP clients of connections.

use std::sync::Arc;

use futures::future::join_all;
use rand::seq::SliceRandom as _;
use tidemill_access::secrets::Credentials;
use tidemill_http::{Answer, Client, Credentials as Authentication, Failure, Request};
use tidemill_http_step::{error_row, fatal, target};
use tidemill_rows::table::ErrorRow;
use tidemill_types::{TenantId, environment::shown};

use crate::{
    Node,
    agents::{AT_AGENT, Relay, relays},
};

/// Sends the requests of a connection that belong to no step, such as logins.
pub enum Sender {
    Node(Arc<Client>),
    Agent(Box<Relay>),
}

impl Sender {
    /// Returns this node, or a machine of the connection's agent.
    pub async fn new(
        node: &Node,
        tenant: TenantId,
        name: &str,
        found: &Credentials,
    ) -> Result<Self, ErrorRow> {
        if found.connection.agent.is_empty() {
            return client(node, tenant, name, found).await.map(Self::Node);
        }
        let mut connected = relays(node, tenant, name, found).await;
        connected.retain(Relay::is_connected);
        if connected.is_empty() {
            return Ok(Self::Agent(Box::new(Relay::absent(
                &found.connection.agent,
            ))));
        }
        // If one machine cannot reach the API, a later attempt may use another one.
        connected.shuffle(&mut rand::rng());
        let mut chosen = 0;
        if connected.len() > 1 {
            let answers = join_all(connected.iter().map(Relay::answers)).await;
            chosen = answers
                .iter()
                .position(|answers| *answers)
                .unwrap_or(chosen);
        }
        Ok(Self::Agent(Box::new(connected.swap_remove(chosen))))
    }

    /// See [`Client::exchange`].
    pub async fn exchange(
        &self,
        request: &Request,
        authentication: &Authentication,
    ) -> Result<Answer, Failure> {
        match self {
            Self::Node(client) => client.exchange(request, authentication).await,
            Self::Agent(relay) => relay.exchange(request, authentication).await,
        }
    }
}

/// Returns this node's HTTP client of a connection. Connections with an agent have none: at the node, their addresses
/// may belong to somebody else.
pub async fn client(
    node: &Node,
    tenant: TenantId,
    name: &str,
    found: &Credentials,
) -> Result<Arc<Client>, ErrorRow> {
    if !found.connection.agent.is_empty() {
        let message = format!("the connection {name:?} has just moved to an agent");
        return Err(ErrorRow {
            fatal: false,
            ..fatal(AT_AGENT, message)
        });
    }
    let target = target(&found.connection, found.secret("tls.key").cloned())?;
    // The end decides the tier, and a plain name such as `admin@erp` would look like a test.
    let id = format!("{tenant}/connection/{name}@{}", shown(&found.environment));
    // The time and not the revision: a connection that was deleted and created again begins with the same revisions.
    let changed_at = u64::try_from(found.changed_at.0).unwrap_or_default();
    let client = node.http.client(&id, changed_at, || target);
    client.await.map_err(|problem| error_row(problem, true))
}
