//! Lets a machine send a request that belongs to no step: a test, a login, or a request for OAuth tokens.
//!
//! The machine may have its stream to any node. A request is passed on once, and never repeated: it may contain a refresh
//! token.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::future::join_all;
use tidemill_access::{agents::stored, secrets::Credentials};
use tidemill_http::{Answer, Credentials as Authentication, Failure, Request, Stage};
use tidemill_http_step::wire;
use tidemill_leader::peer::send;
use tidemill_proto::{
    peer::v1::{FindMachinesRequest, SendRequestRequest},
    v1::{AgentAnswer, AgentConnection, AgentRequest},
};
use tidemill_replica::PeerChannel;
use tidemill_types::TenantId;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::for_machine;
use crate::Node;

/// Maximum time for which another node is asked for its machines, or a machine whether it is there.
const FIND_MAX: Duration = Duration::from_secs(1);
/// Time for the way to the machine and back, in addition to the timeout of the request.
const WAY_MAX: Duration = Duration::from_secs(3);

/// A request for a machine, and the place for its answer.
pub(crate) type Asked = (AgentRequest, oneshot::Sender<AgentAnswer>);
type Streams = HashMap<(TenantId, u64), mpsc::Sender<Asked>>;

/// The machines that have a stream to this node.
#[derive(Default)]
pub struct Machines(Mutex<Streams>);

impl Machines {
    fn lock(&self) -> MutexGuard<'_, Streams> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the newest stream of a machine. It counts until its receiver is dropped.
    pub(crate) fn add(&self, tenant: TenantId, machine: u64, stream: mpsc::Sender<Asked>) {
        let mut streams = self.lock();
        streams.retain(|_, stream| !stream.is_closed());
        streams.insert((tenant, machine), stream);
    }

    pub(super) fn get(&self, tenant: TenantId, machine: u64) -> Option<mpsc::Sender<Asked>> {
        let found = self.lock().get(&(tenant, machine)).cloned();
        found.filter(|stream| !stream.is_closed())
    }
}

enum Way {
    Here(mpsc::Sender<Asked>),
    Peer {
        channel: PeerChannel,
        tenant: TenantId,
        machine: u64,
    },
    Absent,
}

impl Way {
    /// Sends a request to the machine, and waits for the answer.
    async fn ask(&self, agent: &str, sent: AgentRequest) -> AgentAnswer {
        match self {
            Self::Here(stream) => ask(Some(stream), sent).await,
            Self::Peer {
                channel,
                tenant,
                machine,
            } => {
                let wait = Duration::from_millis(sent.timeout_ms) + 2 * WAY_MAX;
                let sent = SendRequestRequest {
                    tenant: tenant.0,
                    machine: *machine,
                    request: Some(sent),
                };
                match timeout(wait, send(channel.clone(), tonic::Request::new(sent))).await {
                    Ok(Ok(answer)) => answer,
                    _ => failed(
                        Stage::Sent,
                        "the node of the agent's machine has not answered",
                    ),
                }
            }
            Self::Absent => failed(
                Stage::Connect,
                &format!("no machine of the agent {agent:?} is connected"),
            ),
        }
    }
}

/// Sends the requests of one connection from one machine.
pub struct Relay {
    /// Name of the machine.
    pub machine: String,
    agent: String,
    connection: AgentConnection,
    way: Way,
}

