//! Conversions of executions and steps.

use tidemill_rows::table::{
    ErrorRow, ExecutionRow, ExecutionState, ExecutionTrigger, StepRow, StepState, published_version,
};
use tidemill_types::{ExecutionId, limits::ATTEMPTS_KEPT_MAX};

use super::timestamp;
use crate::v1;

/// Converts the state of an execution to the API.
#[must_use]
pub const fn execution_state(state: ExecutionState) -> v1::ExecutionState {
    match state {
        ExecutionState::Running => v1::ExecutionState::Running,
        ExecutionState::Succeeded => v1::ExecutionState::Succeeded,
        ExecutionState::Failed => v1::ExecutionState::Failed,
        ExecutionState::Cancelled => v1::ExecutionState::Cancelled,
        ExecutionState::TimedOut => v1::ExecutionState::TimedOut,
    }
}

/// Converts a filter for executions from the API. `None` means any state.
///
/// # Errors
/// The number, if it is not a state.
pub fn execution_state_filter(number: i32) -> Result<Option<ExecutionState>, i32> {
    Ok(
        match v1::ExecutionState::try_from(number).map_err(|_| number)? {
            v1::ExecutionState::Unspecified => None,
            v1::ExecutionState::Running => Some(ExecutionState::Running),
            v1::ExecutionState::Succeeded => Some(ExecutionState::Succeeded),
            v1::ExecutionState::Failed => Some(ExecutionState::Failed),
            v1::ExecutionState::Cancelled => Some(ExecutionState::Cancelled),
            v1::ExecutionState::TimedOut => Some(ExecutionState::TimedOut),
        },
    )
}

/// Converts what started an execution to the API.
#[must_use]
pub const fn execution_trigger(trigger: ExecutionTrigger) -> v1::ExecutionTrigger {
    match trigger {
        ExecutionTrigger::Request => v1::ExecutionTrigger::Request,
        ExecutionTrigger::Manual => v1::ExecutionTrigger::Manual,
        ExecutionTrigger::Webhook => v1::ExecutionTrigger::Webhook,
        ExecutionTrigger::Schedule => v1::ExecutionTrigger::Schedule,
        ExecutionTrigger::Backfill => v1::ExecutionTrigger::Backfill,
        ExecutionTrigger::Trial => v1::ExecutionTrigger::Trial,
        ExecutionTrigger::Subflow => v1::ExecutionTrigger::Subflow,
    }
}

/// Converts the state of a step to the API.
#[must_use]
pub const fn step_state(state: StepState) -> v1::StepState {
    match state {
        StepState::Pending => v1::StepState::Pending,
        StepState::Running => v1::StepState::Running,
        StepState::RetryWait => v1::StepState::RetryWait,
        StepState::Succeeded => v1::StepState::Succeeded,
        StepState::Failed => v1::StepState::Failed,
        StepState::Dead => v1::StepState::Dead,
        StepState::Skipped => v1::StepState::Skipped,
        StepState::Cancelled => v1::StepState::Cancelled,
    }
}

/// Converts the error of a step to the API.
#[must_use]
pub fn step_error(row: ErrorRow) -> v1::StepError {
    v1::StepError {
        code: row.code,
        message: row.message,
        details: row.details,
        fatal: row.fatal,
    }
}

/// Converts the error of a step from the API.
#[must_use]
pub fn step_error_row(error: v1::StepError) -> ErrorRow {
    ErrorRow {
        code: error.code,
        message: error.message,
        details: error.details,
        fatal: error.fatal,
    }
}

