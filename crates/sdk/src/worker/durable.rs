//! Durable steps: parts of a handler whose results survive the worker.
//!
//! After a crash, the handler runs again from its beginning, and the steps that had finished return their recorded results.
//! Steps are found by name and not by position, so the code between them may use clocks and random numbers, and may change.

use std::{
    collections::HashMap,
    future::pending,
    sync::{Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use prost::bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use tidemill_api::Method;
use tidemill_proto::v1::{Checkpoint, ListCheckpointsRequest, SaveCheckpointRequest};
use tidemill_types::limits::{CHECKPOINT_NAME_CHARS_MAX, CHECKPOINTS_BYTES_MAX};
use tokio::sync::{OnceCell, RwLock, SetOnce};

use super::{
    Outcome, TaskContext, TaskError,
    fingerprint::fingerprint,
    order::{Call, Order},
};
use crate::{Client, ErrorKind, backoff::Backoff};

/// The code of a checkpoint that cannot be stored, or that does not fit the code.
const REJECTED: &str = "CHECKPOINT_REJECTED";

tokio::task_local! {
    /// The name of the step whose function runs.
    static STEP: String;
}

/// The durable steps of one attempt.
#[derive(Debug)]
pub(super) struct Durable {
    client: Option<Client>,
    /// The checkpoints of earlier attempts.
    recorded: OnceCell<HashMap<String, Bytes>>,
    /// How often each name was used.
    uses: Mutex<HashMap<String, u32>>,
    order: Order,
    /// The pauses that the failed tries of this attempt need.
    pauses: Mutex<HashMap<String, Duration>>,
    /// The first step whose error the handler has received.
    failed: OnceLock<String>,
    /// Steps share it, and a sleep takes it alone. So a sleep waits for the steps that run, and no others begin.
    awake: RwLock<()>,
    /// Ends the attempt whatever the handler does: a sleep, or a result that cannot be stored.
    end: SetOnce<Result<Outcome, TaskError>>,
}

impl Durable {
    pub(super) fn new(client: Option<Client>) -> Self {
        Self {
            client,
            recorded: OnceCell::new(),
            uses: Mutex::default(),
            order: Order::default(),
            pauses: Mutex::default(),
            failed: OnceLock::new(),
            awake: RwLock::default(),
            end: SetOnce::new(),
        }
    }

    fn pauses(&self) -> MutexGuard<'_, HashMap<String, Duration>> {
        self.pauses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the name of a call's checkpoint.
    fn unique(&self, name: &str) -> Result<String, TaskError> {
        if let Ok(outer) = STEP.try_with(String::clone) {
            let message =
                format!("{name:?} is inside the step {outer:?}: call it from the handler itself");
            return Err(TaskError::fatal("CHECKPOINT_NESTED", message));
        }
        let mut uses = self.uses.lock().unwrap_or_else(PoisonError::into_inner);
        let mut unique = name.to_owned();
        // The code itself may use a name such as `a#2`.
        while uses.contains_key(&unique) {
            let count = uses.entry(name.to_owned()).or_default();
            *count += 1;
            unique = format!("{name}#{count}");
        }
        if name.is_empty()
            || unique.chars().count() > CHECKPOINT_NAME_CHARS_MAX
            || name.contains(char::is_control)
        {
            let message = format!(
                "the name of a step or sleep must have 1 to {CHECKPOINT_NAME_CHARS_MAX} printable characters"
            );
            return Err(TaskError::fatal(REJECTED, message));
        }
        if is_pause(name) {
            let message =
                format!("{name:?} ends like the names of the pauses of `retry`: choose another");
            return Err(TaskError::fatal(REJECTED, message));
        }
        uses.insert(unique.clone(), 1);
        Ok(unique)
    }
}

impl TaskContext {
    /// Runs `work` unless an earlier attempt has, and returns its result. The result is replicated before this call returns.
    ///
    /// If the worker dies after the work and before its result is stored, the work runs again. So `work` gets an idempotency
    /// key, which differs between steps and is the same in all attempts. A name that is used again becomes `name#2`: use
    /// different names for steps whose order may change. A task may have 1,000 steps and sleeps, with 4 MiB of results.
    ///
    /// **Parallel branches must not share a name**: after a crash or a sleep, one could get the result of another. The log
    /// warns if their steps overlap, but the task does not fail.
    ///
    /// Every attempt gets the result as it is read back from JSON. The log warns if this changes it, as with `Some(NaN)`.
    /// It cannot notice fields with `#[serde(skip)]`, or variants of an `untagged` enum that have the same content.
    ///
    /// Await each step to its end: one that is dropped, as by `try_join!`, runs again, and one that nobody polls keeps a
    /// [sleep](Self::sleep) waiting.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use tidemill_sdk::{Outcome, TaskContext, TaskError};
    /// # async fn charge(key: String) -> Result<String, TaskError> { Ok(key) }
    /// # async fn ship(key: String) -> Result<String, TaskError> { Ok(key) }
    /// async fn order(task: TaskContext) -> Result<Outcome, TaskError> {
    ///     let receipt: String = task.step("charge", charge).await?;
    ///     task.sleep("let the warehouse sync", Duration::from_secs(3600)).await?;
    ///     let parcel: String = task.retry(8).step("ship", ship).await?;
    ///     Ok(Outcome::json(serde_json::json!({ "receipt": receipt, "parcel": parcel })))
    /// }
    /// ```
    ///
    /// # Errors
    /// The error of `work`, which is not recorded. A fatal `CHECKPOINT_REJECTED` if the result exceeds a limit, or if the
    /// recorded one has another type. A fatal `CHECKPOINT_NESTED` inside of another step. `LEASE_LOST`.
    pub async fn step<T, F>(
        &self,
        name: &str,
        work: impl FnOnce(String) -> F,
    ) -> Result<T, TaskError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, TaskError>>,
    {
        let (name, _call) = self.begin_step(name)?;
        let _awake = self.durable.awake.read().await;
        let result = self.run_step(&name, work).await?;
        result.inspect_err(|_| drop(self.durable.failed.set(name)))
    }

    /// Continues after this time, which may be up to 30 days. Meanwhile the task needs no worker: this attempt ends as soon
    /// as its running steps have, and the handler is dropped. The next attempt passes this call at once.
    ///
    /// # Errors
    /// As for [`Self::step`].
    pub async fn sleep(&self, name: &str, duration: Duration) -> Result<(), TaskError> {
        self.run_sleep(&self.durable.unique(name)?, duration).await
    }

    /// Returns a way to run steps that are tried up to this number of times.
    #[must_use]
    pub const fn retry(&self, attempts: u32) -> Retry<'_> {
        Retry {
            task: self,
            attempts,
            delay: Duration::from_secs(1),
            factor: 2.0,
            max_delay: Duration::from_secs(60 * 60),
        }
    }

    /// Returns false if durable steps cannot work, because the task has not come from a [`Worker`](super::Worker).
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.durable.client.is_some()
    }

    /// Returns the checkpoints of the task's step. It is for hosts of other languages: handlers call [`Self::step`].
    ///
    /// # Errors
    /// `LEASE_LOST`, or a fatal `CHECKPOINT_REJECTED`.
    pub async fn checkpoints(&self) -> Result<Vec<Checkpoint>, TaskError> {
        if self.task().checkpoints == 0 {
            return Ok(Vec::new());
        }
        let task_id = self.id().to_owned();
        let answer = self.ask(ListCheckpointsRequest { task_id }).await?;
        if answer.lease_lost {
            return Err(self.give_up());
        }
        Ok(answer.checkpoints)
    }

    /// Stores JSON under a name, and waits until it is replicated. It is for hosts of other languages: handlers call
    /// [`Self::step`].
    ///
    /// # Errors
    /// `LEASE_LOST`, or a fatal `CHECKPOINT_REJECTED`.
    pub async fn save_checkpoint(&self, name: &str, value: Bytes) -> Result<(), TaskError> {
        let (task_id, name) = (self.id().to_owned(), name.to_owned());
        if value.len() > CHECKPOINTS_BYTES_MAX {
            let message = format!(
                "the result of {name:?} has {} bytes, at most {CHECKPOINTS_BYTES_MAX} are allowed; store large data \
                 elsewhere, and return its address",
                value.len()
            );
            return Err(TaskError::fatal(REJECTED, message));
        }
        let checkpoint = Some(Checkpoint { name, value });
        let answer = self
            .ask(SaveCheckpointRequest {
                task_id,
                checkpoint,
            })
            .await?;
        if answer.lease_lost {
            return Err(self.give_up());
        }
        Ok(())
    }

    /// Runs a handler until it ends or sleeps.
    pub(super) async fn until_asleep(
        self,
        handler: impl Future<Output = Result<Outcome, TaskError>>,
    ) -> Result<Outcome, TaskError> {
        tokio::select! {
            biased;
            result = handler => self.durable.end.get().cloned().unwrap_or(result),
            end = self.durable.end.wait() => end.clone(),
        }
    }

    /// Returns the name of a step's checkpoint. The caller must hold the call until the step ends.
    fn begin_step<'a>(&'a self, name: &'a str) -> Result<(String, Call<'a>), TaskError> {
        let unique = self.durable.unique(name)?;
        let call = self.durable.order.begin(name);
        if call.is_racing {
            let warning = format!(
                "Warning: parallel branches seem to use the name {name:?}, so a replay could swap their results: give them distinct \
                 names, for example with an id"
            );
            tracing::warn!(
                task_id = self.id(),
                step = name,
                "parallel branches seem to share the name of a step"
            );
            self.log(warning);
        }
        Ok((unique, call))
    }

    /// The inner error is that of `work`. The caller must hold `awake`.
    async fn run_step<T, F>(
        &self,
        name: &str,
        work: impl FnOnce(String) -> F,
    ) -> Result<Result<T, TaskError>, TaskError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, TaskError>>,
    {
        let no_json =
            |error| TaskError::fatal(REJECTED, format!("the result of {name:?}: {error}"));
        if let Some(value) = self.recorded(name).await? {
            return serde_json::from_slice(&value).map(Ok).map_err(no_json);
        }
        self.client()?;
        if self.is_lease_lost() {
            return Err(self.give_up());
        }
        let work = async { work(self.idempotency_key()).await };
        let (value, original) = match STEP.scope(name.to_owned(), work).await {
            Ok(result) => {
                let json = serde_json::to_vec(&result);
                (json.map(Bytes::from).map_err(no_json), fingerprint(&result))
            }
            Err(error) => return Ok(Err(error)),
        };
        let saved = async {
            self.save_checkpoint(name, value.clone()?).await?;
            value
        };
        // The work is done, so the handler must not go on as if it had failed.
        let value = saved
            .await
            .inspect_err(|error| drop(self.durable.end.set(Err(error.clone()))))?;
        // Also the first attempt gets what the JSON contains, so later ones behave alike.
        let result: T = serde_json::from_slice(&value).map_err(no_json)?;
        if fingerprint(&result) != original {
            // No error, because the difference may not matter to the handler.
            self.log(format!("Warning: the result of the step {name:?} comes back changed from JSON: look for NaN, `Some(None)` or an \
                 `untagged` enum"));
        }
        Ok(Ok(result))
    }

    async fn run_sleep(&self, name: &str, duration: Duration) -> Result<(), TaskError> {
        if self.recorded(name).await?.is_some() {
            return Ok(());
        }
        self.client()?;
        let _alone = self.durable.awake.write().await;
        if let Some(failed) = self.durable.failed.get() {
            self.log(format!("Warning: the step {failed:?} has failed, and runs again after this sleep: catch its error inside the step"));
        }
        let sleep = self.share(name, duration).await;
        // Fails only if the attempt ends already.
        let _ = self.durable.end.set(sleep);
        pending().await
    }

    /// Lets all pauses share a sleep. One checkpoint lists the others, so that their tries count too.
    async fn share(&self, name: &str, duration: Duration) -> Result<Outcome, TaskError> {
        let pauses = self.durable.pauses().clone();
        let others: Vec<_> = pauses.keys().filter(|pause| *pause != name).collect();
        if let Some(first) = others.first() {
            let list = serde_json::json!(others).to_string();
            self.save_checkpoint(first, list.into()).await?;
        }
        let longest = pauses.into_values().fold(duration, Duration::max);
        Ok(Outcome::sleep(name, longest))
    }

    async fn recorded(&self, name: &str) -> Result<Option<Bytes>, TaskError> {
        let read = async || {
            let mut all = HashMap::new();
            for Checkpoint { name, value } in self.checkpoints().await? {
                if is_pause(&name)
                    && let Ok(listed) = serde_json::from_slice::<Vec<String>>(&value)
                {
                    all.extend(listed.into_iter().map(|pause| (pause, Bytes::new())));
                }
                all.insert(name, value);
            }
            Ok::<_, TaskError>(all)
        };
        let recorded = self.durable.recorded.get_or_try_init(read).await?;
        Ok(recorded.get(name).cloned())
    }

    fn client(&self) -> Result<&Client, TaskError> {
        let message = "durable steps need a worker that is connected to a node";
        self.durable
            .client
            .as_ref()
            .ok_or_else(|| TaskError::fatal(REJECTED, message))
    }

    /// Repeats a request until the server answers it, or the lease is lost.
    async fn ask<M: Method>(&self, request: M) -> Result<M::Answer, TaskError> {
        let client = self.client()?;
        let mut backoff = Backoff::default();
        let answer = async {
            loop {
                let error = match client.send(request.clone()).await {
                    Ok(answer) => return Ok(answer),
                    Err(error) => error,
                };
                match error.kind {
                    ErrorKind::Invalid { .. } | ErrorKind::Rejected | ErrorKind::NotAllowed => {
                        return Err(TaskError::fatal(REJECTED, error.to_string()));
                    }
                    // Somebody has deleted the execution.
                    ErrorKind::NotFound => return Err(self.give_up()),
                    _ => {
                        tracing::warn!(%error, rpc = M::RPC, "a durable step waits for the server")
                    }
                }
                tokio::time::sleep(backoff.next()).await;
            }
        };
        tokio::select! {
            answer = answer => answer,
            () = self.lease_lost() => Err(self.give_up()),
        }
    }

    /// Makes sure that the worker sends no result of this attempt.
    fn give_up(&self) -> TaskError {
        self.lease.lose();
        self.lease.notice_loss();
        TaskError::retryable(
            "LEASE_LOST",
            "the task does not belong to this worker any more",
        )
    }
}

