//! Counts the parts of requests that an HTTP/2 connection has received and no handler has read yet.
//!
//! Flow control limits only their content, and only for one connection. Each waiting frame also keeps the whole buffer into
//! which it was read, so one byte can hold 16 KiB. hyper reports none of this. So [`Frames`] counts each frame on its way to
//! hyper, and [`Received`] takes it back when the handler reads it. [`Buffer`] limits the sum of all connections.
//!
//! hyper does not tell the stream of a request either. So it gets only one new stream at a time, and its next request belongs to
//! that stream.
//!
//! A stream that its client resets frees its place at once, although its task has yet to run. So a connection also waits while
//! too many of its tasks have not begun. Otherwise, they would fill the memory ("rapid reset", CVE-2023-44487).

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker, ready},
};

use axum::{
    BoxError,
    body::{Bytes, HttpBody},
};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use tidemill_types::limits::REQUEST_HEADERS_BYTES_MAX;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::answers::Buffer;

/// Number of bytes before the first frame of a connection.
const PREFACE_BYTES: usize = 24;
/// Each frame begins with its length (3 bytes), its type, its flags and its stream (4 bytes).
const HEAD_BYTES: usize = 9;
/// The type of a frame with a part of a body.
const DATA: u8 = 0;
/// The type of a frame that begins headers or trailers.
const HEADERS: u8 = 1;
/// Approximate size of a buffer into which hyper reads frames.
const READ_BUFFER_BYTES: u64 = 16 * 1024;
/// Approximate memory of a place in the queue of frames. This queue never shrinks while its connection is open.
const PLACE_BYTES: usize = 256;
/// A connection reads nothing while this number of its requests wait for a thread.
const QUEUED_MAX: usize = 32;

/// The unread frames of one connection.
pub(super) struct Requests {
    buffer: Arc<Buffer>,
    unread: Mutex<Unread>,
}

#[derive(Default)]
struct Unread {
    /// The streams whose bodies exist, and the one in `opened`. hyper drops the frames of all others.
    streams: BTreeMap<u32, Stream>,
    /// The newest stream, until hyper passes its request on.
    opened: Option<u32>,
    /// The sum of [`Stream::frames`].
    bytes: usize,
    frames: usize,
    /// The highest value of `frames` so far.
    frames_max: usize,
    /// The number of [`Queued`] requests.
    queued: usize,
    /// Wakes the connection if it waits for them.
    reader: Option<Waker>,
}

#[derive(Default)]
struct Stream {
    /// The memory that each unread frame holds, the oldest first.
    frames: VecDeque<usize>,
    /// [`Head::end`] of the newest one.
    end: u64,
}

/// The beginning of a frame.
struct Head {
    kind: u8,
    stream: u32,
    length: u32,
    /// Total size of the frames of the connection, up to the end of this one.
    end: u64,
}

impl Requests {
    pub(super) fn new(buffer: Arc<Buffer>) -> Arc<Self> {
        Arc::new(Self {
            buffer,
            unread: Mutex::default(),
        })
    }

    /// Assigns the newest stream to the body of a request. Call it as soon as hyper passes the request on.
    pub(super) fn receive(self: &Arc<Self>, body: Incoming) -> Received {
        let opened = self.lock().opened.take();
        Received {
            body,
            stream: opened.map(|stream| (Arc::clone(self), stream)),
        }
    }

    /// Counts a request until its task begins and drops the result.
    pub(super) fn queue(self: &Arc<Self>) -> Queued {
        self.lock().queued += 1;
        Queued(Arc::clone(self))
    }

    /// Waits until the connection may read further requests.
    fn poll_room(&self, context: &Context<'_>) -> Poll<()> {
        let mut unread = self.lock();
        if unread.queued < QUEUED_MAX {
            return Poll::Ready(());
        }
        unread.reader = Some(context.waker().clone());
        Poll::Pending
    }

    /// Changes the unread frames, and reports their memory.
    fn change<T>(&self, change: impl FnOnce(&mut Unread) -> T) -> T {
        let mut unread = self.lock();
        let result = change(&mut unread);
        let bytes = unread.bytes + unread.frames_max * PLACE_BYTES;
        self.buffer.set_unread(bytes);
        result
    }

