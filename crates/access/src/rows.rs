//! Reads what concerns all tenants from the rows of the catalog: roles, accounts and tokens, and the tenants of flows.

use std::{collections::BTreeSet, sync::Arc};

use tidemill_api::{
    Kind as _, KindInfo,
    v1::{self, resource::Spec},
};
use tidemill_core::{Catalog, Rows, resource};
use tidemill_leader::{
    actor::{AskError, PartitionHandle, PartitionReader},
    rows::{damaged, get, prefix_range, scan, stored},
    scoped::Scoped,
};
use tidemill_rows::{
    Stored as _,
    key::{self, TENANT_PREFIX_LEN, Table as RowTable},
    table::{
        AlertRow, DeploymentRow, ResourceId, TenantResourcesRow, TrackedRevisionsRow,
        access_revision_key, deployment_key, reference_of_key, references_prefix, resource_key,
        resource_of_key, resources_prefix, tenant_resources_prefix, tracked_revisions_key,
    },
};
use tidemill_types::{FlowId, PartitionId, Scope, TenantId, environment};

use super::table::Table;

/// Returns the rows that this node has applied.
pub(super) fn applied(catalog: &PartitionHandle<Catalog>) -> PartitionReader {
    catalog.system().stale()
}

/// Returns the rows that the catalog has committed. Works only on its leader.
pub(super) async fn committed(
    catalog: &PartitionHandle<Catalog>,
) -> Result<PartitionReader, AskError> {
    catalog.system().read().await
}

/// Returns the tenant of a flow, or `None` if there is no such flow.
pub(super) fn tenant_of(rows: &dyn Rows, flow: FlowId) -> Result<Option<TenantId>, AskError> {
    let row: Option<DeploymentRow> = stored(rows, &deployment_key(flow))?;
    Ok(row.map(|row| row.tenant))
}

/// Finds a user by name, from the rows that the catalog has committed. Also returns the exact name: if there is no user
/// with this name, the same name in lower case counts. Works only on the leader.
pub(super) async fn committed_user(
    catalog: &PartitionHandle<Catalog>,
    tenant: TenantId,
    name: &str,
) -> Result<Option<(String, v1::User)>, AskError> {
    let scope = Scope {
        tenant,
        ..Scope::open()
    };
    let rows = Scoped::new(catalog.system().read().await?, &scope);
    let kind = Spec::from(v1::User::default());
    for name in [name.to_owned(), name.to_lowercase()] {
        let found = rows.stored_resource(&kind, &name)?;
        if let Some(Spec::User(user)) = found.and_then(|found| found.spec) {
            return Ok(Some((name, user)));
        }
    }
    Ok(None)
}

/// Finds the user of a person who logs in by single sign-on, from the rows that the catalog has committed. Also returns
/// the tenant and the user's name. Works only on the leader.
pub(super) async fn committed_person(
    catalog: &PartitionHandle<Catalog>,
    tenant: &str,
    identity: &v1::ExternalIdentity,
) -> Result<Option<(TenantId, String, v1::User)>, AskError> {
    let rows = catalog.system().read().await?;
    let Some(tenant) = tenant_named(&rows, tenant)? else {
        return Ok(None);
    };
    let person = resource::identity_id(&identity.issuer, &identity.subject);
    let (from, to) = prefix_range(&references_prefix(tenant, &person));
    let Some((key, _)) = scan(&rows, &from, &to, 1, false)?.pop() else {
        return Ok(None);
    };
    let reference = reference_of_key(&key);
    let id = reference
        .ok_or_else(|| damaged("a reference has no valid key"))?
        .user;
    match spec(&rows, tenant, &id)? {
        Some(Spec::User(user)) => Ok(Some((tenant, id.name, user))),
        _ => Err(damaged("the user of an identity is missing")),
    }
}

fn tenant_named(rows: &dyn Rows, name: &str) -> Result<Option<TenantId>, AskError> {
    if name == TenantId::DEFAULT_NAME {
        return Ok(Some(TenantId::DEFAULT));
    }
    let id = ResourceId {
        kind: v1::Tenant::INFO.number,
        name: name.to_owned(),
    };
    Ok(match spec(rows, TenantId::DEFAULT, &id)? {
        Some(Spec::Tenant(tenant)) => Some(TenantId(tenant.number)),
        _ => None,
    })
}

fn spec(rows: &dyn Rows, tenant: TenantId, id: &ResourceId) -> Result<Option<Spec>, AskError> {
    let value = get(rows, &resource_key(tenant, id))?;
    let found = value.map(resource::from_row).transpose();
    Ok(found.map_err(damaged)?.and_then(|found| found.spec))
}

