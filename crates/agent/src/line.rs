//! The connection to a node: through a proxy if there is one, then TLS, then HTTP/2. Each part has errors of its own,
//! because people at the site must find out which device is in the way.
//!
//! If that device inspects TLS or knows no HTTP/2, the agent tries again inside a WebSocket.

mod proxy;
mod trust;

use std::{
    future::{Ready, ready},
    io,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use tidemill_api::Method;
use tidemill_proto::unary;
use tidemill_tunnel::Duplex;
use tidemill_types::token::TokenText;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::{
    Request, Status,
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint, Uri},
};
use url::{Host, Position, Url};

pub(crate) use self::trust::Trust;
use crate::{AgentError, folder::Settings};

/// Maximum time for each part of the way, and for a call.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(10);
/// A cut line ends no connection, so the agent asks whether the node is still there.
const PING_EVERY: Duration = Duration::from_secs(5);
/// Maximum size of the answer to a call. The largest has the code of a task.
const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The name of HTTP/2 in a TLS handshake.
const HTTP_2: &[u8] = b"h2";

/// Parses the address of a node.
pub(crate) fn endpoint(text: &str) -> Result<Url, AgentError> {
    let invalid = |why: &str| {
        AgentError(format!(
            "{text:?} {why}: write it like https://tidemill.example.com:7450"
        ))
    };
    let url = Url::parse(text.trim()).map_err(|_| invalid("is no address"))?;
    let is_here = match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => return Err(invalid("is no address")),
    };
    match url.scheme() {
        _ if url.path() != "/" => Err(invalid("has a path")),
        "https" => Ok(url),
        "http" if is_here => Ok(url),
        _ => Err(invalid(
            "is not encrypted, so others could read the secrets",
        )),
    }
}

/// Returns the host of a URL, without the brackets of IPv6, and its port.
fn host_and_port(url: &Url) -> (&str, u16) {
    (
        url.host_str().unwrap_or_default().trim_matches(['[', ']']),
        url.port_or_known_default().unwrap_or_default(),
    )
}

/// The way to the nodes.
pub(crate) struct Line {
    proxy: Option<String>,
    tls: Arc<ClientConfig>,
    /// See [`Settings::websocket`].
    pub websocket: Option<bool>,
}

impl Line {
    pub fn new(settings: &Settings, trust: Trust) -> Self {
        Self {
            proxy: settings.proxy.clone(),
            tls: trust.into_config(HTTP_2),
            websocket: settings.websocket,
        }
    }

    /// Connects to a node.
    pub async fn open(&self, endpoint: &Url) -> Result<Channel, AgentError> {
        self.open_and_tell(endpoint, |_, _| {}).await
    }

    /// Does the same, and calls `passed` with the name of each part that works, and a remark.
    pub async fn open_and_tell(
        &self,
        endpoint: &Url,
        passed: impl Fn(&str, &str),
    ) -> Result<Channel, AgentError> {
        let (host, _) = host_and_port(endpoint);
        let stream = self.connect(endpoint, &passed).await?;
        let stream: Box<dyn Duplex> = match (endpoint.scheme(), self.websocket) {
            ("http", _) => Box::new(stream),
            (_, Some(true)) => {
                let tunnel = tunnel(stream, endpoint).await?;
                passed("WebSocket", "");
                self.encrypt(tunnel, host, &passed).await?
            }
            (_, Some(false)) => self.encrypt(stream, host, &passed).await?,
            (_, None) => match self.encrypt(stream, host, &passed).await {
                Ok(stream) => stream,
                Err(direct) => {
                    let stream = self.connect(endpoint, |_, _| {}).await?;
                    let tunnel = tunnel(stream, endpoint).await.map_err(|error| {
                        AgentError(format!("{direct}. A WebSocket does not pass either ({error}): if a proxy inspects TLS, allow WebSockets to this host there, or exclude it"))
                    })?;
                    passed(
                        "WebSocket",
                        "the direct way has failed, so the agent uses this one",
                    );
                    self.encrypt(tunnel, host, &passed).await?
                }
            },
        };
        let origin: Uri = endpoint
            .as_str()
            .parse()
            .map_err(|_| AgentError(format!("{endpoint} is no address")))?;
        // The stream is encrypted already, so the library must not see `https`, except in the requests.
        let plain = Endpoint::from_static("http://node").origin(origin);
        let plain = plain
            .http2_keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(WAIT_MAX);
        let opened = async {
            plain
                .connect_with_connector(Opened(Some(stream)))
                .await
                .map_err(io::Error::other)
        };
        part("HTTP/2", host, opened).await
    }

