//! Seals and root keys between nodes.

use std::{sync::Arc, time::Duration};

use tidemill_core::command::CatalogCommand;
use tidemill_leader::{checks::CheckResult, peer::PeerCall, rows::damaged};
use tidemill_proto::peer::v1::{
    GetRootKeysRequest, GetRootKeysResponse, GetSealRequest, GetSealResponse, Seal as SealMessage,
};
use tidemill_rows::table::Seal;
use tidemill_types::{NodeId, Scope, TenantId};
use tokio::time::timeout;
use tonic::Status;

use super::rows;
use crate::Node;
use crate::rows::committed;

/// Maximum time for the answer of another node.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Returns the newest seal of a tenant. If it has none, adds `candidate`. Works on every node.
pub(super) async fn newest_seal(
    node: &Arc<Node>,
    tenant: TenantId,
    candidate: Seal,
) -> Result<Seal, Status> {
    let request = GetSealRequest {
        tenant: tenant.0,
        candidate: Some(message(candidate)),
    };
    Ok(seal(request.ask_catalog(node).await?.seal))
}

impl PeerCall<Node> for GetSealRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<GetSealResponse> {
        let (catalog, tenant) = (&node.catalog, TenantId(self.tenant));
        let mut seals = rows::seals(&committed(catalog).await?, tenant)?.seals;
        if seals.is_empty() {
            let seal = seal(self.candidate);
            catalog
                .ask(CatalogCommand::AddSeal { tenant, seal })
                .await?;
            // Another request may have been faster.
            seals = rows::seals(&rows::applied(catalog), tenant)?.seals;
        }
        let newest = seals
            .pop()
            .ok_or_else(|| damaged("the seal that was just added"))?;
        let seal = Some(message(newest));
        Ok(GetSealResponse { seal })
    }
}

/// Returns the ids of a node's root keys, or `None` if the node cannot be reached.
pub(super) async fn root_keys(node: &Arc<Node>, member: NodeId) -> Option<Vec<String>> {
    let answer = timeout(ANSWER_MAX, GetRootKeysRequest {}.ask_member(node, member)).await;
    Some(answer.ok()?.ok()?.ids)
}

impl PeerCall<Node> for GetRootKeysRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<GetRootKeysResponse> {
        let ids = node.secrets.roots.ids();
        Ok(GetRootKeysResponse { ids })
    }
}

fn message(seal: Seal) -> SealMessage {
    let Seal {
        number,
        root,
        wrapped,
    } = seal;
    SealMessage {
        number,
        root,
        wrapped,
    }
}

fn seal(message: Option<SealMessage>) -> Seal {
    let SealMessage {
        number,
        root,
        wrapped,
    } = message.unwrap_or_default();
    Seal {
        number,
        root,
        wrapped,
    }
}
