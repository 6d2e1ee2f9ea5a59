//! The connections to other nodes, and the identity that each call contains.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tidemill_proto::peer::v1::peer_service_client::PeerServiceClient;
use tidemill_types::{DirectoryId, NodeId, level::Feature};
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataMap, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

use super::{
    admission::PeerConnection,
    heartbeat::{Due, Hub},
    tls::{Connector, PeerTls, Plain, any_node_name, node_name},
};
use crate::{
    PeerStats,
    callers::Callers,
    limits::{CONNECT_TIMEOUT, HEARTBEATS_WAITING_MAX, KEEP_ALIVE, PEER_MESSAGE_BYTES_MAX},
    raft::Peer,
    reach::Reach,
    standing,
    tasks::Tasks,
};

const CLUSTER: &str = "tidemill-cluster";
const NODE: &str = "tidemill-node";
const DIRECTORY: &str = "tidemill-directory";
const TO: &str = "tidemill-to";
const TO_DIRECTORY: &str = "tidemill-to-directory";
/// The origin of the caller's cluster, or of the receiver's cluster if that is another one.
const ORIGIN: &str = "tidemill-origin";
/// The random number of the caller's process. In the answer to `Status`, that of the receiver.
pub(crate) const PROCESS: &str = "tidemill-process";

/// A connection to another node that adds this node's identity to each call. Use it as the channel of any gRPC client.
pub type PeerChannel = InterceptedService<Channel, PeerIdentity>;

pub(crate) type PeerClient = PeerServiceClient<PeerChannel>;

/// Adds the caller and the intended receiver to each call, both with node id and data directory. The receiver uses its
/// own identity to reject calls from other clusters, and calls for another node or directory.
#[derive(Clone)]
pub struct PeerIdentity {
    cluster: MetadataValue<Ascii>,
    /// The origin of the cluster. 0 until this node knows it. All clones share it.
    origin: Arc<AtomicU64>,
    node: MetadataValue<Ascii>,
    directory: MetadataValue<Ascii>,
    process: MetadataValue<Ascii>,
    to: Option<[MetadataValue<Ascii>; 2]>,
}

impl PeerIdentity {
    /// Creates the identity of this node. Returns `None` if the cluster's name is not printable ASCII.
    #[must_use]
    pub fn new(cluster: &str, node: NodeId, directory: DirectoryId) -> Option<Self> {
        Some(Self {
            cluster: MetadataValue::try_from(cluster).ok()?,
            origin: Arc::default(),
            node: MetadataValue::from(node.0),
            directory: MetadataValue::from(directory.0),
            process: MetadataValue::from(0_u64),
            to: None,
        })
    }

    /// Adds the random number of this process, by which other nodes tell it from a clone.
    #[must_use]
    pub fn in_process(mut self, process: u64) -> Self {
        self.process = process.into();
        self
    }

    fn to(&self, node: u64, directory: DirectoryId) -> Self {
        Self {
            to: Some([node, directory.0].map(MetadataValue::from)),
            ..self.clone()
        }
    }

    /// Checks the cluster and the intended receiver. Returns the id of the caller.
    fn check(&self, metadata: &MetadataMap) -> Result<u64, Status> {
        match metadata.get(CLUSTER) {
            None => {
                return Err(Status::unauthenticated(
                    "this port is for nodes of the cluster: metadata tidemill-cluster is missing",
                ));
            }
            Some(cluster) if cluster != self.cluster => {
                return Err(Status::permission_denied("this node is of another cluster"));
            }
            Some(_) => {}
        }
        let (node, _) = caller(metadata)?;
        match metadata.get(TO) {
            Some(to) if to != self.node => Err(Status::permission_denied(format!(
                "this is node {}",
                self.node.to_str().unwrap_or("?")
            ))),
            _ => Ok(node),
        }
    }

