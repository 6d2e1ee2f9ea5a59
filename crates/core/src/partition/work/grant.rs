//! Sends tasks to workers, and takes them back when their lease expires.

use std::sync::Arc;

use bytes::Bytes;
use tidemill_flow::{Builtin, Join, On};
use tidemill_rows::{
    Hash, Stored,
    journal::{NewRecord, kind},
    table::{ErrorRow, LeaseRow, Message, QueueRow, StepState, lease_key, queue_key},
};
use tidemill_types::{
    StepId, TaskId, Timestamp,
    limits::{FLOW_NODES_MAX, JOIN_BYTES_MAX, LEASE_MS_MIN, MACHINE_STEPS_MAX},
    sharing::Tier,
};

use super::{
    Function, Servers, Work,
    idempotency::{idempotency_key, key_without_input},
    lease_deadline, minus_millis, owner,
};
use crate::{
    Culprit, HeldSteps, Turns,
    command::{PartitionEffect, ServedTask, SessionKey, TaskGrant},
    partition::{
        Partition, SYSTEM,
        budget::fuel_of_bytes,
        builtin::join_too_large,
        failure::TIMEOUT,
        routing::path_of,
        steps::{connection_of, error},
    },
    write_buffer::{Damage, Rows},
};

/// Approximate size of a task without its messages, settings and state.
const TASK_BYTES: usize = 256;
/// The worker inside a node ends an attempt itself when the time is over, and knows whether the step may have had an
/// effect. The leader ends the attempt only if this worker does not, after this additional time.
///
/// It is much longer than the node needs to read the answers of all its steps one after another. Otherwise the leader would
/// forget an answer that the node has, and the step would end with an unknown outcome. The lease of a node that has died
/// ends much earlier.
const SERVED_GRACE_MS: u64 = 10 * 60_000;
/// A connection may run this many steps at an agent for each place that stays free. Most agents have only one connection.
const HELD_AT_AGENT_PER_FREE: u32 = 4;
/// Replaces the time of a request that is in the future since the time was set back. Its age is unknown, so its API may have
/// forgotten its idempotency key. Tasks use 0 for no request.
const LONG_AGO: Timestamp = Timestamp(1);

impl Work {
    /// Returns a session that serves the function and can accept a task. Moves the session to the end of the turns.
    fn next_session(&mut self, function: &Function) -> Option<SessionKey> {
        for served in self.servers_of(function) {
            let Some(turns) = self.served_by.get_mut(&served) else {
                continue;
            };
            if let Some(session) = turns.offer(|key| self.free.contains(&key).then_some(key)) {
                return Some(session);
            }
        }
        None
    }

    /// Moves a session to the end of the turns, because its worker has let a lease expire.
    fn move_to_end(&mut self, key: SessionKey) {
        let Some(session) = self.sessions.get(&key) else {
            return;
        };
        for function in &session.serves {
            if let Some(turns) = self.served_by.get_mut(function) {
                turns.move_to_end(key);
            }
        }
    }

    /// Returns the sessions that serve a function.
    fn sessions_for<'a>(&'a self, function: &'a Function) -> impl Iterator<Item = &'a SessionKey> {
        self.servers_of(function)
            .filter_map(|served| self.served_by.get(&served))
            .flat_map(Servers::iter)
    }

    /// Returns true if a session that serves the function can accept a task.
    fn has_free_session(&mut self, function: &Function) -> bool {
        self.servers_of(function).any(|served| {
            let turns = self.served_by.get_mut(&served);
            turns.is_some_and(|turns| turns.has_free(&self.free))
        })
    }

    /// Gives a session its turns again, because it can accept a task.
    pub(super) fn unpark(&mut self, key: SessionKey) {
        let Some(session) = self.sessions.get(&key) else {
            return;
        };
        for function in &session.serves {
            if let Some(turns) = self.served_by.get_mut(function) {
                turns.unpark(key);
            }
        }
    }

    /// Returns true if a step of this queue can be leased now.
    pub(super) fn can_lease(&mut self, queue: &Function, tier: Tier, now: Timestamp) -> bool {
        self.has_free_session(queue)
            && (!queue.is_built_in() || self.is_within_share(queue, tier, now))
    }

    /// Returns the places of the machines for this queue that this partition does not use. The limits of their sessions would
    /// be too low: these grow only while the partition uses them up.
    fn free_at_agent(&self, queue: &Function) -> u32 {
        self.sessions_for(queue)
            .filter_map(|key| self.sessions.get(key))
            .map(|session| MACHINE_STEPS_MAX.saturating_sub(session.held))
            .sum()
    }

