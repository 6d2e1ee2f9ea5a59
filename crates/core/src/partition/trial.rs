//! Handles `StartTrial`: runs the draft of a flow once.
//!
//! The partition stores the draft like a published version, with a number of its own, until the execution is removed.
//! The armed version, its schedule and the states of the flow nodes stay as they are.

use tidemill_rows::{
    Stored as _,
    journal::{NewRecord, kind, payload_hash},
    table::{
        ArmedFlowRow, ExecutionTrigger, FIRST_TRIAL_VERSION, FlowOwners, PlanVersionRow,
        plan_version_key,
    },
};
use tidemill_types::{Scope, Timestamp};

use super::{
    Partition,
    armed::{ArmedFlow, compile},
    budget::fuel_of_bytes,
    start::Identity,
    state_ids::with_state_ids,
};
use crate::{
    DecideError, Rejection,
    command::{PartitionReply, StartExecution, StartTrial},
    write_buffer::Rows,
};

impl Partition {
    pub(super) fn start_trial(
        &mut self,
        command: StartTrial,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let StartTrial {
            start,
            document,
            node,
            new_flow,
            new_environment,
        } = command;
        let start = StartExecution {
            trigger: ExecutionTrigger::Trial,
            ..start
        };
        let id = start.flow;
        // The draft may have changed since the first request, so it does not belong to the identity.
        let mut identity = Identity::new(&start, format!("trial {node}").as_bytes());
        let mut flow = self.flow_seen_by(&start.scope, id, rows)?.cloned();
        if !new_flow.is_empty() && flow.is_none() {
            let planned = planned_flow(new_flow, &start.scope, self.writes.now());
            let row = match self.armed_flow(id, rows)? {
                None => Some(ArmedFlowRow {
                    environment: new_environment,
                    ..planned
                }),
                // The push of another owner has failed.
                Some(left) if left.is_planned() && left.row.tenant == planned.tenant => {
                    Some(ArmedFlowRow {
                        owners: planned.owners,
                        deleted_at: planned.deleted_at,
                        ..left.row
                    })
                }
                Some(_) => None,
            };
            flow = row.map(|row| ArmedFlow { row });
        }
        let is_seen = flow.is_some();
        if let Some(reply) = self.started_before(&start, &mut identity, is_seen, rows)? {
            return Ok(reply);
        }
        let Some(flow) = flow.filter(|flow| flow.row.deleted_at.is_none() || flow.is_planned())
        else {
            return Err(Rejection::FlowNotFound(id.to_string()).into());
        };
        self.check_claim_of_copy(&start, rows)?;
        self.check_start(&start)?;
        self.spend(fuel_of_bytes(document.len()));
        let plan = compile(&document, &flow.row.environment)
            .map_err(|reason| Rejection::invalid("document", reason))?;
        self.spend(fuel_of_bytes(plan.expression_bytes));
        let tenant = start.scope.tenant;
        self.check_served(tenant, &flow.row.environment, &plan, true)?;
        let mut row = flow.row;
        row.trials += 1;
        let version = FIRST_TRIAL_VERSION + row.trials;
        let state_ids =
            self.state_ids_after((id, row.version), (&document, None), (version, 0), rows)?;
        let plan = with_state_ids(plan, &state_ids);
        self.plans.insert(id, version, plan, &document);
        let (scope, request_id) = (start.scope.clone(), start.request_id.clone());
        let environment = row.environment.clone();
        let reply = self.start_version(start, (version, environment), identity, rows)?;
        self.put_armed(id, row);
        let content_hash = payload_hash(&document);
        let plan = PlanVersionRow {
            document,
            content_hash,
            state_ids,
        };
        self.writes
            .put(plan_version_key(id, version), plan.to_bytes());
        self.writes.record(&NewRecord {
            tenant,
            request_id: &request_id,
            flow: Some(id),
            version,
            payload_hash: Some(content_hash),
            ..NewRecord::of(kind::FLOW_TRIED, &scope.actor)
        });
        Ok(reply)
    }
}

/// Returns the row of a flow that the catalog does not have yet. Only the caller sees its trials. Unless the catalog
/// creates the flow, everything is removed with the last trial.
fn planned_flow(name: String, scope: &Scope, now: Timestamp) -> ArmedFlowRow {
    let is_private = scope.is_account();
    ArmedFlowRow {
        name,
        tenant: scope.tenant,
        owners: FlowOwners {
            accounts: is_private
                .then(|| scope.actor.to_string())
                .into_iter()
                .collect(),
            is_private,
            revision: 0,
        },
        deleted_at: Some(now),
        ..ArmedFlowRow::default()
    }
}
