use std::{io, net::SocketAddr};

use futures::StreamExt as _;
use tempfile::TempDir;
use tidemill_replica::accept_connections;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::*;

const WAIT: Duration = Duration::from_secs(30);

/// A node with certificates of the cluster `dev`.
struct Fixture {
    folder: TempDir,
    authority: Authority,
}

impl Fixture {
    fn new() -> Self {
        let fixture = Self {
            folder: tempfile::tempdir().expect("a folder"),
            authority: Authority::create("dev").expect("an authority"),
        };
        fixture.write("ca.pem", &fixture.authority.own().certificate);
        fixture.write_issued(&fixture.issue(1));
        fixture
    }

    fn issue(&self, node: u64) -> Issued {
        self.authority
            .node(NodeId(node), &["node.example".into()])
            .expect("a certificate")
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.folder.path().join(file), text).expect("written");
    }

    fn write_issued(&self, issued: &Issued) {
        self.write("certificate.pem", &issued.certificate);
        self.write("key.pem", &issued.key);
    }

    async fn load(&self) -> anyhow::Result<Certificates> {
        let file = |name| self.folder.path().join(name);
        let config = Config {
            tls: Some(TlsFiles {
                ca: file("ca.pem"),
                certificate: file("certificate.pem"),
                key: file("key.pem"),
            }),
            ..Config::dev(self.folder.path())
        };
        let loaded = Certificates::load(&config).await?;
        Ok(loaded.expect("the configuration names files"))
    }

    /// Connects like a node with these files, or like a client without a certificate.
    async fn connect(
        &self,
        address: SocketAddr,
        own: Option<&Issued>,
        name: &str,
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(self.authority.own().certificate.as_bytes()).expect("PEM") {
            roots.add(certificate).expect("a root");
        }
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots);
        let config = match own {
            None => builder.with_no_client_auth(),
            Some(own) => {
                let chain = certificates(own.certificate.as_bytes()).expect("PEM");
                let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).expect("a key");
                builder
                    .with_client_auth_cert(chain, key)
                    .expect("the key fits")
            }
        };
        let stream = TcpStream::connect(address).await?;
        let name = ServerName::try_from(name.to_owned()).expect("a name");
        TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
    }
}

#[test]
fn chain_ends_with_its_first_certificate_or_with_its_own_authority() {
    let ending = |name: &str, year| {
        let mut params = rcgen::CertificateParams::default();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = rcgen::KeyPair::generate().expect("a key");
        params.self_signed(&key).expect("signed").der().clone()
    };
    let year = |chain: &[_], authorities: &[_]| {
        x509::end_of_chain(chain, authorities)
            .expect("an end")
            .to_string()[..4]
            .to_owned()
    };
    let chain = [ending("node", 2040), ending("ca", 2038)];
    assert_eq!(year(&chain, &[ending("other", 2030)]), "2038");
    assert_eq!(
        year(&chain, &[ending("ca", 2030), ending("ca", 2035)]),
        "2035"
    );
}

/// Opens a port that sends back what it receives.
async fn echo(tls: PortTls) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        let mut connections = std::pin::pin!(accept_connections(
            listener,
            100,
            Some(tls),
            None,
            |_, _| ()
        ));
        while let Some(Ok(connection)) = connections.next().await {
            tokio::spawn(async move {
                let (mut reader, mut writer) = tokio::io::split(connection);
                let _ = tokio::io::copy(&mut reader, &mut writer).await;
            });
        }
    });
    address
}

/// Sends one byte and reads it back. With TLS 1.3, only this shows whether the port has accepted the certificate.
async fn answers(stream: &mut TlsStream<TcpStream>) -> bool {
    let mut byte = [0];
    let exchange = async {
        stream.write_all(b"x").await?;
        stream.flush().await?;
        stream.read_exact(&mut byte).await
    };
    timeout(WAIT, exchange).await.expect("in time").is_ok()
}

#[tokio::test]
async fn public_port_is_trusted_only_with_the_clusters_authority() {
    let (fixture, stranger) = (Fixture::new(), Fixture::new());
    let port = echo(fixture.load().await.expect("valid files").grpc()).await;
    for name in ["node.example", "127.0.0.1", "localhost"] {
        let mut stream = fixture.connect(port, None, name).await.expect(name);
        assert!(answers(&mut stream).await, "{name}");
    }
    assert!(fixture.connect(port, None, "other.example").await.is_err());
    let refused = stranger.connect(port, None, "localhost").await;
    let error = refused.expect_err("another authority").to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");
}

#[tokio::test]
async fn peer_port_requires_a_short_chain_from_a_node_to_the_same_authority() {
    let (fixture, stranger) = (Fixture::new(), Fixture::new());
    let port = echo(fixture.load().await.expect("valid files").peers().port).await;
    let name = node_name("dev", NodeId(1));
    let with_issuers = |count: usize| {
        let mut own = fixture.issue(2);
        own.certificate += &fixture.authority.own().certificate.repeat(count);
        own
    };
    let client = fixture.authority.client("ada").expect("a certificate");
    for (own, is_accepted) in [
        (Some(fixture.issue(2)), true),
        (Some(with_issuers(callers::ISSUERS_MAX)), true),
        (Some(with_issuers(callers::ISSUERS_MAX + 1)), false),
        (Some(client), false),
        (Some(stranger.issue(2)), false),
        (None, false),
    ] {
        // The port rejects a certificate after the caller's part of the handshake has ended.
        let answered = match fixture.connect(port, own.as_ref(), &name).await {
            Ok(mut stream) => answers(&mut stream).await,
            Err(_) => false,
        };
        assert_eq!(answered, is_accepted);
    }
}

