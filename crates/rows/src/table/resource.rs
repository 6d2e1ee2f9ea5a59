//! Tables 0x17 to 0x1a: the resources of all tenants, the references between them, the number of changes that concern
//! access control, and the number of the newest tenant.
//!
//! A resource's value is the message `tidemill.v1.Resource`. This crate does not know the messages of the API, so the
//! core encodes and decodes it. The value of a reference is empty.

use tidemill_types::{PartitionId, TenantId};

use crate::{
    key::{self, Key, KeyWriter, PREFIX_LEN, TENANT_PREFIX_LEN, Table},
    wire::stored,
};

/// Identifies a resource among those of its tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ResourceId {
    /// Number of the kind: that of its field in `Resource.spec`.
    pub kind: u16,
    /// Name of the resource. It has no control characters, which the keys of references rely on.
    pub name: String,
}

/// The kind of flows in references. Flows are no resources, but their drafts use some.
pub const FLOW_KIND: u16 = 1;

/// A reference between two resources of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReferenceId {
    /// The tenant of both resources.
    pub tenant: TenantId,
    /// The resource that is used.
    pub used: ResourceId,
    /// The resource that uses the other one.
    pub user: ResourceId,
}

/// Ends the name of the used resource in the key of a reference.
const END_OF_NAME: u8 = 0;

fn put_id(key: &mut KeyWriter, id: &ResourceId) {
    key.put_slice(&id.kind.to_be_bytes());
    key.put_slice(id.name.as_bytes());
}

fn id_of(bytes: &[u8]) -> Option<ResourceId> {
    let (kind, name) = bytes.split_first_chunk::<2>()?;
    Some(ResourceId {
        kind: u16::from_be_bytes(*kind),
        name: str::from_utf8(name).ok()?.to_owned(),
    })
}

/// Returns the tenant of a key, and what follows it.
fn tenant_of(key: &[u8]) -> Option<(TenantId, &[u8])> {
    let tenant = key.get(PREFIX_LEN..TENANT_PREFIX_LEN)?.try_into().ok()?;
    let tenant = TenantId(u32::from_be_bytes(tenant));
    Some((tenant, &key[TENANT_PREFIX_LEN..]))
}

/// Returns the key of a resource.
#[must_use]
pub fn resource_key(tenant: TenantId, id: &ResourceId) -> Key {
    let mut key = key::start_of_tenant(PartitionId::CATALOG, Table::Resource, tenant);
    put_id(&mut key, id);
    key.freeze()
}

/// Returns the common prefix of the keys of a tenant's resources of one kind. They are sorted by name.
#[must_use]
pub fn resources_prefix(tenant: TenantId, kind: u16) -> Key {
    let name = String::new();
    resource_key(tenant, &ResourceId { kind, name })
}

/// Returns the tenant and the resource from the key of a resource.
#[must_use]
pub fn resource_of_key(key: &[u8]) -> Option<(TenantId, ResourceId)> {
    let (tenant, id) = tenant_of(key)?;
    Some((tenant, id_of(id)?))
}

/// Returns the key of a reference.
#[must_use]
pub fn reference_key(reference: &ReferenceId) -> Key {
    let mut key = KeyWriter::after(references_prefix(reference.tenant, &reference.used));
    put_id(&mut key, &reference.user);
    key.freeze()
}

/// Returns the common prefix of the keys of all references to one resource.
#[must_use]
pub fn references_prefix(tenant: TenantId, used: &ResourceId) -> Key {
    let mut key = key::start_of_tenant(PartitionId::CATALOG, Table::Reference, tenant);
    put_id(&mut key, used);
    key.put_u8(END_OF_NAME);
    key.freeze()
}

/// Returns the reference from its key.
#[must_use]
pub fn reference_of_key(key: &[u8]) -> Option<ReferenceId> {
    let (tenant, rest) = tenant_of(key)?;
    // The number of the kind may contain the byte that ends the name.
    let end = rest
        .get(2..)?
        .iter()
        .position(|byte| *byte == END_OF_NAME)?
        + 2;
    Some(ReferenceId {
        tenant,
        used: id_of(&rest[..end])?,
        user: id_of(&rest[end + 1..])?,
    })
}

