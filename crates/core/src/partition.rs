//! The decider of a partition: executions, steps, tasks, leases, timers and armed flows.
//!
//! It keeps recently used executions, queues, leases, worker sessions, near timers and compiled plans in memory. A new
//! leader can rebuild all of it. [`recover`](Decider::recover) reads the queues and leases from rows, other rows are
//! read when they are needed, and gateways report their worker sessions again.
//!
//! Each command has its own file, to which `commands` passes it. Code that several commands share is in `steps`,
//! `routing`, `failure` and `work`.

mod activity;
mod alerts;
mod answer;
mod armed;
mod aside;
mod backlog;
mod budget;
mod builtin;
mod calls;
mod cancel;
mod checkpoints;
mod commands;
mod complete;
mod concurrency;
mod config;
mod copies;
mod delete;
mod disk_use;
mod ending;
mod error_edges;
mod execution;
mod failure;
mod fan_outs;
mod forget;
mod held_pages;
mod input;
mod joins;
mod kept_steps;
mod lane;
mod logs;
mod node_state;
mod plans;
mod ready;
mod recover;
mod redrive;
mod remember;
mod repair;
mod respond;
mod retire;
mod routing;
mod schedule;
mod served;
mod set_back;
mod signal;
mod start;
mod state_ids;
mod steps;
mod subject;
mod telling;
mod timers;
mod transform;
mod trial;
mod wait_for;
mod work;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidemill_rows::{EncodedBatch, Epoch, journal::NewRecord};
use tidemill_types::{
    ExecutionId, FlowId, PartitionId, StepId, Timestamp,
    level::{Feature, Levels},
    limits::{EXECUTIONS_HYDRATED_MAX, OUTAGE_MS_MAX},
    text::truncate,
};

use self::{
    activity::Activity,
    alerts::Alerts,
    armed::ArmedFlow,
    aside::concerns_one,
    backlog::MessagesKept,
    budget::Unwritten,
    builtin::FEW_STEPS_PART,
    calls::Outbox,
    concurrency::Lines,
    disk_use::{FlowSizes, owner_of},
    error_edges::FailedStep,
    execution::Executions,
    fan_outs::FanOuts,
    forget::Removal,
    node_state::FlowNodesWithoutState,
    plans::Plans,
    ready::Ready,
    timers::Timers,
    work::Work,
};
pub use self::{
    backlog::Backlog,
    budget::BatchLimits,
    checkpoints::has_attempt,
    config::PartitionConfig,
    copies::replacement_of,
    logs::attempt_log,
    subject::{Forecast, Subject},
    transform::{ExpressionProblem, try_expression},
    wait_for::hide_address_keys,
};
use crate::{
    Culprit, DecideError, Decider, HeldSteps, Lane, Owner,
    command::{CompletionStatus, PartitionCommand, PartitionEffect, PartitionReply},
    journal::ChangeJournal,
    jumps::Jumps,
    quarantine::{Aside, contain},
    write_buffer::{Damage, Rows, WriteBuffer},
};

