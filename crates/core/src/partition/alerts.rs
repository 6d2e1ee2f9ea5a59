//! Watches flows for the alerts of their tenants.
//!
//! The partition keeps a copy of the alerts in rows, so a new leader misses no failure. The batch that ends an execution also has
//! its notice. `watch` has the rules for one flow, and `calls/notice.rs` delivers the notices.

mod comparison;
mod text;
mod watch;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tidemill_flow::{Plan, PlanNode, Wait};
use tidemill_rows::{
    Stored as _,
    journal::{NewRecord, kind},
    key::{self, Table, after, after_prefix},
    table::{
        AlertRow, AlertsRevisionRow, ArmedFlowRow, ExecutionState, StepRow, WatchRow, alert_key,
        alerts_prefix, alerts_revision_key, watch_key, watches_prefix,
    },
};
use tidemill_types::{
    ExecutionId, FlowId, Scope, StepId, TenantId, Timestamp, environment::qualified,
    error::UNCONFIRMED,
};

use self::{
    comparison::Comparison,
    watch::{Failure, Notice},
};
use super::{Partition, SYSTEM, budget::fuel_of_rows, execution::Execution};
use crate::{
    Culprit,
    owners::Owned as _,
    write_buffer::{Damage, Rows},
};

/// The code for an execution that was ended early, and whose items from `new` do not come again.
const ITEMS_DROPPED: &str = "ITEMS_DROPPED";
/// The code for the `timeout` of any other execution.
const TIMED_OUT: &str = "TIMED_OUT";

/// A shorter wait only delays the notice of the end.
const LONG_MS: u64 = 10 * 60 * 1_000;

/// The watches of a flow by the names of their alerts, each with the time at which it is in `Alerts::due`.
type Watches = BTreeMap<Arc<str>, (WatchRow, Option<Timestamp>)>;

/// The alerts, and the state of all flows that fail or that are watched for silence.
#[derive(Debug, Default)]
pub(super) struct Alerts {
    revision: u64,
    of_tenant: BTreeMap<TenantId, BTreeMap<Arc<str>, Arc<AlertRow>>>,
    watches: BTreeMap<FlowId, Watches>,
    due: BTreeSet<(Timestamp, FlowId, Arc<str>)>,
    /// Executions that have ended during the current command.
    ended: Vec<(FlowId, Arc<Plan>, Option<Failure>)>,
    /// Flows that were started, stopped or deleted since they were last compared with the alerts.
    changed: BTreeSet<FlowId>,
    /// Finds the flows to compare after a change of alerts or of the leader.
    comparison: Comparison,
    /// The address of the console. Empty until the node has told it.
    console: String,
}

impl Alerts {
    /// Notes dead steps of a running execution once, if it may go on for days because other steps wait.
    pub fn note_dead_steps(&mut self, id: ExecutionId, execution: &mut Execution) {
        if execution.row.dead == 0 || execution.row.has_told_of_dead {
            return;
        }
        let mut live = execution.live_at.keys().map(|node| execution.node(*node));
        let is_long = |node: &PlanNode| {
            node.waits() && !matches!(node.wait, Some(Wait::DurationMs(..LONG_MS)))
        };
        // The notice of the end follows at once if nothing is live.
        if (execution.row.has_long_pause && execution.row.live > 0) || live.any(is_long) {
            execution.row.has_told_of_dead = true;
            execution.row.has_told_of_doubt = execution.step_that_may_have_acted().is_some();
            self.note_end(id, execution);
        }
    }

    /// Notes a step that waits for the answer to a request that may not have arrived.
    pub fn note_unconfirmed(&mut self, id: StepId, execution: &Execution) {
        let node = execution.node(execution.steps[&id.step].node);
        self.note(id.execution, execution, Some((&node.id, UNCONFIRMED)));
    }

    /// Notes the end of an execution, or the dead steps of a running one. Without alerts, this costs nothing.
    pub fn note_end(&mut self, id: ExecutionId, execution: &Execution) {
        let row = &execution.row;
        if !self.of_tenant.contains_key(&row.tenant) {
            return;
        }
        let cause = match row.state {
            ExecutionState::Succeeded => None,
            ExecutionState::Running => {
                let dead = execution.step_that_may_have_acted().or(execution.cause());
                let Some(cause) = dead.and_then(|(_, step)| node_and_code(execution, step)) else {
                    return;
                };
                Some(cause)
            }
            ExecutionState::Failed => {
                unknown_outcome(execution).or(Some((&*row.failed_node, &*row.error_code)))
            }
            ExecutionState::TimedOut => {
                dropped_items(execution).or(Some((&*row.failed_node, TIMED_OUT)))
            }
            ExecutionState::Cancelled => match dropped_items(execution) {
                None => return,
                cause => cause,
            },
        };
        self.note(id, execution, cause);
    }

