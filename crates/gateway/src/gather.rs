//! Requests that the leaders of all partitions answer together. Each of them gets a request for its own partition.

use futures::future::join_all;
use tidemill_api::Method;
use tidemill_core::Partition;
use tidemill_leader::{
    checks::{CheckResult, invalid},
    route::CallKind,
};
use tidemill_types::PartitionId;
use tonic::Status;

use super::{Caller, Leader};

/// A request with a field `partition`.
pub(super) trait OfPartition: Method {
    /// Answers the request for the partition of this leader.
    fn serve(
        &self,
        leader: Leader<'_, Partition>,
    ) -> impl Future<Output = CheckResult<Self::Answer>> + Send;
}

/// Sends a request to the leader of its partition.
pub(super) async fn ask_leader<M: OfPartition>(
    caller: &Caller,
    partition: u32,
    request: &M,
) -> Result<M::Answer, Status> {
    let node = &caller.gateway.node;
    let id = u16::try_from(partition).ok().map(PartitionId);
    let unknown = || invalid("partition", "must be the number of a partition, from 1");
    let home = id.and_then(|id| node.partition(id)).ok_or_else(unknown)?;
    let local = |home| request.serve(Leader::new(caller, home));
    let remote = |channel| caller.forward(channel, request.clone());
    node.on_leader(caller.origin, CallKind::Read, home, local, remote)
        .await
}

/// Sends each partition the request that `of` creates for it. Returns the answers in the order of the partitions.
pub(super) async fn ask_all<M: OfPartition>(
    caller: &Caller,
    of: fn(&M, u32) -> M,
    request: &M,
) -> Vec<Result<M::Answer, Status>> {
    let partitions = 1..=u32::from(caller.gateway.node.partition_count());
    let requests: Vec<(u32, M)> = partitions
        .map(|partition| (partition, of(request, partition)))
        .collect();
    let mut answers = Vec::with_capacity(requests.len());
    for (partition, request) in &requests {
        answers.push(ask_leader(caller, *partition, request));
    }
    join_all(answers).await
}
