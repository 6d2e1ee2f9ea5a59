//! The node's time. The server reads the wall clock only here, so that tests can replace it.

mod compare;
mod confirm;

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rustix::time::{ClockId, clock_gettime};
use tidemill_core::{ClockNotice, NodeClock};
use tidemill_replica::OthersClock;
use tidemill_types::Timestamp;
use tokio::time::Instant;

pub use self::compare::{compare, compare_once};
use self::confirm::Confirmation;

/// A function that returns the current time.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// Returns the time of the machine's wall clock. Anyone may change that clock, so use it only where a wrong time does
/// no lasting harm. Times before 1970 and after the year 290,000 are clamped.
#[must_use]
#[allow(clippy::disallowed_methods)]
pub fn now() -> Timestamp {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// The clock of the node that runs in this process, if there is one.
static RUNNING: Mutex<Weak<ProcessClock>> = Mutex::new(Weak::new());
/// Whether the last comparison has found that clock wrong. Each call with a token reads the time, and needs no lock otherwise.
static IS_CONTRADICTED: AtomicBool = AtomicBool::new(false);

fn running() -> MutexGuard<'static, Weak<ProcessClock>> {
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the time of the wall clock, or that of the other nodes while most of them contradict it. Tokens, logins and
/// invitations are dated and expire by this time.
///
/// Unlike the time of a [`ProcessClock`], it follows a jump at once if nobody contradicts it. The jump may be a correction,
/// and a token that has expired must not work for as long as the node holds the jump back.
#[must_use]
pub fn corrected() -> Timestamp {
    if !IS_CONTRADICTED.load(Relaxed) {
        return now();
    }
    let clock = running().upgrade();
    clock.map_or_else(now, |clock| clock.corrected())
}

/// Returns the processor time that the present thread has used.
#[must_use]
pub fn thread_time() -> Duration {
    read(ClockId::ThreadCPUTime)
}

fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or_default())
}

/// Returns for how long the machine has been suspended since it was started.
fn suspended() -> Duration {
    let [with, without] = [ClockId::Boottime, ClockId::Monotonic].map(read);
    // The two readings are not from exactly the same moment.
    Duration::from_secs(with.saturating_sub(without).as_secs())
}

/// The node's time. The whole process shares it, so that a wall clock that has just jumped does not mislead a new
/// leader in this process.
pub struct ProcessClock {
    begun: Instant,
    /// How long the machine had been suspended when this process began.
    suspended: Duration,
    clock: Mutex<NodeClock>,
    /// Whether the server log says that the clocks of two nodes differ.
    is_undecided: AtomicBool,
    confirmation: Mutex<Confirmation>,
}

impl ProcessClock {
    /// Starts the clock of this process's node. From now on, [`corrected`] uses its comparisons with other nodes.
    pub fn start() -> Arc<Self> {
        let clock = Arc::new(Self {
            begun: Instant::now(),
            suspended: suspended(),
            clock: Mutex::new(NodeClock::new(now(), Duration::ZERO)),
            is_undecided: AtomicBool::new(false),
            confirmation: Mutex::default(),
        });
        *running() = Arc::downgrade(&clock);
        clock
    }

    /// Returns a function that reads this clock.
    pub fn reader(self: &Arc<Self>) -> Clock {
        let clock = Arc::clone(self);
        Arc::new(move || clock.now())
    }

    fn lock(&self) -> MutexGuard<'_, NodeClock> {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the time since this process began. It includes the time for which the machine was suspended, so that a
    /// laptop that wakes up does not seem to have a wrong clock.
    fn elapsed(&self) -> Duration {
        self.begun.elapsed() + suspended().saturating_sub(self.suspended)
    }

    fn corrected(&self) -> Timestamp {
        let clock = self.lock();
        // The error is computed for this very reading. A stored one would be wrong just after the clock was set.
        let (wall, steady) = (now(), self.elapsed());
        let error_us = clock.error_ms(wall, steady).saturating_mul(1_000);
        Timestamp(wall.0.saturating_sub(error_us))
    }

    fn now(&self) -> Timestamp {
        let mut clock = self.lock();
        let (time, notice) = clock.read(now(), self.elapsed());
        drop(clock);
        match notice {
            None => {}
            Some(ClockNotice::Jumped { by_ms }) => tracing::warn!(
                by_ms,
                "the wall clock has jumped; the node ignores the jump unless it lasts"
            ),
            Some(ClockNotice::Followed { by_ms }) if by_ms > 0 => tracing::warn!(
                by_ms,
                "the wall clock stays ahead, so the node follows it: timers that are due by the new time fire now"
            ),
            Some(ClockNotice::Followed { by_ms }) => tracing::warn!(
                by_ms,
                "the wall clock stays behind, so the node's time runs slower until the clock has caught up"
            ),
            Some(ClockNotice::CameBack) => {
                tracing::warn!("the wall clock has jumped back; its first jump had no effect");
            }
        }
        time
    }

    /// Compares this node's wall clock with the times received from other nodes. Returns by how many milliseconds it is
    /// ahead of the time that most nodes confirm (negative: behind), or 0 if they confirm it.
    fn compare(&self, others: &[OthersClock]) -> i64 {
        let mut clock = self.lock();
        let (wall, steady) = (now(), self.elapsed());
        let others = others.iter();
        let others = others.map(|other| (other.wall, steady.saturating_sub(other.at.elapsed())));
        clock.compare(wall, steady, others);
        let (error_ms, apart_ms) = (clock.error_ms(wall, steady), clock.undecided_ms());
        drop(clock);
        IS_CONTRADICTED.store(error_ms != 0, Relaxed);
        let is_undecided = apart_ms > 0;
        if is_undecided && !self.is_undecided.load(Relaxed) {
            tracing::warn!(
                apart_ms,
                "the wall clocks of two nodes differ, and no third one tells which is wrong: check both"
            );
        }
        self.is_undecided.store(is_undecided, Relaxed);
        error_ms
    }
}
