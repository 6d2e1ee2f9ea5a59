//! Timers. All of them are stored in rows, ordered by due time. Those that are due soon are also in memory.
//!
//! When a timer is due, it joins a queue in which tenants take turns, and within each tenant its flows. So a tenant with
//! hundreds of fast schedules, or with a million steps that wait for the same moment, does not delay the timers of others.

mod ahead;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidemill_rows::{
    Key,
    journal::{NewRecord, kind},
    table::{
        ExecutionState, SignalKind, StepState, Timer, TimerKind, owner_of_timer_value,
        request_timer_value, signal_of_key, timer_key, timer_key_in, timer_of_key, timer_value,
    },
};
use tidemill_types::{ExecutionId, FlowId, Timestamp, limits::TIMERS_LOADED_MAX};

use self::ahead::Ahead;
use super::{Partition, SYSTEM, budget::fuel_of_rows, disk_use::owner_of};
use crate::{
    Culprit, HeldSteps, Owner, TenantTurns,
    write_buffer::{Damage, Rows, WriteBuffer},
};

/// How far ahead timers are read into memory. A longer time needs more memory, a shorter time more reads.
const HORIZON_MS: u64 = 60_000;
/// The reason in the ledger for occurrences that waited because of the disk.
const DISK_FULL: &str = "the disk was nearly full";
/// Pause between two slices of a long operation. The leader does other work meanwhile.
pub(super) const SLICE_PAUSE_MS: u64 = 1;

/// Time until a schedule that may not start anything tries again.
const BUSY_PAUSE_MS: u64 = 500;
/// While the leader searches behind a mass of timers, these get one of this many parts of a batch. Short turns let the
/// search end sooner.
const PARTS_WHILE_READING: usize = 8;

/// The timers that are in memory.
#[derive(Debug)]
pub(super) struct Timers {
    /// Timers that have not joined `turns` yet, with their owners. All timers before `boundary` are in memory, and of the
    /// later ones some timers of flows.
    near: BTreeMap<Timer, Owner>,
    /// This is a timer and not a time, because a million timers may be due at the same time.
    boundary: Timer,
    /// True if there may be more timers in rows, from `boundary` on.
    has_more: bool,
    /// Due timers. Some of them may have been removed since they joined.
    turns: TenantTurns<Timer>,
    /// The timers in `turns` that were not removed.
    due: BTreeSet<Timer>,
    /// Timers of schedules that may not start anything at present.
    busy: BTreeMap<Timer, Owner>,
    /// Due timers that wait for space on the disk.
    held: BTreeMap<Timer, Owner>,
    /// When the timers in `busy` join `turns` again.
    busy_until: Timestamp,
    ahead: Ahead,
}

/// Stored timers with their owners, in the order of their rows.
struct Page {
    timers: Vec<(Timer, Owner)>,
    /// The first timer that did not fit.
    next: Option<Timer>,
}

impl Page {
    /// Reads at most `limit` timers from `from` (inclusive) to `to` (exclusive).
    fn read(
        writes: &WriteBuffer,
        rows: &dyn Rows,
        from: Timer,
        to: Timer,
        limit: usize,
    ) -> Result<Self, Damage> {
        let [from, to] = [from, to].map(|timer| timer_key_in(writes.partition(), &timer));
        // Read one more than needed, to know whether there are more.
        let found = writes.scan(rows, &from, &to, limit + 1)?;
        let mut timers = Vec::with_capacity(found.len());
        for (key, value) in &found {
            let timer =
                timer_of_key(key).ok_or_else(|| Damage::Missing("a timer's parts".into()))?;
            let owner = owner_of_timer_value(value).map(|(tenant, flow)| Owner { tenant, flow });
            timers.push((timer, owner.unwrap_or_default()));
        }
        let next = timers.get(limit).map(|(timer, _)| *timer);
        timers.truncate(limit);
        Ok(Self { timers, next })
    }
}

impl Default for Timers {
    fn default() -> Self {
        Self {
            near: BTreeMap::new(),
            boundary: first_of(Timestamp(i64::MIN)),
            has_more: true,
            turns: TenantTurns::default(),
            due: BTreeSet::new(),
            busy: BTreeMap::new(),
            held: BTreeMap::new(),
            busy_until: Timestamp::default(),
            ahead: Ahead::default(),
        }
    }
}

/// Returns a value that sorts before all timers with this due time.
pub(super) fn first_of(due: Timestamp) -> Timer {
    Timer::of_execution(TimerKind::Retry, ExecutionId([0; 16]), due)
}

