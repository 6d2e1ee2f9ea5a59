//! `tidemill execution redrive`

mod callers;
mod many;
mod oldest_first;

use clap::{ArgGroup, Args};
use serde_json::json;
use tidemill_sdk::api::{GetExecutionRequest, RedriveExecutionRequest, StepRepair};
use tidemill_types::{Timestamp, error::UNCONFIRMED};

use self::many::Choice;
pub(super) use self::many::counted;
use super::filter::since;
use crate::{
    commands::flow::RequestId,
    context::Context,
    failure::Failure,
    input::read_json,
    views::{self, execution_state},
};

/// Run the dead steps of failed executions again, and continue from there.
#[derive(Args, Debug)]
#[command(
    group(ArgGroup::new("limits").args(["since", "error"]).multiple(true)),
    after_help = "\
Examples:
  tidemill execution redrive exe_01k…              all dead steps
  tidemill execution redrive exe_01k… --step 3     only this one
  tidemill execution redrive exe_01k… --step 3 --data @fixed.json
                                                   with other data
  tidemill execution redrive exe_01k… --step 3 --skip --data @result.json
                                                   continue as if the step had returned this
  tidemill execution redrive --failed --since 1h --flow orders
                                                   all dead steps in the failed executions of this flow
  tidemill execution redrive --error CONNECTION_NEEDS_AUTHORIZATION
                                                   the steps that died of this error, in all executions

`tidemill execution list --failed` shows the failed executions. You can repeat an interrupted command with --failed or
--error: it continues with the steps that are still dead. With a --request-id, it redrives no execution twice."
)]
pub struct Redrive {
    /// The execution's id (`exe_…`).
    #[arg(
        required_unless_present_any = ["failed", "error"],
        conflicts_with_all = ["failed", "flow", "since", "error", "node"]
    )]
    execution: Option<String>,
    /// Redrive only this dead step; can be given several times.
    #[arg(
        long = "step",
        value_name = "NUMBER",
        conflicts_with_all = ["failed", "error"]
    )]
    steps: Vec<u32>,
    /// With one --step: other data for its message, or with --skip its result. JSON, @FILE, or - for stdin.
    #[arg(long, value_name = "JSON|@FILE|-", requires = "steps", conflicts_with_all = ["failed", "error"])]
    data: Option<String>,
    /// With one --step: do not run it again. Without --data, its path ends.
    #[arg(long, requires = "steps", conflicts_with_all = ["failed", "error"])]
    skip: bool,
    /// With --skip: confirm that the pages after the step are never read, or that its items that have not begun never run.
    #[arg(long, requires = "skip")]
    later_pages: bool,
    /// Redrive all failed executions that match the other options. Needs --since or --error. Leaves out steps
    /// that could do their work twice, unless --error names their code.
    #[arg(long, requires = "limits")]
    failed: bool,
    /// Only steps that died of this error, such as HTTP_STATUS. Does not need --failed.
    #[arg(long, value_name = "CODE")]
    error: Option<String>,
    /// Only steps of this node of their flow.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only executions of this flow, by id or name.
    #[arg(long, value_name = "FLOW")]
    flow: Option<String>,
    /// Only executions that started at most this long ago, such as 90m, or since a moment such as 2027-03-27T00:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = since)]
    since: Option<Timestamp>,
    #[command(flatten)]
    request: RequestId,
}

impl Redrive {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        if self.error.as_deref() == Some(UNCONFIRMED) {
            let hint = "`tidemill execution list --error REQUEST_UNCONFIRMED` lists them. Ask the other system, and redrive each one with --step.";
            return Err(Failure::usage(
                "these steps have not failed: they still wait for their answers",
            )
            .hint(hint));
        }
        let Some(execution_id) = self.execution else {
            let choice = Choice {
                flow: self.flow.unwrap_or_default(),
                since: self.since,
                error: self.error,
                node: self.node,
                request_id: self.request.request_id,
            };
            return many::redrive(context, choice).await;
        };
        let mut request = RedriveExecutionRequest {
            request_id: self.request.request_id,
            ..RedriveExecutionRequest::default()
        };
        if self.skip || self.data.is_some() {
            let [step] = self.steps[..] else {
                return Err(Failure::usage("--data and --skip need exactly one --step"));
            };
            let data = self.data.as_deref().map(read_json).transpose()?;
            request.repair = Some(StepRepair {
                execution_id,
                step,
                data: data.unwrap_or_default().into(),
                skip: self.skip,
                later_pages: self.later_pages,
            });
        } else {
            if self.steps.is_empty() {
                check_none_hides(context, &execution_id).await?;
            }
            (request.execution_id, request.steps) = (execution_id, self.steps);
        }
        let answer = context.send(request).await?;
        let run = answer.execution.unwrap_or_default();
        let mut value = views::execution(&run);
        value["redriven"] = json!(answer.redriven);
        let (word, style) = execution_state(run.state());
        let word = style.paint(word, context.output.color);
        let steps = counted(answer.redriven.into(), "step");
        let done = if self.skip { "skipped" } else { "redriven" };
        let text = format!("{}: {word}, {steps} {done}", run.id);
        context.output.answer(value, text)
    }
}

/// Rejects the redrive of all dead steps if only some of them may have taken effect. These may have died after the person has
/// looked at another one, or after the notice with this command.
async fn check_none_hides(context: &Context, id: &str) -> Result<(), Failure> {
    let client = context.client().await?;
    let request = GetExecutionRequest {
        execution_id: id.to_owned(),
        ..GetExecutionRequest::default()
    };
    // The redrive itself reports errors, and its caller may not be allowed to read.
    let execution = client
        .send(request)
        .await
        .ok()
        .and_then(|answer| answer.execution);
    if execution.is_none_or(|one| one.steps_dead <= 1) {
        return Ok(());
    }
    let dead = many::chosen_steps(&client, &Choice::default(), id).await?;
    let (doubtful, safe): (Vec<_>, Vec<_>) = dead.iter().partition(|(_, doubt)| doubt.is_some());
    let Some((number, Some(code))) = doubtful.first().filter(|_| !safe.is_empty()) else {
        return Ok(());
    };
    let message = format!(
        "nothing was redriven, because step {number} may have taken effect: it has failed with {code}"
    );
    Err(Failure::failed("MAY_HAVE_ACTED", message).hint(format!(
        "Look at `tidemill execution steps {id} --failed`, and name each step that may run again with --step. For many steps \
         of failed executions, use `tidemill execution redrive --flow FLOW --error CODE`."
    )))
}
