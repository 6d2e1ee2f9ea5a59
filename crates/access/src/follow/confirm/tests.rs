//! Runs the loop against a fake catalog. The clock is paused, so no test waits.

use std::{
    cell::Cell,
    future::ready,
    pin::{Pin, pin},
};

use super::*;
use crate::table::Table;

const CHANGED: TenantId = TenantId(1);
const OTHER: TenantId = TenantId(2);
const STEP: Duration = Duration::from_millis(100);
const LONG: Duration = Duration::from_secs(60);

/// A catalog in which each revision is a change of [`CHANGED`].
#[derive(Default)]
struct Fake {
    /// `None` while there is no leader.
    committed: Cell<Option<u64>>,
    applied: Cell<u64>,
    /// How long the leader's answer travels.
    delay: Cell<Duration>,
    /// A leader with an older release does not record which tenants have changed.
    is_untracked: Cell<bool>,
}

impl Revisions for Fake {
    fn committed(&self) -> impl Future<Output = Option<u64>> + Send {
        let (revision, arrival) = (self.committed.get(), sleep(self.delay.get()));
        async move {
            arrival.await;
            revision
        }
    }

    fn applied(&self) -> Option<u64> {
        Some(self.applied.get())
    }

    fn changed_after(&self, known: u64) -> impl Future<Output = Option<BTreeSet<TenantId>>> + Send {
        let changed = (self.applied.get() > known).then_some(CHANGED);
        ready((!self.is_untracked.get()).then(|| changed.into_iter().collect()))
    }
}

impl Fake {
    fn apply(&self, revision: u64) {
        self.committed.set(Some(revision));
        self.applied.set(revision);
    }
}

fn setup() -> (Access, Fake) {
    let (access, catalog) = (Access::new(true), Fake::default());
    access.set_current(true);
    catalog.apply(0);
    (access, catalog)
}

/// Runs the loop for this time, and checks a condition after each [`STEP`].
async fn run(mut task: Pin<&mut impl Future>, time: Duration, holds: impl Fn() -> bool) {
    let start = Instant::now();
    while start.elapsed() < time {
        assert!(timeout(STEP, task.as_mut()).await.is_err(), "the loop ends");
        assert!(holds(), "after {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_read_stops_only_the_changed_tenant_until_it_ends() {
    let (access, catalog) = setup();
    let mut task = pin!(regularly(&access, &catalog));
    let both = || access.is_current() && access.is_confirmed(CHANGED) && access.is_confirmed(OTHER);
    run(task.as_mut(), LONG, both).await;
    catalog.apply(1);
    run(task.as_mut(), UNCONFIRMED_MAX, || {
        access.is_confirmed(OTHER)
    })
    .await;
    let only_other =
        || !access.is_current() && !access.is_confirmed(CHANGED) && access.is_confirmed(OTHER);
    assert!(only_other());
    run(task.as_mut(), LONG, only_other).await;
    access.replace(Table::new(1, Vec::new()));
    run(task.as_mut(), CONFIRM_EVERY, || access.is_confirmed(OTHER)).await;
    run(task.as_mut(), LONG, both).await;
}

#[tokio::test(start_paused = true)]
async fn all_tenants_stop_when_the_node_cannot_know_which_have_changed() {
    let faults: [fn(&Fake); 4] = [
        |catalog| catalog.committed.set(None),
        |catalog| catalog.delay.set(LONG),
        // The node has not applied the change.
        |catalog| catalog.committed.set(Some(1)),
        |catalog| {
            catalog.apply(1);
            catalog.is_untracked.set(true);
        },
    ];
    for fault in faults {
        let (access, catalog) = setup();
        let mut task = pin!(regularly(&access, &catalog));
        run(task.as_mut(), STEP, || access.is_confirmed(OTHER)).await;
        fault(&catalog);
        run(task.as_mut(), UNCONFIRMED_MAX, || true).await;
        let none =
            || !access.is_current() && !access.is_confirmed(CHANGED) && !access.is_confirmed(OTHER);
        run(task.as_mut(), LONG, none).await;
    }
}

#[tokio::test(start_paused = true)]
async fn tenant_that_always_changes_stays_confirmed_while_the_table_follows() {
    let (access, catalog) = setup();
    let mut task = pin!(regularly(&access, &catalog));
    run(task.as_mut(), STEP, || access.is_confirmed(CHANGED)).await;
    for revision in 1..60 {
        catalog.apply(revision);
        access.replace(Table::new(revision - 1, Vec::new()));
        run(task.as_mut(), STEP * 10, || access.is_confirmed(CHANGED)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn deadline_counts_from_the_question_when_the_answer_is_late() {
    for revision in [0, 1] {
        let (access, catalog) = setup();
        catalog.apply(revision);
        catalog.delay.set(Duration::from_secs(3));
        let deadline = Instant::now() + UNCONFIRMED_MAX;
        assert_eq!(within(&access, &catalog, SILENCE_MAX).await, revision == 0);
        assert!(access.is_confirmed(OTHER));
        assert_eq!(access.is_confirmed(CHANGED), revision == 0);
        sleep_until(deadline).await;
        assert!(!access.is_confirmed(OTHER) && !access.is_current());
    }
}
