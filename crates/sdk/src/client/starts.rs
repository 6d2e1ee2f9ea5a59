//! Sends starts of executions over one stream per node, many in a message.
//!
//! Concurrent calls share messages. No call waits for a message to fill: calls that arrive while a message is sent go
//! into the next one. The stream never repeats a start and never hides a lost response. If it breaks, each of its
//! starts fails as a separate call would have failed.

use std::{
    collections::HashMap,
    error::Error,
    fmt,
    future::Future,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use prost::Message as _;
use tidemill_proto::{
    LEADER_HEADER, start_status,
    v1::{
        NumberedAnswer, NumberedStart, RefusedStarts, StartExecutionRequest,
        StartExecutionResponse, StartExecutionsRequest, StartExecutionsResponse,
        numbered_answer::Outcome,
    },
};
use tokio::{
    sync::{
        mpsc::{self, Receiver, Sender},
        oneshot,
    },
    time::{Instant, Sleep, sleep},
};
use tokio_stream::Stream;
use tonic::{Code, Request, Response, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::{execution::service, send::unary};
use crate::{
    limits::{START_SHARED_BYTES_MAX, START_STREAM_IDLE, STARTS_PER_MESSAGE, STARTS_UNDER_WAY_MAX},
    nodes::Channel,
};

type Answer = Result<Response<StartExecutionResponse>, Status>;

/// The starts of a stream that have no answer yet.
#[derive(Default)]
struct PendingStarts {
    next_number: u64,
    /// Callers by the number of their start. An entry stays until its answer comes, even if the caller stops waiting,
    /// because the server still works on it.
    callers: HashMap<u64, oneshot::Sender<Answer>>,
}

/// State of a stream, shared by its users. `None` after the stream has ended and no more answers can come.
type Shared = Mutex<Option<PendingStarts>>;

/// An open stream of starts to one node.
#[derive(Clone)]
struct StartStream {
    shared: Arc<Shared>,
    queue: Sender<NumberedStart>,
}

/// The stream to one node. It opens with the first start, and again after it has ended.
#[derive(Default)]
pub(crate) struct Starts {
    open: Mutex<Option<StartStream>>,
    /// Set if the node has an older version without this method.
    unsupported: Arc<AtomicBool>,
}

impl fmt::Debug for Starts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Starts")
            .field("unsupported", &self.unsupported)
            .finish_non_exhaustive()
    }
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    // Every change leaves the value consistent, so a panic in another thread does no harm.
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Starts {
    /// Starts an execution through the stream. Large requests, and requests beyond the stream's limit, use a separate
    /// call.
    pub(crate) async fn start(
        &self,
        channel: Channel,
        mut request: StartExecutionRequest,
    ) -> Answer {
        if request.encoded_len() <= START_SHARED_BYTES_MAX && !self.unsupported.load(Relaxed) {
            request = match self.enqueue(&channel, request) {
                Ok(answer) => return answer.await.unwrap_or_else(|_| Err(stream_ended())),
                Err(request) => request,
            };
        }
        // Boxed, because each start would copy this large future several times.
        Box::pin(unary(channel, Request::new(request))).await
    }

    /// Queues a start for the stream. Returns the request if too many starts are pending.
    #[allow(clippy::result_large_err)] // the request goes back to the caller
    fn enqueue(
        &self,
        channel: &Channel,
        request: StartExecutionRequest,
    ) -> Result<oneshot::Receiver<Answer>, StartExecutionRequest> {
        let mut open = lock(&self.open);
        let stream = open.get_or_insert_with(|| self.begin(channel));
        match stream.enqueue(request) {
            Enqueued::Queued(answer) => Ok(answer),
            Enqueued::Full(request) => Err(request),
            Enqueued::Ended(request) => {
                let stream = open.insert(self.begin(channel));
                match stream.enqueue(request) {
                    Enqueued::Queued(answer) => Ok(answer),
                    Enqueued::Full(request) | Enqueued::Ended(request) => Err(request),
                }
            }
        }
    }

    fn begin(&self, channel: &Channel) -> StartStream {
        let (queue, queued) = mpsc::channel(STARTS_UNDER_WAY_MAX);
        let shared = Arc::new(Mutex::new(Some(PendingStarts::default())));
        let (channel, unsupported) = (channel.clone(), Arc::clone(&self.unsupported));
        tokio::spawn(run(channel, queued, Arc::clone(&shared), unsupported));
        StartStream { shared, queue }
    }
}

enum Enqueued {
    Queued(oneshot::Receiver<Answer>),
    Full(StartExecutionRequest),
    Ended(StartExecutionRequest),
}

impl StartStream {
    fn enqueue(&self, request: StartExecutionRequest) -> Enqueued {
        let mut shared = lock(&self.shared);
        let Some(pending) = &mut *shared else {
            return Enqueued::Ended(request);
        };
        if pending.callers.len() >= STARTS_UNDER_WAY_MAX {
            return Enqueued::Full(request);
        }
        let number = pending.next_number;
        let start = NumberedStart {
            number,
            request: Some(request),
        };
        match self.queue.try_send(start) {
            Ok(()) => {
                let (sender, answer) = oneshot::channel();
                pending.next_number += 1;
                pending.callers.insert(number, sender);
                Enqueued::Queued(answer)
            }
            // The queue has room for every pending start, so this error means that the stream has ended.
            Err(failed) => Enqueued::Ended(failed.into_inner().request.unwrap_or_default()),
        }
    }
}

/// Runs one stream from its first message to its end.
async fn run(
    channel: Channel,
    queued: Receiver<NumberedStart>,
    shared: Arc<Shared>,
    unsupported: Arc<AtomicBool>,
) {
    let outbound = Outbound::new(queued, Arc::clone(&shared));
    let status = match service(channel).start_executions(outbound).await {
        Ok(response) => {
            let mut inbound = response.into_inner();
            loop {
                match inbound.message().await {
                    Ok(Some(message)) => deliver(&shared, message),
                    Ok(None) => break stream_ended(),
                    // A status of the node, which has no source, ends the stream. It answers no start: those without an
                    // answer may have happened.
                    Err(status) if status.source().is_none() => {
                        tracing::debug!(%status, "the node ended a stream of starts");
                        break stream_ended();
                    }
                    Err(status) => break status,
                }
            }
        }
        Err(status) if status.code() == Code::Unimplemented => {
            unsupported.store(true, Relaxed);
            // `Unavailable` makes the callers retry, and the retry uses separate calls.
            let details = ErrorDetails::with_error_info("TM0201", "tidemill", HashMap::new());
            let message = "the node does not support streams of starts";
            Status::with_error_details(Code::Unavailable, message, details)
        }
        Err(status) => status,
    };
    let pending = lock(&shared).take().unwrap_or_default();
    for caller in pending.callers.into_values() {
        // The caller may have stopped waiting.
        let _ = caller.send(Err(status.clone()));
    }
}

fn deliver(shared: &Shared, message: StartExecutionsResponse) {
    let mut shared = lock(shared);
    let Some(pending) = &mut *shared else {
        return;
    };
    for answer in message.answers {
        if let Some(caller) = pending.callers.remove(&answer.number) {
            let _ = caller.send(read(answer));
        }
    }
    for RefusedStarts { numbers, error } in message.refused {
        let status = error.map_or_else(stream_ended, start_status);
        for number in numbers {
            if let Some(caller) = pending.callers.remove(&number) {
                let _ = caller.send(Err(status.clone()));
            }
        }
    }
}

fn read(answer: NumberedAnswer) -> Answer {
    match answer.outcome {
        Some(Outcome::Started(started)) => {
            let mut response = Response::new(started);
            if let Ok(leader) = answer.leader.parse()
                && !answer.leader.is_empty()
            {
                response.metadata_mut().insert(LEADER_HEADER, leader);
            }
            Ok(response)
        }
        Some(Outcome::Error(error)) => Err(start_status(error)),
        // A later version's outcome, or an invalid message: the outcome is unknown.
        None => Err(stream_ended()),
    }
}

/// The error of starts whose answer did not come before the stream ended.
#[derive(Debug)]
struct StreamEnded;

impl fmt::Display for StreamEnded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the node ended the stream of starts")
    }
}

