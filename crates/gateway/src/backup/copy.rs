//! Copies all partitions.
//!
//! The node copies its own replicas, and lets other nodes copy the partitions that it lacks. Each copy
//! contains everything that its partition had acknowledged before the backup began. While the copies are made, the
//! catalog arms and disarms no flow. So no flow is active in the catalog and unknown in its home partition, or the
//! other way round. The partitions send each other nothing either, so no copy has the effect of a signal or a call whose
//! cause another copy lacks.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use tidemill_leader::{
    actor::{AskError, PartitionHandle, Supervised},
    checks::CheckResult,
    peer::PeerCall as _,
};
use tidemill_proto::{
    peer::v1::{BeginHoldRequest, EndHoldRequest, GetPositionRequest, HoldCallsRequest},
    v1::{BackupFile, Head},
};
use tidemill_steps::{Node, activator::HOLD_MAX};
use tidemill_types::{NodeId, PartitionId, level::Feature};
use tokio::time::timeout;
use tonic::Status;

use super::{own::OwnCopy, remote::RemoteCopy};
use crate::GatewayState;

/// Number of partitions that are copied at the same time. Each copy flushes the partition's memory to the disk.
const AT_ONCE: usize = 4;
/// Number of attempts to copy all partitions while they keep their leaders.
const ATTEMPTS: u32 = 5;

/// The copy of one partition.
pub struct CopiedPartition {
    /// The end of the journal before the copy was made.
    pub head: Head,
    files: Files,
}

enum Files {
    Own(OwnCopy),
    Remote(RemoteCopy),
}

impl CopiedPartition {
    /// Verifies the copy, and lists its files.
    pub async fn complete(&mut self) -> CheckResult<Vec<BackupFile>> {
        match &mut self.files {
            Files::Own(copy) => copy.complete().await,
            Files::Remote(copy) => copy.complete().await,
        }
    }

    /// Reads the part of a listed file that begins at `offset`.
    pub async fn read(&self, name: &str, offset: u64) -> CheckResult<Bytes> {
        match &self.files {
            Files::Own(copy) => copy.read(name, offset).await,
            Files::Remote(copy) => copy.read(name, offset).await,
        }
    }
}

/// The replicas that were asked for a copy and have not answered. One that lags or hangs uses up a whole attempt, so the
/// next attempt prefers other nodes.
#[derive(Default)]
struct Unanswered(Mutex<Vec<(PartitionId, NodeId)>>);

impl Unanswered {
    fn replicas(&self) -> MutexGuard<'_, Vec<(PartitionId, NodeId)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sorts the nodes of a partition in the order in which they are asked. Replicas have different files, so backups
    /// are incremental only as long as the same node comes first.
    fn order(&self, own: NodeId, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        let replicas = self.replicas();
        nodes.sort_by_key(|node| {
            let unanswered = replicas.iter().filter(|(_, slow)| slow == node);
            (unanswered.count(), *node != own)
        });
        nodes
    }
}

/// Copies all partitions. The catalog comes last, so that it knows everything that the other copies refer to.
pub async fn copy_all(gateway: &Arc<GatewayState>) -> Result<Vec<CopiedPartition>, Status> {
    let node = &gateway.node;
    let unanswered = Unanswered::default();
    for _ in 0..ATTEMPTS {
        // During the hold, the catalog neither arms nor disarms flows.
        let hold = BeginHoldRequest {}.ask_catalog(node).await?.hold;
        let copy = async {
            let before = hold_calls(node, hold, false).await;
            let copies = match &before {
                Ok(_) => copy_partitions(gateway, &unanswered).await,
                Err(error) => Err(error.clone()),
            };
            let after = hold_calls(node, hold, true).await;
            copies.map(|copies| (before.ok() == after.ok()).then_some(copies))
        };
        let copies = timeout(HOLD_MAX, copy).await;
        let ended = EndHoldRequest { hold }.ask_catalog(node).await;
        match copies {
            Ok(Ok(Some(copies))) if ended.is_ok_and(|ended| ended.held) => return Ok(copies),
            Ok(Err(error)) => return Err(error),
            // A partition has a new leader, or the disk is slow.
            Ok(Ok(_)) | Err(_) => {}
        }
    }
    let mut ids = (1..=node.partition_count()).map(PartitionId);
    if let Some(id) = ids.find(|id| node.replica.is_down(*id)) {
        return Err(no_leader(id).into());
    }
    let why =
        "the partitions could not be copied in time: look at the load and the disks of the nodes";
    Err(unavailable(why.into()).into())
}

/// Fails at once if a partition has had no leader for longer than an election takes. Otherwise, the caller's time could end
/// before it learns the reason.
pub fn require_leaders(node: &Node) -> CheckResult<()> {
    let mut ids = (0..=node.partition_count()).map(PartitionId);
    let leaderless = ids.find(|id| node.replica.slot(*id).is_leaderless());
    leaderless.map_or(Ok(()), |id| Err(no_leader(id)))
}

