//! The tools that an assistant gets: the flows that ask for it, and one that returns their results later.

use std::time::Duration;

use serde_json::{Map, Value, json};
use tidemill_flow::{Form, webhook::ATTACHMENT};
use tidemill_sdk::{
    Client, ClientError, ErrorKind, MessageJson as _, Pages,
    api::{
        Execution, ExecutionState, Flow, GetExecutionRequest, GetFlowRequest,
        GetFlowVersionRequest, ListFlowsRequest, ListStepsRequest, Message, PageRequest,
        StartExecutionRequest, StepState,
    },
};
use tidemill_types::{
    environment,
    flow::{FlowDocument, OWN_TOOL},
};

use crate::views;

/// A larger result would fill the assistant's context.
const RESULT_BYTES_MAX: usize = 256 * 1024;

/// The tools of one account in one environment.
pub struct Tools {
    pub client: Client,
    pub environment: String,
    /// How long a call waits for the end of its execution.
    pub wait: Duration,
}

impl Tools {
    /// Returns the descriptions of all tools.
    pub async fn list(&self) -> Result<Vec<Value>, ClientError> {
        let mut flows = Pages::new(0);
        while let Some(page) = flows.next_page() {
            let request = ListFlowsRequest {
                page: Some(page),
                environment: self.environment.clone(),
                ..ListFlowsRequest::default()
            };
            let answer = self.client.send(request).await?;
            flows.add(answer.flows, answer.next_token);
        }
        let mut tools = Vec::new();
        for flow in &flows.entries {
            tools.extend(self.tool_of(flow).await?);
        }
        tools.push(json!({
            "name": OWN_TOOL,
            "description": "Waits for the result of an earlier call that was still running. Starts nothing.",
            "inputSchema": {
                "type": "object",
                "properties": { "execution": { "type": "string", "description": "The id: exe_…" } },
                "required": ["execution"],
            },
            "annotations": { "readOnlyHint": true },
        }));
        Ok(tools)
    }

    /// Describes a flow if its active version is a tool.
    async fn tool_of(&self, flow: &Flow) -> Result<Option<Value>, ClientError> {
        let Some(mut document) = self.tool_version(&flow.id, flow.active_version).await? else {
            return Ok(None);
        };
        // A version keeps the name from before a rename, and calls of that name may reach another flow by now.
        let own = environment::split(&flow.name).filter(|(_, own)| *own == self.environment);
        let name = own.map_or(flow.name.as_str(), |(name, _)| name);
        document.name = Some(name.to_owned());
        // This also fails if a tool cannot have the new name.
        Ok(tidemill_flow::compile(&document).ok().map(|plan| {
            json!({
                "name": name,
                "description": document.description,
                "inputSchema": schema_of(&plan.input.unwrap_or_default()),
            })
        }))
    }

    /// Returns a version of a flow if it is a tool. An inactive flow and a trial have the version 0, which is no tool.
    async fn tool_version(
        &self,
        flow: &str,
        version: u32,
    ) -> Result<Option<FlowDocument>, ClientError> {
        if version == 0 {
            return Ok(None);
        }
        let request = GetFlowVersionRequest {
            flow: flow.to_owned(),
            version,
        };
        let version = match self.client.send(request).await {
            Err(error) if error.kind == ErrorKind::NotFound => return Ok(None),
            found => found?.version.unwrap_or_default(),
        };
        let documents = tidemill_flow::parse(&version.document).unwrap_or_default();
        let first = documents.into_iter().next();
        Ok(first.filter(|document| document.trigger.tool))
    }

    /// Returns the id of a flow, unless it is no tool. An assistant must not reach other flows by guessing their names.
    async fn find(&self, flow: &str) -> Result<Option<String>, ClientError> {
        let request = GetFlowRequest {
            flow: flow.to_owned(),
        };
        let flow = match self.client.send(request).await {
            Err(error) if error.kind == ErrorKind::NotFound => return Ok(None),
            found => found?.flow.unwrap_or_default(),
        };
        if flow.environment != self.environment {
            return Ok(None);
        }
        let tool = self.tool_of(&flow).await?;
        Ok(tool.map(|_| flow.id))
    }

