//! Grants: the roles of users and service accounts.

use std::collections::{BTreeMap, BTreeSet};

use tidemill_api::v1::{Environment, Grant, Role, resource::Spec};
use tidemill_flow::code;
use tidemill_rows::table::ResourceId;
use tidemill_types::{
    Permissions, Scope, environment,
    limits::{ENVIRONMENTS_MAX, GRANTS_MAX},
    scope::EnvironmentPermissions,
    token::mark,
};

use super::{Problems, Reference, Resources, account_id, role, token, user};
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

/// Returns the permissions that grants give everywhere, and those in each environment that they name.
pub fn by_environment(
    grants: &[Grant],
    of_role: impl Fn(&str) -> Permissions,
) -> (Permissions, EnvironmentPermissions) {
    let (mut everywhere, mut environments) =
        (Permissions::default(), EnvironmentPermissions::new());
    for grant in grants {
        let role = of_role(&grant.role);
        let (shared, there) = role.split_by_environment();
        everywhere = everywhere.and(if grant.environments.is_empty() {
            role
        } else {
            shared
        });
        // Older releases allowed other names for environments, which count nowhere.
        for name in grant
            .environments
            .iter()
            .filter(|name| environment::is_name(name))
        {
            let known = environments
                .entry(environment::stored(name).to_owned())
                .or_default();
            *known = known.and(there);
        }
    }
    (everywhere, environments)
}

/// Returns whether the caller has lost its token or a permission since a gateway has accepted the call.
pub(crate) fn has_lost_access(scope: &Scope, resources: Resources<'_>) -> Result<bool, Damage> {
    let (Some(token), Some(id)) = (scope.token, account_id(&scope.actor)) else {
        return Ok(false);
    };
    if user::is_locked_out(&id, resources)? {
        return Ok(true);
    }
    let Some(grants) = of_enabled_account(&id, resources)? else {
        return Ok(true);
    };
    let Some(limit) = limit_of_token(&id, token, resources)? else {
        return Ok(true);
    };
    let (everywhere, environments) = given_by(&grants, limit, resources)?;
    let mut before = scope.environments.iter().flat_map(|all| all.iter());
    let has_lost_somewhere = before.any(|(name, had)| {
        let there = environments.get(name).copied().unwrap_or_default();
        !everywhere.and(there).contains(*had)
    });
    Ok(has_lost_somewhere || !everywhere.contains(scope.permissions))
}

/// Returns the permissions of an account in an environment. `account` is its name in the journal.
pub(crate) fn permissions_of_account(
    account: &str,
    environment: &str,
    resources: Resources<'_>,
) -> Result<Permissions, Damage> {
    let Some(id) = account_id(account) else {
        return Ok(Permissions::default());
    };
    let grants = of_enabled_account(&id, resources)?.unwrap_or_default();
    let (everywhere, environments) = given_by(&grants, Permissions::ALL, resources)?;
    Ok(everywhere.and(environments.get(environment).copied().unwrap_or_default()))
}

/// Returns whether a grant of an account names environments. `account` is its name in the journal.
pub(crate) fn has_limited_grant(account: &str, resources: Resources<'_>) -> Result<bool, Damage> {
    let Some(id) = account_id(account) else {
        return Ok(false);
    };
    let grants = of_enabled_account(&id, resources)?.unwrap_or_default();
    Ok(grants.iter().any(|grant| !grant.environments.is_empty()))
}

/// Returns the grants of an account, unless it is disabled or deleted.
fn of_enabled_account(
    id: &ResourceId,
    resources: Resources<'_>,
) -> Result<Option<Vec<Grant>>, Damage> {
    Ok(match resources.stored(id)?.and_then(|it| it.spec) {
        Some(Spec::User(user)) if !user.disabled => Some(user::grants(&user).cloned().collect()),
        Some(Spec::ServiceAccount(service)) if !service.disabled => Some(service.grants),
        _ => None,
    })
}

/// Calls [`by_environment`] with the tenant's roles, each limited to `limit`.
fn given_by(
    grants: &[Grant],
    limit: Permissions,
    resources: Resources<'_>,
) -> Result<(Permissions, EnvironmentPermissions), Damage> {
    let mut roles = BTreeMap::<_, Permissions>::new();
    for grant in grants {
        let role = resources.get::<Role>(&grant.role)?.unwrap_or_default();
        roles.insert(grant.role.as_str(), role::permissions(&role.permissions));
    }
    Ok(by_environment(grants, |name| roles[name].limited_to(limit)))
}

/// Returns the permissions that the token of an account with this mark can have, unless it is deleted.
fn limit_of_token(
    account: &ResourceId,
    wanted: u64,
    resources: Resources<'_>,
) -> Result<Option<Permissions>, Damage> {
    for part in resources.users_of(account, usize::MAX)? {
        if let Some(Spec::Token(token)) = resources.stored(&part)?.and_then(|it| it.spec)
            && mark(&token.hash) == wanted
        {
            return Ok(Some(token::permissions(&token, Permissions::ALL)));
        }
    }
    Ok(None)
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