    /// Returns true if a queue of a built-in component may have more of its workers.
    fn is_within_share(&self, queue: &Function, tier: Tier, now: Timestamp) -> bool {
        if self.is_for_agent(queue) {
            // All connections of an agent belong to one tenant.
            return self.paces.admits(queue, tier, usize::MAX, now)
                && self.paces.running(queue) <= HELD_AT_AGENT_PER_FREE * self.free_at_agent(queue);
        }
        let (places, bytes) = self.free_at_nodes(queue);
        self.paces.admits(queue, tier, places, now)
            && self.paces.admits_bytes(queue, tier, || bytes)
    }

    /// Returns the free places and bytes of the workers inside the nodes that serve a queue.
    fn free_at_nodes(&self, queue: &Function) -> (usize, u64) {
        let keys = self
            .served_by
            .get(&queue.whole_component())
            .into_iter()
            .flat_map(Servers::iter);
        let (mut places, mut bytes) = (0, 0);
        for session in keys.filter_map(|key| self.sessions.get(key)) {
            places += session.limit.saturating_sub(session.held) as usize;
            bytes = session.free_bytes().saturating_add(bytes);
        }
        (places, bytes)
    }

    /// Removes and returns the next step whose flow may have more of the workers inside the nodes. Closes the queue if there is
    /// none.
    fn pop_for_nodes(&mut self, queue: &Function, held: &HeldSteps) -> Option<(StepId, QueueRow)> {
        let (places, bytes) = self.free_at_nodes(queue);
        let next = self.queues.get_mut(queue)?.pop_if(|(_, row)| {
            self.paces.admits_flow(row.flow, places, bytes) && !held.contains(owner(row))
        });
        if next.is_none() {
            self.open.close_crowded(queue);
        }
        next.map(|(_, step)| step)
    }

    /// Looks at an expired lease again after its usual time.
    pub fn keep_lease(&mut self, step: StepId, now: Timestamp) {
        let paused_ms = self.paused_ms;
        if let Some(lease) = self.leases.get_mut(&step) {
            self.deadlines.remove(&(lease.deadline, step));
            let next = now.plus_millis(u64::from(lease.row.lease_ms.max(LEASE_MS_MIN)));
            lease.deadline = minus_millis(next, paused_ms);
            self.deadlines.insert((lease.deadline, step));
        }
    }

    /// Returns true if there are pending steps and free sessions. They may belong to different functions.
    pub(in crate::partition) fn may_match(&self) -> bool {
        !(self.queues.is_empty() || self.free.is_empty())
    }

    /// Returns the next step that can be leased, and the session that receives it.
    fn next_match(
        &mut self,
        now: Timestamp,
        held: &HeldSteps,
    ) -> Option<(StepId, QueueRow, SessionKey)> {
        // Usually no step is pending or no session is free. Skip the search then.
        while self.may_match() {
            let function = self.next_open(now)?;
            let (next, session) = if self.shared.contains(&function) {
                self.pop_shared(&function, held).unzip()
            } else if self.open.is_for_nodes(&function) {
                (self.pop_for_nodes(&function, held), None)
            } else {
                let queue = self.queues.get_mut(&function)?;
                let next = match held {
                    HeldSteps::None => queue.pop(),
                    held => queue.pop_if(|(_, row)| !held.contains(owner(row))),
                };
                if next.is_none() {
                    self.open.close(&function);
                }
                (next.map(|(_, step)| step), None)
            };
            if self.queues.get(&function).is_some_and(Turns::is_empty) {
                self.queues.remove(&function);
            }
            let Some((step, row)) = next else {
                continue;
            };
            if !self.take_entry(step) {
                continue;
            }
            let session = match session {
                Some(session) => session,
                None => self.next_session(&function)?,
            };
            self.last_function = Some(function);
            return Some((step, row, session));
        }
        None
    }
}

impl Partition {
    /// Leases pending steps to workers until the batch is full.
    pub(in crate::partition) fn dispatch(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        // This comes first, so that a worker that has returned does not get its own steps again.
        self.restore_leases(rows)?;
        let now = self.writes.now();
        for queue in self.work.paces.resume(now) {
            self.work.open_again(queue);
        }
        while self.has_room() && !self.holds_all_steps() {
            let Some((step, row, session)) = self.work.next_match(now, &self.held) else {
                self.dispatch_waits = false;
                return Ok(());
            };
            let culprit = Culprit::Execution(step.execution);
            self.work_on(culprit, |partition| {
                partition.lease(step, row, session, rows)
            })?;
            // A step whose messages are too large fails, which may end a scheduled execution.
            self.start_queued(rows)?;
        }
        self.dispatch_waits = self.work.may_match();
        Ok(())
    }