    /// Notes a success, or a failure with its node and its code.
    fn note(&mut self, id: ExecutionId, execution: &Execution, cause: Option<(&str, &str)>) {
        let row = &execution.row;
        // The failure of a notice must not cause the next one.
        let parent = row.parent.as_ref();
        let is_echo = cause.is_some() && parent.is_some_and(|parent| parent.is_of_notice);
        if !self.of_tenant.contains_key(&row.tenant) || row.is_trial() || is_echo {
            return;
        }
        let failure = cause.map(|(node, code)| Failure {
            execution: id,
            node: node.to_owned(),
            code: code.to_owned(),
        });
        self.ended
            .push((row.flow, Arc::clone(&execution.plan), failure));
    }

    /// Notes that the row of a flow has changed.
    pub fn note_change(&mut self, flow: FlowId) {
        if !self.of_tenant.is_empty() {
            self.changed.insert(flow);
        }
    }

    pub fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        if !self.changed.is_empty() {
            return Some(now);
        }
        let notice = self.due.first().map(|(at, ..)| *at);
        notice
            .into_iter()
            .chain(self.comparison.next_due(now))
            .min()
    }

    fn get(&self, tenant: TenantId, name: &str) -> Option<&Arc<AlertRow>> {
        self.of_tenant.get(&tenant)?.get(name)
    }

    fn add(&mut self, alert: Arc<AlertRow>) {
        let of_tenant = self.of_tenant.entry(alert.tenant).or_default();
        of_tenant.insert(alert.name.clone(), alert);
    }

    fn take_watch(&mut self, flow: FlowId, alert: &Arc<str>) -> Option<WatchRow> {
        let of_flow = self.watches.get_mut(&flow)?;
        let (watch, due) = of_flow.remove(alert)?;
        if of_flow.is_empty() {
            self.watches.remove(&flow);
        }
        if let Some(at) = due {
            self.due.remove(&(at, flow, alert.clone()));
        }
        Some(watch)
    }

    fn keep_watch(&mut self, watch: WatchRow) {
        let due = self
            .get(watch.tenant, &watch.alert)
            .and_then(|alert| watch::due(&watch, alert));
        self.due
            .extend(due.map(|at| (at, watch.flow, watch.alert.clone())));
        self.watches
            .entry(watch.flow)
            .or_default()
            .insert(watch.alert.clone(), (watch, due));
    }
}

/// Returns the node and the code of a dead step that may have taken effect. The command in a notice would repeat it.
fn unknown_outcome(execution: &Execution) -> Option<(&str, &str)> {
    let (_, step) = execution.step_that_may_have_acted()?;
    node_and_code(execution, step)
}

fn node_and_code<'e>(execution: &'e Execution, step: &'e StepRow) -> Option<(&'e str, &'e str)> {
    Some((&*execution.node(step.node).id, &*step.error.as_ref()?.code))
}

/// Returns the node and the code, if the early end of an execution may have dropped items from `new`.
fn dropped_items(execution: &Execution) -> Option<(&str, &str)> {
    Some((&*execution.source_of_new_items()?.id, ITEMS_DROPPED))
}

impl Partition {
    /// Notes that a step runs again after this time. Dead steps must not stay unreported for so long.
    pub(super) fn note_pause(&mut self, id: ExecutionId, ms: u64) {
        if ms >= LONG_MS {
            self.executions[id].row.has_long_pause = true;
            self.settle(id);
        }
    }

    pub(super) fn recover_alerts(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let partition = self.writes.partition();
        let Some(AlertsRevisionRow { revision }) =
            self.writes.read(rows, &alerts_revision_key(partition))?
        else {
            return Ok(());
        };
        self.alerts.revision = revision;
        for (_, value) in self.writes.scan_prefix(rows, &alerts_prefix(partition))? {
            let alert = AlertRow::from_bytes(value)?;
            self.alerts.comparison.ask_for([alert.tenant]);
            self.alerts.add(Arc::new(alert));
        }
        for (_, value) in self.writes.scan_prefix(rows, &watches_prefix(partition))? {
            let watch = WatchRow::from_bytes(value)?;
            self.alerts.comparison.ask_for([watch.tenant]);
            self.alerts.keep_watch(watch);
        }
        Ok(())
    }

