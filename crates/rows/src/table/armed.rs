//! Tables 0x23 (node state), 0x24 (requests), 0x2b (armed flows), 0x2c (plan versions) and 0x2d (quarantine).

use std::sync::Arc;

use bytes::Bytes;
use tidemill_types::{
    ExecutionId, FlowId, PartitionId, TenantId, Timestamp, limits::QUARANTINE_MS,
};

use super::FlowOwners;
use crate::{
    key::{self, Key, KeyWriter, Table},
    wire::{Hash, stored},
};

stored! {
    /// A flow in its home partition, armed or disarmed.
    pub struct ArmedFlowRow {
        /// The version that new executions run.
        version: u32 = 1,
        /// The catalog's number of the flow's start. Requests with a lower number are outdated.
        activation: u64 = 2,
        /// When the flow was armed.
        armed_at: Timestamp = 3,
        /// False after the flow was disarmed. The row stays, so that a delayed request of an earlier activation cannot
        /// arm the flow again.
        armed: bool = 4,
        /// Name of the flow with its environment, such as `orders@staging`, for display.
        name: String = 5,
        /// When the flow was deleted. Its other rows are removed when no execution needs them. This row is the last
        /// one, because it rejects delayed requests to arm the flow.
        deleted_at: Option<Timestamp> = 6,
        /// When the next part of the flow's rows is removed; `None` while executions need them.
        forget_at: Option<Timestamp> = 7,
        /// When the next part of the stopped flow's executions is cancelled; `None` if there is nothing to cancel.
        cancel_at: Option<Timestamp> = 8,
        /// The last execution that this cancellation has examined.
        cancelled_to: Option<ExecutionId> = 9,
        /// Whether the stop asked to cancel running executions. If so, a repeated stop does not cancel them again.
        cancels: bool = 10,
        /// The tenant that the flow belongs to.
        tenant: TenantId = 11,
        /// The accounts that see the flow. Empty if the whole tenant sees it.
        owners: FlowOwners = 12,
        /// Number of trials so far. Each has a plan of its own.
        trials: u32 = 13,
        /// The account that has started the flow. Empty if no account has.
        started_by: Arc<str> = 14,
        /// The environment of this deployment; empty for `default`.
        environment: Arc<str> = 15,
        /// The accounts that must also own the private flows that this version calls.
        co_starters: Vec<String> = 16,
    }
}

stored! {
    /// A published version that executions of this partition use.
    pub struct PlanVersionRow {
        /// The flow document as canonical JSON.
        document: Bytes = 1,
        /// SHA-256 of the document.
        content_hash: Hash = 2,
        /// The ids under which flow nodes keep their node states, by the ids of the nodes. Nodes that use their own id are missing.
        state_ids: std::collections::BTreeMap<String, String> = 3,
    }
}

stored! {
    /// Node state: a small value that a flow node keeps between executions.
    pub struct NodeStateRow {
        /// The value as JSON.
        state: Bytes = 1,
        /// When it was last set.
        updated_at: Timestamp = 2,
        /// The execution that set it. Zeros if a person did.
        by: ExecutionId = 3,
        /// If a person has set it: the version of the flow at that time.
        version: u32 = 4,
    }
}

stored! {
    /// The result of a request, found by its request id.
    pub struct RequestRow {
        /// SHA-256 of the request's content. The same id with other content is rejected.
        fingerprint: Hash = 1,
        /// The execution that the request started or changed.
        execution: ExecutionId = 2,
        /// The number in the response: redriven steps, or 1 if the request changed something.
        number: u32 = 3,
        /// SHA-256 of what a webhook request must repeat beside its id. A field of its own, because older releases compare
        /// the fingerprint, and would reject repeated requests.
        webhook: Option<Hash> = 4,
        /// The account that started the execution, as in the journal. Empty without an account, for all other requests, and
        /// if the cluster had a lower level.
        account: String = 5,
        /// The flow of a request whose execution was removed. `None` as long as the execution exists.
        flow: Option<FlowId> = 6,
        /// Whether the removed execution was called by another flow and had succeeded.
        has_succeeded: bool = 7,
        /// When the execution of a call was removed. The request is remembered from then on, and not from its start.
        removed_at: Option<Timestamp> = 8,
    }
}

/// Approximate size of a remembered request whose execution was removed, with its timer. It counts as stored by the flow.
pub const KEPT_REQUEST_BYTES: u64 = 400;

stored! {
    /// A command that is rejected because it caused panics in the partition's logic. Or an execution or a flow that is set
    /// aside, because the logic failed while it worked on it.
    pub struct QuarantineRow {
        /// When the quarantine began.
        at: Timestamp = 1,
        /// Name of the command.
        command: String = 2,
        /// Message of the panic.
        reason: String = 3,
        /// The build of the server that panicked.
        build: String = 4,
        /// The execution that is set aside.
        execution: Option<ExecutionId> = 5,
        /// The flow whose schedule is set aside.
        flow: Option<FlowId> = 6,
    }
}

