//! Keeps expensive requests off the threads that answer all others.
//!
//! Work that is known to take long has [turns](crate::turns). But with the right input, nearly any request can be expensive. So
//! each poll of a request is measured. After an expensive one, the requests of that account take turns for a while, and the other
//! tasks of their thread move to another one. A request holds its turn only during a poll, never while it waits.
//!
//! The state belongs to the process, like the threads that it protects.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use tidemill_node::clock::thread_time;
use tidemill_types::Scope;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::block_in_place,
};

use super::{Party, party};

/// A poll is expensive from this processor time on.
const EXPENSIVE: Duration = Duration::from_millis(10);
/// After it, the account takes turns for this many times its cost. So it gets at most this part of a thread without turns.
const WATCHED_PER_COST: u32 = 10;
/// Reading the processor time needs a system call, so a reading is used for this long.
const READING_AGE_MAX: Duration = Duration::from_millis(1);

/// The turn of an account, and that of its tenant.
type Turn = [OwnedSemaphorePermit; 2];

/// An account whose requests take turns.
struct Watched {
    until: Instant,
    of_account: Arc<Semaphore>,
    of_tenant: Arc<Semaphore>,
}

static WATCHED: Mutex<BTreeMap<Party, Watched>> = Mutex::new(BTreeMap::new());
/// Saves the lock while no account is watched.
static IS_ANY_WATCHED: AtomicBool = AtomicBool::new(false);

/// The request that a thread polls.
struct Polled {
    party: Option<Party>,
    turn: Option<Turn>,
    /// The processor time of work that had a turn of its own.
    exempt: Duration,
}

thread_local! {
    static POLLED: RefCell<Option<Polled>> = const { RefCell::new(None) };
    static READING: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// Returns the turn if a request panics.
struct Polling;

impl Drop for Polling {
    fn drop(&mut self) {
        drop(POLLED.take());
    }
}

fn lock() -> MutexGuard<'static, BTreeMap<Party, Watched>> {
    WATCHED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the turns that an account needs, if it is watched.
fn turns_of(party: &Party) -> Option<[Arc<Semaphore>; 2]> {
    if !IS_ANY_WATCHED.load(Relaxed) {
        return None;
    }
    let (mut all, now) = (lock(), Instant::now());
    // Turns that are in use must stay, in case the account is watched again.
    all.retain(|_, one| now < one.until || Arc::strong_count(&one.of_account) > 1);
    IS_ANY_WATCHED.store(!all.is_empty(), Relaxed);
    let one = all.get(party).filter(|one| now < one.until)?;
    Some([&one.of_account, &one.of_tenant].map(Arc::clone))
}

fn watch(party: &Party, cost: Duration) {
    let runtime = Handle::current();
    if runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
        return;
    }
    let turns = || Arc::new(Semaphore::new(runtime.metrics().num_workers().div_ceil(2)));
    let (mut all, until) = (lock(), Instant::now() + cost * WATCHED_PER_COST);
    let colleague = all.iter().find(|((tenant, _), _)| *tenant == party.0);
    let of_tenant = colleague.map_or_else(turns, |(_, one)| Arc::clone(&one.of_tenant));
    let new = || Watched {
        until,
        of_account: turns(),
        of_tenant,
    };
    let one = all.entry(party.clone()).or_insert_with(new);
    one.until = one.until.max(until);
    IS_ANY_WATCHED.store(true, Relaxed);
}

/// Measures the polls of one task that answers requests.
#[derive(Default)]
pub struct Meter {
    party: Option<Party>,
    waits: Option<BoxFuture<'static, Turn>>,
}

impl Meter {
    /// Polls the task when it may run. Call this whenever the task is woken, because it may have got a turn.
    pub fn poll<F: Future>(
        &mut self,
        task: Pin<&mut F>,
        context: &mut Context<'_>,
    ) -> Poll<F::Output> {
        if self.waits.is_none()
            && let Some([account, tenant]) = self.party.as_ref().and_then(turns_of)
        {
            self.waits = Some(Box::pin(async {
                let turn = [account.acquire_owned().await, tenant.acquire_owned().await];
                turn.map(|turn| turn.expect("never closed"))
            }));
        }
        let Some(waits) = &mut self.waits else {
            return self.measure(None, || task.poll(context));
        };
        let turn = ready!(waits.as_mut().poll(context));
        self.waits = None;
        block_in_place(|| self.measure(Some(turn), || task.poll(context)))
    }

