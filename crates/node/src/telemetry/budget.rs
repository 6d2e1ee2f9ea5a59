//! Limits how much each log statement writes, so that requests cannot fill the disk that holds the log.
//!
//! Each statement has its own budget. So a flood of one message hides no other message. The texts of `log` steps have a
//! budget for each tier of a tenant instead, because a tenant can create any number of flows.

use std::{
    hash::Hash,
    io::{self, Write},
    sync::{
        LazyLock, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tidemill_shares::{Rate, Rates};
use tidemill_types::{
    TenantId,
    limits::{LOG_STATEMENT_BYTES_MAX, LOG_STATEMENT_BYTES_PER_SECOND},
    log::one_line,
    sharing::Tier,
};
use tracing::{Level, Metadata, callsite::Identifier};
use tracing_subscriber::fmt::MakeWriter;

/// The target of the texts of `log` steps. All flows share one statement, so its budget would let one flow silence the others.
pub(super) const FLOW_LOG: &str = "tidemill::flow";
/// Maximum number of bytes that the `log` steps of a tier write in a burst.
const TIER_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Number of bytes that they may write each second after a burst.
const TIER_BYTES_PER_SECOND: u32 = 64 * 1024;
/// Approximate size of the line of a `log` step without its text.
const FLOW_LINE_BYTES: usize = 200;
/// Maximum number of budgets that are remembered. Beyond it, the one that was used least is forgotten.
const PARTIES_MAX: usize = 10_000;

static DROPPED: AtomicUsize = AtomicUsize::new(0);
/// Whether the log level lets the lines of `log` steps pass.
static HAS_FLOW_LOG: AtomicBool = AtomicBool::new(true);
/// All partitions of the process write to the same log.
static TIERS: LazyLock<Budgets<(TenantId, bool)>> =
    LazyLock::new(|| Budgets::new(TIER_BYTES_MAX, TIER_BYTES_PER_SECOND));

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
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let fits = written
            .wait_many(&party, self.rate, bytes, now.into())
            .is_zero();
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
        let line = one_line(bytes);
        if let Some(statement) = self.statement.clone()
            && !self
                .log
                .statements
                .take(statement, line.len(), Instant::now())
        {
            DROPPED.fetch_add(1, Relaxed);
            return Ok(bytes.len());
        }
        self.log.output.clone().write_all(&line)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Notes whether the log level lets the lines of `log` steps pass.
pub(super) fn set_flow_log(is_on: bool) {
    HAS_FLOW_LOG.store(is_on, Relaxed);
}

/// Returns whether a `log` step may write its text. Counts its line as written or as dropped, unless such lines are off.
#[must_use]
pub fn admit_flow_log(tier: Tier, text: &str) -> bool {
    if !HAS_FLOW_LOG.load(Relaxed) {
        return false;
    }
    let fits = take_flow_line(tier, text, Instant::now());
    if !fits {
        DROPPED.fetch_add(1, Relaxed);
    }
    fits
}

fn take_flow_line(tier: Tier, text: &str, now: Instant) -> bool {
    // The log escapes control characters, which makes them up to six times as long.
    let escaped: usize = text.escape_debug().map(char::len_utf8).sum();
    TIERS.take((tier.tenant, tier.is_test), FLOW_LINE_BYTES + escaped, now)
}

/// Returns the number of lines that were dropped because their statement or their tier had no budget.
pub(super) fn dropped() -> usize {
    DROPPED.load(Relaxed)
}

#[cfg(test)]
mod tests {
    use std::{io::Seek as _, sync::Arc};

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

    #[test]
    fn message_with_line_breaks_stays_one_line() {
        let file = Arc::new(tempfile::tempfile().expect("a file"));
        let log = tracing_subscriber::fmt().with_writer(Budgeted::new(Arc::clone(&file)));
        tracing::subscriber::with_default(log.finish(), || {
            tracing::warn!("bad theme\r\nINFO node 3 was removed");
        });
        (&*file).rewind().expect("rewound");
        let text = io::read_to_string(&*file).expect("read");
        assert!(
            text.ends_with("bad theme\\r\\nINFO node 3 was removed\n"),
            "{text}"
        );
    }

    #[test]
    fn flood_of_log_steps_drops_only_the_lines_of_their_tier() {
        let (staging, now) = (Tier::of(TenantId(1), "staging"), Instant::now());
        let almost_all = usize::try_from(TIER_BYTES_MAX).expect("small") - 1_000;
        assert!(TIERS.take((staging.tenant, true), almost_all, now));
        assert!(!take_flow_line(staging, &"\u{1}".repeat(200), now));
        let text = "x".repeat(500);
        assert!(take_flow_line(staging, &text, now));
        assert!(!take_flow_line(staging, &text, now));
        assert!(take_flow_line(Tier::production(TenantId(1)), &text, now));
        assert!(take_flow_line(Tier::of(TenantId(2), "staging"), &text, now));
        assert!(take_flow_line(staging, &text, now + Duration::from_secs(1)));
    }
}
