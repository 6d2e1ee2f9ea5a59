//! `PatchFlow`: replaces top-level keys of a flow's draft, and its owners.

use tidemill_core::{
    Catalog,
    command::{CatalogCommand, PatchFlow},
};
use tidemill_leader::checks::{CheckResult, Checks, FlowRef, invalid};
use tidemill_proto::v1::{PatchFlowRequest, PatchFlowResponse};
use tidemill_types::limits::FLOW_DOCUMENT_BYTES_MAX;

use super::{find::api_flow, owners::settled};
use crate::{Call, Caller, Found, Leader};

impl Call for PatchFlowRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Checks::flow("flow", &self.flow)?;
        Checks::short_list("owners", &self.owners)?;
        let bytes = self.changes.len();
        if bytes > FLOW_DOCUMENT_BYTES_MAX {
            let reason =
                format!("has {bytes} bytes, at most {FLOW_DOCUMENT_BYTES_MAX} are allowed");
            return Err(invalid("changes", reason).into());
        }
        Ok((&caller.gateway.node.catalog, ()))
    }

    async fn serve(&self, _: &(), leader: Leader<'_, Catalog>) -> CheckResult<PatchFlowResponse> {
        let command = CatalogCommand::Patch(PatchFlow {
            scope: leader.scope.clone(),
            flow: self.flow.clone(),
            changes: self.changes.clone().into(),
            owners: self.owners.clone(),
            request_id: self.request_id.clone(),
        });
        let reply = leader.ask(command).await?;
        if !self.owners.is_empty() {
            settled(&leader, reply.flow).await?;
        }
        Ok(PatchFlowResponse {
            flow: Some(api_flow(&leader.applied(), &FlowRef::Id(reply.flow), true)?),
            changed: reply.changed,
        })
    }
}
