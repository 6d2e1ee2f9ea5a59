//! Finds out whether the callers of a failed execution still want its work.
//!
//! The server cannot check this during a redrive, because a caller may live in another partition.

use tidemill_sdk::{
    Client, ClientError, ErrorKind,
    api::{
        Execution, ExecutionState, ExecutionTrigger, GetExecutionRequest, ListStepsRequest,
        StepState,
    },
};

/// The reason why a called execution must not be redriven with all the others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unwanted {
    Trial,
    Skipped,
    Handled,
    Stopped,
    Replaced,
}

impl Unwanted {
    /// Returns the key in the JSON output, and the words that follow "whose caller".
    pub fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Trial => ("trial", "is a trial"),
            Self::Skipped => ("skipped", "has skipped the call"),
            Self::Handled => ("error_edge", "has followed an error edge"),
            Self::Stopped => ("stopped", "was cancelled or has timed out"),
            Self::Replaced => ("started_anew", "was started anew"),
        }
    }
}

/// Examines the caller of an execution, then the caller of that one, and so on.
///
/// A caller that is removed or private counts as one that wants the work. Otherwise, a short `retention` of the
/// caller would keep all of its failed items from being redriven.
pub(super) async fn unwanted(
    client: &Client,
    called: &Execution,
) -> Result<Option<Unwanted>, ClientError> {
    match examine(client, called).await {
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        examined => examined,
    }
}

async fn examine(client: &Client, called: &Execution) -> Result<Option<Unwanted>, ClientError> {
    let (mut id, mut number) = (called.parent_execution_id.clone(), called.parent_step);
    while !id.is_empty() {
        let request = GetExecutionRequest {
            execution_id: id.clone(),
            ..GetExecutionRequest::default()
        };
        let caller = client.send(request).await?.execution.unwrap_or_default();
        let request = ListStepsRequest {
            execution_id: id.clone(),
            number: Some(number),
            ..ListStepsRequest::default()
        };
        let steps = match client.send(request).await {
            // After a restore, the caller may not have this step. That must not end the whole search.
            Err(error) if matches!(error.kind, ErrorKind::Invalid { .. }) => Vec::new(),
            answer => answer?.steps,
        };
        if let Some(reason) = reason_of(&caller, steps.first().map(|step| step.state())) {
            return Ok(Some(reason));
        }
        (id, number) = (caller.parent_execution_id, caller.parent_step);
    }
    Ok(None)
}

/// Judges a caller by itself and by the state of its calling step.
fn reason_of(caller: &Execution, step: Option<StepState>) -> Option<Unwanted> {
    match (caller.state(), step) {
        _ if caller.trigger() == ExecutionTrigger::Trial => Some(Unwanted::Trial),
        (_, Some(StepState::Skipped)) => Some(Unwanted::Skipped),
        // That edge may have done the same work in another way.
        (_, Some(StepState::Failed)) => Some(Unwanted::Handled),
        _ if !caller.replaced_by.is_empty() => Some(Unwanted::Replaced),
        // With `wait: false` or `maxFailures`, the step has left its failed calls to a later redrive.
        (_, Some(StepState::Succeeded)) => None,
        (ExecutionState::Cancelled | ExecutionState::TimedOut, _) => Some(Unwanted::Stopped),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_caller_wants_no_call_even_of_a_step_that_has_succeeded() {
        let caller = Execution {
            state: ExecutionState::Failed as i32,
            replaced_by: "exe_copy".to_owned(),
            ..Execution::default()
        };
        for step in [StepState::Dead, StepState::Succeeded] {
            assert!(reason_of(&caller, Some(step)) == Some(Unwanted::Replaced));
        }
    }

    #[test]
    fn caller_wants_no_call_whose_failure_it_has_handled() {
        let caller = Execution::default();
        assert!(reason_of(&caller, Some(StepState::Failed)) == Some(Unwanted::Handled));
        assert!(reason_of(&caller, Some(StepState::Dead)).is_none());
    }

    #[test]
    fn stopped_caller_wants_only_the_calls_of_a_step_that_has_succeeded() {
        for state in [ExecutionState::Cancelled, ExecutionState::TimedOut] {
            let caller = Execution {
                state: state as i32,
                ..Execution::default()
            };
            assert!(reason_of(&caller, Some(StepState::Cancelled)) == Some(Unwanted::Stopped));
            assert!(reason_of(&caller, Some(StepState::Succeeded)).is_none());
        }
    }
}
