//! Sets a flow aside on which due work of the catalog fails, so that everything else continues. Partitions do the same, see
//! `partition/aside.rs`.

use tidemill_types::{FlowId, TenantId};

use super::Catalog;
use crate::{
    Culprit,
    command::{CatalogCommand, Restarted},
    quarantine,
    write_buffer::{Damage, Rows},
};

impl Catalog {
    /// Does due work for a flow, unless it is set aside. If the work fails, the decider knows the culprit.
    pub(super) fn work_on(
        &mut self,
        flow: FlowId,
        work: impl FnOnce(&mut Self) -> Result<(), Damage>,
    ) -> Result<(), Damage> {
        let culprit = Culprit::Flow(flow);
        if self.aside.culprits.contains(&culprit) {
            return Ok(());
        }
        self.aside.works_on = Some(culprit);
        work(self)?;
        self.aside.works_on = None;
        Ok(())
    }

    /// Records a failure of an earlier epoch.
    pub(super) fn note_restart(&mut self, panic: Restarted, rows: &dyn Rows) -> Result<(), Damage> {
        let Some(Culprit::Flow(flow)) = panic.culprit.filter(|_| panic.quarantine) else {
            return quarantine::note(&mut self.writes, panic, rows);
        };
        quarantine::delete_expired(&mut self.writes, &panic.build, rows)?;
        let culprit = Culprit::Flow(flow);
        self.aside.culprits.insert(culprit);
        let tenant = match self.flow_of(flow, rows) {
            Ok(Some(found)) => found.row.tenant,
            // Nobody knows whose flow this is.
            _ => TenantId::default(),
        };
        let owner = (tenant, Some(flow));
        let (reason, build) = (&panic.reason, &panic.build);
        quarantine::set_aside(&mut self.writes, culprit, owner, reason, build);
        Ok(())
    }

    /// Works on a flow again, because its status has changed.
    pub(super) fn stop_skipping(&mut self, flow: FlowId) {
        let culprit = Culprit::Flow(flow);
        if self.aside.culprits.remove(&culprit) {
            quarantine::release(&mut self.writes, culprit);
        }
    }
}

/// Returns whether a command is about a single flow or resource. If their rows are damaged, the others are still intact.
pub(super) const fn concerns_one(command: &CatalogCommand) -> bool {
    !matches!(
        command,
        CatalogCommand::ChangeJournal(_)
            | CatalogCommand::ClockJumped { .. }
            | CatalogCommand::SetTimeBack { .. }
            | CatalogCommand::Restarted(_)
    )
}
