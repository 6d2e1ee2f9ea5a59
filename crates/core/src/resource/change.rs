//! A change of a resource, with everything that the rules of its kind may look at.

use bytes::Bytes;
use tidemill_api::{
    Kind as _,
    v1::{self, Environment},
};
use tidemill_rows::{
    Key,
    key::after_prefix,
    table::{
        DeploymentRow, FlowRow, ResourceId, SealsRow, deployment_key, flow_by_name_key, flow_key,
        reference_of_key, references_prefix, resource_key, resources_prefix, seals_key,
    },
};
use tidemill_types::{FlowId, Scope, TenantId, Timestamp, environment};

use super::{Resource, from_row, id};
use crate::{
    catalog::FlowIn,
    write_buffer::{Damage, Rows, WriteBuffer},
};

/// A change of a resource that is valid on its own.
#[derive(Debug)]
pub struct Change<'a, T> {
    /// The caller.
    pub scope: &'a Scope,
    /// Name of the resource.
    pub name: &'a str,
    /// `None` if the resource is created.
    pub before: Option<&'a T>,
    /// `None` if the resource is deleted.
    pub after: Option<&'a T>,
    /// The sealed fields that are left out of `after`, and therefore keep their secrets, such as `auth.token`.
    pub kept_secrets: &'a [String],
    /// All resources of the tenant, without this change.
    pub resources: Resources<'a>,
}

/// The resources of one tenant, including changes that are not applied yet.
#[derive(Clone, Copy)]
pub struct Resources<'a> {
    tenant: TenantId,
    writes: &'a WriteBuffer,
    rows: &'a dyn Rows,
}

impl std::fmt::Debug for Resources<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the resources of tenant {}", self.tenant)
    }
}

impl<'a> Resources<'a> {
    pub(crate) fn new(tenant: TenantId, writes: &'a WriteBuffer, rows: &'a dyn Rows) -> Self {
        Self {
            tenant,
            writes,
            rows,
        }
    }

    /// Returns the resources of another tenant.
    pub(super) fn of_tenant(self, tenant: TenantId) -> Self {
        Self { tenant, ..self }
    }

    /// Returns the tenant of the resources.
    #[must_use]
    pub fn tenant(self) -> TenantId {
        self.tenant
    }

    /// Returns the real time, with which expiry times are compared.
    #[must_use]
    pub fn now(self) -> Timestamp {
        self.writes.node_time()
    }

    /// Returns the message of a resource, also if it is built in.
    ///
    /// # Errors
    /// If the row cannot be read.
    pub fn get<T: Resource>(self, name: &str) -> Result<Option<T>, Damage> {
        let built_in = T::built_in().into_iter().find(|(known, _)| *known == name);
        if let Some((_, message)) = built_in {
            return Ok(Some(message));
        }
        let stored = self.stored(&id::<T>(name))?;
        Ok(stored.and_then(|resource| T::of(resource.spec.as_ref()?).cloned()))
    }

    /// Returns a resource that is not built in.
    ///
    /// # Errors
    /// If the row cannot be read.
    pub fn stored(self, id: &ResourceId) -> Result<Option<v1::Resource>, Damage> {
        let value = self.writes.get(self.rows, &resource_key(self.tenant, id))?;
        Ok(value.map(from_row).transpose()?)
    }

    /// Returns the number of the tenant's newest seal, or `None` if it has none.
    pub(crate) fn newest_seal(self) -> Result<Option<u32>, Damage> {
        let row: Option<SealsRow> = self.writes.read(self.rows, &seals_key(self.tenant))?;
        Ok(row.and_then(|row| Some(row.seals.last()?.number)))
    }

    /// Returns the names of all environments but `default`.
    pub(crate) fn environments(self) -> Result<Vec<String>, Damage> {
        let prefix = resources_prefix(self.tenant, Environment::INFO.number);
        let found = self.scan(&prefix, usize::MAX)?.into_iter();
        let names =
            found.map(|(key, _)| String::from_utf8_lossy(&key[prefix.len()..]).into_owned());
        // Older releases allowed other names, which count nowhere.
        Ok(names.filter(|name| environment::is_name(name)).collect())
    }

    /// Splits a name that ends with an existing environment. That is empty for `@default`.
    pub(crate) fn split(self, name: &str) -> Result<Option<(&str, &str)>, Damage> {
        let Some((rest, end)) = environment::split(name) else {
            return Ok(None);
        };
        let exists = self.get::<Environment>(environment::shown(end))?.is_some();
        Ok(exists.then_some((rest, end)))
    }

    /// Returns the environment that a name belongs to; empty for `default`.
    pub(crate) fn environment_of(self, name: &str) -> Result<&str, Damage> {
        Ok(self.split(name)?.map_or("", |(_, environment)| environment))
    }

    /// Returns the flow with this name, which may end with another environment than `default`.
    pub(crate) fn flow(self, name: &str) -> Result<Option<FlowIn>, Damage> {
        let (mut id, mut environment) = (self.flow_id(name)?, "");
        if id.is_none()
            && let Some((rest, end)) = self.split(name)?.filter(|(_, end)| !end.is_empty())
        {
            (id, environment) = (self.flow_id(rest)?, end);
        }
        let Some(flow) = id else {
            return Ok(None);
        };
        let row: Option<FlowRow> = self.writes.read(self.rows, &flow_key(flow))?;
        let environment = environment.to_owned();
        Ok(row.map(|row| FlowIn {
            flow,
            row,
            environment,
        }))
    }

    /// Returns the id of the flow with exactly this name.
    pub(crate) fn flow_id(self, name: &str) -> Result<Option<FlowId>, Damage> {
        let id = self
            .writes
            .get(self.rows, &flow_by_name_key(self.tenant, name))?;
        let id = id.map(|id| id.as_ref().try_into().map(FlowId)).transpose();
        id.map_err(|_| Damage::Missing(format!("the id of {name:?}")))
    }

    /// Returns a deployment. One that does not exist is inactive.
    pub(crate) fn deployment(self, id: Option<FlowId>) -> Result<DeploymentRow, Damage> {
        let row = id.map(|id| self.writes.read(self.rows, &deployment_key(id)));
        Ok(row.transpose()?.flatten().unwrap_or_default())
    }

    /// Returns at most `limit` resources that refer to this one.
    ///
    /// # Errors
    /// If a row cannot be read.
    pub fn users_of(self, id: &ResourceId, limit: usize) -> Result<Vec<ResourceId>, Damage> {
        let found = self.scan(&references_prefix(self.tenant, id), limit)?;
        let users = found
            .iter()
            .map(|(key, _)| Some(reference_of_key(key)?.user));
        users
            .collect::<Option<_>>()
            .ok_or_else(|| Damage::Missing(format!("a resource that uses {id:?}")))
    }

    /// Returns at most `limit` rows whose keys have this prefix.
    pub(super) fn scan(self, prefix: &[u8], limit: usize) -> Result<Vec<(Key, Bytes)>, Damage> {
        self.scan_between(prefix, &after_prefix(prefix), limit)
    }

    pub(super) fn scan_between(
        self,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<(Key, Bytes)>, Damage> {
        self.writes.scan(self.rows, from, to, limit)
    }
}