    /// Opens a TCP connection to a node, through the proxy if there is one.
    async fn connect(
        &self,
        endpoint: &Url,
        passed: impl Fn(&str, &str),
    ) -> Result<TcpStream, AgentError> {
        let proxy = proxy::of(endpoint, self.proxy.as_deref())?;
        let (host, port) = host_and_port(proxy.as_ref().unwrap_or(endpoint));
        let found = part("name", host, tokio::net::lookup_host((host, port))).await?;
        let addresses: Vec<_> = found.collect();
        passed("name", host);
        let mut stream = part(
            "address",
            &format!("{host}:{port}"),
            TcpStream::connect(&addresses[..]),
        )
        .await?;
        // Without it, small messages are only slower.
        let _ = stream.set_nodelay(true);
        passed("address", &format!("{host}:{port}"));
        if let Some(proxy) = &proxy {
            part("proxy", host, proxy::connect(&mut stream, proxy, endpoint)).await?;
            passed("proxy", host);
        }
        Ok(stream)
    }

    /// Begins the TLS connection with the node.
    async fn encrypt(
        &self,
        stream: impl Duplex + 'static,
        host: &str,
        passed: impl Fn(&str, &str),
    ) -> Result<Box<dyn Duplex>, AgentError> {
        let stream = part("TLS", host, handshake(Arc::clone(&self.tls), stream, host)).await?;
        if stream.get_ref().1.alpn_protocol() != Some(HTTP_2) {
            return Err(AgentError(format!(
                "HTTP/2: {host}: a device on the way does not pass it"
            )));
        }
        passed("TLS", "");
        Ok(Box::new(stream))
    }
}

async fn handshake<S: Duplex>(
    tls: Arc<ClientConfig>,
    stream: S,
    host: &str,
) -> io::Result<TlsStream<S>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let encrypted = TlsConnector::from(tls).connect(name, stream).await;
    encrypted.map_err(trust::explain)
}

/// Opens a WebSocket to a node. Any proxy may answer in its place, because it sees only the TLS connection inside.
async fn tunnel(stream: TcpStream, endpoint: &Url) -> Result<Box<dyn Duplex>, AgentError> {
    let (host, _) = host_and_port(endpoint);
    let open = async {
        let outer = handshake(Trust::anybody().into_config(b"http/1.1"), stream, host).await?;
        let authority = &endpoint[Position::BeforeHost..Position::AfterPort];
        tidemill_tunnel::connect(outer, authority).await
    };
    Ok(Box::new(part("WebSocket", host, open).await?))
}

/// Waits for one part of the way. Its error names the part and the host.
async fn part<T>(
    name: &str,
    host: &str,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, AgentError> {
    match timeout(WAIT_MAX, work).await {
        Ok(done) => done.map_err(|error| AgentError(format!("{name}: {host}: {error}"))),
        Err(_) => Err(AgentError(format!(
            "{name}: {host}: no answer after {WAIT_MAX:?}"
        ))),
    }
}

/// Gives the library a stream that is open already. It gets no second one, because the agent connects again itself.
struct Opened(Option<Box<dyn Duplex>>);

impl tower_service::Service<Uri> for Opened {
    type Response = TokioIo<Box<dyn Duplex>>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(
            self.0
                .take()
                .map(TokioIo::new)
                .ok_or_else(|| io::Error::other("the connection has ended")),
        )
    }
}

/// Returns a request with the token of the machine.
pub(crate) fn signed<M>(token: &TokenText, message: M) -> Request<M> {
    let header = format!("Bearer {}", token.expose()).parse();
    let mut header: AsciiMetadataValue = header.expect("a token has only letters, digits and `_`");
    header.set_sensitive(true);
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", header);
    request
}

/// Sends a request, and returns its answer.
pub(crate) async fn call<M: Method>(
    channel: &Channel,
    request: Request<M>,
) -> Result<M::Answer, Status> {
    call_within(WAIT_MAX, channel, request).await
}

/// Does the same with another timeout.
pub(crate) async fn call_within<M: Method>(
    time: Duration,
    channel: &Channel,
    request: Request<M>,
) -> Result<M::Answer, Status> {
    let answer = timeout(
        time,
        unary::send(channel.clone(), request, ANSWER_BYTES_MAX),
    )
    .await;
    let answer = answer.map_err(|_| Status::unavailable("the node has not answered"))?;
    Ok(answer?.into_inner())
}
