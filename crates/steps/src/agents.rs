//! Serves agents apart from their streams, which are in `work/agent.rs`. A node tells the leaders of partitions
//! which connections use them, asks who is connected, and lets machines send requests that belong to no step.

mod relay;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use secrecy::ExposeSecret as _;
use tidemill_access::secrets::{Credentials, CredentialsError};
use tidemill_core::{
    Partition,
    command::{PartitionCommand, PartitionReply},
};
use tidemill_leader::{
    actor::PartitionHandle, checks::CheckResult, peer::PeerCall, route::CallKind,
};
use tidemill_proto::{
    peer::v1::{
        AgentPresence, FindMachinesRequest, FindMachinesResponse, GetPresenceRequest,
        GetPresenceResponse, SendRequestRequest,
    },
    v1::{AgentAnswer, AgentConnection, Connection, ConnectionAuth},
};
use tidemill_types::{Scope, TenantId};
use tokio::time::sleep;
use tonic::Status;

pub(crate) use self::relay::{Asked, relays};
pub use self::relay::{Machines, Relay, ask_machine};
use crate::Node;

/// Code of steps that cannot use their connection, because it has an agent.
pub(crate) const AT_AGENT: &str = "CONNECTION_AT_AGENT";
/// How long a step stays at a place that its connection has just left. In this time, its leader learns the new place.
pub(crate) const MOVED_PAUSE: Duration = Duration::from_millis(200);
/// Time between two counts of the absent agents.
const COUNT_EVERY: Duration = Duration::from_secs(10);

/// Returns the error of a step whose second connection is used at another place than its first one.
pub(crate) fn apart(second: &str) -> CredentialsError {
    CredentialsError {
        code: AT_AGENT,
        message: format!(
            "one machine reads and writes the file, so the connection {second:?} needs the same `agent` as that of the node"
        ),
        is_retryable: false,
    }
}

/// Tells the leader of a partition the agents, the pauses and the alerts that this node knows.
pub(crate) async fn tell_routes(
    node: &Node,
    partition: &PartitionHandle<Partition>,
) -> CheckResult<()> {
    let table = node.access.table();
    let (revision, routes, alerts) = (
        table.revision,
        Arc::clone(&table.agents.routes),
        Arc::clone(&table.alerts),
    );
    drop(table);
    partition
        .tell(PartitionCommand::RouteAgents { revision, routes })
        .await?;
    let console = format!("{}/console", tidemill_access::public_url(node));
    partition
        .tell(PartitionCommand::SetAlerts {
            revision,
            alerts,
            console,
        })
        .await
}

/// Sends each change of them to the partitions that this node leads. Runs until it is dropped.
pub(crate) async fn send_routes(node: &Node) {
    let mut changes = node.access.changes();
    loop {
        // A new leader gets them when the first gateway attaches.
        let told = node
            .partitions
            .iter()
            .map(|partition| tell_routes(node, partition));
        futures::future::join_all(told).await;
        // Cannot fail, because the node has the sender.
        let _ = changes.changed().await;
    }
}

/// Returns the first partition with a leader. All leaders know the same machines.
pub fn first_led(node: &Node) -> &PartitionHandle<Partition> {
    let mut partitions = node.partitions.iter();
    let led = partitions.find(|partition| partition.leadership().borrow().leader.is_some());
    led.unwrap_or(&node.partitions[0])
}

/// Counts the absent agents of all tenants while this node leads [`first_led`]. Runs until it is dropped.
pub(crate) async fn count_absent(node: &Arc<Node>) {
    loop {
        sleep(COUNT_EVERY).await;
        let partition = first_led(node);
        let mut joined: BTreeMap<TenantId, Vec<String>> = BTreeMap::new();
        if partition.leadership().borrow().is_self {
            let routes = Arc::clone(&node.access.table().agents.routes);
            for (tenant, name, _) in routes
                .all()
                .filter(|(.., agent)| !agent.machines.is_empty())
            {
                joined.entry(tenant).or_default().push(name.to_owned());
            }
        }
        let mut absent = 0;
        for (tenant, names) in joined {
            // If the node has stopped leading, the next leader counts.
            let known = presence(node, partition, tenant, &names)
                .await
                .unwrap_or_default();
            absent += known
                .iter()
                .filter(|agent| agent.connected.is_empty())
                .count();
        }
        node.metrics.agents_absent.set(absent as f64);
    }
}

/// Returns what a machine needs of a connection, without the credentials.
pub(crate) fn for_machine(name: &str, found: &Credentials) -> AgentConnection {
    let own = &found.connection;
    let mut tls = own.tls.clone();
    if let Some(tls) = &mut tls {
        tls.key = found
            .secret("tls.key")
            .map(|key| key.expose_secret().to_owned());
    }
    let settings = Connection {
        base_url: own.base_url.clone(),
        headers: own.headers.clone(),
        tls,
        rate_limit: own.rate_limit.clone(),
        idempotency_header: own.idempotency_header.clone(),
        idempotency_time: own.idempotency_time.clone(),
        expired_status: own.expired_status.clone(),
        proxy: own.proxy.clone(),
        auth: own.auth.as_ref().map(|auth| ConnectionAuth {
            r#type: auth.r#type.clone(),
            username: auth.username.clone(),
            login: auth.login.clone(),
            ..ConnectionAuth::default()
        }),
        idempotency_table: own.idempotency_table.clone(),
        max_connections: own.max_connections,
        endpoint: own.endpoint.clone(),
        host_key: own.host_key.clone(),
        from: own.from.clone(),
        ..Connection::default()
    };
    AgentConnection {
        name: name.to_owned(),
        changed_at_us: found.changed_at.0,
        settings: Some(settings),
        ..AgentConnection::default()
    }
}

/// Asks the leader of a partition what it knows of these agents. Returns one answer for each.
pub async fn presence(
    node: &Arc<Node>,
    partition: &PartitionHandle<Partition>,
    tenant: TenantId,
    agents: &[String],
) -> Result<Vec<AgentPresence>, Status> {
    let request = GetPresenceRequest {
        partition: partition.partition().0.into(),
        tenant: tenant.0,
        agents: agents.to_vec(),
    };
    Ok(request.ask_leader(node, partition, None).await?.agents)
}

impl PeerCall<Node> for GetPresenceRequest {
    const KIND: CallKind = CallKind::Read;

    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<GetPresenceResponse> {
        let partition = node.named_partition(self.partition)?;
        let command = PartitionCommand::ListAgents {
            tenant: TenantId(self.tenant),
            names: self.agents,
        };
        let PartitionReply::Agents(agents) = partition.ask(command).await? else {
            unreachable!("unexpected reply to a list of agents");
        };
        let agents = agents.into_iter().map(|agent| AgentPresence {
            connected: agent.connected,
            with_code: agent.with_code,
            running: agent
                .running
                .into_iter()
                .map(|(id, steps)| (id, steps as u64))
                .collect(),
            waiting: agent.waiting as u64,
        });
        let agents = agents.collect();
        Ok(GetPresenceResponse { agents })
    }
}

impl PeerCall<Node> for FindMachinesRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<FindMachinesResponse> {
        let (tenant, mut machines) = (TenantId(self.tenant), self.machines);
        machines.retain(|id| node.machines.get(tenant, *id).is_some());
        Ok(FindMachinesResponse { machines })
    }
}

impl PeerCall<Node> for SendRequestRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<AgentAnswer> {
        let stream = node.machines.get(TenantId(self.tenant), self.machine);
        Ok(relay::ask(stream.as_ref(), self.request.unwrap_or_default()).await)
    }
}
