//! Requests that the leaders of all partitions answer together. Each of them gets a request for its own partition.

use futures::future::join_all;
use prost::Message;
use tidemill_api::Method;
use tidemill_core::Partition;
use tidemill_leader::{
    checks::{CheckResult, invalid},
    route::CallKind,
    turns::Party,
};
use tidemill_shares::Shares;
use tidemill_types::{PartitionId, Scope};
use tonic::Status;

use super::{Caller, Leader};
use crate::unread::{self, Held};

/// An answer with many small items needs about this many times its encoded size.
const DECODED_FACTOR: usize = 4;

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
    join_counted(&caller.gateway.paused_answers, &caller.scope, answers).await
}

/// Waits for all calls. Each answer counts as memory of the caller until the last one has arrived.
pub(super) async fn join_counted<A: Message>(
    memory: &Shares<Party>,
    scope: &Scope,
    calls: Vec<impl Future<Output = Result<A, Status>>>,
) -> Vec<Result<A, Status>> {
    let mut answers = Vec::with_capacity(calls.len());
    for call in calls {
        answers.push(counted(memory, scope, call));
    }
    let answers = join_all(answers).await.into_iter();
    answers.map(|held| held.map(|(answer, _)| answer)).collect()
}

async fn counted<A: Message>(
    memory: &Shares<Party>,
    scope: &Scope,
    call: impl Future<Output = Result<A, Status>>,
) -> Result<(A, Held), Status> {
    let answer = call.await?;
    let held = unread::hold(memory, scope, DECODED_FACTOR * answer.encoded_len())?;
    Ok((answer, held))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn answers_of_partitions_count_until_the_last_one_has_arrived() {
        let memory = tidemill_leader::turns::places(1_000_000);
        let scope = Scope::open();
        for _ in 0..2 {
            let call = || ready(Ok::<_, Status>("x".repeat(25_000)));
            let calls: Vec<_> = (0..11).map(|_| call()).collect();
            let answers = join_counted(&memory, &scope, calls).await;
            assert!(answers[0].is_ok() && answers[10].is_err());
        }
    }
}
