//! Table 0x21: steps. Key: execution id, step number (4 bytes, big-endian).

use std::sync::Arc;

use bytes::Bytes;
use tidemill_types::{ExecutionId, StepId, Timestamp, error::is_outcome_unknown};

use crate::{
    key::{self, Key, Table},
    wire::{stored, stored_enum},
};

stored_enum! {
    /// `pending → running → succeeded | failed | dead | cancelled`,
    /// `running → retry_wait → pending`, lease lost → `pending`, lease restored → `running`,
    /// `dead → pending | skipped` by redrive.
    pub enum StepState {
        Pending = 1 "pending",
        Running = 2 "running",
        RetryWait = 3 "retry_wait",
        Succeeded = 4 "succeeded",
        Failed = 5 "failed",
        Dead = 6 "dead",
        Skipped = 7 "skipped",
        Cancelled = 8 "cancelled",
    }
}

impl StepState {
    /// Returns whether the step will continue without a request, such as a redrive.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Pending | Self::Running | Self::RetryWait)
    }
}

stored! {
    /// Why an attempt failed.
    pub struct ErrorRow {
        /// Name of the error, for programs.
        code: String = 1,
        /// Description of the error, for people.
        message: String = 2,
        /// Further data as JSON; can be empty.
        details: Bytes = 3,
        /// Whether the error forbids a retry.
        fatal: bool = 4,
    }
}

stored! {
    /// A message that a step receives.
    pub struct InputRow {
        /// Number of the message in its execution.
        message: u32 = 1,
        /// Number of the step that returned the message, plus 1; 0 for the first message of the execution.
        from_step: u32 = 2,
        /// Index of the edge that the message followed, plus 1; 0 for the first message of the execution.
        edge: u32 = 3,
        /// A hash of the message's way through the graph. Unlike the numbers, it does not depend on the order in which steps
        /// end. 0 for the first message, and below level 20.
        path: u64 = 4,
    }
}

stored! {
    /// An attempt that has ended without success.
    pub struct AttemptRow {
        /// Number of the attempt, from 1.
        number: u32 = 1,
        /// When it began.
        started_at: Timestamp = 2,
        /// When it ended.
        ended_at: Timestamp = 3,
        /// Name of the worker that ran it.
        worker: String = 4,
        /// Code of its error.
        code: String = 5,
        /// Beginning of the error's message.
        message: String = 6,
        /// Number of the message with its log, plus 1; 0 if there is none.
        log: u32 = 7,
        /// The length of its rebound or sleep in milliseconds, if a set-back of the time has moved the end. Otherwise 0.
        moved_rebound_ms: u64 = 8,
    }
}

stored! {
    /// An expired lease that may still be restored.
    pub struct ExpiredLeaseRow {
        /// See [`LeaseRow::account`](super::LeaseRow::account).
        account: Arc<str> = 1,
        /// See [`LeaseRow::instance`](super::LeaseRow::instance).
        instance: u64 = 2,
        /// See [`LeaseRow::session`](super::LeaseRow::session).
        session: u64 = 3,
        /// See [`LeaseRow::lease_ms`](super::LeaseRow::lease_ms).
        lease_ms: u32 = 4,
        /// See [`LeaseRow::timeout_at`](super::LeaseRow::timeout_at).
        timeout_at: Option<Timestamp> = 5,
        /// The value of [`StepRow::may_have_run`] before the lease expired.
        may_have_run: bool = 6,
        /// The value of [`StepRow::unsettled_since`] before the lease expired.
        unsettled_since: Option<Timestamp> = 7,
    }
}

stored! {
    /// The answer that has ended a step whose flow node has `waitFor`.
    pub struct AnswerRow {
        /// The caller, as in the journal.
        by: String = 1,
        /// When the answer arrived.
        at: Timestamp = 2,
        /// Number of the message with the answer.
        message: u32 = 3,
    }
}

