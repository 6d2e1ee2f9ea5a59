//! `tidemill execution answer`

use clap::{Args, builder::NonEmptyStringValueParser};
use serde_json::json;
use tidemill_sdk::api::{AnswerStepRequest, Step};
use tidemill_types::text::shell_word;

use crate::{
    commands::flow::RequestId, context::Context, failure::Failure, input::read_json,
    table::printable, views,
};

/// The code for an execution that does not exist. An outdated key gets it too.
const NOT_FOUND: &str = "TM0104";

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
    /// With --step: the end of the step's address. Fails if its data was replaced since.
    #[arg(long, requires = "step", conflicts_with = "node", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Answer the step of this node.
    #[arg(long, value_name = "ID", conflicts_with = "step")]
    node: Option<String>,
    #[command(flatten)]
    request: RequestId,
}

impl Answer {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let has_key = self.key.is_some();
        let request = AnswerStepRequest {
            execution_id: self.execution.clone(),
            step: self.step,
            key: self.key.unwrap_or_default(),
            node: self.node.unwrap_or_default(),
            data: read_json(&self.data)?.into(),
            request_id: self.request.request_id,
            ..AnswerStepRequest::default()
        };
        let taken = context.send(request).await.map_err(|failure| {
            if !has_key || failure.code() != NOT_FOUND {
                return failure;
            }
            failure.hint(format!(
                "a redrive may have replaced the data of the step: read `tidemill execution steps {} --messages` again",
                shell_word(&self.execution)
            ))
        })?;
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

/// Returns the command that answers a step only while it has its present data. `None` if the caller does not see its address.
pub(super) fn command(execution: &str, step: &Step) -> Option<String> {
    let (_, key) = step.wait.as_ref()?.url.rsplit_once('/')?;
    Some(printable(&format!(
        "tidemill execution answer {} --step {} --key {} --data JSON",
        shell_word(execution),
        step.number,
        shell_word(key)
    )))
}
