//! Counts how much the executions of each flow store.
//!
//! The counts are rows, so a new leader continues with them. A batch writes the row of a flow once, however many of its
//! executions have changed. All counts stay in memory: there is one for each flow with executions.

use std::collections::{BTreeMap, BTreeSet};

use tidemill_flow::On;
use tidemill_rows::{
    Stored as _,
    table::{DiskUseRow, ExecutionRow, Message, disk_use_key},
};
use tidemill_types::{ExecutionId, FlowId, PartitionId, StepId, agent::agent_of_account};

use super::Partition;
use crate::{
    NEAR_RESERVE_BYTES_MAX, Owner, Rejection,
    command::{CompleteTask, Outcome, RenewLease},
    disk_shares::visit_sizes,
    write_buffer::{Damage, Rows, WriteBuffer},
};

/// While the steps of a tenant are held, those that have begun may still store this much in a partition. Their work is done,
/// and they may time out if they have to wait.
const HELD_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A result up to this size needs no ration. Each attempt has only one, and its lease and records are about as large.
const SMALL_RESULT_BYTES: usize = 1024;
/// The approximate size of what a checkpoint or a message stores besides its content.
pub(super) const ITEM_BYTES: usize = 256;

#[derive(Debug, Default)]
struct Size {
    bytes: u64,
    /// True if the write buffer does not have the row yet.
    is_changed: bool,
}

/// The large results and checkpoints that wait while the disk is near its reserve.
#[derive(Debug, Default)]
pub(super) struct LargeResults {
    pub are_held: bool,
    /// Their flows begin no steps. Otherwise, each further attempt would repeat its work, wait and time out.
    pub flows: BTreeSet<FlowId>,
    /// True if the held steps do not match `flows` yet.
    pub is_changed: bool,
}

impl LargeResults {
    pub fn hold(&mut self, are_held: bool) {
        self.are_held = are_held;
        if !are_held && !self.flows.is_empty() {
            self.flows.clear();
            self.is_changed = true;
        }
    }

    /// Returns true if these bytes are too many for the space that is left. Their flow then begins no steps.
    pub fn hold_flow_if_large(&mut self, flow: FlowId, bytes: usize) -> bool {
        let is_large = self.are_held && bytes > NEAR_RESERVE_BYTES_MAX;
        if is_large {
            self.is_changed |= self.flows.insert(flow);
        }
        is_large
    }
}

/// Returns the flow of an execution, with its tenant.
pub(super) const fn owner_of(row: &ExecutionRow) -> Owner {
    Owner {
        tenant: row.tenant,
        flow: row.flow,
    }
}

impl Partition {
    /// Rejects further data for an execution in memory while its steps wait for disk space.
    pub(super) fn check_disk(&self, execution: ExecutionId) -> Result<(), Rejection> {
        let owner = owner_of(&self.executions[execution].row);
        if self.held.contains(owner) {
            return Err(Rejection::DiskFull(owner.flow));
        }
        Ok(())
    }

    /// Counts a checkpoint or a result of an execution in memory. Rejects it if the steps of its flow are held, and its tenant
    /// has stored [`HELD_BYTES_MAX`] since then. Near the reserve, also rejects each large one.
    pub(super) fn claim_disk(
        &mut self,
        execution: ExecutionId,
        bytes: usize,
    ) -> Result<(), Rejection> {
        let owner = owner_of(&self.executions[execution].row);
        if self.large_results.hold_flow_if_large(owner.flow, bytes) {
            return Err(Rejection::DiskFull(owner.flow));
        }
        if !self.held.contains(owner) {
            return Ok(());
        }
        if self.has_used_ration(owner) {
            return Err(Rejection::DiskFull(owner.flow));
        }
        *self.stored_while_held.entry(owner).or_default() += bytes;
        Ok(())
    }

    /// Returns true if the tenant has stored [`HELD_BYTES_MAX`] while its steps were held, or too much in all partitions.
    fn has_used_ration(&self, owner: Owner) -> bool {
        if self.held.has_grown(owner.tenant) {
            return true;
        }
        let flows = self.stored_while_held.iter();
        let of_tenant = flows.filter(|(other, _)| other.tenant == owner.tenant);
        of_tenant.map(|(_, stored)| *stored).sum::<usize>() >= HELD_BYTES_MAX
    }

    /// Counts the message of an error edge like a result. Its step has failed, so it is too late to reject it.
    pub(super) fn count_error_message(&mut self, execution: ExecutionId, bytes: usize) {
        let owner = owner_of(&self.executions[execution].row);
        if bytes > SMALL_RESULT_BYTES && self.held.contains(owner) {
            *self.stored_while_held.entry(owner).or_default() += bytes;
        }
    }

    /// Returns true if the message of an error edge must not be stored: it is large, the disk is near its reserve, and the tenant
    /// has used its ration. This stops the failures that cannot wait, such as those of the nodes' own requests.
    pub(super) fn error_message_lacks_space(&self, execution: ExecutionId, bytes: usize) -> bool {
        let owner = owner_of(&self.executions[execution].row);
        let is_large = self.large_results.are_held && bytes > NEAR_RESERVE_BYTES_MAX;
        is_large && self.held.contains(owner) && self.has_used_ration(owner)
    }

