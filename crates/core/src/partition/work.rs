//! Assigns pending steps to workers. Keeps the worker sessions, the queues of pending steps, and the leases.
//!
//! Each function has a queue in which flows take turns. Tenants and their environments have queues and workers of their
//! own, even if their functions have the same names. The exception are the built-in components that do not run on the leader, such as
//! `http`. A worker inside each node serves them for all tenants, and they have a queue for each connection. Steps
//! without a connection call different APIs, so they have a queue for each flow. Python code with a connection has a queue
//! of its own too, because an agent may run it.
//!
//! All of this is only in memory. A new leader rebuilds the queues and leases from their rows, and gateways report their
//! sessions again.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry, hash_map},
    sync::Arc,
};

use rustc_hash::FxHashMap;
use tidemill_rows::table::{LeaseRow, QueueRow, lease_key};
use tidemill_types::{ExecutionId, FlowId, StepId, TenantId, Timestamp, sharing::Tier};

pub(super) use self::{
    function::Function,
    idempotency::{key_of_step, key_version},
    late::Claim,
};
use self::{
    function::{Name, is_built_in},
    gate::Gate,
    instance::Instances,
    open::OpenQueues,
    pace::Paces,
    servers::Servers,
    shares::{SharedComponents, SharedPlaces, is_shared},
    tokens::LeaseTokens,
    waits::Waits,
    window::Window,
};
use super::backlog::{Backlog, TierBacklogs};
use crate::{
    Owner, Turns,
    command::{RenewLease, SessionKey, SessionUpdate},
    write_buffer::WriteBuffer,
};

mod agents;
mod components;
mod function;
mod gate;
mod grant;
mod idempotency;
mod instance;
mod large;
mod last_served;
mod late;
mod open;
mod pace;
mod servers;
mod shares;
mod tenant_places;
mod tokens;
mod waits;
mod window;

/// The pending steps of one function. Flows take turns.
type Queue = Turns<FlowId, (StepId, QueueRow)>;

#[derive(Debug)]
struct Session {
    tenant: TenantId,
    worker: Arc<str>,
    account: Arc<str>,
    serves: Vec<Function>,
    lease_ms: u32,
    limit: u32,
    held: u32,
    shared: SharedPlaces,
    /// See [`SessionUpdate::shares_credits`].
    shares_credits: bool,
    bytes_max: u64,
    /// See [`large::SPARE_BYTES`]. 0 for agents, and for workers whose places flows do not share.
    spare_bytes: u64,
    held_bytes: u64,
    instance: u64,
    number: u64,
    /// See [`LeaseRow::is_restorable`].
    may_be_late: bool,
    token: u64,
}

#[derive(Clone, Debug)]
struct Lease {
    row: LeaseRow,
    session: Option<SessionKey>,
    /// When the lease expires, in lease time (see [`Work::paused_ms`]).
    deadline: Timestamp,
    /// The value of [`Work::paused_ms`] when `row.timeout_at` was last updated.
    paused_ms: u64,
    /// Size of the task, as it is counted for the session.
    bytes: u64,
}

/// A pending step.
#[derive(Clone, Copy, Debug)]
struct Queued {
    tier: Tier,
    flow: FlowId,
    /// When the step became pending.
    since: Timestamp,
}

