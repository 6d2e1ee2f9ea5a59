//! Reads the result of a called flow for the step that has called it.

use serde_json::Value;
use tidemill_flow::Respond;
use tidemill_rows::table::Message;

use super::fuel_of_bytes;
use crate::partition::Partition;

impl Partition {
    /// Returns the status of a result. A result without one has the status of a plain answer.
    ///
    /// No status fails a call. The called execution has succeeded, so a redrive would only get the same answer again.
    pub(super) fn status_of(&mut self, result: &Message) -> u64 {
        self.spend(fuel_of_bytes(result.metadata.len()));
        stated_status(result).unwrap_or_else(|| Respond::default().status.into())
    }
}

/// Returns `metadata.status` of a message, if it is a whole number.
pub(super) fn stated_status(message: &Message) -> Option<u64> {
    let metadata: Value = serde_json::from_slice(&message.metadata).ok()?;
    metadata["status"].as_u64()
}
