//! Accepts the connections to a port, with or without TLS. The public ports of the server use this too.
//!
//! Each handshake runs in a task of its own, so a slow caller delays nobody else. A connection counts towards the limit
//! of its port from its first moment, and a caller that stays silent after connecting is disconnected. Addresses share the
//! connections of a port, so that none of them can use up all.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{
    FutureExt as _, Stream, TryStreamExt as _,
    future::{BoxFuture, select},
    stream,
};
use rustls::{ServerConfig, pki_types::CertificateDer};
use tidemill_shares::{Addresses, Share};
use tidemill_types::limits::ANSWER_STALLED_MS_MAX;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    task::JoinSet,
    time::{Sleep, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tonic::transport::server::Connected;

use super::{
    notice::{Notice, OnNotice},
    preface::PrefaceTimeout,
    proxy,
    tls::Plain,
    unfinished::Unfinished,
};
use crate::limits::HANDSHAKE_TIMEOUT;

/// Pause after a connection could not be accepted. The cause is either this connection or a temporary problem of the
/// process, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The TLS settings of a port. New connections use the latest ones, and open connections keep theirs.
pub type PortTls = watch::Receiver<Arc<ServerConfig>>;

/// Returns whether an address is that of a load balancer that begins each connection with a header of the PROXY protocol.
/// Everybody else could invent the address in this header.
pub type SendsProxyHeader = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 22;

/// A connection in both directions.
pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// An open connection. `I` is what its port knows about it; tonic adds this to the extensions of each request.
pub struct Connection<I> {
    stream: Box<dyn Duplex>,
    is_http2: bool,
    address: SocketAddr,
    about: I,
    /// When this node closes the connection. `None` if the caller does that.
    end: Option<BoxFuture<'static, ()>>,
    /// Ends when the caller has taken nothing for too long. `None` while nothing waits for the caller.
    stalled: Option<Pin<Box<Sleep>>>,
    /// Maximum number of bytes that one read returns.
    read_bytes_max: usize,
    _place: Place,
}

/// A connection counts for its port and for its address until this is dropped.
struct Place {
    _permit: OwnedSemaphorePermit,
    /// Shared only while it passes from a displaced handshake to a new one.
    _share: Arc<Share<IpAddr>>,
}

/// Accepts connections. While `connections_max` of them are open, new ones wait in the operating system's queue. If an
/// address has too many of them, further ones are closed.
/// Behind a load balancer for which `proxies` returns true, the caller is the client in its header.
/// `describe` receives the address of the caller, and the certificate that the caller has presented. Rustls has verified
/// it.
pub fn accept_connections<I, D>(
    listener: TcpListener,
    connections_max: usize,
    tls: Option<PortTls>,
    proxies: Option<SendsProxyHeader>,
    describe: D,
) -> impl Stream<Item = io::Result<Connection<I>>> + Send
where
    I: Send + 'static,
    D: Fn(SocketAddr, Option<CertificateDer<'static>>) -> I + Send + 'static,
{
    let port = Port::new(listener, connections_max, tls);
    connections(Port { proxies, ..port }, describe)
}

/// Accepts the connections of nodes: also accepts connections without TLS while `plain` allows it. With TLS, a
/// connection may have a notice instead of calls. The handshakes run on `runtime`, or else on the current one.
pub(crate) fn accept_nodes<I, D>(
    listener: TcpListener,
    connections_max: usize,
    tls: Option<PortTls>,
    runtime: Option<Handle>,
    plain: Option<Plain>,
    on_notice: OnNotice,
    describe: D,
) -> impl Stream<Item = io::Result<Connection<I>>> + Send
where
    I: Send + 'static,
    D: Fn(SocketAddr, Option<CertificateDer<'static>>) -> I + Send + 'static,
{
    let port = Port::new(listener, connections_max, tls);
    // A full port must still accept the connection that displaces a handshake.
    port.permits.add_permits(usize::from(port.tls.is_some()));
    let port = Port {
        unfinished: Some(Unfinished::default()),
        plain,
        on_notice: Some(on_notice),
        runtime,
        ..port
    };
    connections(port, describe).map_ok(|mut connection| {
        connection.stream = Box::new(PrefaceTimeout::new(connection.stream, true));
        connection
    })
}

fn connections<I, D>(
    port: Port,
    describe: D,
) -> impl Stream<Item = io::Result<Connection<I>>> + Send
where
    I: Send + 'static,
    D: Fn(SocketAddr, Option<CertificateDer<'static>>) -> I + Send + 'static,
{
    stream::unfold((port, describe), |(mut port, describe)| async move {
        let accepted = port.next().await;
        let connection = Connection {
            stream: accepted.stream,
            is_http2: accepted.is_http2,
            address: accepted.address,
            about: describe(accepted.address, accepted.certificate),
            end: accepted.end,
            stalled: None,
            read_bytes_max: usize::MAX,
            _place: accepted.place,
        };
        Some((Ok(connection), (port, describe)))
    })
}

struct Port {
    listener: TcpListener,
    permits: Arc<Semaphore>,
    shares: Addresses,
    tls: Option<PortTls>,
    plain: Option<Plain>,
    on_notice: Option<OnNotice>,
    proxies: Option<SendsProxyHeader>,
    /// The handshakes in progress. They end when the port closes. `None` means that a handshake has failed.
    handshakes: JoinSet<Option<Accepted>>,
    /// The handshakes that new connections may displace. `None` at the public ports.
    unfinished: Option<Unfinished>,
    /// The runtime of the handshakes, if it is not that of the port.
    runtime: Option<Handle>,
}

struct Accepted {
    stream: Box<dyn Duplex>,
    is_http2: bool,
    address: SocketAddr,
    certificate: Option<CertificateDer<'static>>,
    end: Option<BoxFuture<'static, ()>>,
    place: Place,
}

impl Accepted {
    /// Returns a connection without TLS.
    fn plain(stream: TcpStream, address: SocketAddr, place: Place) -> Self {
        Self {
            stream: Box::new(stream),
            is_http2: false,
            address,
            certificate: None,
            end: None,
            place,
        }
    }
}

impl Port {
    fn new(listener: TcpListener, connections_max: usize, tls: Option<PortTls>) -> Self {
        Self {
            listener,
            permits: Arc::new(Semaphore::new(connections_max)),
            shares: Addresses::new(connections_max),
            tls,
            plain: None,
            on_notice: None,
            proxies: None,
            handshakes: JoinSet::new(),
            unfinished: None,
            runtime: None,
        }
    }

    async fn next(&mut self) -> Accepted {
        loop {
            let (stream, address, permit) = tokio::select! {
                accepted = accept(&self.listener, &self.permits) => accepted,
                Some(ended) = self.handshakes.join_next() => match ended {
                    Ok(Some(accepted)) => return accepted,
                    _ => continue,
                },
            };
            let share = self.shares.try_take(address.ip()).map(Arc::new);
            let Some(share) = share.or_else(|| self.unfinished.as_mut()?.displace()) else {
                tracing::debug!(%address, "connection closed: its address has too many");
                continue;
            };
            let held = Arc::downgrade(&share);
            let place = Place {
                _permit: permit,
                _share: share,
            };
            let proxies = self.proxies.as_ref();
            let is_proxy = proxies.is_some_and(|is_proxy| is_proxy(address.ip()));
            let tls = self.tls.as_ref();
            let acceptor = tls.map(|tls| TlsAcceptor::from(Arc::clone(&tls.borrow())));
            if !is_proxy && acceptor.is_none() {
                return Accepted::plain(stream, address, place);
            }
            let (plain, shares) = (self.plain.clone(), self.shares.clone());
            let on_notice = self.on_notice.clone();
            let handshake = async move {
                let greet = async move {
                    let (mut stream, mut address, mut place) = (stream, address, place);
                    if is_proxy && let Some(client) = proxy::read_client(&mut stream).await? {
                        address = client;
                        let share = shares.try_take(client.ip());
                        place._share = Arc::new(share.ok_or(io::ErrorKind::QuotaExceeded)?);
                    }
                    if let Some(on_notice) = on_notice
                        && let Some(notice) = Notice::receive(&mut stream).await?
                    {
                        on_notice(notice, address.ip());
                        return Err(io::ErrorKind::ConnectionAborted.into());
                    }
                    match acceptor {
                        Some(acceptor) => greet(acceptor, plain, stream, address, place).await,
                        None => Ok(Accepted::plain(stream, address, place)),
                    }
                };
                let greeted = timeout(HANDSHAKE_TIMEOUT, greet).await;
                let greeted = greeted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
                greeted
                    .inspect_err(|error| tracing::debug!(%error, "handshake failed"))
                    .ok()
            };
            let runtime = self.runtime.clone().unwrap_or_else(Handle::current);
            let task = self.handshakes.spawn_on(handshake, &runtime);
            if let Some(unfinished) = &mut self.unfinished {
                unfinished.add(address.ip(), task, held);
            }
        }
    }
}

async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> (TcpStream, SocketAddr, OwnedSemaphorePermit) {
    let permit = Arc::clone(permits)
        .acquire_owned()
        .await
        .expect("the semaphore is never closed");
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                // Sends small responses at once instead of waiting for more data.
                let _ = stream.set_nodelay(true);
                return (stream, address, permit);
            }
            Err(error) => {
                tracing::warn!(%error, "connection not accepted");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Performs the handshake, then waits for the first byte of the first request. HTTP/2 has no timeout for it.
async fn greet(
    acceptor: TlsAcceptor,
    plain: Option<Plain>,
    stream: TcpStream,
    address: SocketAddr,
    place: Place,
) -> io::Result<Accepted> {
    if let Some(mut plain) = plain
        && !begins_with_tls(&stream).await?
    {
        let is_allowed = plain.wait_for(Option::is_some).await;
        if !is_allowed.is_ok_and(|is_allowed| *is_allowed == Some(true)) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let end = async move {
            // An error means that the replica has stopped.
            let _ = plain
                .wait_for(|is_allowed| *is_allowed == Some(false))
                .await;
        };
        return Ok(Accepted {
            end: Some(Box::pin(end)),
            ..Accepted::plain(stream, address, place)
        });
    }
    let mut stream = acceptor.accept(stream).await?;
    if stream.fill_buf().await?.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let (_, session) = stream.get_ref();
    let certificates = session.peer_certificates().unwrap_or_default();
    Ok(Accepted {
        is_http2: session.alpn_protocol() == Some(b"h2".as_slice()),
        address,
        certificate: certificates.first().cloned(),
        stream: Box::new(stream),
        end: None,
        place,
    })
}

async fn begins_with_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    Ok(stream.peek(&mut first).await? == 1 && first[0] == TLS_HANDSHAKE)
}

impl<I> Connection<I> {
    /// Returns whether both sides have agreed on HTTP/2 in the TLS handshake. False without TLS.
    #[must_use]
    pub fn is_http2(&self) -> bool {
        self.is_http2
    }

    /// Returns the address of the caller.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes the connection when `end` completes, at the latest.
    pub(crate) fn until(mut self, end: BoxFuture<'static, ()>) -> Self {
        self.end = Some(match self.end.take() {
            Some(other) => select(other, end).map(drop).boxed(),
            None => end,
        });
        self
    }

    /// Limits the number of bytes that one read returns.
    pub fn limit_reads(&mut self, bytes_max: usize) {
        self.read_bytes_max = bytes_max;
    }

    /// Returns an error if the caller has taken nothing for too long. Otherwise, everything that waits for the caller would
    /// stay in memory.
    fn in_time<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let stalled = self
            .stalled
            .get_or_insert_with(|| Box::pin(sleep(Duration::from_millis(ANSWER_STALLED_MS_MAX))));
        stalled
            .as_mut()
            .poll(cx)
            .map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for Connection<I> {
    type ConnectInfo = I;

    fn connect_info(&self) -> I {
        self.about.clone()
    }
}

impl<I: Unpin> AsyncRead for Connection<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(end) = &mut self.end
            && end.as_mut().poll(cx).is_ready()
        {
            self.end = None;
            self.stream = Box::new(tokio::io::empty());
        }
        if buf.remaining() <= self.read_bytes_max {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        let mut part = ReadBuf::new(buf.initialize_unfilled_to(self.read_bytes_max));
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
        let read = part.filled().len();
        buf.advance(read);
        Poll::Ready(Ok(()))
    }
}

impl<I: Unpin> AsyncWrite for Connection<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.in_time(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.in_time(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.in_time(cx, written)
    }
}

#[cfg(test)]
mod tests {
    use rustls::{crypto::aws_lc_rs, server::ResolvesServerCertUsingSni};
    use tidemill_types::{DirectoryId, NodeId};
    use tokio::{io::AsyncReadExt as _, net::TcpSocket, runtime::Builder, sync::mpsc};

    use super::*;

    /// Returns how many connections of these addresses a port accepts. It must accept one of another address afterwards.
    async fn accepted_before_another(
        places: usize,
        greedy: impl IntoIterator<Item = IpAddr>,
    ) -> usize {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let to = listener.local_addr().expect("its address");
        let mut port = Port::new(listener, places, None);
        let other = IpAddr::from([127, 0, 0, 2]);
        let mut clients = Vec::new();
        for from in greedy.into_iter().chain([other]) {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind((from, 0).into()).expect("a local address");
            clients.push(socket.connect(to).await.expect("a connection"));
        }
        let mut accepted = Vec::new();
        while !accepted
            .iter()
            .any(|one: &Accepted| one.address.ip() == other)
        {
            let next = timeout(Duration::from_secs(20), port.next()).await;
            accepted.push(next.expect("a place is free for the other address"));
        }
        accepted.len() - 1
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connection_to_the_peer_port_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let to = listener.local_addr().expect("its address");
        let on_notice: OnNotice = Arc::new(|_: Notice, _: IpAddr| ());
        let mut port = Box::pin(accept_nodes(
            listener,
            8,
            None,
            None,
            None,
            on_notice,
            |_, _| (),
        ));
        let _silent = TcpStream::connect(to).await.expect("a connection");
        let next = port.try_next().await.expect("no error");
        let mut connection = next.expect("a connection");
        let read = timeout(Duration::from_secs(60), connection.read_u8()).await;
        let error = read.expect("an end").expect_err("no preface");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    fn tls_without_certificate() -> PortTls {
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        watch::Sender::new(Arc::new(config)).subscribe()
    }

    #[tokio::test]
    async fn node_displaces_unfinished_handshakes_of_its_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let to = listener.local_addr().expect("its address").to_string();
        let (sender, mut notices) = mpsc::channel(1);
        let on_notice: OnNotice = Arc::new(move |_: Notice, _: IpAddr| {
            sender.try_send(()).expect("room");
        });
        let tls = Some(tls_without_certificate());
        let port = accept_nodes(listener, 8, tls, None, None, on_notice, |_, _| ());
        let mut port = Box::pin(port);
        let silent = (0..10).map(|_| TcpStream::connect(to.as_str()));
        let silent = futures::future::try_join_all(silent).await;
        let _silent = silent.expect("connections");
        let notice = Notice::new(&[0; 32], "test", NodeId(1), DirectoryId(1));
        notice.send(&to).await.expect("sent");
        let received = tokio::select! {
            received = notices.recv() => received,
            _ = timeout(Duration::from_secs(20), port.try_next()) => None,
        };
        assert!(received.is_some());
    }

    #[tokio::test]
    async fn handshakes_of_the_peer_port_run_on_their_own_runtime() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let to = listener.local_addr().expect("its address").to_string();
        let tls = Some(tls_without_certificate());
        // The task of a handshake also reads notices.
        let (sender, mut threads) = mpsc::channel(1);
        let on_notice: OnNotice = Arc::new(move |_: Notice, _: IpAddr| {
            sender.try_send(std::thread::current().id()).expect("room");
        });
        let mut builder = Builder::new_multi_thread();
        let other = builder.worker_threads(1).enable_time().build();
        let other = other.expect("a thread");
        let runtime = Some(other.handle().clone());
        let port = accept_nodes(listener, 8, tls, runtime, None, on_notice, |_, _| ());
        let mut port = Box::pin(port);
        let notice = Notice::new(&[0; 32], "test", NodeId(1), DirectoryId(1));
        notice.send(&to).await.expect("sent");
        let thread = tokio::select! {
            thread = threads.recv() => thread,
            _ = port.try_next() => None,
        };
        other.shutdown_background();
        assert_ne!(thread.expect("a notice"), std::thread::current().id());
    }

    #[tokio::test]
    async fn address_with_many_connections_leaves_places_for_others() {
        let greedy = [IpAddr::from([127, 0, 0, 1]); 10];
        assert_eq!(accepted_before_another(8, greedy).await, 6);
    }

    #[tokio::test]
    async fn many_addresses_of_one_site_leave_places_for_others() {
        let greedy = (1..=20).map(|last| IpAddr::from([127, 0, 1, last]));
        assert_eq!(accepted_before_another(16, greedy).await, 15);
    }
}