    /// Handles `SetAlerts`. Writes only what has changed.
    pub(super) fn set_alerts(&mut self, revision: u64, alerts: &[AlertRow], console: String) {
        self.alerts.console = console;
        if revision <= self.alerts.revision {
            return;
        }
        self.alerts.revision = revision;
        let (partition, mut changed) = (self.writes.partition(), BTreeSet::new());
        let mut known = std::mem::take(&mut self.alerts.of_tenant);
        for alert in alerts {
            let before = known
                .get_mut(&alert.tenant)
                .and_then(|own| own.remove(&alert.name));
            let same = before.filter(|before| **before == *alert);
            if same.is_none() {
                self.writes.put(
                    alert_key(partition, alert.tenant, &alert.name),
                    alert.to_bytes(),
                );
                changed.insert(alert.tenant);
            }
            self.alerts
                .add(same.unwrap_or_else(|| Arc::new(alert.clone())));
        }
        for gone in known.values().flat_map(BTreeMap::values) {
            self.writes
                .delete(alert_key(partition, gone.tenant, &gone.name));
            changed.insert(gone.tenant);
        }
        if !changed.is_empty() {
            self.writes.put(
                alerts_revision_key(partition),
                AlertsRevisionRow { revision }.to_bytes(),
            );
            self.alerts.comparison.ask_for(changed);
        }
    }

    /// Notes that a called flow has returned items from `new` to a step, or has failed with them. The step may no longer wait.
    /// A repeated result changes nothing.
    pub(super) fn note_new_items(
        &mut self,
        tenant: TenantId,
        step: StepId,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        if self.read_step(step, rows)?.is_none() {
            return Ok(());
        }
        let (id, node) = (step.execution, self.executions.step(step).1.node);
        let execution = &mut self.executions[id];
        if execution.row.tenant != tenant || execution.row.new_items_node.is_some() {
            return Ok(());
        }
        let was_reported = execution.source_of_new_items().is_some();
        execution.row.new_items_node = Some(node);
        // The result was on its way when the execution ended.
        if !was_reported
            && matches!(
                execution.row.state,
                ExecutionState::Cancelled | ExecutionState::TimedOut
            )
        {
            self.alerts.note_end(id, execution);
        }
        self.touch(id);
        Ok(())
    }

    /// Counts the executions that have just ended.
    pub(super) fn note_ends(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let now = self.writes.now();
        for (flow, plan, failure) in std::mem::take(&mut self.alerts.ended) {
            for alert in self.alerts_of(flow, &plan, rows)? {
                self.change_watch(flow, &alert, rows, |watch| match &failure {
                    Some(failure) => watch::failed(watch, &alert, failure, now),
                    None => watch::succeeded(watch, &alert, now),
                })?;
            }
        }
        Ok(())
    }

    /// Compares flows with the alerts, and makes the notices that are due, until the batch is full.
    pub(super) fn watch_flows(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let now = self.writes.now();
        let flows = key::prefix(self.writes.partition(), Table::ArmedFlow);
        while self.has_room() {
            let due = self
                .alerts
                .due
                .first()
                .filter(|(at, ..)| *at <= now)
                .cloned();
            if let Some(flow) = self.alerts.changed.pop_first() {
                let before = self.fuel_spent;
                self.work_on(Culprit::Flow(flow), |partition| {
                    partition.compare_flow(flow, rows)
                })?;
                self.alerts
                    .comparison
                    .spend(self.fuel_spent.saturating_sub(before));
            } else if let Some(from) = self.alerts.comparison.next_key(&flows, now) {
                let to = after_prefix(&flows);
                let part = self.writes.scan(rows, &from, &to, FLOWS_READ_AT_ONCE)?;
                let fuel = fuel_of_rows(1 + part.len());
                self.spend(fuel);
                let Alerts {
                    comparison,
                    changed,
                    ..
                } = &mut self.alerts;
                comparison.spend(fuel);
                comparison.move_to(part.last().map(|(key, _)| after(key)), now);
                for (key, value) in part {
                    // If the row is damaged, `compare_flow` reports it for this flow alone.
                    let row = ArmedFlowRow::from_bytes(value).ok();
                    if row.is_none_or(|row| comparison.includes(row.tenant)) {
                        changed.extend(key.last_chunk().copied().map(FlowId));
                    }
                }
            } else if let Some(entry @ (_, flow, name)) = &due {
                self.alerts.due.remove(entry);
                let tenant = self.alerts.watches[flow][name].0.tenant;
                if let Some(alert) = self.alerts.get(tenant, name).cloned() {
                    self.change_watch(*flow, &alert, rows, |watch| {
                        watch::look(watch, &alert, now)
                    })?;
                }
            } else {
                break;
            }
        }
        Ok(())
    }

