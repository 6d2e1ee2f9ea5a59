//! Calls of sub-flows: sends the messages between the calling and the called partition, and receives them.
//!
//! Each message of a partition is in a row, and is sent again until it is answered. So messages may be lost,
//! delayed and repeated, and both partitions may come from different moments of a backup. See docs/adr/0023-calls.md.
//!
//! `caller` has the side of the `subflow` step, `each` its lists, and `called` the side of the called execution.
//! `order` keeps the items of a list from overtaking each other.

mod called;
mod caller;
mod each;
mod notice;
mod order;
mod outbox;
mod result;

use tidemill_rows::{
    Stored as _,
    key::{self, Table, after, after_prefix},
    table::{CallId, CallKind, CallMessage, CallRow, call_key, call_of_key, execution_of_key},
};
use tidemill_types::{ExecutionId, FlowId, PartitionId};

pub(super) use self::outbox::Outbox;
use self::outbox::{Item, Route};
use super::{
    Partition,
    budget::{fuel_of_bytes, fuel_of_rows},
};
use crate::{
    Culprit, HeldSteps, Owner,
    command::PartitionEffect,
    write_buffer::{Damage, Rows},
};

/// Begins the request id with which a caller redrives the execution that it has called. The round follows.
pub(super) const ROUND_PREFIX: &str = "call/";

/// Number of calls that are read at once. A result may be as large as a message, so fewer of these are.
const CALLS_READ_AT_ONCE: usize = 256;
const RESULTS_READ_AT_ONCE: usize = 8;

impl Partition {
    /// Lets a new leader send everything again that is not answered. It reads these rows bit by bit.
    pub(super) fn recover_calls(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        for table in [Table::Return, Table::Call] {
            let prefix = key::prefix(self.writes.partition(), table);
            let to = after_prefix(&prefix);
            if !self.writes.scan(rows, &prefix, &to, 1)?.is_empty() {
                self.outbox.unread.push_back((prefix.to_vec(), to));
                self.outbox.lacks_calls |= matches!(table, Table::Call);
            }
        }
        Ok(())
    }

    /// Handles a message about a call.
    pub(super) fn receive_call(
        &mut self,
        message: &CallMessage,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        if message.to() != self.writes.partition() {
            return Ok(());
        }
        match (message.kind, message.flow) {
            (CallKind::Start, Some(flow)) => self.start_called(flow, message, rows),
            (CallKind::Signal, Some(flow)) => self.signal_called(flow, message, rows),
            (CallKind::Cancel, Some(flow)) => self.cancel_called(flow, message, rows),
            (CallKind::Confirmed, _) => self.forget_result(message, rows),
            (CallKind::Postponed, _) => {
                let result = Item::Result(message.execution.unwrap_or_default());
                self.outbox.pause(result, self.writes.now());
                Ok(())
            }
            _ if message.parent.call.item == CallId::NOTICE => self.hear_of_notice(message, rows),
            (kind, _) if !self.is_readable(message.parent.call.execution, rows)? => {
                // The caller is set aside. It needs the result when it continues.
                if kind == CallKind::Ended {
                    self.send(message.answer(CallKind::Postponed));
                }
                Ok(())
            }
            (CallKind::Ended, _) if self.lacks_space(message.parent.call.execution, rows)? => {
                self.send(message.answer(CallKind::Postponed));
                Ok(())
            }
            _ => {
                let culprit = Culprit::Execution(message.parent.call.execution);
                self.work_on(culprit, |partition| {
                    if partition.answer_waits(message, rows)? {
                        let item = Item::Call(message.parent.call);
                        partition.outbox.pause(item, partition.writes.now());
                        return Ok(());
                    }
                    partition.hear_answer(message, rows)
                })
            }
        }
    }

    /// Returns true if an execution would store a result, but its steps wait for space on the disk.
    fn lacks_space(&mut self, id: ExecutionId, rows: &dyn Rows) -> Result<bool, Damage> {
        Ok(!matches!(self.held, HeldSteps::None)
            && self.read_outline(id, rows)?
            && !self.executions[id].row.state.is_ended()
            && self.check_disk(id).is_err())
    }

