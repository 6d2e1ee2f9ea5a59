//! Decides which accounts see a flow: all accounts of its tenant, or only its owners.
//!
//! For others, a private flow does not exist, and neither do its executions and its schedule. Everything that a client
//! reads or changes therefore goes through [`Owned::is_seen_by`]. It also hides the deployments in whose environment the
//! caller lacks the permission for the present call.

use tidemill_rows::table::{ArmedFlowRow, FlowOwners, FlowRow, FlowStatus};
use tidemill_types::{Scope, TenantId, Timestamp};

use crate::Rejection;

/// A row of a flow, which belongs to a tenant and has owners.
pub trait Owned {
    /// Returns the tenant and the owners of the flow.
    fn owned_by(&self) -> (TenantId, &FlowOwners);

    /// Returns the environment, unless the row belongs to all of them.
    fn environment(&self) -> Option<&str> {
        None
    }

    /// Returns when the flow was deleted. Since then, its owners have not followed the deletions of accounts.
    fn deleted_at(&self) -> Option<Timestamp> {
        None
    }

    /// Returns whether the flow exists for the caller, and the present call may use it.
    fn is_seen_by(&self, scope: &Scope) -> bool {
        matches!(self.is_open_to(scope), Ok(true))
    }

    /// Returns whether the flow exists for the caller. For requests that name the flow or one of its executions.
    ///
    /// # Errors
    /// If the caller has the permission for the present call only in other environments.
    fn is_open_to(&self, scope: &Scope) -> Result<bool, Rejection> {
        let (tenant, owners) = self.owned_by();
        let is_old_enough = || self.deleted_at().is_none_or(|at| scope.created_at <= at);
        // Callers without an account are webhooks, the server itself, or clients of a node without access control.
        let is_owner =
            || !scope.is_account() || (includes(owners, &scope.actor) && is_old_enough());
        let exists = tenant == scope.tenant && (!owners.is_private || is_owner());
        if let (true, Some(environment), Some(_)) =
            (exists, self.environment(), &scope.environments)
        {
            let mut needed = scope.needed.names();
            needed.try_for_each(|permission| require_in(scope, permission, environment))?;
        }
        Ok(exists)
    }
}

impl Owned for FlowRow {
    fn owned_by(&self) -> (TenantId, &FlowOwners) {
        (self.tenant, &self.owners)
    }
}

impl Owned for ArmedFlowRow {
    fn deleted_at(&self) -> Option<Timestamp> {
        self.deleted_at
    }

    fn environment(&self) -> Option<&str> {
        Some(&self.environment)
    }

    fn owned_by(&self) -> (TenantId, &FlowOwners) {
        (self.tenant, &self.owners)
    }
}

fn includes(owners: &FlowOwners, account: &str) -> bool {
    owners.accounts.iter().any(|owner| owner == account)
}

/// Returns whether the caller may see that private flows of others exist, and change their owners.
#[must_use]
pub fn may_take_over(scope: &Scope) -> bool {
    scope.has("access.write")
}

/// The permission to start and stop flows.
pub(crate) const CONTROL: &str = "flows.control";

/// Checks a permission in one environment, after the gateway has checked that the caller has it in any.
///
/// # Errors
/// If the caller's grants name only other environments.
pub fn require_in(
    scope: &Scope,
    permission: &'static str,
    environment: &str,
) -> Result<(), Rejection> {
    if scope.environments.is_none() || scope.has_in(permission, environment) {
        return Ok(());
    }
    Err(Rejection::PermissionElsewhere {
        actor: scope.actor.to_string(),
        permission,
        environment: environment.to_owned(),
    })
}

/// Checks a change that a running flow notices at once. A caller who may change flows, but not start them, must not change
/// what runs. A caller with grants for other environments must not even change what will run later. `what` completes the
/// sentence "you may not …".
pub(crate) fn check_running(
    scope: &Scope,
    (environment, status): (&str, FlowStatus),
    what: &'static str,
) -> Result<(), Rejection> {
    require_in(scope, CONTROL, environment)?;
    if status == FlowStatus::Inactive || scope.has_in(CONTROL, environment) {
        return Ok(());
    }
    Err(Rejection::PermissionMissing {
        actor: scope.actor.to_string(),
        what,
        permission: CONTROL,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(actor: &str) -> Scope {
        Scope {
            actor: actor.into(),
            ..Scope::open()
        }
    }

    #[test]
    fn private_flow_exists_only_for_its_owners() {
        let mut flow = FlowRow::default();
        flow.owners.accounts = vec!["service:ci".to_owned(), "user:ada".to_owned()];
        let bob = scope("user:bob");
        assert!(flow.is_seen_by(&bob), "the tenant is an owner too");
        flow.owners.is_private = true;
        assert!(!flow.is_seen_by(&bob));
        for owner in ["user:ada", "service:ci"] {
            assert!(flow.is_seen_by(&scope(owner)), "{owner}");
        }
        for without_account in ["client", "webhook"] {
            assert!(flow.is_seen_by(&scope(without_account)));
        }
        flow.tenant = TenantId(1);
        for other in ["user:ada", "client"] {
            assert!(!flow.is_seen_by(&scope(other)), "{other}");
        }
    }
}
