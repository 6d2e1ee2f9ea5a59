//! Runs one epoch: waits for commands, timers and the log, and lets the [`Proposer`] take its turns.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt as _;
use tidemill_core::{
    CommandQueue, Culprit, Owner, Rejection,
    proposer::{Failure, Proposer, Turn, guarded},
};
use tidemill_replica::{ProposeError, ReadError, SPACE_POLL};
use tidemill_rows::Epoch;
use tidemill_types::{
    Timestamp,
    level::Feature,
    limits::{
        CLOCK_JUMP_MS_MAX, COMMANDS_PER_TURN_MAX, MAILBOX_COMMANDS_MAX, WITHOUT_BATCH_MS_MAX,
    },
};
use tokio::{sync::oneshot, time::Instant};

use super::{
    AskError, Envelope, SharedRows,
    batch_size::BatchSize,
    epoch_end::EpochEnd,
    epoch_io::{Caller, EpochIo, Proposal},
    leader_gauges::LeaderGauges,
    rests::{REST_MAX, Rests},
    run::{Actor, leadership_lost},
    stopped,
    supervised::{Sequences, Supervised, digest},
};

/// A leader takes a turn at least this often, also without timers, because the clock may jump.
const TIMER_CHECK: Duration = Duration::from_secs(1);
const LEVEL_CHECK: Duration = Duration::from_secs(1);
const WITHOUT_BATCH_MAX: Duration = Duration::from_millis(WITHOUT_BATCH_MS_MAX);
/// An idle leader records its time this often while the node's time is behind.
const RECORD_WHILE_BEHIND: Duration = Duration::from_secs(5);
/// After this time, a turn decides no further commands. A longer turn is reported to the decider. Most turns take less
/// than 1 ms.
pub(super) const BUSY: Duration = Duration::from_millis(20);

pub(super) enum Event {
    Lost,
    Stop,
    StepAside(oneshot::Sender<()>),
    Commands(usize),
    /// The oldest batch is applied, or the oldest barrier has succeeded.
    Succeeded,
    BatchFailed(ProposeError),
    BarrierFailed(ReadError),
    Timer,
}

pub(super) struct EpochRun<'a, D: Supervised> {
    io: EpochIo<'a, D>,
    proposer: Proposer<D, Caller<D>, Proposal>,
    incoming: Vec<Envelope<D>>,
    /// Why the epoch ends once nothing is in flight, unless it is because the actor stops.
    ends_with: Option<EpochEnd>,
    begun: Instant,
    gauges: LeaderGauges,
    /// Until then, each batch has a single item, because the log has rejected a batch for its size.
    one_item_until: Option<Instant>,
    /// When to look whether the level of the cluster has risen.
    level_due: Instant,
    /// When the last batch was proposed. A new epoch counts from its beginning, however old the last batch is: its node may
    /// have started with a wrong clock, which should be corrected before an idle partition stores it.
    recorded_at: Instant,
    /// The time of the last batch, if this epoch has begun long after it and has proposed nothing yet. That gap is an outage,
    /// or the error of a clock that is ahead.
    before_gap: Option<Timestamp>,
}

impl<'a, D: Supervised> EpochRun<'a, D> {
    pub(super) fn new(actor: &'a mut Actor<D>, epoch: Epoch, decider: D, rows: SharedRows) -> Self {
        let now = Instant::now();
        let (last, node_time) = (decider.now(), (actor.options.clock)());
        let has_gap =
            last != Timestamp::default() && node_time.millis_since(last) > WITHOUT_BATCH_MS_MAX;
        Self {
            gauges: LeaderGauges::new(&actor.counts),
            begun: now,
            one_item_until: actor.one_item_until,
            proposer: Proposer::new(actor.partition, epoch, decider, Duration::ZERO),
            io: EpochIo {
                rows,
                queue: CommandQueue::default(),
                rests: Rests::new(now),
                batch_size: BatchSize::new(now),
                sequences: Sequences::new(node_time),
                stopping: false,
                turn_begun: now,
                thread_time_before: Duration::ZERO,
                decided: 0,
                failed: None,
                actor,
            },
            incoming: Vec::with_capacity(COMMANDS_PER_TURN_MAX),
            ends_with: None,
            level_due: now,
            recorded_at: now,
            before_gap: has_gap.then_some(last),
        }
    }

