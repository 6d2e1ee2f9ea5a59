//! The gateway: receives the requests of clients and workers. Any node accepts any request.
//!
//! The gateway converts between the API and the core, makes the checks that need no stored state,
//! and forwards each request to the partition's leader. It must never decide anything that depends on state (the
//! core does that), answer a write before it is committed, or forward a request that another node has forwarded.

mod access;
mod agent;
mod backup;
mod call;
pub mod calls;
pub mod cluster_service;
mod code;
mod components;
mod connection;
mod data_permission;
mod documents;
mod execution;
mod flow;
mod gather;
mod headers;
pub mod health;
pub mod http;
mod journal;
mod json;
pub mod late;
pub mod oauth;
pub mod oidc;
mod oih;
mod page;
pub mod pages;
mod parts;
mod received;
mod resource;
pub mod rest;
mod schedule;
pub mod serve;
pub mod strangers;
mod unread;
pub mod webhook;
mod work;

use std::sync::{Arc, OnceLock};

use axum::{
    Router,
    extract::Request,
    http::{HeaderMap, header::AUTHORIZATION},
};
use tidemill_access::{Access, Cookies, Refusal, SignedIn};
use tidemill_leader::{
    peer::PeerCalls,
    processor::{self, Meter},
    route::Origin,
    turns::{Party, Turns, places},
};
use tidemill_proto::{
    peer::v1::{self as peer, partition_work_service_server::PartitionWorkServiceServer},
    v1::*,
};
use tidemill_shares::Shares;
use tidemill_steps::{Node, PeerService, work::WorkerGateway};
use tidemill_types::limits::{
    COMPUTED_AT_ONCE_MAX, GRPC_REQUEST_BYTES_MAX, LISTS_READ_AT_ONCE_MAX, WAITING_CALLS_MAX,
    WORK_MESSAGE_BYTES_MAX,
};
use tonic::{Status, body::Body, service::Routes};

pub use self::{
    call::{Call, Caller, Found, Gateway, Handle, Leader, SMALL_REQUEST_BYTES_MAX, answer},
    journal::{
        archived_file, cut as journal_cut, find_elsewhere, head as journal_head,
        rows_of_all_tenants,
    },
};
use crate::{calls::Calls, late::starting};

/// Maximum size of the request of a method whose only stream is its answer. Such a call keeps its request while it lasts.
const ONLY_REQUEST_BYTES_MAX: usize = 16 * 1024;

/// What a node needs to answer requests: the node's handles, and caches. All ports share it.
pub struct GatewayState {
    pub node: Arc<Node>,
    pub nodes: execution::NodeNames,
    pub rejections: execution::RejectionCache,
    flows: flow::FlowNames,
    programs: agent::Programs,
    /// Turns to read many rows.
    pub lists: Turns,
    /// Turns to evaluate expressions, and to parse and validate documents.
    pub computing: Turns,
    /// Places for calls that wait for a change.
    pub waiting: Shares<Party>,
    /// Turns for waiting calls to read a large result.
    large_results: Shares<Party>,
    /// Memory for messages that wait for the client of a stream.
    paused_answers: Shares<Party>,
    /// Memory for the starts of streams, messages with very many headers, and parsed flow documents, until they are answered.
    waiting_requests: Shares<Party>,
    /// Places for tests of connections, which hold a socket each.
    testing: Shares<Party>,
    /// Places for pushes of code, which keep their file while workers install its packages.
    pushing: Shares<Party>,
    /// Places for readers of journals that other nodes have.
    journal_reads: Shares<Party>,
    /// Locked while this node copies its partitions for a backup.
    backup: tokio::sync::Mutex<()>,
    copies: backup::LeasedCopies,
}

impl AsRef<tidemill_leader::Node> for GatewayState {
    fn as_ref(&self) -> &tidemill_leader::Node {
        &self.node
    }
}

