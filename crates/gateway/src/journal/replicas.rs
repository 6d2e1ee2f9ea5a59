//! Finds a replica whose journal can be read: on this node, or else on another one.

use std::time::Duration;

use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, invalid},
};
use tidemill_replica::{Group, PeerChannel};
use tidemill_steps::Node;
use tidemill_types::{NodeId, PartitionId};
use tokio::time::timeout;
use tonic::{Code, Status};

/// Maximum number of readers that wait for other nodes.
pub const ASKED_MAX: usize = 1_024;
/// Maximum time until another node answers. It includes the time for which that node waits for a new record.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

/// Checks the partition in a request.
pub(super) fn named(node: &Node, number: u32) -> CheckResult<PartitionId> {
    let last = node.partition_count();
    let id = u16::try_from(number).ok().filter(|id| *id <= last);
    id.map(PartitionId)
        .ok_or_else(|| invalid("partition", format!("must be 0 (the catalog) to {last}")))
}

/// Returns this node's replica, or `None` if it has no complete one. Drop it soon: it keeps the files of a replica that
/// has left.
pub(super) fn own(node: &Node, partition: PartitionId) -> CheckResult<Option<Group>> {
    let fault = match node.partition(partition) {
        Some(partition) => partition.fault(),
        None => node.catalog.fault(),
    };
    if let Some(fault) = fault {
        return Err(AskError::Corrupt(fault));
    }
    match node.replica.settled_group(partition) {
        // Without a plan, the other nodes may have a release that cannot answer.
        None if !node.replica.has_plan() => Err(not_open()),
        group => Ok(group),
    }
}

pub(super) fn not_open() -> AskError {
    AskError::Unavailable("the partition is not open on this node".into())
}

/// Returns the leader of a partition or of the catalog, if this node knows one.
pub(super) fn leader(node: &Node, partition: PartitionId) -> Option<NodeId> {
    let leadership = match node.partition(partition) {
        Some(partition) => partition.leadership(),
        None => node.catalog.leadership(),
    };
    leadership.borrow().leader
}

/// Asks the other nodes with a complete replica, until one answers. The leader comes first, because it has the most records.
pub(super) async fn ask_others<T, F: Future<Output = Result<T, Status>>>(
    node: &Node,
    partition: PartitionId,
    ask: impl Fn(PeerChannel) -> F,
) -> Result<T, Status> {
    let answer = first_answer(node, partition, ask).await?;
    answer.map_err(|mut reasons| {
        reasons.insert(
            0,
            format!("no replica of partition {partition} can be read"),
        );
        AskError::Unavailable(reasons.join("; ")).into()
    })
}

/// Works like [`ask_others`], but returns the reason of each node if none has an answer.
pub(super) async fn first_answer<T, F: Future<Output = Result<T, Status>>>(
    node: &Node,
    partition: PartitionId,
    ask: impl Fn(PeerChannel) -> F,
) -> Result<Result<T, Vec<String>>, Status> {
    let leader = leader(node, partition);
    let mut others = node.replica.nodes_of(partition);
    others.retain(|other| *other != node.replica.node());
    others.sort_by_key(|other| Some(*other) != leader);
    let mut reasons = Vec::new();
    for other in others {
        let Some(channel) = node.replica.peer_channel(other) else {
            continue;
        };
        match timeout(ANSWER_TIMEOUT, ask(channel)).await {
            Ok(Ok(answer)) => return Ok(Ok(answer)),
            Ok(Err(error)) if is_final(&error) => return Err(error),
            Ok(Err(error)) => reasons.push(format!("node {other}: {}", error.message())),
            Err(_) => reasons.push(format!("node {other} does not answer")),
        }
    }
    Ok(Err(reasons))
}

/// Returns whether the client must correct its request or slow down.
fn is_final(error: &Status) -> bool {
    matches!(
        error.code(),
        Code::InvalidArgument | Code::ResourceExhausted
    )
}
