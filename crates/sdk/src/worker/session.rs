//! The worker's main loop: one task that owns the stream, the running handlers and the outbox.
//!
//! The loop awaits nothing slow. Handlers and completions outlive a broken stream.

use std::{collections::VecDeque, future::Future, pin::Pin, sync::Arc};

use tidemill_proto::v1::{
    CompletionStatus, Hello, Renewal, WorkRequest, WorkResponse,
    worker_service_client::WorkerServiceClient,
};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep_until, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{
    Functions, Worker, WorkerReport,
    outage::Outage,
    outbox::Outbox,
    running::{Ended, Running},
};
use crate::{
    backoff::Backoff,
    client::Client,
    error::{ErrorKind, read_status},
    limits::{
        ANSWER_BYTES_MAX, ATTEMPT_TIMEOUT, BACKOFF_MAX, DENIED_PAUSE_MAX, FLUSH_TIMEOUT, HOLDS_MAX,
        HOUSEKEEPING_INTERVAL, RENEWALS_PER_MESSAGE_MAX, STOP_LINGER, UNANSWERED_PER_PLACE,
    },
};

/// At most one message waits while the connection sends the previous one. Everything that arrives meanwhile goes into
/// the next message, so batches grow with the load.
const OUTGOING_MAX: usize = 1;

type Opening = Pin<Box<dyn Future<Output = Result<Streaming<WorkResponse>, Status>> + Send>>;

/// The stream to a node, or the state of opening one.
enum Link {
    Down {
        until: Instant,
    },
    Opening {
        address: Arc<str>,
        outgoing: mpsc::Sender<WorkRequest>,
        opening: Opening,
    },
    Up {
        address: Arc<str>,
        outgoing: mpsc::Sender<WorkRequest>,
        incoming: Box<Streaming<WorkResponse>>,
        since: Instant,
    },
}

enum LinkEvent {
    /// The pause before the next attempt is over.
    Due,
    Opened(Box<Streaming<WorkResponse>>),
    Lost(Status),
    Message(WorkResponse),
    /// A message can be sent without waiting.
    Writable,
}

impl Link {
    async fn event(&mut self, wants_to_write: bool) -> LinkEvent {
        match self {
            Self::Down { until } => {
                sleep_until(*until).await;
                LinkEvent::Due
            }
            Self::Opening { opening, .. } => match opening.await {
                Ok(incoming) => LinkEvent::Opened(Box::new(incoming)),
                Err(status) => LinkEvent::Lost(status),
            },
            Self::Up {
                outgoing, incoming, ..
            } => {
                tokio::select! {
                    message = incoming.message() => match message {
                        Ok(Some(message)) => LinkEvent::Message(message),
                        Ok(None) => LinkEvent::Lost(Status::unavailable("the node ended the stream")),
                        Err(status) => LinkEvent::Lost(status),
                    },
                    permit = outgoing.reserve(), if wants_to_write => match permit {
                        Ok(_) => LinkEvent::Writable,
                        // The sending half is closed; the receiving half returns the reason.
                        Err(_) => match incoming.message().await {
                            Ok(Some(message)) => LinkEvent::Message(message),
                            Ok(None) => LinkEvent::Lost(Status::unavailable("the node ended the stream")),
                            Err(status) => LinkEvent::Lost(status),
                        },
                    },
                }
            }
        }
    }
}

/// State of a graceful stop.
#[derive(Debug)]
struct Stopping {
    drain_until: Instant,
    /// When the server learned that this worker accepts no more tasks.
    zero_credits_since: Option<Instant>,
    /// Deadline for the last answers, set when the last handler has ended.
    flush_until: Option<Instant>,
}

struct Session {
    client: Client,
    hello: Hello,
    functions: Functions,
    concurrency: u32,
    running: Running,
    outbox: Outbox,
    renewals: VecDeque<Renewal>,
    /// The credits that the server of the current stream knows.
    credits_sent: u32,
    /// The server of the current stream waits for the answer to a ping.
    owes_pong: bool,
    keep_running: bool,
    stopping: Option<Stopping>,
    outage: Outage,
    backoff: Backoff,
    report: WorkerReport,
}