    /// Checks that the caller does not belong to another cluster with the same name. A restored cluster is another one.
    fn check_origin(&self, metadata: &MetadataMap) -> Result<(), Status> {
        let own = self.origin.load(Relaxed);
        let callers = number(metadata, ORIGIN).unwrap_or_default();
        if own == 0 || callers == 0 || own == callers {
            return Ok(());
        }
        let node = self.node.to_str().unwrap_or("?");
        let cluster = self.cluster.to_str().unwrap_or("?");
        let why = standing::of_another_cluster(node, cluster);
        let mut status = Status::permission_denied(why);
        let metadata = status.metadata_mut();
        metadata.insert(ORIGIN, own.into());
        metadata.insert(NODE, self.node.clone());
        Err(status)
    }

    /// Returns the check for the peer port. It rejects calls from other clusters, calls from a node that the
    /// connection's certificate does not name, and calls for another node or data directory. If the caller expects
    /// another directory, the answer comes from `on_lost`: this node may have lost that directory, and must not answer as if
    /// it still had it. `callers` learns of calls from other clusters with the same name.
    pub(crate) fn guard(
        self,
        callers: Arc<Callers>,
        on_lost: impl Fn() -> Status + Clone + Send + Sync + 'static,
    ) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone + Send + Sync + 'static {
        move |request| {
            let metadata = request.metadata();
            let node = self.check(metadata)?;
            let connection = PeerConnection::of(&request);
            if connection.is_some_and(|connection| !connection.certificate.allows(node)) {
                return Err(Status::permission_denied(format!(
                    "the certificate of the caller is not for node {node}"
                )));
            }
            // Checked before the directories: after a restore, those differ too, but nobody has lost anything.
            self.check_origin(metadata).inspect_err(|_| {
                if let Some(connection) = connection {
                    callers.note(NodeId(node), connection.address);
                }
            })?;
            if metadata
                .get(TO_DIRECTORY)
                .is_none_or(|to| to == self.directory)
            {
                return Ok(request);
            }
            Err(on_lost())
        }
    }
}

/// Returns the node id and the data directory of the caller.
pub(crate) fn caller(metadata: &MetadataMap) -> Result<(u64, DirectoryId), Status> {
    number(metadata, NODE)
        .zip(number(metadata, DIRECTORY))
        .map(|(node, directory)| (node, DirectoryId(directory)))
        .ok_or_else(|| {
            Status::unauthenticated("metadata tidemill-node or tidemill-directory is missing")
        })
}

/// Returns whether the caller has used the address that the list of members has for this node.
pub(crate) fn is_to_member(metadata: &MetadataMap) -> bool {
    metadata.contains_key(TO)
}

/// Returns the process that a call or an answer names. Older releases name none.
pub(crate) fn process_of(metadata: &MetadataMap) -> Option<u64> {
    number(metadata, PROCESS).filter(|process| *process != 0)
}

fn number(metadata: &MetadataMap, name: &str) -> Option<u64> {
    metadata.get(name)?.to_str().ok()?.parse().ok()
}

/// If a node has rejected a call because it belongs to another cluster with the same name, returns the id of the node.
pub(crate) fn node_of_another_cluster(status: &Status) -> Option<u64> {
    let metadata = status.metadata();
    number(metadata, ORIGIN).and_then(|_| number(metadata, NODE))
}

impl fmt::Debug for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerIdentity")
            .field("cluster", &self.cluster)
            .field("origin", &self.origin)
            .field("node", &self.node)
            .field("directory", &self.directory)
            .field("process", &self.process)
            .field("to", &self.to)
            .finish()
    }
}

impl Interceptor for PeerIdentity {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert(CLUSTER, self.cluster.clone());
        metadata.insert(NODE, self.node.clone());
        metadata.insert(DIRECTORY, self.directory.clone());
        if !metadata.contains_key(PROCESS) {
            metadata.insert(PROCESS, self.process.clone());
        }
        let origin = self.origin.load(Relaxed);
        if origin != 0 {
            metadata.insert(ORIGIN, origin.into());
        }
        if let Some([node, directory]) = &self.to {
            metadata.insert(TO, node.clone());
            metadata.insert(TO_DIRECTORY, directory.clone());
        }
        Ok(request)
    }
}

