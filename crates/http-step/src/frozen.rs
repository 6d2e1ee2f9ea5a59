//! Notices that the process has stood still, for example in a paused machine. The lease of a step may have ended meanwhile, and
//! another node may have done its work, and that of later steps.

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use tokio::time::{Instant, MissedTickBehavior, interval};

/// A lease lasts 30 s, and may be nearly half over when the process stops.
const FROZEN: Duration = Duration::from_secs(15);

/// Runs `work`. Drops it without another poll, and returns `None`, if the process was frozen meanwhile.
pub(crate) async fn unless_frozen<T>(work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    let mut ticks = interval(FROZEN / 5);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut polled_at = Instant::now();
    poll_fn(|context| {
        // After a freeze, a socket can wake the task before any timer has fired.
        if std::mem::replace(&mut polled_at, Instant::now()).elapsed() >= FROZEN {
            return Poll::Ready(None);
        }
        while ticks.poll_tick(context).is_ready() {}
        work.as_mut().poll(context).map(Some)
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_freeze_ends_slow_work() {
        assert_eq!(unless_frozen(sleep(10 * FROZEN)).await, Some(()));
        let work = unless_frozen(sleep(Duration::from_secs(1)));
        assert_eq!(tokio::join!(work, advance(FROZEN)).0, None);
    }
}
