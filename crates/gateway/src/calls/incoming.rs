//! Memory for the large messages of clients.
//!
//! A message is complete in memory before anybody looks at it, and may have many megabytes. So a client must wait before it
//! sends a large one if its account or its tenant already uses much of the memory. HTTP/2 tells it to wait.
//!
//! A client need never finish a small message either, so the number of requests that have not arrived is limited too.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    body::{Bytes, HttpBody},
    http::Request,
};
use futures::future::BoxFuture;
use http_body::Frame;
use tidemill_leader::{
    route::Origin,
    turns::{Party, party, places},
};
use tidemill_proto::stream::HEAD_BYTES;
use tidemill_shares::{Share, Shares};
use tidemill_types::limits::GRPC_LARGE_MESSAGES_BYTES_MAX;
use tokio::time::{Sleep, sleep, timeout};
use tonic::{Status, body::Body};

use crate::{Caller, call::Memory};

/// From this size on, messages count.
pub(super) const LARGE_BYTES: usize = 64 * 1024;
/// Number of bytes for which a message needs one place.
const UNIT_BYTES: usize = 1024;
/// Maximum time until a large message has arrived. Otherwise, a client could send one byte now and then forever.
const ARRIVAL_MAX: Duration = Duration::from_secs(5 * 60);
/// How long a call waits for memory. Its unread bytes fill the window of its connection, which the calls with memory may need.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum number of requests for whose message a node waits.
const ARRIVING_MAX: usize = 16_384;

/// The memory of a node for large messages. Tenants share it, and then their accounts.
#[derive(Clone)]
pub(super) struct Incoming {
    memory: Shares<Party>,
    arriving: Shares<Party>,
}

impl Default for Incoming {
    fn default() -> Self {
        Self {
            memory: places(GRPC_LARGE_MESSAGES_BYTES_MAX / UNIT_BYTES),
            arriving: places(ARRIVING_MAX),
        }
    }
}

impl Incoming {
    /// Limits the messages of a request. The message of a stream uses memory until its reader asks for the next one. The
    /// only message of another request uses it as long as the caller exists, or until [`Memory::release`].
    ///
    /// Other nodes have done the same before they forward a request.
    pub fn limit<G>(
        &self,
        caller: &Caller<G>,
        request: Request<Body>,
        is_stream: bool,
    ) -> Request<Body> {
        if caller.origin == Origin::Peer {
            return request;
        }
        request.map(|body| {
            Body::new(Limited {
                body,
                places: self.clone(),
                arrival: Arrival::Begins,
                party: party(&caller.scope),
                memory: caller.memory.clone(),
                is_stream,
                messages: Messages::default(),
                large: None,
            })
        })
    }
}

/// A body that waits for memory before it receives the rest of a large message.
struct Limited {
    body: Body,
    places: Incoming,
    arrival: Arrival,
    party: Party,
    memory: Memory,
    is_stream: bool,
    messages: Messages,
    large: Option<Large>,
}

/// How far a request has arrived. A stream is complete between two messages.
enum Arrival {
    Begins,
    /// The node has had to wait for it.
    Waits {
        _place: Share<Party>,
    },
    Complete,
}

/// A large message that has not arrived completely.
struct Large {
    /// Waits for memory. `None` if the message has it.
    waits: Option<BoxFuture<'static, Option<Share<Party>>>>,
    late: Pin<Box<Sleep>>,
}

/// The place in a series of messages.
#[derive(Default)]
struct Messages {
    /// The beginning of the next message, as far as it has arrived.
    head: Vec<u8>,
    /// Number of bytes of the present message that have not arrived.
    missing: usize,
    /// Number of messages whose size has arrived.
    count: u64,
    /// Size of the last of these messages.
    last_bytes: usize,
}

impl Messages {
    /// Reads the next part of the series. Returns the size of the message that it has begun and not finished.
    fn read(&mut self, mut part: &[u8]) -> Option<usize> {
        let mut begun = None;
        loop {
            let known = self.missing.min(part.len());
            self.missing -= known;
            part = &part[known..];
            if part.is_empty() {
                return begun.filter(|_| self.missing > 0);
            }
            let (head, rest) = part.split_at(part.len().min(HEAD_BYTES - self.head.len()));
            self.head.extend_from_slice(head);
            part = rest;
            if let [_, length @ ..] = self.head.as_slice()
                && let Ok(length) = <[u8; 4]>::try_from(length)
            {
                self.missing = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                begun = Some(self.missing);
                self.count += 1;
                self.last_bytes = self.missing;
                self.head.clear();
            }
        }
    }
}

