//! Answers a node that copies all partitions for a backup: how far their logs are, and that no flow starts, stops or
//! calls another one meanwhile.

use std::{sync::Arc, time::Duration};

use tidemill_leader::{actor::AskError, checks::CheckResult, peer::PeerCall, route::CallKind};
use tidemill_proto::peer::v1::{
    BeginHoldRequest, BeginHoldResponse, EndHoldRequest, EndHoldResponse, GetPositionRequest,
    GetPositionResponse, HoldCallsRequest, HoldCallsResponse,
};
use tidemill_types::{PartitionId, Scope};
use tokio::time::sleep;

use crate::Node;

const CATCH_UP_PAUSE: Duration = Duration::from_millis(20);

/// Waits until this node has applied everything that the catalog had committed before the call.
pub(crate) async fn catch_up(node: &Arc<Node>) -> Result<(), AskError> {
    let partition = PartitionId::CATALOG.0.into();
    let position = GetPositionRequest { partition }.ask_catalog(node).await;
    let position = position.map_err(|error| AskError::Unavailable(error.message().into()))?;
    while node.catalog.applied() < position.index {
        sleep(CATCH_UP_PAUSE).await;
    }
    Ok(())
}

impl PeerCall<Node> for GetPositionRequest {
    const KIND: CallKind = CallKind::Read;

    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<GetPositionResponse> {
        let index = if self.partition == u32::from(PartitionId::CATALOG.0) {
            node.catalog.position().await?
        } else {
            node.named_partition(self.partition)?.position().await?
        };
        Ok(GetPositionResponse { index })
    }
}

impl PeerCall<Node> for BeginHoldRequest {
    const KIND: CallKind = CallKind::Read;

    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<BeginHoldResponse> {
        let term = node.catalog.leadership().borrow().term;
        let hold = &node.effects.catalog.hold;
        let number = hold.begin(term).await.ok_or_else(|| {
            AskError::Unavailable("another backup or the start of a flow takes too long".into())
        })?;
        // The hold of a former leader would prevent nothing.
        if let Err(error) = node.catalog.position().await {
            hold.end(number);
            return Err(error);
        }
        Ok(BeginHoldResponse { hold: number })
    }
}

impl PeerCall<Node> for EndHoldRequest {
    const KIND: CallKind = CallKind::Read;

    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<EndHoldResponse> {
        // First confirm that this node still leads, then end the hold. Each term has only one leader, so in the same term,
        // no other node has armed a flow since the hold began.
        let leads = node.catalog.position().await;
        let term = node.catalog.leadership().borrow().term;
        let held = node.effects.catalog.hold.end(self.hold) == Some(term);
        leads?;
        Ok(EndHoldResponse { held })
    }
}

impl PeerCall<Node> for HoldCallsRequest {
    const KIND: CallKind = CallKind::Read;

    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<HoldCallsResponse> {
        let partition = node.named_partition(self.partition)?;
        if self.ends {
            node.effects.courier.release(self.hold);
        }
        partition.position().await?;
        let term = partition.leadership().borrow().term;
        if !self.ends {
            node.effects.courier.hold(self.hold);
        }
        Ok(HoldCallsResponse { term })
    }
}
