//! Transfers leaderships to other nodes: when this node is drained, and while it is unfit to lead.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt as _,
    future::{BoxFuture, join_all},
    stream::FuturesOrdered,
};
use tidemill_proto::peer::v1::{StatusRequest, StatusResponse};
use tidemill_types::{NodeId, PartitionId};
use tonic::{Request, Status};

use crate::{
    Replica,
    directory::Directory,
    group::Group,
    limits::CAUGHT_UP_LAG_MAX,
    members::{led_by_another, successors},
    network::within,
    replica_id::node_of,
    space::INTERVAL,
    unreachable,
};

/// See [`Replica::before_transfers`].
pub(crate) type Preparation = Box<dyn Fn(PartitionId) -> BoxFuture<'static, ()> + Send + Sync>;

impl Replica {
    /// Sets what this node awaits before it gives a partition away at the request of an operator. It must end within a few
    /// seconds. Only the first call counts.
    pub fn before_transfers(&self, prepare: Preparation) {
        self.directory.before_transfers.get_or_init(|| prepare);
    }
}

/// How well another node can take over from a node that stops. The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Fit,
    /// It lacks a key for secrets. Everything else works there.
    LacksKey,
    /// Its disk is nearly full, or its clock is wrong. Running executions can still finish there.
    Limited,
    /// It stops too, and must transfer the leadership again.
    Stopping,
    /// It does not answer, lacks many entries or cannot store them. It would probably lose its election.
    Doubtful,
}

/// If this node leads the partition, transfers the leadership to the fittest voter. If that fails, tries one more.
pub(crate) async fn at_drain(directory: &Directory, group: &Group) {
    let mut failed = None;
    while let Some((fitness, to)) = fittest(directory, group, failed).await {
        // A second attempt delays the stop, so it is only for a node that can keep the leadership.
        if failed.is_some() && fitness >= Fitness::Stopping {
            return;
        }
        if transfer(directory, group, to).await {
            return;
        }
        tracing::warn!(partition = %group.id(), to = node_of(to).0, "leadership was not transferred in time");
        if failed.replace(to).is_some() {
            return;
        }
    }
}

/// If this node leads the partition, returns the fittest other voter. Among equals, the one with most of the log wins.
async fn fittest(
    directory: &Directory,
    group: &Group,
    except: Option<u64>,
) -> Option<(Fitness, u64)> {
    let mut voters = successors(group);
    voters.retain(|to| Some(*to) != except);
    let mut answers = FuturesOrdered::new();
    for to in voters {
        answers.push_back(async move { (fitness_of(directory, group, node_of(to)).await, to) });
    }
    let mut found = Vec::new();
    while let Some((fitness, to)) = answers.next().await {
        // Callers wait for a leader, so do not wait for the other answers.
        if fitness == Fitness::Fit {
            return Some((fitness, to));
        }
        found.push((fitness, to));
    }
    found.into_iter().min_by_key(|(fitness, _)| *fitness)
}

async fn fitness_of(directory: &Directory, group: &Group, node: NodeId) -> Fitness {
    let Ok(status) = ask(directory, node).await else {
        return Fitness::Doubtful;
    };
    let is_far = |(id, lag): &(NodeId, u64)| *id == node && *lag > CAUGHT_UP_LAG_MAX;
    if !can_store(&status, group.id()) || group.stats().lags.iter().any(is_far) {
        Fitness::Doubtful
    } else if status.stopping != 0 {
        Fitness::Stopping
    } else if !can_lead(&status, group.id()) {
        Fitness::Limited
    } else if status.lacks_key && group.id().is_catalog() {
        Fitness::LacksKey
    } else {
        Fitness::Fit
    }
}

pub(crate) async fn transfer(directory: &Directory, group: &Group, to: u64) -> bool {
    let wait: Duration = directory.config().election_max;
    group.raft().trigger().transfer_leader(to).await.is_ok()
        && led_by_another(group, directory.node(), wait).await
}

/// Transfers all leaderships while this node is unfit to lead, and again if it is elected again. Runs until it is
/// dropped.
///
/// A leader with a nearly full disk rejects new work. A leader with damaged rows rejects everything. A leader whose
/// disk hangs still sends heartbeats, so nobody would replace it. A leader with a wrong clock knows the time only while it is
/// connected to other nodes. If no other node is fit, this node remains the leader, because running executions can finish even
/// if the disk is nearly full.
pub(crate) async fn while_unfit(directory: Arc<Directory>) {
    let mut tick = directory.tasks().interval(INTERVAL);
    loop {
        tick.tick().await;
        // All at once, because a node whose disk hangs does not learn that a transfer has succeeded.
        let groups = directory.all();
        join_all(
            groups
                .iter()
                .map(|group| give_up_if_unfit(&directory, group)),
        )
        .await;
    }
}

