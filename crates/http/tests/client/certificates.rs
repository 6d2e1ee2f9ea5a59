//! Which servers a connection trusts, and how it identifies itself to them.

use std::sync::{Arc, Mutex};

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::{
    RootCertStore, ServerConfig,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier},
    sign::CertifiedKey,
};
use secrecy::SecretString;
use tidemill_http::{Client, Clients, Credentials, Target, Tls};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;

use crate::{
    client_with, get, post, problem,
    server::{Server, answer},
    summary,
};

/// A private certificate authority.
struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let params = || {
            let mut params = CertificateParams::new(vec!["authority".to_owned()]).expect("a name");
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        };
        let key = KeyPair::generate().expect("a key");
        let own = params().self_signed(&key).expect("a certificate");
        Self {
            pem: own.pem(),
            issuer: Issuer::new(params(), key),
        }
    }

    /// Returns a certificate and its key in PEM format.
    fn issue(&self, name: &str) -> (String, String) {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(vec![name.to_owned()]).expect("a name");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        (certificate.pem(), key.serialize_pem())
    }

    /// Starts a server with a certificate for `name`. It may require certificates of this authority from its clients.
    async fn server(&self, name: &str, requires_certificate: bool) -> Server {
        let config = Arc::new(self.config(name, requires_certificate));
        Server::start_tls(TlsAcceptor::from(config), [answer(200, &[], "")]).await
    }

    fn trusted(&self) -> Tls {
        Tls {
            ca: self.pem.clone(),
            ..Tls::default()
        }
    }

    fn config(&self, name: &str, requires_certificate: bool) -> ServerConfig {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("versions");
        let callers = if requires_certificate {
            let mut roots = RootCertStore::empty();
            let own = CertificateDer::from_pem_slice(self.pem.as_bytes()).expect("PEM");
            roots.add(own).expect("a root");
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
                .build()
                .expect("a verifier")
        } else {
            WebPkiClientVerifier::no_client_auth()
        };
        let (certificate, key) = self.issue(name);
        let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).expect("PEM")];
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("PEM");
        builder
            .with_client_cert_verifier(callers)
            .with_single_cert(chain, key)
            .expect("the key fits")
    }
}

async fn outcome(server: &Server, tls: Tls) -> (&'static str, &'static str) {
    let client = client_with(tls).await;
    let request = post(&server.https_url("/orders"));
    summary(&client.send(&request, &Credentials::None).await)
}

const REFUSED: (&str, &str) = ("failed", "HTTP_CERTIFICATE_REFUSED");

#[tokio::test]
async fn private_authority_is_trusted_only_if_the_connection_names_it() {
    let (own, stranger) = (Authority::new(), Authority::new());
    let server = own.server("127.0.0.1", false).await;
    let trusting = |authority: &Authority| Tls {
        ca: authority.pem.clone(),
        ..Tls::default()
    };
    assert_eq!(outcome(&server, trusting(&own)).await.0, "answered");
    assert_eq!(outcome(&server, trusting(&stranger)).await, REFUSED);
    assert_eq!(outcome(&server, Tls::default()).await, REFUSED);
    let elsewhere = own.server("api.example", false).await;
    assert_eq!(outcome(&elsewhere, trusting(&own)).await, REFUSED);
    assert!(elsewhere.requests().is_empty());
}

/// The certificate of a server. A test can replace it while the server keeps its TLS sessions.
#[derive(Debug)]
struct Replaceable(Mutex<Arc<dyn ResolvesServerCert>>);

impl ResolvesServerCert for Replaceable {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.lock().expect("no panic").resolve(hello)
    }
}

#[tokio::test]
async fn fresh_client_checks_the_certificate_that_a_resumed_session_skips() {
    let (own, stranger) = (Authority::new(), Authority::new());
    let mut config = own.config("127.0.0.1", false);
    let shown = Arc::new(Replaceable(Mutex::new(Arc::clone(&config.cert_resolver))));
    config.cert_resolver = Arc::<Replaceable>::clone(&shown);
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let server = Server::start_tls(acceptor, [answer(200, &[], "")]).await;
    let request = post(&server.https_url("/orders"));
    let used = client_with(own.trusted()).await;
    for client in [&used, &used.fresh().await.expect("a client")] {
        let outcome = client.send(&request, &Credentials::None).await;
        assert_eq!(summary(&outcome).0, "answered");
    }
    *shown.0.lock().expect("no panic") = stranger.config("127.0.0.1", false).cert_resolver;
    let fresh = used.fresh().await.expect("a client");
    let outcome = fresh.send(&request, &Credentials::None).await;
    assert_eq!(summary(&outcome), REFUSED);
    let resumed = used.send(&request, &Credentials::None).await;
    assert_eq!(summary(&resumed).0, "answered");
}

