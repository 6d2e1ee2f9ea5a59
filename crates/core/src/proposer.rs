//! The turn of a leader: which commands go into a batch, when the batch is proposed, and when callers get their replies.
//!
//! The actors of the server and of the simulator run this code. They add the I/O: the queue of commands, the log, the
//! callers and the clock. See [`LeaderIo`].

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use tidemill_rows::{
    EncodedBatch, Epoch, Fence,
    key::{self, Table},
};
use tidemill_types::{ErrorClass, PartitionId, Timestamp, limits::PANIC_REASON_BYTES_MAX};

use crate::{Damage, Decider, GroupClock, Rejection, Rows};

/// What a [`Proposer`] needs from its actor. `C` receives the reply to a command. `P` is a proposed batch or a barrier.
pub trait LeaderIo<D: Decider, C, P> {
    /// Returns the applied rows.
    fn rows(&self) -> &dyn Rows;

    /// Passes the next command to the decider. Returns `None` if no command is waiting, or if the turn has taken too
    /// long already.
    ///
    /// # Errors
    /// If the decider has failed. The caller already has its answer.
    fn decide(&mut self, decider: &mut D, now: Timestamp)
    -> Result<Option<Decided<D, C>>, Failure>;

    /// Returns true if a batch may be proposed while this number of other batches are in flight.
    fn may_propose(&self, in_flight: usize) -> bool;

    /// Adds a batch to the log. The order of the calls is the order in the log.
    fn propose(&mut self, batch: ReadyBatch) -> P;

    /// Begins a barrier. It succeeds if this node still leads, and has applied everything that was committed before.
    fn begin_barrier(&mut self) -> P;

    /// Called when a batch is applied or a barrier has succeeded, before the replies are sent.
    fn succeeded(&mut self, _done: &InFlight<D, C, P>) {}

    /// Sends a reply.
    fn reply(&mut self, decided: Decided<D, C>);

    /// Carries out effects.
    fn deliver(&mut self, effects: Vec<D::Effect>);
}

/// A decided command.
pub struct Decided<D: Decider, C> {
    /// Receives the reply. `None` if nobody waits for it.
    pub caller: Option<C>,
    /// The reply.
    pub answer: Result<D::Reply, Rejection>,
}

/// A batch for the log.
pub struct ReadyBatch {
    /// The content of the log entry.
    pub batch: EncodedBatch,
    /// Number of commands that were decided for the batch.
    pub commands: usize,
    /// Number of rows, as counted by [`Decider::batch_len`].
    pub rows: usize,
    /// Number of earlier batches in flight.
    pub in_flight: usize,
}

/// A proposed batch or a barrier, with everything that waits for its outcome.
pub struct InFlight<D: Decider, C, P> {
    /// Number of the batch. `None` for a barrier.
    seq: Option<u64>,
    /// `None` for a barrier that has not begun.
    pub proposal: Option<P>,
    /// The replies that wait.
    pub replies: Vec<Decided<D, C>>,
    /// The effects that wait.
    pub effects: Vec<D::Effect>,
}

/// What a leader may do in one turn.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// The partition's time.
    pub now: Timestamp,
    /// Maximum number of rows in the batch. The decider has limits of its own.
    pub rows_max: usize,
    /// Whether due work may be done.
    pub may_tick: bool,
}

/// Why an epoch cannot continue.
#[derive(Debug)]
pub enum Failure {
    /// The decider reported damaged rows.
    Damaged(Damage),
    /// The decider panicked.
    Panicked {
        /// What it was doing: the name of a command, or [`TICK`].
        during: &'static str,
        /// The message of the panic, truncated to fit into a row.
        reason: String,
    },
    /// Another epoch has begun, on this node or elsewhere.
    Superseded,
}

/// The name of due work in [`Failure::Panicked`].
pub const TICK: &str = "tick";