    fn lease(
        &mut self,
        id: StepId,
        queue: QueueRow,
        key: SessionKey,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        if !self.is_readable(id.execution, rows)? {
            return Ok(());
        }
        if self.read_step(id, rows)? != Some(StepState::Pending) {
            self.leave_gate(id, &queue);
            self.writes.delete(queue_key(id));
            self.report_stray(id);
            return Ok(());
        }
        if self.is_ending(id.execution) {
            // The next slice that ends this execution also deletes the queue row.
            self.leave_gate(id, &queue);
            return Ok(());
        }
        let inputs = self.task_inputs(id, rows);
        let inputs = match self.contain(id, inputs)? {
            Ok(inputs) => inputs,
            Err(reason) => {
                self.leave_gate(id, &queue);
                self.writes.delete(queue_key(id));
                self.fail(id, reason, SYSTEM);
                return Ok(());
            }
        };
        let now = self.writes.now();
        let Some(session) = self.work.sessions.get(&key) else {
            return Ok(());
        };
        let (worker, account) = (session.worker.clone(), session.account.clone());
        let (lease_ms, worker_tenant) = (session.lease_ms, session.tenant);
        let (instance, number) = (session.instance, session.number);
        let (token, is_restorable) = (session.token, session.may_be_late);
        self.change_step(id, |step| {
            step.state = StepState::Running;
            step.attempt += 1;
            step.started_at = Some(now);
            step.worker = String::from(&*worker);
            step.expired_lease = None;
        });
        let (execution, step) = self.executions.step(id);
        let node = execution.node(step.node);
        let attempt = step.attempt;
        let grace_ms = if node.builtin.is_some() {
            // The result of an agent may be on its way for as long as its lease lasts.
            SERVED_GRACE_MS.max(lease_ms.into())
        } else {
            0
        };
        let starter = queue.account.clone();
        let row = LeaseRow {
            queue: Some(queue),
            attempt,
            worker: String::from(&*worker),
            lease_ms,
            timeout_at: node
                .timeout_ms
                .map(|ms| now.plus_millis(ms.saturating_add(grace_ms))),
            instance,
            session: number,
            account: account.clone(),
            token,
            is_restorable,
            was_restored: false,
        };
        let deadline = lease_deadline(&row, now);
        let mut targets: Vec<Arc<str>> = Vec::new();
        let mut is_listed = [false; FLOW_NODES_MAX];
        for edge in &node.outgoing {
            let edge = &execution.plan.edges[edge.index()];
            let at = edge.target.index();
            if edge.on == On::Success && !std::mem::replace(&mut is_listed[at], true) {
                targets.push(execution.plan.nodes[at].id.clone());
            }
        }
        let flow = execution.row.flow;
        let node_state = self
            .stateless
            .read(flow, &node.state_id, &self.writes, rows)?;
        let messages = inputs.iter().map(|(message, _)| message.payload_len());
        let bytes = TASK_BYTES
            + messages.sum::<usize>()
            + node.fields_json.len()
            + node.node_settings_json.len()
            + node_state.len();
        let bytes = bytes as u64;
        let mut key_seed = Bytes::new();
        let idempotency_key = if execution.row.keys_follow_request {
            let source = key_without_input(&execution.row, id.step, step, &node.id);
            // A request has a path only if all nodes know the seed, so all of its attempts get one.
            let is_request = node.builtin == Some(Builtin::Http) && path_of(step).is_some();
            if is_request || node.builtin == Some(Builtin::Sql) {
                key_seed = Bytes::copy_from_slice(&Hash::of(&source).0);
            }
            idempotency_key(source, &inputs)
        } else {
            id.to_string()
        };
        let grant = TaskGrant {
            task: TaskId { step: id, attempt },
            idempotency_key,
            session: key,
            worker_tenant,
            component: node.component.clone(),
            function: node.function.clone(),
            flow: execution.row.flow,
            version: execution.row.version,
            node: node.id.clone(),
            inputs,
            is_joined: node.join == Join::All,
            fields: node.fields_json.clone(),
            node_settings: node.node_settings_json.clone(),
            node_state,
            lease_deadline: deadline,
            lease_ms,
            traceparent: execution.row.traceparent.clone(),
            tracestate: execution.row.tracestate.clone(),
            targets,
            rebounds: step.rebounds,
            checkpoints: step.checkpoint_count(),
            may_have_run: step.may_have_run,
            connection: connection_of(node, &execution.row),
            environment: execution.row.environment.clone(),
            account: starter,
            address_since: node.wait_for.as_ref().map(|_| step.created_at),
            served: node.builtin.is_some().then(|| ServedTask {
                tenant: execution.row.tenant,
                created_at: step.time_of_fields(),
                timeout_ms: node.timeout_ms,
                place: step.place.clone(),
                protection: step.protection,
                unsettled_since: step
                    .unsettled_since
                    .map(|since| if since > now { LONG_AGO } else { since }),
                key_seed,
                unread_files: execution.row.files_to_keep().to_vec(),
            }),
            bytes,
        };
        self.writes.delete(queue_key(id));
        self.writes.put_fresh(lease_key(id), row.to_bytes());
        self.work.add_lease(id, row, Some(key), bytes, now);
        self.work.count_task(key, worker_tenant, bytes);
        self.record_step(
            id,
            NewRecord {
                // The worker chooses its name itself, but not its account.
                detail: &account,
                ..NewRecord::of(kind::STEP_STARTED, &["worker:", &worker].concat())
            },
        );
        self.effects.push(PartitionEffect::Grant(Box::new(grant)));
        Ok(())
    }