#[tokio::test]
async fn request_fails_when_the_server_refuses_the_client_certificate() {
    let (own, stranger) = (Authority::new(), Authority::new());
    let server = own.server("127.0.0.1", true).await;
    let identified_by = |authority: &Authority| {
        let (certificate, key) = authority.issue("client");
        Tls {
            ca: own.pem.clone(),
            certificate,
            key: Some(SecretString::from(key)),
        }
    };
    let anonymous = Tls {
        ca: own.pem.clone(),
        ..Tls::default()
    };
    // With TLS 1.3, the client sends the request before it learns that its certificate is refused. Nevertheless the
    // outcome is known.
    assert_eq!(outcome(&server, anonymous).await, REFUSED);
    assert_eq!(outcome(&server, identified_by(&stranger)).await, REFUSED);
    assert!(server.requests().is_empty());
    assert_eq!(outcome(&server, identified_by(&own)).await.0, "answered");
}

#[tokio::test]
async fn client_certificate_follows_redirects_only_within_its_origin() {
    let own = Authority::new();
    let home = own.server("127.0.0.1", true).await;
    let demanding = own.server("127.0.0.1", true).await;
    let open = own.server("127.0.0.1", false).await;
    let (certificate, key) = own.issue("client");
    let tls = Tls {
        certificate,
        key: Some(SecretString::from(key)),
        ..own.trusted()
    };
    let client = client_with(tls).await;
    let redirect = |to: &Server| {
        let location = format!("location: {}", to.https_url("/next"));
        answer(302, &[location.as_str()], "")
    };
    let request = get(&home.https_url("/orders"));
    for target in [&home, &open] {
        home.then([redirect(target), answer(200, &[], "")]);
        let outcome = client.send(&request, &Credentials::None).await;
        assert_eq!(summary(&outcome).0, "answered");
    }
    // The other server must not lead back to the open socket of the first request either.
    open.then([redirect(&home)]);
    for target in [&demanding, &open] {
        home.then([redirect(target), answer(200, &[], "")]);
        let outcome = client.send(&request, &Credentials::None).await;
        assert_eq!(summary(&outcome), REFUSED);
    }
    assert!(demanding.requests().is_empty());
}

#[tokio::test]
async fn unusable_certificates_are_reported_without_the_key() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("client");
    let (_, other_key) = authority.issue("client");
    for (tls, reason) in [
        (("secret", "", None), "`tls.ca`"),
        (("", "secret", Some(&*key)), "`tls.certificate`"),
        (("", &*certificate, Some("secret")), "`tls.key`"),
        (("", &*certificate, Some(&*other_key)), "does not fit"),
        (("", &*certificate, None), "set both"),
        (("", "", Some(&*key)), "set both"),
    ] {
        let (ca, certificate, key) = tls;
        let target = Target {
            tls: Tls {
                ca: ca.into(),
                certificate: certificate.into(),
                key: key.map(SecretString::from),
            },
            ..Target::default()
        };
        let clients = Clients::new("tidemill-test");
        let client = clients.client("test", 1, || target).await;
        let problem = client.err().expect("the target is invalid");
        assert_eq!(problem.code, "HTTP_CONNECTION_INVALID");
        assert!(problem.message.contains(reason), "{}", problem.message);
        assert!(!problem.message.contains("secret"), "{}", problem.message);
    }
}

#[tokio::test]
async fn message_about_an_unknown_authority_names_the_setting() {
    let server = Authority::new().server("127.0.0.1", false).await;
    let client = client_with(Tls::default()).await;
    let request = get(&server.https_url("/orders"));
    let message = problem(client.send(&request, &Credentials::None).await).message;
    assert!(message.contains("`tls.ca`"), "{message}");
}

#[tokio::test]
async fn proxy_gets_its_login_and_opens_a_tunnel_to_the_server() {
    let own = Authority::new();
    let server = own.server("api.example", false).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (proxy, address) = (listener.local_addr().expect("an address"), server.address);
    let asked = tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.expect("a client");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await.expect("a byte"));
        }
        client
            .write_all(b"HTTP/1.1 200 OK\r\n\r\n")
            .await
            .expect("sent");
        let mut server = TcpStream::connect(address).await.expect("a socket");
        let _ = copy_bidirectional(&mut client, &mut server).await;
        String::from_utf8(head).expect("a text")
    });
    let target = Target {
        networks: vec!["127.0.0.1".parse().expect("a network")],
        tls: own.trusted(),
        proxy: Some(format!("http://ada:s%40me@{proxy}").parse().expect("a URL")),
        ..Target::default()
    };
    let client = Clients::new("test").client("a", 1, || target).await;
    let request = post("https://api.example/orders");
    let outcome = client
        .expect("a client")
        .send(&request, &Credentials::None)
        .await;
    assert_eq!(summary(&outcome).0, "answered");
    let (asked, seen) = (asked.await.expect("the proxy"), &server.requests()[0]);
    assert!(asked.starts_with("CONNECT api.example:443 "), "{asked}");
    assert!(asked.contains("Basic YWRhOnNAbWU="), "{asked}");
    assert!(
        seen.starts_with("POST /orders ") && !seen.contains("Basic"),
        "{seen}"
    );
}

