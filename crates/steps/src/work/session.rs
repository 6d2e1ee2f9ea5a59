//! A worker that is connected to this node: the tasks that it holds, and the messages that are waiting for it.
//!
//! This is a state behind a lock, without I/O. Links add tasks and results, and the worker's stream removes them.
//! Neither waits for the other.

mod unread;

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use sha2::{Digest as _, Sha256};
use tidemill_node::{metrics::Gauge, telemetry::task_span};
use tidemill_proto::{
    peer::v1 as peer,
    v1::{CompletionResult, CompletionStatus, Hello, Task},
};
use tidemill_types::{
    Scope, TaskId, TenantId, environment,
    limits::{WORKER_HOLDS_MAX, WORKER_RESULTS_MAX},
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::{
    batch::{Batch, Size},
    credits::{Changes, Credits},
    window::OnWay,
};

/// A session keeps room for this many items of each kind, so that a steady load allocates nothing.
const SPARE_ITEMS: usize = 64;

/// A task from a partition's leader, with the size that the leader counts for it.
pub(super) struct ReceivedTask {
    pub task: Box<Task>,
    /// Name of the flow node's connection. Empty if it has none.
    pub connection: String,
    /// Only in tasks for the worker inside this node.
    pub served: Option<peer::ServedTask>,
    pub bytes: u64,
    pub on_way: OnWay,
}

impl Size for ReceivedTask {
    fn size(&self) -> usize {
        self.task.size()
    }
}

/// The next event for a worker: tasks, results of its completions, and the ids of tasks whose lease it has lost.
#[derive(Default)]
pub(super) struct News {
    pub tasks: Vec<ReceivedTask>,
    pub results: Vec<CompletionResult>,
    pub lost_leases: Vec<String>,
}

struct Held {
    partition: usize,
    bytes: u64,
    is_delivered: bool,
    /// The task has left the session, so the worker may have begun it.
    is_sent: bool,
    is_orphan: bool,
    /// How often [`Session::take_overdue`] has seen the task wait.
    waits: u8,
    /// Lasts from the delivery of the task to the answer to its completion.
    span: Span,
}

struct State {
    credits: Credits,
    held: HashMap<String, Held>,
    /// Tasks that use no credits, but whose leases must stay valid. The worker has them from earlier streams, or has
    /// completed them and waits for the answer.
    kept: HashMap<String, Span>,
    /// Tasks that wait until the worker has a free credit.
    waiting: VecDeque<ReceivedTask>,
    /// Number of tasks that the worker has, or that are on their way to it.
    delivered: u32,
    tasks: VecDeque<ReceivedTask>,
    results: VecDeque<CompletionResult>,
    lost: VecDeque<String>,
    /// The node has already logged that this worker gets fewer tasks than it asks for.
    is_held_back: bool,
    /// The credits that the worker has asked for.
    wanted: u32,
    /// The worker has not answered a ping in time, so it has no credits.
    is_silent: bool,
    /// The node may have missed that a secret was revoked, or the worker needs a disk that hangs. So it has no credits.
    is_behind: bool,
}

impl State {
    /// Gives the worker the credits that it has asked for, unless another reason remains to give it none.
    fn restore_credits(&mut self) -> Changes {
        if self.is_silent || self.is_behind || self.credits.is_fixed() {
            return Changes::new();
        }
        self.credits.set_total(self.wanted)
    }

    /// Frees the memory that a burst has left behind. Thousands of sessions would each keep that of their largest one.
    fn shrink(&mut self) {
        macro_rules! shrink {
            ($($items:ident),*) => {$(
                if self.$items.capacity() > 2 * SPARE_ITEMS.max(4 * self.$items.len()) {
                    self.$items.shrink_to(SPARE_ITEMS.max(2 * self.$items.len()));
                }
            )*};
        }
        shrink!(held, kept, waiting, tasks, results, lost);
    }
}

/// The session of one worker.
pub(super) struct Session {
    pub id: u64,
    /// The worker's tenant.
    pub tenant: TenantId,
    /// The worker's account, as in the journal. Empty if it has none.
    pub account: Arc<str>,
    /// The mark of the worker's token, with which its leases end. 0 if it has none.
    pub token: u64,
    /// The worker's first message, without the tasks that it had.
    pub hello: Hello,
    instance: u64,
    number: u64,
    first_number: u64,
    /// Cancelled when a leader reports that the worker has opened a newer session.
    pub superseded: CancellationToken,
    state: Mutex<State>,
    /// Notified when there is something to send to the worker.
    pub news: Notify,
    /// Notified when tasks wait for the worker's answer to a ping.
    pub unconfirmed: Notify,
    /// Notified when the worker answers a ping.
    pub pong: Notify,
    /// Notified when the unread answers may need more or fewer places.
    pub crowded: Notify,
    /// Notified when there is room for results again.
    room: Notify,
    /// Number of tasks that all workers of this node hold.
    in_hand: Arc<Gauge>,
}

impl Session {
    /// Creates a session of the worker with this scope. `bytes_max` is the approximate maximum of the total size of its
    /// tasks.
    pub fn new(
        id: u64,
        scope: &Scope,
        mut hello: Hello,
        partitions: usize,
        bytes_max: u64,
        in_hand: Arc<Gauge>,
    ) -> Self {
        let tenant = scope.tenant;
        let account = scope.account();
        let brought = std::mem::take(&mut hello.holds).into_iter();
        let kept = brought.map(|task| (task, Span::none())).collect();
        let (instance, number, first_number) = if hello.instance.is_empty() {
            // A random id for this session alone. With it, a new leader can free leases of tasks that were lost
            // together with the former leader.
            (rand::random::<u64>().max(1), 1, 1)
        } else {
            let instance = instance_number(tenant, &account, &hello.instance);
            (instance, hello.session, hello.first_session)
        };
        Self {
            id,
            tenant,
            account,
            token: 0,
            hello,
            instance,
            number,
            first_number,
            superseded: CancellationToken::new(),
            state: Mutex::new(State {
                credits: Credits::new(partitions, bytes_max),
                held: HashMap::new(),
                kept,
                waiting: VecDeque::new(),
                delivered: 0,
                tasks: VecDeque::new(),
                results: VecDeque::new(),
                lost: VecDeque::new(),
                is_held_back: false,
                wanted: 0,
                is_silent: false,
                is_behind: false,
            }),
            news: Notify::new(),
            unconfirmed: Notify::new(),
            pong: Notify::new(),
            crowded: Notify::new(),
            room: Notify::new(),
            in_hand,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the session as a message for a partition's leader. If the session is new to the leader, the message
    /// describes it, with the worker's tasks from this partition. Otherwise it contains only the limits.
    ///
    /// The leader's next epoch may receive a message that was sent to the former one. If a message about limits
    /// described the session too, it would seem to say that the worker has no tasks, and all of them would run again.
    pub fn to_peer(&self, partition: usize, is_new: bool) -> peer::Session {
        let state = self.lock();
        let limits = peer::Session {
            id: self.id,
            limit: state.credits.limit(partition),
            bytes_max: state.credits.limit_bytes(partition),
            ..peer::Session::default()
        };
        if !is_new {
            return limits;
        }
        let all = state.held.keys().chain(state.kept.keys());
        peer::Session {
            environment: environment::stored(&self.hello.environment).to_owned(),
            worker: self.hello.worker.clone(),
            serves: self.hello.serves.clone(),
            lease_ms: self.hello.lease_ms,
            shares_credits: self.hello.shares_credits,
            instance: self.instance,
            number: self.number,
            first_number: self.first_number,
            holds: all
                .filter(|task| partition_index(task) == Some(partition))
                .cloned()
                .collect(),
            tenant: self.tenant.0,
            account: self.account.to_string(),
            token: self.token,
            ..limits
        }
    }

    /// Returns the tasks of a partition that the worker may have begun.
    pub fn sent_tasks(&self, partition: usize) -> Vec<String> {
        let state = self.lock();
        let sent = state.held.iter().filter(|(_, held)| held.is_sent);
        let all = sent.map(|(task, _)| task).chain(state.kept.keys());
        all.filter(|task| partition_index(task) == Some(partition))
            .cloned()
            .collect()
    }

    pub fn set_credits(&self, total: u32) -> Changes {
        let mut state = self.lock();
        state.wanted = total;
        if state.is_silent || state.is_behind {
            return Changes::new();
        }
        let changes = state.credits.set_total(total);
        self.deliver(&mut state);
        changes
    }

    /// Asks for no more tasks until the worker has [`answered`](Self::answered).
    pub fn fall_silent(&self) -> Changes {
        let mut state = self.lock();
        state.is_silent = true;
        state.credits.set_total(0)
    }

    /// Handles the answer to a ping. The line works, so the waiting tasks may be sent.
    pub fn answered(&self) -> Changes {
        let mut state = self.lock();
        let was_silent = std::mem::take(&mut state.is_silent);
        let changes = was_silent.then(|| state.restore_credits());
        self.deliver_now(&mut state);
        changes.unwrap_or_default()
    }

    /// Asks for no more tasks until the node has [`caught_up`](Self::caught_up).
    pub fn fall_behind(&self) -> Changes {
        let mut state = self.lock();
        state.is_behind = true;
        state.credits.set_total(0)
    }

    pub fn caught_up(&self) -> Changes {
        let mut state = self.lock();
        state.is_behind = false;
        let changes = state.restore_credits();
        self.deliver(&mut state);
        changes
    }

    /// Removes the tasks that have not been sent to the worker, and returns their ids. They use credits until they are
    /// freed.
    pub fn take_unsent(&self) -> Vec<String> {
        let mut state = self.lock();
        let State { tasks, waiting, .. } = &mut *state;
        let unsent = tasks.drain(..).chain(waiting.drain(..));
        unsent.map(|received| received.task.id).collect()
    }

    /// Removes the tasks that `calls` calls in a row have seen waiting for a credit, and returns their ids. They use credits
    /// until they are freed.
    pub fn take_overdue(&self, calls: u8) -> Vec<String> {
        let mut state = self.lock();
        let State { held, waiting, .. } = &mut *state;
        let mut overdue = Vec::new();
        waiting.retain(|received| {
            let held = held.get_mut(&received.task.id);
            let is_overdue = held.is_some_and(|held| {
                held.waits += 1;
                held.waits >= calls
            });
            overdue.extend(is_overdue.then(|| received.task.id.clone()));
            !is_overdue
        });
        overdue
    }

    /// See [`Credits::fix`].
    pub fn fix_credits(&self, partitions: &[usize], credits: u32) -> Changes {
        let mut state = self.lock();
        let changes = state.credits.fix(partitions, credits);
        self.deliver(&mut state);
        changes
    }

    /// Asks for no more tasks. The worker still accepts tasks that are on their way.
    pub fn end_credits(&self) -> Changes {
        self.lock().credits.end()
    }

    /// Adds a task that a partition's leader has leased to the worker.
    pub fn task(&self, partition: usize, mut received: ReceivedTask) -> Changes {
        let span = task_span(&mut received.task);
        let (task, bytes) = (received.task.id.clone(), received.bytes);
        let mut state = self.lock();
        let held = Held {
            partition,
            bytes,
            is_delivered: false,
            is_sent: false,
            is_orphan: false,
            waits: 0,
            span,
        };
        if state.held.insert(task, held).is_some() {
            // Cannot happen, because every lease has its own attempt number. The task already uses a credit.
            return Changes::new();
        }
        self.in_hand.add(1.0);
        state.waiting.push_back(received);
        let changes = state.credits.take(partition, bytes);
        if state.credits.is_full_of_bytes(partition) && !state.is_held_back {
            state.is_held_back = true;
            tracing::info!(
                worker = self.hello.worker,
                partition = partition + 1,
                "the tasks of this worker have reached their maximum total size; it gets more when it completes some"
            );
        }
        self.deliver(&mut state);
        changes
    }

    fn deliver(&self, state: &mut State) {
        if !(self.hello.confirms_deliveries || state.is_silent) {
            return self.deliver_now(state);
        }
        let has_credit = state.delivered < state.credits.total();
        if !state.waiting.is_empty() && (has_credit || state.is_silent) {
            self.unconfirmed.notify_one();
        }
    }

    fn deliver_now(&self, state: &mut State) {
        // The worker inside this node gets every step at once. Nobody would renew or return a step that waits here, and
        // after its lease nobody would know that its request was never sent.
        let is_inside = self.tenant == TenantId::ALL;
        while is_inside || state.delivered < state.credits.total() {
            let Some(received) = state.waiting.pop_front() else {
                return;
            };
            if let Some(held) = state.held.get_mut(&received.task.id) {
                held.is_delivered = true;
                state.delivered += 1;
                state.tasks.push_back(received);
                self.news.notify_one();
            }
        }
    }

    /// Returns true if tasks have arrived that are not completed yet.
    pub fn has_tasks(&self) -> bool {
        !self.lock().held.is_empty()
    }

    /// Returns true if the worker has this task, or waits for the answer to its completion.
    pub fn has_task(&self, task: &str) -> bool {
        let state = self.lock();
        state.held.contains_key(task) || state.kept.contains_key(task)
    }

    /// Frees the credit of a task that is completed or has lost its lease.
    pub fn free(&self, task: &str) -> Changes {
        let mut state = self.lock();
        let Some(held) = state.held.remove(task) else {
            // The task is from an earlier stream of the worker, so it uses no credit here.
            return Changes::new();
        };
        self.in_hand.add(-1.0);
        if held.is_delivered {
            state.delivered -= 1;
        } else {
            state.waiting.retain(|waiting| waiting.task.id != task);
        }
        let changes = state
            .credits
            .free(held.partition, held.is_orphan, held.bytes);
        self.deliver(&mut state);
        changes
    }

    /// Frees the credit of a completed task. Its lease stays valid until the completion is answered. Also returns whether the
    /// task had a credit.
    pub fn complete(&self, task: &str) -> (Changes, bool) {
        // Add the task to `kept` before it is freed, so that the session holds it all the time.
        let mut state = self.lock();
        let held = state.held.get_mut(task);
        let span = held.map(|held| std::mem::replace(&mut held.span, Span::none()));
        let was_held = span.is_some();
        // This protects the memory from a worker that completes tasks which it never had. Its own tasks are always added:
        // the leader would take a missing one as not begun.
        let has_room = was_held || state.kept.len() < WORKER_HOLDS_MAX;
        match state.kept.get_mut(task) {
            Some(kept) => {
                // A completion that is sent again keeps its span.
                if let Some(span) = span {
                    *kept = span;
                }
            }
            None if has_room => {
                let span = span.unwrap_or_else(Span::none);
                state.kept.insert(task.to_owned(), span);
            }
            None => {}
        }
        drop(state);
        (self.free(task), was_held)
    }

    /// Frees the credit of a task that has lost its lease, and notifies the worker.
    pub fn lose(&self, task: String) -> Changes {
        let changes = self.free(&task);
        let mut state = self.lock();
        state.kept.remove(&task);
        state.lost.push_back(task);
        self.note_answer(&state);
        drop(state);
        self.news.notify_one();
        changes
    }

    /// Sends the answer to a completion.
    pub fn result(&self, result: CompletionResult) {
        let mut state = self.lock();
        if result.status() != CompletionStatus::Retry
            && let Some(span) = state.kept.remove(&result.task_id)
        {
            span.record("status", result.status().as_str_name());
        }
        state.results.push_back(result);
        self.note_answer(&state);
        drop(state);
        self.news.notify_one();
    }

    /// Handles the loss of a partition's leader.
    pub fn detached(&self, partition: usize) -> Changes {
        let mut state = self.lock();
        for held in state.held.values_mut() {
            if held.partition == partition {
                held.is_orphan = true;
            }
        }
        state.credits.orphan(partition)
    }

    /// Waits while too many results are waiting for the worker. Until the worker reads them, its messages are not read.
    pub async fn has_room(&self) {
        while self.answers() >= WORKER_RESULTS_MAX {
            self.room.notified().await;
        }
    }

    /// Returns what the worker receives next, as much as fits into one message. Tasks count as on their way until the
    /// caller drops their [`OnWay`] values.
    pub fn take(&self) -> Option<News> {
        let mut state = self.lock();
        self.note_reading(&state);
        let State {
            held, tasks, lost, ..
        } = &mut *state;
        if !lost.is_empty() {
            // The worker must not begin a task after it has lost the lease.
            tasks.retain(|unread| held.contains_key(&unread.task.id));
        }
        let mut batch = Batch::default();
        let news = News {
            results: batch.take(&mut state.results),
            lost_leases: batch.take(&mut state.lost),
            tasks: batch.take(&mut state.tasks),
        };
        for received in &news.tasks {
            if let Some(held) = state.held.get_mut(&received.task.id) {
                held.is_sent = true;
            }
        }
        state.shrink();
        drop(state);
        self.room.notify_one();
        let is_empty =
            news.results.is_empty() && news.lost_leases.is_empty() && news.tasks.is_empty();
        (!is_empty).then_some(news)
    }

    /// Takes back tasks that have not fitted into a message. They are the next ones.
    pub fn put_back(&self, tasks: std::vec::IntoIter<ReceivedTask>) {
        for received in tasks.rev() {
            let mut state = self.lock();
            if let Some(held) = state.held.get_mut(&received.task.id) {
                held.is_sent = false;
                state.tasks.push_front(received);
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let held = self.lock().held.len();
        self.in_hand.add(-(held as f64));
    }
}

/// Returns the number that identifies a worker instance between nodes. If two instances had the same number, they would
/// free each other's leases. At worst, this would cause steps to run twice. So workers of different accounts never have
/// the same number, even if they use the same name.
fn instance_number(tenant: TenantId, account: &str, name: &str) -> u64 {
    let digest = Sha256::new()
        .chain_update(tenant.0.to_be_bytes())
        .chain_update(account)
        // Names of accounts do not contain this character.
        .chain_update([0_u8])
        .chain_update(name)
        .finalize();
    let first = digest.first_chunk::<8>().expect("SHA-256 has 32 bytes");
    u64::from_be_bytes(*first).max(1)
}

/// Returns the index of the link to a task's partition.
pub(super) fn partition_index(task: &str) -> Option<usize> {
    let task: TaskId = task.parse().ok()?;
    usize::from(task.step.execution.partition().0).checked_sub(1)
}

#[cfg(test)]
mod tests;
