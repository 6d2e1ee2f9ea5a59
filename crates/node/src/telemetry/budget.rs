//! Limits how much each log statement writes, so that requests cannot fill the disk that holds the log.
//!
//! Each statement has its own budget. So a flood of one message hides no other message.

use std::{
    collections::HashMap,
    io::{self, Write},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tidemill_types::limits::{LOG_STATEMENT_BYTES_MAX, LOG_STATEMENT_BYTES_PER_SECOND};
use tracing::{Level, Metadata, callsite::Identifier};
use tracing_subscriber::fmt::MakeWriter;

/// The target of the texts of `log` steps. All flows share one statement, so a budget would let one flow silence the others.
const FLOW_LOG: &str = "tidemill::flow";

static DROPPED: AtomicUsize = AtomicUsize::new(0);

/// A writer that drops the lines of statements without budget. `debug`, `trace` and [`FLOW_LOG`] have no limit.
pub(super) struct Budgeted<W> {
    output: W,
    /// For each statement, the time at which its budget is complete again.
    refilled_at: Mutex<HashMap<Identifier, Instant>>,
}

/// Writes one line, which arrives in a single call.
pub(super) struct Line<'a, W> {
    log: &'a Budgeted<W>,
    /// `None` if the line has no limit.
    statement: Option<Identifier>,
}

impl<W> Budgeted<W> {
    pub(super) fn new(output: W) -> Self {
        Self {
            output,
            refilled_at: Mutex::default(),
        }
    }

    /// Takes bytes from the budget of a statement. Returns false, and takes nothing, if too few are left.
    fn take(&self, statement: Identifier, bytes: usize, now: Instant) -> bool {
        let refill = |bytes: u64| Duration::from_secs(bytes) / LOG_STATEMENT_BYTES_PER_SECOND;
        let mut all = self
            .refilled_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let refilled_at = all.entry(statement).or_insert(now);
        let debt = refilled_at.saturating_duration_since(now) + refill(bytes as u64);
        let fits = debt <= refill(LOG_STATEMENT_BYTES_MAX);
        if fits {
            *refilled_at = now + debt;
        }
        fits
    }
}

impl<'a, W: Write + Clone + 'a> MakeWriter<'a> for Budgeted<W> {
    type Writer = Line<'a, W>;

    fn make_writer(&'a self) -> Self::Writer {
        Line {
            log: self,
            statement: None,
        }
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> Self::Writer {
        let has_limit = *meta.level() <= Level::INFO && meta.target() != FLOW_LOG;
        Line {
            log: self,
            statement: has_limit.then(|| meta.callsite()),
        }
    }
}

impl<W: Write + Clone> Write for Line<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(statement) = self.statement.clone()
            && !self.log.take(statement, bytes.len(), Instant::now())
        {
            DROPPED.fetch_add(1, Relaxed);
            return Ok(bytes.len());
        }
        self.log.output.clone().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the number of lines that were dropped because their statement had no budget.
pub(super) fn dropped() -> usize {
    DROPPED.load(Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_one_statement_drops_only_its_own_lines() {
        let log = tracing_subscriber::fmt().with_writer(Budgeted::new(io::sink()));
        let text = "x".repeat(usize::try_from(LOG_STATEMENT_BYTES_MAX * 2 / 5).expect("small"));
        tracing::subscriber::with_default(log.finish(), || {
            for _ in 0..5 {
                tracing::warn!(text, "flood");
                tracing::info!(target: "tidemill::flow", text, "flow log");
            }
            assert_eq!(dropped(), 3);
            tracing::warn!(text, "another message");
            assert_eq!(dropped(), 3);
        });
    }
}
