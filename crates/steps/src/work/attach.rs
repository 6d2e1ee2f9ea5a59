//! The leader's side of a gateway's stream. It passes messages of the gateway to the partition's actor, and the actor's
//! effects to the gateway.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use futures::future::join_all;
use prost::Message as _;
use tidemill_core::{
    Partition,
    command::{
        CompleteTask, PartitionCommand, PartitionReply, RenewLease, SentRequest, SessionKey,
    },
};
use tidemill_leader::{
    actor::{AskError, PartitionHandle},
    status::status,
};
use tidemill_proto::{
    peer::v1::{
        AttachRequest, AttachResponse, SessionCompletion, SessionRenewal, SessionResult,
        partition_work_service_server::PartitionWorkService,
    },
    v1::{CompletionResult, CompletionStatus},
};
use tidemill_types::{PartitionId, TaskId, TenantId};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{Request, Response, Status, Streaming};

use super::{
    batch::Batch,
    sink::{GatewayEvent, PartitionSink},
    translate,
};
use crate::{Node, PeerService, work::linger};

/// Number of messages that wait to be sent. Everything that arrives in the meantime goes into the next message
/// together.
const QUEUE: usize = 2;
/// Maximum number of events that are read at once.
const EVENTS: usize = 512;
/// Maximum number of messages whose renewals wait for an answer. With more, the stream is not read.
const RENEWING_MAX: usize = 16;

/// The number of the latest stream. With it, a leader can tell the commands of an ended stream from those of the next one.
static LAST_STREAM: AtomicU64 = AtomicU64::new(0);

#[tonic::async_trait]
impl PartitionWorkService for PeerService {
    type AttachStream = ReceiverStream<Result<AttachResponse, Status>>;

