//! `StartExecutions`: many starts on one stream. Each start is answered as soon as its result is known.
//!
//! A stream has no task and no queue of its own: all work happens when the server polls the stream for answers.
//! Results that are ready at the same time share a message.

use std::{cell::Cell, future::Future, pin::pin, sync::Arc, task::Poll, time::Duration};

use axum::http::HeaderMap;
use futures::{
    Stream, StreamExt as _,
    stream::{FuturesUnordered, poll_fn},
};
use prost::Message as _;
use tidemill_leader::{checks::invalid, status::status};
use tidemill_node::{request::ANSWERED_BY, telemetry::request_span};
use tidemill_proto::{
    stream::Inbound,
    v1::{
        NumberedAnswer, NumberedStart, RefusedStarts, StartExecutionResponse,
        StartExecutionsRequest, StartExecutionsResponse, numbered_answer::Outcome,
    },
};
use tidemill_types::limits::{
    STARTS_ANSWER_BYTES, STARTS_PER_MESSAGE_MAX, STARTS_UNDER_WAY_BYTES, STARTS_UNDER_WAY_MAX,
};
use tokio::time::Instant;
use tonic::{Code, Status, metadata::MetadataMap};
use tracing::Instrument as _;

use super::rejections::{CachedRejection, concerns_whole_flow};
use crate::{Caller, Handle as _, answer, unread};

/// The name for metrics and traces. Each start of a stream counts like a separate call.
const RPC: &str = "ExecutionService/StartExecution";

/// Number of starts that a stream processes before other tasks get their turn. Each takes some microseconds.
const STARTS_PER_TURN: usize = 16;
/// Number of rejections from the cache that count as one start. Each is about 30 times cheaper than a start.
const REJECTIONS_PER_START: usize = 32;
/// Number of starts that are sent to the leader before their results are checked.
/// If one of them is rejected, the starts after them can be rejected from the cache.
const STARTS_AT_ONCE: usize = 16;

/// After rejections from the cache, the stream is not read for this time.
/// More rejections then share a message, and flow control slows down a client that keeps sending.
const PAUSE: Duration = Duration::from_millis(5);

/// The starts that were rejected from the cache and whose answers are not sent yet.
#[derive(Default)]
struct CachedRejections {
    /// The numbers of the starts, grouped by the rejection that they get.
    by_rejection: Vec<(Arc<CachedRejection>, Vec<u64>)>,
    count: usize,
}

impl CachedRejections {
    fn push(&mut self, rejection: &Arc<CachedRejection>, number: u64) {
        self.count += 1;
        let known = self
            .by_rejection
            .iter_mut()
            .find(|(known, _)| Arc::ptr_eq(known, rejection));
        match known {
            Some((_, numbers)) => numbers.push(number),
            None => self
                .by_rejection
                .push((Arc::clone(rejection), vec![number])),
        }
    }

    fn into_messages(self) -> Vec<RefusedStarts> {
        let messages = self
            .by_rejection
            .into_iter()
            .map(|(rejection, numbers)| RefusedStarts {
                numbers,
                error: Some(rejection.error.clone()),
            });
        messages.collect()
    }
}

/// Opens the stream.
pub async fn start_many(
    caller: Caller,
    inbound: Inbound<StartExecutionsRequest>,
) -> Result<impl Stream<Item = Result<StartExecutionsResponse, Status>> + Unpin, Status> {
    Ok(serve(caller, inbound))
}

