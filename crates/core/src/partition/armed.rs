//! Handles `Arm` and `Disarm`, with which the catalog starts and stops a flow in its home partition, and `ChangeOwners`.
//! Also keeps the compiled plans.

use std::sync::Arc;

use tidemill_flow::{self as flow, Plan};
use tidemill_rows::{
    Stored,
    journal::{NewRecord, kind},
    key::{after, after_prefix},
    table::{
        ArmedFlowRow, ExecutionState, FlowOwners, PlanVersionRow, Timer, TimerKind, armed_flow_key,
        execution_by_flow_key, execution_of_by_flow_key, executions_of_flow_prefix,
        plan_version_key,
    },
};
use tidemill_types::{
    FlowId, Scope, TenantId, environment::qualified, flow::FlowDocument, limits::PLANS_CACHED_MAX,
};

use super::{
    Partition, SYSTEM, budget::fuel_of_bytes, state_ids::with_state_ids, steps::is_code,
    timers::SLICE_PAUSE_MS, work::Function,
};
use crate::{
    Culprit, DecideError, Owner, Rejection,
    command::{ArmFlow, DisarmFlow, PartitionReply},
    owners::Owned as _,
    write_buffer::{Damage, Rows},
};

/// The reason why a flow rejects `Arm` or `Disarm` as busy.
const CANCELLING: &str = "cancelling its running executions";
/// Reasons in the ledger for occurrences that were not decided yet when their schedule was disarmed.
pub(super) const STOPPED: &str = "the flow was stopped";
const REPLACED: &str = "another version with another schedule was started";

/// A flow that is armed in this partition, or was armed earlier.
#[derive(Clone, Debug)]
pub(super) struct ArmedFlow {
    pub row: ArmedFlowRow,
}

impl ArmedFlow {
    /// Returns whether the flow was only tried so far, and the catalog had not created it. A deleted flow has the highest
    /// activation instead.
    pub fn is_planned(&self) -> bool {
        self.row.activation == 0 && self.row.deleted_at.is_some()
    }
}

impl Partition {
    /// Returns the row of a flow, from memory if possible.
    pub(super) fn armed_flow(
        &mut self,
        id: FlowId,
        rows: &dyn Rows,
    ) -> Result<Option<ArmedFlow>, Damage> {
        Ok(self.known_flow(id, rows)?.cloned())
    }

    /// Like [`armed_flow`](Self::armed_flow), but without a copy.
    pub(super) fn known_flow(
        &mut self,
        id: FlowId,
        rows: &dyn Rows,
    ) -> Result<Option<&ArmedFlow>, Damage> {
        if !self.flows.contains_key(&id) {
            let key = armed_flow_key(id);
            let Some(row) = self.writes.read::<ArmedFlowRow>(rows, &key)? else {
                return Ok(None);
            };
            self.keep_armed(id, row);
        }
        Ok(self.flows.get(&id))
    }

    /// Returns the row of a flow, or `None` if the caller sees no such flow in this partition. Rejects callers with the
    /// permission only for other environments.
    pub(super) fn flow_seen_by(
        &mut self,
        scope: &Scope,
        id: FlowId,
        rows: &dyn Rows,
    ) -> Result<Option<&ArmedFlow>, DecideError> {
        Ok(match self.known_flow(id, rows)? {
            Some(flow) if flow.row.is_open_to(scope)? => Some(flow),
            _ => None,
        })
    }

    /// Returns the environment of a flow that has a row in this partition.
    pub(super) fn environment_of(
        &mut self,
        id: FlowId,
        rows: &dyn Rows,
    ) -> Result<Arc<str>, Damage> {
        match self.known_flow(id, rows)? {
            Some(flow) => Ok(flow.row.environment.clone()),
            None => Err(Damage::Missing(format!("the row of {id}"))),
        }
    }