/// The sessions, queues and leases of a partition.
#[derive(Debug, Default)]
pub(super) struct Work {
    queues: BTreeMap<Function, Queue>,
    open: OpenQueues,
    /// Pending steps, including steps that a gate holds back. When a step is removed, its entry stays in the queue and
    /// is skipped later, because searching a long queue would take too long.
    queued: BTreeMap<StepId, Queued>,
    /// Since when the steps in `queued` have waited.
    waits: Waits,
    /// Number of entries in the queues whose step was removed.
    stale: usize,
    /// Steps in `queued` whose flow node has a concurrency limit.
    /// The value is the flow node, and true if its gate holds the step back.
    gated: BTreeMap<StepId, (u32, bool)>,
    /// Number of steps in `queued` for each flow. Flows without pending steps have no entry.
    queued_of: BTreeMap<FlowId, usize>,
    /// The same for each tier.
    pub by_tier: TierBacklogs,
    leases: FxHashMap<StepId, Box<Lease>>,
    /// When each lease expires, in lease time: the partition's time minus `paused_ms`.
    deadlines: BTreeSet<(Timestamp, StepId)>,
    /// Total time for which leases were paused. They pause during a jump of the clock, and while the leader is too busy
    /// to read its queue, because renewals may wait there.
    paused_ms: u64,
    sessions: BTreeMap<SessionKey, Session>,
    /// Size limits of the tasks for each gateway. Gateways without a limit have no entry.
    windows: BTreeMap<u64, Window>,
    /// Sessions that can accept another task.
    free: BTreeSet<SessionKey>,
    /// Sessions that serve a function, in the order of their turns.
    /// An empty function name stands for all functions of the component.
    served_by: BTreeMap<Function, Servers>,
    shared: SharedComponents,
    /// When a function lost its last session.
    last_served: last_served::LastServed,
    gates: BTreeMap<(ExecutionId, u32), Gate>,
    /// The function whose step was leased last. The next search begins after it.
    last_function: Option<Function>,
    /// The connections of built-in components.
    paces: Paces,
    instances: Instances,
    tokens: LeaseTokens,
    agents: agents::Agents,
    /// Some steps may not begin, because the disk is nearly full.
    is_holding: bool,
    now: Timestamp,
}

/// Returns the flow of a pending step, with its tenant.
pub(super) const fn owner(row: &QueueRow) -> Owner {
    Owner {
        tenant: row.tenant,
        flow: row.flow,
    }
}

/// Returns the tier of a pending step.
pub(super) fn tier(row: &QueueRow) -> Tier {
    Tier::of(row.tenant, &row.environment)
}

impl Work {
    /// Returns the number of pending steps of one flow.
    pub fn len_of(&self, flow: FlowId) -> usize {
        self.queued_of.get(&flow).copied().unwrap_or_default()
    }

    /// Returns the steps that wait for a worker.
    pub fn backlog(&self) -> Backlog {
        Backlog {
            steps: self.queued.len(),
            oldest: self.waits.oldest(),
        }
    }

    /// Adds a step that is pending since `now` to the queue of its function.
    /// Holds the step back if its flow node already runs as many steps as it may.
    pub fn enqueue(&mut self, step: StepId, row: QueueRow, now: Timestamp) {
        let tier = tier(&row);
        let queued = Queued {
            tier,
            flow: row.flow,
            since: now,
        };
        self.waits.add(now);
        if let Some(before) = self.queued.insert(step, queued) {
            self.waits.remove(before.since);
        } else {
            let of_flow = self.queued_of.entry(row.flow).or_default();
            *of_flow += 1;
            self.by_tier.add(tier, *of_flow == 1);
        }
        if row.concurrency > 0 {
            let gate = self.gates.entry((step.execution, row.node)).or_default();
            let is_held_back = gate.running >= row.concurrency;
            self.gated.insert(step, (row.node, is_held_back));
            if is_held_back {
                gate.held_back.push_back((step, row));
                return;
            }
            gate.running += 1;
        }
        self.push(step, row);
    }

    fn push(&mut self, step: StepId, row: QueueRow) {
        let queue = match self.queues.entry(Function::of(&row)) {
            Entry::Occupied(known) => {
                let is_new_flow = known.key().is_built_in() && known.get().len_of(&row.flow) == 0;
                if is_new_flow || self.is_holding || self.shared.contains(known.key()) {
                    // It may be closed, because the steps of the other flows in it may not begin.
                    self.open.open(known.key().clone());
                }
                known.into_mut()
            }
            Entry::Vacant(new) => {
                self.agents.note_queue(new.key(), self.now);
                self.open.open(new.key().clone());
                new.insert(Queue::default())
            }
        };
        queue.push(row.flow, (step, row));
    }

