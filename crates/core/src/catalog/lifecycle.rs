//! `Start`, `Stop` and the answers of the home partition: `inactive → starting → active → stopping → inactive`.
//!
//! To replace the version of an active flow, the flow also goes from `active` to `starting`. Its home partition runs
//! the previous version until it arms the new one, so no schedule and no webhook is missed. If the new version cannot
//! start, the previous one is armed again.
//!
//! This file has all allowed changes of a deployment's status. The catalog rejects all others. They do not write the
//! flow itself.

use tidemill_rows::{
    Stored as _,
    journal::{NewRecord, kind},
    table::{
        DeploymentRow, FlowStatus, FlowTransitionRow, FlowVersionRow, TakenBack, deployment_key,
        flow_transition_key, flow_version_key,
    },
};
use tidemill_types::{FlowId, Scope, limits::LATE_STARTS_PER_TURN_MAX};

use super::{
    Catalog, FlowIn, SYSTEM, acting::UNKNOWN_ACCOUNT, deploy::note_active, fingerprint,
    publish::parse_draft,
};
use crate::{
    DecideError, Decider as _, Rejection,
    command::{CatalogEffect, CatalogReply},
    owners::{CONTROL, require_in},
    write_buffer::{Damage, Rows},
};

/// The version that a caller wants to start.
#[derive(Debug)]
pub(super) struct Wish {
    pub version: u32,
    /// Whether the flow starts even if no worker serves its components.
    pub without_workers: bool,
    /// See [`DeploymentRow::co_starters`]. Empty if the caller has chosen the graph.
    pub co_starters: Vec<String>,
}

/// The reason of an inactive flow that its home partition has as deleted.
const DELETED: &str =
    "it was deleted, but the catalog has lost that change: delete it again before you apply it";

