//! Turns for work that takes long: lists of rows, expressions, and the validation of documents.
//!
//! Such work may compute or wait for the disk for a second, so the other tasks of its thread move to another thread. Only
//! a few turns exist. Tenants share them, and the accounts of a tenant share its part: nobody waits for all requests of
//! somebody else. See [`Shares`].

mod debts;
pub mod processor;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tidemill_shares::Shares;
use tidemill_types::{Scope, TenantId, limits::TURN_WAIT_MS_MAX};
use tokio::{task::block_in_place, time::timeout};

use crate::{actor::AskError, checks::CheckResult};

/// When the caller should try again after it has waited in vain.
const RETRY_AFTER_MS: u64 = 1_000;

/// An account of a tenant, which shares the places of a limit with all others.
pub type Party = (TenantId, Arc<str>);

/// Returns the party of a request.
pub fn party(scope: &Scope) -> Party {
    (scope.tenant, Arc::clone(&scope.actor))
}

/// Returns places that tenants share, and then the accounts of a tenant.
pub fn places(count: usize) -> Shares<Party> {
    Shares::grouped(count, |(tenant, _)| (*tenant, Arc::default()))
}

/// Returns the error for a call that finds no place, turn or memory.
#[must_use]
pub const fn no_place() -> AskError {
    AskError::Overloaded {
        retry_after_ms: RETRY_AFTER_MS,
    }
}

/// The accounts of one tenant, by their names in the journal.
type Accounts = Shares<Arc<str>>;

/// A number of turns. There are so few that [`places`] would leave most of them free while only one account needs some.
pub struct Turns {
    count: usize,
    tenants: Shares<TenantId>,
    /// Has an entry for each tenant that has ever needed a turn here.
    accounts: Mutex<BTreeMap<TenantId, Accounts>>,
}

impl Turns {
    pub fn new(count: usize) -> Self {
        Self {
            count,
            tenants: Shares::new(count),
            accounts: Mutex::default(),
        }
    }

    /// Waits for a turn, then runs `work`. Needs a runtime with several threads.
    ///
    /// Read single rows without a turn: they are usually in memory, and moving the tasks would take longer.
    pub async fn run<T>(
        &self,
        scope: &Scope,
        work: impl FnOnce() -> CheckResult<T>,
    ) -> CheckResult<T> {
        let accounts = self.accounts(scope.tenant);
        let turn = async {
            // At most `count` requests of a tenant wait for the tenant's next turn, so one account cannot fill that queue.
            let of_account = accounts.take(Arc::clone(&scope.actor)).await;
            (of_account, self.tenants.take(scope.tenant).await)
        };
        let turn = timeout(Duration::from_millis(TURN_WAIT_MS_MAX), turn).await;
        let _turn = turn.map_err(|_| no_place())?;
        block_in_place(|| processor::exempt(work))
    }

    fn accounts(&self, tenant: TenantId) -> Accounts {
        let mut known = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        let accounts = known
            .entry(tenant)
            .or_insert_with(|| Shares::new(self.count));
        accounts.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Barrier,
        atomic::{AtomicUsize, Ordering::SeqCst},
        mpsc,
    };

    use tidemill_types::limits::{COMPUTED_AT_ONCE_MAX, LISTS_READ_AT_ONCE_MAX};
    use tokio::task::JoinHandle;

    use super::*;

