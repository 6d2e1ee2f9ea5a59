//! `PartitionControlService`: starts, stops and tries flows in their home partition, at the request of any node.

use std::{sync::Arc, time::Duration};

use tidemill_core::{
    Partition,
    command::{
        ArmFlow, DisarmFlow, NotifyEnd, PartitionCommand, PartitionReply, StartExecution,
        StartTrial,
    },
};
use tidemill_leader::{
    actor::PartitionHandle,
    checks::{CheckResult, invalid},
    peer::{PeerCall, required},
};
use tidemill_proto::peer::v1::{
    self, ArmRequest, ArmResponse, ChangeOwnersRequest, ChangeOwnersResponse, DisarmRequest,
    DisarmResponse, FinishStepsRequest, FinishStepsResponse, ForgetRequest, ForgetResponse,
    StartTrialRequest, StartTrialResponse,
};
use tidemill_rows::{
    Hash,
    table::{ExecutionTrigger, FlowOwners},
};
use tidemill_types::{FlowId, Scope, TenantId};

use crate::Node;

fn home<'a>(node: &'a Node, flow: &str) -> CheckResult<(FlowId, &'a PartitionHandle<Partition>)> {
    let id = flow.parse::<FlowId>();
    let id = id.map_err(|error| invalid("flow_id", error.to_string()))?;
    Ok((id, node.named_partition(id.partition().0.into())?))
}

/// Returns whether the command has changed anything.
fn changed(reply: PartitionReply) -> bool {
    match reply {
        PartitionReply::Done { changed } => changed,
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

impl PeerCall<Node> for ArmRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<ArmResponse> {
        let (flow, home) = home(node, &self.flow_id)?;
        let hash = <[u8; 32]>::try_from(self.content_hash.as_ref());
        let hash = hash.map_err(|_| invalid("content_hash", "must have 32 bytes"))?;
        let command = ArmFlow {
            flow,
            tenant: TenantId(self.tenant),
            name: self.name,
            version: self.version,
            document: self.document,
            content_hash: Hash(hash),
            activation: self.activation,
            without_workers: self.without_workers,
            owners: owners(self.owners),
            started_by: self.started_by.into(),
            co_starters: self.co_starters,
            environment: self.environment.into(),
        };
        let changed = changed(home.ask(PartitionCommand::Arm(command)).await?);
        Ok(ArmResponse { changed })
    }
}

impl PeerCall<Node> for DisarmRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<DisarmResponse> {
        let (flow, home) = home(node, &self.flow_id)?;
        let command = DisarmFlow {
            flow,
            tenant: TenantId(self.tenant),
            activation: self.activation,
            cancel_running: self.cancel_running,
            name: self.name,
            owners: owners(self.owners),
            environment: self.environment.into(),
        };
        let changed = changed(home.ask(PartitionCommand::Disarm(command)).await?);
        Ok(DisarmResponse { changed })
    }
}

impl PeerCall<Node> for ForgetRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<ForgetResponse> {
        let (flow, home) = home(node, &self.flow_id)?;
        let tenant = TenantId(self.tenant);
        let changed = changed(home.ask(PartitionCommand::Forget { flow, tenant }).await?);
        Ok(ForgetResponse { changed })
    }
}

impl PeerCall<Node> for ChangeOwnersRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<ChangeOwnersResponse> {
        let (flow, home) = home(node, &self.flow_id)?;
        let command = PartitionCommand::ChangeOwners {
            flow,
            tenant: TenantId(self.tenant),
            name: self.name,
            owners: owners(self.owners),
            environment: self.environment.into(),
        };
        let changed = changed(home.ask(command).await?);
        Ok(ChangeOwnersResponse { changed })
    }
}

impl PeerCall<Node> for FinishStepsRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<FinishStepsResponse> {
        let wait = Duration::from_millis(self.wait_ms.into());
        let length = Duration::from_millis(self.pause_ms.into());
        let finished = node.pause.begin(length, wait).await;
        Ok(FinishStepsResponse { finished })
    }
}

impl PeerCall<Node> for StartTrialRequest {
    async fn serve(
        self,
        node: &Arc<Node>,
        client: Option<&Scope>,
    ) -> CheckResult<StartTrialResponse> {
        let (flow, home) = home(node, &self.flow_id)?;
        let start = StartExecution {
            scope: required(client)?,
            flow,
            message: self.message.unwrap_or_default(),
            request_id: self.request_id,
            traceparent: String::new(),
            tracestate: String::new(),
            entropy: rand::random(),
            request_id_only: false,
            webhook_guard: String::new(),
            trigger: ExecutionTrigger::Trial,
            notify_end: NotifyEnd::No,
        };
        let command = PartitionCommand::StartTrial(StartTrial {
            start,
            document: self.document,
            node: self.node,
            new_flow: self.new_flow,
            new_environment: self.new_environment.into(),
        });
        match home.ask(command).await? {
            PartitionReply::Started { execution, created } => Ok(StartTrialResponse {
                execution_id: execution.to_string(),
                created,
            }),
            other => unreachable!("unexpected reply to a trial: {other:?}"),
        }
    }
}