/// Fails if a partition that no other node can copy has stopped here. That does not heal, so the caller must not retry.
pub fn require_own_replicas(node: &Node) -> CheckResult<()> {
    let has_plan = node.replica.has_plan();
    let ids = (0..=node.partition_count()).map(PartitionId);
    for id in ids.filter(|id| id.is_catalog() || !has_plan) {
        if node.replica.slot(id).fault().is_some() {
            let why = format!("partition {id} cannot be copied here, so use another --endpoint");
            return Err(AskError::Corrupt(why));
        }
    }
    Ok(())
}

fn no_leader(id: PartitionId) -> AskError {
    unavailable(format!(
        "partition {id} has no leader: `tidemill cluster status` shows its nodes"
    ))
}

/// Begins or ends the hold of calls at the leaders of all partitions. Returns their terms.
async fn hold_calls(node: &Arc<Node>, hold: u64, ends: bool) -> Result<Vec<u64>, Status> {
    // Older releases do not know the request.
    if !node.replica.has(Feature::StableKeys) {
        return Ok(Vec::new());
    }
    let terms = node.partitions.iter().map(|partition| async move {
        let request = HoldCallsRequest {
            partition: partition.partition().0.into(),
            hold,
            ends,
        };
        Ok(request.ask_leader(node, partition, None).await?.term)
    });
    join_all(terms).await.into_iter().collect()
}

async fn copy_partitions(
    gateway: &Arc<GatewayState>,
    unanswered: &Unanswered,
) -> Result<Vec<CopiedPartition>, Status> {
    let node = &gateway.node;
    let own = node.replica.node();
    let others = node.partitions.iter().map(|partition| async move {
        let (id, index) = (partition.partition(), position(node, partition).await?);
        // Without a plan, the other nodes may have a release that makes no copies for this one.
        let members = if node.replica.has_plan() {
            unanswered.order(own, node.replica.nodes_of(id))
        } else {
            vec![own]
        };
        Ok::<_, Status>((id, index, members))
    });
    let others = try_join_all(others).await?;
    let mut copies = Vec::with_capacity(others.len() + 1);
    for some in others.chunks(AT_ONCE) {
        let some = some
            .iter()
            .map(|(id, index, members)| copy_on_any(gateway, members, *id, *index, unanswered));
        copies.extend(try_join_all(some).await?);
    }
    // This node may have applied less of the catalog than the copies have of the other partitions. So ask only now:
    // otherwise, the copy could lack rows that the other copies refer to, and the level that their formats need.
    let index = position(node, &node.catalog).await?;
    copies.push(copy_on(gateway, own, PartitionId::CATALOG, index).await?);
    Ok(copies)
}

/// Returns an index up to which the log has everything that a partition had acknowledged before the call.
async fn position<D: Supervised>(
    node: &Arc<Node>,
    partition: &PartitionHandle<D>,
) -> Result<u64, Status> {
    let request = GetPositionRequest {
        partition: partition.partition().0.into(),
    };
    Ok(request.ask_leader(node, partition, None).await?.index)
}

/// Asks one member after the other, until one has copied the partition.
async fn copy_on_any(
    gateway: &Arc<GatewayState>,
    members: &[NodeId],
    partition: PartitionId,
    index: u64,
    unanswered: &Unanswered,
) -> Result<CopiedPartition, Status> {
    let mut reasons = vec![format!("no node can copy partition {partition}")];
    for &member in members {
        unanswered.replicas().push((partition, member));
        let copied = copy_on(gateway, member, partition, index).await;
        unanswered
            .replicas()
            .retain(|asked| *asked != (partition, member));
        match copied {
            Err(error) if members.len() > 1 => {
                reasons.push(format!("node {member}: {}", error.message()))
            }
            copied => return copied,
        }
    }
    Err(unavailable(reasons.join("; ")).into())
}

async fn copy_on(
    gateway: &Arc<GatewayState>,
    member: NodeId,
    partition: PartitionId,
    index: u64,
) -> Result<CopiedPartition, Status> {
    let (head, files) = if member == gateway.node.replica.node() {
        let (head, copy) = OwnCopy::make(&gateway.node, partition, index).await?;
        (head, Files::Own(copy))
    } else {
        let (head, copy) = RemoteCopy::make(gateway, member, partition, index).await?;
        (head, Files::Remote(copy))
    };
    Ok(CopiedPartition { head, files })
}

fn unavailable(why: String) -> AskError {
    AskError::Unavailable(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_replica_is_copied_first_and_nodes_that_did_not_answer_last() {
        let unanswered = Unanswered::default();
        let order = |own| unanswered.order(NodeId(own), [3, 1, 2].map(NodeId).to_vec());
        assert_eq!(order(4), [3, 1, 2].map(NodeId));
        assert_eq!(order(2), [2, 3, 1].map(NodeId));
        unanswered.replicas().push((PartitionId(1), NodeId(3)));
        assert_eq!(order(4), [1, 2, 3].map(NodeId));
        assert_eq!(order(3), [1, 2, 3].map(NodeId));
    }
}
