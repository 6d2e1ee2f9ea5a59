//! The copy of a replica on another node. `leased.rs` is the other side.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tidemill_leader::{actor::AskError, checks::CheckResult, peer::PeerCall};
use tidemill_proto::{
    peer::v1::{BeginCopyRequest, CompleteCopyRequest, KeepCopyRequest, ReadCopyRequest},
    v1::{BackupFile, Head},
};
use tidemill_store::FORMAT;
use tidemill_types::{NodeId, PartitionId};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;

use super::leased::LEASE;
use crate::GatewayState;

/// Time between two renewals of the lease. Several may fail before it expires.
const RENEWED_EVERY: Duration = Duration::from_secs(10);
/// Maximum time for verifying a copy, which reads it twice. If the node dies, the connection fails much earlier.
const COMPLETE_TIMEOUT: Duration = Duration::from_secs(12 * 60 * 60);

/// The other node keeps the files until this value is dropped.
pub(super) struct RemoteCopy {
    gateway: Arc<GatewayState>,
    member: NodeId,
    partition: PartitionId,
    copy: u64,
    _lease: DropGuard,
}

impl RemoteCopy {
    /// Lets a member copy its replica, with the log up to `index`. The caller must limit the time.
    pub async fn make(
        gateway: &Arc<GatewayState>,
        member: NodeId,
        partition: PartitionId,
        index: u64,
    ) -> Result<(Head, Self), Status> {
        let request = BeginCopyRequest {
            partition: partition.0.into(),
            index,
            format: FORMAT,
        };
        let begun = request.ask_member(gateway, member).await?;
        let dropped = CancellationToken::new();
        tokio::spawn(renew(
            Arc::clone(gateway),
            member,
            begun.copy,
            dropped.clone(),
        ));
        let copy = Self {
            gateway: Arc::clone(gateway),
            member,
            partition,
            copy: begun.copy,
            _lease: dropped.drop_guard(),
        };
        Ok((begun.head.unwrap_or_default(), copy))
    }

    /// Verifies the copy, and lists its files.
    pub async fn complete(&self) -> CheckResult<Vec<BackupFile>> {
        let request = CompleteCopyRequest { copy: self.copy };
        Ok(self.ask(request, COMPLETE_TIMEOUT).await?.files)
    }

    /// Reads the part of a listed file that begins at `offset`.
    pub async fn read(&self, name: &str, offset: u64) -> CheckResult<Bytes> {
        let request = ReadCopyRequest {
            copy: self.copy,
            name: name.to_owned(),
            offset,
        };
        Ok(self.ask(request, LEASE).await?.bytes)
    }

    /// All errors are temporary, even damage: the replica then stops, and the next backup uses another one.
    async fn ask<M: PeerCall<GatewayState>>(
        &self,
        request: M,
        at_most: Duration,
    ) -> CheckResult<M::Answer> {
        let (member, partition) = (self.member, self.partition);
        let why = match timeout(at_most, request.ask_member(&self.gateway, member)).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => error.message().to_owned(),
            Err(_) => "it does not answer".to_owned(),
        };
        Err(AskError::Unavailable(format!(
            "node {member} cannot send its copy of partition {partition}: {why}"
        )))
    }
}

/// Renews the lease until the copy is dropped, then ends it.
async fn renew(gateway: Arc<GatewayState>, member: NodeId, copy: u64, dropped: CancellationToken) {
    let mut ends = false;
    while !ends {
        ends = dropped
            .run_until_cancelled(sleep(RENEWED_EVERY))
            .await
            .is_none();
        let kept = KeepCopyRequest { copy, ends }.ask_member(&gateway, member);
        // If the copy is lost, the next read reports it.
        let _ = timeout(RENEWED_EVERY, kept).await;
    }
}
