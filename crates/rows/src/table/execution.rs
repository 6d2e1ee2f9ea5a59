//! Table 0x20: executions. Key: execution id.

use std::sync::Arc;

use tidemill_types::{ExecutionId, FlowId, TenantId, Timestamp};

use super::turn::TurnRow;
use crate::{
    key::{self, Key, KeyWriter, Table},
    wire::{Hash, stored, stored_enum},
};

stored_enum! {
    /// `running → succeeded | failed | cancelled | timed_out`, `failed → running` by redrive.
    pub enum ExecutionState {
        Running = 1 "running",
        Succeeded = 2 "succeeded",
        Failed = 3 "failed",
        Cancelled = 4 "cancelled",
        TimedOut = 5 "timed_out",
    }
}

impl ExecutionState {
    /// Returns whether the execution has ended.
    #[must_use]
    pub const fn is_ended(self) -> bool {
        !matches!(self, Self::Running)
    }

    /// Returns whether the execution has ended in another way than by success.
    #[must_use]
    pub const fn is_unsuccessful(self) -> bool {
        matches!(self, Self::Failed | Self::Cancelled | Self::TimedOut)
    }
}

stored_enum! {
    /// The cause of an execution's start.
    pub enum ExecutionTrigger {
        Request = 0 "request",
        Manual = 1 "manual",
        Webhook = 2 "webhook",
        Schedule = 3 "schedule",
        Backfill = 4 "backfill",
        Trial = 5 "trial",
        Subflow = 6 "subflow",
    }
}

stored! {
    /// Number of runs of a flow node with `loop` in an execution.
    pub struct LoopCount {
        /// Index of the flow node in the plan.
        node: u32 = 1,
        /// Steps of the flow node so far.
        count: u32 = 2,
    }
}

stored! {
    /// The end of an execution that has too many live steps to end in one batch.
    pub struct EndingRow {
        /// The state that it will have: cancelled or timed out.
        state: ExecutionState = 1,
        /// The reason, as shown to users.
        reason: String = 2,
        /// The actor for the journal: the caller that cancelled the execution, or `system`.
        actor: String = 3,
        /// Id of the request that ended the execution; empty if there was none.
        request_id: String = 4,
        /// When the next part of the steps is ended.
        next_at: Timestamp = 5,
    }
}

stored! {
    /// The rest of a redrive that has too many steps for one batch, or waits for its turn.
    pub struct RedriveRow {
        /// Numbers of the steps to redrive; empty means all dead steps.
        steps: Vec<u32> = 1,
        /// Number of the first step that was not examined yet.
        next: u32 = 2,
        /// Number of the first step that was created after the redrive began.
        end: u32 = 3,
        /// When the next part of the steps is redriven.
        next_at: Timestamp = 4,
        /// The caller that requested the redrive, for the journal.
        actor: String = 5,
        /// Whether the only step is skipped, and does not run again.
        skips: bool = 50,
        /// Number of the message that the skipped step returns.
        result: Option<u32> = 51,
        /// Hash of that message, for the journal.
        result_hash: Option<Hash> = 52,
        /// Indices of the edges that the message follows.
        edges: Vec<u32> = 53,
    }
}

