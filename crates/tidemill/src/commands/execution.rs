//! `tidemill execution …`

use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use tidemill_sdk::api::{Execution as Run, ExecutionState, StartExecutionResponse};

use crate::{
    context::Context,
    failure::Failure,
    table::details,
    views::{self, cell, execution_state, execution_trigger, short_time, took},
};

mod answer;
mod cancel;
mod delete;
mod filter;
mod get;
mod graph;
mod list;
mod redrive;
mod repeated;
mod start;
mod start_many;
mod steps;
mod watch;

pub use self::{filter::since, steps::PAGE_WITH_MESSAGES};

#[derive(Debug, Subcommand)]
pub enum Execution {
    Start(start::Start),
    List(list::List),
    Get(get::Get),
    Steps(steps::Steps),
    Watch(watch::Watch),
    Answer(answer::Answer),
    Cancel(cancel::Cancel),
    Redrive(redrive::Redrive),
    Delete(delete::Delete),
}

impl Execution {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Start(command) => command.run(context).await,
            Self::List(command) => command.run(context).await,
            Self::Get(command) => command.run(context).await,
            Self::Steps(command) => command.run(context).await,
            Self::Watch(command) => command.run(context).await,
            Self::Answer(command) => command.run(context).await,
            Self::Cancel(command) => command.run(context).await,
            Self::Redrive(command) => command.run(context).await,
            Self::Delete(command) => command.run(context).await,
        }
    }
}

/// Prints the id of an execution that a command has started.
pub fn show_started(context: &Context, started: StartExecutionResponse) -> Result<(), Failure> {
    if !started.created {
        context
            .output
            .note("An earlier request with this id started the execution; no new one was started.");
    }
    context.output.answer(
        json!({
            "id": started.execution_id,
            // Scripts of earlier releases read this name.
            "execution_id": started.execution_id,
            "request_id": started.request_id,
            "created": started.created,
        }),
        started.execution_id,
    )
}

/// Prints an execution that a command has waited for, and its output. Returns a failure unless it succeeded.
pub fn show_ended(context: &Context, ended: StartExecutionResponse) -> Result<(), Failure> {
    let output = &context.output;
    let run = ended.execution.unwrap_or_default();
    if output.is_json() {
        let mut value = views::execution(&run);
        value["created"] = json!(ended.created);
        value["output"] = views::messages(&ended.output);
        if ended.output_truncated {
            value["output_truncated"] = true.into();
        }
        output.document(&value)?;
    } else {
        output.line(describe(&run, output.color))?;
        for message in &ended.output {
            output.json_text(format!("\n{:#}", views::message(message)["data"]))?;
        }
    }
    if ended.output_truncated {
        output.note("The output is too large, so this is only its beginning. The steps of the execution have all of it.");
    }
    if run.state() == ExecutionState::Running {
        return Err(not_ended(&run.id, context.timeout));
    }
    require_success(&run)
}

/// Returns the failure of a command that has waited for the end of an execution for this time.
fn not_ended(execution: &str, waited: Duration) -> Failure {
    Failure::failed(
        "EXECUTION_NOT_ENDED",
        format!("the execution {execution} is still running after {waited:?}"),
    )
    .hint(format!(
        "it keeps running; `tidemill execution watch {execution}` follows it"
    ))
}

/// Returns the version that an execution runs. A trial runs a draft.
fn version(run: &Run) -> String {
    match run.flow_version {
        0 => "draft".to_owned(),
        version => version.to_string(),
    }
}

/// Formats an execution as readable text.
fn describe(run: &Run, color: bool) -> String {
    let flow = match run.flow_name.as_str() {
        "" => run.flow_id.clone(),
        name => format!("{name} ({})", run.flow_id),
    };
    let caller = match run.parent_execution_id.as_str() {
        "" => String::new(),
        id => format!("{id}, step {}", run.parent_step),
    };
    let turn = match (run.waits_for_turn, run.waits_behind.as_slice()) {
        (false, _) => String::new(),
        (true, []) => "its turn".to_owned(),
        (true, ahead) => format!("its turn, behind {}", ahead.join(", ")),
    };
    details(
        &[
            ("id", run.id.as_str().into()),
            ("label", run.label.as_str().into()),
            ("flow", flow.into()),
            ("version", version(run).into()),
            ("trigger", execution_trigger(run.trigger()).into()),
            ("called by", caller.into()),
            ("state", cell(execution_state(run.state()))),
            ("reason", run.reason.as_str().into()),
            ("waits for", turn.into()),
            ("failed node", run.failed_node.as_str().into()),
            ("error code", run.error_code.as_str().into()),
            (
                "steps",
                format!(
                    "{} ({} live, {} dead)",
                    run.steps, run.steps_live, run.steps_dead
                )
                .into(),
            ),
            ("started", short_time(run.started_at.as_ref()).into()),
            (
                "took",
                took(run.started_at.as_ref(), run.ended_at.as_ref()).into(),
            ),
            ("request id", run.request_id.as_str().into()),
        ],
        color,
    )
}

/// Returns a failure unless the execution succeeded, so that scripts can rely on the exit code.
fn require_success(run: &Run) -> Result<(), Failure> {
    let (word, _) = execution_state(run.state());
    let failure = |code: &str| {
        let reason = if run.reason.is_empty() {
            String::new()
        } else {
            format!(": {}", run.reason)
        };
        Failure::failed(code, format!("the execution {} {word}{reason}", run.id))
    };
    match run.state() {
        ExecutionState::Succeeded => Ok(()),
        ExecutionState::Failed => Err(failure("EXECUTION_FAILED").hint(format!(
            "`tidemill execution steps {0}` shows why; `tidemill execution redrive {0}` runs its dead steps again",
            run.id
        ))),
        ExecutionState::Cancelled => Err(failure("EXECUTION_CANCELLED")),
        ExecutionState::TimedOut => Err(failure("EXECUTION_TIMED_OUT")),
        ExecutionState::Running | ExecutionState::Unspecified => {
            Err(failure("EXECUTION_NOT_ENDED"))
        }
    }
}