    /// Calls a tool. Returns `None` if there is no such tool, or if the execution is not that of a tool.
    /// Other errors are results, so that the assistant reads them.
    pub async fn call(&self, name: &str, arguments: &Value) -> Option<Value> {
        let execution = match name {
            OWN_TOOL => {
                self.earlier(arguments["execution"].as_str().unwrap_or_default())
                    .await
            }
            _ => self.start(name, arguments).await,
        };
        let id = match execution {
            Ok(id) => id?,
            Err(error) => return Some(text(true, explain(&error))),
        };
        Some(match self.result(&id).await {
            Ok(result) => result,
            Err(error) => text(
                true,
                format!(
                    "{id} has started, but its result cannot be read: {error}. Do not start it again."
                ),
            ),
        })
    }

    async fn start(&self, name: &str, arguments: &Value) -> Result<Option<String>, ClientError> {
        let Some(flow) = self.find(name).await? else {
            return Ok(None);
        };
        let data = if arguments.is_null() {
            &json!({})
        } else {
            arguments
        };
        let request = StartExecutionRequest {
            flow,
            message: Some(Message::from_json(data)),
            ..StartExecutionRequest::default()
        };
        Ok(Some(
            self.client.start_execution(request).await?.execution_id,
        ))
    }

    /// Returns the id of an execution if the version that it runs is a tool. The flow may have been stopped since.
    async fn earlier(&self, id: &str) -> Result<Option<String>, ClientError> {
        let request = GetExecutionRequest {
            execution_id: id.to_owned(),
            ..GetExecutionRequest::default()
        };
        let execution = self
            .client
            .send(request)
            .await?
            .execution
            .unwrap_or_default();
        if execution.environment != self.environment {
            return Ok(None);
        }
        let tool = self
            .tool_version(&execution.flow_id, execution.flow_version)
            .await?;
        Ok(tool.map(|_| execution.id))
    }

    /// Returns what a webhook with `reply: wait` would get, or why there is nothing.
    async fn result(&self, id: &str) -> Result<Value, ClientError> {
        let answer = self.client.wait_for_reply(id, self.wait).await?;
        if let Some(reply) = &answer.reply {
            return Ok(of_reply(id, reply));
        }
        let execution = answer.execution.unwrap_or_default();
        match execution.state() {
            ExecutionState::Succeeded => {}
            ExecutionState::Running | ExecutionState::Unspecified => {
                let advice = format!(
                    "{id} is still running. Do not start it again: call {OWN_TOOL} for its result."
                );
                return Ok(text(false, advice));
            }
            _ => return Ok(text(true, self.why_not(&execution).await)),
        }
        if answer.output_truncated {
            let advice = format!("{id} has succeeded. Its result is too large to be shown.");
            return Ok(text(false, advice));
        }
        let data: Vec<_> = answer
            .output
            .iter()
            .map(|message| String::from_utf8_lossy(&message.data))
            .collect();
        let data = match &data[..] {
            [] => "null".to_owned(),
            [only] => only.to_string(),
            several => format!("[{}]", several.join(",")),
        };
        Ok(shown(id, None, data))
    }

    async fn why_not(&self, execution: &Execution) -> String {
        let (id, state) = (&execution.id, views::execution_state(execution.state()).0);
        let request = ListStepsRequest {
            execution_id: id.clone(),
            states: vec![StepState::Dead.into()],
            page: Some(PageRequest {
                size: 1,
                token: String::new(),
            }),
            ..ListStepsRequest::default()
        };
        let dead = self.client.send(request).await.unwrap_or_default().steps;
        let cause = match dead.first() {
            Some(step) => format!("at the node `{}`, {}", step.node, views::step_remark(step)),
            None => execution.reason.clone(),
        };
        format!("{id} has ended as {state}: {cause}. Its earlier steps may have taken effect.")
    }
}

/// Returns the text of an error for the assistant, which sends no headers and calls the data its arguments.
pub fn explain(error: &ClientError) -> String {
    match error.kind {
        ErrorKind::NotSignedIn => "the server needs a valid token: run `tidemill login`, or set TIDEMILL_TOKEN for this command".to_owned(),
        // Only starts have a request id. The assistant cannot send it again, so its retry would be a second execution.
        _ if !error.kind.is_refusal() && !error.request_id.is_empty() => format!(
            "The flow may have started. Do not start it again: ask a person to look at `tidemill execution list`. The error has the code {}.",
            error.code
        ),
        _ => error.message.replace("message.data.", "the argument "),
    }
}

