//! Executions in memory. An execution is read from its rows when it is first needed.
//! Its changes go into the current batch.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Deref, DerefMut, Index, IndexMut},
    sync::Arc,
};

use bytes::Bytes;
use rustc_hash::FxHashMap;
use tidemill_flow::{Builtin, Plan, PlanNode};
use tidemill_rows::{
    Stored,
    table::{
        ErrorRow, ExecutionRow, ExecutionState, InputRow, Message, StepRow, StepState,
        UnsuccessfulRow, execution_by_flow_key, execution_key, join_of_key, joins_prefix,
        message_key, step_key, unsuccessful_key,
    },
};
use tidemill_types::{
    ExecutionId, Scope, StepId, error::may_have_acted, limits::EXECUTION_DETAILS_BYTES_MAX,
};

use super::{
    Partition, SYSTEM,
    backlog::KeptMessage,
    budget::{Unwritten, fuel_of_rows},
    held_pages::{EARLIER_PAGE_FAILED, Lists},
    joins::{count_at, holds_joins},
    wait_for::{awaits_answer, waits_unconfirmed},
};
use crate::{
    DecideError,
    command::{NotifyEnd, PartitionEffect},
    write_buffer::{Damage, Rows, WriteBuffer},
};

/// An execution in memory, with its steps.
#[derive(Debug)]
pub(super) struct Execution {
    pub row: ExecutionRow,
    pub plan: Arc<Plan>,
    /// Boxed, because the map would take memory for eleven rows at once.
    pub steps: BTreeMap<u32, Box<StepRow>>,
    /// True if some steps are only in their rows, see `kept_steps`.
    pub is_outline: bool,
    /// No step before this number is live.
    pub ended_before: u32,
    /// Messages that later steps need, if there was room for them in memory. All others are read from their rows.
    pub messages: BTreeMap<u32, KeptMessage>,
    /// Messages that have arrived at each `join: all` flow node that has not run yet.
    /// The number of an arrival is its position in the list.
    pub joins: BTreeMap<u32, Vec<InputRow>>,
    pub row_changed: bool,
    /// True if the index of executions by flow still has the old state.
    pub index_changed: bool,
    /// True if the table of executions that did not succeed has a row of this one.
    pub is_unsuccessful: bool,
    pub steps_changed: BTreeSet<u32>,
    /// Number of live steps of each flow node. Flow nodes without live steps have no entry.
    pub live_at: BTreeMap<u32, u32>,
    /// The same for the dead steps that keep a later join waiting.
    pub dead_at: BTreeMap<u32, u32>,
    pub lists: Lists,
    /// Number of live steps that only a timer can continue.
    pub waiting: u32,
    /// Total size of the details of all errors in `steps`.
    pub details_bytes: usize,
    /// Number of inputs of all steps.
    pub inputs: usize,
    /// The part of `row.bytes` that the size of the flow already contains.
    pub counted_bytes: u64,
    /// What to send to a caller that waits for the end.
    /// This is not stored: it is lost when the execution leaves memory.
    pub notify_end: NotifyEnd,
}

/// Approximate size of the row of an execution or a step, with its key and without its texts.
const ROW_BYTES: usize = 160;

/// To read an execution with this number of steps costs about as much as a decision.
const STEPS_READ_CHEAPLY: usize = 32;

/// Approximate size of one input in the row of a step.
const INPUT_BYTES: usize = 20;

/// Approximate size of one earlier attempt in the row of a step, without its message.
const ATTEMPT_BYTES: usize = 50;

/// Estimates the size of a step's row with its key. With `join: all`, a step may have 100,000 inputs.
pub(super) fn step_bytes(step: &StepRow) -> usize {
    let error = step.error.as_ref();
    let error = error.map_or(0, |error| error.message.len() + error.details.len());
    let attempts = step.attempts.iter();
    let attempts: usize = attempts
        .map(|attempt| ATTEMPT_BYTES + attempt.message.len())
        .sum();
    let pieces = step
        .calls
        .as_ref()
        .map_or(0, |calls| calls.piece_starts.len() * size_of::<u32>());
    ROW_BYTES + step.inputs.len() * INPUT_BYTES + step.place.len() + error + attempts + pieces
}

/// Returns the size of the details of a step's error.
fn details_bytes(step: &StepRow) -> usize {
    let error = step.error.as_ref();
    error.map_or(0, |error| error.details.len())
}

/// Returns true if the step is live and only a timer or a called flow can continue it.
fn is_waiting(step: &StepRow) -> bool {
    let is_calling = step.state == StepState::Running && step.calls.is_some();
    is_calling || (step.state.is_live() && step.due_at.is_some())
}

