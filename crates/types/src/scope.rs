//! The caller of a request: the tenant, the name for the journal, and the permissions.
//!
//! A node creates the scope when a request arrives, and passes it on with the request, also to other nodes.

use std::{collections::BTreeMap, fmt, sync::Arc};

use crate::Timestamp;

/// A tenant. Everything that people define belongs to exactly one tenant, and nobody sees the data of another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TenantId(pub u32);

impl TenantId {
    /// The tenant `default`. It always exists.
    pub const DEFAULT: Self = Self(0);
    /// Name of this tenant.
    pub const DEFAULT_NAME: &'static str = "default";
    /// Stands for all tenants in the sessions of the workers inside the nodes. No tenant has this number.
    pub const ALL: Self = Self(u32::MAX);
}

impl fmt::Display for TenantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The caller of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    /// The tenant whose data the caller sees and changes.
    pub tenant: TenantId,
    /// The caller's name in the journal, such as `user:7`.
    pub actor: Arc<str>,
    /// When the caller's account was created; 0 if it is not known. A new account can have the name of a deleted one.
    pub created_at: Timestamp,
    /// The permissions of the caller in all environments.
    pub permissions: Permissions,
    /// Further permissions in some environments. `None` for most callers.
    pub environments: Option<Arc<EnvironmentPermissions>>,
    /// The permissions that the present call needs in the environment of each flow that it touches. Only set for callers
    /// with `environments`: the others have passed the same check when the call began.
    pub needed: Permissions,
    /// Permissions that the caller's account has, but this login or token lacks. Only error messages and `whoami` use them,
    /// and only the node that the client has called knows them.
    pub withheld: Permissions,
    /// The [mark](crate::token::mark) of the token that gives these permissions. The catalog checks it again for each change.
    /// `None` if the server has chosen the permissions, or if a node with an older release has forwarded the call.
    pub token: Option<u64>,
}

/// Permissions by the stored names of their environments.
pub type EnvironmentPermissions = BTreeMap<String, Permissions>;

impl Scope {
    /// Returns the scope of all requests on a node without access control: everything is allowed in the tenant `default`.
    #[must_use]
    pub fn open() -> Self {
        Self {
            tenant: TenantId::DEFAULT,
            actor: "client".into(),
            created_at: Timestamp(0),
            permissions: Permissions::ALL,
            environments: None,
            needed: Permissions::default(),
            withheld: Permissions::default(),
            token: None,
        }
    }

    /// Returns whether the caller has the permission with this name, such as `flows.read`, in all environments.
    #[must_use]
    pub fn has(&self, permission: &str) -> bool {
        let needed = Permissions::named(permission);
        needed.is_some_and(|needed| self.permissions.contains(needed))
    }

    /// Returns whether the caller has this permission in an environment.
    #[must_use]
    pub fn has_in(&self, permission: &str, environment: &str) -> bool {
        let needed = Permissions::named(permission);
        needed.is_some_and(|needed| self.permissions_in(environment).contains(needed))
    }

    /// Returns whether the caller has this permission in at least one environment.
    #[must_use]
    pub fn has_somewhere(&self, permission: &str) -> bool {
        let needed = Permissions::named(permission);
        needed.is_some_and(|needed| self.somewhere().contains(needed))
    }

    /// Returns what the caller may do in an environment.
    #[must_use]
    pub fn permissions_in(&self, environment: &str) -> Permissions {
        let more = self
            .environments
            .as_ref()
            .and_then(|all| all.get(environment));
        self.permissions.and(more.copied().unwrap_or_default())
    }

    /// Returns what the caller may do in at least one environment.
    #[must_use]
    pub fn somewhere(&self) -> Permissions {
        let more = self.environments.iter().flat_map(|all| all.values());
        more.copied().fold(self.permissions, Permissions::and)
    }

    /// Returns the scope with which the caller creates and deletes logins and tokens of its own account. These can do
    /// nothing in other environments than the account, so permissions in some environments are enough.
    #[must_use]
    pub fn for_own_account(&self) -> Self {
        Self {
            permissions: self.somewhere(),
            ..self.clone()
        }
    }

    /// Returns whether the caller is a user or a service account. Otherwise, it is a webhook, the server itself, or any
    /// client of a node without access control.
    #[must_use]
    pub fn is_account(&self) -> bool {
        account(&self.actor).is_some()
    }

    /// Returns the caller as a worker, which also gets tasks of private flows.
    #[must_use]
    pub fn as_worker(&self) -> Self {
        // Without an account, the caller sees all flows of the tenant.
        Self {
            actor: "worker".into(),
            ..self.clone()
        }
    }

    /// Returns the caller's account, as in the journal. Empty if the caller is none, so that a worker needs no account on
    /// a node without access control.
    #[must_use]
    pub fn account(&self) -> Arc<str> {
        // The machine of an agent owns nothing, but nobody else may complete its tasks.
        if self.is_account() || crate::agent::agent_of_account(&self.actor).is_some() {
            Arc::clone(&self.actor)
        } else {
            Arc::default()
        }
    }
}

/// The kinds of accounts, with the beginning of their names in the journal.
const ACCOUNTS: &[(&str, &str)] = &[("user", "user:"), ("service_account", "service:")];

/// Returns the name of an account in the journal, such as `service:ci` for the `service_account` `ci`. Returns `None` if
/// there is no such kind of accounts.
#[must_use]
pub fn account_name(kind: &str, name: &str) -> Option<String> {
    let (_, prefix) = ACCOUNTS.iter().find(|(known, _)| *known == kind)?;
    Some(format!("{prefix}{name}"))
}