    pub(super) async fn run(mut self, first: Vec<Envelope<D>>) -> EpochEnd {
        let is_limited = self.one_item_until.is_some();
        self.proposer.decider.limit_to_one_item(is_limited);
        for envelope in first {
            self.io.queue.push_front(envelope);
        }
        let end = loop {
            if let Err(failure) = self.turn() {
                break failure.into();
            }
            if self.io.stopping && self.proposer.is_idle() {
                break self.ends_with.take().unwrap_or(EpochEnd::Stopping);
            }
            match self.next_event().await {
                Event::Lost => break EpochEnd::LostLeadership,
                Event::Stop => self.io.stopping = true,
                // The request is from an earlier epoch, and nobody waits for it any more.
                Event::StepAside(done) if done.is_closed() => {}
                Event::StepAside(done) => self.end_when_idle(EpochEnd::SteppedAside(done)),
                Event::Commands(0) => break EpochEnd::Stopping,
                Event::Commands(_) => self.take_in(),
                Event::Timer => {}
                Event::Succeeded => {
                    if let Err(failure) = self.proposer.succeeded(&mut self.io) {
                        break failure.into();
                    }
                }
                Event::BatchFailed(error) => break EpochEnd::Failed(error),
                Event::BarrierFailed(error) => {
                    let error = AskError::from(error);
                    for decided in self.proposer.barrier_failed(&mut self.io) {
                        fail::<D>(decided.caller, &error);
                    }
                }
            }
        };
        // If a new leader has taken over unnoticed, its rows do not match the memory of this one. Then neither the rows
        // nor the command are to blame.
        let end = match end {
            EpochEnd::Damaged(_) | EpochEnd::Panicked(_)
                if self.proposer.is_superseded(&*self.io.rows) =>
            {
                EpochEnd::Superseded
            }
            end @ (EpochEnd::Damaged(_) | EpochEnd::Panicked(_)) => end.blame(self.culprit()),
            end => end,
        };
        self.finish(end).await
    }

    /// Returns the execution or flow on which the decider has failed. Its memory may be damaged, so it may fail again.
    fn culprit(&self) -> Option<Culprit> {
        let find = || Ok(self.proposer.decider.culprit(&*self.io.rows));
        guarded("culprit", find).ok().flatten()
    }

    /// Returns the tenant and the flow of a culprit. The decider may fail again here too.
    fn owner_of_culprit(&self, culprit: Culprit) -> Option<Owner> {
        let decider = &self.proposer.decider;
        let find = || Ok(decider.owner_of_culprit(culprit, &*self.io.rows));
        guarded("culprit", find).ok().flatten()
    }

    /// Decides waiting commands and due timers, then proposes a batch.
    fn turn(&mut self) -> Result<(), Failure> {
        let begun = Instant::now();
        (self.io.turn_begun, self.io.decided) = (begun, 0);
        if begun >= self.level_due {
            self.level_due = begun + LEVEL_CHECK;
            let level = self.io.actor.log.level();
            self.proposer.decider.set_level(level);
        }
        let held = self
            .io
            .actor
            .options
            .disk
            .held_steps(self.io.actor.partition);
        let is_near_reserve = self.io.actor.log.is_near_reserve();
        self.proposer.decider.hold_large_results(is_near_reserve);
        self.proposer.decider.hold_steps(held);
        let node_time = (self.io.actor.options.clock)();
        let steady = begun - self.begun;
        let jumped = self
            .proposer
            .follow_clock(node_time, steady, &*self.io.rows)?;
        if let Some(by_ms) = jumped {
            tracing::warn!(partition = %self.io.actor.partition, by_ms, "the partition's time has jumped forward: timers that are due by the new time fire now");
        }
        let now = self.proposer.clock.now(steady);
        let clock = &mut self.proposer.clock;
        // A time that runs slowly does no harm. A wrong step back ends waits early, once the time is right again.
        let confirmed = match self.io.actor.log.clock_may_be_behind() {
            true => now,
            false => node_time,
        };
        if !self.io.stopping && clock.is_too_far_ahead(confirmed, steady) {
            self.set_time_back(now, node_time)?;
        }
        if self.one_item_until.is_some_and(|until| begun >= until) {
            self.one_item_until = None;
            self.proposer.decider.limit_to_one_item(false);
        }
        let ticks_after = self.io.actor.ticks_after;
        let turn = Turn {
            now,
            rows_max: self.io.batch_size.rows(begun),
            may_tick: !self.io.stopping && ticks_after.is_none_or(|after| begun >= after),
        };
        self.proposer.decide(turn, &mut self.io)?;
        if self.io.decided > 0 {
            self.io.queue.pass_turn();
        }
        for envelope in self.io.rests.end_turn(begun) {
            let shed = &self.io.actor.options.metrics.commands_shed;
            shed.with(&["wait"]).add(1);
            let retry_after_ms = REST_MAX.as_millis() as u64;
            envelope.answer(Err(AskError::Overloaded { retry_after_ms }));
        }
        self.io.actor.admission.publish(&self.io.queue);
        let busy = begun.elapsed();
        if busy >= BUSY {
            self.proposer.decider.was_busy(busy.as_millis() as u64);
        }
        let backlog = self.proposer.decider.backlog();
        self.gauges.show(backlog, now, node_time);
        let seq = self.proposer.seq;
        // A full disk would reject the batch, which ends the epoch.
        if self.must_record(begun, now, node_time) && turn.may_tick && !is_near_reserve {
            self.proposer.record_time(now, &mut self.io)?;
        }
        self.proposer.propose(&mut self.io)?;
        if self.proposer.seq != seq {
            (self.recorded_at, self.before_gap) = (begun, None);
        }
        Ok(())
    }

