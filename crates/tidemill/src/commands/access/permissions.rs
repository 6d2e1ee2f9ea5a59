//! `tidemill access permissions`

use clap::Args;
use serde_json::{Value, json};
use tidemill_core::resource::{Resource as _, role};
use tidemill_sdk::api::Role;
use tidemill_types::Permissions as Set;

use crate::{context::Context, failure::Failure, table::Table};

/// List all permissions, with what they allow and the built-in roles that have them. Needs no server.
#[derive(Args, Debug)]
pub struct Permissions {}

/// What each permission allows.
const ALLOWED: &[(&str, &str)] = &[
    ("flows.read", "see flows, schedules and environments"),
    ("flows.write", "change, publish and delete flows"),
    (
        "flows.control",
        "start and stop flows, change the settings and the names of active ones, pause and backfill schedules",
    ),
    ("executions.read", "see executions and their steps"),
    (
        "executions.data",
        "see the messages, errors, logs and request ids of executions, and node states",
    ),
    ("executions.start", "start executions"),
    (
        "executions.control",
        "cancel, redrive and delete executions",
    ),
    ("webhooks.execute", "call webhooks that need a token"),
    ("tasks.work", "run steps as a worker"),
    (
        "connections.use",
        "see and test connections, and publish flows that use them",
    ),
    ("connections.write", "change connections"),
    ("logs.read", "read the journal"),
    ("cluster.read", "see nodes, partitions and metrics"),
    (
        "cluster.write",
        "change nodes, replicas and leaderships, private networks, and the key for secrets",
    ),
    (
        "access.read",
        "see users, service accounts, roles and tokens",
    ),
    (
        "access.write",
        "change environments, users, service accounts, roles and tokens",
    ),
    ("tenants.read", "see the tenants"),
    (
        "tenants.write",
        "create and delete tenants, and create their administrators",
    ),
    ("logs.write", "add events of other programs to the journal"),
    (
        "cluster.backup",
        "copy everything of all tenants into a backup",
    ),
];

impl Permissions {
    pub fn run(self, context: &Context) -> Result<(), Failure> {
        let listed = ALLOWED
            .iter()
            .map(|(name, allowed)| (*name, *allowed, roles_with(name)));
        context.output.either(
            || {
                let permission = |(name, allowed, roles): (&str, &str, Vec<&str>)| -> Value {
                    json!({ "name": name, "allows": allowed, "roles": roles })
                };
                listed.clone().map(permission).collect()
            },
            || {
                let header = ["PERMISSION", "ALLOWS TO", "BUILT-IN ROLES"];
                let mut table = Table::new(&header, "No permissions.");
                for (name, allowed, roles) in listed.clone() {
                    table.row(vec![name.into(), allowed.into(), roles.join(", ").into()]);
                }
                table
            },
        )
    }
}

/// Returns the built-in roles that have a permission.
fn roles_with(permission: &str) -> Vec<&'static str> {
    let needed = Set::named(permission).unwrap_or(Set::ALL);
    Role::built_in()
        .into_iter()
        .filter(|(_, role)| role::permissions(&role.permissions).contains(needed))
        .map(|(name, _)| name)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_permission_is_listed_with_its_roles() {
        let listed = ALLOWED.iter().map(|(name, _)| *name);
        assert!(listed.eq(Set::ALL.names()));
        assert_eq!(roles_with("tasks.work"), ["admin", "worker"]);
        assert_eq!(roles_with("cluster.write"), ["admin"]);
    }
}