    /// Removes a step from `queued`. Returns false if the step was not pending.
    fn unqueue(&mut self, step: StepId) -> bool {
        let Some(Queued { tier, flow, since }) = self.queued.remove(&step) else {
            return false;
        };
        self.waits.remove(since);
        if let Some(queued) = self.queued_of.get_mut(&flow) {
            *queued -= 1;
            let is_last = *queued == 0;
            if is_last {
                self.queued_of.remove(&flow);
            }
            self.by_tier.remove(tier, is_last);
        }
        true
    }

    /// Ends the wait of a step whose entry was taken from its queue. Returns false if the entry was stale.
    fn take_entry(&mut self, step: StepId) -> bool {
        // A step whose lease was restored has left its entry behind. It may be pending again, but held back.
        let is_held_back = matches!(self.gated.get(&step), Some((_, true)));
        if is_held_back || !self.unqueue(step) {
            self.stale = self.stale.saturating_sub(1);
            return false;
        }
        self.gated.remove(&step);
        true
    }

    /// Removes a step from its queue, or ends its lease.
    pub fn remove(&mut self, step: StepId, writes: &mut WriteBuffer) {
        if let Some(lease) = self.leases.remove(&step) {
            self.lease_ended(step, &lease, writes);
        } else if self.unqueue(step) {
            match self.gated.remove(&step) {
                Some((_, true)) => {}
                Some((node, false)) => {
                    self.leave_gate(step.execution, node);
                    self.count_stale_entry();
                }
                None => self.count_stale_entry(),
            }
        }
    }

    /// Returns the lease of a step.
    pub fn lease_of(&self, step: StepId) -> Option<&LeaseRow> {
        self.leases.get(&step).map(|lease| &lease.row)
    }

    /// Returns the attempt of a step that has a lease, and the session of its worker.
    pub fn holder_of(&self, step: StepId) -> Option<(u32, Option<SessionKey>)> {
        let lease = self.leases.get(&step)?;
        Some((lease.row.attempt, lease.session))
    }

    /// Ends the lease of a step if this account has it. Otherwise returns false.
    pub fn end_lease(&mut self, step: StepId, account: &str, writes: &mut WriteBuffer) -> bool {
        let hash_map::Entry::Occupied(lease) = self.leases.entry(step) else {
            return false;
        };
        if *lease.get().row.account != *account {
            return false;
        }
        let lease = lease.remove();
        self.lease_ended(step, &lease, writes);
        true
    }

    fn lease_ended(&mut self, step: StepId, lease: &Lease, writes: &mut WriteBuffer) {
        writes.delete(lease_key(step));
        self.instances.remove_lease(lease.row.instance, step);
        self.tokens.remove(lease.row.token);
        self.deadlines.remove(&(lease.deadline, step));
        self.count_returned_task(lease);
        if let Some(row) = &lease.row.queue {
            if is_built_in(&row.component) {
                let queue = Function::of(row);
                self.paces
                    .ended_for(&queue, tier(row), row.flow, &lease.row.account, lease.bytes);
                self.open.open_crowded();
                self.open_again(queue);
            }
            if row.concurrency > 0 {
                self.leave_gate(step.execution, row.node);
            }
        }
    }

    /// Counts a queue entry whose step was removed. Deletes all such entries if they fill more than half of the queues.
    fn count_stale_entry(&mut self) {
        const SWEEP_MIN: usize = 1_000;
        self.stale += 1;
        if self.stale > SWEEP_MIN && self.stale > self.queued.len() {
            self.stale = 0;
            let queued = &self.queued;
            self.queues.retain(|_, queue| {
                queue.retain(|(step, _)| queued.contains_key(step));
                !queue.is_empty()
            });
        }
    }

    fn count_returned_task(&mut self, lease: &Lease) {
        let Some(key) = lease.session else { return };
        if let Some(session) = self.sessions.get_mut(&key) {
            session.held = session.held.saturating_sub(1);
            session.held_bytes = session.held_bytes.saturating_sub(lease.bytes);
        }
        self.return_share(key, &lease.row, lease.bytes);
        self.update_free(key);
    }

