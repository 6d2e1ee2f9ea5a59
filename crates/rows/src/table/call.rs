//! Calls of sub-flows, see docs/adr/0023-calls.md.
//!
//! Table 0x39: the open calls of steps. Key: [`CallId`]. Table 0x3a: results that the caller's partition has not confirmed.
//! Key: id of the called execution. Value: the [`CallMessage`]. The notices of alerts wait there too, until their flow has started.

use std::sync::Arc;

use bytes::Buf as _;
use tidemill_types::{ExecutionId, FlowId, PartitionId, StepId, TenantId, Timestamp};

use super::{ErrorRow, Message, step::of_execution};
use crate::{
    key::{self, Key, KeyWriter, Table},
    wire::{Hash, stored, stored_enum, stored_fields},
};

/// Names a call. It has at most one execution at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId {
    /// The calling execution.
    pub execution: ExecutionId,
    /// Number of the calling step.
    pub step: u32,
    /// When the step was created. After a restore, the same number may belong to another step.
    pub created_at: Timestamp,
    /// Number of the step's first input message. A step that is redriven with other data makes other calls.
    pub input: u32,
    /// Position of the item or batch in `each`, from 0; or [`CallId::FIND`].
    pub item: u32,
}

stored_fields! {
    CallId { execution = 1, step = 2, created_at = 3, input = 4, item = 5, }
}

impl CallId {
    /// The `item` of the row with which a step asks for the id of the flow that it calls.
    pub const FIND: u32 = u32::MAX;
    /// The `item` of the notice of an alert. No step makes this call: `execution` only identifies the notice.
    pub const NOTICE: u32 = u32::MAX - 1;

    /// Returns the calling step.
    #[must_use]
    pub const fn step_id(&self) -> StepId {
        StepId {
            execution: self.execution,
            step: self.step,
        }
    }

    /// Returns the request id with which the called execution starts.
    #[must_use]
    pub fn request_id(&self) -> String {
        let Self {
            execution,
            step,
            created_at: Timestamp(created_ms),
            input,
            item,
        } = self;
        format!("call/{execution}/{step}/{created_ms}/{input}/{item}")
    }
}

stored! {
    /// How far the calls of a `subflow` step have come. Without `each`, the step has one item.
    pub struct CallsRow {
        /// The called flow. `None` until the catalog has named it.
        flow: Option<FlowId> = 1,
        /// Number of runs of the step so far. Messages of earlier rounds are ignored.
        round: u32 = 2,
        /// See [`CallId::input`].
        input: u32 = 3,
        /// Number of items.
        total: u32 = 4,
        /// The first item that was never called.
        next: u32 = 5,
        /// Number of calls of this round that have not ended.
        open: u32 = 6,
        /// Number of items that have succeeded.
        succeeded: u32 = 7,
        /// Number of items that have failed in this round.
        failed: u32 = 8,
        /// Number of items that have failed in earlier rounds and were not called again yet.
        to_retry: u32 = 9,
        /// No item before this one is among them.
        retry_from: u32 = 10,
        /// Number of the message with the first piece of the list. Without `each`, of the message for the called flow.
        first_piece: u32 = 11,
        /// The first item of each piece. A piece has one line of JSON for each item.
        piece_starts: Vec<u32> = 12,
        /// The first of `total` message numbers for the results of items. As many for their failures follow.
        first_result: u32 = 13,
        /// Total size of the stored results.
        result_bytes: u64 = 14,
        /// Without `each`: the called execution, as soon as it is known.
        execution: Option<ExecutionId> = 15,
        /// Number of failed items, of all rounds, that may have taken effect.
        unknown: u32 = 16,
        /// The flow that earlier rounds have called, while `flow` is `None`.
        earlier_flow: Option<FlowId> = 17,
        /// Number of items that have failed in this round because the called flow was not active.
        not_active: u32 = 18,
    }
}

