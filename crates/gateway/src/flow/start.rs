//! `StartFlow`: answers when the version is active, or when it could not be started.

use std::time::Duration;

use tidemill_api::Method as _;
use tidemill_core::{Catalog, command::CatalogCommand, owners::require_in};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, FlowRef},
    status::start_rejected,
    turns::no_place,
};
use tidemill_proto::v1::{Flow, FlowStatus, StartFlowRequest, StartFlowResponse};
use tidemill_types::FlowId;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::find::api_flow;
use crate::{Call, Caller, Found, Leader};

/// Maximum time to wait until a flow is active or inactive. The catalog ends a start earlier, after 30 s.
pub const SWITCH_WAIT: Duration = Duration::from_secs(35);

/// Checks that the caller may start a flow in its environment. For requests that change something else before the start.
pub fn check_start(caller: &Caller, flow: &Flow) -> Result<(), Status> {
    let checked = require_in(
        &caller.scope,
        StartFlowRequest::PERMISSION,
        &flow.environment,
    );
    Ok(checked.map_err(AskError::Rejected)?)
}

impl Call for StartFlowRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Checks::flow("flow", &self.flow)?;
        Ok((&caller.gateway.node.catalog, ()))
    }

    async fn serve(&self, _: &(), leader: Leader<'_, Catalog>) -> CheckResult<StartFlowResponse> {
        let command = CatalogCommand::Start {
            scope: leader.scope.clone(),
            flow: self.flow.clone(),
            version: self.version,
            without_workers: self.without_workers,
            request_id: self.request_id.clone(),
        };
        let reply = leader.ask(command).await?;
        Ok(StartFlowResponse {
            flow: Some(settled(&leader, reply.flow, self.no_wait).await?),
            changed: reply.changed,
        })
    }

    /// Returns an error if the catalog has accepted the command, but the version could not be started.
    async fn finish(
        &self,
        _: &(),
        _: &Caller,
        answer: Result<StartFlowResponse, Status>,
    ) -> Result<StartFlowResponse, Status> {
        let answer = answer?;
        if let (Some(flow), false) = (&answer.flow, self.no_wait)
            && let Some(reason) = not_started(flow, self.version, answer.changed)
        {
            return Err(start_rejected(reason));
        }
        Ok(answer)
    }
}

/// Returns why a flow does not run the version that a request has started. Returns `None` if it does.
pub fn not_started(flow: &Flow, version: u32, changed: bool) -> Option<&str> {
    let otherwise = match flow.status() {
        // The flow may have returned to its previous version.
        FlowStatus::Active => {
            let is_other = version != 0 && version != flow.active_version;
            if !is_other && (!changed || flow.status_reason.is_empty()) {
                return None;
            }
            "another version was started in the meantime"
        }
        FlowStatus::Inactive | FlowStatus::Stopping => "it was stopped in the meantime",
        FlowStatus::Starting | FlowStatus::Unspecified => {
            "its home partition has not answered yet; it starts as soon as the partition answers"
        }
    };
    Some(match flow.status_reason.as_str() {
        "" => otherwise,
        reason => reason,
    })
}

/// Returns the state of a flow after a command that is committed. Without `no_wait`, first waits until it has settled.
pub async fn settled(
    leader: &Leader<'_, Catalog>,
    flow: FlowId,
    no_wait: bool,
) -> CheckResult<Flow> {
    if no_wait {
        return api_flow(&leader.applied(), &FlowRef::Id(flow), false);
    }
    until_settled(leader, flow)
        .await
        .map_err(AskError::after_commit)
}

/// Waits until the flow is active or inactive, at most [`SWITCH_WAIT`]. Returns its current state.
pub async fn until_settled(leader: &Leader<'_, Catalog>, flow: FlowId) -> CheckResult<Flow> {
    let reference = &FlowRef::Id(flow);
    let deadline = Instant::now() + SWITCH_WAIT;
    let node = &leader.gateway.node;
    let mut changes = node.effects.catalog.watch(flow).ok_or_else(no_place)?;
    loop {
        changes.seen();
        let now = api_flow(&leader.read().await?, reference, false)?;
        if matches!(now.status(), FlowStatus::Active | FlowStatus::Inactive) {
            return Ok(now);
        }
        tokio::select! {
            changed = timeout_at(deadline, changes.changed()) => {
                if changed.is_err() {
                    return Ok(now);
                }
            }
            () = node.shutdown.cancelled() => {
                return Err(AskError::Unavailable("the node is shutting down".into()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_requested_version_counts_as_started() {
        let flow = |status: FlowStatus, active_version, reason: &str| Flow {
            status: status.into(),
            active_version,
            status_reason: reason.into(),
            ..Flow::default()
        };
        let all = [
            FlowStatus::Unspecified,
            FlowStatus::Inactive,
            FlowStatus::Starting,
            FlowStatus::Active,
            FlowStatus::Stopping,
        ];
        for status in all {
            let is_started =
                |version, changed| not_started(&flow(status, 2, ""), version, changed).is_none();
            let is_active = status == FlowStatus::Active;
            assert_eq!(is_started(2, true), is_active, "{status:?}");
            assert_eq!(is_started(0, true), is_active, "{status:?}");
            assert!(!is_started(3, true), "{status:?}");
            let failed = flow(status, 2, "TM0107: no worker");
            assert_eq!(not_started(&failed, 0, true), Some("TM0107: no worker"));
        }
    }
}