impl Execution {
    /// Returns a flow node of the plan. The index comes from a row of this execution, so it is always valid.
    pub fn node(&self, index: u32) -> &PlanNode {
        &self.plan.nodes[index as usize]
    }

    /// Returns true if nothing can happen to the execution before a timer fires or a client sends a request.
    pub fn only_waits(&self) -> bool {
        // An execution that is ending continues with its next slice almost immediately.
        self.row.ending.is_none() && (self.row.state.is_ended() || self.row.live == self.waiting)
    }

    /// Returns true if it stays in memory while it waits. Otherwise, each timer or answer would read all its steps again.
    pub fn is_worth_keeping(&self) -> bool {
        self.row.steps as usize > STEPS_READ_CHEAPLY && !self.row.state.is_ended()
    }

    /// Returns the number for a new message.
    pub fn next_message(&mut self) -> u32 {
        let number = self.row.messages;
        self.row.messages += 1;
        self.row_changed = true;
        number
    }

    /// Notes that something in the execution's rows had `before` bytes and now has `after`.
    pub fn resize(&mut self, before: usize, after: usize) {
        // What an older release has stored was not counted.
        self.row.bytes = (self.row.bytes + after as u64).saturating_sub(before as u64);
    }

    /// Marks the execution as changed. `touched` and `unwritten` are those of its partition.
    pub fn touch(
        &mut self,
        id: ExecutionId,
        touched: &mut BTreeSet<ExecutionId>,
        unwritten: &mut Unwritten,
    ) {
        self.row.revision += 1;
        self.row_changed = true;
        if touched.insert(id) {
            unwritten.add(self.bytes());
        }
    }

    /// Returns the dead steps in memory with their numbers, in order.
    pub fn dead_steps(&self) -> impl Iterator<Item = (&u32, &StepRow)> {
        let steps = self.steps.iter().map(|(number, step)| (number, &**step));
        steps.filter(|(_, step)| step.state == StepState::Dead)
    }

    /// Returns the dead step that explains a failure: the first one that has not only followed another.
    pub fn cause(&self) -> Option<(&u32, &StepRow)> {
        self.dead_steps().min_by_key(|(_, step)| {
            let error = step.error.as_ref();
            error.is_some_and(|error| error.code == EARLIER_PAGE_FAILED)
        })
    }

    /// Returns the first dead step that may have taken effect. A redrive would repeat it.
    pub fn step_that_may_have_acted(&self) -> Option<(&u32, &StepRow)> {
        self.dead_steps().find(|(_, step)| {
            let error = step.error.as_ref();
            error.is_some_and(|error| may_have_acted(&error.code))
        })
    }

    /// Returns whether the execution must not change the states of flow nodes. They may say which data was handled, and real
    /// executions must still handle it. A called flow that may act on its items does change them, or it would act twice.
    pub fn leaves_states(&self) -> bool {
        self.row.is_trial() || (self.row.serves_trial() && self.acting_nodes().next().is_none())
    }

    /// Returns whether the output of the flows that it calls goes only to a trial.
    pub fn passes_on_to_trial(&self) -> bool {
        let only_calls = || {
            let components = self.acting_nodes().map(|node| node.builtin);
            components.eq([Some(Builtin::Subflow)])
        };
        self.row.is_trial() || (self.row.serves_trial() && only_calls())
    }

    /// Returns the flow nodes that may do more than read.
    fn acting_nodes(&self) -> impl Iterator<Item = &PlanNode> {
        let only_reads = |node: &PlanNode| {
            let has_connection = node.credentials_id.is_some();
            node.keeps_place
                || node
                    .builtin
                    .is_some_and(|own| !own.calls_others(has_connection))
        };
        self.plan.nodes.iter().filter(move |node| !only_reads(node))
    }

    /// Returns a flow node that may have got items from `new`, by itself or from a called flow. No other execution gets them.
    pub fn source_of_new_items(&self) -> Option<&PlanNode> {
        if self.leaves_states() {
            return None;
        }
        let own = if self.is_outline {
            self.plan.nodes.iter().find(|node| node.keeps_place)
        } else {
            self.steps
                .values()
                .filter(|step| step.state == StepState::Succeeded && step.outputs > 0)
                .map(|step| self.node(step.node))
                .find(|node| node.keeps_place)
        };
        own.or_else(|| Some(self.node(self.row.new_items_node?)))
    }

