//! `tidemill flow delete`

use clap::Args;
use serde_json::json;
use tidemill_sdk::{ClientError, ErrorKind, api::DeleteFlowRequest};
use tidemill_types::{environment, text::shell_word};

use super::RequestId;
use crate::{context::Context, failure::Failure};

/// Delete an inactive flow and its signals. Finished executions stay until they expire.
#[derive(Args, Debug)]
pub struct Delete {
    /// Id or name of the flow.
    flow: String,
    #[command(flatten)]
    request: RequestId,
}

impl Delete {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let flow = name_to_delete(&self.flow, context)?;
        let request = DeleteFlowRequest {
            flow: flow.clone(),
            request_id: self.request.request_id,
        };
        let deleted = context.client().await?.send(request).await;
        deleted.map_err(|error| not_deleted(error, &flow))?;
        context.output.answer(
            json!({ "flow": self.flow, "deleted": true }),
            format!("{flow}: deleted"),
        )
    }
}

/// Returns the id or the name of a flow with the chosen environment, even if that is `default`. Without an environment, both
/// can mean the flow in all environments.
pub fn name_to_delete(flow: &str, context: &Context) -> Result<String, Failure> {
    if context.environment != environment::DEFAULT {
        return Ok(environment::by_default(flow, &context.environment));
    }
    match environment::split(flow) {
        None => Ok(format!("{flow}@default")),
        Some((_, "")) => Ok(flow.to_owned()),
        // Only the server knows whether this end is an environment, or a part of a plain name.
        Some((_, end)) => {
            let message = format!("{flow} ends with @{end}, but the chosen environment is default");
            Err(Failure::usage(message).hint("leave out --environment and TIDEMILL_ENVIRONMENT"))
        }
    }
}

/// Returns the failure of a deletion. If a flow cannot leave only `default`, the hint names the commands that work.
pub fn not_deleted(error: ClientError, flow: &str) -> Failure {
    let is_invalid = matches!(error.kind, ErrorKind::Invalid { .. });
    let is_about_default = is_invalid && error.to_string().contains("`@default`");
    let failure = Failure::from(error);
    match flow.strip_suffix("@default") {
        Some(plain) if is_about_default => failure.hint(format!(
            "`tidemill flow stop {}` stops it only there; `tidemill flow delete {}` without --environment and TIDEMILL_ENVIRONMENT deletes it in all environments",
            shell_word(flow),
            shell_word(plain)
        )),
        _ => failure,
    }
}