/// Answers the starts of a stream.
/// After the client has ended the stream or the node stops, answers the remaining starts and ends.
fn serve(
    caller: Caller,
    mut inbound: Inbound<StartExecutionsRequest>,
) -> impl Stream<Item = Result<StartExecutionsResponse, Status>> + Send + Unpin {
    let caller = Arc::new(Caller {
        may_pause: true,
        ..caller
    });
    let gateway = Arc::clone(&caller.gateway);
    let mut under_way = FuturesUnordered::new();
    let mut message = Vec::new().into_iter();
    let mut bytes_under_way = 0;
    let mut pause = Box::pin(tokio::time::sleep(Duration::ZERO));
    let mut ended: Option<Result<(), Status>> = None;
    let mut stopping = Box::pin(gateway.node.shutdown.clone().cancelled_owned());
    poll_fn(move |context| {
        let mut work = 0;
        let mut rejected = CachedRejections::default();
        let mut answers = Vec::new();
        let mut answer_bytes = 0;
        let now = Instant::now();
        loop {
            while answer_bytes < STARTS_ANSWER_BYTES
                && let Poll::Ready(Some(one)) = under_way.poll_next_unpin(context)
            {
                let (answer, flow, bytes): (Box<NumberedAnswer>, String, usize) = one;
                bytes_under_way -= bytes;
                if let Some(Outcome::Error(error)) = &answer.outcome
                    && error.code == i32::from(Code::ResourceExhausted)
                    && concerns_whole_flow(error)
                {
                    let rejections = &gateway.rejections;
                    rejections.note(&caller.scope, flow, error.clone(), now);
                }
                answer_bytes += answer.encoded_len();
                answers.push(*answer);
            }
            if message.len() == 0 {
                // An idle stream must not keep the list.
                message = Vec::new().into_iter();
                if ended.is_some()
                    || under_way.len() >= STARTS_UNDER_WAY_MAX
                    || bytes_under_way >= STARTS_UNDER_WAY_BYTES
                {
                    break;
                }
                if stopping.as_mut().poll(context).is_ready() {
                    ended = Some(Ok(()));
                    break;
                }
                if pause.as_mut().poll(context).is_pending() {
                    break;
                }
                match inbound.poll_next_unpin(context) {
                    Poll::Ready(Some(Ok(StartExecutionsRequest { starts }))) => {
                        if let Err(wrong) = check(&starts) {
                            ended = Some(Err(wrong));
                            break;
                        }
                        message = starts.into_iter();
                        work += 1; // an empty message also takes time
                    }
                    Poll::Ready(Some(Err(broken))) => ended = Some(Err(broken)),
                    Poll::Ready(None) => ended = Some(Ok(())),
                    Poll::Pending => break,
                }
            }
            if work + rejected.count / REJECTIONS_PER_START >= STARTS_PER_TURN {
                context.waker().wake_by_ref();
                break;
            }
            for start in message.by_ref().take(STARTS_AT_ONCE) {
                let flow = start.request.as_ref().map_or("", |request| &request.flow);
                if let Some(rejection) = gateway.rejections.of(&caller.scope, flow, now) {
                    rejected.push(&rejection, start.number);
                    continue;
                }
                let bytes = start.encoded_len();
                bytes_under_way += bytes;
                work += 1;
                // Boxed, because the set would copy this large future several times.
                under_way.push(Box::pin(run_start(Arc::clone(&caller), start, bytes)));
            }
        }
        if rejected.count > 0 {
            let (metrics, times) = (&gateway.node.metrics, rejected.count as u64);
            metrics.requested_alike(RPC, Code::ResourceExhausted, now, times);
            metrics.commands_shed.with(&["again"]).add(times);
            pause.as_mut().reset(now + PAUSE);
        }
        let refused = rejected.into_messages();
        if !answers.is_empty() || !refused.is_empty() {
            let response = StartExecutionsResponse { answers, refused };
            return Poll::Ready(Some(Ok(response)));
        }
        match &mut ended {
            Some(end) if under_way.is_empty() && message.len() == 0 => {
                Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err))
            }
            _ => Poll::Pending,
        }
    })
}

fn check(starts: &[NumberedStart]) -> Result<(), Status> {
    if starts.len() <= STARTS_PER_MESSAGE_MAX {
        return Ok(());
    }
    let reason = format!(
        "has {}, at most {STARTS_PER_MESSAGE_MAX} are allowed in a message",
        starts.len()
    );
    Err(status(invalid("starts", reason)))
}

/// Processes one start, with the metrics and the span of a separate call. Also returns its flow and its size in bytes.
async fn run_start(
    caller: Arc<Caller>,
    start: NumberedStart,
    bytes: usize,
) -> (Box<NumberedAnswer>, String, usize) {
    let begun = Instant::now();
    let mut request = start.request.unwrap_or_default();
    let flow = request.flow.clone();
    let span = request_span(RPC, &HeaderMap::new());
    // Pinned here, because each wrapper would copy this large future.
    let serve = pin!(async {
        // The headers belong to the whole stream. The trace context of a start is in its request.
        let received = request.receive(&MetadataMap::new(), caller.origin);
        // The limit for large requests counts only the latest message of a stream.
        let memory = &caller.gateway.waiting_requests;
        let result = match received.and_then(|()| unread::hold(memory, &caller.scope, bytes)) {
            Ok(_held) => answer(&caller, request).await,
            Err(error) => Err(error.into()),
        };
        let node = &caller.gateway.node;
        let code = result.as_ref().map_or_else(Status::code, |_| Code::Ok);
        node.metrics.requested(RPC, code, begun);
        Box::new(NumberedAnswer {
            number: start.number,
            outcome: Some(outcome(result)),
            leader: (ANSWERED_BY.with(Cell::take))
                .and_then(|leader| node.replica.member(leader))
                .map(|member| member.grpc)
                .unwrap_or_default(),
        })
    });
    let scoped = ANSWERED_BY.scope(Cell::new(None), serve);
    (scoped.instrument(span).await, flow, bytes)
}

fn outcome(result: Result<StartExecutionResponse, Status>) -> Outcome {
    match result {
        Ok(started) => Outcome::Started(started),
        Err(status) => Outcome::Error(tidemill_proto::start_error(&status)),
    }
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::StartError;
    use tidemill_types::Scope;

    use super::{super::rejections::RejectionCache, *};

    #[test]
    fn starts_with_the_same_cached_rejection_share_an_answer() {
        let (rejections, now) = (RejectionCache::default(), Instant::now());
        let error = |message: &str| StartError {
            message: message.to_owned(),
            ..StartError::default()
        };
        let mut rejected = CachedRejections::default();
        let scope = &Scope::open();
        rejections.note(scope, "a".into(), error("full"), now);
        rejections.note(scope, "b".into(), error("late"), now);
        for (number, flow) in [(1, "a"), (2, "b"), (3, "a")] {
            rejected.push(
                &rejections.of(scope, flow, now).expect("not expired"),
                number,
            );
        }
        assert_eq!(rejected.count, 3);
        let expected = |numbers: &[u64], message| RefusedStarts {
            numbers: numbers.to_vec(),
            error: Some(error(message)),
        };
        assert_eq!(
            rejected.into_messages(),
            [expected(&[1, 3], "full"), expected(&[2], "late")]
        );
    }
}
