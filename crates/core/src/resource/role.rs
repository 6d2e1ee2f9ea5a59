//! Roles: sets of permissions.

use std::collections::BTreeSet;

use tidemill_api::v1::Role;
use tidemill_flow::code;
use tidemill_types::{Permissions, Scope};

use super::{Change, Problems, Resource};
use crate::{DecideError, Rejection};

/// The role that may do everything in its tenant, and in the tenant `default` also in the cluster. At least one user of
/// each tenant must have it.
pub const ADMIN: &str = "admin";

/// The built-in roles except [`ADMIN`]: name, description and permissions.
const BUILT_IN: &[(&str, &str, &[&str])] = &[
    ("auditor", "Reads the journal.", &["logs.read"]),
    (
        "developer",
        "Writes flows and runs them.",
        &[
            "flows.read",
            "flows.write",
            "flows.control",
            "executions.read",
            "executions.data",
            "executions.start",
            "executions.control",
            "webhooks.execute",
            "connections.use",
        ],
    ),
    (
        "operator",
        "Starts and stops flows and executions, and reads their data.",
        &[
            "flows.read",
            "flows.control",
            "executions.read",
            "executions.data",
            "executions.start",
            "executions.control",
            "webhooks.execute",
        ],
    ),
    (
        "starter",
        "Starts executions. For programs.",
        &["executions.start", "webhooks.execute"],
    ),
    (
        "tenant-admin",
        "Does everything within the tenant.",
        &[
            "flows.read",
            "flows.write",
            "flows.control",
            "executions.read",
            "executions.data",
            "executions.start",
            "executions.control",
            "webhooks.execute",
            "connections.use",
            "connections.write",
            "logs.read",
            "logs.write",
            "access.read",
            "access.write",
        ],
    ),
    (
        "viewer",
        "Sees flows and executions, but not their data.",
        &["flows.read", "executions.read"],
    ),
    ("worker", "Runs steps. For workers.", &["tasks.work"]),
];

impl Resource for Role {
    fn built_in() -> Vec<(&'static str, Self)> {
        let role = |description: &str, permissions: Vec<&str>| Self {
            description: description.to_owned(),
            permissions: permissions.into_iter().map(str::to_owned).collect(),
        };
        let all = Permissions::ALL.names().collect();
        let description = "Does everything. In the tenant default, also in the cluster.";
        let admin = (ADMIN, role(description, all));
        let others = BUILT_IN
            .iter()
            .map(|(name, description, names)| (*name, role(description, names.to_vec())));
        std::iter::once(admin).chain(others).collect()
    }

    fn validate(&self, problems: &mut Problems) {
        problems.text("/role/description", &self.description);
        validate_permissions("/role/permissions", &self.permissions, problems);
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        if let Some(role) = change.after {
            require(change.scope, permissions(&role.permissions))?;
        }
        if let Some(role) = change.before {
            let what = "change or delete a role with more permissions";
            require_as_much(change.scope, permissions(&role.permissions), what)?;
        }
        Ok(())
    }
}

/// Returns the set of the permissions with these names. Ignores names that do not exist.
#[must_use]
pub fn permissions(names: &[String]) -> Permissions {
    let known = names.iter().filter_map(|name| Permissions::named(name));
    known.fold(Permissions::default(), Permissions::and)
}

/// Checks that the permissions exist, and that none is there twice.
pub(super) fn validate_permissions(pointer: &str, names: &[String], problems: &mut Problems) {
    let mut seen = BTreeSet::new();
    for (position, name) in names.iter().enumerate() {
        let pointer = format!("{pointer}/{position}");
        if Permissions::named(name).is_none() {
            let all: Vec<&str> = Permissions::ALL.names().collect();
            let message = format!("must be one of {}", all.join(", "));
            problems.error(pointer, code::INVALID_VALUE, message);
            // The other names may be wrong too, but one list of all permissions is enough.
            return;
        }
        if !seen.insert(name) {
            let message = format!("the permission {name} is here twice");
            problems.error(pointer, code::CONFLICT, message);
        }
    }
}

/// Checks that the caller has all permissions that it gives to others.
pub(super) fn require(scope: &Scope, given: Permissions) -> Result<(), Rejection> {
    match missing(scope, given) {
        None => Ok(()),
        Some(permission) => Err(Rejection::PermissionNotHeld {
            actor: scope.actor.to_string(),
            permission,
        }),
    }
}

/// Checks that the caller has all permissions of a role or an account that it changes or deletes. `what` describes the
/// change.
pub(super) fn require_as_much(
    scope: &Scope,
    has: Permissions,
    what: &'static str,
) -> Result<(), Rejection> {
    match missing(scope, has) {
        None => Ok(()),
        Some(permission) => Err(Rejection::PermissionMissing {
            actor: scope.actor.to_string(),
            what,
            permission,
        }),
    }
}

/// Returns the name of the first permission that the caller does not have.
fn missing(scope: &Scope, needed: Permissions) -> Option<&'static str> {
    needed.names().find(|name| !scope.has(name))
}