impl Catalog {
    pub(super) fn start(
        &mut self,
        scope: &Scope,
        flow: &str,
        version: u32,
        without_workers: bool,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let parts: [&[u8]; 3] = [
            flow.as_bytes(),
            &version.to_be_bytes(),
            &[u8::from(without_workers)],
        ];
        let fingerprint = fingerprint("start", &parts);
        if let Some(reply) = self.repeated(scope, request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let found = self.find(scope, flow, rows)?;
        let version = if version == 0 {
            // A caller without the permission must learn that first.
            require_in(scope, CONTROL, &found.environment)?;
            self.newest_to_start(&found, rows)?
        } else {
            version
        };
        let wish = Wish {
            version,
            without_workers,
            co_starters: Vec::new(),
        };
        let reply = self.start_version(scope, &found, wish, request_id, rows)?;
        // Also if nothing has changed: otherwise, a late repeat would start a flow that somebody has stopped since.
        self.remember(scope, request_id, fingerprint, &reply);
        Ok(reply)
    }

    /// Starts a version of a flow that the caller sees.
    fn start_version(
        &mut self,
        scope: &Scope,
        found: &FlowIn,
        wish: Wish,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        require_in(scope, CONTROL, &found.environment)?;
        let (id, row) = self.deployment_or_new(found, rows)?;
        let version = wish.version;
        let changed = self.check_start(scope, found, id, &row, version, rows)?;
        if changed {
            self.add_deployment(scope, found, id, request_id);
            self.begin_start(scope, id, row, wish, request_id, rows)?;
        }
        Ok(reply_of(id, version, changed))
    }

    /// Checks that a deployment can start this version. Returns false if it is starting or active already, unless
    /// it needs the caller's account for its calls.
    pub(super) fn check_start(
        &self,
        scope: &Scope,
        found: &FlowIn,
        id: FlowId,
        row: &DeploymentRow,
        version: u32,
        rows: &dyn Rows,
    ) -> Result<bool, DecideError> {
        let flow = found.flow;
        self.require_not_archived(flow, &found.row, rows)?;
        let is_running = row.status.is_running();
        if is_running
            && version == row.version
            && !self.version_would_see_more(scope, flow, row, rows)?
        {
            return Ok(false);
        }
        let needed = match row.status {
            FlowStatus::Inactive if row.reason == DELETED => Some(DELETED),
            FlowStatus::Inactive | FlowStatus::Active => None,
            FlowStatus::Starting => Some("wait until it is active, then start another version"),
            FlowStatus::Stopping => Some("wait until it is inactive, then start it"),
        };
        if let Some(needed) = needed {
            return Err(Rejection::WrongStatus {
                flow: id,
                status: row.status,
                needed,
            }
            .into());
        }
        if version == 0 {
            return Err(Rejection::NothingPublished(flow).into());
        }
        if let Some(TakenBack { by, reason, .. }) = row.taken_back(version).cloned() {
            let flow = found.name();
            return Err(Rejection::TakenBack {
                flow,
                deployment: id,
                version,
                by,
                reason,
            }
            .into());
        }
        let published: Option<FlowVersionRow> =
            self.writes.read(rows, &flow_version_key(flow, version))?;
        let Some(published) = published else {
            return Err(Rejection::VersionNotFound { flow, version }.into());
        };
        match parse_draft(flow, &published.document) {
            // Somebody may have deleted a connection that only an old version uses, or this environment may lack it.
            Ok(document) => {
                // The person who published the version was allowed to use its connections.
                let publisher = Scope {
                    tenant: row.tenant,
                    ..Scope::open()
                };
                let environment = Some(found.environment.as_str());
                self.check_connections(&publisher, &document, environment, |_| true, rows)?;
                let nodes = document.graph.nodes.iter();
                self.check_code_at_agents(row.tenant, nodes, &found.environment, rows)?;
                let newest = tidemill_flow::newest_part(&document);
                Rejection::check_level(newest.as_ref(), self.level)?;
                let schedule = document.trigger.schedule;
                if schedule.is_some_and(|schedule| !schedule.environments.is_empty()) {
                    self.require_environments("/trigger/schedule/environments")?;
                }
            }
            // This release cannot read the document. The home partition says why.
            Err(DecideError::Rejected(_)) => {}
            Err(damage) => return Err(damage),
        }
        Ok(true)
    }

    /// Begins a start that [`check_start`](Self::check_start) has allowed.
    pub(super) fn begin_start(
        &mut self,
        scope: &Scope,
        id: FlowId,
        mut row: DeploymentRow,
        wish: Wish,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        // An older release may have started the active version.
        note_active(&mut row);
        // If this start fails, the active version is armed again. It would then seem to come from a newer account that has
        // the name of its deleted starter.
        let created_at = self.created_at(row.tenant, &row.started_by, rows)?;
        if created_at.is_some_and(|at| at > row.updated_at) {
            row.started_by = "".into();
        }
        for account in &mut row.co_starters {
            if !self.exists_since(row.tenant, account, row.updated_at, rows)? {
                UNKNOWN_ACCOUNT.clone_into(account);
            }
        }
        let deadline = self.writes.now().plus_millis(self.config.start_deadline_ms);
        // An inactive flow has version 0.
        row.previous = row.version;
        row.status = FlowStatus::Starting;
        row.reason.clear();
        row.version = wish.version;
        row.activation += 1;
        row.deadline = Some(deadline);
        row.without_workers = wish.without_workers;
        row.previous_started_by = std::mem::replace(&mut row.started_by, scope.account());
        row.previous_co_starters = std::mem::replace(&mut row.co_starters, wish.co_starters);
        row.cancel_running = false;
        let actor = &scope.actor;
        self.update_uses(id, rows, |catalog| {
            catalog.transition(id, &mut row, kind::FLOW_STARTING, actor, request_id);
        })
    }

    pub(super) fn stop(
        &mut self,
        scope: &Scope,
        flow: &str,
        cancel_running: bool,
        request_id: &str,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let fingerprint = fingerprint("stop", &[flow.as_bytes(), &[u8::from(cancel_running)]]);
        if let Some(reply) = self.repeated(scope, request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let found = self.find(scope, flow, rows)?;
        require_in(scope, CONTROL, &found.environment)?;
        let id = found.deployment_id();
        let id = id.ok_or_else(|| Rejection::NotDeployed(found.name()))?;
        let mut row = self.deployment(id, rows)?;
        note_active(&mut row);
        let version = row.version;
        let is_running = row.status.is_running();
        // Executions go on when their flow is stopped, so somebody may want to cancel them later. The home partition only
        // listens to a new activation.
        let cancels_later =
            !is_running && cancel_running && !row.cancel_running && row.activation > 0;
        if cancels_later {
            row.activation += 1;
        }
        let changed = is_running || cancels_later;
        if changed {
            row.reason.clear();
            row.cancel_running = cancel_running;
            self.update_uses(id, rows, |catalog| {
                catalog.begin_stopping(id, &mut row, &scope.actor, request_id);
            })?;
        }
        let reply = reply_of(id, version, changed);
        self.remember(scope, request_id, fingerprint, &reply);
        Ok(reply)
    }

    /// Makes a flow active, because its home partition has armed it.
    pub(super) fn armed(
        &mut self,
        id: FlowId,
        activation: u64,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let mut row = self.of_activation(id, activation, rows)?;
        let changed = row.status == FlowStatus::Starting;
        if changed {
            row.status = FlowStatus::Active;
            row.deadline = None;
            row.previous = 0;
            note_active(&mut row);
            self.update_uses(id, rows, |catalog| {
                catalog.transition(id, &mut row, kind::FLOW_STARTED, SYSTEM, "");
            })?;
        }
        Ok(reply_of(id, row.version, changed))
    }

    /// Ends a start that the home partition has rejected.
    pub(super) fn arm_refused(
        &mut self,
        id: FlowId,
        activation: u64,
        reason: String,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let mut row = self.of_activation(id, activation, rows)?;
        let changed = row.status == FlowStatus::Starting;
        if changed {
            self.update_uses(id, rows, |catalog| catalog.fail_start(id, &mut row, reason))?;
        }
        Ok(reply_of(id, row.version, changed))
    }

    /// Makes a flow inactive, because its home partition has disarmed it.
    pub(super) fn disarmed(
        &mut self,
        id: FlowId,
        activation: u64,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let mut row = self.of_activation(id, activation, rows)?;
        let version = row.version;
        let changed = row.status == FlowStatus::Stopping;
        if changed {
            row.status = FlowStatus::Inactive;
            row.version = 0;
            row.cancel_running = false;
            self.update_uses(id, rows, |catalog| {
                catalog.transition(id, &mut row, kind::FLOW_STOPPED, SYSTEM, "");
            })?;
        }
        Ok(reply_of(id, version, changed))
    }

    /// Repeats the catalog's last start or stop of a flow with a higher activation than `in_home`, which its home partition has from
    /// a lost part of the catalog's history. A deletion cannot be undone, so the flow then becomes inactive.
    pub(super) fn overtake_home(
        &mut self,
        id: FlowId,
        in_home: u64,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        const CHANGED: &str = "the catalog has lost a later start or stop, so that one was undone";
        let row: Option<DeploymentRow> = self.writes.read(rows, &deployment_key(id))?;
        let mut row = row.ok_or_else(|| Rejection::FlowNotFound(id.to_string()))?;
        let is_known = row.status == FlowStatus::Inactive && row.reason == DELETED;
        let changed = in_home >= row.activation && !is_known;
        if changed {
            row.deadline = None;
            row.cancel_running = false;
            self.update_uses(id, rows, |catalog| {
                let Some(activation) = in_home.checked_add(1) else {
                    (row.status, row.version, row.previous) = (FlowStatus::Inactive, 0, 0);
                    row.reason = DELETED.into();
                    return catalog.transition(id, &mut row, kind::FLOW_STOPPED, SYSTEM, "");
                };
                (row.activation, row.reason) = (activation, CHANGED.into());
                if row.status.is_running() {
                    // The workers may not have reconnected yet.
                    (row.status, row.without_workers) = (FlowStatus::Starting, true);
                    catalog.transition(id, &mut row, kind::FLOW_STARTING, SYSTEM, "");
                } else {
                    catalog.begin_stopping(id, &mut row, SYSTEM, "");
                }
            })?;
        }
        Ok(reply_of(id, row.version, changed))
    }

    /// Ends starts whose deadline has passed, as many as fit into one batch. If there are more, `next_due` returns a
    /// past time, so that the next turn ends them.
    pub(super) fn end_late_starts(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let now = self.writes.now();
        for _ in 0..LATE_STARTS_PER_TURN_MAX {
            let Some((at, id)) = self.deadlines.first().filter(|(at, _)| *at <= now).copied()
            else {
                break;
            };
            if !self.has_room() {
                break;
            }
            self.work_on(id, |catalog| {
                let mut row = catalog.deployment(id, rows)?;
                let seconds = catalog.config.start_deadline_ms / 1_000;
                let reason = format!("its home partition did not answer within {seconds} s");
                catalog.update_uses(id, rows, |catalog| catalog.fail_start(id, &mut row, reason))
            })?;
            // The start of a flow that is set aside has no end until somebody stops the flow.
            self.deadlines.remove(&(at, id));
        }
        Ok(())
    }

    /// Ends a start. The flow returns to its previous version, if it has one. Otherwise it is `stopping` before it
    /// becomes `inactive`, so that the home partition rejects a delayed request to arm it.
    fn fail_start(&mut self, id: FlowId, row: &mut DeploymentRow, reason: String) {
        row.reason.clone_from(&reason);
        let version = row.version;
        self.record(
            row.tenant,
            id,
            NewRecord {
                version,
                detail: &reason,
                ..NewRecord::of(kind::FLOW_FAILED, SYSTEM)
            },
        );
        if row.previous == 0 {
            self.begin_stopping(id, row, SYSTEM, "");
            return;
        }
        // The home partition may have armed the new version, although its answer was lost. So arm the previous version
        // again, without a deadline: it ran until now, whatever its workers do at the moment.
        row.version = row.previous;
        // Otherwise, the old version could call the private flows of the account whose start has failed.
        row.started_by = std::mem::take(&mut row.previous_started_by);
        row.co_starters = std::mem::take(&mut row.previous_co_starters);
        row.previous = 0;
        row.reason = format!(
            "{reason}; version {} stays active instead of version {version}",
            row.version
        );
        row.activation += 1;
        row.deadline = None;
        row.without_workers = true;
        self.transition(id, row, kind::FLOW_STARTING, SYSTEM, "");
    }

    fn begin_stopping(
        &mut self,
        id: FlowId,
        row: &mut DeploymentRow,
        actor: &str,
        request_id: &str,
    ) {
        row.status = FlowStatus::Stopping;
        row.deadline = None;
        row.previous = 0;
        self.transition(id, row, kind::FLOW_STOPPING, actor, request_id);
    }

    /// Returns the deployment if `activation` is its newest activation.
    fn of_activation(
        &self,
        id: FlowId,
        activation: u64,
        rows: &dyn Rows,
    ) -> Result<DeploymentRow, DecideError> {
        let row: Option<DeploymentRow> = self.writes.read(rows, &deployment_key(id))?;
        let Some(row) = row else {
            return Err(Rejection::FlowNotFound(id.to_string()).into());
        };
        if row.activation == activation {
            Ok(row)
        } else {
            Err(Rejection::StaleActivation {
                flow: id,
                got: activation,
                current: row.activation,
            }
            .into())
        }
    }

    /// Writes the new status of a deployment with its journal record, and updates the table of transitions.
    fn transition(
        &mut self,
        id: FlowId,
        row: &mut DeploymentRow,
        kind: &str,
        actor: &str,
        request_id: &str,
    ) {
        self.stop_skipping(id);
        row.updated_at = self.writes.now();
        self.writes.put(deployment_key(id), row.to_bytes());
        let before = self.transitions.remove(&id).flatten();
        if let Some(deadline) = before {
            self.deadlines.remove(&(deadline, id));
        }
        if matches!(row.status, FlowStatus::Starting | FlowStatus::Stopping) {
            self.deadlines.extend(row.deadline.map(|at| (at, id)));
            let deadline = row.deadline;
            let transition = FlowTransitionRow { deadline };
            self.writes
                .put(flow_transition_key(id), transition.to_bytes());
            self.transitions.insert(id, row.deadline);
            self.effects.push(CatalogEffect::HandOver(id));
        } else {
            self.writes.delete(flow_transition_key(id));
        }
        let version = row.version;
        self.record(
            row.tenant,
            id,
            NewRecord {
                version,
                request_id,
                ..NewRecord::of(kind, actor)
            },
        );
        self.effects.push(CatalogEffect::StatusChanged(id));
    }
}

const fn reply_of(flow: FlowId, version: u32, changed: bool) -> CatalogReply {
    CatalogReply {
        flow,
        version,
        created: false,
        changed,
    }
}
