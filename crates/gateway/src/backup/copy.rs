//! Copies all partitions on this node.
//!
//! The node has a replica of each partition, so it needs nothing but the leaders' positions from the others. Each copy
//! contains everything that its partition had acknowledged before the backup began. While the copies are made, the
//! catalog arms and disarms no flow. So no flow is active in the catalog and unknown in its home partition, or the
//! other way round. The partitions send each other nothing either, so no copy has the effect of a signal or a call whose
//! cause another copy lacks.

use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use tidemill_leader::{
    actor::{AskError, PartitionHandle, Supervised},
    peer::PeerCall as _,
};
use tidemill_proto::{
    peer::v1::{BeginHoldRequest, EndHoldRequest, GetPositionRequest, HoldCallsRequest},
    v1::Head,
};
use tidemill_replica::{Group, StateCopy};
use tidemill_steps::{Node, activator::HOLD_MAX};
use tidemill_types::level::Feature;
use tokio::time::timeout;
use tonic::Status;

use crate::journal_head;

/// Number of partitions that are copied at the same time. Each copy flushes the partition's memory to the disk.
const AT_ONCE: usize = 4;
/// Number of attempts to copy all partitions while they keep their leaders.
const ATTEMPTS: u32 = 5;

/// The copy of one partition.
pub struct CopiedPartition {
    /// The end of the journal before the copy was made.
    pub head: Head,
    pub state: StateCopy,
}

/// Copies all partitions. The catalog comes last, so that it knows everything that the other copies refer to.
pub async fn copy_all(node: &Arc<Node>) -> Result<Vec<CopiedPartition>, Status> {
    for _ in 0..ATTEMPTS {
        // During the hold, the catalog neither arms nor disarms flows.
        let hold = BeginHoldRequest {}.ask_catalog(node).await?.hold;
        let copy = async {
            let before = hold_calls(node, hold, false).await;
            let copies = match &before {
                Ok(_) => copy_partitions(node).await,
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
    let why =
        "the partitions could not be copied in time: look at the load and the disk of this node";
    Err(unavailable(why.into()).into())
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

async fn copy_partitions(node: &Arc<Node>) -> Result<Vec<CopiedPartition>, Status> {
    let others = node.partitions.iter();
    let others = others.map(|partition| caught_up(node, partition));
    let others = try_join_all(others).await?;
    let mut copies = Vec::with_capacity(others.len() + 1);
    for some in others.chunks(AT_ONCE) {
        let some = some.iter().map(|group| copy(node, group));
        copies.extend(try_join_all(some).await?);
    }
    // This node may have applied less of the catalog than of the other partitions. So wait only now: otherwise, the
    // copy could lack rows that the other copies refer to, and the level that their formats need.
    let catalog = caught_up(node, &node.catalog).await?;
    copies.push(copy(node, &catalog).await?);
    Ok(copies)
}

/// Waits until this node has applied everything that a partition had acknowledged before the call.
async fn caught_up<D: Supervised>(
    node: &Arc<Node>,
    partition: &PartitionHandle<D>,
) -> Result<Group, Status> {
    let id = partition.partition();
    let position = GetPositionRequest {
        partition: id.0.into(),
    };
    let index = position.ask_leader(node, partition, None).await?.index;
    let stopped = || {
        unavailable(format!(
            "partition {id} has stopped on this node: use another --endpoint"
        ))
    };
    let group = node.replica.group(id);
    let group = group.filter(|group| group.fault().is_none());
    let group = group.ok_or_else(stopped)?;
    let mut progress = group.applied_changes();
    if progress
        .wait_for(|applied| *applied >= index)
        .await
        .is_err()
    {
        return Err(stopped().into());
    }
    Ok(group)
}

async fn copy(node: &Node, group: &Group) -> Result<CopiedPartition, Status> {
    let head = journal_head(node, group.id())?;
    let state = StateCopy::of(group, &node.config.data_dir).await;
    let state = state.map_err(|error| {
        let partition = group.id();
        unavailable(format!("partition {partition} cannot be copied: {error}"))
    })?;
    Ok(CopiedPartition { head, state })
}

fn unavailable(why: String) -> AskError {
    AskError::Unavailable(why)
}
