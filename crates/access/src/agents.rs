//! The machines of agents: finds them by their tokens, and lets the leader of the catalog change them.

use std::sync::Arc;

use axum::http::HeaderMap;
use bytes::Bytes;
use tidemill_core::command::{AgentChange, CatalogCommand, ChangeAgent};
use tidemill_leader::{
    checks::{CheckResult, invalid},
    peer::{PeerCall, required},
};
use tidemill_proto::{
    peer::v1::{ChangeAgentRequest, ChangeAgentResponse, change_agent_request::Change},
    v1::Agent,
};
use tidemill_types::{Scope, TenantId};
use tonic::Status;

pub use crate::table::{KnownMachine, machine_scope};
use crate::{Access, Credential, Node, Refusal, SignedIn, TokenHash, enforce_everywhere, rows};

impl Access {
    /// Finds the machine that has sent a request. Machines need their tokens also where other callers need none.
    pub async fn sign_in_machine(&self, headers: &HeaderMap) -> Result<SignedIn, Refusal> {
        let token = TokenHash::of_request(headers)?;
        self.find_new(|| self.look_up_machine(&token)).await
    }

    pub(super) fn look_up_machine(&self, token: &TokenHash) -> Result<SignedIn, Refusal> {
        let table = self.table();
        let machine = table.agents.machines.get(token).ok_or(Refusal::Unknown)?;
        Ok(SignedIn::without_token(machine.scope.clone()).with_token(*token, table.revision))
    }

    /// Returns the machine that has signed in, and the hash of its token.
    pub fn machine(
        &self,
        credential: Option<Credential>,
    ) -> Result<(KnownMachine, Bytes), Refusal> {
        let token = credential.ok_or(Refusal::NoToken)?.token;
        let machine = self.table().agents.machines.get(&token).cloned();
        Ok((machine.ok_or(Refusal::Unknown)?, token.to_bytes()))
    }

    /// Rejects the hash of a new token if a machine outside of this agent has it. Machines choose their tokens, so one could
    /// otherwise make a machine of another tenant work for it. The catalog compares the machines of one agent.
    pub fn check_new_token(&self, tenant: TenantId, agent: &str, hash: &[u8]) -> CheckResult<()> {
        let table = self.table();
        let owner = hash
            .try_into()
            .ok()
            .and_then(|hash| table.agents.machines.get(&TokenHash(hash)));
        if owner.is_some_and(|owner| (owner.scope.tenant, owner.agent.as_str()) != (tenant, agent))
        {
            return Err(invalid("token_hash", "must be the SHA-256 of a new token"));
        }
        Ok(())
    }

    /// Returns the tenant and the agent of an invitation. The catalog decides whether it still works.
    pub async fn invited_to(&self, invitation: &TokenHash) -> Result<(TenantId, String), Refusal> {
        let look_up = || {
            self.table()
                .agents
                .invitations
                .get(invitation)
                .cloned()
                .ok_or(Refusal::Unknown)
        };
        match look_up() {
            Err(_) if self.rounds.join().await => look_up(),
            Err(_) => Err(Refusal::Behind),
            known => known,
        }
    }
}

/// Returns an agent as this node knows it, with its hashes. An agent that does not exist has no machines.
pub fn stored(node: &Node, tenant: TenantId, name: &str) -> CheckResult<Agent> {
    rows::agent(&rows::applied(&node.catalog), tenant, name)
}

/// Changes an agent. Works on every node.
pub async fn change(
    node: &Arc<Node>,
    scope: &Scope,
    agent: &str,
    request_id: &str,
    change: Change,
) -> Result<ChangeAgentResponse, Status> {
    let request = ChangeAgentRequest {
        agent: agent.to_owned(),
        request_id: request_id.to_owned(),
        change: Some(change),
    };
    request.ask_leader(node, &node.catalog, Some(scope)).await
}

impl PeerCall<Node> for ChangeAgentRequest {
    async fn serve(
        self,
        node: &Arc<Node>,
        client: Option<&Scope>,
    ) -> CheckResult<ChangeAgentResponse> {
        let scope = required(client)?;
        let ChangeAgentRequest {
            agent,
            request_id,
            change,
        } = self;
        let change = match change
            .ok_or_else(|| invalid("change", "is unknown to the leader of the catalog"))?
        {
            Change::Invite(hash) => AgentChange::Invite(hash),
            Change::Join(join) => AgentChange::Join {
                invitation: join.invitation,
                name: join.name,
                id: join.id,
                token: join.token,
            },
            Change::Remove(name) => AgentChange::Remove(name),
            Change::Connect(connect) => AgentChange::Connect {
                token: connect.token,
                hello: connect.hello.unwrap_or_default(),
                is_connected: connect.is_connected,
            },
            Change::Seen(seen) => AgentChange::Seen {
                id: seen.id,
                error: seen.error,
            },
            Change::Renew(renew) => AgentChange::Renew {
                token: renew.token,
                number: renew.number,
                next: renew.next,
            },
        };
        let tenant = scope.tenant;
        let command = ChangeAgent {
            scope,
            agent: agent.clone(),
            request_id,
            change,
        };
        let changed = node
            .catalog
            .ask(CatalogCommand::ChangeAgent(command))
            .await?
            .changed;
        enforce_everywhere(node).await;
        Ok(ChangeAgentResponse {
            changed,
            agent: Some(stored(node, tenant, &agent)?),
        })
    }
}