    fn lock(&self) -> MutexGuard<'_, Unread> {
        self.unread.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.buffer.set_unread(0);
    }
}

/// A request whose task has not begun.
pub(super) struct Queued(Arc<Requests>);

impl Drop for Queued {
    fn drop(&mut self) {
        let mut unread = self.0.lock();
        unread.queued -= 1;
        let reader = unread.reader.take();
        drop(unread);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

impl Unread {
    /// Counts a frame. Returns false, and changes nothing, if it opens a stream while another one is in `opened`.
    fn count(&mut self, head: &Head) -> bool {
        let Some(stream) = self.streams.get_mut(&head.stream) else {
            if head.kind == HEADERS {
                if self.opened.is_some() {
                    return false;
                }
                self.opened = Some(head.stream);
                self.streams.insert(head.stream, Stream::default());
            }
            return true;
        };
        let bytes = match head.kind {
            // Trailers are compressed, so their length says little.
            HEADERS => REQUEST_HEADERS_BYTES_MAX as usize,
            _ if head.length == 0 => return true,
            // The buffer around one frame is a fixed cost of a call, and the number of calls is limited.
            _ if stream.frames.is_empty() => head.length as usize,
            // The bytes between two frames stay in memory with them.
            _ => (head.end - stream.end).min(READ_BUFFER_BYTES) as usize,
        };
        stream.frames.push_back(bytes);
        stream.end = head.end;
        self.bytes += bytes;
        self.frames += 1;
        self.frames_max = self.frames_max.max(self.frames);
        true
    }

    /// Takes back the oldest frame of a stream.
    fn read(&mut self, stream: u32) {
        let stream = self.streams.get_mut(&stream);
        if let Some(bytes) = stream.and_then(|stream| stream.frames.pop_front()) {
            self.bytes -= bytes;
            self.frames -= 1;
        }
    }

    fn forget(&mut self, stream: u32) {
        if let Some(stream) = self.streams.remove(&stream) {
            self.bytes -= stream.frames.iter().sum::<usize>();
            self.frames -= stream.frames.len();
        }
    }

    /// Forgets the stream in `opened`, because hyper has rejected it.
    fn forget_opened(&mut self) {
        if let Some(stream) = self.opened.take() {
            self.forget(stream);
        }
    }
}

/// The body of a request. Its frames count until they are read, or until it is dropped.
pub(super) struct Received {
    body: Incoming,
    /// `None` with HTTP/1.1, where hyper reads only one part ahead.
    stream: Option<(Arc<Requests>, u32)>,
}

impl HttpBody for Received {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let next = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let Some((requests, stream)) = &this.stream
            && let Some(Ok(frame)) = &next
            && frame.data_ref().is_some_and(|data| !data.is_empty())
        {
            requests.change(|unread| unread.read(*stream));
        }
        // hyper takes a reset with NO_ERROR for the end, so a handler would use half a request.
        if next.is_none() && this.stream.is_some() && !this.body.is_end_stream() {
            return Poll::Ready(Some(Err("the request was reset before its end".into())));
        }
        Poll::Ready(next.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if let Some((requests, stream)) = &self.stream {
            requests.change(|unread| unread.forget(*stream));
        }
    }
}

/// A connection that counts the frames which hyper reads from it. It changes no byte.
pub(super) struct Frames<S> {
    stream: S,
    requests: Arc<Requests>,
    /// Number of bytes before the next head.
    missing: usize,
    head: [u8; HEAD_BYTES],
    /// Number of bytes in `head`. It stays full while its frame waits to open a stream.
    head_bytes: usize,
    /// [`Head::end`] of the last counted frame.
    end: u64,
    /// The bytes that have arrived after the head of a waiting frame.
    held: Bytes,
    /// hyper has had its turn to pass on the request before the waiting frame.
    has_paused: bool,
}

impl<S> Frames<S> {
    pub(super) fn new(stream: S, requests: Arc<Requests>, is_http2: bool) -> Self {
        Self {
            stream,
            requests,
            // HTTP/1.1 has no frames.
            missing: if is_http2 { PREFACE_BYTES } else { usize::MAX },
            head: [0; HEAD_BYTES],
            head_bytes: 0,
            end: 0,
            held: Bytes::new(),
            has_paused: false,
        }
    }

    /// Counts the frames that begin in `bytes`, until one must wait. Returns how many of the bytes hyper may have.
    fn scan(&mut self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while !rest.is_empty() && self.head_bytes < HEAD_BYTES {
            let skipped = self.missing.min(rest.len());
            self.missing -= skipped;
            rest = &rest[skipped..];
            let (part, after) = rest.split_at(rest.len().min(HEAD_BYTES - self.head_bytes));
            self.head[self.head_bytes..][..part.len()].copy_from_slice(part);
            self.head_bytes += part.len();
            rest = after;
            self.count_head();
        }
        bytes.len() - rest.len()
    }

    /// Counts the frame in `head` and empties it, unless it is incomplete or must wait.
    fn count_head(&mut self) {
        if self.head_bytes < HEAD_BYTES {
            return;
        }
        let [high, middle, low, kind, _flags, stream @ ..] = self.head;
        let length = u32::from_be_bytes([0, high, middle, low]);
        let head = Head {
            kind,
            // The first bit is reserved.
            stream: u32::from_be_bytes(stream) & (u32::MAX >> 1),
            length,
            end: self.end + HEAD_BYTES as u64 + u64::from(length),
        };
        if !matches!(kind, DATA | HEADERS) || self.requests.change(|unread| unread.count(&head)) {
            (self.head_bytes, self.missing, self.end) = (0, length as usize, head.end);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Frames<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.requests.poll_room(context));
        if this.head_bytes == HEAD_BYTES {
            // hyper reads only when it has handled all complete frames, and passes requests on when a read is pending.
            if !this.has_paused {
                this.has_paused = true;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            this.has_paused = false;
            this.requests.change(Unread::forget_opened);
            this.count_head();
        }
        if this.held.is_empty() {
            let before = buf.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buf))?;
            let passed = before + this.scan(&buf.filled()[before..]);
            if passed < buf.filled().len() {
                this.held = Bytes::copy_from_slice(&buf.filled()[passed..]);
                buf.set_filled(passed);
            }
        } else {
            let held = std::mem::take(&mut this.held);
            let passed = this.scan(&held[..held.len().min(buf.remaining())]);
            buf.put_slice(&held[..passed]);
            this.held = held.slice(passed..);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Frames<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, bufs)
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::pending, time::Duration};

    use axum::http::{Request, Response};
    use http_body_util::BodyExt as _;
    use hyper::service::service_fn;
    use hyper_util::{rt::TokioIo, server::conn::auto::Builder};
    use tokio::{
        io::{AsyncWriteExt as _, DuplexStream, copy, duplex, sink, split},
        sync::mpsc,
        time::timeout,
    };

    use super::{super::answers::Answers, *};

    fn frame(kind: u8, stream: u8, content: &[u8]) -> Vec<u8> {
        let length = u32::try_from(content.len()).expect("it fits").to_be_bytes();
        // The flag ends the headers.
        let flags = if kind == HEADERS { 4 } else { 0 };
        [&length[1..], &[kind, flags, 0, 0, 0, stream][..], content].concat()
    }

    /// Returns the preface of a connection and its first frame, an empty SETTINGS.
    fn opening() -> Vec<u8> {
        [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, &[])].concat()
    }

