//! I8: the state of an execution follows from its journal.
//!
//! This file computes the state from the records alone. It does not use plans, messages or logic of the core. It also
//! checks the order of the events.

use std::collections::BTreeMap;

use tidemill_core::memory::MemoryRows;
use tidemill_rows::{
    journal::{JournalRecord, hashed_request_id, kind},
    table::{
        ExecutionRow, ExecutionState, StepRow, StepState, execution_key, step_of_key, steps_prefix,
    },
};
use tidemill_types::{ExecutionId, FlowId, error::is_wait_timeout};

use super::{Checked, Violation, view};

const NAME: &str = "I8 state follows from the journal";

/// The state of a step, according to the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoldedStep {
    /// The step's state after its latest record.
    pub state: StepState,
    /// Number of the last attempt.
    pub attempt: u32,
    node: String,
    /// Whether the step's latest record is its answer.
    is_answered: bool,
}

/// The state of an execution, according to the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Folded {
    /// The flow that the execution runs.
    pub flow: Option<FlowId>,
    /// Version of the flow.
    pub version: u32,
    /// The execution's state after its latest record.
    pub state: ExecutionState,
    /// The request id that started the execution.
    pub request_id: String,
    /// The steps of the execution, by number.
    pub steps: Vec<FoldedStep>,
    /// True after the retention has ended and the rows are deleted.
    pub retired: bool,
    /// The request ids that cancelled or redrove the execution, each with the kind of its record.
    pub requests: Vec<(String, String)>,
    /// True if the execution has ended at least once, or is being ended in several batches.
    pub has_ended: bool,
    /// The final state, while the execution is being ended in several batches.
    ending: Option<String>,
    /// True while the execution waits for its turn.
    queued: bool,
}

/// Every execution in the journals.
#[derive(Debug, Default)]
pub struct History {
    executions: BTreeMap<ExecutionId, Folded>,
}

fn illegal(record: &JournalRecord, why: impl Into<String>) -> Violation {
    Violation::new(
        NAME,
        format!(
            "record {}/{} {}: {}",
            record.partition,
            record.seq,
            record.kind,
            why.into()
        ),
    )
}

impl History {
    /// Returns the state of an execution, according to the journal.
    #[must_use]
    pub fn get(&self, id: ExecutionId) -> Option<&Folded> {
        self.executions.get(&id)
    }

    /// Returns true if the execution is retired: its retention has ended, and its rows are deleted.
    #[must_use]
    pub fn is_retired(&self, id: ExecutionId) -> bool {
        self.get(id).is_some_and(|execution| execution.retired)
    }

    /// Updates the state with a journal record.
    ///
    /// # Errors
    /// If the event is not possible in the current state.
    pub fn on_record(&mut self, record: &JournalRecord) -> Checked {
        let Some(id) = record.execution else {
            return Ok(());
        };
        if record.kind == kind::EXECUTION_STARTED {
            let fresh = Folded {
                flow: record.flow,
                version: record.version,
                state: ExecutionState::Running,
                request_id: record.request_id.clone(),
                steps: Vec::new(),
                retired: false,
                requests: Vec::new(),
                has_ended: false,
                ending: None,
                queued: false,
            };
            return match self.executions.insert(id, fresh) {
                None => Ok(()),
                Some(_) => Err(illegal(record, format!("{id} had already started"))),
            };
        }
        let Some(execution) = self.executions.get_mut(&id) else {
            return Err(illegal(record, format!("{id} never started")));
        };
        if execution.retired {
            return Err(illegal(record, format!("{id} is retired")));
        }
        if record.step > 0 {
            execution.on_step(record)
        } else {
            execution.on_execution(record)
        }
    }

