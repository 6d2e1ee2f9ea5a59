//! Keeps the results of durable steps in code, so that the next attempt of a step continues where the last one has ended.
//!
//! See docs/adr/0025-durable-steps.md.

use bytes::Bytes;
use tidemill_api::v1::Checkpoint;
use tidemill_rows::{
    Stored as _,
    journal::{NewRecord, kind, payload_hash},
    table::{CheckpointIndex, CheckpointsRow, LeaseRow, StepRow, StepState, checkpoint_message},
};
use tidemill_types::{
    StepId, TaskId,
    level::Feature,
    limits::{
        CHECKPOINT_NAME_CHARS_MAX, CHECKPOINTS_BYTES_MAX, CHECKPOINTS_MAX, REBOUND_DELAY_MS_MAX,
    },
};

use super::{Partition, disk_use::ITEM_BYTES, wait_for::hide_address_keys};
use crate::{
    DecideError, Rejection,
    command::{CompletionStatus, PartitionReply, SaveCheckpoint},
    write_buffer::{Damage, Rows},
};

/// Returns whether a worker of this account may read and add checkpoints in this attempt. An expired lease is enough while
/// it can be restored: the work is done, and nobody else has begun to repeat it.
#[must_use]
pub fn has_attempt(step: &StepRow, lease: Option<&LeaseRow>, attempt: u32, account: &str) -> bool {
    let holder = match step.state {
        StepState::Running => lease.map(|lease| &*lease.account),
        StepState::Pending => step.expired_lease.as_ref().map(|lease| &*lease.account),
        _ => None,
    };
    step.attempt == attempt && holder == Some(account)
}

impl Partition {
    pub(super) fn save_checkpoint(
        &mut self,
        command: SaveCheckpoint,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        let TaskId { step: id, attempt } = command.task;
        if !self.read_outline_for(&command.scope.as_worker(), id.execution, rows)? {
            return Err(Rejection::ExecutionNotFound(id.execution).into());
        }
        self.read_step(id, rows)?;
        let (execution, lease) = (&self.executions[id.execution], self.work.lease_of(id));
        let step = execution.steps.get(&id.step);
        let is_held = execution.row.ending.is_none()
            && step.is_some_and(|step| has_attempt(step, lease, attempt, &command.scope.account()));
        if is_held {
            let Checkpoint { name, value } = &command.checkpoint;
            self.claim_disk(id.execution, name.len() + value.len() + ITEM_BYTES)?;
            let actor = format!("worker:{}", self.executions.step(id).1.worker);
            let added = self.add_checkpoint(id, command.checkpoint, &actor, rows)?;
            added.map_err(|reason| Rejection::invalid("checkpoint", reason))?;
        }
        Ok(PartitionReply::Checkpointed { is_held })
    }

    /// Ends an attempt whose code sleeps. The checkpoint and the timer are in the same batch, so the next attempt finds the
    /// checkpoint exactly if the time is over. No clock of a worker is involved.
    pub(super) fn sleep(
        &mut self,
        id: StepId,
        name: String,
        after_ms: u64,
        actor: &str,
        rows: &dyn Rows,
    ) -> Result<CompletionStatus, Damage> {
        if after_ms > REBOUND_DELAY_MS_MAX {
            let days = REBOUND_DELAY_MS_MAX / (24 * 60 * 60 * 1000);
            let reason =
                format!("rebound.after_ms: is {after_ms}, a sleep may take at most {days} days");
            return Ok(self.refuse(id, reason, actor));
        }
        let mut note = format!("sleeps: {name}");
        hide_address_keys(&mut note);
        let value = Bytes::from_static(b"null");
        Ok(
            match self.add_checkpoint(id, Checkpoint { name, value }, actor, rows)? {
                Ok(true) => {
                    self.run_later(id, after_ms, &note, actor);
                    CompletionStatus::Accepted
                }
                // Only the limit of checkpoints ends a series of sleeps, and this one has not added any.
                Ok(false) => self.rebound(id, after_ms, &note, actor),
                Err(reason) => self.refuse(id, format!("rebound.checkpoint: {reason}"), actor),
            },
        )
    }

    /// Returns whether the checkpoint is new, or why it is not allowed.
    fn add_checkpoint(
        &mut self,
        id: StepId,
        checkpoint: Checkpoint,
        actor: &str,
        rows: &dyn Rows,
    ) -> Result<Result<bool, String>, Damage> {
        let before = self.executions.step(id).1.checkpoints.clone();
        let replaced = before.as_ref().map(|before| before.index);
        let mut index = match replaced {
            Some(number) => CheckpointIndex::of(self.message(id.execution, number, rows)?),
            None => CheckpointIndex::default(),
        };
        if index.contains(&checkpoint.name) {
            return Ok(Ok(false));
        }
        let before = before.unwrap_or_default();
        if let Some(mut reason) = self.refusal_of(&checkpoint, &before) {
            hide_address_keys(&mut reason);
            return Ok(Err(reason));
        }
        let (name, bytes) = (checkpoint.name.clone(), checkpoint.value.len() as u32);
        let message = checkpoint_message(checkpoint);
        index.push(
            &name,
            self.put_unread_message(id.execution, None, &message, rows)?,
        );
        let row = CheckpointsRow {
            index: self.put_unread_message(id.execution, replaced, &index.into_message(), rows)?,
            count: before.count + 1,
            bytes: before.bytes + bytes,
        };
        let number = u64::from(row.count);
        self.change_step(id, |step| {
            step.checkpoints = Some(row);
            // A step that gets on is not the reason why its workers crash.
            step.lost = 0;
        });
        self.record_step(
            id,
            NewRecord {
                payload_hash: Some(payload_hash(&message.to_bytes())),
                number,
                ..NewRecord::of(kind::STEP_CHECKPOINTED, actor)
            },
        );
        Ok(Ok(true))
    }

    /// Returns why a step with these checkpoints may not add this one.
    fn refusal_of(&self, checkpoint: &Checkpoint, before: &CheckpointsRow) -> Option<String> {
        let Checkpoint { name, value } = checkpoint;
        let chars = name.chars().take(CHECKPOINT_NAME_CHARS_MAX + 1).count();
        let total = before.bytes as usize + value.len();
        let message_bytes_max = self.config.message_bytes_max;
        Some(if self.level < Feature::Languages.level() {
            "a node of the cluster has an older release, which knows no durable steps".to_owned()
        } else if !(1..=CHECKPOINT_NAME_CHARS_MAX).contains(&chars)
            || name.contains(char::is_control)
        {
            format!("the name must have 1 to {CHECKPOINT_NAME_CHARS_MAX} printable characters")
        } else if before.count >= CHECKPOINTS_MAX {
            format!(
                "{name:?} is one too many: a task may have {CHECKPOINTS_MAX} durable steps and sleeps; \
                 divide the work between several nodes or messages"
            )
        } else if total > CHECKPOINTS_BYTES_MAX {
            format!(
                "with {name:?}, the results of the durable steps have {total} bytes, at most \
                 {CHECKPOINTS_BYTES_MAX} are allowed; store large data elsewhere, and return its address"
            )
        } else if value.len() > message_bytes_max {
            format!(
                "the result of {name:?} has {} bytes, at most {message_bytes_max} are allowed",
                value.len()
            )
        } else {
            return None;
        })
    }
}