impl QuarantineRow {
    /// Returns for how many more milliseconds a server of this build rejects the command, or leaves the execution or flow
    /// aside.
    #[must_use]
    pub fn left_ms(&self, build: &str, now: Timestamp) -> u64 {
        if self.build != build {
            0
        } else if self.is_set_aside() {
            u64::MAX
        } else {
            QUARANTINE_MS.saturating_sub(now.millis_since(self.at))
        }
    }

    /// Returns whether this is an execution or a flow, and not a command.
    #[must_use]
    pub const fn is_set_aside(&self) -> bool {
        self.execution.is_some() || self.flow.is_some()
    }
}

/// Returns the key of an armed flow.
#[must_use]
pub fn armed_flow_key(flow: FlowId) -> Key {
    let mut key = key::start(flow.partition(), Table::ArmedFlow);
    key.put_slice(&flow.0);
    key.freeze()
}

/// The first number for drafts. Trials run them, so their plans are stored like those of published versions.
pub const FIRST_TRIAL_VERSION: u32 = 1 << 31;

/// Returns the number of a published version, or 0 if this is the number of a draft.
#[must_use]
pub const fn published_version(version: u32) -> u32 {
    if version < FIRST_TRIAL_VERSION {
        version
    } else {
        0
    }
}

/// Returns the key of a plan version.
#[must_use]
pub fn plan_version_key(flow: FlowId, version: u32) -> Key {
    let mut key = key::start(flow.partition(), Table::PlanVersion);
    key.put_slice(&flow.0);
    key.put_u32(version);
    key.freeze()
}

/// Returns the common prefix of the keys of a flow's versions.
#[must_use]
pub fn plan_versions_prefix(flow: FlowId) -> Key {
    let mut key = key::start(flow.partition(), Table::PlanVersion);
    key.put_slice(&flow.0);
    key.freeze()
}

/// Returns the common prefix of the keys of a flow's node states.
#[must_use]
pub fn node_states_prefix(flow: FlowId) -> Key {
    let mut key = key::start(flow.partition(), Table::NodeState);
    key.put_slice(&flow.0);
    key.freeze()
}

/// Returns the key of a node state.
#[must_use]
pub fn node_state_key(flow: FlowId, node: &str) -> Key {
    let mut key = key::start(flow.partition(), Table::NodeState);
    key.put_slice(&flow.0);
    key.put_slice(node.as_bytes());
    key.freeze()
}

/// Returns the key of the last request that has set a node state. Its row is a [`NodeStateRow`] whose `state` is a hash of the
/// request.
#[must_use]
pub fn node_state_request_key(flow: FlowId, node: &str) -> Key {
    // Ids of nodes contain no control characters.
    node_state_key(flow, &format!("\0{node}"))
}

/// Returns the key of a request that started an execution.
#[must_use]
pub fn start_request_key(partition: PartitionId, tenant: TenantId, request_id: &str) -> Key {
    let mut key = key::start_of_tenant(partition, Table::Request, tenant);
    key.put_u8(0);
    key.put_slice(request_id.as_bytes());
    key.freeze()
}

/// Returns the key of a request that started an execution, if another flow already uses the request id. It comes directly
/// after the [`start_request_key`], so one scan finds the executions of all flows.
#[must_use]
pub fn start_request_of_flow_key(flow: FlowId, tenant: TenantId, request_id: &str) -> Key {
    let mut key = KeyWriter::after(start_request_key(flow.partition(), tenant, request_id));
    // Request ids contain no control characters.
    key.put_u8(0);
    key.put_slice(&flow.0);
    key.freeze()
}

/// Returns the key of a request that started an execution, if another account already uses the request id for another
/// request to this flow. Without an account, returns the common prefix of these keys, which is the
/// [`start_request_of_flow_key`].
#[must_use]
pub fn start_request_of_account_key(
    flow: FlowId,
    tenant: TenantId,
    request_id: &str,
    account: &str,
) -> Key {
    let mut key = KeyWriter::after(start_request_of_flow_key(flow, tenant, request_id));
    key.put_slice(account.as_bytes());
    key.freeze()
}

/// Returns the key of a request that changed an execution. The row is removed together with the execution.
#[must_use]
pub fn execution_request_key(tenant: TenantId, execution: ExecutionId, request_id: &str) -> Key {
    let mut key = key::start_of_tenant(execution.partition(), Table::Request, tenant);
    key.put_u8(1);
    key.put_slice(&execution.0);
    key.put_slice(request_id.as_bytes());
    key.freeze()
}

/// Returns the common prefix of the keys of all requests that changed an execution.
#[must_use]
pub fn execution_requests_prefix(tenant: TenantId, execution: ExecutionId) -> Key {
    execution_request_key(tenant, execution, "")
}

/// Returns the key of a quarantined command.
#[must_use]
pub fn quarantine_key(partition: PartitionId, digest: Hash) -> Key {
    let mut key = key::start(partition, Table::Quarantine);
    key.put_slice(&digest.0);
    key.freeze()
}
