//! `tidemill execution answer`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::AnswerStepRequest;

use crate::{
    commands::flow::RequestId, context::Context, failure::Failure, input::read_json,
    table::printable, views,
};

/// Answer a step that waits, such as an approval.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill execution list --waiting
  tidemill execution get exe_01k…          # shows what it waits for
  tidemill execution answer exe_01k… --data '{\"approved\": true}'
  tidemill execution answer exe_01k… --node paid --data @payment.json

You need one of the roles in `waitFor.from`. Without `from`, you need the permission executions.control.")]
pub struct Answer {
    /// The execution's id (`exe_…`).
    execution: String,
    /// The answer: JSON, @FILE, or - for stdin.
    #[arg(long, value_name = "JSON|@FILE|-")]
    data: String,
    /// The step to answer; needed if several steps wait, or if an earlier one has ended.
    #[arg(long, value_name = "NUMBER")]
    step: Option<u32>,
    /// Answer the step of this node.
    #[arg(long, value_name = "ID", conflicts_with = "step")]
    node: Option<String>,
    #[command(flatten)]
    request: RequestId,
}

impl Answer {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let request = AnswerStepRequest {
            execution_id: self.execution.clone(),
            step: self.step,
            node: self.node.unwrap_or_default(),
            data: read_json(&self.data)?.into(),
            request_id: self.request.request_id,
            ..AnswerStepRequest::default()
        };
        let taken = context.send(request).await?;
        let wait = taken.wait.unwrap_or_default();
        let already = match taken.changed {
            true => "",
            false => " (it had this answer already; nothing changed)",
        };
        let text = format!(
            "{} step {} ({}): {}{already}",
            self.execution,
            taken.step,
            taken.node,
            views::wait_remark(&wait)
        );
        let value = json!({
            "id": self.execution,
            "step": taken.step,
            "node": taken.node,
            "changed": taken.changed,
            "wait": views::wait(&wait),
        });
        context.output.answer(value, printable(&text))
    }
}
