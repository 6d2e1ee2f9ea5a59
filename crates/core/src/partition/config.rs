//! The settings of a partition, and their defaults.

use tidemill_rows::journal::SaltSeed;
use tidemill_types::limits::{
    BACKLOG_DEFAULT, FLOW_BACKLOG_DEFAULT, LEDGER_KEPT_MS_DEFAULT, MESSAGE_BYTES_DEFAULT,
    MESSAGES_KEPT_BYTES_MAX, START_REQUEST_KEPT_MS, STEPS_KEPT_MAX,
};

use super::BatchLimits;

/// Limits and retention times of a partition.
#[derive(Clone, Debug)]
pub struct PartitionConfig {
    /// Maximum size of a message.
    pub message_bytes_max: usize,
    /// Retention of a finished execution, if its flow does not set one.
    pub retention_ms: u64,
    /// Limits of one batch.
    pub batch: BatchLimits,
    /// How long the partition remembers a deleted flow.
    /// During this time, it rejects delayed `Arm` commands for the flow.
    pub deleted_flow_kept_ms: u64,
    /// For how long the partition remembers the id of a request that has started an execution, at least.
    pub start_request_kept_ms: u64,
    /// Retention of the rows in a schedule's ledger.
    pub ledger_kept_ms: u64,
    /// Maximum number of pending steps of one flow. At this number, starts and redrives of the flow are rejected.
    pub flow_backlog_max: usize,
    /// Maximum number of pending steps of all flows.
    /// Above half of this number, only flows below an equal share may start.
    pub backlog_max: usize,
    /// Maximum total size of the messages that are kept in memory for later steps.
    pub messages_kept_bytes_max: usize,
    /// Number of steps whose rows are kept in memory.
    pub steps_kept_max: usize,
    /// A secret of this process, from which the salts of journal records are derived.
    pub journal_salts: SaltSeed,
    /// The build of the server. What another build has set aside, this one tries again.
    pub build: String,
    /// The rows may be those of an old copy of a disk, so the tasks of their leases may have run and ended since.
    pub may_be_old: bool,
}

impl Default for PartitionConfig {
    fn default() -> Self {
        const HOUR_MS: u64 = 60 * 60 * 1_000;
        const SEVEN_DAYS_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
        Self {
            message_bytes_max: MESSAGE_BYTES_DEFAULT,
            retention_ms: SEVEN_DAYS_MS,
            batch: BatchLimits::default(),
            deleted_flow_kept_ms: HOUR_MS,
            start_request_kept_ms: START_REQUEST_KEPT_MS,
            ledger_kept_ms: LEDGER_KEPT_MS_DEFAULT,
            flow_backlog_max: FLOW_BACKLOG_DEFAULT,
            backlog_max: BACKLOG_DEFAULT,
            messages_kept_bytes_max: MESSAGES_KEPT_BYTES_MAX,
            steps_kept_max: STEPS_KEPT_MAX,
            journal_salts: SaltSeed::default(),
            build: String::new(),
            may_be_old: false,
        }
    }
}
