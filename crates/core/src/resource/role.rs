//! Roles: sets of permissions.

use std::collections::BTreeSet;

use tidemill_api::{
    Kind as _,
    v1::{self, Role, ServiceAccount, User, resource::Spec},
};
use tidemill_flow::code;
use tidemill_types::{Permissions, Scope};

use super::{Change, Problems, Resource, Resources, id};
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

/// Fails if a document would add permissions to a role that an account has, unless `confirmed` is the role's revision.
///
/// A document names a role only by its name. Somebody with few permissions may have created it first, or have taken it while it
/// was harmless. `updated_by` proves nothing: it changes with each document, and a grant does not change the role.
pub(crate) fn require_known_holders(
    scope: &Scope,
    resources: Resources<'_>,
    asked: &v1::Resource,
    confirmed: Option<u64>,
) -> Result<(), DecideError> {
    let Some(Spec::Role(after)) = &asked.spec else {
        return Ok(());
    };
    let role = id::<Role>(&asked.name);
    let Some(v1::Resource {
        revision,
        spec: Some(Spec::Role(before)),
        ..
    }) = resources.stored(&role)?
    else {
        return Ok(());
    };
    let (before, after) = (
        permissions(&before.permissions),
        permissions(&after.permissions),
    );
    // `changing` rejects a caller who lacks a permission, and a confirmation would not help this caller.
    if confirmed == Some(revision)
        || before.contains(after)
        || missing(scope, before.and(after)).is_some()
    {
        return Ok(());
    }
    let mut holders = resources.users_of(&role, usize::MAX)?;
    holders
        .retain(|holder| [User::INFO.number, ServiceAccount::INFO.number].contains(&holder.kind));
    if holders.is_empty() {
        return Ok(());
    }
    // A role can have thousands of holders.
    let more = match holders.len().saturating_sub(5) {
        0 => String::new(),
        count => format!(
            " and {count} more (see `tidemill get user` and `tidemill get service_account`)"
        ),
    };
    let mut shown = Vec::new();
    for holder in holders.iter().take(5) {
        let is_user = holder.kind == User::INFO.number;
        let kind = if is_user { "user" } else { "service account" };
        shown.push(format!("{kind} {:?}", holder.name));
    }
    let reason = format!(
        "would give more to {}{more}, because the role {:?} exists already. If you meant a new role, choose another name. If \
         all of these accounts should get more, apply the document once with `revision: {revision}` beside `name` and without \
         `updatedBy`, or send `expectedRevision`",
        shown.join(", "),
        asked.name
    );
    Err(Rejection::invalid("/role/permissions", reason).into())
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
