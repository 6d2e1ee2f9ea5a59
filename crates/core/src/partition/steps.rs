//! Functions for steps that several commands use: to create, queue and end a step, and to end its execution.

use std::sync::Arc;

use tidemill_flow::{
    Builtin, Join, NodeIndex, PlanNode,
    python::{COMPONENT, FUNCTION},
};
use tidemill_rows::{
    Stored,
    journal::{NewRecord, kind},
    table::{
        ErrorRow, ExecutionRow, ExecutionState, InputRow, QueueRow, STEP_BYTES, StepRow, StepState,
        Timer, TimerKind, queue_key,
    },
};
use tidemill_types::{ExecutionId, StepId, environment::qualified};

use super::{
    Partition, SYSTEM, activity::Counted, execution::step_bytes, held_pages::has_order,
    joins::count_at, work::tier,
};
use crate::command::FlowFailure;

/// The values that a step inherits from the one that it comes from. The first steps and joins inherit nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct Source {
    list: u32,
    pub unread_file: u64,
    pub outer_files: Vec<u64>,
}

impl Source {
    pub fn of(step: &StepRow) -> Self {
        Self {
            list: step.list,
            unread_file: step.unread_file,
            outer_files: step.outer_files.clone(),
        }
    }
}

impl Partition {
    /// Creates a step and adds it to its queue.
    pub(super) fn add_step(
        &mut self,
        id: ExecutionId,
        node: NodeIndex,
        inputs: Vec<InputRow>,
        source: Source,
    ) {
        let step = self.create_step(id, node, inputs, source);
        self.enqueue_in_order(step);
    }

    /// Creates a pending step without adding it to a queue.
    pub(super) fn create_step(
        &mut self,
        id: ExecutionId,
        node: NodeIndex,
        inputs: Vec<InputRow>,
        source: Source,
    ) -> StepId {
        let now = self.writes.now();
        let execution = &mut self.executions[id];
        let step = StepId {
            execution: id,
            step: execution.row.steps,
        };
        execution.row.steps += 1;
        execution.row.live += 1;
        execution.inputs += inputs.len();
        execution.row.bytes += STEP_BYTES;
        count_at(&mut execution.live_at, node.0, false, true);
        let from = inputs.first().map_or(0, |input| input.from_step);
        let Source {
            list,
            unread_file,
            outer_files,
        } = source;
        let begins_list = list == 0 && has_order(execution.node(node.0));
        // Each page moves the same file. With another time in the name of its target, a later step would miss both files.
        let own = execution.node(node.0);
        let runs_for_each_page = own.is_held_removal() && own.join == Join::Each;
        let row = Box::new(StepRow {
            first_page_at: runs_for_each_page.then_some(execution.row.started_at),
            list: if begins_list { step.step + 1 } else { list },
            unread_file,
            outer_files,
            node: node.0,
            state: StepState::Pending,
            created_at: now,
            inputs,
            // `touch` sets this revision below.
            revision: execution.row.revision + 1,
            ..StepRow::default()
        });
        execution.lists.count(&row, [false; 2], [true, false]);
        self.unwritten.add(step_bytes(&row));
        execution.steps.insert(step.step, row);
        self.steps_added += 1;
        execution.steps_changed.insert(step.step);
        execution.touch(id, &mut self.touched, &mut self.unwritten);
        self.record_step(
            step,
            NewRecord {
                number: u64::from(from),
                ..NewRecord::of(kind::STEP_SCHEDULED, SYSTEM)
            },
        );
        step
    }

    /// Adds a pending step to the queue for workers, or to the queue of steps that run on the leader.
    pub(super) fn enqueue(&mut self, id: StepId) {
        self.enqueue_as(id, self.queue_row(id));
    }

    /// Like [`Self::enqueue`], with a changed row.
    pub(super) fn enqueue_as(&mut self, id: StepId, row: QueueRow) {
        self.writes.put_fresh(queue_key(id), row.to_bytes());
        if is_for_leader(&row) {
            self.builtins.push(tier(&row), row.flow, id);
        } else {
            let now = self.writes.now();
            self.work.enqueue(id, row, now);
        }
    }

    /// Returns the row of a step for the queue.
    pub(super) fn queue_row(&self, id: StepId) -> QueueRow {
        let (execution, step) = self.executions.step(id);
        let node = execution.node(step.node);
        // Only these steps can run at the agent of their connection.
        let has_place = node.builtin.is_some() || is_code(node);
        let connection = has_place.then(|| connection_of(node, &execution.row));
        QueueRow {
            component: match node.builtin.is_some_and(Builtin::is_connector) {
                true => Builtin::Http.component().into(),
                false => node.component.clone(),
            },
            function: node.function.clone(),
            flow: execution.row.flow,
            node: step.node,
            concurrency: node.concurrency.unwrap_or(0),
            tenant: execution.row.tenant,
            connection: connection.unwrap_or_default(),
            environment: execution.row.environment.clone(),
            // A step that runs again has already sent its input on, or has already asked for its answer.
            sends_input: (node.is_detached && step.outputs == 0) || step.has_asked,
            is_held: false,
            account: if *node.component == *COMPONENT {
                execution.row.account.clone()
            } else {
                Arc::default()
            },
        }
    }

