//! `tidemill execution list`

use clap::{Args, ValueEnum};
use tidemill_sdk::{
    Pages,
    api::{Execution, ExecutionState, ListExecutionsRequest},
};

use super::{filter::Filter, redrive::counted, version};
use crate::{
    context::Context,
    failure::Failure,
    table::Table,
    views::{self, cell, execution_state, short_time, took},
};

/// List the executions of all flows or of one flow, newest first.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill execution list --failed --since 1h
  tidemill execution list orders --state failed --state timed-out
  tidemill execution list --failed --error HTTP_STATUS --node push
  tidemill execution list orders --label 48213
  tidemill execution list orders --limit 0 --output json | jq length")]
pub struct List {
    /// Id or name of the flow; default: all flows.
    flow: Option<String>,
    /// The same as FLOW, as in `execution redrive --flow`.
    #[arg(long = "flow", value_name = "FLOW", conflicts_with = "flow")]
    of_flow: Option<String>,
    /// Only executions in this state; can be given several times.
    #[arg(long = "state", value_enum)]
    states: Vec<State>,
    /// Only failed executions, as with --state failed.
    #[arg(long, conflicts_with = "states")]
    failed: bool,
    /// Only executions with a step that waits for an answer.
    #[arg(long, conflicts_with_all = ["states", "failed"])]
    waiting: bool,
    #[command(flatten)]
    filter: Filter,
    /// Only the execution that the request with this id started.
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    /// Maximum number of executions to list; 0 lists all.
    #[arg(long, default_value_t = 50, value_name = "COUNT")]
    limit: usize,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum State {
    Running,
    Succeeded,
    Failed,
    Cancelled,
    TimedOut,
}

impl From<State> for ExecutionState {
    fn from(state: State) -> Self {
        match state {
            State::Running => Self::Running,
            State::Succeeded => Self::Succeeded,
            State::Failed => Self::Failed,
            State::Cancelled => Self::Cancelled,
            State::TimedOut => Self::TimedOut,
        }
    }
}

impl List {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let mut states: Vec<i32> = Vec::new();
        states.extend(self.failed.then_some(ExecutionState::Failed as i32));
        states.extend(
            self.states
                .iter()
                .map(|state| ExecutionState::from(*state) as i32),
        );
        let flow = self.flow.as_deref().or(self.of_flow.as_deref());
        let mut executions = Pages::new(self.limit);
        while let Some(page) = executions.next_page() {
            let request = ListExecutionsRequest {
                states: states.clone(),
                waiting: self.waiting,
                request_id: self.request_id.clone().unwrap_or_default(),
                page: Some(page),
                ..self.filter.request(flow)
            };
            let answer = client.send(request).await?;
            executions.add(answer.executions, answer.next_token);
        }
        context.output.either(
            || executions.entries.iter().map(views::execution).collect(),
            || table(&executions.entries),
        )?;
        if executions.has_more() {
            context
                .output
                .note("There may be more executions: --limit 0 lists all.");
        }
        Ok(())
    }
}

fn table(executions: &[Execution]) -> Table {
    let has_labels = executions.iter().any(|run| !run.label.is_empty());
    let mut header = vec![
        "ID", "FLOW", "VERSION", "STATE", "STARTED", "TOOK", "STEPS", "REASON",
    ];
    if has_labels {
        header.insert(2, "LABEL");
    }
    let mut table = Table::new(&header, "No executions.");
    for run in executions {
        let mut row = vec![
            run.id.as_str().into(),
            run.flow_name.as_str().into(),
            version(run).into(),
            cell(execution_state(run.state())),
            short_time(run.started_at.as_ref()).into(),
            took(run.started_at.as_ref(), run.ended_at.as_ref()).into(),
            run.steps.to_string().into(),
            match run.steps_waiting {
                _ if run.state() == ExecutionState::Running && run.steps_dead > 0 => {
                    format!("has {}", counted(run.steps_dead.into(), "dead step")).into()
                }
                _ if run.steps_unconfirmed > 0 => {
                    "waits, but its request may not have arrived".into()
                }
                0 if run.error_code.is_empty() => run.reason.as_str().into(),
                0 => format!("{}: {} at {}", run.reason, run.error_code, run.failed_node).into(),
                1 => "waits for an answer".into(),
                count => format!("waits for {count} answers").into(),
            },
        ];
        if has_labels {
            row.insert(2, run.label.as_str().into());
        }
        table.row(row);
    }
    table
}