    fn scope(tenant: u32, actor: &str) -> Scope {
        Scope {
            tenant: TenantId(tenant),
            actor: actor.into(),
            ..Scope::open()
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn concurrent_list_reads_are_limited() {
        let lists = Arc::new(Turns::new(LISTS_READ_AT_ONCE_MAX));
        let reading = Arc::new(AtomicUsize::new(0));
        // Each read waits until `LISTS_READ_AT_ONCE_MAX` reads run at the same time, although the runtime has only one
        // thread.
        let barrier = Arc::new(Barrier::new(LISTS_READ_AT_ONCE_MAX));
        let calls = (0..3 * LISTS_READ_AT_ONCE_MAX).map(|number| {
            let (lists, reading) = (Arc::clone(&lists), Arc::clone(&reading));
            let barrier = Arc::clone(&barrier);
            let tenant = u32::try_from(number).expect("a few");
            tokio::spawn(async move {
                let read = || {
                    let now = reading.fetch_add(1, SeqCst) + 1;
                    barrier.wait();
                    reading.fetch_sub(1, SeqCst);
                    Ok(now)
                };
                lists.run(&scope(tenant, "user:ada"), read).await
            })
        });
        let mut most = 0;
        for call in calls.collect::<Vec<_>>() {
            most = most.max(call.await.expect("no panic").expect("a turn"));
        }
        assert_eq!(most, LISTS_READ_AT_ONCE_MAX);
    }

    #[test]
    fn tenant_with_many_accounts_leaves_places_for_others() {
        for count in [128, 20_000] {
            let places = places(count);
            let take = |tenant, name: &str| places.try_take(party(&scope(tenant, name)));
            let first: Vec<_> = std::iter::from_fn(|| take(1, "user:eve")).collect();
            assert_eq!(first.len(), count / 16 * 9);
            let more = (0..count).map_while(|number| take(1, &number.to_string()));
            let more: Vec<_> = more.collect();
            assert_eq!(first.len() + more.len(), count / 4 * 3);
            assert!(take(2, "user:ada").is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn call_that_waits_too_long_for_its_turn_is_rejected() {
        let turns = Turns::new(1);
        let _held = turns.tenants.take(TenantId(1)).await;
        let waits = turns.run(&scope(2, "user:ada"), || Ok(())).await;
        assert_eq!(
            waits,
            Err(AskError::Overloaded {
                retry_after_ms: RETRY_AFTER_MS
            })
        );
    }

    /// Work that runs until the test ends it.
    struct Flood {
        ends: mpsc::SyncSender<()>,
        running: Arc<AtomicUsize>,
        tasks: Vec<JoinHandle<CheckResult<()>>>,
    }

    impl Flood {
        fn start(turns: &Arc<Turns>, scope: &Scope, count: usize) -> Self {
            let (ends, ended) = mpsc::sync_channel(count);
            let (ended, running) = (Arc::new(Mutex::new(ended)), Arc::new(AtomicUsize::new(0)));
            let tasks = (0..count).map(|_| {
                let (turns, scope) = (Arc::clone(turns), scope.clone());
                let (ended, running) = (Arc::clone(&ended), Arc::clone(&running));
                tokio::spawn(async move {
                    let work = || {
                        running.fetch_add(1, SeqCst);
                        let end = ended.lock().expect("no panic").recv();
                        running.fetch_sub(1, SeqCst);
                        end.expect("the test ends all work");
                        Ok(())
                    };
                    turns.run(&scope, work).await
                })
            });
            Self {
                tasks: tasks.collect(),
                ends,
                running,
            }
        }

        /// Waits until this number of tasks run.
        async fn runs(&self, count: usize) {
            while self.running.load(SeqCst) != count {
                tokio::task::yield_now().await;
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn flood_of_one_account_delays_no_other_tenant_or_account() {
        for (count, most) in [(LISTS_READ_AT_ONCE_MAX, 3), (COMPUTED_AT_ONCE_MAX, 2)] {
            let turns = Arc::new(Turns::new(count));
            let flood = Flood::start(&turns, &scope(1, "user:eve"), 40);
            flood.runs(most).await;
            let other = turns.run(&scope(2, "user:ada"), || Ok(())).await;
            other.expect("another tenant has a turn at once");
            let of_bob = scope(1, "user:bob");
            let mut colleague = Box::pin(turns.run(&of_bob, || Ok(())));
            assert!(futures::poll!(&mut colleague).is_pending());
            // Bob gets the next turn, although Eve has asked for 38 others before him.
            flood.ends.send(()).expect("somebody receives it");
            colleague.await.expect("a turn");
            for _ in 1..flood.tasks.len() {
                flood.ends.send(()).expect("somebody receives it");
            }
            for task in flood.tasks {
                task.await.expect("no panic").expect("a turn");
            }
        }
    }
}
