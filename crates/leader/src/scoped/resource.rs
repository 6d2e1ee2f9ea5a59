//! The resources of a tenant, as clients see them.

use prost::Message as _;
use tidemill_api::v1::{CodeSettings, Connection, ConnectionStatus, Resource, resource::Spec};
use tidemill_core::{Rows, resource};
use tidemill_proto::convert::timestamp;
use tidemill_rows::table::{
    ConnectionTokenRow, ResourceId, connection_token_key, resource_key, resources_prefix,
};
use tidemill_types::{FlowId, limits::PAGE_BYTES_MAX};

use super::Scoped;
use crate::{
    checks::CheckResult,
    rows::{after, damaged, get, prefix_range, scan, stored},
};

/// Maximum number of resources in one scan.
const ROWS_PER_SCAN: usize = 32;

impl<R: Rows + Sync> Scoped<R> {
    /// Returns the resource with this name, also if it is built in. `kind` is any spec of its kind.
    pub fn resource(&self, kind: &Spec, name: &str) -> CheckResult<Option<Resource>> {
        let mut built_in = resource::built_in(kind).into_iter();
        if let Some(found) = built_in.find(|known| known.name == name) {
            return Ok(Some(found));
        }
        let mut stored = self.stored_resource(kind, name)?;
        if stored.is_some() && !self.sees(kind, name)? {
            return Ok(None);
        }
        if let Some(stored) = &mut stored {
            resource::hide_secrets(stored);
            self.add_status(stored)?;
        }
        Ok(stored)
    }

    /// Returns a resource with the fields that nobody may read. It must not leave the server.
    pub fn stored_resource(&self, kind: &Spec, name: &str) -> CheckResult<Option<Resource>> {
        let id = ResourceId {
            kind: kind.kind().number,
            name: name.to_owned(),
        };
        let value = get(&self.rows, &resource_key(self.scope.tenant, &id))?;
        value.map(resource::from_row).transpose().map_err(damaged)
    }

    /// Returns the settings of a flow's Python code, with the fields that nobody may read. They must not leave the
    /// server. Returns an empty resource if the flow has no settings, and `None` if there is no such flow.
    pub fn stored_settings(&self, flow: FlowId) -> CheckResult<Option<Resource>> {
        let Some(found) = self.flow_of_deployment(flow)? else {
            return Ok(None);
        };
        let kind = Spec::from(CodeSettings::default());
        let stored = self.stored_resource(&kind, &found.name())?;
        Ok(Some(stored.unwrap_or_default()))
    }

    /// Returns whether a stored resource exists for the caller. The settings of a private flow exist only for its
    /// owners, and the connections of an environment for those who may use them.
    fn sees(&self, kind: &Spec, name: &str) -> CheckResult<bool> {
        let declared = resource::declared(kind);
        let is_limited = declared.in_environment && self.scope.environments.is_some();
        if is_limited && !self.scope.has_in(declared.read, self.environment_of(name)?) {
            return Ok(false);
        }
        Ok(!matches!(kind, Spec::Code(_)) || self.named_flow(name)?.is_some())
    }

    /// Returns at most `limit` resources of a kind after the name `last`, sorted by name, with those that are built in.
    /// Also returns whether there are more. The list is shorter if it would exceed [`PAGE_BYTES_MAX`].
    pub fn resources(
        &self,
        kind: &Spec,
        last: Option<&str>,
        limit: usize,
    ) -> CheckResult<(Vec<Resource>, bool)> {
        let number = kind.kind().number;
        let (mut from, to) = prefix_range(&resources_prefix(self.scope.tenant, number));
        if let Some(last) = last {
            let name = last.to_owned();
            from = after(&resource_key(
                self.scope.tenant,
                &ResourceId { kind: number, name },
            ));
        }
        let mut found = resource::built_in(kind);
        found.retain(|known| last.is_none_or(|last| known.name.as_str() > last));
        let (mut seen, mut seen_bytes) = (0, 0);
        'read: loop {
            let part = scan(&self.rows, &from, &to, ROWS_PER_SCAN, false)?;
            let is_last = part.len() < ROWS_PER_SCAN;
            for (key, value) in part {
                from = after(&key);
                let stored = resource::from_row(value).map_err(damaged)?;
                if self.sees(kind, &stored.name)? {
                    seen += 1;
                    seen_bytes += stored.encoded_len();
                    found.push(stored);
                }
                // The last one does not fit, and shows that there are more.
                if seen > limit || seen_bytes > PAGE_BYTES_MAX {
                    break 'read;
                }
            }
            if is_last {
                break;
            }
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        let mut bytes = 0;
        let fits = |resource: &&Resource| {
            bytes += resource.encoded_len();
            bytes <= PAGE_BYTES_MAX
        };
        // One resource is always smaller than a page.
        let count = found.iter().take(limit).take_while(fits).count();
        let has_more = count < found.len();
        found.truncate(count);
        for resource in &mut found {
            resource::hide_secrets(resource);
            self.add_status(resource)?;
        }
        Ok((found, has_more))
    }