/// Returns the execution or flow to blame if the decider fails on a timer.
pub(super) fn culprit_of(timer: Timer) -> Culprit {
    let id = timer.step.execution;
    if timer.kind.is_of_flow() {
        Culprit::Flow(FlowId(id.0))
    } else {
        Culprit::Execution(id)
    }
}

/// Returns the queue in which a due timer of an execution waits for its turn.
fn queue_of(timer: Timer, owner: Owner) -> Owner {
    match timer.kind {
        // To delete old executions must not delay the work of their flow.
        TimerKind::Retire | TimerKind::ForgetRequest => Owner {
            flow: FlowId::default(),
            ..owner
        },
        _ => owner,
    }
}

impl Timers {
    /// Returns when the next timer is due, or when more timers must be read from rows.
    pub fn next_due(&self) -> Option<Timestamp> {
        let due = self.due.first().map(|timer| timer.due);
        let near = self.near.first_key_value().map(|(timer, _)| timer.due);
        let load_at = self.has_more.then_some(self.boundary.due);
        let busy_until = (!self.busy.is_empty()).then_some(self.busy_until);
        let all = [due, near, load_at, busy_until];
        all.into_iter().flatten().min()
    }

    /// Adds a timer to memory if it is before `boundary`. The caller writes its row.
    fn add(&mut self, timer: Timer, owner: Owner) {
        if timer >= self.boundary {
            self.has_more = true;
            // A million steps may wait for the same moment. A schedule must not wait until all of them are read.
            if !timer.kind.is_of_flow() {
                self.ahead.pass(timer, queue_of(timer, owner));
                return;
            }
        }
        self.near.insert(timer, owner);
        // Too many timers are in memory. Drop the later half. It is read again when it is due.
        if self.near.len() > 2 * TIMERS_LOADED_MAX
            && let Some(middle) = self.near.keys().nth(TIMERS_LOADED_MAX).copied()
        {
            self.near.split_off(&middle);
            self.boundary = middle.min(self.boundary);
            self.has_more = true;
            self.ahead = Ahead::default();
        }
    }

    /// Takes the timers that were read from `boundary` on, as far as they are due soon.
    fn load(&mut self, page: Page, now: Timestamp) {
        let until = first_of(now.plus_millis(HORIZON_MS));
        let mut next = page.next;
        for (timer, owner) in page.timers {
            if timer >= until {
                next = Some(timer);
                break;
            }
            self.near.insert(timer, owner);
        }
        self.has_more = next.is_some();
        self.boundary = next.map_or(until, |next| next.min(until));
    }

    fn remove(&mut self, timer: Timer) {
        // Its entry in `turns` stays, because searching a long queue would take too long.
        self.due.remove(&timer);
        self.near.remove(&timer);
        self.busy.remove(&timer);
        self.held.remove(&timer);
    }

    /// Lets a due timer join the turns.
    fn join(&mut self, timer: Timer, owner: Owner) {
        if self.due.insert(timer) {
            self.turns.push(owner, timer);
        }
    }

    /// Returns the next due timer of the owner whose turn it is.
    fn pop(&mut self) -> Option<Timer> {
        loop {
            let timer = self.turns.pop()?;
            if self.due.remove(&timer) {
                return Some(timer);
            }
        }
    }

    /// Lets the timers of schedules try again that could not start anything.
    fn retry_busy(&mut self, now: Timestamp) {
        if now >= self.busy_until {
            for (timer, owner) in std::mem::take(&mut self.busy) {
                self.join(timer, owner);
            }
        }
    }

    /// Lets the timers try again that wait for space, unless their owners are still held.
    pub fn release_held(&mut self, held: &HeldSteps) {
        let free: BTreeMap<_, _>;
        (self.held, free) = std::mem::take(&mut self.held)
            .into_iter()
            .partition(|(_, owner)| held.contains(*owner));
        for (timer, owner) in free {
            self.join(timer, owner);
        }
    }

    /// Returns true if timers must be read from rows before a later one can fire.
    fn must_load(&self, now: Timestamp) -> bool {
        let is_later = |timer: &Timer| *timer >= self.boundary;
        self.has_more
            && now >= self.boundary.due
            && self.due.first().is_none_or(is_later)
            && self.near.keys().next().is_none_or(is_later)
    }
}

impl Partition {
    #[cfg(test)]
    pub(super) fn timers_in_memory(&self) -> usize {
        self.timers.near.len() + self.timers.due.len()
    }

