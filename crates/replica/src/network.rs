//! The network between nodes. A node has up to three connections to each other node: for Raft, for the server's own
//! services, and for the streams of clients.
//!
//! In the Raft connection, each partition has its own append stream. A single stream for all partitions would save
//! nothing, because HTTP/2 already combines streams, and one slow partition would delay the others. Heartbeats of
//! several partitions to one node share messages.

mod accept;
mod admission;
mod append;
mod client;
mod dial;
pub mod fuzz;
mod heartbeat;
mod link;
mod notice;
mod preface;
mod proxy;
mod returning;
mod serve;
mod session;
mod snapshot;
mod tls;
mod unfinished;
mod wire;

use std::{path::Path, sync::Arc};

use openraft::RaftNetworkFactory;
use tidemill_types::PartitionId;

use self::client::{Client, Use};
pub(crate) use self::{
    accept::accept_nodes,
    admission::{PeerConnection, members_only, recent_members_only},
    link::{PROCESS, Peers, caller, member_client, node_of_another_cluster, process_of, within},
    notice::Notice,
    returning::journals_differ,
    serve::PeerServer,
    tls::CallerCertificate,
};
pub use self::{
    accept::{Connection, PortTls, SendsProxyHeader, accept_connections},
    link::{PeerChannel, PeerIdentity},
    notice::NoticeKey,
    preface::PrefaceTimeout,
    tls::{PeerTls, any_node_name, node_name},
};
use crate::{
    raft::{Peer, Types},
    replica_id::node_of,
    shared::Shared,
};

/// Creates the clients with which one partition calls the other nodes.
#[derive(Clone)]
pub(crate) struct Network {
    group: PartitionId,
    peers: Arc<Peers>,
    shared: Arc<Shared>,
    dir: Arc<Path>,
}

impl Network {
    /// The files of snapshots are created below `dir`.
    pub fn new(group: PartitionId, peers: Arc<Peers>, shared: Arc<Shared>, dir: Arc<Path>) -> Self {
        Self {
            group,
            peers,
            shared,
            dir,
        }
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    fn client(&self, target: u64, node: &Peer, purpose: Use) -> Client {
        Client {
            group: self.group,
            node: self.peers.node(),
            target,
            link: self.peers.link(node_of(target).0, node),
            purpose,
            shared: Arc::clone(&self.shared),
            dir: Arc::clone(&self.dir),
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Peer) -> Client {
        self.client(target, node, Use::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> Client {
        self.client(target, node, Use::Heartbeat)
    }
}
