//! The settings of the catalog.

use tidemill_rows::journal::SaltSeed;

use crate::partition::BatchLimits;

/// Settings of the catalog that differ between deployments.
#[derive(Clone, Debug)]
pub struct CatalogConfig {
    /// Maximum duration of a start, in milliseconds.
    pub start_deadline_ms: u64,
    /// How long the catalog remembers a request id, in milliseconds.
    pub request_retention_ms: u64,
    /// Maximum size of all drafts and versions of one tenant, in bytes.
    pub flow_bytes_max: u64,
    /// Limits of one batch. The fuel limit has no effect, because the catalog evaluates no expressions.
    pub batch: BatchLimits,
    /// A secret of this process, from which the salts of journal records are derived.
    pub journal_salts: SaltSeed,
    /// The build of the server. What another build has set aside, this one tries again.
    pub build: String,
}

impl Default for CatalogConfig {
    fn default() -> Self {
        const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
        Self {
            start_deadline_ms: 30_000,
            request_retention_ms: DAY_MS,
            flow_bytes_max: 2 << 30,
            batch: BatchLimits::default(),
            journal_salts: SaltSeed::default(),
            build: String::new(),
        }
    }
}
