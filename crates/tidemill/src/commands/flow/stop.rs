//! `tidemill flow stop`

use clap::Args;
use tidemill_sdk::api::{FlowStatus, Resource, StopFlowRequest, resource::Spec};
use tidemill_types::{environment, text::shell_word};

use super::{RequestId, start::show};
use crate::{
    commands::resource::delete::alerts_of, context::Context, failure::Failure, table::printable,
};

/// Deactivate a flow: nothing can start it. Running executions finish unless you cancel them.
#[derive(Args, Debug)]
pub struct Stop {
    /// Id or name of the flow.
    flow: String,
    /// Cancel the running executions.
    #[arg(long)]
    cancel_running: bool,
    /// Return at once instead of waiting until the flow is inactive.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    request: RequestId,
}

impl Stop {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let answer = client
            .send(StopFlowRequest {
                flow: self.flow.clone(),
                request_id: self.request.request_id,
                cancel_running: self.cancel_running,
                no_wait: self.no_wait,
            })
            .await?;
        let flow = answer.flow.unwrap_or_default();
        if !self.no_wait && flow.status() != FlowStatus::Inactive {
            let name = &self.flow;
            let reason = match flow.status() {
                FlowStatus::Stopping => "the stop continues in the cluster",
                _ => "somebody has started it in the meantime",
            };
            let message = format!("the flow {name} has not stopped: {reason}");
            let hint = format!("`tidemill flow get {}` shows its status", shell_word(name));
            return Err(Failure::failed("NOT_STOPPED", message).hint(hint));
        }
        show(context, &self.flow, &flow, answer.changed)?;
        let starts_it = |alert: &Resource| {
            let environment = environment::of_connection(&alert.name);
            matches!(&alert.spec, Some(Spec::Alert(own)) if environment::qualified(&own.start, environment) == flow.name)
        };
        // The flow has stopped, so a failure of this search must not fail the command.
        let alerts = alerts_of(&client, starts_it).await.unwrap_or_default();
        if !alerts.is_empty() {
            let warning = format!(
                "Warning: these alerts tell nobody while this flow is not active: {}",
                alerts.join(", ")
            );
            context.output.note(printable(&warning));
        }
        Ok(())
    }
}
