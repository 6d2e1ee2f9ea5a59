//! Finds the flow for a request, and the settings of its webhook.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tidemill_access::tenant_of_flow;
use tidemill_flow as flow;
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, FlowRef},
    rows::{damaged, stored},
    scoped::Scoped,
};
use tidemill_proto::v1::{Flow, FlowStatus, GetFlowRequest, GetFlowVersionRequest};
use tidemill_rows::table::{
    self, FlowVersionRow, PlanVersionRow, flow_version_key, plan_version_key,
};
use tidemill_types::{FlowId, Scope, flow::WebhookTrigger, limits::PLANS_CACHED_MAX};
use tonic::{Code, Status};

use super::answer::ErrorAnswer;
use crate::{Caller, answer, call::stale, flow::resolve};

/// The trigger of an active flow.
#[derive(Debug)]
pub(super) struct Trigger {
    pub flow: FlowId,
    /// Empty for `default`.
    pub environment: String,
    /// `None` if the flow accepts no webhook requests.
    pub webhook: Option<WebhookTrigger>,
    /// Whether the log already says that answers of the flow lack headers.
    has_warned: AtomicBool,
}

impl Trigger {
    /// Returns true for the first call. Every answer of the flow would cause the same warning.
    pub fn is_first_warning(&self) -> bool {
        !self.has_warned.swap(true, Relaxed)
    }
}

/// Cache of triggers. Its entries stay valid, because versions never change.
#[derive(Default)]
pub(super) struct Triggers {
    known: Mutex<BTreeMap<(FlowId, u32), Arc<Trigger>>>,
}

impl Triggers {
    /// Returns the trigger of an active flow, by id or name. Names are those of the tenant `default`. If the id is that
    /// of another tenant's flow, `caller` belongs to this tenant from then on.
    ///
    /// Looks into this node's copy of the home partition first, or into its catalog if it has no complete copy.
    /// If the flow is armed there, that is enough: the leader checks it again at the start.
    /// If not, the flow may have become active a moment ago, so this asks the catalog's leader.
    pub async fn find(&self, caller: &mut Caller, text: &str) -> Result<Arc<Trigger>, ErrorAnswer> {
        let not_found = || ErrorAnswer::not_found(text);
        let flow = Checks::flow("flow", text).map_err(|_| not_found())?;
        let found = self.of(caller, &flow).await;
        let found = found.map_err(|status| ErrorAnswer::of(&status, text, ""))?;
        found.ok_or_else(not_found)
    }

    /// Returns `None` if the flow is not active.
    async fn of(
        &self,
        caller: &mut Caller,
        flow: &FlowRef,
    ) -> Result<Option<Arc<Trigger>>, Status> {
        let id = resolve(caller, flow, false).await?;
        let node = &caller.gateway.node;
        let Some(home) = node.partition(id.partition()) else {
            return Ok(None);
        };
        // A replica that is joining or has stopped may still have a version from long ago.
        let is_absent = home.fault().is_some()
            || (node.replica.has_plan() && node.replica.settled_group(id.partition()).is_none());
        let armed = |scope: &Scope| {
            let found = if is_absent {
                // An old trigger would refuse a request for good, or take the wrong header for its id.
                if !node.access.is_current() {
                    return None;
                }
                self.active(&stale(&node.catalog, scope), id)
            } else {
                self.armed(&stale(home, scope), id)
            };
            // If this node's copy is damaged, the other nodes still serve the partition.
            found.ok().flatten()
        };
        if let Some(trigger) = armed(&caller.scope) {
            return Ok(Some(trigger));
        }
        if let FlowRef::Id(_) = flow {
            let Some(tenant) = tenant_of_flow(node, id).await? else {
                return Ok(None);
            };
            if caller.scope.tenant != tenant {
                caller.scope.tenant = tenant;
                if let Some(trigger) = armed(&caller.scope) {
                    return Ok(Some(trigger));
                }
            }
        }
        self.at_leader(caller, flow).await
    }

    /// Returns the trigger of a flow that is armed according to these rows.
    fn armed(&self, rows: &Scoped, id: FlowId) -> CheckResult<Option<Arc<Trigger>>> {
        let Some((armed, own)) = rows.armed_flow(id)?.filter(|(row, _)| row.armed) else {
            return Ok(None);
        };
        let version = armed.version;
        if let Some(trigger) = self.known(id, version) {
            return Ok(Some(trigger));
        }
        let row: Option<PlanVersionRow> = stored(&own, &plan_version_key(id, version))?;
        let row = row.ok_or_else(|| damaged(format!("version {version} of {id} is missing")))?;
        self.keep((id, &armed.environment), version, &row.document)
            .map(Some)
    }

    /// Returns the trigger of a flow that is active according to these rows of the catalog. While another version is
    /// starting, returns `None`: the leader may already have acknowledged that one.
    fn active(&self, catalog: &Scoped, id: FlowId) -> CheckResult<Option<Arc<Trigger>>> {
        let (flow, row, own) = catalog.flow(&FlowRef::Id(id))?;
        let mut deployments = catalog.deployments(flow, &row)?.into_iter();
        let active = deployments
            .find(|(other, row)| *other == id && row.status == table::FlowStatus::Active);
        let Some((_, deployment)) = active else {
            return Ok(None);
        };
        let version = deployment.version;
        if let Some(trigger) = self.known(id, version) {
            return Ok(Some(trigger));
        }
        let row: Option<FlowVersionRow> = stored(&own, &flow_version_key(flow, version))?;
        let row = row.ok_or_else(|| damaged(format!("version {version} of {id} is missing")))?;
        self.keep((id, &deployment.environment), version, &row.document)
            .map(Some)
    }

