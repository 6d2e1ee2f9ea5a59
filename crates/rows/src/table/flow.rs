//! Tables 0x10 to 0x16, 0x1b to 0x1d and 0x36, and the catalog's part of 0x24 and 0x25: flows with their drafts,
//! versions, deployments and owners, and request ids.
//!
//! A deployment is a flow in an environment. It has an id of the same form as a flow's, and a home partition. In the
//! environment `default`, both ids are the same. The flow's row has the ids of the others. Rows of partitions have the id of
//! the deployment.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use tidemill_types::{FlowId, PartitionId, TenantId, Timestamp};

use crate::{
    key::{self, Key, KeyWriter, Table},
    wire::{Hash, stored, stored_enum},
};

stored_enum! {
    /// The states of OIH: `inactive → starting → active → stopping → inactive`.
    pub enum FlowStatus {
        Inactive = 1 "inactive",
        Starting = 2 "starting",
        Active = 3 "active",
        Stopping = 4 "stopping",
    }
}

impl FlowStatus {
    /// Returns whether the flow is active, or on its way there.
    #[must_use]
    pub const fn is_running(self) -> bool {
        matches!(self, Self::Starting | Self::Active)
    }
}

stored! {
    /// A flow. The draft has a row of its own, because it may be large.
    pub struct FlowRow {
        /// The tenant that the flow belongs to.
        tenant: TenantId = 1,
        /// Name of the flow, unique among the flows of its tenant.
        name: String = 2,
        /// Number of edits of the draft, from 1.
        revision: u64 = 3,
        /// Newest published version; 0 if there is none.
        latest_version: u32 = 4,
        /// When it was created.
        created_at: Timestamp = 5,
        /// When the draft, the newest version or the owners last changed.
        updated_at: Timestamp = 6,
        /// The accounts that see the flow.
        owners: FlowOwners = 7,
        /// When the owners last changed. An account that was created later only has the name of an owner.
        owners_at: Timestamp = 8,
        /// The account that has created the flow, as in the journal. Empty if it has been removed from the owners since.
        creator: String = 9,
        /// The deployments in other environments than `default`, sorted by environment.
        deployments: Vec<DeployedIn> = 10,
        /// Size of its draft and versions, for the limit of its tenant. Older releases have counted nothing.
        bytes: u64 = 11,
        /// The last account that has changed the draft with a grant for some environments, and could not start flows in
        /// `default`. Empty if the draft contains no such changes, or if an older release has written the row.
        limited_author: String = 12,
    }
}

stored! {
    /// The deployment of a flow in another environment than `default`.
    pub struct DeployedIn {
        /// Name of the environment.
        environment: String = 1,
        /// Id of the deployment.
        id: FlowId = 2,
    }
}

impl FlowRow {
    /// Returns the ids of all deployments of this flow, which has the id `flow`. That of `default` comes first.
    pub fn deployment_ids(&self, flow: FlowId) -> impl Iterator<Item = FlowId> {
        std::iter::once(flow).chain(self.deployments.iter().map(|other| other.id))
    }

    /// Returns the id of its deployment in an environment, or `None` if the flow has never been started there.
    #[must_use]
    pub fn deployment_in(&self, flow: FlowId, environment: &str) -> Option<FlowId> {
        if environment.is_empty() {
            return Some(flow);
        }
        let mut others = self.deployments.iter();
        others
            .find(|other| other.environment == environment)
            .map(|other| other.id)
    }
}

stored! {
    /// The owners of a flow. The whole tenant is one of them, unless the flow is private.
    pub struct FlowOwners {
        /// The accounts among the owners, as in the journal: `user:ada`. Sorted. A private flow has none after the deletion of its last owner.
        accounts: Vec<String> = 1,
        /// Whether only these accounts see the flow.
        is_private: bool = 2,
        /// Number of changes so far. A new name of the flow counts too, because partitions get it with the owners.
        revision: u64 = 3,
    }
}

impl FlowOwners {
    /// Returns whether each of these accounts sees the flow.
    #[must_use]
    pub fn admit_all(&self, accounts: &[String]) -> bool {
        !self.is_private
            || accounts
                .iter()
                .all(|account| self.accounts.contains(account))
    }
}