stored! {
    /// One run of a flow.
    pub struct ExecutionRow {
        /// The flow that this execution runs.
        flow: FlowId = 1,
        /// The flow version that it runs. Later versions do not change it.
        version: u32 = 2,
        /// The current state.
        state: ExecutionState = 3,
        /// When it started.
        started_at: Timestamp = 4,
        /// When it ended. After a redrive, the latest end counts.
        ended_at: Option<Timestamp> = 5,
        /// Id of the request that started it; unique among the tenant's executions in this partition.
        request_id: String = 6,
        /// The reason for its state, such as an error or the reason of a cancellation.
        reason: String = 7,
        /// Number of steps created so far, which is also the number of the next step.
        steps: u32 = 8,
        /// Number of steps that are pending, running or waiting for a retry.
        live: u32 = 9,
        /// Number of dead steps.
        dead: u32 = 10,
        /// Number of changes so far.
        revision: u64 = 11,
        /// `traceparent` header (W3C trace context) of the request that started it.
        traceparent: String = 12,
        /// `tracestate` header (W3C trace context) of the request that started it.
        tracestate: String = 13,
        /// Number of messages stored so far, which is also the number of the next message.
        messages: u32 = 14,
        /// Runs of the flow nodes with `loop`.
        loops: Vec<LoopCount> = 15,
        /// When the execution exceeds its timeout.
        deadline: Option<Timestamp> = 16,
        /// When the execution is removed because its retention is over.
        retire_at: Option<Timestamp> = 17,
        /// The occurrence that started it; `None` if a request did.
        occurrence_at: Option<Timestamp> = 18,
        /// Number of the message that answers the request that started it. A `respond` step sets it.
        reply: Option<u32> = 19,
        /// Set while the execution is cancelled or timed out in several batches. No new steps begin.
        ending: Option<EndingRow> = 20,
        /// Set while a redrive takes several batches. The execution cannot end before it is complete.
        redrive: Option<RedriveRow> = 21,
        /// The tenant that the execution belongs to.
        tenant: TenantId = 22,
        /// The cause of the start.
        trigger: ExecutionTrigger = 23,
        /// Id of the flow node with the first dead step, if the execution has failed. If it has timed out, id of the
        /// flow node with the first step that was live at that time.
        failed_node: String = 24,
        /// Code of the error of the first dead step, if the execution has failed.
        error_code: String = 25,
        /// Whether the idempotency keys of its steps follow from its request. Executions that began when the cluster had
        /// a lower level have the ids of the steps.
        keys_follow_request: bool = 26,
        /// The account whose share of the places for Python code the execution uses, and that must see the flows which it
        /// calls. Empty if it does neither, or if no account has started the flow.
        account: Arc<str> = 27,
        /// Approximate size of the execution's rows: its messages, the details of its errors, [`EXECUTION_BYTES`], and
        /// [`STEP_BYTES`] for each step. What was stored while the cluster had a lower level does not count.
        bytes: u64 = 28,
        /// The account that has started the execution, as in the journal. The request id belongs to it. Empty without an
        /// account, and for executions that began when the cluster had a lower level.
        starter: Arc<str> = 29,
        /// The environment in which the execution runs; empty for `default`.
        environment: Arc<str> = 30,
        /// The result of the flow's `label` for the first message. It is data, like the message.
        label: String = 31,
        /// When `account` has started the flow. A newer account with this name is somebody else. `None` without an account, for
        /// trials, and if an older leader has written the row.
        armed_at: Option<Timestamp> = 32,
        /// The accounts that must own a called private flow, in addition to `account`.
        co_starters: Vec<String> = 33,
        /// The key of the hashes of its messages in the journal, which must never contain it. An older leader may drop it:
        /// then nobody can check those hashes, and later records have none.
        journal_secret: Option<crate::Salt> = 34,
        /// The call that has started the execution, if a `subflow` step has.
        parent: Option<Box<super::ParentRow>> = 40,
        /// Index of the first flow node whose called flow has returned items from `new`, or has failed with them. Only alerts
        /// and the check of copies depend on it, so an older leader may drop it.
        new_items_node: Option<u32> = 41,
        /// Whether alerts have heard of its dead steps while others wait. An older leader may drop it.
        has_told_of_dead: bool = 42,
        /// Whether they have heard of one that may have done its work.
        has_told_of_doubt: bool = 46,
        /// Whether a step has slept or waited for a retry so long that alerts must not wait for the end. An older leader may drop it.
        has_long_pause: bool = 57,
        /// The lists of pages that an error edge has ended before their file was read, if a later node would remove that file. Sorted.
        /// 0 stands for all lists that have ended at their first page.
        unread_lists: Vec<u32> = 47,
        /// The first files whose further pages have followed an error edge, as in [`StepRow::unread_file`](super::StepRow::unread_file).
        abandoned_files: Vec<u64> = 54,
        /// Whether it is the copy of an execution whose caller wanted its output. An older leader may drop it.
        lacks_caller: bool = 43,
        /// For the copy of a called execution: [`ParentRow::unread_files`](super::ParentRow::unread_files) of the original. An older
        /// leader may drop it.
        inherited_files: Vec<u64> = 56,
        /// Index of the first flow node that has changed its node state, which may be a cursor. An older leader may drop it.
        cursor_node: Option<u32> = 44,
        /// Number of steps that wait for an answer, after their attempt.
        awaiting_answer: u32 = 45,
        /// Number of these steps whose request may not have arrived. An older leader does not count them.
        unconfirmed: u32 = 55,
        /// The place of the execution among those with its key, if the flow has `concurrency`. It stays after the end, because
        /// a redrive needs the key.
        turn: Option<TurnRow> = 50,
    }
}