async fn give_up_if_unfit(directory: &Directory, group: &Group) {
    let disk_low = directory.space().is_low();
    let disk_hangs = *directory.disk_hangs.borrow();
    let clock_wrong = directory.is_clock_wrong();
    if !disk_hangs {
        // This also detects damage that no read has found yet.
        group.state().look_for_background_errors();
    }
    if directory.inbound.is_blocked() && group.fault().is_none() {
        return unreachable::give_up(directory, group).await;
    }
    let has_stopped = group.fault().is_some();
    let lacks_key = group.id().is_catalog() && directory.lacks_key();
    let is_unfit = disk_low || disk_hangs || clock_wrong || has_stopped;
    if !is_unfit && !lacks_key {
        return;
    }
    for to in successors(group) {
        let status = ask(directory, node_of(to)).await;
        // A node without the key is still better than one that is unfit.
        let is_better = status
            .is_ok_and(|status| can_lead(&status, group.id()) && (is_unfit || !status.lacks_key));
        if is_better && transfer(directory, group, to).await {
            tracing::warn!(partition = %group.id(), to = node_of(to).0, disk_low, disk_hangs, clock_wrong, has_stopped, lacks_key, "leadership transferred, because this node is unfit to lead");
            return;
        }
    }
}

/// Returns why the node with this status cannot work as the leader of a partition, or would give it away at once.
pub(crate) async fn why_unfit(
    directory: &Directory,
    status: &StatusResponse,
    partition: PartitionId,
) -> Option<&'static str> {
    if status.disk_hangs {
        return Some("its disk hangs");
    }
    if !can_store(status, partition) {
        return Some("its replica has stopped");
    }
    let why = if status.disk_low {
        "its disk is nearly full"
    } else if status.clock_wrong {
        // Its clock may be right, if the others do not follow a correction yet.
        "too few nodes confirm its time"
    } else if status.lacks_key && partition.is_catalog() {
        "it lacks a key for secrets"
    } else {
        return None;
    };
    // Such a node remains the leader unless another one is better, as in `give_up_if_unfit`.
    let is_unfit = !can_lead(status, partition);
    let nodes = directory.nodes_of(partition).into_iter();
    let answers = join_all(nodes.map(|node| status_of(directory, node))).await;
    let mut answers = answers.iter().flatten();
    let has_better =
        answers.any(|other| can_lead(other, partition) && (is_unfit || !other.lacks_key));
    has_better.then_some(why)
}

/// Returns whether the node with this status is fit to lead a partition.
pub(crate) fn can_lead(status: &StatusResponse, partition: PartitionId) -> bool {
    !status.disk_low && !status.clock_wrong && can_store(status, partition)
}

/// Returns whether the replica of a partition works on the node with this status.
pub(crate) fn can_store(status: &StatusResponse, partition: PartitionId) -> bool {
    !status.disk_hangs && !status.stopped.contains(&partition.0.into())
}

/// Returns whether the replica works and has disk space for further entries.
pub(crate) fn can_follow(status: &StatusResponse, partition: PartitionId) -> bool {
    !status.disk_tight && can_store(status, partition)
}

/// Returns the status of a member, which may be this node.
pub(crate) async fn status_of(
    directory: &Directory,
    node: NodeId,
) -> Result<StatusResponse, Status> {
    if node != directory.node() {
        return ask(directory, node).await;
    }
    let status = directory.status().await;
    status.map_err(|error| Status::unavailable(error.to_string()))
}

/// Asks another member for its status.
pub(crate) async fn ask(directory: &Directory, node: NodeId) -> Result<StatusResponse, Status> {
    let peer = directory
        .peer(node)
        .ok_or_else(|| Status::not_found("it is no member"))?;
    let mut request = Request::new(StatusRequest {});
    request.set_timeout(INTERVAL);
    let link = directory.peers().link(node.0, &peer);
    match within(INTERVAL, link.client().status(request)).await {
        Ok(status) => Ok(status.into_inner()),
        Err(error) => {
            tracing::debug!(%node, %error, "a node did not report its status");
            Err(error)
        }
    }
}
