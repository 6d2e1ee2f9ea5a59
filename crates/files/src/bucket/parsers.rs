//! Lets few steps at once parse large answers of buckets, and not on the async threads.
//!
//! `object_store` parses an answer inside of its future, directly after it has got the body. So the transport waits for a
//! turn before it hands over a large body, and the next poll of the attempt runs as blocking work.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex, PoisonError},
};

use tidemill_connector::{Fault, Verdict};
use tidemill_shares::{Share, Shares};
use tidemill_types::sharing::Tier;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::{block_in_place, yield_now},
};

use crate::faults;

/// A longer answer needs a turn.
const SHORT_ANSWER_BYTES: usize = 64 * 1024;

tokio::task_local!(static ATTEMPT: Arc<Attempt>);

/// Tenants share these turns, and then their tiers.
pub struct Parsers(Shares<Tier>);

struct Attempt {
    turns: Shares<Tier>,
    tier: Tier,
    /// The turn for the next poll.
    turn: Mutex<Option<Share<Tier>>>,
}

impl Default for Parsers {
    fn default() -> Self {
        Self(Shares::of_processors())
    }
}

impl Parsers {
    /// Runs an attempt that may call [`take_turn`].
    pub async fn attempt<T>(&self, tier: Tier, work: impl Future<Output = T>) -> T {
        let attempt = Arc::new(Attempt {
            turns: self.0.clone(),
            tier,
            turn: Mutex::default(),
        });
        let mut work = pin!(ATTEMPT.scope(Arc::clone(&attempt), work));
        poll_fn(|context| {
            let turn = attempt.replace_turn(None);
            // A runtime with one thread cannot hand its other tasks to another one.
            if turn.is_some() && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
                return block_in_place(|| work.as_mut().poll(context));
            }
            work.as_mut().poll(context)
        })
        .await
    }
}

impl Attempt {
    fn replace_turn(&self, turn: Option<Share<Tier>>) -> Option<Share<Tier>> {
        let mut present = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *present, turn)
    }
}

/// Waits until the present attempt may parse an answer of this size. The turn ends when the attempt waits again.
/// Outside of an attempt, a long answer is rejected.
pub(super) async fn take_turn(bytes: usize) -> Result<(), Fault> {
    if bytes > SHORT_ANSWER_BYTES {
        let attempt = ATTEMPT.try_with(Arc::clone).map_err(|_| {
            let reason = format!("its answer has more than {SHORT_ANSWER_BYTES} bytes");
            faults::store(Verdict::Failed, reason)
        })?;
        let turn = attempt.turns.take(attempt.tier).await;
        attempt.replace_turn(Some(turn));
        yield_now().await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc::sync_channel, time::Duration};

    use tidemill_types::TenantId;

    use super::*;

    #[tokio::test]
    async fn long_answer_is_never_parsed_without_a_turn() {
        assert!(take_turn(SHORT_ANSWER_BYTES).await.is_ok());
        assert!(take_turn(SHORT_ANSWER_BYTES + 1).await.is_err());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn slow_parser_stalls_neither_the_runtime_nor_other_tenants() {
        let [eve, ada] = [1, 2].map(|tenant| Tier::production(TenantId(tenant)));
        let parsers = Arc::new(Parsers(Shares::of_tiers(2)));
        let (finish, finished) = sync_channel(1);
        let slow = async move {
            take_turn(usize::MAX).await.unwrap();
            let turns = ATTEMPT.get().turns.clone();
            assert!(turns.try_take(eve).is_none());
            // This task runs only if the parser has left the one thread of the runtime.
            tokio::spawn(async move { finish.send(turns.try_take(ada).is_some()) });
            finished.recv_timeout(Duration::from_secs(60)) == Ok(true)
        };
        let attempt = tokio::spawn(async move { parsers.attempt(eve, slow).await });
        assert!(attempt.await.unwrap());
    }
}
