//! Serves the public ports, with limits for slow callers and a graceful shutdown.

mod answers;
mod requests;

use std::{
    convert::Infallible,
    future::pending,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    BoxError, Router,
    body::{Bytes, HttpBody},
    extract::ConnectInfo,
    http::{HeaderMap, Request, Response},
};
use futures::{StreamExt as _, future::BoxFuture};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::{conn::auto::Builder, graceful::GracefulShutdown},
};
use tidemill_access::{Access, Proxies};
use tidemill_replica::{PortTls, PrefaceTimeout, SendsProxyHeader, accept_connections};
use tidemill_types::limits::{
    HTTP_STREAMS_PER_CONNECTION_MAX, REQUEST_HEADERS_BYTES_MAX, STREAMS_PER_CONNECTION_MAX,
};
use tokio::{net::TcpListener, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{Status, TimeoutExpired, body::Body, codegen::Service as _};

pub use self::answers::Answers;
use self::{
    answers::{Answer, Buffer, Sends},
    requests::{Frames, Received, Requests},
};
use crate::{
    calls::{Port, Streams},
    headers,
};

/// A client of the gRPC port that does not answer a ping within this time is disconnected.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// With the timeout, this is less than two thirds of the default lease. So the stream of a worker that is cut off ends
/// before its leases do, and their steps are not sent into it again.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time for which a closing port waits for the first requests of the connections that it has accepted.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for opening the tunnel of an agent.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of bytes that one stream may send before the receiver has read them. It has room for a few typical messages.
/// [`Requests`] counts these bytes.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// Number of bytes of an answer that may wait for the socket of an HTTP/2 connection. [`Buffer`] limits their sum.
const SEND_BUFFER_BYTES: usize = 64 * 1024;
/// Number of bytes that an HTTP/1.1 connection reads at once. hyper doubles its buffer whenever a read fills it, and keeps it.
const READ_BYTES: usize = 16 * 1024;
/// `headers.rs` has the limit of headers. Requests that exceed this one get an answer without a text.
const HEADERS_READ_BYTES_MAX: u32 = REQUEST_HEADERS_BYTES_MAX + 16 * 1024;

/// The socket of a public port, and what its connections may do.
pub struct PublicPort {
    pub listener: TcpListener,
    pub tls: Option<PortTls>,
    pub proxies: Option<SendsProxyHeader>,
    /// Maximum number of connections at once.
    pub connections_max: usize,
    /// Finds the address of a caller behind a load balancer.
    pub access: Arc<Access>,
    pub answers: Answers,
}

/// Serves the HTTP port until `close` is cancelled, then finishes the requests in progress. A connection is closed if the
/// headers of its next request take longer than `headers_timeout`.
///
/// If `is_alone` returns true, the port accepts new connections until the requests in progress are finished. The router
/// must reject their requests. Otherwise, callers cannot connect any more, so that load balancers choose another node.
///
/// HTTP/2 needs TLS, where the handshake chooses the version. Otherwise, the server would have to wait for the first
/// bytes of a connection, and it has no timeout for them. An idle HTTP/2 connection stays open as long as the client
/// answers pings.
///
/// Handlers get the address of the caller as `ConnectInfo<SocketAddr>`.
pub async fn serve_http(
    port: PublicPort,
    headers_timeout: Duration,
    router: Router,
    close: CancellationToken,
    is_alone: impl Fn() -> bool,
) {
    let mut http2 = Builder::new(port.answers.clone()).http2_only();
    http2
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(HEADERS_READ_BYTES_MAX)
        .max_concurrent_streams(HTTP_STREAMS_PER_CONNECTION_MAX)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(headers_timeout);
    let mut http1 = Builder::new(port.answers.clone()).http1_only();
    http1
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(HEADERS_READ_BYTES_MAX as usize)
        .header_read_timeout(headers_timeout);
    // Prepares the routes once, and not for each request.
    let router = router.with_state::<()>(());
    let answer = move |mut request: Request<Received>, address: SocketAddr| {
        request.extensions_mut().insert(ConnectInfo(address));
        let answer = router.clone().call(request);
        async move {
            let Ok(response) = answer.await;
            response
        }
    };
    serve(port, Some(http1), http2, answer, close, is_alone).await;
}

/// Serves the gRPC port until `close` is cancelled, then finishes the calls in progress.
pub async fn serve_grpc(port: PublicPort, calls: Port, close: CancellationToken) {
    let mut http2 = Builder::new(port.answers.clone()).http2_only();
    http2
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .max_header_list_size(REQUEST_HEADERS_BYTES_MAX)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        // A client may cancel all its calls at once. The default of 20 closes its connection then.
        .max_pending_accept_reset_streams(STREAMS_PER_CONNECTION_MAX as usize)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let answer = move |request: Request<Received>, address: SocketAddr| {
        let deadline = deadline(request.headers());
        let mut request = request.map(Body::new);
        // `Calls` finds the address here.
        request.extensions_mut().insert(address);
        let answer = match headers::too_many(request.headers()) {
            None => Ok(calls.clone().call(request)),
            Some(error) => Err(error),
        };
        async move {
            let answer = match answer {
                Ok(answer) => answer,
                Err(error) => return Status::out_of_range(error).into_http(),
            };
            let Some(deadline) = deadline else {
                let Ok(response) = answer.await;
                return response;
            };
            match timeout(deadline, answer).await {
                Ok(Ok(response)) => response,
                Err(_) => Status::from_error(Box::new(TimeoutExpired(()))).into_http(),
            }
        }
    };
    serve(port, None, http2, answer, close, || false).await;
}

/// Returns the time after which the caller no longer needs the answer.
fn deadline(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    // The specification allows 8 digits.
    let number: u32 = number.parse().ok().filter(|_| number.len() <= 8)?;
    let unit = match unit {
        "H" => Duration::from_secs(60 * 60),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * number)
}

/// Accepts connections. Without `http1`, all of them use HTTP/2, which may be inside a tunnel if the port has TLS.
async fn serve<A, F, B>(
    port: PublicPort,
    http1: Option<Builder<Answers>>,
    http2: Builder<Answers>,
    answer: A,
    close: CancellationToken,
    is_alone: impl Fn() -> bool,
) where
    A: Fn(Request<Received>, SocketAddr) -> F + Clone + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<BoxError>,
{
    let PublicPort {
        listener,
        tls,
        proxies,
        connections_max,
        access,
        answers,
    } = port;
    let mut graceful = GracefulShutdown::new();
    // Counts the HTTP/1 connections without a request so far.
    let unused = TaskTracker::new();
    unused.close();
    let shut_down = |connections: GracefulShutdown| {
        let unused = unused.clone();
        async move {
            // hyper would close them without an answer, so their callers could not know what has become of their requests.
            let _ = timeout(FIRST_REQUEST_TIMEOUT, unused.wait()).await;
            connections.shutdown().await;
        }
    };
    let mut is_closing = false;
    // Ends when the requests that were in progress at `close` are finished.
    let mut finished: BoxFuture<'static, ()> = Box::pin(pending());
    {
        let tunnels = tls.clone().filter(|_| http1.is_none());
        let connections = accept_connections(listener, connections_max, tls, proxies, |_, _| ());
        let mut connections = pin!(connections);
        loop {
            let mut connection = tokio::select! {
                next = connections.next() => match next {
                    Some(Ok(connection)) => connection,
                    _ => break,
                },
                () = close.cancelled(), if !is_closing => {
                    if !is_alone() {
                        break;
                    }
                    is_closing = true;
                    let earlier = std::mem::replace(&mut graceful, GracefulShutdown::new());
                    finished = Box::pin(shut_down(earlier));
                    continue;
                }
                () = &mut finished => break,
            };
            let http1 = http1.as_ref().filter(|_| !connection.is_http2());
            if http1.is_some() {
                connection.limit_reads(READ_BYTES);
            }
            let (address, access, answer) =
                (connection.address(), Arc::clone(&access), answer.clone());
            let is_unused = Mutex::new(http1.map(|_| unused.token()));
            let buffer = Buffer::new(&answers, address.ip());
            let requests = Requests::new(Arc::clone(&buffer));
            let (for_answers, for_bodies) = (Arc::clone(&buffer), Arc::clone(&requests));
            let service = service_fn(move |request: Request<Incoming>| {
                drop(is_unused.lock().map(|mut token| token.take()));
                let reader: IpAddr = access.proxies.caller(address.ip(), request.headers());
                let answer = answer(request.map(|body| for_bodies.receive(body)), address);
                let (buffer, queued) = (Arc::clone(&for_answers), for_bodies.queue());
                async move {
                    drop(queued);
                    let response = answer.await;
                    let is_stream = response.extensions().get::<Streams>().is_some();
                    let response =
                        response.map(|body| Answer::new(body, buffer, reader, is_stream));
                    Ok::<_, Infallible>(response)
                }
            });
            if let Some(tls) = tunnels.as_ref().filter(|_| !connection.is_http2()) {
                let opened = tidemill_tunnel::accept(connection, Arc::clone(&tls.borrow()));
                let (http2, watcher, close) = (http2.clone(), graceful.watcher(), close.clone());
                tokio::spawn(async move {
                    let opened = close.run_until_cancelled(timeout(TUNNEL_TIMEOUT, opened));
                    if let Some(Ok(Ok((stream, is_tunnel)))) = opened.await {
                        let service = service_fn(move |mut request: Request<Incoming>| {
                            // A trusted proxy may carry the tunnel, but only its caller writes what is inside.
                            if is_tunnel {
                                Proxies::forget_callers(request.headers_mut());
                            }
                            hyper::service::Service::call(&service, request)
                        });
                        let stream = Frames::new(PrefaceTimeout::new(stream, true), requests, true);
                        let connection = http2.serve_connection(TokioIo::new(stream), service);
                        // An error means that the caller has disconnected.
                        let _ = buffer.serve(watcher.watch(connection.into_owned())).await;
                    }
                });
                continue;
            }
            let connection = PrefaceTimeout::new(connection, http1.is_none());
            let connection = Frames::new(connection, requests, http1.is_none());
            let connection = http1
                .unwrap_or(&http2)
                .serve_connection(TokioIo::new(connection), service)
                .into_owned();
            let watched = graceful.watch(connection);
            let (answers, is_http1) = (answers.clone(), http1.is_some());
            tokio::spawn(async move {
                // With HTTP/2, each answer has a task of its own.
                let ended = if is_http1 {
                    let sent = answers.send(watched, Sends::Connection);
                    buffer.serve(sent).await.flatten()
                } else {
                    buffer.serve(watched).await
                };
                if let Some(Err(error)) = ended {
                    // The caller has disconnected, is too slow, or does not speak HTTP.
                    tracing::debug!(error, "HTTP connection ended");
                }
            });
        }
    }
    shut_down(graceful).await;
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpStream,
        time::timeout,
    };

    use super::*;

    const WAIT: Duration = Duration::from_secs(30);

    fn port(listener: TcpListener) -> PublicPort {
        PublicPort {
            listener,
            tls: None,
            proxies: None,
            connections_max: 10,
            access: Arc::default(),
            answers: Answers::new(Arc::default()),
        }
    }

    #[tokio::test]
    async fn idle_and_slow_connections_are_closed_and_others_served() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let router = Router::new().route("/", get(|| async { "hello" }));
        let close = CancellationToken::new();
        let port = tokio::spawn(serve_http(
            port(listener),
            Duration::from_millis(200),
            router,
            close.clone(),
            || false,
        ));
        let idle = TcpStream::connect(address).await.expect("connected");
        let mut slow = TcpStream::connect(address).await.expect("connected");
        slow.write_all(b"GET / HTTP/1.1\r\nHost: ")
            .await
            .expect("sent");
        let mut quick = TcpStream::connect(address).await.expect("connected");
        quick
            .write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            .await
            .expect("sent");
        for (mut stream, answer) in [(quick, "HTTP/1.1 200"), (idle, ""), (slow, "")] {
            let mut text = String::new();
            timeout(WAIT, stream.read_to_string(&mut text))
                .await
                .expect("closed in time")
                .expect("an end");
            assert!(text.starts_with(answer), "{text}");
        }
        close.cancel();
        timeout(WAIT, port).await.expect("ends").expect("no panic");
    }

    #[tokio::test]
    async fn closing_port_finishes_its_requests_and_answers_later_ones_only_if_it_is_alone() {
        for is_alone in [true, false] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("an address");
            let (close, finish) = (CancellationToken::new(), CancellationToken::new());
            let (begun, mut begins) = tokio::sync::mpsc::channel(1);
            let last = finish.clone();
            let slow = move || async move {
                begun.send(()).await.expect("the test waits");
                last.cancelled().await;
                "finished"
            };
            let router = Router::new()
                .route("/", get(|| async { "late" }))
                .route("/slow", get(slow));
            let port = tokio::spawn(serve_http(
                port(listener),
                WAIT,
                router,
                close.clone(),
                move || is_alone,
            ));
            let ask = async |path: &str| {
                let mut stream = TcpStream::connect(address).await?;
                let request =
                    format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
                stream.write_all(request.as_bytes()).await?;
                let mut answer = String::new();
                stream.read_to_string(&mut answer).await?;
                std::io::Result::Ok(answer)
            };
            let accepted = async {
                let answer = ask("/slow").await.expect("an answer");
                assert!(answer.ends_with("finished"), "{answer}");
            };
            let later = async {
                begins.recv().await.expect("a request");
                close.cancel();
                // The port may accept one more connection before it notices that it must close.
                while !is_alone && ask("/").await.is_ok_and(|answer| !answer.is_empty()) {}
                if is_alone {
                    let answer = ask("/").await.expect("an answer");
                    assert!(answer.ends_with("late"), "{answer}");
                }
                finish.cancel();
            };
            timeout(WAIT, futures::future::join(accepted, later))
                .await
                .expect("in time");
            timeout(WAIT, port).await.expect("ends").expect("no panic");
        }
    }

    #[tokio::test]
    async fn closing_port_answers_a_request_that_it_has_not_read_yet() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let router = Router::new().route("/", get(|| async { "hello" }));
        let close = CancellationToken::new();
        let port = tokio::spawn(serve_http(
            port(listener),
            WAIT,
            router,
            close.clone(),
            || true,
        ));
        let last = TcpStream::connect(address).await.expect("connected");
        let first = TcpStream::connect(address).await.expect("connected");
        // After the first answer, the port has accepted both connections.
        for (mut stream, closes) in [(first, false), (last, true)] {
            stream.writable().await.expect("connected");
            if closes {
                close.cancel();
            }
            let request = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
            stream.try_write(request).expect("sent");
            let mut answer = String::new();
            let read = timeout(WAIT, stream.read_to_string(&mut answer)).await;
            assert!(answer.ends_with("hello"), "{closes}: {read:?}");
        }
        timeout(WAIT, port).await.expect("ends").expect("no panic");
    }

    #[tokio::test]
    async fn unread_answer_over_the_limit_closes_its_connection() {
        const ANSWER_BYTES: usize = 64 * 1024 * 1024;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let router = Router::new()
            .route("/large", get(|| async { vec![0; ANSWER_BYTES] }))
            .route("/", get(|| async { "hello" }));
        let close = CancellationToken::new();
        let port = PublicPort {
            answers: Answers::with_limit(Arc::default(), ANSWER_BYTES / 2),
            ..port(listener)
        };
        let port = tokio::spawn(serve_http(port, WAIT, router, close.clone(), || false));
        let ask = async |path: &str| {
            let mut stream = TcpStream::connect(address).await.expect("connected");
            let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await.expect("sent");
            let mut answer = Vec::new();
            // An error means that the connection was reset.
            let _ = timeout(WAIT, stream.read_to_end(&mut answer))
                .await
                .expect("an end");
            answer
        };
        assert!(ask("/large").await.len() < ANSWER_BYTES);
        assert!(ask("/").await.ends_with(b"hello"));
        close.cancel();
        timeout(WAIT, port).await.expect("ends").expect("no panic");
    }

    #[tokio::test]
    async fn finished_answers_that_wait_for_a_window_close_their_connection_over_the_limit() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let port = PublicPort {
            answers: Answers::with_limit(Arc::default(), 100_000),
            ..port(listener)
        };
        let http2 = Builder::new(port.answers.clone()).http2_only();
        let answer = |_: Request<Received>, _: SocketAddr| {
            std::future::ready(Response::new(axum::body::Body::from(vec![0_u8; 1_000])))
        };
        let close = CancellationToken::new();
        tokio::spawn(serve(port, None, http2, answer, close, || false));
        let mut frames = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        // SETTINGS with a window of one byte for each stream. That is enough for hyper to queue an answer and end its task.
        frames.extend_from_slice(&[0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 1]);
        for id in (1..=u8::MAX).step_by(2) {
            // HEADERS with `GET /`.
            frames.extend_from_slice(&[0, 0, 3, 1, 5, 0, 0, 0, id, 0x82, 0x86, 0x84]);
        }
        let mut stream = TcpStream::connect(address).await.expect("connected");
        stream.write_all(&frames).await.expect("sent");
        let mut received = Vec::new();
        // An error means that the connection was reset.
        let _ = timeout(WAIT, stream.read_to_end(&mut received))
            .await
            .expect("closed in time");
    }

    #[tokio::test]
    async fn small_unread_frames_between_large_ones_close_their_connection_over_the_limit() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let port = PublicPort {
            answers: Answers::with_limit(Arc::default(), 100_000),
            ..port(listener)
        };
        let http2 = Builder::new(port.answers.clone()).http2_only();
        let answer = |request: Request<Received>, _: SocketAddr| async move {
            let _unread = request;
            pending::<Response<axum::body::Body>>().await
        };
        let close = CancellationToken::new();
        tokio::spawn(serve(port, None, http2, answer, close, || false));
        let mut frames = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        // SETTINGS, and HEADERS with `POST /`.
        frames.extend_from_slice(&[0, 0, 0, 4, 0, 0, 0, 0, 0]);
        frames.extend_from_slice(&[0, 0, 3, 1, 4, 0, 0, 0, 1, 0x83, 0x86, 0x84]);
        for _ in 0..20 {
            // DATA with one byte, and 16 KiB of an unknown type.
            frames.extend_from_slice(&[0, 0, 1, 0, 0, 0, 0, 0, 1, 0]);
            frames.extend_from_slice(&[0, 64, 0, 200, 0, 0, 0, 0, 0]);
            frames.resize(frames.len() + 16 * 1024, 0);
        }
        let mut stream = TcpStream::connect(address).await.expect("connected");
        // Errors mean that the connection was reset.
        let _ = stream.write_all(&frames).await;
        let ended = timeout(WAIT, stream.read_to_end(&mut Vec::new())).await;
        assert!(ended.is_ok(), "the connection is still open");
    }

    #[tokio::test]
    async fn large_body_does_not_enlarge_the_buffer_of_its_connection() {
        const BODY_BYTES: usize = 4 * 1024 * 1024;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let largest_part = async |body: axum::body::Body| {
            let parts: Vec<_> = body.into_data_stream().collect().await;
            let sizes = parts.into_iter().map(|part| part.expect("a part").len());
            sizes.max().unwrap_or_default().to_string()
        };
        let router = Router::new().route("/", axum::routing::post(largest_part));
        let close = CancellationToken::new();
        tokio::spawn(serve_http(port(listener), WAIT, router, close, || false));
        let mut stream = TcpStream::connect(address).await.expect("connected");
        let body = "x".repeat(BODY_BYTES);
        let request = format!(
            "POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {BODY_BYTES}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("an answer");
        let largest = answer.lines().last().and_then(|line| line.parse().ok());
        assert!((1..=READ_BYTES).contains(&largest.unwrap_or(0)), "{answer}");
    }

    #[test]
    fn deadlines_of_clients_are_read() {
        let read = |text: &'static str| {
            let value = axum::http::HeaderValue::from_static(text);
            deadline(&HeaderMap::from_iter([(
                axum::http::HeaderName::from_static("grpc-timeout"),
                value,
            )]))
        };
        assert_eq!(read("2M"), Some(Duration::from_secs(120)));
        assert_eq!(read("99999999u"), Some(Duration::from_micros(99_999_999)));
        for wrong in ["", "5", "S", "123456789S", "-1S", "1x"] {
            assert_eq!(read(wrong), None, "{wrong:?}");
        }
    }
}
