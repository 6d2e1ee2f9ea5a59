//! Keeps expensive requests off the threads that answer all others.
//!
//! Work that is known to take long has [turns](crate::turns). But with the right input, nearly any request can be expensive. So
//! each poll of a request is measured. While an account or its tenant has used too much, its requests take turns, and the other
//! tasks of their thread move to another one. A request holds its turn only during a poll, never while it waits.
//!
//! The state belongs to the process, like the threads that it protects.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc, LazyLock, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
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
    task::{JoinHandle, block_in_place},
};

use super::{Party, debts::Debts, party};

/// A poll is charged if as many of them as there are ready tasks would take this long. So a node that keeps up charges only those
/// of a millisecond, and cheaper ones never pay for a turn.
const DELAY_MAX: Duration = Duration::from_millis(256);
/// Size of the queue of each of tokio's threads. Only the number of further tasks is known.
const READY_UNSEEN: u32 = 256;
/// A shorter poll costs less than a turn would.
const CHARGED_MIN: Duration = Duration::from_micros(100);
/// Reading the processor time needs a system call, so a reading is used for this long.
const READING_AGE_MAX: Duration = Duration::from_millis(1);

/// The turn of an account, and that of its tenant.
type Turn = [OwnedSemaphorePermit; 2];

static DEBTS: Mutex<Debts> = Mutex::new(Debts::NONE);
static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);
/// The milliseconds after [`BEGUN`] from which nobody needs a turn. It saves the lock.
static TURNS_UNTIL_MS: AtomicU64 = AtomicU64::new(0);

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

fn lock() -> MutexGuard<'static, Debts> {
    DEBTS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn millis(at: Instant) -> u64 {
    at.saturating_duration_since(*BEGUN).as_millis() as u64
}

/// Returns the turns of an account, if it needs one.
fn turns_of(party: &Party) -> Option<Arc<Semaphore>> {
    let now = Instant::now();
    if millis(now) >= TURNS_UNTIL_MS.load(Relaxed) {
        return None;
    }
    lock().turns_of_account(party, now)
}

async fn take_turn(party: Party, of_account: Arc<Semaphore>) -> Turn {
    let of_account = of_account.acquire_owned().await;
    let of_tenant = lock().turns_of_tenant(&party, Instant::now());
    [of_account, of_tenant.acquire_owned().await].map(|turn| turn.expect("never closed"))
}

/// Charges a poll that has lasted this long. `used` reads its processor time: the wall clock alone would blame an account for a
/// busy machine.
fn charge(party: &Party, lasted: Duration, used: impl FnOnce() -> Duration) {
    if lasted < CHARGED_MIN {
        return;
    }
    let runtime = Handle::current();
    let metrics = runtime.metrics();
    let threads = metrics.num_workers();
    let ready = u32::try_from(metrics.global_queue_depth() / threads).unwrap_or(u32::MAX);
    let least = DELAY_MAX / ready.saturating_add(READY_UNSEEN);
    if lasted < least || runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
        return;
    }
    let cost = used().min(lasted);
    if cost >= least {
        let now = Instant::now();
        let needs_turns = lock().charge(party, cost, threads.div_ceil(2), now);
        TURNS_UNTIL_MS.fetch_max(millis(now + needs_turns), Relaxed);
    }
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
            && let Some(party) = &self.party
            && let Some(turns) = turns_of(party)
        {
            self.waits = Some(Box::pin(take_turn(party.clone(), turns)));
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
            if let Some(party) = &polled.party {
                let used = || thread_time().saturating_sub(reading.1 + polled.exempt);
                charge(party, begun.elapsed(), used);
            }
            self.party = polled.party;
        }
        output
    }
}

/// Starts a task for the account of the present one, with a [`Meter`] of its own.
pub fn spawn<F: Future<Output: Send> + Send + 'static>(task: F) -> JoinHandle<F::Output> {
    let party = POLLED.with_borrow(|polled| polled.as_ref()?.party.clone());
    let (mut meter, mut task) = (Meter { party, waits: None }, Box::pin(task));
    tokio::spawn(poll_fn(move |context| meter.poll(task.as_mut(), context)))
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
    use std::sync::mpsc::sync_channel;

    use tidemill_types::TenantId;

    use super::*;

    fn scope(tenant: u32) -> Scope {
        Scope {
            tenant: TenantId(tenant),
            ..Scope::open()
        }
    }

    /// Runs a request. Returns whether it has needed a turn.
    fn request(tenant: u32, work: impl FnOnce() + Send + 'static) -> JoinHandle<bool> {
        spawn(async move {
            enter(&scope(tenant)).await;
            work();
            has_turn()
        })
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_expensive_work_without_a_turn_lets_its_account_be_watched() {
        let compute = || {
            let until = thread_time() + Duration::from_millis(500);
            while thread_time() < until {}
        };
        let begun = Instant::now();
        let is_watched = || lock().turns_of_account(&party(&scope(1)), begun).is_some();
        request(1, move || exempt(compute)).await.expect("done");
        assert!(turns_of(&party(&scope(1))).is_none());
        request(1, compute).await.expect("done");
        assert!(is_watched());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn expensive_requests_leave_the_threads_to_others() {
        let long = Duration::from_secs(600);
        charge(&party(&scope(2)), long, || long);
        let stream = spawn(async {
            enter(&scope(2)).await;
            spawn(async { has_turn() }).await.expect("done")
        });
        assert!(stream.await.expect("done"), "tasks inherit their account");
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