    fn post(stream: u8) -> Vec<u8> {
        frame(HEADERS, stream, &[0x83, 0x86, 0x84])
    }

    /// Wraps the server's end of a connection, so that its frames are counted.
    fn counted(server: DuplexStream) -> (Answers, Arc<Requests>, TokioIo<Frames<DuplexStream>>) {
        let answers = Answers::new(Arc::default());
        let requests = Requests::new(Buffer::new(&answers, [192, 0, 2, 1].into()));
        let server = TokioIo::new(Frames::new(server, Arc::clone(&requests), true));
        (answers, requests, server)
    }

    #[tokio::test(start_paused = true)]
    async fn connection_that_resets_its_streams_waits_for_their_tasks() {
        let mut sent = opening();
        for stream in (1..=u8::MAX).step_by(2) {
            sent.extend(post(stream));
            // RST_STREAM with the reason CANCEL.
            sent.extend(frame(3, stream, &[0, 0, 0, 8]));
        }
        let (mut client, server) = duplex(64 * 1024);
        client.write_all(&sent).await.expect("sent");
        let (_, requests, server) = counted(server);
        let (passed, mut queued) = mpsc::channel(256);
        let service = service_fn(move |request: Request<Incoming>| {
            drop(requests.receive(request.into_body()));
            assert!(passed.try_send(requests.queue()).is_ok());
            pending::<Result<Response<axum::body::Body>, Infallible>>()
        });
        let http2 = Builder::new(hyper_util::rt::TokioExecutor::new()).http2_only();
        tokio::spawn(http2.serve_connection(server, service).into_owned());
        for _ in 0..2 {
            // The paused clock advances only when the connection has nothing to do.
            let mut held = Vec::new();
            while let Ok(Some(next)) = timeout(Duration::from_secs(1), queued.recv()).await {
                held.push(next);
            }
            assert_eq!(held.len(), QUEUED_MAX);
        }
    }

