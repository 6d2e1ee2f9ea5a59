//! How a request with one answer reaches its handler, and the leader that decides it.
//!
//! Each method is a type of request with an `impl` of [`Call`], or of [`Handle`] if no leader answers it or if it needs
//! its own way to the leader. gRPC, REST and webhooks all call [`answer`].

use std::{
    future::{pending, ready},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use prost::Message as _;
use tidemill_access::{self as access, Access, Credential, SignedIn};
use tidemill_api::{ITEM_BYTES, Method};
use tidemill_core::Decider;
use tidemill_leader::{
    actor::{AskError, PartitionHandle, Supervised},
    checks::{CheckResult, Checks, invalid},
    peer::with_scope,
    processor,
    route::{CallKind, Origin},
    scoped::Scoped,
    turns::{Party, no_place, party},
};
use tidemill_proto::unary;
use tidemill_replica::PeerChannel;
use tidemill_rows::table::Message;
use tidemill_shares::{Share, Shares};
use tidemill_steps::work::WorkerGateway;
use tidemill_types::{
    PartitionId, Permissions, Scope, Timestamp,
    limits::{ANSWER_BYTES_MAX, FLOW_DOCUMENT_BYTES_MAX, GRPC_REQUEST_BYTES_MAX},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Response, Status, metadata::MetadataMap};
use tracing::Instrument as _;

use super::GatewayState;

/// Maximum size of a request of methods that never need a large one.
pub const SMALL_REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of a request to the catalog. Its leader handles the requests of all tenants one after the other.
const CATALOG_REQUEST_BYTES_MAX: usize = 2 * FLOW_DOCUMENT_BYTES_MAX;

/// The caller of a request, and the part of this node that answers it.
#[derive(Clone)]
pub struct Caller<G = Arc<GatewayState>> {
    pub gateway: G,
    pub origin: Origin,
    pub scope: Scope,
    /// The caller's token, which is checked again while a call lasts. `None` if another node does that.
    pub credential: Option<Credential>,
    /// When the caller's token expires. `None` means never, or that another node has checked the token.
    pub expires_at: Option<Timestamp>,
    /// Name of the caller's token, if it comes from a login. `None` if another node has checked the token.
    pub login: Option<Arc<str>>,
    /// The memory that the request uses, if it is large.
    pub memory: Memory,
    /// Nobody polls the call while its client reads nothing, because it is part of a stream.
    pub may_pause: bool,
    /// The task has already named whose turns it takes, because the scope stands for many strangers.
    pub has_party: bool,
}

impl<G: Clone> Caller<G> {
    pub fn new(gateway: G, origin: Origin, signed_in: SignedIn) -> Self {
        let SignedIn {
            scope,
            credential,
            expires_at,
            login,
        } = signed_in;
        Self {
            gateway,
            origin,
            scope,
            credential,
            expires_at,
            login,
            memory: Memory::default(),
            may_pause: false,
            has_party: false,
        }
    }

    /// Checks that the caller has the permissions for a method in some environment. If that is not every environment,
    /// returns the caller for this call, which sees only the flows and executions there.
    pub fn admitted(
        &self,
        path: &str,
        permissions: [Option<&str>; 2],
    ) -> Result<Option<Self>, Status> {
        let permissions = || permissions.into_iter().flatten();
        for permission in permissions() {
            access::check_somewhere(&self.scope, path, permission)?;
        }
        Ok(self.scope.environments.is_some().then(|| {
            let mut limited = self.clone();
            let needed = permissions().filter_map(Permissions::named);
            limited.scope.needed = needed.fold(Permissions::default(), Permissions::and);
            limited
        }))
    }
}

impl<G: Gateway> Caller<G> {
    /// Fails if the caller has lost its token or a permission since the call began. A method that waits must call this before it
    /// changes something.
    pub(crate) fn check_again<M: Method>(&self) -> Result<(), Status> {
        self.gateway
            .access()
            .check_again(self.credential, M::PATH, M::PERMISSION)
    }
}

impl Caller {
    /// Runs something that computes when it is this caller's turn, outside of the threads that answer requests.
    pub async fn compute<T>(&self, work: impl FnOnce() -> CheckResult<T>) -> CheckResult<T> {
        self.gateway.computing.run(&self.scope, work).await
    }

    /// Counts the memory of a message with very many headers and attachments, or rejects it. Keep the result while the
    /// call keeps the message.
    pub(crate) fn hold_names(&self, message: &Message) -> CheckResult<Option<Share<Party>>> {
        crate::unread::hold(
            &self.gateway.waiting_requests,
            &self.scope,
            bytes_of_names(message),
        )
    }

    /// Sends a request to the same method of the leader's node.
    pub(super) async fn forward<M: Method>(
        &self,
        channel: PeerChannel,
        request: M,
    ) -> Result<M::Answer, Status> {
        if !self.may_pause && !processor::has_turn() {
            return forward(channel, &self.scope, request).await;
        }
        // An unread answer would block the connection for all tenants, so a task of its own reads it.
        let (scope, memory) = (self.scope.clone(), self.gateway.paused_answers.clone());
        let read = async move {
            let answer = forward(channel, &scope, request).await?;
            hold::<M>(&memory, &scope, &answer).map(|share| (answer, share))
        };
        let read = AbortOnDropHandle::new(tokio::spawn(read.in_current_span()));
        read.await
            .map_err(|_| AskError::Unknown)?
            .map(|(answer, _)| answer)
    }
}

/// Returns the memory that headers and attachments need besides their content, or 0 if that is less than a small request.
fn bytes_of_names(message: &Message) -> usize {
    const NAMES_FREE: usize = 512;
    match message.headers.len() + message.attachments.len() {
        0..=NAMES_FREE => 0,
        count => count * ITEM_BYTES,
    }
}

/// Counts the memory of an answer that has to wait, or rejects it.
pub(crate) fn hold<M: Method>(
    memory: &Shares<Party>,
    scope: &Scope,
    answer: &M::Answer,
) -> Result<Option<Share<Party>>, Status> {
    match crate::unread::hold(memory, scope, answer.encoded_len()) {
        Err(error) if M::IS_WRITE => Err(error.after_commit().into()),
        held => Ok(held?),
    }
}

/// Returns [`no_place`] as a status.
pub(crate) fn overloaded() -> Status {
    no_place().into()
}

/// The part of a node that answers a request.
pub trait Gateway: Clone + Send + Sync + 'static {
    /// Returns what decides whether a call may continue.
    fn access(&self) -> &Arc<Access>;
}

