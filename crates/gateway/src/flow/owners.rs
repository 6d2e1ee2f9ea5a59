//! `ChangeFlowOwners`: answers when the new owners count everywhere.

use tidemill_access as access;
use tidemill_api::Method as _;
use tidemill_core::{
    Catalog,
    command::CatalogCommand,
    owners::{Owned as _, may_take_over},
};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks},
    scoped::Scoped,
};
use tidemill_proto::{
    convert,
    v1::{ChangeFlowOwnersRequest, ChangeFlowOwnersResponse, FlowOwner},
};
use tidemill_types::FlowId;
use tokio::time::{Instant, timeout_at};

use super::start::SWITCH_WAIT;
use crate::{Call, Caller, Found, Leader};

impl Call for ChangeFlowOwnersRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        if !may_take_over(&caller.scope) {
            access::check(&caller.scope, Self::PATH, "flows.write")?;
        }
        Checks::flow("flow", &self.flow)?;
        Checks::short_list("add", &self.add)?;
        Checks::short_list("remove", &self.remove)?;
        Ok((&caller.gateway.node.catalog, ()))
    }

    async fn serve(
        &self,
        _: &(),
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<ChangeFlowOwnersResponse> {
        let command = CatalogCommand::ChangeOwners {
            scope: leader.scope.clone(),
            request: self.clone(),
        };
        let reply = leader.ask(command).await?;
        Ok(ChangeFlowOwnersResponse {
            owners: settled(&leader, reply.flow).await?,
            changed: reply.changed,
        })
    }
}

/// Waits until the home partition of a flow knows its owners, at most [`SWITCH_WAIT`]. Returns them.
pub async fn settled(leader: &Leader<'_, Catalog>, flow: FlowId) -> CheckResult<Vec<FlowOwner>> {
    let deadline = Instant::now() + SWITCH_WAIT;
    let node = &leader.gateway.node;
    let changes = node.effects.catalog.watch(flow);
    let mut changes = changes.ok_or(AskError::Unknown)?;
    loop {
        changes.seen();
        if let Some(owners) = known(&leader.read().await.map_err(AskError::after_commit)?, flow)? {
            return Ok(owners);
        }
        let changed = tokio::select! {
            changed = timeout_at(deadline, changes.changed()) => changed.is_ok(),
            () = node.shutdown.cancelled() => false,
        };
        if !changed {
            // The catalog has stored the owners, but others may still see the executions. A repeated request waits again.
            return Err(AskError::Unknown);
        }
    }
}

/// Returns the owners of a flow, or `None` if its home partition does not know them yet. The list is empty if the
/// caller may not see them.
fn known(rows: &Scoped, flow: FlowId) -> CheckResult<Option<Vec<FlowOwner>>> {
    let Some((row, is_known)) = rows.changed_flow(flow)? else {
        // The flow was deleted in the meantime.
        return Ok(Some(Vec::new()));
    };
    // A former owner can repeat an old request at any time, and must not learn who owns the flow now.
    if !row.is_seen_by(rows.scope()) && !may_take_over(rows.scope()) {
        return Ok(is_known.then(Vec::new));
    }
    Ok(is_known.then(|| convert::flow_owners(&row.owners)))
}