/// Returns the number of the last change of a tenant, a role, an account or a token.
pub(super) fn revision(rows: &dyn Rows) -> Result<u64, AskError> {
    let Some(value) = get(rows, &access_revision_key())? else {
        return Ok(0);
    };
    let bytes = value.as_ref().try_into().map_err(damaged)?;
    Ok(u64::from_be_bytes(bytes))
}

/// Returns the table for these rows. Takes the tenants that have not changed from an older table.
pub(super) fn table(rows: &dyn Rows, before: &Table) -> Result<Table, AskError> {
    let revision = revision(rows)?;
    let (mut table, tenants) = match changed_tenants(rows, before.revision, revision)? {
        Some(changed) => {
            let mut table = before.clone();
            table.retain(|tenant| !changed.contains(&tenant));
            (table, changed)
        }
        None => (Table::default(), all_tenants(rows)?),
    };
    let mut alerts = table.alerts.to_vec();
    for tenant in tenants {
        read_tenant(rows, tenant, &mut table, &mut alerts)?;
    }
    (table.revision, table.alerts) = (revision, alerts.into());
    Ok(table)
}

/// Returns the tenants whose resources have changed between two revisions. Returns `None` if that is not known, because a
/// leader with an older release has made some of the changes.
pub(super) fn changed_tenants(
    rows: &dyn Rows,
    known: u64,
    newest: u64,
) -> Result<Option<BTreeSet<TenantId>>, AskError> {
    let tracked: Option<TrackedRevisionsRow> = stored(rows, &tracked_revisions_key())?;
    if !tracked.is_some_and(|row| row.until == newest && (row.after..=newest).contains(&known)) {
        return Ok(None);
    }
    let mut changed = BTreeSet::new();
    let (from, to) = prefix_range(&tenant_resources_prefix());
    for (key, value) in scan(rows, &from, &to, usize::MAX, false)? {
        if TenantResourcesRow::from_bytes(value)
            .map_err(damaged)?
            .revision
            > known
        {
            changed.extend(key.last_chunk().map(|id| TenantId(u32::from_be_bytes(*id))));
        }
    }
    Ok(Some(changed))
}

/// Returns the tenants that have resources.
fn all_tenants(rows: &dyn Rows) -> Result<BTreeSet<TenantId>, AskError> {
    let mut tenants = BTreeSet::new();
    let (mut from, to) = prefix_range(&key::prefix(PartitionId::CATALOG, RowTable::Resource));
    while let Some((first, _)) = scan(rows, &from, &to, 1, false)?.pop() {
        let (tenant, _) =
            resource_of_key(&first).ok_or_else(|| damaged("a resource has no valid key"))?;
        tenants.insert(tenant);
        (_, from) = prefix_range(&first[..TENANT_PREFIX_LEN]);
    }
    Ok(tenants)
}

