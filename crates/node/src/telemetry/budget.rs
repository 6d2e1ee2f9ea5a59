//! Limits how much each log statement writes, so that requests cannot fill the disk that holds the log.
//!
//! Each statement has its own budget. So a flood of one message hides no other message.

use std::{
    hash::Hash,
    io::{self, Write},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tidemill_shares::{Rate, Rates};
use tidemill_types::limits::{LOG_STATEMENT_BYTES_MAX, LOG_STATEMENT_BYTES_PER_SECOND};
use tracing::{Level, Metadata, callsite::Identifier};
use tracing_subscriber::fmt::MakeWriter;

/// The target of the texts of `log` steps. All flows share one statement, so a budget would let one flow silence the others.
const FLOW_LOG: &str = "tidemill::flow";
/// Maximum number of budgets that are remembered. Beyond it, the one that was used least is forgotten.
const PARTIES_MAX: usize = 10_000;

static DROPPED: AtomicUsize = AtomicUsize::new(0);

/// A writer that drops the lines of statements without budget. `debug`, `trace` and [`FLOW_LOG`] have no limit.
pub(super) struct Budgeted<W> {
    output: W,
    statements: Budgets<Identifier>,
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
            statements: Budgets::new(LOG_STATEMENT_BYTES_MAX, LOG_STATEMENT_BYTES_PER_SECOND),
        }
    }
}

/// Counts the bytes that each party writes.
struct Budgets<K> {
    /// Each byte is one event.
    rate: Rate,
    written: Mutex<Rates<K>>,
}

impl<K: Clone + Eq + Hash> Budgets<K> {
    fn new(bytes_max: u64, bytes_per_second: u32) -> Self {
        Self {
            rate: Rate {
                burst: u32::try_from(bytes_max).unwrap_or(u32::MAX),
                every: Duration::from_secs(1) / bytes_per_second,
            },
            written: Mutex::new(Rates::new(PARTIES_MAX)),
        }
    }

    /// Takes bytes from the budget of a party. Returns false, and takes nothing, if too few are left.
    fn take(&self, party: K, bytes: usize, now: Instant) -> bool {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        // The last byte must be allowed after all others.
        let of_last_byte = Rate {
            burst: self.rate.burst.saturating_sub(bytes.saturating_sub(1)),
            ..self.rate
        };
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let fits = written.wait(&party, of_last_byte, now.into()).is_zero();
        if fits {
            written.count_many(party, self.rate, bytes, now.into());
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
            && !self
                .log
                .statements
                .take(statement, bytes.len(), Instant::now())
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
