//! `PublishFlow`: publishes the draft of a flow as a version.

use tidemill_core::{Catalog, command::CatalogCommand};
use tidemill_leader::checks::{CheckResult, Checks, FlowRef};
use tidemill_proto::v1::{PublishFlowRequest, PublishFlowResponse};

use super::versions::api_version;
use crate::{Call, Caller, Found, Leader};

impl Call for PublishFlowRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Checks::flow("flow", &self.flow)?;
        Ok((&caller.gateway.node.catalog, ()))
    }

    async fn serve(&self, _: &(), leader: Leader<'_, Catalog>) -> CheckResult<PublishFlowResponse> {
        let command = CatalogCommand::Publish {
            scope: leader.scope.clone(),
            flow: self.flow.clone(),
            expected_revision: self.expected_revision,
            request_id: self.request_id.clone(),
        };
        let reply = leader.ask(command).await?;
        let flow = FlowRef::Id(reply.flow);
        Ok(PublishFlowResponse {
            version: Some(api_version(&leader.applied(), &flow, reply.version, false)?),
            created: reply.created,
        })
    }
}
