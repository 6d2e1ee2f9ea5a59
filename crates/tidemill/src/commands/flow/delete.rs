//! `tidemill flow delete`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::DeleteFlowRequest;
use tidemill_types::environment;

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
        // Also for an id, which alone may mean the flow in all environments.
        let flow = environment::by_default(&self.flow, &context.environment);
        context
            .send(DeleteFlowRequest {
                flow: flow.clone(),
                request_id: self.request.request_id,
            })
            .await?;
        context.output.answer(
            json!({ "flow": self.flow, "deleted": true }),
            format!("{flow}: deleted"),
        )
    }
}
