//! Calls between nodes that no client can make. Each is one `impl` of [`PeerCall`], which runs in the same way on the
//! sending node and on another.

mod scope;

use std::{collections::HashMap, sync::Arc};

use futures::future::BoxFuture;
use tidemill_core::Partition;
use tidemill_proto::unary::{self, PEER_PATHS, Unary};
use tidemill_replica::PeerChannel;
use tidemill_types::{NodeId, PartitionId, Scope, limits::WORK_MESSAGE_BYTES_MAX};
use tonic::{Request, Response, Status, body::Body, codegen::http};

pub use self::scope::{SCOPE, forwarded_scope, with_scope};
use crate::{
    Node,
    actor::{PartitionHandle, Supervised},
    checks::{CheckResult, invalid},
    route::{CallKind, Origin},
};

/// A request between nodes. `N` is the `Node` of the crate that answers it.
pub trait PeerCall<N: AsRef<Node> + Send + Sync>: Unary {
    /// `Read` if the sender need not learn that an earlier attempt may have taken effect.
    const KIND: CallKind = CallKind::Write;

    /// Answers the request on this node. `client` is the client on whose behalf it was sent, if any.
    fn serve(
        self,
        node: &Arc<N>,
        client: Option<&Scope>,
    ) -> impl Future<Output = CheckResult<Self::Answer>> + Send;

    /// Lets the leader of a partition answer. After a change of leader, the request is sent again.
    fn ask_leader<D: Supervised>(
        &self,
        node: &Arc<N>,
        partition: &PartitionHandle<D>,
        client: Option<&Scope>,
    ) -> impl Future<Output = Result<Self::Answer, Status>> + Send {
        let local = move |_| self.clone().serve(node, client);
        let remote = move |channel| {
            let request = match client {
                Some(scope) => with_scope(scope, self.clone()),
                None => Request::new(self.clone()),
            };
            send(channel, request)
        };
        N::as_ref(node).on_leader(Origin::Client, Self::KIND, partition, local, remote)
    }

    /// Lets the leader of the catalog answer.
    fn ask_catalog(
        &self,
        node: &Arc<N>,
    ) -> impl Future<Output = Result<Self::Answer, Status>> + Send {
        self.ask_leader(node, &N::as_ref(node).catalog, None)
    }

    /// Lets one member answer, which may be this node. The caller must limit the time.
    fn ask_member(
        self,
        node: &Arc<N>,
        member: NodeId,
    ) -> impl Future<Output = Result<Self::Answer, Status>> + Send {
        async move {
            let replica = &N::as_ref(node).replica;
            if member == replica.node() {
                return Ok(self.serve(node, None).await?);
            }
            let channel = replica.peer_channel(member);
            let channel = channel.ok_or_else(|| Status::unavailable("the node is no member"))?;
            send(channel, Request::new(self)).await
        }
    }
}

/// Sends a request to another node, once.
pub async fn send<M: Unary>(
    channel: PeerChannel,
    request: Request<M>,
) -> Result<M::Answer, Status> {
    let answer = unary::send(channel, request, WORK_MESSAGE_BYTES_MAX).await;
    answer.map(Response::into_inner)
}

impl Node {
    /// Returns the actor of the partition that a request of another node names. The catalog has another type.
    pub fn named_partition(&self, number: u32) -> CheckResult<&PartitionHandle<Partition>> {
        let id = u16::try_from(number).ok().map(PartitionId);
        let partition = id.and_then(|id| self.partition(id));
        partition.ok_or_else(|| invalid("partition", "there is no such partition"))
    }
}

type Answer = BoxFuture<'static, http::Response<Body>>;
type Handler = Box<dyn Fn(http::Request<Body>) -> Answer + Send + Sync>;

/// The handlers of calls between nodes, by their paths.
#[derive(Default)]
pub struct PeerCalls(HashMap<&'static str, Handler>);

impl PeerCalls {
    /// Adds a method.
    #[must_use]
    pub fn with<M, N>(mut self, node: &Arc<N>) -> Self
    where
        M: PeerCall<N>,
        N: AsRef<Node> + Send + Sync + 'static,
    {
        let node = Arc::clone(node);
        let handler = move |request: http::Request<Body>| -> Answer {
            let (node, client) = (Arc::clone(&node), forwarded_scope(request.headers()).ok());
            Box::pin(async move {
                let (node, client) = (&node, client.as_ref());
                let answer = |request: Request<M>| async move {
                    let answer = request.into_inner().serve(node, client).await;
                    Ok(Response::new(answer?))
                };
                unary::serve(request, WORK_MESSAGE_BYTES_MAX, answer).await
            })
        };
        self.0.insert(M::PATH, Box::new(handler));
        self
    }

    /// Returns a method between nodes that has not been added.
    #[must_use]
    pub fn missing(&self) -> Option<&'static str> {
        PEER_PATHS
            .iter()
            .copied()
            .find(|path| !self.0.contains_key(path))
    }

    /// Returns the handler of a path.
    #[must_use]
    pub fn get(&self, path: &str) -> Option<&Handler> {
        self.0.get(path)
    }
}

/// Returns the client of a request that is only sent on behalf of one.
pub fn required(client: Option<&Scope>) -> CheckResult<Scope> {
    let missing = || invalid("metadata", "lacks the scope of the client");
    client.cloned().ok_or_else(missing)
}