stored! {
    /// A deployment: the version of a flow that runs in an environment, and its status.
    pub struct DeploymentRow {
        /// The flow. In the environment `default`, this is also the id of the deployment.
        flow: FlowId = 1,
        /// The tenant that the flow belongs to.
        tenant: TenantId = 2,
        /// The current status.
        status: FlowStatus = 3,
        /// Why the last start failed. The deployment is then inactive again, or its previous version stays active.
        reason: String = 4,
        /// The version that is starting, active or stopping; 0 if the deployment is inactive.
        version: u32 = 5,
        /// Number of the last start. Requests to arm or disarm the flow contain it. 0 if the home partition has never
        /// heard of the flow; a trial sets it to 1.
        activation: u64 = 6,
        /// Deadline of a start that has not succeeded yet.
        deadline: Option<Timestamp> = 7,
        /// Whether the stop also cancels running executions.
        cancel_running: bool = 8,
        /// Whether the flow can start without connected workers.
        without_workers: bool = 9,
        /// When the status last changed.
        updated_at: Timestamp = 10,
        /// The version that stays active until the starting one replaces it; 0 if there is none.
        previous: u32 = 11,
        /// The account that has started this version, as in the journal. Empty if no account has.
        started_by: Arc<str> = 12,
        /// The environment; empty for `default`.
        environment: Arc<str> = 13,
        /// The last versions that have been active, each once. The latest one comes last.
        history: Vec<u32> = 14,
        /// The versions that start only if somebody insists. The one that was taken back last comes last.
        taken_back: Vec<TakenBack> = 15,
        /// The name under which a pipeline has started the flow, to stop it when its file is gone. Usually empty.
        group: String = 16,
        /// The account that has started the version [`previous`](Self::previous).
        previous_started_by: Arc<str> = 17,
        /// The earlier starters whose nodes a push, a promotion or a rollback has carried over. The version can call a private
        /// flow only if they own it too. An empty name stands for an unknown account, which owns nothing.
        co_starters: Vec<String> = 18,
        /// The co-starters of the version [`previous`](Self::previous).
        previous_co_starters: Vec<String> = 19,
    }
}

stored! {
    /// A version that somebody has taken back in an environment.
    pub struct TakenBack {
        /// Number of the version.
        version: u32 = 1,
        /// The caller, as in the journal.
        by: String = 2,
        /// The caller's reason, for people.
        reason: String = 3,
        /// When the version was taken back.
        at: Timestamp = 4,
    }
}

impl DeploymentRow {
    /// Returns the version that is active, or that was active last. 0 if there is none.
    #[must_use]
    pub fn last_active(&self) -> u32 {
        match self.status {
            // Older releases have written no history.
            FlowStatus::Active => self.version,
            _ => self.history.last().copied().unwrap_or_default(),
        }
    }

    /// Returns the version that would run if somebody took the last one back. 0 if there is none.
    #[must_use]
    pub fn version_before(&self) -> u32 {
        let last = self.last_active();
        let mut earlier = self.history.iter().rev().copied();
        let is_good = |version: &u32| *version != last && self.taken_back(*version).is_none();
        earlier.find(is_good).unwrap_or_default()
    }

    /// Returns who has taken a version back, and why.
    #[must_use]
    pub fn taken_back(&self, version: u32) -> Option<&TakenBack> {
        self.taken_back.iter().find(|back| back.version == version)
    }
}

stored! {
    /// A deployment that is starting or stopping. A new leader reads these rows instead of those of all deployments.
    pub struct FlowTransitionRow {
        /// Deadline of the start; `None` if the deployment is stopping or returns to its previous version.
        deadline: Option<Timestamp> = 1,
    }
}

stored! {
    /// A deleted deployment whose home partition has not been notified yet.
    pub struct FlowDeletionRow {
        /// The tenant that the flow belonged to.
        tenant: TenantId = 1,
    }
}

