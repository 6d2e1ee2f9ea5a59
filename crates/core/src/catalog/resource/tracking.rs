//! Tracks which tenant has changed its resources, and how large these are.
//!
//! Every node keeps the accounts of all tenants in memory, and a revoked token works until the node has read the change. So
//! nodes read only the tenants that have changed, and the resources of each tenant have a limit.

use prost::Message as _;
use tidemill_api::v1::{Resource, resource::Spec};
use tidemill_rows::{
    Stored as _,
    key::{self, Table},
    table::{
        TenantResourcesRow, TrackedRevisionsRow, access_revision_key, tenant_resources_key,
        tracked_revisions_key,
    },
};
use tidemill_types::{PartitionId, TenantId, environment, limits::TENANT_RESOURCE_BYTES_MAX};

use crate::{
    DecideError, Rejection,
    catalog::Catalog,
    resource,
    write_buffer::{Damage, Rows},
};

/// What a resource counts besides its content, for its key and the fields that the server sets.
const BYTES_OF_RESOURCE: usize = 512;
/// What an item of a list counts besides its text. In memory, a name of one letter needs this much too.
const BYTES_OF_ITEM: usize = 64;
/// A larger temporary token does not come from a login, so it cannot use the room for logins.
const BYTES_OF_LOGIN_MAX: u64 = 4 * 1024;

impl Catalog {
    /// Rejects a change that makes the resources of a tenant too large. People must be able to log in and to disable an
    /// account when the tenant is full, so logins and existing resources have more room, and disabling always works.
    pub(super) fn check_room(
        &self,
        tenant: TenantId,
        before: Option<&Resource>,
        after: &Resource,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let growth = size(after).saturating_sub(before.map_or(0, size));
        let is_temporary = matches!(&after.spec, Some(Spec::Token(token)) if token.temporary);
        let is_login = is_temporary && before.is_none() && growth <= BYTES_OF_LOGIN_MAX;
        let is_small_change = before.is_some() && growth <= BYTES_OF_ITEM as u64;
        let limit = match &after.spec {
            _ if is_login => 2 * TENANT_RESOURCE_BYTES_MAX,
            // Many small changes add up, so they must leave room for logins.
            _ if is_small_change => TENANT_RESOURCE_BYTES_MAX / 4 * 7,
            // Developers and test environments must leave room for the accounts and tokens of production.
            _ if environment::split(&after.name).is_some() => TENANT_RESOURCE_BYTES_MAX / 2,
            Some(Spec::Code(_)) => TENANT_RESOURCE_BYTES_MAX / 4 * 3,
            _ if before.is_some() => TENANT_RESOURCE_BYTES_MAX / 2 * 3,
            _ => TENANT_RESOURCE_BYTES_MAX,
        };
        if growth > 0 && self.size_of_tenant(tenant, rows)? + growth > limit {
            let what = "the size in bytes of the tenant's accounts, tokens, connections, settings of code and other resources";
            return Err(Rejection::LimitReached { what, limit }.into());
        }
        Ok(())
    }

    /// Tells all nodes to read the resources of a tenant again. So when a change is answered, no node uses a revoked token or
    /// an old secret. Call it before the row of the resource is written.
    pub(super) fn track_change(
        &mut self,
        tenant: TenantId,
        change: [Option<&Resource>; 2],
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let [before, after] = change.map(|resource| resource.map_or(0, size));
        let row = TenantResourcesRow {
            bytes: (self.size_of_tenant(tenant, rows)? + after).saturating_sub(before),
            revision: self.next_revision(rows)?,
        };
        self.writes
            .put(tenant_resources_key(tenant), row.to_bytes());
        Ok(())
    }

    /// Raises the access revision, and returns it. The answer to the change waits until all nodes have that revision.
    pub(super) fn next_revision(&mut self, rows: &dyn Rows) -> Result<u64, Damage> {
        let row = TrackedRevisionsRow {
            after: self.tracked_after(rows)?,
            until: self.count(access_revision_key(), rows)?,
        };
        self.writes.put(tracked_revisions_key(), row.to_bytes());
        Ok(row.until)
    }

    /// Returns the access revision after which all changes are tracked.
    fn tracked_after(&self, rows: &dyn Rows) -> Result<u64, Damage> {
        let revision = self.number(&access_revision_key(), rows)?;
        let tracked: Option<TrackedRevisionsRow> =
            self.writes.read(rows, &tracked_revisions_key())?;
        let tracked = tracked.filter(|tracked| tracked.until == revision);
        Ok(tracked.map_or(revision, |tracked| tracked.after))
    }

    fn size_of_tenant(&self, tenant: TenantId, rows: &dyn Rows) -> Result<u64, Damage> {
        let row: Option<TenantResourcesRow> =
            self.writes.read(rows, &tenant_resources_key(tenant))?;
        if let Some(row) = row
            && row.revision > self.tracked_after(rows)?
        {
            return Ok(row.bytes);
        }
        let prefix = key::start_of_tenant(PartitionId::CATALOG, Table::Resource, tenant).freeze();
        let stored = self.writes.scan_prefix(rows, &prefix)?.into_iter();
        // A damaged resource must not prevent changes of the others.
        let stored = stored.filter_map(|(_, value)| resource::from_row(value).ok());
        Ok(stored.map(|resource| size(&resource)).sum())
    }
}

/// Returns what a resource counts for the limit. Leaves out the fields that the server sets, because it changes some of them
/// without a check. Also leaves out `disabled`, so that disabling needs no room.
fn size(resource: &Resource) -> u64 {
    let mut own = Resource {
        name: resource.name.clone(),
        labels: resource.labels.clone(),
        spec: resource.spec.clone(),
        ..Resource::default()
    };
    if let Some(spec) = &mut own.spec {
        resource::set_server_fields(spec, None);
    }
    match &mut own.spec {
        Some(Spec::User(user)) => user.disabled = false,
        Some(Spec::ServiceAccount(account)) => account.disabled = false,
        Some(Spec::Connection(connection)) => connection.disabled = false,
        _ => {}
    }
    let components = match &own.spec {
        Some(Spec::ServiceAccount(account)) => account.components.len(),
        _ => 0,
    };
    let items = components + resource::references(&own).len();
    (BYTES_OF_RESOURCE + own.encoded_len() + items * BYTES_OF_ITEM) as u64
}
