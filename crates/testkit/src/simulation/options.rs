//! The options of a run, and the bugs that can be planted in it.

use tidemill_core::partition::BatchLimits;
use tidemill_types::limits::{
    BATCH_BYTES_MAX, BATCH_FUEL_MAX, BATCH_ROWS_MAX, ENTRY_BYTES_MAX, MESSAGE_BYTES_DEFAULT,
};

use super::storms::Storms;

/// Minimum fuel of a batch. Deciders read up to 1,000 rows before they check the limits again.
const FUEL_MIN: u64 = 5_000;

/// A bug in the simulator's actor or replicas, never in the core. The invariants must find each of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Planted {
    /// Replicas apply every batch, whatever its epoch and number.
    SkipFence,
    /// A completion of an old attempt counts for the current one.
    LeaseNotFenced,
    /// The last journal record of a batch is written twice.
    JournalRecordTwice,
    /// A leader finds request ids only in its memory, not in rows.
    RequestIdForgotten,
    /// After a rejection, a leader proposes the same changes again in its new epoch.
    BatchReproposed,
    /// A replica that is rebuilt from another one has no fence row.
    SnapshotWithoutFence,
    /// Clients get their answer when their command is decided.
    AnswerBeforeCommit,
    /// A new leader reads rows before its `EpochStart` is applied.
    RecoverTooEarly,
    /// Any node that considers itself the leader answers reads, without a barrier.
    ReadWithoutBarrier,
    /// The timer of a retry is not written.
    TimerForgotten,
    /// A new leader begins with the time of its own clock instead of the time in the fence.
    TimeGoesBack,
    /// A leader decides by its wall clock, and waits while that is behind.
    WallClockBelieved,
    /// The counter of live steps is one too high after a fan-out.
    CounterOff,
    /// A worker seems to have no tasks when it reconnects, or when its gateway attaches to a new leader.
    HeldLeaseFreed,
    /// Workers are not told that an earlier attempt may have run.
    LossForgotten,
    /// A new leader's first batch starts executions of schedules without writing their ledger rows.
    OccurrenceRowForgotten,
    /// The ledger row of an occurrence is written one batch after its execution.
    OccurrenceRowLater,
    /// A request id is deleted at the end of its execution, instead of the end of the retention.
    RequestIdExpiredEarly,
    /// Keys of request ids do not contain the tenant.
    TenantNotInKey,
    /// The journal's hash covers other bytes than the stored ones, because a field changes after hashing.
    JournalHashOff,
    /// A new leader repeats a request for tokens at once, without waiting for the result of the former one.
    TokenSentTwice,
    /// The result of a called execution is sent, but its row is not written.
    ReturnForgotten,
    /// A cancellation that has overtaken the start of its call does not prevent this start.
    StartAfterCancel,
    /// A late copy of the start of a call finds no request id after the retention of the child.
    StartAfterRetention,
    /// An execution that is cancelled keeps its place under `concurrency`.
    TurnLeaks,
    /// An answer that comes after the end of its step is reported as accepted.
    LateAnswerAccepted,
    /// A checkpoint that comes after the end of its attempt is reported as stored.
    LateCheckpointAccepted,
    /// Workers are not told that earlier attempts have stored checkpoints.
    CheckpointsHidden,
    /// A join does not wait for dead steps.
    JoinWithoutDead,
    /// A batch has no limits on bytes, rows or fuel.
    BatchWithoutLimits,
    /// After the log rejected a batch because of its size, the next epoch creates the same batch again.
    BatchMadeAgain,
}