    /// Returns true if a step must not end now, because the disk has no space for the copy of its input on an error edge.
    ///
    /// Nearly every end can turn into a failure, for example through the condition of an edge. Unless the failure `is_certain`,
    /// the step waits only after such a copy or a result has used up the space of its flow.
    pub(super) fn error_edge_waits(
        &mut self,
        id: StepId,
        is_certain: bool,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let owner = owner_of(&self.executions[id.execution].row);
        let large = &self.large_results;
        let bytes_max = if self.held.contains(owner) && self.has_used_ration(owner) {
            SMALL_RESULT_BYTES
        } else if large.are_held && (is_certain || large.flows.contains(&owner.flow)) {
            NEAR_RESERVE_BYTES_MAX
        } else {
            return Ok(false);
        };
        if !self.has_error_edge(id) || self.is_ending(id.execution) {
            return Ok(false);
        }
        let bytes = self.input_bytes(id, rows)?;
        self.large_results.hold_flow_if_large(owner.flow, bytes);
        Ok(bytes > bytes_max)
    }

    /// Returns true if a result must wait for disk space. Then this renews its lease, because workers renew only running tasks.
    pub(super) fn postpones(
        &mut self,
        command: &CompleteTask,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let id = command.task.step;
        let is_inside = command.request.is_some() && agent_of_account(&command.account).is_none();
        let may_wait = match is_inside {
            // The workers inside the nodes drop an answer that waits too long, so it waits only to protect the reserve.
            true => self.large_results.are_held && self.stores_large_answer(command),
            false => self.large_results.are_held || self.check_disk(id.execution).is_err(),
        };
        if !may_wait {
            return Ok(false);
        }
        let lease = self
            .work
            .lease_of(id)
            .filter(|lease| lease.account == command.account);
        let Some(token) = lease.map(|lease| lease.token) else {
            return Ok(false);
        };
        let is_last = self.is_last_attempt(id);
        let fails = matches!(&command.outcome, Outcome::Failure(error) if error.fatal || is_last);
        let bytes = result_bytes(command) + self.fan_out_bytes(command);
        if !self.error_edge_waits(id, fails, rows)?
            && (bytes <= SMALL_RESULT_BYTES || self.claim_disk(id.execution, bytes).is_ok())
        {
            return Ok(false);
        }
        let renewal = RenewLease {
            tenant: command.tenant,
            account: command.account.clone(),
            token,
            task: command.task,
            progress: String::new(),
        };
        self.work.renew(&renewal, self.writes.now());
        Ok(true)
    }

    /// Returns approximately how much the steps store that a completion may create. [`result_bytes`] includes one for each message.
    fn fan_out_bytes(&self, command: &CompleteTask) -> usize {
        let (execution, step) = self.executions.step(command.task.step);
        let (on, messages) = match &command.outcome {
            Outcome::Failure(_) => (On::Error, 1),
            outcome => (On::Success, outcome.content().0.len()),
        };
        let edges = execution.node(step.node).outgoing.iter();
        let edges = edges.filter(|edge| execution.plan.edges[edge.index()].on == on);
        messages * edges.count().saturating_sub(1) * ITEM_BYTES
    }

    /// Returns true if a completion would store large messages. Errors do not count: they say what has become of a request.
    fn stores_large_answer(&self, command: &CompleteTask) -> bool {
        let (execution, step) = self.executions.step(command.task.step);
        let node = execution.node(step.node);
        let drops_messages = node.is_detached || node.wait_for.is_some();
        let (messages, _) = command.outcome.content();
        !drops_messages && !messages.is_empty() && result_bytes(command) > NEAR_RESERVE_BYTES_MAX
    }
}

/// Returns approximately how much a completion stores.
fn result_bytes(command: &CompleteTask) -> usize {
    let (messages, rest) = command.outcome.content();
    let of_messages = messages_bytes(messages.iter().map(|output| &output.message));
    let shown = command
        .request
        .as_ref()
        .map_or(0, |request| request.shown.stored_len());
    of_messages + rest + shown + command.log.len()
}

/// Returns approximately how much the messages of a result store.
pub(super) fn messages_bytes<'a>(messages: impl Iterator<Item = &'a Message>) -> usize {
    messages.map(|it| it.stored_len() + ITEM_BYTES).sum()
}

/// The sizes of all flows that have executions.
#[derive(Debug, Default)]
pub(super) struct FlowSizes {
    sizes: BTreeMap<Owner, Size>,
    /// The flows whose rows the write buffer does not have yet.
    changed: Vec<Owner>,
}

impl FlowSizes {
    pub fn recover(partition: PartitionId, rows: &dyn Rows) -> Result<Self, Damage> {
        let mut recovered = Self::default();
        visit_sizes(partition, rows, |owner, bytes| {
            let is_changed = false;
            recovered.sizes.insert(owner, Size { bytes, is_changed });
        })?;
        Ok(recovered)
    }

    /// Notes that an execution of the flow had `before` bytes and now has `after`.
    pub fn change(&mut self, owner: Owner, before: u64, after: u64) {
        if before == after {
            return;
        }
        let size = self.sizes.entry(owner).or_default();
        // Never stop a partition because of a wrong count: it only decides who must wait when the disk is nearly full.
        size.bytes = (size.bytes + after).saturating_sub(before);
        if !size.is_changed {
            size.is_changed = true;
            self.changed.push(owner);
        }
    }

    /// Writes the changed sizes to the write buffer.
    pub fn flush(&mut self, writes: &mut WriteBuffer) {
        for owner in self.changed.drain(..) {
            let key = disk_use_key(owner.tenant, owner.flow);
            match self.sizes.get_mut(&owner) {
                Some(size) if size.bytes > 0 => {
                    size.is_changed = false;
                    writes.put(key, DiskUseRow { bytes: size.bytes }.to_bytes());
                }
                _ => {
                    self.sizes.remove(&owner);
                    writes.delete(key);
                }
            }
        }
    }
}
