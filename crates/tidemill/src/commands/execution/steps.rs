//! `tidemill execution steps`

use clap::Args;
use serde_json::Value;
use tidemill_sdk::{
    Pages,
    api::{ListStepsRequest, PageRequest, Step, StepState},
};

use super::answer;
use crate::{
    context::Context,
    failure::Failure,
    table::{Table, printable, printable_lines},
    views::{self, cell, short_time, step_remark, step_state, took},
};

/// Page size for steps with their messages.
pub const PAGE_WITH_MESSAGES: u32 = 20;

/// List the steps of an execution in the order of their creation.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill execution steps exe_01k…
  tidemill execution steps exe_01k… --failed
  tidemill execution steps exe_01k… --step 3 --messages --output json")]
pub struct Steps {
    /// The execution's id (`exe_…`).
    execution: String,
    /// Only this step.
    #[arg(long, value_name = "NUMBER")]
    step: Option<u32>,
    /// Only steps that are dead or failed, the dead ones first.
    #[arg(long)]
    failed: bool,
    /// Include the messages, the earlier attempts, the logs of workers, and the details of errors, such as the answer of
    /// an API.
    #[arg(long)]
    messages: bool,
}

impl Steps {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let states = match self.failed {
            true => vec![StepState::Dead as i32, StepState::Failed as i32],
            false => Vec::new(),
        };
        let mut steps = Pages::new(0);
        while let Some(page) = steps.next_page() {
            let size = match self.messages {
                true => PAGE_WITH_MESSAGES,
                false => page.size,
            };
            let request = ListStepsRequest {
                execution_id: self.execution.clone(),
                with_messages: self.messages,
                page: Some(PageRequest { size, ..page }),
                number: self.step,
                states: states.clone(),
                failed_first: self.failed,
                with_logs: self.messages,
            };
            let answer = client.send(request).await?;
            steps.add(answer.steps, answer.next_token);
        }
        let steps = steps.entries;
        let output = &context.output;
        if output.is_json() {
            let steps = steps.iter().map(|step| views::step(step, self.messages));
            return output.document(&steps.collect());
        }
        output.table(&table(&steps))?;
        if self.messages {
            for step in &steps {
                for line in details(step) {
                    output.json_text(line)?;
                }
                if let Some(command) = answer::command(&self.execution, step) {
                    output.line(format!("\nstep {} takes an answer: {command}", step.number))?;
                }
            }
        }
        Ok(())
    }
}

/// Returns what the table has no room for, in the order in which it happened.
fn details(step: &Step) -> Vec<String> {
    let shown = |what: &str, value: &Value| format!("\nstep {} {what}: {value:#}", step.number);
    let input = step.input.iter().map(views::message);
    let mut lines: Vec<String> = input.map(|input| shown("input", &input)).collect();
    let attempts = step.attempts.iter();
    // The table has the error of the last one.
    for attempt in attempts.filter(|attempt| attempt.number < step.attempt) {
        let error = attempt.error.clone().unwrap_or_default();
        let text = format!("{}: {}", error.code, error.message);
        let text = printable(text.trim_end_matches(": "));
        lines.push(format!(
            "\nstep {} attempt {}: {text}",
            step.number, attempt.number
        ));
    }
    let request = step.request.iter().map(views::message);
    lines.extend(request.map(|request| shown("request", &request)));
    match &views::step(step, false)["error"]["details"] {
        Value::Null => {}
        Value::Object(details) if details.is_empty() => {}
        details => lines.push(shown("error", details)),
    }
    for attempt in &step.attempts {
        if !attempt.log.is_empty() {
            let log = printable_lines(&attempt.log);
            lines.push(format!(
                "\nstep {} attempt {} log:\n{log}",
                step.number, attempt.number
            ));
        }
    }
    if let Some(answer) = views::step(step, false)["wait"].get("answer") {
        lines.push(shown("answer", answer));
    }
    let output = step.output.iter().map(views::message);
    lines.extend(output.map(|output| shown("output", &output)));
    lines
}

fn table(steps: &[Step]) -> Table {
    let header = [
        "STEP", "NODE", "STATE", "ATTEMPT", "FROM", "OUT", "STARTED", "TOOK", "WORKER", "REMARK",
    ];
    let mut table = Table::new(&header, "No steps.");
    for step in steps {
        let from: Vec<String> = step.from_steps.iter().take(4).map(u32::to_string).collect();
        let more = if step.from_steps.len() > 4 {
            ",…"
        } else {
            ""
        };
        table.row(vec![
            step.number.to_string().into(),
            step.node.as_str().into(),
            cell(step_state(step.state())),
            step.attempt.to_string().into(),
            format!("{}{more}", from.join(",")).into(),
            step.outputs.to_string().into(),
            short_time(step.started_at.as_ref()).into(),
            took(step.started_at.as_ref(), step.ended_at.as_ref()).into(),
            step.worker.as_str().into(),
            step_remark(step).into(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use tidemill_sdk::api::{Attempt, Message, StepError};

    use super::*;

    #[test]
    fn details_contain_earlier_attempts_and_the_answer_of_the_api() {
        let error = |code: &str, message: &str, details: &'static str| StepError {
            code: code.to_owned(),
            message: message.to_owned(),
            details: details.into(),
            ..StepError::default()
        };
        let attempt = |number, error| Attempt {
            number,
            error: Some(error),
            ..Attempt::default()
        };
        let mut step = Step {
            number: 7,
            attempt: 3,
            attempts: vec![
                attempt(1, error("REBOUND", "", "")),
                attempt(2, error("HTTP_NO_ANSWER", "it broke off", "")),
                attempt(3, error("HTTP_STATUS", "the server answered 400", "")),
            ],
            error: Some(error(
                "HTTP_STATUS",
                "the server answered 400",
                "{\"status\":400}",
            )),
            ..Step::default()
        };
        step.request = Some(Message {
            data: "7".into(),
            ..Message::default()
        });
        let expected = [
            "\nstep 7 attempt 1: REBOUND",
            "\nstep 7 attempt 2: HTTP_NO_ANSWER: it broke off",
            "\nstep 7 request: {\n  \"data\": 7\n}",
            "\nstep 7 error: {\n  \"status\": 400\n}",
        ];
        assert_eq!(details(&step), expected);
        step.attempts = vec![Attempt {
            number: 3,
            log: "one\n\ttwo\u{7}".to_owned(),
            ..Attempt::default()
        }];
        let log = "\nstep 7 attempt 3 log:\none\n    two\u{fffd}";
        assert!(details(&step).contains(&log.to_owned()));
        step.attempts.clear();
        step.request = None;
        step.error = Some(error("HTTP_STATUS", "", "{}"));
        assert!(details(&step).is_empty());
    }
}