impl GatewayState {
    pub fn new(node: Arc<Node>) -> Arc<Self> {
        Arc::new(Self {
            node,
            nodes: execution::NodeNames::default(),
            rejections: execution::RejectionCache::default(),
            flows: flow::FlowNames::default(),
            programs: agent::Programs::default(),
            lists: Turns::new(LISTS_READ_AT_ONCE_MAX),
            computing: Turns::new(COMPUTED_AT_ONCE_MAX),
            waiting: places(WAITING_CALLS_MAX),
            paused_answers: places(unread::BYTES_MAX),
            waiting_requests: places(unread::BYTES_MAX),
            large_results: places(execution::LARGE_RESULTS_MAX),
            testing: places(connection::TESTS_MAX),
            pushing: places(code::PUSHES_MAX),
            journal_reads: places(journal::ASKED_MAX),
            backup: tokio::sync::Mutex::default(),
            copies: backup::LeasedCopies::default(),
        })
    }
}

/// Creates the callers of the HTTP port, which is open before the node is a member of its cluster.
#[derive(Clone, Default)]
pub struct HttpCallers {
    pub access: Arc<Access>,
    /// Set when the node has joined its cluster.
    pub gateway: Arc<OnceLock<Arc<GatewayState>>>,
    /// The cookies of people who have logged in with a browser.
    pub cookies: Cookies,
}

impl HttpCallers {
    /// Returns the caller of a request.
    async fn caller(&self, headers: &mut HeaderMap) -> Result<Caller, Status> {
        let gateway = self.gateway.get().cloned().ok_or_else(starting)?;
        let signed_in = self.access.sign_in_new(headers).await?;
        processor::enter(&signed_in.scope).await;
        Ok(Caller::new(gateway, Origin::Client, signed_in))
    }

    /// Returns the person whose browser has sent a request. Use it only to show a page: any site can cause such a
    /// request.
    pub async fn person(&self, headers: &HeaderMap) -> Result<Caller, Status> {
        let token = self.cookies.login(headers).ok_or(Refusal::NoToken)?;
        self.caller(&mut HeaderMap::from_iter([(AUTHORIZATION, token)]))
            .await
    }

    /// Returns the person who has sent a form. Rejects forms that do not come from one of our own pages.
    pub async fn sender(&self, headers: &HeaderMap) -> Result<Caller, Status> {
        self.cookies.require_own_page(headers)?;
        self.person(headers).await
    }

    /// Returns the caller of a webhook. It needs no token: the flow decides which requests it accepts.
    fn webhook(&self) -> Result<Caller, Status> {
        let gateway = self.gateway.get().cloned().ok_or_else(starting)?;
        let signed_in = SignedIn::without_token(self.access.webhook());
        Ok(Caller::new(gateway, Origin::Client, signed_in))
    }
}

/// Returns the methods for clients and workers that need the node to be a member of its cluster.
pub fn public_calls(
    gateway: &Arc<GatewayState>,
    workers: &Arc<WorkerGateway>,
    access: &Arc<Access>,
) -> Calls {
    forwarded_calls(Calls::new(Origin::Client, access), gateway)
        .unary::<WhoAmIRequest>(gateway)
        .unary::<CheckAccessRequest>(gateway)
        .unary::<CreateAdminRequest>(gateway)
        .unary::<PollLoginRequest>(gateway)
        .unary::<LogOutRequest>(gateway)
        .unary::<TestConnectionRequest>(gateway)
        .unary::<ValidateFlowRequest>(gateway)
        .unary::<EvaluateExpressionRequest>(gateway)
        .unary::<PreviewScheduleRequest>(gateway)
        .unary::<GetCodeSettingsRequest>(gateway)
        .unary::<GetHeadsRequest>(gateway)
        .unary::<ListAgentsRequest>(gateway)
        .unary::<InviteMachineRequest>(gateway)
        .unary::<RemoveMachineRequest>(gateway)
        .unary::<UpgradeMachineRequest>(gateway)
        .unary::<GetAuthorityRequest>(gateway)
        .unary::<GetProgramRequest>(gateway)
        .unary::<JoinAgentRequest>(gateway)
        .unary::<GetMachineRequest>(gateway)
        .unary::<GetMachineCodeRequest>(gateway)
        .unary::<RenewMachineTokenRequest>(gateway)
        .unary::<PollTasksRequest>(workers)
        .stream(
            "/tidemill.v1.AgentService/RunAgent",
            WORK_MESSAGE_BYTES_MAX,
            workers,
            agent::run,
        )
        .stream(
            "/tidemill.v1.ExecutionService/StartExecutions",
            GRPC_REQUEST_BYTES_MAX,
            gateway,
            execution::start_many,
        )
        .stream(
            "/tidemill.v1.JournalService/ReadJournal",
            ONLY_REQUEST_BYTES_MAX,
            gateway,
            journal::serve,
        )
        .stream(
            "/tidemill.v1.BackupService/ReadBackup",
            SMALL_REQUEST_BYTES_MAX,
            gateway,
            backup::read,
        )
        .stream(
            "/tidemill.v1.WorkerService/Work",
            WORK_MESSAGE_BYTES_MAX,
            workers,
            work::work,
        )
}

