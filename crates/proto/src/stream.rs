//! Reads and writes the messages of gRPC streams.
//!
//! tonic keeps one buffer for each direction of a stream, which never shrinks. So thousands of idle streams would each keep
//! their largest message. Here, each message has memory of its own.
//!
//! The format is that of <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>, without compression.

use std::{
    future::poll_fn,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use http_body::{Body as _, Frame};
use prost::{Message, Name};
use tonic::{
    Code, Request, Status,
    body::Body,
    client::GrpcService,
    codegen::{
        http::{self, HeaderMap, header},
        tokio_stream::{self, Stream},
    },
    metadata::GRPC_CONTENT_TYPE,
};

use crate::codec;

/// Before each message, gRPC sends whether it is compressed (one byte) and its length (4 bytes).
pub const HEAD_BYTES: usize = 5;
/// Messages that are ready at once share a frame until it has this size.
const FRAME_BYTES: usize = 32 * 1024;

/// The messages that a stream receives. It ends after an error.
pub struct Inbound<M> {
    /// `None` after the end.
    body: Option<Body>,
    /// The messages answer a call, so a status must follow them.
    is_answer: bool,
    bytes_max: usize,
    /// What has arrived after the present message.
    rest: Bytes,
    /// The head or the content of the present message, as far as it has arrived.
    begun: Vec<u8>,
    /// Size of the present message. `None` until its head has arrived.
    length: Option<usize>,
    message: PhantomData<fn() -> M>,
}

impl<M: Name + Default> Inbound<M> {
    /// Reads the body of a request. A message of more than `bytes_max` bytes ends it with `OUT_OF_RANGE`.
    #[must_use]
    pub fn new(body: Body, bytes_max: usize) -> Self {
        Self {
            body: Some(body),
            is_answer: false,
            bytes_max,
            rest: Bytes::new(),
            begun: Vec::new(),
            length: None,
            message: PhantomData,
        }
    }

    /// Returns the next message, or `None` at the end. Loses nothing if it is cancelled.
    ///
    /// # Errors
    /// The message is malformed or too large, or the stream is broken.
    pub async fn message(&mut self) -> Result<Option<M>, Status> {
        let next = poll_fn(|context| Pin::new(&mut *self).poll_next(context));
        next.await.transpose()
    }

    /// Returns the request of a method whose only stream is its answer.
    ///
    /// # Errors
    /// As for [`Self::message`]. `INTERNAL` if there is no message, or more than one.
    pub async fn only(mut self) -> Result<M, Status> {
        match (self.message().await?, self.message().await?) {
            (Some(only), None) => Ok(only),
            _ => Err(Status::internal("the request must have one message")),
        }
    }

    /// Returns the next message if it has arrived completely.
    fn take(&mut self) -> Result<Option<M>, Status> {
        let length = match self.length {
            Some(length) => length,
            None => {
                if !self.fill(HEAD_BYTES) {
                    return Ok(None);
                }
                let mut head = &self.begun[..];
                let (is_compressed, length) = (head.get_u8() != 0, head.get_u32() as usize);
                if is_compressed {
                    return Err(Status::unimplemented("messages must not be compressed"));
                }
                if length > self.bytes_max {
                    let most = self.bytes_max;
                    let error = format!("a message has {length} bytes, at most {most} are allowed");
                    return Err(Status::out_of_range(error));
                }
                self.begun = Vec::with_capacity(length);
                *self.length.insert(length)
            }
        };
        if !self.fill(length) {
            return Ok(None);
        }
        self.length = None;
        codec::decode(std::mem::take(&mut self.begun).into()).map(Some)
    }

    /// Moves bytes to `begun`. Returns whether it then has this length.
    fn fill(&mut self, length: usize) -> bool {
        let moved = self.rest.len().min(length - self.begun.len());
        self.begun.extend_from_slice(&self.rest[..moved]);
        self.rest.advance(moved);
        if self.rest.is_empty() {
            // Even an empty slice keeps the buffer of its connection.
            self.rest = Bytes::new();
        }
        self.begun.len() == length
    }

    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<M>, Status>> {
        let trailers = loop {
            if let Some(message) = self.take()? {
                return Poll::Ready(Ok(Some(message)));
            }
            let Some(body) = &mut self.body else {
                return Poll::Ready(Ok(None));
            };
            match ready!(Pin::new(body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(other) => break other.into_trailers().unwrap_or_default(),
                },
                // The client needs nothing more, which is no fault.
                Some(Err(error)) if !self.is_answer && error.code() == Code::Cancelled => {
                    return Poll::Ready(Ok(None));
                }
                Some(Err(error)) => return Poll::Ready(Err(error)),
                None => break HeaderMap::new(),
            }
        };
        if self.is_answer {
            check_status(&trailers)?;
        }
        if self.length.is_some() || !self.begun.is_empty() {
            return Poll::Ready(Err(Status::internal("the stream ends within a message")));
        }
        Poll::Ready(Ok(None))
    }
}

impl<M: Name + Default> Stream for Inbound<M> {
    type Item = Result<M, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let next = ready!(this.poll_message(context));
        if !matches!(next, Ok(Some(_))) {
            (this.body, this.length) = (None, None);
            (this.rest, this.begun) = Default::default();
        }
        Poll::Ready(next.transpose())
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() == Code::Ok => Ok(()),
        Some(status) => Err(status),
        None => Err(Status::unavailable("the answer has ended without a status")),
    }
}

