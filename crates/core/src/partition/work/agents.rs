//! Gives the `http` steps and the Python code of a connection to the machines of its agent, and to nobody else.
//!
//! The steps stay in the queue of their connection. Only the sessions that serve this queue differ, so a connection can
//! move to another agent while its steps wait. The leader keeps the routes only in memory: its node sends them from the
//! catalog.
//!
//! While no machine of an agent is connected, its leases do not expire. Nobody else could run these steps, and the
//! machine may have their results.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::json;
use tidemill_flow::{Builtin, python};
use tidemill_rows::table::{ErrorRow, LeaseRow, QueueRow, StepState, queue_key};
use tidemill_types::{
    StepId, TenantId, Timestamp, agent::agent_of_account, duration::FlowDuration,
};

use super::{Function, Name, Work, shares::is_shared};
use crate::{
    Culprit, HeldSteps,
    command::{AgentPresence, AgentRoutes, SessionUpdate},
    partition::{Partition, SYSTEM, steps::error},
    write_buffer::{Damage, Rows},
};

/// The error of a step that has done nothing, because its agent stayed away.
const ABSENT: &str = "AGENT_ABSENT";

/// Time between two searches for steps that have waited too long.
const LOOK_EVERY_MS: u64 = 1_000;
/// After a machine has connected, the leases of its agent stay for this time. The machine needs it to send its results,
/// and other machines behind the same line need it to connect.
const RETURN_MS: u64 = 60_000;

/// The agents of all tenants, and since when they are present or absent.
#[derive(Debug, Default)]
pub(super) struct Agents {
    revision: u64,
    routes: Arc<AgentRoutes>,
    /// When a machine of each agent last came or left. For a new leader, this is when it learned of the agent.
    changed_at: BTreeMap<Function, Timestamp>,
    /// When to search for steps that have waited too long. `None` if no absent agent has such a limit.
    pub look_at: Option<Timestamp>,
}

impl Agents {
    /// Notes that a session of these functions has begun or ended.
    pub fn note_change(&mut self, served: &Function, now: Timestamp) {
        if let Some(at) = self.changed_at.get_mut(served) {
            *at = now;
            self.look_at = Some(self.look_at.unwrap_or(now));
        }
    }

    /// Notes that a queue has got its first step.
    pub fn note_queue(&mut self, queue: &Function, now: Timestamp) {
        if is_shared(queue) && agent_for(&self.routes, queue).is_some() {
            self.look_at.get_or_insert(now);
        }
    }
}

/// A step that has waited too long for its agent.
struct Overdue {
    step: StepId,
    row: QueueRow,
}

/// Returns the key of those machines of an agent that serve a component.
fn served_by(tenant: TenantId, agent: &str, component: &str) -> Function {
    Function {
        component: component.into(),
        name: Name::Agent(agent.into()),
        ..Function::first_of(tenant)
    }
}

/// Returns the keys of an agent's machines: of all, and of those that run code.
fn machines_of(tenant: TenantId, agent: &str) -> [Function; 2] {
    [Builtin::Http.component(), python::COMPONENT]
        .map(|component| served_by(tenant, agent, component))
}

/// Returns what a session serves if it belongs to a machine. Its account decides the agent. It chooses only the components.
pub(super) fn served_by_machine(update: &SessionUpdate) -> Option<Vec<Function>> {
    let all = machines_of(update.tenant, agent_of_account(&update.account)?);
    let is_wanted = |served: &Function| {
        update
            .serves
            .iter()
            .any(|(component, _)| *component == served.component)
    };
    Some(all.into_iter().filter(is_wanted).collect())
}

/// Returns the agent that runs the steps of a queue.
pub(super) fn agent_for<'a>(routes: &'a AgentRoutes, queue: &Function) -> Option<&'a str> {
    match &queue.name {
        Name::Connection(connection) => routes.agent_of(queue.tenant, connection),
        _ => None,
    }
}

