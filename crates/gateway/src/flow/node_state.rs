//! `GetNodeState` and `SetPlace`: the state that a flow node keeps between executions. The leader of the flow's home partition
//! answers.

use tidemill_core::{
    Partition,
    command::{PartitionCommand, PartitionReply, SetPlace},
};
use tidemill_flow::renamed_nodes;
use tidemill_leader::{
    checks::{CheckResult, Checks, invalid},
    route::Origin,
    rows::stored,
};
use tidemill_proto::{
    convert::timestamp,
    v1::{
        GetFlowRequest, GetNodeStateRequest, GetNodeStateResponse, SetPlaceRequest,
        SetPlaceResponse,
    },
};
use tidemill_rows::table::{NodeStateRow, PlanVersionRow, node_state_key, plan_version_key};
use tidemill_types::{
    ExecutionId,
    level::Feature,
    limits::{FLOW_NODE_ID_CHARS_MAX, NODE_STATE_BYTES_MAX},
};
use tonic::{Code, Status};

use super::{HomeFlow, deploy::document, find_home};
use crate::{Call, Caller, Found, Leader, answer};

/// The codes for a document that is gone, is hidden from the caller, or is no longer valid.
const WITHOUT_DOCUMENT: [Code; 3] = [
    Code::NotFound,
    Code::PermissionDenied,
    Code::InvalidArgument,
];

impl Call for GetNodeStateRequest {
    type Decider = Partition;
    type Checked = HomeFlow;

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Checks::text("node", &self.node, FLOW_NODE_ID_CHARS_MAX)?;
        if caller.origin == Origin::Client {
            match Box::pin(former_id(caller, &self.flow, &self.node)).await {
                Ok(Some(former)) => self.node = former,
                Ok(None) => {}
                // The state can be read without these documents.
                Err(error) if WITHOUT_DOCUMENT.contains(&error.code()) => {}
                Err(error) => return Err(error),
            }
        }
        // Asks the catalog, because the home partition does not know flows that were never started.
        find_home(caller, &mut self.flow, true).await
    }

    async fn serve(
        &self,
        flow: &HomeFlow,
        leader: Leader<'_, Partition>,
    ) -> CheckResult<GetNodeStateResponse> {
        let rows = leader.read().await?;
        let Some((armed, own)) = rows.armed_flow(flow.id)? else {
            return Ok(GetNodeStateResponse::default());
        };
        let plan: Option<PlanVersionRow> = stored(&own, &plan_version_key(flow.id, armed.version))?;
        let state_ids = plan.unwrap_or_default().state_ids;
        let id = state_ids.get(&self.node).unwrap_or(&self.node);
        let row: Option<NodeStateRow> = stored(&own, &node_state_key(flow.id, id))?;
        let response = row.map(|row| GetNodeStateResponse {
            state: row.state,
            updated_at: Some(timestamp(row.updated_at)),
            execution_id: match row.by == ExecutionId::default() {
                true => String::new(),
                false => row.by.to_string(),
            },
        });
        Ok(response.unwrap_or_default())
    }
}

/// Returns the id that a node has in the version that ran last, if only the draft has this id. Its state will follow at the next start.
async fn former_id(caller: &Caller, flow: &str, node: &str) -> Result<Option<String>, Status> {
    let flow = flow.to_owned();
    let flow = answer(caller, GetFlowRequest { flow }).await?.flow;
    let Some(flow) = flow.filter(|flow| flow.last_active_version != 0) else {
        return Ok(None);
    };
    let last = document(caller, &flow, flow.last_active_version).await?;
    // `SetPlace` knows only the ids of that version, and both must mean the same node.
    if last.graph.nodes.iter().any(|one| one.id == node) {
        return Ok(None);
    }
    let find = || {
        // A draft may have problems.
        let draft = crate::documents::parse(&flow.document).ok();
        Ok(draft.and_then(|draft| {
            Some((*renamed_nodes(&last, &draft, |_| false).get(node)?).to_owned())
        }))
    };
    Ok(caller.compute(find).await?)
}

impl Call for SetPlaceRequest {
    type Decider = Partition;
    type Checked = HomeFlow;

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Checks::text("node", &self.node, FLOW_NODE_ID_CHARS_MAX)?;
        if self.place.len() > NODE_STATE_BYTES_MAX {
            let reason = format!("is too large: at most {NODE_STATE_BYTES_MAX} bytes are allowed");
            return Err(invalid("place", reason).into());
        }
        if !self.place.is_empty() {
            Checks::json("place", &self.place)?;
        }
        crate::agent::require(&caller.gateway.node, Feature::Data)?;
        find_home(caller, &mut self.flow, true).await
    }

    async fn serve(
        &self,
        flow: &HomeFlow,
        leader: Leader<'_, Partition>,
    ) -> CheckResult<SetPlaceResponse> {
        let command = PartitionCommand::SetPlace(SetPlace {
            scope: leader.scope.clone(),
            flow: flow.id,
            node: self.node.clone(),
            place: self.place.clone(),
            request_id: self.request_id.clone(),
        });
        let changed = leader.ask(command).await? == PartitionReply::Done { changed: true };
        Ok(SetPlaceResponse { changed })
    }
}
