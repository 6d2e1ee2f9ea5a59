//! The tasks of this process, from their arrival until the cluster has answered their completions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use prost::Message as _;
use tidemill_proto::v1::{AgentCompletion, CompletionStatus, RunAgentRequest, RunAgentResponse};
use tidemill_types::{
    TaskId,
    limits::{MACHINE_STEPS_MAX, WORKER_TASKS_BYTES_MAX},
};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::Instant,
};

use crate::site::Machine;

/// Time between two renewals of the leases. A cut of the line may last for the rest of a lease.
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// The same while code runs. The answer to a renewal also tells that a step was cancelled.
const RENEW_CODE_EVERY: Duration = Duration::from_secs(2);
/// Pause before a completion is sent again, because the partition's leader has changed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The same if it has got no answer at all.
const RESEND_AFTER: Duration = Duration::from_secs(60);
/// It also gets a millisecond for this many bytes, so that copies do not fill a slow line.
const BYTES_PER_MS: usize = 8;
/// The node gets a message at least this often. After 5 s without one it would send a ping, which may wait too long behind a large
/// task on a slow line.
const QUIET_MAX: Duration = Duration::from_secs(3);
/// A message accepts no further completion when it has reached this size.
const MESSAGE_BYTES: usize = 1024 * 1024;

struct Running {
    task: AbortHandle,
    /// The task has arrived on an earlier stream, so the node does not count it.
    is_earlier: bool,
    is_code: bool,
}

struct Ended {
    completion: AgentCompletion,
    bytes: usize,
    /// When to send it again. `None` means now.
    due: Option<Instant>,
}

pub(super) struct Tasks {
    machine: Arc<Machine>,
    attempts: JoinSet<(String, AgentCompletion)>,
    running: BTreeMap<String, Running>,
    ended: BTreeMap<String, Ended>,
    wants_more: bool,
    /// False while an upgrade waits for the code that runs, or the node does not know that the machine runs code.
    pub wants_code: bool,
    /// The credits that the node of the present stream knows: for `http` steps, and for code.
    credits_sent: [u32; 2],
    /// When to renew the leases. `None` means now.
    renew_at: Option<Instant>,
    sent_at: Instant,
}

impl Tasks {
    pub fn new(machine: Arc<Machine>) -> Self {
        Self {
            machine,
            attempts: JoinSet::new(),
            running: BTreeMap::new(),
            ended: BTreeMap::new(),
            wants_more: false,
            wants_code: true,
            credits_sent: [0; 2],
            renew_at: None,
            sent_at: Instant::now(),
        }
    }

    pub fn machine(&self) -> Arc<Machine> {
        Arc::clone(&self.machine)
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_empty() && self.ended.is_empty()
    }

    pub fn runs_code(&self) -> bool {
        self.running.values().any(|running| running.is_code)
    }

    /// Returns the ids of all tasks.
    pub fn holds(&self) -> Vec<String> {
        self.running
            .keys()
            .chain(self.ended.keys())
            .cloned()
            .collect()
    }

    /// Prepares for a new stream. What was sent on the last one may not have arrived.
    pub fn begin_stream(&mut self, wants_more: bool) {
        (self.wants_more, self.credits_sent, self.renew_at) = (wants_more, [0; 2], None);
        self.running
            .values_mut()
            .for_each(|running| running.is_earlier = true);
        self.ended.values_mut().for_each(|ended| ended.due = None);
    }