    #[tokio::test]
    async fn body_that_is_reset_without_an_error_is_not_whole() {
        let sent = [
            opening(),
            post(1),
            frame(DATA, 1, b"amount=10"),
            // RST_STREAM with the reason NO_ERROR.
            frame(3, 1, &[0; 4]),
        ];
        let (mut client, server) = duplex(1_024);
        client.write_all(&sent.concat()).await.expect("sent");
        let (answers, requests, server) = counted(server);
        let (sender, mut bodies) = mpsc::channel(1);
        let service = service_fn(move |request: Request<Incoming>| {
            let body = requests.receive(request.into_body());
            assert!(sender.try_send(body).is_ok());
            pending::<Result<Response<axum::body::Body>, Infallible>>()
        });
        let http2 = Builder::new(answers).http2_only();
        tokio::spawn(http2.serve_connection(server, service).into_owned());
        let body = bodies.recv().await.expect("a request");
        assert!(body.collect().await.is_err());
    }

    #[tokio::test]
    async fn frames_count_for_their_request_until_it_is_read_or_dropped() {
        let sent = [
            opening(),
            post(1),
            // hyper rejects this request, because it has no method.
            frame(HEADERS, 3, &[0x86, 0x84]),
            post(5),
            frame(DATA, 1, &[1; 100]),
            frame(DATA, 5, &[5; 10]),
            // A frame of an unknown type.
            frame(200, 0, &[0; 1_000]),
            frame(DATA, 5, &[5]),
            post(7),
        ]
        .concat();
        for read_bytes in [1, 7, 100, sent.len()] {
            let (client, server) = duplex(read_bytes);
            let (answers, requests, server) = counted(server);
            // Has room for all requests.
            let (sender, mut bodies) = mpsc::channel::<Received>(4);
            let for_bodies = Arc::clone(&requests);
            let service = service_fn(move |request: Request<Incoming>| {
                let body = for_bodies.receive(request.into_body());
                assert!(sender.try_send(body).is_ok());
                pending::<Result<Response<axum::body::Body>, Infallible>>()
            });
            let http2 = Builder::new(answers).http2_only();
            let connection = http2.serve_connection(server, service);
            let (mut reader, mut writer) = split(client);
            tokio::spawn(async move { copy(&mut reader, &mut sink()).await });
            let check = async {
                writer.write_all(&sent).await.expect("sent");
                let mut first = bodies.recv().await.expect("stream 1");
                let second = bodies.recv().await.expect("stream 5");
                let _last = bodies.recv().await.expect("stream 7");
                let of_second = 10 + (HEAD_BYTES + 1_000) + (HEAD_BYTES + 1);
                assert_eq!(requests.lock().bytes, 100 + of_second);
                first.frame().await.expect("a frame").expect("no error");
                assert_eq!(requests.lock().bytes, of_second);
                drop(second);
                let unread = requests.lock();
                assert_eq!((unread.bytes, unread.frames, unread.frames_max), (0, 0, 3));
                assert_eq!(Vec::from_iter(unread.streams.keys().copied()), [1, 7]);
            };
            tokio::select! {
                ended = connection => panic!("the connection has ended: {ended:?}"),
                checked = timeout(Duration::from_secs(30), check) => checked.expect("in time"),
            }
        }
    }
}
