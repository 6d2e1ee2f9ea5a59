//! Tracks worker instances, to free the leases of lost tasks early.
//!
//! A worker keeps its instance id when it reconnects. With each new session it reports which tasks it holds. If a task
//! is leased to the instance but is not in this report, it was lost on the way, because a gateway or a leader has died.
//! The leader then frees the lease immediately instead of waiting until it expires.
//!
//! Reports may be wrong or arrive in any order. That is safe, because only the attempt number decides which completion
//! counts. At worst, an incorrect report causes a step to run twice. The session number prevents even this for reports
//! of an older session, which may be delayed or come from a gateway that has not noticed that its worker has left.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidemill_rows::{
    journal::{NewRecord, kind},
    table::LeaseRow,
};
use tidemill_types::{
    StepId, TaskId, Timestamp,
    agent::agent_of_account,
    limits::{LEASES_LOST_MAX, MACHINE_TASK_LOST_MAX},
};

use super::{Claim, Work};
use crate::{
    Culprit,
    command::{PartitionEffect, SessionKey, SessionUpdate},
    partition::{
        Partition, SYSTEM,
        failure::{LEASES_LOST, note_attempt},
        steps::error,
    },
    write_buffer::{Damage, Rows},
};

/// How long an instance without a session is remembered: 10 minutes. Reports of its older sessions may still arrive.
const REMEMBERED_MS: u64 = 10 * 60 * 1_000;

/// Maximum number of remembered instances without a session. Each call of `PollTasks` creates an instance.
const REMEMBERED_MAX: usize = 10_000;

#[derive(Debug)]
struct Instance {
    /// Number of the newest session.
    number: u64,
    /// Key of the newest session, from the newest gateway stream that has reported it.
    /// Reports of an older stream may arrive late.
    key: SessionKey,
    is_connected: bool,
}

/// The worker instances with their leases.
#[derive(Debug, Default)]
pub(super) struct Instances {
    by_id: BTreeMap<u64, Instance>,
    /// Instances whose session has ended, oldest first. Some of them may have reconnected.
    gone: VecDeque<(Timestamp, u64)>,
    leases: BTreeMap<u64, BTreeSet<StepId>>,
    /// Attempts whose lease will be freed, because the worker does not hold the task. The value is true if the worker
    /// may have had it.
    to_free: VecDeque<(TaskId, bool)>,
    /// Tasks that workers hold although their steps are pending. Their leases may have expired.
    pub to_restore: VecDeque<Claim>,
    /// Sessions that were replaced by a newer session of the same worker. Their gateways will be notified.
    superseded: Vec<SessionKey>,
}

impl Instances {
    /// Adds a lease of an instance. The id 0 stands for an unknown instance, which is not tracked.
    pub fn add_lease(&mut self, instance: u64, step: StepId) {
        if instance != 0 {
            self.leases.entry(instance).or_default().insert(step);
        }
    }

    /// Removes a lease that has ended.
    pub fn remove_lease(&mut self, instance: u64, step: StepId) {
        if let Some(leases) = self.leases.get_mut(&instance) {
            leases.remove(&step);
            if leases.is_empty() {
                self.leases.remove(&instance);
            }
        }
    }

    /// Returns the number of leases of an instance.
    pub fn leases_of(&self, instance: u64) -> usize {
        self.leases.get(&instance).map_or(0, BTreeSet::len)
    }

    /// Notes that the session of an instance has ended. The instance may reconnect.
    pub fn session_gone(&mut self, instance: u64, key: SessionKey, now: Timestamp) {
        while let Some((at, id)) = self.gone.front().copied() {
            let is_new = now.millis_since(at) <= REMEMBERED_MS;
            if is_new && self.gone.len() < REMEMBERED_MAX {
                break;
            }
            self.gone.pop_front();
            if self.by_id.get(&id).is_some_and(|i| !i.is_connected) {
                self.by_id.remove(&id);
            }
        }
        if let Some(instance_now) = self.by_id.get_mut(&instance)
            && instance_now.key == key
        {
            instance_now.is_connected = false;
            self.gone.push_back((now, instance));
        }
    }

    /// Frees the lease of an attempt that a worker may have run.
    pub fn free(&mut self, task: TaskId) {
        self.to_free.push_back((task, true));
    }

    pub fn has_work(&self) -> bool {
        !(self.to_free.is_empty() && self.to_restore.is_empty())
    }

    pub fn take_superseded(&mut self) -> Vec<SessionKey> {
        std::mem::take(&mut self.superseded)
    }
}

