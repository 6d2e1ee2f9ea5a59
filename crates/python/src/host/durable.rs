//! The durable steps of a run. `runner/durable.py` is the other side.

use std::{pin::Pin, sync::Arc};

use bytes::Bytes;
use serde::Deserialize;

use super::Failure;

/// Stores the result of a step under its name. The run continues when the future completes. A failure ends the run.
pub type Save = dyn Fn(String, Bytes) -> Pin<Box<dyn Future<Output = Result<(), Failure>> + Send>>
    + Send
    + Sync;

/// The state that a run needs for `ctx.step` and `ctx.sleep`.
#[derive(Clone, Default)]
pub struct Durable {
    /// The same in all runs of a task.
    pub idempotency_key: String,
    /// The results that earlier runs have stored, as JSON, with their names.
    pub checkpoints: Vec<(String, Bytes)>,
    /// `None` if nothing can be stored. The runner then begins no step.
    pub save: Option<Arc<Save>>,
}

/// The reason why a run has ended without a result. The next run must get a checkpoint with this name.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct Sleep {
    pub name: String,
    pub ms: u64,
}