/// Returns the key of the only row that counts the changes of tenants, and of the roles, accounts and tokens in all of
/// them. The value is a number (8 bytes, big-endian).
#[must_use]
pub fn access_revision_key() -> Key {
    key::start(PartitionId::CATALOG, Table::AccessRevision).freeze()
}

stored! {
    /// The range of access revisions whose changes are all in the [`TenantResourcesRow`]s. Older releases do not write these
    /// rows, so the range begins again after such a leader has changed something.
    pub struct TrackedRevisionsRow {
        /// The last revision before the range.
        after: u64 = 1,
        /// The last revision in the range.
        until: u64 = 2,
    }
}

stored! {
    /// The last change of a tenant's resources, and their size.
    pub struct TenantResourcesRow {
        /// The access revision of the change.
        revision: u64 = 1,
        /// The size that counts for the tenant's limit. Valid only if `revision` is in the [`TrackedRevisionsRow`].
        bytes: u64 = 2,
    }
}

/// Returns the key of the [`TrackedRevisionsRow`].
#[must_use]
pub fn tracked_revisions_key() -> Key {
    let mut key = KeyWriter::after(access_revision_key());
    key.put_u8(0);
    key.freeze()
}

/// Returns the common prefix of the keys of all [`TenantResourcesRow`]s. The number of the tenant follows it.
#[must_use]
pub fn tenant_resources_prefix() -> Key {
    let mut key = KeyWriter::after(access_revision_key());
    key.put_u8(1);
    key.freeze()
}

/// Returns the key of a [`TenantResourcesRow`].
#[must_use]
pub fn tenant_resources_key(tenant: TenantId) -> Key {
    let mut key = KeyWriter::after(tenant_resources_prefix());
    key.put_u32(tenant.0);
    key.freeze()
}

/// Returns the key of the row that adds up [`FlowRow::bytes`](super::FlowRow::bytes) for a tenant. The value is a number (8
/// bytes, big-endian).
#[must_use]
pub fn tenant_flow_bytes_key(tenant: TenantId) -> Key {
    let mut key = KeyWriter::after(access_revision_key());
    key.put_u8(2);
    key.put_u32(tenant.0);
    key.freeze()
}

/// Returns the key of the only row with the number of the newest tenant, which may be deleted. The value is a number (8
/// bytes, big-endian).
#[must_use]
pub fn last_tenant_key() -> Key {
    key::start(PartitionId::CATALOG, Table::LastTenant).freeze()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id() -> impl Strategy<Value = ResourceId> {
        (any::<u16>(), r"\PC{0,60}").prop_map(|(kind, name)| ResourceId { kind, name })
    }

    proptest! {
        #[test]
        fn resource_is_read_from_its_key(tenant: u32, id in id()) {
            let tenant = TenantId(tenant);
            let key = resource_key(tenant, &id);
            prop_assert!(key.starts_with(&resources_prefix(tenant, id.kind)));
            prop_assert_eq!(resource_of_key(&key), Some((tenant, id)));
        }

        #[test]
        fn reference_is_read_from_its_key(tenant: u32, used in id(), user in id()) {
            let reference = ReferenceId { tenant: TenantId(tenant), used, user };
            let key = reference_key(&reference);
            prop_assert_eq!(reference_of_key(&key), Some(reference));
        }

        #[test]
        fn resources_of_a_kind_are_sorted_by_name(a in r"\PC{0,9}", b in r"\PC{0,9}") {
            let key = |name: &String| resource_key(TenantId(7), &ResourceId { kind: 100, name: name.clone() });
            prop_assert_eq!(key(&a).cmp(&key(&b)), a.cmp(&b));
        }
    }

    #[test]
    fn references_to_one_resource_do_not_include_those_to_a_longer_name() {
        let id = |name: &str| ResourceId {
            kind: 101,
            name: name.to_owned(),
        };
        let tenant = TenantId::DEFAULT;
        let longer = reference_key(&ReferenceId {
            tenant,
            used: id("developers"),
            user: id("ada"),
        });
        assert!(!longer.starts_with(&references_prefix(tenant, &id("developer"))));
    }
}
