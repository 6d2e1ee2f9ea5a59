//! The certificate of this node. All its ports use the same one.
//!
//! The node reads the files again every 30 seconds, and on SIGHUP. New connections then use the new certificate, and
//! open ones keep theirs. The node refuses files that do not fit together or to this node, and continues with the old
//! ones.

mod authority;
mod callers;
pub mod proof;
#[cfg(test)]
mod tests;
mod x509;

use std::{fmt::Display, path::Path, sync::Arc, time::Duration};

use anyhow::Context as _;
use rustls::{
    CertificateError, ClientConfig, RootCertStore, ServerConfig,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    crypto::aws_lc_rs,
    pki_types::{
        CertificateDer, PrivateKeyDer, ServerName, UnixTime,
        pem::{self, PemObject as _},
    },
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use thiserror::Error;
use tidemill_replica::{PeerTls, PortTls, any_node_name, node_name};
use tidemill_types::NodeId;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
    task::JoinHandle,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

pub use self::{
    authority::{Authority, AuthorityError, Issued},
    x509::Summary,
};
use crate::{
    config::{Config, TlsFiles},
    engine::spawn_until,
    metrics::Metrics,
};

/// Time between two comparisons of the files with the certificate in use.
const RELOAD_INTERVAL: Duration = Duration::from_secs(30);
/// The node warns when its certificate is valid for at most this number of days.
pub const WARNING_DAYS: i64 = 30;

/// A file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{file}: {reason}")]
pub struct FileError {
    file: String,
    reason: String,
}

/// Returns a function that adds the path of the file to an error.
fn in_file<E: Display>(file: &Path) -> impl Fn(E) -> FileError {
    move |reason| FileError {
        file: file.display().to_string(),
        reason: reason.to_string(),
    }
}

/// The certificate in use, with the settings of all connections that depend on it.
pub struct Certificates {
    files: TlsFiles,
    cluster: String,
    node: NodeId,
    contents: Contents,
    own: watch::Sender<Summary>,
    /// Why the present files cannot be used. Empty if they are in use.
    fault: watch::Sender<String>,
    grpc: watch::Sender<Arc<ServerConfig>>,
    http: watch::Sender<Arc<ServerConfig>>,
    peer: watch::Sender<Arc<ServerConfig>>,
    calls: watch::Sender<Arc<ClientConfig>>,
    hangup: Signal,
}

impl Certificates {
    /// Reads and checks the files that the configuration names. Returns `None` if it names none.
    pub async fn load(config: &Config) -> anyhow::Result<Option<Self>> {
        let Some(files) = config.tls.clone() else {
            return Ok(None);
        };
        let (cluster, node) = (config.cluster_name.clone(), config.node_id);
        let contents = Contents::read(&files).await?;
        let settings = contents.settings(&files, &cluster, node)?;
        Ok(Some(Self {
            files,
            cluster,
            node,
            contents,
            own: watch::Sender::new(settings.own),
            fault: watch::Sender::default(),
            grpc: watch::Sender::new(settings.grpc),
            http: watch::Sender::new(settings.http),
            peer: watch::Sender::new(settings.peer),
            calls: watch::Sender::new(settings.calls),
            hangup: signal(SignalKind::hangup()).context("cannot receive SIGHUP")?,
        }))
    }

    /// Returns the names and the end of the certificate in use.
    pub fn own(&self) -> watch::Receiver<Summary> {
        self.own.subscribe()
    }

    /// Returns why the present files cannot be used. Empty if they are in use.
    pub fn fault(&self) -> watch::Receiver<String> {
        self.fault.subscribe()
    }

    /// Returns the settings of the public gRPC port.
    pub fn grpc(&self) -> PortTls {
        self.grpc.subscribe()
    }

    /// Returns the settings of the HTTP port.
    pub fn http(&self) -> PortTls {
        self.http.subscribe()
    }

    /// Returns the settings of the connections between nodes.
    pub fn peers(&self) -> PeerTls {
        PeerTls {
            port: self.peer.subscribe(),
            calls: self.calls.subscribe(),
            has_authority: true,
            is_new: false,
            notice_keys: Vec::new(),
            handshakes: None,
        }
    }

    /// Uses new files as soon as they are there, until `close` is cancelled.
    pub fn keep_current(self, metrics: &Arc<Metrics>, close: CancellationToken) -> JoinHandle<()> {
        let follow = self.follow(Arc::clone(metrics));
        spawn_until(close, follow)
    }

    /// Follows the files, and reports how long the certificate is still valid.
    async fn follow(mut self, metrics: Arc<Metrics>) {
        let file = self.files.certificate.display().to_string();
        let days_left = metrics.certificate_days_left.with(&[&file]);
        let mut warned_at = None;
        let mut refused = None;
        loop {
            let (days, ends) = {
                let own = self.own.borrow();
                (own.days_left(), own.ends)
            };
            #[allow(clippy::cast_precision_loss)] // far less than 2^52 days
            days_left.set(days as f64);
            if days <= WARNING_DAYS && warned_at != Some(days) {
                tracing::warn!(file, days, %ends, "the certificate of this node ends soon: renew it with `tidemill cert renew`");
                warned_at = Some(days);
            }
            tokio::select! {
                () = sleep(RELOAD_INTERVAL) => {}
                _ = self.hangup.recv() => {}
            }
            match self.reload().await {
                Ok(is_new) => {
                    refused = None;
                    self.fault.send_replace(String::new());
                    if is_new {
                        let ends = self.own.borrow().ends;
                        tracing::info!(file, %ends, "using a new certificate");
                    }
                }
                Err(error) if refused.as_ref() != Some(&error) => {
                    tracing::error!(%error, "refusing the new certificate, the old one stays in use");
                    self.fault.send_replace(error.to_string());
                    refused = Some(error);
                }
                Err(_) => {}
            }
        }
    }

    /// Uses the files if they have changed. Returns whether they have.
    async fn reload(&mut self) -> Result<bool, FileError> {
        let contents = Contents::read(&self.files).await?;
        if contents == self.contents {
            return Ok(false);
        }
        let settings = contents.settings(&self.files, &self.cluster, self.node)?;
        self.contents = contents;
        self.own.send_replace(settings.own);
        self.grpc.send_replace(settings.grpc);
        self.http.send_replace(settings.http);
        self.peer.send_replace(settings.peer);
        self.calls.send_replace(settings.calls);
        Ok(true)
    }
}

/// The contents of the three files.
#[derive(PartialEq, Eq)]
struct Contents {
    ca: Vec<u8>,
    certificate: Vec<u8>,
    key: Vec<u8>,
}

struct Settings {
    grpc: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    peer: Arc<ServerConfig>,
    calls: Arc<ClientConfig>,
    own: Summary,
}

impl Contents {
    async fn read(files: &TlsFiles) -> Result<Self, FileError> {
        Ok(Self {
            ca: read(&files.ca).await?,
            certificate: read(&files.certificate).await?,
            key: read(&files.key).await?,
        })
    }

    /// Returns the settings for these files, if they fit together and to this node.
    fn settings(
        &self,
        files: &TlsFiles,
        cluster: &str,
        node: NodeId,
    ) -> Result<Settings, FileError> {
        // Another dependency may enable a second provider. Without a choice, rustls would then panic.
        let provider = Arc::new(aws_lc_rs::default_provider());
        let mut roots = RootCertStore::empty();
        let authorities = certificates(&self.ca).map_err(in_file(&files.ca))?;
        for certificate in &authorities {
            roots.add(certificate.clone()).map_err(in_file(&files.ca))?;
        }
        let roots = Arc::new(roots);
        let signed =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(in_file(&files.ca))?;
        let callers: Arc<dyn ClientCertVerifier> = Arc::new(callers::OnlyNodes {
            signed,
            name: any_node_name(cluster),
        });
        let nodes = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .build()
            .map_err(in_file(&files.ca))?;

        let chain = certificates(&self.certificate).map_err(in_file(&files.certificate))?;
        let names = [node_name(cluster, node), any_node_name(cluster)];
        let mut own =
            check(&chain, names, &*nodes, &*callers).map_err(in_file(&files.certificate))?;
        own.ends = x509::end_of_chain(&chain, &authorities).unwrap_or(own.ends);
        let key = PrivateKeyDer::from_pem_slice(&self.key).map_err(|error| {
            let reason = match error {
                pem::Error::NoItemsFound => "contains no private key".to_owned(),
                error => error.to_string(),
            };
            in_file(&files.key)(reason)
        })?;
        type Built<T> = Result<Arc<T>, rustls::Error>;
        let port = |callers: Arc<dyn ClientCertVerifier>, protocols: &[&[u8]]| -> Built<_> {
            let mut config = ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_safe_default_protocol_versions()?
                .with_client_cert_verifier(callers)
                .with_single_cert(chain.clone(), key.clone_key())?;
            config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
            Ok(Arc::new(config))
        };
        let calls = || -> Built<_> {
            let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
                .with_safe_default_protocol_versions()?
                .with_webpki_verifier(nodes)
                .with_client_auth_cert(chain.clone(), key.clone_key())?;
            config.alpn_protocols = vec![b"h2".to_vec()];
            Ok(Arc::new(config))
        };
        let wrong_key = |error: rustls::Error| FileError {
            file: files.key.display().to_string(),
            reason: format!("the key does not fit the certificate: {error}"),
        };
        let anyone = WebPkiClientVerifier::no_client_auth;
        Ok(Settings {
            // HTTP/1.1 only opens the tunnels of agents.
            grpc: port(anyone(), &[b"h2", b"http/1.1"]).map_err(wrong_key)?,
            http: port(anyone(), &[b"h2", b"http/1.1"]).map_err(wrong_key)?,
            peer: port(callers, &[b"h2"]).map_err(wrong_key)?,
            calls: calls().map_err(wrong_key)?,
            own,
        })
    }
}

/// Checks the certificate of this node like other nodes will do, so that a mistake shows here and not there.
fn check(
    chain: &[CertificateDer<'_>],
    names: [String; 2],
    nodes: &dyn ServerCertVerifier,
    callers: &dyn ClientCertVerifier,
) -> Result<Summary, String> {
    let (own, issuers) = chain.split_first().ok_or("contains no certificate")?;
    let now = UnixTime::now();
    for name in names {
        let name = ServerName::try_from(name.as_str())
            .map_err(|_| format!("no certificate can contain {name:?}: {CLUSTER_NAMES}"))?;
        nodes
            .verify_server_cert(own, issuers, &name, &[], now)
            .map_err(explain)?;
    }
    callers
        .verify_client_cert(own, issuers, now)
        .map_err(explain)?;
    Summary::of(own).ok_or_else(|| "cannot be read".into())
}

/// Returns why a certificate is not accepted. Two authorities of one cluster have the same name, so that a certificate
/// of the wrong one looks like one with a bad signature.
fn explain(error: rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "was not issued by an authority in the file `ca`".into(),
        rustls::Error::General(reason) => reason,
        error => error.to_string(),
    }
}

async fn read(file: &Path) -> Result<Vec<u8>, FileError> {
    tokio::fs::read(file).await.map_err(in_file(file))
}

/// Which names a cluster with certificates may have. They become part of a DNS name.
const CLUSTER_NAMES: &str = "use letters, digits and hyphens in cluster_name, at most 63";

/// Reads the certificates of a PEM file.
fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, pem::Error> {
    CertificateDer::pem_slice_iter(pem).collect()
}