stored! {
    /// One run of a flow node on one message, or on several messages with `join: all`.
    pub struct StepRow {
        /// Index of the flow node in the plan.
        node: u32 = 1,
        /// The current state.
        state: StepState = 2,
        /// Number of attempts so far, which is also the fencing token of the last lease.
        attempt: u32 = 3,
        /// Failed attempts since the step was created or redriven.
        failures: u32 = 4,
        /// Expired leases since the step was created or redriven, or has stored a checkpoint.
        lost: u32 = 5,
        /// Number of rebounds.
        rebounds: u32 = 6,
        /// Name of the worker that ran the last attempt.
        worker: String = 7,
        /// When the step was created.
        created_at: Timestamp = 8,
        /// When the last attempt began. `None` if there was none, or if its worker has returned it without beginning it.
        started_at: Option<Timestamp> = 9,
        /// When the step ended.
        ended_at: Option<Timestamp> = 10,
        /// When its retry or its wait is due. The timer table then has a timer for it.
        due_at: Option<Timestamp> = 11,
        /// Error of the last failed attempt.
        error: Option<ErrorRow> = 12,
        /// The messages that the step receives.
        inputs: Vec<InputRow> = 13,
        /// Number of its first output message. A built-in step that forwards its input uses the number of that input.
        first_output: u32 = 14,
        /// Number of output messages. Their message numbers are consecutive.
        outputs: u32 = 15,
        /// The last attempt whose completion was accepted; 0 if there is none.
        completed_attempt: u32 = 16,
        /// Whether an attempt has ended without a result, so that its worker may have run the step. Some redrives reset it.
        may_have_run: bool = 17,
        /// Where the step continues, if an earlier step of the same flow node has returned a part of the result. Its
        /// format belongs to the component. Empty for most steps.
        place: Bytes = 18,
        /// The last attempts that have ended without success, oldest first.
        attempts: Vec<AttemptRow> = 19,
        /// The revision of the execution that has last changed this step.
        revision: u64 = 20,
        /// Number of the message with the last request that the step has sent to an API, plus 1; 0 if there is none.
        request: u32 = 21,
        /// The protection that makes it harmless to repeat an earlier request that may have taken effect: a hash of the
        /// API's address and of the header for idempotency keys. 0 if there is no such request. Its format belongs to the
        /// component, except for [`REQUEST_SUCCEEDED`].
        protection: u64 = 22,
        /// Number of the message with the log of the last attempt, plus 1; 0 if there is none. If the attempt did not
        /// succeed, its [`AttemptRow`] has the number instead.
        log: u32 = 23,
        /// When the first attempt began of which nobody knows the effect. `None` if there is none, or if a person has
        /// decided about it.
        unsettled_since: Option<Timestamp> = 24,
        /// The lease of the last attempt, if the step is pending because it has expired, and if it can be restored.
        expired_lease: Option<ExpiredLeaseRow> = 30,
        /// The progress of a `subflow` step that has begun.
        calls: Option<Box<super::CallsRow>> = 40,
        /// With `waitFor`: whether an attempt has passed the step's address on. After a redrive, the step then only waits.
        has_asked: bool = 45,
        /// With `waitFor`: the answer, once it has arrived.
        answer: Option<AnswerRow> = 46,
        /// With `waitFor.signal`: its place among the steps that wait for the same signal. Only set while it waits.
        signal: Option<Box<super::SignalPlace>> = 47,
        /// Number of the message that a person has put in the place of the only input. `inputs` keeps the original one, which
        /// would otherwise look like an output of the execution.
        replaced_input: Option<u32> = 50,
        /// The results of its durable steps in code. `None` for most steps.
        checkpoints: Option<super::CheckpointsRow> = 55,
        /// Number of messages that the step has sent along edges, with its errors. 0 below level 20.
        delivered: u32 = 56,
        /// For a further page: when the step of the first one was created. `None` below level 25.
        /// For a step that removes the file of a page: when its execution started.
        first_page_at: Option<Timestamp> = 57,
        /// The list whose pages must keep their order, if the step reads one or comes from one: the number of the step for
        /// its first page, plus 1. Otherwise 0.
        list: u32 = 58,
        /// If the step has read a page of a file that is not its last one, or comes from such a page: a hash that identifies the file.
        /// Otherwise 0.
        unread_file: u64 = 59,
        /// The files of earlier nodes that were in `unread_file` before a later read has replaced them.
        outer_files: Vec<u64> = 61,
        /// A redrive has interrupted the wait of the step, to send a request again that may have arrived already.
        asks_again: bool = 60,
    }
}