/// Counts the messages to one other node.
#[derive(Default)]
pub(crate) struct LinkCounters {
    pub appends: AtomicU64,
    pub heartbeats: AtomicU64,
    pub failures: AtomicU64,
}

/// The connections to one other node.
pub(crate) struct Link {
    pub target: u64,
    address: String,
    directory: DirectoryId,
    /// The connection for Raft.
    channel: PeerChannel,
    /// The connection for the server's services. It is separate, so that no heartbeat waits behind a long answer.
    pub calls: PeerChannel,
    /// The connection for streams that clients read as slowly as they like.
    pub watches: PeerChannel,
    /// Heartbeats to send. One message can contain those of several partitions.
    pub heartbeats: mpsc::Sender<Due>,
    pub counters: Arc<LinkCounters>,
    /// The connections that have replaced these, because the node has another address.
    successor: OnceLock<Arc<Link>>,
}

impl Link {
    /// Returns the connections to the newest address of the same node.
    pub fn newest(mut self: &Arc<Self>) -> Arc<Self> {
        while let Some(successor) = self.successor.get() {
            self = successor;
        }
        Arc::clone(self)
    }

    pub fn client(&self) -> PeerClient {
        member_client(self.channel.clone())
    }
}

/// Creates a client for this crate's own service.
pub(crate) fn member_client(channel: PeerChannel) -> PeerClient {
    PeerServiceClient::new(channel)
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
}

/// Ends a call after `limit`. The timeout of a request begins only when there is a connection. Until then, the request waits
/// behind all earlier ones, and each of them tries to connect.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let answer = tokio::time::timeout(limit, call).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("it did not answer in time")))
}

/// The connections to all other nodes, each made when it is first used.
pub(crate) struct Peers {
    node: NodeId,
    identity: PeerIdentity,
    tls: Option<PeerTls>,
    heartbeat: Duration,
    tasks: Tasks,
    /// The runtime of Raft.
    raft: Handle,
    /// The runtime of the server's services and of their callers.
    calls: Handle,
    links: Mutex<BTreeMap<u64, Arc<Link>>>,
    plain: watch::Sender<Option<bool>>,
    /// Addresses that replace those of the members, by node id.
    moved: BTreeMap<u64, String>,
    /// Which nodes do not answer.
    pub reach: Reach,
}

impl Peers {
    /// Creates an empty list of connections. Must be called on Raft's runtime.
    pub fn new(
        node: NodeId,
        identity: PeerIdentity,
        tls: Option<PeerTls>,
        heartbeat: Duration,
        tasks: Tasks,
        calls: Handle,
    ) -> Self {
        Self {
            node,
            identity,
            tls,
            heartbeat,
            tasks,
            raft: Handle::current(),
            calls,
            links: Mutex::new(BTreeMap::new()),
            plain: watch::Sender::new(None),
            moved: BTreeMap::new(),
            reach: Reach::default(),
        }
    }

    /// Uses these addresses instead of those in the list of members.
    pub fn at(self, moved: BTreeMap<u64, String>) -> Self {
        Self { moved, ..self }
    }

    pub fn node(&self) -> u64 {
        self.node.0
    }

    /// Returns whether connections without TLS are allowed. `None` if the configuration alone decides that.
    pub fn plain(&self) -> Option<Plain> {
        let tls = self.tls.as_ref()?;
        tls.is_new.then(|| self.plain.subscribe())
    }

    /// Sets the level of the cluster, or `None` if this node has no data. From `Feature::ProvenPeers` on, all nodes use TLS if
    /// one does. So does a node that has started without data, even while it receives old entries: a stranger could
    /// otherwise give it a catalog, or create the first administrator.
    pub fn set_level(&self, level: Option<u32>) {
        let is_old = level.is_some_and(|level| level < Feature::ProvenPeers.level());
        self.plain.send_if_modified(|known| {
            let may_be_plain = Some(is_old && *known != Some(false));
            let is_changed = *known != may_be_plain;
            *known = may_be_plain;
            is_changed
        });
    }