    pub(super) fn leave_gate(&mut self, step: StepId, queue: &QueueRow) {
        if queue.concurrency > 0 {
            self.work.leave_gate(step.execution, queue.node);
        }
    }

    /// Returns the messages of a task, each with the id of the flow node that sent it. The step fails if they are too large
    /// together. This is only possible with `join: all`.
    #[allow(clippy::type_complexity)]
    fn task_inputs(
        &mut self,
        id: StepId,
        rows: &dyn Rows,
    ) -> Result<Result<Vec<(Message, Arc<str>)>, ErrorRow>, Damage> {
        let (execution, step) = self.executions.step(id);
        let mut inputs = Vec::with_capacity(step.inputs.len());
        let mut bytes = 0;
        for input in &step.inputs {
            let from = input.edge.checked_sub(1).map_or_else(Arc::default, |edge| {
                let source = execution.plan.edges[edge as usize].source;
                execution.node(source.0).id.clone()
            });
            let message = self.message(id.execution, step.message_of(input), rows)?;
            bytes += message.payload_len();
            if !inputs.is_empty() && bytes > JOIN_BYTES_MAX {
                return Ok(Err(join_too_large(step.inputs.len(), JOIN_BYTES_MAX)));
            }
            inputs.push((message, from));
        }
        // The batch does not contain these messages, but sending them to a worker also costs time.
        self.spend(fuel_of_bytes(bytes));
        Ok(Ok(inputs))
    }

    /// Takes back tasks whose lease has expired, until the batch is full.
    pub(in crate::partition) fn expire_leases(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let now = self.writes.now();
        while self.has_room()
            && let Some((id, row, session)) = self.work.next_expired(now)
        {
            // The lease ends now, unless its execution is set aside.
            self.work.keep_lease(id, now);
            if self.work.awaits_machine(&row, now) {
                continue;
            }
            let culprit = Culprit::Execution(id.execution);
            self.work_on(culprit, |partition| {
                partition.expire_lease(id, &row, session, rows)
            })?;
            self.follow_error_edges(rows)?;
        }
        Ok(())
    }

    fn expire_lease(
        &mut self,
        id: StepId,
        row: &LeaseRow,
        session: Option<SessionKey>,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        if !self.is_readable(id.execution, rows)? || self.lease_stays(id, rows)? {
            return Ok(());
        }
        let task = TaskId {
            step: id,
            attempt: row.attempt,
        };
        self.work.remove(id, &mut self.writes);
        if let Some(session) = session {
            self.work.move_to_end(session);
        }
        self.effects
            .push(PartitionEffect::LeaseExpired { task, session });
        if !self.is_running(id, rows)? {
            return Ok(());
        }
        let now = self.writes.now();
        if row.timeout_at.is_some_and(|timeout| timeout <= now) {
            self.change_step(id, |step| {
                step.may_have_run = true;
                step.note_unsettled();
            });
            let reason = "the attempt exceeded the flow node's timeout";
            self.fail(id, error(TIMEOUT, reason, false), SYSTEM);
        } else {
            let expired = self.expired_lease(id, row);
            self.requeue(id, kind::STEP_LEASE_EXPIRED, row, true);
            if expired.is_some() && self.work.queued.contains_key(&id) {
                self.change_step(id, |step| step.expired_lease = expired);
            }
        }
        Ok(())
    }

    /// Returns true if a lease must not end now, because its step could fail, and its error edge waits for disk space. The lease
    /// expires later.
    pub(super) fn lease_stays(&mut self, id: StepId, rows: &dyn Rows) -> Result<bool, Damage> {
        Ok(self.read_step(id, rows)? == Some(StepState::Running)
            && self.error_edge_waits(id, false, rows)?)
    }

    /// Returns true if the step of a lease that has ended is still running. It must be, so otherwise this reports it.
    pub(super) fn is_running(&mut self, id: StepId, rows: &dyn Rows) -> Result<bool, Damage> {
        let is_running = self.read_step(id, rows)? == Some(StepState::Running);
        if !is_running {
            self.report_stray(id);
        }
        Ok(is_running)
    }
}
