//! Tenants: each has flows, accounts and everything else of its own. Only the tenant `default` has resources of this
//! kind.

use tidemill_api::{
    KINDS, Kind as _, KindInfo,
    v1::{self, ServiceAccount, Tenant, Token, User},
};
use tidemill_rows::table::{flows_by_name_prefix, resource_of_key, resources_prefix};
use tidemill_types::{TenantId, limits::RESOURCES_DELETED_MAX};

use super::{Change, Problems, Resource, Resources, from_row};
use crate::{DecideError, Rejection, write_buffer::Damage};

/// The kinds that are deleted with their tenant.
const ACCOUNTS: [KindInfo; 3] = [User::INFO, ServiceAccount::INFO, Token::INFO];

/// Maximum number of flows and resources of each kind that a rejected deletion names.
const NAMED_MAX: usize = 3;

impl Resource for Tenant {
    const READ: &'static str = "tenants.read";
    const WRITE: &'static str = "tenants.write";

    fn built_in() -> Vec<(&'static str, Self)> {
        let description = "Its administrators also manage the cluster and the other tenants.";
        let default = Self {
            description: description.to_owned(),
            number: TenantId::DEFAULT.0,
        };
        vec![(TenantId::DEFAULT_NAME, default)]
    }

    fn copy_server_fields(&mut self, from: &Self) {
        self.number = from.number;
    }

    fn validate(&self, problems: &mut Problems) {
        problems.text("/tenant/description", &self.description);
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        if change.scope.tenant != TenantId::DEFAULT {
            let reason = "only the tenant default can have other tenants";
            return Err(Rejection::invalid("/tenant", reason).into());
        }
        if change.before.is_none() && change.name.contains('/') {
            let reason =
                "must not contain `/`, because users log in as TENANT/USER: choose another name";
            return Err(Rejection::invalid("/name", reason).into());
        }
        let (Some(tenant), None) = (change.before, change.after) else {
            return Ok(());
        };
        let left = left(change.resources.of_tenant(TenantId(tenant.number)))?;
        if left.is_empty() {
            return Ok(());
        }
        Err(Rejection::ResourceInUse {
            kind: Self::INFO.name,
            name: change.name.to_owned(),
            by: left.join(", "),
        }
        .into())
    }
}

/// Returns the users, service accounts and tokens of a tenant, which are deleted with it.
pub(crate) fn accounts(resources: Resources<'_>) -> Result<Vec<v1::Resource>, Damage> {
    let mut accounts = Vec::new();
    for kind in ACCOUNTS {
        let prefix = resources_prefix(resources.tenant(), kind.number);
        for (_, value) in resources.scan(&prefix, RESOURCES_DELETED_MAX)? {
            accounts.push(from_row(value)?);
        }
    }
    Ok(accounts)
}

/// Returns what prevents the deletion of a tenant: everything but its accounts, or too many of these for one batch.
fn left(resources: Resources<'_>) -> Result<Vec<String>, Damage> {
    let tenant = resources.tenant();
    let mut left = Vec::new();
    let prefix = flows_by_name_prefix(tenant);
    for (key, _) in resources.scan(&prefix, NAMED_MAX)? {
        let name = String::from_utf8_lossy(&key[prefix.len()..]);
        left.push(format!("flow {name:?}"));
    }
    for kind in KINDS.iter().filter(|kind| !ACCOUNTS.contains(kind)) {
        for (key, _) in resources.scan(&resources_prefix(tenant, kind.number), NAMED_MAX)? {
            let (_, id) = resource_of_key(&key)
                .ok_or_else(|| Damage::Missing(format!("a {} in a key", kind.name)))?;
            left.push(format!("{} {:?}", kind.name, id.name));
        }
    }
    // The tenant itself is deleted too.
    if accounts(resources)?.len() >= RESOURCES_DELETED_MAX {
        left.push(format!(
            "{RESOURCES_DELETED_MAX} or more accounts and tokens"
        ));
    }
    Ok(left)
}