impl Work {
    /// Returns the keys of all sessions that serve a queue. For a connection with an agent, these are only its machines.
    pub(super) fn servers_of<'a>(
        &self,
        queue: &'a Function,
    ) -> impl Iterator<Item = Cow<'a, Function>> + use<'a> {
        let agent = agent_for(&self.agents.routes, queue)
            .map(|agent| Cow::Owned(served_by(queue.tenant, agent, &queue.component)));
        let others = agent.is_none().then(|| queue.served_as());
        agent.into_iter().chain(others.into_iter().flatten())
    }

    /// Returns true if an agent runs the steps of this queue.
    pub(super) fn is_for_agent(&self, queue: &Function) -> bool {
        agent_for(&self.agents.routes, queue).is_some()
    }

    /// Returns the queues with steps that these sessions of an agent serve.
    pub(super) fn queues_of_agent(&self, served: &Function) -> Vec<Function> {
        let Name::Agent(agent) = &served.name else {
            return Vec::new();
        };
        let agent = self.agents.routes.get(served.tenant, agent).into_iter();
        let mut queues = Vec::new();
        for connection in agent.flat_map(|agent| &agent.connections) {
            // The queue of Python code also has the environment of its connection.
            let first = Function {
                name: Name::Connection(connection.clone()),
                ..served.clone()
            };
            let next = self.queues.range(&first..).next().map(|(queue, _)| queue);
            let is_own = |queue: &&Function| {
                (queue.tenant, &queue.component, &queue.name)
                    == (first.tenant, &first.component, &first.name)
            };
            queues.extend(next.filter(is_own).cloned());
        }
        queues
    }

    /// Returns true if a connection has an agent.
    pub fn has_agent(&self, tenant: TenantId, connection: &str) -> bool {
        self.agents.routes.agent_of(tenant, connection).is_some()
    }

    /// Sets the time at which the next sessions end.
    pub fn set_time(&mut self, now: Timestamp) {
        self.now = now;
    }

    /// Uses new routes. Frees the leases of machines that were removed.
    pub fn route_agents(&mut self, revision: u64, routes: Arc<AgentRoutes>, now: Timestamp) {
        if revision <= self.agents.revision {
            return;
        }
        self.agents.revision = revision;
        if routes == self.agents.routes {
            return;
        }
        self.now = now;
        let machines = |routes: &AgentRoutes| -> BTreeSet<u64> {
            routes
                .all()
                .flat_map(|(_, _, agent)| &agent.machines)
                .copied()
                .collect()
        };
        let removed: Vec<u64> = machines(&self.agents.routes)
            .difference(&machines(&routes))
            .copied()
            .collect();
        if !removed.is_empty() {
            // Their gateways end these sessions a moment later. Until then, they would get the freed steps again.
            let ended = self
                .sessions
                .iter()
                .filter(|(_, session)| removed.contains(&session.token));
            let ended: Vec<_> = ended.map(|(key, _)| *key).collect();
            for key in ended {
                self.forget_session(key);
            }
            self.end_tokens(&removed, &[]);
        }
        // A machine may have invented a pause. It must not last when the machine or its agent no longer sends the requests.
        for (tenant, name, agent) in self.agents.routes.all() {
            let has_lost = agent.machines.iter().any(|id| removed.contains(id));
            for connection in &agent.connections {
                if has_lost || routes.agent_of(tenant, connection) != Some(name) {
                    self.paces.lift(&Function::of_http(tenant, connection));
                }
            }
        }
        for (paused @ (tenant, connection), until) in &self.agents.routes.pauses {
            if routes.pauses.get(paused) != Some(until) {
                self.paces
                    .end_pause(&Function::of_http(*tenant, connection), now);
            }
        }
        for ((tenant, connection), until) in routes.pauses.iter().filter(|(_, until)| **until > now)
        {
            self.paces
                .pause(Function::of_http(*tenant, connection), *until);
        }
        let known = std::mem::take(&mut self.agents.changed_at);
        for served in routes
            .all()
            .flat_map(|(tenant, name, _)| machines_of(tenant, name))
        {
            let at = known.get(&served).copied().unwrap_or(now);
            self.agents.changed_at.insert(served, at);
        }
        self.agents.look_at = Some(now);
        self.agents.routes = Arc::clone(&routes);
        self.open.route(routes, self.queues.keys());
    }

    /// Returns true if a lease must stay although its time is over, because its machine may return with the result.
    pub(super) fn awaits_machine(&self, lease: &LeaseRow, now: Timestamp) -> bool {
        let (Some(name), Some(row)) = (agent_of_account(&lease.account), &lease.queue) else {
            return false;
        };
        if self.agents.revision == 0 {
            // A new leader may find a timeout over before its node has told it of the agents.
            return true;
        }
        let (routes, served) = (
            &self.agents.routes,
            served_by(row.tenant, name, &row.component),
        );
        let (Some(agent), Some(changed_at)) = (
            routes.get(row.tenant, name),
            self.agents.changed_at.get(&served),
        ) else {
            return false;
        };
        if !agent.machines.contains(&lease.token)
            || routes.agent_of(row.tenant, &row.connection) != Some(name)
        {
            return false;
        }
        let patience_ms = if self.served_by.contains_key(&served) {
            Some(RETURN_MS)
        } else {
            agent.fail_after_ms
        };
        patience_ms.is_none_or(|ms| now.millis_since(*changed_at) < ms)
    }

    /// Returns the state of an agent.
    pub fn presence(&self, tenant: TenantId, name: &str) -> AgentPresence {
        let keys = machines_of(tenant, name);
        let [connected, with_code] = keys.each_ref().map(|served| {
            let sessions = self.served_by.get(served).into_iter();
            sessions
                .flat_map(super::Servers::iter)
                .filter_map(|key| Some(self.sessions.get(key)?.token))
                .collect()
        });
        let machines = self
            .agents
            .routes
            .get(tenant, name)
            .into_iter()
            .flat_map(|agent| &agent.machines);
        let queues = keys.iter().flat_map(|served| self.queues_of_agent(served));
        AgentPresence {
            connected,
            with_code,
            running: machines
                .map(|id| (*id, self.tokens.leases_of(*id)))
                .collect(),
            waiting: queues
                .filter_map(|queue| Some(self.queues.get(&queue)?.len()))
                .sum(),
        }
    }

    /// Removes a step from a queue of this absent agent, if one has waited for `limit_ms`. Held steps stay, because an error edge
    /// would copy their inputs.
    fn pop_overdue(
        &mut self,
        served: &Function,
        limit_ms: u64,
        now: Timestamp,
        held: &HeldSteps,
    ) -> Option<Overdue> {
        let absent_since = *self.agents.changed_at.get(served)?;
        if now.millis_since(absent_since) < limit_ms {
            return None;
        }
        for key in self.queues_of_agent(served) {
            // Somebody knows that the site is down.
            if let Name::Connection(name) = &key.name
                && self.agents.routes.is_paused(key.tenant, name, now)
            {
                continue;
            }
            while let Some(queue) = self.queues.get_mut(&key) {
                // The entry of a step that was removed must not hide those behind it.
                let is_due = |(step, row): &(StepId, QueueRow)| {
                    self.queued.get(step).is_none_or(|queued| {
                        now.millis_since(queued.since) >= limit_ms
                            && !held.contains(super::owner(row))
                    })
                };
                let Some((_, (step, row))) = queue.pop_if(is_due) else {
                    break;
                };
                if queue.is_empty() {
                    self.queues.remove(&key);
                }
                if self.take_entry(step) {
                    return Some(Overdue { step, row });
                }
            }
        }
        None
    }
}