    /// Returns whether an idle leader must record the partition's time `now`.
    ///
    /// The next leader continues from the last batch or from its node's time, whichever is later. So while the node's time is
    /// behind, only frequent batches keep a change of leader from turning the time back.
    fn must_record(&self, begun: Instant, now: Timestamp, node_time: Timestamp) -> bool {
        let idle = begun - self.recorded_at;
        if now.millis_since(node_time) <= CLOCK_JUMP_MS_MAX {
            return idle >= WITHOUT_BATCH_MAX;
        }
        // A clock that goes back into the gap may have been corrected. Then the partition's time is the wrong one.
        let may_be_corrected = self.before_gap.is_some_and(|last| node_time >= last);
        idle >= RECORD_WHILE_BEHIND && !may_be_corrected
    }

    /// Sets the partition's time back to the node's time, and ends the epoch after that: everything in the decider's memory
    /// depends on the former time.
    fn set_time_back(&mut self, now: Timestamp, to: Timestamp) -> Result<(), Failure> {
        if self.io.actor.log.level() < Feature::TimeSetBack.level() {
            return Ok(());
        }
        let Some(command) = D::set_time_back(to) else {
            return Ok(());
        };
        let by_ms = now.millis_since(to);
        tracing::warn!(partition = %self.io.actor.partition, by_ms, "the partition's time is far ahead, because clocks were wrong: it is set back");
        let envelope = Envelope::without_reply(command);
        self.io.handle(envelope, &mut self.proposer.decider, now)?;
        self.end_when_idle(EpochEnd::TimeSetBack);
        Ok(())
    }

    fn end_when_idle(&mut self, end: EpochEnd) {
        (self.io.stopping, self.ends_with) = (true, Some(end));
    }

    fn take_in(&mut self) {
        for mut envelope in self.incoming.drain(..) {
            envelope.place = None;
            self.io.queue.push(envelope.lane, envelope);
        }
    }

