//! `tidemill execution get`

use clap::Args;
use data_encoding::HEXLOWER;
use tidemill_sdk::{
    Pages,
    api::{GetExecutionRequest, ListStepsRequest, Step, StepState},
};

use super::{answer, describe};
use crate::{context::Context, failure::Failure, table::printable, views};

/// Maximum number of waiting steps to show. `execution steps` lists all of them.
const WAITING_SHOWN_MAX: usize = 10;

/// Show one execution.
#[derive(Args, Debug)]
pub struct Get {
    /// The execution's id (`exe_…`).
    execution: String,
}

impl Get {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let request = GetExecutionRequest {
            execution_id: self.execution,
            ..GetExecutionRequest::default()
        };
        let run = context.send(request).await?.execution.unwrap_or_default();
        let output = &context.output;
        let (mut value, mut text) = (views::execution(&run), describe(&run, output.color));
        if !run.journal_secret.is_empty() {
            value["journal_secret"] = HEXLOWER.encode(&run.journal_secret).into();
        }
        if run.steps_waiting > 0 {
            let count = WAITING_SHOWN_MAX.min(run.steps_waiting as usize);
            let steps = waiting_steps(context, &run.id, count).await?;
            value["waiting"] = steps.iter().map(|step| views::step(step, false)).collect();
            for step in &steps {
                let remark = printable(&format!("({}) {}", step.node, views::step_remark(step)));
                text += &format!("\n\nstep {} {remark}", step.number);
                if let Some(wait) = step.wait.as_ref().filter(|wait| !wait.url.is_empty()) {
                    text += &format!("\n  {}", printable(&wait.url));
                }
                if let Some(command) = answer::command(&run.id, step) {
                    text += &format!("\n  {command}");
                }
            }
        }
        output.answer(value, text)
    }
}

/// Returns the first `count` steps that wait for an answer.
async fn waiting_steps(context: &Context, id: &str, count: usize) -> Result<Vec<Step>, Failure> {
    let mut steps = Pages::new(0);
    while steps.entries.len() < count
        && let Some(page) = steps.next_page()
    {
        let request = ListStepsRequest {
            execution_id: id.to_owned(),
            states: vec![StepState::Running as i32],
            page: Some(page),
            ..ListStepsRequest::default()
        };
        let mut answer = context.send(request).await?;
        let waits = |step: &Step| step.wait.as_ref().is_some_and(|wait| wait.until.is_some());
        answer.steps.retain(waits);
        steps.add(answer.steps, answer.next_token);
    }
    steps.entries.truncate(count);
    Ok(steps.entries)
}