/// Adds the methods that a node forwards to the leader. The public port and the peer port have them.
fn forwarded_calls(calls: Calls, gateway: &Arc<GatewayState>) -> Calls {
    calls
        .unary::<CreateTokenRequest>(gateway)
        .unary::<SetPasswordRequest>(gateway)
        .unary::<StartLoginRequest>(gateway)
        .unary::<RecordEventRequest>(gateway)
        .unary::<ApplyFlowRequest>(gateway)
        .unary::<PatchFlowRequest>(gateway)
        .unary::<ChangeFlowOwnersRequest>(gateway)
        .unary::<GetFlowRequest>(gateway)
        .unary::<ListFlowsRequest>(gateway)
        .unary::<PublishFlowRequest>(gateway)
        .unary::<ListFlowVersionsRequest>(gateway)
        .unary::<GetFlowVersionRequest>(gateway)
        .unary::<StartFlowRequest>(gateway)
        .unary::<DeployFlowRequest>(gateway)
        .unary::<StopFlowRequest>(gateway)
        .unary::<GetNodeStateRequest>(gateway)
        .unary::<SetPlaceRequest>(gateway)
        .unary::<DeleteFlowRequest>(gateway)
        .unary::<PushCodeRequest>(gateway)
        .unary::<ChangeCodeSettingsRequest>(gateway)
        .unary::<ApplyResourceRequest>(gateway)
        .unary::<GetResourceRequest>(gateway)
        .unary::<ListResourcesRequest>(gateway)
        .unary::<DeleteResourceRequest>(gateway)
        .unary::<AuthorizeConnectionRequest>(gateway)
        .unary::<RotateSecretsRequest>(gateway)
        .unary::<GetScheduleRequest>(gateway)
        .unary::<PauseScheduleRequest>(gateway)
        .unary::<ResumeScheduleRequest>(gateway)
        .unary::<BackfillScheduleRequest>(gateway)
        .unary::<ListOccurrencesRequest>(gateway)
        .unary::<ListSchedulesRequest>(gateway)
        .unary::<StartExecutionRequest>(gateway)
        .unary::<GetExecutionRequest>(gateway)
        .unary::<StartTrialRequest>(gateway)
        .unary::<ListExecutionsRequest>(gateway)
        .unary::<GetActivityRequest>(gateway)
        .unary::<ListComponentsRequest>(gateway)
        .unary::<GetTaskFieldsRequest>(gateway)
        .unary::<SaveCheckpointRequest>(gateway)
        .unary::<ListCheckpointsRequest>(gateway)
        .unary::<ListStepsRequest>(gateway)
        .unary::<WaitExecutionRequest>(gateway)
        .unary::<CancelExecutionRequest>(gateway)
        .unary::<RedriveExecutionRequest>(gateway)
        .unary::<AnswerStepRequest>(gateway)
        .unary::<SendSignalRequest>(gateway)
        .unary::<DeleteExecutionsRequest>(gateway)
        .stream(
            execution::WATCH_PATH,
            ONLY_REQUEST_BYTES_MAX,
            gateway,
            execution::watch,
        )
}