    /// Begins or ends the watch for silence, and forgets what alerts have seen that no longer concern the flow.
    fn compare_flow(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<(), Damage> {
        let now = self.writes.now();
        let known = self
            .armed_flow(flow, rows)?
            .map(|known| known.row)
            .unwrap_or_default();
        let mut alerts = Vec::new();
        if known.version > 0
            && known.deleted_at.is_none()
            && self.alerts.of_tenant.contains_key(&known.tenant)
        {
            let plan = self.plan(flow, known.version, rows)?;
            alerts = self.alerts_of(flow, &plan, rows)?;
        }
        let watched = self
            .alerts
            .watches
            .get(&flow)
            .into_iter()
            .flat_map(BTreeMap::keys);
        let gone: Vec<_> = watched
            .filter(|name| alerts.iter().all(|alert| alert.name != **name))
            .cloned()
            .collect();
        for name in gone {
            self.alerts.take_watch(flow, &name);
            self.writes.delete(watch_key(flow, &name));
        }
        for alert in alerts {
            self.change_watch(flow, &alert, rows, |watch| {
                watch::set_active(watch, &alert, known.armed, now);
                Vec::new()
            })?;
        }
        Ok(())
    }

    /// Returns the alerts that watch a flow.
    fn alerts_of(
        &mut self,
        flow: FlowId,
        plan: &Plan,
        rows: &dyn Rows,
    ) -> Result<Vec<Arc<AlertRow>>, Damage> {
        self.known_flow(flow, rows)?;
        let Some(known) = self
            .flows
            .get(&flow)
            .map(|known| &known.row)
            .filter(|row| row.deleted_at.is_none())
        else {
            return Ok(Vec::new());
        };
        let all = self
            .alerts
            .of_tenant
            .get(&known.tenant)
            .into_iter()
            .flat_map(BTreeMap::values);
        let watches = |alert: &&Arc<AlertRow>| {
            let scope = || Scope {
                tenant: alert.tenant,
                actor: alert.account.clone(),
                ..Scope::open()
            };
            alert.environment == known.environment
                && alert
                    .labels
                    .iter()
                    .all(|(key, value)| plan.labels.get(key) == Some(value))
                && (!known.owners.is_private
                    || (!alert.account.is_empty() && known.is_seen_by(&scope())))
                && qualified(&alert.start, &alert.environment) != known.name
        };
        Ok(all.filter(watches).cloned().collect())
    }

    /// Changes the state of a flow for an alert, and sends the notices that the change returns.
    fn change_watch(
        &mut self,
        flow: FlowId,
        alert: &AlertRow,
        rows: &dyn Rows,
        change: impl FnOnce(&mut WatchRow) -> Vec<Notice>,
    ) -> Result<(), Damage> {
        let empty = WatchRow {
            flow,
            tenant: alert.tenant,
            alert: alert.name.clone(),
            ..WatchRow::default()
        };
        let before = self
            .alerts
            .take_watch(flow, &alert.name)
            .unwrap_or_else(|| empty.clone());
        let mut watch = before.clone();
        let notices = change(&mut watch);
        self.spend(fuel_of_rows(1));
        match (watch != before, watch != empty) {
            (true, true) => self
                .writes
                .put(watch_key(flow, &alert.name), watch.to_bytes()),
            (true, false) => self.writes.delete(watch_key(flow, &alert.name)),
            (false, _) => {}
        }
        if watch != empty {
            self.alerts.keep_watch(watch);
        }
        for notice in notices {
            let name = self
                .armed_flow(flow, rows)?
                .map(|known| known.row.name)
                .unwrap_or_default();
            self.writes.record(&NewRecord {
                tenant: alert.tenant,
                flow: Some(flow),
                node: &notice.cause.node,
                number: notice.cause.count,
                detail: &format!("{}: {}", alert.name, notice.state.name()),
                ..NewRecord::of(kind::ALERT_NOTICED, SYSTEM)
            });
            let data = text::message(&notice, alert, flow, &name, &self.alerts.console);
            self.send_notice(alert, data.to_string().into());
        }
        Ok(())
    }
}

const FLOWS_READ_AT_ONCE: usize = 64;
