//! `tidemill flow start`

use clap::Args;
use serde_json::{Value, json};
use tidemill_sdk::api::{
    Flow, FlowStatus, FlowVersion, GetFlowRequest, GetFlowVersionRequest, StartFlowRequest,
};
use tidemill_types::environment;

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
    /// Version to start; default: the newest, if it equals the draft.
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
        let (flow, version) = match self.flow_version {
            0 => checked_newest(context, &self.flow).await?,
            version => (self.flow.clone(), version),
        };
        let answer = context
            .send(StartFlowRequest {
                flow,
                version,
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
        show(context, &self.flow, &flow, answer.changed)
    }
}

/// Returns the id of a flow and its newest version, so that no other flow or version can take their place before the start.
/// Rejects a version that differs from the draft, because `flow get` shows only the draft. Even the start of the active version
/// matters: it lends the caller's private flows.
async fn checked_newest(context: &Context, name: &str) -> Result<(String, u32), Failure> {
    let request = GetFlowRequest {
        flow: name.to_owned(),
    };
    let flow = context.send(request).await?.flow.unwrap_or_default();
    let id = reference(&flow);
    // 0 means the newest version. The server rejects the request if there is none.
    let request = GetFlowVersionRequest {
        flow: id.clone(),
        version: 0,
    };
    let newest = context.send(request).await?.version.unwrap_or_default();
    let version = newest.version;
    check_resumed(&flow, &id, version)?;
    check_author(&flow, &id, &newest)?;
    if content(&newest.document).is_some_and(|newest| Some(newest) == content(&flow.document)) {
        return Ok((id, version));
    }
    let message = format!(
        "version {version} of {name} is the newest one, but differs from the draft, so nothing was started"
    );
    Err(Failure::failed("DRAFT_DIFFERS", message).hint(format!(
        "Check it {}. To run the draft, publish it, and start the printed version with --flow-version.",
        check_and_start(&id, version)
    )))
}

/// Rejects the start of a stopped flow with another version than the one that ran last. The caller may want to resume the flow,
/// or to run the newest version, and either guess could start the wrong graph.
fn check_resumed(flow: &Flow, id: &str, newest: u32) -> Result<(), Failure> {
    let last = flow.last_active_version;
    let is_stopped = matches!(flow.status(), FlowStatus::Inactive | FlowStatus::Stopping);
    if !is_stopped || last == 0 || last == newest {
        return Ok(());
    }
    let message = format!(
        "version {last} of {} ran last, but version {newest} is the newest one, so nothing was started",
        flow.name
    );
    Err(Failure::failed("NEWER_VERSION", message).hint(format!(
        "Resume with `tidemill flow start {id} --flow-version {last}`. Or check the newest version {}.",
        check_and_start(id, newest)
    )))
}

/// Rejects a version that a developer of another environment has changed, unless it ran last in `default`. The server does so for
/// a request without a version, but this command names the version for the user.
fn check_author(flow: &Flow, id: &str, newest: &FlowVersion) -> Result<(), Failure> {
    let (version, author) = (newest.version, &newest.limited_author);
    if author.is_empty() || !flow.environment.is_empty() || flow.last_active_version == version {
        return Ok(());
    }
    let message = format!(
        "version {version} of {} has changes of {author}, who could not start flows in the environment default, \
         so nothing was started",
        flow.name
    );
    let hint = format!("Check it {}.", check_and_start(id, version));
    Err(Failure::failed("LIMITED_AUTHOR", message).hint(hint))
}

/// Returns the end of a hint that begins with "Check it".
fn check_and_start(id: &str, version: u32) -> String {
    format!(
        "with `tidemill flow get {id} --document --flow-version {version}`, and start it with \
         `tidemill flow start {id} --flow-version {version}`"
    )
}

/// Returns the id of a flow in its environment. Before its first start there, that is the id in `default` with the environment.
pub(super) fn reference(flow: &Flow) -> String {
    let mut deployments = flow.deployments.iter();
    match deployments.find(|each| each.environment == environment::shown("")) {
        Some(default) if flow.id.is_empty() => {
            environment::qualified(&default.id, &flow.environment)
        }
        None if flow.id.is_empty() => flow.name.clone(),
        _ => flow.id.clone(),
    }
}

/// Returns a document without its name, because a new name needs no new version. It is a text, because the order of keys
/// can matter.
fn content(document: &str) -> Option<String> {
    let mut document: Value = serde_json::from_str(document).ok()?;
    document.as_object_mut()?.shift_remove("name");
    Some(document.to_string())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_ignores_the_name_but_not_the_order_of_keys() {
        let old = content(r#"{"input":{"a":{},"b":{}},"name":"old"}"#);
        assert_eq!(old, content(r#"{"input":{"a":{},"b":{}},"name":"new"}"#));
        assert_ne!(old, content(r#"{"input":{"b":{},"a":{}},"name":"old"}"#));
    }
}