/// The decider of one epoch, and everything that waits for its batches.
///
/// All commands that arrive while a batch is being written go into the next batch together (group commit). Several
/// batches may be in flight. The decider's write buffer has their changes. The epoch ends at the first batch that
/// fails, because all later decisions depend on it.
pub struct Proposer<D: Decider, C, P> {
    /// The decider.
    pub decider: D,
    /// The partition's time.
    pub clock: GroupClock,
    partition: PartitionId,
    epoch: Epoch,
    /// Number of the last batch.
    pub seq: u64,
    /// Replies that depend on the next batch.
    replies: Vec<Decided<D, C>>,
    /// Number of commands decided for the next batch.
    commands: usize,
    /// Batches and barriers without an outcome, oldest first.
    in_flight: VecDeque<InFlight<D, C, P>>,
    batches_in_flight: usize,
    /// Work was due, but the batch was full.
    tick_is_late: bool,
    /// Due work goes before commands in the next batch. This is set only if the last batch had commands, so that neither
    /// can block the other.
    tick_goes_first: bool,
}

impl<D: Decider, C, P> Proposer<D, C, P> {
    /// Begins an epoch with a decider that was recovered after the `EpochStart` entry was applied.
    #[must_use]
    pub fn new(partition: PartitionId, epoch: Epoch, decider: D, steady: Duration) -> Self {
        Self {
            clock: GroupClock::new(decider.now(), steady),
            decider,
            partition,
            epoch,
            seq: 0,
            replies: Vec::new(),
            commands: 0,
            in_flight: VecDeque::new(),
            batches_in_flight: 0,
            tick_is_late: false,
            tick_goes_first: false,
        }
    }

    /// Returns true if the rows belong to a newer epoch. Then they contradict the decider's memory, so an error of the
    /// decider says nothing about the rows or the command.
    pub fn is_superseded(&self, rows: &dyn Rows) -> bool {
        read_fence(self.partition, rows).is_ok_and(|fence| fence.epoch != self.epoch)
    }

    /// Returns true if the next batch must be proposed before anything else is decided.
    pub fn is_full(&self, rows_max: usize) -> bool {
        !self.decider.has_room() || self.decider.batch_len() >= rows_max
    }

    /// Returns true if nothing is in flight.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Adjusts the partition's time to the node's time. If that is a jump, the decider reports it before timers fire by the
    /// new time. Returns the length of the jump in milliseconds.
    ///
    /// # Errors
    /// If the decider has failed.
    pub fn follow_clock(
        &mut self,
        node: Timestamp,
        steady: Duration,
        rows: &dyn Rows,
    ) -> Result<Option<u64>, Failure> {
        self.decider.set_node_time(node);
        let jumped_ms = self.clock.follow(node, steady);
        if let Some(command) = jumped_ms.and_then(D::clock_jumped) {
            let now = self.clock.now(steady);
            let _ = handle("clock_jumped", &mut self.decider, command, now, rows)?;
        }
        Ok(jumped_ms)
    }

    /// Decides waiting commands and due work, as far as the next batch has room for them.
    ///
    /// # Errors
    /// If the decider has failed.
    pub fn decide(&mut self, turn: Turn, io: &mut impl LeaderIo<D, C, P>) -> Result<(), Failure> {
        self.decider.limit_rows(turn.rows_max);
        if self.tick_goes_first {
            self.tick(turn, io)?;
        }
        while !self.is_full(turn.rows_max)
            && let Some(decided) = io.decide(&mut self.decider, turn.now)?
        {
            self.commands += 1;
            match &decided.answer {
                // This rejection does not depend on uncommitted changes, so it can be sent at once.
                Err(rejection) if rejection.class() == ErrorClass::Overloaded => io.reply(decided),
                _ => self.replies.push(decided),
            }
        }
        self.tick(turn, io)
    }

    fn tick(&mut self, turn: Turn, io: &impl LeaderIo<D, C, P>) -> Result<(), Failure> {
        let is_due = self.decider.next_due().is_some_and(|due| due <= turn.now);
        let may_tick = turn.may_tick && is_due;
        self.tick_is_late = may_tick && self.is_full(turn.rows_max);
        if may_tick && !self.tick_is_late {
            guarded(TICK, || self.decider.tick(turn.now, io.rows()))?;
        }
        Ok(())
    }

    /// Proposes the next batch, if it has changes and may be sent now.
    ///
    /// # Errors
    /// If the decider has failed, or if another epoch has begun.
    pub fn propose(&mut self, io: &mut impl LeaderIo<D, C, P>) -> Result<(), Failure> {
        if !self.decider.has_batch() {
            self.hold_unchanged(io)?;
        } else if io.may_propose(self.batches_in_flight) {
            self.propose_batch(io)?;
        }
        self.begin_barrier(io);
        Ok(())
    }