    /// Returns the tenant of a flow that has a row in this partition.
    pub(super) fn tenant_of(&mut self, id: FlowId, rows: &dyn Rows) -> Result<TenantId, Damage> {
        match self.known_flow(id, rows)? {
            Some(flow) => Ok(flow.row.tenant),
            None => Err(Damage::Missing(format!("the row of {id}"))),
        }
    }

    fn keep_armed(&mut self, id: FlowId, row: ArmedFlowRow) {
        while self.flows.len() >= PLANS_CACHED_MAX && !self.flows.contains_key(&id) {
            self.flows.pop_first();
        }
        self.flows.insert(id, ArmedFlow { row });
    }

    /// Writes a flow's row and keeps a copy in memory.
    pub(super) fn put_armed(&mut self, id: FlowId, row: ArmedFlowRow) {
        if row.deleted_at.is_none() {
            // The catalog may have created the flow while this partition was removing its trials.
            self.removals.remove(&id);
        }
        self.writes.put(armed_flow_key(id), row.to_bytes());
        self.alerts.note_change(id);
        self.keep_armed(id, row);
    }

    /// Returns the compiled plan of a version, from memory if possible.
    pub(super) fn plan(
        &mut self,
        id: FlowId,
        version: u32,
        rows: &dyn Rows,
    ) -> Result<Arc<Plan>, Damage> {
        if let Some(plan) = self.plans.get(id, version) {
            return Ok(plan);
        }
        let failure = |reason| Damage::Plan {
            flow: id,
            version,
            reason,
        };
        if let Some(reason) = self.plans.failure(id, version) {
            return Err(failure(reason.clone()));
        }
        let row = self
            .writes
            .read::<PlanVersionRow>(rows, &plan_version_key(id, version))?
            .ok_or_else(|| Damage::Missing(format!("version {version} of {id}")))?;
        let environment = self.environment_of(id, rows)?;
        self.spend(fuel_of_bytes(row.document.len()));
        let plan = compile(&row.document, &environment)
            .inspect_err(|reason| self.plans.note_failure(id, version, reason))
            .map_err(failure)?;
        self.spend(fuel_of_bytes(plan.expression_bytes));
        let plan = with_state_ids(plan, &row.state_ids);
        Ok(self.plans.insert(id, version, plan, &row.document))
    }

