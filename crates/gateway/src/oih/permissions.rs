//! OIH's names for permissions.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tidemill_core::resource::{
    Resource as _,
    role::{self, ADMIN},
};
use tidemill_proto::v1::Role;
use tidemill_types::Permissions;

use super::reply;
use crate::{
    Caller,
    rest::{Answer, HttpError, Query},
};

/// OIH's names, each with Tidemill's permission for the same. Names that are not here are the same in both, such as
/// `flows.read`.
const NAMES: &[(&str, &str)] = &[
    ("tenant.account.read", "access.read"),
    ("tenant.account.create", "access.write"),
    ("tenant.account.update", "access.write"),
    ("tenant.account.delete", "access.write"),
    ("tenant.roles.read", "access.read"),
    ("tenant.roles.create", "access.write"),
    ("tenant.roles.update", "access.write"),
    ("tenant.roles.delete", "access.write"),
    ("tenant.flows.read", "flows.read"),
    ("tenant.flows.create", "flows.write"),
    ("tenant.flows.update", "flows.write"),
    ("tenant.flows.delete", "flows.write"),
    ("iam.account.read", "access.read"),
    ("iam.account.create", "access.write"),
    ("iam.account.update", "access.write"),
    ("iam.account.delete", "access.write"),
    ("iam.token.introspect", "access.read"),
    ("iam.token.create", "access.write"),
    ("iam.token.update", "access.write"),
    ("iam.token.delete", "access.write"),
    ("flows.bulk", "flows.write"),
    ("logs.push", "logs.write"),
    ("iam.tenant.read", "tenants.read"),
    ("iam.tenant.create", "tenants.write"),
    ("iam.tenant.update", "tenants.write"),
    ("iam.tenant.delete", "tenants.write"),
];

/// OIH's names for everything that a built-in role may do.
const ROLES: [(&str, &str); 2] = [("all", ADMIN), ("tenant.all", "tenant-admin")];

/// Returns all names in both systems with their permissions.
fn all() -> impl Iterator<Item = (&'static str, Permissions)> {
    let same = Permissions::ALL.names().map(|name| (name, name));
    let single = same.chain(NAMES.iter().copied());
    let single = single.filter_map(|(name, own)| Some((name, Permissions::named(own)?)));
    let roles = Role::built_in().into_iter().filter_map(|(role, message)| {
        let (name, _) = ROLES.iter().find(|(_, known)| *known == role)?;
        Some((*name, role::permissions(&message.permissions)))
    });
    single.chain(roles)
}

/// Returns the names of permissions in both systems, because clients may know either.
pub(super) fn names(permissions: Permissions) -> Vec<&'static str> {
    let contained = all().filter(|(_, needed)| permissions.contains(*needed));
    contained.map(|(name, _)| name).collect()
}

/// Converts names of either system to Tidemill's names.
fn read(names: &[Value]) -> Result<Vec<String>, HttpError> {
    let mut permissions = BTreeSet::new();
    for name in names {
        let known = all().find(|(known, _)| name == known);
        let (_, known) = known.ok_or_else(|| {
            let message = format!("there is no permission {name}: see GET /api/v1/permissions");
            HttpError::bad(message)
        })?;
        permissions.extend(known.names().map(str::to_owned));
    }
    Ok(permissions.into_iter().collect())
}

/// Reads the new permissions of a role. Rejects an edited answer that drops one name of a permission and keeps another.
pub(super) fn replace(old: &[String], sent: &[Value]) -> Result<Vec<String>, HttpError> {
    let new = read(sent)?;
    let (had, has) = (role::permissions(old), role::permissions(&new));
    let shown = all().filter(|(_, needed)| had.contains(*needed));
    let (kept, dropped): (Vec<_>, Vec<_>) =
        shown.partition(|(name, _)| sent.iter().any(|one| one == name));
    // A list that somebody has written from scratch lacks most names, or uses one prefix for each permission.
    let has_synonyms = kept.iter().any(|(name, meant)| {
        kept.iter()
            .any(|(other, same)| meant == same && name.split('.').next() != other.split('.').next())
    });
    if has_synonyms
        && kept.len() > dropped.len()
        && let Some((name, meant)) = dropped.iter().find(|(_, meant)| has.contains(*meant))
    {
        let others = kept
            .iter()
            .filter(|(_, other)| other.contains(*meant) || meant.contains(*other));
        let others: Vec<_> = others.map(|(other, _)| *other).collect();
        return Err(HttpError::bad(format!(
            "the role would keep {name} through {}: remove these too, or send only one name for each permission",
            others.join(", ")
        )));
    }
    Ok(new)
}

/// `GET /api/v1/permissions`: returns the names of all permissions that accounts of the tenant can have.
pub(super) async fn list(caller: Caller, query: Query) -> Answer {
    let possible = Permissions::of_tenant(caller.scope.tenant);
    Ok(reply(&query, json!(names(possible))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_has_permissions() {
        let known = Permissions::ALL.names().count() + NAMES.len() + ROLES.len();
        assert_eq!(all().count(), known);
        assert!(all().all(|(_, permissions)| permissions != Permissions::default()));
    }

    #[test]
    fn names_of_both_systems_mean_the_same() {
        let read = |names: Value| read(names.as_array().expect("a list"));
        let flows = read(json!(["tenant.flows.read", "flows.write"])).expect("known");
        assert_eq!(flows, ["flows.read", "flows.write"]);
        let all = read(json!(["all"])).expect("known");
        assert_eq!(all.len(), Permissions::ALL.names().count());
        assert!(read(json!(["secrets.secret.readRaw"])).is_err());
        let shown = names(role::permissions(&flows));
        assert_eq!(read(json!(shown)).expect("known"), flows);
        assert!(shown.contains(&"tenant.flows.delete") && !shown.contains(&"all"));
    }

    #[test]
    fn permission_does_not_stay_silently_under_another_name() {
        let old = ["access.write", "flows.read"].map(str::to_owned);
        let without = |part: &str| {
            let kept = names(role::permissions(&old))
                .into_iter()
                .filter(|name| !name.contains(part));
            replace(&old, &kept.map(Value::from).collect::<Vec<_>>()).ok()
        };
        assert_eq!(without("access.write"), None);
        assert_eq!(without("tenant.flows.read"), None);
        assert_eq!(without("flows.read").expect("all names"), ["access.write"]);
        assert_eq!(without("nothing").expect("no change"), old);
        let written = ["iam.token.create", "flows.read"].map(Value::from);
        assert_eq!(replace(&old, &written).expect("a new list"), old);
    }
}