    /// Proposes a batch with the time `now` even if nothing has changed, provided that a batch may be sent. The fence keeps
    /// this time, so the next leader does not take idle days for a jump of the clock.
    ///
    /// # Errors
    /// If the decider has failed.
    pub fn record_time(
        &mut self,
        now: Timestamp,
        io: &mut impl LeaderIo<D, C, P>,
    ) -> Result<(), Failure> {
        if self.decider.has_batch() || !io.may_propose(self.batches_in_flight) {
            return Ok(());
        }
        // A batch has the time of the last decision.
        guarded(TICK, || self.decider.tick(now, io.rows()))?;
        self.propose_batch(io)
    }

    fn propose_batch(&mut self, io: &mut impl LeaderIo<D, C, P>) -> Result<(), Failure> {
        let (seq, rows) = (self.seq + 1, self.decider.batch_len());
        let (batch, effects) = guarded("take_batch", || {
            let batch = self.decider.take_batch(self.epoch, seq)?;
            Ok((batch, self.decider.take_effects()))
        })?;
        self.seq = seq;
        self.tick_goes_first = self.tick_is_late && self.commands > 0;
        let proposal = io.propose(ReadyBatch {
            batch,
            commands: std::mem::take(&mut self.commands),
            rows,
            in_flight: self.batches_in_flight,
        });
        self.batches_in_flight += 1;
        self.in_flight.push_back(InFlight {
            seq: Some(seq),
            proposal: Some(proposal),
            replies: std::mem::take(&mut self.replies),
            effects,
        });
        Ok(())
    }

    /// Holds back replies to commands that changed nothing. They wait until everything in flight is applied, because they
    /// may depend on it, and then for a barrier, because another leader could have changed the rows. A batch in flight
    /// confirms only what was decided before it was proposed: a successor may have committed it.
    fn hold_unchanged(&mut self, io: &mut impl LeaderIo<D, C, P>) -> Result<(), Failure> {
        self.commands = 0;
        let mut effects = self.decider.take_effects();
        if self.is_idle() && !effects.is_empty() {
            // This epoch does not know the leases of a newer one. It would report to their workers that they are lost.
            if self.is_superseded(io.rows()) {
                return Err(Failure::Superseded);
            }
            io.deliver(std::mem::take(&mut effects));
        }
        if effects.is_empty() && self.replies.iter().all(|decided| decided.caller.is_none()) {
            self.replies.clear();
            return Ok(());
        }
        match self.in_flight.back_mut() {
            // A barrier that has begun says nothing about later replies.
            Some(barrier) if barrier.proposal.is_none() => {
                barrier.replies.append(&mut self.replies);
                barrier.effects.extend(effects);
            }
            _ => self.in_flight.push_back(InFlight {
                seq: None,
                proposal: None,
                replies: std::mem::take(&mut self.replies),
                effects,
            }),
        }
        Ok(())
    }

    /// Begins the oldest barrier, if nothing else is in flight before it.
    pub fn begin_barrier(&mut self, io: &mut impl LeaderIo<D, C, P>) {
        if let Some(oldest) = self.in_flight.front_mut() {
            oldest.proposal.get_or_insert_with(|| io.begin_barrier());
        }
    }

    /// Returns the oldest proposal. Its outcome must be handled first.
    pub fn oldest(&mut self) -> Option<&mut P> {
        self.in_flight.front_mut()?.proposal.as_mut()
    }

    /// Returns all proposals, oldest first.
    pub fn proposals(&mut self) -> impl Iterator<Item = &mut P> {
        let in_flight = self.in_flight.iter_mut();
        in_flight.filter_map(|in_flight| in_flight.proposal.as_mut())
    }

    /// Handles the success of the oldest proposal: sends the replies and carries out the effects that waited for it.
    ///
    /// # Errors
    /// [`Failure::Superseded`] if a barrier has succeeded in a newer epoch. The node may have lost and regained the
    /// leadership without noticing. The replies depend on the memory of this epoch, but the barrier only confirms that the
    /// node leads now.
    pub fn succeeded(&mut self, io: &mut impl LeaderIo<D, C, P>) -> Result<(), Failure> {
        let is_barrier = self
            .in_flight
            .front()
            .is_some_and(|done| done.seq.is_none());
        if is_barrier && self.is_superseded(io.rows()) {
            return Err(Failure::Superseded);
        }
        let Some(done) = self.in_flight.pop_front() else {
            return Ok(());
        };
        if let Some(seq) = done.seq {
            self.batches_in_flight -= 1;
            self.decider.applied(seq);
        }
        io.succeeded(&done);
        // Replies go first, because a waiting client is more important than a waiting worker.
        for decided in done.replies {
            io.reply(decided);
        }
        if !done.effects.is_empty() {
            io.deliver(done.effects);
        }
        Ok(())
    }