/// The state of one partition on its leader.
#[derive(Debug)]
pub struct Partition {
    config: PartitionConfig,
    writes: WriteBuffer,
    flows: BTreeMap<FlowId, ArmedFlow>,
    plans: Plans,
    executions: Executions,
    /// Number of steps that were created or read since `release_steps` has last counted them.
    steps_added: usize,
    /// Executions with changes that are not in the write buffer yet.
    touched: BTreeSet<ExecutionId>,
    /// Number and estimated size of the changed rows of `touched`.
    unwritten: Unwritten,
    /// Work done for the current batch, in fuel.
    fuel_spent: u64,
    /// Maximum number of rows in a batch, while commits are slow.
    rows_max: usize,
    /// True after the log has rejected a batch as too large. Each batch then accepts only one item.
    one_item: bool,
    /// The steps that may not begin, because the disk is nearly full.
    held: HeldSteps,
    /// The part of them that the node has asked for.
    held_by_node: HeldSteps,
    large_results: disk_use::LargeResults,
    /// The bytes of checkpoints and results that each flow has stored since its steps are held.
    stored_while_held: BTreeMap<Owner, usize>,
    /// Number of calls of `tick`. It decides which kind of work goes first.
    ticks: usize,
    /// The level of the cluster, see [`Levels`].
    level: u32,
    /// The time of this leader's first decision.
    leads_since: Option<Timestamp>,
    /// True if a batch was full before all free workers had tasks.
    dispatch_waits: bool,
    /// Executions that were read into memory or written to the batch. `release_idle` removes those that only wait.
    maybe_idle: Vec<ExecutionId>,
    /// Pending steps of built-in components. They need no worker, so they can run immediately.
    builtins: Ready,
    fan_outs: FanOuts,
    work: Work,
    /// Pending steps for further pages that are not in `work` yet, see `release_pages`.
    held_pages: BTreeMap<ExecutionId, held_pages::HeldPages>,
    /// The executions of flows with `concurrency`, by key.
    lines: Lines,
    /// True after the first start of another tenant than `default`. Then no tenant may fill the whole backlog.
    has_tenants: bool,
    stateless: FlowNodesWithoutState,
    activity: Activity,
    alerts: Alerts,
    aside: Aside,
    flow_sizes: FlowSizes,
    timers: Timers,
    /// Schedules that could not start anything when they were due, with the reason.
    schedules_waited: BTreeMap<FlowId, String>,
    jumps: Jumps,
    /// The key of the next timer to correct, after the partition's time was set back.
    correct_from: Option<Vec<u8>>,
    /// Steps that have just failed for good, and have not followed their error edges yet.
    failed: VecDeque<FailedStep>,
    /// Scheduled executions that have ended during the current command, with their flows.
    ended_scheduled: Vec<(ExecutionId, FlowId)>,
    /// Deleted flows whose executions or other rows are being removed.
    removals: BTreeMap<FlowId, Removal>,
    messages_kept: MessagesKept,
    outbox: Outbox,
    effects: Vec<PartitionEffect>,
}

impl Decider for Partition {
    type Config = PartitionConfig;
    type Command = PartitionCommand;
    type Reply = PartitionReply;
    type Effect = PartitionEffect;

    fn recover(
        config: PartitionConfig,
        partition: PartitionId,
        time: Timestamp,
        rows: &dyn Rows,
    ) -> Result<Self, Damage> {
        let mut recovered = Self {
            writes: WriteBuffer::recover(partition, time, config.journal_salts, rows)?,
            config,
            flows: BTreeMap::new(),
            plans: Plans::default(),
            executions: Executions::default(),
            steps_added: 0,
            touched: BTreeSet::new(),
            unwritten: Unwritten::default(),
            fuel_spent: 0,
            rows_max: usize::MAX,
            one_item: false,
            held: HeldSteps::None,
            held_by_node: HeldSteps::None,
            large_results: disk_use::LargeResults::default(),
            stored_while_held: BTreeMap::new(),
            ticks: 0,
            level: Levels::KNOWN.max,
            leads_since: None,
            dispatch_waits: false,
            maybe_idle: Vec::new(),
            builtins: Ready::default(),
            fan_outs: FanOuts::default(),
            work: Work::default(),
            held_pages: BTreeMap::new(),
            lines: Lines::default(),
            has_tenants: false,
            stateless: FlowNodesWithoutState::default(),
            activity: Activity::default(),
            alerts: Alerts::default(),
            aside: Aside::default(),
            flow_sizes: FlowSizes::recover(partition, rows)?,
            timers: Timers::default(),
            schedules_waited: BTreeMap::new(),
            jumps: Jumps::default(),
            correct_from: None,
            failed: VecDeque::new(),
            ended_scheduled: Vec::new(),
            removals: BTreeMap::new(),
            messages_kept: MessagesKept::default(),
            outbox: Outbox::default(),
            effects: Vec::new(),
        };
        recovered.aside = Aside::recover(&recovered.writes, &recovered.config.build, rows)?;
        recovered.recover_work(rows)?;
        recovered.recover_calls(rows)?;
        recovered.recover_lines(rows)?;
        recovered.recover_alerts(rows)?;
        recovered.jumps = Jumps::recover(&recovered.writes, rows)?;
        recovered.recover_correction(rows)?;
        Ok(recovered)
    }