    /// Asks the catalog's leader for the trigger. Returns `None` if the flow is not active.
    async fn at_leader(
        &self,
        caller: &Caller,
        flow: &FlowRef,
    ) -> Result<Option<Arc<Trigger>>, Status> {
        let request = GetFlowRequest {
            flow: flow.to_string(),
        };
        let found = match answer(caller, request).await {
            Ok(found) => found.flow.unwrap_or_default(),
            Err(error) if error.code() == Code::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let Ok(id) = found.id.parse::<FlowId>() else {
            return Ok(None);
        };
        let Some(version) = accepting_version(&found) else {
            return Ok(None);
        };
        if let Some(trigger) = self.known(id, version) {
            return Ok(Some(trigger));
        }
        let environment = found.environment;
        let request = GetFlowVersionRequest {
            flow: found.id,
            version,
        };
        let found = answer(caller, request).await?.version.unwrap_or_default();
        Ok(Some(self.keep(
            (id, &environment),
            version,
            found.document.as_bytes(),
        )?))
    }

    fn known(&self, flow: FlowId, version: u32) -> Option<Arc<Trigger>> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(&(flow, version)).cloned()
    }

    fn keep(
        &self,
        (flow, environment): (FlowId, &str),
        version: u32,
        document: &[u8],
    ) -> Result<Arc<Trigger>, AskError> {
        let trigger = Arc::new(trigger_of((flow, environment), version, document)?);
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        while known.len() >= PLANS_CACHED_MAX {
            known.pop_first();
        }
        known.insert((flow, version), Arc::clone(&trigger));
        Ok(trigger)
    }
}

/// Fails if the flow is private, and the caller is not one of its owners.
pub(super) async fn require_seen(caller: &Caller, flow: FlowId) -> Result<(), Status> {
    let flow = FlowRef::Id(flow);
    let catalog = &caller.gateway.node.catalog;
    let is_seen = stale(catalog, &caller.scope).flow_in(&flow).is_ok();
    if !is_seen {
        // This node may not know a new flow or a new owner yet.
        resolve(caller, &flow, true).await?;
    }
    Ok(())
}

/// Returns the version of a flow that accepts requests, if there is one.
fn accepting_version(flow: &Flow) -> Option<u32> {
    match flow.status() {
        FlowStatus::Active => Some(flow.active_version),
        // While another version is starting, the previous one accepts requests.
        _ if flow.previous_version != 0 => Some(flow.previous_version),
        // That start has failed, and the flow returns to the version that has never stopped.
        FlowStatus::Starting if !flow.status_reason.is_empty() => Some(flow.active_version),
        _ => None,
    }
}

/// Reads the trigger in the document of a version.
fn trigger_of(
    (flow, environment): (FlowId, &str),
    version: u32,
    document: &[u8],
) -> Result<Trigger, AskError> {
    let unreadable = |reason: String| {
        damaged(format!(
            "version {version} of {flow} cannot be read: {reason}"
        ))
    };
    let document =
        serde_json::from_slice(document).map_err(|error| unreadable(error.to_string()))?;
    let document = flow::parse_value(&document).map_err(|problems| {
        unreadable(
            problems
                .first()
                .map(ToString::to_string)
                .unwrap_or_default(),
        )
    })?;
    Ok(Trigger {
        flow,
        environment: environment.to_owned(),
        webhook: document.webhook(),
        has_warned: AtomicBool::new(false),
    })
}

#[cfg(test)]
mod tests {
    use tidemill_types::PartitionId;

    use super::*;

    #[test]
    fn flow_accepts_requests_while_it_returns_from_a_failed_deployment() {
        for (status, previous_version, reason, expected) in [
            (FlowStatus::Starting, 0, "", None),
            (FlowStatus::Starting, 1, "", Some(1)),
            (FlowStatus::Starting, 0, "no answer", Some(2)),
            (FlowStatus::Stopping, 0, "no answer", None),
        ] {
            let flow = Flow {
                status: status.into(),
                status_reason: reason.into(),
                active_version: 2,
                previous_version,
                ..Flow::default()
            };
            assert_eq!(accepting_version(&flow), expected, "{flow:?}");
        }
    }

    #[test]
    fn trigger_cache_is_bounded() {
        let triggers = Triggers::default();
        let document = br#"{"name": "x", "graph": {"nodes": [{"id": "a", "componentId": "c", "function": "f"}], "edges": []}}"#;
        let flow = |number| FlowId::new(0, PartitionId(1), number);
        for number in 0..PLANS_CACHED_MAX as u64 + 1 {
            let kept = triggers.keep((flow(number), ""), 1, document);
            assert_eq!(kept.expect("a version").flow, flow(number));
        }
        assert_eq!(
            triggers.known.lock().expect("not poisoned").len(),
            PLANS_CACHED_MAX
        );
        assert!(triggers.known(flow(0), 1).is_none(), "removed to make room");
        assert!(triggers.known(flow(1), 1).is_some());
    }
}