    /// Handles the failure of the oldest barrier: this node may not lead any more. The epoch continues until that is
    /// certain. Returns the replies that must not be sent. Their commands have changed nothing.
    pub fn barrier_failed(&mut self, io: &mut impl LeaderIo<D, C, P>) -> Vec<Decided<D, C>> {
        let Some(failed) = self.in_flight.pop_front() else {
            return Vec::new();
        };
        // Effects are only hints, and these depend only on applied rows. So they may be carried out even now.
        if !failed.effects.is_empty() {
            io.deliver(failed.effects);
        }
        failed.replies
    }

    /// Returns the caller whose command was alone in the oldest batch. If the log rejects that batch because of its size,
    /// the command is the cause, and repeating it would not help.
    pub fn take_single_caller(&mut self) -> Option<C> {
        match self.in_flight.front_mut()?.replies.as_mut_slice() {
            [decided] => decided.caller.take(),
            _ => None,
        }
    }

    /// Ends the epoch. Returns the callers that get no reply, and for each whether its command was proposed. Commands that
    /// were not proposed have changed nothing.
    pub fn end(&mut self) -> impl Iterator<Item = (C, bool)> {
        let in_flight = self.in_flight.drain(..).flat_map(|in_flight| {
            let is_proposed = in_flight.seq.is_some();
            in_flight
                .replies
                .into_iter()
                .map(move |decided| (decided, is_proposed))
        });
        let undecided = self.replies.drain(..).map(|decided| (decided, false));
        let all = in_flight.chain(undecided);
        all.filter_map(|(decided, is_proposed)| Some((decided.caller?, is_proposed)))
    }
}

/// Lets a decider handle a command with this name.
///
/// # Errors
/// [`Failure`] if the decider panics or reports damaged rows.
pub fn handle<D: Decider>(
    name: &'static str,
    decider: &mut D,
    command: D::Command,
    now: Timestamp,
    rows: &dyn Rows,
) -> Result<Result<D::Reply, Rejection>, Failure> {
    guarded(name, || match decider.handle(command, now, rows) {
        Ok(reply) => Ok(Ok(reply)),
        Err(error) => error.rejection().map(Err),
    })
}

/// Calls the decider and catches its panics.
///
/// # Errors
/// [`Failure`] if the decider panics or reports damaged rows.
pub fn guarded<T>(
    during: &'static str,
    call: impl FnOnce() -> Result<T, Damage>,
) -> Result<T, Failure> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => result.map_err(Failure::Damaged),
        Err(panic) => Err(Failure::Panicked {
            during,
            reason: panic_reason(&*panic),
        }),
    }
}

/// Returns the message of a panic, truncated so that it fits into a row.
pub fn panic_reason(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic
        .downcast_ref::<&str>()
        .map(ToString::to_string)
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".into());
    text.chars().take(PANIC_REASON_BYTES_MAX / 4).collect()
}

/// Reads the fence of a partition, which names its present epoch.
///
/// # Errors
/// [`Damage`] if the row is missing or invalid.
pub fn read_fence(partition: PartitionId, rows: &dyn Rows) -> Result<Fence, Damage> {
    let value = rows.get(&key::prefix(partition, Table::Fence))?;
    let value = value.ok_or_else(|| Damage::Missing("the fence".into()))?;
    Fence::decode(&value).ok_or_else(|| Damage::Missing("a fence that can be read".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_message_is_truncated_to_fit_its_row() {
        for letter in ["x", "€", "🐢"] {
            let text = panic_reason(&letter.repeat(PANIC_REASON_BYTES_MAX));
            assert_eq!(text.chars().count(), PANIC_REASON_BYTES_MAX / 4);
            assert!(text.len() <= PANIC_REASON_BYTES_MAX);
        }
        assert_eq!(panic_reason(&"short"), "short");
        assert_eq!(panic_reason(&7), "no message");
    }
}