impl Error for StreamEnded {}

/// Returns a status with a source, which marks it as made by the client and not by the server.
fn stream_ended() -> Status {
    Status::from_error(Box::new(StreamEnded))
}

/// The messages to the node. Each one contains all starts queued since the previous message.
struct Outbound {
    queued: Receiver<NumberedStart>,
    shared: Arc<Shared>,
    used_at: Instant,
    idle: Pin<Box<Sleep>>,
}

impl Outbound {
    fn new(queued: Receiver<NumberedStart>, shared: Arc<Shared>) -> Self {
        Self {
            queued,
            shared,
            used_at: Instant::now(),
            idle: Box::pin(sleep(START_STREAM_IDLE)),
        }
    }
}

impl Stream for Outbound {
    type Item = StartExecutionsRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            let mut starts = Vec::new();
            match this
                .queued
                .poll_recv_many(context, &mut starts, STARTS_PER_MESSAGE)
            {
                // The client is gone. Pending callers still get their answers.
                Poll::Ready(0) => return Poll::Ready(None),
                Poll::Ready(_) => {
                    this.used_at = Instant::now();
                    return Poll::Ready(Some(StartExecutionsRequest { starts }));
                }
                Poll::Pending => {}
            }
            if this.idle.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            if this.used_at.elapsed() >= START_STREAM_IDLE && close_if_idle(&this.shared) {
                this.queued.close();
            } else {
                let next = Instant::now() + START_STREAM_IDLE;
                this.idle.as_mut().reset(next);
            }
        }
    }
}

