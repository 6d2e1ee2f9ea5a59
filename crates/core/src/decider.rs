//! The interface between an actor and the decider that it runs.

use thiserror::Error;
use tidemill_rows::{EncodedBatch, Epoch};
use tidemill_types::{
    Timestamp,
    limits::{BATCH_BYTES_MAX, BATCH_ROWS_MAX},
};

use crate::{
    Culprit, HeldSteps, Lane, Owner, Rejection,
    journal::ChangeJournal,
    write_buffer::{Damage, Rows},
};

/// Why a decider has not carried out a command.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum DecideError {
    /// The caller gets this answer.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// Rows are inconsistent. The partition stops on this node.
    #[error(transparent)]
    Damaged(Damage),
}

impl DecideError {
    /// Returns the rejection.
    ///
    /// # Errors
    /// The [`Damage`], if that is the reason.
    pub fn rejection(self) -> Result<Rejection, Damage> {
        match self {
            Self::Rejected(rejection) => Ok(rejection),
            Self::Damaged(damage) => Err(damage),
        }
    }
}

impl<E: Into<Damage>> From<E> for DecideError {
    fn from(error: E) -> Self {
        Self::Damaged(error.into())
    }
}

/// The logic of one partition, on its leader, for one epoch.
///
/// The actor recovers the decider from applied rows when the epoch begins. It then passes commands to it one by one,
/// takes a batch whenever it may propose one, and reports applied batches. If a proposal fails, is rejected or has an
/// unknown outcome, the actor drops the decider. Everything in it can be rebuilt from rows.
pub trait Decider: Sized {
    /// Settings that differ between deployments.
    type Config: Clone;
    /// A request to the decider.
    type Command;
    /// The answer to a command. The actor sends it when the batch with the command's changes is applied.
    type Reply;
    /// Something for the actor to do when the batch is applied, such as sending a task.
    type Effect;

    /// Rebuilds the decider's memory from rows. `time` is the time of the last applied batch.
    ///
    /// # Errors
    /// [`Damage`] if rows are inconsistent. The partition then stops on this node.
    fn recover(
        config: Self::Config,
        partition: tidemill_types::PartitionId,
        time: Timestamp,
        rows: &dyn Rows,
    ) -> Result<Self, Damage>;

    /// Sets the level of the cluster: the decider may write the formats that need it. Without this call, it may write all
    /// formats.
    fn set_level(&mut self, _level: u32) {}

    /// Sets the time of the node. The decider's own time never goes back, so it may be ahead after a clock was wrong. Use
    /// the time of the node for comparisons with times that people or other systems have chosen.
    fn set_node_time(&mut self, _time: Timestamp) {}

    /// Decides one command.
    ///
    /// # Errors
    /// See [`DecideError`].
    fn handle(
        &mut self,
        command: Self::Command,
        now: Timestamp,
        rows: &dyn Rows,
    ) -> Result<Self::Reply, DecideError>;

    /// Returns the owner of the new work that a command starts. It is rejected early when the queue is long or the disk is
    /// nearly full. `None` means that the command continues or ends existing work, which frees resources.
    fn new_work(command: &Self::Command) -> Option<Owner>;

    /// Returns where a command waits in the leader's queue.
    fn lane(command: &Self::Command) -> Lane {
        Self::new_work(command).map_or(Lane::Shared, Lane::NewWork)
    }

    /// Returns the command that reports a forward jump of the partition's time, or `None` if the decider does not need
    /// it.
    fn clock_jumped(_by_ms: u64) -> Option<Self::Command> {
        None
    }

    /// Returns the command that archives or removes old records of the journal, or `None` if the decider cannot do that.
    fn change_journal(_change: ChangeJournal) -> Option<Self::Command> {
        None
    }

    /// Returns the execution or flow that the decider was working on when it failed. `None` if the failure has another
    /// cause, such as the command. The actor calls this after the decider has panicked or reported damaged rows.
    fn culprit(&self, _rows: &dyn Rows) -> Option<Culprit> {
        None
    }

    /// Returns the owner of the new work that leads to more such culprits, if the decider knows it.
    fn owner_of_culprit(&self, _culprit: Culprit, _rows: &dyn Rows) -> Option<Owner> {
        None
    }

    /// Does no work on an execution or a flow from now on, because the decider of an earlier epoch has failed on it.
    fn leave_alone(&mut self, _culprit: Culprit) {}

    /// Does the work that is due by `now`, such as timeouts.
    ///
    /// # Errors
    /// [`Damage`] if rows are inconsistent.
    fn tick(&mut self, now: Timestamp, rows: &dyn Rows) -> Result<(), Damage>;

    /// Returns when [`tick`](Self::tick) next has work to do. A time in the past means now.
    fn next_due(&self) -> Option<Timestamp>;

    /// Returns true if there are changes to propose.
    fn has_batch(&self) -> bool;

    /// Returns the approximate number of rows and journal records in the next batch.
    fn batch_len(&self) -> usize;

    /// Returns the approximate size of the next batch in bytes: keys, values and journal records.
    fn batch_bytes(&self) -> usize;

    /// Returns false if the next batch must be proposed before anything else is decided.
    fn has_room(&self) -> bool {
        self.batch_bytes() < BATCH_BYTES_MAX && self.batch_len() < BATCH_ROWS_MAX
    }

    /// Sets how many rows a batch may have while commits are slow. Otherwise due work would fill each batch, and the callers
    /// of all commands would wait for it.
    fn limit_rows(&mut self, _rows_max: usize) {}

    /// Limits each batch to a single item, or removes this limit. The actor sets the limit after the log has rejected a
    /// batch because of its size. Without it, the decider would build the same batch again.
    fn limit_to_one_item(&mut self, _is_limited: bool) {}

    /// Reports that a turn took `ms` milliseconds. The actor read no commands during that time, so lease renewals may
    /// have waited. Leases must not expire because of that.
    fn was_busy(&mut self, _ms: u64) {}

    /// Sets which steps the decider may not begin, because they need disk space. It still carries out commands, which may
    /// free some.
    fn hold_steps(&mut self, _held: HeldSteps) {}

    /// Sets whether results and checkpoints over [`NEAR_RESERVE_BYTES_MAX`](crate::NEAR_RESERVE_BYTES_MAX) must wait.
    /// The next call of [`hold_steps`](Self::hold_steps) also holds the steps of their flows.
    fn hold_large_results(&mut self, _is_held: bool) {}

    /// Closes the next batch and gives it the number `seq` within the epoch. Its time is [`now`](Self::now).
    ///
    /// # Errors
    /// [`Damage`] if rows are inconsistent.
    fn take_batch(&mut self, epoch: Epoch, seq: u64) -> Result<EncodedBatch, Damage>;

    /// Returns the effects since the last call. The actor calls this after [`take_batch`](Self::take_batch) and before
    /// the next command, and carries the effects out when that batch is applied. If there was no batch to take, it
    /// carries them out when all earlier batches are applied.
    fn take_effects(&mut self) -> Vec<Self::Effect>;

    /// Reports that all batches up to number `seq` are applied.
    fn applied(&mut self, seq: u64);

    /// Returns the time of the last decision.
    fn now(&self) -> Timestamp;
}
