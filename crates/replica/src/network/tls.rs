//! TLS between nodes.
//!
//! Certificates name nodes, not addresses, so a node can move. The caller asks for exactly the node that it means,
//! wherever that lives. The peer port requires a certificate of the cluster's CA, and each call must come from the node
//! that this certificate names.

use std::{
    fmt, io,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use rustls::{
    ClientConfig,
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName},
    server::ParsedCertificate,
};
use tidemill_types::NodeId;
use tokio::{runtime::Handle, sync::watch};
use tokio_rustls::TlsConnector;
use tonic::{codegen::Service, transport::Uri};

use super::{
    accept::{Duplex, PortTls},
    dial::connect,
    notice::NoticeKey,
};

/// Returns the name that only the certificate of this node may hold.
#[must_use]
pub fn node_name(cluster: &str, node: NodeId) -> String {
    format!("node-{node}.{cluster}.tidemill.internal")
}

/// Returns the name that the certificates of all nodes hold. A node that joins the cluster asks for it, because it does
/// not know yet which node will answer.
#[must_use]
pub fn any_node_name(cluster: &str) -> String {
    format!("node.{cluster}.tidemill.internal")
}

/// The TLS settings for connections between nodes. New connections use the latest ones.
#[derive(Clone)]
pub struct PeerTls {
    /// Settings of the peer port. They must require a certificate of the cluster's CA.
    pub port: PortTls,
    /// Settings of the connections to other nodes.
    pub calls: watch::Receiver<Arc<ClientConfig>>,
    /// Whether an authority signs the certificates. Otherwise, the nodes prove that they have a common key.
    pub has_authority: bool,
    /// Nodes with the same configuration but an older release do not use TLS. They are tolerated if this node has started
    /// with data from before the level of `Feature::ProvenPeers`, until the cluster has that level.
    pub is_new: bool,
    /// With these keys, a restored cluster and the old one recognise each other although their certificates differ.
    pub notice_keys: Vec<NoticeKey>,
    /// The runtime for the handshakes of the peer port, which any stranger can cause. With `None`, they delay Raft.
    pub handshakes: Option<Handle>,
}

/// Whether this node still speaks to others without TLS, because they may have an older release. `None` until the node
/// knows the level of its cluster.
pub(crate) type Plain = watch::Receiver<Option<bool>>;

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls").finish_non_exhaustive()
    }
}

/// Connects to an address, and accepts only a node with this name there.
pub(super) struct Connector {
    pub(super) calls: watch::Receiver<Arc<ClientConfig>>,
    pub(super) name: String,
    /// `None` if TLS is always needed.
    pub(super) plain: Option<Plain>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Duplex>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = TlsConnector::from(Arc::clone(&self.calls.borrow()));
        let name = self.name.clone();
        let plain = self.plain.clone();
        Box::pin(async move {
            let name = ServerName::try_from(name).map_err(io::Error::other)?;
            let address = uri.authority().map_or("", |authority| authority.as_str());
            let connected = connector.connect(name, connect(address).await?).await;
            let may_be_plain = plain.is_some_and(|plain| *plain.borrow() == Some(true));
            let stream: Box<dyn Duplex> = match connected {
                // An older release has answered the greeting of TLS with an error.
                Err(_) if may_be_plain => Box::new(connect(address).await?),
                connected => Box::new(connected?),
            };
            Ok(TokioIo::new(stream))
        })
    }
}

/// The certificate with which another node has connected to the peer port. Empty without TLS.
pub(crate) struct CallerCertificate(Option<Presented>);

struct Presented {
    cluster: String,
    certificate: CertificateDer<'static>,
    /// The node that the certificate names. The first call on the connection fills this in: it says which node it is
    /// from, and that is either true or false for the whole connection.
    node: OnceLock<Option<u64>>,
}

impl CallerCertificate {
    pub fn new(cluster: &str, certificate: Option<CertificateDer<'static>>) -> Self {
        Self(certificate.map(|certificate| Presented {
            cluster: cluster.to_owned(),
            certificate,
            node: OnceLock::new(),
        }))
    }

    /// Returns whether a call on this connection can be from this node.
    pub fn allows(&self, node: u64) -> bool {
        let Some(presented) = &self.0 else {
            return true;
        };
        let named = presented
            .node
            .get_or_init(|| presented.names(node).then_some(node));
        *named == Some(node)
    }
}

impl Presented {
    fn names(&self, node: u64) -> bool {
        let name = ServerName::try_from(node_name(&self.cluster, NodeId(node)));
        let certificate = ParsedCertificate::try_from(&self.certificate);
        name.is_ok_and(|name| {
            certificate.is_ok_and(|certificate| verify_server_name(&certificate, &name).is_ok())
        })
    }
}
