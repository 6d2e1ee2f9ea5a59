//! Hides the data of executions from callers who may only see their states, such as viewers.

use tidemill_proto::v1;
use tidemill_types::Scope;

/// The permission to read what executions process.
pub const DATA: &str = "executions.data";

/// Returns the permission that a caller must keep while they wait for an execution. They see its data if they may when the
/// call begins. `permission` is the one that the method needs from everybody.
pub fn data_or(scope: &Scope, permission: &'static str) -> &'static str {
    if scope.has_somewhere(DATA) {
        DATA
    } else {
        permission
    }
}

/// Replaces the text of an error.
const HIDDEN: &str = "hidden: this needs the permission executions.data";

/// Removes the texts of workers and APIs from steps, unless the caller may read data. An error or the progress of a step
/// can repeat the data of its messages. The codes of errors stay, because they are names.
///
/// Call it last, with everything that the client gets of a step.
pub fn hide_data(scope: &Scope, environment: &str, steps: &mut [v1::Step]) {
    if scope.has_in(DATA, environment) {
        return;
    }
    for step in steps {
        // Every field must be here, so that nobody forgets a new one.
        let v1::Step {
            number: _,
            checkpoints: _,
            is_protected: _,
            may_have_run: _,
            node: _,
            state: _,
            attempt: _,
            worker: _,
            created_at: _,
            started_at: _,
            ended_at: _,
            due_at: _,
            error,
            from_steps: _,
            absent_agent: _,
            paused_connection: _,
            waits_for_backlog: _,
            waits_for_earlier_pages: _,
            calls: _,
            input,
            output,
            outputs: _,
            progress,
            attempts,
            request,
            wait,
        } = step;
        if let Some(wait) = wait {
            wait.answer.clear();
        }
        input.clear();
        output.clear();
        progress.clear();
        *request = None;
        for attempt in attempts.iter_mut() {
            attempt.log.clear();
        }
        let of_attempts = attempts.iter_mut().filter_map(|one| one.error.as_mut());
        for error in error.iter_mut().chain(of_attempts) {
            let v1::StepError {
                code: _,
                message,
                details,
                fatal: _,
            } = error;
            HIDDEN.clone_into(message);
            details.clear();
        }
    }
}