/// The [`StepRow::protection`] of a step whose request has succeeded, although the step has failed. Also that of a
/// worker's step that has returned a result which the flow could not use.
pub const REQUEST_SUCCEEDED: u64 = u64::MAX;

impl StepRow {
    /// Returns whether the step is dead with an unknown outcome that a redrive can find out without harm. It keeps the
    /// protection of its request unless the error is fatal.
    #[must_use]
    pub fn is_protected(&self) -> bool {
        let error = self.error.as_ref();
        self.state == StepState::Dead
            && ![0, REQUEST_SUCCEEDED].contains(&self.protection)
            && error.is_some_and(|error| !error.fatal && is_outcome_unknown(&error.code))
    }

    /// Returns the number of the message that the step receives for one of its inputs.
    #[must_use]
    pub fn message_of(&self, input: &InputRow) -> u32 {
        self.replaced_input.unwrap_or(input.message)
    }

    /// Returns the current time in the expressions of its fields. If it moved between pages, a query for the last day would lose
    /// items at its front, and an offset would skip as many.
    #[must_use]
    pub fn time_of_fields(&self) -> Timestamp {
        self.first_page_at.unwrap_or(self.created_at)
    }

    /// Returns the number of its checkpoints.
    #[must_use]
    pub fn checkpoint_count(&self) -> u32 {
        self.checkpoints.as_ref().map_or(0, |row| row.count)
    }

    /// Notes that the present attempt may have taken effect, and that nobody knows.
    pub fn note_unsettled(&mut self) {
        self.unsettled_since = self.unsettled_since.or(self.started_at);
    }

    /// Returns a pair for each output message: its message number, and this step's number in the form of
    /// [`InputRow::from_step`]. `number` is this step's number. If a pair is not the input of any step, it is an output
    /// of the execution. The message number alone cannot tell this, because a built-in step can return its own input.
    pub fn given(&self, number: u32) -> impl Iterator<Item = (u32, u32)> + use<> {
        let messages = self.first_output..self.first_output.saturating_add(self.outputs);
        messages.map(move |message| (message, number + 1))
    }
}

/// Returns the key of a step.
#[must_use]
pub fn step_key(id: StepId) -> Key {
    numbered(id.execution, Table::Step, id.step)
}

/// Returns the common prefix of the keys of an execution's steps.
#[must_use]
pub fn steps_prefix(execution: ExecutionId) -> Key {
    of_execution(execution, Table::Step)
}

/// Returns a key of an execution id and a number.
pub(crate) fn numbered(execution: ExecutionId, table: Table, number: u32) -> Key {
    let mut key = key::start(execution.partition(), table);
    key.put_slice(&execution.0);
    key.put_u32(number);
    key.freeze()
}

/// Returns the common prefix of an execution's keys in a table.
pub(crate) fn of_execution(execution: ExecutionId, table: Table) -> Key {
    let mut key = key::start(execution.partition(), table);
    key.put_slice(&execution.0);
    key.freeze()
}

/// Returns the execution id and the number from a key that contains both.
#[must_use]
pub fn step_of_key(key: &[u8]) -> Option<StepId> {
    let execution = key
        .get(key::PREFIX_LEN..key::PREFIX_LEN + 16)?
        .try_into()
        .ok()?;
    let step = key
        .get(key::PREFIX_LEN + 16..key::PREFIX_LEN + 20)?
        .try_into()
        .ok()?;
    Some(StepId {
        execution: ExecutionId(execution),
        step: u32::from_be_bytes(step),
    })
}
