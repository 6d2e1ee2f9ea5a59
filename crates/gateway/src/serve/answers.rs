//! Limits the memory of answers whose readers are slow.
//!
//! A node has the whole answer in memory before its reader takes the first byte, and the reader decides when that is. So
//! anybody who asks for large answers and reads none of them could fill the memory.
//!
//! Hyper stops polling the body of an answer while the reader takes nothing, so a body cannot end itself. Instead,
//! [`Answers::send`] drops the whole task that sends it. This frees the answer. The reader sees that its stream was
//! reset or, with HTTP/1.1, that the connection was closed.
//!
//! Most answers leave at once and are never counted. An answer counts from the moment at which its task has to wait for the
//! reader. A stream that has nothing to send waits for its service instead, and does not count.
//!
//! The parts that a connection has already taken have a limit of the same size: see [`Buffer`].

mod buffer;

use std::{
    cell::Cell,
    collections::BTreeMap,
    future::poll_fn,
    net::IpAddr,
    pin::{Pin, pin},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::{Bytes, HttpBody};
use http_body::{Frame, SizeHint};
use hyper::rt::Executor;
use tidemill_leader::processor::Meter;
use tidemill_node::metrics::Metrics;
use tidemill_types::{
    address::site,
    limits::{ANSWER_STALLED_MS_MAX, ANSWERS_WAITING_BYTES_MAX},
};
use tokio::{
    sync::oneshot,
    time::{Instant, Sleep, sleep},
};

pub(super) use self::buffer::Buffer;
use self::buffer::Buffers;

/// Answers leave in parts of this size. The buffers of a connection may still contain the last one when its task ends.
const PART_BYTES: usize = 16 * 1024;
/// Size of the last part, which stays in the buffer of the connection after the task has ended.
const LAST_PART_BYTES: usize = 1024;
/// An address whose reader has taken something within this time loses an answer only if there is no slower one.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// While readers lose answers, the log says so once in this time.
const LOGGED_EVERY: Duration = Duration::from_secs(60);
/// Maximum memory for the unread parts of requests. About a thousand streams can wait with a full window.
const RECEIVED_BYTES_MAX: usize = 1024 * 1024 * 1024;

thread_local! {
    /// The result of the last poll of a body on this thread. [`Answers::send`] reads it after each poll of a task.
    static POLLED: Cell<Option<Polled>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
enum Polled {
    /// The body has ended, or waits for its service.
    HasNothing,
    HasSent(Unread),
}

/// An answer that its reader has not taken completely.
#[derive(Clone, Copy)]
struct Unread {
    site: IpAddr,
    /// The memory that it uses.
    bytes: usize,
    /// Its parts are created when the reader takes them.
    is_stream: bool,
    /// Its last part is on the way.
    is_last: bool,
}

/// The kind of task: one that ends with its answer, or one that continues.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sends {
    /// A stream of HTTP/2. The task ends when the reader has taken the last part.
    OneAnswer,
    /// A connection of HTTP/1.1. The task then waits for the next request.
    Connection,
}

/// The answers of a node that wait for slow readers. All public ports share it.
#[derive(Clone)]
pub struct Answers(Arc<Shared>);

struct Shared {
    metrics: Arc<Metrics>,
    bytes_max: usize,
    received_bytes_max: usize,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    bytes: usize,
    sites: BTreeMap<IpAddr, Site>,
    /// The unwritten parts of answers.
    buffers: Buffers,
    /// The unread parts of requests.
    received: Buffers,
    next: u64,
    logged_at: Option<Instant>,
}

/// The unread answers of a site.
#[derive(Default)]
struct Site {
    bytes: usize,
    /// The one whose reader has taken nothing for the longest time is first.
    answers: BTreeMap<Since, Entry>,
}

/// When a reader has taken something, and a number that makes it unique.
type Since = (Instant, u64);

struct Entry {
    bytes: usize,
    /// Ends the task.
    end: oneshot::Sender<()>,
}

impl Answers {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self::with_limits(metrics, ANSWERS_WAITING_BYTES_MAX, RECEIVED_BYTES_MAX)
    }

    #[cfg(test)]
    pub(super) fn with_limit(metrics: Arc<Metrics>, bytes_max: usize) -> Self {
        Self::with_limits(metrics, bytes_max, bytes_max)
    }

    fn with_limits(metrics: Arc<Metrics>, bytes_max: usize, received_bytes_max: usize) -> Self {
        Self(Arc::new(Shared {
            metrics,
            bytes_max,
            received_bytes_max,
            waiting: Mutex::default(),
        }))
    }

    /// Runs a task that sends [`Answer`]s. Returns `None` if its reader was too slow.
    pub(super) async fn send<F: Future>(&self, task: F, sends: Sends) -> Option<F::Output> {
        let mut task = pin!(task);
        let mut place: Option<Place> = None;
        let mut meter = Meter::default();
        poll_fn(|context| {
            POLLED.set(None);
            if let Poll::Ready(output) = meter.poll(task.as_mut(), context) {
                return Poll::Ready(Some(output));
            }
            match POLLED.take() {
                // The reader has taken nothing since the last poll.
                None => {}
                Some(Polled::HasSent(unread))
                    if !(unread.is_last && sends == Sends::Connection) =>
                {
                    place = None;
                    place = Some(self.wait(unread));
                }
                Some(_) => place = None,
            }
            match &mut place {
                Some(place) => place.poll_end(context).map(|()| None),
                None => Poll::Pending,
            }
        })
        .await
    }

    /// Counts an answer. If there are too many bytes then, the slowest readers lose theirs.
    fn wait(&self, unread: Unread) -> Place {
        let (end, ended) = oneshot::channel();
        let now = Instant::now();
        let mut waiting = self.lock();
        waiting.next += 1;
        let since = (now, waiting.next);
        let bytes = unread.bytes + PART_BYTES;
        waiting.bytes += bytes;
        let site = waiting.sites.entry(unread.site).or_default();
        site.bytes += bytes;
        site.answers.insert(since, Entry { bytes, end });
        while waiting.bytes > self.0.bytes_max
            && let Some((site, since)) = waiting.slowest(now)
            && let Some(entry) = waiting.remove(site, since)
        {
            // An error means that the task is ending.
            let _ = entry.end.send(());
            self.note_lost(&mut waiting, site, "memory");
        }
        self.0.metrics.answers_waiting.set(waiting.bytes as f64);
        drop(waiting);
        let stalled = Duration::from_millis(ANSWER_STALLED_MS_MAX);
        Place {
            answers: self.clone(),
            site: unread.site,
            since,
            ended,
            stalled: (!unread.is_stream).then(|| Box::pin(sleep(stalled))),
        }
    }

    fn note_lost(&self, waiting: &mut Waiting, site: IpAddr, reason: &str) {
        self.0.metrics.answers_lost.with(&[reason]).add(1);
        if waiting.may_log() {
            tracing::warn!(network = %site, reason, "slow readers lose their answers");
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        let waiting = self.0.waiting.lock();
        waiting.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting {
    /// Returns true at most once in [`LOGGED_EVERY`].
    fn may_log(&mut self) -> bool {
        let now = Instant::now();
        let is_due = self.logged_at.is_none_or(|at| now >= at + LOGGED_EVERY);
        if is_due {
            self.logged_at = Some(now);
        }
        is_due
    }

    /// Returns the answer that its reader loses next: the slowest one of the site with the most bytes. Sites whose readers
    /// all take something come last.
    fn slowest(&self, now: Instant) -> Option<(IpAddr, Since)> {
        let slowest = self.sites.iter().filter_map(|(address, site)| {
            let (since, _) = site.answers.first_key_value()?;
            let is_slow = now.duration_since(since.0) >= SLOW_AFTER;
            Some(((is_slow, site.bytes), (*address, *since)))
        });
        slowest.max().map(|(_, answer)| answer)
    }

    fn remove(&mut self, address: IpAddr, since: Since) -> Option<Entry> {
        let site = self.sites.get_mut(&address)?;
        let entry = site.answers.remove(&since)?;
        site.bytes -= entry.bytes;
        self.bytes -= entry.bytes;
        if site.answers.is_empty() {
            self.sites.remove(&address);
        }
        Some(entry)
    }
}

/// Hyper runs each stream of HTTP/2 with this.
impl<F> Executor<F> for Answers
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    fn execute(&self, stream: F) {
        let answers = self.clone();
        tokio::spawn(async move {
            answers.send(stream, Sends::OneAnswer).await;
        });
    }
}

/// An unread answer counts until this is dropped.
struct Place {
    answers: Answers,
    site: IpAddr,
    since: Since,
    ended: oneshot::Receiver<()>,
    stalled: Option<Pin<Box<Sleep>>>,
}

impl Place {
    /// Waits until the answer must end.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if Pin::new(&mut self.ended).poll(context).is_ready() {
            return Poll::Ready(());
        }
        let Some(stalled) = &mut self.stalled else {
            return Poll::Pending;
        };
        ready!(stalled.as_mut().poll(context));
        let mut waiting = self.answers.lock();
        self.answers.note_lost(&mut waiting, self.site, "time");
        Poll::Ready(())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut waiting = self.answers.lock();
        waiting.remove(self.site, self.since);
        let metrics = &self.answers.0.metrics;
        metrics.answers_waiting.set(waiting.bytes as f64);
    }
}