/// Serves tasks until `shutdown` completes, then stops gracefully.
pub(super) async fn run(worker: Worker, shutdown: impl Future<Output = ()>) -> WorkerReport {
    let drain_timeout = worker.drain_timeout;
    let mut session = Session {
        client: worker.client,
        hello: worker.hello,
        functions: worker.functions,
        concurrency: worker.concurrency,
        running: Running::default(),
        outbox: Outbox::default(),
        renewals: VecDeque::new(),
        credits_sent: 0,
        owes_pong: false,
        keep_running: worker.keep_running,
        stopping: None,
        outage: Outage::default(),
        backoff: Backoff::default(),
        report: WorkerReport::default(),
    };
    let mut link = Link::Down {
        until: Instant::now(),
    };
    let mut housekeeping = interval(HOUSEKEEPING_INTERVAL);
    housekeeping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tokio::pin!(shutdown);
    loop {
        if session.has_finished() {
            return session.report;
        }
        let wants_to_write = session.wants_to_write();
        tokio::select! {
            () = &mut shutdown, if session.stopping.is_none() => {
                tracing::info!(worker = session.hello.worker, running = session.running.len(), "worker is stopping");
                session.stopping = Some(Stopping {
                    drain_until: Instant::now() + drain_timeout,
                    zero_credits_since: None,
                    flush_until: None,
                });
            }
            ended = session.running.ended() => session.store_completion(ended),
            now = housekeeping.tick() => session.housekeep(now, &link),
            event = link.event(wants_to_write) => match event {
                LinkEvent::Due => link = session.open(),
                LinkEvent::Opened(incoming) => link = session.opened(link, incoming),
                LinkEvent::Lost(status) => link = session.lost(link, &status),
                LinkEvent::Message(message) => {
                    if session.receive(message) {
                        link = session.leave_draining(link);
                    }
                }
                LinkEvent::Writable => {
                    // Let handlers that are about to end finish first, so that their completions go into this message.
                    tokio::task::yield_now().await;
                    session.write(&link);
                }
            },
        }
    }
}

impl Session {
    /// Returns how many tasks the server may push.
    fn credits(&self) -> u32 {
        let unanswered_max = UNANSWERED_PER_PLACE * self.concurrency as usize;
        if self.stopping.is_some() || self.outbox.len() >= unanswered_max {
            return 0;
        }
        let uncounted = u32::try_from(self.running.uncounted()).unwrap_or(u32::MAX);
        self.concurrency.saturating_sub(uncounted)
    }

    fn wants_to_write(&self) -> bool {
        self.owes_pong
            || self.outbox.is_ready()
            || !self.renewals.is_empty()
            || self.credits() != self.credits_sent
    }

    /// Returns whether a graceful stop is complete.
    fn has_finished(&mut self) -> bool {
        let now = Instant::now();
        let Some(stopping) = &mut self.stopping else {
            return false;
        };
        if self.credits_sent == 0 {
            stopping.zero_credits_since.get_or_insert(now);
        }
        if !self.running.is_empty() && now < stopping.drain_until {
            // A task that has arrived after the stop must not use up the wait for its own answer.
            stopping.flush_until = None;
            return false;
        }
        if !self.running.is_empty() {
            let abandoned = self.running.abandon();
            tracing::warn!(abandoned, "aborted handlers because the drain time is up");
            self.report.abandoned += abandoned as u64;
        }
        let flush_until = *stopping.flush_until.get_or_insert(now + FLUSH_TIMEOUT);
        if now >= flush_until {
            let unanswered = self.outbox.len() as u64;
            if unanswered > 0 {
                tracing::warn!(
                    unanswered,
                    "the server has not confirmed some results, so their steps may run again"
                );
            }
            self.report.unanswered = unanswered;
            return true;
        }
        let lingered = stopping
            .zero_credits_since
            .is_some_and(|since| now >= since + STOP_LINGER);
        self.outbox.is_empty() && lingered
    }

