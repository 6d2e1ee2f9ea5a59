//! Keeps the checkpoints of `tidemill run` in memory, within the limits of a server.

use std::{
    future::ready,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use tidemill_python::{Durable, Failure};
use tidemill_sdk::new_request_id;
use tidemill_types::limits::{CHECKPOINTS_BYTES_MAX, CHECKPOINTS_MAX};

/// The durable steps of all runs for one request.
#[derive(Clone)]
pub(super) struct Steps {
    key: String,
    checkpoints: Arc<Mutex<Vec<(String, Bytes)>>>,
}

impl Default for Steps {
    fn default() -> Self {
        Self {
            key: new_request_id(),
            checkpoints: Arc::default(),
        }
    }
}

impl Steps {
    /// Returns what the next run needs.
    pub(super) fn durable(&self) -> Durable {
        let steps = self.clone();
        Durable {
            idempotency_key: self.key.clone(),
            checkpoints: self
                .checkpoints
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone(),
            save: Some(Arc::new(move |name, value| {
                Box::pin(ready(steps.add(name, value)))
            })),
        }
    }

    pub(super) fn add(&self, name: String, value: Bytes) -> Result<(), Failure> {
        let mut all = self
            .checkpoints
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let bytes = value.len() + all.iter().map(|(_, value)| value.len()).sum::<usize>();
        if all.len() >= CHECKPOINTS_MAX as usize || bytes > CHECKPOINTS_BYTES_MAX {
            let message = format!(
                "{name:?} is too much: a task may have {CHECKPOINTS_MAX} durable steps and sleeps, with \
                 {CHECKPOINTS_BYTES_MAX} bytes of results in total"
            );
            return Err(Failure::new("CHECKPOINT_REJECTED", message));
        }
        all.push((name, value));
        Ok(())
    }
}