    /// Finds the next timer that is only in rows, however late it is. Otherwise, `next_due` names a time each minute, to
    /// look for it. For callers whose time is virtual: a leader would keep too many timers in memory.
    ///
    /// # Errors
    /// [`Damage`] if rows are inconsistent.
    pub fn find_next_timer(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let (from, end) = (self.timers.boundary, first_of(Timestamp(i64::MAX)));
        if let Some(next) = Page::read(&self.writes, rows, from, end, 0)?.next {
            self.timers.boundary = next;
        }
        Ok(())
    }

    pub(super) fn add_timer(&mut self, timer: Timer) {
        let (owner, value) = match self.executions.get(&timer.step.execution) {
            Some(execution) => {
                let owner = owner_of(&execution.row);
                (owner, timer_value(owner.tenant, owner.flow))
            }
            None => (Owner::default(), Bytes::new()),
        };
        self.writes.put_fresh(timer_key(&timer), value);
        self.timers.add(timer, owner);
    }

    /// Adds a timer of a flow that may already exist.
    pub(super) fn add_repeated_timer(&mut self, timer: Timer) {
        // Do not use `put_fresh`: an earlier batch may have written the same row.
        // If the timer fires within this batch, that row must be deleted too.
        self.writes.put(timer_key(&timer), Bytes::new());
        self.timers.add(timer, Owner::default());
    }

    /// Adds the timer that removes the request with this key. The owner's execution no longer exists.
    pub(super) fn add_request_timer(&mut self, timer: Timer, owner: Owner, request: &Key) {
        let value = request_timer_value(owner.tenant, owner.flow, request);
        self.writes.put(timer_key(&timer), value);
        self.timers.add(timer, owner);
    }

    pub(super) fn remove_timer(&mut self, timer: Timer) {
        self.writes.delete(timer_key(&timer));
        self.timers.remove(timer);
    }

    /// Fires due timers until the batch is full. If built-in steps are waiting, leaves half of the room to them.
    pub(super) fn fire_timers(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        self.timers.retry_busy(self.writes.now());
        if !self.has_room() {
            return Ok(());
        }
        let before = self.batch_used();
        self.collect_due(rows)?;
        let read = |from, to, limit| Page::read(&self.writes, rows, from, to, limit);
        let is_reading = self.timers.read_ahead(self.writes.now(), &read)?;
        while self.has_room()
            && (!self.builtins.has_next() || self.has_used_at_most(2, before))
            && (!is_reading || self.has_used_at_most(PARTS_WHILE_READING, before))
        {
            self.collect_due(rows)?;
            let Some(timer) = self.timers.pop() else {
                return Ok(());
            };
            self.work_on(culprit_of(timer), |partition| {
                partition.fire_due(timer, rows)
            })?;
            self.follow_error_edges(rows)?;
        }
        Ok(())
    }

    /// Lets all timers in memory join the turns that are due. Reads more only when none before the boundary is left.
    fn collect_due(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let now = self.writes.now();
        if self.timers.must_load(now) {
            let (from, end) = (self.timers.boundary, first_of(Timestamp(i64::MAX)));
            let page = Page::read(&self.writes, rows, from, end, TIMERS_LOADED_MAX)?;
            self.timers.load(page, now);
        }
        while let Some(next) = self.timers.near.first_entry()
            && next.key().due <= now
        {
            let (timer, owner) = next.remove_entry();
            if timer.kind.is_of_flow() {
                let flow = FlowId(timer.step.execution.0);
                self.work_on(Culprit::Flow(flow), |partition| {
                    let owner = partition.owner_of_flow(flow, rows)?;
                    partition.timers.join(timer, owner);
                    Ok(())
                })?;
                continue;
            }
            self.timers.join(timer, queue_of(timer, owner));
        }
        Ok(())
    }