    /// Sets the cause of a failure: the first dead step.
    pub fn note_cause(&mut self) {
        let Some((_, step)) = self.cause() else {
            return;
        };
        let code = step.error.as_ref().map(|error| error.code.clone());
        let node = self.node(step.node).id.to_string();
        (self.row.error_code, self.row.failed_node) = (code.unwrap_or_default(), node);
    }

    /// Drops the details of a step's new error if those of all steps would be too large together. They are read whenever
    /// the execution continues, and other executions wait meanwhile.
    pub fn limit_details(&mut self, step: u32, error: &mut ErrorRow) {
        let replaced = self.steps.get(&step).map_or(0, |step| details_bytes(step));
        let others = self.details_bytes.saturating_sub(replaced);
        if others + error.details.len() > EXECUTION_DETAILS_BYTES_MAX {
            error.details.clear();
        }
    }

    /// Estimates the size of the execution's row.
    pub fn bytes(&self) -> usize {
        let row = &self.row;
        ROW_BYTES
            + row.request_id.len()
            + row.reason.len()
            + row.traceparent.len()
            + row.loops.len() * INPUT_BYTES
    }

    /// Writes the changed rows to the write buffer. Returns the numbers of the changed steps.
    pub fn flush(&mut self, id: ExecutionId, writes: &mut WriteBuffer) -> BTreeSet<u32> {
        let steps_changed = std::mem::take(&mut self.steps_changed);
        for number in steps_changed.iter().copied() {
            if let Some(step) = self.steps.get(&number) {
                writes.put(
                    step_key(StepId {
                        execution: id,
                        step: number,
                    }),
                    step.to_bytes(),
                );
            }
        }
        if std::mem::take(&mut self.row_changed) {
            writes.put(execution_key(id), self.row.to_bytes());
        }
        if std::mem::take(&mut self.index_changed) {
            let state = [self.row.state as u32 as u8];
            writes.put(
                execution_by_flow_key(self.row.flow, id),
                Bytes::copy_from_slice(&state),
            );
            let was_unsuccessful = self.is_unsuccessful;
            self.is_unsuccessful = self.row.state.is_unsuccessful();
            let key = unsuccessful_key(self.row.tenant, id);
            if self.is_unsuccessful {
                writes.put(key, UnsuccessfulRow::from(&self.row).to_bytes());
            } else if was_unsuccessful {
                writes.delete(key);
            }
        }
        steps_changed
    }
}

/// The executions in memory.
///
/// `executions[id]` and [`step`](Self::step) are for code that runs after [`hydrate`](Partition::hydrate) or
/// [`read_step`](Partition::read_step). If something is missing nevertheless, they panic. The actor then reads all rows again, and rejects the command if
/// that happens repeatedly. Without the panic, work would be skipped silently.
#[derive(Debug, Default)]
pub(super) struct Executions(FxHashMap<ExecutionId, Box<Execution>>);

impl Executions {
    /// Returns the oldest executions if there are more than `max`. The search reads all ids, so it makes room for a
    /// twentieth of `max`.
    pub fn excess(&self, max: usize) -> Vec<ExecutionId> {
        if self.len() <= max {
            return Vec::new();
        }
        let mut ids: Vec<_> = self.keys().copied().collect();
        let count = ids.len() - max + max / 20;
        ids.select_nth_unstable(count - 1);
        ids.truncate(count);
        ids.sort_unstable();
        ids
    }

    /// Returns a step with its execution.
    #[track_caller]
    pub fn step(&self, id: StepId) -> (&Execution, &StepRow) {
        let execution = &self[id.execution];
        match execution.steps.get(&id.step) {
            Some(step) => (execution, step),
            None => panic!("step {id} is not in memory"),
        }
    }
}

impl Index<ExecutionId> for Executions {
    type Output = Execution;

    #[track_caller]
    fn index(&self, id: ExecutionId) -> &Execution {
        match self.0.get(&id) {
            Some(execution) => execution,
            None => panic!("execution {id} is not in memory"),
        }
    }
}

impl IndexMut<ExecutionId> for Executions {
    #[track_caller]
    fn index_mut(&mut self, id: ExecutionId) -> &mut Execution {
        match self.0.get_mut(&id) {
            Some(execution) => execution,
            None => panic!("execution {id} is not in memory"),
        }
    }
}

