//! Access control between nodes: the leader of the catalog waits until all others enforce a change.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures::future::join_all;
use tidemill_leader::{checks::invalid, route::CallKind};
use tidemill_proto::peer::v1::{
    AdmitPersonRequest, AdmitPersonResponse, AnswerLoginRequest, AnswerLoginResponse,
    ChangeAgentRequest, ChangeAgentResponse, EnforceAccessRequest, EnforceAccessResponse,
    GetAccessRevisionRequest, GetAccessRevisionResponse, GetFlowTenantRequest,
    GetFlowTenantResponse, LogInRequest, LogInResponse, RecoverAdminRequest, RecoverAdminResponse,
    ReportTokensRequest, ReportTokensResponse,
    catalog_access_service_client::CatalogAccessServiceClient,
    catalog_access_service_server::CatalogAccessService,
};
use tidemill_replica::PeerChannel;
use tidemill_types::{FlowId, NodeId, TenantId};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::{admit, device, last_use, log_in, rows};
use crate::{Node, PeerService, admin};

/// How long a change of an account waits for the other nodes. A node that answers later enforces the change as soon as
/// it hears from the catalog.
const ENFORCED_MAX: Duration = Duration::from_secs(1);

/// Waits until all nodes that can be reached enforce the changes so far, so that a revoked token no longer works when
/// its deletion is answered. Call it on the leader of the catalog after a change of a resource. Returns at once if the
/// change does not concern access control.
pub async fn enforce_everywhere(node: &Node) {
    let Ok(revision) = rows::revision(&rows::applied(&node.catalog)) else {
        // The rows are damaged, so this node rejects all tokens.
        return;
    };
    if node.access.announced.load(Relaxed) >= revision {
        return;
    }
    let members = node.replica.members().into_iter();
    let answers = members.map(|member| async move {
        let enforced = timeout(ENFORCED_MAX, enforces(node, member.id, revision)).await;
        (enforced != Ok(true)).then_some(member.id.0)
    });
    let silent: Vec<u64> = join_all(answers).await.into_iter().flatten().collect();
    if !silent.is_empty() {
        tracing::warn!(nodes = ?silent, "some nodes have not confirmed a change of accounts or tokens in time");
    }
    node.access.announced.fetch_max(revision, Relaxed);
}

/// Waits until a node enforces the changes up to this revision. Returns false if it cannot be reached.
async fn enforces(node: &Node, member: NodeId, revision: u64) -> bool {
    if member == node.replica.node() {
        node.access.enforces(revision).await;
        return true;
    }
    let Some(channel) = node.replica.peer_channel(member) else {
        return false;
    };
    let request = EnforceAccessRequest { revision };
    client(channel).enforce_access(request).await.is_ok()
}

/// Returns the tenant of a flow, or `None` if there is no such flow. Asks the leader of the catalog if this node does
/// not know the flow yet.
pub async fn tenant_of_flow(node: &Node, flow: FlowId) -> Result<Option<TenantId>, Status> {
    // If this node's copy is damaged, the leader still knows the flow.
    if let Ok(Some(tenant)) = rows::tenant_of(&rows::applied(&node.catalog), flow) {
        return Ok(Some(tenant));
    }
    let local = |catalog| rows::committed_tenant_of(catalog, flow);
    let remote = |channel| async move {
        let flow_id = flow.to_string();
        let mut leader = client(channel);
        let answer = leader.get_flow_tenant(GetFlowTenantRequest { flow_id });
        let answer = answer.await.map(Response::into_inner);
        answer.map(|answer| answer.tenant.map(TenantId))
    };
    node.on_catalog(CallKind::Read, local, remote).await
}

pub fn client(channel: PeerChannel) -> CatalogAccessServiceClient<PeerChannel> {
    CatalogAccessServiceClient::new(channel)
}

#[tonic::async_trait]
impl CatalogAccessService for PeerService {
    async fn get_access_revision(
        &self,
        _: Request<GetAccessRevisionRequest>,
    ) -> Result<Response<GetAccessRevisionResponse>, Status> {
        let revision = rows::committed_revision(self.node.catalog.clone()).await?;
        Ok(Response::new(GetAccessRevisionResponse { revision }))
    }

    async fn enforce_access(
        &self,
        request: Request<EnforceAccessRequest>,
    ) -> Result<Response<EnforceAccessResponse>, Status> {
        let revision = request.into_inner().revision;
        self.node.access.enforces(revision).await;
        Ok(Response::new(EnforceAccessResponse {}))
    }

    async fn recover_admin(
        &self,
        request: Request<RecoverAdminRequest>,
    ) -> Result<Response<RecoverAdminResponse>, Status> {
        let recovered = admin::recover(&self.node, request.into_inner()).await?;
        Ok(Response::new(recovered))
    }

    async fn log_in(
        &self,
        request: Request<LogInRequest>,
    ) -> Result<Response<LogInResponse>, Status> {
        let checked = log_in::check(&self.node, request.into_inner()).await?;
        Ok(Response::new(checked))
    }

    async fn admit_person(
        &self,
        request: Request<AdmitPersonRequest>,
    ) -> Result<Response<AdmitPersonResponse>, Status> {
        let admitted = admit::decide(&self.node, request.into_inner()).await?;
        Ok(Response::new(admitted))
    }

    async fn answer_login(
        &self,
        request: Request<AnswerLoginRequest>,
    ) -> Result<Response<AnswerLoginResponse>, Status> {
        let answered = device::answer(&self.node, request.into_inner()).await?;
        Ok(Response::new(answered))
    }

    async fn change_agent(
        &self,
        request: Request<ChangeAgentRequest>,
    ) -> Result<Response<ChangeAgentResponse>, Status> {
        let scope = crate::forwarded_scope(request.metadata().as_ref())?;
        let changed = crate::agents::decide(&self.node, scope, request.into_inner()).await?;
        Ok(Response::new(changed))
    }

    async fn report_tokens(
        &self,
        request: Request<ReportTokensRequest>,
    ) -> Result<Response<ReportTokensResponse>, Status> {
        let stored = last_use::store(&self.node, request.into_inner()).await?;
        Ok(Response::new(stored))
    }

    async fn get_flow_tenant(
        &self,
        request: Request<GetFlowTenantRequest>,
    ) -> Result<Response<GetFlowTenantResponse>, Status> {
        let flow = request.into_inner().flow_id.parse::<FlowId>();
        let flow = flow.map_err(|error| invalid("flow_id", error.to_string()))?;
        let tenant = rows::committed_tenant_of(self.node.catalog.clone(), flow).await?;
        Ok(Response::new(GetFlowTenantResponse {
            tenant: tenant.map(|tenant| tenant.0),
        }))
    }
}