    /// Sets the origin of the cluster, which all further calls name.
    pub fn set_origin(&self, origin: DirectoryId) {
        self.identity.origin.store(origin.0, Relaxed);
    }

    /// Returns a new connection to `address`. With TLS, only `node` may answer there, or any node of the cluster if
    /// that is `None`.
    pub fn channel_to_address(
        &self,
        address: &str,
        node: Option<NodeId>,
    ) -> Result<PeerChannel, tonic::transport::Error> {
        Ok(InterceptedService::new(
            self.connect_lazily(address, node, WINDOWS)?,
            self.identity.clone(),
        ))
    }

    /// Returns the connections to a node, and creates them if necessary.
    pub fn link(&self, target: u64, peer: &Peer) -> Arc<Link> {
        let address = self.moved.get(&target).unwrap_or(&peer.peer);
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(link) = links.get(&target)
            && (&link.address, link.directory) == (address, peer.directory)
        {
            return Arc::clone(link);
        }
        // A connection runs on the runtime on which it is created. The first caller is often a gateway, so select the
        // right runtime here.
        let connect = |on: &Handle, windows| {
            let _on = on.enter();
            // The address was checked when the member was added. If an invalid address gets here anyway, calls fail as
            // if no node listened there.
            let channel = self
                .connect_lazily(address, Some(NodeId(target)), windows)
                .unwrap_or_else(|_| Endpoint::from_static("http://127.0.0.1:0").connect_lazy());
            InterceptedService::new(channel, self.identity.to(target, peer.directory))
        };
        let (channel, calls) = (connect(&self.raft, WINDOWS), connect(&self.calls, WINDOWS));
        let watches = connect(&self.calls, WATCH_WINDOWS);
        let _raft = self.raft.enter();
        let (heartbeats, due) = mpsc::channel(HEARTBEATS_WAITING_MAX);
        let counters = Arc::new(LinkCounters::default());
        let hub = Hub::new(
            member_client(channel.clone()),
            due,
            self.heartbeat,
            Arc::clone(&counters),
        );
        self.tasks.spawn(hub.run());
        let link = Arc::new(Link {
            target,
            address: address.clone(),
            directory: peer.directory,
            channel,
            calls,
            watches,
            heartbeats,
            counters,
            successor: OnceLock::new(),
        });
        let old = links.insert(target, Arc::clone(&link));
        // With another data directory, it is another node, which knows nothing of what the old one has confirmed.
        if let Some(old) = old.filter(|old| old.directory == link.directory) {
            let _ = old.successor.set(Arc::clone(&link));
        }
        link
    }

    fn connect_lazily(
        &self,
        address: &str,
        node: Option<NodeId>,
        windows: Windows,
    ) -> Result<Channel, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            // If the network is cut, the only sign is that no data arrives any more.
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true)
            // Late answers to cancelled calls count as errors, so one client could close the connection for all.
            .http2_max_local_error_reset_streams(None::<usize>)
            .initial_stream_window_size(windows.stream)
            .initial_connection_window_size(windows.connection);
        let Some(tls) = &self.tls else {
            return Ok(endpoint.connect_lazy());
        };
        let cluster = self.identity.cluster.to_str().unwrap_or_default();
        Ok(endpoint.connect_with_connector_lazy(Connector {
            calls: tls.calls.clone(),
            name: node.map_or_else(|| any_node_name(cluster), |node| node_name(cluster, node)),
            plain: self.plain(),
        }))
    }

    /// Drops all connections. Those that are still in use close after their last use.
    pub fn clear(&self) {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.clear();
    }

    pub fn stats(&self) -> Vec<PeerStats> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links
            .values()
            .map(|link| PeerStats {
                id: NodeId(link.target),
                appends_sent: link.counters.appends.load(Relaxed),
                heartbeats_sent: link.counters.heartbeats.load(Relaxed),
                failures: link.counters.failures.load(Relaxed),
                silence: self.reach.silence_of(NodeId(link.target)),
                // Only the partitions know the lag.
                ..PeerStats::default()
            })
            .collect()
    }
}

