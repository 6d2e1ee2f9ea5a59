//! Tracks the flow whose shares a request uses.
//!
//! Flows share clients, and hyper passes only a name to its resolver. So the flow is a value of the task, not a parameter.

use tidemill_types::FlowId;

tokio::task_local! {
    static CURRENT: FlowId;
}

/// Runs a future whose name lookups and large answers count for this flow. Tasks that it spawns do not inherit the flow.
pub fn for_flow<F: Future>(flow: FlowId, future: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(flow, future)
}

/// Returns the flow of this task. All requests without a flow, such as logins, count as one flow.
pub fn current() -> FlowId {
    CURRENT.try_with(|flow| *flow).unwrap_or_default()
}

/// Returns a flow id for tests.
#[cfg(test)]
pub(crate) fn numbered(number: usize) -> FlowId {
    FlowId::new(0, tidemill_types::PartitionId(1), number as u64)
}
