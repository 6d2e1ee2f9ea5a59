//! `tidemill flow test --record` and `--replay`: tests from the executions of a server.

use std::path::PathBuf;

use tidemill_flow::to_yaml;
use tidemill_flow_test::{FileProblem, FileReport, Recorder, Stored, read_file};
use tidemill_proto::convert::timestamp;
use tidemill_sdk::{
    Client, ClientError, ErrorKind, Pages,
    api::{
        Execution, ExecutionState, GetExecutionRequest, ListExecutionsRequest, ListStepsRequest,
        PageRequest, WaitExecutionRequest,
    },
};
use tidemill_types::{Timestamp, limits::FLOW_TEST_STEPS_MAX};

use super::show;
use crate::{
    commands::execution::PAGE_WITH_MESSAGES,
    context::Context,
    failure::{Failure, Problem},
    table::printable,
};

/// Prints a test file for an execution. Says on stderr what it lacks, and whether it passes.
pub async fn record(context: &Context, files: &[PathBuf], id: &str) -> Result<(), Failure> {
    let recorder = recorder(files)?;
    let client = context.client().await?;
    let request = GetExecutionRequest {
        execution_id: id.to_owned(),
        ..GetExecutionRequest::default()
    };
    let execution = client.send(request).await?.execution.unwrap_or_default();
    let refused = |reason| Failure::failed("NOT_RECORDED", format!("{id}: {reason}"));
    let stored = stored(&client, execution).await?;
    let recording = stored.and_then(|stored| recorder.record(&stored));
    let recording = recording.map_err(refused)?;
    let output = &context.output;
    if output.is_json() {
        output.document(&recording.file)?;
    } else {
        output.line(to_yaml(&recording.file).trim_end())?;
    }
    for gap in &recording.gaps {
        eprintln!("not recorded, please add it: {}", printable(gap));
    }
    let report = recorder.replay(&recording, context.timeout).await;
    let lines = report.map_or_else(|reason| vec![reason], |report| report.explanation());
    if !lines.is_empty() {
        eprintln!("the test does not pass yet:");
    }
    for line in lines {
        eprintln!("  {}", printable(&line));
    }
    output.note("The test contains the data of the execution. Read it before you commit it.");
    Ok(())
}

/// Runs the newest executions of a flow that have succeeded or failed against the files.
pub async fn replay(
    context: &Context,
    files: &[PathBuf],
    flow: &str,
    since: Option<Timestamp>,
    limit: usize,
) -> Result<FileReport, Failure> {
    let recorder = recorder(files)?;
    let client = context.client().await?;
    let mut executions = Pages::new(limit);
    while let Some(page) = executions.next_page() {
        let states = [ExecutionState::Succeeded, ExecutionState::Failed];
        let request = ListExecutionsRequest {
            flow: flow.to_owned(),
            states: states.map(Into::into).to_vec(),
            from: since.map(timestamp),
            page: Some(page),
            ..ListExecutionsRequest::default()
        };
        let answer = client.send(request).await?;
        executions.add(answer.executions, answer.next_token);
    }
    let output = &context.output;
    if executions.has_more() {
        output.note(format!(
            "Only the newest {limit} executions run: --limit 0 runs all."
        ));
    }
    let mut report = FileReport {
        file: files[0].display().to_string(),
        ..FileReport::default()
    };
    for execution in executions.entries {
        let id = execution.id.clone();
        let stored = stored(&client, execution).await?;
        let outcome = match stored.and_then(|stored| recorder.record(&stored)) {
            Ok(recording) => match recording.gaps.first() {
                Some(gap) => Err(gap.clone()),
                None => recorder.replay(&recording, context.timeout).await,
            },
            Err(reason) => Err(reason),
        };
        match outcome {
            Ok(outcome) => {
                if !outcome.has_passed() {
                    show(output, &report.file, &outcome)?;
                }
                report.tests.push(outcome);
            }
            Err(reason) => {
                output.note(printable(&format!("skipped {id}: {reason}")));
                report.skipped.push((id, reason));
            }
        }
    }
    Ok(report)
}

fn recorder(files: &[PathBuf]) -> Result<Recorder, Failure> {
    Recorder::read(files, &read_file).map_err(|problems| {
        let problem = |FileProblem { file, problem }| Problem {
            file,
            pointer: problem.pointer,
            code: problem.code.to_owned(),
            message: problem.message,
        };
        let problems = problems.into_iter().map(problem).collect();
        Failure::invalid("INVALID_FLOW", "the flow cannot be tested", problems)
    })
}

/// Reads an execution with all its messages. The inner error says why only this execution cannot be read.
async fn stored(client: &Client, execution: Execution) -> Result<Result<Stored, String>, Failure> {
    if execution.steps as usize > FLOW_TEST_STEPS_MAX {
        let reason = format!("it has more than {FLOW_TEST_STEPS_MAX} steps");
        return Ok(Err(reason));
    }
    match read(client, execution).await {
        Ok(stored) => Ok(stored.ok_or_else(|| "its output is too large".to_owned())),
        // Its retention has ended meanwhile.
        Err(error) if error.kind == ErrorKind::NotFound => Ok(Err("it was removed".to_owned())),
        Err(error) => Err(error.into()),
    }
}

/// Returns `None` if the server returns only a part of the output.
async fn read(client: &Client, execution: Execution) -> Result<Option<Stored>, ClientError> {
    let mut steps = Pages::new(0);
    while let Some(page) = steps.next_page() {
        let size = PAGE_WITH_MESSAGES;
        let request = ListStepsRequest {
            execution_id: execution.id.clone(),
            with_messages: true,
            page: Some(PageRequest { size, ..page }),
            ..ListStepsRequest::default()
        };
        let answer = client.send(request).await?;
        steps.add(answer.steps, answer.next_token);
    }
    let end = |or_reply| WaitExecutionRequest {
        execution_id: execution.id.clone(),
        timeout_ms: 1,
        with_output: true,
        or_reply,
    };
    let mut ended = client.send(end(true)).await?;
    let reply = ended.reply.take();
    // An answer with the reply has no output.
    if reply.is_some() {
        ended = client.send(end(false)).await?;
    }
    Ok((!ended.output_truncated).then_some(Stored {
        execution,
        steps: steps.entries,
        output: ended.output,
        reply,
    }))
}