stored! {
    /// A published version. It never changes.
    pub struct FlowVersionRow {
        /// The flow document as canonical JSON.
        document: Bytes = 1,
        /// SHA-256 of the document.
        content_hash: Hash = 2,
        /// When it was published.
        published_at: Timestamp = 3,
        /// The [`FlowRow::limited_author`] of the draft when it was published.
        limited_author: String = 4,
    }
}

stored! {
    /// A request to the catalog, found by its request id. A repeated request gets the same answer.
    pub struct CatalogRequestRow {
        /// SHA-256 of the request's content.
        fingerprint: Hash = 1,
        /// The encoded [`CatalogReply`].
        answer: Bytes = 2,
        /// When the row expires.
        expires_at: Timestamp = 3,
    }
}

stored! {
    /// Reply of the catalog's decider to any command.
    pub struct CatalogReply {
        /// The flow in the command. Zeros if the command concerns none.
        flow: FlowId = 1,
        /// Number of the flow's version. 0 if the command concerns none.
        version: u32 = 2,
        /// Whether the command created a flow, a version or a resource.
        created: bool = 3,
        /// Whether the command changed anything.
        changed: bool = 4,
    }
}

impl CatalogReply {
    /// Returns the reply to a command that creates nothing and concerns no version.
    #[must_use]
    pub fn changed(changed: bool) -> Self {
        Self {
            changed,
            ..Self::default()
        }
    }
}

fn of_flow(flow: FlowId, table: Table) -> KeyWriter {
    let mut key = key::start(PartitionId::CATALOG, table);
    key.put_slice(&flow.0);
    key
}

/// Returns the key of a flow.
#[must_use]
pub fn flow_key(flow: FlowId) -> Key {
    of_flow(flow, Table::Flow).freeze()
}

/// Returns the flow id from any key that starts with one.
#[must_use]
pub fn flow_of_key(key: &[u8]) -> Option<FlowId> {
    key.get(key::PREFIX_LEN..key::PREFIX_LEN + 16)?
        .try_into()
        .ok()
        .map(FlowId)
}

/// Returns the key of a flow's name. The value is the flow's id (16 bytes).
#[must_use]
pub fn flow_by_name_key(tenant: TenantId, name: &str) -> Key {
    let mut key = KeyWriter::after(flows_by_name_prefix(tenant));
    key.put_slice(name.as_bytes());
    key.freeze()
}

/// Returns the common prefix of the keys of all flow names of a tenant.
#[must_use]
pub fn flows_by_name_prefix(tenant: TenantId) -> Key {
    key::start_of_tenant(PartitionId::CATALOG, Table::FlowByName, tenant).freeze()
}

/// Returns the key of a flow's draft. The value is canonical JSON.
#[must_use]
pub fn flow_draft_key(flow: FlowId) -> Key {
    of_flow(flow, Table::FlowDraft).freeze()
}

/// Returns the key of the text that the author of a draft (version 0) or a version wrote. The value is YAML with
/// comments. There is none if the author sent JSON.
#[must_use]
pub fn flow_source_key(flow: FlowId, version: u32) -> Key {
    let mut key = of_flow(flow, Table::FlowSource);
    key.put_u32(version);
    key.freeze()
}

/// Returns the common prefix of the keys of a flow's texts.
#[must_use]
pub fn flow_sources_prefix(flow: FlowId) -> Key {
    of_flow(flow, Table::FlowSource).freeze()
}

/// Returns the key of a version.
#[must_use]
pub fn flow_version_key(flow: FlowId, version: u32) -> Key {
    let mut key = of_flow(flow, Table::FlowVersion);
    key.put_u32(version);
    key.freeze()
}

/// Returns the common prefix of the keys of a flow's versions.
#[must_use]
pub fn flow_versions_prefix(flow: FlowId) -> Key {
    of_flow(flow, Table::FlowVersion).freeze()
}

/// Returns the version from a key of the version table.
#[must_use]
pub fn version_of_key(key: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(
        key.get(key::PREFIX_LEN + 16..)?.try_into().ok()?,
    ))
}

/// Returns the key of a content hash. The value is the version (4 bytes, big-endian).
#[must_use]
pub fn flow_version_by_hash_key(flow: FlowId, hash: Hash) -> Key {
    let mut key = of_flow(flow, Table::FlowVersionByHash);
    key.put_slice(&hash.0);
    key.freeze()
}

