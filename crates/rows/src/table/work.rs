//! Tables 0x27 (queue), 0x28 (leases) and 0x29 (joins): pending steps, leased steps and messages that wait for a join.
//!
//! Queue and lease rows contain everything that a new leader needs to distribute tasks. It does not have to read the
//! executions.

use std::sync::Arc;

use tidemill_types::{ExecutionId, FlowId, StepId, TenantId, Timestamp};

use super::step::{numbered, of_execution};
use crate::{
    key::{self, Key, Table},
    wire::stored,
};

stored! {
    /// A step that waits for a worker.
    pub struct QueueRow {
        /// Name of the component whose workers can run the step.
        component: Arc<str> = 1,
        /// Name of the component's function.
        function: Arc<str> = 2,
        /// The flow of the step, because the queue is fair between flows.
        flow: FlowId = 3,
        /// Index of the flow node in the plan.
        node: u32 = 4,
        /// Maximum number of steps of this flow node that run at once in one execution; 0 means no limit.
        concurrency: u32 = 5,
        /// The tenant of the flow. Only its workers can run the step.
        tenant: TenantId = 6,
        /// Name of the connection. Only set for `http` steps and Python code, which the agent of a connection runs.
        connection: Arc<str> = 7,
        /// Whether the leader gets the step, and no worker. It first sends the input of `http` steps with `wait: false` on,
        /// and lets a step with `waitFor` wait again after its redrive.
        sends_input: bool = 8,
        /// The account whose share of the places for Python code the step uses. Empty for other steps.
        account: Arc<str> = 9,
        /// The environment of the flow; empty for `default`. Only its workers can run the step.
        environment: Arc<str> = 12,
        /// Whether the step reads a further page, and waits until the next nodes have caught up. A new leader holds it too.
        is_held: bool = 13,
    }
}

stored! {
    /// A step that a worker has leased.
    pub struct LeaseRow {
        /// The queue row of the step, to restore it if the lease is lost.
        queue: Option<QueueRow> = 1,
        /// Number of the attempt, which is also the fencing token of the lease.
        attempt: u32 = 2,
        /// The worker's name.
        worker: String = 3,
        /// Duration of the lease in milliseconds, from its start or its last renewal.
        lease_ms: u32 = 4,
        /// When this attempt exceeds the flow node's timeout. Renewals do not change it.
        timeout_at: Option<Timestamp> = 5,
        /// The worker instance that holds the lease; 0 if the worker did not name its instance.
        instance: u64 = 6,
        /// Number of the instance's session that received the task.
        session: u64 = 7,
        /// The worker's account, as in the journal. Nobody else can complete the task. Empty on nodes without access
        /// control, and for the workers inside the nodes.
        account: Arc<str> = 8,
        /// The token with which the worker has received the task: the first 8 bytes of its hash. 0 if it had none, and in
        /// rows of older releases.
        token: u64 = 9,
        /// Whether the lease can be restored after it has expired. Not for workers of older releases: their handlers may
        /// return anything when they think that the lease is lost.
        is_restorable: bool = 20,
        /// Whether the lease has expired and was restored. So the task has arrived, even if its worker has dropped it since.
        was_restored: bool = 21,
    }
}

/// Returns the key of a pending step.
#[must_use]
pub fn queue_key(step: StepId) -> Key {
    numbered(step.execution, Table::Queue, step.step)
}

/// Returns the key of a leased step.
#[must_use]
pub fn lease_key(step: StepId) -> Key {
    numbered(step.execution, Table::Lease, step.step)
}

/// Returns the key of the `arrival`-th message at a flow node with `join: all`. The value is an `InputRow`.
#[must_use]
pub fn join_key(execution: ExecutionId, node: u32, arrival: u32) -> Key {
    let mut key = key::start(execution.partition(), Table::Join);
    key.put_slice(&execution.0);
    key.put_u32(node);
    key.put_u32(arrival);
    key.freeze()
}

/// Returns the common prefix of the keys of all joins in an execution.
#[must_use]
pub fn joins_prefix(execution: ExecutionId) -> Key {
    of_execution(execution, Table::Join)
}

/// Returns the flow node's index and the arrival's number from a key of the join table.
#[must_use]
pub fn join_of_key(key: &[u8]) -> Option<(u32, u32)> {
    let rest = key.get(key::PREFIX_LEN + 16..)?;
    let node = u32::from_be_bytes(rest.get(..4)?.try_into().ok()?);
    let arrival = u32::from_be_bytes(rest.get(4..8)?.try_into().ok()?);
    Some((node, arrival))
}