    /// Adds the state of its tokens to a connection.
    fn add_status(&self, resource: &mut Resource) -> CheckResult<()> {
        let Some(Spec::Connection(connection)) = &mut resource.spec else {
            return Ok(());
        };
        if resource::uses_tokens(connection) {
            let key = connection_token_key(self.scope.tenant, &resource.name);
            let row: Option<ConnectionTokenRow> = stored(&self.rows, &key)?;
            connection.status = Some(status(connection, row.unwrap_or_default()));
        }
        Ok(())
    }
}

/// Describes the tokens of a connection for people. `row` is empty if it has never had any.
fn status(connection: &Connection, row: ConnectionTokenRow) -> ConnectionStatus {
    let grant = connection
        .auth
        .as_ref()
        .map_or("", |auth| auth.grant.as_str());
    let has_tokens = !row.tokens.is_empty();
    let needs_person = grant == "authorizationCode" && !has_tokens;
    let is_refused = row.needs_authorization || needs_person;
    let expires_at = row.issued_at.plus_millis(row.life_ms);
    ConnectionStatus {
        state: if is_refused {
            "needsAuthorization"
        } else {
            "ready"
        }
        .to_owned(),
        problem: row.problem,
        renewed_at: has_tokens.then(|| timestamp(row.issued_at)),
        expires_at: (has_tokens && row.life_ms > 0).then(|| timestamp(expires_at)),
        authorization_expires_at: row.authorization.map(|begun| timestamp(begun.expires_at)),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tidemill_core::memory::MemoryRows;
    use tidemill_rows::{
        Mutation, Stored as _,
        table::{FlowOwners, FlowRow, flow_by_name_key, flow_key},
    };
    use tidemill_types::{PartitionId, Scope, TenantId};

    use super::*;

    #[test]
    fn settings_of_a_private_flow_are_listed_only_for_its_owners() {
        let mut rows = MemoryRows::default();
        let tenant = TenantId::DEFAULT;
        let kind = Spec::from(CodeSettings::default());
        for (number, name) in (0_u8..).zip(["a", "b", "c", "d"]) {
            let id = FlowId::new(1, PartitionId(1), number.into());
            let flow = FlowRow {
                name: name.to_owned(),
                owners: FlowOwners {
                    accounts: vec!["user:ada".to_owned()],
                    is_private: name != "d",
                    revision: 1,
                },
                ..FlowRow::default()
            };
            let code = Resource {
                name: name.to_owned(),
                spec: Some(kind.clone()),
                ..Resource::default()
            };
            let code_id = ResourceId {
                kind: kind.kind().number,
                name: name.to_owned(),
            };
            for (key, value) in [
                (
                    flow_by_name_key(tenant, name),
                    Bytes::copy_from_slice(&id.0),
                ),
                (flow_key(id), flow.to_bytes()),
                (resource_key(tenant, &code_id), code.encode_to_vec().into()),
            ] {
                rows.apply(&[Mutation::Put { key, value }]);
            }
        }
        for (actor, names, has_more) in [
            ("user:ada", vec!["a"], true),
            ("user:bob", vec!["d"], false),
        ] {
            let scope = Scope {
                actor: actor.into(),
                ..Scope::open()
            };
            let rows = Scoped::new(rows.clone(), &scope);
            let (found, more) = rows.resources(&kind, None, 1).expect("readable");
            let found: Vec<_> = found.iter().map(|found| found.name.as_str()).collect();
            assert_eq!((found, more), (names, has_more), "{actor}");
            let first = rows.resource(&kind, "a").expect("readable");
            assert_eq!(first.is_some(), has_more, "{actor}");
        }
    }

    #[test]
    fn list_decodes_nothing_after_a_full_page() {
        let mut rows = MemoryRows::default();
        let kind = Spec::from(Connection::default());
        for name in ["a", "b", "c"] {
            let large = Resource {
                name: name.repeat(PAGE_BYTES_MAX / 2 + 1),
                ..Resource::default()
            };
            let value = match name {
                "c" => Bytes::from_static(b"\xff"),
                _ => large.encode_to_vec().into(),
            };
            let id = ResourceId {
                kind: kind.kind().number,
                name: name.to_owned(),
            };
            let key = resource_key(TenantId::DEFAULT, &id);
            rows.apply(&[Mutation::Put { key, value }]);
        }
        let rows = Scoped::new(rows, &Scope::open());
        let (found, has_more) = rows.resources(&kind, None, 9).expect("c is not read");
        assert_eq!((found.len(), has_more), (1, true));
    }
}
