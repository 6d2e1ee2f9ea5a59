//! `tidemill execution watch`

use std::io::Write as _;

use clap::Args;
use serde_json::{Value, json};
use terminal_size::terminal_size;
use tidemill_sdk::{
    Client,
    api::{GetExecutionRequest, WatchExecutionRequest},
};
use tokio::time::{Instant, timeout_at};

use super::{
    graph::{ExecutionPicture, Graph, describe_step},
    not_ended, require_success,
};
use crate::{
    context::Context,
    failure::Failure,
    output::Output,
    table::printable,
    views::{self, execution_state, short_time, step_state},
};

/// Width and height to assume if the terminal does not report its size.
const SIZE_DEFAULT: (usize, usize) = (80, 24);

/// Follow an execution until it ends: shows the nodes of its flow and the state of each.
///
/// Running is yellow, succeeded green, failed and dead red, skipped grey. A terminal redraws the picture in place; any
/// other output gets one line per change. The exit code is 0 only if the execution succeeded. With --timeout, the command
/// ends after this time.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill execution watch $(tidemill execution start orders)
  tidemill execution watch exe_01k… --output json     one JSON document per change")]
pub struct Watch {
    /// The execution's id (`exe_…`).
    execution: String,
}

impl Watch {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let limit = context.timeout_given;
        let deadline = limit.map(|limit| (Instant::now() + limit, limit));
        let client = context.client().await?;
        let execution = self.execution.clone();
        let follow = self.follow(client, context.output);
        let Some((deadline, limit)) = deadline else {
            return follow.await;
        };
        let followed = timeout_at(deadline, follow).await;
        followed.unwrap_or_else(|_| Err(not_ended(&execution, limit)))
    }

    async fn follow(self, client: Client, output: Output) -> Result<(), Failure> {
        let graph = if output.is_json() {
            Graph::default()
        } else {
            graph(&client, &self.execution).await
        };
        let mut picture = ExecutionPicture::new(graph);
        let mut drawn = 0;
        let mut watch = client.watch_execution(WatchExecutionRequest {
            execution_id: self.execution,
            ..WatchExecutionRequest::default()
        });
        while let Some(change) = watch.next().await? {
            if output.is_json() {
                let steps: Vec<Value> = change
                    .steps
                    .iter()
                    .map(|step| views::step(step, false))
                    .collect();
                output.stream(&json!({
                    "execution": change.execution.as_ref().map(views::execution),
                    "steps": steps,
                }))?;
                picture.update(change.execution, Vec::new());
                continue;
            }
            let state_before = picture.execution().state;
            let changed = picture.update(change.execution, change.steps);
            if output.terminal {
                drawn = redraw(&output, &picture, drawn)?;
                continue;
            }
            for step in &changed {
                let (word, _) = step_state(step.state());
                let at = step
                    .ended_at
                    .as_ref()
                    .or(step.started_at.as_ref())
                    .or(step.created_at.as_ref());
                let text = printable(&describe_step(step, word));
                let node = printable(&step.node);
                output.line(format!(
                    "{} step {} {node}: {text}",
                    short_time(at),
                    step.number
                ))?;
            }
            let run = picture.execution();
            if run.state != state_before {
                let (word, _) = execution_state(run.state());
                let at = run.ended_at.as_ref().or(run.started_at.as_ref());
                output.line(format!("{} execution {}: {word}", short_time(at), run.id))?;
            }
        }
        require_success(picture.execution())
    }
}

/// Returns the graph that the execution runs. Without the permission to read flows, nodes appear with their first
/// steps.
async fn graph(client: &Client, execution: &str) -> Graph {
    let request = GetExecutionRequest {
        execution_id: execution.to_owned(),
        with_document: true,
        ..GetExecutionRequest::default()
    };
    match client.send(request).await {
        Ok(answer) => Graph::from_document(&answer.document),
        Err(_) => Graph::default(),
    }
}

/// Draws over the previous picture and returns the number of lines drawn.
fn redraw(output: &Output, picture: &ExecutionPicture, drawn: usize) -> Result<usize, Failure> {
    let (width, height) = terminal_size()
        .map(|(width, height)| (usize::from(width.0), usize::from(height.0)))
        .unwrap_or(SIZE_DEFAULT);
    let lines = picture.lines(output.color, width, height);
    let mut frame = String::new();
    if drawn > 0 {
        frame.push_str(&format!("\x1b[{drawn}A"));
    }
    for line in &lines {
        frame.push_str("\r\x1b[2K");
        frame.push_str(line);
        frame.push('\n');
    }
    // Clear the rest of a longer previous picture.
    frame.push_str("\x1b[J");
    // One write for each frame avoids flicker.
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(frame.as_bytes())?;
    stdout.flush()?;
    Ok(lines.len())
}
