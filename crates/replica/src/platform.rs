//! The parts of the platform that the simulation replaces: the async runtime, and blocking calls.
//!
//! The simulation of whole nodes (`crates/simulation`) compiles most files of this crate, but uses its own version of
//! this one. So this file must not contain any decisions.

use std::io;

use tokio::task::spawn_blocking;

/// The async runtime of openraft.
#[allow(deprecated)] // openraft's macros use this name too
pub(crate) use openraft::impls::TokioRuntime as Runtime;

/// Runs a call that waits for the disk on a thread that may block.
pub(crate) async fn run_blocking<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, io::Error> {
    spawn_blocking(call).await.map_err(io::Error::other)
}

/// Like [`run_blocking`], for a call that takes no noticeable time unless the disk hangs.
pub(crate) async fn run_probe<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, io::Error> {
    run_blocking(call).await
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use tokio::sync::oneshot;

    use crate::tasks::{Tasks, Turns};

    // This test is not in `tasks.rs`, because the simulation compiles that file and has no blocking threads.
    #[tokio::test]
    async fn hanging_probe_delays_the_next_one_and_the_end_when_its_caller_has_gone() {
        let tasks = Tasks::default();
        let (release, released) = oneshot::channel::<()>();
        let mut hanging = Box::pin(tasks.probe(move || released.blocking_recv()));
        assert!(poll!(&mut hanging).is_pending());
        drop(hanging);
        let mut next = Box::pin(tasks.probe(|| 1));
        assert!(poll!(&mut next).is_pending());
        tasks.stop();
        let mut ended = Box::pin(tasks.ended());
        assert!(poll!(&mut ended).is_pending());
        drop(release);
        assert_eq!(next.await.expect("no panic"), 1);
        ended.await;
    }

    #[test]
    fn retries_of_a_hanging_call_leave_threads_for_other_work() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.max_blocking_threads(2).build().expect("a runtime");
        runtime.block_on(async {
            let turns = Turns::default();
            let mut releases = Vec::new();
            for _ in 0..3 {
                let (release, released) = oneshot::channel::<()>();
                let mut hanging = Box::pin(turns.run(move || released.blocking_recv()));
                assert!(poll!(&mut hanging).is_pending());
                releases.push(release);
            }
            // The later calls were dropped before they got a thread.
            assert!(releases[1..].iter().all(oneshot::Sender::is_closed));
            assert_eq!(super::run_blocking(|| 1).await.expect("no panic"), 1);
            drop(releases);
            assert_eq!(turns.run(|| 2).await.expect("no panic"), 2);
        });
    }
}