impl HttpBody for Limited {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let next = this.next_frame(context);
        let is_between = this.messages.missing == 0 && this.messages.head.is_empty();
        let needs_place = match this.arrival {
            Arrival::Begins => true,
            Arrival::Waits { .. } => false,
            Arrival::Complete => !is_between,
        };
        match &next {
            Poll::Pending if needs_place => {
                let Some(place) = this.places.arriving.try_take(this.party.clone()) else {
                    return Poll::Ready(Some(Err(super::overloaded())));
                };
                this.arrival = Arrival::Waits { _place: place };
            }
            Poll::Ready(Some(_)) if this.is_stream && is_between => {
                this.arrival = Arrival::Complete
            }
            Poll::Ready(None) => this.arrival = Arrival::Complete,
            _ => {}
        }
        next
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

impl Limited {
    fn next_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(large) = &mut self.large {
            if large.late.as_mut().poll(context).is_ready() {
                let error = "a message did not arrive in time: nothing of it has happened";
                return Poll::Ready(Some(Err(Status::deadline_exceeded(error))));
            }
            if let Some(waits) = &mut large.waits {
                // The reader has finished with the message before this one.
                self.memory.release();
                let Some(share) = ready!(waits.as_mut().poll(context)) else {
                    self.large = None;
                    return Poll::Ready(Some(Err(super::overloaded())));
                };
                self.memory.set(Some(share));
                large.waits = None;
            }
        } else if self.is_stream {
            // The reader has asked for the next message.
            self.memory.release();
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(part) = frame.data_ref()
        {
            let begun = self.messages.read(part);
            // tonic keeps the first message while it skips further ones, which would replace its share of the memory.
            if !self.is_stream && self.messages.count > 1 {
                let error = Status::internal("the request must have one message");
                return Poll::Ready(Some(Err(error)));
            }
            self.memory.set_bytes(self.messages.last_bytes);
            if begun.is_some() || self.messages.missing == 0 {
                self.large = None;
            }
            if let Some(bytes) = begun.filter(|bytes| *bytes > LARGE_BYTES) {
                let (places, party) = (self.places.memory.clone(), self.party.clone());
                let units = bytes.div_ceil(UNIT_BYTES);
                let wait = if self.is_stream {
                    ARRIVAL_MAX
                } else {
                    MEMORY_WAIT_MAX
                };
                self.large = Some(Large {
                    waits: Some(Box::pin(async move {
                        timeout(wait, places.take_many(party, units)).await.ok()
                    })),
                    late: Box::pin(sleep(ARRIVAL_MAX)),
                });
            }
        }
        Poll::Ready(frame)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _, stream};
    use tidemill_types::Scope;

    use super::*;

    const MIB: usize = 1024 * 1024;

    fn caller(name: &str) -> Caller<()> {
        let scope = Scope {
            actor: name.into(),
            ..Scope::open()
        };
        let signed_in = tidemill_access::SignedIn::without_token(scope);
        Caller::new((), Origin::Client, signed_in)
    }

    /// Returns the beginning of a message, with a part of its content.
    fn beginning(length: usize) -> Vec<u8> {
        let length = u32::try_from(length).expect("it fits");
        [&[0][..], &length.to_be_bytes(), b"content"].concat()
    }

    /// Returns a request whose body has these parts and never ends.
    fn limited(
        incoming: &Incoming,
        caller: &Caller<()>,
        parts: Vec<Vec<u8>>,
        is_stream: bool,
    ) -> Body {
        let parts = stream::iter(parts.into_iter().map(Ok::<_, Status>));
        let body = axum::body::Body::from_stream(parts.chain(stream::pending()));
        let request = Request::new(Body::new(body));
        incoming.limit(caller, request, is_stream).into_body()
    }

    /// Returns whether the next part of a body arrives at once.
    fn arrives(body: &mut Body) -> bool {
        let next = std::future::poll_fn(|context| Pin::new(&mut *body).poll_frame(context));
        matches!(next.now_or_never(), Some(Some(Ok(_))))
    }

    #[tokio::test]
    async fn account_with_large_messages_leaves_memory_for_others() {
        let incoming = Incoming::default();
        let receive = |name: &str| {
            let caller = caller(name);
            let parts = vec![beginning(16 * MIB), b"more".to_vec()];
            let mut body = limited(&incoming, &caller, parts, false);
            assert!(arrives(&mut body));
            arrives(&mut body).then_some((caller, body))
        };
        let held: Vec<_> = std::iter::from_fn(|| receive("service:eve")).collect();
        assert_eq!(
            held.len() * 16 * MIB,
            GRPC_LARGE_MESSAGES_BYTES_MAX / 16 * 9
        );
        assert!(receive("service:other").is_some());
        drop(held);
        assert!(receive("service:eve").is_some());
    }

