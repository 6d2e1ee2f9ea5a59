//! Replaces `crates/replica/src/network.rs` and its modules. Nodes exchange the same protobuf messages by the same
//! calls and streams, but over simulated links.
//!
//! A link delays messages, and keeps their order only within a stream of appended entries. It can lose messages; the
//! call then fails after some time, like a connection that keep-alive gives up. A link can be cut in one direction or
//! both.

mod append;
mod client;
mod links;
mod serve;
#[path = "../../replica/src/network/session.rs"]
mod session;
#[allow(dead_code)]
#[path = "../../replica/src/network/wire.rs"]
mod wire;

use std::sync::Arc;

use openraft::RaftNetworkFactory;
use tidemill_types::PartitionId;

use self::client::{Client, Use};
pub(crate) use self::{
    links::{Body, Identity, Links, Request},
    serve::Server,
};
use crate::{
    raft::{Peer, Types},
    shared::Shared,
};

/// Creates the clients of one partition.
#[derive(Clone)]
pub(crate) struct Network {
    group: PartitionId,
    node: Identity,
    links: Arc<Links>,
    shared: Arc<Shared>,
}

impl Network {
    pub fn new(group: PartitionId, node: Identity, links: Arc<Links>, shared: Arc<Shared>) -> Self {
        Self {
            group,
            node,
            links,
            shared,
        }
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    fn client(&self, target: u64, peer: &Peer, purpose: Use) -> Client {
        Client {
            group: self.group,
            node: self.node,
            target: Identity::of(target, peer),
            purpose,
            links: Arc::clone(&self.links),
            shared: Arc::clone(&self.shared),
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Client {
        self.client(target, peer, Use::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &Peer) -> Client {
        self.client(target, peer, Use::Heartbeat)
    }
}
