//! `AgentService`: the calls of people about agents, and the calls of their machines.

mod list;
mod upgrade;

use std::sync::{Arc, LazyLock};

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use tidemill_access::{
    Refusal, TokenHash,
    agents::{change, machine_scope},
};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, invalid},
};
use tidemill_node::engine::Turns;
use tidemill_proto::{
    convert::timestamp,
    peer::v1::{MachineJoins, MachineRenews, change_agent_request::Change},
    stream::Inbound,
    v1::{
        GetAuthorityRequest, GetAuthorityResponse, GetMachineCodeRequest, GetMachineCodeResponse,
        GetMachineRequest, GetMachineResponse, InviteMachineRequest, InviteMachineResponse,
        JoinAgentRequest, JoinAgentResponse, RemoveMachineRequest, RemoveMachineResponse,
        RenewMachineTokenRequest, RenewMachineTokenResponse, RunAgentRequest,
    },
};
use tidemill_steps::{
    Node,
    work::{AgentStream, WorkerGateway},
};
use tidemill_types::{
    level::Feature,
    limits::{MACHINE_NAME_CHARS_MAX, RESOURCE_NAME_CHARS_MAX},
    token::{TokenKind, TokenText, is_well_formed},
};
use tonic::Status;

pub use self::list::note_delays;
pub(crate) use self::upgrade::Programs;
use crate::{Caller, GatewayState, Handle, parts};

/// Maximum size of a request. Each has a few names and hashes.
const REQUEST_BYTES_MAX: usize = 16 * 1024;
const CERTIFICATE_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const CERTIFICATE_END: &str = "-----END CERTIFICATE-----";

/// Rejects a request until all nodes know the feature of agents that it needs.
pub fn require(node: &Node, feature: Feature) -> CheckResult<()> {
    if node.replica.has(feature) {
        return Ok(());
    }
    let lacks = match feature {
        Feature::Agents => "knows no agents",
        Feature::CodeAtAgents => "can neither run code at agents nor upgrade them",
        _ => "lacks this feature",
    };
    Err(AskError::Unavailable(format!(
        "a node of the cluster has an older release, which {lacks}"
    )))
}

/// Returns the certificates of the authorities that this node trusts. Empty if it has no certificate.
async fn authority(node: &Node) -> CheckResult<String> {
    static TURNS: LazyLock<Turns> = LazyLock::new(Turns::default);
    let Some(files) = &node.config.tls else {
        return Ok(String::new());
    };
    let file = files.ca.clone();
    let text = TURNS.run(move || std::fs::read_to_string(file).ok()).await;
    let text = text.ok().flatten().ok_or_else(|| {
        AskError::Unavailable("the node cannot read the file of its authority".to_owned())
    })?;
    Ok(certificates(&text))
}

/// Returns only the certificates of a PEM file. Strangers get them, and somebody may have put a key into the same file.
fn certificates(pem: &str) -> String {
    let blocks = pem.split(CERTIFICATE_BEGIN).skip(1);
    let blocks = blocks.filter_map(|block| Some(block.split_once(CERTIFICATE_END)?.0));
    blocks
        .map(|block| [CERTIFICATE_BEGIN, block, CERTIFICATE_END, "\n"].concat())
        .collect()
}

impl Handle for GetAuthorityRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(self, caller: &Caller) -> Result<GetAuthorityResponse, Status> {
        Ok(GetAuthorityResponse {
            pem: authority(&caller.gateway.node).await?,
        })
    }
}

impl Handle for InviteMachineRequest {
    type Gateway = Arc<GatewayState>;
    const BYTES_MAX: usize = REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller) -> Result<InviteMachineResponse, Status> {
        let node = &caller.gateway.node;
        Checks::text("agent", &self.agent, RESOURCE_NAME_CHARS_MAX)?;
        require(node, Feature::Agents)?;
        let pem = authority(node).await?;
        // The text never leaves this node. The leader of the catalog gets only its hash.
        let text = TokenText::new(TokenKind::Join, rand::random());
        let hash = TokenHash::of(text.expose()).to_bytes();
        let changed = change(
            node,
            &caller.scope,
            &self.agent,
            &self.request_id,
            Change::Invite(hash.clone()),
        )
        .await?;
        let mut invitations = changed.agent.unwrap_or_default().invitations.into_iter();
        Ok(InviteMachineResponse {
            invitation: text.expose().to_owned(),
            expires_at: invitations
                .find(|known| known.hash == hash)
                .and_then(|known| known.expires_at),
            authority_hash: if pem.is_empty() {
                String::new()
            } else {
                HEXLOWER.encode(&Sha256::digest(pem))
            },
        })
    }
}