/// Converts a filter for steps from the API. `None` means any state.
///
/// # Errors
/// The number, if it is not a state.
pub fn step_state_filter(number: i32) -> Result<Option<StepState>, i32> {
    Ok(match v1::StepState::try_from(number).map_err(|_| number)? {
        v1::StepState::Unspecified => None,
        v1::StepState::Pending => Some(StepState::Pending),
        v1::StepState::Running => Some(StepState::Running),
        v1::StepState::RetryWait => Some(StepState::RetryWait),
        v1::StepState::Succeeded => Some(StepState::Succeeded),
        v1::StepState::Failed => Some(StepState::Failed),
        v1::StepState::Dead => Some(StepState::Dead),
        v1::StepState::Skipped => Some(StepState::Skipped),
        v1::StepState::Cancelled => Some(StepState::Cancelled),
    })
}

/// Returns the last attempts of a step, with the one that runs. Their logs are messages, so they stay empty.
fn attempts(row: &StepRow) -> Vec<v1::Attempt> {
    let earlier = row.attempts.iter().map(|attempt| v1::Attempt {
        number: attempt.number,
        started_at: Some(timestamp(attempt.started_at)),
        ended_at: Some(timestamp(attempt.ended_at)),
        worker: attempt.worker.clone(),
        error: Some(v1::StepError {
            code: attempt.code.clone(),
            message: attempt.message.clone(),
            ..v1::StepError::default()
        }),
        ..v1::Attempt::default()
    });
    let mut attempts: Vec<v1::Attempt> = earlier.collect();
    // The row remembers only attempts without success. The last one may still run, have succeeded or be cancelled. It has
    // no time if its worker has returned the step without beginning it.
    let last = attempts.last().map_or(0, |last| last.number);
    if row.attempt > last && row.started_at.is_some() {
        attempts.push(v1::Attempt {
            number: row.attempt,
            started_at: row.started_at.map(timestamp),
            ended_at: row.ended_at.map(timestamp),
            worker: row.worker.clone(),
            ..v1::Attempt::default()
        });
    }
    let first = attempts.len().saturating_sub(ATTEMPTS_KEPT_MAX);
    attempts.split_off(first)
}

/// Converts an execution to the API. Leaves out the name of the flow, which the row does not have.
///
/// The request id is shown only if the caller may see the data of executions (`sees_data`): with the id, everybody can
/// repeat a webhook request, and its answer may contain data.
#[must_use]
pub fn execution(id: ExecutionId, row: ExecutionRow, sees_data: bool) -> v1::Execution {
    let has_trace = !row.traceparent.is_empty();
    let data = |text| if sees_data { text } else { String::new() };
    let call = row.parent.as_ref().map(|parent| parent.call);
    let call = call.filter(|call| call.item != tidemill_rows::table::CallId::NOTICE);
    v1::Execution {
        parent_execution_id: call.map_or_else(String::new, |call| call.execution.to_string()),
        parent_step: call.map_or(0, |call| call.step),
        waits_for_turn: row.waits_for_turn(),
        waits_behind: Vec::new(),
        replaced_by: String::new(),
        journal_secret: bytes::Bytes::new(),
        id: id.to_string(),
        flow_id: row.flow.to_string(),
        flow_version: published_version(row.version),
        state: execution_state(row.state).into(),
        started_at: Some(timestamp(row.started_at)),
        ended_at: row.ended_at.map(timestamp),
        request_id: data(row.request_id),
        label: data(row.label),
        reason: row.reason,
        steps: row.steps,
        steps_live: row.live,
        steps_dead: row.dead,
        steps_waiting: row.awaiting_answer,
        steps_unconfirmed: row.unconfirmed.min(row.awaiting_answer),
        revision: row.revision,
        trace: has_trace.then_some(v1::TraceContext {
            traceparent: row.traceparent,
            tracestate: row.tracestate,
        }),
        trigger: execution_trigger(row.trigger).into(),
        failed_node: row.failed_node,
        error_code: row.error_code,
        flow_name: String::new(),
        environment: row.environment.to_string(),
    }
}

