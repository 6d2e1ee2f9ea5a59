//! Copies that this node keeps for the backup of another node, which lacks these partitions.
//!
//! A copy keeps old files on the disk, and the other node may die. So each copy has a lease, which that node must renew.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemill_leader::{actor::AskError, checks::CheckResult, peer::PeerCall};
use tidemill_proto::peer::v1::{
    BeginCopyRequest, BeginCopyResponse, CompleteCopyRequest, CompleteCopyResponse,
    KeepCopyRequest, KeepCopyResponse, ReadCopyRequest, ReadCopyResponse,
};
use tidemill_steps::activator::HOLD_MAX;
use tidemill_store::FORMAT;
use tidemill_types::{PartitionId, Scope};
use tokio::{sync::Notify, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{disk_low, own::OwnCopy};
use crate::GatewayState;

/// Time after which a copy is deleted, unless its lease is renewed.
pub(super) const LEASE: Duration = Duration::from_secs(60);
/// Maximum number of copies of one partition. Several nodes may make backups, and failed attempts may have left copies.
const COPIES_MAX: usize = 4;

/// The copies, by their random numbers.
#[derive(Default)]
pub(crate) struct LeasedCopies(Mutex<HashMap<u64, Arc<LeasedCopy>>>);

struct LeasedCopy {
    partition: PartitionId,
    files: tokio::sync::Mutex<OwnCopy>,
    lease: Lease,
}

#[derive(Default)]
struct Lease {
    renewed: Notify,
    ended: CancellationToken,
}

impl Lease {
    /// Returns when the lease has ended or expired.
    async fn over(&self) {
        let expired = async { while timeout(LEASE, self.renewed.notified()).await.is_ok() {} };
        self.ended.run_until_cancelled(expired).await;
    }
}

impl LeasedCopies {
    fn all(&self) -> MutexGuard<'_, HashMap<u64, Arc<LeasedCopy>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, copy: &Arc<LeasedCopy>) -> CheckResult<u64> {
        let mut all = self.all();
        let same = all
            .values()
            .filter(|other| other.partition == copy.partition);
        if same.count() >= COPIES_MAX {
            return Err(unavailable(
                "the node keeps too many copies for other backups",
            ));
        }
        let number = rand::random();
        all.insert(number, Arc::clone(copy));
        Ok(number)
    }

    fn get(&self, number: u64) -> CheckResult<Arc<LeasedCopy>> {
        let why =
            "the copy is deleted: the node has restarted, was cut off, or its disk is nearly full";
        self.all()
            .get(&number)
            .cloned()
            .ok_or_else(|| unavailable(why))
    }
}

impl PeerCall<GatewayState> for BeginCopyRequest {
    async fn serve(
        self,
        gateway: &Arc<GatewayState>,
        _: Option<&Scope>,
    ) -> CheckResult<BeginCopyResponse> {
        let node = &gateway.node;
        let partition = node.named_partition(self.partition)?.partition();
        if self.format != FORMAT {
            return Err(unavailable(
                "the node's files have another format: finish the upgrade",
            ));
        }
        if node.replica.space().is_some_and(|space| space.low) {
            return Err(unavailable("the node's disk is nearly full"));
        }
        let made = timeout(HOLD_MAX, OwnCopy::make(node, partition, self.index)).await;
        let (head, files) = made.map_err(|_| unavailable("the copy takes too long"))??;
        let leased = Arc::new(LeasedCopy {
            partition,
            files: files.into(),
            lease: Lease::default(),
        });
        let copy = gateway.copies.add(&leased)?;
        let gateway = Arc::clone(gateway);
        tokio::spawn(async move {
            tokio::select! {
                () = leased.lease.over() => {}
                () = disk_low(&gateway.node) => {}
                () = gateway.node.shutdown.cancelled() => {}
            }
            gateway.copies.all().remove(&copy);
            // The files are deleted here, without the lock.
            drop(leased);
        });
        Ok(BeginCopyResponse {
            copy,
            head: Some(head),
        })
    }
}

impl PeerCall<GatewayState> for CompleteCopyRequest {
    async fn serve(
        self,
        gateway: &Arc<GatewayState>,
        _: Option<&Scope>,
    ) -> CheckResult<CompleteCopyResponse> {
        let copy = gateway.copies.get(self.copy)?;
        let files = copy.files.lock().await.complete().await?;
        Ok(CompleteCopyResponse { files })
    }
}

impl PeerCall<GatewayState> for ReadCopyRequest {
    async fn serve(
        self,
        gateway: &Arc<GatewayState>,
        _: Option<&Scope>,
    ) -> CheckResult<ReadCopyResponse> {
        let copy = gateway.copies.get(self.copy)?;
        let bytes = copy
            .files
            .lock()
            .await
            .read(&self.name, self.offset)
            .await?;
        Ok(ReadCopyResponse { bytes })
    }
}

impl PeerCall<GatewayState> for KeepCopyRequest {
    async fn serve(
        self,
        gateway: &Arc<GatewayState>,
        _: Option<&Scope>,
    ) -> CheckResult<KeepCopyResponse> {
        let copy = gateway.copies.get(self.copy)?;
        if self.ends {
            copy.lease.ended.cancel();
        } else {
            copy.lease.renewed.notify_one();
        }
        Ok(KeepCopyResponse {})
    }
}

fn unavailable(why: &str) -> AskError {
    AskError::Unavailable(why.to_owned())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lease_of_a_copy_expires_unless_it_is_renewed() {
        let lease = Lease::default();
        let mut over = pin!(lease.over());
        for _ in 0..5 {
            assert!(timeout(LEASE / 2, &mut over).await.is_err());
            lease.renewed.notify_one();
        }
        assert!(timeout(LEASE * 2, over).await.is_ok());
    }
}