    pub(super) fn arm(
        &mut self,
        command: ArmFlow,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let id = command.flow;
        let (mut owners, mut name) = (needed(command.owners), command.name);
        let (mut trials, mut last) = (0, 0);
        if let Some(ArmedFlow { row }) = self.armed_flow(id, rows)? {
            (trials, last) = (row.trials, row.version);
            if row.activation > command.activation
                || (row.activation == command.activation && !row.armed)
            {
                return Err(Rejection::StaleActivation {
                    flow: id,
                    got: command.activation,
                    current: row.activation,
                }
                .into());
            }
            if row.activation == command.activation {
                return Ok(PartitionReply::Done { changed: false });
            }
            if row.cancel_at.is_some() {
                return Err(Rejection::FlowBusy {
                    flow: id,
                    with: CANCELLING,
                }
                .into());
            }
            // After a rescue, private owners can differ from those with the same revision in the catalog. But the first owners
            // are always those of the catalog: here, the check of a push has only noted its caller.
            let revision = row.owners.revision;
            if revision > 0 && (revision, row.owners.is_private) > (owners.revision, false) {
                (owners, name) = (row.owners, row.name);
            }
        }
        // Executions may still run the other document, and their steps name its nodes by number.
        let known = self.intact_version(id, command.version, rows)?;
        if known
            .as_ref()
            .is_some_and(|known| known.content_hash != command.content_hash)
        {
            let reason = "a version that the catalog has lost had the same number: change the flow, for example its description, \
                          and publish it again";
            return Err(Rejection::invalid("version", reason).into());
        }
        let plan = compile(&command.document, &command.environment)
            .map_err(|reason| Rejection::invalid("document", reason))?;
        self.check_served(
            command.tenant,
            &command.environment,
            &plan,
            command.without_workers,
        )?;
        let own = (&*command.document, known.map(|known| known.state_ids));
        let state_ids =
            self.state_ids_after((id, last), own, (command.version, command.activation), rows)?;
        let plan = with_state_ids(plan, &state_ids);
        // If another version is armed, this one replaces it. The same schedule just continues, so that no occurrence is
        // lost that is delayed by its jitter or waits for the previous execution.
        let is_same_schedule = self.has_schedule_of(id, &command.document, rows)?;
        if !is_same_schedule {
            // A new version must not cancel an occurrence of this moment. It still uses the old version.
            self.settle_schedule(id, rows)?;
            self.disarm_schedule(id, REPLACED, rows)?;
        }
        let plan = self
            .plans
            .insert(id, command.version, plan, &command.document);
        if let Some(schedule) = &plan.schedule
            && !is_same_schedule
        {
            self.arm_schedule(id, command.activation, schedule, rows)?;
        }
        let row = ArmedFlowRow {
            version: command.version,
            activation: command.activation,
            armed_at: self.writes.now(),
            armed: true,
            name,
            tenant: command.tenant,
            owners,
            trials,
            started_by: command.started_by,
            co_starters: command.co_starters,
            environment: command.environment,
            ..ArmedFlowRow::default()
        };
        self.put_armed(id, row);
        let version = PlanVersionRow {
            document: command.document,
            content_hash: command.content_hash,
            state_ids,
        };
        self.writes
            .put(plan_version_key(id, command.version), version.to_bytes());
        self.writes.record(&NewRecord {
            kind: kind::FLOW_ARMED,
            actor: SYSTEM,
            tenant: command.tenant,
            flow: Some(id),
            version: command.version,
            payload_hash: Some(command.content_hash),
            number: command.activation,
            ..NewRecord::default()
        });
        Ok(PartitionReply::Done { changed: true })
    }

    /// Returns whether the flow is armed with the same schedule as in this document.
    fn has_schedule_of(
        &mut self,
        id: FlowId,
        document: &[u8],
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let Some(armed) = self.armed_flow(id, rows)?.filter(|flow| flow.row.armed) else {
            return Ok(false);
        };
        let key = plan_version_key(id, armed.row.version);
        let version = self.writes.read::<PlanVersionRow>(rows, &key)?;
        Ok(version.is_some_and(|version| {
            schedule_in(&version.document).is_some_and(|now| schedule_in(document) == Some(now))
        }))
    }

    /// Rejects a plan with a component that no worker of the tenant serves in the environment, or with a part that an older node does
    /// not know.
    pub(super) fn check_served(
        &self,
        tenant: TenantId,
        environment: &Arc<str>,
        plan: &Plan,
        without_workers: bool,
    ) -> Result<(), Rejection> {
        Rejection::check_level(plan.newest_part.as_ref(), self.level)?;
        let has_agent = |connection: &str| {
            self.work
                .has_agent(tenant, &qualified(connection, environment))
        };
        let mut missing = Vec::new();
        for node in &plan.nodes {
            match node.builtin {
                Some(_) => {}
                None if without_workers => {}
                // Steps wait for an absent agent.
                None if is_code(node) && node.credentials_id.as_deref().is_some_and(has_agent) => {}
                None => {
                    let name = format!("{}/{}", node.component, node.function);
                    let name = qualified(&name, environment);
                    let (component, function) = (node.component.clone(), node.function.clone());
                    let function = Function::new(tenant, component, function, environment.clone());
                    if !self.work.is_served(&function) && !missing.contains(&name) {
                        missing.push(name);
                    }
                }
            }
        }
        if missing.is_empty() {
            Ok(())
        } else {
            Err(Rejection::NotServed(missing))
        }
    }