/// Converts a step to the API. `node` is the id of its node. The row holds no messages and no progress, so they stay
/// empty.
#[must_use]
pub fn step(number: u32, node: &str, row: StepRow) -> v1::Step {
    let mut from_steps: Vec<u32> = row
        .inputs
        .iter()
        .filter_map(|input| input.from_step.checked_sub(1))
        .collect();
    from_steps.dedup();
    let attempts = attempts(&row);
    v1::Step {
        checkpoints: row.checkpoint_count(),
        is_protected: row.is_protected(),
        may_have_run: row.state == StepState::Pending && (row.may_have_run || row.protection != 0),
        absent_agent: None,
        paused_connection: String::new(),
        waits_for_backlog: false,
        waits_for_earlier_pages: false,
        calls: row.calls.map(|calls| v1::StepCalls {
            total: calls.total,
            succeeded: calls.succeeded,
            failed: calls.failed + calls.to_retry,
            execution_id: calls
                .execution
                .map_or_else(String::new, |id| id.to_string()),
        }),
        wait: None,
        number,
        node: node.to_owned(),
        state: step_state(row.state).into(),
        attempt: row.attempt,
        worker: row.worker,
        created_at: Some(timestamp(row.created_at)),
        started_at: row.started_at.map(timestamp),
        ended_at: row.ended_at.map(timestamp),
        due_at: row.due_at.map(timestamp),
        error: row.error.map(step_error),
        from_steps,
        input: Vec::new(),
        output: Vec::new(),
        outputs: row.outputs,
        progress: String::new(),
        attempts,
        request: None,
    }
}

#[cfg(test)]
mod tests {
    use tidemill_rows::table::AttemptRow;
    use tidemill_types::Timestamp;

    use super::*;

    #[test]
    fn every_execution_state_is_a_valid_filter() {
        for number in 1..=5 {
            let state = ExecutionState::from_number(number).expect("a state");
            let wire = execution_state(state);
            assert_eq!(execution_state_filter(wire.into()), Ok(Some(state)));
            assert!(wire.as_str_name().ends_with(&state.as_str().to_uppercase()));
        }
        assert_eq!(execution_state_filter(0), Ok(None));
        assert_eq!(execution_state_filter(6), Err(6));
    }

    #[test]
    fn attempts_include_the_one_that_runs() {
        let attempt = |number| AttemptRow {
            number,
            code: "BROKEN".to_owned(),
            ..AttemptRow::default()
        };
        let numbers = |row: StepRow| -> Vec<(u32, bool)> {
            let attempts = step(0, "a", row).attempts.into_iter();
            attempts
                .map(|attempt| (attempt.number, attempt.error.is_some()))
                .collect()
        };
        let mut row = StepRow::default();
        assert!(numbers(row.clone()).is_empty());
        row.attempt = 1;
        assert!(numbers(row.clone()).is_empty(), "it was not begun");
        row.started_at = Some(Timestamp::default());
        assert_eq!(numbers(row.clone()), [(1, false)]);
        row.attempts = vec![attempt(1)];
        assert_eq!(numbers(row.clone()), [(1, true)]);
        row.attempt = 2;
        assert_eq!(numbers(row.clone()), [(1, true), (2, false)]);
        row.attempts = (1..=20).map(attempt).collect();
        row.attempt = 21;
        let last = numbers(row);
        assert_eq!(
            (last.len(), last[0], last[19]),
            (20, (2, true), (21, false))
        );
    }

    #[test]
    fn step_states_have_the_same_names_in_rows_and_api() {
        for number in 1..=8 {
            let state = StepState::from_number(number).expect("a state");
            assert_eq!(step_state_filter(step_state(state).into()), Ok(Some(state)));
            let name = step_state(state).as_str_name();
            assert_eq!(
                name,
                format!("STEP_STATE_{}", state.as_str().to_uppercase())
            );
        }
    }

    #[test]
    fn step_errors_round_trip() {
        let row = ErrorRow {
            code: "A".into(),
            message: "b".into(),
            details: bytes::Bytes::from_static(b"{}"),
            fatal: true,
        };
        assert_eq!(step_error_row(step_error(row.clone())), row);
    }
}