    /// Adds a session to `free` or removes it, depending on whether it can accept another task.
    fn update_free(&mut self, key: SessionKey) {
        let session = self.sessions.get(&key);
        let session = session.filter(|session| session.can_accept());
        if session.is_some_and(|session| self.gateway_has_room(key.gateway, session.tenant)) {
            if self.free.insert(key) {
                self.unpark(key);
                self.open_queues_of(key);
            }
        } else {
            self.free.remove(&key);
        }
    }

    /// Restores a lease of an earlier epoch. Only the previous leader knew when the lease was last renewed, so the
    /// worker gets the full time again. The fencing token keeps this safe.
    pub fn recover_lease(&mut self, step: StepId, row: LeaseRow, now: Timestamp) {
        if let Some(queue) = row.queue.as_ref().filter(|queue| queue.concurrency > 0) {
            self.gates
                .entry((step.execution, queue.node))
                .or_default()
                .running += 1;
        }
        self.add_lease(step, row, None, 0, now);
    }

    fn add_lease(
        &mut self,
        step: StepId,
        row: LeaseRow,
        session: Option<SessionKey>,
        bytes: u64,
        now: Timestamp,
    ) {
        let deadline = self.lease_time(lease_deadline(&row, now));
        self.deadlines.insert((deadline, step));
        self.instances.add_lease(row.instance, step);
        self.tokens.add(row.token);
        if let Some(queue) = row.queue.as_ref().filter(|row| is_built_in(&row.component)) {
            let (tier, flow) = (tier(queue), queue.flow);
            self.paces
                .started_for(Function::of(queue), tier, flow, &row.account, bytes);
        }
        if let Some(key) = session {
            self.take_share(key, &row, bytes);
        }
        self.leases.insert(
            step,
            Box::new(Lease {
                row,
                session,
                deadline,
                paused_ms: self.paused_ms,
                bytes,
            }),
        );
    }

    /// Renews a lease. Returns false if the worker's account does not have it.
    pub fn renew(&mut self, command: &RenewLease, now: Timestamp) -> bool {
        let task = command.task;
        let is_held = |lease: &&mut Box<Lease>| {
            let row = &lease.row;
            let queue = row.queue.as_ref();
            row.attempt == task.attempt
                && row.account == command.account
                && queue.is_some_and(|queue| queue.tenant == command.tenant)
        };
        let Some(lease) = self.leases.get_mut(&task.step).filter(is_held) else {
            return false;
        };
        self.tokens.replace(lease, command.token);
        self.deadlines.remove(&(lease.deadline, task.step));
        lease.prolong_timeout(self.paused_ms);
        lease.deadline = minus_millis(lease_deadline(&lease.row, now), self.paused_ms);
        self.deadlines.insert((lease.deadline, task.step));
        true
    }

    /// Extends all leases and all timeouts of attempts by a time in which they were paused.
    pub fn pause_leases(&mut self, ms: u64) {
        self.paused_ms = self.paused_ms.saturating_add(ms);
    }

    /// Converts a time of the partition to lease time.
    fn lease_time(&self, at: Timestamp) -> Timestamp {
        minus_millis(at, self.paused_ms)
    }