impl Gateway for Arc<GatewayState> {
    fn access(&self) -> &Arc<Access> {
        &self.node.access
    }
}

impl Gateway for Arc<WorkerGateway> {
    fn access(&self) -> &Arc<Access> {
        &self.node().access
    }
}

/// The memory that the present message of a request uses.
#[derive(Clone, Default)]
pub struct Memory(Arc<Used>);

#[derive(Default)]
struct Used {
    /// Only a large message has a share.
    share: Mutex<Option<Share<Party>>>,
    bytes: AtomicUsize,
}

impl Memory {
    /// Returns the memory, because nobody needs the message any more.
    pub fn release(&self) {
        self.set(None);
    }

    pub(crate) fn set(&self, share: Option<Share<Party>>) {
        let mut held = self.0.share.lock().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::replace(&mut *held, share);
        drop(held);
        drop(before);
    }

    /// Returns the size in which the message has arrived from a client by gRPC.
    pub(crate) fn bytes(&self) -> usize {
        self.0.bytes.load(Relaxed)
    }

    pub(crate) fn set_bytes(&self, bytes: usize) {
        self.0.bytes.store(bytes, Relaxed);
    }
}

/// A method with one request and one answer. Only [`answer`] calls it, after its checks.
pub trait Handle: Method {
    /// The part of the node that the method needs.
    type Gateway: Gateway;
    /// Maximum size of a request in bytes.
    const BYTES_MAX: usize = GRPC_REQUEST_BYTES_MAX;

    /// Adds what the request may leave to the headers of its call. Rejects what only a node may set.
    fn receive(&mut self, _: &MetadataMap, _: Origin) -> CheckResult<()> {
        Ok(())
    }

    /// Returns a permission that this request needs besides that of its method.
    fn also_needs(&self) -> Option<&'static str> {
        None
    }

    /// Returns the permission that the caller needs until the answer, if the call waits for something that happens later.
    /// Such a call ends as soon as the caller loses it.
    fn waits_with(&self, _: &Scope) -> Option<&'static str> {
        None
    }

    /// Answers the request.
    fn handle(
        self,
        caller: &Caller<Self::Gateway>,
    ) -> impl Future<Output = Result<Self::Answer, Status>> + Send;
}

/// A method that the leader of one partition answers.
pub trait Call: Method {
    /// The decider of the partition.
    type Decider: Supervised;
    /// What [`check`](Self::check) has read from the request.
    type Checked: Send + Sync;

    /// See [`Handle::also_needs`].
    fn also_needs(&self) -> Option<&'static str> {
        None
    }

    /// Checks the request without the leader, and finds its partition.
    fn check<'a>(&mut self, caller: &'a Caller) -> impl Future<Output = Found<'a, Self>> + Send;

    /// Answers the request on the leader. After a change of leader, this runs again on the next one.
    fn serve(
        &self,
        checked: &Self::Checked,
        leader: Leader<'_, Self::Decider>,
    ) -> impl Future<Output = CheckResult<Self::Answer>> + Send;

    /// Completes the answer on the node that the client has called.
    fn finish(
        &self,
        _: &Self::Checked,
        _: &Caller,
        answer: Result<Self::Answer, Status>,
    ) -> impl Future<Output = Result<Self::Answer, Status>> + Send {
        ready(answer)
    }
}