    fn measure<T>(&mut self, turn: Option<Turn>, poll: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let reading = READING
            .get()
            .filter(|(at, _)| begun - *at < READING_AGE_MAX);
        let reading = reading.unwrap_or_else(|| (begun, thread_time()));
        READING.set(Some(reading));
        let _polling = Polling;
        POLLED.set(Some(Polled {
            party: self.party.take(),
            turn,
            exempt: Duration::ZERO,
        }));
        let output = poll();
        if let Some(polled) = POLLED.take() {
            // The wall clock alone would blame an account for a busy machine.
            if begun.elapsed() >= EXPENSIVE
                && let Some(party) = &polled.party
            {
                let cost = thread_time().saturating_sub(reading.1 + polled.exempt);
                if cost >= EXPENSIVE {
                    watch(party, cost);
                }
            }
            self.party = polled.party;
        }
        output
    }
}

/// Names the account for which the present task works, and waits for its turn if it needs one. Does nothing outside a [`Meter`].
pub async fn enter(scope: &Scope) {
    poll_fn(|context| {
        let needs_turn = POLLED.with_borrow_mut(|polled| {
            let Some(polled) = polled else { return false };
            polled
                .party
                .take_if(|(tenant, actor)| *tenant != scope.tenant || *actor != scope.actor);
            let party = polled.party.get_or_insert_with(|| party(scope));
            polled.turn.is_none() && turns_of(party).is_some()
        });
        if !needs_turn {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Returns true if the present task has needed a turn. Its next poll may come late.
pub fn has_turn() -> bool {
    POLLED.with_borrow(|polled| polled.as_ref().is_some_and(|polled| polled.turn.is_some()))
}

/// Runs work that has a turn of its own. It holds up no other request of the account.
pub(super) fn exempt<T>(work: impl FnOnce() -> T) -> T {
    drop(POLLED.with_borrow_mut(|polled| polled.as_mut()?.turn.take()));
    let before = thread_time();
    let output = work();
    POLLED.with_borrow_mut(|polled| {
        if let Some(polled) = polled {
            polled.exempt += thread_time().saturating_sub(before);
        }
    });
    output
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::mpsc::sync_channel};

    use tidemill_types::TenantId;
    use tokio::task::JoinHandle;

    use super::*;

    fn scope(tenant: u32) -> Scope {
        Scope {
            tenant: TenantId(tenant),
            ..Scope::open()
        }
    }

    /// Runs a request. Returns whether it has needed a turn.
    fn request(tenant: u32, work: impl FnOnce() + Send + 'static) -> JoinHandle<bool> {
        tokio::spawn(async move {
            let mut task = pin!(async {
                enter(&scope(tenant)).await;
                work();
                has_turn()
            });
            let mut meter = Meter::default();
            poll_fn(|context| meter.poll(task.as_mut(), context)).await
        })
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_expensive_work_without_a_turn_lets_its_account_be_watched() {
        let compute = || {
            let until = thread_time() + EXPENSIVE * 50;
            while thread_time() < until {}
        };
        let is_watched = || lock().contains_key(&party(&scope(1)));
        request(1, move || exempt(compute)).await.expect("done");
        assert!(!is_watched());
        request(1, compute).await.expect("done");
        assert!(is_watched());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn expensive_requests_leave_the_threads_to_others() {
        watch(&party(&scope(2)), Duration::from_secs(600));
        let (meet, met) = sync_channel(0);
        let first = request(2, move || {
            (0..2).for_each(|_| meet.send(()).expect("received"))
        });
        met.recv().expect("it has begun");
        let second = request(2, || ());
        assert!(!request(3, || ()).await.expect("done"));
        assert!(!second.is_finished());
        met.recv().expect("it ends");
        assert!(first.await.expect("done") && second.await.expect("done"));

        assert!(request(2, || panic!("on purpose")).await.is_err());
        assert!(request(2, || ()).await.expect("the turn is free"));
    }
}