    #[tokio::test]
    async fn account_with_unfinished_requests_leaves_places_for_others() {
        let incoming = Incoming::default();
        let wait = |name: &str| {
            let mut body = limited(&incoming, &caller(name), vec![beginning(100)], false);
            assert!(arrives(&mut body));
            let next = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context));
            let waits = tokio::task::unconstrained(next).now_or_never().is_none();
            waits.then_some(body)
        };
        let held: Vec<_> = std::iter::from_fn(|| wait("service:eve")).collect();
        assert_eq!(held.len(), ARRIVING_MAX / 16 * 9);
        assert!(wait("service:other").is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn call_without_memory_is_rejected_so_that_its_connection_goes_on() {
        let (incoming, eve) = (Incoming::default(), caller("service:eve"));
        let _all = incoming.memory.try_take_many(party(&eve.scope), usize::MAX);
        let mut body = limited(&incoming, &eve, vec![beginning(MIB)], false);
        assert!(arrives(&mut body));
        let next = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        let error = next.expect("a frame").expect_err("no memory");
        assert_eq!(error.code(), tonic::Code::ResourceExhausted);
    }

    #[tokio::test]
    async fn stream_needs_a_place_only_within_a_message() {
        let incoming = Incoming {
            arriving: places(1),
            ..Incoming::default()
        };
        let eve = caller("service:eve");
        let whole = beginning(b"content".len());
        for (second, is_free) in [(whole.clone(), true), (beginning(100), false)] {
            let mut body = limited(&incoming, &eve, vec![whole.clone(), second], true);
            while arrives(&mut body) {}
            let place = incoming.arriving.try_take(party(&eve.scope));
            assert_eq!(place.is_some(), is_free);
        }
    }

    #[tokio::test]
    async fn message_uses_memory_until_nobody_needs_it() {
        let incoming = Incoming::default();
        let (length, eve) = (MIB, caller("service:eve"));
        let rest = vec![0; length - b"content".len()];
        let parts = || vec![beginning(length), rest.clone(), beginning(10)];
        let is_free = || {
            let all = GRPC_LARGE_MESSAGES_BYTES_MAX / UNIT_BYTES;
            let other = party(&caller("service:other").scope);
            incoming.memory.try_take_many(other, all).is_some()
        };
        for is_stream in [true, false] {
            let mut body = limited(&incoming, &eve, parts(), is_stream);
            assert!(arrives(&mut body) && is_free());
            assert!(arrives(&mut body) && !is_free());
            // The reader of a stream asks for the next message.
            assert_eq!(arrives(&mut body), is_stream);
            assert_eq!(is_free(), is_stream);
            eve.memory.release();
            assert!(is_free());
        }
    }

    #[tokio::test]
    async fn caller_learns_the_size_of_a_whole_or_begun_message() {
        for length in [b"content".len(), 20_000] {
            let eve = caller("service:eve");
            let mut body = limited(&Incoming::default(), &eve, vec![beginning(length)], false);
            assert!(arrives(&mut body));
            assert_eq!(eve.memory.bytes(), length);
        }
    }

    #[tokio::test]
    async fn second_message_ends_a_call_that_is_no_stream() {
        let parts = vec![beginning(b"content".len()), beginning(MIB)];
        let mut body = limited(&Incoming::default(), &caller("service:eve"), parts, false);
        assert!(arrives(&mut body));
        let next = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        let error = next.expect("a frame").expect_err("a second message");
        assert_eq!(error.code(), tonic::Code::Internal);
    }

    #[tokio::test(start_paused = true)]
    async fn large_message_that_does_not_arrive_ends_the_request() {
        let caller = caller("service:eve");
        let parts = vec![beginning(MIB)];
        let mut body = limited(&Incoming::default(), &caller, parts, true);
        assert!(arrives(&mut body));
        let next = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context));
        let error = next.await.expect("an end").expect_err("too slow");
        assert_eq!(error.code(), tonic::Code::DeadlineExceeded);
    }

    #[test]
    fn sizes_are_read_wherever_a_part_ends() {
        let series: Vec<u8> = [3, 0, 300, 7]
            .into_iter()
            .flat_map(|length| {
                let head = [0, 0, 0, (length >> 8) as u8, length as u8];
                head.into_iter().chain(std::iter::repeat_n(1, length))
            })
            .collect();
        for size in 1..series.len() {
            let mut messages = Messages::default();
            let begun = series.chunks(size).filter_map(|part| messages.read(part));
            let large: Vec<_> = begun.filter(|length| *length > 100).collect();
            // If a part contains the whole message, it needs no other one.
            let is_whole = size >= 313 && large.is_empty();
            assert!(is_whole || large == [300], "{size}: {large:?}");
            assert_eq!((messages.missing, messages.head.len()), (0, 0));
        }
    }
}