    async fn attach(
        &self,
        request: Request<Streaming<AttachRequest>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let node = Arc::clone(&self.node);
        let (sender, receiver) = mpsc::channel(QUEUE);
        serve(node, request.into_inner(), sender);
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

/// Serves one gateway on a task of its own, until either side disconnects, this node's epoch ends, or the gateway reads too
/// slowly.
pub(super) fn serve(
    node: Arc<Node>,
    inbound: impl Stream<Item = Result<AttachRequest, Status>> + Send + 'static,
    outbound: mpsc::Sender<Result<AttachResponse, Status>>,
) {
    // The leader trusts the stream with the higher number. So the number must be taken before the gateway can give up this
    // stream and open the next one. Later, both may wait for the same epoch, and wake in any order.
    let gateway = LAST_STREAM.fetch_add(1, Relaxed) + 1;
    tokio::spawn(async move {
        let ended = tokio::select! {
            ended = run(&node, gateway, inbound, &outbound) => ended,
            () = outbound.closed() => return,
            () = linger(&node) => Err(Status::unavailable("the node is shutting down")),
        };
        if let Err(status) = ended {
            let _ = outbound.send(Err(status)).await;
        }
    });
}

async fn run(
    node: &Node,
    gateway: u64,
    inbound: impl Stream<Item = Result<AttachRequest, Status>> + Send,
    outbound: &mpsc::Sender<Result<AttachResponse, Status>>,
) -> Result<(), Status> {
    let mut inbound = std::pin::pin!(inbound);
    let Some(first) = inbound.next().await.transpose()? else {
        return Ok(());
    };
    let id = u16::try_from(first.partition).map(PartitionId);
    let found = id.ok().and_then(|id| {
        let sink = Arc::clone(node.effects.of(id)?);
        Some((node.partition(id)?.clone(), sink))
    });
    let Some((partition, sink)) = found else {
        return Err(Status::invalid_argument(format!(
            "partition: there is no partition {}",
            first.partition
        )));
    };
    let events = sink.attach(gateway).await.map_err(status)?;
    // Dropping this tells the actor that the gateway has gone. So it happens however this function ends.
    let attached = Attached {
        partition,
        sink,
        gateway,
        message_bytes_max: node.config.message_bytes_max,
        renewing: Arc::new(Semaphore::new(RENEWING_MAX)),
    };
    let read = async {
        // A new leader must know the agents before it gives steps to any session.
        crate::agents::tell_routes(node, &attached.partition).await?;
        attached.handle(first).await?;
        while let Some(request) = inbound.next().await.transpose()? {
            attached.handle(request).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = read => ended.map_err(|error: ReadError| error.0),
        ended = write(node, events, outbound) => ended,
    }
}

struct ReadError(Status);

impl From<Status> for ReadError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl From<AskError> for ReadError {
    fn from(error: AskError) -> Self {
        Self(status(error))
    }
}

struct Attached {
    partition: PartitionHandle<Partition>,
    sink: Arc<PartitionSink>,
    gateway: u64,
    message_bytes_max: usize,
    renewing: Arc<Semaphore>,
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.sink.detach(self.gateway);
        let (partition, gateway) = (self.partition.clone(), self.gateway);
        let gone = async move {
            // If this node no longer leads, there is nothing to remove.
            let _ = partition
                .tell(PartitionCommand::GatewayGone { gateway })
                .await;
        };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(gone);
        }
    }
}

impl Attached {
    async fn handle(&self, request: AttachRequest) -> Result<(), AskError> {
        // Gateways of older versions set no limit.
        if request.room > 0 {
            let (gateway, room) = (self.gateway, request.room);
            let read = request.read.map(|read| {
                let by_tenant = read.bytes.into_iter();
                by_tenant
                    .map(|(tenant, bytes)| (TenantId(tenant), bytes))
                    .collect()
            });
            let command = PartitionCommand::GatewayRoom {
                gateway,
                room,
                read,
            };
            self.partition.tell(command).await?;
        }
        for session in request.sessions {
            let update = translate::session(self.gateway, session);
            self.partition
                .tell(PartitionCommand::Session(update))
                .await?;
        }
        for completion in request.completions {
            if let Some(command) = self.completion(completion) {
                self.partition
                    .tell(PartitionCommand::Complete(command))
                    .await?;
            }
        }
        if !request.renewals.is_empty() {
            self.renew(request.renewals).await;
        }
        Ok(())
    }

    fn completion(&self, completion: SessionCompletion) -> Option<CompleteTask> {
        let served = completion.served();
        let SessionCompletion {
            session,
            completion,
            tenant,
            place,
            account,
            request,
            pause_ms,
            reason,
            served: _,
        } = completion;
        let completion = completion?;
        // Gateways of other versions might not have checked the id.
        let task = completion.task_id.parse().ok()?;
        let state_revision = translate::state_revision(completion.outcome.as_ref());
        let outcome = translate::outcome(completion.outcome, self.message_bytes_max)
            .unwrap_or_else(|reason| translate::invalid_completion(&reason));
        Some(CompleteTask {
            tenant: TenantId(tenant),
            account: account.into(),
            task,
            outcome: translate::served(outcome, served, place, pause_ms, reason),
            request: request.map(|request| SentRequest {
                shown: request.shown.unwrap_or_default(),
                protection: request.protection,
            }),
            session: SessionKey {
                gateway: self.gateway,
                session,
            },
            log: completion.log,
            state_revision,
        })
    }