    fn set_level(&mut self, level: u32) {
        self.level = level;
    }

    fn handle(
        &mut self,
        command: PartitionCommand,
        now: Timestamp,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        self.advance(now);
        // Everything in memory depends on the former time.
        let is_last = matches!(command, PartitionCommand::SetTimeBack { .. });
        let is_of_one = concerns_one(&command);
        let before = (self.batch_len(), self.batch_bytes());
        let had_steps = self.builtins.has_next();
        let mut reply = self.carry_out(command, rows);
        if is_of_one && reply.is_err() {
            let after = (self.batch_len(), self.batch_bytes());
            reply = contain(reply, after == before);
        }
        if is_last || matches!(reply, Err(DecideError::Damaged(_))) {
            return reply;
        }
        self.follow_error_edges(rows)?;
        self.free_leases(rows)?;
        if had_steps {
            // All waiting steps would fill the batch, and each command would need a batch of its own. `tick` runs the rest.
            self.run_few_builtins(rows)?;
        } else {
            self.run_cheap_builtins(rows)?;
        }
        self.pass_turns(FEW_STEPS_PART, rows)?;
        self.start_queued(rows)?;
        self.dispatch(rows)?;
        self.note_ends(rows)?;
        self.send_calls(rows)?;
        self.count_activity(rows)?;
        self.release_fan_outs();
        if self.touched.is_empty() {
            self.release_idle();
            self.release_steps();
        }
        reply
    }

    fn new_work(command: &PartitionCommand) -> Option<Owner> {
        match lane::of(command) {
            Lane::NewWork(owner) => Some(owner),
            _ => None,
        }
    }

    fn lane(command: &PartitionCommand) -> Lane {
        lane::of(command)
    }

    fn clock_jumped(by_ms: u64) -> Option<PartitionCommand> {
        Some(PartitionCommand::ClockJumped { by_ms })
    }

    fn change_journal(change: ChangeJournal) -> Option<PartitionCommand> {
        Some(PartitionCommand::ChangeJournal(change))
    }

    fn culprit(&self, rows: &dyn Rows) -> Option<Culprit> {
        self.find_culprit(rows)
    }

    fn owner_of_culprit(&self, culprit: Culprit, rows: &dyn Rows) -> Option<Owner> {
        self.find_culprit_owner(culprit, rows)
    }

    fn leave_alone(&mut self, culprit: Culprit) {
        self.skip_from_now_on(culprit);
    }

    fn tick(&mut self, now: Timestamp, rows: &dyn Rows) -> Result<(), Damage> {
        self.advance(now);
        // The kinds of work take turns at going first, so that a large amount of one kind does not delay the others.
        self.ticks = self.ticks.wrapping_add(1);
        match self.ticks % 4 {
            1 => self.expire_leases(rows)?,
            2 => {
                self.free_leases(rows)?;
                self.pass_turns(2, rows)?;
            }
            3 => {
                self.run_builtins(rows)?;
                self.dispatch(rows)?;
            }
            _ => {
                self.watch_flows(rows)?;
                self.resend_calls(rows)?;
            }
        }
        self.correct_timers(rows)?;
        self.fire_timers(rows)?;
        self.fail_overdue(rows)?;
        self.expire_leases(rows)?;
        self.free_leases(rows)?;
        self.run_builtins(rows)?;
        self.pass_turns(1, rows)?;
        self.start_queued(rows)?;
        self.dispatch(rows)?;
        self.note_ends(rows)?;
        self.watch_flows(rows)?;
        self.resend_calls(rows)?;
        self.release_fan_outs();
        self.count_activity(rows)?;
        if self.touched.is_empty() {
            self.release_steps();
        }
        Ok(())
    }

