//! `tidemill flow publish`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::PublishFlowRequest;

use super::RequestId;
use crate::{context::Context, failure::Failure, views};

/// Publish the draft as an immutable version. No effect if the draft is unchanged.
#[derive(Args, Debug)]
pub struct Publish {
    /// Id or name of the flow.
    flow: String,
    /// Publish only if the draft has this revision, which `flow get` shows.
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    #[command(flatten)]
    request: RequestId,
}

impl Publish {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let answer = context
            .send(PublishFlowRequest {
                flow: self.flow.clone(),
                request_id: self.request.request_id,
                expected_revision: self.revision.unwrap_or_default(),
            })
            .await?;
        let version = answer.version.unwrap_or_default();
        let mut value = views::version(&version);
        value["created"] = json!(answer.created);
        let new = match answer.created {
            true => "",
            false => " (already published; no new version)",
        };
        let text = format!("{}: version {}{new}", self.flow, version.version);
        context.output.answer(value, text)
    }
}