    /// Compares the rows of an execution with its state according to the journal.
    ///
    /// # Errors
    /// If they differ.
    pub fn compare(&self, id: ExecutionId, rows: &MemoryRows) -> Checked {
        let row: Option<ExecutionRow> = view::row(rows, &execution_key(id))?;
        let steps = view::with_prefix(rows, &steps_prefix(id));
        let differ = |what: String| Err(Violation::new(NAME, format!("{id}: {what}")));
        let Some(folded) = self.get(id) else {
            return differ("has rows, but no record of its start".into());
        };
        let Some(row) = row.filter(|_| !folded.retired) else {
            if folded.retired && steps.is_empty() {
                return Ok(());
            }
            return differ(format!(
                "retired according to its journal: {}, but has {} step rows",
                folded.retired,
                steps.len()
            ));
        };
        if row.ending.is_some() != folded.ending.is_some() {
            return differ(format!(
                "being ended according to its row: {:?}, according to its journal: {:?}",
                row.ending, folded.ending
            ));
        }
        if row.waits_for_turn() != folded.queued {
            return differ(format!(
                "waits for its turn according to its journal: {}, but its row says {:?}",
                folded.queued, row.turn
            ));
        }
        // The journal has only the hash of a client's request id.
        let request_ids = [hashed_request_id(&row.request_id), row.request_id];
        if (Some(row.flow), row.version, row.state) != (folded.flow, folded.version, folded.state)
            || !request_ids.contains(&folded.request_id)
        {
            return differ(format!(
                "its row says {} and version {}, its journal {} and version {}",
                row.state, row.version, folded.state, folded.version
            ));
        }
        if steps.len() != folded.steps.len() {
            return differ(format!(
                "has {} step rows, but its journal has {} steps",
                steps.len(),
                folded.steps.len()
            ));
        }
        for (key, value) in steps {
            let number = step_of_key(&key).map_or(u32::MAX, |id| id.step);
            let step: StepRow = view::decode(&key, value)?;
            let Some(recorded) = folded.steps.get(number as usize) else {
                return differ(format!("its journal has no step {number}"));
            };
            if (step.state, step.attempt) != (recorded.state, recorded.attempt) {
                return differ(format!(
                    "step {number} is {} at attempt {} in its row, but {} at attempt {} in its journal",
                    step.state, step.attempt, recorded.state, recorded.attempt
                ));
            }
        }
        Ok(())
    }
}

impl Folded {
    /// Returns true while the execution is cancelled or timed out in several batches.
    #[must_use]
    pub const fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    fn on_execution(&mut self, record: &JournalRecord) -> Checked {
        let live = self.steps.iter().filter(|s| s.state.is_live()).count();
        let dead = self.steps.iter().any(|s| s.state == StepState::Dead);
        if record.kind == kind::EXECUTION_ENDING {
            if self.state != ExecutionState::Running || self.ending.is_some() || live == 0 {
                return Err(illegal(record, format!("it was {}", self.state)));
            }
            self.note_request(record);
            self.ending = Some(record.detail.clone());
            self.has_ended = true;
            return Ok(());
        }
        let state = match record.kind.as_str() {
            kind::EXECUTION_SUCCEEDED => ExecutionState::Succeeded,
            kind::EXECUTION_FAILED => ExecutionState::Failed,
            kind::EXECUTION_CANCELLED => ExecutionState::Cancelled,
            kind::EXECUTION_TIMED_OUT => ExecutionState::TimedOut,
            kind::EXECUTION_QUEUED | kind::EXECUTION_DEQUEUED => {
                let queued = record.kind == kind::EXECUTION_QUEUED;
                if self.state != ExecutionState::Running || live > 0 || self.queued == queued {
                    let was = format!("it was {}, queued: {}", self.state, self.queued);
                    return Err(illegal(record, was));
                }
                self.queued = queued;
                return Ok(());
            }
            kind::EXECUTION_REDRIVEN => {
                if !matches!(self.state, ExecutionState::Failed | ExecutionState::Running) {
                    return Err(illegal(record, format!("it was {}", self.state)));
                }
                self.note_request(record);
                self.state = ExecutionState::Running;
                return Ok(());
            }
            kind::EXECUTION_RETIRED | kind::EXECUTION_DELETED => {
                if !self.state.is_ended() {
                    return Err(illegal(record, format!("it was {}", self.state)));
                }
                self.retired = true;
                return Ok(());
            }
            _ => return Err(illegal(record, "this is not an event of an execution")),
        };
        if self.state != ExecutionState::Running || live > 0 {
            return Err(illegal(
                record,
                format!("it was {} with {live} live steps", self.state),
            ));
        }
        if std::mem::take(&mut self.queued) && state != ExecutionState::Cancelled {
            return Err(illegal(record, "it waited for its turn"));
        }
        if (state == ExecutionState::Succeeded && dead)
            || (state == ExecutionState::Failed && !dead)
        {
            return Err(illegal(record, format!("dead steps: {dead}")));
        }
        if let Some(ending) = self.ending.take()
            && ending != state.as_str()
        {
            return Err(illegal(record, format!("it was being {ending}")));
        }
        self.note_request(record);
        self.state = state;
        self.has_ended = true;
        Ok(())
    }