/// The body that sends messages.
struct Outbound<S> {
    /// `None` after the last one.
    messages: Option<S>,
    /// The status that follows them. `None` if it has been sent, or if this is a request.
    status: Option<Status>,
}

impl<M: Message, S: Stream<Item = Result<M, Status>> + Unpin> http_body::Body for Outbound<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let mut frame = Vec::new();
        while frame.len() < FRAME_BYTES
            && let Some(messages) = &mut this.messages
        {
            let Poll::Ready(next) = Pin::new(messages).poll_next(context) else {
                break;
            };
            match next.map(|message| append(&message?, &mut frame)) {
                Some(Ok(())) => {}
                Some(Err(error)) => (this.messages, this.status) = (None, Some(error)),
                None => this.messages = None,
            }
        }
        if !frame.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(frame.into()))));
        }
        if this.messages.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(this.status.take().map(|status| {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers)?;
            Ok(Frame::trailers(trailers))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.messages.is_none() && self.status.is_none()
    }
}

fn append(message: &impl Message, frame: &mut Vec<u8>) -> Result<(), Status> {
    let bytes = message.encoded_len();
    let length = u32::try_from(bytes).map_err(|_| Status::internal("a message is too large"))?;
    frame.reserve(HEAD_BYTES + bytes);
    frame.push(0);
    frame.extend_from_slice(&length.to_be_bytes());
    // `encode` would compute the length again.
    message.encode_raw(frame);
    Ok(())
}