stored! {
    /// A call whose end the caller has not heard. It asks for the start while its step waits for it, and after that for the
    /// cancellation.
    pub struct CallRow {
        /// The tenant of both flows.
        tenant: TenantId = 1,
        /// The calling flow.
        caller: FlowId = 2,
        /// The called flow. `None` in the row that asks for its id.
        flow: Option<FlowId> = 3,
        /// See [`CallsRow::round`].
        round: u32 = 4,
        /// Whether the step waits for the end of the called execution.
        waits: bool = 5,
        /// Whether the item has failed without an execution. A delayed copy of its start must not begin one.
        is_given_up: bool = 6,
        /// See [`ParentRow::depth`].
        depth: u32 = 7,
    }
}

stored! {
    /// The call that an execution belongs to.
    pub struct ParentRow {
        /// The call.
        call: CallId = 1,
        /// See [`CallsRow::round`].
        round: u32 = 2,
        /// Number of calls between the first execution and this one.
        depth: u32 = 3,
        /// Whether the caller waits for the end.
        waits: bool = 4,
        /// Whether the caller needs the output.
        wants_output: bool = 5,
        /// Whether the first of these executions got the notice of an alert.
        is_of_notice: bool = 6,
        /// Stands for the request id in idempotency keys. That id has the time of the calling step, which is another one
        /// when the step runs again after a restore.
        key_seed: Option<Hash> = 7,
        /// Whether somebody else has redriven the execution in this round, so that the caller may not know its error.
        was_redriven: bool = 8,
        /// Whether the output goes to a trial, directly or through other callers. An older leader ignores or drops it.
        returns_to_trial: bool = 9,
        /// Stands for the version of the flow in idempotency keys: that of the call's first execution, if this one replaces it.
        key_version: Option<u32> = 10,
        /// Whether the caller passes the output on to one that may have gone on without it. An older leader ignores or drops it.
        may_lose_output: bool = 11,
        /// The files that the execution must not remove: [`StepRow::unread_file`](super::StepRow::unread_file) of all steps that have called it,
        /// directly or through other flows. An older leader ignores or drops it.
        unread_files: Vec<u64> = 12,
    }
}

impl ParentRow {
    /// Returns whether the output is needed, but may reach nobody, because a person has redriven a called execution.
    #[must_use]
    pub const fn is_output_at_risk(&self) -> bool {
        self.wants_output && (self.was_redriven || self.may_lose_output)
    }
}

stored_enum! {
    /// The meaning of a [`CallMessage`]. `Find`, `Start`, `Signal`, `Cancel` and `Ended` are sent again until they are answered.
    pub enum CallKind {
        Find = 1 "find",
        Found = 2 "found",
        Start = 3 "start",
        Started = 4 "started",
        Busy = 5 "busy",
        NotActive = 6 "not_active",
        Refused = 7 "refused",
        Cancel = 8 "cancel",
        Cancelled = 9 "cancelled",
        Ended = 10 "ended",
        Confirmed = 11 "confirmed",
        Postponed = 12 "postponed",
        Signal = 13 "signal",
    }
}