impl Work {
    /// Registers a new session, and finds the leases whose tasks its worker does not hold.
    /// Returns false if the worker already has a newer session. The older session then receives no tasks.
    pub(super) fn admit_session(&mut self, update: &SessionUpdate) -> bool {
        if update.instance == 0 {
            return true;
        }
        let newest = self.instances.by_id.get(&update.instance);
        let age = (update.number, update.key.gateway);
        if newest.is_some_and(|newest| (newest.number, newest.key.gateway) > age) {
            self.instances.superseded.push(update.key);
            return false;
        }
        let newest = Instance {
            number: update.number,
            key: update.key,
            is_connected: true,
        };
        let before = self.instances.by_id.insert(update.instance, newest);
        if let Some(older) = before.filter(|before| before.is_connected) {
            self.forget_session(older.key);
            self.instances.superseded.push(older.key);
        }
        let holds: BTreeSet<TaskId> = update.holds.iter().copied().collect();
        if update.first_number != 0 {
            let pending = holds
                .iter()
                .filter(|task| self.queued.contains_key(&task.step));
            let claims = pending.map(|task| Claim::of_session(update, *task));
            self.instances.to_restore.extend(claims);
        }
        let first_number = match update.first_number {
            0 => update.number,
            first => first,
        };
        let leased = self.instances.leases.get(&update.instance);
        for step in leased.into_iter().flatten() {
            let Some(lease) = self.leases.get_mut(step) else {
                continue;
            };
            // The report says nothing about tasks that were leased to a newer session.
            if lease.row.session > update.number {
                continue;
            }
            let task = TaskId {
                step: *step,
                attempt: lease.row.attempt,
            };
            if holds.contains(&task) {
                // The gateway does not count this task for the new session, so the leader must not count it either.
                lease.session = None;
                self.tokens.replace(lease, update.token);
            } else {
                // If this is still the process that the task was leased to, the task has never arrived. An earlier process
                // may have run it, and then have died.
                let may_have_run = lease.row.session < first_number || lease.row.was_restored;
                self.instances.to_free.push_back((task, may_have_run));
            }
        }
        true
    }
}

impl Partition {
    /// Adds, changes or removes a session. The leases of a removed session stay valid.
    pub(in crate::partition) fn update_session(&mut self, update: SessionUpdate) {
        let now = self.writes.now();
        self.work.update_session(update, now);
        for session in self.work.instances.take_superseded() {
            self.effects
                .push(PartitionEffect::SessionSuperseded { session });
        }
    }

    /// Frees the leases of tasks that their workers do not hold, until the batch is full.
    /// If the leader dies before it has finished, the next leader receives the same reports.
    pub(in crate::partition) fn free_leases(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        while self.has_room() {
            let Some((task, may_have_run)) = self.work.instances.to_free.pop_front() else {
                return Ok(());
            };
            // The task may have been completed or its lease may have expired in the meantime.
            let lease = self.work.leases.get(&task.step);
            let Some(lease) = lease.filter(|lease| lease.row.attempt == task.attempt) else {
                continue;
            };
            let lease = lease.row.clone();
            self.work_on(Culprit::Execution(task.step.execution), |partition| {
                partition.free_lease(task, &lease, may_have_run, rows)
            })?;
            self.follow_error_edges(rows)?;
        }
        Ok(())
    }

    fn free_lease(
        &mut self,
        task: TaskId,
        lease: &LeaseRow,
        may_have_run: bool,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        if !self.is_readable(task.step.execution, rows)? {
            return Ok(());
        }
        // Only the last loss fails a step. An expiry would forget that the task has not arrived.
        if self.read_step(task.step, rows)?.is_some()
            && self.executions.step(task.step).1.lost + 1 >= LEASES_LOST_MAX
            && self.lease_stays(task.step, rows)?
        {
            return Ok(());
        }
        self.work.remove(task.step, &mut self.writes);
        self.effects.push(PartitionEffect::LeaseFreed { task });
        if self.is_running(task.step, rows)? {
            self.requeue(task.step, kind::STEP_LEASE_FREED, lease, may_have_run);
        }
        Ok(())
    }

    /// Makes a step pending again after its lease has ended without a result. `may_have_run` is false if its worker has
    /// certainly not begun it.
    /// A step that has lost [`LEASES_LOST_MAX`] leases fails instead, because it probably crashes its workers.
    pub(super) fn requeue(&mut self, id: StepId, kind: &str, lease: &LeaseRow, may_have_run: bool) {
        let is_machine = agent_of_account(&lease.account).is_some();
        if self.cancel_if_ending(id) {
            return;
        }
        let (_, step) = self.executions.step(id);
        // The line of an agent may break many times without any fault of the task. These losses are counted too, so they
        // must not end a step that is lost for the first time after it has arrived.
        let (lost_max, guess) = match !is_machine || (may_have_run && step.may_have_run) {
            true => (LEASES_LOST_MAX, "it may crash its workers"),
            false => (
                MACHINE_TASK_LOST_MAX,
                "it may be too large for the line of its agent",
            ),
        };
        if step.lost + 1 >= lost_max {
            let message = format!("the step lost its lease {lost_max} times; {guess}");
            if may_have_run {
                self.change_step(id, |step| {
                    step.note_unsettled();
                    step.may_have_run = true;
                });
            }
            return self.fail(id, error(LEASES_LOST, message, true), SYSTEM);
        }
        let now = self.writes.now();
        let code = match kind {
            kind::STEP_LEASE_FREED => "LEASE_FREED",
            _ => "LEASE_EXPIRED",
        };
        self.change_step(id, |step| {
            if may_have_run {
                step.note_unsettled();
            }
            let message = if may_have_run {
                ""
            } else {
                "the task has not reached the worker"
            };
            note_attempt(step, now, code, message);
            step.state = tidemill_rows::table::StepState::Pending;
            step.lost += 1;
            step.may_have_run |= may_have_run;
        });
        self.record_step(
            id,
            NewRecord {
                detail: &lease.worker,
                ..NewRecord::of(kind, SYSTEM)
            },
        );
        self.enqueue(id);
    }
}
