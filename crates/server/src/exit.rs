//! Ends a process that cannot stop in order.

use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};
use tidemill_node::telemetry;

/// How long the exit may take before the process kills itself. Writing the last log lines takes up to 1 s of it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Ends the process without closing the databases, which a start after it treats like a crash.
pub(crate) fn exit_at_once(code: i32) -> ! {
    // RocksDB waits at the exit for work in the background. On a busy machine, that has taken minutes.
    kill_after(EXIT_TIMEOUT);
    // If the queue of lines is full, this prints to standard output, which can block.
    telemetry::finish_lines();
    std::process::exit(code);
}

/// Kills the process unless it has ended within this time. Unlike a timer, this also works if the runtime is blocked or gone.
#[allow(
    clippy::disallowed_methods,
    reason = "the thread that sleeps is not one of the runtime"
)]
pub(crate) fn kill_after(time: Duration) {
    let spawned = std::thread::Builder::new().spawn(move || {
        std::thread::sleep(time);
        let killed = kill_process(getpid(), Signal::KILL);
        tracing::error!(?killed, "this process cannot end");
    });
    if let Err(error) = spawned {
        tracing::warn!(%error, "cannot start the thread that limits the time of the exit");
    }
}
