//! `StartTrial`: runs the draft of a flow once.
//!
//! The node that the client has called reads the draft. The catalog's leader checks whether the caller may run exactly
//! this draft, and makes sure that the home partition knows the flow and its owners. Then the draft goes to the home
//! partition.

use bytes::Bytes;
use tidemill_core::{
    Catalog, Rejection,
    command::{CatalogCommand, PrepareTrial},
};
use tidemill_flow as flow;
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, FlowRef, invalid},
    peer::PeerCall as _,
    route::Origin,
    rows::damaged,
};
use tidemill_proto::{
    peer::v1 as peer,
    v1::{Flow, StartTrialRequest, StartTrialResponse},
};
use tidemill_rows::table::Message;
use tidemill_types::{FlowId, environment::qualified, limits::FLOW_NODE_ID_CHARS_MAX};
use tonic::Status;

use super::start::check_request_id;
use crate::{Call, Caller, Found, Leader, flow::home_knows_owners, parts, unread::Held};

impl Call for StartTrialRequest {
    type Decider = Catalog;
    type Checked = (Message, Flow, Held);

    /// The draft may do what no active version does. So the caller must be allowed to activate flows.
    fn also_needs(&self) -> Option<&'static str> {
        Some("flows.control")
    }

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Checks::flow("flow", &self.flow)?;
        Checks::text("node", &self.node, FLOW_NODE_ID_CHARS_MAX)?;
        let node = &caller.gateway.node;
        let message = self.message.clone().unwrap_or_default();
        let message = Checks::message("message", message, node.config.message_bytes_max)?;
        let names = caller.hold_names(&message)?;
        let mut found = Flow::default();
        // The catalog's leader needs only the revision.
        if caller.origin == Origin::Client {
            check_request_id(&self.request_id)?;
            found = Box::pin(parts::flow(caller, self.flow.clone())).await?;
            let (expected, current) = (self.expected_revision, found.draft_revision);
            if expected != 0 && expected != current {
                let mismatch = Rejection::RevisionMismatch { expected, current };
                return Err(AskError::Rejected(mismatch).into());
            }
            self.expected_revision = current;
            self.flow = by_id(&found);
        }
        Ok((&node.catalog, (message, found, names)))
    }

    async fn serve(
        &self,
        _: &Self::Checked,
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<StartTrialResponse> {
        let command = CatalogCommand::PrepareTrial(PrepareTrial {
            scope: leader.scope.clone(),
            flow: self.flow.clone(),
            revision: self.expected_revision,
            node: self.node.clone(),
            calls_apis: self.call_apis,
        });
        let reply = leader.ask(command).await?;
        let found = leader.applied().flow_in(&FlowRef::Id(reply.flow))?;
        home_knows_owners(&leader, found.flow).await?;
        Ok(StartTrialResponse::default())
    }

    /// Starts the execution. Until now, only the home partition was prepared for it.
    async fn finish(
        &self,
        (message, found, _): &Self::Checked,
        caller: &Caller,
        prepared: Result<StartTrialResponse, Status>,
    ) -> Result<StartTrialResponse, Status> {
        prepared?;
        let parse = || document(found.document.clone(), &self.node);
        let mut flow_id = found.id.clone();
        if flow_id.is_empty() {
            // The trial is the first thing that the flow does in this environment.
            flow_id = Box::pin(parts::flow(caller, self.flow.clone())).await?.id;
        }
        let request = peer::StartTrialRequest {
            flow_id,
            document: caller.compute(parse).await?,
            node: self.node.clone(),
            message: Some(message.clone()),
            request_id: self.request_id.clone(),
            new_flow: String::new(),
            new_environment: String::new(),
        };
        let started = start_at_home(caller, request).await?;
        Ok(StartTrialResponse {
            execution_id: started.execution_id,
            request_id: self.request_id.clone(),
            created: started.created,
        })
    }
}

/// Returns a reference that means this flow even if another one gets its name.
fn by_id(flow: &Flow) -> String {
    match flow.deployments.first() {
        Some(other) if flow.id.is_empty() => qualified(&other.id, &flow.environment),
        _ => flow.id.clone(),
    }
}

/// Starts a trial in the home partition of its flow. The caller of this function has checked whether the client may run
/// the document.
pub async fn start_at_home(
    caller: &Caller,
    request: peer::StartTrialRequest,
) -> Result<peer::StartTrialResponse, Status> {
    let id: FlowId = request.flow_id.parse().map_err(damaged)?;
    let node = &caller.gateway.node;
    let Some(home) = node.partition(id.partition()) else {
        let not_found = Rejection::FlowNotFound(request.flow_id);
        return Err(AskError::Rejected(not_found).into());
    };
    request.ask_leader(node, home, Some(&caller.scope)).await
}

/// Returns the document that the trial runs: the draft, or only one of its nodes.
fn document(draft: String, node: &str) -> CheckResult<Bytes> {
    if node.is_empty() {
        return Ok(draft.into());
    }
    let draft = serde_json::from_str(&draft).map_err(damaged)?;
    let draft = flow::parse_value(&draft)
        .map_err(|problems| damaged(format!("the draft has problems: {problems:?}")))?;
    let only = flow::only_node(draft, node);
    let only = only.ok_or_else(|| invalid("node", format!("the draft has no node {node:?}")))?;
    Ok(flow::canonical_json(&only).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trial_runs_the_whole_draft_or_one_node() {
        let draft = r#"{"graph":{"edges":[{"source":"a","target":"b"}],"nodes":[{"componentId":"w","function":"f","id":"a"},{"componentId":"w","function":"f","id":"b"}]},"name":"x"}"#;
        assert_eq!(document(draft.into(), ""), Ok(Bytes::from(draft)));
        let only = r#"{"graph":{"edges":[],"nodes":[{"componentId":"w","function":"f","id":"b"}]},"name":"x"}"#;
        assert_eq!(document(draft.into(), "b"), Ok(Bytes::from(only)));
        let error = document(draft.into(), "c").expect_err("there is no node c");
        assert_eq!(error.to_string(), "node: the draft has no node \"c\"");
    }
}