    fn next_due(&self) -> Option<Timestamp> {
        let has_steps = self.builtins.has_next() || self.dispatch_waits || self.lines.has_due();
        if (has_steps && !self.holds_all_steps()) || self.correct_from.is_some() {
            return Some(self.writes.now());
        }
        let later = self.writes.now().plus_millis(HOLD_MS);
        let held = (!matches!(self.held, HeldSteps::None)).then_some(later);
        let calls = self.outbox.next_due(self.writes.now());
        [
            held,
            calls,
            self.alerts.next_due(self.writes.now()),
            self.lines.next_due(),
            self.fan_outs.next_due(),
            self.timers.next_due(),
            self.work.next_deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn has_batch(&self) -> bool {
        self.writes.has_changes() || !self.touched.is_empty()
    }

    fn batch_len(&self) -> usize {
        self.writes.pending_len() + self.unwritten.rows
    }

    fn batch_bytes(&self) -> usize {
        self.writes.pending_bytes() + self.unwritten.bytes
    }

    fn has_room(&self) -> bool {
        Self::has_room(self)
    }

    fn limit_rows(&mut self, rows_max: usize) {
        self.rows_max = rows_max;
    }

    fn limit_to_one_item(&mut self, is_limited: bool) {
        self.one_item = is_limited;
    }

    fn was_busy(&mut self, ms: u64) {
        self.work.pause_leases(ms);
    }

    fn hold_large_results(&mut self, is_held: bool) {
        self.large_results.hold(is_held);
    }

    fn hold_steps(&mut self, held: HeldSteps) {
        let is_changed = std::mem::take(&mut self.large_results.is_changed);
        if !is_changed && held.is_same(&self.held_by_node) {
            return;
        }
        self.held_by_node = held;
        let held = self.held_by_node.with(&self.large_results.flows);
        self.builtins.release_held();
        self.timers.release_held(&held);
        let is_holding = !matches!(held, HeldSteps::None);
        self.work.hold_others(is_holding);
        self.dispatch_waits |= self.work.may_match();
        self.stored_while_held
            .retain(|owner, _| held.contains(*owner));
        self.held = held;
        self.release_fan_outs();
    }

    fn take_batch(&mut self, epoch: Epoch, seq: u64) -> Result<EncodedBatch, Damage> {
        debug_assert!(self.failed.is_empty(), "a failed step has not ended");
        self.flush();
        self.release_steps();
        Ok(self.writes.take(epoch, seq))
    }

    fn take_effects(&mut self) -> Vec<PartitionEffect> {
        // The current batch was taken or is empty, so the next one begins here.
        self.fuel_spent = 0;
        std::mem::take(&mut self.effects)
    }

    fn applied(&mut self, seq: u64) {
        self.writes.applied(seq);
    }

    fn now(&self) -> Timestamp {
        self.writes.now()
    }
}

impl Partition {
    /// Returns true if no step at all may begin.
    const fn holds_all_steps(&self) -> bool {
        matches!(self.held, HeldSteps::All(_))
    }

    /// Sets the time for the next decisions.
    fn advance(&mut self, now: Timestamp) {
        let before = self.writes.now();
        self.writes.advance(now);
        if self.leads_since.is_none() {
            let now = self.writes.now();
            self.leads_since = Some(now);
            // Without a leader, nobody could renew a lease or report a result. A longer time is a jump of the clock, see
            // `clock_jumped`.
            let without_leader = now.millis_since(before);
            if without_leader <= OUTAGE_MS_MAX {
                self.work.pause_leases(without_leader);
            }
        }
    }

    /// Writes changed executions to the write buffer, and then calls `release_idle`.
    fn flush(&mut self) {
        self.unwritten = Unwritten::default();
        for id in std::mem::take(&mut self.touched) {
            let execution = &mut self.executions[id];
            if self.level < Feature::DiskUse.level() {
                execution.row.bytes = execution.counted_bytes;
            }
            let (before, bytes) = (execution.counted_bytes, execution.row.bytes);
            execution.counted_bytes = bytes;
            let owner = owner_of(&execution.row);
            self.flow_sizes.change(owner, before, bytes);
            let steps = execution.flush(id, &mut self.writes);
            self.effects.push(PartitionEffect::Changed {
                execution: id,
                state: execution.row.state,
                steps,
            });
            self.maybe_idle.push(id);
        }
        self.activity.flush(&mut self.writes);
        self.flow_sizes.flush(&mut self.writes);
        self.release_idle();
    }

    /// Removes the small executions from memory that have no unwritten changes and only wait for a timer or a request.
    /// If there are still too many, removes more of them.
    fn release_idle(&mut self) {
        for id in std::mem::take(&mut self.maybe_idle) {
            // An execution may be listed twice, or have been removed since then.
            let only_waits = self.executions.get(&id).is_some_and(|it| it.only_waits());
            if only_waits && !self.touched.contains(&id) {
                if self.executions[id].is_worth_keeping() {
                    self.executions[id].messages.clear();
                    continue;
                }
                let gone = self.executions.remove(&id);
                self.skip_notification(id, gone);
            }
        }
        if self.touched.is_empty() {
            for id in self.executions.excess(EXECUTIONS_HYDRATED_MAX) {
                let gone = self.executions.remove(&id);
                self.skip_notification(id, gone);
            }
            if self.plans.take_overflow() {
                self.release_holders_of_plans();
            }
        }
    }

    /// Adds a journal record about an execution. Replaces the hash of a message by its keyed hash.
    fn record_execution(&mut self, id: ExecutionId, record: NewRecord<'_>) {
        let row = &self.executions[id].row;
        self.writes.record(&NewRecord {
            tenant: row.tenant,
            flow: Some(row.flow),
            execution: Some(id),
            version: row.version,
            payload_hash: record.payload_hash.and_then(|hash| row.keyed_hash(hash)),
            ..record
        });
    }

    /// Adds a journal record about a step. Replaces the hash of a message by its keyed hash.
    /// It omits the flow and the version, which are in the execution's first record.
    fn record_step(&mut self, id: StepId, record: NewRecord<'_>) {
        let (execution, step) = self.executions.step(id);
        let row = &execution.row;
        self.writes.record(&NewRecord {
            tenant: row.tenant,
            execution: Some(id.execution),
            step: id.step + 1,
            attempt: step.attempt,
            node: &execution.node(step.node).id,
            payload_hash: record.payload_hash.and_then(|hash| row.keyed_hash(hash)),
            ..record
        });
    }

    /// Marks an execution as changed, so that the current batch will contain its row.
    fn touch(&mut self, id: ExecutionId) {
        self.executions[id].touch(id, &mut self.touched, &mut self.unwritten);
    }
}

/// The actor in journal records of changes that the server makes by itself.
const SYSTEM: &str = "system";
/// Time between two looks whether held steps may begin.
const HOLD_MS: u64 = 500;

/// Truncates a text to `bytes_max` bytes or a little less, so that no character is split.
fn cut(mut text: String, bytes_max: usize) -> String {
    truncate(&mut text, bytes_max);
    text
}

/// Creates the answer to a completion with invalid content.
fn invalid(reason: impl Into<String>) -> CompletionStatus {
    CompletionStatus::Invalid(reason.into())
}

#[cfg(test)]
mod tests;
