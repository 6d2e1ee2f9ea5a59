//! Commands and replies that concern agents.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use tidemill_api::v1::MachineHello;
use tidemill_types::{Scope, TenantId, Timestamp};

/// Changes the machines or the invitations of an agent.
#[derive(Clone, Debug)]
pub struct ChangeAgent {
    /// The caller: an account, or the machine itself.
    pub scope: Scope,
    /// Name of the agent.
    pub agent: String,
    /// For the journal. Only `Remove` needs it to be safe to repeat.
    pub request_id: String,
    /// The change.
    pub change: AgentChange,
}

/// A change of an agent. Tokens and invitations are given as their SHA-256.
#[derive(Clone, Debug)]
pub enum AgentChange {
    /// Adds this invitation.
    Invite(Bytes),
    /// Adds a machine, and uses up its invitation.
    Join {
        /// The invitation.
        invitation: Bytes,
        /// Name of the machine.
        name: String,
        /// A random number other than 0.
        id: u64,
        /// The first token of the machine.
        token: Bytes,
    },
    /// Removes the machine with this name.
    Remove(String),
    /// Gives a process of a machine its number, unless another process is connected.
    Connect {
        /// The token with which the machine has signed in.
        token: Bytes,
        /// The first message of the process.
        hello: MachineHello,
        /// Whether the machine has a stream already.
        is_connected: bool,
    },
    /// Notes that a machine has had a stream until now.
    Seen {
        /// Id of the machine.
        id: u64,
        /// Its last error. An empty text keeps the stored one.
        error: String,
    },
    /// Gives a machine another token.
    Renew {
        /// The token with which the machine has signed in.
        token: Bytes,
        /// Number of the newest token that the machine has heard of.
        number: u64,
        /// The new token.
        next: Bytes,
    },
}

/// An agent, as the leaders of partitions know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutedAgent {
    /// For how long steps wait while the agent is absent. `None` means until it returns.
    pub fail_after_ms: Option<u64>,
    /// Ids of its machines. Their sessions have them as [`token`](super::SessionUpdate::token).
    pub machines: Vec<u64>,
    /// Names of the connections that use it.
    pub connections: Vec<Arc<str>>,
}

/// The agents of all tenants, the connections that use them, and those that somebody has paused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentRoutes {
    agents: BTreeMap<TenantId, BTreeMap<Arc<str>, RoutedAgent>>,
    by_connection: BTreeMap<TenantId, BTreeMap<Arc<str>, Arc<str>>>,
    /// When the pause of each connection ends.
    pub pauses: BTreeMap<(TenantId, Arc<str>), Timestamp>,
}

impl AgentRoutes {
    /// Returns whether a connection is paused at this time.
    #[must_use]
    pub fn is_paused(&self, tenant: TenantId, connection: &str, now: Timestamp) -> bool {
        let until = self.pauses.get(&(tenant, connection.into()));
        until.is_some_and(|until| *until > now)
    }

    /// Adds an agent.
    pub fn add(&mut self, tenant: TenantId, name: &str, agent: RoutedAgent) {
        let name: Arc<str> = name.into();
        for connection in &agent.connections {
            let of_tenant = self.by_connection.entry(tenant).or_default();
            of_tenant.insert(connection.clone(), name.clone());
        }
        self.agents.entry(tenant).or_default().insert(name, agent);
    }

    /// Removes the agents and pauses of some tenants.
    pub fn retain(&mut self, keeps: impl Fn(TenantId) -> bool) {
        self.agents.retain(|tenant, _| keeps(*tenant));
        self.by_connection.retain(|tenant, _| keeps(*tenant));
        self.pauses.retain(|(tenant, _), _| keeps(*tenant));
    }

    /// Returns the name of the agent that sends the requests of a connection. Returns `None` if the nodes send them.
    #[must_use]
    pub fn agent_of(&self, tenant: TenantId, connection: &str) -> Option<&str> {
        Some(self.by_connection.get(&tenant)?.get(connection)?)
    }

    /// Returns true if a connection of the tenant uses an agent.
    #[must_use]
    pub fn has_agents(&self, tenant: TenantId) -> bool {
        self.by_connection.contains_key(&tenant)
    }

    /// Returns the agent with this name.
    #[must_use]
    pub fn get(&self, tenant: TenantId, name: &str) -> Option<&RoutedAgent> {
        self.agents.get(&tenant)?.get(name)
    }

    /// Returns all agents with their tenants and names.
    pub fn all(&self) -> impl Iterator<Item = (TenantId, &str, &RoutedAgent)> {
        self.agents.iter().flat_map(|(tenant, agents)| {
            agents.iter().map(|(name, agent)| (*tenant, &**name, agent))
        })
    }
}

/// The machines and steps of an agent in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentPresence {
    /// Ids of the connected machines. All partitions know the same ones.
    pub connected: Vec<u64>,
    /// Ids of those that run Python code.
    pub with_code: Vec<u64>,
    /// Number of this partition's leases, by the id of the machine.
    pub running: BTreeMap<u64, usize>,
    /// Number of this partition's steps that wait for a machine. For a while, it may include steps that were cancelled.
    pub waiting: usize,
}
