//! Separate runtimes for Raft and for the actors.
//!
//! Raft has a thread of its own, because heartbeats must not wait for gateways. Measurements also showed that a small
//! runtime for Raft costs less than a shared one. Nothing else may take long on this thread. So calls that other nodes
//! have forwarded run on the gateways' runtime (`late.rs`), and tasks that wait for the disk run on blocking threads
//! (`run_blocking` in `crates/replica`; the log has a writer thread). The TLS handshakes of the peer port have a
//! thread too: strangers can cause them, and those of nodes must not wait for busy gateways.
//!
//! Actors have runtimes of their own, because one decision can take seconds: an expression may use all of its fuel.
//! Neither Raft nor the other partitions may wait for that.

use std::{io, thread::available_parallelism, time::Duration};

pub use tidemill_replica::Turns;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

/// Maximum number of threads for actors. More partitions than this share the threads.
const ACTOR_THREADS_MAX: usize = 8;

/// Maximum time to wait for the blocked threads of each runtime when the engine stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The runtimes. Dropping them ends their tasks without waiting.
pub struct Engine {
    raft: Option<Runtime>,
    handshakes: Option<Runtime>,
    actors: Vec<Runtime>,
}

impl Engine {
    pub fn start() -> io::Result<Self> {
        let builder = |name: String| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(1).thread_name(name).enable_time();
            builder
        };
        let actors = available_parallelism().map_or(2, usize::from) * 2;
        Ok(Self {
            raft: Some(builder("raft".into()).enable_io().build()?),
            // Their sockets belong to the runtime of Raft.
            handshakes: Some(builder("handshakes".into()).build()?),
            actors: (0..actors.clamp(2, ACTOR_THREADS_MAX))
                // These runtimes have no sockets. A thread that waits on a condition variable wakes up faster than one
                // that polls sockets.
                .map(|n| builder(format!("actor-{n}")).build())
                .collect::<io::Result<_>>()?,
        })
    }

    /// Returns the runtime for Raft.
    pub fn raft(&self) -> &Handle {
        self.raft
            .as_ref()
            .expect("taken only when the engine stops")
            .handle()
    }

    /// Returns the runtime for the TLS handshakes of the peer port.
    pub fn handshakes(&self) -> &Handle {
        self.handshakes
            .as_ref()
            .expect("taken only when the engine stops")
            .handle()
    }

    /// Returns the runtime for the actor of partition `n`.
    pub fn actor(&self, n: usize) -> &Handle {
        self.actors[n % self.actors.len()].handle()
    }
}

impl Engine {
    /// Ends all tasks and waits for the threads, at most [`STOP_TIMEOUT`] for each runtime.
    pub async fn stop(mut self) {
        let runtimes = self.take_runtimes();
        let stopped = tokio::task::spawn_blocking(move || {
            for runtime in runtimes {
                runtime.shutdown_timeout(STOP_TIMEOUT);
            }
        });
        if stopped.await.is_err() {
            tracing::error!("stopping the threads panicked");
        }
    }

    fn take_runtimes(&mut self) -> Vec<Runtime> {
        let single = [self.raft.take(), self.handshakes.take()];
        let single = single.into_iter().flatten();
        single.chain(self.actors.drain(..)).collect()
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        // A runtime that is dropped within another runtime may only shut down in the background.
        for runtime in self.take_runtimes() {
            runtime.shutdown_background();
        }
    }
}

/// Starts a task that ends when `stop` is cancelled.
pub fn spawn_until(stop: CancellationToken, task: impl Future + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(async move {
        stop.run_until_cancelled(task).await;
    })
}