    async fn next_event(&mut self) -> Event {
        let rows_max = self.io.batch_size.rows(Instant::now());
        let can_decide = !self.proposer.is_full(rows_max) && !self.io.stopping;
        let due = can_decide.then(|| {
            let rested = self.io.rests.next_end();
            let rested = rested.map(|end| end.saturating_duration_since(Instant::now()));
            let waits = [self.until_due(), rested, Some(TIMER_CHECK)];
            waits.into_iter().flatten().min()
        });
        // Only the disk keeps a batch back while nothing is in flight, and no event reports the end of that wait.
        let is_kept_back = self.proposer.is_idle() && self.proposer.decider.has_batch();
        let poll = is_kept_back.then_some(SPACE_POLL);
        let due = due.flatten().into_iter().chain(poll).min();
        if can_decide && (!self.io.queue.is_empty() || due.is_some_and(|due| due.is_zero())) {
            // There is more to decide, so only collect events that have already happened. The yield lets other tasks of
            // this thread run between two full turns.
            tokio::task::yield_now().await;
            self.take_more();
            return self.ready_event();
        }
        let Self {
            io: EpochIo {
                actor, stopping, ..
            },
            proposer,
            incoming,
            ..
        } = self;
        let outcome = async {
            match proposer.oldest() {
                Some(oldest) => oldest.outcome().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = leadership_lost(&mut actor.leadership) => Event::Lost,
            event = outcome => event,
            () = actor.options.stop.cancelled(), if !*stopping => Event::Stop,
            Some(done) = actor.asked_aside.recv(), if !*stopping => Event::StepAside(done),
            // Take all waiting commands at once, so that the turns include every owner.
            count = actor.mailbox.recv_many(incoming, MAILBOX_COMMANDS_MAX), if can_decide => {
                let waiting = actor.mailbox.len() as f64;
                actor.counts.mailbox.set(waiting);
                Event::Commands(count)
            }
            () = sleep(due) => Event::Timer,
        }
    }

    /// Takes waiting commands from the mailbox, as far as there is room. The latest one may be the next to decide.
    fn take_more(&mut self) {
        let room = MAILBOX_COMMANDS_MAX.saturating_sub(self.io.queue.len());
        if room > 0 {
            let mailbox = &mut self.io.actor.mailbox;
            // If the mailbox is closed, `next_event` will notice it.
            let _ = mailbox.recv_many(&mut self.incoming, room).now_or_never();
            self.take_in();
        }
    }

    /// Returns an event that has already happened, without waiting for one.
    fn ready_event(&mut self) -> Event {
        if !self.io.actor.leadership.borrow().is_self {
            return Event::Lost;
        }
        let oldest = self.proposer.oldest();
        let ready = oldest.and_then(|oldest| oldest.outcome().now_or_never());
        ready.unwrap_or(Event::Timer)
    }

    /// Returns the time until the decider has to check its timers.
    fn until_due(&self) -> Option<Duration> {
        let now = self.proposer.clock.now(self.begun.elapsed());
        let due = self.proposer.decider.next_due()?;
        let micros = u64::try_from(due.0.saturating_sub(now.0)).unwrap_or(0);
        let mut wait = Duration::from_micros(micros);
        if let Some(after) = self.io.actor.ticks_after {
            wait = wait.max(after.saturating_duration_since(Instant::now()));
        }
        Some(wait)
    }

    /// Answers all remaining commands. The outcome of proposed commands is not known, with one exception: if the log
    /// rejects a batch before it appends it, the fence also rejects all later batches.
    async fn finish(mut self, mut end: EpochEnd) -> EpochEnd {
        let leader = self.io.actor.leadership.borrow().leader;
        let undecided = match &end {
            EpochEnd::LostLeadership => AskError::NotLeader { leader },
            EpochEnd::Damaged(damage) => AskError::Corrupt(damage.to_string()),
            EpochEnd::Stopping | EpochEnd::SteppedAside(_) => stopped(),
            // A restart of the leader does not help these callers.
            EpochEnd::Failed(error @ ProposeError::NoSpace) => {
                AskError::Unavailable(error.to_string())
            }
            EpochEnd::NotBegun(_)
            | EpochEnd::Failed(_)
            | EpochEnd::Panicked(_)
            | EpochEnd::TimeSetBack
            | EpochEnd::Superseded => {
                AskError::Unavailable("the partition's leader restarts".into())
            }
        };
        let failed = self.io.failed.take().map(|(caller, command)| {
            fail::<D>(caller, &undecided);
            command
        });
        if let EpochEnd::Panicked(panic) = &mut end {
            if panic.culprit.is_none() {
                panic.digest = failed.as_ref().map(digest::<D>);
            }
            let of_command = failed.as_ref().and_then(D::new_work);
            panic.owner = of_command.or_else(|| self.owner_of_culprit(panic.culprit?));
            // The batches that were proposed before the panic are valid.
            self.settle().await;
        }
        let proposed = match &end {
            EpochEnd::Failed(
                error @ (ProposeError::TooLarge { .. }
                | ProposeError::Overloaded
                | ProposeError::NoSpace),
            ) => AskError::Unavailable(error.to_string()),
            _ => AskError::Unknown,
        };
        if let EpochEnd::Failed(ProposeError::TooLarge { .. }) = end {
            let error = Rejection::invalid("message", "its changes do not fit into one batch");
            let caller = self.proposer.take_single_caller();
            fail::<D>(caller, &AskError::Rejected(error));
        }
        for (caller, is_proposed) in self.proposer.end() {
            let error = if is_proposed { &proposed } else { &undecided };
            fail::<D>(Some(caller), error);
        }
        let queued = std::iter::from_fn(|| self.io.queue.pop());
        for envelope in queued
            .chain(self.io.rests.drain())
            .chain(self.incoming.drain(..))
        {
            envelope.answer(Err(undecided.clone()));
        }
        end
    }

    /// Waits for everything in flight, until the first error.
    async fn settle(&mut self) {
        loop {
            self.proposer.begin_barrier(&mut self.io);
            let Some(oldest) = self.proposer.oldest() else {
                return;
            };
            let event = tokio::select! {
                biased;
                () = leadership_lost(&mut self.io.actor.leadership) => return,
                event = oldest.outcome() => event,
            };
            // The panic may have damaged the decider's memory. From now on it only receives notices of applied batches.
            let succeeded = AssertUnwindSafe(|| self.proposer.succeeded(&mut self.io));
            let is_done = matches!(event, Event::Succeeded)
                && matches!(std::panic::catch_unwind(succeeded), Ok(Ok(())));
            if !is_done {
                return;
            }
        }
    }
}

fn fail<D: Supervised>(caller: Option<Caller<D>>, error: &AskError) {
    if let Some(caller) = caller {
        // The caller may have stopped waiting.
        let _ = caller.send(Err(error.clone()));
    }
}

async fn sleep(due: Option<Duration>) {
    match due {
        Some(due) => tokio::time::sleep(due).await,
        None => std::future::pending().await,
    }
}
