//! Limits the threads that wait for a folder.
//!
//! A call to a file system that hangs cannot be cancelled. Without a limit, each retry would block another thread, until the
//! runtime has none left for anything else. So folders do not use `tokio::fs`, whose threads cannot keep a permit.

use std::io;

use tidemill_types::limits::BACKUP_FOLDER_THREADS_MAX;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    task::spawn_blocking,
};

/// The permits for blocking calls.
pub struct Threads(pub(super) &'static Semaphore);

/// The result of a call, with the permit for further calls. An open file thus never waits for a permit.
pub struct Held<T> {
    /// Comes first, so that it is dropped before the permit. Closing or deleting a file can hang too.
    pub value: T,
    permit: SemaphorePermit<'static>,
}

impl Threads {
    /// Returns the permits that all folders share, because each attempt opens its folder anew.
    pub fn of_process() -> Self {
        static PERMITS: Semaphore = Semaphore::const_new(BACKUP_FOLDER_THREADS_MAX);
        Self(&PERMITS)
    }

    /// Waits for a permit, and runs `work` like [`Held::run`].
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<Held<T>> {
        let permit = self.0.acquire().await.map_err(io::Error::other)?;
        Held { value: (), permit }.run(move |()| work()).await
    }
}

impl<T: Send + 'static> Held<T> {
    /// Runs `work` on a thread that may block. The thread keeps the permit, even if the caller has gone.
    pub async fn run<U: Send + 'static>(
        self,
        work: impl FnOnce(T) -> io::Result<U> + Send + 'static,
    ) -> io::Result<Held<U>> {
        let Self { value, permit } = self;
        let done = spawn_blocking(move || work(value).map(|value| Held { value, permit })).await;
        done.unwrap_or_else(|error| Err(error.into()))
    }
}

impl<T, U> Held<(T, U)> {
    /// Takes out the second value, which needs no permit.
    pub fn split(self) -> (Held<T>, U) {
        let ((value, second), permit) = (self.value, self.permit);
        (Held { value, permit }, second)
    }
}