    /// Returns when the next lease, timeout or pause of a connection ends. Returns a past time if leases can be freed
    /// now.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        if self.instances.has_work() {
            return Some(self.now);
        }
        let lease = self.deadlines.first();
        let lease = lease.map(|(deadline, _)| deadline.plus_millis(self.paused_ms));
        let times = lease.into_iter().chain(self.paces.next_resume());
        times.chain(self.agents.look_at).min()
    }

    /// Starts no steps of a connection until this time, and fewer at once after it. `row` is a step of the connection.
    pub fn pause_connection(&mut self, row: &QueueRow, until: Timestamp) {
        self.paces.pause(Function::of(row), until);
    }

    /// Returns a step whose lease has expired by `now`.
    /// If `timeout_at` of the lease has passed, the timeout of the flow node was the reason.
    pub fn next_expired(&self, now: Timestamp) -> Option<(StepId, LeaseRow, Option<SessionKey>)> {
        let (deadline, step) = self.deadlines.first()?;
        if *deadline > self.lease_time(now) {
            return None;
        }
        let mut lease = self.leases.get(step)?.clone();
        lease.prolong_timeout(self.paused_ms);
        Some((*step, lease.row, lease.session))
    }

    /// Adds, changes or removes a session. The leases of a removed session stay valid.
    pub fn update_session(&mut self, update: SessionUpdate, now: Timestamp) {
        self.now = now;
        if update.gone {
            self.forget_session(update.key);
            return;
        }
        let lease_ms = SessionUpdate::granted_lease_ms(update.lease_ms);
        if let Some(session) = self.sessions.get_mut(&update.key) {
            session.limit = update.limit;
            session.bytes_max = update.bytes_max;
            if session.is_inside_node() {
                // The number of steps that a connection may run depends on the limits of all these sessions.
                self.open.open_crowded();
            }
            let is_shared = session.shares_credits || session.serves.iter().any(is_shared);
            self.update_free(update.key);
            if is_shared {
                // With more places, a flow may hold more of them.
                self.open_queues_of(update.key);
            }
            return;
        }
        if update.serves.is_empty() {
            // Only the limits of a session have changed, and this leader does not know it. So the update was sent to an
            // earlier epoch. It does not name the worker's tasks, so it must not free their leases.
            return;
        }
        if !self.admit_session(&update) {
            return;
        }
        let of_nodes = update.tenant == TenantId::ALL;
        let of_machine = agents::served_by_machine(&update);
        let serves = update.serves.into_iter();
        let serves: Vec<Function> = serves
            .filter(|(component, _)| is_built_in(component) == of_nodes)
            .map(|(component, function)| {
                Function::new(
                    update.tenant,
                    component,
                    function,
                    update.environment.clone(),
                )
            })
            .collect();
        let has_shares = update.shares_credits || serves.iter().any(is_shared);
        let serves_all = of_machine.is_none() && (of_nodes || has_shares);
        let mut serves = of_machine.unwrap_or(serves);
        // A worker may name a function several times.
        let mut named = BTreeSet::new();
        serves.retain(|function| named.insert(function.clone()));
        for function in &serves {
            self.agents.note_change(function, now);
            self.served_by
                .entry(function.clone())
                .or_default()
                .add(update.key);
        }
        let session = Session {
            tenant: update.tenant,
            worker: update.worker,
            account: update.account,
            serves,
            lease_ms,
            limit: update.limit,
            held: 0,
            shared: SharedPlaces::default(),
            shares_credits: update.shares_credits,
            bytes_max: update.bytes_max,
            spare_bytes: if serves_all { large::SPARE_BYTES } else { 0 },
            held_bytes: 0,
            instance: update.instance,
            number: update.number,
            may_be_late: update.first_number != 0,
            token: update.token,
        };
        self.shared.add(&session);
        self.sessions.insert(update.key, session);
        self.update_free(update.key);
    }

    fn forget_session(&mut self, key: SessionKey) {
        let Some(session) = self.sessions.remove(&key) else {
            return;
        };
        self.free.remove(&key);
        self.shared.remove(&session);
        self.instances.session_gone(session.instance, key, self.now);
        for function in session.serves {
            self.agents.note_change(&function, self.now);
            if let Some(servers) = self.served_by.get_mut(&function) {
                servers.remove(key);
                if servers.is_empty() {
                    self.served_by.remove(&function);
                    self.last_served.note(function, self.now);
                }
            }
        }
    }
}

impl Lease {
    fn prolong_timeout(&mut self, paused_ms: u64) {
        let by_ms = paused_ms - self.paused_ms;
        self.row.timeout_at = self.row.timeout_at.map(|at| at.plus_millis(by_ms));
        self.paused_ms = paused_ms;
    }
}

fn minus_millis(at: Timestamp, ms: u64) -> Timestamp {
    let micros = i64::try_from(ms).unwrap_or(i64::MAX).saturating_mul(1_000);
    Timestamp(at.0.saturating_sub(micros))
}

fn lease_deadline(row: &LeaseRow, now: Timestamp) -> Timestamp {
    let deadline = now.plus_millis(u64::from(row.lease_ms));
    row.timeout_at
        .map_or(deadline, |timeout| deadline.min(timeout))
}