stored! {
    /// A message about a call, from one partition to another. It may be lost, delayed or repeated.
    pub struct CallMessage {
        /// The request or the answer.
        kind: CallKind = 1,
        /// The call that it is about.
        parent: ParentRow = 2,
        /// The tenant of both flows.
        tenant: TenantId = 3,
        /// The called flow. `None` in `Find`, and in `Found` if the caller may call no such flow.
        flow: Option<FlowId> = 4,
        /// The called execution, if the sender knows it.
        execution: Option<ExecutionId> = 5,
        /// In `Start`, the first message. In `Ended`, the output, if the caller needs it. In `Signal`, its data; the
        /// metadata has `name`, `key` and `keepMs`.
        message: Option<Message> = 6,
        /// In `Refused` and `Ended`: why the call has failed.
        error: Option<ErrorRow> = 7,
        /// In `Find`: the name of the flow.
        name: Arc<str> = 8,
        /// In `Find`: the environment of the caller; empty for `default`.
        environment: Arc<str> = 9,
        /// In `Find`, `Start` and `Signal`: the account that has started the calling flow. It must see the called one.
        account: Arc<str> = 10,
        /// In `Start`: the `traceparent` header of the caller.
        traceparent: String = 11,
        /// In `Start`: the `tracestate` header of the caller.
        tracestate: String = 12,
        /// In `Find`: when `account` has started the calling flow. A newer account with this name is somebody else.
        started_at: Option<Timestamp> = 13,
        /// In `Ended`: whether the output or the failed execution may contain items from `new`, which no other execution gets.
        has_new_items: bool = 14,
        /// In `Start`: the nearest earlier item of the list whose start may not have arrived. In `Busy`: the start must wait
        /// for this item. No row has this field. An older leader ignores it, and accepts the starts in any order.
        after_item: Option<u32> = 15,
        /// In `Find`, `Start` and `Signal`: the accounts that must see the called flow, in addition to `account`.
        co_starters: Vec<String> = 16,
    }
}

impl CallMessage {
    /// Returns the partition that must get the message.
    #[must_use]
    pub fn to(&self) -> PartitionId {
        match self.kind {
            CallKind::Find
            | CallKind::Start
            | CallKind::Signal
            | CallKind::Cancel
            | CallKind::Confirmed
            | CallKind::Postponed => self.flow.map_or(PartitionId::CATALOG, FlowId::partition),
            CallKind::Found
            | CallKind::Started
            | CallKind::Busy
            | CallKind::NotActive
            | CallKind::Refused
            | CallKind::Cancelled
            | CallKind::Ended => self.parent.call.execution.partition(),
        }
    }

    /// Returns an answer to this message, without data.
    #[must_use]
    pub fn answer(&self, kind: CallKind) -> Self {
        Self {
            kind,
            parent: self.parent.clone(),
            tenant: self.tenant,
            flow: self.flow,
            execution: self.execution,
            ..Self::default()
        }
    }

    /// Returns the answer to `Find`.
    #[must_use]
    pub fn found(&self, flow: Option<FlowId>) -> Self {
        Self {
            flow,
            ..self.answer(CallKind::Found)
        }
    }

    /// Returns the approximate size in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        const FIXED_BYTES: usize = 256;
        let error = self.error.as_ref();
        FIXED_BYTES
            + self.message.as_ref().map_or(0, Message::payload_len)
            + self.co_starters.iter().map(String::len).sum::<usize>()
            + error.map_or(0, |error| error.message.len() + error.details.len())
    }
}

/// Returns the common prefix of the keys of a step's calls.
#[must_use]
pub fn calls_prefix(step: StepId) -> Key {
    super::step::numbered(step.execution, Table::Call, step.step)
}

/// Returns the key of a call.
#[must_use]
pub fn call_key(call: CallId) -> Key {
    let mut key = KeyWriter::after(calls_prefix(call.step_id()));
    key.put_u64(call.created_at.0 as u64);
    key.put_u32(call.input);
    key.put_u32(call.item);
    key.freeze()
}

/// Returns the call from its key.
#[must_use]
pub fn call_of_key(key: &[u8]) -> Option<CallId> {
    let StepId { execution, step } = super::step_of_key(key)?;
    let rest = key.get(key::PREFIX_LEN + 20..);
    let mut rest = rest.filter(|rest| rest.len() == 16)?;
    Some(CallId {
        execution,
        step,
        created_at: Timestamp(rest.get_i64()),
        input: rest.get_u32(),
        item: rest.get_u32(),
    })
}

/// Returns the key of the result of a called execution.
#[must_use]
pub fn return_key(execution: ExecutionId) -> Key {
    of_execution(execution, Table::Return)
}
