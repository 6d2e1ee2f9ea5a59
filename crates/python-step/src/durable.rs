//! Connects the durable steps of a run with the checkpoints of its task.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use tidemill_python::{Durable, Failure};
use tidemill_sdk::{TaskContext, TaskError};

use super::{
    baseline::Baseline,
    outcome::{Secrets, Settings},
};

const REJECTED: &str = "CHECKPOINT_REJECTED";

/// Returns the checkpoints of earlier attempts with the way to store further ones, and the baseline of the settings.
pub async fn durable(
    task: &TaskContext,
    settings: &Settings,
) -> Result<(Durable, Arc<Baseline>), TaskError> {
    if !task.is_durable() {
        let durable = Durable {
            idempotency_key: task.idempotency_key(),
            ..Durable::default()
        };
        return Ok((durable, Arc::new(Baseline::new(settings, &[]))));
    }
    let checkpoints = task.checkpoints().await?;
    let baseline = Arc::new(Baseline::new(settings, &checkpoints));
    let shared = Arc::clone(&baseline);
    let (own, secrets) = (task.clone(), settings.hidden.clone());
    let durable = Durable {
        idempotency_key: task.idempotency_key(),
        checkpoints: checkpoints
            .into_iter()
            .map(|one| (one.name, one.value))
            .collect(),
        save: Some(Arc::new(move |name, value| {
            let (task, checked) = (own.clone(), check(&secrets, &name, &value));
            let baseline = Arc::clone(&shared);
            Box::pin(async move {
                checked?;
                let rejected = |error: TaskError| Failure::new(REJECTED, error.message);
                baseline.save(&task).await.map_err(rejected)?;
                task.save_checkpoint(&name, value).await.map_err(rejected)
            })
        })),
    };
    Ok((durable, baseline))
}

/// Rejects a checkpoint that contains a secret setting.
pub fn check(secrets: &Secrets, name: &str, value: &Bytes) -> Result<(), Failure> {
    let text = format!("{} {}", Value::from(name), String::from_utf8_lossy(value));
    let Some(secret) = secrets.in_json(&text) else {
        return Ok(());
    };
    let message = format!(
        "the name or result of a durable step contains the secret setting {secret:?}: checkpoints are not encrypted, so \
         read it from the settings where you need it"
    );
    Err(Failure::new(REJECTED, message))
}
