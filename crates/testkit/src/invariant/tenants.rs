//! I16: tenants do not notice each other, although they use the same names and request ids. No answer shows a flow or
//! an execution of another tenant, no request id is rejected because another tenant has used it, and no worker gets a
//! task of another tenant.

use std::collections::BTreeMap;

use tidemill_core::{Rejection, command::TaskGrant};
use tidemill_rows::journal::JournalRecord;
use tidemill_types::TenantId;

use super::{Acknowledged, Checked, Violation};

const NAME: &str = "I16 tenants do not notice each other";

/// The tenant of each flow and execution, according to the journals.
#[derive(Debug, Default)]
pub struct Tenants {
    owners: BTreeMap<[u8; 16], TenantId>,
    /// How often a request named something of another tenant, and got the answer for something unknown.
    pub hidden: u64,
}

impl Tenants {
    /// Checks the tenant in a journal record. The first record of a flow or an execution decides to whom it belongs.
    ///
    /// # Errors
    /// If an earlier record names another tenant.
    pub fn on_record(&mut self, record: &JournalRecord) -> Checked {
        let flow = record.flow.map(|id| id.0);
        let execution = record.execution.map(|id| id.0);
        for id in flow.into_iter().chain(execution) {
            let owner = *self.owners.entry(id).or_insert(record.tenant);
            if owner != record.tenant {
                return Err(Violation::new(
                    NAME,
                    format!("{record:?} is about something of tenant {owner}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks a task that a worker of this tenant received.
    ///
    /// # Errors
    /// If the task belongs to an execution of another tenant.
    pub fn on_granted(&self, tenant: TenantId, grant: &TaskGrant) -> Checked {
        if self.is_of_another(tenant, grant.task.step.execution.0) {
            let what = format!("a worker of tenant {tenant} got {}", grant.task);
            return Err(Violation::new(NAME, what));
        }
        Ok(())
    }

    /// Checks an answer that a client of this tenant received for a successful request.
    ///
    /// # Errors
    /// If it shows a flow or an execution of another tenant.
    pub fn on_acknowledged(&self, tenant: TenantId, what: &Acknowledged) -> Checked {
        let shown = match what {
            Acknowledged::Started { execution, .. }
            | Acknowledged::Cancelled { execution, .. }
            | Acknowledged::Redriven { execution } => execution.0,
            Acknowledged::Answered { step, .. } => step.execution.0,
            Acknowledged::Schedule { flow, .. } | Acknowledged::Catalog { flow, .. } => flow.0,
        };
        if self.is_of_another(tenant, shown) {
            return Err(Violation::new(
                NAME,
                format!("tenant {tenant} got {what:?}"),
            ));
        }
        Ok(())
    }

    /// Checks an answer that a client of this tenant received for a rejected request.
    ///
    /// # Errors
    /// If it tells something about another tenant.
    pub fn on_rejected(&mut self, tenant: TenantId, rejection: &Rejection) -> Checked {
        let tells = match rejection {
            // No client uses a request id twice, so the other tenant must have used this one.
            Rejection::RequestIdReused(_) => true,
            // These are also the answers for something that never existed.
            Rejection::FlowNotActive(flow) => {
                self.hidden += u64::from(self.is_of_another(tenant, flow.0));
                false
            }
            Rejection::ExecutionNotFound(execution) => {
                self.hidden += u64::from(self.is_of_another(tenant, execution.0));
                false
            }
            Rejection::NotRedrivable { execution, .. }
            | Rejection::StepNotDead { execution, .. } => self.is_of_another(tenant, execution.0),
            Rejection::NotWaiting(step) | Rejection::AlreadyAnswered { step, .. } => {
                self.is_of_another(tenant, step.execution.0)
            }
            Rejection::NameTaken {
                owner: Some(flow), ..
            }
            | Rejection::NothingPublished(flow)
            | Rejection::VersionNotFound { flow, .. }
            | Rejection::WrongStatus { flow, .. }
            | Rejection::FlowBusy { flow, .. } => self.is_of_another(tenant, flow.0),
            _ => false,
        };
        if tells {
            return Err(Violation::new(
                NAME,
                format!("a request of tenant {tenant} was rejected: {rejection}"),
            ));
        }
        Ok(())
    }

    fn is_of_another(&self, tenant: TenantId, id: [u8; 16]) -> bool {
        self.owners.get(&id).is_some_and(|owner| *owner != tenant)
    }
}
