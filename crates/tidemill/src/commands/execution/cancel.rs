//! `tidemill execution cancel`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::CancelExecutionRequest;

use crate::{
    commands::flow::RequestId,
    context::Context,
    failure::Failure,
    views::{self, execution_state},
};

/// Cancel a running execution. An execution that has ended does not change.
#[derive(Args, Debug)]
pub struct Cancel {
    /// The execution's id (`exe_…`).
    execution: String,
    /// Reason, recorded with the execution.
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "TEXT"
    )]
    reason: String,
    #[command(flatten)]
    request: RequestId,
}

impl Cancel {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let answer = context
            .send(CancelExecutionRequest {
                execution_id: self.execution,
                reason: self.reason,
                request_id: self.request.request_id,
            })
            .await?;
        let run = answer.execution.unwrap_or_default();
        let mut value = views::execution(&run);
        value["changed"] = json!(answer.changed);
        let (word, style) = execution_state(run.state());
        let word = style.paint(word, context.output.color);
        let already = match answer.changed {
            true => "",
            false => " (it had already ended; nothing changed)",
        };
        let place = match run.environment.as_str() {
            "" => String::new(),
            environment => format!(" in {environment}"),
        };
        let text = format!("{}{place}: {word}{already}", run.id);
        context.output.answer(value, text)
    }
}
