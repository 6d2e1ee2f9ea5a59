//! Places for work that blocks a thread.

use std::thread::available_parallelism;

use tidemill_types::sharing::Tier;
use tokio::task::{JoinError, spawn_blocking};

use crate::Shares;

impl Shares<Tier> {
    /// Creates places for work that keeps a processor busy. There is one more than processors, because a single tenant always
    /// leaves one free.
    #[must_use]
    pub fn of_processors() -> Self {
        Self::of_tiers(available_parallelism().map_or(1, usize::from) + 1)
    }

    /// Waits for a place, and runs `work` outside of the async threads. The place stays taken until `work` has ended, even if
    /// the caller has gone.
    ///
    /// # Errors
    /// `work` has panicked, or the runtime is stopping.
    pub async fn on_thread<T: Send + 'static>(
        &self,
        tier: Tier,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let place = self.take(tier).await;
        let ended = spawn_blocking(move || {
            let _place = place;
            work()
        });
        ended.await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    #[tokio::test]
    async fn work_keeps_its_place_when_the_caller_has_gone() {
        let (shares, tier) = (Shares::of_tiers(1), Tier::default());
        let (finish, finished) = sync_channel::<()>(1);
        let mut caller = Box::pin(shares.on_thread(tier, move || finished.recv()));
        assert!(futures::poll!(&mut caller).is_pending());
        drop(caller);
        assert!(shares.try_take(tier).is_none());
        drop(finish);
        drop(shares.take(tier).await);
    }
}
