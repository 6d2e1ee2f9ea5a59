//! The outcomes of steps, as workers report them.

use std::sync::Arc;

use bytes::Bytes;
use tidemill_api::v1::Checkpoint;
use tidemill_rows::{
    Hash,
    table::{ErrorRow, Message},
};
use tidemill_types::{Scope, TaskId, TenantId};

use super::SessionKey;

/// A message that a step returns.
#[derive(Clone, Debug)]
pub struct OutputMessage {
    /// Content of the message.
    pub message: Message,
    /// Which of the next flow nodes receive the message.
    pub targets: Targets,
}

/// Which of the next flow nodes receive a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Targets {
    /// All nodes whose edges match.
    All,
    /// Only nodes with these ids.
    Named(Vec<String>),
    /// No node.
    None,
}

/// Stores the result of a durable step in code. A name that the step already has keeps its value.
#[derive(Clone, Debug)]
pub struct SaveCheckpoint {
    /// The worker. Its account must be the one that has the lease.
    pub scope: Scope,
    /// The attempt that is running.
    pub task: TaskId,
    /// The name, and the result as JSON.
    pub checkpoint: Checkpoint,
}

/// Outcome of an attempt.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The step succeeded.
    Success {
        /// The messages that the step returns: 0 to 10,000.
        messages: Vec<OutputMessage>,
        /// New state of the flow node. `None` keeps the old state.
        node_state: Option<Bytes>,
    },
    /// The step failed with this error.
    Failure(ErrorRow),
    /// The worker asks to run the step again later.
    Rebound {
        /// Delay in milliseconds.
        after_ms: u64,
    },
    /// The step's code sleeps: the server stores a checkpoint, and runs the step again later.
    Sleep {
        /// Name of the checkpoint.
        name: String,
        /// Delay in milliseconds.
        after_ms: u64,
    },
    /// An outcome that only the workers inside the nodes report.
    Served(ServedOutcome),
}

impl Outcome {
    /// Returns the messages, and the size of everything else in bytes.
    #[must_use]
    pub fn content(&self) -> (&[OutputMessage], usize) {
        let state_len = |state: Option<&Bytes>| state.map_or(0, Bytes::len);
        match self {
            Self::Success {
                messages,
                node_state,
            } => (messages.as_slice(), state_len(node_state.as_ref())),
            Self::Served(ServedOutcome::Page {
                messages,
                place,
                node_state,
            }) => (
                messages.as_slice(),
                place.len() + state_len(node_state.as_ref()),
            ),
            Self::Failure(error) => (
                &[],
                error.code.len() + error.message.len() + error.details.len(),
            ),
            Self::Served(ServedOutcome::Throttled { reason, .. }) => (&[], reason.len()),
            Self::Sleep { name, .. } => (&[], name.len()),
            Self::Rebound { .. } | Self::Served(ServedOutcome::NotBegun { .. }) => (&[], 0),
        }
    }
}

/// Outcome of an attempt of a built-in component that runs in a worker inside each node.
#[derive(Clone, Debug)]
pub enum ServedOutcome {
    /// The other side of the step's connection has asked for a pause. The step runs again later.
    Throttled {
        /// Time until then, in milliseconds.
        after_ms: u64,
        /// Time in milliseconds for which the leader starts no other steps of the connection. May be 0.
        pause_ms: u64,
        /// The answer of the other side, for people.
        reason: String,
    },
    /// The worker has not begun the step, because its connection is too busy or the node stops. The step is pending
    /// again.
    NotBegun {
        /// Time in milliseconds for which the leader starts no steps of the connection. May be 0.
        pause_ms: u64,
    },
    /// The step has returned one page of its result. Another step of the same flow node gets the next page.
    Page {
        /// The messages that the step returns.
        messages: Vec<OutputMessage>,
        /// Where the next step continues.
        place: Bytes,
        /// The place of `new` after these messages. `None` keeps the old one.
        node_state: Option<Bytes>,
    },
}

/// The request that an attempt has sent to an API.
#[derive(Clone, Debug)]
pub struct SentRequest {
    /// The request and its answer as the execution shows them. See `Step.request` in the API.
    pub shown: Message,
    /// See [`StepRow::protection`](tidemill_rows::table::StepRow::protection). 0 if the request has had no effect, or does
    /// no harm if it is repeated.
    pub protection: u64,
}

/// Delivers the outcome of a task.
#[derive(Clone, Debug)]
pub struct CompleteTask {
    /// The worker's tenant.
    pub tenant: TenantId,
    /// The worker's account, which must be the one that has the lease; see
    /// [`SessionUpdate::account`](super::SessionUpdate::account).
    pub account: Arc<str>,
    /// The attempt that has ended.
    pub task: TaskId,
    /// Outcome of the attempt.
    pub outcome: Outcome,
    /// Only from the workers inside the nodes.
    pub request: Option<SentRequest>,
    /// Session of the worker. If the command came over a stream, the answer goes to this session as an effect.
    pub session: SessionKey,
    /// The printed text of the attempt. May be empty.
    pub log: String,
    /// Hash of the state that a success depends on. With another one, the step runs again. `None` accepts any state.
    pub state_revision: Option<Hash>,
}

/// Whether a completion took effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompletionStatus {
    /// The completion took effect.
    Accepted,
    /// An earlier completion of the same attempt took effect.
    Already,
    /// The worker no longer holds the lease, and it cannot be restored.
    LeaseLost,
    /// The disk has no space for the result now. The lease was renewed, and the worker sends the completion again.
    NoSpace,
    /// The content was not allowed, so the step failed. Contains the reason.
    Invalid(String),
}
