//! Reads the result of a called flow for the step that has called it.

use serde_json::Value;
use tidemill_flow::{
    Respond,
    webhook::{ATTACHMENT, Headers, read_answer},
};
use tidemill_rows::table::Message;

use super::fuel_of_bytes;
use crate::partition::Partition;

impl Partition {
    /// Returns a result with its body as data, if that body is JSON in an attachment. Code returns JSON that is already a text
    /// like this, so that the caller of a webhook gets it unchanged.
    pub(super) fn with_json_body(&mut self, result: Message) -> Message {
        let (Some(body), Some(content_type)) = (
            result.attachments.get(ATTACHMENT),
            result.headers.get("content-type"),
        ) else {
            return result;
        };
        let is_json = content_type.to_ascii_lowercase().contains("json");
        if !is_json || body.is_empty() || &result.data[..] != b"null" {
            return result;
        }
        self.spend(fuel_of_bytes(body.len()));
        let content = read_answer(&Headers::from_iter([("content-type", content_type)]), body);
        if content.is_attached && &content.data[..] == b"{}" {
            // The body is no text, whatever its type says.
            return result;
        }
        // The attachment stays if there is room, because the next step may need it as a file.
        let mut read = Message {
            data: content.data,
            ..result.clone()
        };
        let limit = self.config.message_bytes_max;
        if read.excess(limit).is_some() {
            read.attachments.remove(ATTACHMENT);
        }
        match read.excess(limit) {
            None => read,
            Some(_) => result,
        }
    }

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
