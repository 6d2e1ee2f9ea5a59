//! `tidemill flow start`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::{
    Flow, FlowStatus, GetFlowRequest, GetFlowVersionRequest, StartFlowRequest,
};

use super::RequestId;
use crate::{
    context::Context,
    failure::Failure,
    views::{self, flow_status},
};

/// Activate a published version of a flow: its trigger fires, and executions can start.
///
/// If another version is active, the new one replaces it without a gap. Its running executions finish.
#[derive(Args, Debug)]
pub struct Start {
    /// Id or name of the flow.
    flow: String,
    /// Version to start; default: the newest.
    #[arg(
        long,
        default_value_t = 0,
        hide_default_value = true,
        value_name = "NUMBER"
    )]
    flow_version: u32,
    /// Start even if no worker serves the flow's components.
    #[arg(long)]
    without_workers: bool,
    /// Return at once instead of waiting until the flow is active.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    request: RequestId,
}

impl Start {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let answer = context
            .send(StartFlowRequest {
                flow: self.flow.clone(),
                version: self.flow_version,
                request_id: self.request.request_id,
                without_workers: self.without_workers,
                no_wait: self.no_wait,
            })
            .await?;
        let flow = answer.flow.unwrap_or_default();
        let is_pending = self.no_wait && flow.status() == FlowStatus::Starting;
        if flow.status() != FlowStatus::Active && !is_pending {
            return Err(not_started(&flow));
        }
        show(context, &self.flow, &flow, answer.changed)?;
        // The flow has started, so a failure here costs only the warning.
        if self.flow_version == 0 && is_draft(context, &flow).await == Some(false) {
            context.output.note(format!(
                "Warning: version {} is the newest one, but differs from the draft. To run the draft, publish it, and start \
                 the printed version with --flow-version.",
                flow.active_version
            ));
        }
        Ok(())
    }
}

/// Returns whether the active version equals the draft. A draft that was reverted has an earlier number than the newest.
async fn is_draft(context: &Context, flow: &Flow) -> Option<bool> {
    let draft = GetFlowRequest {
        flow: flow.id.clone(),
    };
    let active = GetFlowVersionRequest {
        flow: flow.id.clone(),
        version: flow.active_version,
    };
    let draft = context.send(draft).await.ok()?.flow?;
    let active = context.send(active).await.ok()?.version?;
    Some(draft.document == active.document)
}

/// Returns the failure for a flow that is not active after its start.
pub fn not_started(flow: &Flow) -> Failure {
    let reason = if flow.status_reason.is_empty() {
        "no reason given"
    } else {
        &flow.status_reason
    };
    Failure::failed(
        "NOT_STARTED",
        format!("{} did not start: {reason}", flow.name),
    )
}

/// Prints the status of a flow after a start or stop.
pub fn show(context: &Context, name: &str, flow: &Flow, changed: bool) -> Result<(), Failure> {
    let mut value = views::flow(flow);
    value["changed"] = json!(changed);
    let (word, style) = flow_status(flow.status());
    let word = style.paint(word, context.output.color);
    let version = match flow.active_version {
        0 => String::new(),
        version => format!(", version {version}"),
    };
    let already = if changed { "" } else { " (no change)" };
    let name = if flow.environment.is_empty() {
        name
    } else {
        flow.name.as_str()
    };
    let text = format!("{name}: {word}{version}{already}");
    context.output.answer(value, text)
}