/// Sizes of the HTTP/2 windows, in bytes.
#[derive(Clone, Copy)]
struct Windows {
    stream: u32,
    connection: u32,
}

/// A normal append message is smaller, so it is sent without waiting for the receiver.
const WINDOWS: Windows = Windows {
    stream: 4 * 1024 * 1024,
    connection: 16 * 1024 * 1024,
};
/// An unread stream keeps its part of the connection's window. This one has room for 131,000, more than a node accepts.
const WATCH_WINDOWS: Windows = Windows {
    stream: 16 * 1024,
    connection: i32::MAX.unsigned_abs(),
};

#[cfg(test)]
mod tests {
    use tidemill_proto::peer::v1::StatusRequest;
    use tokio::runtime::{Builder, Runtime};
    use tonic::Code;

    use super::*;

    fn runtime() -> Runtime {
        let mut builder = Builder::new_multi_thread();
        builder
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("threads")
    }

    #[tokio::test]
    async fn link_leads_to_the_new_address_of_the_same_node() {
        let identity = PeerIdentity::new("test", NodeId(1), DirectoryId(1)).expect("ASCII");
        let (heartbeat, tasks) = (Duration::from_millis(10), Tasks::default());
        let peers = Peers::new(
            NodeId(1),
            identity,
            None,
            heartbeat,
            tasks,
            Handle::current(),
        );
        let links = [(1, 2), (2, 2), (3, 2), (4, 9)].map(|(port, directory)| {
            let peer = Peer {
                peer: format!("127.0.0.1:{port}"),
                directory: DirectoryId(directory),
                ..Peer::default()
            };
            peers.link(2, &peer)
        });
        assert_eq!(links[0].newest().address, "127.0.0.1:3");
    }

    #[tokio::test]
    async fn only_a_node_that_starts_with_an_old_level_speaks_without_tls() {
        let new = Some(Feature::ProvenPeers.level());
        for (levels, may_be_plain) in [
            ([Some(0), Some(1)], true),
            ([Some(0), new], false),
            ([None, None], false),
            ([None, Some(0)], false),
        ] {
            let identity = PeerIdentity::new("test", NodeId(1), DirectoryId(1)).expect("ASCII");
            let (heartbeat, tasks) = (Duration::from_millis(10), Tasks::default());
            let peers = Peers::new(
                NodeId(1),
                identity,
                None,
                heartbeat,
                tasks,
                Handle::current(),
            );
            for level in levels {
                peers.set_level(level);
            }
            assert_eq!(*peers.plain.borrow(), Some(may_be_plain), "{levels:?}");
        }
    }

    #[test]
    fn raft_connection_uses_the_runtime_of_raft() {
        let (raft, gateways, other) = (runtime(), runtime(), runtime());
        let identity = PeerIdentity::new("test", NodeId(1), DirectoryId(1)).expect("ASCII");
        let peers = raft.block_on(async {
            let calls = gateways.handle().clone();
            let heartbeat = Duration::from_millis(10);
            let tasks = Tasks::default();
            Peers::new(NodeId(1), identity, None, heartbeat, tasks, calls)
        });
        // No node listens at this address.
        let peer = Peer {
            peer: "127.0.0.1:1".into(),
            ..Peer::default()
        };
        let link = other.block_on(async { peers.link(2, &peer) });
        drop((gateways, other));
        let ask = |channel: &PeerChannel| {
            let mut client = member_client(channel.clone());
            let answer = raft.block_on(client.status(StatusRequest {}));
            answer.expect_err("no node listens there").code()
        };
        assert_eq!(ask(&link.channel), Code::Unavailable);
        assert_ne!(
            ask(&link.calls),
            Code::Unavailable,
            "this connection ended with the runtime of the gateways"
        );
    }
}
