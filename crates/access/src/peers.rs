//! Access control between nodes: the leader of the catalog waits until all others enforce a change.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::join_all;
use tidemill_leader::{
    checks::{CheckResult, invalid},
    peer::PeerCall,
    route::CallKind,
};
use tidemill_proto::peer::v1::{
    EnforceAccessRequest, EnforceAccessResponse, GetAccessRevisionRequest,
    GetAccessRevisionResponse, GetFlowTenantRequest, GetFlowTenantResponse,
};
use tidemill_types::{FlowId, Scope, TenantId};
use tokio::time::timeout;
use tonic::Status;

use super::rows;
use crate::Node;

/// How long a change of an account waits for the other nodes. A node that answers later enforces the change as soon as
/// it hears from the catalog.
const ENFORCED_MAX: Duration = Duration::from_secs(1);
/// The same for the leader's own node, and for all nodes when an administrator is reset. A busy node can need seconds to
/// read the accounts of a large tenant.
const ENFORCED_SLOWLY_MAX: Duration = Duration::from_secs(4);

/// Waits until all nodes that can be reached enforce the changes so far, so that a revoked token no longer works when
/// its deletion is answered. Call it on the leader of the catalog after a change of a resource. Returns at once if the
/// change does not concern access control.
pub async fn enforce_everywhere(node: &Arc<Node>) {
    let Ok(revision) = rows::revision(&rows::applied(&node.catalog)) else {
        // The rows are damaged, so this node rejects all tokens.
        return;
    };
    if node.access.announced.load(Relaxed) < revision {
        enforce(node, revision, ENFORCED_MAX).await;
    }
}

/// Does the same, but waits longer for slow nodes, even if another change has given up on them. This is for the reset of an
/// administrator, which is rare and may lock out an attacker.
pub(super) async fn enforce_patiently(node: &Arc<Node>) {
    if let Ok(revision) = rows::revision(&rows::applied(&node.catalog)) {
        enforce(node, revision, ENFORCED_SLOWLY_MAX).await;
    }
}

async fn enforce(node: &Arc<Node>, revision: u64, for_others: Duration) {
    let members = node.replica.members().into_iter();
    let answers = members.map(|member| async move {
        let enforced = EnforceAccessRequest { revision }.ask_member(node, member.id);
        let is_own = member.id == node.replica.node();
        let time = if is_own {
            ENFORCED_SLOWLY_MAX
        } else {
            for_others
        };
        let enforced = timeout(time, enforced).await;
        (!matches!(enforced, Ok(Ok(_)))).then_some(member.id.0)
    });
    let silent: Vec<u64> = join_all(answers).await.into_iter().flatten().collect();
    if !silent.is_empty() {
        tracing::warn!(nodes = ?silent, "some nodes have not confirmed a change of accounts or tokens in time");
    }
    node.access.announced.fetch_max(revision, Relaxed);
}

/// Returns the tenant of a flow, or `None` if there is no such flow. Asks the leader of the catalog if this node does
/// not know the flow yet.
pub async fn tenant_of_flow(node: &Arc<Node>, flow: FlowId) -> Result<Option<TenantId>, Status> {
    // If this node's copy is damaged, the leader still knows the flow.
    if let Ok(Some(tenant)) = rows::tenant_of(&rows::applied(&node.catalog), flow) {
        return Ok(Some(tenant));
    }
    let flow_id = flow.to_string();
    let answer = GetFlowTenantRequest { flow_id }.ask_catalog(node).await?;
    Ok(answer.tenant.map(TenantId))
}

impl PeerCall<Node> for GetFlowTenantRequest {
    const KIND: CallKind = CallKind::Read;

    async fn serve(
        self,
        node: &Arc<Node>,
        _: Option<&Scope>,
    ) -> CheckResult<GetFlowTenantResponse> {
        let flow = self.flow_id.parse::<FlowId>();
        let flow = flow.map_err(|error| invalid("flow_id", error.to_string()))?;
        let tenant = rows::tenant_of(&rows::committed(&node.catalog).await?, flow)?;
        let tenant = tenant.map(|tenant| tenant.0);
        Ok(GetFlowTenantResponse { tenant })
    }
}

impl PeerCall<Node> for GetAccessRevisionRequest {
    const KIND: CallKind = CallKind::Read;

    async fn serve(
        self,
        node: &Arc<Node>,
        _: Option<&Scope>,
    ) -> CheckResult<GetAccessRevisionResponse> {
        let revision = rows::revision(&rows::committed(&node.catalog).await?)?;
        Ok(GetAccessRevisionResponse { revision })
    }
}

impl PeerCall<Node> for EnforceAccessRequest {
    async fn serve(
        self,
        node: &Arc<Node>,
        _: Option<&Scope>,
    ) -> CheckResult<EnforceAccessResponse> {
        node.access.enforces(self.revision).await;
        Ok(EnforceAccessResponse {})
    }
}