    /// Returns true if an answer could end a held step, which would copy its input. The call is then repeated.
    ///
    /// Neither a call nor its confirmation waits: the called flow remembers a call only for 24 hours, and would then do its
    /// work again.
    fn answer_waits(&mut self, answer: &CallMessage, rows: &dyn Rows) -> Result<bool, Damage> {
        let call = answer.parent.call;
        let had_no_effect = matches!(
            answer.kind,
            CallKind::Found | CallKind::NotActive | CallKind::Refused
        );
        if !had_no_effect || !self.lacks_space(call.execution, rows)? {
            return Ok(false);
        }
        self.spend(fuel_of_rows(1));
        match self.writes.read::<CallRow>(rows, &call_key(call))? {
            Some(row) => self.waits_for(call, &row, rows),
            None => Ok(false),
        }
    }

    /// Sends the messages that are due, until the batch is full.
    pub(super) fn send_calls(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let now = self.writes.now();
        self.outbox.wake(now);
        while self.has_room()
            && let Some(item) = self.outbox.pop(now)
        {
            if !self.is_readable(item.execution(), rows)? {
                self.spend(fuel_of_rows(1));
                self.outbox.pause(item, now);
                continue;
            }
            self.work_on(Culprit::Execution(item.execution()), |partition| {
                let message = match item {
                    Item::Call(call) => partition.message_of_call(call, rows)?,
                    Item::Result(id) => partition.message_of_result(id, rows)?,
                };
                match message {
                    Some(message) => {
                        partition.outbox.note_size(item, message.bytes());
                        partition.send(message);
                    }
                    None => partition.outbox.remove(item),
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Sends a message when the current batch is applied.
    fn send(&mut self, message: CallMessage) {
        self.spend(fuel_of_rows(1) + fuel_of_bytes(message.bytes()));
        self.effects.push(PartitionEffect::Call(Box::new(message)));
    }

    /// Like [`send_calls`](Self::send_calls), and also reads the rows that must be sent again.
    pub(super) fn resend_calls(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        self.send_calls(rows)?;
        while self.has_room() && !self.outbox.unread.is_empty() {
            self.read_calls(rows)?;
            self.send_calls(rows)?;
        }
        Ok(())
    }

    fn read_calls(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let Some((from, to)) = self.outbox.unread.pop_front() else {
            return Ok(());
        };
        let calls = key::prefix(self.writes.partition(), Table::Call);
        let are_calls = from.starts_with(&calls);
        let most = match are_calls {
            true => CALLS_READ_AT_ONCE,
            false => RESULTS_READ_AT_ONCE,
        };
        let part = self.writes.scan(rows, &from, &to, most)?;
        self.spend(fuel_of_rows(1 + part.len()));
        if part.len() < most && to == after_prefix(&calls) {
            self.outbox.lacks_calls = false;
        }
        if let Some((last, _)) = part.last().filter(|_| part.len() == most) {
            self.outbox.unread.push_back((after(last), to));
        }
        for (key, value) in part {
            let item = match are_calls {
                true => call_of_key(&key).map(Item::Call),
                false => execution_of_key(&key).map(Item::Result),
            };
            let item = item.ok_or_else(|| Damage::Missing("a call's parts".into()))?;
            let route = match item {
                Item::Call(_) => CallRow::from_bytes(value).map(|row| route_of_call(&row)),
                Item::Result(_) => CallMessage::from_bytes(value).map(|row| route_of_result(&row)),
            };
            match route {
                Ok(route) => self.outbox.add(item, route),
                Err(damage) => self.leave_damaged(item.step(), damage.into(), rows)?,
            }
        }
        Ok(())
    }
}

fn route_of_call(row: &CallRow) -> Route {
    let (tenant, flow) = (row.tenant, row.caller);
    Route {
        owner: Owner { tenant, flow },
        to: row.flow.map_or(PartitionId::CATALOG, FlowId::partition),
        depth: row.depth,
    }
}

fn route_of_result(result: &CallMessage) -> Route {
    let tenant = result.tenant;
    let flow = match result.parent.call.item {
        CallId::NOTICE => notice::queue_of_notices(result),
        _ => result.flow.unwrap_or_default(),
    };
    Route {
        owner: Owner { tenant, flow },
        to: result.to(),
        depth: 0,
    }
}
