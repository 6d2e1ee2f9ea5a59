//! Runs parsers and writers outside of the async threads.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use tidemill_connector::Fault;
use tidemill_shares::Shares;
use tidemill_types::sharing::Tier;
use tokio::task::spawn_blocking;

use crate::faults;

/// The threads for pages and for `write`. Tenants share them, and then their tiers.
pub struct Threads(Shares<Tier>);

impl Threads {
    pub fn new() -> Self {
        Self(Shares::of_processors())
    }

    pub async fn run<T: Send + 'static>(
        &self,
        tier: Tier,
        work: impl FnOnce(&Stop) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        on_thread(self.0.take(tier).await, work).await
    }
}

/// Runs `work`, and holds `share` until it has really ended. Dropping the future tells `work` to stop.
pub async fn on_thread<T: Send + 'static>(
    share: impl Send + 'static,
    work: impl FnOnce(&Stop) -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    let caller = Stop(Arc::default());
    let stop = Stop(Arc::clone(&caller.0));
    let ended = spawn_blocking(move || {
        let _share = share;
        work(&stop)
    });
    let crashed = |_| {
        Err(faults::invalid(
            "the library for this format has crashed on the table",
        ))
    };
    ended.await.unwrap_or_else(crashed)
}

/// Tells a thread that nobody waits for its result any more.
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    pub fn check(&self) -> Result<(), Fault> {
        if self.0.load(Relaxed) {
            Err(faults::timeout())
        } else {
            Ok(())
        }
    }
}

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidemill_types::TenantId;
    use tokio::{sync::oneshot, time::timeout};

    use super::*;

    #[tokio::test]
    async fn panic_becomes_a_fault() {
        let ended: Result<(), _> = Threads::new()
            .run(Tier::production(TenantId(1)), |_| panic!("a bug"))
            .await;
        assert_eq!(ended.map_err(|fault| fault.code), Err("TABLE_INVALID"));
    }

    #[tokio::test]
    async fn work_stops_and_frees_its_thread_when_the_caller_has_gone() {
        let threads = Threads(Shares::of_tiers(1));
        let (begin, begun) = oneshot::channel();
        let endless = threads.run(Tier::production(TenantId(1)), |stop| -> Result<(), Fault> {
            begin.send(()).expect("the test waits");
            loop {
                stop.check()?;
                std::thread::yield_now();
            }
        });
        tokio::select! {
            _ = endless => panic!("the work has ended by itself"),
            _ = begun => {}
        }
        let next = threads.run(Tier::production(TenantId(2)), |_| Ok(()));
        assert_eq!(timeout(Duration::from_secs(20), next).await, Ok(Ok(())));
    }
}