impl Handle for RemoveMachineRequest {
    type Gateway = Arc<GatewayState>;
    const BYTES_MAX: usize = REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller) -> Result<RemoveMachineResponse, Status> {
        let node = &caller.gateway.node;
        Checks::text("agent", &self.agent, RESOURCE_NAME_CHARS_MAX)?;
        require(node, Feature::Agents)?;
        let removed = change(
            node,
            &caller.scope,
            &self.agent,
            &self.request_id,
            Change::Remove(self.machine),
        )
        .await?;
        Ok(RemoveMachineResponse {
            changed: removed.changed,
        })
    }
}

impl Handle for JoinAgentRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(self, caller: &Caller) -> Result<JoinAgentResponse, Status> {
        let node = &caller.gateway.node;
        Checks::text("machine", &self.machine, MACHINE_NAME_CHARS_MAX)?;
        if !is_well_formed(&self.invitation) {
            return Err(invalid("invitation", "is incomplete or mistyped").into());
        }
        let invitation = TokenHash::of(&self.invitation);
        let (tenant, agent) = match node.access.invited_to(&invitation).await {
            Err(Refusal::Unknown) => {
                let reason =
                    "does not exist in this cluster: get another one with `tidemill agent invite`";
                return Err(invalid("invitation", reason).into());
            }
            found => found?,
        };
        node.access
            .check_new_token(tenant, &agent, &self.token_hash)?;
        let scope = machine_scope(tenant, &agent, &self.machine);
        let join = MachineJoins {
            invitation: invitation.to_bytes(),
            name: self.machine,
            id: rand::random::<u64>().max(1),
            token: self.token_hash,
        };
        change(node, &scope, &agent, "", Change::Join(join)).await?;
        Ok(JoinAgentResponse { agent })
    }
}

impl Handle for GetMachineRequest {
    type Gateway = Arc<GatewayState>;
    const BYTES_MAX: usize = REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller) -> Result<GetMachineResponse, Status> {
        let node = &caller.gateway.node;
        let (machine, _) = node.access.machine(caller.credential)?;
        Ok(GetMachineResponse {
            agent: machine.agent,
            machine: machine.name,
            now: Some(timestamp((node.clock)())),
            release: env!("CARGO_PKG_VERSION").to_owned(),
        })
    }
}

impl Handle for GetMachineCodeRequest {
    type Gateway = Arc<GatewayState>;
    const BYTES_MAX: usize = REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller) -> Result<GetMachineCodeResponse, Status> {
        let fields = parts::task_fields(caller, self.task_id).await?.fields;
        Ok(GetMachineCodeResponse { fields })
    }
}

impl Handle for RenewMachineTokenRequest {
    type Gateway = Arc<GatewayState>;
    const BYTES_MAX: usize = REQUEST_BYTES_MAX;

    async fn handle(self, caller: &Caller) -> Result<RenewMachineTokenResponse, Status> {
        let node = &caller.gateway.node;
        let (machine, token) = node.access.machine(caller.credential)?;
        node.access
            .check_new_token(machine.scope.tenant, &machine.agent, &self.token_hash)?;
        let renew = MachineRenews {
            token,
            number: self.token_number,
            next: self.token_hash,
        };
        change(
            node,
            &machine.scope,
            &machine.agent,
            "",
            Change::Renew(renew),
        )
        .await?;
        Ok(RenewMachineTokenResponse {})
    }
}

/// `RunAgent`: opens the stream of a machine.
pub(super) async fn run(
    caller: Caller<Arc<WorkerGateway>>,
    inbound: Inbound<RunAgentRequest>,
) -> Result<AgentStream, Status> {
    let (machine, token) = caller.gateway.node().access.machine(caller.credential)?;
    caller.gateway.run_agent(machine, token, inbound).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_get_no_key_from_the_file_of_the_authority() {
        let key = "-----BEGIN PRIVATE KEY-----\nsecret\n-----END PRIVATE KEY-----\n";
        let certificate = format!("{CERTIFICATE_BEGIN}\nabc\n{CERTIFICATE_END}\n");
        assert_eq!(
            certificates(&format!("{key}{certificate}{key}{certificate}")),
            certificate.repeat(2)
        );
    }
}
