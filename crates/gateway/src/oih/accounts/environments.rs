//! The key `roleEnvironments` in the document of a user. OIH knows no environments, but a copy of a user must not get its
//! roles in more of them. The key stands beside `roles`, because lists have only the ids of roles.

use std::collections::BTreeMap;

use serde_json::Value;
use tidemill_core::resource::user_grants;
use tidemill_proto::v1::User;

use crate::rest::HttpError;

pub(super) const KEY: &str = "roleEnvironments";

/// The environments to which roles are limited, by the names of the roles.
pub(super) type Limits = BTreeMap<String, Vec<String>>;

/// Returns the limits of a user's roles. If a group gives a role too, the user's own grant counts.
pub(super) fn of(user: &User) -> Limits {
    let mut limits = Limits::new();
    for grant in user_grants(user) {
        let limit = limits.entry(grant.role.clone());
        limit.or_insert_with(|| grant.environments.clone());
    }
    limits.retain(|_, environments| !environments.is_empty());
    limits
}

/// Returns the limits in a document.
pub(super) fn parse(body: &Value) -> Result<Limits, HttpError> {
    let limits = serde_json::from_value::<Option<Limits>>(body[KEY].clone());
    limits.map(Option::unwrap_or_default).map_err(|_| {
        HttpError::bad(format!(
            "{KEY} must be an object with a list of environments for each role"
        ))
    })
}

/// Rejects a limit that the user has neither before nor after a change. The caller would believe that it applies.
pub(super) fn check(asked: &Limits, before: &Limits, after: &Limits) -> Result<(), HttpError> {
    for (role, environments) in asked {
        if before.get(role) != Some(environments) && after.get(role) != Some(environments) {
            return Err(HttpError::bad(format!(
                "{KEY} can only limit a new role in `roles` to some environments: leave {role:?} out, or set the grants of \
                 the user with `tidemill apply`"
            )));
        }
    }
    Ok(())
}