/// The partition that a request is for, and what was read from the request.
pub type Found<'a, C> = Result<
    (
        &'a PartitionHandle<<C as Call>::Decider>,
        <C as Call>::Checked,
    ),
    Status,
>;

/// Answers a request, if the caller may send it. A method that sends other requests passes its own caller on. So they
/// need the same permissions as when the client sends them itself; `parts.rs` has the few exceptions.
pub async fn answer<M: Handle>(
    caller: &Caller<M::Gateway>,
    mut request: M,
) -> Result<M::Answer, Status> {
    if !caller.has_party {
        processor::enter(&caller.scope).await;
    }
    let limited = caller.admitted(M::PATH, [Some(M::PERMISSION), request.also_needs()])?;
    let caller = limited.as_ref().unwrap_or(caller);
    let access = caller.gateway.access();
    // A large request may have taken minutes to arrive.
    caller.check_again::<M>()?;
    if let Some(id) = request.request_id_mut() {
        *id = Checks::request_id(std::mem::take(id))?;
    }
    let waits_with = request.waits_with(&caller.scope);
    let may_take_effect = request.request_id_mut().is_some();
    let revoked = async {
        match waits_with {
            Some(permission) => access.revoked(caller.credential, M::PATH, permission).await,
            None => pending().await,
        }
    };
    let answer = tokio::select! {
        // First, so that no answer leaves after the caller has lost the permission.
        biased;
        // Any other error would tell the caller that nothing has happened. A repetition gets the reason.
        status = revoked => return Err(if may_take_effect { AskError::Unknown.into() } else { status }),
        answer = request.handle(caller) => answer,
    };
    // A write has happened already, and may itself have ended the caller's token. `LogOut` always does.
    if !M::IS_WRITE && M::PERMISSION != "signed_in" {
        caller.check_again::<M>()?;
    }
    answer
}

impl<C: Call> Handle for C {
    type Gateway = Arc<GatewayState>;

    fn also_needs(&self) -> Option<&'static str> {
        Call::also_needs(self)
    }

    async fn handle(mut self, caller: &Caller) -> Result<C::Answer, Status> {
        let (partition, checked) = self.check(caller).await?;
        caller.check_again::<C>()?;
        if partition.partition().is_catalog() && self.encoded_len() > CATALOG_REQUEST_BYTES_MAX {
            let bytes = self.encoded_len();
            let reason =
                format!("has {bytes} bytes, at most {CATALOG_REQUEST_BYTES_MAX} are allowed");
            return Err(invalid("request", reason).into());
        }
        let kind = if C::IS_WRITE {
            CallKind::Write
        } else {
            CallKind::Read
        };
        let local = |partition| self.serve(&checked, Leader::new(caller, partition));
        let remote = |channel| caller.forward(channel, self.clone());
        let node = &caller.gateway.node;
        let answer = node
            .on_leader(caller.origin, kind, partition, local, remote)
            .await;
        match caller.origin {
            Origin::Client => {
                let answer = answer.map_err(|error| access::explain_limit(&caller.scope, error));
                self.finish(&checked, caller, answer).await
            }
            Origin::Peer => answer,
        }
    }
}

async fn forward<M: Method>(
    channel: PeerChannel,
    scope: &Scope,
    request: M,
) -> Result<M::Answer, Status> {
    let answer = unary::send(channel, with_scope(scope, request), ANSWER_BYTES_MAX).await;
    answer.map(Response::into_inner)
}

/// The leader of a partition, as the handler of one request sees it. Its rows are limited to what the caller sees.
pub struct Leader<'a, D: Decider> {
    pub gateway: &'a GatewayState,
    pub scope: &'a Scope,
    partition: PartitionHandle<D>,
}

impl<'a, D: Supervised> Leader<'a, D> {
    pub fn new(caller: &'a Caller, partition: PartitionHandle<D>) -> Self {
        Self {
            gateway: &caller.gateway,
            scope: &caller.scope,
            partition,
        }
    }

    /// Returns the id of the partition.
    pub fn partition_id(&self) -> PartitionId {
        self.partition.partition()
    }

    /// Sends a command to the decider. Returns the reply when the command's changes are applied.
    pub async fn ask(&self, command: D::Command) -> CheckResult<D::Reply> {
        self.partition.ask(command).await
    }