type Accepted = tokio_rustls::server::TlsStream<TcpStream>;

/// Starts a server that agrees to HTTP/2, and returns its address and a client that trusts it.
async fn http2_server<F>(serve: fn(Accepted) -> F) -> (String, Arc<Client>)
where
    F: Future<Output = Option<()>> + Send + 'static,
{
    let own = Authority::new();
    let mut config = own.config("127.0.0.1", false);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("https://{}/", listener.local_addr().expect("an address"));
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let stream = acceptor.accept(socket).await.expect("TLS");
            tokio::spawn(serve(stream));
        }
    });
    (url, client_with(own.trusted()).await)
}

#[tokio::test]
async fn http2_server_cannot_send_interim_answers_without_end() {
    let serve = |stream| async move {
        let mut connection = h2::server::handshake(stream).await.ok()?;
        while let Some(Ok((request, mut answer))) = connection.accept().await {
            for _ in 0..request.uri().query()?.parse().ok()? {
                let hints = http::Response::builder().status(103).body(()).ok()?;
                answer.send_informational(hints).ok()?;
            }
            answer.send_response(http::Response::new(()), true).ok()?;
        }
        Some(())
    };
    let (url, client) = http2_server(serve).await;
    for _ in 0..3 {
        let many = get(&format!("{url}?900"));
        let outcome = client.send(&many, &Credentials::None).await;
        assert_eq!(summary(&outcome).0, "answered");
    }
    let too_many = post(&format!("{url}?2000"));
    let outcome = client.send(&too_many, &Credentials::None).await;
    assert_eq!(summary(&outcome), ("unknown", "HTTP_OUTCOME_UNKNOWN"));
    assert!(problem(outcome).message.contains("interim answers"));
}

#[tokio::test]
async fn request_that_an_http2_server_has_not_begun_is_repeated_at_once_if_that_is_harmless() {
    // Each connection refuses its first request.
    let serve = |stream| async move {
        let mut connection = h2::server::handshake(stream).await.ok()?;
        let (_, mut first) = connection.accept().await?.ok()?;
        first.send_reset(h2::Reason::REFUSED_STREAM);
        while let Some(Ok((_, mut next))) = connection.accept().await {
            next.send_response(http::Response::new(()), true).ok()?;
        }
        Some(())
    };
    let (url, client) = http2_server(serve).await;
    let outcome = client.send(&get(&url), &Credentials::None).await;
    assert_eq!(summary(&outcome).0, "answered");
    let outcome = client.send(&post(&url), &Credentials::None).await;
    assert_ne!(summary(&outcome).0, "answered");
}

#[tokio::test]
async fn answer_that_an_http2_server_resets_without_an_error_counts_only_if_it_is_whole() {
    let serve = |stream| async move {
        let mut connection = h2::server::handshake(stream).await.ok()?;
        let mut ping = connection.ping_pong()?;
        let (request, mut answer) = connection.accept().await?.ok()?;
        tokio::spawn(async move { while let Some(Ok(_)) = connection.accept().await {} });
        let mut head = http::Response::builder();
        if let Some(length) = request.uri().query() {
            head = head.header("content-length", length);
        }
        let mut body = answer.send_response(head.body(()).ok()?, false).ok()?;
        body.send_data("1,500".into(), false).ok()?;
        // The reset would drop data that is not sent yet, and the first ping can overtake that data.
        for _ in 0..2 {
            ping.ping(h2::Ping::opaque()).await.ok()?;
        }
        body.send_reset(h2::Reason::NO_ERROR);
        Some(())
    };
    for (query, is_whole) in [("", false), ("?9", false), ("?5", true)] {
        let (url, client) = http2_server(serve).await;
        let request = get(&format!("{url}{query}"));
        let outcome = client.send(&request, &Credentials::None).await;
        assert_eq!(summary(&outcome).0 == "answered", is_whole, "{query}");
    }
}