/// Runs steps that are tried again after an error that is not fatal. The pauses are durable sleeps, so they count towards
/// the 1,000 steps and sleeps of a task.
#[derive(Clone, Copy, Debug)]
pub struct Retry<'a> {
    task: &'a TaskContext,
    attempts: u32,
    delay: Duration,
    factor: f64,
    max_delay: Duration,
}

impl Retry<'_> {
    /// Sets the first pause. Default: 1 s.
    #[must_use]
    pub const fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Sets by how much each pause is longer than the one before. Default: 2.
    #[must_use]
    pub const fn factor(self, factor: f64) -> Self {
        Self { factor, ..self }
    }

    /// Sets the longest pause. Default: 1 h.
    #[must_use]
    pub const fn max_delay(self, max_delay: Duration) -> Self {
        Self { max_delay, ..self }
    }

    /// Like [`TaskContext::step`]. All tries get the same idempotency key.
    ///
    /// # Errors
    /// A fatal error of `work` or its last one, or as for [`TaskContext::step`].
    pub async fn step<T, F>(
        self,
        name: &str,
        work: impl FnOnce(String) -> F,
    ) -> Result<T, TaskError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, TaskError>>,
    {
        let task = self.task;
        let (name, _call) = task.begin_step(name)?;
        // Taken before the checkpoints are loaded, so that the pause of another step cannot overtake this try.
        let awake = task.durable.awake.read().await;
        // Each pause ends the attempt, so the recorded pauses count the tries.
        let (mut tries, mut delay) = (1, self.delay.min(self.max_delay));
        while task
            .recorded(&format!("{name} (retry {tries})"))
            .await?
            .is_some()
        {
            let longer = Duration::try_from_secs_f64(delay.as_secs_f64() * self.factor);
            (tries, delay) = (
                tries + 1,
                longer.map_or(self.max_delay, |longer| longer.min(self.max_delay)),
            );
        }
        let error = match task.run_step(&name, work).await? {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        if !error.fatal && tries < self.attempts {
            task.log(format!(
                "{name}: try {tries} of {} has failed: {error}",
                self.attempts
            ));
            let pause = format!("{name} (retry {tries})");
            task.durable.pauses().insert(pause.clone(), delay);
            // Lets the other steps of a `join!` begin, even if this one has failed without waiting.
            tokio::task::yield_now().await;
            drop(awake);
            task.run_sleep(&pause, delay).await?;
        }
        drop(task.durable.failed.set(name));
        Err(error)
    }
}