impl Relay {
    /// Returns a relay for an agent without a connected machine. All of its requests fail.
    pub(crate) fn absent(agent: &str) -> Self {
        Self {
            machine: String::new(),
            agent: agent.to_owned(),
            connection: AgentConnection::default(),
            way: Way::Absent,
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        !matches!(self.way, Way::Absent)
    }

    /// Returns true if the machine answers soon. The stream of a machine that is cut off or frozen stays open for a while.
    pub(crate) async fn answers(&self) -> bool {
        // Machines of all releases reject an empty request at once.
        let answer = timeout(FIND_MAX, self.way.ask(&self.agent, AgentRequest::default())).await;
        answer.is_ok_and(|answer| answer.failed_at == "request")
    }

    /// See [`Client::exchange`](tidemill_http::Client::exchange).
    pub(crate) async fn exchange(
        &self,
        request: &Request,
        authentication: &Authentication,
    ) -> Result<Answer, Failure> {
        let connection = AgentConnection {
            credentials: Some(wire::credentials(authentication)),
            ..self.connection.clone()
        };
        let sent = AgentRequest {
            connection: Some(connection),
            ..wire::agent_request(request)
        };
        let answer = self.way.ask(&self.agent, sent).await;
        wire::answer(answer, request.url.clone())
    }
}

fn failed(stage: Stage, reason: &str) -> AgentAnswer {
    wire::agent_answer(Err(Failure {
        stage,
        reason: reason.to_owned(),
    }))
}

/// Puts a request on a stream of this node, and waits for the answer.
pub(super) async fn ask(
    stream: Option<&mpsc::Sender<Asked>>,
    request: AgentRequest,
) -> AgentAnswer {
    let wait = Duration::from_millis(request.timeout_ms) + WAY_MAX;
    let (sender, answer) = oneshot::channel();
    if stream.is_none_or(|stream| stream.try_send((request, sender)).is_err()) {
        return failed(
            Stage::Busy,
            "the agent's machine has left, or has too many such requests",
        );
    }
    match timeout(wait, answer).await {
        Ok(Ok(answer)) => answer,
        _ => failed(Stage::Sent, "the agent's machine has not answered"),
    }
}

/// Returns a relay for each machine of a connection's agent.
pub(crate) async fn relays(
    node: &Node,
    tenant: TenantId,
    name: &str,
    found: &Credentials,
) -> Vec<Relay> {
    let agent = &found.connection.agent;
    if agent.is_empty() {
        return Vec::new();
    }
    // A node that cannot read the agent reaches none of its machines.
    let machines = stored(node, tenant, agent).unwrap_or_default().machines;
    let ids: Vec<u64> = machines.iter().map(|machine| machine.id).collect();
    let ways = ways(node, tenant, &ids).await;
    let relays = machines.into_iter().zip(ways).map(|(machine, way)| Relay {
        way,
        machine: machine.name,
        agent: agent.clone(),
        connection: for_machine(name, found),
    });
    relays.collect()
}

/// Passes a request to one machine of an agent, and returns its answer.
pub async fn ask_machine(
    node: &Node,
    tenant: TenantId,
    agent: &str,
    machine: u64,
    request: AgentRequest,
) -> AgentAnswer {
    let way = ways(node, tenant, &[machine]).await.pop();
    way.unwrap_or(Way::Absent).ask(agent, request).await
}

/// Finds the streams of these machines.
async fn ways(node: &Node, tenant: TenantId, machines: &[u64]) -> Vec<Way> {
    let ids = machines.iter().copied();
    let elsewhere = ids.filter(|id| node.machines.get(tenant, *id).is_none());
    let request = &FindMachinesRequest {
        tenant: tenant.0,
        machines: elsewhere.collect(),
    };
    let members = node.replica.members().into_iter();
    let others =
        members.filter(|member| member.id != node.replica.node() && !request.machines.is_empty());
    let asked = others.map(|member| async move {
        let channel = node.replica.peer_channel(member.id)?;
        let answer = send(channel.clone(), tonic::Request::new(request.clone()));
        let answer = timeout(FIND_MAX, answer).await.ok()?.ok()?;
        Some((channel, answer.machines))
    });
    let at_others: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    let way = |machine: u64| {
        let other = at_others.iter().find(|(_, ids)| ids.contains(&machine));
        match (node.machines.get(tenant, machine), other) {
            (Some(stream), _) => Way::Here(stream),
            (None, Some((channel, _))) => Way::Peer {
                channel: channel.clone(),
                tenant,
                machine,
            },
            (None, None) => Way::Absent,
        }
    };
    machines.iter().copied().map(way).collect()
}