#[tokio::test]
async fn caller_accepts_only_the_node_that_it_means() {
    let fixture = Fixture::new();
    let port = echo(fixture.load().await.expect("valid files").peers().port).await;
    let own = fixture.issue(2);
    let right = [node_name("dev", NodeId(1)), any_node_name("dev")];
    for name in right {
        assert!(fixture.connect(port, Some(&own), &name).await.is_ok());
    }
    for wrong in [node_name("dev", NodeId(3)), node_name("other", NodeId(1))] {
        let refused = fixture.connect(port, Some(&own), &wrong).await;
        let error = refused.expect_err("another node").to_string();
        assert!(error.contains("not valid for name"), "{error}");
    }
}

#[tokio::test]
async fn new_files_apply_to_new_connections_unless_they_are_invalid() {
    let fixture = Fixture::new();
    let mut certificates = fixture.load().await.expect("valid files");
    let port = echo(certificates.http()).await;
    let mut old = fixture.connect(port, None, "localhost").await.expect("old");
    assert!(answers(&mut old).await);
    assert_eq!(certificates.reload().await, Ok(false));

    let new = fixture
        .authority
        .node(NodeId(1), &["new.example".into()])
        .expect("a certificate");
    fixture.write("certificate.pem", &new.certificate);
    let error = certificates.reload().await.expect_err("the key is old");
    assert!(error.to_string().contains("key.pem"), "{error}");
    assert!(fixture.connect(port, None, "new.example").await.is_err());

    fixture.write("key.pem", &new.key);
    assert_eq!(certificates.reload().await, Ok(true));
    assert!(fixture.connect(port, None, "new.example").await.is_ok());
    assert!(answers(&mut old).await, "open connections continue");
}

#[tokio::test]
async fn silent_callers_are_disconnected_and_delay_nobody() {
    let fixture = Fixture::new();
    let port = echo(fixture.load().await.expect("valid files").http()).await;
    let mut without_handshake = TcpStream::connect(port).await.expect("connected");
    let mut without_request = fixture
        .connect(port, None, "localhost")
        .await
        .expect("a handshake");
    let mut quick = fixture
        .connect(port, None, "localhost")
        .await
        .expect("a handshake");
    assert!(answers(&mut quick).await);
    let mut rest = Vec::new();
    // The connection may also end with an error.
    let _ = timeout(WAIT, without_handshake.read_to_end(&mut rest))
        .await
        .expect("disconnected");
    let _ = timeout(WAIT, without_request.read_to_end(&mut rest))
        .await
        .expect("disconnected");
    assert!(rest.is_empty());
    assert!(answers(&mut quick).await);
}

#[tokio::test]
async fn files_that_do_not_fit_are_refused_by_name() {
    let (fixture, stranger) = (Fixture::new(), Fixture::new());
    let own = fixture.issue(1);
    let other_node = fixture.issue(2);
    let client = fixture.authority.client("ada").expect("a certificate");
    let with = |certificate: &Issued, key: &Issued| Issued {
        certificate: certificate.certificate.clone(),
        key: key.key.clone(),
    };
    let nothing = Issued {
        certificate: String::new(),
        key: String::new(),
    };
    for (issued, want) in [
        (
            with(&nothing, &own),
            "certificate.pem: contains no certificate",
        ),
        (with(&own, &nothing), "key.pem: contains no private key"),
        (with(&own, &other_node), "key.pem: the key does not fit"),
        (other_node, "node-1.dev.tidemill.internal"),
        (client, "certificate.pem: "),
        (
            stranger.issue(1),
            "certificate.pem: was not issued by an authority",
        ),
    ] {
        fixture.write_issued(&issued);
        let refused = fixture.load().await;
        let error = refused.err().expect(want).to_string();
        assert!(error.contains(want), "{error}");
    }
}

#[test]
fn renewed_certificate_keeps_its_names_and_its_key() {
    let authority = Authority::create("orders").expect("an authority");
    let authority = Authority::load(authority.own().clone()).expect("the same authority");
    let hosts = [
        "10.0.0.3".to_owned(),
        "::2".to_owned(),
        "a.example".to_owned(),
    ];
    let old = authority.node(NodeId(3), &hosts).expect("a certificate");
    let renewed = authority.renew(&old).expect("a certificate");
    assert_ne!(renewed, old.certificate);
    let (old, renewed) = (Summary::of_pem(&old.certificate), Summary::of_pem(&renewed));
    let renewed = renewed.expect("a summary");
    assert_eq!(old.expect("a summary").names, renewed.names);
    for name in [
        "node-3.orders.tidemill.internal",
        "node.orders.tidemill.internal",
        "10.0.0.3",
        "::2",
        "a.example",
        "localhost",
    ] {
        assert!(renewed.names.iter().any(|other| other == name), "{name}");
    }
    assert!((363..=365).contains(&renewed.days_left()), "{renewed:?}");
}

#[test]
fn names_that_no_certificate_can_contain_are_rejected() {
    for cluster in ["a b", "a!", &"x".repeat(64)] {
        assert!(Authority::create(cluster).is_err(), "{cluster}");
    }
    let authority = Authority::create("orders").expect("an authority");
    assert!(authority.client("node-1.orders").is_err());
    assert!(authority.node(NodeId(1), &["a b".into()]).is_err());
}
