//! The sessions of workers, and the renewal of their leases.

use std::sync::Arc;

use tidemill_types::{
    Scope, TaskId, TenantId,
    limits::{LEASE_MS_DEFAULT, LEASE_MS_MAX, LEASE_MS_MIN},
};

/// Identifies a session of a worker at the leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionKey {
    /// Number of the gateway's stream to this leader. Later streams have higher numbers.
    pub gateway: u64,
    /// Number of the session at that gateway.
    pub session: u64,
}

/// A new or changed session of a worker, or the end of one.
#[derive(Clone, Debug)]
pub struct SessionUpdate {
    /// Identifies the session.
    pub key: SessionKey,
    /// The worker's tenant. The session receives only tasks of this tenant. With [`TenantId::ALL`], it receives those
    /// of built-in components.
    pub tenant: TenantId,
    /// The worker's account, such as `service:orders`. Empty on nodes without access control, and for the workers inside
    /// the nodes.
    pub account: Arc<str>,
    /// The session receives only tasks of this environment. Empty for `default`, and
    /// [`ALL`](tidemill_types::environment::ALL) for all.
    pub environment: Arc<str>,
    /// Name of the worker, for people.
    pub worker: Arc<str>,
    /// Names of the components and functions that the worker serves. An empty function name means all functions.
    /// If the list is empty, the update only changes the limits of a session that the leader knows.
    pub serves: Vec<(Arc<str>, Arc<str>)>,
    /// Requested duration of leases, in milliseconds.
    pub lease_ms: u32,
    /// Maximum number of this partition's tasks that the session may hold at once.
    pub limit: u32,
    /// Maximum total size of these tasks in bytes, counted like [`TaskGrant::bytes`](super::TaskGrant::bytes). 0 means no
    /// limit.
    pub bytes_max: u64,
    /// Whether flows, accounts and tiers share these limits. For Python code, they always do.
    pub shares_credits: bool,
    /// Whether the session has ended.
    pub gone: bool,
    /// Id of the worker instance, the same for all its sessions. 0 means unknown: then `holds` has no effect.
    pub instance: u64,
    /// Increases with each session of a worker instance. Sessions with lower numbers are no longer valid.
    pub number: u64,
    /// Number of the first session of the worker's process. The process has begun no task since then that is missing in
    /// `holds` and still leased. 0 if the worker does not promise this. Its leases then cannot be restored either.
    pub first_number: u64,
    /// All tasks that the worker instance still holds. Only filled when the session is new to this leader. The leader
    /// then frees the instance's other leases.
    pub holds: Vec<TaskId>,
    /// The worker's token: the first 8 bytes of its hash. 0 if it has none, or if its gateway has an older release.
    pub token: u64,
}

impl SessionUpdate {
    /// Returns the duration of leases for a worker that has asked for `requested_ms`. 0 asks for the default.
    #[must_use]
    pub fn granted_lease_ms(requested_ms: u32) -> u32 {
        match requested_ms {
            0 => LEASE_MS_DEFAULT,
            ms => ms.clamp(LEASE_MS_MIN, LEASE_MS_MAX),
        }
    }
}

/// Renews the lease of a task whose worker is still running it.
#[derive(Clone, Debug)]
pub struct RenewLease {
    /// The worker's tenant.
    pub tenant: TenantId,
    /// The worker's account, which must be the one that has the lease; see [`SessionUpdate::account`].
    pub account: Arc<str>,
    /// See [`SessionUpdate::token`]. From now on, the lease ends with this token.
    pub token: u64,
    /// The attempt that is still running.
    pub task: TaskId,
    /// Progress text for people. An empty text keeps the last one.
    pub progress: String,
}

/// A token whose workers may run only the steps of some environments or components.
#[derive(Clone, Debug)]
pub struct LimitedToken {
    /// See [`SessionUpdate::token`].
    pub token: u64,
    /// The present permissions of the token.
    pub scope: Scope,
    /// Empty means all.
    pub components: Vec<String>,
}