    /// Returns a flow with its tenant, from memory if possible.
    fn owner_of_flow(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<Owner, Damage> {
        let known = self.known_flow(flow, rows)?;
        let tenant = known.map_or_else(Default::default, |known| known.row.tenant);
        Ok(Owner { tenant, flow })
    }

    /// Fires a timer, unless its row must stay.
    fn fire_due(&mut self, timer: Timer, rows: &dyn Rows) -> Result<(), Damage> {
        let id = timer.step.execution;
        let stays = match timer.kind {
            // The schedule continues from there.
            TimerKind::Occurrence => {
                let flow = FlowId(id.0);
                self.is_paused(flow, rows)? || self.waits_for_room(timer, flow, rows)?
            }
            TimerKind::Backfill => self.waits_for_room(timer, FlowId(id.0), rows)?,
            // The retention needs only one row of the execution, and its request none.
            TimerKind::Retire | TimerKind::ForgetRequest => false,
            kind => !kind.is_of_flow() && !self.is_readable(id, rows)?,
        };
        if stays || self.waits_for_space(timer, rows)? || self.undo_correction(timer, rows)? {
            return Ok(());
        }
        self.fire(timer, rows)
    }

    /// Holds a timer that may store messages, while the steps of its flow are held. Thousands of steps can each store a signal,
    /// or a copy of their input.
    fn waits_for_space(&mut self, timer: Timer, rows: &dyn Rows) -> Result<bool, Damage> {
        let id = timer.step.execution;
        let owner = match timer.kind {
            _ if matches!(self.held, HeldSteps::None) => None,
            TimerKind::Wait if self.read_outline(id, rows)? => {
                Some(owner_of(&self.executions[id].row))
            }
            TimerKind::ForgetRequest => self
                .request_of_timer(timer, rows)?
                .filter(|(_, key)| matches!(signal_of_key(key), Some((SignalKind::OnWay, _))))
                .map(|(owner, _)| owner),
            _ => None,
        };
        let Some(owner) = owner.filter(|owner| self.held.contains(*owner)) else {
            return Ok(false);
        };
        self.spend(fuel_of_rows(1));
        self.timers.held.insert(timer, owner);
        Ok(true)
    }

    /// Lets a schedule wait while a request could not start its flow either. Nothing is written meanwhile, and `catchUp`
    /// decides later which of its occurrences still fire. So a schedule that cannot keep up fills neither memory nor disk.
    fn waits_for_room(
        &mut self,
        timer: Timer,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let owner = self.owner_of_flow(flow, rows)?;
        let reason = match self
            .check_calls(owner)
            .and_then(|()| self.check_backlog(owner))
        {
            Err(rejection) => rejection.to_string(),
            Ok(()) if self.held.contains(owner) => DISK_FULL.to_owned(),
            Ok(()) => return Ok(false),
        };
        self.schedules_waited.insert(flow, reason);
        if self.timers.busy.is_empty() {
            self.timers.busy_until = self.writes.now().plus_millis(BUSY_PAUSE_MS);
        }
        self.timers.busy.insert(timer, owner);
        Ok(true)
    }

    /// Removes a timer and does what it is for.
    pub(super) fn fire(&mut self, timer: Timer, rows: &dyn Rows) -> Result<(), Damage> {
        let request = match timer.kind {
            TimerKind::ForgetRequest => self.request_of_timer(timer, rows)?,
            _ => None,
        };
        self.remove_timer(timer);
        let id = timer.step.execution;
        // The timers of a flow have its id here.
        let flow = FlowId(id.0);
        match timer.kind {
            TimerKind::Retire => return self.retire(id, rows),
            TimerKind::Occurrence => return self.fire_schedule(flow, rows),
            TimerKind::Forget => return self.forget_slice(flow, rows),
            TimerKind::CancelExecutions => return self.cancel_slice(flow, rows),
            TimerKind::Backfill => return self.continue_backfill(flow, rows),
            TimerKind::Retry | TimerKind::Wait => return self.resume_step(timer, rows),
            TimerKind::ForgetRequest => {
                if let Some((owner, request)) = request
                    && !self.look_at_signal(owner, &request, (SYSTEM, ""), rows)?
                {
                    self.forget_start_request(timer, owner, request, rows)?;
                }
            }
            _ if !self.read_outline(id, rows)? => self.report_stray(timer.step),
            TimerKind::Ending => {
                self.read_steps_to_end(id, rows)?;
                self.end_slice(id, false);
            }
            TimerKind::Redrive => self.redrive_slice(id),
            TimerKind::ExecutionTimeout => {
                if !self.executions[id].row.state.is_ended() {
                    let reason = "the execution exceeded the flow's timeout";
                    self.end_early(id, ExecutionState::TimedOut, reason, (SYSTEM, ""), rows)?;
                }
            }
        }
        Ok(())
    }

    /// Continues a step whose pause is over.
    fn resume_step(&mut self, timer: Timer, rows: &dyn Rows) -> Result<(), Damage> {
        let id = timer.step;
        let Some(state) = self.read_step(id, rows)? else {
            self.report_stray(id);
            return Ok(());
        };
        if self.is_ending(id.execution) {
            if state.is_live() {
                self.cancel_if_ending(id);
            }
        } else if timer.kind == TimerKind::Wait {
            if state == StepState::Running {
                self.finish_wait(id, rows)?;
            }
        } else if state == StepState::RetryWait {
            self.change_step(id, |step| {
                step.state = StepState::Pending;
                step.due_at = None;
            });
            self.record_step(id, NewRecord::of(kind::STEP_RESUMED, SYSTEM));
            self.enqueue(id);
        }
        Ok(())
    }
}
