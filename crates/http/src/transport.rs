//! Opens the connections of a client, and sends requests over them.
//!
//! This uses hyper without reqwest, which hides the sockets. A server may send bytes that never become an answer, such as
//! `100 Continue` without end, and hyper reads up to 50 MB of them before it lets another task run.

use std::{
    error::Error,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Request, Response, Uri,
    header::{ACCEPT, PROXY_AUTHORIZATION, USER_AGENT},
    uri::Scheme,
};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::{
    client::{
        legacy::{
            self,
            connect::{HttpConnector, proxy::Tunnel},
        },
        proxy::matcher::Matcher,
    },
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use rustls::ClientConfig;
use tidemill_shares::Share;
use tidemill_types::limits::{
    HTTP_ANSWER_HEADERS_BYTES_MAX, HTTP_CONNECT_MS_MAX, HTTP_IDLE_MS_MAX, HTTP_IDLE_PER_HOST_MAX,
};
use tokio::{sync::Notify, time::timeout};
use tower_service::Service;
use url::Url;

use crate::{frames::Counted, paced::Paced, progress, resolver::Resolver};

const CONNECT_MAX: Duration = Duration::from_millis(HTTP_CONNECT_MS_MAX);
/// Time between two probes of a silent connection. It ends after twice this time without a sign of the server's machine.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Maximum number of interim answers (1xx) to one request by HTTP/1.1. A server may send `102 Processing` every few seconds.
const INTERIM_MAX: u32 = 1_000;
/// How often a repeatable request is sent again at once if the server has not begun it.
const UNBEGUN_MAX: u32 = 2;

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;
pub(crate) type Pending<T> = Pin<Box<dyn Future<Output = Result<T, BoxError>> + Send>>;
/// Returns a place for a connection that may stay open.
pub(crate) type Keep = Arc<dyn Fn() -> Option<Share<String>> + Send + Sync>;
type Pool = legacy::Client<Connector, Full<Bytes>>;

/// The connections of one client.
pub(crate) struct Transport {
    /// For requests that may be repeated. It keeps connections open.
    pooled: Pool,
    /// For all others. It opens a connection for each request: a server may close an idle connection just when a
    /// request is on its way, and nobody could tell whether it arrived.
    fresh: Pool,
    user_agent: HeaderValue,
    proxy_login: Option<HeaderValue>,
}

impl Transport {
    /// Creates a transport. `tls` is for servers; the proxy comes with TLS settings of its own.
    ///
    /// # Errors
    /// The reason why the proxy or the user agent cannot be used.
    pub fn new(
        resolver: Resolver,
        tls: &ClientConfig,
        proxy: Option<(&Url, &ClientConfig)>,
        user_agent: &str,
        keep: Keep,
    ) -> Result<Self, String> {
        let user_agent = HeaderValue::from_str(user_agent).map_err(|error| error.to_string())?;
        let proxy = proxy.map(|(url, tls)| Proxy::new(url, tls, &user_agent));
        let proxy = proxy.map(|proxy| proxy.ok_or("`proxy` is not a valid address"));
        let proxy = proxy.transpose()?;
        let proxy_login = proxy.as_ref();
        let proxy_login =
            proxy_login.and_then(|proxy| proxy.headers.get(PROXY_AUTHORIZATION).cloned());
        let connector = Connector {
            tcp: Tcp::new(resolver),
            tls: Arc::new(tls.clone()),
            proxy: proxy.map(Arc::new),
        };
        let pool = |idle_max, keep| {
            let mut connector = connector.clone();
            connector.tcp.keep = keep;
            legacy::Client::builder(TokioExecutor::new())
                .timer(TokioTimer::new())
                .pool_timer(TokioTimer::new())
                .pool_idle_timeout(Duration::from_millis(HTTP_IDLE_MS_MAX))
                .pool_max_idle_per_host(idle_max)
                .http2_max_header_list_size(HTTP_ANSWER_HEADERS_BYTES_MAX)
                .build(connector)
        };
        Ok(Self {
            pooled: pool(HTTP_IDLE_PER_HOST_MAX, Some(keep)),
            fresh: pool(0, None),
            user_agent,
            proxy_login,
        })
    }

    /// Sends a request, and returns when the headers of the answer have arrived. It follows no redirect.
    pub async fn send(
        &self,
        mut request: Request<Bytes>,
        is_repeatable: bool,
    ) -> Result<Response<Incoming>, BoxError> {
        let is_plain = request.uri().scheme() == Some(&Scheme::HTTP);
        let headers = request.headers_mut();
        headers
            .entry(ACCEPT)
            .or_insert(HeaderValue::from_static("*/*"));
        headers
            .entry(USER_AGENT)
            .or_insert_with(|| self.user_agent.clone());
        // Inside a tunnel, the server would get it.
        if let Some(login) = self.proxy_login.as_ref().filter(|_| is_plain) {
            headers.insert(PROXY_AUTHORIZATION, login.clone());
        }
        if !is_repeatable {
            return send_once(&self.fresh, request).await;
        }
        for _ in 0..UNBEGUN_MAX {
            match send_once(&self.pooled, request.clone()).await {
                Err(error) if is_unbegun(&*error) => {}
                ended => return ended,
            }
        }
        send_once(&self.pooled, request).await
    }
}

async fn send_once(pool: &Pool, request: Request<Bytes>) -> Result<Response<Incoming>, BoxError> {
    let mut request = request.map(Full::new);
    let (count, too_many) = (AtomicU32::new(0), Arc::new(Notify::new()));
    let flooded = Arc::clone(&too_many);
    hyper::ext::on_informational(&mut request, move |_| {
        if count.fetch_add(1, Relaxed) == INTERIM_MAX {
            flooded.notify_one();
        }
    });
    tokio::select! {
        biased;
        answer = pool.request(request) => Ok(answer?),
        () = too_many.notified() => {
            Err(format!("the server has sent more than {INTERIM_MAX} interim answers (1xx)").into())
        }
    }
}

/// Returns true if a server says by HTTP/2 that it has not begun the request (RFC 9113, section 8.7). Many do so when they
/// replace a connection.
fn is_unbegun(error: &(dyn Error + 'static)) -> bool {
    crate::failure::find::<h2::Error>(error).is_some_and(|error| {
        error.is_remote()
            && match error.reason() {
                Some(h2::Reason::NO_ERROR) => error.is_go_away(),
                reason => reason == Some(h2::Reason::REFUSED_STREAM),
            }
    })
}

struct Proxy {
    address: Uri,
    /// For `CONNECT`.
    headers: HeaderMap,
    /// The proxy itself gets only HTTP/1.1.
    tls: Arc<ClientConfig>,
}

impl Proxy {
    fn new(url: &Url, tls: &ClientConfig, user_agent: &HeaderValue) -> Option<Self> {
        // The matcher takes the login out of the URL. It chooses the same proxy for any address.
        let matcher = Matcher::builder().all(url.as_str()).build_strict().ok()?;
        let found = matcher.intercept(&Uri::from_static("http://any.example"))?;
        let mut headers = HeaderMap::from_iter([(USER_AGENT, user_agent.clone())]);
        headers.extend(
            found
                .basic_auth()
                .map(|login| (PROXY_AUTHORIZATION, login.clone())),
        );
        let mut tls = tls.clone();
        tls.alpn_protocols.clear();
        Some(Self {
            address: found.uri().clone(),
            headers,
            tls: Arc::new(tls),
        })
    }
}

/// Opens a connection to a server, with TLS and through the proxy, and reports it to the progress of its request.
#[derive(Clone)]
struct Connector {
    tcp: Tcp,
    tls: Arc<ClientConfig>,
    proxy: Option<Arc<Proxy>>,
}

/// The outer layer has TLS only inside the tunnel of a proxy.
type Stream = MaybeHttpsStream<MaybeHttpsStream<TokioIo<Paced>>>;

impl Connector {
    async fn connect(self, server: Uri) -> Result<Stream, BoxError> {
        let Self {
            mut tcp,
            tls,
            proxy,
        } = self;
        let Some(proxy) = proxy else {
            let stream = HttpsConnector::from((tcp, tls)).call(server).await?;
            return Ok(MaybeHttpsStream::Http(stream));
        };
        tcp.is_proxy = server.scheme() == Some(&Scheme::HTTP);
        let (is_plain, address) = (tcp.is_proxy, proxy.address.clone());
        let mut to_proxy = HttpsConnector::from((tcp, Arc::clone(&proxy.tls)));
        if is_plain {
            return Ok(MaybeHttpsStream::Http(to_proxy.call(address).await?));
        }
        let tunnel = Tunnel::new(address, to_proxy).with_headers(proxy.headers.clone());
        HttpsConnector::from((tunnel, tls)).call(server).await
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Counted<Stream>>;
    type Error = BoxError;
    type Future = Pending<Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let (connector, progress) = (self.clone(), progress::current());
        Box::pin(async move {
            let connected = timeout(CONNECT_MAX, connector.connect(server)).await;
            let late = |_| io::Error::new(io::ErrorKind::TimedOut, "no connection in time");
            let stream = connected.map_err(late)??;
            if let Some(progress) = progress {
                progress.connected();
            }
            Ok(TokioIo::new(Counted::new(stream)))
        })
    }
}

/// Opens a socket.
#[derive(Clone)]
struct Tcp {
    connector: HttpConnector<Resolver>,
    /// Requests go to a proxy as they are, so they must have the whole URL.
    is_proxy: bool,
    keep: Option<Keep>,
}

impl Tcp {
    fn new(resolver: Resolver) -> Self {
        let mut connector = HttpConnector::new_with_resolver(resolver);
        connector.enforce_http(false);
        connector.set_nodelay(true);
        // The addresses of a name share this time.
        connector.set_connect_timeout(Some(CONNECT_MAX));
        connector.set_keepalive(Some(KEEPALIVE));
        connector.set_keepalive_interval(Some(KEEPALIVE));
        connector.set_keepalive_retries(Some(3));
        #[cfg(target_os = "linux")]
        connector.set_tcp_user_timeout(Some(2 * KEEPALIVE));
        Self {
            connector,
            is_proxy: false,
            keep: None,
        }
    }
}

impl Service<Uri> for Tcp {
    type Response = TokioIo<Paced>;
    type Error = BoxError;
    type Future = Pending<Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, address: Uri) -> Self::Future {
        let (connecting, is_proxy) = (self.connector.call(address), self.is_proxy);
        let keep = self.keep.clone();
        Box::pin(async move {
            let socket = connecting.await?.into_inner();
            let place = keep.and_then(|keep| keep());
            Ok(TokioIo::new(Paced::new(socket, is_proxy, place)))
        })
    }
}
