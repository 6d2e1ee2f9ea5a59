//! Reads what concerns the secrets of all tenants from the rows of the catalog.

use tidemill_api::{
    Kind as _,
    v1::{Resource, resource::Spec},
    with_message,
};
use tidemill_core::{Catalog, Rows, resource};
use tidemill_leader::{
    actor::{PartitionHandle, PartitionReader},
    checks::CheckResult,
    rows::{damaged, prefix_range, scan, stored, visit},
};
use tidemill_rows::{
    Stored as _,
    key::{self, Table},
    table::{SealsRow, seals_key, seals_of_key},
};
use tidemill_types::{PartitionId, TenantId};

/// Returns the rows that this node has applied.
pub(super) fn applied(catalog: &PartitionHandle<Catalog>) -> PartitionReader {
    catalog.system().stale()
}

/// Returns the seals of a tenant.
pub(super) fn seals(rows: &dyn Rows, tenant: TenantId) -> CheckResult<SealsRow> {
    Ok(stored(rows, &seals_key(tenant))?.unwrap_or_default())
}

/// Returns the seals of all tenants that have some.
pub(super) fn all_seals(rows: &dyn Rows) -> CheckResult<Vec<(TenantId, SealsRow)>> {
    let (from, to) = prefix_range(&key::prefix(PartitionId::CATALOG, Table::Seal));
    let found = scan(rows, &from, &to, usize::MAX, false)?.into_iter();
    found
        .map(|(key, value)| {
            let tenant = seals_of_key(&key).ok_or_else(|| damaged("a tenant with seals"))?;
            Ok((tenant, SealsRow::from_bytes(value).map_err(damaged)?))
        })
        .collect()
}

/// Calls `found` with all resources of a tenant that have secrets, until it returns false.
pub(super) fn with_secrets(
    rows: &dyn Rows,
    tenant: TenantId,
    mut found: impl FnMut(Resource) -> bool,
) -> CheckResult<()> {
    let has_secrets = |spec: &mut Spec| {
        let secrets = with_message!(spec, message => message.secrets());
        secrets.iter().any(|(_, secret)| secret.is_some())
    };
    let prefix = key::start_of_tenant(PartitionId::CATALOG, Table::Resource, tenant).freeze();
    visit(rows, &prefix, |_, value| {
        let mut stored = resource::from_row(value).map_err(damaged)?;
        Ok(!stored.spec.as_mut().is_some_and(has_secrets) || found(stored))
    })
}