/// Returns the common prefix of the keys of a flow's content hashes.
#[must_use]
pub fn flow_version_by_hash_prefix(flow: FlowId) -> Key {
    of_flow(flow, Table::FlowVersionByHash).freeze()
}

/// Returns the key of a [`DeploymentRow`].
#[must_use]
pub fn deployment_key(deployment: FlowId) -> Key {
    of_flow(deployment, Table::Deployment).freeze()
}

/// Returns the key of a [`FlowTransitionRow`].
#[must_use]
pub fn flow_transition_key(deployment: FlowId) -> Key {
    of_flow(deployment, Table::FlowTransition).freeze()
}

/// Returns the key of a [`FlowDeletionRow`].
#[must_use]
pub fn flow_deletion_key(deployment: FlowId) -> Key {
    of_flow(deployment, Table::FlowDeletion).freeze()
}

/// Returns the key that exists while the home partition of a deployment does not know the newest owners. The value is
/// empty.
#[must_use]
pub fn owners_change_key(deployment: FlowId) -> Key {
    of_flow(deployment, Table::OwnersChange).freeze()
}

/// Ends the name of the account in the key of a private flow. Names have no control characters.
const END_OF_ACCOUNT: u8 = 0;

/// Returns the key of a private flow under one of its owners, such as `user:ada`. The value is
/// `c` if this account has created the flow, and empty otherwise.
#[must_use]
pub fn private_flow_key(tenant: TenantId, account: &str, flow: FlowId) -> Key {
    let mut key = KeyWriter::after(private_flows_prefix(tenant, account));
    key.put_slice(&flow.0);
    key.freeze()
}

/// Returns the common prefix of the keys of all private flows that an account owns.
#[must_use]
pub fn private_flows_prefix(tenant: TenantId, account: &str) -> Key {
    let mut key = key::start_of_tenant(PartitionId::CATALOG, Table::PrivateFlow, tenant);
    key.put_slice(account.as_bytes());
    key.put_u8(END_OF_ACCOUNT);
    key.freeze()
}

/// Returns the tenant, the account and the flow from the key of a private flow.
#[must_use]
pub fn private_flow_of_key(key: &[u8]) -> Option<(TenantId, String, FlowId)> {
    let mut rest = key.get(key::PREFIX_LEN..).filter(|rest| rest.len() >= 4)?;
    let tenant = TenantId(rest.get_u32());
    let (account, flow) = rest.split_last_chunk::<16>()?;
    let account = account.strip_suffix(&[END_OF_ACCOUNT])?;
    Some((
        tenant,
        String::from_utf8(account.to_vec()).ok()?,
        FlowId(*flow),
    ))
}

/// Returns the key of a request.
#[must_use]
pub fn catalog_request_key(tenant: TenantId, request_id: &str) -> Key {
    let mut key = key::start_of_tenant(PartitionId::CATALOG, Table::Request, tenant);
    key.put_slice(request_id.as_bytes());
    key.freeze()
}

/// Returns the key that sorts the requests of all tenants by expiry: the time in microseconds, the tenant, then the
/// request id. The value is empty.
#[must_use]
pub fn catalog_request_expiry_key(at: Timestamp, tenant: TenantId, request_id: &str) -> Key {
    let mut key = key::start(PartitionId::CATALOG, Table::RequestExpiry);
    key.put_u64(at.0.max(0) as u64);
    key.put_u32(tenant.0);
    key.put_slice(request_id.as_bytes());
    key.freeze()
}

/// Returns the expiry, the tenant and the request id from such a key.
#[must_use]
pub fn catalog_request_expiry_of_key(key: &[u8]) -> Option<(Timestamp, TenantId, String)> {
    let mut rest = key.get(key::PREFIX_LEN..).filter(|rest| rest.len() >= 12)?;
    let at = i64::try_from(rest.get_u64()).ok()?;
    let tenant = TenantId(rest.get_u32());
    Some((
        Timestamp(at),
        tenant,
        String::from_utf8(rest.to_vec()).ok()?,
    ))
}
