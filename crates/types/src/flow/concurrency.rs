//! `concurrency` of a flow: how many of its executions run at once.

use serde::Serialize;

/// Limits the executions that run at once, for each key or for the whole flow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Concurrency {
    /// A text with expressions over the first message. `None` means that all executions have the same key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Maximum number of executions with the same key that run at once.
    pub max: u32,
    /// What a new execution does if it cannot run at once.
    #[serde(skip_serializing_if = "Overlap::is_queue")]
    pub overlap: Overlap,
}

/// What a new execution does if its key already has the most executions that may run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Overlap {
    /// It waits behind all others.
    #[default]
    Queue,
    /// It waits, and cancels the others that wait.
    QueueOne,
    /// It cancels the others that wait, and the oldest one that runs.
    CancelPrevious,
}

impl Overlap {
    /// Returns whether a new execution cancels no other one.
    #[must_use]
    pub const fn is_queue(&self) -> bool {
        matches!(self, Self::Queue)
    }
}