/// Returns the kind and the name of an account from its name in the journal. Returns `None` if this is no account.
#[must_use]
pub fn account(actor: &str) -> Option<(&'static str, &str)> {
    let mut kinds = ACCOUNTS.iter();
    kinds.find_map(|(kind, prefix)| Some((*kind, actor.strip_prefix(*prefix)?)))
}

/// A set of permissions, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permissions(u64);

/// The names of all permissions. The index of a name is its bit, so the order must not change.
const NAMES: &[&str] = &[
    "flows.read",
    "flows.write",
    "flows.control",
    "executions.read",
    "executions.data",
    "executions.start",
    "executions.control",
    "webhooks.execute",
    "tasks.work",
    "connections.use",
    "connections.write",
    "logs.read",
    "cluster.read",
    "cluster.write",
    "access.read",
    "access.write",
    "tenants.read",
    "tenants.write",
    "logs.write",
    "cluster.backup",
];

/// The permissions that concern the whole cluster, not a single tenant.
const OF_CLUSTER: [&str; 5] = [
    "cluster.read",
    "cluster.write",
    "tenants.read",
    "tenants.write",
    "cluster.backup",
];

/// The permissions to run flows and to use connections. A grant can limit them to some environments.
const IN_ENVIRONMENT: [&str; 9] = [
    "flows.control",
    "executions.read",
    "executions.data",
    "executions.start",
    "executions.control",
    "webhooks.execute",
    "tasks.work",
    "connections.use",
    "connections.write",
];

/// The permissions that such a grant gives everywhere, because all environments share drafts and versions.
const OF_ALL_ENVIRONMENTS: [&str; 2] = ["flows.read", "flows.write"];

impl Permissions {
    /// All permissions, including those of later releases.
    pub const ALL: Self = Self(u64::MAX);

    /// Returns the permissions that accounts of this tenant can have. Only accounts of the tenant `default` can see or
    /// change the cluster and its tenants.
    #[must_use]
    pub fn of_tenant(tenant: TenantId) -> Self {
        if tenant == TenantId::DEFAULT {
            return Self::ALL;
        }
        Self::ALL.without(Self::all_named(&OF_CLUSTER))
    }

    /// Returns what a role with these permissions gives if its grant names environments: first everywhere, then only in
    /// these environments. Its other permissions, such as `access.write`, do not count at all.
    #[must_use]
    pub fn split_by_environment(self) -> (Self, Self) {
        let part = |names| self.limited_to(Self::all_named(names));
        (part(&OF_ALL_ENVIRONMENTS), part(&IN_ENVIRONMENT))
    }

    fn all_named(names: &[&str]) -> Self {
        let known = names.iter().filter_map(|name| Self::named(name));
        known.fold(Self::default(), Self::and)
    }

    /// Returns the permission with this name, such as `flows.read`. Returns `None` if there is no such permission.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let bit = NAMES.iter().position(|known| *known == name)?;
        Some(Self(1 << bit))
    }

    /// Returns the names of all permissions in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let bits = NAMES.iter().enumerate();
        bits.filter(move |(bit, _)| self.0 & (1 << bit) != 0)
            .map(|(_, name)| *name)
    }

    /// Returns true if the set contains all of `needed`.
    #[must_use]
    pub const fn contains(self, needed: Self) -> bool {
        self.0 & needed.0 == needed.0
    }

    /// Returns the permissions that are in this set, in the other one, or in both.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the permissions that are in both sets.
    #[must_use]
    pub const fn limited_to(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns the permissions of this set that are not in the other one.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the set as a number, for messages between nodes.
    #[must_use]
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Returns the set that [`bits`](Self::bits) was called on.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_accounts_have_a_kind() {
        for (kind, name, actor) in [
            ("user", "ada", "user:ada"),
            ("service_account", "a:b", "service:a:b"),
        ] {
            assert_eq!(account_name(kind, name).as_deref(), Some(actor));
            assert_eq!(account(actor), Some((kind, name)));
        }
        assert_eq!(account_name("role", "admin"), None);
        for other in ["client", "webhook", "system", "worker:a"] {
            assert_eq!(account(other), None, "{other}");
        }
    }

    #[test]
    fn permissions_have_names_and_form_sets() {
        let read = Permissions::named("flows.read").expect("a permission");
        let write = Permissions::named("flows.write").expect("a permission");
        assert_eq!(Permissions::named("flows"), None);
        let both = read.and(write);
        assert!(both.contains(read) && both.contains(write) && !read.contains(both));
        assert_eq!(both.limited_to(write), write);
        assert_eq!(both.without(write), read);
        assert_eq!(
            both.names().collect::<Vec<_>>(),
            ["flows.read", "flows.write"]
        );
        assert_eq!(Permissions::from_bits(both.bits()), both);
        assert!(Permissions::ALL.contains(both));
        let open = Scope::open();
        assert!(open.has("flows.read") && !open.has("flows"));
    }

    #[test]
    fn only_the_tenant_default_can_have_permissions_for_the_cluster() {
        let of_default = Permissions::of_tenant(TenantId::DEFAULT);
        assert_eq!(of_default, Permissions::ALL);
        let of_other = Permissions::of_tenant(TenantId(1));
        let missing = of_default.names().filter(|name| {
            let permission = Permissions::named(name).expect("a permission");
            !of_other.contains(permission)
        });
        assert!(missing.eq(OF_CLUSTER));
    }
}
