//! The agents of all tenants, prepared for the look-up of a machine's token.
//!
//! These tokens are apart from those of accounts. So no method accepts them unless it asks for a machine.

use std::{collections::HashMap, sync::Arc};

use tidemill_core::{
    command::{AgentRoutes, RoutedAgent},
    resource::fail_after_ms,
};
use tidemill_proto::v1::Agent;
use tidemill_types::{Permissions, Scope, TenantId, agent::machine_account};

use super::TokenHash;

/// A machine that has joined an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownMachine {
    /// Its tenant and its name in the journal. It has no permissions.
    pub scope: Scope,
    /// Name of its agent.
    pub agent: String,
    /// Its name within the agent.
    pub name: String,
    /// Stands for the machine at the leaders of partitions.
    pub id: u64,
}

/// The agents in a [`Table`](super::Table).
#[derive(Clone, Default)]
pub struct Agents {
    pub(crate) machines: HashMap<TokenHash, KnownMachine>,
    /// The tenant and the agent of each invitation, also of those that no longer work.
    pub(crate) invitations: HashMap<TokenHash, (TenantId, String)>,
    /// The agents and their connections, for the leaders of partitions.
    pub routes: Arc<AgentRoutes>,
}

impl Agents {
    pub(super) fn retain(&mut self, keeps: impl Fn(TenantId) -> bool) {
        self.machines
            .retain(|_, machine| keeps(machine.scope.tenant));
        self.invitations.retain(|_, (tenant, _)| keeps(*tenant));
        Arc::make_mut(&mut self.routes).retain(keeps);
    }

    /// Adds an agent with the names of the connections that use it.
    pub(crate) fn add(
        &mut self,
        tenant: TenantId,
        name: &str,
        agent: &Agent,
        connections: Vec<Arc<str>>,
    ) {
        let hash = |bytes: &[u8]| bytes.try_into().ok().map(TokenHash);
        for machine in &agent.machines {
            let known = KnownMachine {
                scope: machine_scope(tenant, name, &machine.name),
                agent: name.to_owned(),
                name: machine.name.clone(),
                id: machine.id,
            };
            let hashes = machine
                .token
                .iter()
                .flat_map(|token| [hash(&token.hash), hash(&token.previous_hash)]);
            self.machines
                .extend(hashes.flatten().map(|hash| (hash, known.clone())));
        }
        let invitations = agent
            .invitations
            .iter()
            .filter_map(|invitation| hash(&invitation.hash));
        self.invitations
            .extend(invitations.map(|hash| (hash, (tenant, name.to_owned()))));
        let routed = RoutedAgent {
            fail_after_ms: fail_after_ms(agent),
            machines: agent.machines.iter().map(|machine| machine.id).collect(),
            connections,
        };
        Arc::make_mut(&mut self.routes).add(tenant, name, routed);
    }
}

/// Returns the scope of a machine.
pub fn machine_scope(tenant: TenantId, agent: &str, machine: &str) -> Scope {
    Scope {
        tenant,
        actor: machine_account(agent, machine).into(),
        permissions: Permissions::default(),
        ..Scope::open()
    }
}