fn read_tenant(
    rows: &dyn Rows,
    tenant: TenantId,
    table: &mut Table,
    alerts: &mut Vec<AlertRow>,
) -> Result<(), AskError> {
    // Read the kinds one by one, because other kinds may be large.
    let read = |kinds: &[KindInfo]| -> Result<Vec<v1::Resource>, AskError> {
        let mut resources = Vec::new();
        for kind in kinds {
            let (from, to) = prefix_range(&resources_prefix(tenant, kind.number));
            for (_, value) in scan(rows, &from, &to, usize::MAX, false)? {
                resources.push(resource::from_row(value).map_err(damaged)?);
            }
        }
        Ok(resources)
    };
    let of_access = [
        v1::Role::INFO,
        v1::User::INFO,
        v1::ServiceAccount::INFO,
        v1::Token::INFO,
        v1::Tenant::INFO,
    ];
    table.add(tenant, read(&of_access)?);
    for found in read(&[v1::Agent::INFO, v1::Pause::INFO, v1::Alert::INFO])? {
        let name = found.name;
        match found.spec {
            Some(Spec::Agent(agent)) => {
                let connections = connections_of(rows, tenant, &name)?;
                table.agents.add(tenant, &name, &agent, connections);
            }
            Some(Spec::Pause(pause)) => {
                let pauses = &mut Arc::make_mut(&mut table.agents.routes).pauses;
                pauses.insert((tenant, name.into()), resource::paused_until(&pause));
            }
            Some(Spec::Alert(alert)) => {
                let names = [&name, environment_of(rows, tenant, &name)?];
                let at = found
                    .updated_at
                    .as_ref()
                    .map(tidemill_proto::convert::timestamp_from);
                let is_gone = at.is_some_and(|at| table.is_newer(tenant, &found.updated_by, at));
                let actor = if is_gone { "" } else { &found.updated_by };
                alerts.push(resource::alert_row(tenant, names, actor, at, alert));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the environment at the end of a name. Empty if no environment has that name.
fn environment_of<'a>(
    rows: &dyn Rows,
    tenant: TenantId,
    name: &'a str,
) -> Result<&'a str, AskError> {
    let (_, end) = environment::split(name).unwrap_or_default();
    let id = ResourceId {
        kind: v1::Environment::INFO.number,
        name: end.to_owned(),
    };
    Ok(spec(rows, tenant, &id)?.map_or("", |_| end))
}

fn agent_id(name: &str) -> ResourceId {
    ResourceId {
        kind: v1::Agent::INFO.number,
        name: name.to_owned(),
    }
}

/// Returns an agent with its hashes. An agent that does not exist has no machines.
pub(super) fn agent(rows: &dyn Rows, tenant: TenantId, name: &str) -> Result<v1::Agent, AskError> {
    Ok(match spec(rows, tenant, &agent_id(name))? {
        Some(Spec::Agent(agent)) => agent,
        _ => v1::Agent::default(),
    })
}

/// Returns the names of the connections that use an agent. Nothing else refers to one.
fn connections_of(
    rows: &dyn Rows,
    tenant: TenantId,
    agent: &str,
) -> Result<Vec<Arc<str>>, AskError> {
    let (from, to) = prefix_range(&references_prefix(tenant, &agent_id(agent)));
    let users = scan(rows, &from, &to, usize::MAX, false)?.into_iter();
    let names = users.map(|(key, _)| Some(reference_of_key(&key)?.user.name.into()));
    names
        .collect::<Option<_>>()
        .ok_or_else(|| damaged("a reference has no valid key"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message as _;
    use tidemill_api::v1::token::Owner;
    use tidemill_core::memory::MemoryRows;
    use tidemill_rows::{Mutation, table::tenant_resources_key};
    use tidemill_types::Timestamp;

    use super::*;
    use crate::table::TokenHash;

    #[test]
    fn table_has_all_tenants_and_reads_only_changed_ones_again() {
        let mut rows = MemoryRows::default();
        assert_eq!(
            table(&rows, &Table::default()).map(|table| table.revision),
            Ok(0)
        );
        let mut put = |key, value| rows.apply(&[Mutation::Put { key, value }]);
        let tenants = [0, 7, u32::MAX].map(TenantId);
        for tenant in tenants {
            let token = v1::Token {
                owner: Some(Owner::User("ada".into())),
                hash: TokenHash::of(&tenant.to_string()).to_bytes(),
                ..v1::Token::default()
            };
            for spec in [
                Spec::Environment(v1::Environment::default()),
                Spec::User(v1::User::default()),
                Spec::Token(token),
            ] {
                let id = ResourceId {
                    kind: spec.kind().number,
                    name: "ada".into(),
                };
                let resource = v1::Resource {
                    name: id.name.clone(),
                    spec: Some(spec),
                    ..v1::Resource::default()
                };
                put(resource_key(tenant, &id), resource.encode_to_vec().into());
            }
        }
        let revision = Bytes::copy_from_slice(&3_u64.to_be_bytes());
        put(access_revision_key(), revision);
        let table = table(&rows, &Table::default()).unwrap_or_default();
        assert_eq!(table.revision, 3);
        for tenant in tenants {
            let token = TokenHash::of(&tenant.to_string());
            let known = table.token(&token, Timestamp::default());
            assert_eq!(known.map(|known| known.scope.tenant), Ok(tenant));
        }

        // All tokens disappear from the rows. That shows which tenants are read again.
        let token = ResourceId {
            kind: v1::Token::INFO.number,
            name: "ada".into(),
        };
        let put = |key, value| Mutation::Put { key, value };
        rows.apply(&tenants.map(|tenant| Mutation::Delete {
            key: resource_key(tenant, &token),
        }));
        let changed = |revision| TenantResourcesRow { revision, bytes: 0 }.to_bytes();
        rows.apply(&[
            put(
                access_revision_key(),
                Bytes::copy_from_slice(&5_u64.to_be_bytes()),
            ),
            put(tenant_resources_key(tenants[0]), changed(3)),
            put(tenant_resources_key(tenants[1]), changed(4)),
        ]);
        // An older leader has made the last change, or one after the table was read.
        for (after, until, kept) in [
            (3, 5, [true, false, true]),
            (3, 4, [false; 3]),
            (4, 5, [false; 3]),
        ] {
            let tracked = TrackedRevisionsRow { after, until };
            rows.apply(&[put(tracked_revisions_key(), tracked.to_bytes())]);
            let next = super::table(&rows, &table).unwrap_or_default();
            let works = |tenant: TenantId| {
                let token = TokenHash::of(&tenant.to_string());
                next.token(&token, Timestamp::default()).is_ok()
            };
            assert_eq!(
                (next.revision, tenants.map(works)),
                (5, kept),
                "{tracked:?}"
            );
        }
    }
}
