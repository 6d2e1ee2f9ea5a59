//! Runs `respond` steps, which answer the webhook request that has started the execution.
//!
//! The response is stored as a message of the execution and kept as long as the execution.
//! A repeated request therefore gets the same response from every node, even after a change of leader.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::json;
use tidemill_expression::lost_integer;
use tidemill_flow::{MessageVariables, PlanNode, Respond, mapping_limits, webhook::ATTACHMENT};
use tidemill_rows::table::{ErrorRow, Message};
use tidemill_types::{ExecutionId, Timestamp, limits::TRANSFORM_FUEL_MAX};

use super::{
    Partition,
    budget::fuel_of_bytes,
    routing::{parse, provide},
    steps::error,
};

/// Creates the response of a `respond` flow node to a message.
/// The body is the data or the attachment `payload` of the returned message. The HTTP status is in `metadata.status`.
pub(super) fn respond(
    node: &PlanNode,
    message: &Message,
    now: Timestamp,
    fuel: &mut u64,
) -> Result<Message, ErrorRow> {
    // A constant body is copied, written and dropped, also if the execution has its response already.
    *fuel += 3 * fuel_of_bytes(node.fields_json.len());
    let default = Respond::default();
    let fields = node.respond.as_ref().unwrap_or(&default);
    let answer = match &node.expression {
        None => fields.clone(),
        Some(expression) => {
            let data = parse(&message.data, fuel)?;
            let mut variables = MessageVariables::default();
            provide(&mut variables, expression, message, fuel)?;
            // An answer can be as large as a message, so the limits are those of a `transform`.
            let mut limits = mapping_limits(now);
            limits.steps = TRANSFORM_FUEL_MAX;
            limits.input_is_rounded =
                lost_integer(&message.data).is_some() || variables.is_rounded();
            let mut bindings = variables.bindings();
            bindings.push(("fields", &node.fields));
            let returned = expression
                .evaluate_counted(&data, &bindings, &limits, fuel)
                .map_err(|reason| error("EXPRESSION_FAILED", reason.to_string(), true))?;
            let returned = returned.unwrap_or_default();
            fields
                .with(&returned)
                .map_err(|reason| error("RESPOND_INVALID", reason.to_string(), true))?
        }
    };
    let mut attachments = BTreeMap::new();
    if let Some(name) = &answer.attachment {
        let Some(bytes) = message.attachments.get(name) else {
            let reason = format!("the message has no attachment {name:?}");
            return Err(error("RESPOND_INVALID", reason, true));
        };
        attachments.insert(ATTACHMENT.to_owned(), bytes.clone());
    }
    let data = match answer.body {
        Some(body) => Bytes::from(body.to_string()),
        None if answer.attachment.is_some() => Bytes::from_static(b"null"),
        None => message.data.clone(),
    };
    *fuel += fuel_of_bytes(data.len());
    Ok(Message {
        data,
        headers: answer.headers,
        attachments,
        metadata: Bytes::from(json!({ "status": answer.status }).to_string()),
    })
}

/// Returns a response without data.
pub(super) fn empty_reply() -> Message {
    Message {
        data: Bytes::from_static(b"null"),
        metadata: Bytes::from(json!({ "status": Respond::default().status }).to_string()),
        ..Message::default()
    }
}

impl Partition {
    /// Gives an execution an empty response if its flow has a `respond` node, and none has run. The author has chosen what
    /// callers see, so one who fails a check before that node must not get the data of the last step instead.
    pub(super) fn reply_with_nothing(&mut self, id: ExecutionId) {
        let execution = &self.executions[id];
        if execution.row.reply.is_none() && execution.plan.responds {
            self.keep_reply(id, empty_reply());
        }
    }

    /// Stores the response of an execution.
    /// Later responses are ignored, because the caller has already received the first one.
    pub(super) fn keep_reply(&mut self, id: ExecutionId, reply: Message) {
        if self.executions[id].row.reply.is_some() {
            return;
        }
        let number = self.add_message(id, &reply);
        let execution = &mut self.executions[id];
        execution.row.reply = Some(number);
        execution.row_changed = true;
        // No step needs this message, so it need not stay in memory.
        execution.messages.remove(&number);
    }
}
