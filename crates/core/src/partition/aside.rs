//! Sets an execution or a flow aside on which the decider fails, so that all others continue.
//!
//! While the decider does due work, it notes the execution or flow. If it panics or finds damaged rows, the actor asks for
//! this [`Culprit`] and begins a new epoch. After the second failure, the decider leaves the culprit alone: it skips its
//! timers, steps and leases, and their rows stay. They continue when a server of another build leads the partition.
//!
//! Requests of people still work. To cancel or redrive the execution, or to start or stop the flow, ends the exception.

use tidemill_rows::table::{ArmedFlowRow, ExecutionRow, armed_flow_key, execution_key};
use tidemill_types::{
    ExecutionId, StepId, TenantId,
    limits::{ENTRY_BYTES_MAX, SET_ASIDE_MAX},
};

use super::{Partition, timers::Timers};
use crate::{
    Culprit, Owner,
    command::{PartitionCommand, PartitionEffect, Restarted},
    quarantine,
    write_buffer::{Damage, Rows},
};

impl Partition {
    /// Does due work for an execution or a flow, unless it is set aside. If the work fails, the decider knows the culprit.
    pub(super) fn work_on(
        &mut self,
        culprit: Culprit,
        work: impl FnOnce(&mut Self) -> Result<(), Damage>,
    ) -> Result<(), Damage> {
        if self.is_set_aside(culprit) {
            return Ok(());
        }
        self.work_on_always(culprit, work)
    }

    /// Like [`work_on`](Self::work_on), for the rest of a decision that has already begun.
    pub(super) fn work_on_always(
        &mut self,
        culprit: Culprit,
        work: impl FnOnce(&mut Self) -> Result<(), Damage>,
    ) -> Result<(), Damage> {
        let outer = self.aside.works_on.replace(culprit);
        work(self)?;
        // The log would reject this batch in every epoch, and nobody would know its culprit.
        let bytes = self.batch_used().bytes;
        assert!(
            bytes <= ENTRY_BYTES_MAX,
            "its changes have {bytes} bytes, too many for the log"
        );
        self.aside.works_on = outer;
        Ok(())
    }

    /// Returns the execution or flow on which the decider has just failed.
    pub(super) fn find_culprit(&self, rows: &dyn Rows) -> Option<Culprit> {
        let culprit = self.aside.works_on?;
        let Culprit::Execution(id) = culprit else {
            return Some(culprit);
        };
        if matches!(self.writes.get(rows, &execution_key(id)), Ok(Some(_))) {
            return Some(culprit);
        }
        // The execution has just begun, and will not exist. Its schedule would start it again, and so would its command.
        let row = &self.executions.get(&id)?.row;
        row.occurrence_at.map(|_| Culprit::Flow(row.flow))
    }

    /// Returns the tenant and the flow of a culprit, unless its row is missing or damaged.
    pub(super) fn find_culprit_owner(&self, culprit: Culprit, rows: &dyn Rows) -> Option<Owner> {
        let (tenant, flow) = match culprit {
            Culprit::Execution(id) => {
                let row: ExecutionRow = self.writes.read(rows, &execution_key(id)).ok()??;
                (row.tenant, row.flow)
            }
            Culprit::Flow(id) => {
                let row: ArmedFlowRow = self.writes.read(rows, &armed_flow_key(id)).ok()??;
                (row.tenant, id)
            }
        };
        Some(Owner { tenant, flow })
    }

    pub(super) fn is_set_aside(&self, culprit: Culprit) -> bool {
        self.aside.culprits.contains(&culprit) || self.aside.unreported.contains(&culprit)
    }

    pub(super) fn skip_from_now_on(&mut self, culprit: Culprit) {
        self.aside.culprits.insert(culprit);
    }

    /// Returns false if the rows of an execution cannot be read. It is set aside then.
    pub(super) fn is_readable(&mut self, id: ExecutionId, rows: &dyn Rows) -> Result<bool, Damage> {
        self.read_outline(id, rows)?;
        Ok(!self.is_set_aside(Culprit::Execution(id)))
    }

    /// Records a failure of an earlier epoch.
    pub(super) fn note_restart(&mut self, panic: Restarted, rows: &dyn Rows) -> Result<(), Damage> {
        match panic.culprit {
            Some(culprit) if panic.quarantine => {
                quarantine::delete_expired(&mut self.writes, &panic.build, rows)?;
                self.record_aside(culprit, &panic.reason, rows)
            }
            _ => quarantine::note(&mut self.writes, panic, rows),
        }
    }

    /// Sets an execution or a flow aside. Returns false if there are too many: then the whole partition is damaged.
    pub(super) fn set_aside(
        &mut self,
        culprit: Culprit,
        reason: &str,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        if self.is_set_aside(culprit) {
            return Ok(true);
        }
        if self.aside.culprits.len() >= SET_ASIDE_MAX {
            // So many damaged rows have a common cause.
            self.aside.works_on = None;
            return Ok(false);
        }
        self.record_aside(culprit, reason, rows)?;
        Ok(true)
    }

    /// Sets the execution of a step aside, because a row of the step is damaged.
    pub(super) fn leave_damaged(
        &mut self,
        step: StepId,
        damage: Damage,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let culprit = Culprit::Execution(step.execution);
        // One flow may have any number of executions. They must leave room for other damage, which would stop the partition.
        if matches!(damage, Damage::Plan { .. }) && self.aside.culprits.len() >= SET_ASIDE_MAX / 2 {
            self.aside.unreported.insert(culprit);
            return Ok(());
        }
        match self.set_aside(culprit, &damage.to_string(), rows)? {
            true => Ok(()),
            false => Err(damage),
        }
    }

    fn record_aside(
        &mut self,
        culprit: Culprit,
        reason: &str,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        self.skip_from_now_on(culprit);
        let owner = match (self.find_culprit_owner(culprit, rows), culprit) {
            (Some(owner), _) => (owner.tenant, Some(owner.flow)),
            // Nobody knows whose execution this is.
            (None, Culprit::Execution(_)) => (TenantId::default(), None),
            (None, Culprit::Flow(id)) => (TenantId::default(), Some(id)),
        };
        self.effects.push(PartitionEffect::SetAside {
            culprit,
            reason: reason.to_owned(),
        });
        quarantine::set_aside(&mut self.writes, culprit, owner, reason, &self.config.build);
        Ok(())
    }

    /// Works on an execution or a flow again, because somebody has asked for it.
    pub(super) fn stop_skipping(&mut self, culprit: Culprit) {
        let is_reported = self.aside.culprits.remove(&culprit);
        if is_reported {
            quarantine::release(&mut self.writes, culprit);
        }
        if self.aside.unreported.remove(&culprit) || is_reported {
            // The timers that were skipped are only in rows.
            self.timers = Timers::default();
        }
    }
}

/// Returns whether a command is about a single flow or execution. If their rows are damaged, the others are still intact.
pub(super) fn concerns_one(command: &PartitionCommand) -> bool {
    !matches!(
        command,
        PartitionCommand::ChangeJournal(_)
            | PartitionCommand::ClockJumped { .. }
            | PartitionCommand::SetTimeBack { .. }
            | PartitionCommand::Restarted(_)
    )
}
