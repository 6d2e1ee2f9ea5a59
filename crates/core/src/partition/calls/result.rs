//! Builds the result of a called flow, and reads it for the step that has called it.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::Value;
use tidemill_flow::{
    Respond,
    webhook::{ATTACHMENT, Headers, read_answer},
};
use tidemill_rows::table::{ErrorRow, Message};
use tidemill_types::{ExecutionId, limits::MESSAGE_HEAD_BYTES_MAX};

use super::{called::OUTPUT_TOO_LARGE, each::of_data, fuel_of_bytes, fuel_of_rows};
use crate::{
    partition::{Partition, execution::Execution, steps::error, telling::outputs},
    write_buffer::{Damage, Rows},
};

impl Partition {
    /// Returns what a webhook with `reply: wait` would get: the answer of `respond`, the only output, or a list of them.
    pub(super) fn output_of_called(
        &mut self,
        id: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<Result<Message, ErrorRow>, Damage> {
        let execution = &self.executions[id];
        if let Some(reply) = execution.row.reply {
            return Ok(Ok(self.message(id, reply, rows)?));
        }
        let numbers = in_order_of_pages(execution);
        self.spend(fuel_of_rows(if numbers.len() > 1 {
            execution.steps.len()
        } else {
            1
        }));
        match numbers[..] {
            [] => return Ok(Ok(of_data("null"))),
            [only] => return Ok(Ok(self.message(id, only, rows)?)),
            _ => {}
        }
        let limit = self.config.message_bytes_max;
        let (mut list, mut read) = (Vec::new(), 0);
        for number in numbers {
            let message = self.message(id, number, rows)?;
            read += message.payload_len();
            list.push(if list.is_empty() { b'[' } else { b',' });
            list.extend_from_slice(if message.data.is_empty() {
                b"null"
            } else {
                &message.data
            });
            if list.len() >= limit || read > limit + MESSAGE_HEAD_BYTES_MAX {
                let reason = format!(
                    "the output of {id} has more than {limit} bytes: let the called flow return less"
                );
                return Ok(Err(error(OUTPUT_TOO_LARGE, reason, true)));
            }
        }
        list.push(b']');
        Ok(Ok(of_data(Bytes::from(list))))
    }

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

/// Returns the numbers of the last messages of an execution. Those from earlier pages come first, even if their steps were slower,
/// because the caller may write them in this order.
fn in_order_of_pages(execution: &Execution) -> Vec<u32> {
    let mut outputs = outputs(execution);
    if outputs.len() > 1 {
        // The first and the last step with pages on the way to each step, which are those of the outer and the inner list.
        let mut pages = BTreeMap::new();
        for (number, step) in &execution.steps {
            let from = step.inputs.first().map_or(0, |input| input.from_step);
            let (own, before) = (number + 1, pages.get(&from).copied());
            if execution.node(step.node).has_pages {
                pages.insert(own, (before.map_or(own, |(first, _)| first), own));
            } else if let Some(before) = before {
                pages.insert(own, before);
            }
        }
        outputs.sort_by_key(|(_, from)| pages.get(from).copied());
    }
    outputs.into_iter().map(|(number, _)| number).collect()
}

/// Returns `metadata.status` of a message, if it is a whole number.
pub(super) fn stated_status(message: &Message) -> Option<u64> {
    let metadata: Value = serde_json::from_slice(&message.metadata).ok()?;
    metadata["status"].as_u64()
}