    /// Marks a step as succeeded. Its output messages are already stored.
    pub(super) fn succeed(&mut self, id: StepId, actor: &str, first_output: u32, outputs: u32) {
        let now = self.writes.now();
        self.change_step(id, |step| {
            step.state = StepState::Succeeded;
            step.ended_at = Some(now);
            step.due_at = None;
            if actor != SYSTEM {
                step.completed_attempt = step.attempt;
            }
            step.first_output = first_output;
            step.outputs = outputs;
            // A step that has succeeded never runs again.
            step.protection = 0;
            step.unsettled_since = None;
        });
        self.record_step(
            id,
            NewRecord {
                number: u64::from(outputs),
                ..NewRecord::of(kind::STEP_SUCCEEDED, actor)
            },
        );
    }

    /// Removes a step from its queue, lease or timer.
    pub(super) fn take_out(&mut self, id: StepId) {
        self.writes.delete(queue_key(id));
        self.work.remove(id, &mut self.writes);
        self.stop_asking_for_signal(id);
        let (_, step) = self.executions.step(id);
        if let Some(due) = step.due_at {
            let kind = if step.state == StepState::RetryWait {
                TimerKind::Retry
            } else {
                TimerKind::Wait
            };
            let step = id;
            self.remove_timer(Timer { due, step, kind });
        }
    }

    /// Runs each join that can receive no more messages. Ends the execution if it has no live steps left.
    pub(super) fn settle(&mut self, id: ExecutionId) {
        // More messages may arrive at a join until all dead steps are redriven.
        if self.is_ending(id) || self.is_redriving(id) {
            return;
        }
        self.release_pages(id);
        self.fire_joins(id);
        self.alerts.note_dead_steps(id, &mut self.executions[id]);
        let execution = &self.executions[id];
        if execution.row.state.is_ended()
            || execution.row.live > 0
            || execution.row.waits_for_turn()
        {
            return;
        }
        let dead = execution.row.dead;
        if dead == 0 {
            self.reply_with_nothing(id);
            self.end(id, ExecutionState::Succeeded, "", SYSTEM, "");
        } else {
            let mut reason = format!("{dead} dead step(s)");
            if !execution.joins.is_empty() {
                reason.push_str("; a join runs when they are redriven or skipped");
            }
            self.end(id, ExecutionState::Failed, &reason, SYSTEM, "");
        }
    }

    /// Ends an execution. All its steps must have ended.
    pub(super) fn end(
        &mut self,
        id: ExecutionId,
        state: ExecutionState,
        reason: &str,
        actor: &str,
        request_id: &str,
    ) {
        let now = self.writes.now();
        let default_ms = self.config.retention_ms;
        let execution = &mut self.executions[id];
        let retire_at = now.plus_millis(execution.plan.retention_ms.unwrap_or(default_ms));
        let counted = Counted::new(id, &execution.row);
        let before = std::mem::replace(&mut execution.row.state, state);
        if state == ExecutionState::Failed {
            execution.note_cause();
        }
        execution.row.ended_at = Some(now);
        execution.row.reason = reason.into();
        execution.row.retire_at = Some(retire_at);
        execution.index_changed = true;
        if execution.row.occurrence_at.is_some() {
            self.ended_scheduled.push((id, execution.row.flow));
        }
        if let Some(due) = execution.row.deadline {
            self.remove_timer(Timer::of_execution(TimerKind::ExecutionTimeout, id, due));
        }
        self.add_timer(Timer::of_execution(TimerKind::Retire, id, retire_at));
        self.end_turn(id);
        self.held_pages.remove(&id);
        self.note_activity(counted, Some(before), Some(state));
        self.touch(id);
        if matches!(state, ExecutionState::Failed | ExecutionState::TimedOut) {
            self.count_failure(id, FlowFailure::Execution);
        }
        self.notify_end(id);
        self.tell_caller(id);
        self.alerts.note_end(id, &self.executions[id]);
        self.executions[id].messages.clear();
        let kind = match state {
            ExecutionState::Succeeded => kind::EXECUTION_SUCCEEDED,
            ExecutionState::Failed => kind::EXECUTION_FAILED,
            ExecutionState::Cancelled => kind::EXECUTION_CANCELLED,
            ExecutionState::TimedOut => kind::EXECUTION_TIMED_OUT,
            ExecutionState::Running => unreachable!("an execution does not end as running"),
        };
        self.record_execution(
            id,
            NewRecord {
                detail: reason,
                request_id,
                ..NewRecord::of(kind, actor)
            },
        );
    }
}

/// Returns the name of the connection that a flow node uses in an execution, such as `crm@staging`. Empty if it has none.
/// Everything else knows connections only by this name, so each environment has its own rate limits, pauses and tokens.
pub(super) fn connection_of(node: &PlanNode, execution: &ExecutionRow) -> Arc<str> {
    match (&node.credentials_id, &*execution.environment) {
        (None, _) => Arc::default(),
        (Some(name), "") => name.clone(),
        (Some(name), environment) => qualified(name, environment).into(),
    }
}

/// Returns true if a flow node runs Python code.
pub(super) fn is_code(node: &PlanNode) -> bool {
    *node.component == *COMPONENT && *node.function == *FUNCTION
}

/// Returns true if the leader must first do something for a pending step: run it, send its input on, or hold its page.
pub(super) fn is_for_leader(row: &QueueRow) -> bool {
    let builtin = Builtin::from_component(&row.component);
    row.sends_input || row.is_held || builtin.is_some_and(Builtin::runs_on_leader)
}

/// Creates an error that the server has found itself.
pub(super) fn error(code: &str, message: impl Into<String>, fatal: bool) -> ErrorRow {
    ErrorRow {
        code: code.into(),
        message: message.into(),
        details: bytes::Bytes::new(),
        fatal,
    }
}