impl Planted {
    /// All bugs.
    pub const ALL: [Self; 31] = [
        Self::SkipFence,
        Self::LeaseNotFenced,
        Self::JournalRecordTwice,
        Self::RequestIdForgotten,
        Self::BatchReproposed,
        Self::SnapshotWithoutFence,
        Self::AnswerBeforeCommit,
        Self::RecoverTooEarly,
        Self::ReadWithoutBarrier,
        Self::TimerForgotten,
        Self::TimeGoesBack,
        Self::WallClockBelieved,
        Self::CounterOff,
        Self::HeldLeaseFreed,
        Self::LossForgotten,
        Self::OccurrenceRowForgotten,
        Self::OccurrenceRowLater,
        Self::RequestIdExpiredEarly,
        Self::TenantNotInKey,
        Self::JournalHashOff,
        Self::TokenSentTwice,
        Self::ReturnForgotten,
        Self::StartAfterCancel,
        Self::StartAfterRetention,
        Self::TurnLeaks,
        Self::LateAnswerAccepted,
        Self::LateCheckpointAccepted,
        Self::CheckpointsHidden,
        Self::JoinWithoutDead,
        Self::BatchWithoutLimits,
        Self::BatchMadeAgain,
    ];

    /// Finds a bug by the name of its variant, such as `SkipFence`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|p| format!("{p:?}") == name)
    }
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of nodes. Each has a replica of every partition.
    pub nodes: usize,
    /// Number of partitions, without the catalog.
    pub partitions: u16,
    /// Duration of the faults and of new requests, in simulated milliseconds.
    pub faults_ms: u64,
    /// Maximum time to finish all work afterwards, in simulated milliseconds.
    pub rest_ms_max: u64,
    /// Keeps the trace as text.
    pub verbose: bool,
    /// The planted bug, if any.
    pub planted: Option<Planted>,
    /// Replaces the random faults with the loss of one leader while a flow is starting or stopping.
    pub deposed: Deposed,
    /// Bursts of large messages, or of work that is due at the same moment.
    pub storms: Storms,
    /// Divides the server's limits on messages, batches and log entries. With small limits a small load exceeds them,
    /// so seeds stay fast.
    pub limits_divisor: usize,
    /// Makes the simulated log reject some batches that are within the engine's limits.
    pub short_entries: bool,
}

impl Options {
    /// Returns the maximum size of a message.
    #[must_use]
    pub const fn message_bytes_max(&self) -> usize {
        MESSAGE_BYTES_DEFAULT / self.limits_divisor
    }

    /// Returns the limits of a batch.
    #[must_use]
    pub fn batch(&self) -> BatchLimits {
        if self.planted == Some(Planted::BatchWithoutLimits) {
            return BatchLimits {
                bytes: usize::MAX,
                rows: usize::MAX,
                fuel: u64::MAX,
            };
        }
        BatchLimits {
            bytes: BATCH_BYTES_MAX / self.limits_divisor,
            rows: BATCH_ROWS_MAX / self.limits_divisor,
            fuel: (BATCH_FUEL_MAX / self.limits_divisor as u64).max(FUEL_MIN),
        }
    }

    /// Returns the maximum size of a batch that the log accepts.
    #[must_use]
    pub const fn entry_bytes_max(&self) -> usize {
        match self.short_entries {
            // An almost full batch is too large, but each of its items fits.
            true => BATCH_BYTES_MAX / self.limits_divisor / 4 * 3,
            false => ENTRY_BYTES_MAX / self.limits_divisor,
        }
    }
}

/// The leader that is lost while a flow is starting or stopping.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Deposed {
    /// No particular leader: all faults are random.
    #[default]
    ByChance,
    /// No leader, and there are no other faults. Such a run counts the events at which a leader can be lost.
    Nobody,
    /// The leader of one partition, at one event. There are no other faults.
    At {
        /// Number of the event, among those that happen while a flow is starting or stopping.
        moment: u64,
        /// Number of the partition. The catalog is 0.
        group: usize,
        /// Whether the leader's node crashes too. It restarts after some seconds.
        crash: bool,
    },
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 3,
            partitions: 2,
            faults_ms: 120_000,
            rest_ms_max: 3_600_000,
            verbose: false,
            planted: None,
            deposed: Deposed::ByChance,
            storms: Storms::None,
            limits_divisor: 64,
            short_entries: false,
        }
    }
}