impl Deref for Executions {
    type Target = FxHashMap<ExecutionId, Box<Execution>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Executions {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Partition {
    /// Reads the outline of an execution into memory if necessary. Returns false if the caller sees no such execution.
    pub(super) fn read_outline_for(
        &mut self,
        scope: &Scope,
        id: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<bool, DecideError> {
        if !self.read_outline(id, rows)? {
            return Ok(false);
        }
        let flow = self.executions[id].row.flow;
        Ok(self.flow_seen_by(scope, flow, rows)?.is_some())
    }

    /// Reports a queue entry, a lease or a timer that the caller has dropped, because its step does not exist or has
    /// another state. No way there is known. Other executions go on.
    pub(super) fn report_stray(&mut self, id: StepId) {
        self.effects
            .push(PartitionEffect::RowsContradict { step: id });
        let Some(execution) = self.executions.get(&id.execution) else {
            return;
        };
        if !execution.steps.contains_key(&id.step) && !execution.row.state.is_ended() {
            // It could never end by itself. A failed execution could be redriven, but not without the step.
            let reason = format!(
                "the stored data of step {} is missing: start it again",
                id.step
            );
            self.begin_ending(id.execution, ExecutionState::Cancelled, &reason, SYSTEM, "");
        }
    }

    /// Makes sure that at least the outline of an execution is in memory. Returns false if it does not exist. Also returns false
    /// if its rows are damaged, and sets it aside: all others are intact.
    pub(super) fn read_outline(
        &mut self,
        id: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        if self.executions.contains_key(&id) {
            return Ok(true);
        }
        if id.partition() != self.writes.partition() {
            return Ok(false);
        }
        match self.read_execution(id, rows) {
            Err(damage) if !matches!(damage, Damage::Rows(_)) => {
                let step = StepId {
                    execution: id,
                    step: 0,
                };
                self.leave_damaged(step, damage, rows)?;
                Ok(false)
            }
            found => found,
        }
    }

    fn read_execution(&mut self, id: ExecutionId, rows: &dyn Rows) -> Result<bool, Damage> {
        let Some(row) = self.writes.read::<ExecutionRow>(rows, &execution_key(id))? else {
            return Ok(false);
        };
        let plan = self.plan(row.flow, row.version, rows)?;
        let steps = self.stored_steps(id, 0, usize::MAX, rows)?;
        if let Some(step) = steps
            .values()
            .find(|step| step.node as usize >= plan.nodes.len())
        {
            return Err(Damage::Missing(format!("node {} of {id}", step.node)));
        }
        let mut joins: BTreeMap<u32, Vec<InputRow>> = BTreeMap::new();
        if !row.state.is_ended() || row.dead > 0 {
            for (key, value) in self.writes.scan_prefix(rows, &joins_prefix(id))? {
                let (node, _) =
                    join_of_key(&key).ok_or_else(|| Damage::Missing("a join's node".into()))?;
                joins
                    .entry(node)
                    .or_default()
                    .push(InputRow::from_bytes(value)?);
            }
        }
        let rows_read = 1 + joins.values().map(Vec::len).sum::<usize>();
        let waiting = steps.values().filter(|s| is_waiting(s)).count() as u32;
        let (mut live_at, mut dead_at) = (BTreeMap::new(), BTreeMap::new());
        let mut lists = Lists::default();
        for step in steps.values() {
            let (is_live, holds) = (step.state.is_live(), holds_joins(&plan, step));
            count_at(&mut live_at, step.node, false, is_live);
            count_at(&mut dead_at, step.node, false, holds);
            lists.count(step, [false; 2], [is_live, holds]);
        }
        let details_bytes = steps.values().map(|step| details_bytes(step)).sum();
        let execution = Execution {
            inputs: steps.values().map(|step| step.inputs.len()).sum(),
            is_unsuccessful: row.state.is_unsuccessful(),
            counted_bytes: row.bytes,
            row,
            plan,
            steps,
            is_outline: false,
            ended_before: 0,
            messages: BTreeMap::new(),
            joins,
            row_changed: false,
            index_changed: false,
            steps_changed: BTreeSet::new(),
            live_at,
            dead_at,
            lists,
            waiting,
            details_bytes,
            notify_end: NotifyEnd::No,
        };
        self.executions.insert(id, Box::new(execution));
        self.maybe_idle.push(id);
        self.spend(fuel_of_rows(rows_read));
        Ok(true)
    }

    /// Returns a message of an execution that is in memory. The message itself may have to be read from its row.
    pub(super) fn message(
        &self,
        id: ExecutionId,
        number: u32,
        rows: &dyn Rows,
    ) -> Result<Message, Damage> {
        if let Some(message) = self.executions[id].messages.get(&number) {
            return Ok(message.row().clone());
        }
        self.writes
            .read::<Message>(rows, &message_key(id, number))?
            .ok_or_else(|| Damage::Missing(format!("message {number} of {id}")))
    }

    /// Stores a message and returns its number. Near the reserve, a large one holds the further steps of its flow.
    pub(super) fn add_message(&mut self, id: ExecutionId, message: &Message) -> u32 {
        self.add_encoded_message(id, message.to_bytes())
    }

    /// Like [`add_message`](Self::add_message), for a message whose row is already encoded.
    pub(super) fn add_encoded_message(&mut self, id: ExecutionId, bytes: Bytes) -> u32 {
        let execution = &mut self.executions[id];
        self.large_results
            .hold_flow_if_large(execution.row.flow, bytes.len());
        let number = execution.next_message();
        execution.row.bytes += bytes.len() as u64;
        // The caller's message may be a small slice of a large request, all of which it would keep in memory.
        let message = Message::from_bytes(bytes.clone()).expect("it has just been encoded");
        self.writes.put_fresh(message_key(id, number), bytes);
        // If there is no room in memory, later steps read the message from its row.
        let bytes_max = self.config.messages_kept_bytes_max;
        if let Some(kept) = self.messages_kept.keep(message, bytes_max) {
            execution.messages.insert(number, kept);
        }
        number
    }

    /// Stores a message that no step receives, so it does not stay in memory. It takes the place of the message with the
    /// number `replaced`. Returns its number.
    pub(super) fn put_unread_message(
        &mut self,
        id: ExecutionId,
        replaced: Option<u32>,
        message: &Message,
        rows: &dyn Rows,
    ) -> Result<u32, Damage> {
        let bytes = message.to_bytes();
        let number = replaced.unwrap_or_else(|| self.executions[id].next_message());
        let key = message_key(id, number);
        let before = match replaced {
            Some(_) => self.writes.get(rows, &key)?.unwrap_or_default(),
            None => Bytes::new(),
        };
        self.executions[id].resize(before.len(), bytes.len());
        self.writes.put(key, bytes);
        Ok(number)
    }

    /// Changes a step of an execution that is in memory. The current batch will contain its row.
    pub(super) fn change_step(&mut self, id: StepId, change: impl FnOnce(&mut StepRow)) {
        let execution = &mut self.executions[id.execution];
        let step = execution.steps.get_mut(&id.step);
        let step = step.unwrap_or_else(|| panic!("step {id} is not in memory"));
        let (was_live, was_dead) = (step.state.is_live(), step.state == StepState::Dead);
        let (was_waiting, was_asking) = (is_waiting(step), awaits_answer(step));
        let (details_before, held) = (details_bytes(step), holds_joins(&execution.plan, step));
        let was_unconfirmed = waits_unconfirmed(step);
        change(step);
        let details = details_bytes(step);
        // `touch` sets this revision below.
        step.revision = execution.row.revision + 1;
        let (is_live, is_dead) = (step.state.is_live(), step.state == StepState::Dead);
        let count = |counter: &mut u32, was: bool, is: bool| match (was, is) {
            (true, false) => *counter -= 1,
            (false, true) => *counter += 1,
            _ => {}
        };
        count(&mut execution.row.live, was_live, is_live);
        count(&mut execution.row.dead, was_dead, is_dead);
        count(&mut execution.waiting, was_waiting, is_waiting(step));
        if execution.plan.nodes[step.node as usize].wait_for.is_some() {
            let row = &mut execution.row;
            count(&mut row.awaiting_answer, was_asking, awaits_answer(step));
            let others = row.unconfirmed.saturating_sub(was_unconfirmed.into());
            row.unconfirmed = others + u32::from(waits_unconfirmed(step));
        }
        count_at(&mut execution.live_at, step.node, was_live, is_live);
        let holds = holds_joins(&execution.plan, step);
        count_at(&mut execution.dead_at, step.node, held, holds);
        execution
            .lists
            .count(step, [was_live, held], [is_live, holds]);
        if is_live {
            execution.ended_before = execution.ended_before.min(id.step);
        } else if was_live {
            for input in &step.inputs {
                // Other steps with the same input read it from its row.
                execution.messages.remove(&input.message);
            }
        }
        if execution.steps_changed.insert(id.step) {
            self.unwritten.add(step_bytes(step));
        } else if let Some(error) = &step.error {
            // The error may be new, so its size was not counted before.
            self.unwritten.bytes += error.message.len() + error.details.len();
        }
        if details != details_before {
            execution.details_bytes = execution.details_bytes + details - details_before;
            execution.resize(details_before, details);
        }
        execution.touch(id.execution, &mut self.touched, &mut self.unwritten);
    }
}
