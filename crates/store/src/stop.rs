//! Fail-stop: ends all writing after a failed write or fsync.
//!
//! After such a failure, the content of the disk is unknown. A second fsync may even succeed, because the kernel has
//! dropped the data that it could not write. So the store writes nothing more, and the process ends. After the restart,
//! the store reads what the disk really contains.

use std::sync::OnceLock;

use tokio::sync::Notify;

use crate::{OnFailStop, StoreError};

/// The fail-stop switch. All code that writes shares it.
pub struct FailStop {
    why: OnceLock<String>,
    call: Option<OnFailStop>,
    /// Wakes the callers that wait for a shorter backlog of the log. It is here because a stop must end their wait too.
    pub backlog_shrunk: Notify,
}

impl FailStop {
    pub fn new(call: Option<OnFailStop>) -> Self {
        Self {
            why: OnceLock::new(),
            call,
            backlog_shrunk: Notify::new(),
        }
    }

    /// Stops all writing. Only the first reason is kept and reported.
    pub fn stop(&self, why: &str) {
        if self.why.set(why.to_owned()).is_ok() {
            tracing::error!(why, "store stopped");
            self.backlog_shrunk.notify_waiters();
            if let Some(call) = &self.call {
                call(why);
            }
        }
    }

    /// Stops all writing because of `error`, and returns the error.
    pub fn failed(&self, error: StoreError) -> StoreError {
        self.stop(&error.to_string());
        error
    }

    pub fn why(&self) -> Option<&str> {
        self.why.get().map(String::as_str)
    }

    /// Checks that the store still accepts writes.
    ///
    /// # Errors
    /// [`StoreError::Stopped`] after the store has stopped.
    pub fn check(&self) -> Result<(), StoreError> {
        if self.why.get().is_some() {
            Err(StoreError::Stopped)
        } else {
            Ok(())
        }
    }
}