    /// Returns rows that include everything that was acknowledged before this call.
    pub async fn read(&self) -> CheckResult<Scoped> {
        let rows = self.partition.system().read().await?;
        Ok(Scoped::new(rows, self.scope))
    }

    /// Does the same for a worker, which also gets tasks of private flows.
    pub async fn read_for_worker(&self) -> CheckResult<Scoped> {
        let rows = self.partition.system().read().await?;
        Ok(Scoped::new(rows, &self.scope.as_worker()))
    }

    /// Takes a place for a call that waits for a change. The caller must keep it meanwhile.
    pub fn place_to_wait(&self) -> CheckResult<Share<Party>> {
        let place = self.gateway.waiting.try_take(party(self.scope));
        place.ok_or_else(no_place)
    }

    /// Reads many rows when it is this caller's turn.
    pub async fn list<T>(&self, read: impl FnOnce() -> CheckResult<T>) -> CheckResult<T> {
        self.gateway.lists.run(self.scope, read).await
    }

    /// Returns rows without asking the other nodes. They include everything since the last call of
    /// [`read`](Self::read) or [`ask`](Self::ask) for this request.
    pub fn read_on(&self) -> CheckResult<Scoped> {
        let rows = self.partition.system().read_on()?;
        Ok(Scoped::new(rows, self.scope))
    }

    /// Returns rows that include the changes of an answered command, even if this node leads no longer.
    pub fn applied(&self) -> Scoped {
        stale(&self.partition, self.scope)
    }
}

/// Returns whether this node's copy of the catalog may be used to decide a request. If the replica has stopped or is cut
/// off, a name in it may belong to something else by now.
pub(super) fn follows_catalog(gateway: &GatewayState) -> bool {
    // A single node cannot miss a change.
    gateway.node.access.is_current() || gateway.node.replica.members().len() == 1
}

/// Returns the rows that this node has applied. They may be older than the leader's rows.
pub(super) fn stale<D: Decider>(partition: &PartitionHandle<D>, scope: &Scope) -> Scoped {
    Scoped::new(partition.system().stale(), scope)
}

#[cfg(test)]
mod tests {
    use axum::{Router, body::Body, http::Response};
    use tidemill_proto::v1::{GetExecutionRequest, GetFlowRequest, GetScheduleRequest};
    use tidemill_replica::PeerIdentity;
    use tidemill_types::{DirectoryId, NodeId};
    use tokio::net::TcpListener;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::{
        Code,
        service::Routes,
        transport::{Channel, Server},
    };

    use super::*;

    /// Returns a channel to a node that announces an answer of this size, but does not send it.
    async fn answers_with(bytes: usize) -> PeerChannel {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it has one");
        let length = u32::try_from(bytes).expect("four bytes");
        let routes = Router::new().fallback(move || async move {
            let head = [&[0][..], &length.to_be_bytes()].concat();
            Response::builder()
                .header("content-type", "application/grpc")
                .body(Body::from(head))
                .expect("an answer")
        });
        let incoming = TcpListenerStream::new(listener);
        let server = Server::builder().add_routes(Routes::from(routes));
        tokio::spawn(server.serve_with_incoming(incoming));
        let channel = Channel::from_shared(format!("http://{address}")).expect("an address");
        let channel = channel.connect().await.expect("it listens");
        let identity = PeerIdentity::new("test", NodeId(1), DirectoryId(1)).expect("ASCII");
        PeerChannel::new(channel, identity)
    }

    #[tokio::test]
    async fn answer_of_another_node_is_rejected_when_too_large() {
        for (bytes, is_too_large) in [(ANSWER_BYTES_MAX, false), (ANSWER_BYTES_MAX + 1, true)] {
            let channel = answers_with(bytes).await;
            let scope = Scope::open();
            let of_execution = forward(channel.clone(), &scope, GetExecutionRequest::default())
                .await
                .expect_err("the answer is incomplete");
            let of_flow = forward(channel.clone(), &scope, GetFlowRequest::default())
                .await
                .expect_err("the answer is incomplete");
            let of_schedule = forward(channel, &scope, GetScheduleRequest::default())
                .await
                .expect_err("the answer is incomplete");
            for error in [of_execution, of_flow, of_schedule] {
                assert_eq!(error.code() == Code::OutOfRange, is_too_large, "{error:?}");
            }
        }
    }

    #[test]
    fn only_very_many_headers_count_as_memory() {
        let of_headers = |count: usize| {
            let headers = (0..count).map(|name| (name.to_string(), String::new()));
            bytes_of_names(&Message {
                headers: headers.collect(),
                ..Message::default()
            })
        };
        assert_eq!(of_headers(256), 0);
        assert!(of_headers(10_000) > 1024 * 1024);
    }
}