/// The part of [`ExecutionRow::bytes`] that stands for the rows which each execution has.
pub const EXECUTION_BYTES: u64 = 500;

/// The part of [`ExecutionRow::bytes`] that stands for a step without its messages.
pub const STEP_BYTES: u64 = 200;

impl ExecutionRow {
    /// Returns the form of a message's hash in the journal: the SHA-256 of the execution's secret and that hash. With the
    /// plain hash, readers of the journal could try all likely messages. Returns `None` if the execution has no secret.
    #[must_use]
    pub fn keyed_hash(&self, hash: Hash) -> Option<Hash> {
        let mut bytes = [0; 48];
        bytes[..16].copy_from_slice(&self.journal_secret?.0);
        bytes[16..].copy_from_slice(&hash.0);
        Some(Hash::of(&bytes))
    }

    /// Returns the files that it must not remove, because a caller has not read them to their end.
    #[must_use]
    pub fn files_to_keep(&self) -> &[u64] {
        let parent = self.parent.as_deref();
        parent.map_or(&self.inherited_files, |parent| &parent.unread_files)
    }

    /// Returns whether its output is meant for a caller that may never get it.
    #[must_use]
    pub fn is_output_at_risk(&self) -> bool {
        self.lacks_caller
            || self
                .parent
                .as_ref()
                .is_some_and(|parent| parent.is_output_at_risk())
    }

    /// Returns whether the execution waits for its turn.
    #[must_use]
    pub fn waits_for_turn(&self) -> bool {
        self.turn.as_ref().is_some_and(|turn| turn.waits)
    }

    /// Returns whether the execution is a trial, which runs a draft.
    #[must_use]
    pub const fn is_trial(&self) -> bool {
        matches!(self.trigger, ExecutionTrigger::Trial)
    }

    /// Returns whether the execution is a trial, or returns its output to one.
    #[must_use]
    pub fn serves_trial(&self) -> bool {
        let parent = self.parent.as_ref();
        self.is_trial() || parent.is_some_and(|parent| parent.returns_to_trial)
    }
}

/// Returns the key of an execution.
#[must_use]
pub fn execution_key(id: ExecutionId) -> Key {
    let mut key = key::start(id.partition(), Table::Execution);
    key.put_slice(&id.0);
    key.freeze()
}

/// Returns the execution id from a key of this table.
#[must_use]
pub fn execution_of_key(key: &[u8]) -> Option<ExecutionId> {
    key.get(key::PREFIX_LEN..)?.try_into().ok().map(ExecutionId)
}

/// Returns a key of table 0x2a: the executions of a flow, sorted by id and therefore by time. The value is the number
/// of the execution's state (1 byte).
#[must_use]
pub fn execution_by_flow_key(flow: FlowId, id: ExecutionId) -> Key {
    let mut key = KeyWriter::after(executions_of_flow_prefix(flow));
    key.put_slice(&id.0);
    key.freeze()
}

/// Returns the execution id from a key of table 0x2a.
#[must_use]
pub fn execution_of_by_flow_key(key: &[u8]) -> Option<ExecutionId> {
    key.get(key::PREFIX_LEN + 16..)?
        .try_into()
        .ok()
        .map(ExecutionId)
}

/// Returns the common prefix of a flow's keys in table 0x2a.
#[must_use]
pub fn executions_of_flow_prefix(flow: FlowId) -> Key {
    let mut key = key::start(flow.partition(), Table::ExecutionByFlow);
    key.put_slice(&flow.0);
    key.freeze()
}