/// Returns the reason why [`Tools::call`] has returned `None`.
pub fn not_found(name: &str) -> String {
    match name {
        OWN_TOOL => "this execution does not belong to a tool of this environment: send the id that an earlier call has returned".to_owned(),
        _ => format!("there is no tool {name:?}"),
    }
}

/// Returns the result of a call with a number that the parser has rounded.
pub fn too_many_digits(number: &str) -> Value {
    let advice =
        format!("{number} would lose digits, so nothing has started. Send it as a string.");
    text(true, advice)
}

/// Returns the reply of a `respond` step.
fn of_reply(id: &str, reply: &Message) -> Value {
    let metadata: Value = serde_json::from_slice(&reply.metadata).unwrap_or_default();
    let body = reply.attachments.get(ATTACHMENT).unwrap_or(&reply.data);
    let data = match std::str::from_utf8(body) {
        Ok(data) => data.to_owned(),
        Err(_) => format!(
            "{id} has answered with a file of {} bytes. It is no text, so it is not shown.",
            body.len()
        ),
    };
    shown(id, metadata["status"].as_u64(), data)
}

/// Returns the data of an execution, or only its size if it is too large. `status` is that of the flow's reply.
fn shown(id: &str, status: Option<u64>, data: String) -> Value {
    let (failure, bytes) = (status.filter(|status| *status >= 400), data.len());
    if bytes <= RESULT_BYTES_MAX {
        return text(failure.is_some(), data);
    }
    let outcome = match failure {
        Some(status) => format!("has answered with the error status {status}"),
        None => "has answered".to_owned(),
    };
    let advice = format!(
        "{id} {outcome}. Its result has {bytes} bytes, and at most {RESULT_BYTES_MAX} are shown."
    );
    text(failure.is_some(), advice)
}

fn text(is_error: bool, text: String) -> Value {
    json!({ "content": [{ "type": "text", "text": text }], "isError": is_error })
}

/// Returns a form as JSON Schema.
fn schema_of(form: &Form) -> Value {
    let mut properties = Map::new();
    for field in &form.fields {
        let mut property = json!({ "type": field.kind.name() });
        if !field.description.is_empty() {
            property["description"] = json!(field.description);
        }
        if let Some(default) = &field.default {
            property["default"] = default.clone();
        }
        if field.kind == tidemill_flow::FieldType::Array {
            // Some models reject a list without it.
            property["items"] = json!({});
        }
        properties.insert(field.name.clone(), property);
    }
    let required = form.fields.iter().filter(|field| field.is_required());
    let required: Vec<_> = required.map(|field| &field.name).collect();
    json!({ "type": "object", "properties": properties, "required": required })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attachment_of_a_reply_is_its_body() {
        for (body, expected) in [(&b"a,b"[..], "a,b"), (&b"\xff"[..], "no text")] {
            let mut reply = Message::from_json(&Value::Null);
            reply.attachments.insert(ATTACHMENT.to_owned(), body.into());
            let result = of_reply("exe_1", &reply).to_string();
            assert!(result.contains(expected), "{result}");
        }
    }

    #[test]
    fn reply_with_an_error_status_is_an_error_at_any_size() {
        for bytes in [RESULT_BYTES_MAX, RESULT_BYTES_MAX + 1] {
            for (status, is_error) in [(None, false), (Some(399), false), (Some(400), true)] {
                let result = shown("exe_1", status, "1".repeat(bytes));
                assert_eq!(result["isError"], is_error, "{status:?}, {bytes} bytes");
            }
        }
    }

    #[test]
    fn assistant_is_warned_when_a_failed_start_may_have_happened() {
        for (kind, request_id, is_warned) in [
            (ErrorKind::Unknown, "start", true),
            (ErrorKind::Broken, "start", true),
            (ErrorKind::Unavailable, "start", false),
            (ErrorKind::Broken, "", false),
        ] {
            let error = ClientError {
                kind,
                request_id: request_id.to_owned(),
                ..ClientError::invalid("", "the node did not answer in time")
            };
            let advice = explain(&error);
            assert_eq!(advice.contains("may have started"), is_warned, "{error:?}");
        }
    }
}