    fn open(&mut self) -> Link {
        let node = self.client.node();
        let (outgoing, requests) = mpsc::channel(OUTGOING_MAX);
        let first = WorkRequest {
            hello: Some(self.hello()),
            credits: Some(0),
            ..WorkRequest::default()
        };
        outgoing
            .try_send(first)
            .expect("a new channel has room for one message");
        let mut service =
            WorkerServiceClient::new(node.channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        let opening = async move {
            match timeout(ATTEMPT_TIMEOUT, service.work(ReceiverStream::new(requests))).await {
                Ok(Ok(response)) => Ok(response.into_inner()),
                Ok(Err(status)) => Err(status),
                Err(_) => Err(Status::unavailable(
                    "the node did not open a stream in time",
                )),
            }
        };
        Link::Opening {
            address: node.address,
            outgoing,
            opening: Box::pin(opening),
        }
    }

    /// Returns the first message of a new stream. The previous stream is closed, so this message lists every task that
    /// the worker still holds from earlier streams.
    fn hello(&mut self) -> Hello {
        self.hello.session += 1;
        let mut hello = self.hello.clone();
        if self.running.len() + self.outbox.len() > HOLDS_MAX {
            // An incomplete list would give up the missing tasks. Send none, so that the leases stay valid until they
            // expire.
            (hello.instance, hello.session, hello.first_session) = (String::new(), 0, 0);
            return hello;
        }
        let holds = self.running.holding().chain(self.outbox.task_ids());
        hello.holds = holds.cloned().collect();
        if self.running.has_given_up() {
            // Otherwise the server would take these tasks as not begun.
            self.hello.first_session = hello.session;
            hello.first_session = hello.session;
        }
        hello
    }

    fn opened(&mut self, link: Link, incoming: Box<Streaming<WorkResponse>>) -> Link {
        let Link::Opening {
            address, outgoing, ..
        } = link
        else {
            return link;
        };
        tracing::info!(
            worker = self.hello.worker,
            endpoint = %address,
            unanswered = self.outbox.len(),
            "worker connected"
        );
        self.outage = Outage::default();
        self.report.connections += 1;
        self.credits_sent = 0;
        self.owes_pong = false;
        self.renewals.clear();
        self.running.new_stream();
        self.outbox.resend_all();
        self.client.refresh_members_soon();
        Link::Up {
            address,
            outgoing,
            incoming,
            since: Instant::now(),
        }
    }

    fn lost(&mut self, link: Link, status: &Status) -> Link {
        let (address, lived) = match link {
            Link::Up { address, since, .. } => (address, since.elapsed()),
            Link::Opening { address, .. } => (address, std::time::Duration::ZERO),
            Link::Down { .. } => return link,
        };
        self.credits_sent = 0;
        let (_, error) = read_status(status, &address);
        let is_denied = error.kind == ErrorKind::NotAllowed;
        let is_news = self.outage.is_news(&error, Instant::now());
        if is_news && (self.stopping.is_none() || !self.outbox.is_empty()) {
            let worker = &self.hello.worker;
            if is_denied {
                tracing::error!(worker, endpoint = %address, %error, "worker gets no tasks until an administrator allows it");
            } else {
                tracing::warn!(worker, endpoint = %address, %error, "worker has no connection and tries again");
            }
        }
        if error.kind == ErrorKind::NotSignedIn {
            self.client.read_token_again();
        }
        self.client.leave(&address);
        // The first pauses are short, because a node may not know yet what was just granted.
        if lived > BACKOFF_MAX || (is_denied && is_news) {
            self.backoff.reset();
        }
        let pause_max = if is_denied {
            DENIED_PAUSE_MAX
        } else {
            BACKOFF_MAX
        };
        Link::Down {
            until: Instant::now() + self.backoff.next_up_to(pause_max),
        }
    }

    /// Leaves a node that is shutting down. Unanswered completions go to the next node.
    fn leave_draining(&mut self, link: Link) -> Link {
        let Link::Up { address, .. } = link else {
            return link;
        };
        tracing::info!(
            worker = self.hello.worker,
            endpoint = %address,
            "node is draining, worker switches to another one"
        );
        self.client.leave(&address);
        let others = self.client.nodes_known() > 1;
        let pause = if others {
            std::time::Duration::ZERO
        } else {
            self.backoff.next()
        };
        Link::Down {
            until: Instant::now() + pause,
        }
    }

    /// Handles a message from the server. Returns whether the node is draining.
    fn receive(&mut self, message: WorkResponse) -> bool {
        self.backoff.reset();
        self.owes_pong |= message.ping;
        for result in message.results {
            self.settle(&result.task_id, result.status(), &result.message);
        }
        for task_id in message.lost_leases {
            if self.running.lose(&task_id) {
                tracing::warn!(task_id, "lease lost");
                self.report.lost += 1;
            }
        }
        for task in message.tasks {
            // The server pushed the task again: it does not know that the task runs here, or did not get its
            // completion.
            if self.running.holds(&task.id) || self.outbox.resend(&task.id) {
                continue;
            }
            // Limit the memory of this process even if a server ignores the credits.
            if self.running.len() >= 2 * self.concurrency as usize {
                tracing::warn!(task_id = task.id, "ignored a task that exceeds the credits");
                continue;
            }
            self.report.taken += 1;
            self.running.start(task, &self.functions, &self.client);
        }
        message.draining
    }

    fn settle(&mut self, task_id: &str, status: CompletionStatus, message: &str) {
        match status {
            CompletionStatus::Retry | CompletionStatus::Unspecified => self.outbox.retry(task_id),
            CompletionStatus::Accepted => {
                self.report.accepted += u64::from(self.outbox.answered(task_id));
            }
            CompletionStatus::Already => {
                self.report.already += u64::from(self.outbox.answered(task_id));
            }
            CompletionStatus::LeaseLost => {
                if self.outbox.answered(task_id) {
                    tracing::warn!(task_id, "completion came too late, the lease was lost");
                    self.report.lost += 1;
                }
            }
            CompletionStatus::Invalid => {
                if self.outbox.answered(task_id) {
                    tracing::error!(task_id, reason = message, "completion was rejected");
                    self.report.invalid += 1;
                }
            }
        }
    }

    fn store_completion(&mut self, ended: Ended) {
        if ended.panicked {
            self.report.panics += 1;
        }
        if let Some(completion) = ended.completion {
            self.outbox.put(completion);
        }
    }

    fn housekeep(&mut self, now: Instant, link: &Link) {
        if matches!(link, Link::Up { .. }) {
            self.outbox.queue_due(now);
            self.renewals.extend(self.running.renewals(now));
        }
        if !self.keep_running {
            self.running.expire(now);
        }
    }

    /// Sends one message with everything that is due, within its limits.
    fn write(&mut self, link: &Link) {
        let Link::Up { outgoing, .. } = link else {
            return;
        };
        // Only this loop sends, so the free place is still there.
        let Ok(permit) = outgoing.try_reserve() else {
            return;
        };
        while let Some(ended) = self.running.try_ended() {
            self.store_completion(ended);
        }
        let credits = self.credits();
        let renewals = self.renewals.len().min(RENEWALS_PER_MESSAGE_MAX);
        permit.send(WorkRequest {
            hello: None,
            pong: std::mem::take(&mut self.owes_pong),
            credits: (credits != self.credits_sent).then_some(credits),
            completions: self.outbox.batch(Instant::now()),
            renewals: self.renewals.drain(..renewals).collect(),
        });
        self.credits_sent = credits;
    }
}