    fn note_request(&mut self, record: &JournalRecord) {
        if !record.request_id.is_empty() {
            self.requests
                .push((record.request_id.clone(), record.kind.clone()));
        }
    }

    fn on_step(&mut self, record: &JournalRecord) -> Checked {
        let number = record.step as usize - 1;
        if self.state != ExecutionState::Running {
            return Err(illegal(record, format!("the execution was {}", self.state)));
        }
        if self.ending.is_some() && record.kind != kind::STEP_CANCELLED {
            return Err(illegal(record, "the execution was being ended"));
        }
        if self.queued {
            return Err(illegal(record, "the execution waited for its turn"));
        }
        if record.kind == kind::STEP_SCHEDULED {
            if number != self.steps.len() {
                return Err(illegal(
                    record,
                    format!("the next step is {}", self.steps.len()),
                ));
            }
            self.steps.push(FoldedStep {
                state: StepState::Pending,
                attempt: record.attempt,
                node: record.node.clone(),
                is_answered: false,
            });
            return Ok(());
        }
        let Some(step) = self.steps.get_mut(number) else {
            return Err(illegal(record, format!("step {number} does not exist")));
        };
        if step.node != record.node {
            return Err(illegal(
                record,
                format!("the step belongs to flow node {}", step.node),
            ));
        }
        use StepState::{Cancelled, Dead, Failed, Pending, RetryWait, Running, Succeeded};
        // A built-in step may begin and end in the same batch, without a record of its beginning.
        let (from, to): (&[StepState], StepState) = match record.kind.as_str() {
            kind::STEP_STARTED | kind::STEP_LEASE_RESTORED => (&[Pending], Running),
            kind::STEP_WAITING => (&[Running], Running),
            // An expired lease is enough, as long as no later attempt has begun.
            kind::STEP_CHECKPOINTED => (&[Running, Pending], step.state),
            kind::STEP_ANSWERED => (&[Pending, Running, RetryWait], Running),
            kind::STEP_SUCCEEDED => (&[Running, Pending], Succeeded),
            kind::STEP_RETRY_SCHEDULED => (&[Running, Pending], RetryWait),
            kind::STEP_REBOUND => (&[Running], RetryWait),
            kind::STEP_LEASE_EXPIRED | kind::STEP_LEASE_FREED => (&[Running], Pending),
            kind::STEP_FAILED => (&[Running, Pending], Failed),
            kind::STEP_DEAD => (&[Running, Pending], Dead),
            kind::STEP_CANCELLED => (&[Pending, Running, RetryWait], Cancelled),
            kind::STEP_REDRIVEN => (&[Dead], Pending),
            kind::STEP_INPUT_REPLACED => (&[Dead], Dead),
            kind::STEP_SKIPPED => (&[Dead], StepState::Skipped),
            kind::STEP_RESUMED => (&[RetryWait], Pending),
            _ => return Err(illegal(record, "this is not an event of a step")),
        };
        if !from.contains(&step.state) {
            return Err(illegal(record, format!("step {number} was {}", step.state)));
        }
        let is_end = matches!(to, Succeeded | Failed | Dead) && !is_wait_timeout(&record.detail);
        if step.is_answered && !is_end {
            return Err(illegal(record, format!("step {number} was answered")));
        }
        step.is_answered = record.kind == kind::STEP_ANSWERED;
        let begins = record.kind == kind::STEP_STARTED
            || (step.state == Pending && matches!(to, Succeeded | RetryWait | Failed));
        let may_begin = begins || (step.state == Pending && to == Dead);
        let expected = step.attempt + u32::from(begins);
        let good = record.attempt == expected || (may_begin && record.attempt == step.attempt + 1);
        if !good {
            return Err(illegal(
                record,
                format!(
                    "attempt {} of step {number}, expected {expected}",
                    record.attempt
                ),
            ));
        }
        step.attempt = record.attempt;
        step.state = to;
        Ok(())
    }
}
