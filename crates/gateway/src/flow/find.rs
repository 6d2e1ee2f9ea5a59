//! Finds flows by id or name, in this node's copy of the catalog or at the catalog's leader.

use bytes::Bytes;
use tidemill_core::{Partition, Rejection, Rows, catalog::FlowIn};
use tidemill_leader::{
    actor::{AskError, PartitionHandle},
    checks::{CheckResult, Checks, FlowRef},
    route::Origin,
    rows::{damaged, get},
    scoped::Scoped,
};
use tidemill_proto::{convert, v1};
use tidemill_rows::table::{flow_draft_key, flow_source_key};
use tidemill_types::FlowId;
use tonic::Status;

use crate::{
    Caller,
    call::{follows_catalog, stale},
    parts,
};

/// Reads the draft of a flow, which is canonical JSON.
pub(super) fn draft(rows: &dyn Rows, id: FlowId) -> CheckResult<Bytes> {
    get(rows, &flow_draft_key(id))?
        .ok_or_else(|| AskError::Corrupt(format!("the draft of {id} is missing")))
}

/// Reads the draft (version 0) or a version as its author wrote it. Empty if that was JSON.
pub(super) fn source(rows: &dyn Rows, id: FlowId, version: u32) -> CheckResult<String> {
    let source = get(rows, &flow_source_key(id, version))?.unwrap_or_default();
    String::from_utf8(source.into()).map_err(damaged)
}

/// Reads a flow in the API's format, optionally with its draft.
pub fn api_flow(rows: &Scoped, flow: &FlowRef, with_document: bool) -> CheckResult<v1::Flow> {
    let FlowIn {
        flow: id,
        row,
        environment,
    } = rows.flow_in(flow)?;
    let deployments = rows.deployments(id, &row)?;
    let flow = convert::flow_without_draft(id, row, &environment, &deployments);
    let (_, _, own) = rows.flow(&FlowRef::Id(id))?;
    let mut flow = convert::with_draft(flow, &draft(&own, id)?, with_document);
    if with_document {
        flow.source = source(&own, id, 0)?;
    }
    Ok(flow)
}

/// Checks the environment to which a client limits a list of executions. A flow in the request replaces it.
pub fn check_filter(caller: &Caller, has_flow: bool, environment: &mut String) -> CheckResult<()> {
    if has_flow {
        environment.clear();
    } else if caller.origin == Origin::Client {
        stale(&caller.gateway.node.catalog, &caller.scope)
            .environment("environment", environment)?;
    }
    Ok(())
}

/// Returns the id of a flow in the environment that the caller names. Looks up names in this node's copy of the catalog first, which can be outdated.
/// With `fresh`, always asks the catalog's leader: use it when the first result turned out to be wrong.
/// A node that does not follow the catalog asks the leader for every name.
pub async fn resolve(caller: &Caller, flow: &FlowRef, fresh: bool) -> Result<FlowId, Status> {
    if !fresh {
        match flow {
            FlowRef::Id(id) => return Ok(*id),
            FlowRef::Name(_) if !follows_catalog(&caller.gateway) => {}
            FlowRef::Name(name) => {
                let (gateway, tenant) = (&caller.gateway, caller.scope.tenant);
                let catalog = &gateway.node.catalog;
                let applied = catalog.applied();
                if let Some(id) = gateway.flows.get(tenant, name, applied) {
                    return Ok(id);
                }
                // If this copy is damaged, the leader still knows the flow.
                let known = stale(catalog, &caller.scope).named_flow(name);
                if let Ok(Some(found)) = known
                    && let Some(id) = found.deployment_id()
                {
                    // Everybody in the tenant gets ids from the cache, so private flows must not be in it.
                    if !found.row.owners.is_private {
                        gateway.flows.note(tenant, name, id, applied);
                    }
                    return Ok(id);
                }
            }
        }
    }
    // Boxed, because most starts do not need this large future.
    Box::pin(id_at_leader(caller, flow)).await
}

/// Asks the catalog's leader for the id of a flow. Returns an error if the flow does not exist.
async fn id_at_leader(caller: &Caller, flow: &FlowRef) -> Result<FlowId, Status> {
    let found = parts::flow(caller, flow.to_string()).await?;
    if found.id.is_empty() {
        return Err(AskError::Rejected(Rejection::NotDeployed(found.name)).into());
    }
    found.id.parse().map_err(|_| {
        let reason = "the catalog's leader returned a flow without id";
        AskError::Corrupt(reason.into()).into()
    })
}

/// A flow whose home partition answers a request.
pub struct HomeFlow {
    pub id: FlowId,
    /// The flow as the client has named it.
    pub given: FlowRef,
}

/// Finds a flow and its home partition. Replaces the flow's name in the request by its id, for the partition's leader.
/// `fresh` has the same meaning as for [`resolve`].
pub async fn find_home<'a>(
    caller: &'a Caller,
    flow: &mut String,
    fresh: bool,
) -> Result<(&'a PartitionHandle<Partition>, HomeFlow), Status> {
    let given = Checks::flow("flow", flow)?;
    // A request of another node already has the id.
    let fresh = fresh && caller.origin == Origin::Client;
    let id = resolve(caller, &given, fresh).await?;
    let Some(home) = caller.gateway.node.partition(id.partition()) else {
        let not_found = Rejection::FlowNotFound(flow.clone());
        return Err(AskError::Rejected(not_found).into());
    };
    *flow = id.to_string();
    Ok((home, HomeFlow { id, given }))
}