/// Closes the stream to new starts unless an answer is pending.
fn close_if_idle(shared: &Shared) -> bool {
    let mut shared = lock(shared);
    let is_idle = shared
        .as_ref()
        .is_none_or(|pending| pending.callers.is_empty());
    if is_idle {
        *shared = None;
    }
    is_idle
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::StartError;
    use tokio_stream::StreamExt as _;

    use super::*;

    fn stream() -> (StartStream, Outbound) {
        let (queue, queued) = mpsc::channel(STARTS_UNDER_WAY_MAX);
        let shared = Arc::new(Mutex::new(Some(PendingStarts::default())));
        let outbound = Outbound::new(queued, Arc::clone(&shared));
        (StartStream { shared, queue }, outbound)
    }

    fn enqueue(open: &StartStream) -> oneshot::Receiver<Answer> {
        match open.enqueue(StartExecutionRequest::default()) {
            Enqueued::Queued(answer) => answer,
            Enqueued::Full(_) | Enqueued::Ended(_) => panic!("no place"),
        }
    }

    fn answers(answers: Vec<NumberedAnswer>) -> StartExecutionsResponse {
        StartExecutionsResponse {
            answers,
            refused: Vec::new(),
        }
    }

    #[tokio::test]
    async fn future_of_a_start_has_no_room_for_a_separate_call() {
        let client = crate::Client::builder(["http://127.0.0.1:1"]).lazy();
        let node = client.expect("a client").node();
        let separate = unary(
            node.channel.clone(),
            Request::new(StartExecutionRequest::default()),
        );
        let start = node
            .starts
            .start(node.channel, StartExecutionRequest::default());
        assert!(size_of_val(&start) < size_of_val(&separate));
    }

    #[tokio::test]
    async fn one_rejection_reaches_all_its_starts() {
        let (open, mut outbound) = stream();
        let pending: Vec<_> = (0..3).map(|_| enqueue(&open)).collect();
        let sent = outbound.next().await.expect("sent").starts;
        let refused = RefusedStarts {
            numbers: vec![sent[2].number, sent[0].number, 77],
            error: Some(StartError {
                code: Code::ResourceExhausted.into(),
                message: "overloaded".to_owned(),
                details: b"hint".to_vec().into(),
            }),
        };
        let without_reason = RefusedStarts {
            numbers: vec![sent[1].number],
            error: None,
        };
        let message = StartExecutionsResponse {
            answers: Vec::new(),
            refused: vec![refused, without_reason],
        };
        deliver(&open.shared, message);
        let mut codes = Vec::new();
        for answer in pending {
            let status = answer.await.expect("an answer").expect_err("rejected");
            codes.push((status.code(), status.details().to_vec()));
        }
        let expected = (Code::ResourceExhausted, b"hint".to_vec());
        assert_eq!([&codes[0], &codes[2]], [&expected, &expected]);
        assert_eq!(codes[1].0, Code::Unknown, "the outcome is unknown");
    }

    #[tokio::test(start_paused = true)]
    async fn message_holds_a_limited_number_of_starts() {
        let (open, mut outbound) = stream();
        for _ in 0..=STARTS_PER_MESSAGE {
            drop(enqueue(&open));
        }
        let first = outbound.next().await.expect("a message");
        assert_eq!(first.starts.len(), STARTS_PER_MESSAGE);
        assert_eq!(outbound.next().await.expect("the rest").starts.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_stream_ends_after_all_answers_have_come() {
        let (open, mut outbound) = stream();
        let answer = enqueue(&open);
        let number = outbound.next().await.expect("a message").starts[0].number;
        let mut next = tokio::spawn(async move { outbound.next().await });
        tokio::time::sleep(START_STREAM_IDLE * 5).await;
        assert!(!next.is_finished(), "an answer is pending");
        let sent_answer = NumberedAnswer {
            number,
            outcome: Some(Outcome::Started(StartExecutionResponse::default())),
            leader: "a:1".to_owned(),
        };
        deliver(&open.shared, answers(vec![sent_answer]));
        let answer = answer.await.expect("an answer").expect("started");
        assert_eq!(answer.metadata().get(LEADER_HEADER).expect("it"), "a:1");
        assert!((&mut next).await.expect("no panic").is_none());
        let again = open.enqueue(StartExecutionRequest::default());
        assert!(matches!(again, Enqueued::Ended(_)));
    }
}
