//! Background tasks that end together with their replica.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::{
    sync::Mutex,
    task::AbortHandle,
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::platform::{run_blocking, run_probe};

/// Spawns tasks that end when the replica stops, even if some code still has a handle that depends on them.
#[derive(Clone, Default)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    /// When all intervals begin.
    origin: Arc<OnceLock<Instant>>,
    /// The running [probe](Self::probe) holds this lock.
    probing: Arc<Mutex<()>>,
}

impl Tasks {
    /// Runs a task until it ends or the replica stops.
    pub fn spawn<F>(&self, task: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tracker
            .spawn(self.stop.clone().run_until_cancelled_owned(task));
    }

    /// Runs a task that must end by itself after [`Self::stopped`] has completed.
    pub fn spawn_stopping<F>(&self, task: F) -> AbortHandle
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tracker.spawn(task).abort_handle()
    }

    /// Runs a short file system call on a blocking thread. Only one runs at a time, even if its caller has gone, so a hanging
    /// disk blocks one thread. [`Self::ended`] waits for the call, because it may keep the store open.
    pub async fn probe<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, io::Error> {
        let turn = Arc::clone(&self.probing).lock_owned().await;
        let token = self.tracker.token();
        let probe = move || {
            let _held = (turn, token);
            call()
        };
        run_probe(probe).await
    }

    /// Returns an interval that fires together with all others of this period, so that the thread wakes up once for all.
    pub fn interval(&self, period: Duration) -> Interval {
        let mut interval = interval_at(*self.origin.get_or_init(Instant::now), period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
        interval
    }

    /// Completes when the replica stops.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + 'static {
        self.stop.clone().cancelled_owned()
    }

    /// Signals all tasks to end.
    pub fn stop(&self) {
        self.stop.cancel();
        self.tracker.close();
    }

    /// Completes when all tasks have ended.
    pub async fn ended(&self) {
        self.tracker.wait().await;
    }
}

/// Runs blocking calls of one kind one at a time, even if their callers have gone. So a hanging disk blocks one thread, however
/// often the callers try again. Unlike [probes](Tasks::probe), the calls may take long.
#[derive(Default)]
pub struct Turns(Arc<Mutex<()>>);

impl Turns {
    /// Waits until the earlier calls have ended, and runs `call` on a thread that may block.
    ///
    /// # Errors
    /// `call` has panicked, or the runtime is stopping.
    pub async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, io::Error> {
        let turn = Arc::clone(&self.0).lock_owned().await;
        let call = move || {
            let _turn = turn;
            call()
        };
        run_blocking(call).await
    }
}
