//! Restores leases that have expired, so that a broken line loses no work.
//!
//! A worker that returns names its tasks: in its list of tasks, in a renewal or in a completion. If such a step is still
//! pending and has no later attempt, nobody else has it. Its attempt then continues as if the lease had never expired.

use std::sync::Arc;

use tidemill_rows::{
    Stored as _,
    journal::{NewRecord, kind},
    table::{ExpiredLeaseRow, LeaseRow, StepState, lease_key, queue_key},
};
use tidemill_types::{
    StepId, TaskId, TenantId, Timestamp, level::Feature, limits::LEASE_MS_DEFAULT,
};

use super::Work;
use crate::{
    Culprit,
    command::{CompleteTask, RenewLease, SessionUpdate},
    partition::{Partition, SYSTEM},
    write_buffer::{Damage, Rows},
};

/// The statement of a worker that it still has a task.
#[derive(Debug)]
pub(in crate::partition) struct Claim {
    task: TaskId,
    claimant: Claimant,
    account: Arc<str>,
    token: u64,
}

#[derive(Clone, Copy, Debug)]
enum Claimant {
    /// Any worker of this tenant.
    Tenant(TenantId),
    /// This worker instance. Instances of different tenants have different ids.
    Instance(u64),
}

impl Claim {
    pub fn of_completion(command: &CompleteTask) -> Self {
        Self {
            task: command.task,
            claimant: Claimant::Tenant(command.tenant),
            account: command.account.clone(),
            // The lease ends with the same command.
            token: 0,
        }
    }

    pub(super) fn of_session(update: &SessionUpdate, task: TaskId) -> Self {
        Self {
            task,
            claimant: Claimant::Instance(update.instance),
            account: update.account.clone(),
            token: update.token,
        }
    }
}

impl Work {
    /// Takes a pending step out of its queue, and gives it this lease.
    fn lease_again(&mut self, step: StepId, row: LeaseRow, now: Timestamp) {
        self.unqueue(step);
        if let Some((node, true)) = self.gated.remove(&step) {
            // Another step has taken its place at the gate. But this one runs all the same, so it counts.
            let gate = self.gates.entry((step.execution, node)).or_default();
            gate.running += 1;
        } else {
            self.count_stale_entry();
        }
        self.add_lease(step, row, None, 0, now);
    }
}

impl Partition {
    /// Renews or restores a lease. Returns false if the worker does not have it.
    pub(in crate::partition) fn renew(
        &mut self,
        command: &RenewLease,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let claim = Claim {
            task: command.task,
            claimant: Claimant::Tenant(command.tenant),
            account: command.account.clone(),
            token: command.token,
        };
        self.restore_lease(&claim, rows)?;
        Ok(self.work.renew(command, self.writes.now()))
    }

    /// Restores the leases that new sessions have named, until the batch is full.
    pub(super) fn restore_leases(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        while self.has_room()
            && let Some(claim) = self.work.instances.to_restore.pop_front()
        {
            self.restore_lease(&claim, rows)?;
        }
        Ok(())
    }

    /// Returns what is needed to restore a lease that expires now. `None` if that will not be possible.
    pub(super) fn expired_lease(&self, id: StepId, row: &LeaseRow) -> Option<ExpiredLeaseRow> {
        let (_, step) = self.executions.step(id);
        let is_restorable = row.is_restorable && self.level >= Feature::LateResults.level();
        is_restorable.then(|| ExpiredLeaseRow {
            account: row.account.clone(),
            instance: row.instance,
            session: row.session,
            lease_ms: row.lease_ms,
            timeout_at: row.timeout_at,
            may_have_run: step.may_have_run,
            unsettled_since: step.unsettled_since,
        })
    }

    /// Restores the lease of a task if it has expired, belonged to the claimant, and has no successor.
    pub(in crate::partition) fn restore_lease(
        &mut self,
        claim: &Claim,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let id = claim.task.step;
        if !self.work.queued.contains_key(&id) {
            return Ok(());
        }
        self.work_on(Culprit::Execution(id.execution), |partition| {
            if partition.is_readable(id.execution, rows)?
                && partition.read_step(id, rows)?.is_some()
                && let Some(expired) = partition.claimed_lease(claim)
            {
                partition.continue_attempt(claim, expired);
            }
            Ok(())
        })
    }

    fn claimed_lease(&self, claim: &Claim) -> Option<ExpiredLeaseRow> {
        let TaskId { step: id, attempt } = claim.task;
        let execution = self.executions.get(&id.execution)?;
        let step = execution.steps.get(&id.step)?;
        let expired = step.expired_lease.as_ref()?;
        let is_own = match claim.claimant {
            Claimant::Tenant(tenant) => tenant == execution.row.tenant,
            Claimant::Instance(instance) => instance == expired.instance,
        };
        let is_open = step.state == StepState::Pending && execution.row.ending.is_none();
        (is_own && claim.account == expired.account && is_open && step.attempt == attempt)
            .then(|| expired.clone())
    }

    /// Undoes everything that the end of the lease has changed.
    fn continue_attempt(&mut self, claim: &Claim, expired: ExpiredLeaseRow) {
        let TaskId { step: id, attempt } = claim.task;
        let mut worker = String::new();
        self.change_step(id, |step| {
            step.state = StepState::Running;
            step.expired_lease = None;
            // The step has not crashed its worker.
            step.lost = step.lost.saturating_sub(1);
            step.may_have_run = expired.may_have_run;
            step.unsettled_since = expired.unsettled_since;
            step.attempts.retain(|ended| ended.number != attempt);
            worker.clone_from(&step.worker);
        });
        self.record_step(
            id,
            NewRecord {
                detail: &worker,
                ..NewRecord::of(kind::STEP_LEASE_RESTORED, SYSTEM)
            },
        );
        let now = self.writes.now();
        // The worker may have finished in time. Its result follows its list of tasks, and must still find the lease.
        let earliest = now.plus_millis(expired.lease_ms.min(LEASE_MS_DEFAULT).into());
        let row = LeaseRow {
            queue: Some(self.queue_row(id)),
            attempt,
            worker,
            lease_ms: expired.lease_ms,
            timeout_at: expired.timeout_at.map(|at| at.max(earliest)),
            instance: expired.instance,
            session: expired.session,
            account: expired.account,
            token: claim.token,
            is_restorable: true,
            was_restored: true,
        };
        self.writes.delete(queue_key(id));
        self.writes.put(lease_key(id), row.to_bytes());
        self.work.lease_again(id, row, now);
    }
}