impl Partition {
    /// Fails the steps that have waited too long for an absent agent, until the batch is full.
    pub(in crate::partition) fn fail_overdue(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let now = self.writes.now();
        if self.work.agents.look_at.is_none_or(|at| at > now) {
            return Ok(());
        }
        let routes = Arc::clone(&self.work.agents.routes);
        let mut look_at = None;
        for (tenant, name, agent) in routes.all() {
            let Some(limit_ms) = agent.fail_after_ms else {
                continue;
            };
            for served in machines_of(tenant, name) {
                if self.work.served_by.contains_key(&served) {
                    continue;
                }
                // Most agents never run code, and need no search for it.
                if is_shared(&served) && self.work.queues_of_agent(&served).is_empty() {
                    continue;
                }
                look_at = Some(now.plus_millis(LOOK_EVERY_MS));
                loop {
                    if !self.has_room() {
                        // The next batch continues.
                        return Ok(());
                    }
                    let Some(overdue) = self.work.pop_overdue(&served, limit_ms, now, &self.held)
                    else {
                        break;
                    };
                    let culprit = Culprit::Execution(overdue.step.execution);
                    self.work_on(culprit, |partition| {
                        partition.fail_absent(&overdue, name, limit_ms, rows)
                    })?;
                    self.follow_error_edges(rows)?;
                }
            }
        }
        self.work.agents.look_at = look_at;
        Ok(())
    }

    fn fail_absent(
        &mut self,
        overdue: &Overdue,
        agent: &str,
        waited_ms: u64,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Overdue { step: id, row } = overdue;
        if !self.is_readable(id.execution, rows)? {
            return Ok(());
        }
        self.leave_gate(*id, row);
        self.writes.delete(queue_key(*id));
        if self.read_step(*id, rows)? != Some(StepState::Pending) {
            self.report_stray(*id);
            return Ok(());
        }
        let waited = FlowDuration::from_ms(waited_ms);
        let is_code = *row.component == *python::COMPONENT;
        let which = if is_code { " that runs code" } else { "" };
        let absent = format!(
            "no machine of the agent {agent:?}{which} was connected for {waited}, its `failAfter`"
        );
        let (execution, step) = self.executions.step(*id);
        // A flow may answer `AGENT_ABSENT` by doing the work in another way, so it must mean that nothing has happened.
        // Code does not report what it has done before it failed. A request that is harmless to repeat has effects too.
        // A redrive resets the counters, but keeps the error.
        let has_failed = step
            .error
            .as_ref()
            .is_some_and(|error| error.code != ABSENT);
        let has_run = step.request != 0 || (is_code && (has_failed || step.rebounds > 0));
        let reason = if has_run || step.may_have_run || step.protection != 0 {
            let (code, what) = match execution.node(step.node).builtin {
                None => ("CODE_OUTCOME_UNKNOWN", "the code"),
                Some(Builtin::Http) => ("HTTP_OUTCOME_UNKNOWN", "the request"),
                Some(_) => ("OUTCOME_UNKNOWN", "the work"),
            };
            let message = format!(
                "{what} of an earlier attempt may have taken effect. It was not repeated, because {absent}"
            );
            error(code, message, true)
        } else {
            error(ABSENT, format!("{absent}: see `tidemill agent list`"), true)
        };
        let details = json!({ "agent": agent }).to_string().into();
        self.fail(*id, ErrorRow { details, ..reason }, SYSTEM);
        Ok(())
    }
}