/// Creates the services for other nodes: forwarded calls of clients, and the internal services that only nodes use.
pub fn peer_routes(gateway: &Arc<GatewayState>, access: &Arc<Access>) -> Routes {
    let forwarded = forwarded_calls(Calls::new(Origin::Peer, access), gateway);
    let calls = Arc::new((peer_calls(gateway), forwarded));
    let router = Router::new().fallback(move |request: Request| {
        let calls = Arc::clone(&calls);
        async move {
            let (internal, forwarded) = &*calls;
            match internal.get(request.uri().path()) {
                Some(handler) => handler(request.map(Body::new)).await,
                None => {
                    let mut answer = std::pin::pin!(forwarded.answer(request.map(Body::new)));
                    let mut meter = Meter::default();
                    std::future::poll_fn(|context| meter.poll(answer.as_mut(), context)).await
                }
            }
        }
    });
    let node = Arc::clone(&gateway.node);
    let work = PartitionWorkServiceServer::new(PeerService { node });
    // Gateways add their own fields to the largest completion. If it did not fit, all workers would lose the stream.
    let bytes_max = WORK_MESSAGE_BYTES_MAX + SMALL_REQUEST_BYTES_MAX;
    Routes::from(router).add_service(work.max_decoding_message_size(bytes_max))
}

/// Lists the calls that only nodes make.
fn peer_calls(gateway: &Arc<GatewayState>) -> PeerCalls {
    let node = &gateway.node;
    let calls = PeerCalls::default()
        .with::<peer::GetAccessRevisionRequest, _>(&node.below)
        .with::<peer::EnforceAccessRequest, _>(&node.below)
        .with::<peer::RecoverAdminRequest, _>(&node.below)
        .with::<peer::LogInRequest, _>(&node.below)
        .with::<peer::AnswerLoginRequest, _>(&node.below)
        .with::<peer::ReportTokensRequest, _>(&node.below)
        .with::<peer::ChangeAgentRequest, _>(&node.below)
        .with::<peer::AdmitPersonRequest, _>(&node.below)
        .with::<peer::GetFlowTenantRequest, _>(&node.below)
        .with::<peer::GetSealRequest, _>(&node.below)
        .with::<peer::GetRootKeysRequest, _>(&node.below)
        .with::<peer::ArmRequest, _>(node)
        .with::<peer::DisarmRequest, _>(node)
        .with::<peer::ForgetRequest, _>(node)
        .with::<peer::ChangeOwnersRequest, _>(node)
        .with::<peer::StartTrialRequest, _>(node)
        .with::<peer::DeliverCallsRequest, _>(node)
        .with::<peer::FinishStepsRequest, _>(node)
        .with::<peer::GetTokensRequest, _>(node)
        .with::<peer::StoreTokensRequest, _>(node)
        .with::<peer::FinishAuthorizationRequest, _>(node)
        .with::<peer::GetPresenceRequest, _>(node)
        .with::<peer::FindMachinesRequest, _>(node)
        .with::<peer::SendRequestRequest, _>(node)
        .with::<peer::GetPositionRequest, _>(node)
        .with::<peer::HoldCallsRequest, _>(node)
        .with::<peer::BeginHoldRequest, _>(node)
        .with::<peer::EndHoldRequest, _>(node)
        .with::<peer::GetHeadRequest, _>(gateway)
        .with::<peer::FindFileRequest, _>(gateway)
        .with::<peer::ReadRecordsRequest, _>(gateway)
        .with::<peer::BeginCopyRequest, _>(gateway)
        .with::<peer::CompleteCopyRequest, _>(gateway)
        .with::<peer::ReadCopyRequest, _>(gateway)
        .with::<peer::KeepCopyRequest, _>(gateway);
    debug_assert_eq!(calls.missing(), None, "add this method to the list");
    calls
}
