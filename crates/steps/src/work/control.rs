//! `PartitionControlService`: starts, stops and tries flows in their home partition, at the request of another node.

use std::time::Duration;

use bytes::Bytes;
use tidemill_access::forwarded_scope;
use tidemill_core::{
    Partition,
    command::{
        ArmFlow, DisarmFlow, NotifyEnd, PartitionCommand, PartitionReply, StartExecution,
        StartTrial,
    },
};
use tidemill_leader::{
    actor::{AskError, PartitionHandle},
    status::status,
};
use tidemill_proto::peer::v1::{
    self, ArmRequest, ArmResponse, ChangeOwnersRequest, ChangeOwnersResponse, DeliverCallsRequest,
    DeliverCallsResponse, DisarmRequest, DisarmResponse, FinishStepsRequest, FinishStepsResponse,
    ForgetRequest, ForgetResponse, StartTrialRequest, StartTrialResponse,
    partition_control_service_client::PartitionControlServiceClient,
    partition_control_service_server::PartitionControlService,
};
use tidemill_replica::PeerChannel;
use tidemill_rows::{
    Hash, Stored,
    table::{ExecutionTrigger, FlowOwners},
};
use tidemill_types::{FlowId, PartitionId, Scope, TenantId};
use tonic::{Request, Response, Status};

use crate::{PeerService, calls};

impl PeerService {
    fn home(&self, flow: &str) -> Result<(FlowId, PartitionHandle<Partition>), Status> {
        let id: FlowId = flow
            .parse()
            .map_err(|error| Status::invalid_argument(format!("flow_id: {error}")))?;
        let home = self.node.partition(id.partition());
        let home = home.ok_or_else(|| Status::invalid_argument("flow_id: no such partition"))?;
        Ok((id, home.clone()))
    }
}

pub fn control_client(channel: PeerChannel) -> PartitionControlServiceClient<PeerChannel> {
    PartitionControlServiceClient::new(channel)
}

/// Runs the draft of a flow on the leader of its home partition.
pub async fn start_trial(
    home: &PartitionHandle<Partition>,
    scope: Scope,
    flow: FlowId,
    request: StartTrialRequest,
) -> Result<StartTrialResponse, AskError> {
    let start = StartExecution {
        scope,
        flow,
        message: request.message.unwrap_or_default(),
        request_id: request.request_id,
        traceparent: String::new(),
        tracestate: String::new(),
        entropy: rand::random(),
        request_id_only: false,
        trigger: ExecutionTrigger::Trial,
        notify_end: NotifyEnd::No,
    };
    let command = PartitionCommand::StartTrial(StartTrial {
        start,
        document: request.document,
        node: request.node,
        new_flow: request.new_flow,
        new_environment: request.new_environment.into(),
    });
    match home.ask(command).await? {
        PartitionReply::Started { execution, created } => Ok(StartTrialResponse {
            execution_id: execution.to_string(),
            created,
        }),
        other => unreachable!("unexpected reply to a trial: {other:?}"),
    }
}

/// Returns whether the command has changed anything.
fn changed(reply: Result<PartitionReply, AskError>) -> Result<bool, Status> {
    match reply.map_err(status)? {
        PartitionReply::Done { changed } => Ok(changed),
        other => unreachable!("unexpected reply about a flow: {other:?}"),
    }
}

fn owners(message: Option<v1::FlowOwners>) -> FlowOwners {
    let message = message.unwrap_or_default();
    FlowOwners {
        accounts: message.accounts,
        is_private: message.is_private,
        revision: message.revision,
    }
}

#[tonic::async_trait]
impl PartitionControlService for PeerService {
    async fn arm(&self, request: Request<ArmRequest>) -> Result<Response<ArmResponse>, Status> {
        let request = request.into_inner();
        let (flow, home) = self.home(&request.flow_id)?;
        let hash = <[u8; 32]>::try_from(request.content_hash.as_ref())
            .map_err(|_| Status::invalid_argument("content_hash: must have 32 bytes"))?;
        let command = ArmFlow {
            flow,
            tenant: TenantId(request.tenant),
            name: request.name,
            version: request.version,
            document: Bytes::clone(&request.document),
            content_hash: Hash(hash),
            activation: request.activation,
            without_workers: request.without_workers,
            owners: owners(request.owners),
            started_by: request.started_by.into(),
            environment: request.environment.into(),
        };
        let changed = changed(home.ask(PartitionCommand::Arm(command)).await)?;
        Ok(Response::new(ArmResponse { changed }))
    }

    async fn disarm(
        &self,
        request: Request<DisarmRequest>,
    ) -> Result<Response<DisarmResponse>, Status> {
        let request = request.into_inner();
        let (flow, home) = self.home(&request.flow_id)?;
        let command = DisarmFlow {
            flow,
            tenant: TenantId(request.tenant),
            activation: request.activation,
            cancel_running: request.cancel_running,
            name: request.name,
            owners: owners(request.owners),
            environment: request.environment.into(),
        };
        let changed = changed(home.ask(PartitionCommand::Disarm(command)).await)?;
        Ok(Response::new(DisarmResponse { changed }))
    }

    async fn forget(
        &self,
        request: Request<ForgetRequest>,
    ) -> Result<Response<ForgetResponse>, Status> {
        let request = request.into_inner();
        let (flow, home) = self.home(&request.flow_id)?;
        let tenant = TenantId(request.tenant);
        let changed = changed(home.ask(PartitionCommand::Forget { flow, tenant }).await)?;
        Ok(Response::new(ForgetResponse { changed }))
    }

    async fn change_owners(
        &self,
        request: Request<ChangeOwnersRequest>,
    ) -> Result<Response<ChangeOwnersResponse>, Status> {
        let request = request.into_inner();
        let (flow, home) = self.home(&request.flow_id)?;
        let command = PartitionCommand::ChangeOwners {
            flow,
            tenant: TenantId(request.tenant),
            name: request.name,
            owners: owners(request.owners),
            environment: request.environment.into(),
        };
        let changed = changed(home.ask(command).await)?;
        Ok(Response::new(ChangeOwnersResponse { changed }))
    }

    async fn deliver_calls(
        &self,
        request: Request<DeliverCallsRequest>,
    ) -> Result<Response<DeliverCallsResponse>, Status> {
        let request = request.into_inner();
        let to = u16::try_from(request.partition).map(PartitionId).ok();
        let to = to.filter(|to| to.is_catalog() || self.node.partition(*to).is_some());
        let to = to.ok_or_else(|| Status::invalid_argument("partition: no such partition"))?;
        let packet = calls::decode(request.messages)?;
        let answers = calls::receive(&self.node, to, &packet)
            .await
            .map_err(status)?;
        let answers = answers.iter().map(Stored::to_bytes).collect();
        Ok(Response::new(DeliverCallsResponse { answers }))
    }

    async fn finish_steps(
        &self,
        request: Request<FinishStepsRequest>,
    ) -> Result<Response<FinishStepsResponse>, Status> {
        let wait = Duration::from_millis(request.into_inner().wait_ms.into());
        let finished = self.node.pause.begin(wait).await;
        Ok(Response::new(FinishStepsResponse { finished }))
    }

    async fn start_trial(
        &self,
        request: Request<StartTrialRequest>,
    ) -> Result<Response<StartTrialResponse>, Status> {
        let scope = forwarded_scope(request.metadata().as_ref())?;
        let request = request.into_inner();
        let (flow, home) = self.home(&request.flow_id)?;
        let answer = start_trial(&home, scope, flow, request).await;
        answer.map(Response::new).map_err(status)
    }
}
