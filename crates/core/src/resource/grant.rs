//! Grants: the roles of users and service accounts.

use std::collections::BTreeSet;

use tidemill_api::v1::{Environment, Grant, Role, resource::Spec};
use tidemill_flow::code;
use tidemill_types::{
    Permissions, Scope,
    limits::{ENVIRONMENTS_MAX, GRANTS_MAX},
};

use super::{Problems, Reference, Resources, role};
use crate::{DecideError, write_buffer::Damage};

/// Checks that each grant names a role, and that no role is there twice.
pub(super) fn validate(pointer: &str, grants: &[Grant], problems: &mut Problems) {
    if grants.len() > GRANTS_MAX {
        let message = format!("at most {GRANTS_MAX} grants are allowed");
        problems.error(pointer, code::LIMIT, message);
        return;
    }
    let mut seen = BTreeSet::new();
    for (position, Grant { role, environments }) in grants.iter().enumerate() {
        if environments.len() > ENVIRONMENTS_MAX + 1 {
            let message = format!("at most {} environments are allowed", ENVIRONMENTS_MAX + 1);
            problems.error(
                format!("{pointer}/{position}/environments"),
                code::LIMIT,
                message,
            );
        }
        let pointer = format!("{pointer}/{position}/role");
        if role.is_empty() {
            problems.error(pointer, code::MISSING, "a grant needs a role");
        } else if !seen.insert(role) {
            let message = format!("the role {role:?} is here twice");
            problems.error(pointer, code::CONFLICT, message);
        }
    }
}

/// Returns the references to the roles and the environments.
pub(super) fn references(pointer: &str, grants: &[Grant]) -> Vec<Reference> {
    let mut references = Vec::new();
    for (position, grant) in grants.iter().enumerate() {
        let pointer = format!("{pointer}/{position}");
        references.push(Reference::to::<Role>(
            &grant.role,
            format!("{pointer}/role"),
        ));
        for (position, name) in grant.environments.iter().enumerate() {
            let pointer = format!("{pointer}/environments/{position}");
            references.push(Reference::to::<Environment>(name, pointer));
        }
    }
    references
}

/// Returns whether a resource is an account with a grant for some environments.
#[must_use]
pub fn names_environments(spec: &Spec) -> bool {
    let grants = match spec {
        Spec::User(user) => &user.grants,
        Spec::ServiceAccount(account) => &account.grants,
        _ => return false,
    };
    grants.iter().any(|grant| !grant.environments.is_empty())
}

/// Returns the permissions of all roles in all environments together, as far as accounts of the tenant can have them.
pub(super) fn permissions(
    grants: &[Grant],
    resources: Resources<'_>,
) -> Result<Permissions, Damage> {
    let mut all = Permissions::default();
    for grant in grants {
        let role = resources.get::<Role>(&grant.role)?.unwrap_or_default();
        let mut given = role::permissions(&role.permissions);
        if !grant.environments.is_empty() {
            let (everywhere, there) = given.split_by_environment();
            given = everywhere.and(there);
        }
        all = all.and(given);
    }
    Ok(all.limited_to(Permissions::of_tenant(resources.tenant())))
}

/// Checks that the caller has all permissions of an account, before and after a change. There are no grants before the
/// account is created, or after it is deleted.
///
/// The caller must have those from before too. Otherwise, somebody with few permissions could take the roles of an
/// administrator away, set a password, and log in when the administrator has the roles again.
pub(super) fn require(
    scope: &Scope,
    before: &[Grant],
    after: &[Grant],
    resources: Resources<'_>,
) -> Result<(), DecideError> {
    role::require(scope, permissions(after, resources)?)?;
    let what = "change or delete an account with more permissions";
    Ok(role::require_as_much(
        scope,
        permissions(before, resources)?,
        what,
    )?)
}