/// The body of an answer, which leaves in small parts.
pub(super) struct Answer<B> {
    body: B,
    buffer: Arc<Buffer>,
    site: IpAddr,
    is_stream: bool,
    /// The bytes of the present part of `body` that were not sent yet.
    rest: Bytes,
    /// The memory of this part.
    bytes: usize,
}

impl<B> Answer<B> {
    pub(super) fn new(body: B, buffer: Arc<Buffer>, reader: IpAddr, is_stream: bool) -> Self {
        Self {
            body,
            buffer,
            site: site(reader),
            is_stream,
            rest: Bytes::new(),
            bytes: 0,
        }
    }

    /// Returns the next part of `rest`.
    fn next_part(&mut self) -> Bytes {
        let size = match self.rest.len() {
            rest if rest > LAST_PART_BYTES => PART_BYTES.min(rest - LAST_PART_BYTES),
            rest => rest,
        };
        self.buffer.part(&self.rest.split_to(size))
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for Answer<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        if this.rest.is_empty() {
            POLLED.set(Some(Polled::HasNothing));
            let frame = match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                end => return Poll::Ready(end),
            };
            match frame.into_data() {
                Ok(data) => (this.bytes, this.rest) = (data.len(), data),
                Err(frame) => return Poll::Ready(Some(Ok(frame))),
            }
        }
        let part = this.next_part();
        POLLED.set(Some(Polled::HasSent(Unread {
            site: this.site,
            bytes: this.bytes,
            is_stream: this.is_stream,
            is_last: this.is_end_stream() || this.size_hint().upper() == Some(0),
        })));
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (rest, body) = (self.rest.len() as u64, self.body.size_hint());
        let mut hint = SizeHint::new();
        if let Some(upper) = body.upper() {
            hint.set_upper(upper.saturating_add(rest));
        }
        hint.set_lower(body.lower().saturating_add(rest));
        hint
    }
}

#[cfg(test)]
mod tests;