/// Returns the response that sends these messages. The first error ends it.
pub fn respond<M: Message>(
    messages: impl Stream<Item = Result<M, Status>> + Send + Unpin + 'static,
) -> http::Response<Body> {
    let mut response = http::Response::new(Body::new(Outbound {
        messages: Some(messages),
        status: Some(Status::ok("")),
    }));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Sends one request to the method with this path, and returns the stream of its answers.
///
/// # Errors
/// The server's error, or one of the connection.
pub async fn send<R, A, T>(
    mut channel: T,
    path: &'static str,
    request: Request<R>,
    answer_bytes_max: usize,
) -> Result<Inbound<A>, Status>
where
    R: Message + Unpin + 'static,
    A: Name + Default,
    T: GrpcService<Body>,
    T::ResponseBody: http_body::Body<Data = Bytes> + Send + 'static,
    <T::ResponseBody as http_body::Body>::Error: Into<tonic::codegen::StdError>,
{
    let (metadata, _, message) = request.into_parts();
    let mut request = http::Request::new(Body::new(Outbound {
        messages: Some(tokio_stream::once(Ok(message))),
        status: None,
    }));
    *request.method_mut() = http::Method::POST;
    *request.version_mut() = http::Version::HTTP_2;
    *request.uri_mut() = http::Uri::from_static(path);
    let headers = request.headers_mut();
    *headers = metadata.into_headers();
    headers.insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    headers.insert(header::TE, http::HeaderValue::from_static("trailers"));
    let broken = |error: T::Error| Status::from_error(error.into());
    let ready = poll_fn(|context| channel.poll_ready(context).map_err(broken));
    ready.await?;
    let (head, body) = channel.call(request).await.map_err(broken)?.into_parts();
    // An answer without messages has its status in the headers.
    let has_status = head.headers.contains_key(Status::GRPC_STATUS);
    if has_status {
        check_status(&head.headers)?;
    }
    Ok(Inbound {
        is_answer: !has_status,
        ..Inbound::new(Body::new(body), answer_bytes_max)
    })
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, task::Waker};

    use tonic::codegen::tokio_stream::StreamExt as _;

    use super::*;
    use crate::v1::Checkpoint;

    const MIB: usize = 1024 * 1024;

    /// A body with these frames. `None` ends it; otherwise it stays open.
    struct Frames(VecDeque<Option<Frame<Bytes>>>);

    impl http_body::Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            let next = self.0.pop_front();
            next.map_or(Poll::Pending, |frame| Poll::Ready(frame.map(Ok)))
        }
    }

    fn message(bytes: usize) -> Checkpoint {
        Checkpoint {
            value: vec![1; bytes].into(),
            ..Checkpoint::default()
        }
    }

    fn encoded(messages: &[Checkpoint]) -> Vec<u8> {
        let mut all = Vec::new();
        for message in messages {
            append(message, &mut all).expect("small");
        }
        all
    }

    fn inbound(bytes: &[u8], frame_bytes: usize, ends: bool) -> Inbound<Checkpoint> {
        let frames = bytes.chunks(frame_bytes).map(Bytes::copy_from_slice);
        let frames = frames.map(Frame::data).map(Some);
        let frames = Frames(frames.chain(ends.then_some(None)).collect());
        Inbound::new(Body::new(frames), 2 * MIB)
    }

    fn next(inbound: &mut Inbound<Checkpoint>) -> Poll<Option<Result<Checkpoint, Code>>> {
        let next = Pin::new(inbound).poll_next(&mut Context::from_waker(Waker::noop()));
        next.map_err(|error| error.code())
    }

    #[test]
    fn messages_are_read_wherever_a_frame_ends() {
        let messages = [3, 0, 300, 0].map(message);
        let bytes = encoded(&messages);
        for frame_bytes in 1..=bytes.len() {
            let mut inbound = inbound(&bytes, frame_bytes, true);
            for message in messages.clone() {
                assert_eq!(next(&mut inbound), Poll::Ready(Some(Ok(message))));
            }
            assert_eq!(next(&mut inbound), Poll::Ready(None));
        }
    }

    #[test]
    fn open_streams_keep_nothing_of_a_large_message() {
        let mut inbound = inbound(&encoded(&[message(MIB)]), 16 * 1024, false);
        let Poll::Ready(Some(Ok(received))) = next(&mut inbound) else {
            panic!("no message");
        };
        assert_eq!(next(&mut inbound), Poll::Pending);
        assert!(received.value.is_unique() && inbound.begun.capacity() < 100);

        let open = tokio_stream::once(Ok(received)).chain(tokio_stream::pending());
        let mut body = respond(open).into_body();
        let sent = Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(Some(Ok(frame))) = sent else {
            panic!("no frame");
        };
        assert!(frame.into_data().expect("data").is_unique());
    }

    #[test]
    fn malformed_stream_ends_with_one_error() {
        for (bytes, code) in [
            (&[0, 0, 0][..], Code::Internal),
            (&[0, 0, 0, 0, 2], Code::Internal),
            (&[0, 0, 0, 0, 1, 0xff, 0, 0, 0, 0, 0], Code::Internal),
            (&[1, 0, 0, 0, 0], Code::Unimplemented),
            (&[0, 0xff, 0xff, 0xff, 0xff], Code::OutOfRange),
        ] {
            let mut inbound = inbound(bytes, 100, true);
            assert_eq!(next(&mut inbound), Poll::Ready(Some(Err(code))));
            assert_eq!(next(&mut inbound), Poll::Ready(None));
        }
    }

    #[test]
    fn answer_ends_with_its_status() {
        let answer = |body| Inbound {
            is_answer: true,
            ..Inbound::new(body, MIB)
        };
        for code in [None, Some(Code::NotFound)] {
            let error = code.map(|code| Err(Status::new(code, "why")));
            let messages = [Ok(message(1))].into_iter().chain(error);
            let mut inbound = answer(respond(tokio_stream::iter(messages)).into_body());
            assert_eq!(next(&mut inbound), Poll::Ready(Some(Ok(message(1)))));
            assert_eq!(next(&mut inbound), Poll::Ready(code.map(Err)));
        }
        let cut = next(&mut answer(Body::empty()));
        assert_eq!(cut, Poll::Ready(Some(Err(Code::Unavailable))));
    }
}