    pub fn receive(&mut self, message: RunAgentResponse) {
        for result in message.results {
            let task_id = &result.task_id;
            match result.status() {
                CompletionStatus::Retry | CompletionStatus::Unspecified => {
                    if let Some(ended) = self.ended.get_mut(task_id) {
                        ended.due = Some(Instant::now() + RETRY_PAUSE);
                    }
                }
                status => {
                    if self.ended.remove(task_id).is_some() && status == CompletionStatus::LeaseLost
                    {
                        tracing::warn!(task_id, "the cluster no longer wants the result of a step");
                    }
                }
            }
        }
        for task_id in message.lost_leases {
            if let Some(running) = self.running.remove(&task_id) {
                tracing::warn!(
                    task_id,
                    "a step was cancelled, or has gone to another machine"
                );
                running.task.abort();
            }
        }
        for sent in message.tasks {
            let task_id = sent
                .task
                .as_ref()
                .map(|task| task.id.clone())
                .unwrap_or_default();
            let is_known = self.running.contains_key(&task_id) || self.ended.contains_key(&task_id);
            let (Ok(id), false) = (task_id.parse::<TaskId>(), is_known) else {
                continue;
            };
            let is_code = sent.connection.is_none();
            if is_code {
                self.renew_at = self.renew_at.min(Some(Instant::now() + RENEW_CODE_EVERY));
            }
            let (machine, key) = (self.machine(), task_id.clone());
            let task = self
                .attempts
                .spawn(async move { (key, machine.run(id, sent).await) });
            self.running.insert(
                task_id,
                Running {
                    task,
                    is_earlier: false,
                    is_code,
                },
            );
        }
    }

    /// Waits until an attempt has ended, and keeps its completion.
    pub async fn collect(&mut self) {
        match self.attempts.join_next().await {
            Some(Ok((task_id, completion))) => {
                if self.running.remove(&task_id).is_some() {
                    self.ended.insert(
                        task_id,
                        Ended {
                            bytes: completion.encoded_len(),
                            completion,
                            due: None,
                        },
                    );
                }
            }
            // It was aborted. An attempt that panics returns a completion.
            Some(Err(_)) => {}
            None => std::future::pending().await,
        }
    }

    /// Finds what has become due.
    pub fn tick(&mut self) {
        let now = Instant::now();
        for due in self
            .ended
            .values_mut()
            .map(|ended| &mut ended.due)
            .chain([&mut self.renew_at])
        {
            *due = due.filter(|due| *due > now);
        }
    }

    /// Returns how many tasks the node may send. While results pile up, it may send none.
    fn credits(&self) -> [u32; 2] {
        let bytes: u64 = self.ended.values().map(|ended| ended.bytes as u64).sum();
        if !self.wants_more
            || self.ended.len() >= MACHINE_STEPS_MAX as usize
            || bytes >= WORKER_TASKS_BYTES_MAX
        {
            return [0; 2];
        }
        let code = self.machine.code.get().filter(|_| self.wants_code);
        let mut credits = [MACHINE_STEPS_MAX, code.map_or(0, |code| code.concurrency)];
        for earlier in self.running.values().filter(|running| running.is_earlier) {
            let left = &mut credits[usize::from(earlier.is_code)];
            *left = left.saturating_sub(1);
        }
        credits
    }

    pub fn has_news(&self) -> bool {
        self.credits() != self.credits_sent
            || self.renew_at.is_none()
            || self.sent_at.elapsed() >= QUIET_MAX
            || self.ended.values().any(|ended| ended.due.is_none())
    }

    /// Returns the next message for the node.
    pub fn next_request(&mut self) -> RunAgentRequest {
        let (now, credits) = (Instant::now(), self.credits());
        let changed = |at: usize| Some(credits[at]).filter(|now| *now != self.credits_sent[at]);
        let mut request = RunAgentRequest {
            credits: changed(0),
            code_credits: changed(1),
            ..RunAgentRequest::default()
        };
        (self.credits_sent, self.sent_at) = (credits, now);
        if self.renew_at.is_none() {
            let every = if self.runs_code() {
                RENEW_CODE_EVERY
            } else {
                RENEW_EVERY
            };
            self.renew_at = Some(now + every);
            request.renewals = self.running.keys().cloned().collect();
        }
        let mut bytes = 0;
        for ended in self.ended.values_mut().filter(|ended| ended.due.is_none()) {
            if bytes >= MESSAGE_BYTES {
                break;
            }
            bytes += ended.bytes;
            ended.due =
                Some(now + RESEND_AFTER + Duration::from_millis((bytes / BYTES_PER_MS) as u64));
            request.completions.push(ended.completion.clone());
        }
        request
    }
}