    /// Replaces the owners and the name of a flow, unless this partition knows newer ones. Adds the flow if it was never armed here.
    pub(super) fn change_owners(
        &mut self,
        id: FlowId,
        told: ArmedFlowRow,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, Damage> {
        let row = match self.armed_flow(id, rows)? {
            // The catalog has the flow now.
            Some(flow) if flow.is_planned() => ArmedFlowRow {
                deleted_at: None,
                owners: told.owners,
                name: told.name,
                ..flow.row
            },
            Some(ArmedFlow { row }) if row.owners.revision >= told.owners.revision => {
                return Ok(PartitionReply::Done { changed: false });
            }
            Some(ArmedFlow { row }) => ArmedFlowRow {
                owners: told.owners,
                name: told.name,
                ..row
            },
            None => told,
        };
        self.put_armed(id, row);
        Ok(PartitionReply::Done { changed: true })
    }

    pub(super) fn disarm(
        &mut self,
        command: DisarmFlow,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let id = command.flow;
        let known = self.armed_flow(id, rows)?;
        if let Some(ArmedFlow { row }) = &known
            && row.activation > command.activation
        {
            return Err(Rejection::StaleActivation {
                flow: id,
                got: command.activation,
                current: row.activation,
            }
            .into());
        }
        let was_armed = known.as_ref().is_some_and(|flow| flow.row.armed);
        let is_planned = known.as_ref().is_some_and(ArmedFlow::is_planned);
        let told = unarmed(
            command.tenant,
            command.name,
            command.owners,
            command.environment,
        );
        let mut row = known.map_or_else(|| told.clone(), |flow| flow.row);
        if is_planned {
            (row.deleted_at, row.owners) = (None, told.owners);
        }
        // Disarm the schedule first: its occurrences are only known while the flow is armed.
        if was_armed {
            self.disarm_schedule(id, STOPPED, rows)?;
        }
        // Write the row even if the flow was never armed here.
        // A delayed `Arm` of this activation is then rejected as stale.
        let changed = was_armed || row.activation != command.activation;
        if row.activation != command.activation {
            // Executions may have been redriven since the flow was stopped.
            row.cancels = false;
        }
        row.tenant = command.tenant;
        row.activation = command.activation;
        row.armed = false;
        let begins_cancelling = command.cancel_running && !row.cancels;
        if begins_cancelling {
            row.cancels = true;
            row.cancel_at = Some(self.writes.now());
        }
        let version = row.version;
        if changed || begins_cancelling {
            self.put_armed(id, row);
        }
        if changed {
            self.writes.record(&NewRecord {
                kind: kind::FLOW_DISARMED,
                actor: SYSTEM,
                tenant: command.tenant,
                flow: Some(id),
                version,
                number: command.activation,
                ..NewRecord::default()
            });
        }
        if begins_cancelling {
            self.cancel_slice(id, rows)?;
        }
        let is_cancelling = self
            .flows
            .get(&id)
            .is_some_and(|flow| flow.row.cancel_at.is_some());
        if is_cancelling {
            return Err(Rejection::FlowBusy {
                flow: id,
                with: CANCELLING,
            }
            .into());
        }
        Ok(PartitionReply::Done { changed })
    }

    /// Cancels running executions of a stopped flow until the batch is full. A timer continues with the rest.
    /// A deleted flow then loses its kept signals in the same way.
    pub(super) fn cancel_slice(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<(), Damage> {
        let Some(ArmedFlow { mut row }) = self.armed_flow(flow, rows)? else {
            return Ok(());
        };
        if row.cancel_at.is_none() {
            return Ok(());
        }
        // The scan below reads the executions' states from an index, so write the changes of this batch first.
        self.flush();
        let from = match row.cancelled_to {
            Some(last) => execution_by_flow_key(flow, last),
            None => executions_of_flow_prefix(flow),
        };
        let to = after_prefix(&executions_of_flow_prefix(flow));
        const PART: usize = 1_000;
        let mut from = from.to_vec();
        let mut is_done = false;
        let mut handled = 0;
        while !is_done && (handled == 0 || self.has_room()) {
            let part = self.writes.scan(rows, &from, &to, PART)?;
            is_done = part.len() < PART;
            self.spend(part.len() as u64);
            for (key, state) in part {
                // Always handle at least one execution. Reading the rows may already have used up the batch's fuel.
                if handled > 0 && !self.has_room() {
                    is_done = false;
                    break;
                }
                handled += 1;
                let is_running =
                    state.first().copied() == Some(ExecutionState::Running as u32 as u8);
                let Some(id) = execution_of_by_flow_key(&key) else {
                    continue;
                };
                if is_running {
                    let reason = cancel_reason(&row);
                    self.work_on(Culprit::Execution(id), |partition| {
                        if partition.read_outline(id, rows)? {
                            let state = ExecutionState::Cancelled;
                            partition.end_early(id, state, reason, (SYSTEM, ""), rows)?;
                        }
                        Ok(())
                    })?;
                }
                row.cancelled_to = Some(id);
                from = after(&key);
            }
        }
        if is_done && row.deleted_at.is_some() {
            let tenant = row.tenant;
            let dropped = self.drop_kept_signals(Owner { tenant, flow }, (SYSTEM, ""), rows)?;
            is_done = !dropped.has_more_signals;
        }
        row.cancel_at = None;
        if is_done {
            row.cancelled_to = None;
        } else {
            let due = self.writes.now().plus_millis(SLICE_PAUSE_MS);
            row.cancel_at = Some(due);
            self.add_timer(Timer::of_flow(TimerKind::CancelExecutions, flow, due));
        }
        self.put_armed(flow, row);
        Ok(())
    }
}

/// Returns the reason for the executions that are cancelled together with their flow.
pub(super) const fn cancel_reason(row: &ArmedFlowRow) -> &'static str {
    if row.deleted_at.is_some() {
        "the flow was deleted"
    } else {
        STOPPED
    }
}

/// Returns the row of a flow that was never armed here. Trials can run with it, so it must say who sees them, and whose
/// connections they use.
pub(super) fn unarmed(
    tenant: TenantId,
    name: String,
    owners: FlowOwners,
    environment: Arc<str>,
) -> ArmedFlowRow {
    ArmedFlowRow {
        tenant,
        name,
        owners: needed(owners),
        environment,
        ..ArmedFlowRow::default()
    }
}

/// Returns the part of the owners that a partition needs. Starts copy the row, so it should be small.
fn needed(mut owners: FlowOwners) -> FlowOwners {
    if !owners.is_private {
        owners.accounts = Vec::new();
    }
    owners
}

/// Returns the two places of a canonical document that can have a schedule. `None` if it cannot be read.
fn schedule_in(document: &[u8]) -> Option<[serde_json::Value; 2]> {
    let document: serde_json::Value = serde_json::from_slice(document).ok()?;
    Some([
        document["trigger"]["schedule"].clone(),
        document["cron"].clone(),
    ])
}

/// Compiles a document that the catalog has validated. The plan has no schedule if that is for other environments.
pub(super) fn compile(document: &[u8], environment: &str) -> Result<Plan, String> {
    let document = read_document(document)?;
    let mut plan = flow::compile(&document).map_err(|problems| first_problem(&problems))?;
    if document
        .trigger
        .schedule
        .is_some_and(|spec| !spec.fires_in(environment))
    {
        plan.schedule = None;
    }
    Ok(plan)
}

/// Reads a canonical document.
pub(super) fn read_document(document: &[u8]) -> Result<FlowDocument, String> {
    let value = serde_json::from_slice(document).map_err(|e| e.to_string())?;
    flow::parse_value(&value).map_err(|problems| first_problem(&problems))
}

fn first_problem(problems: &[flow::Problem]) -> String {
    let first = problems.first();
    first.map_or_else(String::new, |p| format!("{}: {}", p.pointer, p.message))
}