    /// Renews leases in the background, because the answer shows whether the lease is still held. Meanwhile the stream
    /// continues.
    async fn renew(&self, renewals: Vec<SessionRenewal>) {
        let permit = Arc::clone(&self.renewing).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let (partition, sink, gateway) =
            (self.partition.clone(), Arc::clone(&self.sink), self.gateway);
        tokio::spawn(async move {
            let _permit = permit;
            join_all(renewals.into_iter().map(async |renewal| {
                let SessionRenewal {
                    session,
                    renewal,
                    tenant,
                    account,
                    token,
                } = renewal;
                let renewal = renewal.unwrap_or_default();
                let Ok(task) = renewal.task_id.parse::<TaskId>() else {
                    return;
                };
                let command = RenewLease {
                    tenant: TenantId(tenant),
                    account: account.into(),
                    token,
                    task,
                    progress: renewal.progress.clone(),
                };
                match renew(&partition, command).await {
                    Some(true) if !renewal.progress.is_empty() => {
                        sink.set_progress(task.step, renewal.progress)
                    }
                    Some(false) => sink.lease_lost(SessionKey { gateway, session }, task),
                    // Without an answer, the task may be that of another tenant.
                    Some(true) | None => {}
                }
            }))
            .await;
        });
    }
}

/// Returns whether the worker has the lease, if the leader has said so.
async fn renew(partition: &PartitionHandle<Partition>, command: RenewLease) -> Option<bool> {
    match partition
        .ask(PartitionCommand::Renew(command.clone()))
        .await
    {
        Ok(PartitionReply::Renewed { held }) => Some(held),
        Ok(_) => None,
        // Under high load, the lease is renewed without waiting for the answer.
        Err(AskError::Overloaded { .. }) => {
            let _ = partition.tell(PartitionCommand::Renew(command)).await;
            None
        }
        Err(
            AskError::NotLeader { .. }
            | AskError::Rejected(_)
            | AskError::Unavailable(_)
            | AskError::Unknown
            | AskError::Corrupt(_),
        ) => None,
    }
}

async fn write(
    node: &Node,
    mut events: mpsc::Receiver<GatewayEvent>,
    outbound: &mpsc::Sender<Result<AttachResponse, Status>>,
) -> Result<(), Status> {
    let mut taken = Vec::with_capacity(EVENTS);
    loop {
        if events.recv_many(&mut taken, EVENTS).await == 0 {
            // The epoch has ended, or this gateway has read too slowly.
            return Err(status(AskError::Unavailable(
                "the leader's epoch ended, or the gateway read too slowly; attach again".into(),
            )));
        }
        let mut response = AttachResponse::default();
        let tasks = taken
            .iter()
            .filter(|event| matches!(event, GatewayEvent::Task(_)));
        let tasks = tasks.count();
        response.tasks.reserve(tasks);
        response.results.reserve(taken.len() - tasks);
        let mut batch = Batch::default();
        for event in taken.drain(..) {
            let bytes = add(node, event, &mut response);
            if batch.is_full_with(bytes) {
                send(outbound, &mut response).await?;
                batch = Batch::default();
            }
        }
        send(outbound, &mut response).await?;
    }
}

fn add(node: &Node, event: GatewayEvent, response: &mut AttachResponse) -> usize {
    match event {
        GatewayEvent::Task(grant) => {
            let task = translate::session_task(node, *grant);
            let bytes = task.encoded_len();
            response.tasks.push(task);
            bytes
        }
        GatewayEvent::Result {
            session,
            task,
            status,
        } => {
            let result: CompletionResult = translate::result(task, status);
            debug_assert_ne!(result.status(), CompletionStatus::Unspecified);
            let result = SessionResult {
                session,
                result: Some(result),
            };
            let bytes = result.encoded_len();
            response.results.push(result);
            bytes
        }
        GatewayEvent::Superseded(session) => {
            response.superseded.push(session);
            std::mem::size_of::<u64>()
        }
        GatewayEvent::LostLease { session, task } => {
            let task = task.to_string();
            let bytes = task.len() + std::mem::size_of::<u64>();
            response.lost_leases.push(task);
            response.lost_sessions.push(session);
            bytes
        }
    }
}

async fn send(
    outbound: &mpsc::Sender<Result<AttachResponse, Status>>,
    response: &mut AttachResponse,
) -> Result<(), Status> {
    let response = std::mem::take(response);
    if response == AttachResponse::default() {
        return Ok(());
    }
    outbound
        .send(Ok(response))
        .await
        .map_err(|_| Status::cancelled("the gateway has gone"))
}