/// Returns the idempotency key of the caller's step, or that of the task outside of steps.
pub(super) fn current_key(task_key: &str) -> String {
    let Ok(hash) = STEP.try_with(|name| Sha256::digest(name)) else {
        return task_key.to_owned();
    };
    let hash = u64::from_be_bytes(*hash.first_chunk().expect("SHA-256 has 32 bytes"));
    format!("{task_key}:{hash:016x}")
}

fn is_pause(name: &str) -> bool {
    let parts = name
        .strip_suffix(')')
        .and_then(|name| name.rsplit_once(" (retry "));
    parts.is_some_and(|(_, number)| number.parse::<u32>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_also_if_the_code_numbers_them_itself() {
        let durable = Durable::new(None);
        let names =
            ["a", "a", "a#3", "a", "a#2", "b"].map(|name| durable.unique(name).expect("a name"));
        assert_eq!(names, ["a", "a#2", "a#3", "a#4", "a#2#2", "b"]);
        assert!(durable.unique("a\nb").is_err() && durable.unique(&"x".repeat(257)).is_err());
        let nested = STEP.sync_scope("outer".to_owned(), || durable.unique("c"));
        assert_eq!(
            nested.expect_err("inside of a step").code,
            "CHECKPOINT_NESTED"
        );
    }

    #[test]
    fn task_has_the_key_of_the_step_inside_a_step() {
        let task = tidemill_proto::v1::Task {
            idempotency_key: "key".into(),
            ..Default::default()
        };
        let (progress, log, lease) = Default::default();
        let task =
            TaskContext::new(task, progress, log, lease, None).expect("a task without fields");
        let inside = STEP.sync_scope("a".to_owned(), || task.idempotency_key());
        assert_eq!(
            [inside, task.idempotency_key()],
            ["key:ca978112ca1bbdca", "key"]
        );
    }
}
